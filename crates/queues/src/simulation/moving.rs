//! Tests how a queue takes over from consumers, notices them, and hands back.

use std::collections::BTreeSet;

use sluice_types::{Offsets, QueueGroup, QueueStart, StartPoint};

use super::*;
use crate::storage::GroupCommit;
use crate::{
    ForeignCommit, ForeignConsumers, GroupAhead, HandoverGaps, HandoverState, MessageState,
};

fn offset(number: i64) -> Offset {
    Offset::new(number).unwrap()
}

/// Returns offsets with this one for the first partition.
fn offsets(first: i64) -> Offsets {
    let mut offsets = Offsets::new();
    offsets.insert(&partition(TOPIC, 0), offset(first));
    offsets.insert(&partition(TOPIC, 1), offset(0));
    offsets
}

async fn finish_gaps(world: &World) -> HandoverState {
    let queue = world.queue().await;
    queue.finish_gaps(Instant::now() + ms(500)).await.unwrap()
}

async fn commit_handover(world: &World) -> HandoverState {
    let mut spec = QueueSpec::clone(&world.spec.lock());
    spec.is_paused = true;
    spec.group = QueueGroup::HandedOver;
    world.set_spec(spec).await;
    let queue = world.queue().await;
    queue.commit_handover(far_deadline()).await.unwrap()
}

async fn refused_handover(world: &World) -> GroupAhead {
    match world.queue().await.finish_gaps(Instant::now()).await {
        Err(Error::GroupAhead(mut ahead)) if ahead.len() == 1 => ahead.remove(0),
        other => panic!("{other:?} is not the expected error"),
    }
}

#[track_caller]
fn assert_waits_for(state: HandoverState, offset: i64, expected: MessageState) {
    let HandoverState::Waiting(gaps) = state else {
        panic!("{state:?} does not wait");
    };
    let slowest = gaps.slowest.unwrap();
    assert_eq!(slowest.offset, offset);
    assert_eq!(slowest.state, expected);
}

#[test]
fn workers_and_consumers_together_do_each_job_once() {
    for seed in 0..40 {
        run(seed, async {
            let order = fastrand::choice([QueueOrder::None, QueueOrder::Key]).unwrap();
            let mut spec = spec(order);
            spec.retry.max_deliveries = MaxDeliveries::Unlimited;
            let world = World::start(spec, 1 << 20).await;
            let mut produced = Vec::new();
            let mut finished = BTreeSet::new();
            for round in 0..1_000 {
                // The producers are faster than the worker, so the queue is never empty.
                for _ in 0..12 {
                    let key = fastrand::u32(..20);
                    let job = Job {
                        partition: (key % 2).cast_signed(),
                        tenant: Some(key / 17),
                        ..keyed(key)
                    };
                    produced.push((partition(TOPIC, job.partition), offset(world.produce(job))));
                }
                for message in world.receive_many(8, ms(300)).await {
                    if chance(4) {
                        world.finish(&message, &fail("broken")).await;
                    } else {
                        world.ack(&message).await;
                        assert!(finished.insert((message.topic_partition(), message.offset)));
                    }
                }
                if chance(10) {
                    world.crash().await;
                }
                if round > 10 && matches!(finish_gaps(&world).await, HandoverState::Ready(_)) {
                    break;
                }
            }

            let HandoverState::Ready(committed) = commit_handover(&world).await else {
                panic!("seed {seed}: the gaps were never finished");
            };

            produced.retain(|(at, offset)| Some(offset) < committed.get(at));
            assert_eq!(BTreeSet::from_iter(produced), finished, "seed {seed}");
        });
    }
}

#[test]
fn jobs_that_fail_after_the_last_finished_one_go_to_the_consumers() {
    run(1, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(5, JOB);
        world.scan().await;
        let messages = world.receive_many(3, secs(1)).await;
        world.ack(&messages[0]).await;
        assert_waits_for(finish_gaps(&world).await, 1, MessageState::InFlight);
        world
            .finish_many(&messages[1..], &fail_for(secs(600)))
            .await;

        assert_eq!(
            commit_handover(&world).await,
            HandoverState::Ready(offsets(1))
        );

        // The progress for lag tools would skip them.
        world.crash().await;
        sleep(secs(60)).await;
        let expected = offsets(1).map(|_, offset| GroupCommit::OfQueue(*offset));
        assert_eq!(world.broker.take_published(), expected);
    });
}

