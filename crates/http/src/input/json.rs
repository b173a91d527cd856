//! Parses a body as JSON, as a whole or as a stream, and explains why one cannot be parsed.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use sluice_cluster::ClusterClock;
use sluice_formats::read_headers;
use sluice_queues::check_delay_header;
use sluice_types::RecordHeaders;

use super::FieldErrors;
use super::repeated::{REPEATED, find_repeated};
use sluice_calls::problem::{Code, Problem, invalid_field};

/// The beginning of serde_json's message for a number that is too large.
const OUT_OF_RANGE: &str = "number out of range";

/// The longest member that is searched for such a number. If a member has many short values, it may
/// need a hundred times the memory of its text.
const MAX_SEARCHED_BYTES: usize = 16 << 10;

/// # Errors
/// If the body cannot be parsed as JSON, or an object has a member twice.
pub fn parse(body: &[u8]) -> Result<Value, Problem> {
    if let Some(path) = find_repeated(body) {
        return Err(invalid_field(&path, REPEATED));
    }
    serde_json::from_slice(body).map_err(|error| unreadable_body(body, &error))
}

/// Parses a JSON value of a request where only a scalar is valid. An array or an object is returned
/// empty: its content may need a hundred times the memory of its text.
///
/// # Errors
/// The value is a number that is too large for every type.
pub fn parse_scalar(text: &RawValue) -> serde_json::Result<Value> {
    match text.get().as_bytes().first() {
        Some(b'[') => Ok(Value::Array(Vec::new())),
        Some(b'{') => Ok(Value::Object(Map::new())),
        _ => serde_json::from_str(text.get()),
    }
}

/// Returns the message of the error, without the position.
pub fn error_reason(error: &serde_json::Error) -> String {
    let mut reason = error.to_string();
    if let Some(at) = reason.rfind(" at line ") {
        reason.truncate(at);
    }
    reason
}

/// Returns the error for a body that cannot be parsed.
pub fn unreadable_body(body: &[u8], error: &serde_json::Error) -> Problem {
    match too_large_numbers(body).into_result(Some(())) {
        Ok(()) => malformed_json(body, error),
        Err(errors) => errors.into(),
    }
}

/// Finds the members with numbers that are valid JSON but too large for every type, such as 1e400.
fn too_large_numbers(body: &[u8]) -> FieldErrors {
    let mut found = TooLargeNumbers::default();
    let mut json = serde_json::Deserializer::from_slice(body);
    let read = AnyJson(&mut found).deserialize(&mut json);
    match read.and_then(|()| json.end()) {
        Ok(()) => found.0,
        Err(_) => FieldErrors::default(),
    }
}

#[derive(Default)]
struct TooLargeNumbers(FieldErrors);

impl<'de> JsonVisitor<'de> for &mut TooLargeNumbers {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, text)) = map.next_entry::<String, &RawValue>()? {
            if text.get().len() <= MAX_SEARCHED_BYTES && has_too_large_number(text) {
                self.0.add(name, "has a number that is too large");
            }
        }
        Ok(())
    }

    fn visit_unexpected(self, _: &'static str) {}
}

fn has_too_large_number(text: &RawValue) -> bool {
    let read = serde_json::from_str::<Value>(text.get());
    read.is_err_and(|error| error.to_string().starts_with(OUT_OF_RANGE))
}

fn malformed_json(body: &[u8], error: &serde_json::Error) -> Problem {
    let line = error.line();
    let column = error.column();
    let reason = match body {
        [] => "it is empty".to_owned(),
        _ => error_reason(error),
    };
    Problem::new(
        Code::MalformedJson,
        format!("The body is not JSON: {reason} at line {line}, column {column}."),
    )
    .with("line", line)
    .with("column", column)
}

/// The JSON type with which [`JsonVisitor::visit_unexpected`] is called for a null.
pub const NULL: &str = "null";

/// A visitor for a JSON value that should have a certain type but can have any.
pub trait JsonVisitor<'de>: Sized {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        self.visit_unexpected("an object");
        Ok(())
    }

    fn visit_array<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        self.visit_unexpected("an array");
        Ok(())
    }

    fn visit_unexpected(self, kind: &'static str);
}

