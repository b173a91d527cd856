//! Tests the retry policy with its default settings.

use std::collections::BTreeMap;

use super::kafka::copies;
use super::*;
use crate::{MessageState, PageRequest};

fn in_key_order() -> QueueSpec {
    QueueSpec {
        order: QueueOrder::Key,
        ..default_spec()
    }
}

/// Fails every message for a time, and then acknowledges all. Checks their order and the memory.
async fn outlast_outage(messages: u32, outage: Duration, memory: u64) {
    let world = World::start(in_key_order(), memory).await;
    for number in 0..messages {
        world.produce(keyed(number % (messages / 2 + 1)));
    }
    let end = Instant::now() + outage;
    while Instant::now() < end {
        let received = world.receive_many(1_000, secs(20)).await;
        world
            .finish_many(&received, &fail("the mail server is down"))
            .await;
        let used = world.queue().await.0.lock().engine.capacity().usage().state;
        assert!(used < memory / 4 * 3, "{used} bytes");
        sleep(secs(1)).await;
    }
    let delivered = world.drain(secs(400)).await;
    assert_eq!(numbers(&delivered), Vec::from_iter(0..messages));
    assert_in_key_order(&delivered);
    assert_eq!(world.broker.dead_letters().len(), 0);
}

#[test]
fn no_message_dies_in_an_outage_of_six_hours() {
    for messages in [1, 3] {
        run(1, outlast_outage(messages, secs(20), 1 << 20));
        run(1, outlast_outage(messages, secs(6 * 3_600), 1 << 20));
    }
}

#[test]
fn the_retries_of_a_large_backlog_stay_within_the_memory() {
    // The entries of 2,500 failing keys would take twice the queue's share.
    run(2, outlast_outage(5_000, secs(600), 1 << 20));
}

#[test]
#[ignore = "100,000 messages for six simulated hours: make soak"]
fn no_message_of_a_large_backlog_dies_in_an_outage_of_six_hours() {
    run(3, outlast_outage(100_000, secs(6 * 3_600), SMALL_NODE));
}

#[test]
fn a_message_that_always_fails_becomes_a_dead_letter_after_about_a_day() {
    run(4, async {
        let world = World::start(default_spec(), 1 << 20).await;
        world.produce(JOB);
        let start = Instant::now();
        let mut deliveries = Vec::new();
        while let Some(message) = world.receive(secs(400)).await {
            deliveries.push(start.elapsed());
            world.finish(&message, &fail("broken")).await;
        }
        assert_eq!(
            (deliveries.len(), world.broker.dead_letters().len()),
            (300, 1)
        );
        assert!(
            (ms(750)..ms(1_300)).contains(&deliveries[1]),
            "{deliveries:?}"
        );
        let window = RetryPolicy::DEFAULT.window().unwrap();
        assert!(deliveries[299].abs_diff(window) < secs(3_600), "{window:?}");
        assert!(window.abs_diff(secs(86_400)) < secs(3_600), "{window:?}");
    });
}

#[test]
fn later_uses_no_delivery_and_unlimited_never_gives_up() {
    run(5, async {
        let world = World::start(spec(QueueOrder::Key), 1 << 20).await;
        world.produce(keyed(1));
        let later = Action::Postpone {
            delay: secs(1),
            reason: None,
        };
        let unavailable = Action::Unavailable {
            min_delay: Duration::ZERO,
            reason: None,
        };
        for action in [&later, &unavailable].repeat(5) {
            let message = world.receive(secs(2)).await.unwrap();
            assert_eq!(message.delivery_count, 1);
            world.finish(&message, action).await;
        }

        let mut unlimited = spec(QueueOrder::Key);
        unlimited.retry.max_deliveries = MaxDeliveries::Unlimited;
        world.set_spec(unlimited).await;
        for count in 1..10 {
            let message = world.receive(secs(3)).await.unwrap();
            assert_eq!(message.delivery_count, count);
        }
    });
}

