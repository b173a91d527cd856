//! Gives up this member's vote in Raft before its process ends.
//!
//! ```text
//!   stops ───▶ is there another member that can vote?
//!                 │ yes                          │ no: all nodes stop, or this is the only one
//!                 ▼                              ▼
//!              leader? ── transfer            stays a voter: the same
//!                 │  ▲                        cluster comes back
//!                 ▼  │ elected again
//!              the leader makes it a learner
//! ```
//!
//! A stopping member starts no election while another member can. The leader of the remaining
//! members then makes all stopping members learners in one change. A node that is drained and keeps
//! running votes like any other.

use std::time::Duration;

use sluice_types::NodeName;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::NodeAgent;
use crate::consensus::LeaderHandle;
use crate::{ConsensusStatus, Node, NodeState, RaftId, Registry};

/// Time between two checks of the voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The limit on how long another member may need to take over the leadership: the transfer,
/// and normal elections if it fails.
pub(super) const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long stopping members leave an election to others. This is longer than an election takes.
/// After that they start one too, because the others cannot win if their logs lag behind.
const DEFER_CANDIDACY_FOR: Duration = Duration::from_secs(2);

/// Whether a Raft member has stopped being a voter after it tried to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemotionResult {
    /// The member does not vote any more: the cluster does not depend on it.
    NotVoter,
    /// The member stays a voter, because no other member can take its place: the others are
    /// stopping or dead, or there are none.
    StaysVoter,
    /// The time limit has passed, and the member is still a voter. The others treat it like a voter
    /// that has failed.
    TimedOut,
}

/// Whether a member can give up its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DemotionState {
    /// It is not a voter.
    NotVoter,
    /// It becomes a learner as soon as another member leads.
    Pending,
    /// It must stay a voter.
    Impossible,
}

impl NodeAgent {
    /// Waits until this member is not a voter any more, if the cluster can do without its vote.
    /// This is the last step of a node that [stops](Self::drain_to_stop). If this
    /// member is the leader, it transfers the leadership to another voter.
    ///
    /// A node that is not stopping, or whose incarnation has ended, stays a voter. A cluster of one
    /// returns at once. If the future is dropped, the member may or may not be a voter.
    pub async fn wait_for_demotion(&self, within: Duration) -> DemotionResult {
        let deadline = Instant::now() + within;
        loop {
            match self.demotion_state() {
                DemotionState::NotVoter => return DemotionResult::NotVoter,
                DemotionState::Impossible => {
                    self.step_down(deadline).await;
                    return DemotionResult::StaysVoter;
                }
                DemotionState::Pending => {
                    // A stopping successor would transfer the leadership back, and no leader would
                    // last long enough to change the voters.
                    if let Some(successor) = self.lasting_successor() {
                        self.transfer_leadership(successor, deadline).await;
                    }
                }
            }
            let now = Instant::now();
            if now >= deadline {
                return DemotionResult::TimedOut;
            }
            sleep_until(deadline.min(now + CHECK_INTERVAL)).await;
        }
    }

    /// Transfers the leadership if this member is the leader and another voter responds. A voter
    /// that stops is the last choice.
    pub(super) async fn step_down(&self, deadline: Instant) {
        let successors = self.consensus.leader_handle.possible_successors();
        if let Some(successor) = self.lasting_successor().or(successors.first().copied()) {
            self.transfer_leadership(successor, deadline).await;
        }
    }

    /// Returns the best successor whose node keeps running.
    fn lasting_successor(&self) -> Option<RaftId> {
        let successors = self.consensus.leader_handle.possible_successors();
        let registry = self.consensus.replica.read();
        successors.into_iter().find(|id| {
            let mut nodes = registry.nodes();
            nodes.any(|node| node.raft_id == *id && keeps_running(node))
        })
    }

    async fn transfer_leadership(&self, successor: RaftId, deadline: Instant) {
        let until = deadline.min(Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT);
        let leader_handle = &self.consensus.leader_handle;
        let has_successor = leader_handle.transfer_leadership(successor, until).await;
        tracing::info!(has_successor, "tried to step down as leader");
    }

    fn demotion_state(&self) -> DemotionState {
        let status = self.consensus.status();
        demotion_state(&status, &self.options.name, &self.consensus.replica.read())
    }

