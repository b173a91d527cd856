//! Defines how operators look messages up, and act on them.

use std::fmt;
use std::str::FromStr;

use serde_json::value::RawValue;
use strum::{EnumString, IntoStaticStr, VariantArray};

use super::selector::with_selector;
use super::{After, Reason, RecordTime};
use crate::prelude::*;
use crate::schema::parse_choice;

/// The state of a message. `waiting`: for a worker; `blocked`: behind an earlier message with its key;
/// `delayed`: its time has not come; `in_flight`: a worker has it; `retrying`: it has failed, and waits
/// for its backoff; `dead`: it is an open dead letter; `acknowledged`: a worker has done it;
/// `cancelled`; `discarded`; `lost`: Kafka has deleted its record or its dead letter too early; `ended`:
/// it is not delivered, and the queue does not know whether it was done.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    EnumString,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum MessageState {
    Waiting,
    Blocked,
    Delayed,
    InFlight,
    Retrying,
    Dead,
    Acknowledged,
    Cancelled,
    Discarded,
    Lost,
    Ended,
}

impl MessageState {
    /// Returns whether it is neither unfinished nor an open dead letter.
    pub fn has_ended(self) -> bool {
        matches!(
            self,
            Self::Acknowledged | Self::Cancelled | Self::Discarded | Self::Lost | Self::Ended
        )
    }
}

impl Deserr<FieldErrors> for MessageState {
    fn deserialize_from_value<V: deserr::IntoValue>(
        value: deserr::Value<V>,
        at: deserr::ValuePointerRef,
    ) -> Result<Self, FieldErrors> {
        let words = Self::VARIANTS.iter().map(|state| (state.into(), *state));
        parse_choice(value, at, &Vec::from_iter(words))
    }
}

/// How much of Kafka's topics a request has read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Searched {
    /// The number of records.
    pub records: u64,
    /// The oldest timestamp among them, in milliseconds since 1970-01-01 UTC; `null` if there is none.
    #[schema(required)]
    pub back_to: Option<i64>,
}

impl Searched {
    /// Adds what another request has read.
    pub fn include(&mut self, other: &Self) {
        self.records += other.records;
        self.back_to = self.back_to.into_iter().chain(other.back_to).min();
    }
}

/// The position of a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecordPosition {
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub offset: ApiOffset,
}

/// Writes it as the command line takes it: `orders/0/17`.
impl fmt::Display for RecordPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.topic.0, self.partition.0, self.offset.0)
    }
}

impl FromStr for RecordPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = || {
            let (topic, numbers) = text.split_once('/')?;
            let (partition, offset) = numbers.split_once('/')?;
            Some(Self {
                topic: ApiTopicName(topic.parse().ok()?),
                partition: ApiPartition(Partition::new(partition.parse().ok()?).ok()?),
                offset: ApiOffset(OffsetInQuery::parse(offset).ok()?.0),
            })
        };
        parsed().ok_or("must be TOPIC/PARTITION/OFFSET, such as orders/0/17")
    }
}

with_selector! {
    pub struct MessagesQuery<PartitionInQuery, OffsetInQuery> {
        /// Only messages in this state, which cannot be `lost`
        pub state: Option<MessageState>,
        /// The most entries in the response: {min} to {max}, by default {default}
        #[schema(default = 50)]
        pub limit: Limit<100>,
        /// The `next` of the previous response
        pub after: Option<After>,
        /// With `true`, the key and the value of `record` are strings, as in the stream of a topic
        pub as_text: Option<Flag>,
        /// How the headers of `record` are returned; by default as an object
        pub headers_format: Option<ApiHeadersFormat>,
    }
}

