//! Serves the queues of the cluster for requests on this node. The crate `sluice-queues` has the
//! members of the share groups, and their connections to Kafka.
//!
//! ```text
//!   operations ───▶ cluster_queues.rs ──▶ sluice-queues ──▶ Kafka
//!                     │          │              │
//!                     │          │              ├── kafka_login.rs: how to connect and log in
//!                     │          │              └── queue_registry.rs: which queues exist
//!                     │          └── open_queues.rs: tells the members when their queue has changed
//!                     └── definition.rs: queues in the registry and their share groups
//!
//!   rights.rs              who may work on a queue, view it and manage it
//!   client_limits.rs       how much of this node a principal can use
//!   received_messages.rs   messages that go back if their client does not get them
//!   receipt.rs             names a message and the node that holds it
//!   stalls.rs              finds queues that do not advance, with or without workers
//! ```

mod client_limits;
mod cluster_queues;
mod definition;
mod error;
mod kafka_login;
mod open_queues;
mod queue_registry;
mod receipt;
mod received_messages;
mod rights;
mod stalls;

pub use cluster_queues::{ClusterQueues, KnownQueue};
pub use definition::{DEFAULT_DELIVERIES, default_dead_letter_topic};
pub use error::Error;
pub(crate) use kafka_login::SharedKafkaProperties;
pub use receipt::{Receipt, parse_queue_name};
pub use received_messages::ReceivedMessages;
pub use rights::{QueueAccess, configure_rights, push_rights};
pub use stalls::{NodeQueueStatus, QueueCheck, QueueStatusQuery, STALLED_ROUNDS};
