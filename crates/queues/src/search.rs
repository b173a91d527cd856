//! Reads partitions from their ends for operators, a bounded part in each request.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, ReadPattern, Record};
use sluice_types::{IsolationLevel, TopicName};
use tokio::time::{Instant, timeout_at};

use crate::engine::{Engine, SourceRange};
use crate::shared::Inner;
use crate::state::{Entry, SourceId, Stored};
use crate::{DeadLetter, Error, Position, Searched};

/// What one request can read.
const MAX_RECORDS: u64 = 100_000;
const MAX_BYTES: u64 = 64 << 20;
const MAX_TIME: Duration = Duration::from_secs(5);
/// The most bytes of one fetch.
pub(crate) const FETCH_BYTES: u64 = 2 << 20;
/// How many offsets the first fetch of a scan covers, and how many a later one can.
const FIRST_WINDOW: i64 = 500;
const MAX_WINDOW: i64 = 20_000;
/// The most positions that a cursor remembers.
pub(crate) const MAX_LISTED: usize = 256;

/// The parts of a search, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SearchPart {
    /// The unfinished messages in memory, from the offset `start` of `source` on.
    Memory,
    /// The pages, from the entry with the index `source` in the one at the offset `start`.
    Pages,
    /// The offsets `start..end` of `source`, and then the later sources.
    DeadLetters,
    /// The same for the queue's topics.
    Topics,
}

impl SearchPart {
    const ALL: [Self; 4] = [Self::Memory, Self::Pages, Self::DeadLetters, Self::Topics];
}

/// The place at which a search continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchCursor {
    pub(crate) part: SearchPart,
    pub(crate) source: u32,
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// Checksums of the positions that the earlier parts have listed for a key.
    pub(crate) listed: Vec<u32>,
}

impl SearchCursor {
    pub(crate) fn new(part: SearchPart, source: u32, start: i64) -> Self {
        Self {
            part,
            source,
            start,
            end: start,
            listed: Vec::new(),
        }
    }

    pub(crate) fn of_range(part: SearchPart, range: &SourceRange) -> Self {
        Self {
            end: range.offsets.end,
            ..Self::new(part, range.source.0, range.offsets.start)
        }
    }

    /// Parses what [`Display`](fmt::Display) has written.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.');
        let part = *SearchPart::ALL.get(numbers.next()?.parse::<usize>().ok()?)?;
        let source = numbers.next()?.parse().ok()?;
        let start = numbers.next()?.parse().ok()?;
        let end = numbers.next()?.parse().ok()?;
        let listed = numbers.map(|it| u32::from_str_radix(it, 16).ok());
        let listed: Vec<u32> = listed.collect::<Option<_>>()?;
        let is_valid = (0..=end).contains(&start) && listed.len() <= MAX_LISTED;
        is_valid.then_some(Self {
            part,
            source,
            start,
            end,
            listed,
        })
    }
}

impl fmt::Display for SearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = self.part as u8;
        write!(f, "{part}.{}.{}.{}", self.source, self.start, self.end)?;
        self.listed.iter().try_for_each(|it| write!(f, ".{it:x}"))
    }
}

/// Returns what is left of these ranges at a cursor of this part.
pub(crate) fn resume(
    ranges: Vec<SourceRange>,
    part: SearchPart,
    after: Option<&SearchCursor>,
) -> Result<VecDeque<SourceRange>, Error> {
    let Some(cursor) = after else {
        return Ok(ranges.into());
    };
    let left = ranges.into_iter();
    let mut left = VecDeque::from_iter(left.skip_while(|it| it.source.0 != cursor.source));
    let first = left.front_mut().filter(|_| cursor.part == part);
    let offsets = &mut first.ok_or(Error::InvalidCursor)?.offsets;
    offsets.start = offsets.start.max(cursor.start);
    offsets.end = offsets.end.min(cursor.end);
    Ok(left)
}

/// What a request has read, and may still read.
pub(crate) struct SearchBudget {
    pub searched: Searched,
    bytes: u64,
    ends_at: Instant,
}

