//! Defines how a client polls a session.

use crate::prelude::*;

/// The longest cursor, in bytes.
const MAX_CURSOR_LENGTH: usize = 16 * 1024;

/// A cursor in a request. Only its session can decode it.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(String) = Self::parse -> String)]
pub struct CursorText(pub String);

inline_schema!(
    CursorText = json!({"type": "string", "minLength": 1, "maxLength": MAX_CURSOR_LENGTH})
);

impl CursorText {
    fn parse(text: String) -> Result<Self, String> {
        check_length(text.len(), MAX_CURSOR_LENGTH).map(|()| Self(text))
    }
}

/// The options of a poll.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"timeout_ms": 5000, "max_records": 100}))]
pub struct ConsumeRequest {
    /// How long to wait for the first record, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 30_000)]
    pub timeout_ms: Integer<0, 300_000>,
    /// The most records in the response: {min} to {max}, by default {default}.
    #[schema(default = 500)]
    pub max_records: Integer<1, 10_000>,
    /// The most bytes of keys, values and headers in the response: {min} to {max}, by default
    /// {default}. The first record is returned even if it has more.
    #[schema(default = 1_048_576)]
    pub max_bytes_total: Integer<1, 67_108_864>,
    /// How headers are returned, by default `{default}`.
    #[schema(default = "object")]
    pub headers_format: ApiHeadersFormat,
    /// The `cursor` of the last response that the client has received. The poll continues exactly
    /// after that response.
    pub after: Option<CursorText>,
    /// Whether `after` is committed first, by default `{default}`. The status is 200 only if the
    /// commit has succeeded. Requires `after`.
    #[schema(default = false)]
    pub commit: bool,
    /// Whether the response has `caught_up`, by default `{default}`.
    #[schema(default = false)]
    pub check_caught_up: bool,
}

// A response of a running session is written by hand, from the memory of librdkafka.
/// The records of a poll.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"records": [{"topic": "orders", "partition": 0, "offset": 0, "timestamp": 1704537600000i64, "key": "order-123", "value": {"order_id": "123"}, "headers": {"correlation_id": "abc-123"}}], "timestamp": 1704537600500i64, "cursor": "…", "generation": 1}))]
#[schema(as = ConsumeResult)]
pub struct ConsumeResponse {
    /// Only with `check_caught_up`. `true` if the response has no records, this session has none left,
    /// and the group has committed all records of the other partitions of its topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub caught_up: Option<bool>,
    /// Send it as `after` in the next poll, or commit it.
    #[schema(max_length = 16384)]
    pub cursor: String,
    /// Offsets that the session has passed since its last response, because Kafka had deleted their
    /// records. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub gaps: Vec<Gap>,
    /// If it has changed, the assignment has changed. 0 while the session has no assignment, or if
    /// it had no owner while the poll waited.
    pub generation: i32,
    /// An explanation for people if there are no records because the session has no partitions.
    /// Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hint: Option<String>,
    /// The records. Empty if `timeout_ms` has passed.
    pub records: Vec<Record>,
    /// The time of the response, in milliseconds since 1970-01-01 UTC.
    pub timestamp: i64,
}

/// Offsets whose records Kafka has deleted before they were read, usually because of retention.
#[derive(Serialize, ToSchema)]
pub struct Gap {
    pub topic: ApiTopicName,
    #[schema(minimum = 0)]
    pub partition: i32,
    /// The first offset that is missing.
    pub from: ApiOffset,
    /// The offset at which reading continues.
    pub to: ApiOffset,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct StreamQuery {
    /// The `cursor` of the subscribe, or of the last response that the client has received. The
    /// header `Last-Event-ID` replaces it
    pub after: Option<CursorText>,
    /// The most records in an event; by default as in a poll
    pub max_records: Option<Limit<10_000>>,
    /// The most bytes of keys, values and headers in an event; by default as in a poll
    pub max_bytes_total: Option<Limit<67_108_864>>,
    /// How headers are returned; by default as an object
    pub headers_format: Option<ApiHeadersFormat>,
}