#[test]
fn the_jobs_beside_one_that_kills_its_worker_finish_and_the_status_names_it() {
    for seed in 0..10 {
        run(seed, async {
            let world = World::start(in_key_order(), 1 << 20).await;
            for key in 0..8 {
                world.produce(keyed(key));
            }
            let end = Instant::now() + secs(600);
            while Instant::now() < end {
                // The jobs take a second, and the worker three seconds to start again.
                let messages = world.receive_many(8, secs(5)).await;
                sleep(secs(1)).await;
                if messages.iter().any(|it| key_of(it) == Some(7)) {
                    sleep(secs(3)).await;
                } else {
                    world.finish_many(&messages, &Action::Acknowledge).await;
                }
            }
            let status = world.status().await;
            assert_eq!((status.finished_total, status.figures.stuck_count), (7, 1));
            let stuck = &status.figures.stuck[0];
            assert_eq!(stuck.key.as_deref(), Some("7"));
            assert_eq!(stuck.worker.as_deref(), Some("worker-1"));
            assert!(
                stuck
                    .reason
                    .as_ref()
                    .unwrap()
                    .contains("visibility timeout")
            );
        });
    }
}

#[test]
fn a_message_is_stuck_when_it_has_been_in_flight_for_long() {
    run(6, async {
        let world = World::start(default_spec(), 1 << 20).await;
        world.produce(keyed(1));
        let message = world.receive(secs(1)).await.unwrap();
        world.finish(&message, &Action::Extend(secs(3_600))).await;
        sleep(secs(290)).await;
        assert_eq!(world.status().await.figures.stuck_count, 0);

        world.crash().await;
        sleep(secs(20)).await;

        let stuck = &world.status().await.figures.stuck[0];
        assert_eq!((stuck.key.as_deref(), stuck.in_flight), (Some("1"), true));
    });
}

#[test]
fn one_request_ends_all_backoffs_but_no_postponement() {
    run(7, async {
        let world = World::start(in_key_order(), 1 << 20).await;
        for key in 0..3 {
            world.produce(keyed(key));
        }
        let messages = world.receive_many(3, secs(1)).await;
        let hour = secs(3_600);
        let failure = Action::Fail {
            min_delay: hour,
            reason: None,
        };
        let later = Action::Postpone {
            delay: hour,
            reason: None,
        };
        world.finish_many(&messages[..2], &failure).await;
        world.finish(&messages[2], &later).await;

        assert_eq!(world.queue().await.retry_now().await, Ok(2));

        assert_eq!(numbers(&world.drain(secs(1)).await), [0, 1]);
    });
}

const HOUR: Duration = Duration::from_secs(3_600);
/// Four times as many as have room for their entries in [`with_paged_retries`].
const MANY: u32 = 2_000;

/// Returns a world in which a worker has sent an action for one message of each of many keys.
async fn with_paged_retries(spec: QueueSpec, action: &Action) -> Arc<World> {
    let world = World::start(spec, 400_000).await;
    for key in 0..MANY {
        world.produce(keyed(key));
    }
    assert_eq!(world.finish_all(action, secs(5)).await.len(), MANY as usize);
    world
}

#[test]
fn long_retries_leave_the_memory_and_keep_their_counts_and_their_keys() {
    for (action, deliveries) in [(fail_for(HOUR), 3), (postpone_for(HOUR), 1)] {
        run(8, async {
            let world = with_paged_retries(in_key_order(), &action).await;
            world
                .broker
                .delete_records(&partition(TOPIC, 0), MANY.into());
            world.crash().await;
            for key in 0..50 {
                world.produce(keyed(key * 40));
            }
            assert!(world.receive(HOUR - secs(60)).await.is_none());

            // They leave the memory a second time.
            assert_eq!(
                numbers(&world.finish_all(&action, secs(70)).await),
                Vec::from_iter(0..MANY)
            );
            sleep(HOUR).await;

            let delivered = world.drain(secs(5)).await;
            assert_eq!(numbers(&delivered), Vec::from_iter(0..MANY + 50));
            let mut first_of_key = BTreeMap::new();
            for message in &delivered {
                first_of_key.entry(key_of(message)).or_insert(message);
            }
            for message in first_of_key.values() {
                assert!(number_of(message) < MANY);
                assert_eq!(message.delivery_count, deliveries);
            }
            assert_eq!(world.broker.live_copies(), 0);
        });
    }
}

