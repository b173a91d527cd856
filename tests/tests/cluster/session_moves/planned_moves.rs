//! Tests planned moves: where the next owner continues.

use std::time::Duration;

use sluice_actors::{Commit, GroupMembershipOperation, ResumeFrom, SessionError, SessionHandle};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{NativeMember, eventually};
use sluice_types::{AssignmentStrategy, Handover, Offsets, OverrideSource, SeekSeq};

use super::fixture::{
    DEADLINE, FakeNode, MoveFixture, SHORT_POLL, deadline, offset, offsets_from, parse_response,
    poll, poll_records, poll_request,
};

fn offsets(handed_over: &Handover) -> Offsets {
    let points = handed_over.start_overrides.iter();
    points.map(|(at, point)| (at, point.offset)).collect()
}

async fn hand_over(session: &SessionHandle) -> Handover {
    session.hand_over(deadline()).await.unwrap().unwrap()
}

/// Moves the session to another node, with a handover.
async fn move_session(
    fixture: &MoveFixture,
    session: &SessionHandle,
    to: &FakeNode,
) -> SessionHandle {
    let handed_over = hand_over(session).await;
    fixture.start_next_epoch(Some(handed_over));
    assert!(
        session
            .close(GroupMembershipOperation::RemainInGroup, deadline())
            .await
    );
    fixture.open_ready(to).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_continues_after_the_last_delivered_record() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(20).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    let session = fixture.open_ready(&one).await;
    let first = poll(&session, 5).await.unwrap();
    assert_eq!(first.partition_offsets, offsets_from(0, 5));
    session
        .commit(Commit::Offsets(fixture.offsets([(0, 2)])), deadline())
        .await
        .unwrap();
    let handed_over = hand_over(&session).await;
    assert_eq!(offsets(&handed_over), fixture.offsets([(0, 5)]));
    let point = handed_over
        .start_overrides
        .get(&fixture.topic_partition(0))
        .unwrap();
    assert_eq!(point.commit_at_write.as_ref().unwrap().offset, offset(2));
    assert_eq!(point.source, OverrideSource::Handover(SeekSeq::NONE));
    let refused = poll(&session, 5).await;
    assert!(
        matches!(refused, Err(SessionError::HandoverInProgress)),
        "{refused:?}"
    );
    fixture.start_next_epoch(Some(handed_over));
    assert!(
        session
            .close(GroupMembershipOperation::RemainInGroup, deadline())
            .await
    );
    assert!(one.sessions.claims().is_empty());

    let session = fixture.open_ready(&other).await;
    let positions = session.positions(deadline()).await.unwrap();
    assert_eq!(positions.offsets, fixture.offsets([(0, 5)]));
    assert_eq!(i64::from(positions.generation), first.generation);
    let committed = session.commit(Commit::Delivered, deadline()).await.unwrap();
    assert_eq!(committed.offsets, fixture.offsets([(0, 5)]));
    let next = poll(&session, 100).await.unwrap();
    assert_eq!(next.partition_offsets, offsets_from(5, 15));
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_reports_the_records_that_are_not_committed() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(5).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    let session = fixture.open_ready(&one).await;
    poll_records(&session, 5).await;
    let _moved = move_session(&fixture, &session, &other).await;
    let reported = eventually(DEADLINE, "the partition has a status", async || {
        let status = other.sessions.statuses().remove(&fixture.id)?;
        let it = status.partitions.first()?;
        Some((it.committed, it.position, it.has_uncommitted))
    });
    assert_eq!(reported.await, (offset(0), offset(5), true));
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handed_over_position_is_after_the_transaction_marker() {
    let fixture = MoveFixture::start(1).await;
    let records = (0..3).map(|n| TestRecord::value(n.to_string()));
    let topic = fixture.topic.as_str();
    let written = fixture.kafka.produce_in_transaction(topic, records, true);
    written.await.unwrap();
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    let mut read = 0;
    while read < 3 {
        read += poll(&session, 3).await.unwrap().partition_offsets.len();
    }
    let handed_over = hand_over(&session).await;
    assert_eq!(offsets(&handed_over), fixture.offsets([(0, 4)]));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handed_over_position_is_used_for_the_first_assignment_only() {
    let fixture = MoveFixture::start(2).await;
    fixture.fill(20).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    let session = fixture.open_ready(&one).await;
    let mut read = 0;
    while read < 20 {
        read += poll(&session, 20).await.unwrap().partition_offsets.len();
    }
    let session = move_session(&fixture, &session, &other).await;
    let everything = session.positions(deadline()).await.unwrap().offsets;
    assert_eq!(everything, fixture.offsets([(0, 10), (1, 10)]));

    let strategy = AssignmentStrategy::CooperativeSticky.as_str();
    let rival = NativeMember::join(
        fixture.kafka,
        &fixture.group,
        fixture.topic.as_str(),
        strategy,
    );
    eventually(DEADLINE, "the other member has a partition", async || {
        rival.assigned_partitions().len() == 1
    })
    .await;
    drop(rival);
    let back = eventually(DEADLINE, "the partition is back", async || {
        let now = session.positions(deadline()).await.unwrap().offsets;
        (now.len() == 2).then_some(now)
    })
    .await;
    let mut starts: Vec<_> = back.iter().map(|(_, offset)| offset.get()).collect();
    starts.sort_unstable();
    assert_eq!(
        starts,
        [0, 10],
        "the partition that moved starts again, without a commit"
    );
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_move_that_failed_the_session_serves_as_before() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(10).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    let before = poll(&session, 4).await.unwrap();
    assert_eq!(
        offsets(&hand_over(&session).await),
        fixture.offsets([(0, 4)])
    );
    session.resume();
    let after = poll(&session, 100).await.unwrap();
    assert_eq!(after.partition_offsets, offsets_from(4, 6));
    assert_eq!(after.generation, before.generation);

    // The handover waits for the delivery ack of this response, so it cannot end before its caller
    // abandons it. The session must then serve again by itself.
    fixture.fill(10).await;
    let in_flight = session
        .poll(poll_request(1, DEADLINE, None), deadline())
        .await
        .unwrap();
    let mut abandoned = Box::pin(session.hand_over(deadline()));
    assert!(futures::poll!(&mut abandoned).is_pending());
    let refused = poll(&session, 1).await;
    assert!(
        matches!(refused, Err(SessionError::HandoverInProgress)),
        "{refused:?}"
    );
    drop(abandoned);
    in_flight.delivery_ack.ack();
    let next = poll_records(&session, 9).await;
    assert_eq!(next.partition_offsets, offsets_from(11, 9));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_waits_for_the_delivery_ack_of_the_last_response() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(10).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    for (is_delivered, expected) in [(false, 0), (true, 3)] {
        let response = session
            .poll(poll_request(3, DEADLINE, None), deadline())
            .await;
        let response = response.unwrap();
        let handing = hand_over(&session);
        tokio::pin!(handing);
        let early = tokio::time::timeout(SHORT_POLL, &mut handing).await;
        assert!(early.is_err(), "{early:?}");
        if is_delivered {
            response.delivery_ack.ack();
        } else {
            drop(response);
        }
        assert_eq!(
            offsets(&handing.await),
            fixture.offsets([(0, expected)]),
            "delivered: {is_delivered}"
        );
        session.resume();
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_delivery_ack_delays_a_handover_only_until_its_deadline() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(10).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    let response = session
        .poll(poll_request(3, DEADLINE, None), deadline())
        .await;
    let within = sluice_runtime::Deadline::after(Duration::from_secs(4));
    let handed_over = session.hand_over(within).await.unwrap().unwrap();
    assert_eq!(offsets(&handed_over), fixture.offsets([(0, 0)]));
    drop(response);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_ends_a_waiting_poll_with_an_empty_response() {
    let fixture = MoveFixture::start(1).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    let polling = session.poll(poll_request(3, DEADLINE, None), deadline());
    tokio::pin!(polling);
    let early = tokio::time::timeout(SHORT_POLL, &mut polling).await;
    assert!(early.is_err(), "{early:?}");
    hand_over(&session).await;
    let response = tokio::time::timeout(SHORT_POLL, polling).await;
    let response = response.expect("the poll was answered").unwrap();
    assert_eq!(parse_response(&response).partition_offsets, []);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_are_committed_before_a_handover() {
    let mut fixture = MoveFixture::start(1).await;
    fixture.spec.auto_commit = true;
    fixture.fill(20).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    let session = fixture.open_ready(&one).await;
    poll(&session, 5).await.unwrap();
    poll(&session, 5).await.unwrap();
    let handed_over = hand_over(&session).await;
    assert_eq!(offsets(&handed_over), fixture.offsets([(0, 10)]));
    let point = handed_over
        .start_overrides
        .get(&fixture.topic_partition(0))
        .unwrap();
    assert_eq!(point.commit_at_write.as_ref().unwrap().offset, offset(5));
    fixture.start_next_epoch(Some(handed_over));
    assert!(
        session
            .close(GroupMembershipOperation::RemainInGroup, deadline())
            .await
    );
    let session = fixture.open_ready(&other).await;
    assert_eq!(
        poll(&session, 5).await.unwrap().partition_offsets,
        offsets_from(10, 5)
    );
    // At the new owner, the client has acknowledged the records that the former owner delivered.
    other.stop().await;
    let committed = fixture
        .kafka
        .committed(&fixture.group, fixture.topic.as_str())
        .await;
    assert_eq!(committed.unwrap(), [(0, 10)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_never_had_partitions_hands_nothing_over() {
    let fixture = MoveFixture::start(1).await;
    // There is no Kafka at this address.
    let node = fixture.start_node_at("127.0.0.1:9");
    let session = fixture.open(&node);
    let within = sluice_runtime::Deadline::after(Duration::from_secs(2));
    let handed_over = session.hand_over(within).await.unwrap();
    assert_eq!(handed_over, None);
    assert!(
        session
            .close(GroupMembershipOperation::RemainInGroup, deadline())
            .await
    );
    assert!(node.sessions.claims().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_idle_time_of_a_session_continues_at_the_next_owner() {
    let fixture = MoveFixture::start(1).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    let session = fixture.open_ready(&one).await;
    let mut handed_over = hand_over(&session).await;
    handed_over.idle_time += Duration::from_secs(100);
    fixture.start_next_epoch(Some(handed_over));
    assert!(
        session
            .close(GroupMembershipOperation::RemainInGroup, deadline())
            .await
    );
    let session = fixture.open(&other);
    let described = session.snapshot(deadline()).await.unwrap();
    assert!(
        described.idle_time >= Duration::from_secs(100),
        "{described:?}"
    );
    session
        .wait_until_ready(ResumeFrom::Position, deadline())
        .await
        .unwrap();
    let described = session.snapshot(deadline()).await.unwrap();
    assert!(
        described.idle_time < Duration::from_secs(100),
        "{described:?}"
    );
    other.stop().await;
}
