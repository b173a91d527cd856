//! Aggregates the requests that read and write, so that the audit log needs one line a minute
//! instead of thousands.

use std::collections::HashMap;

use sluice_runtime::fair_share;
use sluice_types::{PrincipalName, Timestamp};

use super::operation::{Counts, Operation};

/// The maximum number of operations that are told apart, and the maximum size of their names. All
/// others are joined.
const MAX_OPERATIONS: usize = 10_000;
const MAX_NAME_BYTES: usize = 2 * 1024 * 1024;

/// The maximum number of refusals with a line of their own. A client that is refused again and
/// again would fill the disk.
const MAX_SINGLE_REFUSALS: u32 = 1_000;

/// The totals of the requests since the last summary in the audit log.
#[derive(Debug)]
pub(super) struct Summaries {
    pub(super) since: Timestamp,
    pub(super) counts: HashMap<Operation, Counts>,
    name_bytes: usize,
    /// The number of operations in `counts` of each principal, and the size of their names.
    used_by_principal: HashMap<PrincipalName, (usize, usize)>,
    /// The requests for which there was no capacity in `counts`.
    pub(super) others: Counts,
    single_refusals: u32,
}

impl Summaries {
    /// Begins an interval without requests at `since`.
    pub(super) fn new(since: Timestamp) -> Self {
        Self {
            since,
            counts: HashMap::new(),
            name_bytes: 0,
            used_by_principal: HashMap::new(),
            others: Counts::default(),
            single_refusals: 0,
        }
    }

    /// Adds requests to those with the same operation.
    pub(super) fn add(&mut self, operation: Operation, counts: Counts) {
        if let Some(known) = self.counts.get_mut(&operation) {
            return known.add(counts);
        }
        let name_bytes = self.name_bytes + operation.name_bytes();
        if self.counts.len() >= MAX_OPERATIONS || name_bytes > MAX_NAME_BYTES {
            return self.others.add(counts);
        }
        if let Some(principal) = &operation.principal {
            let (operations, bytes) = self.used_by_principal.entry(principal.clone()).or_default();
            // One principal must not hide what others do.
            let is_used_up =
                |own: usize, free: usize| own as u64 >= fair_share(own as u64, free as u64);
            if is_used_up(*operations, MAX_OPERATIONS - self.counts.len())
                || is_used_up(*bytes, MAX_NAME_BYTES - self.name_bytes)
            {
                return self.others.add(counts);
            }
            *operations += 1;
            *bytes += operation.name_bytes();
        }
        self.name_bytes = name_bytes;
        self.counts.insert(operation, counts);
    }

    /// Returns whether one more refused request gets its own line in the audit log. If not, add it
    /// to the summary.
    pub(super) fn allows_single_refusal(&mut self) -> bool {
        self.single_refusals = self.single_refusals.saturating_add(1);
        self.single_refusals <= MAX_SINGLE_REFUSALS
    }

    /// Ends the interval at `now`, returns the summary of its requests, and begins the next
    /// interval.
    pub(super) fn take(&mut self, now: Timestamp) -> Self {
        std::mem::replace(self, Self::new(now))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AuditedAction, AuditedOutcome, RequestedTopics};
    use super::*;

    fn operation(principal: &str, action: AuditedAction, topic: &str) -> Operation {
        Operation {
            principal: Some(principal.parse().unwrap()),
            credential: None,
            key_hash: None,
            action,
            topics: RequestedTopics::from_iter([&topic.parse().unwrap()]),
            group: None,
            outcome: AuditedOutcome::Ok,
            status: Some(200),
            code: None,
            missing: Vec::new(),
            exceeded: Vec::new(),
        }
    }

    fn one_request(records: Option<u64>, bytes: u64) -> Counts {
        Counts {
            requests: 1,
            records,
            bytes: Some(bytes),
        }
    }

