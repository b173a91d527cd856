//! Tells operators about a session: by its status, its snapshot and the metrics.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sluice_kafka::member::{CommitKind, CommitOutcome, CommitResult, REQUEST_TIMEOUT};
use sluice_runtime::{Admission, Count, Deadline, Reservation};
use sluice_types::{AssignmentMode, Offsets, TopicSelector};
use tokio::time::Instant;

use super::Member;
use super::end_guard::EndCause;
use super::response::ResponseBuilder;
use super::setup::Setup;
use crate::status::{PartitionStatus, SessionStatus};
use crate::{Assignment, ClientStop, LeftOutTopics, SessionSnapshot, SlowClient, SnapshotState};

/// How a poll has ended.
#[derive(Clone, Copy, PartialEq)]
enum PollOutcome {
    Records,
    Empty,
    NoSchema,
}

/// What the session and its client are doing, as the other parts know it.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    pub(super) is_running: bool,
    pub(super) has_waiting_poll: bool,
    pub(super) polled_at: Option<Instant>,
    pub(super) awaits_schema: bool,
    pub(super) idle_time: Duration,
    pub(super) slow_client: Option<SlowClient>,
    /// Whether the group has had the chance to correct the session's assignment.
    pub(super) is_assignment_settled: bool,
}

pub(super) struct Reporter {
    /// 1 while the session waits for its partitions, otherwise 0.
    joining: Reservation<Count>,
    /// Kept until the session has joined for the first time.
    admission: Option<Admission>,
    last_poll: PollOutcome,
    /// Whether operators know of a stop of the client since the last response with records.
    is_stop_reported: bool,
    left_out: LeftOutTopics,
}

impl Reporter {
    pub(super) fn new(setup: &Setup, admission: Admission) -> Self {
        Self {
            joining: setup.env.joining.clone().begin(),
            admission: Some(admission),
            last_poll: PollOutcome::Records,
            is_stop_reported: false,
            left_out: LeftOutTopics::default(),
        }
    }

    pub(super) fn set_joining(&mut self, is_joining: bool) {
        self.joining.force_set(is_joining.into());
        if !is_joining {
            self.admission = None;
        }
    }

    pub(super) fn note_response(
        &mut self,
        setup: &Setup,
        response: &ResponseBuilder,
        waited: Duration,
    ) {
        let metrics = &setup.env.metrics;
        let outcome = if response.count() == 0 {
            self.last_poll = PollOutcome::Empty;
            "empty"
        } else {
            self.last_poll = PollOutcome::Records;
            self.is_stop_reported = false;
            metrics.records.inc_by(response.count() as u64);
            metrics.record_bytes.inc_by(response.record_bytes());
            "records"
        };
        metrics.polls.with_label_values(&[outcome]).inc();
        metrics.poll_wait.observe(waited.as_secs_f64());
    }

    pub(super) fn note_left_out(&mut self, setup: &Setup, left_out: LeftOutTopics) {
        if left_out != self.left_out && left_out != LeftOutTopics::default() {
            let LeftOutTopics {
                unreadable,
                over_limit,
            } = &left_out;
            tracing::warn!(parent: &setup.span, ?unreadable, over_limit, "matching topics are not read");
        }
        self.left_out = left_out;
    }

    /// Returns what the session's pattern leaves out. That is no longer updated without a pattern.
    fn left_out(&self, setup: &Setup, member: &Member) -> LeftOutTopics {
        let has_pattern = matches!(setup.spec.options.selector, Some(TopicSelector::Pattern(_)));
        if has_pattern && member.metadata().mode == AssignmentMode::Subscribed {
            self.left_out.clone()
        } else {
            LeftOutTopics::default()
        }
    }

    /// Notes that a poll has failed for lack of a schema.
    pub(super) fn note_missing_schema(&mut self) {
        self.last_poll = PollOutcome::NoSchema;
    }

    /// Reports which delivered records the client leaves uncommitted. A delete or a subscribe that is
    /// retried, for example while there is no leader, is still one stop.
    pub(super) fn report_stop(&mut self, setup: &Setup, member: &Member, cause: EndCause) {
        let offsets = member.state.first_uncommitted();
        if !offsets.is_empty() && !self.is_stop_reported {
            self.is_stop_reported = true;
            let id = setup.claim.id.clone();
            let has_expired = cause == EndCause::Expired;
            let stop = ClientStop {
                offsets,
                has_expired,
            };
            setup.env.uncommitted.lock().insert(id, stop);
        }
    }

