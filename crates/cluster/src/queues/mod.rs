//! Finds the owner of a queue, and runs the queues of this node. The crate `sluice-queues` has
//! their engine.
//!
//! ```text
//!   cluster_queues.rs  finds queues and their owners, and receives messages
//!   finish.rs          applies the actions of workers and pushers to messages
//!   owning.rs          opens and stops this node's queues
//!   running.rs         applies their configurations
//!   owner_change.rs    an operator's move of a queue to another node
//!   definition.rs      creates, changes and deletes queues
//!   preparation.rs     prepares Kafka for a new or changed queue
//!   lost.rs            finds the queues that have a delivery log, but are not in the registry
//!   rights.rs          who may work on a queue, view it and manage it
//! ```
//! The registry stores the owner. Nodes can disagree about it for a moment, and a frozen node for
//! longer. That costs only time, because the delivery log fences.

mod cluster_queues;
mod definition;
mod error;
mod finish;
mod lost;
mod owner_change;
mod owning;
mod preparation;
mod rights;
mod running;

pub use cluster_queues::{ClusterQueues, KnownQueue, QueueResponse, Receive};
pub use definition::QueueTemplate;
pub use error::Error;
pub use finish::{Actions, Finish, FinishQuery, QueueAddress};
pub use owner_change::{CapacityQuery, MoveError, MoveRefusal, QueueCapacity};
pub use owning::{QueueStatuses, StatusQuery, StorageFactory};
pub use rights::{QueueAccess, configure_rights, push_rights};
pub use running::{Revisions, RunningQueue};
pub use sluice_queues::PutMode;
