//! Converts JSON to a Protobuf message. Its fields are written in the order of their numbers, and
//! the entries of a map in the order of their names, so equal values have equal bytes.

use std::borrow::Cow;
use std::collections::BTreeSet;

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde::de::value::StrDeserializer;
use sluice_runtime::work;

use super::MAX_DEPTH;
use super::scalar::{invalid, parse_bytes, parse_number, parse_string, wrong_type};
use super::types::{Field, Form, Kind, Label, Message, MessageId, NumberKind, Types};
use crate::SchemaMismatch;
use crate::schema::{JsonObject, JsonTree, JsonValue, Member};

/// The member of an `Any` that has its type URL.
const TYPE_MEMBER: &str = "@type";

pub(super) fn encode(
    out: &mut Vec<u8>,
    types: &Types,
    root: MessageId,
    json: &[u8],
    max_len: usize,
) -> Result<(), SchemaMismatch> {
    let json = JsonTree::parse(json)?.root;
    let mut encoder = Encoder {
        types,
        reported: work::Output(out.len()),
        out,
        max_len,
        struct_depth: 0,
    };
    encoder.write_message(types.message(root), &json)
}

struct Encoder<'a> {
    types: &'a Types,
    out: &'a mut Vec<u8>,
    reported: work::Output,
    max_len: usize,
    /// The number of `Struct`, `ListValue` and `Value` messages around the current value.
    struct_depth: usize,
}

/// A member of an object, and the field that it names.
struct Given<'a> {
    field: &'a Field,
    name: &'a str,
    json: &'a JsonValue<'a>,
}

