//! Tests calls that acknowledge the messages of the previous call.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse, TestCluster, TestKafka, TestTopic, eventually, unique};

use crate::one_call::{DEADLINE, consume, messages, partition_offsets};

/// Reads at most `max` messages, and acknowledges those of an earlier response.
async fn consume_with_ack(client: &ApiClient, body: &Value, ack: &Value, max: u64) -> ApiResponse {
    let mut body = body.clone();
    body["ack"] = ack.clone();
    body["max_messages"] = json!(max);
    consume(client, body).await.expect(200)
}

async fn committed(kafka: &TestKafka, body: &Value) -> i64 {
    let text = |field: &str| body[field].as_str().unwrap().to_owned();
    let committed = kafka.committed(&text("group_id"), &text("topic")).await;
    committed.unwrap().values().sum()
}

#[tokio::test]
async fn messages_that_are_not_acknowledged_in_time_come_again() {
    let topic = TestTopic::create(1).await;
    let (kafka, client) = (topic.kafka(), topic.client());
    kafka.fill(topic.name(), 10, 0).await.unwrap();
    let body = json!({"topic": topic.name(), "group_id": unique("group"), "timeout": 60});
    let mut brief = body.clone();
    brief["ack_timeout"] = json!(1);
    let failed = consume_with_ack(client, &brief, &json!("none"), 4).await;
    assert_eq!(partition_offsets(messages(&failed))[0], (0, 0));
    // Another caller reads the next messages, and later those of the first caller. Each message
    // comes exactly once.
    let (mut seen, mut ack) = (Vec::new(), json!("none"));
    while seen.len() < 10 {
        let next = consume_with_ack(client, &body, &ack, 3).await;
        seen.extend(partition_offsets(messages(&next)));
        ack = next["ack"].clone();
        if !seen.contains(&(0, 0)) {
            assert_eq!(committed(kafka, &body).await, 0);
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..10).map(|offset| (0, offset)).collect::<Vec<_>>());
    let end = consume_with_ack(client, &body, &ack, 0).await;
    assert_eq!((messages(&end).len(), &end["ack"]), (0, &json!("none")));
    eventually(DEADLINE, "all records are committed", async || {
        let committed = committed(kafka, &body).await;
        (committed == 10).then_some(()).ok_or(committed)
    })
    .await;
}

/// The caller uses another node each time, while the owner of the session is killed. At worst, a
/// message comes twice.
#[tokio::test]
async fn acknowledgements_count_on_any_node_and_nothing_is_lost_with_the_owner() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let name = unique("topic");
    kafka.create_topic(&name, 2).await.unwrap();
    kafka.fill(&name, 60, 0).await.unwrap();
    let body = json!({"topic": name, "group_id": unique("group"), "timeout": 60});
    let all = (0..2).flat_map(|partition| (0..30).map(move |offset| (partition, offset)));
    let mut left: BTreeSet<(i64, i64)> = all.collect();
    let (mut last, mut ack) = (Vec::new(), json!("none"));
    for turn in 0..4 {
        let response = consume_with_ack(&cluster.client(turn % 3), &body, &ack, 10).await;
        // This call has acknowledged the previous messages.
        left.retain(|place| !last.contains(place));
        last = partition_offsets(messages(&response));
        assert!(last.iter().all(|place| left.contains(place)), "{last:?}");
        ack = response["ack"].clone();
    }
    let listed = cluster.node(0).admin().list_sessions(&[]).await.expect(200);
    let owner = listed["consumers"][0]["owner"].as_str().unwrap();
    let owner = cluster.node_number(owner).unwrap();
    cluster.kill(owner).await;
    let client = cluster.client((owner + 1) % 3);
    while !left.is_empty() {
        let response = consume_with_ack(&client, &body, &ack, 10).await;
        assert!(!messages(&response).is_empty(), "{left:?} are missing");
        left.retain(|place| !partition_offsets(messages(&response)).contains(place));
        ack = response["ack"].clone();
    }
}

#[tokio::test]
async fn an_ack_of_another_group_is_refused() {
    let topic = TestTopic::create(1).await;
    topic.kafka().fill(topic.name(), 1, 0).await.unwrap();
    let mut body = json!({"topic": topic.name(), "group_id": unique("group"), "timeout": 60});
    let response = consume_with_ack(topic.client(), &body, &json!("none"), 1).await;
    body["ack"] = response["ack"].clone();
    body["group_id"] = json!(unique("group"));
    let refused = consume(topic.client(), &body).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "ack");
}
