//! Finds unfinished messages for operators. Nothing here changes the state.

use std::collections::{BTreeMap, BTreeSet};

use sluice_kafka::Record;
use sluice_types::{Offset, Timestamp, TopicName};

use super::{Engine, Load, LoadedRecord, SourceRange};
use crate::message::deliver_at;
use crate::state::{
    BacklogId, Entry, Id, KeyHash, Page, SourceKind, Stage, Stored, Summary, label,
};
use crate::time::{QueueTime, millis};
use crate::{Error, InspectedMessage, MessageState, Position};

/// The unfinished messages to find.
pub(crate) enum Sought {
    /// Those with one of these hashes, or without a hash and with this label.
    Key {
        hashes: Vec<KeyHash>,
        label: Box<str>,
    },
    State(MessageState),
    Ids(BTreeSet<Id>),
}

/// An unfinished message, as far as the queue knows it without its record.
pub(crate) struct Unfinished {
    pub id: Id,
    /// `None` if it was not scanned.
    pub summary: Option<Summary>,
    pub message: InspectedMessage,
}

impl Engine {
    pub(crate) fn sought_key(&self, key: &str) -> Sought {
        Sought::Key {
            hashes: self.key_hashes(key),
            label: label(key.as_bytes()),
        }
    }

    /// Returns the hashes that a key has in the queue's topics.
    pub(crate) fn key_hashes(&self, key: &str) -> Vec<KeyHash> {
        let topics = self.spec.topics.iter();
        topics.map(|it| self.key_hash(it, key.as_bytes())).collect()
    }

    /// Returns the offsets of the records that the queue's topics have.
    pub(crate) fn topic_ranges(&self) -> Vec<SourceRange> {
        let existing = self.topic_sources().filter(|it| it.view.exists);
        existing
            .map(|it| SourceRange {
                source: it.id,
                at: it.source.at.clone(),
                offsets: it.view.first..it.view.end,
            })
            .collect()
    }

    /// Does the same, but ends before an open transaction that the scan waits for.
    pub(crate) fn searchable_ranges(&self) -> Vec<SourceRange> {
        let mut ranges = self.topic_ranges();
        for range in &mut ranges {
            let next = self.state.sources[&range.source].next;
            if self.views[&range.source].ended_at == Some(next) {
                range.offsets.end = next;
            }
        }
        ranges
    }

    /// Returns all offsets of the dead-letter topic, including those that were redriven or discarded.
    pub(crate) fn all_dead_letter_ranges(&self) -> Vec<SourceRange> {
        let mut ranges = self.dead_letter_ranges();
        for range in &mut ranges {
            range.offsets.start = self.views[&range.source].first;
        }
        ranges
    }

    pub(crate) fn has_scanned(&self, ranges: &[SourceRange]) -> bool {
        let mut all = ranges.iter();
        all.all(|it| self.state.sources[&it.source].next >= it.offsets.end)
    }

    /// Returns the identifiers that a message at a position can have: as a new and as a replayed message,
    /// or else as the redriven message of the dead letter there.
    pub(crate) fn ids_at(&self, position: &Position) -> Result<Vec<Id>, Error> {
        let offset = position.offset.get();
        let is_dead_letter = position.at.topic == self.spec.dead_letter_topic;
        let mut ids = Vec::new();
        if !is_dead_letter {
            ids.push(self.identify(&position.at, offset)?);
        }
        for (&source, candidate) in &self.state.sources {
            let may_have = match candidate.kind {
                SourceKind::Redriven { .. } => is_dead_letter,
                SourceKind::Replayed { end, .. } => offset < end,
                SourceKind::Topic | SourceKind::DeadLetters => false,
            };
            if may_have && candidate.at == position.at {
                ids.push(Id { source, offset });
            }
        }
        Ok(ids)
    }

    /// Returns the identifier that the message of a dead letter has if it is redriven.
    pub(crate) fn redriven_id(&self, dead_letter: Id, topic: &TopicName) -> Option<Id> {
        let kind = SourceKind::Redriven {
            from: dead_letter.source,
            topic: topic.clone(),
        };
        let (&source, _) = self.state.sources.iter().find(|(_, it)| it.kind == kind)?;
        Some(Id {
            source,
            offset: dead_letter.offset,
        })
    }

    pub(super) fn state_of(&self, entry: &Entry) -> MessageState {
        match entry.stage {
            Stage::Delayed { until } | Stage::Postponed { until } if until > self.now => {
                MessageState::Delayed
            }
            Stage::Delayed { .. } | Stage::Postponed { .. } | Stage::Ready { .. } => {
                MessageState::Waiting
            }
            Stage::Sending
            | Stage::Unconfirmed { .. }
            | Stage::InFlight { .. }
            | Stage::Overdue { .. } => MessageState::InFlight,
            Stage::Retrying { .. } => MessageState::Retrying,
            Stage::Dead { .. } => MessageState::Dead,
        }
    }

