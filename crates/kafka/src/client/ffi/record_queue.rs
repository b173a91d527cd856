//! Takes records and events from the queue of a consumer. The records stay in librdkafka's memory.

use std::ffi::{CStr, c_int, c_void};
use std::marker::PhantomData;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::types::RDKafkaRespErr;
use sluice_types::{Offset, RecordHeaders, RecordRef};

use super::conversion::{borrow_bytes, copy_list, copy_partition, copy_text, error_code};
use crate::client::context::QueueEvent;
use crate::client::forward_log;

static CONSUMER_COUNT: AtomicU64 = AtomicU64::new(0);

/// The queue of librdkafka with the records and events of a consumer. Its partitions take turns,
/// see `crates/librdkafka/fair_fetch.c`.
///
/// Unlike [`BaseConsumer::poll`], it returns every event. So only [`poll`](Self::poll) may take
/// events from the queue until the consumer is closed.
pub(crate) struct RecordQueue<C: ConsumerContext> {
    queue: *mut sys::rd_kafka_queue_t,
    _consumer: Arc<BaseConsumer<C>>,
}

// SAFETY: librdkafka's queues may be used from any thread.
unsafe impl<C: ConsumerContext> Send for RecordQueue<C> {}
// SAFETY: as above; every method only calls thread-safe functions of librdkafka.
unsafe impl<C: ConsumerContext> Sync for RecordQueue<C> {}

impl<C: ConsumerContext> RecordQueue<C> {
    /// Returns the queue of a consumer, which must have a group id, and no partitions and no other
    /// `RecordQueue` yet.
    pub(crate) fn new(consumer: Arc<BaseConsumer<C>>) -> Option<Self> {
        // SAFETY: the client outlives the queue because `self` holds the consumer. The reference to
        // the queue belongs to `self` and is released once, in `drop`.
        let queue = unsafe { sys::rd_kafka_queue_get_consumer(consumer.client().native_ptr()) };
        (!queue.is_null()).then(|| {
            // SAFETY: the queue is valid, and `drop` closes it.
            unsafe { sluice_open(queue) };
            CONSUMER_COUNT.fetch_add(1, Ordering::Relaxed);
            Self {
                queue,
                _consumer: consumer,
            }
        })
    }

    /// Sets how many records of a partition come in a row. At first, that is one.
    pub(crate) fn set_quantum(&self, records: usize) {
        // SAFETY: the queue belongs to `self`, and is open.
        unsafe { sluice_set_quantum(self.queue, records.try_into().unwrap_or(c_int::MAX)) }
    }

    /// Returns whether this consumer waits for memory before it can read the next batch.
    pub(crate) fn awaits_memory(&self) -> bool {
        // SAFETY: the queue belongs to `self`, and is open.
        unsafe { sluice_awaits_memory(self.queue) != 0 }
    }

    /// Takes the next record or event from the consumer's queue, if one comes within `wait`.
    pub(crate) fn poll(&self, wait: Duration) -> Option<QueueEvent<'_>> {
        let millis = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        // SAFETY: the queue belongs to `self`. The event is destroyed once: by the record that owns
        // it, or else here, after everything was copied out of it. Texts are NUL-terminated.
        unsafe {
            let event = sluice_poll(self.queue, millis);
            if event.is_null() {
                return None;
            }
            let error = sys::rd_kafka_event_error(event);
            let polled = match sys::rd_kafka_event_type(event) {
                sys::RD_KAFKA_EVENT_FETCH => {
                    let native = sys::rd_kafka_event_message_next(event);
                    match native.as_ref().map(|message| message.err) {
                        None => QueueEvent::Other,
                        Some(error) if error_code(error).is_some() => failed_event(event, error),
                        Some(_) => {
                            return Some(QueueEvent::Record(NativeRecord::new(event, native)));
                        }
                    }
                }
                sys::RD_KAFKA_EVENT_ERROR => failed_event(event, error),
                sys::RD_KAFKA_EVENT_REBALANCE => QueueEvent::Rebalance {
                    what: error,
                    partitions: copy_list(sys::rd_kafka_event_topic_partition_list(event)),
                },
                sys::RD_KAFKA_EVENT_LOG => {
                    let mut facility = ptr::null();
                    let mut line = ptr::null();
                    let mut level = 0;
                    sys::rd_kafka_event_log(event, &mut facility, &mut line, &mut level);
                    forward_log(level, copy_text(facility).trim(), copy_text(line).trim());
                    QueueEvent::Other
                }
                _ => QueueEvent::Other,
            };
            sys::rd_kafka_event_destroy(event);
            Some(polled)
        }
    }
}

