//! Tests the log: it has one JSON object per line, and a request can be found by its id.

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestKafka, TestNode, eventually, unique};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::operations::{DEADLINE, lines, subscribe, topic};

#[tokio::test]
async fn every_line_is_an_object_in_the_agreed_form() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let client = node.client();
    let topic = topic(3).await;
    let group = unique("g");
    let id = subscribe(&client, &group, &topic).await;
    client
        .consume(&id, json!({"timeout_ms": 30_000}))
        .await
        .expect(200);
    client.describe("nobody").await.expect(404);
    client.delete(&id).await.expect(204);
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();

    let log = node.log();
    for line in log.lines() {
        let line: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        let message = line["message"].as_str().expect("a line has a message");
        let first = message.chars().next().expect("a message is not empty");
        assert!(!first.is_uppercase() && !message.ends_with('.'), "{line}");
        let level = line["level"].as_str().expect("a line has a level");
        assert!(["INFO", "WARN"].contains(&level), "{line}");
        assert!(
            line["timestamp"]
                .as_str()
                .is_some_and(|at| at.ends_with('Z'))
        );
        let target = line["target"].as_str().expect("a line has a target");
        assert!(target.starts_with("sluice_"), "{line}");
    }
    // Messages about a session contain its names.
    let assigned = lines(&node)
        .into_iter()
        .find(|line| line["message"] == "partitions assigned")
        .expect("an assignment is logged");
    assert_eq!(assigned["span"]["consumer_id"], id);
    assert_eq!(assigned["span"]["group"], group);
    for message in ["starting", "listening", "stopping", "draining", "stopped"] {
        let is_logged = lines(&node).iter().any(|line| line["message"] == message);
        assert!(is_logged, "{message} is not in the log:\n{log}");
    }
}

#[tokio::test]
async fn a_request_is_found_by_its_id() {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_CLUSTER__NODE_NAME", "logging-0")
        .env("SLUICE_LOG", "debug")
        .start()
        .await;
    let client = node.client();
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let send = async |request_id: &str, method: Method, path: &str, body: Value| {
        let request = client
            .request(method, path)
            .header("x-request-id", request_id)
            .header("traceparent", format!("00-{trace}-00f067aa0ba902b7-01"))
            .header("authorization", "Bearer not-to-be-logged")
            .json(&body);
        client.send(request).await
    };
    let ours = unique("refused");
    let theirs = unique("away");
    let refused = send(&ours, Method::GET, "/api/consumers/some-one", Value::Null).await;
    refused.expect_problem(404, "consumer_not_found");
    let body = json!({"group_id": "g", "topics": ["t"], "consumer_id": "some-two"});
    let away = send(&theirs, Method::POST, "/api/consumers/subscribe", body).await;
    away.expect_problem(503, "kafka_unavailable");

    let line_of = async |request_id: &str| {
        eventually(DEADLINE, "the request is in the log", async || {
            let is_it =
                |line: &Value| line["code"].is_string() && line["span"]["request_id"] == request_id;
            lines(&node).into_iter().find(is_it)
        })
        .await
    };
    let refused = line_of(&ours).await;
    assert_eq!(refused["level"], "DEBUG");
    assert_eq!(refused["code"], "consumer_not_found");
    assert_eq!(refused["span"]["consumer_id"], "some-one");
    assert_eq!(refused["span"]["route"], "/api/consumers/{id}");
    let away = line_of(&theirs).await;
    assert_eq!(away["level"], "WARN");
    assert_eq!(away["code"], "kafka_unavailable");
    assert_eq!(away["span"]["consumer_id"], "some-two");
    assert_eq!(away["span"]["group"], "g");
    for line in [&refused, &away] {
        assert_eq!(line["span"]["node"], "logging-0");
        assert_eq!(line["span"]["trace_id"], trace);
    }
    assert!(!node.log_contains("not-to-be-logged"));
}

#[tokio::test]
async fn the_filter_and_the_form_are_chosen_by_the_environment() {
    let quiet = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_LOG", "warn,sluice_node::app=info")
        .start()
        .await;
    assert!(!quiet.log_contains("\"starting\""), "{}", quiet.log());

    let wrong = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_LOG", "=,,=!")
        .start()
        .await;
    let warned = |line: &Value| {
        line["level"] == "WARN" && line["message"].to_string().contains("SLUICE_LOG")
    };
    assert!(lines(&wrong).iter().any(warned), "{}", wrong.log());

    let text = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_LOG_FORMAT", "text")
        // The harness cannot read the addresses from a text log, so this node is made to end at
        // once.
        .env("SLUICE_HTTP__BIND", "256.0.0.1:0")
        .run(DEADLINE)
        .await
        .unwrap();
    assert_eq!(text.0.code(), Some(64));
    assert!(!text.1.contains('{'), "{}", text.1);
}

/// How a load balancer or a port scanner closes a connection.
#[derive(Clone, Copy, Debug)]
enum CloseKind {
    Close,
    Reset,
}

/// Connects, sends these bytes, and closes the connection.
async fn connect_and_close(address: &str, sent: &[u8], close_kind: CloseKind) {
    let mut connection = TcpStream::connect(address).await.expect("the node listens");
    connection
        .write_all(sent)
        .await
        .expect("the bytes are sent");
    if let CloseKind::Reset = close_kind {
        let set = connection.set_zero_linger();
        set.expect("a connection can be reset");
    }
}

