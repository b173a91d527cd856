//! The member decides at every assignment, after it has joined the group, where each partition
//! starts.

use std::ops::RangeInclusive;

use sluice_types::{CreationStamp, Offset, OffsetAndMetadata, OffsetReset, StartOverride};

use super::commit_metadata::CommitMetadata;
use crate::kafka::LogBounds;

/// Where a partition starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPosition {
    /// At this offset, up to which the previous owner has delivered.
    HandedOver(Offset),
    /// At this offset.
    Offset(Offset),
    /// At the oldest record.
    Earliest,
    /// After the newest record. The offset must be committed before a client sees it.
    Latest,
    /// Nowhere, because nothing is committed and the reset policy is `none`.
    NoOffset,
}

/// What the session knows about a partition when it is assigned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartInputs<'a> {
    /// The start that the previous owner has handed over. It is set only in the first assignment of
    /// the Kafka consumer that it was handed to.
    pub(crate) handed_over: Option<&'a StartOverride>,
    /// The session's start override for the partition.
    pub(crate) start_override: Option<&'a StartOverride>,
    /// What the group has committed, from a successful answer of Kafka.
    pub(crate) committed: Option<&'a OffsetAndMetadata>,
    /// Whether the partition was created after the session.
    pub(crate) is_new: bool,
}

