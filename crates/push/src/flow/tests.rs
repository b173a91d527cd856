//! Runs the flow control against simulated endpoints, behind a queue with the default retry policy.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use sluice_types::RetryPolicy;

use super::FailureKind::{Other, Refused, TimedOut, Unreachable};
use super::*;

const TIMEOUT_MS: u64 = 30_000;
const HOUR_MS: u64 = 3_600_000;

/// What an endpoint knows when it gets a request.
#[derive(Clone, Copy)]
struct Request {
    at_ms: u64,
    message: u64,
    /// How many requests it is working on.
    busy: usize,
}

#[derive(Clone, Copy)]
struct Response {
    after_ms: u64,
    failure: Option<FailureKind>,
    retry_after: Duration,
}

fn success(after_ms: u64) -> Response {
    Response {
        after_ms,
        failure: None,
        retry_after: Duration::ZERO,
    }
}

fn failure(kind: FailureKind) -> Response {
    let after_ms = if kind == TimedOut { TIMEOUT_MS } else { 1 };
    Response {
        failure: Some(kind),
        ..success(after_ms)
    }
}

#[derive(Clone, Copy, Default)]
struct Message {
    number: u64,
    deliveries: u16,
    failures: u16,
}

struct OpenRequest {
    message: Message,
    attempt: Attempt,
    response: Response,
}

/// The messages of a simulated queue: each key has a run of consecutive numbers.
#[derive(Clone, Copy)]
struct Backlog {
    keys: u64,
    per_key: u64,
}

fn unordered(messages: u64) -> Backlog {
    Backlog {
        keys: messages,
        per_key: 1,
    }
}

#[derive(Default)]
struct Results {
    /// The milliseconds at which messages have succeeded.
    successes: Vec<u64>,
    failures: usize,
    dead_letters: usize,
    was_down: bool,
}

impl Results {
    fn rate_in(&self, ms: Range<u64>) -> f64 {
        let count = self.successes.iter().filter(|it| ms.contains(*it)).count();
        count as f64 * 1_000.0 / (ms.end - ms.start) as f64
    }
}

/// A queue and its pusher. The maps are ordered by a millisecond and the number of a message.
struct Simulation {
    backlog: Backlog,
    flow: Flow,
    ready: VecDeque<Message>,
    retrying: BTreeMap<(u64, u64), Message>,
    open: BTreeMap<(u64, u64), OpenRequest>,
    results: Results,
}

impl Simulation {
    fn end(&mut self, request: OpenRequest, ms: u64, now: Instant) {
        let OpenRequest {
            mut message,
            attempt,
            response,
        } = request;
        let Some(kind) = response.failure else {
            self.flow.succeeded(attempt, now);
            self.results.successes.push(ms);
            return self.start_next_of_key(message);
        };
        self.flow.failed(attempt, kind, now);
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
        let due = ms + delay.max(response.retry_after).as_millis() as u64;
        self.retrying.insert((due, message.number), message);
    }

    fn start_next_of_key(&mut self, ended: Message) {
        let number = ended.number + 1;
        if !number.is_multiple_of(self.backlog.per_key) {
            self.ready.push_back(Message {
                number,
                ..Message::default()
            });
        }
    }
}

