//! Tests processes that use the name or the volume of another node by mistake, and host names that
//! DNS does not know.

use std::fs;
use std::path::Path;

use reqwest::Method;
use sluice_tests::ports::ReservedPort;
use sluice_tests::{ApiClient, ApiResponse, TestCluster, TestNode, TestNodeBuilder, eventually};

use crate::cluster::admin::{DEADLINE, NO_KAFKA, node_name, node_status, start, wait_for_status};

/// Returns a builder for one more process of the cluster, with its own volume.
fn extra_node(cluster: &TestCluster, name: &str, volume: &Path) -> TestNodeBuilder {
    let peers: Vec<String> = (0..3).map(|n| cluster.network().address(n)).collect();
    TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env("SLUICE_CLUSTER__NODE_NAME", name)
        .env("SLUICE_CLUSTER__BIND", "127.0.0.1:0")
        .env("SLUICE_CLUSTER__PEERS", peers.join(","))
        .env("SLUICE_CLUSTER__DATA_DIR", volume.display())
        .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
}

/// Waits until the node reports that its name belongs to another process.
async fn wait_until_name_taken(client: &ApiClient) -> ApiResponse {
    eventually(DEADLINE, "the name is taken", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        match ready.code().map(str::to_owned) {
            Some(code) if code == "node_name_taken" => {
                Ok(ready.expect_problem(503, "node_name_taken"))
            }
            other => Err(other),
        }
    })
    .await
}

fn registration_count(node: &TestNode) -> usize {
    let lines = node.log_lines().into_iter();
    lines.filter(|line| line["message"] == "registered").count()
}

async fn wait_for_registrations(node: &TestNode, expected: usize) {
    eventually(DEADLINE, "the registrations are logged", async || {
        let count = registration_count(node);
        (count == expected).then_some(()).ok_or(count)
    })
    .await;
}

#[tokio::test]
async fn a_second_process_cannot_take_the_name_of_a_running_node() {
    let cluster = start(NO_KAFKA, &[]).await;
    let newcomer = extra_node(&cluster, &node_name(1), Path::new("registry"));
    let newcomer = newcomer.start().await;
    let reported = wait_until_name_taken(&newcomer.client()).await;
    assert_eq!(reported["node"], node_name(1));
    assert_eq!(reported["address"], cluster.network().address(1));
    cluster.wait_until_ready(1).await;
    wait_for_registrations(cluster.node(1), 1).await;

    // The running node keeps its name after a short absence.
    cluster.restart(1).await;
    cluster.wait_until_ready(1).await;
    wait_until_name_taken(&newcomer.client()).await;
    wait_for_registrations(cluster.node(1), 2).await;

    cluster.kill(1).await;
    eventually(DEADLINE, "the node is removed", async || {
        let path = format!("/api/cluster/nodes/{}", node_name(1));
        let admin = cluster.node(0).admin();
        admin.call(Method::DELETE, &path, ()).await.status() == Some(204)
    })
    .await;
    eventually(DEADLINE, "the new process has the name", async || {
        let client = newcomer.client();
        client.call(Method::GET, "/readyz", ()).await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
async fn a_process_on_a_copy_of_a_volume_that_is_in_use_does_not_start() {
    let cluster = start(NO_KAFKA, &[]).await;
    cluster.kill(2).await;
    let copy = tempfile::tempdir().unwrap();
    for file in fs::read_dir(cluster.volume(2)).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    cluster.restart(2).await;
    cluster.wait_until_ready(2).await;
    let other = extra_node(&cluster, "sluice-3", copy.path());
    let (status, log) = other.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(74), "{log}");
    assert!(log.contains(&cluster.network().address(2)), "{log}");
    assert!(log.contains("copy"), "{log}");
}

#[tokio::test]
async fn a_node_that_dns_does_not_know_is_found_at_the_ip_address_that_it_reports() {
    let cluster = start(NO_KAFKA, &[]).await;
    let port = ReservedPort::reserve().unwrap();
    let volume = tempfile::tempdir().unwrap();
    let address = format!("replaced.invalid:{}", port.number());
    let builder = || {
        extra_node(&cluster, &node_name(3), volume.path())
            .env("SLUICE_CLUSTER__BIND", port.address())
            .env("SLUICE_CLUSTER__ADVERTISE", &address)
    };
    let hidden = builder().start().await;
    eventually(DEADLINE, "the leader logs the address", async || {
        let lines = cluster.log_lines_with("a member cannot be reached");
        lines.iter().any(|line| line.contains(&address))
    })
    .await;
    assert!(!hidden.log_contains("no quorum"));
    hidden.kill();

    let reporting = builder().env("SLUICE_CLUSTER__ADVERTISE_IP", "127.0.0.1");
    let reporting = reporting.start().await;
    for node in cluster.nodes() {
        // Only the node itself can tell its access rules.
        wait_for_status(&node.admin(), "each node reaches it", |cluster| {
            node_status(cluster, 3)["access_rules"] == "none"
        })
        .await;
    }

    // A second such node and the first one can learn of each other only through the others.
    let port = ReservedPort::reserve().unwrap();
    let volume = tempfile::tempdir().unwrap();
    let address = format!("second.invalid:{}", port.number());
    let second = extra_node(&cluster, &node_name(4), volume.path())
        .env("SLUICE_CLUSTER__BIND", port.address())
        .env("SLUICE_CLUSTER__ADVERTISE", &address)
        .env("SLUICE_CLUSTER__ADVERTISE_IP", "127.0.0.1");
    let second = second.start().await;
    for (node, other) in [(&reporting, 4), (&second, 3)] {
        wait_for_status(&node.admin(), "they reach each other", |cluster| {
            node_status(cluster, other)["access_rules"] == "none"
        })
        .await;
    }
}
