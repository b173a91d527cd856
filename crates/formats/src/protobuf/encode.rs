//! Converts JSON to a Protobuf message.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::mem::take;

use prost_reflect::prost::Message;
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Syntax,
    Value as FieldValue,
};
use serde_json::{Map, Value};
use serde_path_to_error::{Deserializer, Segment, Track};
use sluice_runtime::work;

use super::decode::ANY;
use super::names;
use crate::SchemaMismatch;

/// Above this, a double does not hold every integer.
const MAX_EXACT: f64 = (1_u64 << 53) as f64;
/// The library cannot write an empty `Any`. So that gets a type URL with this start, and is cleared
/// afterwards.
const PLACEHOLDER: &str = "\0/";
/// What it needs in the JSON and in the message, besides the URL.
const PLACEHOLDER_BYTES: usize = 1500;

pub(super) fn encode(
    out: &mut Vec<u8>,
    descriptor: &MessageDescriptor,
    has_renamed_fields: bool,
    json: &[u8],
) -> Result<(), SchemaMismatch> {
    let mut json = SchemaMismatch::parse_json(json)?;
    let mut checker = Checker {
        root: descriptor,
        has_renamed_fields,
        has_placeholder: false,
    };
    checker.check_message(descriptor, &mut json)?;
    let mut track = Track::new();
    match DynamicMessage::deserialize(descriptor.clone(), Deserializer::new(json, &mut track)) {
        Ok(mut message) => {
            if checker.has_placeholder {
                clear_placeholders(&mut message)?;
            }
            message.encode_raw(out);
            Ok(())
        }
        Err(error) => {
            let mismatch = SchemaMismatch::new(format!("is not valid: {error}"));
            let path = track.path();
            Err(path.iter().rfold(mismatch, |inner, step| match step {
                Segment::Seq { index } => inner.in_item(*index),
                Segment::Map { key } => inner.in_field(key),
                Segment::Enum { .. } | Segment::Unknown => inner,
            }))
        }
    }
}

fn clear_placeholders(message: &mut DynamicMessage) -> Result<(), SchemaMismatch> {
    let descriptor = message.descriptor();
    work::spend(256)?;
    if descriptor.full_name() != ANY {
        return (message.fields_mut()).try_for_each(|(_, value)| clear_placeholders_in(value));
    }
    let url = message.get_field_by_number(1).map(Cow::into_owned);
    let url = url
        .as_ref()
        .and_then(FieldValue::as_str)
        .unwrap_or_default();
    let name = url.rsplit('/').next().unwrap_or_default();
    let inner = descriptor.parent_pool().get_message_by_name(name);
    match (inner, message.get_field_by_number_mut(2)) {
        (Some(inner), Some(FieldValue::Bytes(packed))) if !packed.is_empty() => {
            work::spend(32 * packed.len())?;
            let inner = DynamicMessage::decode(inner, take(packed));
            let mut inner = inner.map_err(|_| SchemaMismatch::new("is nested too deeply"))?;
            clear_placeholders(&mut inner)?;
            *packed = inner.encode_to_vec().into();
        }
        _ if url.starts_with(PLACEHOLDER) => message.clear(),
        _ => {}
    }
    Ok(())
}

fn clear_placeholders_in(value: &mut FieldValue) -> Result<(), SchemaMismatch> {
    match value {
        FieldValue::Message(inner) => clear_placeholders(inner),
        FieldValue::List(items) => items.iter_mut().try_for_each(clear_placeholders_in),
        FieldValue::Map(entries) => entries.values_mut().try_for_each(clear_placeholders_in),
        _ => Ok(()),
    }
}

/// A check that refuses what the library would write although it is wrong, and changes what it
/// would refuse although it is right. It reports all other mistakes itself.
struct Checker<'d> {
    root: &'d MessageDescriptor,
    has_renamed_fields: bool,
    has_placeholder: bool,
}

