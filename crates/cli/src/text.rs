//! Decodes the text files that commands read.

use std::borrow::Cow;
use std::io;

/// Returns the text without its byte order mark, which many editors on Windows write.
///
/// # Errors
/// If the bytes are not UTF-8.
pub fn decode_text(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    match encoding_rs::UTF_8.decode_with_bom_removal(bytes) {
        (text, false) => Ok(text),
        (_, true) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "it is not UTF-8",
        )),
    }
}
