//! These tests run ops of a member without a Kafka consumer: they apply results as Kafka would give
//! them.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_runtime::BlockingPool;
use sluice_types::{
    AssignmentMode, CreationStamp, Offset, OffsetReset, Offsets, Partition, PartitionMap,
    Partitions, RecordHeaders, RecordRef, SeekSeq, TopicId, TopicPartition,
};
use tokio::time::advance;

use super::*;
use crate::client::LogBounds;
use crate::{Error, SessionMetadata};

const RETRY_DELAY: Duration = Duration::from_secs(1);
const AUTO_COMMIT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "t".parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

pub(super) fn offset(number: i64) -> Offset {
    Offset::new(number).unwrap()
}

/// Builds offsets from pairs of a partition number and an offset.
pub(super) fn offsets<const N: usize>(entries: [(i32, i64); N]) -> Offsets {
    entries
        .into_iter()
        .map(|(partition, number)| (topic_partition(partition), offset(number)))
        .collect()
}

pub(super) fn member(offset_reset: OffsetReset, starts: &Offsets) -> GroupMember<()> {
    let settings = MemberSettings {
        creation_stamp: CreationStamp::from_number(1),
        offset_reset,
        has_group: true,
        auto_commit_interval: Some(AUTO_COMMIT_INTERVAL),
    };
    let metadata = SessionMetadata {
        seek_seq: SeekSeq::NONE,
        start_overrides: PartitionMap::new(),
        mode: AssignmentMode::Subscribed,
        initial_partition_counts: BTreeMap::new(),
        known_topics: Default::default(),
        pending_handover: None,
    };
    let mut member = GroupMember::new(
        settings,
        &["t".parse().unwrap()],
        metadata,
        BlockingPool::new().unwrap(),
        None,
        tracing::Span::none(),
    );
    member.state.assign(starts, 1, true);
    member.status = AssignmentStatus::Assigned;
    member
}

fn queued(member: &mut GroupMember<()>) -> Vec<MemberOp> {
    std::iter::from_fn(|| member.ops.pop())
        .map(|op| match op {
            QueuedMemberOp::Member(op) => op,
            QueuedMemberOp::User(()) => panic!("no such op was queued"),
        })
        .collect()
}

fn bounds_fetched(member: &GroupMember<()>, known: &[i32]) -> MemberOpResult {
    let bounds = LogBounds {
        first: offset(10),
        end: offset(20),
    };
    MemberOpResult::BoundsFetched {
        suspects: member.state.partitions(),
        positions: member.state.fetch_positions(),
        bounds: known
            .iter()
            .map(|partition| (topic_partition(*partition), bounds))
            .collect(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_position_beyond_the_log_is_reset_after_a_commit() {
    let mut member = member(OffsetReset::Latest, &offsets([(0, 50), (1, 15), (2, 50)]));
    let effects = member.apply(bounds_fetched(&member, &[0, 1]));
    assert!(effects.refusal.is_none() && effects.commit.is_none());
    assert_eq!(
        queued(&mut member),
        [
            MemberOp::CommitStarts(offsets([(0, 20)])),
            // librdkafka may have stopped fetching partition 1 nevertheless.
            MemberOp::Reposition(offsets([(0, 20), (1, 15)])),
        ]
    );
    assert_eq!(member.state.positions(), offsets([(1, 15), (2, 50)]));
    // Kafka did not return the bounds of partition 2.
    advance(RETRY_DELAY).await;
    let again = Partitions::from_iter([topic_partition(2)]);
    assert_eq!(queued(&mut member), [MemberOp::ResetOutOfRange(again)]);
}

#[tokio::test]
async fn without_a_reset_a_position_outside_the_log_is_reported() {
    let mut member = member(OffsetReset::None, &offsets([(0, 50), (1, 15)]));
    member.apply(bounds_fetched(&member, &[0, 1]));
    assert_eq!(
        queued(&mut member),
        [MemberOp::Reposition(offsets([(1, 15)]))]
    );
    let (partition, details) = member.state.out_of_range().unwrap();
    assert_eq!(
        (partition, details.position),
        (&topic_partition(0), Some(offset(50)))
    );
}

#[tokio::test(start_paused = true)]
async fn a_partition_is_read_when_its_start_is_committed() {
    let starts = offsets([(0, 20), (1, 30)]);
    let mut member = member(OffsetReset::Latest, &starts);
    member.pause_until_committed(&starts.partitions());
    let effects = member.apply(MemberOpResult::StartsCommitted {
        starts,
        commit_result: CommitResult {
            committed: offsets([(0, 20)]),
            error: Some(Error::AccessDenied(crate::Denial::Other(
                "the group".to_owned(),
            ))),
            ..CommitResult::default()
        },
    });
    assert!(effects.refusal.is_some());
    assert_eq!(member.state.positions(), offsets([(0, 20)]));
    assert_eq!(queued(&mut member), [], "an operator must act first");
    advance(RETRY_DELAY).await;
    assert_eq!(
        queued(&mut member),
        [MemberOp::CommitStarts(offsets([(1, 30)]))]
    );
}

#[tokio::test]
async fn a_partition_without_a_leader_starts_when_it_has_one() {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5), (1, 0)]));
    let leaderless = Partitions::from_iter([topic_partition(1)]);
    member.pause_until_committed(&leaderless);
    assert_eq!(member.state.positions(), offsets([(0, 5)]));
    member.apply(MemberOpResult::StartsFound {
        partitions: leaderless,
        found: Ok(FoundStarts {
            starts: offsets([(1, 7)]),
            ..FoundStarts::default()
        }),
    });
    assert_eq!(member.state.positions(), offsets([(0, 5), (1, 7)]));
    assert_eq!(
        queued(&mut member),
        [MemberOp::Reposition(offsets([(1, 7)]))]
    );
}

