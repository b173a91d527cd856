//! Tests queues that deliver their messages to a URL.

use std::fs;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use ring::hmac;
use serde_json::{Value, json};
use sluice_tests::EndpointOutage::{HalfBroken, Hangs, Limited, RefusesConnections, Responds};
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, EndpointResponse, PushWorkload, PushedRequest, SeededRng, TestCluster,
    TestEndpoint, TestKafka, TestNode, TestNodeBuilder, TestQueue, TestSchemaRegistry, TestTopic,
    eventually, unique,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::{DEADLINE, letter_topic, wait_for_description, wait_for_letters};
use crate::errors::invalid_fields;
use crate::failover::fault_duration;

const TOKEN: &str = "token-of-the-endpoint";

/// A node that may call one endpoint and has the secret `billing` for it, and a queue that does not
/// exist yet.
struct Setup {
    endpoint: TestEndpoint,
    secrets: TempDir,
    node: TestNode,
    topic: TestTopic,
    queue: TestQueue,
}

impl Setup {
    async fn start(node: TestNodeBuilder, endpoint: TestEndpoint) -> Self {
        let secrets = tempfile::tempdir().unwrap();
        let node = node
            .kafka(TestKafka::shared().await)
            .env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url())
            .env("SLUICE_PUSH__SECRETS_DIR", secrets.path().display())
            // Nothing would arrive if push used it.
            .env("HTTP_PROXY", "http://127.0.0.1:1")
            .env("NO_PROXY", "");
        let node = node.start().await;
        let topic = TestTopic::create_for_node(&node, 1, &[]).await;
        let setup = Self {
            queue: TestQueue::new(topic.client(), &[topic.name()]),
            endpoint,
            secrets,
            node,
            topic,
        };
        setup.write_secret(&[1]);
        setup
    }

    /// Each signing key has 32 equal bytes.
    fn write_secret(&self, keys: &[u8]) {
        let keys = keys
            .iter()
            .map(|byte| format!("whsec_{}", STANDARD.encode([*byte; 32])));
        let keys = Vec::from_iter(keys);
        self.write_credentials(&format!(
            "signing_keys = {keys:?}\nbearer_token = {TOKEN:?}"
        ));
    }

    fn write_credentials(&self, lines: &str) {
        let url = self.endpoint.url();
        self.write_file(
            "billing.toml",
            &format!("urls = [{url:?}]\nroles = ['billing']\n{lines}"),
        );
    }

    fn write_file(&self, name: &str, text: &str) {
        let new = self.secrets.path().join("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.secrets.path().join(name)).unwrap();
    }

    fn configuration(&self, max_deliveries: u16, mut push: Value) -> Value {
        push["url"] = self.endpoint.url().into();
        json!({"max_deliveries": max_deliveries, "backoff_ms": 50, "max_backoff_ms": 200, "push": push})
    }

    async fn configure(&self, max_deliveries: u16, push: Value) -> Value {
        let configuring = self
            .queue
            .configure(self.configuration(max_deliveries, push));
        configuring.await.expect(200)["push"].clone()
    }

    async fn write(&self, value: &str, count: usize) {
        self.topic
            .produce((0..count).map(|_| TestRecord::value(value)))
            .await;
    }

    /// Waits until the endpoint has had this number of requests with a status, and returns them.
    async fn wait_for_requests(&self, status: u16, count: usize) -> Vec<PushedRequest> {
        eventually(DEADLINE, "the requests arrive", async || {
            let all = self.endpoint.requests().into_iter();
            let found = Vec::from_iter(all.filter(|it| it.1 == status).map(|it| it.0));
            let length = found.len();
            (length >= count).then_some(found).ok_or(length)
        })
        .await
    }

    async fn wait_for_push(&self, member: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(DEADLINE, &format!("{member} is {value}"), async || {
            let push = self.queue.describe().await.expect(200)["push"].clone();
            if push[member] == value {
                Ok(push)
            } else {
                Err(push)
            }
        })
        .await
    }
}

fn accepting() -> TestEndpoint {
    TestEndpoint::start(|_| 200.into())
}

fn is_signed_with(request: &PushedRequest, key: u8) -> bool {
    let [id, time] = ["webhook-id", "webhook-timestamp"].map(|it| request.header(it).unwrap());
    let signed = [format!("{id}.{time}.").as_bytes(), &request.body].concat();
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[key; 32]), &signed);
    let mut signatures = request.header("webhook-signature").unwrap().split(' ');
    signatures.any(|it| it == format!("v1,{}", STANDARD.encode(signature)))
}

