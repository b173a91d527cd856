//! Tests that sessions are rebalanced over running nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use nodes::TestNodes;
use sluice_types::Handover;

use super::*;
use crate::registry::tests::id;
use crate::{Command, Move, RegistryHandle};

/// Hands over the sessions that the leader asks for, as a node does.
async fn hand_over_requested(agent: Arc<NodeAgent>, registry: RegistryHandle) {
    let mut asked = agent.requested_moves();
    while asked.changed().await.is_ok() {
        let moves = asked.borrow_and_update().clone();
        let moves = moves.into_iter().map(|asked| {
            let to = Move {
                epoch: asked.claim.epoch,
                assignment_revision: 0,
                to: asked.to,
                handover: Some(Handover {
                    start_overrides: Default::default(),
                    client_positions: Default::default(),
                    first_uncommitted: Default::default(),
                    held_since: Default::default(),
                    idle_time: Duration::ZERO,
                }),
            };
            (asked.claim.id, to)
        });
        let moves: BTreeMap<_, _> = moves.collect();
        if !moves.is_empty() {
            // If this fails, the leader asks again.
            let _ = registry.propose(Command::Move { moves }).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_rebalanced_until_they_are_about_even() {
    let nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    // The leader has too many sessions itself, and asks itself to hand some over.
    let full = leader;
    let other = (leader + 1) % 3;
    let names: Vec<String> = (0..18).map(|n| format!("s{n:02}")).collect();
    for (number, name) in names.iter().enumerate() {
        let owner = if number < 10 { full } else { other };
        nodes.create_session(owner, name).await;
        let mut idlest = nodes.process(owner).heartbeat_source.longest_idle.lock();
        idlest.push(id(name));
    }
    let tasks = [full, other].map(|number| {
        let agent = nodes.agent(number).clone();
        tokio::spawn(hand_over_requested(agent, nodes.registry(number)))
    });
    let counts = || {
        let registry = nodes.process(other).consensus.replica.read();
        (0..3)
            .map(|n| registry.owned_count(&nodes.process(n).node()))
            .collect::<Vec<_>>()
    };
    let even = eventually("an even load", || async {
        let counts = counts();
        let is_even = counts.iter().all(|count| (5..=7).contains(count));
        is_even.then_some(counts)
    })
    .await;
    eventually("the end of the requested moves", || async {
        let is_asked = |n: &usize| !nodes.agent(*n).requested_moves().borrow().is_empty();
        (![0, 1, 2].iter().any(is_asked)).then_some(())
    })
    .await;
    assert_eq!(even.iter().sum::<usize>(), names.len());
    let rest = counts();
    always(Duration::from_secs(3), || assert_eq!(counts(), rest)).await;
    // Each session has moved once at most.
    for name in &names {
        let session = nodes.registry(other).lookup(&id(name));
        let epoch = session.map(|session| session.epoch);
        assert!(epoch <= Some(sluice_types::Epoch::FIRST.next()), "{name}");
    }
    let counted =
        [full, other].map(|n| nodes.process(n).consensus.counters.moved_count("rebalance"));
    let third = 3 - full - other;
    assert_eq!(counted.iter().sum::<u64>(), rest[third] as u64);
    for task in tasks {
        task.abort();
    }
}
