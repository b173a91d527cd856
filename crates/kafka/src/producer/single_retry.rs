//! Sends records again, each one alone, if Kafka has refused them as a batch.
//!
//! Kafka accepts or refuses a batch as a whole. A batch has all records that arrived at the same
//! time, from any client, so the error of one record must not be reported for the others. Therefore
//! each record is sent once more, by a producer whose batches have one record each. The error that
//! Kafka returns then belongs to this record.
//!
//! ```text
//!   KafkaProducer (shared) -- refused, not written --> SingleRetry, with the PendingRecord
//!                                                           |
//!   PendingRecord completed <-- delivery report -- KafkaProducer (one record in each batch)
//! ```

use std::sync::Arc;

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use rdkafka::message::{BorrowedHeaders, BorrowedMessage, Message};
use sluice_types::Partition;

use super::config::single_record_config;
use super::delivery::PendingRecord;
use super::delivery_error::{self, WriteStatus};
use super::kafka_producer::{KafkaProducer, ProducerResources, SerializedRecord};
use super::record::RecordError;
use crate::Error;

/// A producer that sends records alone, for one shared producer. It creates its own producer when
/// that is first needed. This one is not idempotent, so it gets no fatal errors.
pub(super) struct SingleRetry {
    client: ClientConfig,
    resources: ProducerResources,
    producer: Mutex<Option<Arc<KafkaProducer>>>,
}

impl SingleRetry {
    /// Prepares to send single records again for the producer with these properties.
    pub(super) fn new(client: &ClientConfig, resources: ProducerResources) -> Self {
        Self {
            client: single_record_config(client),
            resources,
            producer: Mutex::default(),
        }
    }

    /// Sends a record again, to the same partition. Does not wait, because delivery reports call
    /// it. If the record cannot be sent, returns the error and the pending record.
    pub(super) fn send(
        &self,
        message: &BorrowedMessage<'_>,
        pending_record: PendingRecord,
    ) -> Result<(), (RecordError, PendingRecord)> {
        let producer = match self.get_or_create() {
            Ok(producer) => producer,
            Err(error) => return Err((RecordError::Internal(error.to_string()), pending_record)),
        };
        let record = SerializedRecord {
            key: message.key(),
            value: message.payload(),
            partition: Partition::new(message.partition()).ok(),
            timestamp: pending_record.timestamp,
            headers: message.headers().map(BorrowedHeaders::detach),
        };
        producer
            .send(message.topic(), record, pending_record)
            .map_err(|(code, pending_record)| {
                let has_key = message.key().is_some();
                let error = delivery_error::record_error(
                    code,
                    WriteStatus::NotWritten,
                    message.partition(),
                    has_key,
                );
                (error, pending_record)
            })
    }

    /// Returns the producer for single records, if it has been created.
    pub(super) fn current(&self) -> Option<Arc<KafkaProducer>> {
        self.producer.lock().clone()
    }

    fn get_or_create(&self) -> Result<Arc<KafkaProducer>, Error> {
        let mut producer = self.producer.lock();
        if let Some(existing) = &*producer {
            return Ok(Arc::clone(existing));
        }
        let made = KafkaProducer::create(&self.client, self.resources.clone(), None)?;
        Ok(Arc::clone(producer.insert(Arc::new(made))))
    }
}
