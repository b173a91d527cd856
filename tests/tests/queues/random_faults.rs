//! Tests many workers while nodes, brokers and the schema registry fail at random.

use std::time::Duration;

use sluice_tests::kafka::{ApiKey, NetworkFault};
use sluice_tests::{QueueWorkload, SeededRng, TestCluster, TestKafka};
use tokio::time::{Instant, sleep};

use super::DEADLINE;
use crate::failover::fault_duration;

/// How long a frozen node does not run. The other nodes do not declare it dead.
const FREEZE: Duration = Duration::from_secs(2);

/// How long a node forwards requests while it stops. The clients here react at once.
const LINGER: &str = "1s";

#[derive(Clone, Copy, Debug)]
enum QueueFault {
    KillNode,
    FreezeNode,
    StopNode,
    DrainNode,
    MoveQueue,
    ResetConnections,
    SilenceConnections,
    KillBroker,
    FreezeBroker,
    LoseSchemaRegistry,
}

const FAULTS: [QueueFault; 10] = [
    QueueFault::KillNode,
    QueueFault::FreezeNode,
    QueueFault::StopNode,
    QueueFault::DrainNode,
    QueueFault::MoveQueue,
    QueueFault::ResetConnections,
    QueueFault::SilenceConnections,
    QueueFault::KillBroker,
    QueueFault::FreezeBroker,
    QueueFault::LoseSchemaRegistry,
];

/// The errors that clients may see during the faults, by status and code.
const ALLOWED_PROBLEMS: [(u16, &str); 7] = [
    (503, "kafka_unavailable"),
    (503, "no_quorum"),
    (503, "owner_unavailable"),
    (503, "schema_registry_unavailable"),
    (503, "shutting_down"),
    (504, "kafka_timeout"),
    (504, "outcome_unknown"),
];

async fn start_workload(kafka: &TestKafka, workers: usize, rng: &mut SeededRng) -> QueueWorkload {
    let cluster = TestCluster::builder(kafka.bootstrap()).env("SLUICE_DRAIN__LINGER", LINGER);
    QueueWorkload::start(cluster, kafka, workers, rng).await
}

/// Lets a random node or broker fail and come back. Returns when the queue works again.
async fn inject_fault(
    fault: QueueFault,
    kafka: &TestKafka,
    workload: &QueueWorkload,
    rng: &mut SeededRng,
) {
    let cluster = workload.cluster();
    let other = *rng.choose(&[0, 1, 2]);
    let owner = workload.owner().await;
    let node = *rng.choose(&[other, owner]);
    let broker = rng.choose(kafka.brokers());
    let now = workload.now().as_secs_f64();
    let id = broker.id();
    eprintln!("{now:9.3} s  {fault:?}: node {node}, broker {id}");
    let outage = async {
        match fault {
            QueueFault::KillNode => {
                cluster.kill(node).await;
                workload.wait_for_progress().await;
                cluster.restart(node).await;
            }
            QueueFault::FreezeNode => {
                cluster.freeze(node);
                sleep(FREEZE).await;
                cluster.unfreeze(node);
            }
            QueueFault::StopNode => {
                cluster.terminate(node);
                assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
                cluster.restart(node).await;
            }
            QueueFault::DrainNode => {
                cluster.post_node_action(node, "drain").await;
                workload.wait_for_progress().await;
                cluster.post_node_action(node, "undrain").await;
            }
            QueueFault::MoveQueue => workload.move_to((owner + 1) % 3).await,
            QueueFault::ResetConnections => cluster.network().reset_connections(),
            QueueFault::SilenceConnections => {
                cluster.network().silence_connections();
                sleep(FREEZE).await;
            }
            QueueFault::KillBroker => {
                broker.kill();
                broker.restart().await.unwrap();
                kafka.wait_until_serving().await.unwrap();
            }
            QueueFault::FreezeBroker => {
                broker.freeze();
                sleep(FREEZE).await;
                broker.unfreeze();
            }
            QueueFault::LoseSchemaRegistry => workload.interrupt_schema_registry().await,
        }
    };
    match fault {
        QueueFault::LoseSchemaRegistry => outage.await,
        _ => workload.during_outage(outage).await,
    }
}

#[tokio::test]
#[ignore = "takes a minute of CPU time: make soak"]
async fn every_message_is_done_or_a_dead_letter_through_all_faults() {
    pass_all_faults(TestKafka::start().await).await;
}

#[tokio::test]
#[ignore = "takes two minutes: make soak"]
async fn the_promises_also_hold_on_kafka_3_9() {
    pass_all_faults(TestKafka::builder().version("3.9.1").start().await).await;
}

async fn pass_all_faults(kafka: TestKafka) {
    let mut rng = SeededRng::from_env();
    let workload = start_workload(&kafka, 40, &mut rng).await;
    for fault in rng.shuffled(&FAULTS) {
        inject_fault(fault, &kafka, &workload, &mut rng).await;
    }
    let problems = ALLOWED_PROBLEMS.to_vec();
    workload.finish(&kafka, problems).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn hundreds_of_workers_lose_nothing_for_ten_minutes() {
    let kafka = TestKafka::start_cluster(3).await;
    let mut rng = SeededRng::from_env();
    let workload = start_workload(&kafka, 300, &mut rng).await;
    pass_random_faults(&kafka, workload, rng).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn queues_that_share_produce_requests_lose_nothing() {
    let kafka = TestKafka::start_cluster(3).await;
    let mut rng = SeededRng::from_env();
    let mut workload = start_workload(&kafka, 40, &mut rng).await;
    workload.add_neighbours(&kafka).await;
    pass_random_faults(&kafka, workload, rng).await;
}

async fn pass_random_faults(kafka: &TestKafka, workload: QueueWorkload, mut rng: SeededRng) {
    let end = Instant::now() + fault_duration(10.0);
    while Instant::now() < end {
        let fault = *rng.choose(&FAULTS);
        inject_fault(fault, kafka, &workload, &mut rng).await;
    }
    let mut problems = ALLOWED_PROBLEMS.to_vec();
    // On a small machine, this many workers overload a node that was built for tests.
    problems.push((429, "node_busy"));
    workload.finish(kafka, problems).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn late_requests_and_outdated_brokers_lose_no_message() {
    let kafka = TestKafka::start_for_network_faults().await;
    let mut rng = SeededRng::from_env();
    // Any node can become the owner, and its requests must pass the proxies.
    let cluster = TestCluster::builder(&kafka.proxied_bootstrap());
    let workload = QueueWorkload::start(cluster, &kafka, 40, &mut rng).await;
    workload.repeat_acknowledgements();
    let faults = NetworkFault::all(&[ApiKey::Produce, ApiKey::Fetch, ApiKey::ListOffsets]);
    let end = Instant::now() + fault_duration(10.0);
    loop {
        for fault in rng.shuffled(&faults) {
            eprintln!("{:9.3} s  {fault:?}", workload.now().as_secs_f64());
            let work = async || {
                for _ in 0..3 {
                    workload.wait_for_progress().await;
                }
            };
            workload.during_outage(kafka.inject(fault, work)).await;
        }
        if Instant::now() >= end {
            break;
        }
    }
    let problems = ALLOWED_PROBLEMS.to_vec();
    workload.finish(&kafka, problems).await;
}
