//! Defines the requests that write records in transactions, and their responses.

use sluice_types::WriterName;
use utoipa::PartialSchema;
use utoipa::openapi::{RefOr, Schema};

use crate::prelude::*;
use crate::produce::{NewRecord, ProducedRecord};

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct TransactionQuery {
    /// The format of all keys. By default, a JSON string is stored as its text, and other JSON as it is
    pub key_format: Option<ProduceFormat>,
    /// The format of all values; by default `json`
    #[schema(default = "json")]
    pub value_format: ProduceFormat,
    /// How batches are compressed; by default the node's `compression.type`, and otherwise `none`
    pub compression: Option<ApiCompression>,
    /// Only with a `key_format` that has schemas: the schema of all keys, as a subject, whose latest version is used, or as an id; by default the subject `<topic>-key` of each record
    pub key_schema: Option<SchemaName>,
    /// Only with a `value_format` that has schemas: the schema of all values, as a subject, whose latest version is used, or as an id; by default the subject `<topic>-value` of each record
    pub value_schema: Option<SchemaName>,
    /// Only with `key_format=protobuf`: the full name of the message type of all keys; by default the first one of each schema
    pub key_message_type: Option<MessageType>,
    /// Only with `value_format=protobuf`: the full name of the message type of all values; by default the first one of each schema
    pub value_message_type: Option<MessageType>,
}

/// A record of a transaction: that of a produce request, and its topic.
pub struct TopicRecord;

impl PartialSchema for TopicRecord {
    fn schema() -> RefOr<Schema> {
        let mut schema = NewRecord::schema();
        if let RefOr::T(Schema::Object(record)) = &mut schema {
            record
                .properties
                .insert("topic".to_owned(), ApiTopicName::schema());
            record.required.push("topic".to_owned());
        }
        schema
    }
}

impl ToSchema for TopicRecord {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        NewRecord::schemas(schemas);
    }
}

/// The name of a writer: 1 to 64 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`. Each
/// principal has its own writers.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(as = WriterName, value_type = String, example = "billing-1", min_length = 1, max_length = 64)]
#[schema(pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$")]
pub struct ApiWriterName(pub WriterName);

impl ApiWriterName {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "." | ".." => Err("cannot be . or ..".to_owned()),
            _ => parse_text(text).map(Self),
        }
    }
}

/// The records of a transaction.
#[derive(ToSchema)]
#[schema(as = TransactionRequest)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"records": [{"topic": "orders", "key": "order-123", "value": {"total": 20}}, {"topic": "events", "value": {"event": "ordered"}}]}))]
pub struct ApiTransaction {
    /// 1 to 10,000 records, for at most 100 topics. Those for the same partition are stored in this
    /// order.
    #[schema(min_items = 1, max_items = 10000)]
    pub records: Vec<TopicRecord>,
    /// The sender's name, so that a repetition is recognised. Needs `sequence`.
    pub writer: Option<ApiWriterName>,
    /// 1 for the first transaction of the writer, then one more for each.
    #[schema(minimum = 1, maximum = 9007199254740991i64)]
    pub sequence: Option<i64>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct WriterFields {
    pub writer: Option<ApiWriterName>,
    /// Up to the highest integer that every JSON parser reads exactly.
    pub sequence: Option<Integer<1, 9_007_199_254_740_991>>,
}

/// The output for one response of a session.
#[derive(ToSchema)]
#[schema(as = WriteAndCommitRequest)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"cursor": "…", "records": [{"topic": "events", "key": "order-123", "value": {"event": "billed"}}]}))]
pub struct ApiWriteAndCommit {
    /// The `cursor` of the response.
    #[schema(min_length = 1, max_length = 16384)]
    pub cursor: String,
    /// 0 to 10,000 records, for at most 100 topics.
    #[schema(max_items = 10000)]
    pub records: Vec<TopicRecord>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct CursorField {
    pub cursor: String,
}

/// The result of a transaction.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"outcome": "written", "offsets": [{"partition": 0, "offset": 42, "timestamp": 1704545600123i64}]}))]
#[schema(as = TransactionResult)]
pub struct TransactionResponse {
    /// `written`: this request has written the records. `repeated`: an earlier attempt by the client
    /// or by a node has. `superseded`, only for a session: this request has written nothing,
    /// because other requests or other members of the group process its input.
    #[schema(value_type = String, pattern = "^(written|repeated|superseded)$")]
    pub outcome: &'static str,
    /// Only with `written`: the position of each record, in the order of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub offsets: Option<Vec<ProducedRecord>>,
    /// Only for a session: send it as `after` in the next poll. After `superseded`, it continues at
    /// the committed offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub cursor: Option<String>,
}

/// The state of a writer.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"sequence": 41}))]
#[schema(as = WriterResult)]
pub struct WriterResponse {
    /// The number of the writer's last transaction. 0 if there was none, or if Kafka has forgotten it
    /// after `offsets.retention.minutes`.
    pub sequence: u64,
}
