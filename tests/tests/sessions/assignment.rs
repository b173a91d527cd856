//! Tests manual assignments: `PUT` and `GET …/assignment`.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{
    ApiClient, ApiResponse, CursorReader, NativeMember, TestKafka, TestNode, TestTopic, eventually,
    partition_offsets, unique,
};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// A session that has subscribed to a new topic.
struct AssignmentSession {
    kafka: &'static TestKafka,
    client: ApiClient,
    topic: String,
    group: String,
    id: String,
}

impl AssignmentSession {
    /// Subscribes to a new topic of four partitions with ten records each.
    async fn start(reset: &str) -> Self {
        Self::start_with_commits(reset, &[]).await
    }

    /// Does the same as [`start`](Self::start), with committed offsets of the group.
    async fn start_with_commits(reset: &str, committed: &[(i32, i64)]) -> Self {
        let kafka = TestKafka::shared().await;
        let node = TestNode::shared().await;
        let topic = unique("orders");
        let group = unique("group");
        kafka.create_topic(&topic, 4).await.expect("a topic");
        kafka.fill(&topic, 40, 0).await.expect("records");
        if !committed.is_empty() {
            let committed = committed.iter().copied();
            kafka
                .commit(&group, &topic, committed)
                .await
                .expect("a commit");
        }
        let client = node.client();
        let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": reset});
        let response = client.subscribe(spec).await.expect(200);
        Self {
            kafka,
            client,
            id: response.str_field("consumer_id").to_owned(),
            topic,
            group,
        }
    }

    /// Returns the subscribe body for another session of the group.
    fn spec(&self) -> Value {
        json!({
            "group_id": self.group,
            "topics": [self.topic],
            "auto_offset_reset": "earliest",
        })
    }

    async fn assign(&self, partitions: &[i32]) -> ApiResponse {
        let body = json!({"topics": {&self.topic: partitions}});
        self.client.assign(&self.id, body).await.expect(200)
    }

    async fn positions(&self) -> Value {
        self.client.position(&self.id).await.expect(200)["offsets"][&self.topic].clone()
    }

    async fn delete(self) {
        self.client.delete(&self.id).await.expect(204);
    }
}

#[tokio::test]
async fn a_manual_assignment_starts_at_committed_offsets_and_else_by_the_reset_policy() {
    // `latest` applies only if the group has no commit in the topic.
    for (reset, commits, start_of_1, start_of_3) in [
        ("earliest", &[(1, 7)][..], 7, 0),
        ("latest", &[(1, 7)], 7, 0),
        ("latest", &[], 10, 10),
    ] {
        let session = AssignmentSession::start_with_commits(reset, commits).await;
        let response = session.assign(&[1, 3]).await;
        assert_eq!(response["assignment"], json!({&session.topic: [1, 3]}));
        let offsets = session.positions().await;
        assert_eq!(
            offsets,
            json!({"1": start_of_1, "3": start_of_3}),
            "{reset}"
        );

        // The session must also read from these positions.
        let newest = [1, 3].map(|partition| TestRecord::value("newest").partition(partition));
        session.kafka.produce(&session.topic, newest).await.unwrap();
        let mut reader = CursorReader::attach(&session.client, &session.id);
        let expected = (11 - start_of_1) + (11 - start_of_3);
        eventually(
            DEADLINE,
            "all records after the starts are read",
            async || {
                reader.poll(500).await;
                i64::try_from(reader.records().len()).unwrap() >= expected
            },
        )
        .await;
        let first = |partition| reader.records().iter().find(|s| s.partition == partition);
        assert_eq!(first(1).unwrap().offset, start_of_1);
        assert_eq!(first(3).unwrap().offset, start_of_3, "{reset}");
        session.delete().await;
    }
}

/// Returns where a new session with `latest` starts in a partition of a topic that it has not subscribed
/// to. The session stays.
async fn assigned_start(group: &str, topic: &TestTopic, partition: i32) -> Value {
    let subscribed = TestTopic::create(1).await;
    let options = json!({"group_id": group, "auto_offset_reset": "latest"});
    let session = subscribed.subscribe(options).await;
    let assignment = json!({"topics": {topic.name(): [partition]}});
    let client = topic.client();
    client.assign(session.id(), assignment).await.expect(200);
    let positions = client.position(session.id()).await.expect(200);
    positions["offsets"][topic.name()][partition.to_string()].clone()
}

