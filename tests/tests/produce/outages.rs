//! Tests brokers and nodes that fail while records are written.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::kafka::{ApiKey, KafkaLoss};
use sluice_tests::{ApiClient, ApiResult, SeededRng, TestKafka, TestNode, eventually};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant};

use crate::failover::fault_duration;
use crate::produce::{DEADLINE, create_topic, entries, error_codes, read_all, wait_until_queued};

/// How much later than its deadline a response may arrive on a busy machine.
const TIME_TOLERANCE: Duration = Duration::from_secs(4);

/// The acknowledged records: the text by partition and offset.
type AcknowledgedRecords = BTreeMap<(i32, i64), String>;

/// Starts a client that writes batches to one partition, and returns the acknowledged records.
fn start_writer(
    client: ApiClient,
    topic: String,
    partition: i32,
    mut stop: watch::Receiver<bool>,
) -> JoinHandle<AcknowledgedRecords> {
    tokio::spawn(async move {
        let mut acknowledged = AcknowledgedRecords::new();
        let mut batch = 0_u32;
        while !*stop.borrow_and_update() {
            let text = |n: usize| format!("{batch:06}/{n:02}");
            let records: Vec<Value> = (0..20)
                .map(|n| json!({"value": text(n), "partition": partition}))
                .collect();
            let query = [("value.format", "string")];
            let reply = client
                .produce(&topic, &query, json!({"records": records}))
                .await;
            let Ok(response) = reply.into_result() else {
                // The node has ended with its unacknowledged records.
                break;
            };
            for (n, entry) in entries_or_none(&response.json).iter().enumerate() {
                if let Some(offset) = entry["offset"].as_i64() {
                    acknowledged.insert((partition, offset), text(n));
                }
            }
            batch += 1;
        }
        acknowledged
    })
}

fn entries_or_none(body: &Value) -> &[Value] {
    body["offsets"].as_array().map_or(&[], Vec::as_slice)
}

/// Checks that each acknowledged record is at its acknowledged offset, and that the records of a
/// partition are in the order in which they were sent. No record was sent twice, so none may be
/// stored twice.
async fn check_stored(kafka: &TestKafka, topic: &str, acknowledged: &AcknowledgedRecords) {
    let mut last = BTreeMap::new();
    let mut found = BTreeSet::new();
    for record in read_all(kafka, topic).await {
        let place = (record.partition, record.offset);
        let text = record.text().to_owned();
        let before = last.insert(record.partition, text.clone());
        assert!(
            before.as_ref() < Some(&text),
            "{text} comes after {before:?}"
        );
        if let Some(expected) = acknowledged.get(&place) {
            assert_eq!(&text, expected, "at {place:?}");
            found.insert(place);
        }
    }
    assert_eq!(
        found.len(),
        acknowledged.len(),
        "acknowledged records are lost"
    );
}

async fn join_writers(writers: Vec<JoinHandle<AcknowledgedRecords>>) -> AcknowledgedRecords {
    let mut acknowledged = AcknowledgedRecords::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    acknowledged
}

async fn produce_within(
    client: &ApiClient,
    topic: &str,
    timeout_ms: u64,
    values: &[&str],
) -> ApiResult {
    let records: Vec<Value> = values.iter().map(|value| json!({"value": value})).collect();
    let request = client
        .request(Method::POST, &format!("/api/topics/{topic}/produce"))
        .query(&[("value.format", "string")])
        .header("x-request-timeout-ms", timeout_ms)
        .json(&json!({"records": records}));
    client.send(request).await
}

#[tokio::test]
async fn a_broker_that_is_killed_under_load_costs_no_record_and_no_order() {
    let kafka = TestKafka::start().await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let topic = create_topic(&kafka, 3).await;
    let (end, ends) = watch::channel(false);
    let writers = (0..3).map(|p| start_writer(node.client(), topic.clone(), p, ends.clone()));
    let writers: Vec<_> = writers.collect();
    let written = async |least: i64| {
        eventually(DEADLINE, "records are written", async || {
            let ends = kafka.end_offsets(&topic).await?;
            let enough = ends.values().all(|end| *end >= least);
            Ok::<_, sluice_tests::Error>(enough.then_some(ends))
        })
        .await
    };
    let before = loop {
        if let Some(ends) = written(100).await {
            break ends;
        }
    };
    kafka.kill().unwrap();
    kafka.restart().await.unwrap();
    let least = before.values().max().unwrap() + 400;
    eventually(DEADLINE, "the writers continue", async || {
        let ends = kafka.end_offsets(&topic).await;
        ends.is_ok_and(|ends| ends.values().all(|end| *end >= least))
    })
    .await;
    end.send_replace(true);
    let acknowledged = join_writers(writers).await;
    assert!(acknowledged.len() > 900, "{}", acknowledged.len());
    check_stored(&kafka, &topic, &acknowledged).await;
}

