//! Tests subscribe, delete, restart and their races, with fake sessions instead of Kafka and
//! with paused time.

mod access;
mod bursts;
mod deleting;
mod failing;
mod fake;
mod handing_over;
mod incarnations;
mod moving;
mod node_processes;
mod operations;
mod other_principals;
mod subscribing;

use std::time::Duration;

use sluice_access_rules::Caller;
use sluice_actors::{EndReason, SessionError};
use sluice_raft::agent::{BootClock, NodeStatus};
use sluice_raft::{Command, CommandOutcome, NewSession, PartitionCounts, Session, SessionState};
use sluice_runtime::Deadline;
use sluice_types::{
    AssignmentMode, AssignmentStrategy, CreationStamp, Format, Incarnation, IsolationLevel, NodeId,
    OffsetReset, PartitionMap, SeekSeq, Timestamp,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;
use crate::membership::NodeInfo;

use fake::{FakeAction, FakeBehavior, FakeHost};

/// A request that comes directly from a client.
static FROM_CLIENT: RoutedRequest = RoutedRequest::from_client(Caller::UNRESTRICTED);

/// Returns what a test expects to find on its own node.
fn here<T>(located: Located<T>) -> T {
    match located {
        Located::Here(found) => found,
        Located::At(owner) => panic!("it is at {owner:?}"),
    }
}

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(1_000)
    }
}

/// A node with its registry and fake sessions.
struct NodeFixture {
    id: NodeId,
    status: watch::Sender<NodeStatus>,
    rules: watch::Sender<Option<Arc<Rules>>>,
    registry: RegistryHandle,
    host: FakeHost,
    ownership: Ownership<FakeHost>,
}

fn node() -> NodeFixture {
    node_with(FakeBehavior::default())
}

fn node_with(behavior: FakeBehavior) -> NodeFixture {
    let id = NodeId {
        name: "n".parse().unwrap(),
        incarnation: Incarnation::random(),
    };
    let registry = NodeInfo::single_node_registry(&id, &FixedClock);
    let node = node_of(registry, id);
    node.host.set_behavior(behavior);
    node
}

/// Creates a node that shares its registry with others.
fn node_of(registry: RegistryHandle, id: NodeId) -> NodeFixture {
    let (sender, events) = mpsc::channel(8);
    let host = FakeHost::new(sender);
    let clock = Arc::new(FixedClock);
    let (status, receiver) = watch::channel(NodeStatus::standalone(id.clone()));
    let identity = NodeIdentity::new(receiver, Arc::new(BootClock));
    let (rules, in_force) = watch::channel(None);
    let ownership = Ownership::start(
        identity,
        registry.clone(),
        host.clone(),
        events,
        clock,
        in_force,
        &sluice_runtime::Tasks::default(),
    );
    NodeFixture {
        id,
        status,
        rules,
        registry,
        host,
        ownership,
    }
}

/// Returns the specification of a session that reads these topics in the group `g`.
pub(super) fn spec(topics: &[&str]) -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: "g".parse().unwrap(),
        topics: topics.iter().map(|t| t.parse().unwrap()).collect(),
        auto_offset_reset: OffsetReset::Latest,
        session_timeout: Duration::from_secs(30),
        auto_commit: false,
        auto_commit_interval: Duration::from_secs(5),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

/// Returns a session that reads `orders`, as the registry stores it.
pub(super) fn new_session(created_at: Timestamp) -> Session {
    Session {
        id: id(),
        creation_stamp: CreationStamp::from_number(1),
        spec: spec(&["orders"]),
        owner: NodeId {
            name: "n".parse().unwrap(),
            incarnation: Incarnation::from_number(1),
        },
        epoch: Epoch::FIRST,
        state: SessionState::Active,
        mode: AssignmentMode::Subscribed,
        seek_seq: SeekSeq::NONE,
        start_overrides: PartitionMap::new(),
        initial_partition_counts: PartitionCounts::default(),
        known_topics: Default::default(),
        created_at,
        handover: None,
    }
}

fn id() -> ConsumerId {
    "c".parse().unwrap()
}

fn default_deadline() -> Deadline {
    deadline_in(30_000)
}

