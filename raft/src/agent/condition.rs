//! Tells a node's monitor how the cluster looks from this member.

use std::path::PathBuf;
use std::time::Duration;

use prometheus::core::Metric;
use sluice_types::NodeName;

use super::NodeAgent;
use super::report::has_left;
use crate::NodeState;

/// The state of the cluster as one member sees it. Counts are totals since the process started.
#[derive(Debug, Default)]
pub struct ClusterCondition {
    /// Whether this member has no leader, or no lease, and not because it lags.
    pub lacks_quorum: bool,
    /// Whether this member does not apply what the others commit.
    pub is_lagging: bool,
    /// The data directory and the duration of the write, if a write of the log is slow or lately was.
    pub slow_write: Option<(PathBuf, Duration)>,
    /// How many nodes have joined and not left gracefully, including dead ones.
    pub node_count: usize,
    /// The dead nodes that have not left gracefully.
    pub dead_nodes: Vec<NodeName>,
    /// How far this node's clock is ahead of the leader's; negative if it is behind.
    pub clock_offset_seconds: f64,
    pub leader_changes: u64,
    /// How many sessions of lost nodes had no owner for more than 8 s.
    pub slow_failovers: u64,
}

/// This is the upper bound of a bucket of the histogram.
const SLOW_FAILOVER_SECONDS: f64 = 8.0;

impl NodeAgent {
    /// Returns what this member knows, without asking another.
    pub fn cluster_condition(&self) -> ClusterCondition {
        let status = self.consensus_status();
        let is_lagging = self.is_lagging();
        let lacks_contact = status.leader.is_none() || self.remaining_lease().is_zero();
        let slow_write = self.consensus.write_timer.slow_write();

        let metrics = &self.consensus.counters.metrics;
        let durations = metrics.failover_duration.metric();
        let failovers = durations.get_histogram();
        let fast_failovers = failovers
            .get_bucket()
            .iter()
            .rfind(|bucket| bucket.upper_bound() <= SLOW_FAILOVER_SECONDS)
            .map_or(0, |bucket| bucket.cumulative_count());

        let registry = self.consensus.replica.read();
        let mut nodes = Vec::from_iter(registry.nodes());
        nodes.retain(|node| node.state != NodeState::Dead || !has_left(&status, node));
        let dead = nodes.iter().filter(|node| node.state == NodeState::Dead);
        ClusterCondition {
            lacks_quorum: lacks_contact && !is_lagging,
            is_lagging,
            slow_write: slow_write.map(|duration| (self.consensus.data_dir.clone(), duration)),
            node_count: nodes.len(),
            dead_nodes: dead.map(|node| node.id.name.clone()).collect(),
            clock_offset_seconds: metrics.clock_offset.get(),
            leader_changes: metrics.leader_changes.get(),
            slow_failovers: failovers.get_sample_count().saturating_sub(fast_failovers),
        }
    }
}
