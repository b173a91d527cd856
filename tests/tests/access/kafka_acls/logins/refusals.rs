//! Tests what teams and operators learn when an ACL is missing.

use std::fs;

use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::AclOperation::{All, AlterConfigs, Create, Delete, Describe, Read, Write};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{
    ApiResult, EventReader, TestKafka, TestNodeBuilder, TestQueue, eventually, unique,
};

use super::super::{DEADLINE, expect_denied, kafka};
use super::{PASSWORD_PREFIX, add_team, add_user, login, node_builder, produce, shared_node};

async fn allow(user: &str, operations: &[AclOperation], resource: Resource<'_>) {
    let allowed = kafka().await.allow(user, operations, resource).await;
    allowed.unwrap();
}

/// Returns a node whose own Kafka user has no ACLs, and that user.
async fn node_without_acls(kafka: &TestKafka) -> (TestNodeBuilder, String) {
    let user = unique("node");
    add_user(kafka, &user).await;
    let password = format!("{PASSWORD_PREFIX}{user}");
    let builder = node_builder(kafka)
        .await
        .env("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", &user)
        .env("SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD", password);
    (builder, user)
}

#[track_caller]
fn expect_missing(result: ApiResult, user: &str, acl: &str) {
    let detail = format!("Kafka refuses access: the user {user} lacks the ACL {acl}.");
    let denied = expect_denied(result);
    assert!(
        denied.str_field("detail").ends_with(&detail),
        "{}",
        denied.text
    );
}

#[tokio::test]
async fn a_refusal_names_the_user_the_operation_and_the_resource() {
    let kafka = kafka().await;
    let (node, node_user) = node_without_acls(kafka).await;
    let node = node.start().await;
    let team = add_team(kafka).await;
    let user = unique("user");
    add_user(kafka, &user).await;
    let client = login(&node.client(), &user);
    let on_topic = |operation: &str| format!("{operation} on the topic {team}");
    let group = unique("group");
    let on_group = |operation: &str| format!("{operation} on the group {group}");
    let subscription = json!({"group_id": group, "topics": [team], "auto_offset_reset": "latest"});

    expect_missing(produce(&client, &team).await, &user, &on_topic("Write"));
    expect_missing(
        client.subscribe(&subscription).await,
        &user,
        &on_group("Read"),
    );
    let of_user = TestQueue::named(&client, &group, &[&team]);
    expect_missing(of_user.configure(json!({})).await, &user, &on_group("Read"));
    let consume = json!({"topic": team, "group_id": group});
    let consumed = client.call(Method::POST, "/consume", consume).await;
    expect_missing(consumed, &user, &on_group("Read"));
    let preview = format!("/api/groups/{group}/reset-offsets?topic={team}&to=latest");
    let previewed = client.call(Method::GET, &preview, ()).await;
    expect_missing(previewed, &user, &on_group("Read"));
    allow(&user, &[Read], Resource::Group(&group)).await;
    let previewed = client.call(Method::GET, &preview, ()).await;
    expect_missing(previewed, &user, &on_topic("Read"));
    expect_missing(of_user.configure(json!({})).await, &user, &on_topic("Read"));
    expect_missing(
        client.subscribe(&subscription).await,
        &user,
        &on_topic("Read"),
    );
    allow(&user, &[Describe], Resource::Topic(&team)).await;
    kafka.fill(&team, 1, 10).await.unwrap();
    expect_missing(
        client.subscribe(&subscription).await,
        &user,
        &on_topic("Read"),
    );
    let path = format!("/api/topics/{team}");
    for (method, path, body, operation) in [
        (
            Method::GET,
            &format!("/messages/{team}"),
            json!(null),
            "Read",
        ),
        (Method::PATCH, &path, json!({"partitions": 2}), "Alter"),
        (
            Method::PATCH,
            &path,
            json!({"configs": {"retention.ms": "86400000"}}),
            "AlterConfigs",
        ),
        (Method::DELETE, &path, json!(null), "Delete"),
        (
            Method::DELETE,
            &format!("{path}/records"),
            json!(null),
            "Delete",
        ),
    ] {
        let refused = client.call(method, path, body).await;
        expect_missing(refused, &user, &on_topic(operation));
    }

    expect_missing(of_user.configure(json!({})).await, &user, &on_topic("Read"));

    // Kafka refuses the whole producer of a user that may write to no topic, and otherwise the record.
    let elsewhere = unique("other");
    for granted in [&elsewhere, &team] {
        for _ in 0..2 {
            expect_missing(produce(&client, &team).await, &user, &on_topic("Write"));
        }
        allow(&user, &[Write], Resource::Topic(granted)).await;
    }
    eventually(DEADLINE, "the record is written", async || {
        produce(&client, &team).await.status() == Some(200)
    })
    .await;
    // The alerts produce_failing and producer_replaced follow these.
    let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
    let metrics = metrics.expect(200).text;
    assert!(metrics.contains("sluice_producer_replaced_total 0"));
    let mut errors = metrics
        .lines()
        .filter(|it| it.starts_with("sluice_producer_errors_total{"));
    assert_eq!(errors.find(|it| !it.ends_with(" 0")), None);

    // Each refusal of a queue says what its node's user needs next.
    let dead_letters = format!("{team}.dead-letters");
    allow(&team, &[All], Resource::Topic(&dead_letters)).await;
    let queue = TestQueue::named(&login(&node.client(), &team), &team, &[&team]);
    let mut grants = vec![
        (format!("the topic {team}."), Resource::Topic(&team)),
        (format!("the group {team}."), Resource::Group(&team)),
        (
            format!("the topic {dead_letters}."),
            Resource::Topic(&dead_letters),
        ),
        (
            "the topic __sluice-deliveries-".to_owned(),
            Resource::TopicsWithPrefix("__sluice-deliveries-"),
        ),
    ];
    let mut result = queue.configure(json!({})).await;
    while result.status() != Some(200) {
        let denied = expect_denied(result);
        let detail = denied.str_field("detail");
        assert!(
            detail.contains(&format!("the user {node_user} lacks the ACL ")),
            "{detail}"
        );
        assert!(!detail.contains("the ACL Describe on"), "{detail}");
        let named = grants.iter().position(|(name, _)| detail.contains(name));
        let (_, resource) = grants.remove(named.expect(detail));
        allow(&node_user, &[All], resource).await;
        result = queue.configure(json!({})).await;
    }
    assert!(grants.len() <= 1, "{grants:?}");
}

