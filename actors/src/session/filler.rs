//! Decides for each record whether it goes into the response that is being built.
//!
//! # Filters
//! Records that do not match the session's filter count as offsets without a record, like
//! transaction markers. So cursors and commits move past them, also in a response without records.

use sluice_formats::{DetachedRecord, SchemaId};
use sluice_kafka::member::DrainControl;
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::RecordRef;

use super::conversions::Conversions;
use super::encoding::{Encoding, Selected};
use super::response::{ChunkPool, ResponseBuilder};

/// Most bytes of memory of the records that a filter discards in one turn. Timers and the other
/// sessions of the thread run between two turns.
const MAX_DISCARDED_BYTES: u64 = 2 * 1024 * 1024;
/// Most steps of filtering and decoding in one turn. A response with records is sent after them.
const MAX_STEPS_BEFORE_YIELD: u64 = 8 << 20;
/// Without schemas and a filter, a record of this size cannot exceed the inline allowance.
const MAX_UNMETERED_BYTES: u64 = 16 * 1024;

/// Most records of a partition in a row while others wait. Small polls have shorter turns, which
/// take a little more time per record.
const MAX_QUANTUM: usize = 16;

/// The limits of one response. Its first record may exceed those in bytes.
#[derive(Clone, Copy)]
pub(super) struct ResponseLimits {
    pub(super) records: usize,
    /// Bytes of keys, values and headers.
    pub(super) record_bytes: u64,
    pub(super) body_bytes: u64,
}

impl ResponseLimits {
    /// Returns how many records a partition may add before the next one has its turn.
    pub(super) fn quantum(self) -> usize {
        (self.records / MAX_QUANTUM).clamp(1, MAX_QUANTUM)
    }
}

/// Why a response takes no further record now, although there may be one.
pub(super) enum Obstacle {
    Full,
    MissingSchema(SchemaId),
    /// The response's first record is too costly for the session's thread.
    CostlyRecord(Box<DetachedRecord>, Stop),
}

/// The result of one turn of filling a response.
#[derive(Default)]
pub(super) struct Turn {
    pub(super) obstacle: Option<Obstacle>,
    /// How many records the filter has left out.
    pub(super) discarded: u64,
    discarded_bytes: u64,
    steps: u64,
}

impl Turn {
    /// Returns whether the session must let others use its thread before it continues.
    pub(super) fn must_yield(&self) -> bool {
        self.discarded_bytes >= MAX_DISCARDED_BYTES || self.steps >= MAX_STEPS_BEFORE_YIELD
    }
}

/// A visitor of records, which adds them to a response for one turn.
pub(super) struct Filler<'a> {
    response: &'a mut ResponseBuilder,
    limits: ResponseLimits,
    encoding: Encoding<'a>,
    is_linear: bool,
    conversions: &'a mut Conversions,
    pool: &'a ChunkPool,
    turn: Turn,
}

impl<'a> Filler<'a> {
    pub(super) fn new(
        response: &'a mut ResponseBuilder,
        limits: ResponseLimits,
        encoding: Encoding<'a>,
        conversions: &'a mut Conversions,
        pool: &'a ChunkPool,
    ) -> Self {
        Self {
            response,
            limits,
            encoding,
            is_linear: encoding.is_linear(),
            conversions,
            pool,
            turn: Turn::default(),
        }
    }

    /// Adds the record to the response, discards it, or leaves it for later.
    pub(super) fn offer(&mut self, record: &RecordRef<'_>) -> DrainControl {
        if !self.fits(record) {
            return self.stop_at(Obstacle::Full);
        }
        if self.turn.must_yield() {
            return DrainControl::Stop;
        }
        match self.write(record) {
            Ok(Ok(true)) => self.take(record),
            Ok(Ok(false)) => {
                self.turn.discarded += 1;
                self.turn.discarded_bytes += record.memory_size();
                DrainControl::Discard
            }
            Ok(Err(schema_id)) => self.stop_at(Obstacle::MissingSchema(schema_id)),
            // It becomes the first record of the next response.
            Err(_) if self.response.count() > 0 => self.stop_at(Obstacle::Full),
            Err(stop) => {
                let detached = DetachedRecord::new(record, self.encoding.payloads);
                self.stop_at(Obstacle::CostlyRecord(Box::new(detached), stop))
            }
        }
    }

