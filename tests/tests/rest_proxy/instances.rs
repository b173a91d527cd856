//! Tests consumer instances.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AccessFile, TestCluster, TestKafka, TestNode, TestTopic, eventually, unique};

use super::{DEADLINE, Instance, expect_error};

async fn write(kafka: &TestKafka, topic: &str, values: &[&str]) {
    kafka
        .produce(topic, values.iter().map(|value| TestRecord::value(*value)))
        .await
        .unwrap();
}

/// Returns the offsets that Kafka has for the group of the instance, in the order of the partitions.
async fn committed(topic: &TestTopic, instance: &Instance) -> Vec<i64> {
    let committed = topic.kafka().committed(&instance.group, topic.name()).await;
    committed.unwrap().into_values().collect()
}

#[tokio::test]
async fn an_instance_exists_from_its_creation_to_its_deletion() {
    let topic = TestTopic::create(1).await;
    topic
        .produce([TestRecord::value("{"), TestRecord::value("1")])
        .await;
    let client = topic.client();
    let settings = json!({"name": "a/b é%", "format": "json"});
    let instance = Instance::create(client, settings.clone()).await;
    let group = format!("/consumers/{}", instance.group);
    expect_error(
        client.call(Method::POST, &group, &settings).await,
        409,
        40902,
    );
    expect_error(
        client
            .call(Method::POST, &group, json!({"format": "xml"}))
            .await,
        422,
        42204,
    );
    assert_eq!(
        instance.get("/subscription").await.expect(200).json,
        json!({"topics": []})
    );
    expect_error(instance.get("/records").await, 409, 40903);
    instance.post("/offsets", Value::Null).await.expect(200);
    let partitions = json!({"partitions": [{"topic": topic.name(), "partition": 0}]});
    expect_error(
        instance.post("/positions/end", partitions.clone()).await,
        409,
        40903,
    );
    expect_error(instance.get("/topics/orders").await, 501, 501);

    instance
        .post("/assignments", partitions.clone())
        .await
        .expect(204);
    assert_eq!(
        instance.get("/assignments").await.expect(200).json,
        partitions
    );
    let subscription = json!({"topics": [topic.name()]});
    expect_error(
        instance.post("/subscription", subscription.clone()).await,
        409,
        40903,
    );
    let records = format!("{}/records", instance.path);
    client.call(Method::HEAD, &records, ()).await.expect(405);
    let avro = client
        .request(Method::GET, &records)
        .header("accept", "application/vnd.kafka.avro.v2+json");
    expect_error(client.send(avro).await, 406, 40601);
    let read = instance.read(2).await;
    assert_eq!(
        (&read[0]["value"], &read[0]["value_encoding"]),
        (&json!("ew=="), &json!("base64"))
    );
    let position = json!({"offsets": [{"topic": topic.name(), "partition": 0, "offset": 1}]});
    instance.post("/positions", position).await.expect(204);
    assert_eq!(instance.read_values(1).await, json!([1]));

    instance
        .call(Method::DELETE, "/subscription", json!({}))
        .await
        .expect(204);
    expect_error(instance.get("/records").await, 409, 40903);
    instance.subscribe(&[topic.name()]).await;
    expect_error(instance.post("/assignments", partitions).await, 409, 40903);
    topic.produce([TestRecord::value("2")]).await;
    assert_eq!(instance.read_values(1).await, json!([2]));
    instance
        .call(Method::DELETE, "", json!({}))
        .await
        .expect(204);
    assert_eq!(
        topic
            .kafka()
            .committed(&instance.group, topic.name())
            .await
            .unwrap(),
        [(0, 3)].into()
    );
    expect_error(instance.get("/records").await, 404, 40403);
    Instance::create_in(client, &instance.group, settings).await;
}

