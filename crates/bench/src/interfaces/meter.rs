//! Counts the records of a measurement, and finds its rate and its CPU time.

use std::cell::{Cell, OnceCell};
use std::fs;

use sluice_tests::cpu_time::CpuTime;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) records_per_second: f64,
    /// The CPU time for a record.
    pub(super) node_micros: f64,
    /// The same for the client, or zero if it has no process of its own.
    pub(super) client_micros: f64,
}

/// The state of a measurement at one moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    time: Instant,
    records: usize,
    node_seconds: f64,
    client_seconds: f64,
}

/// The CPU time covers all records, because a node reads ahead before it returns the first. The rate
/// begins with the first records, so it leaves out waits such as that for a consumer group.
#[derive(Debug)]
pub(super) struct Meter {
    node_pid: u32,
    client_pid: Cell<Option<u32>>,
    expected: usize,
    records: Cell<usize>,
    start: OnceCell<Reading>,
    first: OnceCell<Reading>,
    last: OnceCell<Reading>,
}

impl Meter {
    pub(super) fn new(node_pid: u32, expected: usize) -> Self {
        Self {
            node_pid,
            client_pid: Cell::new(None),
            expected,
            records: Cell::new(0),
            start: OnceCell::new(),
            first: OnceCell::new(),
            last: OnceCell::new(),
        }
    }

    pub(super) fn start(&self) {
        self.start.get_or_init(|| self.read());
    }

    /// Starts, and measures this client too. Nobody may wait for its process before the last record
    /// is counted, because the kernel then forgets its CPU time.
    pub(super) fn start_with_client(&self, pid: u32) {
        self.client_pid.set(Some(pid));
        self.start();
    }

    /// Counts records that were written or read.
    pub(super) fn count(&self, records: usize) {
        self.records.update(|earlier| earlier + records);
        if records > 0 {
            self.first.get_or_init(|| self.read());
        }
        if self.is_complete() {
            self.last.get_or_init(|| self.read());
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.records.get() >= self.expected
    }

    /// # Panics
    /// If records are missing, or were counted twice.
    pub(super) fn cost(&self) -> Cost {
        assert_eq!(self.records.get(), self.expected, "each record comes once");
        let readings = [&self.start, &self.first, &self.last];
        let [start, first, last] = readings.map(|it| it.get().expect("the meter was started"));
        let micros = |seconds: f64| 1e6 * seconds / self.expected as f64;
        let seconds = (last.time - first.time).as_secs_f64();
        Cost {
            records_per_second: (last.records - first.records) as f64 / seconds,
            node_micros: micros(last.node_seconds - start.node_seconds),
            client_micros: micros(last.client_seconds - start.client_seconds),
        }
    }

    fn read(&self) -> Reading {
        // Children of the node check values against schemas.
        let node_processes = children(self.node_pid).into_iter().chain([self.node_pid]);
        let seconds = |pid| CpuTime::of(pid).seconds();
        Reading {
            time: Instant::now(),
            records: self.records.get(),
            node_seconds: node_processes.map(seconds).sum(),
            client_seconds: self.client_pid.get().map_or(0.0, seconds),
        }
    }
}

fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs");
    let mut children = Vec::new();
    for thread in threads.flatten() {
        // The thread may just have ended.
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(list.split_whitespace().flat_map(str::parse::<u32>));
    }
    children
}
