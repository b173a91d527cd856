//! What the agents of the nodes decide: elections, deaths, leases, voters and exclusions.
//!
//! These scenarios have no clients. They put each session on a chosen node, and check the cluster
//! after every tick.

mod demotion;
mod elections;
mod exclusion;
mod failover;
mod lag;
mod metrics;
mod node_changes;
mod old_volumes;
mod placement;
mod quorum;
mod served_once;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use sluice_calls::Effect;
use sluice_cluster::{Absence, NodeIdentity};
use sluice_raft::agent::{ClusterReport, DemotionResult, NodeAgent};
use sluice_raft::{
    Command, CommandOutcome, ConsensusStatus, NodeState, RegistryHandle, SessionView,
};
use sluice_types::{ConsumerId, NodeId, Timestamp};

use super::{node, require, spawn_on, start_without_clients};
use crate::client::{self, LONG_TIMEOUT, Tolerance};
use crate::cluster::Cluster;
use crate::ms;
use crate::network::{network, number_at};
use crate::node::{Node, name};
use crate::requests::{Action, Kind, Request, serve};

/// The limit for a step whose duration the scenario does not test.
const PATIENCE: Duration = Duration::from_secs(20);

/// Starts a cluster, and returns the numbers of its nodes, beginning with the leader's.
fn start<const SIZE: usize>() -> (Cluster, [usize; SIZE]) {
    let mut cluster = start_without_clients(SIZE, Tolerance::Nothing);
    wait_for_equal_logs(&mut cluster);
    let leader = wait_for_leader(&mut cluster);
    (cluster, std::array::from_fn(|it| (leader + it) % SIZE))
}

fn running() -> Vec<usize> {
    network().nodes.keys().copied().collect()
}

/// Must be dropped before the node is killed, because it keeps the volume open.
fn agent(number: usize) -> Arc<NodeAgent> {
    node(number).unwrap().membership().agent.clone()
}

/// Must be dropped before the node is killed, because it keeps the volume open.
fn registry(number: usize) -> RegistryHandle {
    node(number).unwrap().member.registry()
}

/// After the process is killed, this still shows the lease that it held.
fn identity(number: usize) -> NodeIdentity {
    node(number).unwrap().member.identity()
}

fn incarnation(number: usize) -> NodeId {
    identity(number).node()
}

/// Returns the incarnations of the running nodes.
fn incarnations() -> Vec<NodeId> {
    running().into_iter().map(incarnation).collect()
}

fn lease(number: usize) -> Duration {
    identity(number).remaining_lease()
}

/// Returns why the node is not ready, apart from an exclusion.
fn absence(number: usize) -> Option<Absence> {
    let reaches_kafka = !network().without_kafka.contains(&number);
    let node = node(number).unwrap();
    // The age of the last contact with the leader is read from the runtime's clock.
    let _runtime = node.runtime.enter();
    node.member.absence(reaches_kafka)
}

fn raft_status(number: usize) -> ConsensusStatus {
    node(number).unwrap().membership().consensus.status()
}

fn voters(witness: usize) -> BTreeSet<usize> {
    let status = raft_status(witness);
    let members = status.voters.iter().map(|id| &status.members[id]);
    members.map(|member| number_at(&member.address)).collect()
}

/// Returns the state of an incarnation in the registry of `witness`.
fn state(witness: usize, of: &NodeId) -> NodeState {
    let entry = registry(witness).node(&of.name).filter(|it| it.id == *of);
    entry.map_or(NodeState::Dead, |it| it.state)
}

#[track_caller]
fn assert_alive(witness: usize, incarnations: &[NodeId]) {
    for incarnation in incarnations {
        let state = state(witness, incarnation);
        assert_eq!(state, NodeState::Alive, "{incarnation} at n{witness}");
    }
}

fn agent_report(cluster: &mut Cluster, number: usize) -> ClusterReport {
    cluster.call(number, |node| async move {
        node.membership().agent.cluster_report().await
    })
}

/// Starts a node, and waits until its ports are open.
fn start_node(cluster: &mut Cluster, number: usize) {
    cluster.start(number);
    cluster.wait_for(PATIENCE, || {
        require(node(number).is_some(), format!("n{number} does not run"))
    });
}

/// Replaces the process of a node by another one on the same volume.
fn restart(cluster: &mut Cluster, number: usize) {
    cluster.kill(number);
    start_node(cluster, number);
}

fn heal() {
    network().cut.clear();
}

/// Returns the leader on which these nodes agree, if it is one of them.
fn leader_among(numbers: &[usize]) -> Result<usize, String> {
    let leads = |number: &usize| {
        let status = raft_status(*number);
        let follows = |other: &usize| raft_status(*other).leader == Some(status.raft_id);
        status.is_leader && numbers.iter().all(follows)
    };
    let leader = numbers.iter().copied().find(leads);
    leader.ok_or(format!("the nodes {numbers:?} have no leader"))
}

#[track_caller]
fn wait_for_leader(cluster: &mut Cluster) -> usize {
    cluster.wait_for(PATIENCE, || leader_among(&running()))
}

/// Asks the leader to transfer its leadership, as it does before its process ends.
fn step_down(leader: usize) {
    spawn_on(leader, |node| async move {
        node.membership().agent.wait_for_demotion(PATIENCE).await;
    });
}

/// Waits until all running nodes have applied the same log entries. A node that lacks one cannot be
/// elected.
#[track_caller]
fn wait_for_equal_logs(cluster: &mut Cluster) {
    cluster.wait_for(PATIENCE, || {
        let applied = BTreeSet::from_iter(running().into_iter().map(|it| raft_status(it).applied));
        require(applied.len() == 1, format!("the logs end at {applied:?}"))
    });
}

