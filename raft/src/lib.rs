//! The session registry stores which node owns which session, and what the next owner needs to
//! continue the session. It also has the configurations and the owners of all queues.
//!
//! [`Command`]s change the registry. Raft applies them in the same order on every node. A node uses
//! the registry through a [`RegistryHandle`]. This crate does not use Kafka or HTTP.
//!
//! Functions that run Raft return a boxed future. If they were `async`, the compiler would compile
//! Raft again for each crate that calls them.
//!
//! The modules form layers. None of them uses one that is further to the left:
//!
//! ```text
//!   server ──▶ agent ──┬──▶ consensus ──▶ net ──▶ store ──▶ replica ──▶ registry ──▶ command
//!                      └──▶ failover, rebalance ──▶ liveness ──▶ lease
//! ```

#![forbid(unsafe_code)]

pub mod agent;
mod boot_instant;
mod command;
mod consensus;
mod error;
pub mod failover;
mod handle;
mod ids;
pub mod lease;
pub mod liveness;
mod metrics;
mod net;
mod node_address;
mod queue_rebalance;
pub mod rebalance;
mod registry;
mod replica;
mod server;
mod store;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod test_wait;
mod types;
mod watch;

pub use boot_instant::BootInstant;
pub use command::{
    Command, Move, NewSession, NodeDrain, NodeRegistration, NodeState, PlacementNumber,
    ProtocolVersion, QueueRevision,
};
pub use consensus::{
    Consensus, ConsensusError, ConsensusStatus, ConsensusTiming, ExportedRegistry, Options,
    RestoredCluster, export, import, recover,
};
pub use error::Error;
pub use handle::RegistryHandle;
pub use ids::{ClusterId, RaftId};
pub use net::{Transport, TransportError};
pub use node_address::{InvalidAddress, NodeAddress};
pub use registry::placement;
pub use registry::{
    CommandOutcome, ExportedQueue, FormerSource, FormerSubscription, LostRights, Node,
    PartitionCounts, QueueEntry, QueuePlacement, QueueStatus, Registry, RememberedGroup, Session,
    SessionState, SessionView,
};
pub use server::RaftServer;
pub use store::{DiskSpace, FailureWatch, StoreFailure, VolumeError};
pub use types::RaftMember;
pub use watch::{RegistryWatch, SessionWatch};
