//! Carries out requests that only the Raft leader can serve: proposals, linearizable reads,
//! membership changes and leadership transfers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::ConsensusTiming;
use super::proposal_queue::{ProposalQueue, ProposalResult};
use super::read_index::{KnownLeader, ReadIndex, confirm_leadership};
use crate::net::frame::Response;
use crate::types::{CommandBatch, Raft, RaftMember, RaftMetrics};
use crate::{Command, RaftId};

/// Maximum number of log entries that a member may lack and still count as caught up.
const MAX_LAG_ENTRIES: u64 = 100;

/// Time limit for one membership change. After that, the leader decides the next change from the
/// membership as it is then.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How a request to add a Raft member has ended.
#[derive(Debug)]
pub(crate) enum AddMemberResult {
    Joined,
    /// This member is not the leader. Contains the leader, if it is known.
    NotLeader(Option<KnownLeader>),
    /// The member was not added now: another change is under way, or no majority responds.
    Unavailable,
}

/// A handle for the requests that only the Raft leader can serve. On a member that is not the
/// leader, requests get `NotLeader`.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    raft: Raft,
    proposal_queue: ProposalQueue,
}

impl LeaderHandle {
    /// Starts the task that writes the queued proposals. It ends when the last clone is dropped.
    pub(crate) fn new(raft: Raft, timing: &ConsensusTiming) -> Self {
        Self {
            proposal_queue: ProposalQueue::start(raft.clone(), timing),
            raft,
        }
    }

