//! Serves requests with the real routing. It stands for `sluice-http` and the handlers.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_access_rules::Caller;
use sluice_actors::ResumeFrom;
use sluice_calls::peer::{Attempt, Forward, Links, PeerError, PeerResponse};
use sluice_calls::problem::{Code, Problem, Relocation, outcome_unknown, owner_unavailable};
use sluice_calls::{
    Addressed, Call, Effect, Here, OwnerCall, Recipient, RequestTimes, TimeLimit, route,
};
use sluice_cluster::Located;
use sluice_cluster::sessions::{DeleteReason, Error, LocalSession, Owner, RoutedRequest};
use sluice_raft::{NodeState, RegistryHandle, SessionView};
use sluice_types::{ConsumerId, Epoch, Limit, NodeId, SessionSpec};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::{TICK, now};
use crate::network::{ConnectionError, call, network, number_at};
use crate::node::{Node, name};
use crate::session::Host;
use crate::{ms, ports};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) id: ConsumerId,
    pub(crate) kind: Kind,
    pub(crate) effect: Effect,
    pub(crate) timeout: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Returns the creation stamp.
    Subscribe(Box<SessionSpec>),
    Use(Action),
    Delete,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    Poll {
        after: i64,
        /// Whether a manual assignment was confirmed to the client.
        is_assigned: bool,
    },
    /// `write` is the number under which the model knows it.
    Commit {
        offset: i64,
        write: usize,
    },
    Seek {
        offset: i64,
    },
    Assign,
    /// A poll that finds no records for this long. It returns the epoch that has served it.
    Wait(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    NotFound,
    Misdirected(Option<Epoch>),
    NoQuorum,
    /// For a poll, this can be an empty response.
    Unavailable,
    LinkBroken,
    OutcomeUnknown,
}

pub(crate) type Response = Result<i64, Failure>;

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        if let Some(Relocation::Misdirected(epoch)) = problem.relocation {
            return Self::Misdirected(epoch);
        }
        match problem.code {
            Code::ConsumerNotFound => Self::NotFound,
            Code::ShuttingDown => Self::Misdirected(None),
            Code::NoQuorum => Self::NoQuorum,
            Code::OutcomeUnknown => Self::OutcomeUnknown,
            Code::OwnerUnavailable if problem.detail.contains("cannot reach") => Self::LinkBroken,
            Code::OwnerUnavailable | Code::KafkaTimeout => Self::Unavailable,
            _ if problem == Limit::NewSessions.into() => Self::Unavailable,
            _ => panic!("no request may end with {problem:?}"),
        }
    }
}

impl Failure {
    /// Returns what the entry node gets from an owner whose request has ended like this.
    fn into_response<T>(self) -> PeerResponse<T> {
        PeerResponse::Served(Err(match self {
            Self::Misdirected(epoch) => return PeerResponse::Misdirected(epoch),
            Self::NotFound => Error::ConsumerNotFound.into(),
            Self::NoQuorum => Error::NoQuorum.into(),
            Self::Unavailable | Self::LinkBroken => owner_unavailable(),
            Self::OutcomeUnknown => outcome_unknown(),
        }))
    }
}

/// Sends a request that has already taken `elapsed`. `from` is the entry node, if it is forwarded.
/// The node drops the request when the future is dropped.
pub(crate) fn send(
    from: Option<usize>,
    to: usize,
    request: Request,
    elapsed: Duration,
) -> BoxFuture<'static, Result<Response, ConnectionError>> {
    Box::pin(async move {
        let (_connection, closed) = oneshot::channel::<()>();
        let handler = move |node: Arc<Node>| {
            let serving = async move {
                tokio::select! {
                    biased;
                    _ = closed => Err(Failure::OutcomeUnknown),
                    response = serve(&node, request, from, elapsed) => response,
                }
            };
            serving.boxed()
        };
        call(from, to, handler).await
    })
}

pub(crate) async fn serve(
    node: &Node,
    request: Request,
    from: Option<usize>,
    elapsed: Duration,
) -> Response {
    let _running = node.requests.read().await;
    let began = now();
    let received_at = Instant::now() - elapsed;
    let times = RequestTimes::new(received_at, Some(request.timeout), TimeLimit::Default);
    let mut call = Call {
        times,
        ..Call::new(Caller::UNRESTRICTED, None)
    };
    if let Some(from) = from {
        call.routed = RoutedRequest::from_other_node(Caller::UNRESTRICTED, name(from));
    }
    let response = route_call(node, &request, &mut call).await;
    let is_in_time = now() <= began + request.timeout + TICK || network().last_freeze >= began;
    assert!(is_in_time, "{request:?} has exceeded its deadline");
    response.map_err(Failure::from)
}

pub(crate) async fn route_call(
    node: &Node,
    request: &Request,
    call: &mut Call<'_>,
) -> Result<i64, Problem> {
    let addressed = Addressed {
        to: request.clone(),
        arguments: Serve(request.effect),
    };
    route(&node.ownership, &*node.peers, node, call, &addressed).await
}

