//! Tests several Raft members in one process, over a network whose links can be cut. The tests in
//! this file propose commands and read.

mod cluster;
mod export_import;
mod faults;
mod foreign_requests;
mod leader_contact;
mod leadership;
mod membership;
mod recovery;
mod upgrade;
mod volumes;

use std::time::Duration;

use futures::future::join_all;

use cluster::{InProcessCluster, address, session_names};

use crate::registry::tests::{claim, create, id};
use crate::test_wait::eventually;
use crate::{Command, CommandOutcome, ConsensusTiming, Error, SessionView};

/// Returns a timing with which no follower starts an election during a test.
fn without_election_timeouts() -> ConsensusTiming {
    ConsensusTiming {
        election_timeout_min: Duration::from_secs(60),
        election_timeout_max: Duration::from_secs(70),
        ..ConsensusTiming::default()
    }
}

async fn read(
    cluster: &InProcessCluster,
    member: usize,
    name: &str,
) -> Result<Option<SessionView>, Error> {
    let registry = cluster.registry(member);
    registry.lookup_linearizable(&id(name)).await
}

async fn writes_on_any_member_are_read_on_every_member(size: usize) {
    let cluster = InProcessCluster::of(size).await;
    for writer in 0..size {
        let name = format!("c{writer}");
        let mut watch = cluster.registry(writer).watch(&id(&name));
        cluster.create_session(writer, &name).await;
        assert!(watch.current().is_some(), "not here after the proposal");
        for reader in 0..size {
            let read = read(&cluster, reader, &name).await.unwrap();
            assert!(read.is_some(), "written on {writer}, not read on {reader}");
        }
    }
    let all = session_names(&cluster.registry(0));
    assert_eq!(all.len(), size);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_on_any_of_three_are_read_on_each() {
    writes_on_any_member_are_read_on_every_member(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_on_any_of_five_are_read_on_each() {
    writes_on_any_member_are_read_on_every_member(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_proposals_at_once_each_get_their_own_outcome() {
    // On a busy machine, the default timeouts would leave some outcomes unknown.
    let timing = ConsensusTiming {
        request_timeout: Duration::from_secs(60),
        ..without_election_timeouts()
    };
    let cluster = InProcessCluster::with_timing(3, timing).await;
    let propose = |number: usize| {
        let cluster = &cluster;
        async move {
            let name = format!("c{}", number % 300);
            let registry = cluster.registry(number % 3);
            let outcome = registry.propose(create(&name, number as u64)).await;
            match outcome.unwrap() {
                CommandOutcome::SessionChanged(session) => {
                    assert_eq!(session.id.as_str(), name);
                    true
                }
                CommandOutcome::AlreadyExists(session) => {
                    assert_eq!(session.id.as_str(), name);
                    false
                }
                other => panic!("{other:?}"),
            }
        }
    };
    let begun = futures::future::join_all((0..600).map(propose)).await;
    assert_eq!(begun.iter().filter(|is_new| **is_new).count(), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_refuses_and_changes_nothing() {
    let cluster = InProcessCluster::of(5).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 5;
    let rest: Vec<usize> = (0..5).filter(|n| ![leader, follower].contains(n)).collect();
    cluster.cut_off(&[leader, follower]);
    let new_leader = cluster.leader_among(&rest).await;
    for cut_off in [leader, follower] {
        let registry = cluster.registry(cut_off);
        let name = format!("lost{cut_off}");
        let (refused, found) = tokio::join!(
            registry.propose(create(&name, 77)),
            read(&cluster, cut_off, "c")
        );
        assert_eq!(refused, Err(Error::NoQuorum));
        assert_eq!(found, Err(Error::NoQuorum));
    }
    cluster.create_session(new_leader, "kept").await;
    cluster.network.heal();
    for member in 0..5 {
        let registry = cluster.registry(member);
        eventually("the kept session", || async {
            registry.lookup_linearizable(&id("kept")).await.ok()?
        })
        .await;
        assert_eq!(session_names(&registry), ["kept"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_links_are_tolerated() {
    let cluster = InProcessCluster::of(3).await;
    cluster.network.set_delay(Duration::from_millis(20));
    for member in 0..3 {
        cluster.create_session(member, &format!("c{member}")).await;
    }
    let read = cluster.registry(1).lookup_linearizable(&id("c2")).await;
    assert!(read.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_is_asked_once_for_all_reads_that_wait() {
    let cluster = InProcessCluster::of(3).await;
    let leader = cluster.registry(cluster.leader().await);
    cluster.network.set_delay(Duration::from_millis(20));
    let name = id("c");
    let before = cluster.network.call_count();
    let reads = (0..500).map(|_| leader.lookup_linearizable(&name));
    for read in join_all(reads).await {
        assert!(read.unwrap().is_none());
    }
    let calls = cluster.network.call_count() - before;
    assert!(calls < 100, "{calls} calls");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_command_takes_effect_once_whoever_is_asked() {
    let cluster = InProcessCluster::of(3).await;
    cluster.create_session(0, "c").await;
    for member in 0..3 {
        let stamp = u64::from(b'c');
        let again = cluster.registry(member).propose(create("c", stamp)).await;
        assert!(
            matches!(again, Ok(CommandOutcome::AlreadyExists(_))),
            "{again:?}"
        );
    }
}
