//! Writes records, in version 2.
//!
//! Most clients look only at the status. So it is 200 only if sending the request again cannot help.

use std::borrow::Cow;

use actix_web::http::StatusCode;
use actix_web::http::header::USER_AGENT;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use sluice_api_types::time::parse_record_time;
use sluice_calls::problem::record_problem;
use sluice_formats::{SchemaId, needs_schema};
use sluice_http::input::body::parse_body;
use sluice_kafka::{
    Error as KafkaError, ProduceRequest, ProducerRecord, RecordError, RecordOutcome,
};
use sluice_types::{Limit, RestServer};

use super::errors::{Numbered, REFUSED, RETRIABLE};
use super::input::{Bounded, Lenient, PartitionNumber, invalid_body, path_partition, sent_format};
use super::source::{Source, find_refusal};
use super::writing::{
    Encoding, Header, can_pass, check_subject, convert, converter, decode_headers, idempotency,
    payload_bytes, send, send_once,
};
use crate::prelude::*;
use crate::produce::idempotency::Idempotency;

#[derive(Deserialize)]
struct Body<'a> {
    #[serde(borrow)]
    records: Option<Bounded<SentRecord<'a>>>,
    key_schema: Option<String>,
    key_schema_id: Option<Lenient<u32>>,
    value_schema: Option<String>,
    value_schema_id: Option<Lenient<u32>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SentRecord<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    /// `None` only if the member is missing.
    #[serde(borrow, default, deserialize_with = "even_if_null")]
    value: Option<&'a RawValue>,
    partition: Option<Lenient<PartitionNumber>>,
    timestamp: Option<Lenient<i64>>,
    headers: Option<Bounded<Header>>,
}

fn even_if_null<'de, D: Deserializer<'de>>(json: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(json).map(Some)
}

impl SentRecord<'_> {
    /// Refuses what does not fit the schema of Strimzi's bridge, and would write another record than
    /// the client may have meant.
    fn check_for_strimzi(&self, in_path: Option<Partition>) -> Result<(), Problem> {
        let problem = if self.value.is_none() {
            invalid_field("value", "is required: send null for a tombstone")
        } else if in_path.is_some() && self.partition.is_some() {
            invalid_field(
                "partition",
                "cannot be combined with a partition in the path",
            )
        } else {
            return Ok(());
        };
        Err(problem.for_strimzi(400))
    }
}

pub(super) struct Produce {
    topic: TopicName,
    partition: Option<Partition>,
    records: Vec<ProducerRecord>,
    sources: [Source; 2],
    buffered: Reservation,
    idempotency: Option<Idempotency>,
}

