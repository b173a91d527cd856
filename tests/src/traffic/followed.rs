//! Simulates busy clients that keep their connections, so that their sessions follow them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{AllowedErrors, Traffic};
use crate::{SeededRng, TestCluster, TestKafka};

/// With this wait, a session gets about twice the requests that it needs to count as busy.
const POLL_TIMEOUT: Duration = Duration::from_millis(40);

/// How long the clients stay on their nodes before they try others. A session needs up to 40 s.
const ATTEMPT_TIME: Duration = Duration::from_secs(60);

/// A client leaves its node after a failure, and the leader may still be rebalancing.
const ATTEMPTS: usize = 4;

/// What a node logs when it begins such a handover.
const LOG_MESSAGE: &str = "the session follows its client";

/// A group of four busy members that each stay on one node until they are told to change it, or
/// until a request fails.
#[derive(Debug)]
pub struct FollowedTraffic(Traffic);

impl FollowedTraffic {
    /// Starts the group on a topic of its own.
    ///
    /// # Panics
    /// If the topic cannot be created.
    pub async fn start(cluster: &TestCluster, kafka: &TestKafka, rng: &mut SeededRng) -> Self {
        let traffic = Traffic::builder(cluster, kafka).keep_connections();
        Self(traffic.poll_timeout(POLL_TIMEOUT).start(rng).await)
    }

    /// Lets all members change to nodes that do not own their sessions. Returns when the first
    /// session has followed, so a fault that comes next can hit the handovers of the others.
    ///
    /// # Panics
    /// If no session follows in time.
    pub async fn change_nodes(&self, cluster: &TestCluster) {
        cluster.wait_until_all_ready().await;
        let handovers = || cluster.log_lines_with(LOG_MESSAGE).len();
        let earlier_handovers = handovers();
        let mut poll_rates = Vec::new();
        for _ in 0..ATTEMPTS {
            let earlier_polls = self.total_polls();
            let chosen = self.connect_to_other_nodes(cluster).await;
            let end = Instant::now() + ATTEMPT_TIME;
            while Instant::now() < end {
                self.0.wait_for_polls(10).await;
                let owners = all_owners(cluster).await;
                let has_arrived = chosen.iter().any(|(id, node)| owners.get(id) == Some(node));
                // The leader can move a session there too.
                if has_arrived && handovers() > earlier_handovers {
                    return;
                }
            }
            let polls_per_member = (self.total_polls() - earlier_polls) / self.0.ids.len();
            poll_rates.push(polls_per_member as u64 / ATTEMPT_TIME.as_secs());
        }
        panic!(
            "none of {:?} has followed its client. A session needs 10 requests a second for that, \
             and in the attempts each was polled about {poll_rates:?} times a second",
            self.0.ids
        );
    }

    fn total_polls(&self) -> usize {
        self.0.checker.poll_counts().values().sum()
    }

    /// Chooses the nodes with the fewest sessions, because full ones get no more. Returns the node
    /// of each session's client.
    async fn connect_to_other_nodes(&self, cluster: &TestCluster) -> BTreeMap<String, usize> {
        let owners = all_owners(cluster).await;
        let sessions_of = |node: &usize| owners.values().filter(|owner| *owner == node).count();
        let mut chosen = BTreeMap::new();
        for (id, entry_nodes) in self.0.ids.iter().zip(&self.0.entry_nodes) {
            let others = (0..cluster.nodes().len()).filter(|node| owners.get(id) != Some(node));
            let node = others.min_by_key(sessions_of);
            let node = node.expect("the cluster has several nodes");
            entry_nodes.connect_to(node);
            chosen.insert(id.clone(), node);
        }
        chosen
    }

    /// Ends the traffic and runs the checker, as [`Traffic::finish`] does.
    ///
    /// # Panics
    /// If new records are not delivered, or if the checker finds a violation.
    pub async fn finish(
        self,
        cluster: &TestCluster,
        kafka: &TestKafka,
        allowed_errors: &AllowedErrors,
    ) {
        self.0.wait_for_new_records().await;
        self.0.finish(cluster, kafka, allowed_errors).await;
    }
}

/// Returns the owners of all sessions from their list. A request for a single session would count
/// as one of its client, through another node.
async fn all_owners(cluster: &TestCluster) -> BTreeMap<String, usize> {
    let admin = cluster.node(0).admin();
    let listed = admin.list_sessions(&[("limit", "1000")]).await.expect(200);
    let sessions = listed["consumers"].as_array().into_iter().flatten();
    let owners = sessions.filter_map(|session| {
        let owner = cluster.node_number(session["owner"].as_str()?)?;
        Some((session["consumer_id"].as_str()?.to_owned(), owner))
    });
    owners.collect()
}
