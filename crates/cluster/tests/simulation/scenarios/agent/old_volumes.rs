//! A follower starts with an older copy of its own volume.

use std::fs;
use std::path::Path;

use super::*;
use crate::node::volume;
use crate::{choose_by_seed, simulate};

const COPY: &str = "copy";

/// Copies the volume of a follower, and lets it acknowledge the session "c" afterwards.
fn copy_volume_before_a_change(cluster: &mut Cluster, leader: usize, follower: usize) {
    cluster.kill(follower);
    fs::create_dir(COPY).unwrap();
    for file in fs::read_dir(volume(follower)).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), Path::new(COPY).join(file.file_name())).unwrap();
    }
    start_node(cluster, follower);
    wait_for_leases(cluster);
    create_sessions(cluster, leader, &["c"]);
}

fn start_from_copy(cluster: &mut Cluster, number: usize) {
    cluster.lose_volume(number);
    fs::rename(COPY, volume(number)).unwrap();
    start_node(cluster, number);
}

#[test]
fn a_follower_with_an_older_copy_of_its_volume_catches_up() {
    simulate(2, || {
        let size = choose_by_seed(&[3, 2]);
        let mut cluster = start_without_clients(size, Tolerance::Nothing);
        let leader = wait_for_leader(&mut cluster);
        let follower = (leader + 1) % size;
        copy_volume_before_a_change(&mut cluster, leader, follower);
        let term = raft_status(leader).term;

        start_from_copy(&mut cluster, follower);
        wait_for_leases(&mut cluster);
        assert!(session(follower, "c").is_active());
        assert_eq!(raft_status(leader).term, term);
    });
}

/// The leader cannot know whether the other two have elected another one, and committed entries.
#[test]
fn a_follower_that_has_lost_entries_completes_no_majority_for_the_leader() {
    simulate(1, || {
        let (mut cluster, [leader, follower, other]) = start();
        copy_volume_before_a_change(&mut cluster, leader, follower);
        cluster.kill(other);
        start_from_copy(&mut cluster, follower);
        cluster.run_for(ms(3_100));
        cluster.run_and_check(ms(8_000), || {
            assert_eq!([leader, follower].map(lease), [Duration::ZERO; 2]);
        });

        start_node(&mut cluster, other);
        wait_for_leases(&mut cluster);
        assert!(session(follower, "c").is_active());
    });
}
