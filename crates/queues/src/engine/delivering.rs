//! Hands messages to workers, and applies their actions and the passing of time.

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::RetryPolicy;

use super::schedule::Holder;
use super::{Engine, GRACE};
use crate::state::{
    BacklogId, DeadLetterCause, Entry, Id, Lease, ReadyCause, Stage, Storing, Token, label,
};
use crate::time::QueueTime;
use crate::{Action, MAX_HOLD, Message, Outcome, Receipt};

/// How many actions are remembered, unless they would take more than a sixteenth of the state's memory.
const MAX_RECENT: usize = 2_048;
const MIN_RECENT: usize = 64;
const TIMED_OUT: &str = "the visibility timeout has ended";

/// What one request can take.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub messages: usize,
    /// The first message can exceed it.
    pub bytes: u64,
    pub visibility_ms: u32,
    pub worker: Option<&'a Arc<str>>,
}

struct RecentAction {
    receipt: Receipt,
    action: Discriminant<Action>,
}

/// The latest actions, so that a repeated one is confirmed again.
#[derive(Default)]
pub(super) struct RecentActions(VecDeque<RecentAction>);

impl RecentActions {
    pub(super) fn size(&self) -> u64 {
        (self.0.capacity() * size_of::<RecentAction>()) as u64
    }

    fn add(&mut self, receipt: Receipt, action: &Action, max_bytes: u64) {
        let fitting = max_bytes as usize / size_of::<RecentAction>();
        let most = fitting.clamp(MIN_RECENT, MAX_RECENT);
        while self.0.len() >= most {
            self.0.pop_front();
        }
        self.0.shrink_to(2 * most);
        self.0.push_back(RecentAction {
            receipt,
            action: discriminant(action),
        });
    }

    fn last_on(&self, id: Id) -> Option<&RecentAction> {
        self.0.iter().rfind(|it| it.receipt.id == id)
    }
}

impl Engine {
    /// Returns false if no message can be leased now.
    pub(crate) fn may_have_turns(&self) -> bool {
        !self.spec.is_paused && !self.indexes.schedule.is_empty()
    }

    /// Takes messages for a request. They can be sent when the next frame is written.
    pub(crate) fn lease(&mut self, wanted: Wanted<'_>) -> Vec<Message> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut free_entries = self.free_entries();
        while messages.len() < wanted.messages {
            let is_possible = |holder| free_entries > 0 || matches!(holder, Holder::Entry(_));
            let Some(holder) = self.indexes.schedule.peek(is_possible) else {
                break;
            };
            let Some(size) = self.deliverable_record(holder).map(|it| it.size()) else {
                self.indexes.schedule.take();
                continue;
            };
            if bytes + size > wanted.bytes && !messages.is_empty() {
                break;
            }
            bytes += size;
            self.indexes.schedule.take();
            messages.extend(match holder {
                Holder::Backlog(id) => {
                    free_entries -= 1;
                    self.lease_from_backlog(id, wanted)
                }
                Holder::Entry(id) => self.lease_again(id, wanted),
            });
        }
        for message in &mut messages {
            message.replay = self.replay_of(message.receipt.id.source).cloned();
        }
        self.loader.note_delivered(bytes);
        messages
    }

    /// Returns the record of a holder's message, unless its turn is stale.
    fn deliverable_record(&self, holder: Holder) -> Option<&Arc<Record>> {
        match holder {
            Holder::Backlog(id) if self.is_blocked(id) => None,
            Holder::Backlog(id) => self.prefixes.get(&id)?.first(),
            Holder::Entry(id) if self.entry(id)?.is_ready() => self.records.get(&id),
            Holder::Entry(_) => None,
        }
    }

    fn new_lease(&self, previous: Option<&Lease>, wanted: Wanted<'_>) -> Lease {
        let token = match previous {
            Some(previous) => Token {
                lease: previous.token.lease.wrapping_add(1),
                ..previous.token
            },
            None => Token {
                queue: self.state.secrets.queue_number,
                message: fastrand::u32(..),
                lease: 0,
            },
        };
        Lease {
            token,
            began: self.now,
            visibility_ms: wanted.visibility_ms,
            worker: wanted.worker.cloned(),
        }
    }

