//! Tests that operators see what each principal does, and whose group has an alert.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    AccessFile, ApiClient, EventReader, TestCluster, TestEndpoint, TestKafka, TestNode, TestQueue,
    eventually, unique,
};

use super::{DEADLINE, billing_session, create_topic, subscribe};
use crate::transactions::{transaction, write_and_commit};

const RULES: &str = r#"
[role.billing]
read = ["billing.*"]
write = ["billing.*", "billing-*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]
push_queues = ["billing-*"]

[role.shop]
requests = "1/s"

[role.operator]
admin = "read"
"#;

const V2_JSON: &str = "application/vnd.kafka.json.v2+json";

fn access_file() -> AccessFile {
    AccessFile::create(&["billing", "shop", "operator"], RULES).unwrap()
}

async fn metrics(admin: &ApiClient) -> String {
    let response = admin.call(Method::GET, "/metrics", ()).await;
    response.expect(200).text
}

/// Three nodes, and what `billing` is expected to have done there.
struct Setup {
    cluster: TestCluster,
    access: AccessFile,
    endpoint: TestEndpoint,
    /// A topic with three records, to which nothing is written.
    input: String,
    output: String,
    expected_reads: u64,
    expected_writes: u64,
    expected_header_bytes: u64,
}

impl Setup {
    async fn start() -> Self {
        let access = access_file();
        let endpoint = TestEndpoint::start(|_| 200.into());
        let cluster = TestCluster::builder(TestKafka::shared().await.bootstrap())
            .access(&access)
            .env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"))
            .env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
        Self {
            cluster: cluster.start().await,
            access,
            endpoint,
            input: create_topic("billing", 3).await,
            output: create_topic("billing", 0).await,
            expected_reads: 0,
            expected_writes: 0,
            expected_header_bytes: 0,
        }
    }

    /// Returns a client of each node. Two of them forward a request that has an owner.
    fn clients(&self, principal: &str) -> [ApiClient; 3] {
        [0, 1, 2].map(|node| self.access.client(principal, &self.cluster.client(node)))
    }

    fn admin(&self, node: usize) -> ApiClient {
        let admin = self.cluster.node(node).admin();
        self.access.client("operator", &admin)
    }

    /// Returns the sum of a series over all nodes.
    async fn sum(&self, series: &str) -> u64 {
        let mut sum = 0;
        for node in 0..3 {
            let text = metrics(&self.admin(node)).await;
            let value = text.lines().find_map(|line| line.strip_prefix(series));
            sum += value.map_or(0, |value| value.trim().parse().unwrap());
        }
        sum
    }

    async fn of_billing(&self, unit: &str, direction: &str) -> u64 {
        let labels = format!(r#"direction="{direction}",principal="billing""#);
        let series = format!("sluice_principal_{unit}_total{{{labels}}}");
        self.sum(&series).await
    }

    /// Checks that `billing` has written so many further records, each with a value of two bytes.
    async fn expect_writes(&mut self, records: u64, how: &str) {
        self.expected_writes += records;
        let topic = &self.output;
        let bytes = 2 * self.expected_writes + self.expected_header_bytes;
        for (unit, expected) in [("records", self.expected_writes), ("bytes", bytes)] {
            assert_eq!(self.of_billing(unit, "in").await, expected, "{how}");
            let series = format!(r#"sluice_topic_written_{unit}_total{{topic="{topic}"}}"#);
            assert_eq!(self.sum(&series).await, expected, "{how}");
        }
    }

    /// Checks that `billing` has read the three records once more.
    async fn expect_reads(&mut self, how: &str) {
        self.expected_reads += 3;
        let records = self.of_billing("records", "out").await;
        assert_eq!(records, self.expected_reads, "{how}");
    }

    async fn write_in_every_way(&mut self) {
        let clients = self.clients("billing");
        let client = &clients[0];
        let topic = self.output.clone();

        let with_invalid = json!({"records": [{"value": 10}, {"value": 11, "partition": 9}]});
        client.produce(&topic, &[], with_invalid).await.expect(200);
        self.expect_writes(1, "produce").await;

        let records = json!({"records": [{"value": 10}, {"value": 11}]});
        let query = [("async", "true")];
        client.produce(&topic, &query, &records).await.expect(202);
        self.expect_writes(2, "async").await;

        let message = json!({"topic": topic, "message": 10});
        let produced = client.call(Method::POST, "/produce", message).await;
        produced.expect(200);
        self.expect_writes(1, "one call").await;

        let path = format!("/api/topics/{topic}/ingest");
        client.call(Method::POST, &path, 10).await.expect(200);
        self.expected_header_bytes += ("content-type".len() + "application/json".len()) as u64;
        self.expect_writes(1, "ingest").await;

        let request = client.request(Method::POST, &format!("/topics/{topic}"));
        let request = request.header("content-type", V2_JSON);
        let request = request.body(records.to_string());
        client.send(request).await.expect(200);
        self.expect_writes(2, "REST Proxy v2").await;

        let listed = client.call(Method::GET, "/v3/clusters", ()).await;
        let cluster_id = listed.expect(200)["data"][0]["cluster_id"].clone();
        let cluster_id = cluster_id.as_str().unwrap();
        let path = format!("/v3/clusters/{cluster_id}/topics/{topic}/records");
        let record = json!({"value": {"type": "JSON", "data": 10}});
        client.call(Method::POST, &path, record).await.expect(200);
        self.expect_writes(1, "REST Proxy v3").await;

        let records = json!([{"topic": topic, "value": 10}]);
        for (sequence, client) in (1..).zip(&clients) {
            let body = json!({"writer": "w", "sequence": sequence, "records": records});
            let written = transaction(client, body.clone()).await;
            assert_eq!(written.expect(200)["outcome"], "written");
            let repeated = transaction(client, body).await;
            assert_eq!(repeated.expect(200)["outcome"], "repeated");
        }
        self.expect_writes(3, "transactions").await;
    }

    async fn read_and_write_in_a_session(&mut self) {
        let clients = self.clients("billing");
        let id = subscribe(&clients[0], &billing_session(&self.input)).await;
        let mut bytes = 0;
        for client in &clients {
            let poll = json!({"timeout_ms": 30_000, "max_records": 1});
            let polled = client.consume(&id, poll).await.expect(200);
            bytes += polled.text.trim_end().len() as u64;
            let records = json!([{"topic": self.output, "value": 10}]);
            let body = json!({"cursor": polled["cursor"], "records": records});
            write_and_commit(client, &id, body).await.expect(200);
        }
        let empty = clients[0].consume(&id, json!({"timeout_ms": 0})).await;
        empty.expect(200);
        self.expect_reads("polls").await;
        assert_eq!(self.of_billing("bytes", "out").await, bytes);
        self.expect_writes(3, "write and commit").await;
    }

    async fn read_without_a_session(&mut self) {
        let clients = self.clients("billing");
        let topic = self.input.clone();

        let path = format!("/messages/{topic}");
        clients[0].call(Method::GET, &path, ()).await.expect(200);
        self.expect_reads("newest messages").await;

        let group = unique("billing-group");
        let body =
            json!({"topic": topic, "group_id": group, "max_records": 1, "timeout_ms": 30_000});
        for client in &clients {
            let consumed = client.call(Method::POST, "/consume", &body).await;
            consumed.expect(200);
        }
        self.expect_reads("one call").await;

        let queue = TestQueue::named(&clients[0], &unique("billing-queue"), &[&topic]);
        for client in &clients {
            let worker = queue.through(client);
            let messages = worker.receive_count(1, json!({})).await;
            worker.ack(&messages).await;
        }
        self.expect_reads("receives").await;

        let queue = TestQueue::named(&clients[0], &unique("billing-push"), &[&topic]);
        let push = json!({"push": {"url": self.endpoint.url()}});
        queue.configure(push).await.expect(200);
        eventually(DEADLINE, "the messages are pushed", async || {
            self.endpoint.count(200) == 3
        })
        .await;
        self.expect_reads("push").await;
    }

    async fn read_streams(&mut self) {
        let clients = self.clients("billing");
        let path = format!("/api/topics/{}/stream?from=earliest&until=end", self.input);
        let stream = EventReader::open(clients[0].request(Method::GET, &path)).await;
        stream.last().await;
        self.expect_reads("the stream of a topic").await;

        let id = subscribe(&clients[0], &billing_session(&self.input)).await;
        let path = format!("/api/consumers/{id}/stream");
        let mut stream = EventReader::open(clients[1].request(Method::GET, &path)).await;
        stream.session_values(3).await;
        self.expect_reads("the stream of a session").await;
    }

    async fn read_as_an_instance(&mut self) {
        let clients = self.clients("billing");
        let path = format!("/consumers/{}", unique("billing-group"));
        let settings = json!({"name": "i", "format": "binary", "auto.offset.reset": "earliest"});
        let created = clients[0].call(Method::POST, &path, settings).await;
        created.expect(200);
        let subscription = format!("{path}/instances/i/subscription");
        let topics = json!({"topics": [self.input]});
        let subscribed = clients[0].call(Method::POST, &subscription, topics).await;
        subscribed.expect(204);
        let records = format!("{path}/instances/i/records");
        let mut count = 0;
        eventually(DEADLINE, "the records arrive", async || {
            let polled = clients[1].call(Method::GET, &records, ()).await;
            count += polled.expect(200).json.as_array().unwrap().len();
            count == 3
        })
        .await;
        self.expect_reads("REST Proxy v2").await;
    }

    async fn be_refused(&self) {
        let shop = &self.clients("shop")[0];
        let path = format!("/messages/{}", self.input);
        let mut denied = 0;
        while shop.call(Method::GET, &path, ()).await.status() == Some(403) {
            denied += 1;
            assert!(denied < 1_000, "the limit is never reached");
        }
        let without_key = self.cluster.client(0).call(Method::GET, &path, ()).await;
        without_key.expect(401);
        for (principal, reason, expected) in [
            ("shop", "denied", denied),
            ("shop", "throttled", 1),
            ("anonymous", "denied", 1),
        ] {
            let labels = format!(r#"principal="{principal}",reason="{reason}""#);
            let series = format!("sluice_principal_refusals_total{{{labels}}}");
            assert_eq!(self.sum(&series).await, expected, "{series}");
        }
    }
}

#[tokio::test]
async fn every_way_to_write_and_read_counts_once_for_its_principal() {
    let mut setup = Setup::start().await;
    setup.write_in_every_way().await;
    setup.read_and_write_in_a_session().await;
    setup.read_without_a_session().await;
    setup.read_streams().await;
    setup.read_as_an_instance().await;
    setup.be_refused().await;

    let requests = r#"sluice_principal_requests_total{principal="billing"}"#;
    let clients = setup.clients("billing");
    let id = subscribe(&clients[0], &billing_session(&setup.input)).await;
    let before = setup.sum(requests).await;
    for client in &clients {
        client.position(&id).await.expect(200);
    }
    assert_eq!(setup.sum(requests).await, before + 3);

    // One node reports what another has served.
    let topic = create_topic("billing", 0).await;
    let records = json!({"records": vec![json!({"value": 10}); 5_000]});
    clients[1].produce(&topic, &[], records).await.expect(200);
    let admin = setup.admin(0);
    let usage = eventually(DEADLINE, "all nodes respond", async || {
        let usage = admin.call(Method::GET, "/api/usage?limit=1", ()).await;
        let usage = usage.expect(200).json;
        (usage["silent_nodes"] == json!([])).then_some(usage)
    })
    .await;
    assert_eq!(usage["principals"].as_array().unwrap().len(), 1);
    assert_eq!(usage["principals"][0]["principal"], "billing");
    assert_eq!(usage["topics"][0]["topic"], topic);

    let status = TestNode::builder()
        .subcommand("status")
        .arg("--url")
        .arg(setup.cluster.node(0).admin_url())
        .env("SLUICE_API_KEY", setup.access.key("operator"));
    let (_, printed) = status.run(DEADLINE).await.unwrap();
    assert!(printed.contains("KIB OUT\nbilling "), "{printed}");
}

#[tokio::test]
async fn an_alert_names_the_principal_of_its_group_even_after_the_last_session() {
    let kafka = TestKafka::shared().await;
    let access = access_file();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s").start().await;
    let billing = access.client("billing", &node.client());
    let admin = access.client("operator", &node.admin());
    let topic = create_topic("billing", 10).await;
    let start_session = async || {
        let id = subscribe(&billing, &billing_session(&topic)).await;
        let poll = json!({"timeout_ms": 30_000, "max_records": 1});
        billing.consume(&id, poll).await.expect(200);
        billing.commit(&id, ()).await.expect(200);
        id
    };
    start_session().await;
    let ended = start_session().await;
    billing.delete(&ended).await.expect(204);
    kafka.delete_records(&topic, 0, 8).await.unwrap();

    let alerts = eventually(DEADLINE, "both groups have lost records", async || {
        let listed = admin.call(Method::GET, "/api/alerts", ()).await;
        let mut alerts: Vec<Value> = listed.expect(200)["alerts"].as_array().unwrap().clone();
        alerts.retain(|alert| alert["kind"] == "records_deleted");
        (alerts.len() == 2).then_some(alerts)
    })
    .await;
    let text = metrics(&admin).await;
    for alert in alerts {
        assert_eq!(alert["principal"], "billing", "{alert}");
        let group = &alert["group_id"];
        let labels =
            format!(r#"group={group},kind="records_deleted",node_name="",principal="billing""#);
        assert!(text.contains(&labels), "{labels} in {text}");
    }
}
