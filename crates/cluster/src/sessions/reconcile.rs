//! Opens and closes sessions on this node, in a loop, until they match the registry.
//!
//! It always compares everything, whatever woke it, so a lost event only causes a delay. No other
//! code opens or closes sessions because of a change of the registry. Subscribe, delete and
//! handover tasks pause the loop for their session. The loop completes what they leave unfinished.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_actors::{EndReason, SessionEnd, SessionError};
use sluice_raft::{Command, SessionView};
use sluice_runtime::{Capacity, Deadline, Headroom};
use sluice_types::{Claim, ConsumerId, CreationStamp, Epoch, Right, Timestamp};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::core::Core;
use super::deletion::{self, DeleteReason, LEAVE_TIMEOUT};
use super::host::{RunningSession, SessionHost};
use super::session_rights::{CurrentRules, SessionAccess};
use super::supervisor::{Directive, Supervisor, Verdict};

/// The maximum time between two comparisons.
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// The time until the next attempt to open sessions that wait for other sessions to start.
const ADMISSION_INTERVAL: Duration = Duration::from_millis(200);

/// The minimum time between two warnings about sessions for which the node has no capacity.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Opens and closes sessions to match the registry, until the node stops.
pub(super) async fn run<H: SessionHost>(
    core: Arc<Core<H>>,
    mut events: mpsc::Receiver<SessionEnd>,
) {
    let mut changes = core.registry.watch_all();
    let mut local_changes = core.local_changes();
    let mut rules_changes = core.rules.clone();
    let rules = rules_changes.borrow_and_update().clone();
    // Nothing shows how old the file is with which the node has started.
    let mut rules = CurrentRules::new(rules, Timestamp::from_millis(0));
    let mut next_warning = Instant::now();
    loop {
        // Read before the comparison, so that a new lease wakes the loop.
        let has_lease = !core.identity.remaining_lease().is_zero();
        let wake = reconcile(&core, &rules, has_lease, &mut next_warning).await;
        let wake = wake.unwrap_or_else(|| Instant::now() + MAX_INTERVAL);
        tokio::select! {
            () = core.wait_until_stopped() => return,
            Some(event) = events.recv() => {
                handle_session_end(&core, event);
                while let Ok(event) = events.try_recv() {
                    handle_session_end(&core, event);
                }
            }
            () = changes.changed() => {}
            _ = local_changes.changed() => {}
            Ok(()) = rules_changes.changed() => {
                let latest = rules_changes.borrow_and_update().clone();
                rules.replace(latest, core.clock.now());
            }
            () = core.identity.wait_for_lease(), if !has_lease => {}
            () = tokio::time::sleep_until(wake.min(Instant::now() + MAX_INTERVAL)) => {}
        }
    }
}

fn handle_session_end<H: SessionHost>(core: &Arc<Core<H>>, event: SessionEnd) {
    let SessionEnd {
        claim,
        reason: ended,
    } = event;
    let session = core.registry.lookup(&claim.id);
    let Some(session) = session.filter(|s| s.claim() == claim && core.is_ours(s) && s.is_active())
    else {
        tracing::debug!(consumer_id = %claim.id, epoch = %claim.epoch, ?ended, "a former session ended");
        return;
    };
    let consumer_id = &claim.id;
    let epoch = claim.epoch;
    let group = &session.spec.group_id;
    match &ended {
        EndReason::Expired => tracing::info!(%consumer_id, %epoch, %group, "session expired"),
        EndReason::Panicked => tracing::error!(%consumer_id, %epoch, %group, "session panicked"),
        EndReason::Fenced => tracing::warn!(%consumer_id, %epoch, %group, "session was fenced"),
        // The session is opened again under a new lease, when the registry can be written again.
        EndReason::LeaseLost => {
            tracing::warn!(%consumer_id, %epoch, %group, "session lost its lease")
        }
        EndReason::TopicRecreated => {
            tracing::info!(%consumer_id, %epoch, %group, "a topic was recreated, reopening the session");
        }
        EndReason::Failed(error) => {
            tracing::warn!(%consumer_id, %epoch, %group, %error, "session failed");
        }
    }
    let verdict = core.supervisor().on_end(&session, &ended, Instant::now());
    match verdict {
        Verdict::Delete => {
            deletion::spawn_deletion(core, session, DeleteReason::Expired);
        }
        Verdict::Restart => {
            core.observe(&session, super::SessionChange::Stopped(&ended));
            core.notify_change();
        }
    }
}

