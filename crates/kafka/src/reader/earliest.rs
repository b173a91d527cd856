//! Selects the earliest records of several partitions. The result does not depend on the order in which
//! the partitions arrive, so a page is the same on every call. No I/O.
//!
//! Timestamps can be out of order, but a cursor has only one offset for each partition. So a record is
//! ranked by the latest timestamp of its partition up to it, which keeps the order of the offsets.

use std::collections::BTreeMap;
use std::ops::Range;

use sluice_types::{OwnedRecord, RecordRef, Timestamp};

/// A partition ends after this many records in a row that are too late for the page. Kafka cannot say
/// where its last earlier record is, and the rest of the log can be very long.
const MAX_LATE_RECORDS: u32 = 1_000;
/// The memory of a selected record, and of each of its headers, besides their bytes.
const OVERHEAD_BYTES: u64 = 200;
const HEADER_OVERHEAD_BYTES: u64 = 16;

/// The timestamps of the records that a page can have.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeRange {
    pub from: Option<Timestamp>,
    /// The first time after the range.
    pub until: Option<Timestamp>,
}

/// The place of a record in the order of pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    time: i64,
    partition: i32,
    offset: i64,
}

/// A partition that is being read.
struct Scan {
    /// The latest timestamp in the range so far.
    time: i64,
    late_records: u32,
    has_advanced: bool,
}

pub(super) struct EarliestRecords {
    times: TimeRange,
    max_records: usize,
    max_bytes: u64,
    /// For each partition, the offsets that are neither selected nor skipped.
    rest: BTreeMap<i32, Range<i64>>,
    /// The partitions that may have more records for this page.
    scans: BTreeMap<i32, Scan>,
    /// Those that have left `scans`, and are not reported yet.
    finished: Vec<i32>,
    selected: BTreeMap<Rank, OwnedRecord>,
    bytes: u64,
    /// The earliest record that did not fit.
    first_dropped: Option<Rank>,
}

impl EarliestRecords {
    /// The first record is selected even if it has more than `max_bytes`.
    pub(super) fn new(
        offsets: BTreeMap<i32, Range<i64>>,
        times: TimeRange,
        max_records: usize,
        max_bytes: u64,
    ) -> Self {
        let mut scans = BTreeMap::new();
        for (partition, _) in offsets.iter().filter(|(_, range)| !range.is_empty()) {
            let scan = Scan {
                time: i64::MIN,
                late_records: 0,
                has_advanced: false,
            };
            scans.insert(*partition, scan);
        }
        Self {
            times,
            max_records,
            max_bytes,
            rest: offsets,
            scans,
            finished: Vec::new(),
            selected: BTreeMap::new(),
            bytes: 0,
            first_dropped: None,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.scans.is_empty()
    }

    /// Returns the partitions that must be read, with their next offsets.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (i32, i64)> {
        let partitions = self.scans.keys();
        partitions.map(|partition| (*partition, self.rest[partition].start))
    }

    pub(super) fn wants(&self, partition: i32) -> bool {
        self.scans.contains_key(&partition)
    }

    /// Returns the partitions that were wanted at the last call, and are not now.
    pub(super) fn take_finished(&mut self) -> Vec<i32> {
        std::mem::take(&mut self.finished)
    }

