//! Decides how the Raft membership changes next: who votes, who only learns, and who is removed.
//!
//! ```text
//!   joins ──▶ learner ─ responds, caught up ──▶ voter ── stops for 1 s ───▶ learner
//!                │  ▲                             │ its node has a new volume,  │
//!                │  └─────────────────────────────┘ or is dead and was removed  │ comes back
//!                ▼                                                              ▼
//!             removed, when silent for long, or replaced                      voter
//! ```
//!
//! The functions are pure: they take what the leader observes, and return one change. A new set of
//! voters is proposed only if a majority of the present voters runs, so that the change can be
//! committed. And a majority of the new voters must run and not stop, so that the next change can
//! be committed. So nothing changes when all nodes stop. If too many voters stop for such a set,
//! every member that can vote is added, and takes over while the stopping voters still run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::RaftId;

/// How long a voter is stopping before it becomes a learner. In this time, nodes that stop too
/// report it.
pub(crate) const STOP_BEFORE_DEMOTION: Duration = Duration::from_secs(1);

/// How long a voter must be silent before it loses its vote because the registry has no node for
/// it. A member that has just started may be busy, and about to register.
const AWAY_BEFORE_DEMOTION: Duration = Duration::from_secs(5);

/// The Raft voters and learners, as the leader observes them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipView {
    /// The leader. It stays a voter while it leads.
    pub(crate) leader: RaftId,
    /// The voters; two sets during a joint configuration.
    pub(crate) voters: Vec<BTreeSet<RaftId>>,
    /// All members: voters and learners.
    pub(crate) members: BTreeMap<RaftId, ObservedMember>,
    /// How long a learner may be silent before it is removed.
    pub(crate) forget_after: Duration,
}

/// The state of one Raft member, as the leader observes it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedMember {
    /// The name of its node. Two members with one name are an old and a new volume of the node.
    pub(crate) name: String,
    /// How long it has not answered; `None` if it responds.
    pub(crate) unreachable_for: Option<Duration>,
    /// Whether it has all log entries except perhaps the last ones.
    pub(crate) is_caught_up: bool,
    /// How long its node has been stopping; `None` if it keeps running, even if drained.
    pub(crate) stopping_for: Option<Duration>,
    /// Whether the registry has no node with this name, for example because an operator removed it.
    pub(crate) is_node_removed: bool,
}

impl ObservedMember {
    fn is_alive(&self) -> bool {
        self.unreachable_for.is_none()
    }

    fn can_vote(&self) -> bool {
        self.is_alive() && self.stopping_for.is_none()
    }

