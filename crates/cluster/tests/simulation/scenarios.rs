//! What goes wrong in a run, and what must work afterwards.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sluice_cluster::NodeAdminError;
use sluice_cluster::operations::Effect;
use sluice_cluster::ownership::SessionHost;
use sluice_raft::agent::{ClusterReport, NodeChangeError, Role};
use sluice_raft::placement::PlacementError;
use sluice_raft::{NodeState, SessionView};
use sluice_types::{Claim, ConsumerId, CreationStamp};

use crate::client::{self, Pace, Tolerance, clients};
use crate::cluster::{Cluster, TICK, now};
use crate::model::model;
use crate::network::{self, network};
use crate::node::{Node, name};
use crate::queues::{self, Owners};
use crate::requests::{self, Action, Failure, Kind, Request};
use crate::{chance, choose_by_seed, ms};

const CLIENTS: usize = 6;

/// How long the cluster may need after the last fault. It allows for the longest backoff.
const RECOVERY_TIME: Duration = Duration::from_secs(40);

/// Nodes are drained or restarted, one after another.
pub(crate) fn planned_moves() {
    let mut cluster = start(Tolerance::Nothing);
    for _ in 0..3 {
        let number = choose_node(&cluster);
        tracing::info!(number, "draining");
        if chance(3) {
            begin(&mut cluster, Fault::Drain, number);
            cluster.run_until(ms(5_000), || owns_nothing(number));
        } else {
            stop(&mut cluster, number..number + 1);
            end(&mut cluster, Fault::Stop, number);
        }
        recover(&mut cluster);
    }
}

/// One node fails, and comes back only after the others have taken over.
pub(crate) fn lost_node() {
    let mut cluster = start(Tolerance::Failover);
    let number = choose_node(&cluster);
    let fault = choose_by_seed(&[
        Fault::Crash,
        Fault::LostVolume,
        Fault::Freeze,
        Fault::Isolation,
        Fault::Firewall,
        Fault::NoOutgoing,
        Fault::NoKafka,
    ]);
    lose_for_a_while(&mut cluster, fault, number);
}

/// A node with queues stops or fails, and comes back.
pub(crate) fn restart_with_queues() {
    let cluster = &mut start_without_clients(3, Tolerance::Nothing);
    queues::create(cluster);
    let before = Owners::seen_by(0);
    before.check_even(3).unwrap();
    let number = choose_node(cluster);
    let other = (number + 1) % 3;
    let fault = choose_by_seed(&[Fault::Stop, Fault::Crash, Fault::Freeze, Fault::NoKafka]);

    begin(cluster, fault, number);
    let began_at = now();
    while gets_no_new_sessions(number).is_err() {
        assert!(now() - began_at < RECOVERY_TIME, "the fault is not noticed");
        cluster.run_for(TICK);
    }
    // The takeover needs no further step.
    let meanwhile = Owners::seen_by(other);
    assert_eq!(meanwhile.moved_since(&before), before.queues_of(number));

    cluster.run_for(ms(5_000));
    end(cluster, fault, number);
    cluster.run_until(2 * RECOVERY_TIME, || Owners::seen_by(other).check_even(3));
    let moved = Owners::seen_by(other).moved_since(&meanwhile);
    assert!(moved.is_disjoint(&before.queues_of(number)), "{moved:?}");
}

/// A fourth node joins. An operator has placed all queues of the first.
pub(crate) fn new_node_with_queues() {
    let cluster = &mut start_without_clients(3, Tolerance::Nothing);
    queues::create(cluster);
    let before = Owners::seen_by(0);
    for queue in before.queues_of(0) {
        queues::pin(cluster, queue, 0);
    }
    cluster.resize(4);
    cluster.run_for(ms(25_000));
    assert_eq!(Owners::seen_by(0), before);
    for _ in 0..30 {
        let earlier = Owners::seen_by(0);
        cluster.run_for(ms(1_000));
        assert!(Owners::seen_by(0).moved_since(&earlier).len() <= 1);
    }
    let after = Owners::seen_by(0);
    assert_eq!(after.queues_of(0), before.queues_of(0));
    assert_eq!(after.queues_of(3).len(), 2);
    assert_eq!(after.moved_since(&before), after.queues_of(3));
}

