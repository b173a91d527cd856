//! Tests topics that are deleted and created again before Kafka's clients notice.

use kacrab_protocol::generated::MetadataResponseData;
use serde_json::{Value, json};
use sluice_tests::kafka::RewritingProxy;
use sluice_tests::{
    TestKafka, TestNode, TestSession, TestTopic, eventually, partition_offsets, unique,
};

use crate::sessions::groups::DEADLINE;

/// Checks that the session's next records are these offsets of partition 0.
async fn read_until(session: &TestSession, expected: std::ops::Range<i64>, by_cursor: bool) {
    let expected: Vec<(i32, i64)> = expected.map(|offset| (0, offset)).collect();
    let mut seen = Vec::new();
    let mut after = Value::Null;
    eventually(
        DEADLINE,
        "the topic is read from its beginning",
        async || {
            let mut poll = json!({"timeout_ms": 500});
            if by_cursor && !after.is_null() {
                poll["after"] = after.clone();
            }
            let polled = session.poll(poll).await;
            after = polled["cursor"].clone();
            seen.extend(partition_offsets(polled.records()));
            seen.len() >= expected.len()
        },
    )
    .await;
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn a_topic_that_was_created_again_is_read_from_its_beginning() {
    let topic = TestTopic::create(1).await;
    let earliest = topic.subscribe(json!({})).await;
    let latest = json!({"auto_offset_reset": "latest", "auto_commit": true,
                        "auto_commit_interval_ms": 50});
    let latest = topic.subscribe(latest).await;
    // The new log is longer than the former one, and shorter.
    for (before, after) in [(5, 8), (5, 3)] {
        let start = topic.kafka().end_offsets(topic.name()).await.unwrap()[&0];
        topic.write(0, before).await;
        let end = start + i64::try_from(before).unwrap();
        read_until(&earliest, start..end, true).await;
        read_until(&latest, start..end, false).await;
        earliest.commit(()).await.expect(200);

        topic.recreate(1).await;
        topic.write(0, after).await;
        let all = 0..i64::try_from(after).unwrap();
        read_until(&earliest, all.clone(), true).await;
        read_until(&latest, all.clone(), false).await;
        let committed = earliest.commit(()).await.expect(200);
        assert_eq!(committed["offsets"][topic.name()]["0"], all.end);
        latest.poll(json!({"timeout_ms": 0})).await;
        latest.wait_for_commits([(0, all.end)]).await;
    }
}

/// Lets a session read and commit 5 records. Then replaces the topic by one with 8 records, and
/// returns the metadata of the commit.
async fn metadata_from_deleted_topic(topic: &TestTopic) -> String {
    topic.write(0, 5).await;
    let session = topic.subscribe(json!({})).await;
    session.read(5).await;
    session.commit(()).await.expect(200);
    let kafka = topic.kafka();
    let commits = kafka.committed_with_metadata(session.group(), topic.name());
    let (_, metadata) = commits.await.unwrap().remove(&0).unwrap();
    session.delete().await;
    topic.recreate(1).await;
    topic.write(0, 8).await;
    metadata
}

/// Returns a new group that has committed the offset 5 with this metadata.
async fn group_at_five(topic: &TestTopic, metadata: &str) -> String {
    let kafka = topic.kafka();
    let group = unique("group");
    let committed = kafka.commit_with_metadata(&group, topic.name(), [(0, 5)], metadata);
    committed.await.unwrap();
    group
}

#[tokio::test]
async fn a_session_that_commits_and_ends_before_it_notices_makes_its_group_skip_nothing() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let first = topic.subscribe(json!({})).await;
    first.read(5).await;
    topic.recreate(1).await;
    topic.write(0, 8).await;
    // This commits 5, unless the session has already noticed the new topic. The tests below make
    // such a commit themselves.
    let _ = first.commit(()).await;
    first.delete().await;

    let next = topic.subscribe(json!({"group_id": first.group()})).await;
    assert_eq!(next.positions().await[&0], 0);
}

