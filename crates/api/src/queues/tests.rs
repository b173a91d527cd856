//! Tests the parsers of requests to queues.

use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};
use sluice_api_types::queues::{ExtendRequest, ReceiptsRequest, RejectRequest, ReleaseRequest};
use sluice_calls::problem::Problem;
use sluice_cluster::queues::Actions;
use sluice_cluster::queues::{QueueTemplate, Receive};
use sluice_formats::{HeadersFormat, MessageFormat};
use sluice_http::input::FieldErrors;
use sluice_http::input::test_inputs::{any_json, assert_parsed_or_refused, error_fields};
use sluice_queues::Outcome;
use sluice_queues::{Action, Receipt};
use sluice_types::{Format, QueueName, QueueSpec};

use super::finish::{self, FinishBody};
use super::receive::{self, ReceiveParameters};
use super::{API, configuration};
use crate::tests::example_of;

fn jobs() -> QueueName {
    "jobs".parse().unwrap()
}

fn receive(body: Value) -> Result<ReceiveParameters, Problem> {
    receive::parse(Some(body), &jobs(), true, FieldErrors::default())
}

type Finished = Result<(Vec<Receipt>, Actions), Problem>;

fn finish<Body: FinishBody>(body: Value) -> Finished {
    finish::parse::<Body>(Some(body), &jobs(), FieldErrors::default())
}

fn configuration(body: Value) -> Result<QueueSpec, Problem> {
    configuration::parse(Some(body), &jobs(), FieldErrors::default())
}

/// Nodes of two releases share a cluster during an upgrade.
#[test]
fn the_recorded_arguments_of_a_receive_can_be_read() {
    let recorded = r#"{
        "template": {"topics": ["orders"], "order": "key"},
        "receive": {"max_messages": 5, "worker": "w", "visibility": {"secs": 2, "nanos": 0}},
        "wait": {"secs": 1, "nanos": 0},
        "ack": [],
        "format": {"key": "string", "value": "string", "dialect": "Sluice",
                   "protobuf": {"names": "json", "defaults": false}},
        "headers_format": "Object"
    }"#;
    let body = json!({"topics": ["orders"], "order": "key", "max_records": 5, "worker": "w",
                      "visibility_ms": 2_000, "timeout_ms": 1_000, "ack": []});
    let queue = "jobs".parse().unwrap();
    let parsed = receive::parse(Some(body), &queue, false, FieldErrors::default());
    assert_eq!(parsed.unwrap(), serde_json::from_str(recorded).unwrap());
}

#[test]
fn a_receive_request_needs_no_field() {
    let defaults = receive::parse(None, &jobs(), true, FieldErrors::default()).unwrap();
    let expected = ReceiveParameters {
        template: QueueTemplate::default(),
        wait: Duration::from_secs(30),
        receive: Receive {
            max_messages: 1,
            worker: None,
            visibility: Duration::from_secs(60),
        },
        ack: None,
        format: MessageFormat::new(Some(Format::String), Some(Format::String)),
        headers_format: HeadersFormat::Object,
    };
    assert_eq!(defaults, expected);
    assert_eq!(receive(json!({"ack": []})).unwrap().ack, Some(Vec::new()));
}

#[test]
fn all_errors_of_a_receive_request_are_reported_at_once() {
    let body = json!({"topics": [], "max_records": 1001, "timeout_ms": -1, "visibility_ms": 999,
        "ack": ["x", 1], "value_format": "xml", "receipts": []});
    let expected = [
        "topics",
        "max_records",
        "timeout_ms",
        "visibility_ms",
        "ack[0]",
        "ack[1]",
        "value_format",
        "receipts",
    ];
    assert_eq!(error_fields(receive(body)), expected);
}

fn receipt() -> Receipt {
    serde_json::from_value(json!("AAEAAAACAAMAAAAAAAAAAAAAAAc")).unwrap()
}

