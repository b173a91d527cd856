//! Keeps the recent events of the whole cluster.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use sluice_api_types::admin::{Event, EventKind};
use sluice_types::{ConsumerId, PrincipalName};
use tokio::sync::watch;

/// How many events a node keeps.
const MAX_EVENTS: usize = 20_000;

fn subject_of(event: &Event) -> Subject {
    if event.is_end() {
        Subject::EndOfSession
    } else if event.consumer_id.is_some() {
        Subject::Session
    } else if event.queue.is_some() {
        Subject::Queue
    } else {
        Subject::Node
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
        let share = (event.principal.clone(), subject_of(&event));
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

    /// Counts the matching events of queues that a principal has caused since a time, in milliseconds.
    pub(crate) fn count_of_queues(
        &self,
        principal: Option<&PrincipalName>,
        since: i64,
        matches: impl Fn(&Event) -> bool,
    ) -> usize {
        let inner = self.inner.lock();
        let share = inner.shares.get(&(principal.cloned(), Subject::Queue));
        let newest_first = share.into_iter().flatten().rev();
        let recent = newest_first.take_while(|entry| entry.event.at >= since);
        recent.filter(|entry| matches(&entry.event)).count()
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
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use super::*;

    pub(crate) fn sample_event(number: usize, principal: &str, kind: EventKind) -> Event {
        Event {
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

    fn event(number: usize, principal: &str, kind: EventKind) -> Arc<Event> {
        Arc::new(sample_event(number, principal, kind))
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
