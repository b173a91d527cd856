//! Defines the operations that a client or the node requests. They wait in a queue until the
//! session can run them.

use sluice_types::Partitions;
use tokio::sync::oneshot;

use super::handover::QueuedHandover;
use super::reply::SessionReply;
use crate::{Assignment, Commit, Committed, Deadline, Error, Positions, Seek, SeekResult};

/// Why a session ends. This decides which offsets auto-commit commits last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinishReason {
    /// The client has deleted the session, or the session has expired.
    Deleted,
    /// The node shuts down. Unlike a delete, this does not show that the client has the latest
    /// answer.
    NodeShutdown,
    /// The session may no longer read its topics or use its group. Nothing more is committed.
    AccessLost,
}

/// Decides whether a session's member leaves its Kafka group when the Kafka consumer is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupMembershipOperation {
    /// The member leaves the group, and its partitions go to other members at once.
    LeaveGroup,
    /// The member stays in the group until its `session.timeout.ms` is over. If the session is
    /// opened again before that, under the same id, it takes over the member with its partitions.
    RemainInGroup,
}

/// Operations that a client requests, or the node.
pub(crate) enum ClientOp {
    Commit {
        what: Commit,
        deadline: Deadline,
        reply: SessionReply<Committed>,
    },
    Seek {
        what: Seek,
        deadline: Deadline,
        reply: SessionReply<SeekResult>,
    },
    Positions {
        deadline: Deadline,
        reply: SessionReply<Positions>,
    },
    Assign {
        partitions: Partitions,
        deadline: Deadline,
        reply: SessionReply<Assignment>,
    },
    AutoCommit,
    HandOver(QueuedHandover),
    Finish {
        why: FinishReason,
        deadline: Deadline,
        reply: oneshot::Sender<()>,
    },
    Leave {
        membership_operation: GroupMembershipOperation,
        deadline: Deadline,
        reply: oneshot::Sender<bool>,
    },
}

impl ClientOp {
    /// When the waiting client gives up; `None` if no client waits.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        match self {
            Self::Commit { deadline, .. }
            | Self::Seek { deadline, .. }
            | Self::Positions { deadline, .. }
            | Self::Assign { deadline, .. } => Some(*deadline),
            Self::AutoCommit | Self::HandOver(_) | Self::Finish { .. } | Self::Leave { .. } => None,
        }
    }

    /// Whether a client waits for an answer that needs a broker.
    pub(super) fn needs_broker(&self) -> bool {
        matches!(
            self,
            Self::Commit { .. } | Self::Seek { .. } | Self::Assign { .. }
        )
    }

    /// Whether the op needs the session's partitions.
    pub(super) fn needs_partitions(&self) -> bool {
        match self {
            Self::Commit { .. } | Self::Seek { .. } | Self::Positions { .. } | Self::AutoCommit => {
                true
            }
            Self::Assign { .. } | Self::HandOver(_) | Self::Finish { .. } | Self::Leave { .. } => {
                false
            }
        }
    }

    /// Whether the op must wait for the delivery acknowledgement of the answer in flight. A client
    /// that has the answer may send a request on another connection before the acknowledgement
    /// arrives.
    pub(super) fn needs_delivery_ack(&self) -> bool {
        matches!(
            self,
            Self::Positions { .. }
                | Self::Commit {
                    what: Commit::Delivered,
                    ..
                }
        )
    }

    pub(super) fn ends_session(&self) -> bool {
        matches!(self, Self::Finish { .. } | Self::Leave { .. })
    }

    pub(super) fn is_client_gone(&self) -> bool {
        match self {
            Self::Commit { reply, .. } => reply.is_closed(),
            Self::Seek { reply, .. } => reply.is_closed(),
            Self::Positions { reply, .. } => reply.is_closed(),
            Self::Assign { reply, .. } => reply.is_closed(),
            Self::AutoCommit | Self::HandOver(_) | Self::Finish { .. } | Self::Leave { .. } => {
                false
            }
        }
    }

    pub(super) fn refuse(self, error: Error) {
        match self {
            Self::Commit { reply, .. } => drop(reply.send(Err(error))),
            Self::Seek { reply, .. } => drop(reply.send(Err(error))),
            Self::Positions { reply, .. } => drop(reply.send(Err(error))),
            Self::Assign { reply, .. } => drop(reply.send(Err(error))),
            Self::AutoCommit => {}
            Self::HandOver(handover) => handover.refuse(error),
            Self::Finish { reply, .. } => drop(reply.send(())),
            Self::Leave { reply, .. } => drop(reply.send(false)),
        }
    }
}
