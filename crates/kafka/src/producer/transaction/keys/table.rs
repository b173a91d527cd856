//! Holds the keys of a lane in memory, and decides which entries of the log count. No I/O, no clock.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use sluice_runtime::{Budget, Reservation};
use sluice_types::{Limit, PrincipalName};
use tokio::time::Instant;

use super::entry::{AttemptId, Entry};
use super::hashes::KeyHash;
use crate::Error;

/// The memory of a key and its offset in a B-tree whose nodes are as empty as they can be.
pub(super) const KEY_BYTES: u64 = 64;
/// Keys are forgotten together with their generation, so at most this fraction of the window late.
const GENERATIONS_PER_WINDOW: u32 = 8;

/// The memory for keys, of a node or of a principal's share.
#[derive(Clone)]
pub(super) struct KeyMemory {
    pub(super) main: Budget,
    /// Only for keys that are in the log already, so that a full node can take over from another.
    pub(super) reserve: Budget,
}

impl KeyMemory {
    pub(super) fn of(&self, principal: Option<&PrincipalName>) -> Self {
        Self {
            main: self.main.of(principal),
            reserve: self.reserve.of(principal),
        }
    }

    /// Reserves the memory for a key that is not written yet.
    pub(super) fn for_new_key(&self) -> Result<Reservation, Error> {
        let reserved = self.main.clone().try_reserve(KEY_BYTES);
        reserved.map_err(|_| Error::LimitReached(Limit::IdempotencyBytes))
    }

    /// Reserves memory without which even a repeated request cannot be served.
    pub(super) fn for_existing(&self, bytes: u64) -> Result<Charge, Error> {
        let mut charge = self.empty_charge();
        let reserved = charge.main.try_grow(bytes);
        let reserved = reserved.or_else(|_| charge.reserve.try_grow(bytes));
        reserved.map_err(|_| Error::LimitReached(Limit::IdempotencyBytes))?;
        Ok(charge)
    }

    fn empty_charge(&self) -> Charge {
        Charge {
            main: self.main.clone().begin(),
            reserve: self.reserve.clone().begin(),
        }
    }
}

/// A part of a [`KeyMemory`].
pub(super) struct Charge {
    main: Reservation,
    reserve: Reservation,
}

/// The last committed attempt of a lane; `None` if Kafka knows none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marker(pub(super) Option<AttemptId>);

/// The keys of an entry, and its offset in the log.
#[derive(Clone, Debug)]
pub(super) struct EntryKeys {
    pub(super) offset: i64,
    pub(super) keys: Vec<KeyHash>,
}

impl EntryKeys {
    pub(super) fn new(offset: i64, entry: &Entry) -> Self {
        let keys = entry.keys.iter().map(|logged| logged.key).collect();
        Self { offset, keys }
    }
}

struct Generation {
    expires_at: Instant,
    /// A hash table would need its memory twice while it grows, and would stop the lane meanwhile.
    offsets: BTreeMap<KeyHash, i64>,
    charge: Charge,
}

/// Keys of committed attempts, each with the offset of its entry.
pub(super) struct KeyTable {
    /// The oldest is first.
    generations: VecDeque<Generation>,
    window: Duration,
    pub(super) memory: KeyMemory,
    /// If Kafka has this marker, no key is missing here. `None` until the log has been read.
    pub(super) marker: Option<Marker>,
    /// The offset after the last entry that counts. An attempt that is committed later is logged
    /// after that entry, but possibly before others that have been read.
    pub(super) next_offset: i64,
}

impl KeyTable {
    pub(super) fn new(window: Duration, memory: KeyMemory) -> Self {
        Self {
            generations: VecDeque::new(),
            window,
            memory,
            marker: None,
            next_offset: 0,
        }
    }

    /// Returns the offset of the entry with this key.
    pub(super) fn find(&self, key: &KeyHash) -> Option<i64> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find_map(|generation| generation.offsets.get(key).copied())
    }

    pub(super) fn forget_expired(&mut self, now: Instant) {
        self.generations.retain(|it| it.expires_at > now);
    }

    /// Adds the keys of an attempt that this node has committed `now`.
    pub(super) fn add_committed(
        &mut self,
        attempt: AttemptId,
        entries: &[EntryKeys],
        reserved: Reservation,
        now: Instant,
    ) {
        let charge = Charge {
            main: reserved,
            ..self.memory.empty_charge()
        };
        self.add(entries, charge, now + self.window);
        self.marker = Some(Marker(Some(attempt)));
    }

    fn add(&mut self, entries: &[EntryKeys], mut charge: Charge, needed_until: Instant) {
        let last = self.generations.back();
        if last.is_none_or(|last| last.expires_at < needed_until) {
            self.generations.push_back(Generation {
                expires_at: needed_until + self.window / GENERATIONS_PER_WINDOW,
                offsets: BTreeMap::new(),
                charge: self.memory.empty_charge(),
            });
        }
        let generation = self.generations.back_mut().expect("there is one");
        generation.charge.main.merge(&mut charge.main);
        generation.charge.reserve.merge(&mut charge.reserve);
        for EntryKeys { offset, keys } in entries {
            let located = keys.iter().map(|key| (*key, *offset));
            generation.offsets.extend(located);
            self.next_offset = offset + 1;
        }
    }
}

/// One reading of the log, from [`KeyTable::next_offset`]. It can be given up at any entry.
#[derive(Default)]
pub(super) struct Reading {
    /// The attempts that no entry has named as committed yet, and until when their keys are needed.
    undecided: HashMap<AttemptId, (Vec<EntryKeys>, Instant)>,
}

impl Reading {
    /// Applies the next entry of the lane.
    ///
    /// # Errors
    /// [`Error::LimitReached`].
    pub(super) fn apply(
        &mut self,
        table: &mut KeyTable,
        offset: i64,
        entry: &Entry,
        needed_until: Instant,
    ) -> Result<(), Error> {
        if !entry.keys.is_empty() {
            let undecided = self.undecided.entry(entry.attempt);
            let (entries, until) = undecided.or_insert((Vec::new(), needed_until));
            entries.push(EntryKeys::new(offset, entry));
            *until = needed_until.max(*until);
        }
        let committed = entry.committed.and_then(|id| self.undecided.remove(&id));
        if let Some((entries, needed_until)) = committed {
            let count: usize = entries.iter().map(|entry| entry.keys.len()).sum();
            let charge = table.memory.for_existing(count as u64 * KEY_BYTES)?;
            table.add(&entries, charge, needed_until);
        }
        Ok(())
    }
}
