//! Selects the newest records of a topic.
//!
//! It begins at the ends of all logs. The next record is always the one with the latest timestamp.
//! In one partition, records are taken in the order of their offsets, even if their timestamps have
//! another order. So no record is left out between two selected ones.

use std::collections::BinaryHeap;

use super::partition_tail::PartitionTail;

/// The selected newest records, or the partitions of which more records must be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TailSelection {
    /// These records are the newest, the oldest first. Each is given by the index of its partition
    /// and its index there.
    Complete(Vec<(usize, usize)>),
    /// Older records of these partitions must be read first.
    NeedsMore(Vec<usize>),
}

/// Selects the newest records: as many as both limits allow, but at least one. If timestamps are
/// equal, the record of the later partition is the newer one.
pub(super) fn select_newest(
    tails: &[PartitionTail],
    limit: usize,
    max_bytes: u64,
) -> TailSelection {
    let unread: Vec<usize> = (0..tails.len())
        .filter(|at| needs_more(&tails[*at]) && tails[*at].len() == 0)
        .collect();
    if !unread.is_empty() {
        return TailSelection::NeedsMore(unread);
    }
    let mut left: Vec<usize> = tails.iter().map(PartitionTail::len).collect();
    let time = |tail: usize, left: usize| tails[tail].record(left - 1).timestamp;
    let mut next: BinaryHeap<(i64, usize)> = (0..tails.len())
        .filter(|tail| left[*tail] > 0)
        .map(|tail| (time(tail, left[tail]), tail))
        .collect();
    let mut chosen = Vec::new();
    let mut bytes = 0;
    let mut unread = Vec::new();
    while chosen.len() < limit
        && let Some((_, tail)) = next.pop()
    {
        let place = left[tail] - 1;
        bytes += tails[tail].record(place).size();
        if bytes > max_bytes && !chosen.is_empty() {
            break;
        }
        chosen.push((tail, place));
        left[tail] = place;
        if place > 0 {
            next.push((time(tail, place), tail));
        } else if tails[tail].is_truncated() {
            break;
        } else if needs_more(&tails[tail]) && chosen.len() < limit {
            // The next record of this partition is not known, so the next one of all is not known
            // either. The loop goes on as if there were none: this finds the other partitions that
            // must be read too.
            unread.push(tail);
        }
    }
    if !unread.is_empty() {
        return TailSelection::NeedsMore(unread);
    }
    chosen.reverse();
    TailSelection::Complete(chosen)
}

