//! A node creates a burst of sessions a few at a time.

use sluice_types::Limit;

use super::*;

impl Scene {
    fn with_slow_kafka(describe_time: Duration) -> Self {
        script().describe_time = describe_time;
        Self::new(1)
    }

    /// Sends `count` subscribes of a principal at once, each for a session of its own.
    fn burst(&self, name: &str, topic: &str, count: usize) -> Vec<JoinHandle<Response>> {
        let caller = principal(name);
        let request = || subscribe_with(spec(&[topic])).of(ConsumerId::random().as_str());
        Vec::from_iter((0..count).map(|_| self.send(request().by(&caller))))
    }

    fn errors_of(&mut self, subscribes: Vec<JoinHandle<Response>>) -> Vec<Problem> {
        let responses = subscribes.into_iter().map(|it| self.wait_for(it));
        responses.filter_map(Result::err).collect()
    }
}

#[test]
fn subscribes_that_wait_for_half_of_their_time_are_refused_and_create_nothing() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(1_000));
        let errors = scene.errors_of(scene.burst("shop", "orders", 200));
        // Four in each of 15 seconds.
        assert_eq!(scene.registry().owned_count(&incarnation(0)), 60);
        let refusal = Problem::from(Limit::NewSessions);
        assert_eq!(errors, vec![refusal; 140]);
    });
}

#[test]
fn a_burst_delays_no_other_principal_and_no_session_that_another_node_has_placed() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(1_000));
        let began_at = now();
        let shop = principal("shop");
        scene.burst("shop", "orders", 200);
        let mut subscribes = scene.burst("billing", "orders", 1);
        subscribes.push(scene.send(subscribe().by(&shop)));
        let mut forwarded = subscribe().by(&shop);
        forwarded.routed = RoutedRequest::from_other_node(shop, name(1));
        subscribes.push(scene.send(forwarded));
        assert_eq!(scene.errors_of(subscribes), []);
        assert!(now() - began_at < ms(2_000));
    });
}

#[test]
fn neither_a_failed_subscribe_nor_a_rebalancing_group_delays_the_next() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(5));
        hold(Step::Join);
        let failing = scene.burst("shop", "missing", 50);
        let joining = scene.burst("shop", "orders", 50);
        scene.run_for(ms(1_000));
        assert_eq!(openings(), 50);
        release(Step::Join);
        assert_eq!(scene.errors_of(joining), []);
        assert_eq!(scene.errors_of(failing).len(), 50);
    });
}

#[test]
fn subscribes_that_hang_delay_the_next_only_briefly() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(60_000));
        let began_at = now();
        scene.burst("shop", "orders", 4);
        scene.run_for(ms(1_000));
        script().describe_time = Duration::ZERO;
        scene.request(subscribe().by(&principal("shop"))).unwrap();
        assert!(now() - began_at < ms(6_000));
    });
}

#[test]
fn a_waiting_subscribe_whose_client_has_disconnected_creates_nothing() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(1_000));
        let subscribes = scene.burst("shop", "orders", 20);
        scene.run_for(ms(500));
        subscribes.iter().for_each(JoinHandle::abort);
        scene.run_for(ms(10_000));
        assert_eq!(openings(), 4);
    });
}

#[test]
fn no_session_is_created_after_its_subscribe_has_timed_out() {
    simulate(1, || {
        let mut scene = Scene::with_slow_kafka(ms(3_000));
        scene.request(subscribe().within(ms(2_000))).unwrap_err();
        scene.run_for(ms(5_000));
        assert_eq!(openings(), 0);
    });
}

/// The subscribes that are placed on the other node never arrive there.
#[test]
fn a_session_counts_on_a_slow_node_for_as_long_as_its_subscribe_waits() {
    simulate(1, || {
        network().sessions_per_node = Some(10);
        let mut scene = Scene::new(2);
        // Otherwise, the leader would spread the sessions.
        hold(Step::HandOver);
        scene.call(|node| async move {
            let owned_count = || (node.member.registry()).owned_count(&incarnation(node.number));
            let mut waiting = Vec::new();
            for number in 0..12 {
                if number == 8 {
                    assert_eq!(owned_count(), 4);
                    waiting.clear();
                }
                let request = RoutedRequest::from_client(Caller::UNRESTRICTED);
                let id = ConsumerId::random();
                let subscribing = subscribe_here(&node.ownership, id, spec(&["orders"]), &request);
                subscribing.await.unwrap();
                waiting.push(request);
                tokio::time::sleep(ms(1_000)).await;
            }
            assert_eq!(owned_count(), 4);
        });
    });
}
