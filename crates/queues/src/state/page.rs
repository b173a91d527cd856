//! Summarises messages that wait long, and whose entries are in Kafka instead of in memory.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::QueueOrder;

use super::{Entry, Id, KeyHash, Stage, Stored};
use crate::time::QueueTime;

/// The most messages of a page.
pub(crate) const PAGE_SIZE: usize = 256;

/// The memory of a page without its slots, including its part of the engine's index.
const PAGE_BYTES: usize = 250;

/// The content of a page: entries of one [`PageKind`], sorted by their [`Due`].
pub(crate) type PageEntries = Vec<Entry>;

/// The stage of all entries in a page. Each kind is read in its own order, so that overdue retries do
/// not delay reminders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum PageKind {
    Delayed,
    Postponed,
    Retrying,
}

impl PageKind {
    pub(crate) const ALL: [Self; 3] = [Self::Delayed, Self::Postponed, Self::Retrying];

    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        match entry.stage {
            Stage::Delayed { .. } => Some(Self::Delayed),
            Stage::Postponed { .. } => Some(Self::Postponed),
            Stage::Retrying { .. } => Some(Self::Retrying),
            _ => None,
        }
    }
}

/// The order of messages that wait for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Due {
    pub at: QueueTime,
    pub id: Id,
}

impl Due {
    /// Returns `None` if the message waits for neither a delay nor a backoff.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let (Stage::Delayed { until } | Stage::Postponed { until } | Stage::Retrying { at: until }) =
            entry.stage
        else {
            return None;
        };
        Some(Self {
            at: until,
            id: entry.message.id,
        })
    }
}

/// Four bytes about a message of a page. A search reads only the pages with a slot that matches.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Slot {
    id: u16,
    /// Its time as a fraction of the page's span, rounded up.
    due: u16,
}

/// What a page knows about the keys of its entries, by their index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum PageKeys {
    /// Half of each hash, which is enough for a search. Empty if the entries are retries without keys.
    Short(Box<[u32]>),
    /// The keys that wait for the entries.
    Locked(Box<[Option<KeyHash>]>),
}

impl PageKeys {
    fn of(entries: &[Entry], kind: PageKind, order: QueueOrder) -> Self {
        let keys = entries.iter().map(|entry| entry.message.key);
        let is_retry = kind != PageKind::Delayed;
        if is_retry && keys.clone().all(|key| key.is_none()) {
            Self::Short(Box::default())
        } else if is_retry && order == QueueOrder::Key {
            Self::Locked(keys.collect())
        } else {
            Self::Short(keys.map(|key| key.map_or(0, short_key)).collect())
        }
    }
}

fn short_key(key: KeyHash) -> u32 {
    key.get() as u32
}

/// Returns a time in seconds, rounded up.
fn short_time(time: QueueTime) -> u32 {
    let seconds = time.0.cast_unsigned().div_ceil(1_000);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

fn short_id(id: Id) -> u16 {
    (id.offset as u16) ^ (id.source.0 as u16).wrapping_mul(0x9e37)
}

/// The entries that have left a page, by their index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Taken([u64; PAGE_SIZE / 64]);

impl Taken {
    pub(crate) fn contains(&self, index: usize) -> bool {
        self.0[index / 64] & (1 << (index % 64)) != 0
    }

    pub(crate) fn insert(&mut self, index: usize) {
        self.0[index / 64] |= 1 << (index % 64);
    }
}

/// The summary of the entries in one [`Stored`] record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub kind: PageKind,
    pub taken: Taken,
    /// The first entry that is not taken.
    pub next: Due,
    /// The lowest offset of the page and its copies, in the partition for copies.
    pub first_needed: i64,
    /// The lowest and the highest offset of its messages, in any source.
    pub lowest_offset: i64,
    pub highest_offset: i64,
    /// Whether it has messages that were delivered. Their records do not show that they wait.
    pub has_delivered: bool,
    earliest: QueueTime,
    latest: QueueTime,
    slots: Box<[Slot]>,
    keys: PageKeys,
    /// For [`PageKind::Retrying`], the [`short_time`] at which each entry has first failed.
    first_failures: Box<[u32]>,
}

