//! Reads ranges of a topic's partitions, and keeps what it has fetched. So the next page, or a repeated
//! request, usually finds its records in memory. All methods *block*.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sluice_types::{Offsets, OwnedRecord};

use super::selection::{OffsetRanges, size};
use super::topic_log::TopicLog;
use crate::Error;
use crate::client::{FetchFailures, PartitionReader, ReadEvent};

/// The most memory for the records that a reader keeps.
const MAX_KEPT_BYTES: u64 = 8 * 1024 * 1024;

pub(super) struct RangeReader {
    pub(super) consumer: PartitionReader,
    /// The topic of the kept records.
    pub(super) log: Option<Arc<TopicLog>>,
    runs: BTreeMap<i32, Run>,
    /// The partitions that the consumer still fetches in vain. They are unassigned together.
    stopped: Vec<i32>,
    bytes: u64,
    max_bytes: u64,
}

/// All records of a partition from `start` to before `end`.
#[derive(Default)]
pub(super) struct Run {
    start: i64,
    pub(super) end: i64,
    pub(super) records: VecDeque<Arc<OwnedRecord>>,
    bytes: u64,
    /// Where the wanted offsets end.
    until: i64,
    /// Whether the consumer fetches the partition from `end` on.
    is_fetched: bool,
}

impl Run {
    /// Drops the first record, and returns its bytes.
    fn drop_first(&mut self) -> Option<u64> {
        let record = self.records.pop_front()?;
        let bytes = size(&record);
        self.start = record.offset.get() + 1;
        self.bytes -= bytes;
        Some(bytes)
    }

    /// Returns whether the next read would profit from further records.
    fn needs_more(&self, max_bytes: u64) -> bool {
        (1..max_bytes).contains(&self.bytes) && self.end < self.until
    }
}

/// What the consumer has delivered.
pub(super) enum Arrival {
    Record(i32, Arc<OwnedRecord>),
    /// The partition has no more records before this offset.
    End(i32, i64),
    /// A log does not have a position any more. The reader must be dropped.
    OutOfRange,
    Other,
}

impl RangeReader {
    pub(super) fn new(consumer: PartitionReader) -> Self {
        Self {
            consumer,
            log: None,
            runs: BTreeMap::new(),
            stopped: Vec::new(),
            bytes: 0,
            max_bytes: 0,
        }
    }

    /// Returns whether the kept records are from this topic, and not from another one with its name.
    pub(super) fn reads(&self, log: &TopicLog) -> bool {
        let own = self.log.as_ref();
        log.id.is_some() && own.is_some_and(|own| own.topic == log.topic && own.id == log.id)
    }

    /// Prepares to read these offsets, and drops the records that are of no use for that.
    pub(super) fn seek(
        &mut self,
        log: &Arc<TopicLog>,
        offsets: &OffsetRanges,
        max_bytes: u64,
    ) -> Result<(), Error> {
        if self.log.is_some() && !self.reads(log) {
            self.runs.clear();
            self.stopped.clear();
            self.consumer.assign_all(&Offsets::new())?;
        }
        self.log = Some(Arc::clone(log));
        self.max_bytes = max_bytes.min(MAX_KEPT_BYTES);
        self.consumer.failures = FetchFailures::default();
        self.runs.retain(|partition, run| {
            let range = offsets.get(partition);
            let is_useful = range.is_some_and(|it| (run.start..=run.end).contains(&it.start));
            if run.is_fetched && !is_useful {
                self.stopped.push(*partition);
            }
            is_useful
        });
        for (partition, range) in offsets {
            let run = self.runs.entry(*partition).or_default();
            let is_before = |it: &Arc<OwnedRecord>| it.offset.get() < range.start;
            while run.records.front().is_some_and(is_before) {
                run.drop_first();
            }
            run.start = range.start;
            run.end = run.end.max(range.start);
            run.until = range.end;
        }
        self.bytes = self.runs.values().map(|run| run.bytes).sum();
        Ok(())
    }

    /// Returns the records that need no fetch.
    pub(super) fn kept(&self) -> &BTreeMap<i32, Run> {
        &self.runs
    }

    /// Fetches what follows the kept records of the wanted partitions. The others go on only until they
    /// have their share of the memory.
    pub(super) fn fetch(&mut self, is_wanted: impl Fn(i32) -> bool) -> Result<(), Error> {
        let share = self.share();
        let mut started = Vec::new();
        for (partition, run) in &mut self.runs {
            let must_fetch = is_wanted(*partition) || (run.is_fetched && run.needs_more(share));
            match (run.is_fetched, must_fetch) {
                (false, true) => started.push((*partition, run.end)),
                (true, false) => self.stopped.push(*partition),
                _ => {}
            }
            run.is_fetched = must_fetch;
        }
        self.unassign_stopped()?;
        match &self.log {
            Some(log) => self.consumer.assign_further(&log.topic, &started),
            None => Ok(()),
        }
    }

    /// Stops fetching a partition that is not wanted any more, if it has its share of the memory.
    pub(super) fn limit_read_ahead(&mut self, partition: i32) {
        let share = self.share();
        let fetched = self.runs.get_mut(&partition).filter(|run| run.is_fetched);
        if let Some(run) = fetched.filter(|run| !run.needs_more(share)) {
            run.is_fetched = false;
            self.stopped.push(partition);
        }
    }

    /// Returns what arrives within `wait`.
    pub(super) fn poll(&mut self, wait: Duration) -> Result<Option<Arrival>, Error> {
        let arrival = match self.consumer.poll(wait) {
            None => return Ok(None),
            Some(ReadEvent::Record(message)) => {
                let headers = message.headers().collect();
                let record = message.with_headers(&headers);
                record.map_or(Arrival::Other, |it| {
                    Arrival::Record(it.partition, Arc::new(OwnedRecord::copy(&it)))
                })
            }
            Some(ReadEvent::End(at, offset)) => Arrival::End(at.partition.get(), offset),
            Some(ReadEvent::OutOfRange) => Arrival::OutOfRange,
            Some(ReadEvent::TopicMissing(_)) => {
                let topics = self.log.iter().map(|log| log.topic.clone());
                return Err(Error::TopicNotFound(topics.collect()));
            }
            Some(ReadEvent::Denied(error)) => return Err(error),
            Some(ReadEvent::PartitionMissing | ReadEvent::Other) => Arrival::Other,
        };
        let (partition, end, record) = match &arrival {
            Arrival::Record(partition, it) => (*partition, it.offset.get() + 1, Some(it)),
            Arrival::End(partition, offset) => (*partition, *offset, None),
            Arrival::OutOfRange | Arrival::Other => return Ok(Some(arrival)),
        };
        let Some(run) = self.runs.get_mut(&partition).filter(|run| run.is_fetched) else {
            self.unassign_stopped()?;
            return Ok(Some(Arrival::Other));
        };
        if let Some(record) = record.filter(|_| end > run.end) {
            let bytes = size(record);
            run.records.push_back(Arc::clone(record));
            run.bytes += bytes;
            self.bytes += bytes;
        }
        run.end = run.end.max(end);
        while self.bytes > self.max_bytes
            && let Some(bytes) = run.drop_first()
        {
            self.bytes -= bytes;
        }
        Ok(Some(arrival))
    }

    fn share(&self) -> u64 {
        self.max_bytes / self.runs.len().max(1) as u64
    }

    fn unassign_stopped(&mut self) -> Result<(), Error> {
        let stopped = std::mem::take(&mut self.stopped);
        match &self.log {
            Some(log) => self.consumer.unassign(&log.topic, &stopped),
            None => Ok(()),
        }
    }
}