#[tokio::test]
async fn a_commit_fails_if_a_reset_refuses_an_offset_unless_that_is_below_the_target() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 3).await;
    topic.write(1, 3).await;
    let instance = Instance::create(topic.client(), json!({"auto.commit.enable": false})).await;
    instance.subscribe(&[topic.name()]).await;
    instance.read(6).await;
    let admin = TestNode::shared().await.admin();
    let path = format!("/api/groups/{}/reset-offsets", instance.group);
    let rewind = json!({"offsets": {topic.name(): {"0": 1}}});
    let reset = admin.call(Method::POST, &path, rewind).await.expect(200);
    assert_eq!(reset["complete"], true, "{}", reset.text);

    let last = |partition: i32| json!({"topic": topic.name(), "partition": partition, "offset": 2});
    let stale = json!([last(0)]);
    let mixed = json!([last(0), last(1)]);
    for offsets in [stale, mixed] {
        let refused = instance.post("/offsets", json!({"offsets": offsets})).await;
        expect_error(refused, 500, 50002);
    }
    // The group is past this offset already, and a poll may have nothing newer to commit.
    let passed = json!({"partitions": [{"topic": topic.name(), "partition": 0, "offset": 0}]});
    instance.post("/offsets", passed).await.expect(200);
    assert_eq!(committed(&topic, &instance).await, [1, 3]);
}

#[tokio::test]
async fn an_old_offset_for_an_empty_partition_of_a_recreated_topic_fails_no_commit() {
    let topic = TestTopic::create(2).await;
    topic.write(1, 3).await;
    let instance = Instance::create(topic.client(), json!({"auto.commit.enable": false})).await;
    instance.subscribe(&[topic.name()]).await;
    instance.read(3).await;
    topic.recreate(2).await;
    topic.write(0, 3).await;

    let last = |partition: i32| json!({"topic": topic.name(), "partition": partition, "offset": 2});
    eventually(DEADLINE, "only the new offset is committed", async || {
        instance.get("/records").await.response();
        let body = json!({"offsets": [last(0), last(1)]});
        let status = instance.post("/offsets", body).await.status();
        let committed = committed(&topic, &instance).await;
        let is_done = status == Some(200) && committed == [3, 0];
        is_done.then_some(()).ok_or((status, committed))
    })
    .await;
}

#[tokio::test]
async fn the_settings_of_an_instance_decide_whether_a_commit_adds_one() {
    let topic = TestTopic::create(1).await;
    topic
        .produce(["a", "b", "c"].map(|value| TestRecord::value(value).header("h", "v")))
        .await;
    let check = async |(setting, status, stored): (&str, u16, i64)| {
        let settings = json!({setting: false, "isolation.level": "read_uncommitted"});
        let instance = Instance::create(topic.client(), settings).await;
        instance.subscribe(&[topic.name()]).await;
        let headers = instance.read(3).await[0]["headers"].clone();
        assert_eq!(
            headers == json!([{"key": "h", "value": "dg=="}]),
            status == 204
        );
        let at = |partition, offset| json!({"topic": topic.name(), "partition": partition, "offset": offset, "metadata": "m"});
        for (body, stored) in [
            (json!({"offsets": [at(0, 1)]}), stored),
            (json!({"offsets": []}), stored),
            (json!({"partitions": [at(0, 2)]}), 2),
            (json!({}), 3),
        ] {
            instance.post("/offsets", body).await.expect(status);
            let asked = json!({"partitions": [{"topic": topic.name(), "partition": 0}]});
            let committed = instance
                .call(Method::GET, "/offsets", asked)
                .await
                .expect(200);
            assert_eq!(committed["offsets"][0]["offset"], stored);
        }
        expect_error(
            instance.post("/offsets", json!({"ofsets": []})).await,
            422,
            422,
        );
    };
    futures::future::join_all(
        [
            ("auto.commit.enable", 200, 2),
            ("enable.auto.commit", 204, 1),
        ]
        .map(check),
    )
    .await;
}

