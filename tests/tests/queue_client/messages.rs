//! Tests the actions of clients on the messages of a queue.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::producer::{FutureProducer, FutureRecord};
use sluice_queues::{Action, Outcome};
use sluice_tests::TestKafka;
use sluice_tests::kafka::TestRecord;
use tokio::time::Instant;

use super::{DEADLINE, QueueClient, VISIBILITY, values};

const SECOND: Duration = Duration::from_secs(1);

// INV-300
#[tokio::test(flavor = "multi_thread")]
async fn messages_come_until_they_are_acknowledged() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 0).await;
    let record = TestRecord::value("a")
        .key("k")
        .header("type", "job")
        .timestamp(5);
    let others = ["b", "c"].map(TestRecord::value);
    kafka
        .produce(client.topic(), [record].into_iter().chain(others))
        .await
        .unwrap();

    let messages = client.receive_all(3).await;
    let first = &messages[0].1;
    assert_eq!(
        (first.offset.get(), first.timestamp, first.delivery_count),
        (0, 5, 1)
    );
    assert_eq!(first.key.as_deref(), Some(b"k".as_slice()));
    assert_eq!(first.headers, [("type".into(), Some("job".into()))]);
    assert_eq!(client.queues.local_status(&client.queue.name).open, 3);

    client.acknowledge(&messages[..1]).await;
    let outcomes = client
        .finish(&messages[1..], Action::Release(Duration::ZERO))
        .await;
    assert_eq!(outcomes, [Outcome::Confirmed; 2]);
    let again = client.receive_all(2).await;
    assert_eq!(values(&again), ["b", "c"]);
    assert!(again.iter().all(|(_, message)| message.delivery_count == 2));
    client.acknowledge(&again).await;

    // Nothing comes twice. A repeated acknowledgement is confirmed, and the other receipts are old.
    assert_eq!(
        client.finish(&messages, Action::Acknowledge).await,
        [Outcome::Confirmed, Outcome::Expired, Outcome::Expired]
    );
    assert_eq!(
        client.try_receive(10, SECOND, VISIBILITY).await,
        Ok(Vec::new())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_messages_are_read_with_every_codec() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 0).await;
    // Each message is larger than the 64 KiB of an LZ4 block.
    let codecs = ["gzip", "lz4", "snappy", "zstd"];
    let written = codecs.map(|codec| codec.repeat(50_000));
    for (codec, value) in codecs.iter().zip(&written) {
        let mut config = kafka.client_config();
        let producer: FutureProducer = config.set("compression.type", *codec).create().unwrap();
        let record = FutureRecord::<str, str>::to(client.topic()).payload(value);
        let sent = producer.send(record, DEADLINE).await;
        sent.map_err(|(error, _)| error).unwrap();
    }
    let messages = client.receive_all(codecs.len()).await;
    // `assert_eq!` would print a megabyte.
    assert!(values(&messages) == written, "the values have changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_queue_misses_nothing() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 2, 0).await;
    // The member joins while the records are written.
    let reader = client.receive_all(60);
    let writer = async {
        for number in 0..60 {
            let value = format!("{number:02}");
            kafka
                .produce(client.topic(), [TestRecord::value(value)])
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let (messages, ()) = tokio::join!(reader, writer);
    let expected: Vec<String> = (0..60).map(|number| format!("{number:02}")).collect();
    assert_eq!(values(&messages), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_message_waits_for_its_delay() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 1).await;
    let messages = client.receive(1).await;
    let released_at = Instant::now();
    let outcomes = client.finish(&messages, Action::Release(SECOND * 2)).await;
    assert_eq!(outcomes, [Outcome::Confirmed]);
    let again = client.receive(1).await;
    assert!(released_at.elapsed() >= SECOND * 2);
    client.acknowledge(&again).await;
}

// INV-302
#[tokio::test(flavor = "multi_thread")]
async fn rejected_messages_and_those_that_always_fail_become_dead_letters() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 0).await;
    let record = |value: &str| TestRecord::value(value).key("k").header("type", "job");
    kafka
        .produce(client.topic(), [record("bad"), record("slow")])
        .await
        .unwrap();
    let messages = client.receive_all(2).await;
    assert_eq!(
        client.finish(&messages[..1], Action::Reject).await,
        [Outcome::Confirmed]
    );
    let mut failed = messages[1..].to_vec();
    for delivery in 1..=3 {
        assert_eq!(failed[0].1.delivery_count, delivery);
        let outcomes = client
            .finish(&failed, Action::Release(Duration::ZERO))
            .await;
        assert_eq!(outcomes, [Outcome::Confirmed]);
        if delivery < 3 {
            failed = client.receive(1).await;
        }
    }
    let letters = kafka
        .read_all(client.queue.spec.dead_letter_topic.as_str())
        .await
        .unwrap();
    let texts: BTreeSet<&str> = letters.iter().map(|letter| letter.text()).collect();
    assert_eq!(texts, BTreeSet::from(["bad", "slow"]));
    for letter in &letters {
        assert_eq!(letter.key.as_deref(), Some(b"k".as_slice()));
        assert_eq!(letter.headers, [("type".to_owned(), Some(b"job".to_vec()))]);
    }
    assert_eq!(
        client.try_receive(10, SECOND, VISIBILITY).await,
        Ok(Vec::new())
    );
}

