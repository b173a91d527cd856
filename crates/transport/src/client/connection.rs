//! Makes calls on one connection, and reports how they end.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::time::{Instant, timeout};

use super::{Client, Destination};
use crate::frame::{CallId, Frame, MessageKind, Report};
use crate::link::Link;
use crate::{CallError, Failure, IncomingBody, Outcome, PING_INTERVAL};

/// How long a connection stays open without new calls.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How late a ping may be before new calls and reports use another connection. By the time that this
/// one counts as silent, a node has lost its lease, and an owner has given up its responses.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// An authenticated connection to another node.
pub struct Connection {
    client: Client,
    destination: Destination,
    link: Arc<Link>,
    authenticated: SetOnce<()>,
    retired: Notify,
    calls: Mutex<Calls>,
}

struct Calls {
    open: HashMap<CallId, CallState>,
    /// The reports that were sent, but may not have arrived, oldest first.
    unconfirmed: Vec<Report>,
    last_call_at: Instant,
    /// When the first call began after which no response has arrived.
    waiting_since: Option<Instant>,
    /// Whether new calls use another connection.
    is_retired: bool,
    is_ping_late: bool,
}

enum CallState {
    Waiting(oneshot::Sender<ResponseResult>),
    Responded,
}

type ResponseResult = Result<ReceivedResponse, CallError>;

struct ReceivedResponse {
    kind: MessageKind,
    head: Bytes,
    body: IncomingBody,
}

impl Connection {
    pub(super) fn new(client: Client, destination: Destination) -> Arc<Self> {
        Arc::new(Self {
            client,
            destination,
            link: Link::new(),
            authenticated: SetOnce::new(),
            retired: Notify::new(),
            calls: Mutex::new(Calls {
                open: HashMap::new(),
                unconfirmed: Vec::new(),
                last_call_at: Instant::now(),
                waiting_since: None,
                is_retired: false,
                is_ping_late: false,
            }),
        })
    }

    /// Sends a request, and waits for the head of its response. Dropping the future or the response
    /// cancels the call.
    ///
    /// # Errors
    /// If the connection breaks or is silent for 5 s, or the other node drops the call. A head can
    /// have 256 KiB, and a body less than 4 GiB.
    pub async fn call(
        self: &Arc<Self>,
        head: &[u8],
        body: Vec<Bytes>,
    ) -> Result<Response, CallError> {
        let prepared = self.link.prepare(head, body).await;
        let request = prepared.map_err(CallError::NotSent)?;
        let (call, responding) = self.begin_call(Some(Outcome::Cancelled))?;
        self.calls.lock().last_call_at = Instant::now();
        // The other node may respond without asking for the body.
        let received = tokio::select! {
            biased;
            received = responding => received?,
            Err(failure) = request.send(call.id, MessageKind::Request) => {
                return Err(CallError::NoResponse(failure));
            }
        };
        Ok(Response { received, call })
    }

    /// Queues the cancellation of a call that was made on another connection.
    pub(super) fn cancel_foreign(&self, call: CallId) {
        let outcome = Outcome::Cancelled;
        self.link.send(Frame::Report(Report { call, outcome }));
    }

    /// Sends the reports of another connection, and waits until they have arrived.
    pub(super) async fn send_reports(
        self: &Arc<Self>,
        reports: &[Report],
    ) -> Result<(), CallError> {
        for report in reports {
            self.link.send(Frame::Report(*report));
        }
        self.ping().await
    }

    async fn ping(self: &Arc<Self>) -> Result<(), CallError> {
        let (call, responding) = self.begin_call(None)?;
        self.link.send(Frame::Ping(call.id));
        responding.await.map(drop)
    }

    fn begin_call(
        self: &Arc<Self>,
        outcome: Option<Outcome>,
    ) -> Result<(OpenCall, impl Future<Output = ResponseResult>), CallError> {
        let id = self.client.next_call();
        let (respond, responded) = oneshot::channel();
        let mut calls = self.calls.lock();
        // Checked under the lock, so that `close` sees every call that passes.
        if let Some(failure) = self.link.failure() {
            return Err(CallError::NotSent(failure));
        }
        calls.open.insert(id, CallState::Waiting(respond));
        calls.waiting_since.get_or_insert_with(Instant::now);
        let call = OpenCall {
            connection: Arc::clone(self),
            id,
            outcome,
        };
        let responding = async {
            responded.await.unwrap_or_else(|_| {
                let failure = self.link.failure().unwrap_or(Failure::Closed);
                Err(CallError::NoResponse(failure))
            })
        };
        Ok((call, responding))
    }

    fn end_call(&self, call: CallId, outcome: Option<Outcome>) {
        let mut calls = self.calls.lock();
        if calls.open.remove(&call).is_none() {
            // `close` has reported it.
            return;
        }
        let Some(outcome) = outcome else { return };
        let report = Report { call, outcome };
        let is_open = self.link.failure().is_none();
        if is_open {
            calls.unconfirmed.push(report);
            self.link.send(Frame::Report(report));
        }
        if !is_open || calls.is_ping_late {
            drop(calls);
            self.client.resend(&self.destination, vec![report]);
        }
    }

    pub(super) async fn ready(&self) -> Result<(), Failure> {
        self.link.while_open(self.authenticated.wait()).await?;
        Ok(())
    }

    pub(super) fn accepts_calls(&self) -> bool {
        !self.calls.lock().is_retired && self.link.failure().is_none()
    }

