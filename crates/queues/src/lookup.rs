//! Looks up messages by key, position or state.
//!
//! Nothing is kept about finished messages, and most waiting ones are only known by their position. So a
//! search for a key goes through the memory, the pages, the dead letters and finally the topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::{IsolationLevel, Timestamp};
use tokio::time::Instant;

use crate::engine::{Sought, SourceRange, Unfinished};
use crate::inspection::has_key;
use crate::search::{
    BackwardScan, Batch, FETCH_BYTES, MAX_LISTED, SearchBudget, SearchPart, default_partition,
    resume,
};
use crate::shared::Inner;
use crate::state::{Id, MessageMeta, SourceId};
use crate::{
    DeadLetter, Error, InspectedMessage, MessageQuery, MessageState, PageRequest, Position, Queue,
    ResultPage, SearchCursor,
};

/// How long a request waits until the queue has scanned the newest records.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// One request of a search.
struct Lookup<'a> {
    queue: &'a Inner,
    query: &'a MessageQuery,
    limit: usize,
    budget: SearchBudget,
    messages: Vec<InspectedMessage>,
    /// See [`SearchCursor::listed`].
    listed: Vec<u32>,
}

impl Queue {
    /// Returns a page of the messages that match a query.
    ///
    /// # Errors
    /// [`Error::MessageNotFound`], [`Error::InvalidCursor`], [`Error::Closed`], and those of Kafka.
    pub async fn find_messages(
        &self,
        query: &MessageQuery,
        page: &PageRequest,
        deadline: Instant,
    ) -> Result<ResultPage<InspectedMessage>, Error> {
        let queue = &*self.0;
        let after = page.after.as_ref();
        if after.is_none() {
            queue.catch_up(Instant::now() + CATCH_UP_TIME).await?;
        } else {
            queue.refresh_metadata().await?;
        }
        let mut lookup = Lookup {
            queue,
            query,
            limit: page.limit,
            budget: SearchBudget::new(deadline),
            messages: Vec::new(),
            listed: after.map(|it| it.listed.clone()).unwrap_or_default(),
        };
        let mut next = match query {
            MessageQuery::Position(position) => lookup.find_position(position, after).await?,
            MessageQuery::Key { key, .. } => {
                let sought = queue.lock().engine.lookup().sought_key(key);
                lookup.find_in_parts(&sought, after).await?
            }
            MessageQuery::State(state) => {
                lookup.find_in_parts(&Sought::State(*state), after).await?
            }
        };
        if let MessageQuery::Key { state, .. } = query {
            lookup
                .messages
                .retain(|it| state.is_none_or(|state| it.state == state));
            if let Some(cursor) = &mut next {
                cursor.listed = lookup.listed;
            }
        }
        Ok(ResultPage {
            items: lookup.messages,
            next,
            searched: lookup.budget.searched,
        })
    }
}

