//! Tests nodes that are shut down gracefully, one or several at once.

use std::time::Duration;

use futures::future::join_all;
use nodes::TestNodes;
use sluice_types::NodeId;
use tokio::time::Instant;

use super::*;
use crate::NodeState;

/// Time limit for a node to give up its vote.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(20);

async fn with_membership(size: usize) -> TestNodes {
    let mut nodes = TestNodes::of(size).await;
    nodes.run_membership();
    nodes
}

/// Drains and stops these nodes at the same time. Returns the result of each demotion.
async fn drain_and_stop(nodes: &mut TestNodes, numbers: &[usize]) -> Vec<DemotionResult> {
    let demotions = numbers.iter().map(|number| {
        let agent = nodes.agent(*number).clone();
        async move {
            let name = agent.status().node.name;
            assert_eq!(agent.drain(&name).await, Ok(()));
            agent.wait_for_demotion(DEMOTION_TIMEOUT).await
        }
    });
    let results = join_all(demotions).await;
    for number in numbers {
        nodes.crash(*number).await;
    }
    results
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_nodes_can_stop_at_once_and_the_rest_keeps_a_majority() {
    let mut nodes = with_membership(5).await;
    nodes.create_session(0, "before").await;
    let leader = nodes.leader().await;
    // First the leader is stopped too, then it is the one that stays.
    let first = [leader, (leader + 1) % 5];
    assert_eq!(
        drain_and_stop(&mut nodes, &first).await,
        [DemotionResult::NotVoter; 2]
    );
    let rest = nodes.running();
    nodes.wait_for_voters(&rest).await;
    nodes.create_session(rest[0], "between").await;
    let leader = nodes.leader().await;
    let second: Vec<usize> = rest.iter().copied().filter(|n| *n != leader).collect();
    assert_eq!(
        drain_and_stop(&mut nodes, &second).await,
        [DemotionResult::NotVoter; 2]
    );
    nodes.wait_for_voters(&[leader]).await;
    nodes.create_session(leader, "after").await;
    nodes.wait_until_all_live().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_but_the_last_candidate_can_stop_at_once() {
    let mut nodes = with_membership(3).await;
    // The lower the number, the sooner a node starts an election.
    assert_eq!(
        drain_and_stop(&mut nodes, &[0, 1]).await,
        [DemotionResult::NotVoter; 2]
    );
    nodes.wait_for_voters(&[2]).await;
    nodes.create_session(2, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_a_stop_of_all_nodes() {
    let mut nodes = with_membership(3).await;
    nodes.create_session(1, "c").await;
    assert_eq!(
        drain_and_stop(&mut nodes, &[0, 1, 2]).await,
        [DemotionResult::StaysVoter; 3],
        "no node is left to take over"
    );
    for number in [0, 1] {
        nodes.start(number).await;
    }
    // Its member responds, but the node has not registered its new incarnation.
    nodes.stop_heartbeats(1);
    let begun = nodes.process(0).node();
    always(Duration::from_secs(4), || {
        let voters = nodes.process(0).consensus.status().voters;
        assert_ne!(voters.len(), 1, "{voters:?}");
    })
    .await;
    assert_eq!(nodes.state(0, &begun), NodeState::Alive);
    nodes.restart(1);
    nodes.start(2).await;
    nodes.wait_until_all_live().await;
    nodes.wait_for_voters(&[0, 1, 2]).await;
    for number in 0..3 {
        let node = nodes.process(number).node();
        assert_eq!(nodes.state(number, &node), NodeState::Alive);
        assert!(
            nodes
                .registry(number)
                .lookup(&crate::registry::tests::id("c"))
                .is_some()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_node_votes_again_after_its_restart() {
    let mut nodes = with_membership(3).await;
    for _ in 0..2 {
        let leader = nodes.leader().await;
        assert_eq!(
            drain_and_stop(&mut nodes, &[leader]).await,
            [DemotionResult::NotVoter]
        );
        let rest = nodes.running();
        nodes.wait_for_voters(&rest).await;
        nodes.start(leader).await;
        nodes.wait_until_all_live().await;
        nodes.wait_for_voters(&[0, 1, 2]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_has_left_and_a_failed_one_is_dead() {
    let mut nodes = with_membership(4).await;
    let leader = nodes.leader().await;
    let [ends, fails, witness] = [1, 2, 3].map(|n| (leader + n) % 4);
    let gone = nodes.process(ends).node();
    assert_eq!(
        drain_and_stop(&mut nodes, &[ends]).await,
        [DemotionResult::NotVoter]
    );
    nodes.wait_until_dead(witness, &gone).await;
    let failed = nodes.crash(fails).await;
    nodes.wait_until_dead(witness, &failed.node()).await;
    for asked in [leader, witness] {
        let registry = prometheus::Registry::new();
        Gauges::register(&registry, nodes.agent(asked)).unwrap();
        eventually("the reported states of both nodes", || async {
            let report = nodes.agent(asked).cluster_report().await;
            let left = |node: NodeId| {
                let mut reports = report.nodes.iter();
                reports
                    .find(|reported| reported.node.id == node)
                    .map(|reported| (reported.node.state, reported.has_left))
            };
            let is_reported = left(gone.clone()) == Some((NodeState::Dead, true))
                && left(failed.node()) == Some((NodeState::Dead, false));
            let counted = |state| metrics::value(&registry, "sluice_cluster_nodes", Some(state));
            let counts = ["alive", "draining", "dead", "left"].map(counted);
            (is_reported && counts == [2.0, 0.0, 1.0, 1.0]).then_some(())
        })
        .await;
    }
    // A failed voter stays a voter, however long it is away.
    let status = nodes.process(leader).consensus.status();
    assert!(status.voters.contains(&failed.consensus.raft_id()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_sole_voter_hands_over_to_a_new_voter() {
    let mut nodes = with_membership(2).await;
    assert_eq!(
        drain_and_stop(&mut nodes, &[1]).await,
        [DemotionResult::NotVoter]
    );
    let name = nodes.process(0).node().name;
    assert_eq!(nodes.agent(0).drain(&name).await, Ok(()));
    nodes.start(1).await;
    nodes.wait_until_all_live().await;
    assert_eq!(
        drain_and_stop(&mut nodes, &[0]).await,
        [DemotionResult::NotVoter]
    );
    nodes.wait_for_voters(&[1]).await;
    nodes.create_session(1, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_stops_without_a_delay() {
    let mut nodes = with_membership(1).await;
    let begun = Instant::now();
    assert_eq!(
        drain_and_stop(&mut nodes, &[0]).await,
        [DemotionResult::StaysVoter]
    );
    // This is less than the time for which a leader waits for its successor.
    assert!(begun.elapsed() < Duration::from_millis(2_900));
    nodes.start(0).await;
    nodes.wait_until_all_live().await;
}

/// The draining node has the longer log, and the leader is lost before it has made it a learner.
/// The membership loop does not run here, so nothing else makes it one.
async fn assert_draining_node_leads(is_restarted: bool) {
    let mut nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let [drains, lags] = [1, 2].map(|n| (leader + n) % 3);
    nodes.cut_off(&[lags]);
    let name = nodes.process(drains).node().name;
    assert_eq!(nodes.agent(drains).drain(&name).await, Ok(()));
    nodes.create_session(leader, "c").await;
    nodes.crash(leader).await;
    if is_restarted {
        nodes.crash(drains).await;
        nodes.start(drains).await;
    }
    nodes.network.heal();
    assert_eq!(nodes.leader_among(&[drains, lags]).await, drains);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_leads_if_no_other_can() {
    assert_draining_node_leads(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_draining_node_leads_if_no_other_can() {
    assert_draining_node_leads(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_nodes_elect_a_leader_if_the_successor_fails() {
    let nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let [drains, fails] = [1, 2].map(|n| (leader + n) % 3);
    let handle = |number: usize| &nodes.process(number).consensus.leader_handle;
    for number in [leader, drains] {
        let name = nodes.process(number).node().name;
        assert_eq!(nodes.agent(number).drain(&name).await, Ok(()));
    }
    let may_campaign = |number| handle(number).raft().runtime_config().is_elect_enabled();
    eventually("the follower leaves elections to others", || async {
        (!may_campaign(drains)).then_some(())
    })
    .await;
    assert!(may_campaign(leader));

    let term = handle(leader).term();
    nodes.cut_off(&[fails]);
    let successor = nodes.process(fails).consensus.raft_id();
    let transfer = handle(leader).transfer_leadership(successor, Instant::now());
    assert!(!transfer.await);
    eventually("a leader is elected", || async {
        let is_new_leader = |number| handle(number).is_leader() && handle(number).term() > term;
        (is_new_leader(leader) || is_new_leader(drains)).then_some(())
    })
    .await;
}
