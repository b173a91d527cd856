//! Tests the repairs of operators: resetting offsets, and single dead letters. `tests/checks/check-console` tests
//! them in the page.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, RewritingProxy, TestRecord};
use sluice_tests::{
    AccessFile, ApiClient, ApiResponse, ApiResult, EventReader, NativeMember, TestCluster,
    TestKafka, TestNode, TestQueue, eventually, unique,
};

use super::{DEADLINE, node, topic};
use crate::failover::wait_for_voters;

/// A new group that reads one topic, as an operator sees it.
struct Group {
    admin: ApiClient,
    id: String,
    topic: String,
}

impl Group {
    /// The topic has one partition with 20 records.
    async fn new() -> Self {
        Self {
            admin: node().await.admin(),
            id: unique("g"),
            topic: topic(20).await,
        }
    }

    fn at(&self, offset: i64) -> Value {
        json!({&self.topic: {"0": offset}})
    }

    async fn subscribe(&self, client: &ApiClient, mut options: Value) -> String {
        options["group_id"] = json!(self.id);
        options["topics"] = json!([self.topic]);
        options["auto_offset_reset"] = json!("earliest");
        options["session_timeout_ms"] = json!(600_000);
        let subscribed = client.subscribe(options).await.expect(200);
        subscribed.str_field("consumer_id").to_owned()
    }

    async fn preview(&self, query: &str) -> ApiResult {
        let path = format!(
            "/api/groups/{}/reset-offsets?topic={}&{query}",
            self.id, self.topic
        );
        self.admin.call(Method::GET, &path, ()).await
    }

    async fn reset(&self, body: Value) -> ApiResult {
        let path = format!("/api/groups/{}/reset-offsets", self.id);
        self.admin.call(Method::POST, &path, body).await
    }

    /// Resets the first partition, and returns its result.
    async fn reset_to(&self, from: Option<i64>, to: i64) -> Value {
        let body = json!({"offsets": self.at(to), "from": from.map(|it| self.at(it))});
        let response = self.reset(body).await.expect(200);
        let result = response["partitions"][0]["result"].clone();
        assert_eq!(response["complete"], result == "reset", "{}", response.text);
        result
    }

    async fn committed(&self) -> Vec<i64> {
        let committed = TestKafka::shared().await.committed(&self.id, &self.topic);
        committed.await.unwrap().into_values().collect()
    }
}

/// Polls until a response has records. Returns the offset of the first one, and the response.
async fn poll(client: &ApiClient, id: &str, body: Value) -> (i64, ApiResponse) {
    eventually(DEADLINE, "there are records", async || {
        let polled = client.consume(id, &body).await.expect(200);
        let first = polled.records().first()?["offset"].as_i64();
        first.map(|offset| (offset, polled))
    })
    .await
}

/// Returns `[from, to, skipped, repeated]` of each partition.
fn counts(response: &ApiResponse) -> Value {
    let partitions = response["partitions"].as_array().unwrap().iter();
    let counts = partitions.map(|it| json!([it["from"], it["to"], it["skipped"], it["repeated"]]));
    counts.collect()
}

#[tokio::test]
async fn a_record_is_skipped_once_and_no_earlier_commit_brings_it_back() {
    let group = Group::new().await;
    let client = node().await.client();
    let id = group.subscribe(&client, json!({})).await;
    let (_, old) = poll(&client, &id, json!({})).await;
    let commit = async |offset| {
        let body = json!({"offsets": group.at(offset)});
        client.commit(&id, body).await
    };
    commit(7).await.expect(200);
    let preview = group.preview("partition=0&offset=8").await.expect(200);
    assert_eq!(counts(&preview), json!([[7, 8, 1, 0]]));
    assert_eq!(group.committed().await, [7]);

    assert_eq!(group.reset_to(Some(7), 8).await, "reset");
    assert_eq!(group.reset_to(Some(7), 8).await, "outdated");
    for stale in [7, 15] {
        let refused = commit(stale).await;
        refused.expect_problem(409, "partition_not_assigned");
    }
    for body in [json!({"cursor": old["cursor"]}), json!({})] {
        client.commit(&id, body).await.expect(200);
    }
    let body = json!({"after": old["cursor"], "commit": true});
    let (first, new) = poll(&client, &id, body).await;
    assert_eq!(first, 8);
    let body = json!({"cursor": new["cursor"], "up_to": group.at(7)});
    client.commit(&id, body).await.expect(200);
    assert_eq!(group.committed().await, [8]);

    // The client goes on, and a copy of the skip arrives late.
    commit(9).await.expect(200);
    commit(7).await.expect(409);
    assert_eq!(group.reset_to(Some(7), 8).await, "outdated");
    assert_eq!(group.committed().await, [9]);

    // After a seek of its own, the client commits what it wants.
    let own = json!({"offsets": group.at(12)});
    client.seek(&id, own).await.expect(200);
    commit(3).await.expect(200);
}

