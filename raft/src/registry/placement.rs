//! Decides which node gets a session: a new one, one whose owner ends, or one that is moved for
//! rebalancing. It only computes: it does no I/O and reads no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::{ConsumerId, NodeId, NodeName};

use super::{Registry, SessionView};
use crate::Move;

/// How much fuller than the least loaded node the preferred node may be and still get new sessions
/// of its clients, in percent. It must not exceed [`RebalancePolicy::tolerance_percent`], or the
/// sessions would be moved away again.
const PREFERRED_TOLERANCE_PERCENT: u128 = 10;

/// The reason why no node can take a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementError {
    /// No node accepts sessions.
    NoNode,
    /// Every node that accepts sessions is full.
    AllFull,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeLoad {
    node: NodeId,
    sessions: u64,
    capacity: u32,
    is_ready: bool,
    /// How many sessions were placed on it since this state was created.
    placed: usize,
}

impl NodeLoad {
    /// Whether it can take a session whose owner ends. It may exceed its limit by half: a session
    /// without an owner is worse than an overloaded node.
    fn can_take_over(&self, allow_unready: bool) -> bool {
        (self.is_ready || allow_unready) && self.sessions < u64::from(self.capacity) * 3 / 2
    }

    fn has_capacity(&self) -> bool {
        self.sessions < u64::from(self.capacity)
    }

    /// Returns its load with one more session, to be compared with `other.relative_load(self)`.
    fn relative_load(&self, other: &Self) -> u128 {
        u128::from(self.sessions + 1) * u128::from(other.capacity)
    }

    fn add_session(&mut self) -> NodeId {
        self.sessions += 1;
        self.placed += 1;
        self.node.clone()
    }
}

/// The load of all nodes that accept sessions. Each session that is placed is counted at once.
#[derive(Clone, Debug)]
pub struct ClusterLoad {
    nodes: Vec<NodeLoad>,
}

impl ClusterLoad {
    /// Reads the load of all nodes that accept work. A node that is not ready,
    /// because it cannot reach Kafka or lacks open files or threads, gets a session only if no ready
    /// node has capacity.
    pub fn of(registry: &Registry, is_ready: impl Fn(&NodeId) -> bool) -> Self {
        let accepting = registry.nodes().filter(|node| node.accepts_work());
        let load = |node: &super::Node| NodeLoad {
            node: node.id.clone(),
            sessions: u64::try_from(registry.owned_count(&node.id)).unwrap_or(u64::MAX),
            capacity: node.capacity,
            is_ready: is_ready(&node.id),
            placed: 0,
        };
        Self {
            nodes: accepting.map(load).collect(),
        }
    }

    pub(crate) fn free_count(&self) -> u64 {
        let free = |load: &NodeLoad| u64::from(load.capacity).saturating_sub(load.sessions);
        self.nodes.iter().map(free).sum()
    }

    /// Counts a session as moved from one node to another.
    pub(crate) fn move_session(&mut self, from: &NodeId, to: &NodeId) {
        for load in &mut self.nodes {
            if load.node == *from {
                load.sessions = load.sessions.saturating_sub(1);
            } else if load.node == *to {
                load.sessions += 1;
            }
        }
    }

    /// Counts a session as moved, if the destination can take it and [`plan_rebalance`] would move
    /// nothing afterwards. Returns whether it has.
    pub(crate) fn move_if_balanced(
        &mut self,
        from: &NodeId,
        to: &NodeId,
        policy: RebalancePolicy,
    ) -> bool {
        let can_take = |load: &NodeLoad| load.node == *to && load.is_ready && load.has_capacity();
        if !self.nodes.iter().any(can_take) {
            return false;
        }
        let mut after = self.clone();
        after.move_session(from, to);
        let is_balanced = plan_rebalance(&after, policy).is_empty();
        if is_balanced {
            *self = after;
        }
        is_balanced
    }

    /// Counts one more session on this node. This only affects the choice: it never makes a node
    /// full.
    pub(crate) fn add_pending_session(&mut self, node: &NodeId) {
        let load = self.nodes.iter_mut().find(|load| load.node == *node);
        if let Some(load) = load.filter(|load| load.sessions + 1 < u64::from(load.capacity)) {
            load.sessions += 1;
        }
    }

    /// Excludes this node, so that nothing is placed on it.
    #[must_use]
    pub fn without(mut self, node: &NodeId) -> Self {
        self.nodes.retain(|load| load.node != *node);
        self
    }

    pub(crate) fn only_ready(mut self) -> Self {
        self.nodes.retain(|load| load.is_ready);
        self
    }

