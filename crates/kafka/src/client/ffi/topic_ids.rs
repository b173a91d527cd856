//! Asks Kafka for the ids of topics and the right to read them, and one broker for their leaders and the other brokers.
//! It also pins the id by which a consumer fetches a topic.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char};
use std::ptr;
use std::time::Duration;

use rdkafka::bindings as sys;
use rdkafka::error::RDKafkaErrorCode;
use sluice_runtime::Deadline;
use sluice_types::{Partition, PartitionMap, TopicId, TopicName, TopicPartition};

use super::admin::items;
use super::conversion::{borrow_array, copy_text, error_code};
use super::metadata::responding_broker;
use super::writer_offsets::{admin_request, c_string};
use crate::client::known_brokers::join_address;

unsafe extern "C" {
    /// Added by `28-pinned-topic-id.patch`.
    fn sluice_pin_topic_id(
        client: *mut sys::rd_kafka_t,
        topic: *const c_char,
        most_significant_bits: i64,
        least_significant_bits: i64,
    );
}

/// Makes a consumer fetch `topic` only by this id. If the topic is created again, Kafka refuses the
/// fetches, as for a deleted topic. Brokers before 3.1 are asked by name, and refuse nothing.
pub(crate) fn pin_topic_id<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    topic: &TopicName,
    id: TopicId,
) {
    let Ok(name) = c_string(topic.as_str()) else {
        return;
    };
    let [high, low] = [id.get() >> 64, id.get()].map(|half| (half as u64).cast_signed());
    // SAFETY: the client and the name live through the call, which copies the name.
    unsafe { sluice_pin_topic_id(client.native_ptr(), name.as_ptr(), high, low) }
}

/// *Blocking.* Returns the ids of those topics that this broker or any lists; `None` if Kafka reports no id.
///
/// # Errors
/// The broker that was asked did not respond in time.
pub(crate) fn topic_ids<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    broker: Option<i32>,
    topics: &[CString],
    wait: Duration,
) -> Result<Vec<(String, Option<TopicId>)>, RDKafkaErrorCode> {
    let how = broker.map_or(Describe::Anywhere, Describe::AtBroker);
    // SAFETY: a description has a name and an id.
    describe(client, topics, how, wait, |topic| unsafe {
        let id = sys::rd_kafka_TopicDescription_topic_id(topic);
        let high = sys::rd_kafka_Uuid_most_significant_bits(id);
        let low = sys::rd_kafka_Uuid_least_significant_bits(id);
        let [high, low] = [high, low].map(|half| u128::from(half.cast_unsigned()));
        let name = copy_text(sys::rd_kafka_TopicDescription_name(topic));
        (name, TopicId::new(high << 64 | low))
    })
}

/// *Blocking.* Returns those of these different topics that Kafka's ACLs let the client describe, and
/// whether it may read each (KIP-430). A broker that reports no operations at all is taken to allow reading.
///
/// # Errors
/// The broker that was asked did not respond in time.
pub(crate) fn read_rights<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    topics: &[TopicName],
    wait: Duration,
) -> Result<Vec<(TopicName, bool)>, RDKafkaErrorCode> {
    use sys::rd_kafka_AclOperation_t::{RD_KAFKA_ACL_OPERATION_ALL, RD_KAFKA_ACL_OPERATION_READ};
    // SAFETY: a description has a name, and either null or as many operations as it says.
    let read_right = |topic| unsafe {
        let mut count = 0;
        let operations = sys::rd_kafka_TopicDescription_authorized_operations(topic, &mut count);
        let operations = borrow_array(operations, count);
        let can_read = operations.is_empty()
            || operations.contains(&RD_KAFKA_ACL_OPERATION_READ)
            || operations.contains(&RD_KAFKA_ACL_OPERATION_ALL);
        let name = copy_text(sys::rd_kafka_TopicDescription_name(topic));
        Some((name.parse::<TopicName>().ok()?, can_read))
    };
    let names: Result<Vec<_>, _> = topics.iter().map(|it| c_string(it.as_str())).collect();
    let found = describe(client, &names?, Describe::WithOperations, wait, read_right)?;
    Ok(found.into_iter().flatten().collect())
}

/// *Blocking.* Asks one broker for the leader of each partition of these different topics.
///
/// # Errors
/// It did not respond in time.
pub(crate) fn leaders_known_to<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    broker: i32,
    topics: &[&str],
    wait: Duration,
) -> Result<PartitionMap<i32>, RDKafkaErrorCode> {
    // SAFETY: a description has a name, and as many partitions as it says, each with a leader or null.
    let leaders = |topic| unsafe {
        let name = copy_text(sys::rd_kafka_TopicDescription_name(topic));
        let name: Option<TopicName> = name.parse().ok();
        let partitions = items(|count| sys::rd_kafka_TopicDescription_partitions(topic, count));
        let leaders = partitions.iter().filter_map(|&partition| {
            let leader = sys::rd_kafka_TopicPartitionInfo_leader(partition);
            let number = sys::rd_kafka_TopicPartitionInfo_partition(partition);
            let at = TopicPartition {
                topic: name.clone()?,
                partition: Partition::new(number).ok()?,
            };
            (!leader.is_null()).then(|| (at, sys::rd_kafka_Node_id(leader)))
        });
        Vec::from_iter(leaders)
    };
    let names: Result<Vec<_>, _> = topics.iter().map(|topic| c_string(topic)).collect();
    let by_topic = describe(client, &names?, Describe::AtBroker(broker), wait, leaders)?;
    Ok(by_topic.into_iter().flatten().collect())
}

