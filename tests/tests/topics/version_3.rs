//! Tests the settings, replicas, reassignments, ACLs and batches of version 3.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{AccessFile, TestKafka, TestNode, eventually, unique};

use super::{DAY, DEADLINE, Fixture, RULES, Version3, WEEK};
use crate::access::kafka_acls::logins::{add_user, login, shared_node};

/// Returns one member of each item in a list.
fn column(list: &Value, member: &str) -> Vec<Value> {
    let items = list["data"].as_array().unwrap().iter();
    items.map(|item| item[member].clone()).collect()
}

#[tokio::test]
async fn the_settings_and_partitions_of_a_topic_are_changed() {
    let fixture = Fixture::shared().await;
    let v3 = Version3::new(fixture.client("platform")).await;
    let topic = fixture.create_topic().await;
    let path = format!("/topics/{topic}");
    let retention = format!("{path}/configs/retention.ms");
    let shown = v3.get(&retention).await;
    assert_eq!(shown["kind"], "KafkaTopicConfig");
    assert_eq!(shown["value"], DAY);
    assert_eq!(shown["source"], "DYNAMIC_TOPIC_CONFIG");
    assert_eq!(shown["synonyms"][1]["name"], "log.retention.ms");
    let missing = format!("{path}/configs/no.such");
    v3.expect_error(Method::GET, &missing, Value::Null, 404, "config")
        .await;

    v3.expect_error(Method::DELETE, &missing, Value::Null, 404, "no.such")
        .await;
    v3.expect_error(Method::PUT, &retention, json!({}), 400, "value")
        .await;
    v3.call(Method::PUT, &retention, json!({"value": WEEK}))
        .await
        .expect(204);
    let mut batch = json!({"validate_only": true, "data": [
        {"name": "retention.ms", "operation": "DELETE"},
        {"name": "compression.type", "value": "gzip"},
    ]});
    let alter = format!("{path}/configs:alter");
    v3.call(Method::POST, &alter, batch.clone())
        .await
        .expect(204);
    assert_eq!(v3.get(&retention).await["value"], WEEK);
    batch["validate_only"] = false.into();
    v3.call(Method::POST, &alter, batch).await.expect(204);
    assert_eq!(v3.get(&retention).await["source"], "STATIC_BROKER_CONFIG");
    let all = v3.get(&format!("{path}/configs")).await;
    assert!(column(&all, "value").contains(&json!("gzip")), "{all}");

    let team = Version3::new(fixture.client("team")).await;
    let configs = json!([{"name": "compression.type", "value": "lz4"}]);
    let several = |other: &str| json!({"data": [{"topic_name": topic, "configs": configs}, {"topic_name": other, "configs": configs}]});
    let alter = "/topics/-/configs:alter";
    team.expect_error(Method::POST, alter, several("foreign"), 40301, "foreign")
        .await;
    assert_eq!(
        fixture
            .kafka
            .topic_setting(&topic, "compression.type")
            .await,
        "gzip"
    );
    let partial = team
        .call(Method::POST, alter, several("team.missing"))
        .await;
    assert_eq!(
        partial.expect(207)["failures"][0]["topic_name"],
        "team.missing"
    );
    assert_eq!(
        fixture
            .kafka
            .topic_setting(&topic, "compression.type")
            .await,
        "lz4"
    );

    let grown = v3
        .call(Method::PATCH, &path, json!({"partitions_count": 3}))
        .await;
    assert_eq!(grown.expect(200)["partitions_count"], 3);
    assert_eq!(fixture.kafka.partition_count(&topic).await.unwrap(), 3);
    v3.expect_error(
        Method::PATCH,
        &path,
        json!({"partitions_count": 1}),
        40002,
        "removed",
    )
    .await;
}

