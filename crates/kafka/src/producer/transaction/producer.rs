//! Runs transactions with one producer of librdkafka. All functions *block*.
//!
//! All transactions of a producer have the same epoch, so Kafka cannot tell to which of them a request
//! belongs. librdkafka repeats a request whose response is lost, and the first copy may arrive later:
//! an EndTxn would commit half of the next transaction, and a TxnOffsetCommit would replace its
//! offsets. So a producer that has lost such a response runs no further transaction.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{DeliveryResult, Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, Statistics, TopicPartitionList};
use sluice_runtime::Deadline;
use sluice_types::{Partition, Timestamp, TopicName};

use super::Commits;
use crate::AclOperation::{Read, Write};
use crate::client::ffi::{ResponseObserver, create_observed};
use crate::client::{self, ClientUser, ClosedOnDrop, Closer, LibrdkafkaClient, RefusedLogins};
use crate::producer::config::override_properties;
use crate::producer::deleted_topics::DeletedTopics;
use crate::producer::delivery_error::{
    WriteStatus, may_concern_other_record, name_acl, record_error,
};
use crate::producer::kafka_producer::confirmed_metadata;
use crate::producer::topic_changes::KnownUntil;
use crate::{Error, Feature, NeededAcl, NeededResource, RecordMetadata};

/// How long Kafka may take to initialize a producer, or to acknowledge the records and offsets of a
/// transaction.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time, Kafka aborts an open transaction (`transaction.timeout.ms`).
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

const OFFSET_FETCH: i16 = 9;
const ADD_PARTITIONS_TO_TXN: i16 = 24;
const ADD_OFFSETS_TO_TXN: i16 = 25;
const END_TXN: i16 = 26;
const TXN_OFFSET_COMMIT: i16 = 28;

/// How librdkafka's reason begins if Kafka has refused the partition of a record.
const ADD_PARTITIONS_FAILED: &str = "Failed to add partition";

/// The properties in which these producers differ from the others, whatever the operator has set.
const PROPERTIES: &[(&str, &str)] = &[
    ("delivery.timeout.ms", "10000"),
    ("socket.timeout.ms", "10000"),
    ("linger.ms", "0"),
    // The coordinator refuses a transaction until it has completed the previous one with the same
    // id. That takes a few milliseconds, and the default would wait for 100.
    ("retry.backoff.ms", "5"),
    ("statistics.interval.ms", DeletedTopics::COUNT_INTERVAL_MS),
];

/// A record of a transaction, with the bytes that Kafka gets.
#[derive(Clone, Debug)]
pub struct TransactionRecord {
    /// The topic, which must exist.
    pub topic: TopicName,
    /// The key; `None` is a Kafka null.
    pub key: Option<Vec<u8>>,
    /// The value; `None` is a Kafka null.
    pub value: Option<Vec<u8>>,
    /// The partition. Without it, the key decides, in the same way as in Java producers.
    pub partition: Option<Partition>,
    /// The timestamp. Without it, the time of writing.
    pub timestamp: Option<Timestamp>,
    pub(super) headers: Option<OwnedHeaders>,
}

impl TransactionRecord {
    /// Creates a record with a value, and without key and headers.
    pub fn new(topic: TopicName, value: impl Into<Vec<u8>>) -> Self {
        Self {
            topic,
            key: None,
            value: Some(value.into()),
            partition: None,
            timestamp: None,
            headers: None,
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Appends a header. A value of `None` is a Kafka null.
    #[must_use]
    pub fn with_header(mut self, key: &str, value: Option<&[u8]>) -> Self {
        let headers = self.headers.unwrap_or_default();
        self.headers = Some(headers.insert(Header { key, value }));
        self
    }
}

/// The offsets that a transaction commits to a consumer group.
pub(super) struct GroupOffsets<'a> {
    pub(super) group: &'a str,
    pub(super) member: Option<&'a ConsumerGroupMetadata>,
    pub(super) offsets: TopicPartitionList,
}

impl GroupOffsets<'_> {
    fn needed_acls(&self) -> Vec<NeededAcl> {
        let partitions = self.offsets.elements();
        let topics = partitions.iter().map(|it| it.topic().to_owned()).collect();
        vec![
            NeededAcl::group(Read, self.group),
            NeededAcl::new(Read, NeededResource::Topics(topics)),
        ]
    }
}

fn acls_to_write(records: &[&TransactionRecord]) -> Vec<NeededAcl> {
    vec![NeededAcl::topics(Write, records.iter().map(|it| &it.topic))]
}

