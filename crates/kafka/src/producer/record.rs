//! Defines the records that a request writes, and their outcomes.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_formats::{
    CachedSchemaRegistry, MissingSchema, SchemaChoice, SchemaMismatch, SerializeError, Serializer,
    needs_schema,
};
use sluice_runtime::Deadline;
use sluice_runtime::telemetry::traces::TraceSpan;
pub use sluice_types::Compression;
use sluice_types::{Format, Offset, Partition, PrincipalName, RecordHeaders, Timestamp, TopicName};

/// The memory that librdkafka needs for a record in addition to its bytes, rounded up.
const RECORD_OVERHEAD: u64 = 600;
const HEADER_OVERHEAD: u64 = 100;

/// A record to write to Kafka. Key and value are still as their client sent them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerRecord {
    /// A JSON text; `None` is a Kafka null. With [`Format::Json`], any bytes are written unchanged.
    pub key: Option<Bytes>,
    /// A JSON text; `None` is a Kafka null.
    pub value: Option<Bytes>,
    /// Whether the key is a JSON string in base64, whatever the format of the request is.
    pub is_key_base64: bool,
    pub is_value_base64: bool,
    /// The partition to write to. Without it, the hash of the key decides, or chance if there is no
    /// key.
    pub partition: Option<Partition>,
    /// The timestamp of the record. Without it, the time of writing is used.
    pub timestamp: Option<Timestamp>,
    pub headers: RecordHeaders,
    /// Whether the record is written even if it has neither a key nor a value.
    pub may_be_empty: bool,
    /// The delay that the client has asked for, if the node has added the last header for it.
    pub delay_ms: Option<NonZeroU64>,
}

impl ProducerRecord {
    /// Returns how many bytes of the budget the record uses until Kafka has acknowledged it. A
    /// schema can make the record longer than its text: the converter counts that.
    pub fn buffer_cost(&self) -> u64 {
        let texts = [&self.key, &self.value].into_iter().flatten();
        let bytes = texts.map(Bytes::len).sum::<usize>() + self.headers.size();
        bytes as u64 + RECORD_OVERHEAD + HEADER_OVERHEAD * self.headers.len() as u64
    }
}

/// A request to write records to a topic.
#[derive(Clone, Debug)]
pub struct ProduceRequest {
    pub topic: TopicName,
    /// `None` means that a JSON string is stored as its text, and other JSON as it is.
    pub key_format: Option<Format>,
    pub value_format: Format,
    pub key_schema: SchemaChoice,
    pub value_schema: SchemaChoice,
    /// The compression codec for batches.
    pub compression: Compression,
    /// Whether the client can send its next request before Kafka has acknowledged this one. If both
    /// are asynchronous, their records keep their order.
    pub is_async: bool,
    /// Whether a [`Converter`](super::Converter) has already turned the keys and values into bytes
    /// for this topic. They are then written unchanged, and not checked again.
    pub is_converted: bool,
    /// The records, in the order in which they are written.
    pub records: Vec<ProducerRecord>,
}

impl ProduceRequest {
    /// The limit on the number of headers in all records of a request together. Each header uses
    /// far more memory than its text.
    pub const MAX_HEADERS: usize = 100_000;

    /// Creates a request whose keys and values are written byte for byte.
    pub fn unchanged(
        topic: TopicName,
        compression: Compression,
        records: Vec<ProducerRecord>,
    ) -> Self {
        Self {
            topic,
            key_format: Some(Format::Json),
            value_format: Format::Json,
            key_schema: SchemaChoice::default(),
            value_schema: SchemaChoice::default(),
            compression,
            is_async: false,
            is_converted: false,
            records,
        }
    }

    pub(super) fn needs_schemas(&self) -> bool {
        self.key_format.is_some_and(needs_schema) || needs_schema(self.value_format)
    }

    /// Returns the serializer for the keys and the one for the values.
    pub(super) async fn serializers(
        &self,
        registry: Option<&CachedSchemaRegistry>,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<(Serializer, Serializer), sluice_formats::Error> {
        if self.is_converted {
            return Ok((Serializer::unchanged(), Serializer::unchanged()));
        }
        let key = (self.key_format, &self.key_schema);
        let value = (self.value_format, &self.value_schema);
        let registry =
            registry.filter(|it| self.needs_schemas() || it.is_required_for(&self.topic));
        let registry = registry.map(|registry| registry.of(principal));
        Serializer::pair(&self.topic, key, value, registry.as_ref(), deadline).await
    }

    /// Returns how many bytes of the budget the request uses until Kafka has acknowledged all
    /// records.
    pub(super) fn buffer_cost(&self) -> u64 {
        self.records.iter().map(ProducerRecord::buffer_cost).sum()
    }

    /// Returns the smallest budget that is enough for the body of a request with this many bytes
    /// and records, and for the records themselves.
    pub fn min_buffer_bytes(body_bytes: u64, records: u64) -> u64 {
        2 * body_bytes + RECORD_OVERHEAD * records + HEADER_OVERHEAD * Self::MAX_HEADERS as u64
    }
}

/// Returns how many bytes of the budget the header `traceparent` adds to records. They can exceed
/// the budget, which must have capacity for the largest request only without them.
pub(super) fn trace_cost(span: &TraceSpan, records: usize) -> u64 {
    const NAME_AND_VALUE: u64 = 66;
    (HEADER_OVERHEAD + NAME_AND_VALUE) * span.context().map_or(0, |_| records as u64)
}

/// The partition, offset and timestamp of a record that all in-sync replicas have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordMetadata {
    pub partition: Partition,
    pub offset: Offset,
    pub timestamp: Option<Timestamp>,
}