impl Encoder<'_> {
    fn write_message(
        &mut self,
        message: &Message,
        json: &JsonValue<'_>,
    ) -> Result<(), SchemaMismatch> {
        match &message.form {
            Form::Object => self.write_members(message, parse_map(json)?.members().iter()),
            Form::Any => self.write_any(message, parse_map(json)?),
            Form::Empty => match json.as_object() {
                Some(object) if object.is_empty() => Ok(()),
                Some(_) => Err(invalid("unexpected value in map")),
                None => Err(wrong_type(json, "an empty map")),
            },
            Form::Wrapper => self.write_field(&message.fields[0], json),
            Form::Struct | Form::ListValue => self.write_dynamic(&message.fields[0], json),
            Form::Value => self.write_dynamic(&message.fields[value_member(json)], json),
            Form::Timestamp(it) => self.write_time(it, json, "a rfc3339 timestamp string"),
            Form::Duration(it) => self.write_time(it, json, "a duration string"),
            Form::FieldMask(it) => self.write_text_form(it, json, "a field mask string"),
        }
    }

    fn write_members<'m>(
        &mut self,
        message: &'m Message,
        members: impl Iterator<Item = &'m Member<'m>>,
    ) -> Result<(), SchemaMismatch> {
        work::spend(message.fields.len())?;
        let mut set_oneofs = BTreeSet::new();
        for Given { field, name, json } in find_fields(message, members)? {
            let written = match json {
                JsonValue::Null if !self.takes_null(field) => continue,
                JsonValue::Null => self.write_value(field, json),
                _ => self.write_field(field, json),
            };
            written.map_err(|mismatch| mismatch.in_field(name))?;
            if let Some(oneof) = field.oneof
                && !set_oneofs.insert(oneof)
            {
                let name = &message.oneofs[oneof];
                return Err(invalid(format!(
                    "multiple fields provided for oneof '{name}'"
                )));
            }
        }
        Ok(())
    }

    /// Returns whether `null` is a value of the field. Otherwise it means that the field is not set.
    fn takes_null(&self, field: &Field) -> bool {
        match field.kind {
            Kind::Message(id) => matches!(self.types.message(id).form, Form::Value),
            Kind::Number(NumberKind::Enum(id)) => self.types.get_enum(id).is_null,
            _ => false,
        }
    }

    fn write_field(&mut self, field: &Field, json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
        match (field.label, field.kind) {
            (Label::Map(entry), _) => self.write_map(field, self.types.message(entry), json),
            (Label::PackedList, Kind::Number(kind)) => self.write_packed(field, kind, json),
            (Label::List | Label::PackedList, _) => {
                for (index, item) in parse_list(json)?.iter().enumerate() {
                    let written = self.write_value(field, item);
                    written.map_err(|mismatch| self.within(mismatch, |it| it.in_item(index)))?;
                }
                Ok(())
            }
            (Label::Implicit | Label::Optional | Label::Required, _) => {
                self.write_value(field, json)
            }
        }
    }

    fn write_packed(
        &mut self,
        field: &Field,
        kind: NumberKind,
        json: &JsonValue<'_>,
    ) -> Result<(), SchemaMismatch> {
        let start = self.out.len();
        for (index, item) in parse_list(json)?.iter().enumerate() {
            self.check_limits()?;
            let bits = parse_number(self.types, kind, item);
            self.write_bits(kind, bits.map_err(|mismatch| mismatch.in_item(index))?);
        }
        if self.out.len() > start {
            self.delimit(field, start)?;
        }
        Ok(())
    }

    fn write_map(
        &mut self,
        field: &Field,
        entry_type: &Message,
        json: &JsonValue<'_>,
    ) -> Result<(), SchemaMismatch> {
        let [key_field, value_field] = &entry_type.fields[..] else {
            return Err(invalid(
                "the entries of its map must have a key and a value",
            ));
        };
        let mut numbers = BTreeSet::new();
        for (name, value) in parse_map(json)?.members() {
            let start = self.out.len();
            let key = match key_field.kind {
                Kind::Number(NumberKind::Bool) => JsonValue::Bool(name.parse().map_err(invalid)?),
                _ => JsonValue::String(Cow::Borrowed(name)),
            };
            // Readers would keep only one of the entries "1" and "01".
            if let Kind::Number(kind) = key_field.kind
                && !numbers.insert(parse_number(self.types, kind, &key)?)
            {
                let mismatch = SchemaMismatch::new("is the same number as another key");
                return Err(mismatch.in_field(name));
            }
            self.write_value(key_field, &key)?;
            let written = self.write_value(value_field, value);
            written.map_err(|mismatch| self.within(mismatch, |it| it.in_field(name)))?;
            self.delimit(field, start)?;
        }
        Ok(())
    }

    /// Writes one value of a field, unless it is an implicit default.
    fn write_value(&mut self, field: &Field, json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
        self.check_limits()?;
        match field.kind {
            Kind::Number(kind) => {
                let bits = parse_number(self.types, kind, json)?;
                if field.label != Label::Implicit || !field.is_default(bits) {
                    encode_key(field.number, kind.wire_type(), self.out);
                    self.write_bits(kind, bits);
                }
            }
            Kind::String => self.write_bytes(field, parse_string(json)?.as_bytes()),
            Kind::Bytes => self.write_bytes(field, &parse_bytes(json)?),
            Kind::Message(id) => {
                let start = self.out.len();
                self.write_message(self.types.message(id), json)?;
                self.delimit(field, start)?;
            }
            Kind::Group(id) => {
                encode_key(field.number, WireType::StartGroup, self.out);
                self.write_message(self.types.message(id), json)?;
                encode_key(field.number, WireType::EndGroup, self.out);
            }
        }
        Ok(())
    }

    /// Writes the field that holds the content of a `Struct`, a `ListValue` or a `Value`. They take
    /// two messages for each level of JSON.
    fn write_dynamic(&mut self, field: &Field, json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
        if self.struct_depth > MAX_DEPTH {
            return Err(invalid(
                "error decoding: failed to decode Protobuf message: recursion limit reached",
            ));
        }
        self.struct_depth += 1;
        let written = self.write_field(field, json);
        self.struct_depth -= 1;
        written
    }

    /// Adds a step to the path of a mismatch. A `Struct` takes all JSON, so only it can be at fault.
    fn within(
        &self,
        mismatch: SchemaMismatch,
        add_step: impl FnOnce(SchemaMismatch) -> SchemaMismatch,
    ) -> SchemaMismatch {
        match self.struct_depth {
            0 => add_step(mismatch),
            _ => mismatch,
        }
    }

    fn write_any(&mut self, any: &Message, json: &JsonObject<'_>) -> Result<(), SchemaMismatch> {
        if json.is_empty() {
            return Ok(());
        }
        let url = parse_string(required_member(json, TYPE_MEMBER)?);
        let url = url.map_err(|mismatch| mismatch.in_field(TYPE_MEMBER))?;
        let name = super::type_name(url).map_err(invalid)?;
        let id = self.types.find_message(name);
        let id = id.ok_or_else(|| invalid(format!("message '{name}' not found")))?;
        let message = self.types.message(id);
        self.write_bytes(&any.fields[0], url.as_bytes());
        let start = self.out.len();
        let mut members = json.members().iter().filter(|it| it.0 != TYPE_MEMBER);
        if matches!(message.form, Form::Object) {
            self.write_members(message, members)?;
        } else {
            let written = self.write_message(message, required_member(json, "value")?);
            written.map_err(|mismatch| mismatch.in_field("value"))?;
            if let Some((name, _)) = members.find(|it| it.0 != "value") {
                return Err(unknown_field(name));
            }
        }
        if self.out.len() > start {
            self.delimit(&any.fields[1], start)?;
        }
        Ok(())
    }

    /// Writes a `Timestamp` or a `Duration`, unless the library would store another time.
    fn write_time(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &JsonValue<'_>,
        expected: &str,
    ) -> Result<(), SchemaMismatch> {
        const NANOSECOND_DIGITS: usize = 9;
        let text = json.as_str().unwrap_or_default();
        let (_, fraction) = text.split_once('.').unwrap_or_default();
        let digits = fraction.bytes().take_while(u8::is_ascii_digit);
        if digits.skip(NANOSECOND_DIGITS).any(|digit| digit != b'0') {
            return Err(SchemaMismatch::new("is more precise than a nanosecond"));
        }
        let seconds = text.split(':').nth(2).unwrap_or_default();
        if seconds.starts_with("60") {
            return Err(SchemaMismatch::new(
                "is a leap second, which Protobuf cannot store",
            ));
        }
        self.write_text_form(descriptor, json, expected)
    }

    /// Has the library parse a message whose JSON is a string.
    fn write_text_form(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &JsonValue<'_>,
        expected: &str,
    ) -> Result<(), SchemaMismatch> {
        /// A path in a `FieldMask` can take 2 bytes as JSON, and then this much for each of them.
        const BYTES_PER_BYTE: usize = 96;
        let text = json.as_str().ok_or_else(|| wrong_type(json, expected))?;
        work::spend(BYTES_PER_BYTE * text.len())?;
        work::temporary(|| work::allocate(BYTES_PER_BYTE * text.len()))?;
        let text = StrDeserializer::<serde_json::Error>::new(text);
        let message = DynamicMessage::deserialize(descriptor.clone(), text).map_err(invalid)?;
        message.encode_raw(self.out);
        Ok(())
    }

    fn write_bits(&mut self, kind: NumberKind, bits: u64) {
        let bytes = bits.to_le_bytes();
        match kind.wire_type() {
            WireType::ThirtyTwoBit => self.out.extend_from_slice(&bytes[..4]),
            WireType::SixtyFourBit => self.out.extend_from_slice(&bytes),
            _ => encode_varint(bits, self.out),
        }
    }

    fn write_bytes(&mut self, field: &Field, bytes: &[u8]) {
        if field.label != Label::Implicit || !bytes.is_empty() {
            self.write_header(field, bytes.len());
            self.out.extend_from_slice(bytes);
        }
    }

    fn write_header(&mut self, field: &Field, length: usize) {
        encode_key(field.number, WireType::LengthDelimited, self.out);
        encode_varint(length as u64, self.out);
    }

    /// Puts the key of a field and a length before the bytes that were written since `start`.
    fn delimit(&mut self, field: &Field, start: usize) -> Result<(), SchemaMismatch> {
        /// How many bytes are moved in one step.
        const BYTES_PER_STEP: usize = 16;
        let length = self.out.len() - start;
        work::spend(length / BYTES_PER_STEP)?;
        self.write_header(field, length);
        let delimited = &mut self.out[start..];
        delimited.rotate_left(length);
        Ok(())
    }

    fn check_limits(&mut self) -> Result<(), SchemaMismatch> {
        if self.out.len() > self.max_len {
            return Err(SchemaMismatch::new("makes the record too large"));
        }
        Ok(self.reported.grow_to(self.out.len())?)
    }
}

