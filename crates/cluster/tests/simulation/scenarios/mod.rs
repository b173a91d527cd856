//! What goes wrong in a run, and what must work afterwards. Each file has the tests of one subject,
//! and this one has the steps that they share.

mod administration;
mod agent;
mod failures;
mod following;
mod forwarding;
mod queue_owners;
mod restarts;
mod scaling;
mod sessions;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sluice_cluster::NodeAdminError;
use sluice_cluster::sessions::SessionHost;
use sluice_raft::agent::{ClusterReport, NodeChangeError};
use sluice_raft::{NodeState, SessionView};
use sluice_types::{Claim, ConsumerId, CreationStamp};

use crate::client::{self, Pace, Tolerance, clients};
use crate::cluster::{Cluster, now};
use crate::model::model;
use crate::network::{self, network};
use crate::node::{Node, name};
use crate::{chance, ms};

const CLIENTS: usize = 6;

/// How long the cluster may need after the last fault. It allows for the longest backoff.
const RECOVERY_TIME: Duration = Duration::from_secs(40);

#[derive(Clone, Copy)]
enum Change {
    Drain,
    Undrain,
    Remove,
}

/// Changes a node through any entry node.
fn change(cluster: &mut Cluster, kind: Change, target: usize) -> Result<(), NodeChangeError> {
    let entry = *fastrand::choice(&clients().entry_nodes).unwrap();
    let changed = cluster.call(entry, |node| async move {
        match kind {
            Change::Drain => node.member.drain(&name(target)).await,
            Change::Undrain => node.member.undrain(&name(target)).await,
            Change::Remove => node.member.remove(&name(target)).await,
        }
    });
    changed.map_err(|error| match error {
        NodeAdminError::Node(error) => error,
        NodeAdminError::Standalone => unreachable!("each node has a volume"),
    })
}

fn report(cluster: &mut Cluster, number: usize) -> ClusterReport {
    cluster.call(number, |node| async move { node.member.report().await })
}

/// Returns the session of a steady client.
fn session_of(client: usize) -> SessionView {
    let registry = node(0).unwrap().member.registry();
    registry.lookup(&client::session_id(client, 0)).unwrap()
}

fn owner_of(client: usize) -> usize {
    network::number_at(session_of(client).owner.name.as_str())
}

fn steady_claims() -> Vec<Claim> {
    (0..CLIENTS).map(|it| session_of(it).claim()).collect()
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    LostVolume,
    Freeze,
    Isolation,
    /// An isolation in which connections are refused, as if the process had ended.
    Firewall,
    NoOutgoing,
    NoIncoming,
    NoResponses,
    /// Only the link to this other node is cut.
    CutFrom(usize),
    NoKafka,
    /// The watchdog reports a blocked thread, while the heartbeats could continue.
    Blocked,
    /// SIGTERM.
    Stop,
    Drain,
}

impl Fault {
    fn links(self, number: usize, size: usize) -> Vec<(usize, usize)> {
        let outgoing = (0..size).map(|other| (number, other));
        let incoming = (0..size).map(|other| (other, number));
        match self {
            Self::Isolation | Self::Firewall => outgoing.chain(incoming).collect(),
            Self::NoOutgoing => outgoing.collect(),
            Self::NoIncoming => incoming.collect(),
            Self::CutFrom(other) => vec![(number, other), (other, number)],
            _ => Vec::new(),
        }
    }
}

fn begin(cluster: &mut Cluster, fault: Fault, number: usize) {
    tracing::info!(?fault, number, "fault begins");
    if let Fault::Firewall = fault {
        network().firewalled.insert(number);
    }
    match fault {
        Fault::Crash => cluster.kill(number),
        Fault::LostVolume => cluster.lose_volume(number),
        Fault::Freeze => cluster.set_frozen(number, true),
        Fault::NoKafka => network().without_kafka.extend([number]),
        Fault::NoResponses => network().without_responses.extend([number]),
        Fault::Blocked => network().blocked_since.extend([(number, now())]),
        Fault::Stop => spawn_on(number, Node::stop),
        Fault::Drain => spawn_on(number, |node| async move {
            let _ = node.member.drain(&name(node.number)).await;
        }),
        _ => network().cut.extend(fault.links(number, cluster.size())),
    }
}