pub(crate) enum Target {
    Subscribed(u64),
    Running(LocalSession<Host>, Action),
    ToDelete(SessionView),
}

impl Recipient for Request {
    type Node = Node;
    type Target = Target;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.id)
    }

    async fn locate(&self, node: &Node, call: &mut Call<'_>) -> Result<Located<Target>, Problem> {
        let ownership = &node.ownership;
        let id = &self.id;
        let deadline = call.deadline();
        let routed = &mut call.routed;
        Ok(match &self.kind {
            Kind::Subscribe(spec) => {
                let spec = *spec.clone();
                let from = ResumeFrom::Position;
                let deadlines = call.times.subscribe_deadlines();
                let subscribing = ownership.subscribe(id.clone(), spec, from, deadlines, routed);
                subscribing
                    .await?
                    .map(|it| Target::Subscribed(it.cursor.parse().unwrap()))
            }
            Kind::Use(action) => {
                let located = ownership.find_session(id, deadline, routed).await?;
                located.map(|session| Target::Running(session, *action))
            }
            Kind::Delete => ownership
                .find_to_delete(id, deadline, routed)
                .await?
                .map(Target::ToDelete),
        })
    }
}

/// The call to serve a [`Request`].
#[derive(Serialize, Deserialize)]
struct Serve(Effect);

impl OwnerCall for Serve {
    const NAME: &'static str = "serve";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = Request;
    type Output = i64;

    fn effect(&self) -> Effect {
        self.0
    }

    async fn run(&self, here: Here<'_, Request>) -> Result<i64, Problem> {
        let deadline = here.call.deadline();
        match here.target {
            Target::Subscribed(stamp) => Ok(stamp.cast_signed()),
            Target::Running(session, action) => Ok(session.handle().act(*action, deadline).await?),
            Target::ToDelete(session) => {
                let ownership = &here.node.ownership;
                let reason = DeleteReason::Requested;
                ownership
                    .delete_session(session.clone(), reason, deadline)
                    .await?;
                Ok(0)
            }
        }
    }
}

/// Converts a value as the transport between nodes does.
fn through_json<T: DeserializeOwned>(value: &impl Serialize) -> T {
    serde_json::from_slice(&serde_json::to_vec(value).unwrap()).unwrap()
}

/// The calls of a node to the others.
pub(crate) struct PeerClient {
    number: usize,
    links: Links,
}

impl PeerClient {
    pub(crate) fn new(number: usize) -> Self {
        const DEATH_AFTER: Duration = Duration::from_secs(5);
        Self {
            number,
            links: Links::new(DEATH_AFTER),
        }
    }

    /// Calls all living nodes every two seconds, as the monitor does.
    pub(crate) async fn monitor(self: Arc<Self>, registry: RegistryHandle) {
        loop {
            let mut others = registry.nodes();
            others.retain(|it| it.state != NodeState::Dead && it.id.name != name(self.number));
            let calls = join_all(others.iter().map(|other| self.check_link(other)));
            tokio::join!(calls, sleep(ms(2_000)));
        }
    }

    async fn check_link(&self, other: &sluice_raft::Node) {
        let to = number_at(other.address.as_str());
        let calling = call(Some(self.number), to, |_| async {}.boxed());
        match timeout(ms(1_000), calling).await {
            Ok(Ok(())) => self.links.note_response(&other.id),
            Ok(Err(_)) | Err(_) => self.links.note_failure(&other.id),
        }
    }

    async fn send(
        &self,
        owner: &Owner,
        call: &Call<'_>,
        request: Request,
    ) -> Result<Response, ConnectionError> {
        if ports::are_open() {
            return ports::forward(self.number, owner, call, request).await;
        }
        let to = number_at(owner.address.as_str());
        let elapsed = call.times.received_at.elapsed();
        send(Some(self.number), to, request, elapsed).await
    }
}

impl Forward for PeerClient {
    fn is_unreachable(&self, node: &NodeId) -> bool {
        self.links.is_broken(node)
    }

    async fn forward<C: OwnerCall>(
        &self,
        call: &Call<'_>,
        addressed: &Addressed<C>,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<C::Output>, PeerError> {
        assert!(!call.routed.is_forwarded(), "a request is forwarded twice");
        let request = through_json(&addressed.to);
        let response = tokio::select! {
            response = self.send(attempt.owner, call, request) => response,
            error = attempt.give_up => return Err(error),
            () = sleep_until(call.times.remote_deadline) => return Err(PeerError::TimedOut),
        };
        if response.is_ok() {
            self.links.note_response(&attempt.owner.node);
        }
        match response {
            Ok(Ok(output)) => Ok(PeerResponse::Served(Ok(through_json(&output)))),
            Ok(Err(failure)) => Ok(failure.into_response()),
            Err(ConnectionError::Refused) => Err(PeerError::Unreachable("refused".to_owned())),
            Err(ConnectionError::Reset) => Err(PeerError::ConnectionLost("reset".to_owned())),
        }
    }
}
