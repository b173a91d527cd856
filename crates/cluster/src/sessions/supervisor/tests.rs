//! Tests when a session that does not run is opened, and under which epoch.

use std::sync::Arc;

use sluice_raft::{
    Command, CommandOutcome, NewSession, NodeRegistration, ProtocolVersion, RaftId, Registry,
    SessionView,
};
use sluice_types::{Incarnation, NodeId, Timestamp};

use super::*;
use crate::sessions::fixtures::spec;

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
        group_partition_counts: Default::default(),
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
    let mut supervisor = Supervisor::default();
    let first = session();
    let second = reopened(&first);
    assert!(supervisor.use_epoch(&first, now));
    assert!(!supervisor.use_epoch(&first, now));
    assert!(supervisor.use_epoch(&second, now));
    assert!(!supervisor.use_epoch(&first, now));
}

#[tokio::test(start_paused = true)]
async fn an_end_is_counted_once() {
    let now = Instant::now();
    let mut supervisor = Supervisor::default();
    let session = session();
    assert!(supervisor.use_epoch(&session, now));
    supervisor.record_end(&session, now);
    let first_step = supervisor.directive(&session, now);
    supervisor.record_end(&session, now);
    assert!(matches!(first_step, Directive::WaitUntil(due) if due > now));
    assert_eq!(supervisor.directive(&session, now), first_step);
}

#[tokio::test(start_paused = true)]
async fn an_unreported_end_is_retried_with_backoff_too() {
    let now = Instant::now();
    let mut supervisor = Supervisor::default();
    let session = session();
    supervisor.use_epoch(&session, now);
    let step = supervisor.directive(&session, now);
    assert!(
        matches!(step, Directive::WaitUntil(due) if due > now),
        "{step:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_never_opened_is_opened_at_once_under_its_epoch() {
    let now = Instant::now();
    let mut supervisor = Supervisor::default();
    assert_eq!(supervisor.directive(&session(), now), Directive::Open);
}

#[tokio::test(start_paused = true)]
async fn what_was_never_opened_does_not_expire() {
    let began = Instant::now();
    let mut supervisor = Supervisor::default();
    let session = session();
    assert_eq!(supervisor.directive(&session, began), Directive::Open);
    let late = began + 10 * SESSION_TIMEOUT;
    assert_eq!(supervisor.directive(&session, late), Directive::Open);
    supervisor.retire_epoch(&session, late);
    assert_ne!(supervisor.directive(&session, late), Directive::Expire);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_waits_is_not_silent_until_its_last_request_ends() {
    let began = Instant::now();
    let mut supervisor = Supervisor::default();
    let session = session();
    supervisor.use_epoch(&session, began);
    supervisor.begin_request(&session, began);
    supervisor.begin_request(&session, began);
    let late = began + 10 * SESSION_TIMEOUT;
    supervisor.end_request(&session, late);
    supervisor.record_end(&session, late);
    let later = late + 10 * SESSION_TIMEOUT;
    assert_eq!(supervisor.directive(&session, later), Directive::Reopen);
    supervisor.end_request(&session, later);
    assert_eq!(supervisor.directive(&session, later), Directive::Reopen);
    let silent = later + SESSION_TIMEOUT;
    assert_eq!(supervisor.directive(&session, silent), Directive::Expire);
}

#[test]
fn a_session_with_a_waiting_poll_is_moved_before_a_busy_one() {
    let began = Instant::now();
    let mut supervisor = Supervisor::default();
    let quiet = session();
    let mut busy = session();
    Arc::make_mut(&mut busy).id = "busy".parse().unwrap();
    supervisor.begin_request(&quiet, began);
    supervisor.begin_request(&busy, began);
    supervisor.end_request(&busy, began + Duration::from_secs(1));
    let expected = [quiet.id.clone(), busy.id.clone()];
    assert_eq!(supervisor.longest_idle(2), expected);
}

#[tokio::test(start_paused = true)]
async fn a_new_incarnation_does_not_inherit_failures() {
    let now = Instant::now();
    let mut supervisor = Supervisor::default();
    let first = session();
    supervisor.use_epoch(&first, now);
    supervisor.record_end(&first, now);
    let mut second = reopened(&first);
    Arc::make_mut(&mut second).creation_stamp = CreationStamp::from_number(2);
    assert!(
        supervisor.may_have_been_opened(&second),
        "by an earlier owner"
    );
    supervisor.mark_created_here(&second, now);
    assert!(!supervisor.may_have_been_opened(&second));
    assert_eq!(supervisor.directive(&second, now), Directive::Open);
}

#[tokio::test(start_paused = true)]
async fn reconciliation_resumes_after_the_last_pause_ends() {
    let mut supervisor = Supervisor::default();
    let creation_stamp = CreationStamp::from_number(1);
    supervisor.pause_reconcile(creation_stamp);
    supervisor.pause_reconcile(creation_stamp);
    supervisor.resume_reconcile(creation_stamp);
    assert!(supervisor.is_paused(creation_stamp));
    supervisor.resume_reconcile(creation_stamp);
    assert!(!supervisor.is_paused(creation_stamp) && !supervisor.has_paused());
}

#[tokio::test(start_paused = true)]
async fn every_end_but_an_expiry_is_followed_by_a_restart_under_a_new_epoch() {
    let now = Instant::now();
    let session = session();
    for reason in [EndReason::Panicked, EndReason::Fenced, EndReason::LeaseLost] {
        let mut supervisor = Supervisor::default();
        supervisor.use_epoch(&session, now);
        assert_eq!(supervisor.on_end(&session, &reason, now), Verdict::Restart);
        let later = now + Duration::from_secs(1);
        assert_eq!(supervisor.directive(&session, later), Directive::Reopen);
    }
    let verdict = Supervisor::default().on_end(&session, &EndReason::Expired, now);
    assert_eq!(verdict, Verdict::Delete);
}

#[tokio::test(start_paused = true)]
async fn the_delay_grows_with_each_panic_until_an_actor_has_run_for_a_minute() {
    let mut now = Instant::now();
    let mut supervisor = Supervisor::default();
    let mut session = session();
    supervisor.begin_request(&session, now);
    let mut delay_after = |running: Duration| {
        session = reopened(&session);
        supervisor.use_epoch(&session, now);
        now += running;
        supervisor.on_end(&session, &EndReason::Panicked, now);
        match supervisor.directive(&session, now) {
            Directive::WaitUntil(due) => due - now,
            other => panic!("{other:?}"),
        }
    };
    let second = Duration::from_secs(1);
    let delays = [(); 10].map(|()| delay_after(second));
    assert!(delays[0] < second && delays[9] > second, "{delays:?}");
    assert!(delay_after(60 * second) < second);
}
