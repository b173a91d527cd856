//! Tests that a transaction with a writer and a sequence number is written once.

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, TestCluster, TestKafka, TestNode, TestTopic, eventually, unique,
};

use super::{
    DEADLINE, LATE_REQUESTS, expect_values, insist, node_behind_proxy, transaction,
    with_late_request,
};

fn numbered(topic: &TestTopic, writer: &str, sequence: u64) -> Value {
    let records = json!([{"topic": topic.name(), "value": sequence}]);
    json!({"writer": writer, "sequence": sequence, "records": records})
}

async fn outcome(client: &ApiClient, body: Value) -> String {
    let response = transaction(client, body).await.expect(200);
    response.str_field("outcome").to_owned()
}

async fn last_sequence(client: &ApiClient, writer: &str) -> Value {
    let response = client
        .call(Method::GET, &format!("/api/writers/{writer}"), ())
        .await;
    response.expect(200)["sequence"].clone()
}

#[tokio::test]
async fn only_the_next_sequence_number_is_written() {
    let topic = TestTopic::create(1).await;
    let writer = unique("writer");
    let client = topic.client();
    let body = |sequence| numbered(&topic, &writer, sequence);
    assert_eq!(last_sequence(client, &writer).await, 0);
    for (sequence, expected) in [
        (1, "written"),
        (1, "repeated"),
        (2, "written"),
        (2, "repeated"),
    ] {
        assert_eq!(outcome(client, body(sequence)).await, expected);
    }
    let mut other_records = body(2);
    other_records["records"][0]["value"] = json!(0);
    let mut after_restart = body(1);
    after_restart["records"][0]["value"] = json!(0);
    for wrong in [body(4), other_records, after_restart, body(1)] {
        let refused = transaction(client, wrong).await;
        assert_eq!(
            refused.expect_problem(409, "out_of_sequence")["sequence"],
            2
        );
    }
    // A request that is refused does not use its number up.
    let mut invalid = body(3);
    invalid["records"][0]["partition"] = json!(1);
    transaction(client, invalid).await.expect(404);
    assert_eq!(outcome(client, body(3)).await, "written");
    assert_eq!(last_sequence(client, &writer).await, 3);
    expect_values(topic.kafka(), topic.name(), &["1", "2", "3"]).await;
}

#[tokio::test]
async fn waiting_writers_share_transactions_and_a_refused_one_aborts_no_other() {
    const WRITERS: usize = 128;
    // No other node may fence this one.
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"));
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[("max.message.bytes", "2000")]).await;
    let client = topic.client();
    let write = async |number: usize| {
        let writer = &format!("w{number}");
        let mut wrong = numbered(&topic, writer, 1);
        let code = match number {
            50 => {
                wrong["sequence"] = json!(2);
                Some("out_of_sequence")
            }
            // Only Kafka can tell that this one is too large.
            70 => {
                wrong["records"][0]["value"] = json!("x".repeat(1980));
                Some("record_too_large")
            }
            90 => {
                wrong["records"][0]["topic"] = json!(unique("missing"));
                Some("topic_not_found")
            }
            _ => None,
        };
        if code.is_some() {
            assert_eq!(transaction(client, wrong).await.code(), code);
        }
        let mut body = numbered(&topic, writer, 1);
        body["records"][0]["value"] = json!(number);
        let written = transaction(client, body.clone()).await.expect(200);
        assert_eq!(outcome(client, body).await, "repeated");
        (written["offsets"][0]["offset"].as_i64().unwrap(), number)
    };
    let mut confirmed = join_all((0..WRITERS).map(write)).await;
    confirmed.sort_unstable();

    let stored = topic.kafka().read_all_uncommitted(topic.name()).await;
    let stored = stored.unwrap();
    let stored = stored
        .iter()
        .map(|it| (it.offset, it.text().parse().unwrap()));
    assert_eq!(Vec::<(i64, usize)>::from_iter(stored), confirmed);
    // The end of each transaction takes an offset too.
    let ends = topic.kafka().end_offsets(topic.name()).await.unwrap();
    assert!(ends[&0] < 7 * WRITERS as i64 / 4, "{ends:?}");
}

#[tokio::test]
async fn after_a_shared_transaction_has_failed_each_writer_gets_its_own_outcome() {
    let prefix = unique("sluice");
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", &prefix);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let client = topic.client();
    // These have the same transactional id.
    let names = (0..).map(|number: u32| format!("w{number}"));
    let writers = names.filter(|name| crc32fast::hash(name.as_bytes()).is_multiple_of(16));
    let writers = Vec::from_iter(writers.take(12));
    // Only a quick round lets the next one have several writers.
    for sequence in 1..=2 {
        let body = numbered(&topic, &writers[0], sequence);
        assert_eq!(outcome(client, body).await, "written");
    }
    // Another client overwrites the number of one, which shows only during its round.
    let broken = &writers[6];
    let group = format!("{prefix}:writer::{broken}");
    let overwriting = topic.kafka().commit(&group, "__sluice-writers", [(0, 0)]);
    overwriting.await.unwrap();

    let write = async |writer: &String| {
        let body = numbered(&topic, writer, 1);
        if writer == broken {
            transaction(client, body).await.expect(500);
        } else {
            assert_eq!(outcome(client, body).await, "written");
        }
    };
    join_all(writers[1..].iter().map(write)).await;
    let expected = [["1", "2"].as_slice(), &["1"; 10]].concat();
    expect_values(topic.kafka(), topic.name(), &expected).await;
}