#[tokio::test]
async fn replicas_and_settings_are_listed_only_for_visible_topics() {
    let fixture = Fixture::shared().await;
    let v3 = Version3::new(fixture.client("team")).await;
    fixture
        .kafka
        .create_topic(&unique("foreign"), 1)
        .await
        .unwrap();
    let broker = v3.get("/brokers").await["data"][0]["broker_id"].clone();
    let controller = v3.get("").await["controller"].to_string();
    assert!(
        controller.contains(&format!("/brokers/{broker}")),
        "{controller}"
    );
    let topic = unique("team.assigned");
    let body = json!({"topic_name": topic, "replicas_assignments": {"1": [broker], "0": [broker]}});
    let created = v3.call(Method::POST, "/topics", body).await.expect(201);
    assert_eq!(created["partitions_count"], 2);
    fixture.kafka.fill(&topic, 4, 0).await.unwrap();

    let partition = format!("/topics/{topic}/partitions/1");
    let replica = v3.get(&format!("{partition}/replicas/{broker}")).await;
    assert_eq!(
        [&replica["is_leader"], &replica["is_in_sync"]],
        [true, true]
    );
    assert_eq!(
        v3.get(&format!("{partition}/replicas")).await["data"],
        json!([replica])
    );
    let ends = fixture.kafka.end_offsets(&topic).await.unwrap();
    assert_eq!(
        v3.get(&format!("{partition}/offset")).await["latest_offset"],
        ends[&1]
    );
    let described = v3
        .get(&format!(
            "/topics/{topic}?include_authorized_operations=true"
        ))
        .await;
    let operations = described["authorized_operations"].as_array().unwrap();
    assert!(operations.contains(&json!("ALTER_CONFIGS")), "{described}");

    for list in [
        &format!("/brokers/{broker}/partition-replicas"),
        "/topics/-/configs",
    ] {
        let topics = column(&v3.get(list).await, "topic_name");
        assert!(topics.contains(&json!(topic)), "{list} must have {topic}");
        let is_own = |name: &Value| name.as_str().unwrap().starts_with("team.");
        assert!(topics.iter().all(is_own), "{list}: {topics:?}");
    }
    assert_eq!(
        v3.get("/topics/-/partitions/-/reassignment").await["data"],
        json!([])
    );
    let unknown = "/brokers/99/partition-replicas";
    v3.expect_error(Method::GET, unknown, Value::Null, 404, "broker")
        .await;
}

