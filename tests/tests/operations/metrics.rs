//! Tests `/metrics`: the format and the values.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, TestNode, TestQueue, eventually, unique};

use crate::operations::{DEADLINE, subscribe, topic};

/// Metrics in the text format of Prometheus, parsed strictly.
#[derive(Debug, Default)]
struct Metrics {
    types: BTreeMap<String, String>,
    helps: BTreeSet<String>,
    /// The values by name, including the labels as they are in the text.
    samples: BTreeMap<String, f64>,
}

impl Metrics {
    #[track_caller]
    fn parse(text: &str) -> Self {
        let mut metrics = Self::default();
        assert!(text.ends_with('\n'), "the last line has a line end");
        for line in text.lines() {
            if let Some(help) = line.strip_prefix("# HELP ") {
                let (name, text) = help.split_once(' ').expect("a help has a text");
                assert!(!text.is_empty() && !text.ends_with('.'), "{line}");
                assert!(metrics.helps.insert(name.to_owned()), "twice: {line}");
            } else if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) = kind.split_once(' ').expect("a type has a name");
                let known = ["counter", "gauge", "histogram"];
                assert!(known.contains(&kind), "{line}");
                let before = metrics.types.insert(name.to_owned(), kind.to_owned());
                assert_eq!(before, None, "twice: {line}");
            } else {
                let (name, value) = line.rsplit_once(' ').expect("a sample has a value");
                let value: f64 = value.parse().expect("a value is a number");
                metrics.check_name(name);
                let before = metrics.samples.insert(name.to_owned(), value);
                assert_eq!(before, None, "twice: {line}");
            }
        }
        metrics
    }

    /// Checks that a sample has a description above it, and that its name follows the conventions.
    #[track_caller]
    fn check_name(&self, sample: &str) {
        let (name, labels) = sample.split_once('{').unwrap_or((sample, "}"));
        assert!(labels.ends_with('}'), "{sample}");
        assert!(
            !labels.contains("consumer_id"),
            "a label with unlimited values: {sample}"
        );
        let family = ["_bucket", "_sum", "_count"]
            .iter()
            .filter_map(|suffix| name.strip_suffix(suffix))
            .find(|base| {
                self.types
                    .get(*base)
                    .is_some_and(|kind| kind == "histogram")
            })
            .unwrap_or(name);
        // The standard process metrics of Prometheus clients do not have our prefix.
        let has_owner = family.starts_with("sluice_") || family.starts_with("process_");
        assert!(has_owner, "{sample}");
        let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        assert!(family.chars().all(legal), "{sample}");
        assert!(self.helps.contains(family), "{sample} has no help");
        let kind = self
            .types
            .get(family)
            .expect("the type is above the sample");
        assert_eq!(
            kind == "counter",
            family.ends_with("_total"),
            "{sample}: {kind}"
        );
    }

    fn value(&self, name: &str) -> f64 {
        self.samples.get(name).copied().unwrap_or(0.0)
    }
}

async fn metrics(node: &TestNode) -> Metrics {
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    let response = response.expect(200);
    let kind = response.header("content-type");
    assert_eq!(kind, Some("text/plain; version=0.0.4; charset=utf-8"));
    Metrics::parse(&response.text)
}

