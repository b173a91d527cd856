//! Finds groups whose clients stop again and again. Each attempt may be another session on another
//! node, so this counts the events of the whole cluster.
//!
//! Only a client can know which record it fails on. The first uncommitted record of a partition is
//! no evidence: a client that crashes leaves one in every partition of its poll.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use sluice_api_types::admin::{Cause, Diagnosis, Event, FailedRecord};
use sluice_types::{GroupId, Offset, TopicPartition};

use crate::Monitor;
use crate::recorder::EXPIRED_UNCOMMITTED;

/// So many stops within [`WINDOW_MS`] are a loop.
const MIN_STOPS: usize = 3;
/// Kubernetes waits up to 5 minutes before it restarts a container.
const WINDOW_MS: i64 = 20 * 60_000;

/// How the clients of each group have stopped.
#[derive(Default)]
pub(crate) struct CrashLoops(HashMap<GroupId, Stops>);

#[derive(Default)]
struct Stops {
    /// How often clients have named each record.
    failures: BTreeMap<(TopicPartition, Offset), usize>,
    /// How often they have left records of a partition uncommitted, and the first of these at the
    /// last time. It can differ each time, because a client may commit a little before it crashes.
    uncommitted: BTreeMap<TopicPartition, (usize, Offset)>,
    /// How many of these stops were expiries of the session.
    expiries: usize,
}

impl CrashLoops {
    /// `events` are sorted by time.
    fn new(events: &[Arc<Event>]) -> Self {
        let mut all = Self::default();
        for event in events {
            let Some(group) = &event.group_id else {
                continue;
            };
            let stops = all.0.entry(group.clone()).or_default();
            stops.expiries += usize::from(event.reason == EXPIRED_UNCOMMITTED);
            if let Some(record) = &event.failed_record {
                let topic = record.topic.clone();
                let partition = record.partition;
                let key = (TopicPartition { topic, partition }, record.offset);
                *stops.failures.entry(key).or_default() += 1;
            }
            for (partition, offset) in event.uncommitted.iter().flat_map(|it| it.iter()) {
                let known = stops.uncommitted.entry(partition).or_insert((0, *offset));
                *known = (known.0 + 1, *offset);
            }
        }
        all
    }

    /// Describes the loop of a group. `position` returns the first offset of a partition that is still
    /// to be processed, or `None` if the partition is of no interest.
    pub(crate) fn describe(
        &self,
        group: &GroupId,
        position: impl Fn(&TopicPartition) -> Option<Offset>,
    ) -> Option<Diagnosis> {
        let stops = self.0.get(group)?;
        let is_loop = |at: &TopicPartition, offset: Offset, count: usize| {
            count >= MIN_STOPS && position(at).is_some_and(|next| next <= offset)
        };
        let mut failures = stops.failures.iter();
        let named = failures.find(|((at, offset), count)| is_loop(at, *offset, **count));
        let (detail, failed_record) = if let Some(((at, offset), count)) = named {
            let detail = format!("The client has failed {count} times on offset {offset} of {at}.");
            (detail, Some(FailedRecord::new(at, *offset)))
        } else {
            // Stops at a record that was then skipped have left other partitions uncommitted too.
            let explained: usize = stops.failures.values().filter(|it| **it >= MIN_STOPS).sum();
            let loops = stops.uncommitted.iter().filter(|(at, (count, offset))| {
                is_loop(at, *offset, count.saturating_sub(explained))
            });
            let count = loops.map(|(_, (count, _))| count).max()?;
            // After an expiry the responses begin with one record, so a client that is only slow advances.
            let detail = if stops.expiries >= *count {
                format!(
                    "The session has expired {count} times before its client committed, even with smaller responses. If the client still runs, one record takes longer than session_timeout_ms: raise that. Otherwise it crashes: see its log."
                )
            } else {
                format!(
                    "The client has stopped {count} times without committing its records. It probably crashes, but no record is known as the cause: see its log."
                )
            };
            (detail, None)
        };
        Some(Diagnosis {
            cause: Cause::CrashLoop,
            detail,
            failed_record,
        })
    }
}

impl Monitor {
    pub(crate) fn find_crash_loops(&self) {
        let since = self.now().as_millis() - WINDOW_MS;
        let is_stop =
            |it: &Event| (it.uncommitted.is_some() || it.failed_record.is_some()) && it.at > since;
        let loops = CrashLoops::new(&self.events().select(0, is_stop).0);
        *self.crash_loops.lock() = loops;
    }
}

#[cfg(test)]
mod tests {
    use sluice_api_types::admin::EventKind;
    use sluice_types::Partition;

    use super::*;
    use crate::events::tests::sample_event;

    fn at(partition: i32) -> TopicPartition {
        TopicPartition {
            topic: "orders".parse().unwrap(),
            partition: Partition::new(partition).unwrap(),
        }
    }

    fn offset(number: i64) -> Offset {
        Offset::new(number).unwrap()
    }

    /// A stop at these offsets of the first two partitions, with a failure in the second one.
    fn stop(offsets: [i64; 2], failed: Option<i64>) -> Arc<Event> {
        let mut event = sample_event(0, "shop", EventKind::Uncommitted);
        event.group_id = "billing".parse().ok();
        event.uncommitted = Some((0..).map(at).zip(offsets.map(offset)).collect());
        event.failed_record = failed.map(|it| FailedRecord::new(&at(1), offset(it)));
        Arc::new(event)
    }

    /// Returns the record that is blamed, if there is a loop.
    fn blamed(events: &[Arc<Event>], positions: [i64; 2]) -> Option<Option<FailedRecord>> {
        let position = |it: &TopicPartition| Some(offset(positions[usize::from(*it == at(1))]));
        let found = CrashLoops::new(events).describe(&"billing".parse().unwrap(), position);
        found.map(|it| it.failed_record)
    }

    #[test]
    fn a_record_is_blamed_only_if_clients_have_named_it_and_until_the_group_has_passed_it() {
        let events = [(); 3].map(|()| stop([7, 41], Some(41)));
        assert_eq!(blamed(&events[..2], [7, 41]), None);
        let named = FailedRecord::new(&at(1), offset(41));
        assert_eq!(blamed(&events, [7, 41]), Some(Some(named)));
        assert_eq!(blamed(&events, [7, 42]), None);

        let unnamed = [(); 3].map(|()| stop([7, 41], None));
        assert_eq!(blamed(&unnamed, [7, 41]), Some(None));
        let again = [events, unnamed].concat();
        assert_eq!(blamed(&again, [7, 42]), Some(None));
        let different = [41, 42, 43].map(|it| stop([7, it], Some(it)));
        assert_eq!(blamed(&different, [7, 43]), Some(None));
    }

    #[test]
    fn sessions_that_only_expire_are_not_taken_for_crashes() {
        let detail = |reason: &str| {
            let mut event = Arc::unwrap_or_clone(stop([7, 41], None));
            event.reason = reason.to_owned();
            let loops = CrashLoops::new(&[(); 3].map(|()| Arc::new(event.clone())));
            let found = loops.describe(&"billing".parse().unwrap(), |_| Some(offset(0)));
            found.unwrap().detail
        };
        assert!(detail(EXPIRED_UNCOMMITTED).contains("session_timeout_ms"));
        assert!(detail("client_stopped").contains("probably crashes"));
    }

    #[test]
    fn a_loop_stays_visible_while_each_restart_commits_a_little() {
        let events = [[7, 24], [8, 25], [9, 26]].map(|it| stop(it, None));
        assert_eq!(blamed(&events, [9, 26]), Some(None));
        assert_eq!(blamed(&events, [10, 27]), None);
    }
}
