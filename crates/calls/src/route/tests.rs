//! Tests what a caller is told when the first attempt of its call has no result.

use std::cell::Cell;
use std::net::TcpListener;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access_rules::Caller;
use sluice_cluster::sessions;
use sluice_services::Services;
use sluice_types::{Epoch, Incarnation};

use super::*;
use crate::peer::heads::ResponseHead;
use crate::{LocalNode, RequestTimes, ServedCall, TimeLimit, admit_further_call};

/// A session that is first on another node, and then on this one.
#[derive(Serialize, Deserialize)]
struct Moving {
    #[serde(skip)]
    first_owner: Cell<Option<Owner>>,
}

impl Recipient for Moving {
    type Node = Services;
    type Target = ();

    async fn locate(&self, _: &Services, _: &mut Call<'_>) -> Result<Located<()>, Problem> {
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
    const EFFECT: Effect = Effect::WriteOnce;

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

    async fn run(&self, _: Here<'_, Moving>) -> Result<(), Problem> {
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
    let this = LocalNode::for_tests();
    let mut call = Call::new(Caller::UNRESTRICTED, None);
    call.times = RequestTimes::new(Instant::now() - age, None, probe.time_limit());
    let mut node = this.identity.node();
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
    let addressed = Addressed {
        to: Moving { first_owner },
        arguments: probe,
    };
    send(&this, call, addressed).await
}

async fn send<C: ServedCall<Output = ()>>(
    node: &LocalNode,
    mut call: Call<'_>,
    addressed: Addressed<C>,
) -> Result<(), Code> {
    let admitted = admit_further_call(node, &mut call, addressed).await;
    let result = node.send(&mut call, &admitted.unwrap()).await;
    result.map_err(|problem| problem.code)
}

async fn after_lost_response(probe: Probe) -> Result<(), Code> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    serve(probe, FirstOwner::Dead(port), Duration::ZERO).await
}

#[tokio::test(flavor = "local")]
async fn a_request_that_a_lost_owner_may_have_applied_is_outcome_unknown() {
    for (effect, expected) in [
        (Effect::Write, Code::OutcomeUnknown),
        (Effect::Delete, Code::OutcomeUnknown),
        (Effect::Create, Code::NoQuorum),
    ] {
        let undecided = Probe {
            effect,
            has_quorum: false,
        };
        let result = after_lost_response(undecided).await;
        assert_eq!(result, Err(expected), "{effect:?}");
    }
}

/// A queue or session that closes while it runs the first attempt, and is not found again in time.
#[derive(Default, Serialize, Deserialize)]
struct Closing {
    has_closed: Cell<bool>,
}

impl Recipient for Closing {
    type Node = Services;
    type Target = ();

    async fn locate(&self, _: &Services, _: &mut Call<'_>) -> Result<Located<()>, Problem> {
        if self.has_closed.replace(true) {
            return Err(owner_unavailable());
        }
        Ok(Located::Here(()))
    }
}

#[derive(Serialize, Deserialize)]
enum RepeatableCommand {
    ToQueue,
    ToSession,
}

impl OwnerCall for RepeatableCommand {
    const NAME: &'static str = "command";
    const EFFECT: Effect = Effect::Write;

    type To = Closing;
    type Output = ();

    async fn run(&self, _: Here<'_, Closing>) -> Result<(), Problem> {
        Err(match self {
            Self::ToQueue => sluice_queues::Error::Closed.into(),
            Self::ToSession => sluice_actors::SessionError::NotOnThisNode.into(),
        })
    }
}

#[tokio::test(flavor = "local")]
async fn a_command_whose_queue_or_session_has_closed_under_it_is_not_reported_as_refused() {
    for arguments in [RepeatableCommand::ToQueue, RepeatableCommand::ToSession] {
        let addressed = Addressed {
            to: Closing::default(),
            arguments,
        };
        let call = Call::new(Caller::UNRESTRICTED, None);
        let result = send(&LocalNode::for_tests(), call, addressed).await;
        assert_eq!(result, Err(Code::OutcomeUnknown));
    }
}

#[tokio::test(flavor = "local")]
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

#[tokio::test(flavor = "local")]
async fn a_call_without_a_response_is_repeated_only_if_its_effect_allows_it() {
    for (effect, expected) in [
        (Effect::Poll, Ok(())),
        (Effect::WriteOnce, Err(Code::OutcomeUnknown)),
    ] {
        let owner = FirstOwner::Alive(start_owner(drop).await);
        assert_eq!(serve(probe(effect), owner, Duration::ZERO).await, expected);
    }
}

#[tokio::test(flavor = "local")]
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
