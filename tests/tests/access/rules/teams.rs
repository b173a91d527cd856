//! Tests that a principal looks after its own groups on the client port. What it must not learn there
//! is tested in `every_route.rs`.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, EventReader, TestCluster, TestKafka, TestNode, eventually, unique,
};

use super::{DEADLINE, NO_KAFKA, billing_session, create_topic, subscribe};

/// `app` and `developer` are one team. `auditor` shares their groups, but reads more topics.
const RULES: &str = r#"
[role.app]
read = ["billing.*"]
groups = ["billing-*"]

[role.developer]
read = ["billing.*"]
groups = ["billing-*"]

[role.auditor]
read = ["billing.*", "secret.*"]
groups = ["billing-*"]
"#;

fn access_file() -> AccessFile {
    AccessFile::create(&["app", "developer", "auditor"], RULES).unwrap()
}

async fn first_offset(client: &ApiClient, id: &str) -> Value {
    eventually(DEADLINE, "the session has a record", async || {
        let polled = client.consume(id, json!({"timeout_ms": 5_000})).await;
        let polled = polled.expect(200);
        polled.records().first().map(|it| it["offset"].clone())
    })
    .await
}

#[tokio::test]
async fn a_team_debugs_and_removes_its_consumer_with_commands_on_any_node() {
    let kafka = TestKafka::shared().await;
    let access = access_file();
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(2);
    let cluster = cluster.access(&access).start().await;
    let app = access.client("app", &cluster.client(0));
    let topic = create_topic("billing", 5).await;
    let mut body = billing_session(&topic);
    body["session_timeout_ms"] = json!(600_000);
    let group = body["group_id"].as_str().unwrap();
    let id = subscribe(&app, &body).await;
    assert_eq!(first_offset(&app, &id).await, 0);
    let described = app.describe(&id).await.expect(200);
    let owner = cluster.node_number(described.str_field("owner")).unwrap();

    let sluice = async |line: &str| {
        let mut words = line.split(' ');
        let command = TestNode::builder()
            .subcommand(words.next().unwrap())
            .env("SLUICE_ADMIN_URL", cluster.node(1 - owner).url())
            .env("SLUICE_API_KEY", access.key("developer"));
        let command = words.fold(command, |command, word| command.arg(word));
        command.run(DEADLINE).await.unwrap().1
    };
    let wait_for_text = async |line: &str, expected: &str| {
        eventually(DEADLINE, "the command prints the text", async || {
            let printed = sluice(line).await;
            printed.contains(expected).then_some(()).ok_or(printed)
        })
        .await;
    };
    wait_for_text("status", "1 of 1 groups").await;
    wait_for_text("sessions", "127.0.0.1").await;
    wait_for_text(&format!("sessions {id}"), "Joined the group").await;
    wait_for_text(&format!("groups show {group}"), &topic).await;
    wait_for_text("queues list", "QUEUE").await;

    let reset = format!("groups reset-offsets {group} {topic} --partition 0 --offset 3 --yes");
    sluice(&reset).await;
    assert_eq!(first_offset(&app, &id).await, 3);
    let delete = format!("groups delete {group} --yes");
    wait_for_text(&delete, "group_has_members").await;
    wait_for_text(&format!("sessions {id} --end"), "has ended").await;
    let ended = app.describe(&id).await;
    ended.expect_problem(404, "consumer_not_found");
    wait_for_text(&format!("sessions {id}"), "developer has ended it").await;
    wait_for_text(&delete, "is deleted").await;
    assert!(kafka.committed(group, &topic).await.unwrap().is_empty());
    wait_for_text("status", "0 of 0 groups").await;
    wait_for_text(&delete, "group_not_found").await;
}

