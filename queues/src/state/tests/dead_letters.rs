//! Tests messages that become dead letters.

use super::*;
use crate::DeadLetterReason;

// INV-302
#[test]
fn a_message_is_done_only_when_its_dead_letter_is_written() {
    let mut queue = QueueFixture::new(1, 5);
    let receipt = queue.deliver(&[3], 1)[0];
    queue.finish(receipt, Action::Reject);
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(
        (letter.message.offset.get(), letter.reason),
        (3, DeadLetterReason::Rejected)
    );
    assert!(queue.state.next_letter().is_none());
    queue
        .state
        .letter_written(letter.key, Err("no right".to_owned()), queue.now);
    let status = queue.state.status(queue.now);
    assert_eq!(status.unwritten_letters, 1);
    assert_eq!(status.letter_problem.as_deref(), Some("no right"));
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    queue.advance(SECOND);
    let letter = queue.state.next_letter().unwrap();
    queue.state.letter_written(letter.key, Ok(()), queue.now);
    let status = queue.state.status(queue.now);
    assert_eq!((status.unwritten_letters, status.letter_problem), (0, None));
    assert_eq!(queue.sent(), "3 Accept");
    assert_eq!(queue.outcomes(), []);
    queue.acknowledged(AckResult::Done);
    assert_eq!(queue.outcomes(), [Outcome::Confirmed]);
}

#[test]
fn a_rejected_message_that_was_released_is_not_reported_as_rejected() {
    let mut queue = QueueFixture::new(1, 5);
    let receipt = queue.deliver(&[3], 1)[0];
    queue.finish(receipt, Action::Reject);
    queue.state.close();
    assert_eq!(queue.sent(), "3 Release");
    queue.acknowledged(AckResult::Done);
    queue.finish(receipt, Action::Reject);
    assert_eq!(queue.outcomes(), [Outcome::NotConfirmed; 2]);
}

// INV-302
#[test]
fn a_message_that_kafka_drops_before_its_dead_letter_is_written_is_reported() {
    let mut queue = QueueFixture::new(1, 5);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    let counts = [DELIVERY_LIMIT, DELIVERY_LIMIT, DELIVERY_LIMIT - 1];
    let messages = (3..).zip(counts);
    let messages = messages.map(|(offset, count)| acquired(offset, count));
    queue.fetched(0, messages.collect());
    let written = queue.state.next_letter().unwrap();
    assert_eq!(written.message.offset.get(), 3);
    queue.state.letter_written(written.key, Ok(()), queue.now);
    queue.state.broker_lost(BrokerId(0), queue.now);
    let dropped = queue.state.take_effects().dropped;
    let offsets: Vec<i64> = dropped.iter().map(|message| message.offset.get()).collect();
    assert_eq!(offsets, [4]);
}

// INV-305
#[test]
fn a_changed_configuration_takes_no_message_and_corrects_dead_letters() {
    let mut queue = QueueFixture::new(1, 5);
    let receipt = queue.deliver(&[3], 1)[0];
    // Kafka would drop this message if it were released.
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.fetched(0, vec![acquired(4, DELIVERY_LIMIT)]);
    let letter = queue.state.next_letter().unwrap();
    queue
        .state
        .letter_written(letter.key, Err("no right".to_owned()), queue.now);
    assert!(queue.state.next_letter().is_none());
    queue.state.take_effects();

    queue.state.configure(&spec(1, "others"));
    assert!(queue.state.take_effects().has_work);
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(letter.message.offset.get(), 4);
    assert_eq!(letter.topic.as_str(), "others");
    queue.state.letter_written(letter.key, Ok(()), queue.now);
    assert_eq!(queue.sent(), "4 Accept");
    queue.acknowledged(AckResult::Done);
    // The client still has its message, which is not delivered a second time now.
    queue.finish(receipt, Action::Release(Duration::ZERO));
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(letter.message.offset.get(), 3);
    assert_eq!(letter.reason, DeadLetterReason::MaxDeliveries);
}

#[test]
fn the_last_delivery_ends_as_a_dead_letter() {
    let mut queue = QueueFixture::new(1, 2);
    // The client releases it.
    let receipt = queue.deliver(&[3], 2)[0];
    queue.finish(receipt, Action::Release(Duration::ZERO));
    assert_eq!(
        queue.state.next_letter().unwrap().reason,
        DeadLetterReason::MaxDeliveries
    );
    // Its time ends.
    queue.deliver(&[4], 2);
    queue.hold(MINUTE);
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(letter.message.offset.get(), 4);
}

// INV-306
#[test]
fn an_interrupted_delivery_is_not_the_last_one() {
    let mut queue = QueueFixture::new(1, 2);
    // Its node was lost when a client had the message for the second time.
    let receipt = queue.deliver(&[3], 3)[0];
    queue.finish(receipt, Action::Release(Duration::ZERO));
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(letter.reason, DeadLetterReason::MaxDeliveries);
    // Kafka would soon drop this one.
    queue.receive(1, 1);
    queue.expect_fetch(0);
    let too_often = u16::from(QueueSpec::MAX_DELIVERIES) + 1;
    queue.fetched(0, vec![acquired(4, too_often)]);
    assert_eq!(queue.answers(), []);
    let letter = queue.state.next_letter().unwrap();
    assert_eq!(letter.message.offset.get(), 4);
}

// INV-306
#[test]
fn a_message_that_no_client_got_is_not_given_up() {
    let mut queue = QueueFixture::new(1, 2);
    let receipts = queue.deliver(&[3], 2);
    queue.state.return_unread(&receipts, queue.now);
    queue.advance(SECOND);
    assert_eq!(queue.sent(), "3 Release");
    assert!(queue.state.next_letter().is_none());
}

#[test]
fn a_batch_that_cannot_be_read_ends_as_dead_letters() {
    let mut queue = QueueFixture::new(1, 2);
    let unreadable = |delivery_count| AcquiredOffset {
        content: AcquiredContent::Unreadable,
        ..acquired(3, delivery_count)
    };
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.fetched(0, vec![unreadable(1)]);
    queue.advance(SECOND);
    assert_eq!(queue.sent(), "3 Release");
    queue.acknowledged(AckResult::Done);
    queue.expect_fetch(0);
    queue.fetched(0, vec![unreadable(2)]);
    queue.advance(SECOND);
    assert_eq!(
        queue.state.next_letter().unwrap().reason,
        DeadLetterReason::Unreadable
    );
    assert_eq!(queue.answers(), []);
}
