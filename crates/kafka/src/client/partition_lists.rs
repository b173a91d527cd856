//! Makes the lists of partitions that librdkafka takes.
//!
//! librdkafka finds each partition of a response by searching the list of its request from the
//! beginning. With 5,000 partitions, one such request takes a tenth of a second of CPU time. So long
//! lists are handed over in chunks, one after the other.

use std::time::Duration;

use rdkafka::{Offset as RawOffset, TopicPartitionList};
use sluice_runtime::Deadline;
use sluice_types::{Offsets, Partitions};

use super::RawTopicPartition;
use crate::Error;

/// The most partitions in a list that librdkafka searches. The search then costs about as much as its
/// other work, and fewer would need more round trips.
pub const CHUNK_LEN: usize = 500;

/// Makes a librdkafka list of these partitions.
pub(crate) fn partition_list(partitions: &Partitions) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for at in partitions.iter() {
        list.add_partition(at.topic.as_str(), at.partition.get());
    }
    list
}

/// Makes a librdkafka list of these partitions with their offsets.
pub(crate) fn offset_list(offsets: &Offsets) -> Result<TopicPartitionList, Error> {
    let mut list = TopicPartitionList::new();
    for (at, offset) in offsets.iter() {
        let offset = RawOffset::Offset(offset.get());
        add_offset(&mut list, at.topic.as_str(), at.partition.get(), offset)?;
    }
    Ok(list)
}

/// Appends a partition with an offset. rdkafka's `add_partition_offset` would search the list for it.
pub(super) fn add_offset(
    list: &mut TopicPartitionList,
    topic: &str,
    partition: i32,
    offset: RawOffset,
) -> Result<(), Error> {
    let added = list.add_partition(topic, partition).set_offset(offset);
    added.map_err(|error| Error::Internal(error.to_string()))
}

/// Calls `ask` with each chunk of the partitions and with what is left of `wait`, and joins the
/// responses.
pub(crate) fn ask_in_chunks<E>(
    partitions: &Partitions,
    wait: Duration,
    ask: impl Fn(TopicPartitionList, Duration) -> Result<Vec<RawTopicPartition>, E>,
) -> Result<Vec<RawTopicPartition>, E> {
    let deadline = Deadline::after(wait);
    let mut responses = Vec::new();
    for chunk in Vec::from_iter(partitions.iter()).chunks(CHUNK_LEN) {
        let list = partition_list(&chunk.iter().cloned().collect());
        responses.extend(ask(list, deadline.remaining())?);
    }
    Ok(responses)
}
