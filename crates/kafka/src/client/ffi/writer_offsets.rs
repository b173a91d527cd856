//! Stores and reads the offsets of consumer groups that have no members. All functions *block*.

use std::ffi::CString;
use std::ptr;
use std::time::Duration;

use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, TopicPartitionList, bindings as sys};

use super::conversion::{copy_list, copy_text, error_code};
use crate::client::RawTopicPartition;

/// Returns a timeout for librdkafka, for which 0 can mean that there is none.
pub(super) fn millis(wait: Duration) -> i32 {
    i32::try_from(wait.as_millis()).unwrap_or(i32::MAX).max(1)
}

pub(super) fn c_string(name: &str) -> Result<CString, Code> {
    CString::new(name).map_err(|_| Code::InvalidArgument)
}

/// Adds offsets of a group to the producer's open transaction.
pub(crate) fn send_offsets<C: ClientContext>(
    producer: &Client<C>,
    group: &str,
    offsets: &TopicPartitionList,
    wait: Duration,
) -> Result<(), (Code, String)> {
    let group = c_string(group).map_err(|code| (code, String::new()))?;
    // SAFETY: client, name and list live through the calls, which copy what they keep. The metadata
    // and the error belong to this function, and are destroyed once.
    unsafe {
        let rk = producer.native_ptr();
        let wait = millis(wait);
        let metadata = sys::rd_kafka_consumer_group_metadata_new(group.as_ptr());
        let error = sys::rd_kafka_send_offsets_to_transaction(rk, offsets.ptr(), metadata, wait);
        sys::rd_kafka_consumer_group_metadata_destroy(metadata);
        if error.is_null() {
            return Ok(());
        }
        let code = sys::rd_kafka_error_code(error).into();
        let reason = copy_text(sys::rd_kafka_error_string(error));
        sys::rd_kafka_error_destroy(error);
        Err((code, reason))
    }
}

/// Returns the committed offsets of a group in these partitions. If they must be stable,
/// a partition with an open transaction has an error. Asks this `broker`, or else the coordinator.
pub(crate) fn group_offsets<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    partitions: &TopicPartitionList,
    must_be_stable: bool,
    broker: Option<i32>,
    wait: Duration,
) -> Result<Vec<RawTopicPartition>, Code> {
    let group = c_string(group)?;
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
    // SAFETY: the request copies the name and the list, is copied by the call, and is destroyed
    // once. Setting the options fails only for another operation. A successful event has a result
    // for the one group, with a list or null.
    unsafe {
        let mut asked =
            sys::rd_kafka_ListConsumerGroupOffsets_new(group.as_ptr(), partitions.ptr());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_AdminOptions_set_require_stable_offsets(options, must_be_stable.into());
            if let Some(broker) = broker {
                sys::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            }
            sys::rd_kafka_ListConsumerGroupOffsets(
                client.native_ptr(),
                &mut asked,
                1,
                options,
                queue,
            );
        };
        let result = admin_request(client, op, wait, send, |event| {
            let result = sys::rd_kafka_event_ListConsumerGroupOffsets_result(event);
            let groups = sys::rd_kafka_ListConsumerGroupOffsets_result_groups(result, &mut 0);
            partitions_of(*groups)
        });
        sys::rd_kafka_ListConsumerGroupOffsets_destroy(asked);
        result
    }
}

/// Commits offsets for a group without members. Returns the partitions, each with its error.
pub(crate) fn alter_group_offsets<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    offsets: &TopicPartitionList,
    wait: Duration,
) -> Result<Vec<RawTopicPartition>, Code> {
    let group = c_string(group)?;
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ALTERCONSUMERGROUPOFFSETS;
    // SAFETY: the request copies the name and the list, is copied by the call, and is destroyed
    // once. A successful event has a result for the one group.
    unsafe {
        let mut asked = sys::rd_kafka_AlterConsumerGroupOffsets_new(group.as_ptr(), offsets.ptr());
        let send = |options: *mut _, queue| {
            let client = client.native_ptr();
            sys::rd_kafka_AlterConsumerGroupOffsets(client, &mut asked, 1, options, queue);
        };
        let result = admin_request(client, op, wait, send, |event| {
            let result = sys::rd_kafka_event_AlterConsumerGroupOffsets_result(event);
            let groups = sys::rd_kafka_AlterConsumerGroupOffsets_result_groups(result, &mut 0);
            partitions_of(*groups)
        });
        sys::rd_kafka_AlterConsumerGroupOffsets_destroy(asked);
        result
    }
}

/// # Safety
/// `group` is valid. Its error and its list can be null.
unsafe fn partitions_of(
    group: *const sys::rd_kafka_group_result_t,
) -> Result<Vec<RawTopicPartition>, Code> {
    // SAFETY: as promised by the caller.
    unsafe {
        let error = sys::rd_kafka_group_result_error(group);
        error_code(sys::rd_kafka_error_code(error)).map_or(Ok(()), Err)?;
        Ok(copy_list(sys::rd_kafka_group_result_partitions(group)))
    }
}

/// Sends a request of the admin API, and passes its event to `read` if it has succeeded.
///
/// # Safety
/// `send` starts exactly one request for `op`, with these options and this queue. `read` keeps no
/// reference to the event.
pub(super) unsafe fn admin_request<C: ClientContext, T>(
    client: &Client<C>,
    op: sys::rd_kafka_admin_op_t,
    wait: Duration,
    send: impl FnOnce(*mut sys::rd_kafka_AdminOptions_t, *mut sys::rd_kafka_queue_t),
    read: impl FnOnce(*mut sys::rd_kafka_event_t) -> Result<T, Code>,
) -> Result<T, Code> {
    // SAFETY: the client lives through the calls. Options, queue and event belong to this function,
    // and are destroyed once.
    unsafe {
        let options = sys::rd_kafka_AdminOptions_new(client.native_ptr(), op);
        sys::rd_kafka_AdminOptions_set_request_timeout(options, millis(wait), ptr::null_mut(), 0);
        let queue = sys::rd_kafka_queue_new(client.native_ptr());
        send(options, queue);
        // The request has its own timeout.
        let event = sys::rd_kafka_queue_poll(queue, -1);
        let result = error_code(sys::rd_kafka_event_error(event)).map_or_else(|| read(event), Err);
        sys::rd_kafka_event_destroy(event);
        sys::rd_kafka_queue_destroy(queue);
        sys::rd_kafka_AdminOptions_destroy(options);
        result
    }
}
