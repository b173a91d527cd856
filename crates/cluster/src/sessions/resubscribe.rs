//! Changes the specification of a session: for its client, or because its selector selects other topics
//! now.
//!
//! If only the topics change and the group rebalances cooperatively, the running session does that in
//! place. Any other change needs a new Kafka consumer:
//!
//! ```text
//!   the session stops and ---> its member leaves ---> Resubscribe: new specification, ---> it is opened,
//!   returns its positions      the group, or stays    positions and epoch                  and joins again
//! ```
//! Kafka gives a static member that joins again its old partitions, whatever its topics are. So with
//! other topics, the member leaves before the registry changes. If the owner is lost in between, the
//! session continues as it was, at the committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sluice_actors::{ResumeFrom, SessionError, TopicChange};
use sluice_kafka::admin::Admin;
use sluice_kafka::{AclOperation, Error};
use sluice_raft::{Command, CommandOutcome, Move, Session, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{
    AssignmentMode, ConsumerId, KafkaIdentity, NewSubscription, SessionSpec, TopicName,
};
use tokio::time::Instant;

use super::core::Core;
use super::error::located;
use super::host::RunningSession;
use super::locate::locate;
use super::{
    LocalHost, LocalSession, Ownership, RoutedRequest, SubscribeDeadlines, SubscribeResult,
    new_topics,
};
use crate::Located;

/// How long each of the steps may take.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);

impl Ownership {
    /// Gives a session the specification `spec`, except for its principal and its group. It keeps its
    /// positions in the topics that stay.
    ///
    /// Once it has begun, the change continues if the future is dropped.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`SessionError::NoQuorum`], [`Error::OutcomeUnknown`], and those
    /// of a handover.
    pub async fn resubscribe(
        &self,
        session: &LocalSession,
        spec: SessionSpec,
        deadline: Deadline,
    ) -> Result<(), SessionError> {
        // The view of the request can be from before a manual assignment.
        let session = self
            .core
            .current_view(&session.session)
            .ok_or(SessionError::NotOnThisNode)?;
        // Specifications are equal whatever the roles of their principal are.
        let is_unchanged = session.spec == spec && session.spec.principal == spec.principal;
        if session.mode == AssignmentMode::Subscribed && is_unchanged {
            return Ok(());
        }
        spawn_change(&self.core, session, spec, Cause::Client, deadline).await
    }

    /// Subscribes like [`subscribe`](Self::subscribe). If the id belongs to a session of the same
    /// principal and group with another specification, that session gets the new one: its program has
    /// been restarted with other settings.
    ///
    /// # Errors
    /// Those of `subscribe` and of [`resubscribe`](Self::resubscribe).
    pub async fn subscribe_or_change(
        &self,
        id: ConsumerId,
        spec: SessionSpec,
        from: ResumeFrom,
        deadlines: SubscribeDeadlines,
        request: &RoutedRequest,
    ) -> Result<Located<SubscribeResult>, super::Error> {
        use super::Error::{ConsumerExists, ConsumerNotFound, OwnerUnavailable};
        let subscribe =
            || self.subscribe(id.clone(), spec.clone(), from.clone(), deadlines, request);
        match subscribe().await {
            Err(ConsumerExists) => {}
            result => return result,
        }
        let is_foreign = |session: &Session| !is_same_client(session, &spec);
        if self
            .core
            .registry
            .lookup(&id)
            .is_some_and(|it| is_foreign(&it))
        {
            return Err(ConsumerExists);
        }
        let session = match located(locate(&self.core, &id, deadlines.steps, request, None).await) {
            Ok(Located::Here(session)) if is_foreign(session.entry()) => {
                return Err(ConsumerExists);
            }
            Ok(Located::Here(session)) => session,
            Ok(Located::At(owner)) => return Ok(Located::At(owner)),
            Err(ConsumerNotFound) => return subscribe().await,
            Err(error) => return Err(error),
        };
        // In these cases, another request or a move has intervened. The client tries again.
        match self
            .resubscribe(&session, spec.clone(), deadlines.steps)
            .await
        {
            Ok(()) => {}
            Err(SessionError::NotOnThisNode | SessionError::HandoverInProgress) => {
                return Err(OwnerUnavailable);
            }
            Err(error) => return Err(error.into()),
        }
        match subscribe().await {
            Err(ConsumerExists) => Err(OwnerUnavailable),
            result => result,
        }
    }
}

/// Returns whether a subscribe request with this specification is from the session's own client.
/// The REST Proxy's API refuses to create an instance twice, unless the client can no longer reach it.
fn is_same_client(session: &Session, spec: &SessionSpec) -> bool {
    let principal = |spec: &SessionSpec| spec.principal.as_ref().map(|it| it.name.clone());
    (spec.options.rest_instance.is_none() || is_other_login(session, spec))
        && session.spec.group_id == spec.group_id
        && principal(&session.spec) == principal(spec)
}

/// Returns whether `spec` has a Kafka login other than the session's: a token with other claims.
fn is_other_login(session: &Session, spec: &SessionSpec) -> bool {
    let user = spec.kafka_user.as_ref();
    user.is_some_and(|it| it.is_login()) && spec.kafka_user != session.spec.kafka_user
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Client,
    /// The other members of the group get the same topics, and subscribe to them at this time.
    Selector {
        subscribe_at: Instant,
    },
}

pub(super) async fn spawn_change(
    core: &Arc<Core<LocalHost>>,
    session: SessionView,
    spec: SessionSpec,
    cause: Cause,
    deadline: Deadline,
) -> Result<(), SessionError> {
    // This can take long. Within the task, a request whose client has gone could undo a later one.
    let subscription = describe(core, &session, spec, deadline).await?;
    let span = tracing::info_span!("resubscribe", consumer_id = %session.id);
    let changing = change(core.clone(), session, subscription, cause, deadline);
    let changed = core.spawn(span, changing).await;
    changed.map_err(|error| Error::Internal(error.to_string()))?
}

async fn change(
    core: Arc<Core<LocalHost>>,
    session: SessionView,
    subscription: NewSubscription,
    cause: Cause,
    deadline: Deadline,
) -> Result<(), SessionError> {
    if core.identity.remaining_lease().is_zero() {
        return Err(SessionError::NoQuorum);
    }
    let topics = subscription.spec.topics.len();
    if can_change_in_place(&session, &subscription.spec) {
        let running = core.running_session(&session);
        let running = running.ok_or(SessionError::NotOnThisNode)?;
        let change = TopicChange {
            replaces: session.spec.clone(),
            subscription,
            subscribe_at: match cause {
                Cause::Client => Instant::now(),
                Cause::Selector { subscribe_at } => subscribe_at,
            },
        };
        running.change_topics(change, deadline).await?;
    } else {
        reopen(&core, &session, subscription, cause, deadline).await?;
    }
    tracing::info!(consumer_id = %session.id, topics, "the session has another subscription");
    Ok(())
}

/// Asks Kafka about the topics that `spec` adds to the session, and about the ACLs of another login.
async fn describe(
    core: &Core<LocalHost>,
    session: &Session,
    spec: SessionSpec,
    deadline: Deadline,
) -> Result<NewSubscription, Error> {
    let current = session.spec.topic_set();
    let added = spec.topics.iter().filter(|topic| !current.contains(topic));
    let added: Vec<TopicName> = added.cloned().collect();
    let identity = KafkaIdentity::shared(spec.kafka_user.clone());
    if is_other_login(session, &spec) {
        // Otherwise a login without ACLs could stop the session of another token.
        let admin = Admin {
            kafka: &core.host.kafka,
            identity: identity.clone(),
            deadline,
        };
        admin
            .require_topic_acl(&spec.topics, AclOperation::Read)
            .await?;
    }
    let described = new_topics::describe(core, &spec, &added, &identity, deadline).await?;
    let mut initial_partition_counts = BTreeMap::from_iter(described.known.partition_counts());
    initial_partition_counts.extend(described.group_partition_counts);
    Ok(NewSubscription {
        spec,
        added: described.known,
        initial_partition_counts,
    })
}

/// Returns whether the session's Kafka consumer can continue with this specification. With an eager
/// strategy it would gain nothing, because each rebalance revokes all partitions.
fn can_change_in_place(session: &Session, new: &SessionSpec) -> bool {
    let old = &session.spec;
    let mut with_old_topics = new.clone();
    with_old_topics.topics.clone_from(&old.topics);
    let options = &mut with_old_topics.options;
    options.selector.clone_from(&old.options.selector);
    options
        .filter
        .required
        .clone_from(&old.options.filter.required);
    with_old_topics == *old
        && new.kafka_user == old.kafka_user
        && session.mode == AssignmentMode::Subscribed
        && old.assignment_strategy.is_cooperative()
        && !old.topics.is_empty()
        && !new.topics.is_empty()
}

/// Stops the session, and stores the subscription with its positions. The reconcile loop opens it again.
async fn reopen(
    core: &Arc<Core<LocalHost>>,
    before: &Session,
    subscription: NewSubscription,
    cause: Cause,
    deadline: Deadline,
) -> Result<(), SessionError> {
    let _reconcile_pause = core.pause_reconcile(before.creation_stamp);
    let running = core
        .running_session(before)
        .ok_or(SessionError::NotOnThisNode)?;
    let step_deadline = deadline.min(Deadline::after(STEP_TIMEOUT));
    let mut handover = match running.hand_over(step_deadline).await {
        // Kafka may never accept the former token again. The session continues at its commits.
        Err(SessionError::Kafka(_)) if is_other_login(before, &subscription.spec) => None,
        handover => handover?,
    };
    // The session may have completed another change before it stopped.
    let still_applies = |now: &SessionView| {
        now.spec == before.spec
            && (cause == Cause::Client || now.mode == AssignmentMode::Subscribed)
    };
    let Some(session) = core.current_view(before).filter(still_applies) else {
        running.resume();
        return Err(SessionError::HandoverInProgress);
    };
    if cause == Cause::Client
        && let Some(handover) = &mut handover
    {
        handover.idle_time = Duration::ZERO;
    }
    let keeps_member = session.spec.topic_set() == subscription.spec.topic_set()
        && session.spec.assignment_strategy == subscription.spec.assignment_strategy
        // The embedded broker has no static members.
        && !core.host.kafka.config.has_embedded_broker;
    let step_deadline = Deadline::after(STEP_TIMEOUT);
    let is_closed = if keeps_member {
        running.close_keeping_member(step_deadline).await
    } else {
        running.leave(step_deadline).await
    };
    if !is_closed {
        let to_this_node = Move {
            epoch: session.epoch,
            assignment_revision: session.assignment_revision(),
            to: session.owner.clone(),
            handover,
        };
        let moves = [(session.id.clone(), to_this_node)].into();
        // Otherwise, it is opened again at the committed offsets.
        let _ = core.registry.propose(Command::Move { moves }).await;
        return Err(Error::Rebalancing.into());
    }
    let command = Command::Resubscribe {
        claim: session.claim(),
        subscription,
        handover,
    };
    match core.registry.propose(command).await {
        Ok(CommandOutcome::SessionChanged(_)) => Ok(()),
        Ok(_) => Err(SessionError::NotOnThisNode),
        Err(sluice_raft::Error::NoQuorum) => Err(SessionError::NoQuorum),
        Err(sluice_raft::Error::UpgradeInProgress) => Err(SessionError::UpgradeInProgress),
        Err(sluice_raft::Error::OutcomeUnknown) => Err(Error::OutcomeUnknown(
            "the registry did not confirm the subscription in time".to_owned(),
        )
        .into()),
    }
}
