//! Defines how operators start and follow replays.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::selector::with_selector;
use super::{After, RecordPosition};
use crate::prelude::*;

with_selector! {
    /// The records to deliver again: one by its position, or those that meet all conditions.
    #[schema(example = json!({"key": "4711", "dry_run": true}))]
    pub struct ReplayRequest<ApiPartition, ApiOffset> {
        /// Whether records with a delay that has ended are replayed too, by default `{default}`.
        #[schema(default = false)]
        pub include_delayed: bool,
        /// Whether cancelled, purged and discarded messages are replayed too, by default `{default}`.
        #[schema(default = false)]
        pub include_cancelled: bool,
        /// The name of the replay, by default derived from the fields above. To replay the same records
        /// once more, give a new one.
        pub id: Option<ReplayId>,
        /// Must be true if there is no `from`, position, key or tenant, by default `{default}`.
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

/// The name of a replay. It can be part of a URL path and of an HTTP header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::from_str -> String)]
pub struct ReplayId(Arc<str>);

impl ReplayId {
    pub const MAX_LENGTH: usize = 64;

    /// Returns the default name of a replay, from the digest of its selection.
    pub fn from_digest(digest: &[u8]) -> Self {
        let digits = digest.iter().take(8).map(|byte| format!("{byte:02x}"));
        Self(String::from_iter(digits).into())
    }
}

impl FromStr for ReplayId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let is_valid = text.len() <= Self::MAX_LENGTH
            && text.starts_with(|it: char| it.is_ascii_alphanumeric())
            && text.chars().all(is_allowed);
        is_valid.then(|| Self(text.into())).ok_or_else(|| {
            format!(
                "must have 1 to {} characters of A-Z a-z 0-9 . _ -, and begin with a letter or a digit",
                Self::MAX_LENGTH
            )
        })
    }
}

impl fmt::Display for ReplayId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

inline_schema!(
    ReplayId = json!({
        "type": "string", "maxLength": ReplayId::MAX_LENGTH, "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]*$",
        "examples": ["incident-7"],
    })
);

/// The state of a replay. `preview`: it has not started; `running`: it has unfinished messages;
/// `stopping`: it was stopped, but workers still hold some; `stopped`; `incomplete`: it has ended,
/// but has `deleted_offsets`, so it may have missed messages; `finished`: it has ended without any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplayState {
    Preview,
    Running,
    Stopping,
    Stopped,
    Incomplete,
    Finished,
}

/// A replay and its progress. Times are milliseconds since 1970-01-01 UTC.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"id": "5f2c9a1e07b3d846", "state": "running", "from": 1769860800000i64, "until": 1769864400000i64, "key": null, "key_base64": null, "tenant": null, "position": null, "until_offset": null, "include_delayed": false, "include_cancelled": false, "unknown": null, "started_at": 1769870000000i64, "offsets": 1200, "deleted_offsets": 0, "left_out": null, "undecodable_keys": null, "next": null, "note": null, "remaining_offsets": 800, "matching": null, "repeated": false, "partitions": [{"topic": "orders", "partition": 0, "from": 100, "until": 1303, "deleted_before": null}]}))]
pub struct Replay {
    pub id: String,
    pub state: ReplayState,
    /// `null` for `earliest`.
    #[schema(required)]
    pub from: Option<i64>,
    /// `null` for `latest`.
    #[schema(required)]
    pub until: Option<i64>,
    /// `null` if it has none, or if one of its topics has since been taken out of the queue.
    #[schema(required)]
    pub key: Option<String>,
    /// `null` as for `key`.
    #[schema(required)]
    pub key_base64: Option<String>,
    /// `null` as for `key`.
    #[schema(required)]
    pub tenant: Option<String>,
    /// `null` as for `key`.
    #[schema(required)]
    pub position: Option<RecordPosition>,
    /// The end of the range that begins at `position`; `null` as for `key`.
    #[schema(required)]
    pub until_offset: Option<i64>,
    pub include_delayed: bool,
    pub include_cancelled: bool,
    /// `null` in a preview.
    #[schema(required)]
    pub started_at: Option<i64>,
    /// How many offsets it searches for the selected messages. A preview counts those as `matching`.
    pub offsets: u64,
    /// How many of `offsets` it has missed: Kafka has deleted them before they were searched or their
    /// messages delivered, or their keys cannot be decoded.
    pub deleted_offsets: u64,
    /// How many of `offsets` are not searched yet, or have an unfinished message.
    pub remaining_offsets: u64,
    /// In a preview, how many messages it would deliver.
    #[schema(required)]
    pub matching: Option<u64>,
    /// In a preview, for how many of them the queue does not know how they have ended, for example because
    /// they precede its start.
    #[schema(required)]
    pub unknown: Option<u64>,
    /// In a preview, how many selected records it leaves out: those that are unfinished, dead, delayed,
    /// cancelled or discarded, or whose key cannot be decoded.
    #[schema(required)]
    pub left_out: Option<u64>,
    /// In a preview, how many of those it leaves out only because their keys cannot be decoded. They make the
    /// replay `incomplete`, and only `key_base64` selects them.
    #[schema(required)]
    pub undecodable_keys: Option<u64>,
    /// Set if a preview has more records to count. Send it as `after`, and add up these four counts.
    #[schema(required)]
    pub next: Option<String>,
    /// Only in a dry run: what it has counted so far. Send it with `after`, and then with the real request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub bound: Option<String>,
    /// In a preview, a text for the person who decides.
    #[schema(required)]
    pub note: Option<String>,
    /// Whether an earlier request has started it.
    pub repeated: bool,
    /// The partitions that it searches, or that may have lost selected records. Only the newest replay lists them.
    pub partitions: Vec<ReplayedPartition>,
}

/// The offsets that a replay reads in one partition.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ReplayedPartition {
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub from: i64,
    /// The first offset that it does not read.
    pub until: i64,
    /// The first offset that Kafka still has, if it has deleted records that may have been in the time
    /// range; otherwise `null`.
    #[schema(required)]
    pub deleted_before: Option<i64>,
}

/// The last replays of a queue.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"replays": []}))]
pub struct ReplayList {
    pub replays: Vec<Replay>,
}
