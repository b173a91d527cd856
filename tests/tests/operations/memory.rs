//! Sends the load that needs the most memory to a node.

use std::io::Write;

use bytes::Bytes;
use flate2::write::GzEncoder;
use futures::StreamExt;
use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{
    ApiClient, SeededRng, TestKafka, TestNode, TestQueue, TestSchemaRegistry, eventually, unique,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::DEADLINE;

/// The least that can be configured.
const MEMORY_BYTES: u64 = 512 << 20;
/// The parts of that memory for sessions and keys, for responses and for the allocator.
const MAX_GROWTH: u64 = (160 + 32 + 64) << 20;
/// With it, a node has one worker process for schemas, which the kernel limits to this.
const WORKER_BYTES: u64 = 64 << 20;
const RECORD_BYTES: usize = 900_000;
/// How many clients use each route.
const CLIENTS: usize = 6;
const SESSIONS: usize = 50;
const STREAMS: usize = 100;
const ITEMS: usize = 40_000;

/// Sends a body from all clients at once. The node may refuse it, but not as invalid.
async fn flood(client: &ApiClient, path: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) {
    let body = body.into();
    let requests = (0..CLIENTS).map(|_| {
        let request = client.request(Method::POST, path).body(body.clone());
        let add = |request: reqwest::RequestBuilder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        client.send(headers.iter().fold(request, add))
    });
    for response in join_all(requests).await {
        // The node can close the connection of a refused request before all of it is sent.
        let Ok(response) = response.into_result() else {
            continue;
        };
        let is_served = matches!(response.status, 200 | 202 | 408 | 413 | 429 | 500.. if response.json["code"] != "internal");
        assert!(is_served, "{path}: {} {}", response.status, response.text);
    }
}

async fn flood_with_json(client: &ApiClient, path: &str, body: Value) {
    let headers = [("content-type", "application/json")];
    flood(client, path, &headers, body.to_string()).await;
}

/// Writes large bodies, and small ones that grow when they are decompressed.
async fn write_large_bodies(client: &ApiClient, topic: &str) {
    let value = "x".repeat(RECORD_BYTES);
    let records = |record: Value| json!({"records": vec![record; 16]});
    let mut lines = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    (0..16).for_each(|_| writeln!(lines, "\"{value}\"").unwrap());
    let gzip = [
        ("content-type", "application/x-ndjson"),
        ("content-encoding", "gzip"),
    ];
    let v2 = [("content-type", "application/vnd.kafka.json.v2+json")];
    let v3 = [("content-type", "application/json")];
    let paths = [
        format!("/api/topics/{topic}/produce?compression=lz4"),
        format!("/api/topics/{topic}/produce?compression=lz4&async=true"),
        format!("/api/topics/{topic}/ingest?compression=lz4"),
        format!("/topics/{topic}"),
        format!("/v3/clusters/c/topics/{topic}/records"),
    ];
    let record = json!({"topic": topic, "value": value});
    tokio::join!(
        flood_with_json(client, &paths[0], records(json!({"value": value}))),
        flood_with_json(client, &paths[1], records(json!({"value": value}))),
        flood(client, &paths[2], &gzip, lines.finish().unwrap()),
        flood(
            client,
            &paths[3],
            &v2,
            records(json!({"value": value})).to_string()
        ),
        flood(
            client,
            &paths[4],
            &v3,
            json!({"value": {"data": value, "type": "STRING"}})
                .to_string()
                .repeat(16)
        ),
        flood_with_json(client, "/api/transactions", records(record.clone())),
        flood_with_json(client, "/produce", record),
    );
}

/// Registers a schema of each format. Returns the path that writes with it, and a body with many
/// small items, which take much more memory while they are converted.
async fn prepare_schemas(client: &ApiClient, topic: &str) -> Vec<(String, Value)> {
    let field = json!({"name": "text", "type": "string", "default": "x".repeat(1_000)});
    let item = json!({"type": "record", "name": "Item", "fields": [field]});
    let avro = json!({"type": "array", "items": item}).to_string();
    let protobuf = "syntax = \"proto3\"; message All { repeated Item items = 1; } message Item { int32 n = 1; }";
    let json_schema = json!({"properties": {}, "items": {"required": ["n"]}}).to_string();
    let items = vec![json!({"n": 1}); ITEMS];
    let mut writes = Vec::new();
    for (format, schema, value) in [
        ("avro", &*avro, json!(vec![json!({}); ITEMS])),
        ("protobuf", protobuf, json!({"items": items})),
        ("json_schema", &json_schema, json!(items)),
    ] {
        let path = register(client, topic, format, schema).await;
        writes.push((path, json!({"records": [{"value": value}]})));
    }
    writes
}

/// Returns the path that writes with this schema.
async fn register(client: &ApiClient, topic: &str, format: &str, schema: &str) -> String {
    let query = format!("value_format={format}&value_schema={}", unique(format));
    let path = format!("/api/topics/{topic}/produce?{query}");
    write_until_served(client, &path, &registration(schema)).await;
    path
}

fn registration(schema: &str) -> Value {
    json!({"register_value_schema": {"schema": schema}, "records": [{"key": 1, "value": null}]})
}

const STRUCT: &str = "syntax = \"proto3\"; import \"google/protobuf/struct.proto\";
                      message All { google.protobuf.Struct any = 1; }";

/// Returns requests that would need far more memory or time than their size suggests. Each has a
/// path, a body, and a text that its response contains unless the node is busy.
async fn prepare_expansions(client: &ApiClient, topic: &str) -> Vec<(String, Value, &'static str)> {
    let strings =
        json!({"properties": {}, "anyOf": vec![json!({"type": "string", "minLength": 1}); 50]});
    let validated = register(client, topic, "json_schema", &strings.to_string()).await;
    let numbers = vec![0; 150_000];
    let record = |value| json!({"records": [{"value": value}]});
    let patterns = (0..1_000).map(|it| json!({"pattern": format!("^.{{1,500}}{it}$")}));
    let patterns = json!({"properties": {}, "anyOf": Value::from_iter(patterns)});
    let nested = |inner| (0..16).fold(inner, |inner, _| json!({"a": inner}));
    let pointers = (0..4).map(|it| format!("&header_pointer=h{it}={}", "/a".repeat(16)));
    let pointers = format!(
        "key_pointer={}{}",
        "/a".repeat(16),
        String::from_iter(pointers)
    );
    vec![
        (validated.clone(), record(json!(numbers)), "schema_mismatch"),
        (
            validated,
            registration(&patterns.to_string()),
            "raise limits.schema_bytes",
        ),
        (
            register(client, topic, "protobuf", STRUCT).await,
            record(json!({"any": {"a": numbers}})),
            "record_too_large",
        ),
        (
            "/api/consumers/subscribe".to_owned(),
            json!({"topics": vec![nested(json!(0)); 10_000]}),
            "raise limits.memory_bytes",
        ),
        (
            format!("/api/topics/{topic}/ingest?{pointers}"),
            nested(json!(numbers[..100_000])),
            "\"written\":1",
        ),
    ]
}

async fn expand(client: &ApiClient, (path, body, expected): &(String, Value, &str)) {
    eventually(3 * DEADLINE, "the node is not busy", async || {
        let response = client.call(Method::POST, path, body).await.into_result();
        let response = response.map_err(|error| error.to_string())?;
        if matches!(response.status, 408 | 429 | 503 | 504) {
            return Err(response.text);
        }
        assert!(
            response.text.contains(expected),
            "{path}: {}",
            response.text
        );
        Ok(())
    })
    .await;
}

async fn start_node(kafka: &TestKafka) -> TestNode {
    TestNode::builder()
        .kafka(kafka)
        .env(
            "SLUICE_SCHEMA_REGISTRY__URL",
            TestSchemaRegistry::shared().await.url(),
        )
        .env("SLUICE_LIMITS__MEMORY_BYTES", MEMORY_BYTES)
        .env("SLUICE_HTTP__HEADER_TIMEOUT", "60s")
        .start()
        .await
}

async fn write_until_served(client: &ApiClient, path: &str, body: &Value) {
    eventually(3 * DEADLINE, "the node has capacity", async || {
        let response = client.call(Method::POST, path, body).await.into_result();
        match response.map_err(|error| error.to_string())? {
            response if response.status == 200 || response.text.contains("record_too_large") => {
                Ok(())
            }
            response => Err(response.text),
        }
    })
    .await;
}

/// Returns the ids of new sessions, each in its own group.
async fn subscribe(client: &ApiClient, topic: &str, sessions: usize) -> Vec<String> {
    let subscribe = async |_| {
        let body = json!({"group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let session = client.subscribe(body).await.expect(200);
        session.str_field("consumer_id").to_owned()
    };
    let sessions = futures::stream::iter(0..sessions).map(subscribe);
    sessions.buffer_unordered(20).collect().await
}

/// Begins to read through every route, and takes only the first bytes of each response.
async fn read_slowly(client: &ApiClient, topic: &str, sessions: &[String]) -> Vec<RawConnection> {
    let queue = TestQueue::new(client, &[topic]);
    queue.configure(json!({})).await.expect(200);
    let stream = (format!("/api/topics/{topic}/stream?from=earliest"), None);
    let mut requests = vec![stream; STREAMS];
    for id in sessions {
        requests.push((format!("/api/consumers/{id}/consume"), Some(json!({}))));
    }
    for _ in 0..CLIENTS {
        let call = json!({"topic": topic, "max_records": 1000});
        let receive = queue.receive_body(&json!({"max_records": 100}));
        requests.extend([
            (format!("/messages/{topic}?max_records=100"), None),
            ("/consume".to_owned(), Some(call)),
            (format!("{}/receive", queue.path()), Some(receive)),
        ]);
    }
    let read = async |(path, body): (String, Option<Value>)| {
        let mut connection = RawConnection::open_with_small_buffer(client).await;
        match body {
            Some(body) => connection.post(&path, &body).await,
            None => connection.get(&path).await,
        }
        let begun = timeout(3 * DEADLINE, connection.read_at_least(100)).await;
        assert_eq!(begun, Ok(true), "{path}");
        connection
    };
    join_all(requests.into_iter().map(read)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_worst_load_on_all_routes_at_once_fits_into_the_memory_of_the_node() {
    let (kafka, _) = tokio::join!(TestKafka::start(), TestSchemaRegistry::shared());
    let written = unique("written");
    let read = unique("read");
    for topic in [&written, &read] {
        kafka.create_topic(topic, 1).await.unwrap();
    }
    // These are tiny in Kafka, and as JSON each byte becomes six.
    let records = (0..60).map(|_| TestRecord::value(vec![1; RECORD_BYTES]));
    kafka.produce_compressed(&read, records).await.unwrap();
    let node = start_node(&kafka).await;
    let client = node.client();
    let with_schemas = prepare_schemas(&client, &written).await;
    let expansions = prepare_expansions(&client, &written).await;
    let sessions = subscribe(&client, &read, SESSIONS).await;
    let conversions = with_schemas.iter().cycle().take(3 * CLIENTS);

    let (slow_readers, ..) = tokio::join!(
        read_slowly(&client, &read, &sessions),
        write_large_bodies(&client, &written),
        join_all(conversions.map(|(path, body)| write_until_served(&client, path, body))),
        join_all(
            expansions
                .iter()
                .chain(&expansions)
                .map(|it| expand(&client, it))
        ),
    );
    drop(slow_readers);

    for id in &sessions {
        let first = eventually(DEADLINE, "the session reads again", async || {
            let polled = client
                .consume(id, json!({"max_records": 1}))
                .await
                .response();
            polled["records"][0]["offset"].as_u64().ok_or(polled.text)
        });
        assert_eq!(first.await, 0);
    }
    let peak = node.peak_rss_bytes() + WORKER_BYTES;
    println!("the node needed {} MiB", peak >> 20);
    assert!(peak < MEMORY_BYTES, "{} MiB", peak >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs many sessions: make soak"]
async fn a_large_batch_that_many_sessions_fetch_at_once_fits_into_the_memory() {
    let kafka = TestKafka::shared().await;
    let topic = unique("large");
    let settings = [("max.message.bytes", "10000000")];
    kafka.create_topic_with(&topic, 1, &settings).await.unwrap();
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_LIMITS__MEMORY_BYTES", MEMORY_BYTES);
    let node = node.start().await;
    let client = node.client();
    let empty = node.rss_bytes();
    let sessions = subscribe(&client, &topic, 60).await;
    let record = TestRecord::value(vec![b'x'; 9_000_000]);
    kafka.produce(&topic, [record]).await.unwrap();

    join_all(sessions.iter().map(async |id| {
        eventually(3 * DEADLINE, "the session has the record", async || {
            let polled = client.consume(id, json!({"timeout_ms": 5_000})).await;
            polled.response()["records"][0]["offset"] == 0
        })
        .await;
    }))
    .await;

    let grown = node.peak_rss_bytes() - empty;
    println!("the node grew by {} MiB", grown >> 20);
    assert!(grown < MAX_GROWTH, "{} MiB", grown >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs many sessions: make soak"]
async fn all_sessions_of_a_full_node_advance_when_a_backlog_arrives_at_once() {
    const MAX_SESSIONS: usize = 216;
    const BATCH_RECORDS: usize = 90;
    const RECORDS: usize = 2 * BATCH_RECORDS;
    let kafka = TestKafka::shared().await;
    let topic = unique("backlog");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_LIMITS__MEMORY_BYTES", MEMORY_BYTES);
    let node = node.start().await;
    let client = node.client();
    let empty = node.rss_bytes();
    let sessions = subscribe(&client, &topic, MAX_SESSIONS).await;
    let records = (0..RECORDS).map(|_| TestRecord::value(vec![b'x'; 10_000]));
    let written = kafka.produce_in_batches(&topic, records, BATCH_RECORDS);
    written.await.unwrap();

    let read = async |id: &String, offsets: std::ops::Range<usize>| {
        let mut next = offsets.start;
        eventually(
            3 * DEADLINE,
            "the session has read its records",
            async || {
                let body = json!({"max_records": offsets.end - next, "timeout_ms": 5_000});
                let polled = client.consume(id, body).await.response();
                assert!(matches!(polled.status, 200 | 429 | 504), "{}", polled.text);
                for record in polled["records"].as_array().into_iter().flatten() {
                    assert_eq!(record["offset"], next);
                    next += 1;
                }
                (next == offsets.end).then_some(()).ok_or(next.to_string())
            },
        )
        .await;
    };
    // Each session stops within a batch, so it must give that up before all others can have one.
    join_all(sessions.iter().map(|id| read(id, 0..1))).await;
    join_all(sessions.iter().map(|id| read(id, 1..5))).await;

    let grown = node.peak_rss_bytes() - empty;
    println!("the node grew by {} MiB", grown >> 20);
    assert!(grown < MAX_GROWTH, "{} MiB", grown >> 20);
}

/// Changes a random part of a value. Most changes repeat or nest what is there.
fn mutate(value: &mut Value, random: &mut SeededRng) {
    let mut children: Vec<_> = match value {
        Value::Array(items) => items.iter_mut().collect(),
        Value::Object(members) => members.values_mut().collect(),
        _ => Vec::new(),
    };
    if !children.is_empty() && random.below(4) > 0 {
        let at = random.below(children.len() as u64) as usize;
        return mutate(children[at], random);
    }
    let count = (RECORD_BYTES / (value.to_string().len() + 8)) >> random.below(8);
    let named = |it: usize| (format!("{it:x}"), value.clone());
    *value = match (random.below(7), &*value) {
        (0 | 1, Value::Array(items)) => items
            .iter()
            .cycle()
            .take(count * items.len())
            .cloned()
            .collect(),
        (0 | 1, Value::String(text)) => text.repeat(count).into(),
        (0..=2, _) => vec![value.clone(); count].into(),
        (3, _) => (0..count).map(named).collect(),
        (4, _) => json!([value]),
        (5, _) => json!({"a": value}),
        _ => [json!(0), json!(""), json!({}), json!([])][random.below(4) as usize].clone(),
    };
}

/// For each route and format, keeps the body that has needed the most memory, and changes it further.
#[tokio::test]
#[ignore = "takes minutes"]
async fn a_search_for_costly_requests_finds_none_beyond_the_budgets() {
    const ROUNDS: usize = 150;
    /// The budgets for writes and for responses, and what the allocator keeps.
    const MAX_GROWTH: u64 = 128 << 20;
    let kafka = TestKafka::shared().await;
    let topic = unique("fuzzed");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = start_node(kafka).await;
    let mut random = SeededRng::from_env();
    let client = node.client();
    let record = json!({"key": "k", "value": {"a": 1}, "headers": {"a": "b"}});
    let offsets = json!({"offsets": {"t": {"0": 1}}});
    let mut seeds = vec![
        (
            "/api/consumers/subscribe".to_owned(),
            json!({"topics": ["t"], "filter": {"value": {"/a": "1"}}}),
        ),
        ("/api/consumers/none/commit".to_owned(), offsets),
        (
            format!("/api/topics/{topic}/produce"),
            json!({"records": [record]}),
        ),
        (
            format!("/api/topics/{topic}/ingest?split=array&key_pointer=/a"),
            json!([{"a": 1}]),
        ),
        (
            "/api/transactions".to_owned(),
            json!({"records": [{"topic": topic, "value": 1}]}),
        ),
        (
            "/produce".to_owned(),
            json!({"topic": topic, "value": 1, "headers": {"a": "b"}}),
        ),
        (
            format!("/topics/{topic}"),
            json!({"records": [{"value": "AA=="}]}),
        ),
        (
            format!("/v3/clusters/c/topics/{topic}/records"),
            json!({"value": {"data": 1}, "headers": [{"name": "a"}]}),
        ),
    ];
    let optional = |name: &str, item: Value| {
        let types = json!(["null", "int", {"type": "array", "items": item}]);
        json!({"type": "record", "name": name, "fields": [{"name": "a", "default": null, "type": types}]})
    };
    let avro = optional("A", optional("B", json!({"type": "map", "values": "int"}))).to_string();
    let tree = r##"{"properties": {"a": {"anyOf": [{"type": "integer"}, {"type": "array", "items": {"$ref": "#"}}]}}}"##;
    let value = json!({"a": [{"a": 1}]});
    for (format, schema, value) in [
        ("avro", &*avro, &value),
        ("json_schema", tree, &value),
        ("protobuf", STRUCT, &json!({"any": value})),
    ] {
        let path = register(&client, &topic, format, schema).await;
        seeds.push((path, json!({"records": [{"value": value}]})));
    }
    let newest = format!("/messages/{topic}?max_records=1&value_format=auto");
    let idle = node.rss_bytes();
    for (path, seed) in seeds {
        let mut worst = (0, seed.clone());
        for _ in 0..ROUNDS {
            let mut body = [&seed, &worst.1][random.below(2) as usize].clone();
            for _ in 0..=random.below(3) {
                mutate(&mut body, &mut random);
            }
            let text = body.to_string();
            if text.len() > 2 * RECORD_BYTES {
                continue;
            }
            // This resets the peak (proc_pid_clear_refs(5)).
            std::fs::write(format!("/proc/{}/clear_refs", node.pid()), "5").unwrap();
            let before = node.rss_bytes();
            let sent = client.call(Method::POST, &path, &body).await.into_result();
            if sent.as_ref().is_ok_and(|it| it.status == 200) {
                client.call(Method::GET, &newest, ()).await.expect(200);
            }
            let peak = node.peak_rss_bytes();
            let is_bug = sent.is_ok_and(|it| it.status == 500);
            assert!(
                peak > 0 && !is_bug && peak < idle + MAX_GROWTH,
                "{peak} bytes: {path} {text:.500}"
            );
            if peak.saturating_sub(before) > worst.0 {
                worst = (peak - before, body);
            }
        }
        println!("{} MiB: {path} {:.100}", worst.0 >> 20, worst.1.to_string());
    }
}

#[tokio::test]
async fn connections_with_large_headers_are_closed_when_they_have_used_up_their_memory() {
    // The client port has 32 MiB, and each connection counts with up to 200 KiB.
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_LIMITS__MEMORY_BYTES", MEMORY_BYTES)
        .env("SLUICE_LIMITS__STREAMS_PER_NODE", 1)
        .env("SLUICE_HTTP__HEADER_TIMEOUT", "60s")
        .start()
        .await;
    let client = node.client();
    let address = client.base_url().trim_start_matches("http://");
    let head = format!("GET /livez HTTP/1.1\r\nx: {}", "x".repeat(100 << 10));
    let mut connections = Vec::new();
    for _ in 0..200 {
        let mut connection = TcpStream::connect(address).await.unwrap();
        connection.write_all(head.as_bytes()).await.unwrap();
        connections.push(connection);
    }
    node.wait_for_log("have used up its memory").await;
    timeout(DEADLINE, connections[0].readable())
        .await
        .unwrap()
        .unwrap();
    assert!(
        !matches!(connections[0].try_read(&mut [0]), Ok(1)),
        "it has no response"
    );
    client.call(Method::GET, "/livez", ()).await.expect(200);
}
