//! Runs the real queue against `simulated_kafka.rs`, on a paused clock and from a seed.
//!
//! ```text
//!   random.rs      crashes, stale owners, late writes, wrong clocks and a Kafka that changes, at random
//!   model.rs       judges what the workers of those runs see
//!   repairs.rs     random repairs, and a model of what they must report
//!   consistency.rs checks the indexes and the log of each owner, in all tests
//!   the others     one situation in each test
//! ```
//! `SLUICE_SEED=7` repeats a random run, and `SLUICE_SIMULATIONS=10000` tries more of them.

mod changing_kafka;
mod consistency;
mod delays;
mod fairness;
mod limits;
mod lookups;
mod many_partitions;
mod model;
mod moving;
mod previews;
mod random;
mod reading;
mod removed_topics;
mod repairs;
mod replays;
mod requests;
mod retention;
mod retries;
mod shares;

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_kafka::{NewRecord, Record};
use sluice_types::{MaxDeliveries, Offset, QueueOrder, QueueSpec, RecordHeaders, RetryPolicy};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use self::consistency::{OWNER_HAS_PANICKED, run_checked};
use crate::simulated_kafka::{
    self as kafka, Broker, Connection, DEAD_LETTERS, OwnerClock, TOPIC, chance, ms, partition,
};
use crate::{
    Action, BulkRequest, Cancelled, DeadLetterAction, Error, Memory, Message, Metrics, Outcome,
    Position, Queue, QueueParts, QueueStatus, Receive, Selector, add_delay_header,
};

const VISIBILITY: Duration = Duration::from_secs(2);
const MAX_DELIVERIES: u16 = 3;
const TENANT_HEADER: &str = "tenant";
/// The memory for the records of queues, and for their state, on a node with 512 MiB.
const SMALL_NODE: u64 = 12 << 20;

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn run<T>(seed: u64, simulation: impl Future<Output = T>) -> T {
    fastrand::seed(seed);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let result = runtime.block_on(simulation);
    assert!(!OWNER_HAS_PANICKED.take(), "an owner has panicked");
    result
}

/// Returns a configuration that gives up on a message within seconds.
fn spec(order: QueueOrder) -> QueueSpec {
    QueueSpec {
        order,
        retry: RetryPolicy {
            max_deliveries: MaxDeliveries::Limited(NonZeroU16::new(MAX_DELIVERIES).unwrap()),
            backoff_ms: 200,
            max_backoff_ms: 400,
        },
        tenant_header: Some(TENANT_HEADER.to_owned()),
        ..default_spec()
    }
}

fn default_spec() -> QueueSpec {
    QueueSpec::new(
        [TOPIC.parse().unwrap()].into(),
        DEAD_LETTERS.parse().unwrap(),
    )
}

/// A record to produce.
#[derive(Clone, Copy)]
struct Job {
    topic: &'static str,
    partition: i32,
    key: Option<u32>,
    tenant: Option<u32>,
    delay: Duration,
    value_bytes: usize,
}

const JOB: Job = Job {
    topic: TOPIC,
    partition: 0,
    key: None,
    tenant: None,
    delay: Duration::ZERO,
    value_bytes: 4,
};

fn keyed(key: u32) -> Job {
    Job {
        key: Some(key),
        ..JOB
    }
}

fn of_tenant(tenant: u32) -> Job {
    Job {
        tenant: Some(tenant),
        ..JOB
    }
}

fn delayed(delay: Duration) -> Job {
    Job { delay, ..JOB }
}

/// Returns how many jobs were produced before this one.
fn number_of(record: &Record) -> u32 {
    u32::from_be_bytes(*record.value.as_deref().unwrap().first_chunk().unwrap())
}

fn key_of(record: &Record) -> Option<u32> {
    let key = record.key.as_deref()?;
    Some(str::from_utf8(key).unwrap().parse().unwrap())
}

fn request(max_messages: usize, wait: Duration) -> Receive {
    Receive {
        max_messages,
        worker: Some("worker-1".into()),
        response_limit: Arc::new(u64::MAX),
        wait_until: Instant::now() + wait,
        visibility: VISIBILITY,
        rights: None,
    }
}

fn fail(reason: &str) -> Action {
    Action::Fail {
        min_delay: Duration::ZERO,
        reason: Some(reason.into()),
    }
}

fn fail_for(min_delay: Duration) -> Action {
    Action::Fail {
        min_delay,
        reason: Some("broken".into()),
    }
}

fn postpone_for(delay: Duration) -> Action {
    Action::Postpone {
        delay,
        reason: None,
    }
}

/// A node that owns the queue, or believes so.
struct Owner {
    connection: Arc<Connection>,
    task: JoinHandle<()>,
}

