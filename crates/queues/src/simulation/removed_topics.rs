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

/// Returns the position of the dead letter.
async fn add_dead_letter(world: &World) -> Position {
    world.produce(JOB);
    let message = world.receive(secs(5)).await.unwrap();
    world.finish(&message, &Action::Reject(None)).await;
    sleep(secs(1)).await;
    Position::of(&world.broker.dead_letters().pop().unwrap())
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
        for position in [redriven, waiting] {
            let rejected = queue
                .intervene(&position, &Intervention::Reject(None))
                .await;
            assert!(matches!(rejected, Err(Error::MessageNotFound(_))));
            let cancelled = queue.cancel(&position).await;
            assert!(matches!(cancelled, Err(Error::MessageNotFound(_))));
        }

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
        let Position { at, offset } = add_dead_letter(&world).await;
        remove_topic(&world).await;

        let queue = world.queue().await;
        let discard = DeadLetterAction::Discard;
        let one = queue.take_dead_letter(&at, offset, discard).await;
        assert!(matches!(one, Err(Error::DeadLetterNotFound(_))));
        let no_filter = DeadLetterFilter::default();
        let all = queue.take_dead_letters(&no_filter, discard, None, far_deadline());
        assert_eq!(all.await.unwrap().count, 0);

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
            key: Some("7".to_owned()),
            ..ReplaySelection::default()
        };
        let queue = world.queue().await;
        let id = "incident".parse().unwrap();
        queue.start_replay(&id, &selection).await.unwrap();
        remove_topic(&world).await;

        let listed = queue.replays().remove(0);
        let stopped = queue.stop_replay(&id).await.unwrap();
        for status in [listed, stopped] {
            assert_eq!(status.selection.key, None);
            assert_eq!(status.partitions, []);
        }

        restore_topic(&world).await;
        assert_eq!(queue.replays()[0].selection, selection);
    });
}
