//! The phase of a session and the status of its group member decide together what the session does.
//! All combinations are possible:
//!
//! ```text
//!            │ Joining              │ Assigned             │ Rebalancing
//!  ──────────┼──────────────────────┼──────────────────────┼────────────────────────────────
//!   Serving  │ client requests wait │ they are served      │ they are served, except the
//!            │ for partitions (1)   │                      │ polls of the one-call API
//!   Moving   │ the handover         │ it begins when no    │ it waits (2)
//!     (3)    │ waits (2)            │ response is in flight│
//!   Ending   │ client requests are refused, and rebalances return without partitions
//!
//!   (1) A manual assignment waits only for the join of a takeover.
//!   (2) For a limited time, and not without a Kafka consumer or if Kafka refuses the member.
//!   (3) Client requests are refused, but the session can still be described.
//! ```
//!
//! ```text
//!   Serving ◄──► Moving ──► Ending          a session returns to Serving if its handover fails
//!      └───────────────────►┘
//! ```
//!
//! Each phase owns the requests that can wait in it, and refuses them when it ends. Polls are not
//! among them: they wait in `polls/`, because the current one is answered when a move or the
//! end begins.

use std::collections::VecDeque;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::member::RequestQueue;
use tokio::time::Instant;

use super::end_guard::EndCause;
use super::mailbox::SessionRequest;
use super::operations::ClientOp;
use super::operations::ending::EndOp;
use super::operations::handover::QueuedHandover;
use super::reply::SessionReply;
use crate::{ReadySession, SessionError};

/// Whether a session serves its client, moves to another node, or ends.
pub(super) enum SessionPhase {
    /// The session accepts all requests.
    Serving(ServingPhase),
    /// The session is being handed over, and accepts client requests again only if that fails.
    Moving {
        /// The handover, until it can begin.
        queued: Option<QueuedHandover>,
    },
    Ending(EndingPhase),
}

/// The requests that wait while a session serves its client, besides polls.
#[derive(Default)]
pub(super) struct ServingPhase {
    pub(super) ops: RequestQueue<ClientOp>,
    /// The subscribe requests that wait for the session's partitions.
    pub(super) ready_waiters: Vec<SessionReply<ReadySession>>,
}

/// The state of a session that is being ended.
pub(super) struct EndingPhase {
    /// When the session began to end.
    since: Instant,
    cause: EndCause,
    ops: VecDeque<EndOp>,
}

impl Default for SessionPhase {
    fn default() -> Self {
        Self::Serving(ServingPhase::default())
    }
}

impl SessionPhase {
    /// Begins to hand the session over, and returns true. If that is not possible now, it refuses
    /// the handover.
    pub(super) fn begin_move(&mut self, handover: QueuedHandover) -> bool {
        if !self.is_serving() {
            handover.refuse(SessionError::HandoverInProgress);
            return false;
        }
        self.refuse_waiting(&SessionError::HandoverInProgress);
        let queued = Some(handover);
        *self = Self::Moving { queued };
        true
    }

    /// Takes the session's queued handover, if there is one and `is_due` is true for it.
    pub(super) fn take_handover_if(
        &mut self,
        is_due: impl FnOnce(&QueuedHandover) -> bool,
    ) -> Option<QueuedHandover> {
        match self {
            Self::Moving { queued } => queued.take_if(|handover| is_due(handover)),
            Self::Serving(_) | Self::Ending(_) => None,
        }
    }

    pub(super) fn has_queued_handover(&self) -> bool {
        matches!(self, Self::Moving { queued: Some(_) })
    }

    /// Refuses a handover that has waited too long for another op.
    pub(super) fn refuse_late_handover(&mut self) {
        if let Some(handover) = self.take_handover_if(QueuedHandover::is_wait_over) {
            handover.refuse(Error::KafkaTimeout.into());
        }
    }

