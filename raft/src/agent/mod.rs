//! Keeps this process registered as a node of the cluster, and lets the leader replace failed
//! nodes.
//!
//! ```text
//!    every node                                                the leader
//!    ┌──────────────────────┐      heartbeat, every 250 ms     ┌───────────────────────────┐
//!    │ NodeAgent            │ ───────────────────────────────▶ │ heartbeat_receiver.rs     │
//!    │   registration.rs    │ ◀─────────────────────────────── │ leader.rs quorum, probes, │
//!    │   node_status.rs     │   lease / no quorum / ended      │           deaths, moves   │
//!    └──────────────────────┘                                  │ leader_view.rs its state  │
//!      Registering ─▶ Registered ─▶ Ended                      └───────────────────────────┘
//!           ▲                         │ the node drops its Kafka consumers
//!           └── renew_incarnation ────┘
//! ```
//!
//! The rules are in [`liveness`](crate::liveness), [`lease`](crate::lease),
//! [`failover`](crate::failover) and [`rebalance`](crate::rebalance), which are pure. This module
//! gives them a clock and a network. Its tests are in the cluster's simulation, in
//! `crates/cluster/tests/simulation/scenarios/agent/`.

mod blocked;
mod clock;
mod condition;
mod demotion;
mod election;
mod exclusion;
mod gauges;
mod heartbeat;
mod heartbeat_receiver;
mod lag;
mod leader;
mod leader_view;
mod maintenance;
mod node_changes;
mod node_status;
mod options;
mod probe;
mod registration;
mod report;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::Consensus;
use crate::rebalance::RequestedMove;
pub use clock::{BootClock, MonotonicClock};
pub use condition::ClusterCondition;
pub use demotion::DemotionResult;
pub use exclusion::KafkaContact;
pub use gauges::Gauges;
pub(crate) use heartbeat_receiver::HeartbeatReceiver;
use leader::LeaderLoop;
pub use node_changes::NodeChangeError;
pub use node_status::{NodePhase, NodeStatus};
pub use options::{AgentOptions, HeartbeatSource};
pub use probe::{Prober, TcpProber};
pub use report::{ClusterReport, NodeReport, Role};
use sluice_types::NodeId;

/// The agent that registers this process as a node of the cluster, and keeps its lease.
#[derive(Debug)]
pub struct NodeAgent {
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) heartbeat_receiver: Arc<HeartbeatReceiver>,
    options: AgentOptions,
    status: watch::Sender<NodeStatus>,
    requested_moves: watch::Sender<Vec<RequestedMove>>,
    /// Whether the leader has asked for the longest idle sessions of this node.
    wants_longest_idle: AtomicBool,
    is_excluded: watch::Sender<bool>,
    is_lagging: AtomicBool,
    /// Whether this process is about to end.
    is_stopping: AtomicBool,
}

impl NodeAgent {
    /// Creates a new incarnation of the node. It registers when it [runs](Self::run).
    pub fn new(consensus: Arc<Consensus>, options: AgentOptions) -> Self {
        let heartbeat_receiver = HeartbeatReceiver::new(&consensus, options.wall_clock.clone());
        let status = NodeStatus::new(options.name.clone());
        Self {
            consensus,
            heartbeat_receiver: Arc::new(heartbeat_receiver),
            options,
            status: watch::Sender::new(status),
            requested_moves: watch::Sender::default(),
            wants_longest_idle: AtomicBool::new(false),
            is_excluded: watch::Sender::new(false),
            is_lagging: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Registers the node and renews its lease. While this member is the leader, also monitors all
    /// nodes.
    ///
    /// Runs until Raft has stopped. If the future is dropped, the node sends no more heartbeats,
    /// and is declared dead after a while.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        let leader = LeaderLoop {
            name: self.options.name.clone(),
            leader_handle: self.consensus.leader_handle.clone(),
            last_leader_contact: self.consensus.last_leader_contact.clone(),
            replica: self.consensus.replica.clone(),
            heartbeat_receiver: self.heartbeat_receiver.clone(),
            monotonic_clock: self.options.monotonic_clock.clone(),
            wall_clock: self.options.wall_clock.clone(),
            prober: self.options.prober.clone(),
            timing: self.options.timing,
            failover_rate: self.options.failover_rate,
            rebalance_policy: self.options.rebalance_policy,
            forget_after: self.consensus.timing.forget_after,
            counters: self.consensus.counters.clone(),
        };
        Box::pin(async move {
            tokio::select! {
                () = leader.run() => {}
                () = self.run_incarnations() => {}
                () = self.run_candidacy_deferral() => {}
                () = self.run_withdrawal() => {}
                () = self.run_early_elections() => {}
                () = self.consensus.count_raft_events() => {}
            }
        })
    }

    /// Keeps this process's Raft member in the cluster, and manages the members while this one is
    /// the leader.
    ///
    /// `peers` returns the addresses of the initial voters, including this member's, in the same
    /// order on all members. If none of them is in a cluster, they form one; otherwise this member
    /// joins that cluster. An empty list, or a list of only this member, means a cluster of one.
    /// `peers` is called for each attempt to join, so a changed list is used at once. Only its
    /// first address must never change.
    ///
    /// Runs until Raft has stopped. If the future is dropped, the checks end, and the member stays
    /// in the cluster.
    pub fn run_membership(
        &self,
        peers: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    ) -> BoxFuture<'_, ()> {
        let is_silent = |node: &NodeId| self.heartbeat_receiver.misses_heartbeat_of(node);
        let clock = &*self.options.wall_clock;
        Box::pin(self.consensus.run_membership(peers, is_silent, clock))
    }

    /// Returns the status of this process as a node of the cluster.
    pub fn status(&self) -> NodeStatus {
        self.status.borrow().clone()
    }

    /// Watches the status of this process as a node. Each renewal of the lease is a change too.
    pub fn watch_status(&self) -> watch::Receiver<NodeStatus> {
        self.status.subscribe()
    }

    /// Watches whether this node is excluded, because it does not reach Kafka while others do.
    /// [`Node::is_excluded`](crate::Node::is_excluded) follows as soon as there is a majority.
    pub fn watch_exclusion(&self) -> watch::Receiver<bool> {
        self.is_excluded.subscribe()
    }

    /// Watches which sessions of this node the leader asks to be handed over, so that all nodes
    /// have about the same load.
    ///
    /// Hand over each session in the list, but only once at a time. The leader needs no result: a
    /// session stays in the list until it has moved, and disappears if it need not move any more.
    /// The list is short, and it is empty while any node has a problem.
    pub fn requested_moves(&self) -> watch::Receiver<Vec<RequestedMove>> {
        self.requested_moves.subscribe()
    }

    /// Returns the remaining time of the present incarnation's lease; zero without a lease.
    pub fn remaining_lease(&self) -> Duration {
        let status = self.status();
        status.remaining_lease(self.options.monotonic_clock.now())
    }

    /// Begins a new incarnation if the present one has ended, and returns the status after that.
    /// Must be called only when all Kafka consumers of the ended incarnation are dropped.
    pub fn renew_incarnation(&self) -> NodeStatus {
        self.status.send_if_modified(|status| {
            let has_ended = status.phase == NodePhase::Ended;
            if has_ended {
                *status = NodeStatus::new(self.options.name.clone());
            }
            has_ended
        });
        self.status()
    }
}
