//! Tests that no tenant and no repair can take all the memory for entries.

use std::ops::Range;

use sluice_kafka::Error as KafkaError;
use sluice_types::Limit;

use super::*;
use crate::LimitKind;

/// About 500 entries fit.
const MEMORY: u64 = 400_000;
const HOUR: Duration = Duration::from_secs(3_600);
const FAILING: u32 = 1;
const HEALTHY: u32 = 0;

fn with_tenants(order: QueueOrder) -> QueueSpec {
    QueueSpec {
        order,
        tenant_header: Some(TENANT_HEADER.to_owned()),
        ..default_spec()
    }
}

/// Produces jobs of a tenant that each have a key of their own.
fn produce_for(world: &World, tenant: u32, count: u32, job: Job) {
    for _ in 0..count {
        world.produce(Job {
            key: Some(world.produced.load(Relaxed)),
            tenant: Some(tenant),
            ..job
        });
    }
}

/// Checks that these jobs come without a pause of two seconds. All others fail.
async fn assert_served(world: &World, jobs: Range<u32>) {
    let mut left = jobs.len();
    while left > 0 {
        let mut failing = world.receive_many(100, secs(2)).await;
        assert!(!failing.is_empty(), "{left} of {jobs:?} do not come");
        let served =
            Vec::from_iter(failing.extract_if(.., |message| jobs.contains(&number_of(message))));
        world.finish_many(&served, &Action::Acknowledge).await;
        world.finish_many(&failing, &fail_for(HOUR)).await;
        left -= served.len();
    }
}

async fn assert_others_are_served(world: &World) {
    let first = world.produced.load(Relaxed);
    produce_for(world, HEALTHY, 20, JOB);
    assert_served(world, first..first + 20).await;
}

/// Returns a world in which one tenant has used its share, with a job for each of these keys.
async fn fail_one_tenant(
    order: QueueOrder,
    action: &Action,
    keys: impl Iterator<Item = u32>,
    memory: u64,
) -> Arc<World> {
    let world = World::start(with_tenants(order), memory).await;
    for key in keys {
        world.produce(Job {
            partition: key.cast_signed() % 2,
            tenant: Some(FAILING),
            ..keyed(key)
        });
    }
    world.finish_all(action, secs(30)).await;
    assert_others_are_served(&world).await;
    world.crash().await;
    assert_others_are_served(&world).await;
    assert!(!world.status().await.is_full);
    world
}

#[test]
fn a_tenant_whose_jobs_all_fail_stops_no_other_and_loses_nothing() {
    let cases = [
        (QueueOrder::None, fail_for(HOUR)),
        (QueueOrder::None, postpone_for(HOUR)),
        (QueueOrder::Key, fail_for(HOUR)),
        (QueueOrder::Key, postpone_for(HOUR)),
    ];
    for (order, action) in cases {
        run(1, async {
            let world = fail_one_tenant(order, &action, 0..2_000, MEMORY).await;
            assert_eq!(
                world.status().await.figures.limited_by,
                [LimitKind::TenantMemory].into()
            );
            sleep(HOUR).await;
            assert_eq!(
                numbers(&world.drain(secs(5)).await),
                Vec::from_iter(0..2_000)
            );
        });
    }
}

/// Returns the keys of so many jobs, in the orders that take the most memory.
fn costly_keys(jobs: u32) -> [Vec<u32>; 5] {
    let keys = |key_of: &dyn Fn(u32) -> u32| (0..jobs).map(key_of).collect();
    [
        keys(&|number| number),
        keys(&|number| number / 2),
        keys(&|number| number % (jobs / 2)),
        keys(&|number| number % (jobs / 15)),
        keys(&|number| number / 21),
    ]
}

#[test]
fn a_failing_tenant_with_many_blocked_keys_stops_no_other_and_keeps_their_order() {
    // In proportion to the memory, as many as a million on a node with 2 GiB.
    const JOBS: u32 = 7_950;
    for keys in costly_keys(JOBS) {
        run(8, async {
            let last_key = keys[keys.len() - 1];
            let world =
                fail_one_tenant(QueueOrder::Key, &fail_for(HOUR), keys.into_iter(), MEMORY).await;
            world.produce(Job {
                tenant: Some(HEALTHY),
                ..keyed(last_key)
            });
            assert_eq!(world.cancel(3_900).await, Cancelled::Cancelled);
            sleep(HOUR).await;

            let delivered = world.drain(secs(5)).await;
            assert_eq!(delivered.len(), JOBS as usize);
            assert_in_key_order(&delivered);
        });
    }
}

