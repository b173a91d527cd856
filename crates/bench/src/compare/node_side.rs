//! Measures a version of the node.

use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{Error, TestNode};

use super::benchmark::CompareBenchmark;
use super::workload::Workload;
use super::{figures, forwarded_polls};
use crate::common::{
    Figure, NodeVersion, PollOptions, Poller, call_empty_handler, write_over_http,
};

const IDLE_SESSIONS: usize = 400;

impl CompareBenchmark<'_> {
    /// Measures a workload once with this version of the node. Each measurement starts a new node,
    /// because some differences between two processes are chance and last as long as the processes.
    pub(crate) async fn measure_node(
        &self,
        workload: Workload,
        version: &NodeVersion,
    ) -> Result<Vec<Figure>, Error> {
        let settings = version.builder(self.kafka);
        let (node, mut measured) = match workload {
            Workload::EmptyHandler { connections } => {
                // These requests are so fast that a shorter time has enough of them.
                let seconds = self.duration.as_secs_f64() / 3.0;
                let node = settings.try_start().await?;
                let result = call_empty_handler(&node, connections, seconds).await;
                (node, figures::of_requests(result))
            }
            Workload::Write {
                connections,
                is_kafka_distant,
            } => {
                let settings = settings.bootstrap(&self.bootstrap(is_kafka_distant).await?);
                let node = settings.try_start().await?;
                let result = write_over_http(&node, &self.produce_load(connections)).await;
                (node, figures::of_requests(result))
            }
            Workload::WaitForRecords => {
                let node = settings.try_start().await?;
                let measured = self.wait_for_records(&node).await?;
                (node, measured)
            }
            Workload::ReadToEnd => {
                let node = settings.try_start().await?;
                let measured = self.read_to_end(&node).await;
                (node, measured)
            }
            Workload::ForwardPolls => return forwarded_polls::measure(self, settings).await,
            Workload::IdleSessions => {
                let node = settings.try_start().await?;
                let measured = self.hold_sessions(&node).await;
                (node, measured)
            }
        };
        measured.push(figures::of_memory(&[node]));
        Ok(measured)
    }

    async fn wait_for_records(&self, node: &TestNode) -> Result<Vec<Figure>, Error> {
        let delivery = self.timed_records().deliver_over_http(node).await?;
        let cpu_micros = 1e6 * delivery.cpu_seconds / delivery.polls as f64;
        let mut measured = figures::of_delays(delivery.delays);
        let rate = delivery.polls as f64 / delivery.seconds;
        measured.push(Figure::rate("polls/s", rate));
        measured.push(Figure::cost("CPU µs per poll", cpu_micros));
        Ok(measured)
    }

    async fn read_to_end(&self, node: &TestNode) -> Vec<Figure> {
        let options = PollOptions {
            max_records: 10_000,
            max_bytes: 64 << 20,
            ..PollOptions::LONG_POLL
        };
        let read = async || self.large.read_over_http(node, options).await;
        figures::of_reads(&self.repeat(read).await)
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
