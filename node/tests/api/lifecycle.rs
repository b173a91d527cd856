//! Tests the start, the health, the metrics and the shutdown of a node.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::node::NodeWithClient;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_kafka_is_ready_and_reports_it_as_degraded() {
    let node = NodeWithClient::start(&[]).await;
    let live = node.get("/livez").send().await.unwrap();
    assert_eq!(live.status(), 200);
    for request in [node.get("/readyz"), node.get_admin("/readyz")] {
        let ready = request.send().await.unwrap();
        assert_eq!(ready.status(), 200);
        let ready: Value = ready.json().await.unwrap();
        assert_eq!(ready["kafka"], "degraded");
        assert_eq!(ready["node"], "test-0");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_counted_by_template() {
    let node = NodeWithClient::start(&[]).await;
    for id in ["a", "b", "c"] {
        node.get(&format!("/api/consumers/{id}"))
            .send()
            .await
            .unwrap();
    }
    node.get("/nowhere").send().await.unwrap();
    let response = node.get_admin("/metrics").send().await.unwrap();
    let content_type = response.headers()["content-type"]
        .to_str()
        .unwrap()
        .to_owned();
    assert!(
        content_type.starts_with("text/plain; version=0.0.4"),
        "{content_type}"
    );
    let text = response.text().await.unwrap();
    let line = "sluice_http_requests_total{code=\"consumer_not_found\",method=\"GET\",\
                route=\"/api/consumers/{id}\",status=\"404\"} 3";
    assert!(text.contains(line), "{text}");
    assert!(text.contains("route=\"unmatched\""), "{text}");
    assert!(text.contains("sluice_http_request_duration_seconds_bucket"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_in_time_with_idle_connections_open() {
    let node = NodeWithClient::start(&[]).await;
    // This leaves a connection open in the client's pool.
    node.get("/livez")
        .send()
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap();
    let address = node.running.http[0];
    let begun = Instant::now();
    node.running.shutdown().await;
    assert!(
        begun.elapsed() < Duration::from_secs(6),
        "{:?}",
        begun.elapsed()
    );
    assert!(tokio::net::TcpStream::connect(address).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_runs_named_tasks_and_must_exit_when_one_fails() {
    let node = NodeWithClient::start(&[]).await;
    let state = node.running.state.clone();
    let mut names = state.tasks.names();
    names.sort_unstable();
    assert_eq!(
        names.join(" "),
        "admin_port broker_watch capacity client_port cluster_clock count_peers dead_letters kafka_credentials kafka_health lost_responses monitor push \
         queues reconcile select_topics session_certificates transaction_recovery usage watchdog"
    );
    state.tasks.spawn("faulty", async {});
    let failure = state.wait_for_failure().await.to_string();
    assert_eq!(failure, "the task faulty has ended unexpectedly");
}
