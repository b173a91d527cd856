//! Tests nodes that are cut off from a majority.

use std::time::Duration;

use nodes::TestNodes;

use super::*;
use crate::{Error, NodeState};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_declares_nobody_dead_and_grants_nothing() {
    let nodes = TestNodes::of(5).await;
    let leader = nodes.leader().await;
    let follower = (leader + 1) % 5;
    let rest: Vec<usize> = (0..5).filter(|n| ![leader, follower].contains(n)).collect();
    let all: Vec<_> = (0..5).map(|n| nodes.process(n).node()).collect();
    nodes.create_session(follower, "c").await;
    nodes.cut_off(&[leader, follower]);
    let seen = || {
        for node in &all {
            assert_eq!(nodes.state(leader, node), NodeState::Alive);
        }
    };
    always(Duration::from_millis(3_200), seen).await;
    // The old leases have ended, and no new ones are granted.
    always(Duration::from_secs(4), || {
        seen();
        for cut_off in [leader, follower] {
            assert_eq!(nodes.agent(cut_off).remaining_lease(), Duration::ZERO);
        }
    })
    .await;
    // If the deadline ends while a request is under way, its outcome is unknown.
    let refused = eventually("a known outcome", || async {
        let outcome = nodes.delete_session(follower, "c").await;
        Some(outcome).filter(|outcome| *outcome != Err(Error::OutcomeUnknown))
    });
    assert_eq!(refused.await, Err(Error::NoQuorum));

    for cut_off in [leader, follower] {
        nodes.wait_until_dead(rest[0], &all[cut_off]).await;
    }
    for number in &rest {
        assert!(!nodes.agent(*number).remaining_lease().is_zero());
        assert_eq!(nodes.process(*number).node(), all[*number]);
    }
    nodes.network.heal();
    for cut_off in [leader, follower] {
        nodes.wait_for_phase(cut_off, NodePhase::Ended).await;
        nodes.agent(cut_off).renew_incarnation();
    }
    nodes.wait_until_all_live().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_partition_declares_no_node_dead() {
    let nodes = TestNodes::of(3).await;
    let all: Vec<_> = (0..3).map(|n| nodes.process(n).node()).collect();
    for number in 0..3 {
        nodes.cut_off(&[number]);
    }
    let nobody_is_dead = || {
        for number in 0..3 {
            for node in &all {
                assert_eq!(nodes.state(number, node), NodeState::Alive);
            }
        }
    };
    always(Duration::from_secs(8), nobody_is_dead).await;
    for number in 0..3 {
        assert_eq!(nodes.agent(number).remaining_lease(), Duration::ZERO);
    }
    nodes.network.heal();
    nodes.wait_until_all_live().await;
    always(Duration::from_secs(1), nobody_is_dead).await;
    for (number, node) in all.iter().enumerate() {
        assert_eq!(nodes.process(number).node(), *node);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_steps_down_leaves_everybody_alive() {
    let nodes = TestNodes::of(3).await;
    let all: Vec<_> = (0..3).map(|n| nodes.process(n).node()).collect();
    for _ in 0..3 {
        let leader = nodes.leader().await;
        let consensus = nodes.process(leader).consensus.clone();
        let term = consensus.status().term;
        nodes.step_down(leader).await;
        // On a busy machine, it can win a later election.
        assert!(consensus.status().term > term && !consensus.status().is_leader);
        always(Duration::from_millis(500), || {
            for (number, node) in all.iter().enumerate() {
                assert_eq!(nodes.state(number, node), NodeState::Alive);
                assert_eq!(nodes.process(number).node(), *node);
            }
        })
        .await;
        nodes.wait_until_all_live().await;
    }
}