#[tokio::test]
async fn a_shared_group_hides_and_protects_the_topics_that_a_team_may_not_read() {
    let kafka = TestKafka::shared().await;
    let access = access_file();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let developer = access.client("developer", &node.client());
    let auditor = access.client("auditor", &node.client());
    let own = create_topic("billing", 5).await;
    let secret = create_topic("secret", 5).await;
    let group = unique("billing-group");
    for topic in [&own, &secret] {
        kafka.commit(&group, topic, [(0, 1)]).await.unwrap();
    }
    let path = format!("/api/groups/{group}");
    let ask = async |method: Method, path: &str, body: Value| {
        let response = developer.call(method, path, body).await.response();
        for hidden in ["secret", "auditor"] {
            assert!(!response.text.contains(hidden), "{path}: {}", response.text);
        }
        response
    };
    let described = ask(Method::GET, &path, Value::Null).await;
    assert_eq!(described["partitions"][0]["topic"], own);
    let refused = ask(Method::DELETE, &path, Value::Null).await;
    assert_eq!(refused["code"], "access_denied");
    let reset = format!("{path}/reset-offsets");
    let offsets = json!({"offsets": {&own: {"0": 2}}});
    let done = ask(Method::POST, &reset, offsets.clone()).await;
    assert_eq!(done["complete"], true);
    assert_eq!(kafka.committed(&group, &secret).await.unwrap()[&0], 1);

    let body = json!({"group_id": group, "topics": [own, secret], "session_timeout_ms": 600_000});
    let id = subscribe(&auditor, &body).await;
    eventually(DEADLINE, "an event names the secret topic", async || {
        let events = auditor.call(Method::GET, "/api/events", ()).await;
        events.expect(200).text.contains(&secret)
    })
    .await;
    let described = ask(Method::GET, &path, Value::Null).await;
    assert_eq!(described["members"], json!([]));
    let clusters = ask(Method::GET, "/v3/clusters", Value::Null).await;
    let cluster_id = clusters["data"][0]["cluster_id"].as_str().unwrap();
    let consumers = format!("/v3/clusters/{cluster_id}/consumer-groups/{group}/consumers");
    eventually(DEADLINE, "the auditor sees its member", async || {
        let listed = auditor.call(Method::GET, &consumers, ()).await;
        listed.expect(200)["data"] != json!([])
    })
    .await;
    let listed = ask(Method::GET, &consumers, Value::Null).await;
    assert_eq!(listed["data"], json!([]));
    for list in ["/api/consumers", "/api/groups", "/api/events"] {
        let listed = ask(Method::GET, list, Value::Null).await;
        assert!(listed.status == 200 && !listed.text.contains(&id), "{list}");
    }
    let refused = ask(Method::POST, &reset, offsets).await;
    assert_eq!(refused["code"], "group_has_members");
    let end = format!("/api/consumers/{id}@auditor/end");
    let refused = developer.call(Method::POST, &end, ()).await;
    refused.expect_problem(404, "consumer_not_found");

    // The session becomes visible, but not what it has read before.
    let subscription = format!("/api/consumers/{id}/subscription");
    let changed = auditor.call(Method::PUT, &subscription, json!({"topics": [own]}));
    changed.await.expect(200);
    let details = format!("/api/consumers/{id}/details");
    let seen = developer.call(Method::GET, &details, ()).await.expect(200);
    assert!(
        !seen["events"].to_string().contains(&secret),
        "{}",
        seen.text
    );
}

#[tokio::test]
async fn anonymous_is_no_team_and_a_hidden_session_protects_its_group() {
    let kafka = TestKafka::shared().await;
    let rules = format!("{RULES}\n[principal.anonymous]\nroles = ['app']");
    let access = AccessFile::create(&["developer", "auditor"], &rules).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let own = create_topic("billing", 5).await;
    let secret = create_topic("secret", 5).await;
    let group = unique("billing-group");
    kafka.commit(&group, &own, [(0, 1)]).await.unwrap();
    let path = format!("/api/groups/{group}");

    let anonymous = node.client();
    let queues = anonymous.call(Method::GET, "/api/queues", ()).await;
    queues.expect(200);
    for (method, path) in [
        (Method::GET, "/api/consumers"),
        (Method::POST, "/api/consumers/any/end"),
        (Method::DELETE, path.as_str()),
    ] {
        let refused = anonymous.call(method, path, ()).await;
        refused.expect_problem(403, "access_denied");
    }

    let auditor = access.client("auditor", &anonymous);
    let uncommitted = create_topic("billing", 5).await;
    // With `latest`, the session would commit where it starts.
    let topics = [&secret, &uncommitted];
    let body = json!({"group_id": group, "topics": topics, "auto_offset_reset": "earliest"});
    let id = subscribe(&auditor, &body).await;
    auditor.delete(&id).await.expect(204);
    let developer = access.client("developer", &anonymous);
    eventually(DEADLINE, "the session's end is known", async || {
        let events = auditor.call(Method::GET, "/api/events?kind=ended", ());
        events.await.expect(200).text.contains(&group)
    })
    .await;
    eventually(DEADLINE, "the deletion is denied", async || {
        let refused = developer.call(Method::DELETE, &path, ()).await;
        refused.code() == Some("access_denied")
    })
    .await;

    // Only the hidden session shows that the group has read this topic.
    let preview = format!("{path}/reset-offsets?topic={uncommitted}&to=latest");
    eventually(DEADLINE, "the preview is refused", async || {
        let refused = developer.call(Method::GET, &preview, ()).await;
        refused.code() == Some("group_not_found")
    })
    .await;
    auditor.call(Method::GET, &preview, ()).await.expect(200);
}

