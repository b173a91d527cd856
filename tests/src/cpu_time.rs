//! Reads the CPU time, the threads and the memory of a process, such as a node, from `/proc`.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs;
use std::ops::Sub;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The unit of CPU times in `/proc/<pid>/stat`. On Linux it is always 1/100 s.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU time that a process, such as a node, has used since its start, including threads
/// that have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CpuTime {
    /// In user mode, in seconds.
    pub user: f64,
    /// In kernel mode, in seconds.
    pub system: f64,
}

impl CpuTime {
    /// Reads the CPU time of a process, such as a node. The resolution is 10 ms.
    ///
    /// # Panics
    /// If the process does not exist.
    pub fn of(pid: u32) -> Self {
        Self::read(pid).expect("a measured process runs")
    }

    /// Reads the CPU time of the process or thread that has this folder in `/proc`, if it exists.
    pub(crate) fn read(folder: impl Display) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{folder}/stat")).ok()?;
        Self::parse(&stat)
    }

    /// Waits for this duration and returns how much CPU time a process such as a node has used
    /// meanwhile, in milliseconds per second.
    ///
    /// # Panics
    /// If the process ends.
    pub async fn usage(pid: u32, duration: Duration) -> f64 {
        let before = Self::of(pid);
        let began = Instant::now();
        sleep(duration).await;
        let used = (Self::of(pid) - before).seconds();
        1000.0 * used / began.elapsed().as_secs_f64()
    }

    /// Returns the CPU time of a process such as a node, in user mode and kernel mode together, in
    /// seconds.
    pub fn seconds(self) -> f64 {
        self.user + self.system
    }

    fn parse(stat: &str) -> Option<Self> {
        // The process name before these fields is in parentheses and can contain any character.
        let (_, fields) = stat.rsplit_once(')')?;
        let mut times = fields.split_whitespace().skip(11);
        let mut next = || Some(times.next()?.parse::<f64>().ok()? / TICKS_PER_SECOND);
        Some(Self {
            user: next()?,
            system: next()?,
        })
    }
}

impl Sub for CpuTime {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            user: self.user - earlier.user,
            system: self.system - earlier.system,
        }
    }
}

/// The CPU time of each thread of a process, in nanoseconds. It can measure a single request, for which
/// [`CpuTime`] is too coarse, but it misses threads that have ended.
#[derive(Debug)]
pub struct ThreadTimes(HashMap<OsString, u64>);

impl ThreadTimes {
    /// Reads the times of a process, such as a node.
    ///
    /// # Panics
    /// If the process does not exist.
    pub fn of(pid: u32) -> Self {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("a measured process runs");
        let times = threads.flatten().filter_map(|thread| {
            let figures = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            let nanos = figures.split_whitespace().next()?.parse::<u64>().ok()?;
            Some((thread.file_name(), nanos))
        });
        Self(times.collect())
    }

    /// Returns what these threads have used since an earlier reading.
    pub fn since(&self, earlier: &Self) -> Duration {
        let used = self.0.iter().map(|(thread, nanos)| {
            let before = earlier.0.get(thread).copied().unwrap_or(0);
            nanos.saturating_sub(before)
        });
        Duration::from_nanos(used.sum())
    }
}

/// Returns the number of threads of a process such as a node, and its resident memory (RSS) in
/// bytes.
///
/// # Panics
/// If the process does not exist.
pub fn threads_and_memory(pid: u32) -> (u64, u64) {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(path).expect("a measured process runs");
    let number = |field: &str| -> u64 {
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
        number.expect("the kernel reports threads and memory")
    };
    (number("Threads:"), number("VmRSS:") * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_stand_behind_a_name_that_may_hold_anything() {
        let stat = "7 (a) R 1 (b)) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 3 0 9";
        let time = CpuTime::parse(stat).unwrap();
        assert_eq!((time.user, time.system), (2.5, 0.5));
        assert_eq!((time - time).seconds(), 0.0);
    }

    #[test]
    fn this_process_has_a_thread_and_memory() {
        let (threads, memory) = threads_and_memory(std::process::id());
        assert!(threads >= 1 && memory > 100_000);
    }
}
