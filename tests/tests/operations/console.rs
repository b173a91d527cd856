//! Tests the data of the console: live sessions, events, groups, queues and rates. `tests/checks/check-console`
//! tests the page.

use std::collections::HashMap;

use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, ApiClient, EventReader, NativeMember, TestCluster, TestKafka, TestNode, TestQueue,
    eventually, unique,
};
use sluice_types::{Clock, SystemClock};

use super::commands::Shell;
use super::{DEADLINE, node, subscribe, topic};

const RULES: &str = r#"
[role.app]
read = ["*"]
groups = ["*"]
[role.twin]
read = ["*"]
groups = ["*"]
[role.operator]
admin = "write"
"#;

/// Gets a path until its response meets a condition, and returns the response.
async fn wait_for(admin: &ApiClient, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(DEADLINE, path, async || {
        let response = admin.call(Method::GET, path, ()).await.response().json;
        if condition(&response) {
            Ok(response)
        } else {
            Err(response)
        }
    })
    .await
}

async fn run_sessions(url: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let command = TestNode::builder()
        .subcommand("sessions")
        .arg("--url")
        .arg(url);
    let command = arguments
        .iter()
        .fold(command, |command, it| command.arg(*it));
    let (status, printed) = command.run(DEADLINE).await.unwrap();
    (status.code(), printed)
}

#[tokio::test]
async fn an_operator_ends_any_session_and_the_reason_outlives_its_owner() {
    let access = AccessFile::create(&["app", "twin", "operator"], RULES).unwrap();
    let cluster = TestCluster::builder(TestKafka::shared().await.bootstrap());
    let cluster = cluster.access(&access).start().await;
    let client = |name, number| access.client(name, &cluster.client(number));
    let admin = |number| access.client("operator", &cluster.node(number).admin());
    let topic = topic(5).await;
    let mut sessions = Vec::new();
    // Of four sessions, two have the same owner.
    let (ended, kept, owner) = loop {
        let id = subscribe(&client("app", 0), &unique("g"), &topic).await;
        let described = client("app", 0).describe(&id).await.expect(200);
        let owner = cluster.node_number(described.str_field("owner")).unwrap();
        if let Some((other, _)) = sessions.iter().find(|(_, known)| *known == owner) {
            break (id, String::clone(other), owner);
        }
        sessions.push((id, owner));
    };
    let entry = (owner + 1) % 3;
    let third = (owner + 2) % 3;
    let path = format!("/api/consumers/{ended}/details");
    let polled = client("app", entry)
        .consume(&ended, json!({"max_records": 2}))
        .await;
    polled.expect(200);
    let seen = wait_for(&admin(third), &path, |it| {
        it["partitions"][0]["position"] == 2
    })
    .await;
    let live = &seen["consumer"]["live"];
    assert_eq!(live["client_address"], "127.0.0.1");
    assert_eq!(
        (&live["lag_records"], &seen["requests"][0]["records"]),
        (&json!(5), &json!(2))
    );

    // One node measures the lag of groups for all.
    let mut times = HashMap::new();
    eventually(DEADLINE, "two nodes have one measurement", async || {
        let mut is_shared = false;
        for node in 0..3 {
            let groups = admin(node).call(Method::GET, "/api/groups", ()).await;
            if let Some(time) = groups.expect(200)["measured_at"].as_i64() {
                is_shared |= *times.entry(time).or_insert(node) != node;
            }
        }
        is_shared
    })
    .await;

    let stream = admin(third).request(Method::GET, "/api/events/stream?kind=ended");
    let mut stream = EventReader::open(stream).await;
    let end = format!("/api/consumers/{ended}/end");
    admin(entry).call(Method::POST, &end, ()).await.expect(204);
    let event = stream.next().await.unwrap().data;
    assert_eq!(event["consumer_id"], format!("{ended}@app"));

    // A silent node leaves only the state of its own sessions unknown.
    cluster.freeze(owner);
    let list = format!("/api/consumers?search={kept}");
    let silent = wait_for(&admin(entry), &list, |it| it["silent_nodes"] != json!([])).await;
    assert_eq!(silent["consumers"][0]["live"], Value::Null);
    cluster.kill(owner).await;
    // It is enough that one other node has copied the event.
    wait_for(&admin(entry), &path, |it| {
        it["events"][0]["kind"] == "ended"
    })
    .await;
    let events = format!("/api/events?consumer_id={kept}&kind=taken_over");
    wait_for(&admin(third), &events, |it| {
        it["events"][0]["reason"] == "owner_lost"
    })
    .await;

    // The new process has all that it knows from the other nodes.
    cluster.restart(owner).await;
    let seen = wait_for(&admin(owner), &path, |it| {
        it["events"][0]["kind"] == "ended"
    })
    .await;
    assert_eq!(seen["consumer"], Value::Null);
    let own = client("app", owner).consume(&ended, json!({})).await;
    let own = own.expect_problem(404, "consumer_not_found");
    assert_eq!(own["reason"], "operator");
    let foreign = client("twin", owner).consume(&ended, json!({})).await;
    let unknown = client("twin", owner).consume("nothing", json!({})).await;
    assert_eq!(foreign.expect(404).text, unknown.expect(404).text);
}

