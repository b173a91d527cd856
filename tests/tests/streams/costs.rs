//! Counts what pages and `GET /messages` ask of Kafka.

use std::sync::{Arc, Mutex};

use futures::future::join_all;
use kacrab_protocol::generated::{FetchResponseData, ListOffsetsResponseData};
use reqwest::Method;
use sluice_tests::kafka::RewritingProxy;
use sluice_tests::{TestKafka, TestNode, TestTopic};

use super::number;
use super::pages::{numbers, page, read_all};

#[derive(Debug, Default)]
struct Costs {
    /// Only those that have brought records.
    fetches: usize,
    bytes: usize,
    offset_lookups: usize,
}

/// A topic that a node reads through a proxy.
struct Metered {
    topic: TestTopic,
    costs: Arc<Mutex<Costs>>,
    _node: TestNode,
    _proxy: RewritingProxy,
}

impl Metered {
    async fn start(partitions: i32) -> Self {
        let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
        let node = TestNode::builder().bootstrap(&proxy.bootstrap());
        let node = node.start().await;
        let topic = TestTopic::create_for_node(&node, partitions, &[]).await;
        let costs = Arc::new(Mutex::new(Costs::default()));
        let counted = Arc::clone(&costs);
        proxy.rewrite(move |response: &mut FetchResponseData| {
            let partitions = response.responses.iter().flat_map(|it| &it.partitions);
            let batches = partitions.filter_map(|it| it.records.as_ref());
            let bytes: usize = batches.map(|it| it.len()).sum();
            let mut costs = counted.lock().unwrap();
            costs.fetches += usize::from(bytes > 0);
            costs.bytes += bytes;
        });
        let counted = Arc::clone(&costs);
        let name = topic.name().to_owned();
        proxy.rewrite(move |response: &mut ListOffsetsResponseData| {
            let is_own = response.topics.iter().any(|it| it.name.as_str() == name);
            counted.lock().unwrap().offset_lookups += usize::from(is_own);
        });
        Self {
            topic,
            costs,
            _node: node,
            _proxy: proxy,
        }
    }

    /// Returns the costs since the last call.
    fn take(&self) -> Costs {
        std::mem::take(&mut *self.costs.lock().unwrap())
    }
}

#[tokio::test]
async fn a_page_of_many_partitions_with_large_batches_needs_few_round_trips() {
    let metered = Metered::start(60).await;
    let topic = &metered.topic;
    let padding = "x".repeat(200_000);
    let record = |n: i64| number(n as i32 * 7 % 60, n).timestamp(n).key(&*padding);
    topic.produce((1..=60).map(record)).await;

    let first = page(topic, "max_records=10").await;
    assert_eq!(numbers(&first, "value"), Vec::from_iter(1..=10));
    let costs = metered.take();
    assert!(costs.fetches + costs.offset_lookups < 30, "{costs:?}");
}

#[tokio::test]
async fn further_pages_and_repeated_requests_do_not_fetch_their_records_again() {
    const COUNT: i64 = 3_000;
    let metered = Metered::start(3).await;
    let topic = &metered.topic;
    let padding = "x".repeat(200);
    let record = |n: i64| number(n as i32 % 3, n).timestamp(n).key(&*padding);
    topic.produce((1..=COUNT).map(record)).await;

    let all = read_all(topic, "max_records=50", "value").await;
    assert_eq!(all, Vec::from_iter(1..=COUNT));
    let costs = metered.take();
    let log_bytes = COUNT as usize * padding.len();
    assert!(costs.bytes < 4 * log_bytes, "{costs:?}");
    assert!(costs.offset_lookups < 60, "for 60 pages: {costs:?}");

    let path = format!("/messages/{}?max_records=50", topic.name());
    let newest = async || {
        let response = topic.client().call(Method::GET, &path, ()).await;
        response.expect(200).json[49]["value"].as_i64()
    };
    for _ in 0..30 {
        assert_eq!(newest().await, Some(COUNT));
    }
    let costs = metered.take();
    assert!(costs.fetches < 10, "for 30 requests: {costs:?}");
    topic.produce([record(COUNT + 1)]).await;
    assert_eq!(newest().await, Some(COUNT + 1));
}

#[tokio::test]
async fn waiting_pages_with_cursors_from_before_the_nodes_reader_share_one_read() {
    const COUNT: i64 = 2_000;
    let metered = Metered::start(3).await;
    let topic = &metered.topic;
    let start = page(topic, "").await;
    let after = start.str_field("cursor");
    let padding = "x".repeat(200);
    let record = |n: i64| {
        let record = number(n as i32 % 3, n).key(&*padding);
        record.header("id", n.to_string())
    };
    topic.produce((0..COUNT).map(record)).await;

    join_all((0..COUNT).step_by(20).map(async |n| {
        let query = format!("timeout_ms=30000&after={after}&header=id={n}");
        assert_eq!(numbers(&page(topic, &query).await, "value"), [n]);
    }))
    .await;
    let costs = metered.take();
    let log_bytes = COUNT as usize * padding.len();
    assert!(costs.bytes < 3 * log_bytes, "{costs:?}");
}

#[tokio::test]
async fn waiting_pages_ask_kafka_nothing_while_the_node_reads_their_topic() {
    let metered = Metered::start(2).await;
    let topic = &metered.topic;
    let start = page(topic, "from=latest&timeout_ms=1000").await;
    let query = format!("timeout_ms=30000&after={}", start.str_field("cursor"));
    topic.produce([number(1, 7)]).await;
    assert_eq!(numbers(&page(topic, &query).await, "value"), [7]);

    metered.take();
    for _ in 0..30 {
        assert_eq!(numbers(&page(topic, &query).await, "value"), [7]);
    }
    let costs = metered.take();
    // The node itself describes the topic every 5 s.
    assert!(costs.fetches == 0 && costs.offset_lookups < 15, "{costs:?}");
}
