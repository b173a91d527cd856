//! Runs a queue on the node that owns it. It does not know HTTP, Raft or other nodes.
//!
//! ```text
//!   queue.rs               the requests. Each gets its response after the next write to the delivery log
//!     ├─ lookup.rs, repair.rs, cancel.rs, replay.rs, redrive.rs   those of operators
//!     │    └─ selector.rs, unfinished.rs, search.rs, window.rs   how they choose and find messages
//!     ├─ group.rs            commits its progress to its Kafka group, and notices consumers there
//!     ├─ handover.rs         hands that group over to consumers
//!     ├─ received.rs         messages on their way to a worker
//!     ├─ backpressure.rs     the messages that push wants held back
//!     ├─ shared.rs           what requests and tasks share, behind one lock
//!     ├─ tasks/              all I/O: the log, the scan, loads, copies, dead letters
//!     ├─ engine/             decides who gets which message, without I/O or a clock
//!     │    └─ state/         what the delivery log stores
//!     ├─ log.rs              the records of that log, and which of them count
//!     ├─ dead_letters.rs     dead letters and copies as records
//!     ├─ memory.rs           the shares of a node's memory
//!     └─ storage.rs          what a queue needs from Kafka. `kafka.rs` and `simulated_kafka.rs` implement it
//! ```

#![forbid(unsafe_code)]

mod backpressure;
mod bound;
mod cancel;
mod dead_letters;
mod delivery_time;
mod engine;
mod error;
mod group;
mod handover;
mod inspection;
mod kafka;
mod log;
mod lookup;
mod memory;
mod message;
mod metrics;
mod queue;
mod readers;
mod reason;
mod received;
mod redrive;
mod repair;
mod replay;
mod search;
mod selector;
mod shared;
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod simulated_kafka;
#[cfg(test)]
mod simulation;
mod state;
mod status;
mod storage;
mod tasks;
mod time;
mod unfinished;
mod window;

pub use backpressure::{Backpressure, Traffic};
pub use bound::PreviewBound;
pub use dead_letters::DeadLetterAction;
pub use error::{Error, RecoveryCause};
pub use group::{ForeignCommit, ForeignConsumers, GroupAhead};
pub use handover::{HandoverGaps, HandoverState};
pub use inspection::{
    BulkRequest, CancelledMessages, DeadLetter, InspectedMessage, Intervention, Omissions,
    PageRequest, Position, ReasonCounts, ResultPage, ShownKey, ShownRecord, TakenDeadLetters,
};
pub use kafka::{
    ClusterIdentity, FoundLogs, FoundQueue, KafkaStorage, LOG_SETTINGS, PutMode, QueueChange,
    QueueClients, StoredQueue, log_topic,
};
pub use memory::{Memory, StateMemory};
pub use message::{
    Action, MAX_DELAY, MAX_HOLD, Message, Outcome, Receipt, add_delay_header, check_delay_header,
};
pub use metrics::Metrics;
pub use queue::{Queue, QueueParts, Receive, ResponseLimit, WorkerRights};
pub use received::Received;
pub use replay::{ReplayPreview, ReplaySelection, ReplayStatus, ReplayedPartition};
pub use search::SearchCursor;
pub use selector::{CallerSchemas, JobPosition, OffsetRange, SelectedKey, Selector};
pub use shared::forbid_locks_on_this_thread;
pub use sluice_api_types::queues::{
    ActionResult, AwaitedMessage, BlockedKey, Cancelled, LimitKind, MessageState,
    OldestInFlightMessage, QueueFigures, ReasonCount, ReplayId, ReplayState, Searched,
    StuckMessage, TenantBacklog,
};
pub use state::TenantId;
pub use status::QueueStatus;
pub use storage::{OwnerStorage, SharedClock, Storage};
