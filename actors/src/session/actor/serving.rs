//! Follows a poll from its request to the delivery of its response.
//!
//! ```text
//!   start_poll ─► serve_poll ─► fill_response ─► send_records ─► respond ─► apply_delivery
//!                     │              │ a schema or a conversion is needed: served again later
//!                     └──────────────┴─► time_out_poll ─► send_empty, or an error
//! ```

use std::time::Duration;

use sluice_formats::{DetachedRecord, PayloadWriter, SchemaId};
use sluice_kafka::Cursor;
use sluice_kafka::member::{AssignmentStatus, FetchSummary, GroupConnection, no_broker_error};
use sluice_runtime::work::Stop;
use tokio::time::Instant;

use super::{Ctx, SessionActor, set_single_timer, set_timer};
use crate::session::conversions::{self, ConversionId};
use crate::session::deliveries::{Acknowledgement, EMPTY_RESPONSE};
use crate::session::encoding::Encoding;
use crate::session::filler::{Filler, Obstacle, ResponseLimits, Turn};
use crate::session::operations::OpSource;
use crate::session::polls::failure::{await_reconnect, out_of_range_error, read_error};
use crate::session::polls::kind::PollKind;
use crate::session::polls::{Awaited, PollId, WaitingPoll, cursor_of};
use crate::session::prefetch::{remaining_refetch_time, unread_offsets};
use crate::session::reply::SessionReply;
use crate::session::response::{ResponseBuilder, ResponseSummary};
use crate::session::timers::Timer;
use crate::{PollRequest, PollResponse, ResponseId, SessionError, SharedPoll};

/// How long a poll waits for records of other partitions before it reports one that cannot be read.
const OUT_OF_RANGE_DELAY: Duration = Duration::from_millis(600);

/// How long a poll may exceed its time while the node reaches Kafka, but the session does not.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

/// How long a session that has used up its turn leaves its thread to the others.
const YIELD_TIME: Duration = Duration::from_millis(1);

impl SessionActor {
    pub(super) fn start_poll(
        &mut self,
        request: PollRequest,
        reply: SessionReply<PollResponse>,
        ctx: &mut Ctx,
    ) {
        if let Some(refusal) = self.access_check.lost_acl.clone() {
            return reply.refuse(refusal);
        }
        match PollKind::of(&request) {
            PollKind::Exclusive => self.start_exclusive_poll(request, reply, ctx),
            PollKind::Shared(shared) => self.start_shared_poll(request, shared, reply, ctx),
        }
    }

    fn start_exclusive_poll(
        &mut self,
        request: PollRequest,
        reply: SessionReply<PollResponse>,
        ctx: &mut Ctx,
    ) {
        let cursor = match cursor_of(&request, &self.setup, &self.member) {
            Ok(cursor) => cursor,
            Err(error) => return reply.refuse(error),
        };
        self.refuse_current_poll(SessionError::Superseded, ctx);
        let acknowledges_delivered = request.cursor.is_none();
        let poll_id = self.polls.add_exclusive(request, cursor, reply);
        if self.is_running() {
            self.apply_poll_cursor(ctx);
        }
        if !acknowledges_delivered {
            self.commit_pattern.forget_response();
            self.resets.forget_responses();
        } else if !self.awaits_delivery_ack() {
            self.acknowledge_or_repeat(ctx);
        }
        // Serve records first: an error in one topic must not hold back records of another.
        self.poll_kafka(ctx);
        self.fail_polls(ctx);
        self.set_deadline_timer(ctx);
        if self.polls.get(poll_id).is_some() {
            self.watch_out_of_range(ctx);
        }
        self.queue_auto_commit(ctx);
    }

    /// Applies a poll without a cursor to the latest response. It acknowledges that response, unless
    /// the client seems to have lost it.
    fn acknowledge_or_repeat(&mut self, ctx: &mut Ctx) {
        let is_lost = self.commit_pattern.note_poll();
        if is_lost {
            tracing::debug!(parent: &self.setup.span, "repeating a response that was not committed");
            self.resets.forget_latest_response();
            // Without a position in the cursor, a partition goes back to what the last poll has
            // acknowledged.
            let nothing_received = Cursor::initial(self.setup.creation_stamp);
            let seek_to = self.member.state.resume_after(&nothing_received);
            self.member.read_again(seek_to);
        }
        self.member.state.acknowledge_delivered();
        if is_lost {
            self.start_next_op(ctx);
        }
    }

