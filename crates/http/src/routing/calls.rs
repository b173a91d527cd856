//! Connects requests with the typed calls of [`sluice_cluster::operations`].
//!
//! A call of another node names the route with the [path](PeerCall::PATH) of its type, and has its
//! arguments as JSON. It has the same limits, logs and traces as a client's request.

use actix_web::http::Method;
use sluice_access_rules::RequiredRights;
use sluice_admission::NotIdentified;
use sluice_admission::audit::AuditedAction;
use sluice_cluster::group_move::{GroupMover, MoveError};
use sluice_cluster::operations::{
    Applied, AtOwner, Call, CallError, CodedError, Effect, Operations, OperatorSeek, PeerCall,
    Poll, PollOptions, PollSummary, Polled, QueueCommand, RequestStep, ask_living_nodes,
};
use sluice_cluster::ownership;
use sluice_raft::Node;
use sluice_types::{GroupId, NodeName};

use super::at_owner::conclude;
use crate::error::{Code, Problem, kafka_timeout};
use crate::overload::Work;
use crate::peer::PeerClient;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::route::{Activity, Handler, ResponseType, Route, RouteAccess, Served, WhenBusy};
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
    pub fn group_mover<'a>(&'a self, group: &'a GroupId) -> GroupMover<'a, PeerClient> {
        GroupMover {
            group,
            call: self.call(),
            admin: self.admin(),
            operations: self.state().operations(),
            registry: self.state().monitor.registry(),
            identity: &self.state().identity,
            late_commit_window: self.state().config.admin.late_commit_window,
        }
    }

    /// Serves [`Operations::poll`] for this request, and records it for operators.
    ///
    /// # Errors
    /// Those of [`Operations::poll`].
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
        let state = self.state();
        let deadline = self.times().step_deadline(step).instant();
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
        when_busy: WhenBusy::Serve,
        response_type: ResponseType::Other,
        errors: &[],
        handler,
        served: Served::AtOwner,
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

/// # Errors
/// If the arguments cannot be read, or the result cannot be serialized.
pub async fn serve_query<Q: PeerCall>(
    mut request: RequestContext,
    respond: fn(&AppState, &Q) -> Q::Response,
) -> Result<Reply, Problem> {
    let query = request.read_arguments().await?;
    Reply::returning(&respond(request.state(), &query))
}

/// Returns the route that serves a command for the owner of a queue. Like all acknowledgements, it
/// needs no permit.
pub const fn queue_route<C: QueueCommand>() -> Route {
    let mut route = peer_route(C::PATH, RouteAccess::Public, |request| {
        Box::pin(serve_queue_command::<C>(request))
    });
    route.when_busy = WhenBusy::Acknowledge;
    route
}

async fn serve_queue_command<C: QueueCommand>(
    mut request: RequestContext,
) -> Result<Reply, Problem> {
    let command: AtOwner<C> = request.read_arguments().await?;
    match request
        .state()
        .operations()
        .serve_command(request.call(), command)
        .await
    {
        Err(CallError::Session(ownership::Error::Misdirected { epoch })) => {
            Ok(Reply::misdirected(epoch))
        }
        output => Reply::returning(&output?),
    }
}

/// The route for the seeks of operators that other nodes forward.
pub static SEEK_ROUTE: Route = peer_route(OperatorSeek::PATH, RouteAccess::Principals, |request| {
    Box::pin(serve_seek(request))
});

async fn serve_seek(mut request: RequestContext) -> Result<Reply, Problem> {
    let seek: OperatorSeek = request.read_arguments().await?;
    let operations = request.state().operations();
    let call = request.call();
    match operations.seek(&call, &seek).await {
        Err(CallError::Session(ownership::Error::Misdirected { epoch })) => {
            Ok(Reply::misdirected(epoch))
        }
        moved => Reply::returning(&moved?),
    }
}

/// Returns the route that serves the polls with these options that other nodes forward.
pub const fn poll_route<O: PollOptions + 'static>() -> Route {
    let mut route = peer_route(O::PATH, RouteAccess::Principals, |request| {
        Box::pin(serve_poll::<O>(request))
    });
    route.when_busy = WhenBusy::Refuse(Activity::Poll);
    route
}

async fn serve_poll<O: PollOptions>(mut request: RequestContext) -> Result<Reply, Problem> {
    let poll: Poll<O> = request.read_arguments().await?;
    request.set_consumer_id(poll.id.clone());
    request.set_time_limit(poll.time_limit());
    request
        .take_turn(Work::Continued, &RequiredRights::default())
        .await?;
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

impl MoveError for Problem {
    fn group_has_members(detail: String) -> Self {
        Self::new(Code::GroupHasMembers, detail)
    }

    fn applied(&self) -> Applied {
        self.code.applied()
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
