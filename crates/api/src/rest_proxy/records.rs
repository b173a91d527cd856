//! Writes records, in version 3. The body is a sequence of JSON objects, and the response has one
//! line for each. With `rest_proxy.full_duplex`, the lines for a chunked body are sent while it
//! still arrives.

use std::collections::HashMap;
use std::time::Duration;

use actix_web::http::header::TRANSFER_ENCODING;
use bytes::{Buf, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::value::RawValue;
use sluice_calls::problem::{kafka_timeout, record_problem};
use sluice_formats::{SchemaError, SchemaId, SchemaRef, needs_schema};
use sluice_http::input::record_stream::RecordStream;
use sluice_kafka::{Converter, ProduceRequest, ProducerRecord, RecordMetadata};
use sluice_runtime::Deadline;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::Instrument;

use super::errors::v3_body;
use super::input::{
    Bounded, EmbeddedFormat, Lenient, PartitionNumber, SentTime, format_name, invalid_body,
};
use super::source::{Source, find_refusal};
use super::writing::{
    Encoding, Header, check_subject, convert, converter, decode_headers, idempotency,
    payload_bytes, send, send_once, unusable_schema,
};
use crate::prelude::*;
use crate::produce::idempotency::{Idempotency, Stored, refuse_key};
use crate::produce::schema_choice::is_own_subject;

/// How long a stream may be silent between two records.
const MAX_IDLE_TIME: Duration = Duration::from_secs(300);
/// How long one record of a stream may take to arrive.
const MAX_RECORD_TIME: Duration = Duration::from_secs(30);
/// How long a record waits for the number of its schema's version, which only its line needs.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SentRecord<'a> {
    partition_id: Option<Lenient<PartitionNumber>>,
    headers: Option<Bounded<Header>>,
    #[serde(borrow)]
    key: Option<SentPart<'a>>,
    #[serde(borrow)]
    value: Option<SentPart<'a>>,
    timestamp: Option<Lenient<SentTime>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SentPart<'a> {
    r#type: Option<Lenient<EmbeddedFormat>>,
    subject: Option<String>,
    subject_name_strategy: Option<Strategy>,
    schema_id: Option<Lenient<u32>>,
    schema_version: Option<Lenient<u32>>,
    schema: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

/// How the subject is named, if the request does not give it.
#[derive(Clone, Copy, Deserialize)]
enum Strategy {
    #[serde(rename = "TOPIC_NAME")]
    Topic,
    #[serde(rename = "RECORD_NAME")]
    Record,
    #[serde(rename = "TOPIC_RECORD_NAME")]
    TopicRecord,
}

struct Produce {
    topic: TopicName,
    /// `None` if the body is a stream, and has not been read.
    body: Option<(Bytes, Reservation)>,
}

impl Input for Produce {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let is_chunked = request.headers().contains_key(TRANSFER_ENCODING);
        let is_full_duplex = request.state().config.rest_proxy.full_duplex;
        if is_chunked && is_full_duplex && RecordStream::can_read(request.headers()) {
            refuse_key(
                request.headers(),
                "with a stream of records: send the body with a Content-Length",
            )?;
            return Ok(Self { topic, body: None });
        }
        let body = request.read_records().await.map_err(|mut problem| {
            if is_chunked && matches!(problem.code, Code::RequestTimeout | Code::BodyTooLarge) {
                let hint =
                    "No record was written. A stream of records needs rest_proxy.full_duplex, and must be uncompressed UTF-8.";
                problem.detail = format!("{} {hint}", problem.detail).into();
            }
            problem
        });
        let body = Some(body?);
        Ok(Self { topic, body })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![&self.topic],
            ..RequiredRights::default()
        }
    }
}