fn deadline_in(millis: u64) -> Deadline {
    Deadline::after(Duration::from_millis(millis))
}

/// Returns the limits of a subscribe that must have a result at `deadline`.
fn subscribe_until(deadline: Deadline) -> SubscribeDeadlines {
    SubscribeDeadlines {
        steps: Deadline::at(deadline.instant() - Duration::from_millis(250)),
        result: deadline,
        assignment: Duration::from_secs(10),
    }
}

/// Waits until a condition is true, in paused time.
#[track_caller]
fn wait_until(what: &'static str, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let place = std::panic::Location::caller();
    async move {
        let give_up = Instant::now() + Duration::from_secs(300);
        while !condition() {
            assert!(Instant::now() < give_up, "{place}: never came: {what}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl NodeFixture {
    async fn subscribe(
        &self,
        spec: SessionSpec,
        deadline: Deadline,
    ) -> Result<SubscribeResult, Error> {
        self.ownership
            .subscribe(
                id(),
                spec,
                ResumeFrom::Committed,
                subscribe_until(deadline),
                &FROM_CLIENT,
            )
            .await
            .map(here)
    }

    async fn subscribed(&self) -> SubscribeResult {
        self.subscribe(spec(&["orders"]), default_deadline())
            .await
            .unwrap()
    }

    fn spawn_subscribe(&self) -> JoinHandle<Result<SubscribeResult, Error>> {
        let ownership = self.ownership.clone();
        tokio::spawn(async move {
            let spec = spec(&["orders"]);
            ownership
                .subscribe(
                    id(),
                    spec,
                    ResumeFrom::Committed,
                    subscribe_until(default_deadline()),
                    &FROM_CLIENT,
                )
                .await
                .map(here)
        })
    }

    /// Sends a request that takes this long. Returns the epoch that served it.
    async fn request(&self, takes: Duration, deadline: Deadline) -> Result<u64, Error> {
        let call = |session: fake::FakeSession| async move { session.work(takes).await };
        self.ownership
            .with_session(&id(), deadline, &FROM_CLIENT, call)
            .await
            .map(here)
    }

    /// Gives the session a new epoch, without a request from its node.
    async fn reopen_in_registry(&self) {
        let session = self.registry.lookup(&id()).unwrap();
        let command = Command::Reopen {
            owner: self.id.clone(),
            claims: [(id(), session.epoch)].into(),
        };
        self.registry.propose(command).await.unwrap();
    }

    fn epoch(&self) -> Option<u64> {
        self.registry
            .lookup(&id())
            .map(|session| session.epoch.get())
    }

    fn is_free(&self) -> bool {
        self.registry.lookup(&id()).is_none() && self.host.claims().is_empty()
    }

    async fn wait_until_free(&self) {
        wait_until("the id is free", || self.is_free()).await;
        // Nothing may bring the session back afterwards.
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(self.is_free());
    }
}

/// The requests to a session, as the HTTP API makes them: first the session is found.
impl Ownership<FakeHost> {
    async fn with_session<T, F>(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &RoutedRequest,
        call: impl Fn(fake::FakeSession) -> F,
    ) -> Result<Located<T>, Error>
    where
        F: Future<Output = Result<T, SessionError>>,
    {
        let mut request = request.clone();
        let mut found;
        loop {
            found = match self.find_session(id, deadline, &mut request).await? {
                Located::Here(session) => session,
                Located::At(owner) => return Ok(Located::At(owner)),
            };
            match call(found.handle().clone()).await {
                Ok(response) => return Ok(Located::Here(response)),
                Err(error) => match SessionLeft::from_error(&error) {
                    Some(how) => request.session_left(how),
                    None => return Err(error.into()),
                },
            }
        }
    }

    async fn delete(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &RoutedRequest,
    ) -> Result<(), Error> {
        let session = here(self.find_to_delete(id, deadline, request).await?);
        self.delete_session(session, DeleteReason::Requested, deadline)
            .await
    }

    async fn describe(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &RoutedRequest,
    ) -> Result<SessionDescription, Error> {
        let session = here(self.find_entry(id, request).await?);
        self.describe_session(session, deadline).await
    }
}
