//! Tests roles that have a Kafka user of their own.

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use reqwest::Method;
use serde::Serialize;
use serde_json::{Value, json};
use sluice_access_rules::KeyHash;
use sluice_tests::kafka::{AclOperation, Resource, TestRecord};
use sluice_tests::{
    ApiClient, ApiResult, SharedFixture, TestCluster, TestKafka, TestNode, TestQueue, eventually,
    unique,
};
use tempfile::TempDir;

use crate::access::kafka_acls::{DEADLINE, expect_denied};

/// A principal whose name has characters that are special for Kafka, for librdkafka or in JSON.
const UNUSUAL: &str = r#"kubernetes/system:serviceaccount:shop:"bïlling" 100 %,="#;

/// A principal with an API key.
struct TestPrincipal {
    name: &'static str,
    /// The Kafka user of its role; `None` for Sluice's own.
    kafka_user: Option<&'static str>,
    key: &'static str,
}

const PRINCIPALS: [TestPrincipal; 5] = [
    TestPrincipal {
        name: "billing",
        kafka_user: Some("alice"),
        key: "key-of-billing",
    },
    TestPrincipal {
        name: UNUSUAL,
        kafka_user: Some("alice"),
        key: "key-of-unusual",
    },
    TestPrincipal {
        name: "shop",
        kafka_user: Some("bob"),
        key: "key-of-shop",
    },
    TestPrincipal {
        name: "late",
        kafka_user: Some("late"),
        key: "key-of-late",
    },
    TestPrincipal {
        name: "own",
        kafka_user: None,
        key: "key-of-own",
    },
];

/// An access file, and the files with the passwords of its Kafka users.
struct KafkaUserFolder(TempDir);

impl KafkaUserFolder {
    /// Creates the files. Only the password of the Kafka user `late` is missing.
    fn create() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        let mut rules = String::new();
        for (user, username) in [("alice", "alice"), ("bob", "bob"), ("late", "alice")] {
            let file = folder.file(user);
            let login = format!("username = \"{username}\"\npassword_file = {file:?}");
            writeln!(rules, "[kafka.{user}]\n{login}").unwrap();
        }
        for (number, principal) in PRINCIPALS.iter().enumerate() {
            let kafka = principal
                .kafka_user
                .map(|user| format!("kafka = \"{user}\""));
            let kafka = kafka.unwrap_or_default();
            let all = "read = [\"*\"]\nwrite = [\"*\"]\ngroups = [\"*\"]\nmanage_queues = [\"*\"]";
            writeln!(
                rules,
                "[role.role-{number}]\n{all}\nadmin = 'read'\n{kafka}"
            )
            .unwrap();
            let name = principal.name;
            let hash = KeyHash::of(principal.key);
            let keys = format!("keys = [\"{hash}\"]\nroles = [\"role-{number}\"]");
            writeln!(rules, "[principal.'{name}']\n{keys}").unwrap();
        }
        fs::write(folder.file("access.toml"), rules).unwrap();
        folder.set_password("alice", "alice-secret");
        folder.set_password("bob", "bob-secret");
        folder
    }

    /// Removes all Kafka users from the access file, also from its roles.
    fn remove_users(&self) {
        let rules = fs::read_to_string(self.file("access.toml")).unwrap();
        let of_users = ["[kafka.", "username = ", "password_file = ", "kafka = "];
        let lines = rules.lines();
        let others = lines.filter(|line| !of_users.iter().any(|begin| line.starts_with(begin)));
        let others: Vec<&str> = others.collect();
        fs::write(self.file("access.toml"), others.join("\n")).unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn set_password(&self, user: &str, password: &str) {
        fs::write(self.file(user), format!("{password}\n")).unwrap();
    }

    /// Returns the environment of a node with these files, which itself logs in as `user`.
    fn node_environment(&self, user: &str) -> [(&'static str, String); 5] {
        let access_file = self.file("access.toml").display().to_string();
        [
            ("SLUICE_ACCESS__FILE", access_file),
            (
                "SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL",
                "sasl_plaintext".to_owned(),
            ),
            (
                "SLUICE_KAFKA__PROPERTIES__SASL_MECHANISMS",
                "PLAIN".to_owned(),
            ),
            ("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", user.to_owned()),
            (
                "SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD",
                format!("{user}-secret"),
            ),
        ]
    }

    async fn start_node(&self, kafka: &TestKafka, user: &str) -> TestNode {
        let mut builder = TestNode::builder()
            .bootstrap(&kafka.sasl_bootstrap())
            .env("SLUICE_METRICS__LAG_INTERVAL", "1s")
            .env("SLUICE_LOG", "trace");
        for (name, value) in self.node_environment(user) {
            builder = builder.env(name, value);
        }
        builder.start().await
    }
}

/// A client that sends the API key of a principal.
struct PrincipalClient {
    client: ApiClient,
}

impl PrincipalClient {
    fn new(principal: &str, client: ApiClient) -> Self {
        let found = PRINCIPALS.iter().find(|found| found.name == principal);
        let key = found.expect("the principal exists").key;
        Self {
            client: client.with_key(key),
        }
    }

    async fn get(&self, path: &str) -> ApiResult {
        self.client.call(Method::GET, path, ()).await
    }

    async fn post(&self, path: &str, body: impl Serialize) -> ApiResult {
        self.client.call(Method::POST, path, body).await
    }

    async fn subscribe(&self, topic: &str, group: &str) -> ApiResult {
        // The principal is not `shop`, and must not be able to say that it is.
        let body = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest", "session_timeout_ms": 600_000,
                          "client_id": "shop"});
        self.post("/api/consumers/subscribe", body).await
    }

    async fn poll(&self, id: &Value, body: Value) -> ApiResult {
        let id = id.as_str().unwrap();
        self.post(&format!("/api/consumers/{id}/consume"), body)
            .await
    }

    async fn consume_once(&self, topic: &str, group: &str) -> ApiResult {
        let body = json!({"topic": topic, "group_id": group, "max_messages": 10, "timeout": 20});
        self.post("/consume", body).await
    }

    async fn produce(&self, topic: &str) -> ApiResult {
        let body = json!({"records": [{"value": 1}]});
        self.post(&format!("/api/topics/{topic}/produce"), body)
            .await
    }

    async fn visible_topics(&self) -> Vec<String> {
        let topics = self.get("/topics").await.expect(200).json;
        let name = |listed: &Value| listed["topic"].as_str().unwrap().to_owned();
        topics.as_array().unwrap().iter().map(name).collect()
    }
}

