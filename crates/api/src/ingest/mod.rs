//! Writes a body as it is, for senders that know no envelope: webhooks, log shippers, CloudEvents.
//!
//! ```text
//! checks.rs    responds when a sender checks the URL
//! delivery_id.rs  finds the id by which a redelivery is recognised
//! mapping.rs   reads from the query and the headers how the body becomes records
//! records.rs   splits the body, and gives each record its key and headers
//! ```

mod checks;
mod delivery_id;
mod mapping;
mod records;

use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use sluice_calls::problem::{Applied, all_records_failed, record_problem};
use sluice_http::input::body::DecodedBody;
use sluice_http::input::charset::Charset;
use sluice_kafka::transaction::TransactionRequest;
use sluice_kafka::{
    Compression, Error, ProduceRequest, ProducerRecord, RecordError, RecordOutcome,
};
use sluice_runtime::{Backoff, Deadline, work};
use sluice_types::Limit;

use crate::prelude::*;
use crate::produce::idempotency::{
    Idempotency, KEY_ERRORS, KeyHeader, Stored, too_many_records, write_once,
};
use checks::Challenge;
pub use mapping::check_ingest_query;
use mapping::{HeaderParameters, IdSource, IngestQuery, Mapping, Split};
use records::Records;

/// How many of the records that were not written an error lists.
const MAX_LISTED_FAILURES: usize = 100;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client],
    "produce",
    &[&INGEST, &checks::CHECK, &checks::HANDSHAKE],
);

operation! {
    /// Writes the body itself to a topic, for webhooks and log shippers.
    ///
    /// The body is the value of one record, byte for byte and whatever its type. With `split`, each
    /// line or each item of an array is a record, in UTF-8. The body can be compressed with `gzip`,
    /// `deflate` or `zstd` (`Content-Encoding`). A CloudEvent in binary mode is stored as its Kafka
    /// binding says.
    ///
    /// The status is 200 only if all in-sync replicas have all records. Send the body again after 408,
    /// 429 and 5xx; after 500 and 504, records may then be written twice. Alertmanager, which repeats
    /// only after 5xx, gets 503 instead of 408 and 429.
    ///
    /// With `id_header`, `id_pointer` or an `Idempotency-Key`, a body is written once, whole or not at all.
    ///
    /// If the access file has the sender's secret, the signature of a webhook can stand in for the
    /// credential. The challenges of Slack and Microsoft Graph are returned as text, and not written.
    /// For Slack's other requests, the response is empty.
    INGEST: POST "/api/topics/{topic}/ingest" => serve_write(ingest),
    access: PrincipalsOrSignature,
    effect: WriteOnce,
    audit: Produce,
    when_busy: Refuse(Write),
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, KEY_ERRORS, &[
        TopicNotFound, RecordTooLarge, InvalidRecord, KafkaFeatureMissing, PartlyWritten,
        SchemaNotFound, SchemaMismatch, SchemaRegistryUnavailable, ShuttingDown, OutcomeUnknown,
    ]],
    query: IngestQuery,
    openapi: {
        operation_id = "ingest",
        params(("topic" = ApiTopicName, Path, description = "The topic"), HeaderParameters, KeyHeader),
        request_body(description = "Any bytes, with any `Content-Type`", content((inline(AnyBytes) = "application/octet-stream"))),
        responses((status = 200, description = "All records were written, or the body is the sender's challenge", content((String = "text/plain"), (IngestResponse = "application/json")))),
    }
}

struct AnyBytes;

inline_schema!(AnyBytes = json!({"type": "string", "format": "binary"}));

/// The confirmation that all records of a body were written.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"written": 250}))]
#[schema(as = IngestResult)]
struct IngestResponse {
    /// The number of records.
    written: usize,
}

struct Ingest {
    topic: TopicName,
    content: Content,
}

enum Content {
    Challenge(Challenge),
    Records(Body),
}

struct Body {
    first_part: Vec<ProducerRecord>,
    rest: Records,
    compression: Compression,
    buffered_bytes: Reservation,
    idempotency: Option<Idempotency>,
}

