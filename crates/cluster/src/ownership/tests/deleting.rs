//! Tests that deleted and expired sessions end completely.

use sluice_raft::agent::NodePhase;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_delete_leaves_the_group_and_frees_the_id() {
    let node = node();
    node.subscribed().await;
    assert_eq!(
        node.ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await,
        Ok(())
    );
    assert_eq!(node.host.epochs(&id(), FakeAction::Finished), [1]);
    let second = node
        .ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await;
    assert_eq!(second, Err(Error::ConsumerNotFound));
    let late = node.request(Duration::ZERO, default_deadline()).await;
    assert_eq!(late, Err(Error::ConsumerNotFound));
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn of_concurrent_deletes_one_finds_the_session() {
    let node = node();
    node.subscribed().await;
    let other = id();
    let id = id();
    let (one, two) = tokio::join!(
        node.ownership.delete(&id, default_deadline(), &FROM_CLIENT),
        node.ownership
            .delete(&other, default_deadline(), &FROM_CLIENT),
    );
    assert!(one.is_ok() != two.is_ok(), "{one:?} {two:?}");
    assert_eq!(one.and(two), Err(Error::ConsumerNotFound));
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id, FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_goes_on_when_its_client_hangs_up() {
    let node = node();
    node.subscribed().await;
    let ownership = node.ownership.clone();
    let id = id();
    let delete = ownership.delete(&id, default_deadline(), &FROM_CLIENT);
    let hangs_up = Duration::from_millis(1);
    assert!(tokio::time::timeout(hangs_up, delete).await.is_err());
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id, FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_learns_of_a_delete() {
    let node = node();
    node.subscribed().await;
    let ownership = node.ownership.clone();
    let id = id();
    let poll = node.request(Duration::from_secs(20), default_deadline());
    let delete = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        ownership
            .delete(&id, default_deadline(), &FROM_CLIENT)
            .await
    };
    let (poll, delete) = tokio::join!(poll, delete);
    assert_eq!((poll, delete), (Err(Error::ConsumerNotFound), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_delete_during_the_subscribe_wins() {
    let node = node_with(FakeBehavior {
        ready_after: Duration::from_secs(5),
        ..FakeBehavior::default()
    });
    let call = node.spawn_subscribe();
    wait_until("the session is opened", || node.host.openings() == 1).await;
    assert_eq!(
        node.ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await,
        Ok(())
    );
    assert_eq!(call.await.unwrap().unwrap_err(), Error::OwnerUnavailable);
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_at_any_moment_ends_what_the_subscribe_before_it_makes() {
    for delay in 1..80 {
        let node = node();
        let subscribe = node.spawn_subscribe();
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let deleted = node
            .ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await;
        let found = matches!(deleted, Ok(()) | Err(Error::ConsumerNotFound));
        assert!(found, "after {delay} ms: {deleted:?}");
        let session = node.registry.lookup(&id());
        assert!(session.is_none_or(|session| session.is_deleting()));
        let subscribed = subscribe.await.unwrap();
        assert!(
            matches!(subscribed, Ok(_) | Err(Error::OwnerUnavailable)),
            "after {delay} ms: {subscribed:?}"
        );
        node.wait_until_free().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_subscribe_does_not_bring_back_what_a_later_delete_has_ended() {
    let node = node_with(FakeBehavior {
        ready_after: Duration::from_secs(5),
        ..FakeBehavior::default()
    });
    let calls = [node.spawn_subscribe(), node.spawn_subscribe()];
    wait_until("the session is opened", || node.host.openings() == 1).await;
    assert_eq!(
        node.ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await,
        Ok(())
    );
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap_err(), Error::OwnerUnavailable);
    }
    node.wait_until_free().await;
    assert_eq!(node.host.openings(), 1);
}

#[tokio::test(start_paused = true)]
async fn deletes_and_subscribes_at_any_moment_leave_one_session_or_none() {
    for delay in 0..80 {
        let node = node();
        let one = node.spawn_subscribe();
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let deleted = node
            .ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await;
        let two = node.spawn_subscribe();
        let one = one.await.unwrap();
        let two = two.await.unwrap();
        assert!(two.is_ok(), "after {delay} ms: {deleted:?} {one:?} {two:?}");
        let session = node.registry.lookup(&id()).unwrap();
        assert!(session.is_active());
        assert_eq!(node.host.claims(), [session.claim()]);
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_unknown_to_the_registry_are_closed() {
    let node = node();
    node.subscribed().await;
    let claim = node.registry.lookup(&id()).unwrap().claim();
    let at = FixedClock.now();
    node.host.set_behavior(FakeBehavior {
        leaves_after: Duration::from_secs(3_600),
        ..FakeBehavior::default()
    });
    // The session is deleted in the registry without its node, before the reconcile loop runs.
    let deleted = node
        .registry
        .propose(Command::Delete {
            claim,
            at,
            lost_rights: Vec::new(),
        })
        .await
        .unwrap();
    let CommandOutcome::SessionChanged(deleting) = deleted else {
        panic!("{deleted:?}")
    };
    let claim = deleting.claim();
    node.registry
        .propose(Command::Remove { claim, at })
        .await
        .unwrap();
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_nobody_finishes_is_finished_by_the_loop() {
    let node = node();
    node.subscribed().await;
    let claim = node.registry.lookup(&id()).unwrap().claim();
    let at = FixedClock.now();
    node.registry
        .propose(Command::Delete {
            claim,
            at,
            lost_rights: Vec::new(),
        })
        .await
        .unwrap();
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_while_the_session_restarts_takes_its_member_over() {
    let node = node();
    node.subscribed().await;
    node.host.end(&id(), EndReason::Panicked).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert!(node.host.claims().is_empty());
    assert_eq!(
        node.ownership
            .delete(&id(), default_deadline(), &FROM_CLIENT)
            .await,
        Ok(())
    );
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 2]);
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_at_any_moment_of_a_restart_ends_the_session() {
    for delay in 0..130 {
        let node = node();
        node.subscribed().await;
        node.host.end(&id(), EndReason::Panicked).await;
        tokio::time::sleep(Duration::from_millis(delay)).await;
        assert_eq!(
            node.ownership
                .delete(&id(), default_deadline(), &FROM_CLIENT)
                .await,
            Ok(()),
            "{delay}"
        );
        node.wait_until_free().await;
        assert_eq!(
            node.host.epochs(&id(), FakeAction::LeftGroup).len(),
            1,
            "{delay}"
        );
    }
}

/// As on a node that was frozen for longer than the timeout. Meanwhile another node owned the
/// session and served its clients.
#[tokio::test(start_paused = true)]
async fn a_reopened_session_does_not_expire_by_its_earlier_silence() {
    let node = node();
    node.subscribed().await;
    node.host.expire(&id()).await;
    // The session is already being finished.
    tokio::time::sleep(Duration::from_millis(1)).await;
    node.reopen_in_registry().await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    let served = node.request(Duration::ZERO, default_deadline()).await;
    assert_eq!(served.ok(), node.epoch());
    assert!(node.epoch() > Some(1));
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_ends_as_by_delete() {
    let node = node();
    node.subscribed().await;
    node.host.expire(&id()).await;
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::Finished), [1]);
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_meets_a_reopening_ends_the_reopened_session() {
    let node = node();
    node.subscribed().await;
    let ownership = node.ownership.clone();
    let id = id();
    let delete = ownership.delete(&id, default_deadline(), &FROM_CLIENT);
    let reopened = async {
        // During the final commit of the session.
        tokio::time::sleep(Duration::from_millis(1)).await;
        node.reopen_in_registry().await;
    };
    assert_eq!(tokio::join!(delete, reopened).0, Ok(()));
    node.wait_until_free().await;
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_takes_its_time_to_end_is_not_asked_again() {
    let node = node_with(FakeBehavior {
        ends_after: Duration::from_secs(1),
        ..FakeBehavior::default()
    });
    node.subscribed().await;
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    wait_until("the session is removed", || {
        node.registry.lookup(&id()).is_none()
    })
    .await;
    assert!(!node.host.claims().is_empty());
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

#[tokio::test(start_paused = true)]
async fn an_id_whose_group_could_not_be_left_is_free_when_its_member_has_timed_out() {
    let node = node_with(FakeBehavior {
        leaves_after: Duration::from_secs(3_600),
        ..FakeBehavior::default()
    });
    node.subscribed().await;
    let began = Instant::now();
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    assert!(began.elapsed() < Duration::from_secs(1));
    let early = node.subscribe(spec(&["events"]), deadline_in(65_000)).await;
    assert_eq!(early.unwrap_err(), Error::OwnerUnavailable);
    node.host.set_behavior(FakeBehavior::default());
    let late = node.subscribe(spec(&["events"]), default_deadline()).await;
    assert_eq!(late.unwrap().spec, spec(&["events"]));
    assert!(began.elapsed() >= Duration::from_secs(70));
}

#[tokio::test(start_paused = true)]
async fn a_member_does_not_time_out_while_kafka_is_away() {
    let away = FakeBehavior {
        leaves_after: Duration::from_secs(3_600),
        reaches_kafka: false,
        ..FakeBehavior::default()
    };
    let node = node_with(away);
    node.subscribed().await;
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    let early = node
        .subscribe(spec(&["events"]), deadline_in(300_000))
        .await;
    assert_eq!(early.unwrap_err(), Error::OwnerUnavailable);
    node.host.set_behavior(FakeBehavior::default());
    let back = Instant::now();
    let late = node.subscribe(spec(&["events"]), deadline_in(90_000)).await;
    assert_eq!(late.unwrap().spec, spec(&["events"]));
    assert!(back.elapsed() >= Duration::from_secs(59));
}

#[tokio::test(start_paused = true)]
async fn an_id_whose_member_cannot_be_taken_over_is_free_when_that_has_timed_out() {
    let node = node();
    node.subscribed().await;
    node.host.end(&id(), EndReason::Panicked).await;
    node.host.set_behavior(FakeBehavior {
        limit: 0,
        ..FakeBehavior::default()
    });
    let began = Instant::now();
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    wait_until("the id is free", || node.registry.lookup(&id()).is_none()).await;
    assert!(began.elapsed() >= Duration::from_secs(60));
    assert_eq!(node.host.openings(), 1);
}

/// The next owner of the session leaves the group and then frees the id.
#[tokio::test(start_paused = true)]
async fn an_id_whose_group_was_not_left_stays_taken_when_the_node_stops() {
    let stays = FakeBehavior {
        leaves_after: Duration::from_secs(3_600),
        ..FakeBehavior::default()
    };
    for (behavior, is_alone) in [(stays, false), (FakeBehavior::default(), true)] {
        let node = node_with(behavior);
        node.subscribed().await;
        if is_alone {
            // The member has no running session, and without a lease it cannot be taken over.
            node.host.end(&id(), EndReason::Panicked).await;
            node.status
                .send_modify(|status| status.phase = NodePhase::Ended);
        }
        let claim = node.registry.lookup(&id()).unwrap().claim();
        let at = FixedClock.now();
        let deleted = node
            .registry
            .propose(Command::Delete {
                claim,
                at,
                lost_rights: Vec::new(),
            })
            .await;
        assert!(
            matches!(deleted, Ok(CommandOutcome::SessionChanged(_))),
            "{deleted:?}"
        );
        tokio::time::sleep(Duration::from_secs(15)).await;
        node.ownership.shutdown(default_deadline()).await;
        let session = node.registry.lookup(&id());
        assert!(session.is_some_and(|session| session.is_deleting()));
    }
}