    /// Leaves elections to others in two cases: while this node stops and the cluster can do
    /// without its vote, and while another process uses this node's name. A leader does not: if its
    /// successor fails to take over, it may be the only member that would start an election.
    pub(super) async fn run_candidacy_deferral(&self) {
        let deferral = CandidacyDeferral(&self.consensus.leader_handle);
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leader_seen_at = Instant::now();
        loop {
            let now = ticks.tick().await;
            // openraft itself reports a lost leader until there is another one.
            if self.has_leader() {
                leader_seen_at = now;
            }
            let has_recent_leader = now.duration_since(leader_seen_at) < DEFER_CANDIDACY_FOR;
            let should_defer = || {
                self.demotion_state() == DemotionState::Pending
                    || self.status().name_taken_by.is_some()
            };
            let follows_leader = has_recent_leader && !deferral.0.is_leader();
            deferral
                .0
                .set_defers_candidacy(follows_leader && should_defer());
        }
    }
}

/// When this is dropped, the member starts elections like any other again.
struct CandidacyDeferral<'a>(&'a LeaderHandle);

impl Drop for CandidacyDeferral<'_> {
    fn drop(&mut self) {
        self.0.set_defers_candidacy(false);
    }
}

/// Returns whether the member with this `status`, whose node is `name`, can give up its vote. The
/// leader uses the same rule: a stopping voter becomes a learner if another member keeps running.
fn demotion_state(status: &ConsensusStatus, name: &NodeName, registry: &Registry) -> DemotionState {
    if !status.voters.contains(&status.raft_id) {
        return DemotionState::NotVoter;
    }
    let own = registry
        .node(name)
        .filter(|node| node.raft_id == status.raft_id);
    let is_stopping = own.is_some_and(Node::is_stopping);
    let has_other_voter = registry.nodes().any(|node| {
        let is_other = node.raft_id != status.raft_id;
        is_other && keeps_running(node) && status.members.contains_key(&node.raft_id)
    });
    if is_stopping && has_other_voter {
        DemotionState::Pending
    } else {
        DemotionState::Impossible
    }
}

fn keeps_running(node: &Node) -> bool {
    node.state != NodeState::Dead && !node.is_stopping()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::registry::tests::{change_node, node, registration};
    use crate::{Command, RaftMember};

    /// Checks the result for node 1 of three nodes, with these voters and these states of the
    /// nodes.
    #[track_caller]
    fn assert_demotion_state(voters: &[u64], states: [NodeState; 3], expected: DemotionState) {
        let members = (1..=3).map(|n| (RaftId::from_number(n), RaftMember::default()));
        let status = ConsensusStatus {
            raft_id: RaftId::from_number(1),
            leader: None,
            is_leader: false,
            term: 1,
            applied: 0,
            snapshot_index: None,
            members: members.collect::<BTreeMap<_, _>>(),
            voters: voters.iter().copied().map(RaftId::from_number).collect(),
        };
        let mut registry = Registry::default();
        for (number, state) in (1..).zip(states) {
            let node = node(&format!("n{number}"));
            let mut registration = registration(node.clone(), None);
            registration.raft_id = RaftId::from_number(number);
            registry.apply(Command::RegisterNode(registration));
            registry.apply(change_node(node, 0, state));
        }
        let name = "n1".parse().unwrap();
        assert_eq!(
            demotion_state(&status, &name, &registry),
            expected,
            "{states:?}"
        );
    }

    #[test]
    fn a_draining_voter_is_demoted_if_a_live_member_remains() {
        use NodeState::{Alive, Dead, Draining};
        assert_demotion_state(&[1, 2, 3], [Draining, Alive, Alive], DemotionState::Pending);
        assert_demotion_state(
            &[1, 2, 3],
            [Draining, Draining, Alive],
            DemotionState::Pending,
        );
        // A learner that is alive will become a voter.
        assert_demotion_state(&[1], [Draining, Alive, Dead], DemotionState::Pending);
        assert_demotion_state(
            &[1, 2, 3],
            [Draining, Draining, Draining],
            DemotionState::Impossible,
        );
        assert_demotion_state(
            &[1, 2, 3],
            [Draining, Dead, Draining],
            DemotionState::Impossible,
        );
        assert_demotion_state(&[1, 2, 3], [Alive, Alive, Alive], DemotionState::Impossible);
        assert_demotion_state(&[1, 2, 3], [Dead, Alive, Alive], DemotionState::Impossible);
        assert_demotion_state(
            &[2, 3],
            [Draining, Draining, Draining],
            DemotionState::NotVoter,
        );
    }
}
