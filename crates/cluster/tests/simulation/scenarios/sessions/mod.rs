//! The life of single sessions, step by step. A race is forced by holding one of its steps, or is
//! tried at every moment.

mod access;
mod bursts;
mod deleting;
mod failing;
mod handing_over;
mod incarnations;
mod other_principals;
mod stopping;
mod subscribing;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use sluice_access_rules::Caller;
use sluice_actors::{EndReason, ResumeFrom, SessionError};
use sluice_calls::problem::{Code, Problem};
use sluice_calls::{Call, Effect};
use sluice_cluster::Located;
use sluice_cluster::sessions::{
    Error, Ownership, RoutedRequest, SessionDescription, SessionHost, SubscribeResult,
};
use sluice_raft::rebalance::RequestedMove;
use sluice_raft::{Command, CommandOutcome, NewSession, RegistryHandle, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{Claim, ConsumerId, CreationStamp, NodeId, SessionSpec, Timestamp};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Fault, begin, end, leader, node, start_without_clients};
use crate::client::{self, LONG_TIMEOUT, Tolerance};
use crate::cluster::{Cluster, TICK, now};
use crate::network::{network, number_at};
use crate::node::{Node, name};
use crate::requests::{Action, Kind, Request, route_call};
use crate::script::{Record, Step, hold, release, script};
use crate::session::{Host, Session};
use crate::{ms, simulate};

/// Twice the longest backoff. Whatever a node still intends to do, it has done by then.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// The session that a scenario is about.
fn id() -> ConsumerId {
    "c".parse().unwrap()
}

fn spec(topics: &[&str]) -> SessionSpec {
    SessionSpec {
        group_id: "g".parse().unwrap(),
        topics: topics.iter().map(|it| it.parse().unwrap()).collect(),
        ..client::spec(&id(), LONG_TIMEOUT)
    }
}

/// Returns a principal with all rights for topics and groups.
fn principal(name: &str) -> Caller {
    Caller::for_tests(name, "read = [\"*\"]\ngroups = [\"*\"]")
}

/// A request for the session, without access rules and with 30 s, unless it is changed.
struct ClientRequest {
    request: Request,
    routed: RoutedRequest,
}

type Response = Result<i64, Problem>;

fn subscribe() -> ClientRequest {
    subscribe_with(spec(&["orders"]))
}

fn subscribe_with(spec: SessionSpec) -> ClientRequest {
    ClientRequest::new(Kind::Subscribe(Box::new(spec)), Effect::Read)
}

fn delete() -> ClientRequest {
    ClientRequest::new(Kind::Delete, Effect::Delete)
}

/// Its response is the epoch that has served it.
fn poll() -> ClientRequest {
    long_poll(Duration::ZERO)
}

fn long_poll(wait: Duration) -> ClientRequest {
    ClientRequest::new(Kind::Use(Action::Wait(wait)), Effect::Poll)
}

impl ClientRequest {
    fn new(kind: Kind, effect: Effect) -> Self {
        let request = Request {
            id: id(),
            kind,
            effect,
            timeout: ms(30_000),
        };
        let routed = RoutedRequest::from_client(Caller::UNRESTRICTED);
        Self { request, routed }
    }

    fn of(mut self, id: &str) -> Self {
        self.request.id = id.parse().unwrap();
        self
    }

    fn by(mut self, caller: &Caller) -> Self {
        if let Kind::Subscribe(spec) = &mut self.request.kind {
            spec.principal = caller.principal().cloned();
        }
        self.routed = RoutedRequest::from_client(caller.clone());
        self
    }

    fn within(mut self, timeout: Duration) -> Self {
        self.request.timeout = timeout;
        self
    }

    async fn serve(self, node: Arc<Node>) -> Response {
        let mut call = Call::new(Caller::UNRESTRICTED, Some(self.request.timeout));
        call.routed = self.routed;
        route_call(&node, &self.request, &mut call).await
    }
}

