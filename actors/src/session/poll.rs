//! The session answers a poll with the records that it has, or waits until there are some.
//!
//! # Shared polls
//! Polls of the one-call API share a session: they wait in a queue, and one at a time collects
//! records.
//!
//! ```text
//!   queued ──► current ──► collecting ──► completed: the response is full, no further record has come
//!      │          │            │          for a while, or the time is over
//!      │          │            │
//!      │          │            └─ interrupted by a rebalance, a seek or a lost client:
//!      │          │               its records were not delivered, and are read again
//!      └──────────┴─ completed without records when the time is over
//! ```
//! A poll collects only while no response is in flight, so its records follow everything that was
//! delivered.
//!
//! # Filters
//! Records that do not match the session's filter count as offsets without a record, like
//! transaction markers. So cursors and commits move past them, also in a response without records.
//!
//! # Pausing
//! The session pauses partitions, so that records which no client reads do not fill the memory.
//!
//! While a client polls, librdkafka prefetches records up to its own limits, which allow many times
//! the size of a response. If no poll has been served for a while, the session moves the prefetched
//! records to its own buffer and fetches no more than one response needs.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use sluice_formats::{DetachedRecord, PayloadWriter};
use sluice_kafka::client::trim_memory_soon;
use sluice_kafka::member::{
    AssignmentStatus, DrainControl, FetchSummary, GroupConnection, no_broker_error,
};
use sluice_kafka::{Cursor, Error};
use sluice_runtime::work::Allowance;
use sluice_types::Limit;
use tokio::time::{Instant, sleep};

use super::actor::SessionActor;
use super::conversion::{take_converted, write_selected};
use super::delivery::DeliveryAck;
use super::mailbox::SessionReply;
use super::phase::SessionPhase;
use super::poll_queue::WaitingPoll;
use super::response::{ResponseBuilder, ResponseSummary};
use crate::{PollRequest, PollResponse, SessionError, SharedPoll};

/// The number of all responses without records. Their delivery needs no acknowledgement.
const EMPTY_RESPONSE: u64 = 0;
/// How long a poll waits for records of other partitions before it reports one that cannot be read.
const OUT_OF_RANGE_DELAY: Duration = Duration::from_millis(600);

/// How long a poll may exceed its time while the node reaches Kafka, but the session does not.
const RECONNECT_TIME: Duration = Duration::from_secs(3);
const RECONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

const MAX_QUEUED_POLLS: usize = 256;
/// How long the last commit before a revocation or a delete waits for a delivery acknowledgement.
const DELIVERY_ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// Most bytes of memory of the records that a filter discards in one turn. Timers and the other
/// sessions of the thread run between two turns.
const MAX_DISCARDED_BYTES: u64 = 2 * 1024 * 1024;
/// Most steps of filtering and decoding in one turn. A response with records is sent after them.
const MAX_STEPS_BEFORE_YIELD: u64 = 8 << 20;
/// Without schemas and a filter, a record of this size cannot exceed the inline allowance.
const MAX_UNMETERED_BYTES: u64 = 16 * 1024;

/// How long a poll that waits only for a schema or a conversion may exceed its time.
pub(super) const EXTRA_WAIT: Duration = Duration::from_secs(3);

/// Most records of a partition in a row while others wait. Small polls have shorter turns, which
/// take a little more time per record.
const MAX_QUANTUM: usize = 16;

/// Most bytes in the buffer before partitions are paused: the default size limit of a response.
const MAX_BUFFERED_BYTES: u64 = 1024 * 1024;
/// Most records and bytes that are buffered between two polls of an active client. librdkafka keeps
/// the rest.
const MAX_BETWEEN_POLLS: (usize, u64) = (32, 64 * 1024);
/// How long records may take to arrive after fetching has resumed.
const REFETCH_TIME: Duration = Duration::from_secs(2);
/// How long after a poll the client counts as active.
const ACTIVE_AFTER_POLL: Duration = Duration::from_secs(1);

/// How a poll has ended, as operators see it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum PollOutcome {
    Records,
    Empty,
    NoSchema,
}

