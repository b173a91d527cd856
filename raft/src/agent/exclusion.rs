//! Excludes this node from all work while it does not reach Kafka and another node does.
//!
//! ```text
//!              its contact is lost, and that of a working node is stable
//!   working  ─────────────────────────────────────────────────────────────▶  excluded
//!            ◀─────────────────────────────────────────────────────────────
//!              its contact is stable or new, or no other node is working
//! ```
//! Each node decides for itself, and records the result in the registry, where everything that
//! places work reads it. If no node reaches Kafka, neither condition holds, and nothing changes.
//!
//! For a node that registers, an unsteady contact counts as lost. It has no work yet that an
//! exclusion would move, and would otherwise get some for a few seconds. But an outage
//! of an earlier incarnation does not count, so a node that was cut off from everything works again
//! as soon as a broker responds.

use sluice_types::NodeId;
use tokio::time::sleep;

use super::heartbeat::HEARTBEAT_INTERVAL;
use super::{NodeAgent, NodePhase};
use crate::{Command, Node, NodeState};

/// How well a node has reached Kafka lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KafkaContact {
    /// No broker has responded for a while, or since the incarnation began.
    Lost,
    /// Contact was lost or regained a moment ago.
    Unsteady,
    /// A broker has responded for the first time a moment ago.
    #[default]
    New,
    /// Every check has succeeded for a while.
    Stable,
}

impl NodeAgent {
    /// Decides whether this node is excluded, and keeps the registry up to date. Never returns.
    pub(super) async fn run_exclusion(&self, node: &NodeId) {
        loop {
            let is_excluded = *self.is_excluded.borrow();
            let known = self.consensus.replica.read().node(&node.name).cloned();
            if let Some(known) = known.filter(|it| it.id == *node && it.is_excluded != is_excluded)
            {
                let command = Command::ExcludeNode {
                    node: known.id,
                    revision: known.revision,
                    is_excluded,
                    at: self.options.wall_clock.now(),
                };
                if let Err(error) = self.consensus.registry_client.propose(command).await {
                    tracing::debug!(%error, is_excluded, "the exclusion is not recorded yet");
                }
            }
            sleep(HEARTBEAT_INTERVAL).await;
            self.decide_exclusion(node).await;
        }
    }

    pub(super) async fn decide_exclusion(&self, node: &NodeId) {
        let was_excluded = *self.is_excluded.borrow();
        let is_registered = self.status().phase == NodePhase::Registered;
        // A new leader has no heartbeats yet, from which a new process could learn it again.
        let inherits_exclusion = !is_registered && self.is_excluded_in_registry(node);
        let is_excluded = match self.options.heartbeat_source.kafka_contact() {
            KafkaContact::New | KafkaContact::Stable => false,
            KafkaContact::Lost | KafkaContact::Unsteady if was_excluded || inherits_exclusion => {
                !self.other_working_nodes(node).is_empty()
            }
            KafkaContact::Unsteady if is_registered => false,
            KafkaContact::Lost | KafkaContact::Unsteady => {
                let summaries = self.heartbeat_summaries().await;
                let others = self.other_working_nodes(node);
                let mut others = others.iter().filter_map(|other| summaries.get(other));
                others.any(|seen| seen.has_stable_kafka && seen.lease_ms > 0)
            }
        };
        if is_excluded != was_excluded {
            self.is_excluded.send_replace(is_excluded);
            if is_excluded {
                tracing::warn!("excluded: other nodes reach kafka, and this one does not")
            } else {
                tracing::info!("no longer excluded")
            }
        }
    }

    /// Returns whether the last registered incarnation of this node is excluded.
    fn is_excluded_in_registry(&self, own: &NodeId) -> bool {
        let registry = self.consensus.replica.read();
        registry.node(&own.name).is_some_and(|it| it.is_excluded)
    }

    /// Returns the other nodes that are neither dead nor excluded.
    pub(super) fn other_working_nodes(&self, own: &NodeId) -> Vec<NodeId> {
        let is_working = |node: &&Node| {
            node.id.name != own.name && node.state != NodeState::Dead && !node.is_excluded
        };
        let registry = self.consensus.replica.read();
        let others = registry.nodes().filter(is_working);
        others.map(|node| node.id.clone()).collect()
    }
}
