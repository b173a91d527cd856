//! Tells threads that are blocked from those that are only busy.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

thread_local! {
    /// Whether this thread has worked on a request since the last check.
    static HAS_WORKED: Arc<AtomicBool> = Arc::default();
}

/// A regular check that tokio runtimes make progress. It gives each an empty task, which a runtime
/// runs after a few dozen of its own, however many of those wait. A few dozen large requests can take
/// seconds on a throttled processor, so the work on requests [counts too](Self::count_as_progress).
#[derive(Default)]
pub struct Watchdog(Mutex<Vec<WatchedRuntime>>);

struct WatchedRuntime {
    runtime: Handle,
    probe: JoinHandle<()>,
    has_worked: Arc<AtomicBool>,
    /// Counted, not read from a clock, so that a process that was suspended does not look blocked.
    missed_checks: u32,
}

impl WatchedRuntime {
    fn has_progressed(&self) -> bool {
        self.probe.is_finished() || self.has_worked.load(Ordering::Relaxed)
    }

    fn check(&mut self) {
        if !self.has_progressed() {
            self.missed_checks += 1;
            return;
        }
        self.missed_checks = 0;
        self.has_worked.store(false, Ordering::Relaxed);
        if self.probe.is_finished() {
            self.probe = self.runtime.spawn(async {});
        }
    }
}

impl Watchdog {
    /// Watches the runtime from which this is called.
    pub fn add_current(&self) {
        self.0.lock().push(WatchedRuntime {
            runtime: Handle::current(),
            probe: tokio::spawn(async {}),
            has_worked: HAS_WORKED.with(Arc::clone),
            missed_checks: 0,
        });
    }

    /// Runs `work`, and counts each of its steps as progress of the runtime on this thread.
    pub fn count_as_progress<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            HAS_WORKED.with(|has_worked| has_worked.store(true, Ordering::Relaxed));
            work.as_mut().poll(context)
        })
    }

    /// Returns the longest time for which one of the runtimes has made no progress, up to now.
    pub fn blocked_for(&self) -> Duration {
        let runtimes = self.0.lock();
        let blocked = runtimes.iter().filter(|watched| !watched.has_progressed());
        // The last probe that has run is one interval older than the one that waits.
        let intervals = blocked.map(|watched| watched.missed_checks + 1).max();
        CHECK_INTERVAL * intervals.unwrap_or(0)
    }

    /// Checks the runtimes forever. It must run on none of them.
    pub async fn run(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check();
        }
    }

    fn check(&self) {
        for watched in self.0.lock().iter_mut() {
            watched.check();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::oneshot;
    use tokio::task::{LocalSet, spawn_local};

    use super::*;

    #[tokio::test]
    async fn a_thread_that_works_on_requests_is_not_blocked_although_its_probe_waits() {
        let watchdog = Watchdog::default();
        watchdog.add_current();
        for _ in 0..100 {
            Watchdog::count_as_progress(pin!(async {})).await;
            assert_eq!(watchdog.blocked_for(), Duration::ZERO);
            watchdog.check();
        }
        watchdog.check();
        assert_eq!(watchdog.blocked_for(), 2 * CHECK_INTERVAL);
    }

    #[tokio::test]
    async fn a_thread_is_blocked_while_no_task_runs_but_not_while_many_wait() {
        let watchdog = Watchdog::default();
        watchdog.add_current();
        (0..3).for_each(|_| watchdog.check());
        assert_eq!(watchdog.blocked_for(), 4 * CHECK_INTERVAL);

        let working = async {
            let (reached, has_reached) = oneshot::channel();
            let spawn_many = |count| Vec::from_iter((0..count).map(|_| spawn_local(async {})));
            spawn_many(200);
            spawn_local(async { reached.send(()) });
            let backlog = spawn_many(10_000);
            has_reached.await.unwrap();
            assert!(!backlog.last().unwrap().is_finished());
            assert_eq!(watchdog.blocked_for(), Duration::ZERO);
        };
        LocalSet::new().run_until(working).await;
    }
}
