//! Tests what happens to the sessions of a running cluster when its access rules change, and that
//! the limit of sessions is exact.

use std::fs;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{AccessFile, ApiClient, ApiResult, TestCluster, TestKafka, eventually, unique};

use super::DEADLINE;

/// The longest time until a session that has ended has left its group. Kafka itself removes a
/// silent member only after 30 s.
const LEAVE_DEADLINE: Duration = Duration::from_secs(20);

/// The access file in the folder of each node.
const ACCESS_FILE: &str = "access.toml";

/// The two principals.
const BILLING: &str = "billing";
const SHOP: &str = "shop";

/// Returns access rules with these rights of `billing`. `shop` can read everything.
fn rules(billing: &str) -> String {
    format!(
        r#"
[role.billing]
groups = ["*"]
{billing}
[role.shop]
groups = ["*"]
read = ["*"]
"#
    )
}

/// A cluster with access rules, and a topic with one partition.
struct RulesFixture {
    kafka: &'static TestKafka,
    topic: String,
    cluster: TestCluster,
    access: AccessFile,
}

impl RulesFixture {
    /// Starts the cluster. `billing` can read the topic and has these further rights.
    async fn start(further_rights: &str) -> Self {
        let kafka = TestKafka::shared().await;
        let topic = unique("orders");
        kafka.create_topic(&topic, 1).await.unwrap();
        let rights = format!("read = [\"{topic}\"]\n{further_rights}");
        let access = AccessFile::create(&[BILLING, SHOP], &rules(&rights)).unwrap();
        let copy = format!(
            "{{ [ -e {ACCESS_FILE} ] || cp '{}' {ACCESS_FILE}; }}",
            access.path().display()
        );
        let cluster = TestCluster::builder(kafka.bootstrap())
            .env("SLUICE_ACCESS__FILE", ACCESS_FILE)
            .setup(&copy)
            .start()
            .await;
        Self {
            kafka,
            topic,
            cluster,
            access,
        }
    }

    /// Replaces the rights of `billing` in the access files of all nodes.
    fn set_billing_rights(&self, rights: &str) {
        for node in self.cluster.nodes() {
            let file = node.folder().join(ACCESS_FILE);
            let new_file = file.with_extension("new");
            fs::write(&new_file, self.access.text(&rules(rights))).unwrap();
            fs::rename(new_file, file).unwrap();
        }
    }

    /// Returns a client of a node that sends the key of this principal.
    fn client(&self, node: usize, principal: &str) -> ApiClient {
        self.access.client(principal, &self.cluster.client(node))
    }

    async fn subscribe(&self, node: usize, principal: &str, options: &Value) -> ApiResult {
        let mut body = json!({"topics": [self.topic], "auto_offset_reset": "earliest"});
        for (name, value) in options.as_object().unwrap() {
            body[name] = value.clone();
        }
        self.client(node, principal).subscribe(body).await
    }

    async fn poll(&self, node: usize, principal: &str, id: &str, timeout_ms: u64) -> ApiResult {
        let body = json!({"timeout_ms": timeout_ms});
        self.client(node, principal).consume(id, body).await
    }

    /// Reads without cursors until the session has returned this offset. Returns the offsets and
    /// the generations of all responses.
    async fn read_until(&self, principal: &str, id: &str, last: i64) -> (Vec<i64>, Vec<Value>) {
        let mut offsets = Vec::new();
        let mut generations = Vec::new();
        eventually(DEADLINE, "all records arrive", async || {
            let response = self.poll(1, principal, id, 500).await.expect(200);
            let records = response.records().iter();
            offsets.extend(records.map(|record| record["offset"].as_i64().unwrap()));
            generations.push(response["generation"].clone());
            offsets.last() >= Some(&last)
        })
        .await;
        generations.dedup();
        (offsets, generations)
    }

    /// Waits until each of these nodes responds to a request for a session of `billing` with this
    /// code.
    async fn wait_for_code(&self, nodes: &[usize], id: &str, code: &str) {
        for node in nodes {
            eventually(DEADLINE, code, async || {
                let polled = self.poll(*node, BILLING, id, 0).await;
                let has_code = polled.code() == Some(code);
                has_code.then_some(()).ok_or(polled)
            })
            .await;
        }
    }

    async fn wait_until_left(&self, group: &str) {
        eventually(LEAVE_DEADLINE, "the group has no members", async || {
            let members = self.kafka.members(group).await;
            members.is_ok_and(|members| members.is_empty())
        })
        .await;
    }
}

