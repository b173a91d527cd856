//! Which nodes are excluded while some or all of them do not reach Kafka.

use sluice_raft::agent::KafkaContact::{self, Lost, New, Stable, Unsteady};

use super::*;
use crate::scenarios::{Fault, begin, end};
use crate::{choose_by_seed, simulate};

fn set_contacts<const N: usize>(contacts: [(usize, KafkaContact); N]) {
    network().kafka_contacts.extend(contacts);
}

/// Checks that exactly these nodes become and stay excluded, in their own view and in the registry.
#[track_caller]
fn assert_excluded(cluster: &mut Cluster, excluded: &[usize]) {
    let check = || {
        running().into_iter().try_for_each(|number| {
            let expected = excluded.contains(&number);
            let decided = node(number).unwrap().member.is_excluded();
            let recorded = registry(number).node(&name(number)).unwrap().is_excluded;
            let problem = format!("exclusion of n{number}: decided {decided}, recorded {recorded}");
            require(decided == expected && recorded == expected, problem)
        })
    };
    cluster.wait_for(PATIENCE, check);
    cluster.run_and_check(ms(1_000), || check().unwrap());
}

/// Returns the entry of the node's next incarnation, as soon as `witness` has it.
#[track_caller]
fn wait_for_successor(cluster: &mut Cluster, witness: usize, former: &NodeId) -> sluice_raft::Node {
    cluster.wait_for(PATIENCE, || {
        let entry = registry(witness).node(&former.name).unwrap();
        require(entry.id != *former, format!("{former} is not replaced"))?;
        Ok(entry)
    })
}

#[test]
fn a_node_is_excluded_only_while_another_one_can_do_its_work() {
    simulate(1, || {
        let (mut cluster, [leader, a, b]) = start();
        // Kafka comes back for one node after the other.
        set_contacts([(leader, Lost), (a, Unsteady), (b, New)]);
        assert_excluded(&mut cluster, &[]);
        // Two of three nodes are without it, and one of them leads.
        set_contacts([(leader, Lost), (a, Lost), (b, Stable)]);
        assert_excluded(&mut cluster, &[leader, a]);
        // Nothing changes while no node has it for long.
        set_contacts([(leader, Lost), (a, Unsteady), (b, Lost)]);
        assert_excluded(&mut cluster, &[leader, a]);
        set_contacts([(leader, Lost), (a, Stable), (b, Lost)]);
        assert_excluded(&mut cluster, &[leader, b]);

        // The last working node is lost. At least one other must work then.
        cluster.kill(a);
        cluster.wait_for(PATIENCE, || {
            let works = |number| registry(b).node(&name(number)).unwrap().accepts_work();
            let is_replaced = !works(a) && (works(leader) || works(b));
            require(is_replaced, format!("no node works in place of n{a}"))
        });
    });
}

#[test]
fn a_node_that_returns_without_kafka_is_excluded_from_its_registration_on() {
    simulate(1, || {
        let (mut cluster, [leader, number, _]) = start();
        let silent = incarnation(number);
        set_contacts([(leader, Stable), (number, Unsteady)]);
        begin(&mut cluster, Fault::Isolation, number);
        wait_until_dead(&mut cluster, leader, &silent);

        heal();
        let returned = wait_for_successor(&mut cluster, leader, &silent);
        assert!(returned.is_excluded);
        assert_eq!(returned.revision, 0);
    });
}

#[test]
fn a_restart_does_not_end_an_exclusion_while_no_node_is_known_to_reach_kafka() {
    simulate(1, || {
        let (mut cluster, [leader, number, other]) = start();
        set_contacts([(leader, Stable), (number, Lost), (other, New)]);
        assert_excluded(&mut cluster, &[number]);
        set_contacts([(leader, New)]);
        assert_excluded(&mut cluster, &[number]);

        let excluded = incarnation(number);
        restart(&mut cluster, number);
        assert!(wait_for_successor(&mut cluster, leader, &excluded).is_excluded);
    });
}

#[test]
fn a_node_that_is_cut_off_from_everything_is_not_ready_and_works_at_once_afterwards() {
    simulate(4, || {
        let (mut cluster, [leader, follower, witness]) = start();
        let number = choose_by_seed(&[leader, follower]);
        // The others have reached Kafka for long enough that this node could be excluded.
        cluster.run_for(ms(10_000 + fastrand::u64(..2_000)));
        let former = incarnation(number);
        let faults = [Fault::Isolation, Fault::NoKafka];
        for fault in faults {
            begin(&mut cluster, fault, number);
        }
        cluster.run_for(ms(3_100));
        cluster.run_and_check(ms(9_000), || {
            assert_eq!(absence(number), Some(Absence::CutOff));
        });

        for fault in faults {
            end(&mut cluster, fault, number);
        }
        // A simulated node checks Kafka every two seconds.
        cluster.wait_for(ms(3_500), || {
            let entry = registry(witness).node(&former.name).unwrap();
            let works = entry.id != former && entry.accepts_work() && absence(number).is_none();
            require(works, format!("n{number} is {entry:?}"))
        });
        assert_excluded(&mut cluster, &[]);
    });
}