    fn lease_from_backlog(&mut self, id: BacklogId, wanted: Wanted<'_>) -> Option<Message> {
        let (summary, record) = self.take_first(id)?;
        let entry = Entry {
            lease: Some(self.new_lease(None, wanted)),
            ..Entry::new(summary, Stage::Sending)
        };
        let message = message_of(&entry, &record);
        self.put(entry, Some(record));
        message
    }

    fn lease_again(&mut self, id: Id, wanted: Wanted<'_>) -> Option<Message> {
        let lease = self.new_lease(self.entry(id)?.lease.as_ref(), wanted);
        self.modify(id, |entry| {
            entry.stage = Stage::Sending;
            entry.lease = Some(lease);
        });
        message_of(self.entry(id)?, self.records.get(&id)?)
    }

    /// Returns the lease of a message if the worker with this receipt has it.
    pub(crate) fn open_lease(&self, receipt: Receipt) -> Option<&Lease> {
        let lease = self.entry(receipt.id)?.open_lease();
        lease.filter(|it| it.token == receipt.token)
    }

    /// Records that a worker has its response. This counts the delivery, and starts its time.
    pub(crate) fn sent(&mut self, receipt: Receipt) {
        let Some(lease) = self.open_lease(receipt) else {
            return;
        };
        let deadline = self.now.after(lease.visibility());
        if !matches!(
            self.state.entries[&receipt.id].stage,
            Stage::InFlight { .. }
        ) {
            self.modify(receipt.id, |entry| {
                entry.stage = Stage::InFlight { deadline };
                entry.deliveries = entry.deliveries.saturating_add(1);
            });
        }
    }

    /// Takes a message back that has not reached its worker. Its delivery does not count.
    pub(crate) fn take_back(&mut self, receipt: Receipt) {
        self.end_lease(receipt, self.ready(ReadyCause::Returned));
    }

    /// Takes a message back whose worker may be working on it. Its delivery does not count, but an
    /// ordered message first waits for its visibility timeout.
    pub(crate) fn abandon(&mut self, receipt: Receipt) {
        let Some(lease) = self.open_lease(receipt) else {
            return;
        };
        let entry = &self.state.entries[&receipt.id];
        if self.order_key(&entry.message).is_none() {
            return self.take_back(receipt);
        }
        let until = match entry.stage {
            Stage::InFlight { deadline: end } | Stage::Unconfirmed { until: end } => end,
            _ => self.now.after(lease.visibility()),
        };
        self.end_lease(receipt, Stage::Unconfirmed { until });
    }

    /// Takes a message back that cannot be sent now, and lets others go first.
    pub(crate) fn defer(&mut self, receipt: Receipt) {
        self.end_lease(receipt, self.ready(ReadyCause::Retry));
    }

    fn end_lease(&mut self, receipt: Receipt, stage: Stage) {
        if self.open_lease(receipt).is_some() {
            self.modify(receipt.id, |entry| {
                if let Stage::InFlight { .. } = entry.stage {
                    entry.deliveries -= 1;
                }
                entry.stage = stage;
            });
        }
    }

    pub(super) fn ready(&self, cause: ReadyCause) -> Stage {
        Stage::Ready {
            since: self.now,
            cause,
        }
    }

    /// Applies a worker's action. The outcome holds when the next frame is written.
    pub(crate) fn finish(&mut self, receipt: Receipt, action: &Action) -> Outcome {
        if receipt.token.queue != self.state.secrets.queue_number {
            return Outcome::Expired;
        }
        self.sent(receipt);
        let id = receipt.id;
        let Some(entry) = self.entry(id) else {
            return self.outcome_of_repeat(receipt, action);
        };
        let Some(lease) = entry.lease.clone() else {
            return Outcome::Expired;
        };
        let is_latest = lease.token == receipt.token;
        // The work was done, although too late.
        let is_late_ack =
            *action == Action::Acknowledge && lease.token.message == receipt.token.message;
        match entry.stage {
            Stage::InFlight { .. } | Stage::Overdue { .. } if is_latest => {}
            _ if entry.open_lease().is_some() => return Outcome::Expired,
            _ if is_late_ack && !entry.is_dead() => {}
            _ => return self.outcome_of_repeat(receipt, action),
        }
        match action {
            Action::Acknowledge => {
                self.totals.finished += 1;
                self.end(id);
            }
            Action::Extend(time) => {
                let deadline = self.now.after(*time).min(lease.began + MAX_HOLD);
                self.set_stage(id, Stage::InFlight { deadline });
                return Outcome::Confirmed;
            }
            Action::Reject(reason) => {
                self.totals.failed += 1;
                self.note_reason(id, reason.as_deref());
                self.make_dead(id, DeadLetterCause::Rejected);
            }
            Action::Fail { min_delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.fail(id, *min_delay);
            }
            Action::Unavailable { min_delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.modify(id, |entry| entry.deliveries -= 1);
                self.retry_after_backoff(id, *min_delay);
            }
            Action::Postpone { delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.postpone(id, *delay);
            }
        }
        self.recent.add(receipt, action, self.limits.state / 16);
        Outcome::Confirmed
    }

