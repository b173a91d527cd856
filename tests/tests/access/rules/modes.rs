//! Tests that a node says whether access is controlled, and that rules can be tried out.

use reqwest::Method;
use sluice_tests::{AccessFile, TestKafka, TestNode, eventually};

use super::{DEADLINE, PRINCIPALS, RULES, billing_session, create_topic, subscribe};

/// Checks that the probe, the metrics and the log of a node name this mode of access control.
async fn assert_mode(node: &TestNode, mode: &str, log: &str) {
    let ready = node
        .client()
        .call(Method::GET, "/readyz", ())
        .await
        .expect(200);
    assert_eq!(ready["access"], mode);
    node.wait_for_log(log).await;
}

/// Returns the metrics about access control.
fn modes_in(metrics: &str) -> Vec<&str> {
    let lines = metrics.lines();
    lines
        .filter(|line| line.starts_with("sluice_access_control{"))
        .collect()
}

#[tokio::test]
async fn a_node_says_that_it_has_no_access_control() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    assert_mode(
        &node,
        "off",
        "no access control: anyone who connects is trusted",
    )
    .await;
    let metrics = node
        .admin()
        .call(Method::GET, "/metrics", ())
        .await
        .expect(200);
    let expected = [
        "sluice_access_control{mode=\"enforce\"} 0",
        "sluice_access_control{mode=\"observe\"} 0",
        "sluice_access_control{mode=\"off\"} 1",
    ];
    assert_eq!(modes_in(&metrics.text), expected);
}

#[tokio::test]
async fn rules_that_are_only_observed_refuse_nothing_until_they_are_enforced() {
    let topic = create_topic("billing", 1).await;
    let observed = format!("mode = \"observe\"\n{RULES}");
    let access = AccessFile::create(&PRINCIPALS, &observed).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.access(&access).start().await;
    assert_mode(&node, "observe", "the access rules are only observed").await;
    let billing = access.client("billing", &node.client());
    let shop = access.client("shop", &node.client());
    let id = subscribe(&billing, &billing_session(&topic)).await;
    shop.position(&id).await.expect(200);
    let messages = format!("/messages/{topic}");
    shop.call(Method::GET, &messages, ()).await.expect(200);

    access.replace_rules(RULES).unwrap();
    eventually(DEADLINE, "the rules are enforced", async || {
        let refused = shop.call(Method::GET, &messages, ()).await;
        refused.code() == Some("access_denied")
    })
    .await;
    shop.position(&id)
        .await
        .expect_problem(404, "consumer_not_found");
    billing.position(&id).await.expect(200);
    let created_under_rules = subscribe(&billing, &billing_session(&topic)).await;
    let operator = access.client("operator", &node.admin());
    let metrics = operator.call(Method::GET, "/metrics", ()).await.expect(200);
    let enforced = "sluice_access_control{mode=\"enforce\"} 1";
    assert!(
        modes_in(&metrics.text).contains(&enforced),
        "{}",
        metrics.text
    );

    access.replace_rules(&observed).unwrap();
    eventually(DEADLINE, "the rules are observed again", async || {
        shop.call(Method::GET, &messages, ()).await.status() == Some(200)
    })
    .await;
    billing.position(&created_under_rules).await.expect(200);
}
