//! Connects requests with the typed calls of [`sluice_cluster::operations`].
//!
//! A call of another node is `POST` to the [path](PeerCall::PATH) of its type, with its arguments
//! as JSON. It is served like a forwarded request, with the same limits, logs and traces.

use actix_web::http::Method;
use sluice_auth::NotIdentified;
use sluice_auth::audit::AuditedAction;
use sluice_cluster::operations::{
    Call, CallError, CodedError, Effect, FinishPart, Operations, OperatorSeek, PeerCall, Poll,
    PollOptions, PollSummary, Polled, RequestStep, ask_living_nodes,
};
use sluice_cluster::ownership;
use sluice_raft::Node;
use sluice_types::NodeName;

use super::at_owner::conclude;
use crate::error::{Code, Problem, kafka_timeout};
use crate::peer::PeerClient;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::route::{Handler, ResponseType, Route, RouteAccess};
use crate::state::AppState;

impl AppState {
    pub fn operations(&self) -> Operations<'_, PeerClient> {
        Operations {
            ownership: &self.ownership,
            queues: &self.queues,
            peers: &self.peers,
        }
    }
}

impl RequestContext {
    /// Serves [`Operations::poll`] for this request, and records it for operators.
    pub async fn poll<O: PollOptions>(
        &self,
        mut call: Call<'_>,
        poll: &Poll<O>,
    ) -> Result<Option<(Reply, PollSummary)>, Problem> {
        let polled = self.state().operations().poll(&mut call, poll).await;
        let (reply, summary) = self.conclude_poll(&call, O::PATH, polled)?;
        Ok(summary.map(|summary| (reply, summary)))
    }

    fn conclude_poll(
        &self,
        call: &Call<'_>,
        path: &str,
        polled: Result<Option<Polled>, CallError>,
    ) -> Result<(Reply, Option<PollSummary>), Problem> {
        let (result, summary) = match polled.map(|polled| polled.map(Reply::from_polled)) {
            Ok(Some((reply, summary))) => (Ok(reply), Some(summary)),
            Ok(None) => (Reply::json(&()), None),
            Err(error) => (Err(error.into()), None),
        };
        Ok((conclude(self, &call.routed, path, result)?, summary))
    }

    /// Sends a query to these nodes, as [`ask_living_nodes`] does. On this node, `respond` serves
    /// it.
    pub async fn ask_nodes<Q: PeerCall>(
        &self,
        nodes: &[Node],
        query: &Q,
        respond: fn(&AppState, &Q) -> Q::Response,
        step: RequestStep,
    ) -> Vec<(NodeName, Option<Q::Response>)> {
        let (state, deadline) = (self.state(), self.times().step_deadline(step).instant());
        let own = || respond(state, query);
        ask_living_nodes(&state.peers, &state.identity, nodes, query, own, deadline).await
    }
}

/// Returns a route that only other nodes use. `access` is `Public` if they do so on their own
/// behalf.
pub const fn peer_route(path: &'static str, access: RouteAccess, handler: Handler) -> Route {
    Route {
        method: Method::POST,
        path,
        access,
        // Only the entry node retries and audits a request.
        effect: Effect::Read,
        audit: AuditedAction::View,
        response_type: ResponseType::Other,
        errors: &[],
        handler,
        is_forwarded: true,
        describe: None,
    }
}

/// Returns the route that serves a query of other nodes with a function.
#[macro_export]
macro_rules! query_route {
    ($query:ty, $respond:expr) => {
        &$crate::routing::peer_route(
            <$query as sluice_cluster::operations::PeerCall>::PATH,
            $crate::route::RouteAccess::Public,
            |request| Box::pin($crate::routing::serve_query::<$query>(request, $respond)),
        )
    };
}

pub async fn serve_query<Q: PeerCall>(
    mut request: RequestContext,
    respond: fn(&AppState, &Q) -> Q::Response,
) -> Result<Reply, Problem> {
    let query = request.read_arguments().await?;
    Reply::returning(&respond(request.state(), &query))
}

/// Serves receipts that other nodes forward. Like all acknowledgements, they need no place.
pub static FINISH_ROUTE: Route = peer_route(FinishPart::PATH, RouteAccess::Principals, |request| {
    Box::pin(serve_finish(request))
});

async fn serve_finish(mut request: RequestContext) -> Result<Reply, Problem> {
    let part: FinishPart = request.read_arguments().await?;
    let (operations, call) = (request.state().operations(), request.call());
    Reply::returning(&operations.finish_forwarded(&call, &part).await?)
}

/// Serves the seeks of operators that other nodes forward.
pub static SEEK_ROUTE: Route = peer_route(OperatorSeek::PATH, RouteAccess::Principals, |request| {
    Box::pin(serve_seek(request))
});

async fn serve_seek(mut request: RequestContext) -> Result<Reply, Problem> {
    let seek: OperatorSeek = request.read_arguments().await?;
    let (operations, call) = (request.state().operations(), request.call());
    match operations.seek(&call, &seek).await {
        Err(CallError::Session(ownership::Error::Misdirected { epoch })) => {
            Ok(Reply::misdirected(epoch))
        }
        moved => Reply::returning(&moved?),
    }
}

