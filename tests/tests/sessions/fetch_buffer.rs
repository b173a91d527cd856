//! Tests the records that a session fetches while it is not polled. The records are large, so
//! the session soon stops fetching.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use kacrab_protocol::generated::FetchResponseData;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{ApiResponse, TestKafka, TestNode, TestSession, TestTopic, partition_offsets};

/// Two of these records are more than a session fetches without a poll.
const LARGE: usize = 700_000;
const RECORDS: usize = 8;
/// In this time, a session polls its consumer several times.
const STOP_FETCHING_MS: i64 = 4_000;

/// Returns a session that has stopped fetching because it was not polled. Also returns its cursor
/// from before the first record, and the response with that record.
async fn session_with_full_buffer(
    partitions: i32,
) -> (TestTopic, TestSession, String, ApiResponse) {
    let topic = TestTopic::create(partitions).await;
    let session = topic.subscribe(json!({})).await;
    let empty = session.poll(json!({"timeout_ms": 0})).await;
    let start = empty.str_field("cursor").to_owned();
    for partition in 0..partitions {
        let record = || TestRecord::value(vec![b'x'; LARGE]).partition(partition);
        topic.produce((0..RECORDS).map(|_| record())).await;
    }
    let first = session.poll(json!({"max_records": 1})).await;
    assert_eq!(first.records().len(), 1);
    session.wait_until_idle_for(STOP_FETCHING_MS).await;
    (topic, session, start, first)
}

fn offsets_from(start: i64) -> Vec<(i32, i64)> {
    let end = i64::try_from(RECORDS).expect("it is a small number");
    (start..end).map(|offset| (0, offset)).collect()
}

#[tokio::test]
async fn buffered_records_come_in_order_before_the_rest() {
    let (topic, session, _, _) = session_with_full_buffer(1).await;
    assert_eq!(
        partition_offsets(&session.read(RECORDS - 1).await),
        offsets_from(1)
    );
    topic.write(0, 1).await;
    session.read(1).await;
}

#[tokio::test]
async fn an_older_cursor_goes_back_before_the_buffered_records() {
    let (_topic, session, start, _) = session_with_full_buffer(1).await;
    let polled = session
        .poll(json!({"after": start, "timeout_ms": 20_000}))
        .await;
    assert_eq!(partition_offsets(polled.records())[0], (0, 0));
    let rest = session.read(RECORDS - polled.records().len()).await;
    let all = [
        partition_offsets(polled.records()),
        partition_offsets(&rest),
    ]
    .concat();
    assert_eq!(all, offsets_from(0));
}

#[tokio::test]
async fn the_latest_cursor_continues_with_the_buffered_records() {
    let (_topic, session, _, first) = session_with_full_buffer(1).await;
    let body = json!({"after": first["cursor"], "timeout_ms": 20_000});
    let polled = session.poll(body).await;
    assert_eq!(partition_offsets(polled.records())[0], (0, 1));
    let rest = session.read(RECORDS - 1 - polled.records().len()).await;
    let all = [
        partition_offsets(polled.records()),
        partition_offsets(&rest),
    ]
    .concat();
    assert_eq!(all, offsets_from(1));
}

#[tokio::test]
async fn a_seek_discards_the_buffered_records() {
    let (topic, session, _, _) = session_with_full_buffer(1).await;
    let body = json!({"topic": topic.name(), "partition": 0, "offset": 5});
    session.seek(body).await.expect(200);
    assert_eq!(
        partition_offsets(&session.read(RECORDS - 5).await),
        offsets_from(5)
    );
}

#[tokio::test]
async fn a_seek_keeps_the_buffered_records_of_other_partitions() {
    let (topic, session, _, first) = session_with_full_buffer(2).await;
    let (partition, _) = partition_offsets(first.records())[0];
    let body = json!({"topic": topic.name(), "partition": partition, "offset": 6});
    session.seek(body).await.expect(200);
    let mut read = partition_offsets(&session.read(RECORDS + 2).await);
    read.sort_by_key(|at| (at.0 != partition, at.0));
    let of = |partition, start| {
        offsets_from(start)
            .into_iter()
            .map(move |at| (partition, at.1))
    };
    let expected: Vec<_> = of(partition, 6).chain(of(1 - partition, 0)).collect();
    assert_eq!(read, expected);
}

#[tokio::test]
async fn a_lost_response_comes_again_while_the_buffer_is_full() {
    let topic = TestTopic::create_with(1, &[("max.message.bytes", "10000000")]).await;
    topic
        .produce([TestRecord::value(vec![b'x'; 9_000_000])])
        .await;
    let record = || TestRecord::value(vec![b'x'; LARGE]);
    topic.produce((0..RECORDS).map(|_| record())).await;
    let session = topic.subscribe(json!({})).await;
    let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
    let path = session.path("consume");
    connection.post(&path, &json!({"max_records": 1})).await;
    assert!(connection.read_at_least(1_000).await);
    session.wait_until_idle_for(STOP_FETCHING_MS).await;
    connection.reset();
    let polled = session
        .poll(json!({"timeout_ms": 20_000, "max_records": 1}))
        .await;
    assert_eq!(partition_offsets(polled.records()), [(0, 0)]);
    session.read(RECORDS).await;
    let end = session.poll(json!({"timeout_ms": 300})).await;
    assert_eq!(end.records(), [] as [Value; 0]);
}

