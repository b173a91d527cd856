//! Tests certificates, CAs and passwords for Kafka that change while a node runs.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{
    AccessFile, ApiClient, ApiResponse, ApiResult, EventReader, TestKafka, TestNode,
    TestNodeBuilder, TestQueue, eventually, unique,
};
use sluice_types::{Clock, SystemClock};

use super::kafka_acls;
use crate::streams;

pub(super) const DEADLINE: Duration = Duration::from_secs(120);

/// How long the first certificates are valid. The steps before their renewal wait for several checks of
/// the files, which takes about 40 s.
const LIFETIME_SECONDS: u64 = 90;
/// In the year 2096.
const LATE_EXPIRY: u64 = 4_000_000_000;

pub(super) fn now_seconds() -> u64 {
    SystemClock.now().as_millis().cast_unsigned() / 1_000
}

async fn wait_until(expiry: u64) {
    eventually(DEADLINE, "the certificate expires", async || {
        now_seconds() > expiry
    })
    .await;
}

async fn wait_for_metric(admin: &ApiClient, name: &str, owner: &str, value: u64) {
    let line = format!("sluice_kafka_{name}{{owner=\"{owner}\"}} {value}\n");
    eventually(DEADLINE, &line, async || {
        let metrics = admin.call(Method::GET, "/metrics", ()).await;
        metrics.expect(200).text.contains(&line)
    })
    .await;
}

pub(super) async fn wait_for_expiry(admin: &ApiClient, owner: &str, expiry: u64) {
    wait_for_metric(admin, "certificate_expiry_timestamp_seconds", owner, expiry).await;
}

pub(super) async fn wait_for_alert(admin: &ApiClient, kind: &str, is_raised: bool) {
    eventually(DEADLINE, &format!("{kind}: {is_raised}"), async || {
        let alerts = admin.call(Method::GET, "/api/alerts", ()).await;
        alerts.expect(200).text.contains(kind) == is_raised
    })
    .await;
}

/// A client that writes numbers to its own topic in every way, and reads them back in every way.
struct Load {
    client: ApiClient,
    topic: String,
    session: String,
    /// `None` if the stream would not outlast what happens next.
    stream: Option<EventReader>,
    stream_cursor: String,
    queue: TestQueue,
    next_number: u64,
    /// Whether a request is repeated after 503. Otherwise, every request must succeed.
    retries: bool,
}

impl Load {
    async fn start(kafka: &TestKafka, client: ApiClient) -> Self {
        let topic = unique("orders");
        kafka.create_topic(&topic, 1).await.unwrap();
        let spec = json!({
            "group_id": topic, "topics": [topic], "auto_offset_reset": "earliest",
            "value_format": "json", "session_timeout_ms": 600_000,
        });
        let session = client.subscribe(spec).await.expect(200);
        let (stream, stream_cursor) = streams::open(&client, &topic, "value_format=json").await;
        let queue = TestQueue::new(&client, &[&topic]);
        // A broker that has just restarted can be slow to respond.
        eventually(DEADLINE, "the queue is created", async || {
            let created = queue.configure(json!({})).await;
            (created.status() == Some(200)).then_some(()).ok_or(created)
        })
        .await;
        Self {
            session: session.str_field("consumer_id").to_owned(),
            stream: Some(stream),
            stream_cursor,
            queue,
            next_number: 0,
            retries: false,
            client,
            topic,
        }
    }

    async fn send(&self, status: u16, request: impl AsyncFn() -> ApiResult) -> ApiResponse {
        let result = eventually(DEADLINE, "Kafka is available", async || {
            let result = request().await;
            if self.retries && result.status() == Some(503) {
                Err(result)
            } else {
                Ok(result)
            }
        });
        result.await.expect(status)
    }

    async fn round(&mut self) {
        let topic = self.topic.clone();
        let produce = format!("/api/topics/{topic}/produce");
        let record = |number| json!({"records": [{"value": number}]});
        self.write_and_read(&produce, 200, 1, record).await;
        // Each of these is sent before Kafka has acknowledged the previous one.
        let asynchronous = format!("{produce}?async=true");
        self.write_and_read(&asynchronous, 202, 10, record).await;
        let record = |number| json!({"records": [{"topic": topic, "value": number}]});
        self.write_and_read("/api/transactions", 200, 1, record)
            .await;
    }

