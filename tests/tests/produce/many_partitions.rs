//! Tests produce requests that carry the batches of several partitions. Each test ends by comparing
//! the result of every record with what Kafka has stored.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kacrab_protocol::generated::{ApiVersionsResponseData, ErrorCode};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::kafka::{
    AclOperation, ApiKey, Broker, HeldRequest, ProduceResponseData, Resource, RewritingProxy,
};
use sluice_tests::{
    ApiResponse, SeededRng, TestKafka, TestNode, TestNodeBuilder, eventually, unique,
};
use tokio::time::Instant;

use crate::access::kafka_acls;
use crate::produce::{DEADLINE, entries, error_codes, read_all, wait_until_queued};
use crate::transactions::transaction;

/// The number of partitions of each topic.
const PARTITIONS: i32 = 8;
/// The default deadline of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// With a record of this size for each partition, a request exceeds the buffers of a connection.
const LARGE_RECORD_BYTES: usize = 50_000;
/// A limit for produce requests that few records reach.
const SMALL_REQUEST_BYTES: usize = 20_000;

#[derive(Clone, Copy)]
struct Record {
    partition: i32,
    padding_bytes: usize,
    /// Kafka refuses a record without a key, because the topics are compacted.
    has_key: bool,
}

impl Record {
    fn new(partition: i32, padding_bytes: usize) -> Self {
        Self {
            partition,
            padding_bytes,
            has_key: true,
        }
    }

    fn for_each_partition(padding_bytes: usize) -> Vec<Self> {
        Vec::from_iter((0..PARTITIONS).map(|partition| Self::new(partition, padding_bytes)))
    }

    fn to_json(self, number: usize) -> Value {
        let value = json!({"number": number, "padding": "x".repeat(self.padding_bytes)});
        let key = self.has_key.then_some(number);
        json!({"partition": self.partition, "key": key, "value": value})
    }
}

/// A topic that gets numbered records, one request at a time.
struct TrackedTopic<'a> {
    kafka: &'a TestKafka,
    name: String,
    /// The entry of each record in its response, by the record's number.
    results: RefCell<Vec<Value>>,
}

impl<'a> TrackedTopic<'a> {
    async fn create(kafka: &'a TestKafka, prefix: &str) -> Self {
        let name = unique(prefix);
        let settings = [("cleanup.policy", "compact")];
        let created = kafka.create_topic_with(&name, PARTITIONS, &settings);
        created.await.unwrap();
        Self {
            kafka,
            name,
            results: RefCell::default(),
        }
    }

    /// Creates a topic whose leader is the first of these brokers. It is not compacted.
    async fn create_on(kafka: &'a TestKafka, prefix: &str, brokers: &[&Broker]) -> Self {
        let name = unique(prefix);
        let created = kafka.create_topic_on(&name, PARTITIONS, brokers);
        created.await.unwrap();
        Self {
            kafka,
            name,
            results: RefCell::default(),
        }
    }

    async fn allow_writing(&self) {
        let rights = [AclOperation::Describe, AclOperation::Write];
        let topic = Resource::Topic(&self.name);
        self.kafka.allow("alice", &rights, topic).await.unwrap();
    }

    async fn write(&self, node: &TestNode, records: &[Record], timeout: Duration) -> ApiResponse {
        let first = self.results.borrow().len();
        let numbered = records.iter().zip(first..);
        let records = Vec::from_iter(numbered.map(|(record, number)| record.to_json(number)));
        let client = node.client();
        let request = client
            .request(Method::POST, &format!("/api/topics/{}/produce", self.name))
            .header("x-request-timeout-ms", timeout.as_millis().to_string())
            .json(&json!({"records": records}));
        let response = client.send(request).await.response();
        assert!(response["offsets"].is_array(), "{}", response.text);
        let mut results = self.results.borrow_mut();
        results.extend_from_slice(entries(&response));
        response
    }

