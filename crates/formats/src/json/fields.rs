//! Compares records with filters.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::value::RawValue;
use sluice_runtime::work;
use sluice_types::{
    Filter, FilterField, Format, JsonPointer, ProtobufJson, ProtobufNames, ReadFilter,
    RecordHeaders, RecordRef,
};

use super::known_schemas::Audience;
use super::pointer::json_at_all;
use super::text_search::is_ruled_out;
use super::{KnownSchemas, PayloadWriter};
use crate::schema::{Framed, Part};
use crate::{MessageFormat, SchemaId, needs_schema};

impl PayloadWriter<'_> {
    /// Returns whether a record matches the filter. If it does, it can be written.
    ///
    /// A key or value with a schema id is compared only as it is decoded, even if it is written in a
    /// format without schemas. All others are compared as their bytes. So a client cannot make a
    /// foreign record match by its choice of format. What cannot be decoded passes the client's
    /// conditions, and never those of a role.
    ///
    /// # Errors
    /// A schema that must be fetched first.
    pub fn select(&self, record: &RecordRef<'_>, filter: &ReadFilter) -> Result<bool, SchemaId> {
        let matches = || self.matches(record, filter);
        if !filter.is_empty() && !work::temporary(matches)? {
            return Ok(false);
        }
        self.missing_schema(record).map_or(Ok(true), Err)
    }

    fn matches(&self, record: &RecordRef<'_>, filter: &ReadFilter) -> Result<bool, SchemaId> {
        let fields = |audience| RecordFields::new(record, *self, audience);
        if let Some(required) = filter.required.get(record.topic)
            && !fields(Audience::RoleFilter).is_allowed(required)?
        {
            return Ok(false);
        }
        Ok(fields(Audience::Reader).matches_all(&filter.requested)? != Match::No)
    }

    /// Returns the JSON of a key with a schema, as filters decode it; `None` if that is not possible.
    pub(super) fn decode_key(&self, record: &RecordRef<'_>) -> Option<Vec<u8>> {
        let mut fields = RecordFields::new(record, *self, Audience::Reader);
        let content = fields.key.content(record.key, record).ok()?;
        content.ok().map(<[u8]>::to_vec)
    }
}

/// Returns a key without a schema id as filters see it. A JSON string stands for its content,
/// so that a key matches whether it was written as text or as JSON.
pub fn filtered_key(key: &[u8]) -> Cow<'_, [u8]> {
    let text = key
        .starts_with(b"\"")
        .then(|| serde_json::from_slice::<String>(key).ok());
    text.flatten()
        .map_or(key.into(), |text| text.into_bytes().into())
}

/// Returns whether filters compare a key as [`filtered_key`] returns it, because nothing names a
/// schema for it.
pub fn is_plain_key(key: &[u8], headers: &RecordHeaders) -> bool {
    is_plain(Part::KEY, key, headers)
}

fn is_plain(part: Part, bytes: &[u8], headers: &RecordHeaders) -> bool {
    matches!(Framed::of(part, bytes, headers), Ok(None))
}

/// Returns whether a key has a schema id, in its first bytes or in a header.
pub fn has_key_schema(key: &[u8], headers: &RecordHeaders) -> bool {
    matches!(Framed::of(Part::KEY, key, headers), Ok(Some(_)))
}

/// The fields of a record. Key and value are decoded only if a filter needs them, and once for each
/// naming of fields.
struct RecordFields<'a> {
    record: RecordRef<'a>,
    key: Field<'a>,
    /// With the JSON names of Protobuf fields, and with their original names.
    values: [Field<'a>; 2],
}

struct Field<'a> {
    schemas: &'a KnownSchemas,
    audience: Audience,
    part: Part,
    /// The format in which it is decoded if it has a schema id; `None` if that is not possible.
    format: Option<Format>,
    options: ProtobufJson,
    /// `Some` once it was needed.
    content: Option<Content<Cow<'a, [u8]>>>,
}

/// The bytes of a key or value, or else the result of every comparison with it.
type Content<T> = Result<T, Match>;

/// The result of a comparison. "And" is the minimum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    /// The key or value cannot be decoded.
    Unknown,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

impl<'a> Field<'a> {
    fn content(
        &mut self,
        bytes: Option<&'a [u8]>,
        record: &RecordRef<'a>,
    ) -> Result<Content<&[u8]>, SchemaId> {
        let Some(bytes) = bytes else {
            return Ok(Err(Match::No));
        };
        let content = match self.content.take() {
            Some(known) => known,
            None => match (Framed::of(self.part, bytes, record.headers), self.format) {
                (Ok(None), _) => Ok(bytes.into()),
                (Ok(Some(framed)), Some(format)) => self.decode(framed, format)?.map(Cow::Owned),
                (Err(_), _) | (_, None) => Err(Match::Unknown),
            },
        };
        Ok(self.content.insert(content).as_deref().map_err(|it| *it))
    }

