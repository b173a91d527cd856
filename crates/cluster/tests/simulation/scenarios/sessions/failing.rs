//! Failed sessions are opened again, and requests wait for them.

use sluice_cluster::sessions::RunningSession;

use super::*;

fn subscribe_with_timeout(session_timeout: Duration) -> ClientRequest {
    subscribe_with(SessionSpec {
        session_timeout,
        ..spec(&["orders"])
    })
}

#[test]
fn a_panicking_session_is_reopened_ever_more_slowly_until_it_has_run_for_a_minute() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        script().sessions_panic = true;
        let mut failed_at = now();
        scene.session().panic();
        for (epoch, backoff) in (2..).zip([100, 200, 400, 800, 1_600, 3_200].map(ms)) {
            scene.run_until(|_| epochs(Step::Open).last() == Some(&epoch));
            let waited = now() - failed_at;
            assert!((backoff / 2..=backoff + 2 * TICK).contains(&(waited + TICK)));
            failed_at = now();
        }
        script().sessions_panic = false;
        assert_eq!(scene.request(poll()), Ok(8));
        assert_eq!(epochs(Step::Open), Vec::from_iter(1..=8));

        scene.run_for(ms(61_000));
        scene.session().end(EndReason::Fenced);
        scene.run_for(ms(110));
        assert_eq!(openings(), 9);
    });
}

#[test]
fn a_session_that_keeps_failing_expires_when_its_client_is_silent() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        scene.request(subscribe_with_timeout(ms(6_000))).unwrap();
        script().sessions_panic = true;
        scene.session().panic();
        let failing_until = now() + ms(8_000);
        while now() < failing_until {
            let error = scene.request(poll().within(ms(1_000))).unwrap_err();
            assert!([Code::SessionFailed, Code::OwnerUnavailable].contains(&error.code));
        }
        scene.run_for(ms(5_900));
        assert!(scene.is_active());
        scene.run_for(ms(200));
        assert!(!scene.is_active());
        scene.assert_ends_free();
    });
}

#[test]
fn a_long_request_keeps_a_session_alive_that_fails_under_it() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        scene.request(subscribe_with_timeout(ms(2_000))).unwrap();
        let polling = scene.send(long_poll(ms(20_000)));
        scene.run_for(ms(6_000));
        scene.session().panic();
        let failed = SessionError::SessionFailed;
        assert_eq!(scene.wait_for(polling), Err(failed.into()));
        assert_eq!(scene.request(poll()), Ok(2));
    });
}

#[test]
fn a_request_finds_the_next_epoch_however_the_last_one_has_ended() {
    simulate(1, || {
        let mut scene = Scene::new(2);
        scene.create_in_registry(spec(&["orders"]));
        assert_eq!(scene.request(poll()), Ok(1));

        scene.session().end(EndReason::Fenced);
        assert_eq!(scene.request(poll()), Ok(2));

        let polling = scene.send(long_poll(ms(2_000)));
        scene.run_for(ms(1_000));
        scene.session().end(EndReason::Fenced);
        assert_eq!(scene.wait_for(polling), Ok(3));

        // The actor of the earlier epoch still runs, and cannot be replaced yet.
        script().leases_are_late = true;
        scene.reopen_in_registry();
        let polling = scene.send(poll());
        scene.run_for(ms(500));
        script().leases_are_late = false;
        assert_eq!(scene.wait_for(polling), Ok(4));

        scene.session().end_without_event();
        assert_eq!(scene.request(poll()), Ok(5));
        assert_eq!(epochs(Step::Open), [1, 2, 3, 4, 5]);
    });
}

#[test]
fn a_request_for_a_session_that_serves_nobody_ends_at_its_deadline() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.registry().set_quorum_for_tests(false);
        scene.session().end(EndReason::Fenced);
        scene.assert_poll_waits_in_vain();
        scene.registry().set_quorum_for_tests(true);
        assert_eq!(scene.request(poll()), Ok(2));

        let session = scene.session();
        scene.call(|_| async move { session.finish(Deadline::after(ms(1_000))).await });
        scene.assert_poll_waits_in_vain();
    });
}

#[test]
fn a_description_also_shows_a_session_that_does_not_run() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let described = scene.describe("c", &Caller::UNRESTRICTED).unwrap();
        assert_eq!(described.snapshot.unwrap().claim, described.view.claim());
        scene.session().end_without_event();
        let described = scene.describe("c", &Caller::UNRESTRICTED).unwrap();
        assert!(described.snapshot.is_none());
        assert!(described.view.is_active());
    });
}