/// A page of messages.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"messages": [{"topic": "orders", "partition": 0, "offset": 17, "state": "retrying", "key": "4711", "key_base64": null, "tenant": null, "record": null, "timestamp": 1769860800000i64, "delivery_count": 3, "worker": "billing-2", "reason": "card declined", "due_at": 1769860900000i64, "in_flight_ms": null, "delivery": "0.17.3", "replay": null, "dead_letter": null, "dead_at": null, "actions": ["run", "cancel", "reject"]}], "complete": true, "undecodable_keys": 0, "next": null, "searched": {"records": 6000, "back_to": 1769000000000i64}}))]
pub struct MessagePage {
    pub messages: Vec<FoundMessage>,
    /// False if messages may be missing: there is a `next`, some records cannot be read now, Kafka has
    /// deleted open dead letters, or the search has met `undecodable_keys`.
    pub complete: bool,
    /// How many messages this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// Send it as `after` to continue; `null` at the end of the search.
    #[schema(required)]
    pub next: Option<String>,
    pub searched: Searched,
}

/// A message and its state. What is not known, or does not apply, is `null`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct FoundMessage {
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub offset: ApiOffset,
    pub state: MessageState,
    /// The key as text, shortened to 100 characters.
    #[schema(required)]
    pub key: Option<String>,
    /// The key in Base64, if it is not text and has at most 1,024 bytes; otherwise `null`.
    #[schema(required)]
    pub key_base64: Option<String>,
    /// The value of the `tenant_header`, shortened like the key.
    #[schema(required)]
    pub tenant: Option<String>,
    /// The timestamp of the record, in milliseconds since 1970-01-01 UTC.
    #[schema(required)]
    pub timestamp: Option<i64>,
    #[schema(required)]
    pub delivery_count: Option<u16>,
    /// The worker that has it, or had it last.
    #[schema(required)]
    pub worker: Option<String>,
    /// The last `reason` that was given for it.
    #[schema(required)]
    pub reason: Option<String>,
    /// When its delay or backoff ends, in milliseconds since 1970-01-01 UTC.
    #[schema(required)]
    pub due_at: Option<i64>,
    /// For how many milliseconds it has been in flight.
    #[schema(required)]
    pub in_flight_ms: Option<u64>,
    /// For an unfinished message, a text that changes with each delivery. Send it with `take-back` or `reject`.
    #[schema(required)]
    pub delivery: Option<String>,
    /// The id of the replay that delivers it.
    #[schema(required)]
    pub replay: Option<String>,
    /// Its dead letter, if it is dead, or was redriven or discarded.
    #[schema(required)]
    pub dead_letter: Option<RecordPosition>,
    /// When that dead letter was written, in milliseconds since 1970-01-01 UTC.
    #[schema(required)]
    pub dead_at: Option<i64>,
    /// What can be done with it: `run`, `cancel`, `take_back`, `reject`, `redrive` and `discard`.
    pub actions: Vec<String>,
    /// In a look-up by position, the record with its value and headers, in the format `auto`.
    #[schema(required, value_type = Option<Record>)]
    pub record: Option<Box<RawValue>>,
}

/// The position at which a message was produced.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 17}))]
pub struct MessagePosition {
    /// Its topic.
    pub topic: ApiTopicName,
    /// Its partition.
    pub partition: ApiPartition,
    /// Its offset.
    pub offset: ApiOffset,
    /// Its timestamp, in milliseconds since 1970-01-01 UTC. It is needed if another record has had the position.
    pub timestamp: Option<RecordTime>,
    /// The `delivery` from a look-up. If a worker has got the message since, and still has it, the action is not
    /// applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<Text<64>>,
}

/// The message to reject.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 17, "reason": "wrong address"}))]
pub struct RejectAtRequest {
    /// Its topic.
    pub topic: ApiTopicName,
    /// Its partition.
    pub partition: ApiPartition,
    /// Its offset.
    pub offset: ApiOffset,
    /// Its timestamp, in milliseconds since 1970-01-01 UTC. It is needed if another record has had the position.
    pub timestamp: Option<RecordTime>,
    /// The `delivery` from a look-up. If a worker has got the message since, and still has it, the action is not
    /// applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<Text<64>>,
    /// The reason for the dead letter: {min} to {max} characters.
    pub reason: Option<Reason>,
}

