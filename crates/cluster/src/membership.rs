//! Connects this node to its cluster: its copy of the registry, its Raft member and its heartbeats.
//!
//! ```text
//!   data_dir -> Consensus -- this process's Raft member
//!                   |
//!                 NodeAgent -- forms or joins the cluster, registers this process, renews its
//!                   |          lease, watches other nodes
//!                   |
//!               NodeIdentity -- the current incarnation and lease, for ownership and peer requests
//! ```
//! Without a `data_dir`, this process has a registry of its own, which is lost when it ends.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use async_trait::async_trait;
use sluice_config::{ClusterSettings, Config};
use sluice_raft::agent::{
    AgentOptions, BootClock, MonotonicClock, NodeAgent, NodePhase, TcpProber,
};
use sluice_raft::{
    Consensus, ConsensusTiming, NodeAddress, NodeRegistration, Options, ProtocolVersion, RaftId,
    RaftMember, RaftServer, RegistryHandle, failover, liveness, placement,
};
use sluice_runtime::Tasks;
use sluice_types::{Clock, ConsumerId, Incarnation, NodeId, NodeName};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::fatal_error::FatalError;
use crate::health::NodeHealth;
use crate::identity::NodeIdentity;
use crate::sessions::Destinations;

/// The address of a node without an internal port. No other node uses it.
pub const UNUSED_ADDRESS: &str = "localhost:1";

/// The properties of this node that other nodes need.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub name: NodeName,
    /// The address of the internal port.
    pub address: NodeAddress,
    /// The maximum number of sessions.
    pub capacity: u32,
}

impl NodeInfo {
    /// Returns the entry of this node in a registry that only this process uses.
    pub(crate) fn registration(&self, id: NodeId, clock: &dyn Clock) -> NodeRegistration {
        NodeRegistration {
            id,
            replaces: None,
            address: self.address.clone(),
            // The node is not a Raft member.
            raft_id: RaftId::from_number(0),
            protocol_version: ProtocolVersion::LATEST,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            capacity: self.capacity,
            is_excluded: false,
            at: clock.now(),
        }
    }
}

/// The tasks that keep this node a member of its cluster. Clones share them.
#[derive(Clone)]
pub struct ClusterMember {
    pub(crate) registry: RegistryHandle,
    identity: NodeIdentity,
    pub(crate) membership: Option<RaftMembership>,
    has_joined: watch::Sender<bool>,
    is_excluded: watch::Receiver<bool>,
}

/// The reason why a running node should get no requests, because of its state in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Its copy of the registry does not get what the others commit.
    Lagging,
    /// Its incarnation has ended, and the next one is not registered yet.
    DeclaredDead,
    /// It reaches neither Kafka nor a majority of the nodes.
    CutOff,
}

/// The Raft member and the agent of a node with a volume, in a cluster of one or more nodes.
#[derive(Clone)]
pub struct RaftMembership {
    pub consensus: Arc<Consensus>,
    /// The server for the requests of the other members.
    pub server: Arc<RaftServer>,
    /// The agent, which sends heartbeats and, on the leader, watches the other nodes.
    pub agent: Arc<NodeAgent>,
    /// The runtime of the Raft member.
    runtime: Handle,
}

impl ClusterMember {
    /// Creates a registry in memory with this process as its only node.
    pub fn standalone(node_info: &NodeInfo, clock: &dyn Clock) -> Self {
        let node = NodeId {
            name: node_info.name.clone(),
            incarnation: Incarnation::random(),
        };
        Self {
            registry: RegistryHandle::in_memory_with(node_info.registration(node.clone(), clock)),
            identity: NodeIdentity::standalone(node),
            membership: None,
            has_joined: watch::Sender::new(true),
            is_excluded: watch::channel(false).1,
        }
    }

