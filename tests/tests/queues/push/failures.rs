//! Tests what becomes of a pushed message that fails or is rejected.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{EndpointResponse, TestEndpoint, TestNode, TestTopic, eventually};

use super::{Setup, TOKEN};
use crate::queues::{DEADLINE, letter_topic, wait_for_description, wait_for_letters};

#[tokio::test]
async fn a_bad_message_becomes_a_dead_letter_with_its_last_response() {
    let endpoint = TestEndpoint::start(|request| match &request.body[..] {
        b"bad" => EndpointResponse {
            headers: "location: /elsewhere\r\nretry-after: 1\r\n",
            body: format!(
                "{} {}",
                request.header("authorization").unwrap(),
                "x".repeat(1 << 20)
            ),
            ..307.into()
        },
        _ => 200.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 1).await;
    setup.configure(3, json!({"secret": "billing"})).await;
    let letter = &wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 1).await[0];
    let detail = letter
        .headers
        .iter()
        .find(|it| it.0 == "sluice-detail")
        .unwrap();
    let detail = String::from_utf8(detail.1.clone().unwrap()).unwrap();
    assert!(
        detail.starts_with("status 307: Bearer ***") && detail.ends_with('x'),
        "{detail}"
    );
    let attempts = setup.wait_for_requests(307, 3).await;
    assert_eq!(attempts.len(), 3);
    let connection = [0, 1].map(|it| attempts[it].header("connection"));
    assert_eq!(connection, [None, Some("close")]);
    for (pair, count) in attempts.windows(2).zip(["2", "3"]) {
        assert_eq!(pair[1].header("ce-deliverycount"), Some(count));
        // The delivery log has whole milliseconds.
        assert!(pair[1].arrived_at - pair[0].arrived_at >= Duration::from_millis(990));
    }
    setup
        .queue
        .post("redrive", json!({"all": true}))
        .await
        .expect(200);
    for attempt in setup.wait_for_requests(307, attempts.len() + 1).await {
        assert!(attempt.head.starts_with("POST /hook "));
        assert_eq!(attempt.header("ce-id"), attempts[0].header("ce-id"));
    }
    assert!(!setup.node.log_contains(TOKEN));
}

#[tokio::test]
async fn a_response_can_reject_its_message() {
    let endpoint = TestEndpoint::start(|_| EndpointResponse {
        headers: "Sluice-Reject: true\r\n",
        body: "no such user".to_owned(),
        ..422.into()
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 1).await;
    setup.configure(5, json!({})).await;
    let letter = &wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 1).await[0];
    for (name, value) in [
        ("sluice-reason", "rejected"),
        ("sluice-detail", "status 422: no such user"),
    ] {
        let header = (name.to_owned(), Some(value.as_bytes().to_vec()));
        assert!(letter.headers.contains(&header), "{letter:?}");
    }
    assert_eq!(setup.endpoint.requests().len(), 1);
}

#[tokio::test]
async fn refusals_use_no_delivery_and_probes_find_a_good_message() {
    let endpoint = TestEndpoint::start(|it| if it.body == b"bad" { 503 } else { 200 }.into());
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("bad", 10).await;
    setup.configure(1, json!({})).await;
    assert_eq!(
        setup.wait_for_push("state", "down").await["error"],
        "status 503"
    );
    let metrics = setup.node.admin().call(Method::GET, "/metrics", ()).await;
    let failing = format!("sluice_push_failing{{queue=\"{}\"}} 1", setup.queue.name());
    assert!(metrics.expect(200).text.contains(&failing));

    setup.write("good", 1).await;
    setup.wait_for_requests(200, 1).await;
    let shown = wait_for_description(&setup.queue, "dead_letters", 0).await;
    assert_eq!(shown["unwritten_dead_letters"], 0);
}