/// Why a transaction has failed, and whether another attempt can succeed.
#[derive(Debug)]
pub(super) enum Failure {
    Final(Error),
    /// Nothing was committed, and a new producer may succeed.
    Temporary(Error),
    /// Kafka has refused a batch. The named record may not be the cause.
    Batch(Error),
    /// Kafka did not confirm the commit.
    Unknown(Error),
    /// Another producer has the id, or the transaction has timed out. Kafka has ended it in both
    /// cases. It may be committed only if the error is [`Error::OutcomeUnknown`].
    Fenced(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::KafkaUnavailable(_) | Error::KafkaTimeout => Self::Temporary(error),
            error => Self::Final(error),
        }
    }
}

/// A producer that runs transactions one after the other. After a failure it must not be used
/// again: librdkafka cannot always abort, and a refused record would fail the next transaction too.
/// A new producer with the same id aborts the open transaction.
pub(super) struct TransactionalProducer {
    pub(super) client: ClosedOnDrop<LibrdkafkaClient<ThreadedProducer<ReportContext>>>,
    id: String,
    pub(super) known_until: KnownUntil,
    /// The last commit that this producer has seen for each writer or lane, by its group.
    pub(super) known_commits: HashMap<String, Commits>,
}

impl TransactionalProducer {
    /// Creates a producer. This fences the earlier one with this id, and ends its transaction.
    pub(super) fn open(
        mut config: ClientConfig,
        id: String,
        closer: Closer,
        deadline: Deadline,
    ) -> Result<Self, Failure> {
        override_properties(&mut config, PROPERTIES);
        config.set("transactional.id", &id);
        let timeout = TRANSACTION_TIMEOUT.as_millis().to_string();
        config.set("transaction.timeout.ms", timeout);
        let context = |refused_logins| ReportContext {
            refused_logins,
            reports: Mutex::default(),
            completed: Condvar::new(),
            responses: Mutex::default(),
            deleted_topics: DeletedTopics::default(),
        };
        let producer = Self {
            client: ClosedOnDrop::new(create_observed(&config, context, |_| {})?, closer),
            id,
            known_until: KnownUntil::now(),
            known_commits: HashMap::new(),
        };
        let initialized = producer.client.init_transactions(deadline.remaining());
        Feature::Transactions.require(producer.client.client())?;
        match initialized.map_err(cause) {
            Ok(()) => Ok(producer),
            Err((Code::OperationTimedOut, _)) => {
                producer.client.check_token()?;
                Err(Failure::Temporary(Error::TransactionsUnavailable(
                    "no transaction coordinator responds. If Kafka has fewer than three brokers, \
                     lower its transaction.state.log.replication.factor and \
                     transaction.state.log.min.isr"
                        .to_owned(),
                )))
            }
            Err(cause) => Err(producer.classify(cause, Vec::new())),
        }
    }

    pub(super) fn has_too_many_deleted_topics(&self) -> bool {
        self.client.context().deleted_topics.are_too_many()
    }

    /// Returns whether a request of this producer may still reach Kafka.
    pub(super) fn has_lost_response(&self) -> bool {
        self.client.context().responses.lock().is_one_lost
    }

    /// Returns the broker that has responded to the last OffsetFetch.
    pub(super) fn last_read_at(&self) -> Option<i32> {
        self.client.context().responses.lock().read_at
    }

    /// Returns the broker that has responded to the last TxnOffsetCommit.
    pub(super) fn last_written_at(&self) -> Option<i32> {
        self.client.context().responses.lock().written_at
    }

    /// Writes the records, all or none.
    pub(super) fn run(
        &self,
        records: &[TransactionRecord],
        deadline: Deadline,
    ) -> Result<Vec<RecordMetadata>, Failure> {
        let records = Vec::from_iter(records);
        let written = self.begin_and_send(&records, step_deadline(deadline), || Ok(()))?;
        self.commit(deadline).map(|()| written)
    }