    /// Opens the volume with the Raft log of this node. The node joins the cluster in
    /// [`join_cluster`](Self::join_cluster). Raft and the heartbeats run on the current runtime.
    ///
    /// # Errors
    /// If the volume cannot be used.
    pub async fn open(
        config: &Config,
        data_dir: &std::path::Path,
        node_info: NodeInfo,
        transport: Arc<dyn sluice_raft::Transport>,
        node_health: Arc<NodeHealth>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, sluice_raft::ConsensusError> {
        let cluster = &config.cluster;
        let consensus = Consensus::start(Options {
            data_dir: data_dir.to_owned(),
            cluster_name: cluster.id.clone(),
            member: RaftMember {
                name: node_info.name.to_string(),
                address: node_info.address.to_string(),
            },
            ordinal: ordinal(&node_info, cluster),
            transport,
            // The decoded registry takes several times as much.
            max_snapshot_bytes: config.limits.memory_bytes / 8,
            timing: ConsensusTiming {
                forget_after: cluster.forget_after,
                snapshot_every: cluster.snapshot_every,
                ..ConsensusTiming::default()
            },
        })
        .await?;
        let consensus = Arc::new(consensus);
        let agent = NodeAgent::new(
            consensus.clone(),
            AgentOptions {
                name: node_info.name,
                address: node_info.address,
                version: cluster
                    .max_protocol_version
                    .map_or(ProtocolVersion::LATEST, ProtocolVersion::from_number)
                    .min(ProtocolVersion::LATEST),
                release: env!("CARGO_PKG_VERSION").to_owned(),
                capacity: node_info.capacity,
                heartbeat_source: node_health,
                monotonic_clock: Arc::new(BootClock),
                wall_clock: clock,
                prober: Arc::new(TcpProber),
                timing: liveness::LivenessTiming {
                    lease_duration: cluster.lease,
                    heartbeat_timeout: cluster.death_after,
                    ..liveness::LivenessTiming::default()
                },
                failover_rate: failover::FailoverRate::default(),
                rebalance_policy: placement::RebalancePolicy::default(),
            },
        );
        Ok(Self::new(consensus, agent, Arc::new(BootClock)))
    }

    /// Creates the member from its parts. `clock` must be the agent's monotonic clock.
    pub fn new(
        consensus: Arc<Consensus>,
        agent: NodeAgent,
        clock: Arc<dyn MonotonicClock>,
    ) -> Self {
        Self {
            registry: RegistryHandle::replicated(&consensus),
            identity: NodeIdentity::new(agent.watch_status(), clock),
            is_excluded: agent.watch_exclusion(),
            membership: Some(RaftMembership {
                consensus,
                server: Arc::new(RaftServer::new(&agent)),
                agent: Arc::new(agent),
                runtime: Handle::current(),
            }),
            has_joined: watch::Sender::new(false),
        }
    }

    /// Joins the cluster and registers this node. The internal port must be open before. `peers`
    /// returns the addresses at which the cluster is looked for. `abandon` drops everything that an
    /// incarnation runs after it has ended.
    pub fn join_cluster<P, F, Fut>(&self, tasks: &Tasks, peers: P, abandon: F)
    where
        P: Fn() -> Vec<String> + Send + Sync + 'static,
        F: Fn() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send,
    {
        let Some(RaftMembership { agent, runtime, .. }) = self.membership.clone() else {
            return;
        };
        let on_raft_runtime = runtime.enter();
        let membership_agent = agent.clone();
        tasks.spawn("raft_membership", async move {
            membership_agent.run_membership(Box::new(peers)).await;
        });
        let running_agent = agent.clone();
        tasks.spawn("node_agent", async move { running_agent.run().await });
        drop(on_raft_runtime);
        let identity = self.identity.clone();
        let has_joined = self.has_joined.clone();
        tasks.spawn("incarnations", async move {
            let ended = identity.clone();
            let joining = async move {
                identity.wait_for_phase(NodePhase::Registered).await;
                has_joined.send_replace(true);
            };
            let renewing = async move {
                loop {
                    ended.wait_for_phase(NodePhase::Ended).await;
                    abandon().await;
                    agent.renew_incarnation();
                }
            };
            tokio::join!(joining, renewing);
        });
    }

    pub fn registry(&self) -> RegistryHandle {
        self.registry.clone()
    }

    /// Returns the identity of this node: its name, its incarnation and its lease.
    pub fn identity(&self) -> NodeIdentity {
        self.identity.clone()
    }

    /// Returns the Raft member and the agent, if the node has a volume.
    pub fn membership(&self) -> Option<&RaftMembership> {
        self.membership.as_ref()
    }

    /// Returns a channel that becomes true when the node has registered for the first time since it
    /// started. Its copy of the registry is up to date then.
    pub fn has_joined(&self) -> watch::Receiver<bool> {
        self.has_joined.subscribe()
    }

    /// Returns a function that says whether a node of the cluster does not support this protocol version.
    /// It says no until this node has joined, because its copy of the registry can be of any age.
    pub fn check_for_node_before(&self, version: u32) -> impl Fn() -> bool + Send + Sync + use<> {
        let version = ProtocolVersion::from_number(version);
        let has_joined = self.has_joined();
        let registry = self.registry();
        move || {
            let is_up_to_date = *has_joined.borrow();
            is_up_to_date && registry.has_node_before(version)
        }
    }

    /// Returns whether this node is excluded, because it does not reach Kafka while others do.
    pub fn is_excluded(&self) -> bool {
        *self.is_excluded.borrow()
    }

    /// Returns whether this node's copy of the registry does not get what the others commit.
    pub fn is_lagging(&self) -> bool {
        let membership = self.membership.as_ref();
        membership.is_some_and(|it| it.agent.is_lagging())
    }

    /// Returns why a node that has joined its cluster is no working part of it at present.
    ///
    /// The loss of the majority is no such reason, and neither is that of Kafka: all nodes may have
    /// it at once, and each can still serve some requests.
    pub fn absence(&self, reaches_kafka: bool) -> Option<Absence> {
        let agent = &self.membership.as_ref()?.agent;
        if agent.is_lagging() {
            Some(Absence::Lagging)
        } else if agent.status().phase != NodePhase::Registered {
            Some(Absence::DeclaredDead)
        } else if !reaches_kafka && !agent.has_leader() && agent.remaining_lease().is_zero() {
            Some(Absence::CutOff)
        } else {
            None
        }
    }

    /// Waits until this node [is excluded](Self::is_excluded).
    pub fn wait_until_excluded(&self) -> impl Future<Output = ()> + use<> {
        let mut is_excluded = self.is_excluded.clone();
        async move {
            if is_excluded.wait_for(|it| *it).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until this process must exit because of an error. Never returns on a node without a
    /// volume.
    pub fn wait_for_failure(&self) -> impl Future<Output = FatalError> + use<> {
        let membership = self.membership.as_ref();
        let volume = membership.map(|membership| membership.consensus.volume_failure());
        let identity = self.identity.clone();
        async move {
            let Some(mut volume) = volume else {
                return std::future::pending().await;
            };
            tokio::select! {
                failed = volume.wait_for_failure() => FatalError::Volume(failed),
                () = identity.wait_for_phase(NodePhase::TooOld) => FatalError::TooOld,
            }
        }
    }

    /// Leaves the consensus without removing the member, and closes the volume.
    pub async fn shutdown(&self) {
        if let Some(membership) = &self.membership {
            membership.consensus.shutdown().await;
        }
    }
}

#[async_trait]
impl Destinations for NodeAgent {
    async fn destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId> {
        Self::destinations(self, sessions).await
    }

    async fn ready_destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId> {
        Self::ready_destinations(self, sessions).await
    }
}

/// Returns the number of this node, by which the election timeouts of the nodes differ: its index
/// in the peers, or for a node that is not in the list the number at the end of its name, as in a
/// StatefulSet.
fn ordinal(node_info: &NodeInfo, cluster: &ClusterSettings) -> u64 {
    let peers = cluster.peers.iter().map(ToString::to_string);
    let index = peers
        .into_iter()
        .position(|peer| peer == node_info.address.as_str());
    let by_name = || {
        let name = node_info.name.as_str();
        let number = &name[name.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
        number.parse().ok()
    };
    let index = index.and_then(|at| u64::try_from(at).ok());
    index.or_else(by_name).unwrap_or(0)
}

#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
impl NodeInfo {
    /// Returns a registry in memory in which this node is registered.
    pub fn single_node_registry(node: &NodeId, clock: &dyn Clock) -> RegistryHandle {
        let node_info = Self {
            name: node.name.clone(),
            address: "localhost:1".parse().unwrap(),
            capacity: u32::MAX,
        };
        RegistryHandle::in_memory_with(node_info.registration(node.clone(), clock))
    }
}
