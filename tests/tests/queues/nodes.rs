//! Tests queues on several nodes, which are killed, frozen, cut off and stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceiptOutcome::{Confirmed, Expired, NotConfirmed};
use sluice_tests::queue::ReceivedMessage;
use sluice_tests::{
    TestCluster, TestClusterBuilder, TestKafka, TestNetwork, TestQueue, eventually, unique,
};
use sluice_types::{Clock, SystemClock};
use tokio::time::Instant;

use super::{DEADLINE, delivery_counts, log_topic, offsets, wait_for_description};
use crate::operations::Shell;

/// Starts three nodes, and creates a queue with this number of messages. Returns the number of its
/// owner, and the queue once for each node, beginning with the owner.
async fn start_with_queue(messages: u64) -> (TestCluster, usize, Vec<TestQueue>) {
    start_configured(messages, "none", |cluster| cluster).await
}

/// Does the same with an order, and other settings of the nodes.
async fn start_configured(
    messages: u64,
    order: &str,
    configure: impl FnOnce(TestClusterBuilder) -> TestClusterBuilder,
) -> (TestCluster, usize, Vec<TestQueue>) {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap());
    let cluster = configure(cluster).start().await;
    let topic = unique("jobs");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, messages, 0).await.unwrap();
    let queue = TestQueue::new(&cluster.client(0), &[&topic]);
    queue.configure(json!({"order": order})).await.expect(200);
    let owner = (cluster.leader().await + 1) % 3;
    cluster.move_queue(queue.name(), owner).await;
    assert_eq!(cluster.node_number(&queue.owner().await), Some(owner));
    let queues = (0..3).map(|step| queue.through(&cluster.client((owner + step) % 3)));
    let queues = queues.collect();
    (cluster, owner, queues)
}

/// Repeats an acknowledgement while its result is not known, as a worker does. It must count.
async fn ack_until_known(queue: &TestQueue, messages: &[ReceivedMessage]) {
    let results = eventually(DEADLINE, "the results are known", async || {
        let results = queue.finish("ack", messages, json!({})).await;
        (!results.contains(&NotConfirmed)).then_some(results)
    })
    .await;
    assert!(!results.contains(&Expired), "{results:?}");
}

/// Writes messages of 10 kB with different keys to the topic of a queue.
async fn fill_with_large_messages(queue: &TestQueue, count: u64) {
    let described = queue.describe().await.expect(200);
    let topic = described["topics"][0].as_str().unwrap();
    let kafka = TestKafka::shared().await;
    kafka.fill(topic, count, 10_000).await.unwrap();
    wait_for_description(queue, "depth", count).await;
}

#[tokio::test]
async fn messages_that_have_not_reached_the_entry_node_go_back_at_once() {
    let (cluster, owner, queues) =
        start_configured(0, "key", TestClusterBuilder::long_leases).await;
    fill_with_large_messages(&queues[0], 20).await;
    let entry = (owner + 1) % 3;
    cluster.network().reset_mid_response(entry, owner, 9_000);
    let healing = async {
        eventually(DEADLINE, "a response breaks off", async || {
            let lines = cluster.node(entry).log_lines();
            let lost = |error: &str| error.starts_with("did not respond:");
            lines.iter().any(|line| {
                line["message"] == "forwarding failed" && line["error"].as_str().is_some_and(lost)
            })
        })
        .await;
        cluster.network().heal();
    };

    let receiving =
        queues[1].receive_count(20, json!({"visibility_ms": 600_000, "timeout_ms": 20_000}));
    let (messages, ()) = tokio::join!(receiving, healing);

    assert!(messages.iter().all(|message| message.delivery_count == 1));
}

#[tokio::test]
async fn a_forwarded_receive_returns_no_more_than_its_entry_node_has_memory_for() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).long_leases();
    let cluster = cluster.node_env(0, "SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "1MiB");
    let cluster = cluster.start().await;
    let topic = unique("jobs");
    kafka.create_topic(&topic, 1).await.unwrap();
    let queue = TestQueue::new(&cluster.client(0), &[&topic]);
    queue.configure(json!({"order": "key"})).await.expect(200);
    cluster.move_queue(queue.name(), 1).await;
    fill_with_large_messages(&queue, 200).await;

    let mut received = 0;
    eventually(DEADLINE, "all messages arrive", async || {
        let options = json!({"max_records": 200, "visibility_ms": 600_000});
        let messages = queue.receive(options).await;
        // A response can have an eighth of the free memory.
        assert!(messages.len() <= 14, "{}", messages.len());
        received += messages.len();
        received == 200
    })
    .await;
}

