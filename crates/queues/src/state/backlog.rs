//! Stores the messages that wait for their first delivery, at a few bytes each.

use serde::{Deserialize, Serialize};

use super::{Fingerprint, Id, KeyHash, MessageMeta, SourceId, Stored, TenantId};

/// The memory of an empty backlog, including its part of the engine's indexes.
pub(crate) const BACKLOG_BYTES: usize = 350;
/// From this length on, the backlog of a key takes less memory than its messages would in an overflow.
const LONG_BACKLOG: u64 = 20;
/// More than the longest encoded [`Delta`].
const MAX_DELTA_BYTES: usize = 80;

/// The key of a [`Backlog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum BacklogId {
    /// The messages of a tenant in a source that wait only for a worker.
    Tenant { tenant: TenantId, source: SourceId },
    /// The messages that came while their key had an unfinished one.
    Key(KeyHash),
    /// Such messages of many keys, for whose own backlogs their tenant has no room. Later messages of
    /// those keys follow them, whatever their tenant and source.
    Overflow { tenant: TenantId, source: SourceId },
}

/// The texts by which operators know the message with which a backlog has begun.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Labels {
    pub key: Option<Box<str>>,
    pub tenant: Option<TenantLabel>,
}

/// The name of a tenant. Later messages of a key can belong to other tenants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TenantLabel {
    pub id: TenantId,
    pub name: Box<str>,
}

/// The fields of a message that the next one is likely to share, or to be close to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Base {
    source: SourceId,
    tenant: TenantId,
    offset: i64,
    timestamp: i64,
    key: Option<KeyHash>,
    copy: Stored,
}

impl Base {
    fn of(message: &MessageMeta) -> Self {
        Self {
            source: message.id.source,
            tenant: message.tenant,
            offset: message.id.offset,
            timestamp: message.fingerprint.timestamp,
            key: message.key,
            copy: message.copy.unwrap_or_default(),
        }
    }
}

/// The differences in offset and timestamp from the previous message.
#[derive(Serialize, Deserialize)]
struct Step {
    offset: i64,
    timestamp: i64,
    checksum: [u8; 2],
}

/// The differences from the copy of the previous message.
#[derive(Serialize, Deserialize)]
struct CopyStep {
    offset: i64,
    key: i64,
}

/// A message as it differs from the previous one. The first two usually take 5 and 13 bytes.
#[derive(Serialize, Deserialize)]
enum Delta {
    SameKey(Step),
    OtherKey(Step, KeyHash),
    Copied(Step, Option<KeyHash>, CopyStep),
    Whole(MessageMeta),
}

impl Delta {
    fn between(base: &Base, message: &MessageMeta) -> Self {
        if message.id.source != base.source
            || message.tenant != base.tenant
            || message.origin.is_some()
        {
            return Self::Whole(*message);
        }
        let step = Step {
            offset: message.id.offset.wrapping_sub(base.offset),
            timestamp: message.fingerprint.timestamp.wrapping_sub(base.timestamp),
            checksum: message.fingerprint.checksum,
        };
        if let Some(copy) = message.copy {
            let copy_step = CopyStep {
                offset: copy.offset.wrapping_sub(base.copy.offset),
                key: copy.key.wrapping_sub(base.copy.key).cast_signed(),
            };
            return Self::Copied(step, message.key, copy_step);
        }
        match message.key {
            key if key == base.key => Self::SameKey(step),
            Some(key) => Self::OtherKey(step, key),
            None => Self::Whole(*message),
        }
    }

