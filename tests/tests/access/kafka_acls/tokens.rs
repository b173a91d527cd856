//! Tests Kafka clients that log in with tokens of an identity provider (SASL mechanism
//! OAUTHBEARER).

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_consumer::Consumer;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    CursorReader, TestKafka, TestNode, TestNodeBuilder, TestQueue, TestTokenIssuer, eventually,
    unique,
};
use sluice_types::OffsetReset;
use tokio::time::Instant;

use crate::access::kafka_acls::{DEADLINE, expect_denied};

/// How long tokens are valid. The broker lets a login end with its token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15);

const SECRET: &str = "secret-of-sluice";

/// Returns the properties of clients that get their tokens as `admin`.
fn properties(issuer: &TestTokenIssuer, secret: &str) -> [(&'static str, String); 6] {
    [
        ("security.protocol", "sasl_plaintext".to_owned()),
        ("sasl.mechanisms", "OAUTHBEARER".to_owned()),
        ("sasl.oauthbearer.token.endpoint.url", issuer.token_url()),
        ("sasl.oauthbearer.client.id", "admin".to_owned()),
        ("sasl.oauthbearer.client.secret", secret.to_owned()),
        (
            "sasl.oauthbearer.extensions",
            "application=sluice".to_owned(),
        ),
    ]
}

fn node_builder(kafka: &TestKafka, issuer: &TestTokenIssuer, secret: &str) -> TestNodeBuilder {
    let mut builder = TestNode::builder()
        .bootstrap(&kafka.sasl_bootstrap())
        .env("SLUICE_LOG", "trace");
    for (name, value) in properties(issuer, secret) {
        let name = name.to_uppercase().replace('.', "_");
        builder = builder.env(&format!("SLUICE_KAFKA__PROPERTIES__{name}"), value);
    }
    builder
}

#[tokio::test(flavor = "multi_thread")]
async fn all_clients_of_a_node_share_a_token_and_outlive_it() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    issuer.set_client("admin", SECRET, TOKEN_LIFETIME);
    let kafka = TestKafka::builder().sasl().tokens_of(&issuer).start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let begun = Instant::now();
    let node = node_builder(&kafka, &issuer, SECRET).start().await;
    let client = node.client();
    let queue = TestQueue::new(&client, &[&topic]);
    queue.configure(json!({})).await.expect(200);
    let session = json!({"group_id": unique("g"), "topics": [topic],
                         "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    let session = client.subscribe(session).await.expect(200);
    let id = session.str_field("consumer_id");
    for round in 0..3_i64 {
        if round > 0 {
            // Nothing arrives until each client has had to log in again.
            let wait_ms = 1_000 * (TOKEN_LIFETIME.as_secs() + 2);
            let received = queue.receive(json!({"timeout_ms": wait_ms})).await;
            assert!(received.is_empty(), "{received:?}");
        }
        let body = json!({"records": [{"value": round}]});
        client.produce(&topic, &[], body).await.expect(200);
        let polled = client.consume(id, json!({"timeout_ms": 30_000})).await;
        assert_eq!(polled.expect(200).records()[0]["offset"], round);
        let latest = format!("/messages/{topic}?limit=1");
        let latest = client.call(Method::GET, &latest, ()).await.expect(200);
        assert_eq!(latest.json[0]["offset"], round);
        let received = queue.receive_count(1, json!({})).await;
        assert_eq!(received[0].offset, round);
        queue.ack(&received).await;
    }
    client.delete(id).await.expect(204);
    // A token is renewed when 80% of its time are over.
    let renewals = begun.elapsed().as_secs_f64() / (0.8 * TOKEN_LIFETIME.as_secs_f64());
    let requested = issuer.requested_tokens();
    assert!(requested >= 3, "{requested} tokens");
    assert!(requested as f64 <= renewals + 1.0, "{requested} tokens");
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    assert!(!node.log_contains(SECRET));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts brokers of its own: make soak"]
async fn no_request_notices_that_each_token_names_another_principal() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    issuer.set_client("admin", SECRET, TOKEN_LIFETIME);
    issuer.number_subjects();
    let kafka = TestKafka::builder().sasl().tokens_of(&issuer);
    let kafka = kafka.property("allow.everyone.if.no.acl.found", true);
    let kafka = kafka.start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = node_builder(&kafka, &issuer, SECRET);
    let node = node.env("SLUICE_LOG", "info").start().await;
    let client = node.client();
    let queue = TestQueue::new(&client, &[&topic]);
    let spec = json!({"group_id": unique("g"), "topics": [topic], "auto_offset_reset": "earliest"});
    let mut reader = CursorReader::subscribe(&client, spec).await;
    // The first logins end while the second token is in use.
    let last_token = issuer.requested_tokens() + 2;
    let mut written = 0;
    while issuer.requested_tokens() < last_token {
        let body = json!({"records": [{"value": written}]});
        client.produce(&topic, &[], body).await.expect(200);
        let received = queue.receive_count(1, json!({})).await;
        let delivery = (received[0].offset as usize, received[0].delivery_count);
        assert_eq!(delivery, (written, 1));
        written += 1;
        // The worker has its message meanwhile.
        while reader.records().len() < written {
            reader.poll(30_000).await;
        }
        reader.poll(200).await;
        reader.commit().await;
        queue.ack(&received).await;
    }
    assert_eq!(reader.records().len(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_consumer_needs_one_token() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    issuer.set_client("admin", SECRET, Duration::from_secs(3_600));
    let kafka = TestKafka::builder().sasl().tokens_of(&issuer).start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let records = [TestRecord::value("first")];
    kafka.produce(&topic, records).await.unwrap();
    let mut builder = Consumer::builder()
        .bootstrap_servers(kafka.sasl_bootstrap())
        .topics([&topic])
        .auto_offset_reset(OffsetReset::Earliest);
    for (name, value) in properties(&issuer, SECRET) {
        builder = builder.property(name, value);
    }
    let consumer = builder.build().await.unwrap();
    assert_eq!(consumer.poll(DEADLINE).await.unwrap().len(), 1);
    assert_eq!(issuer.requested_tokens(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_and_an_identity_provider_that_is_away_are_reported() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    issuer.set_client("admin", SECRET, TOKEN_LIFETIME);
    let kafka = TestKafka::builder().sasl().tokens_of(&issuer).start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let session = json!({"group_id": unique("g"), "topics": [topic]});

    let node = node_builder(&kafka, &issuer, "wrong").start().await;
    let refused = expect_denied(node.client().subscribe(&session).await);
    let detail = refused.str_field("detail");
    assert!(detail.contains("invalid_client"), "{detail}");

    issuer.set_away(true);
    let node = node_builder(&kafka, &issuer, SECRET).start().await;
    let refused = node.client().subscribe(&session).await;
    refused.expect_problem(503, "kafka_unavailable");
    node.wait_for_log("there is no token from sasl.oauthbearer.token.endpoint.url")
        .await;

    issuer.set_away(false);
    eventually(DEADLINE, "the node gets a token", async || {
        let subscribed = node.client().subscribe(&session).await;
        (subscribed.status() == Some(200))
            .then_some(())
            .ok_or(subscribed)
    })
    .await;
}
