//! Tests push in a cluster whose endpoint, nodes and brokers fail.

use std::time::Duration;

use serde_json::json;
use sluice_tests::EndpointOutage::{HalfBroken, Hangs, Limited, RefusesConnections, Responds};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    EndpointResponse, PushWorkload, SeededRng, TestCluster, TestEndpoint, TestKafka, TestNode,
    TestQueue, eventually, unique,
};
use tokio::time::sleep;

use super::{Setup, accepting};
use crate::failover::fault_duration;
use crate::queues::DEADLINE;

async fn kill_pushing_node(workload: &PushWorkload) {
    let cluster = workload.cluster();
    let node = workload.wait_for_state("active").await;
    cluster.kill(node).await;
    workload.wait_for_progress().await;
    cluster.restart(node).await;
    workload.wait_for_progress().await;
}

#[tokio::test]
async fn each_message_arrives_or_is_rejected_after_an_outage_and_a_lost_node() {
    let kafka = TestKafka::shared().await;
    let mut workload = PushWorkload::start(TestCluster::builder(kafka.bootstrap()), kafka).await;
    for outage in [
        Limited,
        HalfBroken(502),
        HalfBroken(404),
        Responds(400),
        RefusesConnections,
    ] {
        workload.begin_outage(outage).await;
        workload.end_outage().await;
    }
    kill_pushing_node(&workload).await;
    workload.finish(kafka).await;
}

#[tokio::test]
async fn a_node_that_stops_finishes_its_open_requests() {
    let kafka = TestKafka::shared().await;
    for nodes in [1, 3] {
        let endpoint = TestEndpoint::start(|_| EndpointResponse {
            delay: Duration::from_secs(4),
            ..200.into()
        });
        let cluster = TestCluster::builder(kafka.bootstrap())
            .nodes(nodes)
            .env("SLUICE_DRAIN__LINGER", "0s")
            .env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
        let cluster = cluster.start().await;
        let topic = unique("jobs");
        kafka.create_topic(&topic, 1).await.unwrap();
        let queue = TestQueue::new(&cluster.client(0), &[&topic]);
        let configuration = json!({"push": {"url": endpoint.url()}});
        queue.configure(configuration).await.expect(200);
        let owner = eventually(DEADLINE, "a node pushes", async || {
            let shown = queue.describe().await.response();
            cluster.node_number(shown["push"]["node"].as_str()?)
        })
        .await;
        kafka
            .produce(&topic, [TestRecord::value("slow")])
            .await
            .unwrap();
        eventually(DEADLINE, "the request arrives", async || {
            endpoint.count(200) > 0
        })
        .await;

        cluster.terminate(owner);
        assert_eq!(cluster.wait_for_exit(owner, DEADLINE).await, Some(0));
        cluster.restart(owner).await;

        eventually(DEADLINE, "the message is finished", async || {
            let shown = queue.describe().await.response();
            shown["depth"] == 0 && shown["in_flight"] == 0
        })
        .await;
        assert_eq!(endpoint.count(200), 1, "with {nodes} nodes");
    }
}

#[tokio::test]
async fn push_continues_when_a_node_without_a_volume_restarts() {
    let mut setup = Setup::start(TestNode::builder(), accepting()).await;
    let deleted = TestQueue::new(&setup.node.client(), &[setup.topic.name()]);
    let configuration = setup.configuration(5, json!({}));
    deleted.configure(configuration).await.expect(200);
    setup.configure(5, json!({"secret": "billing"})).await;
    deleted.delete().await.expect(204);
    setup.write("before", 1).await;
    setup.wait_for_requests(200, 1).await;
    eventually(DEADLINE, "the queue has stored the result", async || {
        let topic = &setup.topic;
        let committed = topic
            .kafka()
            .committed(setup.queue.name(), topic.name())
            .await;
        committed.is_ok_and(|offsets| offsets.get(&0) == Some(&1))
    })
    .await;

    setup.node.kill();
    setup.write("after", 1).await;
    setup.node.restart().await.unwrap();

    let requests = setup.wait_for_requests(200, 2).await;
    assert_eq!(requests[1].header("ce-kafkaoffset"), Some("1"));
    assert!(requests[1].header("webhook-signature").is_some());
    setup.queue = setup.queue.through(&setup.node.client());
    setup.wait_for_push("state", "active").await;
    let deleted = deleted.through(&setup.node.client()).describe().await;
    deleted.expect_problem(404, "queue_not_found");
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn push_loses_nothing_while_its_endpoint_and_nodes_and_brokers_fail() {
    let kafka = TestKafka::start().await;
    let mut rng = SeededRng::from_env();
    let cluster = TestCluster::builder(kafka.bootstrap()).env("SLUICE_DRAIN__LINGER", "1s");
    let mut workload = PushWorkload::start(cluster, &kafka).await;
    let kill_broker = async || {
        kafka.brokers()[0].kill();
        kafka.brokers()[0].restart().await.unwrap();
        kafka.wait_until_serving().await.unwrap();
    };
    for outage in rng.shuffled(&[RefusesConnections, Responds(500), Responds(503), Hangs]) {
        eprintln!("{outage:?}");
        workload.begin_outage(outage).await;
        let node = workload.wait_for_state("down").await;
        workload.cluster().restart(node).await;
        sleep(fault_duration(10.0) / 5).await;
        workload.end_outage().await;
        kill_pushing_node(&workload).await;
        kill_broker().await;
        workload.wait_for_progress().await;
        let cluster = workload.cluster();
        let node = workload.wait_for_state("active").await;
        cluster.terminate(node);
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
        cluster.restart(node).await;
    }
    workload.finish(&kafka).await;
}
