//! Tests the error responses, and generates docs/reference/errors.md for `make reference`.

use std::collections::BTreeSet;
use std::fmt::Write;

use expect_test::expect_file;
use serde_json::json;
use sluice_api_types::problem::{Entry, SECTIONS};
use sluice_kafka::{Error, RecordError};
use sluice_types::{Limit, Partitions};

use super::*;

#[test]
fn every_code_is_listed_once_and_has_an_error_status() {
    let codes: BTreeSet<&str> = Code::ALL.iter().map(|code| code.info().code).collect();
    assert_eq!(codes.len(), Code::ALL.len());
    for code in Code::ALL {
        let info = code.info();
        assert!((400..600).contains(&info.status));
        let has_retry_after = matches!(info.status, 429 | 503);
        assert_eq!(info.retry_after.is_some(), has_retry_after, "{}", info.code);
        // Whoever sees `Retry-After` repeats the request.
        let is_safe = code.applied().is_temporary_refusal();
        assert!(is_safe || !has_retry_after, "{}", info.code);
        assert_eq!(Code::from_name(info.code), Some(code));
    }
}

#[test]
fn a_problem_has_the_members_of_the_contract() {
    let partitions: Partitions = serde_json::from_str(r#"{"orders":[7]}"#).unwrap();
    let problem = Problem::from(Error::NotAssigned(partitions));
    let body = problem.body();
    assert_eq!(body["code"], "partition_not_assigned");
    assert_eq!(body["status"], 409);
    assert_eq!(body["type"], "urn:sluice:error:partition_not_assigned");
    assert_eq!(body["partitions"], json!({"orders": [7]}));
    assert!(body["title"].is_string() && body["detail"].is_string());
}

#[test]
fn the_cause_of_an_internal_error_is_only_logged() {
    let problem = Problem::from(Error::Internal("index 3 of 2".to_owned()));
    assert!(!problem.body().to_string().contains("index 3"));
    assert_eq!(problem.cause.as_deref(), Some("index 3 of 2"));
}

#[test]
fn an_inconsistent_protocol_names_its_possible_causes() {
    let problem = Problem::from(Error::InconsistentProtocol);
    assert!(problem.detail.contains("assignment_strategy"));
    assert!(problem.detail.contains("queue"));
}

#[test]
fn a_limit_has_the_status_429_and_its_own_name() {
    let mut names = BTreeSet::new();
    for limit in Limit::ALL {
        let body = Problem::from(*limit).body();
        assert_eq!(body["status"], 429);
        assert_eq!(body["limit_name"], limit.name());
        assert!(names.insert(limit.name()), "{limit:?}");
    }
}

#[test]
fn the_error_of_a_record_names_the_limit() {
    let record = produced_record(&Err(RecordError::BufferFull), &"orders".parse().unwrap());
    let error = &json!(record)["error"];
    assert_eq!(error["code"], "overloaded");
    assert_eq!(error["limit_name"], "limits.produce_buffer_bytes");
}

fn describe(page: &mut String, (code, [cause, retry, action]): Entry) {
    let name = code.info().code;
    let status = code.info().status;
    write!(page, "\n### `{name}`\n\n**{status}.** {cause}").unwrap();
    if !action.is_empty() {
        write!(page, " {action}").unwrap();
    }
    if retry.is_empty() {
        let may_be_applied = matches!(code.applied(), Applied::Unknown | Applied::Failed);
        assert!(!may_be_applied, "{name} needs a text for `retry`");
    } else {
        write!(page, " **Retry:** {retry}").unwrap();
    }
    page.push('\n');
    let mut separator = "\n";
    for limit in Limit::ALL {
        if Problem::from(*limit).code == code {
            writeln!(page, "{separator}- `{}`: {limit}.", limit.name()).unwrap();
            separator = "";
        }
    }
}

#[test]
fn the_docs_page_is_up_to_date() {
    const MARK: &str =
        "<!-- `make reference` generates the rest from crates/api-types/src/problem/code.rs. -->\n";
    let current = include_str!("../../../../docs/reference/errors.md");
    let mut page = format!("{}{MARK}", current.split_once(MARK).unwrap().0);
    for (heading, codes) in SECTIONS {
        writeln!(page, "\n## {heading}").unwrap();
        for entry in *codes {
            describe(&mut page, *entry);
        }
    }
    expect_file!["../../../../docs/reference/errors.md"].assert_eq(&page);
}
