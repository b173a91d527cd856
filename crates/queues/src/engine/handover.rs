//! Finds the offsets at which consumers can continue, and stops the deliveries there.
//!
//! ```text
//!   finished  gap  finished  gap  finished │ waiting  retrying  waiting
//!                        for the workers ◀─┴─▶ for the consumers
//! ```
//! A group has one offset for each partition. It repeats nothing if it follows the last message that has
//! ended, and skips nothing once the *gaps* before it have ended too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sluice_types::{Offset, Offsets};

use super::store::Store;
use super::view::QueueView;
use crate::state::{Bookkeeping, Due, Entry, ForeignProgress, Id, SourceId};
use crate::storage::GroupCommit;
use crate::time::QueueTime;
use crate::{AwaitedMessage, ForeignCommit, GroupAhead, HandoverGaps, HandoverState, MessageState};

/// Messages that must end before a handover, described by the first of them.
struct Gap {
    /// For a redriven message, that of its job.
    first: Id,
    count: u64,
    state: MessageState,
    due: Option<QueueTime>,
}

impl Gap {
    /// Returns a key that is highest for the gap that best explains why a handover waits.
    fn rank(&self) -> impl Ord + use<> {
        let is_in_flight = self.state == MessageState::InFlight;
        (self.due, is_in_flight, Reverse(self.first))
    }
}

/// The operations that prepare a handover to consumers.
pub(crate) struct Handover<'a> {
    store: &'a mut Store,
}

impl<'a> Handover<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store }
    }

    /// Lets the queue deliver only the gaps, and returns what is left to do. It visits all messages.
    pub(crate) fn advance(&mut self) -> HandoverState {
        let offsets = handover_offsets(self.store.view());
        self.store.set_handover_offsets(offsets.clone());
        let queue = self.store.view();
        let entries = queue.state.entries.values();
        let gaps = entries
            .filter_map(|entry| gap_of(queue, entry))
            .chain(gaps_in_backlogs(queue))
            .chain(paged_entries(queue).filter_map(|entry| gap_of(queue, &entry)))
            .chain(unread_gaps(queue));
        let mut count = 0;
        let slowest = gaps
            .filter(|gap| gap.count > 0 && queue.sources.is_active(gap.first.source))
            .inspect(|gap| count += gap.count)
            .max_by_key(Gap::rank);
        let dead_letters = queue.sources.open_dead_letters();
        if count > 0 || dead_letters > 0 {
            let slowest = slowest.map(|gap| describe(queue, &gap));
            return HandoverState::Waiting(HandoverGaps {
                count,
                slowest,
                dead_letters,
                unchecked: 0,
            });
        }
        let by_partition = offsets.into_iter().filter_map(|(source, offset)| {
            let at = queue.state.sources[&source].at.clone();
            Some((at, Offset::new(offset).ok()?))
        });
        HandoverState::Ready(Offsets::from_iter(by_partition))
    }

    /// Stores a foreign commit. `previous` is what this owner has last seen in the group.
    pub(crate) fn note_foreign(&mut self, commit: &ForeignCommit, previous: Option<GroupCommit>) {
        let sources = self.store.view().sources;
        let Some(known) = sources
            .of_topics()
            .find(|known| known.source.at == commit.at)
        else {
            return;
        };
        let source = known.id;
        let offset = commit.offset;
        let own_commit = match (previous, known.source.foreign_progress) {
            (Some(GroupCommit::OfQueue(own)), _) => Some(own),
            (Some(GroupCommit::Foreign(_)), Some(stored)) => stored.own_commit,
            (None, Some(stored)) if stored.offset == offset => stored.own_commit,
            // An earlier owner may have committed since.
            _ => None,
        };
        let progress = ForeignProgress { offset, own_commit };
        self.store
            .note(Bookkeeping::ForeignProgress { source, progress });
    }

    /// Returns the foreign commits that have passed a job which has not ended. It visits all messages.
    pub(crate) fn commits_ahead(&self) -> Vec<GroupAhead> {
        let queue = self.store.view();
        let mut found = Vec::new();
        for (id, first) in first_open_jobs(queue) {
            let source = &queue.state.sources[&id];
            if let Some(ForeignProgress { offset, own_commit }) = source.foreign_progress
                && let Ok(first_open) = Offset::new(first)
                && first_open < offset
            {
                let at = source.at.clone();
                found.push(GroupAhead {
                    commit: ForeignCommit { at, offset },
                    first_open,
                    own_commit,
                });
            }
        }
        found
    }

    /// Lets the queue deliver all messages again.
    pub(crate) fn abandon(&mut self) {
        self.store.set_handover_offsets(BTreeMap::new());
    }
}