#[tokio::test]
async fn every_node_takes_every_receipt() {
    let (_cluster, _, queues) = start_with_queue(2).await;
    let long = json!({"visibility_ms": 600_000});
    let mut messages = queues[0].receive_count(1, long.clone()).await;
    messages.extend(queues[1].receive_count(1, long).await);
    wait_for_description(&queues[2], "in_flight", 2).await;
    let extended = queues[1].finish("extend", &messages, json!({})).await;
    assert_eq!(extended, [Confirmed, Confirmed]);
    queues[2].ack(&messages).await;
    queues[1].delete().await.expect(204);
    eventually(DEADLINE, "the other nodes know it", async || {
        queues[2].describe().await.status() == Some(404)
    })
    .await;
}

#[tokio::test]
async fn an_operator_moves_a_queue_only_to_a_node_that_can_take_it() {
    let (cluster, owner, queues) = start_configured(2, "none", |cluster| {
        cluster.env("SLUICE_AUDIT__FILE", "audit.log")
    })
    .await;
    let name = queues[0].name();
    let job = queues[0]
        .receive_count(1, json!({"visibility_ms": 600_000}))
        .await;
    let target = (owner + 1) % 3;
    let node = format!("sluice-{target}");
    let admin = cluster.node(owner).admin();
    let request_move = async |queue: &str, node: &str| {
        let path = format!("/api/queues/{queue}/move");
        admin.call(Method::POST, &path, json!({"node": node})).await
    };
    let assert_refused = async |reason: &str| {
        let refused = request_move(name, &node).await;
        let problem = refused.expect_problem(409, "node_cannot_take_queue");
        assert!(problem.text.contains(reason), "{}", problem.text);
    };
    request_move("unknown", &node)
        .await
        .expect_problem(404, "queue_not_found");
    request_move(name, "unknown")
        .await
        .expect_problem(404, "node_not_found");
    cluster.post_node_action(target, "drain").await;
    assert_refused("draining").await;
    cluster.post_node_action(target, "undrain").await;
    cluster.network().drop_traffic(owner, target);
    assert_refused("does not respond").await;
    cluster.network().heal();
    assert_eq!(cluster.node_number(&queues[0].owner().await), Some(owner));

    let line = format!("queues move {name} --to {node}");
    Shell(cluster.node(target), None)
        .expect(&line, 0, "now owns")
        .await;
    assert_eq!(queues[2].owner().await, node);
    queues[0].ack(&job).await;
    assert_eq!(offsets(&queues[2].receive_count(1, json!({})).await), [1]);
    eventually(DEADLINE, "the audit log has the move", async || {
        let log = std::fs::read_to_string(cluster.node(target).folder().join("audit.log")).ok()?;
        let line = log.lines().find(|line| line.contains("move_queue"))?;
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        (line["group"] == name && line["target"] == node).then_some(())
    })
    .await;
}

#[tokio::test]
async fn delays_and_long_jobs_survive_the_loss_of_the_owner() {
    const DELAY_MS: u64 = 10_000;
    let (cluster, owner, queues) = start_with_queue(2).await;
    let long = json!({"visibility_ms": 600_000});
    let job = queues[0].receive_count(1, long.clone()).await;
    let delayed = queues[0].receive_count(1, long.clone()).await;
    let released_at = Instant::now();
    let delay = json!({"delay_ms": DELAY_MS});
    let released = queues[0].finish("release", &delayed, delay).await;
    assert_eq!(released, [Confirmed]);

    cluster.kill(owner).await;
    let again = queues[1].receive_count(1, json!({})).await;
    assert_eq!(offsets(&again), offsets(&delayed));
    assert_eq!(delivery_counts(&again), [1]);
    assert!(released_at.elapsed() >= Duration::from_millis(DELAY_MS));
    assert_eq!(queues[2].finish("extend", &job, long).await, [Confirmed]);
    queues[1].ack(&[job, again].concat()).await;
    wait_for_description(&queues[2], "depth", 0).await;
}

