//! Summarises delayed messages whose entries are in Kafka instead of in memory.

use serde::{Deserialize, Serialize};

use super::{Entry, Id, KeyHash, Stage, Stored};
use crate::time::QueueTime;

/// The most messages of a page.
pub(crate) const PAGE_SIZE: usize = 256;

/// The memory of a page without its slots, including its part of the engine's index.
const PAGE_BYTES: usize = 250;

/// The content of a page: entries in the stage [`Stage::Delayed`], sorted by their [`Due`].
pub(crate) type PageEntries = Vec<Entry>;

/// The order of delayed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Due {
    pub at: QueueTime,
    pub id: Id,
}

impl Due {
    /// Returns `None` if the message is not delayed.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let Stage::Delayed { until } = entry.stage else {
            return None;
        };
        Some(Self {
            at: until,
            id: entry.message.id,
        })
    }
}

/// Eight bytes about a message of a page. A search reads only the pages with a slot that matches.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Slot {
    key: u32,
    id: u16,
    /// Its time as a fraction of the page's span, rounded up.
    due: u16,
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
    pub taken: Taken,
    /// The first entry that is not taken.
    pub next: Due,
    /// The lowest offset of the page and its copies, in the partition for copies.
    pub first_needed: i64,
    /// The lowest and the highest offset of its messages, in any source.
    pub lowest_offset: i64,
    pub highest_offset: i64,
    /// Whether it has messages that a worker has postponed. Their records do not show their delay.
    pub has_postponed: bool,
    earliest: QueueTime,
    latest: QueueTime,
    slots: Box<[Slot]>,
}

impl Page {
    /// Returns `None` if there are no entries.
    pub(crate) fn new(stored: Stored, entries: &[Entry]) -> Option<Self> {
        let first = Due::of(entries.first()?)?;
        let last = Due::of(entries.last()?)?;
        let span = (last.at - first.at).as_millis().max(1);
        let slot = |entry: &Entry| {
            let since_first = (Due::of(entry)?.at - first.at).as_millis();
            Some(Slot {
                key: entry.message.key.map_or(0, |it| it.get() as u32),
                id: short_id(entry.message.id),
                due: (since_first * u128::from(u16::MAX)).div_ceil(span) as u16,
            })
        };
        let offsets = entries.iter().map(|it| it.message.id.offset);
        let copies = entries.iter().filter_map(|it| it.message.copy);
        Some(Self {
            taken: Taken::default(),
            next: first,
            first_needed: copies.map(|it| it.offset).fold(stored.offset, i64::min),
            lowest_offset: offsets.clone().min()?,
            highest_offset: offsets.max()?,
            has_postponed: entries.iter().any(|it| it.lease.is_some()),
            earliest: first.at,
            latest: last.at,
            slots: entries.iter().map(slot).collect::<Option<_>>()?,
        })
    }

    fn slots_left(&self) -> impl Iterator<Item = &Slot> {
        let all = self.slots.iter().enumerate();
        all.filter(|(index, _)| !self.taken.contains(*index))
            .map(|(_, slot)| slot)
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
        let due = self.slots_left().filter(|it| u128::from(it.due) <= passed);
        due.count() as u64
    }

    /// Returns false if the page certainly lacks a message.
    pub(crate) fn may_have(&self, id: Id) -> bool {
        let short = short_id(id);
        (self.lowest_offset..=self.highest_offset).contains(&id.offset)
            && self.slots_left().any(|it| it.id == short)
    }

    /// Returns false if the page certainly has no message with a key.
    pub(crate) fn may_have_key(&self, key: KeyHash) -> bool {
        self.slots_left().any(|it| it.key == key.get() as u32)
    }

    /// Returns the bytes that it takes in memory.
    pub(crate) fn size(&self) -> u64 {
        (PAGE_BYTES + size_of_val(&*self.slots)) as u64
    }
}
