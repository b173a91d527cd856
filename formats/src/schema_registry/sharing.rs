//! Shares the work of loading schemas: fairly between principals, and once for all its callers.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sluice_types::PrincipalName;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Limits how many tasks run at once, in total and for each principal. A principal waits for its
/// own tasks first, so the number of its waiting tasks does not matter to others.
pub(super) struct Permits {
    total: Arc<Semaphore>,
    per_principal: usize,
    principals: Mutex<HashMap<PrincipalName, Weak<Semaphore>>>,
}

pub(super) struct Permit {
    _own: Option<OwnedSemaphorePermit>,
    _total: Option<OwnedSemaphorePermit>,
}

impl Permits {
    pub(super) fn new(total: usize, per_principal: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            per_principal,
            principals: Mutex::default(),
        }
    }

    pub(super) async fn acquire(&self, principal: Option<&PrincipalName>) -> Permit {
        // The semaphores are never closed.
        Permit {
            _own: match principal {
                Some(principal) => self.of(principal).acquire_owned().await.ok(),
                None => None,
            },
            _total: Arc::clone(&self.total).acquire_owned().await.ok(),
        }
    }

    fn of(&self, principal: &PrincipalName) -> Arc<Semaphore> {
        let mut principals = self.principals.lock();
        let known = principals.get(principal).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            principals.retain(|_, it| it.strong_count() > 0);
            let own = Arc::new(Semaphore::new(self.per_principal));
            principals.insert(principal.clone(), Arc::downgrade(&own));
            own
        })
    }
}

/// Runs at most one task for each key.
pub(super) struct SharedTasks<K, V>(Arc<Mutex<HashMap<K, Callers<V>>>>);

/// The callers that wait for the result of a task. `closed` returns when there are none.
pub(super) type Callers<V> = watch::Sender<Option<V>>;

/// Ends the task of a key when it is dropped, even after a panic.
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