/// The watchdog of the leader or of a follower reports a thread, first briefly and then for long.
pub(crate) fn blocked_node() {
    let cluster = &mut start_nodes(3, Tolerance::Failover);
    queues::create(cluster);
    let number = (leader(cluster).unwrap().number + choose_by_seed(&[0, 1])) % 3;
    let identity = node(number).unwrap().member.identity();
    let incarnation = identity.node();
    begin(cluster, Fault::Blocked, number);
    cluster.run_for(ms(4_000));
    end(cluster, Fault::Blocked, number);
    cluster.run_for(ms(3_000));
    assert_eq!(identity.node(), incarnation);

    clients().entry_nodes.remove(&number);
    clients().lost_node = Some(number);
    begin(cluster, Fault::Blocked, number);
    cluster.run_until(ms(5_600), || gets_no_new_sessions(number));
    assert!(
        Owners::seen_by((number + 1) % 3)
            .queues_of(number)
            .is_empty()
    );
    cluster.run_until(ms(1_000), || owns_nothing(number));
    cluster.run_for(ms(10_000));
    gets_no_new_sessions(number).unwrap();
    assert_ne!(leader(cluster).unwrap().number, number);
    end(cluster, Fault::Blocked, number);
    clients().lost_node = None;
    recover(cluster);
}

/// All nodes are full when one is lost. It gets sessions again when it is back.
pub(crate) fn full_nodes() {
    network().sessions_per_node = Some(CLIENTS as u32 / 3);
    let cluster = &mut start_steady_clients(Tolerance::Failover, Pace::Slow);
    let chosen = cluster.call(0, |node| async move {
        node.member.registry().choose_node(&name(0), |_| true, [])
    });
    assert_eq!(chosen, Err(PlacementError::AllFull));

    let number = choose_node(cluster);
    lose_for_a_while(cluster, Fault::Crash, number);
    clients().tolerance = Tolerance::Nothing;
    wait_for_share(cluster, number);
    recover(cluster);
}

/// The cluster grows and shrinks as a StatefulSet does. Nodes return with or without their volumes.
pub(crate) fn scaling() {
    let cluster = &mut start_nodes(3, Tolerance::Nothing);
    for size in choose_by_seed(&[[5, 3, 1, 3], [1, 4, 2, 5]]) {
        let leaving = size..cluster.size();
        let joining = cluster.size()..size;
        tracing::info!(size, "scaling");
        stop(cluster, leaving.clone());
        (leaving.filter(|_| chance(2))).for_each(|number| cluster.lose_volume(number));
        cluster.resize(size);
        recover(cluster);
        joining.for_each(|number| wait_for_share(cluster, number));
    }
}

/// The leader is lost before, between or after the steps in which new nodes become voters.
pub(crate) fn lost_leader_while_growing() {
    let cluster = &mut start_nodes(3, Tolerance::Errors);
    let leader = leader(cluster).unwrap();
    let is_added = || leader.membership().consensus.status().members.len() > 3;
    cluster.resize(fastrand::usize(4..=5));
    while !is_added() {
        assert!(now() < RECOVERY_TIME, "no node has joined");
        cluster.run_for(TICK);
    }
    cluster.run_for(ms(fastrand::u64(..700)));
    let fault = choose_by_seed(&[Fault::Crash, Fault::Isolation]);
    let number = leader.number;
    drop(leader);
    lose_for_a_while(cluster, fault, number);
}

/// All nodes end at once, and start again on their volumes. There may be only one.
pub(crate) fn restart_of_all_nodes() {
    let size = choose_by_seed(&[1, 3]);
    let mut cluster = start_nodes(size, Tolerance::Errors);
    for fault in [Fault::Crash, Fault::Stop] {
        (0..size).for_each(|number| begin(&mut cluster, fault, number));
        for number in 0..size {
            cluster.run_for(ms(fastrand::u64(..12_000) / size as u64));
            end(&mut cluster, fault, number);
        }
        recover(&mut cluster);
    }
}

