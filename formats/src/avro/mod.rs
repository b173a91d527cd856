//! Converts values between JSON, which clients use, and Avro data.
//!
//! ```text
//!   text of a schema ── parse.rs ──▶ schema.rs     types have numbers, names are resolved once
//!                                       │
//!   JSON ── encode.rs, union_branch.rs ─┴─▶ bytes
//!   JSON ◀── decode.rs ── bytes
//! ```
//!
//! `json_value.rs` parses the JSON that is written, without rounding its numbers.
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
mod union_branch;

use std::time::Duration;

use sluice_types::{Format, ProtobufJson};

use crate::schema::{Codec, Reason, SchemaMismatch, SchemaType};
use decode::decode_to_json;
use encode::encode_json;
use schema::Schema;

pub(crate) const AVRO: SchemaType = SchemaType {
    format: Format::Avro,
    name: "avro",
    title: "Avro",
    registry_name: "AVRO",
    may_block: false,
    parse: |text, references, cost| {
        let texts = references.iter().map(|(_, text)| text);
        Ok(Box::new(Schema::parse_within(text, texts, cost)?))
    },
};

const MISMATCH: Reason =
    Reason::Borrowed("does not match its schema, or common JSON parsers would refuse it");

impl Codec for Schema {
    fn decode(&self, out: &mut Vec<u8>, data: &[u8], _: ProtobufJson) -> Result<(), Reason> {
        decode_to_json(out, self, data)
            .then_some(())
            .ok_or(MISMATCH)
    }

    fn decode_standard(
        &self,
        out: &mut Vec<u8>,
        data: &[u8],
        _: ProtobufJson,
    ) -> Result<(), Reason> {
        decode::decode_as(out, self, data, true)
            .then_some(())
            .ok_or(MISMATCH)
    }

    fn encode_standard(
        &self,
        out: &mut Vec<u8>,
        json: &[u8],
        _: Duration,
    ) -> Result<(), SchemaMismatch> {
        encode::encode_standard_json(out, self, json)
    }

    fn encode(&self, out: &mut Vec<u8>, json: &[u8], _: Duration) -> Result<(), SchemaMismatch> {
        encode_json(out, self, json)
    }
}
