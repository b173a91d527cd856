//! Tests quotas of Kafka for a principal whose role has `own_kafka_clients`.
//!
//! A client can use up its quota of ten seconds at once. If a produce request exceeds that, Kafka
//! answers it, and then reads no further request from the same connection for some seconds. If a
//! response with records would exceed it, Kafka sends one without records.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{AccessFile, ApiResponse, TestKafka, TestNode, TestNodeBuilder, unique};
use tokio::time::Instant;

use super::kafka_clients::access_file;

/// The quota of the limited principal, in bytes per second.
const QUOTA: u32 = 10_000;

const PARTITIONS: i32 = 8;

/// Principals without a quota: one with Kafka clients of its own, and one that uses the shared
/// ones.
const OTHERS: [&str; 2] = ["other", "shop"];

/// A node with a principal that has a quota in Kafka, and a topic.
struct QuotaFixture {
    kafka: &'static TestKafka,
    topic: String,
    limited: String,
    access: AccessFile,
    node: TestNode,
}

impl QuotaFixture {
    async fn start(quota: &str, builder: TestNodeBuilder) -> Self {
        let kafka = TestKafka::shared().await;
        let topic = unique("orders");
        let limited = unique("limited");
        // The broker learns of the quota before it learns of the topic.
        kafka.set_quota(&limited, quota, QUOTA).await.unwrap();
        kafka.create_topic(&topic, PARTITIONS).await.unwrap();
        let access = access_file(&[limited.as_str(), OTHERS[0]], &[OTHERS[1]]);
        let node = builder.kafka(kafka).access(&access).start().await;
        Self {
            kafka,
            topic,
            limited,
            access,
            node,
        }
    }

    async fn call(&self, principal: &str, path: &str, body: Value) -> ApiResponse {
        let client = self.access.client(principal, &self.node.client());
        client.call(Method::POST, path, body).await.expect(200)
    }

    /// Writes a record. Its size is the quota of this number of seconds.
    async fn write(&self, principal: &str, seconds: u32) {
        let value = "x".repeat((seconds * QUOTA) as usize);
        let message = json!({"topic": self.topic, "value": value});
        self.call(principal, "/produce", message).await;
    }

    /// Writes a small record to each partition.
    async fn write_to_all_partitions(&self, principal: &str) {
        let records = (0..PARTITIONS).map(|partition| json!({"partition": partition, "value": 1}));
        let path = format!("/api/topics/{}/produce", self.topic);
        let body = json!({"records": Vec::from_iter(records)});
        self.call(principal, &path, body).await;
    }

    /// Reads one record. Returns how many there were.
    async fn consume(&self, principal: &str, timeout_ms: u32) -> Value {
        let group = format!("{}-{principal}", self.topic);
        let body = json!({"topic": self.topic, "group_id": group, "max_records": 1, "timeout_ms": timeout_ms});
        self.call(principal, "/consume", body).await["count"].clone()
    }

    async fn check_record_count(&self, expected: i64) {
        let ends = self.kafka.end_offsets(&self.topic).await.unwrap();
        assert_eq!(ends.values().sum::<i64>(), expected);
    }
}

#[tokio::test]
async fn kafka_delays_the_writes_of_one_principal_and_not_those_of_others() {
    let fixture = QuotaFixture::start("producer_byte_rate", TestNode::builder()).await;
    let others_write = async || {
        for principal in OTHERS {
            fixture.write(principal, 0).await;
        }
        Instant::now()
    };
    // Their producers are created now, and not in the time that is measured.
    others_write().await;
    // Kafka delays the next request for four seconds.
    fixture.write(&fixture.limited, 14).await;
    let delayed_write = async {
        fixture.write(&fixture.limited, 0).await;
        Instant::now()
    };
    let (delayed_until, others_until) = tokio::join!(delayed_write, others_write());
    let delay = delayed_until.duration_since(others_until);
    assert!(delay > Duration::from_secs(1), "{delay:?}");
    fixture.check_record_count(6).await;
}

/// The throttle time is three seconds, and a request would time out after one.
#[tokio::test]
async fn a_record_that_kafka_delays_beyond_the_timeout_is_written_once() {
    let timeout = "SLUICE_KAFKA__PRODUCER__SOCKET_TIMEOUT_MS";
    let builder = TestNode::builder().env(timeout, 1_000);
    let fixture = QuotaFixture::start("producer_byte_rate", builder).await;
    fixture.write(&fixture.limited, 13).await;
    let delayed_since = Instant::now();
    let mut records = 1;
    while delayed_since.elapsed() < Duration::from_secs(4) {
        fixture.write_to_all_partitions(&fixture.limited).await;
        records += i64::from(PARTITIONS);
    }
    fixture.check_record_count(records).await;
}

#[tokio::test]
async fn records_wait_for_the_throttle_time_and_none_has_an_unknown_outcome() {
    let fixture = QuotaFixture::start("producer_byte_rate", TestNode::builder()).await;
    fixture.write_to_all_partitions(&fixture.limited).await;
    // Each record needs a produce request of its own, and the first costs a pause of 80 seconds.
    let value = "x".repeat(90 * QUOTA as usize);
    let records = (0..3).map(|partition| json!({"partition": partition, "value": value}));
    let client = fixture
        .access
        .client(&fixture.limited, &fixture.node.client());
    let request = client
        .request(
            Method::POST,
            &format!("/api/topics/{}/produce", fixture.topic),
        )
        .header("x-request-timeout-ms", "6000")
        .json(&json!({"records": Vec::from_iter(records)}));
    let response = client.send(request).await.expect(200);

    let entries = response["offsets"].as_array().unwrap();
    let errors = entries.iter().filter_map(|it| it["error"]["code"].as_str());
    assert_eq!(Vec::from_iter(errors), ["kafka_timeout"; 2]);
    fixture.check_record_count(i64::from(PARTITIONS) + 1).await;
}

#[tokio::test]
async fn a_record_that_exceeds_the_quota_is_read_when_the_quota_is_raised() {
    let quota = "consumer_byte_rate";
    let fixture = QuotaFixture::start(quota, TestNode::builder()).await;
    let kafka = fixture.kafka;
    let limited = &fixture.limited;
    fixture.write(OTHERS[0], 12).await;
    assert_eq!(fixture.consume(limited, 1_000).await, 0);
    for principal in OTHERS {
        assert_eq!(fixture.consume(principal, 30_000).await, 1);
    }
    kafka.set_quota(limited, quota, u32::MAX).await.unwrap();
    assert_eq!(fixture.consume(limited, 30_000).await, 1);
}
