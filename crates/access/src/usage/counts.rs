//! Defines what is counted for a principal or a topic.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The reason why a request got an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The credential or a right is missing.
    Denied,
    /// The principal has reached a limit of its role.
    Throttled,
    /// The node is busy, or has reached another limit.
    Busy,
    /// Any other error.
    Other,
}

impl Refusal {
    pub(super) const ALL: [Self; 4] = [Self::Denied, Self::Throttled, Self::Busy, Self::Other];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Denied => "denied",
            Self::Throttled => "throttled",
            Self::Busy => "busy",
            Self::Other => "other",
        }
    }
}

/// A number of records, and their size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCounts {
    pub records: u64,
    pub bytes: u64,
}

impl RecordCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }

    fn map(self, convert: impl Fn(u64) -> u64) -> Self {
        Self {
            records: convert(self.records),
            bytes: convert(self.bytes),
        }
    }
}

/// The counts of one principal or topic. A topic has only `written`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// All requests, including the refused ones.
    pub requests: u64,
    refusals: [u64; Refusal::ALL.len()],
    pub written: RecordCounts,
    pub read: RecordCounts,
}

impl Counts {
    /// Returns the number of requests that were refused, for any reason.
    pub fn refusals(&self) -> u64 {
        self.refusals.iter().sum()
    }

    pub(super) fn refusals_for(&self, reason: Refusal) -> u64 {
        self.refusals[reason as usize]
    }

    pub(super) fn add_refusal(&mut self, reason: Refusal) {
        self.refusals[reason as usize] += 1;
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        for (own, added) in self.refusals.iter_mut().zip(other.refusals) {
            *own += added;
        }
        self.written.add(other.written);
        self.read.add(other.read);
    }

    /// Returns the sum of requests, records and KiB, by which names are compared.
    pub(super) fn load(&self) -> u64 {
        let records = self.written.records + self.read.records;
        let bytes = self.written.bytes + self.read.bytes;
        self.requests + records + bytes / 1024
    }

    /// Converts the counts of `time` to those of a minute.
    pub(super) fn per_minute(&self, time: Duration) -> Self {
        // In a shorter time, a single request would look like a high rate.
        let seconds = time.as_secs_f64().max(1.0);
        let convert = |count: u64| (count as f64 * 60.0 / seconds).round() as u64;
        Self {
            requests: convert(self.requests),
            refusals: self.refusals.map(convert),
            written: self.written.map(convert),
            read: self.read.map(convert),
        }
    }
}

/// The counts of several principals, or of several topics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountsByName<Name: Eq + Hash>(pub(super) HashMap<Name, Counts>);

impl<Name: Eq + Hash> Default for CountsByName<Name> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Name: Clone + Ord + Hash> CountsByName<Name> {
    /// Returns up to `limit` names with their counts, the heaviest first. A name is heavier if its
    /// sum of requests, records and KiB is higher.
    pub fn heaviest(&self, limit: usize) -> Vec<(&Name, &Counts)> {
        let mut all = Vec::from_iter(&self.0);
        all.sort_unstable_by_key(|(name, counts)| (Reverse(counts.load()), *name));
        all.truncate(limit);
        all
    }

    /// Forgets all but the `limit` heaviest names.
    pub(super) fn keep_heaviest(&mut self, limit: usize) {
        if self.0.len() <= limit {
            return;
        }
        let mut all = Vec::from_iter(self.0.drain());
        all.select_nth_unstable_by_key(limit, |(_, counts)| Reverse(counts.load()));
        all.truncate(limit);
        self.0.extend(all);
    }

    pub(super) fn add(&mut self, name: &Name, counts: &Counts) {
        self.0.entry(name.clone()).or_default().add(counts);
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        for (name, counts) in &other.0 {
            self.add(name, counts);
        }
    }

    pub(super) fn load_of(&self, name: &Name) -> u64 {
        self.0.get(name).map_or(0, Counts::load)
    }
}
