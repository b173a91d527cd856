//! Nodes are cut off from a majority.

use sluice_raft::Error;

use super::*;
use crate::scenarios::{Fault, begin};
use crate::simulate;

#[test]
fn a_minority_declares_nobody_dead_and_grants_nothing() {
    simulate(1, || {
        let (mut cluster, [leader, follower, majority @ ..]) = start::<5>();
        let minority = [leader, follower];
        let all = incarnations();
        create_sessions(&mut cluster, follower, &["c"]);
        for one in minority {
            for other in majority {
                network().cut.extend([(one, other), (other, one)]);
            }
        }
        cluster.run_and_check(ms(3_200), || assert_alive(leader, &all));
        cluster.run_and_check(ms(4_000), || {
            assert_alive(leader, &all);
            assert_eq!(minority.map(lease), [Duration::ZERO; 2]);
        });
        // If the deadline ends while a request is under way, its outcome is unknown.
        let mut outcomes = (0..10).map(|_| propose_deletion(&mut cluster, follower, "c"));
        let known = outcomes.find(|outcome| *outcome != Err(Error::OutcomeUnknown));
        assert_eq!(known, Some(Err(Error::NoQuorum)));

        for number in minority {
            wait_until_dead(&mut cluster, majority[0], &all[number]);
        }
        for number in majority {
            assert_ne!(lease(number), Duration::ZERO);
            assert_eq!(incarnation(number), all[number]);
        }
        heal();
        for number in minority {
            wait_until_abandoned(&mut cluster, &all[number]);
        }
        wait_for_leases(&mut cluster);
    });
}

#[test]
fn a_full_partition_declares_no_node_dead() {
    simulate(1, || {
        let (mut cluster, numbers) = start::<3>();
        let all = incarnations();
        let nobody_is_dead = || numbers.iter().for_each(|it| assert_alive(*it, &all));
        for number in numbers {
            begin(&mut cluster, Fault::Isolation, number);
        }
        cluster.run_and_check(ms(8_000), nobody_is_dead);
        assert_eq!(numbers.map(lease), [Duration::ZERO; 3]);
        heal();
        wait_for_leases(&mut cluster);
        cluster.run_and_check(ms(1_000), nobody_is_dead);
        assert_eq!(incarnations(), all);
    });
}
