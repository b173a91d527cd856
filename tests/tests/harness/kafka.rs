//! Tests the test harness, such as its Kafka brokers, topics and fault proxies.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use kacrab_protocol::generated::FetchResponseData;
use rdkafka::ClientConfig;
use rdkafka::consumer::{CommitMode, Consumer, StreamConsumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{Message, Offset};
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, eventually, unique};
use tokio::time::timeout;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

fn join_group(mut config: ClientConfig, group: &str, topic: &str) -> StreamConsumer {
    let consumer: StreamConsumer = config
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .create()
        .expect("the settings are valid");
    consumer
        .subscribe(&[topic])
        .expect("the topic name is valid");
    consumer
}

#[tokio::test]
async fn what_is_produced_is_read_back() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    let records = [
        TestRecord::value("first")
            .key("k")
            .header("h", "v")
            .null_header("n")
            .partition(1)
            .timestamp(1_704_537_600_000),
        TestRecord::tombstone().key("k").partition(1),
        TestRecord::value("other").partition(0),
    ];
    let written = kafka.produce(&topic, records).await.unwrap();
    assert_eq!(written, [(1, 0), (1, 1), (0, 0)]);

    let read = kafka.read_all(&topic).await.unwrap();
    let at: Vec<(i32, i64)> = read.iter().map(|r| (r.partition, r.offset)).collect();
    assert_eq!(at, [(0, 0), (1, 0), (1, 1)]);
    assert_eq!(read[0].text(), "other");
    assert_eq!(read[1].key.as_deref(), Some(&b"k"[..]));
    assert_eq!(read[1].timestamp, Some(1_704_537_600_000));
    let headers = [
        ("h".to_owned(), Some(b"v".to_vec())),
        ("n".to_owned(), None),
    ];
    assert_eq!(read[1].headers, headers);
    assert_eq!(read[2].value, None);
}

#[tokio::test]
async fn records_of_an_aborted_transaction_take_offsets_but_are_not_read() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let gone = [TestRecord::value("gone")];
    kafka
        .produce_in_transaction(&topic, gone, false)
        .await
        .unwrap();
    let kept = [TestRecord::value("kept")];
    kafka
        .produce_in_transaction(&topic, kept, true)
        .await
        .unwrap();
    let read = kafka.read_all(&topic).await.unwrap();
    assert_eq!(read.len(), 1, "{read:?}");
    assert_eq!(read[0].text(), "kept");
    // Two records and two markers.
    assert_eq!(kafka.end_offsets(&topic).await.unwrap()[&0], 4);
}

#[tokio::test]
async fn a_topic_is_read_although_the_broker_does_not_know_it_at_first() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let creating = async {
        assert_eq!(kafka.partition_count(&topic).await.unwrap(), 0);
        kafka.create_topic(&topic, 1).await.unwrap();
    };
    let (ends, ()) = tokio::join!(kafka.end_offsets(&topic), creating);
    assert_eq!(ends.unwrap()[&0], 0);
}

#[tokio::test]
async fn a_topic_is_filled_grown_trimmed_and_deleted() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    kafka.fill(&topic, 1001, 64).await.unwrap();
    kafka.add_partitions(&topic, 3).await.unwrap();
    kafka.delete_records(&topic, 0, 100).await.unwrap();
    let offsets = kafka.watermarks(&topic).await.unwrap();
    assert_eq!(
        offsets.into_iter().collect::<Vec<_>>(),
        [(0, (100, 501)), (1, (0, 500)), (2, (0, 0))]
    );
    let again = kafka.create_topic(&topic, 1).await.unwrap_err();
    assert_eq!(
        again.kafka_code(),
        Some(RDKafkaErrorCode::TopicAlreadyExists),
        "{again}"
    );
    kafka.delete_topic(&topic).await.unwrap();
    assert_eq!(kafka.partition_count(&topic).await.unwrap(), 0);
}

#[tokio::test]
async fn members_commits_and_lag_of_a_group_are_seen() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let group = unique("group");
    kafka.create_topic(&topic, 2).await.unwrap();
    kafka.fill(&topic, 10, 0).await.unwrap();
    assert_eq!(kafka.group(&group).await.unwrap(), None);
    assert!(kafka.committed(&group, &topic).await.unwrap().is_empty());

    let consumer = join_group(kafka.client_config(), &group, &topic);
    let first = timeout(DEADLINE, consumer.recv()).await.unwrap().unwrap();
    consumer.commit_message(&first, CommitMode::Sync).unwrap();
    let members = kafka.members(&group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
    assert_eq!(members[0].assignment[&topic], BTreeSet::from([0, 1]));

    let partition = first.partition();
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(
        committed.into_iter().collect::<Vec<_>>(),
        [(partition, first.offset() + 1)]
    );
    let lag = kafka.topic_lag(&group, &topic).await.unwrap();
    assert_eq!(lag[&partition].lag(), 4);
    assert_eq!(lag[&(1 - partition)].lag(), 5);
    assert_eq!(kafka.group_lag(&group).await.unwrap()[&topic], lag);

    consumer.unsubscribe();
    eventually(DEADLINE, "the group is empty", async || {
        // A consumer leaves its group only while it is polled.
        let _ = timeout(Duration::from_millis(20), consumer.recv()).await;
        matches!(kafka.members(&group).await.as_deref(), Ok([]))
    })
    .await;
    kafka
        .commit(&group, &topic, [(0, 5), (1, 5)])
        .await
        .unwrap();
    let lag = kafka.topic_lag(&group, &topic).await.unwrap();
    assert!(lag.values().all(|lag| lag.lag() == 0), "{lag:?}");
    kafka.delete_group(&group).await.unwrap();
    assert_eq!(kafka.group(&group).await.unwrap(), None);
}

