//! Reads and writes the delivery log: a partition with snapshots of the [`State`], and its changes.
//!
//! ```text
//!   offset   0         1       2       3         4              5
//!            claim A   A, 0    A, 1    claim B   A, 2: void     B, 0
//! ```
//! The log itself fences. A new owner appends a claim, and replays what precedes it. A chunk counts
//! only if it has the epoch of the last claim and the next sequence number, so late and repeated
//! writes are void. An owner confirms nothing before it knows that its chunk counts: because it has
//! landed right after the previous one, or because no claim lies between the two.
//!
//! If it confirmed earlier, its successor could give a key to a second worker. Concurrent requests share
//! one write. After a snapshot, the owner deletes the records before it.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, NewRecord, Record};
use sluice_runtime::Backoff;
use sluice_types::{RecordHeaders, TopicPartition};
use tokio::time::sleep;

use crate::state::{Change, State};
use crate::time::QueueTime;
use crate::{Error, Storage};

/// The first byte of every record in the log's topic.
const VERSION: u8 = 1;
const CHUNK_BYTES: usize = 256 << 10;
const FETCH_BYTES: u64 = 1 << 20;
const WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The identity of a claim.
#[derive(Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
struct Epoch {
    offset: i64,
    /// A random number, which tells it from a claim in a deleted log.
    number: u64,
}

/// The position of a chunk among those of all owners.
#[derive(Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
struct ChunkId {
    epoch: Epoch,
    sequence: u64,
}

impl ChunkId {
    fn first_after_claim(offset: i64, number: u64) -> Self {
        Self {
            epoch: Epoch { offset, number },
            sequence: 0,
        }
    }

    fn next(self) -> Self {
        Self {
            sequence: self.sequence + 1,
            ..self
        }
    }
}

/// A queue time, and a wall-clock time that had not passed then.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    pub queue_time: QueueTime,
    pub wall_ms: i64,
}

/// What the earlier owners have left in the log.
pub(crate) struct Inherited {
    pub state: State,
    /// The clock of their last frame.
    pub clock: ClockReading,
}

#[derive(Serialize, Deserialize)]
enum LogRecord<'a> {
    Claim(u64),
    /// Empties a log whose topic cannot be deleted.
    Reset,
    /// A part of a [`Frame`].
    Chunk {
        id: ChunkId,
        starts_snapshot: bool,
        is_last: bool,
        #[serde(with = "serde_bytes")]
        bytes: &'a [u8],
    },
}

/// What one write stores, completely or not at all.
#[derive(Serialize, Deserialize)]
pub(crate) struct Frame {
    pub clock: ClockReading,
    pub snapshot: Option<State>,
    pub changes: Vec<Change>,
}

impl Frame {
    /// Encodes the frame. With a snapshot, this takes time in proportion to the state.
    pub(crate) fn into_write(self) -> Write {
        Write {
            frame: encode(&self),
            snapshot: self.snapshot.map(|state| Snapshot {
                first_needed_copy: state.first_needed_copy(),
            }),
        }
    }
}

/// An encoded [`Frame`].
pub(crate) struct Write {
    pub frame: Bytes,
    pub snapshot: Option<Snapshot>,
}

/// What can be deleted when a frame with the whole state is written.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot {
    pub first_needed_copy: i64,
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let mut encoded = vec![VERSION];
    postcard::to_extend(value, &mut encoded).expect("these types can be encoded");
    encoded.into()
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    let reason = match bytes.split_first() {
        Some((&VERSION, rest)) => match postcard::from_bytes_exact(rest) {
            Ok(value) => return Ok(value),
            Err(_) => "it has a record that this version of Sluice does not know".to_owned(),
        },
        other => {
            let found = other.map_or(0, |it| *it.0);
            format!("it has a record of version {found}, and this node knows {VERSION}")
        }
    };
    Err(Error::UnusableLog(reason))
}

pub(crate) fn value_of(record: &Record) -> &[u8] {
    record.value.as_deref().unwrap_or_default()
}

/// Returns the key that [`new_record`] has given a record.
pub(crate) fn key_of(record: &Record) -> Option<u64> {
    Some(u64::from_be_bytes(record.key.as_deref()?.try_into().ok()?))
}

/// Returns a record for the log's topic. That is compacted, so each record needs a key of its own.
pub(crate) fn new_record(to: &TopicPartition, key: u64, value: Option<Bytes>) -> NewRecord {
    NewRecord {
        to: to.clone(),
        key: Some(Bytes::copy_from_slice(&key.to_be_bytes())),
        value,
        headers: RecordHeaders::default(),
    }
}

async fn append(storage: &dyn Storage, record: &LogRecord<'_>) -> Result<i64, KafkaError> {
    let [log, _] = storage.own_partitions();
    let record = new_record(&log, fastrand::u64(..), Some(encode(record)));
    storage.write(&[record]).await.swap_remove(0)
}

pub(crate) async fn reset(storage: &dyn Storage) -> Result<(), KafkaError> {
    append(storage, &LogRecord::Reset).await.map(drop)
}

/// The result of the records that were read so far.
#[derive(Default)]
pub(crate) struct Restorer {
    next_offset: i64,
    /// The next chunk that counts.
    expected: Option<ChunkId>,
    /// Whether the log was truncated after the last claim, so that `expected` is that of a snapshot.
    is_assumed: bool,
    /// Whether the log was truncated, and no snapshot has followed.
    lacks_snapshot: bool,
    inherited: Option<Inherited>,
    frame: Vec<u8>,
}

