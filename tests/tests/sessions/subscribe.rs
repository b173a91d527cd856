//! Tests subscribes: the new session, and that a failed subscribe leaves nothing behind.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use sluice_tests::kafka::MemberDescription;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{
    SeededRng, TestKafka, TestNode, TestTopic, eventually, partition_offsets, unique,
};
use tokio::time::sleep;
use uuid::Uuid;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const SUBSCRIBE: &str = "/api/consumers/subscribe";

async fn members(group: &str) -> Vec<MemberDescription> {
    let members = TestKafka::shared().await.members(group).await;
    members.expect("Kafka responds")
}

/// Returns the ids of a group's sessions, as the admin port lists them.
async fn sessions(group: &str) -> Vec<String> {
    let admin = TestNode::shared().await.admin();
    let listed = admin
        .list_sessions(&[("group_id", group)])
        .await
        .expect(200);
    let consumers = listed["consumers"].as_array().expect("there is a list");
    let id = |consumer: &Value| consumer["consumer_id"].as_str().map(str::to_owned);
    consumers.iter().filter_map(id).collect()
}

#[tokio::test]
async fn the_response_has_the_partitions_that_kafka_gave() {
    let orders = TestTopic::create(3).await;
    let events = TestTopic::create(2).await;
    let session = orders
        .subscribe(json!({"topics": [orders.name(), events.name()]}))
        .await;
    let response = &session.subscribe_response;
    let assignment = json!({orders.name(): [0, 1, 2], events.name(): [0, 1]});
    assert_eq!(response["assignment"], assignment);
    assert_eq!(response["topics"], json!([orders.name(), events.name()]));
    assert!(
        response["generation"].as_i64() >= Some(1),
        "{}",
        response.text
    );

    // The member exists before the first poll.
    let members = members(session.group()).await;
    assert_eq!(members.len(), 1, "{members:?}");
    assert_eq!(members[0].client_id, "sluice");
    let held = json!(members[0].assignment);
    assert_eq!(held, assignment);
}

#[tokio::test]
async fn the_same_specification_finds_the_running_session() {
    let orders = TestTopic::create(1).await;
    let events = TestTopic::create(1).await;
    let id = unique("consumer");
    let topics = [orders.name(), events.name()];
    let first = orders
        .subscribe(json!({"consumer_id": id, "topics": topics}))
        .await;
    let group = first.group();

    // The order of the topics does not matter, nor whether a default is given explicitly.
    let again = json!({
        "consumer_id": id, "group_id": group, "topics": [topics[1], topics[0]],
        "auto_commit": false, "session_timeout_ms": 30_000, "key_format": "string",
    });
    let second = orders.subscribe(again).await;
    for member in ["consumer_id", "assignment", "generation"] {
        assert_eq!(
            second.subscribe_response[member],
            first.subscribe_response[member]
        );
    }
    assert_eq!(sessions(group).await, [id]);
    assert_eq!(members(group).await.len(), 1);
}

#[tokio::test]
async fn a_restart_with_other_settings_gets_its_session_with_the_new_ones() {
    let topic = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    let client = topic.client();
    topic.write(0, 3).await;
    let id = unique("consumer");
    let session = topic.subscribe(json!({"consumer_id": id})).await;
    let mut body = topic.subscribe_body(&json!({"consumer_id": id, "group_id": session.group()}));
    for (name, value) in [
        ("topics", json!([topic.name(), other.name()])),
        ("session_timeout_ms", json!(60_000)),
        ("key_format", json!("binary")),
        ("assignment_strategy", json!("range")),
        ("topics", json!([topic.name()])),
    ] {
        // The program stops before it commits.
        let read = session.read(3).await;
        assert_eq!(partition_offsets(&read), [(0, 0), (0, 1), (0, 2)], "{name}");
        body[name] = value.clone();
        let subscribed = client.subscribe(&body).await.expect(200);
        let assigned = subscribed["assignment"].as_object().unwrap().len();
        assert_eq!(assigned, body["topics"].as_array().unwrap().len(), "{name}");
        let described = client.describe(&id).await.expect(200);
        match name {
            "topics" => assert_eq!(described["topics"], value),
            option => assert_eq!(described["options"][option], value),
        }
    }
    let members = topic.kafka().members(session.group()).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
}

