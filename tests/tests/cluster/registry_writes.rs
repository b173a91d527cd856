//! Tests a session that writes to the registry while a rebalance starts or the write fails. In
//! the end, the session and the registry must have the same state. The registry is a mock.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_actors::{
    ClaimStatus, EndReason, GroupMembershipOperation, OpenRequest, ResumeFrom, Seek, SessionEnd,
    SessionError, SessionHandle, SessionRegistry, SessionRegistryError, Sessions, SessionsConfig,
};
use sluice_kafka::{Config, Error, Kafka, NoKafkaUsers, SeekTarget, SessionMetadata};
use sluice_runtime::{Deadline, ResponseBudget};
use sluice_tests::{NativeMember, TestKafka, eventually, unique};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, Claim, ConsumerId, CreationStamp, Epoch, Format, GroupId,
    IsolationLevel, KnownTopics, NewSubscription, Offset, OffsetReset, Partition, PartitionMap,
    Partitions, SeekSeq, SessionSpec, StartOverride, SystemClock, Timestamp, TopicName,
    TopicPartition,
};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);
/// Longer than a rebalance waits for an operation that may be abandoned.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A registry in which the writes of seeks and assignments wait until the test sets their outcome.
struct SlowRegistry {
    record: SessionMetadata,
    writes: watch::Sender<usize>,
    /// The outcome of writes, once the test has set it.
    outcome: watch::Sender<Option<Result<(), SessionRegistryError>>>,
}

impl SlowRegistry {
    async fn write(&self) -> Result<(), SessionRegistryError> {
        self.writes.send_modify(|count| *count += 1);
        let mut outcome = self.outcome.subscribe();
        let decided = outcome.wait_for(Option::is_some).await.unwrap();
        decided.clone().unwrap()
    }

    /// Waits until the session writes to the registry.
    async fn wait_for_write(&self) {
        let mut writes = self.writes.subscribe();
        let written = writes.wait_for(|count| *count > 0);
        let written = timeout(DEADLINE, written).await;
        written.expect("the session writes").unwrap();
    }

    fn set_outcome(&self, outcome: Result<(), SessionRegistryError>) {
        self.outcome.send_replace(Some(outcome));
    }
}

#[async_trait]
impl SessionRegistry for SlowRegistry {
    fn remaining_lease(&self) -> Duration {
        Duration::MAX
    }

    async fn check_claim(&self, _: &Claim) -> Result<ClaimStatus, SessionRegistryError> {
        Ok(ClaimStatus::Owner(Box::new(self.record.clone())))
    }

    async fn record_seek(
        &self,
        _: &Claim,
        _: SeekSeq,
        _: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        self.write().await
    }

    async fn record_topics(&self, _: &Claim, _: KnownTopics) -> Result<(), SessionRegistryError> {
        Ok(())
    }

    async fn record_assignment(
        &self,
        _: &Claim,
        _: Partitions,
        _: u32,
        _: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        self.write().await
    }

    async fn record_subscription(
        &self,
        _: &Claim,
        _: SeekSeq,
        _: NewSubscription,
    ) -> Result<(), SessionRegistryError> {
        self.write().await
    }

    fn remembered_partitions(&self, _: &GroupId) -> Arc<Partitions> {
        Arc::default()
    }

    async fn remember_partitions(
        &self,
        _: &Claim,
        _: &GroupId,
        _: Partitions,
        _: Timestamp,
    ) -> Result<(), SessionRegistryError> {
        Err(SessionRegistryError::Unavailable)
    }

    fn response_limit(&self, _: &GroupId, _: Timestamp) -> Option<NonZeroU32> {
        None
    }

    async fn record_response_limit(
        &self,
        _: &Claim,
        _: Option<NonZeroU32>,
        _: Timestamp,
    ) -> Result<(), SessionRegistryError> {
        Err(SessionRegistryError::Unavailable)
    }
}