    /// Begins a transaction, and waits until Kafka has acknowledged its records and offsets.
    pub(super) fn begin_and_send(
        &self,
        records: &[&TransactionRecord],
        step: Deadline,
        send_offsets: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<Vec<RecordMetadata>, Failure> {
        let client = &self.client;
        let began = client.begin_transaction().map_err(cause);
        began.map_err(|cause| self.classify(cause, Vec::new()))?;
        self.send_records(records);
        let sent = send_offsets();
        let reports = client.context().wait_for_reports(step);
        // The error of a call can hide its cause, so the records are looked at first.
        if let Some(refusal) = find_refusal(records, &reports, &client.user) {
            return Err(refusal);
        }
        sent?;
        let written: Option<Vec<_>> = reports.into_iter().map(|report| report?.ok()).collect();
        let Some(written) = written else {
            // This call fails, and returns the error that has ended the transaction, if any.
            return Err(match client.begin_transaction().map_err(cause) {
                Err((Code::State, _)) | Ok(()) => Failure::Temporary(Error::KafkaTimeout),
                Err(cause) => self.classify(cause, acls_to_write(records)),
            });
        };
        // An abort by a new producer tells the new epoch to all partitions, which then refuse the
        // first copy. Before Kafka 3.7, it could open a transaction there that never ends.
        if self.has_lost_response() {
            let why = "a response was lost".to_owned();
            return Err(Failure::Temporary(Error::KafkaUnavailable(why)));
        }
        Ok(written)
    }

    pub(super) fn abort(&self, step: Deadline) -> Result<(), Failure> {
        let aborted = self.client.abort_transaction(step.remaining());
        aborted.map_err(|error| self.classify(cause(error), Vec::new()))
    }

    /// Commits the open transaction. No commit begins after the deadline.
    pub(super) fn commit(&self, deadline: Deadline) -> Result<(), Failure> {
        let client = &self.client;
        // The polling thread is about to release the last report. If rdkafka's commit finds one, it
        // waits for 100 ms.
        while client.flush(Duration::ZERO).is_err() && !deadline.remaining().is_zero() {
            std::thread::yield_now();
        }
        if deadline.remaining().is_zero() {
            return Err(Failure::Temporary(Error::KafkaTimeout));
        }
        let committed = client.commit_transaction(deadline.remaining());
        committed.map_err(|error| {
            let code = cause(error).0;
            // Even a producer that is fenced now may have committed.
            let error = Error::OutcomeUnknown(format!(
                "Kafka did not confirm the transaction, which is either complete or has no effect: {code}"
            ));
            if is_fenced(code) {
                Failure::Fenced(error)
            } else {
                Failure::Unknown(error)
            }
        })
    }

    /// Puts records into the producer's queue, up to the first one that it refuses.
    fn send_records(&self, records: &[&TransactionRecord]) {
        let context = self.client.context();
        *context.reports.lock() = Reports {
            all: vec![None; records.len()],
            pending: records.len(),
        };
        for (index, record) in records.iter().enumerate() {
            let mut sent = BaseRecord::with_opaque_to(record.topic.as_str(), index);
            sent.key = record.key.as_deref();
            sent.payload = record.value.as_deref();
            sent.partition = record.partition.map(Partition::get);
            sent.timestamp = record.timestamp.map(Timestamp::as_millis);
            sent.headers = record.headers.clone();
            if let Err((error, _)) = self.client.send(sent) {
                context.reports.lock().pending -= records.len() - index - 1;
                return context.report(index, Err(cause(error).0));
            }
        }
    }

    /// Adds the offsets of a group to the open transaction, which has these records.
    pub(super) fn send_offsets(
        &self,
        offsets: &GroupOffsets<'_>,
        records: &[&TransactionRecord],
        step: Deadline,
    ) -> Result<(), Failure> {
        let producer = &self.client;
        let wait = step.remaining();
        let sent = match offsets.member {
            Some(member) => producer
                .send_offsets_to_transaction(&offsets.offsets, member, wait)
                .map_err(cause),
            None => client::send_offsets(producer.client(), offsets.group, &offsets.offsets, wait),
        };
        sent.map_err(|(code, reason)| {
            // The call also returns an earlier refusal of the records, which has the same code.
            let needed = if reason.starts_with(ADD_PARTITIONS_FAILED) {
                acls_to_write(records)
            } else {
                offsets.needed_acls()
            };
            self.classify((code, reason), needed)
        })
    }

    /// Converts the error of a call before the commit. `needed` are its ACLs on topics and groups.
    fn classify(&self, (code, reason): (Code, String), needed: Vec<NeededAcl>) -> Failure {
        Failure::Final(match code {
            Code::TransactionalIdAuthorizationFailed | Code::ClusterAuthorizationFailed => {
                let id = NeededResource::TransactionalId(self.id.clone());
                Error::AccessDenied(self.client.user.lacks(NeededAcl::new(Write, id)))
            }
            Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed => {
                self.client.user.error(code, needed)
            }
            Code::UnsupportedFeature
            | Code::UnsupportedVersion
            | Code::UnsupportedForMessageFormat => Error::FeatureMissing(Feature::Transactions),
            Code::InvalidTransactionTimeout => Error::TransactionsUnavailable(format!(
                "{reason}. They need a transaction.max.timeout.ms of at least {}",
                TRANSACTION_TIMEOUT.as_millis()
            )),
            Code::IllegalGeneration | Code::UnknownMemberId | Code::RebalanceInProgress => {
                Error::Rebalancing
            }
            Code::FencedInstanceId => Error::Fenced,
            _ => {
                let error = Error::KafkaUnavailable(format!("{code}: {reason}"));
                return if is_fenced(code) {
                    Failure::Fenced(error)
                } else {
                    Failure::Temporary(error)
                };
            }
        })
    }
}

fn is_fenced(code: Code) -> bool {
    matches!(
        code,
        Code::Fenced | Code::ProducerFenced | Code::InvalidProducerEpoch
    )
}

pub(super) fn step_deadline(deadline: Deadline) -> Deadline {
    Deadline::after(deadline.remaining().min(STEP_TIMEOUT))
}

fn cause(error: KafkaError) -> (Code, String) {
    match error {
        KafkaError::Transaction(error) => (error.code(), error.string()),
        error => (
            error.rdkafka_error_code().unwrap_or(Code::Fail),
            error.to_string(),
        ),
    }
}

/// Finds the first record that Kafka has refused. The others fail with it, with other errors.
fn find_refusal(
    records: &[&TransactionRecord],
    reports: &[Option<Report>],
    user: &ClientUser,
) -> Option<Failure> {
    let mut all = records.iter().zip(reports).enumerate();
    all.find_map(|(index, (record, report))| {
        let code = (*report)?.err()?;
        let failure = match code {
            _ if may_concern_other_record(code) && records.len() > 1 => Failure::Batch,
            // A new producer knows partitions that were added recently.
            Code::UnknownPartition | Code::UnknownTopic => Failure::Batch,
            _ if may_concern_other_record(code) => Failure::Final,
            Code::UnknownTopicOrPartition
            | Code::InvalidTopic
            | Code::TopicAuthorizationFailed
            | Code::PolicyViolation
            | Code::UnsupportedCompressionType
            | Code::UnsupportedForMessageFormat => Failure::Final,
            _ => return None,
        };
        let partition = record.partition.map_or(-1, Partition::get);
        let error = record_error(
            code,
            WriteStatus::NotWritten,
            partition,
            record.key.is_some(),
        );
        Some(failure(Error::RecordRefused {
            index,
            topic: record.topic.clone(),
            error: Box::new(name_acl(error, code, user, record.topic.as_str())),
        }))
    })
}

type Report = Result<RecordMetadata, Code>;

/// The delivery reports of the open transaction, in the order of its records.
#[derive(Default)]
struct Reports {
    all: Vec<Option<Report>>,
    pending: usize,
}

/// What librdkafka does not report about its requests.
#[derive(Default)]
struct Responses {
    is_one_lost: bool,
    /// The brokers that have responded to the last OffsetFetch and the last TxnOffsetCommit.
    read_at: Option<i32>,
    written_at: Option<i32>,
}

/// The handler of the callbacks of librdkafka.
pub(super) struct ReportContext {
    refused_logins: RefusedLogins,
    deleted_topics: DeletedTopics,
    reports: Mutex<Reports>,
    completed: Condvar,
    responses: Mutex<Responses>,
}

impl ReportContext {
    fn report(&self, index: usize, report: Report) {
        let mut reports = self.reports.lock();
        if let Some(slot) = reports.all.get_mut(index) {
            *slot = Some(report);
            reports.pending -= 1;
        }
        if reports.pending == 0 {
            self.completed.notify_one();
        }
    }

