//! Runs a queue on the node that owns it. It does not know HTTP, Raft or other nodes.
//!
//! ```text
//!   queue.rs        the requests. Each is answered after the next write to the delivery log
//!     ├─ tasks.rs     reads the topics, writes the log, copies records, writes dead letters
//!     ├─ engine/      decides who gets which message, without I/O or a clock
//!     │    └─ state.rs  what the delivery log stores
//!     ├─ log.rs       the records of that log, and which of them count
//!     ├─ dead_letters.rs  dead letters as records
//!     └─ storage.rs   what a queue needs from Kafka. `kafka.rs` implements it, and so does the simulation
//! ```

#![forbid(unsafe_code)]

mod dead_letters;
mod engine;
mod error;
mod kafka;
mod log;
mod message;
mod metrics;
mod queue;
#[cfg(test)]
mod simulation;
mod state;
mod status;
mod storage;
mod tasks;

pub use dead_letters::{DeadLetterAction, LastDeadLetters, Redriven};
pub use error::Error;
pub use kafka::{KafkaStorage, LOG_SETTINGS, QueueClients, log_topic};
pub use message::{
    Action, Cancelled, MAX_DELAY, MAX_HOLD, Message, Outcome, Receipt, add_delay_header,
    check_delay_header,
};
pub use metrics::Metrics;
pub use queue::{Memory, Queue, QueueParts, Receive, Received, ResponseLimit, WorkerRights};
pub use status::{BlockedKey, InFlightMessage, QueueStatus, StuckMessage, TenantBacklog};
pub use storage::{SharedClock, Storage};
