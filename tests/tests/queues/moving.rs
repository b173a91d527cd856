//! Tests that a queue continues where a consumer group has stopped, and the other way round.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::{TestCluster, TestNode, TestQueue, TestTopic, eventually, unique};

use super::delivery_log::wait_for_alert;
use super::{DEADLINE, log_topic, new_queue, offsets, wait_for_description};
use crate::operations::Shell;

#[tokio::test]
async fn a_queue_takes_a_stopped_group_over_and_hands_it_back() {
    let (topic, _) = new_queue(1).await;
    topic.write(0, 6).await;
    let session = topic.subscribe(json!({})).await;
    session.read(6).await;
    let queue = TestQueue::named(topic.client(), session.group(), &[topic.name()]);
    let start = json!({"start": {"group": session.group()}});
    let refused = queue.configure(start.clone()).await;
    refused.expect_problem(409, "group_has_members");
    session.delete().await;
    let kafka = topic.kafka();
    eventually(DEADLINE, "the group is empty", async || {
        kafka.commit(queue.name(), topic.name(), [(0, 3)]).await
    })
    .await;

    let created = queue.configure(start.clone()).await.expect(200);
    assert_eq!(created["start"]["offsets"], json!({topic.name(): {"0": 3}}));
    let messages = queue.receive_count(3, json!({})).await;
    assert_eq!(offsets(&messages), [3, 4, 5]);
    queue.ack(&messages[1..]).await;
    let repeated = queue.configure(start).await.expect(200);
    assert_eq!(repeated["start"], created["start"]);
    queue.configure(json!({})).await.expect(200);

    topic.write(0, 2).await;
    let waiting = queue.post("hand-over", json!({})).await.expect(200);
    assert_eq!(waiting["complete"], false);
    assert_eq!(waiting["waiting_for"]["offset"], 3);
    assert_eq!(waiting["waiting_for"]["state"], "in_flight");
    queue.ack(&messages[..1]).await;
    assert_eq!(hand_over(&queue).await, json!({topic.name(): {"0": 6}}));
    assert_group_stays(&topic, &queue, 6).await;
}

/// Returns the committed offsets.
async fn hand_over(queue: &TestQueue) -> Value {
    eventually(DEADLINE, "the queue is handed over", async || {
        let result = queue.post("hand-over", json!({})).await.expect(200);
        (result["complete"] == true)
            .then(|| result["offsets"].clone())
            .ok_or(result)
    })
    .await
}

/// Checks that neither the deletion of a queue nor a leftover worker changes the offset of its group.
async fn assert_group_stays(topic: &TestTopic, queue: &TestQueue, offset: i64) {
    let kafka = topic.kafka();
    eventually(DEADLINE, "the delivery log is deleted", async || {
        let log = log_topic(queue.name());
        kafka
            .partition_count(&log)
            .await
            .is_ok_and(|count| count == 0)
    })
    .await;
    let leftover = queue.post("receive", queue.receive_body(&json!({}))).await;
    leftover.expect_problem(409, "consumer_group_exists");
    let committed = kafka.committed(queue.name(), topic.name()).await.unwrap();
    assert_eq!(committed, BTreeMap::from([(0, offset)]));
}

#[tokio::test]
async fn a_group_that_never_had_members_outlives_a_handover_and_a_takeover() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    queue.ack(&queue.receive_count(2, json!({})).await).await;
    hand_over(&queue).await;
    assert_group_stays(&topic, &queue, 2).await;
    let worker = queue.post("receive", queue.receive_body(&json!({}))).await;
    let worker = worker.expect_problem(409, "consumer_group_exists");
    assert!(worker.text.contains("stop its workers"), "{}", worker.text);

    let mut start = json!({"start": {"group": queue.name()}});
    let leftover = queue.configure(start.clone()).await;
    leftover.expect_problem(409, "consumer_group_exists");
    start["recover"] = json!(true);
    queue.configure(start).await.expect(200);
    topic.write(0, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    eventually(DEADLINE, "the queue has committed", async || {
        let committed = topic.kafka().committed(queue.name(), topic.name()).await;
        committed.is_ok_and(|offsets| offsets[&0] == 3)
    })
    .await;
    queue.delete().await.expect(204);
    assert_group_stays(&topic, &queue, 3).await;
}

