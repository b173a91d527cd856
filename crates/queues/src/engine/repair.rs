//! Applies the actions of operators to single messages, and says what a consumer would make of the
//! queue's offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_kafka::Record;
use sluice_types::Timestamp;

use super::{Engine, SourceRange};
use crate::message::deliver_at;
use crate::state::{DeadLetterCause, Entry, Id, KeyHash, ReadyCause, Stage, Stored, Summary};
use crate::{CommittedOffsets, Error, Intervened, Intervention, MessageState};

/// The offsets to commit, with the counts that follow from the state.
pub(crate) struct Handover {
    pub committed: CommittedOffsets,
    /// The offsets that the queue has scanned, and that a consumer would read.
    pub scanned: Vec<SourceRange>,
}

/// Returns whether an entry was produced with a delay and with one of these keys, and still waits.
fn is_reminder_of(entry: &Entry, keys: &[KeyHash]) -> bool {
    let has_key = entry.message.key.is_some_and(|it| keys.contains(&it));
    has_key && entry.lease.is_none() && matches!(entry.stage, Stage::Delayed { .. })
}

impl Engine {
    /// Applies an action to a message that is not in a page. `unread` is its record if it was not scanned
    /// a moment ago, and `wall` is the current time.
    pub(crate) fn intervene(
        &mut self,
        id: Id,
        intervention: &Intervention,
        unread: Option<Record>,
        wall: Timestamp,
    ) -> Result<Intervened, Error> {
        let unread = unread.filter(|it| self.is_unread(id) && self.takes(id.source, it));
        let mut in_backlog = None;
        let state = if let Some(entry) = self.entry(id) {
            self.state_of(entry)
        } else if let Some(record) = &unread {
            match deliver_at(record) {
                Some(time) if time > wall.as_millis() => MessageState::Delayed,
                _ => MessageState::Waiting,
            }
        } else if let Some((backlog, message)) = self.find_in_backlogs(id) {
            in_backlog = Some((backlog, message));
            let is_first = self.state.backlogs[&backlog].first() == Some(message);
            self.state_in_backlog(backlog, usize::from(!is_first))
        } else {
            MessageState::Finished
        };
        // Earlier messages of its key may not have been scanned either.
        let may_overtake =
            self.has_key_order() && unread.as_ref().is_some_and(|it| it.key.is_some());
        let is_applied = match (intervention, state) {
            (_, MessageState::Dead | MessageState::Finished) => {
                return Ok(Intervened {
                    is_applied: false,
                    state: MessageState::Finished,
                });
            }
            (Intervention::RunNow, _) if may_overtake => false,
            (Intervention::RunNow, MessageState::Delayed | MessageState::Retrying)
            | (Intervention::TakeBack, MessageState::InFlight)
            | (Intervention::Reject(_), _) => true,
            (Intervention::RunNow | Intervention::TakeBack, _) => false,
        };
        if is_applied {
            // It needs an entry, in a stage that does not take its key.
            let due = Stage::Delayed { until: self.now };
            if let Some(record) = unread {
                self.skip(id)?;
                let entry = Entry::new(self.summarize(id, &record), due);
                self.put(entry, Some(Arc::new(record)));
            } else if let Some((backlog, message)) = in_backlog {
                // The entry keeps the copy.
                let without_copy = Summary {
                    copy: None,
                    ..message
                };
                self.remove_from_backlog(backlog, &without_copy);
                self.put(Entry::new(message, due), None);
            }
            self.apply_intervention(id, intervention);
        }
        Ok(Intervened { is_applied, state })
    }

    fn apply_intervention(&mut self, id: Id, intervention: &Intervention) {
        match intervention {
            Intervention::RunNow => {
                let stage = match self.state.entries[&id].stage {
                    // It joins the end of its key's backlog, like any message that is due.
                    Stage::Delayed { .. } => Stage::Delayed { until: self.now },
                    _ => self.ready(ReadyCause::Retry),
                };
                self.set_stage(id, stage);
                self.end_delays();
            }
            Intervention::TakeBack => {
                let ready = self.ready(ReadyCause::Returned);
                self.modify(id, |entry| {
                    entry.deliveries = entry.delivery_count().saturating_sub(1);
                    entry.stage = ready;
                });
            }
            Intervention::Reject(reason) => {
                self.note_reason(id, reason.as_deref());
                self.make_dead(id, DeadLetterCause::Rejected);
            }
        }
    }

    /// Ends the reminders with these keys that are not in pages. Returns their number.
    pub(crate) fn cancel_reminders(&mut self, keys: &[KeyHash]) -> u64 {
        let reminders = self
            .state
            .entries
            .values()
            .filter(|it| is_reminder_of(it, keys));
        let ids = Vec::from_iter(reminders.map(|it| it.message.id));
        self.end_all(&ids)
    }

    /// Does the same for those in a page that was read.
    pub(crate) fn cancel_paged(
        &mut self,
        page: Stored,
        entries: &[Entry],
        keys: &[KeyHash],
    ) -> u64 {
        let ids = self.unpage(page, entries, |it| is_reminder_of(it, keys));
        self.end_all(&ids)
    }

    fn end_all(&mut self, ids: &[Id]) -> u64 {
        for id in ids {
            self.end(*id);
        }
        ids.len() as u64
    }

    pub(crate) fn plan_handover(&self) -> Handover {
        let mut committed = CommittedOffsets {
            offsets: self.progress(),
            in_flight: 0,
            repeated: 0,
            skipped: self.unread_of_replay(),
        };
        let mut scanned = BTreeMap::new();
        for known in self.topic_sources() {
            let Some(offset) = committed.offsets.get(&known.source.at) else {
                continue;
            };
            let offsets = offset.get()..known.source.next;
            let cancelled = known.source.skipped.iter().map(|it| it.end - it.start);
            committed.repeated +=
                (offsets.end - offsets.start + cancelled.sum::<i64>()).cast_unsigned();
            let range = SourceRange {
                source: known.id,
                at: known.source.at.clone(),
                offsets,
            };
            scanned.insert(known.id, range);
        }
        let mut count = |id: Id, is_delayed: bool| {
            let is_read = scanned
                .get(&id.source)
                .is_some_and(|it| id.offset >= it.offsets.start);
            committed.repeated -= u64::from(is_read);
            committed.skipped += u64::from(is_delayed || !is_read);
        };
        let entries = self.state.entries.values();
        let mut in_flight = 0;
        for entry in entries.filter(|it| !it.is_dead() && self.is_active(it.message.id.source)) {
            let state = self.state_of(entry);
            in_flight += u64::from(state == MessageState::InFlight);
            count(entry.message.id, state == MessageState::Delayed);
        }
        let waiting = self.state.backlogs.values().flat_map(|it| it.iter());
        for message in waiting.filter(|it| self.is_active(it.id.source)) {
            count(message.id, false);
        }
        committed.in_flight = in_flight;
        committed.skipped += self.state.pages.values().map(|it| it.len()).sum::<u64>();
        Handover {
            committed,
            scanned: scanned.into_values().collect(),
        }
    }
}
