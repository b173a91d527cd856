//! Applies the actions of operators: cancel, purge, discard, and those on single messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use sluice_kafka::Record;
use sluice_types::{Limit, Timestamp};

use super::delivering::Deliveries;
use super::handover::paged_entries;
use super::replay::Replays;
use super::store::Store;
use crate::inspection::delivery_tag;
use crate::message::deliver_at;
use crate::state::{
    Bookkeeping, DeadLetterCause, Ending, Entry, Id, MessageMeta, OffsetSet, ReadyCause, SourceId,
    Stage,
};
use crate::{ActionResult, Cancelled, CancelledMessages, Error, Intervention, MessageState};

/// Up to this many messages leave the backlogs one by one. More cost a snapshot and the cached records.
const MAX_SINGLE_REMOVALS: usize = 16;

/// The operations that operators ask for.
pub(crate) struct Repairs<'a> {
    store: &'a mut Store,
}

impl<'a> Repairs<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store }
    }

    /// Applies an action to a message that is not in a page. `unread` is its record if it was not scanned
    /// a moment ago, and `wall` is the current time. Returns `None` if the message has ended.
    pub(crate) fn intervene(
        &mut self,
        id: Id,
        intervention: &Intervention,
        delivery: Option<&str>,
        unread: Option<Record>,
        wall: Timestamp,
    ) -> Result<Option<ActionResult>, Error> {
        let unread = unread.filter(|record| {
            self.store.sources().is_unread(id) && self.store.sources().may_take(id.source, record)
        });
        let mut in_backlog = None;
        let state = if let Some(entry) = self.store.view().entry(id) {
            self.store.view().state_of(entry)
        } else if let Some(record) = &unread {
            match deliver_at(record) {
                Some(time) if time > wall.as_millis() => MessageState::Delayed,
                _ => MessageState::Waiting,
            }
        } else if let Some((backlog, message)) = self.store.view().find_in_backlogs(id) {
            in_backlog = Some((backlog, message));
            let is_first = self.store.state().backlogs[&backlog].first() == Some(message);
            self.store
                .view()
                .state_in_backlog(backlog, usize::from(!is_first))
        } else {
            return Ok(None);
        };
        // Earlier messages of its key may not have been scanned either.
        let may_overtake = self.store.view().has_key_order()
            && unread.as_ref().is_some_and(|record| record.key.is_some());
        let entry = self.store.view().entry(id);
        let lease = entry.and_then(|entry| entry.lease.as_ref());
        let is_delivered_again = delivery.is_some_and(|seen| seen != delivery_tag(id, lease));
        let is_applied = match (intervention, state) {
            (_, MessageState::Dead) => false,
            (_, MessageState::InFlight) if is_delivered_again => false,
            (Intervention::RunNow, _) if may_overtake => false,
            (Intervention::RunNow, MessageState::Delayed | MessageState::Retrying)
            | (Intervention::TakeBack, MessageState::InFlight)
            | (Intervention::Reject(_), _) => true,
            (Intervention::RunNow | Intervention::TakeBack, _) => false,
        };
        if is_applied {
            // It needs an entry, in a stage that does not lock its key.
            let due = Stage::Delayed {
                until: self.store.now(),
            };
            if let Some(record) = unread {
                self.check_memory_to_skip()?;
                self.skip(id);
                let entry = Entry::new(self.store.view().classifier().summarize(id, &record), due);
                self.store.note_key(&entry.message, &record);
                self.store.put(entry, Some(Arc::new(record)));
            } else if let Some((backlog, message)) = in_backlog {
                // The entry keeps the copy.
                let without_copy = MessageMeta {
                    copy: None,
                    ..message
                };
                self.store.remove_from_backlog(backlog, &without_copy);
                self.store.put(Entry::new(message, due), None);
            }
            self.apply_intervention(id, intervention);
        }
        Ok(Some(ActionResult {
            applied: is_applied,
            state,
        }))
    }

    fn apply_intervention(&mut self, id: Id, intervention: &Intervention) {
        match intervention {
            Intervention::RunNow => {
                let stage = match self.store.state().entries[&id].stage {
                    // It joins the end of its key's backlog, like any message that is due.
                    Stage::Delayed { .. } => Stage::Delayed {
                        until: self.store.now(),
                    },
                    _ => Stage::Ready {
                        since: self.store.now(),
                        cause: ReadyCause::Retry,
                    },
                };
                self.store.set_stage(id, stage);
                Deliveries::new(self.store).end_delays();
            }
            Intervention::TakeBack => {
                let ready = Stage::Ready {
                    since: self.store.now(),
                    cause: ReadyCause::Returned,
                };
                self.store.modify(id, |entry| {
                    entry.deliveries = entry.delivery_count().saturating_sub(1);
                    entry.stage = ready;
                });
            }
            Intervention::Reject(reason) => {
                Deliveries::new(self.store).note_reason(id, reason.as_deref());
                Deliveries::new(self.store).make_dead(id, DeadLetterCause::Rejected);
            }
        }
    }

    /// Ends a message that is not in flight and not in a page.
    pub(crate) fn cancel(&mut self, id: Id) -> Result<Cancelled, Error> {
        if self.store.sources().is_unread(id) {
            self.check_memory_to_skip()?;
        }
        let cancelled = self.cancel_all(BTreeSet::from([id]));
        Ok(if cancelled.count > 0 {
            Cancelled::Cancelled
        } else if cancelled.in_flight > 0 {
            Cancelled::InFlight
        } else {
            Cancelled::Ended
        })
    }

    /// Does the same for many. The caller checks that there is memory for those that were not scanned.
    pub(crate) fn cancel_all(&mut self, ids: BTreeSet<Id>) -> CancelledMessages {
        let mut cancelled = CancelledMessages::default();
        let mut ended = Vec::new();
        let mut others = BTreeSet::new();
        for id in ids {
            match self.store.view().entry(id) {
                Some(entry) if self.store.view().state_of(entry) == MessageState::InFlight => {
                    cancelled.in_flight += 1
                }
                Some(entry) if entry.is_dead() => {}
                Some(entry) => {
                    ended.push(entry.message);
                    self.store.end(id);
                }
                None if self.store.sources().is_unread(id) => {
                    self.skip(id);
                    if !self.store.sources().is_replayed(id.source) {
                        self.note_ending(id, Ending::Cancelled);
                    }
                    cancelled.count += 1;
                }
                None => {
                    others.insert(id);
                }
            }
        }
        ended.extend(self.remove_from_backlogs(&others));
        self.store.note_undelivered(&ended, Ending::Cancelled);
        cancelled.count += ended.len() as u64;
        cancelled
    }

    /// Returns the messages that the backlogs had.
    fn remove_from_backlogs(&mut self, ids: &BTreeSet<Id>) -> Vec<MessageMeta> {
        let mut removed = Vec::new();
        if ids.len() <= MAX_SINGLE_REMOVALS {
            for id in ids {
                if let Some((backlog, message)) = self.store.view().find_in_backlogs(*id) {
                    self.store.remove_from_backlog(backlog, &message);
                    removed.push(message);
                }
            }
            return removed;
        }
        removed.extend(
            self.store
                .view()
                .messages_in_memory()
                .filter(|message| ids.contains(&message.id)),
        );
        self.store
            .rewrite(|state| state.retain_in_backlogs(|message| !ids.contains(&message.id)));
        for message in &removed {
            self.store.note_finished(message.id);
            self.store.discard_copy(message.copy);
        }
        removed
    }

    fn check_memory_to_skip(&self) -> Result<(), Error> {
        if self.store.capacity().free_repair_bytes() == 0 {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        Ok(())
    }

    /// Keeps an offset from being scanned.
    fn skip(&mut self, id: Id) {
        self.store.note(Bookkeeping::Skip(id));
        self.store.note_finished(id);
    }

    fn note_ending(&mut self, job: Id, ending: Ending) {
        self.store.note(Bookkeeping::Ended { job, ending });
    }

    pub(crate) fn note_discarded(&mut self, job: Id) {
        self.note_ending(job, Ending::Discarded);
    }

    /// Counts a job whose dead letter lacks its record.
    pub(crate) fn note_lost(&mut self, job: Id) {
        self.note_ending(job, Ending::Lost);
        self.store.count_deleted(1);
        let mut losses = self.store.state().losses;
        losses.dead_letters += 1;
        self.store.note(Bookkeeping::Losses(losses));
    }

    /// Lets requests for dead letters be complete again. The jobs of the lost ones would then pass for
    /// dead, so that ending is forgotten.
    pub(crate) fn discard_lost_dead_letters(&mut self) {
        let sources = self.store.sources().of_dead_letters();
        let deleted = sources.filter(|known| !known.partition.exists);
        for (id, end) in Vec::from_iter(deleted.map(|known| (known.id, known.partition.end))) {
            let count = self.store.state().sources[&id].unread_before(end);
            self.store.count_deleted(count);
            self.store.skip_to(id, end);
        }
        self.store.rewrite(|state| {
            state.losses.dead_letters = 0;
            state.endings.forget(Ending::Dead);
        });
    }

    /// Returns the jobs that a purge would end, by source. Those of replayed messages have ended before.
    fn purged_jobs(&self) -> BTreeMap<SourceId, OffsetSet> {
        let queue = self.store.view();
        let mut jobs = BTreeMap::<SourceId, OffsetSet>::new();
        for known in queue.sources.of_topics() {
            let unread = known.source.next..known.partition.end;
            jobs.insert(known.id, known.source.skipped.missing_in(unread));
        }
        let paged = paged_entries(queue).map(|entry| entry.message);
        for message in queue.messages_in_memory().chain(paged) {
            let is_dead = queue.entry(message.id).is_some_and(Entry::is_dead);
            if !is_dead && !queue.sources.is_replayed(message.id.source) {
                let job = message.origin.unwrap_or(message.id);
                jobs.entry(job.source).or_default().insert(job.offset);
            }
        }
        jobs
    }

    /// Cancels all messages up to the known ends of the topics. Dead letters are still written.
    pub(crate) fn purge(&mut self) {
        for (source, mut offsets) in self.purged_jobs() {
            offsets.compress();
            self.store.note(Bookkeeping::ManyEnded {
                source,
                offsets,
                ending: Ending::Cancelled,
            });
        }
        Replays::new(self.store).stop_replay_scan();
        for id in Vec::from_iter(self.store.sources().of_topics().map(|known| known.id)) {
            self.store
                .skip_to(id, self.store.sources().partition(id).end);
            let source = self.store.source_mut(id);
            source.finished_end = source.next;
        }
        self.store.rewrite(|state| {
            state.entries.retain(|_, entry| entry.is_dead());
            state.pages.clear();
            state.backlogs.clear();
        });
        // The truncation after this snapshot deletes the copies. If dead letters still need some, that
        // after the roll does.
        if self.store.state().copies_end > 0 {
            self.store.schedule_roll();
        }
    }

    /// Marks dead letters as redriven or discarded.
    pub(crate) fn close_dead_letters(&mut self, source: SourceId, offsets: Range<i64>) {
        if offsets.start <= self.store.state().sources[&source].next {
            // Passing those that were closed earlier frees their memory.
            let closed = &self.store.state().sources[&source].skipped;
            let mut next = offsets.end;
            while closed.contains(next) {
                next += 1;
            }
            return self.store.skip_to(source, next);
        }
        for offset in offsets {
            let id = Id { source, offset };
            if self.store.sources().is_unread(id) {
                self.store.note(Bookkeeping::Skip(id));
            }
        }
    }
}