    fn apply(self, base: &Base) -> MessageMeta {
        let after = |step: Step, key| MessageMeta {
            id: Id {
                source: base.source,
                offset: base.offset.wrapping_add(step.offset),
            },
            fingerprint: Fingerprint {
                timestamp: base.timestamp.wrapping_add(step.timestamp),
                checksum: step.checksum,
            },
            key,
            tenant: base.tenant,
            copy: None,
            origin: None,
        };
        match self {
            Self::SameKey(step) => after(step, base.key),
            Self::OtherKey(step, key) => after(step, Some(key)),
            Self::Copied(step, key, copy_step) => MessageMeta {
                copy: Some(Stored {
                    offset: base.copy.offset.wrapping_add(copy_step.offset),
                    key: base.copy.key.wrapping_add_signed(copy_step.key),
                }),
                ..after(step, key)
            },
            Self::Whole(message) => message,
        }
    }

    fn encode<'a>(&self, buffer: &'a mut [u8; MAX_DELTA_BYTES]) -> &'a [u8] {
        postcard::to_slice(self, buffer).expect("the buffer is large enough")
    }
}

/// A position between two messages of a backlog. It stays valid until [`Backlog::remove`] is called, or
/// the message after it is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    base: Base,
    /// The number of bytes that were ever stored before it.
    position: usize,
}

/// A FIFO queue of messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub labels: Labels,
    len: u64,
    /// Whether any message has had a copy, including those that were taken.
    has_copies: bool,
    /// Whether the messages were added in the order of their identifiers.
    is_sorted: bool,
    /// Encoded [`Delta`]s. Those before `front` are taken.
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    /// The position of the first of the `bytes`.
    origin: usize,
    front: Cursor,
    back: Base,
}