#[tokio::test]
async fn connections_that_are_no_requests_leave_nothing_in_the_log() {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_CLUSTER__DATA_DIR", "registry")
        .env("SLUICE_CLUSTER__BIND", "127.0.0.1:0")
        .env("SLUICE_CLUSTER__SECRET", "of-the-nodes")
        .start()
        .await;
    let client = node.client();
    let mut probes = 0;
    eventually(DEADLINE, "the node is ready", async || {
        probes += 1;
        client.call(Method::GET, "/readyz", ()).await.status() == Some(200)
    })
    .await;
    // These lines must be there before the lines are counted. "ready" follows only a failed probe.
    node.wait_for_log("no access control").await;
    node.wait_for_log(r#""message":"registered""#).await;
    node.wait_for_log("raising the protocol version").await;
    if probes > 1 {
        node.wait_for_log(r#""message":"ready""#).await;
    }
    let address_of = |url: String| url.trim_start_matches("http://").to_owned();
    let listening = lines(&node)
        .into_iter()
        .find(|line| line["message"] == "listening")
        .expect("a node logs its addresses");
    let internal = listening["internal"]
        .as_str()
        .expect("the node has an internal address");
    let ports = [
        address_of(node.url()),
        address_of(node.admin_url()),
        internal.to_owned(),
    ];
    let before = (lines(&node).len(), node.open_files());
    let tls: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\x8a\x11";
    let sent: [&[u8]; 4] = [b"", b"GET /healthz HT", tls, b"\0\xff\r\n\r\n"];
    for _ in 0..20 {
        for address in &ports {
            for sent in sent {
                for leaving in [CloseKind::Close, CloseKind::Reset] {
                    connect_and_close(address, sent, leaving).await;
                }
            }
        }
    }
    eventually(
        DEADLINE,
        "the node has noticed the closed connections",
        async || {
            let open = node.open_files();
            if open <= before.1 { Ok(()) } else { Err(open) }
        },
    )
    .await;
    client.call(Method::GET, "/livez", ()).await.expect(200);
    let log = lines(&node);
    // Messages about the missing Kafka may be logged meanwhile.
    let about_them = log[before.0..]
        .iter()
        .filter(|line| !line.to_string().contains("kafka"));
    assert_eq!(about_them.collect::<Vec<_>>(), Vec::<&Value>::new());
}

/// Reads the log until the node listens. Then reads nothing until the file `read-on` exists.
const STALLED_LOG_READER: &str = r#"
mkfifo log
{
  while read -r line; do
    printf '%s\n' "$line"
    case $line in *'"listening"'*) break ;; esac
  done
  until [ -e read-on ] || ! kill -0 $$; do sleep 0.05; done
  cat
} <log 2>/dev/null &
exec 2>log"#;

/// Returns a node whose log output is full because nothing reads it.
async fn node_with_full_log() -> TestNode {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_LOG", "debug")
        .setup(STALLED_LOG_READER)
        .start()
        .await;
    let client = node.client();
    let admin = node.admin();
    eventually(DEADLINE, "lines are dropped", async || {
        let refused = (0..200).map(|_| client.describe("nobody"));
        for reply in join_all(refused).await {
            reply.expect(404);
        }
        let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
        let dropped = "sluice_log_lines_dropped_total{reason=\"unwritten\"} ";
        let dropped = metrics.text.lines().find_map(|l| l.strip_prefix(dropped));
        dropped.is_some_and(|lines| lines != "0")
    })
    .await;
    node
}

#[tokio::test]
async fn a_log_that_nobody_reads_stops_neither_requests_nor_the_end() {
    let node = node_with_full_log().await;
    let alive = node.client().call(Method::GET, "/livez", ()).await;
    alive.expect(200);
    node.sigterm();
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn a_log_reports_its_missing_lines_when_it_is_read_again() {
    let node = node_with_full_log().await;
    std::fs::write(node.folder().join("read-on"), "").unwrap();
    let missing = eventually(DEADLINE, "the missing lines are reported", async || {
        let mut lines = lines(&node).into_iter();
        lines.find(|line| line["message"] == "lines are missing here")
    })
    .await;
    assert!(missing["lines"].as_u64() > Some(0), "{missing}");
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    // The reader may not have finished yet.
    eventually(DEADLINE, "the last line is there", async || {
        let last = lines(&node).pop();
        last.is_some_and(|line| line["message"] == "stopped")
    })
    .await;
}

#[tokio::test]
async fn an_access_log_has_a_line_for_each_request_but_no_query() {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_HTTP__ACCESS_LOG", "true")
        .env("SLUICE_HTTP__TRUSTED_PROXIES", "127.0.0.0/8")
        .start()
        .await;
    let client = node.client();
    let request = client.request(Method::GET, "/api/consumers/nobody?token=hunter2");
    let request = request.header("x-forwarded-for", "198.51.100.1, 203.0.113.9");
    let refused = client
        .send(request)
        .await
        .expect_problem(422, "invalid_field");
    let line = eventually(DEADLINE, "the request is logged", async || {
        let mut log = lines(&node).into_iter();
        log.find(|line| line["path"] == "/api/consumers/nobody")
    })
    .await;
    assert_eq!(line["message"], "request ended");
    assert_eq!(line["status"], 422);
    assert_eq!(line["code"], "invalid_field");
    assert_eq!(line["address"], "203.0.113.9");
    assert_eq!(line["span"]["method"], "GET");
    let request_id = refused.header("x-request-id").unwrap();
    assert_eq!(line["span"]["request_id"], request_id);
    assert!(!node.log_contains("hunter2"), "{}", node.log());
}
