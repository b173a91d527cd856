//! Serves the connections of other nodes, and passes each call to its route.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use sluice_access_rules::Caller;
use sluice_cluster::Watchdog;
use sluice_cluster::operations::CallError;
use sluice_cluster::sessions::Error::Misdirected;
use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use sluice_transport::{AcceptedConnection, Lane, Outcome, Request, Responder};
use sluice_types::Epoch;
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tokio_util::either::Either;
use tracing::Instrument;

use super::heads::{CallHead, ResponseHead, ServedHead, encode};
use super::routes::Returned;
use super::{IncomingCall, PeerRoute, raft};
use crate::connection::usage::{ConnectionUse, RequestPermit};
use crate::connection::{Connection, Stream};
use crate::error::{Applied, Code, Problem};
use crate::request::span::{begin_call_trace, log_span};
use crate::service::{log_problem, panic_problem};
use crate::state::AppState;
use crate::tls::ClientCertificate;

const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The routes of the internal port. Each of its threads has one.
pub struct PeerService {
    state: Arc<AppState>,
    routes: HashMap<&'static str, PeerRoute>,
}

/// What the caller of a call gets.
enum CallResponse {
    Served(Returned),
    /// Another node must serve the call. It has the current epoch of the session, if that is known.
    Misdirected(Option<Epoch>),
}

impl CallResponse {
    fn of_error(error: CallError, trace: &TraceSpan) -> Self {
        if let CallError::Session(Misdirected { epoch }) = error {
            return Self::Misdirected(epoch);
        }
        let mut problem = Problem::from(error);
        if problem.code.applied() == Applied::NotHere {
            return Self::Misdirected(None);
        }
        log_problem(&problem);
        problem.is_logged = true;
        let info = problem.code.info();
        trace.set_text("error.type", info.code);
        if info.status >= 500 {
            trace.fail();
        }
        let returned = Returned::new::<()>(Err(problem.into()));
        Self::Served(returned.expect("the members of an error are JSON"))
    }
}

/// An authenticated connection from another node, which any thread can serve.
pub struct PeerConnection {
    accepted: AcceptedConnection<Stream>,
    usage: Option<ConnectionUse>,
    certificate: Option<ClientCertificate>,
}

impl PeerConnection {
    pub fn carries_raft(&self) -> bool {
        self.accepted.lane() == Lane::Raft
    }

    /// Registers the socket with this thread's runtime. Otherwise each read would also wake the thread
    /// that has accepted it.
    ///
    /// # Errors
    /// If the process has no open file to spare. The connection still works then.
    pub fn move_to_current_thread(&mut self) -> io::Result<()> {
        let socket = match self.accepted.stream_mut() {
            Either::Left(plain) => plain,
            Either::Right(tls) => tls.get_mut().0,
        };
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}

impl PeerService {
    pub fn new(state: &Arc<AppState>, routes: impl Iterator<Item = PeerRoute>) -> Rc<Self> {
        Rc::new(Self {
            state: Arc::clone(state),
            routes: routes.map(|route| (route.name, route)).collect(),
        })
    }

    /// Authenticates a connection. Returns `None` if it is not from a node of this cluster.
    pub async fn accept(&self, connection: Connection) -> Option<PeerConnection> {
        let usage = connection.usage.clone();
        let certificate = connection.client_certificate();
        let accepting = self.state.peer_server.accept(connection.into_stream());
        let accepted = accepting.await?;
        if let Some(usage) = &usage {
            usage.set_multiplexed();
        }
        Some(PeerConnection {
            accepted,
            usage,
            certificate,
        })
    }

    /// Serves the calls of a connection on this thread until it ends. After `stopping`, only its open
    /// calls are completed.
    pub async fn serve(
        self: Rc<Self>,
        connection: PeerConnection,
        stopping: impl Future<Output = ()>,
    ) {
        let PeerConnection {
            accepted,
            usage,
            certificate,
        } = connection;
        let retire = async {
            tokio::select! {
                () = stopping => {}
                () = self.wait_until_outdated(certificate) => {}
            }
        };
        Rc::clone(&self).serve_stream(accepted, usage, retire).await;
    }

    /// Like [`serve`](Self::serve), for any stream that the node's `peer_server` has accepted.
    /// `usage` has the permits for its calls.
    pub async fn serve_stream(
        self: Rc<Self>,
        accepted: AcceptedConnection<impl sluice_transport::Stream>,
        usage: Option<ConnectionUse>,
        retire: impl Future<Output = ()>,
    ) {
        let lane = accepted.lane();
        let on_call = |request, responder| {
            match lane {
                Lane::Raft => spawn_local(raft::serve(Arc::clone(&self.state), request, responder)),
                Lane::Node | Lane::Clients => {
                    let serving = Rc::clone(&self).serve_call(request, responder, usage.clone());
                    // Boxed, because tokio copies the future of a task several times.
                    spawn_local(Box::pin(serving))
                }
            };
        };
        accepted.serve(on_call, retire).await;
    }

