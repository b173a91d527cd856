//! Tests queues while requests reach Kafka late, and while brokers respond with outdated data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kacrab_protocol::generated::{ErrorCode, FetchResponseData};
use sluice_queues::{Action, Error, Outcome};
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, eventually};
use tokio::time::Instant;

use super::{DEADLINE, DeliveredMessage, QueueClient, queue, topic, values};

const SECOND: Duration = Duration::from_secs(1);

impl QueueClient {
    /// Returns the client of a new queue, behind a proxy. The topic has one message, `first`.
    async fn behind_proxy(kafka: &TestKafka) -> (Self, RewritingProxy) {
        let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
        let queue = queue(&topic(kafka, 1).await);
        let client = Self::new(kafka, queue, &[("bootstrap.servers", &proxy.bootstrap())]);
        client.configure().await.unwrap();
        client.write(kafka, "first").await;
        (client, proxy)
    }

    async fn write(&self, kafka: &TestKafka, value: &str) {
        let written = kafka.produce(self.topic(), [TestRecord::value(value)]);
        written.await.unwrap();
    }

    async fn acknowledge_within(&self, message: &DeliveredMessage, time: Duration) -> Outcome {
        let actions = vec![(message.0, Action::Acknowledge)];
        let deadline = Instant::now() + time;
        let outcomes = self.queues.finish(&self.queue.name, actions, deadline);
        outcomes.await[0]
    }

    /// Receives the next message, and moves it to the delivery log.
    async fn receive_stored(&self) -> Vec<DeliveredMessage> {
        loop {
            let messages = self.receive(1).await;
            let extended = eventually(DEADLINE, "the result is known", async || {
                let outcomes = self.finish(&messages, Action::Extend(10 * DEADLINE)).await;
                Some(outcomes[0]).filter(|outcome| *outcome != Outcome::NotConfirmed)
            });
            // Otherwise, its partition has just moved.
            if extended.await == Outcome::Confirmed {
                return messages;
            }
        }
    }

