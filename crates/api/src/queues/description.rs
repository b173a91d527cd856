//! The request that reads the configuration and the status of a queue.

use std::collections::BTreeSet;

use sluice_api_types::queues::{
    ApiMaxDeliveries, ApiQueueOrder, ApiQueueStart, PushDescription, QueueDescription,
    QueueFigures, QueueSetup,
};
use sluice_cluster::queues::{KnownQueue, QueueAccess};
use sluice_queues::QueueStatus;
use sluice_raft::QueueRevision;
use sluice_types::{DeliveryRate, QueueSpec};

use super::RequestedQueue;
use super::command::{ToQueue, Viewers, run_on_queue_thread};
use super::push::{ask_pushers, push_description};
use super::revision::etag;
use crate::admin::scope::Scope;
use crate::precondition::with_etag;
use crate::prelude::*;
use sluice_cluster::peers::Peers;
use sluice_cluster::queues::StatusQuery;
use sluice_runtime::Deadline;
use std::time::Duration;
use tokio::time::timeout_at;

operation! {
    /// The queue: its configuration, how much is in it, and what clients do with it.
    DESCRIBE: GET "/api/queues/{queue}" => serve_here(describe),
    errors: &[KAFKA_ERRORS, &[QueueNotFound, NoQuorum]],
    openapi: {
        operation_id = "describeQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The queue", body = QueueDescription)),
    }
}

/// Returns whether the caller may see what is taken from the records of these topics. For a Kafka
/// user, only Kafka could tell.
pub(crate) fn may_read(request: &RequestContext, topics: &BTreeSet<TopicName>) -> bool {
    let caller = request.caller();
    let read = RequiredRights {
        read: topics.iter().collect(),
        ..RequiredRights::default()
    };
    request.entrance().serves_records(caller)
        && caller.kafka_user().is_none()
        && caller.is_granted(&read)
}

/// A request that describes a queue.
struct ViewedQueue(RequestedQueue);

impl Input for ViewedQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        RequestedQueue::with_access(request, QueueAccess::View).map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn describe(
    request: &RequestContext,
    ViewedQueue(queue): ViewedQueue,
) -> Result<Reply, Problem> {
    describe_queue(request, &queue.name, &queue.find(request).await?).await
}

/// Returns the description of a queue with this configuration. Asks its owner.
pub(super) async fn describe_queue(
    request: &RequestContext,
    name: &QueueName,
    known: &KnownQueue,
) -> Result<Reply, Problem> {
    let state = request.state();
    let spec = &known.spec;
    let mut call = request.call();
    call.times = call
        .times
        .of_part(call.times.step_deadline(RequestStep::ReadQueueDepth));
    let status = async {
        match request
            .call_further(call, ToQueue::new(name, known), Describe)
            .await
        {
            Ok(status) => Some(state.queues.without_short_stall(status)),
            Err(_) => status_with_error(state, name).await,
        }
    };
    let push = async {
        spec.push.as_ref()?;
        let pushers = ask_pushers(request, name).await;
        push_description(name, spec, &pushers, may_read(request, &spec.topics))
    };
    let (push, status) = futures::join!(push, status);
    let description = queue_description(request, name, known, status, push).await;
    let reply = Reply::json(&description)?;
    Ok(with_etag(reply, Some(&description.setup.etag)))
}

