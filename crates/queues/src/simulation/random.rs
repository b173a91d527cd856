//! Combines faults at random.
//!
//! Owners crash, are cut off and go on after a successor has begun, and have wrong clocks. Writes are
//! delayed, fail, and arrive late or twice. Workers and the endpoints of push fail in every way. In some
//! runs, the topic is created again, gains partitions or loses its end, and so do the copies.

use tokio::task::JoinSet;

use super::kafka::copies;
use super::model::Model;
use super::*;
use crate::Intervention;

struct Run {
    world: Arc<World>,
    model: Mutex<Model>,
}

async fn work(run: Arc<Run>) {
    loop {
        let queue = run.world.queue().await;
        let began = Instant::now();
        let Ok(received) = queue.receive(request(fastrand::usize(1..4), secs(3))).await else {
            sleep(ms(10)).await;
            continue;
        };
        let is_careless = run.world.broker.has_faults();
        if is_careless && chance(15) {
            continue;
        }
        let messages = received.messages().to_vec();
        for message in &messages {
            run.model.lock().delivered(message, began);
        }
        received.set_sent();
        for message in messages {
            let action = match fastrand::u8(..if is_careless { 13 } else { 1 }) {
                0..6 => Action::Acknowledge,
                6 | 7 => fail("broken"),
                8 => Action::Postpone {
                    delay: ms(fastrand::u64(..3) * 1_500),
                    reason: None,
                },
                9 => Action::Reject(None),
                10 => Action::Extend(2 * VISIBILITY),
                11 => continue,
                _ => {
                    sleep(2 * VISIBILITY).await;
                    Action::Acknowledge
                }
            };
            sleep(ms(fastrand::u64(..100))).await;
            finish(&run, &message, &action).await;
        }
    }
}

/// Uses the queue as push does: a delivery counts only when its request has ended, and not if the
/// endpoint is overloaded or down. The tests of `sluice-push` check which of these it chooses.
async fn push(run: Arc<Run>) {
    loop {
        let queue = run.world.queue().await;
        let began = Instant::now();
        let Ok(mut received) = queue.receive(request(1, secs(3))).await else {
            sleep(ms(10)).await;
            continue;
        };
        let Some(message) = received.messages().first().cloned() else {
            continue;
        };
        run.model.lock().delivered(&message, began);
        received.set_may_arrive(true);
        sleep(ms(fastrand::u64(..500))).await;
        received.set_may_arrive(false);
        run.model.lock().given_back(&message);
        let min_delay = ms(fastrand::u64(..3) * 500);
        let reason = None;
        let action = match fastrand::u8(..if run.world.broker.has_faults() { 8 } else { 1 }) {
            0..2 => Action::Acknowledge,
            2..6 => Action::Unavailable { min_delay, reason },
            6 => Action::Fail { min_delay, reason },
            _ => continue,
        };
        finish(&run, &message, &action).await;
    }
}

async fn finish(run: &Run, message: &Message, action: &Action) {
    let queue = run.world.queue().await;
    let began = Instant::now();
    run.model.lock().requested(message, action);
    let outcomes = queue.finish(&[message.receipt], action).await;
    let outcome = outcomes.map_or(Outcome::NotConfirmed, |it| it[0]);
    run.model.lock().finished(message, action, began, outcome);
}

async fn cancel(run: Arc<Run>, number: u32, position: Position) {
    sleep(ms(fastrand::u64(..2_000))).await;
    let queue = run.world.queue().await;
    run.model.lock().cancelling(number);
    if let Ok(result) = queue.cancel(&position.into()).await {
        let is_cancelled = result == Cancelled::Cancelled;
        run.model.lock().cancelled(number, is_cancelled);
    }
}

async fn intervene(run: Arc<Run>, number: u32, position: Position) {
    sleep(ms(fastrand::u64(..2_000))).await;
    let queue = run.world.queue().await;
    let all = [
        Intervention::RunNow,
        Intervention::TakeBack,
        Intervention::Reject(None),
    ];
    let intervention = fastrand::choice(&all).unwrap();
    run.model.lock().intervening(number, intervention);
    let result = queue.intervene(&position.into(), intervention, None).await;
    if result.is_ok_and(|it| it.applied) {
        run.model.lock().intervened(number, intervention);
    }
}

fn random_job(broker: &Broker) -> Job {
    let key = (!chance(6)).then(|| fastrand::u32(..4));
    let hash = key.unwrap_or_else(|| fastrand::u32(..100));
    let delay_ms = if chance(5) {
        fastrand::u64(1..15_000)
    } else {
        0
    };
    Job {
        partition: hash.cast_signed() % broker.partition_count(TOPIC),
        key,
        tenant: chance(2).then(|| fastrand::u32(..2)),
        delay: ms(delay_ms),
        ..JOB
    }
}

