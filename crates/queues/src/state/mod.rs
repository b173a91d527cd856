//! Defines what the delivery log stores. All types here are part of its format: see `log.rs`.
//!
//! An unfinished message is in exactly one of four places. Of the others, only [`Endings`] are kept.
//!
//! | place | which messages | bytes each |
//! |---|---|---|
//! | its source, at or after `next` | those that were not scanned | 0 |
//! | a [`Backlog`] | those that wait for their first delivery | 5 to 30 |
//! | an [`Entry`] | those that are delayed, or have been delivered | 400 |
//! | a [`Page`] | many that wait long for a delay or a backoff | 11 to 28 |

mod backlog;
mod endings;
mod entry;
mod meta;
mod offset_set;
mod page;
mod rates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use sluice_types::{Offset, Timestamp, TopicId, TopicName, TopicPartition};

use crate::time::QueueTime;
use crate::{ReplayId, ReplaySelection, ReplayedPartition};
pub(crate) use backlog::{BACKLOG_BYTES, Backlog, BacklogId, Cursor, Labels, TenantLabel};
pub(crate) use endings::{Ending, Endings};
pub(crate) use entry::{
    CopyState, DeadLetterCause, ENTRY_BYTES, Entry, Lease, ReadyCause, Stage, Token,
};
pub use meta::TenantId;
pub(crate) use meta::{Fingerprint, Id, KeyHash, MessageMeta, SourceId, Stored, label};
pub(crate) use offset_set::OffsetSet;
pub(crate) use page::{Due, FirstFailure, PAGE_SIZE, Page, PageEntries, PageKind, Taken};
pub(crate) use rates::{RateChange, RateSlot, RateSlots};

/// A hash map with a fixed order, so that a seed repeats a simulation. Clients cannot choose its keys:
/// those are offsets, or hashes with a secret seed.
pub(crate) type Map<K, V> = std::collections::HashMap<K, V, FixedState>;
pub(crate) type Set<T> = std::collections::HashSet<T, FixedState>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SourceKind {
    /// A partition of one of the queue's topics.
    Topic,
    /// A partition of the dead-letter topic. It has no messages of its own: its `next` and `skipped`
    /// say which dead letters were redriven or discarded.
    DeadLetters,
    /// The redriven messages of one topic, at the offsets of their dead letters in the source `from`.
    Redriven { from: SourceId, topic: TopicName },
    /// The records before `end` that the newest replay delivers, from the partition of the source `from`.
    Replayed { from: SourceId, end: i64 },
}

/// A sequence of offsets in which each names one record for good. A partition gets a new source when its
/// topic is created again, or when Kafka loses its end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub at: TopicPartition,
    pub topic_id: Option<TopicId>,
    pub kind: SourceKind,
    /// The first offset that was not scanned.
    pub next: i64,
    /// The offset after the last message that has ended, or else where the queue has started. A consumer
    /// that continues here repeats nothing.
    pub finished_end: i64,
    /// The leader epoch of the last record that was scanned.
    pub leader_epoch: Option<i32>,
    /// Later offsets that the scan leaves out, such as those of cancelled messages.
    pub skipped: OffsetSet,
    /// Where the partition ended when its topic last gained partitions. What precedes it comes before
    /// all later records of the topic.
    pub barrier: Option<i64>,
    /// The first offset whose record the partition no longer has, if another source has replaced this.
    pub replaced_from: Option<i64>,
    pub foreign_progress: Option<ForeignProgress>,
}

/// The last commit of another client for a partition, in the queue's group.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ForeignProgress {
    pub offset: Offset,
    /// The queue's last commit before it, if that is known.
    pub own_commit: Option<Offset>,
}

impl Source {
    pub(crate) fn new(
        at: TopicPartition,
        topic_id: Option<TopicId>,
        kind: SourceKind,
        next: i64,
    ) -> Self {
        Self {
            at,
            topic_id,
            kind,
            next,
            finished_end: next,
            leader_epoch: None,
            skipped: OffsetSet::default(),
            barrier: None,
            replaced_from: None,
            foreign_progress: None,
        }
    }

    /// Returns the topic to which its messages were written.
    pub(crate) fn topic(&self) -> &TopicName {
        match &self.kind {
            SourceKind::Redriven { topic, .. } => topic,
            SourceKind::Topic | SourceKind::DeadLetters | SourceKind::Replayed { .. } => {
                &self.at.topic
            }
        }
    }

    /// Returns false if the partition has lost an offset, so that another record can have it.
    pub(crate) fn still_has(&self, offset: i64) -> bool {
        self.replaced_from.is_none_or(|end| offset < end)
    }

    /// Returns whether the scan has yet to take an offset.
    pub(crate) fn is_unread(&self, offset: i64) -> bool {
        offset >= self.next && !self.skipped.contains(offset)
    }

    /// Returns the first offset that the scan has yet to take.
    pub(crate) fn first_unread(&self) -> i64 {
        self.skipped.first_missing_from(self.next)
    }

