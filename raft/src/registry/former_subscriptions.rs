//! Remembers which topics a group was waiting for after its sessions have stopped doing so.
//!
//! Kafka does not say when a topic was created. Without this, a topic that appears while the only
//! member of a group restarts would look as old as any other, and `latest` would skip its records.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, KnownTopics, OffsetReset, PrincipalName, Timestamp, TopicSelector};

use super::{PartitionCounts, Session};

/// Seven days, for which Kafka keeps the commits of an empty group (`offsets.retention.minutes`).
const RETENTION_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// The limit on the topic names and patterns of all groups. Clients that use a new group each time
/// must not fill the registry.
const MAX_NAMES: usize = 10_000;
/// The limit on the subscriptions of one group. Each subscribe in that group compiles their patterns.
const MAX_PER_GROUP: usize = 4;

/// A selector that a session had, with the topics that it had found by then.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FormerSubscription {
    pub selector: TopicSelector,
    /// See [`Session::initial_partition_counts`].
    pub initial_partition_counts: PartitionCounts,
    pub known_topics: KnownTopics,
}

/// The former subscriptions of all groups, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct FormerSubscriptions(Vec<Entry>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Entry {
    group: GroupId,
    principal: Option<PrincipalName>,
    /// What it counts towards [`MAX_NAMES`].
    names: usize,
    /// `None` until a session of the group ends.
    retained_since: Option<Timestamp>,
    subscription: Arc<FormerSubscription>,
}

impl Entry {
    fn applies_at(&self, now: Timestamp) -> bool {
        self.retained_since
            .is_none_or(|since| now.as_millis().saturating_sub(since.as_millis()) < RETENTION_MS)
    }
}

impl FormerSubscriptions {
    pub(super) fn of_group(&self, group: &GroupId, now: Timestamp) -> Vec<Arc<FormerSubscription>> {
        self.0
            .iter()
            .filter(|entry| entry.group == *group && entry.applies_at(now))
            .map(|entry| Arc::clone(&entry.subscription))
            .collect()
    }

    /// Stores the subscription that a session gives up, if it was waiting for further topics.
    pub(super) fn insert(&mut self, session: &Session) {
        let spec = &session.spec;
        let Some(selector) = &spec.options.selector else {
            return;
        };
        // With the other policies, it makes no difference whether a topic is new.
        if spec.auto_offset_reset != OffsetReset::Latest {
            return;
        }
        let names = match selector {
            TopicSelector::Names(names) if names.len() == spec.topics.len() => return,
            TopicSelector::Names(names) => names.len(),
            TopicSelector::Pattern(_) => 1 + spec.topics.len(),
        };
        let is_of_group = |entry: &Entry| entry.group == spec.group_id;
        self.0
            .retain(|entry| !is_of_group(entry) || entry.subscription.selector != *selector);
        if self.0.iter().filter(|entry| is_of_group(entry)).count() >= MAX_PER_GROUP
            && let Some(oldest) = self.0.iter().position(is_of_group)
        {
            self.0.remove(oldest);
        }
        self.0.push(Entry {
            group: spec.group_id.clone(),
            principal: spec.principal.as_ref().map(|it| it.name.clone()),
            names,
            retained_since: None,
            subscription: Arc::new(FormerSubscription {
                selector: selector.clone(),
                initial_partition_counts: session.initial_partition_counts.clone(),
                known_topics: session.known_topics.clone(),
            }),
        });
        self.enforce_limit();
    }

    pub(super) fn remove(&mut self, group: &GroupId) {
        self.0.retain(|entry| entry.group != *group);
    }

    /// Begins the retention of a group's subscriptions, and removes all whose retention is over.
    pub(super) fn note_session_end(&mut self, group: &GroupId, at: Timestamp) {
        self.0.retain(|entry| entry.applies_at(at));
        for entry in self.0.iter_mut().filter(|entry| entry.group == *group) {
            entry.retained_since.get_or_insert(at);
        }
    }

    /// Removes the oldest entries of the principal that has the most names, so that it cannot push
    /// out those of others. That is always enough: it has at least as many as the last entry added.
    fn enforce_limit(&mut self) {
        let mut total: usize = self.0.iter().map(|entry| entry.names).sum();
        if total <= MAX_NAMES {
            return;
        }
        let mut by_principal = BTreeMap::new();
        for entry in &self.0 {
            *by_principal.entry(&entry.principal).or_insert(0) += entry.names;
        }
        let heaviest = by_principal.into_iter().max_by_key(|(_, names)| *names);
        let heaviest = heaviest.and_then(|(principal, _)| principal.clone());
        self.0.retain(|entry| {
            if total <= MAX_NAMES || entry.principal != heaviest {
                return true;
            }
            total -= entry.names;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Epoch;

    use super::*;
    use crate::Command;
    use crate::registry::tests::{create, of_principal};

    fn session(principal: &str, group: &str, topics: usize) -> Session {
        let Command::Create(mut new) = of_principal(create("s", 1), principal, None) else {
            unreachable!();
        };
        new.spec.group_id = group.parse().unwrap();
        new.spec.options.selector = Some(TopicSelector::Pattern("t.*".to_owned()));
        let names = (0..topics).map(|number| format!("t{number}").parse().unwrap());
        new.spec.topics = names.collect();
        Session::new(new, Epoch::FIRST)
    }

    fn count(former: &FormerSubscriptions, group: &str, now_ms: i64) -> usize {
        let now = Timestamp::from_millis(now_ms);
        former.of_group(&group.parse().unwrap(), now).len()
    }

    #[test]
    fn a_subscription_is_kept_once_until_a_week_after_its_session_has_ended() {
        let session = session("shop", "billing", 0);
        let mut former = FormerSubscriptions::default();
        former.insert(&session);
        former.insert(&session);
        assert_eq!(count(&former, "billing", 2 * RETENTION_MS), 1);
        assert_eq!(count(&former, "other", 0), 0);
        former.note_session_end(&session.spec.group_id, Timestamp::from_millis(0));
        assert_eq!(count(&former, "billing", RETENTION_MS - 1), 1);
        assert_eq!(count(&former, "billing", RETENTION_MS), 0);
    }

    #[test]
    fn a_group_keeps_only_its_latest_patterns() {
        let mut session = session("shop", "billing", 0);
        let pattern = |number: usize| TopicSelector::Pattern(format!("t{number}.*"));
        let mut former = FormerSubscriptions::default();
        for number in 0..=MAX_PER_GROUP {
            session.spec.options.selector = Some(pattern(number));
            former.insert(&session);
        }
        let kept = former.of_group(&session.spec.group_id, Timestamp::from_millis(0));
        let selectors = Vec::from_iter(kept.iter().map(|it| it.selector.clone()));
        assert_eq!(selectors, Vec::from_iter((1..=MAX_PER_GROUP).map(pattern)));
    }

    #[test]
    fn a_principal_with_many_groups_pushes_out_only_its_own() {
        let mut former = FormerSubscriptions::default();
        former.insert(&session("shop", "billing", 0));
        for number in 0..20 {
            former.insert(&session("tester", &format!("try-{number}"), 999));
        }
        assert_eq!(count(&former, "billing", 0), 1);
        assert_eq!(count(&former, "try-10", 0), 0);
        assert_eq!(count(&former, "try-11", 0), 1);
    }
}
