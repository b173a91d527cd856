//! Tests when a session that does not run is opened, and under which epoch.

use std::sync::Arc;

use sluice_raft::{
    Command, CommandOutcome, NewSession, NodeRegistration, ProtocolVersion, RaftId, Registry,
    SessionView,
};
use sluice_types::{Incarnation, NodeId, Timestamp};

use super::*;
use crate::ownership::tests::spec;

const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a session in its first epoch.
fn session() -> SessionView {
    let owner = NodeId {
        name: "n".parse().unwrap(),
        incarnation: Incarnation::random(),
    };
    let created_at = Timestamp::from_millis(0);
    let mut registry = Registry::default();
    registry.apply(Command::RegisterNode(NodeRegistration {
        id: owner.clone(),
        replaces: None,
        address: "n:7000".parse().unwrap(),
        raft_id: RaftId::from_number(1),
        protocol_version: ProtocolVersion::FIRST,
        release: String::new(),
        capacity: 1,
        is_excluded: false,
        at: created_at,
    }));
    let creation = NewSession {
        id: "c".parse().unwrap(),
        creation_stamp: CreationStamp::from_number(1),
        spec: spec(&["orders"]),
        session_limit: None,
        owner,
        created_at,
        known_topics: Default::default(),
    };
    match registry.apply(Command::Create(creation)) {
        CommandOutcome::SessionChanged(session) => session,
        other => panic!("{other:?}"),
    }
}

/// Returns the same session one epoch later.
fn reopened(session: &SessionView) -> SessionView {
    let mut session = session.clone();
    let next = Arc::make_mut(&mut session);
    next.epoch = next.epoch.next();
    session
}

#[tokio::test(start_paused = true)]
async fn an_epoch_is_used_once_and_no_earlier_one_afterwards() {
    let now = Instant::now();
    let mut tracker = SessionTracker::default();
    let first = session();
    let second = reopened(&first);
    assert!(tracker.use_epoch(&first, now));
    assert!(!tracker.use_epoch(&first, now));
    assert!(tracker.use_epoch(&second, now));
    assert!(!tracker.use_epoch(&first, now));
}

#[tokio::test(start_paused = true)]
async fn an_end_is_counted_once() {
    let now = Instant::now();
    let mut tracker = SessionTracker::default();
    let session = session();
    assert!(tracker.use_epoch(&session, now));
    tracker.record_end(&session, now);
    let first_step = tracker.recovery_step(&session, now);
    tracker.record_end(&session, now);
    assert!(matches!(first_step, RecoveryStep::WaitUntil(due) if due > now));
    assert_eq!(tracker.recovery_step(&session, now), first_step);
}

#[tokio::test(start_paused = true)]
async fn an_unreported_end_is_retried_with_backoff_too() {
    let now = Instant::now();
    let mut tracker = SessionTracker::default();
    let session = session();
    tracker.use_epoch(&session, now);
    let step = tracker.recovery_step(&session, now);
    assert!(
        matches!(step, RecoveryStep::WaitUntil(due) if due > now),
        "{step:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_never_opened_is_opened_at_once_under_its_epoch() {
    let now = Instant::now();
    let mut tracker = SessionTracker::default();
    assert_eq!(tracker.recovery_step(&session(), now), RecoveryStep::Open);
}

#[tokio::test(start_paused = true)]
async fn what_was_never_opened_does_not_expire() {
    let began = Instant::now();
    let mut tracker = SessionTracker::default();
    let session = session();
    assert_eq!(tracker.recovery_step(&session, began), RecoveryStep::Open);
    let late = began + 10 * SESSION_TIMEOUT;
    assert_eq!(tracker.recovery_step(&session, late), RecoveryStep::Open);
    tracker.retire_epoch(&session, late);
    assert_ne!(tracker.recovery_step(&session, late), RecoveryStep::Expire);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_waits_is_not_silent_until_its_last_request_ends() {
    let began = Instant::now();
    let mut tracker = SessionTracker::default();
    let session = session();
    tracker.use_epoch(&session, began);
    tracker.begin_request(&session, began);
    tracker.begin_request(&session, began);
    let late = began + 10 * SESSION_TIMEOUT;
    tracker.end_request(&session, late);
    tracker.record_end(&session, late);
    let later = late + 10 * SESSION_TIMEOUT;
    assert_eq!(tracker.recovery_step(&session, later), RecoveryStep::Reopen);
    tracker.end_request(&session, later);
    assert_eq!(tracker.recovery_step(&session, later), RecoveryStep::Reopen);
    let silent = later + SESSION_TIMEOUT;
    assert_eq!(
        tracker.recovery_step(&session, silent),
        RecoveryStep::Expire
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_incarnation_does_not_inherit_failures() {
    let now = Instant::now();
    let mut tracker = SessionTracker::default();
    let first = session();
    tracker.use_epoch(&first, now);
    tracker.record_end(&first, now);
    let mut second = reopened(&first);
    Arc::make_mut(&mut second).creation_stamp = CreationStamp::from_number(2);
    assert!(tracker.may_have_been_opened(&second), "by an earlier owner");
    tracker.mark_created_here(&second, now);
    assert!(!tracker.may_have_been_opened(&second));
    assert_eq!(tracker.recovery_step(&second, now), RecoveryStep::Open);
}

#[tokio::test(start_paused = true)]
async fn reconciliation_resumes_after_the_last_pause_ends() {
    let mut tracker = SessionTracker::default();
    let creation_stamp = CreationStamp::from_number(1);
    tracker.pause_reconcile(creation_stamp);
    tracker.pause_reconcile(creation_stamp);
    tracker.resume_reconcile(creation_stamp);
    assert!(tracker.is_paused(creation_stamp));
    tracker.resume_reconcile(creation_stamp);
    assert!(!tracker.is_paused(creation_stamp) && !tracker.has_paused());
}
