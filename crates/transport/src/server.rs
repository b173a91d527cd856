//! Accepts the connections of other nodes, and tracks their calls until they are reported.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_types::NodeName;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::frame::{CallId, Frame, Message, MessageKind, Report};
use crate::handshake::{FramedStream, Hello, NotAccepted, framed};
use crate::link::Link;
use crate::rejected_peers::RejectedPeers;
use crate::{
    Credentials, Failure, HANDSHAKE_TIMEOUT, IncomingBody, Lane, Outcome, REPORT_TIMEOUT, Stream,
};

/// How many cancellations of unknown calls a server remembers. That is about 2 MiB, and more than the
/// open calls of a large node.
const MAX_EARLY_CANCELLATIONS: usize = 1 << 16;

/// The receiving side of a node's transport. Clones share it.
#[derive(Clone)]
pub struct Server(Arc<ServerState>);

struct ServerState {
    credentials: Credentials,
    max_calls: usize,
    rejected: RejectedPeers,
    /// The calls of all connections, because a report uses a new connection if its own has broken.
    calls: Mutex<HashMap<CallId, ServedCall>>,
    /// Locked only while `calls` is.
    cancelled: Mutex<EarlyCancellations>,
}

/// The latest calls that were cancelled while the server did not have them. Such a call may still be on
/// its way, for example in a proxy that has already reset the connection of its caller.
#[derive(Default)]
struct EarlyCancellations {
    calls: HashSet<CallId>,
    oldest_first: VecDeque<CallId>,
}

impl EarlyCancellations {
    fn add(&mut self, call: CallId) {
        if !self.calls.insert(call) {
            return;
        }
        if self.oldest_first.len() == MAX_EARLY_CANCELLATIONS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.calls.remove(&oldest);
        }
        self.oldest_first.push_back(call);
    }
}

struct ServedCall {
    caller: NodeName,
    awaits_ack: bool,
    /// Dropping this cancels the call.
    report: oneshot::Sender<Outcome>,
}

/// The request of another node.
pub struct Request {
    /// The name with which its node has authenticated itself.
    pub sender: NodeName,
    pub head: Bytes,
    pub body: IncomingBody,
    /// When its frame was read from the connection.
    pub received_at: Instant,
}

impl Server {
    /// Creates a server that refuses calls of [`Lane::Clients`] while it has `max_calls` open calls.
    pub fn new(credentials: Credentials, max_calls: usize) -> Self {
        Self(Arc::new(ServerState {
            credentials,
            max_calls,
            rejected: RejectedPeers::default(),
            calls: Mutex::default(),
            cancelled: Mutex::default(),
        }))
    }

    /// Authenticates a new connection. Returns `None` if its client does not prove in time that it
    /// is a node of this cluster. A rejected client is logged once.
    pub async fn accept<S: Stream>(&self, stream: S) -> Option<AcceptedConnection<S>> {
        let mut stream = framed(stream);
        let accepting = self.0.credentials.accept(&mut stream);
        match timeout(HANDSHAKE_TIMEOUT, accepting).await.ok()? {
            Ok(hello) => Some(AcceptedConnection {
                server: self.clone(),
                stream,
                hello,
            }),
            Err(NotAccepted::Disconnected) => None,
            Err(NotAccepted::Rejected { sender, reason }) => {
                let sender = sender.as_ref().map_or("unknown", NodeName::as_str);
                self.0.rejected.log(sender, reason);
                None
            }
        }
    }

    /// Stops waiting for the delivery acknowledgements of a node that is known to be dead.
    pub fn lose_responses_through(&self, node: &NodeName) {
        let mut calls = self.0.calls.lock();
        let lost = calls.extract_if(|_, call| call.awaits_ack && call.caller == *node);
        let responses = lost.count();
        drop(calls);
        if responses > 0 {
            tracing::info!(entry_node = %node, responses, "responses are lost with their entry node");
        }
    }

    fn is_full(&self, lane: Lane) -> bool {
        lane == Lane::Clients && self.0.calls.lock().len() >= self.0.max_calls
    }

    /// Returns `None` if the call has been cancelled already.
    fn begin_call(
        &self,
        link: &Arc<Link>,
        call: CallId,
        caller: &NodeName,
    ) -> Result<Option<Responder>, Failure> {
        let mut calls = self.0.calls.lock();
        if self.0.cancelled.lock().calls.contains(&call) {
            return Ok(None);
        }
        let Entry::Vacant(entry) = calls.entry(call) else {
            return Err(Failure::Protocol("a call id is already in use".to_owned()));
        };
        let (report, reported) = oneshot::channel();
        entry.insert(ServedCall {
            caller: caller.clone(),
            awaits_ack: false,
            report,
        });
        Ok(Some(Responder {
            server: self.clone(),
            link: Arc::clone(link),
            call,
            reported,
            has_responded: false,
        }))
    }

