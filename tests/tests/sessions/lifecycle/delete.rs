//! Tests `DELETE /api/consumers/{id}`.

use std::cell::Cell;
use std::time::Duration;

use serde_json::json;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{CursorReader, eventually};
use tokio::time::timeout;

use super::{DEADLINE, SessionNames};

/// Much shorter than the 30 s after which Kafka removes a silent member, and much longer than a
/// heartbeat interval.
const NOT_BY_TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::test]
async fn a_deleted_session_is_gone_for_clients_and_for_kafka() {
    let names = SessionNames::new(2).await;
    let client = names.node.client();
    client.subscribe(names.spec()).await.expect(200);
    assert_eq!(names.member_count().await, 1);
    let deleted = client.delete(&names.id).await.expect(204);
    assert_eq!(deleted.text, "");

    let gone = [
        client.delete(&names.id).await,
        client.describe(&names.id).await,
        client.consume(&names.id, ()).await,
        client.commit(&names.id, ()).await,
        client.position(&names.id).await,
        client.assignment(&names.id).await,
    ];
    for reply in gone {
        reply.expect_problem(404, "consumer_not_found");
    }
    eventually(
        NOT_BY_TIMEOUT,
        "the member has left the group",
        async || names.member_count().await == 0,
    )
    .await;
}

#[tokio::test]
async fn a_delete_ends_the_pending_poll_at_once_and_empty() {
    let names = SessionNames::new(1).await;
    let client = names.node.client();
    client.subscribe(names.spec()).await.expect(200);
    let is_idle = async || client.describe(&names.id).await.expect(200)["idle_ms"] != json!(0);
    eventually(DEADLINE, "the session is idle", is_idle).await;
    let poll = client.consume(&names.id, json!({"timeout_ms": 300_000}));
    let delete = async {
        // Only a waiting poll keeps the idle time at zero.
        eventually(DEADLINE, "the poll waits", async || !is_idle().await).await;
        client.delete(&names.id).await.expect(204);
    };
    let both = async { tokio::join!(poll, delete).0 };
    let polled = timeout(DEADLINE, both).await.expect("the poll has ended");
    let polled = polled.expect(200);
    assert_eq!(polled["records"], json!([]));
    assert!(polled["cursor"].is_string(), "{}", polled.json);
}

#[tokio::test]
async fn others_get_the_partitions_of_a_deleted_session_without_waiting_for_a_timeout() {
    let names = SessionNames::new(4).await;
    let client = names.node.client();
    client.subscribe(names.spec()).await.expect(200);
    let other = CursorReader::subscribe(&client, names.spec_without_id()).await;
    let held = async |count| {
        eventually(NOT_BY_TIMEOUT, "partitions move", async || {
            let held = client.assignment(other.id()).await.expect(200);
            assigned_partitions(&held, &names.topic).len() == count
        })
        .await;
    };
    held(2).await;
    client.delete(&names.id).await.expect(204);
    held(4).await;
    assert_eq!(names.member_count().await, 1);
    other.delete().await;
}

#[tokio::test]
async fn an_id_can_be_subscribed_again_right_after_its_delete() {
    let names = SessionNames::new(2).await;
    let client = names.node.client();
    names.kafka.fill(&names.topic, 20, 0).await.unwrap();
    let mut stamps = Vec::new();
    for round in 0..5 {
        let subscribed = client.subscribe(names.spec()).await.expect(200);
        assert_eq!(subscribed.str_field("consumer_id"), names.id);
        let held = assigned_partitions(&subscribed, &names.topic);
        assert_eq!(held.len(), 2, "{round}: {}", subscribed.json);
        let mut reader = CursorReader::attach(&client, &names.id);
        // Nothing was committed, so each new session starts at the first record.
        eventually(DEADLINE, "all records are read", async || {
            reader.poll(500).await;
            reader.records().len() == 20
        })
        .await;
        stamps.push(client.describe(&names.id).await.expect(200)["created_at"].clone());
        client.delete(&names.id).await.expect(204);
    }
    stamps.dedup();
    assert_eq!(stamps.len(), 5, "{stamps:?}");
    // The id can also be used with another specification.
    let mut other = names.spec();
    other["auto_commit"] = json!(true);
    client.subscribe(other).await.expect(200);
    client.delete(&names.id).await.expect(204);
}

#[tokio::test]
async fn a_session_deleted_while_it_joins_leaves_no_member_behind() {
    for _ in 0..5 {
        let names = SessionNames::new(2).await;
        let client = names.node.client();
        let responded = Cell::new(false);
        let subscribe = async {
            let status = client.subscribe(names.spec()).await.status();
            responded.set(true);
            // The subscribe succeeds, or it reports that the session no longer exists.
            assert!(matches!(status, Some(200 | 503)), "{status:?}");
        };
        let delete = eventually(DEADLINE, "the subscribe is over", async || {
            let before = responded.get();
            let status = client.delete(&names.id).await.status();
            assert!(matches!(status, Some(204 | 404)), "{status:?}");
            before
        });
        tokio::join!(subscribe, delete);
        let gone = client.describe(&names.id).await;
        gone.expect_problem(404, "consumer_not_found");
        eventually(NOT_BY_TIMEOUT, "the group has no members", async || {
            names.member_count().await == 0
        })
        .await;
    }
}

#[tokio::test]
async fn a_cursor_of_a_deleted_session_with_the_same_id_is_ignored() {
    let names = SessionNames::new(1).await;
    let client = names.node.client();
    names.kafka.fill(&names.topic, 20, 0).await.unwrap();
    client.subscribe(names.spec()).await.expect(200);
    let poll = json!({"max_records": 10});
    let polled = client.consume(&names.id, poll).await.expect(200);
    let cursor = polled.str_field("cursor");
    client.delete(&names.id).await.expect(204);

    client.subscribe(names.spec()).await.expect(200);
    let committed = client.commit(&names.id, json!({"cursor": cursor})).await;
    assert_eq!(committed.expect(200)["offsets"], json!({}));
    let again = json!({"after": cursor, "max_records": 1});
    let polled = client.consume(&names.id, again).await.expect(200);
    assert_eq!(polled.records()[0]["offset"], json!(0));
    client.delete(&names.id).await.expect(204);
}

#[tokio::test]
async fn a_delete_commits_the_latest_response_with_auto_commit_and_nothing_without() {
    for auto_commit in [true, false] {
        let names = SessionNames::new(1).await;
        let client = names.node.client();
        names.kafka.fill(&names.topic, 20, 0).await.unwrap();
        let mut spec = names.spec();
        spec["auto_commit"] = json!(auto_commit);
        // Only the end of the session must commit.
        spec["auto_commit_interval_ms"] = json!(3_600_000);
        client.subscribe(spec).await.expect(200);
        let mut last = 0;
        for _ in 0..2 {
            let polled = client.consume(&names.id, json!({"max_records": 5})).await;
            let polled = polled.expect(200);
            last = polled.records().last().unwrap()["offset"].as_i64().unwrap();
        }
        client.delete(&names.id).await.expect(204);
        let committed = names.kafka.committed(&names.group, &names.topic).await;
        let expected = auto_commit.then_some(last + 1);
        assert_eq!(committed.unwrap().get(&0).copied(), expected);
    }
}