#[tokio::test]
async fn the_start_in_a_recreated_topic_replaces_the_old_commit() {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 0)]));
    member.recreated_topics.insert("t".parse().unwrap());
    member.pause_until_committed(&member.state.partitions());
    member.apply(MemberOpResult::StartsFound {
        partitions: member.state.partitions(),
        found: Ok(FoundStarts {
            starts: offsets([(0, 3)]),
            ..FoundStarts::default()
        }),
    });
    assert_eq!(member.state.positions(), offsets([]), "it is not read yet");
    assert_eq!(
        queued(&mut member),
        [
            MemberOp::CommitStarts(offsets([(0, 3)])),
            MemberOp::Reposition(offsets([(0, 3)]))
        ]
    );
    assert!(member.recreated_topics.is_empty());
}

#[tokio::test]
async fn a_recreated_topic_is_remembered_until_its_partitions_are_assigned() {
    let mut member = member(OffsetReset::Earliest, &offsets([]));
    member.recreated_topics.insert("t".parse().unwrap());
    member.with_recreated(FoundStarts::default());
    assert_eq!(member.recreated_topics.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_seek_no_record_is_accepted_until_the_next_attempt() {
    let targets = offsets([(0, 5)]);
    let mut member = member(OffsetReset::Earliest, &targets);
    member.apply(MemberOpResult::Repositioned {
        targets: targets.clone(),
        result: Err(Error::KafkaTimeout),
    });
    assert!(!member.state.accept_record(0, offset(5)));
    assert!(
        !member.is_repositioning(),
        "rebalances are handled meanwhile"
    );
    assert_eq!(queued(&mut member), []);
    advance(RETRY_DELAY).await;
    assert_eq!(queued(&mut member), [MemberOp::Reposition(targets.clone())]);
    member.apply(MemberOpResult::Repositioned {
        targets,
        result: Ok(()),
    });
    assert!(member.state.accept_record(0, offset(5)));
}

#[tokio::test]
async fn the_records_of_a_lost_response_are_read_again() {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    assert!(member.state.accept_record(0, offset(5)));
    member.state.add_to_response(0, offset(5));
    let number = member.state.begin_delivery();
    member.complete_delivery(number, false);
    assert!(member.is_repositioning());
    assert_eq!(
        queued(&mut member),
        [MemberOp::Reposition(offsets([(0, 5)]))]
    );
}

/// Returns a member that has fetched the offsets 5 to 9, which have this value.
fn member_with_records(value: &[u8]) -> GroupMember<()> {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    for number in 5..10 {
        let record = RecordRef {
            topic: "t",
            partition: 0,
            offset: offset(number),
            timestamp: 0,
            key: None,
            value: Some(value),
            headers: RecordHeaders::empty(),
        };
        assert!(member.state.accept_record(0, record.offset));
        member.fetch_buffer.push(&topic_partition(0), &record);
    }
    member
}

/// Sends the next two records. Returns the number of the response, and their offsets and values.
fn respond(member: &mut GroupMember<()>) -> (u64, Vec<(i64, Vec<u8>)>) {
    let mut records = Vec::new();
    let mut take = |record: &RecordRef<'_>| {
        records.push((record.offset.get(), record.value.unwrap().to_vec()));
        DrainControl::Take
    };
    let buffer = &mut member.fetch_buffer;
    buffer.begin_response();
    buffer.drain_quantum(&mut member.state, 2, &mut take);
    (member.state.begin_delivery(), records)
}

#[tokio::test]
async fn a_small_response_comes_again_without_a_fetch_if_it_is_lost_or_its_poll_is_repeated() {
    let mut member = member_with_records(b"small");
    let start = member.state.delivered_cursor();
    let (number, first) = respond(&mut member);
    member.complete_delivery(number, false);
    let (number, again) = respond(&mut member);
    assert_eq!(again, first);

    member.complete_delivery(number, true);
    let seek_to = member.state.resume_after(&start);
    member.read_again(seek_to);
    let (number, again) = respond(&mut member);
    assert_eq!(again, first);
    assert!(queued(&mut member).is_empty());
    assert_eq!(member.state.fetch_positions(), offsets([(0, 10)]));

    // Only the latest response is kept.
    member.complete_delivery(number, true);
    respond(&mut member);
    let seek_to = member.state.resume_after(&start);
    member.read_again(seek_to);
    let refetch = MemberOp::Reposition(offsets([(0, 5)]));
    assert_eq!(queued(&mut member), [refetch]);
}

#[tokio::test]
async fn a_large_response_is_not_kept() {
    let mut member = member_with_records(&vec![0; 40_000]);
    let (number, _) = respond(&mut member);
    member.complete_delivery(number, false);
    assert!(member.is_repositioning());
}

#[tokio::test(start_paused = true)]
async fn acknowledged_records_are_committed_after_the_interval() {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    member.state.accept_record(0, offset(5));
    member.state.add_to_response(0, offset(5));
    let number = member.state.begin_delivery();
    member.complete_delivery(number, true);
    advance(AUTO_COMMIT_INTERVAL).await;
    assert!(!member.is_auto_commit_due(), "nothing is acknowledged");
    assert_eq!(member.pending_auto_commit(), offsets([]));
    assert_eq!(member.final_auto_commit(), offsets([(0, 6)]));

    member.state.acknowledge_delivered();
    assert!(member.is_auto_commit_due());
    assert!(member.auto_commit().is_some());
    assert!(!member.is_auto_commit_due(), "the interval begins again");
    member.note_commit(
        CommitKind::Auto,
        &CommitResult {
            committed: offsets([(0, 6)]),
            ..CommitResult::default()
        },
    );
    assert!(member.auto_commit().is_none());
}

#[tokio::test(start_paused = true)]
async fn unchanged_positions_of_a_manual_assignment_are_committed_before_they_can_expire() {
    let starts = offsets([(0, 5), (1, 7)]);
    let mut member = member(OffsetReset::Latest, &starts);
    member.state.assign_manually(&starts, 1);
    member.state.set_committed(&starts);
    member.state.accept_record(0, offset(5));
    member.state.add_to_response(0, offset(5));
    let number = member.state.begin_delivery();
    member.complete_delivery(number, true);
    advance(AUTO_COMMIT_INTERVAL).await;
    assert!(!member.is_auto_commit_due(), "nothing is acknowledged");
    let shortest_retention = Duration::from_secs(60);
    advance(shortest_retention / 2).await;
    assert!(member.is_auto_commit_due());
    assert_eq!(member.pending_auto_commit(), starts);
    assert_eq!(member.final_auto_commit(), offsets([(0, 6), (1, 7)]));
}

#[tokio::test]
async fn a_check_of_positions_is_queued_once() {
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    let summary = FetchSummary {
        has_out_of_range: true,
        has_records: true,
    };
    member.kafka_error = Some(Error::KafkaTimeout);
    member.note_fetched(summary);
    member.note_fetched(summary);
    let all = member.state.partitions();
    assert_eq!(queued(&mut member), [MemberOp::ResetOutOfRange(all)]);
    assert!(member.kafka_error.is_none() && !member.brokers_down);
}

#[tokio::test(start_paused = true)]
async fn topic_ids_are_checked_at_an_interval_while_brokers_respond() {
    let interval = Duration::from_secs(5);
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    assert!(member.begin_topic_check(interval));
    assert!(!member.begin_topic_check(interval));
    advance(interval).await;
    member.brokers_down = true;
    assert!(!member.begin_topic_check(interval));
    member.brokers_down = false;
    assert!(member.begin_topic_check(interval));
}

#[tokio::test]
async fn only_another_id_of_a_known_topic_is_a_change() {
    let ids = |id| BTreeMap::from([("t".parse().unwrap(), TopicId::new(id).unwrap())]);
    let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
    assert!(member.check_topic_ids(&ids(1)).is_none());
    assert!(member.check_topic_ids(&ids(1)).is_none());
    let changes = member.check_topic_ids(&ids(2)).unwrap();
    assert!(changes.recreated.iter().eq(ids(2).keys()));
}
