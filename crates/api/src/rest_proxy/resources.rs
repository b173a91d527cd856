//! Describes clusters, brokers, topics and consumer groups in version 3, and creates and deletes
//! topics. A handler returns a list, or the one item that the path names.

use std::fmt::Display;

use actix_web::http::StatusCode;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use sluice_kafka::admin::{
    ClusterMetadata, GroupDescription, MetadataScope, PartitionMetadata, TopicSettings,
};
use sluice_kafka::client::require_all;

use super::errors::not_found;
use super::input::{Lenient, Path, is_listed, parameter, read};
use super::instances::RESERVED;
use crate::admin::scope::Scope;
use crate::prelude::*;
use crate::topic_admin::topic_admin;

/// The cluster of a request, with the links to its parts.
struct Cluster<'a> {
    request: &'a RequestContext,
    metadata: ClusterMetadata,
    url: String,
}

fn encoded(name: &str) -> impl Display {
    utf8_percent_encode(name, RESERVED)
}

impl<'a> Cluster<'a> {
    async fn find(request: &'a RequestContext, scope: MetadataScope) -> Result<Self, Problem> {
        let metadata = request.admin().metadata(scope).await?;
        if parameter::<String>(request, "cluster")?.is_some_and(|id| id != metadata.cluster_id) {
            return Err(not_found("cluster: GET /v3/clusters has its id"));
        }
        let base_url = request.state().config.rest_proxy.base_url.clone();
        let base_url = base_url.unwrap_or_else(|| request.client_base_url());
        let url = format!("{base_url}/v3/clusters/{}", encoded(&metadata.cluster_id));
        Ok(Self {
            request,
            metadata,
            url,
        })
    }

    fn link(&self, path: impl Display) -> Value {
        json!({"related": format!("{}{path}", self.url)})
    }

    /// Adds what every resource has. `path` alternates between kinds and names.
    fn resource(&self, kind: &str, path: &str, mut members: Value) -> Value {
        let id = &self.metadata.cluster_id;
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let names = segments.chunks(2).map(|pair| match pair {
            [kind, name] => format!("/{}={name}", kind.trim_end_matches('s')),
            other => format!("/{}", other.concat()),
        });
        let name = format!("crn:///kafka={id}{}", names.collect::<String>());
        members["kind"] = format!("Kafka{kind}").into();
        members["metadata"] = json!({"self": format!("{}{path}", self.url), "resource_name": name});
        members["cluster_id"] = id.as_str().into();
        members
    }

    /// Returns the only item if the path has this parameter, otherwise the list.
    fn respond(
        &self,
        parameter: &str,
        kind: &str,
        list_path: &str,
        items: impl Iterator<Item = Value>,
    ) -> Result<Reply, Problem> {
        let data: Vec<Value> = items.collect();
        if !self.request.path_param(parameter).is_empty() {
            return Reply::json(data.first().ok_or_else(|| not_found(parameter))?);
        }
        let url = format!("{}{list_path}", self.url);
        Reply::json(
            &json!({"kind": format!("Kafka{kind}List"), "metadata": {"self": url, "next": null}, "data": data}),
        )
    }

    fn topic(&self, name: &TopicName, partitions: &[PartitionMetadata]) -> Value {
        let path = format!("/topics/{name}");
        self.resource(
            "Topic",
            &path,
            json!({
                "topic_name": name,
                "is_internal": name.is_internal(),
                "replication_factor": partitions.first().map_or(0, |it| it.replicas.len()),
                "partitions_count": partitions.len(),
                "partitions": self.link(format!("{path}/partitions")),
                "configs": self.link(format!("{path}/configs")),
                "partition_reassignments": self.link(format!("{path}/partitions/-/reassignment")),
                "authorized_operations": [],
            }),
        )
    }
}

/// Returns whether the path has no such parameter, or this value for it.
fn is_named(request: &RequestContext, name: &str, value: impl Display) -> bool {
    parameter::<String>(request, name)
        .is_ok_and(|named| named.is_none_or(|it| it == value.to_string()))
}

pub(super) async fn clusters(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let item = cluster.resource(
        "Cluster",
        "",
        json!({
            "acls": cluster.link("/acls"),
            "brokers": cluster.link("/brokers"),
            "broker_configs": cluster.link("/broker-configs"),
            "consumer_groups": cluster.link("/consumer-groups"),
            "topics": cluster.link("/topics"),
            "partition_reassignments": cluster.link("/topics/-/partitions/-/reassignment"),
        }),
    );
    // The list of clusters is above this one.
    let (url, _) = cluster.url.rsplit_once('/').unwrap_or_default();
    let url = url.to_owned();
    Cluster { url, ..cluster }.respond("cluster", "Cluster", "", [item].into_iter())
}

