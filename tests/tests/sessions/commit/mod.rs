//! Tests commits: of given offsets, of delivered records, by cursor, and automatic ones.

mod many_partitions;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, RewritingProxy};
use sluice_tests::{
    ApiResponse, TestKafka, TestNode, TestSession, TestTopic, offsets_of, partition_offsets,
};

/// Longer than any test, so that only the end of the session makes an automatic commit.
const NEVER_MS: u64 = 3_600_000;
/// Long enough for the other steps on a busy machine, and short enough to wait for.
const EXPIRY_MS: u64 = 3_000;

/// Returns a topic of two partitions with ten records each, and a session that has not read
/// anything.
async fn session_of_two_partitions(options: Value) -> (TestTopic, TestSession) {
    let topic = TestTopic::create(2).await;
    for partition in 0..2 {
        topic.write(partition, 10).await;
    }
    let session = topic.subscribe(options).await;
    (topic, session)
}

/// Returns a topic of one partition with ten records, and a session that has not read anything.
async fn session_of_one_partition(options: Value) -> (TestTopic, TestSession) {
    let topic = TestTopic::create(1).await;
    topic.write(0, 10).await;
    let session = topic.subscribe(options).await;
    (topic, session)
}

/// Polls for at most this number of records from a topic with one partition, and returns the
/// response.
async fn poll(session: &TestSession, max: usize, after: Option<&ApiResponse>) -> ApiResponse {
    let mut body = json!({"max_records": max});
    if let Some(after) = after {
        body["after"] = after["cursor"].clone();
    }
    session.poll(body).await
}

/// Returns the offset after the records of a response from a topic with one partition.
#[track_caller]
fn next_offset(response: &ApiResponse) -> i64 {
    let places = partition_offsets(response.records());
    places.last().expect("there are records").1 + 1
}

fn offsets<const N: usize>(offsets: [(i32, i64); N]) -> BTreeMap<i32, i64> {
    offsets.into()
}

#[tokio::test]
async fn a_poll_commits_the_cursor_that_it_continues_from() {
    let (_topic, session) = session_of_one_partition(json!({})).await;
    let first = poll(&session, 4, None).await;
    let body = json!({"after": first["cursor"], "commit": true, "max_records": 3});
    // The second request repeats one whose response was lost.
    for _ in 0..2 {
        let next = session.poll(body.clone()).await;
        assert_eq!(next.records()[0]["offset"], next_offset(&first));
        let committed = session.committed().await;
        assert_eq!(committed, offsets([(0, next_offset(&first))]));
    }
    for (body, field) in [
        (json!({"commit": true}), "commit"),
        (json!({"commit": true, "after": "damaged"}), "after"),
    ] {
        let refused = session.consume(body).await.expect(422);
        assert_eq!(refused["errors"][0]["field"], field);
    }
}

#[tokio::test]
async fn named_offsets_are_committed_and_move_no_position() {
    let (topic, session) = session_of_two_partitions(json!({})).await;
    let body = json!({"offsets": {topic.name(): {"0": 7, "1": 3}}});
    let response = session.commit(&body).await.expect(200);
    assert_eq!(response["offsets"], body["offsets"]);
    assert_eq!(
        response["generation"],
        session.subscribe_response["generation"]
    );
    assert!(
        response.json.get("not_assigned").is_none(),
        "{}",
        response.text
    );
    // The commit is answered after the broker has stored it, so it is visible at once.
    assert_eq!(session.committed().await, offsets([(0, 7), (1, 3)]));

    assert_eq!(session.positions().await, offsets([(0, 0), (1, 0)]));
    let mut read = partition_offsets(&session.read(20).await);
    read.sort_unstable();
    assert_eq!((read[0], read[10]), ((0, 0), (1, 0)));

    // The client may also commit a lower offset than before.
    let back = json!({"offsets": {topic.name(): {"0": 1}}});
    session.commit(back).await.expect(200);
    assert_eq!(session.committed().await, offsets([(0, 1), (1, 3)]));
    assert_eq!(session.positions().await, offsets([(0, 10), (1, 10)]));
}

#[tokio::test]
async fn the_next_session_of_the_group_starts_at_the_commit() {
    let (topic, session) = session_of_one_partition(json!({})).await;
    let body = json!({"offsets": {topic.name(): {"0": 6}}});
    session.commit(body).await.expect(200);
    session.delete().await;
    let next = topic.subscribe(json!({"group_id": session.group()})).await;
    assert_eq!(partition_offsets(&next.read(4).await)[0], (0, 6));
}

