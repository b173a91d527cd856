//! The fetch buffer passes records from the Kafka consumer to a visitor, such as a poll. It keeps
//! the records that the visitor does not take. The partitions take turns, as in the Kafka consumer.
//!
//! The records count in the memory that all Kafka consumers share. When that runs short, a session
//! evicts records that its client does not take: only the first offset of each partition stays, and
//! they are fetched again when needed.

use std::collections::VecDeque;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::{
    Offset, Offsets, OwnedRecord, Partitions, RecordHeaders, RecordRef, TopicPartition,
};
use tokio::time::Instant;

use super::state::SubscriptionState;
use super::taken_records::TakenRecords;
use crate::Error;
use crate::client::{
    CopiedMemory, FetchFailures, KafkaConsumer, LargeMemory, QueueEvent, is_memory_short,
    is_memory_wanted,
};

/// How long a record that was fetched again is not evicted. Otherwise, a client whose polls are
/// shorter than the wait for memory would never get it.
const KEEP_REFETCHED: Duration = Duration::from_secs(10);
/// How long a client may take for the buffered records while memory is short.
const KEEP_BUFFERED: Duration = Duration::from_secs(2);

/// For each record whether the visitor takes the record, and whether the visitor wants more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainControl {
    /// The visitor takes the record, and wants more.
    Take,
    /// The visitor takes the record, and wants no more.
    TakeLast,
    /// Nobody ever wants the record, and the visitor wants more. Its offset counts as one without
    /// a record.
    Discard,
    /// The visitor does not take the record, and wants no more.
    Stop,
    /// The visitor does not take the record, but wants records of other partitions. In this pass,
    /// it must return the same for all further records of this partition.
    SkipPartition,
}

/// An owned copy of a Kafka record, until a visitor takes it.
struct BufferedRecord {
    record: OwnedRecord,
    large: Option<LargeMemory>,
}

/// The buffered records of one partition. It is never empty between calls.
struct PartitionBuffer {
    topic_partition: TopicPartition,
    records: VecDeque<BufferedRecord>,
    memory_size: u64,
    /// The first record has lost its content, so none may be passed to a visitor.
    is_evicted: bool,
}

impl PartitionBuffer {
    fn new(topic_partition: &TopicPartition) -> Self {
        Self {
            topic_partition: topic_partition.clone(),
            records: VecDeque::new(),
            memory_size: 0,
            is_evicted: false,
        }
    }
}

/// Whether the Kafka consumer has returned records, and whether a position was out of range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchSummary {
    /// The position of a partition is outside its log. librdkafka does not report which partition.
    pub has_out_of_range: bool,
    /// There were records, so a broker can be reached.
    pub has_records: bool,
}

/// The buffered records of one Kafka consumer.
#[derive(Default)]
pub struct FetchBuffer {
    /// In the order of their turns.
    partitions: VecDeque<PartitionBuffer>,
    record_count: usize,
    memory_size: u64,
    /// Index of the partition that got the latest record. The next record is usually for the same
    /// partition or the following one.
    last_index: usize,
    /// Reused for the headers of each record.
    headers: RecordHeaders,
    /// `None` unless it has all records of the latest response, and the buffered ones follow them.
    taken: Option<TakenRecords>,
    failures: FetchFailures,
    counted: CopiedMemory,
    /// Since when `counted` is not empty.
    counted_since: Option<Instant>,
    /// Whether records were evicted, and no visitor has taken one since.
    is_refetching: bool,
    /// A large record was evicted, and no large one has been buffered since.
    has_evicted_large: bool,
    keep_until: Option<Instant>,
}

impl FetchBuffer {
    /// Returns the error of a partition whose fetches keep failing.
    pub fn fetch_error(&self) -> Option<Error> {
        self.failures.lasting_error()
    }

    /// Returns the bytes that the buffered records take in memory.
    pub fn memory_size(&self) -> u64 {
        self.memory_size
    }

    pub fn len(&self) -> usize {
        self.record_count
    }

    /// Returns the number and bytes of the buffered records, for each partition that has some.
    pub fn sizes_by_partition(&self) -> impl Iterator<Item = (&TopicPartition, usize, u64)> {
        self.partitions.iter().map(|buffer| {
            (
                &buffer.topic_partition,
                buffer.records.len(),
                buffer.memory_size,
            )
        })
    }

    /// Offset of the first buffered record, for each partition that has some.
    fn first_offsets(&self) -> impl Iterator<Item = (&TopicPartition, Offset)> {
        let first = |buffer: &PartitionBuffer| buffer.records.front().map(|it| it.record.offset);
        self.partitions
            .iter()
            .filter_map(move |buffer| Some((&buffer.topic_partition, first(buffer)?)))
    }