    /// Sends requests with one record each, and expects exactly these from every reader.
    async fn write_and_read(
        &mut self,
        path: &str,
        status: u16,
        count: u64,
        body: impl Fn(u64) -> Value,
    ) {
        let numbers = self.next_number..self.next_number + count;
        self.next_number = numbers.end;
        for number in numbers.clone() {
            let write = async || self.client.call(Method::POST, path, body(number)).await;
            self.send(status, write).await;
        }
        let expected = Vec::from_iter(numbers.map(Value::from));
        assert_eq!(self.poll(expected.len()).await, expected);
        assert_eq!(self.follow(expected.len()).await, expected);
        let options = json!({"visibility_ms": 600_000});
        let messages = self.queue.receive_count(expected.len(), options).await;
        self.queue.ack(&messages).await;
    }

    /// Without cursors and commits, only the session knows where it stands.
    async fn poll(&self, count: usize) -> Vec<Value> {
        let mut values = Vec::new();
        eventually(DEADLINE, "the session gets the records", async || {
            let body = json!({"timeout_ms": 5_000});
            let poll = async || self.client.consume(&self.session, &body).await;
            let polled = self.send(200, poll).await;
            values.extend(polled.records().iter().map(|it| it["value"].clone()));
            values.len() >= count
        })
        .await;
        values
    }

    async fn follow(&mut self, count: usize) -> Vec<Value> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            closed => {
                let query = format!("value_format=json&after={}", self.stream_cursor);
                closed.insert(streams::open(&self.client, &self.topic, &query).await.0)
            }
        };
        let (values, cursor) = streams::values(stream, count).await;
        self.stream_cursor = cursor;
        values
    }
}

/// Starts a Kafka whose listener [`TestKafka::sasl_bootstrap`] requires a client certificate instead.
async fn start_kafka_with_tls(ca: &TestCa) -> TestKafka {
    // Building the node must not use up the lifetime of a certificate.
    sluice_tests::node_binary::node_binary().await.unwrap();
    let own = ca.issue();
    let one_line = |pem: &str| pem.replace('\n', " ");
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SSL";
    let kafka = TestKafka::builder()
        .sasl()
        .property("listener.security.protocol.map", protocols)
        .property("ssl.keystore.type", "PEM")
        .property("ssl.keystore.key", one_line(&own.key))
        .property("ssl.keystore.certificate.chain", one_line(&own.certificate))
        .property("ssl.truststore.type", "PEM")
        .property("ssl.truststore.certificates", one_line(&ca.certificate()))
        .property("ssl.client.auth", "required")
        .property("allow.everyone.if.no.acl.found", true);
    kafka.start().await
}

fn node_with_tls(kafka: &TestKafka, files: &PortFiles) -> TestNodeBuilder {
    let properties = format!(
        "[kafka.properties]\nsecurity.protocol = 'ssl'\nssl.ca.location = {:?}\n\
         ssl.certificate.location = {:?}\nssl.key.location = {:?}",
        files.path("ca.crt"),
        files.path("tls.crt"),
        files.path("tls.key"),
    );
    let bootstrap = format!("SSL://{}", kafka.sasl_bootstrap());
    TestNode::builder()
        .bootstrap(&bootstrap)
        .config(&properties)
}

#[tokio::test]
async fn a_new_certificate_and_a_new_ca_replace_all_clients_and_no_request_fails() {
    let ca = TestCa::new();
    let kafka = start_kafka_with_tls(&ca).await;
    let files = PortFiles::create(&ca);
    let node = node_with_tls(&kafka, &files).start().await;
    let client = node.client();
    let mut load = Load::start(&kafka, client.clone()).await;
    load.round().await;
    let session = load.session.clone();
    let epoch = async || client.describe(&session).await.expect(200)["epoch"].clone();
    let first_epoch = epoch().await;

    let cas = ca.certificate() + &TestCa::new().certificate();
    fs::write(files.path("ca.crt"), cas).unwrap();
    files.replace(&ca.issue_until(LATE_EXPIRY));
    eventually(DEADLINE, "the old certificate can be revoked", async || {
        load.round().await;
        node.log_contains("all sessions use the new certificates for kafka")
    })
    .await;
    assert_ne!(epoch().await, first_epoch);
    wait_for_expiry(&node.admin(), "node", LATE_EXPIRY).await;
    load.round().await;
}

