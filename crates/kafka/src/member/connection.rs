//! A group connection has a member's Kafka consumer, and tracks the commits that it sends. At the
//! end it leaves the group, so that other members get its partitions at once.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::{
    CreationStamp, OffsetAndMetadata, Offsets, PartitionMap, Partitions, SeekSeq, TopicId,
    TopicName, TopicPartition,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::commits::{CommitMetadata, CommitResult, OffsetOrigin};
use super::recent_commits::RecentCommits;
use super::transaction::KnownCommits;
use crate::client::{CHUNK_LEN, CommitEvent, CurrentCluster, KafkaConsumer, KafkaEvent, LogBounds};
use crate::{Error, LostCommits, SeekTarget};

/// How often the Kafka consumer is polled while it leaves its group, which takes about 1 ms, or
/// replaces a member.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a Kafka consumer may take to complete its join before it leaves the group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// What a manually assigned session needs instead of Kafka's fencing.
pub struct ManualCommits {
    /// A function that returns whether a commit may be sent now.
    pub permit: Arc<dyn Fn() -> bool + Send + Sync>,
    pub lost: Arc<LostCommits>,
    /// The `group.instance.id` that the session had as a member; `None` if Kafka has no static members.
    pub instance_id: Option<String>,
}

/// A Kafka consumer and its pending commits. The session actor and the running op share it.
pub struct GroupConnection {
    pub consumer: KafkaConsumer,
    creation_stamp: CreationStamp,
    /// `None` if the group assigns the partitions.
    manual: Option<ManualCommits>,
    /// The client that looks offsets up for sessions with `read_committed`. If it is `None`,
    /// `consumer` does.
    cluster: Option<CurrentCluster>,
    /// The ids of the topics that the Kafka consumer reads, as far as they are known.
    topic_ids: Mutex<BTreeMap<TopicName, TopicId>>,
    pending_commits: Mutex<PendingCommits>,
    commit_completed: Notify,
    pub(super) recent_commits: Mutex<RecentCommits>,
    /// Locked while a transaction runs.
    pub(super) known_commits: tokio::sync::Mutex<Option<KnownCommits>>,
}

#[derive(Default)]
struct PendingCommits {
    last_number: u64,
    pending: HashMap<u64, PendingCommit>,
}

struct PendingCommit {
    outcome: oneshot::Sender<CommitEvent>,
    /// Empty unless the session is assigned manually.
    offsets: Arc<Offsets>,
    /// How many commits the Kafka consumer had lost before this one was sent.
    lost_before: u64,
}

impl Drop for GroupConnection {
    fn drop(&mut self) {
        self.dispatch_outcomes();
        for commit in std::mem::take(&mut self.pending_commits.get_mut().pending).into_values() {
            self.note_lost(&commit.offsets);
        }
    }
}

/// A commit that was sent to the broker, and the channel for its result.
struct SentCommit {
    offsets: Offsets,
    outcome: oneshot::Receiver<CommitEvent>,
}

impl GroupConnection {
    /// Creates the connection of a manually assigned session if `manual` is set. While the group has
    /// members, its commits fail and are not retried.
    pub fn new(
        consumer: KafkaConsumer,
        cluster: Option<CurrentCluster>,
        creation_stamp: CreationStamp,
        manual: Option<ManualCommits>,
    ) -> Self {
        if let Some(manual) = &manual {
            consumer.require_commit_permit(Arc::downgrade(&manual.permit));
        }
        Self {
            consumer,
            creation_stamp,
            manual,
            cluster,
            topic_ids: Mutex::default(),
            pending_commits: Mutex::default(),
            commit_completed: Notify::new(),
            recent_commits: Mutex::default(),
            known_commits: tokio::sync::Mutex::default(),
        }
    }

