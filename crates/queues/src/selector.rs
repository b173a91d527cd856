//! Defines the selector, with which look-ups, cancels, replays, redrives and discards choose messages.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sluice_formats::{RecordEncoder, filtered_key, has_key_schema};
use sluice_kafka::Record;
use sluice_types::{Offset, QueueSpec, Timestamp, TopicPartition};

use crate::engine::Match;
use crate::reason::kind_of;
use crate::shared::Inner;
use crate::{Error, MessageState, Position};

/// The position at which a job was produced. It stays the same through redrives and replays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPosition {
    pub position: Position,
    /// The timestamp of its record, in milliseconds since 1970. It tells two jobs apart that have had
    /// the same position, because their topic was created again or truncated.
    pub timestamp: Option<i64>,
}

impl From<Position> for JobPosition {
    fn from(position: Position) -> Self {
        Self {
            position,
            timestamp: None,
        }
    }
}

/// Consecutive positions in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetRange {
    pub first: Position,
    /// The first offset after them.
    pub until: Offset,
}

/// A record key, as a request names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SelectedKey {
    /// The text that a filter would compare. A key with a schema is decoded for it.
    Text(String),
    Bytes(Vec<u8>),
}

impl SelectedKey {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    fn equals(&self, key: &[u8]) -> bool {
        filtered_key(key) == filtered_key(self.as_bytes())
    }
}

/// The decoder with the schemas that the caller of a search may see. The queue's owner sets it.
///
/// It is no condition, so all values are equal. A replay outlives its request, and has none.
#[derive(Clone, Default)]
pub struct CallerSchemas(pub Option<RecordEncoder>);

impl PartialEq for CallerSchemas {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CallerSchemas {}

impl fmt::Debug for CallerSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallerSchemas").finish_non_exhaustive()
    }
}

/// The conditions that a message must all meet. The default selects every message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    pub job: Option<JobPosition>,
    /// It is ignored if there is a `job`.
    pub range: Option<OffsetRange>,
    pub key: Option<SelectedKey>,
    /// The value of the queue's tenant header.
    pub tenant: Option<String>,
    /// The lowest timestamp of the job's record.
    pub from: Option<Timestamp>,
    /// The lowest timestamp that is too late.
    pub until: Option<Timestamp>,
    /// The beginning of the last reason.
    pub reason: Option<String>,
    /// The [kind](crate::ReasonCount::kind) of the last reason.
    pub kind: Option<String>,
    pub state: Option<MessageState>,
    /// The time before which a dead letter was written.
    pub dead_before: Option<Timestamp>,
    #[serde(skip)]
    pub schemas: CallerSchemas,
}

impl Selector {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether it has a condition for [`Inner::matches_content`].
    pub(crate) fn needs_content(&self) -> bool {
        self.key.is_some() || self.tenant.is_some()
    }

    /// Returns the position of its job, or the first of its range.
    pub fn first_position(&self) -> Option<&Position> {
        let of_job = self.job.as_ref().map(|job| &job.position);
        of_job.or(self.range.as_ref().map(|range| &range.first))
    }

    /// Returns the offsets that it can select in a partition.
    pub(crate) fn offsets_in(&self, at: &TopicPartition) -> Range<i64> {
        let Some(first) = self.first_position() else {
            return 0..i64::MAX;
        };
        let start = first.offset.get();
        match (&self.job, &self.range) {
            _ if first.at != *at => 0..0,
            (None, Some(range)) => start..range.until.get(),
            _ => start..start.saturating_add(1),
        }
    }

    pub(crate) fn matches_position(&self, at: &TopicPartition, offset: i64) -> bool {
        self.offsets_in(at).contains(&offset)
    }

    /// A record without a timestamp, for which Kafka has -1, is in no range.
    pub(crate) fn matches_time(&self, millis: i64) -> bool {
        let exact = self.job.as_ref().and_then(|job| job.timestamp);
        exact.is_none_or(|exact| exact == millis)
            && self.from.is_none_or(|from| from.as_millis() <= millis)
            && self
                .until
                .is_none_or(|until| (0..until.as_millis()).contains(&millis))
    }

    pub(crate) fn matches_reason(&self, reason: Option<&str>) -> bool {
        let Some(reason) = reason else {
            return self.reason.is_none() && self.kind.is_none();
        };
        self.reason
            .as_deref()
            .is_none_or(|start| reason.starts_with(start))
            && self
                .kind
                .as_ref()
                .is_none_or(|kind| *kind == kind_of(reason))
    }

    pub(crate) fn matches_state(&self, state: MessageState) -> bool {
        self.state.is_none_or(|selected| selected == state)
    }
}

/// Returns the value of a record's last tenant header.
pub(crate) fn tenant_name<'r>(spec: &QueueSpec, record: &'r Record) -> Option<&'r [u8]> {
    let name = spec.tenant_header.as_deref()?.as_bytes();
    let headers = record.headers.iter();
    headers.filter(|header| header.name == name).last()?.value
}

impl Inner {
    /// Returns whether a record has the key and the tenant of a selector. That is unknown for a key that
    /// cannot be decoded.
    ///
    /// # Errors
    /// If the key has a schema, and the schema registry does not respond.
    pub(crate) async fn matches_content(
        &self,
        selector: &Selector,
        record: &Record,
    ) -> Result<Match, Error> {
        if let Some(tenant) = &selector.tenant
            && tenant_name(self.lock().engine.spec(), record) != Some(tenant.as_bytes())
        {
            return Ok(Match::No);
        }
        let Some(selected) = &selector.key else {
            return Ok(Match::Yes);
        };
        let Some(key) = &record.key else {
            return Ok(Match::No);
        };
        if selected.equals(key) {
            return Ok(Match::Yes);
        }
        if matches!(selected, SelectedKey::Text(_)) && has_key_schema(key, &record.headers) {
            let storage = &self.parts.storage;
            let decoded = storage.decode_key(record, &selector.schemas).await?;
            return Ok(decoded.map_or(Match::Unknown, |json| selected.equals(&json).into()));
        }
        Ok(Match::No)
    }

    /// Refuses a selector that can match no message of this queue.
    pub(crate) fn check_selector(&self, selector: &Selector) -> Result<(), Error> {
        let engine = &self.lock().engine;
        if selector.tenant.is_some() && engine.spec().tenant_header.is_none() {
            return Err(Error::NoTenants);
        }
        if let Some(position) = selector.first_position() {
            engine.jobs().at(position)?;
        }
        Ok(())
    }

    /// Does the same, and also refuses an ambiguous position.
    pub(crate) fn check_selector_of_action(&self, selector: &Selector) -> Result<(), Error> {
        if let Some(job) = &selector.job {
            self.lock().engine.jobs().for_action(job)?;
        } else if let Some(range) = &selector.range {
            self.lock().engine.jobs().check_unambiguous(range)?;
        }
        self.check_selector(selector)
    }
}
