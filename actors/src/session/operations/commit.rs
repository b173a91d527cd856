//! Commits offsets to the session's group, for the client or by auto-commit.

use futures::future::{OptionFuture, join};
use sluice_kafka::member::{
    CommitAttempts, CommitDecision, CommitKind, CommitResult, REQUEST_TIMEOUT, split_assigned,
};
use sluice_kafka::{Cursor, Error};
use sluice_runtime::Deadline;
use sluice_types::{Offset, Offsets, Partitions, TopicPartition};
use tokio::time::timeout;

use super::{ClientOp, FollowUp, OpFuture, Outcome, rejoin};
use crate::session::polls::Polls;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;
use crate::session::{Member, reporter};
use crate::{Commit, Committed, EndReason, SessionError};

/// A client's commit over all its attempts.
pub(crate) struct ClientCommit {
    pub(super) what: Commit,
    pub(super) reply: SessionReply<Committed>,
    /// Whether it waits for the outcome of the response in flight.
    pub(super) needs_positions: bool,
    attempts: CommitAttempts,
}

impl ClientCommit {
    /// Creates a client's commit that has made no attempt yet.
    pub(crate) fn new(what: Commit, reply: SessionReply<Committed>) -> Self {
        Self {
            what,
            reply,
            needs_positions: false,
            attempts: CommitAttempts::default(),
        }
    }

    /// Decides whether the positions determine what is committed. Call this before it is queued.
    pub(in crate::session) fn prepare(&mut self, member: &Member) {
        self.needs_positions = match &self.what {
            Commit::Delivered => true,
            Commit::Offsets(offsets) | Commit::Held(offsets) | Commit::Incremented(offsets) => {
                let mut topics = offsets.topics().keys();
                topics.any(|topic| member.knows_former_topic(topic))
            }
            Commit::Operator(_) | Commit::Cursor(_) | Commit::CursorUpTo(..) => false,
        };
    }

    pub(super) fn finish(self, result: Result<Committed, SessionError>) {
        let response = result.map_err(|error| match error {
            SessionError::Kafka(error) => self.attempts.error_for_caller(error).into(),
            error => error,
        });
        self.reply.send(response);
    }

    fn reports_lost_partitions(&self) -> bool {
        match self.what {
            Commit::Offsets(_)
            | Commit::Operator(_)
            | Commit::Cursor(_)
            | Commit::CursorUpTo(..) => true,
            Commit::Delivered | Commit::Held(_) | Commit::Incremented(_) => false,
        }
    }

    /// Responds with the offsets that Kafka has committed.
    fn confirm(self, member: &Member, offsets: Offsets, not_assigned: Partitions) {
        if offsets.is_empty() && !not_assigned.is_empty() {
            return self.finish(Err(Error::NotAssigned(not_assigned).into()));
        }
        self.finish(Ok(Committed {
            offsets,
            not_assigned,
            generation: member.state.generation(),
        }));
    }
}

/// The offsets of a request that the session commits, and the partitions in which it cannot.
struct Selection {
    offsets: Offsets,
    not_assigned: Partitions,
}

/// One attempt of a client's commit, with Kafka's response.
pub(in crate::session) struct Attempt {
    commit: ClientCommit,
    partitions: Partitions,
    not_assigned: Partitions,
    result: CommitResult,
    /// Only for plain offsets, which may be anything.
    log_ends: Option<Offsets>,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    commit: ClientCommit,
) -> Option<OpFuture> {
    if matches!(commit.what, Commit::Delivered) && member.state.is_delivery_unknown() {
        return Some(confirm_if_at_end(setup, member, commit));
    }
    let Selection {
        offsets,
        not_assigned,
    } = match select(setup, member, &commit.what) {
        Ok(selection) => selection,
        Err(error) => {
            commit.finish(Err(error));
            return None;
        }
    };
    if offsets.is_empty() {
        commit.confirm(member, offsets, not_assigned);
        return None;
    }
    member.state.apply_client_commit(&offsets);
    let partitions = offsets.partitions();
    let deadline = commit.reply.deadline;
    let is_plain = matches!(
        commit.what,
        Commit::Offsets(_) | Commit::Held(_) | Commit::Incremented(_)
    );
    let log_ends = is_plain.then(|| log_ends(setup, member, &offsets, deadline));
    // Offsets that the client has named are always sent. So are those of assigned partitions, whose
    // commits anybody can have replaced.
    let is_subscribed = !member.state.is_manual();
    let committing = match commit.what {
        Commit::Cursor(_) | Commit::Delivered if is_subscribed => {
            member.commit_changes(offsets, deadline.instant())
        }
        _ => member.commit(offsets, deadline.instant()),
    };
    Some(Box::pin(async move {
        let (result, log_ends) = join(committing, OptionFuture::from(log_ends)).await;
        Outcome::Committed(Attempt {
            commit,
            partitions,
            not_assigned,
            result,
            log_ends,
        })
    }))
}

