//! Keeps the headers of a record in one buffer, and writes them as JSON. A record of one megabyte
//! can have half a million headers.

use std::collections::HashMap;

use sluice_runtime::work;
use sluice_types::RecordHeaders;

use super::encode::{write_base64, write_integer};
use super::escape::{write_string, write_string_if_utf8};
use super::readable::is_readable_name;

/// Writes the headers of a record as a JSON object: `,"headers":{…}`. If several headers have the
/// same name, the object has the last one. If it lacks any header, `all_headers` follows.
pub fn write_headers_object(out: &mut Vec<u8>, headers: &RecordHeaders) {
    if !reserve(headers) {
        return;
    }
    out.extend_from_slice(b",\"headers\":{");
    let mut binary_names = Vec::new();
    let mut is_first = true;
    let mut omitted = 0;
    let mut has_repeated = false;
    let is_overridden = overridden(headers);
    for (index, header) in headers.iter().enumerate() {
        if is_overridden(index, header.name) {
            has_repeated = true;
            continue;
        }
        let name = String::from_utf8_lossy(header.name);
        if !is_readable_name(&name) {
            omitted += 1;
            continue;
        }
        if !is_first {
            out.push(b',');
        }
        is_first = false;
        write_string(out, &name);
        out.push(b':');
        if !write_header_value(out, header.value) {
            binary_names.push(name);
        }
    }
    out.push(b'}');
    if !binary_names.is_empty() {
        out.extend_from_slice(b",\"binary_headers\":[");
        for (index, name) in binary_names.into_iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write_string(out, &name);
        }
        out.push(b']');
    }
    if omitted > 0 {
        out.extend_from_slice(b",\"omitted_headers\":");
        write_integer(out, omitted);
    }
    if has_repeated || omitted > 0 {
        write_list(out, b",\"all_headers\":[", headers);
    }
}

/// Reports the work for the headers. Returns `false` if it must stop.
fn reserve(headers: &RecordHeaders) -> bool {
    const COST_OF_HEADER: usize = 64;
    let cost = COST_OF_HEADER * headers.len();
    cost == 0 || (work::spend(cost).is_ok() && work::temporary(|| work::allocate(cost)).is_ok())
}

/// Returns a function that takes a header's index and name, and returns whether a later header has
/// the same name.
fn overridden(headers: &RecordHeaders) -> impl Fn(usize, &[u8]) -> bool {
    /// Up to this number of headers, comparing all names is faster than building a map.
    const MAX_COMPARED: usize = 16;
    let names = || headers.iter().map(|header| header.name).enumerate();
    let last_of_name: Option<HashMap<&[u8], usize>> = (headers.len() > MAX_COMPARED)
        .then(|| names().map(|(index, name)| (name, index)).collect());
    move |index, name| match &last_of_name {
        Some(last) => last.get(name) != Some(&index),
        None => names().skip(index + 1).any(|(_, later)| later == name),
    }
}

/// Writes all headers of a record as a JSON array, in their order: `,"headers":[…]`.
pub(super) fn write_headers_list(out: &mut Vec<u8>, headers: &RecordHeaders) {
    write_list(out, b",\"headers\":[", headers);
}

fn write_list(out: &mut Vec<u8>, start: &[u8], headers: &RecordHeaders) {
    if !reserve(headers) {
        return;
    }
    out.extend_from_slice(start);
    for (index, header) in headers.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"key\":");
        write_string(out, &String::from_utf8_lossy(header.name));
        out.extend_from_slice(b",\"value\":");
        if !write_header_value(out, header.value) {
            out.extend_from_slice(b",\"value_encoding\":\"base64\"");
        }
        out.push(b'}');
    }
    out.push(b']');
}

