//! Chooses the node for a new session: the one that received the subscribe, unless another is much
//! better.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_actors::SessionError;
use sluice_raft::placement::PlacementError;
use sluice_runtime::{Admission, Capacity, Deadline, Headroom};
use sluice_types::NodeId;
use tokio::time::Instant;

use super::handover::is_node_draining;
use super::host::SessionHost;
use super::subscribe::SubscribeCall;
use super::{Error, Owner};

/// The maximum time between two attempts to find a node for a session.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a subscribe waits while sessions that are starting leave no capacity.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

impl<H: SessionHost> SubscribeCall<H> {
    /// Refuses the subscribe if the session should start on another node. A forwarded subscribe is
    /// never refused here.
    pub(super) fn check_placement(&self) -> Result<(), Error> {
        if self.request.is_forwarded() {
            return Ok(());
        }
        let chosen = self
            .core
            .recent_placements
            .choose(Instant::now(), |recent| {
                let is_usable = |node: &NodeId| !self.request.was_avoided(node);
                let preferred = self.core.identity.name();
                self.core
                    .registry
                    .choose_node(&preferred, is_usable, recent)
            });
        let node = match chosen {
            Ok(node) if !self.core.identity.is(&node) => node,
            // If no other node is known, this node handles the subscribe and reports errors.
            Ok(_) | Err(PlacementError::NoNode) => return Ok(()),
            Err(PlacementError::AllFull) => return Err(self.too_many_sessions().into()),
        };
        match self.request.reachable_address(&node, &self.core.registry) {
            Some(address) => Err(Error::OnOtherNode(Owner {
                node,
                address,
                epoch: None,
            })),
            None => Ok(()),
        }
    }

    /// Gets the open files and threads for the session on this node. If there are none, refuses the
    /// subscribe in favour of a node that has not refused it yet.
    pub(super) async fn admit(&self, partitions: u64) -> Result<Admission, Error> {
        let core = &self.core;
        let request = &self.request;
        let deadline = self.deadline.min(Deadline::after(ADMISSION_TIMEOUT));
        let headroom = || Headroom {
            partitions,
            ..core.headroom(request.caller())
        };
        let limit = match Capacity::of_process()
            .wait_to_admit(headroom, deadline)
            .await
        {
            Ok(admission) => return Ok(admission),
            Err(_) if request.is_forwarded() => return Err(Error::Misdirected { epoch: None }),
            Err(limit) => limit,
        };
        let is_usable = |node: &NodeId| !core.identity.is(node) && !request.was_avoided(node);
        let node = core
            .registry
            .choose_node(&core.identity.name(), is_usable, []);
        let other = node.ok().filter(is_usable).and_then(|node| {
            let address = request.reachable_address(&node, &core.registry)?;
            let epoch = None;
            Some(Error::OnOtherNode(Owner {
                node,
                address,
                epoch,
            }))
        });
        Err(other.unwrap_or_else(|| SessionError::NodeFull(limit).into()))
    }

    /// Returns the error for a cluster in which all nodes are full.
    fn too_many_sessions(&self) -> SessionError {
        let name = self.core.identity.name();
        let this_node = self.core.registry.node(&name);
        let limit = this_node.map_or(0, |own| usize::try_from(own.capacity).unwrap_or(usize::MAX));
        SessionError::TooManySessions { limit }
    }

    /// Waits until a node accepts the session, after the registry has refused this node. This may
    /// be the same node later.
    pub(super) async fn wait_for_placement(&self) -> Result<(), Error> {
        if self.request.is_forwarded() {
            return Err(Error::Misdirected { epoch: None });
        }
        let preferred = self.core.identity.name();
        let mut changes = self.core.registry.watch_all();
        let mut has_waited = false;
        loop {
            let is_usable = |node: &NodeId| !self.is_avoided(node);
            match self.core.registry.choose_node(&preferred, is_usable, []) {
                Ok(node) if self.is_avoided(&node) => {}
                Ok(node) if self.core.identity.is(&node) && !has_waited => {}
                Ok(_) => return Ok(()),
                Err(PlacementError::AllFull) => return Err(self.too_many_sessions().into()),
                Err(PlacementError::NoNode) if is_node_draining(&self.core) => {
                    return Err(Error::ShuttingDown);
                }
                Err(PlacementError::NoNode) => {}
            }
            tokio::select! {
                () = changes.changed() => {}
                // A node that could not be reached may be tried again after a while.
                () = tokio::time::sleep(RECHECK_INTERVAL) => {}
                () = tokio::time::sleep_until(self.deadline.instant()) => {
                    return Err(Error::OwnerUnavailable);
                }
            }
            has_waited = true;
        }
    }

    fn is_avoided(&self, node: &NodeId) -> bool {
        self.request.avoided().any(|avoided| avoided == node)
    }
}

/// How long a placement is counted. After this time, the session is in the local copy of the
/// registry. Counting a session twice for a short time does no harm, because it affects all nodes
/// equally.
const PLACEMENT_TTL: Duration = Duration::from_millis(500);

/// The nodes on which sessions were placed recently. Without these placements, subscribes that
/// arrive together would all go to the node that has the lowest load now.
#[derive(Debug, Default)]
pub(super) struct RecentPlacements(Mutex<VecDeque<(Instant, NodeId)>>);

impl RecentPlacements {
    /// Chooses a node for a new session, and remembers the choice. `choose` gets the nodes of the
    /// recent placements.
    fn choose<E>(
        &self,
        now: Instant,
        choose: impl FnOnce(&mut dyn Iterator<Item = &NodeId>) -> Result<NodeId, E>,
    ) -> Result<NodeId, E> {
        let mut placements = self.0.lock();
        while placements
            .pop_front_if(|(at, _)| *at + PLACEMENT_TTL <= now)
            .is_some()
        {}
        let node = choose(&mut placements.iter().map(|(_, node)| node))?;
        placements.push_back((now, node.clone()));
        Ok(node)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Incarnation;

    use super::*;

    #[test]
    fn recent_placements_are_counted_for_half_a_second() {
        let node = NodeId {
            name: "n".parse().unwrap(),
            incarnation: Incarnation::random(),
        };
        let placements = RecentPlacements::default();
        let now = Instant::now();
        let recent_count = |at: Duration| {
            let mut count = 0;
            let chosen = placements.choose(now + at, |recent| {
                count = recent.count();
                Ok::<_, ()>(node.clone())
            });
            assert_eq!(chosen, Ok(node.clone()));
            count
        };
        assert_eq!(recent_count(Duration::ZERO), 0);
        assert_eq!(recent_count(Duration::from_millis(100)), 1);
        assert_eq!(recent_count(PLACEMENT_TTL), 1);
    }
}
