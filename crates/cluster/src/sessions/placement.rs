//! Chooses the node for a new session: the one that received the subscribe, unless another is much
//! better.
//!
//! A node places only a few sessions at a time, and more as these appear in the registry. It cannot
//! see what the other nodes are placing, so this bounds the error in the loads that it compares. It
//! also starts a burst of sessions at the pace of Kafka and the registry. Started all at once, they
//! would delay each other until they time out.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_actors::SessionError;
use sluice_raft::SessionWatch;
use sluice_raft::placement::PlacementError;
use sluice_runtime::{Admission, Capacity, Deadline, Headroom, Permit, Permits};
use sluice_types::{ConsumerId, Limit, NodeId, PrincipalName};
use tracing::Span;

use super::error::NotHere;
use super::handover::is_node_draining;
use super::host::SessionHost;
use super::routed_request::RequestWatch;
use super::subscribe::SubscribeCall;
use super::{Error, Owner};

/// The maximum time between two attempts to find a node for a session.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a subscribe waits while sessions that are starting leave no capacity.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How many sessions a node places at a time, in all and for one principal.
const MAX_TURNS: usize = 16;
const MAX_TURNS_PER_PRINCIPAL: usize = 4;

/// How long one subscribe can make others wait, for example if its node has lost Kafka. With a
/// shorter time, a node that is only slow would get sessions faster than it can start them.
const MAX_TURN_TIME: Duration = Duration::from_secs(5);

/// The result of waiting for a turn to place a session.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Granted,
    /// Another request has created the session, or this node has lost its lease.
    Interrupted,
}

impl<H: SessionHost> SubscribeCall<H> {
    /// Waits until this node may place another session. A subscribe that was placed before, here or
    /// by the node that forwarded it, does not wait again.
    pub(super) async fn wait_for_turn(&self) -> Result<Turn, Error> {
        let core = &self.core;
        let pending = &core.pending_placements;
        if self.request.is_forwarded() || pending.contains(&self.id) {
            return Ok(Turn::Granted);
        }
        let principal = self.request.caller().sharing_principal().cloned();
        let has_lease = !core.identity.remaining_lease().is_zero();
        // The other half is for the session to start.
        let max_wait = self.deadline.remaining() / 2;
        let mut session = core.registry.watch(&self.id);
        tokio::select! {
            biased;
            () = core.wait_until_stopped() => Err(Error::ShuttingDown),
            () = wait_until_created(&mut session) => Ok(Turn::Interrupted),
            () = core.identity.wait_for_lease_end(), if has_lease => Ok(Turn::Interrupted),
            permit = pending.turns.acquire(Some(&principal)) => {
                self.hold_until_created(permit, session);
                Ok(Turn::Granted)
            }
            () = self.client.closed() => Err(Error::OwnerUnavailable),
            () = tokio::time::sleep(max_wait) => {
                Err(sluice_kafka::Error::LimitReached(Limit::NewSessions).into())
            }
        }
    }

    /// Holds the turn in a task of its own, because this call ends when the subscribe is forwarded.
    fn hold_until_created(&self, permit: Permit, mut session: SessionWatch) {
        let request = self.original_request.clone();
        self.core.spawn(Span::current(), async move {
            tokio::select! {
                () = wait_until_created(&mut session) => {}
                () = request.wait_for_end() => {}
                () = tokio::time::sleep(MAX_TURN_TIME) => {}
            }
            drop(permit);
        });
    }

    /// Refuses the subscribe if the session should start on another node. A forwarded subscribe is
    /// never refused here.
    pub(super) fn check_placement(&self) -> Result<(), NotHere> {
        if self.request.is_forwarded() {
            return Ok(());
        }
        let node = match self.place(|node| !self.request.was_avoided(node)) {
            Ok(node) if !self.core.identity.is(&node) => node,
            // If no other node is known, this node handles the subscribe and reports errors.
            Ok(_) | Err(PlacementError::NoNode) => return Ok(()),
            Err(PlacementError::AllFull) => return Err(self.too_many_sessions().into()),
        };
        match self.request.reachable_address(&node, &self.core.registry) {
            Some(address) => Err(NotHere::At(Owner {
                node,
                address,
                epoch: None,
            })),
            None => Ok(()),
        }
    }

    /// Chooses a node for the session, and counts the session there from now on.
    fn place(&self, is_usable: impl Fn(&NodeId) -> bool) -> Result<NodeId, PlacementError> {
        let registry = &self.core.registry;
        let mut pending = self.core.pending_placements.by_id.lock();
        pending.remove(&self.id);
        pending.retain(|id, placement| {
            !placement.request.has_ended() && registry.lookup(id).is_none()
        });
        let owners = pending.values().map(|placement| &placement.node);
        let node = registry.choose_node(&self.core.identity.name(), is_usable, owners)?;
        let placement = Placement {
            node: node.clone(),
            request: self.original_request.clone(),
        };
        pending.insert(self.id.clone(), placement);
        Ok(node)
    }

    /// Gets the open files and threads for the session on this node. If there are none, refuses the
    /// subscribe in favour of a node that has not refused it yet.
    pub(super) async fn admit(&self, partitions: u64) -> Result<Admission, NotHere> {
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
            Err(_) if request.is_forwarded() => {
                return Err(Error::Misdirected { epoch: None }.into());
            }
            Err(limit) => limit,
        };
        let is_usable = |node: &NodeId| !core.identity.is(node) && !request.was_avoided(node);
        let node = self.place(is_usable);
        let other = node.ok().filter(is_usable).and_then(|node| {
            let address = request.reachable_address(&node, &core.registry)?;
            let epoch = None;
            Some(NotHere::At(Owner {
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

async fn wait_until_created(session: &mut SessionWatch) {
    while session.current().is_none() {
        session.changed().await;
    }
}

/// The sessions that this node has placed, and that its copy of the registry does not have yet. On a
/// busy cluster that takes seconds, in which all others would go to the same node.
pub(super) struct PendingPlacements {
    by_id: Mutex<HashMap<ConsumerId, Placement>>,
    /// Without access rules, all clients count as one principal.
    turns: Permits<Option<PrincipalName>>,
}

impl Default for PendingPlacements {
    fn default() -> Self {
        Self {
            by_id: Mutex::default(),
            turns: Permits::new(MAX_TURNS, MAX_TURNS_PER_PRINCIPAL),
        }
    }
}

impl PendingPlacements {
    fn contains(&self, id: &ConsumerId) -> bool {
        let by_id = self.by_id.lock();
        let placement = by_id.get(id);
        placement.is_some_and(|placement| !placement.request.has_ended())
    }
}

#[derive(Debug)]
struct Placement {
    node: NodeId,
    request: RequestWatch,
}