fn end(cluster: &mut Cluster, fault: Fault, number: usize) {
    tracing::info!(?fault, number, "fault ends");
    match fault {
        Fault::Crash | Fault::LostVolume => cluster.start(number),
        Fault::Freeze => cluster.set_frozen(number, false),
        Fault::NoKafka => network().without_kafka.retain(|it| *it != number),
        Fault::NoResponses => network().without_responses.retain(|it| *it != number),
        Fault::Stop => {
            cluster.kill(number);
            cluster.start(number);
        }
        Fault::Blocked => {
            network().blocked_since.remove(&number);
        }
        Fault::Drain => undrain(number),
        _ => {
            let links = fault.links(number, cluster.size());
            network().cut.retain(|link| !links.contains(link));
        }
    }
}

/// Lets a fault last until all clients get records from the other nodes.
fn lose_for_a_while(cluster: &mut Cluster, fault: Fault, number: usize) {
    clients().entry_nodes.remove(&number);
    clients().lost_node = Some(number);
    begin(cluster, fault, number);
    // A subscribe that began just before an exclusion keeps its session for another 10 s.
    cluster.run_until(ms(25_000), || {
        gets_no_new_sessions(number)?;
        owns_nothing(number)
    });
    let since = now();
    cluster.run_until(ms(10_000), || all_clients_polled(since));
    end(cluster, fault, number);
    clients().lost_node = None;
    recover(cluster);
}

/// Sends SIGTERM to these nodes at once, and waits until they have handed everything over.
fn stop(cluster: &mut Cluster, numbers: Range<usize>) {
    for number in numbers.clone() {
        clients().entry_nodes.remove(&number);
        begin(cluster, Fault::Stop, number);
    }
    cluster.run_until(ms(10_000), || numbers.clone().try_for_each(has_ended));
    numbers.for_each(|number| owns_nothing(number).unwrap());
}

/// Sends SIGTERM to a node, and waits until only its volume is left to close. A real thread does
/// that, so [`Cluster::kill`] waits for it, and no simulated time passes.
fn shut_down(cluster: &mut Cluster, number: usize) {
    begin(cluster, Fault::Stop, number);
    cluster.run_until(ms(30_000), || has_ended(number));
}

fn has_ended(number: usize) -> Result<(), String> {
    require(node(number).is_none(), format!("n{number} still runs"))
}

fn wait_for_share(cluster: &mut Cluster, number: usize) {
    cluster.run_until(RECOVERY_TIME, || {
        let has_sessions = owns_nothing(number).is_err();
        require(has_sessions, format!("n{number} gets no session"))
    });
}

fn undrain(number: usize) {
    spawn_on(number, |node| async move {
        let _ = node.member.undrain(&name(node.number)).await;
    });
}

fn node(number: usize) -> Option<Arc<Node>> {
    network().nodes.get(&number).cloned()
}

fn spawn_on<F: Future<Output = ()> + Send + 'static>(number: usize, task: fn(Arc<Node>) -> F) {
    if let Some(node) = node(number) {
        node.runtime.clone().spawn(task(node));
    }
}

fn leader(cluster: &Cluster) -> Option<Arc<Node>> {
    let is_leader = |it: &Arc<Node>| it.membership().consensus.status().is_leader;
    (0..cluster.size()).filter_map(node).find(is_leader)
}

/// Returns any node, and the leader more often.
fn choose_node(cluster: &Cluster) -> usize {
    let leader = leader(cluster).filter(|_| chance(4));
    leader.map_or_else(|| fastrand::usize(..cluster.size()), |it| it.number)
}

fn start(tolerance: Tolerance) -> Cluster {
    start_nodes(if chance(5) { 5 } else { 3 }, tolerance)
}

fn start_nodes(size: usize, tolerance: Tolerance) -> Cluster {
    let mut cluster = start_without_clients(size, tolerance);
    (0..CLIENTS).for_each(|number| network::spawn(client::run(number)));
    cluster.run_for(ms(fastrand::u64(500..3_000)));
    cluster
}

