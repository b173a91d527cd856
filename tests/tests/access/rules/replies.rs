//! Tests the rights of a request that waits for its reply.

use reqwest::Method;
use serde_json::json;
use sluice_tests::TestKafka;
use sluice_tests::kafka::TestRecord;

use super::{NodeWithRules, create_topic};
use crate::replies::follow;

#[tokio::test]
async fn a_request_needs_both_rights_before_it_is_written_and_its_reply_must_pass_the_filter() {
    let kafka = TestKafka::shared().await;
    let alice = NodeWithRules::shared().await.client("alice");
    let requests = create_topic("billing", 0).await;
    let replies = create_topic("billing", 0).await;
    let foreign = create_topic("shop", 0).await;
    let send = async |topic: &str, reply_topic: &str| {
        let path = format!("/api/topics/{topic}/request?reply_topic={reply_topic}&timeout_ms=0");
        alice.call(Method::POST, &path, json!({"value": 1})).await
    };
    for (topic, reply_topic) in [(&requests, &foreign), (&foreign, &replies)] {
        let refused = send(topic, reply_topic).await;
        refused.expect_problem(403, "access_denied");
        assert_eq!(kafka.end_offsets(topic).await.unwrap()[&0], 0);
    }

    let pending = send(&requests, &replies).await.expect(202);
    let id = pending.str_field("correlation_id");
    let reply = |key: &str| {
        TestRecord::value("2")
            .key(key)
            .header("kafka_correlationId", id)
    };
    let records = ["bob", "alice"].map(reply);
    kafka.produce(&replies, records).await.unwrap();
    let response = follow(&alice, &pending, 30_000).await.expect(200);
    assert_eq!(response["reply"]["key"], "alice");
}
