//! Tests replays.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::JoinSet;

use super::*;
use crate::{ReplayId, ReplaySelection, ReplayState, ReplayStatus};

fn id(name: &str) -> ReplayId {
    name.parse().unwrap()
}

/// Sends the request until it gets a response, as a client does.
async fn start_replay(world: &World, name: &str, selection: &ReplaySelection) -> ReplayStatus {
    loop {
        match world
            .queue()
            .await
            .start_replay(&id(name), selection, None, far_deadline())
            .await
        {
            Ok(status) => return status,
            Err(Error::Closed | Error::Kafka(_)) => sleep(ms(100)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

async fn newest_replay(world: &World) -> ReplayStatus {
    world.queue().await.replays().remove(0)
}

/// What the workers have seen.
#[derive(Default)]
struct Seen {
    /// The replayed jobs of each key, in the order of their deliveries.
    replayed: BTreeMap<u32, Vec<u32>>,
    live: BTreeSet<u32>,
    /// The replayed jobs whose acknowledgement was confirmed, with the time of that.
    confirmed: BTreeMap<u32, Instant>,
    repeated: Vec<u32>,
}

async fn work(world: Arc<World>, seen: Arc<Mutex<Seen>>) {
    loop {
        let began = Instant::now();
        let Some(message) = world.receive(secs(1)).await else {
            sleep(ms(10)).await;
            continue;
        };
        let number = number_of(&message);
        // The response of a stale owner can arrive after those of its successor.
        let is_in_time = began.elapsed() < VISIBILITY;
        {
            let seen = &mut *seen.lock();
            if message.replay.is_none() {
                seen.live.insert(number);
            } else if seen.confirmed.get(&number).is_some_and(|at| *at < began) {
                seen.repeated.push(number);
            } else if is_in_time {
                let key = key_of(&message).unwrap();
                seen.replayed.entry(key).or_default().push(number);
            } else {
                continue;
            }
        }
        let queue = world.queue().await;
        let outcomes = queue.finish(&[message.receipt], &Action::Acknowledge).await;
        if message.replay.is_some() && outcomes == Ok(vec![Outcome::Confirmed]) {
            seen.lock().confirmed.insert(number, Instant::now());
        }
    }
}

#[test]
fn a_replay_delivers_each_key_in_order_beside_live_work_through_faults() {
    for seed in 0..20 {
        run(seed, async {
            let running = QueueSpec {
                order: QueueOrder::Key,
                retry: RetryPolicy {
                    max_deliveries: MaxDeliveries::Unlimited,
                    ..spec(QueueOrder::Key).retry
                },
                ..default_spec()
            };
            let memory = *fastrand::choice(&[20_000, 1 << 20]).unwrap();
            let world = World::start(running.clone(), memory).await;
            let produce = async |count| {
                for _ in 0..count {
                    let key = fastrand::u32(..5);
                    let partition = key.cast_signed() % world.broker.partition_count(TOPIC);
                    world.produce(Job {
                        partition,
                        ..keyed(key)
                    });
                    sleep(ms(10)).await;
                }
            };
            produce(10).await;
            let from = Some(world.broker.now());
            produce(20).await;
            world.broker.add_partition(TOPIC);
            produce(20).await;
            assert_eq!(world.drain(secs(5)).await.len(), 50);
            let paused = QueueSpec {
                is_paused: true,
                ..running.clone()
            };
            world.set_spec(paused).await;
            produce(10).await;
            world.scan().await;
            let selection = ReplaySelection {
                selector: Selector {
                    from,
                    ..Selector::default()
                },
                ..ReplaySelection::default()
            };
            let started = start_replay(&world, "first", &selection).await;
            assert_eq!(started.offsets, 40);
            assert!(world.receive(secs(5)).await.is_none());
            world.set_spec(running).await;

            world.broker.set_faults(true);
            let seen = Arc::new(Mutex::new(Seen::default()));
            let mut workers = JoinSet::new();
            for _ in 0..3 {
                workers.spawn(work(Arc::clone(&world), Arc::clone(&seen)));
            }
            for _ in 0..5 {
                produce(2).await;
                sleep(ms(fastrand::u64(..300))).await;
                let previous = world.start_owner().unwrap();
                if chance(2) {
                    previous.task.abort();
                }
                assert!(start_replay(&world, "first", &selection).await.is_repeated);
            }
            world.broker.set_faults(false);
            sleep(secs(120)).await;

            assert_eq!(newest_replay(&world).await.state, ReplayState::Finished);
            let seen = seen.lock();
            let replayed = BTreeSet::from_iter(seen.replayed.values().flatten().copied());
            assert_eq!(replayed, (10..50).collect(), "seed {seed}");
            assert_eq!(seen.live, (50..70).collect(), "seed {seed}");
            assert_eq!(seen.repeated, [0; 0], "seed {seed}");
            let is_ordered = seen.replayed.values().all(|it| it.is_sorted());
            assert!(is_ordered, "seed {seed}: {:?}", seen.replayed);
        });
    }
}

#[test]
fn a_replay_doubles_no_unfinished_message_and_no_reminder_unasked() {
    run(1, async {
        let world = World::start(default_spec(), 1 << 20).await;
        world.produce_many(1_002, JOB);
        let mut messages = Vec::new();
        while messages.len() < 1_002 {
            let received = world.receive_many(1_000, secs(1)).await;
            let later = Action::Postpone {
                delay: secs(3_600),
                reason: None,
            };
            for message in &received {
                let action = match number_of(message) {
                    0 => &Action::Acknowledge,
                    1 => &Action::Reject(None),
                    _ => &later,
                };
                let queue = world.queue().await;
                queue
                    .0
                    .change(|engine| engine.deliveries().finish(message.receipt, action));
            }
            messages.extend(received);
        }
        let cancelled = world.produce(delayed(secs(5)));
        world.cancel(cancelled).await;
        world.produce(delayed(secs(7_200)));
        sleep(secs(30)).await;
        assert_eq!(world.redrive().await, 1);
        world.crash().await;

        start_replay(&world, "plain", &ReplaySelection::default()).await;
        let mut delivered = world.drain(secs(5)).await;
        assert_eq!(numbers(&delivered), [0, 1]);
        delivered.retain(|it| it.replay.is_some());
        assert_eq!(numbers(&delivered), [0]);

        let selection = ReplaySelection {
            includes_delayed: true,
            includes_cancelled: true,
            ..ReplaySelection::default()
        };
        let queue = world.queue().await;
        let preview = queue
            .preview_replay(&id("all"), &selection, None, None, far_deadline())
            .await;
        assert_eq!(preview.unwrap().preview.unwrap().matching, 3);
        start_replay(&world, "all", &selection).await;
        assert_eq!(numbers(&world.drain(secs(5)).await), [0, 1, 1_002]);
    });
}

#[test]
fn a_long_replay_takes_turns_with_new_messages_and_can_be_stopped() {
    run(2, async {
        let world = World::start(spec(QueueOrder::Key), 200_000).await;
        for key in 0..3_000 {
            world.produce(keyed(key));
        }
        assert_eq!(world.drain(secs(5)).await.len(), 3_000);
        let all = ReplaySelection::default();
        start_replay(&world, "first", &all).await;
        sleep(secs(10)).await;
        world.produce(keyed(3_000));
        world.scan().await;
        let mut held = world.receive_many(1, secs(1)).await;
        sleep(ms(200)).await;
        held.extend(world.receive_many(5, secs(1)).await);
        assert!(numbers(&held).contains(&3_000), "{:?}", numbers(&held));

        let queue = world.queue().await;
        let refused = queue
            .start_replay(&id("second"), &all, None, far_deadline())
            .await;
        assert_eq!(refused.err(), Some(Error::ReplayRunning(id("first"))));
        let stopped = queue.stop_replay(&id("first")).await.unwrap();
        assert_eq!(stopped.state, ReplayState::Stopping);
        world.crash().await;
        for message in &held {
            world.ack(message).await;
        }

        assert_eq!(newest_replay(&world).await.state, ReplayState::Stopped);
        assert!(world.receive(secs(5)).await.is_none());
        start_replay(&world, "second", &all).await;
        world.queue().await.purge().await.unwrap();
        assert_eq!(newest_replay(&world).await.state, ReplayState::Stopped);
        assert!(world.receive(secs(5)).await.is_none());
    });
}

#[test]
fn purged_jobs_are_replayed_only_with_the_cancelled_ones() {
    run(4, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce(JOB);
        world.drain(secs(5)).await;
        world.produce_many(1_000, delayed(secs(300)));
        world.produce_many(2, JOB);
        world.scan().await;
        sleep(secs(30)).await;
        let queue = world.queue().await;
        assert!(!queue.0.lock().engine.view().state.pages.is_empty());
        assert!(world.receive(secs(1)).await.is_some());
        world.produce(JOB);

        queue.purge().await.unwrap();
        world.crash().await;
        sleep(secs(300)).await;

        let mut selection = ReplaySelection {
            includes_delayed: true,
            ..ReplaySelection::default()
        };
        start_replay(&world, "plain", &selection).await;
        assert_eq!(numbers(&world.drain(secs(5)).await), [0]);
        selection.includes_cancelled = true;
        start_replay(&world, "all", &selection).await;
        assert_eq!(world.drain(secs(5)).await.len(), 1_004);
    });
}

#[test]
fn a_key_that_cannot_be_decoded_is_counted_once_and_makes_a_replay_incomplete() {
    run(6, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.broker.append(NewRecord {
            key: Some("\0\0\0\0\x07unknown schema".into()),
            ..world.new_record(JOB)
        });
        world.produce(keyed(1));
        world.drain(secs(5)).await;
        let selection = ReplaySelection {
            selector: by_key(1),
            ..ReplaySelection::default()
        };
        let queue = world.queue().await;
        let name = id("first");

        let previewing = queue.preview_replay(&name, &selection, None, None, far_deadline());
        let preview = previewing.await.unwrap().preview.unwrap();
        assert_eq!([preview.matching, preview.undecodable_keys], [1, 1]);
        let starting =
            queue.start_replay(&name, &selection, preview.bound.as_ref(), far_deadline());
        starting.await.unwrap();
        world.crash().await;

        assert_eq!(numbers(&world.drain(secs(5)).await), [1]);
        let replay = newest_replay(&world).await;
        assert_eq!(replay.state, ReplayState::Incomplete);
        assert_eq!(replay.deleted_offsets, 1);
    });
}

#[test]
fn a_replay_ends_when_its_topic_is_created_again() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), 20_000).await;
        world.produce_many(2_000, JOB);
        world.drain(secs(5)).await;
        start_replay(&world, "first", &ReplaySelection::default()).await;
        sleep(secs(1)).await;

        world.broker.recreate(TOPIC);
        world.produce_many(2_000, JOB);

        let delivered = world.drain(secs(30)).await;
        let new = Vec::from_iter(delivered.into_iter().filter(|it| number_of(it) >= 2_000));
        assert_eq!(numbers(&new), Vec::from_iter(2_000..4_000));
        assert_eq!(newest_replay(&world).await.state, ReplayState::Incomplete);
    });
}

