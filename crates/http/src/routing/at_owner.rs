//! Serves a request that only one node can serve. If that is another node, the same handler
//! serves it there.
//!
//! Routing a subscribe or a `POST /consume` creates the session if it does not exist, because the
//! owner is known only when the registry has accepted the session.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_actors::SessionError;
use sluice_cluster::operations::{
    Attempt, CallError, Effect, PeerError, PeerResponse, RoutedOperation, TargetGone, route,
};
use sluice_cluster::ownership::{self, RoutedRequest, ServedBy, SessionLeft};
use sluice_types::ConsumerId;

use super::dispatch::admit;
use super::{Input, parse};
use crate::error::{Code, Problem};
use crate::peer::OutgoingCall;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::route::Served;

/// The input of a request that only one node can serve. It finds its target, such as a session.
///
/// It travels to that node as JSON, and the two nodes can run different releases. Read "Change a
/// message" in `docs/internals/transport.md` before you change it, or a type in it.
pub trait RoutedInput: Input + Serialize + DeserializeOwned {
    /// The object that the handler needs on the serving node, for example the running
    /// session.
    type Target;

    /// Whether the target's node is only preferred, so that the request does not wait for one that
    /// is alive but cannot be reached from here.
    const ANY_NODE_CAN_SERVE: bool = false;

    /// Finds the target, or returns the error [`OnOtherNode`](ownership::Error::OnOtherNode).
    async fn find_target(
        &self,
        request: &mut RequestContext,
    ) -> Result<Self::Target, ownership::Error>;

    /// Returns the response if there is no target for the request.
    fn respond_without_target(
        &self,
        error: ownership::Error,
        _request: &RequestContext,
    ) -> Result<Reply, Problem> {
        Err(error.into())
    }
}

/// Why the handler of a request returns no response.
#[derive(Debug)]
pub enum HandlerError {
    /// The client gets this error.
    Problem(Problem),
    /// This node no longer serves the session. It must be found again.
    SessionLeft(SessionLeft),
    /// The queue has stopped running here. It must be found again.
    QueueClosed,
}

impl From<Problem> for HandlerError {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<ownership::Error> for HandlerError {
    fn from(error: ownership::Error) -> Self {
        Self::Problem(error.into())
    }
}

impl From<sluice_kafka::Error> for HandlerError {
    fn from(error: sluice_kafka::Error) -> Self {
        SessionError::from(error).into()
    }
}

impl From<SessionError> for HandlerError {
    fn from(error: SessionError) -> Self {
        match SessionLeft::from_error(&error) {
            Some(how) => Self::SessionLeft(how),
            None => Self::Problem(error.into()),
        }
    }
}

/// Serves a request that only one node can serve. If that is not this node, forwards it.
///
/// # Errors
/// If the request is refused, no node serves it in time, or its handler fails.
pub async fn serve_at_owner<I: RoutedInput>(
    mut request: RequestContext,
    handler: impl AsyncFn(&RequestContext, &I, &I::Target) -> Result<Reply, HandlerError>,
) -> Result<Reply, Problem> {
    debug_assert_eq!(request.route.served, Served::AtOwner);
    let input = if request.routed().is_forwarded() {
        request.take_turn_to_parse().await?;
        let arguments = request.read_arguments().await?;
        admit(&mut request, arguments).await?
    } else {
        parse::<I>(&mut request).await?
    };
    let state = Arc::clone(request.state());
    let effect = request.effect();
    let times = *request.times();
    let operation = WholeRequest {
        request: &mut request,
        input: &input,
        handler,
    };
    let result = match route(&state.ownership, effect, times, operation).await {
        Ok(result) => result,
        Err(CallError::Session(ownership::Error::Misdirected { epoch })) => {
            return Ok(Reply::misdirected(epoch));
        }
        Err(CallError::Session(error)) => input.respond_without_target(error, &request),
        Err(error) => Err(error.into()),
    };
    request.leave_window(&result);
    conclude(&request, request.routed(), request.route.path, result)
}

struct WholeRequest<'a, I, H> {
    request: &'a mut RequestContext,
    input: &'a I,
    handler: H,
}