#[tokio::test]
async fn a_commit_adds_nothing_unless_the_client_or_the_node_names_the_server() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 10).await;
    let instance = Instance::create(topic.client(), json!({})).await;
    for (sent, stored) in [(3, 3), (-1, 0)] {
        let body = json!({"offsets": [{"topic": topic.name(), "partition": 0, "offset": sent}]});
        instance.post("/offsets", body).await.expect(200);
        assert_eq!(committed(&topic, &instance).await, [stored]);
    }
}

#[tokio::test]
async fn an_instance_that_is_no_member_resets_its_group_unless_that_has_members() {
    let topic = TestTopic::create(1).await;
    write(topic.kafka(), topic.name(), &["a", "b"]).await;
    let settings = json!({"auto.commit.enable": false});
    let instance = Instance::create(topic.client(), settings.clone()).await;
    let stored = topic
        .kafka()
        .commit(&instance.group, topic.name(), [(0, 2)]);
    stored.await.unwrap();
    let commit = async |instance: &Instance, partition: i32, offset: i64| {
        let at = json!({"topic": topic.name(), "partition": partition, "offset": offset});
        instance.post("/offsets", json!({"offsets": [at]})).await
    };
    expect_error(commit(&instance, 7, -1).await, 404, 40402);
    commit(&instance, 0, -1).await.expect(200);
    instance.subscribe(&[topic.name()]).await;
    assert_eq!(instance.read_values(2).await, json!(["a", "b"]));

    let outsider = Instance::create_in(topic.client(), &instance.group, settings).await;
    expect_error(commit(&outsider, 0, 1).await, 500, 50002);
    assert_eq!(committed(&topic, &instance).await, [0]);
}

#[tokio::test]
async fn an_offset_in_a_partition_that_a_member_does_not_hold_is_confirmed_only_if_it_is_stored() {
    let own = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    own.write(0, 3).await;
    let instance = Instance::create(own.client(), json!({"enable.auto.commit": false})).await;
    let stored = other
        .kafka()
        .commit(&instance.group, other.name(), [(0, 5)]);
    stored.await.unwrap();
    instance.subscribe(&[own.name()]).await;
    instance.read(3).await;
    let commit = async |own_offset: i64, other_offset: i64| {
        let at = |topic, offset| json!({"topic": topic, "partition": 0, "offset": offset});
        let offsets = [at(own.name(), own_offset), at(other.name(), other_offset)];
        instance.post("/offsets", json!({"offsets": offsets})).await
    };
    commit(1, 5).await.expect(204);
    expect_error(commit(2, 6).await, 500, 50002);
    expect_error(commit(3, 4).await, 500, 50002);
    assert_eq!(committed(&own, &instance).await, [3]);
    assert_eq!(committed(&other, &instance).await, [5]);
}

#[tokio::test]
async fn a_member_may_repeat_an_old_offset_of_another_members_partition_but_not_move_it_back() {
    let topic = TestTopic::create(2).await;
    let first = Instance::create(topic.client(), json!({"auto.commit.enable": false})).await;
    let settings = json!({"auto.commit.enable": false});
    let second = Instance::create_in(topic.client(), &first.group, settings).await;
    topic.write(0, 9).await;
    topic.write(1, 9).await;
    let stored = topic
        .kafka()
        .commit(&first.group, topic.name(), [(0, 3), (1, 3)]);
    stored.await.unwrap();
    first.subscribe(&[topic.name()]).await;
    second.subscribe(&[topic.name()]).await;
    let foreign = eventually(DEADLINE, "each member has a partition", async || {
        let own = first.get("/assignments").await.expect(200)["partitions"].clone();
        let other = second.get("/assignments").await.expect(200)["partitions"].clone();
        let is_shared = [&own, &other].map(|it| it.as_array().unwrap().len()) == [1, 1];
        let foreign = other[0]["partition"].as_u64().unwrap_or_default() as usize;
        is_shared.then_some(foreign).ok_or((own, other))
    })
    .await;
    let at = |partition, offset: i64| json!({"topic": topic.name(), "partition": partition, "offset": offset});
    let commit =
        async |offsets: &[Value]| first.post("/offsets", json!({"offsets": offsets})).await;
    let own = 1 - foreign;

    let rewind_beside_progress = [at(own, 3), at(foreign, 0)];
    for _ in 0..2 {
        expect_error(commit(&rewind_beside_progress).await, 500, 50002);
    }
    assert_eq!(committed(&topic, &first).await[own], 4);
    let leftover_beside_progress = [at(own, 4), at(foreign, 0)];
    for _ in 0..2 {
        commit(&leftover_beside_progress).await.expect(200);
    }
    for refused in [
        vec![at(foreign, 0)],
        vec![at(own, 5), at(foreign, 1)],
        vec![at(foreign, 4)],
        vec![at(own, 6), at(foreign, -1)],
        vec![at(own, 1), at(foreign, 1)],
    ] {
        expect_error(commit(&refused).await, 500, 50002);
    }
    assert_eq!(committed(&topic, &first).await[foreign], 3);
}

