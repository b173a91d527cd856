//! Tests what a session with many partitions sends to Kafka.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestNode, TestTopic, offsets_of};

/// More than librdkafka gets in one list.
const PARTITIONS: i32 = 501;
const LAST: i32 = PARTITIONS - 1;

#[tokio::test]
async fn a_commit_confirms_all_partitions_and_sends_only_the_first_and_those_that_have_changed() {
    let topic = TestTopic::create(PARTITIONS).await;
    topic.write(LAST, 1).await;
    let session = topic
        .subscribe(json!({"auto_offset_reset": "latest"}))
        .await;
    let stored = async || {
        let reading = (topic.kafka()).committed_with_metadata(session.group(), topic.name());
        reading.await.unwrap()
    };
    assert_eq!(stored().await.len(), 501, "all starts must be committed");
    assert_eq!(stored().await[&LAST].0, 1);

    let mut expected = session.committed().await;
    // Every 15 s, all offsets are sent. Of three commits, the first and at most one other do that.
    let mut rewritten = Vec::new();
    for _ in 0..3 {
        let before = stored().await;
        let offset = topic.write(7, 1).await[0];
        let response = session.poll(json!({"timeout_ms": 30_000})).await;
        let body = json!({"cursor": response["cursor"]});
        let committed = session.commit(body).await.expect(200);
        expected.insert(7, offset + 1);
        assert_eq!(offsets_of(&committed, topic.name()), expected);
        assert_eq!(session.committed().await, expected);
        // The metadata has the number of the commit.
        let mut after = stored().await;
        after.retain(|partition, commit| before[partition] != *commit);
        rewritten.push(Vec::from_iter(after.into_keys()));
    }
    assert!(rewritten.contains(&vec![0, 7]), "{rewritten:?}");

    let body = json!({"topic": topic.name(), "offset": "earliest"});
    session.seek(body).await.expect(200);
    let read = session.read(4).await;
    assert!(read.iter().any(|it| it["partition"] == LAST), "{read:?}");

    let admin = TestNode::shared().await.admin();
    let path = format!("/api/groups/{}", session.group());
    let group = admin.call(Method::GET, &path, ()).await.expect(200);
    let last = &group["partitions"][500];
    assert_eq!([&last["committed"], &last["end"]], [1, 1], "{last}");
    session.delete().await;
}
