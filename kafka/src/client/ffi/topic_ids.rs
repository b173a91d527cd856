//! Asks Kafka for the ids of topics.

use std::ffi::{CString, c_char};
use std::time::Duration;

use rdkafka::bindings as sys;
use rdkafka::error::RDKafkaErrorCode;
use sluice_types::TopicId;

use super::conversion::{copy_text, error_code};
use super::writer_offsets::admin_request;

/// *Blocking.* Returns the ids of those topics that exist; `None` if Kafka reports no id.
///
/// # Errors
/// No broker answered in time.
pub(crate) fn topic_ids<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    topics: &[CString],
    wait: Duration,
) -> Result<Vec<(String, Option<TopicId>)>, RDKafkaErrorCode> {
    let mut names: Vec<*const c_char> = topics.iter().map(|topic| topic.as_ptr()).collect();
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    // SAFETY: the client and the names live through the calls. The collection belongs to this
    // function and is destroyed once. The request keeps no reference to it.
    unsafe {
        let asked = sys::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DescribeTopics(client.native_ptr(), asked, options, queue);
        };
        let result = admin_request(client, op, wait, send, |event| {
            Ok(copy_topic_ids(sys::rd_kafka_event_DescribeTopics_result(
                event,
            )))
        });
        sys::rd_kafka_TopicCollection_destroy(asked);
        result
    }
}

/// Copies the names and ids of the topics that exist.
///
/// # Safety
/// `result` is null or a valid result.
unsafe fn copy_topic_ids(
    result: *const sys::rd_kafka_DescribeTopics_result_t,
) -> Vec<(String, Option<TopicId>)> {
    if result.is_null() {
        return Vec::new();
    }
    // SAFETY: a valid result has as many descriptions as it says, with names and ids.
    unsafe {
        let mut count = 0;
        let topics = sys::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        let topics = match count {
            0 => &[],
            _ => std::slice::from_raw_parts(topics, count),
        };
        let found = topics.iter().filter(|topic| {
            let error = sys::rd_kafka_TopicDescription_error(**topic);
            error_code(sys::rd_kafka_error_code(error)).is_none()
        });
        found
            .map(|topic| {
                let id = sys::rd_kafka_TopicDescription_topic_id(*topic);
                let high = sys::rd_kafka_Uuid_most_significant_bits(id);
                let low = sys::rd_kafka_Uuid_least_significant_bits(id);
                let [high, low] = [high, low].map(|half| u128::from(half.cast_unsigned()));
                let name = copy_text(sys::rd_kafka_TopicDescription_name(*topic));
                (name, TopicId::new(high << 64 | low))
            })
            .collect()
    }
}