/// Responds to a commit of records that a lost owner has delivered. It can be confirmed only if there is
/// nothing to commit, because every partition starts at the end of its log.
fn confirm_if_at_end(setup: &Setup, member: &Member, commit: ClientCommit) -> OpFuture {
    let states = member.state.partition_states().iter();
    let starts: Offsets = states
        .map(|it| (it.topic_partition.clone(), it.position()))
        .collect();
    let connection = member.connection().cloned();
    let blocking = setup.env.kafka.blocking.clone();
    let generation = member.state.generation();
    let wait = REQUEST_TIMEOUT.min(commit.reply.deadline.remaining() / 2);
    Box::pin(async move {
        let is_at_end = move || {
            let logs = connection.and_then(|it| it.bounds(&starts.partitions(), wait).ok());
            logs.is_some_and(|logs| logs.map(|_, log| log.end) == starts)
        };
        commit.finish(match timeout(wait, blocking.run(is_at_end)).await {
            Ok(Ok(true)) => Ok(Committed {
                offsets: Offsets::new(),
                not_assigned: Partitions::new(),
                generation,
            }),
            _ => Err(SessionError::DeliveryUnknown),
        });
        Outcome::Unchanged
    })
}

impl Attempt {
    /// Responds to the client, unless the commit must be repeated because the group rebalances.
    pub(in crate::session) fn apply(
        self,
        setup: &Setup,
        member: &mut Member,
        polls: &mut Polls,
    ) -> FollowUp {
        let mut commit = self.commit;
        let mut result = self.result;
        rejoin_before_confirming(setup, member, &mut result);
        note_result(setup, member, CommitKind::Client, &result);
        member.state.acknowledge_committed(&result.committed);
        let mut received = result.committed.clone();
        if let Some(log_ends) = &self.log_ends {
            received = member.state.without_late(within_logs(received, log_ends));
        }
        skip_committed(member, polls, &received);
        // The REST Proxy's consumer looks its start up only at its first poll.
        if matches!(commit.what, Commit::Held(_) | Commit::Incremented(_)) {
            let seek_to = member.state.start_at_committed(&result.committed);
            member.read_again(seek_to);
        }
        // A fatal error ends the whole session, when the actor next polls the Kafka consumer.
        match commit.attempts.decide(&self.partitions, &result, None) {
            // Each attempt sends all offsets, so the last one has the whole response.
            CommitDecision::Done => commit.confirm(member, result.committed, self.not_assigned),
            CommitDecision::Retry => return FollowUp::Retry(ClientOp::Commit(commit)),
            // Their topic was deleted. The group revokes them when it notices that.
            CommitDecision::Failed(Error::PartitionNotFound(deleted))
                if deleted.len() + result.committed.len() == self.partitions.len() =>
            {
                let mut not_assigned = self.not_assigned;
                if commit.reports_lost_partitions() {
                    not_assigned.extend(deleted.iter());
                }
                commit.confirm(member, result.committed, not_assigned);
            }
            CommitDecision::Failed(error) => commit.finish(Err(error.into())),
            CommitDecision::Fenced => {
                commit.finish(Err(SessionError::NotOnThisNode));
                return FollowUp::Stop(EndReason::Fenced);
            }
        }
        FollowUp::None
    }
}

