//! Limits how many tests and clusters run at the same time.
//!
//! Most tests wait most of the time, so `.cargo/config.toml` lets cargo run more of them at once
//! than there are processors. But nodes that start, fail or move sessions need the processors. If
//! too many of them did this at the same time, their requests would miss their deadlines.
//!
//! So a few tests and clusters can always run, and further ones start only while the load is low;
//! see [`MachineLoad`]. On a slow or busy machine, the tests take longer instead of failing.

use std::cell::OnceCell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::machine_load::MachineLoad;
use crate::test_cost;

/// How many nodes of clusters can always run for each processor. One test can always run for each.
const NODES_PER_PROCESSOR: usize = 3;
/// How many nodes can run for each processor if the load is low.
const MAX_NODES_PER_PROCESSOR: usize = 12;

/// After this time at the head of the queue, a test starts whatever the load is. The running tests
/// may be waiting for something that they share with it.
const MAX_ADMISSION_WAIT: Duration = Duration::from_secs(120);

static RUNNING_TESTS: AtomicUsize = AtomicUsize::new(0);
static RUNNING_NODES: AtomicUsize = AtomicUsize::new(0);

/// Counts tests or nodes as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    running: &'static AtomicUsize,
    count: usize,
}

impl Reservation {
    fn new(running: &'static AtomicUsize, count: usize) -> Self {
        running.fetch_add(count, Ordering::Relaxed);
        MachineLoad::expect_starts(count);
        Self { running, count }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.running.fetch_sub(self.count, Ordering::Relaxed);
    }
}

/// Waits until the test that calls this can run beside the others. Later calls of the same test
/// return at once, and so do calls from threads that are not tests.
pub(crate) async fn admit_test() {
    thread_local! {
        // Each test has a thread of its own, so this is dropped when the test ends.
        static ADMITTED: OnceCell<Reservation> = const { OnceCell::new() };
    }
    let is_test = test_cost::current_test().is_some();
    if !is_test || ADMITTED.with(|admitted| admitted.get().is_some()) {
        return;
    }
    test_cost::record_test();
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    // A test may start several things at once, and one of them may have been admitted meanwhile.
    if ADMITTED.with(|admitted| admitted.get().is_none()) {
        let has_capacity = |is_low| is_low || RUNNING_TESTS.load(Ordering::Relaxed) < processors();
        let _ = timeout(MAX_ADMISSION_WAIT, wait_for_capacity(has_capacity)).await;
        ADMITTED.with(|admitted| drop(admitted.set(Reservation::new(&RUNNING_TESTS, 1))));
    }
}

/// Waits until a cluster with this number of nodes can run beside the others.
pub(crate) async fn reserve_nodes(nodes: usize) -> Reservation {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    wait_for_capacity(|is_low| {
        let running = RUNNING_NODES.load(Ordering::Relaxed);
        let per_processor = if is_low {
            MAX_NODES_PER_PROCESSOR
        } else {
            NODES_PER_PROCESSOR
        };
        running == 0 || running + nodes <= processors() * per_processor
    })
    .await;
    Reservation::new(&RUNNING_NODES, nodes)
}

/// Waits until `has_capacity` is true. It is called after each sample, and learns whether the load is
/// low.
async fn wait_for_capacity(has_capacity: impl Fn(bool) -> bool) {
    let mut load = MachineLoad::subscribe();
    let sampled = load.wait_for(|load| has_capacity(load.is_low())).await;
    drop(sampled.expect("the sender is never dropped"));
}

fn processors() -> usize {
    static COUNT: LazyLock<usize> =
        LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));
    *COUNT
}
