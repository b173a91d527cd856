//! Tests that the rights from a claim hold where the token is not at hand: on other nodes, and later.
//! `queues/push/security.rs` does the same for push.

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{AccessFile, TestCluster, TestKafka, TestTokenIssuer, eventually, unique};

use super::{DEADLINE, subscribe};

#[tokio::test]
async fn a_pattern_follows_the_topics_of_its_team_also_after_the_owner_is_killed() {
    let kafka = TestKafka::shared().await;
    let issuer = TestTokenIssuer::start().await.unwrap();
    let rules = format!(
        "[issuer.corp]\nurl = '{}'\naudience = 'sluice'\n\
         [principal.'corp/*']\nroles = ['team']\n\
         [role.team]\nread = ['{{claim.team}}.*']\ngroups = ['{{claim.team}}.*']\n",
        issuer.url()
    );
    let access = AccessFile::create(&[], &rules).unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).access(&access);
    let cluster = cluster.start().await;
    let shop = unique("shop");
    let shop2 = format!("{shop}2");
    let client = |node: usize, team: &str| {
        let token = issuer.token(json!({"sub": "worker", "team": team}));
        cluster.client(node).with_key(&token)
    };

    let body = json!({
        "group_id": format!("{shop}.g"), "topic_pattern": format!("{shop}.*"),
        "auto_offset_reset": "earliest", "session_timeout_ms": 300_000,
    });
    let refused = client(0, &shop2).subscribe(&body).await;
    refused.expect_problem(403, "access_denied");
    let id = subscribe(&client(0, &shop), &body).await;
    let described = client(0, &shop).describe(&id).await.expect(200);
    let owner = cluster.node_number(described.str_field("owner")).unwrap();
    cluster.kill(owner).await;
    for team in [&shop2, &shop] {
        let topic = format!("{team}.orders");
        kafka.create_topic(&topic, 1).await.unwrap();
        let record = TestRecord::value(team.clone());
        kafka.produce(&topic, [record]).await.unwrap();
    }

    let entry = (owner + 1) % 3;
    let worker = client(entry, &shop);
    let value = eventually(DEADLINE * 2, "a record arrives", async || {
        let polled = worker.consume(&id, json!({"timeout_ms": 1_000})).await;
        let response = polled.response();
        response["records"][0]["value"].as_str().map(str::to_owned)
    })
    .await;
    assert_eq!(value, shop);
    let described = worker.describe(&id).await.expect(200);
    assert_eq!(described["topics"], json!([format!("{shop}.orders")]));
    // The same principal, in another team now.
    let refused = client(entry, &shop2).describe(&id).await;
    refused.expect_problem(403, "access_denied");
}
