//! Carries out what the engine of a queue decides.
//!
//! One loop plans all I/O. Under the lock, it asks the engine what is due, and starts a *task* for each
//! kind of work that has none running. A task talks to Kafka, tells the engine the result, and ends.
//!
//! ```text
//!   writing.rs   writes and truncates the delivery log
//!   metadata.rs  refreshes the partitions, and finds where one was truncated
//!   reading.rs   scans the topics; loads records
//!   pages.rs     reads pages
//!   storing.rs   writes copies, pages, tombstones and dead letters
//!   retention.rs keeps Kafka from deleting open dead letters
//! ```

mod metadata;
mod pages;
mod reading;
mod retention;
mod storing;
mod writing;

use std::collections::BTreeSet;
use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use crate::engine::{Demand, Reader};
use crate::handover::HandoverProgress;
use crate::shared::{IDLE_TIME, Inner, Shared};
use crate::state::Source;
use crate::{Error, Queue};

/// How often rights, progress and memory are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the pages are searched for retries that the status must name.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Workers that have not asked for this long no longer count as waiting for messages.
const WORKER_PAUSE: Duration = Duration::from_secs(10);
/// How long changes that nobody waits for can wait to share the next write.
const LAZY_WRITE_DELAY: Duration = Duration::from_millis(100);
/// The pause of a task after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(200);

/// A kind of work. At most one task of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    WriteLog,
    TruncateLog,
    Publish,
    Refresh,
    Scan,
    /// The scan of a topic that has gained partitions. An open transaction can hold it up for long.
    Merge,
    ScanReplay,
    Load(Reader),
    LoadPage,
    /// The reading of the pages with retries that the status names.
    LoadListed,
    /// Only this task adds to the partition for copies, so what the log does not know yet comes after all
    /// that it knows.
    Copy,
    DeleteGarbage,
    WriteDeadLetters,
    KeepDeadLetters,
}

/// An error of a task ends the queue.
type TaskResult = Result<(), Error>;

#[derive(Default)]
struct Tasks<'a> {
    running: BTreeSet<Kind>,
    futures: FuturesUnordered<BoxFuture<'a, (Kind, TaskResult)>>,
}

impl<'a> Tasks<'a> {
    fn is_idle(&self, kind: Kind) -> bool {
        !self.running.contains(&kind)
    }

    fn start(&mut self, kind: Kind, task: impl Future<Output = TaskResult> + Send + 'a) {
        self.running.insert(kind);
        self.futures.push(task.map(move |it| (kind, it)).boxed());
    }
}

/// The loop that plans the tasks of a queue. The queue is closed when this is dropped.
struct Planner<'a> {
    queue: &'a Queue,
    tasks: Tasks<'a>,
    check_at: Instant,
    /// When the changes that nobody waits for must be written.
    write_at: Option<Instant>,
    refreshed_at: Instant,
    listed_at: Instant,
    /// When a check has last found a message in flight.
    lease_seen_at: Option<Instant>,
}

impl Drop for Planner<'_> {
    fn drop(&mut self) {
        self.queue.0.close();
    }
}

