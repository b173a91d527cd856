//! Tests the client for queues (crate `sluice-queues`) with a real Kafka.
//!
//! ```text
//! messages.rs   codecs, partitions, and many clients
//! group.rs      configure, describe and delete the share group
//! failures.rs   brokers and nodes that are lost, frozen or replaced
//! network.rs    requests that arrive late, and brokers with outdated data
//! security.rs   logins, TLS and ACLs
//! tls.rs        the `ssl.` properties have the same effect as in librdkafka
//! oidc.rs       logins with tokens of an identity provider
//! ```

mod failures;
mod group;
mod messages;
mod network;
mod oidc;
mod security;
mod tls;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_kafka::TokenSource;
use sluice_queues::{
    Action, Config, Error, KafkaProperties, Message, Outcome, Queue, QueueRegistry, Queues,
    ReceiptNumber, Receive,
};
use sluice_tests::{TestKafka, eventually, unique};
use sluice_types::{
    GroupId, IsolationLevel, KafkaTokenError, KafkaUserName, QueueSpec, QueueStart,
};
use tokio::time::{Instant, sleep};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(90);

/// How long clients have their messages, if a test does not depend on it.
const VISIBILITY: Duration = Duration::from_secs(300);

type DeliveredMessage = (ReceiptNumber, Arc<Message>);

struct QueueClient {
    queues: Queues,
    queue: Queue,
}

/// The same properties for all users.
struct FixedProperties(BTreeMap<String, String>);

#[async_trait]
impl KafkaProperties for FixedProperties {
    fn properties(&self, _: Option<&KafkaUserName>) -> Result<BTreeMap<String, String>, String> {
        Ok(self.0.clone())
    }

    async fn login_message(&self) -> Result<String, KafkaTokenError> {
        TokenSource::for_properties(&self.0)?.login_message().await
    }
}

/// Knows every queue. All have this configuration.
struct AnyQueue(Arc<QueueSpec>);

#[async_trait]
impl QueueRegistry for AnyQueue {
    async fn has_queue(&self, _: &Queue) -> bool {
        true
    }

    fn spec(&self, _: &GroupId) -> Option<Arc<QueueSpec>> {
        Some(self.0.clone())
    }
}

impl QueueClient {
    /// Creates a topic with this number of messages, and a queue that reads it, with up to three
    /// deliveries.
    async fn create(kafka: &TestKafka, partitions: i32, messages: u64) -> Self {
        let topic = topic(kafka, partitions).await;
        kafka.fill(&topic, messages, 0).await.unwrap();
        let client = Self::new(kafka, queue(&topic), &[]);
        client.configure().await.unwrap();
        client
    }

    /// Returns the client of another node for the same queue.
    fn other_node(&self, kafka: &TestKafka) -> Self {
        Self::new(kafka, self.queue.clone(), &[])
    }

    fn topic(&self) -> &str {
        let topic = self.queue.spec.topics.first();
        topic.expect("a queue has a topic").as_str()
    }

    fn new(kafka: &TestKafka, queue: Queue, properties: &[(&str, &str)]) -> Self {
        let registry = Arc::new(AnyQueue(queue.spec.clone()));
        Self::with_registry(kafka, queue, properties, registry)
    }

    fn with_registry(
        kafka: &TestKafka,
        queue: Queue,
        properties: &[(&str, &str)],
        registry: Arc<dyn QueueRegistry>,
    ) -> Self {
        let mut all =
            BTreeMap::from([("bootstrap.servers".to_owned(), kafka.bootstrap().to_owned())]);
        for (name, value) in properties {
            all.insert((*name).to_owned(), (*value).to_owned());
        }
        let config = Config {
            max_members: 1_000,
            max_open_bytes: 1 << 30,
        };
        let queues = Queues::start(
            config,
            Arc::new(FixedProperties(all)),
            registry,
            &prometheus::Registry::new(),
        );
        Self {
            queues: queues.unwrap(),
            queue,
        }
    }

