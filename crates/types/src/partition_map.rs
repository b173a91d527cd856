//! Defines maps and sets of topic partitions, which have the JSON format of the HTTP API.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Offset, Partition, TopicName, TopicPartition};

/// A map with one value for each of some partitions. In JSON it is `{"orders":{"0":…,"1":…}}`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PartitionMap<T> {
    topics: BTreeMap<TopicName, BTreeMap<Partition, T>>,
}

pub type Offsets = PartitionMap<Offset>;

impl<T> Default for PartitionMap<T> {
    fn default() -> Self {
        Self {
            topics: BTreeMap::new(),
        }
    }
}

impl<T> PartitionMap<T> {
    /// Makes a map without any partition.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn insert(&mut self, topic_partition: &TopicPartition, value: T) -> Option<T> {
        match self.topics.get_mut(&topic_partition.topic) {
            Some(partitions) => partitions.insert(topic_partition.partition, value),
            None => {
                self.topics.insert(
                    topic_partition.topic.clone(),
                    BTreeMap::from([(topic_partition.partition, value)]),
                );
                None
            }
        }
    }

    pub fn get(&self, topic_partition: &TopicPartition) -> Option<&T> {
        self.topics
            .get(&topic_partition.topic)?
            .get(&topic_partition.partition)
    }

    /// Returns the value of a partition so that it can be changed.
    pub fn get_mut(&mut self, topic_partition: &TopicPartition) -> Option<&mut T> {
        self.topics
            .get_mut(&topic_partition.topic)?
            .get_mut(&topic_partition.partition)
    }

    pub fn remove(&mut self, topic_partition: &TopicPartition) -> Option<T> {
        let partitions = self.topics.get_mut(&topic_partition.topic)?;
        let value = partitions.remove(&topic_partition.partition);
        if partitions.is_empty() {
            self.topics.remove(&topic_partition.topic);
        }
        value
    }

    pub fn contains(&self, topic_partition: &TopicPartition) -> bool {
        self.get(topic_partition).is_some()
    }

    /// Returns whether the map has no partition.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub fn len(&self) -> usize {
        self.topics.values().map(BTreeMap::len).sum()
    }

    /// Returns all entries, sorted by topic name and partition number.
    pub fn iter(&self) -> impl Iterator<Item = (TopicPartition, &T)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(partition, value)| {
                (
                    TopicPartition {
                        topic: topic.clone(),
                        partition: *partition,
                    },
                    value,
                )
            })
        })
    }

    /// Moves the entries of all partitions in `other` into this map. They replace those of the same
    /// partitions.
    pub fn append(&mut self, other: Self) {
        for (topic, partitions) in other.topics {
            match self.topics.get_mut(&topic) {
                Some(own) => own.extend(partitions),
                None => drop(self.topics.insert(topic, partitions)),
            }
        }
    }

    pub fn partitions(&self) -> Partitions {
        let topics = self.topics.iter();
        let topics =
            topics.map(|(topic, values)| (topic.clone(), values.keys().copied().collect()));
        Partitions {
            topics: topics.collect(),
        }
    }

    /// Removes the entries of a topic, and returns them.
    pub fn take_topic(&mut self, topic: &TopicName) -> Self {
        Self {
            topics: self.topics.remove_entry(topic).into_iter().collect(),
        }
    }

    /// Splits the map into maps of at most `size` partitions, in order.
    pub fn chunks(&self, size: usize) -> impl Iterator<Item = Self>
    where
        T: Clone,
    {
        let mut entries = self.iter().map(|(at, value)| (at, value.clone()));
        let chunks = std::iter::repeat_with(move || Self::from_iter(entries.by_ref().take(size)));
        chunks.take_while(|chunk| !chunk.is_empty())
    }

    /// Returns a map of the same partitions, with the values that `convert` returns.
    pub fn map<U>(&self, convert: impl Fn(&TopicPartition, &T) -> U) -> PartitionMap<U> {
        let converted = self.iter().map(|(topic_partition, value)| {
            let value = convert(&topic_partition, value);
            (topic_partition, value)
        });
        converted.collect()
    }

    /// Returns the entries, grouped by topic.
    pub fn topics(&self) -> &BTreeMap<TopicName, BTreeMap<Partition, T>> {
        &self.topics
    }

    /// Keeps the partitions for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&TopicPartition, &mut T) -> bool) {
        self.topics.retain(|topic, partitions| {
            partitions.retain(|partition, value| {
                keep(
                    &TopicPartition {
                        topic: topic.clone(),
                        partition: *partition,
                    },
                    value,
                )
            });
            !partitions.is_empty()
        });
    }
}

/// Builds the collection of each topic at once. For sorted items, that is several times faster than
/// to insert them one by one.
fn collect_by_topic<T, C: FromIterator<T>>(
    items: impl Iterator<Item = (TopicName, T)>,
) -> BTreeMap<TopicName, C> {
    let mut topics = BTreeMap::<TopicName, Vec<T>>::new();
    for (topic, item) in items {
        topics.entry(topic).or_default().push(item);
    }
    let topics = topics.into_iter();
    topics
        .map(|(topic, items)| (topic, C::from_iter(items)))
        .collect()
}

impl<T> FromIterator<(TopicPartition, T)> for PartitionMap<T> {
    fn from_iter<I: IntoIterator<Item = (TopicPartition, T)>>(entries: I) -> Self {
        let entries = entries.into_iter();
        Self {
            topics: collect_by_topic(entries.map(|(at, value)| (at.topic, (at.partition, value)))),
        }
    }
}

