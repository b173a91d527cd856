//! Converts JSON to a Protobuf message.

use std::collections::BTreeSet;

use prost_reflect::prost::Message;
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Syntax,
};
use serde_json::Value;
use serde_path_to_error::{Deserializer, Segment, Track};
use sluice_runtime::work;

use super::decode::ANY;
use crate::SchemaMismatch;

/// Above this, a double does not hold every integer.
const MAX_EXACT: f64 = (1_u64 << 53) as f64;

pub(super) fn encode(
    out: &mut Vec<u8>,
    descriptor: &MessageDescriptor,
    json: &[u8],
) -> Result<(), SchemaMismatch> {
    let mut json = SchemaMismatch::parse_json(json)?;
    check_message(descriptor, &mut json)?;
    let mut track = Track::new();
    match DynamicMessage::deserialize(descriptor.clone(), Deserializer::new(json, &mut track)) {
        Ok(message) => {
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

/// Refuses what the library would write although it is wrong. It reports all other mistakes itself.
fn check_message(descriptor: &MessageDescriptor, json: &mut Value) -> Result<(), SchemaMismatch> {
    if descriptor.full_name() == ANY {
        let name = json["@type"]
            .as_str()
            .and_then(|url| url.rsplit('/').next());
        let inner = name.and_then(|name| descriptor.parent_pool().get_message_by_name(name));
        return match (inner, json.get_mut("value")) {
            (Some(inner), Some(value)) if inner.package_name() == "google.protobuf" => {
                check_message(&inner, value)
            }
            (Some(inner), _) if inner.package_name() != "google.protobuf" => {
                check_message(&inner, json)
            }
            _ => Ok(()),
        };
    }
    if descriptor.package_name() == "google.protobuf" {
        // These types have JSON forms of their own. That of a wrapper is its field `value`.
        let wrapped = descriptor.get_field_by_name("value");
        return wrapped.map_or(Ok(()), |field| check_value(&field.kind(), json));
    }
    let Value::Object(members) = json else {
        return Ok(());
    };
    // For the required fields, and for the library, which goes through a whole oneof for a member.
    work::spend(32 * descriptor.fields().len())?;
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
            check_field(&field, value).map_err(|inner| inner.in_field(name))?;
        }
    }
    Ok(())
}

fn check_field(field: &FieldDescriptor, json: &mut Value) -> Result<(), SchemaMismatch> {
    match (field.kind(), json) {
        (Kind::Message(entry), Value::Object(entries)) if field.is_map() => {
            let kind = entry.map_entry_value_field().kind();
            entries.iter_mut().try_for_each(|(key, value)| {
                check_value(&kind, value).map_err(|inner| inner.in_field(key))
            })
        }
        (kind, Value::Array(items)) if field.is_list() => {
            items.iter_mut().enumerate().try_for_each(|(index, item)| {
                check_value(&kind, item).map_err(|inner| inner.in_item(index))
            })
        }
        (kind, json) => check_value(&kind, json),
    }
}

fn check_value(kind: &Kind, json: &mut Value) -> Result<(), SchemaMismatch> {
    let number = json.as_f64();
    match kind {
        Kind::Message(descriptor) => return check_message(descriptor, json),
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

fn is_beyond_float(text: &str) -> bool {
    text.parse()
        .is_ok_and(|number: f64| number.is_finite() && (number as f32).is_infinite())
}