impl Queue {
    /// Does the work of the queue, until the log cannot be written any more: usually because another
    /// node has claimed it. The queue is closed then, and also if the future is dropped.
    pub async fn run(&self) -> Error {
        let this = &*self.0;
        let mut planner = Planner {
            queue: self,
            tasks: Tasks::default(),
            check_at: Instant::now(),
            write_at: None,
            refreshed_at: Instant::now(),
            listed_at: Instant::now(),
            lease_seen_at: None,
        };
        planner.tasks.start(Kind::Publish, this.publish_progress());
        planner
            .tasks
            .start(Kind::KeepDeadLetters, this.keep_dead_letters());
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            let wake_at = planner.plan();
            this.notify_changed();
            if wake_at != timer.deadline() {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                Some((kind, result)) = planner.tasks.futures.next() => {
                    planner.tasks.running.remove(&kind);
                    if kind == Kind::WriteLog {
                        this.is_writing.store(false, Ordering::SeqCst);
                    }
                    if let Err(error) = result {
                        return error;
                    }
                }
                () = this.wake.notified() => {}
                () = &mut timer => {}
            }
            // A busy queue must not keep other tasks from running.
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl Planner<'_> {
    /// Starts the tasks that are due. Returns when to plan again, even if nothing happens.
    fn plan(&mut self) -> Instant {
        let this = &*self.queue.0;
        let shared = &mut *this.lock();
        this.parts
            .metrics
            .timed_out
            .inc_by(shared.engine.deliveries().advance());
        shared.update_limits();
        if self.check_at <= Instant::now() {
            self.check_at = Instant::now() + CHECK_INTERVAL;
            self.check(shared);
        }
        self.plan_write(shared);
        shared.engine.loader().enforce_record_limit();
        self.plan_reads(shared);
        self.plan_storing(shared);

        let latest = match self.write_at {
            Some(write_at) if self.tasks.is_idle(Kind::WriteLog) => write_at.min(self.check_at),
            _ => self.check_at,
        };
        let next_due = shared.engine.next_due();
        next_due.map_or(latest, |due| this.instant_of(due, latest))
    }

    fn check(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        shared.check_rights();
        if shared.handover.is_abandoned() {
            shared.handover = HandoverProgress::default();
            shared.engine.handover().abandon();
        }
        if self.refreshed_at.elapsed() >= this.refresh_interval(shared) {
            shared.wants_refresh = true;
        }
        let demand = shared.demand(WORKER_PAUSE);
        let has_workers = shared.has_workers(IDLE_TIME);
        let engine = &mut shared.engine;
        engine.check_progress(demand);
        while let Some(Source { at, next, .. }) =
            engine.scanner().take_stall(2 * this.parts.refresh_interval)
        {
            tracing::warn!(partition = %at, offset = next, "a queue is stalled: its workers get no record");
        }
        if engine.view().has_open_lease() {
            self.lease_seen_at = Some(Instant::now());
        }
        // The turns end with the records, so these stay while a long job runs.
        let was_working = self
            .lease_seen_at
            .is_some_and(|at| at.elapsed() < IDLE_TIME);
        if !has_workers && !was_working {
            engine.loader().drop_deliverable_records();
            engine.loader().drop_copied_records();
        }
        engine.deliveries().make_room_for_due();
        engine.overflows().merge_key_backlogs();
        engine.shrink();
        if self.tasks.is_idle(Kind::LoadListed) && self.listed_at.elapsed() >= LIST_INTERVAL {
            self.listed_at = Instant::now();
            let listed = engine.report().listed_in_pages();
            if !listed.is_empty() {
                self.tasks.start(Kind::LoadListed, this.load_listed(listed));
            }
        }
    }

    fn plan_write(&mut self, shared: &mut Shared) {
        let now = Instant::now();
        if shared.engine.view().journal.has_changes() {
            self.write_at.get_or_insert(now + LAZY_WRITE_DELAY);
        }
        if self.tasks.is_idle(Kind::WriteLog) {
            let served = shared.dispatch();
            let is_awaited = !served.is_empty() || shared.next_write.is_some();
            let is_due = self.write_at.is_some_and(|at| at <= now)
                || shared.engine.view().journal.is_backed_up();
            if is_awaited || is_due {
                self.write_at = None;
                self.queue.0.is_writing.store(true, Ordering::SeqCst);
                let pending = self.queue.begin_write(shared, served);
                self.tasks
                    .start(Kind::WriteLog, self.queue.write_log(pending));
            }
        }
        if self.tasks.is_idle(Kind::TruncateLog) && !shared.truncation.is_empty() {
            let before = mem::take(&mut shared.truncation);
            self.tasks
                .start(Kind::TruncateLog, self.queue.0.truncate_log(before));
        }
    }

    fn plan_reads(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        let demand = shared.demand(IDLE_TIME);
        if self.tasks.is_idle(Kind::Refresh) && mem::take(&mut shared.wants_refresh) {
            self.refreshed_at = Instant::now();
            self.tasks.start(Kind::Refresh, this.refresh_and_report());
        }
        if self.tasks.is_idle(Kind::Scan) {
            self.plan_scan(shared, demand);
        }
        if shared.is_following
            && self.tasks.is_idle(Kind::Merge)
            && let ranges = shared.engine.scanner().ranges_before_barrier()
            && !ranges.is_empty()
            && let Some(max_bytes) = shared.engine.plan_scan(demand)
        {
            self.tasks
                .start(Kind::Merge, this.scan_before_barrier(ranges, max_bytes));
        }
        if self.tasks.is_idle(Kind::ScanReplay) {
            let ranges = shared.engine.view().plan_replay_scan();
            if !ranges.is_empty() {
                self.tasks.start(Kind::ScanReplay, this.scan_replay(ranges));
            }
        }
        let may_load = shared.is_following && demand > Demand::NoWorkers;
        for reader in [Reader::Copies, Reader::Topics] {
            if may_load
                && self.tasks.is_idle(Kind::Load(reader))
                && let Some(load) = shared.engine.loader().plan_load(reader)
            {
                self.tasks
                    .start(Kind::Load(reader), this.load_records(load));
            }
        }
        if demand > Demand::NoWorkers
            && self.tasks.is_idle(Kind::LoadPage)
            && let Some(page) = shared.engine.pager().due_page()
        {
            self.tasks.start(Kind::LoadPage, this.load_page(page));
        }
    }

    fn plan_scan(&mut self, shared: &mut Shared, demand: Demand) {
        let this = &*self.queue.0;
        let max_bytes = shared.engine.plan_scan(demand);
        // Without workers, it scans only to catch up, so that delayed records are copied in time.
        if demand == Demand::NoWorkers && !shared.engine.capacity().wants_to_catch_up() {
            if mem::take(&mut shared.is_following) {
                this.parts.storage.stop_following();
            }
        } else if !shared.is_following {
            self.tasks.start(Kind::Scan, this.begin_following());
        } else if let Some(max_bytes) = max_bytes {
            self.tasks.start(Kind::Scan, this.scan(max_bytes));
        }
    }

    fn plan_storing(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        let engine = &mut shared.engine;
        if self.tasks.is_idle(Kind::Copy)
            && let Some(plan) = engine.copier().plan_copies()
        {
            self.tasks.start(Kind::Copy, this.copy(plan));
        }
        if self.tasks.is_idle(Kind::DeleteGarbage) {
            let garbage = engine.copier().due_garbage();
            if !garbage.is_empty() {
                self.tasks
                    .start(Kind::DeleteGarbage, this.delete_garbage(garbage));
            } else if engine.copier().is_roll_due() {
                self.tasks.start(Kind::DeleteGarbage, this.roll_segment());
            }
        }
        if self.tasks.is_idle(Kind::WriteDeadLetters) {
            let ids = engine.copier().due_dead_letters();
            if !ids.is_empty() {
                self.tasks
                    .start(Kind::WriteDeadLetters, this.write_dead_letters(ids));
            }
        }
    }
}

impl Inner {
    async fn pause_after(&self, error: Error) -> TaskResult {
        self.note(error);
        sleep(ERROR_PAUSE).await;
        Ok(())
    }
}