pub(super) async fn serve_records(mut request: RequestContext) -> Result<Reply, Problem> {
    let mut input: Produce = sluice_http::routing::parse(&mut request).await?;
    let Some((body, buffered)) = input.body.take() else {
        let stream = RecordStream::open(request).await?;
        let (lines, parts) = mpsc::channel(1);
        let streaming = async move {
            if let Err(problem) = write_stream(stream, &input, &lines).await {
                let _ = lines
                    .send(format!("{}\r\n", v3_body(&problem)).into())
                    .await;
            }
        };
        actix_web::rt::spawn(streaming.in_current_span());
        return Ok(Reply::new(JSON, "").with_parts(parts));
    };
    let mut splitter = Splitter::default();
    splitter.buffer.extend_from_slice(&body);
    let max_records = request.state().config.limits.produce_records;
    let texts = splitter.take_objects(max_records);
    splitter.check_end().map_err(|problem| {
        if texts.len() == max_records {
            invalid_field("body", format!("must have at most {max_records} records"))
        } else {
            problem
        }
    })?;
    if texts.is_empty() {
        return Err(invalid_field("body", "must have a record"));
    }
    if let Some(idempotency) = idempotency(&request, &body, &buffered, || json!("v3")).await? {
        drop((body, splitter));
        let writing = write_all_once(&mut request, idempotency, &input.topic, texts, buffered);
        let result = writing.await.map(|(described, stored)| {
            let lines =
                Vec::from_iter(described.into_iter().map(|it| success_line(it).to_string()));
            // Every JSON response gets its last line break when it is sent.
            stored.mark(Reply::new(JSON, lines.join("\r\n") + "\r"))
        });
        request.leave_window(&result);
        return result;
    }
    let (mut lines, written) = write(&request, &input.topic, texts, buffered.begin_more()).await;
    // Every JSON response gets its last line break when it is sent.
    lines.pop();
    let result = Ok(Reply::new(JSON, lines).with_record_count(written));
    request.leave_window(&result);
    result
}

async fn write_stream(
    mut stream: RecordStream,
    input: &Produce,
    lines: &mpsc::Sender<Bytes>,
) -> Result<(), Problem> {
    let state = stream.request.state();
    let limits = &state.config.limits;
    let max_records = limits.produce_records;
    let max_bytes = limits.body_bytes;
    let mut splitter = Splitter::default();
    let mut buffered = stream.begin_buffering();
    let mut until = Instant::now() + MAX_IDLE_TIME;
    while let Some(part) = stream
        .next(&input.required_rights(), &mut buffered, until)
        .await?
    {
        let mut is_new_record = splitter.buffer.is_empty();
        splitter.buffer.extend_from_slice(&part);
        loop {
            let texts = splitter.take_objects(max_records);
            if texts.is_empty() {
                break;
            }
            is_new_record = true;
            let bytes = texts.iter().map(Bytes::len).sum();
            let (response, written) =
                write(&stream.request, &input.topic, texts, buffered.begin_more()).await;
            stream.audit(written, bytes);
            if lines.send(response.into()).await.is_err() {
                return Ok(());
            }
        }
        let rest = splitter.buffer.len();
        if rest > max_bytes {
            let detail = format!(
                "A record has more than {max_bytes} bytes, which ends the stream: raise limits.body_bytes."
            );
            return Err(Problem::new(Code::BodyTooLarge, detail));
        } else if splitter.depth == 0 && rest > 0 {
            break;
        } else if is_new_record {
            // Frees the memory of the earlier records.
            splitter.buffer = BytesMut::from(&splitter.buffer[..]);
            buffered = stream.begin_buffering();
            buffered.force_grow(rest as u64);
            until = Instant::now()
                + if rest == 0 {
                    MAX_IDLE_TIME
                } else {
                    MAX_RECORD_TIME
                };
        }
    }
    splitter.check_end()
}

/// A scanner that finds the ends of JSON objects in bytes that arrive in parts. It reads each byte
/// once.
#[derive(Default)]
pub(super) struct Splitter {
    pub(super) buffer: BytesMut,
    scanned: usize,
    depth: usize,
    is_in_string: bool,
}

