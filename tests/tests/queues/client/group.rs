//! Tests the share group of a queue: configure, describe, delete.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use sluice_kafka::SampleBroker;
use sluice_queues::{Error, Queue, QueueRegistry};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, eventually, unique};
use sluice_types::{GroupId, QueueSpec, QueueStart};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{DEADLINE, QueueClient, VISIBILITY, queue, topic, values};

#[tokio::test(flavor = "multi_thread")]
async fn the_depth_counts_what_is_not_done() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 2, 10).await;
    let depth = async || {
        let depth = client
            .queues
            .depth(&client.queue, Instant::now() + DEADLINE)
            .await;
        depth.unwrap().messages
    };
    // Before the first request, too.
    assert_eq!(depth().await, 10);
    let messages = client.receive_all(4).await;
    client.acknowledge(&messages).await;
    eventually(DEADLINE, "6 messages are left", async || {
        match depth().await {
            6 => Ok(()),
            depth => Err(depth),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_queue_begins_again() {
    let kafka = TestKafka::shared().await;
    let client = QueueClient::create(kafka, 1, 2).await;
    let first = client.receive_all(2).await;
    client.acknowledge(&first).await;
    client.queues.close(&client.queue.name).await;
    let deadline = Instant::now() + DEADLINE;
    // A second time, too: a client may repeat the request.
    for _ in 0..2 {
        assert!(client.queues.delete(&client.queue, deadline).await.unwrap());
    }
    client.configure().await.unwrap();
    assert_eq!(values(&client.receive_all(2).await), values(&first));
}

/// The registry while a queue is deleted and created again.
#[derive(Default)]
struct ChangingRegistry {
    has_queue: AtomicBool,
    spec: Option<Arc<QueueSpec>>,
    /// Notified when a member has joined.
    asked: Notify,
}

#[async_trait]
impl QueueRegistry for ChangingRegistry {
    async fn has_queue(&self, _: &Queue) -> bool {
        self.asked.notify_one();
        self.has_queue.load(Ordering::Relaxed)
    }

    fn spec(&self, _: &GroupId) -> Option<Arc<QueueSpec>> {
        self.spec.clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joins_too_early_does_not_decide_where_the_queue_starts() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    kafka.fill(&topic, 2, 0).await.unwrap();
    let queue = queue(&topic);
    let registry = Arc::new(ChangingRegistry {
        spec: Some(queue.spec.clone()),
        ..ChangingRegistry::default()
    });
    // The share group has no settings yet. With those of Kafka, it would start at the end.
    let client = QueueClient::with_registry(kafka, queue, &[], registry.clone());
    let creation = async {
        registry.asked.notified().await;
        client.configure().await.unwrap();
        registry.has_queue.store(true, Ordering::Relaxed);
    };
    let (messages, ()) = tokio::join!(client.receive_all(2), creation);
    assert_eq!(messages.len(), 2);
    client.acknowledge(&messages).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_can_begin_at_the_end() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    kafka.fill(&topic, 5, 0).await.unwrap();
    let mut latest = queue(&topic);
    latest.spec = Arc::new(QueueSpec {
        start: QueueStart::Latest,
        ..(*latest.spec).clone()
    });
    let client = QueueClient::new(kafka, latest, &[]);
    client.configure().await.unwrap();
    let new = TestRecord::value("new");
    kafka.produce(&topic, [new]).await.unwrap();
    // Also before the first request. The older messages do not count.
    eventually(DEADLINE, "the new message is counted", async || {
        let deadline = Instant::now() + DEADLINE;
        let depth = client.queues.depth(&client.queue, deadline).await;
        match depth.map(|depth| depth.messages) {
            Ok(1) => Ok(()),
            depth => Err(depth),
        }
    })
    .await;
    assert_eq!(values(&client.receive(5).await), ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_kafka_lacks_or_has_otherwise_is_named() {
    let kafka = TestKafka::shared().await;
    let missing = QueueClient::new(kafka, queue(&unique("missing")), &[]);
    let topics = missing.queue.spec.topics.iter().cloned().collect();
    let expected = Err(Error::TopicNotFound(topics));
    assert_eq!(missing.configure().await, expected);
    let received = missing.try_receive(1, DEADLINE, VISIBILITY).await;
    assert_eq!(received.map(drop), expected);

    let topic = topic(kafka, 1).await;
    let client = QueueClient::new(kafka, queue(&topic), &[]);
    let name = &client.queue.name;
    kafka.commit(name.as_str(), &topic, [(0, 0)]).await.unwrap();
    let expected = Err(Error::ConsumerGroupExists(name.clone()));
    assert_eq!(client.configure().await, expected);
    let received = client.try_receive(1, DEADLINE, VISIBILITY).await;
    assert_eq!(received.map(drop), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_leaves_a_consumer_group_with_the_same_name_alone() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let client = QueueClient::new(kafka, queue(&topic), &[]);
    let name = client.queue.name.as_str();
    kafka.commit(name, &topic, [(0, 7)]).await.unwrap();
    let deleted = client
        .queues
        .delete(&client.queue, Instant::now() + DEADLINE);
    assert_eq!(deleted.await, Ok(true));
    assert_eq!(
        kafka.committed(name, &topic).await.unwrap(),
        [(0, 7)].into()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_share_groups_is_refused() {
    let kafka = TestKafka::shared().await;
    let broker = SampleBroker::embedded([]).unwrap();
    let servers = [("bootstrap.servers", broker.bootstrap_servers())];
    let client = QueueClient::new(kafka, queue("orders"), &servers);
    for refused in [
        client.configure().await,
        client.try_receive(1, DEADLINE, VISIBILITY).await.map(drop),
    ] {
        let Err(Error::Unsupported(text)) = refused else {
            panic!("{refused:?}");
        };
        assert!(text.contains("Kafka 4.2"), "{text}");
    }
}
