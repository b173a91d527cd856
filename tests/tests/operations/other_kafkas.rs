//! Tests the limits of managed services and other brokers, which are imitated here, and
//! `sluice kafka check`.

use std::collections::BTreeSet;

use futures::future::join_all;
use kacrab_protocol::generated::{
    ApiVersionsResponseData, FindCoordinatorResponseData, MetadataResponseData,
};
use rdkafka::consumer::{BaseConsumer, Consumer};
use reqwest::Method;
use serde_json::json;
use sluice_tests::fault_proxy::FaultProxy;
use sluice_tests::kafka::{AclOperation, ApiKey, Resource, RewritingProxy};
use sluice_tests::{TestKafka, TestNode, TestNodeBuilder, TestQueue, eventually, unique};
use tokio::time::Instant;

use crate::operations::{DEADLINE, subscribe, topic};
use crate::transactions::transaction;

async fn proxy() -> RewritingProxy {
    RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap()
}

/// Returns a proxy that offers these requests only up to these versions; -1 means not at all.
async fn proxy_with(highest: &'static [(ApiKey, i16)]) -> RewritingProxy {
    let proxy = proxy().await;
    proxy.rewrite(move |response: &mut ApiVersionsResponseData| {
        response.api_keys.retain_mut(|api| {
            let limit = highest.iter().find(|(key, _)| *key as i16 == api.api_key);
            api.max_version = limit.map_or(api.max_version, |(_, version)| *version);
            api.max_version >= 0
        });
    });
    proxy
}

/// Runs `sluice kafka check`. Returns its exit status and its lines, with single spaces.
async fn check(node: TestNodeBuilder, options: &[&str]) -> (Option<i32>, Vec<String>) {
    let command = node.subcommand("kafka").arg("check");
    let command = options.iter().fold(command, TestNodeBuilder::arg);
    let (status, output) = command.run(DEADLINE).await.unwrap();
    let compact = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
    (status.code(), output.lines().map(compact).collect())
}

#[track_caller]
fn assert_lines(lines: &[String], beginnings: &[&str]) {
    for beginning in beginnings {
        let is_there = lines.iter().any(|line| line.starts_with(beginning));
        assert!(is_there, "{beginning:?} is not in {lines:#?}");
    }
}

/// Opens sessions at once, as a takeover does, while the broker accepts 4 connections a second.
async fn open_sessions_with_few_connections(count: usize) {
    let proxy = proxy().await;
    let topic = topic(1).await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let client = node.client();
    let began = Instant::now();
    proxy.limit_connections(4);
    let reading = (0..count).map(async |_| {
        let id = unique("c");
        let spec = json!({"consumer_id": id, "group_id": id, "topics": [topic],
                          "auto_offset_reset": "earliest"});
        eventually(2 * DEADLINE, "the session reads", async || {
            client.subscribe(&spec).await.status() == Some(200) && {
                let polled = client.consume(&id, json!({})).await;
                polled.status() == Some(200) && polled.expect(200).records().len() == 1
            }
        })
        .await;
    });
    join_all(reading).await;
    // A client has up to three connections. Each is tried five times in its first second, and then
    // once a second.
    let attempts = proxy.connection_attempts();
    let seconds = began.elapsed().as_secs();
    println!("{count} sessions: {attempts} attempts in {seconds} s");
    assert!(attempts <= 3 * (count + 2) * (seconds as usize + 6));
}

#[tokio::test]
async fn clients_back_off_if_a_broker_limits_new_connections() {
    open_sessions_with_few_connections(5).await;
}

#[tokio::test]
#[ignore = "takes a minute"]
async fn many_sessions_open_although_a_broker_limits_new_connections() {
    open_sessions_with_few_connections(30).await;
}