impl Splitter {
    /// Removes up to `max` complete objects. It stops at anything else.
    pub(super) fn take_objects(&mut self, max: usize) -> Vec<Bytes> {
        let mut objects = Vec::new();
        while let Some(&byte) = self.buffer.get(self.scanned) {
            match byte {
                _ if self.depth == 0 && byte.is_ascii_whitespace() => {
                    self.buffer.advance(1);
                    continue;
                }
                _ if self.depth == 0 && (byte != b'{' || objects.len() == max) => break,
                b'"' => self.is_in_string = !self.is_in_string,
                b'\\' if self.is_in_string => self.scanned += 1,
                b'{' if !self.is_in_string => self.depth += 1,
                b'}' if !self.is_in_string => self.depth -= 1,
                _ => {}
            }
            self.scanned += 1;
            if self.depth == 0 {
                objects.push(
                    self.buffer
                        .split_to(std::mem::take(&mut self.scanned))
                        .freeze(),
                );
            }
        }
        objects
    }

    pub(super) fn check_end(&self) -> Result<(), Problem> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(Problem::new(
                Code::MalformedJson,
                "The body must consist of complete JSON objects, one for each record.",
            ))
        }
    }
}

fn success_line(mut described: Value) -> Value {
    described["error_code"] = 200.into();
    described
}

/// Writes records. Returns a line for each, and how many were written.
async fn write(
    request: &RequestContext,
    topic: &TopicName,
    texts: Vec<Bytes>,
    buffered: Reservation,
) -> (Vec<u8>, usize) {
    let mut lines = Vec::new();
    let mut written = 0;
    for result in write_each(request, topic, texts, buffered).await {
        let line = match result {
            Ok(described) => {
                written += 1;
                success_line(described)
            }
            Err(problem) => v3_body(&problem),
        };
        lines.extend(format!("{line}\r\n").bytes());
    }
    (lines, written)
}

/// Parses and converts records. Returns each with the descriptions of its key and value.
async fn prepare_each(
    request: &RequestContext,
    topic: &TopicName,
    texts: Vec<Bytes>,
    buffered: &Reservation,
) -> Vec<Result<(ProducerRecord, [Value; 2]), Problem>> {
    let used_bytes = texts.iter().map(|text| text.len() as u64).sum();
    let mut batch = Batch {
        request,
        topic,
        buffered,
        converter: converter(request, topic, buffered, used_bytes),
        versions: HashMap::new(),
        version_numbers: HashMap::new(),
        refused_ids: HashMap::new(),
        bytes_left: request.state().config.limits.body_bytes,
        headers_left: ProduceRequest::MAX_HEADERS,
    };
    let mut parsed = Vec::new();
    for text in texts {
        parsed.push(batch.parse(text).await);
    }
    batch.convert_all(&mut parsed).await;
    let mut prepared = Vec::new();
    for converted in parsed {
        prepared.push(batch.admit(converted).await);
    }
    prepared
}

fn describe(
    request: &RequestContext,
    topic: &TopicName,
    record: RecordMetadata,
    [key, value]: [Value; 2],
) -> Value {
    json!({
        "cluster_id": request.path_param("cluster"),
        "topic_name": topic,
        "partition_id": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp.and_then(Timestamp::rfc3339).map(|it| it.to_string()),
        "key": key,
        "value": value,
    })
}

/// Writes records, and describes each one that was written.
pub(super) async fn write_each(
    request: &RequestContext,
    topic: &TopicName,
    texts: Vec<Bytes>,
    buffered: Reservation,
) -> Vec<Result<Value, Problem>> {
    let mut records = Vec::new();
    let mut prepared = Vec::new();
    for result in prepare_each(request, topic, texts, &buffered).await {
        prepared.push(result.map(|(record, parts)| {
            records.push(record);
            parts
        }));
    }
    let mut outcomes = if records.is_empty() {
        Ok(Vec::new().into_iter())
    } else {
        send(request, topic, records, buffered)
            .await
            .map(Vec::into_iter)
    };
    let mut results = Vec::new();
    for parts in prepared {
        let result = parts.and_then(|parts| {
            let outcome = outcomes.as_mut().map_err(|problem| problem.clone())?.next();
            let outcome = outcome.ok_or_else(|| Problem::internal("a record has no outcome"))?;
            let record = outcome.map_err(|error| record_problem(&error, topic))?;
            Ok(describe(request, topic, record, parts))
        });
        results.push(result);
    }
    results
}

