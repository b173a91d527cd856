//! Tests that operators can look up messages, act on them, replay them, and select dead letters.

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceiptOutcome;
use sluice_tests::{TestQueue, eventually};

use super::{DEADLINE, new_queue, offsets, wait_for_description};

/// A time in the year 2096, in milliseconds since 1970.
const FAR_FUTURE: &str = "4000000000000";

/// Follows `next` to the end of a search, and returns the entries of all pages.
async fn search(queue: &TestQueue, request: &str, member: &str) -> Vec<Value> {
    let mut entries = Vec::new();
    let mut page = queue.get(request).await.expect(200);
    loop {
        entries.extend(page[member].as_array().unwrap().iter().cloned());
        let Some(next) = page["next"].as_str() else {
            return entries;
        };
        let continued = format!("{request}&after={next}");
        page = queue.get(&continued).await.expect(200);
    }
}

/// Waits until a search finds messages with these offsets and states, and returns them by offset.
async fn wait_for_states(queue: &TestQueue, query: &str, expected: Value) -> Vec<Value> {
    eventually(DEADLINE, query, async || {
        let mut found = search(queue, &format!("messages?limit=2&{query}"), "messages").await;
        found.sort_by_key(|it| it["offset"].as_i64());
        let states = Value::from_iter(found.iter().map(|it| json!([it["offset"], it["state"]])));
        (states == expected).then_some(found).ok_or(states)
    })
    .await
}

#[tokio::test]
async fn the_messages_of_a_key_are_found_in_every_state_and_can_be_acted_on() {
    let (topic, queue) = new_queue(1).await;
    let order = || TestRecord::value("v").key("4711");
    let reminder = || order().header("sluice-deliver-at", FAR_FUTURE);
    let other = TestRecord::value("v").key("4712");
    let other = other.header("sluice-deliver-at", FAR_FUTURE);
    let records = [
        order(),
        order(),
        order(),
        order(),
        reminder(),
        reminder(),
        other,
    ];
    topic.produce(records).await;
    let settings = json!({"order": "key", "backoff_ms": 300_000});
    queue.configure(settings).await.expect(200);
    let next = async || {
        let options = json!({"worker": "w1", "visibility_ms": 600_000});
        queue.receive_count(1, options).await
    };
    let act = async |action: &str, offset: i64| {
        let position = json!({"topic": topic.name(), "partition": 0, "offset": offset});
        let path = format!("messages/{action}");
        let result = queue.post(&path, position).await.expect(200);
        json!([result["applied"], result["state"]])
    };
    queue.ack(&next().await).await;
    let reason = json!({"reason": "declined"});
    queue.finish("reject", &next().await, reason.clone()).await;
    let hung = next().await;

    let states = json!([
        [0, "acknowledged"],
        [1, "dead"],
        [2, "in_flight"],
        [3, "blocked"],
        [4, "delayed"],
        [5, "delayed"],
    ]);
    let found = wait_for_states(&queue, "key=4711", states).await;
    assert_eq!(found[1]["reason"], "declined");
    assert_eq!(found[2]["worker"], "w1");
    assert_eq!(found[4]["due_at"].to_string(), FAR_FUTURE);
    let position = format!("topic={}&partition=0&offset=1", topic.name());
    let job = wait_for_states(&queue, &position, json!([[1, "dead"]])).await;
    assert_eq!(job[0]["record"]["value"], "v");
    let delayed = json!([[4, "delayed"], [5, "delayed"], [6, "delayed"]]);
    wait_for_states(&queue, "state=delayed", delayed).await;

    assert_eq!(act("run", 2).await, json!([false, "in_flight"]));
    assert_eq!(act("take-back", 2).await, json!([true, "in_flight"]));
    let again = next().await;
    let late = queue.finish("extend", &hung, json!({})).await;
    assert_eq!(late, [ReceiptOutcome::Expired]);
    queue.finish("release", &again, reason).await;
    wait_for_states(&queue, "state=retrying", json!([[2, "retrying"]])).await;
    assert_eq!(act("reject", 3).await, json!([true, "blocked"]));
    assert_eq!(act("run", 2).await, json!([true, "retrying"]));
    assert_eq!(act("run", 4).await, json!([true, "delayed"]));
    for offset in [2, 4] {
        let messages = next().await;
        assert_eq!(offsets(&messages), [offset]);
        queue.ack(&messages).await;
    }
    let cancelled = queue.post("cancel", json!({"key": "4711"})).await;
    let expected = json!({"cancelled": 1, "in_flight": 0, "complete": true, "undecodable_keys": 0, "next": null});
    assert_eq!(cancelled.expect(200).json, expected);
    wait_for_states(&queue, "state=delayed", json!([[6, "delayed"]])).await;
    wait_for_states(&queue, "state=dead", json!([[1, "dead"], [3, "dead"]])).await;
}

