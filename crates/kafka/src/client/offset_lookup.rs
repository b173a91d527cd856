//! Looks up the first and last offsets of logs, and offsets by timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as RawOffset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use sluice_runtime::Deadline;
use sluice_types::{
    Offset, Offsets, PartitionMap, Partitions, Timestamp, TopicName, TopicPartition,
};

use super::errors::is_read_error;
use super::partition_lists::{CHUNK_LEN, add_offset};
use super::{ClientUser, NeededAcl, ffi};
use crate::{AclOperation, Error};

/// The first offset of a partition's log, and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBounds {
    pub first: Offset,
    pub end: Offset,
}

/// A lookup of offsets through one Kafka client. All methods *block*.
pub(crate) struct OffsetLookup<'a, C: ConsumerContext> {
    consumer: &'a BaseConsumer<C>,
    user: &'a ClientUser,
}

impl<'a, C: ConsumerContext> OffsetLookup<'a, C> {
    pub(crate) fn new(consumer: &'a BaseConsumer<C>, user: &'a ClientUser) -> Self {
        Self { consumer, user }
    }

    /// Returns the offsets of these seek targets. Partitions that have no leader now are left out.
    pub(crate) fn resolve(
        &self,
        targets: &PartitionMap<SeekTarget>,
        wait: Duration,
    ) -> Result<Offsets, Error> {
        let mut resolved = Offsets::new();
        let mut requests = Vec::new();
        for (topic_partition, target) in targets.iter() {
            match target {
                SeekTarget::Offset(offset) => {
                    resolved.insert(&topic_partition, *offset);
                }
                SeekTarget::Earliest => requests.push((topic_partition, RawOffset::Beginning)),
                SeekTarget::Latest => requests.push((topic_partition, RawOffset::End)),
                SeekTarget::Timestamp(time) => {
                    requests.push((topic_partition, RawOffset::Offset(time.as_millis().max(0))));
                }
            }
        }
        // Without a record at or after a time, the target is the end of the log. That is asked for
        // first: a later end could follow records that have arrived in between.
        let by_time = targets
            .iter()
            .filter(|(_, target)| matches!(target, SeekTarget::Timestamp(_)))
            .map(|(topic_partition, _)| (topic_partition, RawOffset::End));
        let ends = self.list_offsets(by_time.collect(), wait)?;
        for (topic_partition, found) in self.list_offsets(requests, wait)?.iter() {
            let end = ends.get(&topic_partition).copied().flatten();
            if let Some(offset) = found.or(end) {
                resolved.insert(&topic_partition, offset);
            }
        }
        Ok(resolved)
    }

    /// Returns the offset of the first record at or after each time, if there is one. Partitions that
    /// have no leader now are left out.
    pub(crate) fn first_at(
        &self,
        times: impl Iterator<Item = (TopicPartition, Timestamp)>,
        wait: Duration,
    ) -> Result<PartitionMap<Option<Offset>>, Error> {
        let requests = times.map(|(at, time)| (at, RawOffset::Offset(time.as_millis().max(0))));
        self.list_offsets(requests.collect(), wait)
    }

    /// Returns the bounds of the partitions' logs. Partitions that have no leader now are left out.
    pub(crate) fn bounds(
        &self,
        partitions: &Partitions,
        wait: Duration,
    ) -> Result<PartitionMap<LogBounds>, Error> {
        let all = |target| {
            partitions
                .iter()
                .map(|topic_partition| (topic_partition, target))
                .collect()
        };
        let firsts = self.list_offsets(all(RawOffset::Beginning), wait)?;
        let ends = self.list_offsets(all(RawOffset::End), wait)?;
        Ok(firsts
            .iter()
            .filter_map(|(topic_partition, first)| {
                let first = (*first)?;
                let end = (*ends.get(&topic_partition)?)?;
                Some((topic_partition, LogBounds { first, end }))
            })
            .collect())
    }

    /// Returns bounds like [`bounds`](Self::bounds), for deciding whether these positions are outside
    /// their logs. If one seems to be, but its leader is not confirmed, it is left out.
    pub(crate) fn bounds_for_positions(
        &self,
        positions: &Offsets,
        wait: Duration,
    ) -> Result<PartitionMap<LogBounds>, Error> {
        let mut bounds = self.bounds(&positions.partitions(), wait)?;
        let is_outside = |(at, position): &(TopicPartition, &Offset)| {
            (bounds.get(at)).is_some_and(|log| !(log.first..=log.end).contains(*position))
        };
        let outside = positions.iter().filter(is_outside).map(|(at, _)| at);
        let outside: Partitions = outside.collect();
        bounds.retain(|at, _| !outside.contains(at));
        bounds.append(self.bounds(&self.confirm_leaders(&outside, wait)?, wait)?);
        Ok(bounds)
    }

