//! Decides whether this node has the open files and threads for a session, and moves sessions away
//! for which it has none.

use std::collections::HashSet;
use std::sync::Arc;

use sluice_access_rules::Caller;
use sluice_runtime::{Capacity, Headroom};

use super::Ownership;
use super::core::Core;
use super::handover::{Destinations, move_all};
use super::host::SessionHost;

/// How many running sessions move away at a time.
const MAX_MOVES: usize = 5;

impl<H: SessionHost> Core<H> {
    /// Returns what a new session must leave free. In a cluster, that is headroom to take over half as
    /// many sessions as the node has. A principal without a limit in its roles leaves as much as its
    /// sessions use.
    pub(super) fn headroom(&self, caller: &Caller) -> Headroom {
        let node = self.identity.node();
        let all = self.registry.owned_count(&node) as u64;
        let has_limit = self.has_session_limit(caller);
        let own = caller
            .sharing_principal()
            .filter(|_| !has_limit)
            .map(|name| {
                let sessions = self.registry.owned_by(&node);
                let principals = sessions.iter().flat_map(|it| &it.spec.principal);
                principals.filter(|it| it.name == *name).count() as u64
            });
        let for_takeover = if self.registry.nodes().len() > 1 {
            50
        } else {
            0
        };
        let for_others = own.map_or(0, |own| 100 * (own + 1) / (all + 1));
        Headroom {
            is_session: true,
            sessions: all,
            free_percent: for_others.max(for_takeover),
            ..Headroom::NEW
        }
    }
}

impl<H: SessionHost> Ownership<H> {
    /// Returns whether this node has the open files and threads to take over a session, and for its
    /// requests.
    pub fn has_capacity(&self) -> bool {
        let headroom = Headroom {
            free_percent: 0,
            ..self.core.headroom(&Caller::UNRESTRICTED)
        };
        Capacity::of_process().check(headroom).is_ok()
    }

    /// Returns how full this node is: above 1, it lacks the open files or threads for a new session.
    pub fn used_ratio(&self) -> f64 {
        Capacity::of_process().used_ratio(self.core.headroom(&Caller::UNRESTRICTED))
    }
}

/// Moves sessions to nodes that have capacity, if this one has none: those that it could not open, and a
/// few others, preferably idle ones, if its Kafka clients have grown too large.
pub(super) async fn relieve<H: SessionHost>(core: &Arc<Core<H>>, nodes: &dyn Destinations) {
    let capacity = Capacity::of_process();
    if capacity.check(Headroom::NEEDED).is_ok() {
        return;
    }
    let count = if capacity.is_exceeded() { MAX_MOVES } else { 0 };
    let idle: HashSet<_> = core.supervisor().longest_idle(count).into_iter().collect();
    let mut sessions = core.registry.owned_by(&core.identity.node());
    sessions.retain(|session| !core.supervisor().is_paused(session.creation_stamp));
    sessions.sort_by_key(|session| !idle.contains(&session.id));
    let mut moves = 0..count;
    sessions.retain(|session| core.running_session(session).is_none() || moves.next().is_some());
    if !sessions.is_empty() {
        let ids: Vec<_> = sessions.iter().map(|session| session.id.clone()).collect();
        move_all(core, sessions, nodes.ready_destinations(&ids).await).await;
    }
}
