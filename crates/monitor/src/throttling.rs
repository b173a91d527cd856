//! Remembers the groups and queues whose requests for records were recently refused by a rate limit.
//! The entry node refuses them, and other nodes diagnose them, so all nodes copy this.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, PrincipalName, Timestamp};

/// For how many milliseconds after a refusal a group or a queue counts as throttled.
const RECENT_MS: i64 = 30_000;
/// The most groups and queues that are remembered for a principal, because clients choose their names.
const MAX_GROUPS: usize = 50;
/// The most principals that are remembered, because an issuer of tokens can have any number.
const MAX_PRINCIPALS: usize = 200;

/// The diagnosis of a session or a queue. It names no principal, because several can share a group.
pub(crate) const DETAIL: &str = "Its clients are throttled: their principal is above the limit `requests` of its role, which counts its writes too. Send fewer and larger requests, or raise that limit.";

/// The time of the last refusal, by principal and group. A queue has the group with its name.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Refusals(HashMap<PrincipalName, HashMap<GroupId, Timestamp>>);

/// The groups and queues that are throttled.
#[derive(Default)]
pub struct Throttling(Mutex<Refusals>);

impl Throttling {
    /// Notes that a poll or a receive request was refused at this time.
    pub fn note(&self, principal: &PrincipalName, group: GroupId, at: Timestamp) {
        let Refusals(refusals) = &mut *self.0.lock();
        if refusals.len() >= MAX_PRINCIPALS && !refusals.contains_key(principal) {
            return;
        }
        let groups = refusals.entry(principal.clone()).or_default();
        if let Some(last) = groups.get_mut(&group) {
            *last = at.max(*last);
        } else if groups.len() < MAX_GROUPS {
            groups.insert(group, at);
        }
    }

    /// Returns whether the principal was recently refused in this group. Without an `owner`, as for a
    /// queue or a shared session, any principal counts.
    pub(crate) fn is_throttled(
        &self,
        owner: Option<&PrincipalName>,
        group: &GroupId,
        now: Timestamp,
    ) -> bool {
        let Refusals(refusals) = &*self.0.lock();
        let has_group = |groups: &HashMap<GroupId, Timestamp>| {
            groups.get(group).is_some_and(|at| is_recent(*at, now))
        };
        match owner {
            Some(owner) => refusals.get(owner).is_some_and(has_group),
            None => refusals.values().any(has_group),
        }
    }

    pub(crate) fn refusals(&self) -> Refusals {
        self.0.lock().clone()
    }

    /// Adds what another node knows.
    pub(crate) fn add(&self, Refusals(refusals): Refusals, now: Timestamp) {
        for (principal, groups) in refusals {
            for (group, at) in groups {
                if is_recent(at, now) {
                    self.note(&principal, group, at);
                }
            }
        }
    }

    pub(crate) fn forget_old(&self, now: Timestamp) {
        let Refusals(refusals) = &mut *self.0.lock();
        for groups in refusals.values_mut() {
            groups.retain(|_, at| is_recent(*at, now));
        }
        refusals.retain(|_, groups| !groups.is_empty());
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    (now.as_millis() - at.as_millis()).abs() < RECENT_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(number: usize) -> GroupId {
        format!("g{number}").parse().unwrap()
    }

    fn principal(number: usize) -> PrincipalName {
        format!("p{number}").parse().unwrap()
    }

    #[test]
    fn the_refusals_of_a_principal_neither_mark_nor_displace_those_of_another() {
        let now = Timestamp::from_millis(0);
        let [flooder, other] = [0, 1].map(principal);
        let throttling = Throttling::default();
        for number in 0..2 * MAX_GROUPS {
            throttling.note(&flooder, group(number), now);
        }
        assert_eq!(throttling.refusals().0[&flooder].len(), MAX_GROUPS);
        assert!(throttling.is_throttled(None, &group(0), now));
        assert!(!throttling.is_throttled(Some(&other), &group(0), now));
        let own = group(2 * MAX_GROUPS);
        throttling.note(&other, own.clone(), now);
        assert!(throttling.is_throttled(Some(&other), &own, now));
    }

    #[test]
    fn refusals_are_bounded_and_end_although_nodes_copy_them_from_each_other() {
        let start = Timestamp::from_millis(0);
        let entry = Throttling::default();
        for number in 0..2 * MAX_PRINCIPALS {
            entry.note(&principal(number), group(0), start);
        }
        assert_eq!(entry.refusals().0.len(), MAX_PRINCIPALS);

        let owner = Throttling::default();
        let soon = Timestamp::from_millis(RECENT_MS - 1);
        owner.add(entry.refusals(), soon);
        assert!(owner.is_throttled(None, &group(0), soon));

        let later = Timestamp::from_millis(RECENT_MS);
        assert!(!owner.is_throttled(None, &group(0), later));
        entry.forget_old(later);
        entry.add(owner.refusals(), later);
        assert!(entry.refusals().0.is_empty());
    }
}
