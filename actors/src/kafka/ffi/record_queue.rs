//! Takes records and events from the queue of a consumer.

use std::ptr;
use std::sync::Arc;

use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::types::RDKafkaRespErr;

use super::conversion::{copy_text, error_code};
use super::native_record::NativeRecord;
use super::partition_list::copy_list;
use crate::kafka::events::QueueEvent;

/// Returns the records and events of a consumer from its librdkafka queue, in order.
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
    /// Returns the queue of a consumer, which must have a group id.
    pub(crate) fn new(consumer: Arc<BaseConsumer<C>>) -> Option<Self> {
        // SAFETY: the client outlives the queue because `self` holds the consumer. The reference to
        // the queue belongs to `self` and is released once, in `drop`.
        let queue = unsafe { sys::rd_kafka_queue_get_consumer(consumer.client().native_ptr()) };
        (!queue.is_null()).then(|| Self {
            queue,
            _consumer: consumer,
        })
    }

    /// Takes the first record or event from the consumer's queue, if there is one. Does not wait.
    pub(crate) fn poll(&self) -> Option<QueueEvent<'_>> {
        // SAFETY: the queue belongs to `self`. The event is destroyed once: by the record that owns
        // it, or else here, after everything was copied out of it. Texts are NUL-terminated.
        unsafe {
            let event = sys::rd_kafka_queue_poll(self.queue, 0);
            if event.is_null() {
                return None;
            }
            let error = sys::rd_kafka_event_error(event);
            let polled = match sys::rd_kafka_event_type(event) {
                sys::RD_KAFKA_EVENT_FETCH => {
                    let native = sys::rd_kafka_event_message_next(event);
                    match native.as_ref().map(|message| message.err) {
                        None => QueueEvent::Other,
                        Some(error) if error_code(error).is_some() => {
                            failed_event(error, String::new())
                        }
                        Some(_) => {
                            return Some(QueueEvent::Record(NativeRecord::new(event, native)));
                        }
                    }
                }
                sys::RD_KAFKA_EVENT_ERROR => {
                    failed_event(error, copy_text(sys::rd_kafka_event_error_string(event)))
                }
                sys::RD_KAFKA_EVENT_REBALANCE => QueueEvent::Rebalance {
                    what: error,
                    partitions: copy_list(sys::rd_kafka_event_topic_partition_list(event)),
                },
                sys::RD_KAFKA_EVENT_LOG => {
                    let (mut facility, mut line, mut level) = (ptr::null(), ptr::null(), 0);
                    sys::rd_kafka_event_log(event, &mut facility, &mut line, &mut level);
                    QueueEvent::Log {
                        level,
                        facility: copy_text(facility),
                        line: copy_text(line),
                    }
                }
                _ => QueueEvent::Other,
            };
            sys::rd_kafka_event_destroy(event);
            Some(polled)
        }
    }
}

fn failed_event(error: RDKafkaRespErr, reason: String) -> QueueEvent<'static> {
    match error_code(error) {
        Some(error) => QueueEvent::Failed { error, reason },
        None => QueueEvent::Other,
    }
}

impl<C: ConsumerContext> Drop for RecordQueue<C> {
    fn drop(&mut self) {
        // SAFETY: the reference belongs to `self` and is released once.
        unsafe { sys::rd_kafka_queue_destroy(self.queue) }
    }
}
