//! Decides whether this member may start a Raft election, and starts one early if the leader is
//! certainly gone.
//!
//! openraft waits until the other members may vote again, then for the same time once more. It also
//! checks only at intervals whether that time has passed. This is right for a leader that may only
//! be slow. If the leader is certainly gone, the first wait is enough.
//!
//! ```text
//!   last contact with the leader      others may vote again         openraft starts an election
//!   |------ election_timeout_max -----|-----------------------------|
//!                                         | the leader is gone: this member starts one
//! ```
//!
//! In both cases, a majority must be willing to vote for this member. openraft does not ask for
//! that first, so this module does: it is the pre-vote of Raft (Ongaro's thesis, 9.6). Without it,
//! a member that was frozen or cut off would depose a healthy leader: its term is higher, although
//! nobody votes for it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::membership::has_majority;
use super::{Consensus, LeaderHandle};
use crate::RaftId;
use crate::net::frame::{RequestBody, Response};
use crate::types::RaftMember;

/// Time limit for a voter's response to a pre-vote request.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);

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
    leader_lease: Duration,
}

impl LastLeaderContact {
    /// Creates the state of a member that has had no contact with a leader. For `leader_lease`
    /// after a contact, this member votes for no other member.
    pub(crate) fn new(leader_lease: Duration) -> Self {
        Self {
            last: Mutex::default(),
            leader_lease,
        }
    }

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

    /// Returns whether this member would vote for another: it has had no recent contact with a
    /// leader, and is not itself a leader that a majority follows.
    pub(crate) fn would_vote(&self, leader_handle: &LeaderHandle) -> bool {
        if leader_handle.is_leader() {
            leader_handle.is_stepping_down()
                || !leader_handle.was_confirmed_within(self.leader_lease)
        } else {
            self.age().is_none_or(|age| age >= self.leader_lease)
        }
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
    TimedOut {
        term: u64,
        leader: (RaftId, RaftMember),
    },
}

impl Consensus {
    /// Returns whether the leader that this member follows has been silent for too long.
    pub(crate) fn leader_status(&self) -> LeaderStatus {
        let timeout = self.early_election_timeout;
        if self.leader_handle.is_leader() {
            return LeaderStatus::InContact(timeout);
        }
        let (Some(leader), Some(age)) =
            (self.leader_handle.leader(), self.last_leader_contact.age())
        else {
            return LeaderStatus::Unknown;
        };
        match timeout.checked_sub(age) {
            Some(left) if !left.is_zero() => LeaderStatus::InContact(left),
            _ => LeaderStatus::TimedOut {
                term: self.leader_handle.term(),
                leader,
            },
        }
    }

    /// Returns whether a majority would vote for this member now. Its own vote counts, and it asks
    /// the other voters.
    pub(crate) async fn has_pre_votes(&self) -> bool {
        let (configs, members) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            let membership = metrics.membership_config.membership();
            let members = membership.nodes().map(|(id, member)| (*id, member.clone()));
            let members: Vec<(RaftId, RaftMember)> = members.collect();
            (membership.get_joint_config().clone(), members)
        };
        let own = self.raft_id();
        let is_voter = |id: &RaftId| configs.iter().any(|config| config.contains(id));
        if !is_voter(&own) {
            return false;
        }
        let others = members
            .iter()
            .filter(|(id, _)| *id != own && is_voter(id))
            .map(|(id, member)| async { (*id, self.request_pre_vote(*id, member).await) });
        let mut others: FuturesUnordered<_> = others.collect();
        let mut granted = BTreeSet::from([own]);
        loop {
            let is_enough = |config| has_majority(config, |id| granted.contains(&id));
            if configs.iter().all(is_enough) {
                return true;
            }
            match others.next().await {
                Some((id, true)) => {
                    granted.insert(id);
                }
                Some((_, false)) => {}
                None => return false,
            }
        }
    }

    async fn request_pre_vote(&self, voter: RaftId, member: &RaftMember) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let response = self.raft_client.send_request(
            &member.address,
            Some(voter),
            RequestBody::PreVote,
            deadline,
        );
        matches!(response.await, Ok(Response::PreVoted { is_granted: true }))
    }

    /// Returns whether this member was the leader when its process ended, and has not started an
    /// election since. Returns true only once.
    pub(crate) fn take_led_before_restart(&self) -> bool {
        self.led_before_restart.swap(false, Ordering::SeqCst)
    }

    /// Starts an election, unless this member leaves elections to others, or the status of the
    /// leader is not `expected` any more.
    pub(crate) async fn campaign(&self, expected: &LeaderStatus) {
        if self.leader_status() != *expected || !self.leader_handle.can_campaign() {
            return;
        }
        tracing::info!(
            term = self.leader_handle.term(),
            "starting an election: the leader is gone"
        );
        if let Err(error) = self.raft.trigger().elect().await {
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
