//! Tests queues that are created, changed and deleted.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceiptOutcome::Confirmed;
use sluice_tests::{TestKafka, TestNode, TestQueue, TestTopic, eventually, unique};

use super::{
    DEADLINE, delivery_counts, log_topic, new_queue, offsets, receive_during, wait_for_description,
};

#[tokio::test]
async fn a_queue_is_configured_and_described() {
    let (topic, queue) = new_queue(1).await;
    let letters = format!("{}.dead-letters", queue.name());
    let configured = queue.configure(json!({})).await.expect(200);
    let mut defaults = json!({
        "queue": queue.name(), "topics": [topic.name()], "start": "earliest",
        "isolation_level": "read_committed", "max_deliveries": 300, "dead_letter_topic": letters,
        "backoff_ms": 1_000, "max_backoff_ms": 300_000, "retry_window_ms": 87_511_000, "alert_after_ms": 300_000,
        "depth": 0, "in_flight": 0, "redelivered": 0, "delayed": 0, "waiting": 0, "oldest_in_flight": null,
        "unwritten_dead_letters": 0, "dead_letter_error": null, "order": "none", "node": configured["node"],
        "stalled_ms": null, "kafka_error": null, "blocked": 0, "blocked_keys": [], "lost": 0, "push": null,
    });
    let at_rest = json!({
        "paused": false, "retrying": 0, "stuck_count": 0, "stuck": [], "oldest_waiting_ms": null,
        "tenant_header": null, "tenants": [], "read_ahead_limited": false, "compacted": 0,
        "rate_per_second": null, "max_in_flight": null, "tenant_rate_per_second": null,
        "tenant_max_in_flight": null, "limited_by": [], "workable": 0, "etag": configured["etag"],
    });
    defaults
        .as_object_mut()
        .unwrap()
        .extend(at_rest.as_object().unwrap().clone());
    for (member, value) in defaults.as_object().unwrap() {
        assert_eq!(configured[member.as_str()], *value, "{member}");
    }
    // Kafka may need a moment to count the messages of a new topic.
    defaults["dead_letters"] = json!(0);
    let shown = wait_for_description(&queue, "dead_letters", 0).await;
    assert_eq!(shown, defaults);

    topic.write(0, 2).await;
    let messages = queue.receive_count(2, json!({})).await;
    queue.ack(&messages[..1]).await;
    let shown = queue.describe().await.expect(200);
    let oldest = &shown["oldest_in_flight"];
    assert_eq!(oldest["topic"], topic.name());
    assert_eq!(
        (&oldest["partition"], &oldest["offset"]),
        (&json!(0), &json!(1))
    );
    assert_eq!(oldest["delivery_count"], 1);
}

#[tokio::test]
async fn workers_keep_their_messages_when_the_queue_is_changed() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    let messages = queue.receive_count(1, json!({})).await;
    let options = json!({"max_deliveries": 7, "isolation_level": "read_uncommitted"});
    let changed = queue.configure(options).await.expect(200);
    assert_eq!(changed["max_deliveries"], 7);
    // This request needs the new configuration, so the node has applied it.
    assert_eq!(queue.receive(json!({"timeout_ms": 0})).await, []);
    let extended = queue.finish("extend", &messages, json!({})).await;
    assert_eq!(extended, [Confirmed]);

    let other = TestTopic::create(1).await;
    let topics = json!({"topics": [topic.name(), other.name()]});
    queue.configure(topics).await.expect(200);
    other.write(0, 1).await;
    // This worker names only the first topic.
    let added = queue.receive_count(1, json!({})).await;
    assert_eq!(added[0].topic, other.name());
    queue.ack(&[messages, added].concat()).await;
}

#[tokio::test]
async fn the_depth_leaves_out_a_topic_that_was_taken_out() {
    let kept = TestTopic::create(1).await;
    let removed = TestTopic::create(1).await;
    let queue = TestQueue::new(kept.client(), &[kept.name(), removed.name()]);
    removed.write(0, 4).await;
    // One is done, one is available again, and two were never delivered.
    let messages = queue.receive_count(2, json!({})).await;
    queue.ack(&messages[..1]).await;
    queue.finish("release", &messages[1..], json!({})).await;
    kept.write(0, 1).await;
    wait_for_description(&queue, "depth", 4).await;

    let topics = json!({"topics": [kept.name()]});
    queue.configure(topics.clone()).await.expect(200);
    wait_for_description(&queue, "depth", 1).await;
    let messages = queue.receive_count(1, topics).await;
    assert_eq!(messages[0].topic, kept.name());
    queue.ack(&messages).await;
    wait_for_description(&queue, "depth", 0).await;
}

