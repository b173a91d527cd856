//! Tests planned moves of sessions to other nodes.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::FutureExt;
use sluice_raft::{NodeRegistration, NodeState, ProtocolVersion, RaftId};

use super::*;
use crate::ownership::handover;

/// Sends all sessions to one node.
struct FixedDestination(NodeId);

#[async_trait]
impl Destinations for FixedDestination {
    async fn destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId> {
        sessions
            .iter()
            .map(|id| (id.clone(), self.0.clone()))
            .collect()
    }

    async fn ready_destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId> {
        self.destinations(sessions).await
    }
}

impl NodeFixture {
    /// Registers another node, which does nothing.
    pub(super) async fn register_other_node(&self) -> NodeId {
        let other = NodeId {
            name: "other".parse().unwrap(),
            incarnation: Incarnation::random(),
        };
        let registration = NodeRegistration {
            id: other.clone(),
            replaces: None,
            address: "other:7000".parse().unwrap(),
            raft_id: RaftId::from_number(1),
            protocol_version: ProtocolVersion::LATEST,
            release: String::new(),
            capacity: 10,
            is_excluded: false,
            at: Timestamp::from_millis(1_000),
        };
        let registered = Command::RegisterNode(registration);
        self.registry.propose(registered).await.unwrap();
        other
    }

    pub(super) async fn change_state(&self, node: &NodeId, to: NodeState) {
        let revision = self.registry.node(&node.name).unwrap().revision;
        let command = Command::ChangeNode {
            node: node.clone(),
            revision,
            to,
            at: Timestamp::from_millis(1_000),
        };
        self.registry.propose(command).await.unwrap();
    }

