//! Tests the backoff of failed messages, stuck messages, and how a person retries and pauses.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceivedMessage;
use sluice_tests::{AccessFile, TestKafka, TestNode, TestQueue, TestTopic, eventually};
use tokio::time::Instant;

use super::{DEADLINE, delivery_counts, new_queue, offsets, receive_during, wait_for_description};

#[tokio::test]
async fn a_failed_message_waits_for_a_backoff_that_doubles() {
    let (topic, queue) = new_queue(1).await;
    let options = json!({"max_deliveries": "unlimited", "backoff_ms": 400});
    let configured = queue.configure(options).await.expect(200);
    assert_eq!(configured["max_deliveries"], "unlimited");
    assert_eq!(configured["retry_window_ms"], json!(null));
    topic.write(0, 1).await;
    let mut messages = queue.receive_count(1, json!({})).await;
    for shortest_ms in [300, 600] {
        let failed_at = Instant::now();
        queue.finish("release", &messages, json!({})).await;
        messages = queue.receive_count(1, json!({})).await;
        assert!(failed_at.elapsed() >= Duration::from_millis(shortest_ms));
    }
    assert_eq!(delivery_counts(&messages), [3]);
}

#[tokio::test]
async fn a_retry_ends_the_backoff_of_failed_messages_but_no_delay() {
    let (topic, queue) = new_queue(1).await;
    queue
        .configure(json!({"backoff_ms": 3_600_000}))
        .await
        .expect(200);
    topic.write(0, 3).await;
    let messages = queue.receive_count(3, json!({})).await;
    queue.finish("release", &messages[..2], json!({})).await;
    queue
        .finish("release", &messages[2..], json!({"delay_ms": 3_600_000}))
        .await;
    let shown = wait_for_description(&queue, "retrying", 2).await;
    assert_eq!([&shown["depth"], &shown["delayed"]], [0, 1]);

    let retried = queue.post("retry", json!({})).await.expect(200);

    assert_eq!(retried["retried"], 2);
    let again = queue.receive_count(2, json!({})).await;
    assert_eq!(offsets(&again), [0, 1]);
    assert_eq!(delivery_counts(&again), [2, 2]);
}

/// Fails the jobs of one customer, twice as many as have room in memory, until a job behind them comes.
/// Then ends the backoffs, and checks that all of them can be finished.
async fn pass_failing_jobs(mut options: Value) {
    const FAILING: usize = 1_800;
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_LIMITS__QUEUE_BYTES", "2MiB").start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let queue = TestQueue::new(topic.client(), &[topic.name()]);
    options["backoff_ms"] = json!(3_600_000);
    queue.configure(options).await.expect(200);
    let job_of = |customer| TestRecord::value(customer).header("customer", customer);
    topic
        .produce(std::iter::repeat_n(job_of("broken"), FAILING))
        .await;
    let batch = json!({"max_records": 200, "timeout_ms": 1_000});
    let mut failed = 0;
    eventually(DEADLINE, "no more jobs come", async || {
        // The response is 429 for as long as the memory is full.
        let response = queue.post("receive", queue.receive_body(&batch)).await;
        if response.status() != Some(200) {
            return false;
        }
        let messages = ReceivedMessage::all_of(&response.response());
        if !messages.is_empty() {
            queue.finish("release", &messages, json!({})).await;
        }
        failed += messages.len();
        failed > 0 && messages.is_empty()
    })
    .await;

    topic.produce([job_of("healthy")]).await;
    eventually(DEADLINE, "the other job comes", async || {
        let messages = queue.receive_count(1, json!({})).await;
        queue.finish("release", &messages, json!({})).await;
        failed += 1;
        offsets(&messages) == [FAILING as i64]
    })
    .await;

    let retried = queue.post("retry", json!({})).await.expect(200);
    assert_eq!(retried["retried"], failed);
    let mut finished = 0;
    while finished <= FAILING {
        let messages = queue
            .receive_count((FAILING + 1 - finished).min(100), json!({}))
            .await;
        queue.ack(&messages).await;
        finished += messages.len();
    }
    wait_for_description(&queue, "depth", 0).await;
}

#[tokio::test]
async fn a_tenant_whose_jobs_all_fail_leaves_memory_for_the_others() {
    pass_failing_jobs(json!({"tenant_header": "customer"})).await;
}

#[tokio::test]
async fn long_retries_leave_memory_for_new_jobs() {
    pass_failing_jobs(json!({})).await;
}

