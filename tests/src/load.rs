//! Limits how many clusters run at the same time.
//!
//! Most tests wait most of the time, so `.cargo/config.toml` lets cargo run more of them at once
//! than there are processors. But nodes that start, fail or move sessions need the processors. If
//! too many clusters did this at the same time, their requests would miss their deadlines.
//!
//! So four nodes can always run for each processor, and up to six while the processors are at least
//! 30 % idle. On a slow or busy machine, fewer clusters run at once.

use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, thread};

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// How many nodes of clusters can always run for each processor.
const NODES_PER_PROCESSOR: usize = 4;
/// How many can run for each processor if the processors are idle.
const NODES_PER_IDLE_PROCESSOR: usize = 6;
/// The processors count as idle if they had nothing to do for this share of [`MEASURED_TIME`].
const MIN_IDLE_SHARE: f64 = 0.3;
/// This is long enough to include the start of the previous cluster.
const MEASURED_TIME: Duration = Duration::from_secs(2);

static RUNNING_NODES: LazyLock<watch::Sender<usize>> = LazyLock::new(watch::Sender::default);

/// Counts the nodes of a cluster as running until it is dropped.
#[derive(Debug)]
pub(crate) struct ReservedNodes(usize);

impl Drop for ReservedNodes {
    fn drop(&mut self) {
        RUNNING_NODES.send_modify(|running| *running -= self.0);
    }
}

/// Waits until a cluster with this number of nodes can run beside the others.
pub(crate) async fn reserve(nodes: usize) -> ReservedNodes {
    // Clusters start in the order in which they ask.
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let fits =
        |running, per_processor| running == 0 || running + nodes <= processors * per_processor;
    let mut running = RUNNING_NODES.subscribe();
    loop {
        let before = ProcessorTicks::read();
        let room = running.wait_for(|running| fits(*running, NODES_PER_PROCESSOR));
        if timeout(MEASURED_TIME, room).await.is_ok() {
            break;
        }
        let is_idle = ProcessorTicks::read().idle_share_since(before) >= MIN_IDLE_SHARE;
        if is_idle && fits(*running.borrow(), NODES_PER_IDLE_PROCESSOR) {
            break;
        }
    }
    RUNNING_NODES.send_modify(|running| *running += nodes);
    ReservedNodes(nodes)
}

/// The time of all processors since the start of the machine, in ticks of the kernel.
#[derive(Clone, Copy, Debug, Default)]
struct ProcessorTicks {
    idle: u64,
    total: u64,
}

impl ProcessorTicks {
    /// Without `/proc/stat`, both times are 0, and the processors never count as idle.
    fn read() -> Self {
        Self::parse(&fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    /// Parses the first line: `cpu`, then user, nice, system, idle, iowait, irq, softirq and steal.
    fn parse(stat: &str) -> Self {
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
        Self {
            idle: ticks.get(3).copied().unwrap_or(0),
            total: ticks.iter().sum(),
        }
    }

    fn idle_share_since(self, earlier: Self) -> f64 {
        let total = self.total.saturating_sub(earlier.total).max(1);
        self.idle.saturating_sub(earlier.idle) as f64 / total as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_without_any_work_counts_as_idle() {
        let before = ProcessorTicks::parse("cpu  100 0 50 1000 0 0 0 0 0 0\ncpu0 1 2 3 4");
        let after = ProcessorTicks::parse("cpu  200 50 100 1100 40 5 5 50 7 7\ncpu0 5 6 7 8");
        assert_eq!(after.idle_share_since(before), 0.25);
        let unknown = ProcessorTicks::parse("");
        assert_eq!(unknown.idle_share_since(unknown), 0.0);
    }
}
