//! Hands messages to workers, and applies their actions and the passing of time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::RetryPolicy;

use super::GRACE;
use super::limiter::{FlowLimits, Quota};
use super::overflow::Overflows;
use super::paging::Pager;
use super::store::{Class, MessageRef, Rank, Store, Turn, flow_of_entry};
use crate::dead_letters::replay_before_redrive;
use crate::state::{
    BacklogId, CopyState, DeadLetterCause, Ending, Entry, Id, Lease, MessageMeta, PageKind,
    ReadyCause, Stage, Token, label,
};
use crate::{Action, MAX_HOLD, Message, Outcome, Receipt};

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

/// The operations that move a message from stage to stage.
pub(crate) struct Deliveries<'a> {
    store: &'a mut Store,
}

impl<'a> Deliveries<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store }
    }

    /// Takes the next messages, as far as a request wants them.
    pub(super) fn lease(&mut self, wanted: Wanted<'_>) -> Vec<Message> {
        let queue = self.store.view();
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut free_entries = queue.capacity().free_entries();
        // Leases only raise ranks and use up limits, so a tenant that was passed over needs no second look.
        let mut rank = Rank::default();
        while messages.len() < wanted.messages
            && let Some(turn) = self.next_turn(rank, free_entries)
        {
            rank = turn.rank;
            let Some(size) = self.deliverable_record(turn).map(|record| record.size()) else {
                self.store.take_turn(turn.flow);
                continue;
            };
            if bytes + size > wanted.bytes && !messages.is_empty() {
                break;
            }
            bytes += size;
            self.store.take_turn(turn.flow);
            self.store.take_rate_slots(turn.flow.traffic());
            messages.extend(match turn.message {
                MessageRef::Backlog(id) => {
                    free_entries -= 1;
                    self.lease_from_backlog(id, wanted)
                }
                MessageRef::Entry(id) => self.lease_again(id, wanted),
            });
        }
        if messages.len() < wanted.messages {
            self.note_reached_limit();
        }
        let sources = self.store.sources();
        for message in &mut messages {
            if let Some(replay) = sources.replay_of(message.receipt.id.source) {
                message.replay = Some(replay.clone());
            }
        }
        messages
    }

    /// Notes for the status which limit holds the next message back, if any does.
    fn note_reached_limit(&mut self) {
        let queue = self.store.view();
        let now = queue.now;
        let limit = queue
            .scheduler
            .next_turns(Rank::default())
            .find_map(|turn| {
                let of_tenant = Quota::of_tenant(queue, turn.flow.tenant).reached_limit();
                Quota::of_queue(queue).reached_limit().or(of_tenant)
            });
        if let Some(limit) = limit {
            self.store.history_mut().note_limited(limit, now);
        }
    }

    /// Returns the first turn from a rank on that the limits and the memory allow.
    fn next_turn(&self, from: Rank, free_entries: usize) -> Option<Turn> {
        let queue = self.store.view();
        if Quota::of_queue(queue).is_used_up() {
            return None;
        }
        let limits = FlowLimits::new(queue);
        let share = queue.capacity().tenant_share(free_entries);
        queue.scheduler.next_turns(from).find(|turn| {
            let has_entry = free_entries > 0 || matches!(turn.message, MessageRef::Entry(_));
            has_entry
                && !limits.hold_back(turn.flow)
                && !share.holds_back(queue.indexes, turn.flow, turn.message)
        })
    }

    /// Returns the record of a message, unless its turn is stale.
    fn deliverable_record(&self, turn: Turn) -> Option<&Arc<Record>> {
        let queue = self.store.view();
        match turn.message {
            MessageRef::Backlog(id) if queue.indexes.is_blocked(id) => None,
            MessageRef::Backlog(id) if queue.state.next_tenant_in(id)? != turn.flow.tenant => None,
            MessageRef::Backlog(id) => queue.cache.first(id),
            MessageRef::Entry(id) if queue.entry(id)?.is_ready() => queue.cache.record(id),
            MessageRef::Entry(_) => None,
        }
    }

    fn new_lease(&self, previous: Option<&Lease>, wanted: Wanted<'_>) -> Lease {
        let token = match previous {
            Some(previous) => Token {
                lease: previous.token.lease.wrapping_add(1),
                ..previous.token
            },
            None => Token {
                queue: self.store.state().secrets.queue_number,
                message: fastrand::u32(..),
                lease: 0,
            },
        };
        Lease {
            token,
            began: self.store.now(),
            visibility_ms: wanted.visibility_ms,
            worker: wanted.worker.cloned(),
        }
    }

    fn lease_from_backlog(&mut self, id: BacklogId, wanted: Wanted<'_>) -> Option<Message> {
        let lease = self.new_lease(None, wanted);
        let id = self.store.lease_first(id, lease)?;
        message_of(self.store.view().entry(id)?, self.store.cache().record(id)?)
    }

    fn lease_again(&mut self, id: Id, wanted: Wanted<'_>) -> Option<Message> {
        let lease = self.new_lease(self.store.view().entry(id)?.lease.as_ref(), wanted);
        self.store.modify(id, |entry| {
            entry.stage = Stage::Sending;
            entry.lease = Some(lease);
            if entry.copy_state == CopyState::Unpaged {
                entry.copy_state = CopyState::Pending;
            }
        });
        message_of(self.store.view().entry(id)?, self.store.cache().record(id)?)
    }

    /// Records that a worker has its response. This counts the delivery, and starts its time.
    pub(crate) fn sent(&mut self, receipt: Receipt) {
        let Some(lease) = self.store.view().open_lease(receipt) else {
            return;
        };
        let deadline = self.store.now().after(lease.visibility());
        if !matches!(
            self.store.state().entries[&receipt.id].stage,
            Stage::InFlight { .. }
        ) {
            self.store.modify(receipt.id, |entry| {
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
        let Some(lease) = self.store.view().open_lease(receipt) else {
            return;
        };
        let entry = &self.store.state().entries[&receipt.id];
        if self.store.view().order_key(&entry.message).is_none() {
            return self.take_back(receipt);
        }
        let until = match entry.stage {
            Stage::InFlight { deadline: end } | Stage::Unconfirmed { until: end } => end,
            _ => self.store.now().after(lease.visibility()),
        };
        self.end_lease(receipt, Stage::Unconfirmed { until });
    }

    /// Takes a message back that cannot be sent now, and lets others go first.
    pub(crate) fn defer(&mut self, receipt: Receipt) {
        self.end_lease(receipt, self.ready(ReadyCause::Retry));
    }

    fn end_lease(&mut self, receipt: Receipt, stage: Stage) {
        if self.store.view().open_lease(receipt).is_some() {
            self.store.modify(receipt.id, |entry| {
                if let Stage::InFlight { .. } = entry.stage {
                    entry.deliveries -= 1;
                }
                entry.stage = stage;
            });
        }
    }

    fn ready(&self, cause: ReadyCause) -> Stage {
        Stage::Ready {
            since: self.store.now(),
            cause,
        }
    }

    /// Applies a worker's action. The outcome holds when the next frame is written.
    pub(crate) fn finish(&mut self, receipt: Receipt, action: &Action) -> Outcome {
        if receipt.token.queue != self.store.state().secrets.queue_number {
            return Outcome::Expired;
        }
        self.sent(receipt);
        let id = receipt.id;
        let Some(entry) = self.store.view().entry(id) else {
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
                let message = entry.message;
                self.store.note_ending(&message, Ending::Acknowledged);
                self.store.history_mut().count_finished();
                self.store.end(id);
            }
            Action::Extend(time) => {
                let deadline = self.store.now().after(*time).min(lease.began + MAX_HOLD);
                self.store.set_stage(id, Stage::InFlight { deadline });
                return Outcome::Confirmed;
            }
            Action::Reject(reason) => {
                self.store.history_mut().count_failed();
                self.note_reason(id, reason.as_deref());
                self.make_dead(id, DeadLetterCause::Rejected);
            }
            Action::Fail { min_delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.fail(id, *min_delay);
            }
            Action::Unavailable { min_delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.store.modify(id, |entry| entry.deliveries -= 1);
                self.retry_after_backoff(id, *min_delay);
            }
            Action::Postpone { delay, reason } => {
                self.note_reason(id, reason.as_deref());
                self.postpone(id, *delay);
            }
        }
        self.remember(receipt, action);
        Outcome::Confirmed
    }

    fn remember(&mut self, receipt: Receipt, action: &Action) {
        let queue = self.store.view();
        let max_bytes = queue.policy.recent_actions_limit();
        self.store
            .history_mut()
            .remember(receipt, action, max_bytes);
    }

    /// Returns the outcome of an action on a message that no worker has.
    fn outcome_of_repeat(&self, receipt: Receipt, action: &Action) -> Outcome {
        let queue = self.store.view();
        let id = receipt.id;
        if let Some(outcome) = queue.history.outcome_of_repeat(receipt, action) {
            return outcome;
        }
        let may_be_unfinished = queue.state.entries.contains_key(&id)
            || queue.state.pages.values().any(|page| page.may_have(id));
        match action {
            Action::Acknowledge | Action::Reject(_) if !may_be_unfinished => Outcome::Finished,
            _ => Outcome::Expired,
        }
    }

    /// Keeps the reason for a failure, and the label of the key while the record is at hand.
    pub(super) fn note_reason(&mut self, id: Id, reason: Option<&str>) {
        let queue = self.store.view();
        let key = queue
            .cache
            .record(id)
            .and_then(|record| record.key.as_deref());
        let key_label = key.map(label);
        let reason =
            reason.map(|text| String::from_iter(text.chars().take(Action::MAX_REASON_LENGTH)));
        self.store.modify(id, |entry| {
            entry.key_label = key_label.or(entry.key_label.take());
            entry.reason = reason.map(Arc::from).or(entry.reason.take());
        });
    }

    fn has_no_delivery_left(&self, id: Id) -> bool {
        let queue = self.store.view();
        let deliveries = queue.state.entries[&id].deliveries;
        queue.spec.retry.max_deliveries.is_reached(deliveries)
    }

    fn fail(&mut self, id: Id, min_delay: Duration) {
        if self.has_no_delivery_left(id) {
            self.store.history_mut().count_failed();
            self.make_dead(id, DeadLetterCause::MaxDeliveries);
        } else {
            self.retry_after_backoff(id, min_delay);
        }
    }

    fn retry_after_backoff(&mut self, id: Id, min_delay: Duration) {
        self.store.history_mut().count_failed();
        let now = self.store.now();
        let failures = self.store.state().entries[&id].failures.saturating_add(1);
        // The jitter also separates a message that crashes its worker from those delivered with it.
        let jitter = 1.0 + RetryPolicy::JITTER * (2.0 * fastrand::f64() - 1.0);
        let backoff = self.store.spec().retry.backoff(failures).mul_f64(jitter);
        self.store.modify(id, |entry| {
            entry.failures = failures;
            entry.first_failure.get_or_insert(now);
            entry.stage = Stage::Retrying {
                at: now.after(backoff.max(min_delay)),
            };
        });
    }

    fn postpone(&mut self, id: Id, delay: Duration) {
        let queue = self.store.view();
        let until = queue.now.after(delay);
        let locks_key = queue.order_key(&queue.state.entries[&id].message).is_some();
        // In a page, it would not count towards its tenant's share, and its replay could not find it.
        let stays_in_memory =
            queue.spec.tenant_header.is_some() || queue.sources.is_replayed(id.source);
        let stage = if delay.is_zero() {
            self.ready(ReadyCause::Retry)
        } else if locks_key || stays_in_memory {
            Stage::Postponed { until }
        } else {
            Stage::Delayed { until }
        };
        self.store.modify(id, |entry| {
            entry.deliveries -= 1;
            entry.stage = stage;
        });
    }

    pub(super) fn make_dead(&mut self, id: Id, cause: DeadLetterCause) {
        let message = self.store.state().entries[&id].message;
        self.store.note_ending(&message, Ending::Dead);
        self.store.modify(id, |entry| {
            entry.stage = Stage::Dead { cause };
            entry.copy_state = CopyState::Pending;
        });
    }

    /// Ends the backoff of all messages that wait for one. Returns their number.
    pub(crate) fn retry_now(&mut self) -> u64 {
        let queue = self.store.view();
        let timers = queue.indexes.timers().iter().map(|timer| timer.id);
        let retrying = Vec::from_iter(timers.filter(|id| {
            matches!(queue.state.entries[id].stage, Stage::Retrying { .. })
                && queue.sources.is_active(id.source)
        }));
        for id in &retrying {
            self.store.set_stage(*id, self.ready(ReadyCause::Retry));
        }
        retrying.len() as u64 + Pager::new(self.store).end_backoffs()
    }

    /// Makes the delayed messages that are due ready, or puts them behind their keys. That happens in the
    /// order of their times and offsets, unless there is no memory to load the earlier ones.
    pub(super) fn end_delays(&mut self) {
        while let Some(&due) = self.store.indexes().delayed().first()
            && due.at <= self.store.now()
        {
            let queue = self.store.view();
            let first_page = queue.indexes.pages(PageKind::Delayed).first();
            let is_behind_page = first_page.is_some_and(|page| page.next < due);
            if is_behind_page && queue.has_key_order() && queue.capacity().has_memory_for_page() {
                break;
            }
            let message = queue.state.entries[&due.id].message;
            match queue.backlog_behind_key(&message) {
                Some(backlog) => self.move_to_backlog(due.id, backlog),
                None => {
                    let ready = Stage::Ready {
                        since: due.at,
                        cause: ReadyCause::Due,
                    };
                    self.store.set_stage(due.id, ready);
                }
            }
        }
    }

    /// Replaces an entry that was never delivered with a message at the end of a backlog.
    fn move_to_backlog(&mut self, id: Id, backlog: BacklogId) {
        let queue = self.store.view();
        let message = queue.state.entries[&id].message;
        let record = queue.cache.record(id).cloned();
        let labels = queue.classifier().labels(backlog, record.as_deref());
        self.store.remove_entry(id);
        self.store.join(backlog, message, labels, record);
    }

    /// Moves the due reminders of the tenants that have the most to their backlogs, if they keep other
    /// reminders in their pages.
    pub(crate) fn make_room_for_due(&mut self) {
        self.end_delays();
        let queue = self.store.view();
        let capacity = queue.capacity();
        let first_page = queue.indexes.pages(PageKind::Delayed).first();
        let is_needed = queue.spec.tenant_header.is_some()
            && first_page.is_some_and(|page| page.next.at <= queue.now)
            && !capacity.has_room_for_due(PageKind::Delayed);
        if !is_needed || !capacity.has_backlog_room_for_due() {
            return;
        }
        for MessageMeta { id, tenant, .. } in self.excess_reminders() {
            self.move_to_backlog(
                id,
                BacklogId::Tenant {
                    tenant,
                    source: id.source,
                },
            );
        }
        self.store.drop_stale_turns();
    }

    /// Returns the due reminders of the tenants that have at least the average number, in the order of
    /// their copies. In key order, no two of them have the same key.
    fn excess_reminders(&self) -> Vec<MessageMeta> {
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        for entry in self.store.state().entries.values() {
            let flow = flow_of_entry(self.store.view(), entry);
            if flow.is_some_and(|flow| flow.class == Class::Due) {
                by_tenant
                    .entry(entry.message.tenant)
                    .or_default()
                    .push(entry.message);
            }
        }
        let count: usize = by_tenant.values().map(Vec::len).sum();
        let average = count / by_tenant.len().max(1);
        by_tenant.retain(|_, reminders| reminders.len() >= average);
        let mut excess = Vec::from_iter(by_tenant.into_values().flatten());
        excess.sort_by_key(|message| (message.copy, message.id));
        excess
    }

    /// Ends the stages that are due. Returns how many messages have timed out.
    pub(crate) fn advance(&mut self) -> u64 {
        self.end_delays();
        Overflows::new(self.store).refill();
        let mut timed_out = 0;
        while let Some(id) = self.first_due_timer() {
            match self.store.state().entries[&id].stage {
                Stage::InFlight { .. } => {
                    timed_out += 1;
                    self.time_out(id);
                }
                Stage::Overdue { .. } => self.give_up(id),
                Stage::Retrying { .. } | Stage::Postponed { .. } => {
                    self.store.set_stage(id, self.ready(ReadyCause::Retry));
                }
                _ => self.store.set_stage(id, self.ready(ReadyCause::Returned)),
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
        if let Some(lease) = &self.store.state().entries[&id].lease {
            let token = lease.token;
            self.remember(Receipt { id, token }, &failure);
        }
        self.fail(id, Duration::ZERO);
    }

    fn first_due_timer(&self) -> Option<Id> {
        let first = self.store.indexes().timers().first()?;
        (first.at <= self.store.now()).then_some(first.id)
    }

    fn time_out(&mut self, id: Id) {
        self.note_reason(id, Some(TIMED_OUT));
        if self.has_no_delivery_left(id) {
            let until = self.store.now().after(GRACE);
            self.store.set_stage(id, Stage::Overdue { until });
        } else {
            self.retry_after_backoff(id, Duration::ZERO);
        }
    }
}

fn message_of(entry: &Entry, record: &Arc<Record>) -> Option<Message> {
    Some(Message {
        record: Arc::clone(record),
        receipt: Receipt {
            id: entry.message.id,
            token: entry.lease.as_ref()?.token,
        },
        tenant: entry.message.tenant,
        replay: entry
            .message
            .origin
            .and_then(|_| replay_before_redrive(record)),
        delivery_count: entry.delivery_count(),
        failures: entry.failures,
    })
}
