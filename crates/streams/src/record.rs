//! Holds a record that clients share, with its JSON in each format that one of them has used.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use sluice_formats::{HeadersFormat, MessageFormat, filtered_key, is_plain_key};
use sluice_runtime::work::{self, Allowance, Stop};
use sluice_types::{OwnedRecord, RecordRef};

/// The memory of a record besides its bytes: this struct, and its entries in the buffer.
pub(crate) const OVERHEAD_BYTES: u64 = 320;

/// The most headers of a record that the index has, and the memory of each there.
const MAX_INDEXED_HEADERS: usize = 64;
const INDEXED_HEADER_BYTES: u64 = 32;

/// The term of all keys with a schema. A filter compares their JSON, which the index does not know.
pub(crate) const SCHEMA_KEY: Term = 0;
/// The term of all records with more headers than the index has.
pub(crate) const MANY_HEADERS: Term = 1;

/// The hash of a key or of a header, for the index. Equal hashes cost only time: the filter decides.
pub(crate) type Term = u64;

pub(crate) type Encoding = (MessageFormat, HeadersFormat);

pub(crate) struct Record {
    pub(crate) partition: usize,
    pub(crate) content: Arc<OwnedRecord>,
    /// The memory without the JSON, in bytes.
    pub(crate) size: u64,
    json: Mutex<JsonCache>,
    /// The memory that the last attempt on the pool has lacked, so that others do not repeat it.
    /// Locked during an attempt. HTTP workers never wait for it.
    pooled: Mutex<Option<(Encoding, u64)>>,
}

#[derive(Default)]
struct JsonCache {
    /// The size of the buffer that has the record. Only then is its JSON kept.
    buffer_bytes: Option<Arc<AtomicU64>>,
    by_encoding: Vec<(Encoding, Bytes)>,
    /// Whether no more clients try to encode the record inline.
    needs_pool: bool,
}

impl Record {
    pub(crate) fn copy(record: &RecordRef<'_>) -> Arc<Self> {
        let indexed_headers = record.headers.len().min(MAX_INDEXED_HEADERS) as u64;
        Arc::new(Self {
            partition: record.partition as usize,
            content: Arc::new(OwnedRecord::copy(record)),
            size: record.memory_size() + OVERHEAD_BYTES + indexed_headers * INDEXED_HEADER_BYTES,
            json: Mutex::default(),
            pooled: Mutex::default(),
        })
    }

    pub(crate) fn offset(&self) -> i64 {
        self.content.offset.get()
    }

    /// Returns the terms under which the index has the record.
    pub(crate) fn terms(&self) -> impl Iterator<Item = Term> {
        let headers = &self.content.headers;
        let key = self.content.key.as_deref().map(|key| {
            if is_plain_key(key, headers) {
                key_term(&filtered_key(key))
            } else {
                SCHEMA_KEY
            }
        });
        let indexed = headers.iter().take(MAX_INDEXED_HEADERS);
        let indexed = indexed.filter_map(|header| Some(header_term(header.name, header.value?)));
        let others = (headers.len() > MAX_INDEXED_HEADERS).then_some(MANY_HEADERS);
        key.into_iter().chain(indexed).chain(others)
    }

    pub(crate) fn borrow<'a>(&'a self, topic: &'a str) -> RecordRef<'a> {
        self.content.borrow(topic, self.partition as i32)
    }

    /// Returns the JSON of the record. While it is in a buffer, it is encoded only once for each
    /// encoding, unless the buffer would grow far beyond `max_bytes` before it is trimmed.
    pub(crate) fn json(
        &self,
        encoding: Encoding,
        allowance: &mut Allowance,
        max_bytes: u64,
        encode: impl FnOnce(&mut Allowance) -> Result<Bytes, Stop>,
    ) -> Result<Bytes, Stop> {
        let pooled = (!allowance.is_inline()).then(|| self.pooled.lock());
        let mut cache = self.json.lock();
        if let Some((_, json)) = cache.by_encoding.iter().find(|known| known.0 == encoding) {
            return Ok(json.clone());
        }
        let json = match pooled {
            None if cache.needs_pool => return Err(Stop::Steps),
            None => encode(allowance).inspect_err(|_| cache.needs_pool = true)?,
            Some(mut lacked) => {
                cache.needs_pool = true;
                if let Some((_, bytes)) = lacked.filter(|lacked| lacked.0 == encoding) {
                    allowance.run(|| work::allocate(bytes as usize))??;
                }
                let encoded = MutexGuard::unlocked(&mut cache, || encode(allowance));
                if let Err(Stop::Bytes(bytes)) = encoded {
                    *lacked = Some((encoding, bytes));
                }
                drop(lacked);
                encoded?
            }
        };
        let length = json.len() as u64;
        let limit = max_bytes + max_bytes / 4 + 2 * self.size;
        if let Some(bytes) = &cache.buffer_bytes
            && bytes.load(Ordering::Relaxed) + length <= limit
        {
            bytes.fetch_add(length, Ordering::Relaxed);
            cache.by_encoding.reserve_exact(1);
            cache.by_encoding.push((encoding, json.clone()));
        }
        Ok(json)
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

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

pub(crate) fn key_term(key: &[u8]) -> Term {
    HASHER.hash_one(key)
}

pub(crate) fn header_term(name: &[u8], value: &[u8]) -> Term {
    HASHER.hash_one((name, value))
}
