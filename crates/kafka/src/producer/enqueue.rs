//! Puts the records of a request into a producer's queue, in order.

use std::sync::Arc;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::{Header, OwnedHeaders};
use sluice_runtime::telemetry::traces::{TRACEPARENT, TraceSpan};
use sluice_types::{HeaderRef, RecordHeaders};

use super::convert::RefusedRecords;
use super::delivery::{DeliveryTracker, PendingRecord};
use super::kafka_producer::{KafkaProducer, SerializedRecord};
use super::metrics::ProducerMetrics;
use super::record::{ProduceRequest, ProducerRecord, RecordError};

/// Why the remaining records of a request cannot be put into the producer's queue now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The partition of the next record exists, but the producer does not know it yet.
    UnknownPartition,
    /// The producer has failed permanently, before it accepted any record of this request.
    FatalError,
}

/// A helper that puts the records of one request into the producer's queue.
pub(super) struct Enqueuer {
    /// Its records are converted already, except the refused ones.
    pub(super) request: ProduceRequest,
    pub(super) refused: RefusedRecords,
    pub(super) serializer: RecordSerializer,
    pub(super) tracker: Arc<DeliveryTracker>,
    pub(super) producer: Arc<KafkaProducer>,
    pub(super) metrics: Arc<ProducerMetrics>,
    /// Whether the producer has already fetched the topic's current partitions.
    pub(super) has_refreshed_metadata: bool,
    /// The index of the next record.
    pub(super) next: usize,
    /// The number of records in the queue.
    pub(super) sent: usize,
    /// The bytes of their keys, values and headers.
    pub(super) sent_bytes: usize,
}

impl Enqueuer {
    /// Puts as many records as possible into the producer's queue. Does not wait.
    pub(super) fn enqueue_all(&mut self) -> Result<(), Interruption> {
        while let Some(record) = self.request.records.get(self.next) {
            let enqueued = match self.refused.remove(&self.next) {
                Some(error) => Err(error),
                None => self.enqueue_record(record)?,
            };
            match enqueued {
                Ok(bytes) => {
                    self.sent += 1;
                    self.sent_bytes += bytes;
                }
                Err(error) => {
                    self.producer.count_error(&error);
                    self.tracker.complete(self.next, Err(error));
                }
            }
            // The budget counts one copy, and that is now librdkafka's.
            self.request.records[self.next] = ProducerRecord::default();
            self.next += 1;
        }
        Ok(())
    }
}

/// A serializer that checks converted records for one topic, and gives them their headers.
pub(super) struct RecordSerializer {
    pub(super) partition_count: i32,
    pub(super) max_record_bytes: usize,
    /// The header `traceparent` for records that have none.
    pub(super) traceparent: Option<String>,
}

/// Returns the header `traceparent` for the records of a span.
pub(super) fn traceparent(span: &TraceSpan) -> Option<String> {
    span.context().map(|context| context.to_string())
}

impl RecordSerializer {
    /// Returns the record as Kafka gets it, and its number of bytes.
    pub(super) fn serialize<'r>(
        &self,
        record: &'r ProducerRecord,
    ) -> Result<(SerializedRecord<'r>, usize), RecordError> {
        if let Some(partition) = record
            .partition
            .filter(|at| at.get() >= self.partition_count)
        {
            return Err(RecordError::PartitionNotFound(partition));
        }
        let is_empty = record.key.is_none() && record.value.is_none();
        if is_empty && !record.may_be_empty {
            return Err(RecordError::Invalid(
                "a record needs a key or a value".into(),
            ));
        }
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        let (mut headers, header_bytes) = to_owned_headers(&record.headers);
        let lengths = [key, value].map(|part| part.map_or(0, <[u8]>::len));
        let mut bytes = lengths.iter().sum::<usize>() + header_bytes;
        if bytes > self.max_record_bytes {
            let limit = Some(self.max_record_bytes);
            return Err(RecordError::TooLarge { limit });
        }
        if let Some(traceparent) = &self.traceparent {
            let has_own = record
                .headers
                .iter()
                .any(|it| it.name == TRACEPARENT.as_bytes());
            let with_header = bytes + TRACEPARENT.len() + traceparent.len();
            if !is_empty && !has_own && with_header <= self.max_record_bytes {
                let key = TRACEPARENT;
                let value = Some(traceparent);
                headers = Some(headers.unwrap_or_default().insert(Header { key, value }));
                bytes = with_header;
            }
        }
        let serialized = SerializedRecord {
            key,
            value,
            partition: record.partition,
            timestamp: record.timestamp,
            headers,
        };
        Ok((serialized, bytes))
    }
}

impl Enqueuer {
    /// Returns the bytes of the record. The inner error refuses only this record.
    fn enqueue_record(
        &self,
        record: &ProducerRecord,
    ) -> Result<Result<usize, RecordError>, Interruption> {
        let (encoded, bytes) = match self.serializer.serialize(record) {
            Ok(serialized) => serialized,
            Err(error) => return Ok(Err(error)),
        };
        let pending_record = PendingRecord::new(&self.tracker, self.next);
        let topic = self.request.topic.as_str();
        let Err((code, pending_record)) = self.producer.send(topic, encoded, pending_record) else {
            self.metrics.record_bytes.inc_by(bytes as u64);
            return Ok(Ok(bytes));
        };
        pending_record.cancel_report();
        match code {
            Code::UnknownPartition | Code::UnknownTopic | Code::UnknownTopicOrPartition
                if !self.has_refreshed_metadata =>
            {
                Err(Interruption::UnknownPartition)
            }
            Code::Fatal if self.sent == 0 && !self.producer.is_denied() => {
                Err(Interruption::FatalError)
            }
            code => {
                let partition = record.partition.map_or(-1, |partition| partition.get());
                let has_key = record.key.is_some();
                Ok(Err(self.producer.refusal(code, topic, partition, has_key)))
            }
        }
    }
}

/// Converts headers for librdkafka. Returns them with their number of bytes.
pub(super) fn to_owned_headers(headers: &RecordHeaders) -> (Option<OwnedHeaders>, usize) {
    if headers.is_empty() {
        return (None, 0);
    }
    let mut all = OwnedHeaders::new_with_capacity(headers.len());
    let mut bytes = 0;
    for HeaderRef { name, value } in headers.iter() {
        let key = String::from_utf8_lossy(name);
        bytes += key.len() + value.map_or(0, <[u8]>::len);
        all = all.insert(Header { key: &key, value });
    }
    (Some(all), bytes)
}