#[track_caller]
fn assert_headers(request: &PushedRequest, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        assert_eq!(
            request.header(name).unwrap_or(""),
            *value,
            "{name} in {}",
            request.head
        );
    }
}

#[tokio::test]
async fn messages_arrive_as_signed_cloud_events_and_cannot_set_other_headers() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let plain = TestRecord::value("{\"n\": 1}")
        .key("é 1")
        .timestamp(5)
        .header("traceparent", trace);
    let hostile = [
        "authorization",
        "host",
        "webhook-signature",
        "ce_id",
        "content-type",
    ];
    let hostile = hostile.iter().fold(TestRecord::value("text"), |it, name| {
        it.header(name, "a\r\nb: c")
    });
    let own = [
        ("specversion", "1.0"),
        ("id", "7"),
        ("source", "/shop"),
        ("type", "paid"),
        ("kafkaoffset", "9"),
        ("datacontenttype", "text/xml"),
    ];
    // This would fit alone, but must not replace the other attributes.
    let event = TestRecord::value("<a/>").header("ce_note", [b'n'; 2_990]);
    let event = own.iter().fold(event, |it, (name, value)| {
        it.header(&format!("ce_{name}"), *value)
    });
    let structured = TestRecord::value("{}")
        .key("k")
        .header("content-type", "application/cloudevents+json");
    let large = TestRecord::value(vec![255; 500_000]).key([255]);
    let records = [
        plain,
        hostile,
        event,
        structured,
        large,
        TestRecord::tombstone(),
    ];
    setup.topic.produce(records).await;
    setup.configure(5, json!({"secret": "billing"})).await;

    let requests = setup.wait_for_requests(200, 6).await;
    let with_body = |start: &[u8]| {
        requests
            .iter()
            .find(|it| it.body.starts_with(start))
            .unwrap()
    };
    for request in &requests {
        assert!(is_signed_with(request, 1), "{}", request.head);
        assert_headers(
            request,
            &[("authorization", &format!("Bearer {TOKEN}")), ("b", "")],
        );
        assert!(
            setup
                .endpoint
                .url()
                .contains(request.header("host").unwrap())
        );
    }
    let plain = with_body(b"{\"n\": 1}");
    assert_headers(
        plain,
        &[
            ("content-type", "application/json"),
            ("ce-specversion", "1.0"),
            ("ce-id", plain.header("webhook-id").unwrap()),
            ("ce-time", "1970-01-01T00:00:00.005000Z"),
            ("ce-kafkatopic", setup.topic.name()),
            ("ce-kafkaoffset", "0"),
            ("ce-kafkakey", "%C3%A9%201"),
            (
                "ce-kafkaheaders",
                &format!("{{%22traceparent%22:%22{trace}%22}}"),
            ),
            ("ce-deliverycount", "1"),
            ("traceparent", trace),
        ],
    );
    assert_headers(
        with_body(b"text"),
        &[("content-type", "text/plain; charset=utf-8")],
    );
    assert_headers(
        with_body(b"<a/>"),
        &[
            ("content-type", "text/xml"),
            ("ce-id", "7"),
            ("ce-source", "/shop"),
            ("ce-type", "paid"),
            ("ce-time", ""),
            ("ce-datacontenttype", ""),
            ("ce-kafkaoffset", "2"),
        ],
    );
    assert_headers(
        with_body(b"{}"),
        &[
            ("content-type", "application/cloudevents+json"),
            ("ce-id", ""),
            ("ce-kafkakey", "k"),
            ("ce-kafkaoffset", "3"),
            ("ce-deliverycount", "1"),
        ],
    );
    for request in &requests {
        assert_eq!(
            request.header("ce-kafkatombstone").is_some(),
            request.body.is_empty()
        );
    }
    assert_headers(
        with_body(&[255]),
        &[
            ("content-type", "application/octet-stream"),
            ("ce-kafkakey", "/w=="),
            ("ce-kafkakeyencoding", "base64"),
        ],
    );
    wait_for_description(&setup.queue, "depth", 0).await;

    let replay = json!({"from": "earliest", "until": "latest", "key": "é 1", "id": "again"});
    setup.queue.post("replay", replay).await.expect(200);
    let replayed = setup.wait_for_requests(200, requests.len() + 1).await;
    let replayed = replayed.last().unwrap();
    assert_eq!(replayed.header("ce-kafkareplay"), Some("again"));
    assert_ne!(replayed.header("webhook-id"), plain.header("webhook-id"));

    setup.write_secret(&[1, 2]);
    eventually(DEADLINE, "both keys sign", async || {
        setup.write("more", 1).await;
        let requests = setup.endpoint.requests();
        requests
            .iter()
            .any(|(it, _)| is_signed_with(it, 1) && is_signed_with(it, 2))
    })
    .await;
}