#[tokio::test]
async fn a_commit_for_the_deleted_topic_is_ignored_and_replaced() {
    let topic = TestTopic::create(1).await;
    let metadata = metadata_from_deleted_topic(&topic).await;
    for policy in ["earliest", "latest"] {
        let group = group_at_five(&topic, &metadata).await;
        let options = json!({"group_id": group, "auto_offset_reset": policy});
        let session = topic.subscribe(options).await;
        assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
        assert_eq!(session.committed().await[&0], 0, "{policy}");
    }

    let group = group_at_five(&topic, &metadata).await;
    let body = topic.subscribe_body(&json!({"group_id": group, "auto_offset_reset": "none"}));
    let refused = topic.client().subscribe(body).await;
    refused.expect_problem(422, "no_committed_offset");
}

#[tokio::test]
async fn a_manual_assignment_ignores_a_commit_for_the_deleted_topic() {
    let topic = TestTopic::create(1).await;
    let metadata = metadata_from_deleted_topic(&topic).await;
    let group = group_at_five(&topic, &metadata).await;
    // The session has not known the recreated topic before the assignment.
    let other = TestTopic::create(1).await;
    let session = other.subscribe(json!({"group_id": group})).await;
    let partitions = json!({"topics": {topic.name(): [0]}});
    let assigned = other.client().assign(session.id(), partitions).await;
    assigned.expect(200);
    assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
}

#[tokio::test]
async fn a_commit_that_was_copied_from_another_cluster_is_used() {
    let topic = TestTopic::create(1).await;
    let metadata = metadata_from_deleted_topic(&topic).await;
    // The last field is `cluster/topic id`.
    let (fields, origin) = metadata.rsplit_once(' ').unwrap();
    let (cluster, topic_id) = origin.split_once('/').unwrap();
    let other_cluster = !u32::from_str_radix(cluster, 16).unwrap();
    let copied = format!("{fields} {other_cluster:08x}/{topic_id}");
    // Other clients write no topic id.
    for metadata in [copied.as_str(), ""] {
        let group = group_at_five(&topic, metadata).await;
        let session = topic.subscribe(json!({"group_id": group})).await;
        assert_eq!(session.positions().await[&0], 5, "{metadata:?}");
    }
}

#[tokio::test]
async fn a_manually_assigned_topic_that_was_created_again_is_read_from_its_beginning() {
    let subscribed = TestTopic::create(1).await;
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let session = subscribed
        .subscribe(json!({"auto_offset_reset": "latest"}))
        .await;
    let partitions = json!({"topics": {topic.name(): [0]}});
    let assigned = topic.client().assign(session.id(), partitions).await;
    assigned.expect(200);
    // The registry now has the start 5, which is also inside the new log.
    topic.recreate(1).await;
    topic.write(0, 8).await;
    read_until(&session, 0..8, false).await;
}

#[tokio::test]
async fn a_topic_that_was_created_again_before_it_is_assigned_again_is_read_once() {
    let other = TestTopic::create(1).await;
    let topic = TestTopic::create(1).await;
    let session = other.subscribe(json!({})).await;
    let assign = async |to: &TestTopic| {
        let partitions = json!({"topics": {to.name(): [0]}});
        let assigned = to.client().assign(session.id(), partitions).await;
        assigned.expect(200);
    };
    assign(&topic).await;
    assign(&other).await;
    topic.recreate(1).await;
    topic.write(0, 8).await;
    assign(&topic).await;
    read_until(&session, 0..8, false).await;
    session.commit(()).await.expect(200);
    let commits = (topic.kafka()).committed_with_metadata(session.group(), topic.name());
    let (_, metadata) = commits.await.unwrap().remove(&0).unwrap();
    // The start of the new topic is recorded like a seek. If that came later, the records would repeat.
    let seek_count = metadata.split(' ').nth(2);
    assert_eq!(seek_count, Some("1"), "{metadata}");
}

#[tokio::test]
async fn a_node_warns_if_kafka_reports_no_topic_ids() {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let warning = "kafka reports no topic ids";
    topic.subscribe(json!({})).await;
    assert!(!node.log_contains(warning));
    proxy.rewrite(|response: &mut MetadataResponseData| {
        for topic in &mut response.topics {
            topic.topic_id = Default::default();
        }
    });
    node.wait_for_log(warning).await;
}
