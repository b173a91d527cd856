//! Tests when a broker is asked for messages, and for how many.

use super::*;
use crate::kafka::PartitionFault;
use crate::state::broker::{BUSY_WAIT, IDLE_WAIT, RESPONSE_TIME};

#[test]
fn a_broker_waits_only_as_long_as_acknowledgements_can_wait() {
    let mut queue = QueueFixture::new(1);
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    queue.receive(1, 1);
    assert_eq!(queue.expect_fetch(0).wait, IDLE_WAIT);
    queue.fetched(0, vec![acquired(0, 1)]);
    queue.receive(2, 1);
    assert_eq!(queue.expect_fetch(0).wait, BUSY_WAIT);
}

#[test]
fn an_acknowledgement_does_not_wait_for_new_messages() {
    let mut queue = QueueFixture::new(1);
    let receipts = queue.deliver(&[3, 4]);
    queue.finish(receipts[0], Action::Acknowledge);
    assert_eq!(queue.sent(), "3 Accept");
    queue.finish(receipts[1], Action::Acknowledge);
    queue.receive(1, 1);
    queue.acknowledged(AckResult::Done);
    // Now it is the turn of a fetch.
    assert_eq!(queue.expect_fetch(0).wait, BUSY_WAIT);
}

#[test]
fn brokers_are_not_asked_for_more_than_clients_want() {
    let mut queue = QueueFixture::new(2);
    queue.receive(1, 1);
    assert!(matches!(queue.step(1), BrokerStep::Wait(Some(_))));
    assert_eq!(queue.expect_fetch(0).max_messages, 1);
    assert!(matches!(queue.step(1), BrokerStep::Wait(Some(_))));
    // Broker 0 has no message, otherwise it would have responded.
    queue.advance(BUSY_WAIT);
    assert_eq!(queue.expect_fetch(1).max_messages, 1);
    queue.fetched(1, vec![acquired(0, 1)]);
    assert_eq!(queue.responses(), [(1, vec![0])]);

    // Both get a share if several clients want one message each.
    queue.fetched(0, Vec::new());
    for client in 2..7 {
        queue.receive(client, 1);
    }
    assert_eq!(queue.expect_fetch(0).max_messages, 3);
    assert_eq!(queue.expect_fetch(1).max_messages, 2);
}

#[test]
fn few_messages_are_delivered_in_vain() {
    let mut queue = QueueFixture::new(2);
    queue.receive(1, 10);
    assert!(matches!(queue.step(1), BrokerStep::Wait(Some(_))));
    assert_eq!(queue.expect_fetch(0).max_messages, 10);
    assert!(matches!(queue.step(1), BrokerStep::Wait(Some(_))));
    // Both brokers respond late.
    queue.advance(BUSY_WAIT);
    queue.expect_fetch(1);
    queue.fetched(0, vec![acquired(0, 1)]);
    queue.fetched(1, vec![acquired(0, 1)]);
    assert_eq!(queue.responses(), [(1, vec![0])]);
    // No client has seen the message of broker 1. So that one is asked first now.
    queue.advance(SECOND);
    queue.receive(2, 10);
    assert!(matches!(queue.step(0), BrokerStep::Wait(Some(_))));
}

#[test]
fn the_response_of_a_broker_comes_before_the_last_request_ends() {
    let mut queue = QueueFixture::new(1);
    queue.receive_within(1, 1, SECOND / 4);
    queue.receive_within(2, 1, SECOND / 2);
    let wait = queue.expect_fetch(0).wait;
    assert_eq!(wait, SECOND / 2 - RESPONSE_TIME);
    queue.advance(wait);
    assert_eq!(queue.responses(), [(1, vec![])]);
    queue.fetched(0, Vec::new());
    // A message would come too late now.
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    queue.advance(RESPONSE_TIME);
    assert_eq!(queue.responses(), [(2, vec![])]);
}

#[test]
fn at_the_end_only_those_brokers_are_asked_that_may_have_messages() {
    let mut queue = QueueFixture::new(2);
    queue.receive_within(1, 1, SECOND);
    queue.receive_within(2, 10, SECOND);
    queue.expect_fetch(0);
    queue.advance(RESPONSE_TIME);
    queue.expect_fetch(1);
    queue.advance(SECOND - RESPONSE_TIME * 2);
    queue.fetched(0, Vec::new());
    queue.fetched(1, vec![acquired(0, 1)]);
    assert_eq!(queue.responses(), [(1, vec![0])]);
    // Broker 0 has nothing, so broker 1 does not have to wait for its turn.
    assert_eq!(queue.step(0), BrokerStep::Wait(None));
    assert_eq!(queue.expect_fetch(1).wait, RESPONSE_TIME);
}

#[test]
fn a_problem_of_one_partition_does_not_hold_back_others() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.receive(2, 1);
    queue.expect_fetch(0);
    let denied = Error::AccessDenied("no right".to_owned());
    let forbidden = FetchedPartition {
        key: partition(1),
        offsets: Vec::new(),
        first_epoch: None,
        fault: Some(PartitionFault::Failed(denied.clone())),
    };
    let readable = FetchedPartition {
        key: partition(0),
        offsets: vec![acquired(3, 1)],
        first_epoch: None,
        fault: None,
    };
    let response = FetchResponse {
        lock: LOCK,
        partitions: vec![forbidden, readable],
    };
    queue.state.fetched(BrokerId(0), response, queue.now);
    let responses = queue.state.take_effects().responses;
    let [(1, Ok(messages)), (2, Err(error))] = responses.as_slice() else {
        panic!("{responses:?}");
    };
    assert_eq!((messages.len(), error), (1, &denied));
}

#[test]
fn the_error_of_a_partition_is_logged_rarely_and_shown_until_it_is_old() {
    let mut queue = QueueFixture::new(1);
    let error = Error::PartitionUnavailable {
        partition: sluice_types::TopicPartition {
            topic: "jobs".parse().unwrap(),
            partition: partition(0).partition,
        },
        kafka_error: "KafkaStorageError".to_owned(),
    };
    let start = queue.now;
    let after = |seconds| start + Duration::from_secs(seconds);
    for (seconds, is_logged) in [(0, true), (29, false), (30, true)] {
        queue.state.set_problem(error.clone(), after(seconds));
        let logged = queue.state.take_effects().partition_error;
        assert_eq!(logged.is_some(), is_logged, "after {seconds} s");
    }
    let shown = |seconds| queue.state.status(after(seconds)).partition_error;
    assert_eq!((shown(89), shown(90)), (Some(error.to_string()), None));
}
