//! Tests a client that subscribes again to its running session, or another client in its
//! place.

use std::collections::BTreeMap;

use futures::future::join;
use serde_json::{Value, json};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestSession, TestTopic, partition_offsets, unique};

use crate::sessions::cursor::{after_cursor, cursor, read_after};

/// Subscribes a session with an id. Returns the session and the body to subscribe it again.
async fn subscribe(topic: &TestTopic, options: Value) -> (TestSession, Value) {
    let mut body = topic.subscribe_body(&options);
    body["consumer_id"] = json!(unique("consumer"));
    (topic.subscribe(body.clone()).await, body)
}

/// Reads the next records twice, as if the first responses had been lost. Returns their partitions
/// and offsets.
async fn read_twice(session: &TestSession, count: usize) -> Vec<(i32, i64)> {
    let start = cursor(&session.subscribe_response);
    let (lost, _) = read_after(session, start.clone(), count).await;
    let (read, _) = read_after(session, start, count).await;
    assert_eq!(partition_offsets(&read), partition_offsets(&lost));
    partition_offsets(&read)
}

fn offsets_from(start: i64, count: i64) -> Vec<(i32, i64)> {
    (start..start + count).map(|offset| (0, offset)).collect()
}

#[tokio::test]
async fn uncommitted_records_come_again_when_a_client_subscribes_again() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 10).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    assert_eq!(read_twice(&session, 10).await, offsets_from(0, 10));

    // Nothing was committed, so the session starts at the first record.
    let back = topic.subscribe(same.clone()).await;
    assert_eq!(back.positions().await, BTreeMap::from([(0, 0)]));
    assert_eq!(partition_offsets(&back.read(4).await), offsets_from(0, 4));
    let committed = back.commit(json!({})).await.expect(200);
    assert_eq!(committed["offsets"], json!({topic.name(): {"0": 4}}));
    back.read(6).await;

    let back = topic.subscribe(same.clone()).await;
    // A commit must not include the records that the former client has received.
    let committed = back.commit(json!({})).await.expect(200);
    assert_eq!(committed["offsets"], json!({}));
    back.wait_for_commits([(0, 4)]).await;
    assert_eq!(read_twice(&back, 6).await, offsets_from(4, 6));

    // A commit with the cursor of the subscribe commits the start position.
    let back = topic.subscribe(same).await;
    let start = json!({"cursor": cursor(&back.subscribe_response)});
    let committed = back.commit(start).await.expect(200);
    assert_eq!(committed["offsets"], json!({topic.name(): {"0": 4}}));
}

#[tokio::test]
async fn a_client_that_crashes_at_a_record_and_subscribes_again_commits_all_records_before_it() {
    const FAILING: i64 = 37;
    let topic = TestTopic::create(1).await;
    topic.write(0, 100).await;
    let (mut session, same) = subscribe(&topic, json!({})).await;
    for _ in 0..6 {
        let mut after = cursor(&session.subscribe_response);
        loop {
            let polled = session.poll(json!({"after": after, "commit": true})).await;
            if partition_offsets(polled.records()).contains(&(0, FAILING)) {
                break;
            }
            after = cursor(&polled);
        }
        session = topic.subscribe(same.clone()).await;
    }
    assert_eq!(session.committed().await, BTreeMap::from([(0, FAILING)]));
}

#[tokio::test]
async fn a_poll_of_the_former_client_is_superseded_and_takes_no_records() {
    let topic = TestTopic::create(1).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    session.wait_until_idle().await;
    let waiting = async { session.consume(json!({"timeout_ms": 60_000})).await };
    let coming_back = async {
        session.wait_until_polling().await;
        let back = topic.subscribe(same).await;
        topic.write(0, 3).await;
        back
    };
    let (former, back) = join(waiting, coming_back).await;
    former.expect_problem(409, "superseded");
    assert_eq!(partition_offsets(&back.read(3).await), offsets_from(0, 3));
}

