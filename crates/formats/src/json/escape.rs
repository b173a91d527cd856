//! Writes text as a JSON string. Whole blocks are copied, because most text has nothing to escape.

/// Number of bytes that are checked together, in the CPU's vector registers.
const BLOCK_SIZE: usize = 32;

/// The most bytes that one byte becomes: `\u00xx`.
const MAX_ESCAPE_LEN: usize = 6;

/// The text that represents one byte in a JSON string. All entries have the same size, so
/// that they are copied without a branch.
#[derive(Clone, Copy)]
struct EscapedByte {
    /// The first `length` bytes count.
    text: [u8; 8],
    length: u8,
}

impl EscapedByte {
    const fn of(byte: u8) -> Self {
        const HEX: &[u8; 16] = b"0123456789abcdef";
        const fn short(letter: u8) -> ([u8; 8], u8) {
            ([b'\\', letter, 0, 0, 0, 0, 0, 0], 2)
        }
        let (text, length) = match byte {
            b'"' | b'\\' => short(byte),
            0x08 => short(b'b'),
            b'\t' => short(b't'),
            b'\n' => short(b'n'),
            0x0c => short(b'f'),
            b'\r' => short(b'r'),
            b' '.. => ([byte, 0, 0, 0, 0, 0, 0, 0], 1),
            _ => {
                let high = HEX[byte as usize >> 4];
                let low = HEX[byte as usize & 0xf];
                ([b'\\', b'u', b'0', b'0', high, low, 0, 0], 6)
            }
        };
        Self { text, length }
    }
}

static ESCAPED_BYTES: [EscapedByte; 256] = {
    let mut all = [EscapedByte::of(0); 256];
    let mut byte = 0;
    while byte < all.len() {
        all[byte] = EscapedByte::of(byte as u8);
        byte += 1;
    }
    all
};

/// Appends `text` as a JSON string with its quotes, exactly as `serde_json` writes it.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    write_escaped(out, text.as_bytes());
}

/// Appends UTF-8 bytes as a JSON string, as [`write_string`] does. If they are not UTF-8, appends
/// nothing and returns false.
pub(super) fn write_string_if_utf8(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let is_text = bytes.is_ascii() || std::str::from_utf8(bytes).is_ok();
    if is_text {
        write_escaped(out, bytes);
    }
    is_text
}

fn write_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 2);
    out.push(b'"');
    // Bytes before this index are written. Those up to the current block need no escape.
    let mut written = 0;
    let (blocks, rest) = bytes.as_chunks::<BLOCK_SIZE>();
    for (index, block) in blocks.iter().enumerate() {
        if !is_plain(block) {
            out.extend_from_slice(&bytes[written..index * BLOCK_SIZE]);
            escape(out, block);
            written = (index + 1) * BLOCK_SIZE;
        }
    }
    out.extend_from_slice(&bytes[written..bytes.len() - rest.len()]);
    escape(out, rest);
    out.push(b'"');
}

/// Whether no byte of the block needs an escape. There is no branch for each byte, so that the
/// compiler can use vector instructions.
fn is_plain(block: &[u8; BLOCK_SIZE]) -> bool {
    // This is 0 for a quote, a backslash and a control character.
    let distance = |byte: u8| {
        let from_control = byte.saturating_sub(b' ' - 1);
        from_control.min(byte ^ b'"').min(byte ^ b'\\')
    };
    let distances = block.iter().map(|&byte| distance(byte));
    distances.fold(u8::MAX, u8::min) != 0
}

/// Appends at most [`BLOCK_SIZE`] bytes, and escapes them one by one.
fn escape(out: &mut Vec<u8>, bytes: &[u8]) {
    // There is capacity for an entry at every value of `length`, so the compiler needs no bounds checks.
    const _: () = assert!(BLOCK_SIZE * MAX_ESCAPE_LEN <= u8::MAX as usize);
    let mut escaped = [0; u8::MAX as usize + size_of::<EscapedByte>()];
    let mut length = 0_u8;
    for &byte in bytes {
        let entry = &ESCAPED_BYTES[usize::from(byte)];
        if let Some(next) = escaped[usize::from(length)..].first_chunk_mut() {
            *next = entry.text;
        }
        length += entry.length;
    }
    out.extend_from_slice(&escaped[..usize::from(length)]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(text: &str) -> String {
        let mut out = b"before".to_vec();
        write_string(&mut out, text);
        String::from_utf8(out.split_off(6)).unwrap()
    }

    #[test]
    fn every_ascii_character_is_written_as_serde_json_writes_it_wherever_it_stands() {
        for character in (0..128u8).map(char::from) {
            for before in [0, 1, BLOCK_SIZE - 1, BLOCK_SIZE, 2 * BLOCK_SIZE + 3] {
                for behind in [0, 1, BLOCK_SIZE] {
                    let text = format!("{}{character}{}", "a".repeat(before), "é".repeat(behind));
                    assert_eq!(written(&text), serde_json::to_string(&text).unwrap());
                }
            }
        }
    }

    #[test]
    fn whole_blocks_of_the_longest_escape_are_written() {
        let text = "\u{1}".repeat(3 * BLOCK_SIZE - 1);
        assert_eq!(written(&text), serde_json::to_string(&text).unwrap());
    }

    #[test]
    fn what_is_not_text_is_not_written() {
        let mut out = Vec::new();
        assert!(!write_string_if_utf8(&mut out, b"a\xff"));
        assert_eq!(out, b"");
        assert!(write_string_if_utf8(&mut out, "é\n".as_bytes()));
        assert_eq!(out, "\"é\\n\"".as_bytes());
    }

    proptest! {
        #[test]
        fn any_text_is_written_as_serde_json_writes_it(
            pieces in prop::collection::vec(("[ -~]{0,70}|\\PC{0,20}", any::<char>()), 0..6),
        ) {
            let text: String =
                pieces.iter().flat_map(|(run, one)| run.chars().chain([*one])).collect();
            prop_assert_eq!(written(&text), serde_json::to_string(&text).unwrap());
        }
    }
}
