//! Writes the audit log: who did what, from where, and whether it was allowed.
//!
//! ```text
//!   the HTTP server ------ the end of each request -----> log.rs
//!                                refused, or changes something |     | reads or writes records
//!                                                              v     v
//!                                                        one line   summaries.rs, once a minute
//!                                                              |     |
//!                                                              v     v
//!                                              telemetry::LogOutput --> output.rs
//! ```
//! Only the node that gets a request from its client records it, not the owner of the session. So
//! there is one record of each request. No record has the content of requests and responses.

mod line;
mod log;
mod operation;
mod output;
mod summaries;

pub use log::AuditLog;
pub use operation::{
    AuditedAction, AuditedOutcome, AuditedRequest, Counts, Operation, RequestedTopics,
};
