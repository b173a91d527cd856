//! Tests that sessions continue when a node gets access rules.

use std::fs;

use sluice_tests::{AccessFile, TestKafka, TestNode};

use super::{PRINCIPALS, RULES, billing_session, create_topic, subscribe};

#[tokio::test]
async fn a_session_from_before_access_control_goes_on_for_principals_with_its_rights() {
    let topic = create_topic("billing", 0).await;
    let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_CLUSTER__DATA_DIR", "registry")
        .config("")
        .start()
        .await;
    let mut body = billing_session(&topic);
    body["consumer_id"] = "from-before".into();
    let id = subscribe(&node.client(), &body).await;

    let config = format!("[access]\nfile = {:?}\n", access.path());
    fs::write(node.folder().join("sluice.toml"), config).unwrap();
    node.restart().await.unwrap();
    node.client()
        .position(&id)
        .await
        .expect_problem(401, "unauthorized");
    let billing = access.client("billing", &node.client());
    billing.position(&id).await.expect(200);
    assert_eq!(subscribe(&billing, &body).await, id);
    let shop = access.client("shop", &node.client());
    let refused = shop.position(&id).await;
    refused.expect_problem(404, "consumer_not_found");
}
