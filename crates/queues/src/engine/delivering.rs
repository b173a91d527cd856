//! Hands messages to workers, and applies their actions and the passing of time.

use std::mem::discriminant;

use sluice_types::{Limit, QueueOrder, TopicPartition};

use super::{CLASSES, Engine, GRACE_MS};
use crate::message::millis;
use crate::state::{Change, Entry, Id, Stage};
use crate::{Action, Cancelled, Error, MAX_HOLD, Message, Outcome, Receipt};

/// How many actions are remembered, unless they would take more than an eighth of the state's memory.
const MAX_RECENT: usize = 2_048;
/// A token has the prefix of its queue, 32 random bits for its message, and the number of its lease.
const TOKEN_BITS: u32 = 48;
const LEASE_BITS: u32 = 16;

/// What one request can take.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    pub messages: usize,
    /// The first message can exceed it.
    pub bytes: u64,
    pub visibility_ms: u32,
}

impl Engine {
    /// Returns the time after which `millis` have certainly passed: `now` is rounded down.
    fn after(&self, millis: i64) -> i64 {
        self.now.saturating_add(1).saturating_add(millis)
    }

    pub(crate) fn has_loaded_messages(&self) -> bool {
        self.indexes.ready.iter().any(|it| !it.loaded.is_empty())
    }

    /// Takes ready messages for a request. They can be sent when the next frame is written.
    pub(crate) fn lease(&mut self, wanted: Wanted) -> Vec<Message> {
        let (mut messages, mut bytes, mut round) = (Vec::new(), 0, Vec::new());
        while messages.len() < wanted.messages {
            let ready = &self.indexes.ready[..CLASSES];
            if round.is_empty() {
                round.extend(ready.iter().filter_map(|it| it.loaded.first().copied()));
                // In a fixed order, a round-robin balancer would send all retries to one replica.
                fastrand::shuffle(&mut round);
            }
            let Some((_, id)) = round.pop() else {
                break;
            };
            let record = self.cache[&id].0.clone();
            bytes += record.size();
            if bytes > wanted.bytes && !messages.is_empty() {
                break;
            }
            let token = match self.state.entries[&id].token {
                0 => {
                    u64::from(self.state.token_prefix) << TOKEN_BITS
                        | u64::from(fastrand::u32(..)) << LEASE_BITS
                }
                last => last >> LEASE_BITS << LEASE_BITS | u64::from((last as u16).wrapping_add(1)),
            };
            let entry = Entry {
                stage: Stage::Leased,
                due: i64::MAX,
                token,
                leased_at: self.now,
                visibility_ms: wanted.visibility_ms,
                ..self.state.entries[&id].clone()
            };
            messages.push(Message {
                record,
                receipt: Receipt { id, token },
                delivery_count: entry.deliveries.saturating_add(1),
                failures: entry.postponements,
            });
            self.put(id, Some(entry));
        }
        messages
    }

    /// Returns the entry of a message if the worker with this receipt has it.
    pub(crate) fn held(&self, receipt: Receipt) -> Option<&Entry> {
        let entry = self.state.entries.get(&receipt.id);
        entry.filter(|it| it.is_held() && it.token == receipt.token)
    }

    /// Records that a worker has its response. This counts the delivery, and starts its time.
    pub(crate) fn sent(&mut self, receipt: Receipt) {
        if let Some(entry) = self.held(receipt).filter(|it| it.stage == Stage::Leased) {
            let entry = Entry {
                stage: Stage::InFlight,
                due: self.after(entry.visibility_ms.into()),
                deliveries: entry.deliveries.saturating_add(1),
                ..entry.clone()
            };
            self.put(receipt.id, Some(entry));
        }
    }

    /// Takes a message back without counting its delivery. If the worker may be working on it, an
    /// ordered message first waits for its visibility timeout.
    pub(crate) fn take_back(&mut self, receipt: Receipt, may_have_it: bool) {
        let Some(mut entry) = self.held(receipt).cloned() else {
            return;
        };
        entry.deliveries -= u16::from(entry.stage == Stage::InFlight);
        (entry.stage, entry.due) = match (may_have_it && entry.line != 0, entry.due) {
            (true, i64::MAX) => (Stage::Leased, self.after(entry.visibility_ms.into())),
            (true, due) => (Stage::Leased, due),
            (false, _) => (Stage::Ready, 0),
        };
        self.put(receipt.id, Some(entry));
    }

    /// Takes a message back that was not sent, and lets all ready ones go first.
    pub(crate) fn defer(&mut self, receipt: Receipt) {
        if let Some(entry) = self.held(receipt).cloned() {
            self.make_ready(receipt.id, entry);
        }
    }