    /// Returns the outcome of an action on a message that no worker has.
    fn outcome_of_repeat(&self, receipt: Receipt, action: &Action) -> Outcome {
        let id = receipt.id;
        if let Some(last) = self.recent.last_on(id) {
            let is_same = last.receipt == receipt && last.action == discriminant(action);
            return if is_same {
                Outcome::Confirmed
            } else {
                Outcome::Expired
            };
        }
        let may_be_unfinished = self.state.entries.contains_key(&id)
            || self.state.pages.values().any(|page| page.may_have(id));
        match action {
            Action::Acknowledge | Action::Reject(_) if !may_be_unfinished => Outcome::Finished,
            _ => Outcome::Expired,
        }
    }

    /// Keeps the reason for a failure, and the label of the key while the record is at hand.
    pub(super) fn note_reason(&mut self, id: Id, reason: Option<&str>) {
        let key = self.records.get(&id).and_then(|it| it.key.as_deref());
        let key_label = key.map(label);
        let reason = reason.map(|it| String::from_iter(it.chars().take(Action::MAX_REASON_LENGTH)));
        self.modify(id, |entry| {
            entry.key_label = key_label.or(entry.key_label.take());
            entry.reason = reason.map(Arc::from).or(entry.reason.take());
        });
    }

    fn has_no_delivery_left(&self, id: Id) -> bool {
        let deliveries = self.state.entries[&id].deliveries;
        self.spec.retry.max_deliveries.is_reached(deliveries)
    }

    fn fail(&mut self, id: Id, min_delay: Duration) {
        if self.has_no_delivery_left(id) {
            self.totals.failed += 1;
            self.make_dead(id, DeadLetterCause::MaxDeliveries);
        } else {
            self.retry_after_backoff(id, min_delay);
        }
    }

    fn retry_after_backoff(&mut self, id: Id, min_delay: Duration) {
        self.totals.failed += 1;
        let now = self.now;
        let failures = self.state.entries[&id].failures.saturating_add(1);
        // The jitter also separates a message that crashes its worker from those delivered with it.
        let jitter = 1.0 + RetryPolicy::JITTER * (2.0 * fastrand::f64() - 1.0);
        let backoff = self.spec.retry.backoff(failures).mul_f64(jitter);
        self.modify(id, |entry| {
            entry.failures = failures;
            entry.first_failure.get_or_insert(now);
            entry.stage = Stage::Retrying {
                at: now.after(backoff.max(min_delay)),
            };
        });
    }

    fn postpone(&mut self, id: Id, delay: Duration) {
        let until = self.now.after(delay);
        let stage = if delay.is_zero() {
            self.ready(ReadyCause::Retry)
        } else if self.order_key(&self.state.entries[&id].message).is_some() {
            Stage::Postponed { until }
        } else if self.is_replayed(id.source) {
            // In a page, its replay could not find it.
            Stage::Postponed { until }
        } else {
            Stage::Delayed { until }
        };
        self.modify(id, |entry| {
            entry.deliveries -= 1;
            entry.stage = stage;
        });
    }

    pub(super) fn make_dead(&mut self, id: Id, cause: DeadLetterCause) {
        self.modify(id, |entry| {
            entry.stage = Stage::Dead { cause };
            entry.storing = Storing::AsUsual;
        });
    }

