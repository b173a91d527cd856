//! Converts the errors of single records to error responses.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::json;
use sluice_api_types::produce::{ApiRecordError, ProducedRecord};
use sluice_formats::MissingSchema;
use sluice_kafka::{RecordError, RecordOutcome};
use sluice_types::{Limit, TopicName};

use super::{Code, Problem, to_sentence};

/// Which error a request gets if its records have several: the first one in this list that occurs.
/// If none of these occurs, it is the error of the first record.
const CODE_PRIORITY: [Code; 7] = [
    Code::OutcomeUnknown,
    Code::Internal,
    Code::KafkaTimeout,
    Code::KafkaUnavailable,
    Code::Overloaded,
    Code::KafkaAccessDenied,
    Code::TopicNotFound,
];

pub fn record_problem(error: &RecordError, topic: &TopicName) -> Problem {
    let new = |code, detail: Cow<'static, str>| Problem::new(code, detail);
    match error {
        RecordError::Invalid(what) => new(Code::InvalidRecord, to_sentence(what).into()),
        RecordError::InvalidBase64(what) => new(
            Code::InvalidBase64,
            format!("The {what} is not base64 in the standard alphabet: correct it.").into(),
        ),
        RecordError::SchemaNotFound(missing) => {
            let MissingSchema { schema, what, reason } = &**missing;
            let detail = match reason {
                Some(reason) => format!("The schema {schema} for the {what} cannot be used: {reason}."),
                None => format!("The schema registry does not have the schema {schema} for the {what}: register it, or correct {what}_schema."),
            };
            new(Code::SchemaNotFound, detail.into())
            .with("schema", schema.to_string())
            .with("parameter", format!("{what}_schema"))
        }
        RecordError::SchemaMismatch { what, mismatch } => new(
            Code::SchemaMismatch,
            format!("The {what} does not fit its schema: {mismatch}.").into(),
        ),
        RecordError::PartitionNotFound(partition) => new(
            Code::PartitionNotFound,
            format!("The topic has no partition {partition}: correct it, or leave it out.").into(),
        )
        .with("partitions", json!({ topic.as_str(): [partition] })),
        RecordError::TooLarge { limit: Some(limit) } => new(
            Code::RecordTooLarge,
            format!("The record has more than {limit} bytes: send less, or raise limits.record_bytes.").into(),
        )
        .with("limit", *limit),
        RecordError::TooLarge { limit: None } => new(
            Code::RecordTooLarge,
            "The record is larger than Kafka accepts: send less, or raise the topic's max.message.bytes.".into(),
        ),
        RecordError::TopicNotFound => new(
            Code::TopicNotFound,
            "Kafka no longer has the topic, and the record was not written.".into(),
        )
        .with("topics", json!([topic])),
        RecordError::AccessDenied(reason) => new(
            Code::KafkaAccessDenied,
            format!("Kafka refuses access: {reason}.").into(),
        ),
        RecordError::BufferFull => Limit::ProduceBufferBytes.into(),
        RecordError::KafkaUnavailable(reason) => {
            let detail =
                format!("Kafka did not accept the record, which was not written; try again: {reason}.");
            new(Code::KafkaUnavailable, detail.into())
        }
        RecordError::KafkaTimeout => new(
            Code::KafkaTimeout,
            "The record could not be sent in time, and was not written; try again.".into(),
        ),
        RecordError::OutcomeUnknown(what) => new(Code::OutcomeUnknown, to_sentence(what).into()),
        RecordError::Internal(cause) => Problem::internal(cause.clone()),
    }
}

