//! Hands a busy session over to the node that its requests reach, which saves their forwarding.
//!
//! `entries.rs` has the rule. A session moves only if the leader would not rebalance afterwards, so
//! no node keeps much more than its share. Owners that decide at the same moment do not see each
//! other's moves. The leader then moves the surplus away, and it does not come back.

mod entries;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, Opts, Registry};
use sluice_raft::agent::NodeAgent;
use sluice_raft::rebalance::RequestedMove;
use sluice_types::{ConsumerId, NodeName};
use tokio::time::sleep;

use self::entries::Entries;
use super::Ownership;
use super::handover::start_requested_moves;
use super::host::SessionHost;

/// How often sessions that should move are tried again. In an even cluster, one can move only after
/// another has made room.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVALS_PER_PERIOD: u32 = 10;

/// Where the requests for the sessions of this node enter the cluster.
#[derive(Default)]
pub(super) struct RequestEntries {
    /// The sessions with recent forwarded requests. Set only if sessions follow their clients.
    by_session: OnceLock<Mutex<HashMap<ConsumerId, Entries>>>,
    /// Set when the metric is registered.
    totals: OnceLock<Totals>,
}

struct Totals {
    direct: IntCounter,
    forwarded: IntCounter,
}

impl RequestEntries {
    pub(super) fn register_metrics(&self, registry: &Registry) -> prometheus::Result<()> {
        let help =
            "Requests for the sessions of this node, by whether another node has forwarded them";
        let requests = IntCounterVec::new(
            Opts::new("sluice_session_requests_total", help),
            &["forwarded"],
        )?;
        registry.register(Box::new(requests.clone()))?;
        self.totals.get_or_init(|| Totals {
            direct: requests.with_label_values(&["false"]),
            forwarded: requests.with_label_values(&["true"]),
        });
        Ok(())
    }

    /// Counts a request. `entry` is `None` if its client has sent it to this node.
    pub(super) fn count(&self, id: &ConsumerId, entry: Option<&NodeName>) {
        if let Some(totals) = self.totals.get() {
            match entry {
                Some(_) => totals.forwarded.inc(),
                None => totals.direct.inc(),
            }
        }
        let Some(by_session) = self.by_session.get() else {
            return;
        };
        let mut by_session = by_session.lock();
        match by_session.get_mut(id) {
            Some(entries) => entries.count(entry),
            None if entry.is_some() => by_session.entry(id.clone()).or_default().count(entry),
            None => {}
        }
    }
}

impl<H: SessionHost> Ownership<H> {
    /// Lets the sessions of this node follow their clients. Never returns.
    pub async fn follow_clients(self, agent: Arc<NodeAgent>) {
        let by_session = self
            .core
            .request_entries
            .by_session
            .get_or_init(Mutex::default);
        loop {
            for _ in 0..INTERVALS_PER_PERIOD {
                sleep(INTERVAL).await;
                let wanted = self.wanted_moves(by_session);
                // Without a majority, a handover would only interrupt the session.
                if wanted.is_empty() || self.core.identity.remaining_lease().is_zero() {
                    continue;
                }
                let moves = agent.balanced_moves(wanted).await;
                // A handover stops its session even if it fails, so the next one needs new periods.
                for started in &moves {
                    by_session.lock().remove(&started.claim.id);
                    tracing::info!(
                        consumer_id = %started.claim.id,
                        to = %started.to.name,
                        "the session follows its client"
                    );
                }
                start_requested_moves(&self.core, moves);
            }
            by_session.lock().retain(|_, entries| entries.end_period());
        }
    }

    fn wanted_moves(&self, by_session: &Mutex<HashMap<ConsumerId, Entries>>) -> Vec<RequestedMove> {
        let mut destinations = Vec::new();
        for (id, entries) in by_session.lock().iter() {
            if let Some(node) = entries.destination() {
                destinations.push((id.clone(), node.clone()));
            }
        }
        let registry = &self.core.registry;
        let mut moves = Vec::new();
        for (id, node) in destinations {
            if let Some(session) = registry.lookup(&id)
                && session.is_active()
                && self.core.is_ours(&session)
                && let Some(node) = registry.node(&node)
            {
                let claim = session.claim();
                moves.push(RequestedMove { claim, to: node.id });
            }
        }
        moves
    }
}
