//! Defines the options of the node agent.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sluice_types::{Clock, ConsumerId, NodeName};

use super::clock::MonotonicClock;
use super::exclusion::KafkaContact;
use super::probe::Prober;
use crate::failover::FailoverRate;
use crate::liveness::LivenessTiming;
use crate::placement::RebalancePolicy;
use crate::{NodeAddress, ProtocolVersion};

/// The source of the data that a node sends to the leader with each heartbeat. The methods are
/// called four times a second and must not block.
pub trait HeartbeatSource: Send + Sync + 'static {
    /// Returns whether the node reaches Kafka and has capacity for a session. Such nodes are preferred.
    fn can_open_sessions(&self) -> bool;

    /// Returns how well the node has reached Kafka lately.
    fn kafka_contact(&self) -> KafkaContact;

    /// Judges the contact with Kafka as in a new process from now on: it is
    /// [new](KafkaContact::New) as soon as a broker responds. Called when an incarnation has ended.
    /// A node that was cut off from everything has learned nothing about its link to Kafka.
    fn forget_kafka_outage(&self);

    /// Returns for how long a thread that the node's sessions and queues need has made no progress.
    fn blocked_for(&self) -> Duration;

    /// Returns the sessions for which requests wait at this node, whichever node owns them. They
    /// get a new owner first. Only the first 1,000 are reported.
    fn awaited_sessions(&self) -> Vec<ConsumerId>;

    /// Returns at most `max` of the sessions on this node: those whose move clients would notice
    /// least, best the longest idle first. Called only while sessions are being rebalanced.
    fn longest_idle(&self, max: usize) -> Vec<ConsumerId>;
}

/// The options of a [`NodeAgent`](super::NodeAgent).
pub struct AgentOptions {
    /// The name of the node. It stays the same when the node restarts.
    pub name: NodeName,
    /// The address of its internal port.
    pub address: NodeAddress,
    /// The highest version of commands and formats that it supports.
    pub version: ProtocolVersion,
    /// The release that it runs, for display only.
    pub release: String,
    /// The maximum number of its sessions.
    pub capacity: u32,
    /// The source of what the node reports with its heartbeats.
    pub heartbeat_source: Arc<dyn HeartbeatSource>,
    /// The clock for leases and for the age of heartbeats.
    pub monotonic_clock: Arc<dyn MonotonicClock>,
    /// The clock for the timestamps in commands. It is compared with that of the leader.
    pub wall_clock: Arc<dyn Clock>,
    /// The prober that checks, on the leader, whether the process of another node is gone.
    pub prober: Arc<dyn Prober>,
    /// The lease duration and the timeouts, which must be the same on all nodes.
    pub timing: LivenessTiming,
    /// How fast this node, as the leader, gives the sessions of dead nodes to new owners.
    pub failover_rate: FailoverRate,
    /// When and how fast it rebalances sessions when it is the leader.
    pub rebalance_policy: RebalancePolicy,
}

impl fmt::Debug for AgentOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgentOptions")
            .field("name", &self.name)
            .field("address", &self.address)
            .field("version", &self.version)
            .field("release", &self.release)
            .field("capacity", &self.capacity)
            .field("timing", &self.timing)
            .field("failover_rate", &self.failover_rate)
            .field("rebalance_policy", &self.rebalance_policy)
            .finish_non_exhaustive()
    }
}