    pub(super) fn finish(self) -> Turn {
        self.turn
    }

    fn fits(&self, record: &RecordRef<'_>) -> bool {
        let size = record.size();
        self.response.count() == 0
            || (self.response.record_bytes() + size <= self.limits.record_bytes
                && self.response.len() + size <= self.limits.body_bytes)
    }

    fn write(&mut self, record: &RecordRef<'_>) -> Result<Selected, Stop> {
        let index = self.response.count();
        let encoding = self.encoding;
        let body = self.response.body_for(record, self.pool);
        if index == 0
            && let Some(converted) = self.conversions.take_result(record)
        {
            body.extend_from_slice(&converted.json);
            return Ok(converted.selected);
        }
        if self.is_linear && record.memory_size() <= MAX_UNMETERED_BYTES {
            self.turn.steps += record.size();
            let payloads = encoding.payloads;
            encoding.writer.write_record(body, index, record, payloads);
            return Ok(Ok(true));
        }
        let mut allowance = Allowance::INLINE;
        let written = encoding.write_selected(&mut allowance, body, index, record);
        self.turn.steps += allowance.spent();
        written
    }

    fn take(&mut self, record: &RecordRef<'_>) -> DrainControl {
        self.response.add(record);
        let has_room = self.response.count() < self.limits.records
            && self.response.record_bytes() < self.limits.record_bytes
            && self.response.len() < self.limits.body_bytes;
        if has_room {
            return DrainControl::Take;
        }
        self.turn.obstacle = Some(Obstacle::Full);
        DrainControl::TakeLast
    }

    fn stop_at(&mut self, obstacle: Obstacle) -> DrainControl {
        self.turn.obstacle = Some(obstacle);
        DrainControl::Stop
    }
}

#[cfg(test)]
mod tests {
    use DrainControl::{Stop, Take, TakeLast};
    use sluice_formats::{KnownSchemas, MessageFormat, PayloadWriter};
    use sluice_runtime::BlockingPool;
    use sluice_types::{Format, Offset, ReadFilter, RecordHeaders};

    use super::*;
    use crate::session::tests::{TestWriter, poll};

    /// Offers records with values of these sizes to a response of at most 3 records and 100 bytes.
    fn decisions(sizes: &[usize]) -> Vec<DrainControl> {
        let limits = ResponseLimits {
            records: 3,
            record_bytes: 100,
            body_bytes: u64::MAX,
        };
        let encoding = Encoding {
            writer: &TestWriter,
            payloads: PayloadWriter {
                format: MessageFormat::new(None, Some(Format::String)),
                schemas: &KnownSchemas::default(),
            },
            filter: &ReadFilter::default(),
        };
        let pool = ChunkPool::new(BlockingPool::new().unwrap());
        let mut response = ResponseBuilder::new(&poll());
        let mut conversions = Conversions::default();
        let mut filler = Filler::new(&mut response, limits, encoding, &mut conversions, &pool);
        let offer = |size: &usize| {
            filler.offer(&RecordRef {
                topic: "orders",
                partition: 0,
                offset: Offset::ZERO,
                timestamp: 0,
                key: None,
                value: Some(&vec![b'x'; *size]),
                headers: RecordHeaders::empty(),
            })
        };
        sizes.iter().map(offer).collect()
    }

    #[test]
    fn a_response_ends_at_its_limits_but_always_takes_its_first_record() {
        assert_eq!(decisions(&[1, 1, 1]), [Take, Take, TakeLast]);
        assert_eq!(decisions(&[60, 60]), [Take, Stop]);
        assert_eq!(decisions(&[500]), [TakeLast]);
    }
}
