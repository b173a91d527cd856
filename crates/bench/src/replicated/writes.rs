//! Measures writes and transactions.

use std::time::Duration;

use sluice_tests::{ApiClient, Error, TestKafka, TestNode};

use super::java::JavaTask;
use super::load::{Load, Shape};
use super::sides::{Comparison, Side};
use super::{far_bootstrap, gather_leaders};

const ONE_CLIENT: Shape = Shape {
    topics: 1,
    partitions: 1,
    clients: 1,
    records: 1,
    value_bytes: 100,
};

const ONE_PARTITION: Shape = Shape {
    clients: 32,
    ..ONE_CLIENT
};

const MANY_PARTITIONS: Shape = Shape {
    partitions: 100,
    ..ONE_PARTITION
};

const BATCHES: Shape = Shape {
    records: 20,
    ..MANY_PARTITIONS
};

const SEVERAL_TOPICS: Shape = Shape {
    topics: 10,
    partitions: 10,
    ..BATCHES
};

/// Its clients have 24 MB under way, so each partition has a full batch of 1 MB in flight and
/// another one waiting.
const FULL_BATCHES: Shape = Shape {
    topics: 1,
    partitions: 12,
    clients: 24,
    records: 100,
    value_bytes: 10_000,
};

/// Returns the records per second of a node or the Java client.
async fn write_rate(side: &mut Side, bootstrap: &str, load: &Load, seconds: f64) -> Option<f64> {
    match side {
        Side::Node(build) => {
            let node = build.clone().bootstrap(bootstrap).start().await;
            let result = load.write(&node.client(), None, seconds).await;
            Some(result.records_per_second)
        }
        Side::Java(java) => Some(java.run(bootstrap, JavaTask::Write { load, seconds }).await),
        Side::Librdkafka | Side::Server(_) => None,
    }
}

pub(super) async fn small(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: f64,
) -> Result<(), Error> {
    for (case, shape) in [
        ("1 record per request, 1 partition", ONE_PARTITION),
        ("1 record per request, 100 partitions", MANY_PARTITIONS),
        ("20 records per request, 100 partitions", BATCHES),
        (
            "20 records per request, 10 topics of 10 partitions",
            SEVERAL_TOPICS,
        ),
    ] {
        let load = Load::create(kafka, shape).await?;
        let measure = async |side: &mut Side| match side {
            Side::Server(server) => {
                Some(load.write(server, None, seconds).await.records_per_second)
            }
            _ => write_rate(side, kafka.bootstrap(), &load, seconds).await,
        };
        let case = format!("write {case}, records/s");
        comparison.add_row(&case, measure).await;
        load.delete(kafka).await?;
    }
    Ok(())
}

/// A producer with one request in flight would write only 1 MB in each round trip.
pub(super) async fn large(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: f64,
) -> Result<(), Error> {
    let load = Load::create(kafka, FULL_BATCHES).await?;
    let bootstrap = far_bootstrap(kafka, Duration::from_millis(100));
    let measure = async |side: &mut Side| {
        let rate = write_rate(side, &bootstrap, &load, seconds).await?;
        Some(rate * FULL_BATCHES.value_bytes as f64 / 1e6)
    };
    let case = "write 1 MB per request, 12 partitions, 100 ms away, MB/s";
    comparison.add_row(case, measure).await;
    load.delete(kafka).await
}

pub(super) async fn latency(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: f64,
) -> Result<(), Error> {
    let load = Load::create(kafka, ONE_CLIENT).await?;
    let other_load = Load::create(kafka, BATCHES).await?;
    for (case, beside) in [
        ("one write alone, p50 ms", None),
        (
            "one write beside a load on another topic, p50 ms",
            Some(&other_load),
        ),
    ] {
        let over_http = async |server: &ApiClient| {
            let writing = load.write(server, None, seconds);
            match beside {
                Some(beside) => beside.write_during(server, writing).await.p50_ms,
                None => writing.await.p50_ms,
            }
        };
        let measure = async |side: &mut Side| match side {
            Side::Node(build) => {
                let node = build.clone().kafka(kafka).start().await;
                Some(over_http(&node.client()).await)
            }
            Side::Server(server) => Some(over_http(server).await),
            Side::Java(java) => {
                let load = &load;
                let task = JavaTask::Latency {
                    load,
                    beside,
                    seconds,
                };
                Some(java.run(kafka.bootstrap(), task).await)
            }
            Side::Librdkafka => None,
        };
        comparison.add_row(case, measure).await;
    }
    other_load.delete(kafka).await?;
    load.delete(kafka).await
}

pub(super) async fn transactions(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: f64,
) -> Result<(), Error> {
    for (case, partitions) in [("1 partition", 1), ("100 partitions", 100)] {
        let shape = Shape {
            partitions,
            records: 20,
            ..ONE_CLIENT
        };
        let load = Load::create(kafka, shape).await?;
        create_internal_topics(kafka, &load).await;
        let measure = async |side: &mut Side| match side {
            Side::Node(build) => {
                let node = build.clone().kafka(kafka).start().await;
                Some(load.write_transactions(&node.client(), seconds).await)
            }
            Side::Java(java) => {
                let task = JavaTask::Transactions {
                    load: &load,
                    seconds,
                };
                Some(java.run(kafka.bootstrap(), task).await)
            }
            Side::Librdkafka | Side::Server(_) => None,
        };
        let case = format!("transactions of 20 records, {case}, transactions/s");
        comparison.add_row(&case, measure).await;
        load.delete(kafka).await?;
    }
    Ok(())
}

/// Sends a first few transactions, for which Kafka creates the topics of its coordinators.
async fn create_internal_topics(kafka: &TestKafka, load: &Load) {
    let node = TestNode::builder().kafka(kafka).start().await;
    load.write_transactions(&node.client(), 0.0).await;
    gather_leaders(kafka).await;
}