/// Copies an error out of its event.
///
/// # Safety
/// `event` is valid.
unsafe fn failed_event(
    event: *mut sys::rd_kafka_event_t,
    error: RDKafkaRespErr,
) -> QueueEvent<'static> {
    let Some(error) = error_code(error) else {
        return QueueEvent::Other;
    };
    // SAFETY: the text is NUL-terminated. The partition is null, or a valid copy that belongs to
    // this function and is destroyed once.
    unsafe {
        let reason = copy_text(sys::rd_kafka_event_error_string(event));
        let native = sys::rd_kafka_event_topic_partition(event);
        let partition = native.as_ref().and_then(|native| copy_partition(native));
        if !native.is_null() {
            sys::rd_kafka_topic_partition_destroy(native);
        }
        QueueEvent::Failed {
            error,
            reason,
            partition,
        }
    }
}

impl<C: ConsumerContext> Drop for RecordQueue<C> {
    fn drop(&mut self) {
        CONSUMER_COUNT.fetch_sub(1, Ordering::Relaxed);
        // SAFETY: the reference belongs to `self` and is released once.
        unsafe {
            sluice_close(self.queue);
            sys::rd_kafka_queue_destroy(self.queue);
        }
    }
}

/// Limits the memory of all consumers of this process, with their records. One batch of more than
/// 1 MiB can exceed it.
pub fn limit_consumer_memory(bytes: usize) {
    // SAFETY: any thread may call it at any time.
    unsafe { sluice_limit_memory(bytes.try_into().unwrap_or(i64::MAX)) }
}

/// Returns how much of the [limit](limit_consumer_memory) a consumer takes without a backlog.
pub fn consumer_bytes() -> u64 {
    SLUICE_CONSUMER_BYTES.cast_unsigned()
}

pub fn consumer_count() -> u64 {
    CONSUMER_COUNT.load(Ordering::Relaxed)
}

/// Returns whether the memory for records that are not large is almost used up.
pub(crate) fn is_memory_short() -> bool {
    // SAFETY: any thread may call it at any time.
    unsafe { sluice_is_memory_short() != 0 }
}

/// The part of the shared memory that a consumer's copies of records take, until this is dropped.
#[derive(Default)]
pub(crate) struct CopiedMemory(i64);

