//! Tests a queue that ends on this node.

use super::*;

#[test]
fn a_queue_that_ends_stores_its_messages() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.start_sending(&[1, 2, 3]);
    queue.state.return_unread(&receipts[..1], queue.now);
    queue.state.sent(&receipts[1..], queue.now);
    queue.state.drain(queue.now);
    assert!(queue.state.receive(queue.request(1), 3, queue.now).is_err());
    queue.complete_storing();
    // Clients can still finish their messages.
    queue.finish(receipts[1], Action::Acknowledge);
    assert_eq!(queue.sent(), "1 Accept, 2 Accept");
    queue.acknowledged(AckResult::Done);
    assert!(!queue.state.is_drained());
    queue.state.close(queue.now);
    queue.complete_storing();
    assert_eq!(queue.sent(), "3 Accept");
    queue.acknowledged(AckResult::Done);
    assert!(queue.state.is_drained());
    assert_eq!(queue.log[&key(1)].state, EntryState::Waiting);
    assert!(queue.log[&key(3)].is_open_with(receipts[2]));
}

#[test]
fn a_queue_that_ends_delivers_what_is_on_its_way() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.receive(2, 1);
    assert_eq!(queue.expect_fetch(0).max_messages, 2);
    queue.state.drain(queue.now);
    assert_eq!(queue.responses(), []);
    assert!(!queue.state.is_drained());
    queue.fetched(0, vec![acquired(3, 1)]);
    assert_eq!(queue.responses(), [(1, vec![3]), (2, vec![])]);
    // If the broker is lost, nobody waits for its response.
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.state.drain(queue.now);
    queue.state.broker_lost(BrokerId(0), queue.now);
    assert_eq!(queue.responses(), [(1, vec![])]);
    assert!(queue.state.is_drained());
}

#[test]
fn a_queue_that_ends_waits_for_acknowledgements_in_the_log() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.finish(receipt, Action::Acknowledge);
    queue.state.broker_lost(BrokerId(0), queue.now);
    queue.state.close(queue.now);
    assert!(!queue.state.is_drained());
    queue.write_log();
    assert!(queue.state.is_drained());
    assert_eq!(queue.outcomes(), [Outcome::Confirmed]);
}
