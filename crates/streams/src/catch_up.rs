//! Reads from Kafka for clients that are behind the buffer.
//!
//! Clients take turns. A turn reads one batch into memory, and the client sends it afterwards: so
//! no reader ever waits for a client. A reader that is still at a client's position is used again,
//! with what it has fetched ahead.
//!
//! Searches have [their own consumers](sluice_kafka::TopicReader) and their own limit. A search takes
//! seconds and is refused if it must wait for long, whereas thousands of streams can queue here for
//! short turns. With one limit, each would starve the other.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_kafka::{Error, LogEvent, LogReader};
use sluice_runtime::{Headroom, Permit, Permits, ResponseBudget};
use sluice_types::{PrincipalName, TopicName};
use tokio::time::Instant;

use crate::buffer::Batch;
use crate::feed::{Description, Feed, Shared};
use crate::record::Record;

/// The most readers of a node, and of one principal. Each is a Kafka consumer.
const MAX_READERS: usize = 8;
const MAX_READERS_OF_PRINCIPAL: usize = MAX_READERS / 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of a batch. It is the smaller one if slow clients hold the memory.
const MIN_BATCH_BYTES: u64 = 32 * 1024;
const MAX_BATCH_BYTES: u64 = 4 << 20;
/// A new position takes effect only when the current fetch has been answered.
const FETCH_WAIT: Duration = Duration::from_millis(20);
const POLL_WAIT: Duration = Duration::from_millis(50);
/// How long a read lasts at most if it has read something, and if it has not.
const SLICE_TIME: Duration = Duration::from_millis(500);
const SLICE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct CatchUp {
    permits: Permits,
    /// The least recently used first.
    idle: Mutex<Vec<IdleReader>>,
    /// The memory of the batches that clients have not sent yet.
    pub(crate) budget: ResponseBudget,
}

struct IdleReader {
    reader: LogReader,
    topic: TopicName,
    epoch: u64,
    positions: Vec<(usize, i64)>,
    since: Instant,
}

/// The right to read one batch.
pub(crate) struct ReadPermit {
    _permit: Permit,
    budget: ResponseBudget,
}

impl CatchUp {
    pub(crate) fn new(budget: ResponseBudget) -> Self {
        Self {
            permits: Permits::new(MAX_READERS, MAX_READERS_OF_PRINCIPAL),
            idle: Mutex::default(),
            budget,
        }
    }

    /// Waits for memory and for a permit. Clients get them in the order in which they ask.
    pub(crate) async fn acquire(&self, principal: Option<&PrincipalName>) -> ReadPermit {
        let share = self.budget.waiting_share(principal);
        let waiting = share.hold_before(MIN_BATCH_BYTES, self.permits.acquire(principal));
        ReadPermit {
            _permit: waiting.await.1,
            budget: self.budget.of(principal),
        }
    }

    pub(crate) fn close_idle_readers(&self) {
        let mut idle = self.idle.lock();
        idle.retain(|idle| idle.since.elapsed() < IDLE_TIMEOUT);
    }

    pub(crate) fn close_readers_of(&self, topic: &TopicName) {
        self.idle.lock().retain(|idle| idle.topic != *topic);
    }

    /// Returns a reader at these positions.
    fn take_reader(&self, of: &Description, from: &[(usize, i64)]) -> Result<LogReader, Error> {
        let mut idle = self.idle.lock();
        let find = |positions: &[(usize, i64)]| {
            let mut all = idle.iter();
            all.position(|idle| idle.epoch == of.epoch && idle.positions == positions)
        };
        if let Some(index) = find(from) {
            return Ok(idle.remove(index).reader);
        }
        // The others are kept for their clients, while there is capacity for one more.
        let is_full = idle.len() > self.permits.available();
        let of_topic = || idle.iter().position(|idle| idle.epoch == of.epoch);
        let index = find(&[]).or_else(|| is_full.then(|| of_topic().unwrap_or(0)));
        let taken = index.map(|index| idle.remove(index));
        drop(idle);
        let mut reader = match taken.filter(|taken| taken.epoch == of.epoch) {
            Some(taken) => taken.reader,
            None => of.log.open_reader(FETCH_WAIT, Headroom::NEEDED)?,
        };
        reader.assign(from)?;
        Ok(reader)
    }
}

impl ReadPermit {
    /// Reads partitions from these offsets, until each has reached its offset in `until` or the
    /// batch is full. Returns `None` if the log no longer has one of the offsets.
    pub(crate) async fn read(
        self,
        feed: &Arc<Feed>,
        of: Description,
        from: Vec<(usize, i64)>,
        until: Vec<i64>,
    ) -> Result<Option<Batch>, Error> {
        let pool = &feed.shared.kafka.blocking;
        // The feed closes the idle reader, so it must outlast a read whose client has left.
        let feed = Arc::clone(feed);
        let reading = pool.run(move || self.read_blocking(&feed.shared, &of, &from, &until));
        match reading.await? {
            Err(Error::TopicNotFound(_)) => Ok(None),
            other => other,
        }
    }

    fn read_blocking(
        self,
        shared: &Shared,
        of: &Description,
        from: &[(usize, i64)],
        until: &[i64],
    ) -> Result<Option<Batch>, Error> {
        let mut reader = shared.catch_up.take_reader(of, from)?;
        let free = self.budget.max_response_bytes().get();
        let max_bytes = free.clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut positions = from.to_vec();
        let is_unread = |(partition, offset): &(usize, i64)| *offset < until[*partition];
        let mut unread = from.iter().filter(|from| is_unread(from)).count();
        let started_at = Instant::now();
        while unread > 0 && bytes < max_bytes {
            let (partition, next, record) = match reader.poll(POLL_WAIT, Record::copy)? {
                Some(LogEvent::Record(record)) => {
                    (record.partition, record.offset() + 1, Some(record))
                }
                Some(LogEvent::End { partition, offset }) => (partition, offset, None),
                Some(LogEvent::OutOfRange) => return Ok(None),
                None if started_at.elapsed() > SLICE_TIME && positions != from => break,
                None if started_at.elapsed() > SLICE_TIMEOUT => break,
                None => continue,
            };
            let index = positions.binary_search_by_key(&partition, |position| position.0);
            let position = index.ok().map(|index| &mut positions[index]);
            let Some(position) = position.filter(|position| position.1 < next) else {
                continue;
            };
            unread -= usize::from(is_unread(position) && next >= until[partition]);
            position.1 = next;
            bytes += record.as_ref().map_or(0, |record| record.size);
            batch.records.extend(record);
            // Live records of other partitions must not keep the read going.
            if batch.records.len() % 16 == 0 && started_at.elapsed() > SLICE_TIME {
                break;
            }
        }
        batch.ends.clone_from(&positions);
        batch.held = Some(self.budget.hold(bytes));
        let fetched = shared.metrics.fetched.with_label_values(&["catch_up"]);
        fetched.inc_by(batch.records.len() as u64);
        if unread == 0 {
            positions.clear();
            reader.assign(&positions)?;
        }
        shared.catch_up.idle.lock().push(IdleReader {
            reader,
            topic: of.log.topic.clone(),
            epoch: of.epoch,
            positions,
            since: Instant::now(),
        });
        Ok(Some(batch))
    }
}
