//! Tests ACLs for topics.

use serde_json::json;
use sluice_tests::kafka::{AclOperation, Resource, TestRecord};
use sluice_tests::{eventually, unique};
use tokio::time::Instant;

use crate::access::kafka_acls::{
    AclFixture, DEADLINE, REFUSAL_TIMEOUT, TOPIC_OPERATIONS, client, expect_denied,
    wait_until_allowed, wait_until_denied,
};

#[tokio::test]
async fn a_topic_without_a_right_is_refused_until_it_is_granted() {
    let place = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_group().await;
    let begun = Instant::now();
    let refused = expect_denied(client.subscribe(place.subscribe_body(&id)).await);
    assert!(begun.elapsed() < REFUSAL_TIMEOUT, "{:?}", begun.elapsed());
    let detail = refused.str_field("detail").to_lowercase();
    assert!(
        detail.contains("topic"),
        "the error must say that the topic is denied, not the group: {}",
        refused.text
    );
    place.check_nothing_left(&client, &id).await;
    place.allow_topic(&TOPIC_OPERATIONS).await;
    wait_until_allowed("the session may read", async || {
        client.subscribe(place.subscribe_body(&id)).await
    })
    .await;
    let polled = client.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert_eq!(polled.expect(200).records().len(), 10);
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_poll_of_a_topic_that_may_only_be_described_is_refused() {
    let place = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_group().await;
    place.allow_topic(&[AclOperation::Describe]).await;
    // With `latest`, the start position must be committed first, so the subscribe is already
    // refused.
    let mut at_the_end = place.subscribe_body(&id);
    at_the_end["auto_offset_reset"] = json!("latest");
    expect_denied(client.subscribe(at_the_end).await);
    place.check_nothing_left(&client, &id).await;
    let subscribed = client.subscribe(place.subscribe_body(&id)).await;
    if subscribed.status() == Some(200) {
        let poll = async || client.consume(&id, json!({"timeout_ms": 5_000})).await;
        let begun = Instant::now();
        wait_until_denied("the poll is refused", poll).await;
        assert!(begun.elapsed() < REFUSAL_TIMEOUT, "{:?}", begun.elapsed());
    } else {
        expect_denied(subscribed);
    }
    place.allow_topic(&TOPIC_OPERATIONS).await;
    wait_until_allowed("the session may read", async || {
        let subscribed = client.subscribe(place.subscribe_body(&id)).await;
        match subscribed.status() {
            Some(200) => client.consume(&id, json!({"timeout_ms": 5_000})).await,
            _ => subscribed,
        }
    })
    .await;
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_forbidden_topic_does_not_block_other_topics() {
    let place = AclFixture::new().await;
    let other = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_group().await;
    place.allow_topic(&TOPIC_OPERATIONS).await;
    other.allow_topic(&TOPIC_OPERATIONS).await;
    let body = json!({"group_id": place.group, "topics": [place.topic, other.topic],
                      "consumer_id": id});
    client.subscribe(body).await.expect(200);
    let poll = async || client.consume(&id, json!({"timeout_ms": 2_000})).await;
    let topic = Resource::Topic(&other.topic);
    let revoked = other
        .kafka
        .revoke("alice", &[AclOperation::Read], topic)
        .await;
    revoked.unwrap();
    wait_until_denied("polls are refused", poll).await;

    // Both offsets are after the log end, so both positions are reset. The new positions are
    // committed with one request.
    let behind = json!({"offsets": {&place.topic: {"0": 1_000}, &other.topic: {"0": 1_000}}});
    client.seek(&id, behind).await.expect(200);
    let position = format!("/offsets/{}/0", place.topic);
    eventually(DEADLINE, "the other position is at the end", async || {
        let reported = client.position(&id).await.expect(200);
        match reported.json.pointer(&position) {
            Some(at) if *at == json!(10) => Ok(()),
            _ => Err(reported.text),
        }
    })
    .await;
    let next = [TestRecord::value("next")];
    place.kafka.produce(&place.topic, next).await.unwrap();
    eventually(
        DEADLINE,
        "the record of the other topic comes",
        async || {
            let reply = poll().await;
            match reply.status() {
                Some(200) => !reply.expect(200).records().is_empty(),
                _ => {
                    expect_denied(reply);
                    false
                }
            }
        },
    )
    .await;
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_topic_whose_right_is_taken_back_is_refused_and_read_on_when_it_returns() {
    let place = AclFixture::new().await;
    let client = client().await;
    let id = unique("c");
    place.allow_group().await;
    place.allow_topic(&TOPIC_OPERATIONS).await;
    client
        .subscribe(place.subscribe_body(&id))
        .await
        .expect(200);
    let poll = async || client.consume(&id, json!({"timeout_ms": 2_000})).await;
    let first = client.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert_eq!(first.expect(200).records().len(), 10);
    // If the session loses the partition meanwhile, it starts again here.
    client.commit(&id, ()).await.expect(200);

    // First only `Read` is revoked, then `Describe` too.
    for (round, rights) in [&[AclOperation::Read][..], &TOPIC_OPERATIONS]
        .into_iter()
        .enumerate()
    {
        let topic = Resource::Topic(&place.topic);
        place.kafka.revoke("alice", rights, topic).await.unwrap();
        wait_until_denied("polls are refused", poll).await;
        client.describe(&id).await.expect(200);

        place.allow_topic(rights).await;
        // There are no new records. An empty poll must not be taken for a refusal.
        let empty = wait_until_allowed("polls return", poll).await;
        assert_eq!(empty.records().len(), 0);
        let next = [TestRecord::value("next")];
        place.kafka.produce(&place.topic, next).await.unwrap();
        let polled = wait_until_allowed("records come", async || {
            client.consume(&id, json!({"timeout_ms": 30_000})).await
        })
        .await;
        assert_eq!(polled.records().len(), 1);
        assert_eq!(polled.records()[0]["offset"], 10 + round);
        client.commit(&id, ()).await.expect(200);
    }
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_topic_is_written_only_with_the_right_to() {
    let place = AclFixture::new().await;
    let client = client().await;
    let produce = async || {
        let body = json!({"records": [{"value": 1}, {"value": 2}]});
        let began = Instant::now();
        let reply = client.produce(&place.topic, &[], body).await;
        assert!(began.elapsed() < REFUSAL_TIMEOUT, "{:?}", began.elapsed());
        reply
    };
    // Without `Describe`, the topic is not visible.
    expect_denied(produce().await);
    place.allow_topic(&[AclOperation::Describe]).await;
    // With `Describe` only, writing is refused. This is tested without and with a `Write`
    // permission for another topic.
    let elsewhere = AclFixture::new().await;
    for _ in 0..2 {
        eventually(
            DEADLINE,
            "the response names the missing permission",
            async || {
                let reply = produce().await;
                match reply.status() {
                    Some(403) => expect_denied(reply)["offsets"].is_array(),
                    _ => false,
                }
            },
        )
        .await;
        elsewhere
            .allow_topic(&[AclOperation::Write, AclOperation::Describe])
            .await;
    }
    place.allow_topic(&[AclOperation::Write]).await;
    eventually(DEADLINE, "the records are written", async || {
        produce().await.status() == Some(200)
    })
    .await;
}
