//! Describes and creates topics: `/api/topics`.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use sluice_api_types::topics::{
    CreateTopicRequest, OpenTransaction, PartitionDescription, TopicDescription,
};
use sluice_kafka::admin::{
    ConfigOwner, ConfigSource, MetadataScope, PartitionMetadata, TopicSettings,
};
use sluice_kafka::client::LogBounds;
use sluice_types::{AdminRight, Offsets};

use crate::admin::scope::HiddenTopics;
use crate::precondition::with_etag;
use crate::prelude::*;
use crate::topic_admin::{TopicAdmin, managing_rights, topic_etag};
use crate::topic_changes::{CHANGE, DELETE, EMPTY};

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client, PortKind::Admin],
    "topics",
    &[&DESCRIBE, &CREATE, &CHANGE, &DELETE, &EMPTY],
);

operation! {
    /// Returns the settings of a topic, and its partitions with their brokers and offsets.
    ///
    /// With access control, the principal must be allowed to read, write or manage the topic.
    DESCRIBE: GET "/api/topics/{topic}" => serve_here(describe),
    errors: &[KAFKA_ERRORS, &[TopicNotFound, PartitionUnavailable]],
    openapi: {
        operation_id = "describe_topic",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        responses((status = 200, description = "The topic", body = TopicDescription)),
    }
}

fn describe_partition(
    metadata: PartitionMetadata,
    log: Option<&LogBounds>,
) -> PartitionDescription {
    PartitionDescription {
        partition: ApiPartition(metadata.partition),
        first_offset: log.map(|log| log.first.get()),
        end_offset: log.map(|log| log.end.get()),
        leader: metadata.leader,
        replicas: metadata.replicas,
        in_sync_replicas: metadata.in_sync_replicas,
        open_transaction: None,
    }
}

struct Describe {
    topic: TopicName,
    hidden: HiddenTopics,
}

impl Input for Describe {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        request.check_no_query()?;
        let hidden = HiddenTopics::for_description(request.caller(), Some(&topic));
        Ok(Self { topic, hidden })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.hidden.add_to(RequiredRights::default())
    }
}

async fn describe(
    request: &RequestContext,
    Describe { topic, .. }: Describe,
) -> Result<Reply, Problem> {
    let description = describe_topic(request, topic).await?;
    let reply = Reply::json(&description)?;
    Ok(with_etag(reply, description.etag.as_deref()))
}

pub(crate) async fn describe_topic(
    request: &RequestContext,
    topic: TopicName,
) -> Result<TopicDescription, Problem> {
    let admin = request.admin();
    // First, so that the id is never that of a later topic than the rest describes.
    let id = admin.topic_id(&topic).await?;
    let metadata = admin.metadata(MetadataScope::Topic(topic.clone())).await?;
    let partitions: Vec<_> = metadata.topics.into_values().flatten().collect();
    let at = |it: &PartitionMetadata| TopicPartition {
        topic: topic.clone(),
        partition: it.partition,
    };
    let all: Partitions = partitions.iter().map(at).collect();
    // In this order, a stable offset below the watermark cannot be due to records written meanwhile.
    let watermarks = admin.high_watermarks(all.clone()).await?;
    let logs = admin.bounds(all).await?;
    let held_records = |at: &TopicPartition| {
        let held = watermarks.get(at)?.as_ref().ok()?.get() - logs.get(at)?.end.get();
        (held > 0).then_some(held)
    };
    // The producer may be another principal.
    let is_operator = request.caller().is_granted(&RequiredRights {
        admin: Some(AdminRight::Read),
        ..RequiredRights::default()
    });
    let mut starts: Offsets = logs.map(|_, log| log.end);
    starts.retain(|at, _| is_operator && held_records(at).is_some());
    let monitor = &request.state().monitor;
    let producers = monitor.producers_of_transactions(&starts).await;
    let configs = admin.configs(&ConfigOwner::Topic(topic.clone())).await;
    let configs = Vec::from_iter(
        configs
            .unwrap_or_default()
            .into_values()
            .map(|it| it.current),
    );
    let own_configs = configs.iter().filter(|it| it.source == ConfigSource::Topic);
    let own_configs = own_configs.map(|it| it.name.clone()).collect();
    let configs = configs
        .into_iter()
        .filter_map(|it| Some((it.name, it.value?)));
    let described = partitions.into_iter().map(|it| {
        let at = at(&it);
        PartitionDescription {
            open_transaction: held_records(&at).map(|held_records| OpenTransaction {
                held_records,
                producer: producers.get(&at).cloned(),
            }),
            ..describe_partition(it, logs.get(&at))
        }
    });
    Ok(TopicDescription {
        etag: id.map(topic_etag),
        partitions: described.collect(),
        configs: configs.collect(),
        own_configs,
        warning: None,
        topic: ApiTopicName(topic),
    })
}

/// Returns the response to a change of a topic that the caller's Kafka user may not describe.
pub(crate) fn hidden_topic(topic: TopicName) -> TopicDescription {
    let warning = "The request has succeeded. Kafka does not show the topic, because the user lacks the ACL Describe on it.";
    TopicDescription {
        topic: ApiTopicName(topic),
        etag: None,
        configs: BTreeMap::new(),
        own_configs: Vec::new(),
        partitions: Vec::new(),
        warning: Some(warning.to_owned()),
    }
}

operation! {
    /// Creates a topic.
    ///
    /// This needs the right `manage_topics`, and must stay within `max_partitions` and `topic_configs` of
    /// your roles. Without enforced access rules, it needs the setting `access.anyone_manages_topics`.
    CREATE: POST "/api/topics" => serve_here(create),
    effect: WriteOnce,
    audit: CreateTopic,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, &[
        TopicManagementDisabled, TopicChangeNotAllowed, TopicNotFound, TopicExists, TopicRefused,
        UnsupportedByDevBroker, OutcomeUnknown,
    ]],
    openapi: {
        operation_id = "create_topic",
        request_body = CreateTopicRequest,
        responses((status = 201, description = "The new topic", body = TopicDescription)),
    }
}

struct Create(CreateTopicRequest);

impl Input for Create {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let body = request.read_required_json().await?;
        Fields::from_body(body, request.query_errors())
            .parse()
            .map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.0.topic.0)
    }
}

async fn create(request: &RequestContext, Create(input): Create) -> Result<Reply, Problem> {
    let topic = input.topic;
    let settings = TopicSettings {
        partitions: input.partitions.map(|it| it.count().cast_signed()),
        replicas: input.replication_factor.map(|it| it.count().cast_signed()),
        configs: input.configs.map(|it| it.0).unwrap_or_default(),
        ..TopicSettings::default()
    };
    let partitions = TopicAdmin::new(request, &topic.0)?.create(settings).await?;
    let status = StatusCode::CREATED;
    if partitions.is_empty() {
        return Ok(Reply::json(&hidden_topic(topic.0))?.with_status(status));
    }
    let first = sluice_types::Offset::ZERO;
    let end = sluice_types::Offset::ZERO;
    let described = partitions
        .into_iter()
        .map(|it| describe_partition(it, Some(&LogBounds { first, end })));
    let response = Reply::json(&TopicDescription {
        topic,
        etag: None,
        configs: BTreeMap::new(),
        own_configs: Vec::new(),
        warning: None,
        partitions: described.collect(),
    })?;
    Ok(response.with_status(status))
}