#[test]
fn a_handover_names_the_job_that_prevents_it_and_the_queue_continues() {
    run(2, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(3, JOB);
        world.produce(delayed(secs(3_600)));
        world.scan().await;
        let messages = world.receive_many(2, secs(1)).await;
        world.finish(&messages[0], &fail_for(secs(600))).await;
        world.ack(&messages[1]).await;

        assert_waits_for(finish_gaps(&world).await, 3, MessageState::Delayed);
        assert!(world.drain(secs(3)).await.is_empty());
        assert_eq!(numbers(&world.drain(secs(15)).await), [2]);

        world.cancel(3).await;
        assert_waits_for(commit_handover(&world).await, 0, MessageState::Retrying);
        world.cancel(0).await;
        assert_eq!(finish_gaps(&world).await, HandoverState::Ready(offsets(4)));
    });
}

#[test]
fn failing_jobs_in_pages_go_to_the_consumers_too() {
    run(6, async {
        let world = World::start(default_spec(), 1 << 20).await;
        world.produce_many(3_000, JOB);
        world.finish_all(&fail_for(secs(3_600)), secs(120)).await;
        let queue = world.queue().await;
        assert!(!queue.0.lock().engine.view().state.pages.is_empty());

        assert_eq!(finish_gaps(&world).await, HandoverState::Ready(offsets(0)));
    });
}

#[test]
fn a_job_that_dies_during_a_handover_prevents_it() {
    run(7, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce(JOB);
        let message = world.receive(secs(5)).await.unwrap();
        assert_waits_for(finish_gaps(&world).await, 0, MessageState::InFlight);
        world.finish(&message, &Action::Reject(None)).await;

        let expected = HandoverGaps {
            dead_letters: 1,
            ..HandoverGaps::default()
        };
        assert_eq!(finish_gaps(&world).await, HandoverState::Waiting(expected));

        world.redrive().await;
        assert_eq!(numbers(&world.drain(secs(2)).await), [0]);
        assert_eq!(finish_gaps(&world).await, HandoverState::Ready(offsets(1)));
    });
}

#[test]
fn consumers_get_no_job_that_was_purged_or_deleted() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(5, JOB);
        world.scan().await;
        world.broker.delete_records(&partition(TOPIC, 0), 2);
        assert_eq!(finish_gaps(&world).await, HandoverState::Ready(offsets(2)));

        world.queue().await.purge().await.unwrap();
        assert_eq!(finish_gaps(&world).await, HandoverState::Ready(offsets(5)));
    });
}

#[test]
fn only_a_commit_after_the_takeover_is_foreign() {
    run(4, async {
        let spec = QueueSpec {
            start: QueueStart::At {
                point: StartPoint::Group("jobs".parse().unwrap()),
                offsets: offsets(5),
            },
            group: QueueGroup::TakenOver,
            ..spec(QueueOrder::None)
        };
        let world = World::new("jobs", spec, Memory::new(1 << 20));
        let at = partition(TOPIC, 0);
        world.produce_many(8, JOB);
        world.broker.commit_as_consumer(&at, offset(5));
        world.start_owner();
        assert_eq!(numbers(&world.drain(secs(20)).await), [5, 6, 7]);
        world.crash().await;
        assert!(world.drain(secs(20)).await.is_empty());
        assert_eq!(world.status().await.foreign_consumers, None);

        // The consumer is exactly as far as the queue.
        let offset = offset(8);
        world.broker.commit_as_consumer(&at, offset);
        sleep(secs(40)).await;

        let expected = ForeignConsumers::Commit(ForeignCommit { at, offset });
        assert_eq!(
            world.status().await.foreign_consumers,
            Some(expected.clone())
        );
        let refused = world.queue().await.finish_gaps(Instant::now()).await;
        assert_eq!(refused, Err(Error::ForeignConsumers(expected)));
        sleep(secs(600)).await;
        assert_eq!(world.status().await.foreign_consumers, None);
    });
}

