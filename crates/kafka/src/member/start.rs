//! The member decides at every assignment, after it has joined the group, where each partition
//! starts.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use sluice_types::{
    AssignmentMode, CreationStamp, Handover, KnownTopics, Offset, OffsetAndMetadata, OffsetReset,
    PartitionMap, SeekSeq, StartOverride, TopicName,
};

use super::commits::CommitMetadata;
use crate::client::LogBounds;

/// The offset at which reading starts in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPosition {
    /// At this offset, up to which the previous owner has delivered.
    HandedOver(Offset),
    Offset(Offset),
    /// At the oldest record.
    Earliest,
    /// After the newest record. The offset must be committed before a client sees it.
    Latest,
    /// Nowhere, because nothing is committed and the reset policy is `none`.
    NoOffset,
}

/// The facts that decide the start offset of a newly assigned partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartInputs<'a> {
    /// The start offset that the previous owner has handed over. It is set only in the first
    /// assignment of the Kafka consumer that it was handed to.
    pub handed_over: Option<&'a StartOverride>,
    /// The session's start override for the partition.
    pub start_override: Option<&'a StartOverride>,
    /// The offset that the group has committed, from a successful response of Kafka.
    pub committed: Option<&'a OffsetAndMetadata>,
    /// Whether the partition has appeared since the group began to read, or replaces one that the
    /// group has read.
    pub is_new: bool,
    /// Whether the group is known to have had a commit in the partition.
    pub had_commit: bool,
}

/// Decides where a partition starts. The first of these counts: the position from the previous
/// owner, if it is still valid; the start override, if it is still valid; the committed offset; the
/// reset policy. `latest` applies only where the group begins to read: a new partition, and one whose
/// commit has expired, start at the oldest record.
pub(crate) fn decide_start(
    inputs: StartInputs<'_>,
    creation_stamp: CreationStamp,
    offset_reset: OffsetReset,
) -> StartPosition {
    let starts_at_beginning = inputs.is_new && offset_reset != OffsetReset::None;
    if let Some(start_override) = inputs.handed_over
        && is_valid(start_override, inputs.committed, creation_stamp)
    {
        return StartPosition::HandedOver(start_override.offset);
    }
    if let Some(start_override) = inputs.start_override
        && is_valid(start_override, inputs.committed, creation_stamp)
    {
        // The offset 0 also stands for a start in a recreated topic that was not known.
        return if start_override.offset == Offset::ZERO && starts_at_beginning {
            StartPosition::Earliest
        } else {
            StartPosition::Offset(start_override.offset)
        };
    }
    if let Some(committed) = inputs.committed {
        return StartPosition::Offset(committed.offset);
    }
    let overrides = [inputs.handed_over, inputs.start_override];
    let has_expired = inputs.had_commit
        || (overrides.into_iter().flatten()).any(|start| start.commit_at_write.is_some());
    match offset_reset {
        OffsetReset::Earliest => StartPosition::Earliest,
        OffsetReset::Latest if inputs.is_new || has_expired => StartPosition::Earliest,
        OffsetReset::Latest => StartPosition::Latest,
        OffsetReset::None => StartPosition::NoOffset,
    }
}

/// A start override is valid until the group commits again. A commit that this session sent before
/// the seek of the override, and that arrived late, does not count.
fn is_valid(
    start_override: &StartOverride,
    committed: Option<&OffsetAndMetadata>,
    creation_stamp: CreationStamp,
) -> bool {
    if committed == start_override.commit_at_write.as_ref() {
        return true;
    }
    let metadata = committed.and_then(|commit| CommitMetadata::parse(&commit.metadata));
    metadata.is_some_and(|metadata| {
        metadata.creation_stamp == creation_stamp
            && metadata.seek_seq < start_override.source.seek_seq()
    })
}

/// Where reading continues in a partition whose position may be outside its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResetTarget {
    /// At its position, which is inside the log.
    Unchanged,
    /// At the oldest record, because Kafka has deleted those from the position up to it.
    AfterDeleted,
    /// At the oldest record, because the position is beyond the log.
    Earliest,
    /// At this offset, once it is committed: after the newest record, or where reading last
    /// started.
    AfterCommit(Offset),
    /// Nowhere, because the reset policy is `none`.
    OutOfRange,
}

/// Decides where a partition continues that has been read over `read_range` since reading last
/// started.
///
/// A position beyond the log may be that of a cursor from the time when the log was longer. The
/// records that were delivered since must then not be skipped.
pub(crate) fn decide_reset(
    position: Offset,
    read_range: &RangeInclusive<Offset>,
    bounds: LogBounds,
    offset_reset: OffsetReset,
) -> ResetTarget {
    let log = bounds.first..=bounds.end;
    match offset_reset {
        _ if log.contains(&position) => ResetTarget::Unchanged,
        OffsetReset::None => ResetTarget::OutOfRange,
        _ if position < bounds.first => ResetTarget::AfterDeleted,
        OffsetReset::Earliest => ResetTarget::Earliest,
        OffsetReset::Latest if position != *read_range.end() && log.contains(read_range.end()) => {
            ResetTarget::AfterCommit(bounds.first.max(*read_range.start()))
        }
        OffsetReset::Latest
            if !read_range.contains(&position) && log.contains(read_range.start()) =>
        {
            ResetTarget::AfterCommit(*read_range.start())
        }
        OffsetReset::Latest => ResetTarget::AfterCommit(bounds.end),
    }
}

#[cfg(test)]
mod tests;

/// What the owner of a session needs from the registry to find the start offset of each
/// partition: the start overrides, the assignment mode and the partition counts.
#[derive(Clone, Debug)]
pub struct SessionMetadata {
    /// The number of the last seek.
    pub seek_seq: SeekSeq,
    /// Start offsets that take precedence over the group's committed offsets.
    pub start_overrides: PartitionMap<StartOverride>,
    /// How the session gets its partitions.
    pub mode: AssignmentMode,
    /// How many partitions each topic had when the group began to read. Partitions that were added
    /// later are read from their beginning.
    pub initial_partition_counts: BTreeMap<TopicName, i32>,
    /// The partition counts and the ids that the topics were seen to have.
    pub known_topics: KnownTopics,
    /// The handover from the previous owner, if no Kafka consumer has used it yet. It applies only
    /// to the first assignment, and takes precedence over `start_overrides`.
    pub pending_handover: Option<Handover>,
}
