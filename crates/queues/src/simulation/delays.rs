//! Tests delayed messages, their copies and their pages.

use std::collections::BTreeSet;

use super::kafka::copies;
use super::*;

#[test]
fn reminders_outlive_their_records_and_need_less_memory_than_they_take() {
    const COUNT: i64 = 5_000;
    run(2, async {
        // About 1,000 entries fit.
        let world = World::start(spec(QueueOrder::None), 800_000).await;
        let start = Instant::now();
        let delay = |offset: i64| secs(600 + (offset * 7_919 % 600) as u64);
        for offset in 0..COUNT {
            world.produce(delayed(delay(offset)));
        }
        let last = world.produce(JOB);
        let message = world.receive(secs(300)).await.unwrap();
        assert_eq!(message.offset.get(), last);
        world.ack(&message).await;
        sleep(secs(2)).await;

        world.broker.delete_records(&partition(TOPIC, 0), last + 1);
        world.crash().await;
        assert_eq!(world.cancel(7).await, Cancelled::Cancelled);
        assert_eq!(world.cancel(7).await, Cancelled::Ended);
        assert_eq!(world.status().await.figures.delayed, Some(COUNT as u64 - 1));
        let mut left = BTreeSet::from_iter((0..COUNT).filter(|it| *it != 7));
        while !left.is_empty() {
            let messages = world.receive_many(100, secs(900)).await;
            assert!(!messages.is_empty(), "{} are left", left.len());
            for offset in messages.iter().map(|it| it.offset.get()) {
                let late = start.elapsed().checked_sub(delay(offset));
                assert!(left.remove(&offset), "{offset} comes again");
                assert!(late.is_some_and(|it| it < secs(1)), "{offset}: {late:?}");
            }
            world.finish_many(&messages, &Action::Acknowledge).await;
        }
        sleep(secs(1)).await;
        assert_eq!(
            (
                world.status().await.figures.lost,
                world.broker.live_copies()
            ),
            (0, 0)
        );
    });
}

#[test]
fn a_reminder_behind_a_backlog_is_copied_and_punctual() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(20_000, JOB);
        let reminder = world.produce(delayed(secs(60)));
        sleep(secs(30)).await;
        assert_eq!(world.broker.live_copies(), 1);

        let message = world.receive(secs(1)).await.unwrap();
        world.ack(&message).await;
        sleep(secs(30)).await;

        let next = world.receive_many(2, ms(0)).await;
        assert!(next.iter().any(|it| it.offset.get() == reminder));
    });
}

#[test]
fn a_reminder_that_became_due_while_the_queue_had_no_owner_passes_a_backlog() {
    run(13, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(2_000, JOB);
        world.kill_owner().await;
        let reminder = world.produce(delayed(secs(2)));
        sleep(secs(5)).await;
        world.start_owner();
        world.scan().await;

        let next = world.receive_many(2, secs(1)).await;

        assert!(next.iter().any(|it| it.offset.get() == reminder));
    });
}

#[test]
fn overdue_reminders_count_in_the_depth() {
    run(4, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        let start = Instant::now();
        for number in 0..12_000 {
            world.produce(delayed(ms(100_005 + 10 * (number * 7_919 % 12_000))));
        }
        tokio::time::sleep_until(start + secs(190)).await;

        let status = world.queue().await.status();

        assert!(
            status.figures.depth.unwrap().abs_diff(9_000) <= 5,
            "{status:?}"
        );
        assert_eq!(
            status.figures.depth.unwrap() + status.figures.delayed.unwrap(),
            12_000
        );
        assert!(status.figures.oldest_waiting_ms.unwrap().abs_diff(90_000) < 100);
    });
}

