//! Carries out what the engine of a queue decides.
//!
//! One loop plans all I/O. Under the lock, it asks the engine what is due, and starts a *job* for each
//! kind of work that has none running. A job talks to Kafka, tells the engine the result, and ends.
//!
//! ```text
//!   writing.rs   writes and truncates the delivery log; publishes the progress
//!   metadata.rs  refreshes the partitions, and finds where one was truncated
//!   reading.rs   scans the topics; loads records and pages
//!   storing.rs   writes copies, pages, tombstones and dead letters
//! ```

mod metadata;
mod reading;
mod storing;
mod writing;

use std::collections::BTreeSet;
use std::mem;
use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use crate::engine::{Demand, Reader};
use crate::shared::{IDLE_TIME, Inner, Shared};
use crate::state::Source;
use crate::{Error, Queue};

/// How often rights, progress and memory are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Workers that have not asked for this long no longer count as waiting for messages.
const WORKER_PAUSE: Duration = Duration::from_secs(10);
/// How long the scan of a partition can be stalled until its consumer is replaced: see `readers.rs`.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long changes that nobody waits for can wait to share the next write.
const LAZY_WRITE_DELAY: Duration = Duration::from_millis(100);
/// The pause of a job after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(200);

/// A kind of work. At most one job of each kind runs at a time.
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
    /// Only this job adds to the partition for copies, so what the log does not know yet comes after all
    /// that it knows.
    Copy,
    DeleteGarbage,
    WriteDeadLetters,
}

/// An error of a job ends the queue.
type JobResult = Result<(), Error>;

#[derive(Default)]
struct Jobs<'a> {
    running: BTreeSet<Kind>,
    futures: FuturesUnordered<BoxFuture<'a, (Kind, JobResult)>>,
}

impl<'a> Jobs<'a> {
    fn is_idle(&self, kind: Kind) -> bool {
        !self.running.contains(&kind)
    }

    fn start(&mut self, kind: Kind, job: impl Future<Output = JobResult> + Send + 'a) {
        self.running.insert(kind);
        self.futures.push(job.map(move |it| (kind, it)).boxed());
    }
}

