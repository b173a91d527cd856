//! Serves the connections of other nodes, and passes each call to its route.

use std::collections::HashMap;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt;
use sluice_access_rules::Caller;
use sluice_cluster::Watchdog;
use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use sluice_transport::{AcceptedConnection, Lane, Outcome, Request, Responder};
use sluice_types::{Epoch, Limit, PrincipalName};
use tokio::task::spawn_local;
use tracing::Instrument;

use super::heads::{CallHead, ResponseHead, ServedHead, encode};
use super::routes::{Handler, Returned};
use super::{IncomingCall, PeerRoute, raft};
use crate::LocalNode;
use crate::problem::{Applied, Code, Problem, Relocation};
use crate::span::{begin_call_trace, log_span};

/// The permit of one call on the internal port. It is released on drop.
pub trait CallPermit {
    /// Takes the permit when it is known who makes the call.
    ///
    /// # Errors
    /// The limit that leaves none.
    fn take(&self, principal: Option<&PrincipalName>) -> Result<(), Limit>;

    /// Returns how many more permits the port has left than this principal holds.
    fn free_permits(&self, principal: Option<&PrincipalName>) -> u64;
}

/// The routes of the internal port. Each of its threads has one.
pub struct PeerService<S> {
    pub state: Arc<S>,
    routes: HashMap<(Lane, &'static str), PeerRoute<S>>,
}

/// What the caller of a call gets.
enum CallResponse {
    Served(Returned),
    /// Another node must serve the call. It has the current epoch of the session, if that is known.
    Misdirected(Option<Epoch>),
}

impl CallResponse {
    fn of_error(mut problem: Problem, trace: &TraceSpan) -> Self {
        if let Some(Relocation::Misdirected(epoch)) = problem.relocation {
            return Self::Misdirected(epoch);
        }
        if problem.code.applied() == Applied::NotHere {
            return Self::Misdirected(None);
        }
        problem.log();
        problem.is_logged = true;
        let info = problem.code.info();
        trace.set_text("error.type", info.code);
        if info.status >= 500 {
            trace.fail();
        }
        let returned = Returned::new::<()>(Err(problem));
        Self::Served(returned.expect("the members of an error are JSON"))
    }
}

impl<S: Deref<Target = LocalNode> + 'static> PeerService<S> {
    pub fn new(state: &Arc<S>, routes: impl Iterator<Item = PeerRoute<S>>) -> Rc<Self> {
        Rc::new(Self {
            state: Arc::clone(state),
            routes: routes
                .map(|route| ((route.lane(), route.name), route))
                .collect(),
        })
    }

    /// Serves the calls of a connection that the node's `peer_server` has accepted, on this thread.
    /// After `retire`, only its open calls are completed.
    pub async fn serve<P: CallPermit + 'static>(
        self: Rc<Self>,
        accepted: AcceptedConnection<impl sluice_transport::Stream>,
        new_permit: impl Fn() -> P,
        retire: impl Future<Output = ()>,
    ) {
        let lane = accepted.lane();
        let on_call = |request, responder| {
            match lane {
                Lane::Raft => {
                    let state = Arc::clone(&self.state);
                    spawn_local(async move { raft::serve(&state, request, responder).await })
                }
                Lane::Node | Lane::Clients => {
                    let serving =
                        Rc::clone(&self).serve_call(lane, request, responder, new_permit());
                    // Boxed, because tokio copies the future of a task several times.
                    spawn_local(Box::pin(serving))
                }
            };
        };
        accepted.serve(on_call, retire).await;
    }

    async fn serve_call(
        self: Rc<Self>,
        lane: Lane,
        request: Request,
        mut responder: Responder,
        permit: impl CallPermit,
    ) {
        let received_at = request.received_at;
        let response = tokio::select! {
            // A call that was cancelled on its way is not begun.
            biased;
            () = responder.cancelled() => return,
            response = self.respond(lane, request, &permit) => response,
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

    async fn respond(&self, lane: Lane, request: Request, permit: &dyn CallPermit) -> CallResponse {
        let state = &self.state;
        let (head, route) = match self.read_head(lane, &request.head) {
            Ok(read) => read,
            Err(problem) => return CallResponse::of_error(problem, &TraceSpan::default()),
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
            Some(parent) => begin_call_trace(state, route.name, request_id, parent),
            None => TraceSpan::default(),
        };
        let span = log_span(state, None, route.name, request_id, parent, &trace);
        let serving = async {
            let running = pin!(self.run(route, &head, request, permit));
            let running = AssertUnwindSafe(Watchdog::count_as_progress(running));
            let result = running.catch_unwind().await;
            match result.unwrap_or_else(|panic| Err(Problem::of_panic(&*panic))) {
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

    fn read_head(&self, lane: Lane, json: &[u8]) -> Result<(CallHead, PeerRoute<S>), Problem> {
        let head: CallHead = serde_json::from_slice(json)
            .map_err(|error| Problem::internal(format!("cannot read a call: {error}")))?;
        let Some(route) = self.routes.get(&(lane, &*head.name)).copied() else {
            let detail = format!(
                "The node that must serve this request does not know the call {}: send it again when all nodes run the same version.",
                head.name
            );
            return Err(Problem::new(Code::RouteNotFound, detail));
        };
        Ok((head, route))
    }

    async fn run(
        &self,
        route: PeerRoute<S>,
        head: &CallHead,
        request: Request,
        permit: &dyn CallPermit,
    ) -> Result<Returned, Problem> {
        let call = IncomingCall {
            node: &self.state,
            head,
            body: request.body,
            entry_node: request.sender,
            received_at: request.received_at,
            when_busy: route.when_busy,
            permit,
        };
        match route.handler {
            Handler::Call(serve) => serve(call, self.identify(route, head)?).await,
            Handler::Query(serve) => serve(&self.state, call).await,
        }
    }

    /// Returns the caller that the entry node has authenticated, with the rights of this node's rules.
    fn identify(&self, route: PeerRoute<S>, head: &CallHead) -> Result<Caller, Problem> {
        let caller = self.state.access.identify_forwarded(head.sender.clone())?;
        if !caller.has_kafka_login() {
            return Ok(caller);
        }
        // A queue runs as the node's own Kafka user, so most commands need no login, and 0.6.0 sends none.
        if route.is_command && head.sealed_login.is_none() {
            return Ok(caller.without_kafka_credentials());
        }
        self.receive_login(&caller, head)?;
        Ok(caller)
    }

    /// Takes the Kafka login that a call has brought. Without it, the call must not get the clients that
    /// earlier calls have opened.
    fn receive_login(&self, caller: &Caller, head: &CallHead) -> Result<(), Problem> {
        let logins = self.state.access.logins.as_ref();
        let sent = caller.kafka_user().zip(head.sealed_login.as_deref());
        if let Some((logins, (user, sealed))) = logins.zip(sent)
            && logins.receive(user, sealed)
        {
            return Ok(());
        }
        let detail = "The node that must serve this request cannot read its Kafka login: try again. If this lasts, compare cluster.secret on the nodes.";
        Err(Problem::new(Code::KafkaUserUnavailable, detail))
    }
}

async fn misdirect(responder: Responder, epoch: Option<Epoch>) {
    let head = encode(&ResponseHead::Misdirected(epoch));
    responder.respond(&head, Vec::new()).await;
}
