//! Lets a majority confirm that this member is the Raft leader.

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::errors::{ForwardToLeader, LinearizableReadError, RaftError};
use tokio::time::{Instant, timeout_at};

use crate::RaftId;
use crate::types::{Raft, RaftMember, TypeConfig};

pub(crate) type KnownLeader = (RaftId, RaftMember);

/// The Raft read index of a linearizable read, or the reason why there is none.
#[derive(Clone, Debug)]
pub(crate) enum ReadIndex {
    /// This member is the leader. The read must wait until all entries before this index are
    /// applied.
    Confirmed(u64),
    /// This member is not the leader, or is transferring the leadership. Contains the leader or the
    /// successor, if it is known.
    NotLeader(Option<KnownLeader>),
    /// No majority responded.
    NoQuorum,
}

/// Waits until a majority has responded to messages that were sent at most `max_age` before this
/// call. Checks that wait at the same time share their messages.
///
/// Reads and leases need a `max_age` of zero: a confirmation says nothing about the time after it.
/// Voters do not wait for the leader lease to end if the leader has named a successor.
pub(super) async fn confirm_leadership(
    raft: &Raft,
    max_age: Duration,
    deadline: Instant,
) -> ReadIndex {
    let sends_heartbeats = true;
    let option = LinearizerOption::new(Some(max_age), sends_heartbeats);
    match timeout_at(deadline, raft.get_read_log_id(option)).await {
        Ok(Ok((last, _))) => ReadIndex::Confirmed(last.index() + 1),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(refusal)))) => {
            ReadIndex::NotLeader(leader_in(refusal))
        }
        Ok(Err(_)) | Err(_) => ReadIndex::NoQuorum,
    }
}

pub(super) fn leader_in(refusal: ForwardToLeader<TypeConfig>) -> Option<KnownLeader> {
    refusal.leader_id.zip(refusal.leader_node)
}
