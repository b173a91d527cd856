//! A cursor has the client's position in each partition after a response. A client that sends it
//! back continues exactly there.
//!
//! ```text
//! cursor = version | crc32 of the consumer id | creation stamp | flags | seek_seq | generation
//!          | positions | [ starts | previous_ends ] | crc32 of all before
//! list   = { count | topic number | { partition | offset }* }* | 0
//! ```
//! `positions` and the two fields of the [`ResponseStart`] are lists. A flag says whether the cursor
//! has these two. The numbers after the flags are LEB128. A topic keeps its number as long as
//! the session reads it. The text is base64url. The checksums detect damage, not forgery: a
//! forged cursor allows nothing that a seek does not allow.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sluice_types::{ConsumerId, CreationStamp, Offset, Partition, SeekSeq};

/// The limit on the length of a valid cursor, in characters.
pub(crate) const MAX_LEN: usize = 16 * 1024;
const VERSION: u8 = b'c';
const MANUAL_FLAG: u8 = 1;
const RESPONSE_START_FLAG: u8 = 2;
const UNCONFIRMED_FLAG: u8 = 4;
const CRC_LEN: usize = 4;

/// A cursor's position in one partition. `topic` is the topic's number in the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorPosition {
    pub topic: u32,
    pub partition: Partition,
    pub offset: Offset,
}

/// A client's position in each partition after a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The value that distinguishes the session from others that had the same id before or after
    /// it.
    pub creation_stamp: CreationStamp,
    /// Whether the session was manually assigned when it sent the response.
    pub is_manual: bool,
    /// Whether a stream sent the cursor instead of the client. It then only says where to continue,
    /// and does not prove that the client has received anything.
    pub is_unconfirmed: bool,
    /// The number of the last seek before the response.
    pub seek_seq: SeekSeq,
    /// The assignment's generation at the time of the response.
    pub generation: i32,
    /// The next offset to read in each partition. The most important positions come first, because
    /// not all may fit into the cursor's text.
    pub positions: Vec<CursorPosition>,
    pub response: ResponseStart,
}

/// Where the response of a cursor began. With it, a transaction finds out whether the group
/// has committed exactly the records before the response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseStart {
    /// `false` if the lists did not fit into the cursor.
    pub is_known: bool,
    /// The position before the response, in each partition in which the response has records.
    pub starts: Vec<CursorPosition>,
    /// Where the earlier responses ended, in each partition in which they may not be committed.
    pub previous_ends: Vec<CursorPosition>,
}

impl ResponseStart {
    /// Returns `None` if that would be more than a quarter of a cursor: some hundred partitions.
    fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        put_list(&mut bytes, &self.starts, usize::MAX);
        put_list(&mut bytes, &self.previous_ends, usize::MAX);
        (self.is_known && bytes.len() <= MAX_LEN / 4).then_some(bytes)
    }
}

/// Returns a cursor for a client that has no response of the session yet. It has no positions, so
/// each partition continues at the last known position of the client.
pub fn initial_cursor(id: &ConsumerId, creation_stamp: CreationStamp) -> String {
    Cursor::initial(creation_stamp).encode(id)
}

/// Leaves the principal out, so that a client can subscribe again with its last cursor after access
/// rules have come into force. The creation stamp distinguishes sessions with the same name.
fn hash_of_name(id: &ConsumerId) -> [u8; 4] {
    crc32fast::hash(id.name().as_bytes()).to_be_bytes()
}

impl Cursor {
    /// The number of positions that certainly fit into the text.
    pub const MAX_PARTITIONS: usize = 1_000;

    /// Returns a cursor without positions, see [`initial_cursor`].
    pub fn initial(creation_stamp: CreationStamp) -> Self {
        Self {
            creation_stamp,
            is_manual: false,
            is_unconfirmed: false,
            seek_seq: SeekSeq::NONE,
            generation: 0,
            positions: Vec::new(),
            response: ResponseStart::default(),
        }
    }

    /// Returns a cursor with the positions at which the records of this one's response begin.
    #[must_use]
    pub fn before_response(self) -> Self {
        Self {
            positions: self.response.starts,
            response: ResponseStart::default(),
            ..self
        }
    }

