//! Planned moves of sessions to other nodes.

use sluice_raft::{Move, NodeState};

use super::*;
use crate::session::BATCH;

/// Its response is the first offset of its records.
fn poll_after(after: i64) -> ClientRequest {
    let is_assigned = false;
    ClientRequest::new(Kind::Use(Action::Poll { after, is_assigned }), Effect::Poll)
}

fn nodes_that_left() -> Vec<usize> {
    records(Step::Leave).iter().map(|it| it.node).collect()
}

#[test]
fn a_draining_node_hands_over_its_session_with_its_position_and_its_requests() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        assert_eq!(scene.request(poll_after(0)), Ok(0));
        let running = scene.send(long_poll(ms(2_000)));
        hold(Step::HandOver);
        begin(&mut scene.cluster, Fault::Drain, scene.home.number);
        scene.run_until(|_| has_taken(Step::HandOver));
        let waiting = scene.send(poll_after(BATCH));
        let draining = scene.spawn(|node| async move { node.ownership.wait_until_drained().await });
        scene.run_for(ms(2_000));
        assert!(!draining.is_finished());

        release(Step::HandOver);
        scene.wait_for(draining);
        assert_eq!(scene.owner(), scene.other);
        assert_eq!(scene.wait_for(running), Ok(2));
        assert_eq!(scene.wait_for(waiting), Ok(BATCH));
        assert!(scene.home.host.claims().is_empty());
        assert_eq!(epochs(Step::Close), [1]);
        assert!(!has_taken(Step::Leave));
    });
}

#[test]
fn a_node_that_stops_does_not_wait_for_the_handovers_of_its_earlier_process() {
    simulate(1, || {
        let mut scene = Scene::with_session(3);
        let other = scene.other;
        hold(Step::Join);
        scene.begin_move();
        scene.run_until(|_| epochs(Step::Open) == [1, 2]);
        // The next process cannot register, so the session stays with the earlier one.
        begin(&mut scene.cluster, Fault::NoOutgoing, other);
        scene.cluster.kill(other);
        scene.cluster.start(other);
        let knows_of_handover = |number| {
            let entry = node(number).and_then(|it| it.member.registry().lookup(&id()));
            entry.is_some_and(|it| it.owner.name == name(other) && it.handover.is_some())
        };
        let followers = [scene.home.number, other];
        scene.run_until(|_| followers.into_iter().all(knows_of_handover));
        let waits = followers.map(|number| {
            scene.cluster.call(number, |node| async move {
                let waiting = node.ownership.wait_for_pending_handovers(ms(3_000));
                waiting.now_or_never().is_none()
            })
        });
        assert_eq!(waits, [true, false]);
    });
}

#[test]
fn a_session_whose_destination_crashes_continues_where_it_is() {
    simulate(1, || {
        let mut scene = Scene::with_session(3);
        scene.hold_move();
        let polling = scene.send(poll());
        scene.cluster.kill(scene.other);
        scene.run_until(|scene| {
            let other = scene.registry().node(&name(scene.other)).unwrap();
            other.state == NodeState::Dead
        });
        assert!(!polling.is_finished());
        release(Step::HandOver);
        assert_eq!(scene.wait_for(polling), Ok(1));
        assert_eq!(epochs(Step::Resume), [1]);
        scene.request(subscribe()).unwrap();
        assert_eq!(scene.owner(), scene.home.number);
        assert_eq!(epochs(Step::Open), [1]);
    });
}

#[test]
fn a_session_between_owners_is_described_but_not_served() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        scene.hold_move();
        scene.assert_poll_waits_in_vain();
        let described = scene.describe("c", &Caller::UNRESTRICTED).unwrap();
        assert!(described.snapshot.is_none());
    });
}

