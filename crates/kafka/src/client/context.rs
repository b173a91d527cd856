//! Handles the callbacks of librdkafka. They make no decisions and only post events.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::TopicPartitionList;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, RebalanceProtocol};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::types::RDKafkaRespErr;
use sluice_types::{Partitions, TopicPartition};
use tokio::time::Instant;

use super::ffi;
use super::ffi::{NativeRecord, ResponseObserver};
use super::librdkafka_client::RefusedLogins;
use super::librdkafka_log::forward_log;
use super::partition_lists::partition_list;

const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const HEARTBEAT: i16 = 12;
const SYNC_GROUP: i16 = 14;
/// `SaslHandshake`, `ApiVersions` and `SaslAuthenticate`. After them, a connection can still fail
/// without a further report that all brokers are down.
const HANDSHAKE: [i16; 3] = [17, 18, 36];

/// How long a new consumer may wait for its first response. librdkafka reports addresses that drop
/// packets only after half a minute.
const FIRST_RESPONSE_TIME: Duration = Duration::from_secs(5);

/// A rebalance or an error that was posted while librdkafka was polled.
#[derive(Debug)]
pub enum KafkaEvent {
    /// The group assigns these partitions. librdkafka waits until they are assigned.
    Assign(Partitions),
    /// The group revokes these partitions. librdkafka waits until they are unassigned.
    Revoke(Partitions),
    /// An error. librdkafka usually recovers from it.
    Error {
        code: Option<RDKafkaErrorCode>,
        reason: String,
    },
}

/// A rebalance for which librdkafka waits for a response. It begins no other one until then.
#[derive(Debug)]
enum PendingRebalance {
    Assign,
    Revoke(Partitions),
}

/// The receiver of rdkafka's callbacks for a Kafka consumer, which stores their events.
#[derive(Default)]
pub(crate) struct CallbackContext {
    events: Mutex<VecDeque<KafkaEvent>>,
    pending_rebalance: Mutex<Option<PendingRebalance>>,
    is_auto_applying: AtomicBool,
    /// How many commits have got no response.
    pub(super) lost_commits: AtomicU64,
    /// From when the consumer counts as disconnected, unless a broker responds.
    pub(super) disconnected_at: Mutex<Option<Instant>>,
    /// What a member needs to join, or a consumer outside the group to commit.
    pub(super) permit: OnceLock<Weak<dyn Fn() -> bool + Send + Sync>>,
    /// When the coordinator has last responded to a heartbeat or ended a rebalance.
    pub(super) last_heartbeat: Mutex<Option<Instant>>,
    first_coordinator: OnceLock<i32>,
    pub(super) has_changed_coordinator: AtomicBool,
    refused_logins: RefusedLogins,
}

impl CallbackContext {
    /// Creates the callback context of a Kafka consumer, without events.
    pub(super) fn new(refused_logins: RefusedLogins) -> Self {
        Self {
            refused_logins,
            disconnected_at: Mutex::new(Some(Instant::now() + FIRST_RESPONSE_TIME)),
            ..Self::default()
        }
    }

    pub(super) fn has_permit(&self) -> bool {
        let permit = self.permit.get();
        permit.is_none_or(|it| it.upgrade().is_some_and(|permit| permit()))
    }

    /// Takes the next rebalance or error that a callback has posted.
    pub(crate) fn next_event(&self) -> Option<KafkaEvent> {
        self.events.lock().pop_front()
    }

    /// Records that the last posted rebalance was answered.
    pub(crate) fn clear_pending_rebalance(&self) {
        self.pending_rebalance.lock().take();
    }

    /// Handles an event in which the group assigns or revokes partitions.
    pub(super) fn handle_rebalance(
        &self,
        consumer: &BaseConsumer<Self>,
        what: RDKafkaRespErr,
        list: &[RawTopicPartition],
    ) {
        let partitions: Partitions = list.iter().map(|listed| listed.at.clone()).collect();
        let assigns = what == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS;
        let (rebalance, event) = if assigns {
            (PendingRebalance::Assign, KafkaEvent::Assign(partitions))
        } else {
            let revoke = PendingRebalance::Revoke(partitions.clone());
            (revoke, KafkaEvent::Revoke(partitions))
        };
        if self.is_auto_applying.load(Ordering::Acquire) {
            apply_rebalance(consumer, &rebalance);
        } else {
            *self.pending_rebalance.lock() = Some(rebalance);
            self.post_event(event);
        }
    }

    fn post_event(&self, event: KafkaEvent) {
        self.events.lock().push_back(event);
    }
}

