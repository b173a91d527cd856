//! Tests that no request reaches the messages of a topic that was taken out of the queue. The rights of
//! its caller were checked only for the other topics.

use super::*;
use crate::{Intervention, ReplaySelection};

async fn remove_topic(world: &World) {
    let without_topic = QueueSpec {
        topics: [kafka::OTHER_TOPIC.parse().unwrap()].into(),
        ..spec(QueueOrder::None)
    };
    world.set_spec(without_topic).await;
}

async fn restore_topic(world: &World) {
    world.set_spec(spec(QueueOrder::None)).await;
}

/// Returns the position of its job.
async fn add_dead_letter(world: &World) -> Position {
    world.produce(JOB);
    let message = world.receive(secs(5)).await.unwrap();
    world.finish(&message, &Action::Reject(None)).await;
    sleep(secs(1)).await;
    Position::of(&message)
}

#[test]
fn its_messages_cannot_be_rejected_or_cancelled() {
    run(1, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        let redriven = add_dead_letter(&world).await;
        world.redrive().await;
        let waiting = position(world.produce(JOB));
        world.scan().await;
        remove_topic(&world).await;

        let queue = world.queue().await;
        for position in [redriven.into(), waiting.into()] {
            let rejected = queue
                .intervene(&position, &Intervention::Reject(None), None)
                .await;
            assert!(matches!(rejected, Err(Error::MessageNotFound(_))));
            let cancelled = queue.cancel(&position).await;
            assert!(matches!(cancelled, Err(Error::MessageNotFound(_))));
        }

        assert_eq!(world.cancel_selected(BulkRequest::default()).await, 0);

        restore_topic(&world).await;
        assert_eq!(numbers(&world.drain(secs(5)).await), [0, 1]);
    });
}

#[test]
fn its_dead_letters_are_not_written_until_it_is_back() {
    run(2, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce(JOB);
        let in_flight = world.receive(secs(5)).await.unwrap();
        remove_topic(&world).await;

        world.finish(&in_flight, &Action::Reject(None)).await;
        sleep(secs(10)).await;
        world.crash().await;
        sleep(secs(10)).await;
        assert!(world.broker.dead_letters().is_empty());

        restore_topic(&world).await;
        sleep(secs(10)).await;
        assert_eq!(number_of(&world.broker.dead_letters()[0]), 0);
    });
}

#[test]
fn its_dead_letters_cannot_be_discarded() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        add_dead_letter(&world).await;
        remove_topic(&world).await;

        let discard = DeadLetterAction::Discard;
        let one = world
            .take_dead_letters(bulk(&at_position(0)), discard)
            .await;
        assert!(matches!(one, Err(Error::MessageNotFound(_))));
        assert_eq!(
            world
                .take_dead_letters(BulkRequest::default(), discard)
                .await,
            Ok(0)
        );

        restore_topic(&world).await;
        assert_eq!(world.redrive().await, 1);
    });
}

#[test]
fn its_replays_show_no_key_and_no_partitions() {
    run(4, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce(keyed(7));
        world.drain(secs(5)).await;
        let selection = ReplaySelection {
            selector: by_key(7),
            ..ReplaySelection::default()
        };
        let queue = world.queue().await;
        let id = queue.default_replay_id(&selection);
        queue
            .start_replay(&id, &selection, None, far_deadline())
            .await
            .unwrap();
        remove_topic(&world).await;

        // A right guess at the key looks like a wrong one.
        assert_ne!(queue.default_replay_id(&selection), id);
        let guessed = queue
            .preview_replay(&id, &selection, None, None, far_deadline())
            .await;
        assert_eq!(guessed.err(), Some(Error::ReplayDiffers(id.clone())));
        let listed = queue.replays().remove(0);
        let stopped = queue.stop_replay(&id).await.unwrap();
        for status in [listed, stopped] {
            assert_eq!(status.selection.selector.key, None);
            assert_eq!(status.partitions, []);
        }

        restore_topic(&world).await;
        assert_eq!(queue.replays()[0].selection, selection);
    });
}
