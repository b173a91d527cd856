//! Checks that the partitions of a session advance evenly while they have a backlog.
//!
//! It counts records and reads no clock, so a slow machine causes no violation.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{EventKind, History, OffsetsByPartition};
use super::violation::{Violation, ViolationKind};

/// How evenly sessions must read a backlog. It can be required only while all partitions are
/// equally easy to fetch: no broker is slower than another, and their records are alike.
#[derive(Debug, Clone)]
pub struct Fairness {
    /// The records before these offsets were in Kafka before the first poll.
    pub backlog: OffsetsByPartition,
    /// How many more records a session may deliver from one partition than from another that still
    /// has a backlog.
    pub max_lead: usize,
}

/// A record of the backlog proves that its partition had one since the session's generation began.
pub(super) fn check_fairness(history: &History, fairness: &Fairness) -> Vec<Violation> {
    let mut delivered = BTreeMap::<(&str, i64), BTreeMap<i32, usize>>::new();
    let mut violations = Vec::new();
    let mut reported = BTreeSet::new();
    for event in &history.events {
        let EventKind::Poll {
            generation,
            records,
            ..
        } = &event.kind
        else {
            continue;
        };
        let counts = delivered.entry((&event.session, *generation)).or_default();
        for &(partition, offset) in records {
            let most = counts.values().copied().max().unwrap_or(0);
            let count = counts.entry(partition).or_default();
            let lead = most - *count;
            *count += 1;
            let is_backlog = (fairness.backlog.get(&partition)).is_some_and(|end| offset < *end);
            if is_backlog && lead > fairness.max_lead && reported.insert(partition) {
                violations.push(Violation {
                    session: Some(event.session.clone()),
                    at: event.ended,
                    kind: ViolationKind::Starved {
                        partition,
                        offset,
                        lead,
                    },
                });
            }
        }
    }
    violations
}
