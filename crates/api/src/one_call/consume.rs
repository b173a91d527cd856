//! Handles `POST /consume`, which reads messages with a single request.
//!
//! The messages come from an ordinary session, which all calls with the same Kafka user, group and
//! topic share. At its owner, the calls wait in a queue.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use sluice_access::schema_rights;
use sluice_access_rules::Caller;
use sluice_actors::{PollRequest, ResumeFrom, SessionError, SharedPoll};
use sluice_api_types::sessions::Gap;
use sluice_calls::MAX_JOIN_TIME;
use sluice_cluster::sessions::Error;
use sluice_formats::MessageFormat;
use sluice_monitor::Flow;
use sluice_runtime::Deadline;
use sluice_types::{Limit, SessionSpec};
use tokio::time::Instant;
use tracing::Span;

use super::response_writer::ConsumeWriter;
use super::shared_session::{is_shared_session, shared_session};
use super::{ApiMessage, default_group};
use crate::prelude::*;

operation! {
    /// Reads messages of a topic. The next call continues after them.
    ///
    /// The call waits for messages. It returns when it has `max_records`, when no new message
    /// has come for 100 ms, when its messages have 16 MiB, or when `timeout_ms` has passed.
    ///
    /// All calls of a group and topic share the messages, on all nodes. They are served one after
    /// another, and no message goes to two calls, except after the loss of a node or of a response.
    /// If the group has committed nothing, reading starts at the oldest message.
    ///
    /// Messages are committed within a second after their delivery, and are lost if the client fails
    /// while it processes them. To lose none, receive them from a queue.
    CONSUME: POST "/consume" => serve_routed(consume),
    call: ConsumeParameters,
    audit: Consume,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, &[
        TopicNotFound, ConsumerExists, InconsistentGroupProtocol, GroupJoinRefused,
        PartitionUnavailable, TooManySessions, SessionLimitReached,
        SessionFailed, UnsupportedByDevBroker,
        SchemaRegistryNotConfigured, SchemaRegistryUnavailable, RebalanceInProgress,
        UpgradeInProgress,
    ]],
    openapi: {
        operation_id = "consumeOnce",
        request_body = ConsumeOnceRequest,
        responses((status = 200, description = "The messages; none if `timeout_ms` has passed", body = ConsumeOnceResponse)),
    }
}

/// The messages to read, and their format.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "max_records": 10, "timeout_ms": 5000}))]
struct ConsumeOnceRequest {
    topic: ApiTopicName,
    /// The consumer group, by default `sluice-consumer-api-group.` and the topic. Required if that
    /// has more than 249 characters.
    group_id: Option<ApiGroupId>,
    /// The most messages in the response: {min} to {max}, by default {default}.
    #[schema(default = 10)]
    max_records: Integer<1, 1_000>,
    /// How long to wait for messages, in milliseconds: {min} to {max}, by default {default}. The first
    /// call of a group can take up to ten seconds longer.
    #[schema(default = 5_000)]
    timeout_ms: Timeout,
    /// How keys are returned, by default as text.
    key_format: Option<ApiFormat>,
    /// How values are returned, by default as JSON, or as text if they are not JSON.
    value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too, by
    /// default `{default}`.
    #[schema(default = false)]
    protobuf_defaults: bool,
}

type Timeout = Integer<0, 300_000>;

// A response of a running session is written by hand, from the memory of librdkafka.
/// The messages of a call.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"success": true, "messages": [{"topic": "orders", "partition": 0, "offset": 42, "key": "order-123", "value": {"order_id": "123", "total": 12.5}, "timestamp": "2024-01-06T10:40:00.123000Z"}], "count": 1, "topic": "orders", "group_id": "sluice-consumer-api-group.orders"}))]
#[schema(as = ConsumeOnceResult)]
struct ConsumeOnceResponse {
    /// The number of messages.
    #[schema(minimum = 0)]
    count: i64,
    /// Offsets that the group has passed since the last call, because Kafka had deleted their
    /// messages. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    gaps: Vec<Gap>,
    group_id: ApiGroupId,
    /// The messages. Empty if `timeout_ms` has passed.
    messages: Vec<ApiMessage>,
    success: bool,
    topic: ApiTopicName,
}

/// The body of a `POST /consume`, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ConsumeParameters {
    pub(super) topic: TopicName,
    pub(super) group_id: GroupId,
    /// The most messages in the response.
    pub(super) max_records: NonZeroU32,
    /// How long to wait for messages.
    pub(super) timeout: Duration,
    /// How keys and values are returned.
    pub(super) format: MessageFormat,
}

