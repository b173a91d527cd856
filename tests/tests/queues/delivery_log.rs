//! Tests delivery logs that are missing, have wrong settings or belong to another cluster.

use futures::future::join_all;
use kacrab_protocol::generated::MetadataResponseData;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{
    SeededRng, TestCluster, TestKafka, TestNode, TestQueue, TestTopic, eventually, unique,
};
use sluice_types::{Clock, SystemClock};
use tokio::time::Instant;

use super::{
    DEADLINE, letter_topic, log_topic, new_queue, offsets, wait_for_description, wait_until_copied,
};
use crate::operations::Shell;

/// Checks that neither a worker nor a plain `PUT` can use a queue, and that both learn why.
async fn assert_needs_recovery(queue: &TestQueue, cause: &str) {
    let refused = queue.post("receive", queue.receive_body(&json!({}))).await;
    let refused = refused.expect_problem(503, "delivery_log_unusable");
    assert!(refused.text.contains(cause), "{}", refused.text);
    let refused = queue.configure(json!({})).await;
    let refused = refused.expect_problem(409, "recovery_required");
    assert!(refused.text.contains(cause), "{}", refused.text);
}

pub(super) async fn wait_for_alert(node: &TestNode, cause: &str) {
    eventually(DEADLINE, "an alert names the cause", async || {
        let alerts = node.admin().call(Method::GET, "/api/alerts", ()).await;
        alerts.expect(200).text.contains(cause)
    })
    .await;
}

