//! Creates all parts of a node and connects them.

mod capacity;
mod connections;
mod listen;
mod peer_workers;
mod running_node;
mod server;
mod snapshot;
mod start_error;

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;

use actix_web::dev::{Server, ServerHandle};
use prometheus::Registry;
use sluice_access::AccessControl;
use sluice_calls::peer::RaftTransport;
use sluice_cluster::{
    ClusterClock, ClusterMember, ControlThread, NodeHealth, NodeInfo, UNUSED_ADDRESS,
};
use sluice_config::{Config, LimitSettings};
use sluice_http::route::PortKind;
use sluice_http::state::AppState;
use sluice_http::tls::{PeerConnector, PortSecurity, TlsMetrics};
use sluice_raft::NodeAddress;
use sluice_raft::agent::Gauges;
use sluice_runtime::{Capacity, Tasks, telemetry};
use sluice_services::{ServiceLimits, ServiceParts, Services};
use sluice_types::{Clock, SystemClock};

use capacity::NodeLimits;
use connections::ConnectionMetrics;
pub(crate) use listen::{ADMIN_BIND, HTTP_BIND, ReservedAddress};
use listen::{Listeners, log_listening};
pub use running_node::RunningNode;
use server::{serve, serve_peers};
pub use start_error::StartError;

/// The memory for the connections of the admin port: probes, Prometheus and operators.
const ADMIN_CONNECTION_BYTES: u64 = 1_024 * LimitSettings::CONNECTION_BYTES;

/// The options of a node that tests and `sluice dev` change.
#[derive(Clone)]
pub struct Options {
    /// The source of the wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Whether this is `sluice dev`, which refuses unknown host names and allows pages on localhost.
    pub is_dev: bool,
    /// Whether the broker is the embedded one, which does not support all features.
    pub has_embedded_broker: bool,
    /// Whether other nodes on this machine listen on the same addresses.
    pub shares_addresses: bool,
    /// A function that reads the configuration again, and returns `None` if it is invalid. A node
    /// that has not joined a cluster looks for new `cluster.peers` in it.
    pub reload: Arc<dyn Fn() -> Option<Config> + Send + Sync>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clock: Arc::new(ClusterClock),
            is_dev: false,
            has_embedded_broker: false,
            shares_addresses: false,
            reload: Arc::new(|| None),
        }
    }
}

#[derive(Debug)]
pub struct App;

impl App {
    /// Starts a node. When this returns, it listens on its ports. Call it within a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]. No port is open then.
    pub async fn start(config: Config, options: Options) -> Result<RunningNode, StartError> {
        let listeners = Listeners::open(&config, options.shares_addresses)?;
        let (http, admin, internal) = listeners.addresses()?;
        let clock = options.clock;
        let metrics = Registry::new();
        let tasks = Tasks::default();
        capacity::register(&metrics)?;
        telemetry::register(&metrics)?;
        let access = AccessControl::start(
            &config,
            sluice_api::check_ingest_query,
            &clock,
            &metrics,
            &tasks,
        )?;
        let tls_metrics = TlsMetrics::register(&metrics)?;
        let security =
            PortSecurity::start(&config.tls, &config.http, &tls_metrics, &clock, &tasks)?;

        let limits = NodeLimits::apply(&config);
        let node = NodeInfo {
            name: config.cluster.node_name.clone(),
            address: advertised_address(&config, internal)?,
            capacity: u32::try_from(limits.sessions).unwrap_or(u32::MAX),
        };
        let node_health = Arc::new(NodeHealth::register(&metrics)?);
        let control = ControlThread::start().map_err(StartError::Thread)?;
        let opening = open_member(
            config.clone(),
            node,
            security.peers.clone(),
            node_health.clone(),
        );
        let member = control.run(opening).await?;
        if let Some(membership) = member.membership() {
            Gauges::register(&metrics, &membership.agent)?;
        }
        let services = Services::start(ServiceParts {
            config,
            clock,
            metrics,
            tasks,
            control,
            access,
            member,
            node_health,
            limits: ServiceLimits {
                max_sessions: limits.sessions,
                session_threads: core_count(),
            },
            has_embedded_broker: options.has_embedded_broker,
        })?;
        let state = Arc::new(AppState::new(
            services,
            security.peers.clone(),
            security.peers.resolver.clone(),
            limits.streams,
            options.is_dev,
        )?);
        if let Some(path) = &state.config.admin.token_file {
            // Only now, with the ports and the volume, can no other node be using the file.
            state
                .admin_token
                .write_to(path)
                .map_err(StartError::AdminToken)?;
        }
        let ports = ConnectionMetrics::register(&state.metrics)?;
        snapshot::connect(&state, ports.clone(), tls_metrics);
        let (servers, peer_server) = serve_ports(&state, listeners, &ports, &security, &limits)?;

        let ownership = state.ownership.clone();
        let transport = state.peer_server.clone();
        state.tasks.spawn("lost_responses", async move {
            let lose_responses = |node: &_| transport.lose_responses_through(node);
            ownership.watch_deaths(lose_responses).await;
        });
        let reload = options.reload;
        let peers_at_start = state.config.cluster.peers.clone();
        let contacts = move || {
            let peers = reload().map_or_else(|| peers_at_start.clone(), |now| now.cluster.peers);
            peers.iter().map(ToString::to_string).collect()
        };
        state.join_cluster(&state.peers, contacts).await;
        let access = [PortKind::Client, PortKind::Admin].map(|port| state.access.mode_of(port));
        let settings = &state.config.admin;
        log_listening(&http, admin, internal, &security, access, settings);
        Ok(RunningNode {
            http,
            admin,
            internal,
            state,
            servers,
            peer_server,
        })
    }
}

