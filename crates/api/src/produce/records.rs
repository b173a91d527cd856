//! Writes records to a topic.

use std::num::NonZeroUsize;
use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderName, HeaderValue};
use sluice_access_rules::Caller;
use sluice_api_types::produce::{
    ApiAsyncRequestId, ApiProduceRequest, ProduceAccepted, ProduceQuery, ProduceResponse,
    ProduceStatus, ProducedRecord,
};
use sluice_calls::problem::{all_records_failed, produced_record, shutting_down};
use sluice_cluster::LocalId;
use sluice_http::input::body::parse_body;
use sluice_kafka::transaction::{KeyHash, TransactionRequest};
use sluice_kafka::{ProduceRequest, RecordError, RecordOutcome};
use sluice_runtime::Deadline;
use sluice_services::request_log::{MAX_PENDING_TIME, PendingRequest};
use sluice_types::Limit;
use tracing::Instrument;
use uuid::Uuid;

use super::body::parse;
use super::idempotency::{Idempotency, KEY_ERRORS, KeyHeader, refuse_key, sent_key, write_once};
use super::new_schema::NewSchemas;
use super::schema_choice::{check_chosen_schemas, choose_schema, require_schema_format};
use crate::prelude::*;

const WAIT_FOR_LEADER: &str = "x-wait-for-leader";

operation! {
    /// Writes records to a topic.
    ///
    /// The response comes when all in-sync replicas have the records. It has one entry for each
    /// record, in the order of the request. **The status is 200 if at least one record was
    /// written.** If others were not, the response begins with `failed` and has the header
    /// `x-failed-records`, and their entries have an `error`. If no record was written, the
    /// response is an error with the same entries.
    ///
    /// With an `Idempotency-Key`, the request is safe to repeat, and writes all of its records or none.
    ///
    /// With `async=true`, the response 202 comes before Kafka has acknowledged the records. Get the
    /// result with `GET /api/produce/status/{requestId}`.
    PRODUCE: POST "/api/topics/{topic}/produce" => serve_write(produce),
    effect: WriteOnce,
    audit: Produce,
    when_busy: Refuse(Write),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, KEY_ERRORS, &[
        SchemaRegistryNotConfigured, SchemaNotFound, SchemaRefused, SchemaMismatch, TopicNotFound,
        PartitionNotFound, RecordTooLarge, InvalidRecord, KafkaFeatureMissing, InvalidBase64,
        SchemaRegistryUnavailable, ShuttingDown, OutcomeUnknown,
    ]],
    query: ProduceQuery,
    openapi: {
        operation_id = "produce",
        params(
            ("topic" = inline(ApiTopicName), Path, description = "The topic"),
            ("x-wait-for-leader" = Option<bool>, Header, nullable = false, description = "With `false`, unsent records fail with `kafka_unavailable` once their partition has been unavailable for a second. By default, they wait until the deadline"),
            KeyHeader,
        ),
        request_body = ApiProduceRequest,
        responses(
            (status = 200, description = "At least one record was written", body = ProduceResponse, headers(
                ("x-failed-records" = u32, description = "The number of entries with an `error`. Absent if there are none"),
                ("Idempotent-Replayed" = bool, description = "Present if an earlier request with this `Idempotency-Key` has written the records"),
            )),
            (status = 202, description = "With `async=true`: the records are queued", body = ProduceAccepted),
        ),
    }
}

/// The records of a produce request, and the options for writing them.
struct Produce {
    records: ProduceRequest,
    new_schemas: NewSchemas,
    buffered_bytes: Reservation,
    waits_for_leader: bool,
    key: Option<KeyHash>,
}

fn waits_for_leader(request: &RequestContext) -> Result<bool, Problem> {
    let header = request.headers().get(WAIT_FOR_LEADER);
    match header.map(HeaderValue::as_bytes) {
        None | Some(b"true") => Ok(true),
        Some(b"false") => Ok(false),
        Some(_) => Err(invalid_field(WAIT_FOR_LEADER, "must be true or false")),
    }
}