#[tokio::test]
async fn a_log_belongs_to_its_cluster_until_an_operator_recovers_the_queue() {
    let kafka = TestKafka::shared().await;
    let topic = TestTopic::create(1).await;
    let first = TestNode::builder().kafka(kafka).start().await;
    let queue = TestQueue::new(&first.client(), &[topic.name()]);
    let settings = json!({"order": "key", "max_deliveries": 7});
    queue.configure(settings).await.expect(200);
    topic.write(0, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;

    // The node has no volume. Meanwhile somebody resets the offsets of the queue's group.
    first.kill();
    kafka
        .commit(queue.name(), topic.name(), [(0, 0)])
        .await
        .unwrap();
    first.restart().await.unwrap();
    let queue = queue.through(&first.client());
    topic.write(0, 1).await;
    let messages = queue.receive_count(1, json!({})).await;
    assert_eq!(offsets(&messages), [1]);
    queue.ack(&messages).await;
    let shown = queue.describe().await.expect(200);
    assert_eq!(shown["order"], "key");
    assert_eq!(shown["max_deliveries"], 7);

    let staging = TestNode::builder().kafka(kafka);
    let staging = staging.env("SLUICE_CLUSTER__ID", "staging").start().await;
    let of_staging = queue.through(&staging.client());
    assert_needs_recovery(&of_staging, "belongs to the Sluice cluster").await;

    let second = TestCluster::builder(kafka.bootstrap()).nodes(1);
    let second = second.env("SLUICE_CLUSTER__ID", "sluice").start().await;
    let recovered = queue.through(&second.client(0));
    assert_needs_recovery(&recovered, "other volumes").await;
    let refused = recovered
        .configure(json!({"order": "none", "recover": true}))
        .await;
    assert_eq!(refused.expect_problem(409, "queue_exists")["order"], "key");
    let recovery = json!({"order": "key", "recover": true});

    // The cluster that has lost the log cannot delete it.
    of_staging.configure(recovery.clone()).await.expect(200);
    queue.delete().await.expect(204);
    assert_needs_recovery(&queue, "staging").await;
    staging.kill();

    recovered.configure(recovery).await.expect(200);
    topic.write(0, 1).await;
    assert_eq!(offsets(&recovered.receive_count(1, json!({})).await), [2]);
}

#[tokio::test]
async fn after_the_loss_of_all_volumes_the_queues_are_listed_and_recover_with_their_settings() {
    let topic = TestTopic::create(1).await;
    let cluster_id = unique("cluster");
    let url = "http://127.0.0.1:1/hook";
    let start_with_empty_volume = async || {
        let cluster = TestCluster::builder(topic.kafka().bootstrap()).nodes(1);
        let cluster = cluster.env("SLUICE_CLUSTER__ID", &cluster_id);
        cluster.env("SLUICE_PUSH__ALLOWED_URLS", url).start().await
    };
    let first = start_with_empty_volume().await;
    let worked = TestQueue::named(&first.client(0), &unique("a"), &[topic.name()]);
    let pushed = TestQueue::named(&first.client(0), &unique("b"), &[topic.name()]);
    let settings = json!({
        "order": "key", "start": {"timestamp": 1_000}, "max_deliveries": 7, "backoff_ms": 20,
        "rate_per_second": 50, "tenant_header": "shop", "tenant_max_in_flight": 2,
        "dead_letter_topic": unique("letters"),
    });
    let before = worked.configure(settings.clone()).await.expect(200);
    let push = json!({"push": {"url": url, "concurrency": 3}, "max_deliveries": 9});
    pushed.configure(push).await.expect(200);
    pushed.post("pause", json!({})).await.expect(204);
    eventually(DEADLINE, "the log has the pause", async || {
        let records = topic.kafka().read_all(&log_topic(pushed.name())).await;
        let mut values = records.unwrap().into_iter().filter_map(|it| it.value);
        values.any(|value| String::from_utf8_lossy(&value).contains(r#""is_paused":true"#))
    })
    .await;
    topic.write(0, 2).await;
    worked.ack(&worked.receive_count(1, json!({})).await).await;
    first.kill(0).await;

    let second = start_with_empty_volume().await;
    let shell = Shell(second.node(0), None);
    let [worked, pushed] = [worked, pushed].map(|it| it.through(&second.client(0)));
    let rows = format!(
        "PUSH {} key {topic} - {} none {topic} {url}",
        worked.name(),
        pushed.name(),
        topic = topic.name()
    );
    shell.expect("queues lost", 0, &rows).await;

    let recover = format!("queues recover {} --yes", worked.name());
    shell.expect(&recover, 0, "Max deliveries 7").await;
    let after = worked.describe().await.expect(200);
    for field in settings.as_object().unwrap().keys() {
        assert_eq!(after[field.as_str()], before[field.as_str()], "{field}");
    }
    assert_eq!(offsets(&worked.receive_count(1, json!({})).await), [1]);
    shell.expect(&recover, 1, "is not among").await;

    let recovery = json!({"recover": true, "max_deliveries": 4});
    let after = pushed.configure(recovery).await.expect(200);
    assert_eq!(after["max_deliveries"], 4);
    assert_eq!(after["push"]["concurrency"], 3);
    assert_eq!(after["paused"], true);
}

#[tokio::test]
async fn a_log_with_fewer_replicas_than_its_topic_is_an_alert() {
    let topic = TestTopic::create(1).await;
    let proxy = RewritingProxy::start(topic.kafka().bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    queue.configure(json!({})).await.expect(200);

    let source = topic.name().to_owned();
    proxy.rewrite(move |response: &mut MetadataResponseData| {
        for topic in &mut response.topics {
            if topic.name.as_ref().is_some_and(|it| it.as_str() == source) {
                topic.partitions[0].replica_nodes.push(2);
            }
        }
    });

    let log = log_topic(queue.name());
    let cause = format!("{log} has 1 replica, but {} has 2", topic.name());
    wait_for_alert(&node, &cause).await;
}

#[tokio::test]
#[ignore = "starts two brokers and a controller: make soak"]
async fn the_log_and_the_dead_letters_are_as_safe_as_their_source_with_a_separate_controller() {
    let kafka = TestKafka::builder().brokers(2).separate_controller();
    let kafka = kafka.property("default.replication.factor", 2);
    let kafka = kafka.property("log.retention.ms", 604_800_000);
    let kafka = kafka.property("min.insync.replicas", 1).start().await;
    let brokers = Vec::from_iter(kafka.brokers());
    kafka.create_topic_on("jobs", 1, &brokers).await.unwrap();
    let settings = [("retention.ms", "-1"), ("min.insync.replicas", "2")];
    kafka.replace_topic_settings("jobs", &settings).await;
    eventually(DEADLINE, "the topic has its settings", async || {
        kafka.topic_setting("jobs", "retention.ms").await == "-1"
    })
    .await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let queue = TestQueue::new(&node.client(), &["jobs"]);

    queue.configure(json!({})).await.expect(200);

    // Sluice never asks for more replicas in sync than a topic has.
    for copies in [log_topic(queue.name()), letter_topic(&queue)] {
        for (name, value) in settings {
            assert_eq!(kafka.topic_setting(&copies, name).await, value, "{copies}");
        }
    }
    let path = format!("/api/topics/{}", letter_topic(&queue));
    let letters = node.client().call(Method::GET, &path, ()).await.expect(200);
    let replicas = letters["partitions"][0]["replicas"].as_array().unwrap();
    assert_eq!(replicas.len(), 2);
}

#[tokio::test]
async fn a_queue_that_has_lost_its_log_waits_until_an_operator_chooses_a_start() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let queue = TestQueue::new(topic.client(), &[topic.name()]);
    queue
        .configure(json!({"start": "latest", "max_deliveries": 7}))
        .await
        .expect(200);
    topic.write(0, 2).await;
    eventually(DEADLINE, "the queue has committed", async || {
        let committed = topic.kafka().committed(queue.name(), topic.name()).await;
        committed.is_ok_and(|offsets| !offsets.is_empty())
    })
    .await;

    let log = log_topic(queue.name());
    topic.kafka().delete_topic(&log).await.unwrap();

    let cause = "delivery log of the queue is missing";
    wait_for_alert(&node, cause).await;
    let shown = queue.describe().await.expect(200);
    assert!(shown.str_field("kafka_error").contains(cause));
    assert_needs_recovery(&queue, cause).await;
    // This node's registry lacks the queue, as after the loss of all volumes.
    let other_node = TestNode::shared().await;
    assert_needs_recovery(&queue.through(&other_node.client()), cause).await;
    let recovery = json!({"start": "earliest", "recover": true});
    let recovered = queue.configure(recovery).await.expect(200);
    assert_eq!(recovered["max_deliveries"], 7);
    assert_eq!(offsets(&queue.receive_count(2, json!({})).await), [0, 1]);
}

#[tokio::test]
async fn a_queue_whose_group_was_mirrored_from_another_kafka_needs_a_recovery() {
    let (topic, queue) = new_queue(1).await;
    let metadata = r#"sluice-queue:{"kafka":"another","log_prefix":"__sluice-","registry":"lost","relation":"own"}"#;
    let committed =
        topic
            .kafka()
            .commit_with_metadata(queue.name(), topic.name(), [(0, 0)], metadata);
    committed.await.unwrap();

    assert_needs_recovery(&queue, "another kafka cluster").await;
    queue.configure(json!({"recover": true})).await.expect(200);
}

#[tokio::test]
async fn a_log_with_wrong_settings_is_corrected_or_refused() {
    let (topic, queue) = new_queue(1).await;
    let kafka = topic.kafka();
    let log = log_topic(queue.name());
    let wrong = [
        ("cleanup.policy", "compact"),
        ("retention.ms", "60000"),
        ("max.message.bytes", "10000"),
    ];
    kafka.create_topic_with(&log, 1, &wrong).await.unwrap();
    let refused = queue.configure(json!({})).await;
    let refused = refused.expect_problem(503, "delivery_log_unusable");
    assert!(
        refused.text.contains("needs 3 partitions"),
        "{}",
        refused.text
    );

    kafka.add_partitions(&log, 3).await.unwrap();
    queue.configure(json!({})).await.expect(200);

    for (name, value) in [
        ("cleanup.policy", "compact,delete"),
        ("retention.ms", "-1"),
        ("max.message.bytes", "1000000"),
        ("max.compaction.lag.ms", "3600000"),
    ] {
        let is_corrected = async || kafka.topic_setting(&log, name).await == value;
        eventually(DEADLINE, name, is_corrected).await;
    }
    let raised = [("max.message.bytes", "4000000")];
    kafka.replace_topic_settings(topic.name(), &raised).await;
    let mut rng = SeededRng::from_env();
    let incompressible = Vec::from_iter((0..3 << 20).map(|_| rng.below(256) as u8));
    let in_an_hour = SystemClock.now().as_millis() + 3_600_000;
    let record =
        TestRecord::value(incompressible).header("sluice-deliver-at", in_an_hour.to_string());
    topic.produce([record]).await;
    wait_until_copied(&topic, &queue).await;
}

/// Prints how long the other queues need to deliver after a restart of their node.
#[tokio::test]
#[ignore = "starts two brokers: make soak"]
async fn a_log_has_the_replicas_of_its_topic_and_one_without_a_leader_stops_only_its_queue() {
    let kafka = TestKafka::builder().brokers(2).single_controller();
    let kafka = kafka.property("default.replication.factor", 1);
    let kafka = kafka.property("min.insync.replicas", 1).start().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(1);
    let cluster = cluster.env("SLUICE_ACCESS__ANYONE_MANAGES_TOPICS", true);
    let cluster = cluster.start().await;
    let client = cluster.client(0);
    let create_queues = async |topic: &str, replicas: i32| {
        let body = json!({"topic": topic, "partitions": 1, "replication_factor": replicas});
        client
            .call(Method::POST, "/api/topics", body)
            .await
            .expect(201);
        let queues = [(); 10].map(|()| TestQueue::new(&client, &[topic]));
        for queue in &queues {
            queue.configure(json!({})).await.expect(200);
        }
        kafka
            .produce(topic, [TestRecord::value("job")])
            .await
            .unwrap();
        queues
    };
    let unreplicated = create_queues("unreplicated", 1).await;
    let replicated = create_queues("replicated", 2).await;

    kafka.brokers()[1].stop().await.unwrap();
    cluster.kill(0).await;
    cluster.restart(0).await;

    let restarted_at = Instant::now();
    let receiving = replicated.iter().map(|it| it.receive_count(1, json!({})));
    let received = join_all(receiving).await;
    eprintln!("delivered after {:.1?}", restarted_at.elapsed());
    for (queue, messages) in replicated.iter().zip(received) {
        queue.finish("reject", &messages, json!({})).await;
        wait_for_description(queue, "dead_letters", 1).await;
    }
    // Each broker has some of the three partitions of a log.
    let refused = unreplicated[0].post("receive", json!({})).await;
    refused.expect_problem(503, "kafka_unavailable");
    wait_for_alert(cluster.node(0), "has no leader").await;

    kafka.brokers()[1].restart().await.unwrap();
    unreplicated[0].owner().await;
    unreplicated[0].receive_count(1, json!({})).await;
}