#[test]
fn records_that_kafka_deletes_ahead_of_a_replay_are_counted_as_lost() {
    run(5, async {
        let world = World::start(spec(QueueOrder::None), 20_000).await;
        world.produce_many(3_000, JOB);
        world.drain(secs(5)).await;
        start_replay(&world, "first", &ReplaySelection::default()).await;

        world.broker.delete_records(&partition(TOPIC, 0), 2_900);
        let delivered = world.drain(secs(30)).await.len() as u64;

        let replay = newest_replay(&world).await;
        assert_eq!(replay.state, ReplayState::Incomplete);
        assert_eq!(replay.deleted_offsets + delivered, 3_000);
        assert_eq!(world.status().await.figures.lost, replay.deleted_offsets);
    });
}

#[test]
fn new_jobs_behind_a_replay_of_their_key_count_as_lag() {
    run(1, async {
        let world = World::start(spec(QueueOrder::Key), 1_000_000).await;
        for _ in 0..5 {
            world.produce(keyed(7));
        }
        assert_eq!(world.drain(secs(5)).await.len(), 5);
        let queue = world.queue().await;
        let progress = || queue.0.lock().engine.report().progress();
        let before = progress();
        start_replay(&world, "again", &ReplaySelection::default()).await;
        sleep(secs(5)).await;
        for _ in 0..100 {
            world.produce(keyed(7));
        }
        world.scan().await;
        assert_eq!(progress(), before);
        assert_eq!(world.drain(secs(5)).await.len(), 105);
        assert_ne!(progress(), before);
    });
}
