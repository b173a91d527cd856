//! Finds unfinished messages for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::Timestamp;

use super::records::{Load, LoadedRecord, RecordAddress, RecordLocation};
use super::sources::SourceRange;
use super::view::QueueView;
use crate::inspection::delivery_tag;
use crate::search::SearchPart;
use crate::state::{BacklogId, Entry, Id, KeyHash, MessageMeta, Page, PageKind, Stage, Stored};
use crate::time::{QueueTime, millis};
use crate::{
    InspectedMessage, MessageState, ReplaySelection, SearchCursor, SelectedKey, Selector, ShownKey,
};

/// By how much the queue's time for a reminder can be later than the time in its record.
const MAX_LATENESS: Duration = Duration::from_secs(60);

/// The result of comparing a message with a selector.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Match {
    No,
    /// Its record is not at hand, or its key cannot be decoded.
    Unknown,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

/// A selector, prepared for messages without their records.
struct Matcher<'a> {
    queue: QueueView<'a>,
    selector: &'a Selector,
    /// The hashes of its key in the queue's topics; `None` if any hash can match.
    key_hashes: Option<Vec<KeyHash>>,
}

impl<'a> Matcher<'a> {
    fn new(queue: QueueView<'a>, selector: &'a Selector) -> Self {
        let key_hashes = match &selector.key {
            None => None,
            Some(SelectedKey::Text(_)) if queue.state.has_schema_keys => None,
            Some(key) => {
                let topics = queue.spec.topics.iter();
                Some(
                    topics
                        .map(|topic| queue.classifier().key_hash(topic, key.as_bytes()))
                        .collect(),
                )
            }
        };
        Self {
            queue,
            selector,
            key_hashes,
        }
    }

    fn compare_entry(&self, entry: &Entry) -> Match {
        // A reminder has a hash if it has a key.
        let has_no_key = entry.lease.is_none()
            && entry.message.key.is_none()
            && self.queue.state_of(entry) == MessageState::Delayed;
        if has_no_key && self.selector.key.is_some() {
            return Match::No;
        }
        self.compare(
            &entry.message,
            self.queue.state_of(entry),
            entry.reason.as_deref(),
        )
    }

    fn compare(&self, message: &MessageMeta, state: MessageState, reason: Option<&str>) -> Match {
        let Self {
            queue, selector, ..
        } = self;
        let has_key = match (&self.key_hashes, message.key) {
            _ if selector.key.is_none() => Match::Yes,
            (Some(hashes), Some(hash)) => hashes.contains(&hash).into(),
            (_, None) if queue.has_key_order() => Match::No,
            _ => Match::Unknown,
        };
        let shown = message.origin.unwrap_or(message.id);
        let may_match = has_key != Match::No
            && selector.matches_state(state)
            && selector.matches_time(message.fingerprint.timestamp)
            && selector.matches_position(queue.sources.topic_partition_of(shown), shown.offset)
            && selector.matches_reason(reason)
            && queue.sources.is_active(message.id.source);
        if !may_match {
            Match::No
        } else if selector.tenant.is_some() {
            // Tenants can share a hash, and the header can have changed since the scan.
            Match::Unknown
        } else {
            has_key
        }
    }

    fn may_be_in_backlog(&self, backlog: BacklogId) -> bool {
        let selector = self.selector;
        let may_have_key = match (backlog, &self.key_hashes) {
            (BacklogId::Key(hash), Some(hashes)) => hashes.contains(&hash),
            _ => true,
        };
        may_have_key
            && selector.matches_reason(None)
            && (selector.matches_state(MessageState::Waiting)
                || selector.matches_state(MessageState::Blocked))
    }

    fn may_be_in_page(&self, page: &Page) -> bool {
        let may_have_state = match self.selector.state {
            None => true,
            Some(MessageState::Delayed) => page.kind != PageKind::Retrying,
            Some(MessageState::Retrying) => page.kind == PageKind::Retrying,
            Some(MessageState::Waiting) => page.next.at <= self.queue.now,
            Some(_) => false,
        };
        let has_all_hashes = self.queue.has_key_order() || !page.has_delivered;
        let may_have_key = match &self.key_hashes {
            Some(hashes) if has_all_hashes => hashes.iter().any(|key| page.may_have_key(*key)),
            _ => true,
        };
        may_have_state && may_have_key && (page.has_delivered || self.selector.matches_reason(None))
    }
}

struct Candidate {
    message: MessageMeta,
    state: MessageState,
    matches: Match,
}

