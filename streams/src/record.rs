//! Holds a record that clients share, with its JSON in each format that one of them has used.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_formats::{HeadersFormat, MessageFormat, filtered_key};
use sluice_types::{Offset, RecordHeaders, RecordRef};

/// The memory of a record besides its bytes: this struct, and its entries in the buffer.
const OVERHEAD_BYTES: u64 = 320;

pub(crate) type Encoding = (MessageFormat, HeadersFormat);

pub(crate) struct Record {
    pub(crate) partition: usize,
    offset: Offset,
    timestamp: i64,
    pub(crate) key: Option<Box<[u8]>>,
    value: Option<Box<[u8]>>,
    headers: RecordHeaders,
    /// The memory without the JSON, in bytes.
    pub(crate) size: u64,
    json: Mutex<JsonCache>,
}

#[derive(Default)]
struct JsonCache {
    /// The size of the buffer that has the record. Only then is its JSON kept.
    buffer_bytes: Option<Arc<AtomicU64>>,
    by_encoding: Vec<(Encoding, Bytes)>,
}

impl Record {
    pub(crate) fn copy(record: &RecordRef<'_>) -> Arc<Self> {
        Arc::new(Self {
            partition: record.partition as usize,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(Into::into),
            value: record.value.map(Into::into),
            headers: record.headers.clone(),
            size: record.memory_size() + OVERHEAD_BYTES,
            json: Mutex::default(),
        })
    }

    pub(crate) fn offset(&self) -> i64 {
        self.offset.get()
    }

    pub(crate) fn borrow<'a>(&'a self, topic: &'a str) -> RecordRef<'a> {
        RecordRef {
            topic,
            partition: self.partition as i32,
            offset: self.offset,
            timestamp: self.timestamp,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }

    /// Returns the JSON of the record. While it is in a buffer, `encode` is called only once for
    /// each encoding.
    pub(crate) fn json(&self, encoding: Encoding, encode: impl FnOnce() -> Bytes) -> Bytes {
        let cache = &mut *self.json.lock();
        if let Some((_, json)) = cache.by_encoding.iter().find(|known| known.0 == encoding) {
            return json.clone();
        }
        let json = encode();
        if let Some(bytes) = &cache.buffer_bytes {
            bytes.fetch_add(json.len() as u64, Ordering::Relaxed);
            cache.by_encoding.reserve_exact(1);
            cache.by_encoding.push((encoding, json.clone()));
        }
        json
    }

    /// Counts the record and its JSON in the size of a buffer, until [`leave`](Self::leave).
    pub(crate) fn enter(&self, buffer_bytes: &Arc<AtomicU64>) {
        buffer_bytes.fetch_add(self.size, Ordering::Relaxed);
        self.json.lock().buffer_bytes = Some(Arc::clone(buffer_bytes));
    }

    pub(crate) fn leave(&self) {
        let cache = std::mem::take(&mut *self.json.lock());
        let json = cache.by_encoding.iter().map(|(_, json)| json.len() as u64);
        if let Some(bytes) = &cache.buffer_bytes {
            bytes.fetch_sub(self.size + json.sum::<u64>(), Ordering::Relaxed);
        }
    }
}

/// Hashes a key for the index. Two keys with the same hash cost only time: the filter decides.
pub(crate) fn hash_key(key: &[u8]) -> u64 {
    hash_text(&filtered_key(key))
}

/// Hashes the text of a filter.
pub(crate) fn hash_text(text: &[u8]) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(text)
}
