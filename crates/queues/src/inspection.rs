//! Defines what operators ask about messages and dead letters, and what they do with them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sluice_api_types::fields::{ApiOffset, ApiPartition, ApiTopicName};
use sluice_api_types::queues::RecordPosition;
use sluice_formats::filtered_key;
use sluice_kafka::Record;
use sluice_types::{Offset, QueueSpec, TopicPartition};

use crate::dead_letters::{decode_copy, to_copy};
use crate::message::deliver_at;
use crate::selector::tenant_name;
use crate::state::{Id, Lease, label};
use crate::{Error, MessageState, PreviewBound, ReasonCount, SearchCursor, Searched, Selector};

/// The longest binary key that a list shows.
const MAX_BINARY_KEY_BYTES: usize = 1_024;
const MAX_ROUNDING_MS: u64 = 1_000;

/// The position of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub at: TopicPartition,
    pub offset: Offset,
}

impl Position {
    pub(crate) fn of(record: &Record) -> Self {
        Self {
            at: record.topic_partition(),
            offset: record.offset,
        }
    }
}

impl From<Position> for RecordPosition {
    fn from(Position { at, offset }: Position) -> Self {
        Self {
            topic: ApiTopicName(at.topic),
            partition: ApiPartition(at.partition),
            offset: ApiOffset(offset),
        }
    }
}

/// A key in the forms that a selector takes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownKey {
    /// Shortened if it is long.
    pub text: String,
    /// Set if it is not printable text, and has at most 1,024 bytes.
    pub bytes: Option<Vec<u8>>,
}

impl ShownKey {
    pub(crate) fn of(key: &[u8]) -> Self {
        let is_text = str::from_utf8(key).is_ok_and(|text| !text.contains(char::is_control));
        Self {
            text: label(&filtered_key(key)).into(),
            bytes: (!is_text && key.len() <= MAX_BINARY_KEY_BYTES).then(|| key.to_vec()),
        }
    }
}

/// A record in a form that can be sent to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShownRecord(ByteBuf);

impl ShownRecord {
    /// # Errors
    /// If the bytes are damaged.
    pub fn decode(&self) -> Result<Record, Error> {
        decode_copy(&self.0)
    }
}

/// Returns a text that changes with each delivery of a message. The `delivery_count` does not: it leaves
/// out those that were taken back, and begins again after a redrive.
pub(crate) fn delivery_tag(id: Id, latest: Option<&Lease>) -> String {
    let number = latest.map_or(0, |lease| u32::from(lease.token.lease) + 1);
    format!("{}.{}.{number}", id.source.0, id.offset)
}

/// A message and its state. Times are milliseconds since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InspectedMessage {
    pub position: Position,
    pub state: MessageState,
    pub key: Option<ShownKey>,
    pub tenant: Option<String>,
    pub timestamp: Option<i64>,
    pub delivery_count: Option<u16>,
    pub worker: Option<String>,
    pub reason: Option<String>,
    /// When its delay or backoff ends.
    pub due_at: Option<i64>,
    pub in_flight_ms: Option<u64>,
    /// For an unfinished message, a text that changes with each delivery.
    pub delivery: Option<String>,
    pub replay: Option<String>,
    /// Set if it is dead, or was redriven or discarded.
    pub dead_letter: Option<Position>,
    /// When that dead letter was written, if the search has read it.
    pub dead_at: Option<i64>,
    /// Set in a look-up by position, if Kafka has it.
    pub record: Option<ShownRecord>,
}

impl InspectedMessage {
    /// Returns a message of which nothing else is known.
    pub(crate) fn new(position: Position, state: MessageState) -> Self {
        Self {
            position,
            state,
            key: None,
            tenant: None,
            timestamp: None,
            delivery_count: None,
            worker: None,
            reason: None,
            due_at: None,
            in_flight_ms: None,
            delivery: None,
            replay: None,
            dead_letter: None,
            dead_at: None,
            record: None,
        }
    }

    pub(crate) fn show_record(&mut self, record: &Record, spec: &QueueSpec, selector: &Selector) {
        self.key = record.key.as_deref().map(ShownKey::of);
        self.tenant = tenant_name(spec, record).map(|name| label(name).into());
        self.timestamp = Some(record.timestamp);
        if self.state == MessageState::Delayed && self.delivery_count == Some(0) {
            // The queue's own time for a reminder is rounded. That of a postponed message is much later.
            let is_same = |time: &i64| {
                self.due_at
                    .is_none_or(|due| due.abs_diff(*time) < MAX_ROUNDING_MS)
            };
            self.due_at = deliver_at(record).filter(is_same).or(self.due_at);
        }
        if selector.job.is_some() {
            self.record = Some(ShownRecord(ByteBuf::from(to_copy(record))));
        }
    }
}

