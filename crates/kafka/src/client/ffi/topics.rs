//! Creates and deletes topics, and adds partitions. All functions *block*.

use std::ptr;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_admin_op_t as Op;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, bindings as sys};

use super::admin::{Refusal, items, set_validate_only, unexplained};
use super::conversion::{copy_text, error_code};
use super::writer_offsets::{admin_request, c_string};
use crate::admin::TopicSettings;

/// # Safety
/// `results` are valid.
unsafe fn first_refusal(results: &[*const sys::rd_kafka_topic_result_t]) -> Result<(), Refusal> {
    // SAFETY: as promised by the caller.
    results.iter().try_for_each(|result| unsafe {
        let reason = copy_text(sys::rd_kafka_topic_result_error_string(*result));
        error_code(sys::rd_kafka_topic_result_error(*result))
            .map_or(Ok(()), |code| Err((code, reason)))
    })
}

pub(crate) fn create_topic<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    settings: &TopicSettings,
    wait: Duration,
) -> Result<(), Refusal> {
    let name = c_string(name).map_err(unexplained)?;
    let configs = settings.configs.iter();
    let configs = configs.map(|(name, value)| Ok((c_string(name)?, c_string(value)?)));
    let configs = configs
        .collect::<Result<Vec<_>, _>>()
        .map_err(unexplained)?;
    let partitions = match settings.assignment.len() {
        0 => settings.partitions.unwrap_or(-1),
        assigned => i32::try_from(assigned).unwrap_or(i32::MAX),
    };
    let replicas = settings.replicas.unwrap_or(-1);
    // SAFETY: the topic copies all texts and brokers without changing them, is copied by the call,
    // and is destroyed once. A successful event has a result.
    unsafe {
        let mut topic =
            sys::rd_kafka_NewTopic_new(name.as_ptr(), partitions, replicas, ptr::null_mut(), 0);
        if topic.is_null() {
            return Err(unexplained(Code::InvalidArgument));
        }
        for (name, value) in &configs {
            sys::rd_kafka_NewTopic_set_config(topic, name.as_ptr(), value.as_ptr());
        }
        for (partition, brokers) in (0..).zip(&settings.assignment) {
            let error = sys::rd_kafka_NewTopic_set_replica_assignment(
                topic,
                partition,
                brokers.as_ptr().cast_mut(),
                brokers.len(),
                ptr::null_mut(),
                0,
            );
            if let Some(code) = error_code(error) {
                sys::rd_kafka_NewTopic_destroy(topic);
                return Err(unexplained(code));
            }
        }
        let send = |options: *mut _, queue| {
            set_validate_only(options, settings.is_validate_only);
            sys::rd_kafka_CreateTopics(client.native_ptr(), &mut topic, 1, options, queue);
        };
        let result = admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_CREATETOPICS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_CreateTopics_result(event);
                Ok(first_refusal(items(|count| {
                    sys::rd_kafka_CreateTopics_result_topics(result, count)
                })))
            },
        );
        sys::rd_kafka_NewTopic_destroy(topic);
        result.map_err(unexplained)?
    }
}

pub(crate) fn delete_topic<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    wait: Duration,
) -> Result<(), Refusal> {
    let name = c_string(name).map_err(unexplained)?;
    // SAFETY: the topic copies its name, is copied by the call, and is destroyed once. A successful
    // event has a result.
    unsafe {
        let mut topic = sys::rd_kafka_DeleteTopic_new(name.as_ptr());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DeleteTopics(client.native_ptr(), &mut topic, 1, options, queue);
        };
        let result = admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_DELETETOPICS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_DeleteTopics_result(event);
                Ok(first_refusal(items(|count| {
                    sys::rd_kafka_DeleteTopics_result_topics(result, count)
                })))
            },
        );
        sys::rd_kafka_DeleteTopic_destroy(topic);
        result.map_err(unexplained)?
    }
}

pub(crate) fn add_partitions<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    total: usize,
    is_validate_only: bool,
    wait: Duration,
) -> Result<(), Refusal> {
    let name = c_string(name).map_err(unexplained)?;
    // SAFETY: the request copies the name, is copied by the call, and is destroyed once. A successful
    // event has a result.
    unsafe {
        let mut asked = sys::rd_kafka_NewPartitions_new(name.as_ptr(), total, ptr::null_mut(), 0);
        if asked.is_null() {
            return Err(unexplained(Code::InvalidPartitions));
        }
        let send = |options: *mut _, queue| {
            set_validate_only(options, is_validate_only);
            sys::rd_kafka_CreatePartitions(client.native_ptr(), &mut asked, 1, options, queue);
        };
        let read = |event| {
            let result = sys::rd_kafka_event_CreatePartitions_result(event);
            let topics = items(|count| sys::rd_kafka_CreatePartitions_result_topics(result, count));
            Ok(first_refusal(topics))
        };
        let result = admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_CREATEPARTITIONS,
            wait,
            send,
            read,
        );
        sys::rd_kafka_NewPartitions_destroy(asked);
        result.map_err(unexplained)?
    }
}
