//! Converts the keys and values of a request from their JSON texts to the bytes for Kafka, before
//! any record is sent. So a request that finds no memory is refused as a whole.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sluice_formats::{RequiredSubject, Serializer};
use sluice_runtime::work::{self, Allowance, Stop};
use sluice_runtime::{Deadline, Reservation};
use sluice_types::{Limit, RecordHeaders};
use tokio::time::{Instant, timeout_at};

use super::record::{ProducerRecord, RecordError};
use crate::Error;

/// After this time, a request gives its thread to the next one, behind the current record.
const SLICE_TIME: Duration = Duration::from_millis(20);

/// The converter of the records of one request. It counts the bytes by which they grow until it is
/// dropped.
pub struct Converter {
    memory: RequestMemory,
    max_record_bytes: usize,
    inline: Allowance,
    deadline: Deadline,
}

/// The records that cannot be converted, by their index.
pub type RefusedRecords = BTreeMap<usize, RecordError>;

/// The subject that a topic requires for the keys or for the values of a request.
struct Requirement {
    subject: RequiredSubject,
    /// Whether the request's own format encodes them with a version of that subject.
    is_encoded: bool,
}

impl Requirement {
    fn of(serializer: &Serializer) -> Option<Self> {
        Some(Self {
            subject: serializer.required_subject()?.clone(),
            is_encoded: serializer.has_schema(),
        })
    }
}

struct RequestMemory {
    added: Reservation,
    /// What the request already uses in the same budget.
    other_bytes: u64,
}

impl RequestMemory {
    fn begin_more(&self) -> Self {
        Self {
            added: self.added.begin_more(),
            other_bytes: self.other_bytes + self.added.amount(),
        }
    }

    fn grow(&mut self, bytes: u64) -> Result<(), Error> {
        let limit = self.added.budget().max_reservation();
        if self.other_bytes + self.added.amount() + bytes > limit {
            return Err(Error::RequestTooLarge {
                limit,
                key: Limit::ProduceBufferBytes.name(),
            });
        }
        self.added
            .try_grow(bytes)
            .map_err(|_| Error::LimitReached(Limit::ProduceBufferBytes))
    }
}

impl Converter {
    /// `budget` names the budget and the principal, and the request already has `used_bytes` there.
    pub fn new(
        budget: &Reservation,
        used_bytes: u64,
        max_record_bytes: usize,
        deadline: Deadline,
    ) -> Self {
        Self {
            memory: RequestMemory {
                added: budget.begin_more(),
                other_bytes: used_bytes,
            },
            max_record_bytes,
            inline: Allowance::INLINE,
            deadline,
        }
    }

    /// Replaces the texts in the records by their bytes, with the serializers of keys and values.
    /// Every record of a client passes here, so this is also where a topic requires its schema.
    ///
    /// # Errors
    /// [`Error::LimitReached`], [`Error::RequestTooLarge`], [`Error::SchemaRegistryUnavailable`].
    /// The records are lost then.
    pub async fn convert(
        &mut self,
        serializers: [Serializer; 2],
        records: &mut Vec<ProducerRecord>,
    ) -> Result<RefusedRecords, Error> {
        let requirements = serializers.each_ref().map(Requirement::of);
        let mut refused = self.serialize(serializers, records).await?;
        if requirements.iter().any(Option::is_some) {
            let mut unfit = Box::pin(self.check(&requirements, records, &refused)).await?;
            refused.append(&mut unfit);
        }
        Ok(refused)
    }

    /// Passes the bytes that no schema has encoded through the checkers of the required subjects.
    async fn check(
        &mut self,
        requirements: &[Option<Requirement>; 2],
        records: &mut Vec<ProducerRecord>,
        refused: &RefusedRecords,
    ) -> Result<RefusedRecords, Error> {
        // The keys and values that need no check are nulls meanwhile.
        let mut set_aside = Vec::with_capacity(records.len());
        for (index, record) in records.iter_mut().enumerate() {
            let is_refused = refused.contains_key(&index);
            let take = |part: usize, bytes: &mut Option<Bytes>, is_base64: &mut bool| {
                let was_base64 = std::mem::take(is_base64);
                let requirement = requirements[part].as_ref();
                let needs_check = requirement.is_some_and(|it| was_base64 || !it.is_encoded);
                bytes.take_if(|_| is_refused || !needs_check)
            };
            let key = take(0, &mut record.key, &mut record.is_key_base64);
            let value = take(1, &mut record.value, &mut record.is_value_base64);
            set_aside.push([key, value]);
        }
        let mut checkers = [Serializer::unchanged(), Serializer::unchanged()];
        for (part, requirement) in requirements.iter().enumerate() {
            if let Some(Requirement { subject, .. }) = requirement {
                let fetching = subject.checker(bytes_of(records, part), self.deadline);
                checkers[part] = fetching.await?;
            }
        }
        let unfit = self.serialize(checkers, records).await?;
        for (record, [key, value]) in records.iter_mut().zip(set_aside) {
            record.key = key.or(record.key.take());
            record.value = value.or(record.value.take());
        }
        Ok(unfit)
    }