    /// Returns whether the member is not expected back.
    fn is_lost(&self) -> bool {
        self.is_node_removed
            && self
                .unreachable_for
                .is_some_and(|away| away >= AWAY_BEFORE_DEMOTION)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Makes exactly these members the voters. Other voters become learners.
    ReplaceVoters(BTreeSet<RaftId>),
    RemoveLearner(RaftId),
}

impl MembershipView {
    /// Describes the membership change for the log, with the names of the nodes.
    pub(crate) fn describe(&self, change: &MembershipChange) -> String {
        let name = |id| {
            self.members
                .get(id)
                .map_or("an unknown member", |seen| &seen.name)
        };
        match change {
            MembershipChange::ReplaceVoters(voters) => {
                let names: Vec<&str> = voters.iter().map(name).collect();
                format!("voters are {}", names.join(", "))
            }
            MembershipChange::RemoveLearner(id) => format!("{} is removed", name(id)),
        }
    }
}

/// Returns the next change of the Raft membership, or `None` if none is due.
pub(crate) fn next_change(view: &MembershipView) -> Option<MembershipChange> {
    let last = view.voters.last()?;
    if view.voters.len() > 1 {
        // A previous leader was lost during this change, so it is completed. It may have been about
        // to make the present leader a learner, but a leader stays a voter.
        let mut voters = last.clone();
        voters.insert(view.leader);
        return Some(MembershipChange::ReplaceVoters(voters));
    }
    voter_change(view, last).or_else(|| learner_removal(view, last))
}

fn voter_change(view: &MembershipView, current: &BTreeSet<RaftId>) -> Option<MembershipChange> {
    if !has_majority(current, |id| view.member_is(id, ObservedMember::is_alive)) {
        return None;
    }
    let is_leaving = |id: &RaftId| {
        let stopping = view.members.get(id).and_then(|member| member.stopping_for);
        stopping.is_some_and(|since| since >= STOP_BEFORE_DEMOTION)
    };
    let stays = |id: &RaftId| *id == view.leader;
    let gone = |id: &RaftId| view.is_replaced(*id) || view.member_is(*id, ObservedMember::is_lost);
    let dead = |id: &RaftId| !view.member_is(*id, ObservedMember::is_alive);

    let full: BTreeSet<RaftId> = current
        .iter()
        .copied()
        .chain(view.promotable_learners())
        .collect();
    let without = |leaves: &dyn Fn(&RaftId) -> bool| {
        let kept = full.iter().filter(|id| stays(id) || !leaves(id));
        kept.copied().collect::<BTreeSet<RaftId>>()
    };
    let has_leaving_voter = full.iter().any(|id| !stays(id) && is_leaving(id));
    let mut candidates = vec![without(&|id| gone(id) || is_leaving(id))];
    if has_leaving_voter {
        candidates.push(without(&|id| gone(id) || is_leaving(id) || dead(id)));
    }
    candidates.push(without(&gone));
    let is_sound = |set: &BTreeSet<RaftId>| {
        has_majority(set, |id| view.member_is(id, ObservedMember::can_vote))
    };
    // If no set is sound, most of the running voters stop. Then every member that can vote is
    // added. Otherwise a single voter that stops could not leave the cluster to another.
    let chosen = candidates.into_iter().find(is_sound).unwrap_or(full);
    (chosen != *current).then_some(MembershipChange::ReplaceVoters(chosen))
}

fn learner_removal(view: &MembershipView, voters: &BTreeSet<RaftId>) -> Option<MembershipChange> {
    let is_gone = |id: &RaftId, member: &ObservedMember| {
        let is_long_away = member
            .unreachable_for
            .is_some_and(|away| away >= view.forget_after);
        !voters.contains(id) && (is_long_away || view.is_replaced(*id))
    };
    let mut members = view.members.iter();
    let (id, _) = members.find(|(id, member)| is_gone(id, member))?;
    Some(MembershipChange::RemoveLearner(*id))
}

impl MembershipView {
    fn member_is(&self, id: RaftId, test: impl Fn(&ObservedMember) -> bool) -> bool {
        self.members.get(&id).is_some_and(test)
    }

    /// Returns the members that can vote and have caught up.
    fn promotable_learners(&self) -> impl Iterator<Item = RaftId> + '_ {
        let ready = |member: &ObservedMember| member.can_vote() && member.is_caught_up;
        let ready = self.members.iter().filter(move |(_, member)| ready(member));
        ready.map(|(id, _)| *id)
    }

    /// Returns whether the member's node has a new volume, whose member can vote in its place.
    fn is_replaced(&self, id: RaftId) -> bool {
        let Some(old) = self.members.get(&id) else {
            return false;
        };
        let takes_place = |(other, new): (&RaftId, &ObservedMember)| {
            *other != id && new.name == old.name && new.can_vote() && new.is_caught_up
        };
        !old.is_alive() && self.members.iter().any(takes_place)
    }
}

/// Returns whether more than half of these Raft members pass the test.
pub(super) fn has_majority(set: &BTreeSet<RaftId>, test: impl Fn(RaftId) -> bool) -> bool {
    let count = set.iter().filter(|id| test(**id)).count();
    count * 2 > set.len()
}

#[cfg(test)]
mod tests;