#[tokio::test]
async fn the_same_configuration_again_restores_it_in_kafka() {
    let (topic, queue) = new_queue(1).await;
    queue.configure(json!({})).await.expect(200);
    let letters = format!("{}.dead-letters", queue.name());
    topic.kafka().delete_topic(&letters).await.unwrap();
    queue.configure(json!({})).await.expect(200);
    eventually(DEADLINE, "the topic exists again", async || {
        let partitions = topic.kafka().partition_count(&letters).await.unwrap();
        (partitions > 0).then_some(()).ok_or(partitions)
    })
    .await;
}

#[tokio::test]
async fn a_queue_can_start_with_new_messages() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 3).await;
    queue
        .configure(json!({"start": "latest"}))
        .await
        .expect(200);
    // These are written before the first request of a worker, one of them to a new partition.
    topic.write(0, 1).await;
    let kafka = topic.kafka();
    kafka.add_partitions(topic.name(), 2).await.unwrap();
    // This needs a producer that does not remember the topic with one partition.
    let producer = TestKafka::connect(kafka.bootstrap()).await.unwrap();
    let record = TestRecord::value("new").partition(1);
    producer.produce(topic.name(), [record]).await.unwrap();
    let messages = queue.receive_count(2, json!({})).await;
    assert_eq!(offsets(&messages), [3, 0]);
}

#[tokio::test]
async fn the_start_latest_skips_nothing_of_a_topic_that_is_created_again() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    queue
        .configure(json!({"start": "latest"}))
        .await
        .expect(200);
    topic.write(0, 3).await;
    wait_for_description(&queue, "depth", 3).await;
    topic.recreate(1).await;
    let mut missing = vec!["first", "second"];
    topic
        .produce(missing.iter().map(|it| TestRecord::value(*it)))
        .await;

    // Old messages that the queue still has in memory are delivered, and the others are lost.
    let mut delivered = 0;
    eventually(
        DEADLINE,
        "each message is delivered or counted",
        async || {
            for message in queue.receive(json!({"timeout_ms": 200})).await {
                missing.retain(|it| message.value.as_deref() != Some(it));
                delivered += 1;
            }
            let lost = queue.describe().await.expect(200)["lost"].clone();
            let is_complete = missing.is_empty() && lost == 5 - delivered;
            is_complete
                .then_some(())
                .ok_or(format!("{missing:?}, {delivered} delivered, {lost} lost"))
        },
    )
    .await;

    let position = json!({"topic": topic.name(), "partition": 0, "offset": 0});
    let refused = queue.post("cancel", position).await;
    refused.expect_problem(409, "ambiguous_position");
}

#[tokio::test]
async fn each_record_of_a_topic_that_is_created_again_comes_once_and_the_old_ones_count_as_lost() {
    const OLD: usize = 8_000;
    const NEW: usize = 9_000;
    let (topic, queue) = new_queue(1).await;
    let records = |generation: &'static str, count: usize| {
        (0..count).map(move |number| {
            let value = format!("{generation} {number:2000}");
            TestRecord::value(value).key((number % 1_000).to_string())
        })
    };
    topic.produce(records("old", OLD)).await;
    queue
        .ack(&queue.receive_count(10, json!({"order": "key"})).await)
        .await;

    topic.recreate(1).await;
    topic.produce(records("new", NEW)).await;

    // Old messages that the queue still has in memory are delivered.
    let mut old = 10;
    let mut new = BTreeSet::new();
    eventually(
        3 * DEADLINE,
        "each message is delivered or counted",
        async || {
            let messages = queue
                .receive(json!({"max_records": 1_000, "timeout_ms": 200}))
                .await;
            for message in &messages {
                if message.value.as_ref().unwrap().starts_with("old") {
                    old += 1;
                    continue;
                }
                let offset = message.offset;
                assert!(
                    offset < 1_000 || new.contains(&(offset - 1_000)),
                    "{offset} is early"
                );
                assert!(new.insert(offset), "{offset} came again");
            }
            if !messages.is_empty() {
                queue.ack(&messages).await;
            }
            let lost = queue.describe().await.expect(200)["lost"].clone();
            let is_complete = new.len() == NEW && lost == OLD - old;
            is_complete
                .then_some(())
                .ok_or(format!("{old} old, {} new, {lost} lost", new.len()))
        },
    )
    .await;
}

