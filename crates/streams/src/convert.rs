//! Filters and encodes the next records of a stream, and counts large JSON while it is being sent.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_formats::{KnownSchemas, PayloadWriter, SchemaId, write_record};
use sluice_runtime::HeldBytes;
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::PrincipalName;

use crate::StreamSpec;
use crate::feed::Feed;
use crate::line::remove_line_breaks;
use crate::record::Record;

/// How many bytes of records, or of their events, are looked at before the events are sent: at most,
/// and if slow clients hold the memory.
pub(crate) const STEP_BYTES: u64 = 128 * 1024;
pub(crate) const MIN_STEP_BYTES: u64 = 8 * 1024;
/// After so much work, a stream gives its thread of the pool to the next one.
const MAX_POOLED_WORK: u64 = 16 << 20;
/// JSON of this size counts in the budget for responses. Less is a part of a connection's buffers.
const MIN_COUNTED_BYTES: usize = 64 * 1024;

/// The limits of a step. Each event has a cursor, which can be much longer than its record.
#[derive(Clone, Copy)]
pub(crate) struct StepSize {
    pub(crate) max_bytes: u64,
    pub(crate) cursor_bytes: u64,
}

/// The results for the first records of a batch.
#[derive(Default)]
pub(crate) struct Step {
    /// `None` for a record that does not match.
    pub(crate) json: Vec<Option<Bytes>>,
    /// The schema that the next record lacks.
    pub(crate) missing: Option<SchemaId>,
    pub(crate) bytes: u64,
    /// The memory for the conversion, if the stream has waited for it.
    pub(crate) reserved: Option<HeldBytes>,
}

impl Step {
    /// # Errors
    /// The allowance is not enough for the first record.
    pub(crate) fn convert<'r>(
        records: impl Iterator<Item = &'r Arc<Record>>,
        feed: &Feed,
        spec: &StreamSpec,
        schemas: &KnownSchemas,
        size: StepSize,
        allowance: &mut Allowance,
    ) -> Result<Self, Stop> {
        let format = spec.format;
        let mut step = Self::default();
        for record in records {
            let payloads = PayloadWriter { format, schemas };
            match convert(record, feed, spec, payloads, allowance) {
                Ok(Converted::Json(json)) => {
                    let event_bytes = json.len() as u64 + size.cursor_bytes;
                    step.bytes += record.size.max(event_bytes);
                    step.json.push(Some(json));
                }
                Ok(Converted::FilteredOut) => {
                    step.bytes += record.size;
                    step.json.push(None);
                }
                Ok(Converted::NeedsSchema(missing)) => {
                    step.missing = Some(missing);
                    break;
                }
                Err(stop) if step.json.is_empty() => return Err(stop),
                Err(_) => break,
            }
            if step.bytes >= size.max_bytes || allowance.spent() >= MAX_POOLED_WORK {
                break;
            }
        }
        Ok(step)
    }
}

/// The result for one record.
enum Converted {
    Json(Bytes),
    FilteredOut,
    NeedsSchema(SchemaId),
}

fn convert(
    record: &Record,
    feed: &Feed,
    spec: &StreamSpec,
    payloads: PayloadWriter<'_>,
    allowance: &mut Allowance,
) -> Result<Converted, Stop> {
    thread_local!(static SCRATCH: RefCell<Vec<u8>> = RefCell::default());
    let borrowed = record.borrow(feed.topic.as_str());
    match allowance.run(|| payloads.select(&borrowed, &spec.filter))? {
        Ok(true) => {}
        Ok(false) => return Ok(Converted::FilteredOut),
        Err(missing) => return Ok(Converted::NeedsSchema(missing)),
    }
    let encode = |allowance: &mut Allowance| {
        // A worker has too many streams to try that for each.
        if allowance.is_inline() && record.size >= MIN_COUNTED_BYTES as u64 {
            return Err(Stop::Steps);
        }
        SCRATCH.with_borrow_mut(|json| {
            json.clear();
            allowance.append(json, |json| {
                write_record(json, &borrowed, payloads, spec.headers);
                remove_line_breaks(json);
            })?;
            feed.shared.metrics.encoded.inc();
            Ok(if json.capacity() > STEP_BYTES as usize {
                std::mem::take(json).into_boxed_slice().into()
            } else {
                Bytes::copy_from_slice(json)
            })
        })
    };
    let json = if payloads.has_schemas(&borrowed) {
        let max_bytes = feed.shared.max_buffer_bytes();
        record.json((spec.format, spec.headers), allowance, max_bytes, encode)?
    } else {
        encode(allowance)?
    };
    Ok(Converted::Json(json))
}

/// The large JSON that streams are sending. It stays in memory until the slowest client has it,
/// even if the buffer drops the record. So it counts once for each principal that gets it.
#[derive(Clone, Default)]
pub(crate) struct JsonInFlight(Arc<Mutex<HashMap<Key, Weak<CountedJson>>>>);

/// The address of the JSON.
type Key = (usize, Option<PrincipalName>);

struct CountedJson {
    json: Bytes,
    key: Key,
    all: JsonInFlight,
    _held: HeldBytes,
}

struct SharedJson(Arc<CountedJson>);

impl JsonInFlight {
    /// Returns the same JSON, which is counted until the last of its bytes is dropped. Returns `None`
    /// if it is not counted yet, and `hold` finds no capacity.
    pub(crate) fn count(
        &self,
        json: Bytes,
        principal: Option<&PrincipalName>,
        hold: impl FnOnce(u64) -> Option<HeldBytes>,
    ) -> Option<Bytes> {
        if json.len() < MIN_COUNTED_BYTES {
            return Some(json);
        }
        let key = (json.as_ptr().addr(), principal.cloned());
        let mut all = self.0.lock();
        let counted = all.get(&key).and_then(Weak::upgrade).or_else(|| {
            let held = hold(json.len() as u64)?;
            let counted = Arc::new(CountedJson {
                json,
                key: key.clone(),
                all: self.clone(),
                _held: held,
            });
            all.insert(key, Arc::downgrade(&counted));
            Some(counted)
        });
        counted.map(|counted| Bytes::from_owner(SharedJson(counted)))
    }
}

impl Drop for CountedJson {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if all.get(&self.key).is_some_and(|it| it.strong_count() == 0) {
            all.remove(&self.key);
        }
    }
}

impl AsRef<[u8]> for SharedJson {
    fn as_ref(&self) -> &[u8] {
        &self.0.json
    }
}

#[cfg(test)]
mod tests {
    use sluice_runtime::ResponseBudget;

    use super::*;

    #[test]
    fn large_json_counts_once_for_each_principal_until_its_last_part_is_sent() {
        const SIZE: usize = 2 * MIN_COUNTED_BYTES;
        let all = JsonInFlight::default();
        let budget = ResponseBudget::new(8 * SIZE as u64);
        let count = |json: &Bytes, name: &str| {
            let principal = name.parse().ok();
            let share = budget.waiting_share(principal.as_ref());
            all.count(json.clone(), principal.as_ref(), |it| share.try_hold(it))
        };
        let records = [(); 5].map(|()| Bytes::from(vec![b'x'; SIZE]));
        let slow = (0..400).map(|n| count(&records[n % 4], "slow").unwrap().slice(..1));
        let slow: Vec<_> = slow.collect();
        assert_eq!(count(&records[4], "slow"), None, "it has half of all");
        assert!(count(&records[4].slice(..100), "slow").is_some());
        assert_eq!(count(&records[0], "other").as_ref(), Some(&records[0]));
        drop(slow);
        assert!(count(&records[4], "slow").is_some());
        assert!(all.0.lock().is_empty());
    }
}
