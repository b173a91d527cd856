//! Checks that no record is missing or skipped, and that none is repeated where this is not
//! allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::bounds::ResumeBounds;
use super::history::{Event, EventKind, History, OffsetsByPartition};
use super::violation::{Violation, ViolationKind};
use super::{AllowedRepeats, Contract};
use crate::traffic::MAX_RECORDS;

/// The longest time for which an owner may be frozen or isolated and then continue, until Kafka
/// fences it.
const MAX_OWNER_ABSENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
struct ClientPosition {
    generation: i64,
    /// The offset after the last record.
    next: i64,
    /// The offset after the furthest record so far.
    furthest: i64,
    /// When the last record was received.
    known_at: Duration,
    /// Whether the last cursor is from a former owner. The present owner ignores such a cursor.
    has_stale_cursor: bool,
}

/// The earlier responses of a session.
#[derive(Debug, Clone, Copy, Default)]
struct ResponseHistory {
    generation: i64,
    /// The highest generation so far.
    highest_generation: i64,
    /// When the last response was received.
    last_response_at: Duration,
    /// When the last response of another generation, or the response to the last seek, was
    /// received. The present reading began after that.
    other_generation_at: Duration,
}

impl ResponseHistory {
    fn after_response(self, generation: i64, ended: Duration) -> Self {
        let other = if generation == self.generation {
            self.other_generation_at
        } else {
            self.last_response_at
        };
        Self {
            generation,
            highest_generation: self.highest_generation.max(generation),
            last_response_at: ended,
            other_generation_at: other,
        }
    }
}

#[derive(Debug)]
struct PartitionCheck {
    bounds: ResumeBounds,
    delivered: BTreeSet<i64>,
    /// A seek may have skipped the offsets below this one.
    skipped_by_seek: i64,
    /// The ranges of offsets that may have been in lost responses to polls without a cursor.
    possibly_lost: Vec<(i64, i64)>,
    client_positions: BTreeMap<String, ClientPosition>,
    /// When responses to polls without a cursor were lost, by session. Their records may not come
    /// again.
    lost_polls: BTreeMap<String, Vec<Duration>>,
    response_histories: BTreeMap<String, ResponseHistory>,
}

/// Checks all polls, and finds the records before `ends` that no client has received.
pub(super) fn check_delivery(
    history: &History,
    contract: &Contract,
    ends: &OffsetsByPartition,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (partition, end) in ends {
        let mut check = PartitionCheck {
            bounds: ResumeBounds::of(history, *partition),
            delivered: BTreeSet::new(),
            skipped_by_seek: history.start.highest(*partition),
            possibly_lost: Vec::new(),
            client_positions: BTreeMap::new(),
            lost_polls: BTreeMap::new(),
            response_histories: BTreeMap::new(),
        };
        for event in &history.events {
            check.apply_event(event, *partition, contract, &mut violations);
        }
        check.find_missing(*partition, *end, &mut violations);
    }
    let known = |partition: &i32| ends.contains_key(partition);
    for event in &history.events {
        if let EventKind::Poll { records, .. } = &event.kind
            && let Some((partition, offset)) = records.iter().find(|(p, _)| !known(p))
        {
            violations.push(new_violation(event, unknown_partition(*partition, *offset)));
        }
    }
    violations
}