/// *Blocking.* Asks one broker for the ids and addresses of all brokers that are alive.
///
/// # Errors
/// It did not respond in time.
pub(crate) fn brokers_known_to<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    broker: i32,
    wait: Duration,
) -> Result<BTreeMap<i32, String>, RDKafkaErrorCode> {
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER;
    // SAFETY: the client lives through the calls. A successful event has a result with as many nodes
    // as it says.
    unsafe {
        let send = |options: *mut _, queue| {
            sys::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            sys::rd_kafka_DescribeCluster(client.native_ptr(), options, queue);
        };
        admin_request(client, op, wait, send, |event| {
            let result = sys::rd_kafka_event_DescribeCluster_result(event);
            let nodes = items(|count| sys::rd_kafka_DescribeCluster_result_nodes(result, count));
            let brokers = nodes.iter().map(|&node| {
                let host = copy_text(sys::rd_kafka_Node_host(node));
                let port = sys::rd_kafka_Node_port(node);
                (
                    sys::rd_kafka_Node_id(node),
                    join_address(&host, port.into()),
                )
            });
            Ok(brokers.collect())
        })
    }
}

/// How topics are described.
#[derive(Clone, Copy)]
enum Describe {
    /// At a broker to which the client is connected.
    Anywhere,
    AtBroker(i32),
    /// As `Anywhere`, with the operations that Kafka's ACLs allow the client.
    WithOperations,
}

/// Asks Kafka, and passes the valid description of each topic that exists to `copy`.
fn describe<C: rdkafka::ClientContext, T>(
    client: &rdkafka::client::Client<C>,
    topics: &[CString],
    how: Describe,
    wait: Duration,
    copy: impl Fn(*const sys::rd_kafka_TopicDescription_t) -> T,
) -> Result<Vec<T>, RDKafkaErrorCode> {
    let Some(first_topic) = topics.first() else {
        return Ok(Vec::new());
    };
    let deadline = Deadline::after(wait);
    // librdkafka would choose the controller. KRaft names a random broker as that, and the request would
    // wait for it even if only others are reachable.
    let broker = match how {
        Describe::AtBroker(broker) => broker,
        Describe::Anywhere | Describe::WithOperations => {
            responding_broker(client, first_topic, deadline)?
        }
    };
    let mut names: Vec<*const c_char> = topics.iter().map(|topic| topic.as_ptr()).collect();
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    // SAFETY: the client and the names live through the calls. The collection belongs to this
    // function and is destroyed once. The request keeps no reference to it. A result has as many
    // descriptions as it says.
    unsafe {
        let asked = sys::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            if matches!(how, Describe::WithOperations) {
                // The call fails only for options of another request.
                sys::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
            }
            sys::rd_kafka_DescribeTopics(client.native_ptr(), asked, options, queue);
        };
        let result = admin_request(client, op, deadline.remaining(), send, |event| {
            let result = sys::rd_kafka_event_DescribeTopics_result(event);
            if result.is_null() {
                return Ok(Vec::new());
            }
            let topics = items(|count| sys::rd_kafka_DescribeTopics_result_topics(result, count));
            let found = topics.iter().copied().filter(|topic| {
                let error = sys::rd_kafka_TopicDescription_error(*topic);
                error_code(sys::rd_kafka_error_code(error)).is_none()
            });
            Ok(found.map(copy).collect())
        });
        sys::rd_kafka_TopicCollection_destroy(asked);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rdkafka::config::RDKafkaLogLevel;
    use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
    use rdkafka::mocking::MockCluster;
    use rdkafka::{ClientConfig, ClientContext};

    use super::*;

    #[derive(Default)]
    struct Connects(AtomicUsize);

    impl ClientContext for Connects {
        fn log(&self, _: RDKafkaLogLevel, _: &str, line: &str) {
            let is_connect = line.contains("/2: Connecting to");
            self.0.fetch_add(is_connect.into(), Ordering::Relaxed);
        }
    }

    impl ConsumerContext for Connects {}

    #[test]
    fn a_request_for_a_broker_that_is_down_keeps_the_reconnect_backoff() {
        let cluster = MockCluster::new(2).unwrap();
        let client: BaseConsumer<_> = ClientConfig::new()
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .set("debug", "broker")
            .set_log_level(RDKafkaLogLevel::Debug)
            .create_with_context(Connects::default())
            .unwrap();
        (client.fetch_metadata(None, Duration::from_secs(30))).unwrap();
        cluster.broker_down(2).unwrap();
        leaders_known_to(client.client(), 2, &["t"], Duration::from_secs(2)).unwrap_err();
        // The lines of the log wait in a queue, and a poll also returns at each error.
        while client.poll(Duration::from_millis(200)).is_some() {}
        let connects = client.context().0.load(Ordering::Relaxed);
        assert!((1..30).contains(&connects), "{connects}");
    }
}
