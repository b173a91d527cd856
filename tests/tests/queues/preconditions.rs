//! Tests that a request leaves alone what has changed since its client has read it.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestQueue, eventually};

use super::{DEADLINE, new_queue};

/// Waits until a look-up finds one message in this state, and returns it.
async fn message_in(queue: &TestQueue, state: &str) -> Value {
    eventually(DEADLINE, state, async || {
        let found = queue.get(&format!("messages?state={state}")).await;
        let message = found.expect(200)["messages"][0].clone();
        // A message is dead a moment before its dead letter is written.
        let is_ready = message["actions"][0].is_string();
        is_ready.then_some(message)
    })
    .await
}

#[tokio::test]
async fn a_queue_is_changed_only_as_it_was_read() {
    let (topic, queue) = new_queue(1).await;
    let send = async |method: Method, action: &str, header: (&str, &str), body: Value| {
        let path = queue.path() + action;
        let client = topic.client();
        client.call_with_header(method, &path, header, body).await
    };
    let settings = |count: u16| json!({"topics": [topic.name()], "max_deliveries": count});
    let is_new = ("if-none-match", "*");
    let missing = send(Method::PUT, "", ("if-match", "*"), settings(1)).await;
    missing.expect_problem(412, "precondition_failed");

    let (first, second) = tokio::join!(
        send(Method::PUT, "", is_new, settings(2)),
        send(Method::PUT, "", is_new, settings(3)),
    );
    let (created, refused) = match first.status() {
        Some(200) => (first, second),
        _ => (second, first),
    };
    let created = created.expect(200);
    let refused = refused.expect_problem(412, "precondition_failed");
    let detail = refused.str_field("detail");
    assert!(detail.contains("already exists"), "{detail}");
    let shown = queue.describe().await.expect(200);
    assert_eq!(shown["max_deliveries"], created["max_deliveries"]);
    assert_eq!(shown.header("etag"), Some(created.str_field("etag")));

    let outdated = ("if-match", created.str_field("etag"));
    let changed = send(Method::PUT, "", outdated, settings(4)).await;
    let changed = changed.expect(200);
    for (method, action, body) in [
        (Method::PUT, "", settings(5)),
        (Method::POST, "/pause", Value::Null),
        (Method::POST, "/purge", Value::Null),
        (Method::POST, "/hand-over", Value::Null),
        (Method::DELETE, "", Value::Null),
    ] {
        let refused = send(method, action, outdated, body).await;
        refused.expect_problem(412, "precondition_failed");
    }
    let unquoted = send(Method::DELETE, "", ("if-match", "1"), Value::Null).await;
    unquoted.expect_problem(422, "invalid_field");

    let current = ("if-match", changed.str_field("etag"));
    for action in ["/purge", "/pause", "/pause"] {
        let sent = send(Method::POST, action, current, Value::Null).await;
        sent.expect(204);
    }
    let paused = queue.describe().await.expect(200);
    let paused = ("if-match", paused.str_field("etag"));
    let deleted = send(Method::DELETE, "", paused, Value::Null).await;
    deleted.expect(204);

    queue.configure(json!({})).await.expect(200);
    for earlier in [outdated, current, paused] {
        let refused = send(Method::DELETE, "", earlier, Value::Null).await;
        refused.expect_problem(412, "precondition_failed");
    }
}

#[tokio::test]
async fn an_action_leaves_a_later_delivery_and_a_later_dead_letter_alone() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    let receive = async || {
        let options = json!({"visibility_ms": 600_000});
        queue.receive_count(1, options).await
    };
    let act = async |action: &str, field: &str, value: Value| {
        let body = json!({"topic": topic.name(), "partition": 0, "offset": 0, field: value});
        queue.post(action, body).await.expect(200)
    };
    receive().await;
    let first = message_in(&queue, "in_flight").await;
    let taken = act("messages/take-back", "delivery", first["delivery"].clone()).await;
    assert_eq!(taken["applied"], true);
    receive().await;
    for action in ["messages/take-back", "messages/reject"] {
        let late = act(action, "delivery", first["delivery"].clone()).await;
        assert_eq!(late.json, json!({"applied": false, "state": "in_flight"}));
    }
    let second = message_in(&queue, "in_flight").await;
    let rejected = act("messages/reject", "delivery", second["delivery"].clone()).await;
    assert_eq!(rejected["applied"], true);

    let limit = |dead: Value| json!(dead["dead_at"].as_i64().unwrap() + 1);
    let first_limit = limit(message_in(&queue, "dead").await);
    let redriven = act("redrive", "dead_before", first_limit.clone()).await;
    assert_eq!(redriven["redriven"], 1);
    queue.finish("reject", &receive().await, json!({})).await;
    let second_limit = limit(message_in(&queue, "dead").await);
    let late = act("discard", "dead_before", first_limit).await;
    assert_eq!(late["discarded"], 0);
    let discarded = act("discard", "dead_before", second_limit).await;
    assert_eq!(discarded["discarded"], 1);
}

#[tokio::test]
async fn a_repeated_cancel_counts_what_the_first_has_cancelled() {
    let (topic, queue) = new_queue(1).await;
    let job = || TestRecord::value("v").key("k");
    topic.produce([job(), job()]).await;
    queue.configure(json!({})).await.expect(200);
    let preview = json!({"key": "k", "dry_run": true});
    let bound = eventually(DEADLINE, "the preview has both", async || {
        let counted = queue.post("cancel", preview.clone()).await.expect(200);
        (counted["cancelled"] == 2).then(|| counted["bound"].clone())
    })
    .await;

    let confirmed = json!({"key": "k", "bound": bound});
    for (now, before) in [(2, 0), (0, 2)] {
        let result = queue.post("cancel", confirmed.clone()).await.expect(200);
        assert_eq!(result["cancelled"], now);
        assert_eq!(result["already_cancelled"], before);
    }
}
