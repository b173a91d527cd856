//! Decides when the actor of a session is started, and when it is restarted after it has ended.
//!
//! The strategy is one-for-one: an actor that panics or fails is replaced by a new one, and no other
//! session notices. The new actor gets nothing from the old one. It is built from the registry, under
//! a new epoch, so that whatever the old one had begun to write there has no effect. The supervisor
//! never gives up, but a session also expires while it waits for its restart.
//!
//! This is pure code: times are arguments. The reconcile loop reports the ends of actors, asks for a
//! [`Directive`] for each session without one, and carries it out. An epoch never occurs twice for one
//! id, so the history of an earlier session with the same id never matches a later one.
//!
//! ```text
//!  opened ---- failed ---- opened again ---- failed ---- opened again ...   one minute without
//!                |<- 0.1 s ->|                 |<- 0.2 s ->|  ... up to 10 s  failure: reset
//!  last request ends
//!  |<------------ session timeout: the session expires, even if it does not run --------->|
//! ```

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use sluice_actors::EndReason;
use sluice_raft::Session;
use sluice_runtime::Backoff;
use sluice_types::{Claim, ConsumerId, CreationStamp, Epoch, SeekSeq};
use tokio::time::Instant;

/// The delays between the attempts to create, open or delete a session.
pub(super) const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// How long a session may continue to run after the registry has removed it.
const UNKNOWN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The rule for how soon an actor that has ended is restarted.
#[derive(Debug)]
struct RestartPolicy {
    /// The delay, which grows with each failure in a row.
    backoff: Backoff,
    /// How long an actor must run before the earlier failures of its session are forgotten.
    healthy_after: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            backoff: BACKOFF,
            healthy_after: Duration::from_secs(60),
        }
    }
}

/// What becomes of a session whose actor has reported its end.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Delete,
    /// It gets a new actor when its [`Directive`] says so.
    Restart,
}

/// The supervisor of the session actors on this node.
#[derive(Debug, Default)]
pub(super) struct Supervisor {
    policy: RestartPolicy,
    children: HashMap<ConsumerId, Child>,
    pauses: HashMap<CreationStamp, usize>,
    /// The times at which to close sessions that run here but are not in the registry. `None` if
    /// this has been started.
    unknown_claims: HashMap<Claim, Option<Instant>>,
}

/// The history of one session on this node.
#[derive(Debug)]
struct Child {
    creation_stamp: CreationStamp,
    is_created_here: bool,
    used_epoch: Option<Epoch>,
    opened_at: Option<Instant>,
    ended_epoch: Option<Epoch>,
    failures: u32,
    retry_at: Instant,
    /// The number of requests that are served or waiting. With
    /// [`last_request_at`](Self::last_request_at), it decides whether the session has expired. A
    /// failed session loses its own record of them.
    active_requests: usize,
    /// The end of the last request.
    last_request_at: Instant,
    checked_rights: Option<RightsCheck>,
}

/// The access rules and the state of a session for which its rights were checked. If any of this
/// changes, it may need other rights.
#[derive(Debug, PartialEq)]
struct RightsCheck {
    rules: u64,
    epoch: Epoch,
    assignment_revision: u32,
    /// It also counts the changes of topics.
    seek_seq: SeekSeq,
}

impl RightsCheck {
    fn of(session: &Session, rules: u64) -> Self {
        Self {
            rules,
            epoch: session.epoch,
            assignment_revision: session.assignment_revision(),
            seek_seq: session.seek_seq,
        }
    }
}

/// The next step for a session that should run on this node, but does not.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Directive {
    /// Delete the session, because it has expired.
    Expire,
    /// Open the session under its current epoch, which has not been used.
    Open,
    /// Open the session under a new epoch.
    Reopen,
    /// Check again at this time.
    WaitUntil(Instant),
}

impl Supervisor {
    /// Pauses reconciliation for this session. Each call needs a call of `resume_reconcile`.
    pub(super) fn pause_reconcile(&mut self, creation_stamp: CreationStamp) {
        *self.pauses.entry(creation_stamp).or_default() += 1;
    }

    /// Ends one pause of the reconciliation for this session.
    pub(super) fn resume_reconcile(&mut self, creation_stamp: CreationStamp) {
        if let Some(count) = self.pauses.get_mut(&creation_stamp) {
            *count -= 1;
            if *count == 0 {
                self.pauses.remove(&creation_stamp);
            }
        }
    }

