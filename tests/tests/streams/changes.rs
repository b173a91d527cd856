//! Tests streams whose topic changes, or whose Kafka is away.

use kacrab_protocol::generated::MetadataResponseData;
use serde_json::{Value, json};
use sluice_tests::kafka::RewritingProxy;
use sluice_tests::{EventReader, TestNode, TestTopic, eventually};

use super::{DEADLINE, export, next, number, open, request, values};

#[tokio::test]
async fn removed_records_are_reported_as_a_gap() {
    let topic = TestTopic::create(1).await;
    let (_, start) = open(topic.client(), topic.name(), "until=end").await;
    topic.produce((0..5).map(|n| number(0, n))).await;
    topic
        .kafka()
        .delete_records(topic.name(), 0, 3)
        .await
        .unwrap();
    let (mut stream, _) = open(topic.client(), topic.name(), &format!("after={start}")).await;
    let gap = next(&mut stream).await;
    let expected = json!({"topic": topic.name(), "partition": 0, "from": 0, "to": 3});
    assert_eq!((&*gap.name, &gap.data), ("gap", &expected));
    assert_eq!(values(&mut stream, 2).await.0, [3, 4]);

    let after = format!("after={}", gap.id.unwrap());
    let (mut behind_gap, _) = open(topic.client(), topic.name(), &after).await;
    assert_eq!(values(&mut behind_gap, 2).await.0, [3, 4]);
}

#[tokio::test]
async fn records_that_are_removed_while_a_client_reads_are_reported_too() {
    let topic = TestTopic::create(1).await;
    topic
        .kafka()
        .fill(topic.name(), 300, 100_000)
        .await
        .unwrap();
    let (mut stream, _) = open(topic.client(), topic.name(), "from=earliest").await;
    let deleting = topic.kafka().delete_records(topic.name(), 0, 299);
    deleting.await.unwrap();
    let mut expected = 0;
    let mut gaps = 0;
    while expected < 300 {
        let event = next(&mut stream).await;
        if event.name == "gap" {
            assert_eq!(
                (&event.data["from"], &event.data["to"]),
                (&json!(expected), &json!(299))
            );
            expected = 299;
            gaps += 1;
        } else {
            assert_eq!(event.data["offset"], expected, "{}", event.name);
            expected += 1;
        }
    }
    assert_eq!(gaps, 1);
    topic.kafka().delete_topic(topic.name()).await.unwrap();
}

#[tokio::test]
async fn a_topic_that_is_created_again_is_reported_and_read_from_its_beginning() {
    let topic = TestTopic::create(2).await;
    let (mut stream, _) = open(topic.client(), topic.name(), "").await;
    topic.produce([number(0, 0)]).await;
    let (_, old) = values(&mut stream, 1).await;
    topic.recreate(1).await;
    let recreated = next(&mut stream).await;
    let expected = ("recreated", &json!({"topic": topic.name()}));
    assert_eq!((&*recreated.name, &recreated.data), expected);
    // The new log has the offset of the old cursor too.
    topic.produce((1..4).map(|n| number(0, n))).await;
    assert_eq!(values(&mut stream, 3).await.0, [1, 2, 3]);

    let (mut resumed, _) = open(topic.client(), topic.name(), &format!("after={old}")).await;
    assert_eq!(next(&mut resumed).await.name, "recreated");
    assert_eq!(values(&mut resumed, 3).await.0, [1, 2, 3]);
}

#[tokio::test]
async fn no_record_of_a_new_topic_comes_before_it_is_reported() {
    let topic = TestTopic::create(1).await;
    let (mut stream, _) = open(topic.client(), topic.name(), "").await;
    topic.produce([number(0, 0)]).await;
    values(&mut stream, 1).await;
    topic.recreate(1).await;
    topic.produce((1..4).map(|n| number(0, n))).await;
    assert_eq!(next(&mut stream).await.name, "recreated");
    assert_eq!(values(&mut stream, 3).await.0, [1, 2, 3]);
}

#[tokio::test]
async fn new_partitions_are_read_from_their_beginning() {
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    let (all, start) = open(client, name, "").await;
    let (keyed, _) = open(client, name, "key=k").await;
    let (mut limited, _) = open(client, name, "partitions=0").await;
    topic.kafka().add_partitions(name, 2).await.unwrap();
    topic.produce([number(1, 1).key("k")]).await;
    let mut streams = vec![all, keyed];
    for stream in &mut streams {
        assert_eq!(values(stream, 1).await.0, [1]);
    }
    let (mut resumed, _) = open(client, name, &format!("after={start}")).await;
    assert_eq!(values(&mut resumed, 1).await.0, [1]);
    topic.produce([number(0, 2)]).await;
    assert_eq!(values(&mut limited, 1).await.0, [2]);
}

#[tokio::test]
async fn a_cursor_with_more_partitions_than_the_topic_reads_those_that_it_has() {
    let topic = TestTopic::create(2).await;
    let (_, start) = open(topic.client(), topic.name(), "").await;
    topic.produce([number(0, 0), number(1, 1)]).await;
    let proxy = RewritingProxy::start(topic.kafka().bootstrap()).unwrap();
    proxy.rewrite(|response: &mut MetadataResponseData| {
        for topic in &mut response.topics {
            topic.partitions.retain(|it| it.partition_index == 0);
        }
    });
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let after = format!("after={start}");
    assert_eq!(export(&node.client(), topic.name(), &after).await, [0]);
    let (mut stream, _) = open(&node.client(), topic.name(), &after).await;
    assert_eq!(values(&mut stream, 1).await.0, [0]);
    proxy.heal();
    assert_eq!(values(&mut stream, 1).await.0, [1]);
}

#[tokio::test]
async fn an_error_that_is_worth_a_retry_is_an_event_for_browsers() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let request = || request(&client, "orders", "");
    let problem = EventReader::open(request()).await.last().await;
    assert_eq!(problem.name, "problem");
    assert_eq!(problem.data["code"], "kafka_unavailable");
    let lines = client.send(request().header("accept", "application/x-ndjson"));
    lines.await.expect_problem(503, "kafka_unavailable");
}

#[tokio::test]
async fn an_export_that_a_stopping_node_cannot_complete_is_aborted() {
    let topic = TestTopic::create(1).await;
    // The buffers of the connection cannot hold this.
    let filling = topic.kafka().fill(topic.name(), 400, 100_000);
    filling.await.unwrap();
    let node = TestNode::builder().kafka(topic.kafka()).start().await;
    let begin = async |query: &str| {
        let exporting = request(&node.client(), topic.name(), query);
        exporting
            .header("accept", "application/x-ndjson")
            .send()
            .await
    };
    let mut response = begin("from=earliest&until=end").await.unwrap();
    node.sigterm();
    eventually(DEADLINE, "the node ends its streams", async || {
        !begin("until=end").await.is_ok_and(|it| it.status() == 200)
    })
    .await;
    let mut received = Vec::new();
    while let Some(chunk) = response.chunk().await.transpose() {
        let Ok(chunk) = chunk else {
            let last_line = received.trim_ascii().rsplit(|byte| *byte == b'\n').next();
            let last: Value = serde_json::from_slice(last_line.unwrap()).unwrap();
            assert_eq!(last["reason"], "shutting_down");
            return;
        };
        received.extend(chunk);
    }
    panic!(
        "the response has ended normally after {} bytes",
        received.len()
    );
}
