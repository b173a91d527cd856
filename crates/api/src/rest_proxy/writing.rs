//! Converts records to bytes and sends them, for both versions.
//!
//! The records of a request are converted before any is sent, so that a wrong one can refuse all.

mod json_key;

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use sluice_formats::{
    JsonDialect, SchemaChoice, SchemaError, SchemaId, SchemaRef, Serializer, decode_base64,
};
use sluice_http::input::body::parse_body;
use sluice_kafka::transaction::TransactionRequest;
use sluice_kafka::{
    Converter, Error, ProduceRequest, ProducerRecord, RecordError, RecordOutcome, RefusedRecords,
};
use sluice_runtime::work;
use sluice_types::{Limit, RecordHeaders, RestServer};

use super::errors::Numbered;
use super::input::Bounded;
use crate::ingest::retry_while_full;
use crate::prelude::*;
use crate::produce::idempotency::{Idempotency, Stored, sent_key, write_once};

/// Strimzi names a header by `key`, and version 3 by `name`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    #[serde(alias = "name")]
    key: String,
    value: Option<String>,
}

pub(super) fn decode_headers(sent: Option<Bounded<Header>>) -> Result<RecordHeaders, Problem> {
    let mut headers = RecordHeaders::default();
    for Header { key, value } in sent.into_iter().flat_map(|sent| sent.0) {
        let value = value.map(|text| decode_base64(&text)).transpose();
        let value = value.map_err(|_| {
            Problem::new(Code::InvalidBase64, "The value of a header is not base64.")
        })?;
        headers.push(key.as_bytes(), value.as_deref());
    }
    Ok(headers)
}

/// Refuses an id that is not a version of the subject. `part` is `key` or `value`.
pub(super) async fn check_subject(
    request: &RequestContext,
    part: &str,
    id: SchemaId,
    subject: &str,
) -> Result<(), Problem> {
    let registry = request.schemas();
    let registry = registry.ok_or_else(schema_registry_not_configured)?;
    let found = registry.version_in_subject(id, subject, request.times().work_deadline);
    let version = found.await.map_err(|error| unusable_schema(part, error))?;
    if version.is_some() {
        return Ok(());
    }
    let detail =
        format!("The schema {id} for the {part} is not a version of the subject {subject}.");
    Err(Problem::new(Code::SchemaNotFound, detail).numbered(42207))
}

pub(super) fn unusable_schema(part: &str, error: SchemaError) -> Problem {
    match error {
        SchemaError::Unavailable(reason) => Error::SchemaRegistryUnavailable(reason).into(),
        SchemaError::TooSlow => Limit::Conversions.into(),
        error => Problem::new(
            Code::SchemaNotFound,
            format!("The schema for the {part} cannot be used: {error}."),
        ),
    }
}

pub(super) fn json_dialect(server: RestServer) -> JsonDialect {
    match server {
        RestServer::Karapace => JsonDialect::Karapace,
        RestServer::Confluent | RestServer::Strimzi => JsonDialect::Standard,
    }
}

/// The format of the keys or of the values, with their schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Encoding {
    pub(super) format: Format,
    pub(super) schema: Option<SchemaId>,
}

impl Encoding {
    pub(super) fn choice(self) -> SchemaChoice {
        SchemaChoice {
            schema: self.schema.map(SchemaRef::Id),
            message_type: None,
        }
    }

    pub(super) fn schema_number(self) -> Option<u32> {
        match self.schema? {
            SchemaId::Number(number) | SchemaId::Global(number) => Some(number),
            SchemaId::Guid(_) => None,
        }
    }
}

/// Returns the converter for a request that has `used_bytes` in the budget of `buffered`.
pub(super) fn converter(
    request: &RequestContext,
    topic: &TopicName,
    buffered: &Reservation,
    used_bytes: u64,
) -> Result<Converter, Problem> {
    let max_record_bytes = request.producers(topic)?.max_record_bytes();
    let deadline = request.times().work_deadline;
    Ok(Converter::new(
        buffered,
        used_bytes,
        max_record_bytes,
        deadline,
    ))
}

