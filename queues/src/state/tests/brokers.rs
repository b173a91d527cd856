//! Tests lost connections to brokers, and partitions that move.

use super::*;
use crate::kafka::PartitionFault;

// INV-303
#[test]
fn a_lost_connection_ends_all_deliveries() {
    let mut queue = QueueFixture::new(2);
    let receipts = queue.deliver(&[3, 4, 5]);
    queue.finish(receipts[0], Action::Acknowledge);
    assert_eq!(queue.sent(), "3 Accept");
    queue.finish(receipts[1], Action::Acknowledge);
    queue.state.broker_lost(BrokerId(0), queue.now);
    queue.write_log();
    assert_eq!(queue.outcomes(), [Outcome::Confirmed; 2]);
    queue.finish(receipts[2], Action::Acknowledge);
    assert_eq!(queue.outcomes(), [Outcome::Expired]);
    assert_eq!(queue.state.held_bytes(), 0);
}

#[test]
fn a_partition_that_moves_takes_its_messages_along() {
    let mut queue = QueueFixture::new(2);
    let receipts = queue.deliver(&[3, 4]);
    queue.finish(receipts[0], Action::Acknowledge);
    // Outdated metadata changes nothing.
    queue
        .state
        .set_leaders(BTreeMap::from([(partition(0), leader(1, 0))]));
    assert_eq!(queue.state.status(queue.now).open, 1);
    queue
        .state
        .set_leaders(BTreeMap::from([(partition(0), leader(1, 2))]));
    queue.write_log();
    assert_eq!(queue.outcomes(), [Outcome::Confirmed]);
    assert_eq!(queue.state.status(queue.now).open, 0);
    assert_eq!(queue.step(0), BrokerStep::Leave);
    queue.receive(1, 1);
    let BrokerStep::Fetch(partitions, _) = queue.step(1) else {
        panic!("broker 1 is not asked");
    };
    assert_eq!(partitions.len(), 2);
}

#[test]
fn a_topic_that_was_created_again_replaces_the_old_one() {
    let mut queue = QueueFixture::new(1);
    queue.deliver(&[3]);
    let new = PartitionKey {
        topic: TopicId::new(8).unwrap(),
        ..partition(0)
    };
    queue
        .state
        .set_leaders(BTreeMap::from([(new, leader(0, 0))]));
    assert_eq!(queue.state.status(queue.now).open, 0);
    queue.receive(1, 1);
    let BrokerStep::Fetch(partitions, _) = queue.step(0) else {
        panic!("the new topic is not read");
    };
    assert_eq!(*partitions, [new].into());
}

#[test]
fn a_broker_that_has_lost_a_partition_is_not_asked_for_it() {
    let mut queue = QueueFixture::new(1);
    queue.receive(1, 1);
    queue.expect_fetch(0);
    let partition = FetchedPartition {
        key: partition(0),
        offsets: Vec::new(),
        first_epoch: None,
        fault: Some(PartitionFault::Moved),
    };
    let response = FetchResponse {
        lock: LOCK,
        partitions: vec![partition],
    };
    queue.state.fetched(BrokerId(0), response, queue.now);
    assert!(queue.state.take_effects().has_moved_partitions);
    queue.advance(SECOND);
    assert_eq!(queue.step(0), BrokerStep::Leave);
}