#[tokio::test]
async fn a_group_has_lag_while_it_does_not_commit_and_after_its_session_has_expired() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let client = node.client();
    let admin = node.admin();
    let topic = topic(50).await;
    let group = unique("g");
    let body = json!({
        "consumer_id": "short", "group_id": group, "topics": [topic],
        "auto_offset_reset": "earliest", "session_timeout_ms": 5_000,
    });
    client.subscribe(body).await.expect(200);
    let polled = client.consume("short", json!({})).await;
    assert!(!polled.expect(200).records().is_empty());
    let wait_for_metrics = async |lag: u32, expired: u32| {
        let lines = [
            format!("sluice_group_lag_records{{group=\"{group}\",topic=\"{topic}\"}} {lag}\n"),
            format!("sluice_sessions_expired_total {expired}\n"),
        ];
        eventually(DEADLINE, &lines.concat(), async || {
            let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
            lines.iter().all(|line| metrics.text.contains(line))
        })
        .await;
    };
    wait_for_metrics(50, 1).await;
    TestKafka::shared()
        .await
        .fill(&topic, 20, 10)
        .await
        .unwrap();
    wait_for_metrics(70, 1).await;
    let groups = wait_for(&admin, "/api/groups", |it| {
        it["groups"][0]["lag_records"] == 70
    })
    .await;
    assert_eq!(groups["groups"][0]["sessions"], 0);
    wait_for(&admin, "/api/rates", |it| {
        let mut samples = it["samples"].as_array().unwrap().iter();
        samples.any(|sample| sample["records_out"].as_f64() > Some(0.0))
    })
    .await;

    let gone = client.commit("short", ()).await;
    assert_eq!(gone.expect(404)["reason"], "session_timeout");
    let (code, printed) = run_sessions(&node.admin_url(), &["short"]).await;
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("No request came for 5 s"), "{printed}");
    assert_eq!(run_sessions(&node.admin_url(), &["never"]).await.0, Some(1));
}

