//! Tests responses that begin to arrive but are not read to the end.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestTopic, partition_offsets};
use tokio::time::interval;

use crate::sessions::cursor::{cursor, read_after};

/// Writes a record that is larger than all network buffers, and a small one.
async fn write_a_huge_record(topic: &TestTopic) {
    topic
        .produce([TestRecord::value(vec![b'x'; 9_000_000])])
        .await;
    topic.write(0, 1).await;
}

#[tokio::test]
async fn a_response_that_breaks_off_is_not_delivered() {
    for topic in
        TestTopic::create_without_and_with_tls(1, &[("max.message.bytes", "10000000")]).await
    {
        write_a_huge_record(&topic).await;
        let session = topic.subscribe(json!({})).await;
        for bytes in [1, 200_000, 1_000_000] {
            let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
            let path = session.path("consume");
            connection.post(&path, &json!({"max_records": 1})).await;
            assert!(
                connection.read_at_least(bytes).await,
                "the response is too short"
            );
            connection.reset();
            assert_eq!(session.positions().await, BTreeMap::from([(0, 0)]));
        }
        assert_eq!(partition_offsets(&session.read(2).await), [(0, 0), (0, 1)]);
        assert_eq!(session.positions().await, BTreeMap::from([(0, 2)]));
    }
}

#[tokio::test]
async fn a_response_that_nobody_takes_is_not_delivered() {
    for topic in
        TestTopic::create_without_and_with_tls(1, &[("max.message.bytes", "10000000")]).await
    {
        write_a_huge_record(&topic).await;
        let session = topic.subscribe(json!({})).await;
        let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
        let path = session.path("consume");
        connection.post(&path, &json!({"max_records": 1})).await;
        assert!(connection.read_at_least(1_000).await);
        // The connection stays open, but the client reads no more.
        assert_eq!(partition_offsets(&session.read(2).await), [(0, 0), (0, 1)]);
        connection.reset();
    }
}

#[tokio::test]
async fn a_cursor_does_not_wait_for_a_response_that_nobody_takes() {
    let topic = TestTopic::create_with(1, &[("max.message.bytes", "10000000")]).await;
    let session = topic.subscribe(json!({})).await;
    let start = cursor(&session.subscribe_response);
    write_a_huge_record(&topic).await;
    let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
    let path = session.path("consume");
    let body = json!({"max_records": 1, "after": start});
    connection.post(&path, &body).await;
    assert!(connection.read_at_least(1_000).await);
    let mut next = RawConnection::open(topic.client()).await;
    next.post(&path, &body).await;
    // At this rate, the first response is neither delivered nor lost for many minutes.
    let trickling = async {
        let mut ticks = interval(Duration::from_millis(200));
        while connection.read_part(1_024).await {
            ticks.tick().await;
        }
    };
    let again = tokio::select! {
        again = next.read_response() => again,
        () = trickling => panic!("the first response has broken off"),
    };
    assert_eq!(again["records"][0]["offset"], 0);
    // This is more than all network buffers hold, so the first response was still in flight.
    assert!(connection.read_at_least(1_000_000).await);
    connection.reset();
    let last = again["cursor"].as_str().expect("a response has a cursor");
    let (rest, _) = read_after(&session, last.to_owned(), 1).await;
    assert_eq!(partition_offsets(&rest), [(0, 1)]);
}

#[tokio::test]
async fn a_client_that_commits_after_each_response_gets_a_lost_one_again_without_a_cursor() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 60).await;
    let session = topic.subscribe(json!({})).await;
    let ten = json!({"max_records": 10});
    let mut received = Vec::new();
    for number in 0..6 {
        if number == 2 || number == 4 {
            // A proxy takes the response, and its client has given up.
            let lost = session.poll(ten.clone()).await;
            assert_eq!(lost["records"][0]["offset"], received.len());
        }
        let polled = session.poll(ten.clone()).await;
        let offsets = partition_offsets(polled.records());
        assert_eq!(offsets.first(), Some(&(0, received.len() as i64)));
        received.extend(offsets);
        session.commit(json!({})).await.expect(200);
    }
    let all = BTreeMap::from([(0, received.len() as i64)]);
    assert_eq!(session.committed().await, all);
}

#[tokio::test]
async fn a_client_that_commits_every_other_response_gets_no_repeat_without_a_cursor() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 6).await;
    for first_commit in [0, 1] {
        let session = topic.subscribe(json!({})).await;
        for offset in 0..6 {
            let polled = session.poll(json!({"max_records": 1})).await;
            assert_eq!(partition_offsets(polled.records()), [(0, offset)]);
            if offset % 2 == first_commit {
                session.commit(json!({})).await.expect(200);
            }
        }
    }
}

#[tokio::test]
async fn a_response_comes_again_if_a_direct_client_resets_its_connection() {
    for topic in TestTopic::create_without_and_with_tls(1, &[]).await {
        topic.write(0, 1).await;
        let session = topic.subscribe(json!({"auto_commit": true})).await;
        let mut connection = RawConnection::open(topic.client()).await;
        connection.post(&session.path("consume"), &json!({})).await;
        assert!(connection.read_at_least(1).await);
        // The response counts as delivered, and a further poll has acknowledged it.
        assert_eq!(session.positions().await, BTreeMap::from([(0, 1)]));
        let next = session.poll(json!({"timeout_ms": 0})).await;
        assert!(next.records().is_empty());
        connection.reset();
        assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
    }
}

/// haproxy ends its connections in this way.
#[tokio::test]
async fn a_reset_by_a_proxy_repeats_nothing() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 3).await;
    let session = topic.subscribe(json!({"auto_commit": true})).await;
    for offset in 0..3 {
        let mut connection = RawConnection::open(topic.client()).await;
        let one = json!({"max_records": 1});
        connection
            .post_as_proxy(&session.path("consume"), &one)
            .await;
        let response = connection.read_response().await;
        assert_eq!(response["records"][0]["offset"], offset);
        // The node has seen the end of the response when it reports the position.
        assert_eq!(session.positions().await, BTreeMap::from([(0, offset + 1)]));
        connection.reset();
    }
}
