//! Decides what a caller sees of the cluster. On the admin port, that is everything. On the client
//! port, the caller is a *team*, and sees only what its rights cover:
//!
//! ```text
//! a session  its own; and those that have topics, if it may read them all and use the group
//! a group    those that it may use, with the topics of the sessions that it sees
//! a queue    those that it may view
//! an alert   those of these sessions and queues, and of groups of which it sees every session
//! an event   those of these sessions, groups and queues
//! ```
//!
//! If a team has a Kafka user, Kafka's ACLs may allow less than the access rules. It then sees
//! the sessions with the same user, those of other users that `acls.rs` allows, and the queues that Kafka
//! lets its user describe. Where something is hidden in one of its groups, it learns that much.
//!
//! No handler can ask the rules alone whether to show a name. `lists.rs` gives it what Kafka lists.
//!
//! This file selects the rows, before they are counted or paged. `topics.rs` decides about the topics that
//! a row names, `kinds.rs` says which kinds of alerts and events a team can get, and `redact.rs` which
//! fields. These two list everything, so a new kind or field does not compile until somebody has decided about it.

mod acls;
mod kinds;
pub(crate) mod lists;
mod redact;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_access_rules::{Caller, RulesOnly};
use sluice_cluster::queues::{KnownQueue, QueueAccess};
use sluice_cluster::sessions::Error;
use sluice_kafka::AclOperation;
use sluice_kafka::admin::{Admin, MemberDescription};
use sluice_monitor::{Backlog, RecentSession, alert_in_place_of_hidden, alert_in_place_of_hiding};
use sluice_raft::{Session, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{GroupAcl, PrincipalName};

use crate::prelude::*;
use crate::sessions::SessionToDelete;
use acls::Acls;
use kinds::Subject;
pub(crate) use redact::Redact;
use sluice_api_types::admin::{Alert, Event, GroupReading, Severity};
use sluice_api_types::queues::Worker;
pub(crate) use topics::HiddenTopics;
use topics::TopicAcls;

/// How long Kafka may take to say what a user may see.
const ACL_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of the cluster that the caller of a request may see.
pub(crate) struct Scope {
    state: Arc<AppState>,
    /// `None` on the admin port.
    team: Option<Caller>,
    acls: Acls,
    /// Whether Kafka had to be asked for the ACLs, and has not responded.
    lacks_acls: bool,
    topic_acls: TopicAcls,
}

/// A recent group, as far as a caller sees it.
pub(crate) struct VisibleGroup {
    pub(crate) reading: GroupReading,
    /// Whether the caller sees all its sessions. Otherwise, figures and texts about the whole group would
    /// tell something about the others.
    pub(crate) is_complete: bool,
}

/// Serves a request like [`serve_here`], and removes from its response what a team may not see.
pub(crate) async fn serve_scoped<I: Input, T: Redact + Serialize>(
    request: RequestContext,
    run: impl AsyncFnOnce(&RequestContext, &Scope, I) -> Result<T, Problem>,
) -> Result<Reply, Problem> {
    let scope = Scope::of(&request)?;
    serve_in_scope(request, scope, run).await
}

/// Like [`serve_scoped`], but the client port also serves the request without enforced rules. Its response
/// must have nothing that a caller who may consume in every group could not find out.
pub(crate) async fn serve_scoped_or_open<I: Input, T: Redact + Serialize>(
    request: RequestContext,
    run: impl AsyncFnOnce(&RequestContext, &Scope, I) -> Result<T, Problem>,
) -> Result<Reply, Problem> {
    let scope = if request.caller().has_enforced_rules() {
        Scope::of(&request)?
    } else {
        Scope::under_any_rules(&request)
    };
    serve_in_scope(request, scope, run).await
}

async fn serve_in_scope<I: Input, T: Redact + Serialize>(
    request: RequestContext,
    mut scope: Scope,
    run: impl AsyncFnOnce(&RequestContext, &Scope, I) -> Result<T, Problem>,
) -> Result<Reply, Problem> {
    serve_here(request, async |request: &RequestContext, input: I| {
        scope.ask_kafka(request).await;
        let response = run(request, &scope, input).await?;
        Reply::json(&scope.redact(response))
    })
    .await
}

#[expect(
    clippy::disallowed_methods,
    reason = "the checks of this module also ask Kafka"
)]
fn rules(caller: &Caller) -> RulesOnly<'_> {
    caller.rules_only()
}

