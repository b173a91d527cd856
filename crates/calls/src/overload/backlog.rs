//! Decides which of the waiting requests of a thread begins next, and which are refused.
//!
//! As in CoDel (RFC 8289), a backlog that drains by itself is left alone, and only a standing one
//! has a bound on its delay. As in FQ-CoDel (RFC 8290), flows take turns, so only those that send
//! more than their share wait that long.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use sluice_monitor::Flow;
use sluice_types::PrincipalName;
use tokio::time::Instant;

use super::{DRAINED_AFTER, MAX_DELAY, SHORT_LENGTH, STANDING_AFTER, Work};

/// How much longer new work waits than continued work of its flow. A strict priority would starve
/// it on a node that is only fully used.
const NEW_WORK_DELAY: Duration = Duration::from_millis(250);

/// The most time that counts for one round. A longer one is a stall of the process, which says
/// nothing about its load.
const MAX_ROUND_TIME: Duration = Duration::from_millis(200);

/// The number of a request in the order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The position of a request within its flow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    time: Duration,
    ticket: Ticket,
}

struct Waiting<T> {
    request: T,
    flow: Flow,
    rank: Rank,
    arrived_at: Duration,
}

#[derive(Clone, Copy)]
enum State {
    Short,
    Long {
        since: Duration,
    },
    Standing {
        /// Earlier requests may be a single burst, and are served.
        first_refusable: Ticket,
        short_since: Option<Instant>,
    },
}

/// The requests that wait for a turn.
pub(super) struct Backlog<T> {
    waiting: BTreeMap<Ticket, Waiting<T>>,
    principals: RoundRobin<Option<PrincipalName>, RoundRobin<Flow, BTreeSet<Rank>>>,
    next_ticket: Ticket,
    state: State,
    /// The time that has passed, without stalls. All durations above are readings of it.
    clock: Duration,
    last_round_at: Option<Instant>,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            principals: RoundRobin::default(),
            next_ticket: Ticket::default(),
            state: State::Short,
            clock: Duration::ZERO,
            last_round_at: None,
        }
    }
}

impl<T> Backlog<T> {
    pub(super) fn push(&mut self, flow: Flow, work: Work, request: T) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        let time = match work {
            Work::New => self.clock + NEW_WORK_DELAY,
            Work::Continued => self.clock,
        };
        let rank = Rank { time, ticket };
        let flows = self.principals.member(flow.principal.clone());
        flows.member(flow.clone()).insert(rank);
        let waiting = Waiting {
            request,
            flow,
            rank,
            arrived_at: self.clock,
        };
        self.waiting.insert(ticket, waiting);
        ticket
    }

    /// Removes a request whose client no longer waits, if it is still here.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        if self.remove(ticket).is_some()
            && let State::Standing {
                first_refusable, ..
            } = &mut self.state
            && ticket < *first_refusable
        {
            // The burst takes longer than its clients wait, so the rest would be served too late.
            *first_refusable = Ticket::default();
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let waiting = self.waiting.remove(&ticket)?;
        let flows = self.principals.members.get_mut(&waiting.flow.principal)?;
        let ranks = flows.members.get_mut(&waiting.flow)?;
        ranks.remove(&waiting.rank);
        if ranks.is_empty() {
            flows.members.remove(&waiting.flow);
        }
        if flows.members.is_empty() {
            self.principals.members.remove(&waiting.flow.principal);
        }
        Some(waiting.request)
    }

    /// Notes that a round begins, and returns how long the last one has taken.
    pub(super) fn advance(&mut self, now: Instant) -> Duration {
        let last_round_at = self.last_round_at.replace(now).unwrap_or(now);
        let round_time = now - last_round_at;
        self.clock += round_time.min(MAX_ROUND_TIME);
        let is_long = self.is_long();
        match &mut self.state {
            State::Standing {
                short_since: Some(since),
                ..
            } if now - *since >= DRAINED_AFTER => {
                self.state = State::Short;
            }
            State::Standing { short_since, .. } if is_long => *short_since = None,
            State::Standing { short_since, .. } => *short_since = short_since.or(Some(now)),
            State::Short if is_long => self.state = State::Long { since: self.clock },
            State::Long { .. } if !is_long => self.state = State::Short,
            State::Long { since } if self.clock - *since >= STANDING_AFTER => {
                self.state = State::Standing {
                    first_refusable: self.next_ticket,
                    short_since: None,
                };
            }
            State::Short | State::Long { .. } => {}
        }
        round_time
    }

    /// Removes the request whose turn it is. Principals take turns, and so do the flows of each.
    pub(super) fn pop_next(&mut self) -> Option<T> {
        let flows = self.principals.next_member()?;
        let ticket = flows.next_member()?.first()?.ticket;
        self.remove(ticket)
    }

    /// Removes a request that must be refused.
    pub(super) fn pop_overdue(&mut self) -> Option<T> {
        let State::Standing {
            first_refusable, ..
        } = self.state
        else {
            return None;
        };
        let (&ticket, oldest) = self.waiting.range(first_refusable..).next()?;
        if self.clock - oldest.arrived_at >= MAX_DELAY {
            self.remove(ticket)
        } else {
            None
        }
    }

    pub(super) fn is_standing(&self) -> bool {
        !self.waiting.is_empty() && matches!(self.state, State::Standing { .. })
    }

    fn is_long(&self) -> bool {
        self.waiting.len() > SHORT_LENGTH
    }
}