/// Replaces the JSON texts in records by the bytes for Kafka.
pub(super) async fn convert(
    request: &RequestContext,
    converter: &mut Converter,
    topic: &TopicName,
    [key, value]: [Encoding; 2],
    records: &mut Vec<ProducerRecord>,
) -> Result<RefusedRecords, Problem> {
    let [key_schema, value_schema] = [key, value].map(Encoding::choice);
    let registry = request.schemas();
    let deadline = request.times().work_deadline;
    let pair = Serializer::pair(
        topic,
        (Some(key.format), &key_schema),
        (value.format, &value_schema),
        registry.as_ref(),
        deadline,
    );
    let serializers: [Serializer; 2] = pair.await.map_err(Error::from)?.into();
    let has_json_keys = matches!(key.format, Format::Json | Format::JsonSchema);
    let mut sent = std::mem::take(records);
    let server = request.state().config.rest_proxy.effective_server();
    let sent_bytes = key_bytes(&sent);
    let preparing = work::by_size(
        request.caller().sharing_principal(),
        sent_bytes,
        move || {
            sent.iter_mut()
                .for_each(|it| prepare(it, has_json_keys, server));
            sent
        },
    );
    *records = preparing.await.map_err(Error::from)?;
    converter.count_added(key_bytes(records).saturating_sub(sent_bytes) as u64)?;
    let dialect = json_dialect(server);
    let serializers = serializers.map(|serializer| serializer.with_dialect(dialect));
    Ok(converter.convert(serializers, records).await?)
}

fn key_bytes(records: &[ProducerRecord]) -> usize {
    records.iter().flat_map(|it| &it.key).map(Bytes::len).sum()
}

fn prepare(record: &mut ProducerRecord, has_json_keys: bool, server: RestServer) {
    if let Some(key) = record.key.as_mut().filter(|_| has_json_keys) {
        *key = json_key::rewrite(key, server);
    }
    record.may_be_empty = true;
}

/// Returns the number of bytes of key and value.
pub(super) fn payload_bytes(record: &ProducerRecord) -> usize {
    record.key.iter().chain(&record.value).map(Bytes::len).sum()
}

/// Gives records the partition that the replaced server would choose, if that is not Kafka's usual one.
async fn choose_partitions(
    request: &RequestContext,
    topic: &TopicName,
    records: &mut [ProducerRecord],
) -> Result<(), Problem> {
    if request.state().config.rest_proxy.effective_server() == RestServer::Karapace {
        let producers = request.producers(topic)?;
        // librdkafka's default partitioner, `consistent_random`.
        let count = producers
            .partition_count(topic, request.times().work_deadline)
            .await?;
        for record in records
            .iter_mut()
            .filter(|record| record.partition.is_none())
        {
            let hash = record
                .key
                .as_deref()
                .filter(|key| !key.is_empty())
                .map(crc32fast::hash);
            let number = hash.and_then(|hash| hash.checked_rem(count.unsigned_abs()));
            record.partition = number.and_then(|number| Partition::new(number.cast_signed()).ok());
        }
    }
    Ok(())
}

fn of_converted(
    request: &RequestContext,
    topic: &TopicName,
    records: Vec<ProducerRecord>,
) -> ProduceRequest {
    let compression = request.state().config.defaults.compression;
    ProduceRequest {
        is_converted: true,
        ..ProduceRequest::unchanged(topic.clone(), compression, records)
    }
}

/// Writes the converted records of a request with an idempotency key, all or none.
pub(super) async fn send_once(
    request: &mut RequestContext,
    idempotency: Idempotency,
    topic: &TopicName,
    mut records: Vec<ProducerRecord>,
    buffered: Reservation,
) -> Result<Stored, Problem> {
    choose_partitions(request, topic, &mut records).await?;
    let records = TransactionRequest::of_topic(of_converted(request, topic, records));
    write_once(request, idempotency, Arc::new(records), buffered).await
}

