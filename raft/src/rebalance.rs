//! Plans which sessions the owners should hand over so that all nodes have their share of the load.
//! It only computes: it does no I/O and reads no clock.
//!
//! ```text
//!   load uneven ──▶ overloaded nodes report their ──▶ the leader requests moves for some of them
//!       ▲           longest idle sessions                  │ in each heartbeat response
//!       │                                                  ▼
//!       └──── moved, timed out, or destination ended ◀── the owner hands over
//! ```
//!
//! Only an owner can hand over a session without losing anything. So the leader requests the move
//! from the owner in every heartbeat response until it is done. Nothing is requested while
//! something is more urgent: an owner has ended, a node sends no heartbeats or drains, requests are
//! waiting for a session, or the leader is new. Nor is anything requested during a burst of new
//! sessions: nodes create them at different speeds, so the load only looks uneven.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_types::{Claim, ConsumerId, NodeId};

use crate::liveness::Liveness;
use crate::placement::{ClusterLoad, RebalancePolicy, plan_rebalance};
use crate::{BootInstant, NodeState, Registry, Session};

/// How long a waiting request can stop rebalancing. Without this limit, a session that cannot be
/// opened would stop it forever.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(30);

/// How long a session is left alone after its owner did not hand it over in time, as a multiple of
/// [`RebalancePolicy::move_timeout`].
const RETRY_DELAY_FACTOR: u32 = 10;

/// Sessions arrive in a burst if their number grows by more than both of these within [`BURST_TIME`],
/// which steady growth cannot keep doing. A burst has ended when that has not happened for as long.
const BURST_SESSIONS: usize = 5;
const BURST_PERCENT: usize = 5;
const BURST_TIME: Duration = Duration::from_secs(5);

/// The number of sessions in the cluster at some time.
#[derive(Clone, Copy, Debug)]
struct SessionCount {
    sessions: usize,
    at: BootInstant,
}

/// A session that the leader requests its owner to hand over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedMove {
    /// The session, with the epoch of its current owner. If the claim is no longer valid, the move
    /// is done.
    pub claim: Claim,
    pub to: NodeId,
}

/// A requested move that is not done yet.
#[derive(Clone, Debug)]
struct PendingMove {
    from: NodeId,
    request: RequestedMove,
    requested_at: BootInstant,
}

/// The planner that evens out the load by moving sessions between nodes, during one Raft term.
#[derive(Clone, Debug)]
pub struct RebalancePlanner {
    policy: RebalancePolicy,
    paused_until: BootInstant,
    last_count: Option<SessionCount>,
    is_stable: bool,
    pending: BTreeMap<ConsumerId, PendingMove>,
    last_request_at: Option<BootInstant>,
    /// Sessions that were not handed over in time, and until when they are left alone.
    postponed: BTreeMap<ConsumerId, BootInstant>,
    /// The sessions that requests are waiting for, and since when.
    awaited_since: BTreeMap<ConsumerId, BootInstant>,
    sources: BTreeSet<NodeId>,
}

impl RebalancePlanner {
    /// Creates a planner without any requested move. `now` must be after the election.
    pub fn new(policy: RebalancePolicy, now: BootInstant) -> Self {
        Self {
            policy,
            paused_until: now + policy.initial_delay,
            last_count: None,
            is_stable: false,
            pending: BTreeMap::new(),
            last_request_at: None,
            postponed: BTreeMap::new(),
            awaited_since: BTreeMap::new(),
            sources: BTreeSet::new(),
        }
    }