    /// Moves the positions in `state` past offsets without records, such as transaction markers.
    /// `ends` are the positions of the Kafka consumer.
    ///
    /// It is called before a position is returned to the client or committed. The Kafka consumer
    /// must read from the positions in `state`: no seek may be pending.
    pub(crate) fn skip_gaps(&self, mut ends: Offsets, state: &mut SubscriptionState) {
        for (topic_partition, first) in self.first_offsets() {
            ends.insert(topic_partition, first);
        }
        for (topic_partition, end) in ends.iter() {
            state.skip_gap(&topic_partition, *end);
        }
    }

    /// Returns whether no record is buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Notes that the next records go into a new response. If that is small, they are kept until the
    /// following one begins.
    pub fn begin_response(&mut self) {
        self.taken = Some(TakenRecords::default());
    }

    fn add_to_response(
        taken: &mut Option<TakenRecords>,
        state: &mut SubscriptionState,
        index: usize,
        record: &RecordRef<'_>,
    ) {
        taken.take_if(|taken| !taken.add(&state.partition_states()[index], record));
        state.add_to_response(index, record.offset);
    }

    /// Puts records of the latest response back, so that reading continues at these offsets without a
    /// fetch. Removes the partitions from `starts` in which that is possible.
    pub(super) fn put_back(&mut self, starts: &mut Offsets, state: &mut SubscriptionState) {
        if let Some(taken) = self.taken.take() {
            starts.retain(|at, start| !self.prepend(at, taken.since(at, *start), state));
            self.recount();
        }
    }

    /// Puts records before the buffered ones of their partition. Returns false, and changes nothing,
    /// if there are none, or the Kafka consumer may not continue right after them all.
    fn prepend(
        &mut self,
        at: &TopicPartition,
        records: Vec<OwnedRecord>,
        state: &mut SubscriptionState,
    ) -> bool {
        let Some(last_taken) = records.last() else {
            return false;
        };
        let is_of_partition = |buffer: &PartitionBuffer| buffer.topic_partition == *at;
        let index = self.partitions.iter().position(is_of_partition);
        let last_buffered = index.and_then(|index| self.partitions[index].records.back());
        let last = last_buffered.map_or(last_taken, |it| &it.record);
        if !state.restore_fetch_position(at, last.offset.next()) {
            return false;
        }
        let found = index.and_then(|index| self.partitions.remove(index));
        let mut buffer = found.unwrap_or_else(|| PartitionBuffer::new(at));
        for record in records.into_iter().rev() {
            let borrowed = record.borrow(at.topic.as_str(), at.partition.get());
            buffer.memory_size += borrowed.memory_size();
            let large = None;
            buffer.records.push_front(BufferedRecord { record, large });
        }
        self.partitions.push_front(buffer);
        true
    }

    pub(crate) fn discard(&mut self, partitions: &Partitions) {
        self.taken = None;
        self.failures.retain(|at| !partitions.contains(at));
        self.partitions
            .retain(|buffer| !partitions.contains(&buffer.topic_partition));
        self.recount();
    }

    fn recount(&mut self) {
        self.record_count = self
            .partitions
            .iter()
            .map(|buffer| buffer.records.len())
            .sum();
        self.memory_size = self
            .partitions
            .iter()
            .map(|buffer| buffer.memory_size)
            .sum();
        self.count_memory();
    }

    fn count_memory(&mut self) {
        self.counted.set(self.memory_size);
        let since = || self.counted_since.unwrap_or_else(Instant::now);
        self.counted_since = (!self.counted.is_empty()).then(since);
    }

    /// Frees records if other consumers need their memory. After this,
    /// [`GroupMember::refetch_evicted`](super::GroupMember::refetch_evicted) must precede each drain.
    pub fn evict_if_wanted(&mut self, is_client_active: bool) {
        self.taken
            .take_if(|_| !is_client_active && is_memory_short());
        let Some(since) = self.counted_since else {
            return;
        };
        let keep = if self.is_refetching {
            KEEP_REFETCHED
        } else {
            KEEP_BUFFERED
        };
        if since.elapsed() >= keep && is_memory_short() {
            self.evict(false);
        } else if !is_client_active && is_memory_wanted() {
            self.evict(true);
        }
    }

    fn evict(&mut self, only_large: bool) {
        if self.keep_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        self.taken = None;
        for buffer in &mut self.partitions {
            let has_large = buffer.records.iter().any(|it| it.large.is_some());
            if (has_large || !only_large)
                && let Some(mut first) = buffer.records.pop_front()
            {
                first.record.key = None;
                first.record.value = None;
                (first.record.headers, first.large) = Default::default();
                buffer.records = [first].into();
                buffer.memory_size = 0;
                buffer.is_evicted = true;
                self.is_refetching = true;
                self.has_evicted_large |= has_large;
            }
        }
        self.recount();
    }

