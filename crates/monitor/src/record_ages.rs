//! Tells for how long the next record of a group or a session has been in its log.
//!
//! A node sees when logs grow, but only while it runs and measures them. If that does not show that a
//! record is recent, the node reads its timestamp. So readers that keep up cause no fetches. Producers
//! can set any timestamp, so it counts only within the limits of what the node has seen.

use std::collections::HashMap;
use std::time::Duration;

use sluice_kafka::admin::Admin;
use sluice_kafka::{LogPosition, NextRecord};
use sluice_runtime::Deadline;
use sluice_types::{
    ConsumerId, GroupId, KafkaIdentity, KafkaUserName, Offset, PartitionMap, Timestamp,
};
use tokio::time::Instant;

use crate::Monitor;
use crate::log_ends::{AgeRange, LogEnds, RETENTION};

/// The timestamp of a record is not needed if it is known to have arrived within this time.
const RECENT: Duration = Duration::from_secs(60);
/// The shortest time between two lookups for a reader that advances in a partition.
const LOOKUP_PAUSE: Duration = Duration::from_secs(10);
/// The most positions that one measurement looks up as one Kafka user.
const MAX_LOOKUPS: usize = 1_000;
/// How long all lookups of one measurement may take.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    Group(GroupId),
    Session(ConsumerId),
}

/// The first offset of a partition that a reader has not finished.
#[derive(Clone)]
pub(crate) struct ReaderPosition {
    pub(crate) reader: Reader,
    pub(crate) kafka_user: Option<KafkaUserName>,
    pub(crate) at: LogPosition,
}

/// The last lookup for each reader that is behind in a partition.
#[derive(Default)]
pub(crate) struct RecordAges(HashMap<Reader, PartitionMap<Lookup>>);

#[derive(Clone, Copy)]
struct Lookup {
    /// The reader's offset at that time.
    from: Offset,
    next: NextRecord,
    asked_at: Instant,
    needed_at: Instant,
}

/// A lookup that is due.
struct DueLookup<'a> {
    position: &'a ReaderPosition,
    /// The reader's position, or what follows the markers there.
    start: LogPosition,
    last_asked_at: Option<Instant>,
}

fn is_recent(range: AgeRange) -> bool {
    range.at_most <= RECENT
}

impl RecordAges {
    /// A lookup says nothing about the records before it, to which a reader can go back.
    fn lookup(&self, reader: &Reader, at: &LogPosition) -> Option<Lookup> {
        let lookup = *self.0.get(reader)?.get(&at.partition)?;
        (lookup.from <= at.offset).then_some(lookup)
    }

    /// Returns the age of the reader's next record. While the reader advances, the timestamp is that
    /// of the last lookup. Without one, this is the time for which the node has seen the record.
    pub(crate) fn age(
        &self,
        reader: &Reader,
        at: &LogPosition,
        ends: &LogEnds,
        now: Instant,
        time: Timestamp,
    ) -> Duration {
        let next = self.lookup(reader, at).map(|lookup| lookup.next);
        let offset = next.map_or(at.offset, |next| next.offset.max(at.offset));
        let range = ends.age_range(&at.partition, offset, now);
        match next.and_then(|next| next.timestamp) {
            // Kafka has -1 for a record without a timestamp.
            Some(timestamp) if timestamp.as_millis() > 0 && !is_recent(range) => {
                let millis = time.as_millis().saturating_sub(timestamp.as_millis());
                let stated = Duration::from_millis(millis.try_into().unwrap_or(0));
                stated.min(range.at_most).max(range.at_least)
            }
            _ => range.at_least,
        }
    }

