//! Tests that each principal has its own ids for sessions, and that operators can name them all.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestKafka, eventually, unique};

use super::{DEADLINE, NodeWithRules, billing_session, subscribe};

/// Returns the `consumer_id` of each row of a list, sorted.
fn ids(rows: &Value) -> Vec<&str> {
    let rows = rows.as_array().into_iter().flatten();
    let mut ids: Vec<_> = rows.filter_map(|row| row["consumer_id"].as_str()).collect();
    ids.sort_unstable();
    ids
}

#[tokio::test]
async fn two_principals_use_the_same_id_in_one_group() {
    let node = NodeWithRules::shared().await;
    let topic = unique("billing.orders");
    let kafka = TestKafka::shared().await;
    kafka.create_topic(&topic, 2).await.unwrap();
    let billing = node.client("billing");
    let twin = node.client("twin");
    let name = unique("worker");
    let mut body = billing_session(&topic);
    body["consumer_id"] = json!(name);
    body["session_timeout_ms"] = json!(600_000);
    assert_eq!(subscribe(&billing, &body).await, name);
    let of_billing = format!("{name}@billing");
    let refused = twin.describe(&of_billing).await;
    refused.expect_problem(404, "consumer_not_found");
    assert_eq!(subscribe(&twin, &body).await, name);
    let of_twin = format!("{name}@twin");

    let operator = node.admin("operator");
    let group = format!("/api/groups/{}", body["group_id"].as_str().unwrap());
    eventually(DEADLINE, "Kafka has both as members", async || {
        let described = operator.call(Method::GET, &group, ()).await.response();
        let has_both = ids(&described["members"]) == [&of_billing, &of_twin];
        has_both.then_some(()).ok_or(described.text)
    })
    .await;

    let end = async |id: &str| {
        let path = format!("/api/consumers/{id}/end");
        operator.call(Method::POST, &path, ()).await
    };
    let ambiguous = end(&name).await.expect_problem(422, "invalid_field");
    assert!(ambiguous.text.contains(&of_twin), "{}", ambiguous.text);
    end(&of_twin).await.expect(204);
    let ended = twin.describe(&name).await;
    ended.expect_problem(404, "consumer_not_found");
    let described = billing.describe(&name).await.expect(200);
    assert_eq!(described["consumer_id"], name);
    // It was never fenced and opened again.
    assert_eq!(described["epoch"], 1);
    billing.delete(&name).await.expect(204);
}

#[tokio::test]
async fn instances_are_listed_and_found_by_their_own_names() {
    let node = NodeWithRules::shared().await;
    let group = unique("billing-group");
    let suffix = unique("reader");
    let name = format!("a/b:{suffix}");
    let in_path = format!("a%2Fb%3A{suffix}");
    let create = async |client: &ApiClient| {
        let path = format!("/consumers/{group}");
        let body = json!({"name": name});
        client.call(Method::POST, &path, body).await
    };
    let billing = node.client("billing");
    let created = create(&billing).await.expect(200);
    assert_eq!(created["instance_id"], name);
    create(&billing).await.expect(409);

    let operator = node.admin("operator");
    let details = format!("/api/consumers/{in_path}/details");
    let found = operator.call(Method::GET, &details, ()).await.expect(200);
    let of_billing = format!("a/b%3A{suffix}:{group}@billing");
    assert_eq!(found["consumer"]["consumer_id"], of_billing);

    let twin = node.client("twin");
    create(&twin).await.expect(200);
    let listed = operator.list_sessions(&[("search", &name)]).await;
    let of_twin = format!("a/b%3A{suffix}:{group}@twin");
    assert_eq!(
        ids(&listed.expect(200)["consumers"]),
        [&of_billing, &of_twin]
    );

    let end = format!("/api/consumers/a%2Fb%253A{suffix}:{group}@twin/end");
    operator.call(Method::POST, &end, ()).await.expect(204);
    let instance = format!("/consumers/{group}/instances/{in_path}");
    twin.call(Method::DELETE, &instance, ()).await.expect(404);
    let deleted = billing.call(Method::DELETE, &instance, ()).await;
    deleted.expect(204);
}
