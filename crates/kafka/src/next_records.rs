//! Finds the timestamps of the records at given offsets, without a consumer. It reads only the
//! headers of record batches, and so decompresses nothing. The comments name the fields of the
//! [protocol](https://kafka.apache.org/protocol).

use std::collections::{BTreeSet, HashMap};

use bytes::Buf;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::Deadline;
use sluice_types::{Offset, Offsets, Partition, PartitionMap, Timestamp, TopicPartition};

use crate::admin::Admin;
use crate::client::KafkaCluster;
use crate::client::ffi::{Request, Response};
use crate::{AclOperation, Error};

const FETCH: i16 = 1;
/// The first version in which Kafka returns batches with zstd (KIP-110).
const FETCH_VERSION: i16 = 10;

/// How many bytes of a partition are requested at first. Kafka leaves out a larger batch, unless its
/// partition is the first one with records (KIP-74). The next fetch then asks for twice as many.
const FIRST_PARTITION_BYTES: usize = 16 << 10;
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// A call sends no more fetches after so many bytes, which count toward the user's quota.
const MAX_BYTES_PER_CALL: usize = 8 << 20;

/// An offset in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogPosition {
    pub partition: TopicPartition,
    pub offset: Offset,
}

/// The first record at or after a [`LogPosition`]. Records of open and aborted transactions count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextRecord {
    /// It follows any transaction markers, and batches that compaction has removed.
    pub offset: Offset,
    /// Exact for the first and the last record of a batch, and otherwise an estimate. `None` if the search has ended at `offset` without a record.
    pub timestamp: Option<Timestamp>,
}

/// The result for each position that was looked up; `None` if its partition cannot be read.
pub type NextRecords = HashMap<LogPosition, Option<NextRecord>>;

/// A position without a result, and how many bytes of its partition the next fetch requests.
struct Lookup {
    position: LogPosition,
    max_bytes: usize,
}

impl Admin<'_> {
    /// Looks these positions up in their order, until 8 MiB are read or the deadline has passed. The
    /// remaining ones are left out. The identity needs the ACL `Read` on the topics.
    ///
    /// # Errors
    /// If Kafka does not describe the topics.
    pub async fn next_records(&self, positions: Vec<LogPosition>) -> Result<NextRecords, Error> {
        self.run(move |cluster, deadline| {
            let cluster = cluster.uncommitted()?;
            let leaders = find_leaders(&cluster, &positions, deadline)?;
            let lookups = positions.into_iter().map(|position| Lookup {
                position,
                max_bytes: FIRST_PARTITION_BYTES,
            });
            let mut pending = Vec::from_iter(lookups);
            let mut results = NextRecords::new();
            let mut bytes = 0;
            while let Some(first) = pending.first().map(|it| it.position.clone())
                && bytes < MAX_BYTES_PER_CALL
                && !deadline.remaining().is_zero()
            {
                if let Some(leader) = leaders.get(&first.partition) {
                    let is_on_broker = |at: &TopicPartition| leaders.get(at) == Some(leader);
                    let asked = select_for_fetch(&mut pending, is_on_broker);
                    let read = fetch(&cluster, *leader, &asked, deadline, &mut results);
                    bytes += read;
                    for lookup in asked {
                        // In a full response, even a small batch may be missing.
                        if read + lookup.max_bytes <= MAX_RESPONSE_BYTES {
                            lookup.max_bytes = MAX_RESPONSE_BYTES.min(2 * lookup.max_bytes);
                        }
                    }
                }
                // Whatever Kafka has responded, each turn settles one position.
                results.entry(first).or_default();
                pending.retain(|lookup| !results.contains_key(&lookup.position));
            }
            Ok(results)
        })
        .await
    }
}

fn find_leaders(
    cluster: &KafkaCluster,
    positions: &[LogPosition],
    deadline: Deadline,
) -> Result<PartitionMap<i32>, Error> {
    let topics = BTreeSet::from_iter(positions.iter().map(|it| it.partition.topic.clone()));
    let mut leaders = PartitionMap::new();
    let topics = Vec::from_iter(topics);
    for (topic, partitions) in cluster.describe_partitions(AclOperation::Read, &topics, deadline)? {
        for described in partitions {
            let at = TopicPartition {
                topic: topic.clone(),
                partition: described.partition,
            };
            leaders.extend(described.leader.map(|leader| (at, leader)));
        }
    }
    Ok(leaders)
}

/// Selects the positions of one broker. A fetch can name each partition only once.
fn select_for_fetch(
    pending: &mut [Lookup],
    is_on_broker: impl Fn(&TopicPartition) -> bool,
) -> Vec<&mut Lookup> {
    let mut partitions = BTreeSet::new();
    let of_broker = pending
        .iter_mut()
        .filter(|it| is_on_broker(&it.position.partition));
    let distinct = of_broker.filter(|it| partitions.insert(it.position.partition.clone()));
    distinct.collect()
}

