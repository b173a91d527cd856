//! Names the thresholds that follow from the memory of a queue. All are in bytes unless they say otherwise.
//!
//! | rule | reason |
//! |---|---|
//! | The scan stops when the backlogs are full. | Unread messages cost no memory. |
//! | Entries have a limit of their own. | A queue needs them to work off its backlogs. |
//! | Only first deliveries wait for memory. | A retry has its entry already, and only a delivery can free it. |
//! | A tenant gets no first deliveries while it has half of what the others leave. | Jobs can fail for a day, and one tenant would take all entries. |
//! | A quarter of the memory for entries is left out of that calculation. | The scan needs it to find the other tenants, and each of them can use a small part. |
//! | While a tenant has used its share, the scan reads as far ahead as it does for idle workers. | Its retries can keep the workers busy. |
//! | Messages that are held back are loaded only into the first half of the cache, and do not count as work. | They would fill the cache, and keep the scan from looking for other work. |
//! | When the backlogs fill up, a tenant's short key backlogs are merged into overflows. | Each takes 380 bytes, so 60,000 keys would stop the scan. In an overflow, a message takes 23. |
//! | The tenants with the most due reminders get them in their backlogs, while there is room. | Only 4,000 due messages can leave their pages at a time. |
//! | Many delayed entries move to pages, and their copies are sorted by time. | One fetch then returns records that are due together. |
//! | Without tenants, long retries move to pages too, once half of the memory is used. A page keeps their keys locked. | Failing jobs would stop the others. With tenants, retries and postponed messages stay in memory and count towards the share, because the order of the pages would let one tenant delay all others. |
//! | Retries that the status names come back from their pages. | A page's summary has no keys or reasons. |
//! | Offsets that a repair has closed out of order are a bitmap, of at most an eighth of the memory for entries. | A repair must not stop live work. |

use crate::state::{BACKLOG_BYTES, ENTRY_BYTES, PAGE_SIZE};

/// A queue can always use this much for its state.
const MIN_STATE_BYTES: u64 = 16 << 10;

// The most bytes of one step, however large the node is. They bound how long it holds the queue's lock.
const MAX_SCAN_BYTES: u64 = 512 << 10;
const MAX_REPLAY_BYTES: u64 = 1 << 20;
const MAX_LOAD_BYTES: u64 = 8 << 20;
const MAX_COPY_BYTES: u64 = 16 << 20;
const MAX_DEAD_LETTER_BYTES: u64 = 4 << 20;

/// The upper end of [`MemoryPolicy::changes_between_snapshots`].
const MAX_CHANGE_BYTES: u64 = 256 << 10;
/// The upper end of [`MemoryPolicy::endings_limit`]. Each snapshot has them.
const MAX_ENDING_BYTES: u64 = 256 << 10;
/// The lower end of [`MemoryPolicy::tenant_limit`].
const MIN_TENANT_BYTES: u64 = 16 * ENTRY_BYTES;
/// The range of [`MemoryPolicy::max_due`].
const MIN_DUE: u64 = 32;
const MAX_DUE: u64 = 4_000;
/// The range of [`MemoryPolicy::page_group`].
const MIN_PAGE_GROUP: usize = 16;
const MAX_PAGE_GROUP: usize = 64 * PAGE_SIZE;

/// The lower end of [`MemoryPolicy::min_key_window`].
const MIN_KEY_WINDOW: u64 = 4;

/// The bytes that the engine may use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryLimits {
    pub records: u64,
    pub state: u64,
    /// For its backlogs, while it scans messages that no worker waits for.
    pub read_ahead: u64,
    /// For the state without its backlogs. Those must not keep the queue from working them off when
    /// neighbours make its share smaller.
    pub entries: u64,
}

/// The division of a queue's memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryPolicy {
    limits: MemoryLimits,
}

impl MemoryPolicy {
    /// The most entries that move to pages in one step.
    pub(super) const MAX_PAGED_AT_ONCE: usize = MAX_PAGE_GROUP;

    pub(super) fn new(limits: MemoryLimits) -> Self {
        let limits = MemoryLimits {
            records: limits.records,
            state: limits.state.max(MIN_STATE_BYTES),
            read_ahead: limits.read_ahead.max(MIN_STATE_BYTES / 2),
            entries: limits.entries.max(MIN_STATE_BYTES),
        };
        Self { limits }
    }

    // The record cache.

    pub(super) fn cache_limit(&self) -> u64 {
        self.limits.records
    }

    /// Above this, the scan caches only the first few records of a tenant, and leaves the rest to loads.
    pub(super) fn cache_limit_for_scan(&self) -> u64 {
        self.limits.records / 2
    }

    /// Loads leave room for those first records, so that a new tenant need not wait for an eviction.
    pub(super) fn cache_limit_for_loads(&self) -> u64 {
        self.limits.records / 8 * 7
    }

    /// What one eviction frees. It visits the whole cache, so it must be rare.
    pub(super) fn eviction_bytes(&self) -> u64 {
        self.limits.records / 4
    }

    /// With this many bytes, the records of messages that are not ready are worth an eviction of their own.
    pub(super) fn spare_records_limit(&self) -> u64 {
        self.limits.records / 8
    }

    // Backlogs.

    /// The limit while workers are idle. The rest of the state's memory is for their deliveries.
    pub(super) fn backlog_limit(&self) -> u64 {
        self.limits.state / 16 * 15
    }