#[tokio::test]
async fn omitted_fields_have_the_documented_defaults() {
    let topic = TestTopic::create(1).await;
    let body = json!({"group_id": unique("group"), "topics": [topic.name()]});
    let subscribed = topic.client().subscribe(body).await.expect(200);
    let id = subscribed.str_field("consumer_id");
    let described = topic.client().describe(id).await.expect(200);
    let defaults = json!({
        "auto_offset_reset": "latest", "session_timeout_ms": 30_000, "auto_commit": false,
        "auto_commit_interval_ms": 5_000, "isolation_level": "read_committed",
        "key_format": "string", "value_format": "string",
        "protobuf_names": "json", "protobuf_defaults": false,
        "assignment_strategy": "cooperative-sticky", "client_id": "sluice",
    });
    assert_eq!(described["options"], defaults);
    assert_eq!(described["mode"], "subscribed");
    assert_eq!(described["state"], "running");
}

#[tokio::test]
async fn an_id_is_generated_if_none_is_given() {
    let topic = TestTopic::create(2).await;
    let group = unique("group");
    let first = topic.subscribe(json!({"group_id": group})).await;
    let second = topic.subscribe(json!({"group_id": group})).await;
    for session in [&first, &second] {
        let id = Uuid::parse_str(session.id());
        assert!(id.is_ok_and(|id| id.get_version_num() == 4));
    }
    assert_ne!(first.id(), second.id());
}

#[tokio::test]
async fn missing_topics_are_listed_and_nothing_is_left_behind() {
    let topic = TestTopic::create(1).await;
    let group = unique("group");
    let id = unique("consumer");
    // For few topics, the node requests the metadata of each one. For many topics, it requests the
    // metadata of all.
    for count in [2, 50] {
        let missing: Vec<String> = (0..count).map(|_| unique("missing")).collect();
        let mut topics = missing.clone();
        topics.insert(1, topic.name().to_owned());
        let body = json!({"group_id": group, "topics": topics, "consumer_id": id});
        let refused = topic.client().subscribe(body).await;
        let problem = refused.expect_problem(404, "topic_not_found");
        assert_eq!(problem["topics"], json!(missing));
    }

    let client = topic.client();
    client
        .describe(&id)
        .await
        .expect_problem(404, "consumer_not_found");
    assert_eq!(sessions(&group).await, Vec::<String>::new());
    let known = TestKafka::shared().await.group(&group).await.unwrap();
    assert_eq!(known, None);
}

#[tokio::test]
async fn a_topic_that_is_deleted_takes_no_other_with_it() {
    let refresh = "SLUICE_KAFKA__CONSUMER__TOPIC_METADATA_REFRESH_INTERVAL_MS";
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env(refresh, 1_000).start().await;
    let orders = TestTopic::create_for_node(&node, 1, &[]).await;
    let events = TestTopic::create_for_node(&node, 1, &[]).await;
    let session = orders
        .subscribe(json!({"topics": [orders.name(), events.name()]}))
        .await;
    let both = json!({orders.name(): [0], events.name(): [0]});
    assert_eq!(session.subscribe_response["assignment"], both);

    orders.kafka().delete_topic(events.name()).await.unwrap();
    let rest = eventually(DEADLINE, "the session has given up the topic", async || {
        let reported = orders.client().assignment(session.id()).await.expect(200);
        let held = reported["assignment"].clone();
        (held != both).then_some(held)
    })
    .await;
    assert_eq!(rest, json!({orders.name(): [0]}));
    orders.write(0, 1).await;
    assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
}

