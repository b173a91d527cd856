//! Tests manually assigned sessions, which are served only under a lease.

use std::time::Duration;

use sluice_actors::{Commit, EndReason, SessionError, SessionHandle};
use sluice_tests::eventually;
use sluice_tests::kafka::{ApiKey, RewritingProxy};
use tokio::time::timeout;

use super::fixture::{
    DEADLINE, FakeNode, MoveFixture, SHORT_POLL, deadline, offsets_from, poll, poll_request,
};

/// Returns a session with one manually assigned partition that has ten records.
async fn assigned_session(fixture: &MoveFixture, node: &FakeNode) -> SessionHandle {
    fixture.fill(10).await;
    let session = fixture.open_ready(node).await;
    let wanted = [fixture.topic_partition(0)].into_iter().collect();
    session.assign(wanted, deadline()).await.unwrap();
    session
}

async fn wait_for_lease_loss(node: &mut FakeNode, session: &SessionHandle) {
    let event = timeout(DEADLINE, node.events.recv()).await;
    let event = event.expect("the session ends").unwrap();
    assert_eq!(event.claim, *session.claim());
    assert_eq!(event.reason, EndReason::LeaseLost);
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_leases_end_nothing_is_returned_or_committed() {
    let fixture = MoveFixture::start(1).await;
    let mut node = fixture.start_node();
    let session = assigned_session(&fixture, &node).await;
    let response = session
        .poll(poll_request(5, DEADLINE, None), deadline())
        .await;
    let response = response.unwrap();
    assert!(response.may_send());

    fixture.registry.set_lease(Duration::ZERO);
    assert!(!response.may_send());
    drop(response);
    let offsets = Commit::Offsets(fixture.offsets([(0, 5)]));
    let committed = session.commit(offsets, deadline()).await;
    assert!(
        matches!(committed, Err(SessionError::NotOnThisNode)),
        "{committed:?}"
    );
    wait_for_lease_loss(&mut node, &session).await;
    let polled = poll(&session, 5).await;
    assert!(
        matches!(polled, Err(SessionError::NotOnThisNode)),
        "{polled:?}"
    );
    eventually(DEADLINE, "the consumer is closed", async || {
        node.sessions.claims().is_empty() && node.sessions.closer_backlog() == 0
    })
    .await;
    let topic = fixture.topic.as_str();
    let committed = fixture.kafka.committed(&fixture.group, topic).await;
    assert_eq!(committed.unwrap(), [].into());

    // Without a lease, the session cannot be opened again. With a lease, it can.
    fixture.start_next_epoch(None);
    let session = fixture.open(&node);
    wait_for_lease_loss(&mut node, &session).await;
    fixture.registry.set_lease(Duration::MAX);
    fixture.start_next_epoch(None);
    let session = fixture.open_ready(&node).await;
    assert_eq!(
        poll(&session, 100).await.unwrap().partition_offsets,
        offsets_from(0, 10)
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assigned_session_ends_with_the_lease_without_any_request() {
    let fixture = MoveFixture::start(1).await;
    let mut node = fixture.start_node();
    let session = assigned_session(&fixture, &node).await;
    poll(&session, 100).await.unwrap();
    let waiting = session.poll(poll_request(1, DEADLINE, None), deadline());
    tokio::pin!(waiting);
    let early = timeout(SHORT_POLL, &mut waiting).await;
    assert!(early.is_err(), "{early:?}");
    fixture.registry.set_lease(Duration::ZERO);
    wait_for_lease_loss(&mut node, &session).await;
    let response = waiting.await;
    assert!(
        matches!(response, Err(SessionError::NotOnThisNode)),
        "{response:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_not_repeated_after_the_lease_has_ended() {
    let fixture = MoveFixture::start(1).await;
    let proxy = RewritingProxy::start(fixture.kafka.bootstrap()).unwrap();
    let node = fixture.start_node_at(&proxy.bootstrap());
    let session = assigned_session(&fixture, &node).await;
    poll(&session, 5).await.unwrap();
    let first = proxy.hold_request(ApiKey::OffsetCommit, &fixture.group);
    let losing = async {
        first.wait_until_held().await;
        fixture.registry.set_lease(Duration::ZERO);
        first.reset_client();
    };
    let (committed, ()) = tokio::join!(session.commit(Commit::Delivered, deadline()), losing);
    committed.unwrap_err();
    eventually(DEADLINE, "the consumer is closed", async || {
        node.sessions.claims().is_empty() && node.sessions.closer_backlog() == 0
    })
    .await;
    let topic = fixture.topic.as_str();
    let committed = fixture.kafka.committed(&fixture.group, topic).await;
    assert_eq!(committed.unwrap(), [].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assigned_session_makes_no_final_auto_commit_without_a_lease() {
    let mut fixture = MoveFixture::start(1).await;
    fixture.spec.auto_commit = true;
    let node = fixture.start_node();
    let session = assigned_session(&fixture, &node).await;
    let topic = fixture.topic.as_str();
    let committed = async || {
        fixture
            .kafka
            .committed(&fixture.group, topic)
            .await
            .unwrap()
    };
    eventually(DEADLINE, "the start is committed", async || {
        committed().await == [(0, 0)].into()
    })
    .await;
    poll(&session, 5).await.unwrap();
    poll(&session, 5).await.unwrap();
    // The session knows that both responses were delivered, so an automatic commit is pending.
    let positions = session.positions(deadline()).await.unwrap();
    assert_eq!(positions.offsets, fixture.offsets([(0, 10)]));
    fixture.registry.set_lease(Duration::ZERO);
    // A delete commits before it leaves. It also ends a session without a lease.
    session.finish(deadline()).await;
    assert!(session.leave(deadline()).await || node.sessions.claims().is_empty());
    assert_eq!(committed().await, [(0, 0)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscribed_session_works_without_a_lease_but_cannot_be_assigned() {
    let fixture = MoveFixture::start(1).await;
    let node = fixture.start_node();
    fixture.fill(10).await;
    let session = fixture.open_ready(&node).await;
    fixture.registry.set_lease(Duration::ZERO);
    assert_eq!(
        poll(&session, 100).await.unwrap().partition_offsets,
        offsets_from(0, 10)
    );
    let committed = session.commit(Commit::Delivered, deadline()).await.unwrap();
    assert_eq!(committed.offsets, fixture.offsets([(0, 10)]));
    let wanted = [fixture.topic_partition(0)].into_iter().collect();
    let assigned = session.assign(wanted, deadline()).await;
    assert!(
        matches!(assigned, Err(SessionError::NoQuorum)),
        "{assigned:?}"
    );
    assert!(is_serving(&session).await);
    node.stop().await;
}

/// Returns whether the session still answers polls.
async fn is_serving(session: &SessionHandle) -> bool {
    let polled = session
        .poll(poll_request(1, SHORT_POLL, None), deadline())
        .await;
    polled.is_ok_and(|response| response.record_count == 0)
}
