//! Tests Avro records with a real schema registry.
//!
//! ```text
//! writing.rs       JSON is written as Avro: types, schemas by subject and id, invalid values
//! reading.rs       Avro is read as JSON, also records of other producers and invalid bytes
//! java_schemas.rs  schemas that Java accepts, although the specification does not allow them
//! unavailable.rs   a registry that is down or frozen, and comes back
//! requests.rs      the credentials and the number of requests that a node sends to the registry
//! ```

mod java_schemas;
mod reading;
mod requests;
mod unavailable;
mod writing;

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::StoredRecord;
use sluice_tests::{
    ApiClient, ApiResponse, ApiResult, SharedFixture, TestKafka, TestNode, TestNodeBuilder,
    TestSchemaRegistry, unique,
};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

pub(super) const URL_VARIABLE: &str = "SLUICE_SCHEMA_REGISTRY__URL";

/// Returns the node that most tests share.
pub(super) async fn node() -> &'static TestNode {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    let start = async || {
        let registry = TestSchemaRegistry::shared().await;
        let node = node_builder(&registry.url()).await;
        node.env("SLUICE_SCHEMA_REGISTRY__LATEST_TTL", "1s")
            .start()
            .await
    };
    NODE.get_or_init(start).await
}

/// Topics whose names begin with `strict` require their schema.
pub(super) async fn node_builder(url: &str) -> TestNodeBuilder {
    TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env(URL_VARIABLE, url)
        .env("SLUICE_SCHEMA_REGISTRY__REQUIRED_FOR_VALUES", "strict*")
        .env("SLUICE_SCHEMA_REGISTRY__REQUIRED_FOR_KEYS", "strict-keys*")
}

/// A topic for one test.
struct AvroTopic {
    kafka: &'static TestKafka,
    registry: &'static TestSchemaRegistry,
    client: ApiClient,
    name: String,
}

impl AvroTopic {
    /// Creates a topic, with a client of the shared node.
    async fn create() -> Self {
        Self::create_for(node().await.client()).await
    }

    async fn create_for(client: ApiClient) -> Self {
        let kafka = TestKafka::shared().await;
        let name = unique("orders");
        kafka.create_topic(&name, 1).await.unwrap();
        Self {
            kafka,
            registry: TestSchemaRegistry::shared().await,
            client,
            name,
        }
    }

    /// Registers the schema of the topic's values with the default subject name.
    async fn register_value_schema(&self, schema: &Value) -> u32 {
        let subject = format!("{}-value", self.name);
        self.registry.register(&subject, schema).await
    }

    /// Writes records whose values are Avro. `query` is added to the query string.
    async fn write_avro(&self, query: &str, records: &Value) -> ApiResult {
        self.write_records(&format!("?value.format=avro{query}"), records)
            .await
    }

    async fn write_records(&self, query: &str, records: &Value) -> ApiResult {
        let path = format!("/api/topics/{}/produce{query}", self.name);
        let body = json!({ "records": records });
        self.client.call(Method::POST, &path, body).await
    }

    /// Subscribes a session with Avro values. The fields in `options` replace fields of the body or
    /// are added.
    async fn subscribe(&self, options: Value) -> AvroSession {
        let mut body = json!({
            "group_id": unique("group"),
            "topics": [self.name],
            "auto_offset_reset": "earliest",
            "value_format": "avro",
        });
        for (name, value) in options.as_object().unwrap() {
            body[name] = value.clone();
        }
        let subscribed = self.client.subscribe(body).await.expect(200);
        AvroSession {
            client: self.client.clone(),
            id: subscribed.str_field("consumer_id").to_owned(),
        }
    }

    /// Returns all records of the topic, read by a native consumer.
    async fn read_all(&self) -> Vec<StoredRecord> {
        self.kafka.read_all(&self.name).await.unwrap()
    }
}

struct AvroSession {
    client: ApiClient,
    id: String,
}

impl AvroSession {
    async fn poll(&self, body: Value) -> ApiResult {
        self.client.consume(&self.id, body).await
    }

    /// Polls until this number of records has arrived.
    async fn read(&self, count: usize) -> Vec<Value> {
        let mut records = Vec::new();
        while records.len() < count {
            let polled = self.poll(json!({"timeout_ms": 20_000})).await.expect(200);
            assert!(!polled.records().is_empty(), "{} of {count}", records.len());
            records.extend_from_slice(polled.records());
        }
        assert_eq!(records.len(), count);
        records
    }

    /// Returns the values of the next records.
    async fn values(&self, count: usize) -> Vec<Value> {
        let records = self.read(count).await;
        records
            .iter()
            .map(|record| record["value"].clone())
            .collect()
    }
}

/// Returns the error code of each record, or `None` if the record was written.
#[track_caller]
fn error_codes(response: &ApiResponse) -> Vec<Option<&str>> {
    let entries = response["offsets"].as_array().expect("offsets is a list");
    let code = |entry: &'_ Value| {
        if entry["offset"].is_i64() {
            None
        } else {
            Some(())
        }
    };
    let coded = |entry| code(entry).and_then(|()| entry["error"]["code"].as_str());
    entries.iter().map(coded).collect()
}

pub(super) fn with_schema_id(id: u32, data: &[u8]) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], data].concat()
}

/// Returns the schema of a record with one string. Its data is the length and the string.
pub(super) fn note_schema() -> Value {
    json!({"type": "record", "name": "Note", "fields": [{"name": "text", "type": "string"}]})
}

/// Encodes a record of [`note_schema`].
pub(super) fn encode_note(text: &str) -> Vec<u8> {
    assert!(text.len() < 64);
    [&[u8::try_from(text.len() * 2).unwrap()], text.as_bytes()].concat()
}

async fn metric(node: &TestNode, name: &str) -> f64 {
    let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
    let text = metrics.expect(200).text;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_else(|| panic!("there is no {name}"))
        .trim()
        .parse()
        .unwrap()
}