#[tokio::test]
async fn only_named_headers_can_make_a_request_large() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let trace = "\tat a.b(C.java:1)\n".repeat(500);
    let failed = || {
        TestRecord::value("failed")
            .header("trace", trace.as_str())
            .header("id", "7")
    };
    let many = (0..200).fold(TestRecord::value("many").key([1; 1_000]), |it, number| {
        it.header(&format!("h{number}"), [1, 255, b'"'])
    });
    setup
        .topic
        .produce([failed().key([b'k'; 9_000]), many])
        .await;
    setup.configure(5, json!({})).await;
    for request in setup.wait_for_requests(200, 2).await {
        assert!(request.head.len() < 5_000, "{}", request.head);
        assert_headers(
            &request,
            &[
                ("ce-kafkaheadersomitted", "true"),
                ("ce-kafkakeyomitted", "true"),
            ],
        );
        if request.body == b"failed" {
            assert_headers(&request, &[("ce-kafkaheaders", "{%22id%22:%227%22}")]);
        }
    }

    let other = TestQueue::new(setup.topic.client(), &[setup.topic.name()]);
    let named = setup.configuration(5, json!({"headers": ["trace"]}));
    other.configure(named).await.expect(200);
    for request in &setup.wait_for_requests(200, 4).await[2..] {
        let headers = request.header("ce-kafkaheaders").unwrap_or("");
        assert_eq!(headers.len() > trace.len(), request.body == b"failed");
        assert!(!headers.contains("%22id%22") && !request.head.contains("headersomitted"));
    }
}

#[tokio::test]
async fn a_secret_has_headers_a_query_a_token_file_and_certificates() {
    // 251 is no registered status, so it is a failure.
    let endpoint = TestEndpoint::start(|request| match request.header("authorization") {
        Some("Bearer second-token") => 226.into(),
        _ => 251.into(),
    });
    let ca = TestCa::new();
    endpoint.require_certificate(&ca);
    let (setup, own) = (
        Setup::start(TestNode::builder(), endpoint).await,
        ca.issue(),
    );
    setup.write_file("ca.crt", &ca.certificate());
    setup.write_file("tls.crt", &own.certificate);
    setup.write_file("tls.key", &own.key);
    setup.write_file("token", "first-token\n");
    setup.write_credentials(
        "ca_file = 'ca.crt'\ncertificate_file = 'tls.crt'\nkey_file = 'tls.key'\n\
         bearer_token_file = 'token'\nquery = 'code=function-key'\nheaders.X-Api-Key = 'api-key'",
    );
    setup.write("job", 1).await;
    let push = json!({"secret": "billing"});
    assert!(
        !setup
            .configure(1_000, push)
            .await
            .to_string()
            .contains("function-key")
    );
    let refused = &setup.wait_for_requests(251, 2).await[0];
    assert!(refused.head.starts_with("POST /hook?code=function-key "));
    assert_headers(
        refused,
        &[
            ("authorization", "Bearer first-token"),
            ("x-api-key", "api-key"),
        ],
    );
    setup.write_file("token", "second-token\n");
    setup.wait_for_requests(226, 1).await;
    wait_for_description(&setup.queue, "depth", 0).await;
}