    pub(super) fn is_paused(&self, creation_stamp: CreationStamp) -> bool {
        self.pauses.contains_key(&creation_stamp)
    }

    /// Returns whether reconciliation is paused for any session.
    pub(super) fn has_paused(&self) -> bool {
        !self.pauses.is_empty()
    }

    /// Takes the claims that run here without a session in the registry. Returns those that must be
    /// closed now, each only once, and the time of the next check if there are others.
    ///
    /// There is a grace period, because a session that has left its group may still be ending when
    /// the registry removes it.
    pub(super) fn take_unknown_claims(
        &mut self,
        unknown: HashSet<Claim>,
        now: Instant,
    ) -> (Vec<Claim>, Option<Instant>) {
        self.unknown_claims
            .retain(|claim, _| unknown.contains(claim));
        for claim in unknown {
            self.unknown_claims
                .entry(claim)
                .or_insert(Some(now + UNKNOWN_GRACE_PERIOD));
        }
        let mut to_close = Vec::new();
        for (claim, due) in &mut self.unknown_claims {
            if due.take_if(|due| *due <= now).is_some() {
                to_close.push(claim.clone());
            }
        }
        let next = self.unknown_claims.values().flatten().min();
        (to_close, next.copied())
    }

    /// Marks the epoch of the session as used. Returns `false` if this epoch or a later one was
    /// already used. If it returns `true`, the caller opens the session.
    pub(super) fn use_epoch(&mut self, session: &Session, now: Instant) -> bool {
        let child = self.child(session, now);
        if child.used_epoch >= Some(session.epoch) {
            return false;
        }
        child.used_epoch = Some(session.epoch);
        child.opened_at = Some(now);
        true
    }

    /// Marks the epoch of the session as used, without opening the session.
    pub(super) fn retire_epoch(&mut self, session: &Session, now: Instant) {
        let child = self.child(session, now);
        child.used_epoch = child.used_epoch.max(Some(session.epoch));
    }

    /// Records that this process created the session, and so knows whether it was ever opened.
    pub(super) fn mark_created_here(&mut self, session: &Session, now: Instant) {
        self.child(session, now).is_created_here = true;
    }

    /// Returns whether the session may have been opened, here or by an earlier owner.
    pub(super) fn may_have_been_opened(&self, session: &Session) -> bool {
        let child = self.children.get(&session.id);
        let child = child.filter(|child| child.creation_stamp == session.creation_stamp);
        child.is_none_or(|child| child.used_epoch.is_some() || !child.is_created_here)
    }

    /// Returns whether the session that ran under this epoch has ended.
    pub(super) fn has_ended(&self, id: &ConsumerId, epoch: Epoch) -> bool {
        self.children
            .get(id)
            .is_some_and(|child| child.ended_epoch >= Some(epoch))
    }

    /// Decides about a session whose actor has ended without a request of the node.
    pub(super) fn on_end(
        &mut self,
        session: &Session,
        reason: &EndReason,
        now: Instant,
    ) -> Verdict {
        match reason {
            EndReason::Expired => Verdict::Delete,
            EndReason::Panicked
            | EndReason::Fenced
            | EndReason::LeaseLost
            | EndReason::TopicRecreated
            | EndReason::Failed(_) => {
                self.record_end(session, now);
                Verdict::Restart
            }
        }
    }

    /// Records that the session ended under its current epoch, although it should run.
    pub(super) fn record_end(&mut self, session: &Session, now: Instant) {
        if self.has_ended(&session.id, session.epoch) {
            return;
        }
        self.reset_failures(session, now);
        self.retire_epoch(session, now);
        self.child(session, now).ended_epoch = Some(session.epoch);
        self.schedule_retry(session, now);
    }

    /// Records that the session could not be opened or could not get a new epoch, and sets the time
    /// of the next attempt.
    pub(super) fn schedule_retry(&mut self, session: &Session, now: Instant) {
        let backoff = self.policy.backoff;
        let child = self.child(session, now);
        child.failures = child.failures.saturating_add(1);
        child.retry_at = now + backoff.jittered_delay(child.failures);
    }

    /// Records that a request has started.
    pub(super) fn begin_request(&mut self, session: &Session, now: Instant) {
        self.child(session, now).active_requests += 1;
    }

