//! Defines the state of a message that is delayed, or has been delivered.
//!
//! ```text
//!   backlog ───────────────┐
//!      ▲ key is locked     ▼
//!   Delayed ──▶ Ready ──▶ Sending ──▶ InFlight ──▶ acknowledged
//!                 ▲        │            │
//!                 ├── Unconfirmed       ├─ rejected, or failed for the last time ─▶ Dead
//!                 ├── Retrying  ◀───────┤ failed                                     ▲
//!                 └── Postponed ◀───────┤ "later"                                    │
//!                                       └─ last visibility timeout ─▶ Overdue ───────┘
//! ```

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::MessageMeta;
use crate::time::QueueTime;

/// The memory of an entry without its texts, including its part of the engine's indexes.
pub(crate) const ENTRY_BYTES: u64 = 400;

/// Why a ready message has an entry. Each cause has its own turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadyCause {
    /// Its delay is over.
    Due,
    /// Its backoff is over, or the time for which its key has waited.
    Retry,
    /// It was leased, but did not reach a worker.
    Returned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeadLetterCause {
    Rejected,
    MaxDeliveries,
}

impl DeadLetterCause {
    pub(crate) const ALL: [Self; 2] = [Self::Rejected, Self::MaxDeliveries];

    /// Returns its name in headers and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::MaxDeliveries => "max_deliveries",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It waits for its time, and its key does not wait for it.
    Delayed {
        until: QueueTime,
    },
    Ready {
        since: QueueTime,
        cause: ReadyCause,
    },
    /// It is on its way to a worker. This delivery has not been counted, and its time has not begun.
    Sending,
    /// It may have reached a worker, so its key waits. This delivery has not been counted.
    Unconfirmed {
        until: QueueTime,
    },
    InFlight {
        deadline: QueueTime,
    },
    /// It has failed, and waits for its backoff.
    Retrying {
        at: QueueTime,
    },
    /// Its worker has asked for it to come later, and its key waits for it.
    Postponed {
        until: QueueTime,
    },
    /// The worker of its last delivery is late, but can still finish it.
    Overdue {
        until: QueueTime,
    },
    /// Its dead letter has yet to be written.
    Dead {
        cause: DeadLetterCause,
    },
}

/// The part of a receipt that proves a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Token {
    /// [`Secrets::queue_number`](super::Secrets::queue_number).
    pub queue: u16,
    /// A random number that all deliveries of a message share.
    pub message: u32,
    pub lease: u16,
}

/// The latest delivery of a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub token: Token,
    pub began: QueueTime,
    pub visibility_ms: u32,
    pub worker: Option<Arc<str>>,
}

impl Lease {
    pub(crate) fn visibility(&self) -> Duration {
        Duration::from_millis(self.visibility_ms.into())
    }
}

/// What the current owner has learned about writing a message's copy, page or dead letter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyState {
    #[default]
    Pending,
    NotBefore(QueueTime),
    /// Kafka no longer has its record.
    RecordGone,
    /// It has come back from a page, and does not move to another before its next delivery.
    Unpaged,
}

/// An unfinished message with its stage and its history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub message: MessageMeta,
    pub stage: Stage,
    pub lease: Option<Lease>,
    /// The deliveries that count towards `max_deliveries`.
    pub deliveries: u16,
    /// The failures, including those that have used no delivery. The backoff doubles with each.
    pub failures: u16,
    pub first_failure: Option<QueueTime>,
    /// The last reason that a worker has given.
    pub reason: Option<Arc<str>>,
    /// The label of its key, which is kept from when the record may leave the memory.
    pub key_label: Option<Box<str>>,
    #[serde(skip)]
    pub copy_state: CopyState,
}

impl Entry {
    pub(crate) fn new(message: MessageMeta, stage: Stage) -> Self {
        Self {
            message,
            stage,
            lease: None,
            deliveries: 0,
            failures: 0,
            first_failure: None,
            reason: None,
            key_label: None,
            copy_state: CopyState::Pending,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.stage, Stage::Ready { .. })
    }

    pub(crate) fn is_dead(&self) -> bool {
        matches!(self.stage, Stage::Dead { .. })
    }

    pub(crate) fn may_move_to_page(&self) -> bool {
        matches!(
            self.copy_state,
            CopyState::Pending | CopyState::NotBefore(_)
        )
    }

    /// Returns its lease if a worker may be working on it.
    pub(crate) fn open_lease(&self) -> Option<&Lease> {
        match self.stage {
            Stage::Sending | Stage::Unconfirmed { .. } | Stage::InFlight { .. } => {
                self.lease.as_ref()
            }
            _ => None,
        }
    }

    /// Returns how often it has been delivered, including a delivery that has not been counted yet.
    pub(crate) fn delivery_count(&self) -> u16 {
        match self.stage {
            Stage::Sending | Stage::Unconfirmed { .. } => self.deliveries.saturating_add(1),
            _ => self.deliveries,
        }
    }

    /// Returns the bytes that it takes in memory.
    pub(crate) fn size(&self) -> u64 {
        let worker = self.lease.as_ref().and_then(|it| it.worker.as_deref());
        let texts = [worker, self.reason.as_deref(), self.key_label.as_deref()];
        let text_bytes: usize = texts.into_iter().flatten().map(str::len).sum();
        ENTRY_BYTES + text_bytes as u64
    }
}