    /// Encodes the cursor as text. Positions that would make it longer than `MAX_LEN` are left
    /// out. About 1,000 positions fit, however large their offsets are.
    pub fn encode(&self, id: &ConsumerId) -> String {
        let mut bytes = Vec::with_capacity(64 + self.positions.len() * 8);
        bytes.push(VERSION);
        bytes.extend_from_slice(&hash_of_name(id));
        bytes.extend_from_slice(&self.creation_stamp.get().to_be_bytes());
        let response = self.response.encode();
        bytes.push(
            (u8::from(self.is_manual) * MANUAL_FLAG)
                | (u8::from(self.is_unconfirmed) * UNCONFIRMED_FLAG)
                | (u8::from(response.is_some()) * RESPONSE_START_FLAG),
        );
        put_varint(&mut bytes, self.seek_seq.get());
        put_varint(&mut bytes, u64::from(self.generation.max(0).unsigned_abs()));
        let response = response.unwrap_or_default();
        let limit = MAX_LEN / 4 * 3 - CRC_LEN - response.len();
        put_list(&mut bytes, &self.positions, limit);
        bytes.extend_from_slice(&response);
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a cursor of the session with this id.
    ///
    /// # Errors
    /// The error text says what is wrong. It continues a sentence that begins with "the cursor".
    pub fn decode(text: &str, id: &ConsumerId) -> Result<Self, &'static str> {
        const DAMAGED: &str = "is damaged: send it exactly as it was received";
        if text.len() > MAX_LEN {
            return Err("is longer than 16 KiB, the maximum");
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| DAMAGED)?;
        let (content, crc) = bytes.split_last_chunk::<CRC_LEN>().ok_or(DAMAGED)?;
        if crc32fast::hash(content).to_be_bytes() != *crc {
            return Err(DAMAGED);
        }
        let mut rest = content;
        if take_bytes::<1>(&mut rest).ok_or(DAMAGED)? != [VERSION] {
            return Err("has a version that this node does not support");
        }
        let id_hash = take_bytes::<4>(&mut rest).ok_or(DAMAGED)?;
        if id_hash != hash_of_name(id) {
            return Err("belongs to another session");
        }
        Self::decode_content(&mut rest).ok_or(DAMAGED)
    }

    fn decode_content(rest: &mut &[u8]) -> Option<Self> {
        let creation_stamp = CreationStamp::from_number(u64::from_be_bytes(take_bytes::<8>(rest)?));
        let [flags] = take_bytes::<1>(rest)?;
        let seek_seq = SeekSeq::from_number(get_varint(rest)?);
        let generation = i32::try_from(get_varint(rest)?).ok()?;
        let positions = get_list(rest)?;
        let mut response = ResponseStart::default();
        if flags & RESPONSE_START_FLAG != 0 {
            response = ResponseStart {
                is_known: true,
                starts: get_list(rest)?,
                previous_ends: get_list(rest)?,
            };
        }
        rest.is_empty().then_some(Self {
            creation_stamp,
            is_manual: flags & MANUAL_FLAG != 0,
            is_unconfirmed: flags & UNCONFIRMED_FLAG != 0,
            seek_seq,
            generation,
            positions,
            response,
        })
    }
}

/// Leaves out the positions with which `bytes` would be longer than `limit`.
fn put_list(bytes: &mut Vec<u8>, positions: &[CursorPosition], limit: usize) {
    for of_topic in positions.chunk_by(|a, b| a.topic == b.topic) {
        put_topic(bytes, of_topic, limit - 1);
    }
    bytes.push(0);
}

fn get_list(rest: &mut &[u8]) -> Option<Vec<CursorPosition>> {
    let mut positions = Vec::new();
    while let count @ 1.. = get_varint(rest)? {
        let topic = u32::try_from(get_varint(rest)?).ok()?;
        for _ in 0..count {
            positions.push(CursorPosition {
                topic,
                partition: Partition::new(i32::try_from(get_varint(rest)?).ok()?).ok()?,
                offset: Offset::new(i64::try_from(get_varint(rest)?).ok()?).ok()?,
            });
        }
    }
    Some(positions)
}

fn put_topic(bytes: &mut Vec<u8>, positions: &[CursorPosition], limit: usize) {
    let mut encoded = Vec::new();
    let mut count = 0;
    // The topic number and the count take at most ten bytes.
    let max_len = limit.saturating_sub(bytes.len() + 10);
    for position in positions {
        let before = encoded.len();
        put_varint(
            &mut encoded,
            u64::from(position.partition.get().unsigned_abs()),
        );
        put_varint(&mut encoded, position.offset.get().unsigned_abs());
        if encoded.len() > max_len {
            encoded.truncate(before);
            break;
        }
        count += 1;
    }
    if let Some(first) = positions.first()
        && count > 0
    {
        put_varint(bytes, count);
        put_varint(bytes, first.topic.into());
        bytes.extend_from_slice(&encoded);
    }
}

fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn get_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let [byte] = take_bytes::<1>(rest)?;
        let bits = u64::from(byte & 0x7f);
        if shift == 63 && bits > 1 {
            return None;
        }
        number |= bits << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn take_bytes<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, left) = rest.split_first_chunk::<N>()?;
    *rest = left;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id() -> ConsumerId {
        "c-1".parse().unwrap()
    }

    fn cursor(positions: Vec<CursorPosition>) -> Cursor {
        Cursor {
            creation_stamp: CreationStamp::from_number(42),
            is_manual: false,
            is_unconfirmed: false,
            seek_seq: SeekSeq::from_number(3),
            generation: 7,
            positions,
            response: ResponseStart::default(),
        }
    }

    fn position(topic: u32, partition: i32, offset: i64) -> CursorPosition {
        CursorPosition {
            topic,
            partition: Partition::new(partition).unwrap(),
            offset: Offset::new(offset).unwrap(),
        }
    }

    #[test]
    fn a_cursor_stays_valid_when_the_id_gets_a_principal() {
        let text = cursor(vec![position(0, 0, 5)]).encode(&id());
        let qualified = id().with_principal(&"billing".parse().unwrap());
        assert!(Cursor::decode(&text, &qualified).is_ok());
    }

    #[test]
    fn another_sessions_cursor_is_refused() {
        let text = cursor(vec![position(0, 0, 5)]).encode(&id());
        let other: ConsumerId = "c-2".parse().unwrap();
        assert_eq!(
            Cursor::decode(&text, &other),
            Err("belongs to another session")
        );
    }

    /// Clients keep cursors across upgrades.
    #[test]
    fn the_format_does_not_change() {
        let mut written = cursor(vec![position(0, 1, 5)]);
        written.response = ResponseStart {
            is_known: true,
            starts: vec![position(0, 1, 4)],
            previous_ends: Vec::new(),
        };
        assert_eq!(
            written.encode(&id()),
            "Y8Qk9r4AAAAAAAAAKgIDBwEAAQUAAQABBAAA0iMxrQ"
        );
    }

    #[test]
    fn a_cursor_of_another_version_is_refused() {
        assert_eq!(
            Cursor::decode("AcQk9r4AAAAAAAAAKgADBwABAQXC92WR", &id()),
            Err("has a version that this node does not support")
        );
    }

    #[test]
    fn a_thousand_partitions_fit_at_any_offset() {
        let positions: Vec<_> = (0..1000).map(|p| position(0, p, (1 << 55) + 1)).collect();
        let text = cursor(positions.clone()).encode(&id());
        assert!(text.len() <= MAX_LEN);
        assert_eq!(Cursor::decode(&text, &id()).unwrap().positions, positions);
    }

    #[test]
    fn what_does_not_fit_is_left_out() {
        let positions: Vec<_> = (0..20_000).map(|p| position(0, p, i64::MAX - 1)).collect();
        let text = cursor(positions.clone()).encode(&id());
        assert!(text.len() <= MAX_LEN);
        let kept = Cursor::decode(&text, &id()).unwrap().positions;
        assert!(kept.len() >= 1000);
        assert_eq!(kept, positions[..kept.len()]);
    }

    proptest! {
        #[test]
        fn a_cursor_is_read_back(
            mut entries in prop::collection::vec((prop_oneof![0u32..3, any::<u32>()], 0i32..50, 0i64..i64::MAX), 0..60),
            generation in 0..i32::MAX,
            is_manual: bool,
            is_unconfirmed: bool,
        ) {
            entries.sort_by_key(|(topic, ..)| *topic);
            let positions: Vec<_> = entries.into_iter().map(|(t, p, o)| position(t, p, o)).collect();
            let (starts, previous_ends) = positions.split_at(positions.len() / 3);
            let starts = starts.to_vec();
            let previous_ends = previous_ends.to_vec();
            let response = ResponseStart { is_known: true, starts, previous_ends };
            let written = Cursor { generation, is_manual, is_unconfirmed, response, ..cursor(positions) };
            prop_assert_eq!(Cursor::decode(&written.encode(&id()), &id()), Ok(written));
        }

        #[test]
        fn any_text_is_read_or_refused(text in ".{0,200}") {
            let _ = Cursor::decode(&text, &id());
        }

        #[test]
        fn any_content_under_a_right_checksum_is_read_or_refused(
            mut bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut framed = vec![VERSION];
            framed.extend_from_slice(&crc32fast::hash(b"c-1").to_be_bytes());
            framed.append(&mut bytes);
            let crc = crc32fast::hash(&framed);
            framed.extend_from_slice(&crc.to_be_bytes());
            let _ = Cursor::decode(&URL_SAFE_NO_PAD.encode(framed), &id());
        }

        #[test]
        fn a_damaged_character_is_noticed(index in 0usize..40) {
            let text = cursor(vec![position(0, 1, 99), position(1, 2, 1 << 40)]).encode(&id());
            let mut damaged: Vec<u8> = text.into_bytes();
            let index = index % damaged.len();
            damaged[index] = if damaged[index] == b'A' { b'B' } else { b'A' };
            let damaged = String::from_utf8(damaged).unwrap();
            prop_assert!(Cursor::decode(&damaged, &id()).is_err());
        }
    }
}
