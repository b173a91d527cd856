//! Limits the open requests of a flow that waits behind its own requests.
//!
//! Such a queue can be in the backlog of a thread, in librdkafka, in the pool for conversions, in a
//! shared session, or on another node. Wherever it is, a flow that has only as many open requests as
//! were served in the last [`MAX_DELAY`] waits about that long (Little's law).
//!
//! A window lasts for [`DRAINED_AFTER`]. What starts one also renews it: a standing queue, or a refusal
//! by the backlog or the owner. The requests that it refuses count as part of that queue. A client that
//! gives up renews it too, unless the latest response was prompt.

mod base_delay;

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_monitor::{Activity, Flow};
use tokio::time::Instant;

use super::{DRAINED_AFTER, MAX_DELAY, SHORT_LENGTH, STANDING_AFTER};
use base_delay::BaseDelay;

/// The smallest window. Its requests show when the flow has recovered.
const MIN_WINDOW: usize = 4;

/// The delay from which a response is late. In a full window, the delay varies around its bound, but
/// does not fall to half of it.
const LATE: Duration = MAX_DELAY.checked_div(2).unwrap();

/// How often a window of writes is drained, beginning at its start, as in BBR's ProbeRTT. A latency
/// that has risen gradually looks like a queue until the base delay is measured again.
const DRAIN_INTERVAL: Duration = Duration::from_secs(10);

/// The open requests of each flow on this node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Windows(Arc<Mutex<Flows>>);

#[derive(Default)]
struct Flows {
    /// Those with open requests or a window.
    by_flow: HashMap<Flow, FlowState>,
    swept_at: Option<Instant>,
}

#[derive(Default)]
struct FlowState {
    open: usize,
    base_delay: BaseDelay,
    late_run: Option<LateRun>,
    window: Option<Window>,
}

/// A time in which the responses of a flow have been late.
struct LateRun {
    since: Instant,
    /// Until then, a prompt response does not end the run, because a request has reported that it
    /// waited for others. The queue can be on one of several threads, or serve its newest first.
    certain_until: Instant,
    has_client_left: bool,
}

/// The times that a served request has taken.
#[derive(Clone, Copy)]
struct ServedTimes {
    /// The time in which it has waited only for other requests.
    reported_delay: Duration,
    /// The time of its write, of which an unknown part is a wait for other requests.
    write_time: Duration,
}

impl ServedTimes {
    /// Returns its whole wait for other requests, if its write takes `own_time` without them.
    fn delay(self, own_time: Duration) -> Duration {
        self.reported_delay + self.write_time.saturating_sub(own_time)
    }
}

/// The times of the recent events of one kind.
#[derive(Default)]
struct RecentEvents(VecDeque<Instant>);

impl RecentEvents {
    fn note(&mut self, now: Instant) {
        self.0.push_back(now);
    }

    fn forget_older_than(&mut self, age: Duration, now: Instant) {
        let outdated = self.0.partition_point(|&at| now - at > age);
        self.0.drain(..outdated);
    }

    fn count(&self) -> usize {
        self.0.len()
    }
}

struct Window {
    served: RecentEvents,
    /// Those of the last [`STANDING_AFTER`]. A client that obeys `Retry-After` has at most one of them.
    refused: RecentEvents,
    began_at: Instant,
    drain_at: Instant,
    ends_at: Instant,
    cause: Congestion,
    /// Whether a request has been served since it began, and the latest one was not late.
    is_prompt: bool,
}

impl Window {
    fn extend(&mut self, congested_until: Instant) {
        self.ends_at = self.ends_at.max(congested_until + DRAINED_AFTER);
    }
}

/// The place where the requests of a flow wait too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Congestion {
    ThisNode,
    Owner,
}

impl Windows {
    /// Counts a request as open, unless the window of its flow is full.
    pub(super) fn open(&self, flow: Flow) -> Result<OpenRequest, Congestion> {
        let now = Instant::now();
        let mut flows = self.0.lock();
        flows.sweep(now);
        let state = flows.by_flow.entry(flow.clone()).or_default();
        state.check_window(flow.activity, now)?;
        state.open += 1;
        Ok(OpenRequest {
            windows: self.clone(),
            flow,
            shows_base_delay: state.open <= MIN_WINDOW,
            begun_at: now,
            reported_delay: Cell::default(),
            ending: Ending::Dropped,
        })
    }
}

impl Flows {
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now - at >= DRAINED_AFTER) {
            self.by_flow.retain(|_, state| state.is_in_use(now));
            self.swept_at = Some(now);
        }
    }
}

impl FlowState {
    fn is_in_use(&self, now: Instant) -> bool {
        let window = self.window.as_ref();
        self.open > 0 || window.is_some_and(|window| now < window.ends_at)
    }

