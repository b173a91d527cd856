//! Tests the requests that nodes send to the schema registry.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use sluice_tests::fault_proxy::{Direction, FaultProxy};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestCluster, TestKafka, TestNode, TestNodeBuilder, TestSchemaRegistry, unique};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::formats::avro::{
    AvroTopic, URL_VARIABLE, metric, node_builder, note_schema, with_schema_id,
};

/// A proxy in front of the shared registry that accepts only requests with these credentials.
struct AuthProxy {
    address: SocketAddr,
    /// The `authorization` header of each request.
    authorizations: Arc<Mutex<Vec<Option<String>>>>,
}

impl AuthProxy {
    async fn start(registry: &TestSchemaRegistry, expected: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shown = Arc::<Mutex<Vec<_>>>::default();
        let behind = registry.address();
        let seen = Arc::clone(&shown);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let seen = Arc::clone(&seen);
                tokio::spawn(async move {
                    forward_if_authorized(client, behind, expected, &seen).await
                });
            }
        });
        Self {
            address,
            authorizations: shown,
        }
    }

    fn url(&self) -> String {
        TestSchemaRegistry::url_at(self.address)
    }
}

/// Forwards one request of a connection.
async fn forward_if_authorized(
    mut client: TcpStream,
    registry_address: SocketAddr,
    expected: &str,
    authorizations: &Mutex<Vec<Option<String>>>,
) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match client.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) => return,
        }
    }
    let head = String::from_utf8(head).unwrap();
    let authorization = head.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("authorization")
            .then(|| value.to_owned())
    });
    let is_right = authorization.as_deref() == Some(expected);
    authorizations.lock().unwrap().push(authorization);
    if !is_right {
        let refusal = "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        client.write_all(refusal.as_bytes()).await.unwrap();
        return;
    }
    let mut registry = TcpStream::connect(registry_address).await.unwrap();
    let head = head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
    registry.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    registry.read_to_end(&mut response).await.unwrap();
    client.write_all(&response).await.unwrap();
}

/// Writes a record through this node.
async fn write_note(node: TestNodeBuilder) -> (TestNode, sluice_tests::ApiResult) {
    let node = node.start().await;
    let topic = AvroTopic::create_for(node.client()).await;
    topic.register_value_schema(&note_schema()).await;
    let written = topic
        .write_avro("", &json!([{"value": {"text": "a"}}]))
        .await;
    (node, written)
}

#[tokio::test]
async fn a_user_or_a_token_is_shown_to_the_registry_and_to_nobody_else() {
    let registry = TestSchemaRegistry::shared().await;
    // Base64 of `reader:open sesame`.
    let basic = AuthProxy::start(registry, "Basic cmVhZGVyOm9wZW4gc2VzYW1l").await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, "open sesame\n").unwrap();
    let node = node_builder(&basic.url())
        .await
        .env("SLUICE_SCHEMA_REGISTRY__USERNAME", "reader")
        .env("SLUICE_SCHEMA_REGISTRY__PASSWORD_FILE", file.display())
        .env("SLUICE_LOG", "trace");
    let (node, written) = write_note(node).await;
    written.expect(200);
    assert!(!node.log().contains("open sesame") && !node.log().contains("cmVhZGVyOm9w"));
    assert!(!basic.authorizations.lock().unwrap().is_empty());

    let bearer = AuthProxy::start(registry, "Bearer wrapped-token").await;
    let with_token = async |token: &str| {
        let node = node_builder(&bearer.url()).await;
        let node = node.env("SLUICE_SCHEMA_REGISTRY__TOKEN", token);
        write_note(node.env("SLUICE_LOG", "trace")).await
    };
    let (node, written) = with_token("wrapped-token").await;
    written.expect(200);
    assert!(!node.log().contains("wrapped-token"));
    let (node, refused) = with_token("forged-token").await;
    refused.expect_problem(503, "schema_registry_unavailable");
    node.wait_for_log("status 401").await;
    let (_, refused) = write_note(node_builder(&bearer.url()).await).await;
    refused.expect_problem(503, "schema_registry_unavailable");
    assert_eq!(bearer.authorizations.lock().unwrap().last(), Some(&None));
}

#[tokio::test]
async fn the_tls_certificate_of_the_registry_is_verified() {
    let registry = TestSchemaRegistry::start_with_tls().await;
    let node = async |node: TestNodeBuilder| {
        let node = node.start().await;
        let topic = AvroTopic::create_for(node.client()).await;
        let subject = format!("{}-value", topic.name);
        registry.register(&subject, &note_schema()).await;
        let written = topic
            .write_avro("", &json!([{"value": {"text": "a"}}]))
            .await;
        (node, written)
    };
    let trusting = node_builder(&registry.url()).await.env(
        "SLUICE_SCHEMA_REGISTRY__CA_FILE",
        registry.certificate().display(),
    );
    let (_node, written) = node(trusting).await;
    written.expect(200);
    // The certificate is not signed by a trusted authority.
    let (node, refused) = node(node_builder(&registry.url()).await).await;
    refused.expect_problem(503, "schema_registry_unavailable");
    node.wait_for_log("certificate").await;
}

