//! Reads partitions for operators, a bounded part in each request.
//!
//! A search fetches consecutive partitions together, as many as are expected to fit into one fetch of
//! 2 MiB. Its round trips thus depend on the number of records, and its cursor is still one position.
//! Searches have a Kafka consumer of their own, so the loads for workers do not wait behind them.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, Fetched, ReadPattern, Record};
use sluice_types::{IsolationLevel, Partitions, TopicName};
use tokio::time::{Instant, timeout_at};

use crate::engine::{Engine, Match, SourceRange};
use crate::log::encode;
use crate::shared::Inner;
use crate::state::{Entry, Id, SourceId, Stored};
use crate::window::Window;
use crate::{Error, Position, Searched, Selector};

/// What one request can read.
const MAX_RECORDS: u64 = 100_000;
const MAX_BYTES: u64 = 64 << 20;
const MAX_TIME: Duration = Duration::from_secs(5);
/// The most bytes of one fetch.
pub(crate) const FETCH_BYTES: u64 = 2 << 20;
/// The most jobs that a cursor remembers.
const MAX_LISTED: usize = 256;
/// How long a request waits until the queue has scanned the newest records.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// A place in which a search looks for messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SearchPart {
    /// The records that the queue and its replay have yet to scan.
    Unread,
    /// The entries and the backlogs.
    Memory,
    Pages,
    /// The messages in memory that may have been in a page: entries, and those with a copy.
    Unpaged,
    DeadLetters,
    Topics,
}

/// The place at which a search continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchCursor {
    pub(crate) part: SearchPart,
    /// The lowest offset of a page that is left.
    pub(crate) page: i64,
    /// The lowest identifier that is left in the part, or in that page.
    pub(crate) next: Id,
    /// Where the rest of that source ends, once a part that reads ranges has begun.
    end: Option<i64>,
    /// Checksums of the jobs that were listed.
    listed: Vec<u32>,
    /// The sum of the ends of the dead-letter topic when its part began.
    pub(crate) dead_letters_end: Option<i64>,
    /// Whether a message may have been missed, because its record could not be read.
    pub(crate) is_partial: bool,
}

impl SearchCursor {
    pub(crate) fn new(part: SearchPart) -> Self {
        Self {
            part,
            page: 0,
            next: Id::default(),
            end: None,
            listed: Vec::new(),
            dead_letters_end: None,
            is_partial: false,
        }
    }

    /// Returns where a search that has only one part begins or continues.
    pub(crate) fn within(part: SearchPart, after: Option<&Self>) -> Result<Self, Error> {
        match after {
            None => Ok(Self::new(part)),
            Some(cursor) if cursor.part == part => Ok(cursor.clone()),
            Some(_) => Err(Error::InvalidCursor),
        }
    }

    /// Moves to what is left of a range. Returns true if there is none, so that the part is over.
    pub(crate) fn continue_with(&mut self, rest: Option<&SourceRange>) -> bool {
        if let Some(range) = rest {
            self.next = Id {
                source: range.source,
                offset: range.offsets.start,
            };
            self.end = Some(range.offsets.end);
        }
        rest.is_none()
    }

    /// Returns false after the last of these parts.
    pub(crate) fn begin_next_part(&mut self, parts: &[SearchPart]) -> bool {
        let Some(part) = parts.iter().skip_while(|part| **part != self.part).nth(1) else {
            return false;
        };
        self.part = *part;
        self.next = Id::default();
        self.end = None;
        true
    }

    /// Returns what is left of these ranges.
    pub(crate) fn resume(&self, ranges: Vec<SourceRange>) -> Result<VecDeque<SourceRange>, Error> {
        let Some(end) = self.end else {
            return Ok(ranges.into());
        };
        let left = ranges
            .into_iter()
            .skip_while(|range| range.source != self.next.source);
        let mut left = VecDeque::from_iter(left);
        let offsets = &mut left.front_mut().ok_or(Error::InvalidCursor)?.offsets;
        offsets.start = offsets.start.max(self.next.offset);
        offsets.end = offsets.end.min(end);
        Ok(left)
    }

