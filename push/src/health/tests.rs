//! Runs `Health` between a model of a queue and one of an endpoint, with concurrent requests.

use std::collections::BTreeSet;

use super::FailureKind::{NotConverted, Other, Refused, Unavailable, Unreachable};
use super::*;

const TICK: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Body {
    Good,
    Bad(FailureKind),
    Hangs,
}

#[derive(Clone, Copy)]
struct ModelMessage {
    body: Body,
    counted: u16,
    failures: u32,
}

struct Model {
    health: Health,
    now: Instant,
    /// The first `fetched` were received.
    messages: Vec<ModelMessage>,
    fetched: usize,
    /// The messages that went back to the queue, by the time when they are due: those that have not
    /// failed, and the retries.
    returned: [BTreeSet<(Instant, usize)>; 2],
    /// The open requests with their end, their message and their failure.
    open: Vec<(Instant, usize, Attempt, Option<FailureKind>)>,
    /// How the endpoint fails after it has accepted `accepts` more requests.
    outage: Option<FailureKind>,
    accepts: usize,
    retry_after: Duration,
    requests: usize,
    accepted: usize,
    dead: Vec<Body>,
}

impl Model {
    fn new(concurrency: usize, max_deliveries: u16) -> Self {
        let now = Instant::now();
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
        Self {
            health: Health::new(concurrency, max_deliveries, backoff, now),
            now,
            messages: Vec::new(),
            fetched: 0,
            returned: Default::default(),
            open: Vec::new(),
            outage: None,
            accepts: 0,
            retry_after: Duration::ZERO,
            requests: 0,
            accepted: 0,
            dead: Vec::new(),
        }
    }

    /// Returns a model for each combination of settings. Each has a seed of its own.
    fn all() -> impl Iterator<Item = Self> {
        let settings = [2, 10, 1_000].map(|it| [(it, 1), (it, 2), (it, 5)]);
        let seeded = settings.into_iter().flatten().zip(1..);
        seeded.map(|((concurrency, max_deliveries), seed)| {
            eprintln!("concurrency {concurrency}, {max_deliveries} deliveries");
            fastrand::seed(seed);
            Self::new(concurrency, max_deliveries)
        })
    }

    fn write(&mut self, body: Body, count: usize) {
        let message = ModelMessage {
            body,
            counted: 0,
            failures: 0,
        };
        self.messages.extend(vec![message; count]);
    }

    /// As in a queue, messages that are due come before new ones.
    fn receive(&mut self, takes_retries: bool) -> Option<usize> {
        let returned = self
            .returned
            .iter_mut()
            .take(1 + usize::from(takes_retries));
        let due = returned.filter(|it| it.first().is_some_and(|it| it.0 <= self.now));
        if let Some(due) = due.min_by_key(|it| it.first().copied()) {
            return Some(due.pop_first()?.1);
        }
        self.messages.get(self.fetched)?;
        self.fetched += 1;
        Some(self.fetched - 1)
    }

    fn give_back(&mut self, number: usize, delay: Duration) {
        let is_retry = self.messages[number].failures > 0;
        self.returned[usize::from(is_retry)].insert((self.now + delay, number));
    }

    fn send(&mut self, number: usize) {
        let ModelMessage {
            body,
            counted,
            failures,
        } = self.messages[number];
        let failure = match (self.outage.filter(|_| self.accepts == 0), body) {
            (Some(kind), _) | (_, Body::Bad(kind)) => Some(kind),
            (_, Body::Hangs) => Some(Other),
            (_, Body::Good) => None,
        };
        self.accepts = self.accepts.saturating_sub(failure.is_none().into());
        let time = match body {
            Body::Hangs => TIMEOUT,
            _ => TICK * fastrand::u32(1..4),
        };
        let attempt = Attempt {
            id: Uuid::from_u128(number as u128),
            sent_at: self.now,
            delivery_count: counted + 1,
            failures,
        };
        self.requests += 1;
        self.open.push((self.now + time, number, attempt, failure));
        assert!(self.open.len() <= self.health.concurrency);
    }