    /// Checks that all earlier messages are done.
    async fn expect_only_new_messages(&self, kafka: &TestKafka) {
        self.write(kafka, "new").await;
        let messages = self.receive(2).await;
        assert_eq!(values(&messages), ["new"]);
        self.acknowledge(&messages).await;
        eventually(DEADLINE, "the queue is empty", async || {
            let depth = self.queues.depth(&self.queue, Instant::now() + DEADLINE);
            depth.await.is_ok_and(|depth| depth.messages == 0)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_is_confirmed_although_its_connection_is_reset() {
    let kafka = TestKafka::shared().await;
    let (client, proxy) = QueueClient::behind_proxy(kafka).await;
    let held = proxy.hold_request(ApiKey::ShareAcknowledge, "");
    held.reset_client();
    let messages = client.receive(1).await;
    client.acknowledge(&messages).await;
    held.deliver().await;
    client.acknowledge(&messages).await;
    client.expect_only_new_messages(kafka).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_acknowledgement_does_not_wait_for_a_held_connection() {
    let kafka = TestKafka::shared().await;
    let (client, proxy) = QueueClient::behind_proxy(kafka).await;
    let held = proxy.hold_request(ApiKey::ShareAcknowledge, "");
    let messages = client.receive(1).await;
    let first = client.acknowledge_within(&messages[0], Duration::ZERO);
    assert_eq!(first.await, Outcome::NotConfirmed);
    held.wait_until_held().await;
    client.acknowledge(&messages).await;
    held.deliver().await;
    client.expect_only_new_messages(kafka).await;
}

/// If the second purge moved the share group first, the first one would move it back.
#[tokio::test(flavor = "multi_thread")]
async fn a_purge_waits_for_another_one_whose_request_is_late() {
    let kafka = TestKafka::shared().await;
    let (slow, proxy) = QueueClient::behind_proxy(kafka).await;
    let other = slow.other_node(kafka);
    kafka.fill(slow.topic(), 25_000, 0).await.unwrap();
    let purge = async |client: &QueueClient, time| {
        let deadline = Instant::now() + time;
        client.queues.purge(&client.queue, deadline).await
    };
    let held = proxy.hold_request(ApiKey::AlterShareGroupOffsets, "");
    let second = async {
        held.wait_until_held().await;
        assert_eq!(purge(&other, 2 * SECOND).await, Err(Error::KafkaTimeout));
        held.deliver().await;
        purge(&other, DEADLINE).await
    };
    assert_eq!(
        tokio::join!(purge(&slow, DEADLINE), second),
        (Ok(()), Ok(()))
    );
    other.expect_only_new_messages(kafka).await;
}

/// A former leader responds like this for the offsets that only its successor has.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_beyond_the_end_of_a_broker_does_not_count_as_deleted() {
    let kafka = TestKafka::shared().await;
    let (client, proxy) = QueueClient::behind_proxy(kafka).await;
    // Refuses this number of further fetches that would return the message or its dead letter.
    let refusals = Arc::new(AtomicUsize::new(0));
    let left = Arc::clone(&refusals);
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let topics = response.responses.iter_mut();
        for partition in topics.flat_map(|topic| &mut topic.partitions) {
            let batches = partition.records.as_deref().unwrap_or_default();
            if batches.windows(5).any(|part| part == b"first") && left.load(Ordering::SeqCst) > 0 {
                left.fetch_sub(1, Ordering::SeqCst);
                partition.error_code = ErrorCode::OffsetOutOfRange.code();
            }
        }
    });
    let refuse_next = || assert_eq!(refusals.swap(1, Ordering::SeqCst), 0);

    let messages = client.receive(1).await;
    refuse_next();
    client.finish(&messages, Action::release(SECOND)).await;
    let messages = client.receive(1).await;

    refuse_next();
    client.finish(&messages, Action::Reject(None)).await;
    let letters = client.queue.spec.dead_letter_topic.as_str();
    let letter = eventually(DEADLINE, "the letter is written", async || {
        kafka.read_all(letters).await.ok()?.pop()
    })
    .await;
    assert_eq!(letter.text(), "first");

    refuse_next();
    let deadline = Instant::now() + DEADLINE;
    let redriven = client.queues.redrive(&client.queue, deadline).await;
    assert_eq!(redriven.unwrap().messages, 1);
    assert_eq!(values(&client.receive(1).await), ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_delivery_log_does_not_make_a_receipt_expired() {
    let kafka = TestKafka::shared().await;
    let (outdated, proxy) = QueueClient::behind_proxy(kafka).await;
    let messages = outdated.other_node(kafka).receive_stored().await;
    let is_behind = Arc::new(AtomicBool::new(true));
    let hides_records = Arc::clone(&is_behind);
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let topics = response.responses.iter_mut();
        for partition in topics.flat_map(|topic| &mut topic.partitions) {
            if hides_records.swap(false, Ordering::SeqCst) {
                (partition.records, partition.high_watermark) = (None, 0);
            }
        }
    });
    outdated.acknowledge(&messages).await;
    assert!(!is_behind.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_leaves_a_broker_that_is_cut_off_from_the_controller() {
    let kafka = TestKafka::builder().brokers(2).single_controller();
    let kafka = kafka.start().await;
    let stale = &kafka.brokers()[1];
    let queue = queue(&topic(&kafka, 1).await);
    let node = || {
        QueueClient::new(
            &kafka,
            queue.clone(),
            &[("bootstrap.servers", &stale.address())],
        )
    };
    let client = node();
    client.configure().await.unwrap();
    // Kafka creates its internal topics when they are first used.
    client.write(&kafka, "first").await;
    let before = client.receive_stored().await;
    kafka.move_leaders(stale, |_| true).await;
    client.write(&kafka, "second").await;
    assert_eq!(values(&client.receive_stored().await), ["second"]);

    kafka.cut_off(stale).await;
    client.acknowledge(&before).await;
    client.write(&kafka, "third").await;
    let after = client.receive_stored().await;
    assert_eq!(values(&after), ["third"]);
    // This node knows only the address of the broker that is cut off.
    node().acknowledge(&after).await;
}