    /// Ends the backoff of all messages that wait for one. Returns their number.
    pub(crate) fn retry_now(&mut self) -> u64 {
        let timers = self.indexes.timers.iter().map(|it| it.id);
        let retrying = Vec::from_iter(timers.filter(|id| {
            matches!(self.state.entries[id].stage, Stage::Retrying { .. })
                && self.is_active(id.source)
        }));
        for id in &retrying {
            self.set_stage(*id, self.ready(ReadyCause::Retry));
        }
        retrying.len() as u64
    }

    /// Returns whether a message that is due at this time must wait for one in a page.
    pub(super) fn has_earlier_reminder(&self, due: QueueTime) -> bool {
        let first_page = self.indexes.pages.first();
        self.has_key_order() && first_page.is_some_and(|it| it.next.at <= due)
    }

    /// Makes the delayed messages that are due ready, or puts them behind their keys. That happens in the
    /// order of their times and offsets, unless there is no memory to load the earlier ones.
    pub(super) fn end_delays(&mut self) {
        while let Some(&due) = self.indexes.delayed.first().filter(|it| it.at <= self.now) {
            let is_behind_page = self.indexes.pages.first().is_some_and(|it| it.next < due);
            if is_behind_page && self.has_key_order() && self.has_memory_for_page() {
                break;
            }
            let message = self.state.entries[&due.id].message;
            match self.order_key(&message) {
                Some(key) if self.has_messages(key) => {
                    let backlog = BacklogId::Key(key);
                    let record = self.records.get(&due.id).cloned();
                    let labels = self.labels(backlog, record.as_deref());
                    self.remove_entry(due.id);
                    self.join(backlog, message, labels, record);
                }
                _ => {
                    let ready = Stage::Ready {
                        since: due.at,
                        cause: ReadyCause::Due,
                    };
                    self.set_stage(due.id, ready);
                }
            }
        }
    }

    /// Ends the stages that are due. Returns how many messages have timed out.
    pub(crate) fn advance(&mut self) -> u64 {
        self.end_delays();
        let mut timed_out = 0;
        while let Some(id) = self.first_due_timer() {
            match self.state.entries[&id].stage {
                Stage::InFlight { .. } => {
                    timed_out += 1;
                    self.time_out(id);
                }
                Stage::Overdue { .. } => self.give_up(id),
                Stage::Retrying { .. } => self.set_stage(id, self.ready(ReadyCause::Retry)),
                Stage::Postponed { .. } => self.set_stage(id, self.ready(ReadyCause::Due)),
                _ => self.set_stage(id, self.ready(ReadyCause::Returned)),
            }
        }
        timed_out
    }

    /// Fails the last delivery of a message on behalf of its worker, which learns that it is too late.
    fn give_up(&mut self, id: Id) {
        let failure = Action::Fail {
            min_delay: Duration::ZERO,
            reason: None,
        };
        if let Some(lease) = &self.state.entries[&id].lease {
            let token = lease.token;
            self.recent
                .add(Receipt { id, token }, &failure, self.limits.state / 16);
        }
        self.fail(id, Duration::ZERO);
    }

    fn first_due_timer(&self) -> Option<Id> {
        let first = self.indexes.timers.first()?;
        (first.at <= self.now).then_some(first.id)
    }

    fn time_out(&mut self, id: Id) {
        self.note_reason(id, Some(TIMED_OUT));
        if self.has_no_delivery_left(id) {
            let until = self.now.after(GRACE);
            self.set_stage(id, Stage::Overdue { until });
        } else {
            self.retry_after_backoff(id, Duration::ZERO);
        }
    }

    /// Returns when something is due next, other than what is due already.
    pub(crate) fn next_due(&self) -> Option<QueueTime> {
        let indexes = &self.indexes;
        let sets = [
            &indexes.timers,
            &indexes.delayed,
            &indexes.to_copy,
            &indexes.dead_letters,
        ];
        let messages = sets.into_iter().filter_map(|it| Some(it.first()?.at));
        let page = indexes.pages.first().map(|it| it.next.at);
        let all = messages.chain(page).chain([self.loader.next_eviction()]);
        all.filter(|at| *at > self.now).min()
    }
}

fn message_of(entry: &Entry, record: &Arc<Record>) -> Option<Message> {
    Some(Message {
        record: Arc::clone(record),
        receipt: Receipt {
            id: entry.message.id,
            token: entry.lease.as_ref()?.token,
        },
        replay: None,
        delivery_count: entry.delivery_count(),
        failures: entry.failures,
    })
}