/// Returns the members of an object with their fields, in the order of the fields' numbers.
fn find_fields<'m>(
    message: &'m Message,
    members: impl Iterator<Item = &'m Member<'m>>,
) -> Result<Vec<Given<'m>>, SchemaMismatch> {
    let mut given = Vec::with_capacity(members.size_hint().0);
    let mut unknown_name = None;
    for (name, json) in members {
        match message.find_name(name) {
            Some(field) => given.push(Given { field, name, json }),
            None => unknown_name = unknown_name.or(Some(name)),
        }
    }
    given.sort_by_key(|it| it.field.number);
    let is_same_field =
        |left: &Given<'_>, right: &Given<'_>| left.field.number == right.field.number;
    if let Some([_, second]) = given.array_windows().find(|[a, b]| is_same_field(a, b)) {
        return Err(SchemaMismatch::new("is given under both its names").in_field(second.name));
    }
    let is_missing = |field: &Field| {
        let found = given.binary_search_by_key(&field.number, |it| it.field.number);
        found
            .ok()
            .is_none_or(|at| matches!(given[at].json, JsonValue::Null))
    };
    let mut required = message
        .fields
        .iter()
        .filter(|it| it.label == Label::Required);
    if let Some(field) = required.find(|field| is_missing(field)) {
        return Err(SchemaMismatch::new("is required").in_field(&field.json_name));
    }
    match unknown_name {
        Some(name) => Err(unknown_field(name)),
        None => Ok(given),
    }
}

