//! Deleted and expired sessions end completely.

use super::*;

#[test]
fn a_delete_ends_the_waiting_poll_leaves_the_group_and_frees_the_id() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let polling = scene.send(long_poll(ms(20_000)));
        scene.run_for(ms(100));
        scene.request(delete()).unwrap();
        assert_eq!(epochs(Step::Finish), [1]);
        assert_eq!(scene.request(delete()), Err(Error::ConsumerNotFound.into()));
        assert_eq!(scene.request(poll()), Err(Error::ConsumerNotFound.into()));
        assert_eq!(scene.wait_for(polling), Err(Error::ConsumerNotFound.into()));
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn an_expired_session_ends_as_by_a_delete() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.session().end(EndReason::Expired);
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Finish), [1]);
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn of_concurrent_deletes_at_two_nodes_one_finds_the_session() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        let first = scene.hold_delete();
        let second = scene.send_to_other(delete());
        scene.run_until(|_| epochs(Step::Finish) == [1, 1]);
        release(Step::Finish);
        let responses = [first, second].map(|it| scene.wait_for(it));
        assert!(responses.contains(&Ok(0)), "{responses:?}");
        assert!(responses.contains(&Err(Error::ConsumerNotFound.into())));
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn a_delete_continues_when_its_client_disconnects() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.hold_delete().abort();
        scene.run_for(TICK);
        release(Step::Finish);
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn a_delete_wins_against_a_subscribe_and_its_repetition() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let repeated = scene.send(subscribe());
        let subscribing = scene.hold_subscribe();
        scene.request(delete()).unwrap();
        assert_eq!(
            scene.wait_for(subscribing),
            Err(Error::OwnerUnavailable.into())
        );
        assert_eq!(
            scene.wait_for(repeated),
            Err(Error::OwnerUnavailable.into())
        );
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Open), [1]);
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

/// The session will belong to nobody, so a principal can delete it too.
#[test]
fn a_delete_at_any_moment_ends_what_the_subscribe_before_it_creates() {
    simulate(2, || {
        let callers = [Caller::UNRESTRICTED, principal("billing")];
        let caller = crate::choose_by_seed(&callers.each_ref());
        Scene::new(2).at_every_moment(|scene, delay| {
            let subscribing = scene.send(subscribe());
            scene.run_for(delay);
            let deleted = scene.request(delete().by(caller));
            assert!(deleted.is_ok() || deleted == Err(Error::ConsumerNotFound.into()));
            assert!(!scene.is_active());
            let subscribed = scene.wait_for(subscribing);
            assert!(subscribed.is_ok() || subscribed == Err(Error::OwnerUnavailable.into()));
            assert!(!scene.is_active());
        });
    });
}

#[test]
fn a_subscribe_after_a_delete_at_any_moment_leaves_one_session() {
    simulate(1, || {
        Scene::new(2).at_every_moment(|scene, delay| {
            let first = scene.send(subscribe());
            scene.run_for(delay);
            let _ = scene.request(delete());
            scene.request(subscribe()).unwrap();
            let _ = scene.wait_for(first);
            assert!(scene.is_active());
            assert_eq!(running_claims(), [scene.entry().unwrap().claim()]);
            scene.request(delete()).unwrap();
        });
    });
}

/// The owner learns in one message that the session was deleted and removed.
#[test]
fn a_session_that_the_registry_does_not_know_leaves_its_group() {
    simulate(1, || {
        let mut scene = Scene::with_session(3);
        let deletion = scene.delete_command();
        begin(&mut scene.cluster, Fault::Isolation, scene.home.number);
        scene.cluster.call(scene.other, |node| async move {
            let registry = node.member.registry();
            registry.propose(deletion).await.unwrap();
            let claim = registry.lookup(&id()).unwrap().claim();
            let at = Timestamp::from_millis(0);
            registry
                .propose(Command::Remove { claim, at })
                .await
                .unwrap();
        });
        end(&mut scene.cluster, Fault::Isolation, scene.home.number);
        scene.run_until(|scene| scene.entry().is_none());
        assert!(!has_taken(Step::Leave));
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn the_owner_completes_a_deletion_that_it_has_not_begun() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.propose(scene.delete_command());
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

#[test]
fn a_delete_while_the_session_waits_for_its_restart_takes_its_member_over() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        scene.session().panic();
        scene.run_for(TICK);
        assert!(running_claims().is_empty());
        scene.request(delete()).unwrap();
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Open), [1, 2]);
        assert_eq!(epochs(Step::Leave), [2]);
    });
}

