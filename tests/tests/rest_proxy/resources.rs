//! Tests the descriptions of topics, brokers and groups, and creating and deleting topics, also in
//! Sluice's own API.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestKafka, TestNode, TestTopic, eventually, unique};

use super::{DEADLINE, Instance, expect_error, get};

async fn cluster_path(client: &sluice_tests::ApiClient) -> String {
    let clusters = get(client, "/v3/clusters").await;
    format!(
        "/v3/clusters/{}",
        clusters["data"][0]["cluster_id"].as_str().unwrap()
    )
}

#[tokio::test]
async fn topics_and_brokers_are_described() {
    let topic = TestTopic::create_with(2, &[("retention.ms", "86400001")]).await;
    let client = topic.client();
    let name = topic.name();
    topic.write(1, 5).await;
    topic.kafka().delete_records(name, 1, 2).await.unwrap();
    let request = client
        .request(Method::GET, "/topics")
        .header("accept", "application/vnd.kafka.v1+json; q=0.9, */*");
    let listed = client.send(request).await.expect(200);
    assert!(listed.json.as_array().unwrap().contains(&json!(name)));
    assert!(
        listed
            .headers
            .get_all("vary")
            .iter()
            .any(|name| name == "accept")
    );
    assert!(get(client, "/topics").await[0].is_object());

    let broker = get(client, "/brokers").await["brokers"][0].clone();
    let described = get(client, &format!("/topics/{name}")).await;
    assert_eq!(described["configs"]["retention.ms"], "86400001");
    let partition = json!({"partition": 1, "leader": broker, "replicas": [{"broker": broker, "leader": true, "in_sync": true}]});
    assert_eq!(described["partitions"][1], partition);
    assert_eq!(
        get(client, &format!("/topics/{name}/partitions/1")).await,
        partition
    );
    let offsets = get(client, &format!("/topics/{name}/partitions/1/offsets")).await;
    assert_eq!(offsets, json!({"beginning_offset": 2, "end_offset": 5}));
    expect_error(
        client
            .call(Method::GET, &format!("/topics/{name}/partitions/2"), ())
            .await,
        404,
        40402,
    );
    expect_error(
        client.call(Method::GET, "/topics/missing-topic", ()).await,
        404,
        40401,
    );
    let own = get(client, &format!("/api/topics/{name}")).await;
    let expected = json!({"partition": 1, "first_offset": 2, "end_offset": 5, "leader": broker, "replicas": [broker], "in_sync_replicas": [broker]});
    assert_eq!(own["partitions"][1], expected);

    let cluster = cluster_path(client).await;
    assert_eq!(
        get(client, &format!("{cluster}/brokers/")).await["data"][0]["broker_id"],
        broker
    );
    let described = get(client, &format!("{cluster}/topics/{name}")).await;
    assert_eq!(described["partitions_count"], 2);
    let link = described["partitions"]["related"].as_str().unwrap();
    let partitions = get(client, link.strip_prefix(client.base_url()).unwrap()).await;
    assert_eq!(
        (&partitions["kind"], &partitions["data"][1]["partition_id"]),
        (&json!("KafkaPartitionList"), &json!(1))
    );
    expect_error(
        client
            .call(Method::GET, "/v3/clusters/other/topics", ())
            .await,
        404,
        404,
    );
    let links = format!("{cluster}/links");
    expect_error(client.call(Method::GET, &links, ()).await, 501, 501);
    let acls = format!("{cluster}/acls");
    expect_error(client.call(Method::GET, &acls, ()).await, 400, 40002);
    let setting = format!("{cluster}/broker-configs/log.cleaner.backoff.ms");
    expect_error(client.call(Method::DELETE, &setting, ()).await, 403, 40301);
}

