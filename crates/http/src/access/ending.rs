//! Notifies a stream or a waiting poll when its credential expires or its caller loses a right.

use std::sync::Arc;
use std::time::Duration;

use sluice_access::{AccessControl, STREAM_CHECK_INTERVAL};
use sluice_access_rules::{Grant, LoginDigest, RequiredRights, Rules};
use sluice_kafka::AclOperation;
use sluice_kafka::admin::Admin;
use sluice_runtime::Deadline;
use sluice_types::{ConsumerId, KafkaIdentity, KafkaUserName, ReadFilter, TopicName};
use tokio::time::timeout;

use crate::request::context::RequestContext;
use crate::route::{Entrance, Route};
use crate::state::AppState;
use sluice_calls::problem::{Code, Problem};

/// What a stream was allowed when it began.
struct StreamAccess {
    route: &'static Route,
    entrance: Entrance,
    grant: Option<Grant>,
    kafka_user: Option<KafkaUserName>,
    topics: Vec<TopicName>,
    filter: Option<ReadFilter>,
    /// The session from which it reads instead of `topics`.
    session: Option<ConsumerId>,
}

impl StreamAccess {
    /// Returns how long these rules allow the stream at most.
    fn check(&self, rules: &Rules, state: &AppState) -> Result<Duration, Problem> {
        let now = state.clock.now();
        let grant = self.grant.as_ref();
        let caller = AccessControl::renew(rules, grant, now)?;
        self.route.check_caller(&caller, self.entrance)?;
        caller.check(&RequiredRights {
            read: self.topics.iter().collect(),
            filter: self.filter.as_ref(),
            ..RequiredRights::default()
        })?;
        if !self.topics.is_empty() && caller.kafka_user() != self.kafka_user.as_ref() {
            let detail = "The access rules now give you another Kafka user: connect again.";
            return Err(Problem::new(Code::KafkaUserUnavailable, detail));
        }
        let grant = grant.filter(|_| caller.has_enforced_rules());
        let end = grant.and_then(|grant| rules.end_of(&grant.validity));
        Ok(end.map_or(Duration::MAX, |end| {
            Duration::from_millis(end.as_millis().abs_diff(now.as_millis()))
        }))
    }

    /// Checks that the Kafka user may still read. The node sends no fetch that Kafka could refuse while
    /// a slow client reads what was fetched earlier.
    async fn check_acls(&self, state: &AppState) -> Result<(), Problem> {
        let session = self.session.as_ref();
        let of_session = session.and_then(|id| state.ownership.topics_of(id));
        let topics = of_session.as_ref().map_or(&self.topics, |it| &it.0);
        if topics.is_empty() {
            return Ok(());
        }
        let admin = Admin {
            kafka: &state.kafka,
            identity: KafkaIdentity::shared(self.kafka_user.clone()),
            deadline: Deadline::after(STREAM_CHECK_INTERVAL),
        };
        match admin.require_topic_acl(topics, AclOperation::Read).await {
            Err(refusal @ sluice_kafka::Error::AccessDenied(_)) => Err(refusal.into()),
            // The stream's source reports a Kafka that does not respond.
            _ => Ok(()),
        }
    }
}

/// A stream's reader can notice before the stream that Kafka refuses its login. The client must learn that
/// its credential is at fault, and not the node.
pub(crate) async fn prefer_refusal_of_login(
    state: Arc<AppState>,
    login: Option<LoginDigest>,
    problem: Problem,
) -> Problem {
    let login = login.filter(|_| problem.code == Code::KafkaUserUnavailable);
    let Some((logins, login)) = state.access.logins.as_ref().zip(login) else {
        return problem;
    };
    logins
        .confirm(login)
        .await
        .err()
        .map_or(problem, Problem::from)
}

impl RequestContext {
    /// Returns a future that ends when the caller may no longer use the route, or read these topics
    /// under this filter: its credential has expired or was removed, or the rules or the ACLs of its
    /// Kafka login have changed. The problem is for the client.
    pub(crate) fn access_end(
        &self,
        required: &RequiredRights<'_>,
    ) -> impl Future<Output = Problem> + use<> {
        self.stream_access_end(required, None)
    }

    /// Does the same for a stream that may read from a session.
    pub(crate) fn stream_access_end(
        &self,
        required: &RequiredRights<'_>,
        session: Option<&ConsumerId>,
    ) -> impl Future<Output = Problem> + use<> {
        let access = Box::new(StreamAccess {
            route: self.route,
            entrance: self.entrance(),
            grant: self.caller().grant(),
            kafka_user: self.caller().kafka_user().cloned(),
            topics: required.read.iter().copied().cloned().collect(),
            filter: required
                .filter
                .filter(|filter| !filter.required.is_empty())
                .cloned(),
            session: session.cloned(),
        });
        let mut in_force = self.state().access.watch_rules();
        let state = Arc::clone(self.state());
        async move {
            loop {
                let rules = in_force.borrow_and_update().clone();
                let checked = rules.map(|rules| access.check(&rules, &state));
                let mut time_left = match checked.unwrap_or(Ok(Duration::MAX)) {
                    Ok(time_left) => time_left,
                    Err(problem) => return problem,
                };
                let login = access.grant.as_ref().and_then(|it| it.validity.login);
                if let Some((logins, login)) = state.access.logins.as_ref().zip(login) {
                    // Boxed, because the future would enlarge that of every stream.
                    if let Err(refusal) = Box::pin(logins.confirm(login)).await {
                        return refusal.into();
                    }
                    if let Err(refusal) = Box::pin(access.check_acls(&state)).await {
                        return refusal;
                    }
                    time_left = time_left.min(STREAM_CHECK_INTERVAL);
                }
                let _ = timeout(time_left, in_force.changed()).await;
            }
        }
    }
}