#[tokio::test]
async fn a_lag_has_the_age_of_records_that_were_written_before_the_node_saw_their_topic() {
    const AGE_MS: i64 = 27 * 60_000;
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let group = unique("g");
    let settings = [("compression.type", "zstd")];
    kafka.create_topic_with(&topic, 3, &settings).await.unwrap();
    let written_at = SystemClock.now().as_millis() - AGE_MS;
    // Of the two large batches, Kafka returns only one at a time. Random digits compress little.
    let large = String::from_iter((0..20_000_u64).map(|it| (it.pow(4) % 999_983).to_string()));
    let record = |partition| TestRecord::value(large.clone()).partition(partition);
    let old = [0, 1, 2].map(|partition| record(partition).timestamp(written_at));
    let writing = kafka.produce_in_transaction(&topic, old, true);
    writing.await.unwrap();
    // Only the marker of the transaction is left in the last partition.
    kafka.commit(&group, &topic, [(2, 1)]).await.unwrap();

    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let admin = node.admin();
    let body = json!({
        "group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
        "session_timeout_ms": 600_000,
    });
    node.client().subscribe(body).await.expect(200);
    let is_old = |lag_ms: &Value| (AGE_MS..2 * AGE_MS).contains(&lag_ms.as_i64().unwrap_or(0));
    wait_for(&admin, &format!("/api/groups/{group}"), |it| {
        let lag_ms = |partition: usize| &it["partitions"][partition]["lag_ms"];
        is_old(lag_ms(0)) && is_old(lag_ms(1)) && *lag_ms(2) == 0
    })
    .await;
    wait_for(&admin, "/api/consumers", |it| {
        is_old(&it["consumers"][0]["live"]["lag_ms"])
    })
    .await;
    wait_for(&admin, "/api/groups", |it| {
        is_old(&it["groups"][0]["lag_ms"])
    })
    .await;
    let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
    let series = format!("sluice_group_lag_seconds{{group=\"{group}\",topic=\"{topic}\"}} ");
    let seconds = metrics.text.lines().find_map(|it| it.strip_prefix(&series));
    let seconds: f64 = seconds.unwrap().parse().unwrap();
    assert!(is_old(&json!(1_000 * seconds as i64)), "{seconds}");

    // Nobody is notified of a group that was only tried.
    kafka.fill(&topic, 2_000, 10).await.unwrap();
    let listed = admin
        .call(Method::GET, "/api/consumers", ())
        .await
        .expect(200);
    let id = listed["consumers"][0]["consumer_id"].as_str().unwrap();
    let end = format!("/api/consumers/{id}/end");
    admin.call(Method::POST, &end, ()).await.expect(204);
    let found = eventually(DEADLINE, "the group has a large lag", async || {
        let listed = admin.call(Method::GET, "/api/alerts", ()).await.expect(200);
        let mut alerts = listed["alerts"].as_array().unwrap().iter();
        let found = alerts.find(|it| it["detail"].to_string().contains("a lag of 2,005"));
        found.cloned()
    })
    .await;
    assert_eq!(found["kind"], "no_sessions");
    assert_eq!(found["severity"], "info");

    // A queue that takes the group over needs no sessions.
    let queue = format!("/api/queues/{group}");
    let start = json!({"group": group, "offsets": {&topic: {"0": 0, "1": 0}}});
    let takeover = json!({"topics": [topic], "start": start});
    let created = node.client().call(Method::PUT, &queue, takeover).await;
    created.expect(200);
    eventually(DEADLINE, "the group has no alert", async || {
        let listed = admin.call(Method::GET, "/api/alerts", ()).await.expect(200);
        let mut alerts = listed["alerts"].as_array().unwrap().iter();
        !alerts.any(|it| it["kind"] == "no_sessions" && it["detail"] == found["detail"])
    })
    .await;
}

#[tokio::test]
async fn a_session_behind_an_open_transaction_is_reported_until_that_ends() {
    let node = node().await;
    let topic = topic(0).await;
    let mut config = TestKafka::shared().await.client_config();
    let transactional_id = unique("open");
    config.set("transactional.id", &transactional_id);
    config.set("transaction.timeout.ms", "300000");
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(DEADLINE).unwrap();
    producer.begin_transaction().unwrap();
    let record = BaseRecord::<(), str>::to(&topic).payload("held back");
    assert!(producer.send(record).is_ok());
    producer.flush(DEADLINE).unwrap();
    let client = node.client();
    let admin = node.admin();
    let id = subscribe(&client, &unique("g"), &topic).await;
    let path = format!("/api/consumers/{id}/details");
    let diagnosis = |it: &Value| it["consumer"]["live"]["diagnosis"].clone();
    // Polls that do not wait are the harder case.
    let seen = eventually(3 * DEADLINE, "the session is blocked", async || {
        let polled = client.consume(&id, json!({"timeout_ms": 0})).await;
        assert_eq!(polled.expect(200)["records"], json!([]));
        let seen = diagnosis(&admin.call(Method::GET, &path, ()).await.expect(200).json);
        (seen["cause"] == "open_transaction").then_some(seen)
    })
    .await;
    assert!(seen.to_string().contains(&topic));
    let shell = Shell(node, None);
    let named = format!("A transaction of the producer {transactional_id} has been open");
    shell.wait_for("status", &named).await;
    let show = format!("topics show {topic}");
    let held = format!(" 1 {transactional_id}");
    assert!(shell.expect(&show, 0, &held).await.contains("retention.ms"));
    producer.commit_transaction(DEADLINE).unwrap();
    let polled = client.consume(&id, json!({})).await;
    assert_eq!(polled.expect(200)["records"][0]["offset"], 0);
    wait_for(&admin, &path, |it| {
        diagnosis(it)["cause"] != "open_transaction"
    })
    .await;
}

