//! Processes that have no lease, or whose incarnation has ended.

use sluice_cluster::sessions::{NodeProcess, Owner};
use sluice_raft::NodeState;
use sluice_raft::agent::NodePhase;

use super::*;
use crate::network::address;

impl Scene {
    /// Declares the node dead. Its next incarnation begins when [`Step::Abandon`] is released.
    fn end_incarnation(&mut self) {
        hold(Step::Abandon);
        let known = self.registry().node(&name(self.home.number)).unwrap();
        self.propose(Command::ChangeNode {
            node: known.id,
            revision: known.revision,
            to: NodeState::Dead,
            at: Timestamp::from_millis(0),
        });
        self.run_until(|it| it.home.membership().agent.status().phase == NodePhase::Ended);
    }

    fn find_other_process(&mut self) -> Result<Located<NodeProcess>, Error> {
        let other = name(self.other);
        let request = RoutedRequest::from_client(Caller::UNRESTRICTED);
        self.call(|node| async move {
            let deadline = Deadline::after(ms(1_000));
            node.ownership
                .find_process(&other, deadline, &request)
                .await
        })
    }
}

#[test]
fn an_ended_incarnation_drops_its_session_and_the_next_opens_it_only_with_a_lease() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let former = incarnation(0);
        scene.end_incarnation();
        let polling = scene.send(poll());
        scene.run_until(|scene| scene.home.ownership.awaited_sessions(9) == [id()]);
        assert_eq!(epochs(Step::Abandon), [1]);

        script().leases_are_late = true;
        release(Step::Abandon);
        scene.run_until(|scene| scene.entry().unwrap().owner != former);
        scene.run_for(ms(5_000));
        assert_eq!(epochs(Step::Open), [1]);

        script().leases_are_late = false;
        assert_eq!(scene.wait_for(polling), Ok(2));
        assert_eq!(epochs(Step::Open), [1, 2]);
        assert!(scene.home.ownership.awaited_sessions(9).is_empty());
    });
}

#[test]
fn a_subscribe_waits_for_the_lease_and_leaves_nothing_without_one() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        script().leases_are_late = true;
        scene.request(subscribe().within(ms(2_000))).unwrap_err();
        script().leases_are_late = false;
        scene.assert_ends_free();
        assert_eq!(openings(), 0);
        scene.request(subscribe()).unwrap();
        assert_eq!(openings(), 1);
    });
}

#[test]
fn a_subscribe_at_a_process_that_was_declared_dead_goes_to_another_at_once() {
    simulate(1, || {
        let mut scene = Scene::new(2);
        scene.end_incarnation();
        let subscribing = scene.send(subscribe());
        scene.run_for(ms(250));
        assert_eq!(records(Step::Open)[0].node, scene.other);
        scene.wait_for(subscribing).unwrap();
    });
}

#[test]
fn a_subscribe_waits_for_the_only_node_to_come_back() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        scene.end_incarnation();
        let subscribing = scene.send(subscribe());
        scene.run_for(ms(2_000));
        assert!(!subscribing.is_finished());
        release(Step::Abandon);
        scene.wait_for(subscribing).unwrap();
        assert_eq!(epochs(Step::Open), [1]);
    });
}

#[test]
fn the_process_of_a_dead_node_may_still_run_until_the_node_is_removed() {
    simulate(1, || {
        let mut scene = Scene::new(3);
        let other = scene.other;
        let process = Owner {
            node: incarnation(other),
            address: address(other).parse().unwrap(),
            epoch: None,
        };
        assert_eq!(scene.find_other_process(), Ok(Located::At(process.clone())));

        begin(&mut scene.cluster, Fault::Freeze, other);
        scene.run_until(|it| it.registry().node(&name(other)).unwrap().state == NodeState::Dead);
        let dead = NodeProcess::DeclaredDead(process);
        assert_eq!(scene.find_other_process(), Ok(Located::Here(dead)));
        // It may have registered again, at another address.
        scene.registry().set_quorum_for_tests(false);
        assert_eq!(scene.find_other_process(), Err(Error::NoQuorum));
        scene.registry().set_quorum_for_tests(true);

        scene.call(|node| async move { node.member.remove(&name(other)).await.unwrap() });
        let removed = NodeProcess::Removed;
        assert_eq!(scene.find_other_process(), Ok(Located::Here(removed)));
    });
}
