//! Tests nodes and leaders that fail.

use std::time::Duration;

use nodes::{TestNodes, address};

use super::*;
use crate::NodeState;

/// Returns a node to own sessions and a node to observe it. Neither is the leader.
async fn owner_and_witness(nodes: &TestNodes) -> (usize, usize) {
    let leader = nodes.leader().await;
    let size = nodes.running().len();
    ((leader + 1) % size, (leader + 2) % size)
}

/// This is less than the heartbeat timeout, after which a silent node is dead.
const MAX_FAST_FAILOVER: Duration = Duration::from_secs(4);

fn death_after() -> Duration {
    crate::liveness::LivenessTiming::default().heartbeat_timeout
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_process_loses_group_sessions_at_once_and_others_after_its_lease() {
    let mut nodes = TestNodes::of(3).await;
    let (owner, witness) = owner_and_witness(&nodes).await;
    nodes.create_session(owner, "g").await;
    nodes.create_assigned(owner, "m").await;
    let crashed = nodes.crash(owner).await;
    let dead = crashed.node();
    let (_, took) = nodes.wait_for_new_owner(witness, "g", &dead).await;
    println!("moved within {took:?}");
    assert!(took < MAX_FAST_FAILOVER, "{took:?}");
    assert_eq!(nodes.state(witness, &dead), NodeState::Dead);
    let (_, took) = nodes.wait_for_new_owner(witness, "m", &dead).await;
    assert_eq!(crashed.agent.remaining_lease(), Duration::ZERO);
    assert!(took < secs(6), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_behind_a_refusing_firewall_keeps_assigned_sessions_during_its_lease() {
    let nodes = TestNodes::of(3).await;
    let (owner, witness) = owner_and_witness(&nodes).await;
    let leader = nodes.leader().await;
    nodes.create_session(owner, "g").await;
    nodes.create_assigned(owner, "m").await;
    let firewalled = nodes.process(owner).node();
    nodes.refuse_probes(owner);
    // Messages from the leader arrive, messages to it do not.
    nodes.network.cut_one_way(&address(owner), &address(leader));
    let start = tokio::time::Instant::now();
    let lease = nodes.agent(owner).remaining_lease();
    nodes.wait_for_new_owner(witness, "g", &firewalled).await;
    let took = start.elapsed();
    assert!(took < MAX_FAST_FAILOVER, "{took:?}");
    // The node runs, and its own replica shows that it was declared dead.
    nodes.wait_for_phase(owner, NodePhase::Ended).await;
    assert_eq!(nodes.owner(witness, "m"), firewalled);
    nodes.wait_for_new_owner(witness, "m", &firewalled).await;
    assert!(start.elapsed() >= lease, "{lease:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_declared_dead_and_registers_again() {
    let nodes = TestNodes::of(3).await;
    let (owner, witness) = owner_and_witness(&nodes).await;
    nodes.create_session(owner, "g").await;
    nodes.create_assigned(owner, "m").await;
    let silent = nodes.process(owner).node();
    nodes.cut_off(&[owner]);
    let took = nodes.wait_until_dead(witness, &silent).await;
    assert!(
        (Duration::from_millis(4_500)..secs(9)).contains(&took),
        "{took:?}"
    );
    assert_eq!(nodes.agent(owner).remaining_lease(), Duration::ZERO);
    nodes.wait_for_new_owner(witness, "g", &silent).await;
    nodes.wait_for_new_owner(witness, "m", &silent).await;

    assert_eq!(nodes.agent(owner).status().phase, NodePhase::Registered);
    nodes.network.heal();
    nodes.wait_for_phase(owner, NodePhase::Ended).await;
    assert_eq!(nodes.agent(owner).remaining_lease(), Duration::ZERO);
    let begun = nodes.agent(owner).renew_incarnation();
    assert_ne!(begun.node, silent);
    nodes.wait_until_all_live().await;
    assert_eq!(nodes.process(owner).node(), begun.node);
    assert_eq!(nodes.state(owner, &begun.node), NodeState::Alive);
    // Its former sessions do not come back by themselves.
    assert_ne!(nodes.owner(owner, "g").name, begun.node.name);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_gets_group_sessions_back_at_once_and_others_after_the_old_lease() {
    let mut nodes = TestNodes::of(3).await;
    let (owner, witness) = owner_and_witness(&nodes).await;
    nodes.create_session(owner, "g").await;
    nodes.create_assigned(owner, "m").await;
    let old = nodes.process(owner).node();
    let previous = nodes.restart(owner);
    let new = nodes.process(owner).node();
    let (to, took) = nodes.wait_for_new_owner(witness, "g", &old).await;
    assert_eq!(to, new);
    println!("moved within {took:?}");
    assert!(took < Duration::from_millis(2_000), "{took:?}");
    let (to, took) = nodes.wait_for_new_owner(witness, "m", &old).await;
    assert_eq!(to, new);
    // The first process does not know of the new one, and may serve until its lease ends.
    assert_eq!(previous.remaining_lease(), Duration::ZERO);
    assert!(took < secs(6), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_counts_refusals_at_once_and_silence_from_its_election() {
    let mut nodes = TestNodes::of(5).await;
    let leader = nodes.leader().await;
    let silent = (leader + 1) % 5;
    let witness = (leader + 2) % 5;
    nodes.create_session(leader, "g").await;
    nodes.create_assigned(leader, "m").await;
    let quiet = nodes.process(silent).node();
    nodes.cut_off(&[silent]);
    // The node is silent for the old leader for a while.
    always(secs(2), || {
        assert_eq!(nodes.state(witness, &quiet), NodeState::Alive)
    })
    .await;
    let crashed = nodes.crash(leader).await;
    let dead = crashed.node();
    let lost = tokio::time::Instant::now();
    let (_, took) = nodes.wait_for_new_owner(witness, "g", &dead).await;
    println!("moved within {took:?}");
    assert!(took < Duration::from_millis(4_500), "{took:?}");
    nodes.wait_for_new_owner(witness, "m", &dead).await;
    assert_eq!(crashed.agent.remaining_lease(), Duration::ZERO);
    nodes.wait_until_dead(witness, &quiet).await;
    let took = lost.elapsed();
    assert!((secs(5)..secs(12)).contains(&took), "{took:?}");
}

/// Its followers know since when it has been silent, so the time for the election is not added.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silence_of_a_lost_leader_counts_from_its_last_contact() {
    // A node that was frozen for a moment starts to count again. On a busy machine this may happen
    // once.
    for _ in 0..3 {
        let (elected, took) = cut_a_leader_off().await;
        println!("new leader after {elected:?}, dead after {took:?}");
        if took < elected + death_after() - Duration::from_millis(500) {
            return;
        }
    }
    panic!("the time for the election is added");
}

/// Returns how long it takes until there is a new leader, and until the old one is dead.
async fn cut_a_leader_off() -> (Duration, Duration) {
    // Elections take long enough to be visible, and about as long as the rule allows.
    let timing = crate::ConsensusTiming {
        election_timeout_min: Duration::from_millis(600),
        election_timeout_max: Duration::from_millis(760),
        ..crate::ConsensusTiming::default()
    };
    let nodes = TestNodes::with_timing(3, timing).await;
    let (other, witness) = owner_and_witness(&nodes).await;
    let leader = nodes.leader().await;
    nodes.create_session(leader, "g").await;
    let silent = nodes.process(leader).node();
    let start = tokio::time::Instant::now();
    nodes.cut_off(&[leader]);
    nodes.leader_among(&[other, witness]).await;
    let elected = start.elapsed();
    nodes.wait_until_dead(witness, &silent).await;
    let took = start.elapsed();
    // The last contact may have been one heartbeat interval earlier, or a message that was under
    // way.
    assert!(
        took > death_after() - Duration::from_millis(500),
        "{took:?}"
    );
    nodes.wait_for_new_owner(witness, "g", &silent).await;
    for node in [other, witness] {
        let living = nodes.process(node).node();
        assert_eq!(nodes.state(witness, &living), NodeState::Alive);
    }
    (elected, took)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_leader_does_not_declare_others_dead() {
    let nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    for _ in 0..3 {
        nodes.process(leader).clock.advance(secs(20));
        assert_eq!(nodes.agent(leader).remaining_lease(), Duration::ZERO);
        let all = (0..3).map(|n| nodes.process(n).node());
        let all: Vec<_> = all.collect();
        always(secs(1), || {
            for node in &all {
                assert_eq!(nodes.state(leader, node), NodeState::Alive);
            }
        })
        .await;
        nodes.wait_until_all_live().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_of_all_nodes_every_session_has_a_live_owner() {
    let mut nodes = TestNodes::of(3).await;
    let names: Vec<String> = (0..12).map(|n| format!("s{n}")).collect();
    for (number, name) in names.iter().enumerate() {
        match number % 4 {
            0 => nodes.create_assigned(number % 3, name).await,
            _ => nodes.create_session(number % 3, name).await,
        }
    }
    for number in 0..3 {
        nodes.crash(number).await;
    }
    for number in (0..3).rev() {
        nodes.start(number).await;
    }
    nodes.wait_until_all_live().await;
    for name in &names {
        eventually(&format!("a live owner of {name}"), || async {
            let is_owned = |n| nodes.state(n, &nodes.owner(n, name)) == NodeState::Alive;
            (0..3).all(is_owned).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_process_that_is_declared_dead_continues_to_drain() {
    let mut nodes = TestNodes::of(3).await;
    let (drains, witness) = owner_and_witness(&nodes).await;
    let silent = nodes.process(drains).node();
    assert_eq!(nodes.agent(witness).drain(&silent.name).await, Ok(()));
    nodes.cut_off(&[drains]);
    nodes.wait_until_dead(witness, &silent).await;
    nodes.network.heal();
    nodes.wait_for_phase(drains, NodePhase::Ended).await;
    let begun = nodes.agent(drains).renew_incarnation().node;
    eventually("the drain to go on", || async {
        (nodes.state(witness, &begun) == NodeState::Draining).then_some(())
    })
    .await;
    // Another process on the same volume does not continue the drain.
    nodes.restart(drains);
    nodes.wait_until_all_live().await;
    let restarted = nodes.process(drains).node();
    always(Duration::from_secs(1), || {
        assert_eq!(nodes.state(drains, &restarted), NodeState::Alive);
    })
    .await;
}
