//! Accepts the partitions that the group assigns: confirms the session's claim, and finds where each
//! partition starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::SessionMetadata;
use sluice_kafka::member::{
    AssignmentError, AssignmentSource, FoundStarts, GroupConnection, MemberOp, QueuedMemberOp,
    RETRY_DELAY, StartFinder, TopicIdChanges, leave_group, recorded_topic_ids,
};
use sluice_types::{AssignmentMode, Offsets, Partitions, TopicId, TopicName};
use tokio::time::{Instant, sleep};

use super::opening::{Membership, confirm_claim};
use super::{OpFuture, Outcome, SessionOp, recreated_topics};
use crate::session::Member;
use crate::session::setup::Setup;
use crate::{ClaimStatus, EndReason};

/// How long a session that has ended may take to leave its group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// An assignment whose starts are known.
pub(in crate::session) struct Accepted {
    member_id: String,
    metadata: SessionMetadata,
    id_changes: TopicIdChanges,
    found: FoundStarts,
}

impl Accepted {
    /// Stores what the op has learned, and returns the starts that the Kafka consumer must get.
    pub(in crate::session) fn apply(
        self,
        member: &mut Member,
        membership: &mut Membership,
    ) -> FoundStarts {
        let metadata = SessionMetadata {
            pending_handover: None,
            ..self.metadata
        };
        member.accept_metadata(metadata, self.id_changes.recreated);
        membership.confirm(self.member_id);
        self.found
    }
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    membership: &Membership,
    mut partitions: Partitions,
) -> Option<OpFuture> {
    let connection = member.connection().cloned()?;
    if member.metadata().mode == AssignmentMode::Subscribed {
        partitions = member.keep_subscribed(&partitions);
    }
    let setup = setup.clone();
    let finder = member.finder();
    let mut metadata = member.metadata().clone();
    let member_id = connection.consumer.member_id();
    let is_confirmed = membership.is_confirmed(&member_id);
    let is_first = !membership.was_assigned();
    let is_fresh = is_first && !membership.is_takeover();
    Some(Box::pin(async move {
        // librdkafka may have joined the group again by itself, after the claim became invalid.
        if !is_confirmed && let Err(reason) = confirm(&setup, &connection, &mut metadata).await {
            return Outcome::Stop(reason);
        }
        // The topic ids of a new session were recorded when it was created, if Kafka responded.
        let recorded = recorded_topic_ids(&partitions, &metadata.known_topics);
        let ids = if is_fresh && recorded.len() == partitions.topics().len() {
            recorded
        } else {
            wait_for_topic_ids(&finder, &connection, &partitions).await
        };
        let overridden = metadata.start_overrides.partitions();
        let finding =
            finder.find_for_assignment(&connection, is_first, &partitions, &ids, &mut metadata);
        let (found, id_changes) = match finding.await {
            Ok(found) => found,
            Err(AssignmentError::TopicsRecreated(_)) => {
                return Outcome::Stop(EndReason::TopicRecreated);
            }
            Err(AssignmentError::Refused(refusal)) => {
                return Outcome::AssignmentRefused(partitions, refusal);
            }
        };
        let saving =
            recreated_topics::save(&setup, &id_changes, &found, &overridden, &mut metadata);
        if let Err(reason) = saving.await {
            return Outcome::Stop(reason);
        }
        Outcome::Accepted(Accepted {
            member_id,
            metadata,
            id_changes,
            found,
        })
    }))
}

/// Confirms the claim, and replaces `metadata` by that of the registry.
async fn confirm(
    setup: &Setup,
    connection: &Arc<GroupConnection>,
    metadata: &mut SessionMetadata,
) -> Result<(), EndReason> {
    let reason = match confirm_claim(setup).await {
        Some(ClaimStatus::Owner(stored)) => {
            // The handover came with the open request. It is kept until the first assignment is
            // applied, even if librdkafka has joined the group again by itself.
            *metadata = SessionMetadata {
                pending_handover: metadata.pending_handover.take(),
                ..*stored
            };
            return Ok(());
        }
        Some(ClaimStatus::Fenced) => return Err(EndReason::Fenced),
        Some(ClaimStatus::Deleted) => EndReason::Fenced,
        // The owner of the session may stay unknown for ever. Until it is known, the partitions go
        // to other members.
        None => EndReason::LeaseLost,
    };
    // librdkafka leaves the group only after it has a response to the assignment.
    decline(setup, connection);
    leave_group(connection, false, Instant::now() + LEAVE_TIMEOUT).await;
    Err(reason)
}

/// Responds to a rebalance at once while the session ends, because librdkafka waits for that. Other
/// ops of the member are no longer needed.
pub(in crate::session) fn dismiss(
    setup: &Setup,
    member: &mut Member,
    op: QueuedMemberOp<SessionOp>,
) {
    match op {
        QueuedMemberOp::User(SessionOp::Assign(_)) => {
            if let Some(connection) = member.connection() {
                decline(setup, connection);
            }
        }
        QueuedMemberOp::Member(MemberOp::Revoke(partitions)) => {
            member.apply_revocation(&partitions)
        }
        QueuedMemberOp::User(SessionOp::Open | SessionOp::Rewind | SessionOp::Rejoin)
        | QueuedMemberOp::Member(
            MemberOp::Reposition(_)
            | MemberOp::ResetOutOfRange(_)
            | MemberOp::FindStarts(_)
            | MemberOp::CommitStarts(_),
        ) => {}
    }
}

fn decline(setup: &Setup, connection: &GroupConnection) {
    if let Err(error) = connection.consumer.assign(&Offsets::new()) {
        tracing::debug!(parent: &setup.span, %error, "cannot decline an assignment");
    }
}

/// Returns who assigns the partitions of a session in this mode.
pub(in crate::session) fn source(mode: &AssignmentMode) -> AssignmentSource {
    match mode {
        AssignmentMode::Subscribed => AssignmentSource::Group,
        AssignmentMode::Assigned { revision, .. } => AssignmentSource::Client {
            revision: i32::try_from(*revision).unwrap_or(i32::MAX),
        },
    }
}

/// Fetches the topic ids of these partitions. Retries until Kafka responds.
async fn wait_for_topic_ids(
    finder: &StartFinder,
    connection: &Arc<GroupConnection>,
    partitions: &Partitions,
) -> BTreeMap<TopicName, TopicId> {
    let topics: Vec<TopicName> = partitions.topics().keys().cloned().collect();
    loop {
        match finder.topic_ids(connection, topics.clone()).await {
            Ok(ids) => return ids,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
