//! Lists the open streams of this node for operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use sluice_api_types::admin::ListedStream;
use sluice_types::TopicName;

use crate::request::context::RequestContext;

/// The most topics of a stream that are kept.
const MAX_TOPICS: usize = 10;

pub(super) fn describe_stream(request: &RequestContext, topics: &[&TopicName]) -> ListedStream {
    let state = request.state();
    ListedStream {
        topics: topics.iter().take(MAX_TOPICS).copied().cloned().collect(),
        consumer_id: request.consumer_id(),
        principal: request.caller().principal().map(|it| it.name.clone()),
        address: request.client_address(),
        node: state.config.cluster.node_name.clone(),
        opened_at: state.clock.now().as_millis(),
        records: 0,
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
