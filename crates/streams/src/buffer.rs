//! Keeps the newest records of a topic, and knows which clients to wake for them. No I/O.
//!
//! ```text
//!   a partition's log   |------------------[=========== buffer ===========)
//!                                        start                           end
//!   a client's offset     catch-up reader  |      pulls from the buffer    | waits
//! ```
//! A client that wants only some keys is woken only for these, and finds them through an index.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sluice_runtime::HeldBytes;
use tokio::sync::Notify;

use crate::record::Record;

/// Records that follow a client's position, in order within each partition.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) records: VecDeque<Arc<Record>>,
    /// The partitions that have moved, and their offsets after the records.
    pub(crate) ends: Vec<(usize, i64)>,
    pub(crate) held: Option<HeldBytes>,
}

/// A client of the buffer.
pub(crate) struct Subscriber {
    pub(crate) id: u64,
    /// The hashes of the only keys that it wants.
    pub(crate) keys: Option<Vec<u64>>,
    pub(crate) wake: Arc<Notify>,
}

impl Subscriber {
    fn groups(&self) -> Vec<Option<u64>> {
        let keys = self.keys.as_ref();
        keys.map_or(vec![None], |keys| keys.iter().copied().map(Some).collect())
    }
}

struct PartitionBuffer {
    /// The buffer has all records from `start` to before `end`.
    start: i64,
    end: i64,
    records: VecDeque<Arc<Record>>,
    /// The hash of the key, and the offset.
    by_key: BTreeSet<(u64, i64)>,
}

impl PartitionBuffer {
    fn index_of(&self, offset: i64) -> usize {
        match self.records.back() {
            // Most clients lack only the newest record.
            Some(last) if last.offset() == offset => self.records.len() - 1,
            _ => (self.records).partition_point(|record| record.offset() < offset),
        }
    }

    /// Adds the records from `offset` on while there is capacity. Returns the offset after them.
    fn pull(
        &self,
        offset: i64,
        keys: Option<&[u64]>,
        capacity: &mut u64,
        batch: &mut Batch,
    ) -> i64 {
        let mut take = |record: &Arc<Record>| {
            if *capacity == 0 {
                return Some(record.offset());
            }
            *capacity = capacity.saturating_sub(record.size);
            batch.records.push_back(Arc::clone(record));
            None
        };
        let Some(keys) = keys else {
            let mut records = self.records.range(self.index_of(offset)..);
            return records.find_map(take).unwrap_or(self.end);
        };
        let next = |from: i64| {
            let first = |key: &u64| self.by_key.range((*key, from)..=(*key, i64::MAX)).next();
            keys.iter().filter_map(first).map(|found| found.1).min()
        };
        let offsets = std::iter::successors(next(offset), |last| next(last + 1));
        let mut records = offsets.map(|offset| &self.records[self.index_of(offset)]);
        records.find_map(&mut take).unwrap_or(self.end)
    }
}

#[derive(Default)]
pub(crate) struct Buffer {
    partitions: Vec<PartitionBuffer>,
    /// The partition of each record, the oldest first.
    arrivals: VecDeque<u32>,
    bytes: Arc<AtomicU64>,
    /// The subscribers by the hash of a key that they want; `None` for those that want all.
    groups: HashMap<Option<u64>, HashMap<u64, Arc<Notify>>>,
    /// The subscribers with keys that have pulled everything. They can skip all later records: up
    /// to these offsets, or up to the end while none of their keys has come. So they need no
    /// catch-up reader if the buffer drops the records of others.
    idle: HashMap<u64, Option<Arc<[i64]>>>,
}

impl Buffer {
    pub(crate) fn subscribe(&mut self, subscriber: &Subscriber) {
        for key in subscriber.groups() {
            let group = self.groups.entry(key).or_default();
            group.insert(subscriber.id, Arc::clone(&subscriber.wake));
        }
    }

    pub(crate) fn unsubscribe(&mut self, subscriber: &Subscriber) {
        self.idle.remove(&subscriber.id);
        for key in subscriber.groups() {
            let group = self.groups.entry(key).or_default();
            group.remove(&subscriber.id);
            if group.is_empty() {
                self.groups.remove(&key);
            }
        }
    }

    /// Lets a subscriber pull again although it has not used up its batch.
    pub(crate) fn rewind(&mut self, subscriber: &Subscriber) {
        self.idle.remove(&subscriber.id);
    }

    pub(crate) fn wake_all(&self) {
        let all = self.groups.values().flat_map(HashMap::values);
        all.for_each(|wake| wake.notify_one());
    }

