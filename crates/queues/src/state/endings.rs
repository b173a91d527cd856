//! Remembers how the latest jobs have ended, in about one bit each.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Id, OffsetSet, SourceId};

/// The last thing that is known about a job without an unfinished message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Ending {
    Acknowledged,
    Cancelled,
    /// It has become a dead letter, which Kafka may have deleted since.
    Dead,
    Redriven,
    Discarded,
    /// Kafka has deleted its record before it was done.
    Lost,
}

/// The offsets with each ending, by source. A job that is not here has an unknown ending, so a way to end
/// messages that records nothing cannot pass for a success.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Endings(BTreeMap<SourceId, BTreeMap<Ending, OffsetSet>>);

impl Endings {
    pub(crate) fn of(&self, job: Id) -> Option<Ending> {
        let mut sets = self.0.get(&job.source)?.iter();
        let (ending, _) = sets.find(|(_, offsets)| offsets.contains(job.offset))?;
        Some(*ending)
    }

    pub(crate) fn set(&mut self, job: Id, ending: Ending) {
        let sets = self.0.entry(job.source).or_default();
        for offsets in sets.values_mut() {
            offsets.remove(job.offset);
        }
        sets.entry(ending).or_default().insert(job.offset);
    }

    pub(super) fn set_all(&mut self, source: SourceId, offsets: &OffsetSet, ending: Ending) {
        let sets = self.0.entry(source).or_default();
        for earlier in sets.values_mut() {
            earlier.remove_all(offsets);
        }
        sets.entry(ending).or_default().add_all(offsets);
    }

    fn sets_mut(&mut self) -> impl Iterator<Item = &mut OffsetSet> {
        self.0.values_mut().flat_map(BTreeMap::values_mut)
    }

    pub(crate) fn first_dead(&self, source: SourceId) -> Option<i64> {
        self.0.get(&source)?.get(&Ending::Dead)?.first()
    }

    pub(crate) fn count_cancelled(&self, source: SourceId, among: &OffsetSet) -> u64 {
        let sets = self.0.get(&source);
        let cancelled = sets.and_then(|sets| sets.get(&Ending::Cancelled));
        cancelled.map_or(0, |offsets| offsets.count_shared(among))
    }

    pub(crate) fn cancelled_or_discarded(&self, source: SourceId) -> OffsetSet {
        let mut all = OffsetSet::default();
        for (ending, offsets) in self.0.get(&source).into_iter().flatten() {
            if matches!(ending, Ending::Cancelled | Ending::Discarded) {
                all.add_all(offsets);
            }
        }
        all
    }

    pub(crate) fn forget(&mut self, ending: Ending) {
        for sets in self.0.values_mut() {
            sets.remove(&ending);
        }
    }

    /// Halves the ending that takes the most memory, so that many acknowledgements do not push out a few cancels.
    pub(super) fn forget_older_half(&mut self) {
        let mut sizes = BTreeMap::<Ending, u64>::new();
        for (ending, offsets) in self.0.values().flatten() {
            *sizes.entry(*ending).or_default() += offsets.size();
        }
        let Some((largest, _)) = sizes.into_iter().max_by_key(|(_, size)| *size) else {
            return;
        };
        for offsets in self
            .0
            .values_mut()
            .filter_map(|sets| sets.get_mut(&largest))
        {
            offsets.remove_lower_half();
        }
    }

    /// Saves memory without changing the content.
    pub(crate) fn compress(&mut self) {
        self.sets_mut().for_each(OffsetSet::compress);
    }

    /// Returns the bytes that it takes in memory.
    pub(crate) fn size(&self) -> u64 {
        let sets = self.0.values().flat_map(BTreeMap::values);
        sets.map(OffsetSet::size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_ending_counts_until_it_is_forgotten() {
        let job = |offset| Id {
            source: SourceId(0),
            offset,
        };
        let mut endings = Endings::default();
        for offset in 0..10_000 {
            endings.set(job(offset), Ending::Dead);
            endings.set(job(offset), Ending::Discarded);
        }
        let uncompressed = endings.clone();
        endings.compress();
        assert_eq!(endings, uncompressed);
        assert!(endings.size() < 100);

        endings.forget_older_half();

        assert_eq!(endings.of(job(4_999)), None);
        assert_eq!(endings.of(job(5_000)), Some(Ending::Discarded));
    }
}
