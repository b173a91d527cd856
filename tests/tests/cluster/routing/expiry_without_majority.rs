//! Tests a session that expires while no majority of the nodes is reachable.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::json;
use sluice_tests::{NativeMember, TestKafka, eventually, partition_offsets, unique};

use crate::cluster::routing::no_majority::{MajorityLoss, wait_until_lease_ends};
use crate::cluster::routing::{DEADLINE, poll_body, spec, start_three};

/// The partitions of the session go to other members of its group at once. The end of the session
/// is written to the registry when this is possible, and before a new session with its id is
/// served.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_session_that_expires_without_a_majority_leaves_its_group_and_is_reported_later() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    kafka.fill(&topic, 20, 0).await.unwrap();
    // Each node gets the same number of sessions, so that none is moved for rebalancing.
    let mut owned = BTreeMap::<usize, Vec<String>>::new();
    for _ in 0..6 {
        let brief = spec(&topic, &json!({"session_timeout_ms": 10_000}));
        let session = cluster.client(0).subscribe(brief).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let owner = cluster.owner(&id).await.unwrap();
        owned.entry(owner).or_default().push(id);
    }
    let pair = owned.iter().find(|(_, ids)| ids.len() >= 2);
    let (left, ids) = pair.expect("sessions are spread");
    let left = *left;
    let again = &ids[0];
    let unasked = &ids[1];
    let client = cluster.client(left);
    let before = client.describe(again).await.expect(200);
    let group = before.str_field("group_id");
    let native = NativeMember::join(kafka, group, &topic, "cooperative-sticky");
    eventually(DEADLINE, "the group has two members", async || {
        // These requests renew the sessions.
        for id in owned.values().flatten() {
            client.position(id).await.expect(200);
        }
        native.assigned_partitions().len() == 1
    })
    .await;

    MajorityLoss::Killed.begin(&cluster, left).await;
    wait_until_lease_ends(&client).await;
    eventually(
        DEADLINE,
        "the other member has all partitions",
        async || native.assigned_partitions().len() == 2,
    )
    .await;
    let other = client.describe(unasked).await.expect(200);
    for (group, count) in [(group, 1), (other.str_field("group_id"), 0)] {
        eventually(DEADLINE, "the groups have no members", async || {
            let members = kafka.members(group).await.unwrap();
            (members.len() == count).then_some(()).ok_or(members)
        })
        .await;
    }
    for id in [again, unasked] {
        let polled = client.consume(id, poll_body(500)).await;
        polled.expect_problem(503, "no_quorum");
        let position = client.request(Method::GET, &format!("/api/consumers/{id}/position"));
        let position = position.header("x-request-timeout-ms", 1_000);
        let position = client.send(position).await;
        position.expect_problem(503, "no_quorum");
    }
    // The client subscribes again, and has to wait.
    let subscribing = tokio::spawn({
        let same = json!({"consumer_id": again, "group_id": group, "session_timeout_ms": 10_000});
        let client = client.clone();
        let body = spec(&topic, &same);
        async move { client.subscribe(body).await }
    });
    assert_eq!(
        native.assigned_partitions().len(),
        2,
        "no member has joined again"
    );

    MajorityLoss::Killed.end(&cluster, left).await;
    subscribing.await.unwrap().expect(200);
    let now = client.describe(again).await.expect(200);
    assert!(now["created_at"].as_u64() > before["created_at"].as_u64());
    let gone = eventually(DEADLINE, "the session is gone", async || {
        let polled = client.consume(unasked, poll_body(0)).await;
        (polled.code() != Some("no_quorum")).then_some(polled)
    })
    .await;
    gone.expect_problem(404, "consumer_not_found");
    drop(native);
    let mut came = BTreeSet::new();
    while came.len() < 20 {
        let polled = client.consume(again, poll_body(20_000)).await.expect(200);
        came.extend(partition_offsets(polled.records()));
    }
    client.delete(again).await.expect(204);
}