    fn decode(&self, framed: Framed<'_>, format: Format) -> Result<Content<Vec<u8>>, SchemaId> {
        // Also after many unknown ids: the filter of a role hides a record that is not decoded.
        if !self.schemas.was_looked_up(framed.id) {
            return Err(framed.id);
        }
        let mut json = Vec::new();
        let options = MessageFormat::new(None, None).with(self.options);
        let written = self
            .schemas
            .write(&mut json, framed, format, options, self.audience);
        Ok(written.map(|_| json).map_err(|_| Match::Unknown))
    }
}

impl<'a> RecordFields<'a> {
    fn new(
        record: &RecordRef<'a>,
        PayloadWriter { format, schemas }: PayloadWriter<'a>,
        audience: Audience,
    ) -> Self {
        let by_default = schemas.has_registry().then_some(Format::Auto);
        let field = |part, format: Option<Format>, names| Field {
            schemas,
            audience,
            part,
            format: format.filter(|it| needs_schema(*it)).or(by_default),
            options: ProtobufJson {
                names,
                defaults: true,
            },
            content: None,
        };
        Self {
            record: *record,
            key: field(Part::KEY, Some(format.key), ProtobufNames::Json),
            values: [ProtobufNames::Json, ProtobufNames::Original]
                .map(|names| field(Part::VALUE, format.value, names)),
        }
    }

    fn is_allowed(&mut self, required: &BTreeSet<Filter>) -> Result<bool, SchemaId> {
        let mut is_unknown = false;
        for allowed in required {
            match self.matches_all(allowed)? {
                Match::Yes => return Ok(true),
                other => is_unknown |= other == Match::Unknown,
            }
        }
        // Work that was stopped has not decoded the record either, but is repeated.
        if is_unknown && work::spend(0).is_ok() {
            tracing::warn!(
                topic = self.record.topic,
                partition = self.record.partition,
                offset = self.record.offset.get(),
                "the filter of a role hides a record that cannot be decoded"
            );
        }
        Ok(false)
    }

    /// The fields of the value come last, so a record with another key needs no schema.
    fn matches_all(&mut self, filter: &Filter) -> Result<Match, SchemaId> {
        let mut result = Match::Yes;
        let mut in_value = Vec::new();
        for (field, texts) in filter.fields() {
            result = result.min(match field {
                FilterField::Key => self.key_matches(|key| is_among(Some(key), texts))?,
                FilterField::KeyPrefix => self
                    .key_matches(|key| texts.iter().any(|text| key.starts_with(text.as_bytes())))?,
                FilterField::Header(name) => {
                    let _ = work::spend(4 * self.record.headers.len());
                    let headers = self.record.headers.iter();
                    let last = headers.filter(|found| found.name == name.as_bytes()).last();
                    is_among(last.and_then(|header| header.value), texts).into()
                }
                FilterField::Value(pointer) => {
                    in_value.push((pointer, texts));
                    Match::Yes
                }
            });
            if result == Match::No {
                return Ok(result);
            }
        }
        Ok(result.min(self.value_matches(in_value)?))
    }

    fn key_matches(&mut self, matches: impl Fn(&[u8]) -> bool) -> Result<Match, SchemaId> {
        Ok(match self.key.content(self.record.key, &self.record)? {
            Ok(key) => matches(&filtered_key(key)).into(),
            Err(result) => result,
        })
    }

