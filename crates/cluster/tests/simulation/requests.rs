//! Serves requests with the real routing. It stands for `sluice-http` and the handlers.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_access_rules::Caller;
use sluice_actors::{ResumeFrom, SessionError};
use sluice_cluster::operations::{
    Applied, Attempt, CallError, Effect, PeerError, PeerResponse, RequestTimes, RoutedOperation,
    TargetGone, TimeLimit, route,
};
use sluice_cluster::ownership::{DeleteReason, Error, LocalSession, RoutedRequest, SessionLeft};
use sluice_raft::SessionView;
use sluice_types::{ConsumerId, Epoch, Limit, SessionSpec};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{TICK, now};
use crate::network::{ConnectionError, call, network, number_at};
use crate::node::Node;
use crate::session::Host;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) id: ConsumerId,
    pub(crate) kind: Kind,
    pub(crate) effect: Effect,
    pub(crate) timeout: Duration,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// Returns the creation stamp.
    Subscribe(Box<SessionSpec>),
    Use(Action),
    Delete,
}

#[derive(Clone, Copy, Debug)]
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    NotFound,
    Misdirected(Option<Epoch>),
    NoQuorum,
    Unavailable,
    OutcomeUnknown,
}

pub(crate) type Response = Result<i64, Failure>;

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        use sluice_kafka::Error::{KafkaTimeout, LimitReached, OutcomeUnknown};
        match error {
            Error::ConsumerNotFound => Self::NotFound,
            Error::Misdirected { epoch } => Self::Misdirected(epoch),
            Error::ShuttingDown => Self::Misdirected(None),
            Error::NoQuorum | Error::Session(SessionError::NoQuorum) => Self::NoQuorum,
            Error::Session(SessionError::Kafka(OutcomeUnknown(_))) => Self::OutcomeUnknown,
            Error::OwnerUnavailable
            | Error::Session(
                SessionError::Kafka(KafkaTimeout | LimitReached(Limit::NewSessions))
                | SessionError::HandoverInProgress,
            ) => Self::Unavailable,
            error => panic!("no request may end with {error:?}"),
        }
    }
}

impl Failure {
    fn applied(self) -> Applied {
        match self {
            Self::NotFound => Applied::Refused,
            Self::Misdirected(_) => Applied::NotHere,
            Self::NoQuorum => Applied::CutOff,
            Self::Unavailable => Applied::No,
            Self::OutcomeUnknown => Applied::Unknown,
        }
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
                    response = serve(&node, request, from.is_some(), elapsed) => response,
                }
            };
            serving.boxed()
        };
        call(from, to, handler).await
    })
}

async fn serve(node: &Node, request: Request, is_forwarded: bool, elapsed: Duration) -> Response {
    let _running = node.requests.read().await;
    let began = now();
    let received_at = Instant::now() - elapsed;
    let times = RequestTimes::new(received_at, Some(request.timeout), TimeLimit::Default);
    let mut routed = if is_forwarded {
        RoutedRequest::from_other_node(Caller::UNRESTRICTED)
    } else {
        RoutedRequest::from_client(Caller::UNRESTRICTED)
    };
    let operation = Operation {
        node,
        request: &request,
        times,
        routed: &mut routed,
    };
    let response = match route(&node.ownership, request.effect, times, operation).await {
        Ok(response) => response,
        Err(CallError::Session(error)) => Err(error.into()),
        Err(CallError::TimedOut) => Err(Failure::Unavailable),
        Err(CallError::OutcomeUnknown) => Err(Failure::OutcomeUnknown),
        Err(error) => panic!("no request may end with {error:?}"),
    };
    let is_in_time = now() <= began + request.timeout + TICK || network().last_freeze >= began;
    assert!(is_in_time, "{request:?} has exceeded its deadline");
    match response {
        Err(failure) if routed.may_be_applied && failure.applied().is_temporary_refusal() => {
            Err(Failure::OutcomeUnknown)
        }
        response => response,
    }
}

struct Operation<'a> {
    node: &'a Node,
    request: &'a Request,
    times: RequestTimes,
    routed: &'a mut RoutedRequest,
}

enum Target {
    Subscribed(u64),
    Running(LocalSession<Host>, Action),
    ToDelete(SessionView),
}

impl RoutedOperation for Operation<'_> {
    type Target = Target;
    type Output = Response;

    fn routed(&mut self) -> &mut RoutedRequest {
        self.routed
    }

    fn consumer_id(&self) -> Option<ConsumerId> {
        Some(self.request.id.clone())
    }

    async fn find_target(&mut self) -> Result<Target, Error> {
        let ownership = &self.node.ownership;
        let id = &self.request.id;
        let deadline = self.times.work_deadline;
        let routed = &mut *self.routed;
        Ok(match &self.request.kind {
            Kind::Subscribe(spec) => {
                let spec = *spec.clone();
                let from = ResumeFrom::Position;
                let deadlines = self.times.subscribe_deadlines();
                let subscribing = ownership.subscribe(id.clone(), spec, from, deadlines, routed);
                Target::Subscribed(subscribing.await?.cursor.parse().unwrap())
            }
            Kind::Use(action) => {
                Target::Running(ownership.find_session(id, deadline, routed).await?, *action)
            }
            Kind::Delete => Target::ToDelete(ownership.find_to_delete(id, deadline, routed).await?),
        })
    }

    async fn run(&self, target: &Target) -> Result<Response, TargetGone> {
        let deadline = self.times.work_deadline;
        let result = match target {
            Target::Subscribed(stamp) => Ok(stamp.cast_signed()),
            Target::Running(session, action) => {
                let result = session.handle().act(*action, deadline).await;
                if let Some(how) = result.as_ref().err().and_then(SessionLeft::from_error) {
                    return Err(TargetGone::SessionLeft(how));
                }
                result.map_err(Error::from)
            }
            Target::ToDelete(session) => {
                let ownership = &self.node.ownership;
                let reason = DeleteReason::Requested;
                let deleting = ownership.delete_session(session.clone(), reason, deadline);
                deleting.await.map(|()| 0)
            }
        };
        Ok(result.map_err(Failure::from))
    }

    async fn send(
        &self,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Response>, PeerError> {
        assert!(!self.routed.is_forwarded(), "a request is forwarded twice");
        let from = self.node.number;
        let to = number_at(attempt.owner.address.as_str());
        let elapsed = self.times.received_at.elapsed();
        let response = tokio::select! {
            response = send(Some(from), to, self.request.clone(), elapsed) => response,
            error = attempt.give_up => return Err(error),
            () = sleep_until(self.times.remote_deadline) => return Err(PeerError::TimedOut),
        };
        match response {
            Ok(Err(Failure::Misdirected(epoch))) => Ok(PeerResponse::Misdirected(epoch)),
            Ok(response) => {
                let applied = response.err().map(Failure::applied);
                Ok(PeerResponse::Responded(response, applied))
            }
            Err(ConnectionError::Refused) => Err(PeerError::Unreachable("refused".to_owned())),
            Err(ConnectionError::Reset) => Err(PeerError::ConnectionLost("reset".to_owned())),
        }
    }
}
