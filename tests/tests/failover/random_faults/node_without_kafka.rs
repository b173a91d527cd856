//! Tests sessions while one node loses Kafka, and another one fails meanwhile.

use sluice_tests::TestKafka;
use sluice_tests::kafka::KafkaLoss;

use super::node_faults::{self, NodeFault};
use super::{LONG_FAULT, errors_of_any_fault, log_fault, run_random_faults_on, run_traffic_for};

#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn a_node_that_loses_kafka_loses_no_record() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let allowed_errors = errors_of_any_fault()
        .allow(503, "kafka_unavailable")
        .allow(504, "kafka_timeout");
    run_random_faults_on(
        kafka.cluster_with_proxied_first_node(),
        &kafka,
        &allowed_errors,
        |rng| rng.shuffled(&KafkaLoss::ALL),
        async |loss, cluster, traffic, rng| {
            let fault = *rng.choose(&[NodeFault::Kill, NodeFault::Drain, NodeFault::Stop]);
            log_fault(traffic, &format!("{loss:?}, then {fault:?} of node 1"));
            kafka.cut_first_node(cluster, loss).await;
            // Records alone prove nothing: Kafka gives the partitions of silent members to others.
            for id in traffic.sessions_owned_by(cluster, 0).await {
                cluster.wait_until_moved(&id, 0).await;
            }
            traffic.wait_for_new_records().await;
            node_faults::inject_fault(fault, 1, cluster, traffic).await;
            kafka.reconnect_first_node(cluster).await;
            // Sessions move back to the node.
            run_traffic_for(traffic, LONG_FAULT).await;
        },
    )
    .await;
}
