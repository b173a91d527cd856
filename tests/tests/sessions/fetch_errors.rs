//! Tests readers of a partition for which the broker responds with an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kacrab_protocol::generated::{
    FetchResponseData, ListOffsetsResponseData, MetadataResponseData,
};
use rdkafka::error::RDKafkaErrorCode;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_consumer::Consumer;
use sluice_kafka::Error;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{
    ApiResult, TestKafka, TestNode, TestTopic, eventually, partition_offsets, unique,
};
use sluice_types::OffsetReset;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const FAILING: i32 = 1;

/// Returns a proxy, a node behind it, and a topic with three partitions.
async fn start_behind_proxy() -> (RewritingProxy, TestNode, TestTopic) {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 3, &[]).await;
    (proxy, node, topic)
}

/// Repeats a request until it is refused, and checks that the response names partition and error.
async fn expect_unavailable(
    topic: &TestTopic,
    kafka_error: &str,
    request: impl AsyncFn() -> ApiResult,
) {
    let refused = eventually(DEADLINE, "the request is refused", async || {
        let result = request().await;
        (result.status() != Some(200)).then_some(result)
    });
    let problem = refused.await.expect_problem(503, "partition_unavailable");
    assert_eq!(problem["topic"], topic.name());
    assert_eq!(problem["partition"], FAILING);
    for member in ["kafka_error", "detail"] {
        assert!(
            problem.str_field(member).contains(kafka_error),
            "{problem:?}"
        );
    }
}

#[tokio::test]
async fn every_reader_names_the_error_of_a_fetch_and_skips_nothing() {
    // librdkafka handles these two in different ways.
    let errors = [
        RDKafkaErrorCode::Unknown,
        RDKafkaErrorCode::KafkaStorageError,
    ];
    futures::future::join_all(errors.map(read_while_fetches_fail)).await;
}

async fn read_while_fetches_fail(error: RDKafkaErrorCode) {
    let (proxy, node, topic) = start_behind_proxy().await;
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let partitions = response
            .responses
            .iter_mut()
            .flat_map(|t| &mut t.partitions);
        for partition in partitions.filter(|p| p.partition_index == FAILING) {
            partition.error_code = error as i16;
            partition.records = Some(Default::default());
        }
    });
    topic.write(0, 1).await;
    topic.write(FAILING, 1).await;
    let session = topic.subscribe(json!({})).await;
    assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
    let consumer = Consumer::builder()
        .bootstrap_servers(proxy.bootstrap())
        .topics([topic.name()])
        .auto_offset_reset(OffsetReset::Earliest);
    let consumer = consumer.build().await.unwrap();

    let client = topic.client();
    let text = error.to_string();
    let body = json!({"topic": topic.name(), "timeout_ms": 200});
    let latest = format!("/messages/{}", topic.name());
    let poll = async || session.consume(json!({"timeout_ms": 200})).await;
    let consume = async || client.call(Method::POST, "/consume", &body).await;
    let tail = async || client.call(Method::GET, &latest, ()).await;
    let poll_consumer = async || consumer.poll(Duration::from_millis(200)).await.err();
    let (.., refusal) = tokio::join!(
        expect_unavailable(&topic, &text, poll),
        expect_unavailable(&topic, &text, consume),
        expect_unavailable(&topic, &text, tail),
        eventually(DEADLINE, "a poll fails", poll_consumer),
    );
    assert!(
        matches!(&refusal, Error::PartitionUnavailable { partition, kafka_error }
            if partition.partition.get() == FAILING && *kafka_error == text),
        "{refusal}"
    );
    assert!(node.log_contains("cannot fetch a partition"));

    proxy.heal();
    assert_eq!(partition_offsets(&session.read(1).await), [(FAILING, 0)]);
    assert_eq!(poll().await.expect(200).records(), [] as [Value; 0]);
    assert_eq!(tail().await.expect(200).text.matches("value 0").count(), 2);
}