impl PartitionCheck {
    fn apply_event(
        &mut self,
        event: &Event,
        partition: i32,
        contract: &Contract,
        violations: &mut Vec<Violation>,
    ) {
        match &event.kind {
            EventKind::Poll {
                has_cursor: after,
                generation,
                records,
            } => {
                let before = self.response_histories.get(&event.session).copied();
                let before = before.unwrap_or_default();
                let now = before.after_response(*generation, event.ended);
                self.response_histories.insert(event.session.clone(), now);
                let offsets = records.iter().filter(|(number, _)| *number == partition);
                let offsets: Vec<i64> = offsets.map(|(_, offset)| *offset).collect();
                let (Some(first), Some(last)) = (offsets.first(), offsets.last()) else {
                    return;
                };
                let is_former = *after && (1..before.highest_generation).contains(generation);
                if is_former && contract.repeats.allows_two_owners(event.ended) {
                    // The response is from a former owner that does not know yet that it was
                    // replaced.
                    self.delivered.extend(offsets.iter());
                    if let Some(reading) = self.client_positions.get_mut(&event.session) {
                        reading.has_stale_cursor = true;
                    }
                    return;
                }
                if let Some(pair) = offsets.windows(2).find(|pair| pair[1] != pair[0] + 1) {
                    let before = pair[0];
                    let came = pair[1];
                    let disorder = ViolationKind::OutOfOrder {
                        partition,
                        before,
                        actual: came,
                    };
                    violations.push(new_violation(event, disorder));
                }
                let first_record = FirstRecord {
                    event,
                    partition,
                    offset: *first,
                    generation: *generation,
                    has_cursor: *after,
                    last_response_at: before.last_response_at,
                    other_generation_at: now.other_generation_at,
                };
                let violation_kind = self.check_first_record(&first_record, contract);
                violations.extend(violation_kind.map(|kind| new_violation(event, kind)));
                self.delivered.extend(offsets.iter());
                let before = self.client_positions.get(&event.session);
                let furthest = before.map_or(0, |before| before.furthest);
                let reading = ClientPosition {
                    generation: *generation,
                    next: last + 1,
                    furthest: furthest.max(last + 1),
                    known_at: event.ended,
                    has_stale_cursor: false,
                };
                self.client_positions.insert(event.session.clone(), reading);
            }
            EventKind::LostPoll { has_cursor: false } => {
                let lost = self.lost_polls.entry(event.session.clone()).or_default();
                lost.push(event.ended);
            }
            EventKind::Seek { offsets, .. } => {
                if let Some(offset) = offsets.get(&partition) {
                    self.skipped_by_seek = self.skipped_by_seek.max(*offset);
                    self.client_positions.remove(&event.session);
                    let responded = self
                        .response_histories
                        .entry(event.session.clone())
                        .or_default();
                    responded.other_generation_at = event.ended;
                    responded.last_response_at = event.ended;
                }
            }
            EventKind::LostPoll { has_cursor: true } | EventKind::Commit { .. } => {}
        }
    }

    /// Checks the first record of a response.
    fn check_first_record(
        &mut self,
        first_record: &FirstRecord<'_>,
        contract: &Contract,
    ) -> Option<ViolationKind> {
        let partition = first_record.partition;
        let came = first_record.offset;
        let Event { session, ended, .. } = first_record.event;
        let reading = self.client_positions.get(session).copied();
        let mut ceiling = self.bounds.highest_resume(*ended);
        if contract.auto_commit {
            // Sessions automatically commit what their clients have received.
            ceiling = ceiling.max(self.delivered.last().map_or(0, |last| last + 1));
        }
        let skipped = |expected| {
            Some(ViolationKind::Skipped {
                partition,
                expected,
                actual: came,
            })
        };
        // A client that starts again may have lost the first responses.
        let lost = self.max_lost_records(first_record, first_record.other_generation_at);
        let Some(reading) = reading else {
            if came > ceiling + lost {
                return skipped(ceiling);
            }
            self.possibly_lost.push((ceiling, came));
            return self.check_rewind(
                first_record,
                first_record.other_generation_at,
                first_record.other_generation_at,
                contract,
            );
        };
        let expected = reading.next;
        let held = reading.generation == first_record.generation;
        if came == expected {
            return None;
        }
        if came > expected {
            if came <= expected + self.max_lost_records(first_record, reading.known_at) {
                self.possibly_lost.push((expected, came));
                return None;
            }
            // One owner has started again at the commit, and the former owner has continued once
            // more from its old position.
            let is_former =
                contract.repeats.allows_two_owners(reading.known_at) && came <= reading.furthest;
            if is_former && !first_record.has_cursor {
                return None;
            }
            // The next owner may also start further ahead, if the previous owner had gone back.
            let may_resume =
                !held || (!first_record.has_cursor && contract.repeats != AllowedRepeats::Never);
            if !may_resume || came > ceiling + lost {
                return skipped(expected);
            }
            self.possibly_lost.push((ceiling, came));
            return None;
        }
        if reading.has_stale_cursor {
            return None;
        }
        let is_repeated =
            held && (first_record.has_cursor || contract.repeats == AllowedRepeats::Never);
        if is_repeated {
            return Some(ViolationKind::Repeated {
                partition,
                expected,
                actual: came,
            });
        }
        let since = if held {
            first_record.last_response_at
        } else {
            first_record.other_generation_at
        };
        self.check_rewind(first_record, since, reading.known_at, contract)
    }