#[tokio::test]
async fn only_its_roles_can_use_a_secret_and_the_audit_log_names_it() {
    let role =
        "read = ['*']\nwrite = ['*']\ngroups = ['*']\nmanage_queues = ['*']\npush_queues = ['*']";
    let rules = format!("[role.billing]\n{role}\n[role.shop]\n{role}");
    let access = AccessFile::create(&["billing", "shop"], &rules).unwrap();
    let node = TestNode::builder()
        .access(&access)
        .env("SLUICE_AUDIT__FILE", "stdout");
    let mut setup = Setup::start(node, accepting()).await;
    let through = |name| {
        setup
            .queue
            .through(&access.client(name, &setup.node.client()))
    };
    let (billing, shop) = (through("billing"), through("shop"));
    for name in ["billing", "unknown"] {
        let refused = shop
            .configure(setup.configuration(5, json!({"secret": name})))
            .await;
        let refused = refused.expect_problem(422, "invalid_field").text;
        assert!(
            refused.contains(&format!("is {name}, but the nodes have no secret")),
            "{refused}"
        );
    }
    let audited = json!({"secret": "unknown", "url": setup.endpoint.url()});
    eventually(DEADLINE, "the audit log has the request", async || {
        setup
            .node
            .log()
            .lines()
            .filter_map(|line| line.parse::<Value>().ok())
            .any(|it| it["push"] == audited)
    })
    .await;

    setup.queue = billing;
    setup.configure(5, json!({"secret": "billing"})).await;
    setup.wait_for_push("state", "active").await;
    let url = setup.endpoint.url();
    setup.write_file(
        "billing.toml",
        &format!("urls = [{url:?}]\nroles = ['shop']\nbearer_token = 't'"),
    );
    setup.wait_for_push("state", "blocked").await;
}

#[tokio::test]
async fn avro_is_sent_as_json_and_what_cannot_be_sent_is_a_dead_letter() {
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder().env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
    let setup = Setup::start(node, accepting()).await;
    let id = registry
        .register(&unique("push"), &json!({"type": "array", "items": "int"}))
        .await;
    let avro = || TestRecord::value([&[0], &id.to_be_bytes()[..], &[2, 14, 0]].concat());
    let records = [
        avro(),
        TestRecord::value("no avro"),
        avro().header("h", vec![b'h'; 70_000]),
    ];
    setup.topic.produce(records).await;
    setup
        .configure(5, json!({"value_format": "avro", "headers": ["h"]}))
        .await;
    let request = &setup.wait_for_requests(200, 1).await[0];
    assert_eq!(request.body, b"[7]");
    assert_headers(
        request,
        &[
            ("content-type", "application/json"),
            ("webhook-signature", ""),
        ],
    );
    wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 2).await;
    assert_eq!(setup.endpoint.requests().len(), 1);
}

#[tokio::test]
async fn a_bad_message_becomes_a_dead_letter_with_its_last_response() {
    let endpoint = TestEndpoint::start(|request| match &request.body[..] {
        b"bad" => EndpointResponse {
            headers: "location: /elsewhere\r\nretry-after: 1\r\n",
            body: format!(
                "{} {}",
                request.header("authorization").unwrap(),
                "x".repeat(1 << 20)
            ),
            ..307.into()
        },
        _ => 200.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 1).await;
    setup.configure(3, json!({"secret": "billing"})).await;
    let letter = &wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 1).await[0];
    let detail = letter
        .headers
        .iter()
        .find(|it| it.0 == "sluice-detail")
        .unwrap();
    let detail = String::from_utf8(detail.1.clone().unwrap()).unwrap();
    assert!(
        detail.starts_with("status 307: Bearer ***") && detail.ends_with('x'),
        "{detail}"
    );
    let attempts = setup.wait_for_requests(307, 3).await;
    assert_eq!(attempts.len(), 3);
    let connection = [0, 1].map(|it| attempts[it].header("connection"));
    assert_eq!(connection, [None, Some("close")]);
    for (pair, count) in attempts.windows(2).zip(["2", "3"]) {
        assert_eq!(pair[1].header("ce-deliverycount"), Some(count));
        // The delivery log has whole milliseconds.
        assert!(pair[1].arrived_at - pair[0].arrived_at >= Duration::from_millis(990));
    }
    setup.queue.post("redrive", json!({})).await.expect(200);
    for attempt in setup.wait_for_requests(307, attempts.len() + 1).await {
        assert!(attempt.head.starts_with("POST /hook "));
        assert_eq!(attempt.header("ce-id"), attempts[0].header("ce-id"));
    }
    assert!(!setup.node.log_contains(TOKEN));
}

#[tokio::test]
async fn a_response_can_reject_its_message() {
    let endpoint = TestEndpoint::start(|_| EndpointResponse {
        headers: "Sluice-Reject: true\r\n",
        body: "no such user".to_owned(),
        ..422.into()
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 1).await;
    setup.configure(5, json!({})).await;
    let letter = &wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 1).await[0];
    for (name, value) in [
        ("sluice-reason", "rejected"),
        ("sluice-detail", "status 422: no such user"),
    ] {
        let header = (name.to_owned(), Some(value.as_bytes().to_vec()));
        assert!(letter.headers.contains(&header), "{letter:?}");
    }
    assert_eq!(setup.endpoint.requests().len(), 1);
}

