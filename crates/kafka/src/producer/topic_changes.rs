//! Makes producers fetch the partitions of a topic again before they write to it, once the node has been
//! told that it has changed.
//!
//! librdkafka chooses the partition of a key by the count that it has last seen, which can be ten seconds
//! old. Until then, two producers would write one key to different partitions.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rdkafka::client::{Client, ClientContext};
use sluice_runtime::Deadline;
use sluice_types::TopicName;
use tokio::time::Instant;

use crate::Error;
use crate::client::ffi;

/// How long a change is kept. By then, every producer has refreshed its metadata by itself.
const MAX_AGE: Duration = Duration::from_secs(600);

/// When each topic last changed.
#[derive(Default)]
pub(super) struct TopicChanges(RwLock<HashMap<TopicName, Instant>>);

/// The time before which a producer knows all [`TopicChanges`].
pub(super) struct KnownUntil(Mutex<Instant>);

impl KnownUntil {
    pub(super) fn now() -> Self {
        Self(Mutex::new(Instant::now()))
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
        changed_at.is_some_and(|changed_at| changed_at >= *known_until.0.lock())
    }

    /// *Blocking.* Makes a producer fetch the metadata of the topics whose changes it does not know.
    ///
    /// # Errors
    /// [`Error::KafkaTimeout`] if no broker has responded.
    pub(super) fn catch_up(
        &self,
        producer: &Client<impl ClientContext>,
        known_until: &KnownUntil,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let asked_at = Instant::now();
        let since = *known_until.0.lock();
        let changes = self.0.read();
        let unknown = changes
            .iter()
            .filter(|(_, changed_at)| **changed_at >= since);
        let topics = Vec::from_iter(unknown.map(|(topic, _)| topic.clone()));
        drop(changes);
        ffi::topics_metadata(
            producer,
            &BTreeSet::from_iter(&topics),
            deadline.remaining(),
        )
        .map_err(|_| Error::KafkaTimeout)?;
        *known_until.0.lock() = asked_at;
        Ok(())
    }
}
