//! Measures small polls through another node, and compares them with polls at the owner.

use std::time::Duration;

use sluice_tests::{Error, TestNodeBuilder};

use super::benchmark::CompareBenchmark;
use super::figures;
use crate::common::{DirectCluster, Figure, MeasuredPolls, PollOptions, Poller, percentile};

/// The number of sessions that are polled at the same time.
const SESSIONS: usize = 16;

/// How long polls run before the measurement, because connections and caches are cold.
const WARM_UP: Duration = Duration::from_millis(300);

/// Which of two nodes gets the polls of a session.
#[derive(Clone, Copy)]
enum EntryNode {
    Owner,
    Other,
}

/// Starts two nodes with these settings, and polls single records at both.
pub(crate) async fn measure(
    benchmark: &CompareBenchmark<'_>,
    settings: TestNodeBuilder,
) -> Result<Vec<Figure>, Error> {
    let cluster = DirectCluster::start(2, settings).await?;
    let topic = &benchmark.small;
    let options = PollOptions {
        max_records: 1,
        ..PollOptions::LONG_POLL
    };
    let mut pollers =
        Poller::subscribe_many(&cluster.nodes()[0], topic.name(), options, SESSIONS).await;
    let mut poll = async |entry_node, duration, measured: &mut MeasuredPolls| {
        for poller in &mut pollers {
            let owner = cluster.owner(poller.id()).await;
            let node = match entry_node {
                EntryNode::Owner => owner,
                EntryNode::Other => 1 - owner,
            };
            poller.use_client(&cluster.clients()[node]);
        }
        measured
            .poll_for(duration, &cluster, &mut pollers, topic)
            .await;
    };
    let [mut warm_up, mut direct, mut forwarded]: [MeasuredPolls; 3] = Default::default();
    let duration = benchmark.duration;
    poll(EntryNode::Other, WARM_UP, &mut warm_up).await;
    // The owner is polled before and after the other node, so a trend affects both equally.
    poll(EntryNode::Owner, duration / 3, &mut direct).await;
    poll(EntryNode::Other, duration * 2 / 3, &mut forwarded).await;
    poll(EntryNode::Owner, duration / 3, &mut direct).await;
    Poller::delete_sessions(pollers).await;

    let cpu = forwarded.cpu_micros_per_poll();
    let direct_cpu = direct.cpu_micros_per_poll();
    forwarded.times_ms.sort_by(f64::total_cmp);
    Ok(vec![
        Figure::rate("polls/s", forwarded.rate()),
        Figure::cost("p50 ms", percentile(&forwarded.times_ms, 0.5)),
        Figure::cost("CPU µs per poll", cpu),
        Figure::cost("CPU µs per poll at the owner", direct_cpu),
        Figure::cost("CPU forwarded / at the owner", cpu / direct_cpu),
        figures::of_memory(cluster.nodes()),
    ])
}
