//! Tests that keys, tenants, topics and queues take turns.

use std::collections::BTreeMap;

use super::kafka::OTHER_TOPIC;
use super::*;

/// Produces a job while a slow worker is busy. Returns how many others are delivered before it.
async fn overtaken_by(world: &World, job: Job) -> usize {
    let first = world.receive(secs(60)).await.unwrap();
    world.ack(&first).await;
    world.scan().await;
    let number = world.produced.load(Relaxed);
    world.produce(job);
    sleep(ms(100)).await;
    let mut others = 0;
    loop {
        let message = world.receive(secs(60)).await.unwrap();
        world.ack(&message).await;
        if number_of(&message) == number {
            return others;
        }
        others += 1;
    }
}

#[test]
fn other_keys_flow_behind_a_million_messages_of_a_stuck_key() {
    run(1, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        world.produce_many(1_000_001, keyed(1));
        let stuck = world.receive(secs(1)).await.unwrap();
        let failure = Action::Fail {
            min_delay: secs(3_600),
            reason: Some("broken".into()),
        };
        world.finish(&stuck, &failure).await;
        let other = world.produce(keyed(2));
        let message = world.receive(secs(600)).await.unwrap();
        assert_eq!(message.offset.get(), other);
        world.ack(&message).await;

        world.crash().await;
        let status = world.status().await;
        let key = &status.figures.blocked_keys[0];
        assert_eq!((key.blocked, key.key.as_deref()), (1_000_000, Some("1")));
        assert_eq!(key.reason.as_deref(), Some("broken"));
        assert!(key.retry_in_ms.is_some(), "{key:?}");
        world.cancel(stuck.offset.get()).await;
        for offset in 1..20 {
            let message = world.receive(secs(1)).await.unwrap();
            assert_eq!(message.offset.get(), offset);
            world.ack(&message).await;
        }
    });
}

#[test]
fn a_new_key_waits_for_one_turn_of_the_busy_ones() {
    run(2, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        for number in 0..30_000 {
            world.produce(keyed(number % 200));
        }
        assert!(overtaken_by(&world, keyed(4_711)).await <= 200);
    });
}

/// Receives until a message comes, and replaces each other one with a new job. Returns their number.
async fn deliveries_before(world: &World, number: u32, replacement: Job) -> usize {
    let mut others = 0;
    loop {
        let messages = world.receive_many(50, secs(5)).await;
        if messages.iter().any(|it| number_of(it) == number) {
            return others;
        }
        assert!(others < 20_000, "the message starves");
        others += messages.len();
        world.finish_many(&messages, &Action::Acknowledge).await;
        world.produce_many(messages.len(), replacement);
    }
}

#[test]
fn a_busy_partition_does_not_keep_another_one_from_being_loaded() {
    run(9, async {
        let world = World::start(spec(QueueOrder::None), 64 << 20).await;
        world.produce_many(5_000, JOB);
        world.produce(Job {
            partition: 1,
            ..JOB
        });
        world.scan().await;
        assert!(deliveries_before(&world, 5_000, JOB).await < 6_000);
    });
}

#[test]
fn a_new_key_whose_record_is_not_in_memory_does_not_wait_for_the_backlog() {
    run(10, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        for number in 0..30_000 {
            world.produce(keyed(number % 3_000));
        }
        world.produce(keyed(4_711));
        world.scan().await;
        assert!(deliveries_before(&world, 30_000, keyed(0)).await < 2 * 3_000);
    });
}

#[test]
fn tenants_take_turns_although_a_job_takes_minutes() {
    run(11, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        for tenant in 0..3 {
            world.produce_many(100, of_tenant(tenant));
        }
        world.scan().await;
        let mut tenants = Vec::new();
        for _ in 0..6 {
            let message = world.receive(secs(5)).await.unwrap();
            world.finish(&message, &Action::Extend(secs(600))).await;
            sleep(secs(300)).await;
            world.ack(&message).await;
            sleep(secs(2)).await;
            tenants.push(number_of(&message) / 100);
        }
        assert_eq!(tenants, [0, 1, 2, 0, 1, 2]);
    });
}

