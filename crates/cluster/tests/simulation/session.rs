//! Replaces the session actor and Kafka. A session keeps the contract of [`SessionRegistry`], and
//! reads one endless partition in a group of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_actors::{
    Assignment, ClaimStatus, EndReason, GroupMembershipOperation, OpenRequest, ReadySession,
    ResumeFrom, SessionEnd, SessionError, SessionRegistry, SessionRegistryError, SessionSnapshot,
    SnapshotState,
};
use sluice_cluster::sessions::{ClusterSessionRegistry, RunningSession, SessionHost};
use sluice_kafka::{Error, SessionMetadata};
use sluice_runtime::{Admission, Deadline};
use sluice_types::{
    AssignmentMode, Claim, ConsumerId, Handover, KafkaIdentity, KnownTopics, Offset,
    OverrideSource, Partition, PartitionMap, Partitions, SeekSeq, StartOverride, TopicName,
    TopicPartition,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::TICK;
use crate::model::model;
use crate::network::network;
use crate::requests::Action;
use crate::script::{Record, Step, is_held, script, wait_while_held};
use crate::{chance, ms};

/// The number of records in a response.
pub(crate) const BATCH: i64 = 10;

/// What Kafka knows of a group.
#[derive(Default)]
struct Group {
    /// The last consumer that has joined as the static member. It fences the others.
    member: Option<Claim>,
    committed: i64,
}

fn with_group<T>(id: &ConsumerId, access: impl FnOnce(&mut Group) -> T) -> T {
    static GROUPS: Mutex<BTreeMap<ConsumerId, Group>> = Mutex::new(BTreeMap::new());
    access(GROUPS.lock().entry(id.clone()).or_default())
}

pub(crate) fn partition() -> TopicPartition {
    TopicPartition {
        topic: "orders".parse().unwrap(),
        partition: Partition::new(0).unwrap(),
    }
}

fn offsets(offset: i64) -> PartitionMap<Offset> {
    PartitionMap::from_iter([(partition(), Offset::new(offset).unwrap())])
}

fn assignment() -> Assignment {
    Assignment {
        assignment: Partitions::new(),
        generation: 1,
    }
}

fn start_at(offset: i64, source: OverrideSource) -> PartitionMap<StartOverride> {
    offsets(offset).map(|_, &offset| StartOverride {
        offset,
        commit_at_write: None,
        source,
    })
}

#[derive(Clone)]
pub(crate) struct Host {
    node: usize,
    registry: ClusterSessionRegistry,
    events: mpsc::Sender<SessionEnd>,
    sessions: Arc<Mutex<BTreeMap<ConsumerId, Session>>>,
}

impl Host {
    pub(crate) fn new(
        node: usize,
        registry: ClusterSessionRegistry,
        events: mpsc::Sender<SessionEnd>,
    ) -> Self {
        Self {
            node,
            registry,
            events,
            sessions: Arc::default(),
        }
    }

    fn running(&self) -> Vec<Session> {
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| !session.has_exited());
        sessions.values().cloned().collect()
    }
}

impl SessionHost for Host {
    type Session = Session;

    async fn describe_topics_with_ids(
        &self,
        topics: &[TopicName],
        _: &KafkaIdentity,
        _: Deadline,
    ) -> Result<KnownTopics, Error> {
        let time = script().describe_time;
        if !time.is_zero() {
            sleep(time).await;
        }
        let mut counts = BTreeMap::from([(partition().topic, 1), ("events".parse().unwrap(), 1)]);
        counts.retain(|topic, _| topics.contains(topic));
        Ok(KnownTopics::with_partition_counts(&counts))
    }

    async fn committed_partitions(
        &self,
        _: &sluice_types::GroupId,
        _: sluice_types::Partitions,
        _: &KafkaIdentity,
        _: Deadline,
    ) -> Result<sluice_types::Partitions, Error> {
        Ok(Default::default())
    }

    async fn is_kafka_reachable(&self) -> bool {
        !network().without_kafka.contains(&self.node)
    }

    fn member_timeout(&self) -> Duration {
        ms(3_000)
    }

    fn open(&self, request: OpenRequest, _: Admission) -> Result<Session, SessionError> {
        let has_lease = !self.registry.remaining_lease().is_zero();
        assert!(has_lease, "{} is opened without a lease", request.claim);
        if let Some(error) = script().open_error.clone() {
            return Err(error);
        }
        model().opens(&request.claim, network().firewalled.contains(&self.node));
        let mode = match request.metadata.mode {
            AssignmentMode::Subscribed => Mode::Subscribed,
            AssignmentMode::Assigned { .. } => Mode::Assigned,
        };
        let session = Session(Arc::new(Actor {
            node: self.node,
            registry: self.registry.clone(),
            events: self.events.clone(),
            turn: tokio::sync::Mutex::default(),
            state: Mutex::new(State {
                phase: Phase::Serving,
                is_ready: false,
                has_panicked: false,
                mode,
                seek_seq: SeekSeq::NONE,
                position: 0,
                sent: 0,
                last_request: Instant::now(),
            }),
            request,
        }));
        let id = session.claim().id.clone();
        if let Some(former) = self.sessions.lock().insert(id, session.clone()) {
            former.set_phase(Phase::Closed);
        }
        session.record(Step::Open);
        tokio::spawn(session.clone().run());
        Ok(session)
    }

