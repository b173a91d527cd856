//! Tests that clients cause no rebalance by what they do or do not do, and that a rebalance causes
//! no errors for clients.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{CursorReader, NativeMember, TestKafka, TestNode, eventually, unique};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{DEADLINE, new_topic, spec, wait_for_shares};

/// Kafka's session timeout in this test. The clients below are silent for much longer.
const SESSION_TIMEOUT_MS: u64 = 8000;

#[tokio::test]
async fn a_slow_client_never_makes_the_group_rebalance() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder()
        .kafka(kafka)
        .env(
            "SLUICE_KAFKA__CONSUMER__SESSION_TIMEOUT_MS",
            SESSION_TIMEOUT_MS,
        )
        .env(
            "SLUICE_KAFKA__CONSUMER__MAX_POLL_INTERVAL_MS",
            SESSION_TIMEOUT_MS,
        )
        .start()
        .await;
    let topic = new_topic(kafka, 3).await;
    let group = unique("group");
    let client = node.client();
    let mut slow = spec(&group, &topic);
    slow["session_timeout_ms"] = json!(600_000);
    let silent = CursorReader::subscribe(&client, slow.clone()).await;
    let stalled = CursorReader::subscribe(&client, slow).await;
    let mut watcher = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    wait_for_shares(
        &client,
        &[silent.id(), stalled.id(), watcher.id()],
        &topic,
        3,
    )
    .await;
    // This is much more than the network buffers and the session's own buffer hold.
    kafka.fill(&topic, 3 * 3000, 4000).await.unwrap();
    let held_response = poll_without_reading(&node.url(), stalled.id()).await;

    let before = kafka.group(&group).await.unwrap().unwrap();
    assert_eq!(before.state, "Stable");
    eventually(DEADLINE, "the watcher has read all", async || {
        watcher.poll(500).await;
        watcher.records().len() >= 3000
    })
    .await;
    let generation = watcher.poll(0).await["generation"].clone();
    // These polls measure the time of this test: five polls of 4 s are 20 s.
    for _ in 0..5 {
        let polled = watcher.poll(SESSION_TIMEOUT_MS / 2).await;
        assert_eq!(polled.records().len(), 0);
        assert_eq!(polled["generation"], generation);
        assert_eq!(kafka.group(&group).await.unwrap().as_ref(), Some(&before));
    }
    drop(held_response);
    // The members are still usable.
    let mut silent = silent;
    assert!(!silent.poll(10_000).await.records().is_empty());
    let mut stalled = stalled;
    eventually(DEADLINE, "the stalled session continues", async || {
        !stalled.poll(1000).await.records().is_empty()
    })
    .await;
}

/// Sends a poll for a large response, and does not read the response.
async fn poll_without_reading(url: &str, id: &str) -> TcpStream {
    let address = url.trim_start_matches("http://");
    let mut connection = TcpStream::connect(address).await.unwrap();
    let body = json!({"max_bytes_total": 10_000_000, "max_records": 10_000}).to_string();
    let request = format!(
        "POST /api/consumers/{id}/consume HTTP/1.1\r\nhost: {address}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.write_all(request.as_bytes()).await.unwrap();
    // This reads no data. It only waits until the session has begun to respond.
    connection.readable().await.unwrap();
    connection
}

#[tokio::test]
async fn commits_and_polls_that_meet_a_rebalance_wait_for_its_end() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 3).await;
    let group = unique("group");
    let client = node.client();
    let mut spec = spec(&group, &topic);
    // With the range strategy, a rebalance stops all members until the slowest one has joined.
    spec["assignment_strategy"] = json!("range");
    let session = CursorReader::subscribe(&client, spec.clone()).await;
    let native = NativeMember::join(kafka, &group, &topic, "range");
    let joined = async || {
        let members = kafka.members(&group).await.unwrap();
        members.len() == 2 && members.iter().all(|member| !member.assignment.is_empty())
    };
    eventually(DEADLINE, "both have partitions", joined).await;
    wait_for_shares_with(&client, session.id(), &native, &topic).await;
    let id = session.id();

    native.pause_polling();
    let third = tokio::spawn({
        let client = client.clone();
        let spec = spec.clone();
        async move { CursorReader::subscribe(&client, spec).await }
    });
    eventually(DEADLINE, "the group rebalances", async || {
        let group = kafka.group(&group).await.unwrap().unwrap();
        group.state == "PreparingRebalance"
    })
    .await;
    eventually(
        DEADLINE,
        "the session has given up its partitions",
        async || {
            let held = client.assignment(id).await.expect(200);
            held["assignment"] == json!({})
        },
    )
    .await;

    let everywhere = json!({"offsets": {&topic: {"0": 1, "1": 1, "2": 1}}});
    let requests = async {
        tokio::join!(
            client.commit(id, &everywhere),
            client.consume(id, json!({"timeout_ms": 60_000})),
            client.position(id),
        )
    };
    tokio::pin!(requests);
    for partition in 0..3 {
        let record = TestRecord::value("meanwhile").partition(partition);
        kafka.produce(&topic, [record]).await.unwrap();
    }
    let early = timeout(Duration::from_secs(2), &mut requests).await;
    assert!(early.is_err(), "responded during the rebalance: {early:?}");

    native.resume_polling();
    let (committed, polled, position) = requests.await;
    let committed = committed.expect(200);
    assert_eq!(committed["offsets"][&topic].as_object().unwrap().len(), 1);
    assert_eq!(
        committed["not_assigned"][&topic].as_array().unwrap().len(),
        2
    );
    assert_eq!(polled.expect(200).records().len(), 1);
    let position = position.expect(200);
    assert_eq!(position["offsets"][&topic].as_object().unwrap().len(), 1);
    third.await.unwrap().delete().await;
    client.delete(id).await.expect(204);
}

async fn wait_for_shares_with(
    client: &sluice_tests::ApiClient,
    id: &str,
    native: &NativeMember,
    topic: &str,
) {
    eventually(DEADLINE, "the partitions are shared", async || {
        let held = client.assignment(id).await.expect(200);
        let shares = [
            sluice_tests::reader::assigned_partitions(&held, topic),
            native.assigned_partitions(),
        ];
        super::is_fair_assignment(&shares, 3)
    })
    .await;
}
