//! Notices that a producer holds many topics that Kafka no longer has.
//!
//! librdkafka keeps each topic to which a producer has written, with about 38 KiB, until the producer
//! is closed. It also goes on asking for the topic's metadata. So such a producer is replaced.

use std::sync::atomic::{AtomicBool, Ordering};

use rdkafka::Statistics;

/// How many deleted topics any producer may keep.
const ALWAYS_TOLERATED: usize = 32;

/// What the statistics of a producer have shown about its deleted topics.
#[derive(Default)]
pub(super) struct DeletedTopics {
    are_too_many: AtomicBool,
}

impl DeletedTopics {
    /// The `statistics.interval.ms` of a producer that needs statistics for nothing else. librdkafka
    /// notices a deletion only when it refreshes its metadata, which it does as often.
    pub(super) const COUNT_INTERVAL_MS: &str = "10000";

    pub(super) fn count(&self, statistics: &Statistics) {
        // Every topic has the partition -1, for records that have no partition yet.
        let topics = statistics.topics.values();
        let existing = topics
            .filter(|topic| topic.partitions.contains_key(&0))
            .count();
        let deleted = statistics.topics.len() - existing;
        // A new producer must look up all existing topics again, so it has to free at least as many.
        let are_too_many = deleted > existing.max(ALWAYS_TOLERATED);
        // Asynchronous requests would wait for these records, and freeing memory is not that urgent.
        let topics = statistics.topics.values();
        let mut partitions = topics.flat_map(|topic| topic.partitions.values());
        let has_stuck_records =
            partitions.any(|it| it.partition >= 0 && it.leader < 0 && it.msgq_cnt > 0);
        self.are_too_many
            .store(are_too_many && !has_stuck_records, Ordering::Relaxed);
    }

    /// Returns whether the producer should be replaced.
    pub(super) fn are_too_many(&self) -> bool {
        self.are_too_many.load(Ordering::Relaxed)
    }
}
