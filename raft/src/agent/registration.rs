//! Registers an incarnation of this node, and checks whether it has ended.

use std::time::Duration;

use sluice_types::NodeId;
use tokio::time::{Instant, sleep};

use super::NodeAgent;
use super::name_conflict::{NameAvailability, NameHolderHistory};
use crate::{Command, CommandOutcome, Error, NodeRegistration, NodeState};

/// Time between two attempts that failed immediately. Attempts without a quorum take longer.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Tells how the registration of a node's incarnation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegistrationResult {
    /// The registration is committed.
    Registered,
    /// The incarnation has already ended.
    Ended,
    /// The cluster uses commands or formats that this release does not support.
    TooOld,
}

impl NodeAgent {
    /// Registers the incarnation in place of the one in the registry. Retries until the
    /// registration is committed, and waits while another process uses the name. `is_new` says that
    /// this process has not been a node before.
    pub(super) async fn register(&self, node: &NodeId, is_new: bool) -> RegistrationResult {
        let mut is_logged = false;
        let mut history = NameHolderHistory::default();
        loop {
            match self.try_register(node, is_new, &mut history).await {
                Ok(Some(CommandOutcome::ClusterChanged)) => return RegistrationResult::Registered,
                Ok(Some(CommandOutcome::NodeNotAlive)) => return RegistrationResult::Ended,
                Ok(Some(CommandOutcome::UnsupportedVersion)) => return RegistrationResult::TooOld,
                // Another incarnation has registered meanwhile, or another process may use the
                // name.
                Ok(outcome) => tracing::debug!(%node, ?outcome, "not registered yet"),
                // This repeats for as long as there is no majority.
                Err(error) if is_logged => tracing::debug!(%node, %error, "not registered yet"),
                Err(error) => {
                    tracing::info!(%node, %error, "not registered yet");
                    is_logged = true;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Proposes the registration, unless another process may use the name.
    async fn try_register(
        &self,
        node: &NodeId,
        is_new: bool,
        history: &mut NameHolderHistory,
    ) -> Result<Option<CommandOutcome>, Error> {
        self.consensus.registry_client.catch_up().await?;
        // If an earlier attempt took effect without an answer, this one gets the same result.
        let known = {
            let registry = self.consensus.replica.read();
            let known = registry.node(&node.name);
            known.filter(|known| known.id != *node).cloned()
        };
        if let Some(known) = &known {
            let holder = self.name_holder(known, is_new).await;
            match history.evaluate(holder, Instant::now()) {
                NameAvailability::Free => {}
                NameAvailability::Unclear => return Ok(None),
                NameAvailability::Taken => {
                    self.wait_for_name(known).await;
                    return Ok(None);
                }
            }
        }
        let registration = NodeRegistration {
            id: node.clone(),
            replaces: known.map(|known| known.id.incarnation),
            address: self.options.address.clone(),
            raft_id: self.consensus.raft_id(),
            protocol_version: self.options.version,
            release: self.options.release.clone(),
            capacity: self.options.capacity,
            at: self.options.wall_clock.now(),
        };
        let command = Command::RegisterNode(registration);
        self.consensus
            .registry_client
            .propose(command)
            .await
            .map(Some)
    }

    /// Returns whether this process's replica shows the incarnation as dead. This is final, because
    /// the replica holds only committed entries.
    pub(super) fn has_surely_ended(&self, node: &NodeId) -> bool {
        let registry = self.consensus.replica.read();
        let known = registry.node(&node.name).filter(|known| known.id == *node);
        known.is_some_and(|known| known.state == NodeState::Dead)
    }

    /// Returns whether this process's replica does not show the incarnation as alive. Perhaps the
    /// replica only lags behind the registration.
    pub(super) fn may_have_ended(&self, node: &NodeId) -> bool {
        self.consensus.replica.read().node_state(node) == NodeState::Dead
    }

    /// Returns whether the registered incarnation has ended, by a linearizable read. Also returns
    /// false if there is no quorum.
    pub(super) async fn has_ended(&self, node: &NodeId) -> bool {
        self.consensus.registry_client.catch_up().await.is_ok() && self.may_have_ended(node)
    }
}
