//! Converts between Protobuf messages and the canonical JSON of proto3, with `prost-reflect`.
//!
//! ```text
//!   compile.rs   text or descriptors ──▶ types, with the imports of builtin.rs
//!   names.rs     fields whose names the library refuses
//!   mod.rs       which message type a record has
//!   decode.rs    bytes ──▶ JSON, within limits
//!   canonical.rs the JSON that the library gets wrong
//!   encode.rs    JSON ──▶ bytes, with the checks that the library lacks
//! ```

mod builtin;
mod canonical;
mod compile;
mod decode;
mod encode;
mod names;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{FieldDescriptor, FileDescriptor, MessageDescriptor};
use sluice_types::{Format, ProtobufJson};

use crate::JsonDialect;
use crate::schema::{Codec, Reason, Schema, SchemaMismatch, SchemaType};

pub(crate) const PROTOBUF: SchemaType = SchemaType {
    format: Format::Protobuf,
    name: "protobuf",
    title: "Protobuf",
    registry_name: "PROTOBUF",
    parse: |documents| Ok(Box::new(ProtobufSchema::new(&compile::compile(documents)?))),
    parse_for_reading: None,
    // A number in a `Struct` takes 2 bytes as JSON and 800 as a message.
    max_inline_bytes: 4 << 10,
};

/// The most indexes that select a message type. `protoc` allows 31 levels of nested types.
const MAX_INDEXES: u64 = 32;

/// The message types of a file, without those of its imports.
#[derive(Debug, Default)]
struct ProtobufSchema {
    types: Vec<MessageType>,
    by_name: HashMap<String, usize>,
    by_indexes: HashMap<Vec<u64>, usize>,
    has_renamed_fields: bool,
}

#[derive(Debug)]
struct MessageType {
    descriptor: MessageDescriptor,
    /// Confluent's message indexes: their number, and the path to the type, as zigzag varints.
    selector: Vec<u8>,
    /// Whether `names.rs` has renamed a field of any type in the schema.
    has_renamed_fields: bool,
}

impl ProtobufSchema {
    fn new(file: &FileDescriptor) -> Self {
        let is_renamed = |it: FieldDescriptor| names::original(it.name()) != it.name();
        let mut messages = file.parent_pool().all_messages();
        let mut schema = Self {
            has_renamed_fields: messages.any(|it| it.fields().any(is_renamed)),
            ..Self::default()
        };
        schema.add(&mut file.messages(), &[], &[]);
        schema
    }

    /// Python and Go count the hidden entry types of maps in a path, JavaScript does not. Its path
    /// is used where the other one leads to no type of the schema.
    fn add(
        &mut self,
        types: &mut dyn Iterator<Item = MessageDescriptor>,
        parent: &[u64],
        parent_without_maps: &[u64],
    ) {
        let types = (0..).zip(types).filter(|(_, it)| !it.is_map_entry());
        for (index_without_maps, (index, descriptor)) in (0..).zip(types) {
            let path = [parent, &[index]].concat();
            let without_maps = [parent_without_maps, &[index_without_maps]].concat();
            let at = self.types.len();
            self.by_name.insert(descriptor.full_name().to_owned(), at);
            self.by_indexes.insert(path.clone(), at);
            self.by_indexes.entry(without_maps.clone()).or_insert(at);
            self.types.push(MessageType {
                descriptor: descriptor.clone(),
                selector: write_indexes(&path),
                has_renamed_fields: self.has_renamed_fields,
            });
            self.add(&mut descriptor.child_messages(), &path, &without_maps);
        }
    }

    /// Apicurio's serializer writes no indexes, but a length and a message whose field 1 is the
    /// name of the type, without its package.
    fn read_apicurio_name(&self, bytes: &mut &[u8]) -> Option<usize> {
        let [length, 0x0a, name_length @ 1..0x7e, ref rest @ ..] = **bytes else {
            return None;
        };
        let (name, data) = rest.split_at_checked(name_length.into())?;
        let is_named = |it: &MessageType| it.descriptor.name().as_bytes() == name;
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
            let names = self.types.iter().map(|it| it.descriptor.full_name());
            let names = names.take(20).collect::<Vec<_>>().join(", ");
            format!("it has no message type {name}, but {names}")
        })?;
        Ok(&self.types[*at])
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
        decode::decode(out, &self.descriptor, data, options, dialect)
    }

    fn encode(
        &self,
        _: JsonDialect,
        out: &mut Vec<u8>,
        json: &[u8],
        _: usize,
    ) -> Result<(), SchemaMismatch> {
        encode::encode(out, &self.descriptor, self.has_renamed_fields, json)
    }

    fn name(&self) -> Option<&str> {
        Some(self.descriptor.full_name())
    }

    fn selector(&self) -> &[u8] {
        &self.selector
    }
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