    pub(super) fn report_status(&self, setup: &Setup, member: &Member, activity: Activity) {
        let consumer = member.connection().map(|it| &it.consumer);
        let partitions = member.state.partition_states().iter();
        let partitions = partitions.map(|state| PartitionStatus {
            partition: state.topic_partition.clone(),
            position: state.position(),
            committed: state.last_commit(),
            has_uncommitted: state.has_uncommitted(),
            end: consumer.and_then(|consumer| consumer.cached_end(&state.topic_partition)),
        });
        let unsubscribed = if activity.is_assignment_settled {
            member.unsubscribed().topics().keys().cloned().collect()
        } else {
            Vec::new()
        };
        let status = Arc::new(SessionStatus {
            epoch: setup.claim.epoch,
            is_running: activity.is_running,
            has_waiting_poll: activity.has_waiting_poll,
            polled_at: activity.polled_at,
            was_empty: self.last_poll == PollOutcome::Empty,
            awaits_schema: activity.awaits_schema || self.last_poll == PollOutcome::NoSchema,
            idle_time: activity.idle_time,
            reaches_kafka: !member.are_brokers_down(),
            kafka_error: member.kafka_error().map(ToString::to_string),
            topics_in_error: member.topics_in_error(),
            partitions: partitions.collect(),
            left_out: self.left_out(setup, member),
            unsubscribed,
            slow_client: activity.slow_client,
        });
        let id = setup.claim.id.clone();
        setup.env.statuses.lock().insert(id, status);
    }
}

/// Updates the metrics with the result of a commit.
pub(super) fn count_commit(setup: &Setup, kind: CommitKind, commit_result: &CommitResult) {
    let outcome = match commit_result.outcome() {
        CommitOutcome::Fenced => "fenced",
        CommitOutcome::Unknown => "unknown",
        CommitOutcome::Failed(_) => "failed",
        CommitOutcome::Retriable if commit_result.has_error() => "failed",
        CommitOutcome::Retriable => "retried",
        CommitOutcome::Committed if commit_result.committed.is_empty() => return,
        CommitOutcome::Committed => {
            setup.env.kafka.accounts.breaker().note_response();
            "ok"
        }
    };
    let commits = &setup.env.metrics.commits;
    commits.with_label_values(&[kind.as_str(), outcome]).inc();
}

/// Returns the session's partitions and their generation.
pub(super) fn assignment(member: &Member) -> Assignment {
    Assignment {
        assignment: member.state.partitions(),
        generation: member.state.generation(),
    }
}

/// The offsets of a snapshot that only Kafka knows.
#[derive(Default)]
pub(super) struct KafkaOffsets {
    committed: Offsets,
    ends: Offsets,
}

/// Returns the request for the offsets of a snapshot, unless there are no partitions or Kafka is known
/// to be unreachable. Offsets that do not come in time are left out.
pub(super) fn request_offsets(
    setup: &Setup,
    member: &Member,
    deadline: Deadline,
) -> Option<BoxFuture<'static, KafkaOffsets>> {
    let kafka = &setup.env.kafka;
    let partitions = member.state.partitions();
    if partitions.is_empty() || kafka.accounts.breaker().check().is_err() {
        return None;
    }
    let connection = member.connection().cloned()?;
    let timeout = REQUEST_TIMEOUT.min(deadline.remaining() / 2);
    let request = kafka.blocking.run(move || {
        let commits = connection.committed(&partitions, timeout);
        let commits = commits.unwrap_or_default().valid;
        let bounds = connection.bounds(&partitions, timeout).unwrap_or_default();
        KafkaOffsets {
            committed: commits.map(|_, commit| commit.offset),
            ends: bounds.map(|_, bounds| bounds.end),
        }
    });
    Some(Box::pin(async move { request.await.unwrap_or_default() }))
}

pub(super) fn snapshot(
    setup: &Setup,
    member: &Member,
    activity: Activity,
    offsets: KafkaOffsets,
) -> SessionSnapshot {
    let mut committed = offsets.committed;
    committed.retain(|topic_partition, _| member.state.has_partition(topic_partition));
    let positions = member.state.positions();
    let lag = positions.iter().filter_map(|(topic_partition, position)| {
        let end = offsets.ends.get(&topic_partition)?;
        Some((topic_partition, (end.get() - position.get()).max(0)))
    });
    SessionSnapshot {
        claim: setup.claim.clone(),
        spec: (*setup.spec).clone(),
        mode: member.metadata().mode.clone(),
        state: if activity.is_running {
            SnapshotState::Running
        } else {
            SnapshotState::Joining
        },
        assignment: assignment(member),
        lag: lag.collect(),
        positions,
        committed,
        idle_time: activity.idle_time,
        created_at: setup.created_at,
    }
}