/// Returns the Kafka of this module. `alice` may use the topics and groups whose names begin with
/// hers, and `bob` nothing.
async fn kafka() -> &'static TestKafka {
    static IS_ALLOWED: SharedFixture<()> = SharedFixture::empty();
    let kafka = crate::access::kafka_acls::kafka().await;
    let allow = async || {
        let topics = Resource::TopicsWithPrefix("alice.");
        let operations = [
            AclOperation::Read,
            AclOperation::Write,
            AclOperation::Describe,
        ];
        kafka.allow("alice", &operations, topics).await.unwrap();
        let groups = Resource::GroupsWithPrefix("alice.");
        kafka
            .allow("alice", &[AclOperation::Read], groups)
            .await
            .unwrap();
    };
    IS_ALLOWED.get_or_init(allow).await;
    kafka
}

/// Creates a topic with ten records.
async fn create_topic(kafka: &TestKafka, prefix: &str) -> String {
    let topic = unique(&format!("{prefix}.orders"));
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 10, 0).await.unwrap();
    topic
}

/// Returns the `client.id` of the only member of a group.
async fn member_client_id(kafka: &TestKafka, group: &str) -> String {
    let members = kafka.members(group).await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
    members[0].client_id.clone()
}

/// The role allows everything, and Sluice's own user may do everything.
#[tokio::test]
async fn kafka_decides_what_the_user_of_a_role_does_with_queues() {
    use AclOperation::{Create, Describe};
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let [billing, own] = ["billing", "own"].map(|name| PrincipalClient::new(name, node.client()));
    let topic = create_topic(kafka, "alice").await;
    let hidden = create_topic(kafka, "hidden").await;
    let seen_topic = create_topic(kafka, "seen").await;
    let seen_group = unique("seen");
    for resource in [Resource::Topic(&seen_topic), Resource::Group(&seen_group)] {
        kafka.allow("alice", &[Describe], resource).await.unwrap();
    }
    let letters = create_topic(kafka, "alice").await;
    let to_letters = json!({"dead_letter_topic": letters});

    // The queues of others. Each has a group or a topic that the user may not read.
    let mut visible = Vec::new();
    for (name, source, is_visible) in [
        (unique("other"), &topic, false),
        (unique("alice.q"), &hidden, false),
        (seen_group, &topic, true),
        (unique("alice.q"), &seen_topic, true),
    ] {
        let queue = TestQueue::named(&billing.client, &name, &[source]);
        expect_denied(queue.configure(to_letters.clone()).await);
        expect_denied(queue.post("receive", queue.receive_body(&json!({}))).await);
        let of_owner = queue.through(&own.client);
        of_owner.configure(to_letters.clone()).await.expect(200);
        let changed = TestQueue::named(&billing.client, &name, &[&topic]);
        let mut refusals = vec![
            changed.configure(to_letters.clone()).await,
            changed.post("receive", json!({"topics": [letters]})).await,
            queue.delete().await,
        ];
        if is_visible {
            queue.describe().await.expect(200);
            visible.push(json!({"queue": name, "topics": [source]}));
        } else {
            refusals.push(queue.describe().await);
        }
        for refused in refusals {
            assert!(!expect_denied(refused).text.contains(&hidden));
        }
        assert_eq!(
            of_owner.describe().await.expect(200)["topics"],
            json!([source])
        );
    }
    visible.reverse();
    let listed = billing.get("/api/queues").await.expect(200);
    let listed = listed["queues"].as_array().unwrap().iter();
    let listed = listed.map(|it| json!({"queue": it["queue"], "topics": it["topics"]}));
    assert_eq!(Vec::from_iter(listed), visible);
    let events = billing.get("/api/events").await.expect(200);
    assert!(events.text.contains(&seen_topic), "{}", events.text);
    assert!(!events.text.contains(&hidden), "{}", events.text);

    let queue = TestQueue::named(&billing.client, &unique("alice.q"), &[&topic]);
    let default_letters = format!("{}.dead-letters", queue.name());
    for letters in [&hidden, &seen_topic, &default_letters] {
        let refused = expect_denied(queue.configure(json!({"dead_letter_topic": letters})).await);
        assert!(refused.text.contains(letters), "{}", refused.text);
    }
    assert_eq!(kafka.partition_count(&default_letters).await.unwrap(), 0);
    let resource = Resource::Topic(&default_letters);
    kafka.allow("alice", &[Create], resource).await.unwrap();
    queue.receive_count(1, json!({})).await;
    let added = TestQueue::named(&billing.client, queue.name(), &[&topic, &letters]);
    added
        .configure(json!({"start": "latest"}))
        .await
        .expect(200);
    expect_denied(queue.delete().await);
    let group = Resource::Group(queue.name());
    kafka
        .allow("alice", &[AclOperation::Delete], group)
        .await
        .unwrap();
    queue.delete().await.expect(204);
}

