//! Delivers the messages of queues to URLs. Push is a worker of its queue that runs in a node.
//!
//! ```text
//!   pushers.rs        runs a pusher for each queue that this node owns
//!     ├─ restore.rs   brings queues with push back when a node without a volume starts
//!     └─ pusher.rs    receives messages, has them sent, and finishes them
//!         ├─ rights.rs     whether its principal may still push
//!         ├─ status.rs     what it reports
//!         ├─ flow/         when to send: a throttle, a circuit breaker and backpressure, without I/O
//!         └─ endpoint.rs   sends one request, and reads its response
//!             ├─ event.rs     a message as a CloudEvent
//!             ├─ target.rs    the allowed URLs, and the secrets
//!             └─ resolver.rs  the allowed addresses
//! ```
//! The owner of a queue pushes it, so its concurrency, its rate and the state of its endpoint
//! are in one place. A delivery counts only when its request has ended, so losing a node uses up
//! none.

#![forbid(unsafe_code)]

mod endpoint;
mod event;
mod flow;
mod pusher;
mod pushers;
mod resolver;
mod restore;
mod rights;
mod status;
mod target;

pub use pushers::{PushParts, Pushers};
pub use status::{FailedMessage, PushQuery, PushStatus, PushStatuses, RelayedPushQuery};
pub use target::{InvalidTarget, check_target};
