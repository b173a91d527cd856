//! Tests that a record which names the id of another team's schema does not reveal that schema.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, ApiClient, TestCluster, TestEndpoint, TestKafka, TestNode, TestQueue,
    TestSchemaRegistry, eventually, unique,
};

use super::avro::URL_VARIABLE;
use super::schemas::{all, create_topic, messages, poll};
use crate::streams::{open, values};

const DEADLINE: Duration = Duration::from_secs(60);
const RULES: &str = r#"
    [role.shop]
    read = ["shop*"]
    groups = ["shop*"]
    manage_queues = ["shop*"]
    write = ["shop*"]
    push_queues = ["shop*"]
    [role.auditor]
    read = ["shop*"]
    view_schemas = ["billing*"]
    manage_queues = ["shop*"]
    write = ["shop*"]
    [[role.tenant.read_where]]
    topics = ["shop*"]
    value."/secret" = "7""#;
/// Registers a new schema whose only field is an integer of this name.
pub(crate) async fn register_field(subject: &str, field: &str) -> u32 {
    let registry = TestSchemaRegistry::shared().await;
    registry.register(subject, &schema(subject, field)).await
}

/// Schemas of different names get different ids.
fn schema(name: &str, field: &str) -> Value {
    let name = name.replace(['-', '.'], "_");
    json!({"type": "record", "name": name, "fields": [{"name": field, "type": "int"}]})
}

/// Returns a record with this schema, whose field is 7.
pub(crate) fn seven(id: u32) -> TestRecord {
    TestRecord::value(framed_seven(id))
}

fn framed_seven(id: u32) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], &[14]].concat()
}

async fn get(client: &ApiClient, path: &str) -> Value {
    client.call(Method::GET, path, ()).await.expect(200).json
}

/// Checks the three records of the test: of the topic's own schema, a foreign one, and that of another
/// topic of the team.
#[track_caller]
fn assert_only_foreign_is_hidden(records: &[Value]) {
    assert_eq!(records[0]["value"], json!({"own": 7}));
    assert_eq!(records[1]["value_encoding"], "base64");
    let reason = records[1]["value_error"].as_str().unwrap();
    assert!(reason.contains("view_schemas"), "{reason}");
    assert_eq!(records[2]["value"], json!({"copied": 7}));
    let text = json!(records).to_string();
    assert!(
        !text.contains("secret") && !text.contains("billing"),
        "{text}"
    );
}

#[tokio::test]
async fn no_api_decodes_a_record_with_a_schema_that_its_reader_may_not_see() {
    let access = AccessFile::create(&["shop", "auditor", "tenant"], RULES).unwrap();
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let endpoint = TestEndpoint::start(|_| 200.into());
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .env(URL_VARIABLE, registry.url())
        .env("SLUICE_CLUSTER__ID", unique("hidden"))
        .env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
    let node = node.start().await;
    let [shop, auditor, tenant] =
        ["shop", "auditor", "tenant"].map(|name| access.client(name, &node.client()));
    let topic = create_topic("shop").await;
    let foreign_subject = format!("{}-value", unique("billing"));
    let own = register_field(&format!("{topic}-value"), "own").await;
    let foreign = register_field(&foreign_subject, "secret").await;
    let copied = register_field(&format!("{}-shop.Order", unique("shop")), "copied").await;

    // Streams share the JSON of a record, so the one with the right reads first.
    let (mut of_auditor, start) = open(&auditor, &topic, "value_format=auto").await;
    let records = [own, foreign, copied].map(seven);
    kafka.produce(&topic, records).await.unwrap();
    assert_eq!(values(&mut of_auditor, 3).await.0[1], json!({"secret": 7}));
    let query = format!("value_format=auto&after={start}");
    let (mut stream, _) = open(&shop, &topic, &query).await;
    let streamed = values(&mut stream, 3).await.0;

    let newest = messages(&shop, &topic, "value_format=auto").await;
    assert_only_foreign_is_hidden(&newest);
    assert_eq!(json!(streamed), all(&newest, "value"));
    let page = format!("/api/topics/{topic}/records?value_format=auto&from=earliest");
    assert_only_foreign_is_hidden(get(&shop, &page).await["records"].as_array().unwrap());

    let body = json!({"group_id": unique("shop"), "topics": [topic], "auto_offset_reset": "earliest",
        "value_format": "auto"});
    let session = shop.subscribe(body).await.expect(200);
    assert_only_foreign_is_hidden(&poll(&shop, session.str_field("consumer_id"), 3).await);

    let body = json!({"topic": topic, "group_id": unique("shop"), "value_format": "auto",
        "timeout_ms": 20_000});
    let mut consumed = Vec::new();
    while consumed.len() < 3 {
        let response = shop.call(Method::POST, "/consume", &body).await.expect(200);
        assert_ne!(response["count"], 0);
        consumed.extend_from_slice(response["messages"].as_array().unwrap());
    }
    assert_only_foreign_is_hidden(&consumed);

    let queue = TestQueue::named(&shop, &unique("shop"), &[&topic]);
    let configured = queue.configure(json!({"start": "earliest"})).await;
    configured.expect(200);
    let mut received = Vec::new();
    while received.len() < 3 {
        let body = json!({"max_records": 3, "value_format": "auto"});
        let response = queue.post("receive", body).await.expect(200);
        assert_ne!(response["messages"], json!([]));
        received.extend_from_slice(response["messages"].as_array().unwrap());
    }
    received.sort_by_key(|message| message["offset"].as_i64());
    assert_only_foreign_is_hidden(&received);
    queue.delete().await.expect(204);

    let queue = TestQueue::named(&shop, &unique("shop"), &[&topic]);
    let push = json!({"url": endpoint.url(), "value_format": "auto"});
    let options = json!({"start": "earliest", "max_deliveries": 1, "push": push});
    queue.configure(options).await.expect(200);
    eventually(DEADLINE, "all messages have ended", async || {
        let shown = queue.describe().await.expect(200);
        shown["dead_letters"] == 1 && endpoint.count(200) == 2
    })
    .await;
    let dead = queue.get("messages?state=dead").await.expect(200).text;
    assert!(dead.contains("view_schemas"), "{dead}");
    assert!(!dead.contains("secret"), "{dead}");
    queue.delete().await.expect(204);

    // A client's filter cannot test a guess, but that of a role still selects the record.
    for guess in ["/secret=7", "/secret=8", "/wrong=7"] {
        let query = format!("value_format=auto&value={guess}");
        let found = messages(&shop, &topic, &query).await;
        assert_eq!(all(&found, "offset"), json!([1]), "{guess}");
    }
    let of_tenant = messages(&tenant, &topic, "value_format=auto").await;
    assert_eq!(all(&of_tenant, "value"), json!([newest[1]["value"]]));

    // Apicurio's global id is another name for the schema.
    let other = create_topic("shop").await;
    let mut records = Vec::new();
    for subject in [&format!("{topic}-value"), &foreign_subject] {
        let id = registry.global_id(subject).await.to_be_bytes();
        records.push(TestRecord::value([14]).header("apicurio.value.globalId", id));
    }
    records.push(seven(copied));
    kafka.produce(&other, records).await.unwrap();
    assert_only_foreign_is_hidden(&messages(&shop, &other, "value_format=auto").await);

    let same = schema(&foreign_subject, "secret");
    assert_eq!(
        registry.register(&format!("{other}-value"), &same).await,
        foreign
    );
    let read = messages(&shop, &topic, "value_format=auto").await;
    assert_eq!(read[1]["value"], json!({"secret": 7}));
}

