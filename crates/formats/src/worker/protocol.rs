//! Defines the messages between a node and its workers, which run the same program.
//!
//! A message is a JSON header and a list of byte strings. On the socket, it is its length, and then
//! each of these parts with its length. Lengths are 64 bits, big-endian.

use std::io;

use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::JsonDialect;
use crate::schema::Document;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Has the texts of the documents as its parts. The response is a `Result<Compiled, String>`.
    Compile {
        key: u64,
        registry_name: String,
        documents: Vec<Document>,
    },
    /// Has JSON texts as its parts. The response is a `Vec<Result<(), SchemaMismatch>>` for the
    /// first of them, at least one, and has their data as its parts.
    Encode {
        key: u64,
        encoding: Encoding,
        explains: bool,
    },
}

/// What a worker has found out about a schema.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Compiled {
    /// The memory of the compiled schema.
    pub(crate) bytes: usize,
    /// The most memory that the worker has needed so far, for any work.
    pub(super) peak_bytes: u64,
    /// The record name of the default type, or why there is no such type.
    pub(crate) record_name: Result<Option<String>, String>,
}

/// The arguments of [`Codec::encode_as`](crate::schema::Codec::encode_as), and its type.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Encoding {
    pub(crate) message_type: Option<String>,
    pub(crate) dialect: JsonDialect,
    pub(crate) max_len: usize,
}

pub(super) fn write(header: &impl Serialize, parts: &[impl AsRef<[u8]>]) -> io::Result<Vec<u8>> {
    let header = serde_json::to_vec(header)?;
    let all = || std::iter::once(&*header).chain(parts.iter().map(AsRef::as_ref));
    let length: usize = all().map(|part| size_of::<u64>() + part.len()).sum();
    let mut message = Vec::with_capacity(size_of::<u64>() + length);
    message.extend((length as u64).to_be_bytes());
    for part in all() {
        message.extend((part.len() as u64).to_be_bytes());
        message.extend_from_slice(part);
    }
    Ok(message)
}

/// Reads what follows the length of a message.
pub(super) fn read<H: DeserializeOwned>(message: Vec<u8>) -> io::Result<(H, Vec<Bytes>)> {
    let mut rest = Bytes::from(message);
    let mut parts = std::iter::from_fn(|| {
        let length = usize::try_from(rest.try_get_u64().ok()?).ok()?;
        (length <= rest.len()).then(|| rest.split_to(length))
    });
    let header = serde_json::from_slice(&parts.next().unwrap_or_default())?;
    Ok((header, parts.collect()))
}