#[tokio::test]
async fn an_assignment_with_latest_skips_nothing_if_the_group_had_a_commit_in_the_topic() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 2).await;
    topic.write(1, 2).await;
    let kafka = topic.kafka();
    let old = unique("group");
    kafka.commit(&old, topic.name(), [(0, 2)]).await.unwrap();
    assert_eq!(assigned_start(&old, &topic, 1).await, 0);

    // Here the commit is only the start of another session.
    let new = unique("group");
    assert_eq!(assigned_start(&new, &topic, 0).await, 2);
    kafka.commit(&new, topic.name(), [(0, 2)]).await.unwrap();
    assert_eq!(assigned_start(&new, &topic, 1).await, 2);
}

#[tokio::test]
async fn others_of_the_group_get_the_partitions_of_a_session_that_assigns_itself() {
    let session = AssignmentSession::start("earliest").await;
    let other = CursorReader::subscribe(&session.client, session.spec()).await;
    eventually(DEADLINE, "both members have two partitions", async || {
        let held = session.client.assignment(other.id()).await.expect(200);
        assigned_partitions(&held, &session.topic).len() == 2
    })
    .await;
    session.assign(&[0]).await;
    eventually(
        DEADLINE,
        "the other session has all partitions",
        async || {
            let held = session.client.assignment(other.id()).await.expect(200);
            assigned_partitions(&held, &session.topic).len() == 4
        },
    )
    .await;
    let members = session.kafka.members(&session.group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
    // The first session keeps its manual assignment.
    let held = session.client.assignment(&session.id).await.expect(200);
    assert_eq!(assigned_partitions(&held, &session.topic), [0].into());
    let polled = session.client.consume(&session.id, json!({})).await;
    assert!(!polled.expect(200).records().is_empty());
    other.delete().await;
    session.delete().await;
}

#[tokio::test]
async fn commits_of_a_manual_session_are_taken_only_while_the_group_has_no_members() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    session.assign(&[0, 1]).await;
    let commit = |offset| json!({"offsets": {&session.topic: {"0": offset}}});
    let committed = client.commit(id, commit(4)).await.expect(200);
    assert_eq!(committed["offsets"], json!({&session.topic: {"0": 4}}));
    let in_kafka = async || {
        let all = session
            .kafka
            .committed(&session.group, &session.topic)
            .await;
        all.unwrap().get(&0).copied()
    };
    assert_eq!(in_kafka().await, Some(4));

    let member = CursorReader::subscribe(client, session.spec()).await;
    let refused = client.commit(id, commit(6)).await;
    refused.expect_problem(409, "group_has_members");
    assert_eq!(in_kafka().await, Some(4));
    // The session can still read. It can commit again when the member has left.
    let polled = client.consume(id, json!({})).await.expect(200);
    assert!(!polled.records().is_empty());
    member.delete().await;
    eventually(DEADLINE, "the commit is accepted", async || {
        client.commit(id, commit(6)).await.status() == Some(200)
    })
    .await;
    assert_eq!(in_kafka().await, Some(6));
    session.delete().await;
}

#[tokio::test]
async fn the_former_member_of_a_manual_session_does_not_block_its_commits() {
    let session = AssignmentSession::start("earliest").await;
    session.assign(&[0]).await;
    let kafka = session.kafka;
    let settings = [("group.instance.id", session.id.as_str())];
    let former = NativeMember::join_with(kafka, &session.group, &session.topic, &settings);
    eventually(DEADLINE, "the member has joined", async || {
        !former.assigned_partitions().is_empty()
    })
    .await;
    // A static member stays in its group, like that of an owner that has died.
    drop(former);
    assert_eq!(kafka.members(&session.group).await.unwrap().len(), 1);

    let commit = json!({"offsets": {&session.topic: {"0": 4}}});
    session.client.commit(&session.id, commit).await.expect(200);
    session.delete().await;
}

#[tokio::test]
async fn a_commit_skips_and_names_only_the_deleted_topic() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let topic = &session.topic;
    let gone = unique("events");
    session.kafka.create_topic(&gone, 2).await.unwrap();
    let both = json!({"topics": {topic: [0], &gone: [0, 1]}});
    client.assign(id, both).await.expect(200);
    session.kafka.delete_topic(&gone).await.unwrap();
    let offsets = json!({"offsets": {topic: {"0": 4}, &gone: {"0": 0, "1": 0}}});
    let response = client.commit(id, offsets).await.expect(200);
    assert_eq!(response["not_assigned"], json!({gone: [0, 1]}));
    let committed = session.kafka.committed(&session.group, topic).await;
    assert_eq!(committed.unwrap().get(&0), Some(&4));
    session.delete().await;
}

