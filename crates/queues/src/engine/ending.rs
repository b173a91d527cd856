//! Ends messages at an operator's request, and brings dead letters back.

use std::ops::Range;

use sluice_kafka::Record;
use sluice_types::{Limit, Timestamp, TopicPartition};

use super::{Demand, Engine, SourceRange};
use crate::state::{BacklogId, Change, Id, Source, SourceId, SourceKind, Summary};
use crate::{Cancelled, Error};

/// How many messages of a backlog can be searched in the time that one byte of changes takes to replay.
const MESSAGES_PER_REPLAYED_BYTE: u64 = 4;

impl Engine {
    /// Returns the identifier of the message at a position.
    pub(crate) fn identify(&self, at: &TopicPartition, offset: i64) -> Result<Id, Error> {
        // The messages of a topic that was taken out can still be cancelled.
        let mut sources = self.current_sources();
        let known = sources.find(|it| it.source.at == *at && it.source.kind == SourceKind::Topic);
        let Some(known) = known else {
            let reason = format!("the queue does not read {at}");
            return Err(Error::MessageNotFound(reason));
        };
        let end = known.view.end;
        if offset >= end {
            let reason = format!("{at} has no offset {offset}: it ends before {end}");
            return Err(Error::MessageNotFound(reason));
        }
        // The messages before a truncation stay with the source that had them.
        let mut source = known.id;
        for (id, earlier) in self.state.sources.range(..known.id).rev() {
            if earlier.at == *at && earlier.kind == SourceKind::Topic {
                if earlier.replaced_from.is_none_or(|end| end <= offset) {
                    break;
                }
                source = *id;
            }
        }
        Ok(Id { source, offset })
    }

    pub(crate) fn is_unread(&self, id: Id) -> bool {
        let source = self.state.sources.get(&id.source);
        source.is_some_and(|it| it.is_unread(id.offset))
    }

    /// Ends a message that is not in flight and not in a page.
    pub(crate) fn cancel(&mut self, id: Id) -> Result<Cancelled, Error> {
        if self.skip(id)? {
            return Ok(Cancelled::Cancelled);
        }
        match self.entry(id) {
            Some(entry) if entry.open_lease().is_some() => return Ok(Cancelled::InFlight),
            Some(entry) if entry.is_dead() => return Ok(Cancelled::Finished),
            Some(_) => self.end(id),
            None => match self.find_in_backlogs(id) {
                Some((backlog, message)) => self.remove_from_backlog(backlog, &message),
                None => return Ok(Cancelled::Finished),
            },
        }
        Ok(Cancelled::Cancelled)
    }

    /// Searches all backlogs that may have a message.
    pub(super) fn find_in_backlogs(&self, id: Id) -> Option<(BacklogId, Summary)> {
        let mut candidates = self
            .state
            .backlogs
            .iter()
            .filter(|(backlog, _)| match backlog {
                BacklogId::Lane { source, .. } => *source == id.source,
                BacklogId::Key(_) => true,
            });
        candidates.find_map(|(backlog, messages)| {
            let message = messages.iter().find(|it| it.id == id)?;
            Some((*backlog, message))
        })
    }

    /// Ends a message in any place of a backlog.
    pub(super) fn remove_from_backlog(&mut self, backlog: BacklogId, message: &Summary) {
        // The next owner must search for it too, so this brings the next snapshot closer.
        let cost = self.state.backlogs[&backlog].len() / MESSAGES_PER_REPLAYED_BYTE;
        let until_snapshot = &mut self.unwritten.bytes_until_snapshot;
        *until_snapshot = until_snapshot.saturating_sub(cost as usize);

        self.shorten_prefix(backlog, 0);
        let id = message.id;
        self.update_backlog(backlog, |it| it.change(Change::Leave { backlog, id }));
        if let (BacklogId::Lane { .. }, Some(key)) = (backlog, self.order_key(message)) {
            self.free_key(key);
        }
        self.discard_copy(message.copy);
    }

    /// Keeps an offset from being scanned. Returns false if it was scanned or skipped before.
    pub(crate) fn skip(&mut self, id: Id) -> Result<bool, Error> {
        if !self.is_unread(id) {
            return Ok(false);
        }
        if self.free_entry_bytes() == 0 {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        self.change(Change::Skip(id));
        Ok(true)
    }

    /// Ends all messages up to the known ends of the topics. Dead letters are still written.
    pub(crate) fn purge(&mut self) {
        self.stop_replay_scan();
        for id in Vec::from_iter(self.topic_sources().map(|it| it.id)) {
            self.skip_to(id, self.views[&id].end);
        }
        self.state.entries.retain(|_, entry| entry.is_dead());
        self.state.pages.clear();
        self.state.backlogs.clear();
        self.rebuild_indexes();
        // The truncation after this snapshot deletes the copies. If dead letters still need some, that
        // after the roll does.
        self.unwritten.needs_snapshot = true;
        if self.state.copies_end > 0 {
            self.schedule_roll();
        }
    }

    /// Returns the dead letters that were not redriven or discarded, by source.
    pub(crate) fn dead_letter_ranges(&self) -> Vec<SourceRange> {
        let existing = self.dead_letter_sources().filter(|it| it.view.exists);
        existing
            .map(|it| SourceRange {
                source: it.id,
                at: it.source.at.clone(),
                offsets: it.source.next..it.view.end,
            })
            .collect()
    }

    /// Marks dead letters as redriven or discarded.
    pub(crate) fn close_dead_letters(&mut self, source: SourceId, offsets: Range<i64>) {
        if offsets.start <= self.state.sources[&source].next {
            return self.skip_to(source, offsets.end);
        }
        for offset in offsets {
            let id = Id { source, offset };
            if self.is_unread(id) {
                self.change(Change::Skip(id));
            }
        }
    }

    /// Returns the identifier of a record that the dead-letter topic has.
    pub(crate) fn identify_dead_letter(&self, at: &TopicPartition, offset: i64) -> Option<Id> {
        let known = self.dead_letter_sources().find(|it| it.source.at == *at)?;
        let id = Id {
            source: known.id,
            offset,
        };
        (known.view.first..known.view.end)
            .contains(&offset)
            .then_some(id)
    }

    /// Takes in the message of a dead letter. The caller marks that as taken. `wall` has passed.
    pub(crate) fn redrive(&mut self, dead_letter: Id, message: Record, wall: Timestamp) {
        let id = Id {
            source: self.redriven_source(dead_letter.source, &message),
            offset: dead_letter.offset,
        };
        self.admit(id, message, Demand::Busy, wall);
    }

    fn redriven_source(&mut self, from: SourceId, message: &Record) -> SourceId {
        let kind = SourceKind::Redriven {
            from,
            topic: message.topic.clone(),
        };
        if let Some((id, _)) = self.state.sources.iter().find(|(_, it)| it.kind == kind) {
            return *id;
        }
        let origin = &self.state.sources[&from];
        // Nothing is scanned from it.
        let source = Source::new(origin.at.clone(), origin.topic_id, kind, i64::MAX);
        self.add_source(source)
    }
}
