//! Holds the position of a stream, and keeps its text up to date.
//!
//! ```text
//!   s | topic id, number of partitions, offset, offset, … | the next topic … | checksum
//! ```
//! Every record carries the cursor's text, so changing one offset must be cheap: a
//! number has 5 bits in each character, and the checksum is a sum.

use std::collections::BTreeSet;

use sluice_types::TopicName;

const VERSION: u8 = b's';
/// The second half says that more digits of the number follow.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const CHECKSUM_DIGITS: usize = 6;

/// What a stream reads. A cursor is valid only for the same selection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub topics: BTreeSet<TopicName>,
    /// The partitions of each topic; `None` for all, including later ones.
    pub partitions: Option<BTreeSet<usize>>,
}

impl Selection {
    pub(crate) fn has(&self, partition: usize) -> bool {
        let partitions = self.partitions.as_ref();
        partitions.is_none_or(|partitions| partitions.contains(&partition))
    }

    fn hash(&self) -> u64 {
        let mut hasher = crc32fast::Hasher::new();
        for topic in &self.topics {
            hasher.update(topic.as_str().as_bytes());
            hasher.update(b",");
        }
        for partition in self.partitions.iter().flatten() {
            hasher.update(&(*partition as u64).to_le_bytes());
        }
        mix(usize::MAX, hasher.finalize().into())
    }
}

/// The position in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// A hash of the topic's id; 0 if it is not known.
    pub(crate) topic_id: u32,
    /// The next offset of each partition; 0 for those that are not selected.
    pub(crate) offsets: Vec<i64>,
}

/// The position of a stream in each of its topics, in the order of their names.
#[derive(Clone, Debug)]
pub struct Cursor {
    seed: u64,
    topics: Vec<Position>,
    text: Vec<u8>,
    /// Where each offset begins in the text.
    starts: Vec<Vec<u32>>,
    sum: u64,
}

impl Cursor {
    /// The longest text with which a stream begins. nginx allows 8 KiB for a header, and offsets
    /// grow.
    pub(crate) const MAX_START_BYTES: usize = 6_000;
    /// The longest text that is accepted.
    pub const MAX_BYTES: usize = 32_768;

    pub(crate) fn new(selection: &Selection, topics: Vec<Position>) -> Self {
        let mut cursor = Self {
            seed: selection.hash(),
            topics,
            text: Vec::new(),
            starts: Vec::new(),
            sum: 0,
        };
        cursor.write_all();
        cursor
    }

    /// Returns `None` if the text is damaged, or was made for another selection.
    pub fn parse(text: &str, selection: &Selection) -> Option<Self> {
        let rest = text.as_bytes().strip_prefix(&[VERSION]);
        let mut rest = rest.filter(|_| text.len() <= Self::MAX_BYTES)?;
        let mut next = || take_number(&mut rest);
        let topics = selection.topics.iter().map(|_| {
            let topic_id = next()?.try_into().ok()?;
            let offsets = (0..next()?).map(|_| next()?.try_into().ok());
            let offsets = offsets.collect::<Option<_>>()?;
            Some(Position { topic_id, offsets })
        });
        let mut cursor = Self::new(selection, topics.collect::<Option<_>>()?);
        (cursor.text() == text.as_bytes()).then_some(cursor)
    }

    /// Returns the text, which is safe in a URL.
    pub fn text(&mut self) -> &[u8] {
        let start = self.text.len() - CHECKSUM_DIGITS;
        for (index, digit) in self.text[start..].iter_mut().enumerate() {
            *digit = DIGITS[(self.sum >> (58 - 6 * index)) as usize & 63];
        }
        &self.text
    }

    pub(crate) fn text_len(&self) -> usize {
        self.text.len()
    }

    pub(crate) fn position(&self, topic: usize) -> &Position {
        &self.topics[topic]
    }

    pub(crate) fn change(&mut self, topic: usize, change: impl FnOnce(&mut Position)) {
        change(&mut self.topics[topic]);
        self.write_all();
    }

