//! Tests a session that panics, and other sessions on the same node. The node runs in the
//! test's own process, because only there a test can cause a panic.

use std::time::Duration;

use serde_json::json;
use sluice_actors::SessionError;
use sluice_config::{Config, Env, Flags};
use sluice_node::app::{App, Options, RunningNode};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    ApiClient, ApiResult, CursorReader, NativeMember, TestKafka, eventually, reader, unique,
};
use sluice_types::ConsumerId;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// A node in this process, and the names for one test.
struct PanicTestNode {
    kafka: &'static TestKafka,
    node: RunningNode,
    client: ApiClient,
    topic: String,
    group: String,
}

impl PanicTestNode {
    async fn start(partitions: i32) -> Self {
        let kafka = TestKafka::shared().await;
        let topic = unique("orders");
        kafka.create_topic(&topic, partitions).await.unwrap();
        let env: Env = [
            ("SLUICE_HTTP__BIND", "127.0.0.1:0"),
            ("SLUICE_ADMIN__BIND", "127.0.0.1:0"),
            ("SLUICE_KAFKA__BOOTSTRAP_SERVERS", kafka.bootstrap()),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        let config = Config::parse("", &env, &Flags::default()).expect("the settings are valid");
        let node = App::start(config, Options::default()).await.unwrap();
        let address = node.http[0];
        Self {
            kafka,
            node,
            client: ApiClient::new(format!("http://{address}")),
            topic,
            group: unique("group"),
        }
    }

    /// Subscribes a session of `group` and returns its id.
    async fn subscribe(&self, group: &str) -> String {
        let spec = json!({
            "group_id": group,
            "topics": [self.topic],
            "auto_offset_reset": "earliest",
        });
        let response = self.client.subscribe(spec).await.expect(200);
        response.str_field("consumer_id").to_owned()
    }

    /// Makes the session panic. If the session is still being reopened, this waits for it first.
    /// Returns when no request can reach the failed session any more.
    async fn make_session_panic(&self, id: &str) {
        let id: ConsumerId = id.parse().unwrap();
        let running = || self.node.state.sessions.get(&id);
        let session = eventually(DEADLINE, "the session runs", async || running()).await;
        let reported = session.panic_for_tests().await;
        assert_eq!(reported, Err(SessionError::SessionFailed));
        eventually(DEADLINE, "the failed session has ended", async || {
            running().is_none_or(|now| now.claim() != session.claim())
        })
        .await;
    }

    /// Starts a poll, and returns when it waits at the node.
    async fn start_long_poll(&self, id: &str) -> JoinHandle<ApiResult> {
        // Only a waiting poll keeps the idle time at zero.
        let idle = async || self.client.describe(id).await.expect(200)["idle_ms"].clone();
        eventually(DEADLINE, "the session is idle", async || idle().await != 0).await;
        let client = self.client.clone();
        let id = id.to_owned();
        let body = json!({"timeout_ms": 120_000});
        let poll = tokio::spawn(async move { client.consume(&id, body).await });
        eventually(DEADLINE, "the poll waits", async || idle().await == 0).await;
        poll
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_fails_the_sessions_own_poll_and_nobody_elses() {
    let fixture = PanicTestNode::start(1).await;
    let failing = fixture.subscribe(&fixture.group).await;
    // There are more sessions than threads, so some of them share a thread with the session that
    // panics.
    let mut neighbours = Vec::new();
    for _ in 0..8 {
        let id = fixture.subscribe(&unique("group")).await;
        neighbours.push(fixture.start_long_poll(&id).await);
    }
    let poll = fixture.start_long_poll(&failing).await;
    fixture.make_session_panic(&failing).await;
    let polled = timeout(DEADLINE, poll).await.expect("the poll has ended");
    polled.unwrap().expect_problem(500, "session_failed");

    assert!(neighbours.iter().all(|poll| !poll.is_finished()));
    let record = TestRecord::value("for all");
    fixture
        .kafka
        .produce(&fixture.topic, [record])
        .await
        .unwrap();
    for poll in neighbours {
        let polled = timeout(DEADLINE, poll).await.expect("the poll has ended");
        let polled = polled.unwrap().expect(200);
        assert_eq!(polled.records()[0]["value"], "for all");
    }
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_comes_back_by_itself_from_panic_after_panic() {
    let fixture = PanicTestNode::start(2).await;
    let client = &fixture.client;
    let topic = &fixture.topic;
    let id = fixture.subscribe(&fixture.group).await;
    let first = client.describe(&id).await.expect(200);
    let members = fixture.kafka.group(&fixture.group).await.unwrap().unwrap();
    let mut reader = CursorReader::attach(client, &id);
    let mut epochs = Vec::new();
    for round in 0..4 {
        fixture.kafka.fill(topic, 10, 0).await.unwrap();
        let ends = fixture.kafka.end_offsets(topic).await.unwrap();
        eventually(DEADLINE, "all records are read", async || {
            reader.poll(500).await;
            reader::missing_records(&ends, reader.records()).is_empty()
        })
        .await;
        reader.commit().await;
        fixture.make_session_panic(&id).await;

        // This request waits until the session is open again.
        let position = client.position(&id).await.expect(200);
        let offset = 5 * (round + 1);
        assert_eq!(
            position["offsets"],
            json!({topic: {"0": offset, "1": offset}})
        );
        assert_eq!(position["generation"], first["generation"]);
        let described = client.describe(&id).await.expect(200);
        assert_eq!(described["assignment"], first["assignment"]);
        assert_eq!(described["state"], "running");
        epochs.push(described["epoch"].as_i64().unwrap());
    }
    assert!(epochs.is_sorted_by(|a, b| a < b), "{epochs:?}");
    // The cursors from before each panic were valid, so no record came twice.
    assert_eq!(reader.records().len(), 40);
    // In the group, only the id of the member has changed.
    let after = fixture.kafka.group(&fixture.group).await.unwrap().unwrap();
    assert_eq!((&*after.state, after.members.len()), ("Stable", 1));
    assert_eq!(after.members[0].assignment, members.members[0].assignment);
    client.delete(&id).await.expect(204);
    fixture.node.shutdown().await;
}

/// In a group with the new protocol (KIP-848), a session comes back as in a classic group. It has
/// the same partitions at the same generation, and the other members notice nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_panics_keeps_its_member_in_a_kip_848_group() {
    let fixture = PanicTestNode::start(4).await;
    let client = &fixture.client;
    let kafka = fixture.kafka;
    let topic = &fixture.topic;
    let id = fixture.subscribe(&fixture.group).await;
    let alone = client.assignment(&id).await.expect(200);
    let native = NativeMember::join_with_consumer_protocol(kafka, &fixture.group, topic);
    let held = eventually(DEADLINE, "both have two partitions", async || {
        let now = client.assignment(&id).await.expect(200);
        let held = reader::assigned_partitions(&now, topic);
        // The session gives up partitions before it joins the next generation.
        let has_joined = now["generation"] != alone["generation"];
        let fair = has_joined && held.len() == 2 && native.assigned_partitions().len() == 2;
        if fair { Ok(held) } else { Err(held) }
    })
    .await;
    let before = client.assignment(&id).await.expect(200);
    let natives = native.assigned_partitions();
    let mut reader = CursorReader::attach(client, &id);
    for round in 1..4 {
        kafka.fill(topic, 8, 0).await.unwrap();
        eventually(DEADLINE, "all records are read", async || {
            reader.poll(500).await;
            reader.records().len() == 4 * round
        })
        .await;
        reader.commit().await;
        fixture.make_session_panic(&id).await;
        let position = client.position(&id).await.expect(200);
        for partition in &held {
            let of = &position["offsets"][topic][partition.to_string()];
            assert_eq!(*of, 2 * round, "{position:?}");
        }
        let after = client.assignment(&id).await.expect(200);
        assert_eq!(after.json, before.json);
        assert_eq!(native.assigned_partitions(), natives);
    }
    client.delete(&id).await.expect(204);
    eventually(
        DEADLINE,
        "the native member has all partitions",
        async || native.assigned_partitions().len() == 4,
    )
    .await;
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_response_that_was_not_committed_come_again_after_a_panic() {
    let fixture = PanicTestNode::start(1).await;
    let client = &fixture.client;
    fixture.kafka.fill(&fixture.topic, 10, 0).await.unwrap();
    let id = fixture.subscribe(&fixture.group).await;
    let most = |count| json!({"timeout_ms": 30_000, "max_records": count});
    let first = client.consume(&id, most(4)).await.expect(200);
    client.commit(&id, ()).await.expect(200);
    let second = client.consume(&id, most(3)).await.expect(200);
    fixture.make_session_panic(&id).await;

    // With the cursor, the session continues after the response. Without it, it continues at the
    // commit.
    let mut after = most(1);
    after["after"] = second["cursor"].clone();
    let polled = client.consume(&id, after).await.expect(200);
    assert_eq!(polled.records()[0]["offset"], 7);
    fixture.make_session_panic(&id).await;
    let polled = client.consume(&id, most(1)).await.expect(200);
    assert_eq!(polled.records()[0]["offset"], first.records().len());
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_of_what_a_lost_owner_has_delivered_is_refused() {
    let fixture = PanicTestNode::start(1).await;
    let client = &fixture.client;
    fixture.kafka.fill(&fixture.topic, 1, 0).await.unwrap();
    let id = fixture.subscribe(&fixture.group).await;
    let poll = async || {
        client
            .consume(&id, json!({}))
            .await
            .expect(200)
            .records()
            .len()
    };
    assert_eq!(poll().await, 1);
    fixture.make_session_panic(&id).await;
    let refused = client.commit(&id, ()).await;
    refused.expect_problem(409, "partition_not_assigned");

    assert_eq!(poll().await, 1);
    client.commit(&id, ()).await.expect(200);
    fixture.make_session_panic(&id).await;
    // Nothing is left that the client could have received.
    client.commit(&id, ()).await.expect(200);
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_panics_can_be_deleted_and_leaves_its_group() {
    let fixture = PanicTestNode::start(1).await;
    let id = fixture.subscribe(&fixture.group).await;
    fixture.make_session_panic(&id).await;
    fixture.client.delete(&id).await.expect(204);
    let again = fixture.client.describe(&id).await;
    again.expect_problem(404, "consumer_not_found");
    let not_by_timeout = Duration::from_secs(15);
    eventually(not_by_timeout, "the member has left", async || {
        let members = fixture.kafka.members(&fixture.group).await.unwrap();
        if members.is_empty() {
            Ok(())
        } else {
            Err(members)
        }
    })
    .await;
    fixture.node.shutdown().await;
}
