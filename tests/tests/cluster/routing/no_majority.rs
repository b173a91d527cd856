//! Tests a node without a reachable majority: the registry cannot change, but requests that need no
//! change succeed.

use std::time::Duration;

use futures::future::join_all;
use rdkafka::consumer::{BaseConsumer, Consumer};
use reqwest::Method;
use serde_json::json;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{
    ApiClient, NativeMember, TestCluster, TestKafka, eventually, offsets_of, partition_offsets,
    unique,
};

use crate::cluster::routing::{
    DEADLINE, create_session_at, create_topic, poll_body, spec, start_three,
};

/// Selects how a node loses its Raft majority.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MajorityLoss {
    /// The other nodes are killed.
    Killed,
    /// No node reaches another one.
    CutOff,
}

impl MajorityLoss {
    /// Kills or isolates the two other nodes, so that the node `left` has no majority.
    pub(crate) async fn begin(self, cluster: &TestCluster, left: usize) {
        for other in (0..3).filter(|node| *node != left) {
            match self {
                Self::Killed => cluster.kill(other).await,
                Self::CutOff => cluster.network().isolate(other),
            }
        }
    }

    /// Brings the other nodes back, and waits until the node `left` has a majority and a lease
    /// again.
    pub(crate) async fn end(self, cluster: &TestCluster, left: usize) {
        cluster.network().heal();
        if matches!(self, Self::Killed) {
            for other in (0..3).filter(|node| *node != left) {
                cluster.restart(other).await;
            }
        }
        let client = cluster.client(left);
        eventually(DEADLINE, "the node has a majority again", async || {
            let unknown = client.describe(&unique("unknown")).await;
            unknown.status() == Some(404) && has_lease(&client).await
        })
        .await;
    }
}

pub(crate) async fn has_lease(client: &ApiClient) -> bool {
    let ready = client.call(Method::GET, "/readyz", ()).await;
    ready.expect(200)["lease"] == "ok"
}

pub(crate) async fn wait_until_lease_ends(client: &ApiClient) {
    eventually(DEADLINE, "the lease has ended", async || {
        !has_lease(client).await
    })
    .await;
}

/// Sends requests that need a majority, and requests that need none, to the only remaining node.
async fn check_nothing_is_decided(loss: MajorityLoss, leader_is_left: bool) {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 30).await;
    let leader = cluster.leader().await;
    let is_wanted = |at| (at == leader) == leader_is_left;
    let spec_of = || spec(&topic, &json!({}));
    let (id, left) = create_session_at(&cluster, leader, spec_of, is_wanted).await;
    let client = cluster.client(left);
    let read = async |expected: i64| {
        let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
        let places = partition_offsets(polled.records());
        assert_eq!((places[0], places.len()), ((0, expected), 10));
        client.commit(&id, ()).await.expect(200);
    };
    read(0).await;
    let before = client.describe(&id).await.expect(200);
    loss.begin(&cluster, left).await;
    // For a moment, a leader still relies on its last confirmation by a majority.
    eventually(DEADLINE, "the confirmation has expired", async || {
        let unknown = client.request(Method::GET, "/api/consumers/unknown");
        let unknown = unknown.header("x-request-timeout-ms", 300);
        client.send(unknown).await.status() != Some(404)
    })
    .await;

    let seek = json!({"topic": topic, "partition": 0, "offset": 3});
    let assign = json!({"topics": {&topic: [0]}});
    let newcomer = unique("newcomer");
    let newcomer = spec(&topic, &json!({"consumer_id": newcomer}));
    // First while the node still has its lease, then when the lease has ended.
    for offset in [10, 20] {
        let (sought, assigned, unknown) = tokio::join!(
            client.seek(&id, &seek),
            client.assign(&id, &assign),
            client.position(newcomer["consumer_id"].as_str().unwrap()),
        );
        sought.expect_problem(503, "no_quorum");
        assigned.expect_problem(503, "no_quorum");
        unknown.expect_problem(503, "no_quorum");
        client.delete(&id).await.expect_problem(503, "no_quorum");
        let subscribed = client.subscribe(&newcomer).await;
        subscribed.expect_problem(503, "no_quorum");
        read(offset).await;
        let position = client.position(&id).await.expect(200);
        assert_eq!(position["offsets"][&topic]["0"], offset + 10);
        let now = client.describe(&id).await.expect(200);
        for member in [
            "mode",
            "state",
            "owner",
            "epoch",
            "generation",
            "assignment",
        ] {
            assert_eq!(now[member], before[member], "{member} has not changed");
        }
        wait_until_lease_ends(&client).await;
    }
    let group = newcomer["group_id"].as_str().unwrap();
    assert!(kafka.members(group).await.unwrap().is_empty());

    let admin = cluster.node(left).admin();
    let drained = admin.post_node_action("sluice-0", "drain").await;
    drained.expect_problem(503, "no_quorum");
    loss.end(&cluster, left).await;
    let unknown = newcomer["consumer_id"].as_str().unwrap();
    let unknown = client.position(unknown).await;
    unknown.expect_problem(404, "consumer_not_found");
    let now = client.describe(&id).await.expect(200);
    assert_eq!(now["epoch"], before["epoch"], "the session is unchanged");
    client.seek(&id, &seek).await.expect(200);
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(partition_offsets(polled.records())[0], (0, 3));
    client.assign(&id, &assign).await.expect(200);
    let now = client.describe(&id).await.expect(200);
    assert_eq!(now["mode"], "assigned");
    client.subscribe(&newcomer).await.expect(200);
    client.delete(&id).await.expect(204);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_leader_that_is_cut_off_decides_nothing_and_its_sessions_go_on() {
    check_nothing_is_decided(MajorityLoss::CutOff, true).await;
}