/// A queue with its Kafka.
struct World {
    broker: Arc<Broker>,
    spec: Mutex<Arc<QueueSpec>>,
    /// That of a node. Other worlds can share it.
    memory: Mutex<Memory>,
    name: String,
    metrics: Metrics,
    produced: AtomicU32,
    has_run: AtomicBool,
    owner: Mutex<Option<Owner>>,
    /// The last one is the rightful owner, but requests also reach the others.
    queues: Mutex<Vec<Queue>>,
}

impl World {
    fn new(name: &str, spec: QueueSpec, memory: Memory) -> Arc<Self> {
        Arc::new(Self {
            broker: Arc::default(),
            spec: Mutex::new(Arc::new(spec)),
            memory: Mutex::new(memory),
            name: name.to_owned(),
            metrics: Metrics::register(&prometheus::Registry::new()).unwrap(),
            produced: AtomicU32::new(0),
            has_run: false.into(),
            owner: Mutex::default(),
            queues: Mutex::default(),
        })
    }

    /// Returns a world whose queue has started.
    async fn start(spec: QueueSpec, memory: u64) -> Arc<Self> {
        let world = Self::new("jobs", spec, Memory::new(memory));
        world.start_owner();
        world.queue().await.wait_until_started().await.unwrap();
        world.has_run.store(true, Relaxed);
        world
    }

    async fn open(&self, connection: Arc<Connection>) -> Result<Queue, Error> {
        let name = self.name.parse().unwrap();
        let parts = QueueParts {
            memory: self.memory.lock().of(&name, None),
            name,
            spec: self.spec.lock().clone(),
            clock: Arc::new(OwnerClock::new(&self.broker)),
            storage: connection,
            metrics: self.metrics.clone(),
            refresh_interval: secs(10),
            has_run: self.has_run.load(Relaxed),
        };
        Queue::open(parts).await
    }

    /// Starts an owner, which claims the queue again whenever it is fenced while it is the latest.
    /// Returns the previous one, which goes on.
    fn start_owner(self: &Arc<Self>) -> Option<Owner> {
        let world = Arc::clone(self);
        let connection = Connection::new(&self.broker);
        let own = Arc::clone(&connection);
        let task = tokio::spawn(async move {
            while own.is_latest() {
                match world.open(Arc::clone(&own)).await {
                    Ok(queue) => {
                        world.queues.lock().push(queue.clone());
                        run_checked(&queue, &world.broker).await;
                    }
                    Err(error @ Error::UnusableLog(_)) => panic!("{error}"),
                    Err(_) => {}
                }
                sleep(ms(50)).await;
            }
        });
        self.owner.lock().replace(Owner { connection, task })
    }

    /// Kills the owner. There is none until the next one is started.
    async fn kill_owner(&self) {
        let owner = self.owner.lock().take().unwrap();
        owner.task.abort();
        let _ = owner.task.await;
    }

    /// Lets a new owner take over from one that has crashed.
    async fn crash(self: &Arc<Self>) {
        self.kill_owner().await;
        self.start_owner();
    }

    /// Returns the queue on any node that believes that it owns it.
    async fn queue(&self) -> Queue {
        for _ in 0..100_000 {
            {
                let mut queues = self.queues.lock();
                queues.retain(Queue::is_open);
                if let Some(queue) = fastrand::choice(&*queues) {
                    return queue.clone();
                }
            }
            sleep(ms(20)).await;
        }
        panic!("the queue has no owner");
    }

    async fn set_spec(&self, spec: QueueSpec) {
        let spec = Arc::new(spec);
        *self.spec.lock() = Arc::clone(&spec);
        self.queue().await.set_spec(&spec);
    }

    /// Returns the status, with a depth that Kafka has just reported.
    async fn status(&self) -> QueueStatus {
        let queue = self.queue().await;
        queue.measure().await;
        queue.status()
    }

    /// Returns the offset of the record. Its value begins with its [number](number_of).
    fn produce(&self, job: Job) -> i64 {
        self.broker.append(self.new_record(job))
    }

    fn new_record(&self, job: Job) -> NewRecord {
        let mut value = vec![0; job.value_bytes];
        value[..4].copy_from_slice(&self.produced.fetch_add(1, Relaxed).to_be_bytes());
        let mut headers = RecordHeaders::default();
        if let Some(tenant) = job.tenant {
            headers.push(
                TENANT_HEADER.as_bytes(),
                Some(tenant.to_string().as_bytes()),
            );
        }
        add_delay_header(&mut headers, self.broker.now(), job.delay);
        NewRecord {
            to: partition(job.topic, job.partition),
            key: job.key.map(|it| Bytes::from(it.to_string())),
            value: Some(value.into()),
            headers,
        }
    }

    fn produce_many(&self, count: usize, job: Job) {
        for _ in 0..count {
            self.produce(job);
        }
    }

    /// Waits until the queue has scanned all that was produced, as far as it can.
    async fn scan(&self) {
        let queue = self.queue().await;
        queue.measure().await;
        while queue.0.lock().engine.capacity().wants_to_catch_up() {
            sleep(ms(100)).await;
        }
        queue.0.flush().await.unwrap();
    }