#[tokio::test]
async fn what_sessions_do_is_counted() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let client = node.client();
    let topic = topic(10).await;
    let group = unique("g");
    assert_eq!(metrics(&node).await.value("sluice_sessions"), 0.0);

    let id = subscribe(&client, &group, &topic).await;
    let polled = client.consume(&id, json!({"timeout_ms": 30_000, "max_records": 4}));
    assert_eq!(polled.await.expect(200).records().len(), 4);
    client.commit(&id, ()).await.expect(200);
    let end = client.seek(&id, json!({"topic": topic, "offset": "latest"}));
    end.await.expect(200);
    client
        .consume(&id, json!({"timeout_ms": 0}))
        .await
        .expect(200);
    let back = client.seek(&id, json!({"topic": topic, "partition": 0, "offset": 3}));
    back.await.expect(200);

    let lag = format!("sluice_group_lag_records{{group=\"{group}\",topic=\"{topic}\"}}");
    let seen = eventually(DEADLINE, "the lag is reported", async || {
        let seen = metrics(&node).await;
        let reported = seen.value(&lag);
        (reported == 6.0).then_some(seen).ok_or(reported)
    })
    .await;
    for (name, expected) in [
        ("sluice_sessions", 1.0),
        ("sluice_sessions_joining", 0.0),
        ("sluice_session_polls_total{outcome=\"records\"}", 1.0),
        ("sluice_session_polls_total{outcome=\"empty\"}", 1.0),
        ("sluice_session_poll_wait_seconds_count", 2.0),
        ("sluice_session_records_total", 4.0),
        ("sluice_session_rebalances_total", 1.0),
        (
            "sluice_session_commits_total{kind=\"client\",outcome=\"ok\"}",
            1.0,
        ),
        ("sluice_kafka_consumers_closing", 0.0),
        ("sluice_kafka_consumers_abandoned_total", 0.0),
        ("sluice_http_in_flight_requests", 1.0),
        (
            "sluice_http_requests_total{code=\"ok\",method=\"POST\",\
             route=\"/api/consumers/{id}/consume\",status=\"200\"}",
            2.0,
        ),
        (
            "sluice_http_request_duration_seconds_count{method=\"POST\",\
             route=\"/api/consumers/{id}/seek\"}",
            2.0,
        ),
    ] {
        let known = seen.samples.contains_key(name);
        assert!(known, "{name} is not among {:?}", seen.samples.keys());
        assert_eq!(seen.value(name), expected, "{name}");
    }
    let bytes = seen.value("sluice_session_record_bytes_total");
    assert!((4.0..1000.0).contains(&bytes), "{bytes}");

    client.delete(&id).await.expect(204);
    eventually(DEADLINE, "no metric of the session is left", async || {
        let seen = metrics(&node).await;
        let gone = seen.value("sluice_sessions") == 0.0;
        let closed = seen.value("sluice_kafka_consumers_closing") == 0.0;
        (gone && closed).then_some(()).ok_or(seen)
    })
    .await;
}

/// The depth needs no worker.
#[tokio::test]
async fn the_depth_and_the_deliveries_of_a_queue_are_reported() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    let node = node.start().await;
    let queue = TestQueue::new(&node.client(), &[&topic(7).await]);
    queue.configure(json!({})).await.expect(200);
    let depth = format!("sluice_queue_depth_messages{{queue=\"{}\"}}", queue.name());
    eventually(DEADLINE, "the depth is reported", async || {
        let seen = metrics(&node).await.value(&depth);
        (seen == 7.0).then_some(()).ok_or(seen)
    })
    .await;

    let messages = queue.receive_count(3, json!({})).await;
    queue.ack(&messages[..2]).await;
    queue.finish("release", &messages[2..], json!({})).await;
    let name = queue.name();
    for (result, count) in [("finished", 2.0), ("failed", 1.0)] {
        let series =
            format!(r#"sluice_queue_deliveries_total{{queue="{name}",result="{result}"}}"#);
        eventually(DEADLINE, &series, async || {
            let seen = metrics(&node).await.value(&series);
            (seen == count).then_some(()).ok_or(seen)
        })
        .await;
    }
}

#[tokio::test]
async fn errors_are_counted_by_code_and_never_by_path() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    for number in 0..20 {
        client.describe(&unique("c")).await.expect(404);
        let odd = format!("/{}?x={number}", unique("nowhere"));
        client.call(Method::GET, &odd, ()).await.expect(404);
        let method: Method = format!("M{number}").parse().unwrap();
        client.call(method, "/livez", ()).await.expect(405);
    }
    let seen = metrics(&node).await;
    for (labels, expected) in [
        (
            "code=\"consumer_not_found\",method=\"GET\",route=\"/api/consumers/{id}\",\
             status=\"404\"",
            20.0,
        ),
        (
            "code=\"route_not_found\",method=\"GET\",route=\"unmatched\",status=\"404\"",
            20.0,
        ),
        (
            "code=\"method_not_allowed\",method=\"other\",route=\"/livez\",status=\"405\"",
            20.0,
        ),
    ] {
        let name = format!("sluice_http_requests_total{{{labels}}}");
        assert_eq!(seen.value(&name), expected, "{name} in {:?}", seen.samples);
    }
}

