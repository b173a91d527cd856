//! Keeps the recent events of the whole cluster.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_types::{
    ConsumerId, GroupId, NodeName, Offset, Offsets, Partition, PrincipalName, QueueName, TopicName,
    TopicPartition,
};
use tokio::sync::watch;
use utoipa::ToSchema;

use crate::GroupReading;

/// How many events a node keeps.
const MAX_EVENTS: usize = 20_000;

/// What has happened. `other` is a kind that only a newer release knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Created,
    Rebalanced,
    Moved,
    TakenOver,
    Fenced,
    Failed,
    Reopened,
    OffsetsChanged,
    Uncommitted,
    Expired,
    Ended,
    GroupDeleted,
    NodeAlive,
    NodeDraining,
    NodeExcluded,
    NodeLeft,
    NodeDead,
    QueueCreated,
    QueueChanged,
    QueuePaused,
    QueueResumed,
    QueueMoved,
    QueuePurged,
    QueueDeleted,
    ForeignConsumer,
    MessageRun,
    MessageTakenBack,
    MessageRejected,
    MessagesRetried,
    MessagesCancelled,
    DeadLettersRedriven,
    DeadLettersDiscarded,
    ReplayStarted,
    ReplayStopped,
    #[serde(other)]
    Other,
}

/// Something that has happened to a session, a group, a queue or a node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The id of the event. It is the same on all nodes.
    pub id: String,
    /// When it happened, in milliseconds since 1970-01-01 UTC.
    pub at: i64,
    pub kind: EventKind,
    /// Why it happened, as a code such as `session_timeout` or `owner_lost`.
    pub reason: String,
    /// A text for people. It can change at any time.
    pub detail: String,
    /// The node that it is about, or that ran the session or the queue, or served the request.
    #[schema(value_type = String)]
    pub node: NodeName,
    /// The session; `null` if the event is about a group, a queue or a node.
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    #[schema(value_type = Option<String>, required)]
    pub group_id: Option<GroupId>,
    #[schema(value_type = Option<String>, required)]
    pub queue: Option<QueueName>,
    /// Who has created the session, deleted the group, or acted on the messages of the queue; `null`
    /// without access control.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// The topics of the first partitions that the session has got or lost, or in which its offsets
    /// were reset. They include all that `detail` names. Absent with other kinds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(value_type = Vec<String>, required = false)]
    pub topics: BTreeSet<TopicName>,
    /// What the session has read. Only if it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reading: Option<GroupReading>,
    /// By topic and partition, the first record that the client had got and not committed. Only
    /// with the kind `uncommitted`, and for at most 32 partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = BTreeMap<String, BTreeMap<String, i64>>, required = false)]
    pub uncommitted: Option<Offsets>,
    /// The record on which the client says that it has failed. Only with the kind `ended`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub failed_record: Option<FailedRecord>,
}

/// A record that a client could not process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedRecord {
    #[schema(value_type = String)]
    pub topic: TopicName,
    #[schema(value_type = i32)]
    pub partition: Partition,
    #[schema(value_type = i64)]
    pub offset: Offset,
}

impl FailedRecord {
    pub(crate) fn new(at: &TopicPartition, offset: Offset) -> Self {
        Self {
            topic: at.topic.clone(),
            partition: at.partition,
            offset,
        }
    }
}

impl Event {
    /// Returns whether its session has ceased to exist with it.
    pub fn is_end(&self) -> bool {
        matches!(self.kind, EventKind::Expired | EventKind::Ended)
    }

    fn subject(&self) -> Subject {
        if self.is_end() {
            Subject::EndOfSession
        } else if self.consumer_id.is_some() {
            Subject::Session
        } else if self.queue.is_some() {
            Subject::Queue
        } else {
            Subject::Node
        }
    }
}

/// Events in the order in which this node has learnt of them. If it is full, the principal
/// with the most events loses its oldest. Each subject counts separately, so that no flood of
/// rebalances displaces the ends of sessions, or the events of nodes.
pub struct EventLog {
    inner: Mutex<Inner>,
    /// The number of the last event.
    added: watch::Sender<u64>,
}

type Share = (Option<PrincipalName>, Subject);

#[derive(PartialEq, Eq, Hash)]
enum Subject {
    Session,
    EndOfSession,
    Queue,
    Node,
}

#[derive(Default)]
struct Inner {
    shares: HashMap<Share, VecDeque<Entry>>,
    ids: HashSet<String>,
    latest: HashMap<ConsumerId, Arc<Event>>,
}

struct Entry {
    number: u64,
    is_own: bool,
    event: Arc<Event>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self {
            inner: Mutex::default(),
            added: watch::Sender::new(0),
        }
    }
}

