//! Withdraws this node from the cluster while its copy of the registry lags behind the others.
//!
//! A node whose syncs hang, or which the leader's entries do not reach, can still send heartbeats.
//! They would keep it alive, although it knows no new session, and can neither hand over its own nor
//! learn that it was excluded or declared dead. So it falls silent, and is replaced like a frozen node:
//!
//! ```text
//!   an entry is committed      not ready, no heartbeats      declared dead; drops its sessions
//!   |---- heartbeat_timeout ---|----- heartbeat_timeout -----|
//! ```
//! It registers again when it has caught up. Without a leader nothing is committed, so no node lags.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::NodeAgent;
use super::heartbeat::HEARTBEAT_INTERVAL;
use super::leader_view::millis;
use crate::net::frame::{RequestBody, Response};

/// Time between two comparisons with the leader, and the time limit for its response.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl NodeAgent {
    /// Returns whether this node does not apply what the others commit.
    pub fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Waits until this node [lags](Self::is_lagging).
    pub async fn wait_until_lagging(&self) {
        while !self.is_lagging() {
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Compares the replica of a node that has just registered with the leader's log. Returns when
    /// the node has lagged for so long that the leader has declared it dead.
    pub(super) async fn watch_lag(&self) {
        let limit = self.options.timing.heartbeat_timeout;
        loop {
            self.is_lagging.store(false, Ordering::Relaxed);
            while self.catches_up_within(limit).await != Some(false) {
                sleep(CHECK_INTERVAL).await;
            }
            tracing::warn!(
                hint = "check this node's volume, and the network from the leader to this node",
                "this node lags behind the others, so it gives up its work"
            );
            self.is_lagging.store(true, Ordering::Relaxed);
            if self.keeps_lagging_for(limit).await {
                return;
            }
            tracing::info!("this node no longer lags");
        }
    }

    /// Returns false as soon as this node has caught up, and if the others have no leader at the end
    /// of `time`. A node without a majority must keep its sessions, because no other can take them.
    async fn keeps_lagging_for(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        loop {
            let is_last_check = Instant::now() >= end;
            match self.catches_up_within(CHECK_INTERVAL).await {
                Some(true) => return false,
                Some(false) if is_last_check => return true,
                None if is_last_check => return false,
                Some(false) => {}
                None => sleep(HEARTBEAT_INTERVAL).await,
            }
        }
    }

    /// Returns whether the replica gets all that is committed now within this time; `None` if no
    /// other member leads a majority.
    async fn catches_up_within(&self, time: Duration) -> Option<bool> {
        let next_index = self.read_index_of_others().await?;
        let applied = timeout(time, self.consensus.replica.wait_applied(next_index));
        Some(applied.await.is_ok())
    }

    /// Asks the leader for its read index. Without a lease, this asks all members: one that gets no
    /// entries does not learn of a new leader, and may still consider itself the leader.
    async fn read_index_of_others(&self) -> Option<u64> {
        let status = self.consensus.status();
        let has_lease = !self.remaining_lease().is_zero();
        let deadline = Instant::now() + CHECK_INTERVAL;
        let mut responses = FuturesUnordered::new();
        for (id, member) in &status.members {
            if *id != status.raft_id && (!has_lease || status.leader == Some(*id)) {
                let timeout_ms = millis(CHECK_INTERVAL);
                let body = RequestBody::ReadIndex { timeout_ms };
                let client = &self.consensus.raft_client;
                responses.push(client.send_request(&member.address, Some(*id), body, deadline));
            }
        }
        while let Some(response) = responses.next().await {
            if let Ok(Response::ReadIndex { next_index }) = response {
                return Some(next_index);
            }
        }
        None
    }
}
