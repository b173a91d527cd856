//! Measures a version of the node.

use sluice_tests::bench::{
    CpuTime, Figure, NodeVersion, PollOptions, Poller, call_empty_handler, write_over_http,
};
use sluice_tests::{Error, TestNode};

use crate::benchmark::CompareBenchmark;
use crate::workload::Workload;
use crate::{figures, forwarded_polls};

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
            Workload::EmptyHandler { connections } => {
                // These requests are so fast that a shorter time has enough of them.
                let (node, seconds) = (node.try_start().await?, self.duration.as_secs_f64() / 3.0);
                let result = call_empty_handler(&node, connections, seconds).await;
                Ok(figures::of_requests(result))
            }
            Workload::Write {
                connections,
                is_kafka_distant,
            } => {
                let node = node.bootstrap(&self.bootstrap(is_kafka_distant).await?);
                let (node, load) = (node.try_start().await?, self.produce_load(connections));
                let result = write_over_http(&node, &load, &[]).await;
                Ok(figures::of_requests(result))
            }
            Workload::WaitForRecords => {
                let node = node.try_start().await?;
                let delivery = self.timed_records().deliver_over_http(&node).await?;
                let cpu_micros = 1e6 * delivery.cpu_seconds / delivery.polls as f64;
                let mut measured = figures::of_delays(delivery.delays);
                let rate = delivery.polls as f64 / delivery.seconds;
                measured.push(Figure::rate("polls/s", rate));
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
            Workload::ForwardPolls => forwarded_polls::measure(self, node).await,
            Workload::IdleSessions => Ok(self.hold_sessions(&node.try_start().await?).await),
        }
    }

    /// Subscribes sessions and leaves them alone.
    async fn hold_sessions(&self, node: &TestNode) -> Vec<Figure> {
        let empty_bytes = node.rss_bytes();
        let options = PollOptions::LONG_POLL;
        let pollers = Poller::subscribe_many(node, &self.empty, options, IDLE_SESSIONS).await;
        let cpu_millis = CpuTime::usage(node.pid(), self.duration).await;
        let node_bytes = node.rss_bytes();
        let bytes = node_bytes.saturating_sub(empty_bytes);
        Poller::delete_sessions(pollers).await;
        let sessions = IDLE_SESSIONS as f64;
        vec![
            Figure::cost(
                "CPU µs per session and second",
                1000.0 * cpu_millis / sessions,
            ),
            Figure::cost("KiB per session", bytes as f64 / 1024.0 / sessions),
            Figure::cost("MiB of the node", node_bytes as f64 / 1024.0 / 1024.0),
        ]
    }
}