#[tokio::test]
async fn a_paused_queue_delivers_nothing_but_lets_workers_finish() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    let held = queue.receive_count(1, json!({})).await;

    queue.post("pause", json!({})).await.expect(204);

    assert_eq!(queue.configure(json!({})).await.expect(200)["paused"], true);
    assert_eq!(queue.receive(json!({"timeout_ms": 0})).await, []);
    queue.ack(&held).await;
    let resume = async {
        queue.post("resume", json!({})).await.expect(204);
    };
    assert_eq!(offsets(&receive_during(&queue, resume).await), [1]);
}

#[tokio::test]
async fn the_alert_names_a_stuck_message_but_quotes_it_only_to_those_who_may_read_it() {
    let rules = "
        [role.owner]
        read = ['*']
        write = ['*']
        groups = ['*']
        manage_queues = ['*']
        admin = 'read'
        [role.operator]
        view_queues = ['*']
        admin = 'read'
    ";
    let access = AccessFile::create(&["owner", "operator"], rules).unwrap();
    let topic = TestTopic::create(1).await;
    let node = TestNode::builder().kafka(topic.kafka()).access(&access);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let queue = TestQueue::new(&access.client("owner", &node.client()), &[topic.name()]);
    let options = json!({"alert_after_ms": 1_000, "backoff_ms": 3_600_000});
    queue.configure(options).await.expect(200);
    topic
        .produce([
            TestRecord::value("fails").key("customer-7"),
            TestRecord::value("hangs"),
        ])
        .await;
    let worker = json!({"worker": "mailer-1", "visibility_ms": 3_600_000});
    let failing = queue.receive_count(1, worker.clone()).await;
    queue
        .finish("release", &failing, json!({"reason": "no such mailbox"}))
        .await;
    wait_for_description(&queue, "stuck_count", 1).await;
    queue.receive_count(1, worker).await;

    let shown = wait_for_description(&queue, "stuck_count", 2).await;
    assert_eq!(
        [
            &shown["stuck"][0]["in_flight"],
            &shown["stuck"][1]["in_flight"]
        ],
        [false, true]
    );
    for (principal, may_read) in [("owner", true), ("operator", false)] {
        let admin = access.client(principal, &node.admin());
        let alerts = eventually(DEADLINE, "there is an alert", async || {
            let text = admin
                .call(Method::GET, "/api/alerts", ())
                .await
                .expect(200)
                .text;
            text.contains("messages_stuck").then_some(text)
        })
        .await;
        assert!(alerts.contains("Offset 0 in partition 0"), "{alerts}");
        let described = queue.through(&admin).describe().await.expect(200).text;
        for text in [alerts, described] {
            assert!(text.contains("mailer-1"), "{text}");
            assert_eq!(text.contains("customer-7"), may_read, "{text}");
            assert_eq!(text.contains("no such mailbox"), may_read, "{text}");
        }
    }
}

#[tokio::test]
async fn an_admin_port_that_refuses_records_quotes_no_message() {
    let topic = TestTopic::create(1).await;
    let node = TestNode::builder()
        .kafka(topic.kafka())
        .env("SLUICE_ADMIN__BIND", "0.0.0.0:0")
        .env("SLUICE_ADMIN__OPEN", true)
        .env("SLUICE_METRICS__LAG_INTERVAL", "1s")
        .start()
        .await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    let options = json!({
        "order": "key", "tenant_header": "tenant", "alert_after_ms": 1_000, "backoff_ms": 3_600_000,
    });
    queue.configure(options).await.expect(200);
    let record = |value| {
        TestRecord::value(value)
            .key("private-key")
            .header("tenant", "private-tenant")
    };
    topic.produce([record("fails"), record("waits")]).await;
    let failing = queue.receive_count(1, json!({})).await;
    let reason = json!({"reason": "private-reason"});
    queue.finish("release", &failing, reason).await;

    for (path, expected) in [
        ("/api/alerts", "messages_stuck"),
        ("/api/queues", "stuck_ms"),
    ] {
        let text = eventually(DEADLINE, "the stuck message is shown", async || {
            let text = node
                .admin()
                .call(Method::GET, path, ())
                .await
                .expect(200)
                .text;
            text.contains(expected).then_some(text)
        })
        .await;
        assert!(!text.contains("private-"), "{text}");
    }
    let on_client_port = queue.describe().await.expect(200).text;
    for quoted in ["private-key", "private-tenant", "private-reason"] {
        assert!(on_client_port.contains(quoted), "{on_client_port}");
    }
}
