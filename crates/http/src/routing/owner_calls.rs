//! Serves a request that becomes an [`OwnerCall`]. Its handler runs on the entry node: it parses
//! the request, makes the call, and responds with its output.

use sluice_access_rules::Caller;
use sluice_cluster::operations::{Addressed, Call, CallError, NodeOf, OwnerCall, Recipient, route};
use sluice_cluster::queues::ClusterQueues;
use sluice_cluster::sessions::{self, Ownership, ServedBy};
use sluice_services::Services;
use sluice_types::ConsumerId;

use super::dispatch::admit;
use crate::error::{Code, Problem};
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::state::AppState;

/// The parts of a node that a call can use.
pub trait NodePart {
    fn of(services: &Services) -> &Self;
}

impl NodePart for Services {
    fn of(services: &Services) -> &Self {
        services
    }
}

impl NodePart for Ownership {
    fn of(services: &Services) -> &Self {
        &services.ownership
    }
}

impl NodePart for ClusterQueues {
    fn of(services: &Services) -> &Self {
        &services.queues
    }
}

/// Serves a request whose handler makes a [call](RequestContext::call_owner) to an owner.
///
/// # Errors
/// Those of the handler.
pub async fn serve_routed(
    mut request: RequestContext,
    handler: impl AsyncFnOnce(&mut RequestContext) -> Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    let result = handler(&mut request).await;
    request.leave_window(&result);
    result
}

impl RequestContext {
    /// Admits the request as this call, and has the owner of the recipient run it.
    ///
    /// # Errors
    /// If the request is refused, no node serves it in time, or the call fails.
    pub async fn call_owner<C>(&mut self, to: C::To, arguments: C) -> Result<C::Output, Problem>
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        let addressed = self.admit_call(to, arguments).await?;
        self.send_admitted(&addressed).await
    }

    /// The first step of [`call_owner`](Self::call_owner): sets the time limits, checks the rights,
    /// and waits for a turn.
    ///
    /// # Errors
    /// If the request is refused.
    pub async fn admit_call<C>(
        &mut self,
        mut to: C::To,
        mut arguments: C,
    ) -> Result<Addressed<C>, Problem>
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        if let Some(id) = to.consumer_id() {
            self.set_consumer_id(id);
        }
        let node = NodePart::of(self.state());
        arguments.resolve(&mut to, node, &self.call()).await?;
        let required = arguments.required_rights(&to);
        admit(self, arguments.time_limit(), arguments.work(), &required).await?;
        Ok(Addressed { to, arguments })
    }

    /// The second step of [`call_owner`](Self::call_owner).
    ///
    /// # Errors
    /// If no node serves the call in time, or it fails.
    pub async fn send_admitted<C>(&mut self, addressed: &Addressed<C>) -> Result<C::Output, Problem>
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        let mut call = self.call();
        let result = self.send_call(&mut call, addressed).await;
        let may_be_applied = call.routed.may_be_applied;
        self.routed_mut().may_be_applied = may_be_applied;
        result
    }

    /// Makes one of several calls of an admitted request.
    ///
    /// # Errors
    /// That of the last attempt. But if this attempt has not applied the call, and an earlier one may
    /// have, the outcome is unknown.
    pub async fn send_call<C>(
        &self,
        call: &mut Call<'_>,
        addressed: &Addressed<C>,
    ) -> Result<C::Output, Problem>
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        let result = route_and_count(self.state(), call, addressed).await;
        self.gate.report_delay_of(call);
        self.details.add(|details| {
            if let Some(ServedBy::OtherNode(node)) = &call.routed.served_by {
                details.served_by = Some(node.clone());
            }
            if let Some((topics, group)) = call.deleted.take() {
                details.note_session(&topics, group);
            }
        });
        result.map_err(|error| {
            let problem = Problem::from(error);
            if call.routed.may_be_applied && problem.code.applied().is_temporary_refusal() {
                CallError::OutcomeUnknown.into()
            } else {
                problem
            }
        })
    }
}

/// Routes a call, on its entry node or on its owner, and tells the monitor what a session of this
/// node has responded.
pub(crate) async fn route_and_count<C>(
    state: &AppState,
    call: &mut Call<'_>,
    addressed: &Addressed<C>,
) -> Result<C::Output, CallError>
where
    C: OwnerCall,
    NodeOf<C>: NodePart,
{
    let node = NodePart::of(state);
    let routed = route(&state.ownership, &state.peers, node, call, addressed).await;
    let mut result = match routed {
        // The entry node needs its epoch.
        Err(error @ CallError::Session(sessions::Error::Misdirected { .. })) => return Err(error),
        routed => routed.map_err(Problem::from),
    };
    let Some(id) = addressed.to.consumer_id() else {
        return Ok(result?);
    };
    if <C::To>::COUNTS_REQUESTS && call.routed.served_by == Some(ServedBy::ThisNode) {
        let outcome = match &mut result {
            Ok(output) => Ok(C::payload(output).and_then(|it| it.record_count)),
            Err(problem) => Err(problem.code.info().code),
        };
        let outcome = outcome.map(|records| records.unwrap_or(0) as u64);
        let name = C::NAME.rsplit('/').next().unwrap_or(C::NAME);
        let now = state.clock.now();
        let clients = state.monitor.clients();
        clients.count(id.clone(), call.client_address, name, outcome, now);
    }
    result.map_err(|problem| explain_end(state, call.caller(), id, problem).into())
}

