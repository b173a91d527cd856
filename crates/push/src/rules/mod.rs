//! Decides when the endpoint gets the next request, and whether a failure counts as a delivery. It
//! does no I/O and reads no clock. The guide to push has these rules as a table, and their terms.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use sluice_runtime::Backoff;
use sluice_types::PushSpec;
use tokio::time::Instant;
use uuid::Uuid;

/// The endpoint is down when so many different messages that were sent in a row have failed.
const DOWN_AFTER: usize = 5;
/// The pauses between probes.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How many attempts of a message do not count while the endpoint is up.
const MAX_UNCOUNTED: u16 = 20;
/// So many equal results in a row show that the message decides the result, and not chance.
const STREAK: usize = 20;
/// So many successes in a row undo a decrease, so the limit is unknown again.
const STABLE_AFTER: u32 = 40;
/// After so many overloads without a stable rate in between, the rate may not be their cause.
const MAX_OVERLOADS: u32 = 15;
/// Later failures of a message lower the rate only after a success, because it may be their cause.
const MAX_DECREASES: u32 = 3;
/// Limits how long a `Retry-After` stops the messages that it was not sent for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// Messages are received this long before they are sent, which hides the write to the delivery log.
const LEAD: Duration = Duration::from_millis(20);
/// A timer can be this late, so the requests of this time can be sent together.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// What a failed request shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// There was no connection, so the message cannot be the cause.
    Unreachable,
    /// The connection, a gateway or the schema registry has failed.
    Unavailable,
    /// The endpoint gets too many requests.
    Overloaded,
    /// The endpoint has not responded in time, because of overload or because of the message.
    TimedOut,
    /// Any other status.
    Other,
}

impl FailureKind {
    fn may_be_bad_message(self) -> bool {
        matches!(self, Self::TimedOut | Self::Other)
    }
}

/// One request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) id: Uuid,
    pub(crate) sent_at: Instant,
    pub(crate) delivery_count: u16,
    /// How many earlier attempts have not counted. All probes of an outage are one.
    pub(crate) postponements: u16,
}

impl Attempt {
    fn earlier_failures(self) -> u32 {
        u32::from(self.delivery_count - 1) + u32::from(self.postponements)
    }
}

/// How a message goes back to the queue after a failure.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// After this delay, and the delivery counts.
    Counted(Duration),
    /// After this delay, with these postponements.
    Uncounted(Duration, u16),
    /// As if it had not been received.
    AtOnce,
}

/// When the next probe can be a new message, and when one that has failed before.
struct Down {
    probes: u32,
    new_at: Instant,
    retry_at: Instant,
}

/// The part of a queue's configuration that the rules use.
pub(crate) struct Settings {
    concurrency: usize,
    max_rate: f64,
    max_deliveries: u16,
    backoff: Backoff,
}

impl Settings {
    pub(crate) fn new(push: &PushSpec, max_deliveries: u16) -> Self {
        let [first, max] =
            [push.backoff_ms, push.max_backoff_ms].map(|it| Duration::from_millis(it.into()));
        let per_second = push.rate.map(|it| f64::from(it.get()) / 1_000.0);
        Self {
            concurrency: push.concurrency.get() as usize,
            max_rate: per_second.unwrap_or(f64::INFINITY),
            max_deliveries,
            backoff: Backoff::new(first, max),
        }
    }
}

/// Records when a request was sent. The latest comes first.
fn add(recent: &mut VecDeque<Instant>, sent_at: Instant) {
    recent.insert(recent.partition_point(|it| *it > sent_at), sent_at);
    recent.truncate(STREAK);
}

/// The state of the rules for one endpoint.
pub(crate) struct Rules {
    pub(crate) settings: Settings,
    /// The requests per second that the endpoint seems to take, once it has been overloaded.
    rate: Option<f64>,
    /// Its additive increase. While the limit is unknown, it grows exponentially (RFC 5681).
    step: f64,
    /// When it was lowered, and how many of the requests that were sent since then have succeeded.
    slowed_at: Instant,
    successes: u32,
    /// How many overloads have ended. All before the last stable rate count as one.
    overloads: u32,
    /// When the last overload has ended, and how many requests have succeeded since.
    accepted: (Instant, f64),
    /// The average seconds of a request that succeeds.
    response_time: Option<f64>,
    /// When the last request was due.
    sent_at: Option<Instant>,
    /// The end of the last `Retry-After`.
    resume_at: Instant,
    /// The first messages that have failed since the last success, unless that was expected.
    failing: Vec<Uuid>,
    down: Option<Down>,
    /// When the latest successful request was sent, and when one has last ended.
    success_sent_at: Option<Instant>,
    succeeded_at: Option<Instant>,
    /// The start of the streak of new messages that have succeeded.
    new_successes: VecDeque<Instant>,
    new_failures: VecDeque<Instant>,
    /// When a suspect has last succeeded, and the failures of suspects since then.
    recovered_at: Option<Instant>,
    suspect_failures: VecDeque<Instant>,
}

