//! A seek moves the session's positions. It is written to the registry before it is applied, so
//! that a crash between the two steps cannot skip records.
//!
//! # A seek of an operator
//! The client does not know of it, and may still commit what it has received before. Its cursors
//! are invalid, as after any seek. Plain offsets count only if reading has reached them since. The
//! start override says who has made the seek, so this also holds on the next owner. If that owner
//! starts beyond the log's end at the time of the seek, it refuses only offsets below the target.

use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::client::require_all;
use sluice_kafka::member::{GroupConnection, REQUEST_TIMEOUT, split_assigned};
use sluice_kafka::{Error, SeekTarget};
use sluice_runtime::Deadline;
use sluice_types::{
    Offset, Offsets, OverrideSource, PartitionMap, Partitions, SeekSeq, StartOverride,
};
use tokio::time::Instant;

use super::{OpFuture, Outcome, TimeoutAction, TimeoutCell, refuse, refuse_unrecorded};
use crate::Seek;
use crate::session::Member;
use crate::session::polls::Polls;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;

/// How long a seek waits for commits that were sent before it.
const PENDING_COMMITS_TIMEOUT: Duration = Duration::from_secs(5);

/// Who has requested a seek.
enum Requester {
    /// The session's client. These are the offsets up to which it may have records, where that is known.
    Client(Offsets),
    /// An operator, who resets only the partitions in which the group's commit is the expected one.
    Operator(PartitionMap<Option<Offset>>),
}

/// A seek that the registry has stored.
pub(in crate::session) struct Recorded {
    start_overrides: PartitionMap<StartOverride>,
    seq: SeekSeq,
    reply: SessionReply<Offsets>,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &Member,
    timeout_action: TimeoutCell,
    what: Seek,
    reply: SessionReply<Offsets>,
) -> Option<OpFuture> {
    let targets = match targets(setup, member, &what) {
        Ok(targets) => targets,
        Err(error) => {
            reply.refuse(error);
            return None;
        }
    };
    let connection = member.connection().cloned()?;
    let requester = match what {
        Seek::Operator { expected, .. } => Requester::Operator(expected),
        Seek::Partitions(_) | Seek::Topic(..) => {
            Requester::Client(delivered_ends(member, &connection))
        }
    };
    let seq = member.state.seek_seq().next();
    let setup = setup.clone();
    Some(Box::pin(async move {
        let preparing = prepare(&setup, connection, targets, seq, requester, reply.deadline);
        let start_overrides = match preparing.await {
            Ok(start_overrides) => start_overrides,
            Err(error) => return refuse(reply, error),
        };
        if start_overrides.is_empty() {
            reply.send(Ok(Offsets::new()));
            return Outcome::Unchanged;
        }
        timeout_action.set(TimeoutAction::Reopen);
        let registry = &setup.env.registry;
        let recording = registry.record_seek(&setup.claim, seq, start_overrides.clone());
        match recording.await {
            Ok(()) => Outcome::Sought(Recorded {
                start_overrides,
                seq,
                reply,
            }),
            Err(error) => refuse_unrecorded(reply, error, "seek"),
        }
    }))
}

impl Recorded {
    /// Moves the positions, and responds to the client.
    pub(in crate::session) fn apply(self, member: &mut Member, polls: &mut Polls) {
        let offsets = self.start_overrides.map(|_, start| start.offset);
        member.record_seek(self.seq, self.start_overrides);
        let (_, revoked) = split_assigned(&member.state, &offsets);
        polls.discard_gathered(member);
        member.seek(offsets.clone(), self.seq);
        if revoked.is_empty() {
            self.reply.send(Ok(offsets));
        } else {
            let reason = "the group revoked a partition during the seek";
            self.reply.refuse(Error::OutcomeUnknown(reason.to_owned()));
        }
    }
}

/// Returns how far the session can have delivered in each partition, where that is known.
fn delivered_ends(member: &Member, connection: &GroupConnection) -> Offsets {
    let partitions = member.state.partition_states().iter();
    let ends = partitions.filter_map(|partition| {
        let at = &partition.topic_partition;
        let log_end = || connection.consumer.cached_end(at);
        Some((at.clone(), partition.delivered_end().or_else(log_end)?))
    });
    ends.collect()
}

