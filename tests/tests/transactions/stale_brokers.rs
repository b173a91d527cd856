//! Tests what is read from a broker that is cut off from the controller. It goes on responding as
//! coordinator and leader, from its old state.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, Broker, OFFSETS_TOPIC, TestRecord};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually};

use super::{DEADLINE, expect_values, insist, transaction};
use crate::streams;

/// Starts a node whose Kafka clients ask this broker first, and rarely refresh what they know.
async fn node_at(broker: &Broker) -> TestNode {
    let address = broker.proxy().unwrap().address().to_string();
    let config = "[kafka.properties]\n\"topic.metadata.refresh.interval.ms\" = \"300000\"";
    let node = TestNode::builder().bootstrap(&address);
    node.config(config).start().await
}

async fn last_sequence(client: &ApiClient, writer: &str) -> Value {
    let path = format!("/api/writers/{writer}");
    insist(async || client.call(Method::GET, &path, ()).await).await["sequence"].clone()
}

/// Sends the first transaction of a writer, and returns its outcome.
async fn write(client: &ApiClient, writer: &str) -> Value {
    let records = json!([{"topic": "written", "value": 1}]);
    let body = json!({"writer": writer, "sequence": 1, "records": records});
    insist(async || transaction(client, body.clone()).await).await["outcome"].clone()
}

async fn subscribe(client: &ApiClient, topic: &str) {
    let spec = json!({"consumer_id": topic, "group_id": topic, "topics": [topic], "value_format": "json",
                      "auto_offset_reset": "earliest", "session_timeout_ms": 300_000});
    insist(async || client.subscribe(&spec).await).await;
}

/// Polls until a response has a record.
async fn poll(client: &ApiClient, session: &str) -> ApiResponse {
    eventually(DEADLINE, "there is a record", async || {
        let polled =
            insist(async || client.consume(session, json!({"max_records": 1})).await).await;
        (!polled.records().is_empty()).then_some(polled)
    })
    .await
}

/// Sends a write-and-commit of the session `input`. Each compression has its own producers.
async fn copy(
    client: &ApiClient,
    polled: &ApiResponse,
    topic: &str,
    compression: &str,
) -> ApiResult {
    let records = json!([{"topic": topic, "value": polled.records()[0]["value"]}]);
    let path = format!("/api/consumers/input/transaction?compression={compression}");
    let body = json!({"cursor": polled["cursor"], "records": records});
    client.call(Method::POST, &path, body).await
}

/// Copies the next record of the session `input`, and returns the response that had it.
async fn copy_next(client: &ApiClient, compression: &str) -> ApiResponse {
    eventually(DEADLINE, "a record is copied", async || {
        let polled = poll(client, "input").await;
        let sent = insist(async || copy(client, &polled, "output", compression).await).await;
        (sent["outcome"] != "superseded").then_some(polled)
    })
    .await
}

async fn append(kafka: &TestKafka, topic: &str, values: &[u8]) {
    let records = values.iter().map(|it| TestRecord::value(it.to_string()));
    kafka.produce(topic, records).await.unwrap();
}

/// Makes the second broker the coordinator of all groups and the leader of the topics `log` and
/// `assigned`, and the first one the leader of everything else. Returns the second one.
async fn choose_leaders(kafka: &TestKafka) -> &Broker {
    let is_second = |topic: &str| [OFFSETS_TOPIC, "log", "assigned"].contains(&topic);
    let brokers = kafka.brokers();
    kafka.move_leaders(&brokers[0], |it| !is_second(it)).await;
    kafka.move_leaders(&brokers[1], is_second).await;
    &brokers[1]
}

