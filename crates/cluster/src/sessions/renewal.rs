//! Reopens the sessions whose certificates for Kafka were replaced.
//!
//! A session is handed over to its own node. So it keeps its positions and its member in the group,
//! and its client sees only a poll that ends early.

use std::time::Duration;

use futures::StreamExt;
use sluice_actors::SessionHandle;
use tokio::time::{sleep, timeout};

use super::Ownership;
use super::handover::{QUIESCE_TIMEOUT, move_session, move_without_positions};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Each session makes new TLS connections, and some Kafka services limit their rate.
const MAX_CONCURRENT_SESSIONS: usize = 4;

impl Ownership {
    /// Keeps the certificates of this node's sessions up to date, until the node stops.
    pub async fn renew_certificates(self) {
        let renewing = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.reopen_outdated().await;
            }
        };
        tokio::select! {
            () = renewing => {}
            () = self.core.wait_until_stopped() => {}
        }
    }

    /// Returns when no session has a replaced certificate. The log tells operators when they can
    /// revoke it.
    async fn reopen_outdated(&self) {
        let sessions = &self.core.host.sessions;
        let mut outdated = sessions.with_outdated_certificates();
        if outdated.is_empty() {
            return;
        }
        tracing::info!(
            sessions = outdated.len(),
            "reopening sessions with new certificates for kafka"
        );
        while !outdated.is_empty() {
            futures::stream::iter(outdated)
                .for_each_concurrent(MAX_CONCURRENT_SESSIONS, |running| self.reopen(running))
                .await;
            sleep(CHECK_INTERVAL).await;
            outdated = sessions.with_outdated_certificates();
        }
        tracing::info!("all sessions use the new certificates for kafka");
    }

    /// If this fails, the next check finds the session again.
    async fn reopen(&self, running: SessionHandle) {
        let core = &self.core;
        let id = &running.claim().id;
        let Some(session) = core.registry.lookup(id) else {
            return;
        };
        let is_available = session.claim() == *running.claim()
            && session.is_active()
            && core.is_ours(&session)
            && !core.supervisor().is_paused(session.creation_stamp);
        // Without a majority, a handover would only interrupt the session.
        let has_lease = !core.identity.remaining_lease().is_zero();
        // Without Kafka, the new consumer could not start either.
        if !is_available || !has_lease || !core.host.kafka.was_reachable().await {
            return;
        }
        let node = core.identity.node();
        if move_session(core, session.clone(), node.clone()).await {
            self.wait_until_reopened(&running).await;
        } else if self.is_locked_out(&running).await {
            let _reconcile_pause = core.pause_reconcile(session.creation_stamp);
            move_without_positions(core, &session, node).await;
        }
    }

    /// Returns whether the node reaches Kafka, but the session does not. Its certificate was then
    /// renewed too late, and a handover, which needs Kafka, would never succeed.
    async fn is_locked_out(&self, running: &SessionHandle) -> bool {
        let host = &self.core.host;
        let status = host.sessions.statuses().remove(&running.claim().id);
        let has_failed = status.is_some_and(|it| !it.reaches_kafka || it.kafka_error.is_some());
        has_failed && host.kafka.was_reachable().await
    }

    /// Waits until the new Kafka consumer has taken the positions over, so that only a few sessions
    /// connect at a time. One that cannot start does not hold the others back for long.
    async fn wait_until_reopened(&self, closed: &SessionHandle) {
        let registry = &self.core.registry;
        let mut changes = registry.watch_all();
        let reopening = async {
            let id = &closed.claim().id;
            while registry.lookup(id).is_some_and(|it| it.handover.is_some()) {
                changes.changed().await;
            }
        };
        let _ = timeout(QUIESCE_TIMEOUT, reopening).await;
    }
}