/// The decompressed size of the records counts, not the size that librdkafka has fetched.
#[tokio::test]
async fn a_backlog_that_nobody_reads_takes_little_memory() {
    const BACKLOG: usize = 20_000;
    const SESSIONS: u64 = 6;
    // This is much less than the size of all records.
    const MOST_EACH: u64 = 14_000_000;
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .start()
        .await;
    let topic = TestTopic::create_for_node(&node, 4, &[("compression.type", "gzip")]).await;
    let filled = topic.kafka().fill(topic.name(), BACKLOG as u64, 1_000);
    filled.await.expect("Kafka accepts the records");
    let start = || async {
        let session = topic
            .subscribe(json!({"auto_offset_reset": "earliest"}))
            .await;
        session.wait_until_idle_for(STOP_FETCHING_MS).await;
        session
    };
    // The first session is not measured, because it also creates what all sessions share.
    let first = start().await;
    let before = node.rss_bytes();
    futures::future::join_all((0..SESSIONS).map(|_| start())).await;
    let each = node.rss_bytes().saturating_sub(before) / SESSIONS;
    assert!(each < MOST_EACH, "{each} bytes a session");
    assert_eq!(first.read(BACKLOG).await.len(), BACKLOG);
}

#[tokio::test]
async fn records_that_compress_well_take_little_memory_while_they_are_read() {
    const PARTITIONS: i32 = 3;
    const EACH: i32 = 110;
    // The records have 297 MB, and one fetch has all of them.
    const MOST: u64 = 150_000_000;
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .start()
        .await;
    let topic =
        TestTopic::create_for_node(&node, PARTITIONS, &[("compression.type", "zstd")]).await;
    let large = || vec![b'x'; 900_000];
    for _ in 0..EACH {
        let value = TestRecord::value(large()).partition(0);
        let key = TestRecord::value("").key(large()).partition(1);
        let header = TestRecord::value("").header("h", large()).partition(2);
        topic.produce([value, key, header]).await;
    }
    let before = node.rss_bytes();
    let expect_little = |reader: &str| {
        let grown = node.peak_rss_bytes().saturating_sub(before);
        assert!(grown < MOST, "{reader}: {grown} bytes");
    };

    let session = topic.subscribe(json!({})).await;
    // These are more than the session decompresses at once.
    let read = partition_offsets(&session.read(40).await);
    expect_little("a session");
    for partition in 0..PARTITIONS {
        let mut offsets = read.iter().filter(|at| at.0 == partition).zip(0..);
        assert!(offsets.all(|(at, expected)| at.1 == expected), "{read:?}");
    }

    let body = json!({"topic": topic.name(), "max_records": 1, "timeout_ms": 30_000});
    let consumed = topic.client().call(Method::POST, "/consume", body).await;
    assert_eq!(consumed.expect(200)["count"], 1);
    expect_little("POST /consume");

    let path = format!("/messages/{}?limit=100", topic.name());
    topic
        .client()
        .call(Method::GET, &path, ())
        .await
        .expect(200);
    expect_little("GET /messages");
}

#[tokio::test]
async fn sessions_take_turns_with_records_that_do_not_all_fit_into_memory() {
    const BYTES: usize = 9_000_000;
    // Large batches have about 50 MiB together.
    const SESSIONS: usize = 20;
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node
        .config("[limits]\nmemory_bytes = '512MiB'\n[cluster]\nbind = '127.0.0.1:0'")
        .start()
        .await;
    let settings = [
        ("compression.type", "zstd"),
        ("max.message.bytes", "10000000"),
    ];
    let topic = TestTopic::create_for_node(&node, 1, &settings).await;
    topic.produce([TestRecord::value(vec![b'x'; BYTES])]).await;
    let start = async || {
        let session = topic.subscribe(json!({})).await;
        session.wait_until_idle_for(STOP_FETCHING_MS).await;
        session
    };
    let first = start().await;
    let before = node.rss_bytes();
    let _idle = futures::future::join_all((0..SESSIONS).map(|_| start())).await;
    let grown = node.peak_rss_bytes().saturating_sub(before);
    assert!(grown < 14 * BYTES as u64, "{grown} bytes");

    // The first session has given its record up, and the idle ones give theirs up for it.
    let records = first.read(1).await;
    assert_eq!(partition_offsets(&records), [(0, 0)]);
    assert!(records[0]["value"].as_str().unwrap().len() >= BYTES);
}

#[tokio::test]
async fn a_session_whose_reader_waits_for_a_distant_broker_fetches_more_at_a_time() {
    const CONFIGURED: usize = 64 * 1024;
    const COUNT: i32 = 1_000;
    const ROUND_TRIP: Duration = Duration::from_millis(30);
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let node = TestNode::builder()
        .bootstrap(&proxy.bootstrap())
        .env("SLUICE_KAFKA__CONSUMER__FETCH_MAX_BYTES", CONFIGURED)
        .env("SLUICE_KAFKA__CONSUMER__QUEUED_MAX_MESSAGES_KBYTES", 128);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 2, &[]).await;
    let record = |number| TestRecord::value(vec![b'x'; 4_000]).partition(number % 2);
    let writing = kafka.produce_in_batches(topic.name(), (0..COUNT).map(record), 2);
    writing.await.unwrap();
    let (report, sizes) = mpsc::channel();
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let records = partitions.filter_map(|it| it.records.as_ref());
        let _ = report.send(records.map(|bytes| bytes.len()).sum::<usize>());
        #[expect(clippy::disallowed_methods, reason = "this is the distance")]
        thread::sleep(ROUND_TRIP);
    });

    let session = topic.subscribe(json!({})).await;
    let mut read = partition_offsets(&session.read(COUNT as usize).await);

    read.sort_by_key(|(partition, _)| *partition);
    let offsets = |partition| (0..i64::from(COUNT / 2)).map(move |offset| (partition, offset));
    assert_eq!(read, Vec::from_iter(offsets(0).chain(offsets(1))));
    let largest = sizes.try_iter().max().unwrap();
    assert!(
        (CONFIGURED * 3 / 2..=CONFIGURED * 8).contains(&largest),
        "the largest response has {largest} bytes"
    );
}
