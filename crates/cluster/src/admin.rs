//! Lists and changes the nodes of the cluster, for the admin API.

use std::time::Duration;

use sluice_raft::Node;
use sluice_raft::agent::{ClusterReport, NodeChangeError, NodeReport, Role};
use sluice_types::NodeName;

use crate::membership::ClusterMember;

/// The reason why a change of a node was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeAdminError {
    #[error(transparent)]
    Node(#[from] NodeChangeError),
    /// The node has no volume. Its registry is in its own process, so no other node can take its
    /// sessions over.
    #[error("the node has no cluster")]
    Standalone,
}

impl ClusterMember {
    /// Returns the state of the cluster. On a node without a volume, it contains only this node.
    pub async fn report(&self) -> ClusterReport {
        match &self.membership {
            Some(membership) => hide_unconfirmed_leader(membership.agent.cluster_report().await),
            None => self.report_standalone(),
        }
    }

    /// A registry in memory has no log and grants no leases. Its node is its own leader.
    fn report_standalone(&self) -> ClusterReport {
        let to_report = |node: Node| NodeReport {
            role: Some(Role::Leader),
            session_count: self.registry.owned_by(&node.id).len(),
            is_ready: None,
            has_left: false,
            applied: None,
            lease: None,
            node,
        };
        let nodes: Vec<NodeReport> = self.registry.nodes().into_iter().map(to_report).collect();
        ClusterReport {
            id: None,
            leader: nodes.first().map(|report| report.node.id.name.to_string()),
            term: 0,
            nodes,
        }
    }

    /// Drains a node: it hands its sessions over and gets no new ones.
    ///
    /// # Errors
    /// If the node is unknown, dead, without a cluster or the last one that accepts work, or the
    /// registry cannot be changed.
    pub async fn drain(&self, name: &NodeName) -> Result<(), NodeAdminError> {
        match &self.membership {
            Some(membership) => Ok(membership.agent.drain(name).await?),
            None => self.check_known(name).and(Err(NodeAdminError::Standalone)),
        }
    }

    /// Ends the drain of a node, so that it gets sessions again.
    ///
    /// # Errors
    /// If the node is unknown or dead, or the registry cannot be changed.
    pub async fn undrain(&self, name: &NodeName) -> Result<(), NodeAdminError> {
        match &self.membership {
            Some(membership) => Ok(membership.agent.undrain(name).await?),
            // A node without a volume never drains.
            None => self.check_known(name),
        }
    }

    /// Removes a dead node from the registry.
    ///
    /// # Errors
    /// If the node is unknown or not dead, or the registry cannot be changed.
    pub async fn remove(&self, name: &NodeName) -> Result<(), NodeAdminError> {
        match &self.membership {
            Some(membership) => Ok(membership.agent.remove(name).await?),
            None => self
                .check_known(name)
                .and(Err(NodeChangeError::NotDead.into())),
        }
    }

    fn check_known(&self, name: &NodeName) -> Result<(), NodeAdminError> {
        let node = self.registry.node(name);
        node.map(drop).ok_or(NodeChangeError::Unknown.into())
    }
}

/// Hides a leader that no majority confirms. A leader that has lost its majority still reports
/// itself as the leader, but it grants no leases, not even to itself.
fn hide_unconfirmed_leader(mut report: ClusterReport) -> ClusterReport {
    for node in &mut report.nodes {
        if node.role == Some(Role::Leader) && node.lease == Some(Duration::ZERO) {
            node.role = Some(Role::Voter);
            report.leader = None;
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use sluice_types::SystemClock;

    use super::*;
    use crate::membership::NodeInfo;

    #[tokio::test]
    async fn a_node_without_a_volume_responds_for_itself() {
        let name: NodeName = "a".parse().unwrap();
        let info = NodeInfo {
            name: name.clone(),
            address: "localhost:1".parse().unwrap(),
            capacity: 1,
        };
        let nodes = ClusterMember::standalone(&info, &SystemClock);
        let id = nodes.identity().node();
        let report = nodes.report().await;
        assert_eq!((report.id, report.leader.as_deref()), (None, Some("a")));
        assert_eq!(report.nodes.len(), 1);
        assert_eq!(report.nodes[0].node.id, id);

        assert_eq!(nodes.drain(&name).await, Err(NodeAdminError::Standalone));
        assert_eq!(nodes.undrain(&name).await, Ok(()));
        let not_dead = Err(NodeChangeError::NotDead.into());
        assert_eq!(nodes.remove(&name).await, not_dead);
        let unknown = "b".parse().unwrap();
        let missing = Err(NodeChangeError::Unknown.into());
        assert_eq!(nodes.drain(&unknown).await, missing);
        assert_eq!(nodes.undrain(&unknown).await, missing);
        assert_eq!(nodes.remove(&unknown).await, missing);
    }
}
