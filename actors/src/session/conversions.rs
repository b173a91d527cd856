//! A record that is too costly for the session's thread is filtered and converted on the pool, while
//! the poll waits. It stays in the fetch buffer meanwhile, and becomes the first record of the
//! response. The conversion outlives its poll for a short time, so that short polls get the
//! record however long it takes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, abortable};
use sluice_formats::DetachedRecord;
use sluice_runtime::work::{Allowance, Stop};
use sluice_runtime::{BlockingError, HeldBytes};
use sluice_types::{Offset, RecordRef};

use super::encoding::{Encoding, Selected};
use super::setup::Setup;
use crate::PollRequest;

/// A conversion that no poll has needed for this long is stopped, and its result is dropped.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(5);

/// The number by which a timer refers to its conversion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ConversionId(u64);

/// The conversions of a session, which has at most one at a time.
#[derive(Default)]
pub(super) struct Conversions {
    last_id: ConversionId,
    current: Option<Conversion>,
}

/// The conversion of one record. Dropping it stops the work.
struct Conversion {
    task: AbortHandle,
    /// The debug text of the poll's writer, which has no state besides its options.
    writer: String,
    record: RecordIdentity,
    result: Option<Converted>,
    /// Whether it was needed since the last check.
    was_needed: bool,
}

impl Drop for Conversion {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(PartialEq)]
struct RecordIdentity {
    topic: String,
    partition: i32,
    offset: Offset,
    timestamp: i64,
}

impl RecordIdentity {
    fn of(record: &RecordRef<'_>) -> Self {
        Self {
            topic: record.topic.to_owned(),
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp,
        }
    }
}

pub(super) struct Converted {
    pub(super) selected: Selected,
    pub(super) json: Vec<u8>,
    _held: HeldBytes,
}

impl Conversions {
    /// Returns the work that converts a record for this poll. `stop` says why that was not possible
    /// inline. Pass its result to [`finish`](Self::finish).
    pub(super) fn start(
        &mut self,
        setup: &Setup,
        poll: &PollRequest,
        detached: DetachedRecord,
        stop: Stop,
    ) -> Abortable<impl Future<Output = Result<Converted, BlockingError>> + use<>> {
        let record = RecordIdentity::of(&detached.record());
        let writer = Arc::clone(&poll.writer);
        let spec = Arc::clone(&setup.spec);
        let work = move |allowance: &mut Allowance| {
            let encoding = Encoding {
                writer: &*writer,
                payloads: detached.payloads(),
                filter: &spec.options.filter,
            };
            let mut json = Vec::new();
            let written = encoding.write_selected(allowance, &mut json, 0, &detached.record());
            written.map(|selected| (selected, json))
        };
        let budget = &setup.env.response_budget;
        let share = budget.waiting_share(poll.principal.as_ref());
        let (converting, task) = abortable(async move {
            let converted = share.convert(stop, work).await;
            converted.map(|((selected, json), _held)| Converted {
                selected,
                json,
                _held,
            })
        });
        self.last_id.0 += 1;
        self.current = Some(Conversion {
            task,
            writer: format!("{:?}", poll.writer),
            record,
            result: None,
            was_needed: false,
        });
        converting
    }

    pub(super) fn last_id(&self) -> ConversionId {
        self.last_id
    }

    /// Keeps the result of the conversion for the next response.
    pub(super) fn finish(&mut self, converted: Converted) {
        if let Some(conversion) = &mut self.current {
            conversion.was_needed = true;
            conversion.result = Some(converted);
        }
    }

    pub(super) fn cancel(&mut self) {
        self.current = None;
    }

    /// Returns whether no conversion runs, and no result waits.
    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    /// Returns whether this poll must wait for a conversion. One for another writer is stopped.
    pub(super) fn delays(&mut self, poll: &PollRequest) -> bool {
        let Some(conversion) = &mut self.current else {
            return false;
        };
        if conversion.writer != format!("{:?}", poll.writer) {
            self.cancel();
            return false;
        }
        let is_running = conversion.result.is_none();
        conversion.was_needed |= is_running;
        is_running
    }

    /// Takes the result of a finished conversion, if it is of this record.
    pub(super) fn take_result(&mut self, record: &RecordRef<'_>) -> Option<Converted> {
        let is_result = |conversion: &mut Conversion| {
            conversion.result.is_some() && conversion.record == RecordIdentity::of(record)
        };
        self.current.take_if(is_result)?.result.take()
    }

    /// Stops a conversion that nobody has needed since the last call. Returns whether it continues,
    /// so that this must be called again after [`IDLE_TIME`].
    pub(super) fn keep_if_needed(&mut self, id: ConversionId, has_client: bool) -> bool {
        if id != self.last_id {
            return false;
        }
        let Some(conversion) = &mut self.current else {
            return false;
        };
        let is_awaited = has_client && conversion.result.is_none();
        let is_needed = conversion.was_needed || is_awaited;
        conversion.was_needed = false;
        if !is_needed {
            self.cancel();
        }
        is_needed
    }
}
