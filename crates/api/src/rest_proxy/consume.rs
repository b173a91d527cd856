//! Polls a consumer instance, commits its offsets, and moves it to others.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use sluice_actors::{Commit, ResponseSummary, ResponseWriter, ResumeFrom, Seek, SessionError};
use sluice_cluster::operations::{CallError, CodedError, Poll, PollOptions};
use sluice_formats::{MessageFormat, PayloadWriter, write_integer, write_position, write_string};
use sluice_kafka::{Error as KafkaError, SeekTarget};
use sluice_runtime::Deadline;
use sluice_types::{Offsets, PartitionMap, RecordRef, RestServer, SessionSpec};

use super::errors::{Numbered, REFUSED, illegal_state};
use super::input::{Position, accepted_formats, format_name, read};
use super::instances::{
    MAX_WAIT_MS, NamedPartitions, is_assigned, is_subscribed, path_instance, settings_of,
};
use super::writing::json_dialect;
use crate::prelude::*;

const DEFAULT_MAX_BYTES: u64 = 1 << 20;
const MAX_BYTES: u64 = 64 << 20;
/// How long a seek waits for the group to assign its partitions.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct RecordsWriter {
    /// Records have only the members that they have with this server, because the parsers of its
    /// clients may refuse others.
    server: RestServer,
}

impl ResponseWriter for RecordsWriter {
    fn format(&self, spec: &SessionSpec) -> MessageFormat {
        MessageFormat {
            dialect: json_dialect(self.server),
            ..MessageFormat::of(spec)
        }
    }

    fn begin(&self, body: &mut Vec<u8>) {
        body.push(b'[');
    }

    fn write_record(
        &self,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    ) {
        body.extend_from_slice(if index == 0 { b"{" } else { b",{" });
        write_position(body, record);
        payloads.write(body, record);
        if self.server != RestServer::Confluent {
            body.extend_from_slice(b",\"timestamp\":");
            write_integer(body, record.timestamp);
        }
        if self.server == RestServer::Strimzi && !record.headers.is_empty() {
            for (index, header) in record.headers.iter().enumerate() {
                body.extend_from_slice(if index == 0 {
                    b",\"headers\":[{\"key\":"
                } else {
                    b",{\"key\":"
                });
                write_string(body, &String::from_utf8_lossy(header.name));
                body.extend_from_slice(b",\"value\":");
                match header.value {
                    Some(value) => write_string(body, &STANDARD.encode(value)),
                    None => body.extend_from_slice(b"null"),
                }
                body.push(b'}');
            }
            body.push(b']');
        }
        body.push(b'}');
    }

    fn finish(&self, body: &mut Vec<u8>, _: &ResponseSummary<'_>) {
        body.push(b']');
    }
}

/// The embedded formats that `Accept` names. Only the owner is sure to know that of the instance.
#[derive(Serialize, Deserialize)]
pub(super) struct AcceptedFormats(Vec<Format>);

impl PollOptions for AcceptedFormats {
    const PATH: &'static str = "/calls/records";

    fn for_session(
        &self,
        session: &LocalSession,
    ) -> Result<(Arc<dyn ResponseWriter>, NonZeroU32), CallError> {
        let settings = settings_of(session)?;
        let format = session.handle().spec().value_format;
        let refusal = if !self.0.is_empty() && !self.0.contains(&format) {
            let format = format_name(format);
            let detail = format!(
                "The instance has the format {format}, which the Accept header does not name."
            );
            Problem::new(Code::NotAcceptable, detail)
        } else if !is_subscribed(session) && !is_assigned(session) {
            illegal_state("The instance has no subscription and no assigned partitions.")
        } else {
            let server = settings.server;
            let max_records = NonZeroU32::new(settings.max_records).unwrap_or(NonZeroU32::MIN);
            return Ok((Arc::new(RecordsWriter { server }), max_records));
        };
        session.handle().renew();
        Err(CodedError::from(refusal).into())
    }
}

pub(super) struct PollInput(Poll<AcceptedFormats>);

/// Returns a query parameter. Confluent's clients send -1 for its default.
fn query_number(request: &RequestContext, name: &str) -> Result<Option<u64>, Problem> {
    let mut pairs = request
        .query()
        .0
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    let number = pairs.rfind(|(sent, text)| *sent == name && !text.is_empty());
    let number = number.map(|(_, text)| text.parse::<i64>()).transpose();
    let number = number.map_err(|_| invalid_field(name, "must be an integer"))?;
    Ok(number.and_then(|number| u64::try_from(number).ok()))
}

impl Input for PollInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        if request.method() == Method::HEAD {
            let detail =
                "This path supports only GET: the records of a HEAD request would be lost.";
            return Err(Problem::new(Code::MethodNotAllowed, detail));
        }
        let id = path_instance(request)?;
        request.read_json().await?;
        let timeout = query_number(request, "timeout")?;
        let max_bytes = query_number(request, "max_bytes")?.unwrap_or(DEFAULT_MAX_BYTES);
        let wait_ms = timeout.unwrap_or_else(|| {
            let settings = request.state().ownership.rest_instance_of(&id);
            settings.map_or(1_000, |it| it.wait_ms)
        });
        Ok(Self(Poll {
            id,
            wait: Duration::from_millis(wait_ms.min(MAX_WAIT_MS)),
            max_bytes: NonZeroU64::new(max_bytes.min(MAX_BYTES)).unwrap_or(NonZeroU64::MIN),
            after: None,
            commit: false,
            options: AcceptedFormats(accepted_formats(request.headers()).collect()),
        }))
    }

    fn work(&self) -> Work {
        Work::Continued
    }

    fn time_limit(&self) -> TimeLimit {
        self.0.time_limit()
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

pub(super) async fn poll(request: &RequestContext, input: PollInput) -> Result<Reply, Problem> {
    match request.poll(request.call(), &input.0).await {
        Ok(Some((reply, _))) => Ok(reply),
        Err(problem) if problem.code != Code::Superseded => Err(problem),
        Ok(None) | Err(_) => Ok(Reply::new(JSON, "[]").with_record_count(0)),
    }
}

/// The offsets of a commit or a seek. `partitions` is the form of Redpanda's proxy.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SentOffsets {
    offsets: Option<Vec<Position>>,
    partitions: Option<Vec<Position>>,
}

