//! Tests Raft members that join, leave, and come back with new volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use sluice_types::Timestamp;
use tokio::sync::Notify;

use super::cluster::InProcessCluster;
use super::*;
use crate::consensus::leader_handle::AddMemberResult;
use crate::registry::tests::{change_node, node, registration};
use crate::types::RaftMember;
use crate::{NodeState, RaftId, recover};

fn short_intervals() -> ConsensusTiming {
    ConsensusTiming {
        membership_interval: Duration::from_millis(100),
        ..ConsensusTiming::default()
    }
}

/// Starts `size` members, and lets the first `initial_voters` of them form a cluster.
async fn with_membership(
    size: usize,
    initial_voters: usize,
    timing: ConsensusTiming,
) -> InProcessCluster {
    let mut cluster = InProcessCluster::without_bootstrap(size, timing).await;
    for member in 0..initial_voters {
        cluster.run_membership(member, initial_voters);
    }
    let all: Vec<usize> = (0..initial_voters).collect();
    eventually("a cluster", || async {
        let mut members = all.iter().map(|member| cluster.member(*member).status());
        members.all(|status| status.leader.is_some()).then_some(())
    })
    .await;
    cluster
}

async fn assert_one_cluster_forms(order: [usize; 3]) {
    let mut cluster = InProcessCluster::without_bootstrap(3, short_intervals()).await;
    for member in order {
        cluster.run_membership(member, 3);
    }
    cluster.wait_for_voters(&[0, 1, 2]).await;
    let clusters = (0..3).map(|member| cluster.member(member).identity.cluster_id());
    let clusters: Vec<_> = clusters.collect();
    assert!(clusters[0].is_some());
    assert_eq!(clusters[0], clusters[1]);
    assert_eq!(clusters[0], clusters[2]);
    let registered = cluster
        .registry(2)
        .propose(crate::registry::tests::register("a", 1))
        .await;
    assert_eq!(registered, Ok(CommandOutcome::ClusterChanged));
    cluster.create_session(1, "c").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_member_uses_the_latest_peer_list() {
    let mut cluster = InProcessCluster::without_bootstrap(1, short_intervals()).await;
    let initial_voters = Arc::new(AtomicUsize::new(3));
    let voters = Arc::clone(&initial_voters);
    let calls = Arc::new(Notify::new());
    let notify = Arc::clone(&calls);
    cluster.run_membership_with(0, move || {
        notify.notify_one();
        voters.load(Ordering::Relaxed)
    });
    // The second call comes after the first attempt has found no peer.
    calls.notified().await;
    calls.notified().await;
    assert!(cluster.member(0).status().voters.is_empty());
    initial_voters.store(1, Ordering::Relaxed);
    cluster.wait_for_voters(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_order_of_starting_forms_one_cluster() {
    assert_one_cluster_forms([0, 1, 2]).await;
    assert_one_cluster_forms([2, 1, 0]).await;
    assert_one_cluster_forms([1, 0, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_peers_is_a_cluster_of_one() {
    let cluster = with_membership(1, 1, short_intervals()).await;
    cluster.wait_for_voters(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_member_joins_through_any_peer_and_becomes_a_voter() {
    let mut cluster = with_membership(4, 3, short_intervals()).await;
    cluster.run_membership(3, 3);
    cluster.wait_for_voters(&[0, 1, 2, 3]).await;
    let read = read(&cluster, 3, "c").await;
    assert_eq!(read, Ok(None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_volume_takes_the_place_of_the_lost_one() {
    let mut cluster = with_membership(3, 3, short_intervals()).await;
    // This includes the member that formed the cluster.
    for lost in [2, 0] {
        let before = cluster.member(lost).raft_id();
        cluster.stop(lost).await;
        cluster.lose_volume(lost);
        cluster.start(lost).await;
        cluster.run_membership(lost, 3);
        cluster.wait_for_voters(&[0, 1, 2]).await;
        assert_ne!(cluster.member(lost).raft_id(), before);
        eventually("the old volume to be forgotten", || async {
            let leader = cluster.leader().await;
            let members = cluster.member(leader).status().members;
            (!members.contains_key(&before)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_can_change_its_address() {
    let mut cluster = InProcessCluster::without_bootstrap(2, short_intervals()).await;
    cluster.member(0).bootstrap(BTreeMap::new()).await.unwrap();
    cluster.stop(0).await;
    // The membership now has an address for it at which nothing listens.
    let nowhere = RaftMember {
        name: "n0".to_owned(),
        address: "localhost:1".to_owned(),
    };
    let at = Timestamp::from_millis(1);
    recover(cluster.volume_dir(0), nowhere, at).await.unwrap();
    cluster.start(0).await;
    for member in [0, 1] {
        cluster.run_membership(member, 2);
    }
    cluster.wait_for_voters(&[0, 1]).await;
}

async fn register_node(cluster: &InProcessCluster, name: &str, raft_id: RaftId) {
    let mut registration = registration(node(name), None);
    registration.raft_id = raft_id;
    let registered = cluster
        .registry(0)
        .propose(Command::RegisterNode(registration))
        .await;
    assert_eq!(registered, Ok(CommandOutcome::ClusterChanged));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_voter_becomes_a_learner_and_a_voter_again_after_the_drain() {
    let cluster = with_membership(3, 3, short_intervals()).await;
    let leader = cluster.leader().await;
    let drains = (leader + 1) % 3;
    let rest: Vec<usize> = (0..3).filter(|member| *member != drains).collect();
    register_node(&cluster, "d", cluster.member(drains).raft_id()).await;
    for (revision, state) in [(0, NodeState::Draining), (1, NodeState::Alive)] {
        let change = change_node(node("d"), revision, state);
        assert_eq!(
            cluster.registry(drains).propose(change).await,
            Ok(CommandOutcome::ClusterChanged)
        );
        match state {
            NodeState::Draining => cluster.wait_for_voters(&rest).await,
            NodeState::Alive | NodeState::Dead => cluster.wait_for_voters(&[0, 1, 2]).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_learner_can_join_again() {
    let timing = ConsensusTiming {
        forget_after: Duration::from_millis(500),
        ..short_intervals()
    };
    let mut cluster = with_membership(3, 3, timing).await;
    let away = (cluster.leader().await + 1) % 3;
    let id = cluster.member(away).raft_id();
    register_node(&cluster, "d", id).await;
    let drain = change_node(node("d"), 0, NodeState::Draining);
    assert_eq!(
        cluster.registry(away).propose(drain).await,
        Ok(CommandOutcome::ClusterChanged)
    );
    let rest: Vec<usize> = (0..3).filter(|member| *member != away).collect();
    cluster.wait_for_voters(&rest).await;
    cluster.stop(away).await;
    eventually("the member to be forgotten", || async {
        let leader = cluster.leader().await;
        let members = cluster.member(leader).status().members;
        (!members.contains_key(&id)).then_some(())
    })
    .await;
    let back = change_node(node("d"), 1, NodeState::Alive);
    assert_eq!(
        cluster.registry(rest[0]).propose(back).await,
        Ok(CommandOutcome::ClusterChanged)
    );
    cluster.start(away).await;
    cluster.run_membership(away, 3);
    cluster.wait_for_voters(&[0, 1, 2]).await;
}

/// Waits until these members have these sets of voters. A joint configuration has two sets.
async fn wait_for_voter_sets(
    cluster: &InProcessCluster,
    members: &[usize],
    sets: &[&BTreeSet<RaftId>],
) {
    let has_sets = |member: &usize| {
        let metrics = cluster.member(*member).raft.metrics();
        let metrics = metrics.borrow_watched();
        let known = metrics.membership_config.membership().get_joint_config();
        known.iter().eq(sets.iter().copied())
    };
    eventually(&format!("the sets of voters {sets:?}"), || async {
        members.iter().all(has_sets).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_completes_a_joint_configuration() {
    // With long election timeouts, a busy machine does not change the leader.
    let timing = ConsensusTiming {
        election_timeout_min: Duration::from_millis(1_500),
        election_timeout_max: Duration::from_millis(2_500),
        ..short_intervals()
    };
    let mut cluster = InProcessCluster::without_bootstrap(5, timing).await;
    let ids = [0, 1, 2, 3, 4].map(|number| cluster.member(number).raft_id());
    let member = |number: usize| (ids[number], cluster.member(number).member.clone());
    let bootstrap = cluster.member(0).bootstrap([1, 2].map(member).into());
    bootstrap.await.unwrap();
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let handle = &cluster.member(leader).leader_handle;
    // A change of a single voter needs no joint configuration.
    for (id, learner) in [3, 4].map(member) {
        eventually("a new learner", || async {
            let added = handle.add_member(id, learner.clone()).await;
            matches!(added, AddMemberResult::Joined).then_some(())
        })
        .await;
    }
    // The leader sends the change only to members that have confirmed the entries before it.
    eventually("the confirmation of all entries", || async {
        let metrics = cluster.member(leader).raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut confirmed = metrics.replication.as_ref()?.values();
        let is_complete = confirmed.all(|last| last.map(|id| id.index) == metrics.last_log_index);
        is_complete.then_some(())
    })
    .await;

    // The leader hears one follower. That is a majority of three voters, so it starts the change,
    // but not of five, so it cannot commit the joint configuration.
    let others = [(leader + 1) % 3, (leader + 2) % 3, 3, 4];
    for unheard in &others[1..] {
        let network = &cluster.network;
        network.cut_one_way(&address(*unheard), &address(leader));
    }
    let three = BTreeSet::from([ids[0], ids[1], ids[2]]);
    let five = BTreeSet::from(ids);
    let joint = [&three, &five];
    // The leader refuses the change if the one follower responds late, so it is repeated.
    let change = eventually("the change", || async {
        let voters = ChangeMembers::ReplaceAllVoters(five.clone());
        handle.change_membership(voters).await.ok()
    });
    tokio::select! {
        () = change => panic!("the change is complete without a majority of the new voters"),
        () = wait_for_voter_sets(&cluster, &others, &joint) => {}
    }

    cluster.stop(leader).await;
    for member in others {
        cluster.run_membership(member, 3);
    }
    wait_for_voter_sets(&cluster, &others, &[&five]).await;
}