impl Input for Ingest {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let signatures = request.state().access.credential_headers(&topic);
        let fixed_query = request.state().access.fixed_query(request.caller());
        let mapping = Mapping::parse(
            query,
            fixed_query.as_deref(),
            request.headers(),
            &signatures,
            errors,
        );
        let schemas = request.state().kafka.schemas.as_ref();
        let is_converted = schemas.is_some_and(|it| it.is_required_for_values(&topic));
        let has_json_keys = schemas.is_some_and(|it| it.is_required_for_keys(&topic));
        let is_parsed = |mapping: &Mapping| {
            let has_id_pointer = matches!(mapping.id, Some(IdSource::Pointer(_)));
            mapping.split != Split::None || mapping.has_pointers() || has_id_pointer
        };
        let charset = match fixed_query {
            _ if !is_converted && !mapping.as_ref().is_ok_and(is_parsed) => None,
            // No signature covers the headers.
            Some(_) => Some(Charset::UTF_8),
            None => Some(Charset::declared(request.headers())?),
        };
        let DecodedBody {
            bytes,
            text: body,
            buffered_bytes,
        } = request.read_any_body(charset).await?;
        let mut mapping = mapping?;
        mapping.has_json_keys = has_json_keys;
        if is_converted {
            mapping.remove_content_type();
        }
        let limits = &request.state().config.limits;
        let token = mapping.validation_token.take();
        if let Some(challenge) = Challenge::find(token, request.headers(), &body)? {
            let content = Content::Challenge(challenge);
            return Ok(Self { topic, content });
        }
        let finding = delivery_id::find(request, mapping.id.take(), &body, &buffered_bytes);
        let idempotency = finding.await?;
        let max_records = limits.produce_records;
        let max_bytes = limits.body_bytes;
        let default_compression = request.state().config.defaults.compression;
        let compression = mapping.compression.unwrap_or(default_compression);
        let read_bytes = body.len().saturating_mul(mapping.passes());
        let keeps_bytes = mapping.split == Split::None && !is_converted;
        let parse = move || Records::parse(&body, mapping, max_records, max_bytes);
        let parsed = work::by_size(buffered_bytes.principal(), read_bytes, parse).await;
        let (mut first_part, rest) = parsed.map_err(Error::from)??;
        if let Some(record) = first_part.first_mut().filter(|_| keeps_bytes) {
            // The record keeps the body's `Content-Type`, and so its charset.
            record.value = Some(bytes);
        }
        let content = Content::Records(Body {
            first_part,
            rest,
            compression,
            buffered_bytes,
            idempotency,
        });
        Ok(Self { topic, content })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![&self.topic],
            ..RequiredRights::default()
        }
    }
}

async fn ingest(request: &mut RequestContext, input: Ingest) -> Result<Reply, Problem> {
    let body = match input.content {
        Content::Challenge(challenge) => return Ok(challenge.echo()),
        Content::Records(body) => body,
    };
    if let Some(idempotency) = body.idempotency.filter(|_| !body.first_part.is_empty()) {
        let stored = write_whole(request, idempotency, &input.topic, body).await?;
        return Ok(stored.mark(respond(request, stored.positions.len())?));
    }
    let written = write(request, &input.topic, body).await?;
    Ok(respond(request, written)?.with_record_count(written))
}

fn respond(request: &RequestContext, written: usize) -> Result<Reply, Problem> {
    if checks::is_from_slack(request.headers()) {
        // Slack would show a body to the user of a command.
        return Ok(Reply::new("text/plain", ""));
    }
    Reply::json(&IngestResponse { written })
}

/// Writes a body with a key, which must be a single part.
async fn write_whole(
    request: &mut RequestContext,
    idempotency: Idempotency,
    topic: &TopicName,
    body: Body,
) -> Result<Stored, Problem> {
    if body.rest.take(1).count() > 0 {
        return Err(too_many_records(body.first_part.len()));
    }
    let records = ProduceRequest::unchanged(topic.clone(), body.compression, body.first_part);
    let records = Arc::new(TransactionRequest::of_topic(records));
    write_once(request, idempotency, records, body.buffered_bytes).await
}

/// Writes the parts of a body, one after another. Returns the number of records.
async fn write(request: &RequestContext, topic: &TopicName, body: Body) -> Result<usize, Problem> {
    let deadline = request.times().work_deadline;
    let principal = request.caller().sharing_principal();
    let producers = request.producers(topic)?;
    let Body {
        first_part: mut records,
        mut rest,
        compression,
        mut buffered_bytes,
        ..
    } = body;
    let mut tally = Tally::default();
    loop {
        let part = ProduceRequest::unchanged(topic.clone(), compression, records);
        let enqueue = |part, freed| producers.enqueue(part, freed, deadline);
        let enqueued = if tally.written == 0 {
            let mut freed = buffered_bytes.begin_more();
            if rest.bytes_left().is_none() {
                freed.merge(&mut buffered_bytes);
            }
            enqueue(part, freed).await
        } else {
            // A refusal would make the sender repeat the records that are already written.
            let attempt = || enqueue(part.clone(), buffered_bytes.begin_more());
            retry_while_full(deadline, attempt).await
        };
        let delivery = enqueued.map_err(|error| tally.interrupt(error))?;
        tally.add(delivery.outcomes(deadline).await);
        // After a fault that can pass, the sender repeats the whole body.
        let bytes_left = rest.bytes_left().filter(|_| !tally.can_pass(topic));
        let Some(bytes_left) = bytes_left else { break };
        let splitting = work::by_size(principal, bytes_left, move || (rest.next_part(), rest));
        let (next, after) = splitting
            .await
            .map_err(|error| tally.interrupt(error.into()))?;
        records = next?;
        rest = after;
        if records.is_empty() {
            break;
        }
    }
    tally.finish(topic)
}

