//! Defines what operators see of the load: rates, usage and open streams.

use std::collections::BTreeMap;
use std::net::IpAddr;

use sluice_types::{ConsumerId, NodeName, PrincipalName};

use super::ListLimit;
use crate::prelude::*;

/// The rates of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"samples": [{"at": 1704537600000i64, "records_in": 120.4, "records_out": 240.8, "errors": {"superseded": 0.2}}]}))]
pub struct Rates {
    /// The oldest first.
    pub samples: Vec<RateSample>,
}

/// What has happened in the 5 s before a time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RateSample {
    /// The time, in milliseconds since 1970-01-01 UTC.
    pub at: i64,
    /// Records per second that were written to Kafka.
    pub records_in: f64,
    /// Records per second that sessions, queues and streams have delivered.
    pub records_out: f64,
    /// Requests per second that got an error, by code.
    pub errors: BTreeMap<String, f64>,
}

impl RateSample {
    pub fn add(&mut self, other: &Self, factor: f64) {
        self.records_in += other.records_in * factor;
        self.records_out += other.records_out * factor;
        for (code, count) in &other.errors {
            *self.errors.entry(code.clone()).or_default() += count * factor;
        }
        self.errors.retain(|_, rate| *rate != 0.0);
    }
}

#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct UsageListQuery {
    /// The most principals, and the most topics, {min} to {max}; by default {default}
    pub limit: ListLimit,
}

/// The principals and the topics with the most load, the heaviest first.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"principals": [{"principal": "billing", "requests": 40.5, "refusals": 0.0, "records_in": 19000.0, "records_out": 120.4, "bytes_in": 3800000.0, "bytes_out": 36120.0}], "topics": [{"topic": "billing.invoices", "records_in": 19000.0, "bytes_in": 3800000.0}], "silent_nodes": []}))]
pub struct UsageList {
    pub principals: Vec<PrincipalUsage>,
    pub topics: Vec<TopicUsage>,
    /// The nodes that did not respond within 250 ms. Their figures are missing.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// What a principal does in a second.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PrincipalUsage {
    #[schema(value_type = String)]
    pub principal: PrincipalName,
    /// All requests, including the refused ones.
    pub requests: f64,
    /// The requests that get an error.
    pub refusals: f64,
    /// The records that it writes.
    pub records_in: f64,
    /// The records that it reads.
    pub records_out: f64,
    /// The bytes of the keys, values and headers that it writes.
    pub bytes_in: f64,
    /// The bytes of the responses in which it gets records, before compression.
    pub bytes_out: f64,
}

/// What clients write to a topic in a second.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TopicUsage {
    #[schema(value_type = String)]
    pub topic: TopicName,
    pub records_in: f64,
    /// The bytes of keys, values and headers.
    pub bytes_in: f64,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct StreamListQuery {
    /// Only streams with this text in their topics, session, principal, address or node
    pub search: Option<Text<255>>,
    /// The most streams in the response, {min} to {max}; by default {default}
    pub limit: ListLimit,
}

/// The newest open streams.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"streams": [{"topics": ["orders"], "consumer_id": null, "principal": "shop", "address": "10.0.3.7", "node": "sluice-0", "opened_at": 1704537600000i64, "records": 120}], "total": 1, "silent_nodes": []}))]
pub struct StreamList {
    pub streams: Vec<ListedStream>,
    /// How many streams match, including those beyond `limit`.
    pub total: usize,
    /// The nodes that did not respond within 250 ms. Their streams are missing.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// An open stream: of topics, of a session, or with neither, of the cluster's events.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedStream {
    /// Its first 10 topics.
    #[schema(value_type = Vec<String>)]
    pub topics: Vec<TopicName>,
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    /// `null` without access control.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// The client's IP address. Behind a load balancer, set `http.trusted_proxies`.
    #[schema(value_type = Option<String>, required)]
    pub address: Option<IpAddr>,
    /// The node to which the client is connected.
    #[schema(value_type = String)]
    pub node: NodeName,
    /// In milliseconds since 1970-01-01 UTC.
    pub opened_at: i64,
    /// How many records it has sent.
    pub records: u64,
}

impl ListedStream {
    pub fn contains(&self, text: &str) -> bool {
        let address = self.address.map(|it| it.to_string());
        let topics = self.topics.iter().map(|it| it.as_str());
        let mut names = topics
            .chain(self.consumer_id.as_ref().map(|it| it.as_str()))
            .chain(self.principal.as_ref().map(|it| it.as_str()))
            .chain(address.as_deref())
            .chain([self.node.as_str()]);
        names.any(|name| name.contains(text))
    }
}
