//! Tests messages that are rejected or delivered too often.

use serde_json::json;
use sluice_tests::kafka::{StoredRecord, TestRecord};
use sluice_tests::queue::ReceiptOutcome::Confirmed;
use sluice_tests::{SeededRng, TestKafka, TestNode, TestQueue, TestTopic, eventually, unique};

use super::{
    DEADLINE, letter_topic, new_queue, offsets, reject_next, wait_for_description,
    wait_for_letters, wait_until_copied,
};
use crate::errors::invalid_fields;

async fn create_letter_topic(topic: &TestTopic, setting: (&str, &str)) -> String {
    let letters = unique("letters");
    let settings = [setting];
    let created = topic.kafka().create_topic_with(&letters, 1, &settings);
    created.await.unwrap();
    letters
}

/// Waits until a topic has one dead letter, and returns it.
async fn first_letter(topic: &TestTopic, letters: &str) -> StoredRecord {
    wait_for_letters(topic, letters, 1).await.remove(0)
}

/// Returns text of this length that loses less than a quarter when it is compressed.
fn random_text(length: usize) -> Vec<u8> {
    let mut rng = SeededRng::from_env();
    (0..length).map(|_| b' ' + rng.below(95) as u8).collect()
}

fn text_headers(letter: &StoredRecord) -> Vec<(&str, &str)> {
    fn text(value: &Option<Vec<u8>>) -> &str {
        std::str::from_utf8(value.as_deref().unwrap_or_default()).unwrap()
    }
    let headers = letter.headers.iter();
    headers
        .map(|(name, value)| (name.as_str(), text(value)))
        .collect()
}

