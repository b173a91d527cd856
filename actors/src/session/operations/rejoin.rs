//! Replaces the session's group member, so that Kafka refuses its late commits.
//!
//! A commit that has got no response may still reach the coordinator, and undo later ones. Kafka
//! refuses it only once the member has another id. So the session confirms no commit and runs no
//! transaction until it has replaced its own member, like in a takeover. It keeps its positions,
//! and the group does not rebalance. A manually assigned session has no member to replace.
//!
//! ```text
//!   no response ─► a commit succeeds ─► new Kafka consumer, same instance id ─► commit again ─► 200
//! ```

use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::member::GroupConnection;
use sluice_types::{AssignmentMode, Partitions};
use tokio::time::Instant;

use super::opening::{Membership, confirm_claim, connect};
use super::{OpFuture, Outcome, SessionOp};
use crate::session::Member;
use crate::session::polls::Polls;
use crate::session::setup::Setup;
use crate::{ClaimStatus, EndReason};

/// How long a session keeps its positions while it replaces its member.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::session) enum Rejoined {
    /// No new Kafka consumer could log in, so the session continues with this one.
    Kept(Arc<GroupConnection>),
    Replaced(NewMember),
}

pub(in crate::session) struct NewMember {
    connection: Arc<GroupConnection>,
    member_id: String,
    /// `None` if the group has not assigned partitions in time.
    assigned: Option<Partitions>,
    is_claim_confirmed: bool,
}

/// Queues the op if the member has lost a commit, and returns whether it has.
pub(super) fn queue_if_needed(setup: &Setup, member: &mut Member) -> bool {
    let is_needed = setup.is_of_group(member) && member.has_lost_commit();
    if is_needed {
        member.ops.push_user(SessionOp::Rejoin);
    }
    is_needed
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    membership: &mut Membership,
) -> Option<OpFuture> {
    // Without a lease, the new member could fence that of the session's next owner.
    if !setup.node_has_lease() {
        return None;
    }
    // The old Kafka consumer is about to be fenced, which must not end the session.
    let old = member.take_connection()?;
    membership.begin_takeover();
    let setup = setup.clone();
    Some(Box::pin(async move {
        let connection = match connect(&setup, &AssignmentMode::Subscribed).await {
            Ok(connection) => connection,
            Err(Error::KafkaUserUnavailable { .. }) => {
                return Outcome::Rejoined(Rejoined::Kept(old));
            }
            Err(error) => return Outcome::Stop(EndReason::Failed(error)),
        };
        tracing::info!(parent: &setup.span, "a commit may arrive late, replacing the group member");
        connection.note_topic_ids(&old.topic_ids());
        drop(old);
        let until = Instant::now() + REJOIN_TIMEOUT;
        let assigned = connection.await_assignment(until).await;
        let member_id = connection.consumer.member_id();
        let status = confirm_claim(&setup).await;
        Outcome::Rejoined(Rejoined::Replaced(NewMember {
            connection,
            member_id,
            assigned,
            is_claim_confirmed: matches!(status, Some(ClaimStatus::Owner(_))),
        }))
    }))
}

impl NewMember {
    /// Continues at the same positions if the group has not rebalanced. Otherwise the partitions start
    /// as in any assignment.
    pub(in crate::session) fn apply(
        self,
        setup: &Setup,
        member: &mut Member,
        membership: &mut Membership,
        polls: &mut Polls,
    ) {
        if self.is_claim_confirmed
            && let Some(assigned) = &self.assigned
            && let subscribed = member.keep_subscribed(assigned)
            && member.continue_with(&self.connection, &subscribed)
        {
            membership.confirm(self.member_id);
            return;
        }
        tracing::warn!(parent: &setup.span, "the new member cannot keep the uncommitted positions");
        polls.discard_gathered(member);
        member.replace_connection(self.connection);
        polls.restore_cursor(setup, member);
        if let Some(assigned) = self.assigned {
            member.ops.push_user(SessionOp::Assign(assigned));
        }
    }
}