/// *Blocks.* Adds the results of one fetch, and returns how many bytes of records it has read.
/// Positions whose batches did not fit into the response get no result.
fn fetch(
    cluster: &KafkaCluster,
    leader: i32,
    asked: &[&mut Lookup],
    deadline: Deadline,
    results: &mut NextRecords,
) -> usize {
    let response = fetch_request(asked).send(cluster.native(), Some(leader), deadline.remaining());
    let read = response.and_then(|mut response| read_response(&mut response, asked, results));
    read.unwrap_or_else(|error| {
        tracing::debug!(%error, leader, "cannot fetch the timestamps of records");
        results.extend(asked.iter().map(|it| (it.position.clone(), None)));
        0
    })
}

fn fetch_request(asked: &[&mut Lookup]) -> Request {
    const NO_REPLICA: i32 = -1;
    const NO_WAIT_MS: i32 = 0;
    const NO_MIN_BYTES: i32 = 0;
    const READ_UNCOMMITTED: i8 = 0;
    const NO_SESSION_ID: i32 = 0;
    const NO_SESSION_EPOCH: i32 = -1;
    const ANY_LEADER_EPOCH: i32 = -1;
    const UNKNOWN_LOG_START: i64 = -1;
    let mut request = Request::new(FETCH, FETCH_VERSION)
        .int32(NO_REPLICA)
        .int32(NO_WAIT_MS)
        .int32(NO_MIN_BYTES)
        .int32(MAX_RESPONSE_BYTES as i32)
        .int8(READ_UNCOMMITTED)
        .int32(NO_SESSION_ID)
        .int32(NO_SESSION_EPOCH)
        .count(asked.len());
    // A topic may be repeated. This keeps the order, which decides who gets a large batch.
    for lookup in asked {
        let LogPosition { partition, offset } = &lookup.position;
        request = request
            .text(partition.topic.as_str())
            .count(1)
            .int32(partition.partition.get())
            .int32(ANY_LEADER_EPOCH)
            .int64(offset.get())
            .int64(UNKNOWN_LOG_START)
            .int32(lookup.max_bytes as i32);
    }
    let forgotten_topics = 0;
    request.count(forgotten_topics)
}

fn read_response(
    response: &mut Response,
    asked: &[&mut Lookup],
    results: &mut NextRecords,
) -> Result<usize, Code> {
    let positions = asked.iter().map(|it| &it.position);
    let offsets = Offsets::from_iter(positions.map(|it| (it.partition.clone(), it.offset)));
    let _throttle_time = response.int32()?;
    response.error()?.map_or(Ok(()), Err)?;
    let _session_id = response.int32()?;
    let topic_count = response.count()?;
    if topic_count == 0 {
        return Err(Code::ThrottlingQuotaExceeded);
    }
    let mut bytes = 0;
    for _topic in 0..topic_count {
        let topic = response.text()?;
        for _partition in 0..response.count()? {
            let number = response.int32()?;
            let error = response.error()?;
            let high_watermark = response.int64()?;
            let _last_stable_offset = response.int64()?;
            let _log_start_offset = response.int64()?;
            for _aborted_transaction in 0..response.count()? {
                let _producer_id = response.int64()?;
                let _first_offset = response.int64()?;
            }
            let batches = response.bytes()?;
            bytes += batches.len();
            let partition = TopicPartition {
                topic: topic.parse().map_err(|_| Code::BadMessage)?,
                partition: Partition::new(number).map_err(|_| Code::BadMessage)?,
            };
            let offset = *offsets.get(&partition).ok_or(Code::BadMessage)?;
            if error.is_some() || !batches.is_empty() || offset.get() >= high_watermark {
                let next = find_next_record(&batches, offset);
                results.insert(LogPosition { partition, offset }, next);
            }
        }
    }
    Ok(bytes)
}

/// Searches record batches, of which the last may be cut off. `None` if not even the first has a
/// header in the format of Kafka 0.11 and later.
fn find_next_record(mut batches: &[u8], from: Offset) -> Option<NextRecord> {
    let mut searched_to = None;
    while let Some(header) = BatchHeader::parse(batches) {
        if header.has_records && header.end > from {
            let offset = header.first.max(from);
            return Some(NextRecord {
                offset,
                timestamp: Some(header.timestamp_at(offset)),
            });
        }
        searched_to = Some(header.end.max(from));
        batches = batches.get(header.size..).unwrap_or_default();
    }
    Some(NextRecord {
        offset: searched_to?,
        timestamp: None,
    })
}

struct BatchHeader {
    first: Offset,
    /// The offset after the batch.
    end: Offset,
    /// The bytes of the whole batch.
    size: usize,
    first_timestamp: i64,
    max_timestamp: i64,
    /// `false` for a transaction marker, and for a batch that compaction has emptied.
    has_records: bool,
}

impl BatchHeader {
    const SIZE: usize = 61;
    /// The bytes up to the end of the field `batchLength`, which does not count them.
    const PREFIX_SIZE: usize = 12;
    const MAGIC: u8 = 2;
    /// The broker has set `maxTimestamp`, which applies to all records.
    const HAS_LOG_APPEND_TIME: u16 = 1 << 3;
    const IS_CONTROL_BATCH: u16 = 1 << 5;
    /// Compaction has replaced `baseTimestamp` (KIP-534).
    const HAS_DELETE_HORIZON: u16 = 1 << 6;

