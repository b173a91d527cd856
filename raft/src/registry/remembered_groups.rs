//! Remembers in which partitions each group has had commits.
//!
//! Kafka deletes the commits of a group that has stopped for `offsets.retention.minutes`. The group then
//! looks new, and `latest` would skip all that was written meanwhile. The offsets are not stored, because
//! each commit would be a write to the registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, Partitions, PrincipalName, Timestamp};

use super::Session;

/// The limit on the size of all groups. Clients that use a new group each time must not fill the
/// registry.
const MAX_SIZE: usize = 1_000_000;
/// What each topic of a group adds to its size. A partition adds 1.
const TOPIC_SIZE: usize = 50;
/// How often a group that is in use is stored again, so that others are forgotten first: once a day.
const RENEWAL_MS: i64 = 24 * 60 * 60 * 1000;

/// What the registry knows of a group, with or without sessions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RememberedGroup {
    /// The partitions in which the group has had a commit.
    pub partitions: Arc<Partitions>,
    /// The principal of the session that has stored it last.
    principal: Option<PrincipalName>,
    /// What it counts towards [`MAX_SIZE`].
    size: usize,
    stored_at: Timestamp,
}

impl RememberedGroup {
    /// Returns whether a session with commits in these partitions has nothing to store.
    pub fn is_current(&self, partitions: &Partitions, now: Timestamp) -> bool {
        now.as_millis().saturating_sub(self.stored_at.as_millis()) < RENEWAL_MS
            && partitions.iter().all(|at| self.partitions.contains(&at))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RememberedGroups(BTreeMap<GroupId, RememberedGroup>);

impl RememberedGroups {
    pub(super) fn get(&self, group: &GroupId) -> Option<&RememberedGroup> {
        self.0.get(group)
    }

    /// Adds partitions to those of the session's group.
    pub(super) fn insert(&mut self, session: &Session, mut partitions: Partitions, at: Timestamp) {
        let spec = &session.spec;
        if let Some(known) = self.0.get(&spec.group_id) {
            partitions.extend(known.partitions.iter());
        }
        let group = RememberedGroup {
            size: TOPIC_SIZE * partitions.topics().len() + partitions.len(),
            partitions: Arc::new(partitions),
            principal: spec.principal.as_ref().map(|it| it.name.clone()),
            stored_at: at,
        };
        self.0.insert(spec.group_id.clone(), group);
        self.enforce_limit();
    }

    pub(super) fn remove(&mut self, group: &GroupId) {
        self.0.remove(group);
    }

    /// Forgets the least recently used groups of the principal that has the most, so that it cannot push
    /// out those of others. That is always enough: it has at least as much as the last group added.
    fn enforce_limit(&mut self) {
        let mut total: usize = self.0.values().map(|group| group.size).sum();
        if total <= MAX_SIZE {
            return;
        }
        let mut by_principal = BTreeMap::new();
        for group in self.0.values() {
            *by_principal.entry(&group.principal).or_insert(0) += group.size;
        }
        let Some((largest, _)) = by_principal.into_iter().max_by_key(|(_, size)| *size) else {
            return;
        };
        let mut candidates = Vec::from_iter(self.0.iter());
        candidates.retain(|(_, group)| group.principal == *largest);
        candidates.sort_by_key(|(_, group)| group.stored_at);
        let mut forgotten = Vec::new();
        for (id, group) in candidates {
            if total <= MAX_SIZE {
                break;
            }
            total -= group.size;
            forgotten.push(id.clone());
        }
        for id in forgotten {
            self.0.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Epoch;

    use super::*;
    use crate::registry::tests::{claim, create, delete_of, of_principal, registry_of, spec};
    use crate::{Command, CommandOutcome};

    fn partitions(topic: &str, count: i32) -> Partitions {
        Partitions::all_of([(&topic.parse().unwrap(), &count)])
    }

    fn session(principal: &str, group: &str) -> Session {
        let Command::Create(mut new) = of_principal(create("s", 1), principal, None) else {
            unreachable!();
        };
        new.spec.group_id = group.parse().unwrap();
        Session::new(new, Epoch::FIRST)
    }

    #[test]
    fn a_group_is_stored_again_for_further_partitions_and_after_a_day() {
        let session = session("shop", "billing");
        let at = Timestamp::from_millis;
        let mut groups = RememberedGroups::default();
        groups.insert(&session, partitions("a", 2), at(0));
        groups.insert(&session, partitions("b", 1), at(0));
        let group = groups.get(&session.spec.group_id).unwrap();
        assert!(group.is_current(&partitions("a", 2), at(RENEWAL_MS - 1)));
        assert!(!group.is_current(&partitions("a", 3), at(0)));
        assert!(!group.is_current(&partitions("a", 2), at(RENEWAL_MS)));
    }

    #[test]
    fn a_principal_with_many_groups_pushes_out_only_its_own_least_recently_used() {
        let mut groups = RememberedGroups::default();
        let at = Timestamp::from_millis;
        groups.insert(&session("shop", "billing"), partitions("a", 1), at(0));
        for (time, number) in (1..).zip([0, 1, 2, 3, 4, 5, 6, 7, 8, 0, 9]) {
            let session = session("tester", &format!("try-{number}"));
            groups.insert(&session, partitions("a", 100_000), at(time));
        }
        let has = |group: &str| groups.get(&group.parse().unwrap()).is_some();
        assert!(has("billing") && has("try-0") && has("try-2"));
        assert!(!has("try-1"));
    }

    #[test]
    fn a_late_command_neither_forgets_a_group_in_use_nor_brings_a_deleted_one_back() {
        let group = spec().group_id;
        let remember = Command::RememberGroup {
            claim: claim("c", 1),
            partitions: partitions("orders", 1),
            at: Timestamp::from_millis(0),
        };
        let forget = Command::ForgetGroup {
            group: group.clone(),
        };
        let mut registry = registry_of(&["a"]);
        registry.apply(create("c", 1));
        registry.apply(remember.clone());
        assert_eq!(registry.apply(forget.clone()), CommandOutcome::Stale);
        registry.apply(delete_of("c", 1));
        assert!(registry.remembered_group(&group).is_some());
        assert_eq!(registry.apply(forget), CommandOutcome::GroupForgotten);
        assert_eq!(registry.apply(remember), CommandOutcome::Stale);
        assert_eq!(registry.remembered_group(&group), None);
    }
}