#[tokio::test]
async fn the_limits_hold_on_every_node_and_after_the_loss_of_the_owner() {
    let (cluster, owner, queues) = start_with_queue(3).await;
    let limits = json!({"rate_per_second": 0.001, "max_in_flight": 1});
    queues[0].configure(limits).await.expect(200);
    wait_for_description(&queues[0], "workable", 1).await;
    let job = queues[1]
        .receive_count(1, json!({"visibility_ms": 600_000}))
        .await;

    cluster.kill(owner).await;

    let both = json!(["max_in_flight", "rate_per_second"]);
    wait_for_description(&queues[2], "limited_by", both).await;
    ack_until_known(&queues[1], &job).await;
    assert_eq!(queues[2].receive(json!({"timeout_ms": 300})).await, []);
    queues[1].configure(json!({})).await.expect(200);
    let others = queues[2].receive_count(2, json!({})).await;
    assert_eq!(delivery_counts(&others), [1, 1]);
}

#[tokio::test]
async fn an_owner_that_was_frozen_does_not_deliver_what_its_successor_has_finished() {
    let (cluster, owner, queues) = start_with_queue(3).await;
    let mut messages = queues[0]
        .receive_count(1, json!({"visibility_ms": 600_000}))
        .await;

    cluster.freeze(owner);
    ack_until_known(&queues[1], &messages).await;
    messages = queues[2].receive_count(1, json!({})).await;
    queues[2].ack(&messages).await;
    cluster.unfreeze(owner);

    let last = eventually(DEADLINE, "it serves again", async || {
        let response = queues[0].post("receive", json!({"max_records": 3})).await;
        (response.status() == Some(200)).then(|| ReceivedMessage::all_of(&response.response()))
    })
    .await;
    assert_eq!(offsets(&last), [2]);
}

#[tokio::test]
async fn workers_finish_the_messages_of_an_owner_that_is_cut_off_at_another_node() {
    let (cluster, owner, queues) = start_with_queue(2).await;
    // In the second case, the leader still gets the heartbeats of the node.
    for cut in [TestNetwork::isolate, TestNetwork::drop_incoming] {
        cluster.move_queue(queues[0].name(), owner).await;
        assert_eq!(cluster.node_number(&queues[1].owner().await), Some(owner));
        let messages = queues[1]
            .receive_count(1, json!({"visibility_ms": 600_000}))
            .await;

        cut(cluster.network(), owner);
        ack_until_known(&queues[1], &messages).await;

        cluster.network().heal();
    }
    wait_for_description(&queues[1], "depth", 0).await;
}

#[tokio::test]
async fn workers_keep_their_messages_when_the_owner_stops() {
    let (cluster, owner, queues) = start_with_queue(10).await;
    let long = json!({"visibility_ms": 600_000});
    let messages = queues[0].receive_count(1, long).await;
    cluster.terminate(owner);
    // The messages that no worker has come through the other nodes.
    let others = queues[1].receive_count(9, json!({})).await;
    assert_eq!(delivery_counts(&others), [1; 9]);
    assert_eq!(cluster.wait_for_exit(owner, DEADLINE).await, Some(0));
    queues[2].ack(&[messages, others].concat()).await;
    wait_for_description(&queues[2], "depth", 0).await;
}

