//! Reads and changes the state of a running Kafka client.

use std::ffi::{CString, c_char, c_int};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::message::BorrowedMessage;
use rdkafka::{TopicPartitionList, bindings as sys};
use sluice_types::{Offset, Partition};

use super::conversion::{copy_text, error_code};
use crate::client::oauth::OauthToken;

unsafe extern "C" {
    /// Added by `20-api-versions.patch`.
    fn sluice_max_version(client: *mut sys::rd_kafka_t, api_key: u8) -> c_int;
    /// Defined in `crates/librdkafka/broker_list.c`.
    fn sluice_refresh_if_outdated(client: *mut sys::rd_kafka_t, ids: *const i32, count: usize);
}

/// Returns the highest version of a request that the broker has to which the client has connected
/// last, or -1. Only API keys below 32 are recorded.
pub(crate) fn max_version<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    api_key: u8,
) -> i32 {
    // SAFETY: the client lives through the call.
    unsafe { sluice_max_version(client.native_ptr(), api_key) }
}

/// Returns the ids of the brokers in the latest metadata that the client has received.
pub(crate) fn learned_brokers<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
) -> Vec<i32> {
    let mut count = 0;
    // SAFETY: the client lives through the calls. The array has `count` ids. It
    // belongs to this function and is freed once, after it was copied.
    unsafe {
        let native = sys::rd_kafka_brokers_learned_ids(client.native_ptr(), &mut count);
        let ids = (0..count).map(|index| *native.add(index)).collect();
        sys::rd_kafka_mem_free(client.native_ptr(), native.cast());
        ids
    }
}

/// If the client knows a broker that is not among these sorted ids, it requests metadata from one
/// that is, in the background.
pub(crate) fn refresh_if_outdated<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    brokers: &[i32],
) {
    // SAFETY: the client and the ids live through the call, which any thread may make.
    unsafe { sluice_refresh_if_outdated(client.native_ptr(), brokers.as_ptr(), brokers.len()) }
}

/// Sets the token with which a client logs in from now on (SASL mechanism `OAUTHBEARER`).
///
/// # Errors
/// Why librdkafka does not accept the token.
pub(in crate::client) fn set_oauth_token<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    token: &OauthToken,
) -> Result<(), String> {
    let c_string = |text: &str| CString::new(text).map_err(|error| error.to_string());
    let value = c_string(&token.value)?;
    let principal = c_string(&token.client_id)?;
    let mut extensions = Vec::new();
    for (name, value) in &token.extensions {
        extensions.extend([c_string(name)?, c_string(value)?]);
    }
    let mut extensions_list: Vec<*const c_char> =
        extensions.iter().map(|text| text.as_ptr()).collect();
    let mut reason: [c_char; 256] = [0; 256];
    // SAFETY: the client and the texts live through the call, which copies the texts. If it fails, it
    // writes a NUL-terminated text of at most the given size.
    unsafe {
        let result = sys::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            token.expiry_millis(),
            principal.as_ptr(),
            extensions_list.as_mut_ptr(),
            extensions_list.len(),
            reason.as_mut_ptr(),
            reason.len(),
        );
        match error_code(result) {
            None => Ok(()),
            Some(_) => Err(copy_text(reason.as_ptr())),
        }
    }
}

