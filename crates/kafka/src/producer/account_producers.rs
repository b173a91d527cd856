//! Holds the producers of one Kafka account, two for each compression codec.
//!
//! ```text
//!   fewer than 8 open requests -----------> Linger::Configured   sends each record at once
//!   more of them, asynchronous requests --> Linger::Short        requests share batches
//! ```
//! If the operator has set `linger.ms`, only the first one is used.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use sluice_runtime::BlockingPool;
use tokio::sync::watch;
use tokio::time::Instant;

use super::config::Linger;
use super::kafka_producer::KafkaProducer;
use super::record::Compression;
use super::topic_cache::TopicCache;
use crate::client::{AccountLogin, CurrentCluster};

/// From this number of open requests on, they are faster if their records share batches. With
/// fewer, each would only take longer.
const BUSY_REQUESTS: usize = 8;
/// How long they go on sharing batches after that. One response of Kafka can end all open requests, and
/// their writers would then be split between the two producers.
const BUSY_TIME: Duration = Duration::from_secs(1);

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
    /// When a request last found [`BUSY_REQUESTS`] others open.
    busy_at: Mutex<Option<Instant>>,
}

/// A guard that counts a produce request as open. It is dropped when Kafka has acknowledged the
/// records.
pub(super) struct UnacknowledgedRequest(Arc<AtomicUsize>);

/// A Kafka producer, which is created when it is first used. It is replaced after a fatal error, when
/// the credentials change, and when it holds too many deleted topics.
#[derive(Default)]
pub(super) struct ProducerSlot {
    producer: RwLock<Option<Arc<KafkaProducer>>>,
    /// Held while the producer is being created.
    pub(super) creation_lock: tokio::sync::Mutex<()>,
    /// Each retired producer holds a receiver until its queue is empty. That can be after it was
    /// dropped, so `in_use` does not show it.
    retired: watch::Sender<()>,
    /// The present producer, and the retired ones for whose records a request still waits. They get
    /// each new password.
    in_use: Mutex<Vec<Weak<KafkaProducer>>>,
}

impl AccountProducers {
    /// Prepares producers for the account of this client.
    pub(crate) fn new(cluster: CurrentCluster, blocking: BlockingPool) -> Self {
        Self {
            topics: TopicCache::new(cluster, blocking),
            by_codec: Default::default(),
        }
    }

    pub(super) fn codec(&self, compression: Compression) -> &CodecProducers {
        &self.by_codec[compression as usize]
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &ProducerSlot> {
        let codecs = self.by_codec.iter();
        codecs.flat_map(|codec| [&codec.configured, &codec.short])
    }

    /// Returns whether Kafka has not acknowledged all records of the account yet.
    pub(crate) fn has_open_requests(&self) -> bool {
        let mut codecs = self.by_codec.iter();
        codecs.any(|codec| codec.open_requests.load(Ordering::Relaxed) > 0)
    }

    /// Makes later requests create producers with the account's new login. The present ones still
    /// send their records.
    pub(crate) fn retire_all(&self, new_login: &AccountLogin) {
        self.slots().for_each(|slot| slot.retire(new_login));
    }
}

impl CodecProducers {
    pub(super) fn slot(&self, linger: Linger) -> &ProducerSlot {
        match linger {
            Linger::Configured => &self.configured,
            Linger::Short => &self.short,
        }
    }

    /// Returns whether so many produce requests are open, or just were, that a further one should
    /// share batches with them.
    pub(super) fn is_busy(&self) -> bool {
        let mut busy_at = self.busy_at.lock();
        if self.open_requests.load(Ordering::Relaxed) >= BUSY_REQUESTS {
            *busy_at = Some(Instant::now());
        }
        busy_at.is_some_and(|at| at.elapsed() < BUSY_TIME)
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
    pub(super) fn current(&self) -> Option<Arc<KafkaProducer>> {
        let producer = self.producer.read();
        producer.clone()
    }

    /// Returns the producer, unless it must be replaced.
    pub(super) fn usable(&self) -> Option<Arc<KafkaProducer>> {
        let producer = self.current()?;
        let is_usable = !producer.has_fatal_error() && !producer.has_too_many_deleted_topics();
        is_usable.then_some(producer)
    }

    /// Retires the present producer for this one.
    pub(super) fn set(&self, producer: Arc<KafkaProducer>) {
        let mut in_use = self.in_use.lock();
        in_use.retain(|earlier| earlier.strong_count() > 0);
        in_use.push(Arc::downgrade(&producer));
        drop(in_use);
        self.replace(Some(producer));
    }

    /// Takes the producer out. It is closed when its last request has ended and its queue is empty.
    pub(super) fn retire(&self, new_login: &AccountLogin) {
        // Kafka may already refuse the old password: SCRAM keeps only one for a user.
        let in_use = self.in_use.lock().clone();
        for producer in in_use.iter().filter_map(Weak::upgrade) {
            producer.set_password(new_login);
        }
        self.replace(None);
    }

    fn replace(&self, next: Option<Arc<KafkaProducer>>) {
        let mut producer = self.producer.write();
        if let Some(previous) = std::mem::replace(&mut *producer, next) {
            previous.hold_until_flushed(self.retired.subscribe());
        }
    }

    /// Returns whether a retired producer may still send records.
    pub(super) fn has_retired_producers(&self) -> bool {
        !self.retired.is_closed()
    }

    /// Waits until no retired producer can send records. The caller must hold none of them.
    pub(super) async fn wait_for_retired_producers(&self) {
        self.retired.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_that_were_answered_together_keep_sharing_batches_for_a_while() {
        let codec = CodecProducers::default();
        let open = Vec::from_iter((0..BUSY_REQUESTS).map(|_| codec.begin_request()));
        assert!(codec.is_busy());
        drop(open);
        assert!(codec.is_busy());
        tokio::time::advance(BUSY_TIME).await;
        assert!(!codec.is_busy());
    }
}
