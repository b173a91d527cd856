//! Tests sessions that survive failures. Clients read and commit while nodes, the network or
//! Kafka fail, and a checker verifies what they have seen. Each kind of fault has a test here, and
//! `crates/cluster/tests/simulation/` tries their combinations.
//!
//! ```text
//! killed_nodes.rs     nodes are killed
//! frozen_nodes.rs     nodes are frozen, and continue when others have taken over
//! frozen_takeover.rs  a next owner is frozen before it has joined the groups
//! network_faults.rs   one node does not reach Kafka for a short time
//! excluded_nodes.rs   one node does not reach Kafka for long
//! lagging_nodes.rs    one node does not get the entries of the Raft log
//! broker_loss.rs      a broker fails while sessions get new owners
//! fenced_broker.rs    a broker is cut off from the controller, but not from its clients
//! kafka_down/         what clients see while Kafka is unavailable
//! draining_nodes.rs   nodes drain
//! scaling.rs          several nodes join or leave at a time
//! volumes.rs          volumes are full or outdated
//! seeks.rs            seeks, commits and new partitions around the loss of an owner
//! session_end.rs      sessions are deleted or expire around the loss of an owner
//! client_churn.rs     clients subscribe and delete sessions all the time
//! topic_churn.rs      topics, partitions and members come and go while nodes are killed
//! overload/           nodes get more requests than they can serve
//! random_faults/      random faults
//! ```

mod broker_loss;
mod client_churn;
mod draining_nodes;
mod excluded_nodes;
mod fenced_broker;
mod frozen_nodes;
mod frozen_takeover;
mod kafka_down;
mod killed_nodes;
mod lagging_nodes;
mod network_faults;
mod overload;
mod random_faults;
mod scaling;
mod seeks;
mod session_end;
mod topic_churn;
mod volumes;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use sluice_tests::{ApiResponse, SeededRng, TestCluster, TestKafka, Traffic, eventually};

pub(crate) use random_faults::fault_duration;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The silence after which Kafka removes a member of [`start_with_member_timeout`]. It is shorter
/// than [`DEADLINE`], because a process that was frozen may join once more when it continues, and
/// may be removed before it can leave.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(45);

/// The time that a member may take to leave its group. Normally it takes far less. It is shorter
/// than the rest of [`MEMBER_TIMEOUT`] when the owner of the member is declared dead.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

async fn start_three(kafka: &TestKafka) -> TestCluster {
    TestCluster::builder(kafka.bootstrap()).start().await
}

/// Starts three nodes whose members Kafka removes late. So a member that has not left by itself
/// still exists after [`LEAVE_TIMEOUT`].
async fn start_with_member_timeout(kafka: &TestKafka) -> TestCluster {
    let timeout = "SLUICE_KAFKA__CONSUMER__SESSION_TIMEOUT_MS";
    let cluster = TestCluster::builder(kafka.bootstrap());
    let cluster = cluster.env(timeout, MEMBER_TIMEOUT.as_millis());
    cluster.start().await
}

/// Starts traffic with this number of members, half of them with cursors, and one partition for
/// each. Returns when all partitions are read.
async fn start_traffic(
    members: usize,
    cluster: &TestCluster,
    kafka: &TestKafka,
    rng: &mut SeededRng,
) -> Traffic {
    let partitions = i32::try_from(members).unwrap();
    let traffic = Traffic::builder(cluster, kafka).partitions(partitions);
    let traffic = traffic.members(members.div_ceil(2), members / 2);
    let traffic = traffic.start(rng).await;
    traffic.wait_for_new_records().await;
    traffic
}

async fn cluster_status(cluster: &TestCluster, node: usize) -> ApiResponse {
    let admin = cluster.node(node).admin();
    let shown = admin.call(Method::GET, "/api/cluster", ()).await;
    shown.expect(200)
}

/// Waits until there are this number of voters and all of them run.
pub(crate) async fn wait_for_voters(cluster: &TestCluster, count: usize) {
    let leader = cluster.leader().await;
    let reason = format!("{count} nodes are voters");
    eventually(DEADLINE, &reason, async || {
        let shown = cluster_status(cluster, leader).await;
        let nodes = shown["nodes"].as_array().unwrap();
        let votes = |node: &&Value| matches!(node["role"].as_str(), Some("leader" | "voter"));
        let voters: Vec<_> = nodes.iter().filter(votes).collect();
        let is_live = |node: &&Value| matches!(node["state"].as_str(), Some("alive" | "busy"));
        let all_live = voters.iter().all(is_live);
        let is_so = voters.len() == count && all_live;
        is_so.then_some(()).ok_or(shown.json)
    })
    .await;
}

async fn follower_with_sessions(
    cluster: &TestCluster,
    traffic: &Traffic,
    rng: &mut SeededRng,
) -> usize {
    let leader = cluster.leader().await;
    let mut owners = traffic.owners(cluster).await;
    owners.retain(|owner| *owner != leader);
    *rng.choose(&owners)
}
