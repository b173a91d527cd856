//! Defines messages, and what workers do with them.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
pub use sluice_api_types::queues::{MAX_DELAY, MAX_HOLD, Outcome};
use sluice_kafka::Record;
use sluice_types::{QueueName, RecordHeaders, Timestamp};

use crate::delivery_time::{DELIVER_AT, DeliveryTime};
use crate::state::{Id, SourceId, TenantId, Token};
use crate::time::millis;
use crate::{ReplayId, SharedClock};

/// Adds the header that lets queues deliver a record only when `delay` has passed after `now`.
pub fn add_delay_header(headers: &mut RecordHeaders, now: Timestamp, delay: Duration) {
    if !delay.is_zero() {
        let time = now.as_millis().saturating_add(millis(delay));
        headers.push(DELIVER_AT, Some(time.to_string().as_bytes()));
    }
}

/// Checks that header, if a client has set it.
///
/// # Errors
/// What is allowed, as a text that follows the name of the field.
pub fn check_delay_header(
    headers: &RecordHeaders,
    clock: &impl SharedClock,
) -> Result<(), &'static str> {
    match DeliveryTime::of(headers) {
        DeliveryTime::Unset => Ok(()),
        DeliveryTime::At(time) if time <= clock.latest().as_millis() + millis(MAX_DELAY) => Ok(()),
        DeliveryTime::At(_) | DeliveryTime::Invalid => Err(
            "can have sluice-deliver-at only as milliseconds since 1970 or an RFC 3339 time, at most 366 days ahead",
        ),
    }
}

pub(crate) fn deliver_at(record: &Record) -> Option<i64> {
    match DeliveryTime::of(&record.headers) {
        DeliveryTime::At(time) => Some(time),
        DeliveryTime::Unset | DeliveryTime::Invalid => None,
    }
}

/// One delivery of a record.
#[derive(Clone, Debug)]
pub struct Message {
    pub record: Arc<Record>,
    pub receipt: Receipt,
    pub tenant: TenantId,
    /// Set if a replay delivers it, or had delivered it before a redrive.
    pub replay: Option<ReplayId>,
    /// How often workers have received the message, including this delivery. At least 1.
    pub delivery_count: u16,
    /// How often it has failed before, including [failures that use no delivery](Action::Unavailable).
    pub failures: u16,
}

impl Deref for Message {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

/// The identifier of one delivery of a message. It is valid on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Receipt {
    pub(crate) id: Id,
    pub(crate) token: Token,
}

impl Receipt {
    const PREFIX: &str = "msg_";
    /// The length of its fields and their checksum, before they are encoded as Base64.
    const BYTES: usize = 24;

    fn checksum(fields: &[u8], queue: &QueueName) -> [u8; 4] {
        let checksum = crc32fast::hash(fields) ^ crc32fast::hash(queue.as_str().as_bytes());
        checksum.to_be_bytes()
    }

    fn encode_fields(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        bytes.extend(self.token.queue.to_be_bytes());
        bytes.extend(self.token.message.to_be_bytes());
        bytes.extend(self.token.lease.to_be_bytes());
        bytes.extend(self.id.source.0.to_be_bytes());
        bytes.extend(self.id.offset.to_be_bytes());
        bytes
    }

    /// Returns the text that clients get. It ends with a checksum, which covers the queue's name.
    pub fn to_text(self, queue: &QueueName) -> String {
        let mut bytes = self.encode_fields();
        bytes.extend(Self::checksum(&bytes, queue));
        let mut text = String::with_capacity(2 * Self::BYTES);
        text.push_str(Self::PREFIX);
        URL_SAFE_NO_PAD.encode_string(bytes, &mut text);
        text
    }

    /// Returns `None` unless the text is exactly a receipt of this queue.
    pub fn parse(text: &str, queue: &QueueName) -> Option<Self> {
        let encoded = text.strip_prefix(Self::PREFIX)?;
        let mut bytes = [0; Self::BYTES];
        let length = URL_SAFE_NO_PAD.decode_slice(encoded, &mut bytes).ok()?;
        let (fields, checksum) = bytes.split_last_chunk()?;
        if length != Self::BYTES || *checksum != Self::checksum(fields, queue) {
            return None;
        }
        Self::decode_fields(fields)
    }

