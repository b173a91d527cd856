//! Keeps the Kafka consumers of one queue, one for each pattern of reading, while they are used.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_kafka::{
    Error, FetchedPartitions, Followed, Kafka, ReadPattern, RecordReader, WantedOffsets,
};
use sluice_runtime::Deadline;
use sluice_types::{IsolationLevel, Offsets};
use tokio::sync::OnceCell;
use tokio::time::Instant;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a reader for fetches stays open without use.
const KEEP_TIME: Duration = Duration::from_secs(10);

/// A reader that is opened by its first call, and closed after its last one.
#[derive(Default)]
struct LazyReader {
    reader: OnceCell<RecordReader>,
    /// Held during a fetch, so that the time of the next one begins only afterwards.
    turn: tokio::sync::Mutex<()>,
}

struct Slot {
    pattern: ReadPattern,
    reader: Arc<LazyReader>,
    used_at: Instant,
}

impl Slot {
    fn is_follower(&self) -> bool {
        matches!(self.pattern, ReadPattern::Follow(_))
    }
}

pub(crate) struct Readers {
    kafka: Arc<Kafka>,
    slots: Mutex<Vec<Slot>>,
}

impl Readers {
    pub(crate) fn new(kafka: &Arc<Kafka>) -> Self {
        Self {
            kafka: Arc::clone(kafka),
            slots: Mutex::default(),
        }
    }

    fn get(&self, pattern: ReadPattern) -> Arc<LazyReader> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.iter_mut().find(|it| it.pattern == pattern) {
            slot.used_at = Instant::now();
            return Arc::clone(&slot.reader);
        }
        let slot = Slot {
            pattern,
            reader: Arc::default(),
            used_at: Instant::now(),
        };
        if slot.is_follower() {
            slots.retain(|it| !it.is_follower());
        }
        let reader = Arc::clone(&slot.reader);
        slots.push(slot);
        reader
    }

    pub(crate) async fn fetch(
        &self,
        pattern: ReadPattern,
        wanted: Vec<WantedOffsets>,
        max_bytes: u64,
    ) -> Result<FetchedPartitions, Error> {
        let lazy = self.get(pattern);
        let _turn = lazy.turn.lock().await;
        let open = || RecordReader::open(&self.kafka, pattern);
        let reader = lazy.reader.get_or_try_init(open).await?;
        let deadline = Deadline::after(FETCH_TIMEOUT);
        reader.fetch(wanted, max_bytes, deadline).await
    }

    pub(crate) async fn follow(
        &self,
        positions: Offsets,
        isolation: IsolationLevel,
        max_bytes: u64,
    ) -> Result<Followed, Error> {
        let pattern = ReadPattern::Follow(isolation);
        let lazy = self.get(pattern);
        let open = || RecordReader::open(&self.kafka, pattern);
        let reader = lazy.reader.get_or_try_init(open).await?;
        reader.follow(positions, max_bytes).await
    }

    pub(crate) fn stop_following(&self) {
        self.slots.lock().retain(|it| !it.is_follower());
    }

    pub(crate) fn close_unused(&self) {
        let mut slots = self.slots.lock();
        slots.retain(|it| it.is_follower() || it.used_at.elapsed() < KEEP_TIME);
    }

    pub(crate) fn close_all(&self) {
        self.slots.lock().clear();
    }
}
