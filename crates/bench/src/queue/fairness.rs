//! Counts the messages of a backlog that are delivered before the job of a new tenant or key.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{Error, TestKafka, unique};
use tokio::time::sleep;

use super::Options;
use super::measured_cluster::MeasuredCluster;
use super::worker::{HttpWorker, Worker};
use crate::common::Table;
use crate::common::backlog::{Backlog, Keys};

const TENANT_HEADER: &str = "tenant";
const BUSY_TENANT: &str = "busy";
/// How long the only worker needs for a message.
const WORK: Duration = Duration::from_millis(10);

struct Case {
    name: &'static str,
    records: usize,
    keys: Keys,
    /// The tenant of the new job.
    tenant: &'static str,
}

const CASES: [Case; 3] = [
    Case {
        name: "a new tenant behind a million jobs of 10,000 keys",
        records: 1_000_000,
        keys: Keys::Even(10_000),
        tenant: "new",
    },
    Case {
        name: "a new tenant behind a million jobs of a million keys",
        records: 1_000_000,
        keys: Keys::Even(1_000_000),
        tenant: "new",
    },
    Case {
        name: "a new key behind 30,000 jobs of 200 keys",
        records: 30_000,
        keys: Keys::Even(200),
        tenant: BUSY_TENANT,
    },
];

/// Writes a job with a new key, and works until it comes. Returns how many messages came before it.
async fn count_before_new_job(
    kafka: &TestKafka,
    topic: &str,
    tenant: &str,
    worker: &mut HttpWorker,
) -> Result<usize, Error> {
    let name = unique("job");
    let job = TestRecord::value(name.as_str()).key(name.as_str());
    kafka
        .produce(topic, [job.header(TENANT_HEADER, tenant)])
        .await?;
    let mut before = 0;
    loop {
        let count = worker.next_batch().await;
        if worker.response().contains(&name) {
            return Ok(before);
        }
        before += count;
        sleep(WORK).await;
    }
}

pub(super) async fn run(kafka: &TestKafka, options: &Options) -> Result<(), Error> {
    let mut table = Table::new([
        "case",
        "messages before it",
        "its wait in a new queue, s",
        "growth of the owner's RSS, MiB",
    ]);
    for case in CASES.iter().filter(|it| options.selects(it.name)) {
        // Memory that the nodes have used for an earlier case does not count.
        let nodes = MeasuredCluster::start(kafka).await?;
        let backlog = Backlog {
            records: case.records,
            value_bytes: 100,
            keys: case.keys,
            partitions: 1,
        };
        let writing = backlog.write_with(kafka, |it| it.header(TENANT_HEADER, BUSY_TENANT));
        let topic = writing.await?;
        let idle_bytes = nodes.cluster.nodes()[0].rss_bytes();
        let settings = json!({"tenant_header": TENANT_HEADER});
        let placed = nodes.create_queue(&topic, settings).await;
        let mut workers = HttpWorker::connect(&placed.owner.client(), &placed.queue, 1, 1).await;
        // The queue finds the first one when it has scanned the backlog.
        count_before_new_job(kafka, &topic, case.tenant, &mut workers[0]).await?;
        let first_wait = placed.created_at.elapsed();
        let before = count_before_new_job(kafka, &topic, case.tenant, &mut workers[0]).await?;
        let growth = placed.owner.rss_bytes().saturating_sub(idle_bytes);
        table.row([
            case.name.to_owned(),
            before.to_string(),
            format!("{:.1}", first_wait.as_secs_f64()),
            (growth >> 20).to_string(),
        ]);
    }
    println!("{table}");
    Ok(())
}