/// Subscribes without forwarding, and returns the whole result. An existing session is rewound.
async fn subscribe_here(
    ownership: &Ownership<Host>,
    id: ConsumerId,
    spec: SessionSpec,
    request: &RoutedRequest,
) -> Result<Located<SubscribeResult>, Error> {
    let times = Call::new(Caller::UNRESTRICTED, None).times;
    let deadlines = times.subscribe_deadlines();
    let from = ResumeFrom::Committed;
    ownership
        .subscribe(id, spec, from, deadlines, request)
        .await
}

/// Returns each time that the session has taken this step.
fn records(step: Step) -> Vec<Record> {
    let mut records = script().records.clone();
    records.retain(|it| it.step == step && it.claim.id == id());
    records
}

/// Returns the epochs under which the session has taken this step.
fn epochs(step: Step) -> Vec<u64> {
    Vec::from_iter(records(step).iter().map(|it| it.claim.epoch.get()))
}

fn has_taken(step: Step) -> bool {
    !records(step).is_empty()
}

/// Returns how many sessions were opened, with any id.
fn openings() -> usize {
    let records = &script().records;
    records.iter().filter(|it| it.step == Step::Open).count()
}

/// Returns the sessions that run on any node.
fn running_claims() -> Vec<Claim> {
    let nodes = network().nodes.clone();
    nodes.values().flat_map(|it| it.host.claims()).collect()
}

fn incarnation(number: usize) -> NodeId {
    node(number).unwrap().member.identity().node()
}

/// A cluster in which the scenario sends every request itself.
struct Scene {
    cluster: Cluster,
    /// The node that gets the requests, and so the new sessions. It is a follower, if there is one.
    home: Arc<Node>,
    /// The leader of two nodes, or the other follower of three.
    other: usize,
}

impl Scene {
    fn new(size: usize) -> Self {
        let cluster = start_without_clients(size, Tolerance::Nothing);
        let leader = leader(&cluster).unwrap().number;
        Self {
            cluster,
            home: node((leader + 1) % size).unwrap(),
            other: (leader + 2) % size,
        }
    }

    fn with_session(size: usize) -> Self {
        let mut scene = Self::new(size);
        scene.request(subscribe()).unwrap();
        scene
    }

    fn run_for(&mut self, time: Duration) {
        self.cluster.run_for(time);
    }

