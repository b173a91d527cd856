//! Knows what a topic accepts. No I/O.
//!
//! A record that Kafka refuses aborts its transaction, and a `read_uncommitted` consumer gets the
//! other records of that transaction again when they are repeated. So a request shares a transaction
//! only if the settings of its topics allow it, or if Kafka has already accepted such a request.
//! Any other runs alone. A user can lack the ACL to see the settings.

use std::collections::BTreeMap;

use rdkafka::message::Headers;
use sluice_types::{Clock, SystemClock, TopicName};

use crate::transaction::TransactionRecord;
use crate::{Compression, RecordError};

/// The default `batch.size` of Java's producer, which a topic is assumed to accept.
pub(super) const ASSUMED_BATCH_BYTES: usize = 16 << 10;
/// The most bytes that Kafka's format adds to a batch with one record, and to each header.
const BATCH_OVERHEAD: usize = 61 + 28;
const HEADER_OVERHEAD: usize = 10;
/// How much a timestamp can seem older or newer to the broker than to the node.
const TIME_MARGIN_MS: i64 = 60_000;

/// What records ask of a topic. In each field, a topic that accepts a value accepts all lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Demands {
    /// The most bytes of a batch with one of the records.
    batch_bytes: usize,
    lacks_key: bool,
    /// How far a timestamp is in the past, and in the future.
    age_ms: i64,
    lead_ms: i64,
    /// The highest partition that a record names. The producer may not know a new one yet.
    partition: i32,
}

impl Demands {
    pub(super) fn by_topic(records: &[TransactionRecord]) -> BTreeMap<TopicName, Self> {
        let now_ms = SystemClock.now().as_millis();
        let mut all = BTreeMap::<TopicName, Self>::new();
        for record in records {
            let demands = all.entry(record.topic.clone()).or_default();
            *demands = demands.max(Self::of(record, now_ms));
        }
        all
    }

    fn of(record: &TransactionRecord, now_ms: i64) -> Self {
        let time_ms = record.timestamp.map_or(now_ms, |time| time.as_millis());
        let headers = record.headers.as_ref().map_or(0, Headers::count);
        Self {
            batch_bytes: own_bytes(record) + BATCH_OVERHEAD + headers * HEADER_OVERHEAD,
            lacks_key: record.key.is_none(),
            age_ms: now_ms.saturating_sub(time_ms),
            lead_ms: time_ms.saturating_sub(now_ms),
            partition: record.partition.map_or(0, |partition| partition.get()),
        }
    }

    fn max(self, other: Self) -> Self {
        Self {
            batch_bytes: self.batch_bytes.max(other.batch_bytes),
            lacks_key: self.lacks_key || other.lacks_key,
            age_ms: self.age_ms.max(other.age_ms),
            lead_ms: self.lead_ms.max(other.lead_ms),
            partition: self.partition.max(other.partition),
        }
    }
}

/// Returns the bytes of the key, the value and the headers.
fn own_bytes(record: &TransactionRecord) -> usize {
    let headers = record.headers.iter().flat_map(Headers::iter);
    let of_headers = headers.map(|it| it.key.len() + it.value.map_or(0, <[u8]>::len));
    let of_rest = record.key.iter().chain(&record.value).map(Vec::len);
    of_headers.chain(of_rest).sum()
}

/// The settings of a topic for which Kafka refuses records. `None` stands for a hidden one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Settings {
    max_batch_bytes: Option<usize>,
    is_compacted: Option<bool>,
    max_age_ms: Option<i64>,
    max_lead_ms: Option<i64>,
}