/// Waits until all running nodes have a lease.
#[track_caller]
fn wait_for_leases(cluster: &mut Cluster) {
    cluster.wait_for(PATIENCE, || {
        let has_lease = |it| require(!lease(it).is_zero(), format!("n{it} has no lease"));
        running().into_iter().try_for_each(has_lease)
    });
}

/// Waits until all running nodes know a leader, and exactly these voters.
#[track_caller]
fn wait_for_voters(cluster: &mut Cluster, numbers: &[usize]) {
    let expected = BTreeSet::from_iter(numbers.iter().copied());
    cluster.wait_for(PATIENCE, || {
        for witness in running() {
            let voters = voters(witness);
            require(
                voters == expected,
                format!("n{witness} sees the voters {voters:?}"),
            )?;
        }
        leader_among(&running())
    });
}

#[track_caller]
fn wait_until_dead(cluster: &mut Cluster, witness: usize, incarnation: &NodeId) {
    cluster.wait_for(PATIENCE, || {
        let state = state(witness, incarnation);
        require(
            state == NodeState::Dead,
            format!("{incarnation} is {state:?}"),
        )
    });
}

/// Waits until the process has learned that its incarnation has ended.
#[track_caller]
fn wait_until_abandoned(cluster: &mut Cluster, incarnation: &NodeId) {
    cluster.wait_for(PATIENCE, || {
        let is_abandoned = network().abandoned.contains(incarnation);
        require(is_abandoned, format!("{incarnation} goes on"))
    });
}

fn drain(cluster: &mut Cluster, number: usize) {
    let drained = cluster.call(number, |node| async move {
        node.member.drain(&name(number)).await
    });
    drained.unwrap();
}

fn drain_to_stop(cluster: &mut Cluster, number: usize) {
    let drained = cluster.call(number, |node| async move {
        node.membership().agent.drain_to_stop().await
    });
    drained.unwrap();
}

/// Begins to stop these nodes at once, and waits until each knows whether it can give up its vote.
fn demote(cluster: &mut Cluster, numbers: &[usize]) -> Vec<DemotionResult> {
    let demotion = |node: Arc<Node>| async move {
        let agent = &node.membership().agent;
        agent.drain_to_stop().await.unwrap();
        agent.wait_for_demotion(PATIENCE).await
    };
    let nodes = numbers.iter().map(|number| node(*number).unwrap());
    let tasks = Vec::from_iter(nodes.map(|node| node.runtime.clone().spawn(demotion(node))));
    let results = cluster.call(numbers[0], |_| join_all(tasks));
    results.into_iter().map(Result::unwrap).collect()
}

/// Stops these nodes at once, after each has given up its vote.
#[track_caller]
fn stop_gracefully(cluster: &mut Cluster, numbers: &[usize]) {
    for result in demote(cluster, numbers) {
        assert_eq!(result, DemotionResult::NotVoter);
    }
    numbers.iter().for_each(|number| cluster.kill(*number));
}

/// Sends a request as if it were forwarded, so that the node does not choose another owner.
async fn serve_here(node: &Node, id: &ConsumerId, kind: Kind) {
    let request = Request {
        id: id.clone(),
        kind,
        effect: Effect::Write,
        timeout: ms(10_000),
    };
    let entry = Some(node.number);
    serve(node, request, entry, Duration::ZERO).await.unwrap();
}

/// Creates subscribed sessions on this node, all at once.
fn create_sessions(cluster: &mut Cluster, owner: usize, ids: &[impl AsRef<str>]) {
    let ids: Vec<ConsumerId> = ids.iter().map(|id| id.as_ref().parse().unwrap()).collect();
    cluster.call(owner, |node| async move {
        let subscribes = ids.iter().map(|id| {
            let spec = Box::new(client::spec(id, LONG_TIMEOUT));
            serve_here(&node, id, Kind::Subscribe(spec))
        });
        join_all(subscribes).await;
    });
    wait_for_equal_logs(cluster);
}

/// Creates a manually assigned session on this node.
fn create_assigned(cluster: &mut Cluster, owner: usize, id: &str) {
    create_sessions(cluster, owner, &[id]);
    let id = id.parse().unwrap();
    cluster.call(owner, |node| async move {
        serve_here(&node, &id, Kind::Use(Action::Assign)).await;
    });
    wait_for_equal_logs(cluster);
}

fn session(witness: usize, id: &str) -> SessionView {
    registry(witness).lookup(&id.parse().unwrap()).unwrap()
}

fn owner(witness: usize, id: &str) -> NodeId {
    session(witness, id).owner.clone()
}

/// Waits until `witness` knows another owner of the session, and returns it.
#[track_caller]
fn wait_for_new_owner(cluster: &mut Cluster, witness: usize, id: &str, former: &NodeId) -> NodeId {
    cluster.wait_for(PATIENCE, || {
        let owner = owner(witness, id);
        require(owner != *former, format!("{former} still owns {id}"))?;
        Ok(owner)
    })
}

/// Proposes the deletion of a session, as an example of a write to the registry.
fn propose_deletion(
    cluster: &mut Cluster,
    number: usize,
    id: &str,
) -> Result<CommandOutcome, sluice_raft::Error> {
    let command = Command::Delete {
        claim: session(number, id).claim(),
        at: Timestamp::from_millis(0),
        lost_rights: Vec::new(),
    };
    cluster.call(number, |node| async move {
        node.member.registry().propose(command).await
    })
}