#[tokio::test]
#[ignore = "waits until a certificate has expired: make soak"]
async fn certificates_for_kafka_are_renewed_under_load_and_work_after_the_old_ones_have_expired() {
    let ca = TestCa::new();
    let kafka = start_kafka_with_tls(&ca).await;
    let expiry = now_seconds() + LIFETIME_SECONDS;
    let node_files = PortFiles::create(&ca);
    let user_files = PortFiles::create(&ca);
    node_files.replace(&ca.issue_until(expiry));
    user_files.replace(&ca.issue_until(expiry));
    let rights = "read = ['*']\nwrite = ['*']\ngroups = ['*']\nmanage_queues = ['*']";
    let rules = format!(
        "[role.operator]\nadmin = 'read'\n[role.shop]\n{rights}\n[role.billing]\n{rights}\nkafka = 'billing'\n\
         [kafka.billing]\ncertificate_file = {:?}\nkey_file = {:?}",
        user_files.path("tls.crt"),
        user_files.path("tls.key"),
    );
    let access = AccessFile::create(&["operator", "shop", "billing"], &rules).unwrap();
    let node = node_with_tls(&kafka, &node_files)
        .access(&access)
        .start()
        .await;
    let admin = access.client("operator", &node.admin());
    let clients = ["shop", "billing"].map(|name| access.client(name, &node.client()));
    let mut loads = join_all(clients.map(|client| Load::start(&kafka, client))).await;
    join_all(loads.iter_mut().map(Load::round)).await;

    let has_expired = Cell::new(false);
    let working = join_all(loads.iter_mut().map(async |load| {
        while !has_expired.get() {
            load.round().await;
        }
    }));
    let renewing = async {
        wait_for_alert(&admin, "kafka_certificate_expires", true).await;
        // A key that is still missing, and a certificate that Kafka does not trust.
        let renewed = ca.issue_until(LATE_EXPIRY);
        fs::write(node_files.path("tls.crt"), &renewed.certificate).unwrap();
        user_files.replace(&TestCa::new().issue_until(LATE_EXPIRY));
        for owner in ["node", "user:billing"] {
            wait_for_metric(&admin, "credentials_reload_failed", owner, 1).await;
            wait_for_expiry(&admin, owner, expiry).await;
        }
        wait_for_alert(&admin, "kafka_credentials_rejected", true).await;

        node_files.replace(&renewed);
        user_files.replace(&ca.issue_until(LATE_EXPIRY));
        for owner in ["node", "user:billing"] {
            wait_for_expiry(&admin, owner, LATE_EXPIRY).await;
        }
        wait_for_alert(&admin, "kafka_credentials_rejected", false).await;
        wait_for_alert(&admin, "kafka_certificate_expires", false).await;
        wait_until(expiry).await;
        has_expired.set(true);
    };
    tokio::join!(working, renewing);

    // If the restart takes longer than the group waits, the sessions go back to their commits.
    for load in &loads {
        let committed = load.client.commit(&load.session, json!({})).await;
        committed.expect(200);
    }
    // New clients must not depend on the files either.
    fs::write(node_files.path("ca.crt"), TestCa::new().certificate()).unwrap();
    kafka.restart().await.unwrap();
    for load in &mut loads {
        load.retries = true;
        load.stream = None;
        load.round().await;
        Load::start(&kafka, load.client.clone()).await.round().await;
    }
    wait_for_metric(&admin, "credentials_reload_failed", "node", 1).await;
}

#[tokio::test]
async fn the_user_and_the_password_of_the_node_change_only_when_kafka_accepts_them() {
    let kafka = kafka_acls::kafka().await;
    let folder = tempfile::tempdir().unwrap();
    let write_file = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    write_file("username", "alice\n");
    write_file("password", "alice-secret\n");
    let node = TestNode::builder()
        .bootstrap(&kafka.sasl_bootstrap())
        .env(
            "SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL",
            "sasl_plaintext",
        )
        .env("SLUICE_KAFKA__PROPERTIES__SASL_MECHANISMS", "PLAIN")
        .env(
            "SLUICE_KAFKA__USERNAME_FILE",
            folder.path().join("username").display(),
        )
        .env(
            "SLUICE_KAFKA__PASSWORD_FILE",
            folder.path().join("password").display(),
        );
    let node = node.start().await;
    let admin = node.admin();
    let create_topic_of = async |user: &str| {
        let topic = unique(user);
        kafka.create_topic(&topic, 1).await.unwrap();
        let allowing = kafka.allow(user, &[AclOperation::Write], Resource::Topic(&topic));
        allowing.await.unwrap();
        topic
    };
    let of_alice = create_topic_of("alice").await;
    let of_bob = create_topic_of("bob").await;
    let produce = async |topic: &str, codec: &str| {
        let body = json!({"records": [{"value": 1}]});
        node.client()
            .produce(topic, &[("compression", codec)], body)
            .await
    };
    produce(&of_alice, "none").await.expect(200);

    write_file("username", "bob");
    write_file("password", "bob-sec");
    wait_for_alert(&admin, "kafka_credentials_rejected", true).await;
    // This codec needs a new producer.
    produce(&of_alice, "gzip").await.expect(200);

    write_file("password", "bob-secret");
    wait_for_metric(&admin, "credentials_reload_failed", "node", 0).await;
    produce(&of_bob, "none").await.expect(200);
    produce(&of_alice, "none").await.expect(403);
    assert!(node.log_contains("the files with credentials for kafka are not used"));
    assert!(!node.log_contains("bob-sec"));
}