#[tokio::test]
async fn a_failing_offset_lookup_is_named_too() {
    let (proxy, _node, topic) = start_behind_proxy().await;
    let session = topic.subscribe(json!({})).await;
    let error = RDKafkaErrorCode::Unknown;
    proxy.rewrite(move |response: &mut ListOffsetsResponseData| {
        let partitions = response.topics.iter_mut().flat_map(|t| &mut t.partitions);
        for partition in partitions.filter(|p| p.partition_index == FAILING) {
            partition.error_code = error as i16;
        }
    });
    let client = topic.client();
    let text = error.to_string();
    let target = json!({"topic": topic.name(), "timestamp": 1_704_537_600_000_i64});
    expect_unavailable(&topic, &text, async || session.seek(&target).await).await;
    let latest = format!("/messages/{}", topic.name());
    let tail = async || client.call(Method::GET, &latest, ()).await;
    expect_unavailable(&topic, &text, tail).await;
    let body = topic.subscribe_body(&json!({"consumer_id": unique("c")}));
    expect_unavailable(&topic, &text, async || client.subscribe(&body).await).await;

    proxy.heal();
    session.seek(&target).await.expect(200);
}

#[tokio::test]
async fn the_lag_behind_an_open_transaction_is_unknown_without_the_high_watermark() {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    // The lag needs no topic ids, which some brokers do not have.
    proxy.rewrite(|response: &mut MetadataResponseData| {
        for topic in &mut response.topics {
            topic.topic_id = Default::default();
        }
    });
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 2, &[]).await;
    let kafka = TestKafka::shared().await;
    // The stable offset stays 0, so only requests for the high watermark fail.
    let is_failing = Arc::new(AtomicBool::new(true));
    let fails = Arc::clone(&is_failing);
    proxy.rewrite(move |response: &mut ListOffsetsResponseData| {
        let partitions = response.topics.iter_mut().flat_map(|t| &mut t.partitions);
        for partition in partitions.filter(|p| p.offset > 0 && fails.load(Ordering::SeqCst)) {
            partition.error_code = RDKafkaErrorCode::Unknown as i16;
        }
    });
    kafka.open_transaction(topic.name()).await.unwrap();
    let group = unique("g");
    topic.subscribe(json!({"group_id": group})).await;
    let admin = node.admin();
    let path = format!("/api/groups/{group}");
    // Only the partition with the transaction is unknown.
    let has_lags = async |expected: [Option<i64>; 2]| {
        let result = admin.call(Method::GET, &path, ()).await;
        let described = (result.status() == Some(200)).then(|| result.expect(200))?;
        let mut lags = [0_usize, 1].map(|it| described["partitions"][it]["lag_records"].as_i64());
        lags.sort_unstable();
        (lags == expected).then_some(())
    };
    eventually(DEADLINE, "one lag is unknown", async || {
        has_lags([None, Some(0)]).await
    })
    .await;
    is_failing.store(false, Ordering::SeqCst);
    eventually(DEADLINE, "both lags are known", async || {
        has_lags([Some(0), Some(1)]).await
    })
    .await;
}

#[tokio::test]
async fn a_batch_that_is_too_large_when_decompressed_is_not_read() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .config("[kafka.consumer]\n\"receive.message.max.bytes\" = \"3000000\"");
    let node = node.start().await;
    let read = async |codec| {
        let settings = [
            ("compression.type", codec),
            ("max.message.bytes", "10000000"),
        ];
        let topic = TestTopic::create_for_node(&node, 2, &settings).await;
        for bytes in [2_000_000, 4_000_000] {
            let record = TestRecord::value(vec![b'x'; bytes]).partition(FAILING);
            topic.produce([record]).await;
        }
        let session = topic.subscribe(json!({})).await;
        assert_eq!(partition_offsets(&session.read(1).await), [(FAILING, 0)]);
        let poll = async || session.consume(json!({"timeout_ms": 200})).await;
        expect_unavailable(&topic, "BadCompression", poll).await;
    };
    futures::future::join_all(["gzip", "lz4", "snappy", "zstd"].map(read)).await;
}
