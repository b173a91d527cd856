//! Runs the real queue against a simulated Kafka, on a paused clock and from a seed.
//!
//! Owners crash, are cut off and go on after a successor has begun, and have wrong clocks. Writes are
//! delayed, fail, and arrive late or twice. Workers and the endpoints of push fail in every way.
//! `model.rs` judges what they see.
//!
//! `SLUICE_SEED=7` repeats a run, and `SLUICE_SIMULATIONS=10000` tries more of them.

mod kafka;
mod model;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{IsolationLevel, Offset, QueueOrder, QueueSpec, QueueStart};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use self::kafka::{Broker, Connection, DEAD_LETTERS, OwnerClock, TOPIC, partition};
use self::model::Model;
use crate::{Action, Cancelled, Error, Memory, Metrics, Outcome, Queue, QueueParts, Receive};

const VISIBILITY: Duration = Duration::from_secs(2);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn chance(one_in: u32) -> bool {
    fastrand::u32(..one_in) == 0
}

struct World {
    broker: Arc<Broker>,
    spec: Arc<QueueSpec>,
    memory: u64,
    metrics: Metrics,
    /// The last one is the rightful owner, but requests also reach the others.
    owners: Mutex<Vec<Queue>>,
    model: Mutex<Model>,
}

impl World {
    fn new(order: QueueOrder, memory: u64) -> Arc<Self> {
        let spec = QueueSpec {
            topics: [TOPIC.parse().unwrap()].into(),
            order,
            start: QueueStart::Earliest,
            isolation_level: IsolationLevel::ReadCommitted,
            max_deliveries: 3.try_into().unwrap(),
            dead_letter_topic: DEAD_LETTERS.parse().unwrap(),
            push: None,
        };
        Arc::new(Self {
            broker: Arc::default(),
            model: Mutex::new(Model::new(order)),
            spec: Arc::new(spec),
            memory,
            metrics: Metrics::register(&prometheus::Registry::new()).unwrap(),
            owners: Mutex::default(),
        })
    }

    async fn open(&self, connection: Arc<Connection>) -> Result<Queue, Error> {
        let name = "jobs".parse().unwrap();
        let opening = Queue::open(QueueParts {
            memory: Memory::new(self.memory).of(&name, None),
            name,
            spec: Arc::clone(&self.spec),
            clock: Arc::new(OwnerClock::new(&self.broker)),
            storage: connection,
            metrics: self.metrics.clone(),
            survey_interval: Duration::from_secs(10),
        });
        opening.await
    }

    /// Starts an owner, which claims the queue again whenever it is fenced while it is the latest.
    fn start_owner(self: &Arc<Self>) -> (Arc<Connection>, JoinHandle<()>) {
        let (world, connection) = (Arc::clone(self), Connection::new(&self.broker));
        let own = Arc::clone(&connection);
        let task = tokio::spawn(async move {
            while own.is_latest() {
                match world.open(Arc::clone(&own)).await {
                    Ok(queue) => {
                        world.owners.lock().push(queue.clone());
                        queue.run().await;
                    }
                    Err(error @ Error::UnusableLog(_)) => {
                        world.model.lock().fail(error.to_string())
                    }
                    Err(_) => {}
                }
                sleep(ms(50)).await;
            }
        });
        (connection, task)
    }

    async fn any_owner(&self) -> Queue {
        loop {
            {
                let mut owners = self.owners.lock();
                owners.retain(Queue::is_open);
                if let Some(queue) = fastrand::choice(&*owners) {
                    return queue.clone();
                }
            }
            sleep(ms(20)).await;
        }
    }

    fn produce(&self, key: Option<u8>, delay: Duration) -> (i32, i64) {
        let number = fastrand::i32(0..2);
        let position = (number, self.broker.produce(number, key, delay));
        self.model.lock().produced(position, key, delay);
        position
    }

