//! Tests a client that needs longer for a full response than its session lasts, and has no timer.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestNode, TestTopic, eventually, unique};

const RECORDS: usize = 120;
/// All records together take more than twice the session timeout.
const TIME_PER_RECORD: Duration = Duration::from_millis(160);

#[tokio::test]
async fn the_plain_loop_gets_through_and_the_diagnosis_says_what_to_set() {
    let topic = TestTopic::create(1).await;
    topic.write(0, RECORDS).await;
    let client = topic.client();
    let group = unique("slow");
    // Without a `consumer_id`, only the group connects the sessions.
    let options = json!({"group_id": group, "session_timeout_ms": 8_000});
    let first = topic.subscribe(options.clone()).await;
    first.read(RECORDS).await;
    first.wait_until_gone().await;

    let session = topic.subscribe(options).await;
    let mut cursor = session.subscribe_response["cursor"].clone();
    let mut sizes = Vec::new();
    while sizes.iter().sum::<usize>() < RECORDS / 2 {
        let polled = session.poll(json!({"after": cursor, "commit": true})).await;
        let count = polled.records().len();
        // This is the client's work, not a wait for the node.
        tokio::time::sleep(TIME_PER_RECORD * u32::try_from(count).unwrap()).await;
        sizes.push(count);
        cursor = polled["cursor"].clone();
    }
    session.commit(json!({"cursor": cursor})).await.expect(200);
    assert_eq!(sizes[0], 1);
    let largest = sizes.iter().max().unwrap();
    assert!((2..=32).contains(largest), "{sizes:?}");

    let admin = TestNode::shared().await.admin();
    // The groups of other tests have more alerts than one response lists.
    let alerts = format!("/api/alerts?group_id={group}");
    eventually(
        Duration::from_secs(90),
        "an alert says what to set",
        async || {
            client.position(session.id()).await.expect(200);
            let listed = admin.call(Method::GET, &alerts, ()).await.expect(200);
            listed["alerts"].as_array().unwrap().iter().any(|alert| {
                alert["kind"] == "too_slow"
                    && alert["detail"]
                        .as_str()
                        .unwrap()
                        .contains("Set max_records to")
            })
        },
    )
    .await;
    session.delete().await;
}