    /// Resolves seek targets to offsets, and blocks the thread meanwhile. Partitions without a
    /// leader are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn resolve(
        &self,
        targets: &PartitionMap<SeekTarget>,
        timeout: Duration,
    ) -> Result<Offsets, Error> {
        match self.cluster.as_ref().map(CurrentCluster::get) {
            Some(cluster) => cluster.offset_lookup().resolve(targets, timeout),
            None => self.consumer.offset_lookup().resolve(targets, timeout),
        }
    }

    /// Looks up where the log of each partition begins and ends, and blocks the thread meanwhile.
    /// Partitions without a leader are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn bounds(
        &self,
        partitions: &Partitions,
        timeout: Duration,
    ) -> Result<PartitionMap<LogBounds>, Error> {
        match self.cluster.as_ref().map(CurrentCluster::get) {
            Some(cluster) => cluster.offset_lookup().bounds(partitions, timeout),
            None => self.consumer.offset_lookup().bounds(partitions, timeout),
        }
    }

    /// Looks up bounds like [`bounds`](Self::bounds), but those that exclude a position only from a
    /// confirmed leader.
    pub(super) fn bounds_for_positions(
        &self,
        positions: &Offsets,
        timeout: Duration,
    ) -> Result<PartitionMap<LogBounds>, Error> {
        match self.cluster.as_ref().map(CurrentCluster::get) {
            Some(cluster) => (cluster.offset_lookup()).bounds_for_positions(positions, timeout),
            None => (self.consumer.offset_lookup()).bounds_for_positions(positions, timeout),
        }
    }

    /// Returns whether the group assigns the partitions of this Kafka consumer.
    pub(super) fn is_subscribed(&self) -> bool {
        self.manual.is_none()
    }

    /// Notes the ids of topics, and fetches by them. The first id of a topic stays: the positions belong
    /// to that topic, and a recreated one is read through a new connection.
    pub fn note_topic_ids(&self, ids: &BTreeMap<TopicName, TopicId>) {
        let mut known = self.topic_ids();
        for (topic, id) in ids {
            if !known.contains_key(topic) {
                known.insert(topic.clone(), *id);
                self.consumer.pin_topic_id(topic, *id);
            }
        }
    }

    /// Locks the topic ids that were noted.
    pub fn topic_ids(&self) -> MutexGuard<'_, BTreeMap<TopicName, TopicId>> {
        self.topic_ids.lock()
    }

    /// Sends a commit with the session's [`CommitMetadata`].
    ///
    /// Returns [`Error::Fenced`] if the commit needs a lease and the lease has ended:
    /// another owner may have committed since.
    fn send_commit(&self, offsets: Offsets, seek_seq: SeekSeq) -> Result<SentCommit, Error> {
        if self.manual.as_ref().is_some_and(|it| !(it.permit)()) {
            return Err(Error::Fenced);
        }
        self.recent_commits.lock().note_sent(&offsets);
        let (sender, outcome) = oneshot::channel();
        let number = {
            let mut commits = self.pending_commits.lock();
            commits.last_number += 1;
            let number = commits.last_number;
            let commit = PendingCommit {
                outcome: sender,
                offsets: match &self.manual {
                    Some(manual) => manual.lost.begin(&self.consumer.group_id, &offsets),
                    None => Arc::default(),
                },
                lost_before: self.consumer.lost_commit_count(),
            };
            commits.pending.insert(number, commit);
            number
        };
        let commits = self.with_metadata(&offsets, seek_seq, number);
        if let Err(error) = self.consumer.commit(&commits, number) {
            self.pending_commits.lock().pending.remove(&number);
            return Err(error);
        }
        Ok(SentCommit { offsets, outcome })
    }

    /// Adds the [`CommitMetadata`] to each offset.
    pub(super) fn with_metadata(
        &self,
        offsets: &Offsets,
        seek_seq: SeekSeq,
        number: u64,
    ) -> PartitionMap<OffsetAndMetadata> {
        let cluster_id = self.consumer.cluster_id(Duration::ZERO);
        let topic_ids = self.topic_ids();
        offsets.map(|at, &offset| {
            let ids = cluster_id.as_ref().zip(topic_ids.get(&at.topic));
            let metadata = CommitMetadata {
                creation_stamp: self.creation_stamp,
                seek_seq,
                number,
                origin: ids.map(|(cluster_id, topic_id)| OffsetOrigin::new(cluster_id, *topic_id)),
            };
            let metadata = metadata.to_string();
            OffsetAndMetadata { offset, metadata }
        })
    }

    pub(super) fn last_commit_number(&self) -> u64 {
        self.pending_commits.lock().last_number
    }

    /// Passes the results of commits to the ops that wait for them.
    pub fn dispatch_outcomes(&self) {
        let mut any = false;
        while let Some(outcome) = self.consumer.next_commit() {
            any = true;
            let commit = self.pending_commits.lock().pending.remove(&outcome.number);
            let Some(commit) = commit else { continue };
            // librdkafka repeats a commit without reporting it.
            if self.consumer.lost_commit_count() > commit.lost_before {
                self.note_lost(&commit.offsets);
            }
            // The op may have stopped waiting at its deadline.
            let _ = commit.outcome.send(outcome);
        }
        if any {
            self.commit_completed.notify_waiters();
        }
    }

    fn note_lost(&self, offsets: &Offsets) {
        if let Some(manual) = &self.manual {
            manual.lost.add(&self.consumer.group_id, offsets.clone());
        }
    }

    /// Polls a Kafka consumer that has just subscribed, and returns the partitions that the group
    /// assigns by `until`. librdkafka then waits until they are accepted.
    pub async fn await_assignment(&self, until: Instant) -> Option<Partitions> {
        let started_at = Instant::now();
        while Instant::now() < until {
            wait_for_next_poll(started_at, until).await;
            while self.consumer.poll().is_some() {}
            while let Some(event) = self.consumer.next_event() {
                if let KafkaEvent::Assign(partitions) = event {
                    return Some(partitions);
                }
            }
        }
        None
    }

    /// Waits until no commit is pending. Returns false if one is still pending at `until`.
    pub async fn await_pending_commits(&self, until: Instant) -> bool {
        loop {
            let completed = self.commit_completed.notified();
            if self.pending_commits.lock().pending.is_empty() {
                return true;
            }
            if timeout_at(until, completed).await.is_err() {
                return self.pending_commits.lock().pending.is_empty();
            }
        }
    }

    /// Commits offsets and waits for the result.
    ///
    /// The commit is sent only when no earlier one is pending. While the group has no coordinator,
    /// librdkafka keeps commits back. It may then send the earlier one last, which would undo this
    /// one.
    ///
    /// Many partitions are committed in chunks, of which only some may succeed.
    pub async fn commit_and_wait(
        &self,
        offsets: Offsets,
        seek_seq: SeekSeq,
        until: Instant,
    ) -> CommitResult {
        if offsets.len() <= CHUNK_LEN {
            return self.commit_chunk(offsets, seek_seq, until).await;
        }
        let mut merged = CommitResult::default();
        for chunk in Vec::from_iter(offsets.chunks(CHUNK_LEN)) {
            merged.merge(self.commit_chunk(chunk, seek_seq, until).await);
        }
        // If the rest fails, the caller must not be told that nothing has changed.
        merged.maybe_applied |= (1..offsets.len()).contains(&merged.committed.len());
        merged
    }

    /// If Kafka refuses one topic, librdkafka reports the error for all partitions, also for those
    /// that were committed (`rd_kafka_cgrp_update_committed_offsets`). In this case, each topic is
    /// committed again on its own.
    async fn commit_chunk(
        &self,
        offsets: Offsets,
        seek_seq: SeekSeq,
        until: Instant,
    ) -> CommitResult {
        let commit_result = self.commit_once(offsets.clone(), seek_seq, until).await;
        if !commit_result.is_topic_error || offsets.topics().len() == 1 {
            return commit_result;
        }
        let mut merged = CommitResult::default();
        for topic in offsets.topics().keys() {
            let mut of_topic = offsets.clone();
            of_topic.retain(|topic_partition, _| topic_partition.topic == *topic);
            merged.merge(self.commit_once(of_topic, seek_seq, until).await);
        }
        merged
    }

    /// Commits like [`commit_and_wait`](Self::commit_and_wait), even if the group still has the member
    /// that a manually assigned session was before. Its owner may have died before it could leave, or
    /// its join may have arrived late.
    pub(super) async fn commit_despite_former_member(
        self: Arc<Self>,
        blocking: BlockingPool,
        offsets: Offsets,
        seek_seq: SeekSeq,
        until: Instant,
    ) -> CommitResult {
        let first_result = self.commit_and_wait(offsets.clone(), seek_seq, until).await;
        if first_result.error != Some(Error::GroupHasMembers) {
            return first_result;
        }
        let connection = self.clone();
        let deadline = Deadline::after(until.saturating_duration_since(Instant::now()) / 2);
        let removal = blocking.run(move || connection.remove_former_member(deadline));
        let removed = removal.await.unwrap_or_else(|error| Err(error.into()));
        // This is also needed if there was no such member: it may just have left.
        let mut result = self.commit_and_wait(offsets, seek_seq, until).await;
        if let Err(error @ (Error::KafkaUnavailable(_) | Error::KafkaTimeout)) = removed
            && result.error == Some(Error::GroupHasMembers)
        {
            // The member may be the session's own, so the client must try again.
            result.error = Some(error);
        }
        result
    }

    fn remove_former_member(&self, deadline: Deadline) -> Result<(), Error> {
        // Without the permit, the session may be a member again, on another node.
        if let Some(manual) = &self.manual
            && let Some(instance_id) = &manual.instance_id
            && (manual.permit)()
        {
            match self.consumer.remove_member(instance_id, deadline) {
                // Brokers before 2.4 lack the request.
                Ok(()) | Err(Code::UnsupportedFeature) => {}
                Err(code) => return Err(self.consumer.error(code, [])),
            }
        }
        Ok(())
    }

    async fn commit_once(
        &self,
        offsets: Offsets,
        seek_seq: SeekSeq,
        until: Instant,
    ) -> CommitResult {
        if offsets.is_empty() {
            return CommitResult::default();
        }
        if !self.await_pending_commits(until).await {
            let why = "an earlier commit is still pending".to_owned();
            return CommitResult {
                error: Some(Error::KafkaUnavailable(why)),
                ..CommitResult::default()
            };
        }
        match self.send_commit(offsets, seek_seq) {
            Ok(sent) => {
                let result = self.await_result(sent, until).await;
                let confirmed = result.committed.clone();
                self.recent_commits
                    .lock()
                    .note_confirmed(confirmed, seek_seq);
                result
            }
            Err(error) => CommitResult {
                error: Some(error),
                ..CommitResult::default()
            },
        }
    }

    async fn await_result(&self, sent: SentCommit, until: Instant) -> CommitResult {
        let SentCommit { offsets, outcome } = sent;
        let Ok(Ok(outcome)) = timeout_at(until, outcome).await else {
            return CommitResult {
                is_timed_out: true,
                ..CommitResult::default()
            };
        };
        let listed = outcome.partitions.into_iter();
        let errors = PartitionMap::from_iter(listed.filter_map(|it| Some((it.at, it.error?))));
        // If the whole commit failed, the partitions have no errors of their own.
        let of_commit = outcome.error.filter(|code| *code != Code::NoOffset);
        let mut commit_result = CommitResult::default();
        for (topic_partition, offset) in offsets.iter() {
            let code = errors.get(&topic_partition).copied().or(of_commit);
            commit_result.is_topic_error |= matches!(
                code,
                Some(Code::TopicAuthorizationFailed | Code::UnknownTopicOrPartition)
            );
            commit_result.maybe_applied |= matches!(
                code,
                Some(
                    Code::BrokerTransportFailure | Code::OperationTimedOut | Code::RequestTimedOut
                )
            );
            match code.map(|code| self.classify_error(code, &topic_partition)) {
                None => {
                    commit_result.committed.insert(&topic_partition, *offset);
                }
                Some(CommitError::Retriable) => {
                    commit_result.retriable.insert(&topic_partition, *offset);
                }
                Some(CommitError::Fenced) => commit_result.is_fenced = true,
                Some(CommitError::Permanent(error)) => commit_result.add_error(error),
            }
        }
        commit_result
    }

    fn classify_error(&self, code: Code, topic_partition: &TopicPartition) -> CommitError {
        match code {
            Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress
                if self.manual.is_some() =>
            {
                CommitError::Permanent(Error::GroupHasMembers)
            }
            Code::RebalanceInProgress
            | Code::IllegalGeneration
            | Code::UnknownMemberId
            | Code::AssignmentLost
            | Code::WaitingForCoordinator
            | Code::NotCoordinator
            | Code::CoordinatorNotAvailable
            | Code::CoordinatorLoadInProgress
            | Code::UnstableOffsetCommit
            | Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::OperationTimedOut
            | Code::RequestTimedOut => CommitError::Retriable,
            Code::FencedInstanceId => CommitError::Fenced,
            Code::UnknownTopicOrPartition => {
                CommitError::Permanent(Error::PartitionNotFound(Partitions::from_iter([
                    topic_partition.clone(),
                ])))
            }
            code => CommitError::Permanent(self.consumer.error(code, [&topic_partition.topic])),
        }
    }
}

