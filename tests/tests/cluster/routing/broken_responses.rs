//! Tests large responses whose connection between the owner and the entry node breaks.

use serde_json::{Value, json};
use sluice_tests::{ApiResult, TestCluster, TestKafka, eventually, partition_offsets, unique};

use crate::cluster::routing::forwarding::create_session_with_entry;
use crate::cluster::routing::{DEADLINE, forwarded_requests, start_three};

/// How many responses break off in a test.
const BROKEN_RESPONSES: usize = 3;

#[tokio::test]
async fn a_large_response_that_breaks_off_between_the_nodes_comes_whole() {
    read_with_broken_responses(false).await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_large_response_to_a_poll_with_a_cursor_comes_whole_too() {
    read_with_broken_responses(true).await;
}

async fn read_with_broken_responses(with_cursor: bool) {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 8_000, 1_000).await.unwrap();
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let mut body = json!({"timeout_ms": 20_000, "max_records": 10_000});
    let mut came = Vec::new();
    let mut broken = 0;
    while came.len() < 8_000 {
        let (polled, broke) = if broken < BROKEN_RESPONSES {
            poll_with_broken_response(&cluster, [entry, owner], &id, &body).await
        } else {
            (cluster.client(entry).consume(&id, &body).await, false)
        };
        let polled = polled.expect(200);
        came.extend(partition_offsets(polled.records()));
        broken += usize::from(broke);
        if with_cursor {
            body["after"] = polled["cursor"].clone();
        }
    }
    let expected: Vec<(i32, i64)> = (0..8_000).map(|offset| (0, offset)).collect();
    assert_eq!(came, expected);
    assert_eq!(broken, BROKEN_RESPONSES);
    cluster.client(entry).delete(&id).await.expect(204);
}

/// Polls through a node whose connections to the owner break in the middle of a large response,
/// until one has broken. Returns the response, and whether a connection has broken.
async fn poll_with_broken_response(
    cluster: &TestCluster,
    [entry, owner]: [usize; 2],
    id: &str,
    body: &Value,
) -> (ApiResult, bool) {
    let lost = forwarded_requests(cluster.node(entry), "lost").await;
    cluster.network().reset_mid_response(entry, owner, 300_000);
    let client = cluster.client(entry);
    let polled = client.consume(id, body);
    let breaks = eventually(DEADLINE, "the response breaks off", async || {
        forwarded_requests(cluster.node(entry), "lost").await > lost
    });
    tokio::pin!(polled);
    tokio::select! {
        small = &mut polled => return (small, false),
        () = breaks => cluster.network().heal(),
    }
    (polled.await, true)
}