    /// Takes the records to be evenly spread over the time of the batch, because they may be compressed.
    fn timestamp_at(&self, offset: Offset) -> Timestamp {
        let span = i128::from(self.max_timestamp) - i128::from(self.first_timestamp);
        let steps = i128::from(self.end.get() - 1 - self.first.get()).max(1);
        let passed = span * i128::from(offset.get() - self.first.get()) / steps;
        Timestamp::from_millis((i128::from(self.first_timestamp) + passed) as i64)
    }

    fn parse(batches: &[u8]) -> Option<Self> {
        let mut header = batches.get(..Self::SIZE)?;
        let first = header.get_i64();
        let length = header.get_u32();
        header.advance(4); // partitionLeaderEpoch
        if header.get_u8() != Self::MAGIC {
            return None;
        }
        header.advance(4); // crc
        let attributes = header.get_u16();
        let last_offset_delta = header.get_i32();
        let base_timestamp = header.get_i64();
        let max_timestamp = header.get_i64();
        header.advance(14); // producerId, producerEpoch, baseSequence
        let record_count = header.get_i32();
        let end = first.checked_add(i64::from(last_offset_delta) + 1)?;
        let has_first_timestamp = base_timestamp >= 0
            && attributes & (Self::HAS_LOG_APPEND_TIME | Self::HAS_DELETE_HORIZON) == 0;
        Some(Self {
            first: Offset::new(first).ok()?,
            end: Offset::new(end).ok()?,
            size: Self::PREFIX_SIZE + length as usize,
            first_timestamp: if has_first_timestamp {
                base_timestamp
            } else {
                max_timestamp
            },
            max_timestamp,
            has_records: attributes & Self::IS_CONTROL_BATCH == 0 && record_count > 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::BufMut;
    use sluice_types::KafkaIdentity;

    use super::*;
    use crate::mock_broker::{TOPIC, mock_broker};
    use crate::{Config, Kafka, NoKafkaUsers};

    /// Returns a batch whose timestamps are 1,000 times their offsets.
    fn batch(offsets: Range<i64>, attributes: u16, record_count: i32) -> Vec<u8> {
        let mut batch = Vec::new();
        batch.put_i64(offsets.start);
        batch.put_u32(149);
        batch.put_bytes(0, 4);
        batch.put_u8(BatchHeader::MAGIC);
        batch.put_bytes(0, 4);
        batch.put_u16(attributes);
        batch.put_i32((offsets.end - offsets.start - 1) as i32);
        batch.put_i64(1_000 * offsets.start);
        batch.put_i64(1_000 * (offsets.end - 1));
        batch.put_bytes(0, 14);
        batch.put_i32(record_count);
        batch.put_bytes(0xff, 100);
        batch
    }

    #[test]
    fn the_next_record_follows_markers_and_what_compaction_has_removed() {
        let find = |batches: &[u8], from| {
            let next = find_next_record(batches, Offset::new(from).unwrap())?;
            Some((next.offset.get(), next.timestamp.map(Timestamp::as_millis)))
        };
        let marker = batch(5..6, BatchHeader::IS_CONTROL_BATCH, 1);
        let emptied = batch(6..8, 0, 0);
        let records = batch(20..30, 0, 10);
        assert_eq!(find(&records, 25), Some((25, Some(25_000))));
        let appended = batch(20..30, BatchHeader::HAS_LOG_APPEND_TIME, 10);
        assert_eq!(find(&appended, 25), Some((25, Some(29_000))));
        let cut_off = [&marker, &emptied, &records[..BatchHeader::SIZE]].concat();
        assert_eq!(find(&cut_off, 5), Some((20, Some(20_000))));
        assert_eq!(find(&marker, 5), Some((6, None)));
        assert_eq!(find(&records[..BatchHeader::SIZE - 1], 25), None);
    }

    #[tokio::test]
    async fn the_embedded_broker_gives_a_result_for_each_position() {
        let broker = mock_broker(2);
        let config = Config {
            bootstrap_servers: broker.bootstrap_servers(),
            ..Config::default()
        };
        let metrics = prometheus::Registry::new();
        let kafka = Kafka::start(config, Arc::new(NoKafkaUsers), &metrics).unwrap();
        let admin = Admin {
            kafka: &kafka,
            identity: KafkaIdentity::NODE,
            deadline: Deadline::after(Duration::from_secs(60)),
        };
        let position = |(partition, offset)| LogPosition {
            partition: TopicPartition {
                topic: TOPIC.parse().unwrap(),
                partition: Partition::new(partition).unwrap(),
            },
            offset: Offset::new(offset).unwrap(),
        };
        // The first two are in a missing partition, and beyond the end of a log.
        let positions = [(7, 0), (1, 99), (0, 0), (0, 3), (1, 4)].map(position);
        let found = admin.next_records(positions.to_vec()).await.unwrap();
        let has_timestamp = positions.map(|it| found[&it].map(|next| next.timestamp.is_some()));
        let expected = [None, None, Some(true), Some(true), Some(true)];
        assert_eq!(has_timestamp, expected);
    }
}
