//! Caches how many partitions topics have, so that requests do not wait for Kafka.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::TopicName;
use tokio::time::Instant;

use crate::client::CurrentCluster;
use crate::{AclOperation, Error};

/// When an entry is older than this, the next request refreshes it in the background.
const MAX_AGE: Duration = Duration::from_secs(10);
/// How long a refresh in the background may take.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// An entry that is younger than this is never refreshed.
const MIN_REFRESH_AGE: Duration = Duration::from_secs(1);
/// The maximum number of cached topics.
const MAX_TOPICS: usize = 10_000;

/// A cache of the partition counts of the topics to which requests have written. Clones share them.
#[derive(Clone)]
pub(super) struct TopicCache(Arc<TopicCacheInner>);

struct TopicCacheInner {
    topics: Mutex<HashMap<TopicName, Arc<CachedTopic>>>,
    cluster: CurrentCluster,
    blocking: BlockingPool,
}

#[derive(Default)]
struct CachedTopic {
    cached_count: Mutex<Option<CachedCount>>,
    /// Held while Kafka is asked for this topic.
    refresh_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct CachedCount {
    partitions: i32,
    fetched_at: Instant,
}

impl TopicCache {
    /// Creates an empty cache that asks this Kafka client for partition counts.
    pub(super) fn new(cluster: CurrentCluster, blocking: BlockingPool) -> Self {
        Self(Arc::new(TopicCacheInner {
            topics: Mutex::default(),
            cluster,
            blocking,
        }))
    }

    /// Returns the number of partitions of a topic. A cached number is also used while Kafka cannot
    /// be reached.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::AccessDenied`], [`Error::KafkaUnavailable`],
    /// [`Error::KafkaTimeout`].
    pub(super) async fn partition_count(
        &self,
        name: &TopicName,
        deadline: Deadline,
    ) -> Result<i32, Error> {
        let topic = self.topic(name);
        match topic.cached_count() {
            None => self.refresh(name, &topic, Duration::MAX, deadline).await,
            Some(cached) => {
                if cached.fetched_at.elapsed() > MAX_AGE && topic.refresh_lock.try_lock().is_ok() {
                    let topics = self.clone();
                    let name = name.clone();
                    tokio::spawn(async move {
                        let within = Deadline::after(REFRESH_TIMEOUT);
                        // If this fails, the next request tries again.
                        let _ = topics.refresh(&name, &topic, MAX_AGE, within).await;
                    });
                }
                Ok(cached.partitions)
            }
        }
    }

    /// Returns the number of partitions like [`partition_count`](Self::partition_count), but
    /// refreshes the cached one first: the caller has a reason to doubt it.
    pub(super) async fn refreshed_partition_count(
        &self,
        name: &TopicName,
        deadline: Deadline,
    ) -> Result<i32, Error> {
        let topic = self.topic(name);
        self.refresh(name, &topic, MIN_REFRESH_AGE, deadline).await
    }

    /// Asks Kafka, unless another caller did so while this one waited for the lock, or shortly
    /// before.
    async fn refresh(
        &self,
        name: &TopicName,
        topic: &CachedTopic,
        older_than: Duration,
        deadline: Deadline,
    ) -> Result<i32, Error> {
        let locking = topic.refresh_lock.lock();
        let locked = tokio::time::timeout_at(deadline.instant(), locking).await;
        let _guard = locked.map_err(|_| Error::KafkaTimeout)?;
        if let Some(cached) = topic
            .cached_count()
            .filter(|cached| cached.fetched_at.elapsed() <= older_than)
        {
            return Ok(cached.partitions);
        }
        let cluster = self.0.cluster.get();
        let asked = [name.clone()];
        let described = self.0.blocking.run(move || {
            let described = cluster.describe_topics_for(AclOperation::Write, &asked, deadline);
            described.map(|topics| topics.into_values().next())
        });
        match described.await?? {
            Some(partitions) => {
                *topic.cached_count.lock() = Some(CachedCount {
                    partitions,
                    fetched_at: Instant::now(),
                });
                Ok(partitions)
            }
            None => {
                *topic.cached_count.lock() = None;
                self.forget(name);
                Err(Error::TopicNotFound(vec![name.clone()]))
            }
        }
    }

    /// Removes a topic, so that the next request asks Kafka for it.
    pub(super) fn forget(&self, name: &TopicName) {
        self.0.topics.lock().remove(name);
    }

    fn topic(&self, name: &TopicName) -> Arc<CachedTopic> {
        let mut topics = self.0.topics.lock();
        if let Some(topic) = topics.get(name) {
            return Arc::clone(topic);
        }
        if topics.len() >= MAX_TOPICS {
            // Topics that are in use come back with their next request.
            topics.clear();
        }
        Arc::clone(topics.entry(name.clone()).or_default())
    }
}

impl CachedTopic {
    fn cached_count(&self) -> Option<CachedCount> {
        *self.cached_count.lock()
    }
}
