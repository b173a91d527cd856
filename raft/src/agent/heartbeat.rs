//! Runs the incarnations of this node: each is registered, sends heartbeats, and ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use sluice_types::{NodeId, Timestamp};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::registration::RegistrationResult;
use super::{KafkaContact, NodeAgent, NodeChangeError, NodePhase, NodeStatus};
use crate::net::frame::{EncodedMove, Heartbeat, RequestBody, Response};
use crate::rebalance::RequestedMove;
use crate::{BootInstant, NodeState};

/// Time between two heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for the response to a heartbeat. The next heartbeat does not wait for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of sessions in a heartbeat for which requests wait.
const MAX_AWAITED_SESSIONS: usize = 1_000;

/// Maximum number of idle sessions in a heartbeat: more than the leader asks for at a time.
const MAX_IDLE_SESSIONS: usize = 32;

impl NodeAgent {
    /// Registers this node and sends its heartbeats, for one incarnation after the other.
    pub(super) async fn run_incarnations(&self) {
        // Whether this process was draining when its last incarnation ended.
        let mut was_draining = false;
        let mut is_new = true;
        loop {
            while self.is_blocked() {
                sleep(HEARTBEAT_INTERVAL).await;
            }
            let node = self.status().node;
            match self.register(&node, is_new).await {
                RegistrationResult::Registered => {
                    tracing::info!(%node, "registered");
                    self.set_phase(NodePhase::Registered);
                    is_new = false;
                    tokio::select! {
                        () = self.send_heartbeats(&node) => {}
                        () = self.resume_draining(&node, &mut was_draining) => {}
                        () = self.run_exclusion(&node) => {}
                        () = self.watch_lag() => {}
                    }
                    was_draining |= self.ended_draining(&node);
                    self.options.heartbeat_source.forget_kafka_outage();
                    self.set_leader_requests(Vec::new(), false);
                    self.log_end(&node);
                    self.set_phase(NodePhase::Ended);
                    self.wait_for_renewal().await;
                }
                // Nothing has used this incarnation: replace it at once.
                RegistrationResult::Ended => {
                    self.status.send_replace(NodeStatus::new(node.name.clone()));
                }
                RegistrationResult::TooOld => {
                    tracing::error!(
                        %node,
                        "the cluster uses commands or formats that this release does not support"
                    );
                    self.set_phase(NodePhase::TooOld);
                    std::future::pending().await
                }
            }
        }
    }

    /// Drains the incarnation if the one before it was draining. A drain lasts until the process
    /// ends, even if the node was declared dead meanwhile, unless no other node accepts work by
    /// then. Never returns.
    async fn resume_draining(&self, node: &NodeId, was_draining: &mut bool) {
        while *was_draining {
            let drained = if self.is_stopping.load(Ordering::Relaxed) {
                self.drain_to_stop().await
            } else {
                self.drain(&node.name).await
            };
            match drained {
                Ok(()) | Err(NodeChangeError::LastNode) => *was_draining = false,
                Err(error) => {
                    tracing::debug!(%node, %error, "the drain has not been resumed yet");
                    sleep(HEARTBEAT_INTERVAL).await;
                }
            }
        }
        std::future::pending().await
    }

    /// The replica of a lagging node does not show its death.
    fn ended_draining(&self, node: &NodeId) -> bool {
        let registry = self.consensus.replica.read();
        let known = registry.node(&node.name).filter(|known| known.id == *node);
        known.is_some_and(|known| known.died_while_draining || known.state == NodeState::Draining)
    }

    fn log_end(&self, node: &NodeId) {
        let registry = self.consensus.replica.read();
        let successor = registry.node(&node.name).filter(|known| known.id != *node);
        let by_other = successor.filter(|known| known.raft_id != self.consensus.raft_id());
        match by_other {
            Some(other) => tracing::error!(
                %node,
                address = %other.address,
                "another process has registered under this node's name"
            ),
            None => tracing::warn!(%node, "declared dead"),
        }
    }

    fn set_phase(&self, phase: NodePhase) {
        self.status.send_modify(|status| {
            status.phase = phase;
            status.name_taken_by = None;
        });
    }

    async fn wait_for_renewal(&self) {
        let mut status = self.watch_status();
        // `self` holds the sender, so the wait cannot fail.
        let _ = status.wait_for(|now| now.phase != NodePhase::Ended).await;
    }