impl CopiedMemory {
    /// A few small copies are part of [`consumer_bytes`]. A session stops copying at 1 MiB, so more
    /// than twice as much is a large record, which has its [`LargeMemory`].
    pub(crate) fn set(&mut self, bytes: u64) {
        let bytes = (bytes.cast_signed() - SLUICE_SMALL_BYTES).clamp(0, 2 * SLUICE_LARGE_BATCH);
        let change = bytes - std::mem::replace(&mut self.0, bytes);
        if change != 0 {
            // SAFETY: any thread may call it at any time.
            unsafe { sluice_count_memory(change) }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

impl Drop for CopiedMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Returns whether a batch of more than 1 MiB waits for memory.
pub(crate) fn is_memory_wanted() -> bool {
    // SAFETY: any thread may call it at any time.
    unsafe { sluice_is_memory_wanted() != 0 }
}

/// A guard that counts the copy of a large record like a large batch, until it is dropped.
pub(crate) struct LargeMemory(i64);

impl LargeMemory {
    /// Returns `None` for a record of up to 1 MiB.
    pub(crate) fn count(bytes: u64) -> Option<Self> {
        let bytes = i64::try_from(bytes)
            .ok()
            .filter(|bytes| *bytes > SLUICE_LARGE_BATCH)?;
        // SAFETY: any thread may call it at any time.
        unsafe { sluice_count_large(bytes) };
        Some(Self(bytes))
    }
}

impl Drop for LargeMemory {
    fn drop(&mut self) {
        // SAFETY: any thread may call it at any time.
        unsafe { sluice_count_large(-self.0) }
    }
}

unsafe extern "C" {
    // Defined in `crates/librdkafka/fair_fetch.c`.
    safe static SLUICE_LARGE_BATCH: i64;
    safe static SLUICE_SMALL_BYTES: i64;
    safe static SLUICE_CONSUMER_BYTES: i64;
    fn sluice_count_memory(bytes: i64);
    fn sluice_count_large(bytes: i64);
    fn sluice_is_memory_short() -> c_int;
    fn sluice_is_memory_wanted() -> c_int;
    fn sluice_awaits_memory(queue: *mut sys::rd_kafka_queue_t) -> c_int;
    fn sluice_limit_memory(bytes: i64);
    fn sluice_open(queue: *mut sys::rd_kafka_queue_t);
    fn sluice_close(queue: *mut sys::rd_kafka_queue_t);
    fn sluice_set_quantum(queue: *mut sys::rd_kafka_queue_t, records: c_int);
    fn sluice_poll(
        queue: *mut sys::rd_kafka_queue_t,
        timeout_ms: c_int,
    ) -> *mut sys::rd_kafka_event_t;

    /// Added by `21-encoded-headers.patch`.
    fn sluice_encoded_headers(
        message: *const sys::rd_kafka_message_t,
        size: *mut usize,
    ) -> *const c_void;
}

/// Access to a Kafka record in librdkafka's memory.
pub(crate) struct NativeRecord<'q> {
    event: *mut sys::rd_kafka_event_t,
    native: *const sys::rd_kafka_message_t,
    _queue: PhantomData<&'q ()>,
}

impl NativeRecord<'_> {
    /// Creates the record that an event contains.
    ///
    /// # Safety
    /// `native` is the message of `event`. The event belongs to the record, which destroys it. The
    /// queue from which it was taken outlives the record.
    pub(super) unsafe fn new(
        event: *mut sys::rd_kafka_event_t,
        native: *const sys::rd_kafka_message_t,
    ) -> Self {
        Self {
            event,
            native,
            _queue: PhantomData,
        }
    }

    fn native(&self) -> &sys::rd_kafka_message_t {
        // SAFETY: the message belongs to the event, which lives as long as `self`. Nothing changes
        // it.
        unsafe { &*self.native }
    }

    /// Returns the name of the topic, or an empty text if it is not UTF-8.
    pub(crate) fn topic(&self) -> &str {
        // SAFETY: the message holds its topic, whose name is NUL-terminated.
        let name = unsafe { CStr::from_ptr(sys::rd_kafka_topic_name(self.native().rkt)) };
        name.to_str().unwrap_or_default()
    }

    pub(crate) fn partition(&self) -> i32 {
        self.native().partition
    }

    pub(crate) fn offset(&self) -> i64 {
        self.native().offset
    }

    /// Returns the record's timestamp in milliseconds since 1970-01-01 UTC, or -1 if Kafka has
    /// none.
    pub(crate) fn timestamp(&self) -> i64 {
        let mut kind = sys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message lives through the call, which writes `kind`.
        let time = unsafe { sys::rd_kafka_message_timestamp(self.native, &mut kind) };
        match kind {
            sys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => -1,
            _ => time,
        }
    }

    /// Returns the epoch of the leader that has appended the record (KIP-101), if Kafka has one.
    pub(crate) fn leader_epoch(&self) -> Option<i32> {
        // SAFETY: the message lives through the call.
        let epoch = unsafe { sys::rd_kafka_message_leader_epoch(self.native) };
        (epoch >= 0).then_some(epoch)
    }

    /// Returns the key of the record, or `None` if it is null.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        // SAFETY: as long as the event lives, the key has the given size or is null.
        unsafe { borrow_bytes(self.native().key, self.native().key_len) }
    }

    /// Returns the value of the record, or `None` if it is null.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        // SAFETY: as long as the event lives, the value has the given size or is null.
        unsafe { borrow_bytes(self.native().payload, self.native().len) }
    }

    /// Borrows the record together with a copy of its [`headers`](Self::headers). Returns `None` if
    /// its offset is not valid.
    pub(crate) fn with_headers<'a>(&'a self, headers: &'a RecordHeaders) -> Option<RecordRef<'a>> {
        Some(RecordRef {
            topic: self.topic(),
            partition: self.partition(),
            offset: Offset::new(self.offset()).ok()?,
            timestamp: self.timestamp(),
            key: self.key(),
            value: self.value(),
            headers,
        })
    }

    /// Returns the name and the value of every header, in order. Names are bytes, as in Kafka.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut size = 0;
        // SAFETY: the message was fetched. As long as the event lives, its headers have the given
        // size or are null.
        let encoded = unsafe {
            let start = sluice_encoded_headers(self.native, &mut size);
            borrow_bytes(start, size)
        };
        let mut rest = encoded.unwrap_or_default();
        let count = take_varint(&mut rest).unwrap_or(0);
        (0..count).map_while(move |_| Some((take_bytes(&mut rest)??, take_bytes(&mut rest)?)))
    }
}

