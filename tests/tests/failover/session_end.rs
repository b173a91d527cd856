//! Tests sessions that are deleted or expire around the loss of an owner. No member may remain
//! and keep partitions from others.

use serde_json::json;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{TestCluster, TestKafka, eventually, unique};

use crate::failover::{DEADLINE, LEAVE_TIMEOUT, start_with_member_timeout};

/// Two sessions of one group, and the owner of the first one, which is a follower.
struct SessionPair {
    topic: String,
    group: String,
    first: String,
    second: String,
    owner: usize,
}

impl SessionPair {
    async fn subscribe(cluster: &TestCluster, kafka: &TestKafka, timeout_ms: u64) -> Self {
        let topic = unique("orders");
        let group = unique("group");
        kafka.create_topic(&topic, 4).await.unwrap();
        let leader = cluster.leader().await;
        let spec = |id: &str, timeout_ms: u64| {
            json!({"group_id": group, "topics": [topic], "consumer_id": id,
                   "session_timeout_ms": timeout_ms})
        };
        let owner = (leader + 1) % 3;
        let first = unique("first");
        let second = unique("second");
        // Each session is placed on the node that receives its subscribe, because all nodes have
        // the same number of sessions. The second one is on the leader, so that it is not lost with
        // the first.
        for (id, node, timeout_ms) in [(&first, owner, timeout_ms), (&second, leader, 600_000)] {
            let body = spec(id, timeout_ms);
            cluster.client(node).subscribe(body).await.expect(200);
            assert_eq!(cluster.owner(id).await, Some(node));
        }
        Self {
            topic,
            group,
            first,
            second,
            owner,
        }
    }

    /// Checks that the second session gets all partitions and keeps them after the fault.
    async fn check_first_is_gone(&self, cluster: &TestCluster, kafka: &TestKafka) {
        let entry = cluster.leader().await;
        let client = cluster.client(entry);
        let has_all = async || {
            let assignment = client.assignment(&self.second).await.expect(200);
            let partitions = assigned_partitions(&assignment, &self.topic).len();
            (partitions == 4).then_some(()).ok_or(partitions)
        };
        eventually(DEADLINE, "the second session has all partitions", has_all).await;
        cluster.network().heal();
        let formerly = cluster.client(self.owner);
        eventually(DEADLINE, "the former owner returns 404", async || {
            let seen = formerly.describe(&self.first).await.status();
            (seen == Some(404)).then_some(()).ok_or(seen)
        })
        .await;
        // For a moment, librdkafka may join again with the member of the deleted session.
        eventually(
            DEADLINE,
            "the second session is the only member",
            async || {
                let members = kafka.members(&self.group).await.unwrap();
                (members.len() == 1).then_some(()).ok_or(members)
            },
        )
        .await;
        eventually(DEADLINE, "the second session has all partitions", has_all).await;
        client.delete(&self.second).await.expect(204);
        eventually(LEAVE_TIMEOUT, "the group is empty", async || {
            let members = kafka.members(&self.group).await.unwrap();
            members.is_empty().then_some(()).ok_or(members)
        })
        .await;
    }
}

#[tokio::test]
async fn a_session_that_is_deleted_while_its_owner_is_cut_off_leaves_nobody_behind() {
    let kafka = TestKafka::shared().await;
    let cluster = start_with_member_timeout(kafka).await;
    let pair = SessionPair::subscribe(&cluster, kafka, 600_000).await;
    cluster.network().isolate(pair.owner);
    let leader = cluster.leader().await;
    cluster.client(leader).delete(&pair.first).await.expect(204);
    // The consumer at the former owner joins again by itself. It gives up when the node's lease has
    // ended, because the node cannot confirm any more that it owns the session.
    pair.check_first_is_gone(&cluster, kafka).await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_session_that_expires_while_its_owner_is_cut_off_leaves_nobody_behind() {
    let kafka = TestKafka::shared().await;
    let cluster = start_with_member_timeout(kafka).await;
    let pair = SessionPair::subscribe(&cluster, kafka, 4_000).await;
    cluster.network().isolate(pair.owner);
    let client = cluster.client(cluster.leader().await);
    eventually(DEADLINE, "the session has expired", async || {
        let seen = client.describe(&pair.first).await.status();
        (seen == Some(404)).then_some(()).ok_or(seen)
    })
    .await;
    pair.check_first_is_gone(&cluster, kafka).await;
}
