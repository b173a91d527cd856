//! Describes a queue for operators and for Kafka's lag tools.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sluice_types::{Offset, Offsets};

use super::Engine;
use crate::state::{Entry, Id, Line, Stage};
use crate::{BlockedKey, InFlightMessage, QueueStatus};

const MAX_BLOCKED_KEYS: usize = 5;

impl Engine {
    fn since(&self, time: i64) -> u64 {
        (self.now - time).max(0) as u64
    }

    /// Returns how many offsets of the topics, or of that for dead letters, were not read.
    pub(super) fn unread(&self, dead_letters: bool, with_missing: bool) -> u64 {
        let existing = self
            .current_sources(dead_letters)
            .filter(|it| it.2.exists || with_missing);
        let unread =
            existing.map(|(_, it, view)| (view.end - it.next - it.skipped.len() as i64).max(0));
        unread.sum::<i64>() as u64
    }

    /// Returns whether the queue has no message that it has read.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.entries.is_empty() && self.state.pages.is_empty()
    }

    /// Returns the part of the status that the engine knows.
    pub(crate) fn status(&self) -> QueueStatus {
        let (state, mut status) = (&self.state, QueueStatus::default());
        let (mut depth, mut oldest) = (self.unread(false, false), None::<(Id, &Entry)>);
        for (id, entry) in state
            .entries
            .iter()
            .filter(|it| self.is_active(it.0.source))
        {
            match entry.stage {
                Stage::Delayed | Stage::Retry if entry.due > self.now + 1 => status.delayed += 1,
                Stage::Rejected | Stage::Exhausted => status.unwritten_dead_letters += 1,
                _ => depth += 1,
            }
            if entry.is_held() {
                status.in_flight += 1;
                status.redelivered += u64::from(delivery_count(entry) > 1);
                oldest = oldest
                    .filter(|it| it.1.leased_at <= entry.leased_at)
                    .or(Some((*id, entry)));
            }
        }
        for page in state.pages.values() {
            *(if page.last_due <= self.now {
                &mut depth
            } else {
                &mut status.delayed
            }) += page.len();
        }
        let lines = state
            .lines
            .iter()
            .filter_map(|(hash, line)| Some((line, *self.indexes.heads.get(hash)?)));
        let mut lines = Vec::from_iter(lines.filter(|it| self.is_active(it.1.source)));
        lines.sort_unstable_by_key(|it| Reverse(it.0.len));
        status.blocked = lines.iter().map(|it| it.0.len).sum();
        let stalled = self
            .views
            .iter()
            .filter_map(|view| view.stalled_since)
            .min();
        QueueStatus {
            depth: Some(depth + status.blocked),
            blocked_keys: lines
                .iter()
                .take(MAX_BLOCKED_KEYS)
                .map(|it| self.blocked_key(*it))
                .collect(),
            oldest: oldest.map(|(id, entry)| self.in_flight(id, entry)),
            dead_letters: Some(self.unread(true, false)),
            lost: state.lost.0,
            lost_ms: (state.lost.0 > 0).then(|| self.since(state.lost.1)),
            stalled_ms: stalled.map(|since| self.since(since)),
            is_full: self.is_full(),
            ..status
        }
    }

    /// A redriven message has the position of its dead letter, unless its record is in memory.
    fn in_flight(&self, id: Id, entry: &Entry) -> InFlightMessage {
        let own = || (self.state.sources[id.source as usize].at.clone(), id.offset);
        let (at, offset) = self
            .record(id)
            .map_or_else(own, |it| (it.topic_partition(), it.offset.get()));
        InFlightMessage {
            topic: at.topic,
            partition: at.partition,
            offset,
            in_flight_ms: self.since(entry.leased_at),
            delivery_count: delivery_count(entry),
        }
    }

    fn blocked_key(&self, (line, head): (&Line, Id)) -> BlockedKey {
        let entry = &self.state.entries[&head];
        let (first, record) = (self.in_flight(head, entry), self.record(head));
        let key = record
            .as_ref()
            .and_then(|it| it.key.as_deref())
            .filter(|_| line.key.is_empty());
        BlockedKey {
            key: String::from_utf8_lossy(key.unwrap_or(&line.key))
                .chars()
                .take(100)
                .collect(),
            blocked: line.len,
            topic: first.topic,
            partition: first.partition,
            offset: first.offset,
            delivery_count: first.delivery_count,
            in_flight_ms: entry.is_held().then_some(first.in_flight_ms),
            retry_in_ms: (entry.stage == Stage::Retry)
                .then(|| (entry.due - self.now).max(0) as u64),
            detail: entry.detail.as_deref().map(str::to_owned),
        }
    }

    /// Returns the lowest offset of each source among the blocked messages and the selected entries.
    pub(super) fn first_unfinished(&self, counts: impl Fn(&Entry) -> bool) -> BTreeMap<u32, i64> {
        let entries = self
            .state
            .entries
            .iter()
            .filter(|it| counts(it.1))
            .map(|it| *it.0);
        let blocked = self
            .state
            .lines
            .values()
            .filter_map(|line| Some(line.iter().next()?.0));
        let mut first = BTreeMap::new();
        for id in entries.chain(blocked) {
            let lowest = first.entry(id.source).or_insert(id.offset);
            *lowest = id.offset.min(*lowest);
        }
        first
    }

    /// Returns for each partition the first offset that counts in the depth.
    pub(crate) fn progress(&self) -> Offsets {
        let first = self.first_unfinished(|it| {
            !it.is_dead() && !matches!(it.stage, Stage::Delayed | Stage::Retry)
        });
        let existing = self.current_sources(false).filter(|it| it.2.exists);
        let offsets = existing.filter_map(|(index, source, _)| {
            Some((
                source.at.clone(),
                Offset::new(*first.get(&index).unwrap_or(&source.next)).ok()?,
            ))
        });
        offsets.collect()
    }
}

fn delivery_count(entry: &Entry) -> u16 {
    entry
        .deliveries
        .saturating_add((entry.stage == Stage::Leased).into())
}
