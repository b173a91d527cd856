//! Measures how long it takes until the other nodes serve all sessions of a killed node.

use std::time::Duration;

use futures::future::join_all;
use sluice_tests::{ApiClient, Error, TestKafka, TestNode, unique};
use tokio::time::{Instant, sleep};

use super::consensus::ElectionStats;
use super::{Options, owners, subscribe};
use crate::common::{DirectCluster, Table, percentile};

/// The delay before the position of a session is requested again.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The number of sessions that a node may take beyond half of them.
const EXTRA_SESSIONS: usize = 50;

/// Kills a follower and at once requests the position of each of its sessions. A session responds
/// only when it has its partitions again.
pub(crate) async fn measure(kafka: &TestKafka, options: &Options) -> Result<Table, Error> {
    let columns = [
        "sessions of the killed node",
        "of all nodes",
        "subscribe time, s",
        "recovery p50, s",
        "p99, s",
        "max, s",
        "retries",
    ];
    let mut table = Table::new(columns.into_iter().chain(ElectionStats::COLUMNS));
    for round in 0..options.rounds {
        eprintln!("round {}: take-over", round + 1);
        // Two nodes can take all sessions, because this measures only the speed.
        let capacity = options.takeover.div_ceil(2) + EXTRA_SESSIONS;
        let settings = TestNode::builder().kafka(kafka);
        let settings = settings.env("SLUICE_LIMITS__MEMORY_BYTES", "16GiB");
        let settings = settings.env("SLUICE_LIMITS__SESSIONS_PER_NODE", capacity);
        let cluster = DirectCluster::start(3, settings).await?;
        let topic = unique("takeover");
        kafka.create_topic(&topic, 1).await?;
        kafka.fill(&topic, 10, 100).await?;
        let began = Instant::now();
        let ids = subscribe(&cluster, &[topic], options.takeover).await;
        let subscribed = began.elapsed();
        let owners = owners(&cluster, &ids).await;
        let killed_node = (cluster.leader().await + 1) % cluster.nodes().len();
        let lost = ids
            .iter()
            .zip(&owners)
            .filter(|(_, owner)| **owner == killed_node);
        let lost: Vec<&str> = lost.map(|(id, _)| id.as_str()).collect();
        let others = [1, 2].map(|further| (killed_node + further) % cluster.nodes().len());
        cluster.nodes()[killed_node].kill();
        let killed = Instant::now();
        let served = lost.iter().enumerate().map(|(number, id)| {
            wait_until_served(&cluster.clients()[others[number % 2]], id, killed)
        });
        let (served, consensus) =
            ElectionStats::observe_during(&cluster, &others, join_all(served)).await;
        let (mut times, again): (Vec<f64>, Vec<usize>) = served.into_iter().unzip();
        times.sort_by(f64::total_cmp);
        let cells = [
            lost.len().to_string(),
            ids.len().to_string(),
            format!("{:.1}", subscribed.as_secs_f64()),
            format!("{:.2}", percentile(&times, 0.5)),
            format!("{:.2}", percentile(&times, 0.99)),
            format!("{:.2}", percentile(&times, 1.0)),
            again.iter().sum::<usize>().to_string(),
        ];
        table.row(cells.into_iter().chain(consensus.cells()));
    }
    Ok(table)
}

/// Requests the position of a session until the response is 200. Returns the time since `since` in
/// seconds, and the number of other responses before.
async fn wait_until_served(client: &ApiClient, id: &str, since: Instant) -> (f64, usize) {
    let mut again = 0;
    loop {
        let reply = client.position(id).await;
        if reply.status() == Some(200) {
            return (since.elapsed().as_secs_f64(), again);
        }
        again += 1;
        sleep(RETRY_DELAY).await;
    }
}
