//! Measures small polls through another node, and compares them with polls at the owner.

use std::time::Duration;

use futures::future::join_all;
use sluice_tests::bench::{DirectCluster, Figure, PollOptions, Poller, percentile};
use sluice_tests::{Error, TestNodeBuilder};
use tokio::time::Instant;

use crate::benchmark::CompareBenchmark;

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

/// The polls that were sent to one kind of [`EntryNode`].
#[derive(Default)]
struct MeasuredPolls {
    times_ms: Vec<f64>,
    seconds: f64,
    /// The CPU time of both nodes.
    cpu_seconds: f64,
}

impl MeasuredPolls {
    fn cpu_micros_per_poll(&self) -> f64 {
        1e6 * self.cpu_seconds / self.times_ms.len() as f64
    }
}

/// Starts two nodes with these settings, and polls single records at both.
pub(crate) async fn measure(
    benchmark: &CompareBenchmark<'_>,
    settings: TestNodeBuilder,
) -> Result<Vec<Figure>, Error> {
    let cluster = DirectCluster::start(2, settings).await?;
    let (topic, records) = (benchmark.small.name(), benchmark.small.records());
    let options = PollOptions {
        max_records: 1,
        ..PollOptions::LONG_POLL
    };
    let mut pollers = Poller::subscribe_many(&cluster.nodes()[0], topic, options, SESSIONS).await;
    let mut poll = async |entry_node, duration, measured: &mut MeasuredPolls| {
        for poller in &mut pollers {
            let owner = cluster.owner(poller.id()).await;
            let node = match entry_node {
                EntryNode::Owner => owner,
                EntryNode::Other => 1 - owner,
            };
            poller.use_client(&cluster.clients()[node]);
        }
        let (cpu_before, began) = (cluster.cpu_seconds(), Instant::now());
        let polling = pollers.iter_mut();
        let polling = polling.map(|poller| poller.poll_until(began + duration, topic, records));
        measured.times_ms.extend(join_all(polling).await.concat());
        measured.seconds += began.elapsed().as_secs_f64();
        measured.cpu_seconds += cluster.cpu_seconds() - cpu_before;
    };
    let [mut warm_up, mut direct, mut forwarded]: [MeasuredPolls; 3] = Default::default();
    let duration = benchmark.duration;
    poll(EntryNode::Other, WARM_UP, &mut warm_up).await;
    // The owner is polled before and after the other node, so a trend affects both equally.
    poll(EntryNode::Owner, duration / 3, &mut direct).await;
    poll(EntryNode::Other, duration * 2 / 3, &mut forwarded).await;
    poll(EntryNode::Owner, duration / 3, &mut direct).await;
    Poller::delete_sessions(pollers).await;

    let (cpu, direct_cpu) = (
        forwarded.cpu_micros_per_poll(),
        direct.cpu_micros_per_poll(),
    );
    let mut times_ms = forwarded.times_ms;
    times_ms.sort_by(f64::total_cmp);
    Ok(vec![
        Figure::rate("polls/s", times_ms.len() as f64 / forwarded.seconds),
        Figure::cost("p50 ms", percentile(&times_ms, 0.5)),
        Figure::cost("CPU µs per poll", cpu),
        Figure::cost("CPU µs per poll at the owner", direct_cpu),
        Figure::cost("CPU forwarded / at the owner", cpu / direct_cpu),
    ])
}
