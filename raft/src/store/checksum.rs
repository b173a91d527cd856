//! Adds a checksum to each value in `log.redb`: entries, the vote and the other metadata.
//!
//! ```text
//!   +------------+----------------------+
//!   | crc32 (LE) | version, kind, value |    the crc32 also covers the key
//!   +------------+----------------------+
//! ```
//! redb verifies its own checksums of all pages only when the file is opened. These checksums find
//! damage that happens later, before an entry is applied or sent to another member.

use super::codec::{BinaryFormat, CodecError, decode};

/// Returns what is stored under `key` for an encoded value.
pub(super) fn with_checksum(key: u64, encoded: &[u8]) -> Vec<u8> {
    [&checksum(key, encoded)[..], encoded].concat()
}

/// Verifies and decodes what is stored under `key`.
pub(super) fn decode_stored<S: BinaryFormat>(key: u64, stored: &[u8]) -> Result<S, CodecError> {
    match stored.split_first_chunk() {
        Some((sum, encoded)) if *sum == checksum(key, encoded) => decode(encoded),
        _ => Err(CodecError::Corrupt {
            kind: S::KIND,
            reason: format!("the checksum of the value with the key {key} does not match"),
        }),
    }
}

fn checksum(key: u64, encoded: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&key.to_le_bytes());
    hasher.update(encoded);
    hasher.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::codec::encode;
    use crate::store::codec::records::EncodedLogId;
    use crate::store::codec::tests::{assert_golden, log_id};

    #[test]
    fn a_flipped_bit_in_a_stored_value_or_its_key_is_found() {
        let id = EncodedLogId::from(log_id(3, 40));
        let stored = with_checksum(2, &encode(&id).unwrap());
        assert_golden("log-id-with-checksum", &stored);
        assert_eq!(decode_stored(2, &stored), Ok(id));
        assert!(decode_stored::<EncodedLogId>(3, &stored).is_err());
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(
                decode_stored::<EncodedLogId>(2, &damaged).is_err(),
                "bit {bit}"
            );
        }
    }
}
