//! Gives the nodes the real code of their ports, for scenarios that need its connections, memory
//! budgets, permits or queues.
//!
//! ```text
//!   workers.rs ──▶ HTTP handler ──┐                            ┌──▶ receive ──▶ the queue's engine
//!                                 ├─▶ proxy.rs ──▶ peer port ──┤
//!   requests.rs ──────────────────┘                            └──▶ requests.rs
//! ```
//! The faults of `network.rs` do not apply to these connections, and the nodes must not be killed.

use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_access::AccessControl;
use sluice_calls::peer::{
    Attempt, Forward, PeerError, PeerResolver, PeerResponse, PeerRoute, PeerService,
};
use sluice_calls::problem::Problem;
use sluice_calls::{Addressed, Call, Effect, Here, OwnerCall, Recipient};
use sluice_cluster::queues::StorageFactory;
use sluice_cluster::sessions::Owner;
use sluice_cluster::{ControlThread, Located, NodeHealth};
use sluice_config::{Config, Flags};
use sluice_http::connection::usage::{ConnectionUse, RequestPermit};
use sluice_http::route::{Activity, WhenBusy};
use sluice_http::state::AppState;
use sluice_queues::simulated_kafka::{Broker, Connection};
use sluice_runtime::{Budget, Tasks};
use sluice_services::{ServiceLimits, ServiceParts, Services};
use sluice_types::Clock;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use crate::cluster::{Cluster, NodeClock, TICK};
use crate::network::{ConnectionError, network, number_at};
use crate::node::name;
use crate::proxy::Proxy;
use crate::requests::{Failure, Request, Response, serve};

/// More permits than a scenario uses.
pub(crate) const MANY_PERMITS: u64 = 1_000;

/// The limit for the responses of a node with 512 MiB.
pub(crate) const RESPONSE_BUDGET_BYTES: u64 = 32 << 20;

/// The Kafka of the only queue that can run.
pub(crate) static BROKER: LazyLock<Arc<Broker>> = LazyLock::new(Arc::default);

static PORTS: Mutex<BTreeMap<usize, Ports>> = Mutex::new(BTreeMap::new());

struct Ports {
    state: Arc<AppState>,
    peer_connections: mpsc::Sender<DuplexStream>,
}

/// Opens the ports of all nodes. Each peer port has so many permits for calls.
pub(crate) fn open(cluster: &mut Cluster, permits: u64) {
    for number in 0..cluster.size() {
        cluster.spawn_local(number, run(number, permits));
    }
    cluster.run_for(TICK);
}

pub(crate) fn are_open() -> bool {
    !PORTS.lock().is_empty()
}

pub(crate) fn state(number: usize) -> Arc<AppState> {
    PORTS.lock()[&number].state.clone()
}

/// Passes a new connection to the peer port of a node. Returns whether that is open.
pub(crate) fn connect(number: usize, stream: DuplexStream) -> bool {
    let ports = PORTS.lock();
    let port = ports.get(&number);
    port.is_some_and(|it| it.peer_connections.try_send(stream).is_ok())
}

async fn run(number: usize, permits: u64) {
    let state = AppState::new(services(number), Proxy, PeerResolver::default(), 1, false);
    let state = Arc::new(state.unwrap());
    let storages: StorageFactory = Arc::new(|_| Connection::new(&BROKER));
    let queues = state.queues.clone();
    tokio::spawn(queues.run_with_storage(state.peers.clone(), storages));

    let mut routes = sluice_api::PEER_ROUTES.concat();
    routes.push(PeerRoute::call::<Forwarded>());
    let service = PeerService::new(&state, routes.into_iter());
    let (peer_connections, mut accepted) = mpsc::channel(64);
    let ports = Ports {
        state: state.clone(),
        peer_connections,
    };
    PORTS.lock().insert(number, ports);
    let permits = Budget::count(permits);
    while let Some(stream) = accepted.recv().await {
        let usage = ConnectionUse::new(None, permits.clone(), 0, Budget::bytes(u64::MAX));
        let state = state.clone();
        let service = Rc::clone(&service);
        spawn_local(async move {
            if let Some(connection) = state.peer_server.accept(stream).await {
                let new_permit = || RequestPermit::new(Some(usage.clone()));
                service.serve(connection, new_permit, pending()).await;
            }
        });
    }
}

