//! Selects the earliest or the newest records of several partitions. The result does not depend on the
//! order in which the partitions arrive, so it is the same on every call. No I/O.
//!
//! Timestamps can be out of order, but a cursor has only one offset for each partition. So a record is
//! ranked by the latest timestamp of its partition up to it, which keeps the order of the offsets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use sluice_types::{OwnedRecord, Timestamp};

/// A scan of a partition ends after this many records in a row that are too late. Kafka cannot say where
/// the last earlier record is, and the selected ones must not wait for the rest of a long log.
const MAX_LATE_RECORDS: u32 = 1_000;
/// The memory of a record, and of each of its headers, besides their bytes.
const OVERHEAD_BYTES: u64 = 200;
const HEADER_OVERHEAD_BYTES: u64 = 16;

/// A range of offsets for each of some partitions of a topic.
pub type OffsetRanges = BTreeMap<i32, Range<i64>>;

/// The timestamps of the records that can be selected.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeRange {
    pub from: Option<Timestamp>,
    /// The first time after the range.
    pub until: Option<Timestamp>,
}

/// Which records are kept if not all of them fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    Earliest,
    Newest,
}

/// The place of a record in the order of all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    time: i64,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

impl Rank {
    /// Returns the earliest timestamp with which a record of this partition can follow this rank.
    pub(super) fn next_time_in(self, partition: i32) -> Timestamp {
        let loses_ties = partition < self.partition;
        Timestamp::from_millis(self.time.saturating_add(loses_ties.into()))
    }
}

/// A partition that is being read.
#[derive(Clone)]
struct Scan {
    /// The latest timestamp in the range so far.
    time: i64,
    late_records: u32,
    has_advanced: bool,
}

#[derive(Clone)]
pub(super) struct Selection {
    pub(super) keep: Keep,
    times: TimeRange,
    max_records: usize,
    pub(super) max_bytes: u64,
    /// For each partition, the offsets that are neither selected nor skipped.
    rest: OffsetRanges,
    /// The partitions that may have more records for the selection.
    scans: BTreeMap<i32, Scan>,
    /// How many records of each partition were added, including those that were dropped again.
    added: BTreeMap<i32, usize>,
    selected: BTreeMap<Rank, Arc<OwnedRecord>>,
    pub(super) bytes: u64,
    /// Of the records that did not fit, the one next to the selected ones.
    dropped: Option<Rank>,
}

impl Selection {
    /// One record is selected even if it has more than `max_bytes`.
    pub(super) fn new(keep: Keep, times: TimeRange, max_records: usize, max_bytes: u64) -> Self {
        Self {
            keep,
            times,
            max_records,
            max_bytes,
            rest: BTreeMap::new(),
            scans: BTreeMap::new(),
            added: BTreeMap::new(),
            selected: BTreeMap::new(),
            bytes: 0,
            dropped: None,
        }
    }

    /// Begins to scan these offsets. They replace the selected records of their partitions.
    pub(super) fn begin(&mut self, offsets: &OffsetRanges) {
        let is_replaced = |partition: &i32| offsets.contains_key(partition);
        self.added.retain(|number, _| !is_replaced(number));
        self.selected.retain(|at, _| !is_replaced(&at.partition));
        self.bytes = self.selected.values().map(|it| size(it)).sum();
        self.rest.extend(offsets.clone());
        for (partition, _) in offsets.iter().filter(|(_, range)| !range.is_empty()) {
            let scan = Scan {
                time: i64::MIN,
                late_records: 0,
                has_advanced: false,
            };
            self.scans.insert(*partition, scan);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.scans.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.selected.is_empty()
    }

    /// Returns the offsets that must still be read.
    pub(super) fn wanted(&self) -> OffsetRanges {
        let partitions = self.scans.keys();
        (partitions.map(|number| (*number, self.rest[number].clone()))).collect()
    }

    pub(super) fn wants(&self, partition: i32) -> bool {
        self.scans.contains_key(&partition)
    }

    /// Returns the wanted partitions of which nothing has arrived.
    pub(super) fn unread(&self) -> Vec<i32> {
        let unread = self.scans.iter().filter(|(_, scan)| !scan.has_advanced);
        unread.map(|(partition, _)| *partition).collect()
    }

    /// Returns whether this partition alone has had enough records for the selection.
    pub(super) fn has_enough_of(&self, partition: i32) -> bool {
        let added = self.added.get(&partition);
        added.is_some_and(|added| *added >= self.max_records)
    }

    /// Takes the next record of a partition. If it has a rank, it must be [added](Self::add) unless the
    /// filter refuses it.
    pub(super) fn rank(&mut self, partition: i32, record: &OwnedRecord) -> Option<Rank> {
        let offset = record.offset.get();
        self.advance(partition, offset);
        let scan = self.scans.get_mut(&partition)?;
        if offset < self.rest[&partition].start {
            return None;
        }
        let time = record.timestamp;
        let is_early = self.times.from.is_some_and(|it| time < it.as_millis());
        let is_late = self.times.until.is_some_and(|it| time >= it.as_millis());
        scan.late_records = if is_late { scan.late_records + 1 } else { 0 };
        if is_early || is_late {
            let is_over = scan.late_records >= MAX_LATE_RECORDS;
            self.advance(partition, offset + 1);
            if is_over {
                self.scans.remove(&partition);
            }
            return None;
        }
        scan.time = scan.time.max(time);
        let rank = Rank {
            time: scan.time,
            partition,
            offset,
        };
        if self.keep == Keep::Earliest && self.is_outside(rank) {
            self.scans.remove(&partition);
            return None;
        }
        self.advance(partition, offset + 1);
        Some(rank)
    }

    pub(super) fn add(&mut self, rank: Rank, record: &Arc<OwnedRecord>) {
        *self.added.entry(rank.partition).or_default() += 1;
        if self.is_outside(rank) {
            return;
        }
        self.bytes += size(record);
        self.selected.insert(rank, Arc::clone(record));
        while self.is_too_large() {
            self.drop_outermost();
        }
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
            self.scans.remove(&partition);
        }
    }