    fn end(&mut self, number: usize, attempt: Attempt, failure: Option<FailureKind>) {
        let (now, message) = (self.now, &mut self.messages[number]);
        let Some(kind) = failure else {
            self.accepted += 1;
            return self.health.succeeded(attempt, now);
        };
        let delay = match self.health.failed(attempt, kind, self.retry_after, now) {
            Retry::Counted(delay) => {
                message.counted += 1;
                delay
            }
            Retry::Uncounted(delay) => delay,
            Retry::AtOnce => return self.give_back(number, Duration::ZERO),
        };
        message.failures += 1;
        match message.counted == self.health.max_deliveries {
            true => self.dead.push(message.body),
            false => self.give_back(number, delay),
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        let now = self.now;
        for (_, number, attempt, failure) in
            Vec::from_iter(self.open.extract_if(.., |it| it.0 <= now))
        {
            self.now += Duration::from_micros(1);
            self.end(number, attempt, failure);
        }
        self.now += Duration::from_micros(1);
        loop {
            let wanted = self.health.wanted(self.open.len(), self.now);
            let received =
                (wanted.messages > 0).then(|| self.receive(wanted.max_retries != Some(0)));
            let Some(number) = received.flatten() else {
                return;
            };
            match self.health.admit(self.messages[number].failures, self.now) {
                true => self.send(number),
                false => self.give_back(number, Duration::ZERO),
            }
        }
    }

    /// Returns how often a message has failed at most, beyond `max_deliveries`.
    fn most_extra_failures(&self) -> u32 {
        let most = self.messages.iter().map(|it| it.failures).max().unwrap();
        most.saturating_sub(self.health.max_deliveries.into())
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.tick();
        }
    }

    #[track_caller]
    fn run_until(&mut self, seconds: u64, is_done: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(seconds);
        while !is_done(self) {
            let (accepted, dead) = (self.accepted, self.dead.len());
            assert!(self.now < end, "{accepted} accepted, {dead} dead");
            self.tick();
        }
    }
}

#[test]
fn an_outage_makes_no_dead_letter_although_it_begins_in_a_batch_and_pauses_twice() {
    for kind in [Unreachable, NotConverted, Unavailable, Other] {
        for count in [1, 8, 300] {
            for mut model in Model::all() {
                model.write(Body::Good, 1 + count);
                model.outage = Some(kind);
                for _ in 0..if count == 1 { 1 } else { 3 } {
                    model.accepts = 1;
                    model.run(90);
                    assert!(model.health.is_down(), "{kind:?}, {count}");
                }
                let requests = model.requests;
                model.run(60);
                assert!(model.requests - requests <= 12, "{kind:?}, {count}");
                model.outage = None;
                model.run_until(180, |it| it.accepted + it.dead.len() == 1 + count);
                assert_eq!(model.dead, [], "{kind:?}, {count}");
            }
        }
    }
}

#[test]
fn a_run_of_bad_messages_ends_as_dead_letters_and_does_not_stop_good_ones() {
    for kind in [Refused, Other] {
        for mut model in Model::all() {
            model.write(Body::Bad(kind), 1_100);
            model.write(Body::Good, 100);
            model.run_until(180, |it| it.accepted == 100);
            // Without a status that refuses them, it takes further successes.
            while kind == Other && model.dead.len() < 1_100 {
                model.write(Body::Good, 1);
                model.run_until(15, |it| it.accepted + 1_100 == it.messages.len());
                assert!(model.accepted < 10_000);
            }
            model.run_until(180, |it| it.dead.len() == 1_100);
            let most = usize::from(model.health.max_deliveries) + 6;
            assert!(model.requests - model.accepted <= 1_100 * most);
        }
    }
}

#[test]
fn a_run_that_is_too_long_to_remember_ends_too() {
    const BAD: usize = 2 * MAX_FAILING + 1;
    for mut model in Model::all().step_by(4) {
        model.write(Body::Bad(Other), BAD);
        model.write(Body::Good, 1_000);
        model.run_until(BAD as u64 / 8, |it| it.accepted > 0);
        model.run_until(120, |it| it.accepted == 1_000);
        while model.dead.len() < BAD {
            model.write(Body::Good, 10);
            model.run_until(15, |it| it.accepted + BAD == it.messages.len());
            assert!(model.accepted < 10 * BAD);
        }
        assert!(model.most_extra_failures() <= 12);
    }
}