    /// Returns the Raft instance of this member.
    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns whether this member considers itself the leader. Another may have replaced it
    /// already.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state.is_leader()
    }

    /// Returns the current Raft term, as far as this member knows.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Returns the leader, as far as this member knows.
    pub(crate) fn leader(&self) -> Option<KnownLeader> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&leader)?;
        Some((leader, member.clone()))
    }

    /// Proposes the command for the Raft log, and returns its result at `deadline` at the latest.
    pub(crate) async fn propose(&self, command: Command, deadline: Instant) -> ProposalResult {
        self.proposal_queue.propose(command, deadline).await
    }

    /// Returns the read index: a linearizable read must wait until all log entries before it are
    /// applied. Then it sees everything that was acknowledged before this call.
    pub(crate) async fn read_index(&self, deadline: Instant) -> ReadIndex {
        confirm_leadership(&self.raft, Duration::ZERO, deadline).await
    }

    /// Returns whether an entry without commands was committed by `deadline`. Then a majority follows
    /// this leader, and has its whole log.
    pub(super) async fn commit_empty_entry(&self, deadline: Instant) -> bool {
        // A leader that is cut off must not fill its log.
        if !matches!(self.read_index(deadline).await, ReadIndex::Confirmed(_)) {
            return false;
        }
        let written = self.raft.client_write(CommandBatch(Vec::new()));
        matches!(timeout_at(deadline, written).await, Ok(Ok(_)))
    }

    /// Returns the members that have nearly the whole log, including this one.
    pub(super) fn caught_up_members(&self) -> BTreeSet<RaftId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or_default();
        let replication = metrics.replication.iter().flatten();
        let near = replication.filter(|(_, matched)| {
            matched.is_some_and(|matched| matched.index + MAX_LAG_ENTRIES >= last)
        });
        near.map(|(id, _)| *id).chain([metrics.id]).collect()
    }

    /// Returns the other voters that have caught up, and have lately responded to this leader. Those
    /// with the longest log come first, and among them the one that has responded last. The list is
    /// empty on a member that is not the leader.
    pub(crate) fn possible_successors(&self) -> Vec<RaftId> {
        let caught_up = self.caught_up_members();
        let max_silence = Duration::from_millis(self.raft.config().election_timeout_max);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let responded_at = |id: &RaftId| *metrics.heartbeat.as_ref()?.get(id)?;
        let last_log_id = |id: &RaftId| *metrics.replication.as_ref()?.get(id)?;
        let voters = metrics.membership_config.membership().voter_ids();
        let mut successors: Vec<RaftId> = voters
            .filter(|id| *id != metrics.id && caught_up.contains(id))
            .filter(|id| responded_at(id).is_some_and(|at| at.elapsed() < max_silence))
            .collect();
        successors.sort_by_key(|id| Reverse((last_log_id(id), responded_at(id))));
        successors
    }

    /// Asks the voter `successor` to take over the leadership. Returns whether another member is
    /// the leader by `deadline`.
    ///
    /// This member serves no more proposals or reads in its term. If the successor does not take
    /// over, there is a normal election, which this member can win too.
    pub(crate) async fn transfer_leadership(&self, successor: RaftId, deadline: Instant) -> bool {
        if self
            .raft
            .trigger()
            .transfer_leader(successor)
            .await
            .is_err()
        {
            return false;
        }
        let has_other_leader =
            |now: &RaftMetrics| now.current_leader.is_some_and(|leader| leader != now.id);
        let mut metrics = self.raft.metrics();
        let elected = timeout_at(deadline, metrics.wait_until(has_other_leader));
        matches!(elected.await, Ok(Ok(_)))
    }

    /// Sets whether this member leaves elections to others. It still votes, it stays the leader if
    /// it is one, and it takes over if the leader names it as its successor.
    pub(crate) fn set_defers_candidacy(&self, defers_candidacy: bool) {
        let config = self.raft.runtime_config();
        let may_campaign = !defers_candidacy;
        // Each call of `elect` wakes up openraft's task.
        if config.is_elect_enabled() != may_campaign {
            config.elect(may_campaign);
        }
    }

    /// Adds a member to the cluster as a learner, or updates its name and address.
    pub(crate) async fn add_member(&self, id: RaftId, member: RaftMember) -> AddMemberResult {
        if !self.is_leader() {
            return AddMemberResult::NotLeader(self.leader());
        }
        let known_member = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics
                .membership_config
                .membership()
                .get_node(&id)
                .cloned()
        };
        if known_member.as_ref() == Some(&member) {
            return AddMemberResult::Joined;
        }
        tracing::info!(raft_id = %id, name = member.name, address = member.address, "adding a member");
        let nodes = BTreeMap::from([(id, member)]);
        let change = match known_member {
            None => ChangeMembers::AddNodes(nodes),
            Some(_) => ChangeMembers::SetNodes(nodes),
        };
        match self.change_membership(change).await {
            Ok(()) => AddMemberResult::Joined,
            Err(error) => {
                tracing::info!(raft_id = %id, error, "member not added yet");
                AddMemberResult::Unavailable
            }
        }
    }

    /// Changes the members of the Raft cluster. A change that timed out may still take effect.
    ///
    /// # Errors
    /// The reason, as text for the log.
    pub(crate) async fn change_membership(
        &self,
        change: ChangeMembers<RaftId, RaftMember>,
    ) -> Result<(), String> {
        // A leader that is cut off must not write the change into its log.
        match self.read_index(Instant::now() + CHANGE_TIMEOUT).await {
            ReadIndex::Confirmed(_) => {}
            ReadIndex::NotLeader(_) => return Err("this member is not the leader".to_owned()),
            ReadIndex::NoQuorum => return Err("no majority responded".to_owned()),
        }
        match timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, true)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the change timed out".to_owned()),
        }
    }
}

/// Returns the response that this member is not the leader, with the leader if it is known.
pub(crate) fn not_leader_response(leader: Option<KnownLeader>) -> Response {
    let leader = leader.map(|(id, member)| (id, member.into()));
    Response::NotLeader { leader }
}

impl From<ProposalResult> for Response {
    fn from(result: ProposalResult) -> Self {
        match result {
            ProposalResult::Applied {
                outcome,
                next_index,
            } => Self::Proposed {
                outcome,
                next_index,
            },
            ProposalResult::NotLeader(leader) => not_leader_response(leader),
            ProposalResult::NoQuorum => Self::NoQuorum,
            ProposalResult::OutcomeUnknown => Self::OutcomeUnknown,
        }
    }
}

impl From<AddMemberResult> for Response {
    fn from(result: AddMemberResult) -> Self {
        match result {
            AddMemberResult::Joined => Self::Joined,
            AddMemberResult::NotLeader(leader) => not_leader_response(leader),
            AddMemberResult::Unavailable => Self::NoQuorum,
        }
    }
}

impl From<ReadIndex> for Response {
    fn from(read: ReadIndex) -> Self {
        match read {
            ReadIndex::Confirmed(next_index) => Self::ReadIndex { next_index },
            ReadIndex::NotLeader(leader) => not_leader_response(leader),
            ReadIndex::NoQuorum => Self::NoQuorum,
        }
    }
}
