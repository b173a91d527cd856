//! Tests the ACLs that transactions need. They are those of the role's Kafka user.

use serde_json::{Value, json};
use sluice_tests::kafka::AclOperation::{AlterConfigs, Create, Describe, Read, Write};
use sluice_tests::kafka::Resource;
use sluice_tests::{AccessFile, unique};

use super::{PASSWORD, expect_denied, kafka, node_builder};
use crate::transactions::{expect_values, keys, transaction};

#[tokio::test]
async fn each_missing_acl_is_named() {
    let kafka = kafka().await;
    let prefix = unique("sluice");
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "bob-secret").unwrap();
    let rules = format!(
        "[kafka.bob]\nusername = \"bob\"\npassword_file = {:?}\n[role.shop]\nwrite = [\"*\"]\nkafka = \"bob\"",
        password.path()
    );
    let access = AccessFile::create(&["shop"], &rules).unwrap();
    let node = node_builder(kafka, PASSWORD)
        .access(&access)
        .env("SLUICE_LOG", "info");
    let node = node
        .env("SLUICE_KAFKA__TRANSACTION_PREFIX", &prefix)
        .start()
        .await;
    let client = access.client("shop", &node.client());
    let allow =
        async |user, operation, resource| kafka.allow(user, &[operation], resource).await.unwrap();
    let expect_missing = async |body: &Value, what: &str| {
        let denied = expect_denied(transaction(&client, body.clone()).await);
        assert!(denied.str_field("detail").contains(what), "{}", denied.text);
    };

    let plain = json!({"records": [{"topic": topic, "value": 1}]});
    allow("bob", Read, Resource::Topic(&topic)).await;
    let on_id = format!("bob lacks the ACL Write on the transactional id {prefix}:node:");
    expect_missing(&plain, &on_id).await;
    allow("bob", Write, Resource::TransactionalIdsWithPrefix(&prefix)).await;
    let on_records = format!("bob lacks the ACL Write on the topic {topic}.");
    expect_missing(&plain, &on_records).await;
    allow("bob", Write, Resource::Topic(&topic)).await;
    transaction(&client, plain).await.expect(200);

    let numbered = json!({"writer": "w", "sequence": 1, "records": [{"topic": topic, "value": 2}]});
    let writers = Resource::Topic("__sluice-writers");
    let groups = format!("{prefix}:writer:");
    let on_topic = "on the topic __sluice-writers";
    let on_group = format!("on the group {groups}shop:w (use a prefix, such as {groups}shop:)");
    for (user, operation, resource, missing) in [
        (
            "bob",
            Read,
            writers,
            format!("bob lacks the ACL Read {on_topic}"),
        ),
        (
            "alice",
            Create,
            writers,
            format!("alice lacks the ACL Create {on_topic}"),
        ),
        // With `Describe`, Kafka returns the writer's offset, and refuses only the new one.
        (
            "bob",
            Describe,
            Resource::GroupsWithPrefix(&groups),
            format!("bob lacks the ACL Read {on_group}"),
        ),
        (
            "bob",
            Read,
            Resource::GroupsWithPrefix(&groups),
            format!("bob lacks the ACL Read {on_group}"),
        ),
    ] {
        expect_missing(&numbered, &missing).await;
        allow(user, operation, resource).await;
    }
    transaction(&client, numbered).await.expect(200);

    // For keys, only the node's own user needs more.
    let denied = expect_denied(keys::write(&client, &topic, 3).await);
    assert_eq!(
        denied.str_field("detail"),
        "Kafka refuses access: the user alice lacks the ACL Write on the topic __sluice-keys."
    );
    for operation in [AlterConfigs, Create, Read, Write] {
        allow("alice", operation, Resource::Topic("__sluice-keys")).await;
    }
    let first = keys::write(&client, &topic, 3).await.expect(200);
    keys::expect_replay(keys::write(&client, &topic, 3).await, &first);
    expect_values(kafka, &topic, &["1", "2", "3"]).await;
}
