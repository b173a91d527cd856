//! Runs blocking calls of librdkafka on their own threads.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::Error;

/// The maximum number of calls at the same time.
const MAX_THREADS: usize = 64;
/// How long a thread without work is kept.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs blocking calls of librdkafka on a limited number of threads. Clones share it.
#[derive(Clone)]
pub(crate) struct BlockingPool(Arc<PoolRuntime>);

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
    pub(crate) fn new() -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_THREADS)
            .thread_keep_alive(THREAD_IDLE_TIMEOUT)
            .thread_name("sluice-blocking")
            .enable_time()
            .build()
            .map_err(|error| Error::Internal(format!("cannot start threads: {error}")))?;
        Ok(Self(Arc::new(PoolRuntime(Some(runtime)))))
    }

    /// Runs `work` on a thread of the pool after `wait`, unless the pool ends before.
    pub(crate) fn run_later(&self, wait: Duration, work: impl FnOnce() + Send + 'static) {
        if let Some(runtime) = &self.0.0 {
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
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Error>> + Send + 'static {
        let joined = self
            .0
            .0
            .as_ref()
            .map(|runtime| runtime.handle().spawn_blocking(work));
        async move {
            match joined {
                Some(joined) => joined
                    .await
                    .map_err(|error| Error::Internal(error.to_string())),
                None => Err(Error::ShuttingDown),
            }
        }
    }
}
