//! Counts failovers, moves and elections, for Prometheus.
//!
//! The counters run from the start of the process, whether or not they are scraped. Values that can
//! be read at any time are read when they are scraped, by [`Gauges`](crate::agent::Gauges).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Gauge, Histogram, IntCounter, IntCounterVec, Result};
use prometheus_metric_storage::MetricStorage;
use sluice_types::{Claim, ConsumerId, Epoch};

use crate::{Command, CommandOutcome};

/// The maximum number of requested moves that are remembered.
const MAX_REQUESTED_MOVES: usize = 256;

/// The metric counters of one process for Raft and failover.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) metrics: Metrics,
    /// The moves that the leader has requested for rebalancing, to distinguish them from other
    /// moves.
    requested_moves: Mutex<BTreeMap<ConsumerId, Epoch>>,
}

#[derive(Debug, MetricStorage)]
pub(crate) struct Metrics {
    /// Leader changes that this member has seen
    #[metric(name = "sluice_raft_leader_changes_total")]
    pub(crate) leader_changes: IntCounter,
    /// Snapshots of the registry that this member has created or received
    #[metric(name = "sluice_raft_snapshots_total")]
    pub(crate) snapshots: IntCounter,
    /// Proposals of this node that failed or whose outcome is unknown
    #[metric(name = "sluice_raft_proposals_failed_total")]
    pub(crate) proposals_failed: IntCounter,
    /// Nodes that this node has declared dead as the leader
    #[metric(name = "sluice_cluster_deaths_total")]
    pub(crate) deaths: IntCounter,
    /// How far this node's clock was ahead of the leader's at the last heartbeat; negative if behind
    #[metric(name = "sluice_cluster_clock_offset_seconds")]
    pub(crate) clock_offset: Gauge,
    #[metric(
        name = "sluice_cluster_failover_seconds",
        buckets(0.25, 0.5, 1, 1.5, 2, 3, 4, 6, 8, 15, 60),
        help = "How long sessions were without an owner, from the last heartbeat of the old owner to their move"
    )]
    pub(crate) failover_duration: Histogram,
    #[metric(
        name = "sluice_cluster_sessions_moved_total",
        labels("reason"),
        help = "Sessions moved to another owner, by reason: the leader counts failover, the old owner counts handover and rebalance"
    )]
    sessions_moved: IntCounterVec,
}

impl Counters {
    /// Creates the counters for Raft and failover, all at zero.
    ///
    /// # Errors
    /// If prometheus refuses the name or the help text of a metric.
    pub(crate) fn new() -> Result<Self> {
        let metrics = Metrics::new_unregistered()?;
        for cause in [
            MoveCause::Failover,
            MoveCause::Handover,
            MoveCause::Rebalance,
        ] {
            metrics.sessions_moved.with_label_values(&[cause.label()]);
        }
        Ok(Self {
            metrics,
            requested_moves: Mutex::default(),
        })
    }

    /// Remembers the moves that the leader requests from this node.
    pub(crate) fn record_requested_moves<'a>(&self, claims: impl Iterator<Item = &'a Claim>) {
        let mut requested_moves = self.requested_moves.lock();
        // A completed move is not requested again, since its epoch has ended.
        if requested_moves.len() > MAX_REQUESTED_MOVES {
            requested_moves.clear();
        }
        requested_moves.extend(claims.map(|claim| (claim.id.clone(), claim.epoch)));
    }

    /// Counts the sessions that a command of this process has moved.
    pub(crate) fn count_moves(&self, command: &Command, outcome: &CommandOutcome) {
        let (Command::Move { moves }, CommandOutcome::NewEpochs(moved)) = (command, outcome) else {
            return;
        };
        for session in moved {
            let made = moves.get(&session.id);
            let handed_over = made.filter(|made| made.handover.is_some());
            let cause = match handed_over {
                None => MoveCause::Failover,
                Some(made) if self.was_requested(&session.id, made.epoch) => MoveCause::Rebalance,
                Some(_) => MoveCause::Handover,
            };
            self.metrics
                .sessions_moved
                .with_label_values(&[cause.label()])
                .inc();
        }
    }

    /// Records how long a session was without an owner.
    pub(crate) fn observe_failover(&self, duration: Duration) {
        self.metrics
            .failover_duration
            .observe(duration.as_secs_f64());
    }

    fn was_requested(&self, id: &ConsumerId, epoch: Epoch) -> bool {
        let requested_moves = self.requested_moves.lock();
        requested_moves.get(id) == Some(&epoch)
    }
}

/// Why a session was moved.
#[derive(Clone, Copy)]
enum MoveCause {
    /// The session moved without a handover, for example because its owner is dead.
    Failover,
    /// The session's owner handed it over.
    Handover,
    /// Its owner handed it over because the leader requested it for rebalancing.
    Rebalance,
}

impl MoveCause {
    fn label(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Handover => "handover",
            Self::Rebalance => "rebalance",
        }
    }
}
