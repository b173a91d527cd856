//! Defines the interface of formats that have schemas in the schema registry.
//!
//! Such a format is a folder that implements [`Codec`], a line in [`SCHEMA_TYPES`], and a variant
//! of [`Format`]. All of them share the schema id in a prefix or header (`wire.rs`), the caches,
//! the fallback to base64, the worker processes, and the guard against panics (`guard.rs`).

mod exact_number;
mod guard;
mod json_value;
mod mismatch;
mod wire;

use std::borrow::Cow;
use std::fmt::Debug;

use serde::{Deserialize, Serialize};
use sluice_runtime::work::{self, Stop};
use sluice_types::{Format, ProtobufJson};

use crate::JsonDialect;
pub(crate) use exact_number::without_exponent;
pub(crate) use guard::{decode_guarded, encode_guarded, parse_guarded, parse_on_thread};
pub(crate) use json_value::{JsonObject, JsonTree, JsonValue, Member};
pub use mismatch::SchemaMismatch;
pub(crate) use mismatch::shorten;
pub(crate) use wire::{Framed, Part, wire_prefix};
pub use wire::{InvalidSchemaRef, SchemaId, SchemaRef};

const SCHEMA_TYPES: &[SchemaType] = &[
    crate::avro::AVRO,
    crate::json_schema::JSON_SCHEMA,
    crate::protobuf::PROTOBUF,
];

/// The limit on how deep arrays and objects may be nested in values that are encoded with a schema.
/// Values that are read may have only half this depth, because of the JSON parsers of clients.
pub(crate) const MAX_DEPTH: usize = 120;

/// The longest name of a record that can be part of a subject.
pub(crate) const MAX_NAME_BYTES: usize = 512;

/// Why bytes are returned as base64. It completes the sentence "The value …".
pub(crate) type Reason = Cow<'static, str>;

/// The error that ends a decoder whose allowance is used up. No client sees it.
pub(crate) const STOPPED: Reason = Reason::Borrowed("was not decoded");

/// A converter between JSON and the data of one type. The data is what follows the schema id.
///
/// Clients choose the input and the schema, so what runs in the node must limit its recursion and
/// its output, and report its steps and its memory to [`work`]. It may panic. After an error, the
/// caller drops what was appended.
pub(crate) trait Codec: Debug + Send + Sync {
    /// Appends the data as JSON that the parsers of clients accept.
    fn decode(
        &self,
        dialect: JsonDialect,
        out: &mut Vec<u8>,
        data: &[u8],
        options: ProtobufJson,
    ) -> Result<(), Reason>;

    /// Appends a JSON text as data. It may fail as soon as `out` has more than `max_len` bytes.
    fn encode(
        &self,
        dialect: JsonDialect,
        out: &mut Vec<u8>,
        json: &[u8],
        max_len: usize,
    ) -> Result<(), SchemaMismatch>;

    /// Says more exactly why a JSON text was not encoded, if that can cost far more than encoding.
    fn explain(&self, _json: &[u8]) -> Option<SchemaMismatch> {
        None
    }

    /// Returns the name of the type, if its schema can have several.
    fn name(&self) -> Option<&str> {
        None
    }

    /// Returns the name that Confluent's `RecordNameStrategy` takes as the subject.
    fn record_name(&self) -> Option<&str> {
        self.name()
    }

    /// Returns the bytes after the schema id that select this type.
    fn selector(&self) -> &[u8] {
        &[]
    }
}

/// The types of a parsed schema. A [`Codec`] is a schema with one type.
pub(crate) trait Schema: Debug + Send + Sync {
    /// Returns the type that the bytes after the schema id select, and removes these bytes.
    fn read_type(&self, bytes: &mut &[u8]) -> Result<&dyn Codec, Reason>;

    /// Returns the type with this name, or the default one.
    fn find_type(&self, name: Option<&str>) -> Result<&dyn Codec, String>;
}

impl<C: Codec> Schema for C {
    fn read_type(&self, _: &mut &[u8]) -> Result<&dyn Codec, Reason> {
        Ok(self)
    }

    fn find_type(&self, name: Option<&str>) -> Result<&dyn Codec, String> {
        match name {
            None => Ok(self),
            Some(_) => Err("it has no message types".to_owned()),
        }
    }
}

