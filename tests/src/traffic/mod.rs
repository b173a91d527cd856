//! Simulates clients that read and commit while nodes fail, and a producer that writes the records.
//!
//! ```text
//!   producer ── records ─▶ Kafka ◀── nodes ◀── requests ── members, each through the next node
//!                                                             │ what they see
//!                                                             ▼
//!                                                           checker
//! ```
//! [`Traffic::finish`] waits until all records are delivered, and runs the checker.

mod allowed_errors;
mod builder;
mod followed;
mod member;
mod producer;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::checker::{AllowedResponses, Contract, HistoryChecker, OffsetsByPartition};
use crate::{EntryNodes, SeededRng, TestCluster, TestKafka, eventually, unique};

pub use allowed_errors::AllowedErrors;
pub use builder::TrafficBuilder;
pub use followed::FollowedTraffic;
pub(crate) use member::MAX_RECORDS;
pub use member::{CommitPolicy, TrafficMember};
pub(crate) use producer::Producer;

/// The longest time until all records are delivered. Normally it takes far less.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// How much later than its deadline a response may arrive on a busy machine.
const RESPONSE_TOLERANCE: Duration = Duration::from_secs(4);

/// A former owner learns from its next heartbeat that it was fenced. This is several heartbeat
/// intervals.
const FENCING_TIME: Duration = Duration::from_secs(10);

/// Selects whether the group members of a test poll, pause or finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberMode {
    Read,
    /// Send no requests.
    Paused,
    /// Poll and commit a last time.
    Finish,
}

/// Runs a member until its mode is `Finish`.
async fn run_member(
    mut member: TrafficMember,
    mut mode: watch::Receiver<MemberMode>,
) -> TrafficMember {
    loop {
        let current_mode = *mode.borrow_and_update();
        match current_mode {
            MemberMode::Read => member.poll_and_commit().await,
            MemberMode::Paused => {
                if mode.changed().await.is_err() {
                    return member;
                }
            }
            MemberMode::Finish => {
                member.finish().await;
                return member;
            }
        }
    }
}

/// Runs a group of members that read a topic while records are written to it.
#[derive(Debug)]
pub struct Traffic {
    members: Vec<JoinHandle<TrafficMember>>,
    ids: Vec<String>,
    /// The nodes of each member, in the order of `ids`.
    entry_nodes: Vec<EntryNodes>,
    producer: Arc<Producer>,
    mode: watch::Sender<MemberMode>,
    checker: HistoryChecker,
    topic: String,
    group: String,
    auto_commit: bool,
}

impl Traffic {
    /// Returns a builder for traffic with four partitions and four members, two of them with
    /// cursors.
    pub fn builder<'a>(cluster: &'a TestCluster, kafka: &'a TestKafka) -> TrafficBuilder<'a> {
        TrafficBuilder::new(cluster, kafka)
    }

    pub fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns the id of the consumer group.
    pub fn group(&self) -> &str {
        &self.group
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub fn checker(&self) -> &HistoryChecker {
        &self.checker
    }

    /// Returns the owner of each session. Sessions without a known owner are left out.
    pub async fn owners(&self, cluster: &TestCluster) -> Vec<usize> {
        let owners = join_all(self.ids.iter().map(|id| cluster.owner(id))).await;
        owners.into_iter().flatten().collect()
    }

    pub async fn sessions_owned_by(&self, cluster: &TestCluster, node: usize) -> Vec<String> {
        let owners = join_all(self.ids.iter().map(|id| cluster.owner(id))).await;
        let pairs = self.ids.iter().zip(owners);
        let owned = pairs.filter(|(_, owner)| *owner == Some(node));
        owned.map(|(id, _)| id.clone()).collect()
    }

    /// Waits until records that are written from now on have been delivered from every partition.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn wait_for_new_records(&self) {
        let before = self.producer.written();
        let more = before.into_iter().map(|(p, written)| (p, written + 3));
        self.assert_delivered(&more.collect(), "new records are delivered")
            .await;
    }

