//! Tests clients that read a large response slowly, or not at all, mostly through another node than
//! the owner.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestCluster, TestKafka, TestTopic, eventually, partition_offsets, unique};
use tokio::time::{Instant, sleep};

use crate::cluster::routing::{DEADLINE, create_session_at, spec, start_three};

/// Longer than a client may read nothing of its response.
const LONGER_THAN_WRITE_TIMEOUT: Duration = Duration::from_secs(6);

/// Writes a large and a small record, and polls them through another node than the owner. Returns
/// the session's id and the connection, on which the response has begun.
async fn start_large_response(cluster: &TestCluster, entry: usize) -> (String, RawConnection) {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let settings = [("max.message.bytes", "10000000")];
    kafka.create_topic_with(&topic, 1, &settings).await.unwrap();
    // The large record is larger than all network buffers.
    for bytes in [9_000_000, 10] {
        let record = TestRecord::value(vec![b'x'; bytes]);
        kafka.produce(&topic, [record]).await.unwrap();
    }
    let spec = || spec(&topic, &json!({}));
    let (id, _) = create_session_at(cluster, entry, spec, |owner| owner != entry).await;
    let mut connection = RawConnection::open_with_small_buffer(&cluster.client(entry)).await;
    let path = format!("/api/consumers/{id}/consume");
    connection.post(&path, &json!({"max_records": 1})).await;
    assert!(
        connection.read_at_least(1_000).await,
        "the response has begun"
    );
    (id, connection)
}

#[tokio::test]
async fn a_client_may_read_its_response_slowly_but_must_not_stop() {
    let cluster = start_three(TestKafka::shared().await).await;
    let client = cluster.client(0);
    let next = json!({"timeout_ms": 30_000, "max_records": 1});
    let slow = async {
        let (id, mut connection) = start_large_response(&cluster, 0).await;
        let since = Instant::now();
        for step in 1.. {
            // This is 100 KB per second.
            assert!(
                connection.read_at_least(step * 20_000).await,
                "the response continues"
            );
            if since.elapsed() > LONGER_THAN_WRITE_TIMEOUT {
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
        let response = connection.read_response().await;
        assert_eq!(
            partition_offsets(response["records"].as_array().unwrap()),
            [(0, 0)]
        );
        let polled = client.consume(&id, &next).await.expect(200);
        assert_eq!(
            partition_offsets(polled.records()),
            [(0, 1)],
            "the first record was delivered"
        );
    };
    let still = async {
        let (id, mut connection) = start_large_response(&cluster, 0).await;
        let polled = client.consume(&id, &next).await.expect(200);
        assert_eq!(
            partition_offsets(polled.records()),
            [(0, 0)],
            "the record comes again"
        );
        assert!(
            !connection.read_at_least(9_000_000).await,
            "the connection was not closed"
        );
    };
    futures::future::join(slow, still).await;
}

#[tokio::test]
async fn a_session_does_not_wait_for_the_report_of_a_dead_entry_node() {
    let cluster = start_three(TestKafka::shared().await).await;
    let entry = (cluster.leader().await + 1) % 3;
    let (id, _connection) = start_large_response(&cluster, entry).await;
    let responded_at = Instant::now();
    let owner = cluster.owner(&id).await.unwrap();
    cluster.kill(entry).await;
    let client = cluster.client(owner);
    let next = json!({"timeout_ms": 30_000, "max_records": 1});
    let is_dead = async || {
        let status = cluster.node(owner).admin();
        let status = status
            .call(Method::GET, "/api/cluster", ())
            .await
            .expect(200);
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        nodes.any(|node| node["state"] == "dead")
    };
    eventually(DEADLINE, "the entry node is dead", is_dead).await;
    // On a very busy machine, the time for the report can end before the death is noticed.
    let is_death_first = responded_at.elapsed() < Duration::from_secs(4);
    let polled = client.consume(&id, &next).await.expect(200);
    assert_eq!(partition_offsets(polled.records()), [(0, 0)]);
    let has_not_waited = cluster
        .node(owner)
        .log_contains("responses are lost with their entry node");
    assert!(
        has_not_waited || !is_death_first,
        "the records came after {:?}",
        responded_at.elapsed()
    );
}

/// Reads a large record at 10 kB per second for some time, and then the rest.
async fn read_steadily(topic: &TestTopic, has_small_buffer: bool) {
    let session = topic.subscribe(json!({})).await;
    let mut connection = if has_small_buffer {
        RawConnection::open_with_small_buffer(topic.client()).await
    } else {
        RawConnection::open(topic.client()).await
    };
    let path = session.path("consume");
    connection.post(&path, &json!({"max_records": 1})).await;
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(15) {
        assert!(
            connection.read_part(1_000).await,
            "the connection was closed after {:?}",
            since.elapsed()
        );
        sleep(Duration::from_millis(100)).await;
    }
    let response = connection.read_response().await;
    let records = response["records"].as_array().unwrap();
    assert_eq!(partition_offsets(records), [(0, 0)]);
    assert_eq!(
        partition_offsets(&session.read(1).await),
        [(0, 1)],
        "the first record was delivered"
    );
}

/// With a receive buffer of the usual size, the client's system accepts nothing for about ten
/// seconds at a time: until the client has read the whole buffer.
#[tokio::test]
async fn a_client_that_reads_steadily_is_not_disconnected() {
    let topics = TestTopic::create_without_and_with_tls(1, &[]).await;
    for topic in &topics {
        // More than the buffers of both sides can hold.
        for bytes in [600_000, 10] {
            topic.produce([TestRecord::value("x".repeat(bytes))]).await;
        }
    }
    let clients = topics
        .iter()
        .flat_map(|topic| [true, false].map(|is_small| read_steadily(topic, is_small)));
    join_all(clients).await;
}