    /// Returns those partitions whose in-sync replicas all name the same leader. Later lookups
    /// through this client find all their records that were acknowledged before this call.
    ///
    /// A broker that is cut off from the controller goes on responding as a leader, from an outdated
    /// log. But its successor was one of its in-sync replicas, and knows of the change.
    pub(crate) fn confirm_leaders(
        &self,
        partitions: &Partitions,
        wait: Duration,
    ) -> Result<Partitions, Error> {
        let client = self.consumer.client();
        let topics = BTreeSet::from_iter(partitions.topics().keys());
        let names = Vec::from_iter(topics.iter().map(|topic| topic.as_str()));
        let mut leaders_by_broker = BTreeMap::new();
        let mut confirmed = Partitions::new();
        for topic in ffi::topics_metadata(client, &topics, wait)?.topics {
            for listed in topic.partitions {
                let Some(leader) = listed.leader else {
                    continue;
                };
                let at = TopicPartition {
                    topic: topic.name.clone(),
                    partition: listed.partition,
                };
                let agrees = |broker: &i32| {
                    let leaders = leaders_by_broker.entry(*broker).or_insert_with(|| {
                        ffi::leaders_known_to(client, *broker, &names, wait).unwrap_or_default()
                    });
                    leaders.get(&at) == Some(&leader)
                };
                let in_sync = listed.in_sync_replicas.iter();
                let mut followers = in_sync.filter(|broker| **broker != leader);
                if partitions.contains(&at) && followers.all(agrees) {
                    confirmed.insert(at);
                }
            }
        }
        Ok(confirmed)
    }

    /// Sends ListOffsets requests through librdkafka's lookup by timestamp. In this protocol, the
    /// timestamp -1 means the end of the log and -2 its beginning (KIP-79).
    fn list_offsets(
        &self,
        requests: Vec<(TopicPartition, RawOffset)>,
        wait: Duration,
    ) -> Result<PartitionMap<Option<Offset>>, Error> {
        let deadline = Deadline::after(wait);
        let mut offsets = PartitionMap::new();
        for chunk in requests.chunks(CHUNK_LEN) {
            offsets.append(self.list_chunk(chunk, deadline.remaining())?);
        }
        Ok(offsets)
    }

    fn list_chunk(
        &self,
        requests: &[(TopicPartition, RawOffset)],
        wait: Duration,
    ) -> Result<PartitionMap<Option<Offset>>, Error> {
        let mut list = TopicPartitionList::with_capacity(requests.len());
        for (at, target) in requests {
            add_offset(&mut list, at.topic.as_str(), at.partition.get(), *target)?;
        }
        let found = match self.consumer.offsets_for_times(list, wait) {
            Ok(found) => ffi::read_list(&found),
            Err(error) => match error.rdkafka_error_code() {
                // None of them has a leader.
                Some(Code::UnknownPartition) => Vec::new(),
                Some(code) if is_read_error(code) => {
                    return self.find_failing(requests, code, wait);
                }
                Some(code) => {
                    let topics = requests.iter().map(|(at, _)| &at.topic);
                    let needed = NeededAcl::topics(AclOperation::Describe, topics);
                    return Err(self.user.error(code, [needed]));
                }
                None => return Err(error.into()),
            },
        };
        let mut offsets = PartitionMap::new();
        for listed in found {
            let needed = || NeededAcl::topic(AclOperation::Describe, &listed.at.topic);
            match listed.error.map(|code| self.user.error(code, [needed()])) {
                // This error is temporary, and the other partitions need not wait for it.
                Some(Error::KafkaUnavailable(_)) => {}
                Some(error) => return Err(error),
                None => drop(offsets.insert(&listed.at, Offset::new(listed.offset).ok())),
            }
        }
        let left_out = requests
            .iter()
            .filter(|(topic_partition, _)| !offsets.contains(topic_partition));
        let topics: BTreeSet<&TopicName> = left_out
            .map(|(topic_partition, _)| &topic_partition.topic)
            .collect();
        // Otherwise librdkafka would assume for half a minute that they have no leader.
        if let Err(error) = ffi::topics_metadata(self.consumer.client(), &topics, wait) {
            tracing::debug!(%error, ?topics, "cannot fetch the leaders of the partitions");
        }
        Ok(offsets)
    }

    /// Repeats a lookup in two halves, because librdkafka does not say which partition has failed.
    fn find_failing(
        &self,
        requests: &[(TopicPartition, RawOffset)],
        code: Code,
        wait: Duration,
    ) -> Result<PartitionMap<Option<Offset>>, Error> {
        if let [(partition, _)] = requests {
            return Err(Error::PartitionUnavailable {
                partition: partition.clone(),
                kafka_error: code.to_string(),
            });
        }
        let (first_half, second_half) = requests.split_at(requests.len() / 2);
        let mut offsets = self.list_chunk(first_half, wait)?;
        offsets.append(self.list_chunk(second_half, wait)?);
        Ok(offsets)
    }
}

/// Returns Kafka's responses if there is one for every partition.
///
/// # Errors
/// [`Error::KafkaUnavailable`] if a partition is missing.
pub fn require_all<T>(
    responses: PartitionMap<T>,
    partitions: &Partitions,
) -> Result<PartitionMap<T>, Error> {
    match partitions
        .iter()
        .find(|topic_partition| !responses.contains(topic_partition))
    {
        None => Ok(responses),
        Some(topic_partition) => Err(Error::KafkaUnavailable(format!(
            "kafka did not return the offsets of {topic_partition}"
        ))),
    }
}

/// The offset to which a seek moves a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeekTarget {
    Offset(Offset),
    /// The oldest record.
    Earliest,
    /// After the newest record.
    Latest,
    /// The first record at or after this time. If there is none: after the newest record.
    Timestamp(Timestamp),
}
