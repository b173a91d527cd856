//! Tests the rules that decide where a partition starts.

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
            origin: None,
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
        source: OverrideSource::seek(SeekSeq::from_number(seek)),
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
        had_commit: false,
    }
}

#[track_caller]
fn check(inputs: StartInputs<'_>, expected: StartPosition) {
    assert_eq!(
        decide_start(inputs, creation_stamp(), OffsetReset::Latest),
        expected
    );
}

#[test]
fn without_an_override_the_groups_commit_counts() {
    check(
        inputs(None, Some(&commit(5, ""))),
        StartPosition::Offset(offset(5)),
    );
}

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

#[test]
fn an_override_at_offset_zero_starts_a_new_partition_at_its_oldest_record() {
    let start_override = seek_override(0, 1, None);
    let start = |is_new, offset_reset| {
        let inputs = StartInputs {
            is_new,
            ..inputs(Some(&start_override), None)
        };
        decide_start(inputs, creation_stamp(), offset_reset)
    };
    let at_zero = StartPosition::Offset(offset(0));
    assert_eq!(start(true, OffsetReset::Latest), StartPosition::Earliest);
    assert_eq!(start(true, OffsetReset::None), at_zero);
    assert_eq!(start(false, OffsetReset::Latest), at_zero);
}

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
}

#[test]
fn a_partition_whose_commit_has_expired_starts_at_its_oldest_record() {
    let remembered = StartInputs {
        had_commit: true,
        ..inputs(None, None)
    };
    check(remembered, StartPosition::Earliest);
    let strict = decide_start(remembered, creation_stamp(), OffsetReset::None);
    assert_eq!(strict, StartPosition::NoOffset);
    let start_override = seek_override(100, 1, Some(commit(5, "")));
    check(inputs(Some(&start_override), None), StartPosition::Earliest);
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
        origin: None,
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
    let handover = handover_override(100, 1, Some(commit_at_write.clone()));
    let start_override = seek_override(50, 1, Some(commit_at_write.clone()));
    let inputs = StartInputs {
        handed_over: Some(&handover),
        ..inputs(Some(&start_override), Some(&commit_at_write))
    };
    check(inputs, StartPosition::HandedOver(offset(100)));
}

#[test]
fn a_handover_is_valid_until_the_next_commit() {
    let commit_at_write = commit(5, "");
    let later = commit(6, "");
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
    check(now(None, None), StartPosition::Earliest);
    // A commit that was sent before the last seek, and arrived after the handover.
    let late = own_commit(7, 0);
    check(
        now(None, Some(&late)),
        StartPosition::HandedOver(offset(100)),
    );
}

#[test]
fn only_a_position_beyond_the_log_can_go_to_its_end() {
    let bounds = LogBounds {
        first: offset(10),
        end: offset(20),
    };
    let at_end = ResetTarget::AfterCommit(offset(20));
    for (offset_reset, below, beyond) in [
        (
            OffsetReset::Earliest,
            ResetTarget::AfterDeleted,
            ResetTarget::Earliest,
        ),
        (OffsetReset::Latest, ResetTarget::AfterDeleted, at_end),
        (
            OffsetReset::None,
            ResetTarget::OutOfRange,
            ResetTarget::OutOfRange,
        ),
    ] {
        for (position, expected) in [
            (9, below),
            (10, ResetTarget::Unchanged),
            (20, ResetTarget::Unchanged),
            (21, beyond),
        ] {
            let read_range = offset(5)..=offset(30);
            assert_eq!(
                decide_reset(offset(position), &read_range, bounds, offset_reset),
                expected
            );
        }
    }
}

#[test]
fn a_cursor_beyond_the_log_restarts_at_the_last_start() {
    let bounds = LogBounds {
        first: offset(10),
        end: offset(20),
    };
    let from = |position, started, reached| {
        let read_range = offset(started)..=offset(reached);
        decide_reset(offset(position), &read_range, bounds, OffsetReset::Latest)
    };
    // The log was longer when the client got the cursor.
    assert_eq!(from(500, 15, 18), ResetTarget::AfterCommit(offset(15)));
    // The log no longer has the start of the range.
    assert_eq!(from(500, 9, 18), ResetTarget::AfterCommit(offset(10)));
    // The position has not gone back.
    assert_eq!(from(25, 15, 25), ResetTarget::AfterCommit(offset(20)));
}
