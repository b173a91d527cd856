//! Tests that Kafka's ACLs decide with which schemas the records of a login are decoded.

use reqwest::Method;
use serde_json::json;
use sluice_tests::TestSchemaRegistry;
use sluice_tests::kafka::{AclOperation, Resource};

use super::{add_team, kafka, login, node_builder};
use crate::formats::hidden::{register_field, seven};

#[tokio::test]
async fn a_login_sees_only_the_schemas_of_topics_that_it_may_read() {
    let kafka = kafka().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = node_builder(kafka).await;
    let node = node.env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
    let node = node.start().await;
    let team = add_team(kafka).await;
    let hidden = add_team(kafka).await;
    let described = add_team(kafka).await;
    let shared = add_team(kafka).await;
    for (topic, acl) in [
        (&described, AclOperation::Describe),
        (&shared, AclOperation::Read),
    ] {
        let acls = [acl];
        kafka
            .allow(&team, &acls, Resource::Topic(topic))
            .await
            .unwrap();
    }
    let mut records = Vec::new();
    for topic in [&team, &hidden, &described, &shared] {
        records.push(seven(register_field(&format!("{topic}-value"), "n").await));
    }
    kafka.produce(&team, records).await.unwrap();

    let path = format!("/messages/{team}?value_format=auto");
    let client = login(&node.client(), &team);
    let read = client.call(Method::GET, &path, ()).await.expect(200);
    let records = read.json.as_array().unwrap().iter();
    let is_decoded = Vec::from_iter(records.map(|it| it["value"] == json!({"n": 7})));
    assert_eq!(is_decoded, [true, false, false, true], "{}", read.text);
}