#[tokio::test]
async fn reset_none_with_nothing_committed_leaves_nothing_behind() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 5).await;
    let group = unique("group");
    let id = unique("consumer");
    let none = json!({"group_id": group, "consumer_id": id, "auto_offset_reset": "none"});
    let subscribe = async || topic.client().subscribe(topic.subscribe_body(&none)).await;
    let problem = subscribe().await.expect_problem(422, "no_committed_offset");
    assert_eq!(problem["partitions"], json!({topic.name(): [0, 1]}));
    // This must be so at once, and not only after the member's timeout.
    assert_eq!(members(&group).await, []);
    let gone = topic.client().describe(&id).await;
    gone.expect_problem(404, "consumer_not_found");

    let commit = |offsets: Vec<_>| topic.kafka().commit(&group, topic.name(), offsets);
    commit(vec![(0, 3)]).await.unwrap();
    let problem = subscribe().await.expect_problem(422, "no_committed_offset");
    assert_eq!(problem["partitions"], json!({topic.name(): [1]}));
    assert_eq!(members(&group).await, []);

    commit(vec![(1, 0)]).await.unwrap();
    let session = topic.subscribe(none).await;
    assert_eq!(partition_offsets(&session.read(2).await), [(0, 3), (0, 4)]);
}

#[tokio::test]
async fn subscribes_at_once_with_one_id_give_one_session() {
    let topic = TestTopic::create(4).await;
    let body = topic.subscribe_body(&json!({"consumer_id": unique("consumer")}));
    let subscribes = (0..12).map(|_| topic.client().subscribe(&body));
    let responses = join_all(subscribes).await;
    for response in responses {
        let response = response.expect(200);
        assert_eq!(response["consumer_id"], body["consumer_id"]);
        assert_eq!(response["assignment"], json!({topic.name(): [0, 1, 2, 3]}));
    }
    let group = body["group_id"].as_str().expect("it is a string");
    assert_eq!(json!(sessions(group).await), json!([body["consumer_id"]]));
    assert_eq!(members(group).await.len(), 1);
}

#[tokio::test]
async fn a_member_beyond_the_partitions_gets_none() {
    let topic = TestTopic::create(1).await;
    let first = topic.subscribe(json!({})).await;
    let second = topic.subscribe(json!({"group_id": first.group()})).await;
    assert_eq!(second.subscribe_response["assignment"], json!({}));
    assert_eq!(members(first.group()).await.len(), 2);
    let polled = second.poll(json!({"timeout_ms": 0})).await;
    assert_eq!(polled.records(), [] as [Value; 0]);
}

#[tokio::test]
async fn a_client_that_disconnects_during_a_subscribe_leaves_nothing_behind() {
    let topic = TestTopic::create(1).await;
    let group = unique("group");
    let short = json!({"group_id": group, "session_timeout_ms": 1_000});
    let body = topic.subscribe_body(&short);
    let mut rng = SeededRng::from_env();
    for attempt in 0..20 {
        let mut connection = RawConnection::open(topic.client()).await;
        connection.post(SUBSCRIBE, &body).await;
        // The client disconnects at any moment between the request and the response.
        sleep(Duration::from_millis(rng.below(80))).await;
        if attempt % 2 == 0 {
            connection.close();
        } else {
            connection.reset();
        }
    }
    eventually(DEADLINE, "no session and no member is left", async || {
        let sessions = sessions(&group).await;
        let members = members(&group).await;
        (sessions.is_empty() && members.is_empty())
            .then_some(())
            .ok_or((sessions, members))
    })
    .await;
    // A client that stays connected can subscribe.
    let session = topic.subscribe(short).await;
    assert_eq!(
        session.subscribe_response["assignment"],
        json!({topic.name(): [0]})
    );
}

#[tokio::test]
async fn a_client_that_left_finds_its_session_by_its_id() {
    let topic = TestTopic::create(3).await;
    let mut rng = SeededRng::from_env();
    for _ in 0..10 {
        let id = unique("consumer");
        let body = topic.subscribe_body(&json!({"consumer_id": id}));
        let mut connection = RawConnection::open(topic.client()).await;
        connection.post(SUBSCRIBE, &body).await;
        sleep(Duration::from_millis(rng.below(80))).await;
        connection.reset();
        let session = topic.subscribe(body.clone()).await;
        assert_eq!(
            session.subscribe_response["assignment"],
            json!({topic.name(): [0, 1, 2]})
        );
        let members = members(session.group()).await;
        let held: BTreeSet<i32> = members[0].assignment[topic.name()].clone();
        assert_eq!((members.len(), held), (1, BTreeSet::from([0, 1, 2])));
        session.delete().await;
    }
}
