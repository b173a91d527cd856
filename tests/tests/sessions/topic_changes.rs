//! Tests sessions whose topics and partitions come and go while they read.

use std::time::Duration;

use futures::future::join_all;
use rdkafka::consumer::{BaseConsumer, Consumer};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, ApiResponse, TestKafka, TestNode, eventually, unique};

const DEADLINE: Duration = Duration::from_secs(90);

/// A group on the shared node, and the prefix of its topics.
struct Group {
    kafka: &'static TestKafka,
    client: ApiClient,
    name: String,
}

impl Group {
    async fn new() -> Self {
        Self {
            kafka: TestKafka::shared().await,
            client: TestNode::shared().await.client(),
            name: unique("changes"),
        }
    }

    /// Creates a topic that the group's pattern matches, with this many records in each partition.
    async fn create_topic(&self, suffix: &str, partitions: i32, records: usize) -> String {
        let topic = format!("{}.{suffix}", self.name);
        self.kafka.create_topic(&topic, partitions).await.unwrap();
        for partition in 0..partitions {
            self.write(&topic, partition, records).await;
        }
        topic
    }

    async fn write(&self, topic: &str, partition: i32, count: usize) {
        let records = (0..count).map(|_| TestRecord::value("x").partition(partition));
        self.kafka.produce(topic, records).await.unwrap();
    }

    /// Subscribes a new member, by the group's pattern unless `options` has topics.
    async fn subscribe(&self, mut options: Value) -> Member {
        options["group_id"] = json!(self.name);
        options["session_timeout_ms"] = json!(300_000);
        if options["topics"].is_null() {
            options["topic_pattern"] = json!(format!(r"{}\..*", self.name));
        }
        let subscribed = self.client.subscribe(options).await.expect(200);
        Member {
            client: self.client.clone(),
            id: subscribed.str_field("consumer_id").to_owned(),
            cursor: subscribed["cursor"].clone(),
        }
    }
}

struct Member {
    client: ApiClient,
    id: String,
    cursor: Value,
}

impl Member {
    /// Polls after the last response, without committing it.
    async fn poll(&mut self) -> Vec<Value> {
        let body = json!({"after": self.cursor, "timeout_ms": 500});
        let polled = self.client.consume(&self.id, body).await.expect(200);
        self.cursor = polled["cursor"].clone();
        polled.records().to_vec()
    }

    async fn read(&mut self, count: usize) -> Vec<Value> {
        let mut records = Vec::new();
        eventually(DEADLINE, "the records arrive", async || {
            records.extend(self.poll().await);
            records.len() >= count
        })
        .await;
        assert_eq!(records.len(), count, "{records:?}");
        records
    }

    async fn commit(&self) -> ApiResponse {
        let body = json!({"cursor": self.cursor});
        self.client.commit(&self.id, body).await.expect(200)
    }

    async fn assignment(&self) -> Value {
        self.client.describe(&self.id).await.expect(200)["assignment"].clone()
    }

    async fn change_topics(&self, topics: &[&str]) {
        let path = format!("/api/consumers/{}/subscription", self.id);
        let changed = self
            .client
            .call(Method::PUT, &path, json!({"topics": topics}));
        changed.await.expect(200);
    }

    async fn delete(&self) {
        self.client.delete(&self.id).await.expect(204);
    }
}

fn count_partitions(assignment: &Value) -> usize {
    let topics = assignment.as_object().unwrap().values();
    topics
        .map(|numbers| numbers.as_array().unwrap().len())
        .sum()
}

/// Waits until the members have this many partitions each, and returns their assignments.
async fn wait_for_shares(members: &[Member], share: usize) -> Vec<Value> {
    eventually(DEADLINE, "the members have their shares", async || {
        let all = join_all(members.iter().map(Member::assignment)).await;
        let is_even = all.iter().all(|it| count_partitions(it) == share);
        if is_even { Ok(all) } else { Err(all) }
    })
    .await
}

