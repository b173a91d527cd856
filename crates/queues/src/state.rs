//! Defines what the delivery log stores. All types here are part of its format: see `log.rs`.
//!
//! ```text
//!   read ──┬──────────────▶ in line ──▶ Ready ──▶ Leased ──▶ InFlight ──▶ acknowledged
//!          └─▶ Delayed ──due──┘           ▲  ▲       │          │ │ └───▶ Overdue ──┐
//!                                         │  └───────┘ not sent │ └── rejected ──▶ Dead ──▶ dead letter
//!                                         └──────── Retry ◀─────┘ released, or too late
//! ```
//! Times are *queue time*: milliseconds that never pass faster than real time, also across owners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{TopicId, TopicName, TopicPartition};

/// The most messages of a [`Page`].
pub(crate) const PAGE_SIZE: usize = 256;

/// The identifier of a message: an index into [`State::sources`], and an offset.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub(crate) struct Id {
    pub source: u32,
    pub offset: i64,
}

/// A partition that the queue reads or has read. A topic that is created again gets new sources.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub at: TopicPartition,
    pub topic_id: Option<TopicId>,
    /// Whether it has the queue's dead letters, which only a redrive reads.
    pub has_dead_letters: bool,
    /// The first offset that was not read.
    pub next: i64,
    /// Later offsets that are not read: cancelled messages, and dead letters that were taken singly.
    pub skipped: BTreeSet<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It joins its line when it is due.
    Delayed,
    #[default]
    Ready,
    /// It is being sent to a worker, or may have reached one. This delivery has not been counted.
    Leased,
    InFlight,
    /// It is ready again when it is due.
    Retry,
    /// Its last worker is late. It is rejected when it is due.
    Overdue,
    /// Its dead letter has yet to be written.
    Rejected,
    /// The same, after its last delivery.
    Exhausted,
}

/// An unfinished message. One that waits in its line or in a page has none in memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub stage: Stage,
    /// The hash of its partition and key; 0 if it is not ordered.
    pub line: u64,
    /// When its stage ends. For a ready message, its rank instead.
    pub due: i64,
    /// The token in its last receipt; 0 if it has had none.
    pub token: u64,
    pub leased_at: i64,
    pub visibility_ms: u32,
    pub deliveries: u16,
    pub postponements: u16,
    pub copy: Option<Stored>,
    /// The last reason that a worker has given.
    pub detail: Option<Arc<str>>,
    /// Until when a failed copy or dead letter is not tried again.
    #[serde(skip)]
    pub retry_at: i64,
}

impl Entry {
    pub(crate) fn is_dead(&self) -> bool {
        matches!(self.stage, Stage::Rejected | Stage::Exhausted)
    }

    /// Returns whether a worker may be working on it.
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.stage, Stage::Leased | Stage::InFlight)
    }

    /// Returns whether the other messages of its line wait for it.
    pub(crate) fn holds_line(&self) -> bool {
        self.line != 0 && !self.is_dead() && self.stage != Stage::Delayed
    }
}

/// A record in the partition for copies. Kafka compacts it away after a tombstone with its key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub offset: i64,
    /// Random, so that no late write can replace or delete another record.
    pub key: u64,
}

/// The summary of waiting messages whose entries are not in memory, but in a [`Stored`] record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub key: u64,
    /// One bit for each entry that is still in the page.
    pub left: [u64; PAGE_SIZE / 64],
    /// For each source, the first and the last of their offsets.
    pub offsets: Vec<(u32, i64, i64)>,
    /// When the first of these entries is due, and which it is.
    pub first: (i64, Id),
    pub last_due: i64,
    pub first_copy: i64,
}

impl Page {
    pub(crate) fn len(&self) -> u64 {
        self.left
            .iter()
            .map(|bits| u64::from(bits.count_ones()))
            .sum()
    }

    pub(crate) fn may_have(&self, id: Id) -> bool {
        let mut offsets = self.offsets.iter();
        offsets.any(|it| it.0 == id.source && (it.1..=it.2).contains(&id.offset))
    }

    pub(crate) fn size(&self) -> u64 {
        (300 + size_of_val(&self.offsets[..])) as u64
    }
}

/// The messages that wait behind the first one of a key, at two or three bytes each, or about 15 with
/// a copy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// The start of the key, for operators.
    pub key: Vec<u8>,
    pub len: u64,
    /// For each message its source, the difference to the previous offset, and its copy, as varints.
    encoded: VecDeque<u8>,
    /// The messages in `encoded` that have left the line before those in front of them.
    left: BTreeSet<Id>,
    before_first: i64,
    last: i64,
}

/// A message in a line, and its copy.
type Blocked = (Id, Option<Stored>);

impl Line {
    fn push(&mut self, id: Id, copy: Option<Stored>) {
        let difference = id.offset.wrapping_sub(self.last);
        let zigzag = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
        let source = u64::from(id.source) << 1 | u64::from(copy.is_some());
        let copy = copy
            .iter()
            .flat_map(|it| [it.offset.cast_unsigned(), it.key]);
        for mut rest in [source, zigzag].into_iter().chain(copy) {
            while rest >= 0x80 {
                self.encoded.push_back(rest as u8 | 0x80);
                rest >>= 7;
            }
            self.encoded.push_back(rest as u8);
        }
        (self.last, self.len) = (id.offset, self.len + 1);
    }