#[tokio::test]
async fn a_reset_creates_a_group_only_on_request() {
    let group = Group::new().await;
    let mut body = json!({"offsets": group.at(5)});
    for refused in [
        group.preview("to=latest").await,
        group.reset(body.clone()).await,
    ] {
        refused.expect_problem(404, "group_not_found");
    }
    assert!(group.committed().await.is_empty());
    body["create"] = json!(true);
    group.reset(body).await.expect(200);
    assert_eq!(group.reset_to(Some(5), 6).await, "reset");
    let mistyped = json!({"offsets": {topic(1).await: {"0": 0}}});
    let refused = group.reset(mistyped).await;
    refused.expect_problem(404, "group_not_found");
}

#[tokio::test]
async fn a_rewind_is_not_undone_by_auto_commit() {
    let group = Group::new().await;
    let client = node().await.client();
    let options = json!({"auto_commit": true, "auto_commit_interval_ms": 60_000});
    let id = group.subscribe(&client, options).await;
    let (_, first) = poll(&client, &id, json!({"max_records": 10})).await;
    poll(&client, &id, json!({"after": first["cursor"]})).await;
    assert_eq!(group.reset_to(None, 2).await, "reset");
    // This makes the last automatic commit.
    client.delete(&id).await.expect(204);
    assert_eq!(group.committed().await, [2]);
}

#[tokio::test]
async fn a_manually_assigned_session_is_reset_unless_it_shares_its_partition() {
    let group = Group::new().await;
    let client = node().await.client();
    let assign = async || {
        let id = group.subscribe(&client, json!({})).await;
        let assignment = json!({"topics": {&group.topic: [0]}});
        client.assign(&id, assignment).await.expect(200);
        id
    };
    let id = assign().await;
    let other = assign().await;
    poll(&client, &id, json!({})).await;
    let refused = group.reset(json!({"offsets": group.at(3)})).await;
    let refused = refused.expect_problem(409, "group_has_members");
    assert!(refused.text.contains(&id), "{}", refused.text);
    assert!(refused.text.contains(&other), "{}", refused.text);

    client.delete(&other).await.expect(204);
    assert_eq!(group.reset_to(Some(0), 3).await, "reset");
    assert_eq!(poll(&client, &id, json!({})).await.0, 3);
    assert_eq!(group.committed().await, [3]);
}

