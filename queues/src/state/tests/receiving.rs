//! Tests which messages a request gets, and when it ends.

use super::*;
use crate::state::broker::{IDLE_WAIT, LATE_RESPONSE_TIME, RESPONSE_TIME};

#[test]
fn messages_are_spread_over_the_waiting_requests_in_order() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 10);
    queue.receive(2, 1);
    queue.receive(3, 10);
    assert_eq!(queue.expect_fetch(0).max_messages, 21);
    queue.fetched(0, (0..5).map(|offset| acquired(offset, 1)).collect());
    let expected = [(1, vec![0, 1]), (2, vec![2]), (3, vec![3, 4])];
    assert_eq!(queue.responses(), expected);
}

#[test]
fn a_response_has_at_least_one_message_and_not_too_many_bytes() {
    let mut queue = QueueFixture::new(1);
    // A small message counts as 700 bytes.
    for (client, max_bytes) in [(1, 100_u64), (2, 1_500)] {
        let request = Receive {
            response_limit: Arc::new(max_bytes),
            ..queue.request(3)
        };
        queue.state.receive(request, client, queue.now).unwrap();
    }
    queue.expect_fetch(0);
    queue.fetched(0, (0..6).map(|offset| acquired(offset, 1)).collect());
    assert_eq!(queue.responses(), [(1, vec![0]), (2, vec![1, 2])]);
    // The next request gets the others.
    queue.receive(3, 10);
    assert_eq!(queue.responses(), [(3, vec![3, 4, 5])]);
}

#[test]
fn unread_messages_go_to_the_next_request() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.start_sending(&[3, 4]);
    queue.state.return_unread(&receipts, queue.now);
    queue.receive(1, 1);
    assert_eq!(queue.responses(), [(1, vec![3])]);
    // Nobody wants the other one. Other members of the group may.
    queue.advance(SECOND);
    queue.complete_storing();
    assert_eq!(queue.sent(), "4 Accept");
    let entry = &queue.log[&key(4)];
    assert_eq!((&entry.state, entry.deliveries), (&EntryState::Waiting, 0));
}

#[test]
fn a_request_ends_when_all_brokers_had_no_message() {
    let mut queue = QueueFixture::new(2);
    let request = Receive {
        wait_until: queue.now,
        ..queue.request(1)
    };
    queue.state.receive(request, 1, queue.now).unwrap();
    queue.advance(Duration::ZERO);
    assert!(queue.expect_fetch(0).wait < IDLE_WAIT);
    queue.fetched(0, Vec::new());
    assert_eq!(queue.responses(), []);
    queue.expect_fetch(1);
    queue.fetched(1, Vec::new());
    assert_eq!(queue.responses(), [(1, vec![])]);
}

#[test]
fn a_request_that_does_not_wait_is_not_delayed_by_one_that_does() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    assert_eq!(queue.expect_fetch(0).wait, IDLE_WAIT);
    queue.receive_within(2, 1, Duration::ZERO);
    queue.advance(RESPONSE_TIME);
    assert_eq!(queue.responses(), [(2, vec![])]);
    // This one comes between two fetches.
    queue.fetched(0, Vec::new());
    queue.receive_within(3, 1, Duration::ZERO);
    queue.advance(Duration::ZERO);
    assert_eq!(queue.expect_fetch(0).wait, IDLE_WAIT);
    queue.advance(RESPONSE_TIME);
    assert_eq!(queue.responses(), [(3, vec![])]);
}

#[test]
fn a_request_waits_a_moment_for_a_late_response() {
    let mut queue = QueueFixture::new(1);
    queue.receive_within(1, 1, SECOND);
    queue.expect_fetch(0);
    queue.advance(SECOND);
    assert_eq!(queue.responses(), []);
    queue.fetched(0, vec![acquired(3, 1)]);
    assert_eq!(queue.responses(), [(1, vec![3])]);
    // The broker is frozen.
    queue.receive_within(2, 1, SECOND);
    queue.expect_fetch(0);
    queue.advance(SECOND + LATE_RESPONSE_TIME);
    assert_eq!(queue.responses(), [(2, vec![])]);
    queue.receive_within(3, 1, Duration::ZERO);
    queue.advance(LATE_RESPONSE_TIME);
    assert_eq!(queue.responses(), [(3, vec![])]);
}

#[test]
fn a_request_without_a_broker_ends_with_the_reason() {
    let mut queue = QueueFixture::new(1);
    queue.state.broker_lost(BrokerId(0), queue.now);
    queue
        .state
        .set_problem(Error::KafkaUnavailable("no broker".to_owned()), queue.now);
    queue.receive(1, 1);
    queue.advance(Duration::from_secs(20));
    assert_eq!(queue.responses(), []);
    queue.advance(Duration::from_secs(5));
    let (_, response) = queue.state.take_effects().responses.pop().unwrap();
    assert_eq!(
        response,
        Err(Error::KafkaUnavailable("no broker".to_owned()))
    );
    // If somebody must act first, nobody waits.
    queue.receive(2, 1);
    queue.state.set_problem(Error::GroupFull, queue.now);
    queue.receive(3, 1);
    let responses = queue.state.take_effects().responses;
    assert_eq!(
        responses,
        [(2, Err(Error::GroupFull)), (3, Err(Error::GroupFull))]
    );
}

#[test]
fn a_frozen_node_does_not_deliver_messages_of_others() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    queue.now += LOCK;
    queue.fetched(0, vec![acquired(3, 1)]);
    assert_eq!(queue.responses(), []);
    assert_eq!(queue.state.held_bytes(), 0);
}
