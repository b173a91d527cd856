//! Reads the headers of a record from the JSON of a client.

use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use sluice_types::RecordHeaders;

use super::{decode_base64, json_type_name, parse_string};
use crate::json::is_readable_name;

/// The maximum number of errors that are reported for the headers of one record.
const MAX_HEADER_ERRORS: usize = 16;

/// Describes why [`parse_string`] cannot read a text that must be a string.
fn expected_string_message(text: &str, expected: &str) -> String {
    match json_type_name(text.as_bytes()) {
        "a string" => "has an invalid escape sequence".to_owned(),
        kind => format!("must be {expected}, not {kind}"),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeadersError {
    /// Where the error is within the record, for example `headers[0].value`.
    pub path: String,
    /// What is wrong there.
    pub message: String,
}

/// Reads the members `headers`, `binary_headers` and `all_headers` of a record, which must be valid
/// JSON.
///
/// `headers` is `[{"key", "value"}]` or `{"key": "value"}`. Values are strings or null. A value is
/// base64 if its entry has `"value_encoding": "base64"`, or if `binary_headers` lists its name.
/// `all_headers` is the list that a read has returned beside the object.
///
/// # Errors
/// All errors of one member, but not more than 16.
pub fn read_headers(
    headers: Option<&[u8]>,
    binary_headers: Option<&[u8]>,
    all_headers: Option<&[u8]>,
) -> Result<RecordHeaders, Vec<HeadersError>> {
    let binary_names = binary_headers.map(serde_json::from_slice).transpose();
    let Ok(binary_names) = binary_names else {
        return Err(vec![HeadersError {
            path: "binary_headers".to_owned(),
            message: "must be a list of names".to_owned(),
        }]);
    };
    let headers = headers.map(|it| read_member("headers", it, binary_names.unwrap_or_default()));
    let all = all_headers.map(|it| read_member("all_headers", it, HashSet::new()));
    Ok(match (headers.transpose()?, all.transpose()?) {
        (Some(headers), Some(all)) => restore_omitted(&headers, &all),
        (headers, all) => headers.or(all).unwrap_or_default(),
    })
}

fn read_member(
    member: &'static str,
    text: &[u8],
    binary_names: HashSet<String>,
) -> Result<RecordHeaders, Vec<HeadersError>> {
    let mut reader = HeadersVisitor {
        member,
        headers: RecordHeaders::default(),
        binary_names,
        errors: Vec::new(),
    };
    let mut json = serde_json::Deserializer::from_slice(text);
    if !matches!(text.first(), Some(b'[' | b'{')) {
        let message = format!("must be a list or an object, not {}", json_type_name(text));
        reader.add_error(String::new(), message);
    } else if json.deserialize_any(&mut reader).is_err() {
        reader.add_error(String::new(), "cannot be read");
    }
    if reader.errors.is_empty() {
        Ok(reader.headers)
    } else {
        Err(reader.errors)
    }
}

/// Returns `all` without the names that the client has changed or removed in `headers`, followed by
/// those that it has changed or added.
fn restore_omitted(headers: &RecordHeaders, all: &RecordHeaders) -> RecordHeaders {
    let last_sent: HashMap<_, _> = headers.iter().map(|it| (it.name, it.value)).collect();
    let last_read: HashMap<_, _> = all.iter().map(|it| (it.name, it.value)).collect();
    let is_unchanged = |name: &[u8]| match last_sent.get(name) {
        Some(sent) => last_read.get(name) == Some(sent),
        // No object has had such a name, so the client has not removed it.
        None => !is_readable_name(&String::from_utf8_lossy(name)),
    };
    let kept = all.iter().filter(|header| is_unchanged(header.name));
    let added = headers.iter().filter(|header| !is_unchanged(header.name));
    kept.chain(added).map(|it| (it.name, it.value)).collect()
}

struct HeadersVisitor {
    member: &'static str,
    headers: RecordHeaders,
    binary_names: HashSet<String>,
    errors: Vec<HeadersError>,
}

impl HeadersVisitor {
    fn add_error(&mut self, path: String, message: impl Into<String>) {
        if self.errors.len() < MAX_HEADER_ERRORS {
            let path = format!("{}{path}", self.member);
            let message = message.into();
            self.errors.push(HeadersError { path, message });
        }
    }

    fn read_list_entry(&mut self, at: usize, raw: &RawValue) {
        let text = raw.get();
        if !text.starts_with('{') {
            let message = format!("must be an object, not {}", json_type_name(text.as_bytes()));
            return self.add_error(format!("[{at}]"), message);
        }
        let mut json = serde_json::Deserializer::from_str(text);
        let Ok(entry) = json.deserialize_map(HeaderEntryVisitor) else {
            return self.add_error(format!("[{at}]"), "cannot be read");
        };
        for name in &entry.unknown {
            let message = "is not a field of a header; the fields are key, value, value_encoding";
            self.add_error(format!("[{at}].{name}"), message);
        }
        if let Some(name) = &entry.repeated {
            self.add_error(format!("[{at}].{name}"), "must be given only once");
        }
        let encoding = entry.encoding.map_or("null", RawValue::get);
        let is_base64 = encoding == "\"base64\"";
        if !is_base64 && encoding != "null" {
            self.add_error(format!("[{at}].value_encoding"), "must be \"base64\"");
        }
        let Some(key) = entry.key else {
            return self.add_error(format!("[{at}].key"), "is required");
        };
        match parse_string(key.get().as_bytes()) {
            None => {
                self.add_error(
                    format!("[{at}].key"),
                    expected_string_message(key.get(), "a string"),
                );
            }
            Some(key) => self.read_header(&key, entry.value, is_base64, || format!("[{at}].value")),
        }
    }

    fn read_header(
        &mut self,
        name: &str,
        value: Option<&RawValue>,
        is_base64: bool,
        path: impl Fn() -> String,
    ) {
        let text = value.map(RawValue::get).filter(|text| *text != "null");
        match text.map(|text| (text, parse_string(text.as_bytes()))) {
            None => self.headers.push(name.as_bytes(), None),
            Some((_, Some(value))) if is_base64 || self.binary_names.contains(name) => {
                match decode_base64(&value) {
                    Ok(bytes) => self.headers.push(name.as_bytes(), Some(&bytes)),
                    Err(_) => self.add_error(path(), "must be base64 in the standard alphabet"),
                }
            }
            Some((_, Some(value))) => self.headers.push(name.as_bytes(), Some(value.as_bytes())),
            Some((text, None)) => {
                self.add_error(path(), expected_string_message(text, "a string or null"));
            }
        }
    }
}

impl<'de> Visitor<'de> for &mut HeadersVisitor {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("headers")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let mut at = 0;
        while let Some(raw) = seq.next_element::<&RawValue>()? {
            self.read_list_entry(at, raw);
            at += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            let raw: &RawValue = map.next_value()?;
            self.read_header(&name, Some(raw), false, || format!(".{name}"));
        }
        Ok(())
    }
}

#[derive(Default)]
struct HeaderEntry<'a> {
    key: Option<&'a RawValue>,
    value: Option<&'a RawValue>,
    encoding: Option<&'a RawValue>,
    unknown: Vec<String>,
    repeated: Option<String>,
}