    /// Waits until each session has answered this number of further polls.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn wait_for_polls(&self, more: usize) {
        let before = self.checker.poll_counts();
        let reason = format!("each session answers {more} more polls");
        eventually(DELIVERY_TIMEOUT, &reason, async || {
            let now = self.checker.poll_counts();
            let behind = self.ids.iter().find(|id| {
                let of = |polls: &std::collections::BTreeMap<String, usize>| {
                    polls.get(*id).copied().unwrap_or(0)
                };
                of(&now) < of(&before) + more
            });
            behind.map_or(Ok(()), Err)
        })
        .await;
    }

    /// Checks that no confirmed commit is missing in Kafka.
    ///
    /// # Panics
    /// If an offset in Kafka is lower than the confirmed one.
    pub async fn check_commits(&self, kafka: &TestKafka) {
        let responded = self.checker.committed_offsets();
        let in_kafka = eventually(
            DELIVERY_TIMEOUT,
            "Kafka returns the committed offsets",
            async || kafka.committed(&self.group, &self.topic).await,
        );
        let held = in_kafka.await;
        let is_less =
            |(partition, offset): &(&i32, &i64)| held.get(partition).unwrap_or(&0) < offset;
        let lost = responded.iter().find(is_less);
        assert!(
            lost.is_none(),
            "{lost:?} was confirmed as committed, Kafka has {held:?}"
        );
    }

    /// Waits until Kafka must have fenced every former owner, and returns that time of the history.
    /// From now on, all nodes must reach each other and Kafka.
    pub async fn wait_for_fencing(&self) -> Duration {
        let end = self.checker.now() + FENCING_TIME;
        while self.checker.now() < end {
            self.checker.wait_for_event().await;
        }
        end
    }

    /// Ends the traffic: waits until all records are delivered and every session responds, deletes
    /// the sessions, and runs the checker. All nodes must be healthy again.
    ///
    /// # Panics
    /// If one of these steps fails, or if the checker finds a violation.
    pub async fn finish(
        self,
        cluster: &TestCluster,
        kafka: &TestKafka,
        allowed_errors: &AllowedErrors,
    ) {
        let contract = self.build_contract(cluster, allowed_errors);
        self.producer.stop().await;
        let ends = kafka.end_offsets(&self.topic).await;
        let ends = ends.expect("Kafka responds");
        let delivery = wait_for_delivery(&self.checker, &ends).await;
        if delivery.is_err() {
            let text = self.checker.report_violations(&contract, &ends, &ends);
            panic!(
                "not all records were delivered: {delivery:?} of {ends:?}\n{}",
                text.unwrap_or_default()
            );
        }
        self.mode.send_replace(MemberMode::Finish);
        let ended = tokio::time::timeout(DELIVERY_TIMEOUT, join_all(self.members)).await;
        let ended = match ended {
            Ok(ended) => ended,
            Err(_) => {
                let text = self.checker.report_violations(&contract, &ends, &ends);
                panic!("a session does not answer\n{}", text.unwrap_or_default());
            }
        };
        let members = ended
            .into_iter()
            .map(|m| m.expect("a member does not panic"));
        let mut members: Vec<TrafficMember> = members.collect();
        join_all(members.iter_mut().map(TrafficMember::delete)).await;
        let group = &self.group;
        eventually(DELIVERY_TIMEOUT, "the group has no members", async || {
            let left = kafka.members(group).await.expect("Kafka responds");
            if left.is_empty() { Ok(()) } else { Err(left) }
        })
        .await;
        let committed = kafka.committed(group, &self.topic).await;
        let committed = committed.expect("Kafka responds");
        // A long history takes seconds to check. On the test's thread, that time would count as
        // response time for the open requests of other groups.
        let check = move || self.checker.report_violations(&contract, &ends, &committed);
        let text = tokio::task::spawn_blocking(check).await;
        let text = text.expect("the checker does not panic");
        assert!(text.is_none(), "{}", text.unwrap_or_default());
    }

    /// Lets a further member join the group, read a little and leave, again and again until
    /// `is_done`.
    pub async fn visit_until(
        &self,
        cluster: &TestCluster,
        rng: &mut SeededRng,
        is_done: impl Fn() -> bool,
    ) {
        let spec = json!({"group_id": self.group, "topics": [self.topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        while !is_done() {
            let nodes = cluster.entry_nodes();
            let id = unique("visitor");
            let mut visitor =
                TrafficMember::new(&self.checker, nodes, &self.topic, &id, rng.fork());
            visitor.subscribe(&spec).await;
            for _ in 0..rng.below(10) {
                visitor.poll_and_commit().await;
            }
            visitor.delete().await;
        }
    }

    /// Pauses all members. Requests that are already sent continue.
    pub fn pause(&self) {
        self.mode.send_replace(MemberMode::Paused);
    }

    /// Continues all members.
    pub fn resume(&self) {
        self.mode.send_replace(MemberMode::Read);
    }

    fn build_contract(&self, cluster: &TestCluster, allowed_errors: &AllowedErrors) -> Contract {
        let mut problems = allowed_errors.problems.clone();
        // A member commits what it has received, but the partition may belong to another member by
        // then.
        problems.push((409, "partition_not_assigned"));
        Contract {
            repeats: allowed_errors.repeats,
            auto_commit: self.auto_commit,
            fairness: None,
            responses: AllowedResponses {
                problems,
                disruptions: cluster.disruptions(),
                tolerance: RESPONSE_TOLERANCE,
            },
        }
    }

    async fn assert_delivered(&self, ends: &OffsetsByPartition, reason: &str) {
        let delivery = wait_for_delivery(&self.checker, ends).await;
        assert!(delivery.is_ok(), "{reason}: {delivery:?} of {ends:?}");
    }
}

/// Waits until the records up to these offsets are delivered. Otherwise returns the delivered
/// offsets.
async fn wait_for_delivery(
    checker: &HistoryChecker,
    ends: &OffsetsByPartition,
) -> Result<(), OffsetsByPartition> {
    let reached = crate::wait::retry_until(DELIVERY_TIMEOUT, async || {
        let came = checker.delivered_offsets();
        let behind = |(partition, end): (&i32, &i64)| came.get(partition).unwrap_or(&0) < end;
        if ends.iter().any(behind) {
            Err(())
        } else {
            Ok(())
        }
    });
    reached.await.map_err(|_| checker.delivered_offsets())
}