fn owns_session(team: &Caller, session: &RecentSession) -> bool {
    team.owns(
        session.principal.as_ref(),
        session.reading.kafka_user.as_ref(),
    )
}

/// Only the end of a session names its Kafka user, so the ACLs decide about a login's other events.
fn owns_event(team: &Caller, event: &Event) -> bool {
    let user = event.reading.as_ref().and_then(|it| it.kafka_user.as_ref());
    team.owns(event.principal.as_ref(), user)
}

/// Returns whether the access rules let a team see a session, and therefore end it and reset its offsets.
fn rules_show(team: &Caller, session: &RecentSession) -> bool {
    if owns_session(team, session) {
        return true;
    }
    // Nothing shows to which of the teams that share a group such a session belongs.
    if session.reading.topics.is_empty() {
        return false;
    }
    let required = RequiredRights {
        group: Some(&session.group),
        read: session.reading.topics.iter().collect(),
        ..RequiredRights::default()
    };
    !rules(team).refuse(&required)
}

/// Repeats the rules' part of [`Scope::session_to_end`] on the owner, because the session may have changed
/// its topics since.
///
/// # Errors
/// If they now hide it.
pub(crate) fn recheck_session_to_end(team: &Caller, session: &RecentSession) -> Result<(), Error> {
    if rules_show(team, session) {
        Ok(())
    } else {
        Err(Error::ConsumerNotFound)
    }
}

/// Returns whether Kafka's ACLs also decide if a team sees a session: it runs as another Kafka user.
fn needs_acls(team: &Caller, session: &RecentSession) -> bool {
    let kafka_user = session.reading.kafka_user.as_ref();
    !owns_session(team, session) && team.kafka_user().is_some_and(|own| kafka_user != Some(own))
}

/// Returns whether a team may see a member of a group that is not a session, with its address.
fn team_sees_native(team: &Caller, assignment: &Partitions) -> bool {
    assignment
        .iter()
        .any(|at| !rules(team).refuse_reading(&at.topic))
}

impl Scope {
    /// # Errors
    /// 403 on the client port, unless access rules are enforced and the caller has a credential.
    pub(crate) fn of(request: &RequestContext) -> Result<Self, Problem> {
        let scope = Self::under_any_rules(request);
        scope.require_enforced_rules()?;
        scope.require_credential()?;
        Ok(scope)
    }

    /// Returns the scope with the sessions of other Kafka users that the team's user may see.
    ///
    /// # Errors
    /// Those of [`of`](Self::of).
    pub(crate) async fn with_acls(request: &RequestContext) -> Result<Self, Problem> {
        let mut scope = Self::of(request)?;
        scope.ask_kafka(request).await;
        Ok(scope)
    }

    /// If Kafka does not respond, those sessions stay hidden. The team must still see its own.
    async fn ask_kafka(&mut self, request: &RequestContext) {
        let Some(team) = self.team.as_ref().filter(|it| it.kafka_user().is_some()) else {
            return;
        };
        let monitor = &self.state.monitor;
        let mut sessions = monitor.recent_sessions(|group| self.may_use_group(group));
        sessions.retain(|session| needs_acls(team, session));
        if sessions.is_empty() || !monitor.reaches_kafka() {
            return;
        }
        let mut admin = request.admin();
        admin.deadline = Deadline::after(ACL_TIMEOUT);
        match Acls::ask(&admin, &sessions).await {
            Ok(acls) => self.acls = acls,
            Err(_) => self.lacks_acls = true,
        }
    }

    fn team_sees(&self, team: &Caller, session: &RecentSession) -> bool {
        rules_show(team, session)
            && (!needs_acls(team, session) || self.acls.could_consume(session))
    }

    /// Returns whether a session keeps a team from the figures of its whole group. One without topics adds
    /// nothing to them.
    fn hides_group(&self, team: &Caller, session: &RecentSession) -> bool {
        !session.reading.topics.is_empty() && !self.team_sees(team, session)
    }

