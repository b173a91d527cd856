//! Tests frozen nodes, as with SIGSTOP or a suspended machine. They continue when others have
//! taken over.

use serde_json::json;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AllowedErrors, SeededRng, TestKafka, eventually, partition_offsets, unique};

use crate::failover::{
    DEADLINE, cluster_status, follower_with_sessions, start_three, start_traffic,
};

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

#[tokio::test]
async fn a_frozen_leader_is_replaced() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(6, &cluster, kafka, &mut rng).await;
    let leader = cluster.leader().await;
    let owned = traffic.sessions_owned_by(&cluster, leader).await;
    assert!(!owned.is_empty(), "sessions are spread");
    cluster.freeze(leader);
    for id in &owned {
        cluster.wait_until_moved(id, leader).await;
    }
    traffic.wait_for_new_records().await;
    cluster.unfreeze(leader);
    traffic.wait_for_polls(5).await;
    traffic
        .finish(&cluster, kafka, &errors_of_frozen_node())
        .await;
}

/// Kafka fences no member here, so only the lease keeps the former owner from responding.
#[tokio::test]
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

/// Another node freezes at some moment of the takeover that follows a kill.
#[tokio::test]
async fn a_new_owner_that_freezes_during_the_takeover_is_replaced() {
    let kafka = TestKafka::shared().await;
    let cluster = sluice_tests::TestCluster::builder(kafka.bootstrap());
    let cluster = cluster.nodes(5).start().await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(8, &cluster, kafka, &mut rng).await;
    let killed = follower_with_sessions(&cluster, &traffic, &mut rng).await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..5).filter(|n| ![killed, leader].contains(n)).collect();
    let frozen = *rng.choose(&others);
    cluster.kill(killed).await;
    cluster.wait_for_log("giving sessions new owners").await;
    cluster.freeze(frozen);
    for id in traffic.ids() {
        let reason = format!("{id} is neither at the killed nor at the frozen node");
        eventually(DEADLINE, &reason, async || {
            let owner = cluster.owner(id).await?;
            (![killed, frozen].contains(&owner)).then_some(())
        })
        .await;
    }
    traffic.wait_for_new_records().await;
    cluster.unfreeze(frozen);
    cluster.restart(killed).await;
    traffic.wait_for_polls(3).await;
    traffic
        .finish(&cluster, kafka, &errors_of_frozen_node())
        .await;
}

/// When the follower continues, it has had no contact with the leader for several election
/// timeouts.
#[tokio::test]
async fn a_follower_that_was_frozen_causes_no_election() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let leader = cluster.leader().await;
    let frozen = (leader + 1) % 3;
    let term = async |node: usize| cluster_status(&cluster, node).await["term"].clone();
    let has_lease = async || {
        let shown = cluster_status(&cluster, leader).await;
        shown["nodes"].as_array().unwrap().iter().any(|node| {
            let is_it = node["name"] == format!("sluice-{frozen}");
            is_it && node["lease_ms"].as_u64().is_some_and(|lease| lease > 0)
        })
    };
    let before = term(leader).await;
    for _ in 0..3 {
        cluster.freeze(frozen);
        eventually(DEADLINE, "the lease has ended", async || {
            (!has_lease().await).then_some(())
        })
        .await;
        cluster.unfreeze(frozen);
        eventually(DEADLINE, "the node has a lease again", async || {
            has_lease().await.then_some(())
        })
        .await;
    }
    for node in 0..3 {
        assert_eq!(term(node).await, before);
    }
}
