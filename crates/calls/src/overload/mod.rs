//! Keeps a node useful when it gets more requests than it can serve.
//!
//! Without this, requests wait in socket buffers and in the run queue of their thread, where they
//! cannot be ordered or refused, and delay the responses to those that have begun. So each thread
//! begins only a few requests at a time, and does everything else before it begins the next ones.
//!
//! ```text
//!   acknowledgements, commits, probes ──────────────────────────────────────▶ handler
//!   all others ──▶ windows/ ────▶ backlog.rs ──┬── a turn (turns.rs) ───────▶ handler
//!                      │                       ├── its client has left ─────▶ nothing
//!                      │                       └── it has waited too long ──▶ 429 `node_busy`
//!                      └── the window of its flow is full ──────────────────▶ 429 `node_busy`
//! ```
//! Each call, and each route without one, declares its way ([`WhenBusy`]).
//!
//! There is one bound, `MAX_DELAY`. The backlog keeps it for the wait for a thread, and the windows
//! for the sum of all waits behind other requests. A forwarded request passes both on both nodes.

mod backlog;
mod turns;
mod windows;

use std::future::pending;
use std::mem;
use std::time::Duration;

use sluice_monitor::{Activity, Flow};
use sluice_types::{GroupId, Limit, TopicName};
use tokio::time::{Instant, sleep};

use self::turns::Decision;
pub use self::windows::OpenRequest;
pub(crate) use self::windows::Windows;
use self::windows::{Congestion, Ending};
use crate::problem::{Code, Problem, kafka_timeout};
use crate::{Applicant, Call, WhenBusy, Work};

/// The most requests in a short queue. A few clients cannot overload a node, however slow it is.
const SHORT_LENGTH: usize = 64;

/// How long a queue must be longer than that without a break to be standing.
const STANDING_AFTER: Duration = Duration::from_secs(1);

/// How long it must be short to be no longer standing. Refused clients return within this time.
const DRAINED_AFTER: Duration = Duration::from_secs(2);

/// The bound on the delay in a standing queue, and the time after which a request is refused.
/// Waiting costs no CPU time, while an earlier refusal would bring its client back earlier.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// The passage of a client's request, or of another node's call, through a busy node.
pub struct Gate {
    when_busy: WhenBusy,
    /// Whether the request has a permit on its port, or the limit that leaves none. That can also be
    /// the rate limit of its principal.
    pub permit: Result<(), Limit>,
    has_had_turn: bool,
    /// Set while it counts in the window of its flow.
    pub open: Option<OpenRequest>,
}

impl Gate {
    pub fn new(when_busy: WhenBusy) -> Self {
        Self {
            when_busy,
            permit: Ok(()),
            has_had_turn: false,
            open: None,
        }
    }

    /// Lets the request begin without a turn. It still needs its permit.
    pub fn never_wait(&mut self) {
        if let WhenBusy::Refuse(_) = self.when_busy {
            self.when_busy = WhenBusy::Serve;
        }
    }

    /// Waits until this thread has time for the request, unless it has had its turn. If the client
    /// has left, this never returns. Returns the limit at which [`Work::Continued`] is refused.
    ///
    /// # Errors
    /// 429 if new work has no permit on its port, or has waited too long. 504 at the deadline.
    pub(crate) async fn take_turn(
        &mut self,
        applicant: &Applicant<'_>,
    ) -> Result<Option<Limit>, Problem> {
        if let Err(limit) = self.permit
            && self.when_busy != WhenBusy::Acknowledge
        {
            if limit == Limit::Requests {
                applicant.note_throttling();
            }
            return applicant.refuse(limit);
        }
        if !matches!(self.when_busy, WhenBusy::Refuse(_)) {
            return Ok(None);
        }
        applicant.stop_if_client_has_left().await;
        if mem::replace(&mut self.has_had_turn, true) {
            return Ok(None);
        }
        if applicant.work == Work::New {
            self.enter_window(applicant).await?;
        }
        if turns::try_take() {
            return Ok(None);
        }
        // Boxed, because the future would enlarge that of every request.
        match Box::pin(self.wait_for_turn(applicant)).await {
            Decision::Begin => {
                if let Some(open) = &mut self.open {
                    open.begin_work();
                }
                Ok(None)
            }
            Decision::Refuse => {
                if let Some(open) = self.open.take() {
                    open.end(Ending::Refused(Congestion::ThisNode));
                }
                applicant.refuse(Limit::QueueingDelay)
            }
            Decision::Expire => Err(kafka_timeout()),
        }
    }