    /// Returns the offset after the buffered records, for each partition.
    pub(crate) fn ends(&self) -> impl Iterator<Item = i64> {
        self.partitions.iter().map(|partition| partition.end)
    }

    /// Drops all records and partitions.
    pub(crate) fn clear(&mut self) {
        self.trim(0);
        self.partitions.clear();
        self.idle.clear();
    }

    /// Adds the partitions that are new. They begin at these offsets.
    pub(crate) fn extend(&mut self, offsets: impl Iterator<Item = i64>) {
        for offset in offsets.skip(self.partitions.len()) {
            self.idle.clear();
            self.partitions.push(PartitionBuffer {
                start: offset,
                end: offset,
                records: VecDeque::new(),
                by_key: BTreeSet::new(),
            });
        }
    }

    /// Adds what follows the ends. Returns the subscribers to wake.
    pub(crate) fn append(&mut self, batch: Batch) -> Vec<Arc<Notify>> {
        let mut woken = Vec::new();
        let before: Arc<[i64]> = self.ends().collect();
        for record in batch.records {
            let partition = &mut self.partitions[record.partition];
            if record.offset() < partition.end {
                continue;
            }
            if let Some(key) = record.key_hash() {
                partition.by_key.insert((key, record.offset()));
                for (id, wake) in self.groups.get(&Some(key)).into_iter().flatten() {
                    // The others pull again anyway.
                    if let Some(skip_to @ None) = self.idle.get_mut(id) {
                        *skip_to = Some(Arc::clone(&before));
                        woken.push(Arc::clone(wake));
                    }
                }
            }
            record.enter(&self.bytes);
            partition.end = record.offset() + 1;
            self.arrivals.push_back(record.partition as u32);
            partition.records.push_back(record);
        }
        if !self.ends().eq(before.iter().copied()) {
            let all = self.groups.get(&None).into_iter().flat_map(HashMap::values);
            woken.extend(all.cloned());
        }
        for (partition, offset) in batch.ends {
            let end = &mut self.partitions[partition].end;
            *end = offset.max(*end);
        }
        woken
    }

    /// Adds what a catch-up reader has read from these offsets on, if it reaches the buffer and
    /// fits. Then others that are as far behind need no reader.
    pub(crate) fn prepend(&mut self, from: &[(usize, i64)], batch: &Batch, max_bytes: u64) {
        let size: u64 = batch.records.iter().map(|record| record.size).sum();
        if self.bytes.load(Ordering::Relaxed) + size > max_bytes {
            return;
        }
        let reaches = |(number, end): &&(usize, i64)| {
            let partition = self.partitions.get(*number);
            partition.is_some_and(|partition| *end >= partition.start)
        };
        let reaching: BTreeSet<_> = batch.ends.iter().filter(reaches).map(|end| end.0).collect();
        let records = batch.records.iter().rev();
        for record in records.filter(|record| reaching.contains(&record.partition)) {
            let partition = &mut self.partitions[record.partition];
            if record.offset() < partition.start {
                let key = record.key_hash();
                partition.by_key.extend(key.zip(Some(record.offset())));
                record.enter(&self.bytes);
                partition.records.push_front(Arc::clone(record));
                self.arrivals.push_front(record.partition as u32);
            }
        }
        for (number, offset) in from.iter().filter(|from| reaching.contains(&from.0)) {
            let start = &mut self.partitions[*number].start;
            *start = (*offset).min(*start);
        }
    }

    /// Drops the oldest records until the others have at most `max_bytes`.
    pub(crate) fn trim(&mut self, max_bytes: u64) {
        while self.bytes.load(Ordering::Relaxed) > max_bytes
            && let Some(number) = self.arrivals.pop_front()
            && let partition = &mut self.partitions[number as usize]
            && let Some(record) = partition.records.pop_front()
        {
            if let Some(key) = record.key_hash() {
                partition.by_key.remove(&(key, record.offset()));
            }
            partition.start = record.offset() + 1;
            record.leave();
        }
    }

