//! Tests that an operator's request for a session or a group does no more than the operator has seen.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, eventually, unique};

use super::{DEADLINE, node, topic};

async fn set_offset(admin: &ApiClient, group: &str, topic: &str, offset: i64) {
    let path = format!("/api/groups/{group}/reset-offsets");
    let body = json!({"offsets": {topic: {"0": offset}}, "create": true});
    eventually(DEADLINE, "the group has the offset", async || {
        let reset = admin.call(Method::POST, &path, &body).await.response();
        (reset["complete"] == true).then_some(()).ok_or(reset.text)
    })
    .await;
}

#[tokio::test]
async fn ending_a_session_leaves_a_later_one_with_its_id_alone() {
    let node = node().await;
    let admin = node.admin();
    let topic = topic(1).await;
    let id = unique("clerk");
    let subscribe = async || {
        let body = json!({"consumer_id": id, "group_id": unique("group"), "topics": [topic]});
        node.client().subscribe(body).await.expect(200);
        let path = format!("/api/consumers/{id}/details");
        let shown = admin.call(Method::GET, &path, ()).await.expect(200);
        shown["consumer"]["etag"].as_str().unwrap().to_owned()
    };
    let end = async |etag: &str| {
        let path = format!("/api/consumers/{id}/end");
        let ending = admin.call_with_header(Method::POST, &path, ("if-match", etag), ());
        ending.await
    };
    let first = subscribe().await;
    end(&first).await.expect(204);
    let second = subscribe().await;

    end(&first).await.expect_problem(412, "precondition_failed");
    end(&second).await.expect(204);
}

#[tokio::test]
async fn a_group_is_deleted_only_with_the_offsets_that_were_read() {
    let admin = node().await.admin();
    let topic = topic(5).await;
    let group = unique("group");
    let path = format!("/api/groups/{group}");
    set_offset(&admin, &group, &topic, 1).await;
    let first = admin.call(Method::GET, &path, ()).await.expect(200);
    set_offset(&admin, &group, &topic, 2).await;
    let second = admin.call(Method::GET, &path, ()).await.expect(200);

    let delete = async |etag: &str| {
        let deleting = admin.call_with_header(Method::DELETE, &path, ("if-match", etag), ());
        deleting.await
    };
    let late = delete(first.str_field("etag")).await;
    late.expect_problem(412, "precondition_failed");
    delete(second.str_field("etag")).await.expect(204);
}

#[tokio::test]
async fn the_readers_of_a_topic_are_listed_without_a_session() {
    let admin = node().await.admin();
    let topic = topic(5).await;
    // The shared Kafka has many groups, which are asked in the order of their ids.
    let [behind, done] = ["0-behind", "0-done"].map(unique);
    set_offset(&admin, &behind, &topic, 2).await;
    set_offset(&admin, &done, &topic, 5).await;

    let path = format!("/api/groups?limit=1&readers_of={topic}");
    let expected = json!([
        {"group_id": behind, "lag_records": 3},
        {"group_id": done, "lag_records": 0},
    ]);
    eventually(DEADLINE, "both groups are listed", async || {
        let listed = admin.call(Method::GET, &path, ()).await.expect(200);
        let is_expected = listed["readers"]["groups"] == expected;
        is_expected.then_some(()).ok_or(listed.text)
    })
    .await;
}