    /// Moves a partition forwards. Returns `false` if it is there already.
    pub(crate) fn advance(&mut self, topic: usize, partition: usize, offset: i64) -> bool {
        let position = &mut self.topics[topic].offsets[partition];
        if offset <= *position {
            return false;
        }
        let old = std::mem::replace(position, offset) as u64;
        let new = offset as u64;
        if width(old) != width(new) {
            self.write_all();
            return true;
        }
        let start = self.starts[topic][partition] as usize;
        for (place, digit) in self.text[start..].iter_mut().zip(digits(new)) {
            *place = digit;
        }
        self.sum = (self.sum.wrapping_sub(mix(start, old))).wrapping_add(mix(start, new));
        true
    }

    fn write_all(&mut self) {
        let mut text = vec![VERSION];
        let mut sum = self.seed;
        let mut push = |number: u64| {
            let start = text.len();
            sum = sum.wrapping_add(mix(start, number));
            text.extend(digits(number));
            start as u32
        };
        let starts = self.topics.iter().map(|position| {
            push(position.topic_id.into());
            push(position.offsets.len() as u64);
            let offsets = position.offsets.iter();
            offsets.map(|offset| push(*offset as u64)).collect()
        });
        self.starts = starts.collect();
        text.extend([0; CHECKSUM_DIGITS]);
        self.text = text;
        self.sum = sum;
    }
}

fn width(number: u64) -> u32 {
    number.max(1).ilog2() / 5 + 1
}

fn digits(number: u64) -> impl Iterator<Item = u8> {
    (0..width(number)).rev().map(move |index| {
        let more = if index > 0 { 32 } else { 0 };
        DIGITS[(number >> (5 * index)) as usize & 31 | more]
    })
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number: u64 = 0;
    loop {
        let character = rest.split_off_first()?;
        let digit = DIGITS.iter().position(|digit| digit == character)? as u64;
        number = number.checked_mul(32)? | digit & 31;
        if digit < 32 {
            return Some(number);
        }
    }
}

/// Hashes a number and its place, with the finalizer of SplitMix64.
fn mix(place: usize, number: u64) -> u64 {
    let mut hash = number.wrapping_add((place as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(topics: &[&str], partitions: Option<&[usize]>) -> Selection {
        Selection {
            topics: topics.iter().map(|name| name.parse().unwrap()).collect(),
            partitions: partitions.map(|numbers| numbers.iter().copied().collect()),
        }
    }

    fn example() -> (Selection, Cursor) {
        let position = |topic_id, offsets: &[i64]| Position {
            topic_id,
            offsets: offsets.to_vec(),
        };
        let both = selection(&["a", "b"], None);
        let topics = vec![position(7, &[0, 31, 1 << 40]), position(0, &[i64::MAX])];
        (both.clone(), Cursor::new(&both, topics))
    }

    fn text_of(cursor: &mut Cursor) -> String {
        String::from_utf8(cursor.text().to_vec()).unwrap()
    }

    #[test]
    fn the_text_follows_each_change() {
        let (both, mut cursor) = example();
        for offset in 1..1_100 {
            cursor.advance(0, offset as usize % 2, offset);
            let parsed = Cursor::parse(&text_of(&mut cursor), &both).unwrap();
            assert_eq!(parsed.topics, cursor.topics);
        }
        assert_eq!(cursor.position(0).offsets, [1_098, 1_099, 1 << 40]);
        assert!(!cursor.advance(0, 0, 5));
    }

    /// Clients keep cursors across upgrades.
    #[test]
    fn the_text_does_not_change() {
        assert_eq!(
            text_of(&mut example().1),
            "sHDAfhgggggggAABn___________feVoZrC"
        );
    }

    #[test]
    fn a_damaged_or_foreign_text_is_refused() {
        let (both, mut cursor) = example();
        let text = text_of(&mut cursor);
        for place in 0..text.len() {
            assert!(Cursor::parse(&text[..place], &both).is_none());
            for digit in DIGITS.iter().filter(|new| **new != text.as_bytes()[place]) {
                let damaged = format!("{}{}{}", &text[..place], *digit as char, &text[place + 1..]);
                assert!(Cursor::parse(&damaged, &both).is_none(), "{damaged}");
            }
        }
        for other in [
            selection(&["a"], None),
            selection(&["a", "c"], None),
            selection(&["a", "b"], Some(&[0])),
        ] {
            assert!(Cursor::parse(&text, &other).is_none());
        }
    }
}
