//! Checks that the OpenAPI document describes the bodies as they are parsed.

use super::API;
use super::input::ConsumeOnceRequest;
use super::produce_input;
use crate::http::input::FieldErrors;
use crate::http::openapi::test_bodies::check_body;

#[test]
fn bodies_are_described_with_the_fields_that_are_parsed() {
    check_body(&API, "ConsumeOnceRequest", |body| {
        let group = |_: &_| Ok("g".parse().unwrap());
        ConsumeOnceRequest::parse(Some(body), group, FieldErrors::default()).map(drop)
    });
    check_body(&API, "ProduceOneRequest", |body| {
        let body = serde_json::to_vec(&body).unwrap().into();
        produce_input::parse(&body, FieldErrors::default()).map(drop)
    });
}