enum CommitError {
    Retriable,
    Fenced,
    Permanent(Error),
}

/// Leaves the group, and returns whether that was done by `until`. A Kafka consumer that is closed
/// without this stays a member until its group session times out.
///
/// With `may_join`, a consumer that is not a member yet gets time to complete its join. Else a join
/// under way could make it a member after this function has returned.
pub async fn leave_group(
    connection: &Arc<GroupConnection>,
    may_join: bool,
    until: Instant,
) -> bool {
    let started_at = Instant::now();
    let join_deadline = until.min(started_at + JOIN_TIMEOUT);
    while may_join
        && connection.is_subscribed()
        && !connection.consumer.is_member()
        && Instant::now() < join_deadline
    {
        drain_handle(connection);
        wait_for_next_poll(started_at, join_deadline).await;
    }
    connection.consumer.unsubscribe();
    let unsubscribed_at = Instant::now();
    while connection.consumer.is_member() {
        if Instant::now() >= until {
            return false;
        }
        drain_handle(connection);
        wait_for_next_poll(unsubscribed_at, until).await;
    }
    true
}

fn drain_handle(connection: &GroupConnection) {
    while connection.consumer.poll().is_some() {}
    while connection.consumer.next_event().is_some() {}
}

/// Waits for a quarter of the time that has passed. While Kafka is slow, hundreds of members can
/// wait at once, and frequent polls would occupy the threads that they share with other sessions.
async fn wait_for_next_poll(started_at: Instant, until: Instant) {
    let interval = (started_at.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    sleep_until(until.min(Instant::now() + interval)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_needs_few_polls_and_ends_on_time() {
        let started_at = Instant::now();
        let until = started_at + Duration::from_secs(10);
        let mut polls = Vec::new();
        while Instant::now() < until {
            wait_for_next_poll(started_at, until).await;
            polls.push(started_at.elapsed());
        }
        assert_eq!(polls[0], MIN_POLL_INTERVAL);
        assert!(polls.len() < 70, "{polls:?}");
        assert_eq!(Instant::now(), until);
    }
}