    /// Returns whether records were evicted. Until they are fetched again, later ones are useless.
    pub fn has_evicted(&self) -> bool {
        self.partitions.iter().any(|buffer| buffer.is_evicted)
    }

    /// Returns the first buffered offset of each partition with evicted records.
    pub(super) fn evicted(&self) -> Offsets {
        let evicted = self.partitions.iter().filter(|buffer| buffer.is_evicted);
        let first = |it: &PartitionBuffer| {
            Some((
                it.topic_partition.clone(),
                it.records.front()?.record.offset,
            ))
        };
        evicted.filter_map(first).collect()
    }

    /// Discards all buffered records.
    pub fn clear(&mut self) {
        self.taken = None;
        self.failures = FetchFailures::default();
        self.partitions.clear();
        self.recount();
    }

    /// Passes records to `visit`, first the buffered ones, then those of the Kafka consumer. It
    /// stops when `visit` wants no more or no record is left. Records that `visit` does not take
    /// stay in the buffer, and it also stops when that has reached `limit`, a number of records and a
    /// number of bytes. A turn of a partition has up to `quantum` records.
    pub fn drain(
        &mut self,
        consumer: &KafkaConsumer,
        state: &mut SubscriptionState,
        quantum: usize,
        limit: (usize, u64),
        mut visit: impl FnMut(&RecordRef<'_>) -> DrainControl,
    ) -> FetchSummary {
        consumer.set_quantum(quantum);
        let mut skipped_in_a_row = 0;
        while skipped_in_a_row < self.partitions.len() {
            match self.drain_quantum(state, quantum, &mut visit) {
                DrainControl::Take | DrainControl::Discard => skipped_in_a_row = 0,
                DrainControl::SkipPartition => skipped_in_a_row += 1,
                DrainControl::TakeLast | DrainControl::Stop => {
                    self.count_memory();
                    return FetchSummary::default();
                }
            }
        }
        self.count_memory();
        self.drain_consumer(consumer, state, limit, visit)
    }

    /// Passes up to `quantum` records of the first buffered partition to `visit`, and returns its
    /// last decision. The partition then goes last, unless `visit` has stopped at once.
    pub(super) fn drain_quantum(
        &mut self,
        state: &mut SubscriptionState,
        quantum: usize,
        visit: &mut impl FnMut(&RecordRef<'_>) -> DrainControl,
    ) -> DrainControl {
        let Some(buffer) = self.partitions.front_mut() else {
            return DrainControl::Take;
        };
        let mut control = DrainControl::Take;
        let mut taken = 0;
        while matches!(control, DrainControl::Take | DrainControl::Discard)
            && taken < quantum
            && let Some(buffered) = buffer.records.front()
        {
            let at = &buffer.topic_partition;
            let record = buffered
                .record
                .borrow(at.topic.as_str(), at.partition.get());
            control = visit(&record);
            match control {
                DrainControl::Stop if taken == 0 => return control,
                DrainControl::Stop | DrainControl::SkipPartition => break,
                DrainControl::Take | DrainControl::TakeLast | DrainControl::Discard => taken += 1,
            }
            if control != DrainControl::Discard
                && let Some(index) = state.partition_index(record.topic, record.partition)
            {
                Self::add_to_response(&mut self.taken, state, index, &record);
            }
            let size = record.memory_size();
            buffer.memory_size -= size;
            self.memory_size -= size;
            self.record_count -= 1;
            self.is_refetching = false;
            buffer.records.pop_front();
        }
        if buffer.records.is_empty() {
            self.partitions.pop_front();
        } else {
            self.partitions.rotate_left(1);
        }
        control
    }

    /// Buffers records although no visitor wants them, so that the events behind them are handled.
    /// Stops when the buffer has reached `limit`, a number of records and a number of bytes.
    pub fn buffer_up_to(
        &mut self,
        consumer: &KafkaConsumer,
        state: &mut SubscriptionState,
        limit: (usize, u64),
    ) -> FetchSummary {
        self.drain_consumer(consumer, state, limit, |_| DrainControl::SkipPartition)
    }

    pub(super) fn push(&mut self, topic_partition: &TopicPartition, record: &RecordRef<'_>) {
        let count = self.partitions.len();
        let first = self.last_index.min(count);
        let is_of = |index: &usize| self.partitions[*index].topic_partition == *topic_partition;
        self.last_index = (first..count).chain(0..first).find(is_of).unwrap_or(count);
        if self.last_index == count {
            self.partitions
                .push_back(PartitionBuffer::new(topic_partition));
        }
        let size = record.memory_size();
        let large = LargeMemory::count(size);
        if large.is_some() && std::mem::take(&mut self.has_evicted_large) {
            self.keep_until = Some(Instant::now() + KEEP_REFETCHED);
        }
        let buffer = &mut self.partitions[self.last_index];
        let record = OwnedRecord::copy(record);
        buffer.records.push_back(BufferedRecord { record, large });
        buffer.memory_size += size;
        self.record_count += 1;
        self.memory_size += size;
        self.count_memory();
    }

    /// Passes the records of the Kafka consumer to `visit`, and buffers those that it does not take.
    fn drain_consumer(
        &mut self,
        consumer: &KafkaConsumer,
        state: &mut SubscriptionState,
        limit: (usize, u64),
        mut visit: impl FnMut(&RecordRef<'_>) -> DrainControl,
    ) -> FetchSummary {
        let mut summary = FetchSummary::default();
        loop {
            match consumer.poll() {
                Some(QueueEvent::Record(message)) => {
                    summary.has_records = true;
                    let topic = message.topic();
                    let partition = message.partition();
                    self.failures.note_record(topic, partition);
                    let Some(index) = state.partition_index(topic, partition) else {
                        continue;
                    };
                    let Ok(offset) = Offset::new(message.offset()) else {
                        continue;
                    };
                    if !state.accept_record(index, offset) {
                        continue;
                    }
                    let mut headers = std::mem::take(&mut self.headers);
                    for (name, value) in message.headers() {
                        headers.push(name, value);
                    }
                    let record = RecordRef {
                        topic,
                        partition,
                        offset,
                        timestamp: message.timestamp(),
                        key: message.key(),
                        value: message.value(),
                        headers: &headers,
                    };
                    let control = visit(&record);
                    match control {
                        DrainControl::Take | DrainControl::TakeLast => {
                            self.is_refetching = false;
                            Self::add_to_response(&mut self.taken, state, index, &record);
                        }
                        DrainControl::Discard => {}
                        DrainControl::Stop | DrainControl::SkipPartition => {
                            self.push(&state.partition_states()[index].topic_partition, &record);
                        }
                    }
                    headers.clear();
                    self.headers = headers;
                    let has_capacity = self.record_count < limit.0 && self.memory_size < limit.1;
                    match control {
                        DrainControl::Take | DrainControl::Discard => {}
                        DrainControl::SkipPartition if has_capacity => {}
                        _ => return summary,
                    }
                }
                Some(QueueEvent::Failed {
                    error, partition, ..
                }) => match (error, partition) {
                    (Code::AutoOffsetReset, _) => summary.has_out_of_range = true,
                    (_, Some(failed)) => self.failures.note_error(failed.at, error),
                    (_, None) => {}
                },
                Some(QueueEvent::Other) => {}
                // Records behind a rebalance event are read after the event has been handled.
                Some(QueueEvent::Rebalance { .. }) | None => return summary,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{OffsetReset, Partition};

    use super::*;
    use crate::member::tests::{member, offsets, topic_partition};

    #[tokio::test]
    async fn a_kept_response_does_not_make_its_client_seem_slow() {
        let mut member = member(OffsetReset::Earliest, &offsets([(0, 0)]));
        let record = RecordRef {
            topic: "t",
            partition: 0,
            offset: Offset::ZERO,
            timestamp: 0,
            key: None,
            value: Some(&vec![0; 40_000]),
            headers: &RecordHeaders::default(),
        };
        let buffer = &mut member.fetch_buffer;
        buffer.push(&topic_partition(0), &record);
        assert!(buffer.counted_since.is_some());
        let mut take = |_: &RecordRef<'_>| DrainControl::Take;
        buffer.begin_response();
        buffer.drain_quantum(&mut member.state, 1, &mut take);
        buffer.count_memory();
        assert!(buffer.taken.is_some() && buffer.counted_since.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_that_was_fetched_again_is_kept_for_a_limited_time() {
        let at = TopicPartition {
            topic: "orders".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        let record = RecordRef {
            topic: "orders",
            partition: 0,
            offset: Offset::ZERO,
            timestamp: 0,
            key: None,
            value: Some(&vec![0; 2 << 20]),
            headers: &RecordHeaders::default(),
        };
        let evicts = |buffer: &mut FetchBuffer| {
            buffer.evict(true);
            !buffer.evicted().is_empty()
        };
        let mut buffer = FetchBuffer::default();
        buffer.push(&at, &record);
        assert!(evicts(&mut buffer));
        buffer.discard(&buffer.evicted().partitions());
        // The wait for memory does not count.
        tokio::time::advance(2 * KEEP_REFETCHED).await;
        buffer.push(&at, &record);
        assert!(!evicts(&mut buffer));
        tokio::time::advance(KEEP_REFETCHED).await;
        assert!(evicts(&mut buffer));
    }
}
