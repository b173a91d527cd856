//! Plans how the leader reacts to failed nodes. It only computes: it does no I/O and reads no
//! clock.
//!
//! ```text
//!  stream breaks          refused twice                         group sessions move
//!  ------------> probe ------------------+                   +-----------------------> opened
//!                                        v                   |                        elsewhere
//!                                   declared dead -----------+
//!                                        ^      (in the log) |   last lease has ended
//!  last heartbeat --- silence, 5 s ------+                   +-----------------------> assigned
//!                                                            |                        sessions
//!  a new incarnation registers: the old one has ended -------+                        move
//! ```
//!
//! A session of a consumer group may move at once, since the broker fences the old owner when the
//! new one joins. Nobody fences a manually assigned session. It moves only when no lease of the old
//! owner can be valid any more, however certain the death of the owner seems: a firewall may also
//! refuse a connection.
//!
//! The sessions of ended owners are moved in batches. Those with waiting requests go first. If a
//! node has restarted, it gets its own sessions back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_types::{AssignmentMode, ConsumerId, NodeId, Timestamp};

use crate::liveness::Liveness;
use crate::placement::{ClusterLoad, MoveBatch};
use crate::{BootInstant, Command, Move, Node, NodeState, Registry, Session};

/// The limit on how fast sessions without an owner get a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailoverRate {
    /// The maximum number of sessions that one node gets in a batch.
    pub max_per_node: usize,
    /// The time between two batches.
    pub interval: Duration,
}

impl Default for FailoverRate {
    /// 320 sessions per second and node, which is about what a node can open. A full node is
    /// emptied in 3 s, a tenth of the time after which Kafka takes the partitions away.
    fn default() -> Self {
        Self {
            max_per_node: 32,
            interval: Duration::from_millis(100),
        }
    }
}

/// The nodes to probe, the nodes to declare dead, and the sessions to move. An empty plan must be
/// made again at [`next_check_at`](Self::next_check_at), and whenever a fact or the registry has
/// changed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FailoverPlan {
    /// The nodes to probe with a connection attempt. A node has at most one probe at a time.
    pub probes: Vec<NodeId>,
    /// The commands that declare nodes dead, to be proposed.
    pub deaths: Vec<Command>,
    /// The moves to propose, in one command. May be empty.
    pub moves: BTreeMap<ConsumerId, Move>,
    /// When there may be more to do, even if nothing has changed.
    pub next_check_at: Option<BootInstant>,
}

impl FailoverPlan {
    fn schedule_check(&mut self, when: BootInstant) {
        self.next_check_at = Some(self.next_check_at.map_or(when, |wake| wake.min(when)));
    }
}

/// The planner of the failover for one term of the leader. It remembers only when the last batch
/// was planned.
#[derive(Clone, Copy, Debug, Default)]
pub struct FailoverPlanner {
    rate: FailoverRate,
    last_batch_at: Option<BootInstant>,
}

impl FailoverPlanner {
    /// Creates a failover planner that has planned no session moves yet.
    pub fn new(rate: FailoverRate) -> Self {
        Self {
            rate,
            last_batch_at: None,
        }
    }

    /// Plans which nodes to probe or to declare dead, and which sessions to move to new owners.
    /// `awaited_sessions` are the sessions that requests are waiting for. `at` is the time in the
    /// commands. [`Liveness::refresh`] must have been called for the same registry and time, and
    /// the proposals of the previous plan must have been answered.
    ///
    /// Without a recent quorum, nothing is planned: a leader that is cut off receives no
    /// heartbeats, and its proposals might take effect much later.
    pub fn plan(
        &mut self,
        registry: &Registry,
        liveness: &Liveness,
        awaited_sessions: &BTreeSet<ConsumerId>,
        now: BootInstant,
        at: Timestamp,
    ) -> FailoverPlan {
        let mut plan = FailoverPlan::default();
        if !liveness.has_quorum(now) {
            return plan;
        }
        for node in registry.nodes() {
            check_node(node, liveness, now, at, &mut plan);
        }
        self.plan_moves(registry, liveness, awaited_sessions, now, &mut plan);
        plan
    }

    /// Plans moves of the sessions whose owners have ended, if the next batch is due.
    fn plan_moves(
        &mut self,
        registry: &Registry,
        liveness: &Liveness,
        awaited_sessions: &BTreeSet<ConsumerId>,
        now: BootInstant,
        plan: &mut FailoverPlan,
    ) {
        let mut owners = registry.dead_owners().peekable();
        if owners.peek().is_none() {
            return;
        }
        let next_batch_at = self
            .last_batch_at
            .map(|moved_at| moved_at + self.rate.interval);
        if let Some(later) = next_batch_at.filter(|later| *later > now) {
            plan.schedule_check(later);
            return;
        }
        let loads = ClusterLoad::of(registry, |node| liveness.is_ready(node));
        let mut batch = MoveBatch::new(loads, self.rate.max_per_node);
        for session in awaited_sessions
            .iter()
            .filter_map(|id| registry.session(id))
        {
            let owner = &session.owner;
            let is_dead = registry.node_state(owner) == NodeState::Dead;
            if is_dead && movable_from(session, liveness.lease_end(owner)) <= Some(now) {
                batch.place(session, current_incarnation(registry, owner));
            }
        }
        for owner in owners {
            let preferred = current_incarnation(registry, owner);
            let lease_end = liveness.lease_end(owner);
            if lease_end > now {
                plan.schedule_check(lease_end);
            }
            // Sessions that cannot be placed now are not even read: there may be very many.
            for session in registry.owned_by(owner) {
                if !batch.has_capacity(preferred) {
                    break;
                }
                if movable_from(session, lease_end) <= Some(now) {
                    batch.place(session, preferred);
                }
            }
        }
        plan.moves = batch.into_moves();
        if !plan.moves.is_empty() {
            self.last_batch_at = Some(now);
            plan.schedule_check(now + self.rate.interval);
        }
    }
}

/// Checks one node: it is declared dead, probed, or checked again later.
fn check_node(
    node: &Node,
    liveness: &Liveness,
    now: BootInstant,
    at: Timestamp,
    plan: &mut FailoverPlan,
) {
    let deadline = liveness
        .heartbeat_deadline(&node.id)
        .filter(|_| node.state != NodeState::Dead);
    let Some(deadline) = deadline else {
        return;
    };
    if liveness.has_stopped(&node.id) || deadline <= now {
        plan.deaths.push(Command::ChangeNode {
            node: node.id.clone(),
            revision: node.revision,
            to: NodeState::Dead,
            at,
        });
        return;
    }
    plan.schedule_check(deadline);
    match liveness.next_probe_at(&node.id) {
        Some(due) if due <= now => plan.probes.push(node.id.clone()),
        Some(due) => plan.schedule_check(due),
        None => {}
    }
}

/// Returns when a session of an ended owner may be opened elsewhere, `None` for at any time. Only
/// if Kafka fences the old owner when a new one joins, the end of the lease does not matter.
fn movable_from(session: &Session, lease_end: BootInstant) -> Option<BootInstant> {
    match session.mode {
        AssignmentMode::Subscribed => None,
        AssignmentMode::Assigned { .. } => Some(lease_end),
    }
}

fn current_incarnation<'a>(registry: &'a Registry, owner: &NodeId) -> Option<&'a NodeId> {
    registry.node(&owner.name).map(|node| &node.id)
}

#[cfg(test)]
mod tests;