    /// Serves the client again, unless the session ends.
    pub(super) fn cancel_move(&mut self) {
        if let Self::Moving { .. } = self {
            self.refuse_waiting(&Error::KafkaTimeout.into());
            *self = Self::default();
        }
    }

    /// Begins to end the session, if it does not end already.
    pub(super) fn end(&mut self, cause: EndCause) {
        if !self.is_ending() {
            self.refuse_waiting(&SessionError::NotOnThisNode);
            *self = Self::Ending(EndingPhase {
                since: Instant::now(),
                cause,
                ops: VecDeque::new(),
            });
        }
    }

    /// Queues an op that ends the session, and begins to end it.
    pub(super) fn push_end_op(&mut self, op: EndOp) {
        self.end(EndCause::Requested);
        if let Self::Ending(ending) = self {
            ending.ops.push_back(op);
        }
    }

    /// Takes the first op that ends the session and `can_start`, with the cause of the end.
    pub(super) fn take_end_op(
        &mut self,
        can_start: impl Fn(&EndOp) -> bool,
    ) -> Option<(EndOp, EndCause)> {
        let Self::Ending(ending) = self else {
            return None;
        };
        let index = ending.ops.iter().position(can_start)?;
        Some((ending.ops.remove(index)?, ending.cause))
    }

    /// Returns whether the session ends at the node's request, which came less than `time` ago.
    pub(super) fn was_asked_to_end_within(&self, time: Duration) -> bool {
        let Self::Ending(ending) = self else {
            return false;
        };
        ending.cause == EndCause::Requested && ending.since.elapsed() < time
    }

    /// Returns whether a request of the client waits.
    pub(super) fn has_client_request(&self) -> bool {
        self.serving().is_ok_and(|serving| {
            !serving.ready_waiters.is_empty() || serving.ops.iter().any(ClientOp::renews_session)
        })
    }

    /// Returns the earliest deadline of the client's waiting requests.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let serving = self.serving().ok()?;
        let waiters = serving.ready_waiters.iter();
        let of_waiters = waiters.map(|waiter| waiter.deadline.instant());
        of_waiters.chain(serving.ops.next_deadline()).min()
    }

    /// Refuses all requests that wait in this phase.
    pub(super) fn refuse_waiting(&mut self, error: &SessionError) {
        match self {
            Self::Serving(serving) => {
                for op in serving.ops.take_all() {
                    op.refuse(error.clone());
                }
                for waiter in serving.ready_waiters.drain(..) {
                    waiter.refuse(error.clone());
                }
            }
            Self::Moving { queued } => {
                if let Some(handover) = queued.take() {
                    handover.refuse(error.clone());
                }
            }
            Self::Ending(ending) => ending.ops.drain(..).for_each(EndOp::refuse),
        }
    }

    /// Returns the waiting requests of the client, or why the client is refused in this phase.
    pub(super) fn serving(&self) -> Result<&ServingPhase, SessionError> {
        match self {
            Self::Serving(serving) => Ok(serving),
            Self::Moving { .. } => Err(SessionError::HandoverInProgress),
            Self::Ending(_) => Err(SessionError::NotOnThisNode),
        }
    }

    /// Returns the waiting requests like [`serving`](Self::serving), so that the caller can change
    /// them.
    pub(super) fn serving_mut(&mut self) -> Result<&mut ServingPhase, SessionError> {
        match self {
            Self::Serving(serving) => Ok(serving),
            Self::Moving { .. } => Err(SessionError::HandoverInProgress),
            Self::Ending(_) => Err(SessionError::NotOnThisNode),
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        matches!(self, Self::Serving(_))
    }

    pub(super) fn is_ending(&self) -> bool {
        matches!(self, Self::Ending(_))
    }

    /// Returns why this request is refused in this phase. Some requests of the node are not.
    pub(super) fn refusal_of(&self, request: &SessionRequest) -> Option<SessionError> {
        let is_moving = matches!(self, Self::Moving { .. });
        let is_accepted =
            request.ends_session() || (is_moving && !request.is_refused_while_moving());
        if is_accepted {
            return None;
        }
        self.serving().err()
    }
}

