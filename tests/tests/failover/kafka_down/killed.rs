//! Tests requests while no broker runs.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestCluster, TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

use crate::failover::kafka_down::{
    DEADLINE, HALF_DEFAULT_DEADLINE, OutageReader, TIME_TOLERANCE, assert_retry_after,
    create_topic, fill_after_restart, kafka_status,
};

#[tokio::test]
async fn a_node_starts_without_kafka_and_works_when_it_comes() {
    let kafka = TestKafka::shared_with_proxy().await;
    let topic = create_topic(&kafka, 10).await;
    kafka.proxy().refuse_connections().await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    client.call(Method::GET, "/livez", ()).await.expect(200);
    assert_eq!(kafka_status(&client).await, "degraded");

    let id = unique("c");
    let body = json!({"group_id": unique("g"), "topics": [topic], "consumer_id": id,
                      "auto_offset_reset": "earliest"});
    let begun = Instant::now();
    let refused = client.subscribe(&body).await;
    assert_retry_after(&refused.expect_problem(503, "kafka_unavailable"));
    // The node notices refused connections long before the request's deadline of 30 s.
    assert!(
        begun.elapsed() < Duration::from_secs(15),
        "{:?}",
        begun.elapsed()
    );
    let session = client.describe(&id).await;
    session.expect_problem(404, "consumer_not_found");

    kafka.proxy().heal().await;
    eventually(DEADLINE, "the node reaches kafka", async || {
        client.subscribe(&body).await.status() == Some(200)
    })
    .await;
    let polled = client.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    eventually(
        DEADLINE,
        "the node reports kafka as available",
        async || kafka_status(&client).await == "ok",
    )
    .await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_subscribe_during_which_kafka_dies_leaves_nothing_behind() {
    // Long enough to observe the join.
    let kafka = TestKafka::builder()
        .initial_rebalance_delay(Duration::from_secs(20))
        .start()
        .await;
    let topic = create_topic(&kafka, 1).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let group = unique("g");
    let id = unique("c");
    let body = json!({"group_id": group, "topics": [topic], "consumer_id": id});
    let begun = Instant::now();
    let kill = async {
        eventually(DEADLINE, "the session joins", async || {
            !kafka.members(&group).await.unwrap().is_empty()
        })
        .await;
        kafka.kill().unwrap();
    };
    let (refused, ()) = tokio::join!(client.subscribe(&body), kill);
    assert_retry_after(&refused.expect_problem(503, "kafka_unavailable"));
    assert!(begun.elapsed() < Duration::from_secs(30) + TIME_TOLERANCE);
    let session = client.describe(&id).await;
    session.expect_problem(404, "consumer_not_found");

    kafka.restart().await.unwrap();
    eventually(DEADLINE, "the group has no members", async || {
        let members = kafka.members(&group).await;
        members.is_ok_and(|members| members.is_empty())
    })
    .await;
}

#[tokio::test]
async fn a_session_survives_a_restart_of_kafka_and_its_client_sees_every_record() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 40).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let mut reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    reader.read_to(10).await;
    kafka.kill().unwrap();

    let refused = reader.poll_until_unavailable(3_000).await;
    assert_retry_after(&refused);
    let session = reader.client.describe(&reader.id).await.expect(200);
    assert_eq!(session["assignment"], json!({&topic: [0]}));
    eventually(
        DEADLINE,
        "the node reports kafka as unavailable",
        async || kafka_status(&reader.client).await == "degraded",
    )
    .await;

    kafka.restart().await.unwrap();
    fill_after_restart(&kafka, &topic, 40).await;
    reader.read_to(80).await;
    reader.check_complete(80);
    assert!(node.is_running());

    // The new partition has a lower leader epoch than the former one. Kafka clients can take this
    // for outdated metadata, and then they read nothing.
    kafka.delete_topic(&topic).await.unwrap();
    kafka.create_topic(&topic, 1).await.unwrap();
    fill_after_restart(&kafka, &topic, 5).await;
    eventually(DEADLINE, "the new topic is read", async || {
        let polled = reader.poll(1_000).await.expect(200);
        let first = polled.records().first();
        first.is_some_and(|record| record["offset"] == 0)
    })
    .await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_poll_goes_on_when_the_broker_is_back_in_time() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 0).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    let restart = async {
        kafka.kill().unwrap();
        eventually(DEADLINE, "the node has noticed the outage", async || {
            kafka_status(&reader.client).await == "degraded"
        })
        .await;
        kafka.restart().await.unwrap();
        kafka
            .produce(&topic, [TestRecord::value("x")])
            .await
            .unwrap();
    };
    let (polled, ()) = tokio::join!(reader.poll(120_000), restart);
    assert_eq!(polled.expect(200).records().len(), 1);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_commit_without_kafka_is_not_called_done_and_a_later_one_counts() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 20).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let group = unique("g");
    let reader = OutageReader::subscribe(&node, &group, &topic).await;
    reader.commit(2, 30_000).await.expect(200);
    kafka.kill().unwrap();

    let begun = Instant::now();
    let refused = reader.commit(5, 2_000).await;
    assert!(begun.elapsed() < HALF_DEFAULT_DEADLINE);
    match refused.status() {
        Some(503) => drop(refused.expect_problem(503, "kafka_unavailable")),
        _ => drop(refused.expect_problem(504, "outcome_unknown")),
    }

    kafka.restart().await.unwrap();
    eventually(DEADLINE, "a commit succeeds", async || {
        reader.commit(9, 30_000).await.status() == Some(200)
    })
    .await;
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 9);
    // A seek waits for all pending commits, so the first commit cannot be applied after this one.
    reader.seek(json!(0), 30_000).await.expect(200);
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 9);
    assert_eq!(reader.position().await, 0);
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_delete_without_kafka_is_done_and_the_id_works_again_when_it_is_back() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 1).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let id = unique("c");
    let body = json!({"group_id": unique("g"), "topics": [topic], "consumer_id": id});
    client.subscribe(&body).await.expect(200);
    kafka.kill().unwrap();
    let begun = Instant::now();
    client.delete(&id).await.expect(204);
    assert!(begun.elapsed() < Duration::from_secs(30) + TIME_TOLERANCE);
    let session = client.describe(&id).await;
    session.expect_problem(404, "consumer_not_found");

    kafka.restart().await.unwrap();
    eventually(DEADLINE, "the id is free", async || {
        client.subscribe(&body).await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn all_sessions_of_a_node_survive_a_restart_of_kafka() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 10).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let mut readers = Vec::new();
    for _ in 0..5 {
        readers.push(OutageReader::subscribe(&node, &unique("g"), &topic).await);
    }
    kafka.kill().unwrap();
    for _ in 0..3 {
        for reader in &mut readers {
            reader.poll_until_unavailable(500).await;
        }
    }
    kafka.restart().await.unwrap();
    fill_after_restart(&kafka, &topic, 10).await;
    for reader in &mut readers {
        reader.read_to(20).await;
        reader.check_complete(20);
    }
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_leader_that_ends_without_kafka_leaves_a_majority_to_the_other_node() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 1).await;
    let cluster = TestCluster::builder(kafka.bootstrap())
        .nodes(2)
        // Shorter than the default, because the test waits for it.
        .env("SLUICE_DRAIN__TIMEOUT", "15s")
        .start()
        .await;
    let leader = cluster.leader().await;
    let body = json!({"group_id": unique("g"), "topics": [topic], "session_timeout_ms": 600_000});
    // Sessions are spread over the nodes, so the leader soon has one.
    eventually(DEADLINE, "the leader has a session", async || {
        let session = cluster.client(leader).subscribe(&body).await.expect(200);
        let owner = cluster.owner(session.str_field("consumer_id")).await;
        (owner == Some(leader)).then_some(())
    })
    .await;
    kafka.kill().unwrap();
    eventually(DEADLINE, "both nodes have noticed the outage", async || {
        let one = cluster.client(0);
        let other = cluster.client(1);
        kafka_status(&one).await == "degraded" && kafka_status(&other).await == "degraded"
    })
    .await;

    // No other node can open the session, so the handover uses all of its time.
    cluster.terminate(leader);
    assert_eq!(cluster.wait_for_exit(leader, DEADLINE).await, Some(0));
    let left = 1 - leader;
    let admin = cluster.node(left).admin();
    eventually(DEADLINE, "the other node is a majority alone", async || {
        let response = admin
            .post_node_action(&format!("sluice-{left}"), "undrain")
            .await;
        (response.status() == Some(204))
            .then_some(())
            .ok_or(response)
    })
    .await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn without_kafka_many_requests_at_once_all_fail_fast() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let ask = async |number: usize| {
        let topic = format!("t{}", number % 7);
        let reply = match number % 3 {
            0 => {
                let body = json!({"group_id": "g", "topics": [topic]});
                client.subscribe(body).await
            }
            1 => {
                let body = json!({"records": [{"value": 1}]});
                let path = format!("/api/topics/{topic}/produce");
                client.call(Method::POST, &path, body).await
            }
            _ => client.call(Method::GET, "/topics", ()).await,
        };
        reply.expect_problem(503, "kafka_unavailable");
    };
    let begun = Instant::now();
    join_all((0..600).map(ask)).await;
    assert!(
        begun.elapsed() < HALF_DEFAULT_DEADLINE,
        "{:?}",
        begun.elapsed()
    );
    // The same message must not be logged six hundred times.
    node.wait_for_log("request not served").await;
    let refused = node.log().matches("request not served").count();
    assert!(refused < 300, "{refused}");
}
