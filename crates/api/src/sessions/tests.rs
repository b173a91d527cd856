//! Tests the parsers of requests to sessions.

use proptest::prelude::*;
use serde_json::{Value, json};
use sluice_actors::{Commit, Seek};
use sluice_api_types::sessions::AssignRequest;
use sluice_calls::problem::{Code, Problem};
use sluice_formats::HeadersFormat;
use sluice_http::input::test_inputs::{
    any_json, assert_hundred_errors, assert_parsed_or_refused, error_fields, object_with,
};
use sluice_http::input::{FieldErrors, Fields, json};
use sluice_kafka::SeekTarget;
use sluice_types::{AssignmentStrategy, Format, OffsetReset, Partitions, Timestamp};

use super::subscribe::Subscription;
use super::{API, commit, consume, seek, subscribe};
use crate::tests::{described_alone, example_of};

fn subscribe(body: Value) -> Result<Subscription, Problem> {
    let defaults = subscribe::SessionDefaults {
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        offset_reset: OffsetReset::Latest,
    };
    subscribe::parse(Some(body), defaults, false, FieldErrors::default())
}

fn assign(body: Value) -> Result<Partitions, Problem> {
    let fields = Fields::<AssignRequest>::from_body(Some(body), FieldErrors::default());
    fields.parse().map(|body| body.topics.0)
}

#[test]
fn a_subscribe_needs_a_group_and_topics_and_fills_in_the_rest() {
    let spec = subscribe(json!({"group_id": "g", "topics": ["b", "a"]}))
        .unwrap()
        .spec;
    assert_eq!(spec.topics.len(), 2);
    assert_eq!(spec.auto_offset_reset, OffsetReset::Latest);
    assert_eq!(spec.session_timeout.as_millis(), 30_000);
    assert_eq!(spec.auto_commit_interval.as_millis(), 5_000);
    assert_eq!(spec.key_format, Format::String);
    assert_eq!(spec.client_id, "sluice");
    assert!(!spec.auto_commit);
    assert_eq!(error_fields(subscribe(json!({}))), ["group_id", "topics"]);
}

#[test]
fn null_counts_as_absent() {
    let body = json!({"group_id": "g", "topics": ["a"], "client_id": null, "consumer_id": null});
    let parsed = subscribe(body).unwrap();
    assert_eq!(parsed.spec.client_id, "sluice");
    assert!(parsed.id.is_none());
    assert_eq!(
        error_fields(subscribe(json!({"group_id": null, "topics": ["a"]}))),
        ["group_id"]
    );
}

#[test]
fn all_errors_of_a_subscribe_are_reported_at_once() {
    let body = json!({
        "group_id": "", "topics": ["a", "a", "b c", 4], "auto_offset_reset": "first",
        "session_timeout_ms": 999, "auto_commit": "yes", "auto_commit_interval_ms": 1.5,
        "isolation_level": 7, "key_format": "xml", "value_format": 1,
        "assignment_strategy": [], "client_id": "", "consumer_id": "a/b", "colour": "red",
    });
    assert_eq!(
        error_fields(subscribe(body)),
        [
            "group_id",
            "topics[1]",
            "topics[2]",
            "topics[3]",
            "auto_offset_reset",
            "session_timeout_ms",
            "auto_commit",
            "auto_commit_interval_ms",
            "isolation_level",
            "key_format",
            "value_format",
            "assignment_strategy",
            "client_id",
            "consumer_id",
            "colour",
        ]
    );
}

#[test]
fn limits_of_a_subscribe_are_inclusive() {
    let with = |topics: Vec<String>, timeout: i64| {
        subscribe(json!({"group_id": "g", "topics": topics, "session_timeout_ms": timeout}))
    };
    let names = |count: usize| (0..count).map(|n| format!("t{n}")).collect::<Vec<_>>();
    assert!(with(names(1_000), 1_000).is_ok());
    assert!(with(names(1), 3_600_000).is_ok());
    assert_eq!(error_fields(with(names(1_001), 1_000)), ["topics"]);
    assert_eq!(
        error_fields(with(names(0), 3_600_001)),
        ["topics", "session_timeout_ms"]
    );
}

#[test]
fn avro_needs_a_registry() {
    let body = json!({"group_id": "g", "topics": ["t"], "key_format": "avro"});
    let problem = subscribe(body).unwrap_err();
    assert_eq!(problem.code, Code::SchemaRegistryNotConfigured);
}

#[test]
fn an_id_that_is_a_path_or_belongs_to_all_clients_cannot_be_chosen() {
    for id in ["subscribe", ".", "..", "sluice.consume.1"] {
        let body = json!({"group_id": "g", "topics": ["t"], "consumer_id": id});
        assert_eq!(error_fields(subscribe(body)), ["consumer_id"], "{id}");
    }
}