#[tokio::test]
async fn a_queue_compares_a_key_only_with_a_schema_that_the_caller_may_see() {
    let access = AccessFile::create(&["shop", "auditor"], RULES).unwrap();
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).access(&access);
    let cluster = cluster.env(URL_VARIABLE, registry.url()).start().await;
    let topic = create_topic("shop").await;
    let own = register_field(&format!("{topic}-key"), "id").await;
    let foreign = register_field(&format!("{}-key", unique("billing")), "id").await;
    let jobs = [own, foreign].map(|id| TestRecord::value("job").key(framed_seven(id)));
    kafka.produce(&topic, jobs).await.unwrap();
    let name = unique("shop");
    let queue_of = |principal, node| {
        TestQueue::named(
            &access.client(principal, &cluster.client(node)),
            &name,
            &[&topic],
        )
    };
    let [shop, auditor] = ["shop", "auditor"].map(|principal| queue_of(principal, 0));
    shop.configure(json!({"start": "earliest"}))
        .await
        .expect(200);
    // Each caller asks the owner and the other nodes, and has its own number of matches.
    let callers =
        (0..3).flat_map(|node| [(queue_of("shop", node), 1), (queue_of("auditor", node), 2)]);
    let callers = Vec::from_iter(callers);

    let key = r#"{"id":7}"#;
    let get_selected = async |queue: &TestQueue, path: &str| {
        let path = format!("{path}?key=%7B%22id%22%3A7%7D");
        queue.get(&path).await.expect(200).json
    };
    let listed = async |queue: &TestQueue, path: &str, member: &str| {
        get_selected(queue, path).await[member]
            .as_array()
            .unwrap()
            .len()
    };
    let counted = async |queue: &TestQueue, action: &str, member: &str| {
        let body = json!({"key": key, "dry_run": true});
        queue.post(action, body).await.expect(200)[member].clone()
    };
    eventually(DEADLINE, "the queue knows both jobs", async || {
        counted(&auditor, "cancel", "cancelled").await == 2
    })
    .await;
    for (queue, matches) in &callers {
        assert_eq!(counted(queue, "cancel", "cancelled").await, *matches);
        assert_eq!(listed(queue, "messages", "messages").await, *matches);
    }

    let received = shop.receive_count(2, json!({})).await;
    shop.finish("reject", &received, json!({})).await;
    eventually(DEADLINE, "both jobs are dead letters", async || {
        listed(&auditor, "dead-letters", "dead_letters").await == 2
    })
    .await;
    for (queue, matches) in &callers {
        assert_eq!(
            listed(queue, "dead-letters", "dead_letters").await,
            *matches
        );
        let reasons = get_selected(queue, "dead-letters/reasons").await;
        assert_eq!(reasons["reasons"][0]["count"], *matches);
        for found in [reasons, get_selected(queue, "dead-letters").await] {
            assert_eq!(found["complete"], *matches == 2, "{found}");
            assert_eq!(found["undecodable_keys"], 2 - *matches, "{found}");
        }
        assert_eq!(counted(queue, "redrive", "redriven").await, *matches);
    }

    // A replay outlives its request, so it has only the schemas of the topic.
    let all = json!({"all": true});
    shop.post("redrive", all).await.expect(200);
    shop.ack(&shop.receive_count(2, json!({})).await).await;
    assert_eq!(counted(&shop, "replay", "matching").await, 1);
    shop.post("replay", json!({"key": key})).await.expect(200);
    let replayed = shop.receive_count(1, json!({})).await;
    assert_eq!(Vec::from_iter(replayed.iter().map(|it| it.offset)), [0]);
    shop.ack(&replayed).await;
    eventually(DEADLINE, "the replay has ended", async || {
        let replays = shop.get("replays").await.expect(200);
        let replay = &replays["replays"][0];
        replay["state"] == "incomplete" && replay["deleted_offsets"] == 1
    })
    .await;
    shop.delete().await.expect(204);
}