/// Describes a queue as the caller may see it. `status` is `None` if its owner has not responded.
pub(crate) async fn queue_description(
    request: &RequestContext,
    name: &QueueName,
    known: &KnownQueue,
    status: Option<QueueStatus>,
    push: Option<PushDescription>,
) -> QueueDescription {
    let spec = &known.spec;
    let mut node = None;
    let mut figures = QueueFigures::default();
    if let Some(status) = status {
        node = request.state().queues.owner_name(name);
        figures = status.figures;
        if !may_read(request, &status.topics) {
            figures.redact();
        }
        retain_topics(&mut figures, &spec.topics);
        for topic in status.topics.difference(&spec.topics) {
            for error in [&mut figures.kafka_error, &mut figures.dead_letter_error] {
                error.take_if(|text| text.contains(topic.as_str()));
            }
        }
    }
    let has_worker = figures.stuck.iter().any(|it| it.worker.is_some());
    if has_worker && !Scope::under_any_rules(request).sees_workers(name).await {
        for stuck in &mut figures.stuck {
            stuck.worker = None;
        }
    }
    let setup = queue_setup(name, spec, known.revision, node, push);
    QueueDescription { setup, figures }
}

/// The figures can be older or newer than the topics for which the caller was checked.
fn retain_topics(figures: &mut QueueFigures, topics: &BTreeSet<TopicName>) {
    figures.blocked_keys.retain(|it| topics.contains(&it.topic));
    figures.stuck.retain(|it| topics.contains(&it.topic));
    figures
        .oldest_in_flight
        .take_if(|it| !topics.contains(&it.topic));
}

pub(super) fn queue_setup(
    name: &QueueName,
    spec: &QueueSpec,
    revision: QueueRevision,
    node: Option<NodeName>,
    push: Option<PushDescription>,
) -> QueueSetup {
    QueueSetup {
        alert_after_ms: spec.alert_after_ms,
        backoff_ms: spec.retry.backoff_ms,
        dead_letter_topic: ApiTopicName(spec.dead_letter_topic.clone()),
        etag: etag(revision),
        isolation_level: ApiIsolationLevel(spec.isolation_level),
        max_backoff_ms: spec.retry.max_backoff_ms,
        max_deliveries: ApiMaxDeliveries(spec.retry.max_deliveries),
        node,
        order: ApiQueueOrder(spec.order),
        paused: spec.is_paused,
        push,
        queue: ApiQueueName(name.clone()),
        retry_window_ms: spec.retry.window().map(|window| window.as_millis() as u64),
        start: ApiQueueStart(spec.start.clone()),
        tenant_header: spec.tenant_header.clone(),
        rate_per_second: spec.limits.rate.map(DeliveryRate::per_second),
        max_in_flight: spec.limits.max_in_flight.map(u32::from),
        tenant_rate_per_second: spec.tenant_limits.rate.map(DeliveryRate::per_second),
        tenant_max_in_flight: spec.tenant_limits.max_in_flight.map(u32::from),
        topics: spec.topics.clone(),
    }
}

/// The command to return the status of a queue, with a depth that Kafka has just reported if it
/// does so in time.
#[derive(Serialize, Deserialize)]
pub(super) struct Describe;

impl OwnerCall for Describe {
    const NAME: &'static str = "queue/describe";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<Viewers>;
    type Output = QueueStatus;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        let end = Deadline::after(here.call.deadline().remaining() / 4 * 3).instant();
        let describing = async move {
            let is_measured = timeout_at(end, queue.measure()).await.is_ok();
            let mut status = queue.status();
            if !is_measured {
                status.figures.depth = None;
            }
            Ok(status)
        };
        run_on_queue_thread(&here, describing).await
    }
}

/// Returns the status of a queue whose owner knows why it does not work.
async fn status_with_error(state: &AppState, name: &QueueName) -> Option<QueueStatus> {
    const TIMEOUT: Duration = Duration::from_millis(250);
    let query = StatusQuery(Some(name.clone()));
    let owner = state.queues.owner(name)?;
    let deadline = Deadline::after(TIMEOUT).instant();
    let mut statuses = if state.queues.owns(name) {
        state.queues.ask_this_node(query, deadline).await?
    } else {
        state.peers.ask(&owner, &query, deadline).await?
    };
    let mut status = statuses
        .remove(name)
        .filter(|it| it.figures.kafka_error.is_some())?;
    status.figures.depth = None;
    Some(status)
}