/// Carries out the plan. Returns the time of the next comparison if nothing changes before.
async fn reconcile<H: SessionHost>(
    core: &Arc<Core<H>>,
    rules: &CurrentRules,
    has_lease: bool,
    next_warning: &mut Instant,
) -> Option<Instant> {
    if core.is_stopping() {
        return None;
    }
    let ReconcilePlan {
        open: to_open,
        reopen: to_reopen,
        expire,
        end_denied,
        end_without_user,
        report_denied,
        leave_group,
        close_unknown,
        close_moved,
        mut wake,
    } = current_plan(core, rules);
    for (session, missing) in report_denied {
        let missing = join_rights(&missing);
        tracing::warn!(consumer_id = %session.id, missing, "the access rules would end this session");
    }
    for (session, lost) in end_denied {
        let rights = join_rights(&lost);
        tracing::info!(consumer_id = %session.id, epoch = %session.epoch, lost = rights, "ending a session whose principal has lost a right");
        deletion::spawn_deletion(core, session, DeleteReason::Denied(lost));
    }
    for session in end_without_user {
        let kafka_user = session.spec.kafka_user.as_ref().map(|user| user.as_str());
        tracing::info!(consumer_id = %session.id, epoch = %session.epoch, kafka_user, "ending a session whose kafka user was removed from the access file");
        deletion::spawn_deletion(core, session, DeleteReason::KafkaUserRemoved);
    }
    if has_lease {
        let waiting = open_all(core, &to_open);
        renew_epochs(core, to_reopen).await;
        if waiting > 0 {
            let now = Instant::now();
            match Capacity::of_process().check(Headroom::NEEDED) {
                Ok(()) => {
                    let retry_at = now + ADMISSION_INTERVAL;
                    wake = Some(wake.map_or(retry_at, |wake| wake.min(retry_at)));
                }
                Err(limit) if now >= *next_warning => {
                    *next_warning = now + WARNING_INTERVAL;
                    tracing::warn!(
                        sessions = waiting,
                        limit = limit.name(),
                        "sessions wait because this node has no capacity for them"
                    );
                }
                Err(_) => {}
            }
        }
    }
    for session in expire {
        tracing::info!(consumer_id = %session.id, epoch = %session.epoch, "a session that was not running expired");
        deletion::spawn_deletion(core, session, DeleteReason::Expired);
    }
    for session in leave_group {
        deletion::spawn_leave_group(core, session);
    }
    for claim in close_unknown {
        let Some(unknown) = core.host.get(&claim.id).filter(|s| *s.claim() == claim) else {
            continue;
        };
        tracing::warn!(consumer_id = %claim.id, epoch = %claim.epoch, "closing a session that the registry does not know");
        // Leaving takes time, so it has its own task.
        let span = tracing::info_span!("close_unknown", consumer_id = %claim.id);
        core.spawn(span, async move {
            unknown.leave(Deadline::after(LEAVE_TIMEOUT)).await
        });
    }
    for claim in close_moved {
        let Some(moved) = core.host.get(&claim.id).filter(|s| *s.claim() == claim) else {
            continue;
        };
        tracing::info!(consumer_id = %claim.id, epoch = %claim.epoch, "closing a session that another node owns");
        let span = tracing::info_span!("close_moved", consumer_id = %claim.id);
        core.spawn(span, async move {
            moved
                .close_keeping_member(Deadline::after(LEAVE_TIMEOUT))
                .await
        });
    }
    wake
}

fn current_plan<H: SessionHost>(core: &Core<H>, rules: &CurrentRules) -> ReconcilePlan {
    // The lock ensures that every session that was opened before is in `ours`.
    let mut supervisor = core.supervisor();
    let running = core.host.claims();
    let ours = core.registry.owned_by(&core.identity.node());
    let owner = |id: &_| {
        let session = core.registry.lookup(id)?;
        Some(if core.is_ours(&session) {
            SessionOwner::Local
        } else {
            SessionOwner::Remote(session.creation_stamp, session.epoch)
        })
    };
    let time = core.clock.now();
    let now = Instant::now();
    make_plan(&ours, &running, owner, rules, time, &mut supervisor, now)
}

/// Opens sessions. Returns for how many of them the node has no capacity.
fn open_all<H: SessionHost>(core: &Core<H>, sessions: &[SessionView]) -> usize {
    for (index, session) in sessions.iter().enumerate() {
        let consumer_id = &session.id;
        let epoch = session.epoch;
        match core.open(session, None) {
            Ok(Some(_)) => tracing::info!(%consumer_id, %epoch, "session opened"),
            // Without a lease, the session is opened later.
            Ok(None) | Err(SessionError::ShuttingDown | SessionError::NoQuorum) => {}
            Err(SessionError::NodeFull(_)) => return sessions.len() - index,
            Err(error) => {
                tracing::warn!(%consumer_id, %epoch, %error, "session could not be opened");
                core.supervisor().record_end(session, Instant::now());
            }
        }
    }
    0
}

/// Gives the sessions new epochs with a single command. The next comparison opens them: by the time
/// of the response, they may have been handed over.
async fn renew_epochs<H: SessionHost>(core: &Core<H>, sessions: Vec<SessionView>) {
    if sessions.is_empty() {
        return;
    }
    let command = Command::Reopen {
        owner: core.identity.node(),
        claims: sessions.iter().map(|s| (s.id.clone(), s.epoch)).collect(),
    };
    if let Err(error) = core.registry.propose(command).await {
        tracing::warn!(sessions = sessions.len(), %error, "sessions cannot be reopened now");
        let now = Instant::now();
        let mut supervisor = core.supervisor();
        sessions
            .iter()
            .for_each(|session| supervisor.schedule_retry(session, now));
    }
}

