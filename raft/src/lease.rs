//! Defines leases, which allow a node to serve sessions for a short time without asking the leader.
//!
//! ```text
//!   leader    t0 ---- quorum confirmed ---- heartbeat received, lease of 3 s - (now - t0) granted
//!                                              ^               \
//!   node                      sent ------------+                +--> valid until sent + lease
//!                              |<----- lease of this node ------------->|
//! ```
//!
//! A majority followed this leader at t0, so another leader can have been elected only after t0.
//! The node counts its lease from the time at which it sent the heartbeat, which is before the
//! leader received it. So every lease ends by t0 + 3 s, whichever clock is used. A leader that has
//! led for 3 s therefore knows that no lease of an earlier leader is still valid.
//!
//! None of this depends on how long voters wait before they elect another leader. So it also holds
//! if the leader transfers the leadership, and its successor is elected at once.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::NodeId;

use crate::BootInstant;

/// The maximum drift between two clocks during a lease: 1.5 % of 3 s. Quartz clocks drift by
/// about 0.01 %.
const MAX_CLOCK_DRIFT: Duration = Duration::from_millis(50);

/// The leases that a leader has granted in one term.
#[derive(Clone, Debug)]
pub struct GrantedLeases {
    lease_duration: Duration,
    elected_at: BootInstant,
    confirmed_at: Option<BootInstant>,
    lease_ends: BTreeMap<NodeId, BootInstant>,
}

impl GrantedLeases {
    /// Creates the state without any granted lease. `now` must be after the election.
    /// `lease_duration` must be the same on all nodes.
    pub fn new(lease_duration: Duration, now: BootInstant) -> Self {
        Self {
            lease_duration,
            elected_at: now,
            confirmed_at: None,
            lease_ends: BTreeMap::new(),
        }
    }

    /// Records that a quorum, asked at `asked_at`, has confirmed the leadership.
    ///
    /// The confirmation must imply that this node has applied everything that was committed before.
    /// Otherwise it could grant a lease to a node that was declared dead.
    pub fn record_confirmation(&mut self, asked_at: BootInstant) {
        self.confirmed_at = self.confirmed_at.max(Some(asked_at));
    }

    /// Returns the age of the last leadership confirmation, counted from when the quorum was asked.
    pub fn quorum_age(&self, now: BootInstant) -> Option<Duration> {
        self.confirmed_at.map(|asked_at| now.since(asked_at))
    }

    /// Returns whether the last confirmation of the leadership is recent enough to grant a lease.
    pub fn has_quorum(&self, now: BootInstant) -> bool {
        self.remaining(now).is_some()
    }

    /// Grants a lease for a heartbeat that was received at `now`. Returns the duration of the
    /// lease, counted from the time at which the heartbeat was sent, or `None` without a recent
    /// quorum. The incarnation of the node must not have ended.
    pub fn grant(&mut self, node: &NodeId, now: BootInstant) -> Option<Duration> {
        let remaining = self.remaining(now)?;
        let end = now + remaining;
        match self.lease_ends.get_mut(node) {
            Some(last) => *last = end.max(*last),
            None => {
                self.lease_ends.insert(node.clone(), end);
            }
        }
        Some(remaining)
    }

    /// Returns when the last lease that the node can hold has expired, whichever leader granted it.
    /// This stays true only if the node gets no further lease, so its incarnation must have ended.
    pub fn lease_end(&self, node: &NodeId) -> BootInstant {
        let of_earlier_leaders = self.elected_at + self.lease_duration;
        let own = self.lease_ends.get(node).copied();
        own.map_or(of_earlier_leaders, |own| own.max(of_earlier_leaders)) + MAX_CLOCK_DRIFT
    }

    /// Removes the leases that have expired, even on a clock that drifts.
    pub fn remove_expired(&mut self, now: BootInstant) {
        self.lease_ends
            .retain(|_, end| *end + MAX_CLOCK_DRIFT > now);
    }

    fn remaining(&self, now: BootInstant) -> Option<Duration> {
        let remaining = self
            .lease_duration
            .checked_sub(now.since(self.confirmed_at?))?;
        (!remaining.is_zero()).then_some(remaining)
    }
}

/// The lease that a node holds. It belongs to one incarnation: a new incarnation starts without
/// one.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeLease {
    end: Option<BootInstant>,
}

impl NodeLease {
    /// Extends the lease after a heartbeat that was sent at `sent_at` got a grant.
    /// Responses may arrive in any order and from different leaders. Each of them remains valid.
    pub fn extend(&mut self, sent_at: BootInstant, duration: Duration) {
        self.end = self.end.max(Some(sent_at + duration));
    }