/// Commits the offsets that are acknowledged and not yet committed.
pub(in crate::session) fn start_auto(member: &mut Member) -> Option<OpFuture> {
    let committing = member.auto_commit()?;
    Some(Box::pin(
        async move { Outcome::AutoCommitted(committing.await) },
    ))
}

pub(in crate::session) fn apply_auto(
    setup: &Setup,
    member: &mut Member,
    mut result: CommitResult,
) -> FollowUp {
    rejoin_before_confirming(setup, member, &mut result);
    note_result(setup, member, CommitKind::Auto, &result);
    if result.is_fenced {
        FollowUp::Stop(EndReason::Fenced)
    } else {
        FollowUp::None
    }
}

/// Waits for a successful commit, so that the session goes on reading while it has no coordinator.
fn rejoin_before_confirming(setup: &Setup, member: &mut Member, result: &mut CommitResult) {
    if !result.committed.is_empty() && rejoin::queue_if_needed(setup, member) {
        result.withhold_confirmation();
    }
}

/// Updates the member's state and the metrics with the result of a commit.
pub(super) fn note_result(
    setup: &Setup,
    member: &mut Member,
    kind: CommitKind,
    result: &CommitResult,
) {
    member.note_commit(kind, result);
    reporter::count_commit(setup, kind, result);
}

/// Keeps records that the client has committed from coming again. The position is before them
/// after a takeover, a rebalance, or a response that seemed lost.
pub(super) fn skip_committed(member: &mut Member, polls: &mut Polls, committed: &Offsets) {
    let mut partitions = member.state.partition_states().iter();
    if partitions.any(|it| committed.get(&it.topic_partition) > Some(&it.position())) {
        polls.discard_gathered(member);
    }
    let seek_to = member.state.skip_committed(committed);
    member.read_again(seek_to);
}

/// Returns the ends of the logs, as far as they are known. Asks Kafka only where an offset is ahead
/// of the position and no fetch has had a response, as right after a takeover.
fn log_ends(
    setup: &Setup,
    member: &Member,
    offsets: &Offsets,
    deadline: Deadline,
) -> impl Future<Output = Offsets> + use<> {
    let connection = member.connection().cloned();
    let blocking = setup.env.kafka.blocking.clone();
    let is_ahead = |at: &TopicPartition, offset: &Offset| {
        member.state.position(at).is_some_and(|it| it < *offset)
    };
    let are_ahead = offsets.map(is_ahead);
    async move {
        let mut ends = Offsets::new();
        let Some(connection) = connection else {
            return ends;
        };
        let mut unknown = Partitions::new();
        for (at, is_ahead) in are_ahead.iter() {
            if let Some(end) = connection.consumer.cached_end(&at) {
                ends.insert(&at, end);
            } else if *is_ahead {
                unknown.insert(at);
            }
        }
        if unknown.is_empty() {
            return ends;
        }
        let wait = REQUEST_TIMEOUT.min(deadline.remaining() / 2);
        let lookup = blocking.run(move || connection.bounds(&unknown, wait));
        if let Ok(Ok(Ok(bounds))) = timeout(wait, lookup).await {
            ends.append(bounds.map(|_, log| log.end));
        }
        ends
    }
}

