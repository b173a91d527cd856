//! Tests that the requests of a queue do not take a round trip to Kafka for each topic or partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{join_all, try_join_all};
use kacrab_protocol::generated::{FetchResponseData, MetadataResponseData};
use serde_json::json;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, TestNode, TestQueue, TestTopic, unique};

const COUNT: usize = 40;

/// A node that reaches the shared Kafka through a proxy.
struct ProxiedNode {
    proxy: RewritingProxy,
    node: TestNode,
}

impl ProxiedNode {
    async fn start(kafka: &TestKafka) -> Self {
        let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
        let node = TestNode::builder().bootstrap(&proxy.bootstrap());
        let node = node.start().await;
        Self { proxy, node }
    }
}

#[tokio::test]
async fn kafka_is_asked_about_all_topics_of_a_queue_together() {
    let kafka = TestKafka::shared().await;
    let prefix = unique("together");
    let names = Vec::from_iter((0..COUNT).map(|number| format!("{prefix}-{number}")));
    let topics = Vec::from_iter(names.iter().map(String::as_str));
    let creating = topics.iter().map(|topic| kafka.create_topic(topic, 1));
    try_join_all(creating).await.unwrap();
    let ProxiedNode { proxy, node } = ProxiedNode::start(kafka).await;
    let single_responses = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&single_responses);
    proxy.rewrite(move |response: &mut MetadataResponseData| {
        if let [topic] = &response.topics[..]
            && let Some(name) = &topic.name
            && name.as_str().starts_with(&prefix)
        {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });
    let queue = TestQueue::new(&node.client(), &topics);

    let start = json!({"start": {"timestamp": 1_000}});
    queue.configure(start).await.expect(200);
    assert_eq!(queue.describe().await.expect(200)["depth"], 0);
    queue.delete().await.expect(204);

    let single_responses = single_responses.load(Ordering::Relaxed);
    assert!(single_responses < COUNT, "{single_responses}");
}

/// Finishes a job in each of the [`COUNT`] partitions of these topics, and searches for the jobs.
async fn expect_searches_with_few_fetches(topics: &[TestTopic]) {
    let partitions = (COUNT / topics.len()) as i32;
    let record = |partition| TestRecord::value("v").key("k").partition(partition);
    let writing = topics
        .iter()
        .map(|it| it.produce((0..partitions).map(record)));
    join_all(writing).await;
    let ProxiedNode { proxy, node } = ProxiedNode::start(topics[0].kafka()).await;
    let names = Vec::from_iter(topics.iter().map(TestTopic::name));
    let queue = TestQueue::new(&node.client(), &names);
    queue
        .ack(&queue.receive_count(COUNT, json!({})).await)
        .await;
    let fetches = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&fetches);
    // The scan has reached the ends, so only a search gets records.
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
        if partitions.any(|it| it.records.as_ref().is_some_and(|bytes| !bytes.is_empty())) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });

    let found = queue.get("messages?key=k").await.expect(200);
    assert_eq!(found["messages"].as_array().unwrap().len(), COUNT);
    let of_lookup = fetches.swap(0, Ordering::Relaxed);
    assert!(of_lookup < COUNT / 2, "{of_lookup}");

    let preview = json!({"from": 0, "key": "k", "dry_run": true});
    let preview = queue.post("replay", preview).await.expect(200);
    assert_eq!(preview["matching"], COUNT);
    let of_preview = fetches.load(Ordering::Relaxed);
    assert!(of_preview < COUNT / 2, "{of_preview}");
}

#[tokio::test]
async fn a_search_fetches_many_partitions_together() {
    let topic = TestTopic::create(COUNT as i32).await;
    expect_searches_with_few_fetches(&[topic]).await;
}

#[tokio::test]
async fn a_search_fetches_many_topics_together() {
    let topics = join_all((0..COUNT).map(|_| TestTopic::create(1))).await;
    expect_searches_with_few_fetches(&topics).await;
}
