//! Divides the memory for queues among the queues of a node.

use sluice_runtime::{Budget, Reservation, fair_share};
use sluice_types::{GroupId, PrincipalName};

use crate::engine::{Limits, Usage};

/// One amount of memory, counted twice: in a share for each queue, and in one for all queues of a
/// principal.
#[derive(Clone)]
struct SharedBudget {
    by_queue: Budget,
    by_creator: Budget,
}

impl SharedBudget {
    fn new(bytes: u64) -> Self {
        Self {
            by_queue: Budget::bytes(bytes),
            by_creator: Budget::bytes(bytes),
        }
    }

    fn of(&self, queue: Option<&PrincipalName>, creator: Option<&PrincipalName>) -> Self {
        Self {
            by_queue: self.by_queue.of(queue),
            by_creator: self.by_creator.of(creator),
        }
    }
}

/// The memory of all queues on a node: one budget for records, and one of the same size for their
/// state. Each queue has a fair share of both, and so have all queues of a principal together.
#[derive(Clone)]
pub struct Memory {
    records: SharedBudget,
    state: SharedBudget,
}

impl Memory {
    pub fn new(bytes: u64) -> Self {
        Self {
            records: SharedBudget::new(bytes),
            state: SharedBudget::new(bytes),
        }
    }

    /// Returns the shares of a queue.
    #[must_use]
    pub fn of(&self, queue: &GroupId, creator: Option<&PrincipalName>) -> Self {
        let checksum = crc32fast::hash(queue.as_str().as_bytes());
        let name = format!("{checksum:08x}").parse().ok();
        Self {
            records: self.records.of(name.as_ref(), creator),
            state: self.state.of(name.as_ref(), creator),
        }
    }

    /// Returns the bytes in both budgets.
    pub fn used(&self) -> u64 {
        self.records.by_queue.used() + self.state.by_queue.used()
    }

    /// Counts records that are on their way from or to Kafka.
    pub(crate) fn reserve_in_transit(&self, bytes: u64) -> Reservation {
        self.records.by_queue.of(None).force_reserve(bytes)
    }
}

/// What a queue holds of a [`SharedBudget`].
struct Held {
    of_queue: Reservation,
    of_creator: Reservation,
}

/// How much of a [`SharedBudget`] a queue may hold.
struct Allowance {
    fair: u64,
    /// What it may hold for reading ahead. That leaves a quarter of each share free for deliveries.
    read_ahead: u64,
}

impl Allowance {
    /// Returns `None` for a budget without shares.
    fn in_share(reservation: &Reservation, used: u64) -> Option<Self> {
        let budget = reservation.budget();
        let in_share = budget.used_in_share()?;
        let share = fair_share(in_share, budget.free());
        let by_others = in_share.saturating_sub(used);
        let outside_reserve = (used + budget.free()).saturating_sub(budget.limit() / 4);
        Some(Self {
            fair: share.saturating_sub(by_others),
            read_ahead: (share / 4 * 3)
                .saturating_sub(by_others)
                .min(outside_reserve),
        })
    }
}

impl Held {
    fn new(budget: &SharedBudget) -> Self {
        Self {
            of_queue: budget.by_queue.clone().begin(),
            of_creator: budget.by_creator.clone().begin(),
        }
    }

    fn set(&mut self, used: u64) -> Allowance {
        self.of_queue.force_set(used);
        self.of_creator.force_set(used);
        let reservations = [&self.of_queue, &self.of_creator];
        let allowances = reservations.map(|it| Allowance::in_share(it, used));
        let allowances = allowances.iter().flatten();
        Allowance {
            fair: allowances.clone().map(|it| it.fair).min().unwrap_or(0),
            read_ahead: allowances.map(|it| it.read_ahead).min().unwrap_or(0),
        }
    }
}

/// The memory that one queue holds.
pub(crate) struct Account {
    records: Held,
    state: Held,
}

impl Account {
    pub(crate) fn new(memory: &Memory) -> Self {
        Self {
            records: Held::new(&memory.records),
            state: Held::new(&memory.state),
        }
    }

    /// Counts what the queue uses, and returns what it may use.
    pub(crate) fn update(&mut self, usage: Usage) -> Limits {
        let records = self.records.set(usage.records);
        let state = self.state.set(usage.state);
        Limits {
            records: records.fair,
            state: state.fair,
            read_ahead: state.read_ahead,
        }
    }
}
