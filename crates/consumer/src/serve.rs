//! Takes records from the `KafkaConsumer`, for polls or for the buffer.
//!
//! All records are taken at once, because records of a busy partition would block later ones of
//! other partitions. Records that no poll wants yet are buffered, up to a limit. If a partition
//! uses more than its share of the buffer, it is not fetched until half of the share is free.

use bytes::Bytes;
use sluice_kafka::Error;
use sluice_kafka::member::{DrainControl, no_broker_error};
use sluice_types::{Partition, Partitions, RecordRef, Timestamp, TopicName};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::consumer::{ConsumerRecord, RecordHeader};
use super::worker::{InFlightBatch, PolledBatch, Worker};

/// The limits of the buffer: number of records, and bytes.
const MAX_BUFFERED: (usize, u64) = (100_000, 8 * 1024 * 1024);
/// By how much the limits may be exceeded in one step while partitions are being paused.
const OVERRUN_STEP: (usize, u64) = (1000, 256 * 1024);

/// A poll ends when its records have this many bytes. The record that reaches the limit is the last
/// one.
const MAX_POLL_BYTES: u64 = 16 * 1024 * 1024;

/// A visitor that copies the records for one poll from librdkafka's memory.
struct Collector {
    max_records_per_partition: usize,
    bytes: u64,
    records: Vec<ConsumerRecord>,
    /// Sorted by topic and partition.
    taken_counts: Vec<TakenCount>,
    /// The index of the last record's partition. Usually the next record has the same partition.
    current: usize,
}

struct TakenCount {
    topic: TopicName,
    partition: Partition,
    taken: usize,
}

impl Collector {
    /// Creates a collector without records.
    pub(crate) fn new(max_records_per_partition: usize) -> Self {
        Self {
            max_records_per_partition,
            bytes: 0,
            records: Vec::new(),
            taken_counts: Vec::new(),
            current: 0,
        }
    }

    /// Takes the record, unless its partition has reached the limit.
    fn visit(&mut self, record: &RecordRef<'_>) -> DrainControl {
        let Some(current) = self.find_or_insert(record) else {
            // Kafka has no topics with such names, and the record could not be returned.
            return DrainControl::Take;
        };
        self.current = current;
        let count = &mut self.taken_counts[current];
        if count.taken >= self.max_records_per_partition {
            return DrainControl::SkipPartition;
        }
        count.taken += 1;
        self.bytes += record.size() + (record.headers.len() * size_of::<RecordHeader>()) as u64;
        self.records.push(ConsumerRecord {
            topic: count.topic.clone(),
            partition: count.partition,
            offset: record.offset,
            timestamp: (record.timestamp >= 0).then(|| Timestamp::from_millis(record.timestamp)),
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: headers(record),
        });
        if self.bytes >= MAX_POLL_BYTES {
            DrainControl::TakeLast
        } else {
            DrainControl::Take
        }
    }

    /// Returns the collected records.
    fn into_records(self) -> Vec<ConsumerRecord> {
        self.records
    }

    fn find_or_insert(&mut self, record: &RecordRef<'_>) -> Option<usize> {
        let order = |count: &TakenCount| {
            let by_topic = count.topic.as_str().cmp(record.topic);
            by_topic.then(count.partition.get().cmp(&record.partition))
        };
        if self
            .taken_counts
            .get(self.current)
            .is_some_and(|count| order(count).is_eq())
        {
            return Some(self.current);
        }
        match self.taken_counts.binary_search_by(order) {
            Ok(found) => Some(found),
            Err(place) => {
                let count = TakenCount {
                    topic: record.topic.parse().ok()?,
                    partition: Partition::new(record.partition).ok()?,
                    taken: 0,
                };
                self.taken_counts.insert(place, count);
                Some(place)
            }
        }
    }
}

impl Worker {
    /// Completes polls with the records that are there, and buffers the rest.
    pub(crate) fn serve_polls(&mut self) {
        if self.member.is_repositioning() {
            return;
        }
        self.polls.retain(|poll| !poll.reply.is_closed());
        while self.in_flight.is_none() && !self.polls.is_empty() {
            if let Some(error) = self.poll_error().or_else(|| self.take_start_refusal()) {
                self.fail_poll(error);
            } else if !self.member.is_assigned() || !self.respond_to_poll() {
                break;
            }
        }
        self.buffer_records();
        self.resume_drained();
    }