#[tokio::test]
async fn a_record_with_an_unreadable_time_is_a_dead_letter_until_it_is_redriven() {
    let (topic, queue) = new_queue(1).await;
    let at = |time: &[u8]| {
        TestRecord::value("v")
            .key("k")
            .header("sluice-deliver-at", time)
    };
    let records = [
        at(b"4000000000000.5"),
        at(br#""2096-10-02T07:06:40.000+00:00""#),
        at(&4_000_000_000_000_i64.to_be_bytes()),
        TestRecord::value("now").key("k"),
    ];
    topic.produce(records).await;
    let messages = queue.receive_count(1, json!({"order": "key"})).await;
    assert_eq!(offsets(&messages), [3]);
    queue.ack(&messages).await;
    wait_for_description(&queue, "delayed", 2).await;

    let mut letter = first_letter(&topic, &letter_topic(&queue)).await;
    letter.headers.retain(|(name, _)| name == "sluice-detail");
    let (_, detail) = text_headers(&letter)[0];
    assert!(detail.starts_with("sluice-deliver-at must be"), "{detail}");
    queue
        .post("redrive", json!({"all": true}))
        .await
        .expect(200);
    assert_eq!(offsets(&queue.receive_count(1, json!({})).await), [2]);
}

#[tokio::test]
async fn a_rejected_message_becomes_a_dead_letter_with_all_its_parts() {
    let (topic, queue) = new_queue(1).await;
    let record = TestRecord::value([0, 255])
        .key([254])
        .header("h", "1")
        .header("h", "2")
        .null_header("none")
        .timestamp(5);
    topic.produce([record]).await;
    let messages = queue.receive_count(1, json!({})).await;
    let reason = json!({"reason": "größer als erlaubt"});
    assert_eq!(queue.finish("reject", &messages, reason).await, [Confirmed]);

    let letter = &first_letter(&topic, &letter_topic(&queue)).await;
    assert_eq!(letter.key.as_deref(), Some(&[254][..]));
    assert_eq!(letter.value.as_deref(), Some(&[0, 255][..]));
    let expected = [
        ("h", "1"),
        ("h", "2"),
        ("none", ""),
        ("sluice-queue", queue.name()),
        ("sluice-reason", "rejected"),
        ("sluice-detail", "größer als erlaubt"),
        ("sluice-topic", topic.name()),
        ("sluice-partition", "0"),
        ("sluice-offset", "0"),
        ("sluice-timestamp", "5"),
        ("sluice-delivery-count", "1"),
    ];
    let mut headers = text_headers(letter);
    assert_eq!(headers.pop().unwrap().0, "sluice-signature");
    assert_eq!(headers.remove(9).0, "sluice-source");
    assert_eq!(headers, expected);
    assert_eq!(letter.headers[2].1, None);
}

/// Rejects the only message of a queue, and checks that its dead letter has its key and its value.
async fn expect_whole_letter(topic: &TestTopic, queue: &TestQueue, letters: &str) {
    reject_next(queue, 1).await;
    let letter = first_letter(topic, letters).await;
    let original = topic
        .kafka()
        .read_all(topic.name())
        .await
        .unwrap()
        .remove(0);
    // `assert_eq!` would print megabytes.
    assert!(letter.key == original.key, "the key has changed");
    assert!(letter.value == original.value, "the value has changed");
}

#[tokio::test]
async fn a_message_that_fits_its_topic_only_compressed_fits_as_a_dead_letter() {
    let (topic, queue) = new_queue(1).await;
    let record = TestRecord::value("x".repeat(1_900_000));
    topic.produce_compressed([record]).await;
    expect_whole_letter(&topic, &queue, &letter_topic(&queue)).await;
}

#[tokio::test]
async fn a_message_with_the_largest_key_fits_as_a_dead_letter() {
    let (topic, queue) = new_queue(1).await;
    let record = TestRecord::value("v").key(random_text(1_048_400));
    topic.produce([record]).await;
    expect_whole_letter(&topic, &queue, &letter_topic(&queue)).await;
}

#[tokio::test]
async fn a_message_of_a_topic_with_a_raised_limit_fits_as_a_dead_letter() {
    let limit = ("max.message.bytes", "10000000");
    let topic = TestTopic::create_with(1, &[limit]).await;
    let record = TestRecord::value(random_text(2_000_000));
    topic.produce([record]).await;
    let [chosen, created, raised] =
        [(); 3].map(|()| TestQueue::new(topic.client(), &[topic.name()]));

    let letters = create_letter_topic(&topic, limit).await;
    let configured = chosen.configure(json!({"dead_letter_topic": letters}));
    configured.await.expect(200);
    expect_whole_letter(&topic, &chosen, &letters).await;
    expect_whole_letter(&topic, &created, &letter_topic(&created)).await;
    // This topic exists already, with Kafka's default limit.
    let letters = letter_topic(&raised);
    topic.kafka().create_topic(&letters, 1).await.unwrap();
    expect_whole_letter(&topic, &raised, &letters).await;
}

#[tokio::test]
async fn a_message_that_is_delivered_too_often_becomes_a_dead_letter() {
    let (topic, queue) = new_queue(1).await;
    let letters = unique("letters");
    let options = json!({"max_deliveries": 2, "dead_letter_topic": letters});
    queue.configure(options).await.expect(200);
    topic.write(0, 1).await;
    for reason in ["first", "last"] {
        let messages = queue.receive_count(1, json!({})).await;
        queue
            .finish("release", &messages, json!({"reason": reason}))
            .await;
    }
    // The next message comes, and this one does not.
    topic.write(0, 1).await;
    assert_eq!(offsets(&queue.receive_count(1, json!({})).await), [1]);
    let letter = first_letter(&topic, &letters).await;
    assert_eq!(letter.text(), "value 0");
    let headers = text_headers(&letter);
    assert!(headers.contains(&("sluice-reason", "max_deliveries")));
    assert!(headers.contains(&("sluice-delivery-count", "2")));
    assert!(headers.contains(&("sluice-detail", "last")));
}

#[tokio::test]
async fn an_open_dead_letter_raises_the_retention_of_an_existing_topic() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let queue = TestQueue::new(topic.client(), &[topic.name()]);
    let kafka = topic.kafka();
    let letters = letter_topic(&queue);
    let an_hour = [("retention.ms", "3600000")];
    kafka
        .create_topic_with(&letters, 1, &an_hour)
        .await
        .unwrap();
    topic.write(0, 1).await;

    reject_next(&queue, 1).await;

    eventually(DEADLINE, "the retention is a week longer", async || {
        kafka.topic_setting(&letters, "retention.ms").await == "608400000"
    })
    .await;
}