/// Pushes with the default limits, until the queue is empty or the time is over.
fn push(backlog: Backlog, end_ms: u64, mut endpoint: impl FnMut(Request) -> Response) -> Results {
    fastrand::seed(1);
    let start = Instant::now();
    let limits = Limits {
        concurrency: 10,
        rate: f64::INFINITY,
    };
    let first_of = |key| Message {
        number: key * backlog.per_key,
        ..Message::default()
    };
    let mut it = Simulation {
        backlog,
        flow: Flow::new(limits, start),
        ready: (0..backlog.keys).map(first_of).collect(),
        retrying: BTreeMap::new(),
        open: BTreeMap::new(),
        results: Results::default(),
    };
    let mut ms = 0;
    while ms < end_ms {
        let now = start + Duration::from_millis(ms);
        while let Some(ended) = it.open.first_entry().filter(|entry| entry.key().0 <= ms) {
            let request = ended.remove();
            it.end(request, ms, now);
        }
        while let Some(due) = it
            .retrying
            .first_entry()
            .filter(|entry| entry.key().0 <= ms)
        {
            it.ready.push_back(due.remove());
        }
        while it.open.len() < it.flow.max_open(now)
            && it.flow.send_at() <= now
            && let Some(message) = it.ready.pop_front()
        {
            let accepted = it
                .open
                .values()
                .filter(|open| open.response.failure.is_none());
            let response = endpoint(Request {
                at_ms: ms,
                message: message.number,
                busy: accepted.count(),
            });
            it.flow.sent(now);
            let attempt = Attempt {
                id: Uuid::from_u128(message.number.into()),
                sent_at: now,
            };
            let key = (ms + response.after_ms, message.number);
            it.open.insert(
                key,
                OpenRequest {
                    message,
                    attempt,
                    response,
                },
            );
        }
        let mut events = Vec::new();
        events.extend(it.open.keys().next().map(|key| key.0));
        events.extend(it.retrying.keys().next().map(|key| key.0));
        if !it.ready.is_empty() {
            let send_ms = (it.flow.send_at() - start).as_micros().div_ceil(1_000) as u64;
            // As in the pusher, a full window is checked every 50 ms.
            events.push(if send_ms > ms { send_ms } else { ms + 50 });
        }
        ms = events.into_iter().min().unwrap_or(end_ms);
    }
    it.results
}

/// Returns an endpoint like nginx's `limit_req` without a burst.
fn evenly_spaced(interval_ms: u64, response_ms: u64) -> impl FnMut(Request) -> Response {
    let mut free_at = 0;
    move |request| {
        if request.at_ms < free_at {
            return failure(Refused);
        }
        free_at = request.at_ms + interval_ms;
        success(response_ms)
    }
}

/// Asserts that push uses 85 % of a limit in requests per second, with under 20 % refused.
#[track_caller]
fn assert_adapts(limit: f64, endpoint: impl FnMut(Request) -> Response) {
    let results = push(unordered(50_000), 120_000, endpoint);
    let used = results.rate_in(0..120_000) / limit;
    let refused = results.failures as f64 / (results.failures + results.successes.len()) as f64;
    println!("{limit} a second: {used:.2} used, {refused:.2} refused");
    assert!(used >= 0.85 && refused < 0.2);
}

#[test]
fn push_adapts_to_a_rate_limit_without_bursts() {
    assert_adapts(5.0, evenly_spaced(200, 2));
    assert_adapts(20.0, evenly_spaced(50, 2));
    assert_adapts(20.0, evenly_spaced(50, 200));
    assert_adapts(100.0, evenly_spaced(10, 2));
}

#[test]
fn push_adapts_to_a_limit_for_each_second() {
    let mut counts = [0; 120];
    assert_adapts(20.0, |request| {
        let count = &mut counts[request.at_ms as usize / 1_000];
        *count += 1;
        if *count <= 20 {
            success(20)
        } else {
            failure(Refused)
        }
    });
}

#[test]
fn push_adapts_to_a_concurrency_limit() {
    for (places, mean_ms) in [(1, 20), (2, 100), (5, 500)] {
        assert_adapts(places as f64 * 1_000.0 / mean_ms as f64, |request| {
            if request.busy < places {
                success(fastrand::u64(mean_ms * 3 / 4..=mean_ms * 5 / 4))
            } else {
                failure(Refused)
            }
        });
    }
}

#[test]
fn the_full_rate_returns_when_a_limit_is_lifted() {
    let mut limited = evenly_spaced(200, 100);
    let results = push(unordered(20_000), 100_000, |request| {
        if request.at_ms < 60_000 {
            limited(request)
        } else {
            success(100)
        }
    });
    assert!(results.rate_in(90_000..100_000) > 95.0);
}