    /// Returns the position and the receipt of the next message.
    async fn receive(&self, wait: Duration) -> Option<crate::Message> {
        let mut received = self
            .any_owner()
            .await
            .receive(request(1, wait))
            .await
            .ok()?;
        let message = received.messages().first()?.clone();
        received.set_may_arrive(true);
        received.set_sent();
        Some(message)
    }
}

fn request(max_messages: usize, wait: Duration) -> Receive {
    Receive {
        max_messages,
        takes_retries: true,
        response_limit: Arc::new(u64::MAX),
        wait_until: Instant::now() + wait,
        visibility: VISIBILITY,
        rights: None,
    }
}

async fn work(world: Arc<World>) {
    loop {
        let (queue, began) = (world.any_owner().await, Instant::now());
        let Ok(mut received) = queue
            .receive(request(fastrand::usize(1..4), ms(3_000)))
            .await
        else {
            continue;
        };
        let is_careless = world.broker.has_faults();
        if is_careless && chance(15) {
            continue;
        }
        let messages = received.messages().to_vec();
        messages
            .iter()
            .for_each(|it| world.model.lock().delivered(it, began));
        received.set_may_arrive(true);
        received.set_sent();
        for message in messages {
            let action = match fastrand::u8(..if is_careless { 12 } else { 1 }) {
                0..6 => Action::Acknowledge,
                6 | 7 => Action::Release {
                    delay: ms(fastrand::u64(..3) * 1_500),
                    reason: None,
                },
                8 => Action::Reject(None),
                9 => Action::Extend(2 * VISIBILITY),
                10 => continue,
                _ => (sleep(2 * VISIBILITY).await, Action::Acknowledge).1,
            };
            sleep(ms(fastrand::u64(..100))).await;
            finish(&world, &message, &action).await;
        }
    }
}

/// Uses the queue as push does: a delivery counts only when its request has ended, and not if the
/// endpoint is overloaded or down. The tests of `sluice-push` check which of these it chooses.
async fn push(world: Arc<World>) {
    loop {
        let (queue, began) = (world.any_owner().await, Instant::now());
        let receive = Receive {
            takes_retries: !chance(4),
            ..request(1, ms(3_000))
        };
        let Ok(mut received) = queue.receive(receive).await else {
            continue;
        };
        let Some(message) = received.messages().first().cloned() else {
            continue;
        };
        world.model.lock().delivered(&message, began);
        received.set_may_arrive(true);
        sleep(ms(fastrand::u64(..500))).await;
        received.set_may_arrive(false);
        world.model.lock().given_back(&message);
        let (delay, reason) = (ms(fastrand::u64(..3) * 500), None);
        let action = match fastrand::u8(..if world.broker.has_faults() { 8 } else { 1 }) {
            0..2 => Action::Acknowledge,
            2..6 => Action::Postpone {
                delay,
                postponements: 1,
            },
            6 => Action::Release { delay, reason },
            _ => continue,
        };
        finish(&world, &message, &action).await;
    }
}

async fn finish(world: &World, message: &crate::Message, action: &Action) {
    let (queue, began) = (world.any_owner().await, Instant::now());
    world.model.lock().requested(message, action);
    let outcomes = queue.finish(&[message.receipt], action).await;
    let outcome = outcomes.map_or(Outcome::NotConfirmed, |it| it[0]);
    world.model.lock().finished(message, action, began, outcome);
}

async fn cancel(world: Arc<World>, (number, offset): (i32, i64)) {
    sleep(ms(fastrand::u64(..2_000))).await;
    let queue = world.any_owner().await;
    world.model.lock().cancelling((number, offset));
    let cancelled = queue
        .cancel(&partition(TOPIC, number), Offset::new(offset).unwrap())
        .await;
    if let Ok(result) = cancelled {
        world
            .model
            .lock()
            .cancelled((number, offset), result == Cancelled::Cancelled);
    }
}