#[tokio::test]
async fn brokers_are_changed_only_as_the_callers_own_kafka_user() {
    let fixture = Fixture::shared().await;
    let root = Version3::new(fixture.client("root")).await;
    let platform = Version3::new(fixture.client("platform")).await;
    let team = Version3::new(fixture.client("team")).await;
    let bob = Version3::new(fixture.client("bob")).await;
    let broker = root.get("/brokers").await["data"][0]["broker_id"].clone();
    // This setting does not matter to the other tests of this Kafka.
    let name = "log.cleaner.backoff.ms";
    for (list, source) in [
        (
            format!("/brokers/{broker}/configs"),
            "DYNAMIC_BROKER_CONFIG",
        ),
        (
            "/broker-configs".to_owned(),
            "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ),
    ] {
        let path = format!("{list}/{name}");
        let body = json!({"value": "15001"});
        team.expect_error(Method::GET, &list, Value::Null, 40301, "may not")
            .await;
        platform
            .expect_error(Method::PUT, &path, body.clone(), 40301, "own Kafka user")
            .await;
        bob.expect_error(Method::PUT, &path, body.clone(), 40301, "lacks the ACL")
            .await;
        root.expect_error(Method::PUT, &path, json!({"value": "soon"}), 40002, "soon")
            .await;

        let typo = format!("{list}/log.retention.sm");
        root.expect_error(Method::PUT, &typo, body.clone(), 404, "log.retention.sm")
            .await;

        root.call(Method::PUT, &path, body).await.expect(204);
        let shown = platform.get(&path).await;
        assert_eq!([&shown["value"], &shown["source"]], ["15001", source]);
        let has_value =
            async |list| column(&root.get(list).await, "value").contains(&json!("15001"));
        assert!(
            has_value("/brokers/-/configs").await,
            "the broker must use the value"
        );
        root.call(Method::DELETE, &path, Value::Null)
            .await
            .expect(204);
        assert!(!has_value(&list).await, "{list} must lose the value");
    }
    let audited = fixture.audit_line(&["change_broker", "\"ok\""]).await;
    let expected = json!({"broker": broker, "configs": [name], "validate_only": false});
    assert_eq!(audited["change"], expected, "values can be passwords");
}

#[tokio::test]
async fn acls_are_changed_only_as_the_callers_own_kafka_user() {
    let fixture = Fixture::shared().await;
    let root = Version3::new(fixture.client("root")).await;
    let platform = Version3::new(fixture.client("platform")).await;
    let bob = Version3::new(fixture.client("bob")).await;
    let user = format!("User:{}", unique("carol"));
    let acl = |resource_type: &str, name: &str, operation: &str| {
        json!({
            "resource_type": resource_type, "resource_name": name, "pattern_type": "LITERAL",
            "principal": user, "host": "*", "operation": operation, "permission": "ALLOW",
        })
    };
    let reading = acl("TOPIC", "a & b", "READ");
    let list = format!("/acls?principal={user}");
    let all = format!("{list}&resource_type=any&pattern_type=ANY&operation=ANY&permission=ANY");
    for (client, reason) in [(&platform, "own Kafka user"), (&bob, "lacks the ACL")] {
        client
            .expect_error(Method::POST, "/acls", reading.clone(), 40301, reason)
            .await;
        client
            .expect_error(Method::DELETE, &all, Value::Null, 40301, reason)
            .await;
    }
    bob.expect_error(Method::GET, &list, Value::Null, 40301, "lacks the ACL")
        .await;
    root.expect_error(
        Method::POST,
        "/acls",
        acl("TOPIC", "t", "ANY"),
        40002,
        "operation",
    )
    .await;
    root.expect_error(
        Method::POST,
        "/acls",
        acl("QUEUE", "t", "READ"),
        400,
        "GROUP",
    )
    .await;

    let created = root.call(Method::POST, "/acls", reading).await.expect(201);
    let batch =
        json!({"data": [acl("GROUP", "g", "READ"), acl("CLUSTER", "kafka-cluster", "DESCRIBE")]});
    root.call(Method::POST, "/acls:batch", batch)
        .await
        .expect(201);
    let is_listed = async || {
        column(&platform.get(&list).await, "resource_type") == ["TOPIC", "GROUP", "CLUSTER"]
    };
    eventually(DEADLINE, "the ACLs are listed", is_listed).await;
    let location = created.header("location").unwrap();
    let found = root
        .get(location.split_once(&root.cluster).unwrap().1)
        .await;
    assert_eq!(column(&found, "resource_name"), ["a & b"]);
    let audited = fixture.audit_line(&["create_acls", "\"ok\"", &user]).await;
    assert_eq!(audited["change"][0]["resource_name"], "a & b");

    root.expect_error(Method::DELETE, &list, Value::Null, 400, "resource_type")
        .await;
    let deleted = root
        .call(Method::DELETE, &all, Value::Null)
        .await
        .expect(200);
    assert_eq!(
        column(&deleted.json, "operation"),
        ["READ", "READ", "DESCRIBE"]
    );
    let is_empty = async || root.get(&list).await["data"] == json!([]);
    eventually(DEADLINE, "the ACLs are gone", is_empty).await;
}

#[tokio::test]
async fn for_a_kafka_login_without_a_role_kafka_decides_alone() {
    let fixture = Fixture::shared().await;
    let node = shared_node().await.client();
    let stranger = unique("stranger");
    add_user(fixture.kafka, &stranger).await;
    let stranger = Version3::new(login(&node, &stranger)).await;
    let admin = Version3::new(login(&node, "admin")).await;
    let topic = fixture.create_topic().await;
    let retention = format!("/topics/{topic}/configs/retention.ms");
    let acl = json!({
        "resource_type": "TOPIC", "resource_name": topic, "pattern_type": "LITERAL",
        "principal": "User:nobody", "host": "*", "operation": "READ", "permission": "ALLOW",
    });
    for (method, path, body, status) in [
        (Method::PUT, retention.as_str(), json!({"value": "-1"}), 204),
        (Method::POST, "/acls", acl, 201),
        (Method::GET, "/broker-configs", Value::Null, 200),
    ] {
        stranger
            .expect_error(method.clone(), path, body.clone(), 40301, "lacks the ACL")
            .await;
        admin.call(method, path, body).await.expect(status);
    }
}

#[tokio::test]
async fn each_entry_of_a_batch_has_its_own_result() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let v3 = Version3::new(platform.clone()).await;
    let topic = fixture.create_topic().await;
    let path = format!("/topics/{topic}/records:batch");
    let entry = |id: &str, partition: i32| json!({"id": id, "partition_id": partition, "value": {"type": "STRING", "data": id}});
    for (entries, reason) in [
        (json!([]), "entries"),
        (json!([entry("a", 0), entry("a", 0)]), "differ"),
        (json!([entry("a", 0), {"value": {"data": 1}}]), "id"),
    ] {
        v3.expect_error(
            Method::POST,
            &path,
            json!({"entries": entries}),
            400,
            reason,
        )
        .await;
    }
    let batch = json!({"entries": [entry("a", 0), entry("b", 7), entry("c", 0)]});
    let response = v3.call(Method::POST, &path, batch).await.expect(207);
    let successes = response["successes"].as_array().unwrap().iter();
    let written: Value = successes
        .map(|it| json!([it["id"], it["offset"]]))
        .collect();
    assert_eq!(
        written,
        json!([["a", 0], ["c", 1]]),
        "refused batches must write nothing"
    );
    assert_eq!(response["failures"][0]["id"], "b");
    assert_eq!(response["failures"][0]["error_code"], 404);
    let stored = platform
        .call(Method::GET, &format!("/messages/{topic}"), ())
        .await;
    let stored = stored.expect(200).text;
    assert!(
        stored.contains("\"a\"") && stored.contains("\"c\""),
        "{stored}"
    );
}

