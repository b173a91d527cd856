//! Keeps the [limits](super::limits) of the topics to which a queue writes, and reads their settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_runtime::Deadline;
use sluice_types::{KafkaIdentity, TopicName};
use tokio::time::Instant;

use super::limits::{Demands, TopicLimits};
use super::{PreparedTransaction, TransactionRecord, TransactionRequest};
use crate::admin::Admin;
use crate::{Compression, Error, Kafka};

/// The default `batch.size` of librdkafka.
pub(super) const MAX_BATCH_BYTES: usize = 1_000_000;
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_KNOWN_TOPICS: usize = 1000;

/// What a request writes, as far as that decides with which others it can share a transaction.
#[derive(Default)]
pub(super) struct Contents {
    demands: BTreeMap<TopicName, Demands>,
    pub(super) compression: Compression,
    pub(super) bytes: u64,
    pub(super) records: usize,
}

impl Contents {
    pub(super) fn of(prepared: &PreparedTransaction) -> Self {
        Self {
            demands: Demands::by_topic(&prepared.records.all),
            compression: prepared.compression,
            bytes: prepared.bytes_by_topic().iter().sum(),
            records: prepared.records.all.len(),
        }
    }

    /// Describes a request whose records are refused. It needs the same producer as one that is not.
    pub(super) fn without_records(request: &TransactionRequest) -> Self {
        let topics = request.topics.iter().map(|it| it.topic.clone());
        Self {
            demands: topics.map(|topic| (topic, Demands::default())).collect(),
            compression: request.compression(),
            ..Self::default()
        }
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.demands.keys()
    }
}

#[derive(Default)]
struct KnownTopic {
    limits: TopicLimits,
    settings_read_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct KnownTopics(BTreeMap<TopicName, KnownTopic>);

impl KnownTopics {
    fn limits(&self, topic: &TopicName) -> Option<&TopicLimits> {
        self.0.get(topic).map(|known| &known.limits)
    }

    fn entry(&mut self, topic: &TopicName) -> &mut KnownTopic {
        if self.0.len() >= MAX_KNOWN_TOPICS {
            // Topics that are in use come back with their next request.
            self.0.clear();
        }
        self.0.entry(topic.clone()).or_default()
    }

    /// Returns whether Kafka is expected to accept these records.
    pub(super) fn cover(&self, contents: &Contents) -> bool {
        let mut demands = contents.demands.iter();
        demands.all(|(topic, demands)| self.limits(topic).is_some_and(|it| it.covers(*demands)))
    }

    /// Checks the `records` that have these `contents`.
    ///
    /// # Errors
    /// [`Error::RecordRefused`] if it is certain that Kafka would refuse one.
    pub(super) fn check(
        &self,
        contents: &Contents,
        records: &[TransactionRecord],
    ) -> Result<(), Error> {
        if self.cover(contents) {
            return Ok(());
        }
        for (index, record) in records.iter().enumerate() {
            let limits = self.limits(&record.topic);
            if let Some(error) = limits.and_then(|it| it.refusal(record, contents.compression)) {
                return Err(Error::RecordRefused {
                    index,
                    topic: record.topic.clone(),
                    error: Box::new(error),
                });
            }
        }
        Ok(())
    }

    /// Returns the largest `batch.size` that the topics allow, because their limit on the size counts
    /// for a batch. `assumed` stands for a limit that is hidden.
    pub(super) fn batch_bytes(&self, contents: &Contents, assumed: usize) -> usize {
        let of_topic = |topic: &TopicName| self.limits(topic)?.max_batch_bytes();
        let limits = contents.topics().map(|it| of_topic(it).unwrap_or(assumed));
        limits.fold(MAX_BATCH_BYTES, usize::min).max(1)
    }

    pub(super) fn note_accepted(&mut self, contents: &Contents) {
        for (topic, demands) in &contents.demands {
            let limits = &mut self.entry(topic).limits;
            limits.note_accepted(*demands, contents.compression);
        }
    }

    /// Notes that Kafka has refused records that it was expected to accept, so a topic has changed.
    pub(super) fn note_change(&mut self, contents: &Contents) {
        for topic in contents.topics() {
            let known = self.entry(topic);
            known.limits.forget_accepted();
            known.settings_read_at = None;
        }
    }

    /// Returns the topics whose settings have not been read within `max_age`.
    pub(super) fn outdated(&self, contents: &Contents, max_age: Duration) -> BTreeSet<TopicName> {
        let read_at = |topic: &TopicName| self.0.get(topic)?.settings_read_at;
        let is_old = |topic: &&TopicName| read_at(topic).is_none_or(|at| at.elapsed() >= max_age);
        contents.topics().filter(is_old).cloned().collect()
    }

    /// Reads the settings of these topics: as the caller, or else as the node.
    pub(super) async fn read_settings(
        &mut self,
        kafka: &Kafka,
        caller: KafkaIdentity,
        topics: BTreeSet<TopicName>,
    ) {
        let mut hidden = topics.clone();
        let deadline = Deadline::after(SETTINGS_TIMEOUT);
        for identity in [caller, KafkaIdentity::NODE] {
            let admin = Admin {
                kafka,
                identity,
                deadline,
            };
            // Without a response, what is known stays in force.
            let shown = admin.configs_of_topics(&hidden).await.unwrap_or_default();
            for (topic, configs) in shown {
                hidden.remove(&topic);
                self.entry(&topic).limits.set_configs(&configs);
            }
        }
        for topic in &topics {
            self.entry(topic).settings_read_at = Some(Instant::now());
        }
    }
}
