//! Tests errors that are caused by the consumer group.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, ApiResult, TestKafka, eventually, unique};
use tokio::time::Instant;

use crate::errors::{DEADLINE, assert_retry_after, client, session, topic, wait_until_group_empty};

/// Creates a native member of a group. It is polled only by the test.
fn native_member(
    kafka: &TestKafka,
    group: &str,
    topic: &str,
    settings: &[(&str, &str)],
) -> BaseConsumer {
    let mut config: ClientConfig = kafka.client_config();
    config
        .set("group.id", group)
        .set("enable.auto.commit", "false");
    for (key, value) in settings {
        config.set(*key, *value);
    }
    let member: BaseConsumer = config.create().expect("the settings are valid");
    member.subscribe(&[topic]).expect("the topic name is valid");
    member
}

/// Polls a native member until it has partitions.
async fn wait_until_assigned(member: &BaseConsumer) {
    eventually(DEADLINE, "the native member is assigned", async || {
        member.poll(Duration::ZERO);
        member.assignment().is_ok_and(|held| held.count() > 0)
    })
    .await;
}

#[tokio::test]
async fn another_strategy_in_the_group_is_reported_with_the_field_to_set() {
    let client = client().await;
    let kafka = TestKafka::shared().await;
    let topic = topic(1).await;
    let group = unique("g");
    let id = unique("c");
    let member = native_member(
        kafka,
        &group,
        &topic,
        &[("partition.assignment.strategy", "range")],
    );
    wait_until_assigned(&member).await;
    let begun = Instant::now();
    let mut body = json!({"group_id": group, "topics": [topic], "consumer_id": id});
    let refused = client.subscribe(&body).await;
    let refused = refused.expect_problem(409, "inconsistent_group_protocol");
    assert!(refused.str_field("detail").contains("assignment_strategy"));
    assert!(begun.elapsed() < Duration::from_secs(10));
    let session = client.describe(&id).await;
    session.expect_problem(404, "consumer_not_found");
    let members = kafka.members(&group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
    drop(member);
    wait_until_group_empty(&group).await;
    body["assignment_strategy"] = json!("range");
    client.subscribe(&body).await.expect(200);
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_manual_session_cannot_commit_beside_members() {
    let client = client().await;
    let kafka = TestKafka::shared().await;
    let topic = topic(1).await;
    let group = unique("g");
    let manual = session(&client, &group, &topic).await;
    let assign = client.assign(&manual, json!({"topics": {&topic: [0]}}));
    assign.await.expect(200);
    let member = session(&client, &group, &topic).await;
    let offsets = json!({"offsets": {&topic: {"0": 7}}});
    let refused = client.commit(&manual, &offsets).await;
    refused.expect_problem(409, "group_has_members");
    client.delete(&member).await.expect(204);
    wait_until_group_empty(&group).await;
    client.commit(&manual, &offsets).await.expect(200);
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 7);
    client.delete(&manual).await.expect(204);
}

#[tokio::test]
async fn a_commit_that_meets_a_lasting_rebalance_ends_at_its_deadline() {
    let client = client().await;
    let kafka = TestKafka::shared().await;
    let topic = topic(2).await;
    let group = unique("g");
    let member = native_member(
        kafka,
        &group,
        &topic,
        &[
            ("partition.assignment.strategy", "cooperative-sticky"),
            // With more heartbeats, the member would notice the rebalance and join by itself.
            ("heartbeat.interval.ms", "20000"),
        ],
    );
    wait_until_assigned(&member).await;
    let id = unique("c");
    let body = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
                      "consumer_id": id});
    // The group waits for a member that is no longer polled, so it does not give up a partition.
    let joining = client.subscribe(&body);
    tokio::pin!(joining);
    let rebalancing = eventually(DEADLINE, "the group rebalances", async || {
        let group = kafka.group(&group).await.unwrap();
        group.is_some_and(|group| group.state == "PreparingRebalance")
    });
    tokio::select! {
        reply = &mut joining => panic!("{reply:?}"),
        () = rebalancing => {}
    }
    // The session has a twentieth of the time for its response. On a busy machine it can be late.
    let a_few_attempts = Duration::from_secs(8);
    let refused = eventually(a_few_attempts, "the session responds in time", async || {
        let reply = commit_within(&client, &id, &topic, "1500").await;
        (reply.status() != Some(504)).then_some(reply)
    });
    let refused = refused.await.expect_problem(503, "rebalance_in_progress");
    assert_retry_after(&refused);
    drop(member);
    joining.await.expect(200);
    eventually(
        DEADLINE,
        "the new session has both partitions",
        async || {
            let session = client.assignment(&id).await.expect(200);
            session["assignment"] == json!({&topic: [0, 1]})
        },
    )
    .await;
    commit_within(&client, &id, &topic, "30000")
        .await
        .expect(200);
    client.delete(&id).await.expect(204);
}

async fn commit_within(client: &ApiClient, id: &str, topic: &str, time: &str) -> ApiResult {
    let body = json!({"offsets": {topic: {"0": 0}}});
    let request = client
        .request(Method::POST, &format!("/api/consumers/{id}/commit"))
        .header("x-request-timeout-ms", time)
        .json(&body);
    client.send(request).await
}

#[tokio::test]
async fn a_session_that_is_being_reopened_is_503_and_not_404() {
    let client = client().await;
    let kafka = TestKafka::shared().await;
    let topic = topic(1).await;
    let group = unique("g");
    let id = session(&client, &group, &topic).await;
    // A member with the session's id fences the session. The session is reopened, each time with a
    // longer delay.
    let refused = eventually(
        DEADLINE,
        "a request arrives before the session is reopened",
        async || {
            let settings = [
                ("group.instance.id", &*id),
                ("partition.assignment.strategy", "cooperative-sticky"),
            ];
            let rival = native_member(kafka, &group, &topic, &settings);
            wait_until_assigned(&rival).await;
            for _ in 0..3 {
                let reply = commit_within(&client, &id, &topic, "100").await;
                match reply.code() {
                    None => drop(reply.expect(200)),
                    // The session is joining, or it was fenced during this commit, or an earlier
                    // commit is still pending.
                    Some(
                        "rebalance_in_progress"
                        | "outcome_unknown"
                        | "kafka_unavailable"
                        | "kafka_timeout",
                    ) => {}
                    _ => return Some(reply.expect_problem(503, "owner_unavailable")),
                }
            }
            None
        },
    )
    .await;
    assert_retry_after(&refused);
    eventually(DEADLINE, "the session is back in its group", async || {
        let reply = commit_within(&client, &id, &topic, "30000").await;
        reply.status() == Some(200)
    })
    .await;
    client.delete(&id).await.expect(204);
}
