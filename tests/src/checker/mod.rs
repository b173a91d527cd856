//! Checks the polls, commits and seeks of a group's clients against the guarantees of Sluice.
//!
//! Each commit and each seek of a client is recorded as confirmed or as possibly applied. Each
//! received record is checked against them.
//!
//! ```text
//! history.rs    what clients have seen
//! bounds.rs     where reading may resume: between certain and possible commits
//! delivery.rs   no record is missing, skipped, out of order, or repeated without permission
//! commits.rs    no commit is ahead of the delivered records, and none is lost
//! fairness.rs   partitions with a backlog advance evenly
//! requests.rs   each request gets an allowed response in time
//! ```
//! The checks have no side effects: they take a history and return violations.

mod bounds;
mod commits;
mod delivery;
mod fairness;
mod history;
mod requests;
#[cfg(test)]
mod tests;
mod violation;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use bounds::ResumeBounds;

pub use fairness::Fairness;
pub use history::{Event, EventKind, GroupStart, History, OffsetsByPartition};
pub(crate) use requests::check_requests;
pub use requests::{AllowedResponses, Disruption, ObservedRequest, RequestOutcome};
pub use violation::{Violation, ViolationKind};

/// The number of violations that are reported with the events around them.
const MAX_DETAILED: usize = 6;

/// The time between two checks for a new event.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Which records clients without cursors may receive again in the same generation. Clients
/// with a cursor must never receive a record twice in a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AllowedRepeats {
    /// No records, because no owner was lost.
    Never,
    /// Records that were not committed, because owners were lost.
    #[default]
    Uncommitted,
    /// Any records until this time of the history, then records that were not committed. A frozen
    /// or isolated owner may continue from its old position until Kafka fences it.
    AnyUntil(Duration),
}

impl AllowedRepeats {
    /// Returns whether the record received at `before` and the next one may come from different
    /// owners.
    fn allows_two_owners(self, before: Duration) -> bool {
        matches!(self, Self::AnyUntil(end) if before <= end)
    }
}

/// Sets the guarantees that a history is checked against: which records may repeat, and which
/// answers are allowed.
#[derive(Debug, Clone, Default)]
pub struct Contract {
    /// Which records may be repeated.
    pub repeats: AllowedRepeats,
    /// Whether sessions commit automatically. Clients do not see these commits.
    pub auto_commit: bool,
    pub responses: AllowedResponses,
    pub fairness: Option<Fairness>,
}

/// Checks the history of one group and one topic.
///
/// `ends` are the end offsets in Kafka. Clients must have had time to read all records before them.
/// `committed` are the committed offsets of the group in Kafka.
pub fn check_history(
    history: &History,
    requests: &[ObservedRequest],
    contract: &Contract,
    ends: &OffsetsByPartition,
    committed: &OffsetsByPartition,
) -> Vec<Violation> {
    let mut violations = delivery::check_delivery(history, contract, ends);
    violations.extend(commits::check_commits(history, ends, committed));
    violations.extend(check_requests(requests, &contract.responses));
    if let Some(required) = &contract.fairness {
        violations.extend(fairness::check_fairness(history, required));
    }
    violations.sort_by_key(|violation| violation.at);
    violations
}

/// Records the requests and responses of the clients of one group and one topic. All clones share one
/// history.
#[derive(Debug, Clone)]
pub struct HistoryChecker(Arc<CheckerState>);

#[derive(Debug)]
struct CheckerState {
    started_at: Instant,
    observations: Mutex<Observations>,
}

#[derive(Debug, Default)]
struct Observations {
    history: History,
    requests: Vec<ObservedRequest>,
    delivered: OffsetsByPartition,
    /// The number of completed polls of each session.
    poll_counts: BTreeMap<String, usize>,
}

impl HistoryChecker {
    /// Starts an empty history of polls, commits and seeks. All times are measured from
    /// `started_at`.
    pub fn new(started_at: Instant) -> Self {
        Self(Arc::new(CheckerState {
            started_at,
            observations: Mutex::default(),
        }))
    }

