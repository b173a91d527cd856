//! Moves a queue to the node that an operator has chosen.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_queues::StateMemory;
use sluice_raft::{Command, CommandOutcome, Node, NodeState};
use sluice_runtime::{Capacity, Headroom};
use sluice_types::{NodeName, QueueName};
use tokio::time::Instant;

use super::{ClusterQueues, Error};
use crate::NodeHealth;
use crate::peers::{PeerCall, Peers};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A query to a node about what it uses, and what it has available, for this queue.
#[derive(Serialize, Deserialize)]
pub struct CapacityQuery(QueueName);

impl PeerCall for CapacityQuery {
    const NAME: &'static str = "queue-capacity";

    type Response = QueueCapacity;
}

/// The response to a [`CapacityQuery`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct QueueCapacity {
    reaches_kafka: bool,
    can_open_kafka_client: bool,
    memory: StateMemory,
}

impl QueueCapacity {
    /// Checks that the node can run a queue whose state has this size.
    fn check(self, needed_bytes: u64) -> Result<(), MoveRefusal> {
        if !self.reaches_kafka {
            return Err(MoveRefusal::WithoutKafka);
        }
        if !self.can_open_kafka_client {
            return Err(MoveRefusal::Full);
        }
        let available_bytes = self.memory.limit_bytes;
        if needed_bytes > available_bytes {
            return Err(MoveRefusal::QueueTooLarge {
                needed_bytes,
                available_bytes,
            });
        }
        Ok(())
    }
}

/// The reason why a queue was not moved.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error(transparent)]
    Queue(#[from] Error),
    #[error("there is no node with this name")]
    UnknownNode,
    #[error("the node cannot take the queue, because {0}")]
    Refused(#[from] MoveRefusal),
}

/// The reason why a node cannot take a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveRefusal {
    #[error("it is dead")]
    Dead,
    #[error("it is draining")]
    Draining,
    #[error("it is excluded")]
    Excluded,
    #[error("it does not respond")]
    Silent,
    #[error("it does not reach Kafka")]
    WithoutKafka,
    #[error("it lacks open files, threads or memory")]
    Full,
    #[error(
        "the queue's state needs {needed_bytes} bytes, and its limits.queue_bytes leaves {available_bytes}"
    )]
    QueueTooLarge {
        needed_bytes: u64,
        available_bytes: u64,
    },
}

impl ClusterQueues {
    /// Responds to a [`CapacityQuery`].
    pub fn capacity(
        &self,
        CapacityQuery(name): &CapacityQuery,
        health: &NodeHealth,
    ) -> QueueCapacity {
        let creator = self.0.registry.queue(name).creator;
        QueueCapacity {
            reaches_kafka: health.reaches_kafka(),
            can_open_kafka_client: Capacity::of_process().check(Headroom::NEW).is_ok(),
            memory: self.0.owned.memory.of(name, creator.as_ref()).for_state(),
        }
    }

    /// Makes a node the owner of a queue, and keeps rebalancing from moving the queue away. Returns
    /// when the registry has the change. It checks no rights.
    ///
    /// # Errors
    /// See [`MoveError`]. The queue may have moved only after [`Error::OutcomeUnknown`].
    pub async fn move_to(
        &self,
        name: &QueueName,
        to: &NodeName,
        health: &NodeHealth,
        peers: &impl Peers,
    ) -> Result<(), MoveError> {
        let registry = &self.0.registry;
        loop {
            self.lookup_latest(name).await?.ok_or(Error::NotFound)?;
            let target = registry.node(to).ok_or(MoveError::UnknownNode)?;
            self.check_target(name, &target, health, peers).await?;
            let placement = registry.queue(name).placement.ok_or(Error::NotFound)?;
            let command = Command::MoveQueue {
                name: name.clone(),
                replaces: placement.number,
                to: target.id,
                is_pinned: true,
            };
            let outcome = registry.propose(command).await.map_err(Error::from)?;
            // Otherwise the queue or the node has changed meanwhile.
            if let CommandOutcome::QueueChanged(_) = outcome {
                return Ok(());
            }
        }
    }

    async fn check_target(
        &self,
        name: &QueueName,
        target: &Node,
        health: &NodeHealth,
        peers: &impl Peers,
    ) -> Result<(), MoveRefusal> {
        match target.state {
            NodeState::Dead => return Err(MoveRefusal::Dead),
            NodeState::Draining => return Err(MoveRefusal::Draining),
            NodeState::Alive if target.is_excluded => return Err(MoveRefusal::Excluded),
            NodeState::Alive => {}
        }
        let query = CapacityQuery(name.clone());
        let ask = async |node: &Node| {
            if self.0.identity.is(&node.id) {
                return Some(self.capacity(&query, health));
            }
            peers
                .ask(node, &query, Instant::now() + QUERY_TIMEOUT)
                .await
        };
        let of_owner = match self.owner(name) {
            Some(owner) if owner.id == target.id => return Ok(()),
            Some(owner) => ask(&owner).await,
            None => None,
        };
        // An owner that does not respond must not keep its queue from being moved.
        let needed_bytes = of_owner.map_or(0, |capacity| capacity.memory.used_bytes);
        ask(target)
            .await
            .ok_or(MoveRefusal::Silent)?
            .check(needed_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_needs_kafka_and_capacity_for_the_state_of_the_queue() {
        let mut capacity = QueueCapacity {
            reaches_kafka: true,
            can_open_kafka_client: true,
            memory: StateMemory {
                used_bytes: 0,
                limit_bytes: 100,
            },
        };
        assert_eq!(capacity.check(100), Ok(()));
        let too_large = MoveRefusal::QueueTooLarge {
            needed_bytes: 101,
            available_bytes: 100,
        };
        assert_eq!(capacity.check(101), Err(too_large));
        capacity.can_open_kafka_client = false;
        assert_eq!(capacity.check(0), Err(MoveRefusal::Full));
        capacity.reaches_kafka = false;
        assert_eq!(capacity.check(0), Err(MoveRefusal::WithoutKafka));
    }
}
