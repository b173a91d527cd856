//! Keeps the newest records of a topic, and knows which clients to wake for them. No I/O.
//!
//! ```text
//!   a partition's log   |------------------[=========== buffer ===========)
//!                                        start                           end
//!   a client's offset     catch-up reader  |      pulls from the buffer    | waits
//! ```
//! A client that wants only some keys, or some values of a header, is woken only for these, and finds
//! them through an index.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sluice_runtime::HeldBytes;
use sluice_types::{FilterField, ReadFilter};
use tokio::sync::Notify;

use crate::record::{MANY_HEADERS, Record, SCHEMA_KEY, Term, header_term, key_term};

/// Records that follow a client's position, in order within each partition.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) records: VecDeque<Arc<Record>>,
    /// The partitions that have moved, and their offsets after the records.
    pub(crate) ends: Vec<(usize, i64)>,
    pub(crate) held: Option<HeldBytes>,
}

impl Batch {
    /// Returns the memory of the records.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.size).sum()
    }

    /// Drops what a catch-up reader has read beyond these offsets, of which each partition has one.
    pub(crate) fn truncate(&mut self, until: &[i64]) {
        (self.records).retain(|record| record.offset() < until[record.partition]);
        for (partition, end) in &mut self.ends {
            *end = until[*partition].min(*end);
        }
    }
}

/// A client of the buffer.
pub(crate) struct Subscriber {
    pub(crate) id: u64,
    /// It wants only the records that have one of these.
    pub(crate) terms: Option<Vec<Term>>,
    pub(crate) wake: Arc<Notify>,
}

impl Subscriber {
    fn groups(&self) -> Vec<Option<Term>> {
        let terms = self.terms.as_ref();
        terms.map_or(vec![None], |all| all.iter().copied().map(Some).collect())
    }
}

/// How many bytes of records a pull takes: in all, and of each partition. The last record can exceed them.
#[derive(Clone, Copy)]
pub(crate) struct PullSize {
    pub(crate) total: u64,
    pub(crate) each: u64,
}

struct PartitionBuffer {
    /// The buffer has all records from `start` to before `end`.
    start: i64,
    end: i64,
    records: VecDeque<Arc<Record>>,
    /// The terms of each record, with its offset.
    index: BTreeSet<(Term, i64)>,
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
        terms: Option<&[Term]>,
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
        let Some(terms) = terms else {
            let mut records = self.records.range(self.index_of(offset)..);
            return records.find_map(take).unwrap_or(self.end);
        };
        let next = |from: i64| {
            let first = |term: &Term| self.index.range((*term, from)..=(*term, i64::MAX)).next();
            terms.iter().filter_map(first).map(|found| found.1).min()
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
    /// The subscribers by a term that they want; `None` for those that want all.
    groups: HashMap<Option<Term>, HashMap<u64, Arc<Notify>>>,
    /// The subscribers with terms that have pulled everything. They can skip all later records: up
    /// to these offsets, or up to the end while none of their terms has come. So they need no
    /// catch-up reader if the buffer drops the records of others.
    idle: HashMap<u64, Option<Arc<[i64]>>>,
}

impl Buffer {
    /// Returns terms of which every record that passes this filter has one, if there are such. Of several
    /// conditions, it takes the one that the fewest subscribers share, because that wakes the fewest.
    pub(crate) fn terms_for(&self, filter: &ReadFilter, topic: &str) -> Option<Vec<Term>> {
        let mut choices: Vec<(Vec<Term>, Term)> = Vec::new();
        if let Some(keys) = filter.exact_keys(topic) {
            let terms = keys.iter().map(|key| key_term(key.as_bytes()));
            choices.push((terms.collect(), SCHEMA_KEY));
        }
        for (field, values) in filter.requested.fields() {
            if let FilterField::Header(name) = field {
                let values = values.iter();
                let terms = values.map(|value| header_term(name.as_bytes(), value.as_bytes()));
                choices.push((terms.collect(), MANY_HEADERS));
            }
        }
        let count = |term: &Term| self.groups.get(&Some(*term)).map_or(0, HashMap::len);
        let choices = choices.into_iter();
        let (mut terms, unindexed) =
            choices.min_by_key(|(terms, _)| terms.iter().map(count).sum::<usize>())?;
        terms.push(unindexed);
        Some(terms)
    }

    pub(crate) fn subscribe(&mut self, subscriber: &Subscriber) {
        for term in subscriber.groups() {
            let group = self.groups.entry(term).or_default();
            group.insert(subscriber.id, Arc::clone(&subscriber.wake));
        }
    }

