//! The result of a commit decides whether it is repeated, and which error its caller gets.

use sluice_types::Offsets;

use crate::Error;

/// The result of a commit, for each of its partitions.
#[derive(Debug, Default)]
pub(crate) struct CommitResult {
    /// The offsets that the broker has committed.
    pub(crate) committed: Offsets,
    /// The offsets that can be committed again, as long as the member holds the partitions.
    pub(super) retriable: Offsets,
    /// Why the other offsets were not committed.
    pub(super) error: Option<Error>,
    /// Another member has joined the group with the same `group.instance.id`.
    pub(crate) is_fenced: bool,
    /// No result came by the deadline. The offsets may still be committed.
    pub(super) is_timed_out: bool,
    /// Some of the `retriable` offsets may be committed: the broker's answer was lost.
    pub(crate) maybe_applied: bool,
    /// The error concerns a single topic. librdkafka may also report it for other topics, whose
    /// offsets were committed.
    pub(super) is_topic_error: bool,
}

/// How a commit has ended, for all its partitions together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommitOutcome {
    /// All offsets are committed.
    Committed,
    /// Another attempt may commit more, after a rebalance for example.
    Retriable,
    /// Kafka refuses at least one offset. Another attempt would not change that.
    Failed(Error),
    /// No result came in time. The offsets may still be committed.
    Unknown,
    /// Another member has joined the group with the same `group.instance.id`.
    Fenced,
}

impl CommitResult {
    /// Returns how the commit has ended. If some offsets were refused and others can be committed
    /// again, the outcome is `Retriable` only with `may_retry`.
    pub(crate) fn outcome(&self, may_retry: bool) -> CommitOutcome {
        let has_retriable = !self.retriable.is_empty();
        match &self.error {
            _ if self.is_fenced => CommitOutcome::Fenced,
            _ if self.is_timed_out => CommitOutcome::Unknown,
            Some(error) if !(has_retriable && may_retry) => CommitOutcome::Failed(error.clone()),
            _ if has_retriable => CommitOutcome::Retriable,
            _ => CommitOutcome::Committed,
        }
    }

    pub(super) fn add_error(&mut self, error: Error) {
        match (&mut self.error, error) {
            (Some(Error::PartitionNotFound(missing)), Error::PartitionNotFound(more)) => {
                missing.extend(more.iter());
            }
            (kept, error) => *kept = Some(error),
        }
    }

    /// Adds the result of a commit of other partitions.
    pub(super) fn merge(&mut self, other: Self) {
        for (all, more) in [
            (&mut self.committed, &other.committed),
            (&mut self.retriable, &other.retriable),
        ] {
            all.extend(
                more.iter()
                    .map(|(topic_partition, offset)| (topic_partition, *offset)),
            );
        }
        if let Some(error) = other.error {
            self.add_error(error);
        }
        self.is_fenced |= other.is_fenced;
        self.is_timed_out |= other.is_timed_out;
        self.maybe_applied |= other.maybe_applied;
    }
}

/// What the attempts of one commit have shown so far. A temporary error at its end must not hide this.
#[derive(Debug, Default)]
pub(crate) struct CommitAttempts {
    /// Kafka's answer to an attempt was lost.
    maybe_applied: bool,
    /// Why Kafka refused some offsets in the last attempt.
    refusal: Option<Error>,
}

impl CommitAttempts {
    pub(crate) fn record(&mut self, attempt: &CommitResult) {
        self.maybe_applied |= attempt.maybe_applied;
        self.refusal.clone_from(&attempt.error);
    }

    /// Returns the error for the caller of a commit that ends with `error`.
    pub(crate) fn error_to_report(&self, error: Error) -> Error {
        let error = match &self.refusal {
            Some(refusal) if is_temporary(&error) => refusal.clone(),
            _ => error,
        };
        match self.maybe_applied && is_temporary(&error) {
            true => Error::OutcomeUnknown(format!(
                "kafka's answer was lost, and the next attempt failed: {error}"
            )),
            false => error,
        }
    }
}

/// Returns whether the error says that nothing has changed, and that a later commit may succeed.
fn is_temporary(error: &Error) -> bool {
    matches!(
        error,
        Error::NotAssigned(_)
            | Error::KafkaUnavailable(_)
            | Error::KafkaTimeout
            | Error::Rebalancing
    )
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, Partition, TopicPartition};

    use super::*;

    fn retriable() -> CommitResult {
        let topic_partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        CommitResult {
            retriable: Offsets::from_iter([(topic_partition, Offset::ZERO)]),
            ..CommitResult::default()
        }
    }

    #[test]
    fn an_error_is_reported_when_nothing_more_can_be_committed() {
        let failed = CommitOutcome::Failed(Error::GroupHasMembers);
        let mut commit_result = retriable();
        assert_eq!(commit_result.outcome(false), CommitOutcome::Retriable);
        commit_result.add_error(Error::GroupHasMembers);
        assert_eq!(commit_result.outcome(true), CommitOutcome::Retriable);
        assert_eq!(commit_result.outcome(false), failed);
        commit_result.retriable = Offsets::new();
        assert_eq!(commit_result.outcome(true), failed);
    }

    #[test]
    fn a_commit_without_a_result_or_of_a_fenced_member_is_not_repeated() {
        let mut commit_result = retriable();
        commit_result.is_timed_out = true;
        assert_eq!(commit_result.outcome(true), CommitOutcome::Unknown);
        commit_result.is_fenced = true;
        assert_eq!(commit_result.outcome(true), CommitOutcome::Fenced);
    }

    #[test]
    fn after_a_lost_answer_no_error_says_that_nothing_was_committed() {
        let mut attempts = CommitAttempts::default();
        attempts.record(&CommitResult {
            maybe_applied: true,
            ..retriable()
        });
        attempts.record(&retriable());
        let error = attempts.error_to_report(Error::Rebalancing);
        assert!(matches!(error, Error::OutcomeUnknown(_)), "{error}");
        for kept in [Error::GroupHasMembers, Error::HandoverInProgress] {
            assert_eq!(attempts.error_to_report(kept.clone()), kept);
        }
    }

    #[test]
    fn a_partly_refused_commit_that_runs_out_of_time_reports_the_refusal() {
        let mut attempts = CommitAttempts::default();
        attempts.record(&CommitResult {
            error: Some(Error::GroupHasMembers),
            ..retriable()
        });
        let error = attempts.error_to_report(Error::Rebalancing);
        assert_eq!(error, Error::GroupHasMembers);
        // The request is sent to the next owner.
        let error = attempts.error_to_report(Error::HandoverInProgress);
        assert_eq!(error, Error::HandoverInProgress);

        attempts.record(&retriable());
        let error = attempts.error_to_report(Error::Rebalancing);
        assert_eq!(error, Error::Rebalancing);
    }
}