impl SearchBudget {
    pub(crate) fn new(deadline: Instant) -> Self {
        let now = Instant::now();
        Self {
            searched: Searched::default(),
            bytes: 0,
            ends_at: now + MAX_TIME.min((deadline - now) / 2),
        }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.searched.records >= MAX_RECORDS
            || self.bytes >= MAX_BYTES
            || self.ends_at <= Instant::now()
    }

    pub(crate) fn spend_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    fn note_searched(&mut self, records: &[Record]) {
        let timestamps = records.iter().map(|it| it.timestamp).filter(|it| *it >= 0);
        self.searched.records += records.len() as u64;
        self.searched.oldest_timestamp = timestamps.chain(self.searched.oldest_timestamp).min();
    }
}

/// Consecutive records of a source, the newest first.
pub(crate) struct Batch {
    pub source: SourceId,
    pub records: Vec<Record>,
}

/// A reader of ranges, one after the other, and each from its end.
pub(crate) struct BackwardScan<'a> {
    queue: &'a Inner,
    isolation: IsolationLevel,
    ranges: VecDeque<SourceRange>,
    window: i64,
}

impl<'a> BackwardScan<'a> {
    pub(crate) fn new(
        queue: &'a Inner,
        isolation: IsolationLevel,
        ranges: VecDeque<SourceRange>,
    ) -> Self {
        Self {
            queue,
            isolation,
            ranges,
            window: FIRST_WINDOW,
        }
    }

    /// Returns the next records; `None` at the end of the ranges, and when the budget is spent.
    pub(crate) async fn next(&mut self, budget: &mut SearchBudget) -> Result<Option<Batch>, Error> {
        while self.ranges.front().is_some_and(|it| it.offsets.is_empty()) {
            self.ranges.pop_front();
        }
        let Some(range) = self.ranges.front_mut().filter(|_| !budget.is_spent()) else {
            return Ok(None);
        };
        let parts = &self.queue.parts;
        let _turn = self.queue.searching.lock().await;
        let _memory = parts.memory.reserve_in_transit(FETCH_BYTES);
        let pattern = ReadPattern::Ranges(self.isolation);
        let end = range.offsets.end;
        // Kafka only reads forward. If a window does not fit into one fetch, a smaller one is tried.
        loop {
            let start = range.offsets.start.max(end - self.window);
            let wanted = std::iter::once(start..end).collect();
            let fetching = parts
                .storage
                .fetch(pattern, range.at.clone(), wanted, FETCH_BYTES);
            let fetched = fetching.await?;
            let bytes = fetched.records.iter().map(Record::size).sum();
            budget.spend_bytes(bytes);
            if fetched.end < end {
                self.window = ((fetched.end - start) / 2).max(1);
                continue;
            }
            if bytes < FETCH_BYTES / 2 {
                self.window = (2 * self.window).min(MAX_WINDOW);
            }
            range.offsets.end = start;
            budget.note_searched(&fetched.records);
            let mut records = fetched.records;
            records.reverse();
            return Ok(Some(Batch {
                source: range.source,
                records,
            }));
        }
    }

    /// Lets the scan continue at a record of the last batch.
    pub(crate) fn go_back_to(&mut self, record: &Record) {
        if let Some(range) = self.ranges.front_mut() {
            range.offsets.end = record.offset.get() + 1;
        }
    }

    /// Returns where the scan continues; `None` if it is complete.
    pub(crate) fn cursor(&self, part: SearchPart) -> Option<SearchCursor> {
        let next = self.ranges.iter().find(|it| !it.offsets.is_empty())?;
        Some(SearchCursor::of_range(part, next))
    }
}

