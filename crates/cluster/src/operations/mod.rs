//! Provides the operations on sessions and queues as typed calls, which are routed to the owner.
//!
//! ```text
//!   a handler, or a task ── call.rs: who calls; times.rs: until when
//!     ├─ queue.rs ──┬─▶ routing.rs ──▶ this node
//!     ├─ seek.rs ───┤       │
//!     └─ poll.rs ───┘       └────────▶ peers.rs ──▶ the same operation on another node
//! ```
//! `sluice-http` implements [`Peers`], and uses `routing.rs` for all other requests to a session
//! too.

#![allow(
    async_fn_in_trait,
    reason = "a call stays on its thread, which has its own connections to other nodes"
)]

mod call;
mod peers;
mod poll;
mod queue;
mod queue_handover;
mod queue_repair;
mod routing;
mod seek;
mod times;

pub use call::{AckOnDelivery, Call, CallError, CodedError};
pub use peers::{
    Attempt, PeerCall, PeerError, PeerResponse, PeerResult, Peers, Returned, ask_living_nodes,
};
pub use poll::{Poll, PollAck, PollOptions, PollSummary, Polled};
pub use queue::{Actions, AtOwner, Describe, Finish, Purge, QueueCommand, RetryNow, Start};
pub use queue_handover::{CommitHandover, FinishGaps};
pub use queue_repair::{
    Cancel, CancelSelected, CountDeadLetters, FindMessages, Intervene, ListDeadLetters,
    ListRemovedTopics, ListReplays, PreviewReplay, StartReplay, StopReplay, TakeDeadLetters,
};
pub use routing::{Applied, Effect, RoutedOperation, TargetGone, route};
pub use seek::OperatorSeek;
pub use times::{MAX_JOIN_TIME, RequestStep, RequestTimes, TimeLimit};

use sluice_access_rules::Caller;

use crate::ownership::Ownership;
use crate::queues::ClusterQueues;

/// The operations of the cluster, for a handler or a task.
pub struct Operations<'a, P> {
    pub ownership: &'a Ownership,
    pub queues: &'a ClusterQueues,
    pub peers: &'a P,
}

impl<P> Operations<'_, P> {
    /// Returns the caller with the rights that it has now: the access rules may have changed while
    /// its call has waited.
    fn caller_after_wait(&self, call: &Call<'_>) -> Result<Caller, CallError> {
        let rules = self.ownership.rules().borrow().clone();
        let updated = call.caller().with_rules(rules.as_deref());
        updated.ok_or(CallError::UnknownCaller)
    }
}
