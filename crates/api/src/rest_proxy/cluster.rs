//! Every path of version 3 names the cluster, and every resource in a response has links below it.

use std::fmt::Display;

use percent_encoding::utf8_percent_encode;
use serde_json::value::{RawValue, to_raw_value};
use sluice_kafka::admin::{ClusterMetadata, MetadataScope, PartitionMetadata};

use super::errors::not_found;
use super::input::{Path, parameter};
use super::instances::RESERVED;
use crate::admin::scope::lists;
use crate::prelude::*;

/// The cluster of a request, with the links to its parts.
pub(super) struct Cluster<'a> {
    pub(super) request: &'a RequestContext,
    pub(super) metadata: ClusterMetadata,
    pub(super) url: String,
}

#[derive(Serialize)]
struct List<Item> {
    data: Vec<Item>,
    kind: String,
    metadata: Value,
}

/// Adds items to a list that can have hundreds of thousands. As text they need far less memory, and
/// the thread serves other requests between two calls.
pub(super) async fn extend_long_list(
    list: &mut Vec<Box<RawValue>>,
    items: impl IntoIterator<Item = Value>,
) -> Result<(), Problem> {
    for item in items {
        list.push(to_raw_value(&item).map_err(|error| Problem::internal(error.to_string()))?);
    }
    tokio::task::yield_now().await;
    Ok(())
}

pub(super) fn encoded(name: &str) -> impl Display {
    utf8_percent_encode(name, RESERVED)
}

impl<'a> Cluster<'a> {
    pub(super) async fn find(
        request: &'a RequestContext,
        scope: MetadataScope,
    ) -> Result<Self, Problem> {
        let metadata = lists::metadata(request, scope).await?;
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

    /// Finds the cluster with the topic of the path, or else with all topics that the caller may list.
    pub(super) async fn with_topics(
        request: &'a RequestContext,
        path: &Path,
    ) -> Result<Self, Problem> {
        if let Some(topic) = &path.topic {
            return Self::find(request, MetadataScope::Topic(topic.clone())).await;
        }
        Self::find(request, MetadataScope::AllTopics).await
    }

    /// Returns the broker that the path names, if it names one.
    pub(super) fn named_broker(&self) -> Result<Option<i32>, Problem> {
        let named = parameter::<i32>(self.request, "broker").map_err(|_| not_found("broker"))?;
        let exists = |id| self.metadata.brokers.iter().any(|it| it.id == id);
        if named.is_none_or(exists) {
            Ok(named)
        } else {
            Err(not_found("broker"))
        }
    }

    pub(super) fn link(&self, path: impl Display) -> Value {
        json!({"related": format!("{}{path}", self.url)})
    }

    /// Adds what every resource has. `path` alternates between kinds and names.
    pub(super) fn resource(&self, kind: &str, path: &str, mut members: Value) -> Value {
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
    pub(super) fn respond(
        &self,
        parameter: &str,
        kind: &str,
        list_path: &str,
        mut items: impl Iterator<Item = impl Serialize>,
    ) -> Result<Reply, Problem> {
        if self.request.path_param(parameter).is_empty() {
            return self.list(kind, list_path, items);
        }
        Reply::json(&items.next().ok_or_else(|| not_found(parameter))?)
    }

    pub(super) fn list(
        &self,
        kind: &str,
        list_path: &str,
        items: impl Iterator<Item = impl Serialize>,
    ) -> Result<Reply, Problem> {
        Reply::json(&List {
            data: items.collect(),
            kind: format!("Kafka{kind}List"),
            metadata: json!({"self": format!("{}{list_path}", self.url), "next": null}),
        })
    }

    pub(super) fn topic(&self, name: &TopicName, partitions: &[PartitionMetadata]) -> Value {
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
pub(super) fn is_named(request: &RequestContext, name: &str, value: impl Display) -> bool {
    parameter::<String>(request, name)
        .is_ok_and(|named| named.is_none_or(|it| it == value.to_string()))
}
