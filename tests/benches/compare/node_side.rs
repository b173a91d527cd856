//! Measures a version of the node.

use futures::future::join_all;
use sluice_tests::bench::{
    CpuTime, DirectCluster, Figure, NodeVersion, PollOptions, Poller, percentile, write_over_http,
};
use sluice_tests::{Error, TestNode, TestNodeBuilder};
use tokio::time::Instant;

use crate::benchmark::CompareBenchmark;
use crate::figures;
use crate::workload::Workload;

/// The number of sessions that are polled through another node at the same time.
const FORWARDED_SESSIONS: usize = 16;

/// The number of idle sessions.
const IDLE_SESSIONS: usize = 400;

impl CompareBenchmark<'_> {
    /// Measures a workload once. Each measurement starts a new node, because some differences between
    /// two processes are chance and last as long as the processes.
    pub(crate) async fn measure_node(
        &self,
        workload: Workload,
        version: &NodeVersion,
    ) -> Result<Vec<Figure>, Error> {
        let node = version.builder(self.kafka);
        match workload {
            Workload::Write {
                connections,
                is_kafka_distant,
            } => {
                let node = node.bootstrap(&self.bootstrap(is_kafka_distant));
                let (node, load) = (node.try_start().await?, self.produce_load(connections));
                let result = write_over_http(&node, &load, &[]).await;
                Ok(figures::of_writes(result))
            }
            Workload::WaitForRecords => {
                let node = node.try_start().await?;
                let delivery = self.timed_records().deliver_over_http(&node).await?;
                let cpu_micros = 1e6 * delivery.cpu_seconds / delivery.polls as f64;
                let mut measured = figures::of_delays(delivery.delays_ms);
                measured.push(Figure::cost("CPU µs per poll", cpu_micros));
                Ok(measured)
            }
            Workload::ReadToEnd => {
                let node = node.try_start().await?;
                let options = PollOptions {
                    max_records: 10_000,
                    max_bytes: 64 << 20,
                    ..PollOptions::LONG_POLL
                };
                let read = async || self.large.read_over_http(&node, options, false).await;
                Ok(figures::of_reads(&self.repeat(read).await))
            }
            Workload::ForwardPolls => self.forward_polls(node).await,
            Workload::IdleSessions => Ok(self.hold_sessions(&node.try_start().await?).await),
        }
    }

    /// Polls single records at the node that does not own the session. The CPU time is that of both
    /// nodes.
    async fn forward_polls(&self, settings: TestNodeBuilder) -> Result<Vec<Figure>, Error> {
        let cluster = DirectCluster::start(2, settings).await?;
        let (topic, records) = (self.small.name(), self.small.records());
        let options = PollOptions {
            max_records: 1,
            ..PollOptions::LONG_POLL
        };
        let first = &cluster.nodes()[0];
        let mut pollers = Poller::subscribe_many(first, topic, options, FORWARDED_SESSIONS).await;
        for poller in &mut pollers {
            let owner = cluster.owner(poller.id()).await;
            poller.use_client(&cluster.clients()[1 - owner]);
        }
        let (before, end) = (cluster.cpu_seconds(), Instant::now() + self.duration);
        let polling = pollers.iter_mut();
        let polling = polling.map(|poller| poller.poll_until(end, topic, records));
        let mut times = join_all(polling).await.concat();
        let cpu_seconds = cluster.cpu_seconds() - before;
        Poller::delete_sessions(pollers).await;
        times.sort_by(f64::total_cmp);
        Ok(vec![
            Figure::cost("p50 ms", percentile(&times, 0.5)),
            Figure::cost("CPU µs per poll", 1e6 * cpu_seconds / times.len() as f64),
        ])
    }

    /// Subscribes sessions and leaves them alone.
    async fn hold_sessions(&self, node: &TestNode) -> Vec<Figure> {
        let empty_bytes = node.rss_bytes();
        let options = PollOptions::LONG_POLL;
        let pollers = Poller::subscribe_many(node, &self.empty, options, IDLE_SESSIONS).await;
        let cpu_millis = CpuTime::usage(node.pid(), self.duration).await;
        let bytes = node.rss_bytes().saturating_sub(empty_bytes);
        Poller::delete_sessions(pollers).await;
        let sessions = IDLE_SESSIONS as f64;
        vec![
            Figure::cost(
                "CPU µs per session and second",
                1000.0 * cpu_millis / sessions,
            ),
            Figure::cost("KiB per session", bytes as f64 / 1024.0 / sessions),
        ]
    }
}
