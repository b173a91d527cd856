//! Runs queues in key order on three nodes, and counts what they read from Kafka.

use std::fs;

use serde_json::{Value, json};
use sluice_tests::{ApiClient, Error, TestKafka, TestNode, TestQueue};
use tokio::time::Instant;

use crate::common::DirectCluster;

const NODES: usize = 3;

/// Three nodes with default settings, and their broker.
pub(super) struct MeasuredCluster {
    pub(super) cluster: DirectCluster,
    broker_pid: u32,
}

/// A queue that has an owner.
pub(super) struct PlacedQueue<'a> {
    pub(super) queue: TestQueue,
    pub(super) owner: &'a TestNode,
    pub(super) other_node: ApiClient,
    /// From then on it reads ahead, even without workers.
    pub(super) created_at: Instant,
}

impl MeasuredCluster {
    pub(super) async fn start(kafka: &TestKafka) -> Result<Self, Error> {
        let broker_pid = kafka.brokers().first().and_then(|broker| broker.pid());
        Ok(Self {
            cluster: DirectCluster::start(NODES, TestNode::builder().kafka(kafka)).await?,
            broker_pid: broker_pid.expect("this benchmark needs a broker of its own"),
        })
    }

    /// Creates a queue in key order, with further `settings`.
    pub(super) async fn create_queue(&self, topic: &str, mut settings: Value) -> PlacedQueue<'_> {
        let clients = self.cluster.clients();
        let queue = TestQueue::new(&clients[0], &[topic]);
        settings["order"] = json!("key");
        queue.configure(settings).await.expect(200);
        let created_at = Instant::now();
        let owner = self.cluster.node_number(&queue.owner().await);
        let owner = owner.expect("the owner is a node of this cluster");
        PlacedQueue {
            queue,
            owner: &self.cluster.nodes()[owner],
            other_node: clients[(owner + 1) % NODES].clone(),
            created_at,
        }
    }

    /// Returns the bytes that the broker has read so far: the records that it has sent to the nodes,
    /// and also their requests, with the writes to the delivery logs.
    pub(super) fn kafka_bytes(&self) -> u64 {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.broker_pid));
        let counters = counters.expect("the broker is running");
        let read = counters.lines().find_map(|it| it.strip_prefix("rchar: "));
        read.and_then(|it| it.parse().ok())
            .expect("Linux counts the bytes that a process reads")
    }
}
