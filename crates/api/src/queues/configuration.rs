//! Creates, changes and deletes queues.

use std::sync::Arc;
use std::time::Duration;

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::{
    ApiQueueStart, BackoffMs, MaxInFlight, QueueConfiguration, QueueDescription, Rate,
};
use sluice_cluster::queues::{self, KnownQueue, PutMode, QueueAccess, push_rights};
use sluice_monitor::Deed;
use sluice_types::{DeliveryLimits, QueueGroup, QueueSpec, QueueStart, RetryPolicy};

use super::command::{Managers, ToQueue, run_on_queue_thread};
use super::description::{describe_queue, queue_setup};
use super::push::{self, ApiPush, push_description};
use super::{CHANGE_ERRORS, MANAGE_ERRORS, ManagedQueue, RequestedQueue, note_change};
use super::{revision, start};
use crate::precondition::Precondition;
use crate::prelude::*;

const START_RETRY_DELAY: Duration = Duration::from_millis(200);

operation! {
    /// Creates the queue, or changes its configuration.
    ///
    /// A field that you leave out has its default, except with `recover`. A change applies within about
    /// a second, and workers keep their messages. A paused queue stays paused. The `order` cannot be changed.
    ///
    /// To only create a queue, send `If-None-Match: *`. To replace only the settings that you have read, send
    /// their `etag` as `If-Match`.
    CONFIGURE: PUT "/api/queues/{queue}" => serve_here(configure),
    effect: Write,
    audit: ConfigureQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, CHANGE_ERRORS, &[
        QueueExists, RecoveryRequired, SchemaRegistryNotConfigured, GroupNotFound, GroupHasMembers,
        PartitionNotFound, PartitionUnavailable, UnsupportedByDevBroker, PreconditionFailed,
    ]],
    openapi: {
        operation_id = "configureQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = QueueConfiguration,
        responses((status = 200, description = "The queue", body = QueueDescription)),
    }
}

pub(super) fn parse(
    body: Option<Value>,
    queue: &QueueName,
    errors: FieldErrors,
) -> Result<QueueSpec, Problem> {
    let default_topic = queue.default_dead_letter_topic();
    let mut fields = Fields::<QueueConfiguration>::from_body(body, errors);
    let dead_letter_topic = fields
        .get("dead_letter_topic")
        .map_or(default_topic, |ApiTopicName(topic)| topic);
    if named_topics(&fields)
        .iter()
        .any(|topic| topic == dead_letter_topic.as_str())
    {
        let message = format!("must not be one of topics, as {dead_letter_topic} is");
        fields.add_error("dead_letter_topic", message);
    }
    if looks_internal(&dead_letter_topic) {
        let message = format!("must not be {dead_letter_topic}, {INTERNAL_NAME}");
        fields.add_error("dead_letter_topic", message);
    }
    let defaults = RetryPolicy::DEFAULT;
    let backoff_ms = fields
        .get("backoff_ms")
        .map_or(defaults.backoff_ms, BackoffMs::count);
    let max_backoff_ms = fields
        .get("max_backoff_ms")
        .map_or(defaults.max_backoff_ms.max(backoff_ms), BackoffMs::count);
    if max_backoff_ms < backoff_ms {
        let message =
            format!("must be at least backoff_ms, which is {backoff_ms}, not {max_backoff_ms}");
        fields.add_error("max_backoff_ms", message);
    }
    for limit in ["tenant_rate_per_second", "tenant_max_in_flight"] {
        if fields.value(limit).is_some() && fields.value("tenant_header").is_none() {
            fields.add_error(limit, "can be set only together with tenant_header");
        }
    }
    let push = fields.get("push").map(|ApiPush(push)| push);
    let body = fields.parse()?;
    Ok(QueueSpec {
        topics: body.topics.0.into_iter().collect(),
        order: body.order.0,
        start: body.start.0,
        group: QueueGroup::Own,
        isolation_level: body.isolation_level.0,
        retry: RetryPolicy {
            max_deliveries: body
                .max_deliveries
                .map_or(defaults.max_deliveries, |it| it.0),
            backoff_ms: body.backoff_ms.count(),
            max_backoff_ms: body.max_backoff_ms.map_or(max_backoff_ms, BackoffMs::count),
        },
        alert_after_ms: body.alert_after_ms.count(),
        tenant_header: body.tenant_header.map(|name| name.0),
        limits: limits(body.rate_per_second, body.max_in_flight),
        tenant_limits: limits(body.tenant_rate_per_second, body.tenant_max_in_flight),
        is_paused: false,
        dead_letter_topic: body
            .dead_letter_topic
            .map_or(dead_letter_topic, |topic| topic.0),
        push,
    })
}

