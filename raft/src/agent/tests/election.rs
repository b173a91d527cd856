//! Tests which node becomes the leader when the old one is lost, and how long that takes.

use std::time::Duration;

use nodes::{TestNodes, address};
use tokio::time::Instant;

use super::*;

/// Returns election timeouts so long that a test can tell whether a node has waited for them.
fn slow_elections() -> crate::ConsensusTiming {
    crate::ConsensusTiming {
        election_timeout_min: Duration::from_secs(8),
        election_timeout_max: Duration::from_secs(12),
        ..crate::ConsensusTiming::default()
    }
}

/// Waits until there is another leader than `former`, and returns how long that took.
async fn wait_for_successor(nodes: &TestNodes, former: usize) -> Duration {
    let start = Instant::now();
    let others: Vec<usize> = nodes
        .running()
        .into_iter()
        .filter(|n| *n != former)
        .collect();
    nodes.leader_among(&others).await;
    start.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_process_is_gone_is_replaced_by_an_early_election() {
    let timing = slow_elections();
    let mut nodes = TestNodes::with_timing(3, timing.clone()).await;
    let leader = nodes.leader().await;
    nodes.crash(leader).await;
    let took = wait_for_successor(&nodes, leader).await;
    println!("new leader after {took:?}");
    assert!(took < 2 * timing.election_timeout_min, "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_steps_down_is_replaced_within_the_election_timeout() {
    let timing = slow_elections();
    let nodes = TestNodes::with_timing(3, timing.clone()).await;
    let leader = nodes.leader().await;
    let ((), took) = tokio::join!(nodes.step_down(leader), wait_for_successor(&nodes, leader));
    println!("new leader after {took:?}");
    assert!(took < timing.election_timeout_min, "{took:?}");
}

/// The successor is elected at once, and does not know which leases the former leader has granted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_waits_for_the_leases_of_the_former_leader() {
    let nodes = TestNodes::with_timing(3, slow_elections()).await;
    let former = nodes.leader().await;
    let owner = (former + 1) % 3;
    let successor = (former + 2) % 3;
    nodes.create_assigned(owner, "m").await;
    let owner_node = nodes.process(owner).node();
    eventually("a fresh lease", || async {
        (nodes.agent(owner).remaining_lease() > Duration::from_secs(2)).then_some(())
    })
    .await;
    // The successor declares the owner dead as soon as it can.
    nodes
        .network
        .partition(&[&address(owner)], &[&address(successor)]);
    nodes.refuse_probes(owner);
    let successor_id = nodes.process(successor).consensus.raft_id();
    let deadline = Instant::now() + Duration::from_secs(25);
    let leader_handle = &nodes.process(former).consensus.leader_handle;
    assert!(
        leader_handle
            .transfer_leadership(successor_id, deadline)
            .await
    );
    nodes.wait_for_new_owner(successor, "m", &owner_node).await;
    assert_eq!(nodes.agent(owner).remaining_lease(), Duration::ZERO);
}

/// An unreachable leader may still run and lead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_leader_has_the_full_election_timeout() {
    let timing = crate::ConsensusTiming {
        election_timeout_min: Duration::from_secs(2),
        election_timeout_max: Duration::from_secs(3),
        ..crate::ConsensusTiming::default()
    };
    let nodes = TestNodes::with_timing(3, timing.clone()).await;
    let leader = nodes.leader().await;
    nodes.cut_off(&[leader]);
    let took = wait_for_successor(&nodes, leader).await;
    // A message that was under way may have been the last contact.
    let least = 2 * timing.election_timeout_min - Duration::from_millis(500);
    assert!(took > least, "{took:?}");
}

fn term(nodes: &TestNodes, number: usize) -> u64 {
    nodes.process(number).consensus.status().term
}

/// Without pre-votes, the node would start many elections while it is cut off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_cut_off_deposes_nobody() {
    let nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let follower = (leader + 1) % 3;
    let before = term(&nodes, leader);
    nodes.cut_off(&[follower]);
    always(Duration::from_secs(3), || {
        assert_eq!(term(&nodes, follower), before, "it starts an election");
    })
    .await;
    nodes.network.heal();
    nodes.create_session(follower, "c").await;
    always(Duration::from_secs(1), || {
        for number in 0..3 {
            assert_eq!(term(&nodes, number), before, "another is elected");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_does_not_depose_its_successor() {
    let mut nodes = TestNodes::of(3).await;
    let former = nodes.leader().await;
    nodes.crash(former).await;
    let others: Vec<usize> = (0..3).filter(|number| *number != former).collect();
    let leader = nodes.leader_among(&others).await;
    // A new leader refuses pre-votes only after a majority has confirmed it.
    eventually("a confirmed leader", || async {
        nodes.agent(leader).has_leader().then_some(())
    })
    .await;
    let after = term(&nodes, leader);
    nodes.start(former).await;
    nodes.wait_until_all_live().await;
    for number in 0..3 {
        assert_eq!(term(&nodes, number), after);
    }
}
