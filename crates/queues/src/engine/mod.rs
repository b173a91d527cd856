//! Decides what happens to the messages of a queue. It does no I/O and reads no clock.
//!
//! ```text
//!   operations, which call the methods of the store
//!     metadata.rs    new, recreated and truncated partitions
//!     scanning.rs    reads every record once, ahead of the workers, and keeps a few bytes of it
//!     loading.rs     which records are read again, and which are evicted for them
//!     records.rs     matches those records with their messages
//!     delivering.rs  leases, the actions of workers, and timers
//!     copying.rs     copies, their tombstones, and dead letters
//!     paging.rs      moves entries to Kafka, and back
//!     lost_page.rs   rebuilds a page that Kafka has lost
//!     overflow.rs    merges the backlogs of a tenant's keys, if it has too many
//!     repair.rs      cancel, purge, and the other actions of operators
//!     replay.rs      delivers finished messages again
//!     handover.rs    finds the offsets at which consumers can continue, and stops there
//!
//!   queries, which get a read-only view (view.rs)
//!     sources.rs     partitions and offsets
//!     classifier.rs  the key and the tenant of a record
//!     capacity.rs    backpressure: what fits within the thresholds of policy.rs
//!     limiter.rs     what the rates and the limits for messages in flight allow
//!     reporting.rs   the status
//!     workable.rs    how much work there is for workers
//!     jobs.rs        the job of a message or a position, and how it has ended
//!     lookup.rs      finds unfinished messages for operators
//!
//!   store/           the data. It logs and indexes every change
//! ```
//!
//! # The path of a message
//! ```text
//!  topics ──scan──▶ backlogs ──load──▶ scheduler ──lease──▶ entries ──▶ finished, or dead letters
//!            │    5 to 23 bytes each       ▲             400 bytes each
//!            │                             │ due            │ failed, or postponed
//!            └────────── delayed ──▶ waiting entries ◀──────┘
//!                                         ▲ ▼
//!                                    pages in Kafka
//!                                  11 to 28 bytes each
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | source | A sequence of offsets in which each names one record for good. Usually it is a partition. |
//! | scan | The first read of each record, ahead of the workers. |
//! | backlog | A delta-encoded FIFO queue of messages that were never delivered. A tenant has one in each source, and a key has one while messages wait behind its first. |
//! | overflow | A backlog that the blocked messages of many keys share. |
//! | load | A later read, which puts the records of the next messages into the cache. |
//! | flow | A tenant's deliverable messages of one kind: those of a topic, due reminders, retries, redriven or replayed messages. |
//! | entry | The stage and the history of a message that is delayed, or was delivered. |
//! | copy, page | A record, and up to 256 entries, that are stored in the second partition of the delivery log's topic. |
//!
//! # Design
//! An offset is not trusted to name the same record for good. A loaded record must match the timestamp
//! and checksum that the scan has kept. A recreated topic is recognised by its id, and a truncated
//! partition by its leader epochs (KIP-101). Both get a new source.
//!
//! A record that waits long is copied, because retention may delete it from its topic.
//!
//! The state has the identifier of every message in a page. Kafka can lose a page and keep the log,
//! because they are in different partitions. The owner then rebuilds the page from the topics.
//!
//! Timeouts run on the owner's monotonic clock, so a wrong wall clock cannot shorten them. Wall-clock
//! time is needed only for `sluice-deliver-at` and for the gap between two owners, and is the median of
//! all nodes' clocks.
//!
//! The scan runs ahead to the end of the topics. With a fixed look-ahead, one busy key or tenant would
//! fill it and hide all others. This is why a waiting message must take only a few bytes, and why a
//! backlog that does not fit into the cache is read at least twice.
//!
//! In key order, the first unfinished message of a key locks it. Later ones wait in the key's backlog,
//! where the scheduler does not see them.
//!
//! Limits are checked when a message is leased. A limited message stays where it is, so it needs no
//! entry and uses no delivery.
//!
//! A rate is one timestamp, which the log stores with the lease. A new owner thus neither starts with a
//! fresh burst, nor has to wait to be safe. It counts the messages in flight from their entries.
//!
//! Push sets temporary limits for single tenants and for retries. If it held their messages back
//! itself, those would fill its buffer.
//!
//! Endings are recorded, never inferred. Compressed bitmaps hold the offsets that were acknowledged,
//! cancelled, discarded or lost. When they are full, the older half is forgotten, and those jobs are
//! only `ended`.

