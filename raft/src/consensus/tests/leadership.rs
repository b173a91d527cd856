//! Tests what happens when the leader is lost, restarts, steps down, or gets no responses.

use tokio::time::Instant;

use super::*;
use crate::consensus::{Consensus, ProposalResult, ReadIndex};

/// Asks the other members once whether this one is their leader.
async fn is_confirmed(member: &Consensus) -> bool {
    let handle = &member.leader_handle;
    let read_index = handle.read_index(Instant::now() + Duration::from_secs(1));
    handle.is_leader() && matches!(read_index.await, ReadIndex::Confirmed(_))
}

/// Asks until the member is confirmed, because a check can time out on a busy machine.
async fn wait_until_confirmed(member: &Consensus) {
    eventually("a confirmation", || async {
        is_confirmed(member).await.then_some(())
    })
    .await;
}

/// In its old term, the leader would not know which entries were committed, and would serve an old
/// state. After all nodes had been killed, existing sessions were reported as unknown for a moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_does_not_lead_in_its_old_term() {
    for size in [1, 3] {
        let mut cluster = InProcessCluster::of(size).await;
        cluster.create_session(0, "c").await;
        let leader = cluster.leader().await;
        let term = cluster.member(leader).leader_handle.term();
        for member in 0..size {
            cluster.stop(member).await;
        }
        cluster.start(leader).await;
        assert!(!cluster.member(leader).leader_handle.is_leader() || size == 1);
        for member in (0..size).filter(|member| *member != leader) {
            cluster.start(member).await;
        }
        let now = cluster.leader().await;
        assert!(cluster.member(now).leader_handle.term() > term);
        let found = read(&cluster, now, "c").await.unwrap();
        assert!(found.is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_works_after_the_leader_is_lost() {
    let mut cluster = InProcessCluster::of(3).await;
    cluster.create_session(0, "c").await;
    let lost = cluster.leader().await;
    cluster.stop(lost).await;
    for member in cluster.running() {
        let name = format!("after{member}");
        cluster.create_session(member, &name).await;
    }
    assert_ne!(cluster.leader().await, lost);
    cluster.start(lost).await;
    let found = cluster.registry(lost).lookup_linearizable(&id("c")).await;
    assert!(found.unwrap().is_some());
    assert_eq!(session_names(&cluster.registry(lost)).len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_does_not_wait_for_a_replaced_leader() {
    let cluster = InProcessCluster::of(3).await;
    let silent = cluster.leader().await;
    cluster.cut_off(&[silent]);
    let asker = (silent + 1) % 3;
    let begun = Instant::now();
    cluster.create_session(asker, "c").await;
    assert!(begun.elapsed() < ConsensusTiming::default().request_timeout);
    assert!(read(&cluster, asker, "c").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_responses_reports_no_wrong_outcome() {
    let cluster = InProcessCluster::of(3).await;
    let leader = cluster.leader().await;
    // The others receive its messages, but it receives nothing: they continue to follow it.
    for other in (0..3).filter(|other| *other != leader) {
        cluster
            .network
            .cut_one_way(&address(other), &address(leader));
    }
    let proposed = cluster.registry(leader).propose(create("c", 1)).await;
    assert!(
        matches!(proposed, Err(Error::NoQuorum | Error::OutcomeUnknown)),
        "{proposed:?}"
    );
    cluster.network.heal();
    let told_nothing = proposed == Err(Error::NoQuorum);
    let found = eventually("a majority", || async {
        cluster
            .registry(leader)
            .lookup_linearizable(&id("c"))
            .await
            .ok()
    })
    .await;
    assert!(
        !told_nothing || found.is_none(),
        "the session exists after a response that nothing has changed"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_steps_down_is_followed_by_another() {
    let cluster = InProcessCluster::of(3).await;
    let leader = cluster.leader().await;
    let handle = &cluster.member(leader).leader_handle;
    let successor = eventually("a successor", || async {
        handle.possible_successors().first().copied()
    })
    .await;
    let deadline = Instant::now() + Duration::from_secs(20);
    let registry = cluster.registry(leader);
    let (stepped_down, created) = tokio::join!(
        handle.transfer_leadership(successor, deadline),
        registry.propose(create("c", 1))
    );
    assert!(stepped_down);
    assert!(
        matches!(created, Ok(CommandOutcome::SessionChanged(_))),
        "{created:?}"
    );
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    wait_until_confirmed(cluster.member(next)).await;
    assert!(!is_confirmed(cluster.member(leader)).await);
}

/// The successor is elected while the last confirmation of the former leader is still recent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_does_not_learn_of_its_successor_serves_nothing() {
    let cluster = InProcessCluster::with_timing(3, without_election_timeouts()).await;
    let former = cluster.leader().await;
    let others = [(former + 1) % 3, (former + 2) % 3];
    for other in others {
        eventually("a complete log", || async {
            let last = cluster.member(former).last_log_index();
            (cluster.member(other).last_log_index() == last).then_some(())
        })
        .await;
        let network = &cluster.network;
        network.cut_one_way(&address(other), &address(former));
    }
    let handle = &cluster.member(former).leader_handle;
    let successor = cluster.member(others[0]).raft_id();
    assert!(!handle.transfer_leadership(successor, Instant::now()).await);
    assert_eq!(cluster.leader_among(&others).await, others[0]);
    cluster.create_session(others[0], "c").await;

    assert!(handle.is_leader());
    let deadline = Instant::now() + Duration::from_secs(20);
    let read_index = handle.read_index(deadline).await;
    assert!(
        matches!(read_index, ReadIndex::NotLeader(_)),
        "{read_index:?}"
    );
    let proposed = handle.propose(create("d", 1), deadline).await;
    assert!(
        matches!(proposed, ProposalResult::NotLeader(_)),
        "{proposed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_lost_member_ends_with_an_election() {
    let mut cluster = InProcessCluster::of(3).await;
    let leader = cluster.leader().await;
    let term = cluster.member(leader).leader_handle.term();
    let lost = (leader + 1) % 3;
    let lost_id = cluster.member(lost).raft_id();
    cluster.stop(lost).await;
    let handle = &cluster.member(leader).leader_handle;
    eventually("the lost member to be no successor", || async {
        (!handle.possible_successors().contains(&lost_id)).then_some(())
    })
    .await;
    handle.transfer_leadership(lost_id, Instant::now()).await;
    eventually("a write in a later term", || async {
        let outcome = cluster.registry(leader).propose(create("c", 1)).await;
        (outcome.is_ok() && handle.term() > term).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_is_not_confirmed() {
    let cluster = InProcessCluster::of(3).await;
    let leader = cluster.leader().await;
    wait_until_confirmed(cluster.member(leader)).await;
    cluster.cut_off(&[leader]);
    assert!(!is_confirmed(cluster.member(leader)).await);
}