impl Input for Produce {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let partition = path_partition(request)?;
        let (body, mut buffered) = request.read_records().await?;
        let format = sent_format(request.headers());
        let settings = || json!(["v2", format, partition]);
        let idempotency = idempotency(request, &body, &buffered, settings).await?;
        let server = request.state().config.rest_proxy.effective_server();
        let name = topic.clone();
        let part_records = request.state().config.limits.produce_records;
        let mut of_records = buffered.begin_more();
        let parsing = parse_body(body, &buffered, move |body| {
            let _while_parsing = reserve_for_many(body, part_records, &mut of_records)?;
            Ok((parse(body, &name, partition, format, server)?, of_records))
        });
        let ((records, sources), mut of_records) = parsing.await?;
        buffered.merge(&mut of_records);
        Ok(Self {
            topic,
            partition,
            records,
            sources,
            buffered,
            idempotency,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        let schemas = self.sources.iter().filter_map(Source::registration);
        let subjects = schemas.map(|new| new.subject.as_str());
        RequiredRights {
            write: vec![&self.topic],
            register_schemas: subjects.collect(),
            ..RequiredRights::default()
        }
    }
}

/// Reserves the memory for more than `part_records` records before they are parsed, because it can be far
/// more than their text. Adds what they keep to `kept`, and returns what only the parser needs.
pub(super) fn reserve_for_many(
    body: &[u8],
    part_records: usize,
    kept: &mut Reservation,
) -> Result<Reservation, Problem> {
    #[derive(Deserialize)]
    struct Outline {
        records: Bounded<IgnoredAny>,
    }

    let mut temporary = kept.begin_more();
    // Each record begins with a bracket, so most bodies need no second pass.
    let brackets = body.iter().filter(|byte| matches!(byte, b'{' | b'['));
    if brackets.count() <= part_records {
        return Ok(temporary);
    }
    let outline: Outline = serde_json::from_slice(body).map_err(|error| invalid_body(&error))?;
    let count = outline.records.0.len();
    if count <= part_records {
        return Ok(temporary);
    }
    let kept_bytes = (count * size_of::<ProducerRecord>()) as u64;
    // The parser's array grows by doubling.
    let temporary_bytes = (count.next_power_of_two() * size_of::<SentRecord<'_>>()) as u64;
    let limit = kept.budget().max_reservation();
    if body.len() as u64 + kept_bytes + temporary_bytes > limit {
        let key = Limit::ProduceBufferBytes.name();
        return Err(KafkaError::RequestTooLarge { limit, key }.into());
    }
    kept.try_grow(kept_bytes)
        .and_then(|()| temporary.try_grow(temporary_bytes))
        .map_err(|_| Limit::ProduceBufferBytes)?;
    Ok(temporary)
}

fn parse(
    bytes: &Bytes,
    topic: &TopicName,
    partition: Option<Partition>,
    format: Format,
    server: RestServer,
) -> Result<(Vec<ProducerRecord>, [Source; 2]), Problem> {
    let body: Body<'_> = serde_json::from_slice(bytes).map_err(|error| invalid_body(&error))?;
    let sent_records = body.records.map(|it| it.0).unwrap_or_default();
    let count = sent_records.len();
    let mut header_count = 0;
    if count == 0 {
        return Err(invalid_field("records", "must have a record"));
    }
    let slice = |text: &RawValue| bytes.slice_ref(text.get().as_bytes());
    let mut records = Vec::with_capacity(count);
    for sent in sent_records {
        if server == RestServer::Strimzi {
            sent.check_for_strimzi(partition)?;
        }
        let in_record = sent.partition.map(|it| it.0.0);
        let headers = decode_headers(sent.headers)?;
        header_count += headers.len();
        let timestamp = sent.timestamp.map(|it| parse_record_time(&it.0.into()));
        let timestamp = timestamp.transpose();
        records.push(ProducerRecord {
            key: sent.key.map(slice),
            value: sent.value.filter(|it| it.get() != "null").map(slice),
            partition: match server {
                RestServer::Confluent | RestServer::Strimzi => partition.or(in_record),
                RestServer::Karapace => in_record.or(partition),
            },
            timestamp: timestamp.map_err(|message| invalid_field("timestamp", message))?,
            headers,
            ..ProducerRecord::default()
        });
    }
    if header_count > ProduceRequest::MAX_HEADERS {
        return Err(invalid_field(
            "records",
            format!(
                "must have at most {} headers in total",
                ProduceRequest::MAX_HEADERS
            ),
        ));
    }
    let source = |part: &str, is_used: bool, id: Option<Lenient<u32>>, text, number| {
        let known = |format, schema| Ok(Source::Known(Encoding { format, schema }));
        match (id.and_then(|id| SchemaId::new(id.0)), text) {
            _ if !needs_schema(format) => known(format, None),
            (Some(id), _) => known(format, Some(id)),
            (None, Some(text)) => Ok(Source::new_schema(format!("{topic}-{part}"), format, text)),
            (None, None) if !is_used => known(Format::Binary, None),
            (None, None) => {
                let message =
                    format!("or {part}_schema_id is required, because a record has a {part}");
                Err(invalid_field(&format!("{part}_schema"), message).numbered(number))
            }
        }
    };
    let has_keys = records.iter().any(|record| record.key.is_some());
    let has_values = records.iter().any(|record| record.value.is_some());
    let sources = [
        source("key", has_keys, body.key_schema_id, body.key_schema, 42201)?,
        source(
            "value",
            has_values,
            body.value_schema_id,
            body.value_schema,
            42202,
        )?,
    ];
    Ok((records, sources))
}

/// The outcome of a record. It has only the members that it has with the replaced server, because
/// the parsers of its clients may refuse others.
#[derive(Serialize)]
#[serde(untagged)]
enum Entry {
    Confluent {
        partition: Option<Partition>,
        offset: Option<Offset>,
        error_code: Option<u64>,
        error: Option<Cow<'static, str>>,
    },
    Written {
        partition: Partition,
        offset: Offset,
    },
    StrimziError {
        error_code: u64,
        message: Cow<'static, str>,
    },
    KarapaceError {
        error_code: u64,
        error: Cow<'static, str>,
    },
}

#[derive(Serialize)]
struct Response {
    offsets: Vec<Entry>,
    #[serde(flatten)]
    schemas: Option<SchemaIds>,
}

#[derive(Serialize)]
struct SchemaIds {
    key_schema_id: Option<u32>,
    value_schema_id: Option<u32>,
}

pub(super) async fn produce(
    request: &mut RequestContext,
    input: Produce,
) -> Result<Reply, Problem> {
    let Produce {
        topic,
        mut records,
        sources,
        ..
    } = input;
    for (part, source) in ["key", "value"].into_iter().zip(&sources) {
        if let Source::Known(Encoding {
            schema: Some(id), ..
        }) = source
        {
            check_subject(request, part, *id, &format!("{topic}-{part}")).await?;
        }
    }
    let none_written = |(index, error): (usize, RecordError)| {
        let problem = record_problem(&error, &topic);
        let detail = format!("No record was written. Record {index}: {}", problem.detail);
        Problem::new(problem.code, detail)
    };
    let refusal = find_refusal(request, &topic, &sources, &mut records, &input.buffered);
    if let Some(refusal) = refusal.await? {
        return Err(none_written(refusal));
    }
    let [key, value] = &sources;
    let encodings = [key.register(request).await?, value.register(request).await?];
    let mut converter = converter(request, &topic, &input.buffered, input.buffered.amount())?;
    let mut refused = convert(request, &mut converter, &topic, encodings, &mut records).await?;
    if let Some(refusal) = refused.pop_first() {
        return Err(none_written(refusal));
    }
    // The defaults of a schema can make records much longer than their text.
    if records.iter().map(payload_bytes).sum::<usize>() > request.state().config.limits.body_bytes {
        let detail = "The encoded records are larger than limits.body_bytes: send fewer.";
        return Err(Problem::new(Code::BodyTooLarge, detail));
    }
    // The producers count the records from here on.
    drop(converter);
    let mut stored = None;
    let outcomes = match input.idempotency {
        Some(idempotency) => {
            let sending = send_once(request, idempotency, &topic, records, input.buffered);
            let positions = &stored.insert(sending.await?).positions;
            positions.iter().copied().map(Ok).collect()
        }
        None => send(request, &topic, records, input.buffered).await?,
    };
    let config = &request.state().config;
    let server = config.rest_proxy.effective_server();
    let has_many = outcomes.len() > config.limits.produce_records;
    // So many sentences would be far larger than the request.
    let describe = |error: &RecordError| {
        if has_many {
            Cow::Borrowed(error.code())
        } else {
            record_problem(error, &topic).detail
        }
    };
    let offsets = || {
        Vec::from_iter(
            outcomes
                .iter()
                .map(|outcome| entry(outcome, describe, server)),
        )
    };
    let errors = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let failed = errors().count();
    let written = outcomes.len() - failed;
    let is_for_request = |error: &&RecordError| match error {
        RecordError::PartitionNotFound(_) => input.partition.is_some(),
        error => matches!(
            error,
            RecordError::TopicNotFound | RecordError::AccessDenied(_)
        ),
    };
    let passing = errors().find(|error| can_pass(error));
    if let Some(error) = passing.or_else(|| errors().find(is_for_request)) {
        let mut problem = record_problem(error, &topic);
        // In an error, the entries take many times the memory of their text.
        if is_fluent_bit(request) || has_many {
            let cause = &problem.detail;
            problem.detail =
                format!("{written} records were written, and {failed} have an error. {cause}")
                    .into();
        } else {
            problem = problem.with("offsets", json!(offsets()));
        }
        return Err(if passing.is_some() {
            problem.numbered(RETRIABLE)
        } else {
            problem
        });
    }
    let [key_schema_id, value_schema_id] = encodings.map(Encoding::schema_number);
    let schemas = SchemaIds {
        key_schema_id,
        value_schema_id,
    };
    let with_entries = |schemas| {
        let offsets = offsets();
        Reply::json(&Response { offsets, schemas })
    };
    let response = match server {
        _ if is_fluent_bit(request) => Reply::json(&json!({"written": written, "failed": failed}))?,
        RestServer::Strimzi if failed == 0 && is_async(request) => Reply::no_content(),
        RestServer::Strimzi => with_entries(None)?,
        RestServer::Karapace if failed > 0 => {
            with_entries(Some(schemas))?.with_status(StatusCode::UNPROCESSABLE_ENTITY)
        }
        RestServer::Confluent | RestServer::Karapace => with_entries(Some(schemas))?,
    };
    Ok(match stored {
        Some(stored) => stored.mark(response),
        None => response.with_record_count(written),
    })
}

/// Returns whether a client of Strimzi's bridge expects no entries.
fn is_async(request: &RequestContext) -> bool {
    let mut parameters = form_urlencoded::parse(request.query().0.as_bytes());
    parameters.any(|(name, value)| name == "async" && value.eq_ignore_ascii_case("true"))
}

/// Fluent Bit ignores the entries, and sends a batch again if its response has more than 4 KB.
fn is_fluent_bit(request: &RequestContext) -> bool {
    let agent = request.headers().get(USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Fluent-Bit"))
}

fn entry(
    outcome: &RecordOutcome,
    describe: impl Fn(&RecordError) -> Cow<'static, str>,
    server: RestServer,
) -> Entry {
    match (outcome, server) {
        (_, RestServer::Confluent) => {
            let written = outcome.as_ref().ok();
            let error = outcome.as_ref().err();
            Entry::Confluent {
                partition: written.map(|it| it.partition),
                offset: written.map(|it| it.offset),
                error_code: error.map(|error| if can_pass(error) { RETRIABLE } else { REFUSED }),
                error: error.map(describe),
            }
        }
        (Ok(written), _) => Entry::Written {
            partition: written.partition,
            offset: written.offset,
        },
        (Err(error), RestServer::Strimzi) => Entry::StrimziError {
            error_code: match error {
                RecordError::TopicNotFound | RecordError::PartitionNotFound(_) => 404,
                _ => 500,
            },
            message: describe(error),
        },
        (Err(error), RestServer::Karapace) => Entry::KarapaceError {
            error_code: if can_pass(error) { 2 } else { 1 },
            error: describe(error),
        },
    }
}
