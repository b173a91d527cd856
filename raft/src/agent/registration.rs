//! Registers this process as a node, and notices another process with the same name.

use std::time::Duration;

use futures::future::join_all;
use sluice_types::NodeId;
use tokio::time::{Instant, sleep};

use super::NodeAgent;
use super::demotion::LEADERSHIP_TRANSFER_TIMEOUT;
use crate::net::frame::{RequestBody, Response};
use crate::{Command, CommandOutcome, Error, Node, NodeRegistration, NodeState};

/// Time between two attempts that failed immediately. Attempts without a quorum take longer.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How the registration of a node's incarnation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegistrationResult {
    Registered,
    /// The incarnation has already ended.
    Ended,
    /// The cluster uses commands or formats that this release does not support.
    TooOld,
}

/// Maximum age of a heartbeat for a node to count as recently heard.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(1);

/// How long a process that has ended may still seem to send heartbeats.
const STALE_HEARTBEAT_TIME: Duration = Duration::from_secs(2);

/// Time limit for the response of the process that holds the name.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);

/// Time between two checks whether a taken name is free.
const NAME_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for a member to call this one back, and to respond.
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a new process waits until the members reach it: longer than DNS caches usually keep an
/// address. After that, one broken link must not keep the node out of the cluster.
const MAX_UNREACHED_TIME: Duration = Duration::from_secs(45);

/// How long members may fail to reach a new process before that is logged.
const LOG_UNREACHED_AFTER: Duration = Duration::from_secs(3);

/// A record that members have failed to reach this process.
#[derive(Debug, Default)]
struct Unreached {
    since: Option<Instant>,
    is_logged: bool,
}

/// Whether the process that holds this node's name appears to be alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameHolder {
    /// No other process holds the name, or that process has certainly ended.
    Ended,
    /// The node is declared dead, or its process neither answers nor sends heartbeats.
    Unreachable,
    /// The leader has received a heartbeat from it a moment ago.
    RecentlyHeard,
    /// It responds at its address.
    Reachable,
}

/// Whether this process may use its node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameAvailability {
    Free,
    /// Not known yet: check again.
    Unclear,
    /// Another process runs under this name.
    Taken,
}

/// The earlier observations of the process that holds this node's name.
#[derive(Debug, Default)]
pub(super) struct NameHolderHistory {
    heard_since: Option<Instant>,
    is_taken: bool,
}

impl NameHolderHistory {
    /// Adds an observation of the process that holds the node name, and returns whether the name is
    /// available.
    fn evaluate(&mut self, holder: NameHolder, now: Instant) -> NameAvailability {
        let is_sure = match holder {
            NameHolder::Ended => return NameAvailability::Free,
            NameHolder::Reachable => true,
            NameHolder::RecentlyHeard => {
                now.duration_since(*self.heard_since.get_or_insert(now)) >= STALE_HEARTBEAT_TIME
            }
            NameHolder::Unreachable => false,
        };
        // A taken name stays taken: its holder may only be restarting, as in a rolling upgrade.
        self.is_taken |= is_sure;
        match holder {
            _ if self.is_taken => NameAvailability::Taken,
            NameHolder::RecentlyHeard => NameAvailability::Unclear,
            NameHolder::Ended | NameHolder::Unreachable | NameHolder::Reachable => {
                NameAvailability::Free
            }
        }
    }
}

