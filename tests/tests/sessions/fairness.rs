//! Tests that the partitions of a session advance evenly.

use serde_json::json;
use sluice_tests::checker::{Contract, Event, EventKind, Fairness, HistoryChecker};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, TestNode, TestTopic, partition_offsets};
use tokio::time::Instant;

/// Reads the whole topic with a new session, and checks the history of its polls.
async fn read_backlog(topic: &TestTopic, max_records: usize, max_lead: usize) {
    let backlog = topic.kafka().end_offsets(topic.name()).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    let checker = HistoryChecker::new(Instant::now());
    let mut cursor = session.subscribe_response["cursor"].clone();
    while checker.delivered_offsets() != backlog {
        let began = checker.now();
        let body = json!({"after": cursor, "max_records": max_records});
        let polled = session.poll(body).await;
        assert!(!polled.records().is_empty(), "{}", polled.text);
        cursor = polled["cursor"].clone();
        checker.record_event(Event {
            session: session.id().to_owned(),
            began,
            ended: checker.now(),
            kind: EventKind::Poll {
                has_cursor: true,
                generation: polled["generation"].as_i64().unwrap(),
                records: partition_offsets(polled.records()),
            },
        });
    }
    let contract = Contract {
        fairness: Some(Fairness {
            backlog: backlog.clone(),
            max_lead,
        }),
        ..Contract::default()
    };
    let violations = checker.report_violations(&contract, &backlog, &[].into());
    assert!(violations.is_none(), "{}", violations.unwrap_or_default());
}

#[tokio::test]
async fn partitions_take_turns_in_polls_of_one_record() {
    // A partition that starts later than the others waits for the fetch in flight.
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_KAFKA__CONSUMER__FETCH_WAIT_MAX_MS", 1);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 3, &[]).await;
    for partition in 0..3 {
        topic.write(partition, 150).await;
    }
    // The first fetch may lack some partitions.
    read_backlog(&topic, 1, 100).await;
}

#[tokio::test]
async fn partitions_advance_evenly_through_a_backlog_that_does_not_fit_into_memory() {
    const PARTITIONS: i32 = 6;
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node
        .env("SLUICE_KAFKA__CONSUMER__QUEUED_MAX_MESSAGES_KBYTES", 512)
        .env("SLUICE_KAFKA__CONSUMER__FETCH_MESSAGE_MAX_BYTES", 2 << 20);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, PARTITIONS, &[]).await;
    let record = |number| TestRecord::value(vec![b'x'; 4_000]).partition(number % PARTITIONS);
    let records = (0..600 * PARTITIONS).map(record);
    let writing = topic.kafka().produce_in_batches(topic.name(), records, 5);
    writing.await.unwrap();
    // If the first fetch lacks some partitions, the others can fill the session's buffer, which holds
    // 250 of these records.
    read_backlog(&topic, 30, 350).await;
}
