//! Tests frozen nodes, as with SIGSTOP or a suspended machine. They continue when others have
//! taken over.

use sluice_tests::{AllowedErrors, SeededRng, TestKafka};

use crate::failover::{follower_with_sessions, start_three, start_traffic};

/// Returns the errors that clients may see. When a frozen node continues, it forwards the polls
/// that it received before. They replace newer polls of the same clients, which gave up the old
/// ones long ago. And if the leader itself is frozen for a moment, it declares a silent node dead
/// later than some requests can wait.
fn errors_of_frozen_node() -> AllowedErrors {
    AllowedErrors::stale_owners()
        .allow(409, "superseded")
        .allow(503, "owner_unavailable")
        .allow(504, "outcome_unknown")
}

#[tokio::test]
async fn a_frozen_owner_is_replaced_and_does_not_take_its_sessions_back() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    let owner = follower_with_sessions(&cluster, &traffic, &mut rng).await;
    let owned = traffic.sessions_owned_by(&cluster, owner).await;
    cluster.freeze(owner);
    for id in &owned {
        cluster.wait_until_moved(id, owner).await;
    }
    traffic.wait_for_new_records().await;
    cluster.unfreeze(owner);
    cluster.node(owner).wait_for_log("declared dead").await;
    let end = traffic.wait_for_fencing().await;
    traffic.wait_for_polls(5).await;
    traffic.wait_for_new_records().await;
    let allowed_errors = errors_of_frozen_node().repeats_until(end);
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}