#[test]
fn a_handover_after_a_rollback_does_not_repeat_the_work_of_the_consumer() {
    run(8, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        let at = partition(TOPIC, 0);
        world.produce_many(3, JOB);
        sleep(secs(10)).await;
        world.broker.commit_as_consumer(&at, offset(2));
        sleep(secs(60)).await;
        world.crash().await;
        sleep(secs(900)).await;
        world.scan().await;
        assert!(world.status().await.foreign_consumers.is_some());

        let expected = GroupAhead {
            commit: ForeignCommit {
                at,
                offset: offset(2),
            },
            first_open: offset(0),
            own_commit: Some(offset(0)),
        };
        assert_eq!(refused_handover(&world).await, expected);

        world.cancel(0).await;
        world.cancel(1).await;
        assert_eq!(
            commit_handover(&world).await,
            HandoverState::Ready(offsets(2))
        );
    });
}

#[test]
fn retrying_jobs_that_a_consumer_has_passed_prevent_a_handover() {
    // The larger number is mostly in pages.
    for count in [3, 3_000] {
        run(9, async {
            let world = World::start(default_spec(), 1 << 20).await;
            world.produce_many(count, JOB);
            world.finish_all(&fail_for(secs(3_600)), secs(120)).await;
            // The queue's own commit is after the consumer's.
            let at = partition(TOPIC, 0);
            world.broker.commit_as_consumer(&at, offset(2));
            sleep(secs(120)).await;
            let ahead = refused_handover(&world).await;
            assert_eq!(ahead.first_open, offset(0));
            assert_eq!(ahead.own_commit, Some(offset(count.try_into().unwrap())));

            world.cancel(1).await;
            world.crash().await;
            assert_eq!(refused_handover(&world).await, ahead);
            let published = world.broker.take_published();
            assert!(matches!(published.get(&at), Some(GroupCommit::OfQueue(_))));

            world.cancel(0).await;
            assert_eq!(
                commit_handover(&world).await,
                HandoverState::Ready(offsets(2))
            );
        });
    }
}

#[test]
fn a_handover_says_that_a_consumer_has_passed_a_dead_job() {
    run(11, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(3, JOB);
        world.finish_all(&Action::Reject(None), secs(10)).await;
        world
            .broker
            .commit_as_consumer(&partition(TOPIC, 0), offset(2));
        sleep(secs(120)).await;

        let ahead = refused_handover(&world).await;

        assert_eq!(ahead.first_open, offset(0));
        assert_eq!(ahead.commit.offset, offset(2));
    });
}

#[test]
fn a_handover_searches_a_backlog_that_exceeds_the_memory_for_reminders() {
    run(10, async {
        let world = World::start(default_spec(), 64 << 10).await;
        world.produce_many(20_000, JOB);
        world.scan().await;
        let queue = world.queue().await;
        let hurried = queue.finish_gaps(Instant::now()).await.unwrap();
        assert!(matches!(hurried, HandoverState::Waiting(gaps) if gaps.unchecked > 0));
        let searched = queue.finish_gaps(far_deadline()).await.unwrap();
        assert_eq!(searched, HandoverState::Ready(offsets(0)));

        // It arrives between the two steps.
        let reminder = world.produce(delayed(secs(600)));
        assert_waits_for(
            commit_handover(&world).await,
            reminder,
            MessageState::Delayed,
        );
        world.crash().await;
        assert_waits_for(
            commit_handover(&world).await,
            reminder,
            MessageState::Delayed,
        );

        sleep(secs(660)).await;
        assert_eq!(
            commit_handover(&world).await,
            HandoverState::Ready(offsets(0))
        );
    });
}

#[test]
fn a_former_owner_does_not_overwrite_the_offsets_of_consumers() {
    run(5, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        sleep(secs(10)).await;
        let _former = world.start_owner();
        sleep(secs(1)).await;
        world.kill_owner().await;
        let at = partition(TOPIC, 0);
        world.broker.commit_as_consumer(&at, offset(0));

        sleep(secs(120)).await;

        let group = world.broker.take_published();
        assert_eq!(group.get(&at), Some(&GroupCommit::Foreign(offset(0))));
    });
}
