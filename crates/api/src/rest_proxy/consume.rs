//! Polls a consumer instance, and moves it to other offsets.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use sluice_actors::{MinResponse, ResponseSummary, ResponseWriter, ResumeFrom, Seek, SessionError};
use sluice_formats::{MessageFormat, PayloadWriter, write_integer, write_position, write_string};
use sluice_kafka::{Error as KafkaError, SeekTarget};
use sluice_runtime::Deadline;
use sluice_types::{PartitionMap, RecordRef, RestInstance, RestServer, SessionSpec};
use tokio::time::sleep;

use super::errors::{Numbered, illegal_state};
use super::input::{Position, TimePosition, accepted_formats, format_name, offsets_of, read};
use super::instances::{
    GetAssignment, GetSubscription, MAX_WAIT_MS, ToInstance, is_assigned, is_subscribed,
    path_instance, read_partitions, settings_of,
};
use super::writing::json_dialect;
use crate::prelude::*;
use crate::sessions::{Poll, ToSession};

const DEFAULT_MAX_BYTES: u64 = 1 << 20;
const MAX_BYTES: u64 = 64 << 20;
/// How long a seek waits for the group to assign its partitions.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a seek in all partitions asks whether there are some.
const ASSIGNMENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Strimzi's bridge and Karapace pass `fetch.min.bytes` on to Kafka, which waits for this long by
/// default (`fetch.max.wait.ms`). Confluent's proxy waits for `consumer.request.timeout.ms`.
const FETCH_MAX_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct RecordsWriter {
    /// Records have only the members that they have with this server, because the parsers of its
    /// clients may refuse others.
    server: RestServer,
    min_response: MinResponse,
}

impl RecordsWriter {
    fn new(settings: RestInstance) -> Self {
        let max_wait = match settings.server {
            RestServer::Confluent => Duration::from_millis(settings.wait_ms),
            RestServer::Strimzi | RestServer::Karapace => FETCH_MAX_WAIT,
        };
        Self {
            server: settings.server,
            min_response: MinResponse {
                record_bytes: settings.min_bytes.into(),
                max_wait,
            },
        }
    }
}