    /// Records that a request has ended.
    pub(super) fn end_request(&mut self, session: &Session, now: Instant) {
        let child = self.children.get_mut(&session.id);
        if let Some(child) = child.filter(|child| child.creation_stamp == session.creation_stamp) {
            child.active_requests = child.active_requests.saturating_sub(1);
            child.last_request_at = now;
        }
    }

    /// Resets the failures of a session that has run long enough. Returns the time of the next
    /// check if it has failures left.
    pub(super) fn reset_failures(&mut self, session: &Session, now: Instant) -> Option<Instant> {
        let healthy_after = self.policy.healthy_after;
        let child = self.child(session, now);
        let has_ended = child.ended_epoch >= child.used_epoch;
        if child.failures == 0 || has_ended {
            return None;
        }
        let reset_at = child.opened_at? + healthy_after;
        if now < reset_at {
            return Some(reset_at);
        }
        child.failures = 0;
        None
    }

    /// Returns the next step for a session that should run on this node, but does not.
    ///
    /// The session may have ended before the event of its end arrives. The end is recorded here in
    /// this case, because otherwise the session would be opened again without a backoff.
    pub(super) fn directive(&mut self, session: &Session, now: Instant) -> Directive {
        let is_used = self.child(session, now).used_epoch >= Some(session.epoch);
        if is_used {
            self.record_end(session, now);
        }
        let child = self.child(session, now);
        // The session timeout starts when the session is first opened here. Before that, no request
        // can reach it.
        let may_expire = child.active_requests == 0 && child.opened_at.is_some();
        let expires_at = may_expire.then(|| child.last_request_at + session.spec.session_timeout);
        if expires_at.is_some_and(|expires_at| expires_at <= now) {
            return Directive::Expire;
        }
        if now < child.retry_at {
            return Directive::WaitUntil(
                expires_at.map_or(child.retry_at, |at| at.min(child.retry_at)),
            );
        }
        if is_used {
            Directive::Reopen
        } else {
            Directive::Open
        }
    }

    /// Returns whether the rights of the session must be checked, because there are new access
    /// rules or the session reads other topics.
    pub(super) fn needs_rights_check(&self, session: &Session, rules: u64) -> bool {
        let child = self.children.get(&session.id);
        let child = child.filter(|child| child.creation_stamp == session.creation_stamp);
        let check = Some(RightsCheck::of(session, rules));
        child.is_none_or(|child| child.checked_rights != check)
    }

    /// Records that the rights of the session were checked.
    pub(super) fn mark_rights_checked(&mut self, session: &Session, rules: u64, now: Instant) {
        let check = Some(RightsCheck::of(session, rules));
        self.child(session, now).checked_rights = check;
    }

    /// Returns up to `max` sessions, starting with the one whose last request ended longest ago.
    ///
    /// A session with a waiting poll counts as idle. A quiet consumer nearly always has one, so
    /// otherwise only busy sessions would be found between two requests, and they would be moved
    /// away from their clients.
    pub(super) fn longest_idle(&self, max: usize) -> Vec<ConsumerId> {
        let children = self.children.iter();
        let mut idle: Vec<_> = children
            .map(|(id, child)| (child.last_request_at, id))
            .collect();
        idle.sort_unstable();
        let idlest = idle.into_iter().take(max);
        idlest.map(|(_, id)| id.clone()).collect()
    }

    /// Removes the history of sessions that this node no longer owns.
    pub(super) fn retain(&mut self, is_ours: impl Fn(&ConsumerId, CreationStamp) -> bool) {
        self.children
            .retain(|id, child| is_ours(id, child.creation_stamp));
    }

    fn child(&mut self, session: &Session, now: Instant) -> &mut Child {
        let fresh = || Child {
            creation_stamp: session.creation_stamp,
            is_created_here: false,
            used_epoch: None,
            opened_at: None,
            ended_epoch: None,
            failures: 0,
            retry_at: now,
            active_requests: 0,
            last_request_at: now,
            checked_rights: None,
        };
        let child = self
            .children
            .entry(session.id.clone())
            .or_insert_with(fresh);
        if child.creation_stamp != session.creation_stamp {
            *child = fresh();
        }
        child
    }
}

#[cfg(test)]
mod tests;
