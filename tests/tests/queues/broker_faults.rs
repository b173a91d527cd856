//! Tests brokers that can be reached, but respond with errors or without records.

use std::time::Duration;

use kacrab_protocol::generated::{
    ErrorCode, FetchResponseData, FindCoordinatorResponseData, ListOffsetsResponseData,
};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::{TestCluster, TestKafka, TestNode, TestQueue, TestTopic, eventually};

use super::{DEADLINE, offsets, wait_for_description};

/// Returns a topic with two partitions, and a proxy in front of its broker.
async fn topic_behind_proxy() -> (TestTopic, RewritingProxy) {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    (TestTopic::create(2).await, proxy)
}

/// Responds to this many requests for a coordinator as a broker that has just started.
fn delay_coordinator(proxy: &RewritingProxy, mut responses: usize) {
    proxy.rewrite(move |response: &mut FindCoordinatorResponseData| {
        if responses > 0 {
            response.error_code = ErrorCode::CoordinatorLoadInProgress.code();
            responses -= 1;
        }
    });
}

#[tokio::test]
async fn requests_wait_for_the_coordinator_until_their_deadline() {
    let (topic, proxy) = topic_behind_proxy().await;
    topic.write(0, 1).await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let client = node.client();
    let queue = TestQueue::new(&client, &[topic.name()]);
    delay_coordinator(&proxy, 3);
    queue.configure(json!({})).await.expect(200);
    delay_coordinator(&proxy, 3);
    let created_by_receive = TestQueue::new(&client, &[topic.name()]);
    created_by_receive.receive_count(1, json!({})).await;

    delay_coordinator(&proxy, usize::MAX);
    let request = client.request(Method::PUT, &TestQueue::new(&client, &[]).path());
    let request = request.header("x-request-timeout-ms", "4000");
    let request = request.json(&json!({"topics": [topic.name()]}));
    let refused = client.send(request).await;
    refused.expect_problem(504, "kafka_timeout");
}

#[tokio::test]
async fn a_retry_completes_the_creation_of_a_queue_without_repeating_its_steps() {
    let (topic, proxy) = topic_behind_proxy().await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    let held = proxy.hold_request(ApiKey::CreateTopics, queue.name());

    tokio::select! {
        response = queue.configure(json!({})) => panic!("{response:?}"),
        () = held.wait_until_held() => {}
    }
    // The check of the group has passed, and would fail from now on.
    delay_coordinator(&proxy, usize::MAX);
    held.deliver().await;

    queue
        .describe()
        .await
        .expect_problem(404, "queue_not_found");
    queue.configure(json!({})).await.expect(200);
}

#[tokio::test]
async fn a_queue_that_delivers_nothing_to_waiting_workers_is_reported_as_stalled() {
    let (topic, proxy) = topic_behind_proxy().await;
    let cluster = TestCluster::builder(&proxy.bootstrap()).nodes(2);
    let cluster = cluster.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    let cluster = cluster.long_leases().start().await;
    let queue = TestQueue::new(&cluster.client(1), &[topic.name()]);
    queue.configure(json!({})).await.expect(200);
    let metric = async |is_stalled: bool| {
        let line = format!(
            r#"kind="queue_stalled",node_name="",principal="",queue="{}""#,
            queue.name()
        );
        let admin = cluster.node(0).admin();
        // A single timeout of Kafka raises the same alert for a minute.
        eventually(DEADLINE + Duration::from_secs(60), &line, async || {
            let metrics = admin.call(Method::GET, "/metrics", ()).await;
            metrics.expect(200).text.contains(&line) == is_stalled
        })
        .await;
    };

    // Markers and aborted records count in the depth, but only until a worker asks.
    let kafka = topic.kafka();
    for is_committed in [true, false] {
        let record = [TestRecord::value("a").partition(0)];
        let produced = kafka.produce_in_transaction(topic.name(), record, is_committed);
        produced.await.unwrap();
    }
    // This message stays open all the time.
    queue
        .receive_count(1, json!({"visibility_ms": 600_000}))
        .await;
    let polling = async {
        loop {
            queue
                .post("receive", json!({"timeout_ms": 200}))
                .await
                .response();
            // Mostly no request waits when the queue is checked.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let checking = async {
        eventually(DEADLINE, "a long job is no stall", async || {
            let shown = queue.describe().await.expect(200).json;
            let is_long = shown["oldest_in_flight"]["in_flight_ms"].as_u64() > Some(8000);
            let is_healthy = shown["depth"] == 1 && shown["stalled_ms"].is_null();
            (is_long && is_healthy).then_some(()).ok_or(shown)
        })
        .await;
        metric(false).await;

        proxy.rewrite(|response: &mut FetchResponseData| {
            let partitions = response
                .responses
                .iter_mut()
                .flat_map(|it| &mut it.partitions);
            partitions.for_each(|it| it.records = Some(bytes::Bytes::new()));
        });
        topic.write(1, 1).await;
        metric(true).await;
        eventually(DEADLINE, "GET shows the stall", async || {
            let shown = queue.describe().await.expect(200).json;
            let is_shown = shown["stalled_ms"].as_u64() >= Some(2000) && shown["in_flight"] == 1;
            is_shown.then_some(()).ok_or(shown)
        })
        .await;
        cluster.wait_for_log("a queue is stalled").await;
    };
    tokio::select! {
        () = polling => {}
        () = checking => {}
    }

    metric(false).await;
    wait_for_description(&queue, "stalled_ms", Value::Null).await;
}

#[tokio::test]
async fn the_error_of_a_partition_is_named_while_other_partitions_deliver() {
    let (topic, proxy) = topic_behind_proxy().await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    proxy.rewrite(|response: &mut FetchResponseData| {
        let partitions = response
            .responses
            .iter_mut()
            .flat_map(|it| &mut it.partitions);
        for partition in partitions.filter(|it| it.partition_index == 1) {
            partition.error_code = ErrorCode::KafkaStorageError.code();
        }
    });
    topic.write(0, 1).await;
    topic.write(1, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;

    let refused = eventually(DEADLINE, "a request fails", async || {
        let response = queue.post("receive", json!({"timeout_ms": 0})).await;
        (response.status() != Some(200)).then_some(response)
    })
    .await;
    let refused = refused.expect_problem(503, "partition_unavailable");
    assert_eq!(refused["topic"], topic.name());
    assert_eq!(refused["partition"], 1);
    assert!(
        refused
            .str_field("kafka_error")
            .contains("KafkaStorageError")
    );
    let shown = queue.describe().await.expect(200);
    node.wait_for_log(shown.str_field("kafka_error")).await;

    proxy.heal();
    let messages = queue.receive(json!({"timeout_ms": 60_000})).await;
    assert_eq!(messages[0].partition, 1);
}

#[tokio::test]
async fn a_new_queue_gets_every_record_although_the_broker_does_not_know_the_topic_yet() {
    let (topic, proxy) = topic_behind_proxy().await;
    topic.write(0, 3).await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let mut refusals = 4;
    proxy.rewrite(move |response: &mut ListOffsetsResponseData| {
        let topics = response.topics.iter_mut().filter(|_| refusals > 0);
        for partition in topics.flat_map(|it| &mut it.partitions) {
            partition.error_code = ErrorCode::UnknownTopicOrPartition.code();
            partition.offset = -1;
        }
        refusals -= 1;
    });

    let queue = TestQueue::new(&node.client(), &[topic.name()]);

    assert_eq!(offsets(&queue.receive_count(3, json!({})).await), [0, 1, 2]);
}