impl<T> Extend<(TopicPartition, T)> for PartitionMap<T> {
    fn extend<I: IntoIterator<Item = (TopicPartition, T)>>(&mut self, entries: I) {
        for (topic_partition, value) in entries {
            self.insert(&topic_partition, value);
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for PartitionMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.topics.fmt(f)
    }
}

/// A set of partitions. In JSON it is `{"orders":[0,1]}`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Partitions {
    topics: BTreeMap<TopicName, BTreeSet<Partition>>,
}

impl Partitions {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns all partitions of topics that have these numbers of partitions.
    pub fn all_of<'a>(counts: impl IntoIterator<Item = (&'a TopicName, &'a i32)>) -> Self {
        let mut all = Self::new();
        for (topic, count) in counts.into_iter().filter(|(_, count)| **count > 0) {
            let numbers = (0..*count).filter_map(|number| Partition::new(number).ok());
            all.topics.insert(topic.clone(), numbers.collect());
        }
        all
    }

    /// Adds a partition. Returns whether it is new in the set.
    pub fn insert(&mut self, topic_partition: TopicPartition) -> bool {
        self.topics
            .entry(topic_partition.topic)
            .or_default()
            .insert(topic_partition.partition)
    }

    /// Removes a partition. Returns whether it was in the set.
    pub fn remove(&mut self, topic_partition: &TopicPartition) -> bool {
        let Some(partitions) = self.topics.get_mut(&topic_partition.topic) else {
            return false;
        };
        let removed = partitions.remove(&topic_partition.partition);
        if partitions.is_empty() {
            self.topics.remove(&topic_partition.topic);
        }
        removed
    }

    /// Removes the partitions that are also in `other`, and returns them.
    pub fn take(&mut self, other: &Self) -> Self {
        other.iter().filter(|at| self.remove(at)).collect()
    }

    pub fn contains(&self, topic_partition: &TopicPartition) -> bool {
        self.topics
            .get(&topic_partition.topic)
            .is_some_and(|partitions| partitions.contains(&topic_partition.partition))
    }

    /// Returns whether the set has no partition.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub fn len(&self) -> usize {
        self.topics.values().map(BTreeSet::len).sum()
    }

    /// Returns all partitions, sorted by topic name and partition number.
    pub fn iter(&self) -> impl Iterator<Item = TopicPartition> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |partition| TopicPartition {
                topic: topic.clone(),
                partition: *partition,
            })
        })
    }

    pub fn topics(&self) -> &BTreeMap<TopicName, BTreeSet<Partition>> {
        &self.topics
    }
}

impl FromIterator<TopicPartition> for Partitions {
    fn from_iter<I: IntoIterator<Item = TopicPartition>>(partitions: I) -> Self {
        let partitions = partitions.into_iter();
        Self {
            topics: collect_by_topic(partitions.map(|at| (at.topic, at.partition))),
        }
    }
}

impl Extend<TopicPartition> for Partitions {
    fn extend<I: IntoIterator<Item = TopicPartition>>(&mut self, partitions: I) {
        for topic_partition in partitions {
            self.insert(topic_partition);
        }
    }
}

impl fmt::Debug for Partitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.topics.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(topic: &str, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: topic.parse().unwrap(),
            partition: Partition::new(partition).unwrap(),
        }
    }

    #[test]
    fn topics_without_entries_are_removed() {
        let mut map: PartitionMap<u8> = [(at("a", 0), 1), (at("b", 0), 2)].into_iter().collect();
        assert_eq!(map.remove(&at("a", 0)), Some(1));
        assert_eq!(map.topics().len(), 1);
        map.retain(|_, _| false);
        assert!(map.is_empty());
        let mut set: Partitions = [at("a", 0)].into_iter().collect();
        assert!(set.remove(&at("a", 0)));
        assert_eq!(set, Partitions::new());
    }

    #[test]
    fn appended_entries_replace_only_those_of_the_same_partitions() {
        let mut map = PartitionMap::from_iter([(at("a", 0), 1), (at("a", 1), 2)]);
        map.append(PartitionMap::from_iter([(at("a", 1), 3), (at("b", 0), 4)]));
        let all = [(at("a", 0), 1), (at("a", 1), 3), (at("b", 0), 4)];
        assert_eq!(map, PartitionMap::from_iter(all));
    }

    #[test]
    fn the_last_value_of_a_partition_is_collected() {
        let map = PartitionMap::from_iter([(at("a", 0), 1), (at("b", 0), 2), (at("a", 0), 3)]);
        assert_eq!(map.get(&at("a", 0)), Some(&3));
    }

    #[test]
    fn chunks_have_each_entry_once() {
        let all = [(at("a", 0), 1), (at("b", 0), 2), (at("b", 1), 3)];
        let chunks = Vec::from_iter(PartitionMap::from_iter(all.clone()).chunks(2));
        let expected = [&all[..2], &all[2..]].map(|it| PartitionMap::from_iter(it.to_vec()));
        assert_eq!(chunks, expected);
        assert_eq!(Offsets::new().chunks(2).count(), 0);
    }

    #[test]
    fn iteration_is_by_topic_and_number() {
        let set: Partitions = [at("b", 2), at("b", 10), at("a", 7)].into_iter().collect();
        let names: Vec<String> = set
            .iter()
            .map(|topic_partition| topic_partition.to_string())
            .collect();
        assert_eq!(names, ["a[7]", "b[2]", "b[10]"]);
    }
}
