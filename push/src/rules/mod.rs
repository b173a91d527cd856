//! Decides when the endpoint gets the next request, and whether a failure counts as a delivery. It
//! does no I/O and reads no clock. The guide to push has these rules as a table.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use sluice_runtime::Backoff;
use sluice_types::PushSpec;
use tokio::time::Instant;
use uuid::Uuid;

/// The endpoint is down when so many different messages have failed without a success in between.
const DOWN_AFTER: usize = 5;
/// The pauses between probes.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How many attempts of a message do not count while the endpoint is up.
const MAX_UNCOUNTED: u16 = 20;
/// So many equal results in a row show that the message decides the result, and not chance.
const STREAK: usize = 20;
/// After so many successes in a row, the rate seems to be below the endpoint's limit.
const STABLE_AFTER: u32 = 40;
/// After so many overloads without a stable rate in between, the rate may not be their cause.
const MAX_OVERLOADS: u32 = 15;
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

/// One request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) id: Uuid,
    pub(crate) sent_at: Instant,
    pub(crate) delivery_count: u16,
    /// How many earlier attempts have not counted.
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
    Uncounted(Duration),
    /// As if it had not been received.
    AtOnce,
}

/// When the next probe can be a new message, and when one that has failed before.
struct Down {
    probes: u32,
    new_at: Instant,
    retry_at: Instant,
}

/// The state of the rules for one endpoint.
pub(crate) struct Rules {
    concurrency: usize,
    max_rate: f64,
    max_deliveries: u16,
    backoff: Backoff,
    /// The requests per second that the endpoint seems to take, once it has been overloaded.
    rate: Option<f64>,
    /// When that was lowered. Requests from before say nothing about the new rate.
    slowed_at: Instant,
    /// How many requests have succeeded since then.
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
    /// The first messages that have failed since the last success.
    failing: Vec<Uuid>,
    down: Option<Down>,
    /// When the request of the last success was sent, and when it has ended.
    last_success: Option<(Instant, Instant)>,
    /// When the last new messages have succeeded in a row, and when the last retries have failed.
    streaks: [VecDeque<Instant>; 2],
    /// When a new message has last failed. Failures can overtake successes, so a streak has only
    /// requests that were sent later.
    failed_at: Instant,
    /// When a retry has last succeeded.
    recovered_at: Option<Instant>,
}

impl Rules {
    pub(crate) fn new(push: &PushSpec, max_deliveries: u16, now: Instant) -> Self {
        let [first, max] =
            [push.backoff_ms, push.max_backoff_ms].map(|it| Duration::from_millis(it.into()));
        Self {
            concurrency: push.concurrency.get() as usize,
            max_rate: push
                .rate
                .map_or(f64::INFINITY, |it| f64::from(it.get()) / 1_000.0),
            max_deliveries,
            backoff: Backoff::new(first, max),
            rate: None,
            slowed_at: now,
            successes: 0,
            overloads: 0,
            accepted: (now, 0.0),
            response_time: None,
            sent_at: None,
            resume_at: now,
            failing: Vec::new(),
            down: None,
            last_success: None,
            streaks: Default::default(),
            failed_at: now,
            recovered_at: None,
        }
    }

    /// Applies other settings for the same endpoint, and keeps what is known about it.
    pub(crate) fn configure(&mut self, push: &PushSpec, max_deliveries: u16, now: Instant) {
        let new = Self::new(push, max_deliveries, now);
        (self.concurrency, self.max_rate) = (new.concurrency, new.max_rate);
        (self.max_deliveries, self.backoff) = (new.max_deliveries, new.backoff);
    }

    pub(crate) fn is_down(&self) -> bool {
        self.down.is_some()
    }

    /// Returns the requests per second, if overload keeps them below the configured ones.
    pub(crate) fn lowered_rate(&self) -> Option<f64> {
        self.rate.filter(|rate| *rate < self.max_rate)
    }

    fn interval(&self) -> Duration {
        Duration::from_secs_f64(1.0 / self.lowered_rate().unwrap_or(self.max_rate))
    }

    /// Returns how many open requests the rate needs (Little's law).
    pub(crate) fn needed(&self) -> usize {
        let known = self.rate.zip(self.response_time);
        let needed = known.map(|(rate, time)| (rate * time).ceil() as usize);
        needed.unwrap_or(usize::MAX).clamp(1, self.concurrency)
    }

