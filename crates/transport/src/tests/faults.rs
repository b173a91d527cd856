//! Tests connections that break or become silent.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_broken_connection_ends_its_calls_on_both_sides_at_once() {
    let mut pair = Pair::new();
    let started_at = Instant::now();
    let (waiting, mut responder) = pair.open_call(Lane::Clients).await;
    let (responded, late) = pair.open_call(Lane::Clients).await;
    let (large, of_large) = pair.tracked_response(LARGE_BYTES).await;
    pair.first_wire().broken.set(()).unwrap();
    assert_eq!(
        late.respond_tracked(b"", Vec::new()).await,
        Outcome::Cancelled
    );
    for calling in [waiting, responded] {
        assert!(matches!(
            calling.await.unwrap(),
            Err(CallError::NoResponse(_))
        ));
    }
    assert!(matches!(large.read().await, Err(CallError::NoResponse(_))));
    assert_eq!(of_large.await.unwrap(), Outcome::Cancelled);
    responder.cancelled().await;
    assert!(pair.served.is_empty(), "no call is repeated");
    pair.assert_serves(Lane::Clients).await;
    assert_eq!(started_at.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_given_up_does_not_begin_after_its_repetition() {
    let mut pair = Pair::new();
    pair.assert_serves(Lane::Clients).await;
    // So only the connection of the repetition can bring the cancellation.
    pair.network.loses_node_lane.set(()).unwrap();
    let wire = pair.first_wire();
    wire.breaks_with_delay.set(Duration::from_secs(4)).unwrap();

    let first = pair.call(Lane::Clients, Bytes::new()).await.unwrap();
    assert!(matches!(first, Err(CallError::NoResponse(_))));
    pair.assert_serves(Lane::Clients).await;

    wire.closed.wait().await;
    assert!(pair.served.is_empty(), "the first attempt has begun");
}

#[tokio::test(start_paused = true)]
async fn a_response_that_is_lost_on_its_way_counts_as_seen_by_nobody() {
    let mut pair = Pair::new();
    let (calling, responder) = pair.open_call(Lane::Clients).await;
    pair.first_wire().silenced.set(()).unwrap();
    let outcome = tokio::spawn(responder.respond_tracked(b"", Vec::new()));
    sleep(PING_INTERVAL).await;
    pair.first_wire().broken.set(()).unwrap();
    assert!(calling.await.unwrap().is_err());
    assert_eq!(outcome.await.unwrap(), Outcome::Cancelled);
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_outlives_its_connection() {
    let mut pair = Pair::new();
    let (before, of_before) = pair.unacknowledged().await;
    let (after, of_after) = pair.unacknowledged().await;
    let (_never, of_never) = pair.unacknowledged().await;
    pair.first_wire().silenced.set(()).unwrap();
    before.ack();
    sleep(PING_INTERVAL).await;
    pair.first_wire().broken.set(()).unwrap();
    assert_eq!(of_before.await.unwrap(), Outcome::Delivered);
    after.ack();
    assert_eq!(of_after.await.unwrap(), Outcome::Delivered);
    assert_eq!(of_never.await.unwrap(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_bypasses_a_silent_connection() {
    let mut pair = Pair::new();
    let responses = [pair.unacknowledged().await, pair.unacknowledged().await];
    pair.first_wire().silenced.set(()).unwrap();
    for (ack, outcome) in responses {
        ack.ack();
        assert_eq!(outcome.await.unwrap(), Outcome::Delivered);
    }
    assert!(!pair.first_wire().closed.initialized());
}

/// The threads of the HTTP server end right after their last response.
#[tokio::test]
async fn an_acknowledgement_outlives_its_thread() {
    let mut pair = Pair::new();
    let client = pair.client.clone();
    let calling = async move {
        let connection = client.connect("owner", Lane::Clients).await.unwrap();
        let response = connection.call(b"", Vec::new()).await.unwrap();
        response.read().await.unwrap().1.unwrap().ack();
    };
    let worker = std::thread::spawn(|| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().build().unwrap().block_on(calling);
    });
    let (_, responder) = pair.served.recv().await.unwrap();
    let outcome = tokio::spawn(responder.respond_tracked(b"", Vec::new()));
    pair.client.flush().await;
    assert!(outcome.is_finished());
    assert_eq!(outcome.await.unwrap(), Outcome::Delivered);
    worker.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_ends_its_calls_on_both_sides_in_time() {
    let mut pair = Pair::new();
    let (calling, mut responder) = pair.open_call(Lane::Clients).await;
    let (_ack, outcome) = pair.unacknowledged().await;
    pair.first_wire().silenced.set(()).unwrap();
    let silent_since = Instant::now();
    let error = calling.await.unwrap().err();
    assert_eq!(error, Some(CallError::NoResponse(Failure::Silent)));
    assert!(silent_since.elapsed() >= SILENCE_TIMEOUT);
    responder.cancelled().await;
    pair.assert_serves(Lane::Clients).await;
    assert!(silent_since.elapsed() <= SILENCE_TIMEOUT + PING_INTERVAL);
    assert_eq!(outcome.await.unwrap(), Outcome::Unknown);
    assert!(silent_since.elapsed() <= REPORT_TIMEOUT + PING_INTERVAL);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_is_lost_on_a_silent_connection_is_reported_as_cancelled() {
    let mut pair = Pair::new();
    let (_calling, responder) = pair.open_call(Lane::Clients).await;
    pair.first_wire().silenced.set(()).unwrap();
    let outcome = responder.respond_tracked(b"", Vec::new()).await;
    assert_eq!(outcome, Outcome::Cancelled);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_connection_buffers_few_calls_and_delays_no_other_lane() {
    let mut pair = Pair::new();
    pair.assert_serves(Lane::Clients).await;
    pair.first_wire().silenced.set(()).unwrap();
    let silent_since = Instant::now();
    let body = Bytes::from(vec![0; MAX_INLINE_BYTES]);
    let calls = [(); 100].map(|()| pair.call(Lane::Clients, body.clone()));
    pair.assert_serves(Lane::Raft).await;
    pair.assert_serves(Lane::Node).await;
    assert_eq!(silent_since.elapsed(), Duration::ZERO);
    let mut unsent = 0;
    for calling in calls {
        unsent += usize::from(matches!(calling.await.unwrap(), Err(CallError::NotSent(_))));
    }
    assert!(unsent >= 85, "{unsent}");
}

#[tokio::test(start_paused = true)]
async fn raft_replaces_a_silent_connection_before_an_election() {
    let mut pair = Pair::new();
    pair.assert_serves(Lane::Raft).await;
    pair.first_wire().silenced.set(()).unwrap();
    let _lost = pair.call(Lane::Raft, Bytes::new());
    sleep(Duration::from_millis(225)).await;
    let serving = tokio::time::timeout(PING_INTERVAL, pair.assert_serves(Lane::Raft));
    serving.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_loses_only_its_own_responses() {
    let mut pair = Pair::new();
    let (calling, responder) = pair.open_call(Lane::Clients).await;
    for (dead, expected) in [("other", Outcome::Delivered), ("entry", Outcome::Unknown)] {
        let (ack, outcome) = pair.unacknowledged().await;
        pair.network
            .server
            .lose_responses_through(&dead.parse().unwrap());
        ack.ack();
        assert_eq!(outcome.await.unwrap(), expected);
    }
    responder.respond(b"", Vec::new()).await;
    assert!(calling.await.unwrap().is_ok());
}