/// A running session with two partitions.
struct RegistryWriteFixture {
    kafka: &'static TestKafka,
    registry: Arc<SlowRegistry>,
    sessions: Sessions,
    events: mpsc::Receiver<SessionEnd>,
    session: SessionHandle,
    topic: TopicName,
    group: String,
}

impl RegistryWriteFixture {
    async fn start() -> Self {
        let kafka = TestKafka::shared().await;
        let topic = unique("orders");
        let group = unique("group");
        kafka.create_topic(&topic, 2).await.unwrap();
        let topic: TopicName = topic.parse().unwrap();
        let record = SessionMetadata {
            seek_seq: SeekSeq::NONE,
            start_overrides: PartitionMap::new(),
            mode: AssignmentMode::Subscribed,
            initial_partition_counts: [(topic.clone(), 2)].into(),
            known_topics: KnownTopics::with_partition_counts(&[(topic.clone(), 2)].into()),
            pending_handover: None,
        };
        let registry = Arc::new(SlowRegistry {
            record: record.clone(),
            writes: watch::Sender::new(0),
            outcome: watch::Sender::new(None),
        });
        let config = Config {
            bootstrap_servers: kafka.bootstrap().to_owned(),
            properties: [].into(),
            consumer_properties: [].into(),
            property_files: Default::default(),
            close_timeout: Duration::from_secs(5),
            schema_registry: None,
            has_embedded_broker: false,
        };
        let metrics = prometheus::Registry::new();
        let users = Arc::new(NoKafkaUsers);
        let clock = Arc::new(SystemClock);
        let cluster = Kafka::start(config, users, &metrics).unwrap();
        let config = SessionsConfig {
            max_sessions: 10,
            session_threads: 1,
            response_budget: ResponseBudget::new(1 << 20),
        };
        let (sessions, events) =
            Sessions::start(config, cluster, registry.clone(), clock, &metrics).unwrap();
        let opening = OpenRequest {
            claim: Claim {
                id: ConsumerId::random(),
                epoch: Epoch::FIRST,
            },
            creation_stamp: CreationStamp::random(),
            spec: spec(&group, &topic),
            metadata: record,
            created_at: Timestamp::from_millis(0),
            is_takeover: false,
        };
        let session = sessions.open(opening, Default::default()).unwrap();
        let assigned = session
            .wait_until_ready(ResumeFrom::Position, Deadline::after(DEADLINE))
            .await
            .unwrap();
        assert_eq!(assigned.assignment.assignment.iter().count(), 2);
        Self {
            kafka,
            registry,
            sessions,
            events,
            session,
            topic,
            group,
        }
    }

    fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: Partition::new(partition).unwrap(),
        }
    }

    /// Joins a member that wants one of the session's partitions. Returns when the group has two
    /// members.
    async fn join_second_member(&self) -> NativeMember {
        let strategy = AssignmentStrategy::CooperativeSticky.as_str();
        let rival = NativeMember::join(self.kafka, &self.group, self.topic.as_str(), strategy);
        eventually(DEADLINE, "the group has two members", async || {
            let group = self.kafka.group(&self.group).await.unwrap().unwrap();
            let settled = group.state == "Stable" && group.members.len() == 2;
            if settled { Ok(()) } else { Err(group) }
        })
        .await;
        rival
    }

    async fn wait_for_failure(&mut self) {
        let event = timeout(DEADLINE, self.events.recv()).await;
        let event = event.expect("the session ends").unwrap();
        assert_eq!(event.claim, *self.session.claim());
        assert!(matches!(event.reason, EndReason::Failed(_)), "{event:?}");
    }
}