/// Sets how long a new group waits for further members in the client's mock cluster.
pub(crate) fn set_initial_rebalance_delay<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    delay: Duration,
) {
    let millis = i32::try_from(delay.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: the cluster belongs to the client, which lives through the calls. It is null if there
    // is none.
    unsafe {
        let cluster = sys::rd_kafka_handle_mock_cluster(client.native_ptr());
        if !cluster.is_null() {
            sys::rd_kafka_mock_group_initial_rebalance_delay_ms(cluster, millis);
        }
    }
}

/// Causes the same fatal error as records whose sequence numbers Kafka does not know.
#[cfg(test)]
pub(crate) fn raise_fatal_error<C: rdkafka::ClientContext>(client: &rdkafka::client::Client<C>) {
    let code = sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
    // SAFETY: client and text live through the call, which copies the text.
    unsafe { sys::rd_kafka_test_fatal_error(client.native_ptr(), code, c"for a test".as_ptr()) };
}

/// Returns the member id from the group coordinator. It is empty while the consumer is not a
/// member.
pub(crate) fn member_id<C: ConsumerContext>(consumer: &BaseConsumer<C>) -> String {
    let client = consumer.client().native_ptr();
    // SAFETY: `client` lives as long as `consumer`. The returned text belongs to this function and
    // is NUL-terminated. librdkafka has allocated it and frees it once, after it was copied.
    unsafe {
        let native = sys::rd_kafka_memberid(client);
        let id = copy_text(native);
        sys::rd_kafka_mem_free(client, native.cast());
        id
    }
}

/// Returns the id of the Kafka cluster, or an empty text if no metadata arrive within `wait`.
/// rdkafka's `fetch_cluster_id` does the same, but never frees the text.
pub(crate) fn cluster_id<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    wait: Duration,
) -> String {
    let client = client.native_ptr();
    let wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: the client lives through the calls. The returned text belongs to this function and
    // is NUL-terminated, or null. librdkafka has allocated it and frees it once, after it was copied.
    unsafe {
        let native = sys::rd_kafka_clusterid(client, wait_ms);
        let id = copy_text(native);
        sys::rd_kafka_mem_free(client, native.cast());
        id
    }
}

/// Returns the generation of the group, or -1 while the consumer is not a member.
pub(crate) fn generation<C: ConsumerContext>(consumer: &BaseConsumer<C>) -> i32 {
    // SAFETY: `client` lives as long as `consumer`. The metadata belongs to this function and is
    // destroyed once.
    unsafe {
        let metadata = sys::rd_kafka_consumer_group_metadata(consumer.client().native_ptr());
        if metadata.is_null() {
            return -1;
        }
        let generation = sys::rd_kafka_consumer_group_metadata_generation_id(metadata);
        sys::rd_kafka_consumer_group_metadata_destroy(metadata);
        generation
    }
}

/// Returns a function that gives the consumer's position in a partition of this topic. That is after
/// all records and control records that were taken from its queue. rdkafka's `position` also asks the
/// client's main thread for the assignment, and allocates for each partition.
pub(crate) fn positions_in<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    topic: &str,
) -> impl FnMut(Partition) -> Option<Offset> {
    let mut list = TopicPartitionList::with_capacity(1);
    list.add_partition(topic, 0);
    move |partition| {
        // SAFETY: the list belongs to this function, and has one element. The client lives through the
        // call, which finds the partition by its name and number, and writes its offset.
        let offset = unsafe {
            let element = (*list.ptr()).elems;
            (*element).partition = partition.get();
            sys::rd_kafka_position(consumer.client().native_ptr(), list.ptr());
            (*element).offset
        };
        Offset::new(offset).ok()
    }
}

/// Returns the bounds of a log as last seen by a fetch, without a request to the broker: the first
/// offset, and the offset after the last one.
pub(crate) fn cached_watermarks<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    topic: &str,
    partition: i32,
) -> Option<(i64, i64)> {
    let topic = CString::new(topic).ok()?;
    let mut low = 0;
    let mut high = 0;
    // SAFETY: client and topic live through the call, which writes the two numbers.
    let got = unsafe {
        sys::rd_kafka_get_watermark_offsets(
            consumer.client().native_ptr(),
            topic.as_ptr(),
            partition,
            &mut low,
            &mut high,
        )
    };
    (error_code(got).is_none() && low >= 0 && high >= 0).then_some((low, high))
}

/// Returns whether Kafka may have written a record that it did not acknowledge.
pub(crate) fn may_be_written(message: &BorrowedMessage<'_>) -> bool {
    // SAFETY: the message lives through the call.
    let status = unsafe { sys::rd_kafka_message_status(message.ptr()) };
    !matches!(
        status,
        sys::rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED
    )
}