    /// Takes the next record of a partition. `matches` is called only if the page could have it.
    pub(super) fn add<E>(
        &mut self,
        record: &RecordRef<'_>,
        matches: impl FnOnce() -> Result<bool, E>,
    ) -> Result<(), E> {
        let partition = record.partition;
        let offset = record.offset.get();
        self.advance(partition, offset);
        let Some(scan) = self.scans.get_mut(&partition) else {
            return Ok(());
        };
        if offset < self.rest[&partition].start {
            return Ok(());
        }
        let time = record.timestamp;
        if self.times.until.is_some_and(|it| time >= it.as_millis()) {
            scan.late_records += 1;
            let is_over = scan.late_records >= MAX_LATE_RECORDS;
            self.advance(partition, if is_over { i64::MAX } else { offset + 1 });
            return Ok(());
        }
        scan.late_records = 0;
        if self.times.from.is_some_and(|it| time < it.as_millis()) {
            self.advance(partition, offset + 1);
            return Ok(());
        }
        scan.time = scan.time.max(time);
        let rank = Rank {
            time: scan.time,
            partition,
            offset,
        };
        if self.is_after_page(rank) {
            self.finish(partition);
            return Ok(());
        }
        if matches()? {
            self.bytes += size(record);
            self.selected.insert(rank, OwnedRecord::copy(record));
        }
        self.advance(partition, offset + 1);
        while self.is_too_large() {
            self.drop_last();
        }
        Ok(())
    }

    /// Notes that a partition has no further records before this offset.
    pub(super) fn advance(&mut self, partition: i32, offset: i64) {
        let (Some(scan), Some(rest)) = (
            self.scans.get_mut(&partition),
            self.rest.get_mut(&partition),
        ) else {
            return;
        };
        scan.has_advanced |= offset > rest.start;
        rest.start = offset.clamp(rest.start, rest.end);
        if rest.is_empty() {
            self.finish(partition);
        }
    }

    /// Ends the page before the records that an unread one could precede. Does nothing while a partition
    /// has not advanced: the next page might begin where this one did.
    pub(super) fn end_early(&mut self) {
        if !self.scans.values().all(|scan| scan.has_advanced) {
            return;
        }
        let unread = self.scans.iter().map(|(partition, scan)| Rank {
            time: scan.time,
            partition: *partition,
            offset: self.rest[partition].start,
        });
        let first_unread = unread.min();
        while first_unread.is_some() && self.last_rank() > first_unread {
            self.drop_last();
        }
        self.scans.clear();
    }

    /// Returns the selected records in the order of the page.
    pub(super) fn records<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = RecordRef<'a>> {
        let selected = self.selected.iter();
        selected.map(move |(rank, record)| record.borrow(topic, rank.partition))
    }

    /// Returns for each partition the offsets that follow the first `count` records of the page.
    pub(super) fn rest_after(&self, count: usize) -> BTreeMap<i32, Range<i64>> {
        let mut rest = self.rest.clone();
        for rank in self.selected.keys().skip(count) {
            if let Some(range) = rest.get_mut(&rank.partition) {
                range.start = range.start.min(rank.offset);
            }
        }
        rest
    }

    fn last_rank(&self) -> Option<Rank> {
        self.selected.keys().next_back().copied()
    }

    fn is_after_page(&self, rank: Rank) -> bool {
        let is_full = self.selected.len() >= self.max_records;
        let follows_dropped = self.first_dropped.is_some_and(|dropped| rank > dropped);
        follows_dropped || (is_full && Some(rank) > self.last_rank())
    }

    fn is_too_large(&self) -> bool {
        let count = self.selected.len();
        count > self.max_records || (count > 1 && self.bytes > self.max_bytes)
    }

    fn drop_last(&mut self) {
        let Some((rank, record)) = self.selected.pop_last() else {
            return;
        };
        self.bytes -= size(&record.borrow("", rank.partition));
        self.first_dropped = Some(rank);
        if let Some(rest) = self.rest.get_mut(&rank.partition) {
            rest.start = rank.offset;
        }
        self.finish(rank.partition);
    }

    fn finish(&mut self, partition: i32) {
        if self.scans.remove(&partition).is_some() {
            self.finished.push(partition);
        }
    }
}