    /// Returns the scope of a request that the client port also serves without enforced rules.
    pub(crate) fn under_any_rules(request: &RequestContext) -> Self {
        let team = match request.port() {
            PortKind::Admin => None,
            PortKind::Client => Some(request.caller().clone()),
        };
        Self {
            state: Arc::clone(request.state()),
            team,
            acls: Acls::default(),
            lacks_acls: false,
            topic_acls: TopicAcls::default(),
        }
    }

    /// Applies the access rules as they are now. A stream outlives those with which it began.
    ///
    /// # Errors
    /// If they are no longer enforced.
    pub(crate) fn renew(&mut self) -> Result<(), Problem> {
        if let Some(team) = &mut self.team {
            *team = self.state.access.update_rights(team)?;
        }
        self.topic_acls = TopicAcls::default();
        self.require_enforced_rules()
    }

    fn require_enforced_rules(&self) -> Result<(), Problem> {
        if self.team.as_ref().is_none_or(Caller::has_enforced_rules) {
            return Ok(());
        }
        let detail = "The client port serves this request only with enforced access rules. Use the admin port.";
        Err(Problem::new(Code::AccessDenied, detail))
    }

    /// `anonymous` is everybody, who must not list and end each other's sessions.
    fn require_credential(&self) -> Result<(), Problem> {
        if !self.is_principal(Some(&PrincipalName::anonymous())) {
            return Ok(());
        }
        let detail = "The client port serves this request only to callers with a credential. Send an API key or a token.";
        Err(Problem::new(Code::AccessDenied, detail))
    }

    pub(crate) fn is_team(&self) -> bool {
        self.team.is_some()
    }

    pub(crate) fn redact<T: Redact>(&self, mut response: T) -> T {
        if self.is_team() {
            response.redact();
        }
        response
    }

