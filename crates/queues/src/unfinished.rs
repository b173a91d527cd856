//! Goes through the unfinished messages that a selector selects, in bounded steps. Look-ups and cancels
//! share this, so a cancel ends what a look-up lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sluice_kafka::{Error as KafkaError, ReadPattern, Record};
use sluice_types::{IsolationLevel, QueueSpec};
use tokio::time::Instant;

use crate::engine::{Load, Match, Unfinished};
use crate::message::deliver_at;
use crate::search::{FETCH_BYTES, SearchBudget, SearchPart};
use crate::shared::Inner;
use crate::state::{Id, MessageMeta, PageEntries, Stored};
use crate::window::Window;
use crate::{Error, MessageState, SearchCursor, Selector};

/// The most messages in memory that one step examines.
const STEP_MESSAGES: usize = 5_000;

/// What the messages of a search are needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// They show what their records have.
    Listing,
    /// A record is only read if the selector needs it.
    Acting,
}

/// A page with all its entries, including those that were taken.
pub(crate) struct ReadPage {
    pub stored: Stored,
    pub entries: PageEntries,
}

/// The result of [`Search::step`].
#[derive(Default)]
pub(crate) struct Step {
    pub selected: Vec<Unfinished>,
    /// The page in which they were.
    pub page: Option<ReadPage>,
    /// Whether the part of the cursor has no more messages.
    pub is_last: bool,
}

/// One request of a search.
pub(crate) struct Search<'a> {
    pub queue: &'a Inner,
    pub selector: &'a Selector,
    pub spec: Arc<QueueSpec>,
    pub budget: SearchBudget,
    /// A step moves it only if it succeeds.
    pub cursor: SearchCursor,
    /// How many records it has left out, because their keys cannot be decoded.
    pub undecodable_keys: u64,
    /// Whether its last part reads all records, including those that the others have read.
    ends_in_topics: bool,
    purpose: Purpose,
    window: Window,
}

/// The messages of a step that the selector has been applied to.
#[derive(Default)]
struct Examined {
    selected: Vec<Unfinished>,
    /// The first one for which there was no room or no time.
    first_left: Option<Id>,
}

impl<'a> Search<'a> {
    /// Begins a search through these parts, or continues one.
    pub(crate) async fn new(
        queue: &'a Inner,
        selector: &'a Selector,
        purpose: Purpose,
        parts: &[SearchPart],
        after: Option<&SearchCursor>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let mut cursor = after
            .cloned()
            .unwrap_or_else(|| SearchCursor::new(parts[0]));
        if !parts.contains(&cursor.part) {
            return Err(Error::InvalidCursor);
        }
        cursor.is_partial |= !queue.can_read_to_ends().await?;
        let spec = Arc::clone(queue.lock().engine.spec());
        Ok(Self {
            queue,
            selector,
            spec,
            budget: SearchBudget::new(deadline),
            cursor,
            undecodable_keys: 0,
            ends_in_topics: parts.last() == Some(&SearchPart::Topics),
            purpose,
            window: Window::new(FETCH_BYTES),
        })
    }

    /// Returns the next selected messages in the part of the cursor: at most `room`, and possibly none.
    pub(crate) async fn step(&mut self, room: usize) -> Result<Step, Error> {
        match self.cursor.part {
            SearchPart::Unread => self.step_in_unread(room).await,
            SearchPart::Memory | SearchPart::Unpaged => self.step_in_memory(room).await,
            SearchPart::Pages => self.step_in_pages(room).await,
            SearchPart::DeadLetters | SearchPart::Topics => Err(Error::InvalidCursor),
        }
    }

