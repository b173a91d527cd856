//! Finds the process of a node, for data that only this process has, and notices its end.

use std::time::Duration;

use sluice_raft::{Node, NodeState};
use sluice_runtime::Deadline;
use sluice_types::{NodeId, NodeName};

use super::host::SessionHost;
use super::{Error, Owner, Ownership, RoutedRequest};
use crate::Located;

/// The maximum time between two checks while a request waits.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The process of a node, as far as the registry shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeProcess {
    Local,
    /// The node was declared dead. Its process has ended, or it still runs: then it was frozen or
    /// cut off from the cluster, and may respond at this address.
    DeclaredDead(Owner),
    /// The node was removed from the cluster, or has never been in it.
    Removed,
}

impl<H: SessionHost> Ownership<H> {
    /// Finds the process of a node, and waits while it cannot be reached.
    /// [`NodeProcess::DeclaredDead`] and [`NodeProcess::Removed`] are returned only after a
    /// linearizable read, because the local copy of the registry may not have the latest
    /// incarnation yet.
    ///
    /// # Errors
    /// [`Error::OwnerUnavailable`] if the process could not be reached before the deadline, or if
    /// another node forwarded the request. [`Error::NoQuorum`].
    pub async fn find_process(
        &self,
        name: &NodeName,
        deadline: Deadline,
        request: &RoutedRequest,
    ) -> Result<Located<NodeProcess>, Error> {
        if *name == self.core.identity.name() {
            return Ok(Located::Here(NodeProcess::Local));
        }
        if request.is_forwarded() {
            return Err(Error::OwnerUnavailable);
        }
        let registry = &self.core.registry;
        let is_dead = |node: &Node| node.state == NodeState::Dead;
        let mut changes = registry.watch_all();
        loop {
            let mut known = registry.node(name);
            if known.as_ref().is_none_or(is_dead) {
                registry.catch_up().await.map_err(|_| Error::NoQuorum)?;
                known = registry.node(name);
            }
            let Some(node) = known else {
                return Ok(Located::Here(NodeProcess::Removed));
            };
            if is_dead(&node) {
                return Ok(Located::Here(NodeProcess::DeclaredDead(Owner {
                    node: node.id,
                    address: node.address,
                    epoch: None,
                })));
            }
            if let Some(address) = request.reachable_address(&node.id, registry) {
                return Ok(Located::At(Owner {
                    node: node.id,
                    address,
                    epoch: None,
                }));
            }
            tokio::select! {
                () = changes.changed() => {}
                () = tokio::time::sleep(RECHECK_INTERVAL) => {}
                () = tokio::time::sleep_until(deadline.instant()) => {
                    return Err(Error::OwnerUnavailable);
                }
            }
        }
    }

    /// Finds the node that should serve the requests with this key, by rendezvous hashing. Nodes
    /// may disagree for a moment, and each serves what was forwarded to it.
    pub fn find_preferred_node(&self, key: &str, request: &RoutedRequest) -> Located<()> {
        let registry = &self.core.registry;
        let identity = &self.core.identity;
        let own = registry.node(&identity.name());
        let Some(own) =
            own.filter(|_| !request.is_forwarded() && !identity.remaining_lease().is_zero())
        else {
            return Located::Here(());
        };
        // An older node may not know the request.
        let candidates = registry.nodes().into_iter().filter(|node| {
            node.accepts_work()
                && node.protocol_version >= own.protocol_version
                && (node.id == own.id || request.reachable_address(&node.id, registry).is_some())
        });
        let weight = |node: &Node| {
            let checksum = crc32fast::hash(format!("{key} {}", node.id.name).as_bytes());
            // A checksum alone would order similar names in the same way for many keys.
            checksum.wrapping_mul(0x9e37_79b9)
        };
        match candidates
            .max_by_key(weight)
            .filter(|node| node.id != own.id)
        {
            None => Located::Here(()),
            Some(node) => Located::At(Owner {
                node: node.id,
                address: node.address,
                epoch: None,
            }),
        }
    }

    /// Returns whether the leader gets the heartbeats of this node and of another one.
    pub fn is_alive_with(&self, other: &NodeId) -> bool {
        let known = self.core.registry.node(&other.name);
        let is_alive = known.is_some_and(|it| it.id == *other && it.state != NodeState::Dead);
        is_alive && !self.core.identity.remaining_lease().is_zero()
    }

    /// Waits until this incarnation of a node has ended, according to the local copy of the
    /// registry.
    pub async fn wait_until_dead(&self, node: &NodeId) {
        let mut changes = self.core.registry.watch_nodes();
        loop {
            let known = self.core.registry.node(&node.name);
            if !known.is_some_and(|known| known.id == *node && known.state != NodeState::Dead) {
                return;
            }
            changes.changed().await;
        }
    }

    /// Calls `on_death` whenever an incarnation of a node ends, according to the local copy of the
    /// registry. Never returns.
    pub async fn watch_deaths(&self, on_death: impl Fn(&NodeName)) {
        let mut changes = self.core.registry.watch_nodes();
        let mut before: Vec<NodeId> = Vec::new();
        loop {
            let nodes = self.core.registry.nodes().into_iter();
            let living = nodes.filter(|node| node.state != NodeState::Dead);
            let living: Vec<NodeId> = living.map(|node| node.id).collect();
            for ended in before.iter().filter(|node| !living.contains(node)) {
                on_death(&ended.name);
            }
            before = living;
            changes.changed().await;
        }
    }

    /// Waits until this node has lost its lease, because no leader with a majority gets its
    /// heartbeats. A node that has not had a lease yet has not lost one.
    pub async fn wait_until_lease_lost(&self) {
        self.core.identity.wait_for_lease().await;
        loop {
            match self.core.identity.remaining_lease() {
                Duration::ZERO => return,
                left => tokio::time::sleep(left).await,
            }
        }
    }
}
