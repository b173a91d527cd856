//! Tests what clients do with their messages.

use super::*;

#[test]
fn a_message_is_done_when_kafka_has_confirmed_it() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.deliver(&[3, 4, 5]);
    queue.finish(receipts[0], Action::Acknowledge);
    queue.finish(receipts[1], Action::Acknowledge);
    assert_eq!(queue.sent(), "3 Accept, 4 Accept");
    // The next one waits until the response has come.
    queue.finish(receipts[2], Action::Acknowledge);
    assert_eq!(queue.outcomes(), []);
    queue.acknowledged(AckResult::Done);
    assert_eq!(queue.outcomes(), [Outcome::Confirmed; 2]);
    assert_eq!(queue.sent(), "5 Accept");
}

#[test]
fn a_repeated_acknowledgement_has_the_outcome_of_the_first_one() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.finish(receipt, Action::Acknowledge);
    queue.finish(receipt, Action::Acknowledge);
    assert_eq!(queue.sent(), "3 Accept");
    queue.acknowledged(AckResult::Done);
    queue.write_log();
    queue.finish(receipt, Action::Acknowledge);
    assert_eq!(queue.outcomes(), [Outcome::Confirmed; 3]);
    // Another request has no effect.
    queue.finish(receipt, Action::Extend(MINUTE));
    assert_eq!(queue.outcomes(), [Outcome::Expired]);
}

#[test]
fn a_refused_acknowledgement_does_not_spoil_others() {
    let mut queue = QueueFixture::new(1);
    for receipt in queue.deliver(&[0, 1, 2, 3]) {
        queue.finish(receipt, Action::Acknowledge);
    }
    let mut outcomes = Vec::new();
    queue.claim_elsewhere(2);
    while let BrokerStep::Acknowledge(partitions) = queue.step(0) {
        let offsets: Vec<i64> = partitions[0]
            .acks
            .iter()
            .map(|(offset, _)| *offset)
            .collect();
        let result = match offsets.contains(&2) {
            true => AckResult::Refused,
            false => AckResult::Done,
        };
        queue.acknowledged(result);
        queue.write_log();
        let count = |outcome| (offsets.clone(), outcome);
        outcomes.extend(queue.outcomes().into_iter().map(count));
    }
    let expected = [
        (vec![0, 1], Outcome::Confirmed),
        (vec![0, 1], Outcome::Confirmed),
        (vec![2], Outcome::Expired),
        (vec![3], Outcome::Confirmed),
    ];
    assert_eq!(outcomes, expected);
}

#[test]
fn an_acknowledgement_that_fails_is_sent_again() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.deliver(&[3, 4]);
    queue.finish(receipts[0], Action::Acknowledge);
    queue.sent();
    queue.acknowledged(AckResult::Failed);
    assert!(matches!(queue.step(0), BrokerStep::Wait(Some(_))));
    queue.advance(SECOND);
    assert_eq!(queue.sent(), "3 Accept");
    queue.acknowledged(AckResult::Failed);
    // When Kafka's lock has ended, it may have been stored or not.
    queue.advance(LOCK);
    queue.step(0);
    queue.write_log();
    assert_eq!(queue.log[&key(3)].state, EntryState::Acknowledged);
    assert_eq!(queue.outcomes(), [Outcome::Confirmed]);
}

#[test]
fn an_acknowledgement_that_may_be_stored_is_not_reported_as_expired() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.deliver(&[3]);
    queue.finish(receipts[0], Action::Acknowledge);
    queue.sent();
    queue.state.broker_lost(BrokerId(0), queue.now);
    queue.state.broker_connected(BrokerId(0));
    queue.state.effects.log_acks.pop().unwrap();
    queue
        .state
        .acknowledged_in_log(receipts[0], Outcome::NotConfirmed, queue.now);
    assert_eq!(queue.outcomes(), [Outcome::NotConfirmed]);

    // It is remembered for longer than those that are confirmed.
    queue.advance(2 * MINUTE);
    let other = queue.deliver(&[4])[0];
    queue.finish(other, Action::Acknowledge);
    queue.sent();
    queue.acknowledged(AckResult::Done);
    queue.finish(receipts[0], Action::Acknowledge);
    queue.write_log();
    assert_eq!(queue.outcomes(), [Outcome::Confirmed; 2]);
}

#[test]
fn a_frozen_node_does_not_acknowledge_messages_of_others() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.deliver(&[3, 4]);
    queue.finish(receipts[0], Action::Acknowledge);
    queue.now += LOCK;
    queue.finish(receipts[1], Action::Acknowledge);
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    queue.claim_elsewhere(3);
    queue.write_log();
    assert_eq!(queue.outcomes(), [Outcome::Expired; 2]);
}

/// Otherwise, the client would repeat its request until its own time is over.
#[test]
fn an_acknowledgement_that_came_too_late_is_also_expired_when_it_is_repeated() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.finish(receipt, Action::Acknowledge);
    // The process is frozen before it can send the acknowledgement.
    queue.now += LOCK;
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    queue.claim_elsewhere(3);
    queue.write_log();
    queue.finish(receipt, Action::Acknowledge);
    assert_eq!(queue.outcomes(), [Outcome::Expired; 2]);
}