#[tokio::test]
async fn records_in_an_unread_response_of_the_former_client_come_again() {
    let topic = TestTopic::create_with(1, &[("max.message.bytes", "10000000")]).await;
    let huge = sluice_tests::kafka::TestRecord::value(vec![b'x'; 9_000_000]);
    topic.produce([huge]).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
    let path = session.path("consume");
    connection.post(&path, &json!({})).await;
    assert!(connection.read_at_least(1_000).await);
    let back = topic.subscribe(same).await;
    let again = async { partition_offsets(back.poll(json!({})).await.records()) };
    // The former client can still read its response, if it is still connected.
    let (_, again) = join(connection.read_response(), again).await;
    assert_eq!(again, offsets_from(0, 1));
    assert_eq!(back.positions().await, BTreeMap::from([(0, 1)]));
}

#[tokio::test]
async fn a_late_repeated_subscribe_does_not_disturb_a_client_with_cursors() {
    let topic = TestTopic::create(2).await;
    for partition in 0..2 {
        topic.write(partition, 20).await;
    }
    let (session, same) = subscribe(&topic, json!({})).await;
    let mut read = Vec::new();
    let mut last = cursor(&session.subscribe_response);
    while read.len() < 40 {
        // The client does not receive this response.
        topic.subscribe(same.clone()).await;
        let polled = session.poll(json!({"after": last, "max_records": 7})).await;
        read.extend(partition_offsets(polled.records()));
        last = cursor(&polled);
    }
    read.sort_unstable();
    let all = (0..2).flat_map(|partition| (0..20).map(move |offset| (partition, offset)));
    assert_eq!(read, all.collect::<Vec<_>>());
    topic.subscribe(same).await;
    session.commit(json!({"cursor": last})).await.expect(200);
    session.wait_for_commits([(0, 20), (1, 20)]).await;
}

#[tokio::test]
async fn what_was_acknowledged_is_committed_before_the_next_client_begins() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 12).await;
    let hourly = json!({"auto_commit": true, "auto_commit_interval_ms": 3_600_000});
    let (session, same) = subscribe(&topic, hourly).await;
    let five = json!({"max_records": 5});
    for start in [0, 5] {
        let polled = session.poll(five.clone()).await;
        assert_eq!(partition_offsets(polled.records()), offsets_from(start, 5));
    }
    let back = topic.subscribe(same.clone()).await;
    assert_eq!(back.committed().await, BTreeMap::from([(0, 5)]));
    assert_eq!(partition_offsets(&back.read(4).await), offsets_from(5, 4));
    let polled = back.poll(json!({"max_records": 1})).await;
    assert_eq!(partition_offsets(polled.records()), offsets_from(9, 1));

    // A client with cursors has acknowledged the records before the last cursor that it has sent.
    let polled = back.poll(after_cursor(&cursor(&polled))).await;
    assert_eq!(partition_offsets(polled.records()), offsets_from(10, 2));
    let back = topic.subscribe(same).await;
    assert_eq!(back.committed().await, BTreeMap::from([(0, 10)]));
    assert_eq!(read_twice(&back, 2).await, offsets_from(10, 2));
}

#[tokio::test]
async fn a_client_that_has_kept_its_cursor_goes_on_behind_it() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 10).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    let kept = cursor(&session.poll(json!({"max_records": 3})).await);
    session.read(7).await;
    let with = |after: &str| {
        let mut body = same.clone();
        body["after"] = json!(after);
        body
    };
    let back = topic.subscribe(with(&kept)).await;
    assert_eq!(read_twice(&back, 7).await, offsets_from(3, 7));

    // An invalid cursor changes nothing.
    let other = topic.subscribe(json!({})).await;
    for wrong in [
        "",
        "no cursor",
        other.subscribe_response.str_field("cursor"),
    ] {
        let refused = topic.client().subscribe(with(wrong)).await;
        let problem = refused.expect_problem(422, "invalid_field");
        assert_eq!(problem["errors"][0]["field"], "after", "{}", problem.text);
    }
    let nobodys = topic.subscribe_body(&after_cursor(&kept));
    let refused = topic.client().subscribe(nobodys).await;
    refused.expect_problem(422, "invalid_field");
    assert_eq!(back.positions().await, BTreeMap::from([(0, 10)]));

    // The cursor of a deleted session with the same id is ignored.
    back.delete().await;
    let anew = topic.subscribe(with(&kept)).await;
    assert_eq!(read_twice(&anew, 10).await, offsets_from(0, 10));
}