impl ConsumeParameters {
    pub(super) fn parse(body: Option<Value>, errors: FieldErrors) -> Result<Self, Problem> {
        let mut fields = Fields::<ConsumeOnceRequest>::from_body(body, errors);
        if !fields.has("group_id")
            && let Some(ApiTopicName(topic)) = fields.get("topic")
        {
            match default_group(&topic) {
                Ok(group) => fields.set("group_id", group.as_str().into()),
                Err(error) => fields.add_error("group_id", group_id_too_long(&error)),
            }
        }
        parse_timeout_in_seconds(&mut fields);
        fields.alias("max_records", "max_messages");
        let body = fields.parse()?;
        let group_id = body
            .group_id
            .ok_or_else(|| Problem::internal("a call has no group"))?;
        let format = |format: Option<ApiFormat>| format.map(|format| format.0);
        Ok(Self {
            topic: body.topic.0,
            group_id: group_id.0,
            max_records: body.max_records.non_zero(),
            timeout: body.timeout_ms.millis(),
            format: MessageFormat::new(format(body.key_format), format(body.value_format))
                .with(body.protobuf_names.with_defaults(body.protobuf_defaults)),
        })
    }
}

/// Accepts `timeout_ms` as `timeout`, in seconds, which can have a fraction.
fn parse_timeout_in_seconds(fields: &mut Fields<ConsumeOnceRequest>) {
    let name = "timeout_ms";
    let millis = Timeout::RANGE;
    if !fields.alias(name, "timeout") {
        return;
    }
    let [min, max] = [millis.start(), millis.end()].map(|millis| *millis as f64 / 1_000.0);
    let value = fields.value(name).unwrap_or(&Value::Null);
    match value
        .as_f64()
        .filter(|seconds| (min..=max).contains(seconds))
    {
        Some(seconds) => fields.set(name, (seconds * 1_000.0).round().into()),
        None => fields.refuse(
            name,
            must_be(format!("a number of seconds from {min} to {max}"), value),
        ),
    }
}

/// A call that has messages returns when no further message has come for this long.
const IDLE_GAP: Duration = Duration::from_millis(100);
/// The most bytes of keys, values and headers in a response.
const MAX_RESPONSE_BYTES: NonZeroU64 = NonZeroU64::new(16 * 1024 * 1024).expect("not zero");

async fn consume(request: &mut RequestContext) -> Result<Reply, Problem> {
    let body = request.read_required_json().await?;
    let parameters = ConsumeParameters::parse(body, request.query_errors())?;
    let session = SharedSession::new(&parameters, request.state(), request.caller());
    Ok(request.call_owner(session, parameters).await?.into())
}

/// The session that a `POST /consume` request shares with others.
#[derive(Serialize, Deserialize)]
pub(super) struct SharedSession {
    id: ConsumerId,
    spec: SessionSpec,
}

impl SharedSession {
    fn new(parameters: &ConsumeParameters, node: &Services, caller: &Caller) -> Self {
        let strategy = node.config.kafka.assignment_strategy;
        let (id, mut spec) = shared_session(parameters, &caller.kafka_identity(), strategy);
        // If this call creates the session, it counts in the limit of its principal.
        spec.principal = caller.principal().cloned();
        Self { id, spec }
    }
}

impl Recipient for SharedSession {
    const COUNTS_REQUESTS: bool = true;