mod capacity;
mod classifier;
mod copying;
mod delivering;
mod handover;
mod jobs;
mod limiter;
mod loading;
mod lookup;
mod lost_page;
mod metadata;
mod overflow;
mod paging;
mod policy;
mod records;
mod repair;
mod replay;
mod reporting;
mod scanning;
mod sources;
mod store;
mod view;
mod workable;

use std::sync::Arc;
use std::time::Duration;

use sluice_types::{QueueSpec, Timestamp};

use crate::log::{Frame, Write};
use crate::state::{Stage, State};
use crate::time::QueueTime;
use crate::{Backpressure, Message};

use capacity::Capacity;
pub(crate) use capacity::Usage;
pub(crate) use copying::CopyPlan;
use copying::{Copier, CopierState};
use delivering::Deliveries;
pub(crate) use delivering::Wanted;
use handover::Handover;
use jobs::Jobs;
use limiter::Quota;
pub(crate) use loading::Reader;
use loading::{Loader, LoaderState};
use lookup::Lookup;
pub(crate) use lookup::{Match, Unfinished};
use metadata::Metadata;
pub(crate) use metadata::Shortened;
use overflow::Overflows;
use paging::Pager;
pub(crate) use policy::MemoryLimits;
use policy::MemoryPolicy;
use records::Records;
pub(crate) use records::{Gaps, Gathered, Load, LoadedRecord};
use repair::Repairs;
pub(crate) use replay::ReplayPlan;
use replay::Replays;
use reporting::Report;
pub(crate) use scanning::{Demand, EpochChange};
use scanning::{Scanner, WallClockOffset};
pub(crate) use sources::SourceRange;
use sources::Sources;
use store::Store;
use view::QueueView;

/// How long a worker can be late with the last delivery, and with any after the owner has changed.
const GRACE: Duration = Duration::from_secs(5);

/// The data of a queue, and the private state of the operations that have some.
pub(crate) struct Engine {
    store: Store,
    loader: LoaderState,
    copier: CopierState,
    wall_clock: WallClockOffset,
}

impl Engine {
    /// Continues from the state of the previous owner.
    pub(crate) fn new(spec: Arc<QueueSpec>, mut state: State, now: QueueTime) -> Self {
        for entry in state.entries.values_mut() {
            match (&mut entry.stage, &entry.lease) {
                // Its worker may get it only now.
                (Stage::Sending, Some(lease)) => {
                    let until = now.after(lease.visibility());
                    entry.stage = Stage::Unconfirmed { until };
                }
                (Stage::InFlight { deadline: end } | Stage::Overdue { until: end }, _) => {
                    *end = (now + GRACE).max(*end);
                }
                _ => {}
            }
        }
        Self {
            store: Store::new(spec, state, now),
            loader: LoaderState::new(now),
            copier: CopierState::default(),
            wall_clock: WallClockOffset::default(),
        }
    }

