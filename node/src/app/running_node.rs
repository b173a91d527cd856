//! Shuts a running node down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use sluice_cluster::RaftMembership;
use sluice_http::state::AppState;
use sluice_raft::agent::{NodeAgent, NodeChangeError};
use sluice_runtime::Deadline;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The share of the drain timeout that is reserved for ending sessions that could not be handed
/// over.
const SESSION_END_SHARE: f64 = 0.3;

/// The share of the handover time after which a node gives up its vote even if it still has
/// sessions, for example because Kafka is unavailable. If one of two voters stops without that, the
/// other one has no majority.
const HANDOVER_BEFORE_DEMOTION: f64 = 0.5;

/// How long a node that has handed its sessions over waits until their new owners have used the
/// handovers. Only then does it give up its leadership, because an election would delay them.
const PENDING_HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a stopping node tries to register its drain with a leader, and the time between two
/// attempts. It covers the time in which a leader that froze is replaced. A longer wait would not
/// help, because the majority probably stops too.
const DRAIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The time that is reserved for closing connections after the sessions have ended.
const CONNECTION_CLOSE_TIME: Duration = Duration::from_secs(2);

/// How long a node tries to record its stop. It covers an election, but there may be no majority any more.
const RECORD_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node waits for its volume to close, which never happens while a sync hangs. All that the
/// node has acknowledged is on the volume anyway.
const VOLUME_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Access to a running node. If it is dropped without [`shutdown`](Self::shutdown), the node
/// continues to run.
pub struct RunningNode {
    /// The addresses for clients, with the ports that are actually in use.
    pub http: Vec<SocketAddr>,
    /// The address for operators.
    pub admin: SocketAddr,
    /// The address for other nodes.
    pub internal: Option<SocketAddr>,
    pub state: Arc<AppState>,
    /// The servers for clients and operators.
    pub(super) servers: [ServerHandle; 2],
    pub(super) peer_server: Option<ServerHandle>,
}