    /// Returns the state of the message with this index in a backlog.
    pub(super) fn state_in_backlog(&self, backlog: BacklogId, index: usize) -> MessageState {
        match backlog {
            BacklogId::Key(_) if index > 0 || self.is_blocked(backlog) => MessageState::Blocked,
            _ => MessageState::Waiting,
        }
    }

    /// Returns whether an entry is sought. It may be from a page.
    pub(crate) fn is_sought(&self, sought: &Sought, entry: &Entry) -> bool {
        let is_match = match sought {
            Sought::Key { hashes, label } => match entry.message.key {
                Some(hash) => hashes.contains(&hash),
                None => self.key_label(entry).as_ref() == Some(label),
            },
            Sought::State(state) => self.state_of(entry) == *state,
            Sought::Ids(ids) => ids.contains(&entry.message.id),
        };
        is_match && self.is_active(entry.message.id.source)
    }

    /// Returns the sought messages in memory with the lowest identifiers from `first` on, in their order.
    /// `wall` is the current time.
    pub(crate) fn find_unfinished(
        &self,
        sought: &Sought,
        first: Id,
        limit: usize,
        wall: Timestamp,
    ) -> Vec<Unfinished> {
        enum Found<'a> {
            Entry(&'a Entry),
            InBacklog(Summary, MessageState),
        }
        let mut lowest = BTreeMap::new();
        let mut add = |id: Id, found| {
            let highest = lowest.last_key_value().filter(|_| lowest.len() >= limit);
            if id >= first && highest.is_none_or(|(highest, _)| id < *highest) {
                lowest.insert(id, found);
                if lowest.len() > limit {
                    lowest.pop_last();
                }
            }
        };
        for entry in self.state.entries.values() {
            if self.is_sought(sought, entry) {
                add(entry.message.id, Found::Entry(entry));
            }
        }
        let backlogs = self.state.backlogs.iter();
        for (&id, backlog) in backlogs.filter(|(id, _)| may_be_in_backlog(sought, **id)) {
            for (index, message) in backlog.iter().enumerate() {
                let state = self.state_in_backlog(id, index);
                let is_match = match sought {
                    Sought::Key { hashes, .. } => {
                        message.key.is_some_and(|it| hashes.contains(&it))
                    }
                    Sought::State(sought) => state == *sought,
                    Sought::Ids(ids) => ids.contains(&message.id),
                };
                if is_match && self.is_active(message.id.source) {
                    add(message.id, Found::InBacklog(message, state));
                }
            }
        }
        let describe = |found| match found {
            Found::Entry(entry) => self.describe_entry(entry, wall),
            Found::InBacklog(message, state) => self.describe(message.id, Some(message), state),
        };
        lowest.into_values().filter_map(describe).collect()
    }

    /// Returns the messages with these identifiers that were not scanned.
    pub(crate) fn find_unread(&self, ids: &BTreeSet<Id>) -> Vec<Unfinished> {
        let unread = ids.iter().filter(|id| self.is_unread(**id));
        unread
            .filter_map(|id| self.describe(*id, None, MessageState::Waiting))
            .collect()
    }

    /// Returns the pages that may have sought messages, in the order of their offsets.
    pub(crate) fn pages_for(&self, sought: &Sought) -> Vec<Stored> {
        let may_have = |page: &Page| match sought {
            Sought::Key { hashes, .. } => hashes.iter().any(|it| page.may_have_key(*it)),
            Sought::State(MessageState::Delayed) => true,
            Sought::State(MessageState::Waiting) => page.next.at <= self.now,
            Sought::State(_) => false,
            Sought::Ids(ids) => ids.iter().any(|id| page.may_have(*id)),
        };
        let pages = self.state.pages.iter().filter(|(_, page)| may_have(page));
        pages.map(|(stored, _)| *stored).collect()
    }

    pub(crate) fn is_in_page(&self, page: Stored, index: usize) -> bool {
        let page = self.state.pages.get(&page);
        page.is_some_and(|it| !it.taken.contains(index))
    }