#[test]
fn a_new_tenant_is_next_behind_the_backlog_of_another() {
    for order in [QueueOrder::None, QueueOrder::Key] {
        run(3, async {
            let world = World::start(spec(order), SMALL_NODE).await;
            for key in 0..50_000 {
                world.produce(Job {
                    key: Some(key),
                    ..of_tenant(1)
                });
            }
            assert!(overtaken_by(&world, of_tenant(2)).await <= 1);
            assert!(overtaken_by(&world, JOB).await <= 1);

            let largest = &world.status().await.figures.tenants[0];
            assert_eq!(largest.name.as_deref(), Some("1"));
            assert!(largest.waiting > 49_990, "{largest:?}");
        });
    }
}

#[test]
fn a_key_keeps_its_order_across_tenants() {
    run(4, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        world.produce_many(100, of_tenant(1));
        for tenant in [1, 2] {
            world.produce(Job {
                key: Some(7),
                ..of_tenant(tenant)
            });
        }
        let delivered = world.drain(secs(1)).await;
        let with_key = delivered.iter().filter(|it| it.key.is_some());
        assert_eq!(Vec::from_iter(with_key.map(|it| number_of(it))), [100, 101]);
    });
}

#[test]
fn the_backlog_of_a_key_counts_for_the_tenant_of_its_next_message() {
    run(12, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        for tenant in [1, 1, 2, 2, 2] {
            world.produce(Job {
                key: Some(7),
                ..of_tenant(tenant)
            });
        }
        for _ in 0..2 {
            world.ack(&world.receive(secs(5)).await.unwrap()).await;
        }

        let tenants = world.status().await.figures.tenants;

        let shown = tenants.iter().map(|it| (it.name.as_deref(), it.waiting));
        assert_eq!(Vec::from_iter(shown), [(Some("2"), 3)]);
    });
}

#[test]
fn topics_take_turns() {
    run(5, async {
        let mut both = spec(QueueOrder::None);
        both.topics.insert(OTHER_TOPIC.parse().unwrap());
        let world = World::start(both, SMALL_NODE).await;
        world.produce_many(5_000, JOB);
        let job = Job {
            topic: OTHER_TOPIC,
            ..JOB
        };
        assert!(overtaken_by(&world, job).await <= 1);
    });
}

#[test]
fn no_tenant_starves_whatever_the_backlogs_and_the_memory() {
    const TENANTS: u32 = 5;
    for seed in 0..6 {
        run(seed, async {
            let order = [QueueOrder::None, QueueOrder::Key][seed as usize % 2];
            let world = World::start(spec(order), fastrand::u64(500_000..2_000_000)).await;
            let mut waiting = BTreeMap::<u32, u32>::new();
            let mut tenant_of = Vec::new();
            for _ in 0..20 {
                let tenant = fastrand::u32(..TENANTS);
                for _ in 0..fastrand::u32(1..400) {
                    world.produce(Job {
                        key: Some(tenant + TENANTS * fastrand::u32(..30)),
                        value_bytes: 1_000,
                        ..of_tenant(tenant)
                    });
                    tenant_of.push(tenant);
                    *waiting.entry(tenant).or_default() += 1;
                }
            }
            world.scan().await;

            let mut last_turn = BTreeMap::new();
            for turn in 0..tenant_of.len() {
                let message = world.receive(secs(5)).await.unwrap();
                sleep(ms(20)).await;
                world.ack(&message).await;
                let tenant = tenant_of[number_of(&message) as usize];
                *waiting.get_mut(&tenant).unwrap() -= 1;
                last_turn.insert(tenant, turn);
                for (tenant, _) in waiting.iter().filter(|(_, count)| **count > 0) {
                    let waited = turn - last_turn.get(tenant).unwrap_or(&0);
                    assert!(
                        waited <= 4 * TENANTS as usize,
                        "seed {seed}: {tenant} waits at {turn}"
                    );
                }
            }
        });
    }
}