impl ResponseObserver for CallbackContext {
    fn observe(&self, api_key: i16, broker: Option<i32>) {
        if broker.is_some() && !HANDSHAKE.contains(&api_key) {
            *self.disconnected_at.lock() = None;
        }
        // A response to `JoinGroup` does not count: it may say that the group has removed the member.
        if broker.is_some() && matches!(api_key, HEARTBEAT | SYNC_GROUP) {
            *self.last_heartbeat.lock() = Some(Instant::now());
        }
        match (api_key, broker) {
            (OFFSET_COMMIT, None) => {
                self.lost_commits.fetch_add(1, Ordering::Release);
            }
            (OFFSET_COMMIT | OFFSET_FETCH | SYNC_GROUP, Some(broker))
                if *self.first_coordinator.get_or_init(|| broker) != broker =>
            {
                self.has_changed_coordinator.store(true, Ordering::Release);
            }
            _ => {}
        }
    }
}

impl ClientContext for CallbackContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        forward_log(level as i32, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.refused_logins.note(&error);
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::AllBrokersDown) {
            *self.disconnected_at.lock() = Some(Instant::now());
        }
        self.post_event(KafkaEvent::Error {
            code: error.rdkafka_error_code(),
            reason: reason.to_owned(),
        });
    }
}

impl ConsumerContext for CallbackContext {
    // This is called while the consumer is being closed. Before that, `KafkaConsumer` takes such
    // events from the queue itself.
    fn rebalance(
        &self,
        consumer: &BaseConsumer<Self>,
        what: RDKafkaRespErr,
        list: &mut TopicPartitionList,
    ) {
        self.handle_rebalance(consumer, what, &ffi::read_list(list));
    }
}

/// Makes the consumer response rebalances automatically from now on, because nothing handles its
/// events any more. It accepts no partitions and gives all of them back. A rebalance that was
/// posted and waits for its response is answered too, because otherwise librdkafka would not leave
/// the group or close.
///
/// A rebalance that was not polled yet must not be answered here. Otherwise its callback would
/// later run while the consumer is being closed, and would wait forever.
pub(crate) fn auto_apply_rebalances(consumer: &BaseConsumer<CallbackContext>) {
    let context = consumer.context();
    context.is_auto_applying.store(true, Ordering::Release);
    let pending_rebalance = context.pending_rebalance.lock().take();
    if let Some(rebalance) = pending_rebalance {
        apply_rebalance(consumer, &rebalance);
    }
}

fn apply_rebalance(consumer: &BaseConsumer<CallbackContext>, rebalance: &PendingRebalance) {
    let responded = match rebalance {
        PendingRebalance::Assign => assign_nothing(consumer),
        PendingRebalance::Revoke(partitions) => unassign_revoked(consumer, partitions),
    };
    if let Err(error) = responded {
        tracing::debug!(%error, "cannot apply the last rebalance of a consumer");
    }
}

fn assign_nothing(consumer: &BaseConsumer<CallbackContext>) -> KafkaResult<()> {
    let nothing = TopicPartitionList::new();
    match consumer.rebalance_protocol() {
        RebalanceProtocol::Cooperative => consumer.incremental_assign(&nothing),
        RebalanceProtocol::Eager | RebalanceProtocol::None => consumer.assign(&nothing),
    }
}

/// Gives revoked partitions back. Partitions that were assigned but never accepted are left out:
/// librdkafka refuses to unassign them, and would then wait forever.
pub(super) fn unassign_revoked(
    consumer: &BaseConsumer<CallbackContext>,
    revoked: &Partitions,
) -> KafkaResult<()> {
    match consumer.rebalance_protocol() {
        RebalanceProtocol::Cooperative => {}
        RebalanceProtocol::Eager | RebalanceProtocol::None => return consumer.unassign(),
    }
    let assigned = ffi::read_list(&consumer.assignment()?).into_iter();
    let held = assigned.map(|it| it.at).filter(|at| revoked.contains(at));
    consumer.incremental_unassign(&partition_list(&held.collect()))
}

/// The first event in a consumer's queue, such as a record or a rebalance.
pub(crate) enum QueueEvent<'q> {
    Record(NativeRecord<'q>),
    Failed {
        error: RDKafkaErrorCode,
        reason: String,
        /// The partition, if the error concerns only one.
        partition: Option<RawTopicPartition>,
    },
    Rebalance {
        what: RDKafkaRespErr,
        partitions: Vec<RawTopicPartition>,
    },
    /// A log line, which was forwarded, or an event that is not used here.
    Other,
}

/// The result of one offset commit.
#[derive(Debug)]
pub(crate) struct CommitEvent {
    /// The number that was sent with the commit to identify its result.
    pub number: u64,
    /// Why the whole commit failed.
    pub error: Option<RDKafkaErrorCode>,
    /// The result of each partition. It may be empty if the whole commit failed.
    pub partitions: Vec<RawTopicPartition>,
}

/// A partition from a list of librdkafka, with its committed offset.
#[derive(Debug)]
pub(crate) struct RawTopicPartition {
    pub at: TopicPartition,
    /// The raw offset. It is negative if there is none.
    pub offset: i64,
    /// The text that the committing client stored. Bytes that are not UTF-8 are replaced.
    pub metadata: String,
    pub error: Option<RDKafkaErrorCode>,
}
