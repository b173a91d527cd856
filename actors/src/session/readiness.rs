//! Responds to subscribe requests when the session has its partitions, or cannot get them.

use sluice_kafka::Error;
use sluice_kafka::member::AssignmentStatus;

use super::Member;
use super::reply::SessionReply;
use super::setup::Setup;
use crate::{Assignment, ReadySession};

/// Whether a subscribe request has already got the session's partitions.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Readiness {
    #[default]
    NeverReady,
    WasReady,
    /// It has added topics since, and the group has not rebalanced yet.
    AwaitsRebalance,
}

impl Readiness {
    /// Responds to those of the waiting requests for which there is a response, and returns the others.
    pub(super) fn respond(
        &mut self,
        waiters: Vec<SessionReply<ReadySession>>,
        setup: &Setup,
        member: &Member,
    ) -> Vec<SessionReply<ReadySession>> {
        let failure = self.failure(member);
        let has_partitions = self.has_partitions(member, setup.has_no_topics(member));
        let mut still_waiting = Vec::new();
        for waiter in waiters.into_iter().filter(|waiter| !waiter.is_closed()) {
            let response = match &failure {
                Some(error) => Err(error.clone()),
                None if has_partitions => Ok(ready_session(setup, member)),
                None if !waiter.deadline.remaining().is_zero() => {
                    still_waiting.push(waiter);
                    continue;
                }
                None if member.are_brokers_down() || member.connection().is_none() => Err(
                    Error::KafkaUnavailable("the group's coordinator cannot be reached".to_owned()),
                ),
                None => Ok(ready_session(setup, member)),
            };
            if response.is_ok() {
                *self = Self::WasReady;
            }
            waiter.send(response.map_err(Into::into));
        }
        still_waiting
    }

    pub(super) fn note_assignment(&mut self) {
        if *self == Self::AwaitsRebalance {
            *self = Self::WasReady;
        }
    }

    fn failure(self, member: &Member) -> Option<Error> {
        if member.kafka_error().is_some() || self != Self::NeverReady {
            return member.kafka_error().cloned();
        }
        let never_committed = member.never_committed();
        (!never_committed.is_empty()).then_some(Error::NoCommittedOffset(never_committed))
    }

    fn has_partitions(self, member: &Member, has_no_topics: bool) -> bool {
        if self == Self::AwaitsRebalance {
            return false;
        }
        // A new member may get its partitions only in the next rebalance, so the first subscribe
        // waits for that. If there are more members than partitions, it may never get one.
        let has_none = member.state.partition_states().is_empty();
        let may_have_none = member.state.is_manual()
            || has_no_topics
            || (self == Self::WasReady && member.status() == AssignmentStatus::Assigned);
        member.is_assigned()
            && (!has_none || may_have_none)
            && !member.state.has_uncommitted_start()
    }
}

/// Returns the response to a subscribe request. Its cursor has the starts of the partitions.
fn ready_session(setup: &Setup, member: &Member) -> ReadySession {
    // Until the start of a partition is committed, the next owner may choose another one.
    let partitions = member.state.partition_states().iter();
    let started = partitions.filter(|partition| !partition.start_uncommitted);
    ReadySession {
        assignment: Assignment {
            assignment: started.map(|it| it.topic_partition.clone()).collect(),
            generation: member.state.generation(),
        },
        cursor: setup.encode_cursor(&member.state.delivered_cursor()),
    }
}

#[cfg(test)]
mod tests {
    use sluice_kafka::member::MemberSettings;
    use sluice_runtime::BlockingPool;
    use sluice_types::{CreationStamp, KnownTopics, OffsetReset};
    use tokio::time::Instant;

    use super::*;
    use crate::session::tests::metadata;

    fn member_without_partitions(status: AssignmentStatus) -> Member {
        let settings = MemberSettings {
            creation_stamp: CreationStamp::random(),
            offset_reset: OffsetReset::Earliest,
            has_group: true,
            auto_commit_interval: None,
        };
        let mut member = Member::new(
            settings,
            &[],
            metadata(KnownTopics::default()),
            BlockingPool::new().unwrap(),
            None,
            tracing::Span::none(),
        );
        if status != AssignmentStatus::Joining {
            member.assign_nothing();
        }
        if matches!(status, AssignmentStatus::Rebalancing(_)) {
            member.begin_revocation(sluice_types::Partitions::new());
        }
        member
    }

    #[test]
    fn the_first_subscribe_accepts_an_empty_assignment_only_without_topics() {
        let member = member_without_partitions(AssignmentStatus::Assigned);
        assert!(!Readiness::NeverReady.has_partitions(&member, false));
        assert!(Readiness::NeverReady.has_partitions(&member, true));
    }

    #[test]
    fn a_later_subscribe_accepts_an_empty_assignment_unless_another_one_is_coming() {
        let is_ready = |status| {
            let member = member_without_partitions(status);
            Readiness::WasReady.has_partitions(&member, false)
        };
        assert!(is_ready(AssignmentStatus::Assigned));
        assert!(!is_ready(AssignmentStatus::Joining));
        assert!(!is_ready(AssignmentStatus::Rebalancing(Instant::now())));
    }

    #[test]
    fn a_subscribe_that_adds_topics_waits_for_the_next_assignment() {
        let member = member_without_partitions(AssignmentStatus::Assigned);
        let mut readiness = Readiness::AwaitsRebalance;
        assert!(!readiness.has_partitions(&member, false));
        readiness.note_assignment();
        assert!(readiness.has_partitions(&member, false));
    }
}
