//! Tests tokens for a broker that names its users by another claim than `sub`.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{ApiClient, TestCluster, TestTokenIssuer, unique};

use super::super::{expect_denied, kafka_with_scram};
use super::{SETTINGS, add_team, add_user, node_builder, produce, whoami};

#[tokio::test(flavor = "multi_thread")]
async fn a_token_gets_nothing_of_another_one_with_the_same_name_and_other_claims() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = kafka_with_scram()
        .tokens_of(&issuer)
        .property("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER")
        .property("sasl.oauthbearer.sub.claim.name", "azp")
        .start()
        .await;
    add_user(&kafka, "admin").await;
    let team = add_team(&kafka).await;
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
    }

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

    let node = node_builder(&kafka).await;
    let node = node.env("SLUICE_ACCESS__KAFKA_TOKEN_CLAIM", "azp");
    let node = node.start().await;
    let token = issuer.token(json!({"sub": "ann", "azp": team}));
    let me = whoami(&node.client().with_key(&token)).await.expect(200);
    assert_eq!(me["principal"], format!("kafka/{team}"));
}
