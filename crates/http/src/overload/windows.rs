//! Limits the open requests of a flow that waits behind its own requests.
//!
//! Such a queue can be in the backlog of a thread, in librdkafka, in the pool for conversions, in a
//! shared session, or on another node. Wherever it is, a flow that has only as many open requests as
//! were served in the last [`MAX_DELAY`] waits about that long (Little's law).

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_monitor::{Activity, Flow};
use tokio::time::Instant;

use super::{DRAINED_AFTER, MAX_DELAY, SHORT_LENGTH, STANDING_AFTER};

/// The smallest window. Its requests show when the flow has recovered.
const MIN_WINDOW: usize = 4;

/// How often a flow with a window is drained, so that its base delay is measured again, as in BBR's
/// ProbeRTT. Otherwise, a broker whose latency has risen would look like a queue for ever.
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
    /// The time of the last write that had hardly any others before it. Refusals cannot shorten
    /// that part, which may be the latency of a distant broker. RFC 6817 calls it the base delay.
    base_delay: Duration,
    late_run: Option<LateRun>,
    window: Option<Window>,
}

/// A time in which every response of a flow has been late.
struct LateRun {
    since: Instant,
    has_client_left: bool,
}

struct Window {
    /// The times of the recent responses.
    served: VecDeque<Instant>,
    began_at: Instant,
    drained_at: Instant,
    ends_at: Instant,
    cause: Congestion,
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
        state.check_window(now)?;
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

    fn check_window(&mut self, now: Instant) -> Result<(), Congestion> {
        self.window.take_if(|window| now >= window.ends_at);
        let Some(window) = &mut self.window else {
            return Ok(());
        };
        let counted_time = self.base_delay + MAX_DELAY;
        let outdated = window.served.partition_point(|&at| now - at > counted_time);
        window.served.drain(..outdated);
        if self.open < MIN_WINDOW {
            window.drained_at = now;
            return Ok(());
        }
        if self.open < window.served.len() && now - window.drained_at < DRAIN_INTERVAL {
            Ok(())
        } else {
            Err(window.cause)
        }
    }

    fn keep_window(&mut self, cause: Congestion, now: Instant) {
        let window = self.window.get_or_insert(Window {
            served: VecDeque::new(),
            began_at: now,
            drained_at: now,
            ends_at: now,
            cause,
        });
        window.extend(now);
        self.late_run = None;
    }

    fn note_abandoned(&mut self, begun_at: Instant, now: Instant) {
        if let Some(run) = &mut self.late_run {
            run.has_client_left = true;
        }
        // The work that has caused the window can outlast its clients. Later requests do not count,
        // or those for one unavailable partition would keep the window for ever.
        if let Some(window) = &mut self.window
            && begun_at <= window.began_at
        {
            window.extend(now + DRAINED_AFTER);
        }
    }