    async fn configure(&self) -> Result<(), Error> {
        self.queues
            .configure(
                &self.queue,
                &self.queue.spec.topics,
                Instant::now() + DEADLINE,
            )
            .await
    }

    /// Waits until the node has joined the share group. There must be no messages yet.
    async fn join(&self) {
        let wait = Duration::from_secs(1);
        eventually(DEADLINE, "the node joins the share group", async || {
            self.try_receive(1, wait, VISIBILITY).await == Ok(Vec::new())
        })
        .await;
    }

    /// Receives up to this many messages, at least one.
    async fn receive(&self, max_messages: usize) -> Vec<DeliveredMessage> {
        let messages = self
            .try_receive(max_messages, DEADLINE, VISIBILITY)
            .await
            .unwrap();
        assert!(!messages.is_empty(), "there is no message");
        messages
    }

    async fn try_receive(
        &self,
        max_messages: usize,
        wait: Duration,
        visibility: Duration,
    ) -> Result<Vec<DeliveredMessage>, Error> {
        let request = Receive {
            max_messages,
            max_retries: None,
            response_limit: Arc::new(1_u64 << 24),
            wait_until: Instant::now() + wait,
            visibility,
            memory: None,
            rights: None,
        };
        let messages = self.queues.receive(&self.queue, request).await?;
        let receipts: Vec<_> = messages.iter().map(|(receipt, _)| *receipt).collect();
        self.queues.sent(&self.queue.name, &receipts);
        Ok(messages)
    }

    /// Receives this many messages, with as many requests as are needed.
    async fn receive_all(&self, count: usize) -> Vec<DeliveredMessage> {
        let mut messages = Vec::new();
        while messages.len() < count {
            messages.extend(self.receive(count - messages.len()).await);
        }
        messages
    }

    async fn finish(&self, messages: &[DeliveredMessage], action: Action) -> Vec<Outcome> {
        let actions = messages
            .iter()
            .map(|(receipt, _)| (*receipt, action.clone()));
        let deadline = Instant::now() + DEADLINE;
        self.queues
            .finish(&self.queue.name, actions.collect(), deadline)
            .await
    }

    async fn acknowledge(&self, messages: &[DeliveredMessage]) {
        let outcomes = self.finish(messages, Action::Acknowledge).await;
        assert_eq!(outcomes, vec![Outcome::Confirmed; messages.len()]);
    }

    /// Works for this time, and always has an open message.
    async fn work_for(&self, kafka: &TestKafka, time: Duration) {
        let (end, mut held) = (Instant::now() + time, Vec::new());
        while Instant::now() < end {
            kafka.fill(self.topic(), 1, 0).await.unwrap();
            let next = self.receive(1).await;
            self.acknowledge(&std::mem::replace(&mut held, next)).await;
            sleep(Duration::from_millis(500)).await;
        }
        self.acknowledge(&held).await;
    }
}

/// Returns a queue that reads a topic from the beginning.
fn queue(topic: &str) -> Queue {
    let name = unique("workers");
    let spec = QueueSpec {
        topics: [topic.parse().unwrap()].into(),
        start: QueueStart::Earliest,
        isolation_level: IsolationLevel::ReadCommitted,
        max_deliveries: 3.try_into().unwrap(),
        dead_letter_topic: format!("{name}.letters").parse().unwrap(),
        push: None,
    };
    Queue {
        name: name.parse().unwrap(),
        spec: Arc::new(spec),
        user: None,
    }
}

async fn topic(kafka: &TestKafka, partitions: i32) -> String {
    let topic = unique("jobs");
    kafka.create_topic(&topic, partitions).await.unwrap();
    topic
}

fn values(messages: &[DeliveredMessage]) -> Vec<&str> {
    let texts = messages.iter().map(|(_, message)| {
        let value = message.value.as_deref().expect("the value is not null");
        std::str::from_utf8(value).expect("the value is text")
    });
    let mut texts: Vec<&str> = texts.collect();
    texts.sort_unstable();
    texts
}
