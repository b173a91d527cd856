//! Simulates a pusher, and a queue with the default retry policy, around the real flow control.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use sluice_queues::TenantId;
use sluice_types::RetryPolicy;

use super::FailureKind::TimedOut;
use super::*;

pub(super) const TIMEOUT_MS: u64 = 30_000;

/// What an endpoint knows when it gets a request.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub at_ms: u64,
    pub message: u64,
    pub tenant: u32,
    /// How many requests it is working on.
    pub busy: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Response {
    pub after_ms: u64,
    pub failure: Option<FailureKind>,
    pub retry_after: Duration,
}

pub(super) fn success(after_ms: u64) -> Response {
    Response {
        after_ms,
        failure: None,
        retry_after: Duration::ZERO,
    }
}

pub(super) fn failure(kind: FailureKind) -> Response {
    let after_ms = if kind == TimedOut { TIMEOUT_MS } else { 1 };
    Response {
        failure: Some(kind),
        ..success(after_ms)
    }
}

#[derive(Clone, Copy, Default)]
struct Message {
    number: u64,
    tenant: u32,
    /// How many messages of its key wait behind it.
    followers: u64,
    deliveries: u16,
    failures: u16,
}

impl Message {
    fn traffic(self) -> Traffic {
        Traffic::of(TenantId(self.tenant), self.failures)
    }
}

struct OpenRequest {
    message: Message,
    attempt: Attempt,
    response: Response,
}

/// The messages of a tenant: each key has a run of consecutive numbers.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    pub keys: u64,
    pub per_key: u64,
    /// The time between the arrivals of two keys.
    pub interval_ms: u64,
    /// How often each has failed before.
    pub failures: u16,
}

pub(super) fn unordered(messages: u64) -> Backlog {
    Backlog {
        keys: messages,
        per_key: 1,
        interval_ms: 0,
        failures: 0,
    }
}

#[derive(Default)]
pub(super) struct Results {
    /// The milliseconds at which messages have succeeded.
    pub successes: Vec<u64>,
    pub successes_by_tenant: BTreeMap<u32, Vec<u64>>,
    pub failures: usize,
    pub dead_letters: usize,
    pub was_down: bool,
}

impl Results {
    pub(super) fn refused_part(&self) -> f64 {
        self.failures as f64 / (self.failures + self.successes.len()) as f64
    }

    pub(super) fn rate_in(&self, ms: Range<u64>) -> f64 {
        let count = self.successes.iter().filter(|it| ms.contains(*it)).count();
        count as f64 * 1_000.0 / (ms.end - ms.start) as f64
    }
}

/// A queue and its pusher.
struct Simulation {
    start: Instant,
    ms: u64,
    flow: Flow,
    ready: BTreeMap<Traffic, VecDeque<Message>>,
    /// The keys of `ready`, in round-robin order.
    turns: Vec<Traffic>,
    last_sent: BTreeMap<Traffic, Instant>,
    /// These two are ordered by a millisecond and the number of a message.
    later: BTreeMap<(u64, u64), Message>,
    open: BTreeMap<(u64, u64), OpenRequest>,
    results: Results,
}

impl Simulation {
    fn now(&self) -> Instant {
        self.start + Duration::from_millis(self.ms)
    }

    fn make_ready(&mut self, message: Message) {
        let traffic = message.traffic();
        if !self.ready.contains_key(&traffic) {
            self.turns.push(traffic);
        }
        self.ready.entry(traffic).or_default().push_back(message);
    }

    fn count_open(&self, selects: impl Fn(Traffic) -> bool) -> u32 {
        self.open
            .values()
            .filter(|open| selects(open.attempt.traffic))
            .count() as u32
    }

    /// Returns when the rate of some traffic allows its next message.
    fn due_at(&self, traffic: Traffic, backpressure: &Backpressure) -> Instant {
        match backpressure.rates.get(&traffic) {
            Some(rate) => self.last_sent[&traffic] + rate.interval(),
            None => self.start,
        }
    }

    /// Takes a message of the tenant with the fewest open requests, as the queue does.
    fn take_next(&mut self) -> Option<Message> {
        let backpressure = self.flow.backpressure(usize::MAX, self.now());
        let likely_to_fail = self.count_open(|traffic| backpressure.is_likely_to_fail(traffic));
        let has_room = Some(likely_to_fail) < backpressure.max_likely_to_fail;
        let next = self
            .turns
            .iter()
            .copied()
            .filter(|traffic| has_room || !backpressure.is_likely_to_fail(*traffic))
            .filter(|traffic| self.due_at(*traffic, &backpressure) <= self.now())
            .min_by_key(|traffic| self.count_open(|open| open.tenant() == traffic.tenant()))?;
        self.turns
            .sort_by_key(|traffic| (traffic.tenant() == next.tenant(), *traffic == next));
        let message = self.ready.get_mut(&next)?.pop_front();
        if self.ready[&next].is_empty() {
            self.ready.remove(&next);
            self.turns.pop();
        }
        message
    }

