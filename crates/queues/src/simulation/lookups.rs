//! Tests that operators find messages wherever the queue keeps them, and can act on them there.

use tokio::task::JoinSet;

use super::*;
use crate::MessageState::{Dead, Delayed, Finished, Waiting};
use crate::search::FETCH_BYTES;
use crate::{InspectedMessage, Intervention, MessageQuery, MessageState, PageRequest};

fn by_key(key: u32) -> MessageQuery {
    MessageQuery::Key {
        key: key.to_string(),
        state: None,
    }
}

/// Follows a search to its end. Returns the messages by offset, and the number of requests.
async fn search(world: &World, query: &MessageQuery, limit: usize) -> (Vec<InspectedMessage>, u32) {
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

async fn states(world: &World, query: &MessageQuery) -> Vec<MessageState> {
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
        let (all, _) = search(&world, &MessageQuery::State(Delayed), 100).await;
        let offsets = all.iter().map(|it| it.position.offset.get());
        assert!(offsets.eq(0..3_000));
        assert_eq!(all[307].key.as_deref(), Some("7"));

        let queue = world.queue().await;
        let run = queue.intervene(&position(307), &Intervention::RunNow).await;
        assert!(run.unwrap().is_applied);
        world.produce(Job {
            delay: secs(100),
            ..keyed(7)
        });
        let cancelled = queue.cancel_by_key("7", far_deadline()).await.unwrap();
        assert_eq!((cancelled.count, cancelled.is_complete), (10, true));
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
        let (dead, _) = search(&world, &MessageQuery::State(Dead), 1).await;
        let letter = dead[1].dead_letter.clone().unwrap();
        let queue = world.queue().await;
        let redriving =
            queue.take_dead_letter(&letter.at, letter.offset, DeadLetterAction::Redrive);
        assert_eq!(redriving.await, Ok(true));
        let large = Job {
            value_bytes: 100_000,
            ..keyed(2)
        };
        world.produce_many(800, large);
        world.produce(keyed(1));
        world.scan().await;

        let (found, requests) = search(&world, &by_key(1), 100).await;

        let found_states = Vec::from_iter(found.iter().map(|it| it.state));
        assert_eq!(found_states, [Dead, Waiting, Finished, Waiting]);
        assert_eq!(found[1].dead_letter.as_ref(), Some(&letter));
        assert!(requests > 1);
        for message in &found {
            let query = MessageQuery::Position(message.position.clone());
            assert_eq!(states(&world, &query).await, [message.state]);
        }
        assert_eq!(queue.cancel(&letter).await, Ok(Cancelled::Cancelled));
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
        let cancelled = queue.cancel_by_key("2", far_deadline()).await.unwrap();
        assert!(!cancelled.is_complete);

        let reject = Intervention::Reject(Some("wrong".into()));
        assert!(
            queue
                .intervene(&position(offset), &reject)
                .await
                .unwrap()
                .is_applied
        );
        sleep(secs(5)).await;

        assert_eq!(states(&world, &by_key(2)).await, [Dead]);
        let filter = DeadLetterFilter {
            reason: Some("wrong".to_owned()),
            ..DeadLetterFilter::default()
        };
        let action = DeadLetterAction::Discard;
        let discarding = queue.take_dead_letters(&filter, action, None, far_deadline());
        assert_eq!(discarding.await.unwrap().count, 1);
        assert_eq!(world.status().await.depth, Some(10_000));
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
        let result = queue.intervene(&position(offset), &run_now).await;

        assert!(!result.unwrap().is_applied);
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

        let (dead, _) = search(&world, &MessageQuery::State(Dead), 10).await;
        assert_eq!(dead[0].key, None);
        assert_eq!(dead[0].reason.as_deref(), Some("rejected"));
        assert!(states(&world, &by_key(1)).await.is_empty());
        let queue = world.queue().await;
        let page = PageRequest {
            limit: 1,
            after: None,
        };
        let filter = DeadLetterFilter {
            key: Some("1".to_owned()),
            ..DeadLetterFilter::default()
        };
        let listing = queue.list_dead_letters(&filter, &page, far_deadline());
        assert!(listing.await.unwrap().items.is_empty());
        let query = MessageQuery::Position(position(0));
        let found = queue.find_messages(&query, &page, far_deadline()).await;
        assert!(matches!(found, Err(Error::MessageNotFound(_))));
    });
}
