//! Tests clients that could not reach this node, because it was frozen or cut off from its cluster.

use super::*;

// INV-308
#[test]
fn clients_can_still_finish_their_messages_when_a_frozen_node_continues() {
    // Their time ends early in the freeze, just before its end, or just after it.
    for left in [1_000, 2_900, 3_100] {
        let mut queue = QueueFixture::new(1, 1);
        let receipts = queue.deliver(&[3, 4], 1);
        queue.hold(MINUTE - Duration::from_millis(left));
        // Kafka's locks do not end.
        queue.now += SECOND * 3;
        queue.state.tick(queue.now);
        queue.advance(SECOND);
        assert!(queue.state.next_letter().is_none(), "{left}");
        queue.finish(receipts[0], Action::Acknowledge);
        queue.hold(SECOND * 3);
        assert!(queue.state.next_letter().is_none(), "{left}");
        assert_eq!(queue.outcomes(), [Outcome::Confirmed], "{left}");
        // The other client has failed.
        queue.hold(SECOND);
        let letter = queue.state.next_letter().unwrap();
        assert_eq!(letter.message.offset.get(), 4, "{left}");
    }
}

// INV-308
#[test]
fn a_client_can_also_finish_its_message_after_a_freeze_of_less_than_a_second() {
    // The freeze begins just after a check, or just before one.
    for left in [10, 490] {
        let mut queue = QueueFixture::new(1, 1);
        let receipt = queue.deliver(&[3], 1)[0];
        queue.hold(MINUTE - Duration::from_millis(left));
        queue.now += Duration::from_millis(760);
        queue.state.tick(queue.now);
        assert!(queue.state.next_letter().is_none(), "{left}");
        queue.finish(receipt, Action::Acknowledge);
        assert_eq!(queue.sent(), "3 Accept", "{left}");
    }
}

// INV-301
#[test]
fn a_node_that_was_idle_does_not_count_as_frozen() {
    let mut queue = QueueFixture::new(1, 5);
    queue.advance(MINUTE);
    let request = Receive {
        visibility: SECOND,
        ..queue.request(1)
    };
    queue.state.receive(request, 0, queue.now).unwrap();
    queue.expect_fetch(0);
    queue.fetched(0, vec![acquired(3, 1)]);
    queue.advance(SECOND);
    assert_eq!(queue.sent(), "3 Release");
}

// INV-301
#[test]
fn a_node_that_is_frozen_again_and_again_keeps_a_message_for_an_hour_at_most() {
    let mut queue = QueueFixture::new(1, 5);
    queue.deliver(&[3], 1);
    let end = queue.now + MAX_HOLD;
    while queue.now < end {
        assert_eq!(queue.state.status(queue.now).open, 1);
        queue.now += SECOND * 4;
        queue.state.tick(queue.now);
        if let BrokerStep::Acknowledge(_) = queue.step(0) {
            queue.acknowledged(AckResult::Done);
        }
    }
    assert_eq!(queue.state.status(queue.now).open, 0);
}

// INV-306
#[test]
fn a_client_has_not_failed_if_the_node_is_cut_off_when_its_time_ends() {
    let mut queue = QueueFixture::new(1, 1);
    let receipts = queue.deliver(&[3, 4], 1);
    queue.hold(MINUTE - SECOND);
    queue.state.note_cut_off(queue.now);
    // This client reaches the node.
    queue.finish(receipts[1], Action::Release(Duration::ZERO));
    assert_eq!(queue.state.next_letter().unwrap().message.offset.get(), 4);
    queue.advance(SECOND);
    assert!(queue.state.next_letter().is_none());
    assert_eq!(queue.sent(), "3 Release, 4 Renew");
    queue.acknowledged(AckResult::Done);
    assert_eq!(queue.state.take_effects().timed_out, 1);

    // The node has been back in its cluster for long enough.
    queue.deliver(&[5], 1);
    queue.hold(MINUTE);
    assert_eq!(queue.state.next_letter().unwrap().message.offset.get(), 5);
}