fn targets(setup: &Setup, member: &Member, what: &Seek) -> Result<PartitionMap<SeekTarget>, Error> {
    let targets: PartitionMap<SeekTarget> = match what {
        Seek::Partitions(targets) => targets.clone(),
        Seek::Operator { targets, .. } => {
            let (assigned, _) = split_assigned(&member.state, targets);
            assigned.map(|_, offset| SeekTarget::Offset(*offset))
        }
        Seek::Topic(topic, target) => {
            let assigned = member.state.partitions();
            if !assigned.topics().contains_key(topic) {
                let count = member
                    .metadata()
                    .initial_partition_counts
                    .get_key_value(topic);
                return Err(Error::NotAssigned(Partitions::all_of(count)));
            }
            let of_topic = assigned.iter().filter(|at| at.topic == *topic);
            of_topic.map(|at| (at, *target)).collect()
        }
    };
    let (_, foreign) = split_assigned(&member.state, &targets);
    if !foreign.is_empty() {
        return Err(Error::NotAssigned(foreign));
    }
    let by_time = |target: &SeekTarget| matches!(target, SeekTarget::Timestamp(_));
    let has_times = targets.iter().any(|(_, target)| by_time(target));
    if has_times && setup.env.kafka.config.has_embedded_broker {
        return Err(Error::Unsupported("seek to a timestamp"));
    }
    Ok(targets)
}

/// Waits for commits that were sent before the seek, and returns the start overrides of the seek.
async fn prepare(
    setup: &Setup,
    connection: Arc<GroupConnection>,
    targets: PartitionMap<SeekTarget>,
    seq: SeekSeq,
    requester: Requester,
    deadline: Deadline,
) -> Result<PartitionMap<StartOverride>, Error> {
    let commits_deadline = deadline
        .instant()
        .min(Instant::now() + PENDING_COMMITS_TIMEOUT);
    if !connection.await_pending_commits(commits_deadline).await {
        let why = "a commit that was sent before the seek has not finished".to_owned();
        return Err(Error::KafkaUnavailable(why));
    }
    let timeout = deadline.remaining().min(REQUEST_TIMEOUT);
    let look_up = move || look_up_starts(&connection, &targets, seq, &requester, timeout);
    setup.env.kafka.blocking.run(look_up).await?
}

/// *Blocking.* Reads the target offsets and the committed offsets from Kafka, and the ends of the logs
/// in which it is not known how far records were delivered.
fn look_up_starts(
    connection: &GroupConnection,
    targets: &PartitionMap<SeekTarget>,
    seq: SeekSeq,
    requester: &Requester,
    timeout: Duration,
) -> Result<PartitionMap<StartOverride>, Error> {
    let partitions = targets.partitions();
    let resolve = |targets: &PartitionMap<SeekTarget>| -> Result<_, Error> {
        require_all(connection.resolve(targets, timeout)?, &partitions)
    };
    let offsets = resolve(targets)?;
    let ends = resolve(&targets.map(|at, _| {
        match requester {
            Requester::Client(delivered_ends) => delivered_ends
                .get(at)
                .map_or(SeekTarget::Latest, |end| SeekTarget::Offset(*end)),
            // Other members of the group may have delivered more than this session.
            Requester::Operator(_) => SeekTarget::Latest,
        }
    }))?;
    // The next owner would take a missed commit for a newer one, which ends the seek. The plain read
    // can itself be the one that finds another coordinator.
    let is_doubtful = || connection.may_have_missed_commits();
    let read = || connection.committed(&partitions, timeout);
    let committed = match (!is_doubtful()).then(read).transpose()? {
        Some(committed) if !is_doubtful() => committed,
        _ => connection.confirmed_commits(&partitions, timeout)?,
    };
    let mut start_overrides = PartitionMap::new();
    // Both maps have exactly the requested partitions.
    for ((at, &offset), (_, &end)) in offsets.iter().zip(ends.iter()) {
        let commit_at_write = committed.valid.get(&at).cloned();
        let source = match requester {
            Requester::Client(_) => OverrideSource::Seek {
                seq,
                delivered_end: end,
            },
            Requester::Operator(expected) => {
                let actual = commit_at_write.as_ref().map(|commit| commit.offset);
                if expected.get(&at).is_some_and(|it| *it != actual) {
                    continue;
                }
                OverrideSource::Operator { seq, log_end: end }
            }
        };
        let start = StartOverride {
            offset,
            commit_at_write,
            source,
        };
        start_overrides.insert(&at, start);
    }
    Ok(start_overrides)
}