#[test]
fn a_message_that_fails_for_hours_is_sent_every_five_minutes() {
    for kind in [Unavailable, Other] {
        fastrand::seed(1);
        let mut model = Model::new(8, 5);
        model.outage = Some(kind);
        model.write(Body::Good, 1);
        model.run(6 * 3_600);
        assert!(model.health.is_down() && model.most_extra_failures() <= 12 + 6 * 12);
        model.outage = None;
        model.run_until(310, |it| it.accepted == 1);
    }
}

#[test]
fn an_outage_makes_no_dead_letter_although_nothing_is_received_for_a_while() {
    for kind in [Unavailable, Other] {
        for mut model in Model::all() {
            model.write(Body::Good, 2);
            (model.outage, model.accepts) = (Some(kind), 1);
            model.run(300);
            model.run_until(1, |it| it.open.is_empty());
            model.now += Duration::from_secs(120);
            model.run(600);
            assert_eq!(model.dead, [], "{kind:?}");
            model.outage = None;
            model.run_until(310, |it| it.accepted == 2);
        }
    }
}

#[test]
fn one_later_success_ends_a_few_bad_messages() {
    for count in [1, 4] {
        for mut model in Model::all() {
            model.write(Body::Bad(Other), count);
            model.run(60);
            assert!(model.health.is_down() && model.dead.is_empty());
            model.write(Body::Good, 1);
            model.run_until(180, |it| it.dead.len() == count);
            assert!(!model.health.is_down());
        }
    }
}

#[test]
fn bad_messages_among_good_ones_get_few_attempts() {
    for kind in [Refused, Unavailable, Other] {
        for mut model in Model::all() {
            for second in 0..120 {
                model.write(Body::Bad(kind), (second < 30).into());
                model.write(Body::Good, 10);
                model.run(1);
                assert!(!model.health.is_down());
            }
            assert_eq!((model.dead.len(), model.accepted), (30, 1_200));
            let most = usize::from(model.health.max_deliveries) + 2;
            assert!(model.requests - model.accepted <= 30 * most);
        }
    }
}

#[test]
fn requests_that_hang_stop_neither_probes_nor_the_slow_start() {
    fastrand::seed(1);
    let mut model = Model::new(8, 3);
    model.write(Body::Hangs, 1);
    model.run(1);
    model.outage = Some(Unreachable);
    model.write(Body::Good, 1);
    model.run_until(5, |it| it.health.is_down());
    model.outage = None;
    model.run_until(5, |it| it.accepted == 1);
    let limit = |seconds| model.health.limit(model.now + Duration::from_secs(seconds));
    assert_eq!([0, 1, 2, 3, 99].map(limit), [1, 2, 4, 8, 8]);

    model.write(Body::Bad(Other), 5);
    model.run_until(10, |it| it.health.is_down());
    model.write(Body::Hangs, 1);
    model.write(Body::Good, 100);
    model.run_until(40, |it| it.accepted == 101);
}

#[test]
fn a_queue_that_was_emptied_is_not_down() {
    fastrand::seed(1);
    let mut model = Model::new(8, 3);
    model.write(Body::Bad(Other), 1);
    model.run_until(60, |it| it.health.is_down());
    for _ in 0..300 {
        model.run(1);
        assert!(model.health.is_down());
    }
    model.run_until(60, |it| !it.returned[1].is_empty());
    model.returned[1].clear();
    model.run_until(41, |it| !it.health.is_down());
}

#[test]
fn probes_obey_retry_after_up_to_a_limit() {
    for (asked, expected) in [(60, 60), (86_400, 300)] {
        let mut model = Model::new(5, 3);
        (model.outage, model.retry_after) = (Some(Unavailable), Duration::from_secs(asked));
        model.write(Body::Good, 5);
        model.run(1);
        model.write(Body::Good, 5);
        model.run(expected - 2);
        assert_eq!(model.requests, 5);
        model.run(2);
        assert_eq!(model.requests, 6);
    }
}