    /// Sends heartbeats until the incarnation has ended.
    async fn send_heartbeats(&self, node: &NodeId) {
        let mut ticks = interval(HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut responses = FuturesUnordered::new();
        let mut end_check: Option<BoxFuture<'_, bool>> = None;
        loop {
            let mut needs_end_check = false;
            tokio::select! {
                _ = ticks.tick() => {
                    if self.has_surely_ended(node) {
                        return;
                    }
                    needs_end_check = self.may_have_ended(node);
                    if !self.is_blocked() && !self.is_lagging() {
                        responses.push(self.send_heartbeat(node));
                    }
                }
                Some((sent_at, response)) = responses.next() => {
                    needs_end_check = self.handle_response(sent_at, response);
                }
                has_ended = OptionFuture::from(end_check.as_mut()), if end_check.is_some() => {
                    end_check = None;
                    if has_ended == Some(true) {
                        return;
                    }
                }
            }
            // A replaced leader may not know a node that has just registered, and this process's
            // replica may lag behind: only a linearizable read is certain.
            if needs_end_check && end_check.is_none() {
                end_check = Some(Box::pin(self.has_ended(node)));
            }
        }
    }

    /// Processes the leader's response. Returns true if it says that the incarnation has ended.
    fn handle_response(&self, sent_at: BootInstant, response: Option<Response>) -> bool {
        match response {
            Some(Response::LeaseGranted {
                lease_ms,
                moves,
                wants_longest_idle,
                at,
            }) => {
                let round_trip = self.options.monotonic_clock.now().since(sent_at);
                let offset = clock_offset(self.options.wall_clock.now(), at, round_trip);
                self.consensus.counters.metrics.clock_offset.set(offset);
                self.set_leader_requests(moves, wants_longest_idle);
                let lease = Duration::from_millis(lease_ms.into());
                self.status
                    .send_modify(|status| status.extend_lease(sent_at, lease));
                false
            }
            Some(Response::IncarnationEnded) => true,
            // Without a lease, there are no requests from the leader.
            Some(_) | None => {
                self.set_leader_requests(Vec::new(), false);
                false
            }
        }
    }

    /// Stores what the leader asks this node for.
    fn set_leader_requests(&self, moves: Vec<EncodedMove>, wants_longest_idle: bool) {
        self.wants_longest_idle
            .store(wants_longest_idle, Ordering::Relaxed);
        let moves: Vec<RequestedMove> = moves.into_iter().map(Into::into).collect();
        let claims = moves.iter().map(|requested| &requested.claim);
        self.consensus.counters.record_requested_moves(claims);
        self.requested_moves.send_if_modified(|requested_moves| {
            let is_news = *requested_moves != moves;
            *requested_moves = moves;
            is_news
        });
    }

    /// Sends a heartbeat to the leader. Returns the time when it was sent, and the response.
    async fn send_heartbeat(&self, node: &NodeId) -> (BootInstant, Option<Response>) {
        let consensus = &self.consensus;
        let mut awaited_sessions = self.options.heartbeat_source.awaited_sessions();
        awaited_sessions.truncate(MAX_AWAITED_SESSIONS);
        let longest_idle = if self.wants_longest_idle.load(Ordering::Relaxed) {
            self.options
                .heartbeat_source
                .longest_idle(MAX_IDLE_SESSIONS)
        } else {
            Vec::new()
        };
        let heartbeat = Heartbeat {
            node: node.clone(),
            can_open_sessions: self.options.heartbeat_source.can_open_sessions(),
            has_stable_kafka: self.has_stable_kafka(),
            applied: consensus.replica.applied(),
            awaited_sessions,
            longest_idle,
        };
        let sent_at = self.options.monotonic_clock.now();
        if consensus.leader_handle.is_leader() {
            return (
                sent_at,
                Some(self.heartbeat_receiver.handle_heartbeat(heartbeat)),
            );
        }
        let body = RequestBody::Heartbeat(heartbeat);
        (sent_at, self.send_to_leader(body).await)
    }

    pub(super) fn has_stable_kafka(&self) -> bool {
        self.options.heartbeat_source.kafka_contact() == KafkaContact::Stable
    }

    /// Sends a request to the leader. Returns its response, or `None` if no leader is known or
    /// answers in time.
    pub(super) async fn send_to_leader(&self, body: RequestBody) -> Option<Response> {
        let (leader, member) = self.consensus.leader_handle.leader()?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let address = &member.address;
        let response =
            self.consensus
                .raft_client
                .send_request(address, Some(leader), body, deadline);
        let response = response.await;
        if let Err(error) = &response {
            tracing::debug!(%leader, %error, "the leader does not respond");
        }
        response.ok()
    }
}

/// Returns by how many seconds this node's clock is certainly ahead of the leader's; negative if it
/// is behind. The leader has read its clock at some time during the round trip that ends `now`.
fn clock_offset(now: Timestamp, of_leader: Timestamp, round_trip: Duration) -> f64 {
    let at_most = now.as_millis().saturating_sub(of_leader.as_millis()) as f64 / 1_000.0;
    0.0_f64.clamp(at_most - round_trip.as_secs_f64(), at_most)
}

impl From<EncodedMove> for RequestedMove {
    fn from(requested: EncodedMove) -> Self {
        let EncodedMove { claim, to } = requested;
        Self { claim, to }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_taken_for_a_clock_offset() {
        let offset = |now| {
            let [now, of_leader] = [now, 60_000].map(Timestamp::from_millis);
            clock_offset(now, of_leader, Duration::from_secs(4)).to_string()
        };
        assert_eq!(
            [60_000, 64_000, 70_000, 50_000].map(offset),
            ["0", "0", "6", "-10"]
        );
    }
}