    /// Returns whether a message is selected, and remembers if that is unknown.
    pub(crate) fn accepts(&mut self, matches: Match) -> bool {
        self.is_partial |= matches == Match::Unknown;
        matches == Match::Yes
    }

    pub(crate) fn has_listed(&self, job: Id) -> bool {
        self.listed.contains(&checksum(job))
    }

    pub(crate) fn note_listed(&mut self, job: Id) {
        if self.remembers_all() {
            self.listed.push(checksum(job));
        }
    }

    pub(crate) fn remembers_all(&self) -> bool {
        self.listed.len() < MAX_LISTED
    }

    /// Parses what [`Display`](fmt::Display) has written.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let cursor: Self = postcard::from_bytes(&bytes).ok()?;
        (cursor.listed.len() <= MAX_LISTED).then_some(cursor)
    }
}

impl fmt::Display for SearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = postcard::to_vec(self).map_err(|_| fmt::Error)?;
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

fn checksum(job: Id) -> u32 {
    crc32fast::hash(&encode(&job))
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

    pub(crate) fn note_searched<'r>(&mut self, records: impl IntoIterator<Item = &'r Record>) {
        for record in records {
            self.bytes += record.size();
            self.searched.records += 1;
            if record.timestamp >= 0 {
                let oldest = self.searched.back_to.get_or_insert(record.timestamp);
                *oldest = record.timestamp.min(*oldest);
            }
        }
    }
}

/// The records that a source has in a range of offsets.
pub(crate) struct Batch {
    pub source: SourceId,
    pub offsets: Range<i64>,
    pub records: Vec<Record>,
}

impl Batch {
    /// Returns the batch for what was fetched from the start of a range.
    pub(crate) fn new(range: &SourceRange, fetched: Fetched) -> Self {
        Self {
            source: range.source,
            offsets: range.offsets.start..fetched.end.min(range.offsets.end),
            records: fetched.records,
        }
    }

    /// Returns whether some offsets have no record. If Kafka has deleted their records, a refresh of the
    /// metadata counts them as lost, but only before the queue has passed them.
    pub(crate) fn has_gaps(&self) -> bool {
        (self.records.len() as i64) < self.offsets.end - self.offsets.start
    }

    pub(crate) fn id_of(&self, record: &Record) -> Id {
        Id {
            source: self.source,
            offset: record.offset.get(),
        }
    }
}

/// A reader of ranges, one after the other, and each from its end.
pub(crate) struct BackwardScan<'a> {
    queue: &'a Inner,
    isolation: IsolationLevel,
    ranges: VecDeque<SourceRange>,
    window: Window,
    /// The rest of the last fetch: the ends of the next ranges.
    batches: VecDeque<Batch>,
}

impl<'a> BackwardScan<'a> {
    pub(crate) fn new(
        queue: &'a Inner,
        isolation: IsolationLevel,
        mut ranges: VecDeque<SourceRange>,
    ) -> Self {
        ranges.retain(|range| !range.offsets.is_empty());
        Self {
            queue,
            isolation,
            ranges,
            window: Window::new(FETCH_BYTES),
            batches: VecDeque::new(),
        }
    }

    /// Returns the next records, the newest first; `None` at the end of the ranges, and when the budget is
    /// spent.
    pub(crate) async fn next(&mut self, budget: &mut SearchBudget) -> Result<Option<Batch>, Error> {
        if self.ranges.front().is_some_and(|it| it.offsets.is_empty()) {
            self.ranges.pop_front();
        }
        if self.batches.is_empty() && !self.ranges.is_empty() && !budget.is_spent() {
            self.fetch(budget).await?;
        }
        let Some(mut batch) = self.batches.pop_front() else {
            return Ok(None);
        };
        self.ranges[0].offsets.end = batch.offsets.start;
        budget.note_searched(&batch.records);
        batch.records.reverse();
        Ok(Some(batch))
    }

