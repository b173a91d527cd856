//! Reads which resources the process of a node uses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;

use crate::TestNode;

impl TestNode {
    /// Returns the resident memory (RSS) of the node in bytes, or 0 if it has ended.
    pub fn rss_bytes(&self) -> u64 {
        self.proc_status("VmRSS:") * 1024
    }

    /// Returns the peak of the node's resident memory in bytes, or 0 if it has ended.
    pub fn peak_rss_bytes(&self) -> u64 {
        self.proc_status("VmHWM:") * 1024
    }

    /// Returns the number of the node's threads, or 0 if it has ended.
    pub fn threads(&self) -> u64 {
        self.proc_status("Threads:")
    }

    /// Returns the number of the node's threads for each thread name, the highest number first. It
    /// is empty if the process has ended.
    pub fn threads_by_name(&self) -> Vec<(String, usize)> {
        let mut counts = BTreeMap::<String, usize>::new();
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid()));
        for task in tasks.into_iter().flatten().flatten() {
            // A thread may end before its name is read.
            if let Ok(name) = fs::read_to_string(task.path().join("comm")) {
                *counts.entry(name.trim().to_owned()).or_default() += 1;
            }
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts
    }

    /// Returns the number of open files and sockets of the process, or 0 if it has ended.
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).map_or(0, Iterator::count)
    }

    fn proc_status(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
        number.unwrap_or(0)
    }
}
