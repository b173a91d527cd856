//! Keeps handlers from reading and writing topics without a check of the caller's rights.

use sluice_access_rules::{Caller, RequiredRights, RulesOnly};
use sluice_kafka::admin::Admin;
use sluice_kafka::transaction::{Keys, Transactions};
use sluice_kafka::{LagRequest, ProducerTotals, Producers, TopicReader};
use sluice_runtime::{Budget, Deadline};
use sluice_streams::TopicStreams;
use sluice_types::{GroupId, TopicName};

/// The parts of the node that can use every topic. Each is returned only for a caller that
/// has the rights.
pub struct Guarded {
    pub(crate) producers: Producers,
    pub(crate) transactions: Transactions,
    pub(crate) keys: Keys,
    pub(crate) topic_reader: TopicReader,
    pub(crate) topic_streams: TopicStreams,
}

#[expect(
    clippy::disallowed_methods,
    reason = "these parts use Kafka as the caller's user"
)]
fn rules(caller: &Caller) -> RulesOnly<'_> {
    caller.rules_only()
}

impl Guarded {
    pub fn producers(&self, caller: &Caller, topic: &TopicName) -> Option<&Producers> {
        (!rules(caller).refuse_writing(topic)).then_some(&self.producers)
    }

    pub fn transactions(&self, caller: &Caller, topics: &[&TopicName]) -> Option<&Transactions> {
        let can_write = topics
            .iter()
            .all(|topic| !rules(caller).refuse_writing(topic));
        can_write.then_some(&self.transactions)
    }

    pub fn keys(&self, caller: &Caller, topics: &[&TopicName]) -> Option<&Keys> {
        self.transactions(caller, topics).map(|_| &self.keys)
    }

    pub fn topic_streams(
        &self,
        caller: &Caller,
        required: &RequiredRights<'_>,
    ) -> Option<&TopicStreams> {
        (!rules(caller).refuse(required)).then_some(&self.topic_streams)
    }

    /// See [`TopicReader::group_lag`]. It needs no right to read, because it returns nothing of a record.
    ///
    /// # Errors
    /// If Kafka refuses a request, or does not respond for every partition.
    pub async fn group_lag(
        &self,
        caller: &Caller,
        admin: &Admin<'_>,
        request: LagRequest,
    ) -> Result<i64, sluice_kafka::Error> {
        let principal = caller.sharing_principal();
        self.topic_reader.group_lag(admin, principal, request).await
    }

    /// Returns the memory for records that Kafka has not acknowledged yet.
    pub fn produce_budget(&self) -> &Budget {
        self.producers.budget()
    }

    /// See [`Producers::note_topic_change`].
    pub fn note_topic_change(&self, topic: &TopicName) {
        self.producers.note_topic_change(topic);
    }

    pub fn producer_totals(&self) -> ProducerTotals {
        self.producers.totals()
    }

    /// Returns how many streams need a catch-up reader.
    pub fn streams_catching_up(&self) -> u64 {
        self.topic_streams.catching_up()
    }

    /// Returns whether Sluice keeps data of its own in this group. No client can see or use it.
    pub fn is_reserved_group(&self, group: &GroupId) -> bool {
        self.transactions.is_writer_group(group)
    }

    /// Waits until Kafka has acknowledged all accepted records, and the log of idempotency keys.
    /// Returns how many records are left.
    pub async fn flush(&self, deadline: Deadline) -> usize {
        self.keys.flush(deadline).await;
        self.producers.flush(deadline).await
    }
}
