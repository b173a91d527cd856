//! Defines the names of queues.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{GroupId, TopicName};

/// The error for a text that is not a valid name of a queue. The message continues a sentence that
/// begins with the text or its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must have 1 to {max} characters of A-Z a-z 0-9 . _ -, and not be \".\" or \"..\"",
    max = QueueName::MAX_LEN
)]
pub struct InvalidQueueName;

/// The name of a queue: 1 to 200 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`. It can be
/// part of a URL path and of the name of a topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct QueueName(GroupId);

impl QueueName {
    /// How the name of a default dead-letter topic ends.
    pub const DEAD_LETTER_SUFFIX: &str = ".dead-letters";

    /// The limit on the number of characters. The names of a queue's own topics are longer, and
    /// must stay within [`TopicName::MAX_LEN`].
    pub const MAX_LEN: usize = 200;

    /// Returns the name of the queue that would use this group, or `None` if no queue can.
    pub fn for_group(group: &GroupId) -> Option<Self> {
        group.as_str().parse().ok()
    }

    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the Kafka group in which the queue shows its progress. It has the same name.
    pub fn group(&self) -> &GroupId {
        &self.0
    }

    /// Returns `QUEUE.dead-letters`, the dead-letter topic of a queue that names none.
    pub fn default_dead_letter_topic(&self) -> TopicName {
        format!("{self}{}", Self::DEAD_LETTER_SUFFIX)
            .parse()
            .expect("the name of a queue is a short topic name")
    }
}

impl FromStr for QueueName {
    type Err = InvalidQueueName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > Self::MAX_LEN || text.parse::<TopicName>().is_err() {
            return Err(InvalidQueueName);
        }
        text.parse().map(Self).map_err(|_| InvalidQueueName)
    }
}

impl TryFrom<String> for QueueName {
    type Error = InvalidQueueName;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<QueueName> for String {
    fn from(name: QueueName) -> Self {
        name.0.into()
    }
}

impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_every_group_id_is_the_name_of_a_queue() {
        let too_long = "q".repeat(QueueName::MAX_LEN + 1);
        for text in ["a/b", "a b", "é", ".", "..", too_long.as_str()] {
            let group: GroupId = text.parse().unwrap();
            assert_eq!(QueueName::for_group(&group), None, "{text}");
        }
    }

    #[test]
    fn the_longest_name_has_a_group_and_a_dead_letter_topic() {
        let text = "q".repeat(QueueName::MAX_LEN);
        let name: QueueName = text.parse().unwrap();
        assert_eq!(name.group().as_str(), text);
        let topic = name.default_dead_letter_topic();
        assert_eq!(topic.as_str(), format!("{text}.dead-letters"));
    }
}
