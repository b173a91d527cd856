//! Defines how workers receive and finish messages.

use std::time::Duration;

use super::{ApiQueueOrder, Reason};
use crate::prelude::*;

/// The longest time for which a worker can have a message.
pub const MAX_HOLD: Duration = Duration::from_secs(12 * 3_600);

/// The longest delay that a request can set.
pub const MAX_DELAY: Duration = Duration::from_secs(366 * 24 * 3_600);

/// Which messages to receive, and which are done.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topics": ["orders"], "max_records": 10, "value_format": "json"}))]
pub struct ReceiveRequest {
    /// The topics of the queue: {min} to {max}, all different. Required only if the queue does not exist yet. If an
    /// existing queue lacks one of them, the response is 409 `queue_exists`.
    pub topics: Option<Topics>,
    /// The order of the queue: as for `topics`, it is set if the queue is created, and otherwise checked.
    pub order: Option<ApiQueueOrder>,
    /// Your name, such as host and process: 1 to 100 characters. Stuck messages show it. By default,
    /// they show your address.
    pub worker: Option<Text<100>>,
    /// The most messages in the response: {min} to {max}, by default {default}.
    #[schema(default = 1)]
    pub max_records: Integer<1, 1_000>,
    /// How long to wait for the first message, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 30_000)]
    pub timeout_ms: Integer<0, 300_000>,
    /// The visibility timeout of the messages, in milliseconds: {min} to {max} (12 hours), by default
    /// {default}.
    #[schema(default = json!(DEFAULT_VISIBILITY_MS))]
    pub visibility_ms: Visibility,
    /// The receipts of messages that are done, at most {max}.
    pub ack: Option<Receipts<0>>,
    /// How keys are returned, by default `{default}`. Without a schema registry, formats with
    /// schemas and `auto` get 422 `schema_registry_not_configured`.
    #[schema(default = "string")]
    pub key_format: ApiFormat,
    /// How values are returned, by default `{default}`.
    #[schema(default = "string")]
    pub value_format: ApiFormat,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too, by
    /// default `{default}`.
    #[schema(default = false)]
    pub protobuf_defaults: bool,
    /// How headers are returned, by default `{default}`.
    #[schema(default = "object")]
    pub headers_format: ApiHeadersFormat,
}

/// The messages that you have received.
#[derive(ToSchema)]
#[schema(example = json!({"messages": [{"receipt": "msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj", "topic": "orders", "partition": 2, "offset": 4711, "timestamp": 1704537600000i64, "key": null, "value": {"order_id": "123"}, "headers": {}, "delivery_count": 1}], "ack_results": ["confirmed"]}))]
#[schema(as = ReceiveResult)]
pub struct ReceiveResponse {
    /// The messages. Empty if `timeout_ms` has passed.
    pub messages: Vec<QueueMessage>,
    /// The results for the messages in `ack`, in the order of the request. Absent if the request
    /// has no `ack`.
    #[schema(required = false)]
    pub ack_results: Vec<Outcome>,
}

/// A message of a queue: a record, and its delivery.
#[derive(Serialize, ToSchema)]
pub struct QueueMessage {
    /// Send it to finish the message.
    pub receipt: ApiReceipt,
    /// How many deliveries the message has used, this one included. A release with `delay_ms` uses
    /// none, and a delivery just before its node is killed may not count, so 1 does not prove a first delivery.
    #[schema(minimum = 1)]
    pub delivery_count: i32,
    /// The id of the replay that delivers it. Absent for other messages.
    #[schema(required = false)]
    pub replay: String,
    #[serde(flatten)]
    pub record: Record,
}

pub const MAX_RECEIPTS: usize = 1_000;

/// The most receipts with values of their own. A reason can take 3 KB as JSON, and the call that
/// takes them to the queue's owner can have 1 MiB.
const MAX_OWN_VALUES: usize = 250;

const MAX_HOLD_MS: i64 = MAX_HOLD.as_millis() as i64;

/// How long a client can have a message, in milliseconds, before it must extend this time.
pub type Visibility = Integer<1_000, MAX_HOLD_MS>;

pub const DEFAULT_VISIBILITY_MS: i64 = 60_000;

/// How long no worker gets a message, in milliseconds.
pub type Delay = Integer<0, { MAX_DELAY.as_millis() as i64 }>;

/// The messages that you have finished.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"]}))]
pub struct ReceiptsRequest {
    /// The receipts, at most {max}.
    pub receipts: Receipts<1>,
}

/// The messages to give back.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "reason": "the mail server is down"}))]
pub struct ReleaseRequest {
    /// The receipts, at most {max}.
    pub receipts: Receipts<1>,
    /// How long nobody gets the messages, in milliseconds: {min} to {max} (a year). Leave it out to
    /// report a failure.
    pub delay_ms: Option<Delay>,
    /// Why the messages are given back: {min} to {max} characters. If one becomes a dead letter, that has the last
    /// reason in the header `sluice-detail`.
    pub reason: Option<Reason>,
    /// A `delay_ms` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `delay_ms`
    /// applies.
    pub delays_ms: Option<Delays>,
    /// A `reason` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `reason` applies.
    pub reasons: Option<Reasons>,
}

