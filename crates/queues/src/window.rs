//! Decides how many partitions a search reads with one fetch.

use sluice_kafka::{Error, Fetched, ReadPattern, Record, WantedOffsets};

use crate::Storage;

/// How many offsets the first fetch of a request covers, and how many a later one can.
const FIRST_OFFSETS: i64 = 500;
const MAX_OFFSETS: i64 = 20_000;

/// The number of offsets whose records are expected to fit into one fetch.
///
/// A window spans partitions, so the round trips of a search depend on its records, and not on how they
/// are spread. It does not span all of them: a search goes through them in order, and can use the records
/// of one only if those before it are complete.
pub(crate) struct Window {
    offsets: i64,
    max_bytes: u64,
}

impl Window {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self {
            offsets: FIRST_OFFSETS,
            max_bytes,
        }
    }

    pub(crate) fn offsets(&self) -> i64 {
        self.offsets
    }

    /// Fetches from the first of these partitions, and from the following ones that fit into the window.
    /// Returns a result for each of them. The first has advanced, but none need be complete.
    ///
    /// # Errors
    /// If the first partition cannot be read.
    pub(crate) async fn fetch(
        &mut self,
        storage: &dyn Storage,
        pattern: ReadPattern,
        partitions: &[WantedOffsets],
    ) -> Result<Vec<Fetched>, Error> {
        loop {
            let wanted = &partitions[..self.count_fitting(partitions)];
            let fetching = storage.fetch_partitions(pattern, wanted.to_vec(), self.max_bytes);
            let fetched = fetching.await?.into_result()?;
            self.resize(wanted, &fetched);
            // Otherwise the others have used up the bytes, and the window has shrunk.
            if wanted.len() <= 1 || fetched[0].end > wanted[0].start() {
                return Ok(fetched);
            }
        }
    }

    fn count_fitting(&self, partitions: &[WantedOffsets]) -> usize {
        let mut offsets = 0;
        let fitting = partitions.iter().take_while(|wanted| {
            offsets += wanted.count();
            offsets <= self.offsets
        });
        fitting.count().max(1).min(partitions.len())
    }

    fn resize(&mut self, wanted: &[WantedOffsets], fetched: &[Fetched]) {
        let asked: i64 = wanted.iter().map(WantedOffsets::count).sum();
        let pairs = wanted.iter().zip(fetched);
        let covered: i64 = pairs
            .map(|(it, fetched)| it.count_before(fetched.end))
            .sum();
        let records = fetched.iter().flat_map(|fetched| &fetched.records);
        let bytes: u64 = records.map(Record::size).sum();
        if covered < asked {
            self.offsets = (covered / 2).clamp(1, MAX_OFFSETS);
        } else if bytes < self.max_bytes / 2 {
            self.offsets = (2 * self.offsets).min(MAX_OFFSETS);
        }
    }
}
