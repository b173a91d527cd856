//! Runs a queue whose worker is an endpoint. It is slow for some messages, fails for some once,
//! rejects others, and can have faults. Half of the messages are in key order.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{CHECK_INTERVAL, FINISH_TIMEOUT, PARTITIONS, PROGRESS, WRITE_INTERVAL};
use crate::kafka::TestRecord;
use crate::traffic::Producer;
use crate::{
    EndpointResponse, PushedRequest, TestCluster, TestClusterBuilder, TestEndpoint, TestKafka,
    TestQueue, eventually, unique,
};

const CONCURRENCY: usize = 32;
const KEYS: u64 = 12;
/// With the default `max_deliveries`, the queue retries for 20 minutes.
const MAX_BACKOFF_MS: u64 = 4_000;

/// How often the endpoint may get a message again that it has accepted or rejected. That happens
/// only if the response meets an outage or the loss of a node.
const MAX_DUPLICATES: usize = 6;

/// The status with which the endpoint rejects bad messages.
const REJECTED: u16 = 422;

/// How an endpoint fails.
#[derive(Clone, Copy, Debug)]
pub enum EndpointOutage {
    RefusesConnections,
    Responds(u16),
    Hangs,
    /// It takes 50 good messages a second, and responds to more with 429.
    Limited,
    /// Every second good message gets this status: 404 or 502.
    HalfBroken(u16),
}

/// Writes records to a topic whose queue has push, and checks what the endpoint gets.
#[derive(Debug)]
pub struct PushWorkload {
    cluster: TestCluster,
    endpoint: TestEndpoint,
    outage: watch::Sender<Option<EndpointOutage>>,
    queue: TestQueue,
    topic: String,
    producer: Producer,
}

impl PushWorkload {
    /// Returns when the endpoint has accepted some messages.
    pub async fn start(cluster: TestClusterBuilder, kafka: &TestKafka) -> Self {
        let (outage, current) = watch::channel(None);
        let state = Mutex::new((HashSet::new(), Instant::now(), false));
        let endpoint = TestEndpoint::start(move |request| {
            let (failed, free_at, is_broken) =
                &mut *state.lock().unwrap_or_else(PoisonError::into_inner);
            *is_broken ^= true;
            let (status, millis) = match (*current.borrow(), &request.body[..]) {
                (Some(EndpointOutage::Responds(status)), _) => (status, 0),
                (Some(EndpointOutage::Hangs), _) => (504, 3_600_000),
                (_, b"bad") => (REJECTED, 0),
                (_, b"flaky") if failed.insert(position(request)) => (503, 0),
                (_, b"slow") => (200, 4_000),
                (Some(EndpointOutage::Limited), _) if request.arrived_at < *free_at => (429, 0),
                (Some(EndpointOutage::HalfBroken(status)), _) if *is_broken => (status, 0),
                _ => {
                    *free_at = request.arrived_at + Duration::from_millis(20);
                    (200, 20)
                }
            };
            EndpointResponse {
                delay: Duration::from_millis(millis),
                headers: if status == REJECTED {
                    "sluice-reject: true\r\n"
                } else {
                    ""
                },
                ..status.into()
            }
        });
        let cluster = cluster.env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
        let cluster = cluster.start().await;
        let topic = unique("jobs");
        let created = kafka.create_topic(&topic, PARTITIONS).await;
        created.expect("Kafka creates the topic");
        let queue = TestQueue::new(&cluster.client(0), &[&topic]);
        let push = json!({"url": endpoint.url(), "concurrency": CONCURRENCY, "timeout_ms": 20_000});
        let configuration = json!({"max_backoff_ms": MAX_BACKOFF_MS, "order": "key", "push": push});
        queue.configure(configuration).await.expect(200);
        let record = |partition, number: u64| match (partition, number % 50) {
            (0, 1 | 26) => TestRecord::value("bad"),
            (1, 0..5) => TestRecord::value("flaky").key(key(partition, number)),
            (1 | 3, _) => TestRecord::value("good").key(key(partition, number)),
            (2, 1) => TestRecord::value("slow"),
            _ => TestRecord::value("good"),
        };
        let producer = kafka.producer("none");
        let workload = Self {
            producer: Producer::start_with(producer, &topic, PARTITIONS, WRITE_INTERVAL, record),
            cluster,
            endpoint,
            outage,
            queue,
            topic,
        };
        workload.wait_for_progress().await;
        workload
    }

    pub fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    /// Waits until push has this state, and returns its node. All nodes must run.
    pub async fn wait_for_state(&self, state: &str) -> usize {
        eventually(FINISH_TIMEOUT, &format!("push is {state}"), async || {
            let push = self.queue.describe().await.response()["push"].clone();
            let node = push["node"].as_str().filter(|_| push["state"] == state);
            node.and_then(|node| self.cluster.node_number(node))
                .ok_or(push)
        })
        .await
    }

