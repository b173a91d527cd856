//! Tests sessions of a process that has no lease, or whose incarnation has ended.

use sluice_raft::agent::NodePhase;
use sluice_raft::{BootInstant, Move, NodeRegistration, NodeState, ProtocolVersion, RaftId};

use super::*;

impl NodeFixture {
    /// Starts a new incarnation without a lease, as the node agent does.
    fn start_incarnation(&mut self) {
        let former = self.start_unregistered();
        self.register(&former);
    }

    /// Starts a new incarnation that is not registered yet. Returns the former one.
    fn start_unregistered(&mut self) -> NodeId {
        self.status
            .send_replace(NodeStatus::new(self.id.name.clone()));
        std::mem::replace(&mut self.id, self.status.borrow().node.clone())
    }

    fn register(&self, former: &NodeId) {
        let registration = Command::RegisterNode(NodeRegistration {
            id: self.id.clone(),
            replaces: Some(former.incarnation),
            address: "n:7000".parse().unwrap(),
            raft_id: RaftId::from_number(0),
            protocol_version: ProtocolVersion::LATEST,
            release: String::new(),
            capacity: 10,
            is_excluded: false,
            at: Timestamp::from_millis(1_000),
        });
        futures::FutureExt::now_or_never(self.registry.propose(registration))
            .unwrap()
            .unwrap();
    }

    fn grant_lease(&self) {
        self.status.send_modify(|status| {
            status.phase = NodePhase::Registered;
            status.extend_lease(BootInstant::from_origin(Duration::ZERO), Duration::MAX);
        });
    }

    /// Gives the session to this process, as the leader does.
    async fn receive_session(&self) {
        let session = self.registry.lookup(&id()).unwrap();
        let to = Move {
            epoch: session.epoch,
            assignment_revision: session.assignment_revision(),
            to: self.id.clone(),
            handover: None,
        };
        let moves = [(id(), to)].into();
        self.registry
            .propose(Command::Move { moves })
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_ended_incarnation_drops_what_it_runs_and_the_next_opens_what_it_is_given() {
    let mut node = node();
    node.subscribed().await;
    node.status
        .send_modify(|status| status.phase = NodePhase::Ended);
    node.ownership.abandon(default_deadline()).await;
    assert_eq!(node.host.epochs(&id(), FakeAction::Abandoned), [1]);
    node.start_incarnation();
    let request = {
        let ownership = node.ownership.clone();
        let call = |session: fake::FakeSession| async move { session.work(Duration::ZERO).await };
        tokio::spawn(async move {
            ownership
                .with_session(&id(), default_deadline(), &FROM_CLIENT, call)
                .await
        })
    };
    wait_until("the request waits", || {
        node.ownership.awaited_sessions(9) == [id()]
    })
    .await;
    node.receive_session().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(
        node.host.epochs(&id(), FakeAction::Opened),
        [1],
        "opened without a lease"
    );
    node.grant_lease();
    assert_eq!(request.await.unwrap(), Ok(Located::Here(2)));
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 2]);
    assert!(node.ownership.awaited_sessions(9).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_waits_for_the_lease_and_leaves_nothing_without_one() {
    let mut node = node();
    node.start_incarnation();
    let refused = node.subscribe(spec(&["orders"]), deadline_in(2_000)).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(node.host.openings(), 0);
    node.grant_lease();
    node.wait_until_free().await;
    node.subscribed().await;
    assert_eq!(node.host.openings(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_at_a_process_that_was_declared_dead_goes_to_another_at_once() {
    let mut node = node();
    node.change_state(&node.id, NodeState::Dead).await;
    node.start_unregistered();
    let other = node.register_other_node().await;
    let began = Instant::now();
    let deadlines = subscribe_until(default_deadline());
    let from = ResumeFrom::Committed;
    let subscribing =
        node.ownership
            .subscribe(id(), spec(&["orders"]), from, deadlines, &FROM_CLIENT);
    let sent_on = subscribing.await;
    assert!(matches!(&sent_on, Ok(Located::At(owner)) if owner.node == other));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_waits_for_the_only_node_to_come_back() {
    let mut node = node();
    node.change_state(&node.id, NodeState::Dead).await;
    let former = node.start_unregistered();
    let subscribing = node.spawn_subscribe();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!subscribing.is_finished());
    node.register(&former);
    node.grant_lease();
    assert_eq!(subscribing.await.unwrap().unwrap().consumer_id, id());
    assert_eq!(node.host.openings(), 1);
}