#[tokio::test]
async fn a_consumer_in_the_group_of_a_queue_is_an_alert_and_prevents_a_handover() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let node = TestNode::builder().kafka(kafka).start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    topic.write(0, 3).await;
    let commit = async |offset| {
        let committed = kafka
            .commit(queue.name(), topic.name(), [(0, offset)])
            .await;
        committed.unwrap();
    };
    commit(1).await;
    let start = json!({"start": {"group": queue.name()}});
    queue.configure(start).await.expect(200);

    // A consumer with fixed partitions has never stopped.
    commit(2).await;
    wait_for_alert(&node, "has committed the offset 2").await;
    let admin = node.admin();
    let alerts = admin.call(Method::GET, "/api/alerts", ()).await.expect(200);
    let mut listed = alerts["alerts"].as_array().unwrap().iter();
    let alert = listed.find(|alert| alert["kind"] == "foreign_consumer");
    assert_eq!(alert.unwrap()["severity"], "critical");
    eventually(DEADLINE, "an event names the commit", async || {
        let path = "/api/events?kind=foreign_consumer";
        let events = admin.call(Method::GET, path, ()).await.expect(200);
        events.text.contains("has committed the offset 2")
    })
    .await;
    let refused = queue.post("hand-over", json!({})).await;
    refused.expect_problem(409, "group_has_members");

    let member = topic.subscribe(json!({"group_id": queue.name()})).await;
    member.read(1).await;
    queue.ack(&queue.receive_count(2, json!({})).await).await;
    wait_for_alert(&node, "is a member of").await;
    let refused = queue.post("hand-over", json!({})).await;
    let refused = refused.expect_problem(409, "group_has_members");
    assert!(refused.text.contains("is a member of"), "{}", refused.text);
    assert_eq!(queue.describe().await.expect(200)["paused"], false);
}

#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn a_handover_after_a_rollback_neither_repeats_nor_skips_a_retrying_job() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let node = TestNode::builder().kafka(kafka).start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    let name = queue.name();
    let settings = json!({"backoff_ms": 3_600_000, "max_backoff_ms": 3_600_000});
    queue.configure(settings).await.expect(200);
    topic.write(0, 2).await;
    let long = json!({"visibility_ms": 600_000});
    let messages = queue.receive_count(2, long).await;
    queue.finish("release", &messages[..1], json!({})).await;
    eventually(
        DEADLINE,
        "the commit has passed the retrying job",
        async || {
            let committed = kafka.committed(name, topic.name()).await;
            committed.is_ok_and(|offsets| offsets.get(&0) == Some(&1))
        },
    )
    .await;

    // The consumer skips the first job, and does the second, which fails at its worker.
    topic.write(0, 2).await;
    let consumer = topic.subscribe(json!({"group_id": name})).await;
    consumer.read(3).await;
    consumer.commit(()).await.expect(200);
    consumer.delete().await;
    queue.finish("release", &messages[1..], json!({})).await;
    wait_for_alert(&node, "foreign_consumer").await;
    eventually(3 * DEADLINE, "the error says where it began", async || {
        let refused = queue.post("hand-over", json!({})).await;
        let refused = refused.expect_problem(409, "group_has_members");
        refused.text.contains("previous commit: 1)")
    })
    .await;

    let shell = Shell(&node, None);
    let position = |offset: i64| format!("{}/0/{offset}", topic.name());
    let cancel = format!(
        "queues cancel {name} {} --until-offset 4 --yes",
        position(1)
    );
    shell.expect(&cancel, 0, "cancelled: 3").await;
    let command = format!("queues hand-over {name} --yes");
    shell.expect(&command, 1, &position(0)).await;
    queue.post("retry", json!({})).await.expect(200);
    let skipped = queue.receive_count(1, json!({})).await;
    assert_eq!(offsets(&skipped), [0]);
    queue.ack(&skipped).await;
    assert_eq!(hand_over(&queue).await, json!({topic.name(): {"0": 4}}));
}

#[tokio::test]
async fn a_reminder_behind_an_open_transaction_prevents_a_handover() {
    let (topic, queue) = new_queue(1).await;
    let settings = json!({"isolation_level": "read_committed"});
    queue.configure(settings).await.expect(200);
    let record = || TestRecord::value("v");
    let opening = topic
        .kafka()
        .open_transaction_with(topic.name(), [record()]);
    let transaction = opening.await.unwrap();
    let reminder = record().header("sluice-deliver-at", "2200-01-01T00:00:00Z");
    topic.produce([reminder]).await;

    let waiting = eventually(DEADLINE, "the handover names a message", async || {
        let result = queue.post("hand-over", json!({})).await.expect(200);
        assert_eq!(result["complete"], false);
        result["waiting_for"].is_object().then_some(result)
    })
    .await;

    assert_eq!(waiting["waiting_for"]["offset"], 1);
    assert_eq!(waiting["waiting_for"]["state"], "delayed");
    transaction.commit().await.unwrap();
}

