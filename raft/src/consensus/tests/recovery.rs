//! Tests the recovery of a cluster that has lost its majority.

use sluice_types::Timestamp;

use super::cluster::InProcessCluster;
use super::*;
use crate::registry::tests::{node_id, register};
use crate::types::RaftMember;
use crate::{ConsensusError, export, recover};

fn member(number: usize) -> RaftMember {
    RaftMember {
        name: format!("n{number}"),
        address: address(number),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_recovers_and_the_former_ones_are_refused() {
    let timing = ConsensusTiming {
        snapshot_every: 10,
        ..ConsensusTiming::default()
    };
    let mut cluster = InProcessCluster::with_timing(3, timing).await;
    for number in 0..25 {
        cluster
            .create_session(number % 3, &format!("c{number}"))
            .await;
    }
    let survivor = cluster.leader().await;
    let before = cluster.registry(survivor).lookup(&id("c3")).unwrap();
    let former = cluster.member(survivor).raft_id();
    let running = recover(
        cluster.volume_dir(survivor),
        member(survivor),
        Timestamp::from_millis(1),
    )
    .await;
    assert!(
        matches!(running, Err(ConsensusError::Volume(_))),
        "{running:?}"
    );
    for member in 0..3 {
        cluster.stop(member).await;
    }

    let recovered = recover(
        cluster.volume_dir(survivor),
        member(survivor),
        Timestamp::from_millis(1),
    )
    .await;
    let recovered = recovered.unwrap();
    assert_eq!((recovered.generation, recovered.session_count), (1, 25));
    cluster.start(survivor).await;
    assert_eq!(cluster.member(survivor).raft_id(), recovered.raft_id);
    assert_ne!(recovered.raft_id, former);
    let after = read(&cluster, survivor, "c3").await.unwrap().unwrap();
    assert!(
        after.epoch > before.epoch,
        "a former owner's claim still holds"
    );

    // The other members come back. They are still a majority of the old cluster.
    for other in (0..3).filter(|other| *other != survivor) {
        cluster.start(other).await;
        cluster.run_membership(other, 3);
    }
    let registered = cluster.registry(survivor).propose(register("a", 1)).await;
    assert_ne!(registered, Err(Error::NoQuorum));
    let owner = node_id("b", 9);
    let new = crate::registry::tests::registration(owner, None);
    let new = cluster
        .registry(survivor)
        .propose(Command::RegisterNode(new))
        .await;
    assert_eq!(new, Ok(CommandOutcome::ClusterChanged));
    let status = cluster.member(survivor).status();
    assert_eq!(status.voters, [recovered.raft_id]);
    assert_eq!(status.members.len(), 1);

    // A former member can join with an empty volume.
    let other = (survivor + 1) % 3;
    cluster.stop(other).await;
    cluster.stop((survivor + 2) % 3).await;
    cluster.lose_volume(other);
    cluster.run_membership(survivor, 3);
    cluster.start(other).await;
    cluster.run_membership(other, 3);
    cluster.wait_for_voters(&[survivor, other]).await;
    assert!(read(&cluster, other, "c3").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_can_be_repeated() {
    let mut cluster = InProcessCluster::of(1).await;
    cluster.create_session(0, "c").await;
    cluster.stop(0).await;
    for generation in 1..4 {
        let recovered = recover(cluster.volume_dir(0), member(0), Timestamp::from_millis(1)).await;
        assert_eq!(recovered.map(|r| r.generation).unwrap(), generation);
    }
    cluster.start(0).await;
    assert!(read(&cluster, 0, "c").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_recovery_can_be_repeated() {
    let mut cluster = InProcessCluster::of(1).await;
    cluster.create_session(0, "c").await;
    let former = cluster.member(0).identity.cluster_id();
    cluster.stop(0).await;
    // The new snapshot cannot be written, because a directory has its name.
    let obstacle = cluster.volume_dir(0).join("snapshot.new");
    std::fs::create_dir(&obstacle).unwrap();
    let broken = recover(cluster.volume_dir(0), member(0), Timestamp::from_millis(1)).await;
    assert!(
        matches!(broken, Err(ConsensusError::Store(_))),
        "{broken:?}"
    );
    std::fs::remove_dir(obstacle).unwrap();
    let left = eventually("the volume to be closed", || async {
        export(cluster.volume_dir(0)).await.ok()
    })
    .await;
    assert_ne!(left.cluster_id, former);

    let recovered = recover(cluster.volume_dir(0), member(0), Timestamp::from_millis(1)).await;
    assert_eq!(recovered.map(|r| r.generation).unwrap(), 1);
    cluster.start(0).await;
    assert!(read(&cluster, 0, "c").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_volume_cannot_be_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let empty = recover(dir.path().to_owned(), member(0), Timestamp::from_millis(1)).await;
    assert!(
        matches!(empty, Err(ConsensusError::Stopped(_))),
        "{empty:?}"
    );
}
