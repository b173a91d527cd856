//! Serves the connections of other nodes, and passes each call to the handler of its route.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use sluice_access_rules::Caller;
use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use sluice_transport::{AcceptedConnection, Lane, Outcome, Request, Responder};
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tokio_util::either::Either;
use tracing::Instrument;

use super::heads::{CallHead, encode};
use super::raft;
use crate::api_definition::{ApiDefinition, Dialect};
use crate::connection::usage::{ConnectionUse, RequestPermit};
use crate::connection::{Connection, Stream};
use crate::error::{Applied, Code, Problem};
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::request::span::{RequestLabels, note_outcome};
use crate::route::{Route, RouteAccess, Served};
use crate::service::{catch_panic, problem_reply};
use crate::state::AppState;
use crate::tls::ClientCertificate;

const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The routes of the internal port. Each of its threads has one.
pub struct PeerService {
    state: Arc<AppState>,
    /// By their path templates.
    routes: HashMap<&'static str, Vec<PeerRoute>>,
}

#[derive(Clone, Copy)]
struct PeerRoute {
    route: &'static Route,
    dialect: &'static Dialect,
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
    pub fn new(
        state: &Arc<AppState>,
        apis: impl Iterator<Item = &'static ApiDefinition>,
    ) -> Rc<Self> {
        let mut routes: HashMap<_, Vec<_>> = HashMap::new();
        for api in apis {
            let dialect = api.dialect;
            for &route in api
                .routes
                .iter()
                .filter(|route| route.served == Served::AtOwner)
            {
                let of_path = routes.entry(route.path).or_default();
                of_path.push(PeerRoute { route, dialect });
            }
        }
        Rc::new(Self {
            state: Arc::clone(state),
            routes,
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
        let retire = async {
            tokio::select! {
                () = stopping => {}
                () = self.wait_until_outdated(certificate) => {}
            }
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
        let mut reply = tokio::select! {
            // A call that was cancelled on its way is not begun.
            biased;
            () = responder.cancelled() => return,
            reply = self.respond(request, &permit) => reply,
        };
        if !reply.may_send() {
            // Another node owns the session by now.
            reply = Reply::misdirected(None);
        }
        let head = encode(&reply.peer_head(received_at.elapsed()));
        let body = reply.take_body();
        if !reply.needs_ack() {
            responder.respond(&head, body).await;
        } else if responder.respond_tracked(&head, body).await == Outcome::Delivered {
            reply.ack();
        }
    }

    async fn respond(&self, request: Request, permit: &RequestPermit) -> Reply {
        let state = &self.state;
        let (head, found) = match self.read_head(&request.head) {
            Ok(read) => read,
            Err(problem) => return *problem_reply(problem, &Dialect::SLUICE),
        };
        if let Some(report) = &head.reported_ip {
            state.peers.resolver.note_report(report);
        }
        if head.receiver != state.identity.node().incarnation {
            // The caller's copy of the registry is out of date.
            return Reply::misdirected(None);
        }
        let traceparent = head.traceparent.as_deref().map(str::as_bytes);
        let labels = RequestLabels {
            method: &found.route.method,
            path: found.route.path,
            request_id: head.request_id.as_deref().unwrap_or_default(),
            parent: traceparent.and_then(TraceContext::parse),
        };
        // The entry node has decided whether the request is traced.
        let trace = match labels.parent {
            Some(_) => labels.begin_trace(state, found.route),
            None => TraceSpan::default(),
        };
        let span = labels.log_span(state, found.route.path, &trace);
        // Pinned here, because a future that is passed on by value is copied.
        let handling = pin!(async {
            match self.run_handler(found, head, request, permit).await {
                Err(problem) if problem.code.applied() == Applied::NotHere => {
                    Ok(Reply::misdirected(None))
                }
                handled => handled.map_err(|problem| problem_reply(problem, found.dialect)),
            }
        });
        let handled = trace.scope(catch_panic(handling, found.dialect));
        let reply = handled.instrument(span).await;
        let reply = reply.unwrap_or_else(|refused| *refused);
        note_outcome(&trace, &reply);
        reply
    }

    fn read_head(&self, json: &[u8]) -> Result<(CallHead, PeerRoute), Problem> {
        let head: CallHead = serde_json::from_slice(json)
            .map_err(|error| Problem::internal(format!("cannot read a call: {error}")))?;
        let mut of_path = self.routes.get(&*head.route).into_iter().flatten();
        let Some(found) = of_path.find(|known| known.route.method == *head.method) else {
            let detail = format!(
                "The node that must serve this request does not know {} {}: send it again when all nodes run the same version.",
                head.method, head.route
            );
            return Err(Problem::new(Code::RouteNotFound, detail));
        };
        Ok((head, *found))
    }

    async fn run_handler(
        &self,
        PeerRoute { route, dialect }: PeerRoute,
        mut head: CallHead,
        request: Request,
        permit: &RequestPermit,
    ) -> Result<Reply, Problem> {
        let caller = match route.access {
            RouteAccess::Public => Caller::UNRESTRICTED,
            _ => self.state.access.identify_forwarded(head.sender.take())?,
        };
        let state = Arc::clone(&self.state);
        let mut context = RequestContext::of_call(state, route, head, request, caller);
        context.dialect = dialect;
        context.permit = permit.take(context.caller().sharing_principal());
        (route.handler)(context).await
    }
}