/// The size of a page, and where it begins.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PageRequest {
    pub limit: usize,
    pub after: Option<SearchCursor>,
}

/// A part of the results of a search.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResultPage<T> {
    pub items: Vec<T>,
    /// False if messages may be missing: there is a next page, or some records could not be read.
    pub is_complete: bool,
    /// `None` at the end of the search.
    pub next: Option<SearchCursor>,
    pub searched: Searched,
    /// A look-up of messages counts only the undecodable keys.
    #[serde(default)]
    pub omissions: Omissions,
}

/// The dead letters that a request may have selected, and could not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omissions {
    /// Those that Kafka has deleted while they were open, since all were last discarded.
    pub lost: u64,
    /// Those that this request has read, and whose keys cannot be decoded.
    pub undecodable_keys: u64,
    /// Those whose last write has failed, so that they are not in their topic yet.
    pub unwritten: u64,
}

/// An operator's action on an unfinished message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intervention {
    /// A delayed or retrying message is due now.
    RunNow,
    /// A message in flight is delivered again. Its receipt expires, and the delivery is no failure.
    TakeBack,
    /// The message becomes a dead letter, with this reason.
    Reject(Option<Arc<str>>),
}

/// One request of an action on the selected messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BulkRequest {
    pub selector: Selector,
    /// The `next` of the previous request.
    pub after: Option<SearchCursor>,
    /// Whether it only counts.
    pub is_preview: bool,
    /// For a cancel, the result of its preview; in a preview, that of the previous request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound: Option<PreviewBound>,
}

/// The result of cancelling the selected messages.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CancelledMessages {
    pub count: u64,
    /// How many were not cancelled, because workers have them.
    pub in_flight: u64,
    /// How many messages of the bound are known to have been cancelled before the first request.
    #[serde(default)]
    pub already_cancelled: u64,
    /// How many messages were left out, because their keys cannot be decoded.
    #[serde(default)]
    pub undecodable_keys: u64,
    /// False if others may be left: there is a next request, or some records could not be read.
    pub is_complete: bool,
    pub next: Option<SearchCursor>,
    /// In a preview, the messages that it has counted so far.
    pub bound: Option<PreviewBound>,
}

/// A dead letter, without its value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeadLetter {
    /// In the dead-letter topic.
    pub position: Position,
    /// The position of its message.
    pub origin: Position,
    pub(crate) job: Id,
    /// When it was written, in milliseconds since 1970.
    pub dead_at: i64,
    /// The last reason that was given for the message, or else `cause`.
    pub reason: String,
    /// `rejected` or `max_deliveries`.
    pub cause: String,
    pub key: Option<ShownKey>,
    /// The timestamp of its message; -1 if that has none.
    pub timestamp: i64,
    pub delivery_count: u16,
}

impl From<DeadLetter> for InspectedMessage {
    fn from(dead_letter: DeadLetter) -> Self {
        Self {
            key: dead_letter.key,
            timestamp: Some(dead_letter.timestamp),
            delivery_count: Some(dead_letter.delivery_count),
            reason: Some(dead_letter.reason),
            dead_letter: Some(dead_letter.position),
            dead_at: Some(dead_letter.dead_at),
            ..Self::new(dead_letter.origin, MessageState::Dead)
        }
    }
}

/// The number of dead letters with each reason.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReasonCounts {
    /// The most frequent first.
    pub reasons: ResultPage<ReasonCount>,
    /// How many dead letters have reasons that do not fit into the page.
    pub other: u64,
    /// When the newest of all was written, in milliseconds since 1970.
    pub last_at: Option<i64>,
}

/// The result of redriving or discarding dead letters.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenDeadLetters {
    pub count: u64,
    /// False if there is a next request, or this or an earlier one has had omissions.
    pub is_complete: bool,
    #[serde(default)]
    pub omissions: Omissions,
    /// Set if dead letters may be left, because the time was over or the queue has no memory for more.
    pub next: Option<SearchCursor>,
}
