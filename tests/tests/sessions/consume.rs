//! Tests polls: when they are answered, how many records they return, and concurrent polls.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join3};
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{SeededRng, TestSession, TestTopic, partition_offsets};
use tokio::time::{Instant, timeout};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns a session that has all partitions but no records to read.
async fn idle_session(topic: &TestTopic) -> TestSession {
    let session = topic.subscribe(json!({})).await;
    session.wait_until_idle().await;
    session
}

#[tokio::test]
async fn a_poll_returns_when_a_record_comes_and_not_before() {
    let topic = TestTopic::create(2).await;
    let session = idle_session(&topic).await;
    let poll = async {
        let begun = Instant::now();
        let polled = session.poll(json!({"timeout_ms": 300_000})).await;
        (polled, begun.elapsed())
    };
    let produce = async {
        session.wait_until_polling().await;
        topic.write(1, 1).await
    };
    let ((polled, took), _) = join(poll, produce).await;
    assert_eq!(partition_offsets(polled.records()), [(1, 0)]);
    assert_eq!(polled.records()[0]["value"], "value 0");
    assert_eq!(polled.records()[0]["topic"], topic.name());
    assert_eq!(
        polled["generation"],
        session.subscribe_response["generation"]
    );
    assert!(took < DEADLINE, "{took:?}");
}

#[tokio::test]
async fn without_records_a_poll_ends_empty_at_its_timeout() {
    let topic = TestTopic::create(1).await;
    let session = topic.subscribe(json!({})).await;
    let begun = Instant::now();
    let polled = session.poll(json!({"timeout_ms": 700})).await;
    assert!(begun.elapsed() >= Duration::from_millis(700));
    assert_eq!(polled["records"], json!([]));
    for member in ["cursor", "timestamp", "generation"] {
        assert!(!polled[member].is_null(), "{}", polled.text);
    }
}

#[tokio::test]
async fn a_poll_with_zero_timeout_returns_what_is_there() {
    let topic = TestTopic::create(1).await;
    let session = topic.subscribe(json!({})).await;
    let begun = Instant::now();
    let polled = session.poll(json!({"timeout_ms": 0})).await;
    assert_eq!(polled["records"], json!([]));
    assert!(begun.elapsed() < Duration::from_secs(5));

    topic.write(0, 3).await;
    let mut read = Vec::new();
    timeout(DEADLINE, async {
        while read.len() < 3 {
            let polled = session.poll(json!({"timeout_ms": 0})).await;
            read.extend_from_slice(polled.records());
        }
    })
    .await
    .expect("polls with timeout 0 return the records");
    assert_eq!(partition_offsets(&read), [(0, 0), (0, 1), (0, 2)]);
}

#[tokio::test]
async fn a_poll_without_a_body_is_one_with_defaults() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 2).await;
    let session = topic.subscribe(json!({})).await;
    let polled = session.poll(Value::Null).await;
    assert_eq!(partition_offsets(polled.records())[0], (0, 0));
}

#[tokio::test]
async fn a_response_holds_at_most_max_records() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 50).await;
    let session = topic.subscribe(json!({})).await;
    let mut read = Vec::new();
    while read.len() < 50 {
        let polled = session.poll(json!({"max_records": 7})).await;
        let count = polled.records().len();
        assert!((1..=7).contains(&count), "{count}");
        read.extend(partition_offsets(polled.records()));
    }
    let all: Vec<(i32, i64)> = (0..50).map(|offset| (0, offset)).collect();
    assert_eq!(read, all);
}

#[tokio::test]
async fn a_response_holds_at_most_max_bytes_of_keys_values_and_headers() {
    let topic = TestTopic::create(1).await;
    // 10 + 60 + 5 + 25 bytes.
    let record = || {
        TestRecord::value(vec![b'v'; 60])
            .key(vec![b'k'; 10])
            .header("h-123", vec![b'h'; 25])
    };
    topic.produce((0..20).map(|_| record())).await;
    let session = topic.subscribe(json!({})).await;
    let mut counts = Vec::new();
    while counts.iter().sum::<usize>() < 20 {
        let polled = session.poll(json!({"max_bytes_total": 350})).await;
        counts.push(polled.records().len());
    }
    assert!(counts.iter().all(|count| *count <= 3), "{counts:?}");
    // Answers are filled up to the limit, except the first ones: for these, the records may not
    // have arrived yet.
    assert!(counts.contains(&3), "{counts:?}");
}

#[tokio::test]
async fn an_oversize_record_does_not_block_the_session() {
    let topic = TestTopic::create_with(1, &[("max.message.bytes", "4000000")]).await;
    let sizes = [10, 3_000_000, 10, 700_000, 10];
    let record = |size| TestRecord::value(vec![b'x'; size]);
    topic.produce(sizes.map(record)).await;
    let session = topic.subscribe(json!({})).await;
    let mut read = Vec::new();
    while read.len() < sizes.len() {
        let polled = session.poll(json!({"max_bytes_total": 1_000})).await;
        let size = |record: &Value| record["value"].as_str().map_or(0, str::len);
        let response: Vec<usize> = polled.records().iter().map(size).collect();
        assert!(
            response.len() == 1 || response.iter().sum::<usize>() <= 1_000,
            "{response:?}"
        );
        read.extend(response);
    }
    assert_eq!(read, sizes);
}