#[tokio::test]
async fn refusals_use_no_delivery_and_probes_find_a_good_message() {
    let endpoint = TestEndpoint::start(|it| if it.body == b"bad" { 503 } else { 200 }.into());
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 10).await;
    setup.configure(1, json!({})).await;
    assert_eq!(
        setup.wait_for_push("state", "down").await["error"],
        "status 503"
    );
    let metrics = setup.node.admin().call(Method::GET, "/metrics", ()).await;
    let failing = format!("sluice_push_failing{{queue=\"{}\"}} 1", setup.queue.name());
    assert!(metrics.expect(200).text.contains(&failing));

    setup.write("good", 1).await;
    setup.wait_for_requests(200, 1).await;
    let shown = wait_for_description(&setup.queue, "dead_letters", 0).await;
    assert_eq!(shown["unwritten_dead_letters"], 0);
}

#[tokio::test]
async fn the_messages_of_a_key_are_pushed_in_order_although_some_fail() {
    let endpoint = TestEndpoint::start(|request| {
        let fails = request.body.ends_with(b"1") && request.header("ce-deliverycount") == Some("1");
        if fails { 500 } else { 200 }.into()
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    let record =
        |number: usize| TestRecord::value(number.to_string()).key([b'a' + (number % 3) as u8]);
    setup.topic.produce((0..60).map(record)).await;
    let mut configuration = setup.configuration(5, json!({}));
    configuration["order"] = "key".into();

    setup.queue.configure(configuration).await.expect(200);

    setup.wait_for_requests(200, 60).await;
    let mut next = [0, 1, 2];
    for (request, status) in setup.endpoint.requests() {
        let number: usize = str::from_utf8(&request.body).unwrap().parse().unwrap();
        assert_eq!(number, next[number % 3]);
        next[number % 3] += if status == 200 { 3 } else { 0 };
    }
}

#[tokio::test]
async fn an_endpoint_with_a_limit_slows_push_down_and_gets_every_message() {
    let next_at = std::sync::Mutex::new(Instant::now());
    let endpoint = TestEndpoint::start(move |request| {
        let mut next_at = next_at.lock().unwrap();
        if request.arrived_at < *next_at {
            return 429.into();
        }
        *next_at = request.arrived_at + Duration::from_millis(20);
        200.into()
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("job", 100).await;

    setup.configure(1, json!({})).await;

    setup.wait_for_requests(200, 100).await;
    let shown = wait_for_description(&setup.queue, "depth", 0).await;
    assert_eq!(shown["dead_letters"], 0);
    assert!(
        shown["push"]["limit"].to_string().contains("429"),
        "{shown}"
    );
}

#[tokio::test]
async fn a_bad_message_is_named_and_neither_it_nor_a_slow_request_stops_others_after_a_change() {
    let endpoint = TestEndpoint::start(|request| match &request.body[..] {
        b"bad" => EndpointResponse {
            body: "no such user".to_owned(),
            ..404.into()
        },
        b"slow" => EndpointResponse {
            delay: 10 * DEADLINE,
            ..202.into()
        },
        _ => 200.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("slow", 1).await;
    setup.write("bad", 1).await;
    setup
        .configure(10_000, json!({"timeout_ms": 900_000}))
        .await;
    let failure = json!({"topic": setup.topic.name(), "partition": 0, "offset": 1,
        "error": "status 404", "response": "no such user"});
    assert_eq!(
        setup.wait_for_push("last_failure", failure).await["state"],
        "active"
    );

    setup.configure(10_000, json!({"concurrency": 2})).await;
    setup.write("good", 20).await;

    setup.wait_for_requests(200, 20).await;
    assert_eq!(setup.endpoint.count(202), 1);
}

#[tokio::test]
async fn purged_messages_are_not_sent_when_the_endpoint_is_back() {
    let endpoint = TestEndpoint::start(|request| match request.body == b"new" {
        true => 200.into(),
        false => 500.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("old", 200).await;
    setup.configure(10_000, json!({})).await;
    setup.wait_for_push("state", "down").await;
    setup.queue.post("purge", json!({})).await.expect(204);
    setup.write("new", 5).await;
    setup.wait_for_requests(200, 5).await;
    let shown = wait_for_description(&setup.queue, "depth", 0).await;
    assert_eq!([&shown["retrying"], &shown["dead_letters"]], [0, 0]);
    // A probe can have begun before the purge.
    let statuses = setup.endpoint.requests().into_iter().map(|it| it.1);
    let since_back = Vec::from_iter(statuses.skip_while(|status| *status == 500));
    assert!(!since_back.contains(&500), "{since_back:?}");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_for_the_host() {
    let (files, endpoint) = (PortFiles::create(&TestCa::new()), accepting());
    endpoint.set_certificate(&TestCa::new().issue());
    let node = TestNode::builder().env("SSL_CERT_FILE", files.path("ca.crt").display());
    let setup = Setup::start(node, endpoint).await;
    setup.write("secret", 1).await;
    setup.configure(1, json!({})).await;
    let wait_for_error = async |text: &str| {
        eventually(DEADLINE, text, async || {
            let push = setup.queue.describe().await.response()["push"].clone();
            let is_shown = push["state"] == "down" && push["error"].to_string().contains(text);
            is_shown.then_some(()).ok_or(push)
        })
        .await;
    };
    wait_for_error("certificate").await;
    let other_host = files.ca().issue_for(&["example.com"]);
    setup.endpoint.set_certificate(&other_host);
    wait_for_error("not valid for name").await;
    assert!(setup.endpoint.requests().is_empty());
    setup.endpoint.set_certificate(&files.ca().issue());
    assert_eq!(setup.wait_for_requests(200, 1).await[0].body, b"secret");
}

#[tokio::test]
async fn a_slow_endpoint_leaves_memory_for_other_queues_and_the_rate_is_kept() {
    let endpoint = TestEndpoint::start(|request| match request.body.len() {
        ..100 => 200.into(),
        length => EndpointResponse {
            delay: 10 * DEADLINE,
            ..if length < 1_000 { 201 } else { 202 }.into()
        },
    });
    let node = TestNode::builder().env("SLUICE_LIMITS__QUEUE_BYTES", "4MiB");
    let setup = Setup::start(node, endpoint).await;
    setup.write(&"x".repeat(20_000), 200).await;
    setup
        .configure(5, json!({"concurrency": 1_000, "timeout_ms": 600_000}))
        .await;
    setup.wait_for_requests(202, 10).await;

    let (topic, began) = (TestTopic::create(1).await, Instant::now());
    topic
        .produce((0..12).map(|_| TestRecord::value("small")))
        .await;
    let other = TestQueue::new(&setup.node.client(), &[topic.name()]);
    let configuration = setup.configuration(5, json!({"rate_per_second": 5}));
    other.configure(configuration).await.expect(200);
    setup.wait_for_requests(200, 12).await;
    assert!(began.elapsed() >= Duration::from_secs(2));
    topic
        .produce((0..10).map(|_| TestRecord::value("x".repeat(100))))
        .await;
    setup.wait_for_requests(201, 5).await;
    // Half of 1 MiB, for messages that take 36 kB with their connections.
    assert!(setup.endpoint.count(202) <= 14);
}

#[tokio::test]
async fn what_is_not_allowed_is_refused_before_the_queue_exists() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let (url, off) = (setup.endpoint.url(), TestNode::shared().await.client());
    for (queue, push, field, allowed) in [
        (
            &setup.queue,
            json!({"url": format!("{url}/../admin")}),
            "push.url",
            &*url,
        ),
        (
            &setup.queue,
            json!({"url": format!("{url}?code=key")}),
            "push.url",
            "into a secret",
        ),
        (
            &setup.queue,
            json!({"url": url, "secret": "shop"}),
            "push.secret",
            "billing",
        ),
        (
            &setup.queue.through(&off),
            json!({"url": url}),
            "push.url",
            "push.allowed_urls",
        ),
    ] {
        let refused = queue.configure(json!({"push": push})).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), [field]);
        assert!(refused.text.contains(allowed), "{}", refused.text);
        queue
            .describe()
            .await
            .expect_problem(404, "queue_not_found");
    }
}

#[tokio::test]
async fn push_sends_nothing_while_it_is_paused_or_its_principal_lacks_a_right() {
    let rules = |read: &str| {
        let common = "write = ['*']\ngroups = ['*']\nmanage_queues = ['*']";
        format!(
            "[role.billing]\n{common}\nread = [{read}]\npush_queues = ['*']\n\
             [role.shop]\n{common}\nread = ['*']"
        )
    };
    let access = AccessFile::create(&["billing", "shop"], &rules("'*'")).unwrap();
    let mut setup = Setup::start(TestNode::builder().access(&access), accepting()).await;
    let through = |name| {
        setup
            .queue
            .through(&access.client(name, &setup.node.client()))
    };
    let (billing, shop) = (through("billing"), through("shop"));
    let refused = shop.configure(setup.configuration(5, json!({}))).await;
    let refused = refused.expect_problem(403, "access_denied");
    assert_eq!(refused["missing"], json!([{"push_queues": shop.name()}]));
    setup.queue = billing;
    assert_eq!(setup.configure(5, json!({})).await["principal"], "billing");
    setup.wait_for_push("state", "active").await;
    shop.post("pause", json!({})).await.expect(204);
    assert_eq!(setup.configure(5, json!({})).await["state"], "paused");
    setup.wait_for_push("node", Value::Null).await;
    setup.write("pushed", 1).await;
    wait_for_description(&setup.queue, "depth", 1).await;
    assert!(setup.endpoint.requests().is_empty());
    shop.post("resume", json!({})).await.expect(204);
    setup.wait_for_requests(200, 1).await;

    access.replace_rules(&rules("")).unwrap();
    let error = format!("billing may not read topic {}", setup.topic.name());
    assert_eq!(
        setup.wait_for_push("error", error).await["state"],
        "blocked"
    );
    // A worker gets the message, because push does not ask for it.
    setup.write("for a worker", 1).await;
    shop.ack(&shop.receive_count(1, json!({})).await).await;

    // Nobody can authenticate as billing, although it has its role again.
    let text = access.text(&rules("'*'"));
    let key = sluice_access_rules::KeyHash::of(access.key("billing"));
    let new = access.path().with_file_name("without-key.toml");
    fs::write(&new, text.replace(&format!("keys = [\"{key}\"]\n"), "")).unwrap();
    fs::rename(new, access.path()).unwrap();
    setup.queue = shop;
    let error = "billing has no key, issuer or certificate rule";
    setup.wait_for_push("error", error).await;
    assert!(
        setup
            .endpoint
            .requests()
            .iter()
            .all(|it| it.0.body == b"pushed")
    );
}

/// The node that comes back takes the queue over again.
async fn kill_pushing_node(workload: &PushWorkload) {
    let (cluster, node) = (workload.cluster(), workload.wait_for_state("active").await);
    cluster.kill(node).await;
    workload.wait_for_progress().await;
    cluster.restart(node).await;
    workload.wait_for_progress().await;
}

#[tokio::test]
async fn each_message_arrives_or_is_rejected_after_an_outage_and_a_lost_node() {
    let kafka = TestKafka::shared().await;
    let mut workload = PushWorkload::start(TestCluster::builder(kafka.bootstrap()), kafka).await;
    for outage in [
        Limited,
        HalfBroken(502),
        HalfBroken(404),
        Responds(400),
        RefusesConnections,
    ] {
        workload.begin_outage(outage).await;
        workload.end_outage().await;
    }
    kill_pushing_node(&workload).await;
    workload.finish(kafka).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn push_loses_nothing_while_its_endpoint_and_nodes_and_brokers_fail() {
    let (kafka, mut rng) = (TestKafka::start().await, SeededRng::from_env());
    let cluster = TestCluster::builder(kafka.bootstrap()).env("SLUICE_DRAIN__LINGER", "1s");
    let mut workload = PushWorkload::start(cluster, &kafka).await;
    let kill_broker = async || {
        kafka.brokers()[0].kill();
        kafka.brokers()[0].restart().await.unwrap();
        kafka.wait_until_serving().await.unwrap();
    };
    for outage in rng.shuffled(&[RefusesConnections, Responds(500), Responds(503), Hangs]) {
        eprintln!("{outage:?}");
        workload.begin_outage(outage).await;
        let node = workload.wait_for_state("down").await;
        workload.cluster().restart(node).await;
        sleep(fault_duration(10.0) / 5).await;
        workload.end_outage().await;
        kill_pushing_node(&workload).await;
        kill_broker().await;
        workload.wait_for_progress().await;
        let (cluster, node) = (workload.cluster(), workload.wait_for_state("active").await);
        cluster.terminate(node);
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
        cluster.restart(node).await;
    }
    workload.finish(&kafka).await;
}