impl ResponseWriter for RecordsWriter {
    fn min_response(&self) -> Option<MinResponse> {
        Some(self.min_response)
    }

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
        if self.server != RestServer::Confluent && !record.headers.is_empty() {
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

#[derive(Serialize, Deserialize)]
pub(super) struct PollRecords {
    poll: Poll,
    /// The embedded formats that `Accept` names. Only the owner is sure to know that of the instance.
    accepted: Vec<Format>,
}

impl PollRecords {
    fn check(&self, session: &LocalSession, server: RestServer) -> Result<(), Problem> {
        let format = session.handle().spec().value_format;
        if !self.accepted.is_empty() && !self.accepted.contains(&format) {
            let format = format_name(format);
            let detail = format!(
                "The instance has the format {format}, which the Accept header does not name."
            );
            return Err(Problem::new(Code::NotAcceptable, detail));
        }
        // Karapace returns no records instead.
        if !is_subscribed(session) && !is_assigned(session) && server != RestServer::Karapace {
            let detail = "The instance has no subscription and no assigned partitions.";
            return Err(illegal_state(detail).for_strimzi(500));
        }
        Ok(())
    }
}

fn no_records() -> Payload {
    Payload::new("[]").with_record_count(0)
}

impl OwnerCall for PollRecords {
    const NAME: &'static str = "instance/records";
    const EFFECT: Effect = Effect::Poll;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Poll);

    type To = ToSession;
    type Output = Payload;

    fn time_limit(&self) -> TimeLimit {
        self.poll.time_limit()
    }

    fn work(&self) -> Work {
        Work::Continued
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let session = here.target;
        let settings = settings_of(session)?;
        self.check(session, settings.server)
            .inspect_err(|_| session.handle().renew())?;
        let writer = Arc::new(RecordsWriter::new(settings));
        let max_records = NonZeroU32::new(settings.max_records).unwrap_or(NonZeroU32::MIN);
        Ok(self.poll.run(&here, writer, max_records).await?.into())
    }

    fn without_recipient(&self, problem: Problem, call: &Call<'_>) -> Result<Payload, Problem> {
        self.poll
            .without_session(problem, call)
            .map(|()| no_records())
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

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

pub(super) async fn poll(request: &mut RequestContext) -> Result<Reply, Problem> {
    if request.method() == Method::HEAD {
        let detail = "This path supports only GET: the records of a HEAD request would be lost.";
        return Err(Problem::new(Code::MethodNotAllowed, detail));
    }
    let id = path_instance(request)?;
    request.read_json().await?;
    let timeout = query_number(request, "timeout")?;
    let max_bytes = query_number(request, "max_bytes")?.unwrap_or(DEFAULT_MAX_BYTES);
    let wait_ms = timeout.unwrap_or_else(|| {
        let state = request.state();
        let configured = state.config.rest_proxy.effective_poll_timeout();
        let settings = state.ownership.rest_instance_of(&id);
        settings.map_or(configured.as_millis() as u64, |it| it.wait_ms)
    });
    let poll = Poll {
        wait: Duration::from_millis(wait_ms.min(MAX_WAIT_MS)),
        max_bytes: NonZeroU64::new(max_bytes.min(MAX_BYTES)).unwrap_or(NonZeroU64::MIN),
        after: None,
        commit: false,
    };
    let accepted = accepted_formats(request.headers()).collect();
    match request
        .call_owner(ToSession(id), PollRecords { poll, accepted })
        .await
    {
        Err(problem) if problem.code == Code::Superseded => Ok(no_records().into()),
        polled => Ok(polled?.into()),
    }
}

/// The targets of a seek. `partitions` is the form of Redpanda's proxy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SentPositions {
    offsets: Option<Vec<Position>>,
    partitions: Option<Vec<Position>>,
    timestamps: Option<Vec<TimePosition>>,
}

pub(super) async fn seek(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let sent: SentPositions = read(request).await?;
    let positions = sent.offsets.or(sent.partitions);
    if positions.is_none() && sent.timestamps.is_none() {
        let problem = invalid_field("offsets", "or timestamps is required");
        return Err(problem.for_karapace(50001));
    }
    let offsets = offsets_of(&positions.unwrap_or_default(), Some)?;
    let by_offset = offsets
        .iter()
        .map(|(at, offset)| (at, SeekTarget::Offset(*offset)));
    let timestamps = sent.timestamps.iter().flatten();
    let by_time = timestamps.map(|it| (it.at(), SeekTarget::Timestamp(it.timestamp.0.0)));
    // As on Confluent's proxy, the time counts if a partition has both.
    let targets = by_offset.chain(by_time).collect();
    request.call_owner(to, SeekWhenAssigned(targets)).await?;
    Ok(Reply::no_content())
}

pub(super) async fn seek_to_beginning(request: &mut RequestContext) -> Result<Reply, Problem> {
    seek_named(request, SeekTarget::Earliest).await
}

pub(super) async fn seek_to_end(request: &mut RequestContext) -> Result<Reply, Problem> {
    seek_named(request, SeekTarget::Latest).await
}

/// As for Java's consumer, no partitions stand for all that the instance holds.
async fn seek_named(request: &mut RequestContext, target: SeekTarget) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let named = read_partitions(request).await?;
    let seek_in = |all: Partitions| SeekWhenAssigned(all.iter().map(|at| (at, target)).collect());
    if named.is_empty() {
        let subscription = request.call_owner(to, GetSubscription).await?;
        let held = await_partitions(request, subscription["topics"] != json!([])).await?;
        let to = ToInstance::in_path(request)?;
        request
            .call_further(request.call(), to, seek_in(held))
            .await?;
    } else {
        request.call_owner(to, seek_in(named)).await?;
    }
    Ok(Reply::no_content())
}

/// Returns the partitions of the instance as soon as it has some. In a group with other members, it
/// gets them only in the second round of the rebalance.
async fn await_partitions(
    request: &RequestContext,
    has_topics: bool,
) -> Result<Partitions, Problem> {
    let until = Deadline::after(ASSIGNMENT_TIMEOUT);
    loop {
        let to = ToInstance::in_path(request)?;
        let held = request
            .call_further(request.call(), to, GetAssignment)
            .await?;
        if !held.is_empty() {
            return Ok(held);
        }
        if !has_topics || until.remaining().is_zero() {
            return Err(illegal_state(
                "The instance holds no partitions, so none was moved.",
            ));
        }
        sleep(ASSIGNMENT_CHECK_INTERVAL).await;
    }
}

/// A seek that waits for the partitions. Clients seek right after they have subscribed, when the group
/// has not assigned anything yet.
#[derive(Serialize, Deserialize)]
pub(super) struct SeekWhenAssigned(PartitionMap<SeekTarget>);

impl OwnerCall for SeekWhenAssigned {
    const NAME: &'static str = "instance/positions";
    const EFFECT: Effect = Effect::Write;

    type To = ToInstance;
    type Output = ();

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        if self.0.is_empty() {
            return Ok(());
        }
        let handle = here.target.handle();
        let deadline = here.call.deadline();
        let until = deadline.min(Deadline::after(ASSIGNMENT_TIMEOUT));
        match handle.wait_until_ready(ResumeFrom::Position, until).await {
            // The seek gives these partitions their start.
            Ok(_) | Err(SessionError::Kafka(KafkaError::NoCommittedOffset(_))) => {}
            Err(error) => return Err(error.into()),
        }
        let mut targets = self.0.clone();
        if is_assigned(here.target) {
            targets.append(starts_of_missing_topics(&here, &self.0).await?);
        }
        handle.seek(Seek::Partitions(targets), deadline).await?;
        Ok(())
    }
}

/// Kafka cannot look up offsets in an assigned topic that does not exist yet. Its log is empty, so
/// its beginning, its end and every time are at offset 0.
async fn starts_of_missing_topics(
    here: &Here<'_, ToInstance>,
    targets: &PartitionMap<SeekTarget>,
) -> Result<PartitionMap<SeekTarget>, Problem> {
    let held = here.target.handle().assignment().await?.assignment;
    let mut starts = targets.clone();
    starts.retain(|at, target| held.contains(at) && !matches!(target, SeekTarget::Offset(_)));
    if starts.is_empty() {
        return Ok(starts);
    }
    let topics = Vec::from_iter(starts.topics().keys().cloned());
    let identity = here.call.caller().kafka_identity();
    let kafka = &here.node.kafka;
    let counting = kafka.partition_counts(topics, &identity, here.call.deadline());
    let existing = counting.await?;
    starts.retain(|at, _| !existing.contains_key(&at.topic));
    Ok(starts.map(|_, _| SeekTarget::Offset(Offset::ZERO)))
}
