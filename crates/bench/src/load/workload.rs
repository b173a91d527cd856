//! Creates the sessions, queues and topics that the clients of a measurement use.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{Error, TestKafka, TestQueue, unique};

use super::client::{Body, LoadClient};
use super::received::Received;
use crate::common::backlog::Backlog;
use crate::common::{DirectCluster, PollOptions, Poller};

const VALUE_BYTES: usize = 100;
const KEYS: usize = 20_000;
pub(super) const PARTITIONS: i32 = 6;

/// More records than a session or a queue delivers in one measurement.
const BACKLOG_RECORDS: usize = 300_000;

/// Writes the topic that sessions and queues read, and returns its name.
pub(super) async fn write_backlog(kafka: &TestKafka, partitions: i32) -> Result<String, Error> {
    let backlog = Backlog {
        records: BACKLOG_RECORDS,
        value_bytes: VALUE_BYTES,
        keys: KEYS,
        partitions,
    };
    backlog.write(kafka).await
}

/// What the clients do. `batch` is the number of records in a request or a response.
#[derive(Debug, Clone, Copy)]
pub(super) enum Workload {
    /// Polls without a cursor. Each session needs a client of its own.
    Polls {
        sessions: usize,
        batch: usize,
    },
    /// Polls with `POST /consume`, in which any number of clients can share a session.
    SharedPolls {
        groups: usize,
        batch: usize,
    },
    /// Receives from queues in key order.
    Receives {
        queues: usize,
        batch: usize,
    },
    Writes {
        batch: usize,
    },
}

/// The sessions, the queues or the topic of a workload.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    /// A client for each of them.
    targets: Vec<LoadClient>,
    queues: Vec<TestQueue>,
    /// What the clients of each group have got from `POST /consume`.
    pub(super) received: Vec<Rc<Received>>,
    pub(super) written_topic: Option<String>,
}

impl Workload {
    /// Returns when the nodes have finished the work that follows, such as a queue's first scan.
    pub(super) async fn prepare(
        self,
        kafka: &TestKafka,
        cluster: &DirectCluster,
        backlog: &str,
    ) -> Result<Prepared, Error> {
        let mut prepared = Prepared::default();
        match self {
            Self::Polls { sessions, batch } => {
                let opening =
                    (0..sessions).map(|number| open_session(cluster, number, backlog, batch));
                prepared.targets = join_all(opening).await;
            }
            Self::SharedPolls { groups, batch } => {
                let opening = (0..groups).map(|number| open_group(cluster, number, backlog, batch));
                for (client, received) in join_all(opening).await {
                    prepared.targets.push(client);
                    prepared.received.push(received);
                }
            }
            Self::Receives { queues, batch } => {
                for _ in 0..queues {
                    let queue = TestQueue::new(&cluster.clients()[0], &[backlog]);
                    prepared
                        .targets
                        .push(open_queue(cluster, &queue, batch).await);
                    prepared.queues.push(queue);
                }
            }
            Self::Writes { batch } => {
                let topic = unique("written");
                kafka.create_topic(&topic, PARTITIONS).await?;
                prepared.targets = (0..64).map(|_| writer(&topic, batch)).collect();
                prepared.written_topic = Some(topic);
            }
        }
        cluster.wait_until_idle(Duration::from_secs(30)).await;
        Ok(prepared)
    }
}

impl Prepared {
    /// Returns clients that are spread evenly over the sessions or queues.
    pub(super) fn clients(&self, count: usize) -> Vec<LoadClient> {
        let targets = self.targets.iter().cycle();
        targets.take(count).map(LoadClient::sibling).collect()
    }

    /// Returns the names of the nodes that now own the queues.
    pub(super) async fn queue_owners(&self) -> Vec<String> {
        join_all(self.queues.iter().map(TestQueue::owner)).await
    }

    /// Deletes the queues, and the topic that was written. Sessions end with their cluster.
    pub(super) async fn delete(self, kafka: &TestKafka) -> Result<(), Error> {
        for queue in self.queues {
            queue.delete().await.expect(204);
        }
        if let Some(topic) = self.written_topic {
            kafka.delete_topic(&topic).await?;
        }
        Ok(())
    }
}

fn fixed(body: &Value) -> Body {
    Body::Fixed(body.to_string().into())
}

async fn open_session(
    cluster: &DirectCluster,
    number: usize,
    topic: &str,
    batch: usize,
) -> LoadClient {
    let node = &cluster.nodes()[number % cluster.nodes().len()];
    let session = Poller::subscribe(node, topic, PollOptions::LONG_POLL).await;
    let path = format!("/api/consumers/{}/consume", session.id());
    let owner = cluster.owner(session.id()).await;
    LoadClient::new(path, fixed(&json!({"max_records": batch})), owner)
}

async fn open_group(
    cluster: &DirectCluster,
    number: usize,
    topic: &str,
    batch: usize,
) -> (LoadClient, Rc<Received>) {
    let node = number % cluster.nodes().len();
    let group = unique("shared");
    let body = json!({"topic": topic, "group_id": group, "max_records": batch});
    let client = &cluster.clients()[node];
    let first = client.call(Method::POST, "/consume", &body).await;
    let received = Rc::new(Received::new(&group, topic));
    received.add(&first.expect(200).text);
    let body = Body::SharedPoll(body.to_string().into(), Rc::clone(&received));
    (LoadClient::new("/consume".to_owned(), body, node), received)
}

async fn open_queue(cluster: &DirectCluster, queue: &TestQueue, batch: usize) -> LoadClient {
    let first = queue.receive_count(1, json!({"order": "key"})).await;
    queue.ack(&first).await;
    let owner = cluster.node_number(&queue.owner().await);
    let owner = owner.expect("the owner is a node of this cluster");
    let body = Body::Receive {
        batch,
        receipts: Vec::new(),
    };
    LoadClient::new(format!("{}/receive", queue.path()), body, owner)
}

/// Returns a client that writes records with random keys.
fn writer(topic: &str, batch: usize) -> LoadClient {
    let value = "x".repeat(VALUE_BYTES);
    let record = |_| json!({"key": fastrand::usize(..KEYS), "value": value});
    let records: Vec<Value> = (0..batch).map(record).collect();
    let path = format!("/api/topics/{topic}/produce");
    LoadClient::new(path, fixed(&json!({"records": records})), 0)
}
