//! A member accepts the partitions that it is assigned, and gives up those that its group revokes.
//! If the start offset of a partition cannot be found or committed at once, a later op starts it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_types::{Offset, Offsets, PartitionMap, Partitions, SeekSeq, TopicName, TopicPartition};
use tokio::time::{Instant, sleep};

use super::commits::CommitResult;
use super::connection::GroupConnection;
use super::group_member::{AssignmentStatus, GroupMember};
use super::ops::{MemberOp, MemberOpResult};
use super::start_finder::{FoundStarts, REQUEST_TIMEOUT, RETRY_DELAY};
use super::state::OutOfRange;
use crate::Error;

/// How long the final commit before a revocation may take.
const REVOKE_COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the consumer group, a client or the member itself assigns the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignmentSource {
    /// The group. Its protocol decides whether other partitions are kept.
    Group,
    /// A client, which has named the partitions. They replace all others, and the revision is
    /// returned as their generation.
    Client { revision: i32 },
    /// The member itself, which has no group and reads all partitions. The assigned partitions are
    /// new ones.
    Member,
}

impl<U> GroupMember<U> {
    /// Assigns partitions whose starts are known to the Kafka consumer. Returns false if the group
    /// has revoked them meanwhile. librdkafka reports that next.
    pub fn apply_assignment(&mut self, found: FoundStarts, source: AssignmentSource) -> bool {
        let Some(connection) = self.connection.clone() else {
            return false;
        };
        let consumer = &connection.consumer;
        // Another member may have had the partitions meanwhile.
        connection.recent_commits.lock().clear();
        let FoundStarts {
            starts,
            uncommitted_starts,
            handed_over,
            client_positions,
            first_uncommitted,
            held_since,
            out_of_range,
            leaderless,
            committed,
        } = self.with_recreated(found);
        self.state.note_found_commits(&committed);
        let assigned = match source {
            AssignmentSource::Group => consumer.assign(&starts),
            AssignmentSource::Client { .. } => consumer.assign_manually(&starts).map(|()| true),
            AssignmentSource::Member => {
                let mut all = self.state.fetch_positions();
                all.extend(starts.iter().map(|(partition, start)| (partition, *start)));
                consumer.assign_manually(&all).map(|()| false)
            }
        };
        let replaces = match assigned {
            Ok(replaces) => replaces,
            Err(error) => {
                tracing::warn!(parent: &self.span, %error, "cannot assign the partitions");
                return false;
            }
        };
        match source {
            AssignmentSource::Group | AssignmentSource::Member => {
                self.state.assign(&starts, consumer.generation(), replaces);
            }
            AssignmentSource::Client { revision } => self.state.assign_manually(&starts, revision),
        }
        self.state
            .apply_handover(&handed_over, &client_positions, &first_uncommitted);
        self.state.restore_held_since(&handed_over, &held_since);
        let metadata = &self.metadata;
        self.state
            .restore_seeks(&metadata.start_overrides, metadata.seek_seq, |topic| {
                metadata.known_topics.was_recreated(topic)
            });
        if replaces {
            self.fetch_buffer.clear();
        }
        self.pause_until_committed(&uncommitted_starts.partitions());
        self.pause_until_committed(&leaderless);
        self.pause(&out_of_range.partitions());
        self.handle_missing_starts(uncommitted_starts, leaderless, &out_of_range);
        self.status = AssignmentStatus::Assigned;
        self.assigned_at = Instant::now();
        self.needs_first_auto_commit = self.state.is_manual();
        self.brokers_down = false;
        self.kafka_error = None;
        let generation = self.state.generation();
        tracing::info!(parent: &self.span, generation, partitions = ?starts.partitions(), "partitions assigned");
        true
    }

    /// Returns those of the group's newly assigned partitions that the member must read. The group's
    /// leader may assign a topic by mistake, and a static member that is replaced passes its partitions
    /// on, whatever the topics of its successor are.
    pub fn keep_subscribed(&mut self, assigned: &Partitions) -> Partitions {
        let mut subscribed = Partitions::new();
        for partition in assigned.iter() {
            if self.state.is_subscribed_to(&partition.topic) {
                subscribed.insert(partition);
            } else {
                self.unsubscribed.insert(partition);
            }
        }
        subscribed
    }

    /// Returns the partitions that the group has assigned without a subscription to their topics.
    pub fn unsubscribed(&self) -> &Partitions {
        &self.unsubscribed
    }