#[tokio::test]
async fn the_start_latest_begins_in_an_added_topic_with_the_response() {
    let (topic, queue) = new_queue(1).await;
    queue
        .configure(json!({"start": "latest"}))
        .await
        .expect(200);
    topic.write(0, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    let added = TestTopic::create(1).await;
    added.write(0, 3).await;
    let both = TestQueue::named(topic.client(), queue.name(), &[topic.name(), added.name()]);
    both.configure(json!({"start": "latest"})).await.expect(200);
    added.write(0, 1).await;
    let messages = both.receive_count(1, json!({})).await;
    assert_eq!(offsets(&messages), [3]);
    both.ack(&messages).await;

    // A topic that comes back continues where it was.
    queue
        .configure(json!({"start": "latest"}))
        .await
        .expect(200);
    added.write(0, 1).await;
    both.configure(json!({"start": "latest"})).await.expect(200);
    assert_eq!(offsets(&both.receive_count(1, json!({})).await), [4]);
}

#[tokio::test]
async fn no_consumer_group_takes_the_name_of_a_queue_without_workers() {
    for start in ["earliest", "latest"] {
        let (topic, queue) = new_queue(1).await;
        queue.configure(json!({"start": start})).await.expect(200);
        let body = json!({"group_id": queue.name(), "topics": [topic.name()]});
        let refused = topic.client().subscribe(body).await;
        refused.expect_problem(409, "inconsistent_group_protocol");
        let path = format!("/api/groups/{}/reset-offsets", queue.name());
        let target = json!({"offsets": {topic.name(): {"0": 0}}, "create": true});
        let refused = TestNode::shared()
            .await
            .admin()
            .call(Method::POST, &path, target)
            .await;
        refused.expect_problem(409, "group_has_members");
    }
}

#[tokio::test]
async fn the_topics_of_sluice_do_not_exist_for_clients() {
    let (topic, _) = new_queue(1).await;
    let client = topic.client();
    let own = unique("__sluice-deliveries-queue");
    topic.kafka().create_topic(&own, 1).await.unwrap();
    let queue = TestQueue::new(client, &[&own]);
    let post = |path, body| client.call(Method::POST, path, body);
    for refused in [
        client
            .produce(&own, &[], json!({"records": [{"value": 1}]}))
            .await,
        post("/produce", json!({"topic": own, "message": 1})).await,
        post(
            "/consume",
            json!({"topic": own, "group_id": unique("g"), "timeout": 0}),
        )
        .await,
        client
            .call(Method::GET, &format!("/messages/{own}"), ())
            .await,
        client
            .subscribe(json!({"group_id": unique("g"), "topics": [own]}))
            .await,
        queue.configure(json!({})).await,
        queue.post("receive", queue.receive_body(&json!({}))).await,
    ] {
        let refused = refused.expect_problem(404, "topic_not_found");
        assert_eq!(refused["topics"], json!([own]));
    }
}

#[tokio::test]
async fn records_that_kafka_deletes_before_they_are_read_count_as_lost() {
    let (topic, queue) = new_queue(1).await;
    queue.configure(json!({})).await.expect(200);
    topic.write(0, 10).await;
    wait_for_description(&queue, "depth", 10).await;

    topic
        .kafka()
        .delete_records(topic.name(), 0, 7)
        .await
        .unwrap();

    assert_eq!(wait_for_description(&queue, "lost", 7).await["depth"], 3);
    assert_eq!(offsets(&queue.receive_count(3, json!({})).await), [7, 8, 9]);
}

#[tokio::test]
async fn the_group_of_a_queue_has_its_first_unfinished_offset() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 3).await;
    let messages = queue
        .receive_count(3, json!({"visibility_ms": 600_000}))
        .await;

    queue.ack(&[messages[0].clone(), messages[2].clone()]).await;

    eventually(DEADLINE, "the offset is committed", async || {
        let committed = topic
            .kafka()
            .committed(queue.name(), topic.name())
            .await
            .unwrap();
        (committed == [(0, 1)].into())
            .then_some(())
            .ok_or(committed)
    })
    .await;
}