#[tokio::test]
async fn the_messages_of_a_key_are_pushed_in_order_although_some_fail() {
    let endpoint = TestEndpoint::start(|request| {
        let fails = request.body.ends_with(b"1") && request.header("ce-deliverycount") == Some("1");
        if fails { 500 } else { 200 }.into()
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    let record =
        |number: usize| TestRecord::value(number.to_string()).key([b'a' + (number % 3) as u8]);
    setup.topic.produce((0..60).map(record)).await;
    let mut configuration = setup.configuration(5, json!({}));
    configuration["order"] = "key".into();

    setup.queue.configure(configuration).await.expect(200);

    setup.wait_for_requests(200, 60).await;
    let mut next = [0, 1, 2];
    for (request, status) in setup.endpoint.requests() {
        let number: usize = str::from_utf8(&request.body).unwrap().parse().unwrap();
        assert_eq!(number, next[number % 3]);
        next[number % 3] += if status == 200 { 3 } else { 0 };
    }
}

#[tokio::test]
async fn a_bad_message_is_named_and_neither_it_nor_a_slow_request_stops_others_after_a_change() {
    let endpoint = TestEndpoint::start(|request| match &request.body[..] {
        b"bad" => EndpointResponse {
            body: "no such user".to_owned(),
            ..404.into()
        },
        b"slow" => EndpointResponse {
            delay: 10 * DEADLINE,
            ..202.into()
        },
        _ => 200.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("slow", 1).await;
    setup.write("bad", 1).await;
    setup
        .configure(10_000, json!({"timeout_ms": 900_000}))
        .await;
    let failure = json!({"topic": setup.topic.name(), "partition": 0, "offset": 1,
        "error": "status 404", "response": "no such user"});
    assert_eq!(
        setup.wait_for_push("last_failure", failure).await["state"],
        "active"
    );

    setup.configure(10_000, json!({"concurrency": 2})).await;
    setup.write("good", 20).await;

    setup.wait_for_requests(200, 20).await;
    assert_eq!(setup.endpoint.count(202), 1);

    // The response can quote the message, so it is not shown once its topic is taken out.
    let other = TestTopic::create_for_node(&setup.node, 1, &[]).await;
    let mut without_topic = setup.configuration(10_000, json!({}));
    without_topic["topics"] = json!([other.name()]);
    let changed = setup.queue.configure(without_topic).await.expect(200);
    assert!(!changed.text.contains("no such user"), "{}", changed.text);
}

#[tokio::test]
async fn purged_messages_are_not_sent_when_the_endpoint_is_back() {
    let endpoint = TestEndpoint::start(|request| match &request.body[..] {
        b"new" => 200.into(),
        _ => 500.into(),
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("old", 200).await;
    setup.configure(10_000, json!({})).await;
    setup.wait_for_push("state", "down").await;
    setup.queue.post("purge", json!({})).await.expect(204);
    setup.write("new", 5).await;
    setup.wait_for_requests(200, 5).await;
    let shown = wait_for_description(&setup.queue, "depth", 0).await;
    assert_eq!([&shown["retrying"], &shown["dead_letters"]], [0, 0]);
    // A probe can have begun before the purge.
    let statuses = setup.endpoint.requests().into_iter().map(|it| it.1);
    let since_back = Vec::from_iter(statuses.skip_while(|status| *status == 500));
    assert!(!since_back.contains(&500), "{since_back:?}");
}

#[tokio::test]
async fn a_replayed_message_keeps_its_id_through_redrives() {
    let endpoint = TestEndpoint::start(|request| match request.header("ce-kafkareplay") {
        None => 200.into(),
        Some(_) => EndpointResponse {
            headers: "Sluice-Reject: true\r\n",
            ..422.into()
        },
    });
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write("job", 1).await;
    setup.configure(5, json!({"secret": "billing"})).await;
    let first = setup.wait_for_requests(200, 1).await.remove(0);
    // A replay would leave an unfinished job out.
    eventually(DEADLINE, "the job is finished", async || {
        setup.queue.describe().await.expect(200)["depth"] == 0
    })
    .await;
    let all = json!({"from": "earliest", "until": "latest", "id": "again"});
    setup.queue.post("replay", all).await.expect(200);
    for _ in 0..2 {
        eventually(DEADLINE, "the dead letter is redriven", async || {
            let redriven = setup.queue.post("redrive", json!({"all": true})).await;
            redriven.expect(200)["redriven"] == 1
        })
        .await;
    }
    let replayed = setup.wait_for_requests(422, 3).await;
    assert_ne!(replayed[0].header("webhook-id"), first.header("webhook-id"));
    for request in &replayed {
        assert_eq!(
            request.header("webhook-id"),
            replayed[0].header("webhook-id")
        );
    }
}