    async fn step_in_unread(&mut self, room: usize) -> Result<Step, Error> {
        let queue = self.queue;
        let mut step = Step::default();
        let ranges = queue
            .lock()
            .engine
            .lookup()
            .unread_ranges(self.selector, self.cursor.next);
        if ranges.is_empty() {
            step.is_last = true;
            return Ok(step);
        }
        let _turn = queue.searching.lock().await;
        let _memory = queue.parts.memory.reserve_in_transit(FETCH_BYTES);
        let reading = queue.read_forward(&mut self.window, self.spec.isolation_level, &ranges);
        let batches = reading.await?;
        let mut next = self.cursor.next;
        'batches: for batch in &batches {
            self.budget.note_searched(&batch.records);
            for record in &batch.records {
                let id = batch.id_of(record);
                if step.selected.len() == room {
                    next = id;
                    break 'batches;
                }
                let matches = self.compare_record(record).await?;
                if self.accepts_record(matches)
                    && let Some(mut found) = queue.describe_unread(id, record).await?
                    && self.selector.matches_state(found.message.state)
                {
                    self.show_record(&mut found, record);
                    step.selected.push(found);
                }
            }
            next = Id {
                source: batch.source,
                offset: batch.offsets.end,
            };
        }
        self.cursor.next = next;
        Ok(step)
    }

    pub(crate) async fn compare_record(&self, record: &Record) -> Result<Match, Error> {
        if !self.selector.matches_time(record.timestamp) {
            return Ok(Match::No);
        }
        self.queue.matches_content(self.selector, record).await
    }

    /// Returns whether a record that was read is selected. If its key cannot be decoded, counts it in
    /// only one of the parts that meet it.
    pub(crate) fn accepts_record(&mut self, matches: Match) -> bool {
        let is_counting = match self.cursor.part {
            SearchPart::Topics => true,
            SearchPart::Unpaged => false,
            _ => !self.ends_in_topics,
        };
        self.undecodable_keys += u64::from(is_counting && matches == Match::Unknown);
        self.cursor.accepts(matches)
    }

    fn show_record(&self, found: &mut Unfinished, record: &Record) {
        if self.purpose == Purpose::Listing {
            found.message.show_record(record, &self.spec, self.selector);
        }
    }

    async fn step_in_memory(&mut self, room: usize) -> Result<Step, Error> {
        let most = if self.selector.needs_content() {
            STEP_MESSAGES
        } else {
            room.min(STEP_MESSAGES)
        };
        let wall = self.queue.parts.clock.earliest();
        let mut candidates = {
            let engine = &self.queue.lock().engine;
            engine
                .lookup()
                .candidates_in_memory(self.selector, &self.cursor, most + 1, wall)
        };
        let first_of_next_step = candidates.get(most).map(|candidate| candidate.id);
        candidates.truncate(most);
        let examined = self.examine(candidates, room).await?;
        let next = examined.first_left.or(first_of_next_step);
        self.cursor.next = next.unwrap_or_default();
        Ok(Step {
            selected: examined.selected,
            page: None,
            is_last: next.is_none(),
        })
    }

    async fn step_in_pages(&mut self, room: usize) -> Result<Step, Error> {
        let queue = self.queue;
        let stored = queue
            .lock()
            .engine
            .lookup()
            .next_page(self.selector, self.cursor.page);
        let Some(stored) = stored else {
            return Ok(Step {
                is_last: true,
                ..Step::default()
            });
        };
        let entries = queue.read_page(stored).await?.unwrap_or_default();
        let wall = queue.parts.clock.earliest();
        let mut candidates = {
            let engine = &queue.lock().engine;
            engine
                .lookup()
                .candidates_in_page(self.selector, stored, &entries, wall)
        };
        if stored.offset == self.cursor.page {
            candidates.retain(|candidate| candidate.id >= self.cursor.next);
        }
        let examined = self.examine(candidates, room).await?;
        self.cursor.next = examined.first_left.unwrap_or_default();
        self.cursor.page = match examined.first_left {
            Some(_) => stored.offset,
            None => stored.offset + 1,
        };
        Ok(Step {
            selected: examined.selected,
            page: Some(ReadPage { stored, entries }),
            is_last: false,
        })
    }

    /// Decides on at least one candidate, in the order of their identifiers.
    async fn examine(
        &mut self,
        candidates: Vec<Unfinished>,
        room: usize,
    ) -> Result<Examined, Error> {
        let mut unloaded = BTreeMap::new();
        let mut left = BTreeMap::new();
        for candidate in candidates {
            if self.purpose == Purpose::Listing || candidate.matches == Match::Unknown {
                unloaded.extend(candidate.meta.map(|meta| (meta.id, meta)));
            }
            left.insert(candidate.id, candidate);
        }
        let count = left.len();
        let mut examined = Examined::default();
        let mut loaded = BTreeSet::new();
        while let Some(&id) = left.keys().next() {
            let is_unloaded = unloaded.contains_key(&id);
            let is_late = is_unloaded && left.len() < count && self.budget.is_spent();
            if is_late || examined.selected.len() == room {
                examined.first_left = Some(id);
                break;
            }
            if is_unloaded {
                loaded.extend(self.load(&mut unloaded, &mut left).await?);
            } else if let Some(candidate) = left.remove(&id) {
                let is_selected = if loaded.contains(&id) {
                    self.accepts_record(candidate.matches)
                } else {
                    self.cursor.accepts(candidate.matches)
                };
                examined.selected.extend(is_selected.then_some(candidate));
            }
        }
        Ok(examined)
    }

    /// Applies the records of one fetch to their candidates, and returns which these are.
    async fn load(
        &mut self,
        unloaded: &mut BTreeMap<Id, MessageMeta>,
        candidates: &mut BTreeMap<Id, Unfinished>,
    ) -> Result<Vec<Id>, Error> {
        let queue = self.queue;
        let _turn = queue.searching.lock().await;
        let mut records = queue.lock().engine.lookup().take_cached(unloaded);
        let loads = queue
            .lock()
            .engine
            .lookup()
            .plan_inspection(unloaded, FETCH_BYTES);
        let are_all_decided = candidates
            .values()
            .all(|found| found.matches != Match::Unknown);
        match self.fetch_records(&loads, unloaded).await {
            Ok(fetched) => records.extend(fetched),
            // A list without keys is more useful in an outage than none.
            Err(_) if are_all_decided => unloaded.clear(),
            Err(error) => return Err(error.into()),
        }
        for (id, record) in &records {
            if let Some(candidate) = candidates.get_mut(id) {
                candidate.matches = self.compare_record(record).await?;
                if candidate.matches == Match::Yes {
                    self.show_record(candidate, record);
                }
            }
        }
        Ok(records.into_keys().collect())
    }

    /// Fetches for the first few of these loads, and removes the messages that it has covered. Returns the
    /// records that it has found for them.
    async fn fetch_records(
        &mut self,
        loads: &[Load],
        unloaded: &mut BTreeMap<Id, MessageMeta>,
    ) -> Result<BTreeMap<Id, Arc<Record>>, KafkaError> {
        let queue = self.queue;
        let mut records = BTreeMap::new();
        let Some(first) = loads.first() else {
            // Kafka no longer has their records.
            unloaded.clear();
            return Ok(records);
        };
        let pattern = match first.at {
            Some(_) => ReadPattern::Search(IsolationLevel::ReadUncommitted),
            None => ReadPattern::FewRecords,
        };
        let wanted = Vec::from_iter(loads.iter().map(|load| queue.wanted_by(load)));
        let _memory = queue.parts.memory.reserve_in_transit(FETCH_BYTES);
        let fetching = self.window.fetch(&*queue.parts.storage, pattern, &wanted);
        for (fetched, load) in fetching.await?.into_iter().zip(loads) {
            let loaded = queue.restore_records(load, fetched);
            self.budget
                .note_searched(loaded.records.iter().map(|loaded| &*loaded.record));
            let engine = &queue.lock().engine;
            let lookup = engine.lookup();
            records.extend(lookup.take_loaded(unloaded, load, loaded.end, &loaded.records));
        }
        Ok(records)
    }
}