    /// Takes a response back if its client has reset the connection.
    pub(super) fn apply_reset(&mut self, response_number: u64, ctx: &mut Ctx) {
        let Some(cursors) = self.resets.note_reset(response_number) else {
            return;
        };
        if !self.is_running() {
            return;
        }
        tracing::debug!(parent: &self.setup.span, "repeating a response whose connection was reset");
        self.commit_pattern.forget_response();
        self.polls.discard_gathered(&mut self.member);
        let seek_to = self.member.state.take_back(&cursors);
        self.member.read_again(seek_to);
        self.queue_auto_commit(ctx);
        self.start_next_op(ctx);
        self.poll_kafka(ctx);
    }

    fn start_shared_poll(
        &mut self,
        request: PollRequest,
        shared: SharedPoll,
        reply: SessionReply<PollResponse>,
        ctx: &mut Ctx,
    ) {
        let deadline = reply.deadline;
        let Some(poll_id) = self.polls.add_shared(request, reply) else {
            return;
        };
        self.fail_polls(ctx);
        self.poll_kafka(ctx);
        if self.member.is_assigned() {
            self.polls.start_time(poll_id);
            self.set_deadline_timer(ctx);
        } else {
            let join_timeout = shared.join_timeout.min(deadline.remaining());
            set_timer(Timer::JoinTimeout(poll_id), join_timeout, ctx);
        }
    }

    /// Moves the positions to the cursor of the waiting poll. If the session has no partitions,
    /// because it was just opened or has lost them, the cursor is kept until they are assigned. If
    /// the client has just subscribed again, the cursor is kept until the starts are known.
    pub(super) fn apply_poll_cursor(&mut self, ctx: &mut Ctx) {
        let Some(poll) = self.polls.current_mut() else {
            return;
        };
        let cursor = if self.member.state.partition_states().is_empty() {
            poll.pending_cursor().cloned()
        } else if self.rewind.is_pending() {
            None
        } else {
            poll.take_cursor()
        };
        let Some(cursor) = cursor else { return };
        let seek_to = self.member.state.resume_after(&cursor);
        self.member.read_again(seek_to);
        // The cursor shows whether the client has the response in flight. Ops may have waited for
        // that.
        self.start_next_op(ctx);
    }

    /// Responds to the current poll, if that is possible now. Otherwise moves a few records to the
    /// buffer, because events such as rebalances are queued behind them.
    pub(super) fn serve_poll(&mut self, connection: &GroupConnection, ctx: &mut Ctx) {
        self.schemas.set_awaited(false);
        if self.member.is_repositioning() || !self.check_lease(ctx) {
            return;
        }
        self.polls.refuse_overdue();
        while self.polls.current().is_some_and(WaitingPoll::is_abandoned) {
            self.cancel_current_poll(ctx);
        }
        // The records that a cancelled poll had gathered are read again.
        if self.member.is_repositioning() {
            return;
        }
        let summary = if self.can_serve_poll() && !self.awaits_delivery_ack() {
            self.prefetch.note_poll();
            if self.member.refetch_evicted() {
                return self.start_next_op(ctx);
            }
            self.fill_response(connection, ctx)
        } else {
            self.read_ahead(connection)
        };
        self.member.note_fetched(summary);
        if summary.has_out_of_range {
            self.start_next_op(ctx);
        }
    }

    /// Returns whether there is a poll, and the positions from which it would read are settled.
    fn can_serve_poll(&self) -> bool {
        let Some(poll) = self.polls.current() else {
            return false;
        };
        let is_rebalancing = matches!(self.member.status(), AssignmentStatus::Rebalancing(_));
        let connection = self.member.connection();
        let is_in_doubt = connection.is_some_and(|it| it.consumer.is_membership_in_doubt());
        let must_wait = is_in_doubt || (is_rebalancing && poll.kind().waits_for_rebalance());
        self.is_running()
            && !must_wait
            && !self.rewind.is_pending()
            && self.operations.source() != Some(OpSource::NewStarts)
    }