pub(super) async fn brokers(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let brokers = cluster
        .metadata
        .brokers
        .iter()
        .filter(|it| is_named(request, "broker", it.id));
    let items = brokers.map(|broker| {
        let path = format!("/brokers/{}", broker.id);
        cluster.resource(
            "Broker",
            &path,
            json!({
                "broker_id": broker.id,
                "host": broker.host,
                "port": broker.port,
                "configs": cluster.link(format!("{path}/configs")),
                "partition_replicas": cluster.link(format!("{path}/partition-replicas")),
            }),
        )
    });
    cluster.respond("broker", "Broker", "/brokers", items)
}

pub(super) async fn topics(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let scope = path
        .topic
        .clone()
        .map_or(MetadataScope::AllTopics, MetadataScope::Topic);
    let cluster = Cluster::find(request, scope).await?;
    let topics = cluster.metadata.topics.iter();
    let topics = topics.filter(|(name, _)| path.topic.is_some() || is_listed(request, name));
    let items = topics.map(|(name, partitions)| cluster.topic(name, partitions));
    cluster.respond("topic", "Topic", "/topics", items)
}

pub(super) async fn partitions(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let topic = request.path_topic()?;
    let cluster = Cluster::find(request, MetadataScope::Topic(topic.clone())).await?;
    let partitions = cluster.metadata.topics.values().flatten();
    let partitions =
        partitions.filter(|it| path.partition.is_none_or(|named| named == it.partition));
    let items = partitions.map(|it| {
        let path = format!("/topics/{topic}/partitions/{}", it.partition);
        cluster.resource(
            "Partition",
            &path,
            json!({
                "topic_name": topic,
                "partition_id": it.partition,
                "leader": it.leader.map(|id| cluster.link(format!("{path}/replicas/{id}"))),
                "replicas": cluster.link(format!("{path}/replicas")),
                "reassignment": cluster.link(format!("{path}/reassignment")),
            }),
        )
    });
    let list = format!("/topics/{topic}/partitions");
    cluster.respond("partition", "Partition", &list, items)
}

pub(super) async fn groups(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let mut ids = match path.group {
        Some(group) => vec![group],
        None => request.admin().list_groups().await?,
    };
    ids.retain(|id| {
        let required = RequiredRights {
            group: Some(id),
            ..RequiredRights::default()
        };
        request.caller().has_rights(&required) && !request.is_reserved_group(id)
    });
    let groups = request.admin().describe_groups(ids).await?;
    let items =
        groups.iter().map(|group| {
            let path = group_path(group);
            cluster.resource("ConsumerGroup", &path, json!({
            "consumer_group_id": group.id,
            "is_simple": group.is_simple,
            "partition_assignor": group.assignor,
            "state": group.state.replace("Rebalance", "_Rebalance").to_uppercase(),
            "coordinator": group.coordinator.map(|id| cluster.link(format!("/brokers/{id}"))),
            "consumers": cluster.link(format!("{path}/consumers")),
            "lag_summary": cluster.link(format!("{path}/lag-summary")),
        }))
        });
    cluster.respond("group", "ConsumerGroup", "/consumer-groups", items)
}

fn group_path(group: &GroupDescription) -> String {
    format!("/consumer-groups/{}", encoded(&group.id))
}

/// Returns the group of the path, with the members that the caller may see.
async fn find_group<'a>(
    request: &'a RequestContext,
    path: &Path,
) -> Result<(Cluster<'a>, GroupDescription), Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let mut found = request
        .admin()
        .describe_groups(path.group.iter().cloned().collect())
        .await?;
    let mut group = found.pop().ok_or_else(|| not_found("group"))?;
    if let Some(id) = &path.group
        && request.caller().has_enforced_rules()
    {
        let scope = Scope::under_any_rules(request);
        let registry = request.state().monitor.registry();
        let sessions = registry.sessions_by_instance_id(id);
        let visible = group.members.into_iter().filter_map(|member| {
            let session = member.instance_id.as_ref().and_then(|it| sessions.get(it));
            scope.member(member, session)
        });
        group.members = visible.collect();
    }
    Ok((cluster, group))
}

pub(super) async fn consumers(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let members = group
        .members
        .iter()
        .filter(|it| is_named(request, "consumer", &it.member_id));
    let list = format!("{}/consumers", group_path(&group));
    let items = members.map(|member| {
        let path = format!("{list}/{}", encoded(&member.member_id));
        cluster.resource(
            "Consumer",
            &path,
            json!({
                "consumer_group_id": group.id,
                "consumer_id": member.member_id,
                "instance_id": member.instance_id,
                "client_id": member.client_id,
                "assignments": cluster.link(format!("{path}/assignments")),
            }),
        )
    });
    cluster.respond("consumer", "Consumer", &list, items)
}