/// Two backlogs with the same messages are equal, whenever they have freed the bytes of taken ones.
impl PartialEq for Backlog {
    fn eq(&self, other: &Self) -> bool {
        self.labels == other.labels && self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Backlog {
    /// Returns an empty backlog that expects this message.
    pub(super) fn new(first: &MessageMeta, labels: Labels) -> Self {
        let base = Base::of(first);
        Self {
            labels,
            len: 0,
            has_copies: false,
            is_sorted: true,
            bytes: Vec::new(),
            origin: 0,
            front: Cursor { base, position: 0 },
            back: base,
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn is_short(&self) -> bool {
        self.len < LONG_BACKLOG
    }

    pub(crate) fn is_sorted(&self) -> bool {
        self.is_sorted
    }

    pub(crate) fn may_have_copies(&self) -> bool {
        self.has_copies
    }

    /// Returns the bytes that it takes in memory.
    pub(crate) fn size(&self) -> u64 {
        let tenant = self.labels.tenant.as_ref().map(|it| &it.name);
        let labels = [self.labels.key.as_ref(), tenant];
        let label_bytes: usize = labels.into_iter().flatten().map(|it| it.len()).sum();
        (BACKLOG_BYTES + label_bytes + self.bytes.capacity()) as u64
    }

    /// Returns the cursor before the first message.
    pub(crate) fn front(&self) -> Cursor {
        self.front
    }

    pub(crate) fn first(&self) -> Option<MessageMeta> {
        let mut cursor = self.front;
        self.read(&mut cursor)
    }

    /// Returns identifiers of its messages, among them the lowest of each source. The backlog of a
    /// key can have several sources, such as a replay and the partition itself.
    pub(crate) fn lowest_ids(&self) -> impl Iterator<Item = Id> {
        let has_one_source = self
            .first()
            .is_some_and(|it| it.id.source == self.back.source);
        // Most backlogs are like this, and long ones would take a while to decode.
        let count = if self.is_sorted && has_one_source {
            1
        } else {
            usize::MAX
        };
        self.iter().take(count).map(|message| message.id)
    }

    /// Returns the identifier of the message that was added last.
    pub(crate) fn last_id(&self) -> Id {
        Id {
            source: self.back.source,
            offset: self.back.offset,
        }
    }

    /// Returns the message after a cursor, and moves the cursor past it.
    pub(crate) fn read(&self, cursor: &mut Cursor) -> Option<MessageMeta> {
        let bytes = self.bytes.get(cursor.position - self.origin..)?;
        let (delta, rest) = postcard::take_from_bytes::<Delta>(bytes).ok()?;
        let message = delta.apply(&cursor.base);
        cursor.base = Base::of(&message);
        cursor.position += bytes.len() - rest.len();
        Some(message)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = MessageMeta> {
        let mut cursor = self.front;
        std::iter::from_fn(move || self.read(&mut cursor))
    }

    pub(super) fn push(&mut self, message: &MessageMeta) {
        let mut buffer = [0; MAX_DELTA_BYTES];
        let encoded = Delta::between(&self.back, message).encode(&mut buffer);
        // Doubling would waste up to half of the memory.
        if self.bytes.capacity() - self.bytes.len() < encoded.len() {
            self.bytes
                .reserve_exact(self.bytes.len() / 16 + 4 * encoded.len());
        }
        self.bytes.extend_from_slice(encoded);
        self.is_sorted &= self.last_id() <= message.id;
        self.back = Base::of(message);
        self.len += 1;
        self.has_copies |= message.copy.is_some();
    }

    /// Removes the first `count` messages.
    pub(super) fn take(&mut self, count: u64) {
        let mut cursor = self.front;
        for _ in 0..count {
            self.read(&mut cursor);
        }
        self.front = cursor;
        self.len -= count;
        let taken_bytes = self.front.position - self.origin;
        if taken_bytes > 256 && taken_bytes > self.bytes.len() / 4 {
            self.bytes.drain(..taken_bytes);
            self.bytes.shrink_to_fit();
            self.origin = self.front.position;
        }
    }

    /// Removes a message from anywhere. The time grows with the length of the backlog.
    pub(super) fn remove(&mut self, id: Id) {
        let mut before = self.front;
        let mut after = before;
        loop {
            match self.read(&mut after) {
                Some(message) if message.id == id => break,
                Some(_) => before = after,
                None => return,
            }
        }
        let mut buffer = [0; MAX_DELTA_BYTES];
        let replacement = match self.read(&mut after) {
            Some(next) => Delta::between(&before.base, &next).encode(&mut buffer),
            None => {
                self.back = before.base;
                &[]
            }
        };
        let replaced = before.position - self.origin..after.position - self.origin;
        self.bytes.splice(replaced, replacement.iter().copied());
        self.len -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    fn random_message(number: i64) -> MessageMeta {
        let extreme = Stored {
            offset: i64::MIN,
            key: u64::MAX,
        };
        MessageMeta {
            id: Id {
                source: SourceId(fastrand::u32(..2) * u32::MAX),
                offset: number.wrapping_mul(0x1234_5678_9abc_def1),
            },
            fingerprint: Fingerprint {
                timestamp: fastrand::i64(..),
                checksum: [fastrand::u8(..), 0],
            },
            key: fastrand::bool().then(|| KeyHash::new(fastrand::u64(..3))),
            tenant: TenantId(fastrand::u32(..2) * u32::MAX),
            copy: (fastrand::u8(..5) == 0).then_some(extreme),
            origin: (fastrand::u8(..5) == 0).then_some(Id {
                source: SourceId(u32::MAX),
                offset: i64::MIN,
            }),
        }
    }

    #[test]
    fn behaves_like_a_plain_queue() {
        fastrand::seed(1);
        let mut backlog = Backlog::new(&random_message(0), Labels::default());
        let mut expected = VecDeque::new();
        for number in 0..1_000 {
            match fastrand::u8(..4) {
                0 if expected.pop_front().is_some() => backlog.take(1),
                1 if !expected.is_empty() => {
                    let removed: Option<MessageMeta> =
                        expected.remove(fastrand::usize(..expected.len()));
                    backlog.remove(removed.unwrap().id);
                }
                _ => {
                    let message = random_message(number);
                    backlog.push(&message);
                    expected.push_back(message);
                }
            }
            assert_eq!(VecDeque::from_iter(backlog.iter()), expected);
            assert_eq!(backlog.len(), expected.len() as u64);
        }
    }
}