    /// Returns what follows these offsets of these partitions; `None` if the buffer begins later.
    /// It stops after `capacity` bytes. The subscriber must use up the batch before it pulls again.
    pub(crate) fn pull(
        &mut self,
        subscriber: &Subscriber,
        positions: impl Iterator<Item = (usize, i64)>,
        mut capacity: u64,
    ) -> Option<Batch> {
        let keys = subscriber.keys.as_deref();
        let idle = keys.and_then(|_| self.idle.remove(&subscriber.id));
        let mut batch = Batch::default();
        let mut is_behind = false;
        let mut is_complete = true;
        for (number, position) in positions {
            let partition = self.partitions.get(number)?;
            let from = position.max(match &idle {
                Some(Some(skip_to)) => skip_to[number],
                Some(None) => partition.end,
                None => 0,
            });
            is_behind |= from < partition.start;
            let end = if (partition.start..partition.end).contains(&from) {
                partition.pull(from, keys, &mut capacity, &mut batch)
            } else {
                from
            };
            is_complete &= end >= partition.end;
            if end > position {
                batch.ends.push((number, end));
            }
        }
        // Without this, a busy partition could keep a client from ever catching up with another.
        if is_behind && idle.is_none() {
            return None;
        }
        if keys.is_some() && is_complete {
            self.idle.insert(subscriber.id, None);
        }
        (!is_behind || !batch.ends.is_empty()).then_some(batch)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, RecordHeaders, RecordRef};

    use super::*;
    use crate::record::filter_hashes;

    fn batch(records: &[(i64, &str)]) -> Batch {
        let copy = |(offset, key): &(i64, &str)| {
            Record::copy(&RecordRef {
                topic: "t",
                partition: 0,
                offset: Offset::new(*offset).unwrap(),
                timestamp: 0,
                key: Some(key.as_bytes()),
                value: None,
                headers: RecordHeaders::empty(),
            })
        };
        Batch {
            records: records.iter().map(copy).collect(),
            ends: Vec::from_iter(records.last().map(|last| (0, last.0 + 1))),
            held: None,
        }
    }

    fn buffer_with(start: i64, keys: Option<&[&str]>) -> (Buffer, Subscriber) {
        let hashes = |keys: &[&str]| filter_hashes(keys.iter().copied());
        let subscriber = Subscriber {
            id: 1,
            keys: keys.map(hashes),
            wake: Arc::default(),
        };
        let mut buffer = Buffer::default();
        buffer.extend([start].into_iter());
        buffer.subscribe(&subscriber);
        (buffer, subscriber)
    }

    /// Returns the offsets of the records, and the position after them.
    fn pull(buffer: &mut Buffer, subscriber: &Subscriber, from: i64) -> Option<(Vec<i64>, i64)> {
        let batch = buffer.pull(subscriber, [(0, from)].into_iter(), u64::MAX)?;
        let offsets = batch.records.iter().map(|record| record.offset());
        Some((
            offsets.collect(),
            batch.ends.first().map_or(from, |end| end.1),
        ))
    }

    #[test]
    fn a_client_before_the_buffer_gets_nothing_until_the_records_are_put_back() {
        let (mut buffer, all) = buffer_with(10, None);
        assert_eq!(buffer.append(batch(&[(10, "a"), (12, "b")])).len(), 1);
        assert_eq!(pull(&mut buffer, &all, 11), Some((vec![12], 13)));
        assert_eq!(pull(&mut buffer, &all, 20), Some((vec![], 20)));
        assert_eq!(pull(&mut buffer, &all, 5), None);

        buffer.prepend(&[(0, 5)], &batch(&[(6, "a")]), u64::MAX);
        assert_eq!(pull(&mut buffer, &all, 5), None, "7 to 9 are not known");
        buffer.prepend(&[(0, 5)], &batch(&[(6, "a"), (10, "a")]), u64::MAX);
        assert_eq!(pull(&mut buffer, &all, 5), Some((vec![6, 10, 12], 13)));

        buffer.trim(0);
        assert_eq!(pull(&mut buffer, &all, 12), None);
        assert_eq!(buffer.bytes.load(Ordering::Relaxed), 0);
        assert!(buffer.partitions[0].by_key.is_empty());
    }

    #[test]
    fn a_client_with_keys_is_not_woken_for_others_and_does_not_fall_behind_them() {
        let (mut buffer, keyed) = buffer_with(0, Some(&["a", "b"]));
        assert_eq!(pull(&mut buffer, &keyed, 0), Some((vec![], 0)));
        assert!(buffer.append(batch(&[(0, "x"), (1, "y")])).is_empty());
        buffer.trim(0);
        assert_eq!(
            buffer.append(batch(&[(2, "b"), (3, "x"), (4, "a")])).len(),
            1
        );
        buffer.append(batch(&[(5, "x")]));
        assert_eq!(pull(&mut buffer, &keyed, 0), Some((vec![2, 4], 6)));

        buffer.append(batch(&[(6, "x")]));
        buffer.append(batch(&[(7, "a")]));
        buffer.trim(0);
        assert_eq!(pull(&mut buffer, &keyed, 6), Some((vec![], 7)));
        assert_eq!(pull(&mut buffer, &keyed, 7), None, "its own record is gone");
    }
}
