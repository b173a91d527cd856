//! Creates a mock registry with one session, and nodes that can run this session.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use sluice_actors::{
    ClaimStatus, GroupMembershipOperation, OpenRequest, PollRequest, PollResponse, ResponseSummary,
    ResponseWriter, ResumeFrom, SessionEnd, SessionError, SessionHandle, SessionRegistry,
    SessionRegistryError, Sessions, SessionsConfig,
};
use sluice_formats::{HeadersFormat, MessageFormat, PayloadWriter, write_record};
use sluice_kafka::{Config, Kafka, NoKafkaUsers, SessionMetadata};
use sluice_runtime::{Deadline, ResponseBudget};
use sluice_tests::{TestKafka, eventually, unique};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, Claim, ConsumerId, CreationStamp, Epoch, Format, GroupId,
    Handover, IsolationLevel, KafkaIdentity, KnownTopics, NewSubscription, Offset, OffsetReset,
    Offsets, Partition, PartitionMap, Partitions, RecordRef, SeekSeq, SessionSpec, StartOverride,
    SystemClock, Timestamp, TopicName, TopicPartition,
};
use tokio::sync::mpsc;

/// Limits how long a test waits for a condition. Normally it takes far less, even on a busy
/// machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
/// Sets the timeout of a poll that must return no records.
pub(crate) const SHORT_POLL: Duration = Duration::from_millis(300);

/// Returns the deadline for a request that starts now.
pub(crate) fn deadline() -> Deadline {
    Deadline::after(DEADLINE)
}

struct StoredSession {
    epoch: Epoch,
    record: SessionMetadata,
}

/// Simulates a registry that has one session and responds at once.
pub(crate) struct InMemoryRegistry {
    session: Mutex<StoredSession>,
    lease: Mutex<Duration>,
}

impl InMemoryRegistry {
    fn session(&self) -> MutexGuard<'_, StoredSession> {
        self.session.lock().unwrap()
    }

    /// Sets the remaining lease of every node.
    pub(crate) fn set_lease(&self, lease: Duration) {
        *self.lease.lock().unwrap() = lease;
    }
}

#[async_trait]
impl SessionRegistry for InMemoryRegistry {
    fn remaining_lease(&self) -> Duration {
        *self.lease.lock().unwrap()
    }

    async fn check_claim(&self, claim: &Claim) -> Result<ClaimStatus, SessionRegistryError> {
        let held = self.session();
        Ok(if held.epoch == claim.epoch {
            ClaimStatus::Owner(Box::new(held.record.clone()))
        } else {
            ClaimStatus::Fenced
        })
    }

    async fn record_seek(
        &self,
        _: &Claim,
        seq: SeekSeq,
        points: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        let record = &mut self.session().record;
        record.seek_seq = seq;
        record.start_overrides.append(points);
        Ok(())
    }

    async fn record_topics(
        &self,
        _: &Claim,
        topics: KnownTopics,
    ) -> Result<(), SessionRegistryError> {
        self.session().record.known_topics.merge(topics);
        Ok(())
    }