#[tokio::test]
async fn a_replay_delivers_the_finished_messages_of_its_range_once() {
    let (topic, queue) = new_queue(1).await;
    let record = |second: i64| TestRecord::value("v").key("k").timestamp(second * 1_000);
    let reminder = record(4).header("sluice-deliver-at", "2020-01-01T00:00:00Z");
    let records = [
        record(1),
        record(2),
        record(3),
        reminder,
        record(5),
        record(6),
    ];
    topic.produce(records).await;
    let long = json!({"visibility_ms": 600_000});
    let mut messages = queue.receive_count(6, long.clone()).await;
    let unfinished = [messages.remove(2)];
    queue.ack(&messages).await;
    let kafka = topic.kafka();
    kafka.delete_records(topic.name(), 0, 1).await.unwrap();

    let preview = json!({"from": 0, "until": 6_000, "dry_run": true});
    let preview = queue.post("replay", preview).await.expect(200);
    assert_eq!([&preview["matching"], &preview["left_out"]], [2, 2]);
    assert_eq!(preview["partitions"][0]["deleted_before"], 1);
    let range = json!({"from": 0, "until": 6_000});
    for is_repeated in [false, true] {
        let started = queue.post("replay", range.clone()).await.expect(200);
        assert_eq!(started["id"], preview["id"]);
        assert_eq!(started["repeated"], is_repeated);
    }
    let all = json!({"from": "earliest", "until": "latest", "id": "all"});
    let refused = queue.post("replay", all.clone()).await;
    refused.expect_problem(409, "replay_running");
    let first = queue.post("receive", long.clone()).await.expect(200);
    let first = &first["messages"][0];
    assert_eq!(first["replay"], preview["id"]);
    assert_eq!(first["offset"], 1);
    let acknowledged = queue.post("ack", json!({"receipts": [first["receipt"]]}));
    acknowledged.await.expect(200);
    let second = queue.receive_count(1, long).await;
    assert_eq!(offsets(&second), [4]);
    queue.ack(&second).await;
    eventually(DEADLINE, "the replay is finished", async || {
        queue.get("replays").await.expect(200)["replays"][0]["state"] == "finished"
    })
    .await;
    let repeated = queue.post("replay", range).await.expect(200);
    assert_eq!(repeated["state"], "finished");

    queue.post("replay", all).await.expect(200);
    let stop = async |id: &str| {
        let path = format!("{}/replays/{id}", queue.path());
        topic
            .client()
            .call(reqwest::Method::DELETE, &path, ())
            .await
    };
    assert_eq!(stop("all").await.expect(200)["state"], "stopped");
    stop("other").await.expect_problem(404, "replay_not_found");
    queue.ack(&unfinished).await;
    wait_for_description(&queue, "depth", 0).await;
}

#[tokio::test]
async fn dead_letters_are_counted_redriven_and_discarded_by_reason() {
    let (topic, queue) = new_queue(1).await;
    let record = |number: i32| TestRecord::value("v").key(number.to_string());
    topic.produce((0..10).map(record)).await;
    let messages = queue.receive_count(10, json!({})).await;
    for (rejected, reason) in [(&messages[..6], "full at /7"), (&messages[6..], "unknown")] {
        let reason = json!({"reason": reason});
        queue.finish("reject", rejected, reason).await;
    }
    wait_for_description(&queue, "dead_letters", 10).await;

    let counted = queue.get("dead-letters/reasons?limit=1").await.expect(200);
    assert_eq!(counted["reasons"][0]["kind"], "full at *");
    assert_eq!([&counted["reasons"][0]["count"], &counted["other"]], [6, 4]);
    let listed = search(
        &queue,
        "dead-letters?reason=unknown&limit=3",
        "dead_letters",
    )
    .await;
    let keys = Vec::from_iter(listed.iter().map(|it| &it["key"]));
    assert_eq!(keys, ["9", "8", "7", "6"]);

    for (action, selection, member, count) in [
        ("discard", json!({"all": true, "until": 1}), "discarded", 0),
        ("discard", json!({"key": "7"}), "discarded", 1),
        (
            "discard",
            json!({"kind": "full at *", "dry_run": true}),
            "discarded",
            6,
        ),
        ("redrive", json!({"reason": "unk"}), "redriven", 3),
        ("discard", json!({"all": true}), "discarded", 6),
    ] {
        let taken = queue.post(action, selection).await.expect(200);
        assert_eq!(
            taken.json,
            json!({member: count, "complete": true, "lost": 0, "unwritten": 0, "undecodable_keys": 0, "next": null})
        );
    }
    assert_eq!(offsets(&queue.receive_count(3, json!({})).await), [6, 8, 9]);
    wait_for_description(&queue, "dead_letters", 0).await;
}

#[tokio::test]
async fn reminders_are_cancelled_by_json_keys_binary_keys_and_tenants() {
    let (topic, queue) = new_queue(1).await;
    let reminder = || TestRecord::value("v").header("sluice-deliver-at", FAR_FUTURE);
    topic
        .produce([
            reminder().key(r#""order-1""#),
            reminder().key(vec![0_u8, 255]),
            reminder().header("tenant", "acme"),
            reminder().key("order-2"),
        ])
        .await;
    queue.configure(json!({})).await.expect(200);
    let refused = queue.post("cancel", json!({"tenant": "acme"})).await;
    refused.expect_problem(422, "invalid_field");
    queue
        .configure(json!({"tenant_header": "tenant"}))
        .await
        .expect(200);

    for mut selector in [
        json!({"key": "order-1"}),
        json!({"key_base64": "AP8="}),
        json!({"tenant": "acme"}),
    ] {
        for is_dry_run in [true, false] {
            selector["dry_run"] = json!(is_dry_run);
            let cancelled = queue.post("cancel", selector.clone()).await.expect(200);
            assert_eq!(cancelled["cancelled"], 1, "{selector}");
        }
    }

    let states = json!([
        [0, "cancelled"],
        [1, "cancelled"],
        [2, "cancelled"],
        [3, "delayed"]
    ]);
    let found = wait_for_states(&queue, "from=2020-01-01T00:00:00%2B01:00", states).await;
    assert_eq!(
        [
            &found[0]["key"],
            &found[1]["key_base64"],
            &found[2]["tenant"]
        ],
        ["order-1", "AP8=", "acme"]
    );
}