/// Takes a number in the zigzag encoding of Kafka's records.
fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0;
    for shift in (0..35).step_by(7) {
        let byte = *rest.split_off_first()?;
        zigzag |= i64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) ^ -(zigzag & 1));
        }
    }
    None
}

/// Takes a length and that many bytes. A negative length stands for null.
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match usize::try_from(take_varint(rest)?) {
        Ok(length) => rest.split_off(..length).map(Some),
        Err(_) => Some(None),
    }
}

impl Drop for NativeRecord<'_> {
    fn drop(&mut self) {
        // SAFETY: the event belongs to `self` and is destroyed once. Nothing borrowed from it
        // outlives `self`.
        unsafe { sys::rd_kafka_event_destroy(self.event) }
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::consumer::DefaultConsumerContext;
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
    use rdkafka::{ClientConfig, Offset, TopicPartitionList};
    use tokio::time::Instant;

    use super::super::patch_tests::is_in_own_process;
    use super::*;

    /// They make one batch of 2 MB, and are more than a consumer reads of it at a time.
    const RECORDS: i64 = 10_000;
    /// They make one batch of a little less than 1 MiB.
    const ORDINARY_RECORDS: i64 = 4_900;
    const TIMEOUT: Duration = Duration::from_secs(60);

    fn write_batch(servers: &str, topic: &str, codec: &str, records: i64) {
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", servers)
            .set("compression.type", codec)
            .set("batch.size", "4000000")
            .set("message.max.bytes", "4000000")
            // The batch leaves when it is full: rdkafka's `flush` does not reliably end the linger.
            .set("linger.ms", "60000")
            .set("batch.num.messages", records.to_string())
            .create()
            .unwrap();
        for _ in 0..records {
            let record = BaseRecord::<(), _>::to(topic).payload(&[b'x'; 200]);
            producer.send(record.partition(0)).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    }

    fn open(servers: &str, topic: &str) -> RecordQueue<DefaultConsumerContext> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", servers)
            .set("group.id", "unused")
            .set("enable.auto.commit", "false")
            .set("fetch.wait.max.ms", "10")
            .set("fetch.queue.backoff.ms", "5")
            .create()
            .unwrap();
        let consumer = Arc::new(consumer);
        let queue = RecordQueue::new(Arc::clone(&consumer)).unwrap();
        let mut list = TopicPartitionList::new();
        (list.add_partition_offset(topic, 0, Offset::Offset(0))).unwrap();
        consumer.assign(&list).unwrap();
        queue
    }

    /// Polls until a record comes, or until `is_done`.
    fn poll_until(
        queue: &RecordQueue<DefaultConsumerContext>,
        is_done: impl Fn() -> bool,
    ) -> Option<NativeRecord<'_>> {
        let started = Instant::now();
        while !is_done() {
            match queue.poll(Duration::from_millis(10)) {
                Some(QueueEvent::Record(record)) => return Some(record),
                Some(QueueEvent::Failed { reason, .. }) => panic!("{reason}"),
                _ => assert!(started.elapsed() < TIMEOUT, "no record comes"),
            }
        }
        None
    }

    /// Expects exactly these offsets next.
    fn read(queue: &RecordQueue<DefaultConsumerContext>, offsets: std::ops::Range<i64>) {
        for expected in offsets {
            assert_eq!(poll_until(queue, || false).unwrap().offset(), expected);
        }
    }

    #[test]
    fn a_large_batch_waits_until_an_idle_consumer_has_given_its_own_up() {
        if !is_in_own_process("a_large_batch_waits_until_an_idle_consumer_has_given_its_own_up") {
            return;
        }
        let cluster = MockCluster::new(1).unwrap();
        let servers = cluster.bootstrap_servers();
        limit_consumer_memory(0);
        for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
            let ordinary = format!("ordinary-{codec}");
            for (topic, records) in [(codec, RECORDS), (&ordinary, ORDINARY_RECORDS)] {
                cluster.create_topic(topic, 1, 1).unwrap();
                write_batch(&servers, topic, codec, records);
            }
            let idle = open(&servers, codec);
            // A record keeps its batch in memory.
            let held = poll_until(&idle, || false);
            read(&open(&servers, &ordinary), 0..1);
            let active = open(&servers, codec);
            let early = poll_until(&active, || active.awaits_memory());
            assert!(early.is_none(), "{codec}");
            drop(held);
            read(&active, 0..1);
            std::thread::scope(|scope| {
                scope.spawn(|| read(&active, 1..RECORDS));
                read(&idle, 1..RECORDS);
            });
        }
    }
}