/// With `latest`, a session commits its start position first. Kafka refuses this commit if the
/// session is assigned manually and the group has members.
#[tokio::test]
async fn a_seek_outside_the_log_with_latest_goes_to_the_end_beside_other_members() {
    let session = AssignmentSession::start("latest").await;
    let client = &session.client;
    let id = &session.id;
    session.assign(&[0]).await;
    let member = CursorReader::subscribe(client, session.spec()).await;
    let beyond = json!({"topic": session.topic, "partition": 0, "offset": 1_000_000});
    client.seek(id, beyond).await.expect(200);
    let position = format!("/{}/0", session.topic);
    eventually(DEADLINE, "the position is at the end", async || {
        let reported = client.position(id).await.expect(200);
        reported["offsets"].pointer(&position).cloned() == Some(json!(10))
    })
    .await;
    let next = [TestRecord::value("next").partition(0)];
    session.kafka.produce(&session.topic, next).await.unwrap();
    let polled = client.consume(id, json!({"timeout_ms": 20_000})).await;
    assert_eq!(partition_offsets(polled.expect(200).records()), [(0, 10)]);
    member.delete().await;
    session.delete().await;
}

#[tokio::test]
async fn unknown_topics_and_partitions_are_listed_and_nothing_changes() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let topic = &session.topic;
    let before = client.assignment(id).await.expect(200);
    let members = session.kafka.group(&session.group).await.unwrap();
    let unknown = unique("nowhere");

    let body = json!({"topics": {topic: [0], &unknown: [0]}});
    let problem = client.assign(id, body).await;
    let problem = problem.expect_problem(404, "topic_not_found");
    assert_eq!(problem["topics"], json!([unknown]));
    let body = json!({"topics": {topic: [0, 4, 9]}});
    let problem = client.assign(id, body).await;
    let problem = problem.expect_problem(404, "partition_not_found");
    assert_eq!(problem["partitions"], json!({topic: [4, 9]}));

    let after = client.assignment(id).await.expect(200);
    assert_eq!(after.json, before.json);
    assert_eq!(client.describe(id).await.expect(200)["mode"], "subscribed");
    assert_eq!(session.kafka.group(&session.group).await.unwrap(), members);
    let polled = client.consume(id, json!({})).await.expect(200);
    assert!(!polled.records().is_empty());
    session.delete().await;
}

#[tokio::test]
async fn an_assignment_of_nothing_is_refused() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let topic = &session.topic;
    for body in [
        json!({"topics": {}}),
        json!({"topics": {topic: []}}),
        json!({}),
        json!({"topics": {topic: [0, -1]}}),
    ] {
        let refused = client.assign(id, &body).await;
        let problem = refused.expect_problem(422, "invalid_field");
        let field = problem["errors"][0]["field"].as_str().unwrap();
        assert!(field.starts_with("topics"), "{body}: {}", problem.json);
    }
    assert_eq!(client.describe(id).await.expect(200)["mode"], "subscribed");
    session.delete().await;
}

#[tokio::test]
async fn a_later_assignment_replaces_the_one_before_under_another_generation() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let subscribed = client.assignment(id).await.expect(200);
    let mut generations = vec![subscribed["generation"].as_i64().unwrap()];
    for (index, partitions) in [[0, 1], [1, 2], [1, 2]].into_iter().enumerate() {
        let response = session.assign(&partitions).await;
        let expected = json!({&session.topic: partitions});
        assert_eq!(response["assignment"], expected, "{index}");
        generations.push(response["generation"].as_i64().unwrap());
        let shown = client.assignment(id).await.expect(200);
        assert_eq!(shown.json, response.json);
    }
    let mut distinct = generations.clone();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct, generations, "the generations increase");

    let mut reader = CursorReader::attach(client, id);
    eventually(DEADLINE, "both partitions are read", async || {
        let polled = reader.poll(500).await;
        assert_eq!(polled["generation"].as_i64().as_ref(), generations.last());
        reader.records().len() == 20
    })
    .await;
    let foreign = reader
        .records()
        .iter()
        .find(|seen| ![1, 2].contains(&seen.partition));
    assert_eq!(foreign, None);
    let described = client.describe(id).await.expect(200);
    assert_eq!(described["mode"], "assigned");
    assert_eq!(
        described["generation"].as_i64().as_ref(),
        generations.last()
    );
    session.delete().await;
}