fn parse_poll(body: Option<Value>) -> Result<consume::Consume, Problem> {
    consume::parse(body, FieldErrors::default())
}

#[test]
fn a_poll_without_a_body_has_defaults() {
    for body in [None, Some(json!({}))] {
        let consume = parse_poll(body).unwrap();
        let poll = &consume.poll;
        assert!(!poll.commit);
        assert_eq!(poll.wait.as_millis(), 30_000);
        assert_eq!(consume.max_records.get(), 500);
        assert_eq!(poll.max_bytes.get(), 1_048_576);
        assert_eq!(consume.headers_format, HeadersFormat::Object);
        assert_eq!(poll.after, None);
    }
}

#[test]
fn errors_of_a_poll_are_reported_at_once() {
    let body = json!({
        "timeout_ms": -1, "max_records": 0, "max_bytes_total": 67_108_865u64,
        "headers_format": "map", "after": "", "limit": 1,
    });
    assert_eq!(
        error_fields(parse_poll(Some(body))),
        [
            "timeout_ms",
            "max_records",
            "max_bytes_total",
            "headers_format",
            "after",
            "limit"
        ]
    );
    for body in [json!([]), json!(null), json!("x"), json!(1)] {
        assert_eq!(error_fields(parse_poll(Some(body))), ["body"]);
    }
}

#[test]
fn a_commit_names_offsets_or_a_cursor_or_nothing() {
    let parse = |body| commit::parse(body, FieldErrors::default());
    assert!(matches!(parse(None), Ok(Commit::Delivered)));
    assert!(matches!(parse(Some(json!({}))), Ok(Commit::Delivered)));
    assert!(matches!(parse(Some(json!({"cursor": "c"}))), Ok(Commit::Cursor(c)) if c == "c"));
    let empty = parse(Some(json!({"offsets": {}})));
    assert!(matches!(empty, Ok(Commit::Offsets(offsets)) if offsets.is_empty()));
    let some = parse(Some(json!({"offsets": {"orders": {"0": 10, "1": 15}}})));
    assert!(matches!(some, Ok(Commit::Offsets(offsets)) if offsets.len() == 2));
    assert!(parse(Some(json!({"up_to": {"a": {"0": 1}}}))).is_err());
    let both = json!({"offsets": {}, "cursor": "c"});
    assert_eq!(error_fields(parse(Some(both))), ["cursor"]);
}

#[test]
fn wrong_offsets_are_named_by_their_place() {
    let body =
        json!({"offsets": {"orders": {"0": -1, "x": 1, "1": "2"}, "a b": {"0": 1}, "t": [1]}});
    let mut found = error_fields(commit::parse(Some(body), FieldErrors::default()));
    found.sort();
    assert_eq!(
        found,
        [
            "offsets.a b",
            "offsets.orders.0",
            "offsets.orders.1",
            "offsets.orders.x",
            "offsets.t"
        ]
    );
}

/// The owner can run another release.
#[test]
fn commits_and_seeks_keep_their_form_between_nodes() {
    let body = json!({"offsets": {"t": {"0": 5}}});
    let commit = commit::parse(Some(body.clone()), FieldErrors::default()).unwrap();
    assert_eq!(json!(commit), json!({"Offsets": {"t": {"0": 5}}}));
    let input = seek::parse(Some(body), FieldErrors::default()).unwrap();
    assert_eq!(
        json!(input.seek),
        json!({"Partitions": {"t": {"0": {"Offset": 5}}}})
    );
}

#[test]
fn a_seek_has_three_shapes() {
    let parse = |body: Value| seek::parse(Some(body), FieldErrors::default());
    let one = parse(json!({"topic": "t", "partition": 0, "offset": 5})).unwrap();
    assert!(one.single_partition.is_some());
    let topic = parse(json!({"topic": "t", "timestamp": 7})).unwrap();
    let at = SeekTarget::Timestamp(Timestamp::from_millis(7));
    assert!(matches!(topic.seek, Seek::Topic(_, target) if target == at));
    assert!(topic.single_partition.is_none());
    let many = parse(json!({"offsets": {"t": {"0": 5, "1": "latest"}}})).unwrap();
    let Seek::Partitions(targets) = many.seek else {
        panic!("not partitions");
    };
    assert_eq!(targets.len(), 2);
    assert_eq!(*targets.iter().last().unwrap().1, SeekTarget::Latest);
}