    fn decode_fields(fields: &[u8]) -> Option<Self> {
        let (queue_number, rest) = fields.split_first_chunk()?;
        let (message, rest) = rest.split_first_chunk()?;
        let (lease, rest) = rest.split_first_chunk()?;
        let (source, rest) = rest.split_first_chunk()?;
        Some(Self {
            token: Token {
                queue: u16::from_be_bytes(*queue_number),
                message: u32::from_be_bytes(*message),
                lease: u16::from_be_bytes(*lease),
            },
            id: Id {
                source: SourceId(u32::from_be_bytes(*source)),
                offset: i64::from_be_bytes(rest.try_into().ok()?),
            },
        })
    }
}

/// Between nodes, the fields are one Base64 text. The owner of a queue reads a receipt for every
/// message, and nested objects would take several times as long.
impl Serialize for Receipt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&URL_SAFE_NO_PAD.encode(self.encode_fields()))
    }
}

impl<'de> Deserialize<'de> for Receipt {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let fields = URL_SAFE_NO_PAD.decode(text).map_err(de::Error::custom)?;
        Self::decode_fields(&fields)
            .ok_or_else(|| de::Error::custom("a receipt has the wrong length"))
    }
}

/// The action that a worker requests for a message that it has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The message is done.
    Acknowledge,
    /// The delivery has failed. The message comes again after the queue's backoff, and not before
    /// `min_delay`. After its last delivery it becomes a dead letter instead, with the last reason.
    Fail {
        min_delay: Duration,
        reason: Option<Arc<str>>,
    },
    /// The same, but this delivery does not count, because the receiver could not take any message. HTTP
    /// clients cannot request it.
    Unavailable {
        min_delay: Duration,
        reason: Option<Arc<str>>,
    },
    /// The message comes again after `delay`. This is not a failure, and the delivery does not count.
    Postpone {
        delay: Duration,
        reason: Option<Arc<str>>,
    },
    /// The message becomes a dead letter, with the worker's reason.
    Reject(Option<Arc<str>>),
    /// The worker keeps the message for this time from now on, but not longer than [`MAX_HOLD`] in all.
    Extend(Duration),
}

impl Action {
    /// The most characters of a reason.
    pub const MAX_REASON_LENGTH: usize = sluice_api_types::queues::MAX_REASON_LENGTH;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_keeps_its_form_between_nodes() {
        let receipt = Receipt {
            token: Token {
                queue: 1,
                message: 2,
                lease: 3,
            },
            id: Id {
                source: SourceId(4),
                offset: 5,
            },
        };
        let json = r#""AAEAAAACAAMAAAAEAAAAAAAAAAU""#;
        assert_eq!(serde_json::to_string(&receipt).unwrap(), json);
        assert_eq!(serde_json::from_str::<Receipt>(json).unwrap(), receipt);
        assert!(serde_json::from_str::<Receipt>(r#""AAEA""#).is_err());
    }

    #[test]
    fn a_receipt_is_valid_only_unchanged_and_for_its_queue() {
        let [jobs, mails] = ["jobs", "mails"].map(|name| name.parse().unwrap());
        let id = Id {
            source: SourceId(2),
            offset: 4711,
        };
        let receipt = Receipt {
            id,
            token: Token {
                queue: u16::MAX,
                message: u32::MAX,
                lease: u16::MAX,
            },
        };
        let text = receipt.to_text(&jobs);
        assert_eq!(Receipt::parse(&text, &jobs), Some(receipt));
        assert_eq!(Receipt::parse(&text, &mails), None);
        for changed in [
            &text[..20],
            &text.replacen("AC", "AD", 1),
            &format!("{text}AAAA"),
            "",
        ] {
            assert_eq!(Receipt::parse(changed, &jobs), None, "{changed}");
        }
    }
}