impl Input for SentOffsets {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        read(request).await
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct CommitInput(SentOffsets);

impl Input for CommitInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        read(request).await.map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

/// If a partition is named more than once, the last offset counts.
fn offsets_of(positions: &[Position], added: i64) -> Result<Offsets, Problem> {
    let offsets = positions.iter().map(|position| {
        let number = position.offset.and_then(|it| it.0.checked_add(added));
        let offset = number
            .filter(|it| *it <= ApiOffset::MAX)
            .and_then(|it| Offset::new(it).ok());
        let offset = offset
            .ok_or_else(|| invalid_field("offset", "is required, and must not be negative"))?;
        Ok((position.at(), offset))
    });
    offsets.collect()
}

pub(super) async fn commit(
    request: &RequestContext,
    CommitInput(sent): &CommitInput,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let server = settings_of(session)?.server;
    let what = match (&sent.offsets, &sent.partitions) {
        (Some(_), Some(_)) => {
            return Err(invalid_field("partitions", "cannot be combined with offsets").into());
        }
        (Some(next), None) if server == RestServer::Strimzi => Commit::Held(offsets_of(next, 0)?),
        (Some(last_read), None) => Commit::Incremented(offsets_of(last_read, 1)?),
        (None, Some(next)) => Commit::Held(offsets_of(next, 0)?),
        (None, None) => Commit::Delivered,
    };
    if !matches!(&what, Commit::Held(offsets) | Commit::Incremented(offsets) if offsets.is_empty())
    {
        match session
            .handle()
            .commit(what, request.times().work_deadline)
            .await
        {
            Ok(committed) if committed.not_assigned.is_empty() => {}
            // A success would confirm all offsets. Confluent's proxy reports a `CommitFailedException` with
            // this number.
            Ok(_) | Err(SessionError::Kafka(KafkaError::NotAssigned(_))) => {
                let detail = "At least one offset was not committed, because it may be from before an operator moved the group or the topic was created again. Poll again, and commit the records that you get then.";
                return Err(illegal_state(detail).numbered(REFUSED).into());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(match server {
        RestServer::Confluent => Reply::new(JSON, "[]"),
        RestServer::Strimzi | RestServer::Karapace => Reply::no_content(),
    })
}

pub(super) async fn committed(
    request: &RequestContext,
    NamedPartitions(named): &NamedPartitions,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let committed = request
        .admin()
        .committed(session.handle().spec().group_id.clone(), None)
        .await?;
    let offsets = named.iter().filter(|at| !at.topic.is_reserved() && request.caller().can_read_some(&at.topic)).filter_map(|at| {
        let (offset, metadata) = committed.get(&at)?;
        Some(json!({"topic": at.topic, "partition": at.partition, "offset": offset, "metadata": metadata}))
    });
    Ok(Reply::json(
        &json!({"offsets": offsets.collect::<Value>()}),
    )?)
}

pub(super) async fn seek(
    request: &RequestContext,
    sent: &SentOffsets,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let positions = sent.offsets.as_ref().or(sent.partitions.as_ref());
    let offsets = offsets_of(
        positions.ok_or_else(|| invalid_field("offsets", "is required"))?,
        0,
    )?;
    let targets = offsets
        .iter()
        .map(|(at, offset)| (at, SeekTarget::Offset(*offset)));
    seek_when_assigned(request, targets.collect(), session).await
}

pub(super) async fn seek_to_beginning(
    request: &RequestContext,
    named: &NamedPartitions,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let targets = named.0.iter().map(|at| (at, SeekTarget::Earliest));
    seek_when_assigned(request, targets.collect(), session).await
}

pub(super) async fn seek_to_end(
    request: &RequestContext,
    named: &NamedPartitions,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let targets = named.0.iter().map(|at| (at, SeekTarget::Latest));
    seek_when_assigned(request, targets.collect(), session).await
}

/// Clients seek right after they have subscribed, when the group has not assigned anything yet.
async fn seek_when_assigned(
    request: &RequestContext,
    targets: PartitionMap<SeekTarget>,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let handle = session.handle();
    let deadline = request.times().work_deadline;
    if !targets.is_empty() {
        let until = deadline.min(Deadline::after(ASSIGNMENT_TIMEOUT));
        match handle.wait_until_ready(ResumeFrom::Position, until).await {
            // The seek gives these partitions their start.
            Ok(_) | Err(SessionError::Kafka(KafkaError::NoCommittedOffset(_))) => {}
            Err(error) => return Err(error.into()),
        }
        handle.seek(Seek::Partitions(targets), deadline).await?;
    }
    Ok(Reply::no_content())
}
