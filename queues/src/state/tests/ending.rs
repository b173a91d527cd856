//! Tests a queue that ends on this node.

use super::*;

// INV-304
#[test]
fn a_queue_that_ends_gives_back_what_no_client_has() {
    let mut queue = QueueFixture::new(1, 5);
    let receipts = queue.deliver(&[1, 2, 3, 4], 1);
    queue.state.return_unread(&receipts[..1], queue.now);
    queue.finish(receipts[1], Action::Release(MINUTE));
    queue.receive(1, 9);
    queue.state.return_unread(&receipts[..1], queue.now);
    queue.answers();
    queue.receive(2, 9);
    queue.state.drain();
    assert_eq!(queue.answers(), [(2, vec![])]);
    assert_eq!(queue.sent(), "2 Release");
    queue.acknowledged(AckResult::Done);
    // Clients can still finish their messages.
    queue.finish(receipts[2], Action::Acknowledge);
    assert_eq!(queue.sent(), "3 Accept");
    queue.acknowledged(AckResult::Done);
    assert!(!queue.state.is_drained());
    queue.state.close();
    assert_eq!(queue.sent(), "1 Release, 4 Release");
    queue.acknowledged(AckResult::Done);
    assert!(queue.state.is_drained());
    assert!(queue.state.receive(queue.request(1), 3, queue.now).is_err());
}

// INV-302
#[test]
fn a_queue_that_ends_does_not_wait_to_retry_the_dead_letter_of_a_last_delivery() {
    let mut queue = QueueFixture::new(1, 5);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.fetched(0, vec![acquired(4, DELIVERY_LIMIT)]);
    let letter = queue.state.next_letter().unwrap();
    let failure = Err("no broker".to_owned());
    queue.state.letter_written(letter.key, failure, queue.now);
    assert!(queue.state.next_letter().is_none());
    queue.state.close();
    let letter = queue.state.next_letter().unwrap();
    queue.state.letter_written(letter.key, Ok(()), queue.now);
    assert!(queue.state.unwritten_letters().is_empty());
}

// INV-304
#[test]
fn a_queue_that_ends_delivers_what_is_on_its_way() {
    let mut queue = QueueFixture::new(1, 5);
    queue.receive(1, 1);
    queue.receive(2, 1);
    assert_eq!(queue.expect_fetch(0).max_messages, 2);
    queue.state.drain();
    assert_eq!(queue.answers(), []);
    assert!(!queue.state.is_drained());
    queue.fetched(0, vec![acquired(3, 1)]);
    assert_eq!(queue.answers(), [(1, vec![3]), (2, vec![])]);
    // If the broker is lost, nobody waits for its answer.
    let mut queue = QueueFixture::new(1, 5);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.state.drain();
    queue.state.broker_lost(BrokerId(0), queue.now);
    assert_eq!(queue.answers(), [(1, vec![])]);
    assert!(queue.state.is_drained());
}