/// Adds to `consumer_not_found` why the session has ended, if it was the caller's own.
fn explain_end(
    state: &AppState,
    caller: &Caller,
    id: &ConsumerId,
    mut problem: Problem,
) -> Problem {
    if problem.code != Code::ConsumerNotFound || id.is_shared() {
        return problem;
    }
    let last = state.monitor.events().latest_of(id);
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
    use serde::{Deserialize, Serialize};
    use sluice_cluster::operations::{Effect, Here, Located, TimeLimit};
    use sluice_cluster::sessions::{Owner, RoutedRequest};
    use sluice_types::{Epoch, Incarnation};
    use tokio::time::Instant;

    use super::*;
    use crate::peer::heads::ResponseHead;
    use crate::route::Route;

    static ROUTE: Route = Route::for_tests(Method::POST, "/", |_| {
        Box::pin(async { Ok(Reply::no_content()) })
    });

    /// A session that is first on another node, and then on this one.
    #[derive(Serialize, Deserialize)]
    struct Moving {
        #[serde(skip)]
        first_owner: Cell<Option<Owner>>,
    }

    impl Recipient for Moving {
        type Node = Services;
        type Target = ();

        async fn locate(&self, _: &Services, _: &mut Call<'_>) -> Result<Located<()>, CallError> {
            Ok(self
                .first_owner
                .take()
                .map_or(Located::Here(()), Located::At))
        }
    }

    /// A call that waits for up to 300 s.
    #[derive(Serialize, Deserialize)]
    struct Probe {
        effect: Effect,
        /// Whether it succeeds on this node.
        has_quorum: bool,
    }

    impl OwnerCall for Probe {
        const NAME: &'static str = "probe";

        type To = Moving;
        type Output = ();

        fn effect(&self) -> Effect {
            self.effect
        }

        fn time_limit(&self) -> TimeLimit {
            TimeLimit::Poll {
                wait: Duration::from_secs(300),
                join: Duration::ZERO,
            }
        }

        async fn run(&self, _: Here<'_, Moving>) -> Result<(), CallError> {
            if self.has_quorum {
                Ok(())
            } else {
                Err(sessions::Error::NoQuorum.into())
            }
        }
    }

    fn probe(effect: Effect) -> Probe {
        Probe {
            effect,
            has_quorum: true,
        }
    }

    /// The first owner, with its port.
    enum FirstOwner {
        Alive(u16),
        Dead(u16),
    }

    /// Serves a request that arrived `age` ago.
    async fn serve(probe: Probe, first: FirstOwner, age: Duration) -> Result<(), Code> {
        let mut request = RequestContext::new(
            AppState::for_tests(),
            &ROUTE,
            TestRequest::default().to_request(),
            None,
            HeaderValue::from_static("request"),
            Instant::now() - age,
            RoutedRequest::from_client(Caller::UNRESTRICTED),
        );
        let mut node = request.state().identity.node();
        let port = match first {
            FirstOwner::Alive(port) => port,
            FirstOwner::Dead(port) => {
                node.incarnation = Incarnation::random();
                port
            }
        };
        let first_owner = Cell::new(Some(Owner {
            node,
            address: format!("127.0.0.1:{port}").parse().unwrap(),
            epoch: Some(Epoch::FIRST),
        }));
        let result = request.call_owner(Moving { first_owner }, probe).await;
        result.map_err(|problem| problem.code)
    }

    async fn after_lost_response(probe: Probe) -> Result<(), Code> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        serve(probe, FirstOwner::Dead(port), Duration::ZERO).await
    }

    #[actix_web::test]
    async fn a_request_that_a_lost_owner_may_have_applied_is_outcome_unknown() {
        let undecided = Probe {
            effect: Effect::Delete,
            has_quorum: false,
        };
        assert_eq!(
            after_lost_response(undecided).await,
            Err(Code::OutcomeUnknown)
        );
    }

    #[actix_web::test]
    async fn a_write_that_must_not_be_repeated_ends_when_its_owner_is_lost() {
        let result = after_lost_response(probe(Effect::WriteOnce)).await;
        assert_eq!(result, Err(Code::OutcomeUnknown));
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
        for (effect, expected) in [
            (Effect::Poll, Ok(())),
            (Effect::WriteOnce, Err(Code::OutcomeUnknown)),
        ] {
            let owner = FirstOwner::Alive(start_owner(drop).await);
            assert_eq!(serve(probe(effect), owner, Duration::ZERO).await, expected);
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
        let result = serve(probe(Effect::Poll), FirstOwner::Alive(port), age).await;
        assert_eq!(result, Ok(()));
    }
}
