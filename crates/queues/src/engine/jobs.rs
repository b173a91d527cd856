//! Relates messages and positions to jobs.
//!
//! A *job* is a record of one of the queue's topics, and has the identifier of its first message. A redrive
//! or a replay gives it another message. Operators only ever see the position of the job.

use std::collections::BTreeSet;

use sluice_types::{Offset, TopicName, TopicPartition};

use super::view::QueueView;
use crate::state::{Ending, Id, MessageMeta, Source, SourceId, SourceKind};
use crate::{Error, JobPosition, MessageState, OffsetRange, Position};

/// The queries about jobs.
#[derive(Clone, Copy)]
pub(crate) struct Jobs<'a> {
    queue: QueueView<'a>,
}

impl<'a> Jobs<'a> {
    pub(super) fn new(queue: QueueView<'a>) -> Self {
        Self { queue }
    }

    /// Returns the sources that a partition has had, the oldest first.
    fn sources_of(self, at: &TopicPartition) -> impl Iterator<Item = (&'a SourceId, &'a Source)> {
        let sources = self.queue.state.sources.iter();
        sources.filter(move |(_, source)| source.kind == SourceKind::Topic && source.at == *at)
    }

    pub(crate) fn of_message(self, message: &MessageMeta) -> Id {
        match message.origin {
            Some(job) => job,
            None if self.queue.sources.is_replayed(message.id.source) => self.of_record(message.id),
            None => message.id,
        }
    }

    /// Returns the job of a record that was read from a topic. The jobs before a truncation stay with the
    /// source that had them.
    pub(crate) fn of_record(self, Id { source, offset }: Id) -> Id {
        let latest = self.queue.sources.partition(source).origin();
        let mut sources = self.sources_of(&self.queue.state.sources[&latest].at);
        let first = sources.find(|(_, source)| source.still_has(offset));
        Id {
            source: first.map_or(latest, |(id, _)| latest.min(*id)),
            offset,
        }
    }

    pub(crate) fn position(self, job: Id) -> Option<Position> {
        Some(Position {
            at: self.queue.state.sources.get(&job.source)?.at.clone(),
            offset: Offset::new(job.offset).ok()?,
        })
    }

    /// Returns false if the record that is now at the position of a job would be that of another.
    pub(crate) fn is_in_topic(self, job: Id) -> bool {
        self.queue.state.sources[&job.source].still_has(job.offset)
    }

    /// Returns the jobs that have had a position, of which there is at least one.
    pub(crate) fn at(self, position: &Position) -> Result<BTreeSet<Id>, Error> {
        let at = &position.at;
        let offset = position.offset.get();
        let current = self
            .queue
            .sources
            .of_topics()
            .find(|known| known.source.at == *at);
        let end = current.map_or(0, |known| known.partition.end);
        if !self.queue.spec.topics.contains(&at.topic) || self.sources_of(at).next().is_none() {
            return Err(Error::MessageNotFound(format!(
                "the queue does not read {at}"
            )));
        }
        let mut jobs = BTreeSet::new();
        for (&id, source) in self.sources_of(at) {
            let is_last = source.still_has(offset);
            let job = Id { source: id, offset };
            if offset < source.next || self.ending(job).is_some() || (is_last && offset < end) {
                jobs.insert(job);
            }
            if is_last {
                break;
            }
        }
        if jobs.is_empty() {
            let reason = format!("{at} has no offset {offset}: it ends before {end}");
            return Err(Error::MessageNotFound(reason));
        }
        Ok(jobs)
    }

    /// Does the same, but refuses several jobs unless a timestamp can tell them apart.
    pub(crate) fn for_action(self, job: &JobPosition) -> Result<BTreeSet<Id>, Error> {
        let jobs = self.at(&job.position)?;
        if jobs.len() > 1 && job.timestamp.is_none() {
            return Err(Error::AmbiguousPosition(job.position.clone()));
        }
        Ok(jobs)
    }

    /// Refuses a range with a position that several jobs have had.
    pub(crate) fn check_unambiguous(self, range: &OffsetRange) -> Result<(), Error> {
        let at = &range.first.at;
        // The offsets that a source shares with its successor begin where it was replaced.
        let replaced = self
            .sources_of(at)
            .filter_map(|(_, source)| Offset::new(source.replaced_from?).ok());
        for offset in replaced.filter(|offset| *offset < range.until) {
            let position = Position {
                at: at.clone(),
                offset: offset.max(range.first.offset),
            };
            if self.at(&position).is_ok_and(|jobs| jobs.len() > 1) {
                return Err(Error::AmbiguousPosition(position));
            }
        }
        Ok(())
    }

    pub(crate) fn ending(self, job: Id) -> Option<Ending> {
        self.queue.state.endings.of(job)
    }

    /// Returns what is certain about a job without an unfinished message.
    pub(crate) fn final_state(self, job: Id) -> MessageState {
        let has_all_dead_letters =
            self.queue.state.losses.dead_letters == 0 && !self.has_had_other_dead_letter_topic();
        match self.ending(job) {
            Some(Ending::Acknowledged) => MessageState::Acknowledged,
            Some(Ending::Cancelled) => MessageState::Cancelled,
            Some(Ending::Discarded) => MessageState::Discarded,
            Some(Ending::Lost) => MessageState::Lost,
            Some(Ending::Dead) if has_all_dead_letters => MessageState::Dead,
            Some(Ending::Dead | Ending::Redriven) | None => MessageState::Ended,
        }
    }

    /// Does the same for a job of which the dead-letter topic has no open dead letter.
    pub(crate) fn final_state_without_dead_letter(self, job: Id) -> MessageState {
        if self.ending(job) == Some(Ending::Dead) && !self.has_had_other_dead_letter_topic() {
            MessageState::Lost
        } else {
            self.final_state(job)
        }
    }

    fn has_had_other_dead_letter_topic(self) -> bool {
        self.queue.state.sources.values().any(|source| {
            source.kind == SourceKind::DeadLetters
                && source.at.topic != self.queue.spec.dead_letter_topic
        })
    }

    /// Returns the topics that were taken out of the queue, and may still have unfinished or dead jobs.
    pub(crate) fn removed_topics(self) -> BTreeSet<TopicName> {
        let QueueView {
            state,
            sources,
            spec,
            ..
        } = self.queue;
        let mut removed = &state.started - &spec.topics;
        // Only reading the pages and the dead letters would show their topics.
        let has_dead_letters = sources.of_dead_letters().any(|known| {
            known.partition.lacks_offsets || known.source.unread_before(known.partition.end) > 0
        });
        if removed.is_empty() || has_dead_letters || !state.pages.is_empty() {
            return removed;
        }
        let mut unfinished = BTreeSet::new();
        unfinished.extend(
            self.queue
                .messages_in_memory()
                .map(|message| message.id.source),
        );
        unfinished.extend(sources.replay_ranges().map(|range| range.source));
        removed.retain(|topic| {
            unfinished
                .iter()
                .any(|id| state.sources[id].topic() == topic)
        });
        removed
    }
}