/// The loop that plans the jobs of a queue. The queue is closed when this is dropped.
struct Planner<'a> {
    queue: &'a Queue,
    jobs: Jobs<'a>,
    check_at: Instant,
    /// When the changes that nobody waits for must be written.
    write_at: Option<Instant>,
    refreshed_at: Instant,
    follower_replaced_at: Instant,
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
            jobs: Jobs::default(),
            check_at: Instant::now(),
            write_at: None,
            refreshed_at: Instant::now(),
            follower_replaced_at: Instant::now(),
            lease_seen_at: None,
        };
        planner.jobs.start(Kind::Publish, this.publish_progress());
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            let wake_at = planner.plan();
            this.notify_changed();
            if wake_at != timer.deadline() {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                Some((kind, result)) = planner.jobs.futures.next() => {
                    planner.jobs.running.remove(&kind);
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
    /// Starts the jobs that are due. Returns when to plan again, even if nothing happens.
    fn plan(&mut self) -> Instant {
        let this = &*self.queue.0;
        let shared = &mut *this.lock();
        this.parts.metrics.timed_out.inc_by(shared.engine.advance());
        shared.update_limits();
        if self.check_at <= Instant::now() {
            self.check_at = Instant::now() + CHECK_INTERVAL;
            self.check(shared);
        }
        self.plan_write(shared);
        shared.engine.enforce_record_limit();
        self.plan_reads(shared);
        self.plan_storing(shared);

        let write_at = self.write_at.filter(|_| self.jobs.is_idle(Kind::WriteLog));
        let latest = write_at.map_or(self.check_at, |at| at.min(self.check_at));
        let next_due = shared.engine.next_due();
        next_due.map_or(latest, |due| this.instant_of(due, latest))
    }

    fn check(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        shared.check_rights();
        if self.refreshed_at.elapsed() >= this.refresh_interval(shared) {
            shared.wants_refresh = true;
        }
        let demand = shared.demand(WORKER_PAUSE);
        let has_workers = shared.has_workers(IDLE_TIME);
        let engine = &mut shared.engine;
        engine.check_progress(demand);
        while let Some(Source { at, next, .. }) = engine.take_stall(2 * this.parts.refresh_interval)
        {
            tracing::warn!(partition = %at, offset = next, "a queue is stalled: its workers get no record");
        }
        if engine.longest_stall() >= Some(STALL_TIMEOUT)
            && self.follower_replaced_at.elapsed() >= STALL_TIMEOUT
        {
            self.follower_replaced_at = Instant::now();
            this.parts.storage.stop_following();
        }
        if engine.has_open_lease() {
            self.lease_seen_at = Some(Instant::now());
        }
        // The turns end with the records, so these stay while a long job runs.
        let was_working = self
            .lease_seen_at
            .is_some_and(|at| at.elapsed() < IDLE_TIME);
        if !has_workers && !was_working {
            engine.drop_deliverable_records();
            engine.drop_copied_records();
        }
        engine.shrink();
    }

    fn plan_write(&mut self, shared: &mut Shared) {
        let now = Instant::now();
        if shared.engine.has_changes() {
            self.write_at.get_or_insert(now + LAZY_WRITE_DELAY);
        }
        if self.jobs.is_idle(Kind::WriteLog) {
            let served = shared.dispatch();
            let is_awaited = !served.is_empty() || shared.next_write.is_some();
            let is_due = self.write_at.is_some_and(|at| at <= now) || shared.engine.is_backed_up();
            if is_awaited || is_due {
                self.write_at = None;
                let pending = self.queue.begin_write(shared, served);
                self.jobs
                    .start(Kind::WriteLog, self.queue.write_log(pending));
            }
        }
        if self.jobs.is_idle(Kind::TruncateLog) && !shared.truncation.is_empty() {
            let before = mem::take(&mut shared.truncation);
            self.jobs
                .start(Kind::TruncateLog, self.queue.0.truncate_log(before));
        }
    }

    fn plan_reads(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        let demand = shared.demand(IDLE_TIME);
        if self.jobs.is_idle(Kind::Refresh) && mem::take(&mut shared.wants_refresh) {
            self.refreshed_at = Instant::now();
            self.jobs.start(Kind::Refresh, this.refresh_and_report());
        }
        if self.jobs.is_idle(Kind::Scan) {
            self.plan_scan(shared, demand);
        }
        if shared.is_following
            && self.jobs.is_idle(Kind::Merge)
            && let ranges = shared.engine.ranges_before_barrier()
            && !ranges.is_empty()
            && let Some(max_bytes) = shared.engine.plan_scan(demand)
        {
            self.jobs
                .start(Kind::Merge, this.scan_before_barrier(ranges, max_bytes));
        }
        if self.jobs.is_idle(Kind::ScanReplay) {
            let ranges = shared.engine.plan_replay_scan();
            if !ranges.is_empty() {
                self.jobs.start(Kind::ScanReplay, this.scan_replay(ranges));
            }
        }
        let may_load = shared.is_following && demand > Demand::NoWorkers;
        for reader in [Reader::Copies, Reader::Topics] {
            if may_load
                && self.jobs.is_idle(Kind::Load(reader))
                && let Some(load) = shared.engine.plan_load(reader)
            {
                self.jobs.start(Kind::Load(reader), this.load_records(load));
            }
        }
        if demand > Demand::NoWorkers
            && self.jobs.is_idle(Kind::LoadPage)
            && let Some(page) = shared.engine.due_page()
        {
            self.jobs.start(Kind::LoadPage, this.load_page(page));
        }
    }

    fn plan_scan(&mut self, shared: &mut Shared, demand: Demand) {
        let this = &*self.queue.0;
        let max_bytes = shared.engine.plan_scan(demand);
        // Without workers, it scans only to catch up, so that delayed records are copied in time.
        let catches_up = shared.engine.wants_to_catch_up();
        if demand == Demand::NoWorkers && !catches_up {
            if mem::take(&mut shared.is_following) {
                this.parts.storage.stop_following();
            }
        } else if !shared.is_following {
            self.jobs.start(Kind::Scan, this.begin_following());
        } else if let Some(max_bytes) = max_bytes {
            self.jobs.start(Kind::Scan, this.scan(max_bytes));
        }
    }

    fn plan_storing(&mut self, shared: &mut Shared) {
        let this = &*self.queue.0;
        let engine = &mut shared.engine;
        if self.jobs.is_idle(Kind::Copy)
            && let Some(plan) = engine.plan_copies()
        {
            self.jobs.start(Kind::Copy, this.copy(plan));
        }
        if self.jobs.is_idle(Kind::DeleteGarbage) {
            let garbage = engine.due_garbage();
            if !garbage.is_empty() {
                self.jobs
                    .start(Kind::DeleteGarbage, this.delete_garbage(garbage));
            } else if engine.is_roll_due() {
                self.jobs.start(Kind::DeleteGarbage, this.roll_segment());
            }
        }
        if self.jobs.is_idle(Kind::WriteDeadLetters) {
            let ids = engine.due_dead_letters();
            if !ids.is_empty() {
                self.jobs
                    .start(Kind::WriteDeadLetters, this.write_dead_letters(ids));
            }
        }
    }
}

impl Inner {
    async fn pause_after(&self, error: Error) -> JobResult {
        self.note(error);
        sleep(ERROR_PAUSE).await;
        Ok(())
    }
}
