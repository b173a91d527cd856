//! Holds the producers of one Kafka account, two for each compression codec.
//!
//! ```text
//!   fewer than 8 open requests -----------> Linger::Configured   sends each record at once
//!   more of them, asynchronous requests --> Linger::Short        requests share batches
//! ```
//! If the operator has set `linger.ms`, only the first one is used.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use sluice_runtime::BlockingPool;

use super::config::Linger;
use super::kafka_producer::KafkaProducer;
use super::record::Compression;
use super::topic_cache::TopicCache;
use crate::client::KafkaCluster;

/// From this number of open requests on, they are faster if their records share batches. With
/// fewer, each would only take longer.
const BUSY_REQUESTS: usize = 8;

/// The producers of one Kafka account, and the topics to which the account has written. A
/// producer is created when it is first used.
pub struct AccountProducers {
    pub(super) topics: TopicCache,
    by_codec: [CodecProducers; Compression::ALL.len()],
}

#[derive(Default)]
pub(super) struct CodecProducers {
    configured: ProducerSlot,
    short: ProducerSlot,
    open_requests: Arc<AtomicUsize>,
}

/// A guard that counts a produce request as open. It is dropped when Kafka has acknowledged the
/// records.
pub(super) struct UnacknowledgedRequest(Arc<AtomicUsize>);

/// A Kafka producer, which is created when it is first used.
#[derive(Default)]
pub(super) struct ProducerSlot {
    pub(super) producer: RwLock<Option<Arc<KafkaProducer>>>,
    /// Held while the producer is being created.
    pub(super) creation_lock: tokio::sync::Mutex<()>,
}

impl AccountProducers {
    /// Prepares producers for the account of this client.
    pub(crate) fn new(cluster: Arc<KafkaCluster>, blocking: BlockingPool) -> Self {
        Self {
            topics: TopicCache::new(cluster, blocking),
            by_codec: Default::default(),
        }
    }

    pub(super) fn codec(&self, compression: Compression) -> &CodecProducers {
        &self.by_codec[compression as usize]
    }

    pub(super) fn current(&self) -> impl Iterator<Item = Arc<KafkaProducer>> {
        let codecs = self.by_codec.iter();
        let slots = codecs.flat_map(|codec| [&codec.configured, &codec.short]);
        slots.filter_map(ProducerSlot::current)
    }
}

impl CodecProducers {
    pub(super) fn slot(&self, linger: Linger) -> &ProducerSlot {
        match linger {
            Linger::Configured => &self.configured,
            Linger::Short => &self.short,
        }
    }

    /// Returns whether so many produce requests are open that a further one should share batches
    /// with them.
    pub(super) fn is_busy(&self) -> bool {
        self.open_requests.load(Ordering::Relaxed) >= BUSY_REQUESTS
    }

    /// Counts a request as open until the returned value is dropped.
    pub(super) fn begin_request(&self) -> UnacknowledgedRequest {
        self.open_requests.fetch_add(1, Ordering::Relaxed);
        UnacknowledgedRequest(Arc::clone(&self.open_requests))
    }
}

impl Drop for UnacknowledgedRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ProducerSlot {
    fn current(&self) -> Option<Arc<KafkaProducer>> {
        let producer = self.producer.read();
        producer.clone()
    }

    /// Returns the producer, unless it has failed.
    pub(super) fn usable(&self) -> Option<Arc<KafkaProducer>> {
        self.current()
            .filter(|producer| !producer.has_fatal_error())
    }
}