#[tokio::test]
async fn a_held_request_reaches_the_broker_after_its_retry() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let mut config = kafka.client_config();
    config.set("bootstrap.servers", proxy.bootstrap());
    let producer: FutureProducer = config.create().unwrap();

    let first_copy = proxy.hold_request(ApiKey::Produce, "twice");
    first_copy.reset_client();
    for value in ["once", "twice"] {
        let record = FutureRecord::<str, str>::to(&topic).payload(value);
        producer.send(record, DEADLINE).await.unwrap();
    }
    drop(producer);
    assert_eq!(kafka.end_offsets(&topic).await.unwrap()[&0], 2);
    first_copy.deliver().await;
    assert_eq!(kafka.end_offsets(&topic).await.unwrap()[&0], 3);
}

#[tokio::test]
async fn a_broker_property_reaches_the_broker() {
    let delay = Duration::from_secs(3);
    let kafka = TestKafka::builder()
        .initial_rebalance_delay(delay)
        .property("message.max.bytes", 2000)
        .start()
        .await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let refused = kafka
        .produce(&topic, [TestRecord::value(vec![b'x'; 4000])])
        .await;
    let code = refused.unwrap_err().kafka_code();
    assert_eq!(code, Some(RDKafkaErrorCode::MessageSizeTooLarge));

    kafka
        .produce(&topic, [TestRecord::value("x")])
        .await
        .unwrap();
    let consumer = join_group(kafka.client_config(), &unique("group"), &topic);
    let joining = tokio::time::Instant::now();
    timeout(DEADLINE, consumer.recv()).await.unwrap().unwrap();
    assert!(joining.elapsed() >= delay, "{:?}", joining.elapsed());
    let position = consumer.position().unwrap();
    assert_eq!(position.elements()[0].offset(), Offset::Offset(1));
}

#[tokio::test]
async fn a_port_in_use_is_reported_in_one_sentence() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let error = TestKafka::builder()
        .port(port)
        .try_start()
        .await
        .unwrap_err();
    let text = error.to_string();
    assert!(
        text.starts_with(&format!("port {port} is in use: ")),
        "{text}"
    );
    assert_eq!(text.lines().count(), 1, "{text}");
}

#[tokio::test]
async fn a_kafka_that_runs_elsewhere_cannot_be_killed() {
    let elsewhere = TestKafka::connect(TestKafka::shared().await.bootstrap())
        .await
        .unwrap();
    let error = elsewhere.kill().unwrap_err().to_string();
    assert!(error.contains("TestKafka::start()"), "{error}");
}

#[tokio::test]
async fn nothing_is_left_of_a_killed_test_process() {
    let port = sluice_tests::ports::ReservedPort::reserve().unwrap();
    let mut owner = Command::new(env!("CARGO_BIN_EXE_kafka"))
        .args(["--port", &port.number().to_string()])
        .spawn()
        .unwrap();
    eventually(DEADLINE, "Kafka is ready", async || {
        TestKafka::connect(&port.address()).await
    })
    .await;
    owner.kill().unwrap();
    owner.wait().unwrap();
    eventually(
        DEADLINE,
        "the broker has ended with the test process",
        async || {
            tokio::net::TcpStream::connect(port.address())
                .await
                .is_err()
        },
    )
    .await;
}

#[tokio::test]
async fn a_rewriting_proxy_changes_the_responses_of_the_shared_broker() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let records = [TestRecord::value("first")];
    kafka.produce(&topic, records).await.unwrap();
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    proxy.rewrite(|response: &mut FetchResponseData| {
        for partition in response
            .responses
            .iter_mut()
            .flat_map(|t| &mut t.partitions)
        {
            partition.error_code = RDKafkaErrorCode::InvalidMessage as i16;
            // librdkafka refuses a response whose records are null.
            partition.records = Some(Default::default());
        }
    });
    let mut config = kafka.client_config();
    config.set("bootstrap.servers", proxy.bootstrap());
    let consumer = join_group(config, &unique("group"), &topic);
    let first = timeout(DEADLINE, consumer.recv()).await.unwrap();
    let code = first.unwrap_err().rdkafka_error_code();
    assert_eq!(code, Some(RDKafkaErrorCode::InvalidMessage));

    proxy.heal();
    let read = async { while consumer.recv().await.is_err() {} };
    timeout(DEADLINE, read).await.unwrap();
}