impl<I: RoutedInput, H> RoutedOperation for WholeRequest<'_, I, H>
where
    H: AsyncFn(&RequestContext, &I, &I::Target) -> Result<Reply, HandlerError>,
{
    type Target = I::Target;
    type Output = Result<Reply, Problem>;

    fn routed(&mut self) -> &mut RoutedRequest {
        self.request.routed_mut()
    }

    fn consumer_id(&self) -> Option<ConsumerId> {
        self.request.consumer_id()
    }

    async fn find_target(&mut self) -> Result<I::Target, ownership::Error> {
        let found = self.input.find_target(self.request).await;
        // At the end of the request, the session may be deleted.
        let state = self.request.state();
        let details = &self.request.details;
        details.add(|details| details.look_up_session(state));
        found
    }

    async fn run(&self, target: &I::Target) -> Result<Self::Output, TargetGone> {
        match (self.handler)(self.request, self.input, target).await {
            Ok(reply) => Ok(Ok(reply)),
            Err(HandlerError::Problem(problem)) => Ok(Err(problem)),
            Err(HandlerError::SessionLeft(how)) => Err(TargetGone::SessionLeft(how)),
            Err(HandlerError::QueueClosed) => Err(TargetGone::QueueClosed),
        }
    }

    fn may_send(result: &Self::Output) -> bool {
        result.iter().all(Reply::may_send)
    }

    async fn send(
        &self,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Self::Output>, PeerError> {
        let request = &*self.request;
        let call = self.request.call();
        let mut body = OutgoingCall::encode_arguments(self.input)?;
        body.extend(request.attachment().cloned());
        let outgoing = OutgoingCall {
            method: request.route.method.as_str(),
            route: request.route.path,
            input: Some(request.input_head()),
            body,
            avoids_silent_node: I::ANY_NODE_CAN_SERVE,
        };
        let sending = request.state().peers.send(&call, outgoing, attempt);
        let response = sending.await?;
        Ok(response.map(Ok))
    }
}

/// Records which node has served a request, and returns the response for the client. That is the
/// result of the last attempt. But if this attempt has not applied the request, and an earlier one
/// may have, the client is told that. The last segment of `path` names the request for operators.
pub(super) fn conclude(
    request: &RequestContext,
    routed: &RoutedRequest,
    path: &str,
    result: Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    let (code, records) = match &result {
        Ok(reply) => (reply.code, reply.record_count.unwrap_or(0)),
        Err(problem) => (Some(problem.code), 0),
    };
    match &routed.served_by {
        Some(ServedBy::ThisNode) => count_response(request, path, code.map_or(Ok(records), Err)),
        Some(ServedBy::OtherNode(node)) => {
            let details = &request.details;
            details.add(|details| details.served_by = Some(node.clone()));
        }
        None => {}
    }
    match code.filter(|_| routed.may_be_applied) {
        Some(Code::ConsumerNotFound) if request.effect() == Effect::Delete => {
            Ok(Reply::no_content())
        }
        Some(code) if code.applied().is_temporary_refusal() => {
            Err(CallError::OutcomeUnknown.into())
        }
        _ => result.map_err(|problem| explain_end(request, problem)),
    }
}

/// Tells the monitor what a session of this node has responded.
fn count_response(request: &RequestContext, path: &str, outcome: Result<u64, Code>) {
    let name = path.rsplit('/').next().filter(|it| !it.starts_with('{'));
    if let Some((id, name)) = request.consumer_id().zip(name) {
        let state = request.state();
        let outcome = outcome.map_err(|code| code.info().code);
        let address = request.client_address();
        let now = state.clock.now();
        let clients = state.monitor.clients();
        clients.count(id, address, name, outcome, now);
    }
}

/// Adds to `consumer_not_found` why the session has ended, if it was the caller's own.
fn explain_end(request: &RequestContext, mut problem: Problem) -> Problem {
    let id = request.consumer_id();
    let id = id.filter(|id| problem.code == Code::ConsumerNotFound && !id.is_shared());
    let last = id.and_then(|id| request.state().monitor.events().latest_of(&id));
    let caller = request.caller();
    let Some(end) = last.filter(|it| it.is_end() && caller.is_principal(it.principal.as_ref()))
    else {
        return problem;
    };
    problem.detail = format!("This consumer has ended. {} Subscribe again.", end.detail).into();
    problem
        .with("reason", end.reason.as_str())
        .with("ended_at", end.at)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::TcpListener;
    use std::time::Duration;

    use actix_web::http::Method;
    use actix_web::http::header::HeaderValue;
    use actix_web::test::TestRequest;
    use sluice_access_rules::{Caller, RequiredRights};
    use sluice_cluster::operations::TimeLimit;
    use sluice_cluster::ownership::Owner;
    use sluice_types::{Epoch, Incarnation};
    use tokio::time::Instant;

    use super::*;
    use crate::api_definition::Dialect;
    use crate::peer::heads::ResponseHead;
    use crate::route::Route;
    use crate::state::AppState;

    const fn route(effect: Effect) -> Route {
        let mut route = Route::for_tests(Method::POST, "/{id}/{port}/{state}", |_| {
            Box::pin(async { Ok(Reply::no_content()) })
        });
        route.effect = effect;
        route.served = Served::AtOwner;
        route
    }

    static DELETE: Route = route(Effect::Delete);
    static WRITE_ONCE: Route = route(Effect::WriteOnce);
    static POLL: Route = route(Effect::Poll);

    /// A request that waits for up to 300 s. Its session is first at the port in its path, and then
    /// on this node.
    #[derive(Serialize, serde::Deserialize)]
    struct Moving {
        #[serde(skip)]
        first_owner: Cell<Option<Owner>>,
    }

    impl Input for Moving {
        async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
            let mut node = request.state().identity.node();
            if request.path_param("state") == "dead" {
                node.incarnation = Incarnation::random();
            }
            let address = format!("127.0.0.1:{}", request.path_param("port"));
            let first_owner = Cell::new(Some(Owner {
                node,
                address: address.parse().unwrap(),
                epoch: Some(Epoch::FIRST),
            }));
            Ok(Self { first_owner })
        }

        fn required_rights(&self) -> RequiredRights<'_> {
            RequiredRights::default()
        }

        fn time_limit(&self) -> TimeLimit {
            TimeLimit::Poll {
                wait: Duration::from_secs(300),
                join: Duration::ZERO,
            }
        }
    }

    impl RoutedInput for Moving {
        type Target = ();

        async fn find_target(&self, _: &mut RequestContext) -> Result<(), ownership::Error> {
            let owner = self.first_owner.take();
            owner.map_or(Ok(()), |owner| Err(ownership::Error::OnOtherNode(owner)))
        }
    }

    /// Serves a request that arrived `age` ago. On this node, its result is `here`.
    async fn serve(
        route: &'static Route,
        (port, state): (u16, &str),
        age: Duration,
        here: Result<Reply, Problem>,
    ) -> Result<Reply, Problem> {
        let request = RequestContext::new(
            AppState::for_tests(),
            route,
            TestRequest::with_uri(&format!("/c/{port}/{state}")).to_request(),
            None,
            HeaderValue::from_static("request"),
            Instant::now() - age,
            RoutedRequest::from_client(Caller::UNRESTRICTED),
        );
        let here = Cell::new(Some(here));
        let handler = async |_: &RequestContext, _: &Moving, (): &()| Ok(here.take().unwrap()?);
        serve_at_owner(request, handler).await
    }

    async fn after_lost_response(
        route: &'static Route,
        here: Result<Reply, Problem>,
    ) -> Result<Reply, Problem> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        serve(route, (port, "dead"), Duration::ZERO, here).await
    }

    #[actix_web::test]
    async fn a_request_that_a_lost_owner_may_have_applied_is_outcome_unknown() {
        let no_quorum = || Problem::from(ownership::Error::NoQuorum);
        for undecided in [
            Err(no_quorum()),
            Ok(Reply::problem(&no_quorum(), &Dialect::SLUICE)),
        ] {
            let reported = after_lost_response(&DELETE, undecided).await.unwrap_err();
            assert_eq!(reported.code, Code::OutcomeUnknown);
        }
        // The lost attempt has deleted the session.
        let not_found = Err(ownership::Error::ConsumerNotFound.into());
        let deleted = after_lost_response(&DELETE, not_found).await.unwrap();
        assert_eq!(deleted.status(), 204);
    }

    #[actix_web::test]
    async fn a_write_that_must_not_be_repeated_ends_when_its_owner_is_lost() {
        let result = after_lost_response(&WRITE_ONCE, Ok(Reply::no_content())).await;
        assert_eq!(result.unwrap_err().code, Code::OutcomeUnknown);
    }

    /// Starts a node that passes the calls of one connection to `on_call`. Returns its port.
    async fn start_owner(on_call: fn(sluice_transport::Responder)) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let cluster = sluice_config::Config::for_tests().cluster;
        let server = sluice_transport::Server::new(crate::peer::credentials(&cluster), 1);
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let accepted = server.accept(Box::new(stream)).await.unwrap();
            accepted
                .serve(|_, responder| on_call(responder), std::future::pending())
                .await;
        });
        port
    }

    #[actix_web::test]
    async fn a_call_without_a_response_is_repeated_only_if_its_effect_allows_it() {
        for (route, expected) in [(&POLL, None), (&WRITE_ONCE, Some(Code::OutcomeUnknown))] {
            let owner = (start_owner(drop).await, "alive");
            let result = serve(route, owner, Duration::ZERO, Ok(Reply::no_content())).await;
            assert_eq!(result.err().map(|problem| problem.code), expected);
        }
    }

    #[actix_web::test]
    async fn a_poll_whose_session_moves_after_a_long_wait_is_routed_again() {
        let port = start_owner(|responder| {
            let head = ResponseHead::Misdirected(Some(Epoch::FIRST.next()));
            let head = serde_json::to_vec(&head).unwrap();
            tokio::spawn(async move { responder.respond(&head, Vec::new()).await });
        })
        .await;
        // This is longer than the time for other requests.
        let age = Duration::from_secs(40);
        let result = serve(&POLL, (port, "alive"), age, Ok(Reply::no_content())).await;
        assert_eq!(result.unwrap().status(), 204);
    }
}