    pub(crate) fn unsubscribe(&mut self, subscriber: &Subscriber) {
        self.idle.remove(&subscriber.id);
        for term in subscriber.groups() {
            let group = self.groups.entry(term).or_default();
            group.remove(&subscriber.id);
            if group.is_empty() {
                self.groups.remove(&term);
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

    /// Returns the memory of the records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the offset from which all records are buffered, for each partition.
    pub(crate) fn starts(&self) -> impl Iterator<Item = i64> {
        self.partitions.iter().map(|partition| partition.start)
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
                index: BTreeSet::new(),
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
            for term in record.terms() {
                partition.index.insert((term, record.offset()));
                for (id, wake) in self.groups.get(&Some(term)).into_iter().flatten() {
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
        if self.bytes() + batch.bytes() > max_bytes {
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
                let entries = record.terms().map(|term| (term, record.offset()));
                partition.index.extend(entries);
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
        while self.bytes() > max_bytes
            && let Some(number) = self.arrivals.pop_front()
            && let partition = &mut self.partitions[number as usize]
            && let Some(record) = partition.records.pop_front()
        {
            for term in record.terms() {
                partition.index.remove(&(term, record.offset()));
            }
            partition.start = record.offset() + 1;
            record.leave();
        }
    }

    /// Returns what follows these offsets of these partitions; `None` if the buffer begins later.
    /// The subscriber must use up the batch before it pulls again.
    pub(crate) fn pull(
        &mut self,
        subscriber: &Subscriber,
        positions: impl Iterator<Item = (usize, i64)>,
        mut size: PullSize,
    ) -> Option<Batch> {
        let terms = subscriber.terms.as_deref();
        let idle = terms.and_then(|_| self.idle.remove(&subscriber.id));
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
                let allowed = size.total.min(size.each);
                let mut capacity = allowed;
                let end = partition.pull(from, terms, &mut capacity, &mut batch);
                size.total -= allowed - capacity;
                end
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
        if terms.is_some() && is_complete {
            self.idle.insert(subscriber.id, None);
        }
        (!is_behind || !batch.ends.is_empty()).then_some(batch)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{Filter, Offset, RecordHeaders, RecordRef};

    use super::*;

    fn batch(records: &[(i64, &str)]) -> Batch {
        let copy = |(offset, key): &(i64, &str)| {
            let headers: [(&[u8], Option<&[u8]>); 3] = [
                (b"tenant", Some(b"acme")),
                (b"binary", Some(b"\xff\0")),
                (b"turn", Some(key.as_bytes())),
            ];
            Record::copy(&RecordRef {
                topic: "t",
                partition: 0,
                offset: Offset::new(*offset).unwrap(),
                timestamp: 0,
                key: Some(key.as_bytes()),
                value: None,
                headers: &RecordHeaders::from_iter(headers),
            })
        };
        Batch {
            records: records.iter().map(copy).collect(),
            ends: Vec::from_iter(records.last().map(|last| (0, last.0 + 1))),
            held: None,
        }
    }

    fn subscribe(buffer: &mut Buffer, id: u64, filter: Filter) -> Subscriber {
        let subscriber = Subscriber {
            id,
            terms: buffer.terms_for(&filter.into(), "t"),
            wake: Arc::default(),
        };
        buffer.subscribe(&subscriber);
        subscriber
    }

    fn buffer_with(start: i64, keys: Option<&[&str]>) -> (Buffer, Subscriber) {
        let mut filter = Filter::default();
        for key in keys.unwrap_or_default() {
            filter.add(FilterField::Key, *key);
        }
        let mut buffer = Buffer::default();
        buffer.extend([start].into_iter());
        let subscriber = subscribe(&mut buffer, 1, filter);
        (buffer, subscriber)
    }

    /// Returns the offsets of the records, and the position after them.
    fn pull(buffer: &mut Buffer, subscriber: &Subscriber, from: i64) -> Option<(Vec<i64>, i64)> {
        let size = PullSize {
            total: u64::MAX,
            each: u64::MAX,
        };
        let batch = buffer.pull(subscriber, [(0, from)].into_iter(), size)?;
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
        assert!(buffer.partitions[0].index.is_empty());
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

    #[test]
    fn a_record_wakes_few_of_the_clients_that_wait_for_different_values_of_a_header() {
        let mut buffer = Buffer::default();
        buffer.extend([0].into_iter());
        let subscribers = Vec::from_iter((0..1_000).map(|id| {
            let mut filter = Filter::default();
            filter.add(FilterField::Header("tenant".to_owned()), "acme");
            filter.add(FilterField::Header("turn".to_owned()), format!("{id}"));
            let subscriber = subscribe(&mut buffer, id, filter);
            assert_eq!(pull(&mut buffer, &subscriber, 0), Some((vec![], 0)));
            subscriber
        }));
        let woken = buffer.append(batch(&[(0, "x"), (1, "7"), (2, "y")]));
        assert_eq!(woken.len(), 2, "only the first one waits for the tenant");
        assert_eq!(pull(&mut buffer, &subscribers[7], 0), Some((vec![1], 3)));
        assert_eq!(pull(&mut buffer, &subscribers[8], 0), Some((vec![], 3)));
    }
}
