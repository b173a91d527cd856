//! Runs blocking calls of librdkafka on their own threads.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, oneshot};

/// Why a function did not run to its end on the pool.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockingError {
    #[error("the node is shutting down")]
    ShuttingDown,
    /// Threads cannot be started, or the function has panicked.
    #[error("{0}")]
    Internal(String),
}

/// The maximum number of calls at the same time.
const MAX_THREADS: usize = 64;
/// The maximum number of these that one share of the pool can use.
const MAX_THREADS_OF_SHARE: usize = MAX_THREADS / 4;
/// How long a thread without work is kept.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A limited number of threads for blocking calls of librdkafka. Clones share it.
#[derive(Clone)]
pub struct BlockingPool {
    runtime: Arc<PoolRuntime>,
    /// The limit on the threads that [`run`](Self::run) uses, if this is only a share of the pool.
    share: Option<Arc<Semaphore>>,
}

struct PoolRuntime(Option<Runtime>);

impl Drop for PoolRuntime {
    fn drop(&mut self) {
        // The last clone may be dropped on an async thread, which must not block.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl BlockingPool {
    /// Creates the thread pool for blocking calls of librdkafka.
    ///
    /// # Errors
    /// If the threads cannot be started.
    pub fn new() -> Result<Self, BlockingError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_THREADS)
            .thread_keep_alive(THREAD_IDLE_TIMEOUT)
            .thread_name("sluice-blocking")
            .enable_time()
            .build()
            .map_err(|error| BlockingError::Internal(format!("cannot start threads: {error}")))?;
        Ok(Self {
            runtime: Arc::new(PoolRuntime(Some(runtime))),
            share: None,
        })
    }

    /// Returns a new share of the pool. However long its calls block, others have threads left.
    pub fn new_share(&self) -> Self {
        Self {
            runtime: Arc::clone(&self.runtime),
            share: Some(Arc::new(Semaphore::new(MAX_THREADS_OF_SHARE))),
        }
    }

    /// Runs `work` on a thread of the pool after `wait`, unless the pool ends before.
    pub fn run_later(&self, wait: Duration, work: impl FnOnce() + Send + 'static) {
        if let Some(runtime) = &self.runtime.0 {
            runtime.spawn(async move {
                tokio::time::sleep(wait).await;
                drop(tokio::task::spawn_blocking(work));
            });
        }
    }

    /// Runs `work` on a thread of the pool. If the future is dropped, the work continues.
    ///
    /// # Errors
    /// The work panicked, or the pool is shutting down.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, BlockingError>> + Send + 'static {
        let (sender, result) = oneshot::channel();
        let running = self.run_boxed(Box::new(move || drop(sender.send(work()))));
        async move {
            running.await?;
            result.await.map_err(|_| BlockingError::ShuttingDown)
        }
    }

    /// It is not generic, because tokio's code for a task would be compiled again for each closure.
    fn run_boxed(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> impl Future<Output = Result<(), BlockingError>> + Send + use<> {
        let joined = self
            .runtime
            .0
            .as_ref()
            .map(|runtime| match self.share.clone() {
                None => runtime.spawn_blocking(move || {
                    work();
                    Ok(())
                }),
                Some(share) => runtime.spawn(async move {
                    let _permit = share.acquire().await;
                    tokio::task::spawn_blocking(work).await
                }),
            });
        async move {
            let ended = joined.ok_or(BlockingError::ShuttingDown)?.await;
            ended
                .and_then(|ended| ended)
                .map_err(|error| BlockingError::Internal(error.to_string()))
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::RwLock;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn calls_of_one_share_that_block_leave_threads_for_others() {
        let pool = BlockingPool::new().unwrap();
        let slow = pool.new_share();
        let other = pool.new_share();
        let gate = Arc::new(RwLock::new(()));
        let _closed = gate.write();
        for _ in 0..MAX_THREADS {
            let gate = Arc::clone(&gate);
            drop(slow.run(move || drop(gate.read())));
        }
        let responding = async { timeout(Duration::from_secs(60), other.run(|| 7)).await };
        let runtime = pool.runtime.0.as_ref().unwrap();
        assert_eq!(runtime.block_on(responding), Ok(Ok(7)));
    }
}