/// Returns the index of the field of a `google.protobuf.Value` that holds this JSON.
fn value_member(json: &JsonValue<'_>) -> usize {
    match json {
        JsonValue::Null => 0,
        JsonValue::Number(_) => 1,
        JsonValue::String(_) => 2,
        JsonValue::Bool(_) => 3,
        JsonValue::Object(_) => 4,
        JsonValue::Array(_) => 5,
    }
}

fn parse_map<'j>(json: &'j JsonValue<'j>) -> Result<&'j JsonObject<'j>, SchemaMismatch> {
    json.as_object().ok_or_else(|| wrong_type(json, "a map"))
}

fn parse_list<'j>(json: &'j JsonValue<'j>) -> Result<&'j [JsonValue<'j>], SchemaMismatch> {
    match json {
        JsonValue::Array(items) => Ok(items),
        _ => Err(wrong_type(json, "a list")),
    }
}

fn required_member<'j>(
    object: &'j JsonObject<'j>,
    name: &str,
) -> Result<&'j JsonValue<'j>, SchemaMismatch> {
    let missing = || invalid(format!("expected '{name}' field"));
    object.get(name).ok_or_else(missing)
}

fn unknown_field(name: &str) -> SchemaMismatch {
    invalid(format!("unrecognized field name '{name}'"))
}