/// A node without peers leaves its handovers to its next run.
pub(crate) fn stop_of_the_only_node() {
    let mut cluster = start_nodes(1, Tolerance::Downtime);
    recover(&mut cluster);
    shut_down(&mut cluster, 0);
    end(&mut cluster, Fault::Stop, 0);
    recover(&mut cluster);
}

/// An operator drains a node and ends that. Then the node stops or crashes, is removed, and returns.
pub(crate) fn administration() {
    let cluster = &mut start(Tolerance::Nothing);
    let size = cluster.size();
    let number = choose_node(cluster);
    let other = (number + 1) % size;
    let summary = |it: ClusterReport| {
        let roles = Vec::from_iter(it.nodes.into_iter().map(|it| (it.node.id, it.role)));
        (it.id.unwrap(), it.leader.unwrap(), it.term, roles)
    };
    let first = summary(report(cluster, 0));
    (1..size).for_each(|it| assert_eq!(summary(report(cluster, it)), first));
    for kind in [Change::Drain, Change::Undrain, Change::Remove] {
        assert_eq!(change(cluster, kind, size), Err(NodeChangeError::Unknown));
    }
    assert_eq!(
        change(cluster, Change::Remove, number),
        Err(NodeChangeError::NotDead)
    );

    (0..2).for_each(|_| change(cluster, Change::Drain, number).unwrap());
    cluster.run_until(ms(5_000), || owns_nothing(number));
    for _ in 0..100 {
        cluster.run_for(ms(100));
        owns_nothing(number).unwrap();
    }
    // A leader steps down only when its process ends.
    let was_leader = first.1 == name(number).as_str();
    let role = if was_leader {
        Role::Leader
    } else {
        Role::Learner
    };
    assert_eq!(report(cluster, other).nodes[number].role, Some(role));
    (0..2).for_each(|_| change(cluster, Change::Undrain, number).unwrap());
    wait_for_share(cluster, number);
    recover(cluster);

    let registry = node(other).unwrap().member.registry();
    let has_ended_within = |cluster: &mut Cluster, time| {
        let registry = registry.clone();
        cluster.call(
            other,
            |_| async move { registry.has_node_ended_within(time) },
        )
    };
    assert!(!has_ended_within(cluster, Duration::MAX));
    clients().tolerance = Tolerance::Errors;
    clients().entry_nodes.remove(&number);
    let is_graceful = choose_by_seed(&[true, false]);
    if is_graceful {
        shut_down(cluster, number);
    }
    cluster.kill(number);
    cluster.run_until(ms(15_000), || {
        let state = registry.node(&name(number)).unwrap().state;
        require(state == NodeState::Dead, format!("n{number} is {state:?}"))
    });
    assert!(has_ended_within(cluster, ms(1_000)));
    assert_eq!(report(cluster, other).nodes[number].has_left, is_graceful);
    assert_eq!(
        change(cluster, Change::Drain, number),
        Err(NodeChangeError::Dead)
    );
    change(cluster, Change::Remove, number).unwrap();
    cluster.run_for(ms(1_000));
    assert!(!has_ended_within(cluster, ms(1_000)));
    assert_eq!(report(cluster, other).nodes.len(), size - 1);
    cluster.start(number);
    recover(cluster);
}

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