#[tokio::test]
async fn groups_are_described_with_their_lag() {
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    topic.write(0, 5).await;
    let instance = Instance::create(client, json!({"auto.commit.enable": false})).await;
    let groups = format!("{}/consumer-groups", cluster_path(client).await);
    let group = format!("{groups}/{}", instance.group);
    expect_error(client.call(Method::GET, &group, ()).await, 404, 404);
    instance.subscribe(&[topic.name()]).await;
    instance.read(5).await;
    let offsets = json!({"offsets": [{"topic": topic.name(), "partition": 0, "offset": 1}]});
    instance.post("/offsets", offsets).await.expect(200);
    let described = get(client, &group).await;
    assert_eq!(
        [&described["state"], &described["type"]],
        ["STABLE", "CLASSIC"]
    );
    let listed = get(client, &groups).await;
    assert!(
        listed["data"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["consumer_group_id"] == instance.group)
    );
    let member = get(client, &format!("{group}/consumers")).await["data"][0]["consumer_id"].clone();
    let assignments = format!("{group}/consumers/{}/assignments", member.as_str().unwrap());
    let assigned = format!("{assignments}/{}/partitions/0", topic.name());
    let assigned = get(client, &assigned).await;
    assert_eq!(assigned["kind"], "KafkaConsumerAssignment");
    assert_eq!(get(client, &assignments).await["data"], json!([assigned]));
    let lag = get(client, &format!("{group}/lags")).await["data"][0].clone();
    assert_eq!(
        [&lag["current_offset"], &lag["log_end_offset"], &lag["lag"]],
        [2, 5, 3]
    );
    assert_eq!(
        get(
            client,
            &format!("{group}/lags/{}/partitions/0", topic.name())
        )
        .await,
        lag
    );
    let summary = get(client, &format!("{group}/lag-summary")).await;
    assert_eq!(
        (&summary["total_lag"], &summary["max_lag_consumer_id"]),
        (&json!(3), &member)
    );
}

#[tokio::test]
async fn topics_are_created_and_deleted_only_if_that_is_allowed() {
    let kafka = TestKafka::shared().await;
    let closed = TestNode::shared().await.client();
    let topics = format!("{}/topics", cluster_path(&closed).await);
    let name = unique("created");
    let mut body = json!({"topic_name": name, "partitions_count": 2, "configs": [{"name": "retention.ms", "value": "86400001"}]});
    let own = json!({"topic": name, "partitions": 3});
    let path = format!("{topics}/{name}");
    expect_error(closed.call(Method::POST, &topics, &body).await, 403, 40301);
    expect_error(closed.call(Method::DELETE, &path, ()).await, 403, 40301);
    closed
        .call(Method::POST, "/api/topics", &own)
        .await
        .expect_problem(403, "topic_management_disabled");

    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_ACCESS__ANYONE_MANAGES_TOPICS", true);
    let node = node.start().await;
    let client = node.client();
    body["validate_only"] = true.into();
    let validated = client.call(Method::POST, &topics, &body).await.expect(200);
    assert_eq!(validated["partitions_count"], 2);
    body["validate_only"] = Value::Null;
    assert_eq!(
        client.call(Method::POST, &topics, &body).await.expect(201)["partitions_count"],
        2
    );
    assert_eq!(
        get(&client, &format!("/topics/{name}")).await["configs"]["retention.ms"],
        "86400001"
    );
    let exists = client.call(Method::POST, &topics, &body).await.expect(400);
    let message = format!("Topic '{name}' already exists.");
    assert_eq!(
        exists.json,
        json!({"error_code": 40002, "message": message})
    );
    client
        .call(Method::POST, "/api/topics", &own)
        .await
        .expect_problem(409, "topic_exists");
    expect_error(
        client
            .call(Method::DELETE, &format!("{topics}/__consumer_offsets"), ())
            .await,
        403,
        40301,
    );
    client.call(Method::DELETE, &path, ()).await.expect(204);
    let is_gone = async || client.call(Method::GET, &path, ()).await.status() == Some(404);
    eventually(DEADLINE, "the topic is gone", is_gone).await;
    expect_error(client.call(Method::DELETE, &path, ()).await, 404, 404);

    let wrong = json!({"topic": name, "configs": {"no.such.setting": "1"}});
    let refused = client
        .call(Method::POST, "/api/topics", wrong)
        .await
        .expect_problem(422, "topic_refused");
    assert!(refused.str_field("detail").contains("no.such.setting"));
    let created = client
        .call(Method::POST, "/api/topics", &own)
        .await
        .expect(201);
    assert_eq!(created["partitions"].as_array().unwrap().len(), 3);
}
