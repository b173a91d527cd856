//! Tests commits after transactions. A transaction ends with a marker, which has an offset but
//! is not a record. Aborted records have offsets too.

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiResponse, TestSession, TestTopic, offsets_of, partition_offsets};

use super::offsets;

async fn write_transaction(topic: &TestTopic, records: usize, is_committed: bool) {
    let records = (0..records).map(|n| TestRecord::value(n.to_string()).partition(0));
    let kafka = topic.kafka();
    let written = kafka.produce_in_transaction(topic.name(), records, is_committed);
    written.await.expect("Kafka accepts the transaction");
}

/// Polls until this number of records has arrived, and returns the last response.
async fn read_to_last(session: &TestSession, records: usize) -> ApiResponse {
    let mut seen = 0;
    loop {
        let polled = session.poll(json!({"max_records": records - seen})).await;
        seen += polled.records().len();
        if seen == records {
            return polled;
        }
    }
}

async fn lag(topic: &TestTopic, session: &TestSession) -> Value {
    let described = topic.client().describe(session.id()).await.expect(200);
    described["lag"][topic.name()]["0"].clone()
}

#[tokio::test]
async fn after_a_transaction_every_commit_reaches_the_end_of_the_log() {
    let end = offsets([(0, 4)]);
    for form in ["nothing", "offsets", "cursor"] {
        let topic = TestTopic::create(1).await;
        write_transaction(&topic, 3, true).await;
        let session = topic.subscribe(json!({})).await;
        let last = read_to_last(&session, 3).await;
        let body = match form {
            "offsets" => json!({"offsets": {topic.name(): {"0": 3}}}),
            "cursor" => json!({"cursor": last["cursor"]}),
            _ => json!({}),
        };
        let response = session.commit(body).await.expect(200);
        assert_eq!(offsets_of(&response, topic.name()), end, "{form}");
        assert_eq!(session.committed().await, end, "{form}");
        assert_eq!(session.positions().await, end, "{form}");
        assert_eq!(lag(&topic, &session).await, 0, "{form}");
        // With the cursor, the session continues with the next record and does not go back.
        write_transaction(&topic, 1, true).await;
        let next = session.poll(json!({"after": last["cursor"]})).await;
        assert_eq!(partition_offsets(next.records()), [(0, 4)], "{form}");
    }
}

#[tokio::test]
async fn aborted_records_are_not_lag_and_are_committed_automatically() {
    let topic = TestTopic::create(1).await;
    let automatic = json!({"auto_commit": true, "auto_commit_interval_ms": 50});
    let session = topic.subscribe(automatic).await;
    write_transaction(&topic, 500, false).await;
    session.wait_for_commits([(0, 501)]).await;
    assert_eq!(session.positions().await, offsets([(0, 501)]));
    assert_eq!(lag(&topic, &session).await, 0);
    // The same holds if there is a record to read before them.
    topic.write(0, 1).await;
    read_to_last(&session, 1).await;
    write_transaction(&topic, 20, false).await;
    session.poll(json!({"timeout_ms": 0})).await;
    session.wait_for_commits([(0, 523)]).await;
}

#[tokio::test]
async fn a_commit_after_a_transaction_stays_valid_when_its_records_are_deleted() {
    let topic = TestTopic::create(1).await;
    write_transaction(&topic, 3, true).await;
    let session = topic.subscribe(json!({})).await;
    read_to_last(&session, 3).await;
    session.commit(()).await.expect(200);
    session.delete().await;
    let emptied = topic.kafka().delete_records(topic.name(), 0, 4).await;
    emptied.unwrap();
    let written = topic.write(0, 1).await;
    assert_eq!(written, [4]);
    for reset in ["latest", "none"] {
        let options = json!({"group_id": session.group(), "auto_offset_reset": reset});
        let next = topic.subscribe(options).await;
        assert_eq!(partition_offsets(&next.read(1).await), [(0, 4)], "{reset}");
        next.delete().await;
    }
}
