//! The tree from which every format encodes or validates a JSON text.
//!
//! `serde_json::Value` would round numbers to doubles, copy every string, and allocate a large node
//! for every object. That takes several times as long as the work on the tree.

use std::borrow::Cow;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};

use super::{SchemaMismatch, reserve_tree};

/// A JSON text that was parsed.
pub(crate) struct JsonTree<'t> {
    pub(crate) root: JsonValue<'t>,
    /// Whether an object has several members with the same name. The tree has only the last one.
    pub(crate) has_repeated_name: bool,
}

#[derive(Debug)]
pub(crate) enum JsonValue<'t> {
    Null,
    Bool(bool),
    Number(JsonNumber<'t>),
    String(Cow<'t, str>),
    Array(Vec<JsonValue<'t>>),
    Object(JsonObject<'t>),
}

#[derive(Debug)]
pub(crate) struct JsonNumber<'t> {
    /// An integer of 64 bits, or else the nearest double.
    pub(crate) value: Number,
    /// `None` if it was not parsed from a text.
    text: Option<&'t str>,
}

/// The members of an object, in the order of their names.
#[derive(Debug)]
pub(crate) struct JsonObject<'t>(Vec<Member<'t>>);

pub(crate) type Member<'t> = (Cow<'t, str>, JsonValue<'t>);

impl<'t> JsonTree<'t> {
    /// Parses a JSON text, after it has reported the steps and the memory for that.
    ///
    /// # Errors
    /// A number is too large, the value is nested too deeply, or the text is not JSON.
    pub(crate) fn parse(json: &'t [u8]) -> Result<Self, SchemaMismatch> {
        reserve_tree(json)?;
        let text = str::from_utf8(json).map_err(|error| {
            // The parser finds the first mistake, which can come before that byte.
            let first = serde_json::from_slice::<Value>(json).err();
            let cause = first.map_or(error.to_string(), |first| first.to_string());
            SchemaMismatch::new(format!("cannot be read: {cause}"))
        })?;
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let mut parser = Parser {
            numbers: NumberTexts { rest: text },
            has_repeated_name: false,
        };
        let root = (&mut parser)
            .deserialize(&mut deserializer)
            .and_then(|root| deserializer.end().map(|()| root))
            .map_err(|error| SchemaMismatch::invalid_json(text, &error))?;
        Ok(Self {
            root,
            has_repeated_name: parser.has_repeated_name,
        })
    }
}

impl<'t> JsonValue<'t> {
    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn as_object(&self) -> Option<&JsonObject<'t>> {
        match self {
            Self::Object(members) => Some(members),
            _ => None,
        }
    }

    pub(crate) fn as_number(&self) -> Option<&JsonNumber<'t>> {
        match self {
            Self::Number(number) => Some(number),
            _ => None,
        }
    }

    /// Returns the double that is nearest to a JSON number.
    pub(crate) fn as_f64(&self) -> Option<f64> {
        self.as_number()?.value.as_f64()
    }
}

impl JsonNumber<'_> {
    /// Returns the number as it was written, with all its digits.
    pub(crate) fn text(&self) -> Cow<'_, str> {
        match self.text {
            Some(text) => Cow::Borrowed(text),
            None => Cow::Owned(self.value.to_string()),
        }
    }
}

impl<'t> JsonObject<'t> {
    /// Of several members with the same name, the last one stays.
    fn new(mut members: Vec<Member<'t>>) -> Self {
        members.sort_by(|(left, _), (right, _)| left.cmp(right));
        members.dedup_by(|later, kept| {
            let is_repeated = later.0 == kept.0;
            if is_repeated {
                std::mem::swap(later, kept);
            }
            is_repeated
        });
        Self(members)
    }

    pub(crate) fn members(&self) -> &[Member<'t>] {
        &self.0
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&JsonValue<'t>> {
        /// Most names differ in length, so a test for equality is much cheaper than one for order.
        const MAX_SCANNED_MEMBERS: usize = 16;
        let at = if self.len() <= MAX_SCANNED_MEMBERS {
            self.names().position(|other| other == name)?
        } else {
            let found = self.0.binary_search_by(|(other, _)| (**other).cmp(name));
            found.ok()?
        };
        Some(&self.0[at].1)
    }
}

impl From<&Value> for JsonValue<'static> {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => Self::Number(JsonNumber {
                value: number.clone(),
                text: None,
            }),
            Value::String(text) => Self::String(Cow::Owned(text.clone())),
            Value::Array(items) => Self::Array(items.iter().map(Self::from).collect()),
            Value::Object(members) => {
                let members = members.iter();
                let members = members.map(|(name, value)| (name.clone().into(), value.into()));
                Self::Object(JsonObject::new(members.collect()))
            }
        }
    }
}

