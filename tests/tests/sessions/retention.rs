//! Tests groups whose records or commits Kafka has deleted while they were stopped.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    TestKafka, TestNode, TestSession, TestTopic, eventually, partition_offsets, unique,
};

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns a topic with the offsets from `first` to 20, and a group that has committed 10.
async fn group_behind_log(first: i64) -> (TestTopic, String) {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let group = unique("group");
    topic.write(0, 20).await;
    kafka.commit(&group, topic.name(), [(0, 10)]).await.unwrap();
    kafka.delete_records(topic.name(), 0, first).await.unwrap();
    (topic, group)
}

fn latest_in(group: &str) -> Value {
    json!({"group_id": group, "auto_offset_reset": "latest"})
}

fn gap_up_to(topic: &TestTopic, to: i64) -> Value {
    json!([{"topic": topic.name(), "partition": 0, "from": 10, "to": to}])
}

#[tokio::test]
async fn a_commit_below_the_log_continues_at_the_oldest_record_and_the_response_names_the_gap() {
    let (topic, group) = group_behind_log(15).await;
    let session = topic.subscribe(latest_in(&group)).await;
    let mut cursor = session.subscribe_response["cursor"].clone();
    let poll = async |after: &Value| {
        session
            .poll(json!({"after": after, "max_records": 1}))
            .await
    };
    // The second poll is that of a client that has lost the first response.
    for polled in [poll(&cursor).await, poll(&cursor).await] {
        assert_eq!(partition_offsets(polled.records()), [(0, 15)]);
        assert_eq!(polled["gaps"], gap_up_to(&topic, 15));
        cursor = polled["cursor"].clone();
    }
    let next = poll(&cursor).await;
    assert_eq!(partition_offsets(next.records()), [(0, 16)]);
    assert_eq!(next.json.get("gaps"), None);
    session.delete().await;
}

#[tokio::test]
async fn a_gap_up_to_the_end_of_the_log_is_named_without_records_and_can_be_committed() {
    let (topic, group) = group_behind_log(20).await;
    let session = topic.subscribe(latest_in(&group)).await;
    let gaps = eventually(DEADLINE, "a response names the gap", async || {
        let polled = session.poll(json!({"timeout_ms": 200})).await;
        polled.json.get("gaps").cloned()
    })
    .await;
    assert_eq!(gaps, gap_up_to(&topic, 20));
    session.commit(()).await.expect(200);
    assert_eq!(session.committed().await, [(0, 20)].into());
    session.delete().await;
}

#[tokio::test]
async fn a_single_call_names_the_gap_too() {
    let (topic, group) = group_behind_log(15).await;
    let body = json!({"topic": topic.name(), "group_id": group, "timeout_ms": 30_000});
    let response = topic.client().call(Method::POST, "/consume", body).await;
    let response = response.expect(200);
    assert_eq!(response["messages"][0]["offset"], 15);
    assert_eq!(response["gaps"], gap_up_to(&topic, 15));
}

/// Ends the session, and removes the commits of its group in Kafka, as their expiry does.
async fn stop_until_commits_expire(topic: &TestTopic, session: TestSession) {
    session.delete().await;
    eventually(DEADLINE, "the group is empty and deleted", async || {
        topic.kafka().delete_group(session.group()).await
    })
    .await;
}

#[tokio::test]
async fn a_group_whose_commits_have_expired_skips_nothing_until_it_is_deleted() {
    let topic = TestTopic::create(1).await;
    let group = unique("group");
    let first = topic.subscribe(latest_in(&group)).await;
    stop_until_commits_expire(&topic, first).await;
    topic.write(0, 3).await;
    topic.kafka().add_partitions(topic.name(), 2).await.unwrap();
    // This needs a new client, because the shared one does not know the partition yet.
    let newcomer = TestKafka::connect(topic.kafka().bootstrap()).await.unwrap();
    let record = TestRecord::value("new").partition(1);
    newcomer.produce(topic.name(), [record]).await.unwrap();

    let second = topic.subscribe(latest_in(&group)).await;
    let mut read = partition_offsets(&second.read(4).await);
    read.sort_unstable();
    assert_eq!(read, [(0, 0), (0, 1), (0, 2), (1, 0)]);
    second.commit(()).await.expect(200);
    stop_until_commits_expire(&topic, second).await;

    let admin = TestNode::shared().await.admin();
    let path = format!("/api/groups/{group}");
    admin.call(Method::DELETE, &path, ()).await.expect(204);
    let third = topic.subscribe(latest_in(&group)).await;
    assert_eq!(third.positions().await, [(0, 3), (1, 1)].into());
    third.delete().await;
}

#[tokio::test]
async fn a_manual_assignment_skips_nothing_in_a_topic_whose_commit_has_expired() {
    let subscribed = TestTopic::create(1).await;
    let topic = TestTopic::create(2).await;
    let group = unique("group");
    let assign = async |partitions: &[i32]| {
        let session = subscribed.subscribe(latest_in(&group)).await;
        let body = json!({"topics": {topic.name(): partitions}});
        topic.client().assign(session.id(), body).await.expect(200);
        session
    };
    let first = assign(&[0]).await;
    let commit = json!({"offsets": {topic.name(): {"0": 0}}});
    first.commit(commit).await.expect(200);
    stop_until_commits_expire(&topic, first).await;
    topic.write(0, 3).await;
    topic.write(1, 3).await;

    let second = assign(&[0, 1]).await;
    let positions = topic.client().position(second.id()).await.expect(200);
    assert_eq!(positions["offsets"][topic.name()], json!({"0": 0, "1": 0}));
    second.delete().await;
}

#[tokio::test]
async fn latest_skips_nothing_in_a_topic_in_which_the_group_has_a_commit() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 2).await;
    topic.write(1, 2).await;
    let of_native = unique("group");
    let committing = topic.kafka().commit(&of_native, topic.name(), [(0, 2)]);
    committing.await.unwrap();
    let earlier = topic
        .subscribe(json!({"auto_offset_reset": "earliest"}))
        .await;
    let commit = json!({"offsets": {topic.name(): {"0": 2}}});
    earlier.commit(commit).await.expect(200);
    earlier.delete().await;

    for group in [&of_native, earlier.group()] {
        let session = topic.subscribe(latest_in(group)).await;
        assert_eq!(session.positions().await, [(0, 2), (1, 0)].into());
        session.delete().await;
    }
}