#[tokio::test]
async fn without_a_body_what_was_delivered_is_committed() {
    let (topic, session) = session_of_one_partition(json!({})).await;
    let nothing = session.commit(()).await.expect(200);
    assert_eq!(nothing["offsets"], json!({}));
    assert_eq!(session.committed().await, offsets([]));

    let first = poll(&session, 4, None).await;
    let response = session.commit(()).await.expect(200);
    let delivered = offsets([(0, next_offset(&first))]);
    assert_eq!(offsets_of(&response, topic.name()), delivered);
    assert_eq!(session.committed().await, delivered);

    // An empty object means the same as no body.
    let second = poll(&session, 4, None).await;
    session.commit(json!({})).await.expect(200);
    assert_eq!(
        session.committed().await,
        offsets([(0, next_offset(&second))])
    );
}

#[tokio::test]
async fn what_no_poll_has_shown_is_not_delivered() {
    let (_topic, session) = session_of_two_partitions(json!({})).await;
    let polled = session.poll(json!({"max_records": 1})).await;
    let shown = partition_offsets(polled.records())[0];
    session.commit(()).await.expect(200);
    assert_eq!(session.committed().await, offsets([(shown.0, 1)]));
}

#[tokio::test]
async fn a_commit_after_a_seek_commits_the_sought_offset() {
    let (topic, session) = session_of_two_partitions(json!({})).await;
    session.read(20).await;
    let seek = json!({"topic": topic.name(), "partition": 1, "offset": 4});
    session.seek(seek).await.expect(200);
    session.commit(()).await.expect(200);
    assert_eq!(session.committed().await, offsets([(0, 10), (1, 4)]));

    let (topic, unread) = session_of_two_partitions(json!({})).await;
    let seek = json!({"topic": topic.name(), "partition": 0, "offset": 2});
    unread.seek(seek).await.expect(200);
    unread.commit(()).await.expect(200);
    assert_eq!(unread.committed().await, offsets([(0, 2)]));
}

#[tokio::test]
async fn empty_offsets_commit_nothing() {
    let (topic, session) = session_of_one_partition(json!({})).await;
    session.read(10).await;
    for body in [
        json!({"offsets": {}}),
        json!({"offsets": {topic.name(): {}}}),
    ] {
        let response = session.commit(body).await.expect(200);
        assert_eq!(response["offsets"], json!({}));
        assert_eq!(session.committed().await, offsets([]));
    }
}

#[tokio::test]
async fn what_the_session_does_not_hold_is_listed_and_not_committed() {
    let (topic, session) = session_of_two_partitions(json!({})).await;
    let other = TestTopic::create(1).await;
    let body = json!({"offsets": {
        topic.name(): {"0": 5, "7": 1},
        other.name(): {"0": 1},
    }});
    let response = session.commit(body).await.expect(200);
    assert_eq!(response["offsets"], json!({topic.name(): {"0": 5}}));
    let foreign = json!({topic.name(): [7], other.name(): [0]});
    assert_eq!(response["not_assigned"], foreign);
    assert_eq!(session.committed().await, offsets([(0, 5)]));
    let elsewhere = other.kafka().committed(session.group(), other.name());
    assert_eq!(elsewhere.await.unwrap(), offsets([]));

    let body = json!({"offsets": {topic.name(): {"7": 1}, other.name(): {"0": 1}}});
    let refused = session.commit(body).await;
    let problem = refused.expect_problem(409, "partition_not_assigned");
    assert_eq!(problem["partitions"], foreign);
}

#[tokio::test]
async fn a_commit_by_cursor_is_of_the_positions_of_its_response() {
    let (topic, session) = session_of_one_partition(json!({})).await;
    let first = poll(&session, 4, None).await;
    session
        .read(10 - partition_offsets(first.records()).len())
        .await;
    let body = json!({"cursor": first["cursor"]});
    let response = session.commit(body).await.expect(200);
    let positions = offsets([(0, next_offset(&first))]);
    assert_eq!(offsets_of(&response, topic.name()), positions);
    assert_eq!(session.committed().await, positions);
    assert_eq!(session.positions().await, offsets([(0, 10)]));
}