    /// Fetches at least one batch.
    async fn fetch(&mut self, budget: &mut SearchBudget) -> Result<(), Error> {
        let queue = self.queue;
        let _turn = queue.searching.lock().await;
        let _memory = queue.parts.memory.reserve_in_transit(FETCH_BYTES);
        // Kafka only reads forward. If a window does not fit into one fetch, a smaller one is tried.
        while self.batches.is_empty() {
            let mut ranges = Vec::from(self.ranges.clone());
            let first = &mut ranges[0].offsets;
            let window_start = first.end - self.window.offsets();
            if first.start < window_start {
                first.start = window_start;
                ranges.truncate(1);
            }
            let reading = queue.read_forward(&mut self.window, self.isolation, &ranges);
            for (batch, range) in reading.await?.into_iter().zip(&ranges) {
                if batch.offsets == range.offsets {
                    self.batches.push_back(batch);
                } else {
                    budget.bytes += batch.records.iter().map(Record::size).sum::<u64>();
                }
            }
        }
        Ok(())
    }

    /// Lets the scan continue at a record of the last batch.
    pub(crate) fn go_back_to(&mut self, record: &Record) {
        if let Some(range) = self.ranges.front_mut() {
            range.offsets.end = record.offset.get() + 1;
        }
        self.batches.clear();
    }

    /// Returns the range in which the scan continues; `None` if it is complete.
    pub(crate) fn rest(&self) -> Option<&SourceRange> {
        self.ranges.iter().find(|range| !range.offsets.is_empty())
    }
}

impl Inner {
    /// Reads these ranges from their starts, as far as one fetch goes. None may be empty. Returns a batch
    /// for each of the first few, the oldest record first. Only the last batch can end before its range.
    pub(crate) async fn read_forward(
        &self,
        window: &mut Window,
        isolation: IsolationLevel,
        ranges: &[SourceRange],
    ) -> Result<Vec<Batch>, Error> {
        let wanted = Vec::from_iter(ranges.iter().map(SourceRange::wanted));
        let pattern = ReadPattern::Search(isolation);
        let fetching = window.fetch(&*self.parts.storage, pattern, &wanted);
        let mut batches = Vec::new();
        for (fetched, range) in fetching.await?.into_iter().zip(ranges) {
            let is_complete = fetched.end >= range.offsets.end;
            batches.push(Batch::new(range, fetched));
            if !is_complete {
                break;
            }
        }
        Ok(batches)
    }

    /// Returns the record at a position, if the queue would read one there.
    pub(crate) async fn record_at(&self, position: &Position) -> Result<Option<Record>, Error> {
        let pattern = ReadPattern::Search(self.lock().engine.spec().isolation_level);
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

    /// Shortens ranges of the topics to the offsets that can have selected records. A time gives no end,
    /// because an older record can follow a newer one.
    pub(crate) async fn narrow(
        &self,
        ranges: &mut [SourceRange],
        selector: &Selector,
    ) -> Result<(), Error> {
        if let Some(from) = selector.from {
            let partitions = Partitions::from_iter(ranges.iter().map(|range| range.at.clone()));
            let firsts = self.parts.storage.offsets_at(partitions, from).await?;
            for SourceRange { at, offsets, .. } in ranges.iter_mut() {
                if let Some(first) = firsts.get(at) {
                    offsets.start = first.get().max(offsets.start).min(offsets.end);
                }
            }
        }
        for range in ranges {
            range.narrow_to_positions(selector);
        }
        Ok(())
    }

    /// Returns false if an open transaction or a silent broker hides records that exist now.
    pub(crate) async fn can_read_to_ends(&self) -> Result<bool, Error> {
        if self.catch_up(Instant::now() + CATCH_UP_TIME).await? {
            return Ok(true);
        }
        let shared = self.lock();
        let sources = shared.engine.sources();
        let mut ranges = sources
            .searchable_ranges()
            .into_iter()
            .zip(sources.topic_ranges());
        Ok(shared.knows_ends
            && ranges.all(|(searchable, whole)| searchable.offsets == whole.offsets))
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
            end: Some(9),
            listed: vec![0, u32::MAX],
            ..SearchCursor::new(SearchPart::Topics)
        };
        assert_eq!(SearchCursor::parse(&cursor.to_string()), Some(cursor));
        for text in ["", "AA", "latest", "0.0"] {
            assert_eq!(SearchCursor::parse(text), None, "{text}");
        }
    }
}