/// The messages with the lowest identifiers that may be selected.
struct LowestCandidates {
    limit: usize,
    by_id: BTreeMap<Id, Candidate>,
}

impl LowestCandidates {
    fn has_room_for(&self, id: Id) -> bool {
        self.by_id.len() < self.limit
            || self
                .by_id
                .last_key_value()
                .is_some_and(|(highest, _)| id < *highest)
    }

    fn add(&mut self, message: MessageMeta, state: MessageState, matches: Match) {
        if matches != Match::No {
            self.by_id.insert(
                message.id,
                Candidate {
                    message,
                    state,
                    matches,
                },
            );
        }
        if self.by_id.len() > self.limit {
            self.by_id.pop_last();
        }
    }
}

/// An unfinished message, as far as the queue knows it without its record.
pub(crate) struct Unfinished {
    pub id: Id,
    pub job: Id,
    pub matches: Match,
    /// `None` if it was not scanned.
    pub meta: Option<MessageMeta>,
    pub message: InspectedMessage,
}

/// The queries for single messages.
pub(crate) struct Lookup<'a> {
    queue: QueueView<'a>,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(queue: QueueView<'a>) -> Self {
        Self { queue }
    }

    /// Returns the messages in memory that may be selected, with the lowest identifiers from a cursor on, in
    /// their order. `wall` is the current time.
    pub(crate) fn candidates_in_memory(
        &self,
        selector: &Selector,
        cursor: &SearchCursor,
        limit: usize,
        wall: Timestamp,
    ) -> Vec<Unfinished> {
        let queue = self.queue;
        let matcher = Matcher::new(queue, selector);
        let mut lowest = LowestCandidates {
            limit,
            by_id: BTreeMap::new(),
        };
        for (&id, entry) in &queue.state.entries {
            if id >= cursor.next && lowest.has_room_for(id) {
                lowest.add(
                    entry.message,
                    queue.state_of(entry),
                    matcher.compare_entry(entry),
                );
            }
        }
        let needs_copy = cursor.part == SearchPart::Unpaged;
        for (&id, backlog) in &queue.state.backlogs {
            let is_passed = backlog.is_sorted() && backlog.last_id() < cursor.next;
            if is_passed
                || (needs_copy && !backlog.may_have_copies())
                || !matcher.may_be_in_backlog(id)
            {
                continue;
            }
            for (index, message) in backlog.iter().enumerate() {
                if message.id < cursor.next || (needs_copy && message.copy.is_none()) {
                    continue;
                }
                if lowest.has_room_for(message.id) {
                    let state = queue.state_in_backlog(id, index);
                    lowest.add(message, state, matcher.compare(&message, state, None));
                } else if backlog.is_sorted() {
                    break;
                }
            }
        }
        let describe = |candidate: Candidate| {
            let found = match queue.entry(candidate.message.id) {
                Some(entry) => self.describe_entry(entry, wall)?,
                None => self.describe(candidate.message, candidate.state)?,
            };
            Some(Unfinished {
                matches: candidate.matches,
                ..found
            })
        };
        lowest.by_id.into_values().filter_map(describe).collect()
    }

    /// Returns the first page from an offset on that may have selected messages.
    pub(crate) fn next_page(&self, selector: &Selector, offset: i64) -> Option<Stored> {
        if let Some(job) = &selector.job {
            let jobs = self.queue.jobs().at(&job.position).ok()?;
            return self
                .pages_of_jobs(&jobs)
                .into_iter()
                .find(|page| page.offset >= offset);
        }
        let matcher = Matcher::new(self.queue, selector);
        let mut pages = self.queue.state.pages.range(Stored { offset, key: 0 }..);
        pages
            .find(|(_, page)| matcher.may_be_in_page(page))
            .map(|(stored, _)| *stored)
    }

    /// Returns the messages that are still in a page, and may be selected. `wall` is the current time.
    pub(crate) fn candidates_in_page(
        &self,
        selector: &Selector,
        page: Stored,
        entries: &[Entry],
        wall: Timestamp,
    ) -> Vec<Unfinished> {
        let matcher = Matcher::new(self.queue, selector);
        let mut candidates = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            if !self.queue.is_in_page(page, index) {
                continue;
            }
            let matches = matcher.compare_entry(entry);
            if matches != Match::No
                && let Some(found) = self.describe_entry(entry, wall)
            {
                candidates.push(Unfinished { matches, ..found });
            }
        }
        candidates
    }

    /// Returns the offsets from `first` on that were not scanned, and may have selected messages.
    pub(crate) fn unread_ranges(&self, selector: &Selector, first: Id) -> Vec<SourceRange> {
        let may_have_state = selector.matches_state(MessageState::Waiting)
            || selector.matches_state(MessageState::Delayed);
        if !may_have_state || !selector.matches_reason(None) {
            return Vec::new();
        }
        let sources = self.queue.sources;
        let mut ranges = sources.searchable_ranges();
        ranges.extend(
            sources
                .replay_ranges()
                .filter(|range| sources.is_active(range.source)),
        );
        for range in &mut ranges {
            range.offsets.start = self.queue.state.sources[&range.source].next;
            if range.source == first.source {
                range.offsets.start = range.offsets.start.max(first.offset);
            }
            range.narrow_to_positions(selector);
        }
        ranges.retain(|range| range.source >= first.source && !range.offsets.is_empty());
        ranges.sort_by_key(|range| range.source);
        ranges
    }

    pub(crate) fn pages_of_jobs(&self, jobs: &BTreeSet<Id>) -> Vec<Stored> {
        self.queue.pages_where(|page| {
            page.redriven_jobs().any(|job| jobs.contains(&job))
                || jobs.iter().any(|job| page.may_have(*job))
        })
    }

    /// Returns the unfinished messages of jobs, given those in pages. `wall` is the current time.
    pub(crate) fn messages_of_jobs(
        &self,
        jobs: &BTreeSet<Id>,
        paged: &[Entry],
        wall: Timestamp,
    ) -> Vec<Unfinished> {
        let queue = self.queue;
        let entries = jobs.iter().filter_map(|job| queue.entry(*job)).chain(paged);
        let mut found =
            Vec::from_iter(entries.filter_map(|entry| self.describe_entry(entry, wall)));
        let replayed = Vec::from_iter(queue.sources.replay_ranges());
        for job in jobs.iter().filter(|job| queue.jobs().is_in_topic(**job)) {
            found.extend(self.describe_unread(*job));
            let at = queue.sources.topic_partition_of(*job);
            if let Some(range) = replayed
                .iter()
                .find(|range| range.at == *at && range.offsets.contains(&job.offset))
            {
                found.extend(self.describe_unread(Id {
                    source: range.source,
                    offset: job.offset,
                }));
            }
        }
        // Only the others need a pass through all messages.
        let others = jobs - &BTreeSet::from_iter(found.iter().map(|message| message.job));
        if others.is_empty() {
            return found;
        }
        let offsets = BTreeSet::from_iter(others.iter().map(|job| job.offset));
        let is_sought = |message: &MessageMeta| {
            offsets.contains(&message.origin.unwrap_or(message.id).offset)
                && others.contains(&queue.jobs().of_message(message))
        };
        for entry in queue
            .state
            .entries
            .values()
            .filter(|entry| is_sought(&entry.message))
        {
            found.extend(self.describe_entry(entry, wall));
        }
        for (&id, backlog) in &queue.state.backlogs {
            for (index, message) in backlog.iter().enumerate() {
                if is_sought(&message) {
                    found.extend(self.describe(message, queue.state_in_backlog(id, index)));
                }
            }
        }
        found
    }

    /// Returns `None` if the offset was scanned or skipped.
    pub(crate) fn describe_unread(&self, id: Id) -> Option<Unfinished> {
        if !self.queue.sources.is_unread(id) {
            return None;
        }
        self.describe_job(id, self.queue.jobs().of_record(id), MessageState::Waiting)
    }

    fn describe_job(&self, id: Id, job: Id, state: MessageState) -> Option<Unfinished> {
        let message = InspectedMessage {
            replay: self
                .queue
                .sources
                .replay_of(id.source)
                .map(ToString::to_string),
            delivery_count: Some(0),
            delivery: Some(delivery_tag(id, None)),
            ..InspectedMessage::new(self.queue.jobs().position(job)?, state)
        };
        Some(Unfinished {
            id,
            job,
            matches: Match::Yes,
            meta: None,
            message,
        })
    }

    fn describe(&self, meta: MessageMeta, state: MessageState) -> Option<Unfinished> {
        let jobs = self.queue.jobs();
        let mut found = self.describe_job(meta.id, jobs.of_message(&meta), state)?;
        found.meta = Some(meta);
        found.message.timestamp = Some(meta.fingerprint.timestamp);
        if meta.origin.is_some() && state != MessageState::Dead {
            found.message.dead_letter = jobs.position(meta.id);
        }
        Some(found)
    }

    /// `wall` is the current time.
    fn describe_entry(&self, entry: &Entry, wall: Timestamp) -> Option<Unfinished> {
        let state = self.queue.state_of(entry);
        let mut found = self.describe(entry.message, state)?;
        let to_wall = |time: QueueTime| {
            wall.as_millis()
                .saturating_add(millis(time - self.queue.now))
        };
        let lease = entry.lease.as_ref();
        let message = &mut found.message;
        message.key = self.queue.key_label(entry).map(|label| ShownKey {
            text: label.into(),
            bytes: None,
        });
        message.delivery_count = Some(entry.delivery_count());
        message.delivery = Some(delivery_tag(entry.message.id, lease));
        message.worker = lease
            .and_then(|lease| lease.worker.as_deref())
            .map(str::to_owned);
        message.reason = entry.reason.as_deref().map(str::to_owned);
        if state == MessageState::InFlight {
            message.in_flight_ms =
                lease.map(|lease| (self.queue.now - lease.began).as_millis() as u64);
        }
        if let Stage::Delayed { until: at }
        | Stage::Postponed { until: at }
        | Stage::Retrying { at } = entry.stage
        {
            message.due_at = Some(to_wall(at));
        }
        Some(found)
    }

    /// Removes the messages whose entries have their records in memory, and returns those.
    pub(crate) fn take_cached(
        &self,
        messages: &mut BTreeMap<Id, MessageMeta>,
    ) -> BTreeMap<Id, Arc<Record>> {
        let cached = |id: &Id| Some((*id, Arc::clone(self.queue.cache.record(*id)?)));
        let records = BTreeMap::from_iter(messages.keys().filter_map(cached));
        messages.retain(|id, _| !records.contains_key(id));
        records
    }

    /// Returns a load for each location with records of these messages, beginning with that of the first
    /// message. Copies have a reader of their own, so they are never loaded together with others.
    pub(crate) fn plan_inspection(
        &self,
        messages: &BTreeMap<Id, MessageMeta>,
        max_bytes: u64,
    ) -> Vec<Load> {
        let mut locations = Vec::new();
        let mut offsets = BTreeMap::<RecordLocation, BTreeSet<i64>>::new();
        for address in messages.values().filter_map(|it| self.readable_address(it)) {
            if !offsets.contains_key(&address.location) {
                locations.push(address.location);
            }
            offsets
                .entry(address.location)
                .or_default()
                .insert(address.offset);
        }
        if locations.first() == Some(&RecordLocation::Copies) {
            locations.truncate(1);
        } else {
            locations.retain(|location| *location != RecordLocation::Copies);
        }
        let load = |location| {
            let wanted = offsets[&location].iter().map(|offset| *offset..offset + 1);
            let sources = self.queue.sources;
            sources.load_of(location, wanted.collect(), max_bytes)
        };
        locations.into_iter().map(load).collect()
    }

    fn readable_address(&self, message: &MessageMeta) -> Option<RecordAddress> {
        let has_source = self.queue.sources.contains(message.id.source);
        let address = has_source.then(|| self.queue.sources.address_of(message))?;
        self.queue.sources.is_readable(address).then_some(address)
    }

    /// Removes the messages that a load has covered, and returns the records that it had for them.
    pub(crate) fn take_loaded(
        &self,
        messages: &mut BTreeMap<Id, MessageMeta>,
        load: &Load,
        end: i64,
        records: &[LoadedRecord],
    ) -> BTreeMap<Id, Arc<Record>> {
        let mut found = BTreeMap::new();
        messages.retain(|_, message| {
            let Some(address) = self.readable_address(message) else {
                return false;
            };
            let is_covered = address.location == load.location && address.offset < end;
            if is_covered && let Ok(record) = self.queue.sources.find_record(message, records) {
                found.insert(message.id, record);
            }
            !is_covered
        });
        found
    }

    /// Returns the pages with messages that a replay would double. It leaves out the other ones by the
    /// delay in their records.
    pub(crate) fn pages_for_replay(&self, selection: &ReplaySelection) -> Vec<Stored> {
        let may_be_doubled = |page: &Page| {
            page.has_delivered
                || page.redriven_jobs().next().is_some()
                || (selection.includes_delayed && page.next.at <= self.queue.now + MAX_LATENESS)
        };
        self.queue.pages_where(may_be_doubled)
    }
}
