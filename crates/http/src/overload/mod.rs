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
//! Each route declares its way ([`WhenBusy`]).
//!
//! There is one bound, `MAX_DELAY`. The backlog keeps it for the wait for a thread, and the windows
//! for the sum of all waits behind other requests. A forwarded request passes both on both nodes.

mod backlog;
mod turns;
mod windows;

use std::future::pending;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::EXPECT;
use sluice_access_rules::RequiredRights;
use sluice_cluster::operations::CallError;
use sluice_monitor::{Activity, Flow};
use sluice_types::{Limit, TopicName};
use tokio::time::{Instant, sleep};

use self::turns::Decision;
use self::windows::{Congestion, Ending};
pub(crate) use self::windows::{OpenRequest, Windows};
use crate::connection::SendState;
use crate::error::{Code, Problem};
use crate::input::body::discard_rest;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::route::{PortKind, RouteAccess, WhenBusy};

/// The most requests in a short queue. A few clients cannot overload a node, however slow it is.
const SHORT_LENGTH: usize = 64;

/// How long a queue must be longer than that without a break to be standing.
const STANDING_AFTER: Duration = Duration::from_secs(1);

/// How long it must be short to be no longer standing. Refused clients return within this time.
const DRAINED_AFTER: Duration = Duration::from_secs(2);

/// The bound on the delay in a standing queue, and the time after which a request is refused.
/// Waiting costs no CPU time, while an earlier refusal would bring its client back earlier.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// The relation of a request to the earlier ones of its client, for a busy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It only begins something. If it is refused, its handler is not called.
    New,
    /// It also acknowledges, commits or renews, and gets its turn earlier. If it is refused, its
    /// handler must do only that, and return the
    /// [`refusal`](sluice_cluster::ownership::RoutedRequest::refusal).
    Continued,
}

impl RequestContext {
    /// Lets a request that writes records wait for its turn before it is parsed, because parsing is
    /// much of its cost. Does nothing for other requests, or if only the body names the topic.
    pub(crate) async fn take_turn_to_parse(&mut self) -> Result<(), Problem> {
        if self.activity() != Activity::Write || self.path_param("topic").is_empty() {
            return Ok(());
        }
        let taken = self.take_turn(Work::New, &RequiredRights::default()).await;
        // An unread body would close the connection, and a new one costs more than the refusal.
        if taken.is_err() && !self.headers().contains_key(EXPECT) {
            discard_rest(&mut self.take_payload(), self.max_records_bytes()).await;
        }
        taken
    }

    /// Waits until this thread has time for the request, unless it has had its turn. If the client
    /// has left, this never returns.
    ///
    /// # Errors
    /// 429 if new work has no permit on its port, or has waited too long. 504 at the deadline.
    pub(crate) async fn take_turn(
        &mut self,
        work: Work,
        required: &RequiredRights<'_>,
    ) -> Result<(), Problem> {
        if let Err(limit) = self.permit
            && !self.route.is_acknowledgement()
        {
            return self.refuse(work, limit);
        }
        if !self.is_refusable() {
            return Ok(());
        }
        self.stop_if_client_has_left().await;
        let has_had_turn = std::mem::replace(&mut self.has_had_turn, true);
        if has_had_turn || self.routed().refusal.is_some() {
            return Ok(());
        }
        if work == Work::New {
            self.enter_window(required).await?;
        }
        if turns::try_take() {
            return Ok(());
        }
        // Boxed, because the future would enlarge that of every request.
        match Box::pin(self.wait_for_turn(work, required)).await {
            Decision::Begin => {
                if let Some(open) = &mut self.open {
                    open.begin_work();
                }
                Ok(())
            }
            Decision::Refuse => {
                if let Some(open) = self.open.take() {
                    open.end(Ending::Refused(Congestion::ThisNode));
                }
                self.refuse(work, Limit::QueueingDelay)
            }
            Decision::Expire => Err(CallError::TimedOut.into()),
        }
    }