// INV-301
#[tokio::test(flavor = "multi_thread")]
async fn a_client_has_a_message_for_its_time_whatever_kafkas_lock_is() {
    // This broker does not allow the lock that Sluice asks for, so its own counts.
    let lock = SECOND * 16;
    let kafka = TestKafka::builder()
        .property("group.share.min.record.lock.duration.ms", lock.as_millis())
        .property("group.share.record.lock.duration.ms", lock.as_millis())
        .start()
        .await;
    let client = QueueClient::create(&kafka, 1, 1).await;
    let other = client.other_node(&kafka);

    let messages = client
        .try_receive(1, DEADLINE, lock + SECOND * 6)
        .await
        .unwrap();
    assert_eq!(
        other.try_receive(1, lock + SECOND * 2, VISIBILITY).await,
        Ok(Vec::new())
    );
    assert_eq!(
        client.finish(&messages, Action::Extend(SECOND * 8)).await,
        [Outcome::Confirmed]
    );
    assert_eq!(
        other.try_receive(1, SECOND * 5, VISIBILITY).await,
        Ok(Vec::new())
    );
    // Then the time is over, and the other node gets the message.
    let again = other.receive(1).await;
    assert_eq!(again[0].1.delivery_count, 2);
    assert_eq!(
        client.finish(&messages, Action::Acknowledge).await,
        [Outcome::Expired]
    );
    other.acknowledge(&again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_lost_client_go_to_the_next_one() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 0).await;
    client.join().await;
    // This request is dropped while the fetch is on its way.
    let waiting = tokio::time::timeout(Duration::from_millis(50), client.receive(1));
    assert!(waiting.await.is_err());
    kafka.fill(client.topic(), 1, 0).await.unwrap();
    let messages = client.receive(1).await;
    client
        .queues
        .return_unread(&client.queue.name, &[messages[0].0]);
    let again = client.receive(1).await;
    assert_eq!(again[0].1.delivery_count, messages[0].1.delivery_count);
    client.acknowledge(&again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_the_messages_of_all_partitions() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 4, 0).await;
    // Another node belongs to the group too, so Kafka assigns half of the partitions to it. But it has
    // no client that waits.
    let other = client.other_node(kafka);
    for node in [&client, &other] {
        node.join().await;
    }
    kafka.fill(client.topic(), 8, 0).await.unwrap();
    let written_at = Instant::now();
    let messages = client.receive_all(8).await;
    // Later, the other node would leave the group because nobody uses it.
    assert!(written_at.elapsed() < SECOND * 45);
    client.acknowledge(&messages).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_share_a_queue() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 3, 3000).await;
    let workers = (0..300).map(async |_| {
        let mut received = Vec::new();
        for _ in 0..10 {
            let messages = client.receive(1).await;
            client.acknowledge(&messages).await;
            received.extend(
                messages
                    .into_iter()
                    .map(|(_, message)| message.value.clone()),
            );
        }
        received
    });
    let received = futures::future::join_all(workers).await;
    let distinct: BTreeSet<_> = received.into_iter().flatten().collect();
    assert_eq!(distinct.len(), 3000);
}
