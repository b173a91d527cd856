//! Tests sessions in a process that may no longer run them.

use std::time::Duration;

use sluice_actors::{Commit, SessionError};
use sluice_tests::{NativeMember, eventually};
use sluice_types::AssignmentStrategy;

use super::fixture::{
    DEADLINE, MoveFixture, SHORT_POLL, deadline, offsets_from, poll, poll_request,
};

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_sessions_keep_their_group_members_and_end_waiting_polls() {
    let fixture = MoveFixture::start(1).await;
    fixture.fill(10).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    let first = poll(&session, 100).await.unwrap();
    assert_eq!(first.partition_offsets, offsets_from(0, 10));
    let waiting = session.poll(poll_request(1, DEADLINE, None), deadline());
    tokio::pin!(waiting);
    let early = tokio::time::timeout(SHORT_POLL, &mut waiting).await;
    assert!(early.is_err(), "{early:?}");

    assert_eq!(node.sessions.abandon_all(deadline()).await, 0);
    assert!(node.sessions.claims().is_empty());
    let response = waiting.await;
    assert!(
        matches!(response, Err(SessionError::NotOnThisNode)),
        "{response:?}"
    );
    let late = session.commit(Commit::Delivered, deadline()).await;
    assert!(matches!(late, Err(SessionError::NotOnThisNode)), "{late:?}");
    let members = fixture.kafka.members(&fixture.group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");

    fixture.start_next_epoch(None);
    let session = fixture.open_ready(&node).await;
    let again = poll(&session, 100).await.unwrap();
    assert_eq!(
        again.partition_offsets,
        offsets_from(0, 10),
        "nothing was committed"
    );
    assert_eq!(again.generation, first.generation);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_session_makes_no_final_auto_commit() {
    let mut fixture = MoveFixture::start(1).await;
    fixture.spec.auto_commit = true;
    fixture.fill(10).await;
    let node = fixture.start_node();
    let session = fixture.open_ready(&node).await;
    poll(&session, 5).await.unwrap();
    poll(&session, 5).await.unwrap();
    assert_eq!(node.sessions.abandon_all(deadline()).await, 0);
    eventually(DEADLINE, "the consumer is closed", async || {
        node.sessions.closer_backlog() == 0
    })
    .await;
    let topic = fixture.topic.as_str();
    let committed = fixture.kafka.committed(&fixture.group, topic).await;
    assert_eq!(committed.unwrap(), [].into());
}

/// Longer than the time that a new consumer has to join its group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_member_can_leave_only_after_the_next_owner_has_joined() {
    let mut fixture = MoveFixture::start(2).await;
    // With the range strategy, a rebalance waits for all members.
    fixture.spec.assignment_strategy = AssignmentStrategy::Range;
    let kafka = fixture.kafka;
    let group = fixture.group.as_str();
    let native = || NativeMember::join(kafka, group, fixture.topic.as_str(), "range");
    let node = fixture.start_node();
    fixture.open_ready(&node).await;
    let sleeper = native();
    eventually(DEADLINE, "both have partitions", async || {
        let members = kafka.members(group).await.unwrap();
        members.len() == 2 && members.iter().all(|member| !member.assignment.is_empty())
    })
    .await;
    assert_eq!(node.sessions.abandon_all(deadline()).await, 0);
    sleeper.pause_polling();
    let _third = native();
    eventually(DEADLINE, "the group rebalances", async || {
        let group = kafka.group(group).await.unwrap().unwrap();
        group.state == "PreparingRebalance"
    })
    .await;

    fixture.start_next_epoch(None);
    let next_owner = fixture.open(&node);
    let leaving = next_owner.leave(deadline());
    tokio::pin!(leaving);
    let early = tokio::time::timeout(JOIN_TIMEOUT, &mut leaving).await;
    assert!(early.is_err(), "{early:?}");
    sleeper.resume_polling();
    assert!(leaving.await);
    eventually(DEADLINE, "only the other members are left", async || {
        let members = kafka.members(group).await.unwrap();
        (members.len() == 2).then_some(()).ok_or(members)
    })
    .await;
    node.stop().await;
}
