//! Tests that an action stays within the bound of its preview, while the queue works on.

use super::*;
use crate::{MessageState, PreviewBound, ReplayId, ReplaySelection};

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