#[test]
fn a_delete_at_any_moment_of_a_restart_ends_the_session() {
    simulate(1, || {
        Scene::new(2).at_every_moment(|scene, delay| {
            scene.request(subscribe()).unwrap();
            scene.session().panic();
            scene.run_for(delay);
            scene.request(delete()).unwrap();
            scene.run_until(Scene::is_free);
            assert_eq!(records(Step::Leave).len(), 1);
        });
    });
}

/// The owner is frozen before it deletes the expired session, and another node takes that over.
#[test]
fn a_reopened_session_does_not_expire_by_its_earlier_silence() {
    simulate(1, || {
        let mut scene = Scene::with_session(3);
        hold(Step::Finish);
        scene.session().end(EndReason::Expired);
        scene.run_until(|_| has_taken(Step::Finish));
        begin(&mut scene.cluster, Fault::Freeze, scene.home.number);
        assert_eq!(scene.wait_for(scene.send_to_other(poll())), Ok(2));
        release(Step::Finish);
        end(&mut scene.cluster, Fault::Freeze, scene.home.number);
        scene.run_for(QUIET_TIME);
        assert_eq!(scene.request(poll()), Ok(2));
    });
}

#[test]
fn a_delete_that_meets_a_reopening_ends_the_reopened_session() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let deleting = scene.hold_delete();
        scene.reopen_in_registry();
        release(Step::Finish);
        scene.wait_for(deleting).unwrap();
        scene.assert_ends_free();
    });
}

#[test]
fn an_actor_that_takes_its_time_to_end_is_not_asked_to_leave_again() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        hold(Step::Exit);
        scene.request(delete()).unwrap();
        scene.run_until(|scene| scene.entry().is_none());
        scene.run_for(ms(1_000));
        assert!(!running_claims().is_empty());
        release(Step::Exit);
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);
    });
}

/// A node whose replica lags can begin to complete a deletion that is complete already. If it then
/// joined as the old member, it would fence the next session with this id.
#[test]
fn a_member_does_not_join_to_leave_after_its_id_is_free() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        script().leases_are_late = true;
        scene.session().end(EndReason::Fenced);
        scene.propose(scene.delete_command());
        scene.run_for(ms(500));
        scene.propose(Command::Remove {
            claim: scene.entry().unwrap().claim(),
            at: Timestamp::from_millis(0),
        });

        script().leases_are_late = false;
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Open), [1]);
    });
}

/// The node still has its lease and can propose, but its replica keeps showing the session as being
/// deleted.
#[test]
fn a_node_whose_replica_lacks_its_own_removal_does_not_join_again() {
    simulate(1, || {
        let mut scene = Scene::with_session(3);
        let home = scene.home.number;
        let up_to_date = node(scene.other).unwrap().member.registry();
        hold(Step::Leave);
        scene.request(delete()).unwrap();
        scene.run_until(|_| has_taken(Step::Leave));

        begin(&mut scene.cluster, Fault::NoIncoming, home);
        release(Step::Leave);
        scene.run_until(|_| up_to_date.lookup(&id()).is_none());
        scene.run_for(ms(5_000));
        assert!(scene.entry().is_some_and(|it| it.is_deleting()));

        end(&mut scene.cluster, Fault::NoIncoming, home);
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Open), [1]);
    });
}

/// The node tries to leave for 10 s, and then waits for twice the member's timeout of 3 s.
#[test]
fn an_id_whose_group_could_not_be_left_is_free_when_its_member_has_timed_out() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        hold(Step::Leave);
        let began_at = now();
        scene.request(delete()).unwrap();
        assert!(now() - began_at < ms(1_000));
        let early = scene.request(subscribe_with(spec(&["events"])).within(ms(15_000)));
        assert_eq!(early, Err(Error::OwnerUnavailable.into()));
        scene.request(subscribe_with(spec(&["events"]))).unwrap();
        assert!(now() - began_at >= ms(16_000));
    });
}

#[test]
fn a_member_does_not_time_out_while_kafka_is_away() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        hold(Step::Leave);
        scene.request(delete()).unwrap();
        begin(&mut scene.cluster, Fault::NoKafka, 0);
        let early = scene.request(subscribe_with(spec(&["events"])));
        assert_eq!(early, Err(Error::OwnerUnavailable.into()));
        end(&mut scene.cluster, Fault::NoKafka, 0);
        let back_at = now();
        scene.request(subscribe_with(spec(&["events"]))).unwrap();
        assert!(now() - back_at >= ms(6_000));
    });
}

#[test]
fn an_id_whose_member_cannot_be_taken_over_is_free_when_that_has_timed_out() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        script().open_error = Some(SessionError::TooManySessions { limit: 0 });
        scene.session().panic();
        let began_at = now();
        scene.request(delete()).unwrap();
        scene.run_until(Scene::is_free);
        assert!(now() - began_at >= ms(6_000));
        assert_eq!(openings(), 1);
    });
}