#[tokio::test]
async fn a_seek_without_partitions_moves_all_that_the_instance_holds() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 2).await;
    topic.write(1, 2).await;
    let instance = Instance::create(topic.client(), json!({"auto.offset.reset": "latest"})).await;
    let seek = async |part: &str| instance.post(part, json!({"partitions": []})).await;
    expect_error(seek("/positions/beginning").await, 409, 40903);
    instance.subscribe(&[topic.name()]).await;
    seek("/positions/beginning").await.expect(204);
    instance.read(4).await;

    topic.write(0, 1).await;
    seek("/positions/end").await.expect(204);
    topic.write(0, 1).await;
    assert_eq!(instance.read(1).await[0]["offset"], 3);
}

#[tokio::test]
async fn a_response_comes_again_if_an_instance_that_has_committed_each_one_polls_without_a_commit()
{
    let topic = TestTopic::create(1).await;
    write(topic.kafka(), topic.name(), &["a", "b", "c"]).await;
    let settings = json!({"auto.commit.enable": true, "max.poll.records": 1});
    let instance = Instance::create(topic.client(), settings).await;
    instance.subscribe(&[topic.name()]).await;
    for (value, commits) in [("a", true), ("b", true), ("c", false), ("c", true)] {
        assert_eq!(instance.read_values(1).await, json!([value]));
        if commits {
            instance.post("/offsets", Value::Null).await.expect(200);
        }
    }
}

#[tokio::test]
async fn a_response_comes_again_if_its_connection_is_reset() {
    let topic = TestTopic::create(1).await;
    write(topic.kafka(), topic.name(), &["a"]).await;
    let instance = Instance::create(topic.client(), json!({"auto.commit.enable": true})).await;
    instance.subscribe(&[topic.name()]).await;
    let path = format!("{}/records", instance.path);
    let lost = eventually(DEADLINE, "a response has the record", async || {
        let mut connection = RawConnection::open(topic.client()).await;
        connection.get(&path).await;
        let records = connection.read_response().await;
        (records[0]["value"] == "a").then_some(connection)
    })
    .await;
    lost.reset();
    assert_eq!(instance.read_values(1).await, json!(["a"]));
}

#[tokio::test]
async fn a_subscription_changes_and_finds_topics_that_come_later() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let first = topic.name();
    let late = unique("late");
    let settings = json!({"auto.commit.enable": false, "auto.offset.reset": "latest"});
    let instance = Instance::create(topic.client(), settings).await;
    kafka
        .commit(&instance.group, first, [(0, 0)])
        .await
        .unwrap();
    write(kafka, first, &["a"]).await;
    instance.subscribe(&[first]).await;
    assert_eq!(instance.read_values(1).await, json!(["a"]));
    // Nothing is committed, so a lost position would repeat a record.
    for (topics, value) in [(&[first][..], "b"), (&[first, &late], "c")] {
        instance.subscribe(topics).await;
        write(kafka, first, &[value]).await;
        assert_eq!(instance.read_values(1).await, json!([value]));
    }
    kafka.create_topic(&late, 1).await.unwrap();
    write(kafka, &late, &["d"]).await;
    assert_eq!(instance.read_values(1).await, json!(["d"]));
    instance
        .post(
            "/subscription",
            json!({"topic_pattern": format!("{late}|{}", &first[1..])}),
        )
        .await
        .expect(204);
    assert_eq!(
        instance.get("/subscription").await.expect(200)["topics"],
        json!([late])
    );
    write(kafka, first, &["not read"]).await;
    write(kafka, &late, &["e"]).await;
    assert_eq!(instance.read_values(1).await, json!(["e"]));
}