    /// Waits until the endpoint has accepted a number of further messages.
    pub async fn wait_for_progress(&self) {
        let accepted = || self.endpoint.count(200);
        let target = accepted() + PROGRESS;
        eventually(FINISH_TIMEOUT, "more messages are accepted", async || {
            accepted() >= target
        })
        .await;
    }

    /// Returns when push reports that the endpoint is down, or makes progress if only some requests fail.
    pub async fn begin_outage(&mut self, outage: EndpointOutage) {
        self.outage.send_replace(Some(outage));
        if let EndpointOutage::RefusesConnections = outage {
            self.endpoint.close().await;
        }
        match outage {
            EndpointOutage::Limited | EndpointOutage::HalfBroken(_) => {
                self.wait_for_progress().await
            }
            _ => _ = self.wait_for_state("down").await,
        }
    }

    pub async fn end_outage(&mut self) {
        if let Some(EndpointOutage::RefusesConnections) = self.outage.send_replace(None) {
            self.endpoint.listen();
        }
        self.wait_for_progress().await;
    }

    /// Waits until each message has arrived or is a dead letter, and checks the requests.
    ///
    /// # Panics
    /// If a promise is broken.
    pub async fn finish(self, kafka: &TestKafka) {
        self.producer.stop().await;
        let written = kafka.read_all(&self.topic).await.expect("Kafka responds");
        // Outages of minutes leave a backlog that takes longer than one wait.
        let good = written.iter().filter(|it| it.text() != "bad").count();
        while self.endpoint.count(200) + PROGRESS <= good {
            self.wait_for_progress().await;
        }
        let letter_topic = format!("{}.dead-letters", self.queue.name());
        let letters = eventually(FINISH_TIMEOUT, "no message is left", async || {
            sleep(CHECK_INTERVAL).await;
            let letters = kafka.read_all(&letter_topic).await.expect("Kafka responds");
            let dead = letters.iter().filter_map(crate::queue_checker::original);
            let requests = self.endpoint.requests();
            let accepted = requests.iter().filter(|it| it.1 == 200);
            let ended: BTreeSet<_> = accepted.map(|it| position(&it.0)).chain(dead).collect();
            let all = written
                .iter()
                .map(|record| (record.partition, record.offset));
            let left = Vec::from_iter(all.filter(|message| !ended.contains(message)));
            let Some(first) = left.first() else {
                return Ok(letters);
            };
            let attempts = requests.iter().filter(|it| position(&it.0) == *first);
            let attempts = Vec::from_iter(attempts.map(|it| (it.1, it.0.arrived_at.elapsed())));
            Err(format!(
                "{} are left; status and age of the attempts of {first:?}: {attempts:?}",
                left.len()
            ))
        })
        .await;
        let mut attempts = BTreeMap::<_, Vec<_>>::new();
        let mut last_of_key = BTreeMap::new();
        for (request, status) in self.endpoint.requests() {
            let (partition, offset) = position(&request);
            if let Some(key) = request.header("ce-kafkakey") {
                let last = last_of_key.insert((partition, key.to_owned()), offset);
                assert!(last <= Some(offset), "{request:?} came after {last:?}");
            }
            if matches!(status, 200 | REJECTED) {
                attempts
                    .entry((partition, offset))
                    .or_default()
                    .push(request);
            }
        }
        for letter in &letters {
            assert_eq!(letter.text(), "bad", "{letter:?}");
        }
        let mut ids = HashSet::new();
        for sent in attempts.values() {
            assert!(sent.len() <= MAX_DUPLICATES + 1, "{sent:#?}");
            let id = sent[0].header("ce-id");
            assert!(
                ids.insert(id) && sent.iter().all(|it| it.header("ce-id") == id),
                "{sent:#?}"
            );
        }
        let most_open = self.endpoint.most_open();
        assert!(most_open <= CONCURRENCY, "{most_open} requests at a time");
        self.queue.delete().await.expect(204);
        let most = attempts.values().map(Vec::len).max().unwrap_or(0);
        let messages = written.len();
        let letters = letters.len();
        eprintln!("{messages} messages, {letters} dead letters, at most {most} attempts");
    }
}

/// Returns a key that only this partition has, as with a partitioner.
fn key(partition: i32, number: u64) -> String {
    format!("{partition}-{}", number % KEYS)
}

fn position(request: &PushedRequest) -> (i32, i64) {
    let [partition, offset] =
        ["ce-kafkapartition", "ce-kafkaoffset"].map(|name| request.header(name));
    let parsed = || Some((partition?.parse().ok()?, offset?.parse().ok()?));
    parsed().expect("a request has the position of its record")
}
