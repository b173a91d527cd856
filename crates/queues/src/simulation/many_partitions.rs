//! Tests that the requests of operators do not take a fetch for each partition.

use std::collections::BTreeSet;

use super::kafka::OTHER_TOPIC;
use super::lookups::search;
use super::*;
use crate::{HandoverState, MessageState, PageRequest, ReplaySelection};

const PARTITIONS: i32 = 100;
/// For the few hundred records of these tests, which one partition would return with one or two.
const MAX_FETCHES: u64 = 10;

async fn start_world(spec: QueueSpec, memory: u64) -> Arc<World> {
    let world = World::new("jobs", spec, Memory::new(memory));
    for topic in [TOPIC, DEAD_LETTERS] {
        while world.broker.partition_count(topic) < PARTITIONS {
            world.broker.add_partition(topic);
        }
    }
    world.start_owner();
    world.queue().await.wait_until_started().await.unwrap();
    world
}

fn produce_to_each(world: &World, count: usize, job: Job) {
    for partition in 0..PARTITIONS {
        world.produce_many(count, Job { partition, ..job });
    }
}

#[track_caller]
fn assert_few_fetches(world: &World) {
    let fetches = world.broker.take_searches();
    assert!((1..=MAX_FETCHES).contains(&fetches), "{fetches} fetches");
}

#[test]
fn jobs_are_found_and_previewed_and_redriven_with_few_fetches() {
    run(1, async {
        let world = start_world(spec(QueueOrder::None), SMALL_NODE).await;
        produce_to_each(&world, 1, keyed(1));
        produce_to_each(&world, 2, keyed(2));
        world.scan().await;
        // The new owner has no records in memory.
        world.crash().await;
        let (waiting, _) = search(&world, &by_key(1), 1_000).await;
        assert_eq!(waiting.len(), 100);
        assert_few_fetches(&world);

        world.finish_all(&Action::Reject(None), secs(10)).await;
        let (dead, _) = search(&world, &in_state(MessageState::Dead), 1_000).await;
        assert_eq!(dead.len(), 300);
        assert_few_fetches(&world);
        assert_eq!(world.redrive().await, 300);
        assert_few_fetches(&world);

        assert_eq!(world.drain(secs(10)).await.len(), 300);
        let queue = world.queue().await;
        let id = "all".parse().unwrap();
        let all = ReplaySelection::default();
        let status = queue
            .preview_replay(&id, &all, None, None, far_deadline())
            .await;
        assert_eq!(status.unwrap().preview.unwrap().matching, 300);
        assert_few_fetches(&world);
    });
}

#[test]
fn jobs_that_were_not_scanned_are_cancelled_with_few_fetches() {
    run(2, async {
        let world = start_world(spec(QueueOrder::None), SMALL_NODE).await;
        // The scan waits for the workers once it has filled the memory.
        *world.memory.lock() = Memory::new(64 << 10);
        world.crash().await;
        world.produce_many(20_000, keyed(1));
        world.scan().await;
        produce_to_each(&world, 1, keyed(2));
        world.broker.take_searches();

        assert_eq!(world.cancel_selected(preview(&by_key(2))).await, 100);

        // Most of them are for the first partition.
        let fetches = world.broker.take_searches();
        assert!(fetches <= 2 * MAX_FETCHES, "{fetches} fetches");
    });
}

#[test]
fn pages_have_each_job_once_although_a_few_partitions_have_most_bytes() {
    for seed in 0..5 {
        run(seed, async {
            let world = start_world(spec(QueueOrder::None), SMALL_NODE).await;
            let mut expected = BTreeSet::new();
            for number in 0..PARTITIONS {
                let job = Job {
                    partition: number,
                    value_bytes: if chance(10) { 700_000 } else { 4 },
                    ..keyed(1)
                };
                for _ in 0..fastrand::u32(..8) {
                    expected.insert((partition(TOPIC, number), world.produce(job)));
                }
            }
            world.scan().await;
            let assert_finds_all = async || {
                let (found, _) = search(&world, &by_key(1), 60).await;
                assert_eq!(found.len(), expected.len());
                let positions = found.into_iter().map(|message| message.position);
                let found = positions.map(|position| (position.at, position.offset.get()));
                assert_eq!(BTreeSet::from_iter(found), expected);
            };

            assert_finds_all().await;
            world.drain(secs(10)).await;
            assert_finds_all().await;
        });
    }
}

#[test]
fn a_partition_without_a_leader_fails_only_a_search_that_gets_to_it() {
    run(3, async {
        let mut spec = spec(QueueOrder::None);
        spec.topics.insert(OTHER_TOPIC.parse().unwrap());
        let world = World::start(spec, SMALL_NODE).await;
        for topic in [TOPIC, OTHER_TOPIC] {
            world.produce_many(3, Job { topic, ..JOB });
        }
        world.drain(secs(5)).await;
        world.broker.set_offline(OTHER_TOPIC);
        let queue = world.queue().await;
        let all = Selector::default();
        let mut page = PageRequest {
            limit: 2,
            after: None,
        };

        let first = queue.find_messages(&all, &page, far_deadline()).await;
        let first = first.unwrap();
        assert_eq!(first.items.len(), 2);
        page.after = first.next;
        let second = queue.find_messages(&all, &page, far_deadline()).await;
        assert!(matches!(second, Err(Error::Kafka(_))));
    });
}

#[test]
fn a_handover_lets_the_workers_work_until_its_search_has_caught_up_with_the_producers() {
    run(4, async {
        let world = start_world(default_spec(), 256 << 10).await;
        produce_to_each(&world, 1_000, JOB);
        world.scan().await;
        let queue = world.queue().await;
        // A request has time for about ten fetches.
        let finish_gaps = async || {
            produce_to_each(&world, 1, JOB);
            queue.finish_gaps(Instant::now() + ms(25)).await.unwrap()
        };

        let state = queue.finish_gaps(Instant::now()).await.unwrap();
        assert!(matches!(state, HandoverState::Waiting(gaps) if gaps.unchecked > 0));
        let message = world.receive(secs(1)).await.unwrap();
        world.ack(&message).await;

        for _ in 0..10 {
            if let HandoverState::Ready(_) = finish_gaps().await {
                return;
            }
        }
        panic!("the handover does not end");
    });
}
