//! Tests random faults of one of three nodes, and sometimes of one of three brokers at the same
//! time.

use std::time::Duration;

use futures::future::join;
use sluice_tests::{SeededRng, TestCluster, TestKafka, Traffic};

use super::node_faults::{self, NODE_FAULTS, NodeFault};
use super::{SHORT_FAULT, errors_of_any_fault, log_fault, run_random_faults, run_traffic_for};

#[derive(Clone, Copy, Debug)]
enum BrokerFault {
    Kill,
    Stop,
    Freeze,
}

const BROKER_FAULTS: [BrokerFault; 3] = [BrokerFault::Kill, BrokerFault::Stop, BrokerFault::Freeze];

/// The faults of a node during which a broker can fail.
const WITH_BROKER_FAULT: [NodeFault; 5] = [
    NodeFault::Kill,
    NodeFault::FreezeForLong,
    NodeFault::Isolate,
    NodeFault::Drain,
    NodeFault::Stop,
];

/// Returns each fault of a node once, in random order. During some of them a broker fails too, once
/// in each way.
fn plan_round(rng: &mut SeededRng) -> Vec<(NodeFault, Option<BrokerFault>)> {
    let mut broker_faults = rng.shuffled(&BROKER_FAULTS);
    let node_faults = rng.shuffled(&NODE_FAULTS).into_iter();
    let both = node_faults.map(|fault| {
        if WITH_BROKER_FAULT.contains(&fault) {
            (fault, broker_faults.pop())
        } else {
            (fault, None)
        }
    });
    both.collect()
}

/// Lets a random broker fail after a random time, and come back when `node_fault` is over.
async fn inject_broker_fault(
    fault: BrokerFault,
    kafka: &TestKafka,
    traffic: &Traffic,
    rng: &mut SeededRng,
    node_fault: impl Future<Output = ()>,
) {
    let broker = rng.choose(kafka.brokers());
    // Within this time, other nodes take over the sessions of a killed node.
    let later = Duration::from_millis(rng.below(2_000));
    let id = broker.id();
    log_fault(
        traffic,
        &format!("{later:?} later {fault:?} of broker {id}"),
    );
    let break_broker = async {
        run_traffic_for(traffic, later).await;
        match fault {
            BrokerFault::Kill => broker.kill(),
            BrokerFault::Stop => broker.stop().await.expect("a broker ends after SIGTERM"),
            BrokerFault::Freeze => broker.freeze(),
        }
    };
    join(break_broker, node_fault).await;
    match fault {
        BrokerFault::Kill | BrokerFault::Stop => {
            broker.restart().await.expect("a broker starts again")
        }
        BrokerFault::Freeze => broker.unfreeze(),
    }
    kafka
        .wait_until_serving()
        .await
        .expect("Kafka is ready again");
    run_traffic_for(traffic, SHORT_FAULT).await;
}

async fn inject_faults(
    (node_fault, broker_fault): (NodeFault, Option<BrokerFault>),
    kafka: &TestKafka,
    cluster: &TestCluster,
    traffic: &Traffic,
    rng: &mut SeededRng,
) {
    let node = *rng.choose(&[0, 1, 2]);
    log_fault(traffic, &format!("{node_fault:?} of node {node}"));
    let breaking_node = node_faults::inject_fault(node_fault, node, cluster, traffic);
    match broker_fault {
        Some(fault) => inject_broker_fault(fault, kafka, traffic, rng, breaking_node).await,
        None => breaking_node.await,
    }
}

#[tokio::test]
async fn random_faults_of_nodes_and_brokers_lose_nothing() {
    let kafka = TestKafka::start_cluster(3).await;
    let allowed_errors = errors_of_any_fault()
        .allow(503, "kafka_unavailable")
        .allow(504, "kafka_timeout");
    run_random_faults(
        &kafka,
        &allowed_errors,
        plan_round,
        async |faults, cluster, traffic, rng| {
            inject_faults(faults, &kafka, cluster, traffic, rng).await;
        },
    )
    .await;
}
