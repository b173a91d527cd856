//! Tests stopped groups on a broker that delays their first rebalance and lets their offsets expire. The
//! shared broker does neither.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResult, TestKafka, TestNode, eventually, unique};

use crate::transactions::write_and_commit;

/// Longer than the shortest retention of offsets that Kafka allows, which is a minute.
const DEADLINE: Duration = Duration::from_secs(240);

async fn wait_until_ready(node: &TestNode) -> ApiClient {
    let client = node.client();
    eventually(DEADLINE, "the node is ready", async || {
        client.call(Method::GET, "/readyz", ()).await.status() == Some(200)
    })
    .await;
    client
}

/// Opens a session that has the name of its group, with the default of `auto_offset_reset`.
async fn subscribe(client: &ApiClient, group: &str, topic: &str) {
    let spec = json!({"consumer_id": group, "group_id": group, "topics": [topic],
                      "session_timeout_ms": 600_000});
    client.subscribe(spec).await.expect(200);
}

/// Polls one record, and returns its offset and the result of the transaction that copies it.
async fn copy_next(client: &ApiClient, session: &str, output: &str) -> (Value, ApiResult) {
    let polled = eventually(DEADLINE, "there is a record", async || {
        let polled = client.consume(session, json!({"max_records": 1})).await;
        Some(polled.expect(200)).filter(|polled| !polled.records().is_empty())
    })
    .await;
    let offset = polled["records"][0]["offset"].clone();
    let records = json!([{"topic": output, "value": offset}]);
    let body = json!({"cursor": polled["cursor"], "records": records});
    let result = eventually(DEADLINE, "the transaction has an outcome", async || {
        let result = write_and_commit(client, session, body.clone()).await;
        (!matches!(result.status(), Some(503 | 504))).then_some(result)
    })
    .await;
    (offset, result)
}

#[tokio::test]
#[ignore = "waits for Kafka to expire offsets: make soak"]
async fn after_their_offsets_have_expired_a_reader_skips_nothing_and_a_transform_repeats_nothing() {
    let kafka = TestKafka::builder()
        .initial_rebalance_delay(Duration::from_secs(3))
        .property("offsets.retention.minutes", 1)
        .property("offsets.retention.check.interval.ms", 1_000)
        .start()
        .await;
    let state = tempfile::tempdir().unwrap();
    let node = TestNode::builder()
        .kafka(&kafka)
        // The default, which the builder replaces.
        .env("SLUICE_CLUSTER__IN_MEMORY", false)
        .env("STATE_DIRECTORY", state.path().display())
        .start()
        .await;
    let [input, output, reader, transform] = ["input", "output", "reader", "transform"].map(unique);
    for topic in [&input, &output] {
        kafka.create_topic(topic, 1).await.unwrap();
    }
    let client = wait_until_ready(&node).await;
    for group in [&reader, &transform] {
        subscribe(&client, group, &input).await;
    }
    kafka.fill(&input, 2, 0).await.unwrap();
    let (offset, copied) = copy_next(&client, &transform, &output).await;
    assert_eq!(offset, 0);
    assert_eq!(copied.expect(200)["outcome"], "written");
    for group in [&reader, &transform] {
        client.delete(group).await.expect(204);
    }
    for group in [&reader, &transform] {
        eventually(DEADLINE, "the offsets have expired", async || {
            kafka.committed(group, &input).await.unwrap().is_empty()
        })
        .await;
    }
    node.kill();
    node.restart().await.unwrap();
    let client = wait_until_ready(&node).await;

    for group in [&reader, &transform] {
        subscribe(&client, group, &input).await;
    }
    let position = client.position(&reader).await.expect(200);
    assert_eq!(position["offsets"][&input]["0"], 0);
    let (_, refused) = copy_next(&client, &transform, &output).await;
    refused.expect_problem(422, "no_committed_offset");

    let next = json!({"topic": input, "partition": 0, "offset": 1});
    client.seek(&transform, next).await.expect(200);
    let (offset, copied) = copy_next(&client, &transform, &output).await;
    assert_eq!(offset, 1);
    assert_eq!(copied.expect(200)["outcome"], "written");
    eventually(DEADLINE, "each input has one output", async || {
        kafka.read_all(&output).await.unwrap().len() == 2
    })
    .await;
}
