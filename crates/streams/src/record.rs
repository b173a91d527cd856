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
const OVERHEAD_BYTES: u64 = 320;

/// The hash of all keys with a schema. A filter compares their JSON, which the index does not know.
const SCHEMA_KEY_HASH: u64 = 0;

pub(crate) type Encoding = (MessageFormat, HeadersFormat);

pub(crate) struct Record {
    pub(crate) partition: usize,
    pub(crate) content: OwnedRecord,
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
        Arc::new(Self {
            partition: record.partition as usize,
            content: OwnedRecord::copy(record),
            size: record.memory_size() + OVERHEAD_BYTES,
            json: Mutex::default(),
            pooled: Mutex::default(),
        })
    }

    pub(crate) fn offset(&self) -> i64 {
        self.content.offset.get()
    }

    /// Hashes the key for the index. Two keys with the same hash cost only time: the filter decides.
    pub(crate) fn key_hash(&self) -> Option<u64> {
        let key = self.content.key.as_deref()?;
        Some(if is_plain_key(key, &self.content.headers) {
            hash_text(&filtered_key(key))
        } else {
            SCHEMA_KEY_HASH
        })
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

/// Returns the hashes under which the index has the records that may match one of these keys.
pub(crate) fn filter_hashes<'a>(keys: impl IntoIterator<Item = &'a str>) -> Vec<u64> {
    let hashes = keys.into_iter().map(|key| hash_text(key.as_bytes()));
    hashes.chain([SCHEMA_KEY_HASH]).collect()
}

fn hash_text(text: &[u8]) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(text)
}