/// Decides where a partition starts. The first of these counts: the position from the previous
/// owner, if it is still valid; the start override, if it is still valid; the committed offset; the
/// reset policy. With a policy other than `none`, a partition that is newer than the session starts
/// at its beginning.
pub(crate) fn decide_start(
    inputs: StartInputs<'_>,
    creation_stamp: CreationStamp,
    offset_reset: OffsetReset,
) -> StartPosition {
    if let Some(start_override) = inputs.handed_over
        && is_valid(start_override, inputs.committed, creation_stamp)
    {
        return StartPosition::HandedOver(start_override.offset);
    }
    if let Some(start_override) = inputs.start_override
        && is_valid(start_override, inputs.committed, creation_stamp)
    {
        return StartPosition::Offset(start_override.offset);
    }
    if let Some(committed) = inputs.committed {
        return StartPosition::Offset(committed.offset);
    }
    match offset_reset {
        _ if inputs.is_new && offset_reset != OffsetReset::None => StartPosition::Earliest,
        OffsetReset::Earliest => StartPosition::Earliest,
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
    let metadata = committed.and_then(|commit| commit.metadata.parse::<CommitMetadata>().ok());
    metadata.is_some_and(|metadata| {
        metadata.creation_stamp == creation_stamp
            && metadata.seek_seq < start_override.source.seek_seq()
    })
}

/// Where a partition continues whose position may be outside its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResetTarget {
    /// At its position, which is inside the log.
    Unchanged,
    /// At the oldest record.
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
/// If the position is not the end of that range, it has gone back: to an older cursor that the
/// client sent again, to a committed offset, or to the start of a lost answer. The records that
/// were delivered after it must not be skipped, as far as the log still has them.
pub(crate) fn decide_reset(
    position: Offset,
    read_range: &RangeInclusive<Offset>,
    bounds: LogBounds,
    offset_reset: OffsetReset,
) -> ResetTarget {
    let log = bounds.first..=bounds.end;
    match offset_reset {
        _ if log.contains(&position) => ResetTarget::Unchanged,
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
        OffsetReset::None => ResetTarget::OutOfRange,
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{OverrideSource, SeekSeq};

    use super::*;

    const CREATION_STAMP: u64 = 7;

    fn creation_stamp() -> CreationStamp {
        CreationStamp::from_number(CREATION_STAMP)
    }

    fn offset(number: i64) -> Offset {
        Offset::new(number).unwrap()
    }

    fn commit(number: i64, metadata: &str) -> OffsetAndMetadata {
        OffsetAndMetadata {
            offset: offset(number),
            metadata: metadata.to_owned(),
        }
    }

    fn own_commit(number: i64, seek: u64) -> OffsetAndMetadata {
        let seek_seq = SeekSeq::from_number(seek);
        commit(
            number,
            &CommitMetadata {
                creation_stamp: creation_stamp(),
                seek_seq,
                number: 1,
            }
            .to_string(),
        )
    }

    fn seek_override(
        number: i64,
        seek: u64,
        commit_at_write: Option<OffsetAndMetadata>,
    ) -> StartOverride {
        StartOverride {
            offset: offset(number),
            commit_at_write,
            source: OverrideSource::Seek(SeekSeq::from_number(seek)),
        }
    }

    fn inputs<'a>(
        start_override: Option<&'a StartOverride>,
        committed: Option<&'a OffsetAndMetadata>,
    ) -> StartInputs<'a> {
        StartInputs {
            handed_over: None,
            start_override,
            committed,
            is_new: false,
        }
    }

    #[track_caller]
    fn check(inputs: StartInputs<'_>, expected: StartPosition) {
        assert_eq!(
            decide_start(inputs, creation_stamp(), OffsetReset::Latest),
            expected
        );
    }

    // INV-8
    #[test]
    fn without_an_override_the_groups_commit_counts() {
        check(
            inputs(None, Some(&commit(5, ""))),
            StartPosition::Offset(offset(5)),
        );
    }

    // INV-8
    #[test]
    fn without_a_commit_the_policy_counts() {
        let nothing = inputs(None, None);
        for (offset_reset, start) in [
            (OffsetReset::Earliest, StartPosition::Earliest),
            (OffsetReset::Latest, StartPosition::Latest),
            (OffsetReset::None, StartPosition::NoOffset),
        ] {
            assert_eq!(decide_start(nothing, creation_stamp(), offset_reset), start);
        }
    }

    // INV-11
    #[test]
    fn a_partition_newer_than_the_session_starts_at_its_beginning() {
        check(
            StartInputs {
                is_new: true,
                ..inputs(None, None)
            },
            StartPosition::Earliest,
        );
        let committed = commit(5, "");
        check(
            StartInputs {
                is_new: true,
                ..inputs(None, Some(&committed))
            },
            StartPosition::Offset(offset(5)),
        );
    }

    // INV-10
    #[test]
    fn an_override_is_valid_until_the_next_commit() {
        let commit_at_write = commit(5, "other");
        let start_override = seek_override(100, 1, Some(commit_at_write.clone()));
        check(
            inputs(Some(&start_override), Some(&commit_at_write)),
            StartPosition::Offset(offset(100)),
        );
        check(
            inputs(Some(&start_override), Some(&commit(6, "other"))),
            StartPosition::Offset(offset(6)),
        );
        check(
            inputs(Some(&start_override), Some(&commit(5, "another"))),
            StartPosition::Offset(offset(5)),
        );
        check(inputs(Some(&start_override), None), StartPosition::Latest);
    }

    #[test]
    fn an_override_that_saw_no_commit_is_valid_until_the_first() {
        let start_override = seek_override(100, 1, None);
        check(
            inputs(Some(&start_override), None),
            StartPosition::Offset(offset(100)),
        );
        check(
            inputs(Some(&start_override), Some(&commit(1, ""))),
            StartPosition::Offset(offset(1)),
        );
    }

    // INV-10
    #[test]
    fn a_late_commit_from_before_the_seek_does_not_void_the_override() {
        let start_override = seek_override(100, 2, Some(commit(5, "")));
        check(
            inputs(Some(&start_override), Some(&own_commit(7, 1))),
            StartPosition::Offset(offset(100)),
        );
        check(
            inputs(Some(&start_override), Some(&own_commit(7, 2))),
            StartPosition::Offset(offset(7)),
        );
    }

    #[test]
    fn a_commit_of_an_earlier_session_with_the_same_id_is_foreign() {
        let other = CommitMetadata {
            creation_stamp: CreationStamp::from_number(CREATION_STAMP + 1),
            seek_seq: SeekSeq::NONE,
            number: 1,
        };
        let committed = commit(7, &other.to_string());
        let start_override = seek_override(100, 2, Some(commit(5, "")));
        check(
            inputs(Some(&start_override), Some(&committed)),
            StartPosition::Offset(offset(7)),
        );
    }

    fn handover_override(
        number: i64,
        seek: u64,
        commit_at_write: Option<OffsetAndMetadata>,
    ) -> StartOverride {
        StartOverride {
            source: OverrideSource::Handover(SeekSeq::from_number(seek)),
            ..seek_override(number, seek, commit_at_write)
        }
    }

    #[test]
    fn a_handover_takes_precedence_over_an_override() {
        let commit_at_write = commit(5, "");
        let (handover, start_override) = (
            handover_override(100, 1, Some(commit_at_write.clone())),
            seek_override(50, 1, Some(commit_at_write.clone())),
        );
        let inputs = StartInputs {
            handed_over: Some(&handover),
            ..inputs(Some(&start_override), Some(&commit_at_write))
        };
        check(inputs, StartPosition::HandedOver(offset(100)));
    }

    // INV-47
    #[test]
    fn a_handover_is_valid_until_the_next_commit() {
        let (commit_at_write, later) = (commit(5, ""), commit(6, ""));
        let handover = handover_override(100, 1, Some(commit_at_write.clone()));
        let start_override = seek_override(50, 1, Some(later.clone()));
        let now = |start_override, committed| StartInputs {
            handed_over: Some(&handover),
            ..inputs(start_override, committed)
        };
        check(now(None, Some(&later)), StartPosition::Offset(offset(6)));
        check(
            now(Some(&start_override), Some(&later)),
            StartPosition::Offset(offset(50)),
        );
        check(now(None, None), StartPosition::Latest);
        // A commit that was sent before the last seek, and arrived after the handover.
        let late = own_commit(7, 0);
        check(
            now(None, Some(&late)),
            StartPosition::HandedOver(offset(100)),
        );
    }

    #[test]
    fn a_position_outside_the_log_follows_the_policy() {
        let bounds = LogBounds {
            first: offset(10),
            end: offset(20),
        };
        for (offset_reset, outside) in [
            (OffsetReset::Earliest, ResetTarget::Earliest),
            (OffsetReset::Latest, ResetTarget::AfterCommit(offset(20))),
            (OffsetReset::None, ResetTarget::OutOfRange),
        ] {
            for (position, expected) in [
                (9, outside),
                (10, ResetTarget::Unchanged),
                (20, ResetTarget::Unchanged),
                (21, outside),
            ] {
                let read_range = offset(5)..=offset(30);
                assert_eq!(
                    decide_reset(offset(position), &read_range, bounds, offset_reset),
                    expected
                );
            }
        }
    }

    // INV-13
    #[test]
    fn a_cursor_outside_the_log_restarts_at_the_last_start() {
        let bounds = LogBounds {
            first: offset(10),
            end: offset(20),
        };
        let from = |position, started, reached| {
            let read_range = offset(started)..=offset(reached);
            decide_reset(offset(position), &read_range, bounds, OffsetReset::Latest)
        };
        assert_eq!(from(5, 15, 18), ResetTarget::AfterCommit(offset(15)));
        // The log was longer when the client got the cursor.
        assert_eq!(from(500, 15, 18), ResetTarget::AfterCommit(offset(15)));
        // The log no longer has the start of the range.
        assert_eq!(from(5, 9, 18), ResetTarget::AfterCommit(offset(10)));
        // The position has not gone back.
        assert_eq!(from(25, 15, 25), ResetTarget::AfterCommit(offset(20)));
    }

    // INV-133
    #[test]
    fn a_deleted_offset_restarts_at_the_first_record_left() {
        let bounds = LogBounds {
            first: offset(10),
            end: offset(20),
        };
        let from = |committed, reached| {
            let read_range = offset(committed)..=offset(reached);
            decide_reset(offset(committed), &read_range, bounds, OffsetReset::Latest)
        };
        assert_eq!(from(5, 18), ResetTarget::AfterCommit(offset(10)));
        // Nothing was read since the start, and all of it is gone.
        assert_eq!(from(5, 5), ResetTarget::AfterCommit(offset(20)));
    }
}
