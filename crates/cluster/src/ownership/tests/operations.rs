//! Tests lists, descriptions, a lost quorum and shutdown.

use super::*;

#[tokio::test(start_paused = true)]
async fn without_a_quorum_nothing_changes_and_nothing_is_denied() {
    let node = node();
    node.subscribed().await;
    node.registry.set_quorum_for_tests(false);
    let delete = node
        .ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await;
    assert_eq!(delete, Err(Error::NoQuorum));
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
    let unknown = "unknown".parse().unwrap();
    let described = node
        .ownership
        .describe(&unknown, default_deadline(), &FROM_CLIENT)
        .await;
    assert_eq!(described.unwrap_err(), Error::NoQuorum);
    let new = node
        .ownership
        .subscribe(
            ConsumerId::random(),
            spec(&["orders"]),
            ResumeFrom::Committed,
            subscribe_until(default_deadline()),
            &FROM_CLIENT,
        )
        .await;
    assert_eq!(new.unwrap_err(), Error::NoQuorum);
    assert_eq!(node.host.openings(), 1);
    assert!(node.host.epochs(&id(), FakeAction::Finished).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_loses_the_quorum_does_not_report_that_nothing_changed() {
    let node = node();
    node.subscribed().await;
    let session = node.registry.lookup(&id()).unwrap();
    node.registry.set_quorum_for_tests(false);
    let deleted = node
        .ownership
        .delete_session(session, DeleteReason::Requested, default_deadline())
        .await;
    assert_outcome_unknown(deleted);
    node.registry.set_quorum_for_tests(true);
    node.wait_until_free().await;
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_is_unconfirmed_when_the_node_stops_has_an_unknown_outcome() {
    let node = node();
    node.subscribed().await;
    let session = node.registry.lookup(&id()).unwrap();
    let in_doubt = sluice_raft::Error::OutcomeUnknown;
    node.registry.set_error_for_tests(Some(in_doubt));
    let deleting =
        node.ownership
            .delete_session(session, DeleteReason::Requested, default_deadline());
    let shutdown = async {
        wait_until("the session is finished", || {
            !node.host.epochs(&id(), FakeAction::Finished).is_empty()
        })
        .await;
        node.ownership.shutdown(default_deadline()).await;
    };
    let (deleted, ()) = tokio::join!(deleting, shutdown);
    assert_outcome_unknown(deleted);
}

#[track_caller]
fn assert_outcome_unknown(deleted: Result<(), Error>) {
    assert!(
        matches!(
            deleted,
            Err(Error::Session(SessionError::Kafka(
                sluice_kafka::Error::OutcomeUnknown(_)
            )))
        ),
        "{deleted:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_expiry_without_a_quorum_reaches_the_registry_later() {
    let node = node();
    node.subscribed().await;
    node.registry.set_quorum_for_tests(false);
    node.host.expire(&id()).await;
    wait_until("the session is finished", || {
        !node.host.epochs(&id(), FakeAction::Finished).is_empty()
    })
    .await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(node.epoch(), Some(1));
    node.registry.set_quorum_for_tests(true);
    node.wait_until_free().await;
}

#[tokio::test(start_paused = true)]
async fn a_description_shows_a_session_that_does_not_run() {
    let node = node();
    node.subscribed().await;
    let described = node
        .ownership
        .describe(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    assert_eq!(
        described.snapshot.map(|s| s.claim),
        Some(described.view.claim())
    );
    node.host.end_silently(&id(), SessionError::NotOnThisNode);
    let described = node
        .ownership
        .describe(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    assert!(described.snapshot.is_none());
    assert!(described.view.is_active());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_sessions_and_takes_no_more() {
    let node = node();
    node.subscribed().await;
    let ownership = node.ownership.clone();
    let id = id();
    let poll = node.request(Duration::from_secs(20), default_deadline());
    let shutdown = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        ownership.shutdown(deadline_in(10_000)).await;
    };
    let (poll, ()) = tokio::join!(poll, shutdown);
    assert_eq!(poll, Err(Error::Session(SessionError::ShuttingDown)));
    assert!(node.host.claims().is_empty());
    let late = node.subscribe(spec(&["orders"]), default_deadline()).await;
    assert_eq!(late.unwrap_err(), Error::ShuttingDown);
    let late = node.request(Duration::ZERO, default_deadline()).await;
    assert_eq!(late, Err(Error::ShuttingDown));
    assert_eq!(
        ownership
            .delete(&id, default_deadline(), &FROM_CLIENT)
            .await,
        Err(Error::ShuttingDown)
    );
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(node.host.openings(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_lets_a_delete_leave_the_group() {
    let node = node_with(FakeBehavior {
        leaves_after: Duration::from_secs(1),
        ..FakeBehavior::default()
    });
    node.subscribed().await;
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    node.ownership.shutdown(deadline_in(10_000)).await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
    assert!(node.is_free());
}

#[tokio::test(start_paused = true)]
async fn the_embedded_broker_refuses_other_strategies() {
    let node = node();
    let ownership = node.ownership.clone().with_embedded_broker(true);
    let range = SessionSpec {
        assignment_strategy: AssignmentStrategy::Range,
        ..spec(&["orders"])
    };
    let refused = ownership
        .subscribe(
            ConsumerId::random(),
            range,
            ResumeFrom::Committed,
            subscribe_until(default_deadline()),
            &FROM_CLIENT,
        )
        .await;
    assert!(matches!(
        refused,
        Err(Error::Session(SessionError::Kafka(
            sluice_kafka::Error::Unsupported(_)
        )))
    ));
    assert_eq!(node.host.openings(), 0);
}
