//! Defines the entries of the log of keys. They are stored data: another layout needs another
//! [`VERSION`], and this one must still be read.
//!
//! ```text
//!   version: 1 byte | lane: 16 bytes | the Entry, in postcard
//! ```
//! Every version must begin like this, so that a node can skip the entries of other lanes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_types::{Offset, Partition, Timestamp};
use uuid::Uuid;

use super::hashes::{Fingerprint, KeyHash, LaneId};
use crate::{Error, RecordMetadata};

const VERSION: u8 = 1;
/// How many keys and positions together fill an entry. A repeated request reads its whole entry.
const ITEMS_PER_ENTRY: usize = 1000;
/// So many bytes of a note count as one of these items.
const NOTE_BYTES_PER_ITEM: usize = 32;

/// The random id of one attempt at a transaction.
pub(super) type AttemptId = Uuid;

/// Some keys of an attempt, or none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) attempt: AttemptId,
    /// An attempt that the writer of the entry knows to be committed.
    pub(super) committed: Option<AttemptId>,
    pub(super) keys: Vec<LoggedKey>,
}

/// A key, with what is needed to respond to a repeated request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct LoggedKey {
    pub(super) key: KeyHash,
    pub(super) fingerprint: Fingerprint,
    positions: Vec<(Partition, Offset, Option<Timestamp>)>,
    pub(super) note: String,
}

impl LoggedKey {
    pub(super) fn new(
        key: KeyHash,
        fingerprint: Fingerprint,
        written: &[RecordMetadata],
        note: String,
    ) -> Self {
        let position = |it: &RecordMetadata| (it.partition, it.offset, it.timestamp);
        Self {
            key,
            fingerprint,
            positions: written.iter().map(position).collect(),
            note,
        }
    }

    pub(super) fn positions(&self) -> Vec<RecordMetadata> {
        let position = |&(partition, offset, timestamp)| RecordMetadata {
            partition,
            offset,
            timestamp,
        };
        self.positions.iter().map(position).collect()
    }
}

impl Entry {
    /// Returns an entry that only says which attempt is committed.
    pub(super) fn confirming(committed: Option<AttemptId>) -> Self {
        Self {
            attempt: Uuid::nil(),
            committed,
            keys: Vec::new(),
        }
    }

    /// Divides the keys of an attempt into entries.
    pub(super) fn divide(
        attempt: AttemptId,
        committed: Option<AttemptId>,
        keys: impl IntoIterator<Item = LoggedKey>,
    ) -> Vec<Self> {
        let mut entries = Vec::<Self>::new();
        let mut items = 0;
        for key in keys {
            let added = 1 + key.positions.len() + key.note.len() / NOTE_BYTES_PER_ITEM;
            items += added;
            match entries.last_mut().filter(|_| items <= ITEMS_PER_ENTRY) {
                Some(entry) => entry.keys.push(key),
                None => {
                    items = added;
                    entries.push(Self {
                        attempt,
                        committed,
                        keys: vec![key],
                    });
                }
            }
        }
        entries
    }

    pub(super) fn encode(&self, lane: LaneId) -> Bytes {
        let mut encoded = [&[VERSION], &lane.0[..]].concat();
        postcard::to_extend(self, &mut encoded).expect("these types can be encoded");
        encoded.into()
    }

    /// Returns `None` for an entry of another lane.
    ///
    /// # Errors
    /// If the entry cannot be read. To skip it would forget its keys.
    pub(super) fn decode(bytes: &[u8], lane: LaneId) -> Result<Option<Self>, Error> {
        let Some((&version, rest)) = bytes.split_first() else {
            return Ok(None);
        };
        let Some(rest) = rest.strip_prefix(&lane.0) else {
            return Ok(None);
        };
        let entry = (version == VERSION).then(|| postcard::from_bytes_exact(rest).ok());
        entry.flatten().map(Some).ok_or_else(|| {
            Error::TransactionsUnavailable(format!(
                "the log of idempotency keys has an entry of version {version} that this node, \
                 which knows version {VERSION}, cannot read"
            ))
        })
    }
}
