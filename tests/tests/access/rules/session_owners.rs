//! Tests that a session belongs to the principal that created it.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, TestKafka, TestNode, eventually, partition_offsets, unique,
};

use super::{DEADLINE, NodeWithRules, RULES, billing_session, create_topic, subscribe};

#[tokio::test]
async fn requests_of_another_principal_do_not_keep_a_session_alive() {
    let node = NodeWithRules::shared().await;
    let billing = node.client("billing");
    let twin = node.client("twin");
    let mut body = billing_session(&create_topic("billing", 0).await);
    body["session_timeout_ms"] = json!(1_000);
    let id = subscribe(&billing, &body).await;
    eventually(DEADLINE, "the session expires", async || {
        let refused = twin.position(&id).await;
        refused.expect_problem(404, "consumer_not_found");
        // This does not renew the session either.
        billing.describe(&id).await.status() == Some(404)
    })
    .await;
}

/// Returns the only session of a group, as the admin port lists it.
async fn listed(node: &NodeWithRules, group: &Value) -> Value {
    let query = [("group_id", group.as_str().unwrap())];
    let page = node
        .admin("auditor")
        .list_sessions(&query)
        .await
        .expect(200);
    let sessions = page["consumers"].as_array().unwrap();
    assert_eq!(sessions.len(), 1, "{sessions:?}");
    sessions[0].clone()
}

/// Sends `POST /consume` for one message, and returns its offset.
async fn consume_one(client: &ApiClient, topic: &str, group: &str) -> i64 {
    let body = json!({"topic": topic, "group_id": group, "max_messages": 1, "timeout": 30});
    let response = client
        .call(Method::POST, "/consume", body)
        .await
        .expect(200);
    response["messages"][0]["offset"].as_i64().unwrap()
}

#[tokio::test]
async fn principals_with_the_rights_share_the_session_of_one_call_reading() {
    let node = NodeWithRules::shared().await;
    let topic = create_topic("billing", 2).await;
    let group = unique("billing-group");
    let billing = node.client("billing");
    let twin = node.client("twin");
    assert_eq!(consume_one(&billing, &topic, &group).await, 0);
    assert_eq!(consume_one(&twin, &topic, &group).await, 1);

    // It counts in the limit of its creator.
    assert_eq!(listed(node, &json!(group)).await["principal"], "billing");
}

#[tokio::test]
async fn a_waiting_call_gets_no_message_after_its_principal_has_lost_the_right() {
    let kafka = TestKafka::shared().await;
    let access = AccessFile::create(&["billing", "twin"], RULES).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let [billing, twin] = ["billing", "twin"].map(|name| access.client(name, &node.client()));
    let topic = create_topic("billing", 0).await;
    let group = unique("billing-group");
    let body = json!({"topic": topic, "group_id": group, "timeout": 60});
    let waiting = billing.call(Method::POST, "/consume", body);
    let changing = async {
        // The first two are the rights of `billing`.
        let rules = RULES.replacen("billing.*", "invoices.*", 2);
        access.replace_rules(&rules).unwrap();
        let messages = format!("/messages/{topic}");
        eventually(DEADLINE, "the new rules are in force", async || {
            let response = billing.call(Method::GET, &messages, ()).await;
            response.status() == Some(403)
        })
        .await;
        kafka.fill(&topic, 1, 0).await.unwrap();
    };
    let (refused, ()) = futures::join!(waiting, changing);
    refused.expect_problem(403, "access_denied");
    assert_eq!(consume_one(&twin, &topic, &group).await, 0);
}

#[tokio::test]
async fn a_poll_that_began_under_observed_rules_gets_no_record_of_another_principal() {
    let kafka = TestKafka::shared().await;
    let observed = format!("mode = \"observe\"\n{RULES}");
    let access = AccessFile::create(&["billing", "shop"], &observed).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let [billing, shop] = ["billing", "shop"].map(|name| access.client(name, &node.client()));
    let topic = create_topic("billing", 0).await;
    let id = subscribe(&billing, &billing_session(&topic)).await;
    let waiting = shop.consume(&id, json!({"timeout_ms": 60_000}));
    let changing = async {
        access.replace_rules(RULES).unwrap();
        eventually(DEADLINE, "the rules are enforced", async || {
            shop.position(&id).await.code() == Some("consumer_not_found")
        })
        .await;
        kafka.fill(&topic, 1, 0).await.unwrap();
    };
    let (refused, ()) = futures::join!(waiting, changing);
    refused.expect_problem(404, "consumer_not_found");
    let polled = billing.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert_eq!(partition_offsets(polled.expect(200).records()), [(0, 0)]);
}