async fn simulate() -> Result<(), String> {
    let order = if chance(4) {
        QueueOrder::None
    } else {
        QueueOrder::Key
    };
    let world = World::new(order, *fastrand::choice(&[1, 20_000, 1 << 20]).unwrap());
    let (mut owner, mut tasks) = (world.start_owner(), JoinSet::new());
    world.broker.set_faults(true);
    let is_pushed = chance(3);
    for _ in 0..3 {
        match is_pushed {
            true => tasks.spawn(push(Arc::clone(&world))),
            false => tasks.spawn(work(Arc::clone(&world))),
        };
    }
    for _ in 0..25 {
        let delay = ms(if chance(5) {
            fastrand::u64(1..15_000)
        } else {
            0
        });
        let position = world.produce((!chance(6)).then(|| fastrand::u8(..3)), delay);
        if chance(10) {
            tasks.spawn(cancel(Arc::clone(&world), position));
        }
        if chance(8) {
            match fastrand::u8(..3) {
                0 => owner.1.abort(),
                1 => owner.0.cut_off(ms(fastrand::u64(..6_000))),
                _ => {}
            }
            owner = world.start_owner();
        }
        sleep(ms(fastrand::u64(..600))).await;
    }
    world.broker.set_faults(false);
    for _ in 0..200 {
        sleep(ms(1_000)).await;
        let status = world.any_owner().await.status();
        let is_empty = status.depth == Some(0)
            && status.delayed + status.unwritten_dead_letters + status.lost == 0;
        if is_empty
            && world
                .model
                .lock()
                .check_end(&world.broker.dead_letters())
                .is_ok()
        {
            return Ok(());
        }
    }
    let status = world.any_owner().await.status();
    world.model.lock().check_end(&world.broker.dead_letters())?;
    Err(format!("the queue is not empty: {status:?}"))
}

fn run<T>(seed: u64, simulation: impl Future<Output = T>) -> T {
    fastrand::seed(seed);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(simulation)
}