#[test]
fn twenty_failing_tenants_with_blocked_keys_stop_no_other() {
    run(10, async {
        let world = World::start(with_tenants(QueueOrder::Key), 4 * MEMORY).await;
        for key in 0..4_000 {
            world.produce_many(
                2,
                Job {
                    tenant: Some(1 + key % 20),
                    ..keyed(key)
                },
            );
        }
        world.finish_all(&fail_for(HOUR), secs(5)).await;
        assert_others_are_served(&world).await;

        world.broker.delete_records(&partition(TOPIC, 0), 8_020);
        // Records in memory would not be lost.
        world.crash().await;
        sleep(secs(15)).await;
        let status = world.status().await;
        assert_eq!(
            status.figures.lost + status.figures.retrying.unwrap(),
            8_000
        );
    });
}

#[test]
fn the_failing_keys_of_a_large_import_do_not_stop_its_other_keys() {
    run(11, async {
        let world = World::start(with_tenants(QueueOrder::Key), MEMORY).await;
        for key in 0..800 {
            world.produce_many(3, keyed(key));
        }
        world.scan().await;
        // The first 80 keys fail.
        assert_served(&world, 240..2_400).await;
    });
}

#[test]
fn more_due_reminders_than_fit_into_the_backlogs_hide_no_new_message() {
    run(12, async {
        const REMINDERS: u32 = 7_000;
        let world = World::start(with_tenants(QueueOrder::Key), MEMORY).await;
        produce_for(&world, FAILING, REMINDERS, delayed(secs(60)));
        world.ack(&world.receive(secs(70)).await.unwrap()).await;
        sleep(secs(10)).await;

        produce_for(&world, HEALTHY, 1, JOB);
        sleep(secs(1)).await;

        assert!(numbers(&world.receive_many(2, secs(1)).await).contains(&REMINDERS));
    });
}

#[test]
#[ignore = "six million messages: make soak"]
fn a_million_failing_jobs_of_a_tenant_stop_no_other_on_a_node_with_2_gib() {
    const JOBS: u32 = 1_000_000;
    let memory = 4 * SMALL_NODE;
    run(
        1,
        fail_one_tenant(QueueOrder::None, &fail_for(HOUR), 0..JOBS, memory),
    );
    for keys in costly_keys(JOBS) {
        run(
            1,
            fail_one_tenant(
                QueueOrder::Key,
                &postpone_for(HOUR),
                keys.into_iter(),
                memory,
            ),
        );
    }
}

#[test]
fn the_overdue_reminders_of_a_slow_tenant_do_not_delay_that_of_another() {
    for order in [QueueOrder::None, QueueOrder::Key] {
        run(9, async {
            let world = World::start(with_tenants(order), MEMORY).await;
            let start = Instant::now();
            produce_for(&world, HEALTHY, 1, delayed(secs(70)));
            produce_for(&world, FAILING, 3_000, delayed(secs(60)));
            loop {
                let message = world.receive(secs(70)).await.unwrap();
                assert!(start.elapsed() < secs(73), "{order:?}");
                if number_of(&message) == 0 {
                    break;
                }
                sleep(secs(1)).await;
                world.ack(&message).await;
            }
        });
    }
}

#[test]
fn the_scan_passes_the_backlog_of_a_tenant_whose_retries_keep_the_workers_busy() {
    run(7, async {
        // Their backlog takes more than the queue would read ahead.
        const JOBS: u32 = 7_600;
        let world = World::start(with_tenants(QueueOrder::Key), MEMORY).await;
        produce_for(&world, FAILING, JOBS, JOB);
        produce_for(&world, HEALTHY, 1, JOB);
        world.scan().await;
        assert!(world.status().await.figures.read_ahead_limited);
        for _ in 0..100 {
            let messages = world.receive_many(10, secs(1)).await;
            if numbers(&messages).contains(&JOBS) {
                return;
            }
            sleep(secs(1)).await;
            world.finish_many(&messages, &postpone_for(secs(2))).await;
        }
        panic!("the job of the other tenant does not come");
    });
}

#[test]
fn twenty_tenants_that_fail_one_after_the_other_stop_no_other() {
    run(2, async {
        let world = World::start(with_tenants(QueueOrder::None), 4 * MEMORY).await;
        for tenant in 1..=20 {
            produce_for(&world, tenant, 800, JOB);
            world.finish_all(&fail_for(HOUR), secs(2)).await;
        }
        assert_others_are_served(&world).await;
    });
}

