//! Tests frozen nodes, as with SIGSTOP or a suspended machine. They continue when others have
//! taken over.

use serde_json::json;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AllowedErrors, SeededRng, TestKafka, partition_offsets, unique};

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

/// Kafka fences no member here, so only the lease keeps the former owner from responding.
#[tokio::test]
#[ignore = "the simulation covers it: make soak"]
async fn a_former_owner_that_was_frozen_does_not_respond_for_an_assigned_session() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 100, 0).await.unwrap();
    let leader = cluster.leader().await;
    let (id, owner) = loop {
        let group = unique("group");
        let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
        let subscribed = cluster.client(0).subscribe(spec).await.expect(200);
        let id = subscribed.str_field("consumer_id").to_owned();
        let owner = cluster.owner(&id).await.unwrap();
        if owner != leader {
            break (id, owner);
        }
    };
    let assign = json!({"topics": {&topic: [0]}});
    cluster.client(leader).assign(&id, assign).await.expect(200);
    let read = |count: u64| json!({"max_records": count, "timeout_ms": 20_000});
    let first = cluster
        .client(leader)
        .consume(&id, read(10))
        .await
        .expect(200);
    assert_eq!(partition_offsets(first.records())[0], (0, 0));
    cluster.client(leader).commit(&id, ()).await.expect(200);

    cluster.freeze(owner);
    let next_owner = cluster.wait_until_moved(&id, owner).await;
    let second = cluster
        .client(next_owner)
        .consume(&id, read(40))
        .await
        .expect(200);
    let came = partition_offsets(second.records());
    assert_eq!(came[0], (0, 10), "the session continues at the commit");
    let last = came.last().unwrap().1;
    cluster.client(next_owner).commit(&id, ()).await.expect(200);

    // The frozen node finds this request first when it continues.
    let mut late = RawConnection::open(&cluster.client(owner)).await;
    let path = format!("/api/consumers/{id}/consume");
    late.post(&path, &read(100)).await;
    cluster.unfreeze(owner);
    let response = late.read_response().await;
    if let Some(records) = response["records"].as_array() {
        let came = partition_offsets(records);
        let (partition, offset) = came.first().copied().unwrap_or((0, last + 1));
        assert_eq!((partition, offset), (0, last + 1), "{response}");
    } else {
        assert_eq!(response["status"], 503, "{response}");
    }
    let described = cluster.client(next_owner).describe(&id).await.expect(200);
    assert_eq!(described["mode"], "assigned");
    cluster.client(next_owner).delete(&id).await.expect(204);
}
