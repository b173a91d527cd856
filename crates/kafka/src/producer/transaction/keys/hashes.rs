//! Hashes stand for keys, for the content of requests and for lanes, so that each has a fixed size.
//! They are stored in Kafka, so what is hashed must never change.

use std::collections::BTreeSet;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sluice_types::{PrincipalName, TopicName};

use crate::transaction::TransactionRequest;

/// The first half of a SHA-256.
type Hash = [u8; 16];

/// A hasher for which different sequences of parts are different inputs.
struct Hasher(Context);

impl Hasher {
    fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    fn add(&mut self, part: &[u8]) {
        self.0.update(&(part.len() as u64).to_be_bytes());
        self.0.update(part);
    }

    fn add_optional(&mut self, part: Option<&[u8]>) {
        self.0.update(&[u8::from(part.is_some())]);
        self.add(part.unwrap_or_default());
    }

    fn add_number(&mut self, number: Option<i64>) {
        let bytes = number.map(i64::to_be_bytes);
        self.add_optional(bytes.as_ref().map(|bytes| &bytes[..]));
    }

    fn finish(self) -> Hash {
        let digest = self.0.finish();
        *digest.as_ref().first_chunk().expect("it has 32 bytes")
    }
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Hash {
    let mut hasher = Hasher::new();
    parts.into_iter().for_each(|part| hasher.add(part));
    hasher.finish()
}

/// The hash of an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHash(Hash);

impl KeyHash {
    /// `source` names where the request has the key, such as a header. Each has its own keys.
    pub fn new(source: &str, key: &[u8]) -> Self {
        Self(hash([source.as_bytes(), key]))
    }
}

/// The hash of what must be the same in all requests with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(Hash);

impl Fingerprint {
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        Self(hash(parts.iter().copied()))
    }

    /// Hashes the records and their formats, as the client has sent them.
    pub fn of_records(request: &TransactionRequest) -> Self {
        let mut hasher = Hasher::new();
        for topic in &request.topics {
            hasher.add(topic.topic.as_str().as_bytes());
            for (format, choice) in [
                (topic.key_format, &topic.key_schema),
                (Some(topic.value_format), &topic.value_schema),
            ] {
                hasher.add(json!(format).to_string().as_bytes());
                hasher.add_optional(choice.message_type.as_ref().map(String::as_bytes));
                hasher.add(
                    json!(choice.schema.as_ref().map(ToString::to_string))
                        .to_string()
                        .as_bytes(),
                );
            }
        }
        for &(of_topic, in_topic) in &request.order {
            let record = &request.topics[of_topic].records[in_topic];
            hasher.add_number(Some(of_topic as i64));
            hasher.add_optional(record.key.as_deref());
            hasher.add_optional(record.value.as_deref());
            hasher.add(&[record.is_key_base64, record.is_value_base64].map(u8::from));
            hasher.add_number(record.partition.map(|partition| partition.get().into()));
            hasher.add_number(record.timestamp.map(|time| time.as_millis()));
            hasher.add_number(
                record
                    .delay_ms
                    .map(|delay| i64::try_from(delay.get()).unwrap_or(i64::MAX)),
            );
            // The header of a delay has another time in each request.
            let added = usize::from(record.delay_ms.is_some());
            let sent = record.headers.len().saturating_sub(added);
            hasher.add_number(Some(sent as i64));
            for header in record.headers.iter().take(sent) {
                hasher.add(header.name);
                hasher.add_optional(header.value);
            }
        }
        Self(hasher.finish())
    }
}

/// The principal and the topics to which a key belongs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaneName {
    pub principal: Option<PrincipalName>,
    pub topics: BTreeSet<TopicName>,
}

impl LaneName {
    pub(super) fn principal(&self) -> &str {
        self.principal.as_ref().map_or("", PrincipalName::as_str)
    }

    /// Returns the text by which all nodes choose the same node for the lane.
    pub fn routing_key(&self) -> String {
        self.id("").to_string()
    }

    /// Clusters with different prefixes share the log, but no keys.
    pub(super) fn id(&self, transaction_prefix: &str) -> LaneId {
        let topics = self.topics.iter().map(TopicName::as_str);
        let names = [transaction_prefix, self.principal()].into_iter();
        LaneId(hash(names.chain(topics).map(str::as_bytes)))
    }
}

/// The hash of a [`LaneName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LaneId(pub(super) Hash);

impl std::fmt::Display for LaneId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