    async fn write_all(&self, node: &TestNode, records: &[Record]) {
        assert_all_written(&self.write(node, records, REQUEST_TIMEOUT).await);
    }

    /// Checks that no record is stored twice or out of order, and that every result is true.
    async fn check(&self, node: &TestNode) {
        // A record that the producer still has would be written before these.
        self.write_all(node, &Record::for_each_partition(0)).await;
        let mut last_numbers = BTreeMap::new();
        let mut stored = BTreeMap::new();
        for record in read_all(self.kafka, &self.name).await {
            let value: Value = serde_json::from_str(record.text()).unwrap();
            let number = value["number"].as_u64().unwrap();
            let before = last_numbers.insert(record.partition, number);
            assert!(before < Some(number), "{number} comes after {before:?}");
            stored.insert(number, record);
        }
        for (result, number) in self.results.borrow().iter().zip(0..) {
            let found = stored.get(&number);
            if result["offset"].is_i64() {
                let record = found.unwrap_or_else(|| panic!("{number} is lost: {result}"));
                assert_eq!(result["partition"], record.partition, "{number}");
                assert_eq!(result["offset"], record.offset, "{number}");
            } else if result["error"]["code"] != "outcome_unknown" {
                assert!(found.is_none(), "{number} is stored: {result}");
            }
        }
    }
}

#[track_caller]
fn assert_all_written(response: &ApiResponse) {
    let is_written = error_codes(response).iter().all(Option::is_none);
    assert!(is_written, "{}", response.text);
}

/// A node behind a proxy, and two topics whose batches can be made to share a request.
struct Fixture {
    node: TestNode,
    proxy: RewritingProxy,
    /// The start of the names of `topics`.
    prefix: String,
    topics: [TrackedTopic<'static>; 2],
    /// While a request for this topic is held, the batches of the others wait.
    blocker: TrackedTopic<'static>,
}

impl Fixture {
    async fn start(node: TestNodeBuilder) -> Self {
        let kafka = TestKafka::shared().await;
        let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
        let fixture = Self::create(kafka, proxy, node).await;
        fixture.warm_up().await;
        fixture
    }

    async fn create(
        kafka: &'static TestKafka,
        proxy: RewritingProxy,
        node: TestNodeBuilder,
    ) -> Self {
        let prefix = unique("orders");
        let (node, first, second, blocker) = tokio::join!(
            node.bootstrap(&proxy.bootstrap()).start(),
            TrackedTopic::create(kafka, &prefix),
            TrackedTopic::create(kafka, &prefix),
            TrackedTopic::create(kafka, "blocker"),
        );
        Self {
            node,
            proxy,
            prefix,
            topics: [first, second],
            blocker,
        }
    }

    /// Lets the producer find all partitions. Each gets another number of records, so that the
    /// offset of one partition is wrong for all others.
    async fn warm_up(&self) {
        let node = &self.node;
        self.blocker.write_all(node, &[Record::new(0, 0)]).await;
        let mut count = 0;
        for topic in &self.topics {
            let mut records = Vec::new();
            for record in Record::for_each_partition(0) {
                count += 1;
                records.extend(vec![record; count]);
            }
            topic.write_all(node, &records).await;
        }
    }

    /// Writes these records to each of the two topics, so that all are ready at the same time. The
    /// proxy records the requests.
    async fn write_together(&self, records: &[Record], timeout: Duration) -> Vec<ApiResponse> {
        let node = &self.node;
        let held = self.proxy.hold_request(ApiKey::Produce, &self.blocker.name);
        let writing = async {
            held.wait_until_held().await;
            self.proxy.record_produce_requests();
            let writes = self.topics.iter();
            let writes = writes.map(|topic| topic.write(node, records, timeout));
            let releasing = async {
                wait_until_queued(node, 1 + self.topics.len() * records.len()).await;
                held.deliver().await;
            };
            let (responses, ()) = tokio::join!(join_all(writes), releasing);
            responses
        };
        let blocking = [Record::new(0, 0)];
        let (responses, ()) = tokio::join!(writing, self.blocker.write_all(node, &blocking));
        responses
    }

