//! Provides fake sessions for tests without Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sluice_actors::{
    Assignment, EndReason, GroupMembershipOperation, OpenRequest, ReadySession, ResumeFrom,
    SessionEnd, SessionError, SessionSnapshot, SnapshotState,
};
use sluice_kafka::Error;
use sluice_runtime::{Admission, Deadline};
use sluice_types::{
    AssignmentMode, Claim, ConsumerId, Handover, KafkaIdentity, KnownTopics, Offsets, PartitionMap,
    Partitions, SessionSpec, Timestamp, TopicName,
};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::ownership::host::{RunningSession, SessionHost};

/// Names an operation on a fake session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FakeAction {
    Opened,
    Rewound,
    Finished,
    FinishedWithoutCommit,
    LeftGroup,
    Abandoned,
    HandedOver,
    Resumed,
    ClosedKeepingMember,
}

/// Sets how fake sessions behave that are opened with it.
#[derive(Clone, Debug)]
pub(super) struct FakeBehavior {
    pub(super) describes_after: Duration,
    pub(super) ready_after: Duration,
    pub(super) ready: Result<(), SessionError>,
    pub(super) panics_after: Option<Duration>,
    pub(super) leaves_after: Duration,
    pub(super) ends_after: Duration,
    pub(super) hands_over_after: Duration,
    pub(super) limit: usize,
    pub(super) reaches_kafka: bool,
}

impl Default for FakeBehavior {
    fn default() -> Self {
        Self {
            describes_after: Duration::from_millis(5),
            ready_after: Duration::from_millis(60),
            ready: Ok(()),
            panics_after: None,
            leaves_after: Duration::from_millis(5),
            ends_after: Duration::ZERO,
            hands_over_after: Duration::from_millis(20),
            limit: 100,
            reaches_kafka: true,
        }
    }
}

/// Opens fake sessions, and records the operations on them.
#[derive(Clone)]
pub(super) struct FakeHost {
    state: Arc<Mutex<FakeHostState>>,
    events: mpsc::Sender<SessionEnd>,
}

struct FakeHostState {
    behavior: FakeBehavior,
    topics: BTreeMap<TopicName, i32>,
    running: BTreeMap<ConsumerId, FakeSession>,
    log: Vec<(Instant, FakeAction, Claim)>,
}

/// Simulates a running session without Kafka.
#[derive(Clone)]
pub(super) struct FakeSession {
    host: FakeHost,
    claim: Claim,
    spec: SessionSpec,
    created_at: Timestamp,
    behavior: FakeBehavior,
    /// The error for all further requests, as soon as the session no longer serves them.
    ended: watch::Sender<Option<SessionError>>,
}

impl FakeHost {
    /// Creates a host without sessions, which reports the end of each session to `events`.
    pub(super) fn new(events: mpsc::Sender<SessionEnd>) -> Self {
        let topics = [("orders", 3), ("events", 2)];
        Self {
            state: Arc::new(Mutex::new(FakeHostState {
                behavior: FakeBehavior::default(),
                topics: topics.map(|(t, n)| (t.parse().unwrap(), n)).into(),
                running: BTreeMap::new(),
                log: Vec::new(),
            })),
            events,
        }
    }