/// One node is left without a majority, and gets all requests.
pub(crate) fn lost_majority() {
    let mut cluster = start(Tolerance::Errors);
    let left = node(choose_node(&cluster)).unwrap();
    let others = Vec::from_iter((0..cluster.size()).filter(|it| *it != left.number));
    let fault = choose_by_seed(&[Fault::Crash, Fault::Freeze, Fault::Isolation]);
    clients().entry_nodes = [left.number].into();
    others.iter().for_each(|it| begin(&mut cluster, fault, *it));
    cluster.run_until(ms(4_000), || {
        let lease = left.member.identity().remaining_lease();
        require(
            lease.is_zero(),
            format!("the lease lasts another {lease:?}"),
        )
    });
    let claims = || {
        let sessions = left.member.registry().list(None, None, usize::MAX);
        Vec::from_iter(sessions.iter().map(|session| session.claim()))
    };
    let before = claims();
    cluster.run_for(ms(10_000));
    assert_eq!(claims(), before);
    let seen = report(&mut cluster, left.number);
    assert_eq!(seen.leader, None);
    assert!(seen.nodes.iter().all(|it| it.node.accepts_work()));
    for (kind, target) in [(Change::Drain, left.number), (Change::Remove, others[0])] {
        let refused = change(&mut cluster, kind, target);
        assert_eq!(refused, Err(sluice_raft::Error::NoQuorum.into()));
    }
    others.iter().for_each(|it| end(&mut cluster, fault, *it));
    recover(&mut cluster);
}

/// The requests that a node forwards are applied, but until their deadlines it gets no response.
pub(crate) fn lost_responses() {
    let mut cluster = start(Tolerance::Errors);
    let number = choose_node(&cluster);
    begin(&mut cluster, Fault::NoResponses, number);
    cluster.run_for(ms(20_000));
    end(&mut cluster, Fault::NoResponses, number);
    recover(&mut cluster);
}

/// A proxy resets connections after it has read a seek, and passes that on seconds later.
pub(crate) fn late_seeks() {
    network().uses_transport = true;
    let cluster = &mut start_nodes(3, Tolerance::Failover);
    cluster.run_until(ms(120_000), || {
        let count = network().late_seeks;
        require(count >= 10, format!("only {count} seeks were late"))
    });
    recover(cluster);
}

/// Two followers cannot reach each other, but both reach the leader.
pub(crate) fn cut_link() {
    let cluster = &mut start_steady_clients(Tolerance::Downtime, Pace::Slow);
    let leader = leader(cluster).unwrap().number;
    let entry = (leader + 1) % 3;
    let owner = (leader + 2) % 3;
    let before = steady_claims();
    let client = (0..CLIENTS).find(|it| owner_of(*it) == owner).unwrap();
    let poll = |cluster: &mut Cluster| {
        let request = Request {
            id: client::session_id(client, 0),
            // This cursor confirms nothing, so the session's own client is not disturbed.
            kind: Kind::Use(Action::Poll {
                after: -1,
                is_assigned: false,
            }),
            effect: Effect::Poll,
            timeout: ms(2_000),
        };
        cluster.call(entry, |node| async move {
            requests::serve(&node, request, None, Duration::ZERO).await
        })
    };

    begin(cluster, Fault::CutFrom(owner), entry);
    // So far, the owner may have failed, and a poll waits for the next one.
    assert_eq!(poll(cluster), Err(Failure::Unavailable));
    cluster.run_for(ms(12_000));
    assert_eq!(poll(cluster), Err(Failure::LinkBroken));
    let since = now();
    cluster.run_until(RECOVERY_TIME, || all_clients_polled(since));

    end(cluster, Fault::CutFrom(owner), entry);
    poll(cluster).unwrap();
    recover(cluster);
    assert_eq!(steady_claims(), before);
}

/// Each busy client keeps a connection to a node that is not the owner of its session.
pub(crate) fn clients_at_other_nodes() {
    let cluster = &mut start_steady_clients(Tolerance::Nothing, Pace::Busy);
    connect_beside_owners(1);
    let kept_nodes = clients().kept_nodes.clone();
    cluster.run_until(ms(60_000), || {
        kept_nodes.iter().try_for_each(|(client, node)| {
            let problem = format!("client {client} is not followed to n{node}");
            require(owner_of(*client) == *node, problem)
        })
    });
    assert_no_session_moves(cluster);
}