/// Prometheus does not see an increase if a series starts with 1.
#[tokio::test]
async fn counters_that_alerts_use_exist_from_the_start() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let seen = metrics(&node).await;
    for name in [
        "sluice_http_internal_errors_total{code=\"internal\"}",
        "sluice_http_internal_errors_total{code=\"session_failed\"}",
        "sluice_session_failures_total{reason=\"failed\"}",
        "sluice_session_failures_total{reason=\"fenced\"}",
        "sluice_session_failures_total{reason=\"lease_lost\"}",
        "sluice_session_failures_total{reason=\"panicked\"}",
        "sluice_producer_replaced_total",
    ] {
        let count = seen.samples.get(name).copied();
        assert_eq!(count, Some(0.0), "{name} in {:?}", seen.samples);
    }
}

#[tokio::test]
async fn whether_kafka_is_reachable_is_reported_without_any_request() {
    let away = "kafka cannot be reached";
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    node.wait_for_log(away).await;
    let log = node.log();
    let reported: Vec<&str> = log.lines().filter(|line| line.contains(away)).collect();
    assert_eq!(reported.len(), 1, "{reported:?}");
    for part in [
        "WARN",
        "127.0.0.1:1",
        "Connection refused",
        "hint",
        "kafka.bootstrap_servers",
    ] {
        assert!(reported[0].contains(part), "{part} in {}", reported[0]);
    }
    let seen = metrics(&node).await.samples["sluice_kafka_reachable"];
    assert_eq!(seen, 0.0);

    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .start()
        .await;
    eventually(DEADLINE, "kafka is reachable", async || {
        let seen = metrics(&node).await.samples["sluice_kafka_reachable"];
        (seen == 1.0).then_some(()).ok_or(seen)
    })
    .await;
}

/// The metrics that only a node of a cluster has.
const CLUSTER_METRICS: [&str; 18] = [
    "sluice_raft_term",
    "sluice_raft_is_leader",
    "sluice_raft_has_leader",
    "sluice_raft_last_log_index",
    "sluice_raft_applied_index",
    "sluice_raft_snapshot_index",
    "sluice_raft_members",
    "sluice_raft_quorum_age_seconds",
    "sluice_raft_leader_changes_total",
    "sluice_raft_snapshots_total",
    "sluice_raft_proposals_failed_total",
    "sluice_cluster_nodes",
    "sluice_cluster_lease_remaining_seconds",
    "sluice_cluster_deaths_total",
    "sluice_cluster_failover_seconds",
    "sluice_cluster_handover_seconds",
    "sluice_cluster_sessions_moved_total",
    "sluice_registry_sessions",
];