/// Writes the records of a request with an idempotency key, all or none, and describes each.
///
/// # Errors
/// That of the first record that is refused, or that of the write.
pub(super) async fn write_all_once(
    request: &mut RequestContext,
    idempotency: Idempotency,
    topic: &TopicName,
    texts: Vec<Bytes>,
    buffered: Reservation,
) -> Result<(Vec<Value>, Stored), Problem> {
    let prepared = prepare_each(request, topic, texts, &buffered).await;
    let prepared = prepared.into_iter().enumerate().map(|(index, result)| {
        result.map_err(|mut problem| {
            let cause = &problem.detail;
            problem.detail = format!("No record was written. Record {index}: {cause}").into();
            problem
        })
    });
    let (records, parts): (Vec<_>, Vec<_>) = prepared.collect::<Result<_, _>>()?;
    let stored = send_once(request, idempotency, topic, records, buffered).await?;
    let written = stored.positions.iter().zip(parts);
    let described = written.map(|(record, parts)| describe(request, topic, *record, parts));
    Ok((described.collect(), stored))
}

/// What the records that are sent together share.
struct Batch<'a> {
    request: &'a RequestContext,
    topic: &'a TopicName,
    buffered: &'a Reservation,
    converter: Result<Converter, Problem>,
    /// The ids of versions of subjects, for which the node has no cache.
    versions: HashMap<(String, u32), SchemaId>,
    /// The versions that ids are in subjects. The node caches only those that it has found.
    version_numbers: HashMap<(SchemaId, String), Option<u32>>,
    /// The ids that cannot be used with a subject. The node caches only those that can.
    refused_ids: HashMap<(SchemaId, String), Problem>,
    bytes_left: usize,
    headers_left: usize,
}

/// A record, with the encodings and the subjects of its key and value.
struct Parsed {
    record: ProducerRecord,
    encodings: [Encoding; 2],
    subjects: [Option<String>; 2],
}

