//! Sends records with a Kafka producer, and reports their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, DeliveryResult, Message, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use rdkafka::util::Timeout;
use rdkafka::{ClientConfig, Statistics};
use sluice_runtime::{BlockingPool, Deadline, Headroom};
use sluice_types::{Clock, Offset, Partition, SystemClock, Timestamp, TopicName};
use tokio::sync::watch;
use tokio::time::Instant;

use super::config::delivery_timeout;
use super::deleted_topics::DeletedTopics;
use super::delivery::PendingRecord;
use super::delivery_error::{self, WriteStatus};
use super::metrics::{ProducerMetrics, SentByteCounters};
use super::record::{RecordError, RecordMetadata};
use super::topic_changes::{KnownUntil, TopicChanges};
use crate::client::{
    self, AccountLogin, CircuitBreaker, ClientUser, LibrdkafkaClient, RefusedLogins, ffi,
};
use crate::{Error, Kafka};

/// How much longer than its delivery timeout a replaced producer is kept for its last records.
const DROP_FLUSH_MARGIN: Duration = Duration::from_secs(12);

/// What librdkafka's error has if Kafka refuses a producer id. Its code only says that it is fatal.
const NO_PRODUCER_ID: &str = "Cluster authorization failed";

/// The shortest time between two searches for withdrawn records.
pub(super) const WITHDRAW_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a search is at least this many times as long as the search.
const WITHDRAW_PAUSE_FACTOR: u32 = 10;

/// A record with the bytes that Kafka gets.
pub(super) struct SerializedRecord<'r> {
    pub(super) key: Option<&'r [u8]>,
    pub(super) value: Option<&'r [u8]>,
    pub(super) partition: Option<Partition>,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) headers: Option<OwnedHeaders>,
}

/// The resources that a Kafka producer needs besides its properties, such as metrics and the
/// circuit breaker.
pub(super) struct ProducerResources {
    pub(super) metrics: Arc<ProducerMetrics>,
    blocking: BlockingPool,
    breaker: Arc<CircuitBreaker>,
    /// Whether the broker is the embedded one, which returns the same timestamp for every record.
    has_embedded_broker: bool,
}

impl ProducerResources {
    /// Collects the resources that a Kafka producer needs.
    pub(super) fn new(kafka: &Kafka, metrics: &Arc<ProducerMetrics>) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            blocking: kafka.blocking.clone(),
            breaker: Arc::clone(kafka.accounts.breaker()),
            has_embedded_broker: kafka.config.has_embedded_broker,
        }
    }
}

/// How long a new producer may wait for a topic's metadata. After that, it continues without them.
const INIT_TIMEOUT: Duration = Duration::from_millis(250);

/// A producer that sends records to Kafka, and reports their outcomes. When it is dropped, it still
/// sends the records in its queue, on the blocking pool.
pub(super) struct KafkaProducer {
    producer: Option<LibrdkafkaClient<ThreadedProducer<DeliveryContext>>>,
    /// Its properties, without a login.
    settings: ClientConfig,
    blocking: BlockingPool,
    next_withdrawal: Mutex<Instant>,
    is_withdrawal_scheduled: AtomicBool,
    pub(super) delivery_timeout: Option<Duration>,
    /// See [`hold_until_flushed`](Self::hold_until_flushed).
    flush_guard: Mutex<Option<watch::Receiver<()>>>,
    pub(super) known_until: KnownUntil,
}