#[tokio::test]
async fn new_topics_of_a_pattern_move_no_partition_and_repeat_no_record() {
    let group = Group::new().await;
    let busy = group.create_topic("m", 12, 0).await;
    let mut members = join_all([(); 3].map(|()| group.subscribe(json!({})))).await;
    let before = wait_for_shares(&members, 4).await;
    eventually(DEADLINE, "all starts are committed", async || {
        group
            .kafka
            .committed(&group.name, &busy)
            .await
            .unwrap()
            .len()
            == 12
    })
    .await;
    for partition in 0..12 {
        group.write(&busy, partition, 5).await;
    }
    for member in &mut members {
        member.read(20).await;
    }

    // Their names sort before and after that of the busy topic.
    for suffix in ["a", "b", "z"] {
        group.create_topic(suffix, 3, 0).await;
    }
    let after = wait_for_shares(&members, 7).await;
    for (index, member) in members.iter_mut().enumerate() {
        assert_eq!(after[index][&busy], before[index][&busy]);
        let committed = member.commit().await;
        let offsets = committed["offsets"][&busy].as_object().unwrap();
        assert_eq!(
            Vec::from_iter(offsets.values()),
            [5; 4].map(Value::from).each_ref()
        );
        assert!(member.poll().await.is_empty());
    }
    join_all(members.iter().map(Member::delete)).await;
}

#[tokio::test]
async fn a_client_replaces_a_topic_and_keeps_its_cursor_in_the_other() {
    let group = Group::new().await;
    let removed = group.create_topic("a", 1, 2).await;
    let kept = group.create_topic("b", 1, 10).await;
    let added = group.create_topic("c", 1, 3).await;
    let options = json!({"topics": [removed, kept], "auto_offset_reset": "earliest"});
    let mut member = group.subscribe(options).await;
    member.read(12).await;
    member.change_topics(&[&kept, &added]).await;
    group.write(&removed, 0, 1).await;
    assert_eq!(member.commit().await["offsets"], json!({&kept: {"0": 10}}));
    let records = member.read(3).await;
    assert!(records.iter().all(|record| record["topic"] == added));

    member.change_topics(&[&removed, &kept]).await;
    let records = member.read(3).await;
    assert!(records.iter().all(|record| record["topic"] == removed));
    member.delete().await;
}

#[tokio::test]
async fn what_appears_after_a_group_began_is_read_from_its_beginning_by_any_member() {
    let group = Group::new().await;
    let old = group.create_topic("old", 1, 5).await;
    let first = group.subscribe(json!({})).await;
    first.delete().await;

    // A member restarts, and no session of the group is left.
    group.create_topic("new", 1, 40).await;
    group.kafka.add_partitions(&old, 2).await.unwrap();
    // The shared producer remembers the topic with one partition.
    let producer = TestKafka::connect(group.kafka.bootstrap()).await.unwrap();
    let records = (0..7).map(|_| TestRecord::value("x").partition(1));
    producer.produce(&old, records).await.unwrap();
    let mut second = group.subscribe(json!({})).await;
    second.read(47).await;
    second.commit().await;

    // A member joins before the running one has looked for topics.
    group.create_topic("newer", 1, 9).await;
    let mut third = group.subscribe(json!({})).await;
    second.delete().await;
    third.read(9).await;
    third.delete().await;
}

#[tokio::test]
async fn a_group_without_a_session_or_a_commit_still_knows_which_topics_are_new() {
    let group = Group::new().await;
    let read_in_new_session = async |count| {
        let mut member = group.subscribe(json!({})).await;
        member.read(count).await;
        member.delete().await;
    };
    // The pattern has matched nothing so far.
    group.subscribe(json!({})).await.delete().await;
    let first = group.create_topic("first", 1, 40).await;
    read_in_new_session(40).await;

    // Kafka deletes the group's commits with their topic.
    group.kafka.delete_topic(&first).await.unwrap();
    group.create_topic("second", 1, 7).await;
    read_in_new_session(7).await;
}

#[tokio::test]
async fn a_topic_that_a_client_adds_by_name_follows_the_reset_policy() {
    let group = Group::new().await;
    let first = group.create_topic("a", 1, 0).await;
    let added = group.create_topic("b", 1, 5).await;
    let mut member = group.subscribe(json!({"topics": [first]})).await;
    member.change_topics(&[&first, &added]).await;
    group.write(&added, 0, 1).await;
    assert_eq!(member.read(1).await[0]["offset"], 5);
    member.delete().await;
}

