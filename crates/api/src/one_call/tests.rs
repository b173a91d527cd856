//! Tests the parsers of the one-call API.

use std::time::Duration;

use serde_json::{Value, json};
use sluice_calls::problem::Problem;
use sluice_formats::MessageFormat;
use sluice_http::input::FieldErrors;
use sluice_http::input::test_inputs::error_fields;
use sluice_types::Format;

use super::consume::ConsumeParameters;
use super::{API, messages, produce};
use crate::tests::example_of;

fn parse(body: Value) -> Result<ConsumeParameters, Problem> {
    ConsumeParameters::parse(Some(body), FieldErrors::default())
}

#[track_caller]
fn fields(body: Value) -> Vec<String> {
    error_fields(parse(body))
}

#[test]
fn defaults_are_filled_in() {
    let consume = parse(json!({"topic": "t", "group_id": null})).unwrap();
    assert_eq!(consume.group_id.as_str(), "sluice-consumer-api-group.t");
    assert_eq!(consume.max_records.get(), 10);
    assert_eq!(consume.format, MessageFormat::new(None, None));
    assert_eq!(consume.timeout, Duration::from_secs(5));
    let named = json!({"topic": "t", "group_id": "g", "max_records": 1000, "timeout_ms": 250,
        "key_format": "binary", "value_format": "json"});
    let consume = parse(named).unwrap();
    assert_eq!(consume.group_id.as_str(), "g");
    assert_eq!(consume.max_records.get(), 1_000);
    assert_eq!(consume.timeout, Duration::from_millis(250));
    let format = MessageFormat::new(Some(Format::Binary), Some(Format::Json));
    assert_eq!(consume.format, format);
}

#[test]
fn fields_with_two_names_mean_the_same() {
    let short = json!({"topic": "t", "max_records": 7, "timeout_ms": 1500});
    let long = json!({"topic": "t", "max_messages": 7, "timeout": 1.5, "timeout_ms": null});
    assert_eq!(parse(short.clone()).unwrap(), parse(long.clone()).unwrap());
    let Value::Object(mut both) = short else {
        panic!("an object");
    };
    both.extend(long.as_object().cloned().unwrap());
    both.insert("timeout_ms".to_owned(), json!(1500));
    let expected = ["max_messages", "timeout"];
    assert_eq!(fields(Value::Object(both)), expected);
}

#[test]
fn the_number_of_newest_messages_has_two_names() {
    let parse = |text| messages::parse(text, FieldErrors::default());
    let query = parse("max_records=7&value_format=string").unwrap();
    assert_eq!(query, parse("limit=7&value_format=string").unwrap());
    assert_eq!(query.0.get(), 7);
    assert_eq!(query.1.value, Some(Format::String));
    assert_eq!(error_fields(parse("limit=7&max_records=7")), ["limit"]);
}

#[test]
fn all_errors_are_reported_at_once() {
    assert_eq!(fields(json!({})), ["topic"]);
    let body = json!({"topic": "a b", "group_id": "", "max_records": 0, "timeout_ms": -1, "x": 1});
    let expected = ["topic", "group_id", "max_records", "timeout_ms", "x"];
    assert_eq!(fields(body), expected);
    let over = json!({"topic": "t", "max_messages": 1001, "timeout": 300.5});
    assert_eq!(fields(over), ["max_messages", "timeout"]);
}

#[test]
fn a_call_that_expects_to_acknowledge_its_messages_is_refused() {
    let body = json!({"topic": "t", "ack": "none", "ack_timeout_ms": 1500});
    assert_eq!(fields(body), ["ack", "ack_timeout_ms"]);
}

#[test]
fn a_topic_too_long_for_a_group_of_its_name_needs_a_group() {
    let long = "t".repeat(249);
    assert_eq!(fields(json!({"topic": long})), ["group_id"]);
    assert!(parse(json!({"topic": long, "group_id": "g"})).is_ok());
}

#[test]
fn the_examples_of_bodies_are_accepted() {
    parse(example_of(&API, "ConsumeOnceRequest")).unwrap();
    let body = example_of(&API, "ProduceOneRequest").to_string().into();
    produce::parse(&body, FieldErrors::default()).unwrap();
}