/// Returns the rights as a text for the log.
fn join_rights(rights: &[Right]) -> String {
    let texts: Vec<String> = rights.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

/// The changes that make the sessions on this node match the registry.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ReconcilePlan {
    /// Sessions to open under their current epoch, which has not been used.
    pub(super) open: Vec<SessionView>,
    /// Sessions that need a new epoch before they are opened.
    pub(super) reopen: Vec<SessionView>,
    /// Sessions that have expired while they did not run.
    pub(super) expire: Vec<SessionView>,
    /// Sessions that must end, with the rights that their principals have lost.
    pub(super) end_denied: Vec<(SessionView, Vec<Right>)>,
    /// Sessions that must end, because the access rules no longer define their Kafka users.
    pub(super) end_without_user: Vec<SessionView>,
    /// Sessions whose principals lack rights, but go on because the access rules are only observed.
    pub(super) report_denied: Vec<(SessionView, Vec<Right>)>,
    /// Sessions that are being deleted, without a task: they must leave the group, and their ids
    /// must be freed.
    pub(super) leave_group: Vec<SessionView>,
    /// Sessions that run here, but are not in the registry.
    pub(super) close_unknown: Vec<Claim>,
    /// Sessions that run here, but belong to another node now.
    pub(super) close_moved: Vec<Claim>,
    /// When the sessions are next compared with the registry, even if nothing changes.
    pub(super) wake: Option<Instant>,
}

/// Whether this node or another one owns a session in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionOwner {
    Local,
    /// Another node. The creation stamp and the epoch are those in the registry.
    Remote(CreationStamp, Epoch),
}

/// Compares `ours`, the sessions of this node in the registry, with `running`, those that run here.
/// `running` must be read first. Then a session that is deleted in between is not closed too early,
/// and one that is created in between is not treated as unknown.
///
/// `rules` are the access rules at the wall-clock time `time`. A session is checked before it is
/// opened, and again when there are new rules.
///
/// `owner` returns the owner of a session. If it is another node, the session is closed here, and
/// its member stays in the group for that node.
fn make_plan(
    ours: &[SessionView],
    running: &[Claim],
    owner: impl Fn(&ConsumerId) -> Option<SessionOwner>,
    rules: &CurrentRules,
    time: Timestamp,
    supervisor: &mut Supervisor,
    now: Instant,
) -> ReconcilePlan {
    let running_claims: HashSet<&Claim> = running.iter().collect();
    let stamps: HashMap<_, _> = ours.iter().map(|s| (&s.id, s.creation_stamp)).collect();
    supervisor.retain(|id, creation_stamp| stamps.get(id) == Some(&creation_stamp));

    let mut plan = ReconcilePlan::default();
    for session in ours {
        if supervisor.is_paused(session.creation_stamp) {
            continue;
        }
        if session.is_deleting() {
            plan.leave_group.push(session.clone());
            continue;
        }
        if supervisor.needs_rights_check(session, rules.number()) {
            match rules.check(session, time) {
                SessionAccess::Denied(lost) => {
                    plan.end_denied.push((session.clone(), lost));
                    continue;
                }
                SessionAccess::WithoutKafkaUser => {
                    plan.end_without_user.push(session.clone());
                    continue;
                }
                // Checked again until it is decided.
                SessionAccess::Undecided => {}
                SessionAccess::Observed(missing) => {
                    supervisor.mark_rights_checked(session, rules.number(), now);
                    plan.report_denied.push((session.clone(), missing));
                }
                SessionAccess::Allowed => {
                    supervisor.mark_rights_checked(session, rules.number(), now);
                }
            }
        }
        let runs = running_claims.contains(&session.claim())
            && !supervisor.has_ended(&session.id, session.epoch);
        if runs {
            let check_at = supervisor.reset_failures(session, now);
            plan.wake_at(check_at);
            continue;
        }
        match supervisor.directive(session, now) {
            Directive::Expire => plan.expire.push(session.clone()),
            Directive::Open => plan.open.push(session.clone()),
            Directive::Reopen => plan.reopen.push(session.clone()),
            Directive::WaitUntil(when) => plan.wake_at(Some(when)),
        }
    }
    let unknown = running.iter().filter(|claim| owner(&claim.id).is_none());
    let (close_unknown, check_at) = supervisor.take_unknown_claims(unknown.cloned().collect(), now);
    plan.close_unknown = close_unknown;
    let is_moved = |claim: &&Claim| match owner(&claim.id) {
        Some(SessionOwner::Remote(creation_stamp, epoch)) => {
            claim.epoch < epoch && !supervisor.is_paused(creation_stamp)
        }
        Some(SessionOwner::Local) | None => false,
    };
    plan.close_moved = running.iter().filter(is_moved).cloned().collect();
    plan.wake_at(check_at);
    plan
}

impl ReconcilePlan {
    fn wake_at(&mut self, when: Option<Instant>) {
        self.wake = match (self.wake, when) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
    }
}
