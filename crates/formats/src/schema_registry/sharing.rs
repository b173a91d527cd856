//! Loads a schema once for all its callers.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// A set of tasks with at most one task for each key.
pub(super) struct SharedTasks<K, V>(Arc<Mutex<HashMap<K, Callers<V>>>>);

/// The callers that wait for the result of a task. `closed` returns when there are none.
pub(super) type Callers<V> = watch::Sender<Option<V>>;

/// A guard that ends the task of a key when it is dropped, even after a panic.
struct Running<K: Eq + Hash, V>(SharedTasks<K, V>, K);

impl<K: Eq + Hash, V> Drop for Running<K, V> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl<K, V> SharedTasks<K, V>
where
    K: Copy + Eq + Hash + Send + 'static,
    V: Send + Sync + 'static,
{
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Joins the task of this key, or starts it. Returns where its result will be, and whether this
    /// call has started it.
    pub(super) fn join<F: Future<Output = V> + Send + 'static>(
        &self,
        key: K,
        runtime: &Handle,
        task: impl FnOnce(Callers<V>) -> F,
    ) -> (watch::Receiver<Option<V>>, bool) {
        let (callers, result) = watch::channel(None);
        {
            let mut tasks = self.0.lock();
            if let Some(running) = tasks.get(&key) {
                return (running.subscribe(), false);
            }
            tasks.insert(key, callers.clone());
        }
        let running = Running(Self(Arc::clone(&self.0)), key);
        let task = task(callers.clone());
        runtime.spawn(async move {
            let value = task.await;
            drop(running);
            callers.send_replace(Some(value));
        });
        (result, true)
    }
}