impl Rules {
    pub(crate) fn new(settings: Settings, now: Instant) -> Self {
        Self {
            settings,
            rate: None,
            step: 0.0,
            slowed_at: now,
            successes: 0,
            overloads: 0,
            accepted: (now, 0.0),
            response_time: None,
            sent_at: None,
            resume_at: now,
            failing: Vec::new(),
            down: None,
            success_sent_at: None,
            succeeded_at: None,
            new_successes: VecDeque::new(),
            new_failures: VecDeque::new(),
            recovered_at: None,
            suspect_failures: VecDeque::new(),
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.down.is_some()
    }

    /// Returns the requests per second, if overload keeps them below the configured ones.
    pub(crate) fn lowered_rate(&self) -> Option<f64> {
        self.rate.filter(|rate| *rate < self.settings.max_rate)
    }

    fn interval(&self) -> Duration {
        Duration::from_secs_f64(1.0 / self.lowered_rate().unwrap_or(self.settings.max_rate))
    }

    /// Returns how many open requests the rate needs (Little's law).
    pub(crate) fn needed(&self) -> usize {
        let known = self.rate.zip(self.response_time);
        let needed = known.map_or(usize::MAX, |(rate, time)| (rate * time).ceil() as usize);
        needed.clamp(1, self.settings.concurrency)
    }

    /// Returns how many requests can be open. A few slow ones must not stop all others.
    pub(crate) fn limit(&self, now: Instant) -> usize {
        let long = Duration::from_secs_f64(4.0 * self.response_time.unwrap_or(0.0));
        match self.is_down() || now < self.sent_at.unwrap_or(now) + long.max(MIN_PAUSE) {
            true => self.needed(),
            false => self.settings.concurrency,
        }
    }

    /// Returns from when a message can be sent, if fewer than [`limit`](Self::limit) requests are open.
    pub(crate) fn send_at(&self, is_retry: bool) -> Instant {
        let by_rate = self.sent_at.map(|at| at + self.interval());
        let at = by_rate.map_or(self.resume_at, |at| at.max(self.resume_at));
        match &self.down {
            Some(down) if is_retry => at.max(down.new_at).max(down.retry_at),
            Some(down) => at.max(down.new_at),
            None => at,
        }
    }

    /// Returns how many messages can be sent soon, or else when to ask again if no request ends.
    pub(crate) fn wanted(&self, open: usize, now: Instant) -> Result<usize, Instant> {
        let lead = if self.is_down() { Duration::ZERO } else { LEAD };
        let (first_at, limit) = (self.send_at(false), self.limit(now));
        let time = (now + lead)
            .checked_duration_since(first_at.max(now))
            .ok_or(first_at - lead)?;
        let ending = |it: f64| (limit as f64 * (lead.as_secs_f64() / it).min(1.0)) as usize;
        let by_limit = (limit + self.response_time.map_or(0, ending)).saturating_sub(open);
        let by_rate = match time.as_nanos().checked_div(self.interval().as_nanos()) {
            _ if self.is_down() => 1,
            intervals => intervals.map_or(usize::MAX, |it| it as usize + 1),
        };
        Ok(by_limit.min(by_rate))
    }

    pub(crate) fn sent(&mut self, now: Instant) {
        self.sent_at = Some(self.send_at(false).max(now - TIMER_SLACK));
        // A probe that hangs does not stop the next one.
        if let Some(down) = &mut self.down {
            down.new_at = now + MAX_PAUSE;
        }
    }

    /// Forgets the failures, because their messages have succeeded or have left the queue.
    pub(crate) fn forget_failures(&mut self) {
        self.failing.clear();
        self.down = None;
    }

    /// With only one delivery, no failure can count before the last.
    fn is_suspect(&self, attempt: Attempt) -> bool {
        attempt.delivery_count > 1
            || (self.settings.max_deliveries == 1 && attempt.postponements > 0)
    }

    fn full_rate(&self, response_time: f64) -> f64 {
        (self.settings.concurrency as f64 / response_time).min(self.settings.max_rate)
    }

    pub(crate) fn succeeded(&mut self, attempt: Attempt, now: Instant) {
        let sent_at = attempt.sent_at;
        self.success_sent_at = self.success_sent_at.max(Some(sent_at));
        self.succeeded_at = Some(now);
        self.forget_failures();
        if self.is_suspect(attempt) {
            self.recovered_at = Some(now);
            (self.new_successes, self.suspect_failures) = Default::default();
        } else if self.new_successes.len() < STREAK && Some(&sent_at) > self.new_failures.front() {
            add(&mut self.new_successes, sent_at);
        }
        let time = (now - sent_at).as_secs_f64();
        let time = self.response_time.map_or(time, |it| 0.9 * it + 0.1 * time);
        let is_first = self.response_time.replace(time).is_none();
        self.accepted.1 += 1.0;
        let Some(mut rate) = self.rate.filter(|_| sent_at >= self.slowed_at) else {
            return;
        };
        self.successes += 1;
        if self.successes == 1 {
            // A limit for each second or minute refuses everything for a while, whatever the rate.
            let (since, count) = std::mem::replace(&mut self.accepted, (sent_at, 0.0));
            rate = rate.max(0.95 * count / (sent_at - since).as_secs_f64());
            self.overloads += 1;
            if is_first || self.overloads.is_multiple_of(MAX_OVERLOADS) {
                rate = self.full_rate(time);
            }
            self.step = 0.0025 * rate;
        } else if self.successes > STABLE_AFTER {
            self.overloads = 1;
        }
        let is_unknown = self.overloads == 1;
        rate += if is_unknown { 0.05 * rate } else { self.step };
        self.rate = Some(rate).filter(|rate| *rate < 2.0 * self.full_rate(time));
    }

    /// Returns whether nothing has succeeded since the rate was lowered.
    fn is_still_overloaded(&self) -> bool {
        self.rate.is_some() && self.successes == 0
    }

    /// Lowers the rate. Returns false if nothing succeeds even at one request a second.
    fn slow_down(&mut self, sent_at: Instant, is_timeout: bool, open: usize, now: Instant) -> bool {
        let guess = (now - sent_at).max(MIN_PAUSE).as_secs_f64();
        let time = self.response_time.unwrap_or(guess);
        let rate = self.rate.unwrap_or((open + 1) as f64 / time);
        let rate = rate.min(self.full_rate(time));
        let may_succeed_soon = open > 0 && self.response_time.is_some();
        let is_in_vain = self.is_still_overloaded() && !may_succeed_soon;
        let halves = is_timeout || (is_in_vain && rate > 1.0);
        let lowest = 1.0 / time.max(MAX_PAUSE.as_secs_f64());
        if self.rate.is_none() {
            self.overloads = 0;
        }
        self.rate = Some(lowest.max(rate * if halves { 0.5 } else { 0.9 }));
        (self.slowed_at, self.successes) = (now, 0);
        !is_in_vain || rate > 1.0
    }

    /// Bad messages that remain when the others have succeeded are no outage. But the suspects may
    /// be good if successes have stopped while suspects were among them, or if new messages have
    /// failed in a row, which slower successes can hide from `failing`.
    fn expects_suspects_to_fail(&self, now: Instant) -> bool {
        let patience = MAX_PAUSE.min(self.settings.backoff.delay(MAX_UNCOUNTED.into()));
        self.succeeded_at.is_some_and(|ended_at| {
            let was_flaky = self.recovered_at > Some(ended_at - MAX_PAUSE);
            let has_stopped = self.new_failures.get(DOWN_AFTER - 1) > self.success_sent_at.as_ref();
            now - ended_at <= patience || !(was_flaky || has_stopped)
        })
    }

    /// Decides whether the endpoint is down, and when it gets the next probe.
    fn update_health(&mut self, attempt: Attempt, kind: FailureKind, now: Instant) {
        let is_suspect = kind.may_be_bad_message() && self.is_suspect(attempt);
        let is_expected = is_suspect && self.expects_suspects_to_fail(now);
        let is_in_row = !is_expected && self.success_sent_at <= Some(attempt.sent_at);
        if is_in_row && !self.failing.contains(&attempt.id) && self.failing.len() < DOWN_AFTER {
            self.failing.push(attempt.id);
        }
        if is_suspect {
            add(&mut self.suspect_failures, attempt.sent_at);
        } else if kind.may_be_bad_message() {
            add(&mut self.new_failures, attempt.sent_at);
            self.new_successes.clear();
        }
        if self.failing.len() < DOWN_AFTER && kind != FailureKind::Unreachable {
            self.down = None;
            return;
        }
        self.suspect_failures.clear();
        let down = self.down.get_or_insert(Down {
            probes: 0,
            new_at: now,
            retry_at: now,
        });
        if attempt.sent_at >= down.retry_at || down.probes == 0 {
            down.probes = down.probes.saturating_add(1);
            down.retry_at = now + Backoff::new(MIN_PAUSE, MAX_PAUSE).delay(down.probes);
        }
        down.new_at = match kind {
            // A run of bad messages looks like an outage, so new ones are tried at a steady pace.
            FailureKind::Other => now + MIN_PAUSE,
            // The endpoint may still be working on the requests that have timed out.
            FailureKind::TimedOut => now + MAX_PAUSE.max(now - attempt.sent_at),
            _ => down.retry_at,
        };
    }

    /// Returns whether a failure counts while the endpoint is up.
    fn counts(&self, attempt: Attempt, kind: FailureKind, retry_after: Duration) -> bool {
        let backoff = self.settings.backoff.delay(attempt.earlier_failures());
        let (sent_at, since) = (attempt.sent_at, attempt.sent_at - backoff.max(retry_after));
        let is_overdue = attempt.postponements >= MAX_UNCOUNTED;
        if !kind.may_be_bad_message() {
            return is_overdue && self.succeeded_at > Some(since - MAX_PAUSE);
        }
        // A whole streak is unlikely while some replicas fail. One that was sent after this attempt
        // could lack failures that are still to come.
        let new_succeed = self.new_successes.len() == STREAK && self.new_successes[0] < sent_at;
        let suspects_fail = self.suspect_failures.get(STREAK - 1) > Some(&since)
            && self.recovered_at < Some(since)
            && attempt.earlier_failures() > 1;
        // In an outage, nothing has been accepted since its previous failure.
        let is_up = self.success_sent_at > Some(sent_at - retry_after.max(backoff / 2));
        let is_last = attempt.delivery_count >= self.settings.max_deliveries;
        !is_last || is_overdue || (is_up && (new_succeed || suspects_fail))
    }

    /// Notes a failure. `open` other requests have not ended.
    pub(crate) fn failed(
        &mut self,
        attempt: Attempt,
        (kind, retry_after): (FailureKind, Duration),
        open: usize,
        now: Instant,
    ) -> Retry {
        let (sent_at, failures) = (attempt.sent_at, attempt.earlier_failures());
        let is_overload = kind == FailureKind::Overloaded;
        let is_timeout = kind == FailureKind::TimedOut && self.success_sent_at <= Some(sent_at);
        let is_probe = self.is_still_overloaded() && failures >= MAX_DECREASES;
        let is_load = (is_overload || is_timeout) && !is_probe;
        let rate_falls_soon = is_load && now - sent_at < Duration::from_secs(1);
        let is_stalled = !rate_falls_soon && self.succeeded_at < Some(now - MAX_PAUSE);
        let mut is_failing = !is_overload || is_stalled || self.is_down();
        if is_load && !self.is_down() && sent_at >= self.slowed_at {
            is_failing |= !self.slow_down(sent_at, is_timeout, open, now);
        }
        if is_overload && !retry_after.is_zero() {
            self.resume_at = self.resume_at.max(now + retry_after.min(MAX_RETRY_AFTER));
            // The endpoint asks for a lower rate, so the full one is not tried again.
            self.overloads = self.overloads.min(1);
        }
        let backoff = self.settings.backoff;
        // Whether suspects recover must show before all keys wait, and nothing else is sent.
        let skips_backoff = (kind, failures) == (FailureKind::Other, 0)
            && self.new_failures.front() > Some(&(sent_at - backoff.delay(1)));
        if is_failing {
            self.update_health(attempt, kind, now);
        }
        let delay = backoff.jittered_delay(failures + 1);
        let delay = retry_after.max(if skips_backoff { Duration::ZERO } else { delay });
        let is_free = self.is_down() || (is_overload && is_probe);
        match kind {
            FailureKind::Unreachable => Retry::AtOnce,
            _ if is_free => Retry::Uncounted(delay, attempt.postponements.max(1)),
            _ if self.counts(attempt, kind, retry_after) => Retry::Counted(delay),
            _ => Retry::Uncounted(delay, attempt.postponements.saturating_add(1)),
        }
    }
}
