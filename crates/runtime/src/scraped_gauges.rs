//! Registers gauges whose values are computed when Prometheus scrapes them.

use std::any::type_name;
use std::collections::HashMap;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Registry, Result};
use prometheus_metric_storage::MetricStorage;

/// Registers the gauges of `G`. Each scrape first calls `update`, one scrape at a time.
///
/// # Errors
/// `G` is already registered.
pub fn register_scraped<G: MetricStorage + Send + 'static>(
    registry: &Registry,
    update: impl Fn(&G) + Send + 'static,
) -> Result<()> {
    let gauges = G::from_const_labels_unregistered(HashMap::new())?;
    let own = Registry::new();
    gauges.register(&own)?;
    // `MetricStorage` does not describe its metrics, so the registry knows them by their type.
    let labels = HashMap::from([("type".to_owned(), type_name::<G>().to_owned())]);
    registry.register(Box::new(ScrapedGauges {
        id: Desc::new("scraped".into(), "Not exported".into(), Vec::new(), labels)?,
        gather: Mutex::new(move || {
            update(&gauges);
            own.gather()
        }),
    }))
}

struct ScrapedGauges<F> {
    id: Desc,
    gather: Mutex<F>,
}

impl<F: Fn() -> Vec<MetricFamily> + Send> Collector for ScrapedGauges<F> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.id]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.gather.lock()()
    }
}