    async fn write_all_together(&self, records: &[Record]) {
        let responses = self.write_together(records, REQUEST_TIMEOUT).await;
        responses.iter().for_each(assert_all_written);
    }

    /// Returns how many of the recorded requests have a batch for this partition.
    fn count_batches(&self, topic: &TrackedTopic<'_>, partition: i32) -> usize {
        let requests = self.proxy.produce_requests();
        let batches = requests.iter().flat_map(|request| &request.batches);
        let batches = batches.filter(|it| it.topic == topic.name && it.partition == partition);
        batches.count()
    }

    /// Checks that one of the recorded requests had both topics, and that all results are true.
    async fn check(&self) {
        let requests = self.proxy.produce_requests();
        let is_shared = requests.iter().any(|request| {
            let mut topics = self.topics.iter();
            topics.all(|topic| request.batches.iter().any(|it| it.topic == topic.name))
        });
        assert!(is_shared, "{requests:#?}");
        join_all(self.topics.iter().map(|topic| topic.check(&self.node))).await;
    }

    /// Writes a record to each partition, and to the first one also a refused and a further one.
    async fn write_with_a_refused_record(&self) {
        let mut records = Record::for_each_partition(0);
        let refused = records.len();
        records.extend([Record::new(0, 0); 2]);
        records[refused].has_key = false;
        let mut expected = vec![None; records.len()];
        expected[refused] = Some("invalid_record");
        for response in self.write_together(&records, REQUEST_TIMEOUT).await {
            assert_eq!(error_codes(&response), expected);
        }
    }
}

fn node_with_small_send_buffer() -> TestNodeBuilder {
    TestNode::builder().env("SLUICE_KAFKA__PRODUCER__SOCKET_SEND_BUFFER_BYTES", 16_384)
}

#[tokio::test]
async fn one_produce_request_carries_the_batches_of_many_partitions() {
    let node = TestNode::builder().env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"));
    let fixture = Fixture::start(node).await;
    let records = Record::for_each_partition(0);
    fixture.write_all_together(&records).await;
    // The node counts a record just before the producer has it, so the last one can be late.
    let requests = fixture.proxy.produce_requests();
    assert!(requests.len() <= 2, "{requests:#?}");
    fixture.check().await;

    let mut records = Vec::new();
    let mut expected_offsets = Vec::new();
    for topic in &fixture.topics {
        for (partition, end) in topic.kafka.end_offsets(&topic.name).await.unwrap() {
            let record = json!({"topic": topic.name, "partition": partition, "key": 1, "value": 1});
            records.push(record);
            expected_offsets.push(end);
        }
    }
    fixture.proxy.record_produce_requests();
    let written = transaction(&fixture.node.client(), json!({"records": records})).await;
    let written = written.expect(200);
    let offsets = Vec::from_iter(entries(&written).iter().map(|it| it["offset"].clone()));
    assert_eq!(offsets, expected_offsets);
    let requests = fixture.proxy.produce_requests();
    assert!(requests.len() <= records.len() / 2, "{requests:#?}");
}

#[tokio::test]
async fn the_error_of_one_partition_changes_nothing_for_the_others_in_its_request() {
    let fixture = Fixture::start(TestNode::builder()).await;
    let failing_topic = fixture.topics[0].name.clone();
    let mut has_failed = false;
    let fail_once = move |response: &mut ProduceResponseData| {
        let topics = response.responses.iter_mut();
        let topics = topics.filter(|topic| topic.name.as_str() == failing_topic);
        for partition in topics.flat_map(|topic| &mut topic.partition_responses) {
            if partition.index == 1 && !has_failed {
                partition.error_code = ErrorCode::NotEnoughReplicasAfterAppend.code();
                partition.base_offset = -1;
                has_failed = true;
            }
        }
    };
    fixture.proxy.rewrite(fail_once);
    fixture.write_with_a_refused_record().await;

    let [first, second] = &fixture.topics;
    assert_eq!(fixture.count_batches(first, 1), 2);
    assert_eq!(fixture.count_batches(second, 1), 1);
    for partition in 2..PARTITIONS {
        assert_eq!(fixture.count_batches(first, partition), 1);
        assert_eq!(fixture.count_batches(second, partition), 1);
    }
    fixture.check().await;
}

#[tokio::test]
async fn a_forbidden_topic_changes_nothing_for_the_others_in_its_request() {
    let kafka = kafka_acls::kafka().await;
    let proxy = RewritingProxy::start(&kafka.sasl_bootstrap()).unwrap();
    let node = kafka_acls::node_builder(kafka, kafka_acls::PASSWORD);
    let fixture = Fixture::create(kafka, proxy, node).await;
    let [forbidden, allowed] = &fixture.topics;
    join_all([forbidden, allowed, &fixture.blocker].map(TrackedTopic::allow_writing)).await;
    fixture.warm_up().await;
    let topic = Resource::Topic(&forbidden.name);
    let revoked = kafka.revoke("alice", &[AclOperation::Write], topic);
    revoked.await.unwrap();

    let records = Record::for_each_partition(0);
    let responses = fixture.write_together(&records, REQUEST_TIMEOUT).await;
    let denied = vec![Some("kafka_access_denied"); records.len()];
    assert_eq!(error_codes(&responses[0]), denied);
    assert_all_written(&responses[1]);
    for partition in 0..PARTITIONS {
        assert_eq!(fixture.count_batches(allowed, partition), 1);
    }
    forbidden.allow_writing().await;
    // The producer refuses the topic until it refreshes its metadata.
    eventually(DEADLINE, "the topic can be written", async || {
        let writing = forbidden.write(&fixture.node, &records, REQUEST_TIMEOUT);
        writing.await.status == 200
    })
    .await;
    fixture.check().await;
}

#[tokio::test]
async fn a_connection_that_breaks_within_a_request_or_before_its_response_costs_only_time() {
    let fixture = Fixture::start(node_with_small_send_buffer()).await;
    let proxy = &fixture.proxy;
    let records = Record::for_each_partition(LARGE_RECORD_BYTES);
    let write_and_break = async |held: HeldRequest| {
        held.reset_client();
        tokio::join!(fixture.write_all_together(&records), async {
            held.wait_until_held().await;
            held.deliver().await;
        });
    };
    write_and_break(proxy.hold_within_request(ApiKey::Produce, &fixture.prefix)).await;
    write_and_break(proxy.hold_request(ApiKey::Produce, &fixture.prefix)).await;
    fixture.check().await;
}

#[tokio::test]
async fn a_deadline_that_passes_while_a_request_is_half_sent_gives_true_results() {
    let node = node_with_small_send_buffer();
    let node = node.env("SLUICE_KAFKA__PRODUCER__DELIVERY_TIMEOUT_MS", 7_000);
    let fixture = Fixture::start(node).await;
    let proxy = &fixture.proxy;
    let records = Record::for_each_partition(LARGE_RECORD_BYTES);
    // First the producer's own deadline passes, then that of the HTTP request. Only in the second
    // case does the rest of the request reach Kafka.
    for timeout in [REQUEST_TIMEOUT, Duration::from_secs(4)] {
        let held = proxy.hold_within_request(ApiKey::Produce, &fixture.prefix);
        let responses = fixture.write_together(&records, timeout).await;
        held.wait_until_held().await;
        held.deliver().await;
        let codes = Vec::from_iter(responses.iter().flat_map(error_codes));
        assert!(codes.iter().any(Option::is_some), "{codes:?}");
        wait_until_queued(&fixture.node, 0).await;
    }
    fixture.check().await;
}

#[tokio::test]
async fn a_response_that_lacks_a_partition_gives_true_results() {
    let fixture = Fixture::start(TestNode::builder()).await;
    let [first, second] = &fixture.topics;
    // The first partition of one topic is missing once, and so is the whole other topic.
    let mut missing = BTreeSet::from([(first.name.clone(), 0)]);
    missing.extend((0..PARTITIONS).map(|partition| (second.name.clone(), partition)));
    let remove_missing = move |response: &mut ProduceResponseData| {
        response.responses.retain_mut(|topic| {
            let name = topic.name.as_str();
            let partitions = &mut topic.partition_responses;
            partitions.retain(|it| !missing.remove(&(name.to_owned(), it.index)));
            !partitions.is_empty()
        });
    };
    fixture.proxy.rewrite(remove_missing);

    let records = Record::for_each_partition(0);
    let responses = fixture.write_together(&records, REQUEST_TIMEOUT).await;
    let codes = error_codes(&responses[0]);
    assert!(codes[1..].iter().all(Option::is_none), "{codes:?}");
    fixture.check().await;
}

/// The response has the start of the log from version 5 on, and names refused records from 8 on.
/// Version 9 is the first flexible one (KIP-482).
#[tokio::test]
async fn batches_share_a_request_in_its_older_versions() {
    let kafka = TestKafka::shared().await;
    for version in [3, 7, 8, 9] {
        let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
        proxy.rewrite(move |response: &mut ApiVersionsResponseData| {
            for api in &mut response.api_keys {
                if api.api_key == ApiKey::Produce as i16 {
                    api.max_version = version;
                }
            }
        });
        let fixture = Fixture::create(kafka, proxy, TestNode::builder()).await;
        fixture.warm_up().await;
        fixture.write_with_a_refused_record().await;
        assert_eq!(fixture.proxy.produce_requests()[0].version, version);
        fixture.check().await;
    }
}

#[tokio::test]
async fn no_produce_request_exceeds_the_limit_for_one_batch() {
    let mut rng = SeededRng::from_env();
    for limit in ["MESSAGE_MAX_BYTES", "BATCH_SIZE"] {
        let variable = format!("SLUICE_KAFKA__PRODUCER__{limit}");
        let node = TestNode::builder().env(&variable, SMALL_REQUEST_BYTES);
        let fixture = Fixture::start(node).await;
        // Most batches fill a part of a request, and those of the first partition nearly all of it.
        let mut records = vec![Record::new(0, 100); 500];
        for partition in 1..PARTITIONS {
            records.push(Record::new(partition, rng.below(8_000) as usize));
        }
        fixture.write_all_together(&records).await;
        for request in fixture.proxy.produce_requests() {
            assert!(request.bytes <= SMALL_REQUEST_BYTES, "{request:#?}");
        }
        join_all(fixture.topics.iter().map(|it| it.check(&fixture.node))).await;
    }
}

#[tokio::test]
async fn partitions_with_a_backlog_do_not_starve_the_others() {
    let limit = "SLUICE_KAFKA__PRODUCER__MESSAGE_MAX_BYTES";
    let fixture = Fixture::start(TestNode::builder().env(limit, SMALL_REQUEST_BYTES)).await;
    let has_backlog = |partition: &i32| partition % 2 == 0;
    // No other batch fits into a request with one of the backlog.
    let mut records = Vec::new();
    for partition in (0..PARTITIONS).filter(has_backlog) {
        records.extend([Record::new(partition, SMALL_REQUEST_BYTES - 1_000); 12]);
    }
    let others = (0..PARTITIONS).filter(|partition| !has_backlog(partition));
    records.extend(others.map(|partition| Record::new(partition, 1_000)));
    fixture.write_all_together(&records).await;

    let requests = fixture.proxy.produce_requests();
    let later_requests = &requests[requests.len() / 3..];
    let mut later_batches = later_requests.iter().flat_map(|it| &it.batches);
    let is_fair = later_batches.all(|batch| has_backlog(&batch.partition));
    assert!(is_fair, "{requests:?}");
    join_all(fixture.topics.iter().map(|it| it.check(&fixture.node))).await;
}

#[tokio::test]
async fn writes_to_many_partitions_continue_over_tls_and_through_reauthentications() {
    let session_lifetime = Duration::from_secs(2);
    let files = PortFiles::create(&TestCa::new());
    let own = files.ca().issue();
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_SSL";
    let kafka = TestKafka::builder()
        .sasl()
        .property("listener.security.protocol.map", protocols)
        .property("ssl.keystore.type", "PEM")
        .property("ssl.keystore.key", own.key.replace('\n', " "))
        .property(
            "ssl.keystore.certificate.chain",
            own.certificate.replace('\n', " "),
        )
        .property("connections.max.reauth.ms", session_lifetime.as_millis());
    let kafka = kafka.start().await;
    let node = kafka_acls::node_builder(&kafka, kafka_acls::PASSWORD)
        .env("SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL", "sasl_ssl")
        .env(
            "SLUICE_KAFKA__PROPERTIES__SSL_CA_LOCATION",
            files.path("ca.crt").display(),
        );
    let node = node.start().await;
    let topics = join_all(["orders", "events"].map(|it| TrackedTopic::create(&kafka, it))).await;
    join_all(topics.iter().map(TrackedTopic::allow_writing)).await;

    // A request needs several TLS records.
    let records = Record::for_each_partition(5_000);
    let writing = topics.iter().map(async |topic| {
        topic.write_all(&node, &records).await;
        let connected_at = Instant::now();
        while connected_at.elapsed() < 2 * session_lifetime {
            topic.write_all(&node, &records).await;
        }
        topic.check(&node).await;
    });
    join_all(writing).await;
}

#[tokio::test]
#[ignore = "starts two brokers: make soak"]
async fn a_frozen_follower_of_one_topic_does_not_stop_the_writes_to_another() {
    // A write can wait for two responses of 5 s each. The rest is for a busy machine.
    let max_wait = Duration::from_secs(14);
    // The follower stays in sync, so the leader waits for it until the end of the test.
    let kafka = TestKafka::builder()
        .brokers(2)
        .single_controller()
        .property("broker.session.timeout.ms", 300_000)
        .property("replica.lag.time.max.ms", 300_000);
    let kafka = kafka.start().await;
    let leader = &kafka.brokers()[0];
    let follower = &kafka.brokers()[1];
    let stuck = TrackedTopic::create_on(&kafka, "stuck", &[leader, follower]).await;
    let healthy = TrackedTopic::create_on(&kafka, "healthy", &[leader]).await;
    let node = TestNode::builder().kafka(&kafka);
    let node = node.env("SLUICE_KAFKA__PRODUCER__DELIVERY_TIMEOUT_MS", 120_000);
    let node = node.start().await;
    let records = Record::for_each_partition(0);
    stuck.write_all(&node, &records).await;
    healthy.write_all(&node, &records).await;

    follower.freeze();
    let writing_to_healthy = async {
        wait_until_queued(&node, records.len()).await;
        for _ in 0..3 {
            let began = Instant::now();
            assert_all_written(&healthy.write(&node, &records, max_wait).await);
            println!("confirmed after {:.1?}", began.elapsed());
        }
        // The records of the other topic have waited all the time.
        wait_until_queued(&node, records.len()).await;
        follower.unfreeze();
    };
    let writing_to_stuck = stuck.write(&node, &records, REQUEST_TIMEOUT);
    tokio::join!(writing_to_stuck, writing_to_healthy);

    stuck.check(&node).await;
    healthy.check(&node).await;
}
