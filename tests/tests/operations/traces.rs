//! Tests the export of traces, with a collector that keeps their spans.

use std::sync::{Arc, Mutex};

use prost::encoding::{WireType, decode_key, decode_varint};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{
    ApiClient, ApiResponse, TestCluster, TestKafka, TestNode, TestQueue, eventually, unique,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{DEADLINE, node, topic};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// The span of the client in all its traces.
const CLIENT_SPAN: &str = "00f067aa0ba902b7";

/// A span, with its ids in hexadecimal.
#[derive(Clone, Debug)]
struct Span {
    trace: String,
    id: String,
    parent: String,
    name: String,
    links: Vec<String>,
}

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

impl Collector {
    /// Returns a collector and its URL.
    async fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let collector = Self::default();
        let serving = collector.clone();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(BufReader::new(connection)));
            }
        });
        (collector, url)
    }

    async fn serve(self, mut connection: BufReader<TcpStream>) -> std::io::Result<()> {
        let mut line = String::new();
        let mut body = Vec::new();
        while connection.read_line(&mut line).await? > 2 {
            if let Some(length) = line.strip_prefix("content-length:") {
                body.resize(length.trim().parse().unwrap(), 0);
            }
            line.clear();
        }
        connection.read_exact(&mut body).await?;
        let hex = |message, number| {
            let bytes = fields(message, number).concat();
            String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")))
        };
        for span in fields(fields(fields(&body, 1)[0], 2)[0], 2) {
            self.0.lock().unwrap().push(Span {
                trace: hex(span, 1),
                id: hex(span, 2),
                parent: hex(span, 4),
                name: String::from_utf8(fields(span, 5).concat()).unwrap(),
                links: fields(span, 13).into_iter().map(|it| hex(it, 2)).collect(),
            });
        }
        connection
            .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")
            .await
    }

    /// Waits for spans with these names below the client's span, each the child of the one before.
    async fn path(&self, trace: u8, names: &[&str]) -> Vec<Span> {
        let trace = format!("{trace:032x}");
        let mut path = Vec::<Span>::new();
        for name in names {
            let parent = path.last().map_or(CLIENT_SPAN, |span| &span.id);
            let find = async || {
                let spans = self.0.lock().unwrap();
                let mut spans = spans
                    .iter()
                    .filter(|it| it.trace == trace && it.parent == parent);
                spans.find(|span| span.name == *name).cloned()
            };
            let span = eventually(DEADLINE, name, find).await;
            path.push(span);
        }
        path
    }
}

/// Returns the values of a length-delimited field of a Protobuf message.
fn fields(mut message: &[u8], number: u32) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).unwrap();
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut message).map(|_| 0).unwrap(),
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            _ => decode_varint(&mut message).unwrap() as usize,
        };
        let value = message.split_off(..length).unwrap();
        found.extend((field == number).then_some(value));
    }
    found
}

fn traceparent(trace: u8, span: &str, flags: u8) -> String {
    format!("00-{trace:032x}-{span}-{flags:02x}")
}

async fn post(client: &ApiClient, path: &str, parent: String, body: Value) -> ApiResponse {
    let request = client.request(Method::POST, path).json(&body);
    client
        .send(request.header("traceparent", parent))
        .await
        .expect(200)
}

