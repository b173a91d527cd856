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

#[cfg(test)]
mod tests {
    use rdkafka::statistics::{Partition, Topic};

    use super::*;

    fn statistics(existing: usize, deleted: usize) -> Statistics {
        let mut statistics = Statistics::default();
        for number in 0..existing + deleted {
            let partitions: &[i32] = if number < existing { &[-1, 0] } else { &[-1] };
            let mut topic = Topic::default();
            for &partition in partitions {
                let state = Partition {
                    partition,
                    leader: if partition < 0 { -1 } else { 1 },
                    ..Partition::default()
                };
                topic.partitions.insert(partition, state);
            }
            statistics.topics.insert(number.to_string(), topic);
        }
        statistics
    }

    #[test]
    fn deleted_topics_are_too_many_if_they_exceed_the_tolerated_and_the_existing_ones() {
        let topics = DeletedTopics::default();
        assert!(!topics.are_too_many());
        for (existing, deleted, expected) in [
            (1, ALWAYS_TOLERATED, false),
            (1, ALWAYS_TOLERATED + 1, true),
            (100, 100, false),
            (100, 101, true),
        ] {
            topics.count(&statistics(existing, deleted));
            assert_eq!(topics.are_too_many(), expected, "{existing}, {deleted}");
        }
    }

    #[test]
    fn a_producer_is_kept_while_it_has_records_for_a_partition_without_a_leader() {
        let topics = DeletedTopics::default();
        for (partition, leader, records, expected) in [
            (0, -1, 1, false),
            (0, -1, 0, true),
            (0, 1, 1, true),
            (-1, -1, 1, true),
        ] {
            let mut statistics = statistics(1, 100);
            let existing = statistics.topics.get_mut("0").unwrap();
            let state = existing.partitions.get_mut(&partition).unwrap();
            state.leader = leader;
            state.msgq_cnt = records;
            topics.count(&statistics);
            let case = format!("partition {partition}, leader {leader}, {records} records");
            assert_eq!(topics.are_too_many(), expected, "{case}");
        }
    }
}
