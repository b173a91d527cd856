//! Defines the names and ids of topics, and the numbers of partitions.

use std::fmt;
use std::num::NonZeroU128;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::id::text_conversions;

/// The reason why a text is not a valid topic name, or a number not a valid partition. The message
/// continues a sentence that begins with the text or its field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTopic {
    /// The text is empty or longer than Kafka allows.
    #[error("must have 1 to {max} characters, not {0}", max = TopicName::MAX_LEN)]
    Length(usize),
    /// The text has a character that Kafka does not allow.
    #[error("may contain only A-Z a-z 0-9 . _ -, not {0:?}")]
    Character(char),
    /// `.` and `..` are reserved names.
    #[error("may not be `.` or `..`")]
    Reserved,
    /// Partition numbers are 0 to 2147483647.
    #[error("must be a partition number from 0 to {max}, not {0:?}", max = i32::MAX)]
    Partition(String),
}

/// The name of a Kafka topic: 1 to 249 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`.
///
/// The rule is Kafka's own (`org.apache.kafka.common.internals.Topic`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicName(Arc<str>);

static RESERVED_PREFIX: OnceLock<TopicName> = OnceLock::new();

impl TopicName {
    /// The limit on the number of characters of a topic name.
    pub const MAX_LEN: usize = 249;

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The prefix of the names of Sluice's own topics, unless another prefix is set.
    pub const DEFAULT_RESERVED_PREFIX: &str = "__sluice-";

    /// Sets the prefix of Sluice's own topics for this process. Only the first call has an effect.
    pub fn set_reserved_prefix(prefix: &Self) {
        RESERVED_PREFIX.get_or_init(|| prefix.clone());
    }

    /// Returns the prefix of Sluice's own topics.
    pub fn reserved_prefix() -> &'static str {
        (RESERVED_PREFIX.get()).map_or(Self::DEFAULT_RESERVED_PREFIX, Self::as_str)
    }

    /// Returns whether Sluice keeps data of its own in this topic. For clients, it does not exist.
    /// Topics with the default prefix stay hidden if another one is set.
    pub fn is_reserved(&self) -> bool {
        // Kafka refuses a topic whose name differs from that of another only in `.` and `_`.
        let is_same =
            |pair: (u8, u8)| matches!(pair, (b'.' | b'_', b'.' | b'_')) || pair.0 == pair.1;
        let has = |prefix: &str| {
            self.0.len() >= prefix.len() && self.0.bytes().zip(prefix.bytes()).all(is_same)
        };
        has(Self::DEFAULT_RESERVED_PREFIX) || has(Self::reserved_prefix())
    }

    /// Returns whether the topic belongs to Kafka or to Sluice. Lists and patterns leave it out.
    pub fn is_internal(&self) -> bool {
        self.0.starts_with("__") || self.is_reserved()
    }
}

impl std::borrow::Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for TopicName {
    type Err = InvalidTopic;

    fn from_str(text: &str) -> Result<Self, InvalidTopic> {
        let length = text.chars().count();
        if length == 0 || length > Self::MAX_LEN {
            return Err(InvalidTopic::Length(length));
        }
        if matches!(text, "." | "..") {
            return Err(InvalidTopic::Reserved);
        }
        match text
            .chars()
            .find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-'))
        {
            Some(character) => Err(InvalidTopic::Character(character)),
            None => Ok(Self(text.into())),
        }
    }
}

text_conversions!(TopicName);

/// The id that Kafka gives a topic when it is created. A topic that is deleted and created
/// again has the same name and another id. Its text is that of Kafka's own tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicId(NonZeroU128);

impl TopicId {
    /// Makes a topic id from a number. Returns `None` for zero: the broker does not know topic ids.
    pub fn new(number: u128) -> Option<Self> {
        NonZeroU128::new(number).map(Self)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        Self::new(u128::from_be_bytes(bytes.try_into().ok()?))
    }

    /// Returns the topic id as a number, which is never zero.
    pub fn get(self) -> u128 {
        self.0.get()
    }
}

impl TryFrom<String> for TopicId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
            .ok_or_else(|| format!("a topic id is 16 bytes in base64url, not {text:?}"))
    }
}

impl From<TopicId> for String {
    fn from(id: TopicId) -> Self {
        URL_SAFE_NO_PAD.encode(id.get().to_be_bytes())
    }
}

/// The number of a partition in its topic: 0 to 2,147,483,647.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "i32", into = "i32")]
pub struct Partition(i32);

impl Partition {
    /// Makes a partition number.
    ///
    /// # Errors
    /// Refuses negative numbers.
    pub fn new(number: i32) -> Result<Self, InvalidTopic> {
        if number < 0 {
            return Err(InvalidTopic::Partition(number.to_string()));
        }
        Ok(Self(number))
    }

    /// Returns the partition number, which is never negative.
    pub fn get(self) -> i32 {
        self.0
    }
}

impl TryFrom<i32> for Partition {
    type Error = InvalidTopic;

    fn try_from(number: i32) -> Result<Self, InvalidTopic> {
        Self::new(number)
    }
}

impl From<Partition> for i32 {
    fn from(partition: Partition) -> Self {
        partition.0
    }
}

impl FromStr for Partition {
    type Err = InvalidTopic;

    /// Parses decimal digits without sign and without leading zeros.
    fn from_str(text: &str) -> Result<Self, InvalidTopic> {
        let plain =
            text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
        match text.parse() {
            Ok(number) if plain => Ok(Self(number)),
            _ => Err(InvalidTopic::Partition(text.to_owned())),
        }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicPartition {
    pub topic: TopicName,
    pub partition: Partition,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}]", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_follow_kafkas_rule() {
        assert!("orders.v2_x-1".parse::<TopicName>().is_ok());
        assert_eq!("..".parse::<TopicName>(), Err(InvalidTopic::Reserved));
        assert_eq!(
            "a b".parse::<TopicName>(),
            Err(InvalidTopic::Character(' '))
        );
        assert_eq!(
            "t".repeat(250).parse::<TopicName>(),
            Err(InvalidTopic::Length(250))
        );
    }

    #[test]
    fn a_partition_key_is_plain_digits() {
        assert_eq!("12".parse::<Partition>().map(Partition::get), Ok(12));
        for refused in ["-1", "+1", "01", "", "1.0", "2147483648"] {
            assert!(
                refused.parse::<Partition>().is_err(),
                "{refused:?} was taken"
            );
        }
    }
}
