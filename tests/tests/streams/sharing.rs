//! Tests what the streams of a node share: the reader, the limits, and the time of a drain.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AccessFile, TestCluster, TestKafka, TestNode, TestTopic, eventually};
use tokio::time::Instant;

use super::{DEADLINE, export, metric, next, number, open, request, values};

const SHARED: &str = "sluice_stream_fetched_records_total{reader=\"shared\"}";
const CATCH_UP: &str = "sluice_stream_fetched_records_total{reader=\"catch_up\"}";

#[tokio::test]
async fn a_record_is_fetched_once_and_encoded_once_for_each_format() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    topic.produce((0..10).map(|n| number(0, n))).await;
    let mut streams = Vec::new();
    for format in ["json", "string"].repeat(20) {
        let query = format!("from=earliest&value_format={format}");
        let (mut stream, _) = open(topic.client(), topic.name(), &query).await;
        values(&mut stream, 10).await;
        streams.push(stream);
    }
    topic.produce((10..30).map(|n| number(0, n))).await;
    join_all(streams.iter_mut().map(|stream| values(stream, 20))).await;
    assert_eq!(metric(&node.admin(), CATCH_UP).await, 10);
    assert_eq!(metric(&node.admin(), SHARED).await, 20);
    assert_eq!(
        metric(&node.admin(), "sluice_stream_encoded_records_total").await,
        60
    );
    assert_eq!(
        metric(&node.admin(), "sluice_stream_records_total").await,
        1200
    );

    drop(streams);
    eventually(DEADLINE, "the reader is closed", async || {
        metric(&node.admin(), "sluice_stream_topics").await == 0
    })
    .await;
}

#[tokio::test]
async fn silent_clients_hold_no_reader_and_large_records_pass_a_small_buffer() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_LIMITS__STREAM_BUFFER_BYTES", "1MiB");
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let large = || (0..5).map(|_| TestRecord::value(vec![b'x'; 900_000]));
    topic.produce_compressed(large()).await;
    let path = format!("/api/topics/{}/stream?from=earliest", topic.name());
    let mut silent = Vec::new();
    // More than there are catch-up readers.
    for _ in 0..10 {
        let mut connection = RawConnection::open_with_small_buffer(topic.client()).await;
        connection.get(&path).await;
        assert!(connection.read_at_least(2_000).await);
        silent.push(connection);
    }
    let (mut stream, _) = open(topic.client(), topic.name(), "from=earliest").await;
    topic.produce_compressed(large()).await;
    for offset in 0..10 {
        let record = next(&mut stream).await.data;
        assert_eq!(record["offset"], offset);
        assert_eq!(record["value"].as_str().unwrap().len(), 900_000);
    }
    eventually(DEADLINE, "the silent clients are cut off", async || {
        metric(&node.admin(), "sluice_streams_open").await == 1
    })
    .await;
}

#[tokio::test]
async fn a_catch_up_reader_is_closed_although_its_client_has_left_during_a_slow_read() {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let admin = node.admin();
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let empty = TestTopic::create_for_node(&node, 1, &[]).await;
    topic.produce([number(0, 1)]).await;
    let kafka_clients = || {
        let mut threads = node.threads_by_name().into_iter();
        let main = threads.find(|(name, _)| name == "rdk:main");
        main.map_or(0, |(_, count)| count)
    };

    let fetch = proxy.hold_request(ApiKey::Fetch, "sluice-stream");
    let (stream, _) = open(topic.client(), topic.name(), "from=earliest&until=end").await;
    fetch.wait_until_held().await;
    drop(stream);
    eventually(DEADLINE, "the client has left", async || {
        metric(&admin, "sluice_streams_open").await == 0
    })
    .await;
    // By the time that the node has released this topic, it has also checked the first one.
    let exported = export(empty.client(), empty.name(), "from=earliest").await;
    assert!(exported.is_empty(), "{exported:?}");
    eventually(DEADLINE, "the empty topic is released", async || {
        metric(&admin, "sluice_stream_topics").await <= 1
    })
    .await;

    let with_reader = kafka_clients();
    fetch.deliver().await;
    eventually(DEADLINE, "the reader is closed", async || {
        kafka_clients() < with_reader
    })
    .await;
}

#[tokio::test]
async fn a_principal_has_its_own_records_and_a_share_of_the_streams() {
    let rules = |topics: &str| {
        format!(
            "[role.alice]\n[[role.alice.read_where]]\ntopics = ['{topics}']\nkey = '{{name}}'\n\
             [role.bob]\nread = ['*']\n"
        )
    };
    let access = AccessFile::create(&["alice", "bob"], &rules("*")).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_LIMITS__STREAMS_PER_NODE", 4);
    let node = node.env("SLUICE_LIMITS__STREAM_TOPICS", 2);
    let node = node.env("SLUICE_AUDIT__FILE", "stdout");
    let node = node.access(&access).start().await;
    let topic = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    let anonymous = node.client();
    let name = topic.name();
    let [alice, bob] = ["alice", "bob"].map(|name| access.client(name, &anonymous));

    let ticket = alice.call(Method::POST, "/api/tickets", json!({})).await;
    let ticket = format!("ticket={}", ticket.expect(200).str_field("ticket"));
    let (mut hers, _) = open(&anonymous, name, &ticket).await;
    let more_topics = alice.send(request(&alice, other.name(), "")).await;
    more_topics.expect_problem(429, "too_many_streams");
    let (mut prying, _) = open(&alice, name, "key=bob&key=alice").await;
    let third = alice.send(request(&alice, name, "")).await;
    third.expect_problem(429, "too_many_streams");
    let (mut all, _) = open(&bob, name, "").await;

    topic
        .produce([number(0, 1).key("bob"), number(0, 2).key("alice")])
        .await;
    assert_eq!(values(&mut all, 2).await.0, [1, 2]);
    assert_eq!(values(&mut hers, 1).await.0, [2]);
    assert_eq!(values(&mut prying, 1).await.0, [2]);

    access.replace_rules(&rules("another")).unwrap();
    assert_eq!(hers.last().await.data["code"], "access_denied");
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    let mut lines = node.log_lines().into_iter();
    let ended = lines.find(|line| line["action"] == "end_stream" && line["principal"] == "bob");
    let ended = ended.expect("the audit log has the stream");
    assert_eq!(
        (&ended["topics"], &ended["records"]),
        (&json!([name]), &json!(2))
    );
}

#[tokio::test]
async fn a_node_that_stops_ends_its_streams_one_after_another() {
    let cluster = TestCluster::builder(TestKafka::shared().await.bootstrap());
    let cluster = cluster.env("SLUICE_DRAIN__LINGER", "4s").start().await;
    let topic = TestTopic::create(1).await;
    let client = cluster.client(0);
    let streams = join_all((0..40).map(|_| open(&client, topic.name(), ""))).await;
    cluster.terminate(0);
    let ends = streams.into_iter().map(|(stream, _)| async {
        let end = stream.last().await;
        assert_eq!(
            (&*end.name, &end.data),
            ("end", &json!({"reason": "shutting_down"}))
        );
        Instant::now()
    });
    let ends = join_all(ends).await;
    let spread = *ends.iter().max().unwrap() - *ends.iter().min().unwrap();
    assert!(spread > Duration::from_secs(1), "{spread:?}");
    assert_eq!(cluster.wait_for_exit(0, DEADLINE).await, Some(0));
}