    /// Continues with these topics, whose numbers are in the metadata. Reading of other topics stops at
    /// once. The caller must subscribe the Kafka consumer, so that the group rebalances.
    pub fn change_topics(&mut self, topics: &[TopicName], seq: SeekSeq) {
        // Those who see the member from now on may not know a former topic. An error that lasts is
        // noted again.
        if !self.topics_in_error().iter().all(|it| topics.contains(it)) {
            self.kafka_error = None;
        }
        self.metadata.seek_seq = seq;
        self.state.apply_seek(&Offsets::new(), seq);
        let numbers = self.metadata.known_topics.numbers(topics);
        let is_kept = |at: &TopicPartition| numbers.contains_key(&at.topic);
        self.metadata.start_overrides.retain(|at, _| is_kept(at));
        let removed = self
            .state
            .partitions_where(|it| !is_kept(&it.topic_partition));
        // If they stayed paused, they would not be fetched after a later assignment.
        self.resume(&self.state.paused_among(&removed));
        self.state.revoke(&removed, self.state.last_generation());
        self.state.set_topics(numbers);
        self.fetch_buffer.discard(&removed);
        self.unsubscribed.extend(removed.iter());
    }

    /// Notes that Kafka refuses what the member needs to find the starts of an assignment. `assign`
    /// is tried again, because an operator may correct the access rights.
    pub fn retry_assignment(&mut self, assign: U, refusal: Error) {
        self.kafka_error = Some(refusal);
        self.ops.retry_user(assign);
    }

    /// Queues a revocation that the group requires.
    pub fn begin_revocation(&mut self, partitions: Partitions) {
        if self.is_assigned() {
            self.status = AssignmentStatus::Rebalancing(Instant::now());
        }
        self.ops.push(MemberOp::Revoke(partitions));
    }

