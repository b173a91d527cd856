//! Tests the changes of nodes that an operator can request, and the reported state of the cluster.

use nodes::TestNodes;

use super::*;
use crate::{NodeState, ProtocolVersion};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_drains_and_comes_back_whoever_is_asked() {
    let nodes = TestNodes::of(3).await;
    let node = nodes.process(1).node();
    let nobody = "nobody".parse().unwrap();
    for asked in 0..3 {
        let agent = nodes.agent(asked);
        for _ in 0..2 {
            assert_eq!(agent.drain(&node.name).await, Ok(()));
            assert_eq!(nodes.state(asked, &node), NodeState::Draining);
        }
        for _ in 0..2 {
            assert_eq!(agent.undrain(&node.name).await, Ok(()));
            assert_eq!(nodes.state(asked, &node), NodeState::Alive);
        }
        let refused = agent.remove(&node.name).await;
        assert_eq!(refused, Err(NodeChangeError::NotDead));
        let refused = agent.drain(&nobody).await;
        assert_eq!(refused, Err(NodeChangeError::Unknown));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_removed_and_nothing_else_is_done_to_it() {
    let mut nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let other = (leader + 1) % 3;
    let witness = (leader + 2) % 3;
    let dead = nodes.crash(other).await.node();
    nodes.wait_until_dead(witness, &dead).await;
    let agent = nodes.agent(witness);
    for refused in [
        agent.drain(&dead.name).await,
        agent.undrain(&dead.name).await,
    ] {
        assert_eq!(refused, Err(NodeChangeError::Dead));
    }
    assert_eq!(agent.remove(&dead.name).await, Ok(()));
    let again = agent.remove(&dead.name).await;
    assert_eq!(again, Err(NodeChangeError::Unknown));
    nodes.start(other).await;
    nodes.wait_until_all_live().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_failed_counts_until_its_node_is_removed() {
    let mut nodes = TestNodes::of(4).await;
    nodes.run_membership();
    let leader = nodes.leader().await;
    let fails = (leader + 1) % 4;
    let witness = (leader + 2) % 4;
    let failed = nodes.crash(fails).await;
    nodes.wait_until_dead(witness, &failed.node()).await;
    let voters = nodes.process(leader).consensus.status().voters;
    assert!(voters.contains(&failed.consensus.raft_id()));
    let removed = nodes.agent(witness).remove(&failed.node().name).await;
    assert_eq!(removed, Ok(()));
    let rest = nodes.running();
    nodes.wait_for_voters(&rest).await;
    nodes.start(fails).await;
    nodes.wait_for_voters(&[0, 1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_all_nodes() {
    let nodes = TestNodes::of(3).await;
    nodes.create_session(0, "c").await;
    let leader = nodes.leader().await;
    for asked in 0..3 {
        // The leader has received a heartbeat from each node since it was confirmed.
        let report = eventually("a whole report", || async {
            let report = nodes.agent(asked).cluster_report().await;
            let is_known =
                |n: &NodeReport| n.applied.is_some() && n.lease > Some(Default::default());
            let is_whole = report.nodes.len() == 3 && report.nodes.iter().all(is_known);
            (is_whole && report.nodes[0].session_count == 1).then_some(report)
        })
        .await;
        assert_eq!(report.leader, Some(format!("n{leader}")));
        assert!(report.id.is_some() && report.term > 0);
        for (number, node_report) in report.nodes.iter().enumerate() {
            assert_eq!(node_report.node.id, nodes.process(number).node());
            let role = if number == leader {
                Role::Leader
            } else {
                Role::Voter
            };
            assert_eq!(node_report.role, Some(role));
            assert!(node_report.lease <= Some(std::time::Duration::from_secs(3)));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_version_raise_an_old_release_cannot_register() {
    let mut nodes = TestNodes::of(1).await;
    nodes.version = ProtocolVersion::from_number(2);
    nodes.restart(0);
    nodes.wait_until_all_live().await;
    eventually("the later version", || async {
        let active = nodes.process(0).consensus.replica.read().active_version();
        (active == nodes.version).then_some(())
    })
    .await;
    nodes.version = ProtocolVersion::FIRST;
    nodes.restart(0);
    nodes.wait_for_phase(0, NodePhase::TooOld).await;
    assert_eq!(nodes.agent(0).renew_incarnation().phase, NodePhase::TooOld);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_is_removed_and_a_failed_voter_is_not() {
    let timing = crate::ConsensusTiming {
        forget_after: std::time::Duration::from_secs(1),
        ..crate::ConsensusTiming::default()
    };
    let mut nodes = TestNodes::with_timing(4, timing).await;
    nodes.run_membership();
    let leader = nodes.leader().await;
    let [ends, fails] = [1, 2].map(|n| (leader + n) % 4);
    // A node that is shut down gracefully is not a voter any more.
    let agent = nodes.agent(ends);
    let name = agent.status().node.name;
    assert_eq!(agent.drain(&name).await, Ok(()));
    let patience = std::time::Duration::from_secs(20);
    assert_eq!(
        agent.wait_for_demotion(patience).await,
        DemotionResult::NotVoter
    );
    nodes.crash(ends).await;
    let crashed = nodes.crash(fails).await;
    let member = crashed.consensus.raft_id();
    let forgotten = eventually("one node to be forgotten", || async {
        let report = nodes.agent(leader).cluster_report().await;
        (report.nodes.len() == 3).then_some(report)
    })
    .await;
    let names = forgotten
        .nodes
        .iter()
        .map(|reported| &reported.node.id.name);
    assert!(names.into_iter().all(|left| *left != name));
    let status = nodes.process(leader).consensus.status();
    assert_eq!(status.members.len(), 3);
    // A failed node is still a voter, and still in the registry.
    assert!(status.voters.contains(&member));
    always(std::time::Duration::from_secs(2), || {
        let dead = crashed.node();
        let known = nodes.registry(leader).node(&dead.name);
        assert_eq!(known.map(|node| node.id), Some(dead));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_until_a_stopped_node_is_removed_counts_from_its_death_and_not_per_leader() {
    let mut nodes = TestNodes::of(3).await;
    nodes.run_membership();
    let leader = nodes.leader().await;
    let stopped = (leader + 1) % 3;
    let node = nodes.process(stopped).node();
    assert_eq!(nodes.agent(stopped).drain(&node.name).await, Ok(()));
    let demoted = nodes
        .agent(stopped)
        .wait_for_demotion(Duration::from_secs(20));
    assert_eq!(demoted.await, DemotionResult::NotVoter);
    // Otherwise it would register again.
    nodes.stop_heartbeats(stopped);
    // No leader has observed its absence for as long as that.
    let long_ago = crate::registry::tests::change_node(node.clone(), 1, NodeState::Dead);
    nodes.registry(leader).propose(long_ago).await.unwrap();
    nodes.crash(stopped).await;
    eventually("the node to be removed", || async {
        nodes
            .registry(leader)
            .node(&node.name)
            .is_none()
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_process_registers_only_when_a_follower_reaches_it_too() {
    let mut nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let [follower, restarted] = [1, 2].map(|n| (leader + n) % 3);
    let from = nodes::address(follower);
    let to = nodes::address(restarted);
    nodes.network.hide_address(&from, &to);
    nodes.restart(restarted);
    always(Duration::from_secs(3), || {
        assert_eq!(
            nodes.agent(restarted).status().phase,
            NodePhase::Registering
        );
    })
    .await;
    nodes.network.heal();
    nodes.wait_for_phase(restarted, NodePhase::Registered).await;
}