/// Creates the real services on the node's Raft member. Their threads and their Kafka client get no
/// work.
fn services(number: usize) -> Services {
    let env = [
        ("KAFKA_BOOTSTRAP_SERVERS", "127.0.0.1:1"),
        ("SLUICE_LIMITS__MEMORY_BYTES", "512MiB"),
    ];
    let env = env.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mut config = Config::parse("", &env.into(), &Flags::default()).unwrap();
    config.cluster.node_name = name(number);
    config.limits.inflight_response_bytes = RESPONSE_BUDGET_BYTES;
    let clock: Arc<dyn Clock> = Arc::new(NodeClock::with_random_origin());
    let metrics = prometheus::Registry::new();
    let tasks = Tasks::default();
    let member = network().nodes[&number].member.clone();
    let parts = ServiceParts {
        access: AccessControl::start(&config, |_| Ok(()), &clock, &metrics, &tasks).unwrap(),
        member,
        node_health: Arc::new(NodeHealth::register(&metrics).unwrap()),
        limits: ServiceLimits {
            max_sessions: 1,
            session_threads: 1,
        },
        control: ControlThread::start().unwrap(),
        has_embedded_broker: false,
        config,
        clock,
        metrics,
        tasks,
    };
    let mut services = Services::start(parts).unwrap();
    // Otherwise a second reconcile loop would open the node's sessions, with real Kafka consumers.
    std::mem::take(&mut services.tasks).stop();
    services
}

/// Sends the request for a simulated session through the ports.
pub(crate) async fn forward(
    entry: usize,
    owner: &Owner,
    call: &Call<'_>,
    request: Request,
) -> Result<Response, ConnectionError> {
    let addressed = Addressed {
        to: ToNode(number_at(owner.address.as_str())),
        arguments: Forwarded { entry, request },
    };
    let attempt = Attempt {
        owner,
        wants_one_record: false,
        give_up: pending(),
    };
    let state = state(entry);
    match state.peers.forward(call, &addressed, attempt).await {
        Ok(PeerResponse::Served(Ok(response))) => Ok(response),
        Ok(PeerResponse::Served(Err(error))) => panic!("a forwarded request is refused: {error:?}"),
        Ok(PeerResponse::Misdirected(epoch)) => Ok(Err(Failure::Misdirected(epoch))),
        Err(PeerError::Unreachable(_)) => Err(ConnectionError::Refused),
        Err(_) => Err(ConnectionError::Reset),
    }
}

/// The node that gets a [`Forwarded`] request, by its number.
#[derive(Serialize, Deserialize)]
struct ToNode(usize);

impl Recipient for ToNode {
    type Node = Services;
    type Target = ();

    async fn locate(&self, _: &Services, _: &mut Call<'_>) -> Result<Located<()>, Problem> {
        Ok(Located::Here(()))
    }
}

/// The call with a request for a simulated session. The peer port admits it as a poll.
#[derive(Serialize, Deserialize)]
struct Forwarded {
    entry: usize,
    request: Request,
}

impl OwnerCall for Forwarded {
    const NAME: &'static str = "simulation/forwarded";
    const EFFECT: Effect = Effect::WriteOnce;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Poll);

    type To = ToNode;
    type Output = Response;

    fn effect(&self) -> Effect {
        self.request.effect
    }

    async fn run(&self, here: Here<'_, ToNode>) -> Result<Response, Problem> {
        let node = network().nodes[&here.to.0].clone();
        let elapsed = here.call.times.received_at.elapsed();
        Ok(serve(&node, self.request.clone(), Some(self.entry), elapsed).await)
    }
}
