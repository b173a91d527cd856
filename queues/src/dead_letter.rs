//! Defines dead letters: messages that are not delivered any more.

use std::sync::Arc;

use async_trait::async_trait;
use sluice_types::{GroupId, TopicName};

use crate::Message;

/// Writes dead letters to Kafka. The node implements it with its producers.
#[async_trait]
pub trait DeadLetterWriter: Send + Sync + 'static {
    /// Writes a record, and returns when it is stored on all in-sync replicas.
    ///
    /// # Errors
    /// Why it may not have been written.
    async fn write(&self, letter: DeadLetter) -> Result<(), DeadLetterError>;
}

/// Tells why a dead letter may not have been written to Kafka.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadLetterError {
    /// Kafka does not have the topic for dead letters.
    #[error("the topic does not exist")]
    TopicNotFound,
    /// Another reason, as text.
    #[error("{0}")]
    Other(String),
}

/// Holds a message that its queue does not deliver any more.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// The topic for dead letters.
    pub topic: TopicName,
    /// The queue.
    pub queue: GroupId,
    /// The message.
    pub message: Arc<Message>,
    /// Why the message became a dead letter.
    pub reason: DeadLetterReason,
}

/// Tells why a message became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterReason {
    /// A client rejected the message.
    Rejected,
    /// The message was delivered as often as the queue allows.
    MaxDeliveries,
    /// The message could not be read in any delivery: its batch is damaged, or has a format from
    /// before Kafka 0.11. So key, value and headers are missing. The original stays in its topic.
    Unreadable,
}