    async fn record_assignment(
        &self,
        _: &Claim,
        partitions: Partitions,
        revision: u32,
        points: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        let record = &mut self.session().record;
        record.mode = AssignmentMode::Assigned {
            partitions,
            revision,
        };
        record.start_overrides = points;
        record.pending_handover = None;
        Ok(())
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

/// A topic, a group, and a session in the registry that no node runs yet.
pub(crate) struct MoveFixture {
    pub(crate) kafka: &'static TestKafka,
    pub(crate) registry: Arc<InMemoryRegistry>,
    pub(crate) topic: TopicName,
    pub(crate) group: String,
    pub(crate) id: ConsumerId,
    stamp: CreationStamp,
    pub(crate) spec: SessionSpec,
}

impl MoveFixture {
    /// Creates a topic with this number of partitions, and a session for it in the registry.
    pub(crate) async fn start(partitions: i32) -> Self {
        let kafka = TestKafka::shared().await;
        let topic = unique("orders");
        let group = unique("group");
        kafka.create_topic(&topic, partitions).await.unwrap();
        let topic: TopicName = topic.parse().unwrap();
        let record = SessionMetadata {
            seek_seq: SeekSeq::NONE,
            start_overrides: PartitionMap::new(),
            mode: AssignmentMode::Subscribed,
            initial_partition_counts: [(topic.clone(), partitions)].into(),
            known_topics: KnownTopics::with_partition_counts(&[(topic.clone(), partitions)].into()),
            pending_handover: None,
        };
        Self {
            kafka,
            registry: Arc::new(InMemoryRegistry {
                session: Mutex::new(StoredSession {
                    epoch: Epoch::FIRST,
                    record,
                }),
                lease: Mutex::new(Duration::MAX),
            }),
            id: ConsumerId::random(),
            stamp: CreationStamp::random(),
            spec: spec(&group, &topic),
            topic,
            group,
        }
    }

    /// Writes the partition counts of the topic to the registry, as for a new session.
    pub(crate) async fn record_partition_counts(&self, node: &FakeNode) {
        let topics = [self.topic.clone()];
        let identity = KafkaIdentity::NODE;
        let described = node
            .kafka
            .describe_topics_with_ids(&topics, &identity, deadline());
        self.registry.session().record.known_topics = described.await.unwrap();
    }

    /// Deletes the topic and creates another one with the same name.
    pub(crate) async fn recreate_topic(&self) {
        let topic = self.topic.as_str();
        self.kafka.delete_topic(topic).await.unwrap();
        self.kafka.create_topic(topic, 1).await.unwrap();
    }

    /// Writes records, spread evenly over the partitions.
    pub(crate) async fn fill(&self, records: u64) {
        let filled = self.kafka.fill(self.topic.as_str(), records, 0).await;
        filled.unwrap();
    }

    pub(crate) fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: Partition::new(partition).unwrap(),
        }
    }

    /// Converts pairs of partition number and offset to offsets of the session's topic.
    pub(crate) fn offsets<const N: usize>(&self, all: [(i32, i64); N]) -> Offsets {
        all.into_iter()
            .map(|(number, next)| (self.topic_partition(number), offset(next)))
            .collect()
    }

    /// Starts the next epoch of the session, with the handover of the former owner.
    pub(crate) fn start_next_epoch(&self, handed_over: Option<Handover>) {
        let mut held = self.registry.session();
        held.epoch = held.epoch.next();
        held.record.pending_handover = handed_over;
    }

    pub(crate) fn start_node(&self) -> FakeNode {
        self.start_node_at(self.kafka.bootstrap())
    }

    /// Starts a node with this Kafka address.
    pub(crate) fn start_node_at(&self, bootstrap: &str) -> FakeNode {
        let config = Config {
            bootstrap_servers: bootstrap.to_owned(),
            properties: [].into(),
            consumer_properties: [].into(),
            property_files: Default::default(),
            close_timeout: Duration::from_secs(5),
            schema_registry: None,
            has_embedded_broker: false,
        };
        let registry = self.registry.clone();
        let metrics = prometheus::Registry::new();
        let users = Arc::new(NoKafkaUsers);
        let kafka = Kafka::start(config, users, &metrics).unwrap();
        let config = SessionsConfig {
            max_sessions: 10,
            session_threads: 1,
            response_budget: ResponseBudget::new(1 << 20),
        };
        let started = Sessions::start(
            config,
            kafka.clone(),
            registry,
            Arc::new(SystemClock),
            &metrics,
        );
        let (sessions, events) = started.unwrap();
        FakeNode {
            sessions,
            kafka,
            events,
        }
    }

    /// Runs the session on a node, in its current epoch.
    pub(crate) fn open(&self, node: &FakeNode) -> SessionHandle {
        let held = self.registry.session();
        let opening = OpenRequest {
            claim: Claim {
                id: self.id.clone(),
                epoch: held.epoch,
            },
            creation_stamp: self.stamp,
            spec: self.spec.clone(),
            metadata: held.record.clone(),
            created_at: Timestamp::from_millis(0),
            is_takeover: held.epoch != Epoch::FIRST,
        };
        node.sessions.open(opening, Default::default()).unwrap()
    }