/// Returns the key of a request, if it has one. Its content is the body, and what else decides its
/// records. The converted records would differ when their subject gets a new version.
pub(super) async fn idempotency(
    request: &RequestContext,
    body: &Bytes,
    buffered: &Reservation,
    settings: impl FnOnce() -> Value,
) -> Result<Option<Idempotency>, Problem> {
    let Some(key) = sent_key(request.headers())? else {
        return Ok(None);
    };
    let settings = settings().to_string();
    let hash = move |body: &Bytes| Ok(Idempotency::by_parts(key, &[settings.as_bytes(), body]));
    parse_body(body.clone(), buffered, hash).await.map(Some)
}

/// Sends converted records, and waits for their outcomes. The other servers do not limit the number
/// of records, so more than `limits.produce_records` are sent in parts, one after another.
pub(super) async fn send(
    request: &RequestContext,
    topic: &TopicName,
    mut records: Vec<ProducerRecord>,
    mut buffered: Reservation,
) -> Result<Vec<RecordOutcome>, Problem> {
    let producers = request.producers(topic)?;
    let deadline = request.times().work_deadline;
    choose_partitions(request, topic, &mut records).await?;
    let part_of = |records| of_converted(request, topic, records);
    let enqueue = |records, freed| producers.enqueue(part_of(records), freed, deadline);
    let part_records = request.state().config.limits.produce_records;
    if records.len() <= part_records {
        let delivery = enqueue(records, buffered).await?;
        return Ok(delivery.outcomes(deadline).await);
    }
    reserve_for_parts(&mut buffered, &records, part_records)?;
    let mut outcomes = Vec::with_capacity(records.len());
    for part in records.chunks(part_records) {
        let attempt = || enqueue(part.to_vec(), buffered.begin_more());
        let delivery = if outcomes.is_empty() {
            attempt().await?
        } else {
            // An error of the whole request would claim that nothing was written.
            let Ok(delivery) = retry_while_full(deadline, attempt).await else {
                break;
            };
            delivery
        };
        let of_part = delivery.outcomes(deadline).await;
        let will_be_repeated = of_part
            .iter()
            .any(|outcome| outcome.as_ref().is_err_and(can_pass));
        outcomes.extend(of_part);
        if will_be_repeated {
            break;
        }
    }
    outcomes.resize(records.len(), Err(RecordError::KafkaTimeout));
    Ok(outcomes)
}

/// Counts the converted bytes and the outcomes, which stay in memory until the last part is written.
fn reserve_for_parts(
    buffered: &mut Reservation,
    records: &[ProducerRecord],
    part_records: usize,
) -> Result<(), Error> {
    let record_bytes = |record: &ProducerRecord| {
        size_of::<RecordOutcome>() + payload_bytes(record) + record.headers.size()
    };
    let held_bytes = records.iter().map(record_bytes).sum::<usize>() as u64;
    let part_bytes = |part: &[ProducerRecord]| part.iter().map(ProducerRecord::buffer_cost).sum();
    let largest_part: u64 = records
        .chunks(part_records)
        .map(part_bytes)
        .max()
        .unwrap_or(0);
    let limit = buffered.budget().max_reservation();
    if buffered.amount() + held_bytes + largest_part > limit {
        let key = Limit::ProduceBufferBytes.name();
        return Err(Error::RequestTooLarge { limit, key });
    }
    let reserved = buffered.try_grow(held_bytes);
    reserved.map_err(|_| Error::LimitReached(Limit::ProduceBufferBytes))
}

/// Returns whether sending the record again can help.
pub(super) fn can_pass(error: &RecordError) -> bool {
    use RecordError::{BufferFull, Internal, KafkaTimeout, KafkaUnavailable, OutcomeUnknown};
    matches!(
        error,
        BufferFull | KafkaUnavailable(_) | KafkaTimeout | OutcomeUnknown(_) | Internal(_)
    )
}