/// The access rules allow everything here, so only the Kafka users separate the principals.
#[tokio::test]
async fn a_team_sees_and_resets_groups_as_its_kafka_user() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let client = |name| PrincipalClient::new(name, node.client());
    let [billing, colleague, shop] = ["billing", UNUSUAL, "shop"].map(client);
    let topic = create_topic(kafka, "alice").await;
    let group = unique("alice.g");
    let session = billing.subscribe(&topic, &group).await.expect(200);
    let id = session.str_field("consumer_id");
    for list in ["/api/consumers", "/api/groups", "/api/events"] {
        assert!(colleague.get(list).await.expect(200).text.contains(&group));
        assert!(!shop.get(list).await.expect(200).text.contains(&group));
    }
    expect_denied(shop.get(&format!("/api/groups/{group}")).await);
    let end = format!("/api/consumers/{id}@billing/end");
    let refused = shop.post(&end, ()).await;
    refused.expect_problem(404, "consumer_not_found");

    let offsets = json!({"offsets": {&topic: {"0": 1}}, "create": true});
    let reset = |group: &str| format!("/api/groups/{group}/reset-offsets");
    expect_denied(shop.post(&reset(&group), &offsets).await);
    expect_denied(colleague.post(&reset(&unique("other")), &offsets).await);
    let done = colleague.post(&reset(&group), &offsets).await;
    assert_eq!(done.expect(200)["complete"], true);

    // Kafka does not show alice these offsets, but would delete them with the group.
    let shared = unique("alice.g");
    let hidden = create_topic(kafka, "bob").await;
    kafka.commit(&shared, &hidden, [(0, 1)]).await.unwrap();
    let path = format!("/api/groups/{shared}");
    let refused = billing.client.call(Method::DELETE, &path, ()).await;
    refused.expect_problem(403, "access_denied");
}

