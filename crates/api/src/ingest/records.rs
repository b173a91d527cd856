//! Splits a body into records, and gives each its key and headers. Values are slices of the body.
//!
//! A record needs far more memory than a short line. So the records of a body are created in parts,
//! each of which has the limits of one produce request.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use serde::Deserialize;
use serde_json::value::RawValue;
use sluice_formats::{AmbiguousPointer, json_at};
use sluice_http::input::json::unreadable_body;
use sluice_kafka::{ProduceRequest, ProducerRecord};
use sluice_types::JsonPointer;

use super::mapping::{Mapping, Split};
use crate::prelude::*;

/// The records of a body that were not created yet.
#[derive(Clone)]
pub(super) struct Records {
    mapping: Arc<Mapping>,
    /// The body, the following lines, or the text after an item of the array; `None` at the end.
    rest: Option<Bytes>,
    part_records: usize,
    /// The bytes of the records so far, with their keys and headers.
    bytes: usize,
    max_bytes: usize,
}

impl Records {
    /// Checks a whole body, so that a wrong one writes nothing. Returns the first part of its
    /// records, and the others. With their keys and headers, all have at most `max_bytes`.
    pub(super) fn parse(
        body: &Bytes,
        mapping: Mapping,
        max_records: usize,
        max_bytes: usize,
    ) -> Result<(Vec<ProducerRecord>, Self), Problem> {
        let headers = mapping.headers.len() + mapping.header_pointers.len();
        let mut records = Self {
            rest: Some(match mapping.split {
                Split::None | Split::Lines => body.clone(),
                Split::Array => find_array(body, mapping.array_pointer.as_ref())?,
            }),
            mapping: Arc::new(mapping),
            part_records: (ProduceRequest::MAX_HEADERS / headers.max(1)).clamp(1, max_records),
            bytes: 0,
            max_bytes,
        };
        let first = records.next_part()?;
        records.clone().try_for_each(|record| record.map(drop))?;
        Ok((first, records))
    }

    /// Returns how many bytes are still to be read, in all passes; `None` at the end.
    pub(super) fn bytes_left(&self) -> Option<usize> {
        Some(
            self.rest
                .as_ref()?
                .len()
                .saturating_mul(self.mapping.passes()),
        )
    }

    pub(super) fn next_part(&mut self) -> Result<Vec<ProducerRecord>, Problem> {
        let count = self.part_records;
        self.take(count).collect()
    }

    fn next_value(&mut self) -> Option<Bytes> {
        let mut rest = self.rest.take()?;
        let value = match self.mapping.split {
            Split::None => return Some(rest),
            Split::Lines => take_line(&mut rest)?,
            Split::Array => take_item(&mut rest)?,
        };
        self.rest = Some(rest);
        Some(value)
    }

    fn record(&mut self, value: Bytes) -> Result<ProducerRecord, Problem> {
        let mapping = &*self.mapping;
        let has_pointers = mapping.has_pointers();
        let json = match has_pointers.then(|| serde_json::from_slice(&value)) {
            Some(Ok(json)) => Some(json),
            // One such line must not cost a log shipper its whole batch.
            Some(Err(error)) if mapping.split != Split::Lines => {
                return Err(unreadable_body(&value, &error));
            }
            _ => None,
        };
        let find = |pointer: &JsonPointer| match json.map(|json| part_at(json, pointer)) {
            Some(Err(_)) if mapping.split == Split::Lines => Ok(None),
            found => found.unwrap_or(Ok(None)),
        };
        let at_key_pointer = match &mapping.key_pointer {
            Some(pointer) => find(pointer)?,
            None => None,
        };
        let key = if mapping.has_json_keys {
            json_key(mapping, at_key_pointer)
        } else {
            let key = at_key_pointer.and_then(text_of).map(Bytes::from);
            key.or_else(|| mapping.key.clone())
        };
        let mut headers = mapping.headers.clone();
        for (name, pointer) in &mapping.header_pointers {
            if let Some(text) = find(pointer)?.and_then(text_of) {
                headers.push(name.as_bytes(), Some(text.as_bytes()));
            }
        }
        self.bytes += value.len() + key.as_ref().map_or(0, Bytes::len) + headers.size();
        if self.bytes > self.max_bytes {
            return Err(too_large(self.max_bytes));
        }
        Ok(ProducerRecord {
            key,
            value: Some(value),
            headers,
            ..ProducerRecord::default()
        })
    }
}

impl Iterator for Records {
    type Item = Result<ProducerRecord, Problem>;

    fn next(&mut self) -> Option<Self::Item> {
        let value = self.next_value()?;
        Some(self.record(value))
    }
}

/// Removes the next line that is not blank, and returns it without its line break.
fn take_line(rest: &mut Bytes) -> Option<Bytes> {
    let mut end = 0;
    let lines = rest.split_inclusive(|byte| *byte == b'\n');
    let mut lines = lines.inspect(|line| end += line.len());
    let line = lines.find(|line| !line.trim_ascii().is_empty())?;
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = rest.slice_ref(line.strip_suffix(b"\r").unwrap_or(line));
    rest.advance(end);
    Some(line)
}

