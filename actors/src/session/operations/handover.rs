//! In a planned move, the session hands its positions over to the next owner. Before that, it
//! completes what it has begun, and starts nothing new.
//!
//! ```text
//!  request: the waiting poll returns, fetching stops, new requests get `HandoverInProgress`
//!    │  wait until the running op and a rebalance end, the response in flight is delivered or lost
//!    ▼
//!  commit: the final auto-commit is made, then the group's committed offsets are read
//!    ▼
//!  reply: the node gets the positions and the committed offsets ──► another node opens the session
//!    │
//!    └─ if a step or the move fails, the session serves requests again
//! ```

use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::member::{CommitKind, CommitResult, GroupConnection};
use sluice_types::{Handover, OffsetAndMetadata, OverrideSource, PartitionMap, StartOverride};
use tokio::time::Instant;

use super::commit::note_result;
use super::opening::Membership;
use super::{FollowUp, OpFuture, Outcome};
use crate::session::Member;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;
use crate::{EndReason, SessionError};

/// Time that is reserved for the last steps: the commit, and reading the committed offsets.
const COMMIT_RESERVE: Duration = Duration::from_secs(3);

/// A session's handover that cannot begin yet.
pub(in crate::session) struct QueuedHandover {
    /// Until when it waits for a rebalance and for the response in flight.
    wait_until: Instant,
    reply: SessionReply<Option<Handover>>,
}

impl QueuedHandover {
    /// Creates a handover request whose wait leaves time for the final commit before its deadline.
    pub(in crate::session) fn new(reply: SessionReply<Option<Handover>>) -> Self {
        let remaining = reply.deadline.remaining();
        let max_wait = remaining.saturating_sub(COMMIT_RESERVE).max(remaining / 2);
        Self {
            wait_until: Instant::now() + max_wait,
            reply,
        }
    }

    pub(in crate::session) fn remaining_wait(&self) -> Duration {
        self.wait_until.saturating_duration_since(Instant::now())
    }

    pub(in crate::session) fn is_wait_over(&self) -> bool {
        self.remaining_wait().is_zero()
    }

    pub(in crate::session) fn refuse(self, error: SessionError) {
        self.reply.refuse(error);
    }
}

/// The result of the final auto-commit, and the group's committed offsets after it.
pub(in crate::session) struct Prepared {
    commit_result: CommitResult,
    committed: Result<PartitionMap<OffsetAndMetadata>, Error>,
    reply: SessionReply<Option<Handover>>,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    membership: &Membership,
    handover: QueuedHandover,
) -> Option<OpFuture> {
    member.skip_gaps();
    let reply = handover.reply;
    let deadline = reply.deadline;
    let connection = match member.connection() {
        Some(connection) if membership.was_assigned() => connection.clone(),
        // The session has never had partitions: there is nothing to hand over.
        _ => {
            reply.send(Ok(None));
            return None;
        }
    };
    let until = Instant::now() + deadline.remaining() / 2;
    let committing = member.commit(member.pending_auto_commit(), until);
    let partitions = member.state.partitions();
    let blocking = setup.env.kafka.blocking.clone();
    Some(Box::pin(async move {
        let commit_result = committing.await;
        let timeout = deadline.remaining();
        let committed = if commit_result.is_fenced {
            Ok(PartitionMap::new())
        } else {
            let request = blocking.run(move || connection.committed(&partitions, timeout));
            async { Ok(request.await??.valid) }.await
        };
        Outcome::HandoverPrepared(Prepared {
            commit_result,
            committed,
            reply,
        })
    }))
}

impl Prepared {
    /// Responds with the session's positions. The next owner continues to count its `idle_time`.
    pub(in crate::session) fn apply(
        self,
        setup: &Setup,
        member: &mut Member,
        idle_time: Duration,
    ) -> FollowUp {
        note_result(setup, member, CommitKind::Auto, &self.commit_result);
        let is_broken = |connection: &GroupConnection| connection.consumer.fatal_error().is_some();
        if self.commit_result.is_fenced || member.connection().is_some_and(|it| is_broken(it)) {
            self.reply.refuse(SessionError::NotOnThisNode);
            return FollowUp::Stop(EndReason::Fenced);
        }
        // If this fails or is no longer awaited, the session gets `SessionRequest::Resume`.
        match self.committed {
            Ok(committed) => self.reply.send(Ok(Some(Handover {
                start_overrides: start_overrides(member, &committed),
                client_positions: member.state.client_positions(),
                first_uncommitted: member.state.first_uncommitted(),
                held_since: member.state.held_since(),
                idle_time,
            }))),
            Err(error) => self.reply.refuse(error),
        }
        FollowUp::None
    }
}

fn start_overrides(
    member: &Member,
    committed: &PartitionMap<OffsetAndMetadata>,
) -> PartitionMap<StartOverride> {
    let source = OverrideSource::Handover(member.state.seek_seq());
    let positions = member.state.handover_positions();
    positions.map(|topic_partition, &offset| StartOverride {
        offset,
        commit_at_write: committed.get(topic_partition).cloned(),
        source,
    })
}