#[test]
fn a_seek_without_a_clear_target_is_refused() {
    let parse = |body: Value| error_fields(seek::parse(Some(body), FieldErrors::default()));
    assert_eq!(parse(json!({})), ["topic", "offset"]);
    assert_eq!(
        parse(json!({"topic": "t", "partition": -1, "offset": -1})),
        ["partition", "offset"]
    );
    assert_eq!(
        parse(json!({"topic": "t", "offset": 1, "timestamp": 1})),
        ["timestamp"]
    );
    assert_eq!(parse(json!({"topic": "t", "offset": "end"})), ["offset"]);
    assert_eq!(parse(json!({"topic": "t", "timestamp": -1})), ["timestamp"]);
    assert_eq!(parse(json!({"offsets": {}})), ["offsets"]);
    assert_eq!(
        parse(json!({"offsets": {"t": {"0": 1}}, "topic": "t"})),
        ["topic"]
    );
}

#[test]
fn an_assignment_is_not_empty() {
    let parse = assign;
    assert_eq!(
        parse(json!({"topics": {"orders": [0, 1, 1]}}))
            .unwrap()
            .len(),
        2
    );
    assert_eq!(error_fields(parse(json!({}))), ["topics"]);
    assert_eq!(error_fields(parse(json!({"topics": {}}))), ["topics"]);
    assert_eq!(
        error_fields(parse(json!({"topics": {"orders": []}}))),
        ["topics.orders"]
    );
    let wrong = json!({"topics": {"orders": [-1, "0"], "..": [0]}});
    let mut found = error_fields(parse(wrong));
    found.sort();
    assert_eq!(found, ["topics...", "topics.orders[0]", "topics.orders[1]"]);
}

/// A topic takes many times the memory of its name, and Kafka is asked about each one.
#[test]
fn the_number_of_topics_and_partitions_in_a_request_is_limited() {
    let topics = |count: usize, partitions: &Value| -> Value {
        (0..count)
            .map(|n| (format!("t{n}"), partitions.clone()))
            .collect()
    };
    let numbers: Vec<usize> = (0..101).collect();
    let by_number: Value = numbers.iter().map(|n| (n.to_string(), json!(7))).collect();
    for (count, partitions, is_accepted) in
        [(1_000, 10, true), (1_001, 1, false), (100, 101, false)]
    {
        let listed = topics(count, &json!(numbers[..partitions]));
        let assigned = assign(json!({"topics": listed}));
        assert_eq!(assigned.is_ok(), is_accepted);
        let mut each = by_number.clone();
        each.as_object_mut()
            .unwrap()
            .retain(|n, _| n.parse::<usize>().unwrap() < partitions);
        let offsets = json!({"offsets": topics(count, &each)});
        assert_eq!(
            commit::parse(Some(offsets.clone()), FieldErrors::default()).is_ok(),
            is_accepted
        );
        let sought = seek::parse(Some(offsets), FieldErrors::default());
        if is_accepted {
            assert!(sought.is_ok())
        } else {
            assert_eq!(error_fields(sought), ["offsets"])
        }
    }
}

#[test]
fn at_most_a_hundred_field_errors_of_a_poll_are_reported() {
    let body = json::parse(object_with(200_000, "0").as_bytes());
    assert_hundred_errors(parse_poll(body.ok()));
}

#[test]
fn a_body_may_be_left_out_but_is_never_null() {
    let document = described_alone(&API);
    for (name, schema) in [("consume", "ConsumeRequest"), ("commit", "CommitRequest")] {
        let path = format!("/api/consumers/{{id}}/{name}");
        let body = &document["paths"][&path]["post"]["requestBody"];
        let reference = format!("#/components/schemas/{schema}");
        let described = &body["content"]["application/json"]["schema"];
        assert_eq!(*described, json!({"$ref": reference}));
        assert_ne!(body["required"], true, "{name}");
    }
}

#[test]
fn the_examples_of_bodies_are_accepted() {
    let example = |name| example_of(&API, name);
    subscribe(example("SubscribeRequest")).unwrap();
    parse_poll(Some(example("ConsumeRequest"))).unwrap();
    commit::parse(Some(example("CommitRequest")), FieldErrors::default()).unwrap();
    seek::parse(Some(example("SeekRequest")), FieldErrors::default()).unwrap();
    assign(example("AssignRequest")).unwrap();
}

proptest! {
    #[test]
    fn no_document_makes_a_parser_panic(body in any_json()) {
        assert_parsed_or_refused(subscribe(body.clone()));
        assert_parsed_or_refused(parse_poll(Some(body.clone())));
        assert_parsed_or_refused(commit::parse(Some(body.clone()), FieldErrors::default()));
        assert_parsed_or_refused(seek::parse(Some(body.clone()), FieldErrors::default()));
        assert_parsed_or_refused(assign(body));
    }
}