impl EventLog {
    /// Adds an event, unless it is known. Other nodes copy the own ones.
    pub(crate) fn add(&self, event: Arc<Event>, is_own: bool) {
        let mut inner = self.inner.lock();
        if !inner.ids.insert(event.id.clone()) {
            return;
        }
        // The clocks of nodes differ. What happens here comes after all that is known.
        if let Some(id) = &event.consumer_id
            && event.kind != EventKind::Uncommitted
            && (is_own || inner.latest.get(id).is_none_or(|it| it.at <= event.at))
        {
            inner.latest.insert(id.clone(), event.clone());
        }
        self.added.send_modify(|number| *number += 1);
        let share = (event.principal.clone(), event.subject());
        inner.shares.entry(share).or_default().push_back(Entry {
            number: *self.added.borrow(),
            is_own,
            event,
        });
        if inner.ids.len() > MAX_EVENTS {
            inner.remove_one();
        }
    }

    /// Returns the latest change of the sessions with this id.
    pub fn latest_of(&self, id: &ConsumerId) -> Option<Arc<Event>> {
        self.inner.lock().latest.get(id).cloned()
    }

    /// Returns the events that match and whose numbers are above `after`, sorted by time, and the
    /// number of the last event.
    pub fn select(&self, after: u64, matches: impl Fn(&Event) -> bool) -> (Vec<Arc<Event>>, u64) {
        self.select_entries(after, |entry| matches(&entry.event))
    }

    pub(crate) fn select_own(&self, after: u64) -> (Vec<Arc<Event>>, u64) {
        self.select_entries(after, |entry| entry.is_own)
    }

    fn select_entries(&self, after: u64, keep: impl Fn(&Entry) -> bool) -> (Vec<Arc<Event>>, u64) {
        let inner = self.inner.lock();
        let mut found = Vec::new();
        for share in inner.shares.values() {
            let new = share.iter().rev().take_while(|entry| entry.number > after);
            found.extend(new.filter(|entry| keep(entry)));
        }
        found.sort_by_key(|entry| (entry.event.at, entry.number));
        let events = found.iter().map(|entry| entry.event.clone());
        (events.collect(), *self.added.borrow())
    }

    /// Waits for an event whose number is above `after`.
    pub async fn wait(&self, after: u64) {
        // `self` holds the sender.
        let _ = self.added.subscribe().wait_for(|last| *last > after).await;
    }
}

impl Inner {
    fn remove_one(&mut self) {
        let rank = |share: &&mut VecDeque<Entry>| {
            let oldest = share.front().map(|entry| entry.number);
            (share.len(), std::cmp::Reverse(oldest))
        };
        let largest = self.shares.values_mut().max_by_key(rank);
        let Some(Entry { event, .. }) = largest.and_then(VecDeque::pop_front) else {
            return;
        };
        self.shares.retain(|_, share| !share.is_empty());
        self.ids.remove(&event.id);
        if let Some(id) = &event.consumer_id
            && self.latest.get(id).is_some_and(|it| it.id == event.id)
        {
            self.latest.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Event {
        pub(crate) fn for_tests(number: usize, principal: &str, kind: EventKind) -> Self {
            Self {
                id: number.to_string(),
                at: 0,
                kind,
                reason: String::new(),
                detail: String::new(),
                node: "n".parse().unwrap(),
                consumer_id: format!("c{number}").parse().ok(),
                group_id: None,
                queue: None,
                principal: principal.parse().ok(),
                topics: BTreeSet::new(),
                reading: None,
                uncommitted: None,
                failed_record: None,
            }
        }
    }

    fn event(number: usize, principal: &str, kind: EventKind) -> Arc<Event> {
        Arc::new(Event::for_tests(number, principal, kind))
    }

    #[test]
    fn a_flood_displaces_neither_the_events_of_other_principals_nor_ends() {
        let log = EventLog::default();
        log.add(event(0, "quiet", EventKind::Created), true);
        log.add(event(1, "busy", EventKind::Expired), true);
        for number in 1..2 * MAX_EVENTS {
            log.add(event(number, "busy", EventKind::Rebalanced), false);
        }
        assert_eq!(log.select(0, |_| true).0.len(), MAX_EVENTS);
        let kind = |id: &str| log.latest_of(&id.parse().unwrap()).map(|it| it.kind);
        let expected = [Some(EventKind::Created), Some(EventKind::Expired), None];
        assert_eq!(["c0", "c1", "c2"].map(kind), expected);
        assert_eq!(log.select_own(1).0.len(), 1);
    }
}
