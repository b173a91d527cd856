//! Holds what each session has last reported about itself. Reading it wakes no actor, and sends no
//! request to Kafka.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{ConsumerId, Epoch, Offset, Offsets, TopicName, TopicPartition};
use tokio::time::Instant;

pub(crate) type Statuses = Mutex<HashMap<ConsumerId, Arc<SessionStatus>>>;

pub(crate) type Uncommitted = Mutex<HashMap<ConsumerId, ClientStop>>;

/// A client that has stopped or restarted without committing all that it had got.
#[derive(Debug)]
pub struct ClientStop {
    /// The first such record of each partition.
    pub offsets: Offsets,
    /// Whether its session has expired. Otherwise the client has deleted it, or subscribed again.
    pub has_expired: bool,
}

/// The topics that a session's pattern matches, but that it does not read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOutTopics {
    /// Kafka's ACLs do not let the session read these.
    pub unreadable: Vec<TopicName>,
    /// How many the session has no room for.
    pub over_limit: usize,
}

/// A client whose responses are kept small, because it would need too long for larger ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowClient {
    pub time_per_record: Duration,
    /// The records that it processes in half of its session timeout.
    pub max_records: u32,
}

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
    /// The topics that this error names.
    pub topics_in_error: Vec<TopicName>,
    pub partitions: Vec<PartitionStatus>,
    pub left_out: LeftOutTopics,
    /// Topics that the group's leader has assigned to it without a subscription. It does not read them.
    pub unsubscribed: Vec<TopicName>,
    pub slow_client: Option<SlowClient>,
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