    fn value_matches(
        &mut self,
        mut conditions: Vec<(&JsonPointer, &BTreeSet<String>)>,
    ) -> Result<Match, SchemaId> {
        if conditions.is_empty() {
            return Ok(Match::Yes);
        }
        let has_schema = |value| !is_plain(Part::VALUE, value, self.record.headers);
        let may_be_protobuf =
            matches!(self.values[0].format, Some(Format::Protobuf | Format::Auto))
                && self.record.value.is_some_and(has_schema);
        for field in &mut self.values[..1 + usize::from(may_be_protobuf)] {
            if conditions.is_empty() {
                break;
            }
            // Only the default values may make the JSON too long.
            if may_be_protobuf
                && field.content(self.record.value, &self.record)? == Err(Match::Unknown)
                && std::mem::take(&mut field.options.defaults)
            {
                field.content = None;
            }
            let json = match field.content(self.record.value, &self.record)? {
                Ok(json) => json,
                Err(result) => return Ok(result),
            };
            let json = Some(json).filter(|json| work::spend(json.len()).is_ok());
            // The text of a Protobuf field may be a default value that was left out.
            if !may_be_protobuf
                && let Some(json) = json
                && is_ruled_out(json, conditions.iter().map(|it| it.1))
            {
                return Ok(Match::No);
            }
            let Some(json) = json.and_then(|json| serde_json::from_slice(json).ok()) else {
                continue;
            };
            let found = json_at_all(json, conditions.iter().map(|it| it.0));
            let mut not_found = Vec::new();
            for (condition, found) in conditions.into_iter().zip(found) {
                match found.and_then(scalar_text) {
                    Some(text) if condition.1.contains(&text) => {}
                    Some(_) => return Ok(Match::No),
                    None => not_found.push(condition),
                }
            }
            conditions = not_found;
        }
        let has_defaults = self.values.iter().all(|it| it.options.defaults);
        let all_match = conditions.is_empty();
        if !all_match && !has_defaults {
            return Ok(Match::Unknown);
        }
        Ok(all_match.into())
    }
}

fn is_among(bytes: Option<&[u8]>, texts: &BTreeSet<String>) -> bool {
    let text = bytes.and_then(|bytes| str::from_utf8(bytes).ok());
    text.is_some_and(|text| texts.contains(text))
}