    pub(crate) fn metadata(&mut self) -> Metadata<'_> {
        Metadata::new(&mut self.store)
    }

    pub(crate) fn scanner(&mut self) -> Scanner<'_> {
        Scanner::new(&mut self.store, &mut self.wall_clock)
    }

    pub(crate) fn loader(&mut self) -> Loader<'_> {
        Loader::new(&mut self.store, &mut self.loader)
    }

    pub(crate) fn records(&mut self) -> Records<'_> {
        Records::new(&mut self.store)
    }

    pub(crate) fn deliveries(&mut self) -> Deliveries<'_> {
        Deliveries::new(&mut self.store)
    }

    pub(crate) fn copier(&mut self) -> Copier<'_> {
        Copier::new(&mut self.store, &mut self.copier)
    }

    pub(crate) fn overflows(&mut self) -> Overflows<'_> {
        Overflows::new(&mut self.store)
    }

    pub(crate) fn pager(&mut self) -> Pager<'_> {
        Pager::new(&mut self.store)
    }

    pub(crate) fn repairs(&mut self) -> Repairs<'_> {
        Repairs::new(&mut self.store)
    }

    pub(crate) fn replays(&mut self) -> Replays<'_> {
        Replays::new(&mut self.store)
    }

    pub(crate) fn handover(&mut self) -> Handover<'_> {
        Handover::new(&mut self.store)
    }

    pub(crate) fn view(&self) -> QueueView<'_> {
        self.store.view()
    }

    pub(crate) fn sources(&self) -> Sources<'_> {
        self.store.sources()
    }

    pub(crate) fn capacity(&self) -> Capacity<'_> {
        self.view().capacity()
    }

    pub(crate) fn report(&self) -> Report<'_> {
        Report::new(self.view())
    }

    pub(crate) fn jobs(&self) -> Jobs<'_> {
        self.view().jobs()
    }

    pub(crate) fn lookup(&self) -> Lookup<'_> {
        Lookup::new(self.view())
    }

    pub(crate) fn now(&self) -> QueueTime {
        self.store.now()
    }

    pub(crate) fn set_now(&mut self, now: QueueTime) {
        self.store.set_now(now);
    }

    pub(crate) fn spec(&self) -> &Arc<QueueSpec> {
        self.store.spec()
    }

    pub(crate) fn set_spec(&mut self, spec: Arc<QueueSpec>) {
        self.store.set_spec(spec);
    }

    pub(crate) fn set_backpressure(&mut self, backpressure: Backpressure) {
        self.store.set_backpressure(backpressure);
    }

    pub(crate) fn policy(&self) -> &MemoryPolicy {
        self.store.policy()
    }

    pub(crate) fn set_limits(&mut self, limits: MemoryLimits) {
        self.store.set_policy(MemoryPolicy::new(limits));
    }

    /// Frees the memory of tables that are mostly empty.
    pub(crate) fn shrink(&mut self) {
        self.store.shrink();
    }

    /// Takes the changes as a frame. `wall` is a time that has not passed.
    pub(crate) fn take_frame(&mut self, wall: Timestamp) -> Frame {
        self.store.take_frame(wall)
    }

    /// Counts a frame that the log has. Call it before the next frame is taken.
    pub(crate) fn count_write(&mut self, write: &Write) {
        self.store.count_write(write);
    }

    /// Takes messages for a request. They can be sent when the next frame is written.
    pub(crate) fn lease(&mut self, wanted: Wanted<'_>) -> Vec<Message> {
        let messages = self.deliveries().lease(wanted);
        let bytes = messages.iter().map(|message| message.record.size()).sum();
        self.loader.note_delivered(bytes);
        messages
    }

    /// Returns how many bytes of new records to scan now, if any.
    pub(crate) fn plan_scan(&self, demand: Demand) -> Option<u64> {
        let queue = self.view();
        let capacity = queue.capacity();
        // The retries of a tenant that has used its share can keep the workers busy for a day, while its
        // backlog hides the messages of the others.
        let is_needed = || match demand {
            Demand::NoWorkers => false,
            Demand::Busy => capacity.has_tenant_at_share(),
            Demand::Waiting => queue.has_nothing_to_deliver() || capacity.has_tenant_at_share(),
        };
        let has_memory = capacity.has_memory_to_read_ahead()
            || (capacity.has_memory_for_backlogs() && is_needed());
        let may_scan = has_memory && !queue.journal.is_backed_up() && !self.copier.is_behind(queue);
        may_scan.then_some(queue.policy.scan_step_bytes())
    }

    /// Notes in which partitions the scan does not advance although it should.
    pub(crate) fn check_progress(&mut self, demand: Demand) {
        let is_scanning = demand > Demand::NoWorkers && self.plan_scan(demand).is_some();
        self.scanner().note_stalls(is_scanning);
    }

    /// Returns whether a request would get no message even if it waited for Kafka.
    pub(crate) fn is_drained(&self) -> bool {
        let queue = self.view();
        let is_exhausted = queue.has_nothing_to_deliver()
            && !queue.sources.is_behind()
            && queue.plan_replay_scan().is_empty();
        queue.spec.is_paused
            || Quota::of_queue(queue).is_used_up()
            || queue.capacity().is_full()
            || is_exhausted
    }

    /// Returns when something is due next, other than what is due already.
    pub(crate) fn next_due(&self) -> Option<QueueTime> {
        let deadlines = self.store.indexes().first_deadlines();
        let queue = self.view();
        let all = deadlines
            .chain([self.loader.next_eviction()])
            .chain(Quota::of_queue(queue).next_slot_at())
            .chain(queue.pacer.next_due(queue.spec, queue.now));
        all.filter(|at| *at > self.now()).min()
    }

    /// Panics if the indexes, the cache or the scheduler differ from what follows from the state.
    #[cfg(test)]
    pub(crate) fn assert_consistent(&self) {
        self.store.assert_consistent();
    }
}
