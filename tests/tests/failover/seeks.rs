//! Tests where sessions continue when an owner is lost around a seek, a commit, a rebalance, or
//! new partitions or topics.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::fault_proxy::Direction;
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{
    NativeMember, TestCluster, TestKafka, eventually, offsets_of, partition_offsets, unique,
};

use crate::failover::{DEADLINE, start_three};

/// A session that reads one topic with 100 records per partition.
struct SeekSession<'a> {
    cluster: &'a TestCluster,
    topic: String,
    group: String,
    id: String,
}

impl<'a> SeekSession<'a> {
    async fn subscribe(
        cluster: &'a TestCluster,
        kafka: &TestKafka,
        partitions: i32,
        options: Value,
    ) -> Self {
        let topic = unique("orders");
        let group = unique("group");
        kafka.create_topic(&topic, partitions).await.unwrap();
        let records = u64::try_from(partitions).unwrap() * 100;
        kafka.fill(&topic, records, 0).await.unwrap();
        let id = unique("session");
        let mut spec = json!({"group_id": group, "topics": [topic], "consumer_id": id,
                              "auto_offset_reset": "earliest"});
        for (name, value) in options.as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        cluster.client(0).subscribe(spec).await.expect(200);
        Self {
            cluster,
            topic,
            group,
            id,
        }
    }

    /// Polls once through any running node, and returns the partition and offset of each record.
    async fn read(&self, max: u64) -> Vec<(i32, i64)> {
        let (_, client) = self.cluster.entry_nodes().next_client();
        let body = json!({"max_records": max, "timeout_ms": 20_000});
        partition_offsets(client.consume(&self.id, body).await.expect(200).records())
    }

    async fn seek(&self, offset: i64) {
        let (_, client) = self.cluster.entry_nodes().next_client();
        let body = json!({"topic": self.topic, "partition": 0, "offset": offset});
        client.seek(&self.id, body).await.expect(200);
    }

    async fn commit(&self) {
        let (_, client) = self.cluster.entry_nodes().next_client();
        client.commit(&self.id, ()).await.expect(200);
    }

    async fn position(&self, partition: i32) -> Option<i64> {
        let (_, client) = self.cluster.entry_nodes().next_client();
        let position = client.position(&self.id).await.expect(200);
        offsets_of(&position, &self.topic).get(&partition).copied()
    }

    /// Kills the owner, and waits until the session has another one. Returns the former owner.
    async fn kill_owner(&self) -> usize {
        let owner = self.cluster.owner(&self.id).await.unwrap();
        self.cluster.kill(owner).await;
        self.cluster.wait_until_moved(&self.id, owner).await;
        owner
    }

    async fn delete(&self) {
        let (_, client) = self.cluster.entry_nodes().next_client();
        client.delete(&self.id).await.expect(204);
    }
}

#[tokio::test]
async fn a_batch_that_is_committed_at_the_next_owner_does_not_come_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let session = SeekSession::subscribe(&cluster, kafka, 1, json!({})).await;
    assert_eq!(session.read(30).await.last(), Some(&(0, 29)));
    let lost = session.kill_owner().await;
    let client = cluster.client((lost + 1) % 3);
    let commit = async |offset: i64| {
        let body = json!({"offsets": {&session.topic: {"0": offset}}});
        client.commit(&session.id, body).await.expect(200);
    };
    // An offset beyond the log must not become the position.
    commit(1_000).await;
    assert_eq!(session.position(0).await, Some(0));
    commit(10).await;
    assert_eq!(session.read(1).await, [(0, 10)]);

    commit(30).await;
    let other_topic = unique("payments");
    kafka.create_topic(&other_topic, 1).await.unwrap();
    let path = format!("/api/consumers/{}/subscription", session.id);
    let topics = json!({"topics": [session.topic, other_topic]});
    client.call(Method::PUT, &path, topics).await.expect(200);
    assert_eq!(session.read(1).await, [(0, 30)]);
    session.delete().await;
}

#[tokio::test]
async fn the_first_batch_after_a_seek_does_not_come_again_once_it_is_committed() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let session = SeekSession::subscribe(&cluster, kafka, 1, json!({})).await;
    assert_eq!(session.read(10).await.last(), Some(&(0, 9)));
    session.seek(5).await;
    assert_eq!(session.read(20).await.last(), Some(&(0, 24)));
    let lost = session.kill_owner().await;
    let client = cluster.client((lost + 1) % 3);

    // The first commit may have been sent before the seek.
    for (offset, position) in [(10, 5), (25, 25)] {
        let body = json!({"offsets": {&session.topic: {"0": offset}}});
        client.commit(&session.id, body).await.expect(200);
        assert_eq!(session.position(0).await, Some(position));
    }
    session.delete().await;
}