impl KafkaProducer {
    /// Creates a producer. Blocks for a short time.
    pub(super) fn new(
        settings: ClientConfig,
        login: &AccountLogin,
        resources: ProducerResources,
    ) -> Result<Self, Error> {
        let mut client = settings.clone();
        login.apply(&mut client)?;
        let _admission = client::admit_client(Headroom::NEEDED)?;
        let codec = client.get("compression.codec").unwrap_or("none");
        let context = |refused_logins| DeliveryContext {
            refused_logins,
            sent_bytes: resources.metrics.sent_byte_counters(codec),
            metrics: resources.metrics,
            has_fatal_error: AtomicBool::new(false),
            user: ClientUser::of(&client),
            is_of_caller: login.user.is_some(),
            is_denied: AtomicBool::new(false),
            deleted_topics: DeletedTopics::default(),
            breaker: resources.breaker,
            has_embedded_broker: resources.has_embedded_broker,
        };
        Ok(Self {
            producer: Some(ffi::create_observed(&client, context, |_| {})?),
            settings,
            blocking: resources.blocking,
            next_withdrawal: Mutex::new(Instant::now()),
            is_withdrawal_scheduled: AtomicBool::new(false),
            delivery_timeout: delivery_timeout(&client),
            flush_guard: Mutex::default(),
            known_until: KnownUntil::now(),
        })
    }

    fn producer(&self) -> &ThreadedProducer<DeliveryContext> {
        self.producer.as_ref().expect("taken only by drop")
    }

    /// Uses the password of this login, if it has one, for connections that are opened later.
    pub(super) fn set_password(&self, login: &AccountLogin) {
        login.set_password(self.producer().client(), self.settings.clone());
    }

    /// Puts a record into the producer's queue. Does not wait. If this is not possible, returns the
    /// error code and the pending record.
    pub(super) fn send(
        &self,
        topic: &str,
        record: SerializedRecord<'_>,
        mut pending_record: PendingRecord,
    ) -> Result<(), (Code, PendingRecord)> {
        let producer = self.producer();
        pending_record.timestamp = match record.timestamp {
            None if producer.context().has_embedded_broker => Some(SystemClock.now()),
            given => given,
        };
        let time = pending_record.timestamp.map(Timestamp::as_millis);
        let mut sent = BaseRecord::with_opaque_to(topic, Box::new(pending_record));
        sent.key = record.key;
        sent.payload = record.value;
        sent.partition = record.partition.map(Partition::get);
        sent.timestamp = time;
        sent.headers = record.headers;
        let queued = &producer.context().metrics.queued;
        // This must be done before, because the delivery report may come before `send` returns.
        queued.inc();
        producer.send(sent).map_err(|(error, refused)| {
            queued.dec();
            let code = error.rdkafka_error_code().unwrap_or(Code::InvalidArgument);
            if code == Code::Fatal {
                producer
                    .context()
                    .has_fatal_error
                    .store(true, Ordering::Release);
            }
            (code, *refused.delivery_opaque)
        })
    }

    /// Removes the unsent records for which their requests no longer wait. One search serves all
    /// requests, so this does nothing shortly after another one. Returns whether it has searched.
    pub(super) fn withdraw_unsent(&self) -> bool {
        let Some(mut next_withdrawal) = self.next_withdrawal.try_lock() else {
            return false;
        };
        let began = Instant::now();
        if began < *next_withdrawal {
            return false;
        }
        ffi::withdraw(self.producer());
        let pause = WITHDRAW_INTERVAL.max(began.elapsed() * WITHDRAW_PAUSE_FACTOR);
        *next_withdrawal = Instant::now() + pause;
        true
    }

    /// Makes sure that another search follows, for a caller that cannot wait for it.
    pub(super) fn schedule_withdrawal(self: &Arc<Self>) {
        if self.is_withdrawal_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let producer = Arc::clone(self);
        self.blocking.run_later(WITHDRAW_INTERVAL, move || {
            producer
                .is_withdrawal_scheduled
                .store(false, Ordering::Release);
            if !producer.withdraw_unsent() {
                producer.schedule_withdrawal();
            }
        });
    }

    /// Returns whether the producer has failed permanently, and accepts no more records.
    pub(super) fn has_fatal_error(&self) -> bool {
        let context = self.producer().context();
        context.has_fatal_error.load(Ordering::Acquire)
    }

    pub(super) fn has_too_many_deleted_topics(&self) -> bool {
        self.producer().context().deleted_topics.are_too_many()
    }

