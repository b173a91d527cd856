//! Tests that an idle session sends few requests to Kafka, and still reacts at once.
//!
//! With the settings of these tests, a session is idle after half a second. Its next fetch and its
//! next heartbeat then take longer than the tests wait.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use kacrab_protocol::generated::{FetchResponseData, HeartbeatResponseData};
use rdkafka::consumer::{BaseConsumer, Consumer};
use serde_json::json;
use sluice_tests::kafka::{KafkaResponse, RewritingProxy};
use sluice_tests::{
    CursorReader, NativeMember, TestKafka, TestNode, TestTopic, eventually, partition_offsets,
    unique,
};
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);

async fn start_node(bootstrap: &str) -> TestNode {
    let node = TestNode::builder()
        .bootstrap(bootstrap)
        .env("SLUICE_KAFKA__CONSUMER__FETCH_WAIT_MAX_MS", 25)
        .env("SLUICE_KAFKA__CONSUMER__HEARTBEAT_INTERVAL_MS", 100)
        .env("SLUICE_KAFKA__CONSUMER__SOCKET_TIMEOUT_MS", 300_000)
        .env("SLUICE_KAFKA__CONSUMER__SESSION_TIMEOUT_MS", 900_000)
        .env("SLUICE_KAFKA__CONSUMER__MAX_POLL_INTERVAL_MS", 900_000)
        .env(
            "SLUICE_KAFKA__CONSUMER__COORDINATOR_QUERY_INTERVAL_MS",
            300_000,
        )
        .env(
            "SLUICE_KAFKA__CONSUMER__TOPIC_METADATA_REFRESH_INTERVAL_MS",
            300_000,
        );
    node.start().await
}

async fn start() -> (RewritingProxy, TestNode, TestTopic) {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let node = start_node(&proxy.bootstrap()).await;
    let topic = TestTopic::create_for_node(&node, 2, &[]).await;
    (proxy, node, topic)
}

/// Waits until the broker has sent no response of this kind for two seconds.
async fn wait_for_silence<R: KafkaResponse + 'static>(proxy: &RewritingProxy) {
    let latest = Arc::new(Mutex::new(Instant::now()));
    let shared = latest.clone();
    proxy.rewrite(move |_: &mut R| *shared.lock().unwrap() = Instant::now());
    // If a late request has ended a long fetch, the next one comes only after a minute.
    eventually(3 * DEADLINE, "the requests pause", async || {
        latest.lock().unwrap().elapsed() > Duration::from_secs(2)
    })
    .await;
}

#[tokio::test]
async fn records_seeks_and_lookups_do_not_wait_for_the_fetch_of_an_idle_session() {
    let (proxy, _node, topic) = start().await;
    topic.write(0, 2).await;
    // With `read_uncommitted`, a session looks offsets up through its own connection.
    let options = json!({"isolation_level": "read_uncommitted", "session_timeout_ms": 600_000});
    let sessions = join_all((0..3).map(|_| topic.subscribe(options.clone()))).await;
    join_all(sessions.iter().map(|session| session.read(2))).await;
    wait_for_silence::<FetchResponseData>(&proxy).await;

    for (session, target, first) in [
        (&sessions[0], json!(1), 1),
        (&sessions[1], json!("earliest"), 0),
    ] {
        let seek = json!({"topic": topic.name(), "partition": 0, "offset": target});
        session.seek(seek).await.expect(200);
        assert_eq!(partition_offsets(&session.read(1).await), [(0, first)]);
    }
    topic.write(1, 1).await;
    assert_eq!(partition_offsets(&sessions[2].read(1).await), [(1, 0)]);
}

