//! Limits how many tests and clusters run at the same time.
//!
//! Most tests wait most of the time, so `.cargo/config.toml` lets cargo run more of them at once
//! than there are processors. But nodes that start, fail or move sessions need the processors. If
//! too many of them did this at the same time, their requests would miss their deadlines.
//!
//! So a few tests and clusters can always run, and further ones start only while few threads wait for
//! a processor. On a slow or busy machine, the tests take longer instead of failing.

use std::cell::OnceCell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// How many nodes of clusters can always run for each processor. One test can always run for each.
const NODES_PER_PROCESSOR: usize = 3;
/// How many nodes can run for each processor if the load is low.
const MAX_NODES_PER_PROCESSOR: usize = 12;
/// The load is low if at most this many threads are runnable for each processor, on average.
const MAX_LOAD_PER_PROCESSOR: f64 = 2.5;
/// What a test or a node adds to the load when it starts, until the samples show its real load.
const LOAD_OF_START: f64 = 0.5;

/// After this time, a test starts whatever the load is. The running tests may be waiting for something
/// that they share with it.
const MAX_ADMISSION_WAIT: Duration = Duration::from_secs(120);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The weight of a sample in the moving average, which so covers about a second.
const SAMPLE_WEIGHT: f64 = 0.05;

static RUNNING_TESTS: AtomicUsize = AtomicUsize::new(0);
static RUNNING_NODES: AtomicUsize = AtomicUsize::new(0);

/// The average number of runnable threads on the machine. The kernel's own load average covers a
/// minute, which is longer than most tests take.
static LOAD: LazyLock<watch::Sender<f64>> = LazyLock::new(|| {
    thread::spawn(sample_load);
    watch::Sender::default()
});

/// The processors that share this load. In a container, they can be more than the tests may use.
static MACHINE_PROCESSORS: LazyLock<usize> = LazyLock::new(|| {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let listed = info.lines().filter(|line| line.starts_with("processor"));
    listed.count().max(processors())
});

/// Counts tests or nodes as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    running: &'static AtomicUsize,
    count: usize,
}

impl Reservation {
    fn new(running: &'static AtomicUsize, count: usize) -> Self {
        running.fetch_add(count, Ordering::Relaxed);
        LOAD.send_modify(|load| *load += LOAD_OF_START * count as f64);
        Self { running, count }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.running.fetch_sub(self.count, Ordering::Relaxed);
    }
}

/// Waits until the test that calls this can run beside the others. Later calls of the same test return
/// at once, and so do calls from threads that are not tests.
pub(crate) async fn admit_test() {
    thread_local! {
        // Each test has a thread of its own, so this is dropped when the test ends.
        static ADMITTED: OnceCell<Reservation> = const { OnceCell::new() };
    }
    // The thread of a test has the test's path as its name.
    let is_test = thread::current().name().is_some_and(|it| it.contains("::"));
    if !is_test || ADMITTED.with(|admitted| admitted.get().is_some()) {
        return;
    }
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    // A test may start several things at once, and one of them may have been admitted meanwhile.
    if ADMITTED.with(|admitted| admitted.get().is_none()) {
        let has_room = |is_low| is_low || RUNNING_TESTS.load(Ordering::Relaxed) < processors();
        let _ = timeout(MAX_ADMISSION_WAIT, wait_for_room(has_room)).await;
        ADMITTED.with(|admitted| drop(admitted.set(Reservation::new(&RUNNING_TESTS, 1))));
    }
}

/// Waits until a cluster with this number of nodes can run beside the others.
pub(crate) async fn reserve_nodes(nodes: usize) -> Reservation {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    wait_for_room(|is_low| {
        let running = RUNNING_NODES.load(Ordering::Relaxed);
        let per_processor = match is_low {
            true => MAX_NODES_PER_PROCESSOR,
            false => NODES_PER_PROCESSOR,
        };
        running == 0 || running + nodes <= processors() * per_processor
    })
    .await;
    Reservation::new(&RUNNING_NODES, nodes)
}

/// Waits until `has_room` is true. It is called after each sample, and learns whether the load is low.
async fn wait_for_room(has_room: impl Fn(bool) -> bool) {
    let max_load = MAX_LOAD_PER_PROCESSOR * *MACHINE_PROCESSORS as f64;
    let mut load = LOAD.subscribe();
    let sampled = load.wait_for(|load| has_room(*load <= max_load)).await;
    drop(sampled.expect("the sender is never dropped"));
}

fn processors() -> usize {
    static COUNT: LazyLock<usize> =
        LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));
    *COUNT
}

#[expect(
    clippy::disallowed_methods,
    reason = "samples are taken at an interval"
)]
fn sample_load() {
    loop {
        thread::sleep(SAMPLE_INTERVAL);
        // Without this file, the load counts as low.
        let runnable = runnable_threads(&fs::read_to_string("/proc/loadavg").unwrap_or_default());
        LOAD.send_modify(|load| *load += SAMPLE_WEIGHT * (f64::from(runnable) - *load));
    }
}

/// Returns how many threads are runnable, besides the one that has read `/proc/loadavg`. Its fourth
/// field is `runnable/total`.
fn runnable_threads(loadavg: &str) -> u32 {
    let field = loadavg.split_whitespace().nth(3);
    let runnable = field.and_then(|field| field.split_once('/')?.0.parse::<u32>().ok());
    runnable.unwrap_or(0).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_that_takes_the_sample_is_not_counted() {
        assert_eq!(runnable_threads("25.07 24.95 21.63 7/1290 27435\n"), 6);
        assert_eq!(runnable_threads(""), 0);
    }
}