    fn read_ahead(&mut self, connection: &GroupConnection) -> FetchSummary {
        self.prefetch
            .read_ahead(&self.setup, &mut self.member, connection, &self.conversions)
    }

    /// Adds records to the response of the current poll, and sends it if it is complete.
    fn fill_response(&mut self, connection: &GroupConnection, ctx: &mut Ctx) -> FetchSummary {
        let Some(poll) = self.polls.current_mut() else {
            return FetchSummary::default();
        };
        if self.conversions.delays(poll.request()) {
            return self.read_ahead(connection);
        }
        let gathered = poll.take_gathered();
        if gathered.is_none() {
            self.member.fetch_buffer.begin_response();
        }
        let request = poll.request();
        let mut response = gathered.unwrap_or_else(|| ResponseBuilder::new(request));
        let count_before = response.count();
        let env = &self.setup.env;
        let spec = &self.setup.spec;
        let share = env.response_budget.of(request.principal.as_ref());
        let max_records = self.pace.max_records(request.max_records);
        let limits = ResponseLimits {
            records: max_records.min(self.member.state.max_response_records()),
            record_bytes: request.max_bytes.get().min(self.deliveries.max_bytes()),
            // The budget already counts the bytes that the response has.
            body_bytes: share
                .max_response_bytes()
                .get()
                .saturating_add(response.len()),
        };
        let encoding = Encoding {
            writer: &*request.writer,
            payloads: PayloadWriter {
                format: request.writer.format(spec),
                schemas: self.schemas.known(),
            },
            filter: &spec.options.filter,
        };
        let conversions = &mut self.conversions;
        let mut filler = Filler::new(
            &mut response,
            limits,
            encoding,
            conversions,
            &env.chunk_pool,
        );
        let mut summary = self.member.fetch_buffer.drain(
            &connection.consumer,
            &mut self.member.state,
            limits.quantum(),
            (usize::MAX, u64::MAX),
            |record| filler.offer(record),
        );
        let turn = filler.finish();
        let is_full = matches!(turn.obstacle, Some(Obstacle::Full));
        let read_ahead = self.end_turn(turn, response.count(), connection, ctx);
        summary.has_records |= read_ahead.has_records;
        summary.has_out_of_range |= read_ahead.has_out_of_range;
        // A fenced consumer may still have records of partitions that another consumer already
        // reads.
        if response.count() == 0 || connection.consumer.fatal_error().is_some() {
            return summary;
        }
        if let Some(poll) = self.polls.current_mut()
            && let Some(time) = poll.gathering_time(&response)
            && !is_full
        {
            if response.count() > count_before {
                response.set_held_bytes(share.hold(response.len()));
            }
            if count_before == 0 {
                set_timer(Timer::Gathering(poll.id()), time, ctx);
            }
            poll.keep_gathered(response);
        } else {
            self.send_records(response);
        }
        summary
    }

    /// Starts the work that the next record needs. Returns what was read ahead meanwhile.
    fn end_turn(
        &mut self,
        turn: Turn,
        record_count: usize,
        connection: &GroupConnection,
        ctx: &mut Ctx,
    ) -> FetchSummary {
        self.schemas.release();
        if turn.discarded > 0 {
            let metrics = &self.setup.env.metrics;
            metrics.filtered_records.inc_by(turn.discarded);
            self.member.skip_gaps();
        }
        if turn.must_yield() {
            let due = Instant::now() + YIELD_TIME;
            set_single_timer(&mut self.turn_timer, Timer::NextTurn, due, ctx);
        }
        // Events that are queued behind a record that must wait are still handled.
        let read_ahead = match turn.obstacle {
            Some(Obstacle::CostlyRecord(record, stop)) => {
                self.start_conversion(*record, stop, ctx);
                self.read_ahead(connection)
            }
            Some(Obstacle::MissingSchema(id)) => {
                self.schemas.set_awaited(record_count == 0);
                self.fetch_schema(id, ctx);
                self.read_ahead(connection)
            }
            Some(Obstacle::Full) | None => FetchSummary::default(),
        };
        if self.schemas.is_stalled() {
            self.member.fetch_buffer.evict_if_wanted(false);
        }
        // This is needed even if no record was taken: a cursor, a lost response or a revocation may
        // have emptied the buffer while partitions are paused.
        self.member.resume_if_empty();
        read_ahead
    }

