//! Makes producers fetch the partitions of a topic again before they write to it, once the node has been
//! told that it has changed.
//!
//! librdkafka chooses the partition of a key by the count that it has last seen, which can be ten seconds
//! old. Until then, two producers would write one key to different partitions.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use sluice_runtime::Deadline;
use sluice_types::TopicName;
use tokio::time::Instant;

use crate::Error;
use crate::client::{ask_any_broker, ffi};

/// How long a change is kept. By then, every producer has refreshed its metadata by itself.
const MAX_AGE: Duration = Duration::from_secs(600);

/// When each topic last changed.
#[derive(Default)]
pub(super) struct TopicChanges(RwLock<HashMap<TopicName, Instant>>);

/// The times before which a producer knows the [`TopicChanges`].
pub(super) struct KnownUntil {
    created_at: Instant,
    /// The topics that it has fetched since.
    fetched_at: Mutex<HashMap<TopicName, Instant>>,
}

impl KnownUntil {
    pub(super) fn now() -> Self {
        Self {
            created_at: Instant::now(),
            fetched_at: Mutex::default(),
        }
    }

    fn of(&self, topic: &TopicName) -> Instant {
        let fetched_at = self.fetched_at.lock().get(topic).copied();
        fetched_at.unwrap_or(self.created_at)
    }
}

impl TopicChanges {
    pub(super) fn note(&self, topic: &TopicName) {
        let mut changes = self.0.write();
        changes.retain(|_, changed_at| changed_at.elapsed() < MAX_AGE);
        changes.insert(topic.clone(), Instant::now());
    }

    /// Returns whether a producer must [catch up](Self::catch_up) before it writes to this topic.
    pub(super) fn is_outdated(&self, topic: &TopicName, known_until: &KnownUntil) -> bool {
        let changed_at = self.0.read().get(topic).copied();
        changed_at.is_some_and(|at| at.elapsed() < MAX_AGE && at >= known_until.of(topic))
    }

    /// *Blocking.* Makes a producer fetch the metadata of those of these topics whose changes it does not
    /// know. It asks for no others, because Kafka may deny them to its user.
    ///
    /// # Errors
    /// [`Error::KafkaTimeout`] if no broker has responded.
    pub(super) fn catch_up<'a>(
        &self,
        producer: &Client<impl ClientContext>,
        known_until: &KnownUntil,
        topics: impl IntoIterator<Item = &'a TopicName>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let asked_at = Instant::now();
        let is_outdated = |topic: &&TopicName| self.is_outdated(topic, known_until);
        let outdated = BTreeSet::from_iter(topics.into_iter().filter(is_outdated));
        if outdated.is_empty() {
            return Ok(());
        }
        let request = |wait| ffi::topics_metadata(producer, &outdated, wait);
        ask_any_broker(deadline, request, is_timeout).map_err(|_| Error::KafkaTimeout)?;
        let mut fetched_at = known_until.fetched_at.lock();
        fetched_at.retain(|_, at| at.elapsed() < MAX_AGE);
        fetched_at.extend(outdated.into_iter().map(|topic| (topic.clone(), asked_at)));
        Ok(())
    }
}

/// librdkafka reports a wait without any connection as a failure of the transport.
fn is_timeout(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(Code::OperationTimedOut | Code::BrokerTransportFailure)
    )
}