    /// Keeps a receiver until the producer was dropped and has sent the records in its queue.
    pub(super) fn hold_until_flushed(&self, guard: watch::Receiver<()>) {
        *self.flush_guard.lock() = Some(guard);
    }

    /// Returns whether Kafka refuses this producer completely. A producer that may not write to any
    /// topic cannot become idempotent.
    pub(super) fn is_denied(&self) -> bool {
        let error = self.producer().client().fatal_error();
        error.is_some_and(|(code, _)| code == Code::ClusterAuthorizationFailed)
    }

    /// Returns the error of a record that [`send`](Self::send) has refused.
    pub(super) fn refusal(
        &self,
        code: Code,
        topic: &str,
        partition: i32,
        has_key: bool,
    ) -> RecordError {
        let user = &self.producer().context().user;
        if self.is_denied() {
            return delivery_error::missing_write_acl(user, topic);
        }
        let error = delivery_error::record_error(code, WriteStatus::NotWritten, partition, has_key);
        delivery_error::name_acl(error, code, user, topic)
    }

    /// Counts a record that has not got into the queue.
    pub(super) fn count_error(&self, error: &RecordError) {
        self.producer().context().count_error(error);
    }

    /// Makes the producer get its producer id, without which it sends nothing. librdkafka requests
    /// the id when it receives metadata through a permanent connection. That is the second request,
    /// or it happens half a second later. Blocks.
    pub(super) fn init_producer_id(&self, topic: &str) {
        for _ in 0..2 {
            self.refresh_metadata(topic, INIT_TIMEOUT);
        }
    }

    /// Makes the producer fetch the current partitions of a topic. Blocks.
    pub(super) fn refresh_metadata(&self, topic: &str, wait: Duration) {
        // If this fails, the error appears when the record is sent.
        let _ = self.producer().client().fetch_metadata(Some(topic), wait);
    }

    /// See [`TopicChanges::catch_up`]. Blocks.
    pub(super) fn catch_up(
        &self,
        changes: &TopicChanges,
        topic: &TopicName,
        deadline: Deadline,
    ) -> Result<(), Error> {
        changes.catch_up(
            self.producer().client(),
            &self.known_until,
            [topic],
            deadline,
        )
    }

    /// Waits until the producer's queue has no records. Returns how many records are left. Blocks.
    pub(super) fn flush(&self, wait: Duration) -> i32 {
        let producer = self.producer();
        match producer.flush(wait) {
            Ok(()) => 0,
            // This also counts events that wait for the polling thread, such as statistics.
            Err(_) => producer.in_flight_count(),
        }
    }

    /// Makes the producer fail permanently, for tests.
    #[cfg(test)]
    pub(super) fn raise_fatal_error(&self) {
        client::raise_fatal_error(self.producer().client());
    }
}

impl Drop for KafkaProducer {
    fn drop(&mut self) {
        if let Some(producer) = self.producer.take() {
            let flush_guard = self.flush_guard.get_mut().take();
            let wait = match self.delivery_timeout {
                Some(timeout) => Timeout::After(timeout + DROP_FLUSH_MARGIN),
                None => Timeout::Never,
            };
            // The call continues when the future is dropped.
            drop(self.blocking.run(move || {
                let _ = producer.flush(wait);
                drop(flush_guard);
            }));
        }
    }
}

/// Returns where Kafka has written a record that librdkafka reports as delivered. Returns `None` if
/// there is no offset: then librdkafka has only inferred the success, which can be wrong.
pub(super) fn confirmed_metadata(message: &BorrowedMessage<'_>) -> Option<RecordMetadata> {
    Some(RecordMetadata {
        partition: Partition::new(message.partition()).ok()?,
        offset: Offset::new(message.offset()).ok()?,
        timestamp: message.timestamp().to_millis().map(Timestamp::from_millis),
    })
}

