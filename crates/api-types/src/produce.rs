//! Defines the requests that write records, and their responses.

use std::num::NonZeroUsize;

use serde_json::value::RawValue;
use sluice_types::{Offset, SchemaReference};

use crate::prelude::*;
use crate::problem::{ApiLimit, Code};
use crate::schemas::ApiSchemaReference;

#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct ProduceQuery {
    /// The format of the keys. By default, a JSON string is stored as its text, and other JSON as it is
    pub key_format: Option<ProduceFormat>,
    /// The format of the values; by default `json`
    #[schema(default = "json")]
    pub value_format: ProduceFormat,
    /// How batches are compressed; by default the node's `compression.type`, and otherwise `none`
    pub compression: Option<ApiCompression>,
    /// Whether the response comes before Kafka has acknowledged the records; by default `false`
    #[deserr(rename = "async")]
    #[serde(rename = "async")]
    pub is_async: Option<Flag>,
    /// Only with a `key_format` that has schemas: the schema of the keys, as a subject, whose latest version is used, or as an id; by default the subject `<topic>-key`
    pub key_schema: Option<SchemaName>,
    /// Only with a `value_format` that has schemas: the schema of the values, as a subject, whose latest version is used, or as an id; by default the subject `<topic>-value`
    pub value_schema: Option<SchemaName>,
    /// Only with `key_format=protobuf`: the full name of the message type of the keys; by default the first one of the schema
    pub key_message_type: Option<MessageType>,
    /// Only with `value_format=protobuf`: the full name of the message type of the values; by default the first one of the schema
    pub value_message_type: Option<MessageType>,
}

// A node parses it by hand, so as not to copy the keys and values.
/// The records to write.
#[derive(Serialize, ToSchema)]
#[schema(as = ProduceRequest)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"records": [{"key": "user-123", "value": {"event": "login"}, "headers": [{"key": "correlation_id", "value": "abc-123"}]}]}))]
pub struct ApiProduceRequest {
    /// 1 to 10,000 records. Those for the same partition are stored in this order.
    #[schema(min_items = 1, max_items = 10000)]
    pub records: Vec<NewRecord>,
    /// A schema with which the keys are written. It is registered first, under the subject
    /// `key_schema`, unless it is a version of that subject already, or all records are refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = NewSchema, required = false, nullable)]
    pub register_key_schema: Option<NewSchema>,
    /// The same for the values, under the subject `value_schema`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = NewSchema, required = false, nullable)]
    pub register_value_schema: Option<NewSchema>,
}

/// A record to write. It needs `value` or `tombstone`.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecord {
    /// The key, in the format that `key_format` names. `null` or absent is a Kafka null.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    pub key: Option<Box<RawValue>>,
    /// The value, in the format that `value_format` names. `null` is a Kafka null, which needs a key,
    /// unless `tombstone` is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    pub value: Option<Box<RawValue>>,
    /// Whether the value is a Kafka null. With `false`, the value `null` is stored in `value_format`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool, required = false, nullable)]
    pub tombstone: Option<bool>,
    /// The partition. Without it, the key decides, in the same way as in Java producers. Without a
    /// key, the partition is random.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = i32, minimum = 0, maximum = 2147483647, required = false, nullable)]
    pub partition: Option<i32>,
    /// The timestamp, in milliseconds since 1970-01-01 UTC, at least 1. Without it, the time of
    /// writing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = i64, minimum = 1, required = false, nullable)]
    pub timestamp: Option<i64>,
    /// How long queues do not deliver the record, in milliseconds, at most a year. It gets the header
    /// `sluice-deliver-at`. All other readers get it at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = i64, minimum = 0, maximum = 31622400000_i64, required = false, nullable)]
    pub delay_ms: Option<i64>,
    /// The headers. All records of a request together can have 100,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = NewHeaders, required = false, nullable)]
    pub headers: Option<Box<RawValue>>,
    /// The `all_headers` of a record that was read. Each name keeps all its values, unless `headers`
    /// changes it or leaves it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<NewHeader>, required = false, nullable)]
    pub all_headers: Option<Value>,
    /// The names of the headers whose values are base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>, required = false, nullable)]
    pub binary_headers: Option<Value>,
    /// Present if `key` is base64, whatever `key_format` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Base64, required = false, nullable)]
    pub key_encoding: Option<String>,
    /// Present if `value` is base64, whatever `value_format` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Base64, required = false, nullable)]
    pub value_encoding: Option<String>,
}

