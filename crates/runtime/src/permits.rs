//! Limits how many tasks run at once, fairly between principals.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sluice_types::PrincipalName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit on how many tasks run at once, in total and for each key. A task waits for those with
/// its own key first, in order, so the number of a principal's waiting tasks does not matter to
/// others.
pub struct Permits<K = PrincipalName> {
    total: Arc<Semaphore>,
    per_key: usize,
    by_key: Mutex<HashMap<K, Weak<Semaphore>>>,
}

/// The right to run one task, until it is dropped.
pub struct Permit {
    _own: Option<OwnedSemaphorePermit>,
    _total: Option<OwnedSemaphorePermit>,
}

impl<K: Clone + Eq + Hash> Permits<K> {
    pub fn new(total: usize, per_key: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            per_key,
            by_key: Mutex::default(),
        }
    }

    /// Creates permits without a limit for the total.
    pub fn per_key(per_key: usize) -> Self {
        Self::new(Semaphore::MAX_PERMITS, per_key)
    }

    /// Waits for a permit. Without a key, only the total counts.
    pub async fn acquire(&self, key: Option<&K>) -> Permit {
        // The semaphores are never closed.
        Permit {
            _own: match key {
                Some(key) => self.of(key).acquire_owned().await.ok(),
                None => None,
            },
            _total: Arc::clone(&self.total).acquire_owned().await.ok(),
        }
    }

    pub fn available(&self) -> usize {
        self.total.available_permits()
    }

    fn of(&self, key: &K) -> Arc<Semaphore> {
        let mut all = self.by_key.lock();
        let known = all.get(key).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, own| own.strong_count() > 0);
            }
            let own = Arc::new(Semaphore::new(self.per_key));
            all.insert(key.clone(), Arc::downgrade(&own));
            own
        })
    }
}