/// The text of a schema, or of one that it references, directly or not.
#[derive(Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Document {
    /// The name by which it is referenced. Several documents can have the same one.
    pub(crate) name: String,
    /// The version of its subject.
    pub(crate) version: u32,
    pub(crate) text: String,
    /// The positions of the documents that it references itself.
    pub(crate) references: Vec<usize>,
}

impl Document {
    pub(crate) fn without_text(&self) -> Self {
        Self {
            name: self.name.clone(),
            version: self.version,
            text: String::new(),
            references: self.references.clone(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let references = size_of_val(&*self.references);
        size_of::<Self>() + self.name.capacity() + self.text.capacity() + references
    }
}

/// A function that parses a schema, or says why it cannot be used. The schema is the first
/// document, and its references follow, the nearest first.
type ParseSchema = fn(&[Document]) -> Result<Box<dyn Schema>, String>;

#[derive(Debug)]
pub(crate) struct SchemaType {
    pub(crate) format: Format,
    /// The name of the format in requests and responses.
    pub(crate) name: &'static str,
    /// The name in error messages.
    pub(crate) title: &'static str,
    /// The `schemaType` in the API of the schema registry.
    pub(crate) registry_name: &'static str,
    /// The parser, which runs in a worker first.
    pub(crate) parse: ParseSchema,
    /// The replacement for `parse` in the node, if reading needs no compiled schema. No worker
    /// tries it first.
    pub(crate) parse_for_reading: Option<ParseSchema>,
}

impl SchemaType {
    /// Returns whether the node has the compiled schema. Otherwise only a worker can encode values.
    pub(crate) fn is_compiled_in_node(&self) -> bool {
        self.parse_for_reading.is_none()
    }

    pub(crate) fn of(format: Format) -> Option<&'static Self> {
        SCHEMA_TYPES.iter().find(|known| known.format == format)
    }

    pub(crate) fn named(registry_name: &str) -> Option<&'static Self> {
        let mut types = SCHEMA_TYPES.iter();
        types.find(|known| known.registry_name == registry_name)
    }
}

/// Returns the record name of the default type, unless it is too long for a subject.
///
/// # Errors
/// The schema has no default type.
pub(crate) fn record_name(schema: &dyn Schema) -> Result<Option<&str>, String> {
    let name = schema.find_type(None)?.record_name();
    Ok(name.filter(|name| name.len() <= MAX_NAME_BYTES))
}

/// Returns whether keys or values of this format need the schema registry.
pub fn needs_schema(format: Format) -> bool {
    format == Format::Auto || SchemaType::of(format).is_some()
}

/// Returns how long the JSON of this data may be. Field names are only in the JSON.
pub(crate) fn max_json_len(data: &[u8]) -> usize {
    const MAX_GROWTH: usize = 128;
    const EXTRA_BYTES: usize = 64 * 1024;
    /// A control character takes so many bytes in a string.
    const MAX_ESCAPE_LEN: usize = 6;
    const MAX_ADDED_BYTES: usize = 16 << 20;
    let grown = data.len().saturating_mul(MAX_GROWTH) + EXTRA_BYTES;
    grown.min(data.len() * MAX_ESCAPE_LEN + MAX_ADDED_BYTES)
}

/// Reports the steps and the memory that a JSON text needs as a tree, before it is parsed.
fn reserve_tree(json: &[u8]) -> Result<(), Stop> {
    work::spend(json.len())?;
    let size = tree_bytes(json);
    work::allocate(size)?;
    work::spend(size / 2)
}

/// Returns at most how many bytes a JSON text needs as a [`serde_json::Value`]. That can be more
/// than a hundred times its length.
pub fn tree_bytes(json: &[u8]) -> usize {
    /// A node of a `BTreeMap`, which an empty object does not have.
    const OBJECT_BYTES: usize = 672;
    const VALUE_BYTES: usize = 64;
    const STRING_BYTES: usize = 32;
    let mut bytes = json.iter();
    let mut is_in_string = false;
    let mut size = json.len();
    while let Some(byte) = bytes.next() {
        size += match byte {
            b'\\' => bytes.next().map_or(0, |_| 0),
            b'"' => {
                is_in_string = !is_in_string;
                STRING_BYTES / 2
            }
            _ if is_in_string => 0,
            b'{' if bytes.as_slice().first() != Some(&b'}') => OBJECT_BYTES,
            // A vector begins with capacity for four items.
            b'[' if bytes.as_slice().first() != Some(&b']') => 4 * VALUE_BYTES,
            b',' | b':' => VALUE_BYTES,
            _ => 0,
        };
    }
    size
}