    /// Applies a worker's action. The outcome holds when the next frame is written.
    pub(crate) fn finish(&mut self, receipt: Receipt, action: &Action) -> Outcome {
        let id = receipt.id;
        if receipt.token >> TOKEN_BITS != u64::from(self.state.token_prefix) {
            return Outcome::Expired;
        }
        self.sent(receipt);
        let is_ack = *action == Action::Acknowledge;
        let Some(mut entry) = self.state.entries.get(&id).cloned() else {
            return self.repeat(receipt, action);
        };
        let is_own = entry.token == receipt.token;
        let was_own = entry.token >> LEASE_BITS == receipt.token >> LEASE_BITS;
        match entry.stage {
            Stage::InFlight | Stage::Overdue if is_own => {}
            Stage::Leased | Stage::InFlight => return Outcome::Expired,
            // The work was done, although too late, and no other worker has the message.
            Stage::Ready | Stage::Retry | Stage::Overdue if is_ack && was_own => {}
            _ => return self.repeat(receipt, action),
        }
        let is_last = self.spec.retry.max_deliveries.is_reached(entry.deliveries);
        match action {
            Action::Acknowledge => self.remove(id),
            Action::Extend(time) => {
                let end = entry.leased_at + millis(MAX_HOLD);
                (entry.stage, entry.due) = (Stage::InFlight, self.after(millis(*time)).min(end));
                self.put(id, Some(entry));
                return Outcome::Confirmed;
            }
            Action::Reject(reason)
            | Action::Fail { reason, .. }
            | Action::Unavailable { reason, .. }
            | Action::Postpone { reason, .. } => {
                let cut =
                    |it: &str| String::from_iter(it.chars().take(Action::MAX_REASON_LENGTH)).into();
                entry.detail = reason.as_deref().map(cut).or(entry.detail);
                if matches!(action, Action::Unavailable { .. } | Action::Postpone { .. }) {
                    entry.deliveries -= 1;
                }
                match action {
                    Action::Fail { .. } if is_last => self.bury(id, entry, Stage::Exhausted),
                    Action::Fail { min_delay, .. } | Action::Unavailable { min_delay, .. } => {
                        entry.postponements = entry.postponements.saturating_add(1);
                        let backoff = self.spec.retry.backoff(entry.postponements);
                        self.retry(id, entry, millis(backoff.max(*min_delay)));
                    }
                    Action::Postpone { delay, .. } => self.retry(id, entry, millis(*delay)),
                    _ => self.bury(id, entry, Stage::Rejected),
                }
            }
        }
        self.remember(receipt, action);
        Outcome::Confirmed
    }

    fn remember(&mut self, receipt: Receipt, action: &Action) {
        let most =
            (self.limits.state as usize / 8 / size_of::<(Receipt, u64)>()).clamp(64, MAX_RECENT);
        self.recent
            .drain(..(self.recent.len() + 1).saturating_sub(most));
        self.recent.shrink_to(2 * most);
        self.recent.push_back((receipt, discriminant(action)));
    }

    /// Returns the outcome of an action on a message that no worker has.
    fn repeat(&self, receipt: Receipt, action: &Action) -> Outcome {
        let (id, state) = (receipt.id, &self.state);
        let is_confirmed = match self.recent.iter().rfind(|it| it.0.id == id) {
            Some(last) => *last == (receipt, discriminant(action)),
            // The first request may have been stored by the previous owner.
            None => {
                *action == Action::Acknowledge
                    && !state.entries.contains_key(&id)
                    && !state.pages.values().any(|page| page.may_have(id))
            }
        };
        if is_confirmed {
            Outcome::Confirmed
        } else {
            Outcome::Expired
        }
    }

    fn retry(&mut self, id: Id, entry: Entry, delay_ms: i64) {
        let (stage, due) = (Stage::Retry, self.after(delay_ms));
        self.put(
            id,
            Some(Entry {
                stage,
                due,
                ..entry
            }),
        );
    }

    pub(crate) fn retry_now(&mut self) -> u64 {
        let retrying = self
            .state
            .entries
            .iter()
            .filter(|it| it.1.stage == Stage::Retry);
        let retrying = Vec::from_iter(retrying.map(|(id, entry)| (*id, entry.clone())));
        let count = retrying.len() as u64;
        for (id, entry) in retrying {
            self.retry(id, entry, 0);
        }
        count
    }

    fn bury(&mut self, id: Id, entry: Entry, stage: Stage) {
        self.put(
            id,
            Some(Entry {
                stage,
                retry_at: 0,
                ..entry
            }),
        );
    }

