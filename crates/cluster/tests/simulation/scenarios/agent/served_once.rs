//! At most one process may serve a manually assigned session, because no broker fences it.
//!
//! A process may serve a session if its own replica shows it as the owner, and its lease is valid.
//! That includes crashed processes, because no other node can know that they have stopped.

use super::*;
use crate::cluster::NodeClock;
use crate::scenarios::{Fault, begin};
use crate::simulate;

const SESSIONS: [&str; 3] = ["a", "b", "c"];

/// A process, and what its replica says about it at some time.
#[derive(Clone)]
struct Process {
    identity: NodeIdentity,
    clock: Arc<NodeClock>,
    sessions: Vec<SessionView>,
}

impl Process {
    fn of(number: usize) -> Self {
        Self {
            identity: identity(number),
            clock: node(number).unwrap().clock.clone(),
            sessions: registry(number).owned_by(&incarnation(number)),
        }
    }

    fn may_serve(&self, id: &str) -> bool {
        let is_owner = self.sessions.iter().any(|it| it.id.as_str() == id);
        is_owner && !self.identity.remaining_lease().is_zero()
    }
}

fn all_processes(crashed: &[Process]) -> Vec<Process> {
    let running = running().into_iter().map(Process::of);
    running.chain(crashed.iter().cloned()).collect()
}

fn assert_served_once(crashed: &[Process]) {
    let processes = all_processes(crashed);
    for id in SESSIONS {
        let servers = processes.iter().filter(|it| it.may_serve(id));
        let servers = Vec::from_iter(servers.map(|it| it.identity.node()));
        assert!(servers.len() <= 1, "{id} is served by {servers:?}");
    }
}

fn inject_fault(cluster: &mut Cluster, crashed: &mut Vec<Process>) {
    let number = fastrand::usize(..3);
    match fastrand::u32(..8) {
        0 | 1 => begin(cluster, Fault::Isolation, number),
        2 | 3 => heal(),
        4 => {
            let time = ms(fastrand::u64(..7_000));
            tracing::info!(?time, "all machines are suspended");
            all_processes(crashed)
                .iter()
                .for_each(|it| it.clock.jump(time));
        }
        _ if node(number).is_none() => cluster.start(number),
        5 => {
            crashed.push(Process::of(number));
            begin(cluster, Fault::Crash, number);
            cluster.start(number);
        }
        _ if running().len() == 3 => {
            crashed.push(Process::of(number));
            begin(cluster, Fault::Crash, number);
        }
        _ => {}
    }
}

#[test]
fn an_assigned_session_is_served_by_one_process_whatever_happens_to_links_and_clocks() {
    simulate(2, || {
        // An owner that hands a session over stops serving it before its replica shows the move.
        network().without_handovers = true;
        let (mut cluster, _) = start::<3>();
        for (number, id) in SESSIONS.into_iter().enumerate() {
            create_assigned(&mut cluster, number, id);
        }
        let mut crashed = Vec::new();
        for _ in 0..15 {
            inject_fault(&mut cluster, &mut crashed);
            let time = ms(fastrand::u64(200..2_700));
            cluster.run_and_check(time, || assert_served_once(&crashed));
        }

        heal();
        (0..3).for_each(|number| cluster.start(number));
        cluster.wait_for(PATIENCE, || {
            assert_served_once(&crashed);
            let processes = Vec::from_iter(running().into_iter().map(Process::of));
            SESSIONS.iter().try_for_each(|id| {
                let is_served = processes.iter().any(|it| it.may_serve(id));
                require(is_served, format!("{id} is not served"))
            })
        });
    });
}
