//! Holds what each session has last reported about itself. Reading it wakes no actor, and sends no
//! request to Kafka.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{ConsumerId, Epoch, Offset, Offsets, TopicPartition};
use tokio::time::Instant;

pub(crate) type Statuses = Mutex<HashMap<ConsumerId, Arc<SessionStatus>>>;

/// The first delivered record of each partition that a client had not committed when it stopped or
/// restarted.
pub(crate) type Uncommitted = Mutex<HashMap<ConsumerId, Offsets>>;

/// The state of a session, at most a second ago.
#[derive(Debug)]
pub struct SessionStatus {
    pub epoch: Epoch,
    /// Whether it has an assignment, which may be empty.
    pub is_running: bool,
    pub has_waiting_poll: bool,
    /// When it last looked for records for a poll.
    pub polled_at: Option<Instant>,
    /// Whether the last response had no records.
    pub was_empty: bool,
    /// Whether the next record waits for its schema, or the last poll has failed for that reason.
    pub awaits_schema: bool,
    /// The time since the last request that renewed the session.
    pub idle_time: Duration,
    pub reaches_kafka: bool,
    /// The error from Kafka that keeps it from joining its group or from reading.
    pub kafka_error: Option<String>,
    pub partitions: Vec<PartitionStatus>,
}

#[derive(Debug)]
pub struct PartitionStatus {
    pub partition: TopicPartition,
    pub position: Offset,
    /// What the session has committed last, or else where it began to read.
    pub committed: Offset,
    /// Whether responses had records that are not committed.
    pub has_uncommitted: bool,
    /// The end of the log at the last fetch. A session whose buffer is full does not fetch.
    pub end: Option<Offset>,
}
