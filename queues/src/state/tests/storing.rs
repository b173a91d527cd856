//! Tests messages that move to the delivery log, and come from it.

use super::*;

#[test]
fn a_long_job_leaves_the_share_group_and_stays_with_its_client() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.start_sending(&[3])[0];
    // The client's time does not run while it receives the response.
    queue.advance(SECOND);
    queue.state.sent(&[receipt], queue.now);
    let end = later(queue.rules().now, MINUTE);
    queue.advance(OPEN_TIME);
    queue.complete_storing();
    assert_eq!(queue.sent(), "3 Accept");
    let entry = &queue.log[&key(3)];
    assert!(entry.is_open_with(receipt));
    assert_eq!((entry.deliveries, entry.due), (1, end));
    assert_eq!(queue.state.held_bytes(), 0);
}

#[test]
fn a_message_leaves_the_share_group_while_a_slow_client_receives_it() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.start_sending(&[3, 4]);
    queue.advance(LOCK / 3);
    assert_eq!(queue.sent(), "3 Renew, 4 Renew");
    queue.acknowledged(AckResult::Done);
    // The share group alone cannot finish a message whose claim is being written.
    queue.finish(receipts[0], Action::Acknowledge);
    queue.write_log();
    assert_eq!(queue.sent(), "3 Renew, 4 Accept");
    queue.acknowledged(AckResult::Done);
    queue.write_log();
    assert_eq!(queue.log[&key(3)].state, EntryState::Acknowledged);
    assert_eq!(queue.log[&key(4)].deliveries, 0);

    queue.finish(receipts[1], Action::Acknowledge);
    queue.write_log();
    assert_eq!(queue.outcomes(), [Outcome::Confirmed; 2]);
    assert_eq!(queue.log[&key(4)].state, EntryState::Acknowledged);
}

#[test]
fn a_message_stays_in_the_share_group_until_its_entry_is_written() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.finish(receipt, Action::release(MINUTE));
    assert_eq!(queue.sent(), "3 Renew");
    queue.acknowledged(AckResult::Done);
    let store = queue.state.effects.stores.pop().unwrap();
    queue.state.stored(&store, Outcome::NotConfirmed, queue.now);
    assert_eq!(queue.outcomes(), [Outcome::NotConfirmed]);
    queue.complete_storing();
    assert_eq!(queue.sent(), "3 Accept");
    assert_eq!(queue.log[&key(3)].due, later(queue.rules().now, MINUTE));
}

/// Another member may have finished the message, and the entry would bring it back.
#[test]
fn no_entry_is_written_for_a_lost_lock_if_the_log_has_forgotten_entries_since() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.advance(SECOND);
    queue.complete_since = queue.rules().now;
    queue.finish(receipt, Action::Reject(None));
    assert_eq!(queue.sent(), "3 Renew");
    queue.acknowledged(AckResult::Refused);
    queue.write_log();
    assert!(queue.log.is_empty());
    assert_eq!(queue.outcomes(), [Outcome::Expired]);
}

#[test]
fn an_action_that_comes_while_the_entry_is_written_goes_to_the_log() {
    let mut queue = QueueFixture::new(1);
    let receipt = queue.deliver(&[3])[0];
    queue.advance(OPEN_TIME);
    queue.finish(receipt, Action::Acknowledge);
    assert_eq!(queue.state.effects.for_log, []);
    queue.complete_storing();
    assert_eq!(
        queue.state.effects.for_log,
        [(receipt, Action::Acknowledge, 0)]
    );
}

#[test]
fn deliveries_by_kafka_do_not_count() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.fetched(0, vec![acquired(3, 9)]);
    assert_eq!(queue.responses(), []);
    queue.complete_storing();
    // A client of another member may have it.
    queue.claim(6);
    assert_eq!(queue.responses(), []);
    queue.advance(SECOND);
    queue.claim(7);
    let (_, response) = queue.state.take_effects().responses.remove(0);
    assert_eq!(response.unwrap()[0].1.delivery_count, 1);
}

#[test]
fn due_messages_come_before_new_ones_but_do_not_stop_them() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 4);
    assert_eq!(queue.state.expect_claims(true, queue.now), 4);
    assert_eq!(queue.step(0), BrokerStep::Wait(Some(queue.now + SECOND)));
    queue.advance(SECOND);
    queue.expect_fetch(0);
}

#[test]
fn the_log_decides_about_messages_that_an_earlier_leader_may_have_delivered() {
    let mut queue = QueueFixture::new(1);
    queue.written_in_epoch = 0;
    queue.receive(1, 3);
    queue.expect_fetch(0);
    queue.fetched(0, [3, 4, 10_003].map(|offset| acquired(offset, 1)).into());
    assert_eq!(queue.responses(), [(1, vec![10_003])]);

    // The member that had a message from the earlier leader was faster.
    let now = queue.rules().now;
    let done = Entry::new("jobs".parse().unwrap(), now).with(EntryState::Acknowledged, now);
    queue.log.insert(key(3), done);
    queue.complete_storing();
    queue.advance(SECOND);
    queue.receive(2, 3);
    queue.claim(1);
    assert_eq!(queue.responses(), [(2, vec![4])]);
}

#[test]
fn fetches_grow_while_they_return_only_delayed_messages() {
    let mut queue = QueueFixture::new(1);
    let due = later(queue.rules().now, MINUTE);
    queue.receive(1, 1);
    let (mut next, mut sizes) = (0, Vec::new());
    while next < 1_000 {
        let size = queue.expect_fetch(0).max_messages as i64;
        let delayed = (next..next + size).map(|offset| AcquiredOffset {
            content: AcquiredContent::Delayed(due),
            ..acquired(offset, 1)
        });
        queue.fetched(0, delayed.collect());
        queue.complete_storing();
        next += size;
        sizes.push(size);
    }
    assert_eq!(sizes, [1, 3, 7, 15, 31, 63, 127, 255, 501]);
    assert!(
        queue
            .log
            .values()
            .all(|entry| (entry.due, entry.deliveries) == (due, 0))
    );
    queue.expect_fetch(0);
    queue.fetched(0, vec![acquired(next, 1)]);
    assert_eq!(queue.responses(), [(1, vec![next])]);
    assert_eq!(queue.state.brokers[&BrokerId(0)].read_ahead, 0);
}

#[test]
fn a_purge_takes_held_and_returned_messages_away() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.start_sending(&[3, 4]);
    queue.state.return_unread(&receipts[1..], queue.now);
    for purged in queue.state.unstored() {
        queue.state.discard(purged);
    }
    assert_eq!(queue.sent(), "3 Accept, 4 Accept");
    queue.state.return_unread(&receipts[..1], queue.now);
    queue.receive(1, 2);
    assert_eq!(queue.responses(), []);
    assert_eq!(queue.state.held_bytes(), 0);
}
