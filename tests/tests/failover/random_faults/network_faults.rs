//! Tests sessions while their requests reach Kafka late, and while a broker is cut off from the
//! controller.

use sluice_tests::TestKafka;
use sluice_tests::kafka::{ApiKey, NetworkFault};

use super::node_faults::{self, NodeFault};
use super::{SHORT_FAULT, errors_of_any_fault, log_fault, run_random_faults, run_traffic_for};

// INV-59
#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn late_requests_and_outdated_brokers_lose_no_record() {
    let kafka = TestKafka::start_for_network_faults().await;
    let allowed_errors = errors_of_any_fault()
        .allow(503, "kafka_unavailable")
        .allow(504, "kafka_timeout");
    let faults = NetworkFault::all(&[ApiKey::OffsetCommit, ApiKey::Fetch, ApiKey::Heartbeat]);
    run_random_faults(
        &kafka,
        &allowed_errors,
        |rng| rng.shuffled(&faults),
        async |fault, cluster, traffic, rng| {
            let node = *rng.choose(&[0, 1, 2]);
            log_fault(traffic, &format!("{fault:?}"));
            let work = async || {
                run_traffic_for(traffic, SHORT_FAULT).await;
                // Sessions move, and their new owners ask Kafka where to start.
                if let NetworkFault::CutOff = fault {
                    node_faults::inject_fault(NodeFault::Kill, node, cluster, traffic).await;
                }
            };
            kafka.inject(fault, work).await;
        },
    )
    .await;
}