impl Lookup<'_> {
    fn wall(&self) -> Timestamp {
        self.queue.parts.clock.earliest()
    }

    fn room(&self) -> usize {
        self.limit.saturating_sub(self.messages.len())
    }

    fn add(&mut self, message: InspectedMessage) {
        if self.listed.len() < MAX_LISTED {
            self.listed.push(checksum(&message.position));
        }
        self.messages.push(message);
    }

    fn is_listed(&self, position: &Position) -> bool {
        self.listed.contains(&checksum(position))
    }

    /// Each of the `find_` methods returns where the search continues, if it is not complete.
    async fn find_in_parts(
        &mut self,
        sought: &Sought,
        after: Option<&SearchCursor>,
    ) -> Result<Option<SearchCursor>, Error> {
        use SearchPart::{DeadLetters, Memory, Pages, Topics};
        let parts: &[SearchPart] = match self.query {
            MessageQuery::Key { state, .. } if *state != Some(MessageState::Dead) => {
                &[Memory, Pages, DeadLetters, Topics]
            }
            MessageQuery::Key { .. } | MessageQuery::State(MessageState::Dead) => {
                &[Memory, DeadLetters]
            }
            _ => &[Memory, Pages],
        };
        if after.is_some_and(|it| !parts.contains(&it.part)) {
            return Err(Error::InvalidCursor);
        }
        for &part in parts {
            if after.is_some_and(|it| it.part > part) {
                continue;
            }
            let after = after.filter(|it| it.part == part);
            let next = match part {
                Memory => self.find_in_memory(sought, after).await,
                Pages => self.find_in_pages(sought, after).await?,
                DeadLetters => self.find_in_dead_letters(after).await?,
                Topics => self.find_in_topics(after).await?,
            };
            if next.is_some() {
                return Ok(next);
            }
        }
        Ok(None)
    }

    async fn find_position(
        &mut self,
        position: &Position,
        after: Option<&SearchCursor>,
    ) -> Result<Option<SearchCursor>, Error> {
        // The engine also accepts positions in the dead-letter topic, whose records can be from any topic.
        if !self.queue.reads(&position.at.topic) {
            let reason = format!("the queue does not read {}", position.at);
            return Err(Error::MessageNotFound(reason));
        }
        let ids = self.queue.lock().engine.sources().ids_at(position)?;
        let record = self.queue.record_at(position).await?;
        let mut unfinished = self.unfinished_among(ids.iter().copied().collect()).await?;
        if let Some(message) = self.first_of(&ids, &mut unfinished, record.as_ref()) {
            self.add(message);
            return Ok(None);
        }
        self.limit = 1;
        let next = self.find_in_dead_letters(after).await?;
        if !self.messages.is_empty() {
            return Ok(None);
        }
        if next.is_none() {
            let mut message = InspectedMessage::new(position.clone(), MessageState::Finished);
            if let Some(record) = &record {
                message.show_record(record);
            }
            self.add(message);
        }
        Ok(next)
    }

    async fn find_in_memory(
        &mut self,
        sought: &Sought,
        after: Option<&SearchCursor>,
    ) -> Option<SearchCursor> {
        let first = after.map_or_else(Id::default, |it| Id {
            source: SourceId(it.source),
            offset: it.start,
        });
        let wall = self.wall();
        let mut found = {
            let engine = &self.queue.lock().engine;
            engine
                .lookup()
                .find_unfinished(sought, first, self.limit + 1, wall)
        };
        let next = found.get(self.limit).map(|it| it.id);
        found.truncate(self.limit);
        self.add_unfinished(found).await;
        next.map(|id| SearchCursor::new(SearchPart::Memory, id.source.0, id.offset))
    }

    async fn find_in_pages(
        &mut self,
        sought: &Sought,
        after: Option<&SearchCursor>,
    ) -> Result<Option<SearchCursor>, Error> {
        let mut pages = self.queue.lock().engine.lookup().pages_for(sought);
        pages.retain(|page| after.is_none_or(|it| page.offset >= it.start));
        let mut found = Vec::new();
        let mut next = None;
        'pages: for page in pages {
            let cursor = |index| SearchCursor::new(SearchPart::Pages, index, page.offset);
            let first = after
                .filter(|it| it.start == page.offset)
                .map_or(0, |it| it.source);
            if self.budget.is_spent() {
                next = Some(cursor(first));
                break;
            }
            let entries = self.queue.read_page(page).await?.unwrap_or_default();
            let wall = self.wall();
            let engine = &self.queue.lock().engine;
            for (index, entry) in entries.iter().enumerate().skip(first as usize) {
                if !engine.view().is_in_page(page, index)
                    || !engine.lookup().is_sought(sought, entry)
                {
                    continue;
                }
                if found.len() == self.room() {
                    next = Some(cursor(index as u32));
                    break 'pages;
                }
                found.extend(engine.lookup().describe_entry(entry, wall));
            }
        }
        self.add_unfinished(found).await;
        Ok(next)
    }

    /// Adds messages with what their records show, as far as those can be read within the budget.
    async fn add_unfinished(&mut self, found: Vec<Unfinished>) {
        let mut missing = Vec::from_iter(found.iter().filter_map(|it| it.meta));
        let mut records = BTreeMap::new();
        while !self.budget.is_spent() {
            let keep = |id, record: &Record| {
                let without_value = Record {
                    value: None,
                    ..record.clone()
                };
                records.insert(id, without_value);
            };
            match self.queue.inspect_records(&mut missing, keep).await {
                Ok(Some(bytes)) => self.budget.spend_bytes(bytes),
                Ok(None) | Err(_) => break,
            }
        }
        let wall = self.wall();
        for unfinished in found {
            let record = records.get(&unfinished.id);
            // Long keys can have the same label.
            if record.is_some_and(|it| !self.may_match(it)) {
                continue;
            }
            let message = self
                .queue
                .lock()
                .engine
                .lookup()
                .add_record(unfinished, record, wall);
            if let Some(message) = message {
                self.add(message);
            }
        }
    }

    fn may_match(&self, record: &Record) -> bool {
        match self.query {
            MessageQuery::Key { key, .. } => has_key(record, key),
            MessageQuery::Position(_) | MessageQuery::State(_) => true,
        }
    }

    async fn find_in_dead_letters(
        &mut self,
        after: Option<&SearchCursor>,
    ) -> Result<Option<SearchCursor>, Error> {
        const PART: SearchPart = SearchPart::DeadLetters;
        let ranges = match self.query {
            MessageQuery::State(_) => self.queue.lock().engine.sources().dead_letter_ranges(),
            _ => self.queue.lock().engine.sources().all_dead_letter_ranges(),
        };
        let ranges = resume(ranges, PART, after)?;
        let mut scan = BackwardScan::new(self.queue, IsolationLevel::ReadUncommitted, ranges);
        while let Some(batch) = scan.next(&mut self.budget).await? {
            for (record, message) in self.messages_of_dead_letters(&batch).await? {
                if self.room() == 0 {
                    scan.go_back_to(record);
                    return Ok(scan.cursor(PART));
                }
                self.add(message);
            }
        }
        Ok(scan.cursor(PART))
    }

    /// Returns the matching dead letters that are open, or whose redriven messages are unfinished.
    async fn messages_of_dead_letters<'b>(
        &self,
        batch: &'b Batch,
    ) -> Result<Vec<(&'b Record, InspectedMessage)>, Error> {
        struct Candidate<'b> {
            record: &'b Record,
            dead_letter: DeadLetter,
            /// `None` if the dead letter is open.
            redriven: Option<Id>,
        }
        let mut candidates = Vec::new();
        for record in batch.records.iter().filter(|it| self.may_match(it)) {
            let Some(dead_letter) = self.queue.visible_dead_letter(record) else {
                continue;
            };
            let id = Id {
                source: batch.source,
                offset: record.offset.get(),
            };
            let engine = &self.queue.lock().engine;
            let is_open = engine.sources().is_unread(id);
            let is_match = match self.query {
                MessageQuery::Position(position) => dead_letter.origin == *position,
                MessageQuery::Key { .. } if dead_letter.key.is_none() => false,
                MessageQuery::Key { .. } => is_open || !self.is_listed(&dead_letter.origin),
                MessageQuery::State(_) => is_open,
            };
            let redriven = engine
                .sources()
                .redriven_id(id, &dead_letter.origin.at.topic);
            if is_match && (is_open || redriven.is_some()) {
                candidates.push(Candidate {
                    record,
                    dead_letter,
                    redriven: redriven.filter(|_| !is_open),
                });
            }
        }
        let redriven = candidates.iter().filter_map(|it| it.redriven);
        let mut unfinished = self.unfinished_among(redriven.collect()).await?;
        let messages = candidates.into_iter().filter_map(|candidate| {
            let dead = InspectedMessage::from(candidate.dead_letter);
            let message = match candidate.redriven {
                None => dead,
                Some(id) => InspectedMessage {
                    position: dead.position,
                    key: dead.key,
                    ..unfinished.remove(&id)?.message
                },
            };
            Some((candidate.record, message))
        });
        Ok(messages.collect())
    }

    async fn find_in_topics(
        &mut self,
        after: Option<&SearchCursor>,
    ) -> Result<Option<SearchCursor>, Error> {
        const PART: SearchPart = SearchPart::Topics;
        let mut ranges = self.queue.lock().engine.sources().searchable_ranges();
        if let MessageQuery::Key { key, .. } = self.query {
            sort_by_likelihood(&mut ranges, key);
        }
        let isolation = self.queue.lock().engine.spec().isolation_level;
        let mut scan = BackwardScan::new(self.queue, isolation, resume(ranges, PART, after)?);
        // A dead message that the cursor does not remember would pass for a finished one.
        let knows_all_dead = self.listed.len() < MAX_LISTED;
        while let Some(batch) = scan.next(&mut self.budget).await? {
            let mut records = Vec::from_iter(batch.records.iter().filter(|it| self.may_match(it)));
            records.retain(|it| !self.is_listed(&Position::of(it)));
            let first_left = records.get(self.room()).copied();
            records.truncate(self.room());
            let mut ids = Vec::new();
            for record in &records {
                ids.push(
                    self.queue
                        .lock()
                        .engine
                        .sources()
                        .ids_at(&Position::of(record))?,
                );
            }
            let all_ids = ids.iter().flatten().copied().collect();
            let mut unfinished = self.unfinished_among(all_ids).await?;
            for (record, ids) in records.into_iter().zip(ids) {
                let mut finished =
                    InspectedMessage::new(Position::of(record), MessageState::Finished);
                finished.show_record(record);
                let message = self.first_of(&ids, &mut unfinished, Some(record));
                self.messages
                    .extend(message.or(knows_all_dead.then_some(finished)));
            }
            if let Some(record) = first_left {
                scan.go_back_to(record);
                break;
            }
        }
        Ok(scan.cursor(PART))
    }

    /// Returns those of these messages that are unfinished, wherever the queue keeps them.
    async fn unfinished_among(&self, ids: BTreeSet<Id>) -> Result<BTreeMap<Id, Unfinished>, Error> {
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let sought = Sought::Ids(ids.clone());
        let wall = self.wall();
        let finding = self.queue.with_pages(
            |engine| engine.lookup().pages_for(&sought),
            |entry| ids.contains(&entry.message.id).then_some(entry),
            |engine, paged| {
                let mut found =
                    engine
                        .lookup()
                        .find_unfinished(&sought, Id::default(), ids.len(), wall);
                found.extend(engine.lookup().find_unread(&ids));
                found.extend(
                    paged
                        .iter()
                        .filter_map(|it| engine.lookup().describe_entry(it, wall)),
                );
                found.into_iter().map(|it| (it.id, it)).collect()
            },
        );
        finding.await
    }

    /// Returns the unfinished message of a record, given the identifiers that it can have.
    fn first_of(
        &self,
        ids: &[Id],
        unfinished: &mut BTreeMap<Id, Unfinished>,
        record: Option<&Record>,
    ) -> Option<InspectedMessage> {
        let wall = self.wall();
        let engine = &self.queue.lock().engine;
        let mut ids = ids.iter();
        ids.find_map(|id| {
            engine
                .lookup()
                .add_record(unfinished.remove(id)?, record, wall)
        })
    }
}

