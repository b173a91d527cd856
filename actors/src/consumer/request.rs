//! Defines the requests that a program sends to its consumer's task, and the records that it gets.

use sluice_types::{Offset, Offsets, TopicPartition};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::record::ConsumerRecord;
use crate::Error;

/// Sends the answer to a request.
pub(super) type ConsumerReply<T> = oneshot::Sender<Result<T, Error>>;

/// Carries a request of the program to its consumer.
pub(super) enum ConsumerRequest {
    Poll {
        until: Instant,
        reply: ConsumerReply<PolledBatch>,
    },
    Commit {
        until: Instant,
        reply: ConsumerReply<Offsets>,
    },
    Seek {
        topic_partition: TopicPartition,
        offset: Offset,
        until: Instant,
        reply: ConsumerReply<()>,
    },
    Position {
        topic_partition: TopicPartition,
        until: Instant,
        reply: ConsumerReply<Offset>,
    },
    Close {
        until: Instant,
        reply: ConsumerReply<()>,
    },
}

/// Holds a poll that waits for records.
pub(super) struct QueuedPoll {
    pub(super) until: Instant,
    pub(super) reply: ConsumerReply<PolledBatch>,
}

/// Tracks records that the caller has not acknowledged yet.
pub(super) struct InFlightBatch {
    pub(super) number: u64,
    pub(super) ack: oneshot::Receiver<()>,
}

/// Carries the records of one poll to the caller. They count as delivered when it sends `ack`.
pub(super) struct PolledBatch {
    pub(super) records: Vec<ConsumerRecord>,
    pub(super) ack: oneshot::Sender<()>,
}