#[tokio::test]
async fn commits_skip_a_deleted_topic() {
    let group = Group::new().await;
    let deleted = group.create_topic("a", 1, 2).await;
    let kept = group.create_topic("b", 1, 3).await;
    let options = json!({"topics": [deleted, kept], "auto_offset_reset": "earliest"});
    let mut member = group.subscribe(options).await;
    member.read(5).await;
    group.kafka.delete_topic(&deleted).await.unwrap();
    eventually(DEADLINE, "the topic is skipped", async || {
        let body = json!({"after": member.cursor, "commit": true, "timeout_ms": 0});
        group.client.consume(&member.id, body).await.expect(200);
        let committed = member.commit().await;
        assert_eq!(committed["offsets"][&kept], json!({"0": 3}));
        committed["not_assigned"] == json!({&deleted: [0]})
    })
    .await;
    member.delete().await;
}

#[tokio::test]
async fn a_commit_of_a_cursor_whose_partitions_were_all_lost_is_refused() {
    let group = Group::new().await;
    let topic = group.create_topic("a", 2, 1).await;
    // With this strategy, each rebalance takes all partitions away.
    let options =
        json!({"topics": [topic], "auto_offset_reset": "earliest", "assignment_strategy": "range"});
    let mut member = group.subscribe(options.clone()).await;
    member.read(2).await;
    let members = [member, group.subscribe(options).await];
    wait_for_shares(&members, 1).await;
    let Member { id, cursor, .. } = &members[0];
    let refused = group.client.commit(id, json!({"cursor": cursor})).await;
    let refused = refused.expect_problem(409, "partition_not_assigned");
    assert_eq!(refused["partitions"], json!({&topic: [0, 1]}));
    let polled = group
        .client
        .consume(id, json!({"after": cursor, "commit": true}));
    assert_eq!(polled.await.expect(200).records().len(), 1);
    join_all(members.iter().map(Member::delete)).await;
}

#[tokio::test]
async fn an_assigned_topic_without_a_subscription_is_not_read_and_an_alert_names_it() {
    let group = Group::new().await;
    let own = group.create_topic("own", 2, 1).await;
    let foreign = group.create_topic("foreign", 1, 3).await;
    // Kafka gives the session the partitions of the static member that it replaces.
    let id = unique("member");
    let native: BaseConsumer = (group.kafka.client_config())
        .set("group.id", &group.name)
        .set("group.instance.id", &id)
        .set("partition.assignment.strategy", "cooperative-sticky")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    native.subscribe(&[&own, &foreign]).unwrap();
    eventually(DEADLINE, "the native member has both topics", async || {
        native.poll(Duration::ZERO);
        native.assignment().is_ok_and(|held| held.count() == 3)
    })
    .await;
    drop(native);
    let mut options = json!({"topics": [own], "auto_offset_reset": "earliest", "consumer_id": id});
    let mut member = group.subscribe(options.clone()).await;
    let records = member.read(2).await;
    assert!(records.iter().all(|record| record["topic"] == own));
    let admin = TestNode::shared().await.admin();
    // The groups of other tests have more alerts than one response lists.
    let alerts = format!("/api/alerts?group_id={}", group.name);
    eventually(DEADLINE, "an alert names the topic", async || {
        assert!(member.poll().await.is_empty());
        let listed = admin.call(Method::GET, &alerts, ()).await.expect(200);
        listed["alerts"].as_array().unwrap().iter().any(|alert| {
            alert["kind"] == "topics_left_out"
                && alert["detail"].as_str().unwrap().contains(&foreign)
        })
    })
    .await;

    // The next rebalance revokes a partition that the session has never accepted.
    options["consumer_id"] = json!(unique("member"));
    let members = [member, group.subscribe(options).await];
    wait_for_shares(&members, 1).await;
    join_all(members.iter().map(Member::delete)).await;
}
