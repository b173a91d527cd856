//! Calculates where a client may resume reading a partition: between the offset that is certainly
//! committed and the highest offset that may be committed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::{Event, EventKind, History};

/// The commits and seeks of one partition, and the range of offsets in which the group may
/// have started.
#[derive(Debug)]
pub(super) struct ResumeBounds {
    lowest: i64,
    highest: i64,
    changes: Vec<PositionChange>,
}

#[derive(Debug)]
struct PositionChange {
    session: String,
    began: Duration,
    ended: Duration,
    offset: i64,
    is_confirmed: bool,
    is_seek: bool,
}

impl ResumeBounds {
    /// Collects the commits and seeks of one partition from a history.
    pub(super) fn of(history: &History, partition: i32) -> Self {
        let to_change = |event: &Event| {
            let (offsets, sure, is_seek) = match &event.kind {
                EventKind::Commit {
                    offsets,
                    is_confirmed: sure,
                } => (offsets, sure, false),
                EventKind::Seek {
                    offsets,
                    is_confirmed: sure,
                } => (offsets, sure, true),
                EventKind::Poll { .. } | EventKind::LostPoll { .. } => return None,
            };
            Some(PositionChange {
                session: event.session.clone(),
                began: event.began,
                ended: event.ended,
                offset: *offsets.get(&partition)?,
                is_confirmed: *sure,
                is_seek,
            })
        };
        Self {
            lowest: history.start.lowest(partition),
            highest: history.start.highest(partition),
            changes: history.events.iter().filter_map(to_change).collect(),
        }
    }

    /// Returns the lowest offset at which `session` may resume for a request that was sent `at`
    /// this time. Commits that were confirmed by then remain. A confirmed seek of the session
    /// itself is valid until the next commit.
    pub(super) fn lowest_resume(&self, session: &str, at: Duration) -> i64 {
        let mut committed = self.lowest;
        let mut active_seek = None::<i64>;
        // The sessions that have sought since their last commit, and whether the seek was
        // confirmed. Their next commit may be lower than the last one.
        let mut sought = BTreeMap::<&str, bool>::new();
        for mark in self.changes.iter().filter(|mark| mark.ended <= at) {
            let of = mark.session.as_str();
            match (mark.is_seek, mark.is_confirmed) {
                (true, is_confirmed) => {
                    sought.insert(of, is_confirmed);
                    if of == session {
                        let lowest = active_seek.unwrap_or(committed).min(mark.offset);
                        active_seek = Some(if is_confirmed { mark.offset } else { lowest });
                    }
                }
                (false, true) => {
                    committed = match sought.remove(of) {
                        Some(true) => mark.offset,
                        Some(false) => committed.min(mark.offset),
                        None => committed.max(mark.offset),
                    };
                    active_seek = None;
                }
                (false, false) => {
                    // The commit may have replaced the seek.
                    active_seek = active_seek.map(|seek| seek.min(committed).min(mark.offset));
                }
            }
        }
        // A seek whose response had not arrived by then may or may not have been applied.
        let open = |mark: &&PositionChange| mark.is_seek && mark.began <= at && mark.ended > at;
        let open = self.changes.iter().filter(open).map(|mark| mark.offset);
        open.fold(active_seek.unwrap_or(committed), i64::min)
    }

    /// Returns the highest offset at which a client may resume, for a response that arrived `at`
    /// this time. It is the offset of the last seek, or a higher one that may have been committed
    /// since.
    pub(super) fn highest_resume(&self, at: Duration) -> i64 {
        let seek = |mark: &&PositionChange| mark.is_seek && mark.is_confirmed && mark.ended <= at;
        let seek = self.changes.iter().rfind(seek);
        let since = seek.map_or(Duration::ZERO, |seek| seek.began);
        let base = seek.map_or(self.highest, |seek| seek.offset);
        let may_count = |mark: &&PositionChange| mark.began >= since && mark.began <= at;
        let offsets = self
            .changes
            .iter()
            .filter(may_count)
            .map(|mark| mark.offset);
        offsets.fold(base, i64::max)
    }

    /// Returns the highest offset that a seek may have set by this time, or the start offset of the
    /// group.
    pub(super) fn highest_start(&self, at: Duration) -> i64 {
        let seeks = self.changes.iter().filter(|m| m.is_seek && m.began <= at);
        seeks.map(|mark| mark.offset).fold(self.highest, i64::max)
    }
}