/// A schema in the format of the request. At most 1 MiB.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchema {
    /// The text of the schema. For Protobuf, it can also be a `FileDescriptorProto` in base64.
    pub schema: String,
    /// The registered schemas that it imports.
    #[schema(value_type = Option<Vec<ApiSchemaReference>>)]
    pub references: Option<Vec<SchemaReference>>,
}

/// The results of a produce request.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"offsets": [{"partition": 0, "offset": 42, "timestamp": 1704545600123i64}]}))]
#[schema(as = ProduceResult)]
pub struct ProduceResponse {
    /// The number of entries with an `error`. Absent if all records were written.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false, minimum = 1)]
    pub failed: Option<NonZeroUsize>,
    /// The result of each record, in the order of the request.
    pub offsets: Vec<ProducedRecord>,
}

/// The response to an asynchronous produce request.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"requestId": "req_018cded5c27b5d0c4a1f6a7b8c9d5d0c4a1f6a7b8c9d0badc0de_sluice-0", "status": "pending"}))]
#[serde(rename_all = "camelCase")]
pub struct ProduceAccepted {
    pub request_id: ApiAsyncRequestId,
    pub status: ProduceStatus,
}

/// The result of a record: where it was written, or its `error`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProducedRecord {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0, nullable = false)]
    pub partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = ApiOffset, required = false)]
    pub offset: Option<Offset>,
    /// The timestamp of the record, in milliseconds since 1970-01-01 UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<i64>)]
    pub timestamp: Option<Option<i64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<ApiRecordError>,
}

/// Why a record was not written. With the code `outcome_unknown`, it may have been written.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RecordError)]
pub struct ApiRecordError {
    #[schema(value_type = Code)]
    pub code: String,
    /// A text for people: what is wrong, and what to do.
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = ApiLimit, required = false)]
    pub limit_name: Option<Value>,
}

/// The status of an asynchronous produce request, and its result if it has ended.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"requestId": "req_018cded5c27b5d0c4a1f6a7b8c9d5d0c4a1f6a7b8c9d0badc0de_sluice-0", "status": "completed", "offsets": [{"partition": 0, "offset": 42, "timestamp": 1704545600123i64}]}))]
#[serde(rename_all = "camelCase")]
pub struct ProduceOutcome {
    /// The number of entries with an `error`, also in the header `x-failed-records`. Absent if there
    /// are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false, minimum = 1)]
    pub failed: Option<NonZeroUsize>,
    pub request_id: ApiAsyncRequestId,
    pub status: ProduceStatus,
    /// The result of each record, in the order of the request. Absent while the status is
    /// `pending`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub offsets: Option<Vec<ProducedRecord>>,
    /// The cause, as a sentence, if the status is `failed` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<String>,
}

/// The id of an asynchronous produce request.
#[derive(Serialize, ToSchema)]
#[schema(as = RequestId)]
#[schema(
    min_length = 1,
    example = "req_018cded5c27b5d0c4a1f6a7b8c9d5d0c4a1f6a7b8c9d0badc0de_sluice-0"
)]
pub struct ApiAsyncRequestId(pub String);

/// The status of a request. `pending`: Kafka has not yet reported the result of every record;
/// `completed`: at least one record was written; `failed`: no record was written; `unknown`: records
/// may have been written, but none is known to be.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProduceStatus {
    Pending,
    Completed,
    Failed,
    Unknown,
}