    fn state(&self) -> MutexGuard<'_, FakeHostState> {
        self.state.lock()
    }

    /// Sets the behavior of all sessions that are opened later.
    pub(super) fn set_behavior(&self, behavior: FakeBehavior) {
        self.state().behavior = behavior;
    }

    /// Returns the epochs and times of this operation on the session.
    pub(super) fn times(&self, id: &ConsumerId, what: FakeAction) -> Vec<(u64, Instant)> {
        let state = self.state();
        let entries = state.log.iter();
        entries
            .filter(|(_, done, claim)| *done == what && claim.id == *id)
            .map(|(when, _, claim)| (claim.epoch.get(), *when))
            .collect()
    }

    /// Returns the epochs of this operation on the session.
    pub(super) fn epochs(&self, id: &ConsumerId, what: FakeAction) -> Vec<u64> {
        let times = self.times(id, what);
        times.into_iter().map(|(epoch, _)| epoch).collect()
    }

    /// Returns how many sessions were opened, with any id.
    pub(super) fn openings(&self) -> usize {
        let state = self.state();
        let entries = state.log.iter();
        entries
            .filter(|(_, done, _)| *done == FakeAction::Opened)
            .count()
    }

    /// Ends the session and sends the event.
    pub(super) async fn end(&self, id: &ConsumerId, reason: EndReason) {
        let failed = match reason {
            EndReason::Panicked => SessionError::SessionFailed,
            _ => SessionError::NotOnThisNode,
        };
        if let Some(claim) = self.end_silently(id, failed) {
            let _ = self.events.send(SessionEnd { claim, reason }).await;
        }
    }

    /// Sends the event of an expired session. The session still has to be finished.
    pub(super) async fn expire(&self, id: &ConsumerId) {
        let claim = self.get(id).unwrap().claim;
        let reason = EndReason::Expired;
        self.events
            .send(SessionEnd { claim, reason })
            .await
            .unwrap();
    }

    /// Ends the session without an event.
    pub(super) fn end_silently(&self, id: &ConsumerId, failed: SessionError) -> Option<Claim> {
        let session = self.state().running.remove(id)?;
        session.ended.send_replace(Some(failed));
        Some(session.claim)
    }

    /// Starts a handover of the session, or ends it so that the session serves requests again.
    pub(super) fn hand_over(&self, id: &ConsumerId, is_moving: bool) {
        let session = self.get(id).unwrap();
        session
            .ended
            .send_replace(is_moving.then_some(SessionError::HandoverInProgress));
    }

    fn log(&self, done: FakeAction, claim: &Claim) {
        self.state().log.push((Instant::now(), done, claim.clone()));
    }
}

impl SessionHost for FakeHost {
    type Session = FakeSession;

    async fn describe_topics_with_ids(
        &self,
        topics: &[TopicName],
        _identity: &KafkaIdentity,
        _deadline: Deadline,
    ) -> Result<KnownTopics, Error> {
        let delay = self.state().behavior.describes_after;
        tokio::time::sleep(delay).await;
        let mut known = self.state().topics.clone();
        known.retain(|topic, _| topics.contains(topic));
        Ok(KnownTopics::with_partition_counts(&known))
    }

    async fn committed_topics(
        &self,
        _: &sluice_types::GroupId,
        _: sluice_types::Partitions,
        _: &KafkaIdentity,
        _: Deadline,
    ) -> Result<std::collections::BTreeSet<TopicName>, Error> {
        Ok(Default::default())
    }

    async fn is_kafka_reachable(&self) -> bool {
        self.state().behavior.reaches_kafka
    }

    fn member_timeout(&self) -> Duration {
        Duration::from_secs(30)
    }

    fn open(&self, request: OpenRequest, _: Admission) -> Result<FakeSession, SessionError> {
        let behavior = self.state().behavior.clone();
        let limit = behavior.limit;
        if self.state().running.len() >= limit {
            return Err(SessionError::TooManySessions { limit });
        }
        let session = FakeSession {
            host: self.clone(),
            claim: request.claim.clone(),
            spec: request.spec,
            created_at: request.created_at,
            behavior,
            ended: watch::Sender::new(None),
        };
        let former = self
            .state()
            .running
            .insert(request.claim.id.clone(), session.clone());
        if let Some(former) = former {
            // The new Kafka consumer fences the old one.
            assert!(
                former.claim.epoch < request.claim.epoch,
                "{} runs twice",
                request.claim
            );
            former.ended.send_replace(Some(SessionError::NotOnThisNode));
        }
        self.log(FakeAction::Opened, &request.claim);
        if let Some(after) = session.behavior.panics_after {
            let host = self.clone();
            let id = request.claim.id;
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                host.end(&id, EndReason::Panicked).await;
            });
        }
        Ok(session)
    }

    fn get(&self, id: &ConsumerId) -> Option<FakeSession> {
        self.state().running.get(id).cloned()
    }

    fn claims(&self) -> Vec<Claim> {
        let state = self.state();
        state
            .running
            .values()
            .map(|session| session.claim.clone())
            .collect()
    }

    async fn abandon_all(&self, _deadline: Deadline) -> usize {
        let running = std::mem::take(&mut self.state().running);
        for session in running.into_values() {
            session
                .ended
                .send_replace(Some(SessionError::NotOnThisNode));
            self.log(FakeAction::Abandoned, &session.claim);
        }
        0
    }

    async fn shutdown(&self, _: GroupMembershipOperation, _deadline: Deadline) -> usize {
        let running = std::mem::take(&mut self.state().running);
        for session in running.into_values() {
            session.ended.send_replace(Some(SessionError::ShuttingDown));
        }
        0
    }
}