    async fn serialize(
        &mut self,
        serializers: [Serializer; 2],
        records: &mut Vec<ProducerRecord>,
    ) -> Result<RefusedRecords, Error> {
        let is_kept = |record: &ProducerRecord, part: usize| match text_of(record, part) {
            (Some(text), is_base64) => !is_base64 && serializers[part].keeps(text),
            (None, _) => true,
        };
        if records.iter().all(|it| is_kept(it, 0) && is_kept(it, 1)) {
            return Ok(RefusedRecords::new());
        }
        let mut job = Job {
            serializers,
            records: std::mem::take(records),
            next: 0,
            converted: Default::default(),
            refused: RefusedRecords::new(),
            memory: self.memory.begin_more(),
            max_record_bytes: self.max_record_bytes,
            allowance: self.inline,
        };
        for part in 0..2 {
            let pending = job.needing_worker(part);
            if !pending.is_empty() {
                let converting = job.convert_in_workers(part, &pending, self.deadline);
                let ended = Box::pin(timeout_at(self.deadline.instant(), converting)).await;
                ended.map_err(|_| Error::LimitReached(Limit::Conversions))??;
                job.converted[part] = pending;
            }
        }
        while job.convert_next()? {}
        self.inline = std::mem::replace(&mut job.allowance, Allowance::POOLED);
        while job.next < job.records.len() {
            let converting = work::on_pool(self.memory.added.principal(), move || {
                let started_at = Instant::now();
                while job.convert_next()? && started_at.elapsed() < SLICE_TIME {}
                Ok::<_, Error>(job)
            });
            let ended = Box::pin(timeout_at(self.deadline.instant(), converting)).await;
            job = ended.map_err(|_| Error::LimitReached(Limit::Conversions))???;
        }
        self.memory.added.merge(&mut job.memory.added);
        *records = job.records;
        Ok(job.refused)
    }

    /// Counts bytes by which the caller has made the records longer.
    ///
    /// # Errors
    /// [`Error::LimitReached`], [`Error::RequestTooLarge`].
    pub fn count_added(&mut self, bytes: u64) -> Result<(), Error> {
        match bytes {
            0 => Ok(()),
            _ => self.memory.grow(bytes),
        }
    }

    /// Passes the count of the added bytes on.
    pub(super) fn finish(mut self, charge: &mut Reservation) {
        charge.merge(&mut self.memory.added);
    }
}

/// What moves to the pool and back.
struct Job {
    serializers: [Serializer; 2],
    records: Vec<ProducerRecord>,
    next: usize,
    /// The indexes of the keys and of the values that workers have converted, in order.
    converted: [Vec<usize>; 2],
    refused: RefusedRecords,
    memory: RequestMemory,
    max_record_bytes: usize,
    allowance: Allowance,
}

enum Failure {
    NeedsPool,
    Record(RecordError),
    Request(Error),
}

/// Returns the text of the key (0) or the value (1) of a record, and whether it is base64.
fn text_of(record: &ProducerRecord, part: usize) -> (Option<&Bytes>, bool) {
    match part {
        0 => (record.key.as_ref(), record.is_key_base64),
        _ => (record.value.as_ref(), record.is_value_base64),
    }
}

/// Returns the keys (0) or the values (1) that are not null, each with the headers of its record.
fn bytes_of(
    records: &[ProducerRecord],
    part: usize,
) -> impl Iterator<Item = (&[u8], &RecordHeaders)> {
    let records = records.iter();
    records.filter_map(move |record| Some((&text_of(record, part).0?[..], &record.headers)))
}

