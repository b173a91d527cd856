//! Copies the events and rates of the other nodes. A node that starts copies all that one other node
//! knows, so they also outlive a rolling restart. They are not in the Raft log, because no decision
//! depends on them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use sluice_api_types::admin::Event;
use sluice_cluster::peers::{PeerCall, Peers};
use sluice_raft::{Node, NodeState};
use sluice_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::Monitor;
use crate::groups::GroupLags;
use crate::measured::Measurement;
use crate::rates::NodeSample;
use crate::throttling::Refusals;

const RECENT_MS: i64 = 30_000;

/// The time between two rounds, unless the registry changes.
const INTERVAL: Duration = Duration::from_millis(1_500);
/// The pause before each round. In this time, an owner records the event for a change.
const PAUSE: Duration = Duration::from_millis(250);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_FOR_ALL: Duration = Duration::from_secs(5);

/// A request to a node for events and rates.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum EventsQuery {
    All,
    /// The events of all nodes in the last 30 s.
    Recent,
    /// The node's own events after this number.
    After(u64),
}

impl PeerCall for EventsQuery {
    const NAME: &'static str = "events";

    type Response = EventBatch;
}

/// A request to a node for the lags of groups that it has measured last.
#[derive(Serialize, Deserialize)]
pub struct LagsQuery;

impl PeerCall for LagsQuery {
    const NAME: &'static str = "lags";

    type Response = Option<Arc<Measurement<GroupLags>>>;
}

#[derive(Serialize, Deserialize)]
pub struct EventBatch {
    events: Vec<Arc<Event>>,
    last_number: u64,
    samples: Vec<NodeSample>,
    throttled: Refusals,
}

impl Monitor {
    /// Responds to a [`LagsQuery`].
    pub fn latest_lags(&self) -> Option<Arc<Measurement<GroupLags>>> {
        self.group_lags.refresh();
        self.group_lags.latest()
    }

    pub fn event_batch(&self, query: EventsQuery) -> EventBatch {
        let recent = self.now().as_millis() - RECENT_MS;
        let (events, last_number) = match query {
            EventsQuery::All => self.events().select(0, |_| true),
            EventsQuery::Recent => self.events().select(0, |event| event.at > recent),
            EventsQuery::After(number) => self.events().select_own(number),
        };
        let all = self.samples.lock();
        let own = self.parts.identity.name();
        let samples = match query {
            EventsQuery::All => all.newest().collect(),
            _ => all.newest().filter(|it| it.0 == own).take(2).collect(),
        };
        EventBatch {
            events,
            last_number,
            samples,
            throttled: self.throttling.refusals(),
        }
    }

    pub(crate) async fn exchange(&self, peers: &impl Peers) {
        let mut changes = self.registry().watch_all();
        let mut numbers = HashMap::<NodeId, u64>::new();
        let mut has_all = false;
        loop {
            self.recorder.note_nodes();
            self.throttling.forget_old(self.now());
            sleep(PAUSE).await;
            let mut nodes = self.registry().nodes();
            nodes.retain(|it| it.state != NodeState::Dead && !self.parts.identity.is(&it.id));
            let known = numbers.len();
            numbers.retain(|id, _| nodes.iter().any(|node| node.id == *id));
            // The node that has run for the longest time knows the most.
            let mut responding = nodes.iter().filter(|node| numbers.contains_key(&node.id));
            if !has_all && let Some(node) = responding.by_ref().min_by_key(|it| it.state_since) {
                has_all = self.copy(peers, node, EventsQuery::All).await.is_some();
            }
            let mut copying = Vec::new();
            for node in &nodes {
                let after = EventsQuery::After(*numbers.get(&node.id).unwrap_or(&0));
                copying.push(async move {
                    let last = self.copy(peers, node, after).await?;
                    Some((node, last))
                });
            }
            let responses: Vec<_> = join_all(copying).await.into_iter().flatten().collect();
            // A node that is gone or silent may have given its last events to only one other node.
            if numbers.len() < known || responses.len() < nodes.len() {
                let others = responses.iter();
                join_all(others.map(|(node, _)| self.copy(peers, node, EventsQuery::Recent))).await;
            }
            numbers.extend(
                responses
                    .iter()
                    .map(|(node, last)| (node.id.clone(), *last)),
            );
            let _ = timeout(INTERVAL, changes.changed()).await;
        }
    }

    /// Returns the lags that the first node measures for its metric, or else measures them. That
    /// takes a request to Kafka for each group.
    pub(crate) async fn copy_or_measure_groups(
        &self,
        peers: &impl Peers,
    ) -> Measurement<GroupLags> {
        let nodes = self.registry().nodes();
        let first = nodes.iter().find(|it| it.accepts_work());
        if let Some(first) = first.filter(|it| !self.parts.identity.is(&it.id))
            && let Some(lags) = peers.ask(first, &LagsQuery, Instant::now() + TIMEOUT).await
            && let Some(lags) = lags.and_then(Arc::into_inner)
        {
            return lags;
        }
        self.dated(self.measure_groups(peers)).await
    }

    /// Returns the number of the node's last event.
    async fn copy(&self, peers: &impl Peers, of: &Node, query: EventsQuery) -> Option<u64> {
        let wait = match query {
            EventsQuery::All => TIMEOUT_FOR_ALL,
            EventsQuery::Recent | EventsQuery::After(_) => TIMEOUT,
        };
        let batch = peers.ask(of, &query, Instant::now() + wait).await?;
        for event in batch.events {
            self.events().add(event, false);
        }
        self.throttling.add(batch.throttled, self.now());
        let mut samples = self.samples.lock();
        batch.samples.into_iter().for_each(|it| samples.add(it));
        Some(batch.last_number)
    }
}