/// Returns the error of a request whose records have all failed. The caller adds the member
/// `offsets`, which has the error of each record.
pub fn all_records_failed(errors: &[&RecordError], topic: &TopicName) -> Problem {
    let mut problems: Vec<Problem> = errors.iter().map(|e| record_problem(e, topic)).collect();
    let priority = |problem: &Problem| CODE_PRIORITY.iter().position(|code| *code == problem.code);
    let numbered = problems.iter().enumerate();
    let first = numbered
        .min_by_key(|(at, problem)| (priority(problem).unwrap_or(CODE_PRIORITY.len()), *at));
    let Some(at) = first.map(|(at, _)| at) else {
        return Problem::internal("a produce request without records has failed");
    };
    let mut problem = problems.swap_remove(at);
    if problem.code == Code::PartitionNotFound {
        let missing = errors.iter().filter_map(|error| match error {
            RecordError::PartitionNotFound(partition) => Some(partition),
            _ => None,
        });
        let missing: BTreeSet<_> = missing.collect();
        problem = problem.with("partitions", json!({ topic.as_str(): missing }));
    }
    if errors.len() > 1 {
        problem.detail = match problem.code {
            Code::OutcomeUnknown => format!(
                "None of the {} records was acknowledged. Those with outcome_unknown in offsets may have been written.",
                errors.len()
            )
            .into(),
            _ => format!(
                "None of the {} records was written; offsets has the cause for each. Record {at}: {}",
                errors.len(),
                problem.detail
            )
            .into(),
        };
    }
    problem
}

/// Returns the entry of a record in the response to a write.
pub fn produced_record(outcome: &RecordOutcome, topic: &TopicName) -> ProducedRecord {
    match outcome {
        Ok(written) => ProducedRecord {
            partition: Some(written.partition.get()),
            offset: Some(written.offset),
            timestamp: Some(written.timestamp.map(|time| time.as_millis())),
            error: None,
        },
        Err(error) => {
            let mut problem = record_problem(error, topic);
            let limit_name = problem.extensions.remove("limit_name");
            let code = problem.code.info().code.to_owned();
            let detail = problem.detail.into_owned();
            ProducedRecord {
                error: Some(ApiRecordError {
                    code,
                    detail,
                    limit_name,
                }),
                ..ProducedRecord::default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sluice_types::Partition;

    use super::*;

    fn topic() -> TopicName {
        "orders".parse().unwrap()
    }

    fn all_errors() -> Vec<RecordError> {
        vec![
            RecordError::Invalid("the value is a number".into()),
            RecordError::InvalidBase64("key"),
            RecordError::PartitionNotFound(Partition::new(7).unwrap()),
            RecordError::TooLarge { limit: Some(5) },
            RecordError::TooLarge { limit: None },
            RecordError::TopicNotFound,
            RecordError::AccessDenied("no".to_owned()),
            RecordError::BufferFull,
            RecordError::KafkaUnavailable("gone".to_owned()),
            RecordError::KafkaTimeout,
            RecordError::OutcomeUnknown("nobody knows".into()),
            RecordError::Internal("a bug".to_owned()),
            RecordError::SchemaNotFound(Arc::new(MissingSchema {
                schema: "orders-value".parse().unwrap(),
                what: "value",
                reason: None,
            })),
        ]
    }

    #[test]
    fn a_record_has_the_same_code_in_metrics_and_responses() {
        for error in all_errors() {
            let problem = record_problem(&error, &topic());
            assert_eq!(problem.code.info().code, error.code());
            assert!(problem.detail.ends_with('.'), "{}", problem.detail);
        }
    }

    #[test]
    fn an_unknown_outcome_comes_before_all_other_errors() {
        let errors = all_errors();
        let errors: Vec<&RecordError> = errors.iter().collect();
        let problem = all_records_failed(&errors, &topic());
        assert_eq!(problem.code, Code::OutcomeUnknown);
        let problem = all_records_failed(&errors[..5], &topic());
        assert_eq!(problem.code, Code::InvalidRecord);
        let problem = all_records_failed(&errors[1..10], &topic());
        assert_eq!(problem.code, Code::KafkaTimeout);
        let alone = all_records_failed(&errors[2..3], &topic());
        assert_eq!(alone, record_problem(errors[2], &topic()));
    }
}