    fn get(&self, id: &ConsumerId) -> Option<Session> {
        let session = self.sessions.lock().get(id).cloned();
        session.filter(|session| !session.has_exited())
    }

    fn claims(&self) -> Vec<Claim> {
        let running = self.running();
        running.iter().map(|it| it.claim().clone()).collect()
    }

    async fn abandon_all(&self, _: Deadline) -> usize {
        for session in self.running() {
            session.record(Step::Abandon);
            session.set_phase(Phase::Closed);
        }
        wait_while_held(Step::Abandon).await;
        0
    }

    async fn shutdown(&self, departure: GroupMembershipOperation, deadline: Deadline) -> usize {
        assert!(matches!(departure, GroupMembershipOperation::RemainInGroup));
        self.abandon_all(deadline).await
    }
}

#[derive(Clone)]
pub(crate) struct Session(Arc<Actor>);

struct Actor {
    node: usize,
    request: OpenRequest,
    registry: ClusterSessionRegistry,
    events: mpsc::Sender<SessionEnd>,
    /// Lets one action or handover run at a time.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    Moving,
    Ending,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Subscribed,
    /// A manual assignment waits for the registry. No other action has a turn meanwhile.
    Assigning,
    Assigned,
}

struct State {
    phase: Phase,
    /// Whether the registry has confirmed the claim.
    is_ready: bool,
    /// Whether its requests fail. After another end, they look for the next epoch.
    has_panicked: bool,
    mode: Mode,
    seek_seq: SeekSeq,
    /// The offset after the last response that the client has confirmed with its cursor.
    position: i64,
    /// The offset after the last response.
    sent: i64,
    last_request: Instant,
}

impl Session {
    fn phase(&self) -> Phase {
        self.0.state.lock().phase
    }

    /// Moves on to a later phase.
    fn set_phase(&self, phase: Phase) {
        let mut state = self.0.state.lock();
        state.phase = state.phase.max(phase);
    }

    fn has_exited(&self) -> bool {
        self.phase() == Phase::Closed && !is_held(Step::Exit)
    }

    fn record(&self, step: Step) {
        let claim = self.claim().clone();
        let node = self.0.node;
        script().records.push(Record { step, claim, node });
    }

    pub(crate) fn panic(&self) {
        self.0.state.lock().has_panicked = true;
        self.end(EndReason::Panicked);
    }

    pub(crate) fn end_without_event(&self) {
        self.set_phase(Phase::Closed);
    }

    pub(crate) fn end(&self, reason: EndReason) {
        if self.phase() != Phase::Closed {
            self.set_phase(match reason {
                EndReason::Expired => Phase::Ending,
                _ => Phase::Closed,
            });
            let claim = self.claim().clone();
            let _ = self.0.events.try_send(SessionEnd { claim, reason });
        }
    }

    /// Waits for a response of Kafka. Returns false if the session has been closed.
    async fn reach_kafka(&self) -> bool {
        sleep(ms(fastrand::u64(..30))).await;
        while network().without_kafka.contains(&self.0.node) && self.phase() != Phase::Closed {
            sleep(ms(100)).await;
        }
        self.phase() != Phase::Closed
    }

    async fn leave_group(&self, deadline: Deadline) -> bool {
        model().leaves_group(self.claim(), self.0.request.creation_stamp);
        self.set_phase(Phase::Ending);
        let leaving = async {
            wait_while_held(Step::Leave).await;
            self.reach_kafka().await
        };
        let has_left = timeout_at(deadline.instant(), leaving).await == Ok(true);
        self.set_phase(Phase::Closed);
        has_left
    }

    async fn run(self) {
        if script().sessions_panic {
            return self.panic();
        }
        wait_while_held(Step::Join).await;
        if !self.reach_kafka().await {
            return;
        }
        let claim = self.claim();
        if self.0.state.lock().mode != Mode::Assigned {
            with_group(&claim.id, |group| group.member = Some(claim.clone()));
        }
        while self.phase() != Phase::Closed {
            if !self.0.state.lock().is_ready {
                match self.0.registry.check_claim(claim).await {
                    Ok(ClaimStatus::Owner(metadata)) => self.start(&metadata),
                    Ok(ClaimStatus::Fenced) => self.end(EndReason::Fenced),
                    Ok(ClaimStatus::Deleted) => {
                        self.leave_group(Deadline::after(ms(10_000))).await;
                    }
                    Err(_) => {}
                }
            } else if self.check().is_ok() {
                let idle_time = self.0.state.lock().last_request.elapsed();
                let may_panic = network().fault_rate.is_some();
                if idle_time > self.0.request.spec.session_timeout {
                    self.end(EndReason::Expired);
                } else if may_panic && chance(300) {
                    self.end(EndReason::Panicked);
                }
            }
            sleep(ms(100)).await;
        }
    }

