//! Tracks the partitions whose fetches fail. librdkafka repeats such a fetch for ever, and reports
//! each error, but not the first success.

use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::TopicPartition;
use tokio::time::Instant;

use super::errors::is_read_error;
use crate::Error;

/// How long errors must last before they are reported. Some are normal while a leader changes.
const MIN_DURATION: Duration = Duration::from_secs(1);
/// A partition can be read again if it has had no error for this long. The next attempt follows an
/// error within `fetch.error.backoff.ms` and `fetch.wait.max.ms`.
const MAX_GAP: Duration = Duration::from_secs(3);

/// The partitions whose latest fetch has failed.
#[derive(Default)]
pub(crate) struct FetchFailures(Vec<Failure>);

struct Failure {
    partition: TopicPartition,
    code: Code,
    first_at: Instant,
    last_at: Instant,
}

impl Failure {
    fn is_lasting(&self) -> bool {
        self.last_at - self.first_at >= MIN_DURATION
    }
}

impl FetchFailures {
    /// Notes an error that librdkafka has reported for a partition.
    pub(crate) fn note_error(&mut self, partition: TopicPartition, code: Code) {
        if !is_read_error(code) {
            return;
        }
        let now = Instant::now();
        self.0.retain(|failure| now - failure.last_at < MAX_GAP);
        let Some(failure) = self.0.iter_mut().find(|known| known.partition == partition) else {
            return self.0.push(Failure {
                partition,
                code,
                first_at: now,
                last_at: now,
            });
        };
        let was_lasting = failure.is_lasting();
        failure.code = code;
        failure.last_at = now;
        if failure.is_lasting() && !was_lasting {
            tracing::warn!(%partition, error = %code, "cannot fetch a partition");
        }
    }

    /// Notes that a record of this partition was fetched.
    pub(crate) fn note_record(&mut self, topic: &str, number: i32) {
        self.0.retain(|Failure { partition, .. }| {
            partition.partition.get() != number || partition.topic.as_str() != topic
        });
    }

    /// Keeps only the errors of the partitions that are still read from the same offset.
    pub(crate) fn retain(&mut self, is_read: impl Fn(&TopicPartition) -> bool) {
        self.0.retain(|failure| is_read(&failure.partition));
    }

    /// Returns the error of a partition whose fetches keep failing.
    pub(crate) fn lasting_error(&self) -> Option<Error> {
        let mut lasting = self.0.iter().filter(|failure| failure.is_lasting());
        let failure = lasting.find(|failure| failure.last_at.elapsed() < MAX_GAP)?;
        Some(Error::PartitionUnavailable {
            partition: failure.partition.clone(),
            kafka_error: failure.code.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;
    use tokio::time::advance;

    use super::*;

    async fn failing_for(duration: Duration, code: Code) -> FetchFailures {
        let partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(1).unwrap(),
        };
        let mut failures = FetchFailures::default();
        failures.note_error(partition.clone(), code);
        advance(duration).await;
        failures.note_error(partition, code);
        failures
    }

    #[tokio::test(start_paused = true)]
    async fn only_errors_that_repeat_for_a_while_are_reported() {
        for (duration, code, is_reported) in [
            (MIN_DURATION, Code::KafkaStorageError, true),
            (MIN_DURATION / 2, Code::KafkaStorageError, false),
            (MAX_GAP, Code::KafkaStorageError, false),
            (MIN_DURATION, Code::UnknownPartition, false),
        ] {
            let error = failing_for(duration, code).await.lasting_error();
            assert_eq!(error.is_some(), is_reported, "{duration:?}, {code}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_ends_with_a_record_of_its_partition_or_with_its_errors() {
        let mut failures = failing_for(MIN_DURATION, Code::Unknown).await;
        failures.note_record("t", 0);
        failures.note_record("u", 1);
        assert!(failures.lasting_error().is_some());
        failures.note_record("t", 1);
        assert_eq!(failures.lasting_error(), None);

        let failures = failing_for(MIN_DURATION, Code::Unknown).await;
        advance(MAX_GAP).await;
        assert_eq!(failures.lasting_error(), None);
    }
}
