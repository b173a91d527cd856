//! Fetches the metadata of several topics, or of all, with one request.

use std::collections::BTreeSet;
use std::ffi::{CString, c_char, c_int};
use std::time::Duration;
use std::{ptr, slice};

use rdkafka::client::Client;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientContext, bindings as sys};
use sluice_runtime::Deadline;
use sluice_types::{Partition, TopicName};

use super::conversion::{borrow_array, copy_text, error_code};
use super::writer_offsets::{c_string, millis};
use crate::admin::{BrokerMetadata, PartitionMetadata};

unsafe extern "C" {
    /// Defined in `crates/librdkafka/request.c`.
    fn sluice_metadata(
        client: *mut sys::rd_kafka_t,
        names: *const *const c_char,
        count: usize,
        timeout_ms: c_int,
        metadata: *mut *const sys::rd_kafka_metadata,
    ) -> RDKafkaRespErr;
    /// Defined in `crates/librdkafka/request.c`.
    fn sluice_request_missing_metadata(client: *mut sys::rd_kafka_t);
}

/// Makes a consumer look up the leaders of newly assigned topics now. librdkafka would wait for its
/// next scan of the topics, which is up to a second away.
pub(crate) fn request_missing_metadata<C: ClientContext>(client: &Client<C>) {
    // SAFETY: the client lives through the call, which is allowed on any thread.
    unsafe { sluice_request_missing_metadata(client.native_ptr()) }
}

/// Kafka's response to a `Metadata` request, with the error of each topic.
#[derive(Default)]
pub(crate) struct TopicsMetadata {
    /// The broker that has responded, if its id is known.
    pub sender: Option<i32>,
    pub brokers: Vec<BrokerMetadata>,
    pub topics: Vec<TopicMetadata>,
}

pub(crate) struct TopicMetadata {
    pub name: TopicName,
    pub error: Option<Code>,
    /// In the order of their numbers.
    pub partitions: Vec<PartitionMetadata>,
}

/// *Blocking.* Asks any broker about these topics, and creates none. The client keeps their leaders,
/// unless it knows some with a higher epoch. Without topics, it sends no request.
///
/// # Errors
/// No broker responded in time.
pub(crate) fn topics_metadata<C: ClientContext>(
    client: &Client<C>,
    topics: &BTreeSet<&TopicName>,
    wait: Duration,
) -> Result<TopicsMetadata, KafkaError> {
    if topics.is_empty() {
        return Ok(TopicsMetadata::default());
    }
    named_metadata(client, topics, wait)
}

/// *Blocking.* Asks any broker for all brokers. It names no topic, so it needs no ACL.
///
/// # Errors
/// No broker responded in time.
pub(crate) fn brokers_metadata<C: ClientContext>(
    client: &Client<C>,
    wait: Duration,
) -> Result<TopicsMetadata, KafkaError> {
    named_metadata(client, &BTreeSet::new(), wait)
}

fn named_metadata<C: ClientContext>(
    client: &Client<C>,
    topics: &BTreeSet<&TopicName>,
    wait: Duration,
) -> Result<TopicsMetadata, KafkaError> {
    let names = topics.iter().map(|topic| c_string(topic.as_str()));
    let names: Result<Vec<_>, _> = names.collect();
    request_topics(client, &names.map_err(KafkaError::MetadataFetch)?, wait)
}

/// *Blocking.* Returns the id of a connected broker that has just responded to a request for `topic`.
///
/// # Errors
/// No broker responded in time.
pub(super) fn responding_broker<C: ClientContext>(
    client: &Client<C>,
    topic: &CString,
    deadline: Deadline,
) -> Result<i32, Code> {
    while !deadline.remaining().is_zero() {
        match request_topics(client, slice::from_ref(topic), deadline.remaining()) {
            Ok(TopicsMetadata {
                sender: Some(broker),
                ..
            }) => return Ok(broker),
            // A bootstrap server has no id, and a connection can break at any time.
            Ok(_) | Err(KafkaError::MetadataFetch(Code::BrokerTransportFailure)) => {}
            Err(error) => return Err(error.rdkafka_error_code().unwrap_or(Code::Fail)),
        }
    }
    Err(Code::OperationTimedOut)
}

fn request_topics<C: ClientContext>(
    client: &Client<C>,
    names: &[CString],
    wait: Duration,
) -> Result<TopicsMetadata, KafkaError> {
    let pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
    // SAFETY: the client and the names live through the call, which returns metadata or an error.
    unsafe {
        request_metadata(|metadata| {
            sluice_metadata(
                client.native_ptr(),
                pointers.as_ptr(),
                pointers.len(),
                millis(wait),
                metadata,
            )
        })
    }
}