    fn check_window(&mut self, activity: Activity, now: Instant) -> Result<(), Congestion> {
        self.window.take_if(|window| now >= window.ends_at);
        let Some(window) = &mut self.window else {
            return Ok(());
        };
        let counted_time = self.base_delay.longest_write_time() + MAX_DELAY;
        window.served.forget_older_than(counted_time, now);
        window.refused.forget_older_than(STANDING_AFTER, now);
        if self.open < MIN_WINDOW {
            window.drain_at = now + DRAIN_INTERVAL;
            return Ok(());
        }
        let is_draining = activity == Activity::Write && now >= window.drain_at;
        if is_draining || self.open > window.served.count() {
            window.refused.note(now);
            return Err(window.cause);
        }
        Ok(())
    }

    /// Starts or renews the window.
    fn note_congestion(&mut self, cause: Congestion, now: Instant) {
        let window = self.window.get_or_insert(Window {
            served: RecentEvents::default(),
            refused: RecentEvents::default(),
            began_at: now,
            drain_at: now,
            ends_at: now,
            cause,
            is_prompt: false,
        });
        // The responses that could renew it take that long.
        window.extend(now + self.base_delay.time());
    }

    fn note_abandoned(&mut self, begun_at: Instant, now: Instant) {
        if let Some(run) = &mut self.late_run {
            run.has_client_left = true;
        }
        // The work that has caused the window can outlast its clients, and so can later work. While
        // others are prompt, later requests do not count, or those for one unavailable partition would
        // keep the window for ever. After that work, the queue needs time to be standing again.
        if let Some(window) = &mut self.window
            && (begun_at <= window.began_at || !window.is_prompt)
        {
            window.extend(now + DRAINED_AFTER + STANDING_AFTER);
        }
    }

    fn note_served(&mut self, times: ServedTimes, now: Instant) {
        let is_prompt = times.delay(self.base_delay.time()) < LATE;
        let mut refused = 0;
        if let Some(window) = &mut self.window {
            window.served.note(now);
            window.is_prompt = is_prompt;
            refused = window.refused.count();
        }
        // One prompt response shows that the others have another cause, such as a slow partition.
        if is_prompt {
            self.late_run.take_if(|run| now >= run.certain_until);
            return;
        }
        let run = self.late_run.get_or_insert(LateRun {
            since: now,
            certain_until: now,
            has_client_left: false,
        });
        if times.reported_delay >= LATE {
            run.certain_until = now + STANDING_AFTER;
        }
        let is_standing = now - run.since >= STANDING_AFTER;
        let least_delay = times.delay(self.base_delay.longest_write_time());
        let exceeds_bound = least_delay >= MAX_DELAY || refused > 0;
        let does_harm = self.open + refused > SHORT_LENGTH || run.has_client_left;
        if is_standing && exceeds_bound && does_harm {
            self.note_congestion(Congestion::ThisNode, now);
        }
    }
}

/// The way in which a request has ended.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Served,
    Refused(Congestion),
    /// With a response that says nothing about the load, such as an error.
    Inconclusive,
    /// Without a result of its handler. After a long time, this means that its client has left.
    Dropped,
}

/// A guard that counts a request as open.
pub struct OpenRequest {
    windows: Windows,
    flow: Flow,
    /// Whether it has had hardly any others before it.
    shows_base_delay: bool,
    begun_at: Instant,
    reported_delay: Cell<Duration>,
    ending: Ending,
}

impl OpenRequest {
    /// Notes that the request has got its turn or its body. Its own work begins when it has both.
    pub fn begin_work(&mut self) {
        self.begun_at = Instant::now();
    }

    pub(super) fn report_delay(&self, delay: Duration) {
        self.reported_delay.update(|sum| sum + delay);
    }

    pub(super) fn end(mut self, ending: Ending) {
        self.ending = ending;
    }

    fn write_time(&self, now: Instant) -> Duration {
        match self.flow.activity {
            Activity::Write => now - self.begun_at,
            // The others also wait for records or for a group, which is no load.
            _ => Duration::ZERO,
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut flows = self.windows.0.lock();
        let now = Instant::now();
        let Some(state) = flows.by_flow.get_mut(&self.flow) else {
            return;
        };
        match self.ending {
            Ending::Served => {
                let write_time = self.write_time(now);
                if self.shows_base_delay {
                    state.base_delay.set(write_time);
                } else if state.window.is_none() {
                    // With a window, a stall of the broker would let the whole overload in.
                    state.base_delay.raise_to_pause(write_time, now);
                }
                state.base_delay.note_write(write_time, now);
                let times = ServedTimes {
                    reported_delay: self.reported_delay.get(),
                    write_time,
                };
                state.note_served(times, now);
            }
            Ending::Refused(cause) => {
                // On a busy node, even a single write waits for the processor.
                state.base_delay.set(Duration::ZERO);
                state.note_congestion(cause, now);
            }
            Ending::Dropped if now - self.begun_at >= MAX_DELAY => {
                state.note_abandoned(self.begun_at, now)
            }
            Ending::Dropped | Ending::Inconclusive => {}
        }
        state.open -= 1;
        if !state.is_in_use(now) {
            flows.by_flow.remove(&self.flow);
        }
    }
}

#[cfg(test)]
mod tests;