/// These nodes know nothing of each other, and keep nothing when they end.
#[tokio::test]
async fn kafka_alone_recognises_a_repetition() {
    let kafka = TestKafka::shared().await;
    let prefix = unique("sluice");
    let start = || {
        TestNode::builder()
            .kafka(kafka)
            .env("SLUICE_KAFKA__TRANSACTION_PREFIX", &prefix)
            .start()
    };
    let (a, b) = tokio::join!(start(), start());
    let topic = TestTopic::create(1).await;
    let body = |sequence| numbered(&topic, "w", sequence);
    // The producer of `a` remembers 1 when the number is 2.
    for (node, sequence, expected) in [(&a, 1, "written"), (&b, 2, "written"), (&a, 2, "repeated")]
    {
        assert_eq!(outcome(&node.client(), body(sequence)).await, expected);
    }
    let racing = [&a, &b, &a, &b].map(async |node| transaction(&node.client(), body(3)).await);
    for response in join_all(racing).await {
        assert!(
            matches!(response.code(), None | Some("outcome_unknown")),
            "{:?}",
            response.code()
        );
    }
    outcome(&b.client(), body(3)).await;
    a.kill();
    b.kill();
    a.restart().await.unwrap();
    assert_eq!(last_sequence(&a.client(), "w").await, 3);
    assert_eq!(outcome(&a.client(), body(3)).await, "repeated");
    assert_eq!(outcome(&a.client(), body(4)).await, "written");
    expect_values(kafka, topic.name(), &["1", "2", "3", "4"]).await;
}

#[tokio::test]
async fn a_late_request_does_not_touch_the_next_transaction() {
    let (node, proxy) = node_behind_proxy().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let client = topic.client();
    let mut sequence = 0;
    for requests in LATE_REQUESTS {
        with_late_request(&proxy, requests, async || {
            sequence += 1;
            insist(async || transaction(client, numbered(&topic, "w", sequence)).await).await;
        })
        .await;
        assert_eq!(last_sequence(client, "w").await, sequence, "{requests:?}");
        let expected: Vec<String> = (1..=sequence).map(|it| it.to_string()).collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        expect_values(topic.kafka(), topic.name(), &expected).await;
    }
}

#[tokio::test]
async fn a_write_does_not_wait_for_a_node_that_cannot_be_reached() {
    let topic = TestTopic::create(1).await;
    let cluster = TestCluster::builder(topic.kafka().bootstrap());
    let cluster = cluster.env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"));
    let cluster = cluster.start().await;
    // Both still reach the leader, so neither is declared dead.
    let leader = cluster.leader().await;
    let entry = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.network().split(&[entry], &[other]);
    let client = cluster.client(entry);
    // Each node is preferred by some of these writers. Its repetitions would go there too.
    for writer in 0..8 {
        let body = numbered(&topic, &format!("w{writer}"), 1);
        insist(async || transaction(&client, body.clone()).await).await;
    }
    expect_values(topic.kafka(), topic.name(), &["1"; 8]).await;
}

#[tokio::test]
async fn a_writer_begins_again_when_the_topic_of_the_writers_is_deleted() {
    let kafka = TestKafka::start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let writer = unique("writer");
    let body = |value| json!({"writer": writer, "sequence": 1, "records": [{"topic": topic, "value": value}]});
    insist(async || transaction(&client, body(1)).await).await;
    kafka.delete_topic("__sluice-writers").await.unwrap();
    // The coordinator deletes the offsets a moment later.
    eventually(DEADLINE, "the writer is forgotten", async || {
        last_sequence(&client, &writer).await == 0
    })
    .await;
    assert_eq!(outcome(&client, body(2)).await, "written");
    assert_eq!(outcome(&client, body(2)).await, "repeated");
    expect_values(&kafka, &topic, &["1", "2"]).await;
}

#[tokio::test]
async fn each_principal_has_its_own_writers_and_is_audited() {
    let rules = "[role.a]\nwrite = [\"*\"]\n[role.b]\nwrite = [\"*\"]";
    let access = AccessFile::create(&["a", "b"], rules).unwrap();
    let topic = TestTopic::create(1).await;
    let writer = unique("writer");
    let node = TestNode::builder().kafka(topic.kafka()).access(&access);
    let node = node.env("SLUICE_AUDIT__FILE", "audit.log").start().await;
    for principal in ["a", "b"] {
        let client = access.client(principal, &node.client());
        assert_eq!(last_sequence(&client, &writer).await, 0);
        assert_eq!(
            outcome(&client, numbered(&topic, &writer, 1)).await,
            "written"
        );
    }
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    let text = std::fs::read_to_string(node.folder().join("audit.log")).unwrap();
    let mut lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    lines.retain(|line| line["action"] == "transaction" && line["principal"] == "b");
    assert_eq!(
        (&lines[0]["topics"], &lines[0]["records"]),
        (&json!([topic.name()]), &json!(1))
    );
}
