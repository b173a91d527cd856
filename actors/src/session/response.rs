//! The response builder writes records into the body of a poll's response, as they arrive.
//!
//! # Chunk pool
//! The chunk pool keeps the buffers of large responses for the next responses.
//!
//! If a response of several megabytes were simply freed, the C library would return its memory to
//! the system, and the next response would get it back page by page. With responses of 10 MB, the
//! node would need about 15 % more CPU time.

use std::fmt::Debug;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_formats::{MessageFormat, PayloadWriter};
use sluice_kafka::client::trim_memory_soon;
use sluice_kafka::member::DeletedRecords;
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_runtime::{BlockingPool, HeldBytes};
use sluice_types::{RecordRef, SessionSpec, Timestamp};
use tokio::time::Instant;

use crate::PollRequest;

/// How many bytes of a pooled buffer are planned for records. The rest is for the JSON around the
/// last record, whose size is not known before it is written.
const KEPT_CHUNK_SIZE: usize = BUFFER_BYTES - BUFFER_BYTES / 8;

/// The initial capacity of the first chunk, so that a small response is never copied.
const FIRST_CHUNK_BYTES: usize = 4 * 1024;
/// The capacity of a buffer for the body of a response, in bytes.
const BUFFER_BYTES: usize = 256 * 1024;
/// The maximum number of unused buffers: 16 MiB.
const MAX_UNUSED_BUFFERS: usize = 64;
/// The unused buffers are freed when none has been returned for this time.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);

/// A writer of the body of a poll's response, in the shape of an API. Each poll brings its writer.
///
/// A writer only appends to `body`: earlier parts of the response may be in other chunks. It keeps
/// no state, because the session can discard a response and begin again. It runs on the session's
/// thread, or on the pool for a large record, and must not block.
pub trait ResponseWriter: Debug + Send + Sync {
    /// Returns the formats of keys and values. The session fetches the schemas that they need.
    fn format(&self, spec: &SessionSpec) -> MessageFormat;

    /// Returns the size for which an exclusive poll waits. Without it, the first record ends the wait.
    fn min_response(&self) -> Option<MinResponse> {
        None
    }

    fn begin(&self, body: &mut Vec<u8>);

    /// Appends a record, which borrows librdkafka's memory. `index` counts the records before it.
    fn write_record(
        &self,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    );

    fn finish(&self, body: &mut Vec<u8>, summary: &ResponseSummary<'_>);
}

/// The size that a response should reach before it is sent. The wait of its poll still limits that.
#[derive(Clone, Copy, Debug)]
pub struct MinResponse {
    /// The bytes of keys, values and headers.
    pub record_bytes: u64,
    /// A smaller response is sent this long after its first record.
    pub max_wait: Duration,
}

/// What a session knows about a response after its last record.
#[derive(Clone, Copy, Debug)]
pub struct ResponseSummary<'a> {
    pub spec: &'a SessionSpec,
    pub record_count: usize,
    /// The positions after this response.
    pub cursor: &'a str,
    pub generation: i32,
    pub has_partitions: bool,
    /// What Kafka has deleted before the session could deliver it, since the last response.
    pub deleted: &'a [DeletedRecords],
    pub responded_at: Timestamp,
}

/// A builder of the response to a poll. Its records are in no other response.
pub(super) struct ResponseBuilder {
    writer: Arc<dyn ResponseWriter>,
    trace: TraceSpan,
    /// The complete chunks.
    kept_chunks: Vec<Bytes>,
    kept_bytes: usize,
    /// The end of the response, after these chunks.
    body: Vec<u8>,
    /// Whether the buffer of `body` is from the pool. That of the first chunk is not.
    is_body_pooled: bool,
    count: usize,
    /// Bytes of keys, values and headers.
    record_bytes: u64,
    last_record_at: Instant,
    /// Its share of the node's response budget while it waits for more records.
    held_bytes: Option<HeldBytes>,
}

impl ResponseBuilder {
    /// Begins the response to a poll, without records.
    pub(super) fn new(poll: &PollRequest) -> Self {
        let mut body = Vec::with_capacity(FIRST_CHUNK_BYTES);
        poll.writer.begin(&mut body);
        Self {
            writer: Arc::clone(&poll.writer),
            trace: poll.trace.clone(),
            kept_chunks: Vec::new(),
            kept_bytes: 0,
            body,
            is_body_pooled: false,
            count: 0,
            record_bytes: 0,
            last_record_at: Instant::now(),
            held_bytes: None,
        }
    }

    /// Returns the body to which this record must be appended. If it is, call [`add`](Self::add).
    pub(super) fn body_for(&mut self, record: &RecordRef<'_>, pool: &ChunkPool) -> &mut Vec<u8> {
        self.free_capacity(record.size(), pool);
        &mut self.body
    }

    /// Counts a record that was appended.
    pub(super) fn add(&mut self, record: &RecordRef<'_>) {
        let headers = record.headers.iter();
        self.trace
            .link_record(headers.map(|it| (it.name, it.value)));
        self.count += 1;
        self.record_bytes += record.size();
    }

