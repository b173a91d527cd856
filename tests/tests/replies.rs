//! Tests `POST /api/topics/{topic}/request` and `GET /api/topics/{topic}/reply`. `make replies` does so
//! with Spring and NestJS, while nodes are killed.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{StoredRecord, TestRecord};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestNode, TestTopic, eventually};

use crate::transactions::keys::{is_replayed, post};

const DEADLINE: Duration = Duration::from_secs(60);
const CORRELATION: &str = "kafka_correlationId";

/// A topic for requests, and one for their replies.
struct Topics {
    requests: TestTopic,
    replies: TestTopic,
}

impl Topics {
    async fn create() -> Self {
        let (requests, replies) = tokio::join!(TestTopic::create(1), TestTopic::create(3));
        Self { requests, replies }
    }

    fn client(&self) -> &ApiClient {
        self.requests.client()
    }

    fn path(&self, query: &str) -> String {
        let requests = self.requests.name();
        let replies = self.replies.name();
        format!("/api/topics/{requests}/request?reply_topic={replies}&{query}")
    }

    async fn request(&self, query: &str, body: Value) -> ApiResult {
        let path = self.path(query);
        self.client().call(Method::POST, &path, body).await
    }

    async fn stored(&self) -> Vec<StoredRecord> {
        let reading = self.requests.kafka().read_all(self.requests.name());
        reading.await.unwrap()
    }

    async fn wait_until_stored(&self, count: usize) -> Vec<StoredRecord> {
        eventually(DEADLINE, "the requests are stored", async || {
            Some(self.stored().await).filter(|stored| stored.len() == count)
        })
        .await
    }
}

fn header<'a>(record: &'a StoredRecord, name: &str) -> &'a str {
    let (_, value) = record.headers.iter().find(|it| it.0 == name).expect(name);
    str::from_utf8(value.as_deref().unwrap()).unwrap()
}

fn reply_to(response: &ApiResponse, value: &str) -> TestRecord {
    TestRecord::value(value).header(CORRELATION, response.str_field("correlation_id"))
}

/// Continues the wait of a response with status 202.
pub(crate) async fn follow(client: &ApiClient, pending: &ApiResponse, wait_ms: u32) -> ApiResult {
    let url = pending.str_field("url");
    assert_eq!(pending.header("location"), Some(url));
    let url = format!("{url}&timeout_ms={wait_ms}");
    client.call(Method::GET, &url, ()).await
}

#[tokio::test]
async fn concurrent_requests_get_their_own_replies() {
    let topics = Topics::create().await;
    let send = |query, number: i32| topics.request(query, json!({"value": number}));
    // The replies to these come while nobody waits for them.
    let early = join_all((0..10).map(|number| send("timeout_ms=0", number))).await;
    let waiting = join_all((10..30).map(|number| send("timeout_ms=30000", number)));
    let (waited, stored) = tokio::join!(waiting, async {
        let stored = topics.wait_until_stored(30).await;
        let replies = stored.iter().rev().map(|request| {
            assert_eq!(header(request, "kafka_replyTopic"), topics.replies.name());
            TestRecord::value(request.text()).header(CORRELATION, header(request, CORRELATION))
        });
        topics.replies.produce(Vec::from_iter(replies)).await;
        stored
    });

    for (number, result) in (10..).zip(waited) {
        let response = result.expect(200);
        assert_eq!(response["reply"]["value"], number);
        let request = stored.iter().find(|it| it.text() == number.to_string());
        let request = request.unwrap();
        assert_eq!(response["correlation_id"], header(request, CORRELATION));
        let position =
            json!({"topic": topics.requests.name(), "partition": 0, "offset": request.offset});
        assert_eq!(response["request"], position);
    }
    let elsewhere = TestNode::shared_with_tls().await.client();
    for (number, result) in (0..).zip(early) {
        let response = follow(&elsewhere, &result.expect(202), 30_000).await;
        let response = response.expect(200);
        assert_eq!(response["reply"]["value"], number);
        assert!(response.json.get("request").is_none());
    }
}

#[tokio::test]
async fn the_url_keeps_the_headers_and_formats_of_its_request() {
    let topics = Topics::create().await;
    let query = "timeout_ms=0&correlation_header=my%20id&reply_topic_header=to&value_format=binary";
    let body = json!({"value": "plain", "value_format": "string", "headers": {"own": "1"}});
    let first = topics.request(query, body).await.expect(202);
    let id = first.str_field("correlation_id");
    let stored = topics.wait_until_stored(1).await;
    assert_eq!(stored[0].text(), "plain");
    let headers = ["own", "my id", "to"].map(|name| header(&stored[0], name));
    assert_eq!(headers, ["1", id, topics.replies.name()]);

    topics.replies.produce([reply_to(&first, "no")]).await;
    let second = follow(topics.client(), &first, 100).await.expect(202);
    let reply = TestRecord::value("yes").header("my id", id);
    topics.replies.produce([reply]).await;
    let third = follow(topics.client(), &second, 30_000).await.expect(200);
    assert_eq!(third["reply"]["value"], "eWVz");
}