/// The messages that become dead letters.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "reason": "no such customer"}))]
pub struct RejectRequest {
    /// The receipts, at most {max}.
    pub receipts: Receipts<1>,
    /// Why the messages are rejected: {min} to {max} characters. Their dead letters have it in the header
    /// `sluice-detail`.
    pub reason: Option<Reason>,
    /// A `reason` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `reason` applies.
    pub reasons: Option<Reasons>,
}

/// The messages to keep.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "visibility_ms": 120000}))]
pub struct ExtendRequest {
    /// The receipts, at most {max}.
    pub receipts: Receipts<1>,
    /// How long you have the messages from now on, in milliseconds: {min} to {max} (12 hours), by default
    /// {default}.
    #[schema(default = json!(DEFAULT_VISIBILITY_MS))]
    pub visibility_ms: Visibility,
}

/// The result for each message of the request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(example = json!({"results": ["confirmed"]}))]
#[schema(as = ReceiptResults)]
pub struct ReceiptResultsResponse {
    /// One result for each receipt, in the order of the request.
    pub results: Vec<Outcome>,
}

/// The receipt for one delivery of a message.
#[derive(Serialize, ToSchema)]
#[schema(as = Receipt)]
#[schema(min_length = 1, example = "msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj")]
pub struct ApiReceipt(pub String);

/// A list of receipts, whose length is checked. The handler parses its items, because that needs
/// the queue.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct Receipts<const MIN: usize>;

inline_schema!(Receipts<const MIN: usize> = json!({
    "type": "array", "items": {"$ref": "#/components/schemas/Receipt"},
    "minItems": MIN, "maxItems": MAX_RECEIPTS,
}));

impl<const MIN: usize> Receipts<MIN> {
    fn parse(value: &Value) -> Result<Self, String> {
        let items = value.as_array();
        let count = items
            .ok_or_else(|| must_be("an array of receipts", value))?
            .len();
        if (MIN..=MAX_RECEIPTS).contains(&count) {
            Ok(Self)
        } else {
            Err(format!(
                "must have {MIN} to {MAX_RECEIPTS} receipts, not {count}"
            ))
        }
    }
}

/// The reason of each receipt.
#[derive(Default, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub struct Reasons(pub Vec<Option<Reason>>);

inline_schema!(
    Reasons = json!({
        "type": "array", "minItems": 1, "maxItems": MAX_OWN_VALUES,
        "items": {"type": ["string", "null"], "minLength": 1, "maxLength": super::MAX_REASON_LENGTH},
    })
);

impl Reasons {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_own_values(value).map(Self)
    }
}

/// The delay of each receipt.
#[derive(Default, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub struct Delays(pub Vec<Option<Delay>>);

inline_schema!(
    Delays = json!({
        "type": "array", "minItems": 1, "maxItems": MAX_OWN_VALUES,
        "items": {"type": ["integer", "null"], "format": "int64", "minimum": 0, "maximum": Delay::RANGE.end()},
    })
);

impl Delays {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_own_values(value).map(Self)
    }
}

/// Parses a list that has a value or `null` for each receipt.
fn parse_own_values<T: Deserr<FieldErrors>>(
    value: &Value,
) -> Result<Vec<Option<T>>, Vec<FieldError>> {
    let Some(items) = value.as_array() else {
        return Err(FieldError::of_value(must_be("an array", value)));
    };
    let count = items.len();
    if count > MAX_OWN_VALUES {
        let message = format!("must have at most {MAX_OWN_VALUES} items, not {count}");
        return Err(FieldError::of_value(message));
    }
    let mut errors = FieldErrors::default();
    let mut values = Vec::new();
    for (index, item) in items.iter().enumerate() {
        values.extend(errors.parse::<Option<T>>(&format!("[{index}]"), item.clone()));
    }
    errors.into_field(values)
}

/// Gives the result of the request for one message. `confirmed`: the request had its effect, and
/// Kafka has confirmed it; `expired`: you no longer have the message, and another client gets it
/// unless it is done; `finished`: the message has ended, but it is not known whether by this request.
/// Do not send it again; `not_confirmed`: it is not known whether the request had its effect. Send
/// it again, because the message may come again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiptResult)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The delivery log has the action. If the message became a dead letter, that is written next.
    Confirmed,
    /// The worker no longer has the message.
    Expired,
    /// The message has ended, but it is not known whether by this action. An earlier owner of the queue
    /// may have stored it, or the message may have ended in another way.
    Finished,
    /// It is not known whether the delivery log has the action. The worker can send it again.
    NotConfirmed,
}