    /// Makes the pending auto-commit of partitions that are about to be revoked.
    pub(super) fn commit_before_revoke(
        &mut self,
        connection: &Arc<GroupConnection>,
        partitions: Partitions,
    ) -> BoxFuture<'static, MemberOpResult> {
        self.skip_gaps();
        let mut uncommitted = Offsets::new();
        if !connection.consumer.assignment_lost() {
            uncommitted = self.pending_auto_commit();
            uncommitted.retain(|topic_partition, _| partitions.contains(topic_partition));
        }
        let committing = self.commit(uncommitted, Instant::now() + REVOKE_COMMIT_TIMEOUT);
        let result = committing.map(|commit_result| MemberOpResult::CommittedBeforeRevoke {
            partitions,
            commit_result,
        });
        result.boxed()
    }

    /// Gives up partitions that the group has revoked.
    pub fn apply_revocation(&mut self, partitions: &Partitions) {
        let Some(connection) = self.connection.clone() else {
            return;
        };
        tracing::info!(parent: &self.span, ?partitions, "partitions revoked");
        // librdkafka keeps a partition paused when it is unassigned. If it were assigned again, it
        // would not be fetched.
        self.resume(&self.state.paused_among(partitions));
        // `unassign` clears this flag.
        let is_lost = connection.consumer.assignment_lost();
        match connection.consumer.unassign(partitions) {
            Ok(true) => {
                self.state.revoke_all();
                self.unsubscribed = Partitions::new();
                self.fetch_buffer.clear();
                self.status = AssignmentStatus::Joining;
            }
            Ok(false) => {
                // The topic of these partitions was deleted. The group does not have to rebalance
                // for that.
                if is_lost && self.is_assigned() {
                    self.status = AssignmentStatus::Assigned;
                }
                self.state
                    .revoke(partitions, connection.consumer.generation());
                self.fetch_buffer.discard(partitions);
                self.unsubscribed.take(partitions);
            }
            Err(error) => {
                tracing::warn!(parent: &self.span, %error, "cannot unassign the partitions")
            }
        }
    }

    /// Adds the starts of recreated topics to those that must be committed. Then every member
    /// starts there, whatever its reset policy is.
    pub(super) fn with_recreated(&mut self, mut found: FoundStarts) -> FoundStarts {
        if self.settings.has_group {
            for (topic_partition, start) in found.recreated_starts(&self.recreated_topics).iter() {
                found.uncommitted_starts.insert(&topic_partition, *start);
            }
        }
        // The partitions of a topic may come only with a later assignment.
        let assigned = found.starts.partitions();
        self.recreated_topics.retain(|topic| {
            !assigned.topics().contains_key(topic) || found.leaderless.topics().contains_key(topic)
        });
        found
    }

    /// Finds the start of partitions whose log was not available when they were assigned.
    pub(super) fn find_starts(
        &self,
        connection: Arc<GroupConnection>,
        leaderless: &Partitions,
    ) -> Option<BoxFuture<'static, MemberOpResult>> {
        // After a seek, a partition starts at the target of the seek.
        let waits = |topic_partition: &TopicPartition| {
            self.state.awaits_start_at(topic_partition, Offset::ZERO)
        };
        let partitions: Partitions = leaderless.iter().filter(waits).collect();
        if partitions.is_empty() {
            return None;
        }
        let finder = self.finder();
        let metadata = self.metadata.clone();
        let finding = async move {
            let found = finder
                .find_available(&connection, &partitions, &metadata)
                .await;
            MemberOpResult::StartsFound { partitions, found }
        };
        Some(finding.boxed())
    }

    /// Starts partitions that were paused until their start was known.
    pub(super) fn apply_late_starts(&mut self, found: FoundStarts) {
        let FoundStarts {
            mut starts,
            mut uncommitted_starts,
            out_of_range,
            leaderless,
            committed,
            ..
        } = self.with_recreated(found);
        self.state.note_found_commits(&committed);
        // A cursor of the client may have moved some of these partitions already.
        let positions = self.state.fetch_positions();
        let waits = |topic_partition: &TopicPartition| {
            positions.get(topic_partition) == Some(&Offset::ZERO)
        };
        uncommitted_starts.retain(|topic_partition, _| waits(topic_partition));
        for partition in self.state.partition_states_mut() {
            if starts.contains(&partition.topic_partition) {
                partition.start_uncommitted = leaderless.contains(&partition.topic_partition)
                    || uncommitted_starts.contains(&partition.topic_partition);
            }
        }
        starts.retain(|topic_partition, _| {
            waits(topic_partition) && !leaderless.contains(topic_partition)
        });
        self.state.start_at(&starts);
        self.handle_missing_starts(uncommitted_starts, leaderless, &out_of_range);
        self.read_again(starts);
    }

    /// Handles partitions that cannot be read yet. Stores which ones are out of range, and queues
    /// the commits of new starts and the search for the starts of partitions without a leader.
    fn handle_missing_starts(
        &mut self,
        uncommitted_starts: Offsets,
        leaderless: Partitions,
        out_of_range: &PartitionMap<OutOfRange>,
    ) {
        for (topic_partition, details) in out_of_range.iter() {
            self.state.set_out_of_range(&topic_partition, *details);
        }
        if !uncommitted_starts.is_empty() {
            self.ops.push(MemberOp::CommitStarts(uncommitted_starts));
        }
        if !leaderless.is_empty() {
            self.ops.retry(MemberOp::FindStarts(leaderless));
        }
    }

    /// Commits start offsets before any record of their partitions is delivered.
    pub(super) fn commit_starts(
        &self,
        mut starts: Offsets,
    ) -> Option<BoxFuture<'static, MemberOpResult>> {
        // After a seek or a new assignment, a partition starts elsewhere.
        starts
            .retain(|topic_partition, offset| self.state.awaits_start_at(topic_partition, *offset));
        if starts.is_empty() {
            return None;
        }
        let committing = self.commit(starts.clone(), Instant::now() + REQUEST_TIMEOUT);
        let result = async move {
            let commit_result = committing.await;
            if commit_result.committed.is_empty() {
                sleep(RETRY_DELAY).await;
            }
            MemberOpResult::StartsCommitted {
                starts,
                commit_result,
            }
        };
        Some(result.boxed())
    }

    /// Reads the partitions whose start is committed. The others are tried again until they are, or
    /// until they are revoked.
    pub(super) fn apply_committed_starts(&mut self, starts: Offsets, commit_result: &CommitResult) {
        let mut settled = commit_result.committed.partitions();
        // A manually assigned session cannot commit while its group has members. It reads
        // nevertheless.
        if matches!(commit_result.error, Some(Error::GroupHasMembers)) {
            settled = starts.partitions();
        }
        for partition in self.state.partition_states_mut() {
            partition.start_uncommitted &= !settled.contains(&partition.topic_partition);
        }
        let mut pending = starts;
        pending.retain(|topic_partition, _| !settled.contains(topic_partition));
        if !pending.is_empty() {
            let again = MemberOp::CommitStarts(pending);
            match commit_result.error {
                Some(_) => self.ops.retry(again),
                None => self.ops.push(again),
            }
        }
    }
}
