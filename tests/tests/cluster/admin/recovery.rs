//! Tests `sluice recover`, after a majority of the nodes was lost permanently.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestCluster, TestKafka, TestNode, unique};

use crate::cluster::admin::{
    DEADLINE, NO_KAFKA, cluster_status, node_name, node_status, start, wait_for_status,
};

/// Runs `sluice recover` on the volume of a node. Returns the exit status and the output.
async fn run_recover(
    cluster: &TestCluster,
    number: usize,
    confirmed: bool,
) -> (Option<i32>, String) {
    let command = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env("SLUICE_CLUSTER__NODE_NAME", node_name(number))
        .env(
            "SLUICE_CLUSTER__ADVERTISE",
            cluster.network().address(number),
        )
        .subcommand("recover")
        .arg("--data-dir")
        .arg(cluster.volume(number));
    let command = if confirmed {
        command.arg("--i-have-lost-a-majority")
    } else {
        command
    };
    let (status, printed) = command.run(DEADLINE).await.unwrap();
    (status.code(), printed)
}

#[tokio::test]
async fn one_node_goes_on_with_the_sessions_and_others_join_it_with_empty_volumes() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 30, 0).await.unwrap();
    let cluster = start(kafka.bootstrap(), &[]).await;
    let lost = [0, 1];
    let left = 2;
    let before = cluster_status(&cluster.node(left).admin()).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let client = cluster.client(left);
        let body = json!({"group_id": unique("group"), "topics": [&topic],
            "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let session = client.subscribe(body).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let polled = client.consume(&id, json!({"max_records": 10, "timeout_ms": 60_000}));
        assert_eq!(polled.await.expect(200).records().len(), 10);
        client.commit(&id, ()).await.expect(200);
        ids.push(id);
    }
    wait_for_status(
        &cluster.node(left).admin(),
        "the node knows all sessions, and other nodes own some",
        |cluster| {
            let owned = |number| node_status(cluster, number)["sessions"].as_u64();
            (0..3).filter_map(owned).sum::<u64>() == 3 && owned(left) < Some(3)
        },
    )
    .await;

    for number in lost {
        cluster.kill(number).await;
    }
    let (code, printed) = run_recover(&cluster, left, true).await;
    assert_eq!(code, Some(74), "{printed}");
    assert!(printed.contains("another process uses"), "{printed}");
    cluster.kill(left).await;
    let of_before = cluster.node(0).folder().join("registry-of-before");
    fs::rename(cluster.volume(0), &of_before).unwrap();
    fs::remove_dir_all(cluster.volume(1)).unwrap();

    let (code, printed) = run_recover(&cluster, left, false).await;
    assert_eq!(code, Some(64), "{printed}");
    assert!(printed.contains("Nothing has been done"), "{printed}");
    let (code, printed) = run_recover(&cluster, left, true).await;
    assert_eq!(code, Some(0), "{printed}");
    let has_line = |label: &str, value: &str| {
        let mut lines = printed.lines().map(|line| line.split_whitespace());
        lines.any(|line| line.eq([label, value]))
    };
    assert!(
        has_line("generation", "1") && has_line("sessions", "3"),
        "{printed}"
    );

    // The node is a majority by itself again. It also serves the sessions that the other nodes
    // owned.
    cluster.restart(left).await;
    // The node can be ready a moment before its leadership is confirmed.
    let leads = |cluster: &Value| cluster["leader"] == node_name(left);
    let after = wait_for_status(&cluster.node(left).admin(), "the node leads", leads).await;
    assert_ne!(after["id"], before["id"]);
    assert!(
        has_line("cluster", after["id"].as_str().unwrap()),
        "{printed}"
    );
    check_sessions_continue(&cluster, left, &ids, 10).await;

    // A member of the former cluster that comes back is refused.
    fs::rename(&of_before, cluster.volume(0)).unwrap();
    cluster.begin_restart(0).await;
    cluster
        .node(left)
        .wait_for_log("foreign request refused")
        .await;
    let client = cluster.client(0);
    let former = "the volume belongs to a former cluster";
    cluster.node(0).wait_for_log(former).await;
    let ready = client.call(Method::GET, "/readyz", ()).await;
    ready.expect_problem(503, "volume_of_former_cluster");
    let seen = cluster_status(&cluster.node(left).admin()).await;
    let alive = |number: usize| node_status(&seen, number)["state"] == "alive";
    assert_eq!([0, 1, 2].map(alive), [false, false, true], "{seen}");
    cluster.kill(0).await;
    fs::remove_dir_all(cluster.volume(0)).unwrap();

    for number in lost {
        cluster.begin_restart(number).await;
    }
    for number in lost {
        cluster.wait_until_ready(number).await;
        let joined = wait_for_status(
            &cluster.node(number).admin(),
            "all nodes are voters",
            |cluster| {
                (0..3).all(|number| {
                    let node = node_status(cluster, number);
                    let decides = node["role"] == "voter" || node["role"] == "leader";
                    node["state"] == "alive" && decides
                })
            },
        )
        .await;
        assert_eq!(joined["id"], after["id"]);
        let installed = "installed a snapshot from the leader";
        cluster.node(number).wait_for_log(installed).await;
        check_sessions_continue(&cluster, number, &ids, 15 + 5 * number).await;
    }
}

/// Checks that each session continues with its next five records, from this offset.
async fn check_sessions_continue(
    cluster: &TestCluster,
    number: usize,
    ids: &[String],
    offset: usize,
) {
    let client = cluster.client(number);
    for id in ids {
        let polled = client
            .consume(id, json!({"max_records": 5, "timeout_ms": 60_000}))
            .await
            .expect(200);
        assert_eq!(polled.records().len(), 5, "{}", polled.json);
        assert_eq!(polled.records()[0]["offset"], offset, "{}", polled.json);
        client.commit(id, ()).await.expect(200);
    }
}

#[tokio::test]
async fn a_folder_that_is_not_a_volume_is_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing");
    for (path, why) in [(folder.path(), "is empty"), (&missing, "cannot be read")] {
        let (status, printed) = TestNode::builder()
            .bootstrap(NO_KAFKA)
            .subcommand("recover")
            .arg("--data-dir")
            .arg(path)
            .arg("--i-have-lost-a-majority")
            .run(DEADLINE)
            .await
            .unwrap();
        assert_eq!(status.code(), Some(74), "{printed}");
        assert!(printed.contains(why), "{printed}");
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);

    // Other nodes with empty volumes could not find this one.
    let (status, printed) = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env("SLUICE_CLUSTER__ADVERTISE", "sluice-2.sluice:7070")
        .env("SLUICE_CLUSTER__PEERS", "sluice-0.sluice:7070")
        .subcommand("recover")
        .arg("--data-dir")
        .arg(folder.path())
        .arg("--i-have-lost-a-majority")
        .run(DEADLINE)
        .await
        .unwrap();
    assert_eq!(status.code(), Some(64), "{printed}");
    let why = "sluice-2.sluice:7070 is not in cluster.peers";
    assert!(printed.contains(why), "{printed}");

    let nowhere = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .subcommand("recover");
    let (status, printed) = nowhere.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{printed}");
    assert!(printed.contains("--data-dir"), "{printed}");
}
