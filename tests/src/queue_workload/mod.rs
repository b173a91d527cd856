//! Simulates the workers of a queue while nodes, brokers and the schema registry fail. The workers
//! belong to two principals, and some of them fail too.
//!
//! ```text
//!   producer ── records ─▶ Kafka ◀── nodes ◀── requests ── workers, each through the next node
//!                                                             │ what they see
//!                                                             ▼
//!                                                         recorder ──▶ queue_checker
//! ```
//! [`QueueWorkload::finish`] waits until all messages are done, dead letters or delayed for hours,
//! and runs the checker. In `push.rs`, the worker is an endpoint.

mod aborted_request;
mod neighbours;
mod push;
mod recorder;
mod schemas;
mod worker;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::checker::AllowedResponses;
use crate::kafka::TestRecord;
use crate::queue::TestQueue;
use crate::queue_checker::{
    BACKOFF, QueueFaults, QueueRecords, delayed_messages, unfinished_messages,
};
use crate::traffic::Producer;
use crate::{
    AccessFile, EntryNodes, SeededRng, TestCluster, TestClusterBuilder, TestKafka,
    TestSchemaRegistry, eventually, unique, wait,
};
use neighbours::Neighbours;
pub use push::{EndpointOutage, PushWorkload};
use recorder::QueueRecorder;
use schemas::{KeySchemas, decode_keys};
use worker::{MAX_VISIBILITY, QueueWorker, WorkerMode};

const PARTITIONS: i32 = 4;
/// The start of the keys that several messages have.
const SHARED_KEY: &str = "shared";

const PRINCIPALS: [&str; 2] = ["billing", "shop"];

const RULES: &str = "
    [role.billing]
    read = ['*']
    write = ['*']
    manage_queues = ['*']
    groups = ['*']
    [role.shop]
    read = ['*']
    groups = ['*']
    [role.operator]
    admin = 'write'
    [principal.anonymous]
    roles = ['operator']
";

/// After how many deliveries a message becomes a dead letter if its worker fails. It is low, so
/// that this happens to some messages.
const MAX_DELIVERIES: u32 = 3;

/// The interval at which a record is written to each partition.
const WRITE_INTERVAL: Duration = Duration::from_millis(40);

/// How many more messages must be acknowledged until the queue counts as working.
const PROGRESS: usize = 100;

/// The longest time until all messages are done. Normally it takes far less.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);

/// The time between two looks at the dead letters.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long no message may come at the end. A message whose acknowledgement got no response may
/// come again when its time is over.
const QUIET_TIME: Duration = MAX_VISIBILITY.saturating_add(Duration::from_secs(1));

/// How long after an outage results may still be unknown.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// How much later than its deadline a response may arrive on a busy machine.
const RESPONSE_TOLERANCE: Duration = Duration::from_secs(4);

/// Runs an ordered queue whose workers acknowledge, release, reject, extend, are too late, or die, while
/// records are written to its topic.
#[derive(Debug)]
pub struct QueueWorkload {
    cluster: TestCluster,
    schemas: Arc<KeySchemas>,
    access: AccessFile,
    queue: TestQueue,
    topic: String,
    workers: Vec<JoinHandle<()>>,
    mode: watch::Sender<WorkerMode>,
    producer: Producer,
    recorder: QueueRecorder,
    neighbours: Option<Neighbours>,
    outages: Mutex<Vec<(Duration, Duration)>>,
}

