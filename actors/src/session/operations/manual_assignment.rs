//! Makes a session manually assigned: it reads the partitions that the client names, and leaves the
//! group.
//!
//! While this op runs, the session is still subscribed here, but the registry may already have the
//! assignment and move the session as a manually assigned one. So no poll gets records meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::member::{
    FoundStarts, GroupConnection, GroupHistory, StartFinder, compare_topic_ids, leave_group,
    start_overrides_at,
};
use sluice_kafka::{Error, SessionMetadata};
use sluice_runtime::Deadline;
use sluice_types::{
    AssignmentMode, Offset, OffsetReset, Offsets, OverrideSource, PartitionMap, Partitions,
    SeekSeq, StartOverride, TopicName, TopicPartition,
};
use tokio::time::{Instant, sleep};

use super::ending::MEMBER_CHECK_INTERVAL;
use super::opening::{Membership, connect};
use super::recreated_topics::record_topic_ids;
use super::{OpFuture, Outcome, TimeoutAction, TimeoutCell, refuse, refuse_unrecorded};
use crate::session::Member;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;
use crate::{Assignment, SessionError, SessionRegistryError};

/// How long leaving the group may take, even after the request's deadline. If the member does not
/// leave, other members get its partitions only when it times out.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A manual assignment that the registry has stored.
pub(in crate::session) struct Assigned {
    prepared: Prepared,
    reply: SessionReply<Assignment>,
}

/// The Kafka consumer of a manual assignment, and where it starts.
struct Prepared {
    connection: Arc<GroupConnection>,
    metadata: SessionMetadata,
    found: FoundStarts,
}

/// What the op needs of the session as it was before.
struct Before {
    connection: Option<Arc<GroupConnection>>,
    metadata: SessionMetadata,
    uncommitted: Offsets,
    seek_seq: SeekSeq,
    finder: StartFinder,
}

impl Assigned {
    /// Replaces the Kafka consumer. Returns the starts that the new one must get, and the request that
    /// waits for this.
    pub(in crate::session) fn apply(
        self,
        member: &mut Member,
        membership: &mut Membership,
    ) -> (FoundStarts, SessionReply<Assignment>) {
        member.replace_connection(self.prepared.connection);
        member.accept_metadata(self.prepared.metadata, []);
        membership.confirm(String::new());
        // These starts are in the registry as start overrides, so they need no commit.
        let found = FoundStarts {
            uncommitted_starts: Offsets::new(),
            ..self.prepared.found
        };
        (found, self.reply)
    }
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &Member,
    membership: &Membership,
    timeout_action: TimeoutCell,
    partitions: Partitions,
    reply: SessionReply<Assignment>,
) -> OpFuture {
    let setup = setup.clone();
    let deadline = reply.deadline;
    let next_revision = next_revision(member, membership, deadline);
    let before = Before {
        connection: member.connection().cloned(),
        metadata: member.metadata().clone(),
        uncommitted: member.pending_auto_commit(),
        seek_seq: member.state.seek_seq(),
        finder: member.finder(),
    };
    let old = member.connection().cloned();
    Box::pin(async move {
        let revision = match next_revision.await {
            Ok(revision) => revision,
            Err(error) => return refuse(reply, error),
        };
        let prepared = match prepare(&setup, before, &partitions, revision, deadline).await {
            Ok(prepared) => prepared,
            Err(error) => return refuse(reply, error),
        };
        // The registry may have the new assignment from here on: the op must not be aborted.
        timeout_action.set(TimeoutAction::Continue);
        let starts = prepared.metadata.start_overrides.clone();
        let registry = &setup.env.registry;
        let recording = registry.record_assignment(&setup.claim, partitions, revision, starts);
        if let Err(error) = recording.await {
            // The session is opened again, in the mode that the registry has. If that is the
            // new one, nothing would make the old member leave later. If not, it joins again.
            if let (SessionRegistryError::OutcomeUnknown, Some(old)) = (&error, &old) {
                leave_group(old, true, Instant::now() + LEAVE_TIMEOUT).await;
            }
            return refuse_unrecorded(reply, error, "assignment");
        }
        if let Some(old) = old {
            let until = deadline.instant().max(Instant::now() + LEAVE_TIMEOUT);
            leave_group(&old, true, until).await;
        }
        Outcome::AssignedManually(Assigned { prepared, reply })
    })
}

/// Does everything that can be refused, before the session leaves the group.
async fn prepare(
    setup: &Setup,
    before: Before,
    partitions: &Partitions,
    revision: u32,
    deadline: Deadline,
) -> Result<Prepared, SessionError> {
    let (existing, counts) = existing_partitions(setup, partitions, deadline).await?;
    let mut metadata = before.metadata;
    let topic_ids = record_topic_ids(setup, partitions, &mut metadata).await?;
    if let Some(old) = &before.connection {
        old.commit_and_wait(before.uncommitted, before.seek_seq, deadline.instant())
            .await;
    }
    metadata.mode = AssignmentMode::Assigned {
        partitions: partitions.clone(),
        revision,
    };
    metadata.start_overrides = PartitionMap::new();
    metadata.pending_handover = None;
    let connection = connect(setup, &metadata.mode).await?;
    connection.note_topic_ids(&topic_ids);
    // The session will be opened again for a recreated topic, and would repeat what it has read there.
    for topic in compare_topic_ids(&topic_ids, &metadata.known_topics).recreated {
        if let Some(former) = metadata.known_topics.ids(&topic).first() {
            connection.consumer.pin_topic_id(&topic, *former);
        }
    }
    let finder = &before.finder;
    note_initial_counts(setup, finder, &connection, counts, &mut metadata).await?;
    let mut found = finder.try_find(&connection, &existing, &metadata).await?;
    metadata.start_overrides =
        start_overrides(finder, &connection, &found, before.seek_seq).await?;
    // A topic that does not exist yet has only records that are newer than the assignment.
    let missing = partitions.iter().filter(|at| !existing.contains(at));
    let first_offsets: Offsets = missing.map(|at| (at, Offset::ZERO)).collect();
    let source = OverrideSource::Assign(before.seek_seq);
    let overrides = start_overrides_at(&first_offsets, source);
    metadata.start_overrides.append(overrides);
    found.starts.append(first_offsets);
    if !setup.node_has_lease() {
        return Err(SessionError::NoQuorum);
    }
    Ok(Prepared {
        connection,
        metadata,
        found,
    })
}

