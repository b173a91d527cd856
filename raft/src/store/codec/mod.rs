//! Encodes and decodes everything that Raft members store or send.
//!
//! ```text
//!   +---------+------+---------------------------+
//!   | version | kind | the value in bincode      |     version: the lowest protocol version
//!   +---------+------+---------------------------+              that can hold this value
//!      1 byte  1 byte
//! ```
//!
//! bincode is positional, so released fields and variants keep their order and their types. The
//! tests compare recorded bytes with what the code writes today, and `make golden` checks that
//! nobody has recorded them again.
//!
//! # Adding a field
//!
//! Mark it with the protocol version of the next release, which is [`ProtocolVersion::LATEST`]
//! (the first such change of a release raises it):
//!
//! ```text
//!   #[serde(default, with = "Since::<2>")]
//!   pub priority: u8,
//! ```
//!
//! While the field has its default, the bytes are those of version 1, and such bytes are read with
//! the default. Any other value needs version 2. Until all nodes support that, a command with it is
//! not proposed, and its client gets `upgrade_in_progress`. A field of a frame, or one that the
//! registry computes, must keep its default until the active version is 2. A new variant goes to
//! the end of its enum, with [`Since::variant`](sluice_types::Since::variant) or
//! [`Since::unit`](sluice_types::Since::unit). `consensus/tests/upgrade.rs` has examples. A field that
//! calls carry too also needs [`Since::is_left_out`](sluice_types::Since::is_left_out).
//!
//! [`records`] has the types that are stored, `net::frame` has those that are only sent.

pub(crate) mod records;
#[cfg(test)]
pub(crate) mod tests;

use bincode::config::{Config, Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::SizeWriter;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_types::{in_lowest_version, in_version};

use crate::ProtocolVersion;

/// The limit on the size of an encoded value, such as a Raft log entry or a request, in bytes.
/// Snapshots may be larger.
pub(crate) const MAX_BYTES: usize = 16 << 20;

/// The maximum number of bytes that decoding may claim. Integers count with their full width, even
/// if they are stored in fewer bytes: this is the most that [`MAX_BYTES`] can become. The limit
/// prevents a corrupt length from claiming all memory.
const MAX_DECODED_BYTES: usize = 8 * MAX_BYTES;

/// As [`MAX_DECODED_BYTES`], for snapshots. Their checksum is verified before they are decoded.
const MAX_DECODED_SNAPSHOT_BYTES: usize = 64 * MAX_DECODED_BYTES;

const CONFIG: Configuration<LittleEndian, Varint, Limit<MAX_DECODED_BYTES>> =
    bincode::config::standard().with_limit::<MAX_DECODED_BYTES>();

const SNAPSHOT_CONFIG: Configuration<LittleEndian, Varint, Limit<MAX_DECODED_SNAPSHOT_BYTES>> =
    bincode::config::standard().with_limit::<MAX_DECODED_SNAPSHOT_BYTES>();

/// The type of an encoded value, such as a Raft log entry, a vote or a snapshot. Append-only: the
/// numbers are part of the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FormatKind {
    Entry = b'e',
    Vote = b'v',
    LogId = b'l',
    /// The member and the cluster that a volume belongs to.
    Identity = b'i',
    Snapshot = b's',
    /// A request to another member.
    Request = b'q',
    /// The response to a request.
    Response = b'r',
}

/// A type that Raft members store or send in its own bincode format.
pub(crate) trait BinaryFormat: Serialize + DeserializeOwned {
    /// The kind that distinguishes its bytes from those of other types.
    const KIND: FormatKind;
}

/// The reason why a value that Raft members store or send cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    /// The bytes end before the version and the kind do.
    #[error("{0:?}: too short for a version and a kind")]
    TooShort(FormatKind),
    /// The bytes have another version.
    #[error("{kind:?}: written in version {version}, this build supports version {latest}")]
    Version {
        kind: FormatKind,
        version: u8,
        latest: ProtocolVersion,
    },
    /// The bytes contain another kind of value.
    #[error("{expected:?}: the bytes are of kind {found}")]
    WrongKind { expected: FormatKind, found: u8 },
    /// The value is larger than any that is ever written.
    #[error("{kind:?}: {bytes} bytes, at most {MAX_BYTES} are allowed")]
    TooLarge { kind: FormatKind, bytes: usize },
    /// The bytes do not have the fields that their version has in this build.
    #[error("{kind:?}: not in the layout of this build: {reason}")]
    Layout { kind: FormatKind, reason: String },
    /// Stored bytes do not match their checksum.
    #[error("{kind:?}: corrupt: {reason}")]
    Corrupt { kind: FormatKind, reason: String },
}

