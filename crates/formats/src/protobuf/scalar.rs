//! Reads the JSON of fields that are not messages. The JSON mapping of Protobuf takes more than it
//! writes: every number also as a string, an enum also as a number, and two alphabets of base64.

use std::fmt::Display;
use std::num::{ParseFloatError, ParseIntError};
use std::str::FromStr;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine, alphabet};
use serde::de::{Error, Unexpected};
use serde_json::Number;

use super::types::{Enum, NumberKind, Types};
use crate::SchemaMismatch;
use crate::schema::JsonValue;

/// From here on, a double does not hold every integer.
const MAX_EXACT: f64 = (1_u64 << 53) as f64;
const FLOAT_OUT_OF_RANGE: &str = "float value out of range";

pub(super) fn invalid(cause: impl Display) -> SchemaMismatch {
    SchemaMismatch::new(format!("is not valid: {cause}"))
}

pub(super) fn wrong_type(json: &JsonValue<'_>, expected: &str) -> SchemaMismatch {
    let found = match json {
        JsonValue::Null => Unexpected::Unit,
        JsonValue::Bool(value) => Unexpected::Bool(*value),
        JsonValue::Number(number) => match (number.value.as_u64(), number.value.as_i64()) {
            (Some(unsigned), _) => Unexpected::Unsigned(unsigned),
            (None, Some(signed)) => Unexpected::Signed(signed),
            (None, None) => Unexpected::Float(json.as_f64().unwrap_or_default()),
        },
        JsonValue::String(text) => Unexpected::Str(text),
        JsonValue::Array(_) => Unexpected::Seq,
        JsonValue::Object(_) => Unexpected::Map,
    };
    invalid(serde_json::Error::invalid_type(found, &expected))
}

/// Returns the bits that a number has on the wire.
pub(super) fn parse_number(
    types: &Types,
    kind: NumberKind,
    json: &JsonValue<'_>,
) -> Result<u64, SchemaMismatch> {
    let int32 = || parse_integer::<i32>(json, "a 32-bit signed integer").map(i64::from);
    let int64 = || parse_integer::<i64>(json, "a 64-bit signed integer or decimal string");
    let to_zigzag = |number: i64| ((number << 1) ^ (number >> 63)).cast_unsigned();
    Ok(match kind {
        NumberKind::Double => parse_double(json)?.to_bits(),
        NumberKind::Float => parse_float(json)?.to_bits().into(),
        NumberKind::Int32 | NumberKind::Sfixed32 => int32()?.cast_unsigned(),
        NumberKind::Int64 | NumberKind::Sfixed64 => int64()?.cast_unsigned(),
        NumberKind::Sint32 => to_zigzag(int32()?),
        NumberKind::Sint64 => to_zigzag(int64()?),
        NumberKind::Uint32 | NumberKind::Fixed32 => {
            parse_integer::<u32>(json, "a 32-bit unsigned integer or decimal string")?.into()
        }
        NumberKind::Uint64 | NumberKind::Fixed64 => {
            parse_integer(json, "a 64-bit unsigned integer or decimal string")?
        }
        NumberKind::Bool => match json {
            JsonValue::Bool(value) => u64::from(*value),
            _ => return Err(wrong_type(json, "a boolean")),
        },
        NumberKind::Enum(id) => i64::from(parse_enum(types.get_enum(id), json)?).cast_unsigned(),
    })
}