impl RunningNode {
    /// Shuts the node down within `drain.timeout`.
    ///
    /// ```text
    ///   sessions are handed over -> vote and leadership are given up -+
    ///   queues move to other nodes -----------------------------------+
    ///   open push requests finish ------------------------------------+
    ///   streams end, one after another -------------------------------+
    ///   |<--- drain.linger: requests are accepted and forwarded ----->|
    ///                        remaining sessions end, or stay on the volume with their positions
    ///                        client and admin port close -> internal port closes
    ///                        -> accepted records are written to Kafka -> audit log and volume close
    /// ```
    /// If no other node can take over sessions, the node does not wait for `drain.linger`. A lagging
    /// node would not see its own drain in the registry, so it leaves its work to the failover.
    pub async fn shutdown(self) {
        let state = &self.state;
        let drain = &self.state.config.drain;
        let deadline = Deadline::after(drain.timeout);
        tracing::info!(
            timeout = ?drain.timeout,
            sessions = state.sessions.claims().len(),
            requests = state.http_metrics.in_flight(),
            "draining"
        );
        state.tasks.begin_shutdown();
        // A node that has never joined has nothing to hand over.
        let has_joined = *state.member.has_joined().borrow();
        let can_drain = |membership: &&RaftMembership| {
            // If another node has taken the name, the drain would apply to that node.
            let has_name = membership.agent.status().name_taken_by.is_none();
            has_joined && has_name && !state.member.is_lagging()
        };
        let handover_deadline = deadline.instant() - drain.timeout.mul_f64(SESSION_END_SHARE);
        let leaving_cluster = async {
            let membership = state.member.membership().filter(can_drain);
            let Some(RaftMembership { agent, .. }) = membership else {
                return;
            };
            let linger_until = (Instant::now() + drain.linger).min(handover_deadline);
            let handing_over = async {
                tokio::select! {
                    () = self.hand_over_all(agent, handover_deadline) => {}
                    () = agent.wait_until_lagging() => {}
                }
            };
            let lingering = async {
                if state.ownership.has_handover_target() {
                    state.streams.end_within(linger_until - Instant::now());
                    sleep_until(linger_until).await;
                }
            };
            futures::join!(handing_over, lingering);
        };
        let pushing = timeout_at(handover_deadline, state.pushers.wait_until_finished());
        let ((), pushed) = futures::join!(leaving_cluster, pushing);
        if pushed.is_err() {
            tracing::warn!("not all push requests finished before the drain timeout");
        }
        state.streams.end_within(Duration::ZERO);
        let session_time = deadline.remaining().saturating_sub(CONNECTION_CLOSE_TIME);
        let sessions_end = Deadline::after(session_time.max(deadline.remaining() / 2));
        let ended = state.ownership.shutdown(sessions_end);
        let have_sessions_ended = timeout_at(sessions_end.instant(), ended).await.is_ok();
        if !have_sessions_ended {
            tracing::warn!("not all sessions ended before the drain timeout");
        }
        close_ports(&self.servers, deadline).await;
        // If an owner gets no delivery acknowledgement, the records are delivered again.
        if timeout_at(deadline.instant(), state.peers.flush())
            .await
            .is_err()
        {
            tracing::warn!("not all delivery acknowledgements reached the owners of the sessions");
        }
        if has_joined && have_sessions_ended && !state.member.is_lagging() {
            self.record_stop(deadline).await;
        }
        // The internal port closes last, because clients may still wait for responses from other
        // nodes.
        close_ports(self.peer_server.as_slice(), deadline).await;
        // No new records can arrive now. This waits for Kafka to acknowledge the accepted ones.
        let unacknowledged = state.guarded.flush(deadline).await;
        if unacknowledged > 0 {
            tracing::warn!(
                records = unacknowledged,
                "kafka has not acknowledged all records"
            );
        }
        state.access.audit.close().await;
        state.tasks.stop();
        if timeout(VOLUME_CLOSE_TIMEOUT, state.member.shutdown())
            .await
            .is_err()
        {
            tracing::warn!("the volume did not close in time");
        }
        tracing::info!("stopped");
    }

    /// Tells the cluster if no commit of this node can still arrive. Otherwise the outcome of resetting
    /// offsets is unknown for a while.
    async fn record_stop(&self, deadline: Deadline) {
        let state = &self.state;
        let Some(RaftMembership { agent, .. }) = state.member.membership() else {
            return;
        };
        if !state.kafka.lost_commits.is_empty() || !state.sessions.claims().is_empty() {
            return;
        }
        let registry = state.member.registry();
        let window = state.config.admin.late_commit_window;
        let recording = registry.record_stop(agent.status().node, window);
        // Accepted records have yet to be flushed.
        let time = RECORD_STOP_TIMEOUT.min(deadline.remaining() / 2);
        if timeout(time, recording).await != Ok(Ok(())) {
            tracing::debug!("the stop is not recorded in the registry");
        }
    }

    /// Hands all sessions over to other nodes, then gives up the vote. If the handover takes long,
    /// it goes on while the vote is given up.
    async fn hand_over_all(&self, agent: &NodeAgent, deadline: Instant) {
        let state = &self.state;
        let handover_time = deadline.saturating_duration_since(Instant::now());
        let demotion_at = deadline - handover_time.mul_f64(1.0 - HANDOVER_BEFORE_DEMOTION);
        let (handed_over, is_handed_over) = oneshot::channel();
        let handover = async {
            let moving = async {
                request_drain(agent).await?;
                state.ownership.wait_until_drained().await;
                state
                    .ownership
                    .wait_for_pending_handovers(PENDING_HANDOVER_TIMEOUT)
                    .await;
                Ok::<_, NodeChangeError>(())
            };
            match timeout_at(deadline, moving).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "the drain could not be registered"),
                Err(_) => tracing::warn!("not all sessions were handed over in time"),
            }
            // The other future may already have stopped waiting.
            let _ = handed_over.send(());
        };
        let demotion = async {
            // Both ways to stop waiting lead to the same step.
            let _ = timeout_at(demotion_at, is_handed_over).await;
            let time = deadline.saturating_duration_since(Instant::now());
            let result = agent.wait_for_demotion(time).await;
            tracing::info!(retired = ?result, "demotion finished");
        };
        futures::join!(handover, demotion);
    }
}