fn spec(group: &str, topic: &TopicName) -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: group.parse().unwrap(),
        topics: vec![topic.clone()],
        auto_offset_reset: OffsetReset::Earliest,
        session_timeout: Duration::from_secs(600),
        auto_commit: false,
        auto_commit_interval: Duration::from_secs(5),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assignment_that_is_being_written_continues_through_a_rebalance() {
    let fixture = RegistryWriteFixture::start().await;
    let wanted = Partitions::from_iter([fixture.topic_partition(0)]);
    let assigning = fixture
        .session
        .assign(wanted.clone(), Deadline::after(DEADLINE));
    tokio::pin!(assigning);
    tokio::select! {
        response = &mut assigning => panic!("{response:?}"),
        () = fixture.registry.wait_for_write() => {}
    }
    let rival = fixture.join_second_member().await;
    let early = timeout(REBALANCE_TIMEOUT, &mut assigning).await;
    assert!(early.is_err(), "{early:?}");
    fixture.registry.set_outcome(Ok(()));
    assert_eq!(assigning.await.unwrap().assignment, wanted);
    assert_eq!(
        fixture.session.assignment().await.unwrap().assignment,
        wanted
    );
    eventually(
        DEADLINE,
        "the other member has all partitions",
        async || rival.assigned_partitions().len() == 2,
    )
    .await;
    let members = fixture.kafka.members(&fixture.group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
    fixture
        .sessions
        .shutdown(
            GroupMembershipOperation::LeaveGroup,
            Deadline::after(REBALANCE_TIMEOUT),
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seek_that_blocks_a_rebalance_reopens_the_session() {
    let mut fixture = RegistryWriteFixture::start().await;
    let target = SeekTarget::Offset(Offset::new(0).unwrap());
    let seek = Seek::Partitions(
        [
            (fixture.topic_partition(0), target),
            (fixture.topic_partition(1), target),
        ]
        .into_iter()
        .collect(),
    );
    let session = fixture.session.clone();
    let seeking = tokio::spawn(async move { session.seek(seek, Deadline::after(DEADLINE)).await });
    fixture.registry.wait_for_write().await;
    let _rival = fixture.join_second_member().await;
    fixture.wait_for_failure().await;
    let sought = seeking.await.unwrap();
    let is_told = matches!(
        sought,
        Err(SessionError::NotOnThisNode | SessionError::Kafka(Error::OutcomeUnknown(_)))
    );
    assert!(is_told, "{sought:?}");
    fixture
        .sessions
        .shutdown(
            GroupMembershipOperation::LeaveGroup,
            Deadline::after(REBALANCE_TIMEOUT),
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_write_with_unknown_outcome_reopens_the_session() {
    let mut fixture = RegistryWriteFixture::start().await;
    fixture
        .registry
        .set_outcome(Err(SessionRegistryError::OutcomeUnknown));
    let wanted = Partitions::from_iter([fixture.topic_partition(0)]);
    let assigned = fixture.session.assign(wanted, Deadline::after(DEADLINE));
    let assigned = assigned.await;
    let is_told = matches!(assigned, Err(SessionError::Kafka(Error::OutcomeUnknown(_))));
    assert!(is_told, "{assigned:?}");
    fixture.wait_for_failure().await;
    // If the new mode was written, the next owner does not join the group, so it cannot leave it
    // either.
    eventually(DEADLINE, "the group has no members", async || {
        let members = fixture.kafka.members(&fixture.group).await.unwrap();
        members.is_empty()
    })
    .await;

    let mut fixture = RegistryWriteFixture::start().await;
    fixture
        .registry
        .set_outcome(Err(SessionRegistryError::OutcomeUnknown));
    let target = SeekTarget::Offset(Offset::new(0).unwrap());
    let seek = Seek::Partitions([(fixture.topic_partition(0), target)].into_iter().collect());
    let sought = fixture.session.seek(seek, Deadline::after(DEADLINE)).await;
    let is_told = matches!(sought, Err(SessionError::Kafka(Error::OutcomeUnknown(_))));
    assert!(is_told, "{sought:?}");
    fixture.wait_for_failure().await;
}
