//! Handles `POST /api/topics/{topic}/request`.

use std::time::Duration;

use sluice_access::usage::RecordCounts;
use sluice_api_types::replies::{
    PendingReply, ReceivedReply, RequestPosition, RequestQuery, RequestRecord,
};
use sluice_http::routing::serve_waiting;
use sluice_runtime::Deadline;
use uuid::Uuid;

use super::search::{Outcome, ReplySearch, ReplySource};
use crate::prelude::*;
use crate::produce::idempotency::{KEY_ERRORS, KeyHeader, Stored};
use crate::produce::single::SingleRecord;
use crate::streams::spec::formats_of;

/// With the 5 s that follow every wait, the write has the 30 s of any other.
const EXTRA_WRITE_TIME: Duration = Duration::from_secs(25);
/// How much longer than the wait the search may take, for example if Kafka does not respond.
const SEARCH_GRACE: Duration = Duration::from_secs(5);

operation! {
    /// Writes one record, and waits for its reply.
    ///
    /// The record gets two headers: a new correlation id, and the name of the reply topic. The reply is
    /// a record of that topic with the same id. The formats in the query are those of the reply. Those
    /// of the request's record are in the body.
    ///
    /// **With status 202, the record is stored** and has no reply yet: a `GET` of `url` continues the
    /// wait at any node. That also happens before `timeout_ms` if this node cannot wait any longer.
    ///
    /// With an `Idempotency-Key`, a repeat with the same body writes nothing, and gets the same reply.
    REQUEST: POST "/api/topics/{topic}/request" => serve_waiting(send_request),
    effect: WriteOnce,
    audit: Produce,
    when_busy: Refuse(Write),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, KEY_ERRORS, STREAM_ERRORS, &[
        SchemaRegistryNotConfigured, SchemaNotFound, SchemaRefused, SchemaMismatch, TopicNotFound,
        PartitionNotFound, PartitionUnavailable, RecordTooLarge, InvalidRecord, KafkaFeatureMissing,
        InvalidBase64, SchemaRegistryUnavailable, OutcomeUnknown, ReplyLost,
    ]],
    query: RequestQuery,
    openapi: {
        operation_id = "send_request",
        params(("topic" = ApiTopicName, Path, description = "The topic of the request"), KeyHeader),
        request_body = RequestRecord,
        responses(
            (status = 200, description = "The reply", body = ReceivedReply, headers(
                ("Idempotent-Replayed" = bool, description = "Present if an earlier request with this `Idempotency-Key` has written the record"),
            )),
            (status = 202, description = "The record is stored, and there is no reply yet", body = PendingReply, headers(
                ("Location" = String, description = "The `url`, unless it has more than 3,000 characters"),
                ("Idempotent-Replayed" = bool, description = "Present if an earlier request with this `Idempotency-Key` has written the record"),
            )),
        ),
    }
}

struct SendRequest {
    /// It has the two headers already.
    record: SingleRecord,
    correlation_id: String,
    source: ReplySource,
    /// What the access rules require of the records that the caller reads.
    allowed: ReadFilter,
    wait: Duration,
}

impl Input for SendRequest {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let (query, mut errors) =
            Fields::<RequestQuery>::from_query(query, errors).parse_and_continue();
        if let Some(query) = &query {
            check_names(&topic, query, &mut errors);
        }
        let names = query.as_ref().map(|it| {
            let reply_topic = it.reply_topic.0.as_str();
            [
                reply_topic,
                &it.correlation_header.0,
                &it.reply_topic_header.0,
            ]
        });
        let context = json!(names).to_string();
        let mut record = SingleRecord::parse(request, topic, context, errors).await?;
        let query = query.ok_or_else(|| Problem::internal("an error of the query was lost"))?;
        // Unlike the id of an HTTP request, it comes from the system's random numbers.
        let correlation_id = Uuid::new_v4().simple().to_string();
        add_header(&mut record, &query.correlation_header.0, &correlation_id)?;
        add_header(
            &mut record,
            &query.reply_topic_header.0,
            query.reply_topic.0.as_str(),
        )?;
        let source = ReplySource {
            topic: query.reply_topic.0,
            correlation_header: query.correlation_header.0,
            formats: formats_of!(query),
        };
        Ok(Self {
            record,
            correlation_id,
            allowed: source.allowed(request),
            source,
            wait: query.timeout_ms.0,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            read: vec![&self.source.topic],
            filter: Some(&self.allowed),
            ..self.record.required_rights()
        }
    }

    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Poll {
            wait: self.wait,
            join: EXTRA_WRITE_TIME,
        }
    }
}

fn check_names(topic: &TopicName, query: &RequestQuery, errors: &mut FieldErrors) {
    if query.reply_topic.0 == *topic {
        let message = "must differ from the topic of the request, which would be its own reply";
        errors.add("reply_topic", message);
    }
    if query.reply_topic_header.0 == query.correlation_header.0 {
        errors.add("reply_topic_header", "must differ from correlation_header");
    }
}

/// Refuses a header that the record already has, because backends differ in which of two they use.
fn add_header(record: &mut SingleRecord, name: &str, value: &str) -> Result<(), Problem> {
    let headers = record.headers_mut();
    if headers.iter().any(|header| header.name == name.as_bytes()) {
        let message = format!("must not have {name}, which Sluice sets");
        return Err(invalid_field("headers", message));
    }
    headers.push(name.as_bytes(), Some(value.as_bytes()));
    Ok(())
}

async fn send_request(request: &mut RequestContext, input: SendRequest) -> Result<Reply, Problem> {
    // A write with a key replaces the time limits by its own.
    let wait_end = Deadline::at(request.times().wait_end);
    let work_deadline = request.times().work_deadline;
    // Boxed, because the future would enlarge that of a request that waits.
    let (stored, position, mut search) = Box::pin(write(request, input)).await?;
    let outcome = if wait_end.remaining().is_zero() && !stored.is_replayed {
        Outcome::Pending
    } else {
        let deadline = Deadline::after(wait_end.remaining() + SEARCH_GRACE).min(work_deadline);
        let searched = search.run(request, wait_end, deadline).await;
        // After an error, the client would send the record again. Its GET reports what lasts.
        searched.unwrap_or_else(|problem| {
            problem.log();
            Outcome::Pending
        })
    };
    if let Outcome::Found(reply) = &outcome {
        let read = RecordCounts {
            records: 1,
            bytes: reply.body.len() as u64,
        };
        request.state().usage.count_read(request.caller(), read);
    }
    Ok(stored.mark(search.respond(request, Some(position), outcome)?))
}

/// Writes the record, and returns the search for its reply. For a repeat, that is the search of the
/// first request.
async fn write(
    request: &mut RequestContext,
    input: SendRequest,
) -> Result<(Stored, RequestPosition, ReplySearch), Problem> {
    let topic = input.record.topic().clone();
    let start = input.source.end_cursor(request).await?;
    // It is stored with the idempotency key, so later releases must be able to read it.
    let note = format!("{} {start}", input.correlation_id);
    let stored = input.record.write(request, note).await?;
    request.end_writing();
    let (Some((correlation_id, after)), [written]) =
        (stored.note.split_once(' '), &stored.positions[..])
    else {
        return Err(Problem::internal("the result of a request is incomplete"));
    };
    let position = RequestPosition {
        topic,
        partition: written.partition.get(),
        offset: written.offset,
    };
    let search = ReplySearch {
        source: input.source,
        correlation_id: correlation_id.to_owned(),
        after: after.to_owned(),
        has_gap: false,
    };
    Ok((stored, position, search))
}
