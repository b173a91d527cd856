//! Converts values between JSON, which clients use, and Avro data.
//!
//! ```text
//!   text of a schema ── parse.rs ──▶ schema.rs     types have numbers, names are resolved once
//!                                       │
//!   JSON ── encode.rs, union_branch.rs ─┴─▶ bytes
//!   JSON ◀── decode.rs ── bytes
//! ```
//!
//! `json_value.rs` reads the numbers that are written, without rounding them. `time.rs` writes dates
//! and times as Karapace does.
//!
//! The crate `apache-avro` is used only in tests, which compare its results with these. It refuses
//! schemas that Java clients and registries accept, reads data that ends too early, follows
//! recursive data without a limit, and does not report which field of a value is wrong.

mod decimal;
mod decode;
mod encode;
mod json_value;
mod parse;
#[cfg(test)]
mod parse_tests;
#[cfg(test)]
mod property_tests;
mod schema;
#[cfg(test)]
mod tests;
mod time;
mod union_branch;

use std::collections::HashSet;

use sluice_types::{Format, ProtobufJson};

use crate::JsonDialect;
use crate::schema::{Codec, Document, Reason, SchemaMismatch, SchemaType};
use decode::decode;
use encode::encode_json;
pub(crate) use parse::without_comments;
use schema::{Schema, TypeKind};

pub(crate) const AVRO: SchemaType = SchemaType {
    format: Format::Avro,
    name: "avro",
    title: "Avro",
    registry_name: "AVRO",
    parse: |documents| {
        let mut texts = Vec::new();
        add_references(documents, 0, &mut HashSet::new(), &mut texts);
        Ok(Box::new(Schema::parse(&documents[0].text, texts)?))
    },
    parse_for_reading: None,
};

/// Adds the texts that a document references, each after those that it references itself. The
/// bytes of a record depend on the version of a type, so it is the one that Confluent's Java
/// serializer takes: the first with its name.
fn add_references<'d>(
    documents: &'d [Document],
    at: usize,
    names: &mut HashSet<&'d str>,
    texts: &mut Vec<&'d String>,
) {
    for &at in &documents[at].references {
        if names.insert(&documents[at].name) {
            add_references(documents, at, names, texts);
            texts.push(&documents[at].text);
        }
    }
}

impl Codec for Schema {
    fn decode(
        &self,
        dialect: JsonDialect,
        out: &mut Vec<u8>,
        data: &[u8],
        _: ProtobufJson,
    ) -> Result<(), Reason> {
        decode(out, self, data, dialect)
    }

    fn encode(
        &self,
        dialect: JsonDialect,
        out: &mut Vec<u8>,
        json: &[u8],
        max_len: usize,
    ) -> Result<(), SchemaMismatch> {
        encode_json(out, self, json, max_len, dialect)
    }

    fn record_name(&self) -> Option<&str> {
        let root = self.get_type(self.root());
        matches!(root.kind, TypeKind::Record(_)).then_some(&root.name)
    }
}
