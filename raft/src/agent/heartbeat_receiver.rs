//! Answers the heartbeats of nodes while this member is the leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{Clock, NodeId};

use super::clock::MonotonicClock;
use super::leader_view::{LeaderView, millis};
use crate::consensus::{LeaderHandle, not_leader_response};
use crate::liveness::HeartbeatResponse;
use crate::net::frame::{EncodedMove, Heartbeat, Response};
use crate::rebalance::RequestedMove;
use crate::replica::Replica;
use crate::{BootInstant, Consensus, Registry};

/// The receiver of heartbeats, which responds from the state of the present term. There is one only
/// while this member is the leader.
pub(crate) struct HeartbeatReceiver {
    leader_handle: LeaderHandle,
    replica: Arc<Replica>,
    wall_clock: Arc<dyn Clock>,
    active_term: Mutex<Option<ActiveTerm>>,
}

struct ActiveTerm {
    view: LeaderView,
    monotonic_clock: Arc<dyn MonotonicClock>,
    /// The id of the [`TermGuard`] of this term. The next term may begin before that guard is
    /// dropped.
    guard_key: Arc<()>,
}

impl HeartbeatReceiver {
    pub(crate) fn new(consensus: &Consensus, wall_clock: Arc<dyn Clock>) -> Self {
        Self {
            leader_handle: consensus.leader_handle.clone(),
            replica: consensus.replica.clone(),
            wall_clock,
            active_term: Mutex::new(None),
        }
    }

    pub(crate) fn handle_heartbeat(&self, heartbeat: Heartbeat) -> Response {
        let applied = self.replica.applied();
        let node = heartbeat.node.clone();
        let response = self.with_view(|view, registry, now| {
            match view.receive_heartbeat(registry, heartbeat, applied, now) {
                HeartbeatResponse::LeaseGranted(lease) => Response::LeaseGranted {
                    lease_ms: millis(lease),
                    moves: view
                        .requested_moves(&node)
                        .into_iter()
                        .map(Into::into)
                        .collect(),
                    wants_longest_idle: view.wants_longest_idle(&node),
                    at: self.wall_clock.now(),
                },
                HeartbeatResponse::NoQuorum => Response::NoQuorum,
                HeartbeatResponse::IncarnationEnded => Response::IncarnationEnded,
            }
        });
        response.unwrap_or_else(|| not_leader_response(self.leader_handle.leader()))
    }

    /// Returns the leader's summary of the last heartbeat of each node.
    pub(crate) fn heartbeat_summaries(&self) -> Response {
        match self.with_view(|view, _, now| view.heartbeat_summaries(now)) {
            Some(summaries) => Response::HeartbeatSummaries(summaries),
            None => not_leader_response(self.leader_handle.leader()),
        }
    }

    /// Returns whether this member is the leader and has received no heartbeat of this incarnation
    /// in its term.
    pub(super) fn misses_heartbeat_of(&self, node: &NodeId) -> bool {
        self.with_view(|view, _, _| !view.has_heartbeat_from(node))
            .unwrap_or(false)
    }

    /// Returns how long ago the last leadership check began that a majority has confirmed. `None`
    /// while this member is not the leader, or if there was none yet.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        self.with_view(|view, _, now| view.quorum_age(now))
            .flatten()
    }

    /// Begins to answer heartbeats for a term, until the guard is dropped.
    pub(super) fn begin_term(
        &self,
        view: LeaderView,
        monotonic_clock: Arc<dyn MonotonicClock>,
    ) -> TermGuard<'_> {
        let term_number = view.term_number();
        let guard_key = Arc::new(());
        *self.active_term.lock() = Some(ActiveTerm {
            view,
            monotonic_clock,
            guard_key: guard_key.clone(),
        });
        TermGuard {
            receiver: self,
            term_number,
            guard_key,
        }
    }

    /// Calls `act` with the leader's view, the registry and the time. Returns `None` while this
    /// member is not the leader.
    fn with_view<T>(
        &self,
        act: impl FnOnce(&mut LeaderView, &Registry, BootInstant) -> T,
    ) -> Option<T> {
        let mut active_term = self.active_term.lock();
        let ActiveTerm {
            view,
            monotonic_clock,
            ..
        } = active_term.as_mut()?;
        let registry = self.replica.read();
        Some(act(view, &registry, monotonic_clock.now()))
    }
}

impl fmt::Debug for HeartbeatReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeartbeatReceiver").finish_non_exhaustive()
    }
}

/// A guard that keeps the leader's state for one Raft term. When the guard is dropped, that state
/// is dropped too.
pub(super) struct TermGuard<'a> {
    receiver: &'a HeartbeatReceiver,
    term_number: u64,
    guard_key: Arc<()>,
}

impl TermGuard<'_> {
    pub(super) fn term_number(&self) -> u64 {
        self.term_number
    }

    /// Calls `act` with the leader's view, the registry and the time.
    pub(super) fn with_view<T>(
        &self,
        act: impl FnOnce(&mut LeaderView, &Registry, BootInstant) -> T,
    ) -> Option<T> {
        self.receiver.with_view(act)
    }
}

impl Drop for TermGuard<'_> {
    fn drop(&mut self) {
        let mut active_term = self.receiver.active_term.lock();
        active_term.take_if(|active| Arc::ptr_eq(&active.guard_key, &self.guard_key));
    }
}

impl From<RequestedMove> for EncodedMove {
    fn from(requested: RequestedMove) -> Self {
        let RequestedMove { claim, to } = requested;
        Self { claim, to }
    }
}