    /// Completes the first waiting poll with an error.
    fn fail_poll(&mut self, error: Error) {
        if let Some(poll) = self.polls.pop_front() {
            let _ = poll.reply.send(Err(error));
        }
    }

    /// Returns the error that a poll gets even if there are records.
    fn poll_error(&self) -> Option<Error> {
        if let Some(error) = self.fatal_error() {
            return Some(error);
        }
        if let Some(error) = self.member.kafka_error() {
            return Some(error.clone());
        }
        let uncommitted = self.member.never_committed();
        if !uncommitted.is_empty() {
            return Some(Error::NoCommittedOffset(uncommitted));
        }
        let (topic_partition, out_of_range) = self.member.state.out_of_range()?;
        Some(out_of_range.error(topic_partition))
    }

    /// Takes Kafka's refusal of a start, unless all partitions have started since.
    fn take_start_refusal(&mut self) -> Option<Error> {
        let refusal = self.start_refusal.take();
        refusal.filter(|_| self.member.state.has_uncommitted_start())
    }

    /// Returns the error after which the `KafkaConsumer` cannot continue, if there is one.
    pub(crate) fn fatal_error(&self) -> Option<Error> {
        let connection = self.member.connection()?;
        let (code, reason) = connection.consumer.fatal_error()?;
        Some(Error::Fatal(format!("{code}: {reason}")))
    }

    /// Completes the first poll. Returns false if there are no records for it.
    fn respond_to_poll(&mut self) -> bool {
        let Some(connection) = self.member.connection().cloned() else {
            return false;
        };
        if connection.consumer.is_membership_in_doubt() {
            return false;
        }
        let mut collector = Collector::new(self.settings.max_records_per_partition);
        let summary = self.member.fetch_buffer.drain(
            &connection.consumer,
            &mut self.member.state,
            self.settings.max_records_per_partition,
            MAX_BUFFERED,
            |record| collector.visit(record),
        );
        self.member.note_fetched(summary);
        let records = collector.into_records();
        if records.is_empty() {
            return false;
        }
        let number = self.member.state.begin_delivery();
        if let Some(transactional) = &mut self.transactional {
            transactional.begin_delivery(&records, self.member.state.last_generation());
        }
        let (delivered, is_delivered) = oneshot::channel();
        self.in_flight = Some(InFlightBatch {
            number,
            ack: is_delivered,
        });
        // A fenced consumer may still have records of partitions that another consumer already
        // reads.
        let response = match self.fatal_error() {
            None => Ok(PolledBatch {
                records,
                deleted: self.member.state.report_deleted(),
                ack: delivered,
            }),
            Some(error) => Err(error),
        };
        if let Some(poll) = self.polls.pop_front() {
            // If the caller has gone, `delivered` is dropped together with the records.
            let _ = poll.reply.send(response);
        }
        true
    }

    /// Takes all records from the `KafkaConsumer`.
    fn buffer_records(&mut self) {
        let mut limit = MAX_BUFFERED;
        while let Some(connection) = self.member.connection().cloned() {
            let summary = self.member.fetch_buffer.buffer_up_to(
                &connection.consumer,
                &mut self.member.state,
                limit,
            );
            self.member.note_fetched(summary);
            let fetch_buffer = &self.member.fetch_buffer;
            let held = fetch_buffer.len();
            let bytes = fetch_buffer.memory_size();
            if held < limit.0 && bytes < limit.1 {
                return;
            }
            self.pause_full();
            limit = (held + OVERRUN_STEP.0, bytes + OVERRUN_STEP.1);
        }
    }

    /// Returns the partitions whose buffered records fill their share of the buffer, or the part of
    /// it that `share_divisor` sets: 2 means half.
    fn partitions_over_share(&self, share_divisor: usize) -> Partitions {
        let scale = self.member.state.partition_states().len() * share_divisor;
        self.member
            .fetch_buffer
            .sizes_by_partition()
            .filter(|(_, held, bytes)| {
                held * scale >= MAX_BUFFERED.0 || bytes * scale as u64 >= MAX_BUFFERED.1
            })
            .map(|(topic_partition, ..)| topic_partition.clone())
            .collect()
    }