fn select(setup: &Setup, member: &Member, what: &Commit) -> Result<Selection, SessionError> {
    let state = &member.state;
    Ok(match what {
        Commit::Delivered if state.is_streamed() => {
            return Err(SessionError::InvalidCursor(
                "is required: the session cannot know which events of its stream have arrived",
            ));
        }
        Commit::Delivered => Selection {
            offsets: state.delivered_offsets(),
            not_assigned: Partitions::new(),
        },
        Commit::Offsets(offsets) => select_committable(member, offsets),
        Commit::Held(offsets) => select_held(member, offsets),
        Commit::Incremented(offsets) => select_held(member, &state.without_excess(offsets)),
        Commit::Operator(targets) => {
            let mut targets = targets.clone();
            targets.retain(|at, _| !state.has_committed(at));
            select_committable(member, &targets)
        }
        Commit::Cursor(text) => select_cursor(member, &setup.decode_cursor(text)?),
        Commit::CursorUpTo(text, ends) => {
            let whole = select_cursor(member, &setup.decode_cursor(text)?);
            let ends = state.offsets_after_gaps(ends);
            let limited = ends
                .iter()
                .filter_map(|(at, end)| Some((at.clone(), *whole.offsets.get(&at)?.min(end))));
            let lost = whole.not_assigned.iter().filter(|at| ends.contains(at));
            Selection {
                offsets: without_skipped(member, limited.collect()),
                not_assigned: lost.collect(),
            }
        }
    })
}

fn select_cursor(member: &Member, cursor: &Cursor) -> Selection {
    Selection {
        offsets: member.state.valid_positions(cursor),
        not_assigned: member.state.lost_partitions(cursor),
    }
}

fn select_held(member: &Member, offsets: &Offsets) -> Selection {
    let (mut held, _) = split_assigned(&member.state, offsets);
    // kafka-bridge-client sends the last offset of every partition each time, so all its commits
    // would fail while a partition of a recreated topic is empty.
    held.retain(|at, offset| {
        !(may_be_stale(member, at, *offset) && is_beyond_log(member, at, *offset))
    });
    select_committable(member, &without_skipped(member, held))
}

/// Treats an offset that may be stale like one of a partition that a rebalance has taken away.
fn select_committable(member: &Member, offsets: &Offsets) -> Selection {
    let (mut assigned, mut not_assigned) = split_assigned(&member.state, offsets);
    assigned.retain(|at, offset| {
        let is_stale = may_be_stale(member, at, *offset);
        not_assigned.extend(is_stale.then(|| at.clone()));
        !is_stale
    });
    Selection {
        offsets: member.state.offsets_after_gaps(&assigned),
        not_assigned,
    }
}

fn is_beyond_log(member: &Member, at: &TopicPartition, offset: Offset) -> bool {
    let connection = member.connection();
    let end = connection.and_then(|connection| connection.consumer.cached_end(at));
    end.is_some_and(|end| offset > end)
}

/// Removes the offsets that an operator's reset has skipped.
fn without_skipped(member: &Member, mut offsets: Offsets) -> Offsets {
    offsets.retain(|at, offset| {
        let start = member.metadata().start_overrides.get(at);
        !start.is_some_and(|start| member.state.is_before_seek(at, start, *offset))
    });
    offsets
}

/// Returns whether a plain offset may be from before a change that the client does not know of: an
/// operator's seek, or a recreated topic. Nobody knows where a deleted topic has ended, so any
/// offset ahead of the position may belong to it.
fn may_be_stale(member: &Member, at: &TopicPartition, offset: Offset) -> bool {
    if !member.state.has_reached(at, offset) && member.knows_former_topic(&at.topic) {
        return true;
    }
    let start = member.metadata().start_overrides.get(at);
    start.is_some_and(|start| member.state.undoes_seek(at, start, offset))
}

/// Removes the offsets beyond their logs: nobody has delivered those records, and the reset policy would
/// apply there. If an end is not known, the offset counts, as it would for the next owner.
fn within_logs(mut offsets: Offsets, log_ends: &Offsets) -> Offsets {
    offsets.retain(|at, offset| log_ends.get(at).is_none_or(|end| *offset <= *end));
    offsets
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    fn offsets(offset: i64) -> Offsets {
        let at = TopicPartition {
            topic: "orders".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        Offsets::from_iter([(at, Offset::new(offset).unwrap())])
    }

    #[test]
    fn a_commit_counts_unless_it_is_known_to_be_beyond_the_log() {
        assert_eq!(within_logs(offsets(30), &offsets(30)), offsets(30));
        assert_eq!(within_logs(offsets(30), &Offsets::new()), offsets(30));
        assert!(within_logs(offsets(31), &offsets(30)).is_empty());
    }
}
