//! Tests that operators find messages wherever the queue keeps them, and can act on them there.

use tokio::task::JoinSet;

use super::*;
use crate::MessageState::{Acknowledged, Dead, Delayed, Waiting};
use crate::search::FETCH_BYTES;
use crate::{InspectedMessage, Intervention, JobPosition, MessageState, OffsetRange, PageRequest};

/// Follows a search to its end. Returns the messages by offset, and the number of requests.
pub(super) async fn search(
    world: &World,
    query: &Selector,
    limit: usize,
) -> (Vec<InspectedMessage>, u32) {
    let mut page = PageRequest { limit, after: None };
    let mut messages = Vec::new();
    for requests in 1.. {
        let queue = world.queue().await;
        let found = queue
            .find_messages(query, &page, far_deadline())
            .await
            .unwrap();
        assert!(found.items.len() <= limit);
        messages.extend(found.items);
        page.after = found.next;
        if page.after.is_none() {
            messages.sort_by_key(|it| it.position.offset);
            return (messages, requests);
        }
    }
    unreachable!("the range has no end")
}

async fn states(world: &World, query: &Selector) -> Vec<MessageState> {
    let (messages, _) = search(world, query, 3).await;
    messages.iter().map(|it| it.state).collect()
}

#[test]
fn reminders_in_pages_are_listed_run_and_cancelled_by_key() {
    run(1, async {
        let world = World::start(spec(QueueOrder::Key), 1 << 20).await;
        for number in 0..3_000 {
            world.produce(Job {
                delay: secs(fastrand::u64(1_000..2_000)),
                ..keyed(number % 300)
            });
        }
        world.scan().await;
        sleep(secs(30)).await;
        world.crash().await;

        assert_eq!(states(&world, &by_key(7)).await, [Delayed; 10]);
        let (all, _) = search(&world, &in_state(Delayed), 100).await;
        let offsets = all.iter().map(|it| it.position.offset.get());
        assert!(offsets.eq(0..3_000));
        assert_eq!(all[307].key.as_ref().unwrap().text, "7");

        let queue = world.queue().await;
        let run = queue
            .intervene(&position(307).into(), &Intervention::RunNow, None)
            .await;
        assert!(run.unwrap().applied);
        world.produce(Job {
            delay: secs(100),
            ..keyed(7)
        });
        let reminders = Selector {
            state: Some(Delayed),
            ..by_key(7)
        };
        assert_eq!(world.cancel_selected(bulk(&reminders)).await, 10);
        world.crash().await;

        let mut delivered = world.drain(secs(3_000)).await;
        assert_eq!(delivered.len(), 2_991);
        delivered.retain(|it| key_of(it) == Some(7));
        assert_eq!(numbers(&delivered), [307]);
    });
}

#[test]
fn a_search_reads_a_bounded_part_in_each_request_and_remembers_the_dead() {
    run(2, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(3, keyed(1));
        world.scan().await;
        let messages = world.receive_many(3, secs(1)).await;
        world
            .finish_many(&messages[..2], &Action::Reject(None))
            .await;
        world.ack(&messages[2]).await;
        sleep(secs(1)).await;
        let (dead, _) = search(&world, &in_state(Dead), 1).await;
        let letter = dead[1].dead_letter.clone().unwrap();
        let redriving = world.take_dead_letters(bulk(&at_position(1)), DeadLetterAction::Redrive);
        assert_eq!(redriving.await, Ok(1));
        let large = Job {
            value_bytes: 100_000,
            ..keyed(2)
        };
        world.produce_many(800, large);
        world.produce(keyed(1));
        world.scan().await;

        let (found, requests) = search(&world, &by_key(1), 100).await;

        let found_states = Vec::from_iter(found.iter().map(|it| it.state));
        assert_eq!(found_states, [Dead, Waiting, Acknowledged, Waiting]);
        assert_eq!(found[1].dead_letter.as_ref(), Some(&letter));
        assert!(requests > 1);
        for message in &found {
            let query = at_position(message.position.offset.get());
            assert_eq!(states(&world, &query).await, [message.state]);
        }
        assert_eq!(world.cancel(1).await, Cancelled::Cancelled);
    });
}

