//! Closes Kafka consumers on a limited number of threads, with a timeout.
//!
//! Closing a Kafka consumer blocks: usually for 0.1 s, but for minutes if a broker does not
//! respond. Every dropped Kafka consumer is closed here, so no async thread ever waits for it.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of threads that close Kafka consumers.
const MAX_WORKERS: usize = 32;
/// How long a thread without work is kept.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

type Closable = Box<dyn Any + Send>;

/// A pool of threads that close Kafka consumers. Clones share it.
#[derive(Clone)]
pub struct Closer(Arc<CloserPool>);

struct CloserPool {
    timeout: Duration,
    state: Mutex<CloserState>,
    work: Condvar,
    done: Notify,
}

#[derive(Default)]
struct CloserState {
    queue: VecDeque<Closable>,
    /// The threads that are closing something, by their numbers, and since when.
    busy: HashMap<u64, Instant>,
    idle_threads: usize,
    next_worker: u64,
    abandoned: u64,
}

impl Closer {
    /// Creates a pool of threads that close Kafka consumers. If it takes longer than `timeout` to
    /// close a Kafka consumer, its thread is abandoned: it gets a replacement, and ends when the
    /// call returns.
    pub fn new(timeout: Duration) -> Self {
        Self(Arc::new(CloserPool {
            timeout,
            state: Mutex::default(),
            work: Condvar::new(),
            done: Notify::new(),
        }))
    }

    /// Closes the Kafka client in `job` by dropping it on one of the pool's threads.
    pub fn close(&self, job: Closable) {
        let mut state = self.0.state.lock();
        state.queue.push_back(job);
        self.0.abandon_overdue(&mut state);
        self.0.work.notify_one();
        self.start_threads(&mut state);
    }

    /// Returns how many Kafka consumers wait to be closed or are being closed.
    pub fn backlog(&self) -> usize {
        let state = self.0.state.lock();
        state.queue.len() + state.busy.len()
    }

    /// Returns how many threads were abandoned since the last call.
    pub fn take_abandoned(&self) -> u64 {
        std::mem::take(&mut self.0.state.lock().abandoned)
    }

    /// Waits until all Kafka consumers are closed or abandoned, but not longer than `until`.
    /// Returns how many Kafka consumers are left.
    pub async fn wait_until_closed(&self, until: Instant) -> usize {
        loop {
            let done = self.0.done.notified();
            let left = {
                let mut state = self.0.state.lock();
                self.0.abandon_overdue(&mut state);
                self.start_threads(&mut state);
                state.queue.len() + state.busy.len()
            };
            if left == 0 || Instant::now() >= until {
                return left;
            }
            let look_again = until.min(Instant::now() + Duration::from_millis(250));
            let _ = tokio::time::timeout_at(look_again, done).await;
        }
    }

    fn start_threads(&self, state: &mut CloserState) {
        while state.queue.len() > state.idle_threads
            && state.busy.len() + state.idle_threads < MAX_WORKERS
        {
            let number = state.next_worker;
            let pool = self.0.clone();
            let named = thread::Builder::new().name("sluice-closer".to_owned());
            if let Err(error) = named.spawn(move || pool.run(number)) {
                tracing::error!(%error, "cannot start a thread to close kafka consumers");
                return;
            }
            state.next_worker += 1;
            state.idle_threads += 1;
        }
    }
}

/// A Kafka client that goes to the closer's threads when it is dropped.
pub(crate) struct ClosedOnDrop<T: Send + 'static>(Option<T>, Closer);

impl<T: Send> ClosedOnDrop<T> {
    pub(crate) fn new(client: T, closer: Closer) -> Self {
        Self(Some(client), closer)
    }
}

impl<T: Send> Deref for ClosedOnDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("taken only by drop")
    }
}

impl<T: Send> Drop for ClosedOnDrop<T> {
    fn drop(&mut self) {
        self.1.close(Box::new(self.0.take()));
    }
}

impl CloserPool {
    fn abandon_overdue(&self, state: &mut CloserState) {
        let before = state.busy.len();
        state.busy.retain(|_, since| since.elapsed() < self.timeout);
        let overdue = before - state.busy.len();
        if overdue > 0 {
            state.abandoned += overdue as u64;
            tracing::warn!(
                handles = overdue,
                "closing kafka consumers took too long, their threads are abandoned"
            );
        }
    }

    fn run(&self, number: u64) {
        let mut state = self.state.lock();
        loop {
            let Some(job) = state.queue.pop_front() else {
                let waited = self.work.wait_for(&mut state, THREAD_IDLE_TIMEOUT);
                self.abandon_overdue(&mut state);
                if waited.timed_out() && state.queue.is_empty() {
                    state.idle_threads -= 1;
                    return;
                }
                continue;
            };
            state.idle_threads -= 1;
            state.busy.insert(number, Instant::now());
            drop(state);
            let closed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(job)));
            if closed.is_err() {
                tracing::error!("closing a kafka consumer panicked");
            }
            state = self.state.lock();
            let given_up = state.busy.remove(&number).is_none();
            self.done.notify_waiters();
            if given_up {
                return;
            }
            state.idle_threads += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    struct Stuck(mpsc::Receiver<()>);

    impl Drop for Stuck {
        fn drop(&mut self) {
            let _ = self.0.recv();
        }
    }

    #[tokio::test]
    async fn handles_are_closed_side_by_side() {
        let closer = Closer::new(Duration::from_secs(60));
        let release = Vec::new();
        let mut jobs = Vec::new();
        let mut release = release;
        for _ in 0..8 {
            let (sender, receiver) = mpsc::channel::<()>();
            release.push(sender);
            jobs.push(Stuck(receiver));
        }
        for job in jobs {
            closer.close(Box::new(job));
        }
        assert_eq!(closer.backlog(), 8);
        drop(release);
        assert_eq!(
            closer
                .wait_until_closed(Instant::now() + Duration::from_secs(10))
                .await,
            0
        );
    }

    #[tokio::test]
    async fn a_handle_that_cannot_be_closed_is_given_up() {
        let closer = Closer::new(Duration::from_millis(50));
        let (_release, receiver) = mpsc::channel::<()>();
        closer.close(Box::new(Stuck(receiver)));
        assert_eq!(
            closer
                .wait_until_closed(Instant::now() + Duration::from_secs(10))
                .await,
            0
        );
        assert_eq!(closer.take_abandoned(), 1);
        closer.close(Box::new(()));
        assert_eq!(
            closer
                .wait_until_closed(Instant::now() + Duration::from_secs(10))
                .await,
            0
        );
    }
}
