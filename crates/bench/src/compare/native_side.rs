//! Measures how fast plain librdkafka clients read and write records. Its consumers have the same
//! settings as those of a node.

use sluice_tests::Error;

use super::benchmark::CompareBenchmark;
use super::figures;
use super::workload::Workload;
use crate::common::{Figure, NativeProcess, NativeSettings, NativeTask, WriteTask};

impl CompareBenchmark<'_> {
    /// Measures a workload once with librdkafka clients. The result is empty if there is no such
    /// work without a node.
    pub(crate) async fn measure_native(&self, workload: Workload) -> Result<Vec<Figure>, Error> {
        let settings = NativeSettings::Tuned;
        match workload {
            Workload::Write {
                connections,
                is_kafka_distant,
            } => {
                let task = NativeTask::Write(WriteTask {
                    bootstrap: self.bootstrap(is_kafka_distant).await?,
                    load: self.produce_load(connections),
                });
                let result = NativeProcess::start(&task).read_result().await;
                Ok(figures::of_requests(result))
            }
            Workload::WaitForRecords => {
                let delays = self.timed_records().deliver_natively(settings).await?;
                Ok(figures::of_delays(delays))
            }
            Workload::ReadToEnd => {
                let runs = self.repeat(async || self.large.read_natively(settings).await);
                Ok(figures::of_reads(&runs.await))
            }
            Workload::EmptyHandler { .. } | Workload::ForwardPolls | Workload::IdleSessions => {
                Ok(Vec::new())
            }
        }
    }
}
