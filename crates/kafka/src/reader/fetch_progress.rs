//! Tracks how far a fetch has come in each of its partitions, and where the consumer must read next.

use std::ops::Range;

use sluice_types::{Offset, Offsets, Partition, PartitionMap, TopicPartition};

use super::record_reader::Record;
use crate::Error;

/// The offsets to fetch from a partition.
#[derive(Clone, Debug)]
pub struct WantedOffsets {
    pub at: TopicPartition,
    /// Sorted, not empty, and below the end of the log.
    pub ranges: Vec<Range<i64>>,
}

impl WantedOffsets {
    pub fn range(at: TopicPartition, offsets: Range<i64>) -> Self {
        Self {
            at,
            ranges: vec![offsets],
        }
    }

    pub fn start(&self) -> i64 {
        self.ranges.first().map_or(0, |range| range.start)
    }

    /// Returns the first wanted offset that is not before this one.
    pub fn next_from(&self, offset: i64) -> Option<i64> {
        let index = self.ranges.partition_point(|range| range.end <= offset);
        self.ranges.get(index).map(|range| range.start.max(offset))
    }

    pub fn count(&self) -> i64 {
        self.count_before(i64::MAX)
    }

    pub fn count_before(&self, end: i64) -> i64 {
        let count = |range: &Range<i64>| (range.end.min(end) - range.start).max(0);
        self.ranges.iter().map(count).sum()
    }
}

/// The records that were fetched for one [`WantedOffsets`].
#[derive(Debug)]
pub struct Fetched {
    pub records: Vec<Record>,
    /// Wanted offsets before this one that are not in `records` have no record.
    pub end: i64,
}

/// The result of [`RecordReader::fetch`](super::RecordReader::fetch).
#[derive(Debug)]
pub struct FetchedPartitions {
    /// One for each [`WantedOffsets`], in their order.
    pub partitions: Vec<Fetched>,
    /// Why the first has not advanced, unless the others have used up the bytes:
    /// [`Error::TopicNotFound`], [`Error::AccessDenied`], [`Error::PartitionUnavailable`],
    /// [`Error::KafkaTimeout`].
    pub error: Option<Error>,
}

impl FetchedPartitions {
    /// # Errors
    /// That of [`error`](Self::error).
    pub fn into_result(self) -> Result<Vec<Fetched>, Error> {
        self.error.map_or(Ok(self.partitions), Err)
    }
}

/// The state of a fetch.
///
/// It reads in *rounds*, each of which is one assignment of the consumer. A partition leaves a round when
/// it is complete, or when its next wanted offset is too far ahead. The next round seeks for all together.
pub(super) struct FetchProgress {
    wanted: Vec<WantedOffsets>,
    fetched: Vec<Fetched>,
    /// The partitions in this round, each with its index in `wanted`.
    round: PartitionMap<usize>,
    /// How many offsets a round reads past.
    max_gap: i64,
}

impl FetchProgress {
    pub(super) fn new(wanted: Vec<WantedOffsets>, max_gap: i64) -> Self {
        let fetched = wanted.iter().map(|wanted| Fetched {
            records: Vec::new(),
            end: wanted.start(),
        });
        Self {
            fetched: fetched.collect(),
            wanted,
            round: PartitionMap::new(),
            max_gap,
        }
    }

    pub(super) fn is_round_over(&self) -> bool {
        self.round.is_empty()
    }

    /// Returns the positions for the consumer; none if all is complete. A partition that is wanted twice
    /// has its second turn in a later round.
    pub(super) fn begin_round(&mut self) -> Offsets {
        let mut positions = Offsets::new();
        for (index, wanted) in self.wanted.iter().enumerate() {
            let fetched = &mut self.fetched[index];
            if !self.round.contains(&wanted.at)
                && let Some(next) = wanted.next_from(fetched.end)
                && let Ok(position) = Offset::new(next)
            {
                fetched.end = next;
                positions.insert(&wanted.at, position);
                self.round.insert(&wanted.at, index);
            }
        }
        positions
    }

    pub(super) fn is_reading(&self, at: &TopicPartition) -> bool {
        self.round.contains(at)
    }

    pub(super) fn is_reading_first(&self) -> bool {
        let first = self.wanted.first();
        first.is_some_and(|first| self.round.get(&first.at) == Some(&0))
    }