/// The sessions run as Sluice's own user, which is not the one of the person who looks.
#[tokio::test]
async fn a_team_sees_stuck_sessions_of_other_kafka_users_as_far_as_its_acls_allow() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let client = |name| PrincipalClient::new(name, node.client());
    let [billing, service, shop] = ["billing", "own", "shop"].map(client);
    let readable = create_topic(kafka, "alice").await;
    let hidden = create_topic(kafka, "hidden").await;
    let open_group = unique("alice.g");
    let closed_group = unique("alice.g");
    for (topic, group) in [(&readable, &open_group), (&hidden, &closed_group)] {
        for _crash in 0..3 {
            let session = service.subscribe(topic, group).await.expect(200);
            let polled = service.poll(&session["consumer_id"], json!({"timeout_ms": 30_000}));
            polled.await.expect(200);
            let id = session.str_field("consumer_id");
            let failure = format!("failed_topic={topic}&failed_partition=0&failed_offset=0");
            let path = format!("/api/consumers/{id}?{failure}");
            let deleted = service.client.call(Method::DELETE, &path, ()).await;
            deleted.expect(204);
        }
    }
    let alerts = eventually(DEADLINE, "both groups have an alert", async || {
        let alerts = billing.get("/api/alerts").await.expect(200);
        let has = |group: &str, kind: &str| {
            let mut all = alerts["alerts"].as_array().unwrap().iter();
            all.any(|alert| alert["group_id"] == group && alert["kind"] == kind)
        };
        let has_both = has(&open_group, "crash_loop") && has(&closed_group, "not_measured");
        has_both
            .then(|| alerts.text.clone())
            .ok_or(alerts.text.clone())
    })
    .await;
    assert!(!alerts.contains(&hidden), "{alerts}");
    let of_stranger = shop.get("/api/alerts").await.expect(200).text;
    assert!(!of_stranger.contains("alice.g"), "{of_stranger}");

    let describe = async |group: &str| billing.get(&format!("/api/groups/{group}")).await;
    let open = describe(&open_group).await.expect(200);
    assert_eq!(open["partitions"][0]["topic"], readable, "{}", open.text);
    assert_eq!(open.json.get("partial"), None, "{}", open.text);
    let closed = describe(&closed_group).await.expect(200);
    assert_eq!(closed["partial"], true, "{}", closed.text);
    assert!(!closed.text.contains(&hidden), "{}", closed.text);

    let end = async |topic: &str, group: &str| {
        let session = service.subscribe(topic, group).await.expect(200);
        let id = session.str_field("consumer_id");
        billing
            .post(&format!("/api/consumers/{id}@own/end"), ())
            .await
    };
    end(&readable, &open_group).await.expect(204);
    let refused = end(&hidden, &closed_group).await;
    refused.expect_problem(404, "consumer_not_found");
}

#[tokio::test]
async fn an_alert_names_the_user_whose_password_kafka_refuses() {
    let folder = KafkaUserFolder::create();
    folder.set_password("bob", "outdated");
    let node = folder.start_node(kafka().await, "admin").await;
    let operator = PrincipalClient::new("own", node.admin());
    let alerts = eventually(DEADLINE, "an alert names bob", async || {
        let alerts = operator.get("/api/alerts").await.expect(200).text;
        let names_bob = alerts.contains("The credentials of the Kafka user bob");
        names_bob.then(|| alerts.clone()).ok_or(alerts)
    })
    .await;
    assert!(!alerts.contains("the Kafka user alice"), "{alerts}");
}