#[tokio::test]
async fn a_group_shows_its_sessions_and_its_native_members() {
    let kafka = TestKafka::shared().await;
    let node = node().await;
    let topic = unique("orders");
    let group = unique("a/b %2F+");
    kafka.create_topic(&topic, 2).await.unwrap();
    let _native = NativeMember::join(kafka, &group, &topic, "cooperative-sticky");
    let id = subscribe(&node.client(), &group, &topic).await;
    let encoded = group
        .replace('%', "%25")
        .replace('/', "%2F")
        .replace('+', "%2B");
    let seen = wait_for(&node.admin(), &format!("/api/groups/{encoded}"), |it| {
        let members = it["members"].as_array().into_iter().flatten();
        members
            .filter(|member| member["assignment"][&topic].is_array())
            .count()
            == 2
    })
    .await;
    let members = seen["members"].as_array().unwrap().iter();
    let sessions: Vec<_> = members
        .filter_map(|it| it["consumer_id"].as_str())
        .collect();
    assert_eq!(sessions, [&id]);
    assert_eq!(seen["partitions"].as_array().unwrap().len(), 2);
    let unknown = node
        .admin()
        .call(Method::GET, "/api/groups/never", ())
        .await;
    assert_eq!(unknown.expect(200)["members"], json!([]));
}

#[tokio::test]
async fn sessions_are_filtered_sorted_and_paged_and_queues_are_listed() {
    let node = node().await;
    let client = node.client();
    let admin = node.admin();
    let group = unique("g");
    let mut sessions = Vec::new();
    for (number, records) in [2, 9, 5].into_iter().enumerate() {
        let topic = topic(records).await;
        sessions.push((
            subscribe(&client, &format!("{group}.{number}"), &topic).await,
            topic,
        ));
    }
    let path = format!("/api/consumers?search={group}&sort=lag_records&limit=1&page=2");
    let page = wait_for(&admin, &path, |it| {
        it["consumers"][0]["live"]["lag_records"] == 5
    })
    .await;
    assert_eq!(
        (&page["total"], &page["next_cursor"]),
        (&json!(3), &Value::Null)
    );
    let (id, topic) = &sessions[1];
    let of_topic = admin.list_sessions(&[("topic", topic)]).await.expect(200);
    assert_eq!(of_topic["consumers"][0]["consumer_id"], *id);
    assert_eq!(of_topic["total"], 1);

    let url = node.admin_url();
    assert_eq!(run_sessions(&url, &[id, "--end"]).await.0, Some(0));
    let (_, printed) = run_sessions(&url, &["--search", &group]).await;
    assert!(
        printed.contains(&sessions[0].0) && printed.contains("2 of 2 sessions"),
        "{printed}"
    );

    let queue = TestQueue::new(&client, &[topic]);
    queue
        .receive_count(1, json!({"visibility_ms": 600_000}))
        .await;
    wait_for(&admin, "/api/queues", |it| {
        let mut queues = it["queues"].as_array().unwrap().iter();
        queues.any(|it| {
            it["queue"] == queue.name()
                && it["depth"] == 9
                && it["oldest_in_flight"]["in_flight_ms"].is_u64()
        })
    })
    .await;
}