    /// Returns how many offsets before `end` the scan has yet to take.
    pub(crate) fn unread_before(&self, end: i64) -> u64 {
        let skipped = self.skipped.count_before(end).cast_signed();
        (end - self.next - skipped).max(0).cast_unsigned()
    }
}

/// A replay that has started. Its progress is in its sources.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Replay {
    pub id: ReplayId,
    pub selection: ReplaySelection,
    /// The topics that the queue had when it started.
    pub topics: BTreeSet<TopicName>,
    pub started_at: Timestamp,
    /// How many offsets it reads, and how many of them Kafka has deleted before their delivery, or have
    /// a key that cannot be decoded.
    pub offsets: u64,
    pub deleted_offsets: u64,
    pub is_stopped: bool,
    pub partitions: Vec<ReplayedPartition>,
}

/// The messages that have ended because Kafka no longer had their records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Losses {
    /// Those that retention has deleted, or that were lost with their partition.
    pub deleted: u64,
    /// The open dead letters among them, until all dead letters are discarded.
    pub dead_letters: u64,
    pub last_deleted_at: Option<QueueTime>,
    /// Those that compaction has removed.
    pub compacted: u64,
}

/// Consecutive keys in the partition for copies that need tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Garbage {
    pub not_before: QueueTime,
    pub first_key: u64,
    pub count: u64,
}

/// The random numbers that the first owner of a queue has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Secrets {
    /// The key that signs dead letters.
    pub signing_key: [u8; 32],
    /// The seed for the hashes of keys and tenants.
    pub hash_seed: [u8; 16],
    /// The number that tells its receipts from those of a deleted queue with the same name.
    pub queue_number: u16,
}

/// Everything that a new owner needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    pub secrets: Secrets,
    /// The topics in which the queue's `start` has been applied.
    pub started: BTreeSet<TopicName>,
    pub sources: BTreeMap<SourceId, Source>,
    pub next_source: SourceId,
    /// Shared with the copy from which a snapshot is being encoded, until they change.
    pub backlogs: Map<BacklogId, Arc<Backlog>>,
    pub entries: Map<Id, Entry>,
    pub pages: BTreeMap<Stored, Page>,
    /// The offset after the last copy or page that was recorded.
    pub copies_end: i64,
    pub garbage: BTreeSet<Garbage>,
    /// When to write one more record after the last tombstones. Kafka compacts only closed segments,
    /// and closes one only when a record arrives.
    pub roll_at: Option<QueueTime>,
    pub losses: Losses,
    pub endings: Endings,
    /// Whether a key with a schema was hashed. Such a hash does not follow from the text of its key.
    pub has_schema_keys: bool,
    pub rates: RateSlots,
    /// The last few, the oldest first.
    pub replays: Vec<Replay>,
}

/// A frequent change of the [`State`]. After other changes, a snapshot is written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Bookkeeping(Bookkeeping),
    /// Appends a message to a backlog. The labels are used if that is new.
    Join {
        backlog: BacklogId,
        message: MessageMeta,
        labels: Labels,
    },
    /// Removes the first messages of a backlog.
    Take {
        backlog: BacklogId,
        count: u64,
    },
    /// Removes a message from anywhere in a backlog.
    Leave {
        backlog: BacklogId,
        id: Id,
    },
    PutEntry(Entry),
    RemoveEntry(Id),
    AddPage(Stored, Page),
    TakeFromPage {
        page: Stored,
        taken: Taken,
        next: Due,
    },
    RemovePage(Stored),
    Rate(RateChange),
}

/// A [`Change`] that touches no backlog, entry or page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Bookkeeping {
    Scanned {
        source: SourceId,
        next: i64,
        leader_epoch: Option<i32>,
    },
    Skip(Id),
    /// Moves [`Source::finished_end`] past a message.
    Finished(Id),
    CopiesEnd(i64),
    AddGarbage(Garbage),
    RemoveGarbage(Garbage),
    RollAt(Option<QueueTime>),
    Losses(Losses),
    /// Adds to the losses of the newest replay.
    LostInReplay(u64),
    ManyEnded {
        source: SourceId,
        offsets: OffsetSet,
        ending: Ending,
    },
    Ended {
        job: Id,
        ending: Ending,
    },
    ForgetOlderEndings,
    SchemaKeyHashed,
    ForeignProgress {
        source: SourceId,
        progress: ForeignProgress,
    },
}