impl Input for Produce {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let mut fields = Fields::<ProduceQuery>::from_query(query, errors);
        fields.alias("key_format", "key.format");
        fields.alias("value_format", "value.format");
        fields.alias("key_schema", "key.schema");
        fields.alias("value_schema", "value.schema");
        require_schema_format(&mut fields);
        let (query, errors) = fields.parse_and_continue();
        let (body, buffered_bytes) = request.read_records().await?;
        let max_records = request.state().config.limits.produce_records;
        let body = parse_body(body, &buffered_bytes, move |body| {
            parse(body, max_records, errors)
        })
        .await?;
        let query = query.ok_or_else(|| Problem::internal("an error of the query was lost"))?;
        let default_compression = request.state().config.defaults.compression;
        let records = ProduceRequest {
            topic,
            key_format: query.key_format.map(|format| format.0),
            value_format: query.value_format.0,
            key_schema: choose_schema(query.key_schema, query.key_message_type),
            value_schema: choose_schema(query.value_schema, query.value_message_type),
            compression: query
                .compression
                .map_or(default_compression, |chosen| chosen.0),
            is_async: query.is_async.is_some_and(|flag| flag.0),
            is_converted: false,
            records: body.records,
        };
        if records.is_async {
            refuse_key(request.headers(), "with async=true: leave one of them out")?;
        }
        Ok(Self {
            new_schemas: NewSchemas::new(body.new_schemas, &records)?,
            records,
            buffered_bytes,
            waits_for_leader: waits_for_leader(request)?,
            key: sent_key(request.headers())?,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![&self.records.topic],
            register_schemas: self.new_schemas.subjects(),
            ..RequiredRights::default()
        }
    }
}

async fn produce(request: &mut RequestContext, input: Produce) -> Result<Reply, Problem> {
    let state = request.state();
    let deadline = request.times().work_deadline;
    let topic = input.records.topic.clone();
    let mut records = input.records;
    let body = input.buffered_bytes;
    check_chosen_schemas(request.caller(), state, &records, deadline).await?;
    input
        .new_schemas
        .register(request, &mut records, &body)
        .await?;
    if let Some(key) = input.key {
        let records = Arc::new(TransactionRequest::of_topic(records));
        let stored = write_once(request, Idempotency::by_records(key), records, body).await?;
        let outcomes = Vec::from_iter(stored.positions.iter().copied().map(Ok));
        return Ok(stored.mark(produce_response(&outcomes, &topic)?));
    }
    let producers = request.producers(&topic)?;
    let record_count = records.records.len();
    let async_request = if records.is_async {
        Some(register_request(state, request.caller(), record_count)?)
    } else {
        None
    };
    let delivery = producers.enqueue(records, body, deadline).await?;
    if !input.waits_for_leader {
        delivery.fail_without_leader();
    }
    let Some((id, pending_request)) = async_request else {
        return produce_response(&delivery.outcomes(deadline).await, &topic);
    };
    if delivery.has_failed() {
        return produce_response(&delivery.outcomes(deadline).await, &topic);
    }
    let ending = async move {
        let outcomes = delivery.outcomes(Deadline::after(MAX_PENDING_TIME)).await;
        pending_request.finish(topic, outcomes);
    };
    tokio::spawn(ending.in_current_span());
    let id = id.to_text();
    let response = Reply::json(&ProduceAccepted {
        request_id: ApiAsyncRequestId(id),
        status: ProduceStatus::Pending,
    })?;
    let response = response.with_status(StatusCode::ACCEPTED);
    Ok(response.with_record_count(record_count))
}

/// Returns 200 if at least one record was written, otherwise an error that depends on the cause.
/// Both have one entry for each record.
fn produce_response(outcomes: &[RecordOutcome], topic: &TopicName) -> Result<Reply, Problem> {
    let written = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    if written == 0 {
        return Err(none_written(outcomes, topic));
    }
    let failed = NonZeroUsize::new(outcomes.len() - written);
    let offsets = entries(outcomes, topic);
    let response = Reply::json(&ProduceResponse { failed, offsets })?;
    Ok(with_failed_records(response, failed).with_record_count(written))
}

/// Returns the error of a request whose records have all failed.
pub(super) fn none_written(outcomes: &[RecordOutcome], topic: &TopicName) -> Problem {
    let errors: Vec<&RecordError> = outcomes.iter().filter_map(|o| o.as_ref().err()).collect();
    all_records_failed(&errors, topic).with("offsets", json!(entries(outcomes, topic)))
}

fn entries(outcomes: &[RecordOutcome], topic: &TopicName) -> Vec<ProducedRecord> {
    outcomes.iter().map(|o| produced_record(o, topic)).collect()
}

/// Reports records that were not written in a header, for clients that do not parse the body.
pub(super) fn with_failed_records(response: Reply, failed: Option<NonZeroUsize>) -> Reply {
    let name = HeaderName::from_static("x-failed-records");
    match failed {
        Some(count) => response.header(name, count.get().into()),
        None => response,
    }
}

/// Registers a request that gets its response before its result is known.
fn register_request(
    state: &Arc<AppState>,
    caller: &Caller,
    records: usize,
) -> Result<(LocalId, PendingRequest), Problem> {
    if state.tasks.is_shutting_down() {
        // Nobody could ask this node for the result.
        return Err(shutting_down());
    }
    let id = LocalId {
        node: state.identity.node(),
        created_at: state.clock.now(),
        number: Uuid::new_v4().as_u64_pair().0,
    };
    let added = state.request_log.add(id.number, caller, records);
    let pending_request = added.map_err(|_| Limit::AsyncResultBytes)?;
    Ok((id, pending_request))
}