/// Each round has a new topic, so that the broker has no state for the producer.
#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn soak_refused_and_late_batches_cost_no_record_and_no_order() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.env("SLUICE_KAFKA__PRODUCER__BATCH_NUM_MESSAGES", 3);
    let node = node.start().await;
    let mut rng = SeededRng::from_env();
    let until = Instant::now() + fault_duration(2.0);
    while Instant::now() < until {
        let topic = create_topic(&kafka, 3).await;
        let (end, ends) = watch::channel(false);
        let mut held = kafka.hold_request(ApiKey::Produce, &topic);
        let writers = (0..3).map(|p| start_writer(node.client(), topic.clone(), p, ends.clone()));
        let writers: Vec<_> = writers.collect();
        for _ in 0..6 {
            held.wait_until_held().await;
            let batch = std::mem::replace(&mut held, kafka.hold_request(ApiKey::Produce, &topic));
            if rng.below(3) > 0 {
                batch.refuse().await;
            } else {
                // The batch arrives after the connection has been replaced.
                batch.reset_client();
                held.wait_until_held().await;
                batch.deliver().await;
            }
        }
        drop(held);
        end.send_replace(true);
        let acknowledged = join_writers(writers).await;
        // No fault lasts, so every record of the requests, which have 20, is acknowledged.
        assert!(
            !acknowledged.is_empty() && acknowledged.len() % 20 == 0,
            "{acknowledged:?}"
        );
        check_stored(&kafka, &topic, &acknowledged).await;
    }
}

#[tokio::test]
#[ignore = "takes a minute: make soak"]
async fn a_node_that_loses_kafka_loses_nothing_that_it_has_acknowledged() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let cluster = kafka.cluster_with_proxied_first_node().start().await;
    let topic = create_topic(&kafka, 2).await;
    let (end, ends) = watch::channel(false);
    // The client of the first node stays with it.
    let writers = [(0, 0), (1, 1)].map(|(node, partition)| {
        start_writer(cluster.client(node), topic.clone(), partition, ends.clone())
    });
    let wait_for_records = async |partition: i32| {
        let end = async || kafka.end_offsets(&topic).await.unwrap()[&partition];
        let least = end().await + 100;
        eventually(DEADLINE, "records are written", async || {
            end().await >= least
        })
        .await;
    };
    for loss in KafkaLoss::ALL {
        wait_for_records(0).await;
        kafka.cut_first_node(&cluster, loss).await;
        wait_for_records(1).await;
        kafka.reconnect_first_node(&cluster).await;
    }
    wait_for_records(0).await;
    end.send_replace(true);
    check_stored(&kafka, &topic, &join_writers(writers.into()).await).await;
}

#[tokio::test]
async fn a_node_that_is_killed_loses_nothing_that_it_has_acknowledged() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let topic = create_topic(kafka, 3).await;
    let (_end, ends) = watch::channel(false);
    let writers = (0..3).map(|p| start_writer(node.client(), topic.clone(), p, ends.clone()));
    let writers: Vec<_> = writers.collect();
    eventually(DEADLINE, "records are written", async || {
        let ends = kafka.end_offsets(&topic).await;
        ends.is_ok_and(|ends| ends.values().all(|end| *end >= 200))
    })
    .await;
    node.kill();
    let acknowledged = join_writers(writers).await;
    assert!(acknowledged.len() >= 500, "{}", acknowledged.len());
    check_stored(kafka, &topic, &acknowledged).await;
}