    /// Returns how many records the client may have lost with responses since that time.
    fn max_lost_records(&self, first_record: &FirstRecord<'_>, since: Duration) -> i64 {
        let lost = self
            .lost_polls
            .get(&first_record.event.session)
            .into_iter()
            .flatten();
        let responses = lost
            .filter(|at| **at > since && !first_record.has_cursor)
            .count();
        i64::from(MAX_RECORDS) * i64::try_from(responses).unwrap_or(i64::MAX)
    }

    /// Checks the position at which a session has started again. This position was chosen after
    /// `since`, so commits that were confirmed later do not count. `before` is the time of the
    /// previous record.
    fn check_rewind(
        &self,
        first_record: &FirstRecord<'_>,
        since: Duration,
        before: Duration,
        contract: &Contract,
    ) -> Option<ViolationKind> {
        // An owner that was frozen may continue from its old position.
        let since = if contract.repeats.allows_two_owners(before) && !first_record.has_cursor {
            since.saturating_sub(MAX_OWNER_ABSENCE)
        } else {
            since
        };
        let partition = first_record.partition;
        let came = first_record.offset;
        let floor = self
            .bounds
            .lowest_resume(&first_record.event.session, since);
        (came < floor).then_some(ViolationKind::Rewound {
            partition,
            floor,
            actual: came,
        })
    }

    /// Finds the records that no client has received.
    fn find_missing(&self, partition: i32, end: i64, violations: &mut Vec<Violation>) {
        let excused = |offset: i64| {
            let lost = |(from, to): &(i64, i64)| (*from..*to).contains(&offset);
            offset < self.skipped_by_seek || self.possibly_lost.iter().any(lost)
        };
        let mut gap = None::<(i64, i64)>;
        for offset in (0..end).chain([i64::MAX]) {
            let is_gone = offset < end && !self.delivered.contains(&offset) && !excused(offset);
            match (&mut gap, is_gone) {
                (Some((_, to)), true) => *to = offset + 1,
                (None, true) => gap = Some((offset, offset + 1)),
                (Some((from, to)), false) => {
                    violations.push(Violation {
                        session: None,
                        at: Duration::MAX,
                        kind: ViolationKind::Missing {
                            partition,
                            from: *from,
                            to: *to,
                        },
                    });
                    gap = None;
                }
                (None, false) => {}
            }
        }
    }
}

/// The first record of a partition in a response.
struct FirstRecord<'a> {
    event: &'a Event,
    partition: i32,
    offset: i64,
    generation: i64,
    has_cursor: bool,
    /// When the session's previous response was received, and the last one of another generation.
    last_response_at: Duration,
    other_generation_at: Duration,
}

fn new_violation(event: &Event, kind: ViolationKind) -> Violation {
    Violation {
        session: Some(event.session.clone()),
        at: event.ended,
        kind,
    }
}

/// Returns the violation for a record of a partition that does not exist in Kafka.
fn unknown_partition(partition: i32, came: i64) -> ViolationKind {
    ViolationKind::Skipped {
        partition,
        expected: 0,
        actual: came,
    }
}
