//! Parses JSON without rounding its numbers, which `serde_json::Value` stores as doubles.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::SchemaMismatch;

/// The largest exponent of a number that is read exactly. Those of doubles are smaller.
const MAX_EXPONENT: usize = 400;

#[derive(Debug)]
pub(super) enum JsonValue<'t> {
    Null,
    Bool(bool),
    /// The number as it was written, with all its digits.
    Number(Cow<'t, str>),
    String(Cow<'t, str>),
    Array(Vec<JsonValue<'t>>),
    Object(JsonObject<'t>),
}

pub(super) type JsonObject<'t> = BTreeMap<Cow<'t, str>, JsonValue<'t>>;

impl<'t> JsonValue<'t> {
    /// Parses a JSON text, and keeps the exact digits of its numbers.
    ///
    /// # Errors
    /// A number is too large, the value is nested too deeply, or the text is not JSON.
    pub(super) fn parse(json: &'t [u8]) -> Result<Self, SchemaMismatch> {
        let text = std::str::from_utf8(json)
            .map_err(|error| SchemaMismatch::new(format!("cannot be read: {error}")))?;
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let mut numbers = NumberTexts { rest: text };
        ValueParser(&mut numbers)
            .deserialize(&mut deserializer)
            .and_then(|value| deserializer.end().map(|()| value))
            .map_err(|error| SchemaMismatch::invalid_json(text, &error))
    }

    /// Returns the text of a JSON string, or `None` for another type.
    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the members of a JSON object, or `None` for another type.
    pub(super) fn as_object(&self) -> Option<&JsonObject<'t>> {
        match self {
            Self::Object(members) => Some(members),
            _ => None,
        }
    }

    /// Returns the double that is nearest to a JSON number.
    pub(super) fn as_f64(&self) -> Option<f64> {
        match self {
            Self::Number(text) => text.parse().ok().filter(|number: &f64| number.is_finite()),
            _ => None,
        }
    }

    /// Returns a JSON integer, which may also be written as `10.0` or `1e3`.
    pub(super) fn as_integer(&self) -> Option<i64> {
        let Self::Number(text) = self else {
            return None;
        };
        let text = without_exponent(text)?;
        let (whole, fraction) = text.split_once('.').unwrap_or((&*text, ""));
        let is_whole = fraction.bytes().all(|digit| digit == b'0');
        whole.parse().ok().filter(|_| is_whole)
    }

    /// Returns a JSON integer that is written without fraction and exponent.
    pub(super) fn as_plain_integer(&self) -> Option<i64> {
        match self {
            Self::Number(text) => text.parse().ok(),
            _ => None,
        }
    }
}

impl From<&Value> for JsonValue<'static> {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => Self::Number(Cow::Owned(number.to_string())),
            Value::String(text) => Self::String(Cow::Owned(text.clone())),
            Value::Array(items) => Self::Array(items.iter().map(Self::from).collect()),
            Value::Object(members) => {
                let members = members.iter();
                Self::Object(
                    members
                        .map(|(name, value)| (Cow::Owned(name.clone()), Self::from(value)))
                        .collect(),
                )
            }
        }
    }
}

/// Writes a JSON number without exponent: `1.5e3` becomes `1500.`. Returns `None` if the exponent
/// is too large.
pub(super) fn without_exponent(number: &str) -> Option<Cow<'_, str>> {
    let Some((digits, exponent)) = number.split_once(['e', 'E']) else {
        return Some(Cow::Borrowed(number));
    };
    let exponent: i32 = exponent.parse().ok()?;
    let shift = usize::try_from(exponent.unsigned_abs()).ok()?;
    if shift > MAX_EXPONENT {
        return None;
    }
    let (sign, digits) = match digits.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", digits),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    Some(Cow::Owned(if exponent < 0 {
        let whole = format!("{whole:0>width$}", width = shift + 1);
        let (whole, moved) = whole.split_at(whole.len() - shift);
        format!("{sign}{whole}.{moved}{fraction}")
    } else {
        let fraction = format!("{fraction:0<width$}", width = shift);
        let (moved, fraction) = fraction.split_at(shift);
        format!("{sign}{whole}{moved}.{fraction}")
    }))
}

/// A scanner that finds the numbers in a JSON text, one after the other.
struct NumberTexts<'t> {
    rest: &'t str,
}

impl<'t> NumberTexts<'t> {
    fn next_number(&mut self) -> &'t str {
        loop {
            let begins = |letter: char| matches!(letter, '"' | '-' | '0'..='9');
            let start = self.rest.find(begins).unwrap_or(self.rest.len());
            let (_, found) = self.rest.split_at(start);
            let Some(string) = found.strip_prefix('"') else {
                let ends =
                    |letter: char| !matches!(letter, '-' | '+' | '.' | 'e' | 'E' | '0'..='9');
                let (number, rest) = found.split_at(found.find(ends).unwrap_or(found.len()));
                self.rest = rest;
                return number;
            };
            self.rest = after_string(string);
        }
    }
}