    fn wait_for_reports(&self, deadline: Deadline) -> Vec<Option<Report>> {
        let mut reports = self.reports.lock();
        let is_pending = |reports: &mut Reports| reports.pending > 0;
        self.completed
            .wait_while_for(&mut reports, is_pending, deadline.remaining());
        std::mem::take(&mut reports.all)
    }
}

impl ResponseObserver for ReportContext {
    fn observe(&self, api_key: i16, broker: Option<i32>) {
        let mut responses = self.responses.lock();
        match (api_key, broker) {
            // Kafka recognises a late Produce by its sequence numbers, and a late InitProducerId
            // only fences the producer.
            (ADD_PARTITIONS_TO_TXN | ADD_OFFSETS_TO_TXN | END_TXN | TXN_OFFSET_COMMIT, None) => {
                responses.is_one_lost = true;
            }
            (OFFSET_FETCH, _) => responses.read_at = broker,
            (TXN_OFFSET_COMMIT, _) => responses.written_at = broker,
            _ => {}
        }
    }
}

impl ClientContext for ReportContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        match facility {
            // The caller gets these errors, and fencing is normal for the ids of writers.
            "FATAL" | "TXNERR" => tracing::debug!(facility, message, "a transaction has failed"),
            _ => client::forward_log(level as i32, facility, message),
        }
    }

    fn stats(&self, statistics: Statistics) {
        self.deleted_topics.count(&statistics);
    }

    fn error(&self, error: KafkaError, _reason: &str) {
        self.refused_logins.note(&error);
    }
}

impl ProducerContext for ReportContext {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        let report = match result {
            Ok(message) => confirmed_metadata(message).ok_or(Code::Fail),
            Err((error, _)) => Err(error.rdkafka_error_code().unwrap_or(Code::Fail)),
        };
        self.report(index, report);
    }
}
