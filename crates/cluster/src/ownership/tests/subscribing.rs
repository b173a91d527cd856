//! Tests that subscribes create a session, and only one.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_subscribe_makes_a_session_of_the_first_epoch() {
    let node = node();
    let subscribed = node.subscribed().await;
    assert_eq!(subscribed.consumer_id, id());
    assert_eq!(subscribed.assignment.generation, 1);
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1]);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_without_an_id_gets_one() {
    let node = node();
    for _ in 0..2 {
        let subscribed = node
            .ownership
            .subscribe(
                ConsumerId::random(),
                spec(&["orders"]),
                ResumeFrom::Committed,
                subscribe_until(default_deadline()),
                &FROM_CLIENT,
            )
            .await;
        assert!(
            node.registry
                .lookup(&here(subscribed.unwrap()).consumer_id)
                .is_some()
        );
    }
    assert_eq!(node.host.openings(), 2);
}

#[tokio::test(start_paused = true)]
async fn concurrent_subscribes_of_an_id_make_one_session() {
    let node = node();
    let calls: Vec<_> = (0..10).map(|_| node.spawn_subscribe()).collect();
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap().consumer_id, id());
    }
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1]);
    assert_eq!(node.epoch(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn the_same_subscribe_finds_the_living_session() {
    let node = node();
    node.subscribe(spec(&["orders", "events"]), default_deadline())
        .await
        .unwrap();
    let again = node
        .subscribe(spec(&["events", "orders"]), default_deadline())
        .await
        .unwrap();
    assert_eq!(again.spec.topics, spec(&["orders", "events"]).topics);
    assert_eq!(node.host.openings(), 1);
    // The second subscribe moves the session back to its committed offsets.
    assert_eq!(node.host.epochs(&id(), FakeAction::Rewound), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_of_a_disconnected_client_does_not_rewind_the_session() {
    let node = node();
    node.subscribed().await;
    node.host.hand_over(&id(), true);
    // The first client waits while the session moves, and disconnects before that ends.
    let left = node.subscribe(spec(&["orders"]), default_deadline());
    let waited = tokio::time::timeout(Duration::from_secs(1), left).await;
    assert!(waited.is_err(), "the session moves");
    node.host.hand_over(&id(), false);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(node.host.epochs(&id(), FakeAction::Rewound).is_empty());
    node.subscribed().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::Rewound), [1]);
}

#[tokio::test(start_paused = true)]
async fn another_specification_is_refused_and_harms_nothing() {
    let node = node();
    node.subscribed().await;
    let other = node.subscribe(spec(&["events"]), default_deadline()).await;
    assert_eq!(other.unwrap_err(), Error::ConsumerExists);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
}

#[tokio::test(start_paused = true)]
async fn missing_topics_are_named_and_nothing_is_made() {
    let node = node();
    let refused = node
        .subscribe(spec(&["orders", "none"]), default_deadline())
        .await;
    let missing = vec!["none".parse().unwrap()];
    assert_eq!(
        refused.unwrap_err(),
        Error::from(sluice_kafka::Error::TopicNotFound(missing))
    );
    assert!(node.is_free());
    assert_eq!(node.host.openings(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_node_keeps_nothing_of_the_session_it_refuses() {
    let node = node_with(FakeBehavior {
        limit: 0,
        ..FakeBehavior::default()
    });
    let refused = node.subscribe(spec(&["orders"]), default_deadline()).await;
    let full = SessionError::TooManySessions { limit: 0 };
    assert_eq!(refused.unwrap_err(), Error::Session(full));
    assert!(node.is_free());
    node.wait_until_free().await;
}

#[tokio::test(start_paused = true)]
async fn a_session_that_gets_no_partitions_is_gone_before_the_response() {
    let error = SessionError::Kafka(sluice_kafka::Error::InconsistentProtocol);
    let node = node_with(FakeBehavior {
        ready: Err(error.clone()),
        ..FakeBehavior::default()
    });
    let refused = node.subscribe(spec(&["orders"]), default_deadline()).await;
    assert_eq!(refused.unwrap_err(), Error::Session(error));
    assert!(node.is_free());
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
    node.host.set_behavior(FakeBehavior::default());
    node.subscribed().await;
    assert_eq!(node.epoch(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn a_new_session_that_panics_is_taken_over_to_leave() {
    let node = node_with(FakeBehavior {
        panics_after: Some(Duration::from_millis(10)),
        ..FakeBehavior::default()
    });
    let call = node.spawn_subscribe();
    wait_until("the session is opened", || node.host.openings() == 1).await;
    node.host.set_behavior(FakeBehavior::default());
    let failed = SessionError::SessionFailed;
    assert_eq!(call.await.unwrap().unwrap_err(), Error::Session(failed));
    assert!(node.is_free());
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 2]);
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hangs_up_leaves_a_whole_session() {
    for after in [0, 2, 6, 30] {
        let node = node();
        let subscribe = node.subscribe(spec(&["orders"]), default_deadline());
        let after = Duration::from_millis(after);
        assert!(tokio::time::timeout(after, subscribe).await.is_err());
        wait_until("it runs", || !node.host.claims().is_empty()).await;
        node.subscribed().await;
        assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hangs_up_on_a_failing_subscribe_leaves_nothing() {
    let node = node_with(FakeBehavior {
        ready: Err(sluice_kafka::Error::InconsistentProtocol.into()),
        ..FakeBehavior::default()
    });
    let call = node.spawn_subscribe();
    wait_until("the session is opened", || node.host.openings() == 1).await;
    call.abort();
    node.wait_until_free().await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
}

/// The client may have subscribed again at the next owner, and be reading.
#[tokio::test(start_paused = true)]
async fn a_failing_subscribe_does_not_delete_a_session_that_has_a_new_epoch() {
    let node = node_with(FakeBehavior {
        ready: Err(SessionError::NotOnThisNode),
        ..FakeBehavior::default()
    });
    let call = node.spawn_subscribe();
    wait_until("the session is opened", || node.host.openings() == 1).await;
    node.reopen_in_registry().await;
    assert_eq!(call.await.unwrap().unwrap_err(), Error::OwnerUnavailable);
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_responds_within_a_short_deadline() {
    let node = node_with(FakeBehavior {
        ready_after: Duration::from_secs(60),
        ..FakeBehavior::default()
    });
    let began = Instant::now();
    let subscribed = node.subscribe(spec(&["orders"]), deadline_in(2_000)).await;
    assert!(subscribed.is_ok(), "{subscribed:?}");
    assert!(began.elapsed() < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn a_subscribe_waits_until_the_previous_session_is_removed() {
    let node = node_with(FakeBehavior {
        leaves_after: Duration::from_secs(5),
        ..FakeBehavior::default()
    });
    node.subscribed().await;
    node.ownership
        .delete(&id(), default_deadline(), &FROM_CLIENT)
        .await
        .unwrap();
    let early = node.subscribe(spec(&["orders"]), deadline_in(2_000)).await;
    assert_eq!(early.unwrap_err(), Error::OwnerUnavailable);
    assert_eq!(node.epoch(), Some(2));
    // Another specification is possible again.
    let late = node.subscribe(spec(&["events"]), default_deadline()).await;
    assert_eq!(late.unwrap().spec, spec(&["events"]));
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_session_counts_on_a_slow_node_for_as_long_as_its_subscribe_waits() {
    let id = node().id;
    let info = NodeInfo {
        name: id.name.clone(),
        address: "n:7000".parse().unwrap(),
        capacity: 10,
    };
    let registration = info.registration(id.clone(), &FixedClock);
    let node = node_of(RegistryHandle::in_memory_with(registration), id);
    node.register_other_node().await;
    let mut waiting = Vec::new();
    for number in 0..12 {
        if number == 8 {
            assert_eq!(node.registry.owned_count(&node.id), 4);
            waiting.clear();
        }
        let request = RoutedRequest::from_client(Caller::UNRESTRICTED);
        let subscribing = node.ownership.subscribe(
            format!("c{number}").parse().unwrap(),
            spec(&["orders"]),
            ResumeFrom::Committed,
            subscribe_until(default_deadline()),
            &request,
        );
        let result = subscribing.await;
        result.unwrap();
        waiting.push(request);
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    assert_eq!(node.registry.owned_count(&node.id), 4);
}