impl Inner {
    /// Reads the records of some of these messages, and removes those messages from the list. Returns how
    /// many bytes it has read; `None` if Kafka has none of the records that are left.
    pub(crate) async fn inspect_records(
        &self,
        messages: &mut Vec<MessageMeta>,
        found: impl FnMut(Id, &Record),
    ) -> Result<Option<u64>, Error> {
        let _turn = self.searching.lock().await;
        let Some(load) = self
            .lock()
            .engine
            .lookup()
            .plan_inspection(messages, FETCH_BYTES)
        else {
            return Ok(None);
        };
        let loaded = self.fetch(&load).await?;
        let engine = &self.lock().engine;
        engine
            .lookup()
            .match_inspected(messages, &load, loaded.end, &loaded.records, found);
        Ok(Some(loaded.records.iter().map(|it| it.record.size()).sum()))
    }
}

fn checksum(position: &Position) -> u32 {
    crc32fast::hash(format!("{}/{}", position.at, position.offset).as_bytes())
}

/// Puts the partitions first in which most producers put a key.
fn sort_by_likelihood(ranges: &mut [SourceRange], key: &str) {
    let mut counts = BTreeMap::new();
    for range in ranges.iter() {
        *counts.entry(range.at.topic.clone()).or_insert(0) += 1;
    }
    ranges.sort_by_cached_key(|range| {
        let likely = default_partition(key.as_bytes(), counts[&range.at.topic]);
        usize::try_from(range.at.partition.get()) != Ok(likely)
    });
}
