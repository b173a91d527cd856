//! Checks that the OpenAPI document describes the bodies as they are parsed.

use super::API;
use super::input;
use crate::http::input::FieldErrors;
use crate::http::openapi::test_bodies::check_body;

#[test]
fn bodies_are_described_with_the_fields_that_are_parsed() {
    check_body(&API, "ProduceRequest", |body| {
        let body = serde_json::to_vec(&body).unwrap().into();
        input::parse(&body, 10, FieldErrors::default()).map(drop)
    });
}