    async fn receive_many(&self, count: usize, wait: Duration) -> Vec<Message> {
        let queue = self.queue().await;
        let Ok(received) = queue.receive(request(count, wait)).await else {
            return Vec::new();
        };
        let messages = received.messages().to_vec();
        received.set_sent();
        messages
    }

    async fn receive(&self, wait: Duration) -> Option<Message> {
        self.receive_many(1, wait).await.pop()
    }

    async fn finish_many(&self, messages: &[Message], action: &Action) -> Vec<Outcome> {
        let receipts = Vec::from_iter(messages.iter().map(|it| it.receipt));
        self.queue().await.finish(&receipts, action).await.unwrap()
    }

    async fn finish(&self, message: &Message, action: &Action) -> Outcome {
        self.finish_many(std::slice::from_ref(message), action)
            .await[0]
    }

    async fn ack(&self, message: &Message) {
        let outcome = self.finish(message, &Action::Acknowledge).await;
        assert_eq!(outcome, Outcome::Confirmed);
    }

    /// Receives and acknowledges messages until none comes within `wait`. Returns them.
    async fn drain(&self, wait: Duration) -> Vec<Message> {
        self.finish_all(&Action::Acknowledge, wait).await
    }

    /// Does the same with any action.
    async fn finish_all(&self, action: &Action, wait: Duration) -> Vec<Message> {
        let mut all = Vec::new();
        loop {
            let messages = self.receive_many(100, wait).await;
            if messages.is_empty() {
                return all;
            }
            self.finish_many(&messages, action).await;
            all.extend(messages);
        }
    }

    /// Cancels the message at an offset of the first partition.
    async fn cancel(&self, offset: i64) -> Cancelled {
        self.queue()
            .await
            .cancel(&position(offset).into())
            .await
            .unwrap()
    }

    /// Repeats a cancel until it is complete. Returns the number of messages.
    async fn cancel_selected(&self, mut request: BulkRequest) -> u64 {
        let mut count = 0;
        loop {
            let queue = self.queue().await;
            let cancelled = queue
                .cancel_selected(&request, far_deadline())
                .await
                .unwrap();
            count += cancelled.count;
            if cancelled.is_complete {
                return count;
            }
            request.after = Some(cancelled.next.expect("all records can be read"));
        }
    }

    /// Does the same for a redrive or a discard.
    async fn take_dead_letters(
        &self,
        mut request: BulkRequest,
        action: DeadLetterAction,
    ) -> Result<u64, Error> {
        let mut count = 0;
        loop {
            let queue = self.queue().await;
            let taken = queue
                .take_dead_letters(&request, action, far_deadline())
                .await?;
            count += taken.count;
            request.after = taken.next;
            if request.after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Redrives all dead letters. Returns their number.
    async fn redrive(&self) -> u64 {
        self.take_dead_letters(BulkRequest::default(), DeadLetterAction::Redrive)
            .await
            .unwrap()
    }
}

/// Returns a position in the first partition.
fn position(offset: i64) -> Position {
    Position {
        at: partition(TOPIC, 0),
        offset: Offset::new(offset).unwrap(),
    }
}

fn at_position(offset: i64) -> Selector {
    Selector {
        job: Some(position(offset).into()),
        ..Selector::default()
    }
}

fn by_key(key: u32) -> Selector {
    Selector {
        key: Some(crate::SelectedKey::Text(key.to_string())),
        ..Selector::default()
    }
}

fn in_state(state: crate::MessageState) -> Selector {
    Selector {
        state: Some(state),
        ..Selector::default()
    }
}

fn bulk(selector: &Selector) -> BulkRequest {
    BulkRequest {
        selector: selector.clone(),
        ..BulkRequest::default()
    }
}

fn preview(selector: &Selector) -> BulkRequest {
    BulkRequest {
        is_preview: true,
        ..bulk(selector)
    }
}

/// Returns the seeds that the environment asks for, or else 60 random ones.
fn seeds() -> std::ops::Range<u64> {
    let setting = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    if let Some(seed) = setting("SLUICE_SEED") {
        return seed..seed + 1;
    }
    let first = fastrand::u64(..1 << 40);
    first..first + setting("SLUICE_SIMULATIONS").unwrap_or(60)
}

fn far_deadline() -> Instant {
    Instant::now() + secs(30)
}

/// Returns the numbers of these messages, sorted.
fn numbers(messages: &[Message]) -> Vec<u32> {
    let mut numbers = Vec::from_iter(messages.iter().map(|it| number_of(it)));
    numbers.sort_unstable();
    numbers
}

#[track_caller]
fn assert_in_key_order(delivered: &[Message]) {
    let mut last = std::collections::BTreeMap::new();
    for message in delivered {
        let number = number_of(message);
        assert!(last.insert(key_of(message), number) < Some(number));
    }
}