impl NodeAgent {
    /// Registers the incarnation in place of the one in the registry. Retries until the
    /// registration is committed, and waits while another process uses the name. `is_new` says that
    /// this process has not been a node before.
    pub(super) async fn register(&self, node: &NodeId, is_new: bool) -> RegistrationResult {
        let mut is_logged = false;
        let mut history = NameHolderHistory::default();
        let mut unreached = Unreached::default();
        loop {
            match self
                .try_register(node, is_new, &mut history, &mut unreached)
                .await
            {
                Ok(Some(CommandOutcome::ClusterChanged)) => return RegistrationResult::Registered,
                Ok(Some(CommandOutcome::NodeNotAlive)) => return RegistrationResult::Ended,
                Ok(Some(CommandOutcome::UnsupportedVersion)) => return RegistrationResult::TooOld,
                // Another incarnation has registered meanwhile, or another process may use the
                // name.
                Ok(outcome) => tracing::debug!(%node, ?outcome, "not registered yet"),
                // This repeats for as long as there is no contact with a leader. The cluster may
                // well have a quorum, so the error would mislead.
                Err(error) if is_logged => tracing::debug!(%node, %error, "not registered yet"),
                Err(_) => {
                    tracing::info!(%node, "not registered yet: waiting for contact with a leader");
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
        unreached: &mut Unreached,
    ) -> Result<Option<CommandOutcome>, Error> {
        if let Err(error) = self.consensus.registry_client.catch_up().await {
            // The reason may be that the leader does not reach this process.
            let waits = is_new && self.waits_to_be_reached(unreached).await;
            return if waits { Ok(None) } else { Err(error) };
        }
        // If an earlier attempt took effect without a response, this one gets the same result.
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
        if is_new && self.waits_to_be_reached(unreached).await {
            return Ok(None);
        }
        // Otherwise a node without Kafka would get work for a moment. It would also be ready, and a
        // rolling upgrade would continue with the next one.
        self.decide_exclusion(node).await;
        let is_excluded = *self.is_excluded.borrow();
        let registration = NodeRegistration {
            id: node.clone(),
            replaces: known.map(|known| known.id.incarnation),
            address: self.options.address.clone(),
            raft_id: self.consensus.raft_id(),
            protocol_version: self.options.version,
            release: self.options.release.clone(),
            capacity: self.options.capacity,
            is_excluded,
            at: self.options.wall_clock.now(),
        };
        let command = Command::RegisterNode(registration);
        self.consensus
            .registry_client
            .propose(command)
            .await
            .map(Some)
    }

    /// Returns whether a running member does not reach this process yet. A registered node is given
    /// sessions, and that member could not forward requests to it.
    async fn waits_to_be_reached(&self, unreached: &mut Unreached) -> bool {
        let status = self.consensus.status();
        let address = &self.consensus.member.address;
        let deadline = Instant::now() + CALL_BACK_TIMEOUT;
        let mut asking = Vec::new();
        for (id, member) in status.members.iter().filter(|it| *it.0 != status.raft_id) {
            let address = address.clone();
            let client = &self.consensus.raft_client;
            let body = RequestBody::CallBack { address };
            asking.push(async move {
                match client
                    .send_request(&member.address, Some(*id), body, deadline)
                    .await
                {
                    Ok(Response::CalledBack { failure: Some(why) }) => {
                        Some(format!("{}: {why}", member.name))
                    }
                    Ok(_) | Err(_) => None,
                }
            });
        }
        let failures: Vec<String> = join_all(asking).await.into_iter().flatten().collect();
        if failures.is_empty() {
            return false;
        }
        let time = unreached.since.get_or_insert_with(Instant::now).elapsed();
        if time >= LOG_UNREACHED_AFTER && !std::mem::replace(&mut unreached.is_logged, true) {
            let causes = failures.join("; ");
            tracing::warn!(
                address,
                causes,
                "other nodes do not reach this one at its address"
            );
        }
        time < MAX_UNREACHED_TIME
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

    /// Observes the node that the registry holds under this node's name. `is_new` says that this
    /// process has not been a node before.
    async fn name_holder(&self, registered: &Node, is_new: bool) -> NameHolder {
        if is_new && registered.raft_id == self.consensus.raft_id() {
            return NameHolder::Ended;
        }
        if registered.state == NodeState::Dead {
            return NameHolder::Unreachable;
        }
        let (is_reachable, heartbeat_summaries) =
            tokio::join!(self.is_reachable(registered), self.heartbeat_summaries());
        let lease = heartbeat_summaries
            .get(&registered.id)
            .map_or(0, |seen| seen.lease_ms);
        let lease = Duration::from_millis(lease.into());
        if is_reachable {
            NameHolder::Reachable
        } else if lease + MAX_HEARTBEAT_AGE >= self.options.timing.lease_duration {
            NameHolder::RecentlyHeard
        } else {
            NameHolder::Unreachable
        }
    }

    /// Returns whether the node's process responds at the address in the registry. Returns false if
    /// that is the address of this process, because the two cannot be told apart.
    async fn is_reachable(&self, registered: &Node) -> bool {
        if registered.address == self.options.address {
            return false;
        }
        let name = self.consensus.cluster_name.clone();
        let body = RequestBody::Identify { cluster_name: name };
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let peers = &self.consensus.raft_client;
        let response = peers.send_request(
            registered.address.as_str(),
            Some(registered.raft_id),
            body,
            deadline,
        );
        matches!(response.await, Ok(Response::Identified { .. }))
    }

    /// Logs once which process uses the name, and waits for a while. Also gives up the leadership:
    /// a leader monitors every node except the one with its own name.
    async fn wait_for_name(&self, registered: &Node) {
        let is_news = self.status.send_if_modified(|status| {
            let holder = Some(registered.address.clone());
            let is_news = status.name_taken_by != holder;
            status.name_taken_by = holder;
            is_news
        });
        if is_news {
            let name = &registered.id.name;
            let address = &registered.address;
            tracing::error!(%name, %address, "another process uses this node's name");
            self.step_down(Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT)
                .await;
        }
        sleep(NAME_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the result for each of these observations, which are one second apart.
    #[track_caller]
    fn assert_availability(seen: &[(NameHolder, NameAvailability)]) {
        let mut history = NameHolderHistory::default();
        let start = Instant::now();
        for (second, (holder, expected)) in (0..).zip(seen) {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                history.evaluate(*holder, now),
                *expected,
                "{second}: {seen:?}"
            );
        }
    }

    #[test]
    fn the_name_of_a_process_that_has_ended_is_free_at_once() {
        assert_availability(&[(NameHolder::Ended, NameAvailability::Free)]);
        assert_availability(&[(NameHolder::Unreachable, NameAvailability::Free)]);
    }

    #[test]
    fn a_process_that_was_heard_a_moment_ago_may_have_ended() {
        let heard = (NameHolder::RecentlyHeard, NameAvailability::Unclear);
        let free = (NameHolder::Unreachable, NameAvailability::Free);
        assert_availability(&[heard, free]);
        assert_availability(&[
            heard,
            heard,
            (NameHolder::RecentlyHeard, NameAvailability::Taken),
        ]);
    }

    #[test]
    fn a_live_process_keeps_its_name_over_a_restart() {
        assert_availability(&[
            (NameHolder::Reachable, NameAvailability::Taken),
            (NameHolder::Unreachable, NameAvailability::Taken),
            (NameHolder::RecentlyHeard, NameAvailability::Taken),
            // The registry has removed it.
            (NameHolder::Ended, NameAvailability::Free),
        ]);
    }
}
