//! Tests how much a session asks of each partition when it fetches. Streams and queues do the same.

use std::sync::{Arc, Mutex};

use futures::future::select;
use kacrab_protocol::generated::{ApiKey, FetchResponseData};
use serde_json::json;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, TestNode, TestNodeBuilder, TestQueue, TestTopic};

use crate::rest_proxy::Instance;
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

/// Returns the size of all batches together.
fn stored_bytes() -> usize {
    (0..BATCHES).map(size).sum()
}

/// A topic with uneven batches of one record each, and a node whose fetches are observed.
struct Backlog {
    topic: TestTopic,
    node: TestNode,
    fetches: Arc<Mutex<Vec<usize>>>,
    proxy: RewritingProxy,
}

impl Backlog {
    async fn create(node: TestNodeBuilder) -> Self {
        let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
        let fetches = observe_fetches(&proxy);
        let node = node.bootstrap(&proxy.bootstrap());
        // Each partition has a share of 4 KiB.
        let node = node.env("SLUICE_KAFKA__CONSUMER__QUEUED_MAX_MESSAGES_KBYTES", 256);
        // The monitor also fetches records, to tell their age.
        let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "10min");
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
            proxy,
        }
    }

    #[track_caller]
    fn expect_one_read_with_few_fetches(&self) {
        let fetches = self.fetches.lock().unwrap();
        // About 10 are needed. While a slow reader has records at hand, partitions are fetched singly.
        assert!(fetches.len() <= BATCHES / 4, "{fetches:?}");
        // The end of a response that cuts a batch off is fetched again.
        let stored = stored_bytes();
        let fetched: usize = fetches.iter().sum();
        assert!(fetched <= stored * 5 / 4, "{fetched} bytes for {stored}");
    }
}

/// While no poll waits, a session may drop what it has prefetched, and fetch it again later. So a
/// single poll waits from before the first fetch until it has all records, which only the API of the
/// REST Proxy can ask for.
#[tokio::test]
async fn a_fetch_gets_batches_of_many_partitions_even_if_they_exceed_their_shares() {
    let backlog = Backlog::create(TestNode::builder()).await;
    let first_fetch = backlog.proxy.hold_request(ApiKey::Fetch, "");
    let stored = stored_bytes();
    let settings = json!({"fetch.min.bytes": stored, "consumer.request.timeout.ms": 60_000});
    let instance = Instance::create(&backlog.node.client(), settings).await;
    instance.subscribe(&[backlog.topic.name()]).await;
    first_fetch.wait_until_held().await;

    let path = format!("/records?timeout=60000&max_bytes={stored}");
    let poll = || Box::pin(instance.get(&path));
    // The later poll supersedes the earlier one, so one of them waits once the other has returned.
    let (superseded, waiting) = select(poll(), poll()).await.factor_first();
    assert_eq!(superseded.expect(200).json, json!([]));
    first_fetch.deliver().await;

    let polled = waiting.await;
    assert_eq!(polled.expect(200).json.as_array().unwrap().len(), BATCHES);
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
