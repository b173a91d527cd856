//! Tests that a node creates a burst of sessions a few at a time.

use futures::future::join_all;
use sluice_types::Limit;

use super::other_principals::{request_of, subscribe_as};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

type Subscribing = JoinHandle<Result<SubscribeResult, Error>>;

fn kafka_responds_after(delay: Duration) -> FakeBehavior {
    FakeBehavior {
        describes_after: delay,
        limit: 1_000,
        ..FakeBehavior::default()
    }
}

/// Sends `count` subscribes of a principal at once, each for a session of its own.
fn burst(node: &NodeFixture, principal: &str, topic: &str, count: usize) -> Vec<Subscribing> {
    let subscribe = |_| {
        let ownership = node.ownership.clone();
        let request = request_of(principal);
        let spec = spec(&[topic]);
        tokio::spawn(async move {
            let id = ConsumerId::random();
            let deadlines = subscribe_until(default_deadline());
            let from = ResumeFrom::Committed;
            ownership
                .subscribe(id, spec, from, deadlines, &request)
                .await
                .map(here)
        })
    };
    (0..count).map(subscribe).collect()
}

async fn errors_of(subscribes: Vec<Subscribing>) -> Vec<Error> {
    let results = join_all(subscribes).await.into_iter();
    results.filter_map(|result| result.unwrap().err()).collect()
}

#[tokio::test(start_paused = true)]
async fn subscribes_that_wait_for_half_of_their_time_are_refused_and_create_nothing() {
    let node = node_with(kafka_responds_after(SECOND));
    let errors = errors_of(burst(&node, "shop", "orders", 200)).await;
    // Four in each of 15 seconds.
    assert_eq!(node.registry.owned_count(&node.id), 60);
    let refusal = Error::from(sluice_kafka::Error::LimitReached(Limit::NewSessions));
    assert_eq!(errors, vec![refusal; 140]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_does_not_delay_another_principal() {
    let node = node_with(kafka_responds_after(SECOND));
    let started_at = Instant::now();
    burst(&node, "shop", "orders", 200);
    assert_eq!(errors_of(burst(&node, "billing", "orders", 1)).await, []);
    assert!(started_at.elapsed() < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn neither_a_failed_subscribe_nor_a_rebalancing_group_delays_the_next() {
    let node = node_with(FakeBehavior {
        ready_after: 5 * SECOND,
        ..FakeBehavior::default()
    });
    let started_at = Instant::now();
    let failing = burst(&node, "shop", "missing", 50);
    assert_eq!(errors_of(burst(&node, "shop", "orders", 50)).await, []);
    assert_eq!(errors_of(failing).await.len(), 50);
    assert!(started_at.elapsed() < 6 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn subscribes_that_hang_delay_the_next_only_briefly() {
    let node = node_with(kafka_responds_after(60 * SECOND));
    let started_at = Instant::now();
    burst(&node, "shop", "orders", 4);
    tokio::time::sleep(SECOND).await;
    node.host.set_behavior(FakeBehavior::default());
    assert_eq!(errors_of(burst(&node, "shop", "orders", 1)).await, []);
    assert!(started_at.elapsed() < 6 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_subscribe_whose_client_has_disconnected_creates_nothing() {
    let node = node_with(kafka_responds_after(SECOND));
    let subscribes = burst(&node, "shop", "orders", 20);
    tokio::time::sleep(SECOND / 2).await;
    subscribes.iter().for_each(JoinHandle::abort);
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(node.host.openings(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_subscribe_finds_the_session_that_another_node_has_placed() {
    let node = node_with(kafka_responds_after(SECOND));
    burst(&node, "shop", "orders", 200);
    let started_at = Instant::now();
    let request = request_of("shop");
    let forwarded =
        RoutedRequest::from_other_node(request.caller().clone(), "entry".parse().unwrap());
    let waiting = tokio::spawn(subscribe_as(node.ownership.clone(), request));
    let placed = tokio::spawn(subscribe_as(node.ownership.clone(), forwarded));
    assert_eq!(errors_of(vec![waiting, placed]).await, []);
    assert!(started_at.elapsed() < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn no_session_is_created_after_its_subscribe_has_timed_out() {
    let node = node_with(kafka_responds_after(40 * SECOND));
    let errors = errors_of(burst(&node, "shop", "orders", 1)).await;
    assert_eq!(errors.len(), 1);
    tokio::time::sleep(20 * SECOND).await;
    assert_eq!(node.host.openings(), 0);
}