#[tokio::test]
async fn a_cursor_of_before_the_assignment_no_longer_counts() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let mut cursors = Vec::new();
    for _ in 0..3 {
        let polled = client
            .consume(id, json!({"max_records": 40}))
            .await
            .expect(200);
        assert!(!polled.records().is_empty());
        cursors.push(polled.str_field("cursor").to_owned());
        session.assign(&[0]).await;
    }
    for cursor in cursors {
        let body = json!({"after": cursor, "max_records": 1});
        let polled = client.consume(id, body).await.expect(200);
        assert_eq!(polled.records()[0]["offset"], json!(0), "{}", polled.json);
        let committed = client.commit(id, json!({"cursor": cursor})).await;
        assert_eq!(committed.expect(200)["offsets"], json!({}));
    }
    session.delete().await;
}

#[tokio::test]
async fn a_manual_session_can_read_a_topic_that_it_never_subscribed_to() {
    let session = AssignmentSession::start("earliest").await;
    let client = &session.client;
    let id = &session.id;
    let other = unique("other");
    session.kafka.create_topic(&other, 2).await.unwrap();
    let hello = TestRecord::value("hello").partition(1);
    session.kafka.produce(&other, [hello]).await.unwrap();
    let body = json!({"topics": {&other: [1]}});
    client.assign(id, body).await.expect(200);
    let polled = client.consume(id, json!({})).await.expect(200);
    assert_eq!(polled.records().len(), 1, "{}", polled.json);
    assert_eq!(polled.records()[0]["value"], "hello");
    let missing = client.seek(
        id,
        json!({"topic": session.topic, "partition": 0, "offset": 0}),
    );
    missing.await.expect_problem(409, "partition_not_assigned");
    session.delete().await;
}

/// The start positions are stored in the registry. To commit them, the session would first have to
/// leave the group.
#[tokio::test]
async fn partitions_that_are_read_from_their_end_are_assigned_within_a_moment() {
    let session = AssignmentSession::start("latest").await;
    let other = unique("events");
    session.kafka.create_topic(&other, 1).await.unwrap();
    session.kafka.fill(&other, 5, 0).await.unwrap();
    let path = format!("/api/consumers/{}/assignment", session.id);
    let assign = session.client.request(Method::PUT, &path);
    let assign = assign.header("x-request-timeout-ms", 4_000);
    let assign = assign.json(&json!({"topics": {&other: [0]}}));
    session.client.send(assign).await.expect(200);
    session.kafka.fill(&other, 1, 0).await.unwrap();
    let body = json!({"timeout_ms": 20_000});
    let polled = session.client.consume(&session.id, body).await.expect(200);
    assert_eq!(partition_offsets(polled.records()), [(0, 5)]);
}

#[tokio::test]
async fn a_commit_of_assigned_partitions_replaces_what_somebody_else_has_just_committed() {
    let subscribed = TestTopic::create(1).await;
    let topic = TestTopic::create(2).await;
    topic.write(0, 1).await;
    topic.write(1, 2).await;
    let session = subscribed.subscribe(json!({})).await;
    let assignment = json!({"topics": {topic.name(): [0, 1]}});
    let client = topic.client();
    client.assign(session.id(), assignment).await.expect(200);
    session.read(3).await;
    session.commit(json!({})).await.expect(200);

    let kafka = topic.kafka();
    let replaced = kafka.commit(session.group(), topic.name(), [(1, 1)]);
    replaced.await.unwrap();
    session.commit(json!({})).await.expect(200);

    let committed = kafka.committed(session.group(), topic.name()).await;
    assert_eq!(committed.unwrap(), [(0, 1), (1, 2)].into());
}

#[tokio::test]
async fn auto_commit_stores_every_assigned_position_at_the_start_and_at_the_end() {
    let subscribed = TestTopic::create(1).await;
    let topic = TestTopic::create(2).await;
    topic.write(0, 4).await;
    let options = json!({"auto_offset_reset": "latest", "auto_commit": true, "auto_commit_interval_ms": 60_000});
    let session = subscribed.subscribe(options).await;
    let assignment = json!({"topics": {topic.name(): [0, 1]}});
    let client = topic.client();
    client.assign(session.id(), assignment).await.expect(200);
    let kafka = topic.kafka();
    let committed = async || {
        kafka
            .committed(session.group(), topic.name())
            .await
            .unwrap()
    };
    let starts = [(0, 4), (1, 0)].into();
    eventually(DEADLINE / 3, "the starts are committed", async || {
        committed().await == starts
    })
    .await;

    // To Sluice, this is the same as their expiry.
    kafka.delete_group(session.group()).await.unwrap();
    topic.write(0, 3).await;
    session.delete().await;
    assert_eq!(committed().await, starts);
}