#[tokio::test]
#[ignore = "starts two brokers: make soak"]
async fn replicas_are_bounded_and_their_reassignment_is_listed() {
    let kafka = TestKafka::builder().brokers(2).single_controller();
    let kafka = kafka.property("broker.rack", "east").start().await;
    let (rules, _) = RULES.split_once("[role.platform]").unwrap();
    let access = AccessFile::create(&["team"], rules).unwrap();
    let node = TestNode::builder().kafka(&kafka).access(&access);
    let node = node.start().await;
    let v3 = Version3::new(access.client("team", &node.client())).await;
    assert_eq!(column(&v3.get("/brokers").await, "rack"), ["east", "east"]);
    let single = json!({"topic_name": "team.single", "replication_factor": 1});
    v3.expect_error(
        Method::POST,
        "/topics",
        single,
        40301,
        "at least 2 replicas",
    )
    .await;

    let first = &kafka.brokers()[0];
    let second = &kafka.brokers()[1];
    for topic in ["team.orders", "foreign"] {
        kafka.create_topic_on(topic, 2, &[first]).await.unwrap();
    }
    // A reassignment to a stopped broker does not end.
    second.stop().await.unwrap();
    for topic in ["team.orders", "foreign"] {
        kafka.reassign(topic, 1, second).await.unwrap();
    }
    let moving = v3
        .get("/topics/team.orders/partitions/1/reassignment")
        .await;
    assert_eq!(moving["adding_replicas"], json!([second.id()]));
    assert_eq!(moving["removing_replicas"], json!([first.id()]));
    for topic in ["-", "team.orders"] {
        let listed = v3
            .get(&format!("/topics/{topic}/partitions/-/reassignment"))
            .await;
        assert_eq!(listed["data"], json!([moving]));
    }
    let resting = "/topics/team.orders/partitions/0/reassignment";
    v3.expect_error(Method::GET, resting, Value::Null, 404, "reassignment")
        .await;
}
