//! Holds the current identity of this process in the cluster, and its lease.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sluice_raft::Node;
use sluice_raft::agent::{BootClock, MonotonicClock, NodePhase, NodeStatus};
use sluice_types::{NodeId, NodeName};
use tokio::sync::watch;

/// The node name and the incarnation of this process. The name never changes. After the
/// process was declared dead, it gets a new incarnation. Clones share the same state.
#[derive(Clone)]
pub struct NodeIdentity {
    status: watch::Receiver<NodeStatus>,
    clock: Arc<dyn MonotonicClock>,
}

impl NodeIdentity {
    /// Creates an identity that follows the status of this process in its cluster. `clock` is the
    /// clock of its leases.
    pub fn new(status: watch::Receiver<NodeStatus>, clock: Arc<dyn MonotonicClock>) -> Self {
        Self { status, clock }
    }

    /// Creates the identity of a process with its own registry: its incarnation and its lease never
    /// end.
    pub fn standalone(node: NodeId) -> Self {
        let (_, status) = watch::channel(NodeStatus::standalone(node));
        Self::new(status, Arc::new(BootClock))
    }

    pub fn node(&self) -> NodeId {
        self.status.borrow().node.clone()
    }

    pub fn name(&self) -> NodeName {
        self.status.borrow().node.name.clone()
    }

    /// Returns whether `node` is this process in its current incarnation.
    pub fn is(&self, node: &NodeId) -> bool {
        self.status.borrow().node == *node
    }

    /// Returns whether this is the first of these nodes that accepts work. They are sorted by name.
    /// That node does the work that only one needs to do.
    pub fn is_first(&self, nodes: &[Node]) -> bool {
        let first = nodes.iter().find(|node| node.accepts_work());
        first.is_some_and(|node| self.is(&node.id))
    }

    /// Returns the remaining time of the lease; zero if there is none.
    pub fn remaining_lease(&self) -> Duration {
        let now = self.clock.now();
        self.status.borrow().remaining_lease(now)
    }

    /// Returns whether this process may open the sessions of `owner` now.
    pub fn may_open(&self, owner: &NodeId) -> bool {
        let now = self.clock.now();
        let status = self.status.borrow();
        status.node == *owner && !status.remaining_lease(now).is_zero()
    }

    /// Waits until the process has a lease.
    pub async fn wait_for_lease(&self) {
        let mut status = self.status.clone();
        let leased = status.wait_for(|now| !now.remaining_lease(self.clock.now()).is_zero());
        if leased.await.is_err() {
            // The status no longer changes, so there will be no lease.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the lease has expired without being renewed.
    pub async fn wait_for_lease_end(&self) {
        while !self.remaining_lease().is_zero() {
            tokio::time::sleep(self.remaining_lease()).await;
        }
    }

    /// Waits until the current incarnation reaches this phase.
    pub async fn wait_for_phase(&self, phase: NodePhase) {
        let mut status = self.status.clone();
        if status.wait_for(|now| now.phase == phase).await.is_err() {
            // The status no longer changes.
            std::future::pending::<()>().await;
        }
    }
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status.borrow().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use sluice_raft::BootInstant;
    use sluice_types::Incarnation;

    use super::*;

    struct FixedMonotonicClock;

    impl MonotonicClock for FixedMonotonicClock {
        fn now(&self) -> BootInstant {
            BootInstant::from_origin(Duration::from_secs(60))
        }
    }

    fn name() -> NodeName {
        "n".parse().unwrap()
    }

    #[tokio::test]
    async fn a_standalone_node_always_has_a_lease() {
        let node = NodeId {
            name: name(),
            incarnation: Incarnation::random(),
        };
        let identity = NodeIdentity::standalone(node.clone());
        assert!(identity.is(&node) && identity.may_open(&node));
        assert!(identity.remaining_lease() > Duration::from_secs(1 << 30));
        identity.wait_for_lease().await;
        let other = NodeId {
            name: name(),
            incarnation: Incarnation::random(),
        };
        assert!(!identity.may_open(&other));
    }

    #[tokio::test]
    async fn sessions_of_an_ended_incarnation_are_not_opened() {
        let (sender, receiver) = watch::channel(NodeStatus::new(name()));
        let identity = NodeIdentity::new(receiver, Arc::new(FixedMonotonicClock));
        let first = identity.node();
        assert!(!identity.may_open(&first), "it has no lease yet");
        sender.send_modify(|status| {
            status.phase = NodePhase::Registered;
            status.extend_lease(FixedMonotonicClock.now(), Duration::from_secs(3));
        });
        assert!(identity.may_open(&first));
        sender.send_modify(|status| status.phase = NodePhase::Ended);
        identity.wait_for_phase(NodePhase::Ended).await;
        assert!(!identity.may_open(&first));
        sender.send_replace(NodeStatus::new(name()));
        assert!(!identity.is(&first));
    }
}