struct HeaderEntryVisitor;

impl<'de> Visitor<'de> for HeaderEntryVisitor {
    type Value = HeaderEntry<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a header")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<HeaderEntry<'de>, A::Error> {
        let mut entry = HeaderEntry::default();
        while let Some(name) = map.next_key::<String>()? {
            let member = match name.as_str() {
                "key" => &mut entry.key,
                "value" => &mut entry.value,
                "value_encoding" => &mut entry.encoding,
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    if entry.unknown.len() < MAX_HEADER_ERRORS {
                        entry.unknown.push(name);
                    }
                    continue;
                }
            };
            if member.replace(map.next_value()?).is_some() {
                entry.repeated = Some(name);
            }
        }
        Ok(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type ParsedHeaders = Vec<(String, Option<String>)>;

    fn read(text: &str) -> Result<ParsedHeaders, Vec<HeadersError>> {
        let text_of = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let headers = read_headers(Some(text.as_bytes()), None, None)?;
        let headers = headers.iter();
        Ok(headers
            .map(|it| (text_of(it.name), it.value.map(text_of)))
            .collect())
    }

    #[test]
    fn headers_are_a_list_or_an_object() {
        let expected: ParsedHeaders = vec![
            ("b".to_owned(), Some("é".to_owned())),
            ("a".to_owned(), None),
            ("b".to_owned(), Some(String::new())),
        ];
        let list =
            r#"[{"key":"b","value":"\u00e9"},{"value":null,"key":"a"},{"key":"b","value":""}]"#;
        assert_eq!(read(list), Ok(expected.clone()));
        assert_eq!(read(r#"[{"key":"a"}]"#), Ok(vec![expected[1].clone()]));
        let object = r#"{"b":"é","a":null}"#;
        assert_eq!(read(object), Ok(expected[..2].to_vec()));
        assert_eq!(read("[]"), Ok(Vec::new()));
    }

    #[test]
    fn a_name_keeps_all_its_values_unless_the_client_changes_it() {
        let all = br#"[{"key":"a","value":"1"},{"key":"b","value":"2"},{"key":"a","value":"3"}]"#;
        for (headers, expected) in [
            (None, "a=1 b=2 a=3"),
            (Some(r#"{"b":"2","a":"3"}"#), "a=1 b=2 a=3"),
            (Some(r#"{"c":"4","a":"3"}"#), "a=1 a=3 c=4"),
            (Some(r#"{"a":"1","b":"2"}"#), "b=2 a=1"),
            (Some("{}"), ""),
        ] {
            let read = read_headers(headers.map(str::as_bytes), None, Some(all)).unwrap();
            let pairs = read
                .iter()
                .map(|it| [it.name, it.value.unwrap()].join(&b'='));
            assert_eq!(
                Vec::from_iter(pairs).join(&b' '),
                expected.as_bytes(),
                "{headers:?}"
            );
        }
        let errors = read_headers(None, None, Some(b"[7]")).unwrap_err();
        assert_eq!(errors[0].path, "all_headers[0]");
    }

    #[test]
    fn all_header_errors_are_reported() {
        let places = |text: &str| -> Vec<String> {
            let errors = read(text).unwrap_err();
            errors
                .iter()
                .map(|error| error.path.replacen("headers", "", 1))
                .collect()
        };
        assert_eq!(places("7"), [""]);
        assert_eq!(places(r#"{"a":1,"b":"","c":[]}"#), [".a", ".c"]);
        let list = r#"[7,{"value":"x"},{"key":1},{"key":"a","value":{}},{"key":"a","size":1}]"#;
        let expected = ["[0]", "[1].key", "[2].key", "[3].value", "[4].size"];
        assert_eq!(places(list), expected);
        let list = r#"[{"key":"a","value":"?","value_encoding":"base64"},{"key":"a","value_encoding":"hex"}]"#;
        assert_eq!(places(list), ["[0].value", "[1].value_encoding"]);
        let half = read(r#"{"a":"\ud800"}"#).unwrap_err();
        assert_eq!(half[0].message, "has an invalid escape sequence");
        let many = format!("[{}]", vec!["7"; 1000].join(","));
        assert_eq!(places(&many).len(), MAX_HEADER_ERRORS);
    }
}