    /// Notes where a reader is, and returns a lookup if it needs one.
    fn plan<'a>(
        &mut self,
        position: &'a ReaderPosition,
        ends: &LogEnds,
        now: Instant,
    ) -> Option<DueLookup<'a>> {
        let ReaderPosition { reader, at, .. } = position;
        if is_recent(ends.age_range(&at.partition, at.offset, now)) {
            self.0.get_mut(reader)?.remove(&at.partition);
            return None;
        }
        let mut due = DueLookup {
            position,
            start: at.clone(),
            last_asked_at: None,
        };
        let Some(last) = self.lookup(reader, at) else {
            return Some(due);
        };
        self.0.get_mut(reader)?.get_mut(&at.partition)?.needed_at = now;
        due.start.offset = at.offset.max(last.next.offset);
        due.last_asked_at = Some(last.asked_at);
        let is_known = last.next.timestamp.is_some() && at.offset <= last.next.offset;
        let is_needed = !is_recent(ends.age_range(&at.partition, due.start.offset, now));
        (!is_known && is_needed && now >= last.asked_at + LOOKUP_PAUSE).then_some(due)
    }

    /// `found` is `None` if the lookup has failed. The result of the previous one then stays.
    fn note(&mut self, due: &DueLookup<'_>, found: Option<NextRecord>, now: Instant) {
        let ReaderPosition { reader, at, .. } = due.position;
        let previous = self.lookup(reader, at).map(|lookup| lookup.next);
        let nothing = NextRecord {
            offset: at.offset,
            timestamp: None,
        };
        let lookup = Lookup {
            from: at.offset,
            next: found.or(previous).unwrap_or(nothing),
            asked_at: now,
            needed_at: now,
        };
        let of_reader = self.0.entry(reader.clone()).or_default();
        of_reader.insert(&at.partition, lookup);
    }

    fn forget_unused(&mut self, now: Instant) {
        self.0.retain(|_, lookups| {
            lookups.retain(|_, lookup| now < lookup.needed_at + RETENTION);
            !lookups.is_empty()
        });
    }
}

impl Monitor {
    /// Reads the timestamps that the ages at these positions need, each as its reader's Kafka user.
    /// Those for which the time or the bytes do not suffice come first in the next call.
    pub(crate) async fn look_up_timestamps(&self, positions: &[ReaderPosition]) {
        let deadline = Deadline::after(TIMEOUT);
        // The order of this map is random, so no user is always the last.
        for (user, mut lookups) in self.plan_lookups(positions) {
            if deadline.remaining().is_zero() {
                break;
            }
            // By the number of the partition, so that no topic has to wait for all of another.
            lookups.sort_by_key(|due| (due.last_asked_at, due.start.partition.partition));
            lookups.truncate(MAX_LOOKUPS);
            let admin = Admin {
                kafka: &self.parts.kafka,
                identity: KafkaIdentity::shared(user),
                deadline,
            };
            let starts = lookups.iter().map(|due| due.start.clone()).collect();
            let results = match admin.next_records(starts).await {
                Ok(results) => results,
                Err(error) => {
                    tracing::debug!(%error, "no timestamps of records");
                    continue;
                }
            };
            let mut ages = self.record_ages.lock();
            for due in &lookups {
                if let Some(found) = results.get(&due.start) {
                    ages.note(due, *found, Instant::now());
                }
            }
        }
    }