    fn pause_full(&mut self) {
        let mut full = self.partitions_over_share(1);
        for partition in self
            .member
            .state
            .partition_states()
            .iter()
            .filter(|partition| partition.is_paused)
        {
            full.remove(&partition.topic_partition);
        }
        self.member.pause(&full);
    }

    /// Fetches paused partitions again if few of their records are buffered.
    fn resume_drained(&mut self) {
        let mut drained = self.member.state.resumable();
        if drained.is_empty() {
            return;
        }
        for topic_partition in self.partitions_over_share(2).iter() {
            drained.remove(&topic_partition);
        }
        self.member.resume(&drained);
    }

    /// Completes polls whose time is over. If all brokers were reported as down, one is looked for
    /// first.
    pub(crate) fn end_overdue_polls(&mut self) {
        let now = Instant::now();
        if self.probe.is_some() || self.polls.iter().all(|poll| poll.until > now) {
            return;
        }
        match self.member.connection().cloned() {
            Some(connection) if self.member.are_brokers_down() => {
                let topic = self.settings.topics.first();
                self.probe = Some(self.member.probe_broker(connection, topic));
            }
            _ => self.respond_to_overdue_polls(now, self.member.fetch_buffer.fetch_error()),
        }
    }

    /// Handles the result of the search for a broker.
    pub(crate) fn apply_probe(&mut self, reached: bool) {
        if reached {
            self.member.note_reachable(true);
        }
        if self.member.are_brokers_down() {
            self.respond_to_overdue_polls(Instant::now(), Some(no_broker_error()));
        }
    }

    fn respond_to_overdue_polls(&mut self, now: Instant, error: Option<Error>) {
        for poll in std::mem::take(&mut self.polls) {
            if poll.until > now {
                self.polls.push_back(poll);
                continue;
            }
            let (delivered, _) = oneshot::channel();
            let response = match &error {
                Some(error) => Err(error.clone()),
                None => Ok(PolledBatch {
                    records: Vec::new(),
                    deleted: self.member.state.report_deleted(),
                    ack: delivered,
                }),
            };
            let _ = poll.reply.send(response);
        }
    }
}

fn headers(record: &RecordRef<'_>) -> Vec<RecordHeader> {
    record
        .headers
        .iter()
        .map(|header| RecordHeader {
            key: String::from_utf8_lossy(header.name).into_owned(),
            value: header.value.map(Bytes::copy_from_slice),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, RecordHeaders};

    use super::*;

    fn record(partition: i32, offset: i64, value: &[u8]) -> RecordRef<'_> {
        RecordRef {
            topic: "t",
            partition,
            offset: Offset::new(offset).unwrap(),
            timestamp: -1,
            key: None,
            value: Some(value),
            headers: RecordHeaders::empty(),
        }
    }

    #[test]
    fn a_partition_over_its_record_limit_waits_for_the_next_poll() {
        let mut collector = Collector::new(2);
        let controls: Vec<DrainControl> = [(0, 0), (0, 1), (0, 2), (1, 0), (0, 3), (1, 1)]
            .into_iter()
            .map(|(partition, offset)| collector.visit(&record(partition, offset, b"v")))
            .collect();
        use DrainControl::{SkipPartition, Take};
        assert_eq!(
            controls,
            [Take, Take, SkipPartition, Take, SkipPartition, Take]
        );
        let taken: Vec<(i32, i64)> = collector
            .into_records()
            .iter()
            .map(|record| (record.partition.get(), record.offset.get()))
            .collect();
        assert_eq!(taken, [(0, 0), (0, 1), (1, 0), (1, 1)]);
    }

    #[test]
    fn a_poll_ends_at_its_byte_limit() {
        let large = vec![0; MAX_POLL_BYTES as usize / 2];
        let mut collector = Collector::new(10);
        assert_eq!(collector.visit(&record(0, 0, &large)), DrainControl::Take);
        assert_eq!(
            collector.visit(&record(1, 0, &large)),
            DrainControl::TakeLast
        );
    }
}
