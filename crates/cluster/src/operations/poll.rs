//! Polls a session, whichever node owns it.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_actors::{Commit, DeliveryAck, PollRequest, PollResponse, ResponseWriter, SessionError};
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_types::ConsumerId;

use super::{
    AckOnDelivery, Attempt, Call, CallError, Effect, Operations, PeerCall, PeerError, PeerResponse,
    Peers, Returned, RoutedOperation, TargetGone, TimeLimit, route,
};
use crate::ownership::{Error, LocalSession, RoutedRequest, SessionLeft};

/// A request to a session for records.
#[derive(Debug, Serialize, Deserialize)]
pub struct Poll<O> {
    pub id: ConsumerId,
    /// How long to wait for the first record, counted from the start of the call.
    pub wait: Duration,
    /// The most bytes of keys, values and headers in the response. The first record may exceed it.
    pub max_bytes: NonZeroU64,
    /// The cursor of the last response that the client has received.
    pub after: Option<String>,
    /// Whether `after` is committed first.
    pub commit: bool,
    pub options: O,
}

/// The part of a poll that its API defines.
pub trait PollOptions: Serialize + DeserializeOwned + Sync {
    /// The path of such polls on the internal port. Its last segment is their name for operators.
    const PATH: &'static str;

    /// Returns what writes the response, and the most records in it. It runs on the owner.
    fn for_session(
        &self,
        session: &LocalSession,
    ) -> Result<(Arc<dyn ResponseWriter>, NonZeroU32), CallError>;
}

impl<O> Poll<O> {
    pub fn time_limit(&self) -> TimeLimit {
        TimeLimit::Poll {
            wait: self.wait,
            join: Duration::ZERO,
        }
    }
}

impl<O: PollOptions> PeerCall for Poll<O> {
    const PATH: &'static str = O::PATH;

    type Response = Option<PollSummary>;
}

/// The response to a poll.
#[derive(Debug)]
pub struct Polled {
    pub summary: PollSummary,
    /// What the writer has written.
    pub body: Vec<Bytes>,
    pub ack: PollAck,
}

impl From<PollResponse> for Polled {
    fn from(response: PollResponse) -> Self {
        Self {
            summary: PollSummary {
                record_count: response.record_count,
                cursor: response.cursor,
                generation: response.generation,
            },
            body: response.body,
            ack: PollAck::Local(response.delivery_ack),
        }
    }
}

/// The response to a poll, so that nobody has to parse it.
#[derive(Debug, Serialize, Deserialize)]
pub struct PollSummary {
    pub record_count: usize,
    /// The positions after this response.
    pub cursor: String,
    pub generation: i32,
}

/// A handle that reports to the session that the client has a response. If it is dropped instead,
/// the next poll returns the same records.
#[derive(Debug)]
pub enum PollAck {
    Local(DeliveryAck),
    Remote(Box<dyn AckOnDelivery>),
}

impl<P: Peers> Operations<'_, P> {
    /// Waits for records of a session. Returns `None` if the session had no owner for as long as
    /// the poll waited. A poll that commits gets the error instead, because nothing was committed.
    ///
    /// # Errors
    /// Those of [`find_session`](crate::ownership::Ownership::find_session) and of the session,
    /// also from another node. If the caller has lost a right meanwhile, the next poll gets the
    /// records.
    pub async fn poll<O: PollOptions>(
        &self,
        call: &mut Call<'_>,
        poll: &Poll<O>,
    ) -> Result<Option<Polled>, CallError> {
        call.times.set_limit(poll.time_limit());
        let times = call.times;
        let wait_end = call.times.wait_deadline.instant();
        let polling = Polling {
            operations: self,
            call,
            poll,
        };
        match route(self.ownership, Effect::Poll, times, polling).await {
            Err(CallError::Session(error))
                if !poll.commit && call.routed.is_wait_over(&error, wait_end) =>
            {
                Ok(None)
            }
            polled => polled?,
        }
    }
}

struct Polling<'a, 'c, P, O> {
    operations: &'a Operations<'a, P>,
    call: &'a mut Call<'c>,
    poll: &'a Poll<O>,
}

impl<P, O: PollOptions> Polling<'_, '_, P, O> {
    async fn poll_here(&self, session: &LocalSession) -> Result<Polled, CallError> {
        let call = &*self.call;
        let poll = self.poll;
        let handle = session.handle();
        let (writer, max_records) = poll.options.for_session(session)?;
        let deadline = call.times.work_deadline;
        if let Some(cursor) = poll.after.as_ref().filter(|_| poll.commit) {
            let commit = Commit::Cursor(cursor.clone());
            handle.commit(commit, deadline).await?;
        }
        if let Some(limit) = call.routed.refusal {
            handle.renew();
            let refusal = sluice_kafka::Error::LimitReached(limit);
            return Err(SessionError::from(refusal).into());
        }
        let request = PollRequest {
            wait: call.times.wait_deadline.remaining(),
            max_records,
            max_bytes: poll.max_bytes.min(call.max_response_bytes),
            writer,
            cursor: poll.after.clone(),
            shared: None,
            principal: call.caller().sharing_principal().cloned(),
            trace: TraceSpan::current(),
        };
        let response = handle.poll(request, deadline).await?;
        // The rules may only have been observed when another principal began to poll.
        session.check_caller(&self.operations.caller_after_wait(call)?)?;
        Ok(response.into())
    }
}

impl<P: Peers, O: PollOptions> RoutedOperation for Polling<'_, '_, P, O> {
    type Target = LocalSession;
    type Output = Result<Option<Polled>, CallError>;

    fn routed(&mut self) -> &mut RoutedRequest {
        &mut self.call.routed
    }

    fn consumer_id(&self) -> Option<ConsumerId> {
        Some(self.poll.id.clone())
    }

    async fn find_target(&mut self) -> Result<LocalSession, Error> {
        let ownership = self.operations.ownership;
        let deadline = self.call.times.wait_deadline;
        let finding = ownership.find_session(&self.poll.id, deadline, &mut self.call.routed);
        finding.await
    }

    async fn run(&self, session: &LocalSession) -> Result<Self::Output, TargetGone> {
        let polled = self.poll_here(session).await;
        if let Err(CallError::Session(Error::Session(error))) = &polled
            && let Some(how) = SessionLeft::from_error(error)
        {
            return Err(TargetGone::SessionLeft(how));
        }
        Ok(polled.map(Some))
    }

    fn may_send(polled: &Self::Output) -> bool {
        !matches!(polled, Ok(Some(Polled { ack: PollAck::Local(ack), .. })) if !ack.may_send())
    }

    async fn send(
        &self,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Self::Output>, PeerError> {
        let sending = self.operations.peers.forward(self.call, self.poll, attempt);
        Ok(sending.await?.map(|returned| {
            let Returned { value, body, ack } = returned?;
            Ok(value.zip(ack).map(|(summary, ack)| Polled {
                summary,
                body,
                ack: PollAck::Remote(ack),
            }))
        }))
    }
}