#[tokio::test]
async fn a_handover_is_exact_although_owners_are_killed_at_a_gap_and_at_the_commit() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let proxy = RewritingProxy::start(topic.kafka().bootstrap()).unwrap();
    let cluster = TestCluster::builder(&proxy.bootstrap()).start().await;
    let queue = TestQueue::new(&cluster.client(0), &[topic.name()]);
    queue.configure(json!({})).await.expect(200);
    cluster.move_queue(queue.name(), 1).await;
    let long = json!({"visibility_ms": 600_000});
    let messages = queue.receive_count(3, long).await;
    queue.ack(&messages[1..]).await;
    let assert_waits_for_gap = async || {
        let waiting = eventually(DEADLINE, "an owner responds", async || {
            let response = queue.post("hand-over", json!({})).await;
            (response.status() == Some(200)).then(|| response.expect(200))
        })
        .await;
        assert_eq!(waiting["waiting_for"]["offset"], 0);
    };
    assert_waits_for_gap().await;

    cluster.kill(1).await;
    assert_waits_for_gap().await;
    queue.ack(&messages[..1]).await;
    cluster.restart(1).await;

    // This owner also has the request, so nobody is left to resume or delete the paused queue.
    cluster.move_queue(queue.name(), 2).await;
    let commit = proxy.hold_request(ApiKey::OffsetCommit, "handed_over");
    let at_owner = queue.through(&cluster.client(2));
    let killing = async {
        commit.wait_until_held().await;
        cluster.kill(2).await;
    };
    let (interrupted, ()) = tokio::join!(at_owner.post("hand-over", json!({})), killing);
    assert_eq!(interrupted.status(), None);
    commit.deliver().await;
    wait_for_description(&queue, "depth", 2).await;
    let received = queue.post("receive", json!({"timeout_ms": 500})).await;
    assert_eq!(received.expect(200)["messages"], json!([]));

    assert_eq!(hand_over(&queue).await, json!({topic.name(): {"0": 3}}));
    assert_group_stays(&topic, &queue, 3).await;
}

#[tokio::test]
async fn a_takeover_needs_no_offset_for_an_empty_partition_and_takes_given_ones_for_others() {
    let (topic, queue) = new_queue(3).await;
    topic.write(0, 2).await;
    topic.write(1, 2).await;
    let kafka = topic.kafka();
    let committed = kafka.commit(queue.name(), topic.name(), [(0, 1)]).await;
    committed.unwrap();
    let mut body = json!({"start": {"group": queue.name()}});
    let refused = queue.configure(body.clone()).await.expect(422);
    assert!(
        refused.text.contains("1 of the partitions"),
        "{}",
        refused.text
    );

    body["start"]["offsets"] = json!({topic.name(): {"0": 0, "1": 2}});
    let created = queue.configure(body).await.expect(200);

    let expected = json!({topic.name(): {"0": 1, "1": 2, "2": 0}});
    assert_eq!(created["start"]["offsets"], expected);
}

#[tokio::test]
async fn a_start_by_time_leaves_out_earlier_records_behind_an_open_transaction() {
    let (topic, queue) = new_queue(1).await;
    let record = |time| TestRecord::value("v").timestamp(time);
    let kafka = topic.kafka();
    let transaction = kafka
        .open_transaction_with(topic.name(), [record(1_000)])
        .await;
    let transaction = transaction.unwrap();
    topic.produce([2_000, 3_000].map(record)).await;

    let start = json!({"start": {"timestamp": "1970-01-01T00:00:02.5Z"}});
    queue.configure(start).await.expect(200);
    transaction.commit().await.unwrap();

    assert_eq!(offsets(&queue.receive_count(1, json!({})).await), [2]);
}

#[tokio::test]
async fn a_queue_starts_at_a_time_or_at_offsets_and_never_guesses() {
    let (topic, queue) = new_queue(2).await;
    let record = |time| TestRecord::value("v").partition(0).timestamp(time);
    topic.produce([1_000, 2_000, 3_000].map(record)).await;

    let unknown = queue.configure(json!({"start": {"group": unique("none")}}));
    unknown.await.expect_problem(404, "group_not_found");
    for start in [
        json!({"offsets": {topic.name(): {"1": 0}}}),
        json!({"offsets": {topic.name(): {"0": 4, "1": 0}}}),
        json!({"offsets": {topic.name(): {"0": 1, "1": 0}, "other": {"0": 0}}}),
        json!({"timestamp": 2_000, "group": "billing"}),
    ] {
        let refused = queue.configure(json!({"start": start})).await;
        assert_eq!(
            refused.expect(422)["errors"][0]["field"],
            "start",
            "{start}"
        );
    }
    let missing = queue.describe().await;
    missing.expect_problem(404, "queue_not_found");

    let at_time = json!({"start": {"timestamp": "1970-01-01T00:00:01.5Z"}});
    queue.configure(at_time).await.expect(200);
    assert_eq!(offsets(&queue.receive_count(2, json!({})).await), [1, 2]);
    let at_offsets = json!({"start": {"offsets": {topic.name(): {"0": 2}}}});
    queue.configure(at_offsets.clone()).await.expect(422);
    let other = TestQueue::new(topic.client(), &[topic.name()]);
    other.configure(at_offsets.clone()).await.expect(200);
    other.configure(at_offsets).await.expect(200);
    assert_eq!(offsets(&other.receive_count(1, json!({})).await), [2]);
}
