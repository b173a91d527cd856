//! Tests that failed sessions are opened again, and that requests wait for them.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_panicking_session_is_reopened_under_new_epochs_ever_more_slowly() {
    let node = node();
    node.subscribed().await;
    node.host.set_behavior(FakeBehavior {
        panics_after: Some(Duration::ZERO),
        ..FakeBehavior::default()
    });
    let began = Instant::now();
    node.host.end(&id(), EndReason::Panicked).await;
    wait_until("six openings", || node.host.openings() == 7).await;
    let openings = node.host.times(&id(), FakeAction::Opened);
    assert!(openings.iter().map(|(epoch, _)| *epoch).eq(1..=7));
    let mut last = began;
    for ((epoch, when), whole) in openings[1..].iter().zip([100, 200, 400, 800, 1600, 3200]) {
        let waited = when.duration_since(last).as_millis();
        assert!(
            waited >= whole / 2 && waited <= whole + 10,
            "{waited} ms before epoch {epoch}"
        );
        last = *when;
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_ran_well_for_a_minute_is_reopened_at_once_again() {
    let node = node();
    node.subscribed().await;
    let behavior = FakeBehavior {
        panics_after: Some(Duration::ZERO),
        ..FakeBehavior::default()
    };
    node.host.set_behavior(behavior);
    node.host.end(&id(), EndReason::Panicked).await;
    wait_until("the session has failed often", || node.host.openings() == 6).await;
    node.host.set_behavior(FakeBehavior::default());
    wait_until("the session runs again", || node.host.openings() == 7).await;
    let healthy = node
        .request(Duration::from_secs(65), deadline_in(100_000))
        .await;
    assert_eq!(healthy, Ok(7));
    node.host.end(&id(), EndReason::Fenced).await;
    let failed = Instant::now();
    wait_until("the session is reopened", || node.host.openings() == 8).await;
    assert!(failed.elapsed() <= Duration::from_millis(110));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_keeps_failing_expires_when_its_client_is_silent() {
    let node = node();
    node.subscribed().await;
    node.host.set_behavior(FakeBehavior {
        panics_after: Some(Duration::ZERO),
        ..FakeBehavior::default()
    });
    node.host.end(&id(), EndReason::Panicked).await;
    let failing = Instant::now();
    // The client repeats its requests. Each one fails with the session, or finds no session.
    while failing.elapsed() < Duration::from_secs(45) {
        let response = node
            .request(Duration::from_secs(1), deadline_in(10_000))
            .await;
        let failed = Error::Session(SessionError::SessionFailed);
        assert!(
            response == Err(failed) || response == Err(Error::OwnerUnavailable),
            "{response:?}"
        );
    }
    let silent = Instant::now();
    wait_until("it expires", || node.registry.lookup(&id()).is_none()).await;
    let took = silent.elapsed().as_secs();
    assert!((29..=33).contains(&took), "{took} s");
    node.wait_until_free().await;
}

#[tokio::test(start_paused = true)]
async fn a_long_request_keeps_the_session_alive() {
    let node = node();
    node.subscribed().await;
    let poll = node.request(Duration::from_secs(300), deadline_in(305_000));
    let fails = async {
        tokio::time::sleep(Duration::from_secs(100)).await;
        node.host.end(&id(), EndReason::Panicked).await;
    };
    let (poll, ()) = tokio::join!(poll, fails);
    assert_eq!(poll, Err(Error::Session(SessionError::SessionFailed)));
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_reopened_session() {
    let node = node();
    node.subscribed().await;
    node.host.end(&id(), EndReason::Fenced).await;
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_session_ends_under_it_finds_the_next() {
    let node = node();
    node.subscribed().await;
    let request = node.request(Duration::from_secs(2), default_deadline());
    let fenced = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        node.host.end(&id(), EndReason::Fenced).await;
    };
    assert_eq!(tokio::join!(request, fenced).0, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_request_gives_up_at_its_deadline() {
    let node = node();
    node.subscribed().await;
    node.registry.set_quorum_for_tests(false);
    node.host.end(&id(), EndReason::Fenced).await;
    let began = Instant::now();
    let response = node.request(Duration::ZERO, deadline_in(3_000)).await;
    assert_eq!(response, Err(Error::OwnerUnavailable));
    assert_eq!(began.elapsed().as_secs(), 3);
    node.registry.set_quorum_for_tests(true);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_session_that_ends_without_an_event_is_reopened() {
    let node = node();
    node.subscribed().await;
    node.host.end_silently(&id(), SessionError::NotOnThisNode);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
}

#[tokio::test(start_paused = true)]
async fn what_the_registry_gives_to_this_node_is_opened_under_its_epoch() {
    let node = node();
    let creation = NewSession {
        id: id(),
        creation_stamp: CreationStamp::random(),
        spec: spec(&["orders"]),
        session_limit: None,
        group_partition_counts: Default::default(),
        owner: node.id.clone(),
        created_at: FixedClock.now(),
        known_topics: Default::default(),
    };
    let created = node.registry.propose(Command::Create(creation)).await;
    assert!(matches!(created, Ok(CommandOutcome::SessionChanged(_))));
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1]);
}

#[tokio::test(start_paused = true)]
async fn an_actor_of_an_earlier_epoch_serves_nobody() {
    let node = node();
    node.subscribed().await;
    node.reopen_in_registry().await;
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_insist_on_an_actor_that_serves_no_more() {
    let node = node();
    node.subscribed().await;
    let running = node.host.get(&id()).unwrap();
    running.finish(default_deadline()).await;
    let began = Instant::now();
    let response = node.request(Duration::ZERO, deadline_in(3_000)).await;
    assert_eq!(response, Err(Error::OwnerUnavailable));
    assert_eq!(began.elapsed().as_secs(), 3);
}