    fn apply(&self, report: Report) {
        let mut calls = self.0.calls.lock();
        if let Some(call) = calls.remove(&report.call) {
            let _ = call.report.send(report.outcome);
        } else if report.outcome == Outcome::Cancelled {
            self.0.cancelled.lock().add(report.call);
        }
    }
}

/// An authenticated connection from another node.
pub struct AcceptedConnection<S> {
    server: Server,
    stream: FramedStream<S>,
    hello: Hello,
}

impl<S: Stream> AcceptedConnection<S> {
    /// Returns the underlying stream, which must be neither read nor written.
    pub fn stream_mut(&mut self) -> &mut S {
        self.stream.get_mut()
    }

    pub fn lane(&self) -> Lane {
        self.hello.lane
    }

    /// Passes each call to `on_call`, which must not block, until the connection ends.
    ///
    /// After `retire`, new calls are refused. The client makes them on a new connection, and closes
    /// this one when its open calls have ended.
    pub async fn serve(
        self,
        mut on_call: impl FnMut(Request, Responder),
        retire: impl Future<Output = ()>,
    ) {
        let link = Link::new();
        let _closing = CloseOnDrop(&link);
        let caller = &self.hello.sender;
        let is_retired = AtomicBool::new(false);
        let refuses_calls =
            || is_retired.load(Ordering::Relaxed) || self.server.is_full(self.hello.lane);
        let on_frame = |frame: Frame<'_>| {
            match frame {
                Frame::Message(call, _) if refuses_calls() => {
                    link.send(Frame::Refuse(call));
                }
                Frame::Message(call, message) if message.kind == MessageKind::Request => {
                    let Some(responder) = self.server.begin_call(&link, call, caller)? else {
                        return Ok(());
                    };
                    let request = Request {
                        sender: caller.clone(),
                        head: Bytes::copy_from_slice(message.head),
                        body: IncomingBody::new(&link, call, message),
                        received_at: Instant::now(),
                    };
                    on_call(request, responder);
                }
                Frame::Report(report) => self.server.apply(report),
                Frame::Ping(call) => link.send(Frame::Message(call, Message::PONG)),
                // The reader of the body has been told.
                Frame::Abort(_) => {}
                _ => {
                    let error = "a client has sent a frame of a server";
                    return Err(Failure::Protocol(error.to_owned()));
                }
            }
            Ok(())
        };
        let retiring = async {
            retire.await;
            is_retired.store(true, Ordering::Relaxed);
            link.send(Frame::GoAway);
            pending().await
        };
        tokio::select! {
            biased;
            () = retiring => {}
            () = link.run(self.stream, caller.as_str(), on_frame) => {}
        }
    }
}

/// A guard that ends the calls of a connection whose task is dropped.
struct CloseOnDrop<'a>(&'a Link);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close(Failure::Closed);
    }
}

/// The handle for the response to a call. If it is dropped before, the caller gets
/// [`Failure::Aborted`].
pub struct Responder {
    server: Server,
    link: Arc<Link>,
    call: CallId,
    reported: oneshot::Receiver<Outcome>,
    has_responded: bool,
}

impl Responder {
    /// Waits until the caller has cancelled the call, or the connection has ended.
    pub async fn cancelled(&mut self) {
        if !self.reported.is_terminated() {
            let _ = self.link.while_open(&mut self.reported).await;
        }
    }

    /// Sends a response whose delivery does not matter.
    pub async fn respond(mut self, head: &[u8], body: Vec<Bytes>) {
        self.send(MessageKind::Response, head, body).await;
    }

    /// Sends a response, and waits until the caller reports whether it was delivered. That can take
    /// any time while the connection works. Otherwise the wait ends 7 s after its last frame.
    pub async fn respond_tracked(mut self, head: &[u8], body: Vec<Bytes>) -> Outcome {
        if let Some(call) = self.server.0.calls.lock().get_mut(&self.call) {
            call.awaits_ack = true;
        }
        self.send(MessageKind::TrackedResponse, head, body).await;
        if !self.has_responded {
            return Outcome::Cancelled;
        }
        let reported = match self.link.while_open(&mut self.reported).await {
            Ok(reported) => reported.ok(),
            Err(_) => {
                let remaining = REPORT_TIMEOUT.saturating_sub(self.link.silence());
                let late = timeout(remaining, &mut self.reported).await;
                late.ok().and_then(Result::ok)
            }
        };
        reported.unwrap_or(Outcome::Unknown)
    }

    async fn send(&mut self, kind: MessageKind, head: &[u8], body: Vec<Bytes>) {
        let link = Arc::clone(&self.link);
        let call = self.call;
        let sending = async { link.prepare(head, body).await?.send(call, kind).await };
        self.has_responded = tokio::select! {
            biased;
            () = self.cancelled() => false,
            sent = sending => sent.is_ok(),
        };
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.server.0.calls.lock().remove(&self.call);
        if !self.has_responded {
            self.link.send(Frame::Abort(self.call));
        }
    }
}