/// Returns the values of the headers `traceparent` of each record.
async fn stored_parents(topic: &str) -> Vec<String> {
    let records = TestKafka::shared().await.read_all(topic).await.unwrap();
    let parents = records.into_iter().map(|record| {
        let parents = record
            .headers
            .into_iter()
            .filter(|it| it.0 == "traceparent");
        String::from_utf8(parents.filter_map(|it| it.1).flatten().collect()).unwrap()
    });
    parents.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_covers_entry_node_owner_and_kafka_and_is_linked_to_the_writers() {
    let (collector, url) = Collector::start().await;
    let builder = TestCluster::builder(TestKafka::shared().await.bootstrap());
    let builder = builder.env(ENDPOINT, url);
    let cluster = builder.env("OTEL_BSP_SCHEDULE_DELAY", 20).start().await;
    let topic = topic(0).await;
    let id = unique("session");
    let client = cluster.client(0);
    let sampled = |trace| traceparent(trace, CLIENT_SPAN, 1);

    let own = traceparent(9, "0000000000000009", 1);
    let records = json!({"records": [{"value": 1}, {"value": 2},
                                     {"value": 3, "headers": {"traceparent": own}}]});
    let path = format!("/api/topics/{topic}/produce");
    post(&client, &path, sampled(1), records).await;
    let names = ["POST /api/topics/{topic}/produce", &format!("send {topic}")];
    let send = collector.path(1, &names).await.remove(1);
    let records = json!({"records": [{"topic": topic, "value": 4}]});
    post(&client, "/api/transactions", sampled(2), records).await;
    let names = ["POST /api/transactions", "transaction"];
    let transaction = collector.path(2, &names).await.remove(1);
    let unsampled = traceparent(3, CLIENT_SPAN, 0);
    post(
        &client,
        &path,
        unsampled.clone(),
        json!({"records": [{"value": 5}]}),
    )
    .await;
    let sent = traceparent(1, &send.id, 1);
    let written = traceparent(2, &transaction.id, 1);
    assert_eq!(
        stored_parents(&topic).await,
        [&*sent, &sent, &own, &written, &unsampled]
    );

    let body = json!({"consumer_id": id, "group_id": unique("group"), "topics": [topic],
                      "auto_offset_reset": "earliest"});
    client.subscribe(body).await.expect(200);
    let owner = eventually(DEADLINE, "an owner", async || cluster.owner(&id).await).await;
    let entry = cluster.client((owner + 1) % 3);
    let path = format!("/api/consumers/{id}/consume");
    let body = json!({"max_records": 1, "timeout_ms": 50_000});
    assert_eq!(
        post(&entry, &path, sampled(4), body).await.records().len(),
        1
    );
    let consume = "POST /api/consumers/{id}/consume";
    let spans = collector
        .path(4, &[consume, "call session/consume", "poll"])
        .await;
    assert_eq!(spans[1].links, [&*send.id]);

    let queue = TestQueue::new(&client, &[&topic]);
    queue.configure(json!({})).await.expect(200);
    let owner = cluster.node_number(&queue.owner().await).unwrap();
    let entry = cluster.client((owner + 1) % 3);
    let body = queue.receive_body(&json!({"max_records": 1, "timeout_ms": 50_000}));
    let path = format!("{}/receive", queue.path());
    post(&entry, &path, sampled(5), body).await;
    let receive = "POST /api/queues/{queue}/receive";
    let spans = collector.path(5, &[receive, "call queue/receive"]).await;
    assert_eq!(spans[1].links, [&*send.id]);

    let records = json!({"writer": id, "sequence": 1, "records": [{"topic": topic, "value": 6}]});
    for (trace, outcome) in [(6, "written"), (7, "repeated")] {
        let response = post(
            &client,
            "/api/transactions",
            sampled(trace),
            records.clone(),
        );
        assert_eq!(response.await["outcome"], outcome);
    }
    let all = collector.0.lock().unwrap();
    assert!(all.iter().all(|span| span.trace != format!("{:032x}", 3)));
}

#[tokio::test]
async fn without_export_records_are_unchanged() {
    let topic = topic(0).await;
    let path = format!("/api/topics/{topic}/produce");
    let records = json!({"records": [{"value": 1}]});
    post(
        &node().await.client(),
        &path,
        traceparent(1, CLIENT_SPAN, 1),
        records,
    )
    .await;
    assert_eq!(stored_parents(&topic).await, [""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_collector_delays_no_request_and_the_last_spans_are_sent_at_the_end() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let kafka = TestKafka::shared().await;
    let start = |url: String, batch: usize| {
        let builder = TestNode::builder().kafka(kafka).env(ENDPOINT, url);
        let builder = builder.env("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", batch);
        let builder = builder.env("OTEL_EXPORTER_OTLP_TIMEOUT", 3_600_000);
        let builder = builder.env("OTEL_BSP_SCHEDULE_DELAY", 3_600_000);
        builder.env("OTEL_BSP_MAX_QUEUE_SIZE", 4).start()
    };
    let (collector, url) = Collector::start().await;
    let silent_url = format!("http://{}", silent.local_addr().unwrap());
    let (stuck, healthy) = tokio::join!(start(silent_url, 1), start(url, 100));
    for (node, requests) in [(&stuck, 20), (&healthy, 1)] {
        for _ in 0..requests {
            let parent = traceparent(1, CLIENT_SPAN, 1);
            post(&node.client(), "/api/tickets", parent, json!({})).await;
        }
        node.sigterm();
        assert!(node.wait_exit(DEADLINE).await.unwrap().success());
    }
    collector.path(1, &["POST /api/tickets"]).await;
}
