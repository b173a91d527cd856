//! Lists the open streams of this node for operators.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_types::{ConsumerId, NodeName, PrincipalName, TopicName};
use utoipa::ToSchema;

use crate::request::context::RequestContext;

/// The most topics of a stream that are kept.
const MAX_TOPICS: usize = 10;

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
    pub(super) fn new(request: &RequestContext, topics: &[&TopicName]) -> Self {
        let state = request.state();
        Self {
            topics: topics.iter().take(MAX_TOPICS).copied().cloned().collect(),
            consumer_id: request.consumer_id(),
            principal: request.caller().principal().map(|it| it.name.clone()),
            address: request.client_address(),
            node: state.config.cluster.node_name.clone(),
            opened_at: state.clock.now().as_millis(),
            records: 0,
        }
    }

    fn contains(&self, text: &str) -> bool {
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

pub(super) struct Entry {
    number: u64,
    stream: ListedStream,
    pub(super) records: AtomicU64,
}

/// The open streams, the oldest first.
#[derive(Default)]
pub(super) struct StreamList(Mutex<BTreeMap<u64, Arc<Entry>>>);

impl StreamList {
    pub(super) fn add(&self, stream: ListedStream) -> Arc<Entry> {
        let mut all = self.0.lock();
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        let entry = Arc::new(Entry {
            number,
            stream,
            records: 0.into(),
        });
        all.insert(number, Arc::clone(&entry));
        entry
    }

    pub(super) fn remove(&self, entry: &Entry) {
        self.0.lock().remove(&entry.number);
    }

    pub(super) fn search(&self, text: &str, limit: usize) -> (Vec<ListedStream>, usize) {
        let mut found: Vec<_> = self.0.lock().values().cloned().collect();
        found.retain(|it| text.is_empty() || it.stream.contains(text));
        let newest = found.iter().rev().take(limit).map(|it| ListedStream {
            records: it.records.load(Ordering::Relaxed),
            ..it.stream.clone()
        });
        (newest.collect(), found.len())
    }
}