/// Where a record was written, or its error.
pub type RecordOutcome = Result<RecordMetadata, RecordError>;

/// Why a record was not written, or why its outcome is unknown. With all errors except
/// [`OutcomeUnknown`](Self::OutcomeUnknown), it was not written and will not be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is not valid, or does not have the requested format.
    #[error("{0}")]
    Invalid(Cow<'static, str>),
    /// A key or a value is not valid base64.
    #[error("{0} is not base64")]
    InvalidBase64(&'static str),
    /// The schema does not exist, or cannot be used with the requested format.
    #[error("the schema {} for the {} cannot be used: {}", .0.schema, .0.what, .0.reason.as_deref().unwrap_or("it does not exist"))]
    SchemaNotFound(Arc<MissingSchema>),
    /// A key or a value does not fit its schema.
    #[error("the {what} does not fit its schema: {mismatch}")]
    SchemaMismatch {
        /// `key` or `value`.
        what: &'static str,
        /// The place in the key or value that does not fit, and the reason.
        mismatch: SchemaMismatch,
    },
    /// The topic does not have this partition.
    #[error("the topic has no partition {0}")]
    PartitionNotFound(Partition),
    /// The record is larger than this node or Kafka accepts.
    #[error("the record is too large")]
    TooLarge {
        /// This node's limit in bytes, if the record exceeds that one.
        limit: Option<usize>,
    },
    /// The topic no longer exists.
    #[error("the topic no longer exists")]
    TopicNotFound,
    /// Kafka's ACLs do not allow writing the record.
    #[error("kafka refuses access: {0}")]
    AccessDenied(String),
    #[error("the producer's queue is full")]
    BufferFull,
    /// No broker was able to accept the record.
    #[error("kafka did not accept the record: {0}")]
    KafkaUnavailable(String),
    /// The record was not sent in time.
    #[error("the record was not sent in time")]
    KafkaTimeout,
    /// The record was sent, or may still be sent, and its outcome is not known.
    #[error("{0}")]
    OutcomeUnknown(Cow<'static, str>),
    #[error("{0}")]
    Internal(String),
}

impl From<SerializeError> for RecordError {
    fn from(error: SerializeError) -> Self {
        match error {
            SerializeError::Invalid(message) => Self::Invalid(message.into()),
            SerializeError::InvalidBase64(what) => Self::InvalidBase64(what),
            SerializeError::SchemaNotFound(missing) => Self::SchemaNotFound(missing),
            SerializeError::SchemaMismatch { what, mismatch } => {
                Self::SchemaMismatch { what, mismatch }
            }
            SerializeError::TooLarge { limit } => Self::TooLarge { limit: Some(limit) },
        }
    }
}

impl RecordError {
    /// The [codes](Self::code) for which the record itself is at fault.
    pub(super) const INPUT_CODES: [&str; 6] = [
        "invalid_record",
        "invalid_base64",
        "schema_not_found",
        "schema_mismatch",
        "partition_not_found",
        "record_too_large",
    ];

    pub fn text_bytes(&self) -> usize {
        match self {
            Self::Invalid(Cow::Owned(text))
            | Self::OutcomeUnknown(Cow::Owned(text))
            | Self::AccessDenied(text)
            | Self::KafkaUnavailable(text)
            | Self::Internal(text) => text.capacity(),
            Self::SchemaNotFound(missing) => missing.reason.as_ref().map_or(0, String::len),
            Self::SchemaMismatch { mismatch, .. } => mismatch.text_bytes(),
            Self::Invalid(Cow::Borrowed(_))
            | Self::OutcomeUnknown(Cow::Borrowed(_))
            | Self::InvalidBase64(_)
            | Self::PartitionNotFound(_)
            | Self::TooLarge { .. }
            | Self::TopicNotFound
            | Self::BufferFull
            | Self::KafkaTimeout => 0,
        }
    }

    /// Returns the error code that clients and metrics get.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "invalid_record",
            Self::InvalidBase64(_) => "invalid_base64",
            Self::SchemaNotFound(_) => "schema_not_found",
            Self::SchemaMismatch { .. } => "schema_mismatch",
            Self::PartitionNotFound(_) => "partition_not_found",
            Self::TooLarge { .. } => "record_too_large",
            Self::TopicNotFound => "topic_not_found",
            Self::AccessDenied(_) => "kafka_access_denied",
            Self::BufferFull => "overloaded",
            Self::KafkaUnavailable(_) => "kafka_unavailable",
            Self::KafkaTimeout => "kafka_timeout",
            Self::OutcomeUnknown(_) => "outcome_unknown",
            Self::Internal(_) => "internal",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_that_cannot_be_serialized_keeps_its_code_and_message() {
        let invalid = RecordError::from(SerializeError::Invalid("the key is a number".to_owned()));
        assert_eq!(invalid.code(), "invalid_record");
        assert_eq!(invalid.to_string(), "the key is a number");
        let not_base64 = RecordError::from(SerializeError::InvalidBase64("key"));
        assert_eq!(not_base64.code(), "invalid_base64");
    }
}
