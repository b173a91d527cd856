//! Copies texts, bytes, arrays, error codes and partition lists of librdkafka to Rust types.

use std::ffi::{CStr, c_char, c_void};

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{TopicPartitionList, bindings as sys};
use sluice_types::{Partition, TopicPartition};

use crate::client::RawTopicPartition;

/// Returns the error of a librdkafka call, or `None` if it succeeded.
pub(super) fn error_code(error: RDKafkaRespErr) -> Option<RDKafkaErrorCode> {
    (error != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| error.into())
}

/// Borrows the bytes of a librdkafka buffer at `start`, or returns `None` if the pointer is null.
///
/// # Safety
/// `start` is null, or valid for `size` bytes during `'a`.
pub(super) unsafe fn borrow_bytes<'a>(start: *const c_void, size: usize) -> Option<&'a [u8]> {
    // SAFETY: as promised by the caller.
    (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), size) })
}

/// Borrows an array of librdkafka. It is empty if the pointer is null or the count is negative.
///
/// # Safety
/// `start` is null, or has `count` items that are valid during `'a`.
pub(super) unsafe fn borrow_array<'a, T>(start: *const T, count: impl TryInto<usize>) -> &'a [T] {
    match count.try_into() {
        // SAFETY: as promised by the caller.
        Ok(count) if count > 0 && !start.is_null() => unsafe {
            std::slice::from_raw_parts(start, count)
        },
        _ => &[],
    }
}

/// Copies a C string of librdkafka. Bytes that are not UTF-8 are replaced.
///
/// # Safety
/// `start` is null or a NUL-terminated text.
pub(super) unsafe fn copy_text(start: *const c_char) -> String {
    if start.is_null() {
        return String::new();
    }
    // SAFETY: as promised by the caller.
    let text = unsafe { CStr::from_ptr(start) };
    text.to_string_lossy().into_owned()
}

/// Copies a list of partitions that librdkafka has filled. rdkafka's own functions panic if another
/// client has stored metadata that is not UTF-8.
pub(crate) fn read_list(list: &TopicPartitionList) -> Vec<RawTopicPartition> {
    // SAFETY: the list is valid and lives through the call.
    unsafe { copy_list(list.ptr()) }
}

/// Copies a librdkafka list of partitions.
///
/// # Safety
/// `list` is null or a valid list.
pub(super) unsafe fn copy_list(
    list: *const sys::rd_kafka_topic_partition_list_t,
) -> Vec<RawTopicPartition> {
    if list.is_null() {
        return Vec::new();
    }
    // SAFETY: a valid list has `cnt` elements with NUL-terminated topics, and metadata of the given
    // size.
    unsafe {
        let elements = borrow_array((*list).elems, (*list).cnt);
        let copies = elements.iter().filter_map(|it| copy_partition(it));
        copies.collect()
    }
}

/// Copies a partition of librdkafka. Returns `None` if its topic or its number is not valid.
///
/// # Safety
/// `element` has a NUL-terminated topic, and metadata of the given size.
pub(super) unsafe fn copy_partition(
    element: &sys::rd_kafka_topic_partition_t,
) -> Option<RawTopicPartition> {
    // SAFETY: as promised by the caller.
    unsafe {
        let topic = copy_text(element.topic).parse().ok()?;
        let partition = Partition::new(element.partition).ok()?;
        let metadata = borrow_bytes(element.metadata, element.metadata_size);
        Some(RawTopicPartition {
            at: TopicPartition { topic, partition },
            offset: element.offset,
            metadata: String::from_utf8_lossy(metadata.unwrap_or_default()).into_owned(),
            error: error_code(element.err),
        })
    }
}