/// Returns what follows a string, whose opening quote was removed.
fn after_string(string: &str) -> &str {
    let is_escaped = |before: &str| {
        let backslashes = before.bytes().rev().take_while(|byte| *byte == b'\\');
        backslashes.count() % 2 == 1
    };
    let mut quotes = string.match_indices('"');
    let end = quotes.find(|(at, _)| !is_escaped(&string[..*at]));
    end.map_or("", |(at, quote)| &string[at + quote.len()..])
}

/// A visitor that builds a value while serde reads it. Serde has rounded the numbers, but reads
/// them in the order of the text. So their digits are taken from there.
struct ValueParser<'n, 't>(&'n mut NumberTexts<'t>);

impl<'t> ValueParser<'_, 't> {
    fn number(self) -> JsonValue<'t> {
        JsonValue::Number(Cow::Borrowed(self.0.next_number()))
    }
}

impl<'t> DeserializeSeed<'t> for ValueParser<'_, 't> {
    type Value = JsonValue<'t>;

    fn deserialize<D: Deserializer<'t>>(self, json: D) -> Result<JsonValue<'t>, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'t> Visitor<'t> for ValueParser<'_, 't> {
    type Value = JsonValue<'t>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<JsonValue<'t>, E> {
        Ok(JsonValue::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<JsonValue<'t>, E> {
        Ok(JsonValue::Bool(value))
    }

    fn visit_i64<E>(self, _: i64) -> Result<JsonValue<'t>, E> {
        Ok(self.number())
    }

    fn visit_u64<E>(self, _: u64) -> Result<JsonValue<'t>, E> {
        Ok(self.number())
    }

    fn visit_f64<E>(self, _: f64) -> Result<JsonValue<'t>, E> {
        Ok(self.number())
    }

    fn visit_borrowed_str<E>(self, text: &'t str) -> Result<JsonValue<'t>, E> {
        Ok(JsonValue::String(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<JsonValue<'t>, E> {
        Ok(JsonValue::String(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut items: A) -> Result<JsonValue<'t>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(ValueParser(&mut *self.0))? {
            values.push(value);
        }
        Ok(JsonValue::Array(values))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut members: A) -> Result<JsonValue<'t>, A::Error> {
        let mut object = JsonObject::new();
        // Names are always strings.
        while let Some(JsonValue::String(name)) =
            members.next_key_seed(ValueParser(&mut *self.0))?
        {
            let value = members.next_value_seed(ValueParser(&mut *self.0))?;
            object.insert(name, value);
        }
        Ok(JsonValue::Object(object))
    }
}

impl SchemaMismatch {
    /// Creates a schema mismatch for a JSON value of the wrong type.
    pub(super) fn expected(what: impl fmt::Display, found: &JsonValue<'_>) -> Self {
        Self::new(format!("must be {what}, not {}", json_type_name(found)))
    }
}

/// Describes a JSON value for an error message.
pub(super) fn json_type_name(value: &JsonValue<'_>) -> String {
    match value {
        JsonValue::Null => "null".to_owned(),
        JsonValue::Bool(_) => "a boolean".to_owned(),
        JsonValue::Number(number) => number.to_string(),
        JsonValue::String(_) => "a string".to_owned(),
        JsonValue::Array(_) => "an array".to_owned(),
        JsonValue::Object(_) => "an object".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers<'t>(value: &'t JsonValue<'_>) -> Vec<&'t str> {
        match value {
            JsonValue::Number(text) => vec![&**text],
            JsonValue::Array(items) => items.iter().flat_map(numbers).collect(),
            JsonValue::Object(members) => members.values().flat_map(numbers).collect(),
            _ => Vec::new(),
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#" {"1": -0.10, "a\"2\\": ["3", 4e+05, "\\\"5", 123456789012345678901234567890],
            "b": {"c": null, "d": 6, "d": 7.000000000000000001}, "é": [true, false, "", 8]} "#;
        let parsed = JsonValue::parse(text.as_bytes()).unwrap();
        assert_eq!(
            numbers(&parsed),
            [
                "-0.10",
                "4e+05",
                "123456789012345678901234567890",
                "7.000000000000000001",
                "8"
            ]
        );
    }

    #[test]
    fn integers_are_exact_in_every_notation() {
        for (text, expected) in [
            ("-7", Some(-7)),
            ("10.0", Some(10)),
            ("1e3", Some(1_000)),
            ("-1.25E+2", Some(-125)),
            ("1200e-2", Some(12)),
            ("9007199254740993.0", Some(9_007_199_254_740_993)),
            ("-9223372036854775808.00", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("7.00000000000000000001", None),
            ("12e-1", None),
            ("1e300", None),
            ("1e-5000", None),
        ] {
            let parsed = JsonValue::parse(text.as_bytes()).unwrap();
            assert_eq!(parsed.as_integer(), expected, "{text}");
        }
    }
}
