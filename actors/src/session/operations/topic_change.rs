//! Changes the topics of a session whose member stays in its group (KIP-429). Cursors, commits and
//! buffered records stay valid in the topics that stay.
//!
//! ```text
//!   pending auto-commit ─► the registry has ─► removed topics are ─► the Kafka consumer subscribes,
//!                          the new topics      no longer read        and the group rebalances
//! ```
//! If the owner is lost before the last step, the next owner gets the old partitions, and its
//! `PartitionCheck` makes the group rebalance.

use std::sync::Arc;

use sluice_kafka::member::{CommitKind, CommitResult, REQUEST_TIMEOUT};
use sluice_types::{AssignmentMode, KnownTopics, SeekSeq, SessionSpec};
use tokio::time::Instant;

use super::commit::note_result;
use super::{OpFuture, Outcome, TimeoutAction, TimeoutCell, refuse_unrecorded};
use crate::session::Member;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;
use crate::{SessionError, TopicChange};

/// A change that the registry has stored.
pub(in crate::session) struct Recorded {
    change: Box<TopicChange>,
    seq: SeekSeq,
    commit_result: CommitResult,
    reply: SessionReply<()>,
}

/// What the session must still do for a change that it has applied.
pub(in crate::session) enum Changed {
    /// Subscribe the Kafka consumer at this time.
    Subscribe { at: Instant, adds_topics: bool },
    /// Replace the Kafka consumer, which would not read one of the added topics.
    Reopen,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &Member,
    timeout_action: TimeoutCell,
    change: Box<TopicChange>,
    reply: SessionReply<()>,
) -> Option<OpFuture> {
    if *setup.spec != change.replaces || member.metadata().mode != AssignmentMode::Subscribed {
        // The request is sent again, and then finds the session as it is now.
        reply.refuse(SessionError::HandoverInProgress);
        return None;
    }
    let kept = change.subscription.spec.topic_set();
    let mut last_offsets = member.pending_auto_commit();
    last_offsets.retain(|at, _| !kept.contains(&at.topic));
    let committing = member.commit(last_offsets, Instant::now() + REQUEST_TIMEOUT);
    let seq = member.state.seek_seq().next();
    let setup = setup.clone();
    Some(Box::pin(async move {
        let commit_result = committing.await;
        // Another member's change may start a rebalance now, which must not restart this session.
        timeout_action.set(TimeoutAction::Continue);
        let registry = &setup.env.registry;
        let subscription = change.subscription.clone();
        match registry
            .record_subscription(&setup.claim, seq, subscription)
            .await
        {
            Ok(()) => Outcome::TopicsChanged(Recorded {
                change,
                seq,
                commit_result,
                reply,
            }),
            Err(error) => refuse_unrecorded(reply, error, "subscription"),
        }
    }))
}

impl Recorded {
    /// Gives the session its new topics, and responds to the request.
    pub(in crate::session) fn apply(
        self,
        setup: &mut Setup,
        member: &mut Member,
        publish: impl FnOnce(Arc<SessionSpec>),
    ) -> Changed {
        note_result(setup, member, CommitKind::Auto, &self.commit_result);
        let new = self.change.subscription;
        let changed = if can_read(member, &new.added) {
            Changed::Subscribe {
                at: self.change.subscribe_at,
                adds_topics: !new.initial_partition_counts.is_empty(),
            }
        } else {
            Changed::Reopen
        };
        let mut metadata = member.metadata().clone();
        new.update_topics(
            &setup.spec.topics,
            &mut metadata.known_topics,
            &mut metadata.initial_partition_counts,
        );
        member.accept_metadata(metadata, []);
        member.change_topics(&new.spec.topics, self.seq);
        let spec = Arc::make_mut(&mut setup.spec);
        spec.principal = new.spec.principal;
        spec.topics = new.spec.topics;
        spec.options = new.spec.options;
        publish(setup.spec.clone());
        self.reply.send(Ok(()));
        changed
    }
}

/// Returns whether the Kafka consumer would read these topics. It would not if it has read a deleted
/// topic of the same name, or if it already has partitions of one, which the group does not assign twice.
fn can_read(member: &Member, added: &KnownTopics) -> bool {
    let Some(connection) = member.connection() else {
        return true;
    };
    let former_ids = connection.topic_ids();
    added.partition_counts().all(|(topic, _)| {
        let former_id = former_ids.get(&topic);
        former_id.is_none_or(|id| added.ids(&topic).contains(id))
            && !member.unsubscribed().topics().contains_key(&topic)
    })
}
