//! Stores what a session has seen of its topics.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{TopicId, TopicName};

/// The partition counts and the ids that a session's topics were seen to have, and their numbers in
/// its cursors.
///
/// This is a sorted list, since a session has few topics: a map with one entry takes ten times the
/// memory of the entry, and a cluster has very many sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<KnownTopic>")]
pub struct KnownTopics(Box<[KnownTopic]>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownTopic {
    name: TopicName,
    /// The highest count that was seen.
    partition_count: Option<i32>,
    /// More than one if the topic was deleted and created again. The earlier ids stay, because a
    /// broker with outdated metadata can still return them.
    ids: Box<[TopicId]>,
    /// Recorded when the topics of the session first change. See [`KnownTopics::numbers`].
    number: Option<u32>,
}

impl KnownTopics {
    pub fn with_partition_counts(counts: &BTreeMap<TopicName, i32>) -> Self {
        let topics = counts.iter().map(|(name, count)| KnownTopic {
            name: name.clone(),
            partition_count: Some(*count),
            ids: Box::default(),
            number: None,
        });
        Self(topics.collect())
    }

    pub fn add_ids(&mut self, ids: &BTreeMap<TopicName, TopicId>) {
        let topics = ids.iter().map(|(name, id)| KnownTopic {
            name: name.clone(),
            partition_count: None,
            ids: Box::new([*id]),
            number: None,
        });
        self.merge(Self(topics.collect()));
    }

    /// Adds the topics and ids of `other`. Of two partition counts, the larger one is kept.
    pub fn merge(&mut self, other: Self) {
        if !other.0.is_empty() {
            let all = std::mem::take(&mut self.0).into_iter().chain(other.0);
            *self = all.collect::<Vec<_>>().into();
        }
    }

    /// Returns the numbers by which cursors refer to a session's `topics`. Those without a recorded
    /// number get the lowest free ones, in the order of their names.
    pub fn numbers(&self, topics: &[TopicName]) -> BTreeMap<TopicName, u32> {
        let taken: BTreeSet<u32> = self.0.iter().filter_map(|topic| topic.number).collect();
        let mut free = (0..u32::MAX).filter(|number| !taken.contains(number));
        let sorted: BTreeSet<&TopicName> = topics.iter().collect();
        let numbered = sorted.into_iter().filter_map(|name| {
            let recorded = self.get(name).and_then(|topic| topic.number);
            Some((name.clone(), recorded.or_else(|| free.next())?))
        });
        numbered.collect()
    }

    /// Changes a session's topics from `old` to `new`, and forgets all others. Those that stay keep
    /// their numbers, so that cursors remain valid in them.
    pub fn change(&mut self, old: &[TopicName], new: &[TopicName]) {
        self.record_numbers(old);
        self.record_numbers(new);
        let kept: BTreeSet<&TopicName> = new.iter().collect();
        let all = std::mem::take(&mut self.0).into_iter();
        self.0 = all.filter(|topic| kept.contains(&topic.name)).collect();
    }

    fn record_numbers(&mut self, topics: &[TopicName]) {
        let numbers = self.numbers(topics).into_iter();
        let numbered = numbers.map(|(name, number)| KnownTopic {
            name,
            partition_count: None,
            ids: Box::default(),
            number: Some(number),
        });
        self.merge(Self(numbered.collect()));
    }

    pub fn partition_count(&self, topic: &TopicName) -> Option<i32> {
        self.get(topic)?.partition_count
    }

    /// Returns the partition counts that are known, sorted by topic.
    pub fn partition_counts(&self) -> impl Iterator<Item = (TopicName, i32)> {
        let topics = self.0.iter();
        topics.filter_map(|topic| Some((topic.name.clone(), topic.partition_count?)))
    }

    pub fn total_partitions(&self) -> u64 {
        let counts = self.0.iter().filter_map(|it| it.partition_count);
        counts.map(|count| u64::from(count.unsigned_abs())).sum()
    }

    /// Returns all ids that the topic was seen to have.
    pub fn ids(&self, topic: &TopicName) -> &[TopicId] {
        self.get(topic).map_or(&[], |topic| &topic.ids)
    }

    /// Returns whether the topic was seen with more than one id.
    pub fn was_recreated(&self, topic: &TopicName) -> bool {
        self.ids(topic).len() > 1
    }

    fn get(&self, name: &TopicName) -> Option<&KnownTopic> {
        let index = self.0.binary_search_by(|topic| topic.name.cmp(name));
        self.0.get(index.ok()?)
    }
}

/// Sorts the topics, and merges those with the same name.
impl From<Vec<KnownTopic>> for KnownTopics {
    fn from(mut topics: Vec<KnownTopic>) -> Self {
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics.dedup_by(|next, kept| {
            if next.name != kept.name {
                return false;
            }
            kept.partition_count = kept.partition_count.max(next.partition_count);
            kept.number = kept.number.or(next.number);
            let new_ids = next.ids.iter().filter(|id| !kept.ids.contains(id));
            kept.ids = kept.ids.iter().chain(new_ids).copied().collect();
            true
        });
        Self(topics.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_ids_only_grow_until_the_topic_is_dropped() {
        let [a, b] = ["a", "b"].map(|name| name.parse::<TopicName>().unwrap());
        let [first, second] = [1, 2].map(|id| TopicId::new(id).unwrap());
        let count = |count| KnownTopics::with_partition_counts(&[(b.clone(), count)].into());
        let mut known = count(3);
        known.add_ids(&[(a.clone(), first), (b.clone(), first)].into());
        for (topic, id) in [(&b, second), (&b, first), (&a, first)] {
            known.add_ids(&[(topic.clone(), id)].into());
        }
        known.merge(count(5));
        known.merge(count(4));
        assert_eq!(Vec::from_iter(known.partition_counts()), [(b.clone(), 5)]);
        assert_eq!(known.ids(&a), [first]);
        assert_eq!(known.ids(&b), [first, second]);
        assert!(known.was_recreated(&b) && !known.was_recreated(&a));
        known.change(&[], std::slice::from_ref(&a));
        assert!(known.ids(&b).is_empty() && known.partition_count(&b).is_none());
        assert_eq!(known.ids(&a), [first]);
    }

    #[test]
    fn a_topic_keeps_its_number_while_others_come_and_go() {
        let topics = |names: &str| -> Vec<TopicName> {
            names.split(' ').map(|it| it.parse().unwrap()).collect()
        };
        let numbers = |known: &KnownTopics, names| {
            Vec::from_iter(known.numbers(&topics(names)).into_values())
        };
        let mut known = KnownTopics::default();
        assert_eq!(numbers(&known, "d b"), [0, 1]);
        known.change(&topics("d b"), &topics("a d"));
        assert_eq!(numbers(&known, "a d"), [2, 1]);
        known.change(&topics("a d"), &topics("a c d"));
        assert_eq!(numbers(&known, "a c d"), [2, 0, 1]);
    }
}