    type Node = Services;
    type Target = LocalSession;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.id)
    }

    /// Finds the shared session, or creates it.
    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let ownership = &node.ownership;
        let mut is_id_taken = false;
        loop {
            // If the session has no owner now, the client waits for one no longer than for messages.
            let wait = Deadline::after(call.times.remaining_wait()).min(call.deadline());
            match ownership
                .find_session(&self.id, wait, &mut call.routed)
                .await
            {
                Err(Error::ConsumerNotFound) => {}
                found => return Ok(found?),
            }
            let started_at = Instant::now();
            // Another call may have created the session meanwhile. Then others already read from
            // it, and its position must not change.
            let id = self.id.clone();
            let spec = self.spec.clone();
            let from = ResumeFrom::Position;
            let deadlines = call.times.subscribe_deadlines();
            let subscribing = ownership.subscribe(id, spec, from, deadlines, &call.routed);
            let subscribed = subscribing.await;
            call.times.exclude_join_time(started_at.elapsed());
            match subscribed {
                Ok(Located::Here(_)) => {}
                Ok(Located::At(owner)) => return Ok(Located::At(owner)),
                // Another node seems to have created it meanwhile. The next attempt to find it shows
                // that. This happens only once, so that it cannot go on without an end.
                Err(Error::ConsumerExists) if !is_id_taken => is_id_taken = true,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl OwnerCall for ConsumeParameters {
    const NAME: &'static str = "shared-session/consume";
    const EFFECT: Effect = Effect::Poll;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Poll);

    type To = SharedSession;
    type Output = Payload;

    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Poll {
            wait: self.timeout,
            join: MAX_JOIN_TIME,
        }
    }

    async fn resolve(
        &mut self,
        to: &mut SharedSession,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        if self.format.needs_schemas() && !node.kafka.has_schema_registry() {
            return Err(schema_registry_not_configured());
        }
        Span::current().record("group", self.group_id.as_str());
        if call.routed.is_forwarded() {
            // This node's rules may give the caller another Kafka user, and with it another session.
            *to = SharedSession::new(self, node, call.caller());
        }
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a SharedSession) -> RequiredRights<'a> {
        RequiredRights {
            read: vec![&self.topic],
            group: Some(&self.group_id),
            ..RequiredRights::default()
        }
    }

    async fn run(&self, here: Here<'_, SharedSession>) -> Result<Self::Output, Problem> {
        let call = here.call;
        let session = here.target.handle();
        if !is_shared_session(&session.spec(), &here.to.spec) {
            return Err(Error::ConsumerExists.into());
        }
        let poll = PollRequest {
            wait: call.times.remaining_wait(),
            max_records: self.max_records,
            max_bytes: MAX_RESPONSE_BYTES.min(call.max_response_bytes),
            writer: Arc::new(ConsumeWriter(self.format)),
            trace: TraceSpan::current(),
            cursor: None,
            shared: Some(SharedPoll {
                idle_gap: IDLE_GAP,
                join_timeout: call.times.join_time_left,
            }),
            principal: call.caller().sharing_principal().cloned(),
            schema_rights: schema_rights(call.caller(), &here.node.kafka),
        };
        let polled = session.poll(poll, call.deadline()).await;
        if let Err(SessionError::Kafka(sluice_kafka::Error::LimitReached(Limit::QueueingDelay))) =
            &polled
        {
            // No entry node counts what an owner has refused.
            here.node.monitor.overload.count_refusal(Flow {
                principal: call.caller().sharing_principal().cloned(),
                activity: Activity::Poll,
                target: Some(self.topic.as_str().into()),
                group: Some(self.group_id.clone()),
            });
        }
        let response = polled?;
        call.queueing_delay.get_or_init(|| response.queueing_delay);
        // The rules may have changed meanwhile. Then the next call gets the messages.
        let caller = here.node.access.update_rights(call.caller());
        caller
            .map_err(Problem::from)?
            .check(&self.required_rights(here.to))?;
        if response.record_count == 0 && is_topic_deleted(here.node, call, &self.topic).await {
            let topics = vec![self.topic.clone()];
            return Err(sluice_kafka::Error::TopicNotFound(topics).into());
        }
        Ok(response.into())
    }

    fn without_recipient(&self, problem: Problem, call: &Call<'_>) -> Result<Payload, Problem> {
        let is_wait_over = call.is_wait_over(&problem, call.times.wait_end);
        if is_wait_over || problem.code == Code::ConsumerNotFound {
            return empty_response(self);
        }
        Err(problem)
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

/// Returns whether Kafka no longer has the topic; `false` if Kafka does not respond. The session
/// continues, and would read a new topic with the same name.
async fn is_topic_deleted(node: &Services, call: &Call<'_>, topic: &TopicName) -> bool {
    let check_deadline = call.times.step_deadline(RequestStep::CheckTopic);
    let topics = std::slice::from_ref(topic);
    let identity = call.caller().kafka_identity();
    let describing = node
        .kafka
        .describe_topics(topics, &identity, check_deadline);
    let known = describing.await;
    known.is_ok_and(|known| known.is_empty())
}

/// Returns a response without messages.
fn empty_response(params: &ConsumeParameters) -> Result<Payload, Problem> {
    let response = ConsumeOnceResponse {
        count: 0,
        gaps: Vec::new(),
        group_id: ApiGroupId(params.group_id.clone()),
        messages: Vec::new(),
        success: true,
        topic: ApiTopicName(params.topic.clone()),
    };
    Ok(json_payload(&response)?.with_record_count(0))
}

fn group_id_too_long(error: &sluice_types::InvalidId) -> String {
    format!("is required for this topic, because the default group {error}")
}

#[cfg(test)]
mod tests {
    use sluice_types::InvalidId;

    use super::*;

    #[test]
    fn a_default_group_that_is_too_long_is_reported_with_its_length() {
        let error = default_group(&"t".repeat(249).parse().unwrap()).unwrap_err();
        assert!(
            matches!(error, InvalidId::Length { got: 275, .. }),
            "{error}"
        );
        assert!(group_id_too_long(&error).contains("275"));
    }
}