fn replace_owner(world: &Arc<World>) {
    let previous = world.start_owner().unwrap();
    match fastrand::u8(..3) {
        0 => previous.task.abort(),
        1 => previous.connection.cut_off(ms(fastrand::u64(..6_000))),
        _ => {}
    }
}

async fn change_kafka(run: &Run) {
    let broker = &run.world.broker;
    match fastrand::u8(..4) {
        0 => run.model.lock().kafka_has_lost(&broker.recreate(TOPIC)),
        1 => {
            let at = partition(TOPIC, fastrand::i32(0..2));
            let lost = broker.lose_tail(&at, fastrand::i64(0..4));
            run.model.lock().kafka_has_lost(&lost);
        }
        2 => drop(broker.lose_tail(&copies(), fastrand::i64(1..4))),
        _ => broker.add_partition(TOPIC),
    }
    // Producers take a moment to learn of it.
    sleep(ms(200)).await;
}

async fn simulate() -> Result<(), String> {
    let order = if chance(4) {
        QueueOrder::None
    } else {
        QueueOrder::Key
    };
    let memory = *fastrand::choice(&[1, 20_000, 1 << 20]).unwrap();
    let random_limits = || sluice_types::DeliveryLimits {
        rate: chance(4)
            .then_some(20.0)
            .and_then(sluice_types::DeliveryRate::new),
        max_in_flight: chance(4).then(|| fastrand::u32(2..5).try_into().unwrap()),
    };
    let spec = QueueSpec {
        limits: random_limits(),
        tenant_limits: random_limits(),
        ..spec(order)
    };
    let world = World::new("jobs", spec, Memory::new(memory));
    let run = Arc::new(Run {
        world: Arc::clone(&world),
        model: Mutex::new(Model::new(order)),
    });
    world.start_owner();
    let is_kafka_changing = chance(2);
    if is_kafka_changing {
        // The queue cannot know which partitions a topic had before it started.
        world.queue().await.wait_until_started().await.unwrap();
    }
    world.broker.set_faults(true);
    let mut tasks = JoinSet::new();
    let is_pushed = chance(3);
    for _ in 0..3 {
        if is_pushed {
            tasks.spawn(push(Arc::clone(&run)));
        } else {
            tasks.spawn(work(Arc::clone(&run)));
        }
    }
    for _ in 0..25 {
        let job = random_job(&world.broker);
        let offset = world.produce(job);
        let number = run.model.lock().produced(&job);
        sleep(ms(fastrand::u64(1..600))).await;
        if is_kafka_changing && chance(8) {
            change_kafka(&run).await;
        }
        // A position names one job only as long as Kafka does not change.
        let position = Position {
            at: partition(job.topic, job.partition),
            offset: Offset::new(offset).unwrap(),
        };
        if !is_kafka_changing && chance(10) {
            tasks.spawn(cancel(Arc::clone(&run), number, position));
        } else if !is_kafka_changing && chance(5) {
            tasks.spawn(intervene(Arc::clone(&run), number, position));
        }
        if chance(8) {
            replace_owner(&world);
        }
    }
    world.broker.set_faults(false);
    wait_for_end(&run).await
}

async fn wait_for_end(run: &Run) -> Result<(), String> {
    let mut result = Ok(());
    for _ in 0..200 {
        sleep(secs(1)).await;
        let status = run.world.queue().await.status();
        let dead_letters = run.world.broker.dead_letters();
        result = run
            .model
            .lock()
            .check_end(&dead_letters, status.figures.lost);
        let waiting = status.figures.delayed.unwrap()
            + status.figures.retrying.unwrap()
            + status.figures.unwritten_dead_letters;
        if result.is_ok() && (status.figures.depth != Some(0) || waiting > 0) {
            result = Err(format!("the queue is not empty: {status:?}"));
        }
        if result.is_ok() {
            break;
        }
    }
    result
}

#[test]
fn the_promises_hold_through_crashes_stale_owners_late_writes_and_wrong_clocks() {
    for seed in seeds() {
        let result = std::panic::catch_unwind(|| run(seed, simulate()));
        assert_eq!(result.ok(), Some(Ok(())), "SLUICE_SEED={seed}");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let next_number = || (run(7, simulate()), fastrand::u64(..));
    assert_eq!(next_number(), next_number());
}
