//! Measures single-record writes while Kafka acknowledges late, as brokers on object storage do.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::{Error, TestKafka, TestNode, unique};

use crate::common::{KeepAliveConnection, Summary, Table, run_writers};

const WRITERS: usize = 64;
const PARTITIONS: i32 = 100;
const DELAY: Duration = Duration::from_millis(400);

/// Measures records with different keys, and records without a key.
pub(crate) async fn measure(rounds: u32, seconds: f64, value: &str) -> Result<Table, Error> {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let topic = unique("slow");
    kafka.create_topic(&topic, PARTITIONS).await?;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let link = kafka.brokers()[0].proxy().expect("it was asked for");
    link.delay(Direction::ToClient, DELAY);
    let client = node.client();
    let path = format!("/api/topics/{topic}/produce");
    let heading = format!("{WRITERS} x 1, {PARTITIONS} partitions, acknowledged after {DELAY:?}");
    let mut table = Table::new([&heading, "records/s", "limit", "p50 ms", "p99 ms"]);
    for (name, has_key) in [("with keys", true), ("without keys", false)] {
        let number = Cell::new(0_u64);
        let request = async |connection: &mut KeepAliveConnection| {
            let key = has_key.then(|| format!("\"key\":\"{}\",", number.replace(number.get() + 1)));
            let key = key.unwrap_or_default();
            let body = format!("{{\"records\":[{{{key}\"value\":{value}}}]}}");
            let response = String::from_utf8_lossy(connection.post(&path, &body).await);
            assert!(response.contains("\"offset\":"), "{response}");
        };
        let mut results = Vec::new();
        for round in 0..rounds {
            eprintln!("round {}: {name}", round + 1);
            let connections = join_all((0..WRITERS).map(|_| KeepAliveConnection::open(&client)));
            results.push(run_writers(seconds, 1, node.pid(), connections.await, &request).await);
        }
        let rates = Summary::of(results.iter().map(|it| it.records_per_second));
        let p50 = Summary::of(results.iter().map(|it| it.p50_ms));
        let p99 = Summary::of(results.iter().map(|it| it.p99_ms));
        table.row([
            name.to_owned(),
            format!("{rates:.0}"),
            format!("{:.0}", WRITERS as f64 / DELAY.as_secs_f64()),
            format!("{:.0}", p50.median),
            format!("{:.0}", p99.median),
        ]);
    }
    Ok(table)
}