/// A map whose members take turns in the order of their keys.
struct RoundRobin<K, V> {
    members: BTreeMap<K, V>,
    last: Option<K>,
}

impl<K, V> Default for RoundRobin<K, V> {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            last: None,
        }
    }
}

impl<K: Clone + Ord, V: Default> RoundRobin<K, V> {
    fn member(&mut self, key: K) -> &mut V {
        self.members.entry(key).or_default()
    }

    fn next_member(&mut self) -> Option<&mut V> {
        let start = self.last.as_ref().map_or(Unbounded, Excluded);
        let later = self.members.range::<K, _>((start, Unbounded)).next();
        let (key, _) = later.or(self.members.first_key_value())?;
        let key = self.last.insert(key.clone());
        self.members.get_mut(key)
    }
}

#[cfg(test)]
mod tests {
    use sluice_monitor::Activity;

    use super::*;

    const ROUND: Duration = Duration::from_millis(10);

    /// A thread that serves 10 requests in a round. A request is its label, `PRINCIPAL/QUEUE`.
    struct Model {
        backlog: Backlog<String>,
        now: Instant,
        served: Vec<String>,
        refused: Vec<String>,
    }

    impl Model {
        fn new() -> Self {
            Self {
                backlog: Backlog::default(),
                now: Instant::now(),
                served: Vec::new(),
                refused: Vec::new(),
            }
        }

        fn send(&mut self, label: &str, count: usize) {
            for _ in 0..count {
                self.backlog.push(flow(label), Work::New, label.to_owned());
            }
        }

        fn run_round(&mut self, time: Duration) {
            self.now += time;
            self.backlog.advance(self.now);
            for _ in 0..10 {
                self.served.extend(self.backlog.pop_next());
            }
            while let Some(label) = self.backlog.pop_overdue() {
                self.refused.push(label);
            }
        }

        /// Sends so many requests in each of 1,000 rounds.
        fn run(&mut self, per_round: usize, round_time: Duration) {
            for _ in 0..1_000 {
                self.send("shop/orders", per_round);
                self.run_round(round_time);
            }
        }
    }

    fn flow(label: &str) -> Flow {
        let (principal, queue) = label.split_once('/').unwrap();
        Flow {
            principal: Some(principal.parse().unwrap()),
            activity: Activity::Receive,
            target: Some(queue.into()),
            group: None,
        }
    }

    #[test]
    fn five_times_the_capacity_is_served_at_the_full_rate_with_a_bounded_delay() {
        let mut model = Model::new();
        model.run(50, ROUND);
        assert_eq!(model.served.len(), 10_000);
        let oldest = model.backlog.waiting.values().next().unwrap();
        assert!(model.backlog.clock - oldest.arrived_at < MAX_DELAY);
    }

    #[test]
    fn a_burst_is_served_however_long_it_takes_also_after_an_overload() {
        let mut model = Model::new();
        model.run(50, ROUND);
        model.run(0, ROUND);
        model.refused.clear();
        model.send("shop/orders", 5_000);
        model.run(0, ROUND);
        assert!(model.refused.is_empty());
        assert!(model.backlog.principals.members.is_empty());
    }

    #[test]
    fn the_rest_of_a_burst_is_refused_when_its_clients_give_up() {
        let mut model = Model::new();
        model.send("shop/orders", 5_000);
        for _ in 0..200 {
            model.run_round(ROUND);
        }
        model.backlog.abandon(Ticket(2_000));
        model.run_round(ROUND);
        assert_eq!(model.served.len() + model.refused.len(), 4_999);
    }

    #[test]
    fn a_few_clients_of_a_slow_node_are_not_refused() {
        let mut model = Model::new();
        model.send("shop/orders", SHORT_LENGTH - 10);
        model.run(10, Duration::from_secs(1));
        assert!(model.refused.is_empty());
    }

    #[test]
    fn a_stall_of_a_fully_used_node_refuses_nothing() {
        let mut model = Model::new();
        model.send("shop/orders", 200);
        model.run(10, ROUND);
        model.run_round(Duration::from_secs(10));
        model.run(10, ROUND);
        assert!(model.refused.is_empty());
    }

    #[test]
    fn only_the_queue_and_the_principal_that_cause_the_load_are_refused() {
        let mut model = Model::new();
        for _ in 0..500 {
            model.send("shop/orders", 30);
            model.send("shop/mails", 1);
            model.send("billing/orders", 2);
            for queue in 0..30 {
                model.send(&format!("greedy/{queue}"), 1);
            }
            model.run_round(ROUND);
        }
        let is_refused = |start| model.refused.iter().any(|label| label.starts_with(start));
        assert!(is_refused("shop/orders") && is_refused("greedy/"));
        assert!(!is_refused("shop/mails") && !is_refused("billing/"));
    }

    #[test]
    fn continued_work_goes_first_but_does_not_starve_new_work() {
        let mut model = Model::new();
        model.send("shop/orders", 1);
        for _ in 0..50 {
            for _ in 0..10 {
                let orders = flow("shop/orders");
                model.backlog.push(orders, Work::Continued, "ack".into());
            }
            model.run_round(ROUND);
        }
        let position = model.served.iter().position(|label| label != "ack");
        assert_eq!(position, Some(260));
    }
}