    fn owner(&self) -> NodeId {
        self.registry.lookup(&id()).unwrap().owner.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_drains_gives_its_sessions_away_with_what_they_have_delivered() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribe(spec(&["orders"]), default_deadline())
        .await
        .unwrap();
    let (_requests, requested_moves) = watch::channel(Vec::new());
    let to = Arc::new(FixedDestination(other.clone()));
    tokio::spawn(node.ownership.run_handovers(to, requested_moves));
    let requests = {
        let ownership = node.ownership.clone();
        let call =
            |session: fake::FakeSession| async move { session.work(Duration::from_secs(1)).await };
        tokio::spawn(async move {
            ownership
                .with_session(&id(), default_deadline(), &FROM_CLIENT, call)
                .await
        })
    };
    node.change_state(&node.id, NodeState::Draining).await;
    node.ownership.wait_until_drained().await;
    let moved = node.registry.lookup(&id()).unwrap();
    assert_eq!((&moved.owner, moved.epoch.get()), (&other, 2));
    let handed_over = moved.handover.as_ref().unwrap();
    assert_eq!(handed_over.idle_time, Duration::from_secs(4));
    // Requests that were waiting continue on the new owner.
    assert!(matches!(requests.await.unwrap(), Ok(Located::At(owner)) if owner.node == other));
    wait_until("the session is closed here", || {
        node.host.claims().is_empty()
    })
    .await;
    assert_eq!(
        node.host.epochs(&id(), FakeAction::ClosedKeepingMember),
        [1]
    );
    assert!(
        node.host.epochs(&id(), FakeAction::LeftGroup).is_empty(),
        "its member stays in the group"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_does_not_wait_for_the_handovers_of_its_earlier_process() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribed().await;
    let session = node.registry.lookup(&id()).unwrap();
    assert!(handover::move_session(&node.ownership.core, session, other.clone()).await);
    let next_process = NodeId {
        name: other.name,
        incarnation: Incarnation::random(),
    };
    let restarted = node_of(node.registry.clone(), next_process);
    let waits = [&node, &restarted].map(|it| {
        let waiting = it
            .ownership
            .wait_for_pending_handovers(Duration::from_secs(3));
        waiting.now_or_never().is_none()
    });
    assert_eq!(waits, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_session_whose_taker_is_gone_goes_on_where_it_is() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribe(spec(&["orders"]), default_deadline())
        .await
        .unwrap();
    node.change_state(&other, NodeState::Dead).await;
    let session = node.registry.lookup(&id()).unwrap();
    assert!(!handover::move_session(&node.ownership.core, session, other).await);
    assert_eq!(node.host.epochs(&id(), FakeAction::Resumed), [1]);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
    assert_eq!(node.owner(), node.id);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_nothing_moves() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribe(spec(&["orders"]), default_deadline())
        .await
        .unwrap();
    let session = node.registry.lookup(&id()).unwrap();
    node.registry.set_quorum_for_tests(false);
    assert!(!handover::move_session(&node.ownership.core, session, other).await);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_session_with_an_unknown_move_outcome_resumes_after_a_timeout() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribed().await;
    let session = node.registry.lookup(&id()).unwrap();
    let in_doubt = sluice_raft::Error::OutcomeUnknown;
    node.registry.set_error_for_tests(Some(in_doubt));
    let handover = handover::move_session(&node.ownership.core, session, other);
    let lost = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        node.registry.set_quorum_for_tests(false);
        node.request(Duration::ZERO, default_deadline()).await
    };
    let began = Instant::now();
    assert_eq!(tokio::join!(handover, lost), (false, Ok(1)));
    assert!(began.elapsed() < Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn an_epoch_that_may_have_moved_is_not_opened() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribed().await;
    node.reopen_in_registry().await;
    let unopened = node.registry.lookup(&id()).unwrap();
    let in_doubt = sluice_raft::Error::OutcomeUnknown;
    node.registry.set_error_for_tests(Some(in_doubt));
    assert!(!handover::move_session(&node.ownership.core, unopened, other).await);

    node.registry.set_error_for_tests(None);
    wait_until("the session is opened again", || node.host.openings() == 2).await;
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 3]);
}

/// Deletes a session, unless it has moved to another node.
async fn delete_if_here(
    ownership: &Ownership<FakeHost>,
    id: &ConsumerId,
) -> Result<Located<()>, Error> {
    let deadline = default_deadline();
    match ownership.find_to_delete(id, deadline, &FROM_CLIENT).await? {
        Located::Here(session) => {
            let deleting = ownership.delete_session(session, DeleteReason::Requested, deadline);
            deleting.await.map(Located::Here)
        }
        Located::At(owner) => Ok(Located::At(owner)),
    }
}

#[tokio::test(start_paused = true)]
async fn a_delete_and_a_move_of_one_session_do_not_undo_each_other() {
    for first in [0, 10, 25] {
        let node = node();
        let other = node.register_other_node().await;
        node.subscribe(spec(&["orders"]), default_deadline())
            .await
            .unwrap();
        let session = node.registry.lookup(&id()).unwrap();
        let ownership = node.ownership.clone();
        let id = id();
        let delete = async {
            tokio::time::sleep(Duration::from_millis(first)).await;
            delete_if_here(&ownership, &id).await
        };
        let moving = handover::move_session(&node.ownership.core, session, other.clone());
        let (deleted, _) = tokio::join!(delete, moving);
        match deleted {
            Ok(Located::Here(())) => node.wait_until_free().await,
            // The session moved first, so the delete is forwarded to its new owner.
            Ok(Located::At(owner)) => assert_eq!(owner.node, other),
            Err(error) => panic!("{error}"),
        }
    }
}

/// The owner that gets the delete has just handed the session over.
#[tokio::test(start_paused = true)]
async fn an_id_that_is_deleted_as_it_moves_is_free_when_its_taker_has_left_the_group() {
    for first in 15..25 {
        let node = node();
        let new_owner = node_of(node.registry.clone(), node.register_other_node().await);
        node.subscribed().await;
        let session = node.registry.lookup(&id()).unwrap();
        let ownership = node.ownership.clone();
        let id = id();
        let delete = async {
            tokio::time::sleep(Duration::from_millis(first)).await;
            delete_if_here(&ownership, &id).await
        };
        let moving = handover::move_session(&node.ownership.core, session, new_owner.id.clone());
        let (deleted, has_moved) = tokio::join!(delete, moving);
        if let Ok(Located::Here(())) = deleted {
            wait_until("the id is free", || node.registry.lookup(&id).is_none()).await;
            let left_at =
                [&node, &new_owner].map(|node| node.host.epochs(&id, FakeAction::LeftGroup).len());
            let expected = [usize::from(!has_moved), usize::from(has_moved)];
            assert_eq!(left_at, expected, "after {first} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_another_node_owns_is_closed_here() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribe(spec(&["orders"]), default_deadline())
        .await
        .unwrap();
    let taken = sluice_raft::Move {
        epoch: node.registry.lookup(&id()).unwrap().epoch,
        assignment_revision: 0,
        to: other,
        handover: None,
    };
    let moves = [(id(), taken)].into();
    node.registry
        .propose(Command::Move { moves })
        .await
        .unwrap();
    wait_until("the session is closed here", || {
        node.host.claims().is_empty()
    })
    .await;
    assert_eq!(
        node.host.epochs(&id(), FakeAction::ClosedKeepingMember),
        [1]
    );
}

#[tokio::test(start_paused = true)]
async fn only_requested_sessions_move() {
    let node = node();
    let other = node.register_other_node().await;
    node.subscribed().await;
    let (requests, requested_moves) = watch::channel(Vec::new());
    tokio::spawn(
        node.ownership
            .run_handovers(Arc::new(FixedDestination(other.clone())), requested_moves),
    );
    let claim = node.registry.lookup(&id()).unwrap().claim();
    let mut late = claim.clone();
    late.epoch = late.epoch.next();
    for claim in [late, claim] {
        assert_eq!(node.owner(), node.id);
        assert_eq!(node.ownership.longest_idle(9), [id()]);
        let to = other.clone();
        requests.send_replace(vec![RequestedMove { claim, to }]);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(node.owner(), other);
    assert!(node.ownership.longest_idle(9).is_empty());
}
