//! Creates, changes and deletes queues.

use std::sync::Arc;

use sluice_access::RequiredRights;
use sluice_types::QueueSpec;

use super::description::describe_queue;
use super::input::parse_configuration;
use super::{CHANGE_ERRORS, RequestedQueue, schema};
use crate::http::context::RequestContext;
use crate::http::dispatch::Input;
use crate::http::error::{Code, Problem};
use crate::http::reply::Reply;
use crate::http::route::{BODY_ERRORS, KAFKA_ERRORS};
use crate::queues::default_dead_letter_topic;

/// Lists the errors of a request to configure a queue, besides those of every route.
pub(super) const CONFIGURE_ERRORS: &[&[Code]] = &[BODY_ERRORS, KAFKA_ERRORS, CHANGE_ERRORS];

/// Lists the errors of a request to delete a queue, besides those of every route.
pub(super) const DELETE_ERRORS: &[&[Code]] =
    &[&[Code::QueueNotFound, Code::NoQuorum, Code::OutcomeUnknown]];

/// Holds a request that sets the configuration of a queue.
pub(super) struct ConfigureQueue {
    queue: RequestedQueue,
    spec: Arc<QueueSpec>,
    /// Whether the client has chosen the topic for dead letters.
    has_own_letters: bool,
}

impl Input for ConfigureQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::of(request)?;
        let body = request.read_required_json().await?;
        let spec = parse_configuration(body, &queue.name, request.query_errors())?;
        Ok(Self {
            has_own_letters: spec.dead_letter_topic != default_dead_letter_topic(&queue.name)?,
            spec: Arc::new(spec),
            queue,
        })
    }

    /// Includes the right to write to the chosen topic for dead letters. Otherwise a client could
    /// have the node write messages to any topic. The default one must only not be denied.
    fn required_rights(&self) -> RequiredRights<'_> {
        let letters = &self.spec.dead_letter_topic;
        let (write, dead_letters) = match self.has_own_letters {
            true => (vec![letters], None),
            false => (Vec::new(), Some(letters)),
        };
        RequiredRights {
            write,
            dead_letters,
            ..self.queue.rights_with(&self.spec.topics)
        }
    }
}

/// Creates the queue, or changes its configuration.
///
/// A field that you leave out has its default. The same configuration again changes nothing for clients, but
/// restores the settings of the share group in Kafka. Another one applies on all nodes within about a
/// second. Clients keep their messages, unless `topics` changes: then these messages are delivered again.
#[utoipa::path(
    put,
    path = "/api/queues/{queue}",
    operation_id = "configureQueue",
    tag = "queues",
    params(("queue" = schema::ApiQueueName, Path, description = "The queue")),
    request_body = schema::QueueConfiguration,
    responses((status = 200, description = "The queue", body = schema::QueueDescription)),
)]
pub(super) async fn configure(
    request: &RequestContext,
    input: ConfigureQueue,
) -> Result<Reply, Problem> {
    let (name, deadline) = (&input.queue.name, request.times().work_deadline);
    let queues = &request.state().queues;
    queues
        .put(name, &input.spec, request.caller(), deadline)
        .await?;
    describe_queue(request, name, &input.spec).await
}

/// Deletes the queue and its share group in Kafka. The topics keep all their messages.
///
/// Waiting requests are answered without messages, and messages that clients have are `expired`. If the
/// queue is already deleted, the answer is 404 `queue_not_found`.
#[utoipa::path(
    delete,
    path = "/api/queues/{queue}",
    operation_id = "deleteQueue",
    tag = "queues",
    params(("queue" = schema::ApiQueueName, Path, description = "The queue")),
    responses((status = 204, description = "The queue is deleted")),
)]
pub(super) async fn delete(
    request: &RequestContext,
    queue: RequestedQueue,
) -> Result<Reply, Problem> {
    let queues = &request.state().queues;
    queues.delete(&queue.name, request.caller()).await?;
    Ok(Reply::no_content())
}