#[tokio::test]
async fn accepted_records_are_written_before_sigterm_ends_the_node() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    let topic = create_topic(&kafka, 1).await;
    client
        .produce(&topic, &[], json!({"records": [{"value": 0}]}))
        .await
        .expect(200);
    kafka.proxy().stall(Direction::Both);
    let requests: Vec<_> = (1..=5)
        .map(|n| {
            let client = client.clone();
            let topic = topic.clone();
            let body = json!({"records": [{"value": n}, {"value": n}]});
            tokio::spawn(async move { client.produce(&topic, &[], body).await })
        })
        .collect();
    wait_until_queued(&node, 10).await;
    node.sigterm();
    node.wait_for_log("draining").await;
    kafka.proxy().heal().await;
    for request in requests {
        // The record must be written even if the node has not waited for this connection.
        drop(request.await.unwrap());
    }
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    assert_eq!(read_all(&kafka, &topic).await.len(), 11);
}

#[tokio::test]
async fn without_kafka_records_are_reported_as_not_written_and_stay_so() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    let topic = create_topic(&kafka, 1).await;
    let never_seen = crate::produce::create_topic(&kafka, 1).await;
    produce_within(&client, &topic, 30_000, &["first"])
        .await
        .expect(200);
    kafka.proxy().refuse_connections().await;

    // Records are sent only when the topic was found in Kafka.
    let began = Instant::now();
    let refused = produce_within(&client, &never_seen, 3_000, &["x"]).await;
    let refused = refused.expect_problem(503, "kafka_unavailable");
    assert!(refused.header("retry-after").is_some());
    assert!(refused["offsets"].is_null(), "{}", refused.json);
    assert!(began.elapsed() < Duration::from_secs(3) + TIME_TOLERANCE);

    let began = Instant::now();
    let unsent = produce_within(&client, &topic, 2_000, &["a", "b"]).await;
    let unsent = unsent.expect_problem(504, "kafka_timeout");
    assert!(began.elapsed() < Duration::from_secs(2) + TIME_TOLERANCE);
    assert_eq!(error_codes(&unsent), [Some("kafka_timeout"); 2]);
    kafka.proxy().heal().await;
    // After a long outage, the node refuses records until a broker has responded to it.
    eventually(DEADLINE, "a record is written", async || {
        produce_within(&client, &topic, 30_000, &["last"])
            .await
            .status()
            == Some(200)
    })
    .await;
    let values: Vec<String> = read_all(&kafka, &topic)
        .await
        .iter()
        .map(|record| record.text().to_owned())
        .collect();
    assert_eq!(values, ["first", "last"]);
}

#[tokio::test]
async fn a_broker_that_is_back_in_time_costs_only_time() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    let topic = create_topic(&kafka, 1).await;
    produce_within(&client, &topic, 30_000, &["first"])
        .await
        .expect(200);
    // As while it restarts, but not for longer than the node needs to accept the records.
    let broker = kafka.proxy();
    broker.refuse_connections().await;
    let comes_back = async {
        wait_until_queued(&node, 2).await;
        broker.heal().await;
    };
    let (written, ()) = tokio::join!(
        produce_within(&client, &topic, 30_000, &["second", "third"]),
        comes_back
    );
    let written = written.expect(200);
    assert_eq!(entries(&written).len(), 2);
    assert_eq!(read_all(&kafka, &topic).await.len(), 3);
}

#[tokio::test]
async fn a_node_does_not_busy_wait_for_an_acknowledgement() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let topic = create_topic(&kafka, 1).await;
    let write = || {
        let client = node.client();
        let topic = topic.clone();
        let body = json!({"records": vec![json!({"value": 1}); 10]});
        tokio::spawn(async move { client.produce(&topic, &[], body).await })
    };
    write().await.unwrap().expect(200);

    let link = kafka.proxy();
    link.stall(Direction::ToClient);
    let sent = write();
    eventually(DEADLINE, "a batch is unacknowledged", async || {
        let ends = kafka.end_offsets(&topic).await;
        ends.is_ok_and(|ends| ends[&0] > 10)
    })
    .await;
    let held_back = write();
    wait_until_queued(&node, 20).await;
    let millis_per_second = CpuTime::usage(node.pid(), Duration::from_secs(2)).await;
    link.heal().await;
    for request in [sent, held_back] {
        assert_eq!(error_codes(&request.await.unwrap().expect(200)), [None; 10]);
    }
    assert_eq!(read_all(&kafka, &topic).await.len(), 30);
    // A thread that busy-waits takes a whole processor, if it gets one.
    assert!(millis_per_second < 250.0, "{millis_per_second} ms/s");
}
