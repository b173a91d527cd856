//! Tests invalid requests. Each one is refused with its code before any request to Kafka. This
//! node has no Kafka at all.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, SharedFixture, TestNode};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use crate::errors::raw_http;

const SUBSCRIBE: &str = "/api/consumers/subscribe";
const BODY_LIMIT: usize = 4096;

/// Returns the node that these tests share. It has no broker: port 1 refuses connections.
async fn node() -> &'static TestNode {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    let start = async || {
        TestNode::builder()
            .bootstrap("127.0.0.1:1")
            .env("SLUICE_LIMITS__BODY_BYTES", BODY_LIMIT)
            .start()
            .await
    };
    NODE.get_or_init(start).await
}

async fn client() -> ApiClient {
    node().await.client()
}

/// Sends bytes as a JSON body.
async fn post(client: &ApiClient, path: &str, body: impl Into<Vec<u8>>) -> ApiResult {
    let request = client
        .request(Method::POST, path)
        .header("content-type", "application/json")
        .body(body.into());
    client.send(request).await
}

/// Returns the request fields that an `invalid_field` problem names, sorted by name.
#[track_caller]
pub(crate) fn invalid_fields(response: &ApiResponse) -> Vec<&str> {
    let errors = response["errors"].as_array().expect("errors is a list");
    let mut fields: Vec<&str> = errors
        .iter()
        .map(|error| {
            let message = error["message"].as_str().unwrap_or_default();
            assert!(!message.is_empty(), "{error} has no message");
            error["field"].as_str().expect("an error names its field")
        })
        .collect();
    fields.sort_unstable();
    fields
}

#[tokio::test]
async fn malformed_json_is_reported_with_line_and_column() {
    let client = client().await;
    for (body, line, column) in [
        (&b"{\"group_id\": \"g\",\n  \"topics\": [}"[..], 2, 14),
        (b"{\"group_id\": \"g\", }", 1, 19),
        (b"{\"group_id\": NaN}", 1, 14),
        (b"{} {}", 1, 4),
        (b"{\"group_id\": \"g\"", 1, 16),
        (b"\xef\xbb\xbf{]", 1, 2),
        (b"\"\xff\"", 1, 2),
    ] {
        let refused = post(&client, SUBSCRIBE, body).await;
        let refused = refused.expect_problem(400, "malformed_json");
        let place = format!("line {line}, column {column}");
        let detail = refused.str_field("detail");
        assert!(detail.contains(&place), "{place} is not in: {detail}");
        assert_eq!(refused["line"], line);
        assert_eq!(refused["column"], column);
    }
    // If a body is required, an empty one is malformed JSON too.
    let none = client.call(Method::POST, SUBSCRIBE, ()).await;
    none.expect_problem(400, "malformed_json");
    let deep = post(&client, SUBSCRIBE, "[".repeat(BODY_LIMIT)).await;
    deep.expect_problem(400, "malformed_json");
}

#[tokio::test]
async fn all_errors_of_a_subscribe_are_reported_at_once() {
    let client = client().await;
    let body = json!({
        "topics": ["orders", "orders", "no topic", 7],
        "auto_offset_reset": "oldest",
        "session_timeout_ms": 999,
        "auto_commit": "yes",
        "auto_commit_interval_ms": 0,
        "isolation_level": 7,
        "key_format": "xml",
        "value_format": 1,
        "assignment_strategy": "sticky",
        "client_id": "",
        "consumer_id": "a/b",
        "after": "no cursor",
        "colour": "red",
        "size": {},
    });
    let request = client
        .request(Method::POST, SUBSCRIBE)
        .query(&[("fast", "1"), ("slow", "")])
        .header("x-request-timeout-ms", "soon")
        .json(&body);
    let refused = client.send(request).await;
    let refused = refused.expect_problem(422, "invalid_field");
    let expected = [
        "after",
        "assignment_strategy",
        "auto_commit",
        "auto_commit_interval_ms",
        "auto_offset_reset",
        "client_id",
        "colour",
        "consumer_id",
        "fast",
        "group_id",
        "isolation_level",
        "key_format",
        "session_timeout_ms",
        "size",
        "slow",
        "topics[1]",
        "topics[2]",
        "topics[3]",
        "value_format",
        "x-request-timeout-ms",
    ];
    assert_eq!(invalid_fields(&refused), expected);
}