#[tokio::test]
async fn a_client_that_comes_back_begins_where_it_has_sought() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 10).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    let old = cursor(&session.poll(json!({"max_records": 8})).await);
    session.commit(json!({"cursor": old})).await.expect(200);
    let seek = json!({"topic": topic.name(), "partition": 0, "offset": 3});
    session.seek(seek).await.expect(200);
    session.read(7).await;

    let back = topic.subscribe(same.clone()).await;
    assert_eq!(read_twice(&back, 7).await, offsets_from(3, 7));
    // A cursor from before the seek is ignored here too.
    let mut body = same.clone();
    body["after"] = json!(old);
    let back = topic.subscribe(body).await;
    assert_eq!(read_twice(&back, 7).await, offsets_from(3, 7));

    let offsets = json!({"offsets": {topic.name(): {"0": 9}}});
    back.commit(offsets).await.expect(200);
    let back = topic.subscribe(same).await;
    assert_eq!(read_twice(&back, 1).await, offsets_from(9, 1));
}

#[tokio::test]
async fn with_latest_a_client_that_subscribes_again_starts_at_its_first_position() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let latest = json!({"auto_offset_reset": "latest"});
    let (session, same) = subscribe(&topic, latest).await;
    topic.write(0, 3).await;
    assert_eq!(
        partition_offsets(&session.read(3).await),
        offsets_from(5, 3)
    );
    let back = topic.subscribe(same).await;
    assert_eq!(read_twice(&back, 3).await, offsets_from(5, 3));
}

#[tokio::test]
async fn a_manual_assignment_is_read_again_too() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 5).await;
    let (session, same) = subscribe(&topic, json!({})).await;
    let partitions = json!({"topics": {topic.name(): [0]}});
    let client = topic.client();
    client.assign(session.id(), partitions).await.expect(200);
    assert_eq!(
        partition_offsets(&session.read(5).await),
        offsets_from(0, 5)
    );

    let back = topic.subscribe(same.clone()).await;
    assert_eq!(
        back.subscribe_response["assignment"],
        json!({topic.name(): [0]})
    );
    assert_eq!(read_twice(&back, 5).await, offsets_from(0, 5));
    let offsets = json!({"offsets": {topic.name(): {"0": 2}}});
    back.commit(offsets).await.expect(200);
    let back = topic.subscribe(same).await;
    assert_eq!(read_twice(&back, 3).await, offsets_from(2, 3));
}

/// The first poll can also be repeated if the partitions are assigned after the subscribe.
#[tokio::test]
async fn the_cursor_of_a_subscribe_without_partitions_is_valid_after_their_assignment() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let first = topic.subscribe(json!({})).await;
    let body = topic.subscribe_body(&json!({"group_id": first.group()}));
    let client = topic.client();
    let second = client.subscribe(body).await.expect(200);
    assert_eq!(second["assignment"], json!({}));
    first.delete().await;

    let id = second.str_field("consumer_id");
    let start = after_cursor(&cursor(&second));
    for _ in 0..2 {
        let polled = client.consume(id, &start).await.expect(200);
        assert_eq!(partition_offsets(polled.records()), offsets_from(0, 5));
    }
    client.delete(id).await.expect(204);
}