async fn close_ports(servers: &[ServerHandle], deadline: Deadline) {
    let closed = futures::future::join_all(servers.iter().map(|server| server.stop(true)));
    if timeout_at(deadline.instant(), closed).await.is_err() {
        tracing::warn!("not all connections closed before the drain timeout");
    }
}

/// Registers the drain in the registry, and retries if this fails. Between two leaders, it takes a
/// while. A process that was frozen and declared dead must first register again, and would then be
/// given sessions.
async fn request_drain(agent: &NodeAgent) -> Result<(), NodeChangeError> {
    let deadline = Instant::now() + DRAIN_REQUEST_TIMEOUT;
    loop {
        match agent.drain_to_stop().await {
            Err(error) if Instant::now() < deadline => {
                tracing::debug!(%error, "trying again to register the drain");
                sleep(DRAIN_RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_calls::peer::{PeerResolver, RaftTransport};
    use sluice_cluster::{ClusterMember, NodeHealth, NodeInfo};
    use sluice_config::{Config, Env, Flags};
    use sluice_http::tls::PeerConnector;
    use sluice_raft::{Command, CommandOutcome, NodeState};
    use sluice_types::{Clock, SystemClock};
    use tokio::sync::watch;

    use super::*;

    /// Like a node that was frozen for a long time and gets SIGTERM when it continues.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_that_was_declared_dead_drains_after_it_registers_again() {
        let kafka = "SLUICE_KAFKA__BOOTSTRAP_SERVERS".to_owned();
        let env = Env::from([(kafka, "127.0.0.1:1".to_owned())]);
        let config = Config::parse("", &env, &Flags::default()).unwrap();
        let cluster = &config.cluster;
        let data_dir = tempfile::tempdir().unwrap();
        let name = cluster.node_name.clone();
        let node_info = NodeInfo {
            name: name.clone(),
            address: "localhost:1".parse().unwrap(),
            capacity: 1,
        };
        let transport = Arc::new(RaftTransport::new(
            cluster,
            PeerConnector::plain(),
            PeerResolver::default(),
        ));
        let node_health = Arc::new(NodeHealth::register(&prometheus::Registry::new()).unwrap());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let opened = ClusterMember::open(
            &config,
            data_dir.path(),
            node_info,
            transport,
            node_health,
            clock.clone(),
        );
        let member = opened.await.unwrap();
        let closing = watch::Sender::new(false);
        let closed = closing.subscribe();
        let tasks = sluice_runtime::Tasks::default();
        member.join_cluster(&tasks, Vec::new, move || {
            let mut closed = closed.clone();
            async move {
                let _ = closed.wait_for(|closed| *closed).await;
            }
        });
        let mut joined = member.has_joined();
        assert!(joined.wait_for(|joined| *joined).await.is_ok());

        let registry = member.registry();
        let agent = &member.membership().unwrap().agent;
        let node = registry.node(&name).unwrap();
        let death = Command::ChangeNode {
            node: node.id,
            revision: node.revision,
            to: NodeState::Dead,
            at: clock.now(),
        };
        assert_eq!(
            registry.propose(death).await,
            Ok(CommandOutcome::ClusterChanged)
        );
        let new_incarnation = async {
            assert_eq!(agent.drain(&name).await, Err(NodeChangeError::Dead));
            closing.send_replace(true);
        };
        let (drained, ()) = futures::join!(request_drain(agent), new_incarnation);
        assert_eq!(drained, Ok(()));
        let state = registry.node(&name).map(|node| node.state);
        assert_eq!(state, Some(NodeState::Draining));
        tasks.stop();
        member.shutdown().await;
    }
}
