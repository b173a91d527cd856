//! Tests access control in a cluster: the entry node authenticates the client, and the session's
//! owner decides on the request.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{AccessFile, ApiClient, TestCluster, TestKafka, TestNode, eventually};

use super::{DEADLINE, PRINCIPALS, RULES, billing_session, create_topic, subscribe};

/// Starts three nodes. Each has a copy of the access file in its own folder.
async fn start(access: &AccessFile) -> TestCluster {
    let copy = format!("cp '{}' access.toml", access.path().display());
    TestCluster::builder(TestKafka::shared().await.bootstrap())
        .setup(&copy)
        .env("SLUICE_ACCESS__FILE", "access.toml")
        .start()
        .await
}

/// Returns a client of each node with the key of this principal.
fn clients(cluster: &TestCluster, access: &AccessFile, principal: &str) -> Vec<ApiClient> {
    let nodes = cluster.nodes().iter();
    nodes
        .map(|node| access.client(principal, &node.client()))
        .collect()
}

async fn reported_rules(admin: &ApiClient) -> Vec<Value> {
    let cluster = admin
        .call(Method::GET, "/api/cluster", ())
        .await
        .expect(200);
    let nodes = cluster["nodes"].as_array().unwrap().iter();
    nodes.map(|node| node["access_rules"].clone()).collect()
}

/// Runs `sluice status` with the key of the operator, and returns what it prints.
async fn status(access: &AccessFile, node: &TestNode) -> String {
    let command = TestNode::builder()
        .subcommand("status")
        .arg("--url")
        .arg(node.admin_url())
        .env("SLUICE_API_KEY", access.key("operator"));
    command.run(DEADLINE).await.unwrap().1
}

#[tokio::test]
async fn every_node_knows_who_asks_and_shows_which_rules_it_has() {
    let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
    let cluster = start(&access).await;
    let topic = create_topic("billing", 1).await;
    let billing = clients(&cluster, &access, "billing");
    let twin = clients(&cluster, &access, "twin");

    // Each of them is served by one node, and forwarded by the other two.
    let id = subscribe(&billing[0], &billing_session(&topic)).await;
    let record = json!({"records": [{"value": 1}]});
    let produced = billing[0]
        .produce(&topic, &[("async", "true")], record)
        .await;
    let produced = produced.expect(202);
    let request = format!("/api/produce/status/{}", produced.str_field("requestId"));
    for (billing, twin) in billing.iter().zip(&twin) {
        billing.position(&id).await.expect(200);
        let hidden = twin.position(&id).await;
        hidden.expect_problem(404, "consumer_not_found");
        billing.call(Method::GET, &request, ()).await.expect(200);
        let hidden = twin.call(Method::GET, &request, ()).await;
        hidden.expect_problem(404, "request_not_found");
    }

    let operator = access.client("operator", &cluster.node(0).admin());
    let rules = reported_rules(&operator).await;
    assert!(rules[0].is_string() && rules[1..] == [rules[0].clone(), rules[0].clone()]);
    assert!(!status(&access, cluster.node(0)).await.contains("WARNING"));

    // One node gets other rules. Some requests of this principal are now refused.
    let other = access.text(&RULES.replace("billing.*", "invoices.*"));
    fs::write(cluster.node(2).folder().join("access.toml"), other).unwrap();
    eventually(DEADLINE, "the different rules are reported", async || {
        let rules = reported_rules(&operator).await;
        rules[0] == rules[1] && rules[1] != rules[2] && rules[2].is_string()
    })
    .await;
    let messages = format!("/messages/{topic}");
    let at_last = billing[2].call(Method::GET, &messages, ()).await;
    at_last.expect_problem(403, "access_denied");
    billing[1]
        .call(Method::GET, &messages, ())
        .await
        .expect(200);
    let printed = status(&access, cluster.node(1)).await;
    assert!(
        printed.contains("WARNING: the nodes have different access rules"),
        "{printed}"
    );
}