/// All busy clients keep a connection to the same node.
pub(crate) fn clients_at_one_node() {
    let cluster = &mut start_steady_clients(Tolerance::Nothing, Pace::Busy);
    let entry = choose_node(cluster);
    clients().kept_nodes = (0..CLIENTS).map(|client| (client, entry)).collect();
    let sessions_of_entry = || (0..CLIENTS).filter(|it| owner_of(*it) == entry).count();
    let share = CLIENTS / 3;
    for _ in 0..600 {
        cluster.run_for(ms(100));
        // Both other nodes may hand one over at the same moment.
        assert!(sessions_of_entry() <= share + 2);
    }
    assert_eq!(sessions_of_entry(), share + 1);
    assert_no_session_moves(cluster);
}

#[derive(Clone, Copy)]
enum Unfollowed {
    RoundRobin,
    Reconnecting,
    Idle,
}

/// Most or all requests are forwarded, but no client is busy at one node for long.
pub(crate) fn clients_that_are_not_followed() {
    let kind = choose_by_seed(&[
        Unfollowed::RoundRobin,
        Unfollowed::Reconnecting,
        Unfollowed::Idle,
    ]);
    let pace = match kind {
        Unfollowed::RoundRobin | Unfollowed::Reconnecting => Pace::Busy,
        Unfollowed::Idle => Pace::Slow,
    };
    let cluster = &mut start_steady_clients(Tolerance::Nothing, pace);
    let before = steady_claims();
    for turn in 0..3 {
        match kind {
            Unfollowed::RoundRobin => {}
            Unfollowed::Reconnecting => connect_beside_owners(1 + turn % 2),
            Unfollowed::Idle => connect_beside_owners(1),
        }
        cluster.run_for(ms(25_000));
        assert_eq!(steady_claims(), before);
    }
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

/// Connects each client to the node whose number is `distance` above that of its session's owner.
fn connect_beside_owners(distance: usize) {
    let kept_nodes = (0..CLIENTS).map(|it| (it, (owner_of(it) + distance) % 3));
    let kept_nodes = kept_nodes.collect();
    clients().kept_nodes = kept_nodes;
}

/// Runs for longer than a session needs to follow its client.
fn assert_no_session_moves(cluster: &mut Cluster) {
    let before = steady_claims();
    cluster.run_for(ms(45_000));
    assert_eq!(steady_claims(), before);
}

/// Faults overlap, often without a majority, while messages are delayed, lost and repeated.
pub(crate) fn random_faults() {
    let mut cluster = start(Tolerance::Errors);
    queues::create(&mut cluster);
    network().fault_rate = fastrand::choice([15, 50, 300]);
    let mut faults = Vec::new();
    let until = now() + ms(25_000);
    while now() < until || !faults.is_empty() {
        if now() < until && chance(20) {
            let fault = fastrand::choice([
                Fault::Crash,
                Fault::Freeze,
                Fault::Freeze,
                Fault::Isolation,
                Fault::Firewall,
                Fault::NoOutgoing,
                Fault::NoIncoming,
                Fault::CutFrom(choose_node(&cluster)),
                Fault::NoResponses,
                Fault::NoKafka,
                Fault::Blocked,
                Fault::Stop,
                Fault::Drain,
            ]);
            let fault = fault.unwrap();
            let number = choose_node(&cluster);
            let ends_at = now() + ms(fastrand::u64(..10_000));
            begin(&mut cluster, fault, number);
            faults.push((ends_at, fault, number));
            if chance(3) {
                // Sessions move to a node whose fault has not been noticed yet.
                let other = (number + 1) % cluster.size();
                begin(&mut cluster, Fault::Drain, other);
                faults.push((ends_at, Fault::Drain, other));
            }
        }
        cluster.run_for(ms(100));
        for (_, fault, number) in faults.extract_if(.., |(ends_at, ..)| *ends_at <= now()) {
            end(&mut cluster, fault, number);
        }
    }
    network().fault_rate = None;
    recover(&mut cluster);
    let size = cluster.size();
    cluster.run_until(RECOVERY_TIME, || {
        let agree = (1..size).all(|number| Owners::seen_by(number) == Owners::seen_by(0));
        require(agree, "the nodes disagree about the queues".to_owned())
    });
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