#[tokio::test]
async fn a_session_that_loses_a_right_ends_and_the_others_notice_nothing() {
    let fixture = RulesFixture::start("").await;
    let ending = unique("c");
    let other = unique("c");
    let group = unique("g");
    fixture.kafka.fill(&fixture.topic, 20, 10).await.unwrap();
    let options = json!({"consumer_id": ending, "group_id": group, "auto_commit": true,
                         "auto_commit_interval_ms": 3_600_000});
    let subscribed = fixture.subscribe(0, BILLING, &options).await;
    subscribed.expect(200);
    let options = json!({"consumer_id": other, "group_id": unique("g")});
    fixture.subscribe(1, SHOP, &options).await.expect(200);
    fixture.read_until(BILLING, &ending, 19).await;
    // Acknowledges the last response. A delete would commit its records.
    fixture.poll(0, BILLING, &ending, 0).await.expect(200);

    let changing = async {
        fixture.set_billing_rights("read = [\"events\"]");
        fixture.kafka.fill(&fixture.topic, 20, 10).await.unwrap();
        fixture.wait_until_left(&group).await;
        fixture.kafka.fill(&fixture.topic, 20, 10).await.unwrap();
    };
    let ((offsets, generations), ()) =
        futures::join!(fixture.read_until(SHOP, &other, 59), changing);
    assert_eq!(offsets, (0..60).collect::<Vec<i64>>());
    assert_eq!(generations.len(), 1, "{generations:?}");
    let committed = fixture.kafka.committed(&group, &fixture.topic).await;
    assert!(committed.unwrap().is_empty());

    fixture
        .wait_for_code(&[0, 1, 2], &ending, "access_denied")
        .await;
    let refused = fixture.poll(2, BILLING, &ending, 0).await;
    let refused = refused.expect_problem(403, "access_denied");
    assert_eq!(refused["principal"], "billing");
    assert_eq!(refused["missing"], json!([{"read": fixture.topic}]));
    let hidden = fixture.poll(0, SHOP, &ending, 0).await;
    hidden.expect_problem(404, "consumer_not_found");

    // The reason outlives the node on which the session ran.
    fixture.cluster.kill(0).await;
    fixture
        .wait_for_code(&[1, 2], &ending, "access_denied")
        .await;
    fixture.cluster.restart(0).await;
    fixture.wait_for_code(&[0], &ending, "access_denied").await;

    fixture.set_billing_rights(&format!("read = [\"{}\"]", fixture.topic));
    fixture
        .wait_for_code(&[0, 1, 2], &ending, "consumer_not_found")
        .await;
    let options = json!({"consumer_id": ending, "group_id": group});
    fixture.subscribe(2, BILLING, &options).await.expect(200);
    let (offsets, _) = fixture.read_until(BILLING, &ending, 59).await;
    assert_eq!(offsets, (0..60).collect::<Vec<i64>>());
}

#[tokio::test]
async fn simultaneous_subscribes_never_exceed_the_limit_of_a_principal() {
    const LIMIT: usize = 5;
    let fixture = RulesFixture::start(&format!("sessions = {LIMIT}")).await;
    let subscribes = (0..12).map(|number| {
        let options = json!({"group_id": unique("g")});
        let fixture = &fixture;
        async move { fixture.subscribe(number % 3, BILLING, &options).await }
    });
    let (created, refused): (Vec<_>, Vec<_>) = join_all(subscribes)
        .await
        .into_iter()
        .partition(|result| result.status() == Some(200));
    assert_eq!(created.len(), LIMIT);
    for refused in refused {
        let refused = refused.expect_problem(429, "session_limit_reached");
        assert_eq!(refused["limit"], LIMIT);
        assert_eq!(refused["principal"], "billing");
    }
    // This would create a session too.
    let call = json!({"topic": fixture.topic, "group_id": unique("g"), "timeout": 0});
    let client = fixture.client(1, BILLING);
    let one_call = client.call(Method::POST, "/consume", call).await;
    one_call.expect_problem(429, "session_limit_reached");

    let options = json!({"group_id": unique("g")});
    fixture.subscribe(0, SHOP, &options).await.expect(200);
    let created = created.into_iter().next().unwrap().expect(200);
    let id = created.str_field("consumer_id");
    client.delete(id).await.expect(204);
    fixture.subscribe(2, BILLING, &options).await.expect(200);
}