#[tokio::test]
async fn a_cursor_from_before_a_seek_commits_only_the_other_partitions() {
    let (topic, session) = session_of_two_partitions(json!({})).await;
    session.read(20).await;
    let last = session.poll(json!({"timeout_ms": 0})).await;
    let seek = json!({"topic": topic.name(), "partition": 0, "offset": 3});
    session.seek(seek).await.expect(200);
    let body = json!({"cursor": last["cursor"]});
    session.commit(body).await.expect(200);
    assert_eq!(session.committed().await, offsets([(1, 10)]));
}

#[tokio::test]
async fn a_wrong_cursor_commits_nothing() {
    let (topic, session) = session_of_one_partition(json!({})).await;
    let first = poll(&session, 4, None).await;
    let damaged = format!("{}A", first.str_field("cursor"));
    let refused = session.commit(json!({"cursor": damaged})).await;
    let problem = refused.expect_problem(422, "invalid_field");
    assert_eq!(problem["errors"][0]["field"], "cursor");
    let both = json!({"cursor": first["cursor"], "offsets": {topic.name(): {"0": 1}}});
    session
        .commit(both)
        .await
        .expect_problem(422, "invalid_field");
    assert_eq!(session.committed().await, offsets([]));
}

#[tokio::test]
async fn auto_commit_takes_what_was_before_the_latest_response() {
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": 200});
    let (_topic, session) = session_of_one_partition(options).await;
    let first = poll(&session, 4, None).await;
    let second = poll(&session, 4, None).await;
    session.wait_for_commits([(0, next_offset(&first))]).await;
    // An empty response must acknowledge the previous one too.
    session
        .read(10 - usize::try_from(next_offset(&second)).unwrap())
        .await;
    session.poll(json!({"timeout_ms": 0})).await;
    session.wait_for_commits([(0, 10)]).await;
}

#[tokio::test]
async fn auto_commit_waits_for_its_interval() {
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": NEVER_MS});
    let (_topic, session) = session_of_one_partition(options).await;
    session.read(10).await;
    session.poll(json!({"timeout_ms": 1_500})).await;
    assert_eq!(session.committed().await, offsets([]));
    session.delete().await;
    assert_eq!(session.committed().await, offsets([(0, 10)]));
}

#[tokio::test]
async fn a_delete_commits_the_latest_response_too() {
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": NEVER_MS});
    let (_topic, session) = session_of_one_partition(options).await;
    poll(&session, 4, None).await;
    let second = poll(&session, 4, None).await;
    session.delete().await;
    assert_eq!(
        session.committed().await,
        offsets([(0, next_offset(&second))])
    );
}

#[tokio::test]
async fn an_expiry_commits_only_what_was_acknowledged() {
    let options = json!({
        "auto_commit": true, "auto_commit_interval_ms": NEVER_MS, "session_timeout_ms": EXPIRY_MS,
    });
    let (_topic, session) = session_of_one_partition(options).await;
    let first = poll(&session, 4, None).await;
    poll(&session, 4, None).await;
    session.wait_until_gone().await;
    assert_eq!(
        session.committed().await,
        offsets([(0, next_offset(&first))])
    );
}

#[tokio::test]
async fn auto_commit_commits_up_to_the_last_cursor_that_was_sent() {
    let options = json!({
        "auto_commit": true, "auto_commit_interval_ms": NEVER_MS, "session_timeout_ms": EXPIRY_MS,
    });
    let (_topic, session) = session_of_one_partition(options).await;
    let first = poll(&session, 2, None).await;
    let second = poll(&session, 2, Some(&first)).await;
    poll(&session, 2, Some(&second)).await;
    // The second response was lost, so the client repeats the poll with its last cursor.
    poll(&session, 2, Some(&first)).await;
    session.wait_until_gone().await;
    assert_eq!(
        session.committed().await,
        offsets([(0, next_offset(&first))])
    );
}

#[tokio::test]
async fn with_cursors_a_delete_commits_the_latest_response_too() {
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": NEVER_MS});
    let (_topic, session) = session_of_one_partition(options).await;
    let first = poll(&session, 2, None).await;
    let second = poll(&session, 2, Some(&first)).await;
    session.delete().await;
    assert_eq!(
        session.committed().await,
        offsets([(0, next_offset(&second))])
    );
}

