//! Defines how shared polls, those of the one-call API, differ from the polls of a session's only
//! client.
//!
//! | | exclusive | shared |
//! |---|---|---|
//! | another poll is waiting | replaces it | queues behind it |
//! | its time starts | at once | when the session has joined its group |
//! | its response is sent | as soon as there is a record, unless its API asks for a minimum size | when it is full, or no further record comes |
//! | its records are acknowledged | by the client's next request | by their delivery |
//! | while the group rebalances | gets records | waits |
//!
//! ```text
//!   queued ──► current ──► collecting ──► completed: the response is full, no further record has come
//!      │          │            │          for a while, or the time is over
//!      │          │            │
//!      │          │            └─ interrupted by a rebalance, a seek or a lost client:
//!      │          │               its records were not delivered, and are read again
//!      └──────────┴─ completed without records when the time is over
//! ```
//! A poll collects only while no response is in flight, so its records follow everything that was
//! delivered.

use crate::session::deliveries::Acknowledgement;
use crate::{PollRequest, SharedPoll};

#[derive(Clone, Copy, Debug)]
pub(in crate::session) enum PollKind {
    Exclusive,
    Shared(SharedPoll),
}

impl PollKind {
    pub(in crate::session) fn of(request: &PollRequest) -> Self {
        request.shared.map_or(Self::Exclusive, Self::Shared)
    }

    pub(in crate::session) fn acknowledgement(self) -> Acknowledgement {
        match self {
            Self::Exclusive => Acknowledgement::ByNextRequest,
            Self::Shared(_) => Acknowledgement::ByDelivery,
        }
    }

    /// Returns whether the poll waits for the end of a rebalance. The callers of shared polls expect
    /// each record once, and another member may get the same records next.
    pub(in crate::session) fn waits_for_rebalance(self) -> bool {
        matches!(self, Self::Shared(_))
    }
}
