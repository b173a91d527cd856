//! Tests the circuit breaker: after some seconds without any broker, a node refuses requests that
//! need one at once.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    ApiClient, ApiResult, TestCluster, TestKafka, TestNode, TestQueue, eventually, unique,
};
use tokio::time::Instant;

use crate::failover::kafka_down::{
    DEADLINE, OutageReader, TIME_TOLERANCE, assert_retry_after, create_topic,
};

/// Waits until a node refuses requests that need Kafka, or serves them again.
async fn wait_for_breaker(node: &TestNode, is_open: bool) {
    let expected = format!("sluice_kafka_breaker_open {}\n", u8::from(is_open));
    eventually(DEADLINE, "the circuit breaker changes", async || {
        let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
        metrics.expect(200).text.contains(&expected)
    })
    .await;
}

async fn produce(client: &ApiClient, topic: &str, is_async: bool) -> ApiResult {
    let query = [("async", if is_async { "true" } else { "false" })];
    let body = json!({"records": [{"value": 1}]});
    client.produce(topic, &query, body).await
}

/// Sends every request that needs a broker, and checks that it is refused.
async fn check_all_refused(reader: &OutageReader, group: &str) {
    let client = &reader.client;
    let topic = &reader.topic;
    let id = &reader.id;
    let new_session = json!({"group_id": unique("g"), "topics": [topic]});
    let same_session = json!({"group_id": group, "topics": [topic], "consumer_id": id,
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    let one_message = json!({"topic": topic, "message": 1});
    let read_once = json!({"topic": topic, "group_id": unique("g")});
    let messages = format!("/messages/{topic}");
    let new_queue = TestQueue::new(client, &[topic]);
    let refused = [
        produce(client, topic, false).await,
        produce(client, topic, true).await,
        client.call(Method::POST, "/produce", one_message).await,
        client.call(Method::POST, "/consume", read_once).await,
        client.call(Method::GET, &messages, ()).await,
        client.call(Method::GET, "/topics", ()).await,
        client.subscribe(new_session).await,
        client.subscribe(same_session).await,
        reader.commit(3, 30_000).await,
        reader.seek(json!("earliest"), 30_000).await,
        client.assign(id, json!({"topics": {topic: [0]}})).await,
        new_queue.configure(json!({})).await,
        new_queue
            .post("receive", new_queue.receive_body(&json!({})))
            .await,
    ];
    for reply in refused {
        assert_retry_after(&reply.expect_problem(503, "kafka_unavailable"));
    }
}

#[tokio::test]
async fn after_some_time_without_a_broker_requests_are_refused_at_once_until_one_responds() {
    let kafka = TestKafka::shared_with_proxy().await;
    let topic = create_topic(&kafka, 20).await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let group = unique("g");
    let mut reader = OutageReader::subscribe(&node, &group, &topic).await;
    reader.read_to(5).await;
    // From now on, the node knows the topic, and would queue records for it.
    produce(&node.client(), &topic, false).await.expect(200);
    kafka.proxy().refuse_connections().await;
    wait_for_breaker(&node, true).await;

    let begun = Instant::now();
    check_all_refused(&reader, &group).await;
    // Without the circuit breaker, most of them wait for 10 to 30 s.
    assert!(begun.elapsed() < TIME_TOLERANCE, "{:?}", begun.elapsed());
    // These need no broker: records that were fetched before, and what the node knows.
    let polled = reader.poll(30_000).await.expect(200);
    reader.record_response(&polled);
    assert_eq!(reader.position().await, 10);
    let session = reader.client.describe(&reader.id).await.expect(200);
    assert_eq!(session["assignment"], json!({&topic: [0]}));

    kafka.proxy().heal().await;
    wait_for_breaker(&node, false).await;
    produce(&node.client(), &topic, false).await.expect(200);
    kafka.fill(&topic, 8, 10).await.unwrap();
    reader.read_to(30).await;
    reader.check_complete(30);
    node.wait_for_log("are served again").await;
    let log = node.log();
    for change in ["are refused until one does", "are served again"] {
        assert_eq!(log.matches(change).count(), 1, "{change}");
    }
}

#[tokio::test]
async fn a_request_that_comes_soon_after_the_loss_of_the_broker_waits_for_it() {
    let kafka = TestKafka::shared_with_proxy().await;
    let topic = create_topic(&kafka, 0).await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    produce(&client, &topic, false).await.expect(200);
    let broker = kafka.proxy();
    broker.refuse_connections().await;
    node.wait_for_log("kafka cannot be reached").await;
    let comes_back = async {
        eventually(DEADLINE, "the record is in the queue", async || {
            let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
            let queued = "sluice_producer_queued_records 1\n";
            metrics.expect(200).text.contains(queued)
        })
        .await;
        broker.heal().await;
    };
    let (written, ()) = tokio::join!(produce(&client, &topic, false), comes_back);
    written.expect(200);
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_session_or_a_producer_that_is_still_connected_keeps_its_node_open() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let topic = create_topic(&kafka, 10).await;
    let start = || {
        let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
        node.start()
    };
    let (reading, writing) = tokio::join!(start(), start());
    let mut reader = OutageReader::subscribe(&reading, &unique("g"), &topic).await;
    reader.read_to(10).await;
    let writer = writing.client();
    produce(&writer, &topic, false).await.expect(200);
    reader.read_to(11).await;
    let broker = kafka.brokers()[0].proxy().unwrap();
    // The client with which a node looks topics up, and checks whether Kafka responds.
    broker.cut_client("sluice-metadata").await;
    writing.wait_for_log("kafka cannot be reached").await;
    // Nothing is written or committed for much longer than the circuit breaker waits.
    let polled = reader.poll(20_000).await.expect(200);
    assert_eq!(polled.records().len(), 0);
    reader.commit(10, 30_000).await.expect(200);
    produce(&writer, &topic, false).await.expect(200);
    reader.read_to(12).await;
    // The session's fetches count as contact with Kafka.
    assert!(!reading.log_contains("kafka cannot be reached"));
    for node in [reading, writing] {
        assert!(!node.log_contains("are refused until one does"));
    }
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_node_that_alone_has_lost_kafka_still_forwards_requests_to_the_others() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let topic = create_topic(&kafka, 10).await;
    let ways = vec![kafka.proxied_bootstrap(), kafka.bootstrap().to_owned()];
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(2);
    let cluster = cluster.bootstrap_per_node(ways).start().await;
    let isolated = cluster.client(0);
    let other = cluster.client(1);
    let id = eventually(DEADLINE, "node 1 has a session", async || {
        let body = json!({"group_id": unique("g"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let subscribed = other.subscribe(body).await.expect(200);
        let id = subscribed.str_field("consumer_id").to_owned();
        (cluster.owner(&id).await == Some(1)).then_some(id)
    })
    .await;
    let broker = kafka.brokers()[0].proxy().unwrap();
    broker.refuse_connections().await;
    wait_for_breaker(cluster.node(0), true).await;

    let refused = produce(&isolated, &topic, false).await;
    assert_retry_after(&refused.expect_problem(503, "kafka_unavailable"));
    produce(&other, &topic, false).await.expect(200);
    let polled = isolated.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    let offsets: Value = json!({"offsets": {&topic: {"0": 2}}});
    isolated.commit(&id, offsets).await.expect(200);
    broker.heal().await;
    wait_for_breaker(cluster.node(0), false).await;
    produce(&isolated, &topic, false).await.expect(200);
}