#[tokio::test]
async fn accepted_records_are_written_if_a_password_changes_in_kafka_before_its_file() {
    // No other test has Kafka users or topics with these names.
    const USERS: [&str; 2] = ["shop", "billing"];
    let kafka = kafka_acls::kafka().await;
    let set_password_in_kafka = async |password| {
        let changes = USERS.map(|user| kafka.add_scram_user(user, password));
        try_join_all(changes).await.unwrap();
    };
    let folder = tempfile::tempdir().unwrap();
    let files = USERS.map(|user| folder.path().join(user));
    let [node_file, role_file] = &files;
    set_password_in_kafka("old").await;
    for file in &files {
        fs::write(file, "old").unwrap();
    }
    // `shop` writes as the node, and `billing` as the Kafka user of its role.
    let rules = format!(
        "[role.shop]\nwrite = ['*']\n[role.billing]\nwrite = ['*']\nkafka = 'billing'\n\
         [kafka.billing]\nusername = 'billing'\npassword_file = {role_file:?}"
    );
    let access = AccessFile::create(&USERS, &rules).unwrap();
    let login = format!(
        "[kafka]\npassword_file = {node_file:?}\n[kafka.properties]\nsasl.username = 'shop'\n\
         security.protocol = 'sasl_plaintext'\nsasl.mechanisms = 'SCRAM-SHA-512'\n\
         [kafka.producer]\ndelivery.timeout.ms = 120000"
    );
    let node = TestNode::builder().bootstrap(&kafka.sasl_bootstrap());
    let node = node.config(&login).access(&access).start().await;
    let produce = async |user, value, options: &[(&str, &str)]| {
        let body = json!({"records": [{"value": value}]});
        let client = access.client(user, &node.client());
        client.produce(user, options, body).await
    };
    for user in USERS {
        kafka.create_topic(user, 1).await.unwrap();
        let allowed = kafka.allow(user, &[AclOperation::Write], Resource::Topic(user));
        allowed.await.unwrap();
        produce(user, 1, &[]).await.expect(200);
    }

    set_password_in_kafka("new").await;
    for user in USERS {
        // This needs a new producer, which cannot log in.
        produce(user, 2, &[("async", "true")]).await.expect(202);
    }
    // The node's file comes first. That already replaces the producer of `billing`, with its old password.
    for (user, file) in USERS.into_iter().zip(&files) {
        fs::write(file, "new").unwrap();
        eventually(DEADLINE, "the accepted record is written", async || {
            kafka.read_all(user).await.unwrap().len() == 2
        })
        .await;
        produce(user, 3, &[]).await.expect(200);
    }
}

#[tokio::test]
#[ignore = "waits for another certificate to expire: make soak"]
async fn a_session_that_kafka_refuses_recovers_when_the_certificate_is_renewed_late() {
    let ca = TestCa::new();
    let kafka = start_kafka_with_tls(&ca).await;
    let expiry = now_seconds() + LIFETIME_SECONDS;
    let files = PortFiles::create(&ca);
    files.replace(&ca.issue_until(expiry));
    let node = node_with_tls(&kafka, &files).start().await;
    let admin = node.admin();
    let mut load = Load::start(&kafka, node.client()).await;
    load.round().await;
    load.client
        .commit(&load.session, json!({}))
        .await
        .expect(200);
    wait_until(expiry).await;
    kafka.restart().await.unwrap();
    eventually(DEADLINE, "polls fail", async || {
        let polled = load
            .client
            .consume(&load.session, json!({"timeout_ms": 1_000}));
        polled.await.status() != Some(200)
    })
    .await;

    files.replace(&ca.issue_until(LATE_EXPIRY));
    wait_for_expiry(&admin, "node", LATE_EXPIRY).await;
    eventually(DEADLINE, "polls succeed", async || {
        let polled = load
            .client
            .consume(&load.session, json!({"timeout_ms": 1_000}))
            .await;
        (polled.status() == Some(200)).then_some(()).ok_or(polled)
    })
    .await;
    load.retries = true;
    load.stream = None;
    load.round().await;
}
