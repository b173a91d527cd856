//! Turns what happens to queues into events. The node that serves a request adds its event, because the
//! registry does not know who has changed a queue. Only the moves are found by watching the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_api_types::admin::{Event, EventKind};
use sluice_raft::{Node, QueueRevision};
use sluice_types::{NodeName, PrincipalName, QueueName, TopicName};
use tokio::time::timeout;

use crate::Monitor;

/// How often the owners are compared. The registry reports changes of the queues themselves.
const INTERVAL: Duration = Duration::from_secs(1);

/// An action is frequent after so many events within [`FREQUENT_MS`].
const FREQUENT_EVENTS: usize = 10;
const FREQUENT_MS: i64 = 60_000;

/// A queue as the registry had it at one time.
struct SeenQueue {
    revision: QueueRevision,
    owner: Node,
}

type SeenQueues = BTreeMap<QueueName, SeenQueue>;

/// What a request has done to a queue.
pub struct Deed {
    /// A verb phrase such as `purged it`.
    pub phrase: String,
    /// The topics that the phrase names. They can leave the queue, whose viewers may then not know them.
    pub topics: BTreeSet<TopicName>,
}

impl From<&str> for Deed {
    /// For a phrase that names no topic.
    fn from(phrase: &str) -> Self {
        Self {
            phrase: phrase.to_owned(),
            topics: BTreeSet::new(),
        }
    }
}

impl Monitor {
    /// Records that a request has changed the messages of a queue.
    pub fn note_queue_action(
        &self,
        queue: &QueueName,
        kind: EventKind,
        principal: Option<&PrincipalName>,
        deed: Deed,
    ) {
        let detail = sentence(principal, &deed.phrase);
        self.add_own_event(|id, node| Event {
            principal: principal.cloned(),
            topics: deed.topics,
            ..self.queue_event(id, queue, node, kind, detail)
        });
    }

    /// Does the same for a change in the registry. Requests that race for the same change all succeed, so its
    /// `revision` identifies the event.
    pub fn note_queue_change(
        &self,
        queue: &QueueName,
        revision: QueueRevision,
        kind: EventKind,
        principal: Option<&PrincipalName>,
        deed: Deed,
    ) {
        let id = format!("{queue}-{kind:?}-{revision:?}");
        self.add_own_event(|_, node| Event {
            principal: principal.cloned(),
            topics: deed.topics,
            ..self.queue_event(id, queue, node, kind, sentence(principal, &deed.phrase))
        });
    }

    /// Returns whether a principal does something to a queue so often that more events would hide the others.
    pub fn is_frequent(
        &self,
        queue: &QueueName,
        kind: EventKind,
        principal: Option<&PrincipalName>,
    ) -> bool {
        let since = self.now().as_millis() - FREQUENT_MS;
        let is_same = |event: &Event| event.kind == kind && event.queue.as_ref() == Some(queue);
        self.events().count_of_queues(principal, since, is_same) >= FREQUENT_EVENTS
    }

    /// Adds an event that only this node has seen.
    pub(crate) fn add_queue_event(&self, queue: &QueueName, kind: EventKind, detail: String) {
        self.add_own_event(|id, node| self.queue_event(id, queue, node, kind, detail));
    }

    /// All nodes derive the same events, with the same ids.
    pub(crate) async fn watch_queues(&self) {
        let mut changes = self.registry().watch_queues();
        let mut before = None;
        loop {
            let now = self.seen_queues();
            if let (Some(before), Some(now)) = (&before, &now) {
                self.note_moves(before, now);
            }
            before = now;
            let _ = timeout(INTERVAL, changes.changed()).await;
        }
    }

    /// Returns `None` until this node has joined: before that, its registry goes through old changes.
    fn seen_queues(&self) -> Option<SeenQueues> {
        let own = self.registry().node(&self.parts.identity.name())?;
        if !self.parts.identity.is(&own.id) {
            return None;
        }
        let mut all = SeenQueues::new();
        for (name, _) in self.registry().queues() {
            let seen = SeenQueue {
                revision: self.registry().queue(&name).revision,
                owner: self.parts.queues.owner(&name)?,
            };
            all.insert(name, seen);
        }
        Some(all)
    }

    fn note_moves(&self, before: &SeenQueues, now: &SeenQueues) {
        for (name, SeenQueue { revision, owner }) in now {
            let Some(old) = before.get(name).filter(|old| old.owner.id != owner.id) else {
                continue;
            };
            let kind = EventKind::QueueMoved;
            let incarnation = owner.id.incarnation.get();
            // The queue can return to a node, when that or the previous owner changes its state.
            let id = format!(
                "{name}-{kind:?}-{revision:?}-{incarnation:x}-{}-{}",
                owner.revision, old.owner.revision
            );
            let detail = format!("Its previous owner was {}.", old.owner.id.name);
            let event = self.queue_event(id, name, owner.id.name.clone(), kind, detail);
            self.events().add(Arc::new(event), false);
        }
    }

    fn queue_event(
        &self,
        id: String,
        queue: &QueueName,
        node: NodeName,
        kind: EventKind,
        detail: String,
    ) -> Event {
        let reason = match kind {
            EventKind::QueueMoved => "nodes_changed",
            EventKind::ForeignConsumer => "detected",
            _ => "requested",
        };
        Event {
            id,
            at: self.now().as_millis(),
            kind,
            reason: reason.to_owned(),
            detail,
            node,
            consumer_id: None,
            group_id: None,
            queue: Some(queue.clone()),
            principal: None,
            topics: BTreeSet::new(),
            reading: None,
            uncommitted: None,
            failed_record: None,
        }
    }
}

fn sentence(principal: Option<&PrincipalName>, deed: &str) -> String {
    let who = principal.map_or("Someone", PrincipalName::as_str);
    format!("{who} has {deed}.")
}
