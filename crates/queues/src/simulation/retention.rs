//! Tests that dead letters outlast the retention of their topic, and that a lost one is reported.

use super::*;
use crate::{MessageState, PageRequest, TakenDeadLetters};

const DAY_MS: i64 = 24 * 3_600_000;
/// With it, a dead letter needs a longer retention after five minutes.
const RETENTION_MS: i64 = 5 * DAY_MS + 300_000;

async fn start_with_dead_letter() -> Arc<World> {
    let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
    world.broker.set_retention_ms(RETENTION_MS);
    world.produce(JOB);
    world.finish_all(&Action::Reject(None), secs(5)).await;
    world
}

async fn take_all(world: &World, action: DeadLetterAction) -> TakenDeadLetters {
    let queue = world.queue().await;
    let all = BulkRequest::default();
    let taking = queue.take_dead_letters(&all, action, far_deadline());
    taking.await.unwrap()
}

#[test]
fn the_retention_is_raised_before_it_deletes_an_open_dead_letter() {
    run(1, async {
        let world = start_with_dead_letter().await;
        sleep(secs(150)).await;
        assert_eq!(world.broker.retention_ms(), Some(RETENTION_MS));

        world.crash().await;
        sleep(secs(600)).await;

        assert_eq!(world.broker.retention_ms(), Some(RETENTION_MS + 7 * DAY_MS));
    });
}

#[test]
fn the_retention_is_raised_for_a_redriven_message_that_waits() {
    run(2, async {
        let world = start_with_dead_letter().await;
        assert_eq!(world.redrive().await, 1);

        sleep(secs(600)).await;

        assert_eq!(world.broker.retention_ms(), Some(RETENTION_MS + 7 * DAY_MS));
    });
}

#[test]
fn closed_dead_letters_and_the_records_of_others_expire_without_a_loss() {
    run(3, async {
        let world = start_with_dead_letter().await;
        assert_eq!(take_all(&world, DeadLetterAction::Discard).await.count, 1);
        world.produce(Job {
            topic: DEAD_LETTERS,
            ..JOB
        });

        sleep(secs(600)).await;
        world.broker.delete_records(&partition(DEAD_LETTERS, 0), 2);

        assert_eq!(world.broker.retention_ms(), Some(RETENTION_MS));
        assert_eq!(world.status().await.figures.lost, 0);
    });
}

#[test]
fn a_lost_dead_letter_makes_responses_incomplete_until_all_are_discarded() {
    run(4, async {
        let world = start_with_dead_letter().await;
        world.broker.delete_records(&partition(DEAD_LETTERS, 0), 1);

        let redriven = take_all(&world, DeadLetterAction::Redrive).await;
        assert_eq!([redriven.count, redriven.omissions.lost], [0, 1]);
        assert!(!redriven.is_complete);
        world.crash().await;
        let queue = world.queue().await;
        let page = PageRequest {
            limit: 1,
            after: None,
        };
        let dead = in_state(MessageState::Dead);
        let found = queue.find_messages(&dead, &page, far_deadline()).await;
        assert!(!found.unwrap().is_complete);
        let all = Selector::default();
        let listed = queue.list_dead_letters(&all, &page, far_deadline()).await;
        let listed = listed.unwrap();
        assert_eq!(listed.omissions.lost, 1);
        assert!(!listed.is_complete);

        take_all(&world, DeadLetterAction::Discard).await;

        assert!(
            take_all(&world, DeadLetterAction::Redrive)
                .await
                .is_complete
        );
        assert_eq!(world.status().await.figures.lost, 1);
    });
}
