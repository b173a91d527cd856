//! Records the last contact with the Raft leader, and starts an election early if the leader is
//! certainly gone.
//!
//! openraft waits until the other members may vote again, then for the same time once more. This is
//! right for a leader that may only be slow. If the leader is certainly gone, the first wait is
//! enough.
//!
//! ```text
//!   last contact with the leader      others may vote again         openraft starts an election
//!   |------ election_timeout_max -----|-----------------------------|
//!                                         | the leader is gone: this member starts one
//! ```
//!
//! Both elections begin with a pre-vote, so a member that is wrong about the leader deposes nobody.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Consensus;
use crate::RaftId;
use crate::types::RaftMember;

/// A message of a leader that this member has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderContact {
    pub(crate) leader: RaftId,
    pub(crate) term: u64,
    /// When the message was accepted, which is never before it arrived. Does not count the time for
    /// which the machine was suspended since.
    received_at: Instant,
}

impl LeaderContact {
    /// Returns how long ago the contact with the leader was; never longer than it really is.
    pub(crate) fn age(&self) -> Duration {
        self.received_at.elapsed()
    }
}

/// The last contact with the leader that this member follows, or followed before it became the
/// leader.
#[derive(Debug, Default)]
pub(crate) struct LastLeaderContact {
    last: Mutex<Option<LeaderContact>>,
}

impl LastLeaderContact {
    /// Records that this member has accepted a message of this leader.
    ///
    /// Does nothing if the last contact was in a later term: messages may be processed in parallel.
    pub(crate) fn record(&self, leader: RaftId, term: u64) {
        let mut last = self.last.lock();
        if last.is_none_or(|last| last.term <= term) {
            let received_at = Instant::now();
            *last = Some(LeaderContact {
                leader,
                term,
                received_at,
            });
        }
    }

    /// Returns the last contact with a leader; `None` if this process has had none.
    pub(crate) fn last(&self) -> Option<LeaderContact> {
        *self.last.lock()
    }

    /// Returns the last contact with a leader if it was in a term between two terms in which this
    /// member led. `previous_term` is 0 if it has not led before. Any other contact may be hours
    /// old, or may be with the leader that has already replaced this member.
    pub(crate) fn between_terms(
        &self,
        previous_term: u64,
        current_term: u64,
    ) -> Option<LeaderContact> {
        self.last()
            .filter(|contact| previous_term < contact.term && contact.term < current_term)
    }

    /// Returns how long ago the last contact was; `None` if this process has had none.
    fn age(&self) -> Option<Duration> {
        self.last().map(|contact| contact.age())
    }
}

/// Whether the leader has been silent for too long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LeaderStatus {
    /// The leader has not timed out, and cannot time out before this time has passed.
    InContact(Duration),
    /// No leader is known: this process has had no contact with one, or a later election had no
    /// winner.
    Unknown,
    /// The leader has been silent for so long that others may vote for this member.
    TimedOut(RaftMember),
}

impl Consensus {
    /// Returns whether the leader that this member follows has been silent for too long.
    pub(crate) fn leader_status(&self) -> LeaderStatus {
        let timeout = self.early_election_timeout;
        if self.leader_handle.is_leader() {
            return LeaderStatus::InContact(timeout);
        }
        let (Some((_, leader)), Some(age)) =
            (self.leader_handle.leader(), self.last_leader_contact.age())
        else {
            return LeaderStatus::Unknown;
        };
        match timeout.checked_sub(age) {
            Some(left) if !left.is_zero() => LeaderStatus::InContact(left),
            _ => LeaderStatus::TimedOut(leader),
        }
    }

    /// Starts an election if a majority would vote for this member. Does nothing if this member
    /// leaves elections to others, is in contact with a leader, or has voted in an election that is
    /// still open.
    pub(crate) async fn campaign(&self) {
        if !self.raft.runtime_config().is_elect_enabled() {
            return;
        }
        // The metrics do not show a vote while it is being written.
        let follows_leader = self
            .raft
            .with_raft_state(|state| state.vote_ref().is_committed());
        if !follows_leader.await.unwrap_or(false) {
            return;
        }
        tracing::debug!("the leader is gone: asking for pre-votes");
        let with_pre_vote = true;
        if let Err(error) = self.raft.trigger().elect(with_pre_vote).await {
            tracing::debug!(%error, "no election started");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raft_id(number: u64) -> RaftId {
        RaftId::from_number(number)
    }

    #[test]
    fn only_a_contact_between_the_two_terms_counts() {
        let last_contact = LastLeaderContact::default();
        assert_eq!(last_contact.between_terms(0, 1), None);
        last_contact.record(raft_id(7), 2);
        assert_eq!(
            last_contact
                .between_terms(0, 4)
                .map(|contact| contact.leader),
            Some(raft_id(7))
        );
        // It was the leader in the terms 4 and 6, and had no contact with another in between.
        assert_eq!(last_contact.between_terms(4, 6), None);
        last_contact.record(raft_id(8), 7);
        assert_eq!(
            last_contact
                .between_terms(6, 9)
                .map(|contact| contact.leader),
            Some(raft_id(8))
        );
        // The leader of a later term has replaced this member, and was not replaced by it.
        assert_eq!(last_contact.between_terms(5, 6), None);
    }

    #[test]
    fn a_contact_of_an_older_term_does_not_replace_a_newer_one() {
        let last_contact = LastLeaderContact::default();
        last_contact.record(raft_id(8), 3);
        let later = last_contact.last();
        last_contact.record(raft_id(7), 2);
        assert_eq!(last_contact.last(), later);
        last_contact.record(raft_id(8), 3);
        assert_ne!(last_contact.last(), later);
    }
}
