//! Changes, empties and deletes a topic in Sluice's own API. `topic_admin.rs` decides what is allowed.

use sluice_api_types::topics::{ChangeTopicRequest, DeleteTopicQuery, KEYS_MOVE};

use crate::prelude::*;
use crate::topic_admin::{TopicAdmin, TopicChange, managing_rights};
use crate::topics::{describe_topic, hidden_topic};

operation! {
    /// Adds partitions to a topic, or changes its settings.
    ///
    /// **With more partitions, most keys move to another one,** so a key's new records can be read
    /// before its old ones. Partitions cannot be removed.
    ///
    /// It needs the same right as creating the topic, and the same bounds apply. Repeating the request
    /// changes nothing more.
    CHANGE: PATCH "/api/topics/{topic}" => serve_here(change),
    effect: Write,
    audit: ChangeTopic,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, &[
        TopicManagementDisabled, TopicChangeNotAllowed, TopicNotFound, TopicInUse, TopicRefused,
        UnsupportedByDevBroker, NoQuorum, OutcomeUnknown, PreconditionFailed,
    ]],
    openapi: {
        operation_id = "change_topic",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        request_body = ChangeTopicRequest,
        responses((
            status = 200, description = "The topic after the change",
            body = sluice_api_types::topics::TopicDescription,
        )),
    }
}

struct Change {
    topic: TopicName,
    body: ChangeTopicRequest,
}

impl Input for Change {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let body = request.read_required_json().await?;
        let body = Fields::from_body(body, request.query_errors()).parse()?;
        Ok(Self { topic, body })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.topic)
    }
}

async fn change(
    request: &RequestContext,
    Change { topic, body }: Change,
) -> Result<Reply, Problem> {
    let resets = body
        .reset_configs
        .into_iter()
        .flatten()
        .map(|name| (name, None));
    let values = body.configs.into_iter().flat_map(|it| it.0);
    let change = TopicChange {
        partitions: body.partitions.map(|it| it.count() as usize),
        configs: resets.chain(values).collect(),
        is_validate_only: false,
    };
    let admin = TopicAdmin::new(request, &topic)?.with_precondition()?;
    let added = admin.change(&change).await?;
    let described = describe_topic(request, topic.clone()).await;
    if described
        .as_ref()
        .is_err_and(|it| it.code == Code::KafkaAccessDenied)
    {
        return Reply::json(&hidden_topic(topic));
    }
    let mut described = described.map_err(|problem| {
        let detail = format!(
            "The topic was changed, but cannot be described. {}",
            problem.detail
        );
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    described.warning = (added > 0).then(|| KEYS_MOVE.to_owned());
    Reply::json(&described)
}

operation! {
    /// Deletes a topic with all its records.
    ///
    /// It needs the same right as creating the topic. While a queue reads the topic, or writes its
    /// dead letters to it, the request is refused unless it has `force=true`.
    DELETE: DELETE "/api/topics/{topic}" => serve_here(delete),
    effect: WriteOnce,
    audit: DeleteTopic,
    response_type: Other,
    errors: &[KAFKA_ERRORS, &[
        TopicManagementDisabled, TopicNotFound, TopicInUse, TopicRefused, UnsupportedByDevBroker,
        NoQuorum, OutcomeUnknown, PreconditionFailed,
    ]],
    query: DeleteTopicQuery,
    openapi: {
        operation_id = "delete_topic",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        responses((status = 204, description = "The topic is deleted")),
    }
}

struct Delete {
    topic: TopicName,
    is_forced: bool,
}

impl Input for Delete {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let query: DeleteTopicQuery = Fields::from_query(query, errors).parse()?;
        let is_forced = query.force.is_some_and(|it| it.0);
        Ok(Self { topic, is_forced })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.topic)
    }
}

async fn delete(request: &RequestContext, input: Delete) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &input.topic)?.with_precondition()?;
    admin.delete(input.is_forced).await?;
    Ok(Reply::no_content())
}

operation! {
    /// Empties a topic: deletes the records that it has now.
    ///
    /// The topic keeps its settings, and its offsets go on from where they were. A group that had not
    /// read all records is told of the gap. The right and `force` are the same as for deleting the topic.
    EMPTY: DELETE "/api/topics/{topic}/records" => serve_here(empty),
    effect: WriteOnce,
    audit: EmptyTopic,
    response_type: Other,
    errors: &[KAFKA_ERRORS, &[
        TopicManagementDisabled, TopicNotFound, TopicInUse, TopicRefused, PartitionUnavailable,
        UnsupportedByDevBroker, NoQuorum, OutcomeUnknown, PreconditionFailed,
    ]],
    query: DeleteTopicQuery,
    openapi: {
        operation_id = "empty_topic",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        responses((status = 204, description = "The records are deleted")),
    }
}

async fn empty(request: &RequestContext, input: Delete) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &input.topic)?.with_precondition()?;
    admin.empty(input.is_forced).await?;
    Ok(Reply::no_content())
}
