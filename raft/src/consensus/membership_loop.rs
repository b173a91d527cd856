//! Keeps this member in its Raft cluster, and manages the membership while this member is the
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use sluice_types::{Clock, NodeId};
use tokio::time::{Instant, sleep};

use super::bootstrap::{self, BootstrapStep, PeerState};
use super::membership::{self, MembershipChange, MembershipView, ObservedMember};
use super::{Consensus, ConsensusError};
use crate::net::RequestError;
use crate::net::frame::{Refusal, RequestBody, Response};
use crate::types::RaftMember;
use crate::{Command, Node, RaftId};

/// Time limit for the response to `Identify`.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);

/// Time limit for the leader to add this member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

/// How often a member asks the leader whether it is still in the cluster. It may have been removed
/// while it was unreachable, and the leader and the members on its own volume may be outdated.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long a member must be unreachable before the leader logs it. A restart is often faster.
const LOG_UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// How long a node that sends heartbeats must be unreachable before the leader excludes it.
const EXCLUDE_UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// This member's observations over time, such as since when other Raft members are unreachable or
/// stopping.
#[derive(Debug, Default)]
struct MemberObservations {
    /// Since when members have not responded.
    unreachable_since: BTreeMap<RaftId, Instant>,
    /// Since when the nodes of members have been stopping.
    stopping_since: BTreeMap<RaftId, Instant>,
    /// When the leader last confirmed that this member is in the cluster.
    confirmed_at: Option<Instant>,
    /// The silent peers that the log already names. This member still waits for them.
    logged_unreachable: BTreeSet<String>,
    /// The unreachable members that this leader has logged.
    logged_members: BTreeSet<RaftId>,
}

struct PeerReply {
    state: PeerState,
    /// The leader, as far as the peer knows.
    leader: Option<(RaftId, RaftMember)>,
    /// Why there is no usable response.
    failure: Option<RequestError>,
}