#[tokio::test]
async fn every_node_serves_an_instance_and_it_survives_its_owner() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let group = unique("group");
    kafka.create_topic(&topic, 1).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let settings = json!({"auto.commit.enable": false, "consumer.request.timeout.ms": 200});
    let mut instance = Instance::create_in(&cluster.client(0), &group, settings.clone()).await;
    let owner_seen_by = async |node: usize| {
        let admin = cluster.node(node).admin();
        let listed = admin.list_sessions(&[("group_id", &group)]).await;
        cluster.node_number(listed.expect(200)["consumers"][0]["owner"].as_str()?)
    };
    let owner = eventually(DEADLINE, "it is listed", async || owner_seen_by(0).await).await;
    // This one has no topics when its owner is killed.
    let mut waiting = Instance::create(&cluster.client(owner), settings).await;
    instance.client = cluster.client((owner + 1) % 3);
    instance.subscribe(&[&topic]).await;
    write(kafka, &topic, &["a"]).await;
    assert_eq!(instance.read_values(1).await, json!(["a"]));
    instance.post("/offsets", Value::Null).await.expect(200);
    write(kafka, &topic, &["b", "c"]).await;
    assert_eq!(instance.read_values(2).await, json!(["b", "c"]));

    cluster.kill(owner).await;
    eventually(DEADLINE, "the instance moves", async || {
        let seen = owner_seen_by((owner + 1) % 3).await;
        seen.is_some_and(|node| node != owner)
    })
    .await;
    instance.client = cluster.client((owner + 2) % 3);
    let commit = async |last_read: i64| {
        let body = json!({"offsets": [{"topic": topic, "partition": 0, "offset": last_read}]});
        instance.post("/offsets", body).await.expect(200);
    };
    commit(1).await;
    assert_eq!(instance.read_values(1).await, json!(["c"]));
    // A client that adds 1 itself must not lose a record with each commit from now on.
    write(kafka, &topic, &["d"]).await;
    commit(3).await;
    assert_eq!(instance.read_values(1).await, json!(["d"]));
    waiting.client = cluster.client((owner + 1) % 3);
    waiting.subscribe(&[&topic]).await;
    assert_eq!(waiting.read_values(4).await, json!(["a", "b", "c", "d"]));
}

#[tokio::test]
async fn a_forgotten_instance_gives_its_partitions_to_one_that_sends_any_request() {
    let topic = TestTopic::create(2).await;
    let node = TestNode::builder()
        .kafka(topic.kafka())
        .env("SLUICE_REST_PROXY__INSTANCE_TIMEOUT", "8s");
    let node = node.start().await;
    let slow = Instance::create(&node.client(), json!({})).await;
    slow.subscribe(&[topic.name()]).await;
    let forgotten = Instance::create_in(&node.client(), &slow.group, json!({})).await;
    forgotten.subscribe(&[topic.name()]).await;
    let never_used = Instance::create(&node.client(), json!({})).await;
    eventually(DEADLINE, "only the slow instance is left", async || {
        let assigned = slow.get("/assignments").await.expect(200);
        let listed = node.admin().list_sessions(&[]).await.expect(200);
        listed["consumers"].as_array().unwrap().len() == 1
            && assigned["partitions"].as_array().unwrap().len() == 2
    })
    .await;
    for gone in [forgotten, never_used] {
        expect_error(gone.get("/assignments").await, 404, 40403);
    }
}

