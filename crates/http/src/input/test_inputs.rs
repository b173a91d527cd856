//! Provides inputs and checks for the tests of request parsers.

use proptest::prelude::*;
use serde_json::Value;

use sluice_calls::problem::{Code, Problem};

/// Returns the invalid fields of a refused request.
#[track_caller]
pub fn error_fields<T: std::fmt::Debug>(refused: Result<T, Problem>) -> Vec<String> {
    let problem = refused.expect_err("the request was accepted");
    assert_eq!(problem.code, Code::InvalidField);
    let errors = problem.extensions["errors"].as_array().unwrap().clone();
    errors
        .iter()
        .map(|error| error["field"].as_str().unwrap().to_owned())
        .collect()
}

pub fn object_with(members: usize, value: &str) -> String {
    let members = (0..members).map(|n| format!("\"{n}\":{value}"));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Checks that at most a hundred errors are listed, and that the last one says so.
#[track_caller]
pub fn assert_hundred_errors<T: std::fmt::Debug>(refused: Result<T, Problem>) {
    let reported = error_fields(refused);
    assert_eq!(reported.len(), 101);
    assert_eq!(reported[100], "request");
}

/// Checks that a parser succeeds, or returns an error that a client can correct.
pub fn assert_parsed_or_refused<T>(parsed: Result<T, Problem>) {
    if let Err(problem) = parsed {
        assert!(matches!(
            problem.code,
            Code::InvalidField | Code::SchemaRegistryNotConfigured
        ));
        assert!(!problem.detail.is_empty());
    }
}

/// Returns any JSON document, often with the names of fields.
pub fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
    ];
    let name = prop_oneof![
        "[a-z_]{1,12}",
        Just("topics".to_owned()),
        Just("offsets".to_owned()),
        Just("offset".to_owned()),
        Just("topic".to_owned()),
        Just("group_id".to_owned()),
        Just("timeout_ms".to_owned()),
        "[0-9]{1,12}",
    ];
    leaf.prop_recursive(4, 48, 6, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            prop::collection::vec((name.clone(), inner), 0..6)
                .prop_map(|members| members.into_iter().collect()),
        ]
    })
}