#[tokio::test]
async fn another_address_is_asked_when_one_does_not_respond() {
    let registry = TestSchemaRegistry::shared().await;
    let proxy = FaultProxy::start(&registry.address().to_string())
        .await
        .unwrap();
    proxy.refuse_connections().await;
    let both = [TestSchemaRegistry::url_at(proxy.address()), registry.url()].join(",");
    let (node, written) = write_note(node_builder(&both).await).await;
    written.expect(200);
    let requests = "sluice_schema_registry_requests_total";
    assert_eq!(
        metric(&node, &format!("{requests}{{outcome=\"failed\"}}")).await,
        1.0
    );
    // One for the subject, and one for its id.
    assert_eq!(
        metric(&node, &format!("{requests}{{outcome=\"ok\"}}")).await,
        2.0
    );
}

#[tokio::test]
async fn concurrent_lookups_of_a_schema_share_one_request() {
    let registry = TestSchemaRegistry::shared().await;
    let proxy = FaultProxy::start(&registry.address().to_string())
        .await
        .unwrap();
    let node = node_builder(&TestSchemaRegistry::url_at(proxy.address())).await;
    let node = node
        .env("SLUICE_SCHEMA_REGISTRY__LATEST_TTL", "1h")
        .start()
        .await;
    let topic = AvroTopic::create_for(node.client()).await;
    let id = topic.register_value_schema(&note_schema()).await;
    proxy.delay(Direction::ToClient, Duration::from_millis(500));
    let records = json!([{"value": {"text": "a"}}]);
    let writing = (0..20).map(|_| topic.write_avro("", &records));
    for written in join_all(writing).await {
        written.expect(200);
    }
    // The schema is cached by its id now, for sessions too.
    let by_id = format!("&value.schema={id}");
    topic.write_avro(&by_id, &records).await.expect(200);
    let session = topic.subscribe(json!({})).await;
    session.read(21).await;
    let asked = metric(
        &node,
        "sluice_schema_registry_requests_total{outcome=\"ok\"}",
    )
    .await;
    assert_eq!(asked, 2.0, "one for the subject, and one for its id");
}

#[tokio::test]
async fn bytes_that_only_look_like_avro_cause_few_requests() {
    let registry = TestSchemaRegistry::shared().await;
    let node = node_builder(&registry.url()).await.start().await;
    let topic = AvroTopic::create_for(node.client()).await;
    // Each has another id, which no schema has. Half of them could be ids of new schemas.
    let ids = (1..=500).flat_map(|number| [50_000 + number, number * 4_000_000]);
    let records = ids.map(|id| TestRecord::value(with_schema_id(id, b"x")));
    topic.kafka.produce(&topic.name, records).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    for record in session.read(1000).await {
        assert_eq!(record["value_encoding"], "base64");
    }
    let name = "sluice_schema_registry_requests_total{outcome=\"not_found\"}";
    let asked = metric(&node, name).await;
    // Normally 11. More if reading takes longer than a second.
    assert!(asked < 100.0, "{asked}");
    let warning = "the schema registry does not have this id";
    node.wait_for_log(warning).await;
    assert_eq!(node.log().matches(warning).count(), 1);
}

#[tokio::test]
async fn every_node_writes_and_reads_avro() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap())
        .env(URL_VARIABLE, registry.url())
        .start()
        .await;
    let topic = AvroTopic::create_for(cluster.client(0)).await;
    topic.register_value_schema(&note_schema()).await;
    for number in 0..3 {
        let topic = AvroTopic {
            client: cluster.client(number),
            name: topic.name.clone(),
            ..topic
        };
        let records = json!([{"value": {"text": number.to_string()}}, {"value": 7}]);
        let written = topic.write_avro("", &records).await.expect(200);
        assert_eq!(
            crate::formats::avro::error_codes(&written),
            [None, Some("schema_mismatch")]
        );
        let nobody = format!("&value.schema={}", unique("nobody"));
        let missing = topic.write_avro(&nobody, &records).await;
        missing.expect_problem(422, "schema_not_found");
    }
    let expected: Vec<_> = (0..3).map(|n| json!({"text": n.to_string()})).collect();
    let session = topic.subscribe(json!({})).await;
    for number in 0..3 {
        let from_start = json!({"topic": topic.name, "partition": 0, "offset": 0});
        let client = cluster.client(number);
        client.seek(&session.id, from_start).await.expect(200);
        let session = crate::formats::avro::AvroSession {
            client,
            id: session.id.clone(),
        };
        assert_eq!(session.values(3).await, expected);
    }
}
