//! Compares records with filters.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::value::RawValue;
use sluice_types::{Filter, FilterField, Format, JsonPointer, ReadFilter, RecordRef};

use super::PayloadWriter;
use crate::needs_schema;

/// Compares one record with any number of filters. It decodes key and value at most once, and only
/// if a filter needs them.
///
/// A key or value in a format with schemas is compared as the JSON that the client gets. All others
/// are compared as their bytes, whatever the format. So a client cannot make a foreign record match
/// by its choice of format.
pub struct RecordFields<'a> {
    record: RecordRef<'a>,
    payloads: PayloadWriter<'a>,
    /// Each is `Some` once it was needed.
    decoded_key: Option<Option<String>>,
    decoded_value: Option<Option<Vec<u8>>>,
    value_texts: BTreeMap<JsonPointer, Option<String>>,
}

impl<'a> RecordFields<'a> {
    /// `payloads` must have the schemas of the record: see [`PayloadWriter::missing_schema`].
    pub fn new(record: &RecordRef<'a>, mut payloads: PayloadWriter<'a>) -> Self {
        // A filter means the same in every API.
        payloads.format.is_standard_json = false;
        Self {
            record: *record,
            payloads,
            decoded_key: None,
            decoded_value: None,
            value_texts: BTreeMap::new(),
        }
    }

    pub fn matches(&mut self, filter: &ReadFilter) -> bool {
        let required = filter.required.get(self.record.topic);
        required.is_none_or(|filters| filters.iter().any(|filter| self.matches_all(filter)))
            && self.matches_all(&filter.requested)
    }

    /// Returns the key as filters see it; `None` for a Kafka null.
    pub fn key(&mut self) -> Option<&[u8]> {
        let (record, payloads) = (&self.record, self.payloads);
        let decoded = self.decoded_key.get_or_insert_with(|| {
            record.key?;
            let json = decode(payloads.format.key, |out| payloads.write_key(out, record))?;

            Some(text_of(serde_json::from_slice(&json).ok()?))
        });
        decoded.as_ref().map(String::as_bytes).or(record.key)
    }

    fn matches_all(&mut self, filter: &Filter) -> bool {
        filter.fields().all(|(field, texts)| match field {
            FilterField::Key => is_among(self.key(), texts),
            FilterField::KeyPrefix => self
                .key()
                .is_some_and(|key| texts.iter().any(|text| key.starts_with(text.as_bytes()))),
            FilterField::Header(name) => {
                let headers = self.record.headers.iter();
                let last = headers.filter(|found| found.name == name.as_bytes()).last();
                is_among(last.and_then(|header| header.value), texts)
            }
            FilterField::Value(pointer) => {
                let found = self.value_text(pointer);
                found.is_some_and(|text| texts.contains(text))
            }
        })
    }

    fn value_text(&mut self, pointer: &JsonPointer) -> Option<&str> {
        if !self.value_texts.contains_key(pointer) {
            let (record, payloads) = (&self.record, self.payloads);
            let decoded = self.decoded_value.get_or_insert_with(|| {
                record.value?;
                decode(payloads.format.value?, |out| {
                    payloads.write_value(out, record)
                })
            });
            let json = decoded.as_deref().or(record.value);
            let text = json.and_then(|json| scalar_at(json, pointer));
            self.value_texts.insert(pointer.clone(), text);
        }
        self.value_texts[pointer].as_deref()
    }
}

fn decode(format: Format, write: impl FnOnce(&mut Vec<u8>) -> bool) -> Option<Vec<u8>> {
    let mut json = Vec::new();
    (needs_schema(format) && write(&mut json)).then_some(json)
}

fn is_among(bytes: Option<&[u8]>, texts: &BTreeSet<String>) -> bool {
    let text = bytes.and_then(|bytes| str::from_utf8(bytes).ok());
    text.is_some_and(|text| texts.contains(text))
}

/// Numbers are not parsed, so that long ids keep all their digits. Of members with the same name,
/// the last one counts, as in the parsers of clients.
fn scalar_at(json: &[u8], pointer: &JsonPointer) -> Option<String> {
    let mut found: &RawValue = serde_json::from_slice(json).ok()?;
    for name in pointer.names() {
        let text = found.get();
        found = if text.starts_with('[') {
            let index = name.parse::<usize>().ok();
            let index = index.filter(|index| index.to_string() == name)?;
            *serde_json::from_str::<Vec<&RawValue>>(text)
                .ok()?
                .get(index)?
        } else {
            let members = serde_json::from_str::<HashMap<String, &RawValue>>(text);
            *members.ok()?.get(&name)?
        };
    }
    (!found.get().starts_with(['[', '{'])).then(|| text_of(found))
}