#[test]
fn refusals_of_a_tenth_of_all_requests_do_not_keep_the_rate_low() {
    let results = push(unordered(50_000), 300_000, |_| {
        if fastrand::u8(..10) == 0 {
            failure(Refused)
        } else {
            success(100)
        }
    });
    let rate = results.rate_in(0..300_000);
    assert!(rate > 70.0, "{rate} of 100 a second");
}

#[test]
fn a_request_that_hangs_does_not_stop_the_others_at_a_lowered_rate() {
    let mut limited = evenly_spaced(50, 5);
    let results = push(unordered(2_000), 60_000, |request| {
        if request.message == 400 {
            failure(TimedOut)
        } else {
            limited(request)
        }
    });
    assert!(results.rate_in(25_000..45_000) > 8.0);
}

#[test]
fn an_endpoint_that_queues_requests_until_they_time_out_gets_every_message() {
    for work_ms in [4_000, 20_000] {
        let mut free_at = 0;
        let results = push(unordered(200), 4 * 200 * work_ms, |request| {
            free_at = request.at_ms.max(free_at) + work_ms;
            let time = free_at - request.at_ms;
            if time <= TIMEOUT_MS {
                success(time)
            } else {
                failure(TimedOut)
            }
        });
        assert_eq!(results.successes.len(), 200, "{work_ms} ms");
    }
}

#[test]
fn an_outage_gets_only_probes_and_makes_no_dead_letter() {
    for kind in [Unreachable, Refused, TimedOut, Other] {
        for outage_ms in [20_000, 6 * HOUR_MS] {
            for messages in [1, 3, 10_000] {
                let results = push(unordered(messages), outage_ms + 600_000, |request| {
                    if request.at_ms < outage_ms {
                        failure(kind)
                    } else {
                        success(10)
                    }
                });
                let case = format!("{kind:?}, {outage_ms} ms, {messages} messages");
                assert_eq!(results.successes.len() as u64, messages, "{case}");
                assert!(results.failures as u64 <= 25 + outage_ms / 1_000, "{case}");
            }
        }
    }
}

#[test]
fn a_bad_rollout_makes_no_dead_letter() {
    for keys in [1, 10, 40, 1_000] {
        for half_broken_ms in [100, 8_000] {
            let backlog = Backlog {
                keys,
                per_key: 5_000 / keys,
            };
            let results = push(backlog, 2 * HOUR_MS, |request| {
                let is_half_broken = request.at_ms < half_broken_ms;
                if request.at_ms > HOUR_MS || (is_half_broken && fastrand::bool()) {
                    success(50)
                } else {
                    failure(Other)
                }
            });
            assert_eq!(results.successes.len(), 5_000, "{keys} keys");
            assert_eq!(results.was_down, keys >= 10, "{keys} keys");
        }
    }
}

#[test]
fn a_replica_that_fails_makes_no_dead_letter() {
    for kind in [Unreachable, Refused, TimedOut, Other] {
        let results = push(unordered(1_000), 3 * HOUR_MS, |_| {
            if fastrand::bool() {
                failure(kind)
            } else {
                success(10)
            }
        });
        assert_eq!(results.successes.len(), 1_000, "{kind:?}");
    }
}

#[test]
fn good_messages_get_past_a_run_of_bad_ones_which_become_dead_letters_after_a_day() {
    let results = push(unordered(1_000), 30 * HOUR_MS, |request| {
        if request.message < 50 {
            failure(Other)
        } else {
            success(10)
        }
    });
    assert_eq!(results.successes.len(), 950);
    assert!(results.successes[949] < 60_000);
    assert_eq!(results.dead_letters, 50);
}

#[test]
fn retry_after_stops_no_other_message() {
    let later = Response {
        retry_after: Duration::from_secs(60),
        ..failure(Refused)
    };
    let one = push(unordered(1_000), HOUR_MS, |request| {
        if request.message == 0 {
            later
        } else {
            success(10)
        }
    });
    assert!(one.successes[998] < 10_000 && !one.was_down);
    let while_down = push(unordered(1_000), HOUR_MS, |request| match request.message {
        0..9 => failure(Other),
        9 => later,
        _ => success(10),
    });
    assert!(while_down.successes[0] < 10_000);
}
