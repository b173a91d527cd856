//! Records the end offsets of partitions over time. This limits how old a record can be, without
//! reading it, and without trusting the timestamps of producers.

use std::collections::HashMap;
use std::time::Duration;

use sluice_types::{Offset, TopicPartition, counted};
use tokio::time::Instant;

use crate::diagnosis::rounded;

/// With more ends of one log, the one is dropped without which ages change by the smallest fraction.
const MAX_ENDS: usize = 64;
/// How long a partition is remembered that nobody reports.
pub(crate) const RETENTION: Duration = Duration::from_secs(15 * 60);
/// How long a transaction may be open before that is reported.
const TRANSACTION_TIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct LogEnds(HashMap<TopicPartition, Log>);

/// How long a record has been in its log, as far as this node has seen.
#[derive(Clone, Copy, Default)]
pub(crate) struct AgeRange {
    pub(crate) at_least: Duration,
    /// [`Duration::MAX`] if the record was there when the node first saw the log.
    pub(crate) at_most: Duration,
}

struct Log {
    /// Growing ends, each with the time at which it was first seen.
    ends: Vec<(Offset, Instant)>,
    reported_at: Instant,
    /// The last stable offset, and when Kafka was asked for it.
    stable: Option<(Offset, Instant)>,
    /// The producer whose transaction begins at that offset.
    producer: Option<String>,
}

impl LogEnds {
    /// Notes that a log reaches at least to `end`.
    pub(crate) fn raise(&mut self, partition: &TopicPartition, end: Offset, now: Instant) {
        let log = self.0.entry(partition.clone()).or_insert_with(|| Log {
            ends: Vec::new(),
            reported_at: now,
            stable: None,
            producer: None,
        });
        log.reported_at = now;
        if log.ends.last().is_none_or(|(last, _)| *last < end) {
            log.ends.push((end, now));
        }
        if log.ends.len() > MAX_ENDS {
            let loss = |index: usize| {
                let before = log.ends[index - 1].1;
                let after = log.ends[index + 1].1;
                (after - before).div_duration_f32(now - before)
            };
            let least = (1..MAX_ENDS).min_by(|a, b| loss(*a).total_cmp(&loss(*b)));
            log.ends.remove(least.unwrap_or(1));
        }
    }

    /// Notes the last stable offset and the high watermark of a request at `asked_at`, and returns
    /// the end of the log. A log that was longer before has been truncated or replaced. Without a
    /// watermark, only a stable offset that has fallen shows that.
    pub(crate) fn set(
        &mut self,
        partition: &TopicPartition,
        stable: Offset,
        watermark: Option<Offset>,
        asked_at: Instant,
    ) -> Offset {
        let before = self.0.get(partition).and_then(|log| log.stable);
        let has_fallen = before.is_some_and(|(before, _)| stable < before);
        let known = self.end(partition).filter(|_| !has_fallen);
        let end = watermark.or(known).map_or(stable, |it| it.max(stable));
        if let Some(log) = self.0.get_mut(partition) {
            log.ends.retain(|(it, at)| *it <= end || *at > asked_at);
        }
        self.raise(partition, end, Instant::now());
        if let Some(log) = self.0.get_mut(partition) {
            log.producer
                .take_if(|_| before.map(|it| it.0) != Some(stable));
            log.stable = Some((stable, asked_at));
        }
        end
    }

    pub(crate) fn set_producer(&mut self, partition: &TopicPartition, producer: String) {
        if let Some(log) = self.0.get_mut(partition) {
            log.producer = Some(producer);
        }
    }

    /// Returns the first offset and the age of a transaction that has been open for long.
    pub(crate) fn old_transaction(&self, partition: &TopicPartition) -> Option<(Offset, Duration)> {
        let (stable, asked_at) = self.0.get(partition)?.stable?;
        let age = self.age(partition, stable, asked_at);
        (age >= TRANSACTION_TIME).then_some((stable, age))
    }

    /// Describes a transaction that has been open for long, if a reader at `position` has not passed it.
    pub(crate) fn open_transaction(
        &self,
        partition: &TopicPartition,
        position: Offset,
    ) -> Option<String> {
        let (stable, age) = self.old_transaction(partition)?;
        let held = self.end(partition)?.get().abs_diff(stable.get());
        let producer = self.0.get(partition)?.producer.as_ref();
        let of = producer.map_or(String::new(), |it| format!(" of the producer {it}"));
        (position <= stable).then(|| {
            let age = rounded(age);
            let held = counted(held, "record");
            format!("A transaction{of} has been open for at least {age} at offset {stable} of {partition}, and holds back {held}.")
        })
    }

    pub(crate) fn end(&self, partition: &TopicPartition) -> Option<Offset> {
        Some(self.0.get(partition)?.ends.last()?.0)
    }

    /// Returns how long the record at this offset has been in the log at least.
    pub(crate) fn age(&self, partition: &TopicPartition, offset: Offset, now: Instant) -> Duration {
        self.age_range(partition, offset, now).at_least
    }

    /// Both limits are zero if no record is known at this offset.
    pub(crate) fn age_range(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        now: Instant,
    ) -> AgeRange {
        let mut at_most = Duration::MAX;
        for (end, seen_at) in self.0.get(partition).into_iter().flat_map(|log| &log.ends) {
            let elapsed = now.duration_since(*seen_at);
            if *end > offset {
                let at_least = elapsed;
                return AgeRange { at_least, at_most };
            }
            at_most = elapsed;
        }
        AgeRange::default()
    }

    pub(crate) fn forget_unused(&mut self, now: Instant) {
        self.0.retain(|_, log| now < log.reported_at + RETENTION);
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    #[test]
    fn an_age_is_close_but_never_too_high_and_a_replaced_log_starts_anew() {
        let partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        let offset = |number: u64| Offset::new(number.cast_signed()).unwrap();
        let mut ends = LogEnds::default();
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        for second in 0..=1_000 {
            ends.raise(&partition, offset(second + 1), at(second));
        }
        let age = |ends: &LogEnds, of| ends.age(&partition, offset(of), at(1_000)).as_secs();
        assert_eq!([0, 990, 1_001].map(|of| age(&ends, of)), [1_000, 10, 0]);
        let close_to = |age: u64| age * 3 / 4..=age;
        assert!((0..1_000).all(|of| close_to(1_000 - of).contains(&age(&ends, of))));

        let mut transaction = |stable, position| {
            ends.set(&partition, offset(stable), Some(offset(1_001)), at(1_000));
            ends.open_transaction(&partition, offset(position))
        };
        let text = transaction(0, 0).unwrap();
        assert!(
            text.ends_with("16 min at offset 0 of t[0], and holds back 1,001 records."),
            "{text}"
        );
        assert_eq!(
            transaction(0, 1),
            None,
            "the reader does not wait for commits"
        );
        assert_eq!(transaction(990, 990), None, "the transaction is young");

        let end = ends.set(&partition, offset(990), None, at(1_000));
        assert_eq!(end, offset(1_001), "the known end stays");
        assert_eq!(age(&ends, 990), 10);

        ends.set(&partition, offset(5), None, at(1_000));
        assert_eq!(ends.end(&partition), Some(offset(5)));
        ends.set(&partition, offset(0), Some(offset(0)), at(1_000));
        assert_eq!(ends.end(&partition), Some(offset(0)));
    }
}