impl Checker<'_> {
    fn check_message(
        &mut self,
        descriptor: &MessageDescriptor,
        json: &mut Value,
    ) -> Result<(), SchemaMismatch> {
        if descriptor.full_name() == ANY {
            if json.as_object().is_some_and(Map::is_empty) {
                let url = format!("{PLACEHOLDER}{}", self.root.full_name());
                work::allocate(PLACEHOLDER_BYTES + 3 * url.len())?;
                json["@type"] = url.into();
                self.has_placeholder = true;
                return Ok(());
            }
            let name = json["@type"]
                .as_str()
                .and_then(|url| url.rsplit('/').next());
            let inner = name.and_then(|name| descriptor.parent_pool().get_message_by_name(name));
            return match (inner, json.get_mut("value")) {
                (Some(inner), Some(value)) if inner.package_name() == "google.protobuf" => {
                    self.check_message(&inner, value)
                }
                (Some(inner), _) if inner.package_name() != "google.protobuf" => {
                    self.check_message(&inner, json)
                }
                _ => Ok(()),
            };
        }
        if descriptor.package_name() == "google.protobuf" {
            // These types have JSON forms of their own. That of a wrapper is its field `value`.
            let wrapped = descriptor.get_field_by_name("value");
            return wrapped.map_or(Ok(()), |field| self.check_value(&field.kind(), json));
        }
        let Value::Object(members) = json else {
            return Ok(());
        };
        // For the required fields, and for the library, which goes through a whole oneof for a member.
        work::spend(32 * descriptor.fields().len())?;
        if self.has_renamed_fields {
            use_json_names(descriptor, members)?;
        }
        if descriptor.parent_file().syntax() == Syntax::Proto2 {
            let has = |name: &str| members.get(name).is_some_and(|value| !value.is_null());
            for field in descriptor.fields() {
                let is_required = field.cardinality() == Cardinality::Required;
                if is_required && !has(field.name()) && !has(field.json_name()) {
                    return Err(SchemaMismatch::new("is required").in_field(field.json_name()));
                }
            }
        }
        let mut numbers = BTreeSet::new();
        for (name, value) in members {
            let field = descriptor.get_field_by_json_name(name);
            if let Some(field) = field.or_else(|| descriptor.get_field_by_name(name)) {
                if !numbers.insert(field.number()) {
                    return Err(SchemaMismatch::new("is given under both its names").in_field(name));
                }
                self.check_field(&field, value)
                    .map_err(|inner| inner.in_field(name))?;
            }
        }
        Ok(())
    }

    fn check_field(
        &mut self,
        field: &FieldDescriptor,
        json: &mut Value,
    ) -> Result<(), SchemaMismatch> {
        match (field.kind(), json) {
            (Kind::Message(entry), Value::Object(entries)) if field.is_map() => {
                let kind = entry.map_entry_value_field().kind();
                entries.iter_mut().try_for_each(|(key, value)| {
                    self.check_value(&kind, value)
                        .map_err(|inner| inner.in_field(key))
                })
            }
            (kind, Value::Array(items)) if field.is_list() => {
                items.iter_mut().enumerate().try_for_each(|(index, item)| {
                    self.check_value(&kind, item)
                        .map_err(|inner| inner.in_item(index))
                })
            }
            (kind, json) => self.check_value(&kind, json),
        }
    }

    fn check_value(&mut self, kind: &Kind, json: &mut Value) -> Result<(), SchemaMismatch> {
        let number = json.as_f64();
        match kind {
            Kind::Message(descriptor) => return self.check_message(descriptor, json),
            // The enums of proto2 are closed.
            Kind::Enum(values)
                if values.parent_file().syntax() == Syntax::Proto2
                    && number.is_some_and(|number| values.get_value(number as i32).is_none()) =>
            {
                let message = format!("is not a value of {}", values.full_name());
                return Err(SchemaMismatch::new(message));
            }
            Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64
                if json.is_f64() && number.is_some_and(|number| number.abs() >= MAX_EXACT) =>
            {
                let message = "is out of range, or would be rounded: send all its digits";
                return Err(SchemaMismatch::new(message));
            }
            // The library would write an infinity.
            Kind::Float if json.as_str().is_some_and(is_beyond_float) => {
                return Err(SchemaMismatch::new("is out of range"));
            }
            // The JSON of the largest float is a little larger than that float.
            Kind::Float => {
                if let Some(float) = number.map(|it| it as f32).filter(|it| it.is_finite()) {
                    *json = f64::from(float).into();
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Gives the members for renamed fields their JSON names.
fn use_json_names(
    descriptor: &MessageDescriptor,
    members: &mut Map<String, Value>,
) -> Result<(), SchemaMismatch> {
    for field in descriptor.fields() {
        let name = names::original(field.name());
        if name != field.name()
            && descriptor.get_field_by_json_name(name).is_none()
            && let Some(value) = members.remove(name)
            && members
                .insert(field.json_name().to_owned(), value)
                .is_some()
        {
            return Err(SchemaMismatch::new("is given under both its names").in_field(name));
        }
    }
    Ok(())
}

fn is_beyond_float(text: &str) -> bool {
    text.parse()
        .is_ok_and(|number: f64| number.is_finite() && (number as f32).is_infinite())
}