    /// Returns the result of a query to all nodes. All teams share one for a second, so that the
    /// traffic between the nodes does not grow with the number of open consoles.
    pub(crate) async fn gather<T: Send + Sync + 'static>(
        &self,
        asking: impl Future<Output = T>,
    ) -> Arc<T> {
        if self.is_team() {
            self.state.shared_results.get(asking).await
        } else {
            Arc::new(asking.await)
        }
    }

    /// Returns whether the caller may ask about a group. What it then sees depends on the sessions.
    fn may_use_group(&self, group: &GroupId) -> bool {
        self.team.as_ref().is_none_or(|team| {
            !rules(team).refuse(&group_right(group)) && !self.state.guarded.is_reserved_group(group)
        })
    }

    /// Returns the rights that a request needs to describe a group.
    pub(crate) fn rights_for_group(port: PortKind, group: &GroupId) -> RequiredRights<'_> {
        match port {
            PortKind::Admin => RequiredRights::default(),
            PortKind::Client => group_right(group),
        }
    }

    pub(crate) fn sees_session(&self, session: &Session) -> bool {
        let Some(team) = &self.team else {
            return true;
        };
        // Most sessions are those of other teams, and their topics need not be copied.
        self.may_use_group(&session.spec.group_id)
            && self.team_sees(team, &RecentSession::of(session))
    }

    /// Returns whether the caller sees the session with this id, or else the last one that had it.
    pub(crate) fn sees_session_id(&self, id: &ConsumerId) -> bool {
        let Some(team) = &self.team else {
            return true;
        };
        let monitor = &self.state.monitor;
        if let Some(session) = monitor.registry().lookup(id) {
            return self.sees_session(&session);
        }
        monitor.events().latest_of(id).is_some_and(|last| {
            let ended = RecentSession::of_end(&last);
            owns_event(team, &last) || ended.is_some_and(|ended| self.team_sees(team, &ended))
        })
    }

    fn is_principal(&self, name: Option<&PrincipalName>) -> bool {
        let team = self.team.as_ref();
        team.is_some_and(|team| team.is_principal(name))
    }

    /// Returns the active sessions of one group or of all, sorted by id.
    pub(crate) fn sessions(&self, group: Option<&GroupId>) -> Vec<SessionView> {
        let mut sessions = self.state.monitor.registry().list(group, None, usize::MAX);
        sessions.retain(|session| self.sees_session(session));
        sessions
    }

    /// Returns the recipient of a call that ends a session.
    ///
    /// # Errors
    /// 404 if a team does not see it. This node decides that, because errors on the way to the owner
    /// would show that the session exists.
    pub(crate) async fn session_to_end(&self, id: ConsumerId) -> Result<SessionToDelete, Problem> {
        if !self.is_team() {
            return Ok(SessionToDelete::Any(id));
        }
        let found = self.state.monitor.registry().lookup_linearizable(&id).await;
        match found.map_err(|_| Error::NoQuorum)? {
            Some(session) if self.sees_session(&session) => Ok(SessionToDelete::OfTeam(id)),
            _ => Err(Error::ConsumerNotFound.into()),
        }
    }

    /// Returns the groups in which the caller sees a recent session.
    pub(crate) fn groups(&self) -> BTreeMap<GroupId, VisibleGroup> {
        self.groups_among(|_| true)
    }

    pub(crate) fn group(&self, id: &GroupId) -> Option<VisibleGroup> {
        self.groups_among(|group| group == id).remove(id)
    }

    /// Returns whether a group has no recent session with topics that is hidden from the caller.
    pub(crate) fn sees_whole_group(&self, id: &GroupId) -> bool {
        self.team.as_ref().is_none_or(|team| {
            let sessions = self.state.monitor.recent_sessions(|group| group == id);
            !sessions
                .iter()
                .any(|session| self.hides_group(team, session))
        })
    }

    fn groups_among(
        &self,
        is_wanted: impl Fn(&GroupId) -> bool,
    ) -> BTreeMap<GroupId, VisibleGroup> {
        let mut readings = BTreeMap::<GroupId, GroupReading>::new();
        let mut incomplete = BTreeSet::new();
        let monitor = &self.state.monitor;
        let team = self.team.as_ref();
        for session in monitor.recent_sessions(|id| is_wanted(id) && self.may_use_group(id)) {
            if team.is_none_or(|team| self.team_sees(team, &session)) {
                let reading = readings.entry(session.group).or_default();
                reading.add(&session.reading);
            } else if team.is_some_and(|team| self.hides_group(team, &session)) {
                incomplete.insert(session.group);
            }
        }
        let mut groups = BTreeMap::new();
        for (id, reading) in readings {
            let group = VisibleGroup {
                reading,
                is_complete: !incomplete.contains(&id),
            };
            groups.insert(id, group);
        }
        groups
    }

    /// Returns what Kafka is asked about a group: the topics of its recent sessions, and as which user.
    /// A team always asks as its own, which can be the node's, so that the ACLs of that one apply.
    pub(crate) fn reading_of(&self, id: &GroupId) -> GroupReading {
        let mut reading = self.group(id).map(|it| it.reading).unwrap_or_default();
        reading
            .topics
            .retain(|topic| self.may_ask_kafka_about(topic));
        if let Some(team) = &self.team {
            reading.kafka_user = team.kafka_user().cloned();
        } else {
            // An operator must not act as a user who has logged in.
            reading.kafka_user.take_if(|user| user.is_login());
        }
        reading
    }

    /// Returns whether the caller may see what the node has measured of a group. For a Kafka login, the
    /// node measures as its own user, and an ACL may have been revoked since a session, so Kafka is asked.
    pub(crate) async fn sees_figures(&self, id: &GroupId, group: &VisibleGroup) -> bool {
        let team = self.team.as_ref().filter(|team| team.has_kafka_login());
        let Some(team) = team.filter(|_| group.is_complete) else {
            return group.is_complete;
        };
        let admin = Admin {
            kafka: &self.state.kafka,
            identity: team.kafka_identity(),
            deadline: Deadline::after(ACL_TIMEOUT),
        };
        if admin
            .require_group_acl(id, GroupAcl::Describe)
            .await
            .is_err()
        {
            return false;
        }
        let acls = admin
            .topic_acls(&Vec::from_iter(&group.reading.topics))
            .await;
        acls.is_ok_and(|all| all.iter().all(|it| it.allows(AclOperation::Describe)))
    }

    /// Returns a member of a group with the partitions that the caller sees. Returns `None` if it is a
    /// hidden session or another hidden client, or has only hidden partitions. For a Kafka user, all are
    /// hidden before [`ask_about_members`](Self::ask_about_members).
    pub(crate) fn member(
        &self,
        mut member: MemberDescription,
        session: Option<&ConsumerId>,
    ) -> Option<MemberDescription> {
        let is_visible = match (session, &self.team) {
            (_, None) => true,
            (Some(id), Some(_)) => self.sees_session_id(id),
            (None, Some(team)) => team_sees_native(team, &member.partitions),
        };
        if !is_visible {
            return None;
        }
        let had_partitions = !member.partitions.is_empty();
        let visible = member.partitions.iter();
        let visible: Partitions = visible
            .filter(|at| self.may_ask_kafka_about(&at.topic) && self.may_describe(&at.topic))
            .collect();
        if had_partitions && visible.is_empty() {
            return None;
        }
        member.partitions = visible;
        Some(member)
    }

    /// Returns the queues, sorted by name.
    ///
    /// # Errors
    /// If Kafka cannot check the ACLs of the team's Kafka user.
    pub(crate) async fn queues(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<(QueueName, KnownQueue)>, Problem> {
        Ok(match &self.team {
            None => self.state.queues.lookup_all(),
            Some(team) => self.state.queues.list(team, deadline).await?,
        })
    }

    /// # Errors
    /// If Kafka is reachable, but cannot check the ACLs of the team's Kafka user.
    pub(crate) async fn sees_queue(&self, name: &QueueName) -> Result<bool, Problem> {
        let Some(team) = &self.team else {
            return Ok(true);
        };
        // The team must still get its other alerts, one of which says that some may be missing.
        if team.kafka_user().is_some() && !self.state.monitor.reaches_kafka() {
            return Ok(false);
        }
        let deadline = Deadline::after(ACL_TIMEOUT);
        Ok(self.state.queues.may_view(name, team, deadline).await?)
    }

    /// # Errors
    /// Those of [`sees_queue`](Self::sees_queue).
    pub(crate) async fn sees_backlog(&self, backlog: &Backlog) -> Result<bool, Problem> {
        Ok(match backlog {
            _ if !self.is_team() => true,
            Backlog::AllGroups => false,
            Backlog::Group(id) => match self.group(id) {
                Some(group) => self.sees_figures(id, &group).await,
                None => false,
            },
            Backlog::Queue(name) => self.sees_queue(name).await?,
        })
    }

    /// Returns whether the caller sees the workers of other principals: if it could work on the queue or
    /// manage it. A right to view all queues must not reveal the addresses of all teams.
    pub(crate) async fn sees_workers(&self, name: &QueueName) -> bool {
        let Some(team) = &self.team else {
            return true;
        };
        if team.kafka_user().is_some() && !self.state.monitor.reaches_kafka() {
            return false;
        }
        let deadline = Deadline::after(ACL_TIMEOUT);
        let asking = self.state.queues.may_work_or_manage(name, team, deadline);
        asking.await.unwrap_or(false)
    }

    pub(crate) async fn retain_workers(&self, name: &QueueName, workers: &mut Vec<Worker>) {
        let Some(team) = &self.team else {
            return;
        };
        // The Kafka user of a worker is not known.
        let is_own = |worker: &Worker| team.owns(worker.id.principal.as_ref(), None);
        if !workers.iter().all(is_own) && !self.sees_workers(name).await {
            workers.retain(is_own);
        }
    }

    /// Selects from the alerts of the cluster, and keeps their order. A team gets one alert in place
    /// of all that can hide its own, and one for each of its groups that has hidden alerts.
    ///
    /// # Errors
    /// Those of [`sees_queue`](Self::sees_queue).
    pub(crate) async fn alerts(&self, all: &[Alert]) -> Result<Vec<Alert>, Problem> {
        if !self.is_team() {
            return Ok(all.to_vec());
        }
        let groups = self.groups();
        let mut visible = Vec::new();
        let mut with_hidden = BTreeSet::new();
        for alert in all.iter().filter(|it| kinds::is_for_teams(it.kind)) {
            let is_visible = match (&alert.queue, &alert.group_id, &alert.consumer_id) {
                (Some(queue), ..) => self.sees_queue(queue).await?,
                (None, Some(group), Some(session)) => {
                    groups.contains_key(group) && self.sees_session_id(session)
                }
                (None, Some(id), None) => match groups.get(id) {
                    Some(group) => self.sees_figures(id, group).await,
                    None => false,
                },
                (None, None, _) => false,
            };
            if is_visible && self.sees_topics_of(alert, &groups).await? {
                visible.push(alert.clone());
            } else if alert.queue.is_none() && alert.severity != Severity::Info {
                with_hidden.extend(&alert.group_id);
            }
        }
        let has_kafka_user = self.team.as_ref().and_then(Caller::kafka_user).is_some();
        for group in with_hidden.into_iter().filter(|it| self.may_use_group(it)) {
            if !has_kafka_user || self.acls.lists(group) {
                visible.push(alert_in_place_of_hidden().of_group(group));
            }
        }
        if self.lacks_acls {
            visible.push(alert_in_place_of_hidden());
        }
        visible.extend(alert_in_place_of_hiding(all));
        visible.sort_by_key(|alert| alert.severity);
        Ok(visible)
    }

    /// An alert can be older than the topics of its session or queue, or name those of other members.
    async fn sees_topics_of(
        &self,
        alert: &Alert,
        groups: &BTreeMap<GroupId, VisibleGroup>,
    ) -> Result<bool, Problem> {
        if let Some(queue) = &alert.queue {
            return self.sees_topics_in_queue(queue, &alert.topics).await;
        }
        let group = alert.group_id.as_ref().and_then(|id| groups.get(id));
        let is_shown =
            |topic: &TopicName| group.is_some_and(|it| it.reading.topics.contains(topic));
        let others = alert.topics.iter().filter(|topic| !is_shown(topic));
        self.may_describe_all(others.collect()).await
    }

    /// Returns the newest `limit` events that match and whose numbers are above `after`, the oldest
    /// first; and the number of the last event of the cluster.
    ///
    /// # Errors
    /// Those of [`sees_queue`](Self::sees_queue).
    pub(crate) async fn events(
        &self,
        after: u64,
        limit: usize,
        matches: impl Fn(&Event) -> bool,
    ) -> Result<(Vec<Arc<Event>>, u64), Problem> {
        // This runs while the log is locked, so it only compares names.
        let is_candidate = |event: &Event| self.has_right_for_name(event) && matches(event);
        let (candidates, last) = self.state.monitor.events().select(after, is_candidate);
        let mut events = Vec::new();
        for event in candidates.into_iter().rev() {
            if events.len() == limit {
                break;
            }
            if self.sees_event(&event).await? {
                events.push(event);
            }
        }
        events.reverse();
        Ok((events, last))
    }

    /// Returns whether the caller may use the event's group or view its queue. It need not for its own
    /// sessions, whose last event can say that this right was lost.
    fn has_right_for_name(&self, event: &Event) -> bool {
        let Some(team) = &self.team else {
            return true;
        };
        match (&event.queue, &event.group_id) {
            (Some(queue), _) => !rules(team).refuse(&QueueAccess::View.rights(queue, [])),
            (None, Some(group)) => {
                self.is_principal(event.principal.as_ref()) || self.may_use_group(group)
            }
            (None, None) => false,
        }
    }

    /// Completes the check of [`has_right_for_name`](Self::has_right_for_name).
    async fn sees_event(&self, event: &Event) -> Result<bool, Problem> {
        let Some(team) = &self.team else {
            return Ok(true);
        };
        let is_own = owns_event(team, event);
        Ok(match kinds::subject_of(event) {
            Subject::Session(_) | Subject::Group if is_own => true,
            // The session may have read other topics then, or another one may have had its id.
            Subject::Session(id) => {
                self.sees_session_id(id)
                    && self.sees_group_of(team, id, event)
                    && RecentSession::of_end(event).is_none_or(|ended| self.team_sees(team, &ended))
                    && self.may_read_all(topics_of(event).collect()).await?
            }
            // Kafka can no longer say whether a user could see a deleted group.
            Subject::Group => team.kafka_user().is_none(),
            Subject::Queue(_) if !is_own && kinds::names_unlisted_topics(event) => false,
            Subject::Queue(name) => {
                self.sees_queue(name).await?
                    && (is_own || self.sees_topics_in_queue(name, &event.topics).await?)
            }
            Subject::Cluster => false,
        })
    }

    /// Returns whether a team that sees the session with this id may also know the group of its event.
    fn sees_group_of(&self, team: &Caller, id: &ConsumerId, event: &Event) -> bool {
        let monitor = &self.state.monitor;
        let is_in = |group: &GroupId| match monitor.registry().lookup(id) {
            Some(session) => session.spec.group_id == *group,
            None => {
                let last = monitor.events().latest_of(id);
                last.is_some_and(|last| last.group_id == event.group_id)
            }
        };
        let group = event.group_id.as_ref();
        team.kafka_user().is_none() || group.is_some_and(|it| self.acls.lists(it) || is_in(it))
    }
}

