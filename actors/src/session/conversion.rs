//! A record that is too costly for the session's thread is filtered and converted on the pool, while
//! the poll waits. It stays in the fetch buffer meanwhile, and becomes the first record of the
//! response. The conversion outlives its poll for a short time, so that short polls get the
//! record however long it takes.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use sluice_formats::{DetachedRecord, PayloadWriter, SchemaId};
use sluice_runtime::HeldBytes;
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::{Offset, ReadFilter, RecordRef};

use super::actor::SessionActor;
use super::poll::EXTRA_WAIT;
use super::response::ResponseWriter;

/// A conversion that no poll has needed for this long is stopped, and its result is dropped.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Whether a record matches the filter, or the schema that it lacks.
type Selected = Result<bool, SchemaId>;

/// Appends a record with this index in its response, if it matches the filter.
pub(super) fn write_selected(
    allowance: &mut Allowance,
    body: &mut Vec<u8>,
    (writer, index): (&dyn ResponseWriter, usize),
    record: &RecordRef<'_>,
    (payloads, filter): (PayloadWriter<'_>, &ReadFilter),
) -> Result<Selected, Stop> {
    allowance.append(body, |body| {
        let selected = payloads.select(record, filter);
        if selected == Ok(true) {
            writer.write_record(body, index, record, payloads);
        }
        selected
    })
}

pub(super) struct Conversion {
    task: SpawnHandle,
    /// The debug text of the poll's writer, which has no state besides its options.
    writer: String,
    /// Topic, partition, offset and timestamp.
    position: (String, i32, Offset, i64),
    result: Option<Converted>,
    /// Whether it was needed since the last check.
    was_needed: bool,
}

pub(super) struct Converted {
    pub(super) selected: Selected,
    pub(super) json: Vec<u8>,
    _held: HeldBytes,
}

/// Takes the result of a finished conversion, if it is of this record.
pub(super) fn take_converted(
    conversion: &mut Option<Conversion>,
    record: &RecordRef<'_>,
) -> Option<Converted> {
    let taken = conversion.take_if(|it| it.result.is_some() && it.position == position(record));
    taken?.result
}

fn position(record: &RecordRef<'_>) -> (String, i32, Offset, i64) {
    let topic = record.topic.to_owned();
    (topic, record.partition, record.offset, record.timestamp)
}

impl SessionActor {
    /// Converts a record for the current poll. `stop` says why that was not possible inline.
    pub(super) fn start_conversion(
        &mut self,
        detached: DetachedRecord,
        stop: Stop,
        ctx: &mut Context<Self>,
    ) {
        let Some(waiting) = self.polls.current() else {
            return;
        };
        let writer = Arc::clone(&waiting.request.writer);
        let budget = &self.env.response_budget;
        let share = budget.waiting_share(waiting.request.principal.as_ref());
        let filter = self.open_request.spec.options.filter.clone();
        let writer_text = format!("{writer:?}");
        let position = position(&detached.record());
        let work = move |allowance: &mut Allowance| {
            let mut json = Vec::new();
            let record = detached.record();
            let first = (&*writer, 0);
            let how = (detached.payloads(), &filter);
            write_selected(allowance, &mut json, first, &record, how).map(|it| (it, json))
        };
        let converting = async move { share.convert(stop, work).await }.into_actor(self);
        let task = ctx.spawn(converting.map(|result, actor, ctx| {
            let ((selected, json), _held) = match result {
                Ok(done) => done,
                Err(error) => {
                    actor.conversion = None;
                    if let Some(waiting) = actor.polls.take_current() {
                        let _ = waiting.reply.send(Err(error.into()));
                    }
                    return;
                }
            };
            if let Some(conversion) = &mut actor.conversion {
                conversion.was_needed = true;
                conversion.result = Some(Converted {
                    selected,
                    json,
                    _held,
                });
            }
            match actor.polls.current() {
                Some(poll) if poll.awaits_conversion_only => actor.time_out_poll(poll.id, ctx),
                _ => actor.poll_kafka(ctx),
            }
        }));
        self.conversion = Some(Conversion {
            task,
            writer: writer_text,
            position,
            result: None,
            was_needed: false,
        });
        self.watch_conversion(task, ctx);
    }

    fn watch_conversion(&self, task: SpawnHandle, ctx: &mut Context<Self>) {
        ctx.run_later(IDLE_TIME, move |actor, ctx| {
            let has_client = actor.polls.iter().any(|poll| !poll.reply.is_closed());
            let Some(conversion) = actor.conversion.as_mut().filter(|it| it.task == task) else {
                return;
            };
            if mem::take(&mut conversion.was_needed) || has_client && conversion.result.is_none() {
                return actor.watch_conversion(task, ctx);
            }
            ctx.cancel_future(task);
            actor.conversion = None;
        });
    }

    /// Returns whether the current poll must wait for a conversion. One for another writer is stopped.
    pub(super) fn is_converting(&mut self, ctx: &mut Context<Self>) -> bool {
        let (Some(conversion), Some(poll)) = (&mut self.conversion, self.polls.current()) else {
            return false;
        };
        if conversion.writer != format!("{:?}", poll.request.writer) {
            ctx.cancel_future(conversion.task);
            self.conversion = None;
            return false;
        }
        conversion.was_needed |= conversion.result.is_none();
        conversion.result.is_none()
    }

    /// Extends a poll whose time is over while its record is being converted, and returns whether it
    /// did. A client that reads until a response is empty would stop too early.
    pub(super) fn await_conversion(&mut self, poll_id: u64, ctx: &mut Context<Self>) -> bool {
        let is_converting = self.is_converting(ctx);
        let waiting = self.polls.current_mut().filter(|poll| poll.id == poll_id);
        let waiting = waiting.filter(|poll| is_converting && !poll.awaits_conversion_only);
        let Some(waiting) = waiting else {
            return false;
        };
        waiting.awaits_conversion_only = true;
        waiting.set_timeout(EXTRA_WAIT.min(waiting.reply.deadline.remaining()));
        self.set_deadline_timer(ctx);
        true
    }
}