#[cfg(test)]
mod tests {
    use sluice_runtime::Deadline;
    use sluice_types::Handover;
    use tokio::sync::oneshot;

    use super::*;
    use crate::Positions;
    use crate::session::operations::ending::{EndStep, FinishReason};

    type Response<T> = oneshot::Receiver<Result<T, SessionError>>;

    fn deadline() -> Deadline {
        Deadline::after(Duration::from_secs(10))
    }

    fn handover() -> (QueuedHandover, Response<Option<Handover>>) {
        let (reply, response) = SessionReply::new(deadline());
        (QueuedHandover::new(reply), response)
    }

    /// Returns a phase in which an op and a subscribe wait.
    fn busy_phase() -> (SessionPhase, Response<Positions>, Response<ReadySession>) {
        let mut serving = ServingPhase::default();
        let (reply, positions) = SessionReply::new(deadline());
        serving.ops.push(ClientOp::Positions(reply));
        let (reply, ready) = SessionReply::new(deadline());
        serving.ready_waiters.push(reply);
        (SessionPhase::Serving(serving), positions, ready)
    }

    fn refusal<T>(response: &mut Response<T>) -> Option<SessionError> {
        response.try_recv().ok()?.err()
    }

    #[test]
    fn a_move_refuses_the_client_until_it_is_cancelled() {
        let (mut phase, mut positions, mut ready) = busy_phase();
        let (first, mut first_response) = handover();
        assert!(phase.begin_move(first));
        assert_eq!(
            refusal(&mut positions),
            Some(SessionError::HandoverInProgress)
        );
        assert_eq!(refusal(&mut ready), Some(SessionError::HandoverInProgress));
        assert_eq!(
            phase.serving().err(),
            Some(SessionError::HandoverInProgress)
        );

        let (second, mut second_response) = handover();
        assert!(!phase.begin_move(second), "it is already moving");
        assert_eq!(
            refusal(&mut second_response),
            Some(SessionError::HandoverInProgress)
        );
        assert_eq!(refusal(&mut first_response), None);

        phase.cancel_move();
        assert!(phase.is_serving());
        assert_eq!(
            refusal(&mut first_response),
            Some(Error::KafkaTimeout.into())
        );
    }

    #[test]
    fn an_end_refuses_what_waited_in_the_phase_before() {
        let (mut phase, mut positions, mut ready) = busy_phase();
        phase.end(EndCause::Requested);
        assert_eq!(refusal(&mut positions), Some(SessionError::NotOnThisNode));
        assert_eq!(refusal(&mut ready), Some(SessionError::NotOnThisNode));

        let mut phase = SessionPhase::default();
        let (queued, mut response) = handover();
        phase.begin_move(queued);
        phase.end(EndCause::Requested);
        assert_eq!(refusal(&mut response), Some(SessionError::NotOnThisNode));
    }

    #[tokio::test(start_paused = true)]
    async fn an_end_is_final_and_keeps_its_ops() {
        let mut phase = SessionPhase::default();
        let began = Instant::now();
        phase.end(EndCause::Expired);
        tokio::time::advance(Duration::from_secs(1)).await;
        phase.push_end_op(EndOp {
            step: EndStep::Finish(FinishReason::Deleted),
            deadline: deadline(),
            reply: oneshot::channel().0,
        });
        phase.end(EndCause::Requested);
        phase.cancel_move();
        assert!(!phase.begin_move(handover().0));
        let SessionPhase::Ending(ending) = phase else {
            panic!("the session no longer ends");
        };
        assert_eq!(ending.since, began);
        assert_eq!(ending.cause, EndCause::Expired);
        assert_eq!(ending.ops.len(), 1);
    }
}
