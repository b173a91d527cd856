//! Tests `sluice status`.

use reqwest::Method;
use serde_json::Value;
use sluice_tests::ports::ReservedPort;
use sluice_tests::{AccessFile, TestKafka, TestNode};

use crate::cluster::admin::{
    DEADLINE, NO_KAFKA, cluster_status, leader_number, node_name, node_status, start,
    wait_for_status,
};

/// Runs `sluice status` with a URL. Returns the exit status and the output.
async fn run_status(url: &str, more: &[&str]) -> (Option<i32>, String) {
    let command = TestNode::builder()
        .subcommand("status")
        .arg("--url")
        .arg(url);
    let command = more
        .iter()
        .fold(command, |command, more| command.arg(*more));
    let (status, printed) = command.run(DEADLINE).await.unwrap();
    (status.code(), printed)
}

/// Returns the words of the line about a node.
fn node_line(printed: &str, number: usize) -> Vec<&str> {
    let mut lines = printed.lines().map(|line| line.split_whitespace());
    let mut found = lines.find(|words| words.clone().next() == Some(&node_name(number)));
    found.as_mut().map(Iterator::collect).unwrap_or_default()
}

#[tokio::test]
async fn a_cluster_is_shown_as_a_table_and_a_dead_node_in_the_exit_status() {
    let cluster = start(TestKafka::shared().await.bootstrap(), &[]).await;
    let leader = leader_number(&cluster).await;
    let dead = (leader_number(&cluster).await + 1) % 3;
    let url = cluster.node(leader).admin_url();
    // The first check of Kafka may still run.
    let (code, printed) = run_status(&url, &["--wait", "30s"]).await;
    assert_eq!(code, Some(0), "{printed}");
    let id = cluster_status(&cluster.node(0).admin()).await["id"].clone();
    let heading = format!(
        "cluster {}, led by {} in term",
        id.as_str().unwrap(),
        node_name(leader)
    );
    let expected = "The cluster is healthy. Kafka is reachable.\n";
    assert!(printed.starts_with(expected), "{printed}");
    assert!(printed.contains(&heading), "{printed}");
    for number in 0..3 {
        let line = node_line(&printed, number);
        let role = if number == leader { "leader" } else { "voter" };
        assert_eq!(line[1..5], ["alive", role, "0", env!("CARGO_PKG_VERSION")]);
        assert_eq!(line.last(), Some(&&*cluster.network().address(number)));
    }

    cluster.kill(dead).await;
    wait_for_status(
        &cluster.node(leader).admin(),
        "the dead node is reported as dead",
        |cluster| node_status(cluster, dead)["state"] == "dead",
    )
    .await;
    let (code, printed) = run_status(&format!("{url}/"), &[]).await;
    assert_eq!(
        (code, node_line(&printed, dead)[1]),
        (Some(1), "dead"),
        "{printed}"
    );

    let (code, printed) = run_status(&url, &["--json"]).await;
    let response: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(code, Some(1));
    assert_eq!(response["leader"], node_name(leader));
    assert_eq!(node_status(&response, dead)["state"], "dead");
}

#[tokio::test]
async fn without_a_leader_the_exit_status_is_1() {
    let cluster = start(TestKafka::shared().await.bootstrap(), &[]).await;
    cluster.node(0).wait_for_log("kafka is reachable").await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    wait_for_status(&cluster.node(0).admin(), "there is no leader", |cluster| {
        cluster["leader"].is_null()
    })
    .await;
    let (code, printed) = run_status(&cluster.node(0).admin_url(), &[]).await;
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("without a leader"), "{printed}");
    assert!(printed.contains("not responding"), "{printed}");
    // `/readyz` and the metrics report the same.
    let node = cluster.node(0);
    let ready = node.client().call(Method::GET, "/readyz", ()).await;
    assert_eq!(ready.expect(200)["leader"], "degraded");
    let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
    let metrics = metrics.expect(200).text;
    assert!(
        metrics.contains("\nsluice_raft_has_leader 0\n"),
        "{metrics}"
    );
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_node_that_was_stopped_in_order_has_left_and_is_no_problem() {
    let cluster = start(NO_KAFKA, &[("SLUICE_DRAIN__LINGER", "100ms")]).await;
    let stopped = (leader_number(&cluster).await + 1) % 3;
    cluster.terminate(stopped);
    assert_eq!(cluster.wait_for_exit(stopped, DEADLINE).await, Some(0));
    for number in (0..3).filter(|number| *number != stopped) {
        let admin = cluster.node(number).admin();
        let seen = wait_for_status(&admin, "the node has left", |cluster| {
            node_status(cluster, stopped)["left"] == true
        })
        .await;
        assert_eq!(node_status(&seen, stopped)["state"], "dead");
        let (code, printed) = run_status(&cluster.node(number).admin_url(), &[]).await;
        assert_eq!(node_line(&printed, stopped)[1..3], ["left", "learner"]);
        // Nothing else is wrong.
        let problem = format!(
            "Not healthy: {} does not reach Kafka, see its log.",
            node_name(number)
        );
        assert_eq!((code, printed.lines().next()), (Some(1), Some(&*problem)));
        let metrics = admin.call(Method::GET, "/metrics", ()).await;
        let metrics = metrics.expect(200).text;
        for (state, count) in [("alive", 2), ("dead", 0), ("left", 1)] {
            let expected = format!("\nsluice_cluster_nodes{{state=\"{state}\"}} {count}\n");
            assert!(metrics.contains(&expected), "{expected} in {metrics}");
        }
    }
    cluster.wait_for_log("a node has left").await;
    assert_eq!(cluster.log_lines_with("a node has left").len(), 1);
    let declared = cluster.log_lines_with("declaring a node dead");
    assert!(declared.is_empty(), "{declared:?}");
}

#[tokio::test]
async fn an_unreachable_node_is_reported_in_one_sentence() {
    let nobody = ReservedPort::reserve().unwrap();
    let node = TestNode::builder().bootstrap(NO_KAFKA).start().await;
    for (url, why) in [
        (format!("http://{}", nobody.address()), "Connection refused"),
        (nobody.address(), "its admin port (admin.bind)"),
        (node.url(), "this is the admin port"),
    ] {
        let (code, printed) = run_status(&url, &[]).await;
        assert_eq!(code, Some(69), "{printed}");
        assert_eq!(printed.lines().count(), 1, "{printed}");
        assert!(printed.contains(&url) && printed.contains(why), "{printed}");
    }
}

#[tokio::test]
async fn a_key_without_the_right_is_a_wrong_argument_and_not_an_unreachable_node() {
    let rules = "[role.prometheus]\nadmin = \"metrics\"\n[role.auditor]\nadmin = \"read\"";
    let access = AccessFile::create(&["prometheus", "auditor"], rules).unwrap();
    let node = TestNode::builder().bootstrap(NO_KAFKA).access(&access);
    let node = node.start().await;
    let url = node.admin_url();
    let address = url.strip_prefix("http://").unwrap();
    // Without Kafka, the status is 1 for those who may see it.
    for (arguments, expected) in [
        (vec![], 64),
        (vec!["--api-key", access.key("prometheus")], 64),
        (vec!["--api-key", access.key("auditor")], 1),
    ] {
        let (code, printed) = run_status(address, &arguments).await;
        assert_eq!(code, Some(expected), "{printed}");
        assert_eq!(
            printed.contains("set --api-key"),
            expected == 64,
            "{printed}"
        );
    }
}