/// Writes a header's value. Returns false if the value is not text and was written as base64.
fn write_header_value(out: &mut Vec<u8>, value: Option<&[u8]>) -> bool {
    match value {
        None => out.extend_from_slice(b"null"),
        Some(bytes) => {
            let is_text = write_string_if_utf8(out, bytes);
            if !is_text {
                write_base64(out, bytes);
            }
            return is_text;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn headers_are_read_back_in_order() {
        let given: Vec<(&[u8], Option<&[u8]>)> = vec![
            (b"a", Some(b"1")),
            (b"", None),
            (b"", Some(b"")),
            (b"long", None),
            (b"a", Some(b"22")),
        ];
        let mut headers: RecordHeaders = given.iter().copied().collect();
        let got: Vec<_> = headers
            .iter()
            .map(|header| (header.name, header.value))
            .collect();
        assert_eq!(got, given);
        assert_eq!((headers.len(), headers.size()), (5, 9));
        headers.clear();
        assert_eq!(headers, *RecordHeaders::empty());
    }

    fn written(
        headers: &[(&[u8], Option<&[u8]>)],
        write: fn(&mut Vec<u8>, &RecordHeaders),
    ) -> Value {
        let mut out = b"{\"\":0".to_vec();
        write(&mut out, &headers.iter().copied().collect());
        out.push(b'}');
        serde_json::from_slice(&out).unwrap()
    }

    #[test]
    fn an_object_has_the_last_of_repeated_headers_and_then_also_the_list() {
        let headers: [(&[u8], Option<&[u8]>); 4] = [
            (b"a", Some(b"1")),
            (b"b", None),
            (b"a", Some(b"2")),
            (b"c", Some(b"\xff")),
        ];
        let got = written(&headers, write_headers_object);
        assert_eq!(got["headers"], json!({"a":"2","b":null,"c":"/w=="}));
        assert_eq!(got["binary_headers"], json!(["c"]));
        let list = written(&headers, write_headers_list);
        assert_eq!(got["all_headers"], list["headers"]);
        let distinct = written(&headers[1..], write_headers_object);
        assert_eq!(distinct.get("all_headers"), None);
    }

    #[test]
    fn a_list_has_all_headers_in_order() {
        let headers: [(&[u8], Option<&[u8]>); 3] =
            [(b"a", Some(b"1")), (b"a", None), (b"c", Some(b"\xff"))];
        let expected = json!([{"key":"a","value":"1"},{"key":"a","value":null},
            {"key":"c","value":"/w==","value_encoding":"base64"}]);
        assert_eq!(written(&headers, write_headers_list)["headers"], expected);
    }

    /// If each name were compared with all others, this would take minutes.
    #[test]
    fn many_headers_are_written_as_few_are() {
        let texts: Vec<String> = (0..200_000).map(|n| n.to_string()).collect();
        let name = |n: usize| texts[n % 120_000].as_bytes();
        let headers: Vec<(&[u8], Option<&[u8]>)> = (0..texts.len())
            .map(|n| (name(n), Some(texts[n].as_bytes())))
            .collect();
        let got = written(&headers, write_headers_object);
        let got = got["headers"].as_object().unwrap();
        assert_eq!(got.len(), 120_000);
        assert_eq!(
            (&got["0"], &got["119999"]),
            (&json!("120000"), &json!("119999"))
        );
    }

    #[test]
    fn a_name_that_parsers_refuse_stands_in_the_list_only() {
        let long = "n".repeat(50_001);
        let headers: [(&[u8], Option<&[u8]>); 3] =
            [(b"a", Some(b"1")), (b"\0b", None), (long.as_bytes(), None)];
        let got = written(&headers, write_headers_object);
        assert_eq!(
            (&got["headers"], &got["omitted_headers"]),
            (&json!({"a":"1"}), &json!(2))
        );
        assert_eq!(got["all_headers"].as_array().unwrap().len(), 3);
        let got = written(&headers, write_headers_list);
        assert_eq!(got["headers"].as_array().unwrap().len(), 3);
        assert!(got.get("omitted_headers").is_none());
    }
}
