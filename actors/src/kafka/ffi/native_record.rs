//! Gives access to a record in librdkafka's memory, without copying it.

use std::ffi::CStr;
use std::marker::PhantomData;
use std::ptr;

use rdkafka::bindings as sys;

use super::conversion::{borrow_bytes, error_code};

/// Gives access to a Kafka record in librdkafka's memory.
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

    /// Returns the partition of the record.
    pub(crate) fn partition(&self) -> i32 {
        self.native().partition
    }

    /// Returns the offset of the record.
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

    /// Calls `each` with the name and the value of every header, in order. Names are bytes, as in
    /// Kafka.
    pub(crate) fn for_each_header(&self, mut each: impl FnMut(&[u8], Option<&[u8]>)) {
        let mut headers = ptr::null_mut();
        // SAFETY: the message outlives this call, and so do the headers, names and values that
        // librdkafka returns. Names are NUL-terminated. Values have the given size or are null.
        unsafe {
            let found = sys::rd_kafka_message_headers(self.native, &mut headers);
            if error_code(found).is_some() {
                return;
            }
            for index in 0.. {
                let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
                let got =
                    sys::rd_kafka_header_get_all(headers, index, &mut name, &mut value, &mut size);
                if error_code(got).is_some() {
                    return;
                }
                each(CStr::from_ptr(name).to_bytes(), borrow_bytes(value, size));
            }
        }
    }
}

impl Drop for NativeRecord<'_> {
    fn drop(&mut self) {
        // SAFETY: the event belongs to `self` and is destroyed once. Nothing borrowed from it
        // outlives `self`.
        unsafe { sys::rd_kafka_event_destroy(self.event) }
    }
}