impl State {
    pub(crate) fn new(secrets: Secrets) -> Self {
        Self {
            secrets,
            started: BTreeSet::new(),
            sources: BTreeMap::new(),
            next_source: SourceId::default(),
            backlogs: Map::default(),
            entries: Map::default(),
            pages: BTreeMap::new(),
            copies_end: 0,
            garbage: BTreeSet::new(),
            roll_at: None,
            losses: Losses::default(),
            endings: Endings::default(),
            has_schema_keys: false,
            rates: RateSlots::default(),
            replays: Vec::new(),
        }
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Bookkeeping(change) => self.apply_bookkeeping(change),
            Change::Join {
                backlog,
                message,
                labels,
            } => {
                let new = || Arc::new(Backlog::new(&message, labels));
                let backlog = self.backlogs.entry(backlog).or_insert_with(new);
                Arc::make_mut(backlog).push(&message);
            }
            Change::Take { backlog, count } => self.shorten(backlog, |it| it.take(count)),
            Change::Leave { backlog, id } => self.shorten(backlog, |it| it.remove(id)),
            Change::PutEntry(entry) => {
                self.entries.insert(entry.message.id, entry);
            }
            Change::RemoveEntry(id) => {
                self.entries.remove(&id);
            }
            Change::AddPage(stored, page) => {
                self.pages.insert(stored, page);
            }
            Change::TakeFromPage { page, taken, next } => {
                if let Some(page) = self.pages.get_mut(&page) {
                    page.taken = taken;
                    page.next = next;
                }
            }
            Change::Rate(change) => self.rates.apply(change),
            Change::RemovePage(stored) => {
                self.pages.remove(&stored);
            }
        }
    }

    fn apply_bookkeeping(&mut self, change: Bookkeeping) {
        match change {
            Bookkeeping::Scanned {
                source,
                next,
                leader_epoch,
            } => {
                if let Some(source) = self.sources.get_mut(&source) {
                    source.next = next;
                    source.leader_epoch = leader_epoch;
                    source.skipped.remove_before(next);
                    source.barrier.take_if(|end| *end <= next);
                }
            }
            Bookkeeping::Skip(id) => {
                if let Some(source) = self.sources.get_mut(&id.source) {
                    source.skipped.insert(id.offset);
                }
            }
            Bookkeeping::Finished(id) => {
                if let Some(source) = self.sources.get_mut(&id.source) {
                    source.finished_end = id.offset + 1;
                }
            }
            Bookkeeping::ForeignProgress { source, progress } => {
                if let Some(source) = self.sources.get_mut(&source) {
                    source.foreign_progress = Some(progress);
                }
            }
            Bookkeeping::CopiesEnd(end) => self.copies_end = end,
            Bookkeeping::AddGarbage(garbage) => {
                self.garbage.insert(garbage);
            }
            Bookkeeping::RemoveGarbage(garbage) => {
                self.garbage.remove(&garbage);
            }
            Bookkeeping::RollAt(time) => self.roll_at = time,
            Bookkeeping::Losses(losses) => self.losses = losses,
            Bookkeeping::LostInReplay(count) => {
                if let Some(replay) = self.replays.last_mut() {
                    replay.deleted_offsets += count;
                }
            }
            Bookkeeping::ManyEnded {
                source,
                offsets,
                ending,
            } => self.endings.set_all(source, &offsets, ending),
            Bookkeeping::Ended { job, ending } => self.endings.set(job, ending),
            Bookkeeping::ForgetOlderEndings => self.endings.forget_older_half(),
            Bookkeeping::SchemaKeyHashed => self.has_schema_keys = true,
        }
    }

    /// Returns the tenant of a backlog's first message. The messages of a key can have different ones.
    pub(crate) fn next_tenant_in(&self, id: BacklogId) -> Option<TenantId> {
        match id {
            BacklogId::Tenant { tenant, .. } => Some(tenant),
            BacklogId::Key(_) | BacklogId::Overflow { .. } => {
                Some(self.backlogs.get(&id)?.first()?.tenant)
            }
        }
    }

    /// Removes all other messages from the backlogs. Only a snapshot stores this.
    pub(crate) fn retain_in_backlogs(&mut self, keeps: impl Fn(&MessageMeta) -> bool) {
        self.backlogs.retain(|_, backlog| {
            let Some(first) = backlog.iter().find(&keeps) else {
                return false;
            };
            let mut kept = Backlog::new(&first, backlog.labels.clone());
            for message in backlog.iter().filter(&keeps) {
                kept.push(&message);
            }
            *backlog = Arc::new(kept);
            true
        });
    }

    fn shorten(&mut self, id: BacklogId, shorten: impl FnOnce(&mut Backlog)) {
        if let Some(backlog) = self.backlogs.get_mut(&id) {
            shorten(Arc::make_mut(backlog));
            if backlog.len() == 0 {
                self.backlogs.remove(&id);
            }
        }
    }

    /// Returns the offset before which nothing in the partition for copies is needed.
    pub(crate) fn first_needed_copy(&self) -> i64 {
        let with_entry = self.entries.values().map(|entry| entry.message);
        let waiting = self
            .backlogs
            .values()
            .filter(|backlog| backlog.may_have_copies())
            .flat_map(|backlog| backlog.iter());
        let copies = with_entry.chain(waiting).filter_map(|it| it.copy);
        let of_pages = self.pages.values().map(|page| page.first_needed);
        copies
            .map(|copy| copy.offset)
            .chain(of_pages)
            .fold(self.copies_end, i64::min)
    }
}