#[tokio::test]
async fn all_errors_of_the_other_requests_are_reported_at_once() {
    let client = client().await;
    let cases: [(&str, Value, &[&str]); 9] = [
        (
            "consume",
            json!({"timeout_ms": 300_001, "max_records": 0, "max_bytes_total": 67_108_865,
                   "headers_format": "map", "after": 7, "wait": 1}),
            &[
                "after",
                "headers_format",
                "max_bytes_total",
                "max_records",
                "timeout_ms",
                "wait",
            ],
        ),
        (
            "commit",
            json!({"offsets": {"orders": {"0": -1, "x": 1, "1": "2"}, "a b": {}, "t": []},
                   "cursor": "c", "more": 1}),
            &[
                "cursor",
                "more",
                "offsets.a b",
                "offsets.orders.0",
                "offsets.orders.1",
                "offsets.orders.x",
                "offsets.t",
            ],
        ),
        ("commit", json!({"cursor": ""}), &["cursor"]),
        (
            "seek",
            json!({"topic": "", "partition": -1, "offset": "middle", "to": 1}),
            &["offset", "partition", "to", "topic"],
        ),
        ("seek", json!({}), &["offset", "topic"]),
        (
            "seek",
            json!({"topic": "t", "offset": 1, "timestamp": 1}),
            &["timestamp"],
        ),
        (
            "seek",
            json!({"offsets": {}, "topic": "t"}),
            &["offsets", "topic"],
        ),
        (
            "assignment",
            json!({"topics": {"t": [0, -1, 2_147_483_648_i64, "1"], "u": []}, "x": 1}),
            &["topics.t[1]", "topics.t[2]", "topics.t[3]", "topics.u", "x"],
        ),
        ("assignment", json!({"topics": {}}), &["topics"]),
    ];
    for (verb, body, expected) in cases {
        let method = match verb {
            "assignment" => Method::PUT,
            _ => Method::POST,
        };
        let path = format!("/api/consumers/nobody/{verb}");
        let refused = client.call(method, &path, &body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), expected, "{verb} {body}");
    }
}

#[tokio::test]
async fn a_non_object_body_and_an_unexpected_query_are_refused() {
    let client = client().await;
    for body in ["[]", "7", "\"text\"", "null", "true"] {
        let refused = post(&client, "/api/consumers/nobody/consume", body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), ["body"], "{body}");
    }
    for path in [
        "/livez",
        "/readyz",
        "/openapi.json",
        "/docs",
        "/docs/",
        "/docs/swagger-ui.css",
        "/api/consumers/nobody",
        "/api/consumers/nobody/position",
        "/api/consumers/nobody/assignment",
    ] {
        let refused = client
            .call(Method::GET, &format!("{path}?verbose=1"), ())
            .await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), ["verbose"], "{path}");
    }
    let admin = node().await.admin();
    let refused = admin.list_sessions(&[("limit", "0"), ("cursor", "\n"), ("skip", "2")]);
    let refused = refused.await.expect_problem(422, "invalid_field");
    assert_eq!(invalid_fields(&refused), ["cursor", "limit", "skip"]);
}

#[tokio::test]
async fn limits_are_inclusive() {
    let client = client().await;
    // These bodies are valid, so the response is about the missing session.
    for body in [
        json!({"timeout_ms": 0, "max_records": 1, "max_bytes_total": 1}),
        json!({"timeout_ms": 300_000, "max_records": 10_000, "max_bytes_total": 67_108_864}),
    ] {
        let refused = client.consume("nobody", body).await;
        refused.expect_problem(404, "consumer_not_found");
    }
    let mut subscribe = json!({"group_id": "g".repeat(250), "topics": ["t"],
                               "consumer_id": "c".repeat(65), "session_timeout_ms": 3_600_001});
    let refused = client.subscribe(&subscribe).await;
    let refused = refused.expect_problem(422, "invalid_field");
    let expected = ["consumer_id", "group_id", "session_timeout_ms"];
    assert_eq!(invalid_fields(&refused), expected);
    // When these three fields are correct, only the 1,001st topic is refused.
    let topics: Vec<String> = (0..1_001).map(|number| format!("t{number}")).collect();
    subscribe["topics"] = json!(topics);
    subscribe["group_id"] = json!("g".repeat(249));
    subscribe["consumer_id"] = json!("c".repeat(64));
    subscribe["session_timeout_ms"] = json!(3_600_000);
    // So many names exceed the body limit of the other node.
    let client = TestNode::shared().await.client();
    let refused = client.subscribe(&subscribe).await;
    assert_eq!(
        invalid_fields(&refused.expect_problem(422, "invalid_field")),
        ["topics"]
    );
}

