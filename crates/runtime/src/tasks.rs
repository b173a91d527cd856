//! Supervises the background tasks that run as long as the node does.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tracing::Instrument;

/// The pause before a failed task is started again.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// The background tasks of a node. A task fails if it panics, or if it returns before the node
/// shuts down. Clones share the list.
#[derive(Clone, Default)]
pub struct Tasks(Arc<TaskList>);

#[derive(Default)]
struct TaskList {
    running: Mutex<Vec<(&'static str, AbortHandle)>>,
    is_shutting_down: AtomicBool,
    failure: watch::Sender<Option<TaskFailure>>,
}

/// A background task that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    #[error("the task {0} has panicked")]
    Panicked(&'static str),
    #[error("the task {0} has ended unexpectedly")]
    Ended(&'static str),
}

impl Tasks {
    /// Starts a task without which the node must not go on: see
    /// [`wait_for_failure`](Self::wait_for_failure). Call it within a tokio runtime.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let list = Arc::clone(&self.0);
        self.add(name, async move {
            if let Err(failure) = list.supervise(name, task).await {
                list.failure.send_modify(|first| {
                    first.get_or_insert(failure);
                });
            }
        });
    }

    /// Starts a task that only observes, and starts it again whenever it fails. Its failure could
    /// have the same cause on all nodes, and must not stop them.
    pub fn spawn_restarting<F>(&self, name: &'static str, start: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let list = Arc::clone(&self.0);
        self.add(name, async move {
            loop {
                let task = start();
                if list.supervise(name, task).await.is_ok() {
                    return;
                }
                tokio::time::sleep(RESTART_DELAY).await;
            }
        });
    }

    fn add(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task = tokio::spawn(task.instrument(tracing::info_span!("task", task = name)));
        self.0.running.lock().push((name, task.abort_handle()));
    }

    /// Returns the names of the tasks that are running.
    pub fn names(&self) -> Vec<&'static str> {
        let tasks = self.0.running.lock();
        let running = tasks.iter().filter(|(_, task)| !task.is_finished());
        running.map(|(name, _)| *name).collect()
    }

    /// Waits for the first failure of a task that is not started again.
    pub async fn wait_for_failure(&self) -> TaskFailure {
        let mut failures = self.0.failure.subscribe();
        loop {
            if let Some(failure) = *failures.borrow_and_update() {
                return failure;
            }
            // The list has the sender, so the channel stays open.
            let _ = failures.changed().await;
        }
    }

    /// Marks the node as shutting down. The tasks continue, but they may return now.
    pub fn begin_shutdown(&self) {
        self.0.is_shutting_down.store(true, Ordering::Release);
    }

    pub fn is_shutting_down(&self) -> bool {
        self.0.is_shutting_down.load(Ordering::Acquire)
    }

    /// Cancels all tasks.
    pub fn stop(&self) {
        self.begin_shutdown();
        for (_, task) in self.0.running.lock().iter() {
            task.abort();
        }
    }
}

impl TaskList {
    async fn supervise(
        &self,
        name: &'static str,
        task: impl Future<Output = ()>,
    ) -> Result<(), TaskFailure> {
        let failure = match AssertUnwindSafe(task).catch_unwind().await {
            Ok(()) if self.is_shutting_down.load(Ordering::Acquire) => return Ok(()),
            Ok(()) => TaskFailure::Ended(name),
            Err(_) => TaskFailure::Panicked(name),
        };
        tracing::error!(error = %failure, "a background task has failed");
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::{mpsc, oneshot};
    use tokio::time::timeout;

    use super::*;

    async fn failure(tasks: &Tasks) -> Option<TaskFailure> {
        let failing = timeout(10 * RESTART_DELAY, tasks.wait_for_failure());
        failing.await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_task_that_panics_or_returns_is_reported_by_its_name() {
        let tasks = Tasks::default();
        tasks.spawn("steady", pending());
        assert_eq!(failure(&tasks).await, None);
        tasks.spawn("faulty", async { panic!("a bug") });
        assert_eq!(failure(&tasks).await, Some(TaskFailure::Panicked("faulty")));
        assert_eq!(tasks.names(), ["steady"]);

        let tasks = Tasks::default();
        tasks.spawn("first", async {});
        tasks.spawn("second", async {});
        assert_eq!(failure(&tasks).await, Some(TaskFailure::Ended("first")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarting_task_is_started_again_and_does_not_stop_the_node() {
        let tasks = Tasks::default();
        let (started, mut starts) = mpsc::channel(1);
        tasks.spawn_restarting("monitor", move || {
            let started = started.clone();
            async move {
                started.send(()).await.unwrap();
                panic!("a bug");
            }
        });
        for _ in 0..3 {
            assert_eq!(starts.recv().await, Some(()));
        }
        assert_eq!(failure(&tasks).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_may_return_during_the_shutdown_and_the_others_are_cancelled() {
        let tasks = Tasks::default();
        let (alive, cancelled) = oneshot::channel::<()>();
        tasks.spawn("endless", async move {
            let _alive = alive;
            pending::<()>().await;
        });
        tasks.begin_shutdown();
        tasks.spawn("finite", async {});
        assert_eq!(failure(&tasks).await, None);
        assert_eq!(tasks.names(), ["endless"]);
        tasks.stop();
        assert!(cancelled.await.is_err());
        assert_eq!(failure(&tasks).await, None);
    }
}
