//! Tests the parser of produce requests.

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::json;
use sluice_calls::problem::Problem;
use sluice_http::input::FieldErrors;
use sluice_http::input::test_inputs::{
    any_json, assert_hundred_errors, assert_parsed_or_refused, error_fields, object_with,
};
use sluice_kafka::ProducerRecord;
use sluice_types::{Partition, Timestamp};

use super::API;
use super::body::{parse, parse_single};
use super::single::MEMBERS;
use crate::tests::{described_alone, example_of};

fn parse_produce(body: &str) -> Result<Vec<ProducerRecord>, Problem> {
    let body = Bytes::from(body.to_owned());
    parse(&body, 10, FieldErrors::default()).map(|body| body.records)
}

#[test]
fn records_are_slices_of_the_request_body() {
    let records = parse_produce(
        r#" {"records": [ {"value" : {"b": 1.0,  "a":1e9} , "key":"\u0041", "partition":2.0},
                          {"key":null, "timestamp": 5, "headers": {"a": null, "b": ""}} ] } "#,
    )
    .unwrap();
    let [first, second] = &records[..] else {
        panic!("{records:?}");
    };
    assert_eq!(
        first.value.as_deref(),
        Some(&br#"{"b": 1.0,  "a":1e9}"#[..])
    );
    assert_eq!(first.key.as_deref(), Some(&br#""\u0041""#[..]));
    assert_eq!(first.partition.map(Partition::get), Some(2));
    assert_eq!((&second.key, &second.value), (&None, &None));
    assert_eq!(second.timestamp, Some(Timestamp::from_millis(5)));
    assert_eq!(second.headers.len(), 2);
    assert!(!second.may_be_empty);
}

#[test]
fn the_body_is_described_with_the_fields_that_are_parsed() {
    parse_produce(&example_of(&API, "ProduceRequest").to_string()).unwrap();
    let document = described_alone(&API);
    for (name, body) in [
        ("ProduceRequest", r#"{"x": 1}"#),
        ("NewRecord", r#"{"records": [{"x": 1}]}"#),
    ] {
        let problem = parse_produce(body).unwrap_err();
        let message = problem.extensions["errors"][0]["message"].as_str().unwrap();
        let mut parsed: Vec<&str> = message
            .split_once("which has ")
            .unwrap()
            .1
            .split(", ")
            .collect();
        parsed.sort_unstable();
        let schema = &document["components"]["schemas"][name];
        assert_eq!(schema["additionalProperties"], false, "{name}");
        let described: Vec<_> = schema["properties"].as_object().unwrap().keys().collect();
        assert_eq!(described, parsed, "{name}");
    }
}

#[test]
fn a_single_record_is_described_with_the_fields_that_are_parsed() {
    let mut errors = FieldErrors::default();
    parse_single(&MEMBERS, &Bytes::from(r#"{"x": 1}"#), &mut errors).unwrap();
    let (_, known) = errors.0[0].message.split_once("which has ").unwrap();
    let mut parsed = Vec::from_iter(known.split(", "));
    parsed.sort_unstable();
    let document = described_alone(&crate::replies::API);
    let described = document["components"]["schemas"]["RequestRecord"]["properties"].as_object();
    assert_eq!(Vec::from_iter(described.unwrap().keys()), parsed);
}

#[test]
fn at_most_a_hundred_field_errors_of_records_are_reported() {
    let parse = |body: String| parse(&body.into(), 10_000, FieldErrors::default());
    let records = |count: usize| format!(r#"{{"records":[{}]}}"#, vec!["7"; count].join(","));
    assert_eq!(error_fields(parse(records(100))).len(), 100);
    assert_hundred_errors(parse(records(5_000)));
    assert_hundred_errors(parse(object_with(200_000, "0")));
}

proptest! {
    #[test]
    fn no_document_makes_the_parser_panic(body in any_json()) {
        assert_parsed_or_refused(parse_produce(&body.to_string()));
        let records = json!({"records": [{"key": 1, "headers": body.clone()}, body]});
        assert_parsed_or_refused(parse_produce(&records.to_string()));
    }

    #[test]
    fn no_bytes_make_the_parser_panic(bytes in prop::collection::vec(any::<u8>(), 0..256)) {
        drop(parse(&bytes.into(), 10, FieldErrors::default()));
    }
}