async fn nothing_is_written_twice(kafka: &TestKafka, informed: &ApiClient, misled: &ApiClient) {
    let stale = choose_leaders(kafka).await;
    append(kafka, "input", &[0, 1, 2]).await;
    subscribe(informed, "input").await;
    // These producers cache the coordinator.
    copy_next(informed, "none").await;
    for writer in ["repeats", "asks"] {
        assert_eq!(last_sequence(misled, writer).await, 0);
    }

    // The nodes would leave the stale broker within seconds. This extends the time before that.
    let hold_watch = || kafka.hold_request(ApiKey::Metadata, "sluice-broker-watch");
    let _held_watches: Vec<_> = std::iter::repeat_with(hold_watch).take(200).collect();
    kafka.cut_off(stale).await;
    for writer in ["repeats", "asks"] {
        write(informed, writer).await;
    }
    assert_eq!(write(misled, "repeats").await, "repeated");
    assert_eq!(last_sequence(misled, "asks").await, 1);

    // After a failed transaction, a session reads the committed offsets again. Its first producer
    // gets them from the stale coordinator, and then finds the current one.
    let copied = copy_next(informed, "gzip").await;
    let next = poll(informed, "input").await;
    let refused = copy(informed, &next, "needs-keys", "gzip").await;
    assert_ne!(refused.status(), Some(200));
    let held = kafka.hold_request(ApiKey::TxnOffsetCommit, "input");
    let repeating = insist(async || copy(informed, &copied, "output", "none").await);
    let (repeated, ()) = tokio::join!(repeating, async {
        held.wait_until_held().await;
        kafka.reconnect(stale).await;
        held.deliver().await;
    });
    assert_eq!(repeated["outcome"], "repeated");
    expect_values(kafka, "written", &["1"; 3]).await;
    expect_values(kafka, "output", &["0", "1"]).await;
}

/// A session and a stream continue at an offset that only the new leader has.
async fn no_position_is_reset(kafka: &TestKafka, misled: &ApiClient) {
    let stale = choose_leaders(kafka).await;
    append(kafka, "log", &[0]).await;
    subscribe(misled, "log").await;
    poll(misled, "log").await;
    let way_to_new_leader = kafka.brokers()[0].proxy().unwrap();
    way_to_new_leader.refuse_connections().await;
    kafka.cut_off(stale).await;
    append(kafka, "log", &[1, 2]).await;

    let informed = TestNode::builder().bootstrap(&kafka.brokers()[0].address());
    let informed = informed.start().await;
    let (mut stream, _) = streams::open(&informed.client(), "log", "from=earliest").await;
    let (_, cursor) = streams::values(&mut stream, 3).await;
    let (mut stream, _) = streams::open(misled, "log", &format!("after={cursor}")).await;
    let seek = json!({"topic": "log", "partition": 0, "offset": 3});
    insist(async || misled.seek("log", &seek).await).await;
    let polled = insist(async || misled.consume("log", json!({"timeout_ms": 2000})).await).await;

    way_to_new_leader.heal().await;
    kafka.reconnect(stale).await;
    append(kafka, "log", &[3]).await;
    assert_eq!(polled["records"], json!([]));
    assert_eq!(poll(misled, "log").await.records()[0]["value"], 3);
    assert_eq!(streams::values(&mut stream, 1).await.0, [3]);
}

/// Two groups commit after the cut. One had no commit before, and one a commit that has expired.
async fn latest_skips_no_record_after_a_commit(kafka: &TestKafka, node: &TestNode) {
    let misled = &node.client();
    let stale = choose_leaders(kafka).await;
    append(kafka, "assigned", &[0, 1, 2, 3]).await;
    kafka.commit("expired", "assigned", [(0, 0)]).await.unwrap();
    kafka.delete_records("assigned", 0, 1).await.unwrap();
    let groups = ["uncommitted", "expired"];
    for group in groups {
        let spec = json!({"consumer_id": group, "group_id": group, "topics": ["needs-keys"],
                          "value_format": "json", "auto_offset_reset": "latest", "session_timeout_ms": 300_000});
        insist(async || misled.subscribe(&spec).await).await;
        insist(async || {
            misled
                .assign(group, json!({"topics": {"needs-keys": [0]}}))
                .await
        })
        .await;
    }
    let way_to_new_coordinator = kafka.brokers()[0].proxy().unwrap();
    way_to_new_coordinator.refuse_connections().await;
    kafka.cut_off(stale).await;
    for group in groups {
        kafka.commit(group, "assigned", [(0, 2)]).await.unwrap();
    }
    let assignment = json!({"topics": {"assigned": [0]}});
    insist(async || misled.assign("expired", &assignment).await).await;
    eventually(3 * DEADLINE, "the assignment is refused", async || {
        let result = misled.assign("uncommitted", &assignment).await;
        assert_ne!(result.status(), Some(200));
        node.log_contains("coordinator is not confirmed")
    })
    .await;
    let seek = json!({"topic": "needs-keys", "partition": 0, "offset": 0});
    eventually(3 * DEADLINE, "the seek is refused", async || {
        let result = misled.seek("uncommitted", &seek).await;
        assert_ne!(result.status(), Some(200));
        result.code() == Some("kafka_unavailable")
    })
    .await;

    way_to_new_coordinator.heal().await;
    kafka.reconnect(stale).await;
    insist(async || misled.assign("uncommitted", &assignment).await).await;
    assert_eq!(poll(misled, "uncommitted").await.records()[0]["offset"], 2);
    // The old commit is below the log, so this group may repeat the oldest record.
    let first = poll(misled, "expired").await.records()[0]["offset"].clone();
    assert!(first == 1 || first == 2, "{first}");
}

