//! Tells operators what the sessions, groups and queues of the cluster do. It only observes: no
//! other part depends on what it knows, and all of that is in memory.
//!
//! ```text
//!   monitor.rs    holds the parts, and runs their tasks
//!   sessions.rs   the state of this node's sessions
//!   diagnosis.rs  why a session lags
//!   clients.rs    who has sent which requests to a session
//!   workers.rs    who has worked on a queue
//!   events.rs     what has happened to sessions and nodes
//!   recorder.rs   turns changes into events
//!   rates.rs      records and errors per second
//!   exchange.rs   copies the events and rates of other nodes, so that they outlive these
//!   groups.rs     the lag of consumer groups, also as a metric
//!   log_ends.rs   since when records have been in a log
//!   measured.rs   keeps responses of Kafka, so that no request of an operator waits for them
//! ```

#![forbid(unsafe_code)]

mod clients;
mod diagnosis;
mod events;
mod exchange;
mod groups;
mod log_ends;
mod measured;
mod monitor;
mod rates;
mod recorder;
mod sessions;
mod workers;

pub use clients::{ClientRequests, SessionClients};
pub use diagnosis::{Cause, Diagnosis};
pub use events::{Event, EventKind, EventLog};
pub use exchange::{EventBatch, EventsQuery, LagsQuery};
pub use groups::{GroupLag, GroupPartition, GroupReading};
pub use measured::Measurement;
pub use monitor::{Monitor, MonitorParts};
pub use rates::RateSample;
pub use sessions::{LiveSession, SessionDetail, SessionPartition};
pub use workers::{QueueWorkers, Worker, WorkerCounts, WorkerId};

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