#[tokio::test]
async fn a_delivery_log_of_a_later_version_stops_its_queue() {
    let (topic, queue) = new_queue(1).await;
    let kafka = topic.kafka();
    let log = log_topic(queue.name());
    kafka.create_topic(&log, 3).await.unwrap();
    let record = TestRecord::value([2, 0]).partition(0);
    kafka.produce(&log, [record]).await.unwrap();

    let body = queue.receive_body(&json!({"timeout_ms": 60_000}));
    let refused = queue.post("receive", body).await;

    let refused = refused.expect_problem(503, "delivery_log_unusable");
    assert!(refused.str_field("detail").contains("version 2"));
    queue.delete().await.expect(204);
    queue.configure(json!({})).await.expect(200);
}

#[tokio::test]
async fn a_deleted_queue_is_gone_and_can_begin_again() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 3).await;
    let messages = queue.receive_count(3, json!({})).await;
    queue.ack(&messages[..1]).await;
    let delay = json!({"delay_ms": 600_000});
    queue.finish("release", &messages[1..2], delay).await;
    let delete = async {
        queue.delete().await.expect(204);
    };
    assert_eq!(receive_during(&queue, delete).await, []);
    queue
        .describe()
        .await
        .expect_problem(404, "queue_not_found");
    queue.delete().await.expect_problem(404, "queue_not_found");
    let without_topics = queue.post("receive", json!({})).await;
    without_topics.expect_problem(404, "queue_not_found");
    let with_topics = queue.post("receive", queue.receive_body(&json!({}))).await;
    with_topics.expect_problem(404, "queue_not_found");

    queue.configure(json!({})).await.expect(200);
    let again = queue.receive_count(3, json!({})).await;
    assert_eq!(offsets(&again), [0, 1, 2]);
    assert_eq!(delivery_counts(&again), [1, 1, 1]);
}

#[tokio::test]
async fn all_queues_are_listed_by_name_with_their_topics() {
    let (topic, queue) = new_queue(1).await;
    queue.configure(json!({})).await.expect(200);
    let list = async || {
        let listed = topic.client().call(Method::GET, "/api/queues", ()).await;
        let listed = listed.expect(200)["queues"].clone();
        let name_and_topics = |it: &Value| json!({"queue": it["queue"], "topics": it["topics"]});
        Vec::from_iter(listed.as_array().unwrap().iter().map(name_and_topics))
    };
    let listed = list().await;
    let expected = json!({"queue": queue.name(), "topics": [topic.name()]});
    assert!(listed.contains(&expected), "{listed:?}");
    assert!(listed.is_sorted_by_key(|queue| queue["queue"].as_str()));
    queue.delete().await.expect(204);
    assert!(!list().await.contains(&expected));
}

#[tokio::test]
async fn a_queue_has_one_name_and_one_list_of_topics() {
    let (topic, queue) = new_queue(1).await;
    let missing = unique("missing");
    let nowhere = TestQueue::new(topic.client(), &[topic.name(), &missing]);
    for refused in [
        nowhere.configure(json!({})).await,
        nowhere
            .post("receive", nowhere.receive_body(&json!({})))
            .await,
    ] {
        let refused = refused.expect_problem(404, "topic_not_found");
        assert_eq!(refused["topics"], json!([missing]));
    }
    nowhere
        .describe()
        .await
        .expect_problem(404, "queue_not_found");

    queue.configure(json!({})).await.expect(200);
    let others = json!({"topics": [unique("other")], "timeout_ms": 0});
    let refused = queue.post("receive", others).await;
    refused.expect_problem(409, "queue_exists");

    let session = topic.subscribe(json!({})).await;
    let path = format!("/api/queues/{}", session.group());
    let body = queue.receive_body(&json!({}));
    let refused = topic.client().call(Method::PUT, &path, body).await;
    refused.expect_problem(409, "consumer_group_exists");
}