#[tokio::test]
async fn idle_sessions_notice_a_rebalance_without_a_heartbeat() {
    let (proxy, _node, topic) = start().await;
    let options =
        json!({"assignment_strategy": "cooperative-sticky", "session_timeout_ms": 600_000});
    // Three of them stay idle. With fewer, the node would stop watching the groups.
    let sessions = join_all((0..5).map(|_| topic.subscribe(options.clone()))).await;
    let kafka = topic.kafka();
    let name = topic.name();
    wait_for_silence::<HeartbeatResponseData>(&proxy).await;

    let members = [
        NativeMember::join(kafka, sessions[0].group(), name, "cooperative-sticky"),
        NativeMember::join_with_consumer_protocol(kafka, sessions[1].group(), name),
    ];
    eventually(DEADLINE, "the new members have a partition", async || {
        let mut members = members.iter();
        members.all(|member| member.assigned_partitions().len() == 1)
    })
    .await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn an_idle_session_follows_its_partition_to_a_broker_that_it_has_not_used() {
    let kafka = TestKafka::start_cluster(2).await;
    let topic = unique("topic");
    kafka.create_topic(&topic, 1).await.unwrap();
    let is_ours = |name: &str| name == topic;
    kafka.move_leaders(&kafka.brokers()[0], is_ours).await;
    let node = start_node(kafka.bootstrap()).await;
    let body = json!({
        "group_id": unique("group"),
        "topics": [topic],
        "auto_offset_reset": "earliest",
        "session_timeout_ms": 600_000,
    });
    let mut reader = CursorReader::subscribe(&node.client(), body).await;
    assert!(reader.poll(2_000).await.records().is_empty());

    kafka.move_leaders(&kafka.brokers()[1], is_ours).await;
    kafka.fill(&topic, 1, 0).await.unwrap();
    eventually(DEADLINE, "the record arrives", async || {
        reader.poll(5_000).await.records().len() == 1
    })
    .await;
}

/// Returns how long after `since` the slowest session and the slowest native consumer have got a
/// record of each of three partitions.
async fn time_to_read(
    sessions: &mut [CursorReader],
    natives: &[BaseConsumer],
    since: Instant,
) -> (Duration, Duration) {
    let sessions = join_all(sessions.iter_mut().map(async |session| {
        let expected = session.records().len() + 3;
        while session.records().len() < expected {
            assert!(since.elapsed() < DEADLINE, "a session gets no record");
            session.poll(5_000).await;
        }
    }));
    let natives = join_all(natives.iter().map(async |native| {
        let mut count = 0;
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        while count < 3 {
            assert!(since.elapsed() < DEADLINE, "a consumer gets no record");
            ticks.tick().await;
            let polled = std::iter::from_fn(|| native.poll(Duration::ZERO));
            count += polled.filter(Result::is_ok).count();
        }
    }));
    tokio::join!(
        sessions.map(|_| since.elapsed()),
        natives.map(|_| since.elapsed())
    )
}

/// Both have their default settings. The times are printed, and count from the write.
#[tokio::test]
#[ignore = "measures time: make soak"]
async fn idle_sessions_and_native_consumers_read_after_leaders_have_moved() {
    let kafka = TestKafka::start_cluster(3).await;
    let topic = "orders";
    kafka.create_topic(topic, 3).await.unwrap();
    kafka.fill(topic, 3, 0).await.unwrap();
    let node = TestNode::builder().kafka(&kafka).start().await;
    let mut sessions = Vec::new();
    let mut natives = Vec::new();
    for _ in 0..10 {
        let body = json!({"group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        sessions.push(CursorReader::subscribe(&node.client(), body).await);
        let mut config = kafka.client_config();
        config.set("group.id", unique("group"));
        let native: BaseConsumer = config
            .set("auto.offset.reset", "earliest")
            .create()
            .unwrap();
        native.subscribe(&[topic]).unwrap();
        natives.push(native);
    }
    time_to_read(&mut sessions, &natives, Instant::now()).await;
    for (cause, broker) in [("election", 1), ("election", 2), ("stop", 2), ("kill", 1)] {
        // A session is idle after 10 s.
        join_all(sessions.iter_mut().map(|session| session.poll(14_000))).await;
        let broker = &kafka.brokers()[broker];
        match cause {
            "election" => kafka.move_leaders(broker, |_| true).await,
            "stop" => broker.stop().await.unwrap(),
            _ => broker.kill(),
        }
        kafka.fill(topic, 3, 0).await.unwrap();
        let (of_sessions, native) = time_to_read(&mut sessions, &natives, Instant::now()).await;
        println!("{cause}: sessions {of_sessions:.1?}, native consumers {native:.1?}");
        if cause == "stop" {
            broker.restart().await.unwrap();
            kafka.wait_until_in_sync(broker).await;
            kafka.move_leaders(&kafka.brokers()[1], |_| true).await;
        }
    }
}