/// Encodes a value that a Raft member stores or sends.
///
/// # Errors
/// [`CodecError::TooLarge`] above [`MAX_BYTES`].
pub(crate) fn encode<S: BinaryFormat>(value: &S) -> Result<Vec<u8>, CodecError> {
    let kind = S::KIND;
    let bytes = encode_unlimited(value)?;
    if bytes.len() > MAX_BYTES {
        let bytes = bytes.len();
        return Err(CodecError::TooLarge { kind, bytes });
    }
    Ok(bytes)
}

/// Decodes a value that a Raft member has stored or sent.
///
/// # Errors
/// If the bytes are not exactly what [`encode`] returns.
pub(crate) fn decode<S: BinaryFormat>(bytes: &[u8]) -> Result<S, CodecError> {
    let kind = S::KIND;
    if bytes.len() > MAX_BYTES {
        let bytes = bytes.len();
        return Err(CodecError::TooLarge { kind, bytes });
    }
    decode_with(bytes, CONFIG, ProtocolVersion::LATEST)
}

/// Encodes a value like [`encode`], but without a size limit, as a snapshot needs.
pub(crate) fn encode_unlimited<S: BinaryFormat>(value: &S) -> Result<Vec<u8>, CodecError> {
    let (_, encoded) = in_lowest_version(|version| {
        let mut bytes = vec![version, S::KIND as u8];
        bincode::serde::encode_into_std_write(value, &mut bytes, SNAPSHOT_CONFIG).map(|_| bytes)
    });
    encoded.map_err(|error| layout_error(S::KIND, &error))
}

/// Decodes a snapshot like [`decode`], but without a size limit. For bytes whose checksum was
/// verified.
pub(crate) fn decode_unlimited<S: BinaryFormat>(bytes: &[u8]) -> Result<S, CodecError> {
    decode_with(bytes, SNAPSHOT_CONFIG, ProtocolVersion::LATEST)
}

/// Decodes bytes of any protocol version up to `latest`.
pub(crate) fn decode_with<S: BinaryFormat>(
    bytes: &[u8],
    config: impl Config,
    latest: ProtocolVersion,
) -> Result<S, CodecError> {
    let kind = S::KIND;
    let &[version, found, ref body @ ..] = bytes else {
        return Err(CodecError::TooShort(kind));
    };
    if !(1..=latest.get()).contains(&u32::from(version)) {
        return Err(CodecError::Version {
            kind,
            version,
            latest,
        });
    }
    if found != kind as u8 {
        return Err(CodecError::WrongKind {
            expected: kind,
            found,
        });
    }
    match in_version(version, || bincode::serde::decode_from_slice(body, config)) {
        Ok((value, length)) if length == body.len() => Ok(value),
        Ok((_, length)) => {
            let reason = format!("{} bytes too many", body.len() - length);
            Err(CodecError::Layout { kind, reason })
        }
        Err(error) => Err(layout_error(kind, &error)),
    }
}

/// Returns how many bytes a value takes within a log entry or a request, or `None` if it cannot be
/// encoded.
pub(crate) fn encoded_length(value: &impl Serialize) -> Option<usize> {
    measure(value).1
}

/// Returns the protocol version that a member must support to read the value.
pub(crate) fn needed_version(value: &impl Serialize) -> ProtocolVersion {
    ProtocolVersion::from_number(measure(value).0.into())
}

fn measure(value: &impl Serialize) -> (u8, Option<usize>) {
    in_lowest_version(|_| {
        let mut bytes = SizeWriter::default();
        bincode::serde::encode_into_writer(value, &mut bytes, CONFIG).ok()?;
        Some(bytes.bytes_written)
    })
}

fn layout_error(kind: FormatKind, error: &dyn std::fmt::Display) -> CodecError {
    let reason = error.to_string();
    CodecError::Layout { kind, reason }
}