    /// Runs the session on a node like [`open`](Self::open), and waits for its partitions.
    pub(crate) async fn open_ready(&self, node: &FakeNode) -> SessionHandle {
        let session = self.open(node);
        session
            .wait_until_ready(ResumeFrom::Position, deadline())
            .await
            .unwrap();
        session
    }
}

/// Runs sessions as a node does, but without HTTP.
pub(crate) struct FakeNode {
    pub(crate) sessions: Sessions,
    kafka: Arc<Kafka>,
    pub(crate) events: mpsc::Receiver<SessionEnd>,
}

impl FakeNode {
    /// Leaves the group, so that other tests do not have to wait for these members.
    pub(crate) async fn stop(&self) {
        let within = Deadline::after(Duration::from_secs(10));
        self.sessions
            .shutdown(GroupMembershipOperation::LeaveGroup, within)
            .await;
    }
}

pub(crate) fn offset(number: i64) -> Offset {
    Offset::new(number).unwrap()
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
        auto_commit_interval: Duration::from_secs(600),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

#[derive(Debug)]
struct TestWriter;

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
        let end = format!(
            r#"],"cursor":"{}","generation":{}}}"#,
            summary.cursor, summary.generation
        );
        body.extend_from_slice(end.as_bytes());
    }
}

/// The records and the cursor of a response.
#[derive(Debug)]
pub(crate) struct ResponseContent {
    pub(crate) partition_offsets: Vec<(i64, i64)>,
    pub(crate) cursor: String,
    pub(crate) generation: i64,
}

/// Parses the response to a poll into its partitions and offsets, its cursor and its generation.
pub(crate) fn parse_response(response: &PollResponse) -> ResponseContent {
    let body: Value = serde_json::from_slice(&response.body.concat()).unwrap();
    let records = body["records"].as_array().unwrap();
    let place = |record: &Value| {
        let number = |name: &str| record[name].as_i64().unwrap();
        (number("partition"), number("offset"))
    };
    ResponseContent {
        partition_offsets: records.iter().map(place).collect(),
        cursor: body["cursor"].as_str().unwrap().to_owned(),
        generation: body["generation"].as_i64().unwrap(),
    }
}

/// Creates a poll for at most `max` records, with this timeout and cursor.
pub(crate) fn poll_request(max: u32, wait: Duration, after: Option<&str>) -> PollRequest {
    PollRequest {
        wait,
        max_records: max.try_into().unwrap(),
        max_bytes: (1 << 20).try_into().unwrap(),
        writer: Arc::new(TestWriter),
        cursor: after.map(str::to_owned),
        shared: None,
        principal: None,
        schema_rights: sluice_formats::SchemaRights::ALL,
        trace: Default::default(),
    }
}

/// Polls, and receives the complete response.
pub(crate) async fn poll(
    session: &SessionHandle,
    max: u32,
) -> Result<ResponseContent, SessionError> {
    poll_after(session, max, None).await
}

/// Polls like [`poll`], with the cursor of the previous response.
pub(crate) async fn poll_after(
    session: &SessionHandle,
    max: u32,
    after: Option<&str>,
) -> Result<ResponseContent, SessionError> {
    let polled = session.poll(poll_request(max, DEADLINE / 2, after), deadline());
    let response = polled.await?;
    let seen = parse_response(&response);
    response.delivery_ack.ack();
    Ok(seen)
}

/// Polls until `count` records have come. Returns the last response with the records of all
/// responses. Records that are written while the session fetches can come with several responses.
pub(crate) async fn poll_records(session: &SessionHandle, count: usize) -> ResponseContent {
    let mut records = Vec::new();
    let last = eventually(DEADLINE, "the records come", async || {
        let response = poll(session, 100)
            .await
            .map_err(|error| error.to_string())?;
        records.extend_from_slice(&response.partition_offsets);
        (records.len() >= count)
            .then_some(response)
            .ok_or(format!("{records:?}"))
    });
    let mut last = last.await;
    last.partition_offsets = records;
    last
}

/// Returns `count` records of partition 0, from this offset on.
pub(crate) fn offsets_from(start: i64, count: i64) -> Vec<(i64, i64)> {
    (start..start + count).map(|offset| (0, offset)).collect()
}