    /// Sets where the group starts to read, if not at the first records.
    pub fn set_start(&self, start: GroupStart) {
        self.observations().history.start = start;
    }

    /// Returns the time since the start of the history of the clients' requests.
    pub fn now(&self) -> Duration {
        self.0.started_at.elapsed()
    }

    /// Adds a request and its outcome to the history.
    pub fn record_request(&self, request: ObservedRequest) {
        self.observations().requests.push(request);
    }

    /// Adds a poll, a commit or a seek that a client has seen.
    pub fn record_event(&self, event: Event) {
        let mut observations = self.observations();
        if let EventKind::Poll { records, .. } = &event.kind {
            for (partition, offset) in records {
                let next = observations.delivered.entry(*partition).or_default();
                *next = (*next).max(offset + 1);
            }
            let polls = observations.poll_counts.entry(event.session.clone());
            *polls.or_default() += 1;
        }
        observations.history.push(event);
    }

    /// Returns the offset after the last delivered record of each partition.
    pub fn delivered_offsets(&self) -> OffsetsByPartition {
        self.observations().delivered.clone()
    }

    /// Returns the offsets that were confirmed as committed.
    pub fn committed_offsets(&self) -> OffsetsByPartition {
        let observations = self.observations();
        let partitions = observations.delivered.keys();
        let floor = |partition: &i32| {
            ResumeBounds::of(&observations.history, *partition).lowest_resume("", Duration::MAX)
        };
        partitions
            .map(|partition| (*partition, floor(partition)))
            .collect()
    }

    /// Returns the number of completed polls of each session.
    pub fn poll_counts(&self) -> BTreeMap<String, usize> {
        self.observations().poll_counts.clone()
    }

    /// Waits until a client has seen another event.
    pub async fn wait_for_event(&self) {
        let before = self.observations().history.events.len();
        while self.observations().history.events.len() == before {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns a copy of the history of polls, commits and seeks.
    pub fn history(&self) -> History {
        self.observations().history.clone()
    }

    /// Checks the polls, commits and seeks of the history and returns a text with all violations
    /// and the events around them, or `None` if there are no violations.
    pub fn report_violations(
        &self,
        contract: &Contract,
        ends: &OffsetsByPartition,
        committed: &OffsetsByPartition,
    ) -> Option<String> {
        let observations = self.observations();
        let history = &observations.history;
        let requests = &observations.requests;
        let violations = check_history(history, requests, contract, ends, committed);
        if violations.is_empty() {
            return None;
        }
        let mut text = format!("{} guarantees were violated:\n", violations.len());
        for (number, violation) in violations.iter().enumerate() {
            text.push_str(&format!("{violation}\n"));
            let Some(session) = violation
                .session
                .as_deref()
                .filter(|_| number < MAX_DETAILED)
            else {
                continue;
            };
            for event in history.events_near(session, violation.at) {
                text.push_str(&format!("            | {}\n", format_event(event)));
            }
        }
        Some(text)
    }

    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.0
            .observations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn format_event(event: &Event) -> String {
    let began = event.began.as_secs_f64();
    let ended = event.ended.as_secs_f64();
    let what = match &event.kind {
        EventKind::Poll {
            has_cursor: after,
            generation,
            records,
        } => {
            let mut runs = Vec::<(i32, i64, i64)>::new();
            for (partition, offset) in records {
                match runs
                    .iter_mut()
                    .find(|(p, _, to)| p == partition && to + 1 == *offset)
                {
                    Some((_, _, to)) => *to = *offset,
                    None => runs.push((*partition, *offset, *offset)),
                }
            }
            let runs = runs
                .iter()
                .map(|(p, from, to)| format!("{p}/{from}..={to}"));
            let runs: Vec<String> = runs.collect();
            let kind = if *after { "after" } else { "plain" };
            format!("poll {kind} generation {generation}: {}", runs.join(" "))
        }
        other => format!("{other:?}"),
    };
    format!("{began:.3}-{ended:.3} {what}")
}