impl Batch<'_> {
    fn check_deadline(&self) -> Result<(), Problem> {
        if self.request.times().work_deadline.remaining().is_zero() {
            return Err(kafka_timeout());
        }
        Ok(())
    }

    /// Parses a record, and finds or registers its schemas.
    async fn parse(&mut self, text: Bytes) -> Result<Parsed, Problem> {
        self.check_deadline()?;
        let sent: SentRecord<'_> =
            serde_json::from_slice(&text).map_err(|error| invalid_body(&error))?;
        let data = |part: &Option<SentPart<'_>>| {
            Some(text.slice_ref(part.as_ref()?.data?.get().as_bytes()))
        };
        let headers = decode_headers(sent.headers)?;
        let record = ProducerRecord {
            key: data(&sent.key),
            value: data(&sent.value),
            partition: sent.partition_id.map(|it| it.0.0),
            timestamp: sent.timestamp.map(|it| record_time(it.0)).transpose()?,
            headers,
            ..ProducerRecord::default()
        };
        let (key_source, key_subject) = self.source("key", sent.key).await?;
        let (value_source, value_subject) = self.source("value", sent.value).await?;
        let sources = [key_source, value_source];
        let request = self.request;
        let mut records = vec![record];
        let refusal = find_refusal(request, self.topic, &sources, &mut records, self.buffered);
        if let Some((_, error)) = refusal.await? {
            return Err(record_problem(&error, self.topic));
        }
        let key = sources[0].register(request).await?;
        let value = sources[1].register(request).await?;
        Ok(Parsed {
            record: records.pop().unwrap_or_default(),
            encodings: [key, value],
            subjects: [key_subject, value_subject],
        })
    }

    /// Replaces the texts of the records by their bytes. Neighbours with the same encodings are
    /// converted together, because a call of a worker process costs more than a small record.
    async fn convert_all(&mut self, parsed: &mut [Result<Parsed, Problem>]) {
        let runs = parsed.chunk_by_mut(|left, right| match (left, right) {
            (Ok(left), Ok(right)) => left.encodings == right.encodings,
            _ => false,
        });
        for run in runs {
            if run.len() > 1 && self.convert_together(run).await.is_ok() {
                continue;
            }
            // One record can exceed a limit for all of them, which must not fail the others.
            for single in run.chunks_mut(1) {
                if let Err(problem) = self.convert_together(single).await {
                    single[0] = Err(problem);
                }
            }
        }
    }

    /// Converts records that have the same encodings. After an error, they are unchanged.
    async fn convert_together(
        &mut self,
        run: &mut [Result<Parsed, Problem>],
    ) -> Result<(), Problem> {
        let Some(&Ok(Parsed { encodings, .. })) = run.first() else {
            return Ok(());
        };
        self.check_deadline()?;
        let converter = self.converter.as_mut().map_err(|problem| problem.clone())?;
        let mut records = Vec::from_iter(run.iter().flatten().map(|it| it.record.clone()));
        let refused = convert(self.request, converter, self.topic, encodings, &mut records).await?;
        for (parsed, record) in run.iter_mut().flatten().zip(records) {
            parsed.record = record;
        }
        for (index, error) in refused {
            run[index] = Err(record_problem(&error, self.topic));
        }
        Ok(())
    }

    /// Counts a converted record against the limits of the batch. Returns it with the descriptions
    /// of its key and value.
    async fn admit(
        &mut self,
        converted: Result<Parsed, Problem>,
    ) -> Result<(ProducerRecord, [Value; 2]), Problem> {
        let Parsed {
            record,
            encodings: [key, value],
            subjects: [key_subject, value_subject],
        } = converted?;
        let size = payload_bytes(&record);
        let left = self
            .bytes_left
            .checked_sub(size)
            .zip(self.headers_left.checked_sub(record.headers.len()));
        (self.bytes_left, self.headers_left) = left.ok_or_else(|| {
            Problem::new(
                Code::BodyTooLarge,
                "With the records before it, this one has too many bytes or headers: send fewer at a time, or raise limits.body_bytes.",
            )
        })?;
        let parts = [
            self.describe(&record.key, key, key_subject).await,
            self.describe(&record.value, value, value_subject).await,
        ];
        Ok((record, parts))
    }

    /// Describes a key or a value for its line of the response.
    async fn describe(
        &mut self,
        bytes: &Option<Bytes>,
        encoding: Encoding,
        subject: Option<String>,
    ) -> Value {
        let Some(bytes) = bytes else {
            return Value::Null;
        };
        let format = format_name(encoding.format).to_uppercase();
        let mut described = json!({"type": format, "size": bytes.len()});
        if let Some(id) = encoding.schema_number() {
            described["schema_id"] = id.into();
        }
        if let Some((id, subject)) = encoding.schema.zip(subject) {
            if let Some(version) = self.version_number(id, &subject).await {
                described["schema_version"] = version.into();
            }
            described["subject"] = subject.into();
        }
        described
    }

    /// Returns `None` if the schema registry does not tell, which is no reason to refuse a record.
    async fn version_number(&mut self, id: SchemaId, subject: &str) -> Option<u32> {
        let key = (id, subject.to_owned());
        if let Some(known) = self.version_numbers.get(&key) {
            return *known;
        }
        let deadline = self.request.times().work_deadline;
        let deadline = deadline.min(Deadline::after(VERSION_TIMEOUT));
        let registry = self.request.schemas()?;
        let found = registry.version_in_subject(id, subject, deadline).await;
        let version = found.ok().flatten();
        self.version_numbers.insert(key, version);
        version
    }

    /// Returns how a key or a value is written, and the subject of its schema.
    async fn source(
        &mut self,
        name: &str,
        part: Option<SentPart<'_>>,
    ) -> Result<(Source, Option<String>), Problem> {
        let without_schema = |format| {
            let schema = None;
            Ok((Source::Known(Encoding { format, schema }), None))
        };
        let Some(part) = part.filter(|part| part.data.is_some()) else {
            return without_schema(Format::Binary);
        };
        let format = part.r#type.map(|it| it.0.0);
        if let Some(format) = format.filter(|format| !needs_schema(*format)) {
            return without_schema(format);
        }
        let request = self.request;
        let deadline = self.request.times().work_deadline;
        let registry = request.schemas();
        let registry = registry.ok_or_else(schema_registry_not_configured)?;
        let unusable = |error| unusable_schema(name, error);
        let id = part
            .schema_id
            .map(|id| SchemaId::new(id.0).ok_or(SchemaError::NotFound));
        let id = id.transpose().map_err(unusable)?;
        let required_format = || {
            format
                .ok_or_else(|| invalid_field(&format!("{name}.type"), "is required with a schema"))
        };
        let record_name = async || {
            let found = match (id, &part.schema) {
                (Some(id), _) => registry
                    .by_id(id, deadline)
                    .await
                    .map(|it| it.record_name()),
                (None, Some(text)) => {
                    // The subject is known only when the text has been compiled.
                    if !request.caller().can_register_any() {
                        request.caller().check(&RequiredRights {
                            register_schemas: vec!["*"],
                            ..RequiredRights::default()
                        })?;
                    }
                    registry
                        .record_name(required_format()?, text, deadline)
                        .await
                }
                (None, None) => Ok(None),
            };
            let message = "is required with this subject_name_strategy, unless schema or schema_id gives a schema with a name";
            (found.map_err(unusable)?)
                .ok_or_else(|| invalid_field(&format!("{name}.subject"), message))
        };
        let has_record_name = part.subject.is_none()
            && !matches!(part.subject_name_strategy, None | Some(Strategy::Topic));
        let subject = match (part.subject, part.subject_name_strategy) {
            (Some(subject), _) => subject,
            (None, None | Some(Strategy::Topic)) => format!("{}-{name}", self.topic),
            (None, Some(Strategy::Record)) => record_name().await?.to_string(),
            (None, Some(Strategy::TopicRecord)) => {
                format!("{}-{}", self.topic, record_name().await?)
            }
        };
        let Ok(latest @ SchemaRef::Latest(_)) = subject.parse::<SchemaRef>() else {
            return Err(invalid_field(
                &format!("{name}.subject"),
                "is not the name of a subject",
            ));
        };
        let registers = id.is_none() && part.schema.is_some();
        if !registers && !is_own_subject(self.topic, &subject) {
            let caller = request.caller();
            // The error must not reveal the name of the schema with this id.
            let is_secret =
                has_record_name && !caller.is_granted(&RequiredRights::viewing_schemas(&subject));
            caller.check(&RequiredRights::viewing_schemas(if is_secret {
                "*"
            } else {
                &subject
            }))?;
        }
        let schema = match (id, part.schema, part.schema_version) {
            (Some(id), _, _) => {
                let key = (id, subject.clone());
                if !self.refused_ids.contains_key(&key)
                    && let Err(problem) = check_subject(request, name, id, &key.1).await
                {
                    self.refused_ids.insert(key.clone(), problem);
                }
                if let Some(mut problem) = self.refused_ids.get(&key).cloned() {
                    // The caller may lack the right to see the name of this schema.
                    if has_record_name && problem.code == Code::SchemaNotFound {
                        let detail = format!("The subject of the strategy has no schema {id}.");
                        problem.detail = detail.into();
                    }
                    return Err(problem);
                }
                SchemaRef::Id(id)
            }
            (None, Some(text), _) => {
                let format = required_format()?;
                request.caller_after_wait()?.check(&RequiredRights {
                    register_schemas: vec![&subject],
                    ..RequiredRights::default()
                })?;
                let source = Source::new_schema(subject.clone(), format, text);
                return Ok((source, Some(subject)));
            }
            (None, None, Some(Lenient(version))) => {
                let key = (subject.clone(), version);
                if !self.versions.contains_key(&key) {
                    let found = registry
                        .find_version(subject.clone(), version, deadline)
                        .await;
                    let id = found.map_err(unusable)?.id();
                    self.versions.insert(key.clone(), id);
                }
                SchemaRef::Id(self.versions[&key])
            }
            (None, None, None) => latest,
        };
        let found = registry.find(&schema, deadline).await.map_err(unusable)?;
        let encoding = Encoding {
            format: format.unwrap_or(found.format()),
            schema: Some(found.id()),
        };
        Ok((Source::Known(encoding), Some(subject)))
    }
}

/// For Kafka's clients, 0 means the current time.
fn record_time(SentTime(time): SentTime) -> Result<Timestamp, Problem> {
    if time.as_millis() == 0 {
        return Err(invalid_field(
            "timestamp",
            "must be after the start of 1970",
        ));
    }
    Ok(time)
}
