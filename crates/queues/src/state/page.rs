//! Summarises messages that wait long, and whose entries are in Kafka instead of in memory.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::QueueOrder;

use super::{Entry, Fingerprint, Id, KeyHash, MessageMeta, SourceId, Stage, Stored, TenantId};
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

/// Four bytes about a message of a page, which are quick to search.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Slot {
    /// The low bits of its offset.
    offset: u16,
    /// Its time as a fraction of the page's span, rounded up.
    due: u16,
}

/// The rest of a message's identifier. It usually takes two bytes when it is encoded.
#[derive(Serialize, Deserialize)]
struct IdRest {
    source: SourceId,
    /// The high bits of its offset, less those of the page's lowest offset.
    offset: i64,
}

/// A message, and the time of its first failure, rounded up as in a page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FirstFailure {
    pub at: QueueTime,
    pub id: Id,
}

impl FirstFailure {
    pub(crate) fn new(at: QueueTime, id: Id) -> Self {
        Self {
            at: long_time(short_time(at)),
            id,
        }
    }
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

fn long_time(seconds: u32) -> QueueTime {
    QueueTime(i64::from(seconds) * 1_000)
}

fn high_bits(offset: i64) -> i64 {
    offset >> u16::BITS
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
    /// The [`origin`](MessageMeta::origin) of each entry; empty if none has one.
    origins: Box<[Option<Id>]>,
    earliest: QueueTime,
    latest: QueueTime,
    slots: Box<[Slot]>,
    /// An encoded list with the [`IdRest`] of each entry.
    id_rests: Box<[u8]>,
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
                offset: entry.message.id.offset as u16,
                due: (since_first * u128::from(u16::MAX)).div_ceil(span) as u16,
            })
        };
        let offsets = entries.iter().map(|entry| entry.message.id.offset);
        let mut origins = Vec::from_iter(entries.iter().map(|entry| entry.message.origin));
        if origins.iter().all(Option::is_none) {
            origins.clear();
        }
        let lowest_offset = offsets.clone().min()?;
        let id_rests = Vec::from_iter(entries.iter().map(|entry| IdRest {
            source: entry.message.id.source,
            offset: high_bits(entry.message.id.offset) - high_bits(lowest_offset),
        }));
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
            lowest_offset,
            highest_offset: offsets.max()?,
            origins: origins.into(),
            has_delivered: entries.iter().any(|entry| entry.lease.is_some()),
            earliest: first.at,
            latest: last.at,
            slots: entries.iter().map(slot).collect::<Option<_>>()?,
            id_rests: postcard::to_vec(&id_rests).ok()?.into(),
            keys: PageKeys::of(entries, kind, order),
            first_failures,
        })
    }

    /// Returns the identifiers of all entries, including those that were taken.
    fn ids(&self) -> Vec<Id> {
        let rests: Vec<IdRest> =
            postcard::from_bytes(&self.id_rests).expect("the page has encoded them");
        let join = |(rest, slot): (&IdRest, &Slot)| {
            let high = high_bits(self.lowest_offset) + rest.offset;
            Id {
                source: rest.source,
                offset: (high << u16::BITS) + i64::from(slot.offset),
            }
        };
        rests.iter().zip(self.slots.iter()).map(join).collect()
    }

    /// Returns all entries as far as this summary knows them: without fingerprints, tenants and copies.
    pub(crate) fn bare_entries(&self) -> PageEntries {
        let ids = self.ids().into_iter().enumerate();
        ids.map(|(index, id)| self.bare_entry(index, id)).collect()
    }

    fn bare_entry(&self, index: usize, id: Id) -> Entry {
        let message = MessageMeta {
            id,
            fingerprint: Fingerprint::default(),
            key: self.locks().get(index).copied().flatten(),
            tenant: TenantId::UNNAMED,
            copy: None,
            origin: self.origins.get(index).copied().flatten(),
        };
        let span = (self.latest - self.earliest).as_millis();
        let since_earliest = (span * u128::from(self.slots[index].due)).div_ceil(u16::MAX.into());
        let until = self.earliest + Duration::from_millis(since_earliest as u64);
        match self.kind {
            PageKind::Delayed => Entry::new(message, Stage::Delayed { until }),
            PageKind::Postponed => Entry::new(message, Stage::Postponed { until }),
            PageKind::Retrying => Entry {
                failures: 1,
                first_failure: Some(long_time(self.first_failures[index])),
                ..Entry::new(message, Stage::Retrying { at: until })
            },
        }
    }

    /// Returns the jobs of its redriven messages.
    pub(crate) fn redriven_jobs(&self) -> impl Iterator<Item = Id> {
        self.left(&self.origins).flatten().copied()
    }

    /// Returns the key that each entry locks; nothing if none does.
    fn locks(&self) -> &[Option<KeyHash>] {
        match &self.keys {
            PageKeys::Locked(keys) => keys,
            PageKeys::Short(_) => &[],
        }
    }

    /// Returns those values, of which each entry has one, whose entries are not taken.
    fn left<'a, T>(&self, values: &'a [T]) -> impl Iterator<Item = &'a T> {
        let all = values.iter().enumerate();
        all.filter(|(index, _)| !self.taken.contains(*index))
            .map(|(_, value)| value)
    }

    /// Returns the keys whose later messages wait for an entry of this page.
    pub(crate) fn locked_keys(&self) -> impl Iterator<Item = KeyHash> {
        self.left(self.locks()).flatten().copied()
    }

    /// Returns the message of this page that has locked a key.
    pub(crate) fn holder_of(&self, key: KeyHash) -> Option<Id> {
        let index = self
            .locks()
            .iter()
            .position(|locked| *locked == Some(key))?;
        (!self.taken.contains(index)).then(|| self.ids()[index])
    }

    /// Returns the messages that have been failing since a time, or longer.
    pub(crate) fn failing_since(&self, time: QueueTime) -> Vec<FirstFailure> {
        let times = || self.left(&self.first_failures).copied().map(long_time);
        if times().all(|at| at > time) {
            return Vec::new();
        }
        let ids = self.ids();
        let all = times()
            .zip(self.left(&ids))
            .map(|(at, &id)| FirstFailure { at, id });
        all.filter(|failure| failure.at <= time).collect()
    }

    /// Returns how many entries have been failing for at least this long.
    pub(crate) fn count_failing(&self, time: Duration, now: QueueTime) -> u64 {
        let first_failures = self.left(&self.first_failures);
        let since = first_failures.copied().map(long_time);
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
        (self.lowest_offset..=self.highest_offset).contains(&id.offset)
            && self
                .left(&self.slots)
                .any(|slot| slot.offset == id.offset as u16)
            && self.left(&self.ids()).any(|own| *own == id)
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
        let other_bytes = size_of_val(&*self.slots)
            + size_of_val(&*self.first_failures)
            + size_of_val(&*self.origins);
        (PAGE_BYTES + key_bytes + self.id_rests.len() + other_bytes) as u64
    }
}
