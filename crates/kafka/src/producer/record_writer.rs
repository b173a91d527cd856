//! Writes the node's own records separately, so that the records of clients cannot delay them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rdkafka::Statistics;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use sluice_runtime::Headroom;
use sluice_types::{RecordHeaders, TopicPartition};
use tokio::sync::{Mutex, oneshot};

use super::config::{Linger, ProducerConfig, override_properties};
use super::deleted_topics::DeletedTopics;
use super::enqueue::to_owned_headers;
use super::record::Compression;
use crate::client::ffi::{ResponseObserver, create_observed};
use crate::client::{
    AccountLogin, ClosedOnDrop, LibrdkafkaClient, LoggingContext, NeededAcl, admit_client,
};
use crate::{AclOperation, Error, Kafka};

const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// The properties in which this producer differs from those of clients.
const PROPERTIES: [(&str, &str); 7] = [
    ("client.id", "sluice-queue"),
    // Only the topic limits the size of a record.
    ("message.max.bytes", "1000000000"),
    // Reading one record again costs its whole batch.
    ("batch.size", "65536"),
    // Workers wait for each write to a delivery log, and its owner batches them itself.
    ("linger.ms", "0"),
    // The callers limit what they write.
    ("queue.buffering.max.kbytes", "2147483647"),
    ("queue.buffering.max.messages", "0"),
    ("statistics.interval.ms", DeletedTopics::COUNT_INTERVAL_MS),
];

/// A record for a [`RecordWriter`].
#[derive(Clone, Debug)]
pub struct NewRecord {
    pub to: TopicPartition,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    /// The headers. Names that are not UTF-8 are written with replacement characters.
    pub headers: RecordHeaders,
}

type Client = ClosedOnDrop<LibrdkafkaClient<ThreadedProducer<WriterContext>>>;

struct WriterContext {
    logging: LoggingContext,
    login: AccountLogin,
    deleted_topics: DeletedTopics,
}

/// A producer of the node's own user, which is created when it is first used.
pub struct RecordWriter {
    kafka: Arc<Kafka>,
    config: ProducerConfig,
    compression: Compression,
    client: Mutex<Option<Arc<Client>>>,
}

impl RecordWriter {
    pub fn new(kafka: Arc<Kafka>, config: ProducerConfig, compression: Compression) -> Self {
        Self {
            kafka,
            config,
            compression,
            client: Mutex::default(),
        }
    }

    fn is_usable(&self, client: &Client) -> bool {
        let context = client.context();
        client.client().fatal_error().is_none()
            && self.kafka.accounts.own().has_login(&context.login)
            && !context.deleted_topics.are_too_many()
    }

    async fn client(&self) -> Result<Arc<Client>, Error> {
        let mut slot = self.client.lock().await;
        if let Some(client) = slot.as_ref().filter(|client| self.is_usable(client)) {
            return Ok(Arc::clone(client));
        }
        let kafka = &self.kafka;
        let mut config =
            self.config
                .client_config(&kafka.config, self.compression, Linger::Configured);
        override_properties(&mut config, &PROPERTIES);
        let login = kafka.accounts.own().login();
        login.apply(&mut config)?;
        let context = |refused_logins| WriterContext {
            logging: LoggingContext(refused_logins),
            login,
            deleted_topics: DeletedTopics::default(),
        };
        let closer = kafka.closer.clone();
        let creating = kafka.blocking.run(move || {
            let _admission = admit_client(Headroom::NEEDED)?;
            let client = create_observed(&config, context, |_| {})?;
            Ok::<_, Error>(ClosedOnDrop::new(client, closer))
        });
        match creating.await? {
            Ok(client) => Ok(Arc::clone(slot.insert(Arc::new(client)))),
            // On a full node, the present producer serves until another one can be created.
            Err(error) => {
                let present = slot.clone();
                let working = present.filter(|it| it.client().fatal_error().is_none());
                working.ok_or(error)
            }
        }
    }

    /// Writes records, and returns the offset of each when all in-sync replicas have it.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::AccessDenied`], and [`Error::RequestTooLarge`] with the
    /// size of the record. After other errors, the record may be written, also later.
    pub async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, Error>> {
        let client = match self.client().await {
            Ok(client) => client,
            Err(error) => return vec![Err(error); records.len()],
        };
        let sent = records.iter().map(|record| {
            let (reply, report) = oneshot::channel();
            let mut sent = BaseRecord::with_opaque_to(record.to.topic.as_str(), Box::new(reply));
            sent.partition = Some(record.to.partition.get());
            sent.key = record.key.as_deref();
            sent.payload = record.value.as_deref();
            sent.headers = to_owned_headers(&record.headers).0;
            if let Err((error, refused)) = client.send(sent) {
                let _ = refused.delivery_opaque.send(Err(error));
            }
            report
        });
        let reports = Vec::from_iter(sent);
        let mut results = Vec::new();
        let mut missing = None;
        for (record, report) in records.iter().zip(reports) {
            results.push(
                match report
                    .await
                    .map(|it| it.map_err(|it| it.rdkafka_error_code()))
                {
                    Ok(Ok(offset)) if offset >= 0 => Ok(offset),
                    Ok(Err(Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge))) => {
                        let parts = [&record.key, &record.value].into_iter().flatten();
                        let limit =
                            parts.map(Bytes::len).sum::<usize>() + record.headers.memory_size();
                        let limit = limit as u64;
                        let key = "max.message.bytes";
                        Err(Error::RequestTooLarge { limit, key })
                    }
                    Ok(Err(Some(
                        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition,
                    ))) => Err(Error::TopicNotFound(vec![
                        (*missing.insert(&record.to.topic)).clone(),
                    ])),
                    Ok(Err(Some(Code::MessageTimedOut))) => Err(Error::KafkaTimeout),
                    Ok(Err(Some(code))) => {
                        let needed = NeededAcl::topic(AclOperation::Write, &record.to.topic);
                        match client.client().fatal_error() {
                            // Kafka refuses the whole producer of a user that may write to no topic.
                            Some((Code::ClusterAuthorizationFailed, _)) => {
                                Err(Error::AccessDenied(client.user.lacks(needed)))
                            }
                            _ => Err(client.user.error(code, [needed])),
                        }
                    }
                    _ => Err(Error::OutcomeUnknown(
                        "kafka did not confirm a record".to_owned(),
                    )),
                },
            );
        }
        // Otherwise the producer would not notice for a while that the topic was created.
        if let Some(topic) = missing.cloned() {
            let refresh = move || {
                drop(
                    client
                        .client()
                        .fetch_metadata(Some(topic.as_str()), METADATA_TIMEOUT),
                )
            };
            let _ = self.kafka.blocking.run(refresh).await;
        }
        results
    }
}

impl ClientContext for WriterContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.logging.log(level, facility, message);
    }

    fn stats(&self, statistics: Statistics) {
        self.deleted_topics.count(&statistics);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.logging.error(error, reason);
    }
}

impl ResponseObserver for WriterContext {}

impl ProducerContext for WriterContext {
    type DeliveryOpaque = Box<oneshot::Sender<Result<i64, KafkaError>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, reply: Self::DeliveryOpaque) {
        let _ = reply.send(match result {
            Ok(message) => Ok(message.offset()),
            Err((error, _)) => Err(error.clone()),
        });
    }
}