impl From<&JsonValue<'_>> for Value {
    fn from(value: &JsonValue<'_>) -> Self {
        match value {
            JsonValue::Null => Self::Null,
            JsonValue::Bool(value) => Self::Bool(*value),
            JsonValue::Number(number) => Self::Number(number.value.clone()),
            JsonValue::String(text) => Self::from(&**text),
            JsonValue::Array(items) => items.iter().collect(),
            JsonValue::Object(object) => {
                let members = object.members().iter();
                members.map(|(name, value)| (&**name, value)).collect()
            }
        }
    }
}

/// A scanner that finds the numbers in a JSON text, one after the other.
struct NumberTexts<'t> {
    rest: &'t str,
}

impl<'t> NumberTexts<'t> {
    /// Continues after a string, whose content is a slice of the text. That saves scanning it.
    fn skip_past(&mut self, content: &'t str) {
        let closing_quote = content.as_bytes().as_ptr_range().end;
        let skipped = closing_quote.addr() + 1 - self.rest.as_ptr().addr();
        self.rest = &self.rest[skipped..];
    }

    fn next_number(&mut self) -> &'t str {
        loop {
            let begins = |byte: u8| matches!(byte, b'"' | b'-' | b'0'..=b'9');
            let start = self.rest.bytes().position(begins);
            let found = &self.rest[start.unwrap_or(self.rest.len())..];
            let Some(string) = found.strip_prefix('"') else {
                let ends =
                    |byte: u8| !matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9');
                let end = found.bytes().position(ends);
                let (number, rest) = found.split_at(end.unwrap_or(found.len()));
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
struct Parser<'t> {
    numbers: NumberTexts<'t>,
    has_repeated_name: bool,
}

impl<'t> Parser<'t> {
    fn number(&mut self, value: Number) -> JsonValue<'t> {
        let text = Some(self.numbers.next_number());
        JsonValue::Number(JsonNumber { value, text })
    }
}

impl<'t> DeserializeSeed<'t> for &mut Parser<'t> {
    type Value = JsonValue<'t>;

    fn deserialize<D: Deserializer<'t>>(self, json: D) -> Result<JsonValue<'t>, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'t> Visitor<'t> for &mut Parser<'t> {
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

    fn visit_i64<E>(self, value: i64) -> Result<JsonValue<'t>, E> {
        Ok(self.number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<JsonValue<'t>, E> {
        Ok(self.number(value.into()))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<JsonValue<'t>, E> {
        let finite = Number::from_f64(value).ok_or_else(|| E::custom("number out of range"))?;
        Ok(self.number(finite))
    }

    fn visit_borrowed_str<E>(self, text: &'t str) -> Result<JsonValue<'t>, E> {
        self.numbers.skip_past(text);
        Ok(JsonValue::String(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<JsonValue<'t>, E> {
        Ok(JsonValue::String(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut items: A) -> Result<JsonValue<'t>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(&mut *self)? {
            values.push(value);
        }
        Ok(JsonValue::Array(values))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut map: A) -> Result<JsonValue<'t>, A::Error> {
        let mut members = Vec::new();
        // Names are always strings.
        while let Some(JsonValue::String(name)) = map.next_key_seed(&mut *self)? {
            members.push((name, map.next_value_seed(&mut *self)?));
        }
        let count = members.len();
        let object = JsonObject::new(members);
        self.has_repeated_name |= object.len() < count;
        Ok(JsonValue::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(value: &JsonValue<'_>) -> Vec<String> {
        match value {
            JsonValue::Number(number) => vec![number.text().into_owned()],
            JsonValue::Array(items) => items.iter().flat_map(numbers).collect(),
            JsonValue::Object(object) => {
                let members = object.members().iter();
                members.flat_map(|(_, value)| numbers(value)).collect()
            }
            _ => Vec::new(),
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#" {"1": -0.10, "a\"2\\": ["3", 4e+05, "\\\"5", 123456789012345678901234567890],
            "b": {"c": null, "d": 6, "d": 7.000000000000000001}, "é": [true, false, "", 8]} "#;
        let parsed = JsonTree::parse(text.as_bytes()).unwrap();
        assert_eq!(
            numbers(&parsed.root),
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
    fn the_last_member_with_a_name_is_found_in_objects_of_every_size() {
        for count in [1, 16, 17, 100] {
            let members = (0..2 * count).map(|it| format!("\"{}\": {it}", it % count));
            let text = format!("{{{}}}", Vec::from_iter(members).join(","));
            let parsed = JsonTree::parse(text.as_bytes()).unwrap();
            assert!(parsed.has_repeated_name, "{text} has each name twice");
            let object = parsed.root.as_object().unwrap();
            let get = |name: u32| object.get(&name.to_string())?.as_f64();
            for name in 0..count {
                assert_eq!(get(name), Some(f64::from(name + count)), "{text}");
            }
            assert_eq!(get(count), None, "{text}");
        }
    }
}
