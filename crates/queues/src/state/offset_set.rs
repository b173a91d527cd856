//! Stores any set of offsets at no more than about a bit for each offset that it spans.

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

    pub(super) fn insert(&mut self, offset: i64) {
        self.0.insert(offset.cast_unsigned());
    }

    pub(super) fn remove_before(&mut self, end: i64) {
        self.0.remove_range(..end.cast_unsigned());
    }

    pub(crate) fn remove_from(&mut self, start: i64) {
        self.0.remove_range(start.cast_unsigned()..);
    }
}

impl FromIterator<i64> for OffsetSet {
    fn from_iter<I: IntoIterator<Item = i64>>(offsets: I) -> Self {
        Self(offsets.into_iter().map(i64::cast_unsigned).collect())
    }
}
