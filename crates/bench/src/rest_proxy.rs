//! Measures the API of Confluent's REST Proxy against Sluice's own, on the same node.

use clap::Args;
use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::Instant;

use crate::common::{KeepAliveConnection, Summary, Table, json_value};

/// Measures reading and writing through the REST Proxy's API, compared with Sluice's own
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The duration of each case for each side in each round, in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 2.0)]
    seconds: f64,
    /// The number of rounds. In each round, both sides of each case are measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 5)]
    rounds: u32,
}

const RECORDS: u64 = 500_000;
const VALUE_BYTES: usize = 100;
const WRITERS: usize = 16;

/// Returns the records per second of requests with this number of records.
async fn write(node: &TestNode, topic: &str, records: usize, is_own: bool, seconds: f64) -> f64 {
    let record = format!(r#"{{"key":"user-1","value":{}}}"#, json_value(VALUE_BYTES));
    let body = format!(r#"{{"records":[{}]}}"#, vec![record; records].join(","));
    let (path, media_type) = if is_own {
        (format!("/api/topics/{topic}/produce"), "application/json")
    } else {
        (
            format!("/topics/{topic}"),
            "application/vnd.kafka.json.v2+json",
        )
    };
    let start = Instant::now();
    let writers = (0..WRITERS).map(async |_| {
        let mut connection = KeepAliveConnection::open(&node.client())
            .await
            .with_type(media_type);
        let mut written = 0;
        while start.elapsed().as_secs_f64() < seconds {
            written += count(connection.post(&path, &body).await, b"\"offset\":");
        }
        written
    });
    join_all(writers).await.iter().sum::<u64>() as f64 / start.elapsed().as_secs_f64()
}

/// Reads base64 in responses of 500 records, at most to the end. Returns the records per second.
async fn read(node: &TestNode, topic: &str, is_own: bool, seconds: f64) -> f64 {
    let client = node.client();
    let id = unique("reader");
    let path = if is_own {
        format!("/api/consumers/{id}")
    } else {
        format!("/consumers/{id}/instances/{id}")
    };
    if is_own {
        let spec = json!({"consumer_id": id, "group_id": id, "topics": [topic], "auto_offset_reset": "earliest",
            "auto_commit": true, "key_format": "binary", "value_format": "binary"});
        client.subscribe(spec).await.expect(200);
    } else {
        let settings = json!({"name": id, "auto.offset.reset": "earliest"});
        client
            .call(Method::POST, &format!("/consumers/{id}"), settings)
            .await
            .expect(200);
        let topics = json!({"topics": [topic]});
        client
            .call(Method::POST, &format!("{path}/subscription"), topics)
            .await
            .expect(204);
    }
    let mut connection = KeepAliveConnection::open(&client).await;
    let own = format!("{path}/consume");
    let other = format!("{path}/records?timeout=30000");
    let mut poll = async || {
        if is_own {
            count(connection.post(&own, "{}").await, b"{\"topic\":")
        } else {
            count(connection.get(&other).await, b"{\"topic\":")
        }
    };
    let first = poll().await;
    let mut records = 0;
    let start = Instant::now();
    while first + records < RECORDS && start.elapsed().as_secs_f64() < seconds {
        records += poll().await;
    }
    let rate = records as f64 / start.elapsed().as_secs_f64();
    client.call(Method::DELETE, &path, ()).await.expect(204);
    rate
}

fn count(response: &[u8], mark: &[u8]) -> u64 {
    let starts = response.windows(mark.len());
    starts
        .filter(|part| part[0] == mark[0] && *part == mark)
        .count() as u64
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let Options { seconds, rounds } = options;
    let input = unique("input");
    let output = unique("output");
    kafka.create_topic(&input, 8).await?;
    kafka.create_topic(&output, 8).await?;
    kafka.fill(&input, RECORDS, VALUE_BYTES).await?;
    let node = TestNode::builder().kafka(kafka).start().await;
    let mut table = Table::new([
        "case",
        "own API, records/s",
        "REST Proxy v2, records/s",
        "ratio",
    ]);
    for (name, batch) in [
        ("write, 1 record", Some(1)),
        ("write, 100 records", Some(100)),
        ("read", None),
    ] {
        let measure = async |is_own| match batch {
            Some(records) => write(&node, &output, records, is_own, seconds).await,
            None => read(&node, &input, is_own, seconds).await,
        };
        // This warms up the broker.
        measure(true).await;
        let mut rates = Vec::new();
        for round in 0..rounds {
            let own_is_first = round % 2 == 0;
            let first = measure(own_is_first).await;
            let second = measure(!own_is_first).await;
            rates.push(if own_is_first {
                (first, second)
            } else {
                (second, first)
            });
        }
        table.row([
            name.to_owned(),
            format!("{:.0}", Summary::of(rates.iter().map(|(own, _)| *own))),
            format!("{:.0}", Summary::of(rates.iter().map(|(_, other)| *other))),
            Summary::of(rates.iter().map(|(own, other)| other / own)).to_string(),
        ]);
    }
    println!(
        "values of {VALUE_BYTES} B, {WRITERS} writers or 1 reader, {rounds} rounds of {seconds} s\n\n{table}"
    );
    kafka.delete_topic(&input).await?;
    kafka.delete_topic(&output).await
}
