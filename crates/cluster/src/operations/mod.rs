//! Provides the operations on sessions and queues as typed calls, which are routed to the owner.
//!
//! ```text
//!   a handler, or a task ── owner_call.rs: what is called; call.rs: who calls; times.rs: until when
//!     └─▶ routing.rs ──▶ this node
//!             └────────▶ peers.rs ──▶ the same call on another node
//! ```
//! `queue*.rs` and `seek.rs` have the calls that this crate makes itself, and `sluice-api` has the
//! others. `sluice-http` implements [`Peers`]. `links.rs` notices a node that cannot be reached.

#![allow(
    async_fn_in_trait,
    reason = "a call stays on its thread, which has its own connections to other nodes"
)]

mod call;
mod links;
mod owner_call;
mod peers;
mod queue;
mod queue_handover;
mod queue_repair;
mod routing;
mod seek;
mod times;

pub use call::{AckOnDelivery, AttachedRecords, Call, CallError, CodedError, Payload};
pub use links::Links;
pub use owner_call::{Addressed, Here, Located, NodeOf, OwnerCall, Recipient, Work};
pub use peers::{Attempt, PeerCall, PeerError, PeerResponse, Peers, ask_living_nodes};
pub use queue::{Actions, Describe, Finish, Purge, RetryNow, Start, ToQueue};
pub use queue_handover::{CommitHandover, FinishGaps};
pub use queue_repair::{
    Cancel, CancelSelected, CountDeadLetters, FindMessages, Intervene, ListDeadLetters,
    ListRemovedTopics, ListReplays, PreviewReplay, StartReplay, StopReplay, TakeDeadLetters,
};
pub use routing::{Applied, Effect, TargetGone, route};
pub use seek::OperatorSeek;
pub use times::{MAX_JOIN_TIME, RequestStep, RequestTimes, TimeLimit};

use crate::queues::ClusterQueues;
use crate::sessions::Ownership;

/// The operations of the cluster, for a handler or a task.
pub struct Operations<'a, P> {
    pub ownership: &'a Ownership,
    pub queues: &'a ClusterQueues,
    pub peers: &'a P,
}
