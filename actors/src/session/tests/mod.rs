//! These tests run sessions with librdkafka's mock cluster, which can do what real Kafka does not
//! do on demand.

mod commits;
mod lost_coordinator;
mod recreated_topics;
mod rewinds;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use prometheus::Registry;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use sluice_formats::{HeadersFormat, MessageFormat, PayloadWriter, write_record};
use sluice_kafka::mock_broker::{MockBroker, TOPIC, mock_broker};
use sluice_kafka::{Config, Error, Kafka, NoKafkaUsers, SessionMetadata};
use sluice_runtime::{Deadline, ResponseBudget};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, Claim, ConsumerId, CreationStamp, Epoch, Format, GroupId,
    IsolationLevel, KnownTopics, NewSubscription, OffsetReset, Partition, PartitionMap, Partitions,
    RecordRef, SeekSeq, SessionSpec, StartOverride, SystemClock, Timestamp, TopicPartition,
};
use tokio::sync::Notify;
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

use crate::{
    ClaimStatus, GroupMembershipOperation, OpenRequest, PollRequest, ResponseSummary,
    ResponseWriter, ResumeFrom, SessionEnd, SessionError, SessionHandle, SessionRegistry,
    SessionRegistryError, Sessions, SessionsConfig, SharedPoll,
};

const GROUP: &str = "group";

/// How long the group keeps a member without heartbeats. The mock cluster takes a second less for a
/// rebalance.
const MEMBER_TIMEOUT: &str = "6000";

/// Returns what the registry has for a new session that subscribes to topics.
pub(super) fn metadata(known_topics: KnownTopics) -> SessionMetadata {
    SessionMetadata {
        seek_seq: SeekSeq::NONE,
        start_overrides: PartitionMap::new(),
        mode: AssignmentMode::Subscribed,
        initial_partition_counts: BTreeMap::new(),
        known_topics,
        pending_handover: None,
    }
}

/// A registry with one session, which confirms every caller as its owner. It never responds to a
/// manual assignment.
pub(super) struct OwnerStub {
    metadata: SessionMetadata,
    lease: Mutex<Duration>,
    assignment_received: Notify,
}

impl OwnerStub {
    /// Creates a registry that has these partition counts and topic ids for the session.
    pub(super) fn new(known_topics: KnownTopics) -> Self {
        Self {
            metadata: metadata(known_topics),
            lease: Mutex::new(Duration::MAX),
            assignment_received: Notify::new(),
        }
    }

    pub(super) fn set_lease(&self, remaining: Duration) {
        *self.lease.lock() = remaining;
    }
}

#[async_trait]
impl SessionRegistry for OwnerStub {
    fn remaining_lease(&self) -> Duration {
        *self.lease.lock()
    }

    async fn check_claim(&self, _: &Claim) -> Result<ClaimStatus, SessionRegistryError> {
        Ok(ClaimStatus::Owner(Box::new(self.metadata.clone())))
    }

    async fn record_seek(
        &self,
        _: &Claim,
        _: SeekSeq,
        _: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        Err(SessionRegistryError::Unavailable)
    }

    async fn record_topics(&self, _: &Claim, _: KnownTopics) -> Result<(), SessionRegistryError> {
        Err(SessionRegistryError::Unavailable)
    }

    async fn record_assignment(
        &self,
        _: &Claim,
        _: Partitions,
        _: u32,
        _: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        self.assignment_received.notify_one();
        std::future::pending().await
    }