    /// Lets the delayed messages that are due join their lines, in the order of their times and offsets.
    /// They wait for earlier ones in a page, unless there is no memory for those.
    pub(super) fn end_delays(&mut self) {
        while let Some(&next) = self.indexes.delayed.first().filter(|it| it.0 <= self.now) {
            let is_behind_page = self.indexes.pages.first().is_some_and(|it| it.0 < next);
            if is_behind_page && self.spec.order == QueueOrder::Key && self.can_load_page() {
                break;
            }
            self.join_line(next.1, self.state.entries[&next.1].clone());
        }
    }

    /// Ends the stages that are due. Returns how many messages have timed out.
    pub(crate) fn advance(&mut self) -> u64 {
        self.end_delays();
        let mut timed_out = 0;
        while let Some(&(_, id)) = self.indexes.timers.first().filter(|it| it.0 <= self.now) {
            let entry = self.state.entries[&id].clone();
            timed_out += u64::from(entry.stage == Stage::InFlight);
            match entry.stage {
                Stage::InFlight if self.spec.retry.max_deliveries.is_reached(entry.deliveries) => {
                    let (stage, due) = (Stage::Overdue, self.after(GRACE_MS));
                    self.put(
                        id,
                        Some(Entry {
                            stage,
                            due,
                            ..entry
                        }),
                    );
                }
                Stage::Overdue => {
                    self.remember(
                        Receipt {
                            id,
                            token: entry.token,
                        },
                        &Action::Reject(None),
                    );
                    self.bury(id, entry, Stage::Exhausted);
                }
                _ => self.make_ready(id, entry),
            }
        }
        timed_out
    }

    /// Returns when the next timer, page, copy or dead letter is due.
    pub(crate) fn next_due(&self) -> Option<i64> {
        let indexes = &self.indexes;
        let messages = [
            &indexes.timers,
            &indexes.delayed,
            &indexes.to_copy,
            &indexes.dead_letters,
        ];
        let messages = messages.into_iter().filter_map(|it| Some(it.first()?.0));
        let page = indexes.pages.first().map(|it| it.0.0);
        messages.chain(page).filter(|due| *due > self.now).min()
    }

    /// Returns the identifier of the message at a position.
    pub(crate) fn identify(&self, at: &TopicPartition, offset: i64) -> Result<Id, Error> {
        let found = self
            .current_sources(false)
            .find(|(_, source, _)| source.at == *at);
        let Some((source, _, view)) = found else {
            return Err(Error::MessageNotFound(format!(
                "the queue does not read {at}"
            )));
        };
        match view.end {
            end if offset < end => Ok(Id { source, offset }),
            end => Err(Error::MessageNotFound(format!(
                "{at} has no offset {offset}: it ends before {end}"
            ))),
        }
    }

    /// Ends a message that is not in flight and not in a page.
    pub(crate) fn cancel(&mut self, id: Id) -> Result<Cancelled, Error> {
        let source = &self.state.sources[id.source as usize];
        if id.offset >= source.next {
            return Ok(match self.skip(id)? {
                true => Cancelled::Cancelled,
                false => Cancelled::Finished,
            });
        }
        match self.state.entries.get(&id) {
            Some(entry) if entry.is_held() => return Ok(Cancelled::InFlight),
            Some(entry) if entry.is_dead() => return Ok(Cancelled::Finished),
            Some(_) => {}
            None => {
                let mut lines = self.state.lines.iter();
                let found = lines
                    .find_map(|(line, all)| Some((*line, all.iter().find(|it| it.0 == id)?.1)));
                let Some((line, copy)) = found else {
                    return Ok(Cancelled::Finished);
                };
                self.garbage.extend(copy.map(|it| it.key));
                self.change(Change::Leave { line, id });
            }
        }
        self.remove(id);
        Ok(Cancelled::Cancelled)
    }

    /// Keeps an offset from being read. Returns false if it was read or skipped before.
    pub(crate) fn skip(&mut self, id: Id) -> Result<bool, Error> {
        if !self.is_unread(id) {
            return Ok(false);
        }
        if self.used().state >= self.limits.state {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        self.change(Change::Skip(id));
        Ok(true)
    }

    /// Ends all messages up to the known ends of the topics. Dead letters are still written.
    pub(crate) fn purge(&mut self) {
        let ends = self
            .current_sources(false)
            .map(|(source, _, view)| (source, view.end));
        for (source, end) in Vec::from_iter(ends) {
            self.read_up_to(source, end);
        }
        let state = &mut self.state;
        let ended = state.entries.extract_if(.., |_, entry| !entry.is_dead());
        self.garbage
            .extend(ended.filter_map(|(_, entry)| Some(entry.copy?.key)));
        state.pages.clear();
        state.lines.clear();
        self.cache.retain(|id, _| state.entries.contains_key(id));
        self.cache_bytes = self.cache.values().map(|it| it.0.size()).sum();
        self.needs_snapshot = true;
        self.rebuild_indexes();
    }
}