#[tokio::test]
async fn a_reset_that_a_late_commit_can_undo_is_not_reported_as_done() {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let window = "SLUICE_ADMIN__LATE_COMMIT_WINDOW";
    let mut group = Group::new().await;

    // A node that stops in order leaves no commit behind. Without a majority at that moment, its end
    // counts as abrupt for the whole window.
    let cluster = eventually(3 * DEADLINE, "a node records its stop", async || {
        let builder = TestCluster::builder(&proxy.bootstrap()).long_leases();
        let cluster = builder.env(window, "2min").start().await;
        cluster.terminate(0);
        assert_eq!(cluster.wait_for_exit(0, DEADLINE).await, Some(0));
        let is_recorded = !cluster.node(0).log_contains("the stop is not recorded");
        is_recorded.then_some(cluster)
    })
    .await;
    cluster.restart(0).await;
    // It has given up its vote, which the majority needs after the kill below.
    wait_for_voters(&cluster, 3).await;
    group.admin = cluster.node(0).admin();
    let create = json!({"offsets": group.at(0), "create": true});
    group.reset(create).await.expect(200);
    assert_eq!(group.reset_to(None, 1).await, "reset");

    let client = cluster.client(0);
    group.id = unique("g");
    let id = group.subscribe(&client, json!({})).await;
    let assignment = json!({"topics": {&group.topic: [0]}});
    client.assign(&id, &assignment).await.expect(200);
    let late = proxy.hold_request(ApiKey::OffsetCommit, &group.id);
    late.reset_client();
    let commit = json!({"offsets": group.at(10)});
    client.commit(&id, commit).await.expect(200);
    let other = (cluster.owner(&id).await.unwrap() + 1) % 3;
    group.admin = cluster.node(other).admin();
    assert_eq!(group.reset_to(None, 3).await, "unknown");
    client.delete(&id).await.expect(204);
    assert_eq!(group.reset_to(None, 4).await, "unknown");
    late.deliver().await;
    assert_eq!(group.committed().await, [10]);

    // The commit still awaits its response, and a description keeps the Kafka consumer open.
    group.id = unique("g");
    let id = group.subscribe(&client, json!({})).await;
    client.assign(&id, &assignment).await.expect(200);
    let commit = async |offset| {
        let body = json!({"offsets": group.at(offset)});
        client.commit(&id, body).await
    };
    commit(1).await.expect(200);
    let stalled = proxy.hold_request(ApiKey::OffsetCommit, &group.id);
    let ending = async {
        client.delete(&id).await.expect(204);
        assert_eq!(group.reset_to(None, 4).await, "unknown");
    };
    let _ = tokio::join!(commit(10), async {
        stalled.wait_until_held().await;
        let _ = tokio::join!(client.describe(&id), ending);
    });

    // The lost commit is that of an earlier reset.
    group.id = unique("g");
    let create = json!({"offsets": group.at(0), "create": true});
    group.reset(create).await.expect(200);
    let stalled = proxy.hold_request(ApiKey::OffsetCommit, &group.id);
    let second = Group {
        admin: cluster.node((other + 1) % 3).admin(),
        id: group.id.clone(),
        topic: group.topic.clone(),
    };
    let overtaking = async {
        stalled.wait_until_held().await;
        assert_eq!(second.reset_to(None, 6).await, "unknown");
        stalled.reset_client();
    };
    assert_eq!(tokio::join!(group.reset_to(None, 8), overtaking).0, "reset");
    group.admin = cluster.node((other + 1) % 3).admin();
    assert_eq!(group.reset_to(None, 2).await, "unknown");

    // Only this node knows of that commit.
    cluster.kill(other).await;
    cluster.leader().await;
    assert_eq!(group.reset_to(None, 3).await, "unknown");
    cluster.restart(other).await;
    assert_eq!(group.reset_to(None, 4).await, "unknown");
    let without_volume = TestNode::builder().bootstrap(&proxy.bootstrap());
    let without_volume = without_volume.env(window, "2min").start().await;
    group.admin = without_volume.admin();
    assert_eq!(group.reset_to(None, 5).await, "unknown");
}

#[tokio::test]
async fn a_transaction_for_a_skipped_record_writes_nothing() {
    let group = Group::new().await;
    let client = node().await.client();
    let id = group.subscribe(&client, json!({})).await;
    let output = topic(0).await;
    let transact = async |polled: &ApiResponse| {
        let body = json!({"cursor": polled["cursor"], "records": [{"topic": output, "value": 1}]});
        let path = format!("/api/consumers/{id}/transaction");
        client.call(Method::POST, &path, body).await.expect(200)
    };
    let (_, old) = poll(&client, &id, json!({})).await;
    assert_eq!(group.reset_to(Some(0), 1).await, "reset");
    let late = transact(&old).await;
    assert_eq!(late["outcome"], "superseded");
    assert_eq!(group.committed().await, [1]);
    let (first, next) = poll(&client, &id, json!({"after": late["cursor"]})).await;
    assert_eq!(first, 1);
    assert_eq!(transact(&next).await["outcome"], "written");
}