impl SessionActor {
    /// Starts a poll. A poll that is already waiting ends with [`SessionError::Superseded`], unless
    /// the polls share the session.
    pub(super) fn start_poll(
        &mut self,
        poll: PollRequest,
        reply: SessionReply<PollResponse>,
        ctx: &mut Context<Self>,
    ) {
        if let Some(shared) = poll.shared {
            return self.enqueue_poll(poll, shared, reply, ctx);
        }
        let cursor = match self.cursor_of(&poll) {
            Ok(cursor) => cursor,
            Err(fault) => return drop(reply.send(Err(SessionError::InvalidCursor(fault)))),
        };
        if let Some(older) = self.cancel_current_poll(ctx) {
            let _ = older.reply.send(Err(SessionError::Superseded));
        }
        let mut waiting = self.polls.create(poll, reply);
        let poll_id = waiting.id;
        let acknowledges = waiting.acknowledges_delivered();
        waiting.resume_cursor = cursor;
        waiting.start_timer();
        self.polls.push_current(waiting);
        if self.is_running() {
            self.apply_poll_cursor(ctx);
        }
        if acknowledges && !self.awaits_delivery_ack() {
            self.member.state.acknowledge_delivered();
        }
        // Serve records first: an error in one topic must not hold back records of another.
        self.poll_kafka(ctx);
        self.fail_polls(ctx);
        self.set_deadline_timer(ctx);
        if self.polls.contains(poll_id) && self.member.state.out_of_range().is_some() {
            self.schedule_out_of_range(ctx);
        }
        self.queue_auto_commit(ctx);
    }

