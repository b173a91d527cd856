//! Tests bodies without an envelope: webhooks, logs and CloudEvents.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::Method;
use ring::hmac;
use serde_json::json;
use sluice_tests::kafka::StoredRecord;
use sluice_tests::{AccessFile, ApiClient, ApiResult, TestKafka, TestNode, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{DEADLINE, create_topic, read_all, shared_topic};

const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");
const GZIP: (&str, &str) = ("content-encoding", "gzip");

async fn ingest(
    client: &ApiClient,
    topic: &str,
    query: &str,
    headers: &[(&str, &str)],
    body: impl Into<Vec<u8>>,
) -> ApiResult {
    let mut request = client.request(Method::POST, &format!("/api/topics/{topic}/ingest?{query}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    client.send(request.body(body.into())).await
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// Returns each record of a topic as `key|name=value,…|value`, with `-` for null.
async fn stored(kafka: &TestKafka, topic: &str) -> Vec<String> {
    let text = |bytes: &Option<Vec<u8>>| {
        let bytes = bytes.as_deref().unwrap_or(b"-");
        String::from_utf8_lossy(bytes).into_owned()
    };
    let line = |record: &StoredRecord| {
        let headers = record.headers.iter();
        let headers = Vec::from_iter(headers.map(|(name, it)| format!("{name}={}", text(it))));
        [text(&record.key), headers.join(","), text(&record.value)].join("|")
    };
    read_all(kafka, topic).await.iter().map(line).collect()
}

#[tokio::test]
async fn a_body_is_stored_unchanged_with_key_and_headers_from_the_request() {
    let (kafka, client, topic) = shared_topic(1).await;
    let send = async |query, headers: &[_], body: &[u8]| {
        let response = ingest(&client, &topic, query, headers, body).await;
        assert_eq!(response.expect(200)["written"], 1);
    };
    let headers = [
        ("content-type", "image/png"),
        ("accept", "text/plain"),
        ("idempotency-key", "7"),
        ("x-event", "push"),
        ("x-event", "tag"),
    ];
    let query = "key_header=Idempotency-Key&header=a=1=2&copy_header=X-Event&copy_header=x-none";
    send(query, &headers, b"\x89PNG\0").await;
    let query = "key_pointer=/repo/id&header_pointer=tag=/tags/1&header_pointer=no=/null";
    let json = r#" {"repo": {"id": 18446744073709551617}, "tags": ["a", "b"], "null": null}"#;
    send(query, &[], json.as_bytes()).await;
    send("key=k", &[], b"").await;
    let event = [
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "/shop%20%E2%82%AC"),
        ("ce-type", "paid"),
        ("ce-partitionkey", "p"),
        NDJSON,
    ];
    send("", &event, b"1\n2").await;
    let expected = [
        "7|a=1=2,x-event=push,x-event=tag,content-type=image/png|\u{fffd}PNG\0",
        &format!("18446744073709551617|tag=b|{json}"),
        "k||",
        "p|ce_id=1,ce_partitionkey=p,ce_source=/shop €,ce_specversion=1.0,ce_type=paid,content-type=application/x-ndjson|1\n2",
    ];
    assert_eq!(stored(kafka, &topic).await, expected);
    assert_eq!(
        read_all(kafka, &topic).await[0].value.as_ref().unwrap(),
        b"\x89PNG\0"
    );
}

#[tokio::test]
async fn lines_and_arrays_become_records_also_if_they_are_compressed() {
    let (kafka, client, topic) = shared_topic(1).await;
    let members = [gzip("{\"k\":\"a\"}\r\n\n"), gzip("no json\n")].concat();
    let zstd = zstd::encode_all(&br#"{"alerts": [{"k": "b"}, 2]}"#[..], 1).unwrap();
    for (query, headers, body, written) in [
        ("key_pointer=/k", &[NDJSON, GZIP][..], members, 2),
        (
            "key_pointer=/k&array_pointer=/alerts",
            &[("content-encoding", "zstd")][..],
            zstd,
            2,
        ),
        (
            "split=array&compression=lz4",
            &[][..],
            b"[null]".to_vec(),
            1,
        ),
        ("split=lines", &[][..], b"\n".to_vec(), 0),
    ] {
        let response = ingest(&client, &topic, query, headers, body).await;
        assert_eq!(response.expect(200)["written"], written, "{query}");
    }
    let expected = [
        r#"a||{"k":"a"}"#,
        "-||no json",
        r#"b||{"k": "b"}"#,
        "-||2",
        "-||null",
    ];
    assert_eq!(stored(kafka, &topic).await, expected);
}

#[tokio::test]
async fn the_status_is_200_only_if_every_record_is_written() {
    let (kafka, client, topic) = shared_topic(1).await;
    let large = "x".repeat(2 << 20);
    let response = ingest(&client, &topic, "", &[NDJSON], format!("a\n{large}\nb")).await;
    let response = response.expect_problem(422, "partly_written");
    assert_eq!(response["written"], 2);
    assert_eq!(
        response["failures"],
        json!([{"index": 1, "code": "record_too_large"}])
    );
    let response = ingest(&client, &topic, "", &[], large).await;
    response.expect_problem(413, "record_too_large");
    assert_eq!(stored(kafka, &topic).await, ["-||a", "-||b"]);
}

#[tokio::test]
async fn a_wrong_request_writes_nothing() {
    let (kafka, client, topic) = shared_topic(1).await;
    for (query, field) in [
        ("copy_header=Authorization", "copy_header"),
        ("key_header=cookie", "key_header"),
        ("key=a&key_pointer=/b", "key_pointer"),
        ("key_pointer=b", "key_pointer"),
        ("header=a", "header"),
        ("split=lines&array_pointer=/a", "array_pointer"),
        ("split=array", "body"),
    ] {
        let response = ingest(&client, &topic, query, &[], "{}").await;
        let response = response.expect_problem(422, "invalid_field");
        assert_eq!(response["errors"][0]["field"], field, "{query}");
    }
    for (query, header, status, code) in [
        ("key_pointer=/a", ("x", "y"), 400, "malformed_json"),
        ("", GZIP, 400, "malformed_json"),
        (
            "",
            ("content-encoding", "br"),
            415,
            "unsupported_media_type",
        ),
        ("", ("ce-specversion", "1.0"), 422, "invalid_field"),
        (
            "",
            ("origin", "https://example.com"),
            403,
            "origin_not_allowed",
        ),
    ] {
        let response = ingest(&client, &topic, query, &[header], "a=b").await;
        response.expect_problem(status, code);
    }
    assert_eq!(stored(kafka, &topic).await, [""; 0]);
}

#[tokio::test]
async fn the_limits_count_what_a_body_becomes() {
    let rules = "[role.slow]\nwrite = ['*']\nproduce = '10KiB/s'\n[role.shop]\nwrite = ['*']";
    let access = AccessFile::create(&["slow", "shop"], rules).unwrap();
    let kafka = TestKafka::shared().await;
    let builder = TestNode::builder().kafka(kafka).access(&access);
    let node = builder
        .env("SLUICE_LIMITS__BODY_BYTES", 2 << 20)
        .start()
        .await;
    let [slow, shop] = ["slow", "shop"].map(|name| access.client(name, &node.client()));
    let topic = create_topic(kafka, 1).await;

    let response = ingest(
        &shop,
        &topic,
        "",
        &[NDJSON, GZIP],
        gzip(&"\n".repeat(3 << 20)),
    )
    .await;
    response.expect_problem(413, "body_too_large");
    let query = format!("header=a={}", "x".repeat(1000));
    let response = ingest(&shop, &topic, &query, &[NDJSON], "1\n".repeat(3000)).await;
    response.expect_problem(413, "body_too_large");

    // These are the bytes of more than a minute.
    let body = gzip(&"x".repeat(900 << 10));
    assert!(body.len() < 10 << 10);
    ingest(&slow, &topic, "", &[GZIP], body).await.expect(200);
    let response = ingest(&slow, &topic, "", &[], "x").await;
    response.expect_problem(429, "rate_limited");
    ingest(&shop, &topic, "", &[], "x").await.expect(200);
}

#[tokio::test]
async fn a_body_can_have_more_records_and_headers_than_a_produce_request() {
    let (kafka, client, topic) = shared_topic(1).await;
    let mut lines = Vec::from_iter((0..10_002).map(|number| number.to_string()));
    let query = "header=a=&".repeat(11);
    let response = ingest(&client, &topic, &query, &[NDJSON], lines.join("\n")).await;
    assert_eq!(response.expect(200)["written"], lines.len());
    let mut expected = lines.clone();

    lines[10_000] = "x".repeat(2 << 20);
    let response = ingest(&client, &topic, "", &[NDJSON], lines.join("\n")).await;
    let response = response.expect_problem(422, "partly_written");
    assert_eq!(response["written"], 10_001);
    assert_eq!(response["failures"][0]["index"], 10_000);
    lines.remove(10_000);
    expected.extend(lines);
    let stored = read_all(kafka, &topic).await;
    assert!(stored.iter().map(StoredRecord::text).eq(&expected));
}

#[tokio::test]
async fn senders_can_check_the_url_and_nothing_is_written() {
    let (kafka, client, topic) = shared_topic(1).await;
    let path = format!("/api/topics/{topic}/ingest?key=a");
    client.call(Method::HEAD, &path, ()).await.expect(200);
    let without_body = client.call(Method::GET, &path, ()).await;
    without_body.expect_problem(405, "method_not_allowed");
    let path = format!("{path}&allow_get=true");
    client.call(Method::GET, &path, ()).await.expect(200);
    let with_body = client.call(Method::GET, &path, json!({"a": 1})).await;
    with_body.expect_problem(422, "invalid_field");
    let redirected = client.request(Method::GET, &path);
    let redirected = redirected.header("referer", format!("http://sluice.example{path}"));
    let refused = client.send(redirected).await;
    assert!(
        refused
            .expect_problem(422, "invalid_field")
            .text
            .contains("308")
    );
    let handshake = client.request(Method::OPTIONS, &path);
    let sender = "events.example.com";
    let handshake = handshake.header("webhook-request-origin", sender);
    let allowed = client.send(handshake).await.expect(200);
    assert_eq!(allowed.header("webhook-allowed-origin"), Some(sender));
    assert_eq!(allowed.header("webhook-allowed-rate"), Some("*"));

    let slack = [("x-slack-signature", "v0=00")];
    let challenge = r#"{"token":"t","challenge":"Validation: a+b","type":"url_verification"}"#;
    let graph = "key_pointer=/id&allow_get=true&validationToken=Validation%3a+a%2bb";
    for (query, headers, body) in [("", &slack[..], challenge), (graph, &[][..], "")] {
        let echoed = ingest(&client, &topic, query, headers, body)
            .await
            .expect(200);
        assert_eq!(echoed.text, "Validation: a+b");
        assert_eq!(echoed.header("content-type"), Some("text/plain"));
        assert_eq!(echoed.header("x-content-type-options"), Some("nosniff"));
    }
    for (query, body) in [("validationToken=%3Cb%3E", ""), (graph, "{}")] {
        let refused = ingest(&client, &topic, query, &[], body).await;
        refused.expect_problem(422, "invalid_field");
    }
    let event = ingest(&client, &topic, "", &[("origin", sender)], challenge).await;
    event.expect(200);
    let command = ingest(&client, &topic, "", &slack, "command=%2Forder").await;
    assert_eq!(command.expect(200).text, "");
    let meta =
        format!("/api/topics/{topic}/ingest?hub.mode=subscribe&hub.verify_token=t&hub.challenge=");
    let echoed = client
        .call(Method::GET, &format!("{meta}1158201444"), ())
        .await;
    assert_eq!(echoed.expect(200).text, "1158201444");
    let markup = client
        .call(Method::GET, &format!("{meta}%3Cb%3E"), ())
        .await;
    markup.expect_problem(422, "invalid_field");
    assert_eq!(
        stored(kafka, &topic).await,
        [&*format!("-||{challenge}"), "-||command=%2Forder"]
    );
}

#[tokio::test]
async fn alertmanager_is_refused_with_a_status_that_it_repeats() {
    let kafka = TestKafka::shared().await;
    let topic = create_topic(kafka, 1).await;
    let rules = "[role.alerts]\nwrite = ['*']\nrequests = '1/s'";
    let access = AccessFile::create(&["alerts"], rules).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let client = access.client("alerts", &node.client());
    for (agent, status) in [("Alertmanager/0.28.1", 503), ("Telegraf/1.37.2", 429)] {
        let refused = eventually(DEADLINE, "the limit is reached", async || {
            let result = ingest(&client, &topic, "", &[("user-agent", agent)], "{}").await;
            (result.status() != Some(200)).then_some(result).ok_or(())
        });
        let refused = refused.await.expect(status);
        assert_eq!(refused["code"], "rate_limited");
        assert_eq!(refused["status"], status);
        assert!(refused.header("retry-after").is_some());
    }
}

const SECRET: &str = "the secret of the test";

/// Returns the value of GitHub's header. `crates/access/src/webhook/tests.rs` has the vectors of all schemes.
fn sign(secret: &str, body: &[u8]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), body);
    let digits = tag.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("sha256={}", String::from_iter(digits))
}

#[tokio::test]
async fn a_repeated_signed_request_cannot_change_the_record_if_the_file_has_the_query() {
    let kafka = TestKafka::shared().await;
    let secret_file = tempfile::NamedTempFile::new().unwrap();
    let topic = create_topic(kafka, 1).await;
    let rules = |query: &str| {
        format!(
            "[role.hooks]\nwrite = ['{topic}']\n[principal.github]\nroles = ['hooks']\n\
             signature = 'github'\nsecret_file = {:?}\nquery = '{query}'",
            secret_file.path()
        )
    };
    let access = AccessFile::create(&[], &rules("key_pointer=user")).unwrap();
    let check = async || {
        let mut command =
            tokio::process::Command::new(sluice_tests::node_binary::node_binary().await.unwrap());
        let output = command
            .args(["access", "check"])
            .arg(access.path())
            .output()
            .await
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    std::fs::write(&secret_file, "short").unwrap();
    let starting = TestNode::builder().kafka(kafka).access(&access);
    let (status, log) = starting
        .run(std::time::Duration::from_secs(60))
        .await
        .unwrap();
    assert!(!status.success() && log.contains("key_pointer"), "{log}");
    assert!(matches!(check().await, (Some(64), text) if text.contains("key_pointer")));
    access.replace_rules(&rules("")).unwrap();
    assert!(matches!(check().await, (Some(64), text) if text.contains("16 characters")));
    std::fs::write(&secret_file, SECRET).unwrap();
    access.replace_rules(&rules("key_pointer=/user")).unwrap();
    assert_eq!(check().await, (Some(0), String::new()));

    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let client = node.client();
    let body = "{\"user\":\"al\",\"note\":\n{\"user\":\"bo\"}\n}";
    let signature = sign(SECRET, body.as_bytes());
    let signed = ("x-hub-signature-256", &*signature);
    let refused = ingest(&client, &topic, "key=bo", &[signed], body).await;
    refused.expect_problem(422, "invalid_field");
    let with_key = [signed, ("idempotency-key", "unsigned")];
    let refused = ingest(&client, &topic, "", &with_key, body).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert!(refused.text.contains("id_header"), "{}", refused.text);
    let event = [
        "ce-specversion",
        "ce-id",
        "ce-source",
        "ce-type",
        "ce-partitionkey",
    ];
    let event = [&[signed], &event.map(|name| (name, "bo"))[..]].concat();
    for headers in [&[signed, NDJSON][..], &event] {
        ingest(&client, &topic, "", headers, body).await.expect(200);
    }
    assert_eq!(stored(kafka, &topic).await, vec![format!("al||{body}"); 2]);
}

#[tokio::test]
async fn a_signature_stands_in_for_a_key_but_only_to_ingest() {
    const SIGNATURE: &str = "x-hub-signature-256";
    let kafka = TestKafka::shared().await;
    let topic = create_topic(kafka, 1).await;
    let secret_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret_file, SECRET).unwrap();
    let rules = format!(
        "[role.hooks]\nwrite = ['{topic}']\nread = ['{topic}']\nproduce = '10KiB/s'\n\
         [principal.github]\nroles = ['hooks']\nsignature = 'github'\nsecret_file = {:?}",
        secret_file.path()
    );
    let access = AccessFile::create(&[], &rules).unwrap();
    let builder = TestNode::builder().kafka(kafka).access(&access);
    let builder = builder.env("SLUICE_LIMITS__MEMORY_BYTES", "1GiB");
    let builder = builder.env("SLUICE_LOG", "sluice=debug");
    let node = builder.env("SLUICE_AUDIT__FILE", "stdout").start().await;
    let client = node.client();
    let send = async |secret, query, body: &[u8]| {
        ingest(
            &client,
            &topic,
            query,
            &[(SIGNATURE, &sign(secret, body))],
            body,
        )
        .await
    };

    // If it counted for the principal, this would be its bytes for five minutes.
    let forged = send("another secret", "", &vec![b'x'; 3 << 20]).await;
    forged.expect_problem(401, "unauthorized");
    let address = node.url().replace("http://", "");
    let mut socket = TcpStream::connect(address).await.unwrap();
    let mut refusal = String::new();
    let head = format!(
        "POST /api/topics/{topic}/ingest HTTP/1.1\r\nhost: localhost\r\n{SIGNATURE}: 0\r\n\
         expect: 100-continue\r\ncontent-length: 4194305\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.read_to_string(&mut refusal).await.unwrap();
    assert!(refusal.contains(r#""limit":4194304"#), "{refusal}");
    let compressed = gzip("first");
    let signature = sign(SECRET, &compressed);
    let unsigned = ("ce-specversion", "1.0");
    let headers = [(SIGNATURE, &*signature), GZIP, unsigned];
    ingest(&client, &topic, "", &headers, compressed.clone())
        .await
        .expect(200);
    let other_topic = ingest(&client, "orders", "", &headers, compressed).await;
    other_topic.expect_problem(401, "unauthorized");
    for query in [
        // The file has no `query`, which means no parameters.
        "key=chosen",
        "header=origin=chosen",
        "copy_header=X-Hub-Signature-256",
    ] {
        send(SECRET, query, b"x")
            .await
            .expect_problem(422, "invalid_field");
    }
    for (method, path) in [
        (Method::POST, format!("/api/topics/{topic}/produce")),
        (Method::GET, format!("/api/topics/{topic}/stream")),
        (Method::POST, "/api/tickets".to_owned()),
    ] {
        let request = client
            .request(method, &path)
            .header(SIGNATURE, sign(SECRET, b""));
        client
            .send(request)
            .await
            .expect_problem(401, "unauthorized");
    }

    let next = "the secret after the first";
    std::fs::write(&secret_file, next).unwrap();
    let splitting = format!("{rules}\nquery = 'split=lines'");
    access.replace_rules(&splitting).unwrap();
    eventually(DEADLINE, "the new secret is accepted", async || {
        send(next, "split=lines", b"").await.status() == Some(200)
    })
    .await;
    send(SECRET, "", b"old")
        .await
        .expect_problem(401, "unauthorized");
    // Once, the principal can exceed its rate.
    send(next, "split=lines", &vec![b'\n'; 3 << 20])
        .await
        .expect(200);
    send(next, "", b"x")
        .await
        .expect_problem(429, "rate_limited");
    assert_eq!(stored(kafka, &topic).await, ["-||first"]);
    node.wait_for_log(r#""credential":"signature""#).await;
    for secret in [SECRET, next, &signature[7..]] {
        assert!(!node.log_contains(secret), "{secret}");
    }
}