#[tokio::test]
async fn a_group_is_reset_when_its_native_members_have_left() {
    let group = Group::new().await;
    let kafka = TestKafka::shared().await;
    let native = NativeMember::join(kafka, &group.id, &group.topic, "cooperative-sticky");
    eventually(DEADLINE, "the native member has joined", async || {
        !native.assigned_partitions().is_empty()
    })
    .await;
    let body = json!({"offsets": group.at(5)});
    for refused in [group.preview("offset=5").await, group.reset(body).await] {
        let refused = refused.expect_problem(409, "group_has_members");
        assert!(refused.text.contains(" at 127.0.0.1"), "{}", refused.text);
    }
    let other = json!({"offsets": {topic(0).await: {"0": 0}}});
    let refused = group.reset(other).await.expect(409);
    assert!(refused.text.contains("No member"), "{}", refused.text);

    drop(native);
    assert_eq!(group.reset_to(Some(0), 5).await, "reset");
    assert_eq!(group.reset_to(Some(0), 5).await, "outdated");
    for (to, expected) in [
        ("earliest", [5, 0, 0, 5]),
        ("1000000000000", [5, 0, 0, 5]),
        ("latest", [5, 20, 15, 0]),
    ] {
        let preview = group.preview(&format!("to={to}")).await.expect(200);
        assert_eq!(counts(&preview), json!([expected]));
    }
    for (query, code) in [
        ("offset=1000000000000", "offset_out_of_range"),
        ("to=8", "invalid_field"),
        ("to=latest&offset=8", "invalid_field"),
    ] {
        assert_eq!(group.preview(query).await.code(), Some(code), "{query}");
    }
    for (body, code) in [
        (json!({"offsets": group.at(21)}), "offset_out_of_range"),
        (json!({"offsets": {"none": {"0": 0}}}), "topic_not_found"),
        (
            json!({"offsets": {&group.topic: {"0": 1, "1": 0}}}),
            "partition_not_found",
        ),
        (
            json!({"offsets": group.at(1), "from": {"other": {"0": 5}}}),
            "invalid_field",
        ),
    ] {
        assert_eq!(group.reset(body).await.code(), Some(code));
    }
    assert_eq!(group.committed().await, [5]);
}

#[tokio::test]
async fn a_reset_reaches_sessions_on_any_node_and_outlives_their_owner() {
    let rules = "[role.app]\nread = ['*']\ngroups = ['*']\n\
                 [role.operator]\nadmin = 'write'\nread = ['*']\ngroups = ['*']";
    let access = AccessFile::create(&["app", "operator"], rules).unwrap();
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).access(&access);
    let cluster = cluster.env("SLUICE_AUDIT__FILE", "audit.log").start().await;
    let app = |number| access.client("app", &cluster.client(number));
    let admin = |number| access.client("operator", &cluster.node(number).admin());
    let mut group = Group {
        admin: admin(0),
        id: unique("g"),
        topic: unique("orders"),
    };
    // Each partition has one record a second, from 2023-11-14T22:13:20Z on.
    let settings = [("retention.ms", "-1")];
    let creating = kafka.create_topic_with(&group.topic, 2, &settings);
    creating.await.unwrap();
    let records = (0..20).map(|n| {
        let record = TestRecord::value("x").partition(n % 2);
        record.timestamp(1_700_000_000_000 + i64::from(n / 2) * 1_000)
    });
    kafka.produce(&group.topic, records).await.unwrap();
    let commits = kafka.commit(&group.id, &group.topic, [(0, 9), (1, 1)]);
    commits.await.unwrap();
    let ids = [
        group.subscribe(&app(0), json!({})).await,
        group.subscribe(&app(0), json!({})).await,
    ];
    let (id, owner) = eventually(DEADLINE, "each session has a partition", async || {
        let mut holders = [None, None];
        for id in &ids {
            let described = app(0).describe(id).await.response();
            let held = &described["assignment"][&group.topic];
            let partition = held[0].as_u64().filter(|_| held[1].is_null())?;
            let owner = cluster.node_number(described.str_field("owner"));
            holders[partition as usize] = owner.map(|owner| (id, owner));
        }
        holders[1].and(holders[0])
    })
    .await;
    let entry = (owner + 1) % 3;
    let third = (owner + 2) % 3;
    group.admin = admin(entry);

    let preview = group.preview("to=2023-11-14T22:13:24Z").await.expect(200);
    assert_eq!(counts(&preview), json!([[9, 4, 0, 5], [1, 4, 3, 0]]));
    let body = json!({"offsets": {&group.topic: {"0": 4, "1": 4}}});
    let response = group.reset(body).await.expect(200);
    assert_eq!(response["complete"], true, "{}", response.text);
    assert_eq!(group.committed().await, [4, 4]);
    let line = eventually(DEADLINE, "the reset is in the audit log", async || {
        let log = fs::read_to_string(cluster.node(entry).folder().join("audit.log")).ok()?;
        let line = log.lines().find(|line| line.contains("reset_offsets"))?;
        serde_json::from_str::<Value>(line).ok()
    })
    .await;
    assert_eq!(line["resets"], response["partitions"]);
    assert_eq!(line["principal"], "operator");

    // The owner never responds to the skip. Whatever a response says is true, and the next one
    // completes it.
    cluster.freeze(owner);
    let skip = json!({"offsets": group.at(5), "from": group.at(4)});
    eventually(DEADLINE, "the record is skipped", async || {
        let response = group.reset(skip.clone()).await.response();
        let result = response["partitions"][0]["result"].as_str();
        matches!(result, Some("reset" | "outdated"))
    })
    .await;
    cluster.kill(owner).await;
    assert_eq!(group.committed().await, [5, 4]);

    // The next owner also refuses what the client had received before.
    cluster.restart(owner).await;
    let find_owner = async |client: &ApiClient| {
        eventually(DEADLINE, "the session runs", async || {
            let described = client.describe(id).await.response();
            cluster.node_number(described["owner"].as_str()?)
        })
        .await
    };
    let second = find_owner(&app(third)).await;
    cluster.kill(second).await;
    let client = app((second + 1) % 3);
    let commit = async |client: &ApiClient, offset: i64| {
        let body = json!({"offsets": group.at(offset)});
        eventually(DEADLINE, "the session has an owner", async || {
            let response = client.commit(id, &body).await;
            (response.status() < Some(500)).then_some(response)
        })
        .await
    };
    for stale in [4, 10] {
        let refused = commit(&client, stale).await;
        refused.expect_problem(409, "partition_not_assigned");
    }
    assert_eq!(poll(&client, id, json!({"max_records": 1})).await.0, 5);

    // So does one that starts beyond both the target and the commit that the reset has replaced.
    eventually(DEADLINE, "the commit is accepted", async || {
        commit(&client, 6).await.status() == Some(200)
    })
    .await;
    cluster.restart(second).await;
    let last = find_owner(&client).await;
    cluster.kill(last).await;
    let refused = commit(&app((last + 1) % 3), 10).await;
    refused.expect_problem(409, "partition_not_assigned");
}