#[tokio::test]
async fn a_node_that_is_left_alone_decides_nothing_and_its_sessions_go_on() {
    check_nothing_is_decided(MajorityLoss::Killed, false).await;
}

/// The member stays the same, so the registry need not confirm the owner.
#[tokio::test]
#[ignore = "waits for long timeouts: make soak"]
async fn a_session_goes_on_through_a_rebalance_without_a_majority() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    let spec = || spec(&topic, &json!({}));
    let (id, left) = create_session_at(&cluster, 0, spec, |_| true).await;
    let client = cluster.client(left);
    let group = client.describe(&id).await.expect(200);
    let group = group.str_field("group_id");
    MajorityLoss::Killed.begin(&cluster, left).await;
    wait_until_lease_ends(&client).await;
    let holds = async |partitions: usize| {
        let reason = format!("the session has {partitions} partitions");
        eventually(DEADLINE, &reason, async || {
            let assignment = client.assignment(&id).await.expect(200);
            let assigned = assigned_partitions(&assignment, &topic);
            (assigned.len() == partitions).then_some(()).ok_or(assigned)
        })
        .await;
    };
    let mut written = 0;
    let mut reads_on = async || {
        kafka.fill(&topic, 20, 0).await.unwrap();
        written += 20;
        eventually(DEADLINE, "all records come and are committed", async || {
            client.consume(&id, poll_body(1_000)).await.expect(200);
            client.commit(&id, ()).await.expect(200);
            let position = client.position(&id).await.expect(200);
            let read: i64 = offsets_of(&position, &topic).values().sum();
            (read == written).then_some(()).ok_or(read)
        })
        .await;
    };
    holds(2).await;
    reads_on().await;
    let native = NativeMember::join(kafka, group, &topic, "cooperative-sticky");
    holds(1).await;
    client.consume(&id, poll_body(0)).await.expect(200);
    drop(native);
    holds(2).await;
    reads_on().await;
    MajorityLoss::Killed.end(&cluster, left).await;
    client.delete(&id).await.expect(204);
}

/// Another member has fenced the session. The session joins again only when the registry can
/// confirm the owner. It is not served before that.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_session_that_was_fenced_waits_for_a_majority() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 20).await;
    let spec = || spec(&topic, &json!({}));
    let (id, left) = create_session_at(&cluster, 0, spec, |_| true).await;
    let client = cluster.client(left);
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(polled.records().len(), 10);
    client.commit(&id, ()).await.expect(200);
    let before = client.describe(&id).await.expect(200);
    MajorityLoss::CutOff.begin(&cluster, left).await;
    wait_until_lease_ends(&client).await;
    let other_member: BaseConsumer = kafka
        .client_config()
        .set("group.id", before.str_field("group_id"))
        .set("group.instance.id", &id)
        .set("partition.assignment.strategy", "cooperative-sticky")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    other_member.subscribe(&[&topic]).unwrap();
    eventually(DEADLINE, "the other member has its partition", async || {
        other_member.poll(Duration::ZERO);
        other_member
            .assignment()
            .is_ok_and(|held| held.count() == 1)
    })
    .await;
    // The session may continue to read until it notices that it was fenced.
    wait_until_not_served(&client, &id).await;
    let position = client.request(Method::GET, &format!("/api/consumers/{id}/position"));
    let position = position.header("x-request-timeout-ms", 1_000);
    let position = client.send(position).await;
    position.expect_problem(503, "no_quorum");
    drop(other_member);
    wait_until_not_served(&client, &id).await;

    MajorityLoss::CutOff.end(&cluster, left).await;
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(
        partition_offsets(polled.records())[0],
        (0, 10),
        "committed records do not come again"
    );
    let now = client.describe(&id).await.expect(200);
    assert!(now["epoch"].as_u64() > before["epoch"].as_u64());
    client.delete(&id).await.expect(204);
}