/// *Blocking.* Asks any broker about all topics that it shows to the client.
///
/// # Errors
/// No broker responded in time.
pub(crate) fn all_metadata<C: ClientContext>(
    client: &Client<C>,
    wait: Duration,
) -> Result<TopicsMetadata, KafkaError> {
    const ALL_TOPICS: c_int = 1;
    let client = client.native_ptr();
    // SAFETY: the client lives through the call, which returns metadata or an error.
    unsafe {
        request_metadata(|metadata| {
            sys::rd_kafka_metadata(client, ALL_TOPICS, ptr::null_mut(), metadata, millis(wait))
        })
    }
}

/// # Safety
/// Unless `request` returns an error, it stores valid metadata in its argument, and gives it away.
unsafe fn request_metadata(
    request: impl FnOnce(&mut *const sys::rd_kafka_metadata) -> RDKafkaRespErr,
) -> Result<TopicsMetadata, KafkaError> {
    let mut metadata = ptr::null();
    if let Some(code) = error_code(request(&mut metadata)) {
        return Err(KafkaError::MetadataFetch(code));
    }
    // SAFETY: the metadata is valid, and is destroyed once, after it has been copied.
    unsafe {
        let copied = copy_metadata(&*metadata);
        sys::rd_kafka_metadata_destroy(metadata);
        Ok(copied)
    }
}

/// # Safety
/// `metadata` is valid.
unsafe fn copy_metadata(metadata: &sys::rd_kafka_metadata) -> TopicsMetadata {
    // SAFETY: its arrays have as many items as it says. Its texts are null or NUL-terminated.
    unsafe {
        let brokers = borrow_array(metadata.brokers, metadata.broker_cnt).iter();
        let brokers = brokers.map(|broker| BrokerMetadata {
            id: broker.id,
            host: copy_text(broker.host),
            port: broker.port,
        });
        let copy_partition = |partition: &sys::rd_kafka_metadata_partition| {
            Some(PartitionMetadata {
                partition: Partition::new(partition.id).ok()?,
                leader: (partition.leader >= 0).then_some(partition.leader),
                replicas: borrow_array(partition.replicas, partition.replica_cnt).to_vec(),
                in_sync_replicas: borrow_array(partition.isrs, partition.isr_cnt).to_vec(),
            })
        };
        let copy_topic = |topic: &sys::rd_kafka_metadata_topic| {
            let partitions = borrow_array(topic.partitions, topic.partition_cnt).iter();
            Some(TopicMetadata {
                name: copy_text(topic.topic).parse().ok()?,
                error: error_code(topic.err),
                partitions: partitions.filter_map(copy_partition).collect(),
            })
        };
        let topics = borrow_array(metadata.topics, metadata.topic_cnt).iter();
        TopicsMetadata {
            sender: (metadata.orig_broker_id >= 0).then_some(metadata.orig_broker_id),
            brokers: brokers.collect(),
            topics: topics.filter_map(copy_topic).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rdkafka::config::RDKafkaLogLevel;
    use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
    use rdkafka::mocking::MockCluster;
    use rdkafka::{ClientConfig, TopicPartitionList};

    use super::*;

    #[derive(Default)]
    struct Requests(AtomicUsize);

    impl ClientContext for Requests {
        fn log(&self, _: RDKafkaLogLevel, _: &str, line: &str) {
            let is_request = line.contains("Requesting") && line.contains("were assigned");
            self.0.fetch_add(is_request.into(), Ordering::Relaxed);
        }
    }

    impl ConsumerContext for Requests {}

    #[test]
    fn the_leaders_of_a_newly_assigned_topic_are_requested_at_once_and_only_once() {
        const TOPICS: [&str; 4] = ["a", "b", "c", "d"];
        let cluster = MockCluster::new(1).unwrap();
        let consumer: BaseConsumer<_> = ClientConfig::new()
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .set("group.id", "unused")
            .set("debug", "metadata")
            .set_log_level(RDKafkaLogLevel::Debug)
            .create_with_context(Requests::default())
            .unwrap();
        for topic in TOPICS {
            let wait = Duration::from_secs(30);
            consumer.fetch_metadata(Some("other"), wait).unwrap();
            cluster.create_topic(topic, 1, 1).unwrap();
            let mut partitions = TopicPartitionList::new();
            partitions.add_partition(topic, 0);
            consumer.assign(&partitions).unwrap();
            request_missing_metadata(consumer.client());
        }
        let count_requests = || {
            // The lines of the log wait in a queue, and a poll also returns at each error.
            while consumer.poll(Duration::from_millis(200)).is_some() {}
            consumer.context().0.swap(0, Ordering::Relaxed)
        };
        // librdkafka's own scan can come first for a topic.
        assert_ne!(count_requests(), 0);

        request_missing_metadata(consumer.client());
        assert_eq!(count_requests(), 0);
    }
}