/// Opens the volume with the registry, or creates a registry in memory if the node has no volume.
async fn open_member(
    config: Config,
    node: NodeInfo,
    connector: PeerConnector,
    health: Arc<NodeHealth>,
) -> Result<ClusterMember, StartError> {
    let cluster = &config.cluster;
    let Some(data_dir) = &cluster.data_dir else {
        return Ok(ClusterMember::standalone(&node, &SystemClock));
    };
    let resolver = connector.resolver.clone();
    let transport = Arc::new(RaftTransport::new(cluster, connector, resolver));
    // Heartbeats compare the clocks of the machines.
    let clock = Arc::new(SystemClock);
    Ok(ClusterMember::open(&config, data_dir, node, transport, health, clock).await?)
}

/// Starts the servers for clients and operators, and the one for other nodes.
fn serve_ports(
    state: &Arc<AppState>,
    listeners: Listeners,
    ports: &ConnectionMetrics,
    security: &PortSecurity,
    max: &NodeLimits,
) -> Result<([ServerHandle; 2], Option<ServerHandle>), StartError> {
    let settings = &state.config.http;
    let limits = &state.config.limits;
    let run = |task, server: std::io::Result<Server>| {
        let server = server.map_err(StartError::Serve)?;
        let handle = server.handle();
        state.tasks.spawn(task, async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "a port cannot be served");
            }
        });
        Ok::<_, StartError>(handle)
    };
    let port_handler = |port: PortKind| {
        let state = Arc::clone(state);
        move || {
            if port == PortKind::Client {
                state.node_health.client_threads.add_current();
            }
            sluice_api::port_handler(port, &state)
        }
    };
    let client_bytes = limits.client_connection_bytes();
    let peer_bytes = limits.peer_connection_bytes();
    let of_clients = ports.port("client", max.connections, max.streams, 1, client_bytes);
    let mut shared_ports = vec![of_clients.clone()];
    let client = serve(
        listeners.http,
        settings,
        core_count(),
        of_clients,
        &security.client,
        port_handler(PortKind::Client),
    );
    let operators = Capacity::of_process().step() as usize;
    let admin = serve(
        vec![listeners.admin],
        settings,
        1,
        ports.port("admin", operators, 0, 0, ADMIN_CONNECTION_BYTES),
        &security.admin,
        port_handler(PortKind::Admin),
    );
    let peer = listeners.internal.map(|listener| {
        let state = Arc::clone(state);
        let of_peers = ports.port("peer", max.connections, 0, 1, peer_bytes);
        shared_ports.push(of_peers.clone());
        serve_peers(
            listener,
            core_count(),
            of_peers,
            &security.cluster,
            move || {
                state.node_health.owner_threads.add_current();
                sluice_api::peer_service(&state)
            },
        )
    });
    let watch = capacity::watch(shared_ports, *max, state.kafka.blocking.clone());
    state.tasks.spawn("capacity", watch);
    let servers = [run("client_port", client)?, run("admin_port", admin)?];
    Ok((
        servers,
        peer.map(|peer| run("peer_port", peer)).transpose()?,
    ))
}

/// Returns the address at which other nodes reach this one.
pub(crate) fn advertised_address(
    config: &Config,
    bound: Option<SocketAddr>,
) -> Result<NodeAddress, StartError> {
    let name = &config.cluster.node_name;
    let address = match (&config.cluster.advertise, bound) {
        (Some(advertised), _) => advertised.to_string(),
        (None, Some(bound)) if bound.ip().is_unspecified() => format!("{name}:{}", bound.port()),
        (None, Some(bound)) => bound.to_string(),
        (None, None) => UNUSED_ADDRESS.to_owned(),
    };
    address.parse().map_err(StartError::Advertise)
}

fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}