impl Consensus {
    /// Runs the membership loop; see [`NodeAgent::run_membership`](crate::agent::NodeAgent).
    /// `is_silent` returns whether this leader misses the heartbeats of a node.
    pub(crate) async fn run_membership(
        &self,
        peers: impl Fn() -> Vec<String>,
        is_silent: impl Fn(&NodeId) -> bool,
        clock: &dyn Clock,
    ) {
        let mut observations = MemberObservations::default();
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            if self.leader_handle.is_leader() {
                self.update_members(&mut observations, &is_silent, clock)
                    .await;
            } else if !self.check_membership(&mut observations).await
                && let Err(error) = self.join_or_bootstrap(&peers(), &mut observations).await
            {
                tracing::warn!(%error, "cannot form or join a cluster");
            }
            sleep(self.timing.membership_interval).await;
        }
    }

    /// Returns whether the peers refuse this member because its volume belongs to a former cluster.
    pub fn has_former_volume(&self) -> bool {
        self.has_former_volume.load(Ordering::Relaxed)
    }

    /// Returns whether this member is in the cluster, as the leader has confirmed lately.
    async fn check_membership(&self, observations: &mut MemberObservations) -> bool {
        // If this member is the leader again later, it starts its observations anew.
        observations.unreachable_since.clear();
        observations.stopping_since.clear();
        let is_recent = |at: Instant| at.elapsed() < MEMBERSHIP_CHECK_INTERVAL;
        if observations.confirmed_at.is_some_and(is_recent) {
            return true;
        }
        let Some((leader, member)) = self.leader_handle.leader() else {
            return false;
        };
        let asked_at = Instant::now();
        let is_member = self.request_join(leader, &member).await;
        if is_member {
            observations.confirmed_at = Some(asked_at);
        }
        is_member
    }

    async fn join_or_bootstrap(
        &self,
        peers: &[String],
        observations: &mut MemberObservations,
    ) -> Result<(), ConsensusError> {
        let is_in_cluster = self.is_in_cluster().await?;
        let own = |address: &&String| **address == self.member.address;
        let is_first = peers.first().as_ref().is_none_or(own);
        let mut addresses: Vec<String> = peers.iter().filter(|peer| !own(peer)).cloned().collect();
        let peer_count = addresses.len();
        if is_in_cluster {
            // Members that joined later may know the leader too.
            let members = self.status().members.into_values();
            addresses.extend(members.map(|member| member.address));
            let mut known = BTreeSet::from([self.member.address.clone()]);
            addresses.retain(|address| known.insert(address.clone()));
        }
        let queries = addresses.iter().map(|address| self.query_peer(address));
        let replies = join_all(queries).await;
        let other_clusters = replies.iter().filter_map(|reply| match reply.failure {
            Some(RequestError::Refused(Refusal::OtherCluster { generation })) => Some(generation),
            _ => None,
        });
        let generation = self.replica.read().generation();
        let is_former = bootstrap::is_former_cluster(generation, other_clusters, peer_count);
        let was_former = self.has_former_volume.swap(is_former, Ordering::Relaxed);
        if is_former {
            if !was_former {
                tracing::error!(
                    data_dir = %self.data_dir.display(),
                    "the volume belongs to a former cluster: give this node an empty volume"
                );
            }
            return Ok(());
        }
        let others = replies.iter().map(|reply| reply.state.clone());
        let others: Vec<PeerState> = others.collect();
        match bootstrap::next_step(is_first && !is_in_cluster, &others) {
            BootstrapStep::Wait => {
                observations.log_unreachable(is_in_cluster, addresses.iter().zip(&replies));
                Ok(())
            }
            BootstrapStep::FormCluster(members) => self.bootstrap(members).await,
            BootstrapStep::Join(_) => {
                self.join_cluster(replies.into_iter().filter_map(|reply| reply.leader))
                    .await;
                Ok(())
            }
        }
    }

    /// Asks a peer for its state and its leader.
    async fn query_peer(&self, address: &str) -> PeerReply {
        let unreachable = |why| PeerReply {
            state: PeerState::Unreachable,
            leader: None,
            failure: Some(why),
        };
        let (raft_id, member, cluster_id, is_in_cluster, leader) =
            match self.identify(address).await {
                Ok(Response::Identified {
                    raft_id,
                    member,
                    cluster_id,
                    is_in_cluster,
                    leader,
                }) => (raft_id, member, cluster_id, is_in_cluster, leader),
                Ok(other) => {
                    let why = format!("unexpected response {other:?}");
                    return unreachable(RequestError::OutcomeUnknown(why));
                }
                Err(error) => return unreachable(error),
            };
        let member = RaftMember::from(member);
        let leader = leader.map(|(id, member)| (id, member.into()));
        let state = match (is_in_cluster, cluster_id) {
            (true, _) => PeerState::InCluster,
            (false, Some(_)) => PeerState::Joining,
            (false, None) => PeerState::NoCluster { raft_id, member },
        };
        PeerReply {
            state,
            leader,
            failure: None,
        }
    }

    async fn identify(&self, address: &str) -> Result<Response, RequestError> {
        let name = self.cluster_name.clone();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let body = RequestBody::Identify { cluster_name: name };
        self.raft_client
            .send_request(address, None, body, deadline)
            .await
    }

    /// Asks the leaders that the peers have named to add this member.
    async fn join_cluster(&self, leaders: impl Iterator<Item = (RaftId, RaftMember)>) {
        let leaders: BTreeMap<RaftId, RaftMember> = leaders.collect();
        for (leader, member) in leaders {
            if self.request_join(leader, &member).await {
                return;
            }
        }
    }

    /// Asks the leader to add this member. Returns whether this member is in the cluster.
    async fn request_join(&self, leader: RaftId, member: &RaftMember) -> bool {
        let body = RequestBody::Join {
            cluster_name: self.cluster_name.clone(),
            member: self.member.clone().into(),
        };
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let response = self
            .raft_client
            .send_request(&member.address, Some(leader), body, deadline);
        match response.await {
            Ok(Response::Joined) => return true,
            Ok(other) => {
                tracing::debug!(%leader, response = ?other, "the leader did not accept this member")
            }
            Err(error) => tracing::debug!(%leader, %error, "the leader did not accept this member"),
        }
        false
    }

    /// Changes the membership if a change is due.
    async fn update_members(
        &self,
        observations: &mut MemberObservations,
        is_silent: &impl Fn(&NodeId) -> bool,
        clock: &dyn Clock,
    ) {
        self.readmit_members_with_lost_entries().await;
        // Requests go to the leader at the address in the membership. Only the leader itself can
        // correct that.
        let own = self.member.clone();
        self.leader_handle.add_member(self.raft_id(), own).await;
        // The observation says nothing about a node that registers while it is made.
        let nodes: Vec<Node> = self.replica.read().nodes().cloned().collect();
        let view = self.observe_members(observations, is_silent, clock).await;
        self.exclude_unreachable(nodes, observations, is_silent, clock)
            .await;
        let Some(change) = membership::next_change(&view) else {
            return;
        };
        let description = view.describe(&change);
        tracing::info!(change = description, "changing the members");
        let change = match change {
            MembershipChange::ReplaceVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::RemoveLearner(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        };
        if let Err(error) = self.leader_handle.change_membership(change).await {
            tracing::warn!(error, "the members did not change");
        }
    }

    /// Lets members that have started with an older copy of their volume catch up, as soon as it is
    /// certain that this leader has every committed entry.
    async fn readmit_members_with_lost_entries(&self) {
        let acknowledgements = &self.raft_client.acknowledgements;
        let members = acknowledgements.members_with_lost_entries();
        if members.is_empty() {
            return;
        }
        // Of two voters, neither is elected or commits anything without the other.
        let is_in_every_majority = self.status().voters.len() <= 2;
        let deadline = Instant::now() + self.timing.request_timeout;
        if is_in_every_majority || self.leader_handle.commit_empty_entry(deadline).await {
            for member in members {
                tracing::info!(raft_id = %member, "sending a member the entries that it has lost");
                acknowledgements.forget(member);
            }
        }
    }

    /// A node that sends heartbeats but receives nothing would keep work that nobody can forward to
    /// it. It ends the exclusion itself, as soon as it gets the log again.
    async fn exclude_unreachable(
        &self,
        nodes: Vec<Node>,
        observations: &MemberObservations,
        is_silent: &impl Fn(&NodeId) -> bool,
        clock: &dyn Clock,
    ) {
        for node in nodes.into_iter().filter(Node::accepts_work) {
            let since = observations.unreachable_since.get(&node.raft_id);
            if since.is_some_and(|it| it.elapsed() >= EXCLUDE_UNREACHABLE_AFTER)
                && !is_silent(&node.id)
            {
                tracing::warn!(node = %node.id, "excluding a node that cannot be reached");
                let command = Command::ExcludeNode {
                    node: node.id,
                    revision: node.revision,
                    is_excluded: true,
                    at: clock.now(),
                };
                self.leader_handle
                    .propose(command, Instant::now() + RESPONSE_TIMEOUT)
                    .await;
            }
        }
    }

    async fn observe_members(
        &self,
        observations: &mut MemberObservations,
        is_silent: &impl Fn(&NodeId) -> bool,
        clock: &dyn Clock,
    ) -> MembershipView {
        let status = self.status();
        let checks = status.members.iter().map(|(id, member)| async {
            if *id == status.raft_id {
                return None;
            }
            Some((*id, self.try_reach(*id, &member.address).await.err()?))
        });
        let failures = join_all(checks).await.into_iter().flatten();
        let failures: BTreeMap<RaftId, String> = failures.collect();
        let now = Instant::now();
        record_since(
            &mut observations.unreachable_since,
            now,
            |id| failures.contains_key(&id),
            &status.members,
        );
        observations.log_members(&status.members, &failures);
        let stopping = self.stopping_members(&observations.unreachable_since, is_silent);
        record_since(
            &mut observations.stopping_since,
            now,
            |id| stopping.contains(&id),
            &status.members,
        );
        let since = |times: &BTreeMap<RaftId, Instant>, id: &RaftId| {
            times.get(id).map(|since| now.duration_since(*since))
        };
        let caught_up = self.leader_handle.caught_up_members();
        let nodes: Vec<Node> = self.replica.read().nodes().cloned().collect();
        let observed = |(id, member): (&RaftId, &RaftMember)| {
            // The observations begin anew with each leader. The time of a death does not.
            let node = nodes.iter().find(|node| node.raft_id == *id);
            let dead_for = node.and_then(|node| node.dead_for(clock.now()));
            let observed = ObservedMember {
                name: member.name.clone(),
                unreachable_for: since(&observations.unreachable_since, id)
                    .map(|time| time.max(dead_for.unwrap_or_default())),
                is_caught_up: caught_up.contains(id),
                stopping_for: since(&observations.stopping_since, id),
                is_node_removed: nodes
                    .iter()
                    .all(|node| node.id.name.as_str() != member.name),
            };
            (*id, observed)
        };
        let metrics = self.raft.metrics();
        let configs = metrics
            .borrow_watched()
            .membership_config
            .membership()
            .get_joint_config()
            .clone();
        MembershipView {
            leader: status.raft_id,
            voters: configs,
            members: status.members.iter().map(observed).collect(),
            forget_after: self.timing.forget_after,
        }
    }

    /// Checks that the member responds at this address. The error is a text for the log.
    pub(crate) async fn try_reach(&self, id: RaftId, address: &str) -> Result<(), String> {
        match self.identify(address).await {
            Ok(Response::Identified { raft_id, .. }) if raft_id == id => Ok(()),
            Ok(_) => Err("another member responds".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the members whose nodes stop.
    ///
    /// A member may respond while its stopping incarnation sends no heartbeats. Then its process
    /// has been restarted and is about to register, and does not count as stopping. This matters
    /// when all nodes were stopped at once and some are back later than others.
    fn stopping_members(
        &self,
        unreachable_since: &BTreeMap<RaftId, Instant>,
        is_silent: impl Fn(&NodeId) -> bool,
    ) -> BTreeSet<RaftId> {
        let stops: Vec<(NodeId, RaftId)> = {
            let registry = self.replica.read();
            let nodes = registry.nodes();
            let stopping = nodes.filter(|node| node.is_stopping());
            stopping
                .map(|node| (node.id.clone(), node.raft_id))
                .collect()
        };
        let is_running =
            |node: &NodeId, id: &RaftId| unreachable_since.contains_key(id) || !is_silent(node);
        let stopping = stops.into_iter().filter(|(node, id)| is_running(node, id));
        stopping.map(|(_, id)| id).collect()
    }
}

impl MemberObservations {
    /// Logs each member once that this leader has not reached for a while.
    fn log_members(
        &mut self,
        members: &BTreeMap<RaftId, RaftMember>,
        failures: &BTreeMap<RaftId, String>,
    ) {
        self.logged_members.retain(|id| failures.contains_key(id));
        for (id, since) in &self.unreachable_since {
            if let Some((member, cause)) = members.get(id).zip(failures.get(id))
                && since.elapsed() >= LOG_UNREACHABLE_AFTER
                && self.logged_members.insert(*id)
            {
                let RaftMember { name, address } = member;
                tracing::info!(name, address, cause, "a member cannot be reached");
            }
        }
    }

    /// Logs the silent peers that this member needs. Logs again only when other peers are silent.
    fn log_unreachable<'a>(
        &mut self,
        is_in_cluster: bool,
        replies: impl Iterator<Item = (&'a String, &'a PeerReply)>,
    ) {
        let why = |(address, reply): (&String, &PeerReply)| {
            let why = reply.failure.as_ref()?;
            Some((address.clone(), format!("{address}: {why}")))
        };
        let (silent, reasons): (BTreeSet<String>, Vec<String>) = replies.filter_map(why).unzip();
        if !silent.is_empty() && silent != self.logged_unreachable {
            let silent = reasons.join("; ");
            if is_in_cluster {
                tracing::warn!(
                    silent,
                    "no majority: start the missing nodes, with their volumes"
                )
            } else {
                tracing::info!(silent, "waiting for other nodes")
            }
        }
        self.logged_unreachable = silent;
    }
}

/// Records since when `condition` has been true for each member. Removes members for which it is
/// false.
fn record_since(
    times: &mut BTreeMap<RaftId, Instant>,
    now: Instant,
    condition: impl Fn(RaftId) -> bool,
    members: &BTreeMap<RaftId, RaftMember>,
) {
    times.retain(|id, _| members.contains_key(id) && condition(*id));
    for id in members.keys().filter(|id| condition(**id)) {
        times.entry(*id).or_insert(now);
    }
}