/// Writes records that are due within the time `spread`, then some that wait for hours, then one
/// without a delay. Each MiB of `memory` holds the entries of about 500 of them, or the pages of 14,000.
/// Returns the topic of the delivery log.
async fn pass_waiting_messages(soon: i64, spread: Duration, late: i64, memory: &str) -> String {
    let (cluster, owner, queues) =
        start_configured(0, "none", |it| it.env("SLUICE_LIMITS__QUEUE_BYTES", memory)).await;
    let kafka = TestKafka::shared().await;
    let body = queues[0].receive_body(&json!({}));
    let now = || SystemClock.now().as_millis();
    let start = now();
    let spread = spread.as_millis() as i64;
    let due = |offset: i64| match offset {
        _ if offset < soon => start + spread / 2 + offset * 7_919 % (spread / 2),
        _ if offset < soon + late => start + 40_000_000,
        _ => 0,
    };
    for first in (0..=soon + late).step_by(1_000) {
        let records = (first..=(soon + late).min(first + 999))
            .map(|it| TestRecord::value("").header("sluice-deliver-at", due(it).to_string()));
        let written = kafka.produce(body["topics"][0].as_str().unwrap(), records);
        written.await.unwrap();
    }
    let work = async |queue: &TestQueue, done: &mut BTreeSet<i64>| {
        let options = json!({"max_records": 1_000, "timeout_ms": 300_000});
        let messages = queue.receive(options).await;
        for message in &messages {
            assert!(due(message.offset) <= now(), "{message:?} is early");
            assert!(done.insert(message.offset), "{message:?} came again");
        }
        assert!(!messages.is_empty(), "only {} have come", done.len());
        ack_until_known(queue, &messages).await;
    };
    let mut done = BTreeSet::new();
    while !done.contains(&(soon + late)) {
        work(&queues[0], &mut done).await;
    }
    cluster.kill(owner).await;
    while done.len() as i64 <= soon {
        work(&queues[1 + done.len() % 2], &mut done).await;
    }
    eventually(DEADLINE, "only the late messages are left", async || {
        let shown = queues[1].describe().await.response();
        let counts = [shown["depth"].clone(), shown["delayed"].clone()];
        (counts == [0, late]).then_some(()).ok_or(counts)
    })
    .await;
    queues[2].post("purge", json!({})).await.expect(204);
    wait_for_description(&queues[1], "delayed", 0).await;
    log_topic(queues[0].name())
}

#[tokio::test]
async fn more_delayed_messages_than_fit_into_memory_hold_up_no_other() {
    pass_waiting_messages(3_000, Duration::from_secs(8), 17_000, "4MiB").await;
}

#[tokio::test]
#[ignore = "takes four minutes: make soak"]
async fn delayed_messages_survive_the_truncation_of_the_delivery_log() {
    let log = pass_waiting_messages(20_000, Duration::from_secs(180), 100_000, "12MiB").await;
    let watermarks = TestKafka::shared().await.watermarks(&log).await.unwrap();
    assert!(watermarks[&0].0 > 0, "{watermarks:?}");
}

/// Prints the owner's memory, and the pause when it is killed.
#[tokio::test]
#[ignore = "writes a million records: make soak"]
async fn other_keys_flow_behind_a_million_blocked_messages_when_the_owner_is_killed() {
    let (cluster, owner, queues) = start_configured(0, "key", |cluster| cluster).await;
    let kafka = TestKafka::shared().await;
    let body = queues[0].receive_body(&json!({}));
    let write = async |key: &str, count: usize| {
        let records = std::iter::repeat_n(TestRecord::value("x".repeat(100)).key(key), count);
        let topic = body["topics"][0].as_str().unwrap();
        kafka.produce(topic, records).await.unwrap();
    };
    let long = || json!({"visibility_ms": 3_600_000, "timeout_ms": 300_000});
    write("stuck", 1).await;
    let stuck = queues[1].receive(long()).await;
    let before = cluster.node(owner).rss_bytes();
    for _ in 0..50 {
        write("stuck", 20_000).await;
    }
    write("other", 1).await;
    let start = Instant::now();
    assert_eq!(offsets(&queues[1].receive(long()).await), [1_000_001]);
    let grown = (cluster.node(owner).peak_rss_bytes() - before) / 1_000_000;
    eprintln!(
        "passed after {:.1?}, with {grown} MB more memory",
        start.elapsed()
    );

    let start = Instant::now();
    cluster.kill(owner).await;
    ack_until_known(&queues[1], &stuck).await;
    assert_eq!(offsets(&queues[1].receive(long()).await), [1]);
    eprintln!("paused for {:.2?}", start.elapsed());
    write("third", 1).await;
    assert_eq!(offsets(&queues[1].receive(long()).await), [1_000_002]);
    wait_for_description(&queues[2], "blocked", 999_999).await;
}
