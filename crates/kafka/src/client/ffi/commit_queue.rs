//! Sends offset commits whose results come on their own librdkafka queue.

use std::ffi::c_void;
use std::ptr;
use std::sync::Arc;

use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::{TopicPartitionList, bindings as sys};

use super::conversion::{copy_list, error_code};
use crate::client::CommitEvent;

type WakeFn = dyn Fn() + Send + Sync;

/// A separate queue for the commits of one consumer and their results.
pub(crate) struct CommitQueue<C: ConsumerContext> {
    queue: *mut sys::rd_kafka_queue_t,
    // librdkafka holds a pointer to the inner box until the callback is disabled in `drop`.
    _wake: Box<Box<WakeFn>>,
    consumer: Arc<BaseConsumer<C>>,
}

// SAFETY: librdkafka's queues may be used from any thread; `wake` is Send + Sync.
unsafe impl<C: ConsumerContext> Send for CommitQueue<C> {}
// SAFETY: as above; every method only calls thread-safe functions of librdkafka.
unsafe impl<C: ConsumerContext> Sync for CommitQueue<C> {}

unsafe extern "C" fn call_wake(_: *mut sys::rd_kafka_t, opaque: *mut c_void) {
    let wake = opaque.cast::<Box<WakeFn>>();
    // SAFETY: `opaque` is the inner box of a `CommitQueue`, which disables this callback before
    // it frees the box.
    unsafe { (*wake)() }
}

impl<C: ConsumerContext> CommitQueue<C> {
    /// Creates the queue for the results of a consumer's commits. librdkafka's threads call `wake`
    /// when the queue is no longer empty. `wake` must neither block nor panic.
    pub(crate) fn new(consumer: Arc<BaseConsumer<C>>, wake: Box<WakeFn>) -> Self {
        let wake = Box::new(wake);
        // SAFETY: the client outlives the queue because `self` holds the consumer; the opaque
        // pointer stays valid because `self` holds the box and `drop` disables the callback.
        let queue = unsafe {
            let queue = sys::rd_kafka_queue_new(consumer.client().native_ptr());
            let opaque = (&raw const *wake).cast_mut().cast();
            sys::rd_kafka_queue_cb_event_enable(queue, Some(call_wake), opaque);
            queue
        };
        Self {
            queue,
            _wake: wake,
            consumer,
        }
    }

    /// Sends an offset commit. [`next`](Self::next) returns its result with the same number.
    ///
    /// # Errors
    /// The commit was not sent.
    pub(crate) fn commit(
        &self,
        offsets: &TopicPartitionList,
        number: u64,
    ) -> Result<(), RDKafkaErrorCode> {
        // SAFETY: client, list and queue live through the call. librdkafka copies the list. The
        // opaque pointer only stores a number, and nothing dereferences it.
        let sent = unsafe {
            sys::rd_kafka_commit_queue(
                self.consumer.client().native_ptr(),
                offsets.ptr(),
                self.queue,
                None,
                ptr::without_provenance_mut(number as usize),
            )
        };
        error_code(sent).map_or(Ok(()), Err)
    }

    /// Takes the next result of a commit, if there is one.
    pub(crate) fn next(&self) -> Option<CommitEvent> {
        loop {
            // SAFETY: the queue belongs to `self`. The event is destroyed once, after everything
            // was copied out of it.
            unsafe {
                let event = sys::rd_kafka_queue_poll(self.queue, 0);
                if event.is_null() {
                    return None;
                }
                let is_commit =
                    sys::rd_kafka_event_type(event) == sys::RD_KAFKA_EVENT_OFFSET_COMMIT;
                let outcome = is_commit.then(|| CommitEvent {
                    number: sys::rd_kafka_event_opaque(event).addr() as u64,
                    error: error_code(sys::rd_kafka_event_error(event)),
                    partitions: copy_list(sys::rd_kafka_event_topic_partition_list(event)),
                });
                sys::rd_kafka_event_destroy(event);
                if outcome.is_some() {
                    return outcome;
                }
            }
        }
    }
}

impl<C: ConsumerContext> Drop for CommitQueue<C> {
    fn drop(&mut self) {
        // SAFETY: the queue belongs to `self` and is destroyed once. No callback runs after the
        // first call, which takes the queue's lock.
        unsafe {
            sys::rd_kafka_queue_cb_event_enable(self.queue, None, ptr::null_mut());
            sys::rd_kafka_queue_destroy(self.queue);
        }
    }
}
