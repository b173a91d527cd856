//! Tests `/api/cluster` and the paths below it.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResult, TestKafka, TestNode, eventually, unique};

use crate::cluster::admin::{
    DEADLINE, NO_KAFKA, cluster_status, leader_number, node_name, node_status, start,
    wait_for_status,
};

async fn remove(admin: &ApiClient, node: &str) -> ApiResult {
    let path = format!("/api/cluster/nodes/{node}");
    admin.call(Method::DELETE, &path, ()).await
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn every_node_shows_the_same_cluster() {
    let cluster = start(NO_KAFKA, &[]).await;
    let leader = leader_number(&cluster).await;
    let first = cluster_status(&cluster.node(0).admin()).await;
    assert!(first["id"].as_str().is_some_and(|id| id.len() == 36));
    for number in 0..3 {
        let seen = cluster_status(&cluster.node(number).admin()).await;
        assert_eq!(seen["id"], first["id"]);
        assert_eq!(seen["leader"], node_name(leader));
        assert!(seen["term"].as_u64() > Some(0), "{seen}");
        assert_eq!(seen["nodes"].as_array().unwrap().len(), 3);
        for other in 0..3 {
            let node = node_status(&seen, other);
            let role = if other == leader { "leader" } else { "voter" };
            for (member, expected) in [
                ("address", json!(cluster.network().address(other))),
                ("state", json!("alive")),
                ("role", json!(role)),
                ("sessions", json!(0)),
                ("version", json!(env!("CARGO_PKG_VERSION"))),
            ] {
                assert_eq!(node[member], expected, "{member} of {node}");
            }
            assert!(node["applied"].as_u64() > Some(0), "{node}");
            assert!(
                (1..=3000).contains(&node["lease_ms"].as_u64().unwrap()),
                "{node}"
            );
        }
    }
}

#[tokio::test]
async fn a_frozen_node_does_not_use_up_the_time_of_a_short_request() {
    let cluster = start(NO_KAFKA, &[("SLUICE_CLUSTER__DEATH_AFTER", "60s")]).await;
    let leader = leader_number(&cluster).await;
    let frozen = (leader + 1) % 3;
    cluster.freeze(frozen);
    let admin = cluster.node(leader).admin();
    // This is less than the second that the other nodes have without the header.
    let seen = eventually(DEADLINE, "the status comes in time", async || {
        let request = admin.request(Method::GET, "/api/cluster");
        let response = admin
            .send(request.header("x-request-timeout-ms", 900))
            .await;
        (response.status() == Some(200)).then(|| response.response().json)
    })
    .await;
    let silent = node_status(&seen, frozen);
    assert_eq!(silent["state"], "alive", "{seen}");
    assert_eq!(silent["access_rules"], Value::Null, "{seen}");
    assert_eq!(node_status(&seen, leader)["access_rules"], "none", "{seen}");
}

#[tokio::test]
async fn a_change_that_needs_a_later_protocol_version_is_refused_and_changes_nothing() {
    let cluster = start(NO_KAFKA, &[("SLUICE_CLUSTER__MAX_PROTOCOL_VERSION", "1")]).await;
    let admin = cluster.node(0).admin();
    admin
        .post_node_action(&node_name(1), "drain")
        .await
        .expect_problem(503, "upgrade_in_progress");
    let seen = cluster_status(&admin).await;
    assert_eq!(node_status(&seen, 1)["state"], "alive", "{seen}");
}

#[tokio::test]
async fn a_dead_node_is_shown_removed_and_taken_in_again() {
    let cluster = start(NO_KAFKA, &[]).await;
    let dead = (leader_number(&cluster).await + 1) % 3;
    let admin = cluster.node(leader_number(&cluster).await).admin();
    let dead_name = node_name(dead);
    let living_name = node_name((dead + 1) % 3);
    remove(&admin, &dead_name)
        .await
        .expect_problem(409, "node_not_dead");
    cluster.kill(dead).await;
    wait_for_status(&admin, "the dead node is reported as dead", |cluster| {
        node_status(cluster, dead)["state"] == "dead"
    })
    .await;
    admin
        .post_node_action(&dead_name, "drain")
        .await
        .expect_problem(409, "node_dead");
    admin
        .post_node_action(&dead_name, "undrain")
        .await
        .expect_problem(409, "node_dead");
    remove(&admin, &living_name)
        .await
        .expect_problem(409, "node_not_dead");
    admin
        .post_node_action(&living_name, "drain")
        .await
        .expect(204);
    admin
        .post_node_action(&node_name((dead + 2) % 3), "drain")
        .await
        .expect_problem(409, "last_node");
    remove(&admin, &dead_name).await.expect(204);
    remove(&admin, &dead_name)
        .await
        .expect_problem(404, "node_not_found");
    assert_eq!(
        node_status(&cluster_status(&admin).await, dead),
        Value::Null
    );

    cluster.restart(dead).await;
    assert_eq!(
        node_status(&cluster_status(&admin).await, dead)["state"],
        "alive"
    );
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn without_a_majority_a_node_shows_what_it_knows_and_changes_nothing() {
    let cluster = start(NO_KAFKA, &[]).await;
    // The remaining node is first the leader, which does not notice the loss at once, and then a
    // follower.
    let leader = leader_number(&cluster).await;
    for left in [leader, (leader + 1) % 3] {
        let others: Vec<usize> = (0..3).filter(|number| *number != left).collect();
        let admin = cluster.node(left).admin();
        wait_for_status(&admin, "all nodes are alive", |cluster| {
            (0..3).all(|number| node_status(cluster, number)["state"] == "alive")
        })
        .await;
        // Otherwise the second node could help to declare the first one dead.
        others.iter().for_each(|number| cluster.freeze(*number));
        for number in &others {
            cluster.kill(*number).await;
        }
        let seen = wait_for_status(&admin, "there is no leader", |cluster| {
            cluster["leader"].is_null()
        })
        .await;
        assert!(seen["id"].is_string(), "{seen}");
        for number in 0..3 {
            assert_eq!(node_status(&seen, number)["role"], "voter", "{seen}");
        }
        for number in &others {
            assert_eq!(
                node_status(&seen, *number)["state"],
                "alive",
                "only a majority could declare it dead"
            );
        }
        let drained = admin.post_node_action(&node_name(left), "drain").await;
        drained.expect_problem(503, "no_quorum");
        let removed = remove(&admin, &node_name(others[0])).await;
        removed.expect_problem(503, "no_quorum");
        for number in &others {
            cluster.restart(*number).await;
        }
        let seen = wait_for_status(&admin, "there is a leader again", |cluster| {
            cluster["leader"].is_string()
        })
        .await;
        assert_eq!(
            node_status(&seen, left)["state"],
            "alive",
            "nothing was changed: {seen}"
        );
    }
}

#[tokio::test]
async fn a_node_without_a_volume_shows_itself_and_cannot_drain() {
    let node = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env("SLUICE_CLUSTER__NODE_NAME", "lonely")
        .start()
        .await;
    let admin = node.admin();
    let seen = cluster_status(&admin).await;
    let expected = json!({"id": null, "leader": "lonely", "term": 0, "nodes": [{
        "name": "lonely", "address": null, "state": "alive", "role": "leader",
        "sessions": 0, "version": env!("CARGO_PKG_VERSION"), "applied": null, "lease_ms": null,
        "access_rules": "none",
    }]});
    assert_eq!(seen, expected);
    admin
        .post_node_action("lonely", "drain")
        .await
        .expect_problem(409, "node_alone");
    admin
        .post_node_action("lonely", "undrain")
        .await
        .expect(204);
    remove(&admin, "lonely")
        .await
        .expect_problem(409, "node_not_dead");
    admin
        .post_node_action("no%20name", "drain")
        .await
        .expect_problem(404, "node_not_found");
}

/// Each side logs the problem once, however often the other one tries.
#[tokio::test]
async fn a_node_of_another_cluster_or_without_the_secret_stays_outside() {
    let cluster = start(NO_KAFKA, &[]).await;
    let admin = cluster.node(0).admin();
    let before = cluster_status(&admin).await;
    let peers: Vec<String> = (0..3).map(|n| cluster.network().address(n)).collect();
    for (stranger, key, wrong) in [
        ("guesses", "SLUICE_CLUSTER__SECRET", "guessed"),
        ("lost", "SLUICE_CLUSTER__ID", "another"),
    ] {
        let node = TestNode::builder()
            .bootstrap(NO_KAFKA)
            .env("SLUICE_CLUSTER__NODE_NAME", stranger)
            .env("SLUICE_CLUSTER__BIND", "127.0.0.1:0")
            .env("SLUICE_CLUSTER__PEERS", peers.join(","))
            .env("SLUICE_CLUSTER__DATA_DIR", "registry")
            .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
            .env(key, wrong)
            .start()
            .await;
        // The second message comes after several attempts: a registration is given up after 3 s.
        for expected in ["waiting for other nodes", "not registered yet"] {
            node.wait_for_log(expected).await;
        }
        let ready = node.client().call(Method::GET, "/readyz", ()).await;
        ready.expect_problem(503, "no_quorum");
        let reported = node.log().matches("refuses this node").count();
        assert_eq!(reported, 3, "once for each peer: {}", node.log());
        let refused = format!("\"sender\":\"{stranger}\"");
        assert_eq!(
            cluster.log_lines_with(&refused).len(),
            3,
            "once by each node"
        );
        assert_eq!(
            cluster_status(&admin).await["nodes"]
                .as_array()
                .unwrap()
                .len(),
            3
        );
    }
    assert_eq!(cluster_status(&admin).await["term"], before["term"]);
}

/// The number of applied entries shows how much is written to the registry.
#[tokio::test]
async fn polls_and_commits_write_nothing_to_the_registry() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 60, 0).await.unwrap();
    let cluster = start(kafka.bootstrap(), &[]).await;
    let body = json!({"group_id": unique("group"), "topics": [topic],
                      "auto_offset_reset": "earliest"});
    let session = cluster.client(0).subscribe(body).await.expect(200);
    let id = session.str_field("consumer_id");
    let applied = async || {
        let seen = cluster_status(&cluster.node(0).admin()).await;
        let nodes = seen["nodes"].as_array().unwrap().clone();
        let applied = nodes.iter().filter_map(|node| node["applied"].as_u64());
        applied.max().unwrap()
    };
    let before = applied().await;
    for number in 0..30 {
        let client = cluster.client(number % 3);
        let poll = json!({"max_records": 2, "timeout_ms": 10_000});
        assert!(
            !client
                .consume(id, poll)
                .await
                .expect(200)
                .records()
                .is_empty()
        );
        client.commit(id, ()).await.expect(200);
    }
    let written = applied().await - before;
    // Entries for a node that joins or for new partition counts may still be written meanwhile.
    assert!(written < 6, "{written} entries for 30 polls and 30 commits");
    cluster.client(0).delete(id).await.expect(204);
}