fn needs_more(tail: &PartitionTail) -> bool {
    !tail.is_complete() && !tail.is_truncated()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sluice_types::{Offset, Partition, RecordHeaders, RecordRef, TopicPartition};

    use super::*;

    /// A log: the offset and the timestamp of each record. Some offsets have no record.
    type LogRecords = Vec<(i64, i64)>;

    const SIZE: u64 = 10;

    fn tail(partition: usize, first: i64, end: i64, span: u64) -> PartitionTail {
        let topic_partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(i32::try_from(partition).unwrap()).unwrap(),
        };
        PartitionTail::new(topic_partition, first, end, span)
    }

    /// Reads as far back as necessary. Returns the selected records as partition and offset, and
    /// how many records were read.
    fn read_newest(
        logs: &[(LogRecords, i64)],
        limit: usize,
        span: u64,
        most: u64,
    ) -> (Vec<(usize, i64)>, usize) {
        let mut tails: Vec<PartitionTail> = logs
            .iter()
            .enumerate()
            .map(|(at, (_, end))| tail(at, 0, *end, span))
            .collect();
        let mut read = 0;
        loop {
            match select_newest(&tails, limit, most) {
                TailSelection::Complete(chosen) => {
                    let place = |(tail, place): (usize, usize)| {
                        (tail, tails[tail].record(place).offset.get())
                    };
                    return (chosen.into_iter().map(place).collect(), read);
                }
                TailSelection::NeedsMore(unread) => {
                    for at in unread {
                        let (from, until) = tails[at].extend_back();
                        assert!(from < until, "each read goes further back");
                        let log = logs[at].0.iter();
                        for (offset, time) in log.filter(|(at, _)| (from..until).contains(at)) {
                            read += 1;
                            tails[at].add_record(
                                &RecordRef {
                                    topic: "t",
                                    partition: 0,
                                    offset: Offset::new(*offset).unwrap(),
                                    timestamp: *time,
                                    key: None,
                                    value: Some(&[0; SIZE as usize]),
                                    headers: RecordHeaders::empty(),
                                },
                                limit,
                            );
                        }
                        tails[at].finish_read(limit);
                    }
                }
            }
        }
    }

    /// Selects the newest records from the complete logs.
    fn merged(logs: &[(LogRecords, i64)], limit: usize) -> Vec<(usize, i64)> {
        let mut left: Vec<usize> = logs.iter().map(|(log, _)| log.len()).collect();
        let mut chosen = Vec::new();
        while chosen.len() < limit {
            let last = |at: usize| Some(logs[at].0[left[at].checked_sub(1)?]);
            let next = (0..logs.len()).filter_map(|at| Some((last(at)?.1, at)));
            let Some((_, at)) = next.max() else { break };
            left[at] -= 1;
            chosen.push((at, logs[at].0[left[at]].0));
        }
        chosen.reverse();
        chosen
    }

    fn log() -> impl Strategy<Value = (LogRecords, i64)> {
        let records = prop::collection::vec((any::<bool>(), 0i64..100), 0..200);
        (records, 0i64..30).prop_map(|(records, behind)| {
            let end = i64::try_from(records.len()).unwrap() + behind;
            let offsets = (0..).zip(records);
            let there = offsets.filter(|(_, (is_there, _))| *is_there);
            (there.map(|(at, (_, time))| (at, time)).collect(), end)
        })
    }

    proptest! {
        #[test]
        fn the_newest_are_those_of_all_logs_merged_from_their_ends(
            logs in prop::collection::vec(log(), 0..6),
            limit in 1usize..60,
            span in 1u64..20,
        ) {
            let logs: Vec<_> = logs.into_iter().filter(|(_, end)| *end > 0).collect();
            let (chosen, _) = read_newest(&logs, limit, span, u64::MAX);
            prop_assert_eq!(chosen, merged(&logs, limit));
        }
    }

    #[test]
    fn of_long_logs_only_the_ends_are_read() {
        let log = |phase: i64| -> (LogRecords, i64) {
            let records = (0..100_000).map(|at| (at, 10 * at + phase));
            (records.collect(), 100_000)
        };
        let logs: Vec<_> = (0..10).map(log).collect();
        let (chosen, read) = read_newest(&logs, 100, 20, u64::MAX);
        assert_eq!(chosen, merged(&logs, 100));
        assert!(read <= 10 * (20 + 80), "{read}");
        // All of the newest records are in one partition.
        let mut uneven = logs;
        uneven[3]
            .0
            .iter_mut()
            .for_each(|(_, time)| *time += 10_000_000);
        let (chosen, read) = read_newest(&uneven, 100, 20, u64::MAX);
        assert_eq!(chosen, merged(&uneven, 100));
        assert!(read <= 10 * 20 + 300, "{read}");
    }

    #[test]
    fn respects_max_bytes_but_returns_at_least_one_record() {
        let log = ((0..50).map(|at| (at, at)).collect(), 50);
        let (chosen, _) = read_newest(std::slice::from_ref(&log), 20, 8, 5 * SIZE);
        assert_eq!(chosen, merged(std::slice::from_ref(&log), 5));
        let (chosen, _) = read_newest(std::slice::from_ref(&log), 20, 8, 1);
        assert_eq!(chosen, [(0, 49)]);
    }

    #[test]
    fn dropped_records_are_not_read_again() {
        let mut whole = tail(0, 0, 4, 4);
        whole.extend_back();
        let mut size = 0;
        for offset in 0..4 {
            let record = RecordRef {
                topic: "t",
                partition: 0,
                offset: Offset::new(offset).unwrap(),
                timestamp: offset,
                key: None,
                value: Some(&[0; SIZE as usize]),
                headers: RecordHeaders::empty(),
            };
            whole.add_record(&record, 9);
            size = record.memory_size();
        }
        assert_eq!(
            (whole.oldest_timestamp(), whole.bytes()),
            (Some(0), 4 * size)
        );
        whole.truncate_oldest();
        assert_eq!(
            (whole.oldest_timestamp(), whole.bytes()),
            (Some(1), 3 * size)
        );
        whole.finish_read(9);
        assert_eq!(
            select_newest(&[whole], 9, u64::MAX),
            TailSelection::Complete(vec![(0, 0), (0, 1), (0, 2)])
        );
    }
}