    /// Places a new session on the least loaded node, or on `preferred` if its load is about the
    /// same. If the client keeps its connection to that node, its requests need no forwarding.
    ///
    /// # Errors
    /// [`PlacementError::AllFull`] only if all nodes are full.
    pub fn place_new(&mut self, preferred: Option<&NodeName>) -> Result<NodeId, PlacementError> {
        if self.nodes.is_empty() {
            return Err(PlacementError::NoNode);
        }
        let least_loaded = self
            .least_loaded(NodeLoad::has_capacity)
            .ok_or(PlacementError::AllFull)?
            .clone();
        let is_preferred = |load: &NodeLoad| {
            Some(&load.node.name) == preferred
                && load.has_capacity()
                && load.is_ready == least_loaded.is_ready
                && load.relative_load(&least_loaded) * 100
                    <= least_loaded.relative_load(load) * (100 + PREFERRED_TOLERANCE_PERCENT)
        };
        let load = match self.nodes.iter().position(is_preferred) {
            Some(at) => &mut self.nodes[at],
            None => self
                .least_loaded(NodeLoad::has_capacity)
                .ok_or(PlacementError::AllFull)?,
        };
        Ok(load.add_session())
    }

    /// Places a session whose owner ends or drains, if [`can_take`](Self::can_take).
    fn place_takeover(
        &mut self,
        preferred: Option<&NodeId>,
        max_per_node: usize,
    ) -> Option<NodeId> {
        let load = match self.preferred_index(preferred) {
            // It is better to wait for the preferred node than to move to another one now.
            Some(at) => self
                .nodes
                .get_mut(at)
                .filter(|load| load.placed < max_per_node),
            None => {
                let allow_unready = !self.has_ready_node();
                self.least_loaded(|load| {
                    load.can_take_over(allow_unready) && load.placed < max_per_node
                })
            }
        };
        Some(load?.add_session())
    }

    /// Whether there is capacity for a session: on `preferred` if that node is ready and not full,
    /// otherwise on any node. No node gets more than `max_per_node` sessions.
    fn can_take(&self, preferred: Option<&NodeId>, max_per_node: usize) -> bool {
        match self.preferred_index(preferred) {
            Some(at) => self.nodes[at].placed < max_per_node,
            None => {
                let allow_unready = !self.has_ready_node();
                let can_place = |load: &NodeLoad| {
                    load.can_take_over(allow_unready) && load.placed < max_per_node
                };
                self.nodes.iter().any(can_place)
            }
        }
    }

    /// Whether a ready node has capacity, now or in a later batch. Then no other node is needed.
    fn has_ready_node(&self) -> bool {
        self.nodes.iter().any(|load| load.can_take_over(false))
    }

    fn preferred_index(&self, preferred: Option<&NodeId>) -> Option<usize> {
        let is_preferred =
            |load: &NodeLoad| Some(&load.node) == preferred && load.can_take_over(false);
        self.nodes.iter().position(is_preferred)
    }

    /// Returns the node that would have the lowest relative load with one more session, among those
    /// that `accepts` allows. Ready nodes are preferred. If several are equal, the first by name is
    /// returned.
    fn least_loaded(&mut self, accepts: impl Fn(&NodeLoad) -> bool) -> Option<&mut NodeLoad> {
        let candidates = self.nodes.iter_mut().filter(|load| accepts(load));
        candidates.min_by(|one, other| {
            let unready = (!one.is_ready).cmp(&!other.is_ready);
            unready
                .then(one.relative_load(other).cmp(&other.relative_load(one)))
                .then_with(|| one.node.cmp(&other.node))
        })
    }
}

/// Moves of sessions whose owners end or drain, with a limit for each destination.
#[derive(Clone, Debug)]
pub struct MoveBatch {
    loads: ClusterLoad,
    max_per_node: usize,
    moves: BTreeMap<ConsumerId, Move>,
}

impl MoveBatch {
    /// Creates an empty batch. One node gets at most `max_per_node` sessions.
    pub fn new(loads: ClusterLoad, max_per_node: usize) -> Self {
        Self {
            loads,
            max_per_node,
            moves: BTreeMap::new(),
        }
    }

    /// Returns whether there is capacity for a session that should go to `preferred`, if that node
    /// accepts sessions.
    pub fn has_capacity(&self, preferred: Option<&NodeId>) -> bool {
        self.loads.can_take(preferred, self.max_per_node)
    }

    /// Places a session on `preferred`, if that node accepts sessions, otherwise on the least
    /// loaded node. If there is no capacity, the session is left for the next batch.
    pub fn place(&mut self, session: &SessionView, preferred: Option<&NodeId>) {
        if self.moves.contains_key(&session.id) {
            return;
        }
        if let Some(to) = self.loads.place_takeover(preferred, self.max_per_node) {
            let to = Move {
                epoch: session.epoch,
                assignment_revision: session.assignment_revision(),
                to,
                handover: None,
            };
            self.moves.insert(session.id.clone(), to);
        }
    }

