//! Finds partitions that the session's group has not noticed, or has left without a member.
//!
//! # New partitions
//! After a takeover, the session checks whether its topics have new partitions, which the group may
//! not have noticed.
//!
//! ```text
//!   previous owner      a partition is added      crash
//!   new owner                                           joins as the same static member:
//!                                                       old assignment, no rebalance
//! ```
//! The new member may not notice the partition either:
//! - If it replaces the group's leader, Kafka does not report that it is the leader now
//!   (`JoinGroup` before version 6).
//! - librdkafka compares new metadata with earlier metadata. If the first metadata already have the
//!   new partition, it sees no change.
//!
//! So the new owner compares the partition counts with those in the registry. If a topic has more
//! partitions now, it joins the group once more. If it is the group's leader, the group then
//! rebalances. Any other leader notices the partition itself.
//!
//! # Unassigned partitions
//! A cooperative rebalance (KIP-429) has two rounds. If the owner crashes between them, the group
//! is stable, and nobody gets the partitions that the session gave up.
//!
//! ```text
//!   previous owner      gives up a partition      crash, before it joins for the second round
//!   new owner                                           old assignment, no rebalance
//! ```
//! So the new owner also asks whether every partition has a member, and otherwise joins once more.
//! This join names the partitions that it owns, so the group rebalances whoever leads it.
//!
//! # Partitions without a subscription
//! The group may count a partition as this member's although the session no longer has its topic. A
//! successor inherits it, and librdkafka can drop it without telling the group. The session then joins
//! once more too, so that a member that still has the topic gets it, and it gets its own new topics.
//! Unless it leads the group, librdkafka only drops the partition at that request, and does not join.
//! So if no rebalance follows, the session asks a second time.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::admin::Admin;
use sluice_runtime::Deadline;
use sluice_types::{GroupId, KnownTopics, Partitions, TopicName};
use tokio::time::Instant;

use super::Member;
use super::setup::Setup;

/// How long the requests for a [`PartitionReport`] may take.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the second join may take, including the request for metadata.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of the check for partitions that were added, or left without a member, before this
/// Kafka consumer joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The check begins when there is an assignment.
    Due,
    /// A [`PartitionReport`] has been requested from Kafka.
    Requested,
    /// The Kafka consumer must join again, whatever Kafka reports.
    RejoinDue,
    /// It was asked to, at this time and in this generation, but may only drop partitions.
    Dropping { since: Instant, generation: i32 },
    /// It has only dropped partitions.
    Dropped,
    /// There are such partitions. The Kafka consumer began to join again at this time.
    Rejoining(Instant),
    /// The check is complete, or not needed.
    #[default]
    Checked,
}

/// What the session must do for the check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CheckStep {
    /// Call [`request_report`], and pass the result to [`PartitionCheck::note_report`].
    RequestReport,
    /// Call [`rejoin`] with these partition counts.
    Rejoin(KnownTopics),
    /// Call [`subscribe`].
    RestoreSubscription,
}

/// What Kafka reports about the partitions of a session's topics.
pub(super) struct PartitionReport {
    counts: BTreeMap<TopicName, i32>,
    /// Whether the group is stable although one of the partitions has no member.
    has_unassigned: bool,
}

#[derive(Default)]
pub(super) struct PartitionCheck(State);

impl PartitionCheck {
    /// Begins a check, because this Kafka consumer replaces another one.
    pub(super) fn begin(&mut self) {
        self.0 = State::Due;
    }

    /// Makes the Kafka consumer join again, because the session has partitions without a subscription.
    pub(super) fn require_rejoin(&mut self) {
        self.0 = State::RejoinDue;
    }

    pub(super) fn is_due(&self) -> bool {
        self.0 == State::Due
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0 == State::Checked
    }

    /// Advances the check. Called about once a second while the session's group does not rebalance.
    pub(super) fn next_step(&mut self, current_generation: i32) -> Option<CheckStep> {
        match self.0 {
            State::RejoinDue => {
                self.0 = State::Dropping {
                    since: Instant::now(),
                    generation: current_generation,
                };
                Some(CheckStep::Rejoin(KnownTopics::default()))
            }
            State::Dropping { since, generation } if since.elapsed() >= REJOIN_TIMEOUT => {
                self.0 = if generation == current_generation {
                    State::Dropped
                } else {
                    State::Checked
                };
                Some(CheckStep::RestoreSubscription)
            }
            State::Dropped => {
                self.0 = State::Rejoining(Instant::now());
                Some(CheckStep::Rejoin(KnownTopics::default()))
            }
            State::Due => {
                self.0 = State::Requested;
                Some(CheckStep::RequestReport)
            }
            State::Rejoining(since) if since.elapsed() >= REJOIN_TIMEOUT => {
                self.0 = State::Checked;
                Some(CheckStep::RestoreSubscription)
            }
            State::Requested | State::Dropping { .. } | State::Rejoining(_) | State::Checked => {
                None
            }
        }
    }

    /// Compares a report with the partition counts that the session has `known`. Without a report,
    /// the check begins again.
    pub(super) fn note_report(
        &mut self,
        report: Option<PartitionReport>,
        known: &KnownTopics,
    ) -> Option<CheckStep> {
        if self.0 != State::Requested {
            return None;
        }
        let Some(report) = report else {
            self.0 = State::Due;
            return None;
        };
        let has_grown = |(topic, count): (&TopicName, &i32)| {
            known
                .partition_count(topic)
                .is_some_and(|known| known < *count)
        };
        if !report.has_unassigned && !report.counts.iter().any(has_grown) {
            self.0 = State::Checked;
            return None;
        }
        self.0 = State::Rejoining(Instant::now());
        let counts = KnownTopics::with_partition_counts(&report.counts);
        Some(CheckStep::Rejoin(counts))
    }
}