    async fn enter_window(&mut self, applicant: &Applicant<'_>) -> Result<(), Problem> {
        match applicant.node.windows.open(applicant.flow(self.activity())) {
            Ok(open) => {
                self.open = Some(open);
                return Ok(());
            }
            Err(Congestion::ThisNode) => {
                let overload = &applicant.node.monitor.overload;
                overload.count_refusal(applicant.flow(self.activity()));
            }
            // The alert is that of the owner.
            Err(Congestion::Owner) => {}
        }
        let times = applicant.times;
        let rest = MAX_DELAY.saturating_sub(times.received_at.elapsed());
        sleep(rest.min(times.work_deadline.remaining() / 2)).await;
        Err(Limit::QueueingDelay.into())
    }

    /// Reports the time in which a call has waited in its recipient only for other calls.
    pub fn report_delay_of(&self, call: &Call<'_>) {
        if let Some(delay) = call.queueing_delay.get() {
            self.report_queueing_delay(*delay);
        }
    }

    /// Reports a time in which the request has waited only for other requests.
    fn report_queueing_delay(&self, delay: Duration) {
        if let Some(open) = &self.open {
            open.report_delay(delay);
        }
    }

    /// Leaves the window of the request's flow without a sign of how busy the node is.
    pub fn leave_inconclusive(&mut self) {
        if let Some(open) = self.open.take() {
            open.end(Ending::Inconclusive);
        }
    }

    /// Tells the window of the request's flow with which error the request has ended, if any.
    pub fn leave_window(&mut self, code: Option<Code>) {
        let Some(open) = self.open.take() else {
            return;
        };
        open.end(match code {
            None => Ending::Served,
            Some(Code::NodeBusy) => Ending::Refused(Congestion::Owner),
            Some(_) => Ending::Inconclusive,
        });
    }

    async fn wait_for_turn(&self, applicant: &Applicant<'_>) -> Decision {
        let flow = applicant.flow(self.activity());
        let arrived_at = Instant::now();
        let decision =
            turns::wait(flow.clone(), applicant.work, applicant.times.work_deadline).await;
        applicant.stop_if_client_has_left().await;
        let overload = &applicant.node.monitor.overload;
        let waited = arrived_at.elapsed();
        overload.observe_wait(waited);
        self.report_queueing_delay(waited);
        if decision == Decision::Refuse {
            overload.count_refusal(flow);
        }
        decision
    }

    pub fn activity(&self) -> Activity {
        match self.when_busy {
            WhenBusy::Refuse(activity) => activity,
            WhenBusy::Serve | WhenBusy::Acknowledge => Activity::Other,
        }
    }
}

impl Applicant<'_> {
    /// The HTTP server runs the handler of a closed connection once more before it drops it.
    async fn stop_if_client_has_left(&self) {
        if self.requester.has_client_left() {
            pending().await
        }
    }

    fn refuse(&self, limit: Limit) -> Result<Option<Limit>, Problem> {
        match self.work {
            Work::New => Err(limit.into()),
            Work::Continued => Ok(Some(limit)),
        }
    }

    /// Tells the monitor which group or queue gets no records because of a rate limit.
    #[expect(clippy::disallowed_methods, reason = "it shows the caller nothing")]
    fn note_throttling(&self) {
        let Some(principal) = self.caller.principal() else {
            return;
        };
        // Otherwise, anybody could raise the alert for the queue of another team.
        if self.caller.rules_only().refuse(self.required) {
            return;
        }
        let named = self.required.group.cloned();
        if let Some(group) = named.or_else(|| self.group_of_own_session()) {
            let throttling = &self.node.monitor.throttling;
            throttling.note(&principal.name, group, self.node.clock.now());
        }
    }

    fn group_of_own_session(&self) -> Option<GroupId> {
        let session = self.node.monitor.registry().lookup(self.session?)?;
        let owner = session.spec.principal.as_ref().map(|it| &it.name);
        let is_own = self.caller.is_principal(owner);
        is_own.then(|| session.spec.group_id.clone())
    }

    fn flow(&self, activity: Activity) -> Flow {
        let required = self.required;
        let target = match activity {
            Activity::Receive => required.group_or_queue().map(|queue| queue.as_str().into()),
            _ => self.main_topic().map(|topic| topic.as_str().into()),
        };
        let group = match activity {
            Activity::Poll => required.group.cloned(),
            _ => None,
        };
        Flow {
            principal: self.caller.sharing_principal().cloned(),
            activity,
            target,
            group,
        }
    }

    fn main_topic(&self) -> Option<TopicName> {
        let required = self.required;
        if let Some(&topic) = required.write.first().or(required.read.first()) {
            return Some(topic.clone());
        }
        if let Some(id) = self.session {
            let (topics, _) = self.node.ownership.topics_of(id)?;
            return topics.into_iter().next();
        }
        self.requester.named_topic().parse().ok()
    }
}