    fn fetch_schema(&mut self, id: SchemaId, ctx: &mut Ctx) {
        let poll = self.polls.current().map(WaitingPoll::request);
        let Some(fetching) = poll.and_then(|poll| self.schemas.fetch(&self.setup, id, poll)) else {
            return;
        };
        self.spawn(ctx, fetching, move |fetched, actor, ctx| {
            actor.schemas.store(&actor.setup, id, fetched);
            actor.poll_kafka(ctx);
            actor.schemas.release();
            // The poll may need another schema, which is being fetched now.
            if let Some(poll_id) = actor.poll_extended_for(Awaited::Schema)
                && !actor.schemas.may_arrive()
            {
                actor.time_out_poll(poll_id, ctx);
            }
        });
    }

    fn start_conversion(&mut self, record: DetachedRecord, stop: Stop, ctx: &mut Ctx) {
        let Some(poll) = self.polls.current() else {
            return;
        };
        let converting = self
            .conversions
            .start(&self.setup, poll.request(), record, stop);
        self.spawn(ctx, converting, |result, actor, ctx| match result {
            Ok(Ok(converted)) => {
                actor.conversions.finish(converted);
                match actor.poll_extended_for(Awaited::Conversion) {
                    Some(poll_id) => actor.time_out_poll(poll_id, ctx),
                    None => actor.poll_kafka(ctx),
                }
            }
            Ok(Err(error)) => {
                actor.conversions.cancel();
                if let Some(poll) = actor.polls.take_current() {
                    poll.refuse(error);
                }
            }
            Err(futures::future::Aborted) => {}
        });
        let timer = Timer::ConversionIdle(self.conversions.last_id());
        set_timer(timer, conversions::IDLE_TIME, ctx);
    }

    pub(super) fn on_conversion_idle(&mut self, id: ConversionId, ctx: &mut Ctx) {
        if self.conversions.keep_if_needed(id, self.polls.has_client()) {
            set_timer(Timer::ConversionIdle(id), conversions::IDLE_TIME, ctx);
        }
    }

    /// Returns the current poll if its time is over, and it has waited only for this.
    fn poll_extended_for(&self, awaited: Awaited) -> Option<PollId> {
        let poll = self.polls.current()?;
        poll.was_extended_for(awaited).then(|| poll.id())
    }

    /// Sends the gathered records, unless the poll waits anew for further ones.
    pub(super) fn on_gathering_time(&mut self, poll_id: PollId, ctx: &mut Ctx) {
        self.poll_kafka(ctx);
        let poll = self.polls.current_with_id(poll_id);
        match poll.and_then(|poll| poll.gathering_time_left()) {
            Some(Duration::ZERO) => self.send_gathered(),
            Some(remaining) => {
                set_timer(Timer::Gathering(poll_id), remaining, ctx);
            }
            None => {}
        }
    }

    /// Ends the poll with this id because its time is over.
    pub(super) fn time_out_poll(&mut self, poll_id: PollId, ctx: &mut Ctx) {
        if self.polls.get(poll_id).is_none() {
            return;
        }
        self.poll_kafka(ctx);
        if !self.check_lease(ctx) {
            return;
        }
        if self.extend_poll(poll_id) {
            return self.set_deadline_timer(ctx);
        }
        if self.schemas.is_awaited() && self.polls.current_with_id(poll_id).is_some() {
            self.reporter.note_missing_schema();
            return self.polls.refuse(poll_id, self.schemas.error());
        }
        let Some(poll) = self.polls.get(poll_id) else {
            return;
        };
        let connection = match self.member.connection() {
            Some(connection) if self.member.are_brokers_down() && !poll.has_gathered() => {
                connection
            }
            _ => return self.end_poll(poll_id),
        };
        let wait = poll.until_deadline().min(RECONNECT_TIME);
        let reconnecting = await_reconnect(self.setup.clone(), connection.clone(), wait);
        self.spawn(ctx, reconnecting, move |is_connected, actor, _| {
            if is_connected || actor.polls.is_gathering(poll_id) {
                actor.end_poll(poll_id);
            } else {
                actor.polls.refuse(poll_id, no_broker_error());
            }
        });
    }