    /// Returns the index of a partition, if it is in this round.
    pub(super) fn index_of(&self, topic: &str, partition: i32) -> Option<usize> {
        let partitions = self.round.topics().get(topic)?;
        partitions.get(&Partition::new(partition).ok()?).copied()
    }

    pub(super) fn partition(&self, index: usize) -> &TopicPartition {
        &self.wanted[index].at
    }

    pub(super) fn wants(&self, index: usize, offset: i64) -> bool {
        offset >= self.fetched[index].end && self.wanted[index].next_from(offset) == Some(offset)
    }

    pub(super) fn add_record(&mut self, index: usize, record: Record) {
        self.fetched[index].records.push(record);
    }

    /// Notes that the consumer has passed all offsets before `end`.
    pub(super) fn advance(&mut self, index: usize, end: i64) {
        let fetched = &mut self.fetched[index];
        fetched.end = fetched.end.max(end);
        let wanted = &self.wanted[index];
        let next = wanted.next_from(fetched.end);
        if next.is_none_or(|next| next > fetched.end + self.max_gap) {
            self.round.remove(&wanted.at);
        }
    }

    /// `error` is what has ended the fetch. Its caller meets it again at the partition that has it.
    pub(super) fn finish(self, mut error: Option<Error>) -> FetchedPartitions {
        let first = self.wanted.first().zip(self.fetched.first());
        if first.is_some_and(|(wanted, fetched)| fetched.end > wanted.start()) {
            error = None;
        }
        FetchedPartitions {
            partitions: self.fetched,
            error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_GAP: i64 = 100;

    fn partition(number: i32) -> TopicPartition {
        TopicPartition {
            topic: "jobs".parse().unwrap(),
            partition: Partition::new(number).unwrap(),
        }
    }

    fn single_offsets(number: i32, offsets: &[i64]) -> WantedOffsets {
        WantedOffsets {
            at: partition(number),
            ranges: offsets.iter().map(|offset| *offset..offset + 1).collect(),
        }
    }

    fn begin_round(progress: &mut FetchProgress) -> Vec<i64> {
        assert!(progress.is_round_over());
        let positions = progress.begin_round();
        positions.iter().map(|(_, offset)| offset.get()).collect()
    }

    #[test]
    fn partitions_read_past_short_gaps_and_seek_over_long_ones_together() {
        let wanted = vec![
            single_offsets(0, &[5, 50, 1_000]),
            single_offsets(1, &[7, 2_000]),
        ];
        let mut progress = FetchProgress::new(wanted, MAX_GAP);

        assert_eq!(begin_round(&mut progress), [5, 7]);
        progress.advance(0, 6);
        progress.advance(1, 8);
        assert_eq!(progress.index_of("jobs", 0), Some(0));
        assert_eq!(progress.index_of("jobs", 1), None);
        assert!(!progress.wants(0, 49));
        assert!(progress.wants(0, 50));
        progress.advance(0, 51);
        assert!(!progress.wants(0, 50));

        assert_eq!(begin_round(&mut progress), [1_000, 2_000]);
        progress.advance(0, 1_001);
        progress.advance(1, 2_001);
        assert!(begin_round(&mut progress).is_empty());
    }

    #[test]
    fn a_partition_that_is_wanted_twice_is_read_twice() {
        let wanted = vec![single_offsets(0, &[9]), single_offsets(0, &[3])];
        let mut progress = FetchProgress::new(wanted, MAX_GAP);

        assert_eq!(begin_round(&mut progress), [9]);
        progress.advance(0, 10);

        assert_eq!(begin_round(&mut progress), [3]);
        assert_eq!(progress.index_of("jobs", 0), Some(1));
    }

    #[test]
    fn only_a_first_partition_that_has_not_advanced_has_an_error() {
        for (advanced, expected) in [(0, None), (1, Some(Error::KafkaTimeout))] {
            let wanted = vec![single_offsets(0, &[5]), single_offsets(1, &[5])];
            let mut progress = FetchProgress::new(wanted, MAX_GAP);
            progress.begin_round();
            progress.advance(advanced, 6);

            let fetched = progress.finish(Some(Error::KafkaTimeout));

            assert_eq!(fetched.error, expected);
            assert_eq!(fetched.partitions[advanced].end, 6);
        }
    }
}