    /// Returns the cursor after which a poll continues, or what is wrong with it.
    fn cursor_of(&self, poll: &PollRequest) -> Result<Option<Cursor>, &'static str> {
        let session = &self.open_request;
        let state = &self.member.state;
        let Some(text) = &poll.cursor else {
            let initial = || Cursor::initial(session.creation_stamp);
            return Ok(state.is_streamed().then(initial));
        };
        let cursor = Cursor::decode(text, &session.claim.id)?;
        // Partitions that do not fit would be read again with each event.
        if cursor.is_unconfirmed && state.partition_states().len() > Cursor::MAX_PARTITIONS {
            return Err("cannot hold the session's partitions: a stream can have 1,000");
        }
        Ok(Some(cursor))
    }

    /// Moves the positions to the cursor of the waiting poll. If the session has no partitions,
    /// because it was just opened or has lost them, the cursor is kept until they are assigned. If
    /// the client has just subscribed again, the cursor is kept until the starts are known.
    pub(super) fn apply_poll_cursor(&mut self, ctx: &mut Context<Self>) {
        let Some(waiting) = self.polls.current_mut() else {
            return;
        };
        if self.pending_rewind.is_some() && !self.member.state.partition_states().is_empty() {
            return;
        }
        let cursor = if self.member.state.partition_states().is_empty() {
            waiting.resume_cursor.clone()
        } else {
            waiting.resume_cursor.take()
        };
        let Some(cursor) = cursor else { return };
        let seek_to = self.member.state.resume_after(&cursor);
        self.member.read_again(seek_to);
        // The cursor shows whether the client has the response in flight. Ops may have waited for
        // that.
        self.start_next_op(ctx);
    }

    /// Keeps the cursor of the waiting poll if all partitions were revoked. If they are assigned
    /// again in the same generation, this cursor and later ones are still valid.
    pub(super) fn restore_poll_cursor(&mut self) {
        if self.member.state.partition_states().is_empty()
            && let Some(waiting) = self.polls.current_mut()
            && let Some(cursor) = &waiting.request.cursor
        {
            waiting.resume_cursor = Cursor::decode(cursor, &self.open_request.claim.id).ok();
        }
    }

    /// Reports a partition that cannot be read to the waiting poll, unless records arrive first.
    pub(super) fn schedule_out_of_range(&mut self, ctx: &mut Context<Self>) {
        let Some(poll_id) = self.polls.current().map(|poll| poll.id) else {
            return;
        };
        ctx.run_later(OUT_OF_RANGE_DELAY, move |actor, _| {
            let Some((topic_partition, out_of_range)) = actor.member.state.out_of_range() else {
                return;
            };
            let error = out_of_range.error(topic_partition);
            if !actor.polls.is_gathering(poll_id)
                && let Some(waiting) = actor.polls.take(poll_id)
            {
                let _ = waiting.reply.send(Err(error.into()));
            }
        });
    }

    /// Answers the current poll, if that is possible now. Otherwise moves a few records to the
    /// buffer, because events such as rebalances are queued behind them.
    pub(super) fn serve_poll(
        &mut self,
        connection: &Arc<GroupConnection>,
        ctx: &mut Context<Self>,
    ) {
        self.schemas.is_awaited = false;
        if self.member.is_repositioning() || !self.check_lease(ctx) {
            return;
        }
        self.select_next_poll(ctx);
        if self.member.is_repositioning() {
            return;
        }
        let is_settled =
            self.is_running() && self.pending_rewind.is_none() && !self.running_op.changes_starts();
        let summary = if self.can_serve_poll() && is_settled && !self.awaits_delivery_ack() {
            self.last_poll_served = Some(Instant::now());
            if self.member.refetch_evicted() {
                return self.start_next_op(ctx);
            }
            self.build_response(connection, ctx)
        } else {
            self.read_ahead(connection)
        };
        self.member.note_fetched(summary);
        if summary.has_out_of_range {
            self.start_next_op(ctx);
        }
    }

    fn build_response(
        &mut self,
        connection: &Arc<GroupConnection>,
        ctx: &mut Context<Self>,
    ) -> FetchSummary {
        if self.is_converting(ctx) {
            return self.read_ahead(connection);
        }
        let spec = &self.open_request.spec;
        let Some(waiting) = self.polls.current_mut() else {
            return FetchSummary::default();
        };
        let writer = &*waiting.request.writer;
        let payloads = PayloadWriter {
            format: writer.format(spec),
            schemas: &self.schemas.known,
        };
        let mut response = waiting
            .response
            .take()
            .unwrap_or_else(|| ResponseBuilder::new(&waiting.request));
        let before = response.count;
        let share = self
            .env
            .response_budget
            .of(waiting.request.principal.as_ref());
        // The budget already includes the bytes that the response has.
        let budget = response
            .len()
            .saturating_add(share.max_response_bytes().get());
        let max_bytes = waiting
            .request
            .max_bytes
            .get()
            .min(self.response_size.max_bytes());
        let max_records = waiting.request.max_records.get() as usize;
        let max_records = max_records.min(self.member.state.max_response_records());
        let mut is_full = false;
        let mut missing = None;
        let mut large = None;
        let mut steps = 0;
        let filter = &spec.options.filter;
        let mut discarded = 0;
        let mut discarded_bytes = 0;
        let is_linear = filter.is_empty() && !payloads.format.needs_schemas();
        let mut summary = self.member.fetch_buffer.drain(
            &connection.consumer,
            &mut self.member.state,
            (max_records / MAX_QUANTUM).clamp(1, MAX_QUANTUM),
            (usize::MAX, u64::MAX),
            |record| {
                let size = record.size();
                if response.count > 0
                    && (response.record_bytes + size > max_bytes || response.len() + size > budget)
                {
                    is_full = true;
                    return DrainControl::Stop;
                }
                if discarded_bytes >= MAX_DISCARDED_BYTES || steps >= MAX_STEPS_BEFORE_YIELD {
                    return DrainControl::Stop;
                }
                let index = response.count;
                let mut inline = Allowance::INLINE;
                let body = response.body_for(record, &self.env.chunk_pool);
                let converted = (index == 0).then(|| take_converted(&mut self.conversion, record));
                let written = match converted.flatten() {
                    Some(converted) => {
                        body.extend_from_slice(&converted.json);
                        Ok(converted.selected)
                    }
                    None if is_linear && record.memory_size() <= MAX_UNMETERED_BYTES => {
                        steps += size;
                        writer.write_record(body, index, record, payloads);
                        Ok(Ok(true))
                    }
                    None => write_selected(
                        &mut inline,
                        body,
                        (writer, index),
                        record,
                        (payloads, filter),
                    ),
                };
                steps += inline.spent();
                let selected = match written {
                    Ok(selected) => selected,
                    Err(stop) => {
                        is_full = index > 0;
                        large = (!is_full).then(|| (DetachedRecord::new(record, payloads), stop));
                        return DrainControl::Stop;
                    }
                };
                missing = selected.err();
                if missing.is_some() {
                    return DrainControl::Stop;
                }
                if selected == Ok(false) {
                    discarded += 1;
                    discarded_bytes += record.memory_size();
                    return DrainControl::Discard;
                }
                response.add(record);
                is_full = response.count >= max_records
                    || response.record_bytes >= max_bytes
                    || response.len() >= budget;
                if is_full {
                    DrainControl::TakeLast
                } else {
                    DrainControl::Take
                }
            },
        );
        self.schemas.known.release();
        if discarded > 0 {
            self.env.metrics.filtered_records.inc_by(discarded);
            self.member.skip_gaps();
        }
        let must_yield = discarded_bytes >= MAX_DISCARDED_BYTES || steps >= MAX_STEPS_BEFORE_YIELD;
        if must_yield && !mem::replace(&mut self.has_yielded, true) {
            ctx.run_later(Duration::from_millis(1), |actor, ctx| {
                actor.has_yielded = false;
                actor.poll_kafka(ctx);
            });
        }
        let must_wait = missing.is_some() || large.is_some();
        if let Some((record, stop)) = large {
            self.start_conversion(record, stop, ctx);
        }
        if let Some(id) = missing {
            self.schemas.is_awaited = response.count == 0;
            self.fetch_schema(id, ctx);
        }
        if must_wait {
            // Events that are queued behind this record must still be handled.
            let read_ahead = self.read_ahead(connection);
            summary.has_records |= read_ahead.has_records;
            summary.has_out_of_range |= read_ahead.has_out_of_range;
        }
        if self.schemas.is_awaited && self.schemas.failure.is_some() {
            self.member.fetch_buffer.evict_if_wanted(false);
        }
        // This is needed even if no record was taken: a cursor, a lost response or a revocation may
        // have emptied the buffer while partitions are paused.
        self.member.resume_if_empty();
        // A fenced consumer may still have records of partitions that another consumer already
        // reads.
        if response.count == 0 || connection.consumer.fatal_error().is_some() {
            return summary;
        }
        let Some(waiting) = self
            .polls
            .current_mut()
            .filter(|poll| poll.keeps_gathering(is_full))
        else {
            self.send_response(response);
            return summary;
        };
        if response.count > before {
            response.set_held_bytes(share.hold(response.len()));
        }
        let poll_id = waiting.id;
        waiting.response = Some(response);
        if before == 0 {
            self.watch_idle_gap(poll_id, ctx);
        }
        summary
    }

    fn send_response(&mut self, response: ResponseBuilder) {
        let Some(waiting) = self.polls.take_current() else {
            return;
        };
        let cursor = self.member.state.response_cursor(response.count);
        let cursor = cursor.encode(&self.open_request.claim.id);
        self.env.metrics.records.inc_by(response.count as u64);
        self.env.metrics.record_bytes.inc_by(response.record_bytes);
        self.is_acknowledged_by_delivery = waiting.request.shared.is_some();
        let number = self.member.state.begin_delivery();
        // Other callers wait for the delivery of a shared response, and it is committed soon after.
        self.latest_delivery
            .start(number, waiting.request.shared.is_some());
        self.response_size
            .record_sent(number, response.record_bytes);
        self.send_reply(waiting, response, cursor, number);
    }

    /// Sends the collected records to the current poll.
    pub(super) fn send_gathered(&mut self) {
        if let Some(response) = self
            .polls
            .current_mut()
            .and_then(|poll| poll.response.take())
        {
            self.send_response(response);
        }
    }

    /// Answers a poll without records. If a response is still in flight, the new cursor is from
    /// before that response, because the client may not have received it. If the request's own
    /// cursor could not be applied yet, the client gets it back.
    fn send_empty(&mut self, waiting: WaitingPoll) {
        let unread = waiting.resume_cursor.is_some();
        let cursor = match waiting.request.cursor.clone().filter(|_| unread) {
            Some(cursor) => cursor,
            None => {
                let cursor = self.member.state.delivered_cursor();
                cursor.encode(&self.open_request.claim.id)
            }
        };
        let response = ResponseBuilder::new(&waiting.request);
        self.send_reply(waiting, response, cursor, EMPTY_RESPONSE);
    }

    fn send_reply(
        &mut self,
        waiting: WaitingPoll,
        mut response: ResponseBuilder,
        cursor: String,
        number: u64,
    ) {
        let records = response.count;
        let session = &self.open_request;
        let generation = self.member.state.generation();
        response.finish(&ResponseSummary {
            spec: &session.spec,
            record_count: records,
            cursor: &cursor,
            generation,
            has_partitions: !self.member.state.partition_states().is_empty(),
            responded_at: self.env.clock.now(),
        });
        let share = self
            .env
            .response_budget
            .of(waiting.request.principal.as_ref());
        let held_bytes = share.hold(response.len());
        let latest_delivery = self.latest_delivery.clone();
        let delivery_ack = DeliveryAck::new(number, latest_delivery, self.lease(), held_bytes);
        let (kind, outcome) = match records {
            0 => ("empty", PollOutcome::Empty),
            _ => ("records", PollOutcome::Records),
        };
        self.last_poll = outcome;
        self.is_stop_reported &= records == 0;
        self.env.metrics.polls.with_label_values(&[kind]).inc();
        self.env
            .metrics
            .poll_wait
            .observe(waiting.received_at.elapsed().as_secs_f64());
        self.idle_timer.reset();
        // Unread offsets alone prove nothing: they may be those of an open transaction.
        let is_behind = self.member.state.has_response_in_flight()
            && self.has_records_for_waiting_polls(records);
        self.polls.set_behind(is_behind);
        let queueing_delay = self.polls.queueing_delay(&waiting);
        // If the client is gone, the response is dropped here, and this reports it as lost.
        let _ = waiting.reply.send(Ok(PollResponse {
            body: response.into_chunks(&self.env.chunk_pool),
            record_count: records,
            cursor,
            generation,
            queueing_delay,
            delivery_ack,
        }));
    }

    /// Returns whether polls wait, and Kafka has a record for each of them after those in flight.
    fn has_records_for_waiting_polls(&self, in_flight: usize) -> bool {
        let Some(connection) = &self.member.connection else {
            return false;
        };
        let waiting = self.polls.iter().count() as i64;
        if waiting == 0 {
            return false;
        }
        let positions = self.member.state.positions();
        let unread = positions.iter().filter_map(|(topic_partition, position)| {
            let end = connection.consumer.cached_end(&topic_partition)?;
            Some(end.get() - position.get())
        });
        unread.sum::<i64>() >= waiting + in_flight as i64
    }

    /// Ends the poll with this id because its time is over.
    pub(super) fn time_out_poll(&mut self, poll_id: u64, ctx: &mut Context<Self>) {
        if !self.polls.contains(poll_id) {
            return;
        }
        self.poll_kafka(ctx);
        if !self.check_lease(ctx)
            || self.await_schema(poll_id, ctx)
            || self.await_conversion(poll_id, ctx)
            || self.wait_for_fetch(poll_id, ctx)
        {
            return;
        }
        if self.polls.is_gathering(poll_id) {
            return self.send_gathered();
        }
        let connection = self.member.connection.clone();
        let Some(connection) = connection.filter(|_| self.member.brokers_down) else {
            return self.respond_empty(poll_id);
        };
        // The brokers may be back, and the session about to reconnect. One request checks this for
        // all sessions, because many polls may end at the same time.
        let waiting = self.polls.iter().find(|poll| poll.id == poll_id);
        let remaining = waiting.map_or(Duration::ZERO, |poll| poll.reply.deadline.remaining());
        let until = Instant::now() + remaining.min(RECONNECT_TIME);
        let env = self.env.clone();
        let reconnecting = async move {
            let is_back = env.kafka.was_reachable().await;
            while is_back && connection.consumer.is_disconnected() && Instant::now() < until {
                sleep(RECONNECT_CHECK_INTERVAL).await;
            }
            !connection.consumer.is_disconnected()
        };
        ctx.spawn(
            reconnecting
                .into_actor(self)
                .map(move |is_connected, actor, _| {
                    if is_connected {
                        actor.respond_empty(poll_id);
                    } else if actor.polls.is_gathering(poll_id) {
                        actor.send_gathered();
                    } else if let Some(waiting) = actor.polls.take(poll_id) {
                        let error = no_broker_error();
                        let _ = waiting.reply.send(Err(error.into()));
                    }
                }),
        );
    }

    /// Answers the poll with this id: with the collected records, with the error of a partition
    /// that cannot be read, or without records.
    fn respond_empty(&mut self, poll_id: u64) {
        if self.polls.is_gathering(poll_id) {
            return self.send_gathered();
        }
        let Some(waiting) = self.polls.take(poll_id) else {
            return;
        };
        let out_of_range = self.member.state.out_of_range();
        let error = out_of_range.map(|(topic_partition, details)| details.error(topic_partition));
        let error = error.or_else(|| self.member.fetch_buffer.fetch_error());
        // After an empty response, the client may pause until the batch has lost its turn again.
        let is_waiting = |connection: &GroupConnection| connection.consumer.awaits_memory();
        let awaits_memory = self.member.connection.as_deref().is_some_and(is_waiting);
        match error.or(awaits_memory.then_some(Error::LimitReached(Limit::LargeBatches))) {
            None => self.send_empty(waiting),
            Some(error) => drop(waiting.reply.send(Err(error.into()))),
        }
    }

    /// Ends the current poll without records, because the session ends here. The records collected
    /// for it were not delivered, so they are not committed.
    pub(super) fn end_poll(&mut self) {
        if let Some(waiting) = self.polls.take_current() {
            self.send_empty(waiting);
        }
    }

    /// Adds a shared poll to the queue.
    fn enqueue_poll(
        &mut self,
        poll: PollRequest,
        shared: SharedPoll,
        reply: SessionReply<PollResponse>,
        ctx: &mut Context<Self>,
    ) {
        let free = MAX_QUEUED_POLLS.saturating_sub(self.polls.retain_waiting());
        let is_own = |other: &&WaitingPoll| {
            poll.principal.is_some() && other.request.principal == poll.principal
        };
        let own = self.polls.iter().filter(is_own).count() as u64;
        if own >= sluice_runtime::fair_share(own, free as u64) {
            let _ = reply.send(Err(Error::LimitReached(Limit::WaitingCalls).into()));
            return;
        }
        let waiting = self.polls.create(poll, reply);
        let poll_id = waiting.id;
        let deadline = waiting.reply.deadline;
        self.polls.push(waiting);
        self.fail_polls(ctx);
        self.poll_kafka(ctx);
        if self.member.is_assigned() {
            self.start_poll_timers(Some(poll_id), ctx);
        } else {
            let joining = shared.join_timeout.min(deadline.remaining());
            ctx.run_later(joining, move |actor, ctx| {
                actor.start_poll_timers(Some(poll_id), ctx);
            });
        }
    }

    /// Starts the time of the poll with this id, unless it has started; without an id, the time of
    /// all polls.
    pub(super) fn start_poll_timers(&mut self, poll_id: Option<u64>, ctx: &mut Context<Self>) {
        self.polls.start_timers(poll_id);
        self.set_deadline_timer(ctx);
    }

    /// Makes sure that the client of the current poll still waits.
    fn select_next_poll(&mut self, ctx: &mut Context<Self>) {
        let is_abandoned = |poll: &WaitingPoll| poll.reply.is_closed();
        while self.polls.current().is_some_and(is_abandoned) {
            self.cancel_current_poll(ctx);
        }
    }

    /// Removes the current poll. The records that it has collected are read again.
    pub(super) fn cancel_current_poll(&mut self, ctx: &mut Context<Self>) -> Option<WaitingPoll> {
        let has_gathered = self.discard_gathered();
        let cancelled = self.polls.take_current();
        if has_gathered {
            self.start_next_op(ctx);
        }
        cancelled
    }

    /// Discards the collected records, because the positions are about to change or nobody waits
    /// for the records any more. The next op has them read again. Returns whether there were any.
    pub(super) fn discard_gathered(&mut self) -> bool {
        let current = self.polls.current_mut();
        let response = current.and_then(|waiting| waiting.response.take());
        if response.is_some() {
            let seek_to = self.member.state.discard_response();
            self.member.read_again(seek_to);
        }
        response.is_some()
    }

    /// Starts the next op when a last commit has waited long enough for the delivery
    /// acknowledgement of the response in flight.
    pub(super) fn schedule_ack_timeout(&self, ctx: &mut Context<Self>) {
        ctx.run_later(DELIVERY_ACK_TIMEOUT, |actor, ctx| actor.start_next_op(ctx));
    }

    /// Returns whether a revocation waits for the delivery acknowledgement of the response in
    /// flight, so that its records can be committed.
    pub(super) fn revocation_awaits_ack(&self) -> bool {
        let may_wait = match self.member.status {
            AssignmentStatus::Rebalancing(since) => since.elapsed() < DELIVERY_ACK_TIMEOUT,
            AssignmentStatus::Joining | AssignmentStatus::Assigned => false,
        };
        may_wait
            && self.is_acknowledged_by_delivery
            && self.awaits_delivery_ack()
            && self.member.ops.revokes_next()
    }

    /// Returns whether a delete waits for the delivery acknowledgement of the response in flight,
    /// so that its records can be committed. The client may have sent the poll and the delete to
    /// different nodes.
    pub(super) fn finish_awaits_ack(&self) -> bool {
        let may_wait = match &self.phase {
            SessionPhase::Ending(ending) => {
                !ending.is_expired && ending.since.elapsed() < DELIVERY_ACK_TIMEOUT
            }
            SessionPhase::Serving(_) | SessionPhase::Moving { .. } => false,
        };
        may_wait && self.open_request.spec.auto_commit && self.awaits_delivery_ack()
    }

    /// Returns whether the current poll may get records now. During a rebalance, a poll that shares
    /// the session must wait, because another member may get the same records next.
    fn can_serve_poll(&self) -> bool {
        let is_shared = |poll: &WaitingPoll| poll.request.shared.is_some();
        let is_rebalancing = matches!(self.member.status, AssignmentStatus::Rebalancing(_));
        let current = self.polls.current();
        current.is_some_and(|poll| !(is_shared(poll) && is_rebalancing))
    }

    /// Sends the collected records when no further record has come for the `idle_gap` of the poll.
    fn watch_idle_gap(&mut self, poll_id: u64, ctx: &mut Context<Self>) {
        let Some(remaining) = self.idle_gap_left(poll_id) else {
            return;
        };
        ctx.run_later(remaining, move |actor, ctx| {
            actor.poll_kafka(ctx);
            match actor.idle_gap_left(poll_id) {
                Some(remaining) if remaining.is_zero() => actor.send_gathered(),
                Some(_) => actor.watch_idle_gap(poll_id, ctx),
                None => {}
            }
        });
    }

    /// How much longer the poll waits for a further record; `None` if it has not collected any.
    fn idle_gap_left(&self, poll_id: u64) -> Option<Duration> {
        let waiting = self.polls.current_with_id(poll_id)?;
        let response = waiting.response.as_ref()?;
        let shared = waiting.request.shared?;
        Some(shared.idle_gap.saturating_sub(response.idle_gap()))
    }

    /// Moves records from the Kafka consumer to the buffer although no poll can take them. Events
    /// such as rebalances are queued behind them.
    fn read_ahead(&mut self, connection: &GroupConnection) -> FetchSummary {
        self.limit_buffer();
        let is_active = |served: Instant| served.elapsed() < ACTIVE_AFTER_POLL;
        // Otherwise, the broker that responds first would fill the buffer alone.
        let is_active =
            self.last_poll_served.is_some_and(is_active) || self.member.awaits_first_fetch();
        let limit = if is_active {
            MAX_BETWEEN_POLLS
        } else {
            (usize::MAX, MAX_BUFFERED_BYTES)
        };
        let buffer = &mut self.member.fetch_buffer;
        let state = &mut self.member.state;
        let summary = buffer.buffer_up_to(&connection.consumer, state, limit);
        if self.conversion.is_none() {
            buffer.evict_if_wanted(is_active);
        }
        if !is_active || buffer.has_evicted() {
            self.limit_buffer();
        }
        summary
    }

    /// Pauses all partitions if the buffer is full or was evicted. librdkafka then drops the records
    /// that it has prefetched.
    fn limit_buffer(&mut self) {
        let buffer = &self.member.fetch_buffer;
        let is_full = buffer.memory_size() >= MAX_BUFFERED_BYTES || buffer.has_evicted();
        if is_full && self.member.pause_all() {
            trim_memory_soon(&self.env.kafka.blocking);
        }
    }

    /// Extends a poll whose time is over if fetching has just resumed, and returns whether it did.
    /// Records that librdkafka had dropped are still being fetched, and a client that reads until
    /// a response is empty would stop too early.
    fn wait_for_fetch(&mut self, poll_id: u64, ctx: &mut Context<Self>) -> bool {
        let since = self
            .member
            .fetch_resumed_at
            .map_or(REFETCH_TIME, |resumed_at| resumed_at.elapsed());
        let waiting = self.polls.current_mut().filter(|poll| poll.id == poll_id);
        let Some(waiting) = waiting.filter(|poll| poll.response.is_none()) else {
            return false;
        };
        let remaining = REFETCH_TIME.saturating_sub(since);
        if remaining.is_zero() || remaining >= waiting.reply.deadline.remaining() {
            return false;
        }
        waiting.set_timeout(remaining);
        self.set_deadline_timer(ctx);
        true
    }
}
