//! Tests `GET /api/topics/{topic}/stream`.
//!
//! ```text
//! reading.rs   where a stream begins and ends, its formats, bad input
//! changes.rs   retention, new partitions, a topic that is created again, a Kafka that is away
//! sharing.rs   one reader for all, slow clients, limits, rights
//! pages.rs     `GET /api/topics/{topic}/records`, which has the same cursors
//! waiting.rs   pages with `timeout_ms`
//! costs.rs     what pages and `GET /messages` ask of Kafka
//! oracle.rs    hundreds of clients while nodes are killed, frozen and drained
//! ```

mod changes;
mod costs;
mod oracle;
mod pages;
mod reading;
mod sharing;
mod waiting;

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, Event, EventReader};

const DEADLINE: Duration = Duration::from_secs(60);

fn request(client: &ApiClient, topic: &str, query: &str) -> RequestBuilder {
    client.request(Method::GET, &format!("/api/topics/{topic}/stream?{query}"))
}

/// Opens a stream, and returns it with its first cursor.
pub(crate) async fn open(client: &ApiClient, topic: &str, query: &str) -> (EventReader, String) {
    let mut stream = EventReader::open(request(client, topic, query)).await;
    let first = stream.next().await.unwrap();
    assert_eq!(first.name, "position", "{first:?}");
    (stream, first.id.unwrap())
}

/// Returns the next event that has more than a cursor.
pub(crate) async fn next(stream: &mut EventReader) -> Event {
    loop {
        let event = stream.next().await.expect("the stream stays open");
        if event.name != "position" {
            return event;
        }
    }
}

/// Returns the values of the next records, and the cursor behind them.
pub(crate) async fn values(stream: &mut EventReader, count: usize) -> (Vec<Value>, String) {
    let mut values = Vec::new();
    let mut id = None;
    while values.len() < count {
        let mut event = next(stream).await;
        assert_eq!(event.name, "", "{event:?}");
        values.push(event.data["value"].take());
        id = event.id;
    }
    (values, id.unwrap())
}

/// Returns the sorted values of a stream that stops at the end of the log. They must be numbers.
async fn export(client: &ApiClient, topic: &str, query: &str) -> Vec<i64> {
    let request = request(client, topic, &format!("until=end&{query}"));
    let response = client.send(request.header("accept", "application/x-ndjson"));
    let lines = response.await.expect(200).text;
    let value = |line| serde_json::from_str::<Value>(line).unwrap()["value"].as_i64();
    let values = lines
        .trim_end()
        .lines()
        .map(|line| value(line).expect(line));
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values
}

fn number(partition: i32, number: i64) -> TestRecord {
    TestRecord::value(number.to_string()).partition(partition)
}

async fn metric(admin: &ApiClient, name: &str) -> u64 {
    let metrics = admin.call(Method::GET, "/metrics", ()).await;
    let metrics = metrics.expect(200).text;
    let mut values = metrics.lines().filter_map(|line| line.strip_prefix(name));
    values
        .find_map(|rest| rest.trim().parse().ok())
        .expect(name)
}
