//! Only one node can serve a request for a session or a queue, but any node can get it. So its
//! handler makes a *call*, and every call takes the same steps, on its entry node and again on its
//! owner. This crate knows no HTTP.
//!
//! ```text
//!   entry node                                          owner
//!   a handler in api/                                   peer/server.rs
//!     ├─▶ admit.rs   rights, then a turn (overload/)      ├─▶ admit.rs
//!     └─▶ route.rs   locates the owner                    └─▶ route.rs
//!           ├─▶ here: the call runs                             └─▶ here: the call runs
//!           └─▶ elsewhere: peer/client.rs ══════════════▶
//! ```
//! [`LocalNode::send`] takes only an [`Admitted`] call, which only `admit.rs` can create.
//! `call.rs` is what a call declares, and `context.rs` who makes it and until when (`times.rs`).
//! Every step fails with a [`Problem`](problem::Problem), which also travels between nodes.

#![forbid(unsafe_code)]
#![allow(
    async_fn_in_trait,
    reason = "a call stays on its thread, which has its own connections to other nodes"
)]

mod admit;
mod call;
mod context;
pub mod memory;
mod node;
pub mod overload;
mod payload;
pub mod peer;
pub mod problem;
mod route;
pub mod span;
mod times;

pub use admit::{Admitted, Applicant, Requester, admit, admit_call, admit_further_call};
pub use call::{Addressed, Effect, Here, NodeOf, OwnerCall, Recipient, ServedCall, WhenBusy, Work};
pub use context::{AttachedRecords, Call};
pub use node::LocalNode;
pub use payload::{AckOnDelivery, Payload};
#[cfg(feature = "test-util")]
pub use route::route;
pub use times::{MAX_JOIN_TIME, RequestStep, RequestTimes, TimeLimit};
