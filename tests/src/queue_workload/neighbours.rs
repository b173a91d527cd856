//! Runs further queues beside the one of a workload. Their delivery logs have the same producer, so
//! its requests carry the batches of several partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::FINISH_TIMEOUT;
use crate::queue::{ReceiptOutcome, ReceivedMessage, TestQueue, receipts};
use crate::traffic::Producer;
use crate::{EntryNodes, TestKafka, unique};

const QUEUES: usize = 18;
const PARTITIONS: i32 = 24;
/// The interval at which a record is written to each partition.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a request that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// The partitions and offsets of messages.
type Messages = BTreeSet<(i32, i64)>;

/// Queues on one topic with many partitions. Each has one worker that acknowledges every message.
#[derive(Debug)]
pub(super) struct Neighbours {
    topic: String,
    producer: Producer,
    workers: Vec<JoinHandle<()>>,
    /// All messages of the topic, once it gets no more.
    expected: watch::Sender<Option<Messages>>,
}

impl Neighbours {
    pub(super) async fn start(kafka: &TestKafka, nodes: &EntryNodes) -> Self {
        let topic = unique("chores");
        let created = kafka.create_topic(&topic, PARTITIONS).await;
        created.expect("Kafka creates the topic");
        let expected = watch::Sender::new(None);
        let mut workers = Vec::new();
        for _ in 0..QUEUES {
            let (_, client) = nodes.next_client();
            let queue = TestQueue::new(client, &[&topic]);
            queue.configure(json!({})).await.expect(200);
            let working = work(queue, nodes.clone(), expected.subscribe());
            workers.push(tokio::spawn(working));
        }
        Self {
            producer: Producer::start(kafka, &topic, PARTITIONS, WRITE_INTERVAL),
            topic,
            workers,
            expected,
        }
    }

    /// Waits until each worker has received every message.
    ///
    /// # Panics
    /// If one does not come, or if one has come again after its acknowledgement was confirmed.
    pub(super) async fn finish(self, kafka: &TestKafka) {
        self.producer.stop().await;
        let written = kafka.read_all(&self.topic).await;
        let written = written.expect("Kafka returns the records");
        let messages = written.iter().map(|it| (it.partition, it.offset));
        self.expected.send_replace(Some(messages.collect()));
        let ended = timeout(FINISH_TIMEOUT, join_all(self.workers)).await;
        for worker in ended.expect("the neighbours get all messages") {
            worker.expect("a worker does not panic");
        }
    }
}

async fn work(queue: TestQueue, nodes: EntryNodes, expected: watch::Receiver<Option<Messages>>) {
    let mut received = Messages::new();
    let mut confirmed = Messages::new();
    let place = |message: &ReceivedMessage| (message.partition, message.offset);
    while expected.borrow().as_ref() != Some(&received) {
        let (_, client) = nodes.next_client();
        let queue = queue.through(client);
        // With small batches, nodes that were built for tests fall behind the producer.
        let options = json!({"max_records": 200, "timeout_ms": 500, "visibility_ms": 4_000});
        let result = queue.post("receive", queue.receive_body(&options)).await;
        if result.status() != Some(200) {
            sleep(FAILURE_PAUSE).await;
            continue;
        }
        let messages = ReceivedMessage::all_of(&result.response());
        if messages.is_empty() {
            continue;
        }
        for message in &messages {
            let comes_again = confirmed.contains(&place(message));
            assert!(!comes_again, "{} repeats {message:?}", queue.name());
            received.insert(place(message));
        }
        let body = json!({"receipts": receipts(&messages)});
        let response = queue.post("ack", body).await.into_result().ok();
        let outcomes = response.as_ref().and_then(ReceiptOutcome::all_of);
        for (message, outcome) in messages.iter().zip(outcomes.unwrap_or_default()) {
            if outcome == ReceiptOutcome::Confirmed {
                confirmed.insert(place(message));
            }
        }
    }
}
