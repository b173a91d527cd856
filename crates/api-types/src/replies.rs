//! Defines `/api/topics/{topic}/request` and `…/reply`, and their response.

use sluice_types::Offset;
use utoipa::PartialSchema;
use utoipa::openapi::{RefOr, Schema};

use crate::pages::WaitInQuery;
use crate::prelude::*;
use crate::produce::{ApiProduceRequest, NewRecord};
use crate::streams::MAX_CURSOR_BYTES;
use crate::transactions::TransactionQuery;

/// The name of a header of a record.
pub type RecordHeaderName = Text<255>;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct RequestQuery {
    /// The topic to which the reply is written. It must exist, not be compacted, and differ from the request's topic
    pub reply_topic: ApiTopicName,
    /// How long to wait for the reply, in milliseconds: {min} to {max}, by default {default}
    #[schema(default = 10000)]
    pub timeout_ms: WaitInQuery,
    /// The header with the correlation id, in the request and in its reply; by default `{default}`
    #[schema(default = "kafka_correlationId")]
    pub correlation_header: RecordHeaderName,
    /// The header with the name of the reply topic; by default `{default}`
    #[schema(default = "kafka_replyTopic")]
    pub reply_topic_header: RecordHeaderName,
    /// How the reply's key is returned; by default as text
    pub key_format: Option<ApiFormat>,
    /// How the reply's value is returned; by default as JSON, or as text if it is not JSON
    pub value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    pub protobuf_defaults: Option<Flag>,
    /// With `true`, the reply's key and value are strings, as in a page; by default `false`
    pub as_text: Option<Flag>,
    /// How the reply's headers are returned; by default as an object
    pub headers_format: Option<ApiHeadersFormat>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct ReplyQuery {
    /// The `correlation_id` of the request
    pub correlation_id: Text<255>,
    /// Where the search for the reply continues
    pub after: Text<{ MAX_CURSOR_BYTES }>,
    /// Whether Kafka has deleted records before the search could read them; by default `false`
    pub has_gap: Option<Flag>,
    /// How long to wait for the reply, in milliseconds: {min} to {max}, by default {default}
    #[schema(default = 10000)]
    pub timeout_ms: WaitInQuery,
    /// The header with the correlation id; by default `{default}`
    #[schema(default = "kafka_correlationId")]
    pub correlation_header: RecordHeaderName,
    /// How the reply's key is returned; by default as text
    pub key_format: Option<ApiFormat>,
    /// How the reply's value is returned; by default as JSON, or as text if it is not JSON
    pub value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    pub protobuf_defaults: Option<Flag>,
    /// With `true`, the reply's key and value are strings, as in a page; by default `false`
    pub as_text: Option<Flag>,
    /// How the reply's headers are returned; by default as an object
    pub headers_format: Option<ApiHeadersFormat>,
}

/// The body of a request: a record of a produce request, and the settings with which it is written.
pub struct RequestRecord;

impl PartialSchema for RequestRecord {
    fn schema() -> RefOr<Schema> {
        let mut schema = NewRecord::schema();
        let RefOr::T(Schema::Object(record)) = &mut schema else {
            return schema;
        };
        for part in [TransactionQuery::schema(), ApiProduceRequest::schema()] {
            if let RefOr::T(Schema::Object(part)) = part {
                let members = part.properties.into_iter();
                let members = members.filter(|(name, _)| name != "records");
                record.properties.extend(members);
            }
        }
        record.example = Some(json!({"key": "order-8412", "value": {"total": 12.5}}));
        schema
    }
}

impl ToSchema for RequestRecord {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        TransactionQuery::schemas(schemas);
        ApiProduceRequest::schemas(schemas);
    }
}

/// Where the record of a request is stored.
#[derive(Serialize, ToSchema)]
pub struct RequestPosition {
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    #[schema(minimum = 0)]
    pub partition: i32,
    #[schema(value_type = ApiOffset)]
    pub offset: Offset,
}

// The reply is written by hand, from the bytes of Kafka.
/// The reply to a request.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"correlation_id": "3f2b8c1e9d4a4f6b8a7c5e0d1b2a3c4d", "request": {"topic": "orders", "partition": 0, "offset": 42}, "reply": {"topic": "order-results", "partition": 0, "offset": 7, "timestamp": 1704537600000i64, "key": "order-8412", "value": {"accepted": true}, "headers": {"kafka_correlationId": "3f2b8c1e9d4a4f6b8a7c5e0d1b2a3c4d"}}}))]
pub struct ReceivedReply {
    pub correlation_id: String,
    /// Absent in the response to a `GET`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = RequestPosition, required = false)]
    pub request: Option<RequestPosition>,
    pub reply: Record,
}

/// A request that is stored, and has no reply yet.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"correlation_id": "3f2b8c1e9d4a4f6b8a7c5e0d1b2a3c4d", "request": {"topic": "orders", "partition": 0, "offset": 42}, "url": "/api/topics/order-results/reply?correlation_id=3f2b8c1e9d4a4f6b8a7c5e0d1b2a3c4d&after=…"}))]
pub struct PendingReply {
    pub correlation_id: String,
    /// Absent in the response to a `GET`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = RequestPosition, required = false)]
    pub request: Option<RequestPosition>,
    /// The path and query at which a `GET` continues the wait, on any node. You can add `timeout_ms`.
    pub url: String,
}
