//! Defines the query and the response of `/api/topics/{topic}/records`.

use std::time::Duration;

use crate::prelude::*;
use crate::queues::UntilTime;
use crate::sessions::Gap;
use crate::streams::MAX_CURSOR_BYTES;
use crate::time::parse_log_time;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct RecordsQuery {
    /// The only partition to read; by default all
    pub partition: Option<PartitionInQuery>,
    /// The offset in `partition` at which the first page begins
    pub offset: Option<OffsetInQuery>,
    /// Only records from this time on: `earliest` (the default), a time such as
    /// `2026-01-31T12:00:00Z`, or milliseconds since 1970-01-01 UTC. With `latest`, the first page
    /// begins at the end of the log
    pub from: Option<PageStart>,
    /// Only records before this time; by default `latest`
    pub until: Option<UntilTime>,
    /// The `cursor` of the previous page. Repeat the other parameters
    pub after: Option<Text<{ MAX_CURSOR_BYTES }>>,
    /// The most records in the page, {min} to {max}; by default {default}
    pub max_records: RecordLimit,
    /// How many milliseconds to wait for a first record, {min} to {max}; by default 0
    pub timeout_ms: Option<WaitInQuery>,
    /// How keys are returned; by default as text
    pub key_format: Option<ApiFormat>,
    /// How values are returned; by default as JSON, or as text if they are not JSON
    pub value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    pub protobuf_defaults: Option<Flag>,
    /// With `true`, each key and value is a string: its stored text, or its JSON if it has a schema. No
    /// parser then changes its numbers or its order. By default `false`
    pub as_text: Option<Flag>,
    /// How headers are returned; by default as an object
    pub headers_format: Option<ApiHeadersFormat>,
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct PageStart(pub LogTime);

inline_schema!(
    PageStart = json!({"type": ["string", "integer"], "format": "int64", "examples": ["earliest"]})
);

impl PageStart {
    fn parse(text: &str) -> Result<Self, String> {
        parse_log_time(text).map(Self)
    }
}

/// How long a request waits for records.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct WaitInQuery(pub Duration);

inline_schema!(
    WaitInQuery =
        json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": MAX_WAIT_MS})
);

const MAX_WAIT_MS: u64 = 300_000;

impl WaitInQuery {
    fn parse(text: &str) -> Result<Self, String> {
        match text.parse::<u64>() {
            Ok(millis @ 0..=MAX_WAIT_MS) => Ok(Self(Duration::from_millis(millis))),
            _ => Err(format!(
                "must be an integer from 0 to {MAX_WAIT_MS}, not {text:?}"
            )),
        }
    }
}

/// The most records in a page: {min} to {max}, by default {default}.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, from(Limit<10_000>) = RecordLimit)]
#[schema(default = 100)]
pub struct RecordLimit(pub Limit<10_000>);

// The records are written by hand, from the bytes of Kafka.
/// A page of the records of a topic.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"records": [{"topic": "orders", "partition": 0, "offset": 0, "timestamp": 1704537600000i64, "key": "order-123", "value": {"order_id": "123"}, "headers": {}}], "cursor": "…", "has_more": false}))]
pub struct RecordPage {
    pub records: Vec<Record>,
    /// Send it as `after` for the next page, or to the stream of the topic.
    #[schema(max_length = 32768)]
    pub cursor: String,
    /// Whether another page may have records now. It can be `true` after a short or an empty page.
    pub has_more: bool,
    /// Offsets at which the page would have begun, but whose records Kafka has deleted. Absent if there
    /// are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub gaps: Vec<Gap>,
}
