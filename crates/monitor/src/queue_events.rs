//! Turns the changes of queues, and what operators do with their messages, into events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_api_types::admin::{Event, EventKind};
use sluice_raft::{Node, QueueRevision};
use sluice_types::{NodeName, PrincipalName, QueueName, QueueSpec};
use tokio::time::timeout;

use crate::Monitor;

/// How often the owners are compared. The registry reports changes of the queues themselves.
const INTERVAL: Duration = Duration::from_secs(1);

/// A queue as the registry had it at one time.
struct SeenQueue {
    revision: QueueRevision,
    spec: Arc<QueueSpec>,
    owner: Node,
}

type SeenQueues = BTreeMap<QueueName, SeenQueue>;

impl Monitor {
    /// Records that a request has changed the messages of a queue. `deed` is a verb phrase such as
    /// `purged it`.
    pub fn note_queue_action(
        &self,
        queue: &QueueName,
        kind: EventKind,
        principal: Option<&PrincipalName>,
        deed: &str,
    ) {
        let who = principal.map_or("Someone", PrincipalName::as_str);
        self.add_queue_event(queue, kind, principal, format!("{who} has {deed}."));
    }

    /// Adds an event that only this node has seen.
    pub(crate) fn add_queue_event(
        &self,
        queue: &QueueName,
        kind: EventKind,
        principal: Option<&PrincipalName>,
        detail: String,
    ) {
        self.add_own_event(|id, node| Event {
            principal: principal.cloned(),
            ..self.queue_event(id, queue, node, kind, detail)
        });
    }

    /// All nodes derive the same events, with the same ids.
    pub(crate) async fn watch_queues(&self) {
        let mut changes = self.registry().watch_queues();
        let mut before = None;
        loop {
            let now = self.seen_queues();
            if let (Some(before), Some(now)) = (&before, &now) {
                self.note_changes(before, now);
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
        for (name, spec) in self.registry().queues() {
            let seen = SeenQueue {
                revision: self.registry().queue(&name).revision,
                spec,
                owner: self.parts.queues.owner(&name)?,
            };
            all.insert(name, seen);
        }
        Some(all)
    }

    fn note_changes(&self, before: &SeenQueues, now: &SeenQueues) {
        let add = |name: &QueueName, queue: &SeenQueue, kind: EventKind, detail: String| {
            let SeenQueue {
                revision, owner, ..
            } = queue;
            let incarnation = owner.id.incarnation.get();
            // The queue can return to a node, when that or the previous owner changes its state.
            let previous = before.get(name).map_or(0, |it| it.owner.revision);
            let id = format!(
                "{name}-{kind:?}-{revision:?}-{incarnation:x}-{}-{previous}",
                owner.revision
            );
            let event = self.queue_event(id, name, owner.id.name.clone(), kind, detail);
            self.events().add(Arc::new(event), false);
        };
        for (name, queue) in now {
            let Some(old) = before.get(name) else {
                let topics = Vec::from_iter(queue.spec.topics.iter().map(|it| it.as_str()));
                let detail = format!("It reads {}.", topics.join(", "));
                add(name, queue, EventKind::QueueCreated, detail);
                continue;
            };
            if let Some((kind, detail)) = change_of_spec(&old.spec, &queue.spec) {
                add(name, queue, kind, detail.to_owned());
            }
            if old.owner.id != queue.owner.id {
                let detail = format!("Its previous owner was {}.", old.owner.id.name);
                add(name, queue, EventKind::QueueMoved, detail);
            }
        }
        for (name, queue) in before.iter().filter(|(name, _)| !now.contains_key(*name)) {
            let detail = "Its topics keep their records.".to_owned();
            add(name, queue, EventKind::QueueDeleted, detail);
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

fn change_of_spec(old: &QueueSpec, new: &QueueSpec) -> Option<(EventKind, &'static str)> {
    if new.is_paused && !old.is_paused {
        Some((
            EventKind::QueuePaused,
            "Deliveries stop until it is resumed.",
        ))
    } else if old.is_paused && !new.is_paused {
        Some((
            EventKind::QueueResumed,
            "Messages are being delivered again.",
        ))
    } else if old != new {
        Some((EventKind::QueueChanged, "Its settings were changed."))
    } else {
        None
    }
}