fn size(record: &RecordRef<'_>) -> u64 {
    // The copy may have another capacity than the original, so `memory_size` would differ.
    record.size() + HEADER_OVERHEAD_BYTES * record.headers.len() as u64 + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sluice_types::{Offset, RecordHeaders};

    use super::*;

    type Rest = BTreeMap<i32, Range<i64>>;

    /// Each log has the timestamps of its records. Only even offsets have one, as after compaction.
    fn all_of(logs: &[Vec<i64>]) -> Rest {
        (0..)
            .zip(logs.iter().map(|log| 0..2 * log.len() as i64))
            .collect()
    }

    /// Reads the partitions in the order of `turns`, and ends early after `patience` records. Returns the
    /// partitions and offsets of the page.
    fn read(
        logs: &[Vec<i64>],
        mut page: EarliestRecords,
        turns: &[usize],
        patience: usize,
    ) -> (Vec<(i32, i64)>, Rest) {
        let mut turns = turns.iter().cycle().enumerate();
        while !page.is_complete() {
            let (count, turn) = turns.next().unwrap();
            let wanted = Vec::from_iter(page.wanted());
            // Each partition gets a turn in the end.
            let turn = if count < patience { *turn } else { count };
            let (partition, next) = wanted[turn % wanted.len()];
            let index = (next + 1) / 2;
            match logs[partition as usize].get(index as usize) {
                Some(timestamp) => {
                    let record = RecordRef {
                        topic: "t",
                        partition,
                        offset: Offset::new(2 * index).unwrap(),
                        timestamp: *timestamp,
                        key: None,
                        value: None,
                        headers: RecordHeaders::empty(),
                    };
                    page.add(&record, || Ok::<_, ()>(timestamp % 7 != 3))
                        .unwrap();
                }
                None => page.advance(partition, 2 * index),
            }
            if count >= patience {
                page.end_early();
            }
        }
        let records = page.records("t").map(|it| (it.partition, it.offset.get()));
        (records.collect(), page.rest_after(usize::MAX))
    }

    fn times(range: Range<i64>) -> TimeRange {
        TimeRange {
            from: Some(Timestamp::from_millis(range.start)),
            until: Some(Timestamp::from_millis(range.end)),
        }
    }

    proptest! {
        #[test]
        fn pages_have_each_record_once_whichever_partition_arrives_first(
            logs in prop::collection::vec(prop::collection::vec(0..30_i64, 0..12), 1..5),
            turns in prop::collection::vec(0..5_usize, 1..9),
            max_records in 1..8_usize,
            max_bytes in 1..10 * OVERHEAD_BYTES,
            patience in 0..30_usize,
        ) {
            let page = |rest: &Rest| EarliestRecords::new(rest.clone(), times(5..25), max_records, max_bytes);
            let mut rest = all_of(&logs);
            let mut found = Vec::new();
            while rest.values().any(|range| !range.is_empty()) {
                let (whole, _) = read(&logs, page(&rest), &[0], usize::MAX);
                prop_assert_eq!(&read(&logs, page(&rest), &turns, usize::MAX).0, &whole);
                let (short, next) = read(&logs, page(&rest), &turns, patience);
                prop_assert!(whole.starts_with(&short), "{short:?} must begin {whole:?}");
                prop_assert_ne!(&next, &rest, "each page must advance");
                found.extend(short);
                rest = next;
            }
            let mut expected = Vec::new();
            for (partition, log) in (0..).zip(&logs) {
                let wanted = (0..).zip(log).filter(|(_, time)| (5..25).contains(*time) && *time % 7 != 3);
                expected.extend(wanted.map(|(index, _): (i64, _)| (partition, 2 * index)));
            }
            found.sort_by_key(|(partition, _)| *partition);
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_partition_ends_only_after_many_late_records_in_a_row() {
        let late = |count: u32| vec![100; count as usize];
        let log = [
            late(MAX_LATE_RECORDS - 1),
            vec![1],
            late(MAX_LATE_RECORDS),
            vec![2],
        ];
        let logs = [log.concat()];
        let page = EarliestRecords::new(all_of(&logs), times(0..50), 10, u64::MAX);
        let (records, rest) = read(&logs, page, &[0], usize::MAX);
        assert_eq!(records, [(0, 2 * i64::from(MAX_LATE_RECORDS - 1))]);
        assert!(rest[&0].is_empty(), "no page follows");
    }
}
