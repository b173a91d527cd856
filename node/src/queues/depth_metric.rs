//! Exports how many messages each queue has, as a metric.
//!
//! One node of the cluster asks Kafka for all queues at regular intervals. It also counts the
//! messages of queues that no client uses: many backlogs begin when the last worker has ended.
//! Queues that Kafka does not count in time have no value until the next round.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::{IntGaugeVec, Opts};
use sluice_queues::Queue;
use sluice_raft::{Node, NodeState};
use tokio::time::{Instant, sleep};

use super::ClusterQueues;
use super::cluster_queues::as_node;
use crate::identity::NodeIdentity;

/// The time between two rounds, and the longest time that a round can take. So no value is older
/// than 90 s.
const INTERVAL: Duration = Duration::from_secs(30);

/// The label of queues that have no series of their own.
const OTHER: &str = "other";

impl ClusterQueues {
    /// Exports the depths of all queues from now on, while this node is the first one of the
    /// cluster. `max_queues` queues get their own series, and the others are counted together. Call
    /// it within a tokio runtime.
    ///
    /// # Errors
    /// If the name of the metric is already registered.
    pub(crate) fn export_depths(
        &self,
        identity: NodeIdentity,
        max_queues: usize,
        metrics: &prometheus::Registry,
    ) -> Result<(), prometheus::Error> {
        let help = "Messages of a queue that are not done, reported by one node of the cluster";
        let gauge = IntGaugeVec::new(Opts::new("sluice_queue_depth_messages", help), &["queue"])?;
        metrics.register(Box::new(gauge.clone()))?;
        let queues = self.clone();
        tokio::spawn(async move {
            let mut shown = BTreeMap::new();
            loop {
                let is_first = is_first(&identity, &queues.nodes());
                let depths = match is_first {
                    true => queues.depths_by_label(max_queues).await,
                    false => BTreeMap::new(),
                };
                show(&gauge, &shown, &depths);
                shown = depths;
                sleep(INTERVAL).await;
            }
        });
        Ok(())
    }

    /// Asks Kafka how many messages the queues have, and returns the numbers by label. Those that
    /// are not known are missing.
    async fn depths_by_label(&self, max_queues: usize) -> BTreeMap<String, u64> {
        if self.check_kafka().is_err() {
            return BTreeMap::new();
        }
        let queues = self.registry.queues();
        let queues: Vec<Queue> = queues
            .iter()
            .map(|(name, spec)| as_node(name, spec))
            .collect();
        let deadline = Instant::now() + INTERVAL;
        let counts = self.queues.count_messages(&queues, deadline).await;
        let names = queues.iter().map(|queue| queue.name.as_str());
        by_label(names.zip(counts), max_queues)
    }
}

/// Whether this node is the first one that is alive. The nodes are sorted by name.
fn is_first(identity: &NodeIdentity, nodes: &[Node]) -> bool {
    let first = nodes.iter().find(|node| node.state == NodeState::Alive);
    first.is_some_and(|node| identity.is(&node.id))
}

/// Gives the first queues labels of their own, and adds up the others.
fn by_label<'a>(
    counts: impl Iterator<Item = (&'a str, Option<u64>)>,
    max_queues: usize,
) -> BTreeMap<String, u64> {
    let mut by_label = BTreeMap::new();
    for (index, (queue, count)) in counts.enumerate() {
        let label = if index < max_queues { queue } else { OTHER };
        if let Some(count) = count {
            *by_label.entry(label.to_owned()).or_insert(0) += count;
        }
    }
    by_label
}

/// Replaces the values of the metric.
fn show(gauge: &IntGaugeVec, before: &BTreeMap<String, u64>, depths: &BTreeMap<String, u64>) {
    for label in before.keys().filter(|label| !depths.contains_key(*label)) {
        // This fails only if there is no such series.
        let _ = gauge.remove_label_values(&[label]);
    }
    for (label, depth) in depths {
        let depth = i64::try_from(*depth).unwrap_or(i64::MAX);
        gauge.with_label_values(&[label]).set(depth);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_number_of_queues_has_series_and_unknown_depths_have_none() {
        let gauge = IntGaugeVec::new(Opts::new("depth", "For this test"), &["queue"]).unwrap();
        let series = |gauge: &IntGaugeVec| -> Vec<(String, f64)> {
            let families = prometheus::core::Collector::collect(gauge);
            let metrics = families.iter().flat_map(|family| family.get_metric());
            let mut series: Vec<_> = metrics
                .map(|metric| {
                    let label = metric.get_label()[0].value().to_owned();
                    (label, metric.get_gauge().get_value())
                })
                .collect();
            series.sort_by(|a, b| a.0.cmp(&b.0));
            series
        };
        let counts = [("a", Some(1)), ("b", None), ("c", Some(3)), ("d", Some(4))];
        let first = by_label(counts.into_iter(), 2);
        show(&gauge, &BTreeMap::new(), &first);
        let expected = [("a".to_owned(), 1.0), ("other".to_owned(), 7.0)];
        assert_eq!(series(&gauge), expected);

        let second = by_label([("b", Some(2))].into_iter(), 2);
        show(&gauge, &first, &second);
        assert_eq!(series(&gauge), [("b".to_owned(), 2.0)]);
    }
}
