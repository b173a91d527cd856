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

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, NewRecord, Record};
use sluice_runtime::Backoff;
use sluice_types::{RecordHeaders, TopicPartition};
use tokio::time::sleep;

use crate::state::{Change, State};
use crate::{Error, Storage};

/// The first byte of every record in the log's topic.
const VERSION: u8 = 1;
const CHUNK_BYTES: usize = 256 << 10;
const FETCH_BYTES: u64 = 1 << 20;
const WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The offset of a claim, and its random number. That tells it from a claim in a deleted log.
type Epoch = (i64, u64);

#[derive(Serialize, Deserialize)]
enum LogRecord<'a> {
    Claim(u64),
    /// Empties a log whose topic cannot be deleted.
    Reset,
    /// A part of a [`Frame`].
    Chunk {
        epoch: Epoch,
        sequence: u64,
        starts_snapshot: bool,
        is_last: bool,
        #[serde(with = "serde_bytes")]
        bytes: &'a [u8],
    },
}

/// What one write stores, completely or not at all.
#[derive(Serialize, Deserialize)]
pub(crate) struct Frame<'a> {
    /// A queue time, and a wall-clock time that had not passed then.
    pub clock: (i64, i64),
    pub snapshot: Option<Cow<'a, State>>,
    pub changes: Vec<Change>,
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let encoded = postcard::to_extend(value, vec![VERSION]);
    encoded.expect("these types can be encoded").into()
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    let reason = match bytes.split_first() {
        Some((&VERSION, rest)) => match postcard::take_from_bytes(rest) {
            Ok((value, [])) => return Ok(value),
            _ => "it has a record that this version of Sluice does not know".to_owned(),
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
struct Replay {
    next_offset: i64,
    /// The epoch and the sequence number of the next chunk that counts.
    expected: Option<(Epoch, u64)>,
    /// Whether the log was truncated after the last claim, so that `expected` is that of a snapshot.
    is_assumed: bool,
    /// `None` from a truncation to the next snapshot.
    state: Option<State>,
    clock: Option<(i64, i64)>,
    frame: Vec<u8>,
}

impl Replay {
    fn add(&mut self, offset: i64, record: LogRecord<'_>) -> Result<(), Error> {
        if offset != self.next_offset {
            *self = Self {
                is_assumed: true,
                ..Self::default()
            };
        }
        self.next_offset = offset + 1;
        match record {
            LogRecord::Claim(number) => {
                (self.expected, self.is_assumed) = (Some(((offset, number), 0)), false);
                self.frame.clear();
            }
            LogRecord::Reset => {
                (self.expected, self.is_assumed) = (None, false);
                self.state = Some(State::default());
            }
            LogRecord::Chunk {
                epoch,
                sequence,
                starts_snapshot,
                is_last,
                bytes,
            } => {
                let position = Some((epoch, sequence));
                if starts_snapshot && self.is_assumed && position > self.expected {
                    self.expected = position;
                    self.frame.clear();
                }
                if position == self.expected {
                    self.expected = Some((epoch, sequence + 1));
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

    fn apply(&mut self, frame: Frame<'_>) {
        self.clock = Some(frame.clock);
        self.state = frame.snapshot.map(Cow::into_owned).or(self.state.take());
        if let Some(state) = &mut self.state {
            frame
                .changes
                .into_iter()
                .for_each(|change| state.apply(change));
        }
    }
}

/// The end of the log, for its owner.
pub(crate) struct LogWriter {
    epoch: Epoch,
    sequence: u64,
    /// The offset after the owner's last record.
    end: i64,
}

impl LogWriter {
    /// Fences all earlier owners. Returns what they have stored, and the clock of their last frame.
    pub(crate) async fn claim(
        storage: &dyn Storage,
    ) -> Result<(Self, State, Option<(i64, i64)>), Error> {
        let (number, [log, _]) = (fastrand::u64(..), storage.own_partitions());
        let claimed_at = append(storage, &LogRecord::Claim(number)).await?;
        let mut replay = Replay {
            state: Some(State::default()),
            ..Replay::default()
        };
        let mut next = 0;
        while next <= claimed_at && claimed_at > 0 {
            let fetched = storage.fetch_range(log.clone(), next..claimed_at + 1, FETCH_BYTES);
            let fetched = fetched.await?;
            for record in &fetched.records {
                replay.add(record.offset.get(), decode(value_of(record))?)?;
            }
            next = fetched.end;
        }
        // A later owner has truncated the log.
        if claimed_at > 0 && replay.expected != Some(((claimed_at, number), 0)) {
            return Err(Error::Closed);
        }
        let lacks_start = || Error::UnusableLog("its last snapshot was deleted".to_owned());
        let state = replay.state.ok_or_else(lacks_start)?;
        let writer = Self {
            epoch: (claimed_at, number),
            sequence: 0,
            end: claimed_at + 1,
        };
        Ok((writer, state, replay.clock))
    }

    /// Appends an encoded [`Frame`], and returns its first offset. While Kafka fails, it reports each
    /// error and tries again.
    ///
    /// # Errors
    /// The frame may count or not, and this writer must not be used again.
    pub(crate) async fn append(
        &mut self,
        storage: &dyn Storage,
        (frame, is_snapshot): (&[u8], bool),
        report: impl Fn(&KafkaError),
    ) -> Result<i64, Error> {
        let (count, mut first) = (frame.len().div_ceil(CHUNK_BYTES), None);
        for (index, bytes) in frame.chunks(CHUNK_BYTES).enumerate() {
            let chunk = LogRecord::Chunk {
                epoch: self.epoch,
                sequence: self.sequence,
                starts_snapshot: is_snapshot && index == 0,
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
            (self.end, self.sequence) = (offset + 1, self.sequence + 1);
            first.get_or_insert(offset);
        }
        Ok(first.unwrap_or(self.end))
    }

    /// Checks that only chunks lie between the previous record and the one at `offset`.
    async fn check_gap(&self, storage: &dyn Storage, offset: i64) -> Result<(), Error> {
        let (mut next, [log, _]) = (self.end, storage.own_partitions());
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
