//! Tests changing topics, brokers and ACLs, through Sluice's own API and through version 3.

mod changes;
mod propagation;
mod version_3;

use std::fs;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, ApiResult, SharedFixture, TestKafka, TestNode, eventually, unique,
};

use crate::access::kafka_acls::{kafka, node_builder};

const DEADLINE: Duration = Duration::from_secs(60);
const DAY: &str = "86400000";
const WEEK: &str = "604800000";
const AUDIT_FILE: &str = "audit.log";

const PRINCIPALS: [&str; 4] = ["team", "platform", "root", "bob"];

/// The Kafka user `admin` may do everything, and `bob` nothing.
const RULES: &str = r#"
[role.team]
manage_topics = ["team.*"]
max_partitions = 4

[role.platform]
read = ["*"]
write = ["*"]
manage_queues = ["*"]
manage_topics = ["*", "__*"]
topic_configs = ["*"]
admin = "write"

[role.root]
admin = "write"
kafka = "admin"

[role.bob]
manage_topics = ["*"]
admin = "write"
kafka = "bob"
"#;

/// A node whose own Kafka user may do everything, so that Kafka stops nothing that the node sends as
/// itself.
struct Fixture {
    kafka: &'static TestKafka,
    node: TestNode,
    access: AccessFile,
}

impl Fixture {
    async fn shared() -> &'static Self {
        static SHARED: SharedFixture<Fixture> = SharedFixture::empty();
        let start = async || {
            let kafka = kafka().await;
            let access = AccessFile::create(&PRINCIPALS, "").unwrap();
            let mut rules = RULES.to_owned();
            for user in ["admin", "bob"] {
                let file = access.path().with_file_name(user);
                fs::write(&file, format!("{user}-secret")).unwrap();
                rules +=
                    &format!("[kafka.{user}]\nusername = '{user}'\npassword_file = {file:?}\n");
            }
            access.replace_rules(&rules).unwrap();
            let node = node_builder(kafka, "admin-secret")
                .env("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", "admin")
                .env("SLUICE_LOG", "info")
                .env("SLUICE_AUDIT__FILE", AUDIT_FILE)
                .access(&access);
            let node = node.start().await;
            Self {
                kafka,
                node,
                access,
            }
        };
        SHARED.get_or_init(start).await
    }

    fn client(&self, principal: &str) -> ApiClient {
        self.access.client(principal, &self.node.client())
    }

    /// Creates a topic of the team, with two partitions and a retention of one day.
    async fn create_topic(&self) -> String {
        let topic = unique("team.orders");
        let body = json!({"topic": topic, "partitions": 2, "configs": {"retention.ms": DAY}});
        let team = self.client("team");
        team.call(Method::POST, "/api/topics", body)
            .await
            .expect(201);
        topic
    }

    /// Returns the first line of the audit log that has all of these texts.
    async fn audit_line(&self, texts: &[&str]) -> Value {
        eventually(DEADLINE, "the audit log has the request", async || {
            let log = fs::read_to_string(self.node.folder().join(AUDIT_FILE)).ok()?;
            let line = log
                .lines()
                .find(|line| texts.iter().all(|it| line.contains(it)))?;
            serde_json::from_str::<Value>(line).ok()
        })
        .await
    }
}

/// Sends requests to the paths below the cluster of version 3.
struct Version3 {
    client: ApiClient,
    cluster: String,
}

impl Version3 {
    async fn new(client: ApiClient) -> Self {
        let clusters = client
            .call(Method::GET, "/v3/clusters", ())
            .await
            .expect(200);
        let id = clusters["data"][0]["cluster_id"].as_str().unwrap();
        Self {
            cluster: format!("/v3/clusters/{id}"),
            client,
        }
    }

    async fn call(&self, method: Method, path: &str, body: Value) -> ApiResult {
        let path = format!("{}{path}", self.cluster);
        self.client.call(method, &path, body).await
    }

    async fn get(&self, path: &str) -> Value {
        self.call(Method::GET, path, Value::Null)
            .await
            .expect(200)
            .json
    }

    /// Checks the number of the error, and a part of its message.
    async fn expect_error(&self, method: Method, path: &str, body: Value, number: u32, text: &str) {
        let response = self.call(method.clone(), path, body).await.response();
        let is_expected = response["error_code"] == number && response.text.contains(text);
        assert!(
            is_expected,
            "{method} {path} must give {number} and {text}: {}",
            response.text
        );
    }
}