    async fn enter_window(&mut self, required: &RequiredRights<'_>) -> Result<(), Problem> {
        match self.state().windows.open(self.flow(required)) {
            Ok(open) => {
                self.open = Some(open);
                return Ok(());
            }
            Err(Congestion::ThisNode) => {
                let overload = &self.state().monitor.overload;
                overload.count_refusal(self.flow(required));
            }
            // The alert is that of the owner.
            Err(Congestion::Owner) => {}
        }
        let times = self.times();
        let rest = MAX_DELAY.saturating_sub(times.received_at.elapsed());
        sleep(rest.min(times.work_deadline.remaining() / 2)).await;
        Err(Limit::QueueingDelay.into())
    }

    /// Reports a time in which the request has waited only for other requests.
    pub fn report_queueing_delay(&self, delay: Duration) {
        if let Some(open) = &self.open {
            open.report_delay(delay);
        }
    }

    /// Tells the window of the request's flow how the request has ended.
    pub fn leave_window(&mut self, result: &Result<Reply, Problem>) {
        let Some(open) = self.open.take() else {
            return;
        };
        let code = match result {
            // Its records are not written yet.
            Ok(reply) if reply.status() == StatusCode::ACCEPTED => {
                return open.end(Ending::Inconclusive);
            }
            Ok(reply) => reply.code,
            Err(problem) => Some(problem.code),
        };
        open.end(match code {
            None => Ending::Served,
            Some(Code::NodeBusy) => Ending::Refused(Congestion::Owner),
            Some(_) => Ending::Inconclusive,
        });
    }

    fn refuse(&mut self, work: Work, limit: Limit) -> Result<(), Problem> {
        if work == Work::New {
            return Err(limit.into());
        }
        self.routed_mut().refusal = Some(limit);
        Ok(())
    }

    async fn wait_for_turn(&self, work: Work, required: &RequiredRights<'_>) -> Decision {
        let flow = self.flow(required);
        let arrived_at = Instant::now();
        let decision = turns::wait(flow.clone(), work, self.times().work_deadline).await;
        self.stop_if_client_has_left().await;
        let overload = &self.state().monitor.overload;
        let waited = arrived_at.elapsed();
        overload.observe_wait(waited);
        self.report_queueing_delay(waited);
        if decision == Decision::Refuse {
            overload.count_refusal(flow);
        }
        decision
    }

    /// The HTTP server runs the handler of a closed connection once more before it drops it.
    async fn stop_if_client_has_left(&self) {
        let connection = self.connection.as_ref();
        if connection.is_some_and(SendState::has_client_left) {
            pending().await
        }
    }

    fn is_refusable(&self) -> bool {
        matches!(self.route.when_busy, WhenBusy::Refuse(_))
            && self.port == PortKind::Client
            && self.route.access != RouteAccess::Public
    }

    fn activity(&self) -> Activity {
        match self.route.when_busy {
            WhenBusy::Refuse(activity) => activity,
            WhenBusy::Serve | WhenBusy::Acknowledge => Activity::Other,
        }
    }

    fn flow(&self, required: &RequiredRights<'_>) -> Flow {
        let activity = self.activity();
        let target = match activity {
            Activity::Receive => required.group_or_queue().map(|queue| queue.as_str().into()),
            _ => self.main_topic(required).map(|topic| topic.as_str().into()),
        };
        let group = match activity {
            Activity::Poll => required.group.cloned(),
            _ => None,
        };
        Flow {
            principal: self.caller().sharing_principal().cloned(),
            activity,
            target,
            group,
        }
    }

    fn main_topic(&self, required: &RequiredRights<'_>) -> Option<TopicName> {
        if let Some(&topic) = required.write.first().or(required.read.first()) {
            return Some(topic.clone());
        }
        if let Some(id) = self.consumer_id() {
            let (topics, _) = self.state().ownership.topics_of(&id)?;
            return topics.into_iter().next();
        }
        self.path_param("topic").parse().ok()
    }
}