#[tokio::test]
async fn a_session_that_is_assigned_while_its_owner_is_frozen_can_commit() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let session = SeekSession::subscribe(&cluster, kafka, 1, json!({})).await;
    let owner = cluster.owner(&session.id).await.unwrap();
    let client = cluster.client((owner + 1) % 3);
    let before = client.assignment(&session.id).await.expect(200);
    cluster.freeze(owner);
    let assignment = json!({"topics": {&session.topic: [0]}});
    let assigned = eventually(DEADLINE, "the next owner assigns", async || {
        let result = client.assign(&session.id, &assignment).await;
        (result.status() == Some(200)).then(|| result.response())
    })
    .await;
    assert!(assigned["generation"].as_i64() > before["generation"].as_i64());

    cluster.unfreeze(owner);
    cluster.node(owner).wait_for_log("declared dead").await;
    cluster.wait_until_ready(owner).await;
    let commit = json!({"offsets": {&session.topic: {"0": 5}}});
    client.commit(&session.id, commit).await.expect(200);
    assert!(kafka.members(&session.group).await.unwrap().is_empty());
    session.delete().await;
}

#[tokio::test]
async fn a_seek_outlives_the_owner_that_did_it() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    for (target, auto_commit) in [(20, false), (80, false), (20, true), (80, true)] {
        let options = json!({"auto_commit": auto_commit, "auto_commit_interval_ms": 100});
        let session = SeekSession::subscribe(&cluster, kafka, 1, options).await;
        assert_eq!(session.read(30).await[0], (0, 0));
        if !auto_commit {
            session.commit().await;
        }
        // This poll acknowledges the first response, so an automatic commit is pending or already
        // sent.
        assert_eq!(session.read(30).await[0], (0, 30));
        session.seek(target).await;
        let lost = session.kill_owner().await;
        assert_eq!(session.position(0).await, Some(target));
        assert_eq!(session.read(5).await[0], (0, target));
        // After a commit, the committed offset is valid instead of the seek.
        session.commit().await;
        cluster.restart(lost).await;
        let lost = session.kill_owner().await;
        assert_eq!(session.read(5).await[0], (0, target + 5));
        session.delete().await;
        cluster.restart(lost).await;
    }
}

/// Kafka has the automatic commit, but its response is delayed when the client seeks. The owner
/// waits for this response, and the next owner starts at the sought offset.
#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_seek_that_meets_an_automatic_commit_on_its_way_outlives_the_owner_too() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let cluster = TestCluster::builder(&kafka.proxied_bootstrap())
        .start()
        .await;
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": 100});
    let session = SeekSession::subscribe(&cluster, &kafka, 1, options).await;
    assert_eq!(session.read(30).await[0], (0, 0));
    let way = kafka.brokers()[0].proxy().unwrap();
    way.delay(Direction::ToClient, Duration::from_secs(2));
    // This poll acknowledges the first response.
    assert_eq!(session.read(30).await[0], (0, 30));
    let committed = eventually(DEADLINE, "Kafka has the commit", async || {
        let committed = kafka.committed(&session.group, &session.topic).await;
        committed.unwrap().get(&0).copied()
    });
    assert_eq!(committed.await, 30);
    session.seek(10).await;
    way.heal().await;
    session.kill_owner().await;
    assert_eq!(session.position(0).await, Some(10));
    assert_eq!(session.read(5).await[0], (0, 10));
    session.delete().await;
}

/// Another member had the partition and has committed. So the earlier seek is no longer valid.
#[tokio::test]
async fn a_seek_does_not_outlive_the_commit_of_another_member() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    // The range strategy sorts members by their ids. The first one gets the only partition.
    let range = json!({"assignment_strategy": "range"});
    let session = SeekSession::subscribe(&cluster, kafka, 1, range).await;
    session.read(30).await;
    session.commit().await;
    session.seek(80).await;
    let earlier = unique("a");
    assert!(earlier < session.id);
    let other = json!({"group_id": session.group, "topics": [session.topic],
                       "consumer_id": earlier, "assignment_strategy": "range"});
    cluster.client(1).subscribe(other).await.expect(200);
    wait_until_assigned(&session, &earlier).await;
    let body = json!({"max_records": 10, "timeout_ms": 20_000});
    let came = cluster.client(1).consume(&earlier, body).await.expect(200);
    assert_eq!(
        partition_offsets(came.records())[0],
        (0, 30),
        "a seek applies only to its own session"
    );
    cluster.client(1).commit(&earlier, ()).await.expect(200);
    cluster.client(1).delete(&earlier).await.expect(204);
    wait_until_assigned(&session, &session.id).await;
    session.kill_owner().await;
    assert_eq!(session.read(5).await[0], (0, 40));
    session.delete().await;
}

/// Waits until a session has the only partition.
async fn wait_until_assigned(session: &SeekSession<'_>, id: &str) {
    let client = session.cluster.client(1);
    let reason = format!("{id} has the partition");
    eventually(DEADLINE, &reason, async || {
        let assignment = client.assignment(id).await.expect(200);
        assigned_partitions(&assignment, &session.topic).len() == 1
    })
    .await;
}