#[tokio::test]
async fn the_demo_has_sessions_and_groups_to_look_at() {
    let node = TestNode::builder()
        .subcommand("dev")
        .arg("--demo")
        .start()
        .await;
    let admin = node.admin();
    node.wait_for_log(&format!("{}/console", node.admin_url()))
        .await;
    wait_for(&admin, "/api/consumers", |it| it["total"] == 4).await;
    wait_for(&admin, "/api/groups/reports", |it| {
        let mut partitions = it["partitions"].as_array().into_iter().flatten();
        partitions.any(|it| it["committed"].is_u64() && it["lag_records"].as_u64() > Some(0))
    })
    .await;
    wait_for(&admin, "/api/rates", |it| {
        let mut samples = it["samples"].as_array().into_iter().flatten();
        samples.any(|it| it["records_in"].as_f64() > Some(0.0))
    })
    .await;
}

#[tokio::test]
async fn an_admin_port_that_others_reach_serves_only_metrics_unless_more_is_configured() {
    let kafka = TestKafka::shared().await;
    let topic = topic(1).await;
    for (is_open, has_records) in [(false, false), (true, false), (false, true)] {
        let status = if has_records { 200 } else { 403 };
        let node = TestNode::builder()
            .kafka(kafka)
            .env("SLUICE_ADMIN__BIND", "0.0.0.0:0")
            .env("SLUICE_ADMIN__OPEN", is_open)
            .env("SLUICE_ADMIN__ANYONE_USES_RECORDS", has_records)
            .start()
            .await;
        let admin = node.admin();
        let records = json!({"records": [{"value": 1}]});
        let read = format!("/messages/{topic}");
        let write = format!("/api/topics/{topic}/produce");
        admin.call(Method::GET, &read, ()).await.expect(status);
        admin
            .call(Method::POST, &write, &records)
            .await
            .expect(status);
        let reset = format!("/api/groups/{}/reset-offsets", unique("g"));
        let offsets = json!({"offsets": {&topic: {"0": 1}}, "create": true});
        let response = admin.call(Method::POST, &reset, offsets).await;
        response.expect(status);
        for path in ["/api/whoami", "/metrics", "/livez"] {
            admin.call(Method::GET, path, ()).await.expect(200);
        }
        let listed = admin.call(Method::GET, "/api/consumers", ()).await;
        let drained = admin.post_node_action("nobody", "drain").await;
        if is_open || has_records {
            listed.expect(200);
            drained.expect(404);
        } else {
            listed.expect_problem(403, "access_denied");
            let refused = drained.expect_problem(403, "access_denied");
            assert!(refused.text.contains("admin.open"), "{}", refused.text);
        }
    }
}

#[tokio::test]
async fn the_filter_of_a_role_applies_on_the_admin_port() {
    let rules = "[role.alice]\nadmin = 'read'\nread_where = [{ topics = ['*'], key = '{name}' }]";
    let access = AccessFile::create(&["alice"], rules).unwrap();
    let kafka = TestKafka::shared().await;
    let topic = topic(0).await;
    let records = [("bob", "foreign"), ("alice", "hers")];
    let records = records.map(|(key, value)| TestRecord::value(value).key(key));
    kafka.produce(&topic, records).await.unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let alice = access
        .client("alice", &node.admin())
        .ending_streams_at("hers");
    for path in [
        format!("/messages/{topic}"),
        format!("/api/topics/{topic}/stream?last=50"),
    ] {
        let text = alice.call(Method::GET, &path, ()).await.expect(200).text;
        assert!(text.contains("hers") && !text.contains("foreign"), "{text}");
    }
}

#[tokio::test]
async fn streams_of_the_admin_port_end_with_the_admin_right() {
    let rules = |admin| format!("[role.alice]\nadmin = '{admin}'\nread = ['*']");
    let access = AccessFile::create(&["alice"], &rules("read")).unwrap();
    let kafka = TestKafka::shared().await;
    let topic = topic(0).await;
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let alice = access.client("alice", &node.admin());
    let open = async |path: &str| EventReader::open(alice.request(Method::GET, path)).await;
    let streams = [
        open("/api/events/stream").await,
        open(&format!("/api/topics/{topic}/stream")).await,
    ];
    access.replace_rules(&rules("metrics")).unwrap();
    for stream in streams {
        assert_eq!(stream.last().await.data["code"], "access_denied");
    }
}
