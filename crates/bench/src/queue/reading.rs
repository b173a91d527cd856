//! Measures how often a queue in key order reads a backlog from Kafka until it has delivered it.

use serde_json::json;
use sluice_tests::{Error, TestKafka};

use super::Options;
use super::measured_cluster::MeasuredCluster;
use super::worker::{HttpWorker, take_messages};
use crate::common::Table;
use crate::common::backlog::{Backlog, Keys};

/// The most messages of a request.
const BATCH: usize = 10;

struct Case {
    name: &'static str,
    backlog: Backlog,
    workers: usize,
}

const fn case_of_400_mb(name: &'static str, keys: Keys) -> Case {
    Case {
        name,
        backlog: Backlog {
            records: 200_000,
            value_bytes: 2_000,
            keys,
            partitions: 4,
        },
        workers: 64,
    }
}

const CASES: [Case; 5] = [
    case_of_400_mb("400 MB, even keys", Keys::Even(10_000)),
    case_of_400_mb("400 MB, Zipf keys", Keys::Zipf(100_000)),
    case_of_400_mb("400 MB, bursts of 200 a key", Keys::Bursts(200)),
    case_of_400_mb("400 MB, bursts of 2,000 a key", Keys::Bursts(2_000)),
    Case {
        name: "200 MB, 300 uneven keys, 15 workers",
        backlog: Backlog {
            records: 40_000,
            value_bytes: 5_000,
            keys: Keys::Zipf(300),
            partitions: 4,
        },
        workers: 15,
    },
];

pub(super) async fn run(kafka: &TestKafka, options: &Options) -> Result<(), Error> {
    let nodes = MeasuredCluster::start(kafka).await?;
    let mut table = Table::new(["backlog", "bytes read for each delivered", "messages/s"]);
    for case in CASES.iter().filter(|it| options.selects(it.name)) {
        let Backlog {
            records,
            value_bytes,
            ..
        } = case.backlog;
        let topic = case.backlog.write(kafka).await?;
        let bytes_before = nodes.kafka_bytes();
        let placed = nodes.create_queue(&topic, json!({})).await;
        let owner = placed.owner.client();
        let mut workers = HttpWorker::connect(&owner, &placed.queue, case.workers, BATCH).await;
        take_messages(&mut workers, records).await;
        let time = placed.created_at.elapsed();
        let bytes = nodes.kafka_bytes() - bytes_before;
        table.row([
            case.name.to_owned(),
            format!("{:.2}", bytes as f64 / (records * value_bytes) as f64),
            format!("{:.0}", records as f64 / time.as_secs_f64()),
        ]);
        placed.queue.delete().await.expect(204);
        kafka.delete_topic(&topic).await?;
    }
    println!("{table}");
    Ok(())
}