#[tokio::test]
async fn a_deleted_dead_letter_topic_is_created_again() {
    let (topic, queue) = new_queue(1).await;
    queue.configure(json!({})).await.expect(200);
    let letters = letter_topic(&queue);
    topic.kafka().delete_topic(&letters).await.unwrap();
    topic.write(0, 1).await;
    reject_next(&queue, 1).await;
    assert_eq!(first_letter(&topic, &letters).await.text(), "value 0");
}

#[tokio::test]
async fn a_dead_letter_that_cannot_be_written_stops_nothing_and_waits_for_another_topic() {
    let (topic, queue) = new_queue(1).await;
    let too_small = create_letter_topic(&topic, ("max.message.bytes", "10")).await;
    let options = json!({"dead_letter_topic": too_small});
    queue.configure(options).await.expect(200);
    topic.write(0, 2).await;
    reject_next(&queue, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    let error = eventually(DEADLINE, "the error is shown", async || {
        let shown = wait_for_description(&queue, "unwritten_dead_letters", 1).await;
        shown["dead_letter_error"].as_str().map(str::to_owned)
    })
    .await;
    assert!(error.contains("max.message.bytes"), "{error}");
    let listed = queue.get("dead-letters").await.expect(200);
    let all = json!({"all": true});
    let redriven = queue.post("redrive", all.clone()).await.expect(200);
    let discarded = queue.post("discard", all).await.expect(200);
    for response in [listed, redriven, discarded] {
        assert_eq!(response["complete"], false, "{}", response.json);
        assert_eq!(response["unwritten"], 1, "{}", response.json);
    }

    queue.configure(json!({})).await.expect(200);
    let letter = first_letter(&topic, &letter_topic(&queue)).await;
    assert_eq!(letter.text(), "value 0");
    assert!(text_headers(&letter).contains(&("sluice-delivery-count", "1")));
    let shown = wait_for_description(&queue, "unwritten_dead_letters", 0).await;
    assert_eq!(shown["dead_letter_error"], json!(null));
}

#[tokio::test]
async fn a_dead_letter_topic_that_kafka_does_not_create_is_named() {
    let (_topic, queue) = new_queue(1).await;
    let letters = unique("letters.v1");
    let options = json!({"dead_letter_topic": letters});
    queue.configure(options).await.expect(200);
    // Kafka creates no topic whose name differs from another one only in `.` and `_`.
    let colliding = letters.replace('.', "_");
    let options = json!({"dead_letter_topic": colliding});
    let refused = queue.configure(options).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(invalid_fields(&refused), ["dead_letter_topic"]);
    assert!(refused.str_field("detail").contains(&letters));
}

#[tokio::test]
async fn a_compacted_topic_is_refused_for_dead_letters() {
    let (topic, queue) = new_queue(1).await;
    let compacted = create_letter_topic(&topic, ("cleanup.policy", "compact,delete")).await;
    let options = json!({"dead_letter_topic": compacted});
    let refused = queue.configure(options).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(invalid_fields(&refused), ["dead_letter_topic"]);
}

#[tokio::test]
async fn a_message_whose_topic_was_deleted_becomes_a_whole_dead_letter() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    let messages = queue.receive_count(1, json!({})).await;
    wait_until_copied(&topic, &queue).await;
    topic.kafka().delete_topic(topic.name()).await.unwrap();
    queue.finish("reject", &messages, json!({})).await;
    let letter = first_letter(&topic, &letter_topic(&queue)).await;
    assert_eq!(letter.text(), "value 0");
}