/// What an action on a message has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"applied": true, "state": "retrying"}))]
pub struct ActionResult {
    /// False if the action does not apply to a message in this state, or if a worker has got it after `delivery`.
    pub applied: bool,
    /// The state before the request.
    pub state: MessageState,
}

with_selector! {
    /// The messages to cancel: one by its position, or those that meet all conditions.
    #[schema(example = json!({"key": "4711", "state": "delayed"}))]
    pub struct CancelRequest<ApiPartition, ApiOffset> {
        /// Only messages in this state: `waiting`, `delayed` or `retrying`.
        pub state: Option<MessageState>,
        /// Must be true if there is no position, key, tenant, reason or kind, by default `{default}`.
        #[schema(default = false)]
        pub all: bool,
        /// Whether the request only counts the messages, by default `{default}`.
        #[schema(default = false)]
        pub dry_run: bool,
        /// The `next` of the previous response.
        pub after: Option<After>,
        /// The `bound` of the last response of a dry run. The request then leaves out all messages that
        /// the dry run has not counted.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub bound: Option<super::Bound>,
    }
}

/// What a cancel has done, or would do.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"cancelled": 1, "in_flight": 0, "complete": true, "undecodable_keys": 0, "next": null}))]
pub struct CancelResult {
    /// Only for a position, and not in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub result: Option<Cancelled>,
    /// How many messages this request has cancelled.
    pub cancelled: u64,
    /// Only with the `bound` of a dry run: how many of its messages are known to have been cancelled before,
    /// for example by a request whose response was lost. Add it up over all requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub already_cancelled: Option<u64>,
    /// How many it has left, because workers have them. These are retried if they fail.
    pub in_flight: u64,
    /// False if other selected messages may be left. Then send the request again: with `next` as `after`,
    /// or later if `next` is `null`, because some records cannot be read now, or there are `undecodable_keys`.
    pub complete: bool,
    /// How many messages this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// `null` at the end of the search.
    #[schema(required)]
    pub next: Option<String>,
    /// Only in a dry run: what it has counted so far. Send it with `after`, and then with the real request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub bound: Option<String>,
}

/// The result of a cancel. `cancelled`: the message is not delivered any more; `in_flight`: it is too
/// late, because a worker has it; `dead`: it is a dead letter; `ended`: it had ended before, and a
/// look-up may tell how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = CancelOutcome)]
pub enum Cancelled {
    Cancelled,
    InFlight,
    Dead,
    Ended,
}

/// The result of a retry.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"retried": 12}))]
pub struct RetryResult {
    /// How many messages were waiting for their backoff.
    #[schema(value_type = i64, minimum = 0)]
    pub retried: u64,
}

/// The state of a handover to consumers.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"complete": true, "offsets": {"orders": {"0": 6000}}, "unfinished": 0, "unchecked": 0, "dead_letters": 0, "paused": false, "waiting_for": null}))]
pub struct HandoverResult {
    /// Whether the offsets are committed, and the queue is deleted.
    pub complete: bool,
    /// Where consumers continue; `null` unless `complete`.
    #[schema(required)]
    pub offsets: Option<ApiOffsets>,
    /// How many messages must end first. There can be more as long as records are `unchecked`.
    pub unfinished: u64,
    /// Whether a pause keeps the workers from getting these messages.
    pub paused: bool,
    /// The one of them that is expected to take longest, or `null`.
    #[schema(required)]
    pub waiting_for: Option<AwaitedMessage>,
    /// How many dead letters you must first redrive or discard, because a consumer would skip them.
    pub dead_letters: u64,
    /// How many records the queue has yet to search for delayed messages, which a consumer would run at once.
    pub unchecked: u64,
}

/// A message for which a handover waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AwaitedMessage {
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    #[schema(value_type = ApiPartition)]
    pub partition: Partition,
    pub offset: i64,
    pub state: MessageState,
    /// In how many milliseconds its delay or backoff ends, or `null`.
    #[schema(required)]
    pub due_in_ms: Option<u64>,
}