/// The handler of the callbacks of librdkafka.
struct DeliveryContext {
    metrics: Arc<ProducerMetrics>,
    sent_bytes: SentByteCounters,
    /// Whether there was a fatal error, after which nothing more can be sent.
    has_fatal_error: AtomicBool,
    user: ClientUser,
    /// Whether the user is that of a login or a role, and not the node's own.
    is_of_caller: bool,
    /// Whether Kafka refuses it a producer id, because the user may write to no topic.
    is_denied: AtomicBool,
    deleted_topics: DeletedTopics,
    breaker: Arc<CircuitBreaker>,
    has_embedded_broker: bool,
    refused_logins: RefusedLogins,
}

impl ClientContext for DeliveryContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        client::forward_log(level as i32, facility, message);
    }

    fn stats(&self, statistics: Statistics) {
        // Other clients may have lost their connections only because they cannot make new ones.
        if statistics
            .brokers
            .values()
            .any(|broker| broker.state == "UP")
        {
            self.breaker.note_response();
        }
        self.deleted_topics.count(&statistics);
        self.sent_bytes
            .add_totals(statistics.txmsg_bytes, statistics.tx_bytes);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.refused_logins.note(&error);
        if reason.contains(NO_PRODUCER_ID) {
            tracing::debug!(reason, "kafka refuses a producer");
            self.is_denied.store(true, Ordering::Release);
            self.has_fatal_error.store(true, Ordering::Release);
        } else if error.rdkafka_error_code() == Some(Code::Fatal) {
            tracing::error!(reason, "a producer has failed and is replaced");
            self.has_fatal_error.store(true, Ordering::Release);
        }
    }
}

impl ffi::ResponseObserver for DeliveryContext {}

impl ProducerContext for DeliveryContext {
    type DeliveryOpaque = Box<PendingRecord>;

    fn delivery(&self, result: &DeliveryResult<'_>, pending_record: Box<PendingRecord>) {
        let outcome = match result {
            Ok(message) => {
                self.breaker.note_response();
                self.record_metadata(message, &pending_record)
            }
            Err((error, message)) => match error.rdkafka_error_code() {
                Some(ffi::WITHDRAWN) => Err(pending_record.withdrawal_error()),
                code => {
                    let code = code.unwrap_or(Code::Fail);
                    Err(self.explain(failure(code, message), code, message.topic()))
                }
            },
        };
        self.metrics.queued.dec();
        match &outcome {
            Ok(_) => self.metrics.records.inc(),
            Err(error) => self.count_error(error),
        }
        pending_record.complete(outcome);
    }
}

impl DeliveryContext {
    /// Names the ACL for whose lack a record was not written.
    fn explain(&self, error: RecordError, code: Code, topic: &str) -> RecordError {
        match error {
            // The record was dropped when the producer failed.
            RecordError::KafkaUnavailable(_) if self.is_denied.load(Ordering::Acquire) => {
                delivery_error::missing_write_acl(&self.user, topic)
            }
            error => delivery_error::name_acl(error, code, &self.user, topic),
        }
    }

    /// What a caller's own ACLs deny is no failure of the node, and raises no alert.
    fn count_error(&self, error: &RecordError) {
        if !(self.is_of_caller && matches!(error, RecordError::AccessDenied(_))) {
            self.metrics.count_error(error);
        }
    }

    fn record_metadata(
        &self,
        message: &BorrowedMessage<'_>,
        pending_record: &PendingRecord,
    ) -> Result<RecordMetadata, RecordError> {
        let unconfirmed =
            "Kafka did not return the offset of the record, which may have been written";
        let mut written = confirmed_metadata(message)
            .ok_or_else(|| RecordError::OutcomeUnknown(unconfirmed.into()))?;
        if self.has_embedded_broker {
            written.timestamp = pending_record.timestamp;
        }
        Ok(written)
    }
}

/// Returns the error of a record that was not acknowledged.
fn failure(code: Code, message: &BorrowedMessage<'_>) -> RecordError {
    let status = if client::may_be_written(message) {
        WriteStatus::MaybeWritten
    } else {
        WriteStatus::NotWritten
    };
    let has_key = message.key().is_some();
    delivery_error::record_error(code, status, message.partition(), has_key)
}
