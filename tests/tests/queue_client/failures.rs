//! Tests queues while brokers and nodes are lost, frozen or replaced.

use std::sync::Arc;
use std::time::Duration;

use sluice_queues::{Action, Error, Outcome};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, eventually};
use sluice_types::QueueSpec;
use tokio::time::Instant;

use super::{DEADLINE, QueueClient, VISIBILITY, values};

const SECOND: Duration = Duration::from_secs(1);

// INV-303
#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_lost_node_come_again_at_once() {
    let kafka = TestKafka::shared().await;
    let lost = QueueClient::create(kafka, 1, 20).await;
    let held = lost.receive_all(10).await;
    let client = lost.other_node(kafka);
    let mut messages = client.receive_all(10).await;
    drop(lost);
    // Much earlier than Kafka's locks end.
    let dropped_at = Instant::now();
    messages.extend(client.receive_all(10).await);
    assert!(dropped_at.elapsed() < SECOND * 12);
    assert_eq!(values(&messages).len(), 20);
    let again = messages
        .iter()
        .filter(|(_, message)| message.delivery_count == 2);
    assert_eq!(again.count(), held.len());
    client.acknowledge(&messages).await;
}

// INV-302
#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_nodes_are_all_lost_becomes_a_dead_letter() {
    let kafka = TestKafka::shared().await;
    let mut client = QueueClient::create(kafka, 1, 1).await;
    let max_deliveries = QueueSpec::MAX_DELIVERIES.try_into().unwrap();
    Arc::make_mut(&mut client.queue.spec).max_deliveries = max_deliveries;
    for delivery in 1..=QueueSpec::MAX_DELIVERIES {
        let lost = client.other_node(kafka);
        let messages = lost.receive(1).await;
        assert_eq!(messages[0].1.delivery_count, u16::from(delivery));
    }
    // Kafka delivers it once more, so that this node can write the dead letter.
    let letters = client.queue.spec.dead_letter_topic.as_str();
    eventually(DEADLINE, "there is a dead letter", async || {
        let received = client.try_receive(1, SECOND, VISIBILITY).await;
        assert_eq!(received.unwrap_or_default(), Vec::new());
        kafka.read_all(letters).await.unwrap().pop()
    })
    .await;
}

// INV-303
#[tokio::test(flavor = "multi_thread")]
async fn a_queue_survives_the_restart_of_the_broker() {
    let kafka = TestKafka::start().await;
    let client = QueueClient::create(&kafka, 1, 3).await;
    let messages = client.receive_all(3).await;
    client.acknowledge(&messages[..1]).await;
    kafka.kill().unwrap();
    eventually(DEADLINE, "the loss is noticed", async || {
        client.queues.local_status(&client.queue.name).open == 0
    })
    .await;
    assert_eq!(
        client.finish(&messages[1..2], Action::Acknowledge).await,
        [Outcome::Expired]
    );
    let (again, restarted) = tokio::join!(client.receive_all(2), kafka.restart());
    restarted.unwrap();
    assert_eq!(values(&again), values(&messages[1..]));
    client.acknowledge(&again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_broker_delays_an_answer_only_until_its_deadline() {
    let kafka = TestKafka::start().await;
    let client = QueueClient::create(&kafka, 1, 2).await;
    let messages = client.receive_all(2).await;
    kafka.freeze().unwrap();
    let actions = vec![(messages[0].0, Action::Acknowledge)];
    let deadline = Instant::now() + SECOND;
    let outcomes = client
        .queues
        .finish(&client.queue.name, actions, deadline)
        .await;
    assert_eq!(outcomes, [Outcome::NotConfirmed]);
    eventually(DEADLINE, "the connection is given up", async || {
        client.queues.local_status(&client.queue.name).open == 0
    })
    .await;
    assert_eq!(
        client.finish(&messages[1..], Action::Acknowledge).await,
        [Outcome::Expired]
    );
    kafka.unfreeze().unwrap();
    // The first one may have been stored when the broker continued.
    let again = client.receive(2).await;
    client.acknowledge(&again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_reads_from_all_brokers_and_follows_the_leaders() {
    let kafka = TestKafka::start_cluster(3).await;
    let client = QueueClient::create(&kafka, 6, 60).await;
    let messages = client.receive_all(60).await;
    client.acknowledge(&messages).await;

    let addresses: Vec<String> = kafka
        .brokers()
        .iter()
        .map(|broker| broker.address())
        .collect();
    kafka.brokers()[0].kill();
    let reader = async {
        let messages = client.receive_all(30).await;
        client.finish(&messages, Action::Acknowledge).await;
        values(&messages).len()
    };
    let writer = async {
        // A producer of the harness may still wait for the lost broker.
        let alive = TestKafka::connect(&addresses[1..].join(",")).await.unwrap();
        eventually(DEADLINE, "all partitions have leaders", async || {
            alive.end_offsets(client.topic()).await
        })
        .await;
        alive.fill(client.topic(), 30, 0).await.unwrap();
    };
    let (count, ()) = tokio::join!(reader, writer);
    assert_eq!(count, 30);

    // A new client is not stopped by the lost bootstrap server.
    let servers = [("bootstrap.servers", addresses.join(","))];
    let servers = servers
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let other = QueueClient::new(&kafka, client.queue.clone(), &servers);
    assert!(
        other
            .queues
            .depth(&other.queue, Instant::now() + DEADLINE)
            .await
            .is_ok()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_can_be_deleted_and_created_again() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 1).await;
    let topic = client.topic();
    client.receive(1).await;
    kafka.delete_topic(topic).await.unwrap();
    eventually(DEADLINE, "the loss is noticed", async || {
        let received = client.try_receive(1, SECOND, VISIBILITY).await;
        matches!(received, Err(Error::TopicNotFound(_)))
    })
    .await;
    kafka.create_topic(topic, 1).await.unwrap();
    eventually(DEADLINE, "the new topic can be written", async || {
        kafka.produce(topic, [TestRecord::value("new")]).await
    })
    .await;
    let message = eventually(DEADLINE, "the new topic is read", async || {
        let received = client.try_receive(1, SECOND * 5, VISIBILITY).await;
        received.ok().and_then(|mut messages| messages.pop())
    })
    .await;
    assert_eq!(message.1.value.as_deref(), Some(b"new".as_slice()));
}

// INV-304
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_lets_clients_finish() {
    let kafka = TestKafka::shared().await;
    let stopping = QueueClient::create(kafka, 1, 3).await;
    let messages = stopping.receive_all(3).await;
    stopping
        .queues
        .return_unread(&stopping.queue.name, &[messages[0].0]);
    let client = stopping.other_node(kafka);
    let shutdown = stopping.queues.shutdown(Instant::now() + DEADLINE);
    let others = async {
        // What no client has goes to another node at once.
        let returned = client.receive(3).await;
        assert_eq!(values(&returned), values(&messages[..1]));
        client.acknowledge(&returned).await;
        let refused = stopping.try_receive(1, SECOND, VISIBILITY).await;
        assert_eq!(refused, Err(Error::ShuttingDown));
        stopping.acknowledge(&messages[1..]).await;
    };
    tokio::join!(shutdown, others);
    assert_eq!(
        client.try_receive(1, SECOND, VISIBILITY).await,
        Ok(Vec::new())
    );
}
