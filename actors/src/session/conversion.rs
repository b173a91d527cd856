//! A record that is too costly for the session's thread is filtered and converted on the pool, while
//! the poll waits. It stays in the fetch buffer meanwhile, and becomes the first record of the
//! response. The conversion belongs to the poll, and stops when that ends.

use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use sluice_formats::{DetachedRecord, PayloadWriter, SchemaId};
use sluice_runtime::HeldBytes;
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::{Offset, ReadFilter, RecordRef};
use tokio::sync::oneshot;

use super::actor::SessionActor;
use super::answer::AnswerWriter;
use super::poll::EXTRA_WAIT;

/// Whether a record matches the filter, or the schema that it lacks.
type Selected = Result<bool, SchemaId>;

/// Appends a record with this index in its response, if it matches the filter.
pub(super) fn write_selected(
    allowance: &mut Allowance,
    body: &mut Vec<u8>,
    (writer, index): (&dyn AnswerWriter, usize),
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

pub(super) enum Conversion {
    /// Dropping the sender stops it.
    Running {
        _wanted: oneshot::Sender<()>,
    },
    Done(Converted),
}

pub(super) struct Converted {
    position: (String, i32, Offset),
    pub(super) selected: Selected,
    pub(super) json: Vec<u8>,
    _held: HeldBytes,
}

impl Converted {
    pub(super) fn is_of(&self, record: &RecordRef<'_>) -> bool {
        let (topic, partition, offset) = &self.position;
        (topic.as_str(), *partition, *offset) == (record.topic, record.partition, record.offset)
    }
}

impl SessionActor {
    /// Converts a record for the current poll. `stop` says why that was not possible inline.
    pub(super) fn start_conversion(
        &mut self,
        detached: DetachedRecord,
        stop: Stop,
        ctx: &mut Context<Self>,
    ) {
        let Some(waiting) = self.polls.current_mut() else {
            return;
        };
        let (wanted, unwanted) = oneshot::channel();
        waiting.conversion = Some(Conversion::Running { _wanted: wanted });
        let (poll_id, writer) = (waiting.id, Arc::clone(&waiting.request.writer));
        let budget = &self.env.answer_budget;
        let share = budget.waiting_share(waiting.request.principal.as_ref());
        let filter = self.open_request.spec.options.filter.clone();
        let record = detached.record();
        let position = (record.topic.to_owned(), record.partition, record.offset);
        let work = move |allowance: &mut Allowance| {
            let (mut json, record) = (Vec::new(), detached.record());
            let (first, how) = ((&*writer, 0), (detached.payloads(), &filter));
            write_selected(allowance, &mut json, first, &record, how).map(|it| (it, json))
        };
        let converting = async move {
            tokio::select! {
                result = share.convert(stop, work) => Some(result),
                _ = unwanted => None,
            }
        };
        ctx.spawn(converting.into_actor(self).map(move |result, actor, ctx| {
            let waiting = actor.polls.current_mut().filter(|poll| poll.id == poll_id);
            let (Some(result), Some(waiting)) = (result, waiting) else {
                return;
            };
            let ((selected, json), held) = match result {
                Ok(done) => done,
                Err(error) => {
                    if let Some(waiting) = actor.polls.take_current() {
                        let _ = waiting.reply.send(Err(error.into()));
                    }
                    return;
                }
            };
            waiting.conversion = Some(Conversion::Done(Converted {
                position,
                selected,
                json,
                _held: held,
            }));
            match waiting.awaits_conversion_only {
                true => actor.time_out_poll(poll_id, ctx),
                false => actor.poll_kafka(ctx),
            }
        }));
    }

    /// Extends a poll whose time is over while its record is being converted, and returns whether it
    /// did. Otherwise, a client with short polls would never get that record.
    pub(super) fn await_conversion(&mut self, poll_id: u64, ctx: &mut Context<Self>) -> bool {
        let waiting = self.polls.current_mut().filter(|poll| {
            let is_running = matches!(poll.conversion, Some(Conversion::Running { .. }));
            poll.id == poll_id && is_running && !poll.awaits_conversion_only
        });
        let Some(waiting) = waiting else {
            return false;
        };
        waiting.awaits_conversion_only = true;
        waiting.set_timeout(EXTRA_WAIT.min(waiting.deadline.remaining()));
        self.set_deadline_timer(ctx);
        true
    }
}
