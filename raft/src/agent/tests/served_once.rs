//! Tests that at most one process serves a manually assigned session, whatever happens to links,
//! processes and clocks. No Kafka broker fences such a session.
//!
//! A process serves a session if its own replica of the registry shows it as the owner, and its
//! lease is valid. This is checked for crashed processes too, because no other node can know that
//! they have stopped. A run prints the command that repeats it. The same seed repeats the faults,
//! but not the timing.

use std::sync::Arc;
use std::time::Duration;

use nodes::{TestNodes, TestProcess};
use sluice_types::Epoch;

use super::*;
use crate::registry::tests::id;
use crate::store::tests::disk::SplitMix64;

const NODES: usize = 3;
const SESSIONS: [&str; 3] = ["m0", "m1", "m2"];

/// A process that may serve sessions, whether it still runs or not.
struct ServingProcess {
    consensus: Arc<Consensus>,
    agent: Arc<NodeAgent>,
}

impl ServingProcess {
    fn of(process: &TestProcess) -> Self {
        Self {
            consensus: process.consensus.clone(),
            agent: process.agent.clone(),
        }
    }

    fn served_epoch(&self, name: &str) -> Option<Epoch> {
        let session = self.consensus.replica.lookup(&id(name))?;
        let is_own = session.owner == self.agent.status().node;
        (is_own && !self.agent.remaining_lease().is_zero()).then_some(session.epoch)
    }
}

#[track_caller]
fn assert_served_once(servers: &[ServingProcess], seed: u64) {
    for name in SESSIONS {
        let look = |at: usize| servers[at].served_epoch(name).map(|epoch| (at, epoch));
        let first: Vec<_> = (0..servers.len()).filter_map(look).collect();
        if first.len() < 2 {
            continue;
        }
        // The first check takes time: one process may have stopped before another started. A
        // process that still serves now also did when the last one was checked.
        let (last, rest) = first.split_last().unwrap();
        let still: Vec<_> = rest
            .iter()
            .filter(|seen| look(seen.0) == Some(**seen))
            .collect();
        assert!(
            still.is_empty(),
            "seed {seed}: {name} is served by {still:?} and {last:?}"
        );
    }
}

/// Begins a new incarnation on each node whose incarnation has ended, as a process does.
fn renew_all(nodes: &TestNodes) {
    for number in nodes.running() {
        if nodes.agent(number).status().phase == NodePhase::Ended {
            nodes.agent(number).renew_incarnation();
        }
    }
}

async fn inject_fault(
    nodes: &mut TestNodes,
    servers: &mut Vec<ServingProcess>,
    rng: &mut SplitMix64,
) {
    let one = rng.below(NODES);
    let is_running = nodes.running().contains(&one);
    match rng.below(8) {
        0 | 1 => nodes.cut_off(&[one]),
        2 | 3 => nodes.network.heal(),
        4 => nodes.advance_all_clocks(Duration::from_millis(500 * rng.below(14) as u64)),
        5 if is_running => {
            nodes.restart(one);
            servers.push(ServingProcess::of(nodes.process(one)));
        }
        _ if !is_running => {
            nodes.start(one).await;
            servers.push(ServingProcess::of(nodes.process(one)));
        }
        _ if nodes.running().len() == NODES => {
            nodes.crash(one).await;
        }
        _ => {}
    }
}

async fn run_with_faults(seed: u64) {
    let mut nodes = TestNodes::of(NODES).await;
    for (number, name) in SESSIONS.into_iter().enumerate() {
        nodes.create_assigned(number, name).await;
    }
    let mut servers: Vec<ServingProcess> = (0..NODES)
        .map(|n| ServingProcess::of(nodes.process(n)))
        .collect();
    let mut rng = SplitMix64(seed);
    for _ in 0..10 {
        inject_fault(&mut nodes, &mut servers, &mut rng).await;
        // Gives the fault time to take effect. There is no event to wait for.
        let time = Duration::from_millis(200 + rng.below(2_500) as u64);
        always(time, || {
            assert_served_once(&servers, seed);
            renew_all(&nodes);
        })
        .await;
    }
    nodes.network.heal();
    for number in 0..NODES {
        if !nodes.running().contains(&number) {
            nodes.start(number).await;
            servers.push(ServingProcess::of(nodes.process(number)));
        }
    }
    eventually(&format!("seed {seed}: an owner for all"), || async {
        assert_served_once(&servers, seed);
        renew_all(&nodes);
        let is_served = |name: &str| {
            servers
                .iter()
                .any(|server| server.served_epoch(name).is_some())
        };
        SESSIONS.iter().all(|name| is_served(name)).then_some(())
    })
    .await;
    let epochs: Vec<u64> = SESSIONS
        .iter()
        .filter_map(|name| nodes.registry(0).lookup(&id(name)))
        .map(|session| session.epoch.get())
        .collect();
    println!(
        "seed {seed}: {} processes, epochs {epochs:?}",
        servers.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_assigned_session_is_served_by_one_process_whatever_happens() {
    // The seed can be set, as for the tests with real processes.
    let first: u64 = match std::env::var("SLUICE_TEST_SEED") {
        Ok(seed) => seed.parse().expect("SLUICE_TEST_SEED is a number"),
        Err(_) => 1,
    };
    eprintln!(
        "this run again: SLUICE_TEST_SEED={first} cargo test -p sluice-raft --lib -- served_once"
    );
    tokio::join!(
        run_with_faults(first),
        run_with_faults(first.wrapping_add(1)),
        run_with_faults(first.wrapping_add(2))
    );
}
