//! These tests check the positions of a member after responses, seeks and rebalances.

mod cursors;
mod deleted_records;
mod partitions;
mod responses;

use sluice_types::Partition;

use super::*;

fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "t".parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

fn offset(number: i64) -> Offset {
    Offset::new(number).unwrap()
}

fn offsets(entries: &[(i32, i64)]) -> Offsets {
    entries
        .iter()
        .map(|(partition, number)| (topic_partition(*partition), offset(*number)))
        .collect()
}

/// Creates a session that has held partitions 0 and 1 since generation 3, each at offset 10.
fn state() -> SubscriptionState {
    let topic = "t".parse().unwrap();
    let creation_stamp = CreationStamp::from_number(1);
    let mut state = SubscriptionState::new(creation_stamp, [&topic], SeekSeq::NONE);
    state.assign(&offsets(&[(0, 10), (1, 10)]), 3, true);
    state
}

/// Builds a response with the records of partition 0 before `end`, and returns its number.
fn response_up_to(state: &mut SubscriptionState, end: i64) -> u64 {
    let index = state.partition_index("t", 0).unwrap();
    for number in state
        .fetch_positions()
        .get(&topic_partition(0))
        .unwrap()
        .get()..end
    {
        assert!(state.accept_record(index, offset(number)));
        state.add_to_response(index, offset(number));
    }
    state.begin_delivery()
}

#[track_caller]
fn check_position(state: &SubscriptionState, expected: i64) {
    assert_eq!(
        state.positions().get(&topic_partition(0)),
        Some(&offset(expected))
    );
}