/// Repeats an attempt for which the producers' buffer has no capacity, until the deadline.
pub(crate) async fn retry_while_full<T, F: Future<Output = Result<T, Error>>>(
    deadline: Deadline,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Error> {
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    let mut failures = 0;
    loop {
        failures += 1;
        let delay = BACKOFF.jittered_delay(failures);
        match attempt().await {
            Err(Error::LimitReached(Limit::ProduceBufferBytes)) if delay < deadline.remaining() => {
            }
            result => return result,
        }
        tokio::time::sleep(delay).await;
    }
}

/// The counts of the outcomes of the records of a body.
#[derive(Default)]
struct Tally {
    sent: usize,
    written: usize,
    /// The first errors with the indexes of their records, and then one of each further kind.
    failures: Vec<(usize, RecordError)>,
}

impl Tally {
    fn add(&mut self, outcomes: Vec<RecordOutcome>) {
        for outcome in outcomes {
            let is_kept = |error: &RecordError| {
                let mut kinds = self.failures.iter().map(|(_, kept)| discriminant(kept));
                kinds.len() < MAX_LISTED_FAILURES || kinds.all(|kind| kind != discriminant(error))
            };
            match outcome {
                Ok(_) => self.written += 1,
                Err(error) if is_kept(&error) => self.failures.push((self.sent, error)),
                Err(_) => {}
            }
            self.sent += 1;
        }
    }

    /// Returns whether a record has failed that may be written the next time.
    fn can_pass(&self, topic: &TopicName) -> bool {
        let mut errors = self.failures.iter();
        errors.any(|(_, error)| record_problem(error, topic).code.applied() != Applied::Refused)
    }

    /// Returns the error of a body whose next part cannot be sent.
    fn interrupt(&self, error: Error) -> Problem {
        let problem = Problem::from(error);
        let written = self.written;
        if written == 0 {
            return problem;
        }
        let detail = format!("Only {written} records were written. {}", problem.detail);
        Problem::new(Code::OutcomeUnknown, detail).with("written", written)
    }

    /// Returns the number of records, or an error whose status tells the sender whether it helps to
    /// send the body again.
    fn finish(self, topic: &TopicName) -> Result<usize, Problem> {
        let Self {
            sent,
            written,
            failures,
        } = self;
        let Some((index, first)) = failures.first() else {
            return Ok(written);
        };
        let errors = Vec::from_iter(failures.iter().map(|(_, error)| error));
        let mut problem = all_records_failed(&errors, topic);
        if sent > 1 {
            let cause = record_problem(first, topic).detail;
            problem.detail =
                format!("{written} records were written. Record {index}: {cause}").into();
        }
        if written > 0 {
            // The code of a single record would promise that nothing was written.
            problem.code = match problem.code.applied() {
                Applied::Refused => Code::PartlyWritten,
                _ => Code::OutcomeUnknown,
            };
        }
        let listed = failures.iter().take(MAX_LISTED_FAILURES).map(|(index, error)| {
            json!({"index": index, "code": record_problem(error, topic).code.info().code})
        });
        Err(problem
            .with("written", written)
            .with("failures", Vec::from_iter(listed)))
    }
}

#[cfg(test)]
mod tests {
    use sluice_kafka::RecordMetadata;
    use sluice_types::Partition;

    use super::*;

    #[tokio::test]
    async fn a_later_part_waits_for_capacity_until_the_deadline() {
        let full = || Err(Error::LimitReached(Limit::ProduceBufferBytes));
        for (seconds, last, expected) in [
            (600, Ok(()), Ok(())),
            (600, Err(Error::KafkaTimeout), Err(Error::KafkaTimeout)),
            (0, Ok(()), full()),
        ] {
            let mut results = [full(), full(), last].into_iter();
            let attempt = || std::future::ready(results.next().unwrap());
            let deadline = Deadline::after(Duration::from_secs(seconds));
            assert_eq!(retry_while_full(deadline, attempt).await, expected);
        }
    }

    #[test]
    fn the_code_says_whether_to_send_again_and_never_hides_a_written_record() {
        let written = Ok(RecordMetadata {
            partition: Partition::new(0).unwrap(),
            offset: sluice_types::Offset::new(0).unwrap(),
            timestamp: None,
        });
        let large = Err(RecordError::TooLarge { limit: None });
        let late = Err(RecordError::KafkaTimeout);
        for (outcomes, code) in [
            (vec![&written, &written], None),
            (vec![&large, &large], Some(Code::RecordTooLarge)),
            (vec![&large, &late], Some(Code::KafkaTimeout)),
            (vec![&written, &large], Some(Code::PartlyWritten)),
            (vec![&written, &large, &late], Some(Code::OutcomeUnknown)),
            (
                [vec![&large; 200], vec![&late]].concat(),
                Some(Code::KafkaTimeout),
            ),
        ] {
            let mut tally = Tally::default();
            tally.add(outcomes.into_iter().cloned().collect());
            let interrupted = tally.interrupt(Error::KafkaTimeout).code;
            assert_eq!(interrupted == Code::OutcomeUnknown, tally.written > 0);
            let checked = tally.finish(&"logs".parse().unwrap());
            assert_eq!(checked.err().map(|problem| problem.code), code);
        }
    }
}