impl Restorer {
    fn add(&mut self, offset: i64, record: LogRecord<'_>) -> Result<(), Error> {
        if offset != self.next_offset {
            *self = Self {
                is_assumed: true,
                lacks_snapshot: true,
                ..Self::default()
            };
        }
        self.next_offset = offset + 1;
        match record {
            LogRecord::Claim(number) => {
                self.expected = Some(ChunkId::first_after_claim(offset, number));
                self.is_assumed = false;
                self.frame.clear();
            }
            LogRecord::Reset => {
                *self = Self {
                    next_offset: self.next_offset,
                    ..Self::default()
                };
            }
            LogRecord::Chunk {
                id,
                starts_snapshot,
                is_last,
                bytes,
            } => {
                if starts_snapshot && self.is_assumed && Some(id) > self.expected {
                    self.expected = Some(id);
                    self.frame.clear();
                }
                if Some(id) == self.expected {
                    self.expected = Some(id.next());
                    self.frame.extend_from_slice(bytes);
                    if is_last {
                        let bytes = std::mem::take(&mut self.frame);
                        self.apply(decode(&bytes)?);
                    }
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, frame: Frame) {
        let clock = frame.clock;
        if let Some(state) = frame.snapshot {
            self.inherited = Some(Inherited { state, clock });
            self.lacks_snapshot = false;
        }
        if let Some(inherited) = &mut self.inherited {
            inherited.clock = clock;
            for change in frame.changes {
                inherited.state.apply(change);
            }
        }
    }
}

#[cfg(test)]
impl Restorer {
    /// Reads on, from the records at or after an offset. Returns the state that a new owner would get, if
    /// the last chunk that counts is the last one of `writer`.
    pub(crate) fn catch_up(
        &mut self,
        writer: &LogWriter,
        records_from: impl FnOnce(i64) -> Vec<Record>,
    ) -> Option<&State> {
        for record in records_from(self.next_offset) {
            let decoded = decode(value_of(&record)).ok()?;
            self.add(record.offset.get(), decoded).ok()?;
        }
        let inherited = self.inherited.as_ref()?;
        (self.expected == Some(writer.next_chunk)).then_some(&inherited.state)
    }
}

/// The end of the log, for its owner.
pub(crate) struct LogWriter {
    next_chunk: ChunkId,
    /// The offset after the owner's last record.
    end: i64,
}

impl LogWriter {
    /// Fences all earlier owners. Returns what they have stored, if anything.
    pub(crate) async fn claim(storage: &dyn Storage) -> Result<(Self, Option<Inherited>), Error> {
        let [log, _] = storage.own_partitions();
        let number = fastrand::u64(..);
        let claimed_at = append(storage, &LogRecord::Claim(number)).await?;
        let next_chunk = ChunkId::first_after_claim(claimed_at, number);
        let mut restorer = Restorer::default();
        let mut next = 0;
        while next <= claimed_at && claimed_at > 0 {
            let fetched = storage.fetch_range(log.clone(), next..claimed_at + 1, FETCH_BYTES);
            let fetched = fetched.await?;
            for record in &fetched.records {
                restorer.add(record.offset.get(), decode(value_of(record))?)?;
            }
            next = fetched.end;
        }
        // A later owner has truncated the log.
        if claimed_at > 0 && restorer.expected != Some(next_chunk) {
            return Err(Error::Closed);
        }
        if restorer.lacks_snapshot {
            return Err(Error::UnusableLog(
                "its last snapshot was deleted".to_owned(),
            ));
        }
        let writer = Self {
            next_chunk,
            end: claimed_at + 1,
        };
        Ok((writer, restorer.inherited))
    }

    /// Appends an encoded [`Frame`], and returns its first offset. While Kafka fails, it reports each
    /// error and tries again.
    ///
    /// # Errors
    /// The frame may count or not, and this writer must not be used again.
    pub(crate) async fn append(
        &mut self,
        storage: &dyn Storage,
        write: &Write,
        report: impl Fn(&KafkaError),
    ) -> Result<i64, Error> {
        let count = write.frame.len().div_ceil(CHUNK_BYTES);
        let mut first = None;
        for (index, bytes) in write.frame.chunks(CHUNK_BYTES).enumerate() {
            let chunk = LogRecord::Chunk {
                id: self.next_chunk,
                starts_snapshot: write.snapshot.is_some() && index == 0,
                is_last: index + 1 == count,
                bytes,
            };
            let mut failures = 0;
            let offset = loop {
                match append(storage, &chunk).await {
                    Ok(offset) => break offset,
                    Err(error @ KafkaError::TopicNotFound(_)) => return Err(error.into()),
                    Err(error) => report(&error),
                }
                failures += 1;
                sleep(WRITE_BACKOFF.delay(failures)).await;
            };
            self.check_gap(storage, offset).await?;
            self.end = offset + 1;
            self.next_chunk = self.next_chunk.next();
            first.get_or_insert(offset);
        }
        Ok(first.unwrap_or(self.end))
    }

    /// Checks that only chunks lie between the previous record and the one at `offset`.
    async fn check_gap(&self, storage: &dyn Storage, offset: i64) -> Result<(), Error> {
        let [log, _] = storage.own_partitions();
        let mut next = self.end;
        while next < offset {
            let fetched = storage
                .fetch_range(log.clone(), next..offset, FETCH_BYTES)
                .await?;
            for record in &fetched.records {
                let is_chunk = matches!(decode(value_of(record))?, LogRecord::Chunk { .. });
                if !is_chunk || record.offset.get() != next {
                    return Err(Error::Closed);
                }
                next += 1;
            }
            if next < fetched.end.min(offset) {
                return Err(Error::Closed);
            }
        }
        (next == offset).then_some(()).ok_or(Error::Closed)
    }
}