impl Inner {
    /// Returns the record at a position, if the queue would read one there.
    pub(crate) async fn record_at(&self, position: &Position) -> Result<Option<Record>, Error> {
        let pattern = ReadPattern::Ranges(self.lock().engine.spec().isolation_level);
        let offset = position.offset.get();
        let wanted = std::iter::once(offset..offset + 1).collect();
        let fetching = self
            .parts
            .storage
            .fetch(pattern, position.at.clone(), wanted, 0);
        match fetching.await {
            Ok(mut fetched) => Ok(fetched.records.pop()),
            Err(KafkaError::KafkaTimeout) if self.is_held_back(position) => {
                let at = &position.at;
                let reason = format!("an open transaction holds back offset {offset} of {at}");
                Err(Error::MessageNotFound(reason))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the scan waits for an open transaction at or before a position.
    fn is_held_back(&self, position: &Position) -> bool {
        let ranges = self.lock().engine.sources().searchable_ranges();
        ranges
            .iter()
            .any(|it| it.at == position.at && it.offsets.end <= position.offset.get())
    }

    /// Returns the dead letter in a record, if the queue has written it.
    ///
    /// A request is only checked against the topics that the queue has now. So a dead letter from a
    /// topic that was taken out shows neither its key nor the reason that a worker gave.
    pub(crate) fn visible_dead_letter(&self, record: &Record) -> Option<DeadLetter> {
        let mut dead_letter = self.dead_letters.describe(record)?;
        if !self.reads(&dead_letter.origin.at.topic) {
            dead_letter.key = None;
            dead_letter.reason.clone_from(&dead_letter.cause);
        }
        Some(dead_letter)
    }

    pub(crate) fn reads(&self, topic: &TopicName) -> bool {
        self.lock().engine.spec().topics.contains(topic)
    }

    /// Waits until the queue has scanned the records that exist now. Returns false if it has not by the
    /// deadline, or lacks the memory for them.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<bool, Error> {
        self.refresh_metadata().await?;
        let ends = self.lock().engine.sources().topic_ranges();
        let is_over = self.until(|shared| {
            shared.engine.sources().has_scanned(&ends)
                || !shared.engine.capacity().has_memory_to_read_ahead()
        });
        timeout_at(deadline, is_over).await.unwrap_or(Ok(()))?;
        let shared = self.lock();
        Ok(shared.knows_ends && shared.engine.sources().has_scanned(&ends))
    }

    /// Calls `finish` at a moment when all the pages that are `needed` have been read. It gets what
    /// `keep` has returned for the entries that are still in them.
    pub(crate) async fn with_pages<K, T>(
        &self,
        needed: impl Fn(&Engine) -> Vec<Stored>,
        keep: impl Fn(Entry) -> Option<K>,
        finish: impl FnOnce(&mut Engine, Vec<K>) -> T,
    ) -> Result<T, Error> {
        let mut kept = BTreeMap::<Stored, Vec<(usize, K)>>::new();
        loop {
            let mut missing;
            {
                let engine = &mut self.lock().engine;
                missing = needed(engine);
                missing.retain(|page| !kept.contains_key(page));
                if missing.is_empty() {
                    let mut paged = Vec::new();
                    for (page, items) in kept {
                        let left = items
                            .into_iter()
                            .filter(|it| engine.view().is_in_page(page, it.0));
                        paged.extend(left.map(|(_, item)| item));
                    }
                    return Ok(finish(engine, paged));
                }
            }
            for page in missing {
                let entries = self.read_page(page).await?.unwrap_or_default();
                let entries = entries.into_iter().enumerate();
                let items = entries.filter_map(|(index, entry)| Some((index, keep(entry)?)));
                kept.insert(page, items.collect());
            }
        }
    }
}

/// Returns the partition in which Kafka's Java producer, and Sluice, put a key.
pub(crate) fn default_partition(key: &[u8], partitions: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % partitions.max(1)
}

fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = SEED ^ bytes.len() as u32;
    let (words, tail) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let mut word = [0; 4];
        word[..tail.len()].copy_from_slice(tail);
        hash = (hash ^ u32::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_keys_as_kafka_does() {
        assert_eq!(murmur2(b"21").cast_signed(), -973_932_308);
        assert_eq!(murmur2(b"foobar").cast_signed(), -790_332_482);
    }

    #[test]
    fn a_cursor_is_parsed_as_it_was_written_or_not_at_all() {
        let cursor = SearchCursor {
            end: 9,
            listed: vec![0, u32::MAX],
            ..SearchCursor::new(SearchPart::Topics, 2, 5)
        };
        assert_eq!(SearchCursor::parse(&cursor.to_string()), Some(cursor));
        for text in ["", "4.0.0.0", "0.0.5.4", "0.0.-1.4", "0.0.0.0.x"] {
            assert_eq!(SearchCursor::parse(text), None, "{text}");
        }
    }
}
