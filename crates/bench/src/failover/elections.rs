//! Measures whether there are unnecessary elections while all nodes are under full load.

use std::time::Duration;

use futures::future::join_all;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::consensus::ElectionStats;
use crate::common::{DirectCluster, PollOptions, Poller, Table};

/// The number of sessions per node that are read without a pause.
const READERS: usize = 4;

/// The number of records, which are read repeatedly.
const RECORDS: u64 = 100_000;

/// Reads through all nodes for this time and returns the election statistics.
pub(crate) async fn measure(kafka: &TestKafka, duration: Duration) -> Result<Table, Error> {
    eprintln!("elections under full load");
    let topic = unique("load");
    kafka.create_topic(&topic, 8).await?;
    kafka.fill(&topic, RECORDS, 1024).await?;
    let cluster = DirectCluster::start(3, TestNode::builder().kafka(kafka)).await?;
    let columns = ["load", "seconds", "responses/s", "node CPU, %"];
    let mut table = Table::new(columns.into_iter().chain(ElectionStats::COLUMNS));
    for (name, readers) in [("none", 0), ("full", READERS)] {
        table.row(measure_load(&cluster, &topic, name, readers, duration).await);
    }
    Ok(table)
}

async fn measure_load(
    cluster: &DirectCluster,
    topic: &str,
    name: &str,
    readers: usize,
    duration: Duration,
) -> Vec<String> {
    let mut pollers = Vec::new();
    for number in 0..readers * cluster.nodes().len() {
        let node = &cluster.nodes()[number % cluster.nodes().len()];
        pollers.push(Poller::subscribe(node, topic, poll_options()).await);
    }
    let stop = watch::Sender::new(false);
    let reading = pollers.into_iter().map(|poller| {
        let topic = topic.to_owned();
        let stop = stop.subscribe();
        tokio::spawn(read(poller, topic, stop))
    });
    let reading: Vec<_> = reading.collect();
    let cost_before = cluster.cpu_seconds();
    let began = Instant::now();
    let ((), consensus) = ElectionStats::observe_during(cluster, &[0, 1, 2], sleep(duration)).await;
    let seconds = began.elapsed().as_secs_f64();
    let used = cluster.cpu_seconds() - cost_before;
    stop.send_replace(true);
    let responses = join_all(reading).await.into_iter();
    let responses: u64 = responses
        .map(|read| read.expect("a reader does not panic"))
        .sum();
    let cells = [
        name.to_owned(),
        format!("{seconds:.0}"),
        format!("{:.0}", responses as f64 / seconds),
        format!("{:.0}", 100.0 * used / seconds),
    ];
    cells.into_iter().chain(consensus.cells()).collect()
}

/// Reads a topic to its end repeatedly and returns the number of responses.
async fn read(mut poller: Poller, topic: String, stop: watch::Receiver<bool>) -> u64 {
    let mut responses = 0;
    while !*stop.borrow() {
        if poller.poll().await == 0 {
            poller.rewind(&topic).await;
        }
        responses += 1;
    }
    poller.delete_session().await;
    responses
}

fn poll_options() -> PollOptions {
    PollOptions {
        max_records: 10_000,
        max_bytes: 1 << 20,
        timeout_ms: 200,
        sends_cursor: true,
        min_record_bytes: 1024,
    }
}