    fn decode(bytes: &mut impl Iterator<Item = u8>, previous: &mut i64) -> Option<Blocked> {
        let mut varint = || {
            let mut value = 0;
            for (shift, byte) in (0..64).step_by(7).zip(&mut *bytes) {
                value |= u64::from(byte & 0x7f) << shift;
                if byte < 0x80 {
                    return Some(value);
                }
            }
            None
        };
        let (source, zigzag) = (varint()?, varint()?);
        *previous =
            previous.wrapping_add((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        let copy = match source & 1 {
            0 => None,
            _ => Some(Stored {
                offset: varint()?.cast_signed(),
                key: varint()?,
            }),
        };
        let (source, offset) = ((source >> 1) as u32, *previous);
        Some((Id { source, offset }, copy))
    }

    fn decoded(&self) -> impl Iterator<Item = Blocked> {
        let (mut bytes, mut previous) = (self.encoded.iter().copied(), self.before_first);
        std::iter::from_fn(move || Self::decode(&mut bytes, &mut previous))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Blocked> {
        self.decoded().filter(|it| !self.left.contains(&it.0))
    }

    fn remove(&mut self, id: Id) {
        self.left.insert(id);
        self.len -= 1;
        while let Some((first, _)) = { self.decoded().next() }
            && self.left.remove(&first)
        {
            let mut bytes = std::iter::from_fn(|| self.encoded.pop_front());
            Self::decode(&mut bytes, &mut self.before_first);
        }
        if self.encoded.len() < self.encoded.capacity() / 4 {
            self.encoded.shrink_to_fit();
        }
    }

    pub(crate) fn size(&self) -> u64 {
        (200 + self.key.len() + self.encoded.capacity() + 32 * self.left.len()) as u64
    }
}

/// Everything that a new owner needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The key that signs dead letters; all zero until the first owner has chosen it.
    pub secret: [u8; 32],
    /// The top bits of all tokens, which tell them from those of a deleted queue with the same name.
    pub token_prefix: u16,
    /// The topics in which the queue's `start` has been applied.
    pub started: BTreeSet<TopicName>,
    pub sources: Vec<Source>,
    pub entries: BTreeMap<Id, Entry>,
    pub lines: BTreeMap<u64, Line>,
    /// The keys are their offsets in the partition for copies.
    pub pages: BTreeMap<i64, Page>,
    /// The offset after the last copy or page that was ever recorded.
    pub copies_end: i64,
    /// How many messages Kafka has deleted before the queue could deliver them, and when it last did.
    pub lost: (u64, i64),
}

/// A frequent change of the [`State`]. After other changes, a snapshot is written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Read {
        source: u32,
        next: i64,
    },
    Skip(Id),
    Entry(Id, Option<Entry>),
    /// The key is only given for the first message that waits in the line.
    Join {
        line: u64,
        id: Id,
        copy: Option<Stored>,
        key: Vec<u8>,
    },
    Leave {
        line: u64,
        id: Id,
    },
    Page(i64, Option<Page>),
    Lost(u64, i64),
}

impl State {
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Read { source, next } => {
                let source = &mut self.sources[source as usize];
                source.next = next;
                source.skipped = source.skipped.split_off(&next);
            }
            Change::Skip(id) => drop(self.sources[id.source as usize].skipped.insert(id.offset)),
            Change::Entry(id, Some(entry)) => {
                self.copies_end = self
                    .copies_end
                    .max(entry.copy.map_or(0, |it| it.offset + 1));
                self.entries.insert(id, entry);
            }
            Change::Entry(id, None) => drop(self.entries.remove(&id)),
            Change::Join {
                line,
                id,
                copy,
                key,
            } => {
                let new = || Line {
                    key,
                    ..Line::default()
                };
                self.lines.entry(line).or_insert_with(new).push(id, copy);
            }
            Change::Leave { line, id } => {
                if let Some(waiting) = self.lines.get_mut(&line) {
                    waiting.remove(id);
                    if waiting.len == 0 {
                        self.lines.remove(&line);
                    }
                }
            }
            Change::Page(offset, Some(page)) => {
                self.copies_end = self.copies_end.max(offset + 1);
                self.pages.insert(offset, page);
            }
            Change::Page(offset, None) => drop(self.pages.remove(&offset)),
            Change::Lost(count, at) => self.lost = (self.lost.0 + count, at),
        }
    }

    /// Returns the offset before which nothing in the partition for copies is needed.
    pub(crate) fn first_needed_copy(&self) -> i64 {
        let copies = self
            .entries
            .values()
            .filter_map(|entry| Some(entry.copy?.offset));
        let of_pages = self.pages.values().map(|page| page.first_copy);
        let blocked = self.lines.values().flat_map(Line::iter);
        let blocked = blocked.filter_map(|(_, copy)| Some(copy?.offset));
        copies
            .chain(of_pages)
            .chain(blocked)
            .fold(self.copies_end, i64::min)
    }
}