/// Returns the content of a string, and the JSON text of anything else.
fn text_of(json: &RawValue) -> String {
    serde_json::from_str(json.get()).unwrap_or_else(|_| json.get().to_owned())
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, RecordHeaders};

    use super::*;
    use crate::{KnownSchemas, MessageFormat};

    const VALUE: &str = r#" {"user": {"id": 18446744073709551617, "na\u006de": "Zo\u00eb"},
        "tags": ["a", true], "a/b": null, "twice": 1, "twice": 2}"#;

    fn filter(conditions: &[(&str, &str)]) -> Filter {
        let mut filter = Filter::default();
        for (field, text) in conditions {
            let field = match *field {
                "key" => FilterField::Key,
                "prefix" => FilterField::KeyPrefix,
                other => other
                    .parse()
                    .map_or(FilterField::Header(other.to_owned()), FilterField::Value),
            };
            filter.add(field, *text);
        }
        filter
    }

    fn matches(filter: &ReadFilter, key: Option<&str>, value: Option<&str>) -> bool {
        let headers = [("h", Some("old")), ("h", Some("new")), ("null", None)];
        let headers = headers.map(|(name, value)| (name.as_bytes(), value.map(str::as_bytes)));
        let record = RecordRef {
            topic: "t",
            partition: 0,
            offset: Offset::ZERO,
            timestamp: 0,
            key: key.map(str::as_bytes),
            value: value.map(str::as_bytes),
            headers: &RecordHeaders::from_iter(headers),
        };
        let results = [Format::String, Format::Json, Format::Binary].map(|format| {
            let payloads = PayloadWriter {
                format: MessageFormat::new(Some(format), Some(format)),
                schemas: &KnownSchemas::default(),
            };
            RecordFields::new(&record, payloads).matches(filter)
        });
        assert_eq!(results, [results[0]; 3], "the format must not matter");
        results[0]
    }

    // INV-460
    #[test]
    fn texts_of_one_field_mean_or_and_fields_mean_and() {
        let cases: &[(&[(&str, &str)], bool)] = &[
            (&[], true),
            (&[("key", "alice"), ("key", "bob")], true),
            (&[("key", "ali")], false),
            (&[("prefix", "x"), ("prefix", "ali")], true),
            (&[("prefix", "ali"), ("key", "bob")], false),
            (&[("h", "new"), ("key", "alice")], true),
            (&[("h", "old")], false),
            (&[("null", "")], false),
            (&[("/user/id", "18446744073709551617")], true),
            (&[("/user/id", "18446744073709551616")], false),
            (&[("/user/name", "Zoë"), ("/tags/1", "true")], true),
            (&[("/tags/01", "true")], false),
            (&[("/tags", r#"["a", true]"#)], false),
            (&[("/a~1b", "null"), ("/twice", "2")], true),
            (&[("/missing", "null")], false),
        ];
        for (conditions, expected) in cases {
            let matched = matches(&filter(conditions).into(), Some("alice"), Some(VALUE));
            assert_eq!(matched, *expected, "{conditions:?}");
        }
    }

    #[test]
    fn null_and_what_is_not_json_match_nothing() {
        assert!(!matches(&filter(&[("prefix", "")]).into(), None, None));
        let by_value = filter(&[("/a", "1")]).into();
        for value in [None, Some(""), Some(r#"{"a": 1"#)] {
            assert!(!matches(&by_value, None, value));
        }
    }

    #[test]
    fn a_record_needs_the_requested_filter_and_one_of_the_required_ones() {
        let mut read = ReadFilter::from(filter(&[("prefix", "a")]));
        let required = ["alice", "bob"].map(|key| filter(&[("key", key)]));
        read.required.insert("t".parse().unwrap(), required.into());
        let matched = ["alice", "anna", "bob"].map(|key| matches(&read, Some(key), None));
        assert_eq!(matched, [true, false, false]);
    }
}