fn limits(rate: Option<Rate>, max_in_flight: Option<MaxInFlight>) -> DeliveryLimits {
    DeliveryLimits {
        rate: rate.map(|rate| rate.0),
        max_in_flight: max_in_flight.map(MaxInFlight::non_zero),
    }
}

/// Returns the items of the field `topics`, even if some of them are not valid.
pub(super) fn named_topics<T: RequestType>(fields: &Fields<T>) -> &[Value] {
    let topics = fields.value("topics").map(Topics::items);
    topics.and_then(Result::ok).unwrap_or_default()
}

pub(super) const INTERNAL_NAME: &str = "which begins with two of the characters _ and . like the internal topics of Kafka, or with kafka.internal_topic_prefix";

/// For Kafka, names that differ only in `.` and `_` collide. So a topic that begins with `..` could
/// prevent the creation of an internal one.
pub(super) fn looks_internal(topic: &TopicName) -> bool {
    topic.is_reserved() || matches!(topic.as_str().as_bytes(), [b'_' | b'.', b'_' | b'.', ..])
}

/// A request that sets the configuration of a queue.
struct ConfigureQueue {
    queue: RequestedQueue,
    spec: QueueSpec,
    /// The body, if the request is a recovery.
    recovery: Option<Value>,
}

impl Input for ConfigureQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_required_json().await?;
        let recovery = body.clone().filter(|body| body["recover"] == true);
        let spec = parse(body, &queue.name, request.query_errors())?;
        if let Some(push) = &spec.push {
            request.note_push(push);
        }
        Ok(Self {
            queue,
            spec,
            recovery,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        let pushed = self.spec.push.as_ref().map(|_| &self.queue.name);
        // The topic that a recovery keeps is checked when it is known.
        let keeps_topic = |body: &Value| body.get("dead_letter_topic").is_none();
        let is_known = !self.recovery.as_ref().is_some_and(keeps_topic);
        RequiredRights {
            write: Vec::from_iter(is_known.then_some(&self.spec.dead_letter_topic)),
            group: pushed.map(QueueName::group),
            push_queue: pushed,
            ..self.queue.rights_with(&self.spec.topics)
        }
    }
}

async fn configure(request: &RequestContext, input: ConfigureQueue) -> Result<Reply, Problem> {
    let name = &input.queue.name;
    let deadline = request.times().work_deadline;
    let queues = &request.state().queues;
    let precondition = Precondition::of(request)?;
    // Otherwise, an error about the settings of an unexpected queue could come first.
    if precondition.is_given() {
        let current = queues.lookup_latest(name).await?;
        revision::check(&precondition, current.map(|known| known.revision))?;
    }
    let mut spec = input.spec;
    let mut mode = PutMode::Refuse;
    let mut kept_start = None;
    if let Some(body) = &input.recovery {
        mode = PutMode::Recover;
        if let Some(earlier) = queues
            .spec_to_recover(name, request.caller(), deadline)
            .await?
        {
            spec = with_earlier_settings(request, name, body, &earlier)?;
            // A queue that is in the registry may have lost its log, and needs a new start then.
            let is_from_log = queues.lookup(name).is_none();
            kept_start =
                (is_from_log && body.get("start").is_none()).then(|| earlier.start.clone());
        }
    }
    let schemas = request.state().kafka.schemas.as_ref();
    if schemas.is_some_and(|it| it.is_required_for(&spec.dead_letter_topic)) {
        let message = "must not be a topic that requires its schema, because dead letters are stored as they are";
        return Err(invalid_field("dead_letter_topic", message));
    }
    if let Some(push) = &mut spec.push {
        push::complete(request, push).await?;
    }
    start::resolve(request, name, &mut spec, mode).await?;
    if spec.start != QueueStart::Earliest {
        request.note_selection(|| json!({"start": ApiQueueStart(spec.start.clone())}));
    }
    spec.start = kept_start.unwrap_or(spec.start);
    let spec = Arc::new(spec);
    let holds = |current| revision::holds(&precondition, current);
    let (known, previous) = queues
        .put(name, &spec, mode, holds, request.caller(), deadline)
        .await
        .map_err(|error| revision::put_problem(error, &precondition))?;
    match previous {
        None => note_creation(request, name, known.revision, &known.spec),
        Some(spec) if spec != known.spec => {
            let deed = "changed its settings";
            note_change(request, name, known.revision, EventKind::QueueChanged, deed);
        }
        Some(_) => {}
    }
    // Until the owner has stored where the queue starts, new records or another PUT could move that.
    if spec.start != QueueStart::Earliest || mode == PutMode::Recover {
        wait_until_started(request, name, &known).await?;
    }
    describe_queue(request, name, &known).await
}