    /// Returns the planned move of each session.
    pub fn into_moves(self) -> BTreeMap<ConsumerId, Move> {
        self.moves
    }
}

/// Chooses a destination for each session that a node hands over: the node that is the least loaded
/// after the sessions before it were placed. A node that is not ready gets a session only if no
/// other node has capacity. Sessions for which no node has capacity are left out.
pub fn choose_destinations(
    mut loads: ClusterLoad,
    sessions: impl IntoIterator<Item = ConsumerId>,
) -> BTreeMap<ConsumerId, NodeId> {
    let mut placed = BTreeMap::new();
    for session in sessions {
        if placed.contains_key(&session) {
            continue;
        }
        let Some(to) = loads.place_takeover(None, usize::MAX) else {
            break;
        };
        placed.insert(session, to);
    }
    placed
}

/// The policy that says when and how fast sessions are rebalanced.
#[derive(Clone, Copy, Debug)]
pub struct RebalancePolicy {
    /// The maximum number of sessions that move at the same time, in the whole cluster.
    pub max_moves: usize,
    /// How far a node must be from its fair share before any session moves, in percent of that
    /// share. It must also be two sessions away, or more than one if it has none.
    pub tolerance_percent: u8,
    /// The time between two requests for more moves.
    pub interval: Duration,
    /// How long a leader must have led before it rebalances.
    pub initial_delay: Duration,
    /// How long an owner may take to hand over a session. After that, the leader does not ask to
    /// move this session for a while.
    pub move_timeout: Duration,
}

impl Default for RebalancePolicy {
    /// At most five moves per second: each one interrupts its client for a moment, and none is
    /// urgent.
    fn default() -> Self {
        Self {
            max_moves: 5,
            tolerance_percent: 10,
            interval: Duration::from_secs(1),
            initial_delay: Duration::from_secs(5),
            move_timeout: Duration::from_secs(30),
        }
    }
}

/// How many sessions one node should hand over to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebalanceStep {
    /// The node that hands the sessions over.
    pub from: NodeId,
    /// The node that takes the sessions.
    pub to: NodeId,
    /// How many sessions move.
    pub count: usize,
}

/// Plans moves that bring the nodes closer to their fair shares, a few at a time. There are none
/// while every node is close to its share. A node that has handed sessions over does not have to
/// take them back, so rebalancing comes to an end.
pub fn plan_rebalance(loads: &ClusterLoad, policy: RebalancePolicy) -> Vec<RebalanceStep> {
    let mut ready: Vec<NodeLoad> = loads.nodes.iter().filter(|l| l.is_ready).cloned().collect();
    let capacity: i128 = ready.iter().map(|load| i128::from(load.capacity)).sum();
    let sessions: i128 = ready.iter().map(|load| i128::from(load.sessions)).sum();
    // How much a node has above its share of all sessions, multiplied by the capacity of all nodes.
    let surplus = |load: &NodeLoad| {
        i128::from(load.sessions) * capacity - sessions * i128::from(load.capacity)
    };
    let tolerance = |load: &NodeLoad| {
        let share = sessions * i128::from(load.capacity);
        // A share is rarely a whole number. Two sessions that change places move one after the other,
        // and the first must be able to leave a node that is already a fraction below its share.
        let at_least = match load.sessions {
            0 => capacity,
            _ => 2 * capacity - 1,
        };
        at_least.max(share * i128::from(policy.tolerance_percent) / 100)
    };
    let mut steps: Vec<RebalanceStep> = Vec::new();
    for _ in 0..policy.max_moves {
        let is_unbalanced = ready
            .iter()
            .any(|load| surplus(load).abs() > tolerance(load));
        let order = |load: &NodeLoad| (surplus(load), Reverse(load.node.clone()));
        let indexes = 0..ready.len();
        let source = indexes.clone().max_by_key(|at| order(&ready[*at]));
        let destination = indexes.min_by_key(|at| order(&ready[*at]));
        let (Some(source_index), Some(destination_index)) = (source, destination) else {
            break;
        };
        // After the move, the source still has at least as much as the destination, relative to
        // their shares.
        if !is_unbalanced
            || surplus(&ready[source_index]) - surplus(&ready[destination_index]) < 2 * capacity
        {
            break;
        }
        ready[source_index].sessions -= 1;
        ready[destination_index].sessions += 1;
        let from = ready[source_index].node.clone();
        let to = ready[destination_index].node.clone();
        match steps.iter_mut().find(|s| s.from == from && s.to == to) {
            Some(step) => step.count += 1,
            None => steps.push(RebalanceStep { from, to, count: 1 }),
        }
    }
    steps
}

#[cfg(test)]
mod tests;