#[test]
fn a_tenant_that_is_held_back_leaves_the_cache_to_the_others() {
    run(3, async {
        let world = World::start(with_tenants(QueueOrder::Key), MEMORY).await;
        let large = Job {
            value_bytes: 10_000,
            ..JOB
        };
        produce_for(&world, FAILING, 1_000, large);
        world.finish_all(&fail_for(HOUR), secs(5)).await;
        produce_for(&world, HEALTHY, 200, large);
        assert_served(&world, 1_000..1_200).await;
    });
}

#[test]
fn the_failing_reminders_of_a_tenant_do_not_delay_those_of_another() {
    for order in [QueueOrder::None, QueueOrder::Key] {
        run(4, async {
            let world = World::start(with_tenants(order), MEMORY).await;
            let start = Instant::now();
            produce_for(&world, HEALTHY, 20, delayed(secs(120)));
            produce_for(&world, FAILING, 1_200, delayed(secs(30)));
            world.finish_all(&fail_for(HOUR), secs(40)).await;
            assert_others_are_served(&world).await;

            // From here on, the reminders in the backlog need their copies.
            world.broker.delete_records(&partition(TOPIC, 0), 1_240);
            world.crash().await;
            tokio::time::sleep_until(start + secs(120)).await;
            assert_served(&world, 0..20).await;

            sleep(HOUR).await;
            assert_eq!(
                numbers(&world.drain(secs(5)).await),
                Vec::from_iter(20..1_220)
            );
        });
    }
}

/// Discards dead letters until none matches, or the queue refuses. Returns their number.
async fn discard(world: &World, reason: Option<&str>) -> Result<u64, Error> {
    let selector = Selector {
        reason: reason.map(str::to_owned),
        ..Selector::default()
    };
    world
        .take_dead_letters(bulk(&selector), DeadLetterAction::Discard)
        .await
}

/// Returns a world with dead letters whose reasons are "even" and "odd" in turn.
async fn with_alternating_dead_letters(count: usize, memory: u64) -> Arc<World> {
    let world = World::start(default_spec(), memory).await;
    world.produce_many(count, JOB);
    loop {
        let messages = world.receive_many(1_000, secs(5)).await;
        if messages.is_empty() {
            return world;
        }
        // Under one lock, so that the dead letters are written in the order of the messages.
        world.queue().await.0.change(|engine| {
            for message in &messages {
                let reason = ["even", "odd"][number_of(message) as usize % 2];
                engine
                    .deliveries()
                    .finish(message.receipt, &Action::Reject(Some(reason.into())));
            }
        });
    }
}

async fn discard_one_of_two_kinds(count: usize, memory: u64) {
    let world = with_alternating_dead_letters(count, memory).await;
    let half = count as u64 / 2;

    assert_eq!(discard(&world, Some("odd")).await, Ok(half));

    world.crash().await;
    assert_others_are_served(&world).await;
    assert_eq!(world.status().await.figures.dead_letters, Some(half));
    assert_eq!(discard(&world, Some("even")).await, Ok(half));
    let queue = world.queue().await;
    let shared = queue.0.lock();
    let mut sources = shared.engine.view().state.sources.values();
    assert!(sources.all(|source| source.skipped.size() == 0));
}

#[test]
fn live_work_goes_on_after_every_second_dead_letter_was_discarded() {
    run(5, discard_one_of_two_kinds(2_000, 80_000));
}

#[test]
#[ignore = "260,000 dead letters: make soak"]
fn live_work_goes_on_after_half_of_260_000_dead_letters_were_discarded() {
    run(5, discard_one_of_two_kinds(260_000, SMALL_NODE));
}

#[test]
fn a_repair_that_has_used_its_memory_is_refused_and_stops_no_live_work() {
    run(6, async {
        let world = with_alternating_dead_letters(2_400, SMALL_NODE).await;
        *world.memory.lock() = Memory::new(1);
        world.crash().await;
        let refusal = Err(KafkaError::LimitReached(Limit::QueueStateBytes).into());

        // The step that passes the limit is completed, and may be the last one.
        let _ = discard(&world, Some("odd")).await;
        assert_eq!(discard(&world, Some("odd")).await, refusal);

        assert_others_are_served(&world).await;
        discard(&world, None).await.unwrap();
        assert_eq!(world.status().await.figures.dead_letters, Some(0));
    });
}