#[tokio::test]
async fn another_assignment_keeps_the_positions_in_the_partitions_that_stay() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 2).await;
    let settings = json!({"auto.commit.enable": false, "auto.offset.reset": "latest"});
    let instance = Instance::create(topic.client(), settings).await;
    let at = |partition| json!({"topic": topic.name(), "partition": partition});
    for (part, partitions) in [
        ("/assignments", json!([at(0)])),
        ("/positions/beginning", json!([at(0)])),
        ("/assignments", json!([at(0), at(1)])),
    ] {
        instance
            .post(part, json!({"partitions": partitions}))
            .await
            .expect(204);
    }
    assert_eq!(instance.read(2).await[0]["offset"], 0);
}

#[tokio::test]
async fn an_assigned_partition_starts_at_a_commit_that_precedes_the_first_poll() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let settings = json!({"auto.commit.enable": false, "auto.offset.reset": "latest"});
    let instance = Instance::create(topic.client(), settings).await;
    let mut at = json!({"topic": topic.name(), "partition": 0});
    let assigning = instance.post("/assignments", json!({"partitions": [at]}));
    assigning.await.expect(204);
    at["offset"] = json!(2);
    let committing = instance.post("/offsets", json!({"partitions": [at]}));
    committing.await.expect(200);
    assert_eq!(instance.read(3).await[0]["offset"], 2);
}

#[tokio::test]
async fn every_change_of_what_an_instance_reads_applies_the_filter_of_its_role() {
    let kafka = TestKafka::shared().await;
    let prefix = unique("filtered");
    let topics = ["open", "a", "b", "c", "closed"].map(|name| format!("{prefix}.{name}"));
    for topic in &topics {
        kafka.create_topic(topic, 1).await.unwrap();
        let record = |key| TestRecord::value(key).key(key);
        kafka
            .produce(topic, ["bob", "alice"].map(record))
            .await
            .unwrap();
    }
    let [open, a, b, c, closed] = &topics;
    let rules = format!(
        "[role.alice]\ngroups = ['*']\nread = ['{open}']\n\
         read_where = [{{ topics = ['{a}', '{b}', '{c}'], key = '{{name}}' }}]"
    );
    let access = AccessFile::create(&["alice"], &rules).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let instance = Instance::create(&access.client("alice", &node.client()), json!({})).await;
    let assign = async |topic: &str| {
        let partitions = json!({"partitions": [{"topic": topic, "partition": 0}]});
        instance.post("/assignments", partitions).await
    };
    expect_error(assign(closed).await, 403, 40301);
    assign(open).await.expect(204);
    assert_eq!(instance.read_values(2).await, json!(["bob", "alice"]));
    for topic in [a, b] {
        assign(topic).await.expect(204);
        assert_eq!(instance.read_values(1).await, json!(["alice"]));
    }
    instance
        .call(Method::DELETE, "/subscription", Value::Null)
        .await
        .expect(204);
    let pattern = json!({"topic_pattern": format!("{prefix}.*")});
    instance.post("/subscription", pattern).await.expect(204);
    let read = instance.read(1).await;
    assert_eq!([&read[0]["topic"], &read[0]["value"]], [c, "alice"]);
}

#[tokio::test]
async fn an_instance_keeps_its_uncommitted_position_while_topics_come_and_go() {
    let kept = sluice_tests::TestTopic::create(1).await;
    let added = sluice_tests::TestTopic::create(1).await;
    kept.write(0, 3).await;
    added.write(0, 2).await;
    let instance = Instance::create(kept.client(), json!({"auto.commit.enable": "false"})).await;
    instance.subscribe(&[kept.name()]).await;
    instance.read(3).await;
    instance.subscribe(&[kept.name(), added.name()]).await;
    let records = instance.read(2).await;
    assert!(records.iter().all(|record| record["topic"] == added.name()));
    kept.kafka().delete_topic(added.name()).await.unwrap();
    instance.post("/offsets", json!({})).await.expect(200);
    let committed = kept.kafka().committed(&instance.group, kept.name()).await;
    assert_eq!(committed.unwrap(), [(0, 3)].into());
}