    fn note_served(&mut self, queueing_delay: Duration, now: Instant) {
        if let Some(window) = &mut self.window {
            window.served.push_back(now);
            // A full window keeps the delay near its bound, and sometimes below it.
            if queueing_delay >= MAX_DELAY / 2 {
                window.extend(now);
            }
            return;
        }
        // One prompt response shows that the others have another cause, such as a slow partition.
        if queueing_delay < MAX_DELAY {
            self.late_run = None;
            return;
        }
        let run = self.late_run.get_or_insert(LateRun {
            since: now,
            has_client_left: false,
        });
        let does_harm = self.open > SHORT_LENGTH || run.has_client_left;
        if does_harm && now - run.since >= STANDING_AFTER {
            self.keep_window(Congestion::ThisNode, now);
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
pub(crate) struct OpenRequest {
    windows: Windows,
    flow: Flow,
    shows_base_delay: bool,
    begun_at: Instant,
    reported_delay: Cell<Duration>,
    ending: Ending,
}

impl OpenRequest {
    /// Notes that the request has got its turn or its body. Its own work begins when it has both.
    pub(crate) fn begin_work(&mut self) {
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
                if self.shows_base_delay || write_time < state.base_delay {
                    state.base_delay = write_time;
                }
                let queueing_delay = self.reported_delay.get() + (write_time - state.base_delay);
                state.note_served(queueing_delay, now);
            }
            Ending::Refused(cause) => state.keep_window(cause, now),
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
mod tests {
    use tokio::time::advance;

    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    fn flow(activity: Activity, target: &str) -> Flow {
        Flow {
            principal: None,
            activity,
            target: Some(target.into()),
            group: None,
        }
    }

    /// Writes that are served in their order, up to two in a step.
    #[derive(Default)]
    struct Model {
        windows: Windows,
        /// The time that each write takes at least.
        latency: Duration,
        open: VecDeque<OpenRequest>,
        served: usize,
        refused: usize,
    }

    impl Model {
        fn send(&mut self, count: usize) {
            for _ in 0..count {
                match self.windows.open(flow(Activity::Write, "orders")) {
                    Ok(request) => self.open.push_back(request),
                    Err(_) => self.refused += 1,
                }
            }
        }

        async fn run(&mut self, steps: usize, per_step: usize) {
            for _ in 0..steps {
                self.send(per_step);
                advance(STEP).await;
                for _ in 0..2 {
                    if !self.open.is_empty() && self.longest_wait() >= self.latency {
                        self.open.pop_front().unwrap().end(Ending::Served);
                        self.served += 1;
                    }
                }
            }
        }

        fn longest_wait(&self) -> Duration {
            self.open[0].begun_at.elapsed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn five_times_the_capacity_is_served_at_the_full_rate_with_a_bounded_delay() {
        let mut model = Model::default();
        model.run(2_000, 10).await;
        assert_eq!(model.served, 4_000);
        assert!(model.longest_wait() <= MAX_DELAY + 2 * STEP);
        let mails = (0..500).map(|_| model.windows.open(flow(Activity::Write, "mails")));
        assert!(mails.collect::<Result<Vec<_>, _>>().is_ok());

        model.run(300, 0).await;
        model.refused = 0;
        model.send(5_000);
        assert_eq!(model.refused, 0, "a later burst is served");
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_outlasts_the_clients_that_have_caused_it() {
        let mut model = Model::default();
        model.run(200, 10).await;
        advance(DRAINED_AFTER / 2).await;
        model.open.clear();
        advance(DRAINED_AFTER).await;
        model.send(100);
        assert_eq!(model.open.len(), MIN_WINDOW);
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_broker_causes_no_refusal() {
        let mut model = Model::default();
        model.latency += Duration::from_secs(2);
        model.run(1_000, 2).await;
        assert_eq!(model.refused, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_end_if_they_do_not_shorten_the_delay() {
        let mut model = Model::default();
        model.latency += 10 * STEP;
        model.run(100, 1).await;
        model.latency = Duration::from_secs(1);
        model.run(2_000, 1).await;
        model.refused = 0;
        model.run(1_000, 1).await;
        assert_eq!(model.refused, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_partition_causes_no_refusal_while_others_are_prompt() {
        let mut model = Model::default();
        for _ in 0..100 {
            model.run(10, 5).await;
            let prompt = model.windows.open(flow(Activity::Write, "orders"));
            prompt.unwrap().end(Ending::Served);
        }
        assert_eq!(model.refused, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_clients_are_refused_only_after_one_has_given_up() {
        let mut model = Model::default();
        model.send(SHORT_LENGTH / 2);
        for _ in 0..100 {
            advance(10 * STEP).await;
            model.run(1, 2).await;
        }
        assert_eq!(model.refused, 0);
        drop(model.open.pop_front());
        model.run(2, 2).await;
        assert_eq!(model.refused, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_records_is_no_delay() {
        let windows = Windows::default();
        let poll = || windows.open(flow(Activity::Poll, "orders")).unwrap();
        let mut open: VecDeque<_> = (0..200).map(|_| poll()).collect();
        for _ in 0..200 {
            advance(MAX_DELAY).await;
            open.pop_front().unwrap().end(Ending::Served);
            open.push_back(poll());
        }
        drop(open);
        assert!(windows.0.lock().by_flow.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_that_has_refused_gets_few_requests_for_a_while() {
        let windows = Windows::default();
        let receive = || windows.open(flow(Activity::Receive, "orders"));
        receive().unwrap().end(Ending::Refused(Congestion::Owner));
        let _open: Vec<_> = (0..MIN_WINDOW).map(|_| receive().unwrap()).collect();
        assert_eq!(receive().err(), Some(Congestion::Owner));
        advance(DRAINED_AFTER).await;
        assert!(receive().is_ok());
    }
}
