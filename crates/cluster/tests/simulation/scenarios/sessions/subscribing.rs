//! Subscribes create a session, and only one.

use sluice_cluster::sessions::RunningSession;

use super::*;

/// Subscribes a session that must be on this node.
async fn resubscribe(node: Arc<Node>, topics: &[&str]) -> SubscribeResult {
    let request = RoutedRequest::from_client(Caller::UNRESTRICTED);
    match subscribe_here(&node.ownership, id(), spec(topics), &request).await {
        Ok(Located::Here(subscribed)) => subscribed,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_subscribe_creates_its_session_or_finds_it_unless_the_specification_differs() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let first = scene.call(|node| resubscribe(node, &["orders", "events"]));
        assert_eq!(first.consumer_id, id());
        assert_eq!(first.assignment.generation, 1);
        assert_eq!(scene.request(poll()), Ok(1));

        let again = scene.call(|node| resubscribe(node, &["events", "orders"]));
        assert_eq!(again.spec.topics, first.spec.topics);
        assert_eq!(epochs(Step::Rewind), [1]);

        assert_eq!(
            scene.request(subscribe()),
            Err(Error::ConsumerExists.into())
        );
        assert_eq!(scene.request(poll()), Ok(1));
        assert_eq!(epochs(Step::Open), [1]);

        let random = ConsumerId::random();
        scene.request(subscribe().of(random.as_str())).unwrap();
        assert!(scene.registry().lookup(&random).is_some());
        assert_eq!(openings(), 2);
    });
}

#[test]
fn concurrent_subscribes_of_an_id_at_two_nodes_create_one_session() {
    simulate(2, || {
        let mut scene = Scene::new(2);
        // None of them finds the session of another before it proposes its own.
        script().describe_time = ms(100);
        let at_both = |_| [scene.send(subscribe()), scene.send_to_other(subscribe())];
        let subscribes = Vec::from_iter((0..5).flat_map(at_both));
        for subscribing in subscribes {
            let stamp = scene.wait_for(subscribing).unwrap().cast_unsigned();
            assert_eq!(stamp, scene.entry().unwrap().creation_stamp.get());
        }
        assert_eq!(epochs(Step::Open), [1]);
        assert_eq!(scene.request(poll()), Ok(1));
    });
}

#[test]
fn a_subscribe_of_a_disconnected_client_does_not_rewind_the_session() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        scene.hold_move();
        let subscribing = scene.spawn(|node| resubscribe(node, &["orders"]));
        scene.run_for(ms(1_000));
        assert!(!subscribing.is_finished());
        subscribing.abort();
        scene.run_for(TICK);
        scene.session().resume();
        scene.run_for(ms(5_000));
        assert!(!has_taken(Step::Rewind));
        scene.call(|node| resubscribe(node, &["orders"]));
        assert_eq!(epochs(Step::Rewind), [1]);
    });
}

#[test]
fn a_refused_subscribe_leaves_nothing() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let refused = scene.request(subscribe_with(spec(&["orders", "none"])));
        let missing = sluice_kafka::Error::TopicNotFound(vec!["none".parse().unwrap()]);
        assert_eq!(refused, Err(missing.into()));
        assert!(scene.is_free());

        let refused = scene.call(|node| async move {
            let ownership = node.ownership.clone().with_embedded_broker(true);
            let mut range = spec(&["orders"]);
            range.assignment_strategy = sluice_types::AssignmentStrategy::Range;
            let request = RoutedRequest::from_client(Caller::UNRESTRICTED);
            subscribe_here(&ownership, id(), range, &request).await
        });
        let Err(Error::Session(SessionError::Kafka(sluice_kafka::Error::Unsupported(_)))) = refused
        else {
            panic!("{refused:?}");
        };
        assert_eq!(openings(), 0);

        let full = SessionError::TooManySessions { limit: 0 };
        script().open_error = Some(full.clone());
        assert_eq!(scene.request(subscribe()), Err(full.into()));
        assert!(scene.is_free());
        scene.assert_ends_free();
    });
}

#[test]
fn a_session_that_cannot_join_is_gone_before_the_response_or_without_one() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let error = SessionError::Kafka(sluice_kafka::Error::InconsistentProtocol);
        script().join_error = Some(error.clone());
        let subscribing = scene.hold_subscribe();
        subscribing.abort();
        release(Step::Join);
        scene.assert_ends_free();
        assert_eq!(epochs(Step::Leave), [1]);

        assert_eq!(scene.request(subscribe()), Err(error.into()));
        assert!(scene.is_free());
        assert_eq!(epochs(Step::Leave), [1, 3]);
        script().join_error = None;
        scene.request(subscribe()).unwrap();
        assert_eq!(scene.request(poll()), Ok(5));
    });
}

#[test]
fn a_new_session_that_panics_is_opened_again_to_leave_its_group() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let subscribing = scene.hold_subscribe();
        scene.session().panic();
        let failed = SessionError::SessionFailed;
        assert_eq!(scene.wait_for(subscribing), Err(failed.into()));
        assert!(scene.is_free());
        assert_eq!(epochs(Step::Open), [1, 2]);
        assert_eq!(epochs(Step::Leave), [2]);
    });
}

#[test]
fn a_client_that_disconnects_at_any_moment_leaves_a_whole_session() {
    simulate(1, || {
        Scene::new(2).at_every_moment(|scene, delay| {
            let subscribing = scene.send(subscribe());
            scene.run_for(delay);
            subscribing.abort();
            scene.run_until(|_| !running_claims().is_empty());
            scene.request(subscribe()).unwrap();
            assert_eq!(openings(), 1);
            scene.request(delete()).unwrap();
        });
    });
}

/// The client may have subscribed again at the next owner, and be reading.
#[test]
fn a_failing_subscribe_does_not_delete_a_session_that_has_a_new_epoch() {
    simulate(1, || {
        let mut scene = Scene::new(2);
        let subscribing = scene.hold_subscribe();
        scene.reopen_in_registry();
        release(Step::Join);
        assert_eq!(
            scene.wait_for(subscribing),
            Err(Error::OwnerUnavailable.into())
        );
        assert_eq!(scene.request(poll()), Ok(2));
    });
}

#[test]
fn a_subscribe_responds_within_a_short_deadline() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        hold(Step::Join);
        let began_at = now();
        scene.request(subscribe().within(ms(2_000))).unwrap();
        assert!(now() - began_at < ms(2_000));
    });
}

#[test]
fn a_subscribe_waits_until_the_previous_session_is_removed() {
    simulate(1, || {
        let mut scene = Scene::with_session(2);
        hold(Step::Leave);
        scene.request(delete()).unwrap();
        let early = scene.request(subscribe().within(ms(2_000)));
        assert_eq!(early, Err(Error::OwnerUnavailable.into()));
        assert_eq!(scene.entry().unwrap().epoch.get(), 2);

        let late = scene.send(subscribe_with(spec(&["events"])));
        scene.run_for(ms(1_000));
        release(Step::Leave);
        scene.wait_for(late).unwrap();
        assert_eq!(scene.entry().unwrap().spec, spec(&["events"]));
        assert_eq!(epochs(Step::Open), [1, 3]);
    });
}