    /// Gives the current poll more time if its next record is on its way, and returns whether it did.
    fn extend_poll(&mut self, poll_id: PollId) -> bool {
        let Some(poll) = self.polls.current_with_id(poll_id) else {
            return false;
        };
        if self.schemas.is_awaited() {
            let has_time = !poll.until_deadline().is_zero();
            return has_time && self.schemas.may_arrive() && poll.extend_for(Awaited::Schema);
        }
        if self.conversions.delays(poll.request()) && poll.extend_for(Awaited::Conversion) {
            return true;
        }
        let refetch_time = remaining_refetch_time(&self.member);
        if poll.has_gathered() || refetch_time.is_zero() || refetch_time >= poll.until_deadline() {
            return false;
        }
        poll.wait_for(refetch_time);
        true
    }

    /// Responds to a poll with what there is: its gathered records, the reason why there are none, or
    /// an empty response.
    fn end_poll(&mut self, poll_id: PollId) {
        if self.polls.is_gathering(poll_id) {
            return self.send_gathered();
        }
        let Some(poll) = self.polls.take(poll_id) else {
            return;
        };
        match read_error(&self.member) {
            Some(error) => poll.refuse(error),
            None => self.send_empty(poll),
        }
    }

    /// Sets the timer after which the current poll learns of a partition that cannot be read.
    pub(super) fn watch_out_of_range(&self, ctx: &mut Ctx) {
        if let Some(poll) = self.polls.current()
            && self.member.state.out_of_range().is_some()
        {
            set_timer(Timer::OutOfRange(poll.id()), OUT_OF_RANGE_DELAY, ctx);
        }
    }

    pub(super) fn report_out_of_range(&mut self, poll_id: PollId) {
        if let Some(error) = out_of_range_error(&self.member)
            && !self.polls.is_gathering(poll_id)
        {
            self.polls.refuse(poll_id, error);
        }
    }

    /// Fails all waiting polls if there is an error from Kafka.
    pub(super) fn fail_polls(&mut self, ctx: &mut Ctx) {
        if let Some(error) = self.member.kafka_error().cloned().map(SessionError::from) {
            self.polls.refuse_queued(&error);
            self.refuse_current_poll(error, ctx);
        }
    }

    pub(super) fn refuse_current_poll(&mut self, error: SessionError, ctx: &mut Ctx) {
        if let Some(poll) = self.cancel_current_poll(ctx) {
            poll.refuse(error);
        }
    }

    /// Removes the current poll. The records that it has gathered are read again.
    fn cancel_current_poll(&mut self, ctx: &mut Ctx) -> Option<WaitingPoll> {
        let had_gathered = self.polls.discard_gathered(&mut self.member);
        let cancelled = self.polls.take_current();
        if had_gathered {
            self.start_next_op(ctx);
        }
        cancelled
    }

    /// Ends the current poll without records and refuses the others, because the session stops serving
    /// them here. Gathered records were not delivered, so they are not committed.
    pub(super) fn end_all_polls(&mut self, error: &SessionError) {
        if let Some(poll) = self.polls.take_current() {
            self.send_empty(poll);
        }
        self.polls.refuse_all(error);
    }

    pub(super) fn send_gathered(&mut self) {
        if let Some(response) = self.polls.take_gathered() {
            self.send_records(response);
        }
    }

