//! Provides the metrics that show whether access is controlled, and whether the keys of the issuers
//! of tokens can be fetched.

use prometheus::{IntGaugeVec, Registry};
use prometheus_metric_storage::MetricStorage;
use sluice_runtime::register_scraped;

use crate::{AccessControl, AccessMode};

/// The rules can change at any time, so the values are read when the metrics are collected.
#[derive(MetricStorage)]
struct StatusMetrics {
    /// 1 for the mode of access control that is in force: off, observe or enforce
    #[metric(name = "sluice_access_control", labels("mode"))]
    by_mode: IntGaugeVec,
    /// 1 while the keys of an issuer of tokens cannot be fetched
    #[metric(name = "sluice_issuer_fetch_failed", labels("issuer"))]
    by_issuer: IntGaugeVec,
}

pub(crate) fn register(access: &AccessControl, registry: &Registry) -> prometheus::Result<()> {
    let access = access.clone();
    register_scraped(registry, move |metrics: &StatusMetrics| {
        let current = access.mode();
        for mode in AccessMode::ALL {
            let gauge = metrics.by_mode.with_label_values(&[mode.as_str()]);
            gauge.set(i64::from(mode == current));
        }
        metrics.by_issuer.reset();
        for (issuer, has_failed) in access.tokens.issuers() {
            let gauge = metrics.by_issuer.with_label_values(&[issuer.as_str()]);
            gauge.set(has_failed.into());
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use sluice_access_rules::Rules;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Port 1 refuses connections.
    const RULES: &str = "[issuer.corp]\nurl = \"http://127.0.0.1:1\"\naudience = \"sluice\"";

    #[tokio::test]
    async fn an_issuer_that_cannot_be_reached_is_reported_until_it_is_removed() {
        let access = AccessControl::for_tests();
        let registry = Registry::new();
        access.set_rules(Arc::new(Rules::parse(RULES).unwrap()));
        register(&access, &registry).unwrap();
        let values = || {
            let families = registry.gather();
            let metrics = families[1..].iter().flat_map(|family| family.get_metric());
            let values = metrics.map(|metric| metric.get_gauge().get_value());
            values.collect::<Vec<f64>>()
        };
        let wait_for = async |expected: &[f64]| {
            while values() != expected {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let deadline = Duration::from_secs(60);
        timeout(deadline, wait_for(&[1.0])).await.unwrap();
        access.set_rules(Arc::default());
        timeout(deadline, wait_for(&[])).await.unwrap();
    }

    #[tokio::test]
    async fn the_mode_follows_the_rules() {
        let access = AccessControl::for_tests();
        let registry = Registry::new();
        register(&access, &registry).unwrap();
        let current = || {
            let families = registry.gather();
            let metrics = families[0].get_metric().iter();
            let mut set = metrics.filter(|metric| metric.get_gauge().get_value() > 0.0);
            let mode = set.next().unwrap().get_label()[0].value().to_owned();
            assert!(set.next().is_none());
            mode
        };
        assert_eq!(current(), "off");
        for mode in ["observe", "enforce"] {
            let rules = Rules::parse(&format!("mode = \"{mode}\"")).unwrap();
            access.set_rules(Arc::new(rules));
            assert_eq!(current(), mode);
        }
    }
}