    fn start(&self, metadata: &SessionMetadata) {
        if self.phase() == Phase::Closed {
            return;
        }
        let handover = self.0.request.metadata.pending_handover.as_ref();
        model().starts(self.claim(), handover);
        let at = partition();
        let mut state = self.0.state.lock();
        let handed_over = handover.and_then(|it| {
            let sent = it.start_overrides.get(&at)?.offset;
            Some((*it.client_positions.get(&at)?, sent))
        });
        let sought = metadata.start_overrides.get(&at);
        let start = handed_over.or(sought.map(|it| (it.offset, it.offset)));
        let (position, sent) = start.unwrap_or((Offset::ZERO, Offset::ZERO));
        // Offsets only grow, so a commit beyond the start is newer.
        let committed = with_group(&self.claim().id, |group| group.committed);
        state.position = position.get().max(committed);
        state.sent = sent.get().max(committed);
        state.seek_seq = metadata.seek_seq;
        state.is_ready = true;
    }

    /// Returns whether the session is ready, or why it does not serve its client.
    fn check(&self) -> Result<bool, SessionError> {
        let state = self.0.state.lock();
        let is_member = |group: &mut Group| group.member.as_ref() == Some(self.claim());
        let is_assigned = state.mode == Mode::Assigned;
        let reason = match state.phase {
            Phase::Moving => return Err(SessionError::HandoverInProgress),
            Phase::Closed if state.has_panicked => return Err(SessionError::SessionFailed),
            Phase::Ending | Phase::Closed => return Err(SessionError::NotOnThisNode),
            Phase::Serving if !state.is_ready => return Ok(false),
            Phase::Serving if is_assigned && self.0.registry.remaining_lease().is_zero() => {
                EndReason::LeaseLost
            }
            Phase::Serving if !is_assigned && !with_group(&self.claim().id, is_member) => {
                EndReason::Fenced
            }
            Phase::Serving if state.mode == Mode::Assigning => return Ok(true),
            Phase::Serving => {
                model().serves(self.claim());
                return Ok(true);
            }
        };
        drop(state);
        self.end(reason);
        Err(SessionError::NotOnThisNode)
    }

    async fn ready(&self, deadline: Deadline) -> Result<(), SessionError> {
        self.0.state.lock().last_request = Instant::now();
        while !self.check()? {
            if deadline.remaining().is_zero() {
                return Err(Error::KafkaTimeout.into());
            }
            sleep(ms(20)).await;
        }
        Ok(())
    }

    /// Performs an action, even if the future is dropped. A poll returns its first offset.
    pub(crate) async fn act(&self, action: Action, until: Deadline) -> Result<i64, SessionError> {
        let session = self.clone();
        let acting = tokio::spawn(async move {
            session.ready(until).await?;
            let _turn = session.0.turn.lock().await;
            session.reach_kafka().await;
            session.check()?;
            session.apply(action).await
        });
        acting.await.unwrap()
    }

    async fn apply(&self, action: Action) -> Result<i64, SessionError> {
        let claim = self.claim();
        let registry = &self.0.registry;
        let position = self.0.state.lock().position;
        let seq = self.0.state.lock().seek_seq;
        let is_assigned = self.0.state.lock().mode == Mode::Assigned;
        // Only the transport promises that a call does not begin after its repetition.
        if let Action::Seek { offset } = action
            && crate::ports::are_open()
        {
            model().seeks(claim, offset);
        }
        match action {
            Action::Poll {
                after,
                is_assigned: was_confirmed,
            } => {
                assert!(
                    is_assigned || !was_confirmed,
                    "{claim} has lost its assignment"
                );
                let mut state = self.0.state.lock();
                if after == state.sent {
                    state.position = after;
                }
                state.sent = state.position + BATCH;
                return Ok(state.position);
            }
            Action::Wait(time) => {
                let end = Deadline::after(time);
                while !end.remaining().is_zero() {
                    sleep(TICK).await;
                    self.ready(end).await?;
                }
                return Ok(claim.epoch.get().cast_signed());
            }
            Action::Commit { offset, write } => {
                model().applies(write);
                with_group(&claim.id, |it| it.committed = it.committed.max(offset));
            }
            Action::Seek { offset } if offset > position => {
                let start = start_at(offset, OverrideSource::seek(seq.next()));
                self.check_write(registry.record_seek(claim, seq.next(), start).await)?;
                let mut state = self.0.state.lock();
                state.position = offset;
                state.sent = offset;
                state.seek_seq = seq.next();
            }
            Action::Assign if !is_assigned => {
                let start = start_at(position, OverrideSource::Assign(seq));
                let partitions = start.partitions();
                self.0.state.lock().mode = Mode::Assigning;
                let written = registry
                    .record_assignment(claim, partitions, 1, start)
                    .await;
                self.0.state.lock().mode = match written {
                    Ok(()) => Mode::Assigned,
                    Err(_) => Mode::Subscribed,
                };
                self.check_write(written)?;
            }
            // A repetition.
            Action::Seek { .. } | Action::Assign => {}
        }
        Ok(0)
    }

