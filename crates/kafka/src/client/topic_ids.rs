//! Asks Kafka for topic ids, which distinguish a topic from an earlier one with the same name.
//! The ids for all sessions of a node are fetched with one request, and cached.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::sync::Once;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::client::Client;
use sluice_types::{TopicId, TopicName};
use tokio::time::Instant;

use super::{code_to_error, ffi};
use crate::Error;

/// The shortest time between two requests to Kafka.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The time until the next request is this many times the duration of the last one, up to
/// `MAX_INTERVAL`. So requests for many topics do not overload the brokers.
const COST_FACTOR: u32 = 50;
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// *Blocking.* Returns the ids of those topics that exist. There are none if Kafka is too old for
/// topic ids.
pub(super) fn topic_ids(
    client: &Client<impl ClientContext>,
    topics: &[TopicName],
    wait: Duration,
) -> Result<BTreeMap<TopicName, TopicId>, Error> {
    let names = topics.iter().map(|topic| CString::new(topic.as_str()));
    let names: Vec<CString> = names.filter_map(Result::ok).collect();
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let ids = ffi::topic_ids(client, None, &names, wait).map_err(code_to_error)?;
    if let Some((topic, _)) = ids.iter().find(|(_, id)| id.is_none()) {
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                topic,
                "kafka reports no topic ids, so records can be skipped if a topic is deleted and \
                 created again: use inter.broker.protocol.version 2.8 or later"
            );
        });
    }
    let named = |(name, id): (String, Option<TopicId>)| Some((name.parse().ok()?, id?));
    Ok(ids.into_iter().filter_map(named).collect())
}

/// A cache of the topic ids from Kafka's last response.
#[derive(Default)]
pub struct TopicIdCache(Mutex<CachedTopicIds>);

#[derive(Default)]
struct CachedTopicIds {
    ids: BTreeMap<TopicName, TopicId>,
    /// Topics that sessions have asked for since the last request to Kafka.
    wanted: BTreeSet<TopicName>,
    asked_at: Option<Instant>,
    /// When the next request may be sent. It is `None` until Kafka has answered the last one.
    next_request: Option<Instant>,
}

impl TopicIdCache {
    /// Returns the ids of these topics from Kafka's last response. The next request will include
    /// these topics.
    pub fn ids(&self, topics: Vec<TopicName>) -> BTreeMap<TopicName, TopicId> {
        let mut cache = self.0.lock();
        let id = |topic: &TopicName| Some((topic.clone(), *cache.ids.get(topic)?));
        let known = topics.iter().filter_map(id).collect();
        cache.wanted.extend(topics);
        known
    }

    /// Returns the topics that the caller must now request from Kafka. The caller then passes the
    /// response to [`store_response`](Self::store_response). Returns `None` if it is too early, or
    /// if another request is running.
    pub(crate) fn take_due_topics(&self) -> Option<Vec<TopicName>> {
        let mut cache = self.0.lock();
        let now = Instant::now();
        let is_due = match cache.asked_at {
            None => true,
            Some(_) => cache.next_request.is_some_and(|next| next <= now),
        };
        if !is_due || cache.wanted.is_empty() {
            return None;
        }
        cache.asked_at = Some(now);
        cache.next_request = None;
        Some(std::mem::take(&mut cache.wanted).into_iter().collect())
    }

    /// Stores the topic ids from Kafka's response, or `None` if there was no response.
    pub(crate) fn store_response(&self, ids: Option<BTreeMap<TopicName, TopicId>>) {
        let mut cache = self.0.lock();
        let mut interval = MIN_INTERVAL;
        if let Some(ids) = ids {
            cache.ids = ids;
            let took = cache.asked_at.map_or(Duration::ZERO, |at| at.elapsed());
            interval = (took * COST_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
        cache.next_request = Some(Instant::now() + interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(names: &[&str]) -> Vec<TopicName> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn kafka_is_asked_once_for_all_and_not_again_at_once() {
        let cache = TopicIdCache::default();
        assert_eq!(cache.take_due_topics(), None);
        assert!(cache.ids(topics(&["a"])).is_empty());
        assert!(cache.ids(topics(&["a", "b"])).is_empty());
        assert_eq!(cache.take_due_topics(), Some(topics(&["a", "b"])));
        cache.ids(topics(&["a"]));
        assert_eq!(cache.take_due_topics(), None, "another request is running");
        tokio::time::sleep(MAX_INTERVAL).await;
        cache.store_response(None);
        tokio::time::sleep(MIN_INTERVAL).await;
        assert_eq!(
            cache.take_due_topics(),
            Some(topics(&["a"])),
            "kafka did not respond"
        );
        assert!(cache.ids(topics(&["a"])).is_empty());
        tokio::time::sleep(MIN_INTERVAL).await;
        let id = TopicId::new(7).unwrap();
        cache.store_response(Some([("a".parse().unwrap(), id)].into()));
        assert_eq!(cache.ids(topics(&["a"])).len(), 1);
        tokio::time::sleep(MAX_INTERVAL - MIN_INTERVAL).await;
        assert_eq!(cache.take_due_topics(), None, "it took brokers a second");
        tokio::time::sleep(MIN_INTERVAL).await;
        assert_eq!(cache.take_due_topics(), Some(topics(&["a"])));
    }
}
