//! Withdraws records from a producer's queue. See `crates/librdkafka/send_queue.c`.

use std::ffi::{c_int, c_void};
use std::time::Duration;

use rdkafka::bindings as sys;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{Producer, ProducerContext, ThreadedProducer};

/// The error in the delivery report of a withdrawn record.
pub(crate) const WITHDRAWN: RDKafkaErrorCode = RDKafkaErrorCode::Interrupted;

unsafe extern "C" {
    fn sluice_withdraw(
        client: *mut sys::rd_kafka_t,
        is_withdrawn: unsafe extern "C" fn(*mut c_void, i64) -> c_int,
    );
}

/// The value that accompanies a record until its delivery report.
pub(crate) trait Withdrawable: Send + Sync {
    /// Returns whether to withdraw the record, whose partition has been unavailable for this long.
    /// It runs under librdkafka's locks, so it must neither block nor call the producer.
    fn is_withdrawn(&self, unavailable_for: Duration) -> bool;
}

/// Withdraws the records that ask for it, unless a broker may have stored them. The producer must be
/// idempotent, and not transactional. The time grows with the number of waiting records.
pub(crate) fn withdraw<T, C>(producer: &ThreadedProducer<C>)
where
    T: Withdrawable,
    C: ProducerContext<DeliveryOpaque = Box<T>> + 'static,
{
    // SAFETY: the client lives through the call, and each of its records has a `Box<T>`.
    unsafe { sluice_withdraw(producer.client().native_ptr(), is_withdrawn::<T>) }
}

unsafe extern "C" fn is_withdrawn<T: Withdrawable>(
    opaque: *mut c_void,
    unavailable_micros: i64,
) -> c_int {
    // SAFETY: only the delivery report frees the box, and the record is still in a locked queue.
    let record = unsafe { &*opaque.cast::<T>() };
    let unavailable_for = Duration::from_micros(unavailable_micros.unsigned_abs());
    record.is_withdrawn(unavailable_for).into()
}