/// Returns the route that serves the polls with these options that other nodes forward.
pub const fn poll_route<O: PollOptions + 'static>() -> Route {
    peer_route(O::PATH, RouteAccess::Principals, |request| {
        Box::pin(serve_poll::<O>(request))
    })
}

async fn serve_poll<O: PollOptions>(mut request: RequestContext) -> Result<Reply, Problem> {
    let poll: Poll<O> = request.read_arguments().await?;
    request.set_consumer_id(poll.id.clone());
    request.check_place()?;
    let mut call = request.call();
    let polled = request.state().operations().poll(&mut call, &poll).await;
    if let Err(CallError::Session(ownership::Error::Misdirected { epoch })) = polled {
        return Ok(Reply::misdirected(epoch));
    }
    let (reply, summary) = request.conclude_poll(&call, O::PATH, polled)?;
    reply.with_return_value(&summary)
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Session(error) => error.into(),
            CallError::Queue(error) => error.into(),
            CallError::AccessDenied(denied) => denied.into(),
            CallError::UnknownCaller => NotIdentified::NoCredential.into(),
            CallError::TimedOut => kafka_timeout(),
            CallError::OutcomeUnknown => Self::new(
                Code::OutcomeUnknown,
                "The deadline passed before the outcome was known: the request may or may not have been applied. Send it again, or check.",
            ),
            CallError::Coded(error) => Self {
                extensions: error.members,
                is_logged: error.is_logged,
                ..Self::new(
                    Code::from_name(error.code).unwrap_or(Code::Internal),
                    error.detail,
                )
            },
        }
    }
}

impl From<Problem> for CodedError {
    fn from(problem: Problem) -> Self {
        Self {
            code: problem.code.info().code,
            detail: problem.detail.into_owned(),
            members: problem.extensions,
            is_logged: problem.is_logged,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use actix_web::{App, HttpServer, web};
    use sluice_access::Caller;
    use sluice_cluster::queues::Receipt;
    use sluice_queues::Action::Acknowledge;
    use sluice_queues::Outcome::{Confirmed, Expired, NotConfirmed};

    use super::*;
    use crate::api_definition::Dialect;
    use crate::peer::PendingAcks;

    #[actix_web::test]
    async fn a_message_of_a_dead_node_is_expired_only_if_its_process_has_ended() {
        let state = AppState::for_tests();
        let [frozen, killed] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        for (name, listener) in [("frozen", &frozen), ("killed", &killed)] {
            let address = listener.local_addr().unwrap().to_string();
            state.queues.add_dead_node(name, &address).await;
        }
        drop(killed);
        let (operations, queue) = (state.operations(), "jobs".parse().unwrap());
        let results = async |nodes: &[&str]| {
            let receipts: Vec<_> = nodes.iter().copied().map(Receipt::for_tests).collect();
            let call = Call::new(Caller::UNRESTRICTED, None);
            let end = call.times.work_deadline;
            let finishing = operations.finish(&call, &queue, &receipts, &Acknowledge, end);
            finishing.await.unwrap()
        };
        // The system accepts connections for a frozen process, but nobody responds.
        let while_frozen = results(&["frozen", "killed", "removed"]).await;
        assert_eq!(while_frozen, [NotConfirmed, Expired, Expired]);

        let confirm = || async {
            let reply = Reply::returning(&[Confirmed]).unwrap();
            reply.into_peer_response(&PendingAcks::new())
        };
        let app = move || App::new().default_service(web::to(confirm));
        let server = HttpServer::new(app).workers(1).listen(frozen);
        tokio::spawn(server.unwrap().run());
        assert_eq!(results(&["frozen"]).await, [Confirmed]);
    }

    #[actix_web::test]
    async fn the_operations_of_a_queue_check_the_rights_of_their_caller() {
        let state = AppState::for_tests();
        let (operations, queue) = (state.operations(), "jobs".parse().unwrap());
        let call = Call::new(Caller::for_tests("shop", "read = [\"*\"]"), None);
        let (receipts, end) = ([Receipt::for_tests("other")], call.times.work_deadline);
        let finishing = operations.finish(&call, &queue, &receipts, &Acknowledge, end);
        assert!(finishing.await.is_err());
        let receive = sluice_cluster::operations::Receive {
            topics: None,
            max_messages: 1,
            max_retries: None,
            wait: Default::default(),
            visibility: Default::default(),
        };
        let received = operations.receive(&call, &queue, &receive).await;
        assert!(matches!(received, Err(CallError::AccessDenied(_))));
    }

    #[test]
    fn an_error_of_another_node_reaches_the_client_unchanged() {
        let sent = Problem::new(Code::OffsetOutOfRange, "Seek.").with("partition", 3);
        let returned = Reply::problem(&sent, &Dialect::SLUICE).into_returned::<()>();
        let received = CallError::Coded(returned.unwrap_err().into());
        let received = Problem::from(received);
        assert_eq!(received.body(), sent.body());
        assert!(received.is_logged);
    }
}