fn parse_integer<T>(json: &JsonValue<'_>, expected: &str) -> Result<T, SchemaMismatch>
where
    T: FromStr<Err = ParseIntError> + TryFrom<i128, Error: Display>,
{
    match json {
        JsonValue::String(text) => text.parse().map_err(invalid),
        JsonValue::Number(number) => match number.value.as_i128() {
            Some(integer) => T::try_from(integer).map_err(invalid),
            None => integer_from_double(json),
        },
        _ => Err(wrong_type(json, expected)),
    }
}

/// Converts a number such as `10.0` or `1e3`.
fn integer_from_double<T: TryFrom<i128>>(json: &JsonValue<'_>) -> Result<T, SchemaMismatch> {
    if json.as_f64().is_some_and(|it| it.abs() >= MAX_EXACT) {
        let message = "is out of range, or would be rounded: send all its digits";
        return Err(SchemaMismatch::new(message));
    }
    let integer = json.as_integer();
    let integer = integer.ok_or_else(|| invalid("expected integer value"))?;
    T::try_from(integer.into()).map_err(|_| invalid(FLOAT_OUT_OF_RANGE))
}

fn parse_double(json: &JsonValue<'_>) -> Result<f64, SchemaMismatch> {
    let expected = || wrong_type(json, "a 64-bit floating point value");
    match json {
        JsonValue::String(text) => parse_floating_text(text),
        _ => json.as_f64().ok_or_else(expected),
    }
}

/// Takes digits, or a name such as `Infinity`. Digits never become infinite.
fn parse_floating_text<T>(text: &str) -> Result<T, SchemaMismatch>
where
    T: FromStr<Err = ParseFloatError> + Into<f64> + Copy,
{
    let number: T = text.parse().map_err(invalid)?;
    if number.into().is_infinite() && text.bytes().any(|byte| byte.is_ascii_digit()) {
        return Err(SchemaMismatch::new("is out of range"));
    }
    Ok(number)
}

fn parse_float(json: &JsonValue<'_>) -> Result<f32, SchemaMismatch> {
    if let Some(text) = json.as_str() {
        return parse_floating_text(text);
    }
    let expected = || wrong_type(json, "a 32-bit floating point value");
    // It is rounded first, because the JSON of the largest float is a little larger than that float.
    let narrow = json.as_f64().ok_or_else(expected)? as f32;
    if narrow.is_infinite() {
        return Err(invalid(FLOAT_OUT_OF_RANGE));
    }
    Ok(narrow)
}

fn parse_enum(values: &Enum, json: &JsonValue<'_>) -> Result<i32, SchemaMismatch> {
    const EXPECTED: &str = "a string or integer";
    match json {
        _ if values.is_null => parse_null(json).map(|()| 0),
        JsonValue::String(name) => {
            let unknown = || invalid(format_args!("unrecognized enum value '{name}'"));
            values.numbers.get(&**name).copied().ok_or_else(unknown)
        }
        JsonValue::Number(number) if values.is_closed && !is_declared(values, &number.value) => {
            let message = format!("is not a value of {}", values.full_name);
            Err(SchemaMismatch::new(message))
        }
        JsonValue::Number(number) if !number.value.is_f64() => parse_integer(json, EXPECTED),
        _ => Err(wrong_type(json, EXPECTED)),
    }
}

fn is_declared(values: &Enum, number: &Number) -> bool {
    let number = number.as_f64();
    number.is_some_and(|number| values.names.contains_key(&(number as i32)))
}

fn parse_null(json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
    match json {
        JsonValue::Null => Ok(()),
        JsonValue::String(name) if name == "NULL_VALUE" => Ok(()),
        JsonValue::String(_) => Err(invalid("expected null")),
        _ => Err(wrong_type(json, "null")),
    }
}

pub(super) fn parse_string<'j>(json: &'j JsonValue<'_>) -> Result<&'j str, SchemaMismatch> {
    json.as_str().ok_or_else(|| wrong_type(json, "a string"))
}

pub(super) fn parse_bytes(json: &JsonValue<'_>) -> Result<Vec<u8>, SchemaMismatch> {
    const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
    const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);
    let text = json.as_str();
    let text = text.ok_or_else(|| wrong_type(json, "a base64-encoded string"))?;
    let decoded = match STANDARD.decode(text) {
        Err(DecodeError::InvalidByte(_, b'-' | b'_')) => URL_SAFE.decode(text),
        decoded => decoded,
    };
    decoded.map_err(|error| invalid(format_args!("invalid base64: {error}")))
}
