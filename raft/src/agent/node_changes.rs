//! Drains nodes, ends their drain, and removes dead nodes from the registry.

use std::sync::atomic::Ordering;

use sluice_types::NodeName;

use super::NodeAgent;
use crate::{Command, CommandOutcome, Error, Node, NodeDrain, NodeState, Registry};

/// Maximum number of attempts, if other changes of the node come first.
const MAX_ATTEMPTS: usize = 5;

/// The reason why a node cannot be drained or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeChangeError {
    /// There is no node with this name.
    #[error("there is no node with this name")]
    Unknown,
    /// The node is dead. Only its process can register it again.
    #[error("the node is dead: start it again, or remove it")]
    Dead,
    /// The node is not dead. Only a dead node can be removed.
    #[error("the node is not dead: only a dead node can be removed")]
    NotDead,
    /// No other node accepts work, so a drain would leave the cluster without one.
    #[error("no other node accepts work")]
    LastNode,
    /// The registry has no quorum, or the outcome is unknown.
    #[error(transparent)]
    Registry(#[from] Error),
}

impl NodeAgent {
    /// Drains a node: it hands over its sessions and gets no new ones. It keeps running, and keeps
    /// its vote.
    ///
    /// # Errors
    /// [`NodeChangeError`]. After [`Error::OutcomeUnknown`] the node may be draining nevertheless.
    pub async fn drain(&self, name: &NodeName) -> Result<(), NodeChangeError> {
        self.change_node(name, |node, registry| match node.state {
            NodeState::Dead => Err(NodeChangeError::Dead),
            NodeState::Draining => Ok(None),
            NodeState::Alive if !registry.has_other_worker(name) => Err(NodeChangeError::LastNode),
            NodeState::Alive => Ok(Some(Command::DrainNode(NodeDrain {
                node: node.id.clone(),
                revision: node.revision,
                at: self.options.wall_clock.now(),
            }))),
        })
        .await
    }

    /// Drains this node because its process is about to end, even if it is the last one. The
    /// leader then [takes its vote](Self::wait_for_demotion).
    ///
    /// # Errors
    /// As [`drain`](Self::drain).
    pub async fn drain_to_stop(&self) -> Result<(), NodeChangeError> {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.set_state(&self.options.name, NodeState::Draining)
            .await
    }

    /// Ends the drain of a node, so that it gets sessions again.
    ///
    /// # Errors
    /// As [`drain`](Self::drain).
    pub async fn undrain(&self, name: &NodeName) -> Result<(), NodeChangeError> {
        self.set_state(name, NodeState::Alive).await
    }

    /// Removes a dead node from the registry.
    ///
    /// # Errors
    /// As [`drain`](Self::drain).
    pub async fn remove(&self, name: &NodeName) -> Result<(), NodeChangeError> {
        self.change_node(name, |node, _| match node.state {
            NodeState::Dead => Ok(Some(Command::RemoveNode {
                node: node.id.clone(),
                at: self.options.wall_clock.now(),
            })),
            NodeState::Alive | NodeState::Draining => Err(NodeChangeError::NotDead),
        })
        .await
    }

    async fn set_state(&self, name: &NodeName, to: NodeState) -> Result<(), NodeChangeError> {
        self.change_node(name, |node, _| {
            if node.state == NodeState::Dead {
                return Err(NodeChangeError::Dead);
            }
            let changes = node.state != to || node.keeps_vote;
            Ok(changes.then(|| Command::ChangeNode {
                node: node.id.clone(),
                revision: node.revision,
                to,
                at: self.options.wall_clock.now(),
            }))
        })
        .await
    }

    /// Proposes the command that `decide` returns for the node's present state. Decides again if
    /// the node has changed meanwhile.
    async fn change_node(
        &self,
        name: &NodeName,
        decide: impl Fn(&Node, &Registry) -> Result<Option<Command>, NodeChangeError>,
    ) -> Result<(), NodeChangeError> {
        for _ in 0..MAX_ATTEMPTS {
            self.consensus.registry_client.catch_up().await?;
            let decision = {
                let registry = self.consensus.replica.read();
                let node = registry.node(name).ok_or(NodeChangeError::Unknown)?;
                decide(node, &registry)?
            };
            let Some(command) = decision else {
                return Ok(());
            };
            if self.consensus.registry_client.propose(command).await?
                == CommandOutcome::ClusterChanged
            {
                return Ok(());
            }
        }
        // Another change came first each time.
        Err(Error::OutcomeUnknown.into())
    }
}
