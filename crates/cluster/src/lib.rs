//! Decides what runs on which node, and keeps this node a member of its cluster. It knows no HTTP.
//!
//! ```text
//!   sessions/      sessions: places, finds, moves and ends them
//!   queues/        queues: creates, places, finds and deletes them
//!   clock.rs       the time on which the nodes agree
//!   membership.rs  starts the Raft member and the heartbeats
//!   identity.rs    the incarnation and the lease of this process
//!   health.rs      what the heartbeats report
//!   control_thread.rs  runs Raft and the heartbeats apart from all load
//!   watchdog.rs    notices threads that are blocked
//!   admin.rs       lists, drains and removes nodes
//!   peers.rs       queries to other nodes
//!   kafka_check.rs which features work with this Kafka
//!   transaction_recovery.rs  ends the open transactions of dead nodes
//! ```

#![forbid(unsafe_code)]

mod admin;
mod clock;
mod control_thread;
mod fatal_error;
mod health;
mod identity;
pub mod kafka_check;
mod local_id;
mod located;
mod membership;
pub mod peers;
pub mod queues;
pub mod sessions;
mod transaction_recovery;
mod watchdog;

pub use admin::NodeAdminError;
pub use clock::{ClockQuery, ClusterClock};
pub use control_thread::ControlThread;
pub use fatal_error::FatalError;
pub use health::NodeHealth;
pub use identity::NodeIdentity;
pub use local_id::LocalId;
pub use located::Located;
pub use membership::{Absence, ClusterMember, NodeInfo, RaftMembership, UNUSED_ADDRESS};
pub use transaction_recovery::{TransactionRecovery, UsedIdNotice};
pub use watchdog::Watchdog;
