//! Tests tokens for a broker that names its users by another claim than `sub`.

use std::fs;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::run_dir::RunDir;
use sluice_tests::{ApiClient, TestCluster, TestKafka, TestTokenIssuer, eventually, unique};

use super::super::{expect_denied, kafka_with_scram};
use super::{SETTINGS, add_team, add_user, cluster_builder, node_builder, produce, whoami};

const DEADLINE: Duration = Duration::from_secs(60);

async fn start_kafka(issuer: &TestTokenIssuer) -> TestKafka {
    kafka_with_scram()
        .tokens_of(issuer)
        .property("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER")
        .property("sasl.oauthbearer.sub.claim.name", "azp")
        .start()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_gets_nothing_of_another_one_with_the_same_name_and_other_claims() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = start_kafka(&issuer).await;
    add_user(&kafka, "admin").await;
    let team = add_team(&kafka).await;
    let viewer = unique("viewer");
    for (user, operation, resource) in [
        (&viewer, AclOperation::Describe, Resource::Topic(&team)),
        (
            &team,
            AclOperation::Write,
            Resource::TransactionalIdsWithPrefix("sluice"),
        ),
        (
            &team,
            AclOperation::Read,
            Resource::GroupsWithPrefix("sluice:writer:"),
        ),
        (
            &team,
            AclOperation::Read,
            Resource::Topic("__sluice-writers"),
        ),
    ] {
        kafka.allow(user, &[operation], resource).await.unwrap();
    }
    let builder = TestCluster::builder(&kafka.sasl_bootstrap()).nodes(2);
    let builder = SETTINGS
        .iter()
        .fold(builder, |it, (name, value)| it.env(name, value));
    let cluster = builder.long_leases().start().await;
    // One of the two clients reaches the session through a node that is not its owner.
    let clients = |claims: Value| {
        let token = issuer.token(claims);
        [0, 1].map(|node| cluster.client(node).with_key(&token))
    };
    let subscription = json!({"consumer_id": "worker", "group_id": team, "topics": [team],
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    let messages = format!("/messages/{team}");
    let poll = async |client: &ApiClient| {
        let wait = json!({"timeout_ms": 30_000});
        client.consume("worker", wait).await
    };

    let billing = clients(json!({"sub": "ann", "azp": team, "jti": "1"}));
    billing[0].subscribe(&subscription).await.expect(200);
    for (offset, client) in billing.iter().enumerate() {
        produce(client, &team).await.expect(200);
        client.call(Method::GET, &messages, ()).await.expect(200);
        assert_eq!(
            poll(client).await.expect(200).records()[0]["offset"],
            offset
        );
    }

    let kiosk = unique("kiosk");
    let group = Resource::Group(&team);
    kafka
        .allow(&kiosk, &[AclOperation::Read], group)
        .await
        .unwrap();
    for client in clients(json!({"sub": "ann", "azp": kiosk})) {
        expect_denied(produce(&client, &team).await);
        expect_denied(client.call(Method::GET, &messages, ()).await);
        poll(&client)
            .await
            .expect_problem(404, "consumer_not_found");
        let described = client.describe("worker").await;
        described.expect_problem(404, "consumer_not_found");
        expect_denied(client.subscribe(&subscription).await);
        let deleted = client.delete("worker").await;
        deleted.expect_problem(404, "consumer_not_found");
    }

    let stranger = clients(json!({"sub": "ann", "azp": unique("stranger")}));
    let expect_no_names = async || {
        for client in &stranger {
            for list in ["consumers", "events", "groups", "alerts"] {
                let path = format!("/api/{list}");
                let listed = client.call(Method::GET, &path, ()).await.expect(200);
                assert!(!listed.text.contains(&team), "{path}: {}", listed.text);
            }
            for (method, action) in [(Method::GET, "details"), (Method::POST, "end")] {
                let path = format!("/api/consumers/worker/{action}");
                let hidden = client.call(method, &path, ()).await;
                hidden.expect_problem(404, "consumer_not_found");
            }
        }
    };
    expect_no_names().await;
    let own = billing[0].call(Method::GET, "/api/consumers", ()).await;
    assert_eq!(own.expect(200)["consumers"][0]["group_id"], team);

    let [renewed, _] = clients(json!({"sub": "ann", "azp": team, "jti": "2"}));
    produce(&renewed, &team).await.expect(200);
    let polled = poll(&renewed).await.expect(200);
    assert_eq!(polled.records()[0]["offset"], 2);

    // The client has got another group at the identity provider.
    let [_, promoted] = clients(json!({"sub": "ann", "azp": team, "groups": ["more"]}));
    poll(&promoted)
        .await
        .expect_problem(404, "consumer_not_found");
    let mut resumption = subscription.clone();
    resumption["after"] = polled["cursor"].clone();
    promoted.subscribe(resumption).await.expect(200);
    produce(&promoted, &team).await.expect(200);
    assert_eq!(poll(&promoted).await.expect(200).records()[0]["offset"], 3);

    // Its ACLs let the token with the former claims delete the session.
    renewed.delete("worker").await.expect(204);
    expect_no_names().await;
    for client in &stranger {
        let ended = poll(client).await.expect_problem(404, "consumer_not_found");
        assert_eq!(ended["reason"], Value::Null);
    }

    let record = json!({"records": [{"value": 1}]});
    let accepted = renewed.produce(&team, &[("async", "true")], record).await;
    let accepted = accepted.expect(202);
    let status = format!("/api/produce/status/{}", accepted.str_field("requestId"));
    for (own, other) in billing.iter().zip(&stranger) {
        own.call(Method::GET, &status, ()).await.expect(200);
        other.call(Method::GET, &status, ()).await.expect(404);
    }

    let write_once = async |client: &ApiClient| {
        let request = client.request(Method::POST, &format!("/api/topics/{team}/produce"));
        let request = request.header("Idempotency-Key", "order-1");
        let body = json!({"records": [{"value": 1}]});
        client.send(request.json(&body)).await
    };
    eventually(DEADLINE, "the key is confirmed", async || {
        write_once(&renewed).await.status() == Some(200)
    })
    .await;
    let replayed = write_once(&promoted).await.expect(200);
    assert_eq!(replayed.header("idempotent-replayed"), Some("true"));
    for client in clients(json!({"sub": "ann", "azp": viewer})) {
        expect_denied(write_once(&client).await);
    }

    let node = node_builder(&kafka).await;
    let node = node.env("SLUICE_ACCESS__KAFKA_TOKEN_CLAIM", "azp");
    let node = node.start().await;
    let token = issuer.token(json!({"sub": "ann", "azp": team}));
    let me = whoami(&node.client().with_key(&token)).await.expect(200);
    assert_eq!(me["principal"], format!("kafka/{team}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_of_a_token_continues_through_the_upgrade_to_protocol_version_4() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = start_kafka(&issuer).await;
    let team = add_team(&kafka).await;
    // Each node reads this file when it starts.
    let run = RunDir::create("upgrade").unwrap();
    let environment = run.path().join("environment");
    fs::write(
        &environment,
        "export SLUICE_CLUSTER__MAX_PROTOCOL_VERSION=3",
    )
    .unwrap();
    let builder = cluster_builder(&kafka).await.long_leases();
    let builder = builder.setup(&format!(". '{}'", environment.display()));
    let cluster = builder.start().await;
    let billing = issuer.token(json!({"sub": "ann", "azp": team}));
    let client = |node: usize| cluster.client(node).with_key(&billing);
    let subscription = json!({"consumer_id": "worker", "group_id": team, "topics": [team],
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    client(0).subscribe(&subscription).await.expect(200);
    let read_through_each_node = async |round: usize| {
        for node in 0..3 {
            produce(&client(node), &team).await.expect(200);
            let wait = json!({"timeout_ms": 30_000});
            let polled = client(node).consume("worker", wait).await.expect(200);
            assert_eq!(polled.records()[0]["offset"], 3 * round + node);
        }
    };
    let upgrade = async |node: usize| {
        cluster.terminate(node);
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
        cluster.restart(node).await;
        let admin = cluster.node(node).admin();
        eventually(DEADLINE, "all nodes vote", async || {
            let shown = admin.call(Method::GET, "/api/cluster", ()).await.response();
            let nodes = shown["nodes"].as_array().into_iter().flatten();
            let voters = nodes.filter(|it| it["role"] == "voter" || it["role"] == "leader");
            voters.count() == 3
        })
        .await;
    };
    read_through_each_node(0).await;

    fs::write(&environment, "").unwrap();
    for node in 0..2 {
        upgrade(node).await;
        read_through_each_node(node + 1).await;
    }
    upgrade(2).await;

    let kiosk = issuer.token(json!({"sub": "ann", "azp": unique("kiosk")}));
    for node in 0..3 {
        let other = cluster.client(node).with_key(&kiosk);
        // Unlike a poll, a description does not give the session the user of its token.
        eventually(DEADLINE, "the node tells the tokens apart", async || {
            client(node).describe("worker").await.status() == Some(404)
        })
        .await;
        expect_denied(produce(&other, &team).await);
        let polled = other.consume("worker", json!({})).await;
        polled.expect_problem(404, "consumer_not_found");
    }
    read_through_each_node(3).await;
}