#[tokio::test]
async fn with_latest_nothing_is_missed_when_the_owner_is_lost_before_the_first_poll() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let latest = json!({"auto_offset_reset": "latest"});
    let session = SeekSession::subscribe(&cluster, kafka, 1, latest).await;
    let record = |n: i32| TestRecord::value(n.to_string()).partition(0);
    kafka
        .produce(&session.topic, (0..10).map(record))
        .await
        .unwrap();
    session.kill_owner().await;
    kafka
        .produce(&session.topic, (10..20).map(record))
        .await
        .unwrap();
    let mut came = Vec::new();
    while came.len() < 20 {
        came.extend(session.read(100).await);
    }
    let expected: Vec<(i32, i64)> = (100..120).map(|offset| (0, offset)).collect();
    assert_eq!(came, expected);
    session.delete().await;
}

/// The next owner joins as the same member, so there is no rebalance. It must find the new
/// partitions by itself.
#[tokio::test]
async fn partitions_that_were_added_before_the_owner_was_lost_are_read_from_their_beginning() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    for reset in ["earliest", "latest"] {
        let options = json!({"auto_offset_reset": reset});
        let session = SeekSession::subscribe(&cluster, kafka, 2, options).await;
        kafka.add_partitions(&session.topic, 4).await.unwrap();
        // The existing producer does not know the new partitions yet.
        let anew = TestKafka::connect(kafka.bootstrap()).await.unwrap();
        for partition in [2, 3] {
            let record = |n: i32| TestRecord::value(n.to_string()).partition(partition);
            let written = anew.produce(&session.topic, (0..10).map(record)).await;
            written.unwrap();
        }
        let lost = session.kill_owner().await;
        let mut came = Vec::new();
        eventually(DEADLINE, "the new partitions are read", async || {
            came.extend(session.read(1_000).await);
            let new = came.iter().filter(|(partition, _)| *partition >= 2);
            (new.count() >= 20).then_some(()).ok_or(came.len())
        })
        .await;
        for partition in [2, 3] {
            let offsets = came.iter().filter(|(p, _)| *p == partition);
            let offsets: Vec<i64> = offsets.map(|(_, offset)| *offset).collect();
            assert_eq!(offsets, (0..10).collect::<Vec<i64>>());
        }
        session.delete().await;
        cluster.restart(lost).await;
    }
}

#[tokio::test]
async fn a_partition_gets_a_member_if_the_owner_dies_between_two_rounds_of_a_rebalance() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let cluster = TestCluster::builder(&proxy.bootstrap()).start().await;
    // The session does not lead the group. Kafka would rebalance at any join of the leader.
    let group = unique("group");
    let other_topic = unique("other");
    kafka.create_topic(&other_topic, 1).await.unwrap();
    let leader = NativeMember::join(kafka, &group, &other_topic, "cooperative-sticky");
    let has_partition = |member: &NativeMember| member.assigned_partitions().len() == 1;
    eventually(DEADLINE, "the group has a leader", async || {
        has_partition(&leader)
    })
    .await;
    let session = SeekSession::subscribe(&cluster, kafka, 2, json!({"group_id": group})).await;

    let first_round = proxy.hold_request(ApiKey::SyncGroup, &session.id);
    let newcomer = NativeMember::join(kafka, &group, &session.topic, "cooperative-sticky");
    first_round.wait_until_held().await;
    let second_round = proxy.hold_request(ApiKey::JoinGroup, &session.id);
    first_round.deliver().await;
    second_round.wait_until_held().await;
    session.kill_owner().await;

    eventually(DEADLINE, "the new member has a partition", async || {
        has_partition(&newcomer)
    })
    .await;
}

#[tokio::test]
async fn a_new_topic_is_read_if_the_owner_dies_before_the_group_has_heard_of_it() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let cluster = TestCluster::builder(&proxy.bootstrap()).start().await;
    let session = SeekSession::subscribe(&cluster, kafka, 1, json!({})).await;
    let replacement = unique("replacement");
    kafka.create_topic(&replacement, 1).await.unwrap();

    let join = proxy.hold_request(ApiKey::JoinGroup, &replacement);
    let path = format!("/api/consumers/{}/subscription", session.id);
    let topics = json!({"topics": [replacement]});
    let client = cluster.client(0);
    tokio::select! {
        changed = client.call(Method::PUT, &path, topics) => panic!("no join: {changed:?}"),
        () = join.wait_until_held() => {}
    }
    let lost = session.kill_owner().await;

    let client = cluster.client((lost + 1) % 3);
    eventually(DEADLINE, "the session has the new topic", async || {
        let described = client.describe(&session.id).await;
        described.status() == Some(200)
            && described.expect(200)["assignment"] == json!({&replacement: [0]})
    })
    .await;
}