/// Starts three nodes, and clients that each keep one session.
fn start_steady_clients(tolerance: Tolerance, pace: Pace) -> Cluster {
    let mut cluster = start_without_clients(3, tolerance);
    for number in 0..CLIENTS {
        network::spawn(client::run_steadily(number, pace));
        cluster.run_for(ms(500));
    }
    cluster
}

fn start_without_clients(size: usize, tolerance: Tolerance) -> Cluster {
    let mut cluster = Cluster::new(size);
    cluster.run_until(ms(10_000), || (0..size).try_for_each(|it| works(it, size)));
    clients().tolerance = tolerance;
    clients().entry_nodes.extend(0..size);
    cluster
}

/// Waits until all nodes work, all clients get records, and nothing is left of ended sessions.
fn recover(cluster: &mut Cluster) {
    let size = cluster.size();
    let since = now();
    let ended = model().ended.clone();
    cluster.run_until(RECOVERY_TIME, || {
        // A drain may take effect after the request to end it.
        (0..size).filter(|it| is_draining(*it)).for_each(undrain);
        (0..size).try_for_each(|number| works(number, size))?;
        clients().entry_nodes.extend(0..size);
        all_clients_polled(since)?;
        (0..size).try_for_each(|number| matches_registry(number, &ended))
    });
}

fn is_draining(number: usize) -> bool {
    let own = node(number).and_then(|it| it.member.registry().node(&name(number)));
    own.is_some_and(|it| it.state == NodeState::Draining)
}

fn require(condition: bool, problem: String) -> Result<(), String> {
    condition.then_some(()).ok_or(problem)
}

fn works(number: usize, size: usize) -> Result<(), String> {
    let node = node(number).ok_or(format!("n{number} does not run"))?;
    let identity = node.member.identity();
    let known = node.member.registry().nodes();
    let voters = node.membership().consensus.status().voters.len();
    let working = known.iter().filter(|it| it.accepts_work()).count();
    let lease = identity.remaining_lease();
    require(
        voters == size && working == size && !lease.is_zero(),
        format!("n{number} sees {voters} voters and {working} working nodes, lease: {lease:?}"),
    )
}

fn all_clients_polled(since: Duration) -> Result<(), String> {
    (0..CLIENTS).try_for_each(|number| {
        let has_polled = clients().polled_at.get(&number) > Some(&since);
        require(has_polled, format!("client {number} gets no records"))
    })
}

/// Returns the running nodes except this one.
fn other_nodes(number: usize) -> Vec<Arc<Node>> {
    let mut nodes = network().nodes.clone();
    nodes.remove(&number);
    nodes.into_values().collect()
}

/// Checks that the other nodes know that this one is dead or excluded.
fn gets_no_new_sessions(number: usize) -> Result<(), String> {
    let others = other_nodes(number).into_iter();
    let mut entries = others.filter_map(|it| it.member.registry().node(&name(number)));
    let accepts_work = entries.any(|entry| entry.accepts_work());
    require(!accepts_work, format!("n{number} still gets new sessions"))
}

/// Checks that the other nodes know of no session on this one.
fn owns_nothing(number: usize) -> Result<(), String> {
    let others = other_nodes(number).into_iter();
    let mut sessions = others.flat_map(|it| it.member.registry().list(None, None, usize::MAX));
    match sessions.find(|session| session.owner.name == name(number)) {
        Some(session) => Err(format!("n{number} still owns {}", session.id)),
        None => Ok(()),
    }
}

fn matches_registry(
    number: usize,
    ended: &[(ConsumerId, Option<CreationStamp>)],
) -> Result<(), String> {
    let node = node(number).unwrap();
    let registry = node.member.registry();
    for (id, stamp) in ended {
        let found = registry.lookup(id).map(|it| it.creation_stamp);
        let is_gone = found.is_none() || stamp.is_some() && found != *stamp;
        require(is_gone, format!("n{number} still knows {id}"))?;
    }
    let owned = registry.owned_by(&node.member.identity().node());
    let owned: Vec<_> = owned.iter().map(|session| session.claim()).collect();
    let running = node.host.claims();
    let problem = format!("n{number} owns {owned:?}, but runs {running:?}");
    require(owned == running, problem)
}