/// The group has removed the member while its node was frozen, and librdkafka would join again by
/// itself. Meanwhile, another node could have become the owner.
#[tokio::test]
async fn a_session_whose_member_had_to_join_again_waits_for_a_majority() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap())
        .env("SLUICE_KAFKA__PROPERTIES__SESSION_TIMEOUT_MS", 6_000)
        .start()
        .await;
    let topic = create_topic(kafka, 20).await;
    let spec = || spec(&topic, &json!({}));
    let (id, left) = create_session_at(&cluster, 0, spec, |_| true).await;
    let client = cluster.client(left);
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(polled.records().len(), 10);
    client.commit(&id, ()).await.expect(200);
    let before = client.describe(&id).await.expect(200);
    let group = before.str_field("group_id");
    let members = async || kafka.members(group).await.unwrap();
    MajorityLoss::CutOff.begin(&cluster, left).await;
    cluster.freeze(left);
    eventually(DEADLINE, "Kafka has removed the member", async || {
        members().await.is_empty()
    })
    .await;
    cluster.unfreeze(left);
    wait_until_not_served(&client, &id).await;
    assert!(members().await.is_empty(), "it has joined without a lease");

    MajorityLoss::CutOff.end(&cluster, left).await;
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(
        partition_offsets(polled.records())[0],
        (0, 10),
        "committed records do not come again"
    );
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn subscribes_that_wait_for_their_turn_do_not_report_a_lost_majority_as_overload() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 1).await;
    let client = cluster.client(0);
    MajorityLoss::Killed.begin(&cluster, 0).await;
    let subscribe = |_| {
        let request = client.request(Method::POST, "/api/consumers/subscribe");
        let request = request.header("x-request-timeout-ms", 15_000);
        client.send(request.json(&spec(&topic, &json!({}))))
    };
    for subscribed in join_all((0..40).map(subscribe)).await {
        subscribed.expect(503);
    }
}

/// Without a majority, there can be no new owner.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_session_of_a_node_that_is_gone_waits_for_a_majority() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 10).await;
    let spec = || spec(&topic, &json!({}));
    let (id, owner) = create_session_at(&cluster, 0, spec, |_| true).await;
    let left = (owner + 1) % 3;
    let client = cluster.client(left);
    // After this, the replica of that node has the session.
    client.describe(&id).await.expect(200);
    MajorityLoss::Killed.begin(&cluster, left).await;
    wait_until_lease_ends(&client).await;
    let polled = client.consume(&id, poll_body(500)).await.expect(200);
    assert!(polled.records().is_empty());
    let described = client.describe(&id).await.expect(200);
    assert_eq!(described["state"], "moving");
    let position = client.request(Method::GET, &format!("/api/consumers/{id}/position"));
    let position = position.header("x-request-timeout-ms", 1_000);
    let position = client.send(position).await;
    position.expect_problem(503, "owner_unavailable");
    client.delete(&id).await.expect_problem(503, "no_quorum");
    let polling = tokio::spawn({
        let client = client.clone();
        let id = id.clone();
        async move { client.consume(&id, poll_body(60_000)).await }
    });

    MajorityLoss::Killed.end(&cluster, left).await;
    let polled = polling.await.unwrap().expect(200);
    assert_eq!(partition_offsets(polled.records())[0], (0, 0));
    client.delete(&id).await.expect(204);
}

/// Waits until polls of a session are refused because there is no majority, and checks that this
/// does not change.
async fn wait_until_not_served(client: &ApiClient, id: &str) {
    eventually(DEADLINE, "the session is not served", async || {
        let polled = client.consume(id, poll_body(200)).await;
        (polled.code() == Some("no_quorum"))
            .then_some(())
            .ok_or(polled)
    })
    .await;
    for timeout_ms in [0, 500, 2_000] {
        let polled = client.consume(id, poll_body(timeout_ms)).await;
        polled.expect_problem(503, "no_quorum");
    }
}
