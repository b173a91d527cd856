//! Tests the audit log, with clients that authenticate their requests.

use std::fs;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, ApiResponse, TestCluster, TestKafka, TestNode, eventually, unique,
};

use crate::operations::{DEADLINE, topic};

/// The two principals.
const BILLING: &str = "billing";
const SHOP: &str = "shop";

const RULES: &str = r#"
[role.billing]
read = ["orders*"]
write = ["orders*"]
groups = ["*"]
admin = "metrics"

[role.shop]
read = ["shop.*"]
"#;

/// Creates a session in a new group, and returns its id.
async fn subscribe(client: &ApiClient, topic: &str) -> String {
    let body = json!({"group_id": unique("g"), "topics": [topic], "auto_offset_reset": "earliest"});
    let result = eventually(DEADLINE, "the cluster has a quorum", async || {
        let result = client.subscribe(&body).await;
        (result.code() != Some("no_quorum")).then_some(result)
    })
    .await;
    result.expect(200).str_field("consumer_id").to_owned()
}

/// The audit log, in the folder of each node.
const FILE: &str = "audit.log";

/// Returns the text of a node's audit log so far.
fn text(node: &TestNode) -> String {
    fs::read_to_string(node.folder().join(FILE)).unwrap_or_default()
}

/// Returns the complete lines of a node's audit log so far.
fn lines(node: &TestNode) -> Vec<Value> {
    let text = text(node);
    let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
    let lines = complete.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

fn sum(lines: &[Value], action: &str, topic: &str, field: &str) -> u64 {
    let of_topic = |line: &&Value| line["action"] == action && line["topics"] == json!([topic]);
    let counts = lines.iter().filter(of_topic);
    counts.map(|line| line[field].as_u64().unwrap()).sum()
}

fn request_id(response: &ApiResponse) -> &str {
    response.header("x-request-id").unwrap()
}

#[tokio::test]
async fn every_request_is_recorded_once_on_the_node_that_got_it() {
    let access = AccessFile::create(&[BILLING, SHOP], RULES).unwrap();
    let cluster = TestCluster::builder(TestKafka::shared().await.bootstrap())
        .access(&access)
        .env("SLUICE_AUDIT__FILE", FILE)
        .env("SLUICE_AUDIT__INTERVAL", "1s")
        .long_leases()
        .start()
        .await;
    let topic = topic(0).await;
    let value = unique("secret-value");
    let header = unique("secret-header");
    let client = |principal, number| access.client(principal, &cluster.client(number));
    let id = subscribe(&client(BILLING, 0), &topic).await;
    let messages = format!("/messages/{topic}");

    // For each line: the node that writes it, the response, and what the line says.
    let mut expected: Vec<(usize, ApiResponse, &str, &str)> = Vec::new();
    let mut cursors = Vec::new();
    for number in 0..3 {
        let billing = client(BILLING, number);
        let shop = client(SHOP, number);
        let records = json!({"records": [{"value": value, "headers": {"h": header}}]});
        billing.produce(&topic, &[], records).await.expect(200);
        let poll = json!({"timeout_ms": 30_000});
        let polled = billing.consume(&id, poll).await.expect(200);
        assert_eq!(polled.records().len(), 1);
        cursors.push(polled.str_field("cursor").to_owned());

        let latest = json!({"topic": topic, "offset": "latest"});
        let sought = billing.seek(&id, latest).await.expect(200);
        expected.push((number, sought, "seek", "ok"));
        let denied = shop.call(Method::GET, &messages, ()).await;
        let denied = denied.expect_problem(403, "access_denied");
        expected.push((number, denied, "messages", "refused"));
        let unknown = cluster.client(number).describe(&id).await;
        let unknown = unknown.expect_problem(401, "unauthorized");
        expected.push((number, unknown, "view", "refused"));
    }
    let deleted = client(BILLING, 2).delete(&id).await;
    expected.push((2, deleted.expect(204), "delete", "ok"));

    let hash = sluice_access_rules::KeyHash::of(access.key(SHOP)).to_string();
    eventually(DEADLINE, "a line says which key was used", async || {
        let has_key = |line: &Value| line["principal"] == SHOP && line["key_hash"] == hash[..19];
        lines(&cluster.nodes()[0]).iter().any(has_key)
    })
    .await;

    let logs = eventually(DEADLINE, "everything is written", async || {
        let logs: Vec<Vec<Value>> = cluster.nodes().iter().map(lines).collect();
        let all = logs.concat();
        let read = sum(&all, "consume", &topic, "requests");
        let written = sum(&all, "produce", &topic, "records");
        let has_line = |id| all.iter().any(|line| line["request_id"] == id);
        let mut ids = expected
            .iter()
            .map(|(_, response, ..)| request_id(response));
        let is_complete = read == 3 && written == 3 && ids.all(has_line);
        is_complete.then_some(logs).ok_or((read, written))
    })
    .await;
    for (number, log) in logs.iter().enumerate() {
        assert_eq!(sum(log, "consume", &topic, "records"), 1, "{log:#?}");
        for (entry, response, action, outcome) in &expected {
            let id = request_id(response);
            let found: Vec<&Value> = log.iter().filter(|line| line["request_id"] == id).collect();
            if *entry != number {
                assert!(found.is_empty(), "{found:?}");
                continue;
            }
            let [line] = found[..] else {
                panic!("{action} has {} lines: {log:#?}", found.len());
            };
            assert_eq!(
                (&line["action"], &line["outcome"]),
                (&json!(action), &json!(outcome))
            );
            assert_eq!(line["status"], response.status);
            assert_eq!(line["address"], "127.0.0.1");
        }
    }
    let seek = logs[1]
        .iter()
        .find(|line| line["action"] == "seek")
        .unwrap();
    assert_eq!(seek["principal"], "billing");
    assert_eq!(seek["session"], format!("{id}@billing"));
    assert!(seek["group"].is_string());
    assert_eq!(seek["topics"], json!([topic]));

    let all: String = cluster.nodes().iter().map(text).collect();
    let secrets = cursors.iter().chain([&value, &header]).map(String::as_str);
    for secret in secrets.chain([access.key(BILLING), access.key(SHOP)]) {
        assert!(!all.contains(secret), "{secret} is in the audit log");
    }
}

#[tokio::test]
async fn a_node_whose_registry_lags_names_the_topics_of_a_new_session() {
    let cluster = TestCluster::builder(TestKafka::shared().await.bootstrap())
        .env("SLUICE_AUDIT__FILE", FILE)
        .env("SLUICE_AUDIT__INTERVAL", "1s")
        .long_leases()
        .start()
        .await;
    let topic = topic(0).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    cluster.network().drop_traffic(leader, lagging);
    let id = subscribe(&cluster.client(leader), &topic).await;

    let client = cluster.client(lagging);
    let polling = eventually(DEADLINE, "the node has caught up", async || {
        client.consume(&id, json!({"timeout_ms": 0})).await.status() == Some(200)
    });
    let healing = async {
        // The poll has this round trip, and the leader's reconnection, to arrive before the session.
        client.call(Method::GET, "/livez", ()).await.response();
        cluster.network().heal();
    };
    tokio::join!(polling, healing);

    let line = eventually(DEADLINE, "the poll is written", async || {
        let mut log = lines(cluster.node(lagging)).into_iter();
        log.find(|line| line["action"] == "consume" && line["outcome"] == "ok")
    })
    .await;
    assert_eq!(line["topics"], json!([topic]));
    assert!(line["group"].is_string(), "{line}");
}

#[tokio::test]
async fn reading_and_writing_is_joined_and_written_before_the_node_ends() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_AUDIT__FILE", FILE)
        .env("SLUICE_AUDIT__INTERVAL", "1h")
        .start()
        .await;
    let client = node.client();
    let topic = topic(0).await;
    let body = json!({"group_id": unique("g"), "topics": [topic]});
    let subscribed = client.subscribe(body).await.expect(200);
    let id = subscribed.str_field("consumer_id");
    for number in 0..10 {
        let records = json!({"records": [{"value": number}, {"value": number}]});
        client.produce(&topic, &[], records).await.expect(200);
        let poll = json!({"timeout_ms": 0});
        client.consume(id, poll).await.expect(200);
    }
    assert_eq!(sum(&lines(&node), "produce", &topic, "requests"), 0);
    node.sigterm();
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0));
    let log = lines(&node);
    let actions = |action: &str| log.iter().filter(|line| line["action"] == action).count();
    assert_eq!((actions("produce"), actions("consume")), (1, 1), "{log:#?}");
    assert_eq!(sum(&log, "produce", &topic, "requests"), 10);
    assert_eq!(sum(&log, "produce", &topic, "records"), 20);
    assert_eq!(sum(&log, "consume", &topic, "requests"), 10);
}