    /// Returns the rank beyond which no record is selected any more, if there is one yet.
    pub(super) fn boundary(&self) -> Option<Rank> {
        if self.selected.len() >= self.max_records {
            self.outermost()
        } else {
            self.dropped
        }
    }

    /// Ends the scan of an unread partition if it can have no record for the selection. `first_later` is
    /// the first offset in its log whose timestamp would follow the [boundary](Self::boundary).
    pub(super) fn rule_out(&mut self, partition: i32, first_later: i64) {
        let rest = &self.rest[&partition];
        let has_none = match self.keep {
            // Earlier records can follow one that is too late, and would not get its rank.
            Keep::Earliest => first_later == rest.start && self.times.until.is_none(),
            Keep::Newest => first_later >= rest.end,
        };
        if has_none {
            self.scans.remove(&partition);
        }
    }

    /// Ends all scans. The earliest records then end before those that an unread one could precede. For
    /// them, this does nothing while a partition has not advanced: the next page might begin where this
    /// one did.
    pub(super) fn end_early(&mut self) {
        if self.keep == Keep::Earliest {
            if !self.scans.values().all(|scan| scan.has_advanced) {
                return;
            }
            let unread = self.scans.iter().map(|(partition, scan)| Rank {
                time: scan.time,
                partition: *partition,
                offset: self.rest[partition].start,
            });
            let first_unread = unread.min();
            while first_unread.is_some() && self.outermost() > first_unread {
                self.drop_outermost();
            }
        }
        self.scans.clear();
    }

    /// Returns the selected records in the order of their ranks.
    pub(super) fn records(&self) -> &BTreeMap<Rank, Arc<OwnedRecord>> {
        &self.selected
    }

    /// Returns for each partition the offsets that follow the first `count` selected records.
    pub(super) fn rest_after(&self, count: usize) -> OffsetRanges {
        let mut rest = self.rest.clone();
        for rank in self.selected.keys().skip(count) {
            if let Some(range) = rest.get_mut(&rank.partition) {
                range.start = range.start.min(rank.offset);
            }
        }
        rest
    }

    /// Returns the rank of the selected record that would be dropped first.
    fn outermost(&self) -> Option<Rank> {
        match self.keep {
            Keep::Earliest => self.selected.keys().next_back().copied(),
            Keep::Newest => self.selected.keys().next().copied(),
        }
    }

    fn is_outside(&self, rank: Rank) -> bool {
        self.boundary().is_some_and(|boundary| match self.keep {
            Keep::Earliest => rank > boundary,
            Keep::Newest => rank < boundary,
        })
    }

    fn is_too_large(&self) -> bool {
        let count = self.selected.len();
        count > self.max_records || (count > 1 && self.bytes > self.max_bytes)
    }

    fn drop_outermost(&mut self) {
        let Some(rank) = self.outermost() else { return };
        self.bytes -= self.selected.remove(&rank).map_or(0, |it| size(&it));
        self.dropped = Some(rank);
        if self.keep == Keep::Earliest {
            if let Some(rest) = self.rest.get_mut(&rank.partition) {
                rest.start = rank.offset;
            }
            self.scans.remove(&rank.partition);
        }
    }
}