    /// Ends the session if it may differ from the registry after a write.
    fn check_write(&self, result: Result<(), SessionRegistryError>) -> Result<(), SessionError> {
        result.map_err(|error| match error {
            SessionRegistryError::Unavailable => SessionError::NoQuorum,
            SessionRegistryError::OutcomeUnknown | SessionRegistryError::StaleClaim => {
                self.end(EndReason::Fenced);
                SessionError::NotOnThisNode
            }
        })
    }
}

impl RunningSession for Session {
    fn claim(&self) -> &Claim {
        &self.0.request.claim
    }

    async fn wait_until_ready(
        &self,
        from: ResumeFrom,
        deadline: Deadline,
    ) -> Result<ReadySession, SessionError> {
        match self.ready(deadline).await {
            // A subscribe also succeeds if the group has not assigned partitions in time.
            Ok(()) | Err(SessionError::Kafka(Error::KafkaTimeout)) => {}
            Err(error) => return Err(error),
        }
        if let Some(error) = script().join_error.clone() {
            return Err(error);
        }
        if from == ResumeFrom::Committed {
            self.record(Step::Rewind);
        }
        Ok(ReadySession {
            assignment: assignment(),
            cursor: self.0.request.creation_stamp.get().to_string(),
        })
    }

    async fn snapshot(&self, _: Deadline) -> Result<SessionSnapshot, SessionError> {
        self.check()?;
        let request = &self.0.request;
        Ok(SessionSnapshot {
            claim: request.claim.clone(),
            spec: request.spec.clone(),
            mode: request.metadata.mode.clone(),
            state: SnapshotState::Running,
            assignment: assignment(),
            positions: PartitionMap::new(),
            committed: PartitionMap::new(),
            lag: PartitionMap::new(),
            idle_time: Duration::ZERO,
            created_at: request.created_at,
        })
    }

    async fn hand_over(&self, deadline: Deadline) -> Result<Option<Handover>, SessionError> {
        self.check()?;
        self.record(Step::HandOver);
        self.set_phase(Phase::Moving);
        let stopping = async {
            wait_while_held(Step::HandOver).await;
            let _turn = self.0.turn.lock().await;
            while self.reach_kafka().await && !self.0.state.lock().is_ready {}
        };
        if timeout_at(deadline.instant(), stopping).await.is_err() {
            self.resume();
            return Err(Error::KafkaTimeout.into());
        }
        let state = self.0.state.lock();
        if state.phase != Phase::Moving {
            return Err(SessionError::NotOnThisNode);
        }
        Ok(Some(Handover {
            start_overrides: start_at(state.sent, OverrideSource::Handover(state.seek_seq)),
            client_positions: offsets(state.position),
            // Lets the model tell the handovers apart.
            first_uncommitted: offsets(self.claim().epoch.get().cast_signed()),
            held_since: Default::default(),
            idle_time: state.last_request.elapsed(),
        }))
    }

    fn resume(&self) {
        self.record(Step::Resume);
        let mut state = self.0.state.lock();
        if state.phase == Phase::Moving {
            state.phase = Phase::Serving;
        }
    }

    async fn close_keeping_member(&self, _: Deadline) -> bool {
        self.record(Step::Close);
        self.set_phase(Phase::Closed);
        true
    }

    async fn abandon(&self, deadline: Deadline) -> bool {
        self.close_keeping_member(deadline).await
    }

    async fn finish(&self, deadline: Deadline) {
        self.record(Step::Finish);
        wait_while_held(Step::Finish).await;
        self.set_phase(Phase::Ending);
        let has_offsets = self.0.state.lock().is_ready;
        if has_offsets {
            let _ = timeout_at(deadline.instant(), self.reach_kafka()).await;
        }
    }

    async fn finish_without_commit(&self, _: Deadline) {
        self.record(Step::FinishWithoutCommit);
        self.set_phase(Phase::Ending);
    }

    async fn leave(&self, deadline: Deadline) -> bool {
        self.record(Step::Leave);
        self.leave_group(deadline).await
    }
}