async fn a_cached_coordinator_may_leave(kafka: &TestKafka, node: &TestNode) {
    let coordinator = choose_leaders(kafka).await;
    let client = node.client();
    let admin = node.admin();
    let read_offsets = async || {
        assert_eq!(write(&client, "first").await, "repeated");
        insist(async || admin.call(Method::GET, "/api/groups/input", ()).await).await;
    };
    read_offsets().await;
    coordinator.stop().await.unwrap();
    read_offsets().await;
}

/// This is one test, because starting the brokers takes most of its CPU time.
#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_broker_that_was_replaced_misleads_nobody() {
    let kafka = TestKafka::builder().brokers(2).single_controller();
    let kafka = kafka.through_proxy().start().await;
    for topic in ["written", "input", "output", "log", "assigned"] {
        kafka.create_topic(topic, 1).await.unwrap();
    }
    let compacted = [("cleanup.policy", "compact")];
    (kafka.create_topic_with("needs-keys", 1, &compacted).await).unwrap();
    let brokers = kafka.brokers();
    let (informed, misled) = tokio::join!(node_at(&brokers[0]), node_at(&brokers[1]));
    // This creates Kafka's internal topics.
    write(&informed.client(), "first").await;

    nothing_is_written_twice(&kafka, &informed.client(), &misled.client()).await;
    no_position_is_reset(&kafka, &misled.client()).await;
    latest_skips_no_record_after_a_commit(&kafka, &misled).await;
    a_cached_coordinator_may_leave(&kafka, &informed).await;
}

#[tokio::test]
#[ignore = "starts three brokers: make soak"]
async fn a_seek_needs_the_coordinator_but_not_every_broker() {
    let kafka = TestKafka::builder().brokers(3).single_controller();
    let kafka = kafka.through_proxy().start().await;
    kafka.create_topic("assigned", 1).await.unwrap();
    let brokers = kafka.brokers();
    let node = node_at(&kafka.brokers()[1]).await;
    let client = node.client();
    subscribe(&client, "assigned").await;
    let stale = choose_leaders(&kafka).await;
    let assignment = json!({"topics": {"assigned": [0]}});
    insist(async || client.assign("assigned", &assignment).await).await;
    let seek = json!({"topic": "assigned", "partition": 0, "offset": 0});
    brokers[2].proxy().unwrap().refuse_connections().await;
    insist(async || client.seek("assigned", &seek).await).await;
    brokers[2].proxy().unwrap().heal().await;

    // The session goes on asking the old coordinator, and cannot reach its successor.
    let others = [&brokers[0], &brokers[2]].map(|it| it.proxy().unwrap());
    others[0].refuse_connections().await;
    others[1].refuse_connections().await;
    kafka.cut_off(stale).await;
    let successor = eventually(DEADLINE, "the coordinator has moved", async || {
        let coordinator = kafka.coordinator("assigned").await.ok()?;
        (coordinator.id() != stale.id()).then_some(coordinator)
    });
    others[usize::from(successor.await.id() == brokers[0].id())]
        .heal()
        .await;
    for _ in 0..3 {
        let refused = client.seek("assigned", &seek).await;
        refused.expect_problem(503, "kafka_unavailable");
    }
}