#[tokio::test]
async fn every_node_has_the_cluster_metrics() {
    let cluster = TestCluster::builder("127.0.0.1:1").start().await;
    let leader = cluster.leader().await;
    for (number, node) in cluster.nodes().iter().enumerate() {
        let seen = eventually(
            DEADLINE,
            "all three nodes are voters and have leases",
            async || {
                let seen = metrics(node).await;
                let is_so = [
                    ("sluice_raft_members{role=\"leader\"}", 1.0),
                    ("sluice_raft_members{role=\"voter\"}", 2.0),
                    ("sluice_cluster_nodes{state=\"alive\"}", 3.0),
                    ("sluice_raft_has_leader", 1.0),
                ];
                let leased = seen.value("sluice_cluster_lease_remaining_seconds") > 0.0;
                let is_so = is_so.iter().all(|(name, value)| seen.value(name) == *value);
                (leased && is_so)
                    .then_some(seen.samples.clone())
                    .ok_or(seen)
            },
        )
        .await;
        let described = metrics(node).await;
        for name in CLUSTER_METRICS {
            let helps = &described.helps;
            let types = &described.types;
            assert!(helps.contains(name) && types.contains_key(name), "{name}");
        }
        let leads = if number == leader { 1.0 } else { 0.0 };
        assert_eq!(seen["sluice_raft_is_leader"], leads);
        assert!(seen["sluice_raft_term"] >= 1.0);
        assert!(seen["sluice_raft_applied_index"] >= 1.0);
    }
    // The values are updated for each request.
    let dead = (leader + 1) % 3;
    let witness = (leader + 2) % 3;
    cluster.kill(dead).await;
    for (number, deaths) in [(leader, 1.0), (witness, 0.0)] {
        eventually(DEADLINE, "the dead node is reported", async || {
            let seen = metrics(cluster.node(number)).await;
            let is_so = seen.value("sluice_cluster_nodes{state=\"dead\"}") == 1.0
                && seen.value("sluice_cluster_nodes{state=\"alive\"}") == 2.0
                && seen.value("sluice_cluster_deaths_total") == deaths;
            is_so.then_some(()).ok_or(seen)
        })
        .await;
    }
}

#[tokio::test]
async fn what_other_nodes_serve_and_take_over_is_counted() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let topic = topic(1).await;
    let group = unique("g");
    let id = subscribe(&cluster.client(0), &group, &topic).await;
    let owner = cluster.owner(&id).await.expect("the session has an owner");
    let entry = (owner + 1) % 3;
    let responded = "sluice_forward_requests_total{outcome=\"responded\"}";
    let before = metrics(cluster.node(entry)).await.value(responded);
    for _ in 0..3 {
        cluster.client(entry).position(&id).await.expect(200);
    }
    let seen = metrics(cluster.node(entry)).await;
    assert_eq!(seen.value(responded), before + 3.0);
    let added = "sluice_forward_added_seconds";
    assert_eq!(seen.value(&format!("{added}_count")), before + 3.0);
    assert!(seen.value(&format!("{added}_sum")) > 0.0);

    let handovers = "sluice_cluster_handover_seconds";
    let of_owner = metrics(cluster.node(owner)).await;
    assert_eq!(of_owner.value(&format!("{handovers}_count")), 0.0);
    cluster.post_node_action(owner, "drain").await;
    cluster.wait_until_moved(&id, owner).await;
    eventually(DEADLINE, "the handover is reported", async || {
        let seen = metrics(cluster.node(owner)).await;
        let count = seen.value(&format!("{handovers}_count"));
        let seconds = seen.value(&format!("{handovers}_sum"));
        (count == 1.0 && seconds > 0.0).then_some(()).ok_or(seen)
    })
    .await;
}

#[tokio::test]
async fn the_effect_of_compression_is_reported() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let topic = topic(0).await;
    let value = "sluice ".repeat(1_000);
    let records: Vec<_> = (0..50).map(|_| json!({"value": value})).collect();
    let query = [("compression", "zstd")];
    let body = json!({"records": records});
    node.client()
        .produce(&topic, &query, body)
        .await
        .expect(200);
    eventually(
        DEADLINE,
        "librdkafka has reported the sent bytes",
        async || {
            let seen = metrics(&node).await;
            let of = |name: &str| {
                seen.value(&format!(
                    "sluice_producer_{name}_bytes_total{{compression=\"zstd\"}}"
                ))
            };
            let plain = of("uncompressed");
            let sent = of("sent");
            // The size of a JSON string includes its quotes.
            let is_so = plain == 50.0 * 7_002.0 && sent > 0.0 && sent < plain / 10.0;
            is_so.then_some(()).ok_or((plain, sent))
        },
    )
    .await;
}

#[tokio::test]
async fn a_node_without_a_volume_has_no_cluster_metrics() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let seen = metrics(&node).await;
    for name in CLUSTER_METRICS {
        assert!(!seen.helps.contains(name), "{name}");
    }
}