/// Sends requests that have a line each. They need no Kafka.
async fn change_something(node: &TestNode, requests: usize) {
    let client = node.client();
    let deletes = (0..requests).map(|_| client.delete("nobody"));
    for reply in join_all(deletes).await {
        reply.expect_problem(404, "consumer_not_found");
    }
}

#[tokio::test]
async fn an_audit_log_that_nobody_reads_stops_neither_requests_nor_the_end() {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .setup(&format!("mkfifo {FILE}"))
        .env("SLUICE_AUDIT__FILE", FILE)
        .start()
        .await;
    // A pipe has capacity for 64 KiB, which is less than these lines.
    for _ in 0..3 {
        change_something(&node, 200).await;
    }
    change_something(&node, 1).await;
    node.sigterm();
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn a_full_disk_stops_nobody_and_the_missing_lines_are_reported() {
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .setup(&format!("ln -s /dev/full {FILE}"))
        .env("SLUICE_AUDIT__FILE", FILE)
        .start()
        .await;
    change_something(&node, 5).await;
    let admin = node.admin();
    eventually(DEADLINE, "the missing lines are counted", async || {
        let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
        let dropped = "sluice_audit_lines_dropped_total 5";
        metrics.text.lines().any(|line| line == dropped)
    })
    .await;
    fs::remove_file(node.folder().join(FILE)).unwrap();
    change_something(&node, 1).await;
    let log = eventually(DEADLINE, "there is a new file", async || {
        let log = lines(&node);
        (log.len() == 2).then_some(log.clone()).ok_or(log)
    })
    .await;
    assert_eq!(
        (&log[0]["action"], &log[0]["lines"]),
        (&json!("missing_lines"), &json!(5))
    );
    assert_eq!(log[1]["action"], "delete");
}

async fn metric(admin: &ApiClient, name: &str) -> Option<String> {
    let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
    let mut lines = metrics.text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(value.to_owned())
}

#[tokio::test]
async fn a_session_that_ends_because_a_right_is_lost_is_recorded() {
    let access = AccessFile::create(&[BILLING, SHOP], RULES).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .access(&access)
        .env("SLUICE_AUDIT__FILE", FILE)
        .start()
        .await;
    let topic = topic(0).await;
    let id = subscribe(&access.client(BILLING, &node.client()), &topic).await;
    let without_orders = RULES.replace("orders*", "payments");
    access.replace_rules(&without_orders).unwrap();
    let ended = eventually(DEADLINE, "the session ends", async || {
        let mut log = lines(&node).into_iter();
        log.find(|line| line["action"] == "end_session")
    })
    .await;
    assert_eq!(
        (&ended["principal"], &ended["session"]),
        (&json!("billing"), &json!(format!("{id}@billing")))
    );
    assert_eq!(ended["missing"], json!([format!("read topic {topic}")]));
}

#[tokio::test]
async fn observed_rules_serve_everybody_and_record_what_they_would_refuse() {
    let observed = format!("mode = \"observe\"\n{RULES}");
    let access = AccessFile::create(&[BILLING, SHOP], &observed).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .access(&access)
        .env("SLUICE_AUDIT__FILE", FILE)
        .env("SLUICE_AUDIT__INTERVAL", "1s")
        .start()
        .await;
    let client = node.client();
    let topic = topic(1).await;
    let shop = access.client(SHOP, &client);
    let wrong = client.clone().with_key("sluice_wrong");
    let path = format!("/messages/{topic}");
    for client in [&shop, &wrong, &client] {
        client.call(Method::GET, &path, ()).await.expect(200);
    }
    let log = eventually(DEADLINE, "the requests are recorded", async || {
        let log = lines(&node);
        let requests = sum(&log, "messages", &topic, "requests");
        (requests == 3).then_some(log).ok_or(requests)
    })
    .await;
    let line = log.iter().find(|line| line["principal"] == "shop").unwrap();
    assert_eq!(line["outcome"], "would_refuse");
    assert_eq!(line["missing"], json!([format!("read topic {topic}")]));
    let admin = access.client(BILLING, &node.admin());
    for (right, requests) in [("credential", "2"), ("read", "1")] {
        let name = "sluice_access_decisions_total";
        let name = format!("{name}{{decision=\"would_refuse\",right=\"{right}\"}}");
        assert_eq!(metric(&admin, &name).await.as_deref(), Some(requests));
    }

    let rejected = "sluice_access_file_rejected";
    assert_eq!(metric(&admin, rejected).await.as_deref(), Some("0"));
    access.replace_rules("mode = \"on\"").unwrap();
    eventually(DEADLINE, "the file is rejected", async || {
        metric(&admin, rejected).await.as_deref() == Some("1")
    })
    .await;
    access.replace_rules(RULES).unwrap();
    eventually(DEADLINE, "the new rules are in force", async || {
        let refused = shop.call(Method::GET, &path, ()).await;
        refused.code() == Some("access_denied")
    })
    .await;
    eventually(DEADLINE, "both rules are recorded", async || {
        let log = lines(&node);
        let loaded = log.iter().filter(|line| line["action"] == "load_rules");
        loaded.count() == 2
    })
    .await;
}

#[tokio::test]
async fn requests_above_an_observed_limit_are_served_and_recorded() {
    let rules = "mode = \"observe\"\n[role.billing]\nrequests = \"1/s\"";
    let access = AccessFile::create(&[BILLING], rules).unwrap();
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .access(&access)
        .env("SLUICE_AUDIT__FILE", FILE)
        .env("SLUICE_AUDIT__INTERVAL", "1s")
        .start()
        .await;
    let billing = access.client(BILLING, &node.client());
    let line = eventually(
        DEADLINE,
        "a request above the limit is recorded",
        async || {
            let asked = (0..10).map(|_| billing.call(Method::GET, "/api/whoami", ()));
            for reply in join_all(asked).await {
                reply.expect(200);
            }
            let mut log = lines(&node).into_iter();
            log.find(|line| line["outcome"] == "would_refuse")
        },
    )
    .await;
    assert_eq!(line["principal"], "billing");
    assert_eq!(line["exceeded"], json!(["requests"]));
}