impl Job {
    fn needing_worker(&self, part: usize) -> Vec<usize> {
        let needs_worker = |index: &usize| match text_of(&self.records[*index], part) {
            (Some(text), false) => {
                let headers = &self.records[*index].headers;
                self.serializers[part].needs_worker(text, headers, self.max_record_bytes)
            }
            _ => false,
        };
        (0..self.records.len()).filter(needs_worker).collect()
    }

    async fn convert_in_workers(
        &mut self,
        part: usize,
        mut pending: &[usize],
        deadline: Deadline,
    ) -> Result<(), Error> {
        while !pending.is_empty() {
            let values = pending.iter().map(|index| {
                let record = &self.records[*index];
                let text = text_of(record, part).0.map_or(&[][..], |text| text);
                (text, &record.headers)
            });
            let serializer = &self.serializers[part];
            let results = serializer
                .serialize_in_worker(values, self.max_record_bytes, deadline)
                .await?;
            let (done, rest) = pending.split_at(results.len());
            for (&index, result) in done.iter().zip(results) {
                let record = &self.records[index];
                let mut parts = [record.key.clone(), record.value.clone()];
                let result = result.map(|bytes| {
                    parts[part] = Some(bytes.into_boxed_slice().into());
                    parts
                });
                self.store(index, result.map_err(RecordError::from))?;
            }
            pending = rest;
        }
        Ok(())
    }

    /// Stores the key and the value of a record or its error, and counts the bytes that this adds.
    fn store(
        &mut self,
        index: usize,
        parts: Result<[Option<Bytes>; 2], RecordError>,
    ) -> Result<(), Error> {
        let added = match parts {
            Ok([key, value]) => {
                let record = &mut self.records[index];
                let before = record.buffer_cost();
                record.key = key;
                record.value = value;
                record.buffer_cost().saturating_sub(before)
            }
            Err(error) => self.refused.entry(index).or_insert(error).text_bytes() as u64,
        };
        match added {
            0 => Ok(()),
            _ => self.memory.grow(added),
        }
    }

    /// Returns `false` if no record is left, or if the next one needs the pool.
    fn convert_next(&mut self) -> Result<bool, Error> {
        if self.next == self.records.len() {
            return Ok(false);
        }
        let parts = (self.convert_part(0)).and_then(|key| Ok([key, self.convert_part(1)?]));
        match parts {
            Ok(parts) => self.store(self.next, Ok(parts))?,
            Err(Failure::Record(error)) => self.store(self.next, Err(error))?,
            Err(Failure::NeedsPool) => return Ok(false),
            Err(Failure::Request(error)) => return Err(error),
        }
        self.next += 1;
        Ok(true)
    }

    /// Converts the key (0) or the value (1) of the next record.
    fn convert_part(&mut self, part: usize) -> Result<Option<Bytes>, Failure> {
        let record = &self.records[self.next];
        let serializer = &self.serializers[part];
        let (Some(text), is_base64) = text_of(record, part) else {
            return Ok(None);
        };
        if self.converted[part].binary_search(&self.next).is_ok() {
            return Ok(Some(text.clone()));
        }
        let is_inline = self.allowance.is_inline();
        let max_bytes = self.max_record_bytes;
        let mut reserved: Option<RequestMemory> = None;
        self.allowance.set_reserved(0);
        loop {
            let converted = self.allowance.run(|| {
                work::spend(2 * text.len())?;
                Ok(serializer.serialize(text, is_base64, &record.headers, max_bytes))
            });
            let needed = match converted.and_then(|it| it) {
                Ok(Ok(Cow::Borrowed(bytes))) => return Ok(Some(text.slice_ref(bytes))),
                Ok(Ok(Cow::Owned(bytes))) => return Ok(Some(bytes.into_boxed_slice().into())),
                Ok(Err(error)) => return Err(Failure::Record(error.into())),
                Err(_) if is_inline => return Err(Failure::NeedsPool),
                Err(Stop::Bytes(needed)) => needed,
                Err(_) => return Err(Failure::Request(Error::LimitReached(Limit::Conversions))),
            };
            // The first time, it is the tree. After that, it is output whose end is not known.
            let wanted = needed + reserved.as_ref().map_or(0, |_| needed / 4);
            let memory = reserved.get_or_insert_with(|| self.memory.begin_more());
            let more = wanted - memory.added.amount();
            memory.grow(more).map_err(Failure::Request)?;
            self.allowance.set_reserved(wanted);
        }
    }
}