    /// Returns how many requests can be open. A few slow ones must not stop all others.
    pub(crate) fn limit(&self, now: Instant) -> usize {
        let long = Duration::from_secs_f64(4.0 * self.response_time.unwrap_or(0.0));
        match self.is_down() || now < self.sent_at.unwrap_or(now) + long.max(MIN_PAUSE) {
            true => self.needed(),
            false => self.concurrency,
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
        let ending = self
            .response_time
            .map_or(0.0, |it| (lead.as_secs_f64() / it).min(1.0));
        let by_limit = (limit + (limit as f64 * ending) as usize).saturating_sub(open);
        let by_rate = time
            .as_nanos()
            .checked_div(self.interval().as_nanos())
            .map(|it| it as usize + 1);
        Ok(by_limit.min(if self.is_down() {
            1
        } else {
            by_rate.unwrap_or(usize::MAX)
        }))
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

    fn update_streak(&mut self, attempt: Attempt, has_failed: bool, now: Instant) {
        let is_retry = attempt.earlier_failures() > 0;
        let [new, retries] = &mut self.streaks;
        match (is_retry, has_failed) {
            (false, false) if attempt.sent_at < self.failed_at => {}
            (false, false) => new.push_front(now),
            (false, true) => (*new, self.failed_at) = (VecDeque::new(), now),
            (true, true) if self.down.is_none() => retries.push_front(now),
            (true, true) => retries.clear(),
            (true, false) => (self.streaks, self.recovered_at) = (Default::default(), Some(now)),
        }
        self.streaks.iter_mut().for_each(|it| it.truncate(STREAK));
    }

    /// Returns whether there was a whole streak during the backoff before this attempt. That is
    /// unlikely while some of the endpoint's replicas fail.
    fn is_consistent(&self, attempt: Attempt, retry_after: Duration) -> bool {
        let backoff = self.backoff.delay(attempt.earlier_failures());
        let is_recent = |at: &Instant| attempt.sent_at - *at <= backoff.max(retry_after);
        let is_whole = |it: &VecDeque<Instant>| it.get(STREAK - 1).is_some_and(is_recent);
        let ([new, retries], succeeded_at) = (&self.streaks, self.last_success.map(|it| it.1));
        let is_stable = !self.recovered_at.as_ref().is_some_and(is_recent);
        // All retries also fail in an outage.
        is_whole(new)
            || (is_stable && is_whole(retries) && succeeded_at >= Some(retries[DOWN_AFTER - 1]))
    }

    pub(crate) fn succeeded(&mut self, attempt: Attempt, now: Instant) {
        self.update_streak(attempt, false, now);
        self.last_success = Some((attempt.sent_at, now));
        let time = (now - attempt.sent_at).as_secs_f64();
        let time = self.response_time.map_or(time, |it| 0.9 * it + 0.1 * time);
        let is_first = self.response_time.replace(time).is_none();
        self.forget_failures();
        self.accepted.1 += 1.0;
        let Some(mut rate) = self.rate.filter(|_| attempt.sent_at >= self.slowed_at) else {
            return;
        };
        let full_rate = self.max_rate.min(self.concurrency as f64 / time);
        self.successes += 1;
        if self.successes == 1 {
            // A limit for each second or minute refuses everything for a while, whatever the rate.
            let (since, count) = std::mem::replace(&mut self.accepted, (attempt.sent_at, 0.0));
            let average = count / (attempt.sent_at - since).as_secs_f64();
            rate = rate.max(0.95 * average);
            self.overloads += 1;
            if is_first || self.overloads.is_multiple_of(MAX_OVERLOADS) {
                rate = full_rate;
            }
        } else if self.successes > STABLE_AFTER {
            self.overloads = 1;
        }
        rate *= if self.overloads == 1 { 1.05 } else { 1.0025 };
        self.rate = Some(rate).filter(|rate| *rate < 2.0 * full_rate);
    }

    /// Lowers the rate. Returns false if nothing succeeds even at one request a second.
    fn slow_down(&mut self, sent_at: Instant, is_timeout: bool, open: usize, now: Instant) -> bool {
        let guess = (now - sent_at).max(MIN_PAUSE).as_secs_f64();
        let time = self.response_time.unwrap_or(guess);
        let rate = self.rate.unwrap_or((open + 1) as f64 / time);
        let rate = rate.min(self.max_rate).min(self.concurrency as f64 / time);
        let may_succeed_soon = open > 0 && self.response_time.is_some();
        let is_in_vain = self.rate.is_some() && self.successes == 0 && !may_succeed_soon;
        let halves = is_timeout || (is_in_vain && rate > 1.0);
        let lowered = rate * if halves { 0.5 } else { 0.9 };
        let lowest = 1.0 / time.max(MAX_PAUSE.as_secs_f64());
        if self.rate.replace(lowered.max(lowest)).is_none() {
            self.overloads = 0;
        }
        (self.slowed_at, self.successes) = (now, 0);
        !is_in_vain || rate > 1.0
    }

    /// Notes a failure. `open` other requests have not ended.
    pub(crate) fn failed(
        &mut self,
        attempt: Attempt,
        (kind, retry_after): (FailureKind, Duration),
        open: usize,
        now: Instant,
    ) -> Retry {
        let may_be_its_fault = matches!(kind, FailureKind::TimedOut | FailureKind::Other);
        let is_repeated = self.failing.contains(&attempt.id);
        let has_worked_since = self.response_time.is_some()
            && attempt.earlier_failures() > 0
            && !is_repeated
            && (kind != FailureKind::Overloaded || self.successes > 0);
        // Bad messages that remain when the others have succeeded are no outage. But if successes
        // have stopped while retries were among them, these messages may be as good as those.
        let last_successes = self.recovered_at.zip(self.last_success);
        let patience = MAX_PAUSE.min(self.backoff.delay(MAX_UNCOUNTED.into()));
        let has_collapsed = last_successes
            .is_some_and(|(retry, (_, any))| any - retry < MAX_PAUSE && now - any > patience);
        let has_counted = attempt.delivery_count > 1 || self.max_deliveries == 1;
        let is_suspected = may_be_its_fault && has_worked_since && has_counted && !has_collapsed;
        let mut is_failing = kind != FailureKind::Overloaded;
        let is_overtaken = self.last_success.is_some_and(|it| it.0 > attempt.sent_at);
        if matches!(kind, FailureKind::Overloaded | FailureKind::TimedOut) {
            let is_load = kind == FailureKind::Overloaded || !is_overtaken;
            if is_load && !self.is_down() && attempt.sent_at >= self.slowed_at {
                is_failing |= !self.slow_down(attempt.sent_at, may_be_its_fault, open, now);
            }
            if !retry_after.is_zero() {
                self.resume_at = self.resume_at.max(now + retry_after.min(MAX_RETRY_AFTER));
                // The endpoint asks for a lower rate, so the full one is not tried again.
                self.overloads = self.overloads.min(1);
            }
        }
        if is_failing && !is_suspected && !is_repeated && self.failing.len() < DOWN_AFTER {
            self.failing.push(attempt.id);
        }
        if self.failing.len() == DOWN_AFTER || kind == FailureKind::Unreachable {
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
                FailureKind::TimedOut => now + MAX_PAUSE,
                _ => down.retry_at,
            };
        } else {
            self.down = None;
        }
        if may_be_its_fault {
            self.update_streak(attempt, true, now);
        }
        let is_last = attempt.delivery_count >= self.max_deliveries;
        let is_overdue = attempt.postponements >= MAX_UNCOUNTED;
        let counts = match may_be_its_fault {
            _ if self.is_down() => false,
            true if !is_last => true,
            // A new owner must first see whether the endpoint is still down.
            true if is_overdue => has_worked_since || is_repeated,
            true => has_worked_since && self.is_consistent(attempt, retry_after),
            false => is_overdue && has_worked_since,
        };
        let delay = self
            .backoff
            .jittered_delay(attempt.earlier_failures() + 1)
            .max(retry_after);
        match (kind, counts) {
            (FailureKind::Unreachable, _) => Retry::AtOnce,
            (_, true) => Retry::Counted(delay),
            (_, false) => Retry::Uncounted(delay),
        }
    }
}