/// Returns the text of the array in a body, which is valid JSON.
fn find_array(body: &Bytes, pointer: Option<&JsonPointer>) -> Result<Bytes, Problem> {
    let json = serde_json::from_slice(body).map_err(|error| unreadable_body(body, &error))?;
    let array = pointer.map_or(Ok(Some(json)), |pointer| part_at(json, pointer))?;
    match array.map(RawValue::get) {
        Some(array) if array.starts_with('[') => Ok(body.slice_ref(array.as_bytes())),
        _ => {
            let place = pointer.map_or("its top", JsonPointer::as_str);
            let message = format!("must have a JSON array at {place}");
            Err(invalid_field("body", message))
        }
    }
}

/// Removes the next item of a valid array, with the bracket or comma before it.
fn take_item(rest: &mut Bytes) -> Option<Bytes> {
    let text = rest.trim_ascii_start().get(1..)?.trim_ascii_start();
    let item = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_slice(text)).ok()?;
    let start = rest.len() - text.len();
    let length = item.get().len();
    rest.advance(start);
    Some(rest.split_to(length))
}

/// Returns the JSON at the key's pointer, or else the fixed key as a JSON string.
fn json_key(mapping: &Mapping, found: Option<&RawValue>) -> Option<Bytes> {
    let text = match found.map(RawValue::get).filter(|text| *text != "null") {
        Some(text) => text.to_owned(),
        None => json!(String::from_utf8_lossy(mapping.key.as_ref()?)).to_string(),
    };
    Some(text.into())
}

/// Returns what a pointer names.
///
/// # Errors
/// 422 if it leads through a repeated member. Following one of the two would drop the other.
pub(super) fn part_at<'j>(
    json: &'j RawValue,
    pointer: &JsonPointer,
) -> Result<Option<&'j RawValue>, Problem> {
    json_at(json, pointer).map_err(|AmbiguousPointer| {
        let message = format!("must have each member of {} only once", pointer.as_str());
        invalid_field("body", message)
    })
}

/// Returns a string without its quotes, or a number or boolean as it is written.
pub(super) fn text_of(json: &RawValue) -> Option<String> {
    let text = json.get();
    match text.as_bytes().first()? {
        b'"' => serde_json::from_str(text).ok(),
        b'[' | b'{' | b'n' => None,
        _ => Some(text.to_owned()),
    }
}

fn too_large(limit: usize) -> Problem {
    let detail = format!(
        "With their keys and headers, the records of the body exceed the limit of {limit} bytes: send smaller batches, or raise limits.body_bytes."
    );
    Problem::new(Code::BodyTooLarge, detail).with("limit", limit)
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderMap;

    use super::*;

    /// Returns the values of each part, which has at most two records.
    fn parts(query: &str, body: &'static str) -> Result<Vec<Vec<Bytes>>, Code> {
        let mapping = Mapping::parse(query, None, &HeaderMap::new(), &[], FieldErrors::default());
        let parsed = Records::parse(&body.into(), mapping.unwrap(), 2, 30);
        let (first, mut rest) = parsed.map_err(|problem| problem.code)?;
        let others = std::iter::from_fn(|| rest.bytes_left().map(|_| rest.next_part().unwrap()));
        let values = |part: Vec<ProducerRecord>| part.into_iter().flat_map(|it| it.value).collect();
        Ok([first].into_iter().chain(others).map(values).collect())
    }

    #[test]
    fn a_body_is_checked_as_a_whole_and_split_in_parts() {
        let lines = parts("split=lines", "\n a\r\n \n\nb\nc").unwrap();
        assert_eq!(lines, [vec![" a", "b"], vec!["c"]]);
        let items = parts(
            "split=array",
            r#" [ 1,"],\"" , [2 ,{}]
            ,-0.5e1,null ] "#,
        );
        let expected = [
            vec!["1", r#""],\"""#],
            vec!["[2 ,{}]", "-0.5e1"],
            vec!["null"],
        ];
        assert_eq!(items.unwrap(), expected);
        assert_eq!(parts("split=array", "[ ]").unwrap(), [[""; 0]]);
        assert_eq!(parts("split=array", "[1,2,3,]"), Err(Code::MalformedJson));
        let with_keys = parts("split=lines&key=0123456789", "a\nb\nc");
        assert_eq!(with_keys, Err(Code::BodyTooLarge));
    }

    #[test]
    fn a_pointer_through_a_repeated_member_is_refused_unless_that_costs_other_lines() {
        let body = r#"{"a":[1],"a":[2],"b":3}"#;
        for query in [
            "array_pointer=/a",
            "key_pointer=/a/0",
            "header_pointer=h=/a/0",
        ] {
            assert_eq!(parts(query, body), Err(Code::InvalidField), "{query}");
        }
        for query in ["key_pointer=/b", "split=lines&key_pointer=/a/0"] {
            assert_eq!(parts(query, body).unwrap(), [[body]], "{query}");
        }
    }
}
