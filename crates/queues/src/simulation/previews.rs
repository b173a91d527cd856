//! Tests that an action stays within the bound of its preview, while the queue works on.

use super::*;
use crate::{MessageState, PageRequest, PreviewBound, ReplayId, ReplaySelection};

/// Counts through all pages, as a client does. Returns the number of messages, and the bound.
async fn preview_replay(
    world: &World,
    id: &ReplayId,
    all: &ReplaySelection,
) -> (u64, PreviewBound) {
    let mut count = 0;
    let mut after = None;
    let mut bound = None;
    loop {
        let queue = world.queue().await;
        let previewing = queue.preview_replay(id, all, after.as_ref(), bound, far_deadline());
        let page = previewing.await.unwrap().preview.unwrap();
        count += page.matching;
        after = page.next;
        bound = page.bound;
        if after.is_none() {
            return (count, bound.unwrap());
        }
    }
}

#[test]
fn a_replay_leaves_out_what_has_ended_since_its_preview() {
    run(1, async {
        let world = World::start(spec(QueueOrder::None), 200_000).await;
        world.produce_many(4, JOB);
        world.produce(delayed(secs(20)));
        world.scan().await;
        let held = world.receive_many(4, secs(1)).await;
        world.ack(&held[0]).await;
        world.ack(&held[2]).await;
        let id = "incident".parse().unwrap();
        let all = ReplaySelection {
            includes_delayed: true,
            ..ReplaySelection::default()
        };
        let (count, bound) = preview_replay(&world, &id, &all).await;
        assert_eq!(count, 2);

        world.ack(&held[1]).await;
        world.ack(&held[3]).await;
        world.produce(JOB);
        assert_eq!(world.drain(secs(30)).await.len(), 2);
        world.crash().await;

        let queue = world.queue().await;
        let starting = queue.start_replay(&id, &all, Some(&bound), far_deadline());
        starting.await.unwrap();
        world.crash().await;
        assert_eq!(numbers(&world.drain(secs(5)).await), [0, 2]);
    });
}

#[test]
fn a_cancel_leaves_messages_that_have_come_to_match_since_its_preview() {
    run(2, async {
        let world = World::start(spec(QueueOrder::None), 200_000).await;
        world.produce_many(2, JOB);
        world.scan().await;
        let held = world.receive_many(2, secs(1)).await;
        let fail = fail_for(secs(100));
        world.finish(&held[1], &fail).await;
        let retrying = in_state(MessageState::Retrying);
        let queue = world.queue().await;
        let request = preview(&retrying);
        let counted = queue.cancel_selected(&request, far_deadline()).await;
        let counted = counted.unwrap();
        assert_eq!(counted.count, 1);

        world.finish(&held[0], &fail).await;
        world.produce(JOB);
        let later = world.receive(secs(5)).await.unwrap();
        world.finish(&later, &fail).await;
        world.crash().await;

        let confirmed = BulkRequest {
            bound: counted.bound,
            ..bulk(&retrying)
        };
        assert_eq!(world.cancel_selected(confirmed).await, 1);
        assert_eq!(numbers(&world.drain(secs(200)).await), [0, 2]);
    });
}

#[test]
fn a_look_up_and_a_cancel_count_a_key_that_cannot_be_decoded_once() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.broker.append(NewRecord {
            key: Some("\0\0\0\0\x07unknown schema".into()),
            ..world.new_record(JOB)
        });
        world.produce(keyed(1));
        world.scan().await;
        // A message in flight is met in two parts of each search.
        world.receive_many(2, secs(1)).await;
        let queue = world.queue().await;
        let selector = by_key(1);

        let page = PageRequest {
            limit: 10,
            after: None,
        };
        let finding = queue.find_messages(&selector, &page, far_deadline());
        let found = finding.await.unwrap();
        assert_eq!(found.items.len(), 1);
        assert_eq!(found.omissions.undecodable_keys, 1);
        assert!(!found.is_complete);

        for request in [preview(&selector), bulk(&selector)] {
            let cancelled = queue.cancel_selected(&request, far_deadline()).await;
            let cancelled = cancelled.unwrap();
            assert_eq!([cancelled.in_flight, cancelled.undecodable_keys], [1, 1]);
            assert!(!cancelled.is_complete);
        }
    });
}