    /// The limit while workers have enough to do.
    pub(super) fn read_ahead_limit(&self) -> u64 {
        self.limits.read_ahead
    }

    /// The size of the state up to which a replay reads ahead. The other half is for new messages.
    pub(super) fn replay_limit(&self) -> u64 {
        self.limits.read_ahead / 2
    }

    /// The same for a replay with nothing to deliver, which new messages must not starve.
    pub(super) fn starved_replay_limit(&self) -> u64 {
        self.limits.read_ahead.midpoint(self.limits.state)
    }

    /// The limit with tenants, where a full backlog would hide the messages of all others. It is 9/16 of
    /// what the other queues leave, and [`MemoryLimits::entries`] is half of the rest.
    pub(super) fn backlog_limit_with_tenants(&self) -> u64 {
        self.limits.state / 8 * 9
    }

    /// The limit while due reminders move to backlogs, unless the scan may pass the limit for reading ahead.
    pub(super) fn due_backlog_limit(&self) -> u64 {
        self.limits.read_ahead / 8 * 7
    }

    /// Below this, messages leave overflows without regard to [`key_window`](Self::key_window).
    pub(super) fn ample_backlog_limit(&self) -> u64 {
        self.limits.read_ahead / 2
    }

    /// How many short key backlogs each of so many tenants with overflows works on at a time.
    pub(super) fn key_window(&self, tenants: u64) -> u64 {
        let of_all = self.limits.state / 16 / BACKLOG_BYTES as u64;
        (of_all / tenants.max(1)).max(self.min_key_window())
    }

    pub(super) fn min_key_window(&self) -> u64 {
        (self.limits.state / 256 / BACKLOG_BYTES as u64).max(MIN_KEY_WINDOW)
    }

    // Entries.

    pub(super) fn entry_limit(&self) -> u64 {
        self.limits.entries
    }

    /// What must be free for any scan, because each delayed record that it finds needs an entry.
    pub(super) fn scan_reserve(&self) -> u64 {
        self.limits.entries / 16
    }

    /// What must be free for a scan that no worker waits for.
    pub(super) fn read_ahead_reserve(&self) -> u64 {
        self.limits.entries / 4
    }

    /// What first deliveries leave free while retries are in pages, so that those can come back.
    pub(super) fn paged_retry_reserve(&self) -> u64 {
        self.limits.entries / 8
    }

    /// What must be free for entries that only make a message more punctual. With less, long retries
    /// move to pages.
    pub(super) fn prefetch_reserve(&self) -> u64 {
        self.limits.entries / 2
    }

    /// How many entries gather before they move to pages. Larger groups are sorted better.
    pub(super) fn page_group(&self) -> usize {
        let fitting = self.limits.entries / 8 / ENTRY_BYTES;
        (fitting as usize).clamp(MIN_PAGE_GROUP, MAX_PAGE_GROUP)
    }

    /// The limit for the delivered messages of each tenant, while this much is free for entries.
    ///
    /// A tenant reaches it with half of what the others leave above the reserve, so the scan goes on.
    /// If many tenants have left nothing there, each gets a small part of the reserve.
    pub(super) fn tenant_limit(&self, free: u64) -> u64 {
        let above_reserve = free.saturating_sub(self.read_ahead_reserve());
        let part_of_reserve = free / 32;
        above_reserve.max(part_of_reserve).max(MIN_TENANT_BYTES)
    }

    /// How many due messages can wait for workers. The others stay in their pages.
    pub(super) fn max_due(&self) -> u64 {
        (self.limits.entries / 4 / ENTRY_BYTES).clamp(MIN_DUE, MAX_DUE)
    }

    /// The limit for the offsets that operators have cancelled, redriven or discarded out of order, and
    /// for those that a replay leaves out.
    pub(super) fn repair_limit(&self) -> u64 {
        self.limits.entries / 8
    }

    /// The limit for remembering how jobs have ended.
    pub(super) fn endings_limit(&self) -> u64 {
        (self.limits.entries / 32).min(MAX_ENDING_BYTES)
    }

    pub(super) fn recent_actions_limit(&self) -> u64 {
        self.limits.state / 16
    }

    /// A snapshot follows when the changes since the last one are larger than both it and this. That
    /// bounds what the next owner has to read.
    pub(super) fn changes_between_snapshots(&self) -> u64 {
        (self.limits.state / 8).min(MAX_CHANGE_BYTES)
    }

    // The records of one read or write.

    /// A limit is checked only between two steps, so a step must be small beside it.
    fn step_bytes(&self) -> u64 {
        self.limits.records.min(self.limits.state) / 16
    }

    pub(super) fn scan_step_bytes(&self) -> u64 {
        self.step_bytes().min(MAX_SCAN_BYTES)
    }

    pub(crate) fn replay_step_bytes(&self) -> u64 {
        self.step_bytes().min(MAX_REPLAY_BYTES)
    }

    pub(super) fn load_bytes(&self) -> u64 {
        (self.limits.records / 8).min(MAX_LOAD_BYTES)
    }

    /// For the records that are read together with their page.
    pub(crate) fn page_prefetch_bytes(&self) -> u64 {
        self.limits.records / 16
    }

    pub(crate) fn copy_batch_bytes(&self) -> u64 {
        (self.limits.records / 4).min(MAX_COPY_BYTES)
    }

    pub(crate) fn dead_letter_batch_bytes(&self) -> u64 {
        (self.limits.records / 8).min(MAX_DEAD_LETTER_BYTES)
    }
}