    fn plan_lookups<'a>(
        &self,
        positions: &'a [ReaderPosition],
    ) -> HashMap<Option<KafkaUserName>, Vec<DueLookup<'a>>> {
        let ends = self.log_ends.lock();
        let mut ages = self.record_ages.lock();
        let now = Instant::now();
        let mut by_user = HashMap::<_, Vec<_>>::new();
        for position in positions {
            if let Some(due) = ages.plan(position, &ends, now) {
                let of_user = by_user.entry(position.kafka_user.clone()).or_default();
                of_user.push(due);
            }
        }
        ages.forget_unused(now);
        by_user
    }

    pub(crate) fn record_age(&self, reader: &Reader, at: &LogPosition) -> Duration {
        let ends = self.log_ends.lock();
        let ages = self.record_ages.lock();
        ages.age(reader, at, &ends, Instant::now(), self.now())
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{Partition, TopicPartition};

    use super::*;

    /// The wall clock at the second 0 of a test.
    const START_MS: i64 = 1_700_000_000_000;

    /// A node that has started at the second 0, when the log had 100 records.
    struct Node {
        start: Instant,
        ends: LogEnds,
        ages: RecordAges,
    }

    fn position(offset: i64) -> ReaderPosition {
        ReaderPosition {
            reader: Reader::Group("billing".parse().unwrap()),
            kafka_user: None,
            at: LogPosition {
                partition: TopicPartition {
                    topic: "orders".parse().unwrap(),
                    partition: Partition::new(0).unwrap(),
                },
                offset: Offset::new(offset).unwrap(),
            },
        }
    }

    fn record(offset: i64, timestamp_ms: Option<i64>) -> Option<NextRecord> {
        Some(NextRecord {
            offset: Offset::new(offset).unwrap(),
            timestamp: timestamp_ms.map(Timestamp::from_millis),
        })
    }

    impl Node {
        fn new() -> Self {
            let mut node = Self {
                start: Instant::now(),
                ends: LogEnds::default(),
                ages: RecordAges::default(),
            };
            node.see_end(100, 0);
            node
        }

        fn instant(&self, second: u32) -> Instant {
            self.start + Duration::from_secs(second.into())
        }

        fn see_end(&mut self, end: i64, second: u32) {
            let LogPosition { partition, offset } = position(end).at;
            self.ends.raise(&partition, offset, self.instant(second));
        }

        /// Returns the offset that is looked up, if any. Kafka responds with `found`.
        fn measure(&mut self, offset: i64, second: u32, found: Option<NextRecord>) -> Option<i64> {
            let position = position(offset);
            let now = self.instant(second);
            let due = self.ages.plan(&position, &self.ends, now)?;
            self.ages.note(&due, found, now);
            Some(due.start.offset.get())
        }

        fn age(&self, offset: i64, second: u32) -> u64 {
            let ReaderPosition { reader, at, .. } = position(offset);
            let now = self.instant(second);
            let time = Timestamp::from_millis(START_MS + 1_000 * i64::from(second));
            self.ages.age(&reader, &at, &self.ends, now, time).as_secs()
        }
    }

    #[test]
    fn a_timestamp_is_read_again_only_when_the_reader_has_moved_and_is_still_behind() {
        let mut node = Node::new();
        let old = record(5, Some(START_MS - 1_620_000));
        assert_eq!(node.measure(5, 33, old), Some(5));
        assert_eq!(node.age(5, 33), 1_653);
        assert_eq!(node.measure(6, 34, None), None, "it was just looked up");
        assert_eq!(node.measure(5, 60, None), None);
        assert_eq!(node.measure(6, 60, None), Some(6));
        assert_eq!(node.age(6, 60), 1_680, "the last result outlasts a failure");
        assert_eq!(node.age(4, 60), 60, "it says nothing about earlier records");

        node.see_end(200, 90);
        node.see_end(300, 120);
        assert_eq!(node.age(250, 125), 5);
        assert_eq!(node.measure(250, 125, None), None, "it keeps up");
        assert_eq!(node.age(300, 500), 0);
    }

    #[test]
    fn a_wrong_timestamp_counts_only_within_what_the_node_has_seen() {
        let age = |offset, timestamp_ms| {
            let mut node = Node::new();
            node.see_end(200, 30);
            node.measure(offset, 300, record(offset, Some(timestamp_ms)));
            node.age(offset, 300)
        };
        assert_eq!(age(150, START_MS + 10_000), 290);
        assert_eq!(age(150, START_MS / 1_000), 300, "seconds as milliseconds");
        assert_eq!(age(150, i64::MAX), 270);
        assert_eq!(age(50, -1), 300);
    }

    #[test]
    fn a_transaction_marker_has_no_age() {
        let mut node = Node::new();
        assert_eq!(node.measure(99, 0, record(100, None)), Some(99));
        assert_eq!(node.measure(99, 600, None), None);
        assert_eq!(node.age(99, 600), 0);

        node.see_end(101, 630);
        let new = record(100, Some(START_MS + 620_000));
        assert_eq!(node.measure(99, 630, new), Some(100));
        assert_eq!(node.age(99, 630), 10);
    }
}
