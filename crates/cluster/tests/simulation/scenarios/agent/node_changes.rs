//! Nodes register, are drained and are removed, by an operator or by the leader.

use sluice_raft::ProtocolVersion;
use sluice_raft::agent::{NodeChangeError, NodePhase};

use super::*;
use crate::simulate;

fn is_removed(witness: usize, number: usize) -> Result<(), String> {
    let entry = registry(witness).node(&name(number));
    require(entry.is_none(), format!("n{number} is still a node"))
}

#[track_caller]
fn wait_for_phase(cluster: &mut Cluster, number: usize, expected: NodePhase) {
    cluster.wait_for(PATIENCE, || {
        let phase = agent(number).status().phase;
        require(phase == expected, format!("n{number} is {phase:?}"))
    });
}

#[test]
fn a_node_drains_and_comes_back_whoever_is_asked() {
    simulate(1, || {
        let (mut cluster, all) = start::<3>();
        for asked in all {
            let agent = agent(asked);
            let target = incarnation(1);
            cluster.call(asked, |_| async move {
                for _ in 0..2 {
                    assert_eq!(agent.drain(&target.name).await, Ok(()));
                    assert_eq!(state(asked, &target), NodeState::Draining);
                }
                for _ in 0..2 {
                    assert_eq!(agent.undrain(&target.name).await, Ok(()));
                    assert_eq!(state(asked, &target), NodeState::Alive);
                }
                assert_eq!(
                    agent.remove(&target.name).await,
                    Err(NodeChangeError::NotDead)
                );
                assert_eq!(agent.drain(&name(9)).await, Err(NodeChangeError::Unknown));
            });
        }
    });
}

#[test]
fn the_last_node_that_accepts_work_cannot_be_drained() {
    simulate(1, || {
        let (mut cluster, [leader, drained, dies]) = start();
        let dead = incarnation(dies);
        cluster.kill(dies);
        wait_until_dead(&mut cluster, leader, &dead);
        drain(&mut cluster, drained);

        let agent = agent(leader);
        cluster.call(leader, |_| async move {
            let refused = agent.drain(&name(leader)).await;
            assert_eq!(refused, Err(NodeChangeError::LastNode));
            assert_eq!(agent.drain(&name(drained)).await, Ok(()));
        });
        assert_alive(leader, &[incarnation(leader)]);
    });
}

#[test]
fn a_dead_node_can_only_be_removed_and_is_a_voter_until_then() {
    simulate(1, || {
        let (mut cluster, [leader, fails, witness, _]) = start();
        let dead = incarnation(fails);
        cluster.kill(fails);
        wait_until_dead(&mut cluster, witness, &dead);
        assert!(voters(leader).contains(&fails));

        let agent = agent(witness);
        cluster.call(witness, |_| async move {
            assert_eq!(agent.drain(&dead.name).await, Err(NodeChangeError::Dead));
            assert_eq!(agent.undrain(&dead.name).await, Err(NodeChangeError::Dead));
            assert_eq!(agent.remove(&dead.name).await, Ok(()));
            assert_eq!(
                agent.remove(&dead.name).await,
                Err(NodeChangeError::Unknown)
            );
        });
        wait_for_voters(&mut cluster, &running());
        start_node(&mut cluster, fails);
        wait_for_leases(&mut cluster);
        wait_for_voters(&mut cluster, &[0, 1, 2, 3]);
    });
}

#[test]
fn the_leader_removes_a_stopped_node_but_not_a_failed_voter() {
    simulate(1, || {
        network().timing.forget_after = ms(1_000);
        let (mut cluster, [leader, stops, fails, _]) = start();
        let failed = incarnation(fails);
        stop_gracefully(&mut cluster, &[stops]);
        cluster.kill(fails);

        cluster.wait_for(PATIENCE, || is_removed(leader, stops));
        assert_eq!(agent_report(&mut cluster, leader).nodes.len(), 3);
        cluster.run_and_check(ms(2_000), || {
            assert_eq!(raft_status(leader).members.len(), 3);
            assert!(voters(leader).contains(&fails));
            assert_eq!(registry(leader).node(&failed.name).unwrap().id, failed);
        });
    });
}

#[test]
fn the_time_until_a_stopped_node_is_removed_counts_from_its_death_and_not_per_leader() {
    simulate(1, || {
        network().timing.forget_after = ms(4_000);
        let (mut cluster, [leader, stops, other]) = start();
        let stopped = incarnation(stops);
        stop_gracefully(&mut cluster, &[stops]);
        wait_until_dead(&mut cluster, leader, &stopped);
        cluster.run_for(ms(2_500));

        step_down(leader);
        cluster.wait_for(ms(500), || leader_among(&[other]));
        assert_eq!(raft_status(other).members.len(), 3);
        cluster.wait_for(ms(3_000), || is_removed(other, stops));
    });
}

#[test]
fn after_a_version_raise_an_old_release_cannot_register() {
    simulate(1, || {
        let (mut cluster, [only]) = start();
        network().version = Some(ProtocolVersion::from_number(
            ProtocolVersion::LATEST.get() + 1,
        ));
        restart(&mut cluster, only);
        wait_for_leases(&mut cluster);
        // The leader raises the version by itself.
        cluster.run_for(ms(500));

        network().version = None;
        restart(&mut cluster, only);
        wait_for_phase(&mut cluster, only, NodePhase::TooOld);
        assert_eq!(agent(only).renew_incarnation().phase, NodePhase::TooOld);
    });
}

#[test]
fn a_new_process_registers_only_when_a_follower_reaches_it_too() {
    simulate(1, || {
        let (mut cluster, [_, follower, restarted]) = start();
        network().cut.insert((follower, restarted));
        restart(&mut cluster, restarted);
        cluster.run_and_check(ms(3_000), || {
            assert_eq!(agent(restarted).status().phase, NodePhase::Registering);
        });
        heal();
        wait_for_phase(&mut cluster, restarted, NodePhase::Registered);
    });
}