#[test]
fn operators_see_cancel_and_retry_the_retries_in_pages() {
    run(9, async {
        let world = with_paged_retries(default_spec(), &fail_for(HOUR)).await;
        assert_eq!(world.status().await.figures.stuck_count, 0);
        sleep(secs(301)).await;
        assert_eq!(world.cancel(100).await, Cancelled::Cancelled);

        let left = u64::from(MANY) - 1;
        let status = world.status().await;
        assert_eq!(
            [
                status.figures.retrying.unwrap(),
                status.figures.stuck_count,
                status.figures.delayed.unwrap()
            ],
            [left, left, 0]
        );
        assert_eq!(status.figures.stuck[0].offset, 0);
        let queue = world.queue().await;
        let page = PageRequest {
            limit: MANY as usize,
            after: None,
        };
        let query = in_state(MessageState::Retrying);
        let found = queue.find_messages(&query, &page, far_deadline()).await;
        assert_eq!(found.unwrap().items.len() as u64, left);

        assert_eq!(queue.retry_now().await, Ok(left));
        world.crash().await;
        assert_eq!(world.drain(secs(2)).await.len() as u64, left);
    });
}

#[test]
fn the_status_names_the_retries_in_pages() {
    run(12, async {
        let world = with_paged_retries(in_key_order(), &fail_for(HOUR)).await;
        for offset in 0..10 {
            world.cancel(offset).await;
        }
        world.produce(keyed(100));
        sleep(secs(301)).await;

        let status = world.status().await;
        assert_eq!(
            Vec::from_iter(status.figures.stuck.iter().map(|stuck| stuck.offset)),
            [10, 11, 12, 13, 14]
        );
        assert_eq!(status.figures.stuck[0].key.as_deref(), Some("10"));
        assert_eq!(status.figures.blocked_keys[0].offset, 100);
        assert_eq!(
            status.figures.blocked_keys[0].reason.as_deref(),
            Some("broken")
        );
    });
}

#[test]
fn a_late_acknowledgement_ends_a_retry_in_a_page() {
    run(13, async {
        let world = World::start(default_spec(), 400_000).await;
        world.produce_many(MANY as usize, JOB);
        let failed = world.finish_all(&fail_for(HOUR), secs(5)).await;

        let mut forged = failed[100].clone();
        forged.receipt.token.message ^= 1;
        assert_eq!(
            world.finish(&forged, &Action::Acknowledge).await,
            Outcome::Expired
        );
        let outcomes = world
            .finish_many(&failed[100..], &Action::Acknowledge)
            .await;
        assert!(
            outcomes
                .iter()
                .all(|outcome| *outcome == Outcome::Confirmed)
        );

        world.crash().await;
        sleep(HOUR).await;
        assert_eq!(
            numbers(&world.drain(secs(5)).await),
            numbers(&failed[..100])
        );
    });
}

#[test]
fn a_lost_page_loses_only_the_messages_that_their_topic_no_longer_has() {
    const DELETED: u32 = 50;
    for action in [fail_for(secs(600)), postpone_for(secs(600))] {
        run(10, async {
            let world = with_paged_retries(in_key_order(), &action).await;
            world
                .broker
                .lose_tail(&copies(), world.broker.end_of(&copies()));
            world
                .broker
                .delete_records(&partition(TOPIC, 0), DELETED.into());
            world.crash().await;
            // The first waits for a lost message, and the second for one that comes.
            world.produce(keyed(20));
            world.produce(keyed(100));
            assert!(world.receive(secs(500)).await.is_none());

            let delivered = world.drain(secs(200)).await;
            assert_eq!(numbers(&delivered), Vec::from_iter(DELETED..MANY + 2));
            assert_in_key_order(&delivered);
            assert_eq!(world.status().await.figures.lost, u64::from(DELETED));
        });
    }
}

/// Fails each of many jobs with the default backoff, until a job behind them comes.
async fn pass_failing_jobs(count: u32, memory: u64) {
    let world = World::start(default_spec(), memory).await;
    world.produce_many(count as usize + 1, JOB);
    let start = Instant::now();
    let mut highest = 0;
    while highest < count {
        assert!(start.elapsed() < HOUR, "only {highest} have come");
        let messages = world.receive_many(1_000, secs(5)).await;
        world.finish_many(&messages, &fail("broken")).await;
        highest = numbers(&messages).into_iter().fold(highest, u32::max);
        sleep(ms(200)).await;
    }
    println!("the last job has come after {:?}", start.elapsed());
    assert_eq!(
        numbers(&world.drain(secs(400)).await),
        Vec::from_iter(0..=count)
    );
}

#[test]
fn a_job_comes_behind_more_failing_ones_than_have_room_for_entries() {
    run(11, pass_failing_jobs(1_000, 300_000));
}

#[test]
#[ignore = "takes minutes: make soak"]
fn a_job_comes_behind_50_000_failing_ones_on_a_small_node() {
    run(11, pass_failing_jobs(50_000, SMALL_NODE));
}