/// Returns for each partition the first offset that is unread, unfinished or dead. Replays do not count,
/// because they are meant to repeat jobs.
fn first_open_jobs(queue: QueueView<'_>) -> BTreeMap<SourceId, i64> {
    // The ending of a job can outlast its dead letter.
    let has_dead_letters = queue.sources.open_dead_letters() > 0;
    let mut firsts = BTreeMap::new();
    for known in queue.sources.of_topics() {
        let mut first = known.source.first_unread();
        if has_dead_letters && let Some(dead) = queue.state.endings.first_dead(known.id) {
            first = first.min(dead);
        }
        firsts.insert(known.id, first);
    }
    let in_entries = queue.state.entries.values().map(|entry| entry.message);
    let backlogs = queue.state.backlogs.values();
    let in_backlogs = backlogs.flat_map(|backlog| backlog.iter());
    let in_pages = paged_entries(queue).map(|entry| entry.message);
    for message in in_entries.chain(in_backlogs).chain(in_pages) {
        let job = message.origin.unwrap_or(message.id);
        if let Some(first) = firsts.get_mut(&job.source) {
            *first = job.offset.min(*first);
        }
    }
    firsts
}

/// Returns for each partition the offset after the last message that has ended, or is about to.
fn handover_offsets(queue: QueueView<'_>) -> BTreeMap<SourceId, i64> {
    let mut offsets = BTreeMap::new();
    for known in queue.sources.of_topics() {
        if known.partition.exists {
            offsets.insert(
                known.id,
                known.source.finished_end.max(known.partition.first),
            );
        }
    }
    for (id, entry) in &queue.state.entries {
        let may_end = entry.is_dead() || queue.state_of(entry) == MessageState::InFlight;
        if may_end && let Some(offset) = offsets.get_mut(&id.source) {
            *offset = (id.offset + 1).max(*offset);
        }
    }
    offsets
}

/// A delayed message counts at any offset, because a consumer would not wait for its time.
fn gap_of(queue: QueueView<'_>, entry: &Entry) -> Option<Gap> {
    let id = entry.message.id;
    let state = queue.state_of(entry);
    let is_delayed = state == MessageState::Delayed && queue.sources.is_active(id.source);
    (is_delayed || queue.sources.is_deliverable(id)).then(|| Gap {
        first: entry.message.origin.unwrap_or(id),
        count: 1,
        state,
        due: Due::of(entry).map(|due| due.at),
    })
}

fn gaps_in_backlogs(queue: QueueView<'_>) -> impl Iterator<Item = Gap> {
    queue
        .state
        .backlogs
        .iter()
        .filter_map(move |(&id, backlog)| {
            let messages = backlog.iter().enumerate();
            let mut gaps = messages.filter(|(_, message)| queue.sources.is_deliverable(message.id));
            let (index, first) = gaps.next()?;
            Some(Gap {
                first: first.origin.unwrap_or(first.id),
                count: 1 + gaps.count() as u64,
                state: queue.state_in_backlog(id, index),
                due: None,
            })
        })
}

pub(super) fn paged_entries(queue: QueueView<'_>) -> impl Iterator<Item = Entry> {
    queue.state.pages.values().flat_map(move |page| {
        let entries = page.bare_entries().into_iter().enumerate();
        entries
            .filter(move |(index, _)| !page.taken.contains(*index))
            .map(|(_, entry)| entry)
    })
}

/// Returns what the scan has yet to take: for a replay, and before a message that was cancelled.
fn unread_gaps(queue: QueueView<'_>) -> impl Iterator<Item = Gap> {
    let unread_before = move |id: SourceId, end: i64| {
        let source = &queue.state.sources[&id];
        Gap {
            first: Id {
                source: id,
                offset: source.first_unread(),
            },
            count: source.unread_before(end),
            state: MessageState::Waiting,
            due: None,
        }
    };
    let topics = queue.sources.of_topics();
    let replayed = queue.sources.replay_ranges();
    topics
        .map(move |known| unread_before(known.id, known.source.finished_end))
        .chain(replayed.map(move |range| unread_before(range.source, range.offsets.end)))
}

fn describe(queue: QueueView<'_>, gap: &Gap) -> AwaitedMessage {
    let due = gap.due.filter(|due| *due > queue.now);
    let at = queue.sources.topic_partition_of(gap.first);
    AwaitedMessage {
        topic: at.topic.clone(),
        partition: at.partition,
        offset: gap.first.offset,
        state: gap.state,
        due_in_ms: due.map(|due| (due - queue.now).as_millis() as u64),
    }
}