    /// Decides which moves are requested from now on. `awaited_sessions` are the sessions that
    /// requests are waiting for. `longest_idle` returns the longest idle sessions that a node has
    /// reported. [`Liveness::refresh`] must have been called for the same registry and time.
    pub fn refresh<'a>(
        &mut self,
        registry: &Registry,
        liveness: &Liveness,
        awaited_sessions: &BTreeSet<ConsumerId>,
        longest_idle: impl Fn(&NodeId) -> &'a [ConsumerId],
        now: BootInstant,
    ) {
        self.update_awaited(awaited_sessions, now);
        self.remove_finished(registry, liveness, now);
        self.pause_during_burst(registry.session_count(), now);
        self.sources.clear();
        self.is_stable = self.is_cluster_stable(registry, liveness, now);
        if !self.is_stable {
            return;
        }
        let mut loads = ClusterLoad::of(registry, |node| liveness.is_ready(node));
        for PendingMove { from, request, .. } in self.pending.values() {
            loads.move_session(from, &request.to);
        }
        let policy = RebalancePolicy {
            max_moves: self.policy.max_moves.saturating_sub(self.pending.len()),
            ..self.policy
        };
        let steps = plan_rebalance(&loads, policy);
        self.sources = steps.iter().map(|step| step.from.clone()).collect();
        let next_request_at = self.last_request_at.map(|at| at + self.policy.interval);
        if next_request_at.is_some_and(|later| later > now) {
            return;
        }
        for step in steps {
            let ids = longest_idle(&step.from).iter();
            let sessions = ids.filter_map(|id| registry.session(id));
            let may_move = |session: &&crate::SessionView| {
                session.owner == step.from
                    && session.is_active()
                    && !self.pending.contains_key(&session.id)
                    && !self.postponed.contains_key(&session.id)
            };
            let chosen: Vec<Claim> = sessions
                .filter(may_move)
                .take(step.count)
                .map(|session| session.claim())
                .collect();
            for claim in chosen {
                self.last_request_at = Some(now);
                self.request_move(claim, &step.from, &step.to, now);
            }
        }
    }

    fn request_move(&mut self, claim: Claim, from: &NodeId, to: &NodeId, now: BootInstant) {
        let pending_move = PendingMove {
            from: from.clone(),
            request: RequestedMove {
                claim,
                to: to.clone(),
            },
            requested_at: now,
        };
        self.pending
            .insert(pending_move.request.claim.id.clone(), pending_move);
    }

    /// Returns the moves that are requested from the node. They stay the same until they are done
    /// or time out, or until something is more urgent.
    pub fn requested_moves(&self, node: &NodeId) -> Vec<RequestedMove> {
        if !self.is_stable {
            return Vec::new();
        }
        let own = self
            .pending
            .values()
            .filter(|pending_move| pending_move.from == *node);
        own.map(|pending_move| pending_move.request.clone())
            .collect()
    }

    /// Returns whether the node should report its longest idle sessions.
    pub fn is_source(&self, node: &NodeId) -> bool {
        self.sources.contains(node)
    }

    fn pause_during_burst(&mut self, sessions: usize, now: BootInstant) {
        let count = SessionCount { sessions, at: now };
        let last = self.last_count.get_or_insert(count);
        let ordinary_growth = BURST_SESSIONS.max(last.sessions * BURST_PERCENT / 100);
        let is_burst = sessions > last.sessions + ordinary_growth;
        if is_burst {
            self.paused_until = self.paused_until.max(now + BURST_TIME);
        }
        if is_burst || now >= last.at + BURST_TIME {
            *last = count;
        }
    }

    fn update_awaited(&mut self, awaited_sessions: &BTreeSet<ConsumerId>, now: BootInstant) {
        self.awaited_since
            .retain(|id, _| awaited_sessions.contains(id));
        for id in awaited_sessions {
            self.awaited_since.entry(id.clone()).or_insert(now);
        }
    }

    /// Removes the moves that are done, have timed out, or are no longer possible.
    fn remove_finished(&mut self, registry: &Registry, liveness: &Liveness, now: BootInstant) {
        self.postponed.retain(|_, until| *until > now);
        let is_unchanged = |session: &Session, pending_move: &PendingMove| {
            session.epoch == pending_move.request.claim.epoch && session.owner == pending_move.from
        };
        let policy = self.policy;
        let postponed = &mut self.postponed;
        self.pending.retain(|id, pending_move| {
            let to = &pending_move.request.to;
            let session = registry.session(id);
            let is_pending = session.is_some_and(|session| is_unchanged(session, pending_move))
                && registry.accepts_work(to)
                && liveness.is_ready(to);
            if is_pending && pending_move.requested_at + policy.move_timeout <= now {
                postponed.insert(id.clone(), now + policy.move_timeout * RETRY_DELAY_FACTOR);
                return false;
            }
            is_pending
        });
    }

    /// Whether nothing is more urgent than rebalancing.
    fn is_cluster_stable(
        &self,
        registry: &Registry,
        liveness: &Liveness,
        now: BootInstant,
    ) -> bool {
        let is_settled = |node: &crate::Node| match node.state {
            NodeState::Alive if !node.is_excluded => liveness.is_connected(&node.id),
            NodeState::Alive | NodeState::Draining => registry.owned_count(&node.id) == 0,
            // Its sessions count as sessions of a dead owner, which is checked below.
            NodeState::Dead => true,
        };
        let is_recent = |since: &BootInstant| now.since(*since) < MAX_REQUEST_WAIT;
        liveness.has_quorum(now)
            && now >= self.paused_until
            && registry.dead_owners().next().is_none()
            && registry.nodes().all(is_settled)
            && !self.awaited_since.values().any(is_recent)
    }
}

#[cfg(test)]
mod tests;