    /// Begins a new chunk if a record does not fit and the current one is at least half full. One
    /// growing buffer would be copied again and again, and would need up to three times the memory
    /// meanwhile.
    fn free_capacity(&mut self, record_bytes: u64, pool: &ChunkPool) {
        let fits_after = |bytes: usize| bytes as u64 + record_bytes <= KEPT_CHUNK_SIZE as u64;
        if self.body.len() < BUFFER_BYTES / 2 || fits_after(self.body.len()) {
            return;
        }
        self.keep_body(pool);
        self.is_body_pooled = fits_after(0);
        if self.is_body_pooled {
            self.body = pool.take();
        }
    }

    /// Moves the body to the kept chunks.
    fn keep_body(&mut self, pool: &ChunkPool) {
        let body = mem::take(&mut self.body);
        self.kept_bytes += body.len();
        self.kept_chunks.push(if self.is_body_pooled {
            pool.freeze(body)
        } else {
            body.into()
        });
    }

    pub(super) fn finish(&mut self, summary: &ResponseSummary<'_>) {
        self.writer.finish(&mut self.body, summary);
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the bytes of keys, values and headers.
    pub(super) fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Returns the bytes of the whole response so far.
    pub(super) fn len(&self) -> u64 {
        (self.kept_bytes + self.body.len()) as u64
    }

    /// Returns the chunks of the response body.
    pub(super) fn into_chunks(mut self, pool: &ChunkPool) -> Vec<Bytes> {
        self.keep_body(pool);
        self.kept_chunks
    }

    /// Sets the share of the response budget after records were added, and restarts the idle gap.
    pub(super) fn set_held_bytes(&mut self, held_bytes: HeldBytes) {
        self.last_record_at = Instant::now();
        self.held_bytes = Some(held_bytes);
    }

    /// Returns the time since the last record was added.
    pub(super) fn idle_time(&self) -> Duration {
        self.last_record_at.elapsed()
    }
}

/// The unused buffers of all sessions of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct ChunkPool(Arc<ChunkPoolInner>);

struct ChunkPoolInner {
    unused: Mutex<UnusedBuffers>,
    max_idle_time: Duration,
    blocking: BlockingPool,
}

#[derive(Default)]
struct UnusedBuffers {
    buffers: Vec<Vec<u8>>,
    /// When the last buffer was returned. While this is set, a release is scheduled.
    last_returned: Option<Instant>,
}

/// A buffer that returns to its pool when it is dropped.
struct PooledBuffer {
    buffer: Vec<u8>,
    pool: ChunkPool,
}

impl ChunkPool {
    /// Creates an empty pool of buffers for response bodies. Its unused buffers are freed on a
    /// thread of `blocking`.
    pub(crate) fn new(blocking: BlockingPool) -> Self {
        Self::with_idle_time(blocking, MAX_IDLE_TIME)
    }

    /// Creates an empty pool that keeps unused response buffers for `max_idle_time`.
    fn with_idle_time(blocking: BlockingPool, max_idle_time: Duration) -> Self {
        Self(Arc::new(ChunkPoolInner {
            unused: Mutex::default(),
            max_idle_time,
            blocking,
        }))
    }