#[tokio::test]
async fn a_redriven_message_needs_the_acl_for_its_topic() {
    use AclOperation::{Describe, Read};
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let [billing, own] = ["billing", "own"].map(|name| PrincipalClient::new(name, node.client()));
    let topic = create_topic(kafka, "seen").await;
    let resource = || Resource::Topic(&topic);
    kafka.allow("alice", &[Describe], resource()).await.unwrap();
    let queue = TestQueue::named(&own.client, &unique("alice.q"), &[&topic]);
    let messages = queue.receive_count(10, json!({})).await;
    queue.finish("reject", &messages, json!({})).await;
    eventually(DEADLINE, "the letters are written", async || {
        queue.describe().await.expect(200)["dead_letters"] == 10
    })
    .await;
    queue
        .post("redrive", json!({"all": true}))
        .await
        .expect(200);

    let worker = queue.through(&billing.client);
    expect_denied(worker.post("receive", json!({})).await);
    kafka.allow("alice", &[Read], resource()).await.unwrap();
    eventually(DEADLINE, "it gets a message", async || {
        let response = worker.post("receive", json!({})).await.response();
        response["messages"].get(0).map(drop).ok_or(response.text)
    })
    .await;
}

/// Sluice itself is `admin`, who may do everything. So a refusal shows that Kafka was asked as the
/// user of the role.
#[tokio::test]
async fn kafka_sees_and_checks_the_user_of_the_role() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let client = |principal| PrincipalClient::new(principal, node.client());
    let billing = client("billing");
    let shop = client("shop");
    let own = client("own");
    let topic = create_topic(kafka, "alice").await;
    let hidden = create_topic(kafka, "hidden").await;

    let group = unique("alice.g");
    let session = billing.subscribe(&topic, &group).await.expect(200);
    let poll = json!({"timeout_ms": 30_000});
    let polled = billing.poll(&session["consumer_id"], poll).await;
    assert_eq!(polled.expect(200).records().len(), 10);
    assert_eq!(member_client_id(kafka, &group).await, "billing");
    expect_denied(billing.subscribe(&hidden, &group).await);
    expect_denied(billing.subscribe(&topic, &unique("other.g")).await);
    expect_denied(shop.subscribe(&topic, &group).await);

    billing.produce(&topic).await.expect(200);
    expect_denied(billing.produce(&hidden).await);
    expect_denied(shop.produce(&topic).await);
    own.produce(&hidden).await.expect(200);

    let shared = unique("alice.g");
    let consumed = billing.consume_once(&topic, &shared).await.expect(200);
    assert_eq!(consumed["count"], 10);
    assert_eq!(member_client_id(kafka, &shared).await, "alice");
    expect_denied(shop.consume_once(&topic, &shared).await);

    let newest = format!("/messages/{topic}");
    billing.get(&newest).await.expect(200);
    expect_denied(shop.get(&newest).await);
    let seen = billing.visible_topics().await;
    assert!(seen.contains(&topic) && !seen.contains(&hidden), "{seen:?}");
    assert_eq!(shop.visible_topics().await, [""; 0]);
    assert!(own.visible_topics().await.contains(&hidden));

    let group = unique("alice.g");
    client(UNUSUAL).subscribe(&topic, &group).await.expect(200);
    assert_eq!(member_client_id(kafka, &group).await, UNUSUAL);
    assert!(!node.log_contains("alice-secret"));
}