#[tokio::test]
async fn a_body_of_another_type_is_refused() {
    let client = client().await;
    let send = async |header: &str, value: &str| {
        let request = client.request(Method::POST, SUBSCRIBE);
        client.send(request.header(header, value).body("{}")).await
    };
    for kind in [
        "application/x-www-form-urlencoded",
        "text/json",
        "application/jsonp",
        "application/merge-patch+json",
        "json",
        ";",
    ] {
        let refused = send("content-type", kind).await;
        refused.expect_problem(415, "unsupported_media_type");
    }
    let refused = send("content-encoding", "gzip").await;
    refused.expect_problem(415, "unsupported_media_type");
    for kind in [
        "application/json",
        "application/json; charset=utf-8",
        "Application/JSON",
    ] {
        let taken = send("content-type", kind).await;
        taken.expect_problem(422, "invalid_field");
    }
    let untyped = client.request(Method::POST, SUBSCRIBE).body("{}");
    let taken = client.send(untyped).await;
    taken.expect_problem(422, "invalid_field");
}

#[tokio::test]
async fn a_body_may_be_as_large_as_the_limit_and_no_larger() {
    let client = client().await;
    let padded = |length: usize| format!("{{}}{}", " ".repeat(length - 2));
    let taken = post(&client, SUBSCRIBE, padded(BODY_LIMIT)).await;
    taken.expect_problem(422, "invalid_field");
    let refused = post(&client, SUBSCRIBE, padded(BODY_LIMIT + 1)).await;
    let refused = refused.expect_problem(413, "body_too_large");
    assert_eq!(refused["limit"], BODY_LIMIT);
    // This is much more than the node reads before it responds. The client must still receive the
    // response.
    let refused = post(&client, SUBSCRIBE, padded(BODY_LIMIT * 2)).await;
    refused.expect_problem(413, "body_too_large");

    // A chunked body, whose length is not known in advance.
    let mut connection = raw_http::connect(node().await).await;
    let head = format!(
        "POST {SUBSCRIBE} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
    );
    connection.write_all(head.as_bytes()).await.unwrap();
    let chunk = format!("{BODY_LIMIT:x}\r\n{}\r\n", " ".repeat(BODY_LIMIT));
    for _ in 0..2 {
        connection.write_all(chunk.as_bytes()).await.unwrap();
    }
    connection.write_all(b"0\r\n\r\n").await.unwrap();
    let refused = raw_http::read_response(&mut connection).await;
    refused.expect_problem(413, "body_too_large");
}

#[tokio::test]
async fn a_body_that_comes_too_slowly_is_given_up() {
    let mut connection = raw_http::connect(node().await).await;
    let begun = Instant::now();
    let head = format!(
        "POST {SUBSCRIBE} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\
         x-request-timeout-ms: 300\r\nx-request-id: slow\r\n\r\n{{\"group_id\":"
    );
    connection.write_all(head.as_bytes()).await.unwrap();
    let refused = raw_http::read_response(&mut connection).await;
    assert!(
        refused.head.contains("x-request-id: slow\r\n"),
        "{}",
        refused.head
    );
    refused.expect_problem(408, "request_timeout");
    assert!(begun.elapsed() >= Duration::from_millis(300));
}