/// Returns the memory of a record, in bytes.
pub(super) fn size(record: &OwnedRecord) -> u64 {
    let header_bytes = HEADER_OVERHEAD_BYTES * record.headers.len() as u64;
    record.borrow("", 0).size() + header_bytes + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sluice_types::{Offset, RecordHeaders};

    use super::*;

    /// Each log has the timestamps of its records. Only even offsets have one, as after compaction.
    fn all_of(logs: &[Vec<i64>]) -> OffsetRanges {
        (0..)
            .zip(logs.iter().map(|log| 0..2 * log.len() as i64))
            .collect()
    }

    fn matches(timestamp: i64) -> bool {
        timestamp % 7 != 3
    }

    /// Reads these offsets in the order of `turns`, and ends early after `patience` records. Returns the
    /// partitions and offsets of the selected records.
    fn read(
        logs: &[Vec<i64>],
        selection: &mut Selection,
        offsets: &OffsetRanges,
        turns: &[usize],
        patience: usize,
    ) -> Vec<(i32, i64)> {
        selection.begin(offsets);
        let mut turns = turns.iter().cycle().enumerate();
        while !selection.is_complete() {
            let (count, turn) = turns.next().unwrap();
            let wanted = Vec::from_iter(selection.wanted());
            // Each partition gets a turn in the end.
            let turn = if count < patience { *turn } else { count };
            let (partition, range) = wanted[turn % wanted.len()].clone();
            let index = (range.start + 1) / 2;
            match logs[partition as usize].get(index as usize) {
                Some(timestamp) => {
                    let record = Arc::new(OwnedRecord {
                        offset: Offset::new(2 * index).unwrap(),
                        timestamp: *timestamp,
                        key: None,
                        value: None,
                        headers: RecordHeaders::default(),
                    });
                    let rank = selection.rank(partition, &record);
                    if let Some(rank) = rank.filter(|_| matches(*timestamp)) {
                        selection.add(rank, &record);
                    }
                }
                None => selection.advance(partition, 2 * index),
            }
            if count >= patience {
                selection.end_early();
            }
        }
        let ranks = selection.records().keys();
        ranks.map(|it| (it.partition, it.offset)).collect()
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
            let page = || Selection::new(Keep::Earliest, times(5..25), max_records, max_bytes);
            let mut rest = all_of(&logs);
            let mut found = Vec::new();
            while rest.values().any(|range| !range.is_empty()) {
                let whole = read(&logs, &mut page(), &rest, &[0], usize::MAX);
                prop_assert_eq!(&read(&logs, &mut page(), &rest, &turns, usize::MAX), &whole);
                let mut selection = page();
                let short = read(&logs, &mut selection, &rest, &turns, patience);
                prop_assert!(whole.starts_with(&short), "{short:?} must begin {whole:?}");
                let next = selection.rest_after(usize::MAX);
                prop_assert_ne!(&next, &rest, "each page must advance");
                found.extend(short);
                rest = next;
            }
            let mut expected = Vec::new();
            for (partition, log) in (0..).zip(&logs) {
                let wanted = (0..).zip(log).filter(|(_, time)| (5..25).contains(*time) && matches(**time));
                expected.extend(wanted.map(|(index, _): (i64, _)| (partition, 2 * index)));
            }
            found.sort_by_key(|(partition, _)| *partition);
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn the_newest_records_end_the_order_of_pages_also_after_a_shorter_scan(
            logs in prop::collection::vec(prop::collection::vec(0..30_i64, 0..12), 1..5),
            turns in prop::collection::vec(0..5_usize, 1..9),
            max_records in 1..8_usize,
            max_bytes in 1..10 * OVERHEAD_BYTES,
        ) {
            let whole = all_of(&logs);
            let mut page = Selection::new(Keep::Earliest, TimeRange::default(), usize::MAX, u64::MAX);
            let all = read(&logs, &mut page, &whole, &[0], usize::MAX);
            let count = max_records.min((max_bytes / OVERHEAD_BYTES).max(1) as usize);

            let mut newest = Selection::new(Keep::Newest, TimeRange::default(), max_records, max_bytes);
            let halves = whole.iter().map(|(partition, log)| (*partition, log.end / 2..log.end));
            read(&logs, &mut newest, &halves.collect(), &turns, usize::MAX);
            let found = read(&logs, &mut newest, &whole, &turns, usize::MAX);
            prop_assert_eq!(&found[..], &all[all.len().saturating_sub(count)..]);
        }
    }

    #[test]
    fn many_late_records_in_a_row_end_a_page_and_the_next_one_goes_on() {
        let late = |count: u32| vec![100; count as usize];
        let log = [
            late(MAX_LATE_RECORDS - 1),
            vec![1],
            late(MAX_LATE_RECORDS),
            vec![2],
        ];
        let logs = [log.concat()];
        let mut rest = all_of(&logs);
        for index in [MAX_LATE_RECORDS - 1, 2 * MAX_LATE_RECORDS] {
            let mut page = Selection::new(Keep::Earliest, times(0..50), 10, u64::MAX);
            let records = read(&logs, &mut page, &rest, &[0], usize::MAX);
            assert_eq!(records, [(0, 2 * i64::from(index))]);
            rest = page.rest_after(usize::MAX);
        }
        assert!(rest[&0].is_empty(), "no page follows");
    }
}
