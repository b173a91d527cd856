//! Tests that a queue continues where a consumer group has stopped, and the other way round.

use std::collections::BTreeMap;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestQueue, eventually, unique};

use super::{DEADLINE, log_topic, new_queue, offsets};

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

    queue.post("pause", json!({})).await.expect(204);
    topic.write(0, 2).await;
    for (offset, in_flight, repeated) in [(3, 1, 2), (6, 0, 0)] {
        let committed = queue.post("commit", json!({})).await.expect(200);
        let expected = json!({
            "offsets": {topic.name(): {"0": offset}},
            "in_flight": in_flight, "repeated": repeated, "skipped": 0,
        });
        assert_eq!(committed.json, expected);
        queue.finish("ack", &messages[..1], json!({})).await;
    }
    queue.delete().await.expect(204);
    eventually(DEADLINE, "the delivery log is deleted", async || {
        let log = log_topic(queue.name());
        kafka.partition_count(&log).await.is_ok_and(|it| it == 0)
    })
    .await;
    let committed = kafka.committed(queue.name(), topic.name()).await.unwrap();
    assert_eq!(committed, BTreeMap::from([(0, 6)]));
}

#[tokio::test]
async fn a_queue_starts_at_a_time_or_at_offsets_and_never_guesses() {
    let (topic, queue) = new_queue(2).await;
    let record = |time| TestRecord::value("v").partition(0).timestamp(time);
    topic.produce([1_000, 2_000, 3_000].map(record)).await;
    let partial = unique("partial");
    let kafka = topic.kafka();
    let committed = kafka.commit(&partial, topic.name(), [(0, 1)]).await;
    committed.unwrap();

    let unknown = queue.configure(json!({"start": {"group": unique("none")}}));
    unknown.await.expect_problem(404, "group_not_found");
    for start in [
        json!({"group": partial}),
        json!({"offsets": {topic.name(): {"0": 1}}}),
        json!({"offsets": {topic.name(): {"0": 4, "1": 0}}}),
        json!({"offsets": {topic.name(): {"0": 1, "1": 0}, "other": {"0": 0}}}),
        json!({"timestamp": 2_000, "group": partial}),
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
    let at_offsets = json!({"start": {"offsets": {topic.name(): {"0": 2, "1": 0}}}});
    queue.configure(at_offsets.clone()).await.expect(422);
    let other = TestQueue::new(topic.client(), &[topic.name()]);
    other.configure(at_offsets).await.expect(200);
    assert_eq!(offsets(&other.receive_count(1, json!({})).await), [2]);
}