#[test]
fn a_session_resumes_at_once_without_a_quorum_and_later_if_it_may_have_moved() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        scene.registry().set_quorum_for_tests(false);
        scene.begin_move();
        scene.run_for(ms(100));
        assert_eq!(epochs(Step::Resume), [1]);
        assert_eq!(scene.request(poll()), Ok(1));

        let unknown = sluice_raft::Error::OutcomeUnknown;
        scene.registry().set_error_for_tests(Some(unknown));
        let began_at = now();
        scene.begin_move();
        scene.run_for(ms(1_000));
        scene.registry().set_quorum_for_tests(false);
        assert_eq!(scene.request(poll()), Ok(1));
        assert!((ms(5_000)..ms(10_000)).contains(&(now() - began_at)));
    });
}

#[test]
fn an_epoch_that_may_have_moved_is_not_opened() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        script().leases_are_late = true;
        scene.reopen_in_registry();
        let unknown = sluice_raft::Error::OutcomeUnknown;
        scene.registry().set_error_for_tests(Some(unknown));
        scene.begin_move();
        // The node gives up after 5 s.
        scene.run_for(ms(6_000));
        scene.registry().set_error_for_tests(None);
        script().leases_are_late = false;
        scene.run_until(|_| openings() == 2);
        assert_eq!(epochs(Step::Open), [1, 3]);
    });
}

/// The delete and the handover have both reached the session when one of them wins.
#[test]
fn a_session_that_is_deleted_as_it_moves_leaves_its_group_at_its_last_owner() {
    simulate(1, || {
        let mut scene = Scene::new(2);
        for (winner, loser, last_owner) in [
            (Step::Finish, Step::HandOver, scene.home.number),
            (Step::HandOver, Step::Finish, scene.other),
        ] {
            script().records.clear();
            scene.request(subscribe()).unwrap();
            let claim = scene.entry().unwrap().claim();
            scene.hold_move();
            let deleting = scene.hold_delete();
            hold(Step::Leave);
            release(winner);
            scene.run_until(|scene| scene.entry().unwrap().claim() != claim);
            release(loser);
            scene.wait_for(deleting).unwrap();
            scene.run_for(ms(1_000));
            assert!(scene.entry().is_some(), "the id is free too early");
            release(Step::Leave);
            scene.run_until(Scene::is_free);
            assert_eq!(nodes_that_left(), [last_owner]);
        }
        scene.assert_ends_free();
    });
}

#[test]
fn a_delete_at_any_moment_of_a_move_ends_the_session() {
    simulate(1, || {
        Scene::new(2).at_every_moment(|scene, delay| {
            scene.request(subscribe()).unwrap();
            hold(Step::Leave);
            scene.begin_move();
            scene.run_for(delay);
            scene.request(delete()).unwrap();
            scene.run_until(|scene| !scene.is_active());
            let last_owner = scene.owner();
            release(Step::Leave);
            scene.run_until(|scene| scene.entry().is_none());
            assert_eq!(nodes_that_left(), [last_owner]);
        });
    });
}

#[test]
fn a_session_that_another_node_owns_is_closed_here() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        // Otherwise, the new owner would fence it.
        hold(Step::Join);
        let taken = Move {
            epoch: scene.entry().unwrap().epoch,
            assignment_revision: 0,
            to: incarnation(scene.other),
            handover: None,
        };
        let moves = [(id(), taken)].into();
        scene.propose(Command::Move { moves });
        scene.run_until(|scene| scene.home.host.claims().is_empty());
        assert_eq!(epochs(Step::Close), [1]);
    });
}

#[test]
fn a_session_moves_only_if_its_current_epoch_is_requested() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        let current = scene.entry().unwrap().claim();
        let mut later = current.clone();
        later.epoch = later.epoch.next();
        for claim in [later, current] {
            assert_eq!(scene.owner(), scene.home.number);
            assert_eq!(scene.home.ownership.longest_idle(9), [id()]);
            scene.request_move(claim);
            scene.run_for(ms(1_000));
        }
        assert_eq!(scene.owner(), scene.other);
        assert!(scene.home.ownership.longest_idle(9).is_empty());
    });
}
