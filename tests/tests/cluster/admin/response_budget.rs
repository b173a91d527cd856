//! Tests `limits.inflight_response_bytes` for responses from other nodes.
//!
//! ```text
//!   slow client <── 9 MB ── node 0 <── node 1     above the budget: a single record always passes
//!        client <── ? ───── node 0 <── node 2     what is left of the budget for other responses
//! ```

use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{ApiClient, TestCluster, TestKafka, eventually, unique};
use tokio::time::sleep;

use crate::cluster::admin::{DEADLINE, node_name, start};

/// More than the network buffers hold while the client does not read.
const LARGE_RECORD_BYTES: usize = 9_000_000;

/// The smallest budget that can be configured.
const BUDGET: (&str, &str) = ("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "1MiB");

/// Creates a topic with one partition and this number of records of this size.
async fn topic(records: usize, bytes: usize) -> String {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let settings = [("max.message.bytes", "10000000")];
    kafka.create_topic_with(&topic, 1, &settings).await.unwrap();
    produce(&topic, records, bytes).await;
    topic
}

async fn produce(topic: &str, records: usize, bytes: usize) {
    let record = || TestRecord::value(vec![b'x'; bytes]);
    let records = (0..records).map(|_| record());
    TestKafka::shared()
        .await
        .produce(topic, records)
        .await
        .unwrap();
}

/// Subscribes until a session is on this node. This needs few attempts, because sessions are spread
/// over the nodes.
async fn create_session_on(cluster: &TestCluster, number: usize, topic: &str) -> String {
    let client = cluster.client(0);
    for _ in 0..9 {
        let body = json!({"group_id": unique("group"), "topics": [topic],
            "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let session = client.subscribe(body).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let described = client.describe(&id).await.expect(200);
        if described["owner"] == node_name(number) {
            return id;
        }
    }
    panic!("no session was placed on node {number}");
}

/// A client that slowly reads a response larger than the budget, from node 1 through node 0.
struct SlowDownload(RawConnection);

impl SlowDownload {
    async fn start(cluster: &TestCluster) -> Self {
        let large = topic(1, LARGE_RECORD_BYTES).await;
        let session = create_session_on(cluster, 1, &large).await;
        let mut connection = RawConnection::open_with_small_buffer(&cluster.client(0)).await;
        let path = format!("/api/consumers/{session}/consume");
        connection.post(&path, &json!({})).await;
        assert!(connection.read_at_least(1_000).await);
        Self(connection)
    }

    /// Continues to read, so slowly that the response is incomplete until `work` is complete.
    async fn run_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let taking = async {
            for step in 1.. {
                assert!(self.0.read_at_least(step * 50_000).await);
                sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            done = work => done,
            () = taking => unreachable!("the loop has no end"),
        }
    }
}

/// Returns the time since the last request to the session, in milliseconds.
async fn idle_ms(client: &ApiClient, session: &str) -> i64 {
    let described = client.describe(session).await.expect(200);
    described["idle_ms"].as_i64().unwrap()
}

fn offsets(records: &[Value]) -> Vec<i64> {
    let offset = |record: &Value| record["offset"].as_i64().unwrap();
    records.iter().map(offset).collect()
}

#[tokio::test]
async fn forwarded_polls_get_smaller_responses_when_the_budget_is_used_up() {
    let cluster = start(TestKafka::shared().await.bootstrap(), &[BUDGET]).await;
    let topic = topic(20, 20_000).await;
    let session = create_session_on(&cluster, 2, &topic).await;
    let entry = cluster.client(0);
    let owner = cluster.client(2);
    let most = |records: usize| json!({"max_records": records, "max_bytes_total": 10_000_000});
    let mut slow = SlowDownload::start(&cluster).await;
    slow.run_during(async {
        for offset in 0..5 {
            let polled = entry.consume(&session, most(10)).await.expect(200);
            assert_eq!(
                offsets(polled.records()),
                [offset],
                "a single record always passes"
            );
        }
        // There are more records, and the owner itself has enough budget for them.
        let polled = owner.consume(&session, most(5)).await.expect(200);
        assert_eq!(offsets(polled.records()), [5, 6, 7, 8, 9]);
    })
    .await;
    slow.0.reset();
    let mut next = 10;
    eventually(DEADLINE, "the budget is free again", async || {
        let polled = entry.consume(&session, most(2)).await.expect(200);
        let offsets = offsets(polled.records());
        assert_eq!(
            offsets.first(),
            Some(&next),
            "no record was lost or repeated"
        );
        next += i64::try_from(offsets.len()).unwrap();
        // The next attempt needs records too.
        produce(&topic, offsets.len(), 20_000).await;
        offsets.len() == 2
    })
    .await;
}

#[tokio::test]
async fn a_response_that_has_no_capacity_any_more_stays_with_its_owner() {
    let cluster = start(TestKafka::shared().await.bootstrap(), &[BUDGET]).await;
    let topic = topic(0, 0).await;
    let session = create_session_on(&cluster, 2, &topic).await;
    let entry = cluster.client(0);
    let body = json!({"timeout_ms": 60_000, "max_bytes_total": 10_000_000});
    eventually(DEADLINE, "no poll waits yet", async || {
        idle_ms(&entry, &session).await > 0
    })
    .await;
    let waiting = tokio::spawn({
        let entry = entry.clone();
        let session = session.clone();
        let body = body.clone();
        async move { entry.consume(&session, body).await }
    });
    // The waiting poll has told the owner that there is capacity for a large response.
    eventually(DEADLINE, "the poll waits at its owner", async || {
        idle_ms(&entry, &session).await == 0
    })
    .await;
    let mut slow = SlowDownload::start(&cluster).await;
    let polled = slow
        .run_during(async {
            produce(&topic, 3, 200_000).await;
            waiting.await.unwrap().expect(200)
        })
        .await;
    assert_eq!(offsets(polled.records()), [0]);
    cluster
        .node(0)
        .wait_for_log("no capacity for a response")
        .await;
    slow.0.reset();
    let mut seen = 1;
    while seen < 3 {
        let polled = entry.consume(&session, &body).await.expect(200);
        let expected: Vec<i64> = (seen..).take(polled.records().len()).collect();
        assert_eq!(offsets(polled.records()), expected);
        seen += i64::try_from(expected.len()).unwrap();
    }
}