/// A visitor that reads a JSON value of any type, and passes it to a [`JsonVisitor`].
pub struct AnyJson<E>(pub E);

impl<'de, E: JsonVisitor<'de>> DeserializeSeed<'de> for AnyJson<E> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de, E: JsonVisitor<'de>> Visitor<'de> for AnyJson<E> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON text")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        self.0.visit_object(map)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<(), A::Error> {
        self.0.visit_array(seq)
    }

    fn visit_str<DeError: Error>(self, _: &str) -> Result<(), DeError> {
        self.0.visit_unexpected("a string");
        Ok(())
    }

    fn visit_bool<DeError: Error>(self, _: bool) -> Result<(), DeError> {
        self.0.visit_unexpected("a boolean");
        Ok(())
    }

    fn visit_i64<DeError: Error>(self, _: i64) -> Result<(), DeError> {
        self.0.visit_unexpected("a number");
        Ok(())
    }

    fn visit_u64<DeError: Error>(self, _: u64) -> Result<(), DeError> {
        self.0.visit_unexpected("a number");
        Ok(())
    }

    fn visit_f64<DeError: Error>(self, _: f64) -> Result<(), DeError> {
        self.0.visit_unexpected("a number");
        Ok(())
    }

    fn visit_unit<DeError: Error>(self) -> Result<(), DeError> {
        self.0.visit_unexpected(NULL);
        Ok(())
    }
}

/// The members of a record that have its headers.
#[derive(Clone, Copy, Default)]
pub struct SentHeaders<'a> {
    pub headers: Option<&'a RawValue>,
    pub all_headers: Option<&'a RawValue>,
    pub binary_headers: Option<&'a RawValue>,
}

impl<'a> SentHeaders<'a> {
    /// Each error has a path within the record, and a message.
    pub fn parse(self, mut add_error: impl FnMut(&str, String)) -> RecordHeaders {
        if self
            .headers
            .or(self.all_headers)
            .or(self.binary_headers)
            .is_none()
        {
            return RecordHeaders::default();
        }
        let text = |json: Option<&'a RawValue>| json.map(|json| json.get().as_bytes());
        let read = read_headers(
            text(self.headers),
            text(self.binary_headers),
            text(self.all_headers),
        );
        let headers = read.unwrap_or_else(|errors| {
            for error in errors {
                add_error(&error.path, error.message);
            }
            RecordHeaders::default()
        });
        if let Err(allowed) = check_delay_header(&headers, &ClusterClock) {
            add_error("headers", allowed.to_owned());
        }
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::test_inputs::{assert_hundred_errors, object_with};

    #[test]
    fn malformed_json_is_reported_with_its_position() {
        let problem = parse(b"{\n  \"a\": x}").unwrap_err();
        assert_eq!(problem.code, Code::MalformedJson);
        assert!(
            problem.detail.contains("line 2, column 8"),
            "{}",
            problem.detail
        );
        assert!(parse(b"\xff").is_err());
        let empty = parse(b"").unwrap_err();
        assert!(empty.detail.contains("it is empty"), "{}", empty.detail);
        assert!(parse("[".repeat(200_000).as_bytes()).is_err());
    }

    #[test]
    fn a_number_that_no_type_holds_is_a_wrong_field() {
        let problem =
            parse(br#"{"topic": "t", "offsets": {"t": {"0": -1e400}}, "timeout": 1e400}"#);
        let problem = problem.unwrap_err();
        assert_eq!(problem.code, Code::InvalidField);
        assert!(problem.detail.contains("offsets"), "{}", problem.detail);
        assert!(problem.detail.contains("too large"), "{}", problem.detail);
        let deep = format!("{{\"a\": {}{}}}", "[".repeat(300), "]".repeat(300));
        assert_eq!(
            parse(deep.as_bytes()).unwrap_err().code,
            Code::MalformedJson
        );
    }

    #[test]
    fn at_most_a_hundred_numbers_are_reported_as_too_large() {
        assert_hundred_errors(parse(object_with(200_000, "1e400").as_bytes()));
    }
}