#[tokio::test]
async fn an_invalid_chunked_body_is_reported() {
    let node = node().await;
    let head = format!(
        "POST {SUBSCRIBE} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
    );
    for chunks in ["ten\r\n{}\r\n", "2\r\n{}junk\r\n0\r\n\r\n"] {
        // Head and body reach the node separately, or together.
        for pieces in [
            vec![head.clone(), chunks.to_owned()],
            vec![format!("{head}{chunks}")],
        ] {
            let mut connection = raw_http::connect(node).await;
            for piece in pieces {
                connection.write_all(piece.as_bytes()).await.unwrap();
            }
            let refused = raw_http::read_response(&mut connection).await;
            let refused = refused.expect_problem(400, "malformed_json");
            // The text is written by Sluice, not by the HTTP library.
            assert_eq!(
                refused["detail"],
                "The body is incomplete, or its chunked encoding is invalid: send it again."
            );
        }
    }
}

#[tokio::test]
async fn invalid_http_is_refused_and_affects_no_other_client() {
    let node = node().await;
    let flood = format!("GET /livez HTTP/1.1\r\nx: {}\r\n\r\n", "x".repeat(1 << 20));
    for bytes in [
        &b"hello\r\n\r\n"[..],
        b"GET /livez HTTP/9.9\r\n\r\n",
        b"GET /li\0vez HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nno colon\r\n\r\n",
        b"POST /livez HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxx",
        b"POST /livez HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\0\0\0\0\r\n\r\n",
        flood.as_bytes(),
    ] {
        let mut connection = raw_http::connect(node).await;
        // The node may close the connection while this is sent.
        let _ = connection.write_all(bytes).await;
        let _ = connection.shutdown().await;
        let head = raw_http::read_response(&mut connection).await.head;
        let refused = head.is_empty() || head.starts_with("HTTP/1.1 4");
        assert!(refused, "{:?}: {head}", String::from_utf8_lossy(bytes));
    }
    assert!(node.is_running());
    node.client()
        .call(Method::GET, "/livez", ())
        .await
        .expect(200);
}

#[tokio::test]
async fn a_time_in_another_unit_is_refused_by_every_route() {
    let client = client().await;
    for time in [1_798_761_600_i64, 1_798_761_600_000_000] {
        let records = json!({"records": [{"value": "AA==", "timestamp": time}]});
        let of_topic = json!({"records": [{"topic": "t", "value": 1, "timestamp": time}]});
        let seek = json!({"topic": "t", "timestamp": time});
        for (method, path, body) in [
            (Method::POST, "/api/topics/t/produce", records.clone()),
            (Method::POST, "/topics/t", records),
            (Method::POST, "/api/transactions", of_topic),
            (Method::POST, "/api/consumers/c/seek", seek),
            (
                Method::GET,
                &format!("/api/topics/t/records?from={time}"),
                Value::Null,
            ),
            (
                Method::GET,
                &format!("/api/topics/t/stream?from={time}"),
                Value::Null,
            ),
        ] {
            let refused = client.call(method, path, body).await.expect(422);
            assert!(
                refused.text.contains("not seconds"),
                "{path}: {}",
                refused.text
            );
        }
    }
}

#[tokio::test]
async fn a_member_that_is_given_twice_is_refused() {
    let client = client().await;
    let produce = "/api/topics/t/produce";
    for (path, body, field) in [
        (
            produce,
            r#"{"records":[{"value":1}],"records":[{"value":2}]}"#,
            "records",
        ),
        (
            produce,
            r#"{"records":[{"value":1,"value":2}]}"#,
            "records[0].value",
        ),
        (
            produce,
            r#"{"records":[{"value":1,"headers":[{"key":"a","key":"b"}]}]}"#,
            "records[0].headers[0].key",
        ),
        (
            "/produce",
            r#"{"topic":"a","topic":"b","value":1}"#,
            "topic",
        ),
        (
            "/api/consumers/c/commit",
            r#"{"offsets":{"t":{"0":9,"0":1}}}"#,
            "offsets.t.0",
        ),
        (SUBSCRIBE, r#"{"topics":[{"a":1,"a":1}]}"#, "topics[0].a"),
    ] {
        let refused = post(&client, path, body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        let expected = json!([{"field": field, "message": "must be given only once"}]);
        assert_eq!(refused["errors"], expected);
    }
}