#[tokio::test]
async fn all_clients_find_a_broker_at_its_new_address() {
    let old = proxy().await;
    let new = proxy().await;
    let topic = topic(0).await;
    let bootstrap = FaultProxy::start(&old.bootstrap()).await.unwrap();
    let node = TestNode::builder().bootstrap(&bootstrap.address().to_string());
    let node = node.start().await;
    let client = node.client();
    let id = subscribe(&client, &unique("g"), &topic).await;
    let queue = TestQueue::new(&client, &[&topic]);
    let mut old = Some(old);
    for offset in 0..2 {
        eventually(DEADLINE, "the record is written", async || {
            let body = json!({"records": [{"value": offset}]});
            client.produce(&topic, &[], body).await.status() == Some(200)
        })
        .await;
        let poll = format!("/api/consumers/{id}/consume");
        let latest = format!("/messages/{topic}");
        for (method, path, body) in [
            (Method::POST, poll, Some(json!({}))),
            (Method::GET, latest, None),
            (
                Method::POST,
                format!("{}/receive", queue.path()),
                Some(queue.receive_body(&json!({}))),
            ),
        ] {
            eventually(DEADLINE, &path, async || {
                let mut request = client.request(method.clone(), &path);
                if let Some(body) = &body {
                    request = request.json(body);
                }
                let response = client.send(request).await.response();
                let has_record = response.text.contains(&format!(r#""offset":{offset}"#));
                has_record.then_some(()).ok_or(response)
            })
            .await;
        }
        bootstrap.redirect(&new.bootstrap());
        drop(old.take());
    }
}

#[tokio::test]
async fn new_clients_start_from_known_brokers_and_a_session_without_one_says_so() {
    let proxy = proxy().await;
    let topic = topic(1).await;
    let bootstrap = FaultProxy::start(&proxy.bootstrap()).await.unwrap();
    let broker = FaultProxy::start(&proxy.bootstrap()).await.unwrap();
    let port = broker.address().port().into();
    proxy.rewrite(move |response: &mut MetadataResponseData| response.brokers[0].port = port);
    proxy.rewrite(move |response: &mut FindCoordinatorResponseData| {
        let listed = response.coordinators.iter_mut().map(|it| &mut it.port);
        let known = listed.chain([&mut response.port]).filter(|it| **it > 0);
        known.for_each(|it| *it = port);
    });
    let node = TestNode::builder().bootstrap(&bootstrap.address().to_string());
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"));
    let node = node.start().await;
    let client = node.client();
    let id = unique("c");
    let path = format!("/api/topics/{topic}");
    client.call(Method::GET, &path, ()).await.expect(200);
    bootstrap.refuse_connections().await;

    let spec = json!({"consumer_id": id, "group_id": id, "client_id": id, "topics": [topic],
                      "session_timeout_ms": 600_000});
    let records = json!({"records": [{"topic": topic, "value": 1}]});
    let queue = TestQueue::new(&client, &[&topic]);
    let latest = format!("/messages/{topic}");
    eventually(DEADLINE, "each kind of client works", async || {
        let responses = [
            client.subscribe(&spec).await,
            (client.produce(&topic, &[], json!({"records": [{"value": 1}]}))).await,
            transaction(&client, records.clone()).await,
            client.call(Method::GET, &latest, ()).await,
            (client.call(
                Method::POST,
                &format!("{}/receive", queue.path()),
                queue.receive_body(&json!({})),
            ))
            .await,
        ];
        let statuses = responses.map(|it| it.status());
        (statuses == [Some(200); 5]).then_some(()).ok_or(statuses)
    })
    .await;

    let poll = async || client.consume(&id, json!({"timeout_ms": 100})).await;
    broker.cut_client(&id).await;
    eventually(DEADLINE, "the session says so", async || {
        poll().await.code() == Some("kafka_unavailable")
    })
    .await;
    client.call(Method::GET, &path, ()).await.expect(200);
    broker.heal().await;
    eventually(DEADLINE, "the session is back", async || {
        poll().await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
async fn a_session_that_kafka_does_not_admit_gets_the_reason() {
    let kafka = TestKafka::builder().property("group.max.size", 1);
    let kafka = kafka.start().await;
    let topic = unique("orders");
    let group = unique("g");
    kafka.create_topic(&topic, 2).await.unwrap();
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let first = subscribe(&client, &group, &topic).await;
    let spec = json!({"group_id": group, "topics": [topic]});
    let refused = client.subscribe(&spec).await;
    let refused = refused.expect_problem(409, "group_join_refused");
    let detail = refused.str_field("detail");
    assert!(detail.contains("GroupMaxSizeReached"), "{detail}");
    node.wait_for_log("GroupMaxSizeReached").await;
    client.delete(&first).await.expect(204);
    eventually(DEADLINE, "the group has capacity", async || {
        client.subscribe(&spec).await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
async fn a_kafka_without_idempotent_producers_is_named() {
    let proxy = proxy_with(&[(ApiKey::InitProducerId, -1)]).await;
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let topic = topic(0).await;
    let node = node.start().await;
    let body = json!({"records": [{"value": 1}]});
    let refused = node.client().produce(&topic, &[], body).await;
    let refused = refused.expect_problem(501, "kafka_feature_missing");
    assert!(refused.str_field("detail").contains("idempotent producers"));
}

#[tokio::test]
async fn missing_transactions_and_static_members_are_named() {
    let proxy = proxy_with(&[(ApiKey::EndTxn, -1), (ApiKey::JoinGroup, 4)]).await;
    let builder = || TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = builder().start().await;
    let topic = topic(0).await;
    let client = node.client();
    node.wait_for_log("static members (KIP-345)").await;
    let records = json!({"records": [{"topic": topic, "value": 1}]});
    let refused = transaction(&client, records).await;
    let refused = refused.expect_problem(501, "kafka_feature_missing");
    assert!(refused.str_field("detail").contains("transactions"));

    let (status, lines) = check(builder(), &[]).await;
    let expected = [
        "brokers ok",
        "produce ok",
        "produce not checked the ACLs of topics",
        "sessions ok",
        "takeover missing static members",
        "transactions missing transactions",
        "writers missing transactions",
        "keys missing transactions",
        "queues ok",
    ];
    assert_lines(&lines, &expected);
    assert_eq!(status, Some(1));
}

#[tokio::test]
async fn the_check_names_missing_acls_and_settings_and_changes_nothing() {
    let kafka = TestKafka::builder().sasl();
    let kafka = kafka.property("transaction.state.log.replication.factor", 3);
    let kafka = kafka.start().await;
    kafka.create_topic("orders", 1).await.unwrap();
    let read = [AclOperation::Read];
    let orders = Resource::Topic("orders");
    kafka.allow("alice", &read, orders).await.unwrap();
    let check_as = async |user: &str, password: &str| {
        let config = format!(
            "[kafka.properties]\nsecurity.protocol = 'sasl_plaintext'\nsasl.mechanisms = 'PLAIN'\n\
             sasl.username = '{user}'\nsasl.password = '{password}'"
        );
        let node = TestNode::builder().bootstrap(&kafka.sasl_bootstrap());
        let options = ["--topic=orders", "--group=billing", "--queue=jobs"];
        check(node.config(&config), &options).await
    };

    let client: BaseConsumer = kafka.client_config().create().unwrap();
    let other_topics = || -> BTreeSet<String> {
        let metadata = client.fetch_metadata(None, DEADLINE).unwrap();
        let names = metadata.topics().iter().map(|it| it.name().to_owned());
        // The clients of the harness make Kafka create the topic for offsets, at any time.
        let is_other = |name: &String| name != "orders" && name != "__consumer_offsets";
        names.filter(is_other).collect()
    };
    let topics_before = other_topics();

    let (status, lines) = check_as("admin", "admin-secret").await;
    let replicas =
        "missing the broker setting transaction.state.log.replication.factor of at most 1, not 3";
    let expected = [
        "FEATURE RESULT DETAIL",
        "brokers ok",
        "produce ok",
        "sessions ok",
        "takeover ok",
        &format!("transactions {replicas}"),
        &format!("writers {replicas}"),
        &format!("keys {replicas}"),
        "queues ok",
    ];
    assert_eq!(lines, expected);
    assert_eq!(status, Some(1));
    let log = "__sluice-deliveries-jobs-a8936dc5";

    let (_, lines) = check_as("alice", "alice-secret").await;
    let expected = [
        "sessions not checked the broker settings",
        "produce missing the ACL Write on the topic orders",
        "sessions missing the ACL Read on the group billing",
        "transactions missing the ACL Write on the transactional id sluice:node:",
        "writers missing the ACL Read on the group sluice:writer:",
        "writers missing the right to create __sluice-writers",
        "keys missing the ACL Write on the transactional id sluice:keys:",
        "keys missing the ACL AlterConfigs on the topic __sluice-keys",
        "keys missing the right to create __sluice-keys",
        "queues missing the ACL Read on the group jobs",
        &format!("queues missing the ACL Delete on the topic {log}"),
    ];
    assert_lines(&lines, &expected);
    let is_wrong = |line: &String| line.contains("Read on the topic orders");
    assert!(!lines.iter().any(is_wrong), "{lines:#?}");

    let (status, lines) = check_as("alice", "wrong").await;
    assert_lines(&lines, &["kafka refuses access"]);
    assert_eq!(status, Some(69));
    assert_eq!(&other_topics() - &topics_before, BTreeSet::new());
}

#[tokio::test]
async fn internal_topics_have_the_configured_prefix_and_are_hidden() {
    let kafka = TestKafka::shared().await;
    let topic = topic(1).await;
    let prefix = format!("own-{}.", std::process::id());
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_KAFKA__INTERNAL_TOPIC_PREFIX", &prefix);
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", &prefix);
    let node = node.start().await;
    let client = node.client();
    let queue = TestQueue::new(&client, &[&topic]);
    let messages = queue.receive_count(1, json!({})).await;
    queue.finish("release", &messages, json!({})).await;
    assert_eq!(queue.receive_count(1, json!({})).await[0].delivery_count, 2);
    let numbered = json!({"writer": "w", "sequence": 1, "records": [{"topic": topic, "value": 1}]});
    transaction(&client, numbered).await.expect(200);

    let admin: BaseConsumer = kafka.client_config().create().unwrap();
    let metadata = admin.fetch_metadata(None, DEADLINE).unwrap();
    let names = metadata.topics().iter().map(|it| it.name().to_owned());
    let own: Vec<_> = names.filter(|name| name.starts_with(&prefix)).collect();
    assert_eq!(own.len(), 2, "{own:?}");
    let listed = client.call(Method::GET, "/topics", ()).await.expect(200);
    assert!(!listed.text.contains(&prefix));
    for name in own {
        let body = json!({"records": [{"value": 1}]});
        let refused = client.produce(&name, &[], body).await;
        refused.expect_problem(404, "topic_not_found");
    }
}
