//! Converts the keys, values and headers that a client sends as JSON to the bytes for Kafka.

mod headers;
mod required;
mod serializer;

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine, alphabet};

pub use headers::{HeadersError, read_headers};
pub use required::RequiredSubject;
pub use serializer::{MissingSchema, SchemaChoice, SerializeError, Serializer};

/// Base64 with the standard alphabet, with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes the base64 of a client. It can have line breaks, as MIME encoders and the command `base64`
/// write them. Spaces stay an error, because they are a sign of text that was not encoded.
///
/// # Errors
/// If the text is not base64 in the standard alphabet.
pub fn decode_base64(text: &str) -> Result<Vec<u8>, DecodeError> {
    if text.as_bytes().contains(&b'\n') {
        return BASE64.decode(text.lines().collect::<String>());
    }
    BASE64.decode(text)
}

/// Returns the content of a JSON string, or `None` if the text is not a string.
fn parse_string(text: &[u8]) -> Option<Cow<'_, str>> {
    let inner = text.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if inner.contains(&b'\\') {
        return serde_json::from_slice::<String>(text).ok().map(Cow::Owned);
    }
    std::str::from_utf8(inner).ok().map(Cow::Borrowed)
}

/// Returns the type of a JSON text, according to its first character.
fn json_type_name(text: &[u8]) -> &'static str {
    match text.first() {
        Some(b'{') => "an object",
        Some(b'[') => "an array",
        Some(b'"') => "a string",
        Some(b't' | b'f') => "a boolean",
        Some(b'n') => "null",
        _ => "a number",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_can_have_line_breaks_but_no_spaces() {
        for text in ["YWJjZA==", "YWJjZA", "YWJj\nZA==\n", "YW\r\nJjZA=\r\n="] {
            assert_eq!(decode_base64(text).unwrap(), b"abcd", "{text:?}");
        }
        for text in ["YWJj ZA==", "YQ==\nYQ=="] {
            assert!(decode_base64(text).is_err(), "{text:?} must be refused");
        }
    }
}