#[test]
fn a_message_that_the_queue_has_no_memory_to_read_is_found_and_rejected() {
    run(3, async {
        let world = World::start(spec(QueueOrder::Key), 20_000).await;
        world.produce_many(10_000, keyed(1));
        let offset = world.produce(keyed(2));
        world.scan().await;
        let queue = world.queue().await;
        assert_eq!(states(&world, &by_key(2)).await, [Waiting]);

        let reject = Intervention::Reject(Some("wrong".into()));
        assert!(
            queue
                .intervene(&position(offset).into(), &reject, None)
                .await
                .unwrap()
                .applied
        );
        sleep(secs(5)).await;

        assert_eq!(states(&world, &by_key(2)).await, [Dead]);
        let filter = Selector {
            reason: Some("wrong".to_owned()),
            ..Selector::default()
        };
        let action = DeadLetterAction::Discard;
        let discarding = world.take_dead_letters(bulk(&filter), action);
        assert_eq!(discarding.await, Ok(1));
        assert_eq!(world.status().await.figures.depth, Some(10_000));
    });
}

#[test]
fn a_reminder_that_was_not_scanned_is_not_run_before_the_earlier_messages_of_its_key() {
    run(16, async {
        let world = World::start(spec(QueueOrder::Key), 1).await;
        world.produce_many(5_000, JOB);
        world.produce(keyed(1));
        let offset = world.produce(Job {
            delay: secs(3_600),
            ..keyed(1)
        });

        let queue = world.queue().await;
        let run_now = Intervention::RunNow;
        let result = queue
            .intervene(&position(offset).into(), &run_now, None)
            .await;

        assert!(!result.unwrap().applied);
    });
}

#[test]
fn concurrent_searches_reserve_the_memory_of_one_fetch() {
    run(4, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(10, keyed(1));
        world.scan().await;
        let memory = world.memory.lock().clone();
        let before = memory.used();

        let mut searches = JoinSet::new();
        for _ in 0..20 {
            let world = Arc::clone(&world);
            searches.spawn(async move { search(&world, &by_key(1), 100).await });
        }

        while !searches.is_empty() {
            assert!(memory.used() < before + 2 * FETCH_BYTES);
            if let Some(searched) = searches.try_join_next() {
                let (found, _) = searched.unwrap();
                assert_eq!(found.len(), 10);
            }
            sleep(ms(1)).await;
        }
    });
}

#[test]
fn a_topic_that_was_taken_out_shows_no_keys_and_no_reasons() {
    run(5, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce(keyed(1));
        let message = world.receive(secs(5)).await.unwrap();
        let reject = Action::Reject(Some("private".into()));
        world.finish(&message, &reject).await;
        sleep(secs(1)).await;

        let without_topic = QueueSpec {
            topics: [kafka::OTHER_TOPIC.parse().unwrap()].into(),
            ..spec(QueueOrder::None)
        };
        world.set_spec(without_topic).await;

        let (dead, _) = search(&world, &in_state(Dead), 10).await;
        assert_eq!(dead[0].key, None);
        assert_eq!(dead[0].reason.as_deref(), Some("rejected"));
        assert!(states(&world, &by_key(1)).await.is_empty());
        let queue = world.queue().await;
        let page = PageRequest {
            limit: 1,
            after: None,
        };
        let filter = by_key(1);
        let listing = queue.list_dead_letters(&filter, &page, far_deadline());
        assert!(listing.await.unwrap().items.is_empty());
        let query = at_position(0);
        let found = queue.find_messages(&query, &page, far_deadline()).await;
        assert!(matches!(found, Err(Error::MessageNotFound(_))));
    });
}

#[test]
fn the_import_of_a_tenant_is_cancelled_beyond_what_the_queue_has_read() {
    run(6, async {
        let world = World::start(spec(QueueOrder::Key), 200_000).await;
        for number in 0..8_000 {
            world.produce(Job {
                key: Some(number),
                ..of_tenant(u32::from(number % 100 == 99))
            });
        }
        world.scan().await;
        assert!(world.status().await.figures.read_ahead_limited);
        let held = world.receive_many(2, secs(1)).await;
        world.finish_many(&held, &Action::Extend(secs(600))).await;
        let in_flight = held
            .iter()
            .filter(|message| number_of(message) % 100 != 99)
            .count();
        let import = Selector {
            tenant: Some("0".to_owned()),
            ..Selector::default()
        };

        assert_eq!(
            world.cancel_selected(bulk(&import)).await,
            7_920 - in_flight as u64
        );
        world.crash().await;

        let queue = world.queue().await;
        let again = queue
            .cancel_selected(&bulk(&import), far_deadline())
            .await
            .unwrap();
        assert_eq!([again.count, again.in_flight], [0, in_flight as u64]);
        assert_eq!(
            world.drain(secs(5)).await.len() + held.len() - in_flight,
            80
        );
    });
}

