//! Tests calls on a connection that works.

use super::*;

#[tokio::test(start_paused = true)]
async fn calls_of_any_size_share_a_connection_and_end_in_any_order() {
    let mut pair = Pair::new();
    let sizes = [0, 1, MAX_INLINE_BYTES, MAX_INLINE_BYTES + 1, 1_000_003];
    let bodies = sizes.map(|size| Bytes::from_iter((0..size).map(|at| (at % 251) as u8)));
    let calls = bodies.clone().map(|body| pair.call(Lane::Clients, body));
    let mut served = Vec::new();
    for _ in sizes {
        served.push(pair.served.recv().await.unwrap());
    }
    for (request, responder) in served.into_iter().rev() {
        tokio::spawn(async move {
            let mut start = request.body.read().await.unwrap();
            let end = start.split_off(start.len() / 3);
            responder.respond(&request.head, vec![start, end]).await;
        });
    }
    for (calling, sent) in calls.into_iter().zip(bodies) {
        let response = calling.await.unwrap().unwrap();
        assert_eq!(response.head(), b"head");
        let (body, ack) = response.read().await.unwrap();
        assert!(body == sent && ack.is_none());
    }
    assert_eq!(pair.network.wires.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_and_acknowledgements_share_a_write() {
    let mut pair = Pair::new();
    let (ack, outcome) = pair.unacknowledged().await;
    let wire = pair.first_wire();
    wire.packets.store(0, Ordering::Relaxed);
    let calls = [(); 20].map(|()| pair.call(Lane::Clients, Bytes::new()));
    ack.ack();
    assert_eq!(outcome.await.unwrap(), Outcome::Delivered);
    assert_eq!(pair.served.len(), calls.len());
    assert_eq!(wire.packets.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn responses_share_a_write_if_another_thread_has_their_results() {
    let mut pair = Pair::new();
    let mut calls = Vec::new();
    let mut responders = Vec::new();
    for _ in 0..20 {
        let (calling, responder) = pair.open_call(Lane::Clients).await;
        calls.push(calling);
        responders.push(responder);
    }
    let wire = pair.first_wire();
    wire.packets.store(0, Ordering::Relaxed);

    let runtime = Handle::current();
    let other_thread = std::thread::spawn(move || {
        for responder in responders {
            runtime.spawn(responder.respond(b"done", Vec::new()));
        }
    });
    other_thread.join().unwrap();
    for calling in calls {
        calling.await.unwrap().unwrap().read().await.unwrap();
    }

    assert_eq!(wire.packets.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_response_is_delivered_only_by_its_acknowledgement_however_late() {
    let mut pair = Pair::new();
    let (slow, of_slow) = pair.unacknowledged().await;
    let (lost, of_lost) = pair.unacknowledged().await;
    sleep(Duration::from_secs(120)).await;
    assert!(!of_slow.is_finished() && !of_lost.is_finished());
    slow.ack();
    drop(lost);
    assert_eq!(of_slow.await.unwrap(), Outcome::Delivered);
    assert_eq!(of_lost.await.unwrap(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn either_side_learns_at_once_that_the_other_has_dropped_a_call() {
    let mut pair = Pair::new();
    let started_at = Instant::now();
    let (calling, mut responder) = pair.open_call(Lane::Clients).await;
    calling.abort();
    responder.cancelled().await;
    assert_eq!(
        responder.respond_tracked(b"", Vec::new()).await,
        Outcome::Cancelled
    );

    let aborted = Some(CallError::NoResponse(Failure::Aborted));
    let (calling, responder) = pair.open_call(Lane::Clients).await;
    drop(responder);
    assert_eq!(calling.await.unwrap().err(), aborted);

    let (response, sending) = pair.tracked_response(LARGE_BYTES).await;
    sending.abort();
    pair.assert_serves(Lane::Clients).await;
    assert_eq!(response.read().await.err(), aborted);
    assert_eq!(started_at.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_large_body_stays_with_its_sender_until_it_is_read() {
    let mut pair = Pair::new();
    let (unread, outcome) = pair.tracked_response(LARGE_BYTES).await;
    let uploading = pair.call(Lane::Clients, vec![0; LARGE_BYTES].into());
    let (request, responder) = pair.served.recv().await.unwrap();
    assert_eq!(unread.body_length(), LARGE_BYTES);
    assert_eq!(request.body.length(), LARGE_BYTES);
    sleep(SILENCE_TIMEOUT * 2).await;
    pair.assert_serves(Lane::Clients).await;
    responder.respond(b"refused", Vec::new()).await;
    assert_eq!(uploading.await.unwrap().unwrap().head(), b"refused");
    drop(unread);
    assert_eq!(outcome.await.unwrap(), Outcome::Cancelled);
    assert!(pair.first_wire().bytes.load(Ordering::Relaxed) < MAX_INLINE_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_small_call_overtakes_large_responses() {
    let mut pair = Pair::new();
    let mut responses = Vec::new();
    for _ in 0..30 {
        responses.push(pair.tracked_response(1 << 20).await.0);
    }
    let reads = responses.into_iter().map(Response::read);
    let reading = tokio::spawn(futures::future::try_join_all(reads));
    let wire = pair.first_wire();
    let mut overtaking = 0;
    while !reading.is_finished() {
        wire.bytes.store(0, Ordering::Relaxed);
        pair.assert_serves(Lane::Clients).await;
        assert!(wire.bytes.load(Ordering::Relaxed) < 1 << 20);
        overtaking += 1;
    }
    assert!(overtaking >= 30);
    reading.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_retired_connection_completes_its_calls_and_serves_no_new_one() {
    let mut pair = Pair::new();
    let (ack, outcome) = pair.unacknowledged().await;
    let old = pair.client.connect("owner", Lane::Clients).await.unwrap();
    let wire = pair.first_wire();
    wire.retired.set(()).unwrap();
    let refused = old.call(b"", Vec::new()).await;
    assert_eq!(refused.err(), Some(CallError::NotSent(Failure::Refused)));
    assert!(pair.served.is_empty());
    pair.assert_serves(Lane::Clients).await;
    sleep(SILENCE_TIMEOUT * 2).await;
    ack.ack();
    assert_eq!(outcome.await.unwrap(), Outcome::Delivered);
    sleep(PING_INTERVAL * 2).await;
    assert!(wire.closed.initialized());
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed() {
    let mut pair = Pair::new();
    pair.assert_serves(Lane::Node).await;
    sleep(Duration::from_secs(59)).await;
    assert!(!pair.first_wire().closed.initialized());
    sleep(Duration::from_secs(2)).await;
    assert!(pair.first_wire().closed.initialized());
    pair.assert_serves(Lane::Node).await;
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_cancelled_halfway_ends_its_read() {
    let mut pair = Pair::new();
    let uploading = pair.call(Lane::Raft, vec![0; LARGE_BYTES].into());
    let (request, _responder) = pair.served.recv().await.unwrap();
    let reading = tokio::spawn(request.body.read());
    sleep(Duration::from_millis(5)).await;
    uploading.abort();
    assert_eq!(reading.await.unwrap().err(), Some(Failure::Aborted));
}

#[tokio::test(start_paused = true)]
async fn a_full_server_refuses_only_the_calls_of_clients() {
    let mut pair = Pair::new();
    let mut open = Vec::new();
    for _ in 0..MAX_CALLS {
        open.push(pair.open_call(Lane::Clients).await);
    }
    let refused = pair.call(Lane::Clients, Bytes::new()).await.unwrap();
    assert_eq!(refused.err(), Some(CallError::NotSent(Failure::Refused)));
    pair.assert_serves(Lane::Raft).await;
    open.pop();
    pair.assert_serves(Lane::Clients).await;
}
