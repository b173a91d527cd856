//! Converts between Protobuf messages and the canonical JSON of proto3.
//!
//! ```text
//!   compile.rs   text or descriptors ──▶ descriptors, with the imports of builtin.rs
//!   names.rs     fields whose names the library refuses
//!   types.rs     descriptors ──▶ tables
//!   mod.rs       which message type a record has
//!
//!   JSON ── encode.rs, scalar.rs ──▶ bytes
//!   JSON ◀── decode.rs ── wire.rs ── bytes
//! ```
//!
//! `prost-reflect` compiles schemas, but converts only a few well-known types. Its dynamic messages
//! take several times as long and have no limits. It also misses mistakes such as a required field
//! that is left out, and refuses valid values such as an empty `Any`.

mod builtin;
mod compile;
mod decode;
mod encode;
mod names;
#[cfg(test)]
mod property_tests;
mod scalar;
#[cfg(test)]
mod tests;
mod types;
mod wire;

use std::collections::HashMap;
use std::sync::Arc;

use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{FileDescriptor, MessageDescriptor};
use sluice_types::{Format, ProtobufJson};

use crate::JsonDialect;
use crate::schema::{Codec, Reason, Schema, SchemaMismatch, SchemaType};
use types::{MessageId, Types};

pub(crate) const PROTOBUF: SchemaType = SchemaType {
    format: Format::Protobuf,
    name: "protobuf",
    title: "Protobuf",
    registry_name: "PROTOBUF",
    parse: |documents| Ok(Box::new(ProtobufSchema::new(&compile::compile(documents)?))),
    parse_for_reading: None,
};

/// How deep messages may be nested, as in Google's parsers.
const MAX_DEPTH: usize = 100;

/// The most indexes that select a message type. `protoc` allows 31 levels of nested types.
const MAX_INDEXES: u64 = 32;

/// The message types of a file, without those of its imports.
#[derive(Debug, Default)]
struct ProtobufSchema {
    types: Vec<MessageType>,
    by_name: HashMap<String, usize>,
    by_indexes: HashMap<Vec<u64>, usize>,
}

#[derive(Debug)]
struct MessageType {
    /// All types of the schema and of its imports.
    all: Arc<Types>,
    id: MessageId,
    full_name: String,
    /// Confluent's message indexes: their number, and the path to the type, as zigzag varints.
    selector: Vec<u8>,
}

impl ProtobufSchema {
    fn new(file: &FileDescriptor) -> Self {
        let all = Arc::new(Types::new(file.parent_pool()));
        let mut schema = Self::default();
        schema.add(&all, &mut file.messages(), &[], &[]);
        schema
    }

    /// Python and Go count the hidden entry types of maps in a path, JavaScript does not. Its path
    /// is used where the other one leads to no type of the schema.
    fn add(
        &mut self,
        all: &Arc<Types>,
        types: &mut dyn Iterator<Item = MessageDescriptor>,
        parent: &[u64],
        parent_without_maps: &[u64],
    ) {
        let types = (0..).zip(types).filter(|(_, it)| !it.is_map_entry());
        for (index_without_maps, (index, descriptor)) in (0..).zip(types) {
            let Some(id) = all.find_message(descriptor.full_name()) else {
                continue;
            };
            let path = [parent, &[index]].concat();
            let without_maps = [parent_without_maps, &[index_without_maps]].concat();
            let at = self.types.len();
            self.by_name.insert(descriptor.full_name().to_owned(), at);
            self.by_indexes.insert(path.clone(), at);
            self.by_indexes.entry(without_maps.clone()).or_insert(at);
            self.types.push(MessageType {
                all: Arc::clone(all),
                id,
                full_name: descriptor.full_name().to_owned(),
                selector: write_indexes(&path),
            });
            self.add(all, &mut descriptor.child_messages(), &path, &without_maps);
        }
    }

    /// Apicurio's serializer writes no indexes, but a length and a message whose field 1 is the
    /// name of the type, without its package.
    fn read_apicurio_name(&self, bytes: &mut &[u8]) -> Option<usize> {
        let [length, 0x0a, name_length @ 1..0x7e, ref rest @ ..] = **bytes else {
            return None;
        };
        let (name, data) = rest.split_at_checked(name_length.into())?;
        let is_named = |it: &MessageType| it.short_name().as_bytes() == name;
        let at = (length == name_length + 2).then(|| self.types.iter().position(is_named))??;
        *bytes = data;
        Some(at)
    }
}

impl Schema for ProtobufSchema {
    fn read_type(&self, bytes: &mut &[u8]) -> Result<&dyn Codec, Reason> {
        let at = self.read_apicurio_name(bytes);
        let at = at.or_else(|| self.by_indexes.get(&read_indexes(bytes)?).copied());
        Ok(&self.types[at.ok_or("names no message type of its schema")?])
    }

    fn find_type(&self, name: Option<&str>) -> Result<&dyn Codec, String> {
        let Some(name) = name else {
            return Ok(self.types.first().ok_or("it has no message type")?);
        };
        let at = self.by_name.get(name).ok_or_else(|| {
            let names = self.types.iter().map(|it| it.full_name.as_str());
            let names = names.take(20).collect::<Vec<_>>().join(", ");
            format!("it has no message type {name}, but {names}")
        })?;
        Ok(&self.types[*at])
    }
}

impl MessageType {
    fn short_name(&self) -> &str {
        self.full_name.rsplit('.').next().unwrap_or_default()
    }
}

impl Codec for MessageType {
    fn decode(
        &self,
        dialect: JsonDialect,
        out: &mut Vec<u8>,
        data: &[u8],
        options: ProtobufJson,
    ) -> Result<(), Reason> {
        decode::decode(out, &self.all, self.id, data, options, dialect)
    }

    fn encode(
        &self,
        _: JsonDialect,
        out: &mut Vec<u8>,
        json: &[u8],
        max_len: usize,
    ) -> Result<(), SchemaMismatch> {
        encode::encode(out, &self.all, self.id, json, max_len)
    }

    fn name(&self) -> Option<&str> {
        Some(&self.full_name)
    }

    fn selector(&self) -> &[u8] {
        &self.selector
    }
}

/// Returns the full name in the type URL of an `Any`.
fn type_name(url: &str) -> Result<&str, String> {
    let unsupported = || format!("unsupported type url '{url}': missing at least one '/'");
    let (_, name) = url.rsplit_once('/').ok_or_else(unsupported)?;
    Ok(name)
}

/// A single zero stands for the first type of the file.
fn write_indexes(path: &[u64]) -> Vec<u8> {
    let path = if path == [0] { &[] } else { path };
    let mut bytes = Vec::new();
    for number in [path.len() as u64].iter().chain(path) {
        encode_varint(number << 1, &mut bytes);
    }
    bytes
}

fn read_indexes(bytes: &mut &[u8]) -> Option<Vec<u64>> {
    let mut next = || {
        let zigzag = decode_varint(bytes).ok()?;
        (zigzag & 1 == 0).then_some(zigzag >> 1)
    };
    match next()? {
        0 => Some(vec![0]),
        count @ 1..=MAX_INDEXES => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}