    fn send_records(&mut self, response: ResponseBuilder) {
        let Some(poll) = self.polls.take_current() else {
            return;
        };
        let cursor = self.member.state.response_cursor(response.count());
        let encoded_cursor = self.setup.encode_cursor(&cursor);
        let number = self.member.state.begin_delivery();
        let acknowledgement = poll.kind().acknowledgement();
        self.deliveries
            .begin(number, response.record_bytes(), acknowledgement);
        self.pace
            .note_response(response.count(), poll.request().max_records);
        if acknowledgement == Acknowledgement::ByNextRequest && poll.acknowledges_delivered() {
            self.commit_pattern.note_response();
        }
        if poll.acknowledges_delivered() {
            self.resets.note_response(number, cursor);
        }
        self.respond(poll, response, encoded_cursor, number);
    }

    /// Responds to a poll without records. If a response is still in flight, the new cursor is from
    /// before that response, because the client may not have received it. If the request's own
    /// cursor could not be applied yet, the client gets it back.
    fn send_empty(&mut self, poll: WaitingPoll) {
        let cursor = match &poll.request().cursor {
            Some(cursor) if poll.pending_cursor().is_some() => cursor.clone(),
            _ => self
                .setup
                .encode_cursor(&self.member.state.delivered_cursor()),
        };
        let response = ResponseBuilder::new(poll.request());
        self.respond(poll, response, cursor, EMPTY_RESPONSE);
    }

    fn respond(
        &mut self,
        poll: WaitingPoll,
        mut response: ResponseBuilder,
        cursor: String,
        number: u64,
    ) {
        let env = &self.setup.env;
        let deleted = self.member.state.report_deleted();
        let state = &self.member.state;
        let record_count = response.count();
        let generation = state.generation();
        response.finish(&ResponseSummary {
            spec: &self.setup.spec,
            record_count,
            cursor: &cursor,
            generation,
            has_partitions: !state.partition_states().is_empty(),
            deleted: &deleted,
            responded_at: env.clock.now(),
        });
        let held = env
            .response_budget
            .of(poll.principal())
            .hold(response.len());
        let delivery_ack = self.deliveries.create_ack(number, self.lease(), held);
        let waited = poll.received_at().elapsed();
        self.reporter.note_response(&self.setup, &response, waited);
        self.idle_timer.reset();
        // Unread offsets alone prove nothing: they may be those of an open transaction.
        let waiting = self.polls.len();
        let is_behind = waiting > 0
            && state.has_response_in_flight()
            && unread_offsets(&self.member) >= (waiting + record_count) as i64;
        self.polls.set_behind(is_behind);
        let queueing_delay = self.polls.queueing_delay(&poll);
        let id = (number != EMPTY_RESPONSE && poll.acknowledges_delivered()).then(|| ResponseId {
            claim: self.setup.claim.clone(),
            number,
        });
        poll.respond(PollResponse {
            body: response.into_chunks(&env.chunk_pool),
            record_count,
            cursor,
            generation,
            queueing_delay,
            delivery_ack,
            id,
        });
    }

    /// Returns whether a request or an op that needs the outcome of the response in flight must
    /// wait. If so, the delivery acknowledgement wakes the session, so that it can try again.
    pub(super) fn awaits_delivery_ack(&self) -> bool {
        let must_wait = self.member.state.has_response_in_flight();
        if must_wait {
            self.deliveries.wake_on_outcome();
        }
        must_wait
    }

    /// Applies the delivery acknowledgement of the latest response, if it has come.
    pub(super) fn apply_delivery(&mut self, ctx: &mut Ctx) {
        let Some(delivery) = self.deliveries.take_outcome() else {
            return;
        };
        self.member
            .complete_delivery(delivery.response_number, delivery.is_delivered);
        let is_by_delivery = self.deliveries.is_acknowledged_by_delivery();
        // The client's next poll acknowledges the response too, even if it came before this outcome.
        let next_poll = self.polls.current();
        let is_by_poll = next_poll.is_some_and(WaitingPoll::acknowledges_delivered);
        if !delivery.is_delivered {
            self.commit_pattern.forget_response();
        } else if is_by_delivery || is_by_poll {
            self.acknowledge_or_repeat(ctx);
        }
        if is_by_delivery {
            self.queue_auto_commit(ctx);
        }
        self.start_next_op(ctx);
    }
}
