//! Defines start overrides: stored start offsets that take precedence over the group's committed
//! offsets.

use serde::{Deserialize, Serialize};

use crate::{Offset, SeekSeq};

/// An offset that the group has committed for a partition, with its metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OffsetAndMetadata {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The text that the committing client stored with the offset.
    pub metadata: String,
}

/// The stored start offset of a partition. It applies until the group commits something
/// newer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StartOverride {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The group's commit when the override was written. Another commit ends the override.
    pub commit_at_write: Option<OffsetAndMetadata>,
    /// The operation that wrote the override.
    pub source: OverrideSource,
}

/// What wrote a start override.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverrideSource {
    /// A seek of the client, or the start in a recreated topic.
    Seek {
        /// The sequence number of this seek.
        seq: SeekSeq,
        /// How far the session can have delivered before.
        delivered_end: Offset,
    },
    /// A manual assignment, whose start offset was resolved. The number is that of the last seek.
    Assign(SeekSeq),
    /// A planned move. It applies only in the first assignment after the join. The number is that
    /// of the last seek.
    Handover(SeekSeq),
    /// A seek of an operator. The client does not know of it, so it may still commit records from
    /// before.
    Operator {
        /// The sequence number of this seek.
        seq: SeekSeq,
        /// Where the log ended then, so how far any owner can have delivered.
        log_end: Offset,
    },
}

impl OverrideSource {
    /// Returns a seek before which the session has delivered nothing from the topic.
    pub fn seek(seq: SeekSeq) -> Self {
        Self::Seek {
            seq,
            delivered_end: Offset::ZERO,
        }
    }

    /// Returns the number of the last seek that the override includes. A commit from before this
    /// seek does not end the override, even if it reaches Kafka later.
    pub fn seek_seq(self) -> SeekSeq {
        match self {
            Self::Seek { seq, .. }
            | Self::Assign(seq)
            | Self::Handover(seq)
            | Self::Operator { seq, .. } => seq,
        }
    }
}