#[tokio::test]
async fn a_request_needs_no_more_acls_than_kafkas_own_tool() {
    let kafka = kafka().await;
    let name = unique("team");
    add_user(kafka, &name).await;
    let client = login(&shared_node().await.client(), &name);
    let topic = Resource::Topic(&name);

    allow(&name, &[Create], topic).await;
    let body = json!({"topic": name, "partitions": 1});
    let created = client.call(Method::POST, "/api/topics", body).await;
    assert!(
        created
            .expect(201)
            .str_field("warning")
            .contains("Describe")
    );
    kafka.fill(&name, 3, 10).await.unwrap();

    allow(&name, &[AlterConfigs], topic).await;
    let path = format!("/api/topics/{name}");
    let body = json!({"configs": {"retention.ms": "86400000"}});
    client.call(Method::PATCH, &path, body).await.expect(200);

    allow(&name, &[Describe], topic).await;
    let described = client.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(described["configs"]["retention.ms"], "86400000");
    allow(&name, &[Describe], Resource::Group(&name)).await;
    let path = format!("/api/groups/{name}/lag?topics={name}");
    let lag = client.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(lag["lag_records"], 3);

    let hidden = unique("hidden");
    kafka.create_topic(&hidden, 1).await.unwrap();
    kafka.commit(&name, &hidden, [(0, 0)]).await.unwrap();
    allow(&name, &[Delete], Resource::Group(&name)).await;
    allow(&name, &[Delete], topic).await;
    for path in [
        format!("/api/groups/{name}"),
        format!("/api/topics/{name}/records"),
        format!("/api/topics/{name}"),
    ] {
        client.call(Method::DELETE, &path, ()).await.expect(204);
    }
}

#[tokio::test]
async fn a_node_and_its_readers_cause_no_denial_in_kafkas_log() {
    let kafka = kafka().await;
    let (node, node_user) = node_without_acls(kafka).await;
    let node = node.start().await;
    let team = add_team(kafka).await;
    let client = login(&node.client(), &team);
    let subscription = json!({"consumer_id": "worker", "group_id": team, "topics": [team],
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    client.subscribe(subscription).await.expect(200);
    let _stream =
        EventReader::open(client.request(Method::GET, &format!("/api/topics/{team}/stream"))).await;
    // The node checks Kafka several times during this poll.
    let polled = client.consume("worker", json!({"timeout_ms": 3_000})).await;
    assert!(polled.expect(200).records().is_empty());
    produce(&client, &team).await.expect(200);
    for path in [format!("/messages/{team}").as_str(), "/api/groups"] {
        client.call(Method::GET, path, ()).await.expect(200);
    }

    let foreign = unique("foreign");
    expect_denied(produce(&client, &foreign).await);
    let log_file = kafka.brokers()[0].log_file();
    let log = eventually(DEADLINE, "kafka logs a denial", async || {
        let log = fs::read_to_string(&log_file).unwrap();
        if log.contains(&foreign) {
            Ok(log)
        } else {
            Err("it has not")
        }
    })
    .await;
    let denials = [node_user, team].map(|user| format!("User:{user} is Denied"));
    let lines = log
        .lines()
        .filter(|line| denials.iter().any(|it| line.contains(it)));
    let (expected, others): (Vec<_>, Vec<_>) = lines.partition(|it| it.contains(&foreign));
    assert!(!expected.is_empty());
    assert_eq!(others, [""; 0]);
}
