//! Defines how operators list, count, redrive and discard dead letters.

use super::selector::with_selector;
use super::{After, RecordPosition, Searched};
use crate::prelude::*;
use crate::time::Millis;

with_selector! {
    pub struct DeadLetterQuery<PartitionInQuery, OffsetInQuery> {
        /// The most entries in the response: {min} to {max}, by default {default}
        #[schema(default = 50)]
        pub limit: Limit<100>,
        /// The `next` of the previous response
        pub after: Option<After>,
    }
}

/// A page of dead letters.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"dead_letters": [{"partition": 0, "offset": 5, "dead_at": 1769860900000i64, "reason": "card declined", "cause": "rejected", "key": "4711", "key_base64": null, "timestamp": 1769860800000i64, "delivery_count": 1, "origin": {"topic": "orders", "partition": 0, "offset": 17}}], "complete": true, "lost": 0, "unwritten": 0, "undecodable_keys": 0, "next": null, "searched": {"records": 500, "back_to": 1769000000000i64}}))]
pub struct DeadLetterPage {
    pub dead_letters: Vec<ListedDeadLetter>,
    /// False if selected dead letters may be missing: there is a `next`, some are `lost` or `unwritten`, or the search
    /// has met `undecodable_keys`.
    pub complete: bool,
    /// How many open dead letters Kafka has deleted, of which any may have been selected. A discard with only
    /// `all` resets it.
    pub lost: u64,
    /// How many dead letters the queue has last failed to write, of which any may have been selected. It keeps
    /// trying, and its `dead_letter_error` has the cause.
    pub unwritten: u64,
    /// How many dead letters this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// Send it as `after` to continue; `null` at the end of the search.
    #[schema(required)]
    pub next: Option<String>,
    pub searched: Searched,
}

/// A dead letter, with its position in the dead-letter topic.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ListedDeadLetter {
    pub partition: ApiPartition,
    pub offset: ApiOffset,
    /// When it was written, in milliseconds since 1970-01-01 UTC.
    pub dead_at: i64,
    /// The last reason that was given for the message, or else `cause`.
    pub reason: String,
    /// `rejected` or `max_deliveries`.
    pub cause: String,
    /// The key as text, shortened to 100 characters; `null` if it has none.
    #[schema(required)]
    pub key: Option<String>,
    /// The key in Base64, if it is not text and has at most 1,024 bytes; otherwise `null`.
    #[schema(required)]
    pub key_base64: Option<String>,
    /// The timestamp of the message's record, in milliseconds since 1970-01-01 UTC; -1 if it has none.
    pub timestamp: i64,
    pub delivery_count: u16,
    /// The position of the message, which actions take.
    pub origin: RecordPosition,
}

/// The number of dead letters with each reason.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"reasons": [{"kind": "card * declined", "reason": "card 4242 declined", "count": 300, "first_at": 1769860800000i64, "last_at": 1769860900000i64}], "other": 0, "last_at": 1769860900000i64, "complete": true, "lost": 0, "unwritten": 0, "undecodable_keys": 0, "next": null, "searched": {"records": 300, "back_to": 1769860800000i64}}))]
pub struct DeadLetterReasons {
    /// The most frequent first.
    pub reasons: Vec<ReasonCount>,
    /// How many dead letters have reasons beyond `limit`.
    pub other: u64,
    /// When the newest of all was written, in milliseconds since 1970-01-01 UTC; `null` if there is none.
    #[schema(required)]
    pub last_at: Option<i64>,
    /// False if selected dead letters may be missing: there is a `next`, some are `lost` or `unwritten`, or the search
    /// has met `undecodable_keys`.
    pub complete: bool,
    /// How many open dead letters Kafka has deleted, of which any may have been selected. A discard with only
    /// `all` resets it.
    pub lost: u64,
    /// How many dead letters the queue has last failed to write, of which any may have been selected. It keeps
    /// trying, and its `dead_letter_error` has the cause.
    pub unwritten: u64,
    /// How many dead letters this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// Send it as `after` to continue; `null` at the end of the search.
    #[schema(required)]
    pub next: Option<String>,
    pub searched: Searched,
}

/// The dead letters with one kind of reason. Times are milliseconds since 1970-01-01 UTC.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReasonCount {
    /// Their reason, with `*` for each word that has a digit, `/` or `@`. An HTTP status and the name of an
    /// error type stay.
    pub kind: String,
    /// The reason of one of them.
    pub reason: String,
    pub count: u64,
    /// When the oldest was written.
    pub first_at: i64,
    /// When the newest was written.
    pub last_at: i64,
}

with_selector! {
    /// The dead letters to take: one by the position of its message, or those that meet all conditions.
    #[schema(example = json!({"reason": "card declined"}))]
    pub struct DeadLetterSelection<ApiPartition, ApiOffset> {
        /// Leaves out those that became dead letters at this time or later, in milliseconds since
        /// 1970-01-01 UTC, such as after a preview. With a position, send its `dead_at` + 1 to leave out a later
        /// failure of that message.
        pub dead_before: Option<Millis>,
        /// Must be true if there is no position, key, tenant, reason or kind, by default `{default}`.
        #[schema(default = false)]
        pub all: bool,
        /// Whether the request only counts the messages, by default `{default}`.
        #[schema(default = false)]
        pub dry_run: bool,
        /// The `next` of the previous response.
        pub after: Option<After>,
    }
}

/// What a redrive has done, or would do.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"redriven": 12, "complete": true, "lost": 0, "unwritten": 0, "undecodable_keys": 0, "next": null}))]
pub struct RedriveResult {
    /// How many dead letters this request has given back to the queue.
    pub redriven: u64,
    /// False if selected dead letters may be left. Send the request again with `next` as `after`. If that
    /// is `null`, some are `lost` or `unwritten`, or the search has met `undecodable_keys`.
    pub complete: bool,
    /// How many open dead letters Kafka has deleted, of which any may have been selected. A discard with only
    /// `all` resets it.
    pub lost: u64,
    /// How many dead letters the queue has last failed to write, of which any may have been selected. It keeps
    /// trying, and its `dead_letter_error` has the cause.
    pub unwritten: u64,
    /// How many dead letters this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// `null` at the end of the dead letters.
    #[schema(required)]
    pub next: Option<String>,
}

/// What a discard has done, or would do.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"discarded": 1, "complete": true, "lost": 0, "unwritten": 0, "undecodable_keys": 0, "next": null}))]
pub struct DiscardResult {
    /// How many dead letters this request has discarded.
    pub discarded: u64,
    /// False if selected dead letters may be left. Send the request again with `next` as `after`. If that
    /// is `null`, some are `lost` or `unwritten`, or the search has met `undecodable_keys`.
    pub complete: bool,
    /// How many open dead letters Kafka has deleted, of which any may have been selected. A discard with only
    /// `all` resets it.
    pub lost: u64,
    /// How many dead letters the queue has last failed to write, of which any may have been selected. It keeps
    /// trying, and its `dead_letter_error` has the cause.
    pub unwritten: u64,
    /// How many dead letters this request has left out because their keys cannot be decoded. Only `key_base64`
    /// selects them. Add it up over all requests.
    pub undecodable_keys: u64,
    /// `null` at the end of the dead letters.
    #[schema(required)]
    pub next: Option<String>,
}