/// Returns the lag in each partition for which the group has committed, in the topics that the
/// caller can see.
async fn find_lags(
    cluster: &Cluster<'_>,
    group: &GroupDescription,
    path: &Path,
) -> Result<Vec<Value>, Problem> {
    let request = cluster.request;
    let admin = cluster.request.admin();
    let mut committed = admin
        .committed(path.group.clone().ok_or_else(|| not_found("group"))?, None)
        .await?;
    committed.retain(|at: &TopicPartition, _| {
        is_listed(request, &at.topic)
            && is_named(request, "topic", &at.topic)
            && is_named(request, "partition", at.partition)
    });
    let partitions = committed.partitions();
    let bounds = require_all(admin.bounds(partitions.clone()).await?, &partitions)?;
    let lags = committed.iter().filter_map(|(at, (offset, _))| {
        let end = bounds.get(&at)?.end;
        let member = group
            .members
            .iter()
            .find(|member| member.partitions.contains(&at));
        let path = format!(
            "{}/lags/{}/partitions/{}",
            group_path(group),
            at.topic,
            at.partition
        );
        Some(cluster.resource(
            "ConsumerLag",
            &path,
            json!({
                "consumer_group_id": group.id,
                "topic_name": at.topic,
                "partition_id": at.partition,
                "consumer_id": member.map_or("", |it| &it.member_id),
                "instance_id": member.and_then(|it| it.instance_id.as_ref()),
                "client_id": member.map_or("", |it| &it.client_id),
                "current_offset": offset,
                "log_end_offset": end,
                "lag": (end.get() - offset.get()).max(0),
            }),
        ))
    });
    Ok(lags.collect())
}

pub(super) async fn lags(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let items = find_lags(&cluster, &group, &path).await?.into_iter();
    let list = format!("{}/lags", group_path(&group));
    cluster.respond("partition", "ConsumerLag", &list, items)
}

pub(super) async fn lag_summary(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let lags = find_lags(&cluster, &group, &path).await?;
    let lag = |item: &Value| item["lag"].as_i64().unwrap_or_default();
    let largest = lags.iter().max_by_key(|item| lag(item));
    let largest = largest.ok_or_else(|| not_found("lag: the group has committed nothing"))?;
    let path = group_path(&group);
    let text = |name: &str| largest[name].as_str().unwrap_or_default();
    Reply::json(&cluster.resource("ConsumerGroupLagSummary", &format!("{path}/lag-summary"), json!({
        "consumer_group_id": group.id,
        "max_lag_consumer_id": largest["consumer_id"],
        "max_lag_instance_id": largest["instance_id"],
        "max_lag_client_id": largest["client_id"],
        "max_lag_topic_name": largest["topic_name"],
        "max_lag_partition_id": largest["partition_id"],
        "max_lag": lag(largest),
        "total_lag": lags.iter().map(lag).sum::<i64>(),
        "max_lag_consumer": cluster.link(format!("{path}/consumers/{}", encoded(text("consumer_id")))),
        "max_lag_partition": cluster.link(format!("/topics/{}/partitions/{}", text("topic_name"), largest["partition_id"])),
    })))
}

/// Strimzi's `POST /admin/topics` has the first three members.
#[derive(Deserialize)]
pub(super) struct NewTopic {
    topic_name: TopicName,
    partitions_count: Option<Lenient<i32>>,
    replication_factor: Option<Lenient<i32>>,
    replicas_assignments: Option<Vec<Value>>,
    configs: Option<Vec<NewConfig>>,
    validate_only: Option<Lenient<bool>>,
}

#[derive(Deserialize)]
struct NewConfig {
    name: String,
    value: Option<Lenient<String>>,
}

impl Input for NewTopic {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic: Self = read(request).await?;
        if topic
            .replicas_assignments
            .as_ref()
            .is_none_or(Vec::is_empty)
        {
            Ok(topic)
        } else {
            Err(invalid_field(
                "replicas_assignments",
                "is not supported: send partitions_count and replication_factor",
            ))
        }
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            manage_topic: Some(&self.topic_name),
            ..RequiredRights::default()
        }
    }
}

pub(super) async fn create_topic(
    request: &RequestContext,
    input: NewTopic,
) -> Result<Reply, Problem> {
    let admin = topic_admin(request, &input.topic_name)?;
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let configs = input.configs.into_iter().flatten();
    let settings = TopicSettings {
        partitions: input.partitions_count.map(|it| it.0),
        replicas: input.replication_factor.map(|it| it.0),
        configs: configs
            .filter_map(|it| Some((it.name, it.value?.0)))
            .collect(),
        is_validate_only: input.validate_only.is_some_and(|it| it.0),
    };
    let status = if settings.is_validate_only {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    let partitions = admin.create_topic(&input.topic_name, settings).await?;
    Ok(Reply::json(&cluster.topic(&input.topic_name, &partitions))?.with_status(status))
}

pub(super) struct OldTopic(TopicName);

impl Input for OldTopic {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.read_json().await?;
        request.path_topic().map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            manage_topic: Some(&self.0),
            ..RequiredRights::default()
        }
    }
}

pub(super) async fn delete_topic(
    request: &RequestContext,
    OldTopic(topic): OldTopic,
) -> Result<Reply, Problem> {
    let admin = topic_admin(request, &topic)?;
    Cluster::find(request, MetadataScope::NoTopics).await?;
    admin.delete_topic(topic).await?;
    Ok(Reply::no_content())
}
