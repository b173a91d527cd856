//! Divides the memory for queues among the queues of a node.
//!
//! Three eighths of `limits.queue_bytes` hold their state, and one queue can use at most half of what
//! the others leave free. Reading ahead always leaves a quarter of that memory free, so idle queues
//! with a backlog cannot keep another one from delivering.
//!
//! | state | bytes each |
//! |---|---:|
//! | a waiting message | 5 |
//! | in key order, the first waiting message of a key | 23 |
//! | a key with blocked messages; a tenant in a partition | 380 |
//! | a message that is in flight or failing | 450 |
//! | a delayed message, if there are many | 11 to 16 |
//! | without tenants, a message with a long backoff, if there are many | the same, and 17 more in key order |
//! | a message that was cancelled, redriven or discarded before older ones | at most 2 |

use serde::{Deserialize, Serialize};
use sluice_runtime::{Budget, Reservation, fair_share};
use sluice_types::{PrincipalName, QueueName};

use crate::engine::{MemoryLimits, Usage};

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

    fn of(&self, queue: &QueueName, creator: Option<&PrincipalName>) -> Self {
        Self {
            by_queue: self.by_queue.of_queue(queue),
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

/// The memory that a node has for the state of one queue.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StateMemory {
    /// 0 unless the node runs the queue.
    pub used_bytes: u64,
    /// What the queue could use if the node opened it now.
    pub limit_bytes: u64,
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
    pub fn of(&self, queue: &QueueName, creator: Option<&PrincipalName>) -> Self {
        Self {
            records: self.records.of(queue, creator),
            state: self.state.of(queue, creator),
        }
    }

    /// Returns the bytes in both budgets.
    pub fn used(&self) -> u64 {
        self.records.by_queue.used() + self.state.by_queue.used()
    }

    /// Returns the memory for the state of the queue whose shares these are.
    pub fn for_state(&self) -> StateMemory {
        StateMemory {
            used_bytes: self.state.by_queue.used_in_share().unwrap_or(0),
            limit_bytes: Held::new(&self.state).limit(Share::fair_limit),
        }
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

impl Held {
    fn new(budget: &SharedBudget) -> Self {
        Self {
            of_queue: budget.by_queue.clone().begin(),
            of_creator: budget.by_creator.clone().begin(),
        }
    }

    fn set(&mut self, used: u64) {
        self.of_queue.force_set(used);
        self.of_creator.force_set(used);
    }

    /// Returns the lower of the queue's limits in its two shares.
    fn limit(&self, limit_in: impl Fn(Share) -> u64) -> u64 {
        let shares = [&self.of_queue, &self.of_creator].map(Share::of);
        shares
            .into_iter()
            .flatten()
            .map(limit_in)
            .min()
            .unwrap_or(0)
    }
}

/// The bytes in and around one share of a budget.
#[derive(Clone, Copy)]
struct Share {
    /// What this queue holds.
    own: u64,
    /// What other queues hold in the same share.
    others: u64,
    free: u64,
    total: u64,
}

impl Share {
    /// Returns `None` for a budget without shares.
    fn of(reservation: &Reservation) -> Option<Self> {
        let budget = reservation.budget();
        Some(Self {
            own: reservation.amount(),
            others: budget.used_in_share()?.saturating_sub(reservation.amount()),
            free: budget.free(),
            total: budget.limit(),
        })
    }

    fn fair_limit(self) -> u64 {
        fair_share(self.own + self.others, self.free).saturating_sub(self.others)
    }

    /// Reading ahead leaves a quarter of the share free, and a quarter of the whole budget.
    fn read_ahead_limit(self) -> u64 {
        let share = fair_share(self.own + self.others, self.free);
        let in_share = (share / 4 * 3).saturating_sub(self.others);
        let in_budget = (self.own + self.free).saturating_sub(self.total / 4);
        in_share.min(in_budget)
    }

    fn without(self, bytes: u64) -> Self {
        Self {
            own: self.own.saturating_sub(bytes),
            ..self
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
    pub(crate) fn update(&mut self, usage: Usage) -> MemoryLimits {
        self.records.set(usage.records);
        self.state.set(usage.state);
        MemoryLimits {
            records: self.records.limit(Share::fair_limit),
            state: self.state.limit(Share::fair_limit),
            read_ahead: self.state.limit(Share::read_ahead_limit),
            entries: self
                .state
                .limit(|it| it.without(usage.backlogs).fair_limit()),
        }
    }
}