    /// Returns for how long calls have been made without any response.
    pub(super) fn unresponsive_for(&self) -> Duration {
        let since = self.calls.lock().waiting_since;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Lets the open calls end, and then closes the connection.
    pub(super) fn retire(&self) {
        self.calls.lock().is_retired = true;
        self.retired.notify_one();
    }

    pub(super) async fn run(self: &Arc<Self>) {
        let stream = match self.client.open_stream(&self.destination).await {
            Ok(stream) => stream,
            Err(failure) => return self.link.close(failure),
        };
        let _ = self.authenticated.set(());
        let address = &self.destination.address;
        tokio::select! {
            () = self.link.run(stream, address, |frame| self.on_frame(frame)) => {}
            Ok(()) = self.ping_while_needed() => {}
        }
    }

    /// Pings the other node, which keeps the connection from being silent and confirms the reports.
    async fn ping_while_needed(self: &Arc<Self>) -> Result<(), CallError> {
        loop {
            let _ = timeout(PING_INTERVAL, self.retired.notified()).await;
            let sent_reports = self.calls.lock().unconfirmed.len();
            let mut pinging = pin!(self.ping());
            if let Ok(pinged) = timeout(PING_TIMEOUT, &mut pinging).await {
                pinged?;
            } else {
                self.on_late_ping();
                pinging.await?;
            }
            let mut calls = self.calls.lock();
            calls.is_ping_late = false;
            calls.unconfirmed.drain(..sent_reports);
            let is_unused = calls.open.is_empty() && calls.unconfirmed.is_empty();
            if is_unused && (calls.is_retired || calls.last_call_at.elapsed() > IDLE_TIMEOUT) {
                // Under the lock, so that a call which begins now fails as not sent.
                self.link.close(Failure::Closed);
                return Ok(());
            }
        }
    }

    /// Open calls stay on this connection, because the other node may only be busy.
    fn on_late_ping(&self) {
        let mut calls = self.calls.lock();
        calls.is_retired = true;
        calls.is_ping_late = true;
        let reports = calls.unconfirmed.clone();
        drop(calls);
        self.client.resend(&self.destination, reports);
    }

    fn on_frame(&self, frame: Frame<'_>) -> Result<(), Failure> {
        match frame {
            Frame::Message(call, message) if message.kind != MessageKind::Request => {
                let response = ReceivedResponse {
                    kind: message.kind,
                    head: Bytes::copy_from_slice(message.head),
                    body: IncomingBody::new(&self.link, call, message),
                };
                self.complete(call, Ok(response));
            }
            Frame::Abort(call) => self.complete(call, Err(CallError::NoResponse(Failure::Aborted))),
            Frame::Refuse(call) => self.complete(call, Err(CallError::NotSent(Failure::Refused))),
            Frame::GoAway => self.retire(),
            _ => {
                let error = "a server has sent a frame of a client";
                return Err(Failure::Protocol(error.to_owned()));
            }
        }
        Ok(())
    }

    /// Passes a result to its caller, if that still waits.
    fn complete(&self, call: CallId, result: ResponseResult) {
        let mut calls = self.calls.lock();
        calls.waiting_since = None;
        if let Some(state) = calls.open.get_mut(&call)
            && let CallState::Waiting(respond) = mem::replace(state, CallState::Responded)
        {
            let _ = respond.send(result);
        }
    }

    /// Fails the waiting calls. They are reported as cancelled, because their responses may have
    /// been on the way.
    pub(super) fn close(&self) {
        self.link.close(Failure::Closed);
        self.client.forget(&self.destination);
        let mut calls = self.calls.lock();
        let mut reports = mem::take(&mut calls.unconfirmed);
        let waiting = calls
            .open
            .extract_if(|_, state| matches!(state, CallState::Waiting(_)));
        reports.extend(waiting.map(|(call, _)| Report {
            call,
            outcome: Outcome::Cancelled,
        }));
        drop(calls);
        self.client.resend(&self.destination, reports);
    }
}

/// A guard that ends a call.
struct OpenCall {
    connection: Arc<Connection>,
    id: CallId,
    /// What is reported then; `None` if the other node needs no report.
    outcome: Option<Outcome>,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.connection.end_call(self.id, self.outcome);
    }
}

/// The response of another node, whose body may still be there.
pub struct Response {
    received: ReceivedResponse,
    call: OpenCall,
}

impl Response {
    pub fn head(&self) -> &[u8] {
        &self.received.head
    }

    /// Returns the length of the body in bytes.
    pub fn body_length(&self) -> usize {
        self.received.body.length()
    }

    /// Returns whether the other node waits for a delivery acknowledgement.
    pub fn is_tracked(&self) -> bool {
        self.received.kind == MessageKind::TrackedResponse
    }

    /// Receives the whole body, and returns it with the acknowledgement of a tracked response.
    ///
    /// # Errors
    /// [`CallError::NoResponse`].
    pub async fn read(mut self) -> Result<(Bytes, Option<DeliveryAck>), CallError> {
        let is_tracked = self.is_tracked();
        let body = self.received.body.read().await;
        let body = body.map_err(CallError::NoResponse)?;
        if is_tracked {
            self.call.outcome = Some(Outcome::Unknown);
            return Ok((body, Some(DeliveryAck(self.call))));
        }
        self.call.outcome = None;
        Ok((body, None))
    }
}

/// The handle that reports the delivery of a response. Dropping it reports [`Outcome::Unknown`].
pub struct DeliveryAck(OpenCall);

impl DeliveryAck {
    pub fn ack(mut self) {
        self.0.outcome = Some(Outcome::Delivered);
    }
}

impl fmt::Debug for DeliveryAck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DeliveryAck").field(&self.0.id).finish()
    }
}