/// The nodes themselves are `bob`, who may do nothing. So the session can go on only as `alice`.
#[tokio::test]
async fn a_session_keeps_its_kafka_user_when_its_owner_is_killed() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let mut builder = TestCluster::builder(&kafka.sasl_bootstrap());
    for (name, value) in folder.node_environment("bob") {
        builder = builder.env(name, value);
    }
    let cluster = builder.start().await;
    let client = |node| PrincipalClient::new("billing", cluster.client(node));
    let topic = create_topic(kafka, "alice").await;
    let group = unique("alice.g");
    let session = client(0).subscribe(&topic, &group).await.expect(200);
    let id = &session["consumer_id"];
    let polled = client(1)
        .poll(id, json!({"timeout_ms": 30_000}))
        .await
        .expect(200);
    assert_eq!(polled.records().len(), 10);

    let path = format!("/api/consumers/{}", id.as_str().unwrap());
    let described = client(0).get(&path).await.expect(200);
    assert_eq!(described["owner"], "sluice-0");
    cluster.kill(0).await;
    let next = [TestRecord::value("next")];
    kafka.produce(&topic, next).await.unwrap();
    let after = json!({"timeout_ms": 60_000, "after": polled["cursor"]});
    let polled = client(1).poll(id, after).await.expect(200);
    assert_eq!(polled.records()[0]["offset"], 10);
    assert_eq!(member_client_id(kafka, &group).await, "billing");
}

#[tokio::test]
async fn a_missing_password_is_reported_until_it_is_there() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let late = PrincipalClient::new("late", node.client());
    let topic = create_topic(kafka, "alice").await;
    let group = unique("alice.g");
    let refused = late.subscribe(&topic, &group).await;
    let refused = refused.expect_problem(503, "kafka_user_unavailable");
    assert_eq!(refused["kafka_user"], "late");
    folder.set_password("late", "alice-secret");
    eventually(DEADLINE, "the password is read", async || {
        let reply = late.subscribe(&topic, &group).await;
        (reply.status() == Some(200)).then_some(()).ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn a_session_whose_kafka_user_was_removed_ends_and_can_be_subscribed_again() {
    let kafka = kafka().await;
    let folder = KafkaUserFolder::create();
    let node = folder.start_node(kafka, "admin").await;
    let billing = PrincipalClient::new("billing", node.client());
    let topic = create_topic(kafka, "alice").await;
    let group = unique("alice.g");
    let session = billing.subscribe(&topic, &group).await.expect(200);
    folder.remove_users();
    eventually(DEADLINE, "the session ends", async || {
        let polled = billing.poll(&session["consumer_id"], json!({"timeout_ms": 0}));
        let polled = polled.await;
        let has_ended = polled.code() == Some("consumer_not_found");
        has_ended.then_some(()).ok_or(polled)
    })
    .await;
    let session = billing.subscribe(&topic, &group).await.expect(200);
    let polled = billing.poll(&session["consumer_id"], json!({"timeout_ms": 30_000}));
    assert_eq!(polled.await.expect(200).records().len(), 10);
}

/// Kafka accepts the new password only after the restart, when the old one no longer works.
#[tokio::test]
async fn a_changed_password_counts_for_connections_that_are_opened_later() {
    let kafka = TestKafka::builder().sasl().start().await;
    let folder = KafkaUserFolder::create();
    // `admin` needs no ACLs.
    let rules = fs::read_to_string(folder.file("access.toml")).unwrap();
    let rules = rules.replace("username = \"alice\"", "username = \"admin\"");
    fs::write(folder.file("access.toml"), rules).unwrap();
    folder.set_password("alice", "admin-secret");
    let node = folder.start_node(&kafka, "alice").await;
    let billing = PrincipalClient::new("billing", node.client());
    let topic = create_topic(&kafka, "any").await;
    let session = billing.subscribe(&topic, "g").await.expect(200);
    let id = &session["consumer_id"];
    let polled = billing
        .poll(id, json!({"timeout_ms": 30_000}))
        .await
        .expect(200);

    folder.set_password("alice", "changed");
    kafka.set_password("admin", "changed").unwrap();
    kafka.restart().await.unwrap();
    let next = [TestRecord::value("next")];
    kafka.produce(&topic, next).await.unwrap();
    eventually(DEADLINE, "the session reads on", async || {
        let after = json!({"timeout_ms": 5_000, "after": polled["cursor"]});
        let polled = billing.poll(id, after).await;
        match polled.status() {
            Some(200) => {
                let has_records = !polled.expect(200).records().is_empty();
                has_records.then_some(()).ok_or("no records".to_owned())
            }
            _ => Err(format!("{polled:?}")),
        }
    })
    .await;
}