#[test]
fn the_promises_hold_through_crashes_stale_owners_late_writes_and_wrong_clocks() {
    let setting = |name| {
        std::env::var(name)
            .ok()
            .map(|it: String| it.parse::<u64>().unwrap())
    };
    let first = setting("SLUICE_SEED").unwrap_or_else(|| fastrand::u64(..1 << 40));
    let count = setting("SLUICE_SEED")
        .map(|_| 1)
        .or(setting("SLUICE_SIMULATIONS"));
    for seed in first..first + count.unwrap_or(200) {
        let result = std::panic::catch_unwind(|| run(seed, simulate()));
        assert_eq!(result.ok(), Some(Ok(())), "SLUICE_SEED={seed}");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let next_number = || (run(7, simulate()), fastrand::u64(..));
    assert_eq!(next_number(), next_number());
}

/// Lets a new owner take over from one that has crashed.
async fn crash(world: &Arc<World>, owner: JoinHandle<()>) -> JoinHandle<()> {
    owner.abort();
    let _ = owner.await;
    world.start_owner().1
}

#[test]
fn other_keys_flow_behind_a_million_messages_of_a_stuck_key() {
    run(1, async {
        // The default for a node with 512 MiB.
        let world = World::new(QueueOrder::Key, 12 << 20);
        let owner = world.start_owner().1;
        for _ in 0..=1_000_000 {
            world.broker.produce(0, Some(1), Duration::ZERO);
        }
        let stuck = world.receive(ms(1_000)).await.unwrap();
        let release = Action::Release {
            delay: Duration::from_secs(3_600),
            reason: Some("broken".into()),
        };
        world
            .any_owner()
            .await
            .finish(&[stuck.receipt], &release)
            .await
            .unwrap();
        let other = world.broker.produce(0, Some(2), Duration::ZERO);
        let message = world.receive(ms(600_000)).await.unwrap();
        assert_eq!(message.offset.get(), other);
        world
            .any_owner()
            .await
            .finish(&[message.receipt], &Action::Acknowledge)
            .await
            .unwrap();

        crash(&world, owner).await;
        let queue = world.any_owner().await;
        let (status, used) = (queue.status(), queue.0.lock().engine.used().state);
        let key = &status.blocked_keys[0];
        assert_eq!(
            (key.blocked, &*key.key, key.detail.as_deref()),
            (1_000_000, "\u{1}", Some("broken"))
        );
        assert!(
            used < 5 << 20 && key.retry_in_ms.is_some(),
            "{used} bytes, {key:?}"
        );
        queue
            .cancel(&partition(TOPIC, 0), stuck.offset)
            .await
            .unwrap();
        for offset in 1..20 {
            let message = world.receive(ms(1_000)).await.unwrap();
            assert_eq!(message.offset.get(), offset);
            queue
                .finish(&[message.receipt], &Action::Acknowledge)
                .await
                .unwrap();
        }
    });
}

#[test]
fn reminders_outlive_their_records_and_need_less_memory_than_they_take() {
    const COUNT: i64 = 5_000;
    run(2, async {
        // An entry takes 300 bytes, so about 700 fit.
        let world = World::new(QueueOrder::None, 400_000);
        let (owner, start) = (world.start_owner().1, Instant::now());
        let delay = |offset: i64| Duration::from_secs(600 + (offset * 7_919 % 600) as u64);
        for offset in 0..COUNT {
            world.broker.produce(0, None, delay(offset));
        }
        let last = world.broker.produce(0, None, Duration::ZERO);
        let message = world.receive(ms(300_000)).await.unwrap();
        assert_eq!(message.offset.get(), last);
        world
            .any_owner()
            .await
            .finish(&[message.receipt], &Action::Acknowledge)
            .await
            .unwrap();
        sleep(ms(1_000)).await;

        world.broker.delete_records(&partition(TOPIC, 0), last + 1);
        crash(&world, owner).await;
        let queue = world.any_owner().await;
        for expected in [Cancelled::Cancelled, Cancelled::Finished] {
            assert_eq!(
                queue
                    .cancel(&partition(TOPIC, 0), Offset::new(7).unwrap())
                    .await,
                Ok(expected)
            );
        }
        assert_eq!(queue.status().delayed, COUNT as u64 - 1);
        let mut left = std::collections::BTreeSet::from_iter((0..COUNT).filter(|it| *it != 7));
        while !left.is_empty() {
            let received = queue.receive(request(100, ms(900_000))).await.unwrap();
            assert!(!received.messages().is_empty(), "{} are left", left.len());
            for offset in received.messages().iter().map(|it| it.offset.get()) {
                let late = start.elapsed().checked_sub(delay(offset));
                assert!(
                    left.remove(&offset) && late.is_some_and(|it| it < ms(5_000)),
                    "{offset}: {late:?}"
                );
            }
            let receipts = Vec::from_iter(received.messages().iter().map(|it| it.receipt));
            queue.finish(&receipts, &Action::Acknowledge).await.unwrap();
        }
        sleep(ms(1_000)).await;
        assert_eq!((queue.status().lost, world.broker.live_copies()), (0, 0));
    });
}

#[test]
fn delayed_messages_behind_a_stuck_key_need_no_entries() {
    run(6, async {
        // About 600 entries fit.
        let world = World::new(QueueOrder::Key, 400_000);
        let owner = world.start_owner().1;
        world.broker.produce(0, Some(1), Duration::ZERO);
        let stuck = world.receive(ms(1_000)).await.unwrap();
        let extend = Action::Extend(Duration::from_secs(3_600));
        world
            .any_owner()
            .await
            .finish(&[stuck.receipt], &extend)
            .await
            .unwrap();
        for _ in 0..3_000 {
            world.broker.produce(0, Some(1), ms(20_000));
        }
        assert!(world.receive(ms(60_000)).await.is_none());
        let other = world.broker.produce(0, Some(2), Duration::ZERO);
        let message = world.receive(ms(5_000)).await.unwrap();
        let queue = world.any_owner().await;
        queue
            .finish(&[message.receipt], &Action::Acknowledge)
            .await
            .unwrap();
        let cancelled = queue
            .cancel(&partition(TOPIC, 0), Offset::new(2).unwrap())
            .await;
        assert_eq!(
            (message.offset.get(), cancelled),
            (other, Ok(Cancelled::Cancelled))
        );

        world.broker.delete_records(&partition(TOPIC, 0), other);
        crash(&world, owner).await;

        let (queue, mut last) = (world.any_owner().await, stuck);
        for offset in [1, 3, 4] {
            queue
                .finish(&[last.receipt], &Action::Acknowledge)
                .await
                .unwrap();
            last = world.receive(ms(5_000)).await.unwrap();
            assert_eq!(last.offset.get(), offset);
        }
    });
}

#[test]
fn a_request_for_new_messages_ends_in_time_although_a_retry_is_ready() {
    run(7, async {
        let world = World::new(QueueOrder::None, 1 << 20);
        world.start_owner();
        world.broker.produce(0, None, Duration::ZERO);
        world.receive(ms(1_000)).await.unwrap();
        sleep(2 * VISIBILITY).await;
        let (queue, began) = (world.any_owner().await, Instant::now());
        let new_only = Receive {
            takes_retries: false,
            ..request(1, ms(100))
        };
        assert!(queue.receive(new_only).await.unwrap().messages().is_empty());
        assert!(began.elapsed() < ms(200), "{:?}", began.elapsed());
    });
}

#[test]
fn an_acknowledgement_expires_without_a_receipt_of_its_message_or_after_the_dead_letter() {
    run(7, async {
        let world = World::new(QueueOrder::None, 1 << 20);
        world.start_owner();
        world.broker.produce(0, None, Duration::ZERO);
        let ack = async |receipt| {
            sleep(10 * VISIBILITY).await;
            world
                .any_owner()
                .await
                .finish(&[receipt], &Action::Acknowledge)
                .await
        };
        let mut guessed = world.receive(ms(1_000)).await.unwrap().receipt;
        guessed.token ^= 1 << 20;
        assert_eq!(ack(guessed).await, Ok(vec![Outcome::Expired]));

        world.receive(ms(5_000)).await.unwrap();
        let last = world.receive(ms(5_000)).await.unwrap();
        assert_eq!(ack(last.receipt).await, Ok(vec![Outcome::Expired]));
        assert_eq!(world.broker.dead_letters().len(), 1);
    });
}

#[test]
fn a_late_response_is_not_sent_after_the_owner_has_changed() {
    run(8, async {
        let world = World::new(QueueOrder::Key, 1 << 20);
        world.start_owner();
        world.broker.produce(0, Some(1), Duration::ZERO);
        let received = world
            .any_owner()
            .await
            .receive(request(1, ms(1_000)))
            .await
            .unwrap();
        sleep(VISIBILITY).await;
        assert_eq!(received.check_owner().await, Ok(()));

        world.start_owner();
        sleep(VISIBILITY).await;

        assert_eq!(received.check_owner().await, Err(Error::Closed));
    });
}

#[test]
fn a_partition_delivers_while_the_records_of_others_cannot_be_loaded() {
    run(9, async {
        let world = World::new(QueueOrder::None, 1 << 20);
        let owner = world.start_owner().1;
        world.broker.produce(0, None, ms(30_000));
        for number in 0..2 {
            world.broker.produce(number, None, Duration::ZERO);
            sleep(ms(100)).await;
        }
        drop(world.any_owner().await.receive(request(2, ms(1_000))).await);
        sleep(ms(1_000)).await;

        owner.abort();
        world.broker.set_offline(TOPIC);
        world.start_owner();
        sleep(ms(1_000)).await;

        let due = world.receive(ms(60_000)).await.unwrap();
        assert!(!due.headers.is_empty());
    });
}

#[test]
fn new_messages_and_those_that_are_due_both_advance_beside_a_stuck_key() {
    run(3, async {
        let world = World::new(QueueOrder::Key, 16 << 20);
        world.start_owner();
        for (count, key, delay) in [(11_000, Some(1), 0), (3_000, None, 20_000)] {
            for _ in 0..count {
                world.broker.produce(0, key, ms(delay));
            }
        }
        let stuck = world.receive(ms(1_000)).await.unwrap();
        let (queue, extend) = (world.any_owner().await, Action::Extend(ms(600_000)));
        queue.finish(&[stuck.receipt], &extend).await.unwrap();
        assert!(world.receive(ms(10_000)).await.is_none());
        sleep(ms(15_000)).await;
        let new = world.broker.produce(0, None, Duration::ZERO);
        sleep(ms(1_000)).await;
        let received = queue.receive(request(2, ms(0))).await.unwrap();
        assert!(received.messages().iter().any(|it| it.offset.get() == new));
    });
}

#[test]
fn a_queue_without_workers_keeps_reminders_and_counts_what_it_loses() {
    run(10, async {
        let world = World::new(QueueOrder::None, 1 << 20);
        world.start_owner();
        for delay in [0, 600_000] {
            world.broker.produce(0, None, ms(delay));
            sleep(ms(15_000)).await;
        }
        world.broker.delete_records(&partition(TOPIC, 0), 2);
        sleep(ms(15_000)).await;

        let status = world.any_owner().await.status();
        assert_eq!((status.depth, status.delayed, status.lost), (Some(0), 1, 1));
        assert_eq!(world.receive(ms(600_000)).await.unwrap().offset.get(), 1);
    });
}

#[test]
fn a_request_that_does_not_wait_gets_the_oldest_message_of_an_idle_queue() {
    for seed in 0..20 {
        run(seed, async {
            let world = World::new(QueueOrder::None, 1 << 20);
            world.start_owner();
            assert!(world.receive(ms(5_000)).await.is_none());
            for _ in 0..=seed % 2 {
                sleep(ms(90_000)).await;
                world.broker.produce(0, None, Duration::ZERO);
            }
            assert_eq!(world.receive(ms(0)).await.unwrap().offset.get(), 0);
        });
    }
}

#[test]
fn a_reminder_comes_although_later_ones_fill_the_memory() {
    run(11, async {
        let world = World::new(QueueOrder::None, 170_000);
        world.start_owner();
        for offset in 0..15_000 {
            let delay = if offset == 0 { 600_000 } else { 86_400_000 };
            world.broker.produce(0, None, ms(delay));
        }
        assert!(world.receive(ms(500_000)).await.is_none());
        assert!(world.any_owner().await.status().is_full);
        assert_eq!(world.receive(ms(110_000)).await.unwrap().offset.get(), 0);
    });
}

#[test]
fn records_that_kafka_deletes_before_they_are_read_are_counted() {
    run(4, async {
        let world = World::new(QueueOrder::None, 1 << 20);
        world.start_owner();
        world.any_owner().await.wait_until_started().await.unwrap();
        for _ in 0..10 {
            world.broker.produce(0, None, Duration::ZERO);
        }
        world.broker.delete_records(&partition(TOPIC, 0), 7);
        assert_eq!(world.receive(ms(1_000)).await.unwrap().offset.get(), 7);
        assert_eq!(world.any_owner().await.status().lost, 7);
    });
}

#[test]
fn an_owner_stops_at_a_record_that_it_does_not_know() {
    for (value, expected) in [(&[2, 0][..], "version 2"), (&[1, 99], "does not know")] {
        run(5, async {
            let world = World::new(QueueOrder::None, 1 << 20);
            world.broker.append_to_log(value);
            let refused = world
                .open(Connection::new(&world.broker))
                .await
                .err()
                .unwrap();
            assert!(
                matches!(&refused, Error::UnusableLog(it) if it.contains(expected)),
                "{refused}"
            );
        });
    }
}