#[test]
fn a_position_that_two_jobs_have_had_needs_a_timestamp() {
    run(7, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        let reminder = JobPosition {
            timestamp: Some(world.broker.now().as_millis()),
            position: position(world.produce(delayed(secs(100)))),
        };
        world.scan().await;
        sleep(secs(10)).await;
        world.broker.recreate(TOPIC);
        world.produce(JOB);

        let queue = world.queue().await;
        let refused = queue.cancel(&position(0).into()).await;
        assert_eq!(refused, Err(Error::AmbiguousPosition(position(0))));
        assert_eq!(states(&world, &at_position(0)).await, [Delayed, Waiting]);
        assert_eq!(queue.cancel(&reminder).await, Ok(Cancelled::Cancelled));
        assert_eq!(queue.cancel(&reminder).await, Ok(Cancelled::Ended));
        assert_eq!(numbers(&world.drain(secs(200)).await), [1]);
    });
}

#[test]
fn a_range_with_a_position_that_two_jobs_have_had_is_refused() {
    run(7, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(2, delayed(secs(100)));
        world.scan().await;
        sleep(secs(10)).await;
        world.broker.recreate(TOPIC);
        world.produce_many(5, JOB);
        let offsets = |first, until| Selector {
            range: Some(OffsetRange {
                first: position(first),
                until: Offset::new(until).unwrap(),
            }),
            ..Selector::default()
        };

        let queue = world.queue().await;
        let refused = queue
            .cancel_selected(&bulk(&offsets(1, 4)), far_deadline())
            .await;
        assert_eq!(refused, Err(Error::AmbiguousPosition(position(1))));
        assert_eq!(world.cancel_selected(bulk(&offsets(2, 4))).await, 2);
        assert_eq!(numbers(&world.drain(secs(200)).await), [0, 1, 2, 3, 6]);
    });
}

#[test]
fn a_reminder_is_cancelled_before_the_queue_has_noticed_that_its_topic_is_new() {
    run(8, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce(JOB);
        world.drain(secs(5)).await;
        world.broker.recreate(TOPIC);
        let reminder = JobPosition {
            timestamp: Some(world.broker.now().as_millis()),
            position: position(world.produce(delayed(secs(10)))),
        };

        let cancelled = world.queue().await.cancel(&reminder).await;

        assert_eq!(cancelled, Ok(Cancelled::Cancelled));
        assert!(world.drain(secs(30)).await.is_empty());
    });
}

#[test]
fn a_key_that_cannot_be_decoded_makes_a_cancel_incomplete_but_does_not_stop_it() {
    run(9, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        world.broker.append(NewRecord {
            key: Some("\0\0\0\0\x07unknown schema".into()),
            ..world.new_record(JOB)
        });
        world.produce(keyed(1));

        let queue = world.queue().await;
        let cancelled = queue
            .cancel_selected(&bulk(&by_key(1)), far_deadline())
            .await
            .unwrap();

        assert_eq!(cancelled.count, 1);
        assert!(!cancelled.is_complete);
    });
}

#[test]
fn a_dead_letter_topic_without_a_leader_does_not_look_empty() {
    run(10, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce(JOB);
        world.finish_all(&Action::Reject(None), secs(5)).await;
        world
            .broker
            .set_metadata(kafka::Metadata::WithoutOffsets(DEAD_LETTERS));
        world.crash().await;

        let redriving = world.take_dead_letters(BulkRequest::default(), DeadLetterAction::Redrive);

        assert!(matches!(redriving.await, Err(Error::Kafka(_))));
    });
}

#[test]
fn records_that_precede_a_queue_in_its_dead_letter_topic_are_not_its_losses() {
    run(11, async {
        let world = World::new("jobs", default_spec(), Memory::new(SMALL_NODE));
        world.produce(Job {
            topic: DEAD_LETTERS,
            ..JOB
        });
        world.start_owner();
        world.scan().await;

        world.broker.delete_records(&partition(DEAD_LETTERS, 0), 1);

        assert_eq!(world.status().await.figures.lost, 0);
    });
}