#[tokio::test]
async fn a_seek_clears_what_was_acknowledged() {
    let options = json!({
        "auto_commit": true, "auto_commit_interval_ms": NEVER_MS, "session_timeout_ms": EXPIRY_MS,
    });
    let (topic, session) = session_of_two_partitions(options).await;
    session.read(20).await;
    session.poll(json!({"timeout_ms": 0})).await;
    let seek = json!({"topic": topic.name(), "partition": 0, "offset": 3});
    session.seek(seek).await.expect(200);
    session.wait_until_gone().await;
    assert_eq!(session.committed().await, offsets([(1, 10)]));
}

#[tokio::test]
async fn without_auto_commit_nothing_is_committed_by_itself() {
    let (_topic, session) =
        session_of_one_partition(json!({"session_timeout_ms": EXPIRY_MS})).await;
    session.read(10).await;
    session.poll(json!({"timeout_ms": 0})).await;
    session.wait_until_gone().await;
    assert_eq!(session.committed().await, offsets([]));

    let (_topic, deleted) = session_of_one_partition(json!({})).await;
    deleted.read(10).await;
    deleted.delete().await;
    assert_eq!(deleted.committed().await, offsets([]));
}

#[tokio::test]
async fn a_start_at_the_end_is_committed_before_the_session_is_shown() {
    let topic = TestTopic::create(3).await;
    topic.write(0, 4).await;
    topic.write(2, 1).await;
    let session = topic
        .subscribe(json!({"auto_offset_reset": "latest"}))
        .await;
    let start = offsets([(0, 4), (1, 0), (2, 1)]);
    assert_eq!(session.committed().await, start);
    assert_eq!(session.positions().await, start);

    // A session that starts after a crash must not skip the new records.
    topic.write(0, 2).await;
    session.delete().await;
    let latest = json!({"auto_offset_reset": "latest", "group_id": session.group()});
    let next = topic.subscribe(latest).await;
    assert_eq!(partition_offsets(&next.read(2).await), [(0, 4), (0, 5)]);
}

#[tokio::test]
async fn a_late_commit_undoes_no_later_one_and_the_session_keeps_its_positions() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    for strategy in ["range", "cooperative-sticky"] {
        let topic = TestTopic::create_for_node(&node, 1, &[]).await;
        topic.write(0, 10).await;
        let options = json!({"assignment_strategy": strategy});
        let session = topic.subscribe(options).await;
        let first = poll(&session, 2, None).await;
        session.read(2).await;

        let late = proxy.hold_request(ApiKey::OffsetCommit, session.group());
        late.reset_client();
        let body = json!({"cursor": first["cursor"]});
        let (committed, ()) = tokio::join!(session.commit(body), late.wait_until_held());
        assert_eq!(committed.expect(200)["generation"], first["generation"]);
        let position = next_offset(&first) + 2;
        assert_eq!(partition_offsets(&session.read(1).await), [(0, position)]);
        session.commit(()).await.expect(200);
        late.deliver().await;
        assert_eq!(session.committed().await, offsets([(0, position + 1)]));

        topic.write(0, 1).await;
        let rest = session.read(usize::try_from(10 - position).unwrap()).await;
        let expected: Vec<_> = (position + 1..=10).map(|offset| (0, offset)).collect();
        assert_eq!(partition_offsets(&rest), expected);
    }
}

#[tokio::test]
async fn a_delete_commits_after_a_slow_replacement_of_the_member() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    topic.write(0, 10).await;
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": NEVER_MS});
    let session = topic.subscribe(options).await;
    let first = poll(&session, 2, None).await;
    session.read(2).await;

    let lost = proxy.hold_request(ApiKey::OffsetCommit, session.group());
    lost.reset_client();
    let join = proxy.hold_request(ApiKey::JoinGroup, session.group());
    let delete = async {
        join.wait_until_held().await;
        let slow_join = async {
            // Longer than the end of a session waits for other operations.
            tokio::time::sleep(Duration::from_secs(4)).await;
            join.deliver().await;
        };
        tokio::join!(session.delete(), slow_join);
    };
    let _ = tokio::join!(session.commit(json!({"cursor": first["cursor"]})), delete);
    let expected = offsets([(0, next_offset(&first) + 2)]);
    assert_eq!(session.committed().await, expected);
}
