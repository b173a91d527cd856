//! Tests nodes with a Kafka that requires a login and checks ACLs. A request without permission is
//! refused at once, the response says what to change, and the request succeeds after the change.

mod kafka_users;
pub(crate) mod logins;
mod tokens;
mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{AclOperation, Resource, TestKafkaBuilder};
use sluice_tests::{
    ApiClient, ApiResponse, ApiResult, SharedFixture, TestCluster, TestKafka, TestNode,
    TestNodeBuilder, eventually, unique,
};
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(90);

/// A refusal must come quickly, and not only at the request's deadline of 30 s.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) const PASSWORD: &str = "alice-secret";

/// Returns the Kafka that these tests share. `alice` may do only what a test has allowed.
pub(crate) async fn kafka() -> &'static TestKafka {
    static KAFKA: SharedFixture<TestKafka> = SharedFixture::empty();
    KAFKA
        .get_or_init(async || kafka_with_scram().start().await)
        .await
}

pub(crate) fn kafka_with_scram() -> TestKafkaBuilder {
    TestKafka::builder()
        .sasl()
        .property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .property(
            "listener.name.sasl.scram-sha-512.sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        )
}

/// Returns a builder for a node that logs in as `alice` and logs at the level `trace`.
pub(crate) fn node_builder(kafka: &TestKafka, password: &str) -> TestNodeBuilder {
    TestNode::builder()
        .bootstrap(&kafka.sasl_bootstrap())
        .env(
            "SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL",
            "sasl_plaintext",
        )
        .env("SLUICE_KAFKA__PROPERTIES__SASL_MECHANISMS", "PLAIN")
        .env("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", "alice")
        .env("SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD", password)
        .env("SLUICE_LOG", "trace")
}

/// Returns a client of the node that the tests with the right password share.
async fn client() -> ApiClient {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    let start = async || node_builder(kafka().await, PASSWORD).start().await;
    NODE.get_or_init(start).await.client()
}

/// A topic and a group. Each test grants `alice` the permissions that it needs.
struct AclFixture {
    kafka: &'static TestKafka,
    topic: String,
    group: String,
}

/// The operations that a session needs on its topic and on its group.
const TOPIC_OPERATIONS: [AclOperation; 2] = [AclOperation::Read, AclOperation::Describe];
const GROUP_OPERATIONS: [AclOperation; 1] = [AclOperation::Read];

impl AclFixture {
    async fn new() -> Self {
        let kafka = kafka().await;
        let topic = unique("orders");
        let group = unique("g");
        kafka.create_topic(&topic, 1).await.expect("Kafka responds");
        kafka.fill(&topic, 10, 10).await.expect("Kafka responds");
        Self {
            kafka,
            topic,
            group,
        }
    }

    async fn allow_topic(&self, operations: &[AclOperation]) {
        let topic = Resource::Topic(&self.topic);
        self.kafka
            .allow("alice", operations, topic)
            .await
            .expect("Kafka responds");
    }

    async fn allow_group(&self) {
        let group = Resource::Group(&self.group);
        self.kafka
            .allow("alice", &GROUP_OPERATIONS, group)
            .await
            .expect("Kafka responds");
    }

    fn subscribe_body(&self, id: &str) -> Value {
        json!({"group_id": self.group, "topics": [self.topic], "consumer_id": id,
               "auto_offset_reset": "earliest"})
    }

    /// Checks that a refused session exists neither in Sluice nor as a group member in Kafka.
    async fn check_nothing_left(&self, client: &ApiClient, id: &str) {
        let session = client.describe(id).await;
        session.expect_problem(404, "consumer_not_found");
        let members = self
            .kafka
            .members(&self.group)
            .await
            .expect("Kafka responds");
        assert!(members.is_empty(), "{members:?}");
    }

    async fn committed(&self) -> BTreeMap<i32, i64> {
        let committed = self.kafka.committed(&self.group, &self.topic).await;
        committed.expect("Kafka responds")
    }
}

/// Checks that access was denied, and that the detail says what to check.
#[track_caller]
fn expect_denied(reply: ApiResult) -> ApiResponse {
    let denied = reply.expect_problem(403, "kafka_access_denied");
    let detail = denied.str_field("detail");
    assert!(
        detail.ends_with('.') && !detail.contains(PASSWORD),
        "{detail}"
    );
    assert_eq!(denied.header("retry-after"), None);
    denied
}

/// Repeats a refused request until it succeeds.
async fn wait_until_allowed(what: &str, request: impl AsyncFn() -> ApiResult) -> ApiResponse {
    eventually(DEADLINE, what, async || {
        let reply = request().await;
        match reply.status() {
            Some(200) => Ok(reply.expect(200)),
            _ => Err(expect_denied(reply).text),
        }
    })
    .await
}

/// Repeats a request until it is refused.
async fn wait_until_denied(what: &str, request: impl AsyncFn() -> ApiResult) -> ApiResponse {
    eventually(DEADLINE, what, async || {
        let reply = request().await;
        match reply.status() {
            Some(200) => Err(reply.expect(200).text),
            _ => Ok(expect_denied(reply)),
        }
    })
    .await
}

#[tokio::test]
async fn a_wrong_password_is_reported_at_once_and_never_logged() {
    let place = AclFixture::new().await;
    let wrong = unique("not-the-password");
    let node = node_builder(place.kafka, &wrong).start().await;
    let client = node.client();
    let id = unique("c");
    for _ in 0..3 {
        let begun = Instant::now();
        let refused = expect_denied(client.subscribe(place.subscribe_body(&id)).await);
        let detail = refused.str_field("detail");
        assert!(detail.contains("credentials"), "{detail}");
        assert!(begun.elapsed() < REFUSAL_TIMEOUT, "{:?}", begun.elapsed());
        place.check_nothing_left(&client, &id).await;
    }
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    assert!(!node.log_contains(&wrong));
}

/// There are no new records. An empty poll must not be taken for a refusal.
#[tokio::test]
async fn polls_succeed_again_after_a_wrong_password_is_corrected() {
    let kafka = TestKafka::builder().sasl().start().await;
    let node = node_builder(&kafka, PASSWORD).start().await;
    let client = node.client();
    let topic = unique("orders");
    let group = unique("g");
    kafka.create_topic(&topic, 1).await.unwrap();
    let of_topic = Resource::Topic(&topic);
    let of_group = Resource::Group(&group);
    kafka
        .allow("alice", &TOPIC_OPERATIONS, of_topic)
        .await
        .unwrap();
    kafka
        .allow("alice", &GROUP_OPERATIONS, of_group)
        .await
        .unwrap();
    let spec = json!({"group_id": group, "topics": [topic], "session_timeout_ms": 600_000});
    let session = client.subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id");
    let comes_to = async |status: u16| {
        eventually(DEADLINE, &format!("polls end with {status}"), async || {
            let polled = client.consume(id, json!({"timeout_ms": 1_000})).await;
            (polled.status() == Some(status))
                .then_some(())
                .ok_or(polled)
        })
        .await;
    };
    comes_to(200).await;
    for (password, status) in [("another", 403), (PASSWORD, 200)] {
        kafka.set_password("alice", password).unwrap();
        kafka.restart().await.unwrap();
        comes_to(status).await;
    }
    client.delete(id).await.expect(204);
}

#[tokio::test]
async fn a_group_without_a_right_is_refused_until_it_is_granted() {
    let place = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_topic(&TOPIC_OPERATIONS).await;
    let begun = Instant::now();
    let refused = expect_denied(client.subscribe(place.subscribe_body(&id)).await);
    assert!(begun.elapsed() < REFUSAL_TIMEOUT, "{:?}", begun.elapsed());
    assert!(
        refused.str_field("detail").contains("roup"),
        "{}",
        refused.text
    );
    place.check_nothing_left(&client, &id).await;
    place.allow_group().await;
    wait_until_allowed("the session may join", async || {
        client.subscribe(place.subscribe_body(&id)).await
    })
    .await;
    let committed = client.commit(&id, json!({"offsets": {&place.topic: {"0": 4}}}));
    committed.await.expect(200);
    assert_eq!(place.committed().await[&0], 4);
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_group_whose_right_is_taken_back_refuses_commits_and_takes_them_again() {
    let place = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_group().await;
    place.allow_topic(&TOPIC_OPERATIONS).await;
    client
        .subscribe(place.subscribe_body(&id))
        .await
        .expect(200);
    let commit = async |offset: i64| {
        let body = json!({"offsets": {&place.topic: {"0": offset}}});
        client.commit(&id, body).await
    };
    commit(3).await.expect(200);

    let group = Resource::Group(&place.group);
    place
        .kafka
        .revoke("alice", &GROUP_OPERATIONS, group)
        .await
        .unwrap();
    wait_until_denied("commits are refused", async || commit(3).await).await;
    expect_denied(commit(5).await);
    assert_eq!(place.committed().await[&0], 3);

    place.allow_group().await;
    wait_until_allowed("commits succeed", async || commit(7).await).await;
    assert_eq!(place.committed().await[&0], 7);
    let poll = async || client.consume(&id, json!({"timeout_ms": 5_000})).await;
    let polled = wait_until_allowed("polls return", poll).await;
    assert!(!polled.records().is_empty());
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_password_is_in_no_log_at_any_level() {
    let place = AclFixture::new().await;
    let node = node_builder(place.kafka, PASSWORD)
        .env("SLUICE_KAFKA__PROPERTIES__DEBUG", "security,conf,broker")
        .start()
        .await;
    let client = node.client();
    let id = unique("c");
    place.allow_group().await;
    place.allow_topic(&TOPIC_OPERATIONS).await;
    client
        .subscribe(place.subscribe_body(&id))
        .await
        .expect(200);
    client.describe(&id).await.expect(200);
    client.delete(&id).await.expect(204);
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    // The log must contain librdkafka's output about its settings.
    assert!(
        node.log_contains("sasl.username"),
        "{}",
        node.folder().display()
    );
    assert!(!node.log_contains(PASSWORD));
}

#[tokio::test]
async fn a_node_whose_login_is_refused_is_excluded() {
    let key = |name: &str| format!("SLUICE_KAFKA__PROPERTIES__{name}");
    let cluster = TestCluster::builder(&kafka().await.sasl_bootstrap())
        .initial_nodes(2)
        .env(&key("SECURITY_PROTOCOL"), "sasl_plaintext")
        .env(&key("SASL_MECHANISMS"), "PLAIN")
        .env(&key("SASL_USERNAME"), "alice")
        .env(&key("SASL_PASSWORD"), PASSWORD)
        .node_env(2, &key("SASL_PASSWORD"), "wrong");
    let cluster = cluster.start().await;
    cluster.begin_restart(2).await;
    let client = cluster.client(2);
    eventually(DEADLINE, "the node is excluded", async || {
        client.call(Method::GET, "/readyz", ()).await.code() == Some("node_excluded")
    })
    .await;
    cluster.node(2).wait_for_log("Authentication failed").await;
    cluster.wait_until_ready(0).await;
}

#[tokio::test]
async fn a_pattern_leaves_out_a_topic_that_may_only_be_written_and_an_alert_names_it() {
    let fixture = AclFixture::new().await;
    fixture.allow_topic(&TOPIC_OPERATIONS).await;
    fixture.allow_group().await;
    let kafka = fixture.kafka;
    let write_only = format!("{}.audit", fixture.topic);
    kafka.create_topic(&write_only, 1).await.unwrap();
    let resource = Resource::Topic(&write_only);
    kafka
        .allow("alice", &[AclOperation::Write], resource)
        .await
        .unwrap();
    let node = node_builder(kafka, PASSWORD).start().await;
    let client = node.client();
    let body = json!({"group_id": fixture.group, "topic_pattern": format!("{}.*", fixture.topic),
                      "consumer_id": "pattern", "auto_offset_reset": "earliest"});
    assert_eq!(
        client.subscribe(body).await.expect(200)["topics"],
        json!([fixture.topic])
    );
    let mut records = 0;
    eventually(DEADLINE, "an alert names the topic", async || {
        let polled = client.consume("pattern", json!({"timeout_ms": 500})).await;
        records += polled.expect(200).records().len();
        let listed = node
            .admin()
            .call(Method::GET, "/api/alerts", ())
            .await
            .expect(200);
        listed["alerts"].as_array().unwrap().iter().any(|alert| {
            alert["kind"] == "topics_left_out"
                && alert["detail"].as_str().unwrap().contains(&write_only)
        })
    })
    .await;
    assert_eq!(records, 10);

    let path = "/api/consumers/pattern/subscription";
    let named = client.call(Method::PUT, path, json!({"topics": [fixture.topic]}));
    named.await.expect(200);
    eventually(DEADLINE, "the alert ends with the pattern", async || {
        client.position("pattern").await.expect(200);
        let listed = node.admin().call(Method::GET, "/api/alerts", ()).await;
        !listed.expect(200).text.contains("topics_left_out")
    })
    .await;
}