/// Notes which partitions of the topics that the session has not read yet follow `latest`: none if the
/// group has a commit in the topic, and otherwise all of `counts`.
async fn note_initial_counts(
    setup: &Setup,
    finder: &StartFinder,
    connection: &Arc<GroupConnection>,
    mut counts: BTreeMap<TopicName, i32>,
    metadata: &mut SessionMetadata,
) -> Result<(), Error> {
    counts.retain(|topic, _| !metadata.initial_partition_counts.contains_key(topic));
    if setup.spec.auto_offset_reset != OffsetReset::Latest || counts.is_empty() {
        return Ok(());
    }
    let all = Partitions::all_of(&counts);
    let committed = finder.committed(connection, &all).await?.valid;
    let registry = &setup.env.registry;
    let history = GroupHistory {
        committed: committed.partitions(),
        remembered: registry.remembered_partitions(&setup.spec.group_id),
        begun_with_latest: registry.partitions_begun_with_latest(&setup.spec.group_id),
    };
    for topic in history.continued_topics() {
        counts.entry(topic).and_modify(|count| *count = 0);
    }
    metadata.initial_partition_counts.extend(counts);
    Ok(())
}

/// Returns the revision of a new assignment. Clients see it as the generation, so it must be higher
/// than the last that they have seen. After a takeover, only the join shows which one that is.
fn next_revision(
    member: &Member,
    membership: &Membership,
    deadline: Deadline,
) -> impl Future<Output = Result<u32, Error>> + use<> {
    let last = match &member.metadata().mode {
        AssignmentMode::Subscribed => u32::try_from(member.state.last_generation()).unwrap_or(0),
        AssignmentMode::Assigned { revision, .. } => *revision,
    };
    // A consumer that Kafka refuses never joins.
    let awaits_join = last == 0 && membership.is_takeover() && member.may_join();
    let connection = member.connection().cloned();
    async move {
        match connection {
            Some(connection) if awaits_join => {
                Ok(await_generation(&connection, deadline).await? + 1)
            }
            _ => Ok(last + 1),
        }
    }
}

/// Waits until the Kafka consumer has joined, and returns the generation of its group.
async fn await_generation(connection: &GroupConnection, deadline: Deadline) -> Result<u32, Error> {
    while deadline.remaining() > MEMBER_CHECK_INTERVAL {
        if let Ok(generation) = u32::try_from(connection.consumer.generation()) {
            return Ok(generation);
        }
        sleep(MEMBER_CHECK_INTERVAL).await;
    }
    Err(Error::Rebalancing)
}

/// Returns those of the partitions that exist, and the partition counts of their topics. Only a consumer
/// instance of the REST Proxy can name a topic before it exists, as it can on the servers that Sluice
/// replaces.
async fn existing_partitions(
    setup: &Setup,
    partitions: &Partitions,
    deadline: Deadline,
) -> Result<(Partitions, BTreeMap<TopicName, i32>), Error> {
    let topics: Vec<TopicName> = partitions.topics().keys().cloned().collect();
    let identity = setup.kafka_identity();
    let kafka = &setup.env.kafka;
    let counting = kafka.partition_counts(topics.clone(), &identity, deadline);
    let counts = counting.await?;
    let is_instance = setup.spec.options.rest_instance.is_some();
    let can_come_later = |topic: &TopicName| is_instance && !topic.is_reserved();
    let missing: Vec<_> = topics
        .into_iter()
        .filter(|topic| !counts.contains_key(topic) && !can_come_later(topic))
        .collect();
    if !missing.is_empty() {
        return Err(Error::TopicNotFound(missing));
    }
    let is_beyond = |at: &TopicPartition| {
        let count = counts.get(&at.topic);
        count.is_some_and(|count| at.partition.get() >= *count)
    };
    let beyond: Partitions = partitions.iter().filter(is_beyond).collect();
    if !beyond.is_empty() {
        return Err(Error::PartitionNotFound(beyond));
    }
    let existing: Partitions = partitions
        .iter()
        .filter(|at| counts.contains_key(&at.topic))
        .collect();
    Ok((existing, counts))
}

/// Returns start overrides for the partitions without a committed offset. A manually assigned
/// session must start at the same offsets after a crash.
async fn start_overrides(
    finder: &StartFinder,
    connection: &Arc<GroupConnection>,
    found: &FoundStarts,
    seek_seq: SeekSeq,
) -> Result<PartitionMap<StartOverride>, Error> {
    let mut starts = found.starts.clone();
    let committed = finder.committed(connection, &starts.partitions()).await?;
    starts.retain(|at, _| !committed.valid.contains(at) && !found.out_of_range.contains(at));
    Ok(start_overrides_at(
        &starts,
        OverrideSource::Assign(seek_seq),
    ))
}