pub(super) fn note_creation(
    request: &RequestContext,
    name: &QueueName,
    revision: sluice_raft::QueueRevision,
    spec: &QueueSpec,
) {
    let topics = Vec::from_iter(spec.topics.iter().map(TopicName::as_str));
    let deed = Deed {
        phrase: format!("created it for {}", topics.join(", ")),
        topics: spec.topics.clone(),
    };
    note_change(request, name, revision, EventKind::QueueCreated, deed);
}

/// Returns the configuration of a recovery. The fields that its body leaves out keep their earlier values,
/// except for `start`, which would be looked up again.
fn with_earlier_settings(
    request: &RequestContext,
    name: &QueueName,
    body: &Value,
    earlier: &QueueSpec,
) -> Result<QueueSpec, Problem> {
    let push = push_description(name, earlier, &[], false);
    // The configuration has no revision, so any will do.
    let revision = sluice_raft::QueueRevision::default();
    let setup = queue_setup(name, earlier, revision, None, push);
    let mut merged = json!(QueueConfiguration {
        start: ApiQueueStart(QueueStart::Earliest),
        ..QueueConfiguration::from(setup)
    });
    for (field, value) in body.as_object().into_iter().flatten() {
        merged[field] = value.clone();
    }
    let spec = parse(Some(merged), name, FieldErrors::default())?;
    if let Some(push) = &spec.push {
        request.note_push(push);
        request.check_rights(&push_rights(name, &spec.topics))?;
    }
    Ok(spec)
}

async fn wait_until_started(
    request: &RequestContext,
    name: &QueueName,
    known: &KnownQueue,
) -> Result<(), Problem> {
    // After a recovery, the owner fails until its next attempt to open the queue.
    while request
        .call_further(request.call(), ToQueue::new(name, known), Start)
        .await
        .is_err()
    {
        if request.times().work_deadline.remaining() <= START_RETRY_DELAY {
            return Err(queues::Error::OutcomeUnknown.into());
        }
        tokio::time::sleep(START_RETRY_DELAY).await;
    }
    Ok(())
}

operation! {
    /// Deletes the queue and its delivery log. The topics keep all their messages. Its Kafka group loses its
    /// offsets, unless the queue has taken it over from consumers. To continue with consumers, use `hand-over`.
    ///
    /// To remove the offsets, a Kafka user needs the ACL `Delete` on the group.
    ///
    /// Workers cannot create the queue again: only a `PUT` can.
    /// Waiting requests return without messages, and messages that clients have are `expired`. If the
    /// queue is already deleted, the response is 404 `queue_not_found`.
    DELETE: DELETE "/api/queues/{queue}" => serve_here(delete),
    effect: Delete,
    audit: DeleteQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[PreconditionFailed]],
    openapi: {
        operation_id = "deleteQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 204, description = "The queue is deleted")),
    }
}

async fn delete(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let name = &queue.name;
    let queues = &request.state().queues;
    let deadline = request.times().work_deadline;
    let precondition = Precondition::of(request)?;
    loop {
        let known = queues
            .find_to_delete(name, request.caller(), deadline)
            .await?;
        revision::check(&precondition, Some(known.revision))?;
        match queue.check_removed_topics(request, &known).await {
            // Only the log knows whose messages it has. Without one to delete, the request ends none.
            Err(problem) if problem.code == Code::DeliveryLogUnusable => {
                if queues.has_own_log(name, deadline).await? {
                    return Err(unknown_topics(name, &problem));
                }
            }
            checked => checked?,
        }
        if queues.delete(name, &known).await? {
            note_change(
                request,
                name,
                known.revision,
                EventKind::QueueDeleted,
                "deleted it",
            );
            return Ok(Reply::no_content());
        }
    }
}

fn unknown_topics(name: &QueueName, cause: &Problem) -> Problem {
    let detail = format!(
        "{} Without the log, your rights for the topics of its messages cannot be checked. Repair it, or first delete its topic {} in Kafka.",
        cause.detail,
        sluice_queues::log_topic(name)
    );
    Problem::new(Code::DeliveryLogUnusable, detail)
}

/// The command to wait until the queue knows where it starts.
#[derive(Serialize, Deserialize)]
pub(super) struct Start;

impl OwnerCall for Start {
    const NAME: &'static str = "queue/start";
    const EFFECT: Effect = Effect::Write;

    type To = ToQueue<Managers>;
    type Output = ();

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_on_queue_thread(&here, async move { queue.wait_until_started().await }).await
    }
}
