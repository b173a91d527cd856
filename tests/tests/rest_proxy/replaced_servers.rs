//! Tests the forms in which Strimzi's bridge and Karapace differ from Confluent's proxy.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, TestNode, TestTopic, unique};

use super::{Instance, expect_error, produce};

/// Starts a node in place of this server, and creates a topic with two partitions.
async fn start(server: &str) -> (TestNode, TestTopic) {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node
        .env("SLUICE_REST_PROXY__REPLACES", server)
        .start()
        .await;
    let topic = TestTopic::create_for_node(&node, 2, &[]).await;
    (node, topic)
}

fn members(object: &Value) -> Vec<&str> {
    let mut names = Vec::from_iter(object.as_object().unwrap().keys().map(String::as_str));
    names.sort_unstable();
    names
}

#[tokio::test]
async fn in_place_of_strimzis_bridge_the_code_of_an_error_is_its_status() {
    let (_node, topic) = start("strimzi").await;
    let client = topic.client();
    let path = format!("/topics/{}", topic.name());
    let one = json!({"records": [{"value": "a", "partition": 0}]});
    for (suffix, format, body, status) in [
        ("", "json", json!({"records": [{"key": "no value"}]}), 400),
        (
            "",
            "json",
            json!({"records": [{"value": 1, "typo": 2}]}),
            400,
        ),
        ("", "json", json!({}), 422),
        ("", "text", json!({"records": [{"value": {}}]}), 422),
        ("", "binary", json!({"records": [{"value": "!"}]}), 422),
        ("", "xml", one.clone(), 400),
        ("/partitions/1", "json", one.clone(), 400),
        ("/partitions/-1", "json", one.clone(), 400),
        ("-missing", "json", one.clone(), 404),
    ] {
        let refused = produce(client, &format!("{path}{suffix}"), format, body).await;
        expect_error(refused, status, status.into());
    }
    assert!(
        topic
            .kafka()
            .read_all(topic.name())
            .await
            .unwrap()
            .is_empty()
    );

    let records =
        json!([{"value": null, "key": "k", "partition": 0}, {"value": 1, "partition": 9}]);
    let response = produce(client, &path, "json", json!({"records": records})).await;
    let response = response.expect(200);
    assert_eq!(members(&response.json), ["offsets"]);
    assert_eq!(response["offsets"][0], json!({"partition": 0, "offset": 0}));
    assert_eq!(members(&response["offsets"][1]), ["error_code", "message"]);
    assert_eq!(response["offsets"][1]["error_code"], 404);
    let without_entries = produce(client, &format!("{path}?async=true"), "json", one).await;
    without_entries.expect(204);
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    let values = Vec::from_iter(stored.iter().map(|record| record.value.as_deref()));
    assert_eq!(values, [None, Some(&b"\"a\""[..])]);

    let instance = Instance::create(client, json!({"name": "one"})).await;
    let group = format!("/consumers/{}", instance.group);
    for (settings, status) in [
        (json!({"name": "one"}), 409),
        (json!({"format": "xml"}), 422),
        (json!({"isolation.level": "none"}), 422),
        (json!({"enable.auto.commit": "perhaps"}), 400),
    ] {
        let refused = client.call(Method::POST, &group, settings).await;
        expect_error(refused, status, status.into());
    }
    expect_error(instance.get("/records").await, 500, 500);
    expect_error(instance.post("/subscription", json!({})).await, 422, 422);
    let partition =
        |number: i32| json!({"partitions": [{"topic": topic.name(), "partition": number}]});
    instance
        .post("/assignments", partition(0))
        .await
        .expect(204);
    expect_error(
        instance.post("/positions/end", partition(1)).await,
        404,
        404,
    );
    let topics = json!({"topics": [topic.name()]});
    expect_error(instance.post("/subscription", topics).await, 409, 409);
    instance
        .call(Method::DELETE, "", Value::Null)
        .await
        .expect(204);
    let gone = instance.get("/records").await.expect(404);
    let message = "The specified consumer instance was not found.";
    assert_eq!(gone.json, json!({"error_code": 404, "message": message}));
}

#[tokio::test]
async fn in_place_of_karapace_requests_get_its_numbers() {
    let (_node, topic) = start("karapace").await;
    let client = topic.client();
    let path = format!("/topics/{}", topic.name());
    let get = async |suffix: &str| {
        client
            .call(Method::GET, &format!("{path}{suffix}"), ())
            .await
    };
    expect_error(get("-missing").await, 404, 40403);
    expect_error(get("-missing/partitions").await, 404, 40401);
    expect_error(get("/partitions/9").await, 404, 40402);
    expect_error(get("/partitions/first").await, 404, 404);

    let records = json!([{"value": "a", "partition": 1}, {"value": "b", "partition": 9}]);
    let response = produce(client, &path, "text", json!({"records": records})).await;
    let response = response.expect(422);
    assert_eq!(response["offsets"][0], json!({"partition": 1, "offset": 0}));
    assert_eq!(members(&response["offsets"][1]), ["error", "error_code"]);
    assert_eq!(response["offsets"][1]["error_code"], 1);

    let settings = json!({"auto.commit.enable": "False", "auto.offset.reset": "EARLIEST"});
    let instance = Instance::create(client, settings).await;
    assert_eq!(
        instance.get("/records?timeout=1").await.expect(200).json,
        json!([])
    );
    expect_error(instance.post("/subscription", json!({})).await, 409, 40903);
    expect_error(instance.post("/positions", json!({})).await, 500, 50001);
    instance.subscribe(&[topic.name()]).await;
    assert_eq!(instance.read_values(1).await, json!(["a"]));
    instance
        .call(Method::DELETE, "", Value::Null)
        .await
        .expect(204);
    let committed = topic.kafka().committed(&instance.group, topic.name()).await;
    let committed = committed.unwrap();
    assert!(
        committed.values().all(|offset| *offset == 0),
        "\"False\" must commit nothing"
    );
}

#[tokio::test]
async fn a_topic_that_is_assigned_before_it_exists_is_read_from_its_first_record() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let later = unique("later");
    let settings = json!({"auto.offset.reset": "latest", "enable.auto.commit": false});
    let instance = Instance::create(topic.client(), settings).await;
    let partitions = [topic.name(), &later].map(|name| json!({"topic": name, "partition": 0}));
    let assignment = json!({"partitions": partitions});
    instance
        .post("/assignments", assignment.clone())
        .await
        .expect(204);
    instance
        .post("/positions/end", assignment)
        .await
        .expect(204);
    topic.produce([TestRecord::value("meanwhile")]).await;
    assert_eq!(instance.read_values(1).await, json!(["meanwhile"]));
    instance.post("/offsets", json!({})).await.expect(204);
    assert_eq!(instance.get("/records").await.expect(200).json, json!([]));

    kafka.create_topic(&later, 1).await.unwrap();
    kafka
        .produce(&later, [TestRecord::value("first")])
        .await
        .unwrap();
    assert_eq!(instance.read_values(1).await, json!(["first"]));
    instance.post("/offsets", json!({})).await.expect(204);
    let committed = kafka.committed(&instance.group, &later).await.unwrap();
    assert_eq!(Vec::from_iter(committed.into_values()), [1]);
}