#[tokio::test]
async fn partitions_keep_their_order_whatever_the_limits() {
    let topic = TestTopic::create(4).await;
    topic.kafka().fill(topic.name(), 4_000, 200).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    let mut rng = SeededRng::from_env();
    let mut next = BTreeMap::new();
    let mut count = 0;
    while count < 4_000 {
        let limits = json!({
            "max_records": 1 + rng.below(300),
            "max_bytes_total": 1 + rng.below(60_000),
        });
        for (partition, offset) in partition_offsets(session.poll(limits).await.records()) {
            let expected = next.entry(partition).or_insert(0);
            assert_eq!(offset, *expected, "in partition {partition}");
            *expected += 1;
            count += 1;
        }
    }
    assert_eq!(next, (0..4).map(|partition| (partition, 1_000)).collect());
}

/// The maximum number of records from a busy partition before one from a quiet partition. These are
/// the prefetched records, at most 6 MB, and some more.
const MAX_PREFETCHED: usize = 8_000;

#[tokio::test]
async fn a_busy_partition_does_not_starve_a_quiet_one() {
    const BUSY: usize = 20_000;
    let topic = TestTopic::create(2).await;
    let busy = || TestRecord::value(vec![b'x'; 1_000]).partition(0);
    topic.produce((0..BUSY).map(|_| busy())).await;
    topic.write(1, 1).await;
    let session = topic.subscribe(json!({})).await;

    let read_until_quiet = async || {
        let mut before = 0;
        loop {
            let polled = session.poll(json!({})).await;
            let quiet = partition_offsets(polled.records())
                .iter()
                .position(|at| at.0 == 1);
            match quiet {
                Some(index) => return before + index,
                None => before += polled.records().len(),
            }
            assert!(
                before <= MAX_PREFETCHED,
                "{before} records and none of the quiet partition"
            );
        }
    };
    read_until_quiet().await;
    // A record that is written while the backlog is read does not wait for its end either.
    topic.write(1, 1).await;
    read_until_quiet().await;
}

#[tokio::test]
async fn a_client_that_closes_right_after_the_response_has_received_it() {
    const RECORDS: i64 = 500;
    for topic in TestTopic::create_without_and_with_tls(1, &[]).await {
        topic.write(0, 500).await;
        let session = topic.subscribe(json!({})).await;
        for offset in 0..RECORDS {
            let mut connection = RawConnection::open(topic.client()).await;
            let body = json!({"max_records": 1, "timeout_ms": 20_000});
            connection.post(&session.path("consume"), &body).await;
            let response = connection.read_response().await;
            connection.close();
            assert_eq!(response["records"][0]["offset"], offset);
        }
    }
}

#[tokio::test]
async fn a_newer_poll_ends_the_older_at_once() {
    let topic = TestTopic::create(1).await;
    let session = idle_session(&topic).await;
    let older = async {
        let begun = Instant::now();
        let reply = session.consume(json!({"timeout_ms": 300_000})).await;
        reply.expect_problem(409, "superseded");
        assert!(begun.elapsed() < DEADLINE);
        // There are no records yet, so it was the newer poll that has ended this one.
        topic.write(0, 2).await;
    };
    let newer = async {
        session.wait_until_polling().await;
        session.read(2).await
    };
    let ((), read) = join(older, newer).await;
    assert_eq!(partition_offsets(&read), [(0, 0), (0, 1)]);
}

#[tokio::test]
async fn polls_that_race_lose_and_repeat_nothing() {
    const RECORDS: usize = 1_500;
    let topic = TestTopic::create(3).await;
    let session = topic.subscribe(json!({})).await;
    let count = Cell::new(0);
    let superseded = Cell::new(0);
    let poller = async |mut rng: SeededRng| {
        let mut read = Vec::new();
        while count.get() < RECORDS {
            let body = json!({"timeout_ms": 1_000, "max_records": 1 + rng.below(20)});
            let response = session.consume(body).await.response();
            if response.status == 409 {
                assert_eq!(response["code"], "superseded");
                superseded.set(superseded.get() + 1);
            } else {
                read.extend(partition_offsets(response.records()));
                count.set(count.get() + response.records().len());
            }
        }
        read
    };
    let writer = async {
        for n in 0..RECORDS / 10 {
            let partition = i32::try_from(n % 3).expect("it is a small number");
            topic.write(partition, 10).await;
        }
    };
    let racing = async {
        join3(
            poller(SeededRng::from_env()),
            poller(SeededRng::from_env()),
            writer,
        )
        .await
    };
    let raced = timeout(DEADLINE, racing).await;
    let (first, second, ()) = raced.unwrap_or_else(|_| panic!("{} records came", count.get()));
    assert!(superseded.get() > 0, "no poll was superseded");
    let mut read = [first, second].concat();
    let rest = session.poll(json!({"timeout_ms": 500})).await;
    read.extend(partition_offsets(rest.records()));
    read.sort_unstable();
    let each = i64::try_from(RECORDS / 3).expect("it is a small number");
    let all: Vec<(i32, i64)> = (0..3)
        .flat_map(|partition| (0..each).map(move |offset| (partition, offset)))
        .collect();
    assert_eq!(read, all);
}

/// The session timeout starts when a poll ends, even if its connection has broken.
#[tokio::test]
async fn the_session_timeout_starts_when_a_broken_long_poll_ends() {
    const SILENCE: Duration = Duration::from_secs(5);
    let topic = TestTopic::create(1).await;
    let options = json!({"session_timeout_ms": SILENCE.as_millis() as u64});
    let session = topic.subscribe(options).await;
    let mut connection = RawConnection::open(topic.client()).await;
    let waiting = json!({"timeout_ms": 60_000});
    connection.post(&session.path("consume"), &waiting).await;
    let asked = Instant::now();
    while asked.elapsed() < SILENCE {
        session.wait_until_polling().await;
    }
    connection.reset();
    let silent = Instant::now();
    session.wait_until_gone().await;
    let lasted = silent.elapsed();
    // The session checks once a second whether the client still waits.
    assert!(lasted > SILENCE / 2, "{lasted:?}");
}