    /// Waits until the certificate of a connection must be checked again, on a new one.
    async fn wait_until_outdated(&self, certificate: Option<ClientCertificate>) {
        let Some(certificate) = certificate else {
            return pending().await;
        };
        loop {
            sleep(CERTIFICATE_CHECK_INTERVAL).await;
            if certificate.is_outdated(self.state.clock.now()) {
                return;
            }
        }
    }

    async fn serve_call(
        self: Rc<Self>,
        request: Request,
        mut responder: Responder,
        usage: Option<ConnectionUse>,
    ) {
        let received_at = request.received_at;
        let permit = RequestPermit::new(usage);
        let response = tokio::select! {
            // A call that was cancelled on its way is not begun.
            biased;
            () = responder.cancelled() => return,
            response = self.respond(request, &permit) => response,
        };
        let Returned { result, payload } = match response {
            CallResponse::Served(returned) if returned.payload.may_send() => returned,
            // Another node owns the session by now.
            CallResponse::Served(_) => return misdirect(responder, None).await,
            CallResponse::Misdirected(epoch) => return misdirect(responder, epoch).await,
        };
        let head = encode(&ResponseHead::Served(ServedHead {
            result_bytes: result.len(),
            served_micros: u64::try_from(received_at.elapsed().as_micros()).unwrap_or(u64::MAX),
        }));
        let mut body = payload.json;
        body.insert(0, result.into());
        let Some(ack) = payload.ack else {
            return responder.respond(&head, body).await;
        };
        match responder.respond_tracked(&head, body).await {
            Outcome::Delivered => ack.ack(),
            Outcome::Cancelled => ack.cancel(),
            Outcome::Unknown => drop(ack),
        }
    }

    async fn respond(&self, request: Request, permit: &RequestPermit) -> CallResponse {
        let state = &self.state;
        let (head, route) = match self.read_head(&request.head) {
            Ok(read) => read,
            Err(problem) => return CallResponse::of_error(problem.into(), &TraceSpan::default()),
        };
        if let Some(report) = &head.reported_ip {
            state.peers.resolver.note_report(report);
        }
        if head.receiver != state.identity.node().incarnation {
            // The caller's copy of the registry is out of date.
            return CallResponse::Misdirected(None);
        }
        let request_id = head.request_id.as_deref().unwrap_or_default();
        let traceparent = head.traceparent.as_deref().map(str::as_bytes);
        let parent = traceparent.and_then(TraceContext::parse);
        // The entry node has decided whether the request is traced.
        let trace = match parent {
            Some(parent) if route.checks_caller => {
                begin_call_trace(state, route.name, request_id, parent)
            }
            _ => TraceSpan::default(),
        };
        let span = log_span(state, None, route.name, request_id, parent, &trace);
        let serving = async {
            let running = pin!(self.run(route, &head, request, permit));
            let running = AssertUnwindSafe(Watchdog::count_as_progress(running));
            let result = running.catch_unwind().await;
            match result.unwrap_or_else(|panic| Err(panic_problem(&*panic).into())) {
                Ok(returned) => {
                    if let Some(records) = returned.payload.record_count {
                        trace.set_integer("sluice.records", records as u64);
                    }
                    CallResponse::Served(returned)
                }
                Err(error) => CallResponse::of_error(error, &trace),
            }
        };
        trace.scope(serving).instrument(span).await
    }

    fn read_head(&self, json: &[u8]) -> Result<(CallHead, PeerRoute), Problem> {
        let head: CallHead = serde_json::from_slice(json)
            .map_err(|error| Problem::internal(format!("cannot read a call: {error}")))?;
        let Some(route) = self.routes.get(&*head.name) else {
            let detail = format!(
                "The node that must serve this request does not know the call {}: send it again when all nodes run the same version.",
                head.name
            );
            return Err(Problem::new(Code::RouteNotFound, detail));
        };
        Ok((head, *route))
    }

    async fn run(
        &self,
        route: PeerRoute,
        head: &CallHead,
        request: Request,
        permit: &RequestPermit,
    ) -> Result<Returned, CallError> {
        let caller = if route.checks_caller {
            let identified = self.state.access.identify_forwarded(head.sender.clone());
            identified.map_err(Problem::from)?
        } else {
            Caller::UNRESTRICTED
        };
        let call = IncomingCall {
            state: &self.state,
            head,
            body: request.body,
            entry_node: request.sender,
            received_at: request.received_at,
            caller,
            when_busy: route.when_busy,
            permit,
        };
        (route.serve)(call).await
    }
}

async fn misdirect(responder: Responder, epoch: Option<Epoch>) {
    let head = encode(&ResponseHead::Misdirected(epoch));
    responder.respond(&head, Vec::new()).await;
}