    #[track_caller]
    fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = now() + ms(60_000);
        while !condition(self) {
            assert!(now() < deadline, "the condition is never met");
            self.run_for(TICK);
        }
    }

    /// Runs a race with each delay up to 200 ms, which is enough for a subscribe, restart or move.
    /// Each must end with a deletion.
    fn at_every_moment(&mut self, race: impl Fn(&mut Self, Duration)) {
        script().describe_time = 2 * TICK;
        for ticks in 1..=20 {
            tracing::info!(ticks, "racing");
            script().records.clear();
            race(self, ticks * TICK);
            self.run_until(Self::is_free);
        }
        self.assert_ends_free();
    }

    fn spawn<F>(&self, task: impl FnOnce(Arc<Node>) -> F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.home.runtime.spawn(task(self.home.clone()))
    }

    #[track_caller]
    fn wait_for<T>(&mut self, task: JoinHandle<T>) -> T {
        self.run_until(|_| task.is_finished());
        task.now_or_never().unwrap().unwrap()
    }

    fn call<F>(&mut self, task: impl FnOnce(Arc<Node>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.wait_for(self.spawn(task))
    }

    /// Sends a request. Its client disconnects if the task is aborted.
    fn send(&self, request: ClientRequest) -> JoinHandle<Response> {
        self.spawn(|node| request.serve(node))
    }

    fn send_to_other(&self, request: ClientRequest) -> JoinHandle<Response> {
        let other = node(self.other).unwrap();
        other.runtime.clone().spawn(request.serve(other))
    }

    fn request(&mut self, request: ClientRequest) -> Response {
        self.wait_for(self.send(request))
    }

    fn describe(&mut self, id: &str, caller: &Caller) -> Result<SessionDescription, Error> {
        let id = id.parse().unwrap();
        let request = RoutedRequest::from_client(caller.clone());
        self.call(|node| async move {
            let Located::Here(entry) = node.ownership.find_entry(&id, &request).await? else {
                panic!("{id} is on another node");
            };
            let deadline = Deadline::after(ms(1_000));
            node.ownership.describe_session(entry, deadline).await
        })
    }

    fn registry(&self) -> RegistryHandle {
        self.home.member.registry()
    }

    fn entry(&self) -> Option<SessionView> {
        self.registry().lookup(&id())
    }

    fn owner(&self) -> usize {
        number_at(self.entry().unwrap().owner.name.as_str())
    }

    fn is_active(&self) -> bool {
        self.entry().is_some_and(|it| it.is_active())
    }

    fn is_free(&self) -> bool {
        self.entry().is_none() && running_claims().is_empty()
    }

    fn session(&self) -> Session {
        self.home.host.get(&id()).unwrap()
    }

    fn propose(&mut self, command: Command) -> CommandOutcome {
        let registry = self.registry();
        self.call(|_| async move { registry.propose(command).await.unwrap() })
    }

    /// Creates a session without a subscribe. It is older than all access rules.
    fn create_in_registry(&mut self, spec: SessionSpec) {
        self.propose(Command::Create(NewSession {
            id: id(),
            creation_stamp: CreationStamp::random(),
            spec,
            session_limit: None,
            group_partition_counts: Default::default(),
            owner: incarnation(self.home.number),
            created_at: Timestamp::from_millis(0),
            known_topics: Default::default(),
        }));
    }

    /// Gives the session a new epoch for which its node has not asked.
    fn reopen_in_registry(&mut self) {
        let entry = self.entry().unwrap();
        self.propose(Command::Reopen {
            owner: entry.owner.clone(),
            claims: [(id(), entry.epoch)].into(),
        });
    }

    fn delete_command(&self) -> Command {
        Command::Delete {
            claim: self.entry().unwrap().claim(),
            at: Timestamp::from_millis(0),
            lost_rights: Vec::new(),
        }
    }

    /// Asks for a handover to the other node, as the leader does.
    fn request_move(&self, claim: Claim) {
        let to = incarnation(self.other);
        let (sender, moves) = watch::channel(Vec::new());
        sender.send_replace(vec![RequestedMove { claim, to }]);
        self.spawn(|node| async move {
            let handovers = (node.ownership).run_handovers(node.membership().agent.clone(), moves);
            // The handover has its own task.
            let _ = timeout(TICK, handovers).await;
        });
    }

    fn begin_move(&self) {
        self.request_move(self.entry().unwrap().claim());
    }

    /// Begins a handover, and holds it while the session stops.
    fn hold_move(&mut self) {
        hold(Step::HandOver);
        self.begin_move();
        self.run_until(|_| has_taken(Step::HandOver));
    }

    /// Sends a subscribe, and holds it when it has opened its session.
    fn hold_subscribe(&mut self) -> JoinHandle<Response> {
        hold(Step::Join);
        let subscribing = self.send(subscribe());
        self.run_until(|_| has_taken(Step::Open));
        subscribing
    }

    /// Sends a delete, and holds it before the final commit.
    fn hold_delete(&mut self) -> JoinHandle<Response> {
        hold(Step::Finish);
        let deleting = self.send(delete());
        self.run_until(|_| has_taken(Step::Finish));
        deleting
    }

    /// Checks that the id becomes free, and that nothing brings the session back.
    #[track_caller]
    fn assert_ends_free(&mut self) {
        self.run_until(Self::is_free);
        self.run_for(QUIET_TIME);
        assert!(self.is_free());
    }

    #[track_caller]
    fn assert_poll_waits_in_vain(&mut self) {
        let began_at = now();
        let response = self.request(poll().within(ms(3_000)));
        assert_eq!(response, Err(Error::OwnerUnavailable.into()));
        assert!((ms(2_850)..ms(3_000)).contains(&(now() - began_at)));
    }
}
