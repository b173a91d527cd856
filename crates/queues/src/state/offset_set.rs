//! Stores any set of offsets at no more than about a bit for each offset that it spans.

use std::ops::Range;

use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

/// A set of Kafka offsets, as a compressed bitmap. A list of ranges would take 50 bytes for each dead
/// letter if an operator discards every second one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OffsetSet(RoaringTreemap);

impl OffsetSet {
    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    /// Returns the bytes that it takes in memory, without the spare capacity of its arrays.
    pub(crate) fn size(&self) -> u64 {
        if self.0.is_empty() {
            0
        } else {
            self.0.serialized_size() as u64
        }
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.0.contains(offset.cast_unsigned())
    }

    pub(crate) fn count_before(&self, end: i64) -> u64 {
        u64::try_from(end - 1).map_or(0, |last| self.0.rank(last))
    }

    pub(super) fn count_shared(&self, other: &Self) -> u64 {
        self.0.intersection_len(&other.0)
    }

    /// Returns the offsets of a range that are not in the set.
    pub(crate) fn missing_in(&self, range: Range<i64>) -> Self {
        let mut missing = RoaringTreemap::new();
        missing.insert_range(range.start.cast_unsigned()..range.end.cast_unsigned());
        missing -= &self.0;
        Self(missing)
    }

    pub(super) fn first(&self) -> Option<i64> {
        self.0.min().map(u64::cast_signed)
    }

    pub(super) fn first_missing_from(&self, start: i64) -> i64 {
        let end = start + self.len().cast_signed();
        self.missing_in(start..end).first().unwrap_or(end)
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        self.0 |= &other.0;
    }

    pub(super) fn remove_all(&mut self, other: &Self) {
        self.0 -= &other.0;
    }

    pub(super) fn remove(&mut self, offset: i64) {
        self.0.remove(offset.cast_unsigned());
    }

    pub(super) fn remove_lower_half(&mut self) {
        let first_kept = self.0.select(self.0.len().div_ceil(2));
        match first_kept {
            Some(offset) => self.remove_before(offset.cast_signed()),
            None => self.0.clear(),
        }
    }

    /// Stores consecutive offsets as runs.
    pub(crate) fn compress(&mut self) {
        self.0.optimize();
    }

    /// Adds all offsets between its first and its last.
    pub(crate) fn fill_gaps(&mut self) {
        if let Some((first, last)) = self.0.min().zip(self.0.max()) {
            self.0.insert_range(first..=last);
            self.compress();
        }
    }

    pub(crate) fn insert(&mut self, offset: i64) {
        self.0.insert(offset.cast_unsigned());
    }

    pub(crate) fn remove_before(&mut self, end: i64) {
        self.0.remove_range(..end.cast_unsigned());
    }

    pub(crate) fn remove_from(&mut self, start: i64) {
        self.0.remove_range(start.cast_unsigned()..);
    }
}