impl Inner {
    /// Returns the message that a record will be when it is scanned, if any.
    pub(crate) async fn describe_unread(
        &self,
        id: Id,
        record: &Record,
    ) -> Result<Option<Unfinished>, Error> {
        if !self.takes(id.source, record).await? {
            return Ok(None);
        }
        let wall = self.parts.clock.earliest();
        let mut found = self.lock().engine.lookup().describe_unread(id);
        if let Some(found) = &mut found {
            found.message.timestamp = Some(record.timestamp);
            if deliver_at(record).is_some_and(|time| time > wall.as_millis()) {
                found.message.state = MessageState::Delayed;
            }
        }
        Ok(found)
    }

    /// Returns the unfinished messages of these jobs, wherever the queue keeps them. One without `meta`
    /// was not scanned, and only [`describe_unread`](Self::describe_unread) shows whether it is a message.
    pub(crate) async fn unfinished_of(
        &self,
        jobs: &BTreeSet<Id>,
    ) -> Result<Vec<Unfinished>, Error> {
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let wall = self.parts.clock.earliest();
        let finding = self.with_pages(
            |engine| engine.lookup().pages_of_jobs(jobs),
            |entry| {
                let job = entry.message.origin.unwrap_or(entry.message.id);
                jobs.contains(&job).then_some(entry)
            },
            |engine, paged| engine.lookup().messages_of_jobs(jobs, &paged, wall),
        );
        finding.await
    }
}