    fn send(&mut self, message: Message, endpoint: impl FnOnce(Request) -> Response) {
        let accepted = self
            .open
            .values()
            .filter(|open| open.response.failure.is_none());
        let response = endpoint(Request {
            at_ms: self.ms,
            message: message.number,
            tenant: message.tenant,
            busy: accepted.count(),
        });
        let attempt = Attempt {
            sent_at: self.now(),
            id: Uuid::from_u128(message.number.into()),
            traffic: message.traffic(),
        };
        self.flow.sent(attempt);
        self.last_sent.insert(attempt.traffic, attempt.sent_at);
        let request = OpenRequest {
            message,
            attempt,
            response,
        };
        self.open
            .insert((self.ms + response.after_ms, message.number), request);
    }

    fn end(&mut self, request: OpenRequest) {
        let OpenRequest {
            mut message,
            attempt,
            response,
        } = request;
        self.flow.ended(attempt);
        let Some(kind) = response.failure else {
            self.flow.succeeded(attempt, self.now());
            self.results.successes.push(self.ms);
            let of_tenant = self.results.successes_by_tenant.entry(message.tenant);
            of_tenant.or_default().push(self.ms);
            return self.start_next_of_key(message);
        };
        self.flow.failed(attempt, kind, self.now());
        self.results.failures += 1;
        self.results.was_down |= self.flow.is_down();
        message.failures += 1;
        message.deliveries += u16::from(kind.uses_delivery());
        let policy = RetryPolicy::DEFAULT;
        if policy.max_deliveries.is_reached(message.deliveries) {
            self.results.dead_letters += 1;
            return self.start_next_of_key(message);
        }
        let jitter = 1.0 + RetryPolicy::JITTER * (2.0 * fastrand::f64() - 1.0);
        let delay = policy.backoff(message.failures).mul_f64(jitter);
        let due = self.ms + delay.max(response.retry_after).as_millis() as u64;
        self.later.insert((due, message.number), message);
    }

    fn start_next_of_key(&mut self, ended: Message) {
        if let Some(followers) = ended.followers.checked_sub(1) {
            self.make_ready(Message {
                number: ended.number + 1,
                tenant: ended.tenant,
                followers,
                ..Message::default()
            });
        }
    }

    /// Does all that is due at this millisecond.
    fn step(&mut self, mut endpoint: impl FnMut(Request) -> Response) {
        let ms = self.ms;
        while let Some(ended) = self.open.first_entry().filter(|entry| entry.key().0 <= ms) {
            let request = ended.remove();
            self.end(request);
        }
        while let Some(due) = self.later.first_entry().filter(|entry| entry.key().0 <= ms) {
            let message = due.remove();
            self.make_ready(message);
        }
        while self.open.len() < self.flow.max_open(self.now())
            && self.flow.send_at() <= self.now()
            && let Some(message) = self.take_next()
        {
            self.send(message, &mut endpoint);
        }
    }

    fn next_event_ms(&mut self) -> Option<u64> {
        let mut events = Vec::new();
        events.extend(self.open.keys().next().map(|key| key.0));
        events.extend(self.later.keys().next().map(|key| key.0));
        let backpressure = self.flow.backpressure(usize::MAX, self.now());
        for traffic in &self.turns {
            let send_at = self
                .flow
                .send_at()
                .max(self.due_at(*traffic, &backpressure));
            let send_ms = (send_at - self.start).as_nanos().div_ceil(1_000_000) as u64;
            // As in the pusher, a full window is checked every 50 ms.
            events.push(if send_ms > self.ms {
                send_ms
            } else {
                self.ms + 50
            });
        }
        events.into_iter().min()
    }
}

/// Pushes with the default limits, until the queue is empty or the time is over.
pub(super) fn push(
    backlog: Backlog,
    end_ms: u64,
    endpoint: impl FnMut(Request) -> Response,
) -> Results {
    push_tenants(&[backlog], end_ms, endpoint)
}

/// Does the same for several tenants, which are numbered from 0.
pub(super) fn push_tenants(
    backlogs: &[Backlog],
    end_ms: u64,
    mut endpoint: impl FnMut(Request) -> Response,
) -> Results {
    fastrand::seed(1);
    let start = Instant::now();
    let limits = Limits {
        concurrency: 10,
        rate: f64::INFINITY,
    };
    let mut simulation = Simulation {
        start,
        ms: 0,
        flow: Flow::new(limits, start),
        ready: BTreeMap::new(),
        turns: Vec::new(),
        last_sent: BTreeMap::new(),
        later: BTreeMap::new(),
        open: BTreeMap::new(),
        results: Results::default(),
    };
    let mut number = 0;
    for (tenant, backlog) in (0..).zip(backlogs) {
        for key in 1..=backlog.keys {
            let message = Message {
                number,
                tenant,
                followers: backlog.per_key - 1,
                deliveries: 0,
                failures: backlog.failures,
            };
            simulation
                .later
                .insert((key * backlog.interval_ms, number), message);
            number += backlog.per_key;
        }
    }
    while simulation.ms < end_ms {
        simulation.step(&mut endpoint);
        simulation.ms = simulation.next_event_ms().unwrap_or(end_ms);
    }
    simulation.results
}