impl FakeSession {
    /// Serves a request that takes this long, unless the session ends.
    pub(super) async fn work(&self, how_long: Duration) -> Result<u64, SessionError> {
        let mut ended = self.ended.subscribe();
        let has_ended = async { ended.wait_for(Option::is_some).await.unwrap().clone() };
        tokio::select! {
            biased;
            error = has_ended => Err(error.unwrap()),
            () = tokio::time::sleep(how_long) => Ok(self.claim.epoch.get()),
        }
    }

    fn assignment(&self) -> Assignment {
        Assignment {
            assignment: Partitions::new(),
            generation: 1,
        }
    }
}

impl RunningSession for FakeSession {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn wait_until_ready(
        &self,
        from: ResumeFrom,
        deadline: Deadline,
    ) -> Result<ReadySession, SessionError> {
        self.work(self.behavior.ready_after.min(deadline.remaining()))
            .await?;
        if from == ResumeFrom::Committed {
            self.host.log(FakeAction::Rewound, &self.claim);
        }
        self.behavior.ready.clone()?;
        Ok(ReadySession {
            assignment: self.assignment(),
            cursor: String::new(),
        })
    }

    async fn snapshot(&self, _deadline: Deadline) -> Result<SessionSnapshot, SessionError> {
        self.work(Duration::ZERO).await?;
        Ok(SessionSnapshot {
            claim: self.claim.clone(),
            spec: self.spec.clone(),
            mode: AssignmentMode::Subscribed,
            state: SnapshotState::Running,
            assignment: self.assignment(),
            positions: Offsets::new(),
            committed: Offsets::new(),
            lag: PartitionMap::new(),
            idle_time: Duration::ZERO,
            created_at: self.created_at,
        })
    }

    async fn hand_over(&self, _deadline: Deadline) -> Result<Option<Handover>, SessionError> {
        self.ended
            .send_replace(Some(SessionError::HandoverInProgress));
        tokio::time::sleep(self.behavior.hands_over_after).await;
        self.host.log(FakeAction::HandedOver, &self.claim);
        Ok(Some(Handover {
            start_overrides: PartitionMap::new(),
            client_positions: PartitionMap::new(),
            first_uncommitted: PartitionMap::new(),
            held_since: Default::default(),
            idle_time: Duration::from_secs(4),
        }))
    }

    fn resume(&self) {
        self.ended.send_replace(None);
        self.host.log(FakeAction::Resumed, &self.claim);
    }

    async fn close_keeping_member(&self, _deadline: Deadline) -> bool {
        self.host.log(FakeAction::ClosedKeepingMember, &self.claim);
        self.host
            .end_silently(&self.claim.id, SessionError::NotOnThisNode)
            .is_some()
    }

    async fn abandon(&self, deadline: Deadline) -> bool {
        self.close_keeping_member(deadline).await
    }

    async fn finish(&self, _deadline: Deadline) {
        tokio::time::sleep(Duration::from_millis(2)).await;
        self.ended.send_replace(Some(SessionError::NotOnThisNode));
        self.host.log(FakeAction::Finished, &self.claim);
    }

    async fn finish_without_commit(&self, _deadline: Deadline) {
        self.ended.send_replace(Some(SessionError::NotOnThisNode));
        self.host
            .log(FakeAction::FinishedWithoutCommit, &self.claim);
    }

    async fn leave(&self, deadline: Deadline) -> bool {
        let takes = self.behavior.leaves_after;
        let is_in_time = takes <= deadline.remaining();
        tokio::time::sleep(takes.min(deadline.remaining())).await;
        self.host.log(FakeAction::LeftGroup, &self.claim);
        let host = self.host.clone();
        let id = self.claim.id.clone();
        let ends_after = self.behavior.ends_after;
        tokio::spawn(async move {
            tokio::time::sleep(ends_after).await;
            host.end_silently(&id, SessionError::NotOnThisNode);
        });
        is_in_time
    }
}