#[tokio::test]
async fn a_repeat_writes_nothing_and_gets_the_same_reply_at_another_node() {
    let topics = Topics::create().await;
    let body = json!({"value": 1, "delay_ms": 1});
    let first = post(topics.client(), &topics.path("timeout_ms=0"), "a", &body).await;
    let first = first.expect(202);
    assert!(!is_replayed(&first));
    let others = (0..50).map(|_| TestRecord::value("0").header(CORRELATION, "other"));
    let reply = reply_to(&first, "2").timestamp(1);
    topics.replies.produce(others.chain([reply])).await;

    let elsewhere = TestNode::shared_with_tls().await.client();
    for client in [topics.client(), &elsewhere] {
        let repeat = post(client, &topics.path("timeout_ms=30000"), "a", &body).await;
        let repeat = repeat.expect(200);
        assert!(is_replayed(&repeat));
        assert_eq!(repeat["reply"]["value"], 2);
        assert_eq!(repeat["correlation_id"], first["correlation_id"]);
        assert_eq!(repeat["request"], first["request"]);
    }
    for (query, body) in [("", &json!({"value": 3})), ("correlation_header=x", &body)] {
        let other = post(&elsewhere, &topics.path(query), "a", body).await;
        other.expect_problem(422, "idempotency_key_reused");
    }
    assert_eq!(topics.stored().await.len(), 1);
}

#[tokio::test]
async fn a_reply_that_may_have_been_deleted_is_reported() {
    let topics = Topics::create().await;
    let client = topics.client();
    let replies = &topics.replies;
    let path = topics.path("timeout_ms=0");
    let body = json!({"value": 1});
    let lost = post(client, &path, "lost", &body).await.expect(202);
    let kept = post(client, &path, "kept", &body).await.expect(202);
    let both = [&lost, &kept].map(|request| reply_to(request, "2").partition(0));
    replies.produce(both).await;
    let deleting = replies.kafka().delete_records(replies.name(), 0, 1);
    deleting.await.unwrap();

    let elsewhere = TestNode::shared_with_tls().await.client();
    follow(&elsewhere, &kept, 0).await.expect(200);
    let followed = follow(&elsewhere, &lost, 0).await;
    followed.expect_problem(410, "reply_lost");
    let repeat = post(&elsewhere, &path, "lost", &body).await;
    let repeat = repeat.expect_problem(410, "reply_lost");
    assert_eq!(repeat["request"], lost["request"]);

    let pending = post(client, &path, "later", &body).await.expect(202);
    replies.recreate(3).await;
    eventually(DEADLINE, "the node knows the new topic", async || {
        follow(client, &pending, 1_000).await.code() == Some("reply_lost")
    })
    .await;
    replies.produce([reply_to(&pending, "3")]).await;
    let late = follow(client, &pending, 30_000).await.expect(200);
    assert_eq!(late["reply"]["value"], 3);
}

#[tokio::test]
async fn a_request_that_cannot_get_a_reply_is_refused_before_it_is_written() {
    let topics = Topics::create().await;
    let record = json!({"value": 1});
    for (query, body, field) in [
        ("timeout_ms=-1", &record, "timeout_ms"),
        (
            "correlation_header=kafka_replyTopic",
            &record,
            "reply_topic_header",
        ),
        (
            "",
            &json!({"value": 1, "headers": {CORRELATION: "mine"}}),
            "headers",
        ),
        (
            "",
            &json!({"value": 1, "headers": {"kafka_replyTopic": "t"}}),
            "headers",
        ),
        ("", &json!({"records": [{"value": 1}]}), "records"),
        ("", &json!({"key": "k"}), "value"),
        (
            "",
            &json!({"value": 1, "value_schema": "s"}),
            "value_schema",
        ),
        ("", &json!([1]), "body"),
    ] {
        let refused = topics.request(query, body.clone()).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(refused["errors"][0]["field"], field, "{query} {body}");
    }
    let refused = topics.request("value_format=avro", record.clone()).await;
    refused.expect_problem(422, "schema_registry_not_configured");
    let refused = topics
        .request("", json!({"value": 1, "partition": 7}))
        .await;
    refused.expect_problem(404, "partition_not_found");

    let name = topics.requests.name();
    let with_reply_topic = async |reply_topic: &str| {
        let path = format!("/api/topics/{name}/request?reply_topic={reply_topic}");
        topics.client().call(Method::POST, &path, &record).await
    };
    let own = with_reply_topic(name).await;
    own.expect_problem(422, "invalid_field");
    let compacted = TestTopic::create_with(1, &[("cleanup.policy", "compact")]).await;
    let refused = with_reply_topic(compacted.name()).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "reply_topic");
    for missing in ["no-such-reply-topic", "__sluice-keys"] {
        let refused = with_reply_topic(missing).await;
        refused.expect_problem(404, "topic_not_found");
    }
    assert!(topics.stored().await.is_empty());
}

#[tokio::test]
async fn a_waiting_request_holds_no_produce_memory_and_gets_202_when_its_node_stops() {
    let topics = Topics::create().await;
    let node = TestNode::builder().kafka(topics.requests.kafka());
    let node = node.start().await;
    let client = node.client();
    let path = topics.path("timeout_ms=300000");
    let body = json!({"value": 1});
    let (pending, ()) = tokio::join!(post(&client, &path, "a", &body), async {
        topics.wait_until_stored(1).await;
        eventually(DEADLINE, "the body is freed", async || {
            let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
            metrics
                .expect(200)
                .text
                .contains("\nsluice_producer_buffered_bytes 0\n")
        })
        .await;
        node.sigterm();
    });
    let pending = pending.expect(202);
    topics.replies.produce([reply_to(&pending, "2")]).await;
    let response = follow(topics.client(), &pending, 30_000).await.expect(200);
    assert_eq!(response["reply"]["value"], 2);
}