#[tokio::test]
async fn a_pattern_with_latest_reads_a_topic_that_is_created_later_from_its_beginning() {
    let old = TestTopic::create(1).await;
    let kafka = old.kafka();
    write(kafka, old.name(), &["before"]).await;
    let instance = Instance::create(old.client(), json!({"auto.offset.reset": "latest"})).await;
    let pattern = json!({"topic_pattern": format!("{}.*", old.name())});
    instance.post("/subscription", pattern).await.expect(204);
    eventually(DEADLINE, "the instance has its partition", async || {
        assert_eq!(instance.get("/records").await.expect(200).json, json!([]));
        instance.get("/assignments").await.expect(200)["partitions"] != json!([])
    })
    .await;

    let new = format!("{}-new", old.name());
    kafka.create_topic(&new, 1).await.unwrap();
    write(kafka, &new, &["a", "b"]).await;

    assert_eq!(instance.read_values(2).await, json!(["a", "b"]));
}

#[tokio::test]
async fn an_instance_seeks_to_a_time() {
    let topic = TestTopic::create(1).await;
    let record = |value: &str, millis| TestRecord::value(value).timestamp(millis);
    let records = [record("a", 1_000), record("b", 2_000), record("c", 2_500)];
    topic.produce(records).await;
    let instance = Instance::create(topic.client(), json!({})).await;
    instance.subscribe(&[topic.name()]).await;
    let seek = async |time: Value| {
        let position = json!({"topic": topic.name(), "partition": 0, "timestamp": time});
        instance
            .post("/positions", json!({"timestamps": [position]}))
            .await
    };
    seek(json!("1970-01-01T00:00:02.100Z")).await.expect(204);
    assert_eq!(instance.read_values(1).await, json!(["c"]));
    seek(json!(2)).await.expect(204);
    assert_eq!(instance.read_values(2).await, json!(["b", "c"]));
    let in_milliseconds = json!(1_800_000_000_000_u64);
    expect_error(seek(in_milliseconds).await, 422, 422);
}

#[tokio::test]
async fn a_poll_waits_for_the_minimum_of_bytes_until_its_time_is_over() {
    let topic = TestTopic::create(1).await;
    let settings = json!({"fetch.min.bytes": 10, "consumer.request.timeout.ms": 60_000});
    let instance = Instance::create(topic.client(), settings).await;
    instance.subscribe(&[topic.name()]).await;
    let poll = async |timeout_ms: u32| {
        let polled = instance
            .get(&format!("/records?timeout={timeout_ms}"))
            .await;
        polled.expect(200).json.as_array().unwrap().len()
    };
    write(topic.kafka(), topic.name(), &["small"]).await;
    eventually(DEADLINE, "the time is over", async || poll(500).await == 1).await;

    let writing = async {
        for value in ["one", "two", "three"] {
            write(topic.kafka(), topic.name(), &[value]).await;
        }
    };
    let (count, ()) = tokio::join!(poll(60_000), writing);
    assert_eq!(count, 3);
}

#[tokio::test]
async fn a_trickle_of_records_does_not_prolong_the_wait_for_the_minimum_of_bytes() {
    let topic = TestTopic::create(1).await;
    let settings = json!({"fetch.min.bytes": 1_000_000, "consumer.request.timeout.ms": 2_000,
                          "max.poll.records": 10_000});
    let instance = Instance::create(topic.client(), settings).await;
    instance.subscribe(&[topic.name()]).await;
    let trickle = async {
        let mut interval = tokio::time::interval(Duration::from_millis(100));
        loop {
            interval.tick().await;
            write(topic.kafka(), topic.name(), &["small"]).await;
        }
    };
    let polled = tokio::select! {
        polled = instance.get("/records?timeout=300000") => polled,
        _ = tokio::time::timeout(DEADLINE, trickle) => panic!("the poll still waits"),
    };
    assert!(!polled.expect(200).json.as_array().unwrap().is_empty());
}
