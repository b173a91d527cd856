//! Tests how much a session asks of each partition when it fetches. Streams and queues do the same.

use std::sync::{Arc, Mutex};

use kacrab_protocol::generated::FetchResponseData;
use serde_json::json;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, TestNode, TestNodeBuilder, TestQueue, TestTopic};

use crate::streams;

const PARTITIONS: usize = 64;
const BATCHES: usize = 5 * PARTITIONS;

/// Returns a list that gets the bytes of records in each fetch response that has some.
fn observe_fetches(proxy: &RewritingProxy) -> Arc<Mutex<Vec<usize>>> {
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let observed = Arc::clone(&sizes);
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let records = partitions.filter_map(|it| it.records.as_ref());
        let bytes = records.map(|records| records.len()).sum();
        if bytes > 0 {
            observed.lock().unwrap().push(bytes);
        }
    });
    sizes
}

/// Returns the size of a batch. The sizes are scattered between 5 and 35 kB.
fn size(batch: usize) -> usize {
    5_000 + batch * 7_919 % 30_000
}

/// A topic with uneven batches of one record each, and a node whose fetches are observed.
struct Backlog {
    topic: TestTopic,
    node: TestNode,
    fetches: Arc<Mutex<Vec<usize>>>,
    _proxy: RewritingProxy,
}

impl Backlog {
    async fn create(node: TestNodeBuilder) -> Self {
        let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
        let fetches = observe_fetches(&proxy);
        let node = node.bootstrap(&proxy.bootstrap());
        // Each partition has a share of 4 KiB.
        let node = node.env("SLUICE_KAFKA__CONSUMER__QUEUED_MAX_MESSAGES_KBYTES", 256);
        let node = node.start().await;
        let topic = TestTopic::create_for_node(&node, PARTITIONS as i32, &[]).await;
        let records = (0..BATCHES).map(|batch| {
            TestRecord::value(vec![b'x'; size(batch)]).partition((batch % PARTITIONS) as i32)
        });
        let writing = topic.kafka().produce_in_batches(topic.name(), records, 1);
        writing.await.unwrap();
        Self {
            topic,
            node,
            fetches,
            _proxy: proxy,
        }
    }

    #[track_caller]
    fn expect_one_read_with_few_fetches(&self) {
        let fetches = self.fetches.lock().unwrap();
        // About 10 are needed. While a slow reader has records at hand, partitions are fetched singly.
        assert!(fetches.len() <= BATCHES / 4, "{fetches:?}");
        // The end of a response that cuts a batch off is fetched again.
        let stored: usize = (0..BATCHES).map(size).sum();
        let fetched: usize = fetches.iter().sum();
        assert!(fetched <= stored * 5 / 4, "{fetched} bytes for {stored}");
    }
}

#[tokio::test]
async fn a_fetch_gets_batches_of_many_partitions_even_if_they_exceed_their_shares() {
    let backlog = Backlog::create(TestNode::builder()).await;
    backlog.topic.subscribe(json!({})).await.read(BATCHES).await;
    backlog.expect_one_read_with_few_fetches();
}

#[tokio::test]
async fn a_stream_fetches_batches_of_many_partitions_together() {
    let backlog = Backlog::create(TestNode::builder()).await;
    let query = "from=earliest&value_format=string";
    let (mut stream, _) = streams::open(&backlog.node.client(), backlog.topic.name(), query).await;
    streams::values(&mut stream, BATCHES).await;
    backlog.expect_one_read_with_few_fetches();
}

#[tokio::test]
async fn a_queue_scans_batches_of_many_partitions_together() {
    let backlog = Backlog::create(TestNode::builder()).await;
    let queue = TestQueue::new(&backlog.node.client(), &[backlog.topic.name()]);
    queue.receive_count(BATCHES, json!({})).await;
    backlog.expect_one_read_with_few_fetches();
}