#[test]
fn each_receipt_can_have_its_own_reason_and_delay() {
    let receipts = vec![receipt().to_text(&jobs()); 2];
    let mut body = json!({"receipts": receipts, "reason": "shared", "reasons": ["own", null]});
    let rejections = ["own", "shared"].map(|reason| Action::Reject(Some(reason.into())));
    let (_, actions) = finish::<RejectRequest>(body.clone()).unwrap();
    assert_eq!(actions, Actions::PerReceipt(rejections.into()));

    body["delays_ms"] = json!([null, 0]);
    let failure = Action::Fail {
        min_delay: Duration::ZERO,
        reason: Some("own".into()),
    };
    let later = Action::Postpone {
        delay: Duration::ZERO,
        reason: Some("shared".into()),
    };
    let (_, actions) = finish::<ReleaseRequest>(body).unwrap();
    assert_eq!(actions, Actions::PerReceipt(vec![failure, later]));
}

#[test]
fn reasons_and_delays_must_be_valid_and_match_the_receipts() {
    let text = receipt().to_text(&jobs());
    for (receipts, name, list, field) in [
        (2, "reasons", json!(["a"]), "reasons"),
        (1, "delays_ms", json!([]), "delays_ms"),
        (1, "reasons", json!("a"), "reasons"),
        (2, "reasons", json!(["a", ""]), "reasons[1]"),
        (1, "delays_ms", json!([-1]), "delays_ms[0]"),
        (251, "delays_ms", json!(vec![0; 251]), "delays_ms"),
    ] {
        let body = json!({"receipts": vec![&text; receipts], name: list});
        assert_eq!(error_fields(finish::<ReleaseRequest>(body)), [field]);
    }
}

#[test]
fn receipts_are_parsed_with_the_parameters_of_their_action() {
    let receipt = receipt();
    let text = receipt.to_text(&jobs());
    let seconds = Duration::from_secs;
    let later = |delay| Action::Postpone {
        delay,
        reason: None,
    };
    let failure = Action::Fail {
        min_delay: Duration::ZERO,
        reason: None,
    };
    for (parse, parameter, expected) in [
        (
            finish::<ReceiptsRequest> as fn(Value) -> Finished,
            None,
            Action::Acknowledge,
        ),
        (finish::<ReleaseRequest>, None, failure),
        (
            finish::<ReleaseRequest>,
            Some(("delay_ms", 0)),
            later(Duration::ZERO),
        ),
        (
            finish::<ReleaseRequest>,
            Some(("delay_ms", 5_000)),
            later(seconds(5)),
        ),
        (finish::<RejectRequest>, None, Action::Reject(None)),
        (finish::<ExtendRequest>, None, Action::Extend(seconds(60))),
        (
            finish::<ExtendRequest>,
            Some(("visibility_ms", 1_000)),
            Action::Extend(seconds(1)),
        ),
    ] {
        let mut body = json!({"receipts": [text]});
        if let Some((name, value)) = parameter {
            body[name] = value.into();
        }
        let parsed = parse(body).unwrap();
        assert_eq!(parsed, (vec![receipt], expected.into()));
    }
    let delayed = json!({"receipts": [text], "delay_ms": 1});
    assert_eq!(error_fields(finish::<RejectRequest>(delayed)), ["delay_ms"]);
    let missing = finish::<ReceiptsRequest>(json!({}));
    assert_eq!(error_fields(missing), ["receipts"]);
    let none = json!({"receipts": []});
    assert_eq!(error_fields(finish::<ReceiptsRequest>(none)), ["receipts"]);
}

#[test]
fn by_default_a_queue_retries_for_about_a_day() {
    let spec = configuration(json!({"topics": ["a"]})).unwrap();
    let of_receive = QueueSpec::new(spec.topics.clone(), spec.dead_letter_topic.clone());
    assert_eq!(spec, of_receive);
    assert_eq!(spec.retry.window().unwrap().as_secs() / 3_600, 24);
}

#[test]
fn the_settings_for_retries_are_checked() {
    let with = |name: &str, value: Value| configuration(json!({"topics": ["a"], name: value}));
    let unlimited = with("max_deliveries", json!("unlimited")).unwrap();
    assert_eq!(unlimited.retry.window(), None);
    let slow = with("backoff_ms", json!(600_000)).unwrap();
    assert_eq!(slow.retry.max_backoff_ms, 600_000);
    for (name, value) in [
        ("max_deliveries", json!(0)),
        ("max_deliveries", json!(10_001)),
        ("max_deliveries", json!("forever")),
        ("backoff_ms", json!(0)),
        ("max_backoff_ms", json!(0)),
        ("max_backoff_ms", json!(999)),
        ("alert_after_ms", json!(999)),
        ("rate_per_second", json!(0)),
        ("rate_per_second", json!(1_000_001)),
        ("max_in_flight", json!(0)),
        ("max_in_flight", json!(1.5)),
        // These lack `tenant_header`.
        ("tenant_rate_per_second", json!(1)),
        ("tenant_max_in_flight", json!(1)),
    ] {
        assert_eq!(error_fields(with(name, value)), [name]);
    }
}