impl Page {
    /// Returns `None` if there are no entries.
    pub(crate) fn new(stored: Stored, entries: &[Entry], order: QueueOrder) -> Option<Self> {
        let kind = PageKind::of(entries.first()?)?;
        let first = Due::of(entries.first()?)?;
        let last = Due::of(entries.last()?)?;
        let span = (last.at - first.at).as_millis().max(1);
        let slot = |entry: &Entry| {
            let since_first = (Due::of(entry)?.at - first.at).as_millis();
            Some(Slot {
                id: short_id(entry.message.id),
                due: (since_first * u128::from(u16::MAX)).div_ceil(span) as u16,
            })
        };
        let offsets = entries.iter().map(|entry| entry.message.id.offset);
        let copies = entries.iter().filter_map(|entry| entry.message.copy);
        let first_failures = match kind {
            PageKind::Retrying => entries
                .iter()
                .map(|entry| entry.first_failure.map_or(u32::MAX, short_time))
                .collect(),
            PageKind::Delayed | PageKind::Postponed => Box::default(),
        };
        Some(Self {
            kind,
            taken: Taken::default(),
            next: first,
            first_needed: copies.map(|copy| copy.offset).fold(stored.offset, i64::min),
            lowest_offset: offsets.clone().min()?,
            highest_offset: offsets.max()?,
            has_delivered: entries.iter().any(|entry| entry.lease.is_some()),
            earliest: first.at,
            latest: last.at,
            slots: entries.iter().map(slot).collect::<Option<_>>()?,
            keys: PageKeys::of(entries, kind, order),
            first_failures,
        })
    }

    /// Returns those values, of which each entry has one, whose entries are not taken.
    fn left<'a, T>(&self, values: &'a [T]) -> impl Iterator<Item = &'a T> {
        let all = values.iter().enumerate();
        all.filter(|(index, _)| !self.taken.contains(*index))
            .map(|(_, value)| value)
    }

    /// Returns the keys whose later messages wait for an entry of this page.
    pub(crate) fn locked_keys(&self) -> impl Iterator<Item = KeyHash> {
        let keys: &[_] = match &self.keys {
            PageKeys::Locked(keys) => keys,
            PageKeys::Short(_) => &[],
        };
        self.left(keys).flatten().copied()
    }

    /// Returns how many entries have been failing for at least this long.
    pub(crate) fn count_failing(&self, time: Duration, now: QueueTime) -> u64 {
        let first_failures = self.left(&self.first_failures);
        let since = first_failures.map(|seconds| QueueTime(i64::from(*seconds) * 1_000));
        since.filter(|since| *since + time <= now).count() as u64
    }

    /// Makes all entries due. Their record in Kafka stays as it is: see [`update`](Self::update).
    pub(crate) fn end_backoffs(&mut self, now: QueueTime) {
        self.next.at = self.next.at.min(now);
        self.earliest = self.earliest.min(now);
        self.latest = self.latest.min(now);
    }

    /// Applies [`end_backoffs`](Self::end_backoffs) to an entry that was read from this page.
    pub(crate) fn update(&self, entry: &mut Entry) {
        if let Stage::Retrying { at } = &mut entry.stage {
            *at = self.latest.min(*at);
        }
    }

    /// Returns how many entries are not taken.
    pub(crate) fn len(&self) -> u64 {
        let taken: u32 = self.taken.0.iter().map(|bits| bits.count_ones()).sum();
        self.slots.len() as u64 - u64::from(taken)
    }

    /// Returns how many of them are due.
    pub(crate) fn overdue(&self, now: QueueTime) -> u64 {
        if now < self.next.at {
            return 0;
        }
        if now >= self.latest {
            return self.len();
        }
        let span = (self.latest - self.earliest).as_millis();
        let passed = (now - self.earliest).as_millis() * u128::from(u16::MAX) / span;
        let due = self
            .left(&self.slots)
            .filter(|slot| u128::from(slot.due) <= passed);
        due.count() as u64
    }

    /// Returns false if the page certainly lacks a message.
    pub(crate) fn may_have(&self, id: Id) -> bool {
        let short = short_id(id);
        (self.lowest_offset..=self.highest_offset).contains(&id.offset)
            && self.left(&self.slots).any(|slot| slot.id == short)
    }

    /// Returns false if the page certainly has no message with a key.
    pub(crate) fn may_have_key(&self, key: KeyHash) -> bool {
        match &self.keys {
            PageKeys::Short(keys) => self.left(keys).any(|short| *short == short_key(key)),
            PageKeys::Locked(keys) => self.left(keys).any(|locked| *locked == Some(key)),
        }
    }

    /// Returns the bytes that it takes in memory.
    pub(crate) fn size(&self) -> u64 {
        let key_bytes = match &self.keys {
            PageKeys::Short(keys) => size_of_val(&**keys),
            PageKeys::Locked(keys) => size_of_val(&**keys),
        };
        let other_bytes = size_of_val(&*self.slots) + size_of_val(&*self.first_failures);
        (PAGE_BYTES + key_bytes + other_bytes) as u64
    }
}