    /// Returns an empty buffer for [`BUFFER_BYTES`] of a response body.
    pub(super) fn take(&self) -> Vec<u8> {
        let unused = self.0.unused.lock().buffers.pop();
        unused.unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES))
    }

    /// Converts a buffer from [`take`](Self::take) to a chunk of a response body. The buffer
    /// returns to the pool when the chunk and all its parts are dropped, unless a large record has
    /// made it grow.
    fn freeze(&self, buffer: Vec<u8>) -> Bytes {
        if buffer.capacity() > BUFFER_BYTES {
            return buffer.into();
        }
        let pool = self.clone();
        Bytes::from_owner(PooledBuffer { buffer, pool })
    }

    fn put_back(&self, mut buffer: Vec<u8>) {
        let mut unused = self.0.unused.lock();
        if unused.buffers.len() == MAX_UNUSED_BUFFERS {
            return;
        }
        buffer.clear();
        unused.buffers.push(buffer);
        if unused.last_returned.replace(Instant::now()).is_none() {
            drop(unused);
            self.release_later(self.0.max_idle_time);
        }
    }

    fn release_later(&self, wait: Duration) {
        let pool = Arc::downgrade(&self.0);
        self.0.blocking.run_later(wait, move || {
            if let Some(pool) = pool.upgrade() {
                Self(pool).release_if_idle();
            }
        });
    }

    /// Frees all unused buffers, or schedules that again if one was returned recently.
    fn release_if_idle(&self) {
        let mut unused = self.0.unused.lock();
        let idle_time = unused
            .last_returned
            .map_or(Duration::MAX, |at| at.elapsed());
        let wait = self.0.max_idle_time.saturating_sub(idle_time);
        if !wait.is_zero() {
            return self.release_later(wait);
        }
        let released = mem::take(&mut *unused);
        // Other threads do not wait while the memory is freed.
        drop(unused);
        drop(released);
        trim_memory_soon(&self.0.blocking);
    }

    /// Returns the number of buffers that wait for the next response.
    #[cfg(test)]
    fn unused_count(&self) -> usize {
        self.0.unused.lock().buffers.len()
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        self.pool.put_back(mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use sluice_formats::KnownSchemas;
    use sluice_types::{Format, Offset, RecordHeaders};
    use tokio::time::{interval, timeout};

    use super::*;
    use crate::session::tests::TestWriter;

    fn pool() -> ChunkPool {
        ChunkPool::with_idle_time(BlockingPool::new().unwrap(), Duration::from_secs(3600))
    }

    fn build_with_values(values: &[String], pool: &ChunkPool) -> ResponseBuilder {
        let poll = PollRequest {
            wait: Duration::ZERO,
            max_records: 1.try_into().unwrap(),
            max_bytes: 1.try_into().unwrap(),
            writer: Arc::new(TestWriter),
            cursor: None,
            trace: TraceSpan::default(),
            shared: None,
            principal: None,
            schema_rights: sluice_formats::SchemaRights::ALL,
        };
        let payloads = PayloadWriter {
            format: MessageFormat::new(None, Some(Format::String)),
            schemas: &KnownSchemas::default(),
        };
        let mut response = ResponseBuilder::new(&poll);
        for (offset, value) in (0..).zip(values) {
            let record = RecordRef {
                topic: "orders",
                partition: 0,
                offset: Offset::new(offset).unwrap(),
                timestamp: 0,
                key: None,
                value: Some(value.as_bytes()),
                headers: RecordHeaders::empty(),
            };
            let index = response.count;
            TestWriter.write_record(response.body_for(&record, pool), index, &record, payloads);
            response.add(&record);
        }
        response
    }

    #[test]
    fn a_response_in_reused_buffers_has_only_its_own_records() {
        let pool = pool();
        for letter in ["a", "b"] {
            let sizes = [1, 1000, 100_000, KEPT_CHUNK_SIZE, 3 * BUFFER_BYTES];
            let sizes = sizes.into_iter().flat_map(|size| [size; 3]);
            let values: Vec<String> = sizes
                .chain([10_000; 99])
                .map(|size| letter.repeat(size))
                .collect();
            let mut response = build_with_values(&values, &pool);
            response.body.extend_from_slice(b"]}");
            let body = response.into_chunks(&pool).concat();
            let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
            let records = body["records"].as_array().unwrap().iter();
            let written = records.map(|record| record["value"].as_str().unwrap());
            assert!(written.eq(values.iter().map(String::as_str)));
        }
    }

    #[test]
    fn all_buffers_but_the_first_return_to_the_pool_and_are_used_again() {
        for size in [1000, 65_536, 100_000, 200_000] {
            let pool = pool();
            let values = vec!["x".repeat(size); 2_000_000 / size];
            for _ in 0..2 {
                let chunks = build_with_values(&values, &pool).into_chunks(&pool);
                assert_eq!(pool.unused_count(), 0);
                let count = chunks.len();
                drop(chunks);
                assert!(count >= 8, "{count} chunks for records of {size} bytes");
                assert_eq!(pool.unused_count(), count - 1);
            }
        }
    }

    #[test]
    fn a_buffer_is_reused_empty_and_only_after_all_parts_of_its_chunk_are_dropped() {
        let pool = pool();
        let mut buffer = pool.take();
        buffer.extend_from_slice(b"records");
        let mut chunk = pool.freeze(buffer);
        let part = chunk.split_to(3);
        drop(chunk);
        assert_eq!(pool.unused_count(), 0);
        assert_eq!(part, "rec");
        drop(part);
        assert_eq!(pool.unused_count(), 1);
        assert!(pool.take().is_empty());
        assert_eq!(pool.unused_count(), 0);
    }

    #[test]
    fn the_pool_keeps_a_limited_amount_of_memory_while_it_is_used() {
        let pool = pool();
        drop(pool.freeze(Vec::with_capacity(BUFFER_BYTES + 1)));
        assert_eq!(pool.unused_count(), 0);
        let chunks: Vec<Bytes> = (0..100).map(|_| pool.freeze(pool.take())).collect();
        drop(chunks);
        pool.release_if_idle();
        assert_eq!(pool.unused_count(), MAX_UNUSED_BUFFERS);
    }

    #[tokio::test]
    async fn the_buffers_are_freed_each_time_the_pool_is_idle() {
        let pool =
            ChunkPool::with_idle_time(BlockingPool::new().unwrap(), Duration::from_millis(20));
        let mut checks = interval(Duration::from_millis(5));
        for _ in 0..2 {
            // The second return postpones the release.
            for _ in 0..2 {
                checks.tick().await;
                drop(pool.freeze(pool.take()));
            }
            let emptied = async {
                while pool.unused_count() > 0 {
                    checks.tick().await;
                }
            };
            timeout(Duration::from_secs(60), emptied).await.unwrap();
        }
    }
}