    async fn record_subscription(
        &self,
        _: &Claim,
        _: SeekSeq,
        _: NewSubscription,
    ) -> Result<(), SessionRegistryError> {
        Err(SessionRegistryError::Unavailable)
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

/// A node with one session, and its mock cluster.
struct SessionFixture {
    session: SessionHandle,
    sessions: Sessions,
    registry: Arc<OwnerStub>,
    _events: Receiver<SessionEnd>,
    broker: MockBroker,
}

impl SessionFixture {
    /// Starts a session and waits until it has its one partition, which contains five records.
    async fn start(auto_commit: bool) -> Self {
        let node = Self::join(mock_broker(1), auto_commit);
        let assigned = node
            .session
            .wait_until_ready(ResumeFrom::Position, test_deadline())
            .await
            .unwrap();
        assert_eq!(
            assigned.assignment.assignment,
            Partitions::from_iter([topic_partition(0)])
        );
        node
    }

    /// Starts a session that joins its group.
    fn join(broker: MockBroker, auto_commit: bool) -> Self {
        Self::open(broker, spec(auto_commit))
    }

    fn open(broker: MockBroker, spec: SessionSpec) -> Self {
        Self::open_with_topics(broker, spec, KnownTopics::default())
    }

    /// Starts a session for which the registry has these partition counts and topic ids.
    fn open_with_topics(broker: MockBroker, spec: SessionSpec, known_topics: KnownTopics) -> Self {
        let config = Config {
            bootstrap_servers: broker.bootstrap_servers(),
            properties: [
                setting("topic.metadata.refresh.interval.ms", "1000"),
                setting("topic.metadata.propagation.max.ms", "0"),
            ]
            .into(),
            consumer_properties: [setting("session.timeout.ms", MEMBER_TIMEOUT)].into(),
            property_files: Default::default(),
            close_timeout: Duration::from_secs(5),
            schema_registry: None,
            has_embedded_broker: true,
        };
        let registry = Arc::new(OwnerStub::new(known_topics));
        let metrics = Registry::new();
        let users = Arc::new(NoKafkaUsers);
        let kafka = Kafka::start(config, users, &metrics).unwrap();
        let config = SessionsConfig {
            max_sessions: 1,
            session_threads: 1,
            response_budget: ResponseBudget::new(1 << 20),
        };
        let started = Sessions::start(
            config,
            kafka,
            registry.clone(),
            Arc::new(SystemClock),
            &metrics,
        );
        let (sessions, events) = started.unwrap();
        let open_request = OpenRequest {
            claim: Claim {
                id: ConsumerId::random(),
                epoch: Epoch::FIRST,
            },
            creation_stamp: CreationStamp::random(),
            spec,
            metadata: registry.metadata.clone(),
            created_at: Timestamp::from_millis(0),
            is_takeover: false,
        };
        Self {
            session: sessions.open(open_request, Default::default()).unwrap(),
            sessions,
            registry,
            _events: events,
            broker,
        }
    }

    /// Polls until this many records have come.
    async fn read(&self, count: usize) {
        let reading = async {
            let mut read = 0;
            while read < count {
                let response = self.session.poll(poll(), test_deadline()).await.unwrap();
                read += response.record_count;
                response.delivery_ack.ack();
            }
            read
        };
        let read = timeout(Duration::from_secs(60), reading).await;
        assert_eq!(read, Ok(count));
    }

    async fn stop(self) {
        let within = Deadline::after(Duration::from_secs(5));
        self.sessions
            .shutdown(GroupMembershipOperation::LeaveGroup, within)
            .await;
    }
}

fn setting(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

#[derive(Debug)]
pub(super) struct TestWriter;

impl ResponseWriter for TestWriter {
    fn format(&self, spec: &SessionSpec) -> MessageFormat {
        MessageFormat::new(Some(spec.key_format), Some(spec.value_format))
    }

    fn begin(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(br#"{"records":["#);
    }

    fn write_record(
        &self,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    ) {
        if index > 0 {
            body.push(b',');
        }
        write_record(body, record, payloads, HeadersFormat::Object);
    }

    fn finish(&self, body: &mut Vec<u8>, summary: &ResponseSummary<'_>) {
        let end = format!(r#"],"has_partitions":{}}}"#, summary.has_partitions);
        body.extend_from_slice(end.as_bytes());
    }
}

pub(super) fn poll() -> PollRequest {
    PollRequest {
        wait: Duration::from_secs(10),
        max_records: 5.try_into().unwrap(),
        max_bytes: 1000.try_into().unwrap(),
        writer: Arc::new(TestWriter),
        cursor: None,
        shared: None,
        principal: None,
        schema_rights: sluice_formats::SchemaRights::ALL,
        trace: Default::default(),
    }
}

fn spec(auto_commit: bool) -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: GROUP.parse().unwrap(),
        topics: vec![TOPIC.parse().unwrap()],
        auto_offset_reset: OffsetReset::Earliest,
        session_timeout: Duration::from_secs(600),
        auto_commit,
        auto_commit_interval: Duration::from_secs(600),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: TOPIC.parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

fn test_deadline() -> Deadline {
    Deadline::after(Duration::from_secs(30))
}

#[tokio::test]
async fn a_leaderless_partition_does_not_block_the_others() {
    let broker = mock_broker(2);
    broker.partition_leader(TOPIC, 1, None).unwrap();
    let node = SessionFixture::join(broker, false);
    node.read(5).await;
    let short_deadline = Deadline::after(Duration::from_millis(300));
    let assigned = node
        .session
        .wait_until_ready(ResumeFrom::Position, short_deadline)
        .await
        .unwrap();
    assert_eq!(
        assigned.assignment.assignment,
        Partitions::from_iter([topic_partition(0)])
    );
    node.broker.partition_leader(TOPIC, 1, Some(1)).unwrap();
    node.read(5).await;
    let assigned = node
        .session
        .wait_until_ready(ResumeFrom::Position, test_deadline())
        .await
        .unwrap();
    assert_eq!(
        assigned.assignment.assignment,
        Partitions::from_iter([topic_partition(0), topic_partition(1)])
    );
    node.stop().await;
}

#[tokio::test]
async fn shared_polls_are_served_in_the_order_in_which_they_came() {
    // The polls wait while the session joins its group.
    let node = SessionFixture::join(mock_broker(1), true);
    let offsets = (0..5).map(async |_| {
        let poll = PollRequest {
            max_records: 1.try_into().unwrap(),
            shared: Some(SharedPoll {
                idle_gap: Duration::ZERO,
                join_timeout: test_deadline().remaining(),
            }),
            ..poll()
        };
        let response = node.session.poll(poll, test_deadline()).await.unwrap();
        response.delivery_ack.ack();
        let body: serde_json::Value = serde_json::from_slice(&response.body.concat()).unwrap();
        body["records"][0]["offset"].clone()
    });
    assert_eq!(futures::future::join_all(offsets).await, [0, 1, 2, 3, 4]);
    node.stop().await;
}

#[tokio::test]
async fn no_poll_gets_records_while_a_manual_assignment_is_not_confirmed() {
    let node = SessionFixture::start(false).await;
    let partitions = Partitions::from_iter([topic_partition(0)]);
    let polling = async {
        node.registry.assignment_received.notified().await;
        let short_poll = PollRequest {
            wait: Duration::from_secs(2),
            ..poll()
        };
        node.session.poll(short_poll, test_deadline()).await
    };
    let response = tokio::select! {
        ended = node.session.assign(partitions, test_deadline()) => panic!("{ended:?}"),
        response = polling => response.unwrap(),
    };
    assert_eq!(response.record_count, 0);
    node.stop().await;
}

/// A member that has all partitions of the group until it is dropped.
struct OtherMember(Arc<AtomicBool>);

impl OtherMember {
    fn join(broker: &MockBroker) -> Self {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", broker.bootstrap_servers())
            .set("group.id", GROUP)
            .set("partition.assignment.strategy", "cooperative-sticky")
            .set("session.timeout.ms", MEMBER_TIMEOUT)
            .set("enable.auto.commit", "false")
            .create()
            .unwrap();
        consumer.subscribe(&[TOPIC]).unwrap();
        while consumer.assignment().unwrap().count() == 0 {
            consumer.poll(Duration::from_millis(50));
        }
        let is_done = Arc::new(AtomicBool::new(false));
        let done = is_done.clone();
        std::thread::spawn(move || {
            while !done.load(Ordering::Relaxed) {
                consumer.poll(Duration::from_millis(50));
            }
        });
        Self(is_done)
    }
}

impl Drop for OtherMember {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn a_member_without_partitions_waits_for_them_only_once() {
    let broker = mock_broker(1);
    let _other = OtherMember::join(&broker);
    let node = SessionFixture::join(broker, false);
    let subscribe = async |resume_from, deadline| {
        let ready = node.session.wait_until_ready(resume_from, deadline).await;
        ready.unwrap().assignment.assignment
    };
    let first = subscribe(
        ResumeFrom::Position,
        Deadline::after(Duration::from_secs(8)),
    );
    assert_eq!(first.await, Partitions::new());
    let repeated = subscribe(
        ResumeFrom::Committed,
        Deadline::after(Duration::from_secs(120)),
    );
    let responded = timeout(Duration::from_secs(60), repeated).await;
    assert_eq!(responded, Ok(Partitions::new()));
    let short_poll = PollRequest {
        wait: Duration::from_millis(100),
        ..poll()
    };
    let response = node.session.poll(short_poll, test_deadline()).await;
    let body = response.unwrap().body.concat();
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(body["has_partitions"], false);
    node.stop().await;
}

#[tokio::test]
async fn a_session_that_waits_for_its_login_is_handed_over_without_waiting_for_its_group() {
    let spec = SessionSpec {
        kafka_user: Some(sluice_types::KafkaUserName::of_login("ann")),
        ..spec(false)
    };
    let node = SessionFixture::open(mock_broker(1), spec);
    let distant = Deadline::after(Duration::from_secs(300));
    let handover = timeout(Duration::from_secs(30), node.session.hand_over(distant)).await;
    assert!(matches!(handover, Ok(Ok(None))));
    node.stop().await;
}

#[tokio::test]
async fn a_session_waits_for_its_kafka_user_and_reports_that_it_is_missing() {
    let spec = SessionSpec {
        kafka_user: "billing".parse().ok(),
        ..spec(false)
    };
    let node = SessionFixture::open(mock_broker(1), spec);
    for _ in 0..2 {
        let refused = node.session.poll(poll(), test_deadline()).await.err();
        assert!(
            matches!(
                refused,
                Some(SessionError::Kafka(Error::KafkaUserUnavailable { .. }))
            ),
            "{refused:?}"
        );
    }
    node.stop().await;
}