#[test]
fn dead_letters_are_not_written_to_a_topic_of_their_queue() {
    let spec = configuration(json!({"topics": ["a", "b"]})).unwrap();
    assert_eq!(spec.dead_letter_topic.as_str(), "jobs.dead-letters");
    for body in [
        json!({"topics": ["a"], "dead_letter_topic": "a"}),
        json!({"topics": ["a", "jobs.dead-letters"]}),
    ] {
        assert_eq!(error_fields(configuration(body)), ["dead_letter_topic"]);
    }
    let body = json!({"topics": ["jobs.dead-letters"]});
    assert_eq!(error_fields(receive(body.clone())), ["topics"]);
    // An existing queue may have another dead-letter topic.
    let known = receive::parse(Some(body), &jobs(), false, FieldErrors::default());
    assert!(known.is_ok());
}

#[test]
fn dead_letters_are_not_written_to_an_internal_topic() {
    let with = |dead_letter_topic| {
        configuration(json!({"topics": ["a"], "dead_letter_topic": dead_letter_topic}))
    };
    for dead_letter_topic in ["__mine", "__consumer_offsets", "._mine"] {
        assert_eq!(error_fields(with(dead_letter_topic)), ["dead_letter_topic"]);
    }
    assert!(with("_mine").is_ok());
    let queue = "__mine".parse().unwrap();
    let body = json!({"topics": ["a"]});
    let put = configuration::parse(Some(body.clone()), &queue, FieldErrors::default());
    assert_eq!(error_fields(put), ["dead_letter_topic"]);
    let received = receive::parse(Some(body), &queue, true, FieldErrors::default());
    assert_eq!(error_fields(received), ["topics"]);
}

#[test]
fn the_errors_within_push_are_reported_with_their_paths() {
    let with = |push| configuration(json!({"topics": ["a"], "push": push}));
    let wrong = json!({"secret": "../a", "concurrency": 0, "method": "PUT"});
    let expected = ["push.url", "push.secret", "push.concurrency", "push.method"];
    assert_eq!(error_fields(with(wrong)), expected);
    assert_eq!(error_fields(with(json!("https://example.com"))), ["push"]);
}

#[test]
fn the_examples_of_bodies_are_accepted() {
    fn parse_example<Body: FinishBody>() -> Finished {
        let example = example_of(&API, &Body::name());
        let queue = "thumbnails".parse().unwrap();
        finish::parse::<Body>(Some(example), &queue, FieldErrors::default())
    }
    receive(example_of(&API, "ReceiveRequest")).unwrap();
    configuration(example_of(&API, "QueueConfiguration")).unwrap();
    parse_example::<ReceiptsRequest>().unwrap();
    parse_example::<ReleaseRequest>().unwrap();
    parse_example::<RejectRequest>().unwrap();
    parse_example::<ExtendRequest>().unwrap();
}

proptest! {
    #[test]
    fn no_body_makes_a_parser_panic(body in any_json()) {
        assert_parsed_or_refused(receive(body.clone()));
        assert_parsed_or_refused(finish::<ReleaseRequest>(body.clone()));
        assert_parsed_or_refused(configuration(body));
    }
}

#[test]
fn the_messages_of_a_deleted_queue_are_expired_whichever_node_finds_that() {
    let found_here = Problem::from(sluice_cluster::queues::Error::NotFound);
    let found_by_owner = serde_json::from_value(json!(found_here)).unwrap();
    for problem in [found_here, found_by_owner] {
        assert_eq!(super::finish::outcome_after(&problem), Outcome::Expired);
    }
    let unknown = sluice_calls::problem::outcome_unknown();
    assert_eq!(
        super::finish::outcome_after(&unknown),
        Outcome::NotConfirmed
    );
}
