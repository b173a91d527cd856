//! An ack id names an answer of the one-call API: a client sends it back to acknowledge the answer.
//!
//! ```text
//! version 1 | creation stamp | epoch | answer number | crc32 of the consumer id and all before
//! ```
//! The text is base64url. An ack id is valid only in the epoch of its answer. The next owner of the
//! session ignores it, and starts at the first record that was not acknowledged.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sluice_types::{Claim, ConsumerId, CreationStamp, Epoch};

const VERSION: u8 = 1;

/// Identifies an answer that a session sent in one of its epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckId {
    creation_stamp: CreationStamp,
    epoch: Epoch,
    answer_number: u64,
}

impl AckId {
    /// Creates the ack id of an answer that the session sends in the epoch of `claim`.
    pub(super) fn new(creation_stamp: CreationStamp, claim: &Claim, answer_number: u64) -> Self {
        Self {
            creation_stamp,
            epoch: claim.epoch,
            answer_number,
        }
    }

    /// Returns the answer's number if this session sent it in the current epoch.
    pub(super) fn answer_number_in(
        self,
        creation_stamp: CreationStamp,
        claim: &Claim,
    ) -> Option<u64> {
        (self.creation_stamp == creation_stamp && self.epoch == claim.epoch)
            .then_some(self.answer_number)
    }

    /// Encodes the id as the text that clients get and send back.
    pub(super) fn encode(self, id: &ConsumerId) -> String {
        let mut bytes = vec![VERSION];
        for number in [
            self.creation_stamp.get(),
            self.epoch.get(),
            self.answer_number,
        ] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        let crc = checksum(id, &bytes);
        bytes.extend_from_slice(&crc);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes an ack id of this session. Returns `None` if the text is damaged or belongs to
    /// another session.
    pub fn decode(text: &str, id: &ConsumerId) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (content, crc) = bytes.split_last_chunk::<4>()?;
        let (numbers, rest) = content.strip_prefix(&[VERSION])?.as_chunks::<8>();
        let [creation_stamp, epoch, answer] = numbers else {
            return None;
        };
        let is_whole = rest.is_empty() && checksum(id, content) == *crc;
        let id = Self {
            creation_stamp: CreationStamp::from_number(u64::from_be_bytes(*creation_stamp)),
            epoch: Epoch::from_number(u64::from_be_bytes(*epoch))?,
            answer_number: u64::from_be_bytes(*answer),
        };
        is_whole.then_some(id)
    }
}

fn checksum(id: &ConsumerId, content: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(id.as_str().as_bytes());
    hasher.update(content);
    hasher.finalize().to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ack_id_is_valid_only_whole_and_for_its_own_session() {
        let (mine, other) = ("c-1".parse().unwrap(), "c-2".parse().unwrap());
        let id = AckId {
            creation_stamp: CreationStamp::from_number(u64::MAX),
            epoch: Epoch::FIRST.next(),
            answer_number: 7,
        };
        let text = id.encode(&mine);
        assert_eq!(AckId::decode(&text, &mine), Some(id));
        assert_eq!(AckId::decode(&text, &other), None);
        assert_eq!(AckId::decode(&text[1..], &mine), None);
        assert_eq!(AckId::decode("", &mine), None);
        assert_eq!(AckId::decode("none", &mine), None);
        for index in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[index] = if damaged[index] == b'A' { b'B' } else { b'A' };
            let damaged = String::from_utf8(damaged).unwrap();
            assert_eq!(AckId::decode(&damaged, &mine), None, "{damaged}");
        }
    }
}