#[tokio::test]
async fn the_client_port_serves_teams_only_while_rules_are_enforced() {
    let access = access_file();
    let node = TestNode::builder().bootstrap(NO_KAFKA).access(&access);
    let node = node.env("SLUICE_HTTP__CONSOLE", "true").start().await;
    let developer = access.client("developer", &node.client());
    let get = async |path| developer.call(Method::GET, path, ()).await;
    get("/console").await.expect(200);
    get("/console/team.js").await.expect(200);
    let stream = EventReader::open(developer.request(Method::GET, "/api/events/stream")).await;

    let observed = format!("mode = \"observe\"\n{RULES}");
    access.replace_rules(&observed).unwrap();
    eventually(DEADLINE, "the rules are only observed", async || {
        get("/console").await.code() == Some("route_not_found")
    })
    .await;
    assert_eq!(stream.last().await.data["code"], "access_denied");
    for (method, path) in [
        (Method::GET, "/api/consumers"),
        (Method::GET, "/api/events/stream"),
        (Method::POST, "/api/consumers/any/end"),
        (Method::GET, "/api/groups/g/reset-offsets?topic=t&to=latest"),
        (Method::DELETE, "/api/groups/g"),
    ] {
        let refused = developer.call(method, path, ()).await;
        refused.expect_problem(403, "access_denied");
    }
}

#[tokio::test]
async fn the_client_port_has_no_console_by_default() {
    let node = super::NodeWithRules::shared().await;
    let page = node.client("billing");
    let page = page.call(Method::GET, "/console", ()).await;
    page.expect_problem(404, "route_not_found");
}

/// Returns the path and the field that the `ScaledObject` in the guide gives to KEDA.
fn keda_trigger() -> (&'static str, &'static str) {
    let guide = include_str!("../../../../docs/guides/consume.md");
    let setting = |name: &str| {
        let mut lines = guide.lines();
        lines
            .find_map(|line| line.trim().strip_prefix(name))
            .expect(name)
    };
    (
        setting("url: http://sluice.sluice.svc"),
        setting("valueLocation: "),
    )
}

#[tokio::test]
async fn keda_reads_the_lag_on_the_client_port_without_access_rules() {
    let client = TestNode::shared().await.client();
    let topic = create_topic("billing", 5).await;
    let (path, field) = keda_trigger();
    let path = path
        .replace("billing", &unique("billing-group"))
        .replace("orders", &topic);

    let lag = client.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(lag[field], 5, "{}", lag.text);
}

#[tokio::test]
async fn keda_reads_the_lag_of_a_group_from_before_its_first_commit_down_to_zero() {
    let kafka = TestKafka::shared().await;
    let access = access_file();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let app = access.client("app", &node.client());
    let topic = create_topic("billing", 5).await;
    let secret = create_topic("secret", 5).await;
    let group = unique("billing-group");
    let (path, field) = keda_trigger();
    let path = path.replace("billing", &group).replace("orders", &topic);
    let lag = async |path: &str| app.call(Method::GET, path, ()).await.expect(200)[field].clone();
    let without_topics = format!("/api/groups/{group}/lag");

    assert_eq!(lag(&path).await, 5);
    let unknown = app.call(Method::GET, &without_topics, ()).await;
    unknown.expect_problem(404, "group_not_found");

    kafka.commit(&group, &topic, [(0, 2)]).await.unwrap();
    kafka.commit(&group, &secret, [(0, 1)]).await.unwrap();
    assert_eq!(
        lag(&without_topics).await,
        3,
        "a hidden topic must not count"
    );
    kafka.delete_records(&topic, 0, 4).await.unwrap();
    assert_eq!(lag(&path).await, 1, "deleted records must not count");

    let record = [sluice_tests::kafka::TestRecord::value("1").partition(0)];
    kafka
        .produce_in_transaction(&topic, record, true)
        .await
        .unwrap();
    kafka.commit(&group, &topic, [(0, 6)]).await.unwrap();
    eventually(DEADLINE, "the marker is written", async || {
        kafka.end_offsets(&topic).await.unwrap()[&0] == 7
    })
    .await;
    assert_eq!(
        lag(&path).await,
        0,
        "the marker of a transaction must not count"
    );

    for (query, status, code) in [
        (&*secret, 403, "access_denied"),
        ("billing.missing", 404, "topic_not_found"),
        ("a,,b", 422, "invalid_field"),
    ] {
        let path = format!("{without_topics}?topics={query}");
        app.call(Method::GET, &path, ())
            .await
            .expect_problem(status, code);
    }
}