    /// Returns whether the lease is valid. Checked when a request arrives, before each commit, and
    /// before the first byte of a response.
    pub fn is_valid(&self, now: BootInstant) -> bool {
        !self.remaining(now).is_zero()
    }

    /// Returns how long the lease is still valid, or zero if it has expired.
    pub fn remaining(&self, now: BootInstant) -> Duration {
        self.end.map_or(Duration::ZERO, |end| end.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::tests::{node, node_id};

    const LEASE: Duration = Duration::from_secs(3);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_origin(ms(millis))
    }

    #[test]
    fn a_grant_is_the_lease_less_the_age_of_the_quorum() {
        // Received at, quorum asked at, granted.
        let cases = [
            (10_000, Some(10_000), Some(3_000)),
            (10_000, Some(9_750), Some(2_750)),
            (10_000, Some(7_001), Some(1)),
            (10_000, Some(7_000), None),
            (10_000, Some(1_000), None),
            (10_000, None, None),
        ];
        for (now, quorum, granted) in cases {
            let mut grants = GrantedLeases::new(LEASE, at(0));
            quorum
                .into_iter()
                .for_each(|asked| grants.record_confirmation(at(asked)));
            assert_eq!(grants.has_quorum(at(now)), granted.is_some());
            let grant = grants.grant(&node("a"), at(now));
            assert_eq!(grant, granted.map(ms), "quorum at {quorum:?}");
        }
    }

    #[test]
    fn a_confirmation_that_comes_late_does_not_take_time_back() {
        let mut grants = GrantedLeases::new(LEASE, at(0));
        grants.record_confirmation(at(9_000));
        grants.record_confirmation(at(8_000));
        assert_eq!(grants.grant(&node("a"), at(10_000)), Some(ms(2_000)));
    }

    #[test]
    fn every_lease_ends_a_lease_after_the_quorum_time_at_the_latest() {
        let mut grants = GrantedLeases::new(LEASE, at(0));
        grants.record_confirmation(at(9_000));
        // The node's clock has another origin, and the heartbeat took 400 ms to arrive.
        let mut lease = NodeLease::default();
        let sent = at(500_000);
        lease.extend(sent, grants.grant(&node("a"), at(10_000)).unwrap());
        let true_end = 10_000 - 400 + 2_000;
        assert!(true_end <= 9_000 + 3_000);
        assert!(lease.is_valid(at(501_999)));
        assert!(!lease.is_valid(at(502_000)));
    }

    #[test]
    fn a_node_may_hold_what_an_earlier_leader_granted() {
        let grants = GrantedLeases::new(LEASE, at(20_000));
        assert_eq!(grants.lease_end(&node("a")), at(23_050));
    }

    #[test]
    fn the_last_end_is_that_of_the_latest_grant_to_this_incarnation() {
        let mut grants = GrantedLeases::new(LEASE, at(0));
        grants.record_confirmation(at(10_000));
        grants.grant(&node_id("a", 1), at(10_100));
        grants.record_confirmation(at(10_250));
        grants.grant(&node_id("a", 2), at(10_300));
        assert_eq!(grants.lease_end(&node_id("a", 1)), at(13_050));
        assert_eq!(grants.lease_end(&node_id("a", 2)), at(13_300));
        grants.remove_expired(at(13_049));
        assert_eq!(grants.lease_end(&node_id("a", 1)), at(13_050));
        grants.remove_expired(at(13_050));
        assert_eq!(grants.lease_end(&node_id("a", 1)), at(3_050));
        assert_eq!(grants.lease_end(&node_id("a", 2)), at(13_300));
    }

    #[test]
    fn a_node_without_a_grant_has_no_lease() {
        let lease = NodeLease::default();
        assert!(!lease.is_valid(at(0)));
        assert_eq!(lease.remaining(at(0)), Duration::ZERO);
    }

    #[test]
    fn responses_in_the_wrong_order_do_not_shorten_a_lease() {
        let mut lease = NodeLease::default();
        lease.extend(at(1_250), ms(2_900));
        lease.extend(at(1_000), ms(3_000));
        assert_eq!(lease.remaining(at(2_000)), ms(2_150));
    }

    #[test]
    fn a_node_that_slept_through_its_lease_has_none() {
        let mut lease = NodeLease::default();
        lease.extend(at(1_000), LEASE);
        assert!(lease.is_valid(at(3_999)));
        assert!(!lease.is_valid(at(60_000)));
    }
}