    fn describe(
        &self,
        id: Id,
        summary: Option<Summary>,
        state: MessageState,
    ) -> Option<Unfinished> {
        let source = self.state.sources.get(&id.source)?;
        let position = Position {
            at: source.at.clone(),
            offset: Offset::new(id.offset).ok()?,
        };
        let is_redriven = matches!(source.kind, SourceKind::Redriven { .. });
        let timestamp = summary.map(|it| it.fingerprint.timestamp);
        let message = InspectedMessage {
            dead_letter: is_redriven.then(|| position.clone()),
            replay: self.replay_of(id.source).map(|it| it.to_string()),
            timestamp: timestamp.filter(|it| *it >= 0),
            delivery_count: Some(0),
            ..InspectedMessage::new(position, state)
        };
        Some(Unfinished {
            id,
            summary,
            message,
        })
    }

    /// `wall` is the current time.
    pub(crate) fn describe_entry(&self, entry: &Entry, wall: Timestamp) -> Option<Unfinished> {
        let state = self.state_of(entry);
        let mut found = self.describe(entry.message.id, Some(entry.message), state)?;
        let to_wall = |time: QueueTime| wall.as_millis().saturating_add(millis(time - self.now));
        let lease = entry.lease.as_ref();
        let message = &mut found.message;
        message.key = self.key_label(entry).map(String::from);
        message.delivery_count = Some(entry.delivery_count());
        message.worker = lease.and_then(|it| it.worker.as_deref()).map(str::to_owned);
        message.reason = entry.reason.as_deref().map(str::to_owned);
        if state == MessageState::InFlight {
            message.in_flight_ms = lease.map(|it| (self.now - it.began).as_millis() as u64);
        }
        if let Stage::Delayed { until: at }
        | Stage::Postponed { until: at }
        | Stage::Retrying { at } = entry.stage
        {
            message.due_at = Some(to_wall(at));
        }
        Some(found)
    }

    /// Adds what the record of a message shows. Returns `None` if that is not a message after all.
    pub(crate) fn add_record(
        &self,
        unfinished: Unfinished,
        record: Option<&Record>,
        wall: Timestamp,
    ) -> Option<InspectedMessage> {
        let is_unread = unfinished.summary.is_none();
        let mut message = unfinished.message;
        let Some(record) = record else {
            return (!is_unread).then_some(message);
        };
        if is_unread && !self.takes(unfinished.id.source, record) {
            return None;
        }
        message.show_record(record);
        let due_at = deliver_at(record).filter(|it| *it > wall.as_millis());
        if is_unread && due_at.is_some() {
            message.state = MessageState::Delayed;
        }
        if message.state == MessageState::Delayed && message.delivery_count == Some(0) {
            // The queue's own time for it is rounded.
            message.due_at = due_at.or(message.due_at);
        }
        Some(message)
    }

    /// Returns the load for those messages whose records are in the same place as that of the first.
    pub(crate) fn plan_inspection(&self, messages: &[Summary], max_bytes: u64) -> Option<Load> {
        let mut positions = messages
            .iter()
            .filter_map(|it| self.readable_position(it))
            .peekable();
        let place = positions.peek()?.place;
        let offsets =
            BTreeSet::from_iter(positions.filter(|it| it.place == place).map(|it| it.offset));
        let wanted = offsets.into_iter().map(|it| it..it + 1).collect();
        Some(self.load_of(place, wanted, max_bytes))
    }

    fn readable_position(&self, message: &Summary) -> Option<super::loading::Position> {
        let has_source = self.has_source(message.id.source);
        let position = has_source.then(|| self.position_of(message))?;
        self.is_readable(position).then_some(position)
    }

    /// Removes the messages that a load has covered, and calls `found` for those that have a record.
    pub(crate) fn match_inspected(
        &self,
        messages: &mut Vec<Summary>,
        load: &Load,
        end: i64,
        records: &[LoadedRecord],
        mut found: impl FnMut(Id, &Record),
    ) {
        messages.retain(|message| {
            let Some(position) = self.readable_position(message) else {
                return false;
            };
            let is_covered = position.place == load.place && position.offset < end;
            if is_covered && let Ok(record) = self.find_record(message, records) {
                found(message.id, &record);
            }
            !is_covered
        });
    }
}

fn may_be_in_backlog(sought: &Sought, backlog: BacklogId) -> bool {
    match (sought, backlog) {
        (Sought::Key { hashes, .. }, BacklogId::Key(hash)) => hashes.contains(&hash),
        (Sought::Key { .. }, BacklogId::Lane { .. }) => true,
        (Sought::State(MessageState::Blocked), BacklogId::Key(_)) => true,
        (Sought::State(state), _) => *state == MessageState::Waiting,
        (Sought::Ids(ids), BacklogId::Lane { source, .. }) => {
            ids.iter().any(|it| it.source == source)
        }
        (Sought::Ids(ids), BacklogId::Key(_)) => !ids.is_empty(),
    }
}