/// Returns the content of a string, and the JSON text of another scalar. Numbers are not parsed, so
/// that long ids keep all their digits.
fn scalar_text(json: &RawValue) -> Option<String> {
    let json = Some(json.get()).filter(|json| !json.starts_with(['[', '{']))?;
    Some(serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, RecordHeaders};

    use super::*;

    const VALUE: &str = r#" {"user": {"id": 18446744073709551617, "na\u006de": "Zo\u00eb"},
        "tags": ["a", true], "a/b": null, "\ud800": 0, "twice": 1, "twice": 2}"#;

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
        let results = [Format::String, Format::Json, Format::Binary, Format::Auto].map(|format| {
            let payloads = PayloadWriter {
                format: MessageFormat::new(Some(format), Some(format)),
                schemas: &KnownSchemas::default(),
            };
            payloads.select(&record, filter).unwrap()
        });
        assert_eq!(results, [results[0]; 4], "the format must not matter");
        results[0]
    }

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
            (&[("/user/name", "Zoe")], false),
            (&[("/tags/01", "true")], false),
            (&[("/tags", r#"["a", true]"#)], false),
            (&[("/a~1b", "null"), ("/twice", "2")], true),
            (&[("/missing", "null")], false),
            (&[("/tags/0", "a"), ("/tags/1", "true")], true),
            (&[("/twice", "2"), ("/twice/a", "2")], false),
        ];
        for (conditions, expected) in cases {
            let matched = matches(&filter(conditions).into(), Some("alice"), Some(VALUE));
            assert_eq!(matched, *expected, "{conditions:?}");
        }
    }

    #[test]
    fn ten_fields_cost_no_more_than_one_and_a_large_value_is_not_compared_inline() {
        let names: Vec<String> = (0..10).map(|n| format!("/a/{n}")).collect();
        let run = |fields: usize, padding: usize| {
            let value = format!(r#"{{"a": [{}"{}"]}}"#, "1,".repeat(10), "x".repeat(padding));
            let conditions = names[..fields].iter().map(|name| (name.as_str(), "1"));
            let filter = filter(&Vec::from_iter(conditions)).into();
            let mut allowance = work::Allowance::INLINE;
            let matched = allowance.run(|| matches(&filter, None, Some(&value)));
            matched.map(|matched| (matched, allowance.spent()))
        };
        assert!(matches!(run(1, 1_000), Ok((true, 1_000..))));
        assert_eq!(run(10, 1_000), run(1, 1_000));
        assert_eq!(run(1, 3 << 20), Err(work::Stop::Steps));
    }

    #[test]
    fn a_key_that_is_a_json_string_is_compared_by_its_content() {
        let by_key = |key| ReadFilter::from(filter(&[("key", key)]));
        assert!(matches(&by_key("alice"), Some(r#""alice""#), None));
        assert!(!matches(&by_key(r#""alice""#), Some(r#""alice""#), None));
    }

    #[test]
    fn a_record_with_a_schema_id_is_compared_only_when_it_is_decoded() {
        let mut schemas = KnownSchemas::default();
        for unknown in 100..120 {
            let found = Err(crate::SchemaError::NotFound);
            schemas.store(SchemaId::Number(unknown), found).unwrap();
        }
        let select = |format, header: &str, conditions: &[(&str, &str)]| {
            let headers = [(header.as_bytes(), Some(&[0u8, 0, 0, 0, 7][..]))];
            let record = RecordRef {
                topic: "t",
                partition: 0,
                offset: Offset::ZERO,
                timestamp: 0,
                key: Some(b"2"),
                value: Some(b"2"),
                headers: &RecordHeaders::from_iter(headers),
            };
            let format = MessageFormat::new(Some(format), Some(format));
            let schemas = &schemas;
            PayloadWriter { format, schemas }.select(&record, &filter(conditions).into())
        };
        let of_key = "__key_schema_id";
        let of_value = "__value_schema_id";
        let missing = Err(SchemaId::Number(7));
        assert_eq!(select(Format::String, of_key, &[("key", "2")]), missing);
        assert_eq!(select(Format::Avro, of_key, &[("key", "2")]), missing);
        assert_eq!(
            select(Format::Auto, of_value, &[("key", "2"), ("/a", "1")]),
            missing
        );
        assert_eq!(
            select(Format::Auto, of_value, &[("key", "3"), ("/a", "1")]),
            Ok(false)
        );
    }

    #[test]
    fn what_cannot_be_decoded_passes_the_conditions_of_a_client_but_not_of_a_role() {
        let mut schemas = KnownSchemas::default();
        let too_complex = Err(crate::SchemaError::Unusable("too complex".to_owned()));
        schemas.store(SchemaId::Number(7), too_complex).unwrap();
        let headers = RecordHeaders::from_iter([(&b"h"[..], Some(&b"1"[..]))]);
        let mut record = crate::tests::record(Some(&[0, 0, 0, 0, 7, 2]), &headers);
        record.key = record.value;
        let format = MessageFormat::new(Some(Format::Avro), Some(Format::Auto));
        let payloads = PayloadWriter {
            format,
            schemas: &schemas,
        };
        for unknown in ["key", "prefix", "/a"] {
            let with_header = |text| filter(&[(unknown, "1"), ("h", text)]);
            assert_eq!(payloads.select(&record, &with_header("1").into()), Ok(true));
            assert_eq!(
                payloads.select(&record, &with_header("2").into()),
                Ok(false)
            );
            let mut of_role = ReadFilter::default();
            for (allowed, expected) in [(with_header("1"), false), (filter(&[("h", "1")]), true)] {
                let required = of_role.required.entry("t".parse().unwrap()).or_default();
                required.insert(allowed);
                assert_eq!(payloads.select(&record, &of_role), Ok(expected));
            }
        }
    }

    #[test]
    fn without_a_registry_a_value_with_a_schema_passes_the_filter_of_a_client() {
        let record = crate::tests::record(Some(&[0, 0, 0, 0, 7, 2]), RecordHeaders::empty());
        let payloads = PayloadWriter {
            format: MessageFormat::new(None, None),
            schemas: &KnownSchemas::new(false),
        };
        let by_value = filter(&[("/a", "1")]);
        assert_eq!(payloads.select(&record, &by_value.clone().into()), Ok(true));
        let mut of_role = ReadFilter::default();
        let topic = record.topic.parse().unwrap();
        of_role.required.insert(topic, [by_value].into());
        assert_eq!(payloads.select(&record, &of_role), Ok(false));
    }

    #[tokio::test]
    async fn a_value_that_is_too_long_only_with_its_defaults_is_compared_without_them() {
        let text = format!(
            "syntax = 'proto3'; message All {{ int32 a = 1; repeated Item b = 2; int32 c = 3; }} \
             message Item {{ int32 {} = 1; }}",
            "n".repeat(500)
        );
        let document = serde_json::json!({"schemaType": "PROTOBUF", "schema": text});
        let paths = [("/schemas/ids/7".to_owned(), document.to_string())];
        let registry = crate::tests::serve_paths(paths.into(), crate::tests::CACHE_BYTES).await;
        // `a` is 1, and `b` has 1,000 empty items.
        let value = [vec![0, 0, 0, 0, 7, 0, 8, 1], [18, 0].repeat(1_000)].concat();
        let headers = RecordHeaders::default();
        let (_, schemas) = crate::tests::fetch(&registry, &value, &headers).await;
        let payloads = PayloadWriter {
            format: MessageFormat::new(None, Some(Format::Auto)),
            schemas: &schemas,
        };
        let record = crate::tests::record(Some(&value), &headers);
        let results = [("/a", "1"), ("/a", "2"), ("/c", "0")].map(|it| {
            RecordFields::new(&record, payloads, Audience::Reader).matches_all(&filter(&[it]))
        });
        assert!(results == [Match::Yes, Match::No, Match::Unknown].map(Ok));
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