#[test]
fn delayed_messages_behind_a_stuck_key_need_no_entries() {
    run(6, async {
        let world = World::start(spec(QueueOrder::Key), 800_000).await;
        world.produce(keyed(1));
        let stuck = world.receive(secs(1)).await.unwrap();
        world.finish(&stuck, &Action::Extend(secs(3_600))).await;
        let reminder = Job {
            delay: secs(20),
            ..keyed(1)
        };
        world.produce_many(3_000, reminder);
        assert!(world.receive(secs(60)).await.is_none());
        let other = world.produce(keyed(2));
        let message = world.receive(secs(5)).await.unwrap();
        assert_eq!(message.offset.get(), other);
        world.ack(&message).await;
        assert_eq!(world.cancel(2).await, Cancelled::Cancelled);

        world.broker.delete_records(&partition(TOPIC, 0), other);
        world.crash().await;

        world.ack(&stuck).await;
        let rest = world.drain(secs(5)).await;
        let offsets = Vec::from_iter(rest.iter().map(|it| it.offset.get()));
        assert_eq!(offsets, Vec::from_iter((1..=3_000).filter(|it| *it != 2)));
    });
}

#[test]
fn a_queue_without_workers_keeps_reminders_and_counts_what_it_loses() {
    run(10, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        for job in [JOB, delayed(secs(600))] {
            world.produce(job);
            sleep(secs(15)).await;
        }
        world.broker.delete_records(&partition(TOPIC, 0), 2);
        sleep(secs(15)).await;

        let status = world.queue().await.status();
        assert_eq!(
            (
                status.figures.depth,
                status.figures.delayed,
                status.figures.lost
            ),
            (Some(0), Some(1), 1)
        );
        assert_eq!(world.receive(secs(600)).await.unwrap().offset.get(), 1);
    });
}

#[test]
fn a_reminder_comes_although_later_ones_fill_the_memory() {
    run(11, async {
        let world = World::start(spec(QueueOrder::None), 340_000).await;
        world.produce(delayed(secs(600)));
        world.produce_many(20_000, delayed(secs(86_400)));
        assert!(world.receive(secs(500)).await.is_none());
        assert!(world.status().await.is_full);
        assert_eq!(world.receive(secs(110)).await.unwrap().offset.get(), 0);
    });
}

#[test]
fn the_copy_of_a_cancelled_message_is_erased_whenever_its_owner_crashes() {
    // The owner crashes before, while or after it writes the copy.
    for crash_after_ms in (495..535).step_by(2) {
        run(crash_after_ms, async {
            let world = World::start(spec(QueueOrder::None), 1 << 20).await;
            // This copy keeps the partition from being truncated.
            world.produce(delayed(secs(86_400)));
            assert!(world.receive(secs(2)).await.is_none());
            world.produce(delayed(secs(86_400)));
            sleep(ms(crash_after_ms)).await;
            world.crash().await;
            sleep(secs(2)).await;
            assert_eq!(world.cancel(1).await, Cancelled::Cancelled);
            world.crash().await;

            sleep(secs(16 * 60)).await;
            assert_eq!(world.broker.live_copies(), 1);
        });
    }
}

#[test]
fn a_record_follows_the_last_tombstone_so_that_kafka_compacts_its_segment() {
    run(12, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce(delayed(secs(86_400)));
        assert!(world.receive(secs(2)).await.is_none());
        world.cancel(0).await;
        sleep(secs(3_600)).await;
        assert_eq!(world.broker.end_of(&copies()), 2);

        world.crash().await;
        sleep(secs(2 * 3_600)).await;

        assert_eq!(world.broker.end_of(&copies()), 3);
    });
}

#[test]
fn reminders_are_punctual_and_can_be_cancelled_after_kafka_has_lost_their_pages() {
    run(14, async {
        let world = World::start(spec(QueueOrder::None), 400_000).await;
        let start = Instant::now();
        let delay = |number: u32| secs(600 + u64::from(number % 100));
        for number in 0..1_000_u32 {
            world.produce(Job {
                partition: number.cast_signed() % 2,
                ..delayed(delay(number))
            });
        }
        assert!(world.receive(secs(30)).await.is_none());
        world
            .broker
            .lose_tail(&copies(), world.broker.end_of(&copies()));
        sleep(secs(30)).await;

        assert_eq!(world.cancel(0).await, Cancelled::Cancelled);
        for _ in 1..1_000 {
            let message = world.receive(secs(600)).await.unwrap();
            let late = start.elapsed().checked_sub(delay(number_of(&message)));
            assert!(late.is_some_and(|late| late < secs(1)), "{late:?}");
            world.ack(&message).await;
        }
        assert!(world.receive(secs(30)).await.is_none());
        assert_eq!(world.status().await.figures.lost, 0);
    });
}
