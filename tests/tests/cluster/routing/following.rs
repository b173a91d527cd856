//! Tests busy sessions whose clients keep their connections to a node that is not the owner.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, TestCluster, TestKafka, eventually, partition_offsets};

use crate::cluster::routing::{create_topic, spec};

const RECORDS: i64 = 100;

/// Reads one record with each poll, checks that none is missing or repeated, and keeps polling.
async fn poll_for_ever(client: ApiClient, id: &str) {
    let mut next = 0;
    let mut pace = tokio::time::interval(Duration::from_millis(100));
    loop {
        pace.tick().await;
        let body = json!({"timeout_ms": 0, "max_records": 1});
        let polled = client.consume(id, body).await.expect(200);
        for (_, offset) in partition_offsets(polled.records()) {
            assert_eq!(offset, next);
            next += 1;
        }
    }
}

/// Keeps the session busy with concurrent requests, even if each takes long on a loaded machine.
async fn keep_busy(client: ApiClient, id: &str) {
    let path = format!("/api/consumers/{id}/assignment");
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    loop {
        pace.tick().await;
        let requests = (0..25).map(|_| client.call(Method::GET, &path, ()));
        join_all(requests).await;
    }
}

#[tokio::test]
async fn a_busy_session_follows_its_client_and_keeps_its_position() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).long_leases();
    let cluster = cluster.start().await;
    let topic = create_topic(kafka, RECORDS.unsigned_abs()).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let subscribed = cluster.client(0).subscribe(spec(&topic, &json!({}))).await;
        ids.push(subscribed.expect(200).str_field("consumer_id").to_owned());
    }
    let sessions_of_entry = async || {
        let owners = join_all(ids.iter().map(|id| cluster.owner(id))).await;
        owners.iter().filter(|owner| **owner == Some(0)).count()
    };
    assert_eq!(sessions_of_entry().await, 1);

    let polling = join_all(ids.iter().map(|id| poll_for_ever(cluster.client(0), id)));
    let busy = join_all(ids.iter().map(|id| keep_busy(cluster.client(0), id)));
    let following = async {
        // With three, the leader would rebalance.
        eventually(
            Duration::from_secs(240),
            "a second session follows",
            async || sessions_of_entry().await == 2,
        )
        .await;
        eventually(
            Duration::from_secs(60),
            "all records are read",
            async || {
                let client = cluster.client(0);
                let described = join_all(ids.iter().map(|id| client.describe(id))).await;
                let mut described = described.into_iter().map(|it| it.expect(200));
                described.all(|it| it["positions"][&topic]["0"] == RECORDS)
            },
        )
        .await;
    };
    tokio::select! {
        _ = polling => {}
        _ = busy => {}
        () = following => {}
    }

    let metrics = cluster
        .node(1)
        .admin()
        .call(Method::GET, "/metrics", ())
        .await;
    let metrics = metrics.expect(200).text;
    let forwarded = metrics
        .lines()
        .find_map(|line| line.strip_prefix("sluice_session_requests_total{forwarded=\"true\"} "));
    assert!(forwarded.unwrap().parse::<f64>().unwrap() >= 100.0);
}
