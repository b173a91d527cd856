//! Stores the requests that wait for messages, in the order in which they came.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::Receive;

/// Limits how long a receive request waits beyond its own time until its brokers were asked once.
/// The first request of a queue needs it: joining the group takes a second.
pub(super) const GRACE: Duration = Duration::from_secs(4);

/// Identifies a waiting request of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReceiveId(u64);

/// Holds a request that waits for messages.
pub(super) struct WaitingReceive<W> {
    pub(super) request: Receive,
    pub(super) arrived: Instant,
    pub(super) reply: W,
    /// When it is looked at next: at the end of its time, or later if it is extended.
    timer: Instant,
}

impl<W> WaitingReceive<W> {
    /// Returns when the request's waiting time is over.
    pub(super) fn end(&self) -> Instant {
        self.request.wait_until.max(self.arrived)
    }
}

/// Stores the requests that wait for messages.
pub(super) struct WaitingReceives<W> {
    requests: BTreeMap<ReceiveId, WaitingReceive<W>>,
    /// The timers of those whose time is not over.
    in_time: BTreeSet<(Instant, ReceiveId)>,
    /// The timers of those that wait longer.
    extended: BTreeSet<(Instant, ReceiveId)>,
    next_id: u64,
    /// How many messages all of them want.
    wanted: usize,
}

impl<W> Default for WaitingReceives<W> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            in_time: BTreeSet::new(),
            extended: BTreeSet::new(),
            next_id: 0,
            wanted: 0,
        }
    }
}

impl<W> WaitingReceives<W> {
    /// Adds a request that waits for messages, and returns its id.
    pub(super) fn push(&mut self, request: Receive, reply: W, now: Instant) -> ReceiveId {
        let id = ReceiveId(self.next_id);
        self.next_id += 1;
        self.wanted += request.max_messages;
        let timer = request.wait_until.max(now);
        self.in_time.insert((timer, id));
        let waiting = WaitingReceive {
            request,
            arrived: now,
            reply,
            timer,
        };
        self.requests.insert(id, waiting);
        id
    }

    /// Removes a waiting request, and returns it.
    pub(super) fn remove(&mut self, id: ReceiveId) -> Option<WaitingReceive<W>> {
        let waiting = self.requests.remove(&id)?;
        self.in_time.remove(&(waiting.timer, id));
        self.extended.remove(&(waiting.timer, id));
        self.wanted -= waiting.request.max_messages;
        Some(waiting)
    }

    /// Takes the request that came first.
    pub(super) fn pop_first(&mut self) -> Option<WaitingReceive<W>> {
        let (id, _) = self.requests.first_key_value()?;
        self.remove(*id)
    }

    /// Returns the waiting request with this id.
    pub(super) fn get(&self, id: ReceiveId) -> Option<&WaitingReceive<W>> {
        self.requests.get(&id)
    }

    /// Lets a request wait beyond its own time, up to `until`.
    pub(super) fn extend(&mut self, id: ReceiveId, until: Instant) {
        if let Some(waiting) = self.requests.get_mut(&id) {
            self.in_time.remove(&(waiting.timer, id));
            self.extended.remove(&(waiting.timer, id));
            waiting.timer = until;
            self.extended.insert((until, id));
        }
    }

    /// Makes sure that the requests whose own time is over are checked again no later than `at`.
    pub(super) fn look_again(&mut self, at: Instant) {
        while let Some((timer, id)) = self.extended.last().copied()
            && timer > at
        {
            self.extend(id, at);
        }
    }

    /// Returns the requests whose own time is over.
    pub(super) fn extended(&self) -> Vec<ReceiveId> {
        self.extended.iter().map(|(_, id)| *id).collect()
    }

    /// Returns the request whose timer is due first, and that time.
    pub(super) fn first_timer(&self) -> Option<(Instant, ReceiveId)> {
        let first = self.in_time.first().into_iter();
        first.chain(self.extended.first()).min().copied()
    }

    /// Returns when the waiting time of the last request ends; `None` if it is over for all
    /// requests.
    pub(super) fn last_end(&self) -> Option<Instant> {
        self.in_time.last().map(|(end, _)| *end)
    }

    /// Returns when the last request came.
    pub(super) fn last_arrival(&self) -> Option<Instant> {
        let (_, waiting) = self.requests.last_key_value()?;
        Some(waiting.arrived)
    }

    /// Returns whether one of the waiting clients can receive messages.
    pub(super) fn has_room(&self) -> bool {
        let mut requests = self.requests.values();
        requests.any(|waiting| waiting.request.has_room())
    }

    /// Returns how many requests wait for messages.
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns how many messages the waiting requests want in total.
    pub(super) fn wanted(&self) -> usize {
        self.wanted
    }
}