/// Asks Kafka about the partitions of the session's topics. Returns `None` if that fails.
pub(super) async fn request_report(setup: Setup) -> Option<PartitionReport> {
    let log = |error: &Error| {
        tracing::debug!(parent: &setup.span, %error, "cannot check the partitions");
    };
    report_partitions(&setup).await.inspect_err(log).ok()
}

async fn report_partitions(setup: &Setup) -> Result<PartitionReport, Error> {
    let kafka = &*setup.env.kafka;
    let spec = &setup.spec;
    let admin = Admin {
        kafka,
        identity: setup.kafka_identity(),
        deadline: Deadline::after(REPORT_TIMEOUT),
    };
    let counting = kafka.partition_counts(spec.topics.clone(), &admin.identity, admin.deadline);
    let counts = counting.await?;
    let partitions = Partitions::all_of(&counts);
    let has_unassigned = spec.assignment_strategy.is_cooperative()
        && has_unassigned(&admin, &spec.group_id, partitions).await?;
    Ok(PartitionReport {
        counts,
        has_unassigned,
    })
}

/// Returns whether the group is stable although one of these partitions has no member. Returns false
/// if Kafka refuses to describe groups, as the embedded broker does.
async fn has_unassigned(
    admin: &Admin<'_>,
    group: &GroupId,
    mut partitions: Partitions,
) -> Result<bool, Error> {
    let groups = match admin.describe_groups(vec![group.clone()]).await {
        Ok(groups) => groups,
        Err(error @ (Error::KafkaUnavailable(_) | Error::KafkaTimeout)) => return Err(error),
        Err(_) => return Ok(false),
    };
    let Some(group) = groups.iter().find(|group| group.state == "Stable") else {
        return Ok(false);
    };
    for member in &group.members {
        partitions.take(&member.partitions);
    }
    Ok(!partitions.is_empty())
}

/// Makes the Kafka consumer join its group again. The future stores the partition counts. If that
/// write is lost, the next owner joins once more than needed.
pub(super) fn rejoin(
    setup: &Setup,
    member: &Member,
    counts: KnownTopics,
) -> Option<impl Future<Output = ()> + use<>> {
    let connection = member.connection()?;
    tracing::info!(parent: &setup.span, "partitions are new or unassigned, joining the group again");
    if let Err(error) = connection.consumer.enforce_rebalance(&setup.spec.topics) {
        tracing::warn!(parent: &setup.span, %error, "cannot join the group again");
    }
    let setup = setup.clone();
    Some(async move {
        if let Err(error) = setup.env.registry.record_topics(&setup.claim, counts).await {
            tracing::debug!(parent: &setup.span, %error, "cannot store partition counts");
        }
    })
}

/// Subscribes the Kafka consumer to exactly the session's topics.
pub(super) fn subscribe(setup: &Setup, member: &Member) {
    if let Some(connection) = member.connection()
        && let Err(error) = connection.consumer.subscribe(&setup.spec.topics)
    {
        tracing::warn!(parent: &setup.span, %error, "cannot subscribe to the topics");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(count: i32) -> BTreeMap<TopicName, i32> {
        [("orders".parse().unwrap(), count)].into()
    }

    fn report(count: i32, has_unassigned: bool) -> Option<PartitionReport> {
        Some(PartitionReport {
            counts: counts(count),
            has_unassigned,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_session_joins_again_only_for_new_or_unassigned_partitions() {
        let known = KnownTopics::with_partition_counts(&counts(3));
        let mut check = PartitionCheck::default();
        assert_eq!(check.next_step(1), None);
        check.begin();
        for report in [None, report(3, false)] {
            assert_eq!(check.next_step(1), Some(CheckStep::RequestReport));
            assert_eq!(check.note_report(report, &known), None);
        }
        assert_eq!(check.next_step(1), None);
        for report in [report(4, false), report(3, true)] {
            check.begin();
            assert_eq!(check.next_step(1), Some(CheckStep::RequestReport));
            let step = check.note_report(report, &known);
            assert!(matches!(step, Some(CheckStep::Rejoin(_))), "{step:?}");
            assert_eq!(check.next_step(1), None);
            tokio::time::advance(REJOIN_TIMEOUT).await;
            assert_eq!(check.next_step(1), Some(CheckStep::RestoreSubscription));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_join_for_unsubscribed_partitions_is_repeated_once_if_no_rebalance_follows() {
        for (later_generation, expected_joins) in [(2, 1), (1, 2)] {
            let mut check = PartitionCheck::default();
            check.require_rejoin();
            let mut steps = Vec::from_iter(check.next_step(1));
            while !check.is_complete() {
                tokio::time::advance(REJOIN_TIMEOUT).await;
                steps.extend(check.next_step(later_generation));
            }
            let joins = steps.iter().filter(|it| matches!(it, CheckStep::Rejoin(_)));
            assert_eq!(joins.count(), expected_joins);
            assert_eq!(steps.last(), Some(&CheckStep::RestoreSubscription));
        }
    }
}
