//! Requests at a node that loses its quorum or stops.

use super::*;

impl Scene {
    /// Takes only the last step of a shutdown, so that the node still gets requests.
    fn stop_sessions(&self) -> JoinHandle<()> {
        self.spawn(|node| async move {
            node.tasks.begin_shutdown();
            node.ownership.shutdown(Deadline::after(ms(10_000))).await;
        })
    }

    #[track_caller]
    fn assert_outcome_unknown(&mut self, deleting: JoinHandle<Response>) {
        let began_at = now();
        let deleted = self.wait_for(deleting);
        assert_eq!(deleted.unwrap_err().code, Code::OutcomeUnknown);
        // The deadline of the request would cause the same error.
        assert!(now() - began_at < ms(20_000));
    }
}

#[test]
fn without_a_quorum_nothing_changes_and_no_session_is_said_to_be_missing() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.registry().set_quorum_for_tests(false);
        assert_eq!(scene.request(delete()), Err(Error::NoQuorum.into()));
        assert_eq!(scene.request(poll()), Ok(1));
        let described = scene.describe("unknown", &Caller::UNRESTRICTED);
        assert_eq!(described.unwrap_err(), Error::NoQuorum);
        assert_eq!(
            scene.request(subscribe().of("new")),
            Err(Error::NoQuorum.into())
        );
        assert_eq!(openings(), 1);
        assert!(!has_taken(Step::Finish));
    });
}

#[test]
fn a_delete_that_loses_the_quorum_does_not_report_that_nothing_changed() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let deleting = scene.hold_delete();
        scene.registry().set_quorum_for_tests(false);
        release(Step::Finish);
        scene.assert_outcome_unknown(deleting);
        scene.registry().set_quorum_for_tests(true);
        scene.assert_ends_free();
    });
}

#[test]
fn an_expiry_without_a_quorum_reaches_the_registry_later() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.registry().set_quorum_for_tests(false);
        scene.session().end(EndReason::Expired);
        scene.run_for(QUIET_TIME);
        assert!(has_taken(Step::Finish));
        assert_eq!(scene.entry().unwrap().epoch.get(), 1);
        scene.registry().set_quorum_for_tests(true);
        scene.assert_ends_free();
    });
}

/// The leader's responses are lost.
#[test]
fn a_delete_that_is_unconfirmed_when_the_node_stops_has_an_unknown_outcome() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        let deleting = scene.hold_delete();
        begin(&mut scene.cluster, Fault::NoResponses, scene.home.number);
        release(Step::Finish);
        scene.run_until(|scene| !scene.is_active());
        scene.stop_sessions();
        scene.assert_outcome_unknown(deleting);
    });
}

#[test]
fn a_shutdown_ends_the_sessions_and_accepts_no_more_requests() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let polling = scene.send(long_poll(ms(20_000)));
        scene.run_for(ms(100));
        scene.wait_for(scene.stop_sessions());
        assert_eq!(scene.wait_for(polling), Err(Error::ShuttingDown.into()));
        assert!(running_claims().is_empty());
        for late in [subscribe(), poll(), delete()] {
            assert_eq!(scene.request(late), Err(Error::ShuttingDown.into()));
        }
        scene.run_for(QUIET_TIME);
        assert_eq!(openings(), 1);
    });
}

#[test]
fn a_shutdown_lets_a_delete_leave_the_group() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        hold(Step::Leave);
        scene.request(delete()).unwrap();
        let stopping = scene.stop_sessions();
        scene.run_for(ms(1_000));
        release(Step::Leave);
        scene.wait_for(stopping);
        assert_eq!(epochs(Step::Leave), [1]);
        assert!(scene.is_free());
    });
}

/// The next owner of the session leaves the group, and then frees the id.
#[test]
fn an_id_whose_group_was_not_left_stays_taken_when_the_node_stops() {
    simulate(2, || {
        let mut scene = Scene::with_session(1);
        let session_runs = crate::choose_by_seed(&[true, false]);
        if session_runs {
            hold(Step::Leave);
        } else {
            // Without a lease, the member cannot be taken over.
            script().leases_are_late = true;
            scene.session().panic();
        }
        scene.propose(scene.delete_command());
        scene.run_for(ms(12_000));
        scene.wait_for(scene.stop_sessions());
        scene.run_for(ms(1_000));
        assert!(scene.entry().unwrap().is_deleting());
    });
}