#[tokio::test]
async fn a_queue_shows_its_workers_and_the_dead_letters_that_are_left() {
    let node = node().await;
    let topic = topic(4).await;
    let queue = TestQueue::new(&node.client(), &[&topic]);
    let admin = node.admin();
    let get = async |what: &str| {
        let path = format!("{}/{what}", queue.path());
        admin.call(Method::GET, &path, ()).await.expect(200)
    };
    let options = json!({"visibility_ms": 600_000});
    let messages = queue.receive_count(4, options).await;
    queue.ack(&messages[..1]).await;
    queue.finish("reject", &messages[1..], json!({})).await;
    let workers = get("workers").await;
    assert_eq!(workers["workers"][0]["received"], 4);
    assert_eq!(workers["workers"][0]["waiting"], 0);

    let letters = eventually(DEADLINE, "there are three letters", async || {
        let letters = get("dead-letters").await["dead_letters"].clone();
        letters[2].is_object().then_some(letters)
    })
    .await;
    for (action, letter) in [("discard", &letters[0]), ("redrive", &letters[2])] {
        let position = letter["origin"].clone();
        let taken = queue.through(&admin).post(action, position).await;
        taken.expect(200);
    }
    // Newer records of others hide no letter.
    let kafka = TestKafka::shared().await;
    let letter_topic = format!("{}.dead-letters", queue.name());
    let foreign = || TestRecord::value("x").header("sluice-queue", queue.name());
    let records = (0..2_000).map(|_| foreign().partition(0));
    kafka.produce(&letter_topic, records).await.unwrap();
    let mut page = get("dead-letters").await;
    while page["dead_letters"] == json!([]) {
        page = get(&format!("dead-letters?after={}", page.str_field("next"))).await;
    }
    assert_eq!(page["dead_letters"], json!([letters[1]]));
}

#[tokio::test]
async fn a_stream_is_listed_while_it_is_open() {
    let node = node().await;
    let topic = topic(2).await;
    let path = format!("/api/topics/{topic}/stream?from=earliest");
    let stream = EventReader::open(node.client().request(Method::GET, &path)).await;
    let list = async || {
        let path = format!("/api/streams?search={topic}");
        node.admin().call(Method::GET, &path, ()).await.expect(200)
    };
    eventually(DEADLINE, "it has sent its records", async || {
        list().await["streams"][0]["records"] == 2
    })
    .await;
    assert_eq!(list().await["streams"][0]["address"], "127.0.0.1");
    drop(stream);
    eventually(DEADLINE, "it is gone", async || list().await["total"] == 0).await;
}