impl QueueWorkload {
    /// Starts the cluster, creates the topic and the queue, and starts this number of workers.
    /// Returns when they have finished some messages.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn start(
        cluster: TestClusterBuilder,
        kafka: &TestKafka,
        workers: usize,
        rng: &mut SeededRng,
    ) -> Self {
        let access = AccessFile::create(&PRINCIPALS, RULES).expect("the file can be written");
        let schemas = KeySchemas::start().await;
        let registry = TestSchemaRegistry::url_at(schemas.proxy.address());
        let cluster = cluster
            .access(&access)
            .env("SLUICE_SCHEMA_REGISTRY__URL", registry)
            .env("SLUICE_SCHEMA_REGISTRY__TIMEOUT", "1s")
            // So that responses often have no capacity for all messages that were fetched.
            .env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "4MiB");
        let cluster = cluster.start().await;
        let topic = unique("jobs");
        let created = kafka.create_topic(&topic, PARTITIONS).await;
        created.expect("Kafka creates the topic");
        let keys = Arc::clone(&schemas);
        let producer = kafka.producer("zstd");
        let record = move |partition, number| record(&keys, partition, number);
        let producer = Producer::start_with(producer, &topic, PARTITIONS, WRITE_INTERVAL, record);
        let client = access.client(PRINCIPALS[0], &cluster.client(0));
        let queue = TestQueue::new(&client, &[&topic]);
        let configured = queue.configure(
            json!({"max_deliveries": MAX_DELIVERIES, "backoff_ms": BACKOFF.as_millis(),
            "max_backoff_ms": BACKOFF.as_millis(), "order": "key"}),
        );
        configured.await.expect(200);
        let recorder = QueueRecorder::new(cluster.started_at());
        let mode = watch::Sender::new(WorkerMode::Mixed);
        let workers = (0..workers).map(|number| {
            let name = format!("worker-{number}");
            let nodes = cluster.entry_nodes();
            let key = access.key(PRINCIPALS[number % 2]);
            let worker = QueueWorker::new(name, key, &queue, nodes, &recorder, rng.fork());
            tokio::spawn(worker.run(mode.subscribe()))
        });
        let workload = Self {
            workers: workers.collect(),
            cluster,
            schemas,
            access,
            queue,
            topic,
            mode,
            producer,
            recorder,
            neighbours: None,
            outages: Mutex::default(),
        };
        workload.wait_for_progress().await;
        workload
    }

    /// Starts further queues with workers, on a topic with many partitions.
    /// [`finish`](Self::finish) checks them too.
    ///
    /// # Panics
    /// If they cannot be created.
    pub async fn add_neighbours(&mut self, kafka: &TestKafka) {
        let nodes = self.entry_nodes_with_key();
        self.neighbours = Some(Neighbours::start(kafka, &nodes).await);
    }

    /// Returns the cluster's entry nodes for a principal that may read and write all topics.
    pub fn entry_nodes_with_key(&self) -> EntryNodes {
        let key = self.access.key(PRINCIPALS[0]);
        self.cluster.entry_nodes().with_key(key)
    }

    /// Lets the workers repeat each acknowledgement until its result is known. From then on no node
    /// may fail, because its results would end with it.
    pub fn repeat_acknowledgements(&self) {
        self.mode.send_replace(WorkerMode::Persistent);
    }

    /// Returns the nodes that serve the queue.
    pub fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    /// Returns the number of the node that owns the queue. All nodes must run.
    pub async fn owner(&self) -> usize {
        let owner = self.cluster.node_number(&self.queue.owner().await);
        owner.expect("the owner is a node of the cluster")
    }

    /// Returns the time since the start of the queue's history.
    pub fn now(&self) -> Duration {
        self.recorder.now()
    }

    /// Waits until a number of further messages is acknowledged.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn wait_for_progress(&self) {
        let target = self.recorder.acknowledged() + PROGRESS;
        let reason = format!("{PROGRESS} more messages are done");
        eventually(FINISH_TIMEOUT, &reason, async || {
            let done = self.recorder.acknowledged();
            let missing = target.saturating_sub(done);
            (missing == 0).then_some(()).ok_or(missing)
        })
        .await;
    }

    /// Moves the queue to this node.
    pub async fn move_to(&self, node: usize) {
        self.cluster.move_queue(self.queue.name(), node).await;
    }

    /// Runs `outage`, in which brokers fail or the owner changes, and waits until the queue works again.
    ///
    /// # Panics
    /// If the queue does not work in time.
    pub async fn during_outage(&self, outage: impl Future<Output = ()>) {
        let began = self.now();
        outage.await;
        self.wait_for_progress().await;
        let ended = self.now() + RECOVERY_TIME;
        let outages = self.outages.lock();
        let mut outages = outages.unwrap_or_else(PoisonError::into_inner);
        outages.push((began, ended));
    }

    /// Lets the schema registry be away until workers were refused a number of times because of
    /// that.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn interrupt_schema_registry(&self) {
        let refusals = || self.recorder.refused_with("schema_registry_unavailable");
        let target = refusals() + 2 * self.workers.len();
        self.schemas.proxy.refuse_connections().await;
        self.schemas.change().await;
        let reason = "workers miss the schema registry";
        eventually(FINISH_TIMEOUT, reason, async || refusals() >= target).await;
        self.schemas.proxy.heal().await;
    }

    /// Ends the workload: waits until no message is left for workers, deletes the queue,
    /// and runs the checker. All nodes and brokers must be healthy again. `problems` are the errors
    /// that nodes may have responded with, by status and code.
    ///
    /// # Panics
    /// If one of these steps fails, or if the checker finds a violation.
    pub async fn finish(mut self, kafka: &TestKafka, problems: Vec<(u16, &'static str)>) {
        self.producer.stop().await;
        self.mode.send_replace(WorkerMode::Reliable);
        if let Some(neighbours) = self.neighbours.take() {
            neighbours.finish(kafka).await;
        }
        let written = kafka.read_all(&self.topic).await;
        let mut records = QueueRecords {
            written: decode_keys(written.expect("Kafka returns the records")),
            dead_letters: Vec::new(),
        };
        let dead_letter_topic = format!("{}.dead-letters", self.queue.name());
        let finished = wait::retry_until(FINISH_TIMEOUT, async || {
            sleep(CHECK_INTERVAL).await;
            let letters = kafka.read_all(&dead_letter_topic).await;
            records.dead_letters = decode_keys(letters.map_err(|error| error.to_string())?);
            let (left, last_delivery) = self.recorder.with_history(|history| {
                (
                    unfinished_messages(history, &records),
                    history.last_delivery(),
                )
            });
            let is_quiet = self.now() > last_delivery + QUIET_TIME;
            if left.is_empty() && is_quiet {
                Ok(())
            } else {
                Err(format!("unfinished: {left:?}"))
            }
        });
        let finished = finished.await;
        self.mode.send_replace(WorkerMode::Stopped);
        for worker in join_all(self.workers).await {
            worker.expect("a worker does not panic");
        }
        let outages = self.outages.into_inner();
        let faults = QueueFaults {
            nodes: self.cluster.disruptions(),
            outages: outages.unwrap_or_else(PoisonError::into_inner),
        };
        let responses = AllowedResponses {
            problems,
            disruptions: self.cluster.disruptions(),
            tolerance: RESPONSE_TOLERANCE,
        };
        let recorder = &self.recorder;
        let report = recorder.report_violations(&records, &faults, MAX_DELIVERIES, &responses);
        assert!(report.is_none(), "{}", report.unwrap_or_default());
        assert_eq!(finished, Ok(()), "not all messages were finished");
        let delayed = recorder.with_history(delayed_messages);
        let reason = format!("nothing is left but {delayed:?} delayed messages");
        eventually(FINISH_TIMEOUT, &reason, async || {
            let shown = self.queue.describe().await.response().json;
            let count = shown["delayed"]
                .as_u64()
                .and_then(|n| usize::try_from(n).ok());
            let is_right = shown["depth"] == 0
                && shown["retrying"] == 0
                && count.is_some_and(|n| delayed.contains(&n));
            is_right.then_some(()).ok_or(shown)
        })
        .await;
        self.queue.delete().await.expect(204);
        eprintln!(
            "{} messages, {} dead letters, {delayed:?} delayed",
            records.written.len(),
            records.dead_letters.len()
        );
    }
}

/// Returns a record of the workload. The largest ones fit their topic only when compressed.
fn record(keys: &KeySchemas, partition: i32, number: u64) -> TestRecord {
    let padding = match (partition, number % 200) {
        (0, 0) => 1_100_000,
        (1, 0..10) => 50_000,
        _ => 0,
    };
    let key = match number % 2 {
        0 => format!("{SHARED_KEY} {} {}", keys.id(), number / 16),
        _ => format!("key {partition} {number}"),
    };
    let record = TestRecord::value(format!("value {number}{}", "x".repeat(padding)));
    record.key(keys.encode(&key)).header("number", key)
}