    #[test]
    fn requests_are_joined_by_principal_action_and_topic() {
        let mut summaries = Summaries::new(Timestamp::from_millis(1_000));
        let read = operation("billing", AuditedAction::Consume, "orders");
        for _ in 0..600 {
            summaries.add(read.clone(), one_request(Some(2), 10));
        }
        let others = [
            operation("billing", AuditedAction::Produce, "orders"),
            operation("billing", AuditedAction::Consume, "payments"),
            operation("shipping", AuditedAction::Consume, "orders"),
        ];
        for other in &others {
            summaries.add(other.clone(), one_request(Some(1), 5));
        }
        let ended = summaries.take(Timestamp::from_millis(61_000));
        assert_eq!(ended.since.as_millis(), 1_000);
        assert_eq!(ended.counts.len(), 4);
        let joined = Counts {
            requests: 600,
            records: Some(1_200),
            bytes: Some(6_000),
        };
        assert_eq!(ended.counts[&read], joined);
        assert_eq!(ended.others, Counts::default());

        let next = summaries.take(Timestamp::from_millis(121_000));
        assert_eq!(next.since.as_millis(), 61_000);
        assert!(next.counts.is_empty());
    }

    #[test]
    fn a_sum_is_left_out_if_a_part_of_it_is_not_known() {
        let mut summaries = Summaries::new(Timestamp::from_millis(0));
        let read = operation("billing", AuditedAction::Consume, "orders");
        for records in [Some(1), None, Some(1)] {
            summaries.add(read.clone(), one_request(records, 1));
        }
        let joined = Counts {
            requests: 3,
            records: None,
            bytes: Some(3),
        };
        let ended = summaries.take(Timestamp::from_millis(1));
        assert_eq!(ended.counts, HashMap::from([(read, joined)]));
    }

    #[test]
    fn too_many_different_operations_are_joined_as_others() {
        let mut summaries = Summaries::new(Timestamp::from_millis(0));
        for number in 0..MAX_OPERATIONS + 5 {
            let principal = format!("principal-{number}");
            for _ in 0..2 {
                let read = operation(&principal, AuditedAction::Consume, "orders");
                summaries.add(read, one_request(Some(1), 1));
            }
        }
        let ended = summaries.take(Timestamp::from_millis(1));
        assert_eq!(ended.counts.len(), MAX_OPERATIONS);
        assert_eq!(ended.others.requests, 10);

        let long_name = "t".repeat(249);
        for number in 0..MAX_OPERATIONS {
            let principal = format!("{number:0>255}");
            let read = operation(&principal, AuditedAction::Consume, &long_name);
            summaries.add(read, one_request(Some(1), 1));
        }
        let ended = summaries.take(Timestamp::from_millis(2));
        assert_eq!(ended.counts.len(), MAX_NAME_BYTES / (255 + 249));
    }

    #[test]
    fn the_number_of_single_refusals_is_limited_in_each_interval() {
        let mut summaries = Summaries::new(Timestamp::from_millis(0));
        for _ in 0..2 {
            let allowed =
                (0..MAX_SINGLE_REFUSALS + 100).filter(|_| summaries.allows_single_refusal());
            assert_eq!(allowed.count(), MAX_SINGLE_REFUSALS as usize);
            summaries.take(Timestamp::from_millis(1));
        }
    }

    #[test]
    fn the_operations_of_one_principal_leave_capacity_for_those_of_others() {
        for length in [5, 249] {
            let mut summaries = Summaries::new(Timestamp::from_millis(0));
            let topics = (0..=MAX_OPERATIONS).map(|number| format!("{number:0>length$}"));
            for topic in topics {
                let read = operation("noisy", AuditedAction::Consume, &topic);
                summaries.add(read, one_request(None, 1));
            }
            let read = operation("billing", AuditedAction::Consume, &"t".repeat(249));
            summaries.add(read.clone(), one_request(None, 1));
            assert!(summaries.counts.contains_key(&read), "{length}");
        }
    }
}