fn group_right(group: &GroupId) -> RequiredRights<'_> {
    RequiredRights {
        group: Some(group),
        group_acl: GroupAcl::Describe,
        ..RequiredRights::default()
    }
}

/// Returns the topics that the event of a running session can name.
fn topics_of(event: &Event) -> impl Iterator<Item = &TopicName> {
    let uncommitted = event.uncommitted.iter();
    let uncommitted = uncommitted.flat_map(|offsets| offsets.topics().keys());
    event.topics.iter().chain(uncommitted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(principal: &str, topics: &[&str], kafka_user: Option<&str>) -> RecentSession {
        RecentSession {
            group: "shop.mail".parse().unwrap(),
            principal: principal.parse().ok(),
            reading: GroupReading {
                topics: topics.iter().map(|topic| topic.parse().unwrap()).collect(),
                kafka_user: kafka_user.map(|user| user.parse().unwrap()),
                ..GroupReading::default()
            },
        }
    }

    #[test]
    fn a_team_sees_other_kafka_clients_only_in_topics_that_it_may_read_whole() {
        let role = "read = ['orders']\nread_where = [{ topics = ['cards'], key = '{name}' }]";
        let team = Caller::for_tests("dev", role);
        let sees = |topics: &[&str]| {
            let partitions = topics.iter().map(|topic| TopicPartition {
                topic: topic.parse().unwrap(),
                partition: Partition::new(0).unwrap(),
            });
            team_sees_native(&team, &partitions.collect())
        };
        assert!(sees(&["orders", "cards"]));
        assert!(!sees(&["cards"]));
        assert!(!sees(&[]));
    }

    #[test]
    fn a_team_sees_the_sessions_whose_records_it_could_consume() {
        let sees = |role: &str, session| rules_show(&Caller::for_tests("dev", role), &session);
        let full = "read = ['orders']\ngroups = ['shop.*']";
        assert!(sees(full, session("app", &["orders"], None)));
        assert!(sees(full, session("app", &["orders"], Some("shop"))));
        assert!(!sees(full, session("app", &["orders", "cards"], None)));
        assert!(!sees(full, session("app", &[], None)));
        assert!(sees(full, session("dev", &[], None)));
        assert!(!sees("read = ['*']", session("app", &["orders"], None)));

        let filtered = "groups = ['*']\nread_where = [{ topics = ['orders'], key = '{name}' }]";
        assert!(sees(filtered, session("dev", &["orders"], None)));
        assert!(!sees(filtered, session("app", &["orders"], None)));

        let with_user = "read = ['*']\ngroups = ['*']\nkafka = 'shop'\n\
                         [kafka.shop]\nusername = 'shop'\npassword_file = '/password'";
        let team = Caller::for_tests("dev", with_user);
        let asks = |principal, user| needs_acls(&team, &session(principal, &["orders"], user));
        assert!(!asks("app", Some("shop")) && !asks("dev", Some("bank")));
        assert!(asks("app", Some("bank")) && asks("app", None));
    }
}
