//! Ends the open transactions of a node that has died or is excluded. Until then, they stop all
//! `read_committed` consumers of their partitions.
//!
//! ```text
//!   node A ── each transactional id that it begins to use ──▶ the next working node by name
//!     ✕                                                        │ A is dead or excluded
//!                                                              ▼ initializes a producer with each id
//! ```
//! This only saves time. If the next node dies too, Kafka aborts the transactions after their
//! timeout.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_kafka::transaction::{Transactions, UsedId};
use sluice_raft::{Node, NodeState, RegistryHandle};
use sluice_runtime::Deadline;
use sluice_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::NodeIdentity;
use crate::peers::{PeerCall, Peers};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time, Kafka has aborted the transaction itself.
const FENCE_TIMEOUT: Duration = Duration::from_secs(25);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most ids that are kept for a node. Those of writers accumulate with the principals.
const MAX_IDS: usize = 1024;

/// A notice to another node that a node uses a transactional id.
#[derive(Serialize, Deserialize)]
pub struct UsedIdNotice(NodeId, UsedId);

impl PeerCall for UsedIdNotice {
    const NAME: &'static str = "used-transactional-id";

    type Response = ();
}

/// The transactional ids of the nodes that this one watches. Clones share them.
#[derive(Clone, Default)]
pub struct TransactionRecovery(Arc<Mutex<HashMap<NodeId, Vec<UsedId>>>>);

impl TransactionRecovery {
    pub fn note_used_id(&self, UsedIdNotice(node, used): &UsedIdNotice) {
        let mut all = self.0.lock();
        let ids = all.entry(node.clone()).or_default();
        ids.retain(|known| known != used);
        ids.push(used.clone());
        ids.drain(..ids.len().saturating_sub(MAX_IDS));
    }

    /// Tells the next node which ids this one uses, and fences those of dead nodes. Never returns.
    pub async fn run(
        self,
        transactions: Transactions,
        registry: RegistryHandle,
        identity: NodeIdentity,
        peers: impl Peers,
    ) {
        tokio::join!(
            announce_ids(&transactions, &registry, &identity, peers),
            self.fence_dead_nodes(&transactions, &registry),
        );
    }

    async fn fence_dead_nodes(&self, transactions: &Transactions, registry: &RegistryHandle) {
        let mut changes = registry.watch_all();
        // A new node can announce an id before the local registry has the node.
        let mut working = BTreeSet::new();
        loop {
            let before = std::mem::take(&mut working);
            working.extend(working_nodes(registry).map(|node| node.id));
            for node in before.difference(&working) {
                for used in self.0.lock().remove(node).unwrap_or_default() {
                    let transactions = transactions.clone();
                    let node = node.clone();
                    tokio::spawn(async move {
                        let deadline = Deadline::after(FENCE_TIMEOUT);
                        if let Err(error) = transactions.fence(used, deadline).await {
                            tracing::warn!(%node, %error, "cannot end a transaction of a dead node");
                        }
                    });
                }
            }
            changes.changed().await;
        }
    }
}

fn working_nodes(registry: &RegistryHandle) -> impl Iterator<Item = Node> {
    let nodes = registry.nodes().into_iter();
    nodes.filter(|node| node.state != NodeState::Dead && !node.is_excluded)
}

async fn announce_ids(
    transactions: &Transactions,
    registry: &RegistryHandle,
    identity: &NodeIdentity,
    peers: impl Peers,
) {
    let mut used_ids = transactions.used_ids();
    // The sender, the receiver and the id of each query that has arrived.
    let mut announced = BTreeSet::new();
    loop {
        transactions.close_idle();
        let own = identity.node();
        let ids: BTreeSet<UsedId> = used_ids.borrow_and_update().values().cloned().collect();
        let others = working_nodes(registry).filter(|node| node.id.name != own.name);
        if registry.node(&own.name).is_some_and(|it| it.is_excluded) {
            // The next node forgets the ids that it has fenced.
            announced.clear();
        } else if let Some(next) =
            others.min_by_key(|node| (node.id.name < own.name, node.id.name.clone()))
        {
            let entry = |used: &UsedId| (own.clone(), next.id.clone(), used.clone());
            announced.retain(|known: &(_, _, UsedId)| {
                ids.contains(&known.2) && *known == entry(&known.2)
            });
            let missing = ids.iter().filter(|used| !announced.contains(&entry(used)));
            let sending = missing.map(async |used| {
                let notice = UsedIdNotice(own.clone(), used.clone());
                let until = Instant::now() + QUERY_TIMEOUT;
                peers.ask(&next, &notice, until).await.map(|()| entry(used))
            });
            let sent = join_all(sending).await;
            announced.extend(sent.into_iter().flatten());
        }
        tokio::select! {
            _ = used_ids.changed() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}
