//! Turns the changes of this node's sessions, and those of all nodes, into events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::IntCounter;
use sluice_actors::{EndReason, Sessions};
use sluice_api_types::admin::{Event, EventKind, FailedRecord, GroupReading, Period};
use sluice_cluster::sessions::{DeleteReason, SessionChange};
use sluice_raft::{NodeState, RegistryHandle, Session};
use sluice_types::{Clock, NodeId, Offsets, Partitions, PrincipalName};

use crate::diagnosis::rounded;
use crate::groups::reading_of_session;
use crate::{EventLog, SessionClients, millis};

/// The most partitions that a text names.
const MAX_NAMED: usize = 6;
/// The most partitions of which an event has the offsets.
const MAX_OFFSETS: usize = 32;

/// The reason of an event for records that were uncommitted when their session expired.
pub(crate) const EXPIRED_UNCOMMITTED: &str = "session_expired";

pub(crate) struct Recorder {
    pub(crate) events: EventLog,
    pub(crate) clients: SessionClients,
    pub(crate) registry: RegistryHandle,
    pub(crate) sessions: Sessions,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) expired: IntCounter,
    pub(crate) next_number: AtomicU64,
}

/// The kind, the reason and the detail of an event.
type What = (EventKind, &'static str, String);

impl Recorder {
    pub(crate) fn session_changed(&self, session: &Session, change: SessionChange<'_>) {
        self.note_uncommitted(Some(session));
        let what = match change {
            SessionChange::Created => {
                self.clients.forget(&session.id);
                let detail = format!("Joined the group {}.", session.spec.group_id);
                (EventKind::Created, "subscribed", detail)
            }
            SessionChange::Opened => self.opened(session),
            SessionChange::Stopped(reason) => stopped(reason),
            SessionChange::Sought(operator, offsets) => sought(operator, offsets),
            SessionChange::Ended(reason) => ended(session, reason),
        };
        if what.0 == EventKind::Expired {
            self.expired.inc();
        }
        let mut event = self.event(session, what);
        if let SessionChange::Ended(DeleteReason::FailedOn(at, offset)) = change
            && reading_of_session(session).topics.contains(&at.topic)
        {
            event.detail =
                format!("Its client has failed on offset {offset} of {at}, and deleted it.");
            event.failed_record = Some(FailedRecord::new(at, *offset));
        }
        if let SessionChange::Stopped(EndReason::Failed(_)) = change {
            event.topics = reading_of_session(session).topics;
            event
                .topics
                .retain(|topic| event.detail.contains(topic.as_str()));
        }
        if let SessionChange::Sought(_, offsets) = change {
            let named = offsets.iter().take(MAX_NAMED);
            event.topics = named.map(|(at, _)| at.topic).collect();
        }
        self.events.add(Arc::new(event), true);
    }

    /// Records the clients that have stopped without committing. The registry may no longer have the
    /// session that has `changed`.
    pub(crate) fn note_uncommitted(&self, changed: Option<&Session>) {
        for (id, stop) in self.sessions.take_uncommitted() {
            let stored = self.registry.lookup(&id);
            let Some(session) = changed.filter(|it| it.id == id).or(stored.as_deref()) else {
                continue;
            };
            let first = || stop.offsets.iter().map(|(partition, at)| (partition, *at));
            let names = first().map(|(partition, at)| format!("{partition} from offset {at}"));
            let names = Vec::from_iter(names.take(MAX_NAMED)).join(", ");
            let (reason, detail) = if stop.has_expired {
                let detail = format!("It has expired before its client committed {names}.");
                (EXPIRED_UNCOMMITTED, detail)
            } else {
                let detail =
                    format!("Its client has stopped or restarted without committing {names}.");
                ("client_stopped", detail)
            };
            let mut event = self.event(session, (EventKind::Uncommitted, reason, detail));
            event.uncommitted = Some(first().take(MAX_OFFSETS).collect());
            self.events.add(Arc::new(event), true);
        }
    }

    /// Records a new assignment. `before` is `None` for the first one of this owner.
    pub(crate) fn rebalanced(&self, of: &Session, before: Option<&Partitions>, now: &Partitions) {
        let list = |verb: &str, all: &Partitions, except: &Partitions| {
            let names = all.iter().filter(|it| !except.contains(it));
            let names: Vec<_> = names.map(|it| it.to_string()).collect();
            match names.len() {
                0 => None,
                1..=MAX_NAMED => Some(format!("{verb} {}.", names.join(", "))),
                count => Some(format!("{verb} {count} partitions.")),
            }
        };
        let none = Partitions::new();
        let (reason, before) = before.map_or(("joined", &none), |it| ("changed", it));
        let empty = now
            .is_empty()
            .then(|| "No partitions are assigned.".to_owned());
        let parts = [
            list("Was assigned", now, before),
            list("Lost", before, now),
            empty,
        ];
        let detail = parts.into_iter().flatten().collect::<Vec<_>>().join(" ");
        let mut event = self.event(of, (EventKind::Rebalanced, reason, detail));
        let assigned = now.iter().filter(|it| !before.contains(it));
        let lost = before.iter().filter(|it| !now.contains(it));
        let named = assigned.take(MAX_NAMED).chain(lost.take(MAX_NAMED));
        event.topics = named.map(|at| at.topic).collect();
        self.events.add(Arc::new(event), true);
    }

    /// Tells where a session comes from. The id of an event begins with its node's incarnation.
    fn opened(&self, session: &Session) -> What {
        let last = self.events.latest_of(&session.id);
        let last = last.filter(|last| !last.is_end());
        let from = last.as_ref().map_or("another node", |it| it.node.as_str());
        let owner = last.as_ref().and_then(|last| {
            let node = self.registry.node(&last.node)?;
            let prefix = format!("{:x}-", node.id.incarnation.get());
            Some(node).filter(|it| it.state != NodeState::Dead && last.id.starts_with(&prefix))
        });
        match owner {
            Some(owner) if owner.id == session.owner => {
                let detail = "Restarted with a new Kafka consumer.".to_owned();
                (EventKind::Reopened, "restarted", detail)
            }
            Some(owner) if owner.is_excluded => {
                let detail = format!("Taken over from {from}, which is excluded.");
                (EventKind::TakenOver, "owner_excluded", detail)
            }
            Some(owner) if owner.state == NodeState::Draining => {
                let detail = format!("Handed over by {from}, which is draining.");
                (EventKind::Moved, "drain", detail)
            }
            None if session.handover.is_none() => {
                let detail = format!("Taken over from {from}, which was lost.");
                (EventKind::TakenOver, "owner_lost", detail)
            }
            _ => {
                let detail = format!("Handed over by {from}, with its positions.");
                (EventKind::Moved, "handover", detail)
            }
        }
    }

    /// Returns a new id for an event that this node has seen as `node`.
    pub(crate) fn next_event_id(&self, node: &NodeId) -> String {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        format!("{:x}-{number}", node.incarnation.get())
    }

    fn event(&self, session: &Session, (kind, reason, detail): What) -> Event {
        let mut event = Event {
            id: self.next_event_id(&session.owner),
            at: self.clock.now().as_millis(),
            kind,
            reason: reason.to_owned(),
            detail,
            node: session.owner.name.clone(),
            consumer_id: Some(session.id.clone()),
            group_id: Some(session.spec.group_id.clone()),
            queue: None,
            principal: session.spec.principal.as_ref().map(|it| it.name.clone()),
            topics: BTreeSet::new(),
            reading: None,
            uncommitted: None,
            failed_record: None,
        };
        if event.is_end() {
            // A session ends once, even if two requests both believe that they have deleted it.
            event.id = format!("{:x}-end", session.creation_stamp.get());
        }
        if event.is_end() && reason != "subscribe_failed" {
            let mut period = Period {
                from: session.created_at.as_millis(),
                until: event.at,
            };
            if kind == EventKind::Expired {
                period.until -= millis(session.spec.session_timeout).cast_signed();
            }
            event.reading = Some(GroupReading {
                period: Some(period),
                ..reading_of_session(session)
            });
        }
        event
    }

    /// Adds an event for the current state of each node. All nodes derive the same ones.
    pub(crate) fn note_nodes(&self) {
        for node in self.registry.nodes() {
            let (kind, reason, detail) = match node.state {
                NodeState::Alive if node.is_excluded => (
                    EventKind::NodeExcluded,
                    "unreachable",
                    "The node is unreachable or cannot reach Kafka, so it gets no work.",
                ),
                NodeState::Alive if node.revision == 0 => (
                    EventKind::NodeAlive,
                    "joined",
                    "The node joined the cluster.",
                ),
                NodeState::Alive => (
                    EventKind::NodeAlive,
                    "resumed",
                    "The node accepts sessions again.",
                ),
                NodeState::Draining => (
                    EventKind::NodeDraining,
                    "drain",
                    "The node is handing over its sessions.",
                ),
                NodeState::Dead if node.died_while_draining => (
                    EventKind::NodeLeft,
                    "stopped",
                    "The node stopped after a drain.",
                ),
                NodeState::Dead => (
                    EventKind::NodeDead,
                    "no_heartbeat",
                    "The node was declared dead.",
                ),
            };
            let event = Event {
                id: format!("{:x}-state{}", node.id.incarnation.get(), node.revision),
                at: node.state_since.as_millis(),
                kind,
                reason: reason.to_owned(),
                detail: detail.to_owned(),
                node: node.id.name,
                consumer_id: None,
                group_id: None,
                queue: None,
                principal: None,
                topics: BTreeSet::new(),
                reading: None,
                uncommitted: None,
                failed_record: None,
            };
            self.events.add(Arc::new(event), false);
        }
    }
}

fn stopped(reason: &EndReason) -> What {
    let (kind, reason, detail) = match reason {
        EndReason::Failed(error) => {
            let detail = format!("Its Kafka consumer has failed: {error}.");
            return (EventKind::Failed, "kafka_error", detail);
        }
        EndReason::Fenced => (
            EventKind::Fenced,
            "replaced",
            "Another member has joined the group with its instance id.",
        ),
        EndReason::LeaseLost => (
            EventKind::Fenced,
            "lease_lost",
            "Its node has lost contact with the leader.",
        ),
        EndReason::TopicRecreated => (
            EventKind::Failed,
            "topic_recreated",
            "One of its topics was deleted and created again.",
        ),
        _ => (
            EventKind::Failed,
            "internal_error",
            "It has stopped with an internal error. See the node's log.",
        ),
    };
    (kind, reason, detail.to_owned())
}

fn sought(operator: Option<&PrincipalName>, offsets: &Offsets) -> What {
    let who = operator.map_or("An operator", PrincipalName::as_str);
    let resets = offsets
        .iter()
        .map(|(at, to)| format!("{at} to offset {to}"));
    let what = match offsets.len() {
        ..=MAX_NAMED => resets.collect::<Vec<_>>().join(", "),
        count => format!("{count} partitions"),
    };
    let detail = format!("{who} has reset {what}.");
    (EventKind::OffsetsChanged, "operator", detail)
}

fn ended(session: &Session, reason: &DeleteReason) -> What {
    let (reason, detail) = match reason {
        DeleteReason::Expired => {
            let timeout = rounded(session.spec.session_timeout);
            let detail = format!("No request came for {timeout} (session_timeout_ms).");
            return (EventKind::Expired, "session_timeout", detail);
        }
        DeleteReason::Requested | DeleteReason::FailedOn(..) => {
            ("deleted", "Its client has deleted it.".to_owned())
        }
        DeleteReason::Operator(None) => ("operator", "An operator has ended it.".to_owned()),
        DeleteReason::Operator(Some(name)) => ("operator", format!("{name} has ended it.")),
        DeleteReason::SubscribeFailed => {
            let detail = "The subscribe request that created it has failed.";
            ("subscribe_failed", detail.to_owned())
        }
        DeleteReason::KafkaUserRemoved => {
            let detail = "Its Kafka user was removed from the access file.";
            ("kafka_user_removed", detail.to_owned())
        }
        DeleteReason::Denied(lost) => {
            let rights: Vec<_> = lost.iter().map(ToString::to_string).collect();
            let detail = format!("Its principal has lost rights: {}.", rights.join(", "));
            ("rights_lost", detail)
        }
    };
    (EventKind::Ended, reason, detail)
}