#[test]
fn a_queue_without_memory_to_read_ahead_says_so_and_delivers_everything() {
    run(6, async {
        let world = World::start(spec(QueueOrder::Key), 200_000).await;
        for number in 0..3_000 {
            world.produce(Job {
                key: Some(number),
                ..of_tenant(number)
            });
        }
        world.scan().await;
        assert!(world.status().await.figures.read_ahead_limited);

        assert_eq!(
            numbers(&world.drain(secs(1)).await),
            Vec::from_iter(0..3_000)
        );
        assert!(!world.status().await.figures.read_ahead_limited);
    });
}

#[test]
fn idle_queues_with_backlogs_leave_memory_for_a_busy_one() {
    run(7, async {
        let memory = Memory::new(400_000);
        let mut idle = Vec::new();
        for number in 0..20 {
            let world = World::new(
                &format!("idle-{number}"),
                spec(QueueOrder::Key),
                memory.clone(),
            );
            for key in 0..3_000 {
                world.produce(keyed(key));
            }
            world.start_owner();
            world.scan().await;
            idle.push(world);
        }
        let world = World::new("busy", spec(QueueOrder::None), memory);
        world.start_owner();
        world.produce_many(300, delayed(secs(86_400)));
        assert!(
            world
                .queue()
                .await
                .receive(request(1, secs(5)))
                .await
                .is_ok()
        );

        assert_eq!(world.status().await.figures.delayed, Some(300));

        world.produce_many(500, JOB);

        assert_eq!(world.drain(secs(1)).await.len(), 500);
    });
}

#[test]
fn a_queue_that_has_read_far_ahead_delivers_at_full_speed_when_neighbours_come() {
    let without_tenants = QueueSpec {
        tenant_header: None,
        ..spec(QueueOrder::Key)
    };
    assert_delivers_beside_neighbours(&without_tenants, 1);
    // One tenant gets only 3/8 of the entries, because all its deliveries may fail.
    assert_delivers_beside_neighbours(&spec(QueueOrder::Key), 3);
}

/// `scale` multiplies the memory and the backlogs.
fn assert_delivers_beside_neighbours(spec: &QueueSpec, scale: u32) {
    run(8, async {
        let memory = Memory::new(400_000 * u64::from(scale));
        let mut worlds = Vec::new();
        for number in 0..4 {
            let world = World::new(&format!("queue-{number}"), spec.clone(), memory.clone());
            for key in 0..6_000 * scale {
                world.produce(keyed(key));
            }
            world.start_owner();
            world.scan().await;
            worlds.push(world);
        }
        let mut in_flight = 0;
        for _ in 0..100 {
            in_flight += worlds[0].receive_many(1, ms(10)).await.len();
        }
        assert_eq!(in_flight, 100);
    });
}

#[test]
fn new_messages_and_those_that_are_due_both_advance_beside_a_stuck_key() {
    run(3, async {
        let world = World::start(spec(QueueOrder::Key), 16 << 20).await;
        world.produce_many(11_000, keyed(1));
        world.produce_many(3_000, delayed(secs(20)));
        let stuck = world.receive(secs(1)).await.unwrap();
        world.finish(&stuck, &Action::Extend(secs(600))).await;
        assert!(world.receive(secs(10)).await.is_none());
        sleep(secs(15)).await;
        let new = world.produce(JOB);
        sleep(secs(1)).await;
        let received = world.receive_many(2, ms(0)).await;
        assert!(received.iter().any(|it| it.offset.get() == new));
    });
}

#[test]
#[ignore = "a million messages of 100,000 tenants"]
fn a_million_messages_of_many_tenants_fit_into_64_mb() {
    for (order, tenants) in [(QueueOrder::None, 100_000), (QueueOrder::Key, 1)] {
        run(8, async {
            let world = World::start(spec(order), 256 << 20).await;
            for number in 0..1_000_000 {
                world.produce(Job {
                    key: Some(number),
                    ..of_tenant(number % tenants)
                });
            }
            let overtaken = overtaken_by(&world, of_tenant(tenants)).await;
            let used = world.queue().await.0.lock().engine.capacity().usage().state;
            println!("{tenants} tenants: {used} bytes, overtaken by {overtaken}");
            assert!(used < 64_000_000 && overtaken <= tenants as usize);
        });
    }
}