impl Settings {
    fn parse(configs: &BTreeMap<String, String>) -> Self {
        let number = |name: &str| configs.get(name)?.parse::<i64>().ok();
        // Kafka 3.6 has replaced the setting for both directions by one for each.
        let time_limit = |name| {
            let limits = [name, "message.timestamp.difference.max.ms"].map(number);
            limits.into_iter().flatten().min()
        };
        let policy = configs.get("cleanup.policy");
        Self {
            max_batch_bytes: number("max.message.bytes").and_then(|it| it.try_into().ok()),
            is_compacted: policy.map(|policy| policy.contains("compact")),
            max_age_ms: time_limit("message.timestamp.before.max.ms"),
            max_lead_ms: time_limit("message.timestamp.after.max.ms"),
        }
    }

    fn allowed(&self) -> Demands {
        let within = |limit: Option<i64>| limit.map_or(0, |ms| (ms - TIME_MARGIN_MS).max(0));
        Demands {
            batch_bytes: self.max_batch_bytes.unwrap_or(ASSUMED_BATCH_BYTES),
            lacks_key: self.is_compacted == Some(false),
            age_ms: within(self.max_age_ms),
            lead_ms: within(self.max_lead_ms),
            partition: 0,
        }
    }
}

/// What is known about the records that a topic accepts.
#[derive(Debug, Default)]
pub(super) struct TopicLimits {
    settings: Settings,
    accepted: Demands,
}

impl TopicLimits {
    /// Takes the topic's current settings; none if they are hidden.
    pub(super) fn set_configs(&mut self, configs: &BTreeMap<String, String>) {
        let settings = Settings::parse(configs);
        if settings != self.settings {
            self.settings = settings;
            self.forget_accepted();
        }
    }

    pub(super) fn max_batch_bytes(&self) -> Option<usize> {
        self.settings.max_batch_bytes
    }

    /// Returns whether Kafka is expected to accept such records.
    pub(super) fn covers(&self, demands: Demands) -> bool {
        let known = self.settings.allowed().max(self.accepted);
        known.max(demands) == known
    }

    pub(super) fn note_accepted(&mut self, mut demands: Demands, compression: Compression) {
        if compression != Compression::None {
            // Other records of this size may compress less.
            demands.batch_bytes = 0;
        }
        self.accepted = self.accepted.max(demands);
    }

    pub(super) fn forget_accepted(&mut self) {
        self.accepted = Demands::default();
    }

    /// Returns why Kafka would certainly refuse a record.
    pub(super) fn refusal(
        &self,
        record: &TransactionRecord,
        compression: Compression,
    ) -> Option<RecordError> {
        if self.settings.is_compacted == Some(true) && record.key.is_none() {
            let reason = "compacted topics accept no record without a key";
            return Some(RecordError::Invalid(reason.into()));
        }
        let limit = self.settings.max_batch_bytes?;
        let is_too_large = compression == Compression::None && own_bytes(record) > limit;
        is_too_large.then_some(RecordError::TooLarge { limit: None })
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Timestamp;

    use super::*;

    #[test]
    fn with_hidden_settings_a_request_shares_a_transaction_after_kafka_has_accepted_its_like() {
        let demands = |record: &TransactionRecord| {
            let by_topic = Demands::by_topic(std::slice::from_ref(record));
            by_topic.into_values().next().unwrap()
        };
        let without_key = TransactionRecord::new("orders".parse().unwrap(), "1");
        let usual = without_key.clone().with_key("k");
        let mut large = usual.clone();
        large.value = Some(vec![0; 100_000]);
        let mut old = usual.clone();
        old.timestamp = Some(Timestamp::from_millis(1));

        let mut limits = TopicLimits::default();
        assert!(limits.covers(demands(&usual)));
        for doubtful in [&without_key, &large, &old].map(demands) {
            assert!(!limits.covers(doubtful));
            limits.note_accepted(doubtful, Compression::None);
            assert!(limits.covers(doubtful));
        }
        let compacted = [("cleanup.policy".to_owned(), "compact".to_owned())];
        limits.set_configs(&compacted.into());
        assert!(!limits.covers(demands(&without_key)));
        assert!(limits.refusal(&without_key, Compression::None).is_some());
    }
}
