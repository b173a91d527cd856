//! Tests principals whose role has `own_kafka_clients`: Kafka sees their requests under their
//! names.

use std::collections::BTreeMap;
use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{AccessFile, TestCluster, TestKafka, TestNode, eventually, unique};
use tempfile::TempDir;

use super::DEADLINE;

/// Creates an access file with principals that can read and write everything. Those with own
/// clients have a role with `own_kafka_clients`.
pub(super) fn access_file(with_own_clients: &[&str], others: &[&str]) -> AccessFile {
    let role = |name: &str, option: &str| {
        let rights = "read = ['*']\nwrite = ['*']\ngroups = ['*']";
        format!("[role.{name}]\n{rights}\n{option}\n")
    };
    let own = with_own_clients.iter();
    let own = own.map(|name| role(name, "own_kafka_clients = true"));
    let shared = others.iter().map(|name| role(name, ""));
    let rules: String = own.chain(shared).collect();
    AccessFile::create(&[with_own_clients, others].concat(), &rules).unwrap()
}

/// Each principal sends one kind of request, so its name in Kafka's log comes from this request.
#[tokio::test]
async fn kafka_sees_the_requests_of_a_principal_under_its_name() {
    let kafka = TestKafka::start().await;
    let access = access_file(&["writer", "reader", "lister", "consumer"], &["shop"]);
    let builder = TestNode::builder().kafka(&kafka).access(&access);
    let node = builder.start().await;
    let call = async |principal: &str, method: Method, path: &str, body: Value| {
        let client = access.client(principal, &node.client());
        client.call(method, path, body).await.expect(200)
    };
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.log_requests().await.unwrap();

    for principal in ["writer", "shop"] {
        let message = json!({"topic": topic, "value": 1});
        call(principal, Method::POST, "/produce", message).await;
    }
    let newest = format!("/messages/{topic}");
    for (principal, path) in [("reader", newest.as_str()), ("lister", "/topics")] {
        call(principal, Method::GET, path, Value::Null).await;
    }
    for (request, client_id) in [
        ("PRODUCE", "writer"),
        ("PRODUCE", "sluice"),
        ("FETCH", "reader"),
        ("METADATA", "lister"),
    ] {
        let what = format!("{request} of {client_id} is in the log");
        eventually(DEADLINE, &what, async || {
            let seen = kafka.client_ids(request).unwrap();
            seen.contains(client_id).then_some(()).ok_or(seen)
        })
        .await;
    }

    for (principal, client_id) in [("consumer", "consumer"), ("shop", "sluice")] {
        let group = unique("g");
        let body =
            json!({"topic": topic, "group_id": group, "max_records": 2, "timeout_ms": 30_000});
        let consumed = call(principal, Method::POST, "/consume", body).await;
        assert_eq!(consumed["count"], 2);
        let members = kafka.members(&group).await.unwrap();
        let client_ids: Vec<&str> = members.iter().map(|member| &*member.client_id).collect();
        assert_eq!(client_ids, [client_id]);
    }
}

/// Creates an access file with the principal `collector`. Its role has `own_kafka_clients` and the
/// Kafka user `admin`, who may do everything. The password is in the folder.
fn collector_file(folder: &TempDir) -> AccessFile {
    let password = folder.path().join("password");
    fs::write(&password, "admin-secret").unwrap();
    let rules = format!(
        "[role.collector]\nread = ['*']\ngroups = ['*']\nadmin = 'read'\n\
         own_kafka_clients = true\nkafka = 'admin'\n\
         [kafka.admin]\nusername = 'admin'\npassword_file = '{}'\n",
        password.display()
    );
    AccessFile::create(&["collector"], &rules).unwrap()
}

/// The nodes themselves are `bob`, who may do nothing in Kafka. So they can read only as the user
/// of the role.
#[tokio::test]
async fn kafka_sees_the_same_principal_and_user_when_calls_go_on_at_another_node() {
    let kafka = crate::access::kafka_acls::kafka().await;
    let folder = tempfile::tempdir().unwrap();
    let access = collector_file(&folder);
    let login = [
        ("SECURITY_PROTOCOL", "sasl_plaintext"),
        ("SASL_MECHANISMS", "PLAIN"),
        ("SASL_USERNAME", "bob"),
        ("SASL_PASSWORD", "bob-secret"),
    ];
    let mut builder = TestCluster::builder(&kafka.sasl_bootstrap()).access(&access);
    for (name, value) in login {
        builder = builder.env(&format!("SLUICE_KAFKA__PROPERTIES__{name}"), value);
    }
    let cluster = builder.start().await;
    let topic = unique("orders");
    let group = unique("g");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 10, 0).await.unwrap();
    let consume = async |node: usize| {
        let client = access.client("collector", &cluster.client(node));
        let body =
            json!({"topic": topic, "group_id": group, "max_records": 10, "timeout_ms": 60_000});
        let consumed = client.call(Method::POST, "/consume", body).await;
        consumed.expect(200)["count"].clone()
    };
    assert_eq!(consume(0).await, 10);
    eventually(DEADLINE, "the messages are committed", async || {
        let committed = kafka.committed(&group, &topic).await.unwrap();
        (committed == BTreeMap::from([(0, 10)]))
            .then_some(())
            .ok_or(committed)
    })
    .await;

    let admin = access.client("collector", &cluster.node(0).admin());
    let listed = admin.list_sessions(&[("group_id", group.as_str())]).await;
    let listed = listed.expect(200);
    let owner = listed["consumers"][0]["owner"].as_str().unwrap();
    let owner = cluster.node_number(owner).unwrap();
    cluster.kill(owner).await;
    let next = [TestRecord::value("next")];
    kafka.produce(&topic, next).await.unwrap();
    assert_eq!(consume((owner + 1) % 3).await, 1);

    // From here on, the log has only requests of the next owner.
    kafka.log_requests().await.unwrap();
    eventually(DEADLINE, "the session has the same name", async || {
        let seen = kafka.client_ids("HEARTBEAT").unwrap();
        seen.contains("collector").then_some(()).ok_or(seen)
    })
    .await;
}

#[tokio::test]
async fn a_full_node_closes_unused_kafka_clients_instead_of_refusing_a_principal() {
    // Their clients together need more open files than the node can have.
    let teams: Vec<_> = (0..60).map(|number| format!("team-{number}")).collect();
    let own: Vec<_> = teams.iter().map(String::as_str).collect();
    let access = access_file(&own, &[]);
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.setup("ulimit -n 416").start().await;
    let client = node.client();
    for team in own.iter().chain(&own[..3]) {
        let body = json!({"records": [{"value": team}]});
        let produced = access
            .client(team, &client)
            .produce(&topic, &[], body)
            .await;
        produced.expect(200);
    }
    let threads = node.threads_by_name();
    let clients = threads.iter().find(|(name, _)| name == "rdk:main");
    let is_fewer = clients.is_some_and(|(_, count)| *count < 2 * teams.len());
    assert!(is_fewer, "some clients must have been closed: {threads:?}");
}
